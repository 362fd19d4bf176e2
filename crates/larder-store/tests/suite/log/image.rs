//! Simulates what a power failure can leave on disk, based on a recording of file operations.
//!
//! `fdatasync` makes the writes to a file durable, and `fsync` on a folder makes its entries
//! durable. Any subset of the unsynced changes may survive: any 512-byte sectors of a write, and
//! any of the creations, renames and deletions.

use larder_store::log::IoEvent;
use larder_testkit::Random;
use std::collections::BTreeMap;
use std::path::Path;

const SECTOR: usize = 512;

/// How much of the unsynced data survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survives {
    Nothing,
    Everything,
    /// A random-length prefix of the operations.
    Prefix,
    /// A random subset of the sectors and name changes.
    RandomSubset,
}

#[derive(Default)]
struct Inode {
    durable: Vec<u8>,
    pending: Vec<Change>,
}

enum Change {
    Write(u64, Vec<u8>),
    Truncate(u64),
}

/// An atomic change to names, which removes one name, assigns another to an inode, or both.
struct NameChange {
    removed: Option<String>,
    added: Option<(String, usize)>,
}

/// The simulated disk: durable data, and pending operations.
#[derive(Default)]
pub struct DiskImage {
    inodes: Vec<Inode>,
    current: BTreeMap<String, usize>,
    durable: BTreeMap<String, usize>,
    pending: Vec<NameChange>,
}

impl DiskImage {
    /// Applies `event`.
    pub fn apply_event(&mut self, event: &IoEvent) {
        match event {
            IoEvent::Create(name) => self.create(name),
            IoEvent::Write(name, at, bytes) => self
                .file(name)
                .pending
                .push(Change::Write(*at, bytes.clone())),
            IoEvent::Truncate(name, len) => self.file(name).pending.push(Change::Truncate(*len)),
            IoEvent::Sync(name) => {
                let file = self.file(name);
                let pending = std::mem::take(&mut file.pending);
                pending
                    .iter()
                    .for_each(|change| apply(&mut file.durable, change, |_| true));
            }
            IoEvent::SyncFolder(folder) => self.sync_folder(folder),
            IoEvent::Rename(from, to) => {
                let inode = self.current.remove(from).expect("the file exists");
                self.current.insert(to.clone(), inode);
                self.pending.push(NameChange {
                    removed: Some(from.clone()),
                    added: Some((to.clone(), inode)),
                });
            }
            IoEvent::Remove(name) => {
                self.current.remove(name);
                self.pending.push(NameChange {
                    removed: Some(name.clone()),
                    added: None,
                });
            }
            IoEvent::Mark(_) => {}
        }
    }

    /// Simulates a power cut at this point and writes the surviving files to `root`.
    pub fn write_after_power_cut(&self, root: &Path, survives: Survives, random: &mut Random) {
        let mut names = self.durable.clone();
        let mut keep = SurvivalPicker::new(survives, self.pending.len(), random);
        for change in &self.pending {
            if keep.next(random) {
                apply_name_change(&mut names, change);
            }
        }
        for folder in ["segments", "staging"] {
            std::fs::create_dir_all(root.join(folder)).expect("the folder is created");
        }
        for (name, inode) in names {
            let inode = &self.inodes[inode];
            let mut bytes = inode.durable.clone();
            let mut keep = SurvivalPicker::new(survives, inode.pending.len(), random);
            for change in &inode.pending {
                match survives {
                    Survives::RandomSubset => apply(&mut bytes, change, |_| random.below(2) == 0),
                    _ if keep.next(random) => apply(&mut bytes, change, |_| true),
                    _ => {}
                }
            }
            let path = root.join(name);
            std::fs::create_dir_all(path.parent().unwrap_or(root)).expect("the folder is created");
            std::fs::write(path, bytes).expect("the file is written");
        }
    }

    fn create(&mut self, name: &str) {
        match self.current.get(name) {
            Some(inode) => self.inodes[*inode].pending.push(Change::Truncate(0)),
            None => {
                self.inodes.push(Inode::default());
                let inode = self.inodes.len() - 1;
                self.current.insert(name.to_owned(), inode);
                self.pending.push(NameChange {
                    removed: None,
                    added: Some((name.to_owned(), inode)),
                });
            }
        }
    }

    fn file(&mut self, name: &str) -> &mut Inode {
        &mut self.inodes[self.current[name]]
    }

    fn sync_folder(&mut self, folder: &str) {
        let inside =
            |name: &String| name.rsplit_once('/').map_or("", |(folder, _)| folder) == folder;
        for change in std::mem::take(&mut self.pending) {
            let name = change
                .removed
                .as_ref()
                .or(change.added.as_ref().map(|added| &added.0));
            if name.is_some_and(inside) {
                apply_name_change(&mut self.durable, &change);
            } else {
                self.pending.push(change);
            }
        }
    }
}

fn apply_name_change(names: &mut BTreeMap<String, usize>, change: &NameChange) {
    if let Some(name) = &change.removed {
        names.remove(name);
    }
    names.extend(change.added.clone());
}

/// Applies the sectors of `change` for which `keep` returns true.
fn apply(bytes: &mut Vec<u8>, change: &Change, mut keep: impl FnMut(u64) -> bool) {
    match change {
        Change::Truncate(len) => {
            if keep(*len) {
                bytes.resize(*len as usize, 0);
            }
        }
        Change::Write(at, written) => {
            let mut from = *at as usize;
            let end = from + written.len();
            while from < end {
                let to = ((from / SECTOR + 1) * SECTOR).min(end);
                if keep(from as u64) {
                    bytes.resize(bytes.len().max(to), 0);
                    bytes[from..to]
                        .copy_from_slice(&written[from - *at as usize..to - *at as usize]);
                }
                from = to;
            }
        }
    }
}

struct SurvivalPicker {
    survives: Survives,
    remaining: usize,
}

impl SurvivalPicker {
    fn new(survives: Survives, changes: usize, random: &mut Random) -> Self {
        Self {
            survives,
            remaining: random.below(changes as u64 + 1) as usize,
        }
    }

    fn next(&mut self, random: &mut Random) -> bool {
        let in_prefix = self.remaining > 0;
        self.remaining = self.remaining.saturating_sub(1);
        match self.survives {
            Survives::Nothing => false,
            Survives::Everything => true,
            Survives::Prefix => in_prefix,
            Survives::RandomSubset => random.below(2) == 0,
        }
    }
}
