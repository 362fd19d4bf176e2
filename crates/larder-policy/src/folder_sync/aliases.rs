//! Second names: alternative names for items whose own names collide on a case-insensitive or normalising
//! file system.
//!
//! Some file systems ignore case, and some normalise accents. A server does neither. So both sides identify
//! an item by its path at the server, and only the device knows its second name.

use super::TreePath;
use super::path::{below, joined, moved, name, parent, take};
use larder_core::Name;
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};

/// The label that is added to a second name.
const LABEL: &str = "name conflict";
/// The most second names that are tried for an item.
const NAMES_MAX: u32 = 1000;

/// The items with a second name, by path.
#[derive(Clone, Debug, Default)]
pub struct SecondNames(BTreeMap<TreePath, Vec<u8>>);

/// The names of a folder's entries on both sides.
#[derive(Debug, Default)]
pub struct OwnNames {
    /// The own name of each entry that the disk lists under its second one.
    pub own: HashMap<Vec<u8>, Vec<u8>>,
    /// Paths that need no second name any more: the disk lists an item by their own name.
    pub freed: Vec<TreePath>,
}

impl SecondNames {
    /// Returns all second names, by path.
    pub fn iter(&self) -> impl Iterator<Item = (&TreePath, &Vec<u8>)> {
        self.0.iter()
    }

    /// Returns the second name of the item at `path`, if it has one.
    pub fn get(&self, path: &[u8]) -> Option<&Vec<u8>> {
        self.0.get(path)
    }

    /// Returns true if the item at `path` cannot have the name `listed` on the disk: it is the second one of
    /// another item in the same folder.
    pub fn is_taken(&self, path: &[u8], listed: &[u8]) -> bool {
        self.inside(parent(path)).any(|(other, second)| second == listed && other != path)
    }

    /// Gives the item at `path` a second name, or takes it away.
    pub fn set(&mut self, path: TreePath, second: Option<Vec<u8>>) {
        match second {
            Some(second) => drop(self.0.insert(path, second)),
            None => drop(self.0.remove(&path)),
        }
    }

    /// Updates the paths of an item that was renamed, and of everything below it. A second name that was set
    /// for `to` stays.
    pub fn rename(&mut self, from: &[u8], to: &[u8]) {
        if self.0.is_empty() {
            return;
        }
        let own = self.0.remove_entry(to);
        self.0.remove(from);
        let inside = take(&mut self.0, from);
        self.0.extend(inside.into_iter().map(|(path, second)| (moved(&path, from, to), second)));
        self.0.extend(own);
    }

    /// Returns the path that the item at `path` has on the disk.
    pub fn place<'a>(&self, path: &'a [u8]) -> Cow<'a, [u8]> {
        if self.0.is_empty() {
            return Cow::Borrowed(path);
        }
        let slashes = path.iter().enumerate().filter(|(_, byte)| **byte == b'/').map(|(at, _)| at);
        let place = slashes.chain([path.len()]).fold(TreePath::new(), |folder, end| {
            let item = &path[..end];
            joined(&folder, self.0.get(item).map_or(name(item), Vec::as_slice))
        });
        Cow::Owned(place)
    }

    /// Returns the names of a folder's entries on both sides. `names` are those that the disk lists.
    pub fn listed(&self, folder: &[u8], names: &[Vec<u8>]) -> OwnNames {
        if self.0.is_empty() {
            return OwnNames::default();
        }
        let names: HashSet<&[u8]> = names.iter().map(Vec::as_slice).collect();
        let mut second: Vec<_> = self.inside(folder).collect();
        let mut freed = Vec::new();
        let has_own = |path: &[u8], second: &[(&TreePath, &Vec<u8>)]| {
            let own = name(path);
            names.contains(own) && second.iter().all(|(_, other)| *other != own)
        };
        // An item that gets its own name back may free that of another one.
        while let Some(at) = second.iter().position(|(path, _)| has_own(path, &second)) {
            freed.push(second.swap_remove(at).0.clone());
        }
        let own = second.into_iter().map(|(path, second)| (second.clone(), name(path).to_vec()));
        OwnNames { own: own.collect(), freed }
    }

    fn inside<'a>(&'a self, folder: &'a [u8]) -> impl Iterator<Item = (&'a TreePath, &'a Vec<u8>)> {
        self.0.range(below(folder)).filter(move |(path, _)| parent(path) == folder)
    }
}

/// Returns second names for an item whose own name is `own`, the best one first. `listed` is the form in
/// which the disk stores that name.
pub fn second_names(own: &[u8], listed: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let changed = (listed != own).then(|| listed.to_vec());
    let listed = Name::new(listed);
    let labelled = move |number: u32| {
        let label = if number == 1 { LABEL.to_owned() } else { format!("{LABEL} {number}") };
        let labelled = listed.as_ref().ok()?.labelled(&label).ok()?;
        Some(labelled.as_bytes().to_vec())
    };
    changed.into_iter().chain((1..=NAMES_MAX).map_while(labelled))
}
