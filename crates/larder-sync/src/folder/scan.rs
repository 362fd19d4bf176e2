//! Compares the local folder with the last common state. Reads names and attributes, but no content.
//!
//! A folder without a reported change is as it was when it was compared last. So later scans read only the
//! others, and those in which something differed.

use super::entry::{EntryStat, LocalEntry};
use super::filter::Filter;
use super::journal::Journal;
use super::root::{FarChange, Root};
use crate::parallel::in_levels;
use crate::watcher::{ChangedFolders, FolderWatcher};
use larder_core::{Error, NodeId, Result, Timestamp};
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::{joined, name, parent};
use larder_policy::folder_sync::{ItemId, OwnNames, SideState, Stamp, Synced, TreePath};
use rustix::fs::FileType;
use std::collections::{BTreeSet, HashSet};
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

/// The longest tick of a kernel's clock.
const TICK: Duration = Duration::from_millis(10);
/// For so long after its last change, a file that a program has open for writing may not be complete.
/// Databases and logs are open all the time.
const OPEN_MAX: Duration = Duration::from_secs(600);
/// The longest time that a scan takes. A file with a later change has its times from a clock that was ahead.
const SCAN_MAX: Duration = Duration::from_secs(600);

/// The differences between the local folder and the common state.
#[derive(Default)]
pub(super) struct Scan {
    /// The paths that differ, in no order, with their items and the states of these.
    pub(super) changes: Vec<(TreePath, SideState, Stamp)>,
    /// The folders whose times differ.
    pub(super) times: Vec<(TreePath, Timestamp)>,
    /// Items that cannot be read. They count as unchanged.
    pub(super) unreadable: Vec<(TreePath, Error)>,
    /// Places at which something else is mounted.
    pub(super) mounted: BTreeSet<TreePath>,
    /// The number of items that patterns leave out.
    pub(super) excluded: u64,
    /// Files that are being written, and may not be complete yet.
    pub(super) busy_files: HashSet<TreePath>,
    /// Their ids.
    busy: HashSet<ItemId>,
    /// Paths of items that have lost their second names.
    pub(super) freed: Vec<TreePath>,
    /// The folders that differ, also by their time, are busy, or cannot be read.
    pub(super) unsettled: BTreeSet<PathBuf>,
}

/// The inputs of a scan.
pub(super) struct Scanner<'a> {
    pub(super) root: &'a Root,
    pub(super) journal: &'a Journal,
    pub(super) filter: &'a Filter,
    /// Reads extended attributes, too.
    pub(super) with_xattrs: bool,
    /// The time at which the scan begins.
    pub(super) now: Timestamp,
    /// Leaves out files that were changed within this time before `now`, or since. With zero, none.
    pub(super) quiet: Duration,
    /// Watches each folder before it is read.
    pub(super) watcher: Option<&'a FolderWatcher>,
    /// The run deletes items at the server that are missing here.
    pub(super) sync_deletions: bool,
}

impl Scanner<'_> {
    /// Compares the folders that have changed, and new folders in them. Compares all folders if one has a
    /// change that may also concern others, unless an earlier scan of this run has found it.
    pub(super) fn run(&self, changed: &ChangedFolders) -> Result<Scan> {
        let mut found = self.visit_all(changed)?;
        let mut far = self.far_changes(&found);
        let is_enough = *changed == ChangedFolders::All || far.is_subset(&self.root.far_changes.lock());
        if !is_enough {
            let freed = std::mem::take(&mut found.freed);
            found = self.visit_all(&ChangedFolders::All)?;
            found.freed.extend(freed);
            far = self.far_changes(&found);
        }
        *self.root.far_changes.lock() = far;
        Ok(found)
    }

    /// Returns the changes that may also concern folders for which no change was reported.
    fn far_changes(&self, scan: &Scan) -> HashSet<FarChange> {
        let far = scan.changes.iter().filter_map(|(path, now, _)| match now {
            // The item may be in a folder whose change was not reported yet, and must not be deleted then.
            SideState::Gone if self.sync_deletions => Some(FarChange::Gone(path.clone())),
            // It has also changed in the folders of its other names.
            SideState::Is(item) if item.is_linked => Some(FarChange::Linked(path.clone())),
            _ => None,
        });
        far.collect()
    }

    fn visit_all(&self, changed: &ChangedFolders) -> Result<Scan> {
        self.root.folder(b"").map_err(|e| Root::failed(b"the folder", e))?;
        let first = match changed {
            ChangedFolders::All => vec![(TreePath::new(), true)],
            ChangedFolders::Some(folders) => {
                let paths = folders.iter().filter_map(|folder| self.root.path_of(folder));
                // A new folder is found in the one above it, which has changed, too.
                paths.filter(|path| self.is_known(path)).map(|path| (path, false)).collect()
            }
        };
        let visit = |(folder, is_deep): (TreePath, bool)| {
            let (deeper, mut part) = self.visit(&folder, is_deep);
            if !part.changes.is_empty() || !part.unreadable.is_empty() || !part.busy_files.is_empty() {
                part.unsettled.insert(self.root.absolute(&folder));
            }
            Ok((deeper, part))
        };
        let mut scan = Scan::default();
        for part in in_levels(first, visit)? {
            scan.changes.extend(part.changes);
            scan.times.extend(part.times);
            scan.unreadable.extend(part.unreadable);
            scan.mounted.extend(part.mounted);
            scan.excluded += part.excluded;
            scan.busy_files.extend(part.busy_files);
            scan.busy.extend(part.busy);
            scan.freed.extend(part.freed);
            scan.unsettled.extend(part.unsettled);
        }
        // A busy file may have had another path before. That one does not count as deleted.
        let is_busy = |path: &TreePath| {
            self.journal.synced(path).is_some_and(|known| scan.busy.contains(&known.local.id))
        };
        scan.changes.retain(|(path, now, _)| *now != SideState::Gone || !is_busy(path));
        // The time of its folder is sent with the file.
        let busy_folders: HashSet<&[u8]> = scan.busy_files.iter().map(|path| parent(path)).collect();
        scan.times.retain(|(path, _)| !busy_folders.contains(&path[..]));
        Ok(scan)
    }

    /// Returns true if `folder` is the top, or a folder in the common state.
    fn is_known(&self, folder: &[u8]) -> bool {
        let known = self.journal.synced(folder);
        folder.is_empty() || known.is_some_and(|known| known.remote.content.is_folder())
    }

    /// Watches a folder. Returns true if it was not watched before: then changes below may be unknown.
    fn watch(&self, folder: &[u8]) -> bool {
        self.watcher.is_some_and(|watcher| watcher.watch(&self.root.absolute(folder)))
    }

    /// Compares the entries of a folder. Returns the folders in it that have to be visited, too: with
    /// `is_deep` all of them, and else those of which the changes are unknown.
    fn visit(&self, folder: &[u8], is_deep: bool) -> (Vec<(TreePath, bool)>, Scan) {
        let mut scan = Scan::default();
        // Before it is read, so that no change is missed.
        let is_deep = self.watch(folder) || is_deep;
        let (place, names) = match self.root.names(folder) {
            Ok(listed) => listed,
            Err(e) => {
                scan.note_unreadable(folder.to_vec(), e);
                return (Vec::new(), scan);
            }
        };
        let Some(found) = EntryStat::read(&place).ok().filter(|found| self.root.has(found)) else {
            // A disk was mounted there. The items that it hides are not deleted.
            return (Vec::new(), scan);
        };
        self.compare_time(&|| folder.to_vec(), self.journal.synced(folder), &found, &mut scan);
        let OwnNames { own, freed } = self.own_names(folder, &names);
        scan.freed = freed;
        let before = self.journal.entries(folder);
        let mut before: Vec<_> = before.into_iter().map(|(name, known)| (name, Some(known))).collect();
        let mut folders = Vec::new();
        let mut entry = LocalEntry { folder: place, name: Vec::new() };
        for listed in names {
            entry.name = listed;
            let own = own.get(&entry.name).unwrap_or(&entry.name);
            let at = before.binary_search_by(|(name, _)| (*name).cmp(&own[..]));
            let known = at.ok().and_then(|at| before[at].1.take());
            let path = || joined(folder, own);
            let Some(is_same) = self.compare(&entry, &path, known, &mut scan) else { continue };
            if is_deep || !is_same || self.watch(&path()) {
                folders.push((path(), true));
            }
        }
        // A file that was replaced while its folder was listed may be missing there. It is compared later.
        let listed_as = |own: &[u8]| name(&self.root.place(&joined(folder, own))).to_vec();
        let mut gone: Vec<&[u8]> =
            before.into_iter().filter(|(_, known)| known.is_some()).map(|(name, _)| name).collect();
        if gone.iter().any(|own| EntryStat::at(&entry.folder, &listed_as(own)).is_ok())
            && let Ok((_, names)) = self.root.names(folder)
        {
            let names: HashSet<Vec<u8>> = names.into_iter().collect();
            gone.retain(|own| !names.contains(&listed_as(own)));
        }
        for name in gone {
            let path = joined(folder, name);
            self.note_gone_below(&path, &mut scan);
            scan.changes.push((path, SideState::Gone, Stamp::default()));
        }
        (folders, scan)
    }

    /// Returns the names at the server of the entries of `folder`, which the disk lists under `names`.
    fn own_names(&self, folder: &[u8], names: &[Vec<u8>]) -> OwnNames {
        let OwnNames { mut own, mut freed } = self.root.second_names.read().listed(folder, names);
        own.retain(|second, own| {
            let path = joined(folder, own);
            let is_needed = self.journal.synced(&path).is_some() || names.contains(second);
            if !is_needed {
                // Neither side has the item. A new one that is called like this must not get its path.
                freed.push(path);
            }
            is_needed
        });
        for path in &freed {
            // Its contents are found by its own name.
            self.root.second_names.write().set(path.clone(), None);
        }
        OwnNames { own, freed }
    }

    /// Compares an entry with its last common state. Returns true for a folder that is the same as before,
    /// false for another one, and `None` for an entry that need not or cannot be visited.
    fn compare(
        &self,
        entry: &LocalEntry,
        path: &dyn Fn() -> TreePath,
        known: Option<&Synced>,
        scan: &mut Scan,
    ) -> Option<bool> {
        let found = match entry.find() {
            Ok(found) if self.root.has(&found) => found,
            Ok(found) => {
                if self.filter.excludes(&path(), found.kind == FileType::Directory) {
                    scan.excluded += 1;
                } else {
                    scan.mounted.insert(path());
                }
                return None;
            }
            Err(e) => {
                scan.note_unreadable(path(), e);
                return None;
            }
        };
        let is_folder = found.kind == FileType::Directory;
        if known.is_none() && self.filter.excludes(&path(), is_folder) {
            scan.excluded += u64::from(!Root::is_reserved(&entry.name));
            return None;
        }
        if is_folder {
            self.compare_time(path, known, &found, scan);
        }
        let was_folder = known.is_some_and(|known| known.remote.content.is_folder());
        if known.is_some_and(|known| known.local == found.stamp && was_folder == is_folder) {
            return is_folder.then_some(true);
        }
        if !is_folder && self.is_busy(entry, &found) {
            scan.busy_files.insert(path());
            scan.busy.extend(Some(found.stamp.id).filter(|id| id.number != 0));
            return None;
        }
        match entry.item(&found, self.with_xattrs) {
            Ok(Some(item)) => {
                if was_folder && !is_folder {
                    self.note_gone_below(&path(), scan);
                }
                scan.changes.push((path(), SideState::Is(item), found.stamp));
            }
            // Sockets, devices and pipes stay where they are.
            Ok(None) => {}
            Err(e) => scan.note_unreadable(path(), e),
        }
        is_folder.then_some(false)
    }

    /// Returns true if a file may still be being written.
    fn is_busy(&self, entry: &LocalEntry, found: &EntryStat) -> bool {
        let stamp = &found.stamp;
        let is_recent = u128::from(stamp.ctime.0.abs_diff(self.now.0)) < OPEN_MAX.as_nanos();
        if found.kind == FileType::RegularFile && is_recent && entry.has_writer() {
            return true;
        }
        // A rename changes only the ctime, and a program may set any mtime.
        let changed = stamp.ctime.min(stamp.mtime);
        let limit = if changed > self.now { SCAN_MAX } else { self.quiet };
        !self.quiet.is_zero() && u128::from(changed.0.abs_diff(self.now.0)) < limit.as_nanos()
    }

    /// Compares the time of a folder with the one that it had last.
    fn compare_time(
        &self,
        path: &dyn Fn() -> TreePath,
        known: Option<&Synced>,
        found: &EntryStat,
        scan: &mut Scan,
    ) {
        let before = known.and_then(|known| self.journal.times(NodeId(known.remote.id.number)));
        if before.is_none_or(|before| before.times.seen(Side::Local) != found.mtime) {
            let path = path();
            if before.is_some() {
                // The server may not answer this run.
                scan.unsettled.insert(self.root.absolute(&path));
            }
            scan.times.push((path, found.mtime));
        }
    }

    fn note_gone_below(&self, folder: &[u8], scan: &mut Scan) {
        let gone = self.journal.below(folder).map(|path| (path.clone(), SideState::Gone, Stamp::default()));
        scan.changes.extend(gone);
    }
}

impl Scan {
    /// Waits until every later change of these files changes their times, too. Within a tick of the kernel's
    /// clock, they stay the same.
    #[expect(clippy::disallowed_methods, reason = "the kernel sends no event when its clock ticks")]
    pub(super) fn await_tick(&self, now: Timestamp) {
        let last = self.changes.iter().map(|(_, _, stamp)| stamp.ctime).max().unwrap_or_default();
        if u128::from(last.0.abs_diff(now.0)) < TICK.as_nanos() {
            std::thread::sleep(TICK);
        }
    }

    fn note_unreadable(&mut self, path: TreePath, e: std::io::Error) {
        // An item that was deleted or replaced meanwhile is a change of the folder above.
        if !matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) {
            let error = Root::failed(&path, e);
            self.unreadable.push((path, error));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_item_gives_its_second_name_back() {
        let [local, data] = [(); 2].map(|()| tempfile::tempdir().expect("the temporary folder is created"));
        let second = |name: &str| format!("{name} (name conflict)");
        std::fs::write(local.path().join(second("there")), "").expect("the file is written");
        let journal = Journal::open(data.path()).expect("the journal opens");
        let second_names = journal.second_names();
        for name in ["gone", "there"] {
            second_names.write().set(name.into(), Some(second(name).into_bytes()));
        }
        let root = Root::open(local.path(), String::new(), second_names.clone()).expect("the folder opens");
        let filter = Filter::read(local.path(), "").expect("no patterns");
        let scanner = Scanner {
            root: &root,
            journal: &journal,
            filter: &filter,
            with_xattrs: false,
            now: Timestamp::default(),
            quiet: Duration::ZERO,
            watcher: None,
            sync_deletions: true,
        };
        let scan = scanner.run(&ChangedFolders::All).expect("the folder is readable");
        let found: Vec<TreePath> = scan.changes.into_iter().map(|(path, ..)| path).collect();
        assert_eq!(found, [b"there"]);
        assert_eq!(scan.freed, [b"gone"]);
    }
}
