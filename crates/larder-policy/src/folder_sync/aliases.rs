//! Local aliases for items whose real names collide on the local file system. Some file systems
//! ignore case or normalize Unicode, whereas the server does neither. Both sides therefore identify
//! an item by its server path, and only the device knows about the alias.

use super::TreePath;
use super::path::{below, join, name, parent, rebase, remove_subtree};
use larder_core::Name;
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};

/// The label added to a name to form an alias.
const LABEL: &str = "name conflict";
/// Maximum number of aliases to try for one item.
const MAX_CANDIDATES: u32 = 1000;

/// The local aliases of items, keyed by server path.
#[derive(Clone, Debug, Default)]
pub struct LocalAliases(BTreeMap<TreePath, Vec<u8>>);

/// Maps a folder's on-disk names back to server names.
#[derive(Debug, Default)]
pub struct RealNames {
    /// The real name of each entry that is stored under an alias, keyed by alias.
    pub by_alias: HashMap<Vec<u8>, Vec<u8>>,
    /// Paths that no longer need an alias, because the disk now lists an item under the real name.
    pub freed: Vec<TreePath>,
}

impl LocalAliases {
    /// Iterates over all paths and their aliases.
    pub fn iter(&self) -> impl Iterator<Item = (&TreePath, &Vec<u8>)> {
        self.0.iter()
    }

    /// Returns the alias of the item at `path`, if it has one.
    pub fn get(&self, path: &[u8]) -> Option<&Vec<u8>> {
        self.0.get(path)
    }

    /// Returns true if the item at `path` cannot use the given on-disk name, because that name is
    /// the alias of a sibling.
    pub fn is_taken(&self, path: &[u8], disk_name: &[u8]) -> bool {
        self.children(parent(path))
            .any(|(other, alias)| alias == disk_name && other != path)
    }

    /// Sets or clears the alias of the item at `path`.
    pub fn set(&mut self, path: TreePath, alias: Option<Vec<u8>>) {
        match alias {
            Some(alias) => self.0.insert(path, alias),
            None => self.0.remove(&path),
        };
    }

    /// Updates the paths of a renamed item and its descendants. An alias already set for `to` is
    /// kept.
    pub fn rename(&mut self, from: &[u8], to: &[u8]) {
        if self.0.is_empty() {
            return;
        }
        let target_alias = self.0.remove(to);
        self.0.remove(from);
        let children = remove_subtree(&mut self.0, from);
        self.0.extend(
            children
                .into_iter()
                .map(|(path, alias)| (rebase(&path, from, to), alias)),
        );
        if let Some(alias) = target_alias {
            self.0.insert(to.to_vec(), alias);
        }
    }

    /// Translates a server path to the on-disk path.
    pub fn disk_path<'a>(&self, path: &'a [u8]) -> Cow<'a, [u8]> {
        if self.0.is_empty() {
            return Cow::Borrowed(path);
        }
        let slashes = path
            .iter()
            .enumerate()
            .filter(|(_, byte)| **byte == b'/')
            .map(|(at, _)| at);
        let mut disk_path = TreePath::new();
        for end in slashes.chain([path.len()]) {
            let item = &path[..end];
            let disk_name = self.0.get(item).map_or(name(item), Vec::as_slice);
            disk_path = join(&disk_path, disk_name);
        }
        Cow::Owned(disk_path)
    }

    /// Maps `names`, the on-disk listing of `folder`, back to server names.
    pub fn resolve_listing(&self, folder: &[u8], names: &[Vec<u8>]) -> RealNames {
        if self.0.is_empty() {
            return RealNames::default();
        }

        let names: HashSet<&[u8]> = names.iter().map(Vec::as_slice).collect();
        let mut aliased: Vec<_> = self.children(folder).collect();
        let mut freed = Vec::new();
        let has_real_name = |path: &[u8], aliased: &[(&TreePath, &Vec<u8>)]| {
            let real_name = name(path);
            names.contains(real_name) && aliased.iter().all(|(_, other)| *other != real_name)
        };

        // An item has regained its real name if that name is listed and is not a sibling's alias.
        // Dropping the item's alias may make the same true of another item, so search again.
        while let Some(at) = aliased
            .iter()
            .position(|(path, _)| has_real_name(path, &aliased))
        {
            let (path, _) = aliased.swap_remove(at);
            freed.push(path.clone());
        }

        let by_alias = aliased
            .into_iter()
            .map(|(path, alias)| (alias.clone(), name(path).to_vec()))
            .collect();
        RealNames { by_alias, freed }
    }

    fn children<'a>(
        &'a self,
        folder: &'a [u8],
    ) -> impl Iterator<Item = (&'a TreePath, &'a Vec<u8>)> {
        self.0
            .range(below(folder))
            .filter(move |(path, _)| parent(path) == folder)
    }
}

/// Returns candidate aliases for an item, best first. `disk_name` is the form in which the disk
/// stores `real_name`, and is itself the first candidate if the two differ.
pub fn alias_candidates(real_name: &[u8], disk_name: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let changed = (disk_name != real_name).then(|| disk_name.to_vec());
    let disk_name = Name::new(disk_name);
    let labeled = move |number: u32| {
        let label = if number == 1 {
            LABEL.to_owned()
        } else {
            format!("{LABEL} {number}")
        };
        let labeled = disk_name.as_ref().ok()?.with_label(&label).ok()?;
        Some(labeled.as_bytes().to_vec())
    };
    changed
        .into_iter()
        .chain((1..=MAX_CANDIDATES).map_while(labeled))
}
