//! Simulated disks that compare names differently from the server.

use larder_policy::folder_sync::path::{join, name, parent};
use larder_policy::folder_sync::{
    Attributes, Item, ItemContent, LocalAliases, RealNames, TreePath, alias_candidates,
};
use std::collections::BTreeMap;

/// An accented letter as one code point, and as two. Source: Unicode Standard Annex #15, NFC and
/// NFD.
const COMPOSED: &str = "\u{e9}";
const DECOMPOSED: &str = "e\u{301}";

/// How a device's disk treats names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Disk {
    /// Names are compared byte for byte, as on the server.
    #[default]
    Exact,
    /// Names that differ only in case refer to the same item.
    CaseInsensitive,
    /// Names are stored in composed form, however they were written.
    Normalizing,
}

/// The items on one side, by path.
pub type Tree = BTreeMap<TreePath, Item>;

/// Returns the content and attributes of each item on one side.
pub fn contents(tree: &Tree) -> BTreeMap<&TreePath, (&ItemContent, &Attributes)> {
    tree.iter()
        .map(|(path, item)| (path, (&item.content, &item.attributes)))
        .collect()
}

impl Disk {
    /// Returns names to use for items. Some of them may collide on this disk.
    pub fn names(self) -> [&'static str; 3] {
        match self {
            Disk::Exact => ["a", "b", "c"],
            Disk::CaseInsensitive => ["a", "A", "b"],
            Disk::Normalizing => [COMPOSED, DECOMPOSED, "b"],
        }
    }

    /// Returns the path under which the disk lists an item that was created at `path`.
    pub fn listed_path(self, path: &[u8]) -> TreePath {
        match self {
            Disk::Exact | Disk::CaseInsensitive => path.to_vec(),
            Disk::Normalizing => String::from_utf8_lossy(path)
                .replace(DECOMPOSED, COMPOSED)
                .into_bytes(),
        }
    }

    /// Returns the path of the item that `path` resolves to.
    pub fn resolve(self, tree: &Tree, path: &[u8]) -> Option<TreePath> {
        let key = self.key(path);
        tree.keys().find(|other| self.key(other) == key).cloned()
    }

    /// Returns a key that is equal for all paths that resolve to the same item.
    fn key(self, path: &[u8]) -> TreePath {
        if self == Disk::CaseInsensitive {
            path.to_ascii_lowercase()
        } else {
            self.listed_path(path)
        }
    }
}

/// The disk of a syncing device.
#[derive(Debug, Default)]
pub struct LocalDisk {
    pub kind: Disk,
    pub aliases: LocalAliases,
}

impl LocalDisk {
    /// Maps each item's server path to its path on disk.
    pub fn disk_paths(&mut self, tree: &Tree) -> BTreeMap<TreePath, TreePath> {
        let mut disk_paths = BTreeMap::new();
        let mut folders = vec![[TreePath::new(), TreePath::new()]];
        while let Some([folder, disk_path]) = folders.pop() {
            let children = tree.keys().filter(|item| parent(item) == disk_path);
            let names: Vec<Vec<u8>> = children.map(|item| name(item).to_vec()).collect();
            let RealNames { by_alias, freed } = self.aliases.resolve_listing(&folder, &names);
            freed
                .into_iter()
                .for_each(|path| self.aliases.set(path, None));
            for disk_name in names {
                let item = [
                    join(&folder, by_alias.get(&disk_name).unwrap_or(&disk_name)),
                    join(&disk_path, &disk_name),
                ];
                folders.push(item.clone());
                let [path, disk_path] = item;
                disk_paths.insert(path, disk_path);
            }
        }
        disk_paths
    }

    /// Returns the on-disk path for an item with the server path `path`, using an alias if the name
    /// collides. `folder` is the on-disk path of its parent, and `from` is its current on-disk
    /// path, or empty if the item is new.
    pub fn allocate_path(
        &mut self,
        tree: &Tree,
        path: &[u8],
        [folder, from]: [&[u8]; 2],
    ) -> TreePath {
        let real_name = name(path);
        let disk_name = self.kind.listed_path(real_name);
        let found = self.kind.resolve(tree, &join(folder, real_name));
        let is_taken =
            self.aliases.is_taken(path, real_name) || found.is_some_and(|found| found != from);
        if disk_name == real_name && !is_taken {
            self.aliases.set(path.to_vec(), None);
            return join(folder, real_name);
        }
        let is_free = |alias: &Vec<u8>| {
            !self.aliases.is_taken(path, alias)
                && self.kind.resolve(tree, &join(folder, alias)).is_none()
        };
        let alias = alias_candidates(real_name, &disk_name)
            .find(is_free)
            .expect("a name is free");
        self.aliases.set(path.to_vec(), Some(alias.clone()));
        join(folder, &alias)
    }
}
