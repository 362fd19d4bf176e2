//! A reference model of POSIX namespace operations over a small inode table, for randomized tests.
//! A test performs each operation both on the model and on a drive or mount, and compares the
//! results. An operation may be applied only if `expected_errors` returns nothing for it.

use larder_core::{ErrorKind, Name, NodeKind};
use std::collections::BTreeMap;

/// The set-gid bit, which folders inherit. Source: inode(7).
const SET_GID: u16 = 0o2000;

/// A name in a folder.
pub type Location = (u64, Name);

/// An operation on names.
#[derive(Clone, Debug)]
pub enum Op {
    /// Creates a node.
    Create(Location, Inode),
    /// Creates a hard link to a node.
    Link(u64, Location),
    /// Removes a name of anything but a folder.
    Unlink(Location),
    /// Removes an empty folder.
    Rmdir(Location),
    /// Renames the first location to the second.
    Rename(Location, Location, RenameMode),
    /// Looks up a name.
    Lookup(Location),
}

/// What a rename does if its target exists. Source: renameat2(2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenameMode {
    /// Replaces the target.
    Replace,
    /// Fails.
    NoReplace,
    /// Exchanges both names; fails if there is no target.
    Exchange,
}

/// A node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Inode {
    /// The file type.
    pub kind: NodeKind,
    /// The names in a folder, with the numbers of their inodes.
    pub entries: BTreeMap<Name, u64>,
    /// The number of hard links.
    pub name_count: u32,
    /// Permission bits.
    pub mode: u16,
    /// Content of a file.
    pub bytes: Vec<u8>,
    /// The value of the node's single extended attribute.
    pub xattr: Option<Vec<u8>>,
}

impl Inode {
    /// Creates an inode without a name.
    pub fn new(kind: NodeKind, mode: u16) -> Self {
        Self {
            kind,
            entries: BTreeMap::new(),
            name_count: 0,
            mode,
            bytes: Vec::new(),
            xattr: None,
        }
    }
}

/// The expected tree. The caller chooses the inode numbers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Model {
    /// Number of the root folder.
    pub root: u64,
    /// All inodes by number, including those without a name.
    pub inodes: BTreeMap<u64, Inode>,
}

impl Model {
    /// Creates a model that contains only an empty root folder.
    pub fn new(root: u64, mode: u16) -> Self {
        Self {
            root,
            inodes: BTreeMap::from([(root, Inode::new(NodeKind::Folder, mode))]),
        }
    }

    /// Returns the folders that have a name: the root first, and each folder after its parent.
    pub fn folders(&self) -> Vec<u64> {
        let mut folders = vec![self.root];
        let mut index = 0;
        while index < folders.len() {
            let inode = &self.inodes[&folders[index]];
            folders.extend(inode.entries.values().filter(|id| self.is_folder(**id)));
            index += 1;
        }
        folders
    }

    /// Returns the number of the inode that has this name.
    pub fn lookup(&self, (folder, name): &Location) -> Option<u64> {
        self.inodes[folder].entries.get(name).copied()
    }

    /// Returns true if the inode is a folder.
    pub fn is_folder(&self, id: u64) -> bool {
        self.inodes[&id].kind == NodeKind::Folder
    }

    /// Returns true if the node has lost its last name. Nothing can be created in it or linked to
    /// it then.
    fn is_deleted(&self, id: u64) -> bool {
        id != self.root && self.inodes[&id].name_count == 0
    }

    fn is_below(&self, folder: u64, top: u64) -> bool {
        folder == top
            || self.inodes[&top]
                .entries
                .values()
                .any(|id| self.is_folder(*id) && self.is_below(folder, *id))
    }

    /// Returns the link count that stat(2) shows.
    pub fn nlink(&self, id: u64) -> u32 {
        let inode = &self.inodes[&id];
        match inode.kind {
            NodeKind::Folder if self.is_deleted(id) => 0,
            NodeKind::Folder => {
                2 + inode
                    .entries
                    .values()
                    .filter(|id| self.is_folder(**id))
                    .count() as u32
            }
            _ => inode.name_count,
        }
    }

    /// Returns every error that the operation could correctly fail with. Empty if it must succeed.
    pub fn expected_errors(&self, op: &Op) -> Vec<ErrorKind> {
        match op {
            Op::Create(location, _) => self.create_errors(location),
            Op::Link(id, location) => {
                let mut expected_errors = self.create_errors(location);
                expected_errors.extend(self.is_folder(*id).then_some(ErrorKind::Denied));
                expected_errors.extend(self.is_deleted(*id).then_some(ErrorKind::NotFound));
                expected_errors
            }
            Op::Unlink(location) | Op::Rmdir(location) | Op::Lookup(location) => {
                match self.lookup(location) {
                    None => vec![ErrorKind::NotFound],
                    Some(id) => self.remove_error(op, id).into_iter().collect(),
                }
            }
            Op::Rename(from, to, mode) => self.rename_errors(from, to, *mode),
        }
    }

    fn create_errors(&self, location: &Location) -> Vec<ErrorKind> {
        let gone = self.is_deleted(location.0).then_some(ErrorKind::NotFound);
        gone.into_iter()
            .chain(self.lookup(location).map(|_| ErrorKind::Exists))
            .collect()
    }

    fn remove_error(&self, op: &Op, id: u64) -> Option<ErrorKind> {
        match op {
            Op::Unlink(_) if self.is_folder(id) => Some(ErrorKind::IsADirectory),
            Op::Rmdir(_) if !self.is_folder(id) => Some(ErrorKind::NotADirectory),
            Op::Rmdir(_) if !self.inodes[&id].entries.is_empty() => Some(ErrorKind::NotEmpty),
            _ => None,
        }
    }

    fn replace_error(&self, source: u64, target: u64) -> Option<ErrorKind> {
        match (self.is_folder(source), self.is_folder(target)) {
            (true, false) => Some(ErrorKind::NotADirectory),
            (false, true) => Some(ErrorKind::IsADirectory),
            (true, true) if !self.inodes[&target].entries.is_empty() => Some(ErrorKind::NotEmpty),
            _ => None,
        }
    }

    /// Returns the reasons why a rename must fail. Source: rename(2).
    fn rename_errors(&self, from: &Location, to: &Location, mode: RenameMode) -> Vec<ErrorKind> {
        let Some(source) = self.lookup(from) else {
            return vec![ErrorKind::NotFound];
        };
        let mut expected_errors = Vec::new();
        let target = self.lookup(to);
        expected_errors.extend(self.is_deleted(to.0).then_some(ErrorKind::NotFound));
        if self.is_folder(source) && self.is_below(to.0, source) {
            expected_errors.push(ErrorKind::Invalid);
        }
        let contains_source = |target| self.is_folder(target) && self.is_below(from.0, target);
        match (mode, target) {
            (RenameMode::NoReplace, Some(_)) => expected_errors.push(ErrorKind::Exists),
            (RenameMode::Exchange, None) => expected_errors.push(ErrorKind::NotFound),
            (RenameMode::Exchange, Some(target)) => {
                expected_errors.extend(contains_source(target).then_some(ErrorKind::Invalid));
            }
            (RenameMode::Replace, Some(target)) if target != source => {
                expected_errors.extend(self.replace_error(source, target));
                // Linux checks this before it compares the kinds of the two nodes.
                expected_errors.extend(contains_source(target).then_some(ErrorKind::NotEmpty));
            }
            _ => {}
        }
        expected_errors
    }

    /// Applies an operation that must succeed. A new node gets the number `new_id`. Returns the
    /// affected node.
    pub fn apply(&mut self, op: &Op, new_id: u64) -> u64 {
        match op {
            Op::Create(location, inode) => {
                let mut inode = inode.clone();
                if inode.kind == NodeKind::Folder {
                    inode.mode |= self.inodes[&location.0].mode & SET_GID;
                }
                assert!(
                    self.inodes.insert(new_id, inode).is_none(),
                    "an inode number was used twice"
                );
                self.add_name(location, new_id)
            }
            Op::Link(id, location) => self.add_name(location, *id),
            Op::Unlink(location) | Op::Rmdir(location) => self.remove_name(location),
            Op::Rename(from, to, mode) => self.rename(from, to, *mode),
            Op::Lookup(location) => self.lookup(location).expect("name exists"),
        }
    }

    fn add_name(&mut self, (folder, name): &Location, id: u64) -> u64 {
        self.inodes
            .get_mut(folder)
            .expect("folder exists")
            .entries
            .insert(name.clone(), id);
        self.inodes.get_mut(&id).expect("inode exists").name_count += 1;
        id
    }

    fn remove_name(&mut self, (folder, name): &Location) -> u64 {
        let id = self
            .inodes
            .get_mut(folder)
            .expect("folder exists")
            .entries
            .remove(name)
            .expect("entry exists");
        self.inodes.get_mut(&id).expect("inode exists").name_count -= 1;
        id
    }

    fn rename(&mut self, from: &Location, to: &Location, mode: RenameMode) -> u64 {
        // Renaming a file onto another of its own hard links does nothing.
        if self.lookup(from) == self.lookup(to) {
            return self.lookup(from).expect("name exists");
        }
        let source = self.remove_name(from);
        let target = self.lookup(to).map(|_| self.remove_name(to));
        self.add_name(to, source);
        if let Some(target) = target.filter(|_| mode == RenameMode::Exchange) {
            self.add_name(from, target);
        }
        source
    }
}
