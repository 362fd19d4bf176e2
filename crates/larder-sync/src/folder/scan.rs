//! Turns the scanner's findings into differences from the last common state.
//!
//! A folder for which the watcher reported no change is assumed to be unchanged. Later scans
//! therefore read only the reported folders, and the folders that still had differences.

use super::entry::{EntryStat, LocalEntry, is_known_id};
use super::filter::{Filter, is_internal};
use super::journal::Journal;
use super::root::{CrossFolderChange, LocalRoot};
use super::scanner::{Descend, Finding, Scanner};
use crate::parallel::walk_levels;
use crate::watcher::{ChangedFolders, FolderWatcher};
use larder_core::{Error, NodeId, Result, Timestamp};
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::{join, parent};
use larder_policy::folder_sync::{
    ChangeToken, CommonState, ItemId, RealNames, SideState, TreePath,
};
use rustix::fs::FileType;
use std::collections::{BTreeSet, HashSet};
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

/// The longest possible tick of the kernel clock that file timestamps come from.
const CLOCK_TICK: Duration = Duration::from_millis(10);
/// A file that is open for writing is considered incomplete for this long after its last change.
/// The limit is needed because databases and logs are always open.
const MAX_OPEN_AGE: Duration = Duration::from_secs(30);
/// Maximum expected duration of a scan. A file timestamp further in the future must come from a
/// clock that was ahead.
const MAX_SCAN_DURATION: Duration = Duration::from_secs(600);

/// The differences between the local folder and the common state.
#[derive(Default)]
pub(super) struct Scan {
    /// The paths that differ, in no particular order, with their states and change tokens.
    pub(super) changes: Vec<(TreePath, SideState, ChangeToken)>,
    /// The folders whose times differ.
    pub(super) times: Vec<(TreePath, Timestamp)>,
    /// Items that cannot be read. They count as unchanged.
    pub(super) unreadable: Vec<(TreePath, Error)>,
    /// Mount points of other file systems.
    pub(super) mount_points: BTreeSet<TreePath>,
    /// The number of items excluded by patterns.
    pub(super) excluded_count: u64,
    /// Files that are being written, and may not be complete yet.
    pub(super) busy_files: HashSet<TreePath>,
    /// The ids of the busy files.
    busy_ids: HashSet<ItemId>,
    /// Paths that no longer need an alias.
    pub(super) freed_aliases: Vec<TreePath>,
    /// The folders to scan again because their contents or mtime differ, or because they have
    /// items that are busy, unreadable or mount points.
    pub(super) rescan: BTreeSet<PathBuf>,
}

/// The inputs of a scan.
pub(super) struct SyncScanner<'a> {
    pub(super) root: &'a LocalRoot,
    pub(super) journal: &'a Journal,
    pub(super) filter: &'a Filter,
    /// Whether to read extended attributes.
    pub(super) with_xattrs: bool,
    /// The time at which the scan begins.
    pub(super) now: Timestamp,
    /// Files modified within this time before `now`, or after it, are skipped. Zero disables this.
    pub(super) quiet_period: Duration,
    /// If set, each folder is added to this watcher before it is read.
    pub(super) watcher: Option<&'a FolderWatcher>,
    /// Whether the run propagates local deletions to the server.
    pub(super) sync_deletions: bool,
}

/// How a subfolder compares with its last common state.
enum Subfolder {
    Unchanged,
    /// The folder is new or has changed.
    Changed,
}

impl SyncScanner<'_> {
    /// Scans the changed folders and any new folders inside them. Falls back to a full scan on
    /// finding a change that may affect other folders, unless an earlier scan in this run already
    /// found that change.
    pub(super) fn run(&self, changed: &ChangedFolders) -> Result<Scan> {
        let mut scan = self.visit_all(changed)?;

        // The other end of a move may be in a folder that was reported after the run began.
        if let Some(watcher) = self.watcher
            && self.may_have_moves(&scan)
        {
            let mut reported = watcher.changes().pending();
            reported.extend(changed.clone());
            if reported != *changed {
                let freed = std::mem::take(&mut scan.freed_aliases);
                scan = self.visit_all(&reported)?;
                scan.freed_aliases.extend(freed);
            }
        }

        let mut cross_folder = self.cross_folder_changes(&scan);
        let is_complete = *changed == ChangedFolders::All
            || cross_folder.is_subset(&self.root.cross_folder_changes.lock());
        if !is_complete {
            let freed = std::mem::take(&mut scan.freed_aliases);
            scan = self.visit_all(&ChangedFolders::All)?;
            scan.freed_aliases.extend(freed);
            cross_folder = self.cross_folder_changes(&scan);
        }
        *self.root.cross_folder_changes.lock() = cross_folder;

        let folders = scan.changes.iter().map(|(path, ..)| parent(path));
        self.filter.ignore_files.recheck(self.root, folders)?;
        Ok(scan)
    }

    /// Returns true if an item was replaced, or a new file may have been renamed.
    fn may_have_moves(&self, scan: &Scan) -> bool {
        scan.changes
            .iter()
            .any(|(path, _, token)| match self.journal.synced(path) {
                Some(base) => self.root.is_other_item(base.local.id, token.id),
                None => token.ctime != token.mtime,
            })
    }

    /// Returns the changes that may also affect folders for which no change was reported.
    fn cross_folder_changes(&self, scan: &Scan) -> HashSet<CrossFolderChange> {
        let cross_folder = scan
            .changes
            .iter()
            .filter_map(|(path, state, _)| match state {
                // The item may have moved to a folder whose change has not been reported yet, and
                // must not be deleted in that case.
                SideState::Gone if self.sync_deletions => {
                    Some(CrossFolderChange::Gone(path.clone()))
                }
                // The file has also changed in the folders of its other hard links.
                SideState::Present(item) if item.has_hard_links => {
                    Some(CrossFolderChange::Linked(path.clone()))
                }
                _ => None,
            });
        cross_folder.collect()
    }

    fn visit_all(&self, changed: &ChangedFolders) -> Result<Scan> {
        // An inaccessible top folder fails the scan, whereas other folders are only reported.
        self.root
            .top_folder()
            .map_err(|e| LocalRoot::io_error(b"the folder", e))?;
        let mut start_folders = self.scanner().start_folders(changed);
        start_folders.retain(|(path, _)| self.is_known_folder(path));

        let folder_scans = walk_levels(start_folders, |(folder, descend): (TreePath, Descend)| {
            let (subfolders, mut folder_scan) = self.visit(&folder, descend)?;
            if !folder_scan.changes.is_empty()
                || !folder_scan.unreadable.is_empty()
                || !folder_scan.busy_files.is_empty()
                || !folder_scan.mount_points.is_empty()
            {
                folder_scan.rescan.insert(self.root.absolute(&folder));
            }
            Ok((subfolders, folder_scan))
        })?;

        let mut scan = Scan::default();
        for folder_scan in folder_scans {
            scan.changes.extend(folder_scan.changes);
            scan.times.extend(folder_scan.times);
            scan.unreadable.extend(folder_scan.unreadable);
            scan.mount_points.extend(folder_scan.mount_points);
            scan.excluded_count += folder_scan.excluded_count;
            scan.busy_files.extend(folder_scan.busy_files);
            scan.busy_ids.extend(folder_scan.busy_ids);
            scan.freed_aliases.extend(folder_scan.freed_aliases);
            scan.rescan.extend(folder_scan.rescan);
        }

        // A busy file may have been moved. Its old path must not count as deleted.
        let is_busy = |path: &TreePath| {
            self.journal
                .synced(path)
                .is_some_and(|base| scan.busy_ids.contains(&base.local.id))
        };
        scan.changes
            .retain(|(path, state, _)| *state != SideState::Gone || !is_busy(path));

        // The mtime of a busy file's folder is sent later, along with the file.
        let busy_folders: HashSet<&[u8]> =
            scan.busy_files.iter().map(|path| parent(path)).collect();
        scan.times
            .retain(|(path, _)| !busy_folders.contains(&path[..]));
        Ok(scan)
    }

    /// Returns true if `folder` is the root or a folder in the common state.
    fn is_known_folder(&self, folder: &[u8]) -> bool {
        let base = self.journal.synced(folder);
        folder.is_empty() || base.is_some_and(|base| base.remote.content.is_folder())
    }

    fn scanner(&self) -> Scanner<'_> {
        Scanner {
            root: self.root,
            filter: self.filter,
            watcher: self.watcher,
        }
    }

    /// Compares the entries of a folder, and returns the subfolders to visit next.
    fn visit(&self, folder: &[u8], descend: Descend) -> Result<(Vec<(TreePath, Descend)>, Scan)> {
        let mut scan = Scan::default();
        let scanner = self.scanner();
        let mut listing = match scanner.list(folder) {
            Ok(listing) => listing,
            // The items that a mount hides must not count as deleted.
            Err(e) if e.kind() == std::io::ErrorKind::CrossesDevices => {
                return Ok((Vec::new(), scan));
            }
            Err(e) => {
                scan.record_unreadable(folder.to_vec(), e);
                return Ok((Vec::new(), scan));
            }
        };
        scanner.read_ignore_file(&listing)?;

        let recursive = descend == Descend::All || listing.is_newly_watched;
        let base = self.journal.synced(folder);
        self.compare_time(&|| folder.to_vec(), base, &listing.stat, &mut scan);

        let RealNames { by_alias, freed } = self.real_names(folder, &listing.names);
        listing.by_alias = by_alias;
        scan.freed_aliases = freed;

        let mut folders = Vec::new();
        let baseline = self.journal.entries(folder);
        // The journal has already forgotten the items that have become excluded.
        let is_included = |base: &&CommonState, stat: &EntryStat| is_same_item(base, stat);
        scanner.compare(listing, baseline, is_included, |name, finding| {
            let path = || join(folder, name);
            match finding {
                Finding::Present(entry, stat, base) => {
                    let should_visit = match self.compare(entry, stat, &path, base, &mut scan) {
                        None => false,
                        Some(Subfolder::Changed) => true,
                        Some(Subfolder::Unchanged) if recursive => true,
                        Some(Subfolder::Unchanged) => scanner.watch(&path()),
                    };
                    if should_visit {
                        folders.push((path(), Descend::All));
                    }
                }
                Finding::Gone(_) => {
                    self.record_gone_below(&path(), &mut scan);
                    scan.changes
                        .push((path(), SideState::Gone, ChangeToken::default()));
                }
                Finding::Excluded(_) if is_internal(name) => {}
                Finding::Excluded(_) => scan.excluded_count += 1,
                Finding::MountPoint => _ = scan.mount_points.insert(path()),
                Finding::Unreadable(e) => scan.record_unreadable(path(), e),
            }
        });
        Ok((folders, scan))
    }

    /// Maps `names`, the on-disk listing of `folder`, to server names.
    fn real_names(&self, folder: &[u8], names: &[Vec<u8>]) -> RealNames {
        let RealNames {
            mut by_alias,
            mut freed,
        } = self.root.aliases.read().resolve_listing(folder, names);
        by_alias.retain(|alias, real_name| {
            let path = join(folder, real_name);
            let is_needed = self.journal.synced(&path).is_some() || names.contains(alias);
            if !is_needed {
                // Neither side has the item. A new item that happens to have the alias as its name
                // must not inherit the path.
                freed.push(path);
            }
            is_needed
        });

        for path in &freed {
            // Clear the alias now, so that the item's contents are resolved under its real name.
            self.root.aliases.write().set(path.clone(), None);
        }
        RealNames { by_alias, freed }
    }

    /// Compares an entry with its last common state. Returns `None` if there is nothing to descend
    /// into.
    fn compare(
        &self,
        entry: &LocalEntry,
        stat: EntryStat,
        path: &dyn Fn() -> TreePath,
        base: Option<&CommonState>,
        scan: &mut Scan,
    ) -> Option<Subfolder> {
        let is_folder = stat.kind == FileType::Directory;
        let was_folder = base.is_some_and(|base| base.remote.content.is_folder());
        if is_folder {
            self.compare_time(path, base, &stat, scan);
        }
        if base
            .is_some_and(|base| base.matches_local(&stat.change_token) && was_folder == is_folder)
        {
            return is_folder.then_some(Subfolder::Unchanged);
        }
        if !is_folder && self.is_busy(entry, &stat) {
            scan.busy_files.insert(path());
            if is_known_id(stat.change_token.id) {
                scan.busy_ids.insert(stat.change_token.id);
            }
            if base.is_none_or(|base| !is_same_item(base, &stat)) {
                // The file's id may show that another file was displaced.
                scan.changes
                    .push((path(), SideState::Unknown, stat.change_token));
            }
            return None;
        }

        match entry.item(&stat, self.with_xattrs) {
            Ok(Some(item)) => {
                if was_folder && !is_folder {
                    self.record_gone_below(&path(), scan);
                }
                scan.changes
                    .push((path(), SideState::Present(item), stat.change_token));
            }
            // Sockets, devices and FIFOs are not synced.
            Ok(None) => {}
            Err(e) => scan.record_unreadable(path(), e),
        }
        is_folder.then_some(Subfolder::Changed)
    }

    /// Returns true if a file may still be being written.
    fn is_busy(&self, entry: &LocalEntry, stat: &EntryStat) -> bool {
        let change_token = &stat.change_token;
        let is_recent = time_between(change_token.ctime, self.now) < MAX_OPEN_AGE;
        if stat.kind == FileType::RegularFile && is_recent && entry.has_writer() {
            return true;
        }
        // Use the older of the two timestamps, because neither alone shows that the content has
        // changed: a rename updates the ctime, and a program may set any mtime.
        let changed_at = change_token.ctime.min(change_token.mtime);
        let limit = if changed_at > self.now {
            MAX_SCAN_DURATION
        } else {
            self.quiet_period
        };
        !self.quiet_period.is_zero() && time_between(changed_at, self.now) < limit
    }

    /// Compares a folder's mtime with the last recorded value.
    fn compare_time(
        &self,
        path: &dyn Fn() -> TreePath,
        base: Option<&CommonState>,
        stat: &EntryStat,
        scan: &mut Scan,
    ) {
        let recorded = base.and_then(|base| self.journal.times(NodeId(base.remote.id.number)));
        if recorded.is_none_or(|recorded| recorded.times.seen(Side::Local) != stat.mtime) {
            let path = path();
            if recorded.is_some() {
                // Scan the folder again next time, in case this run cannot reach the server.
                scan.rescan.insert(self.root.absolute(&path));
            }
            scan.times.push((path, stat.mtime));
        }
    }

    fn record_gone_below(&self, folder: &[u8], scan: &mut Scan) {
        let gone = self
            .journal
            .below(folder)
            .map(|path| (path.clone(), SideState::Gone, ChangeToken::default()));
        scan.changes.extend(gone);
    }
}

impl Scan {
    /// Waits until any further change to these files is guaranteed to change their timestamps.
    /// Changes within one kernel clock tick get the same timestamp.
    #[expect(
        clippy::disallowed_methods,
        reason = "the kernel sends no event when its clock ticks"
    )]
    pub(super) fn await_tick(&self, now: Timestamp) {
        let last = self
            .changes
            .iter()
            .map(|(_, _, change_token)| change_token.ctime)
            .max()
            .unwrap_or_default();
        if time_between(last, now) < CLOCK_TICK {
            std::thread::sleep(CLOCK_TICK);
        }
    }

    fn record_unreadable(&mut self, path: TreePath, e: std::io::Error) {
        // An item deleted or replaced during the scan shows up as a change of its parent folder.
        if !matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) {
            let error = LocalRoot::io_error(&path, e);
            self.unreadable.push((path, error));
        }
    }
}

/// Returns true if `stat` has the id and the kind of the synced item.
fn is_same_item(base: &CommonState, stat: &EntryStat) -> bool {
    base.local.id == stat.change_token.id
        && base.remote.content.is_folder() == (stat.kind == FileType::Directory)
}

/// Returns the distance between two times, regardless of their order.
fn time_between(one: Timestamp, other: Timestamp) -> Duration {
    Duration::from_nanos(one.0.abs_diff(other.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_item_frees_its_alias() {
        let [local, data] =
            [(); 2].map(|()| tempfile::tempdir().expect("the temporary folder is created"));
        let alias = |name: &str| format!("{name} (name conflict)");
        std::fs::write(local.path().join(alias("there")), "").expect("the file is written");
        let journal = Journal::open(data.path()).expect("the journal opens");
        let aliases = journal.aliases();
        for name in ["gone", "there"] {
            aliases
                .write()
                .set(name.into(), Some(alias(name).into_bytes()));
        }
        let root = LocalRoot::open(local.path(), String::new(), aliases.clone())
            .expect("the folder opens");
        let filter =
            Filter::read(local.path(), "", &crate::folder::OwnFiles::new([])).expect("no patterns");
        let scanner = SyncScanner {
            root: &root,
            journal: &journal,
            filter: &filter,
            with_xattrs: false,
            now: Timestamp::default(),
            quiet_period: Duration::ZERO,
            watcher: None,
            sync_deletions: true,
        };
        let scan = scanner
            .run(&ChangedFolders::All)
            .expect("the folder is readable");
        let found: Vec<TreePath> = scan.changes.into_iter().map(|(path, ..)| path).collect();
        assert_eq!(found, [b"there"]);
        assert_eq!(scan.freed_aliases, [b"gone"]);
    }
}
