//! The last common state of a synchronised folder and its server, in a file that only grows until it is
//! rewritten.
//!
//! A transaction applies completely or not at all: after a crash, the first incomplete one ends the file. The
//! caller has made the described changes durable before. `record` has the format.
//!
//! See `docs/decisions/0291-the-common-state-is-an-append-only-file.md`.

mod record;
mod times;
mod twins;

pub(super) use record::{BegunStep, JournalRecord, Pair, Position, StepKind, TimedFolder};
pub(super) use times::LateFolder;

use larder_core::{Error, NodeId, Result};
use larder_policy::folder_sync::path::{after, below, rename, take};
use larder_policy::folder_sync::{ItemCounts, ItemId, SecondNames, SideState, Synced, TreePath};
use larder_store::log::Disk;
use parking_lot::RwLock;
use record::{encoded, transaction};
use rustix::fs::{FlockOperation, flock};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::{File, OpenOptions};
use std::ops::Bound;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The file in the folder of a pair.
const FILE: &str = "journal";
/// The file that a running process has locked.
const LOCK: &str = "lock";
/// The file is rewritten once its outdated records outnumber the others by more than this.
const SPARE_RECORDS: usize = 10_000;
/// The file is rewritten once its positions take more bytes than this. Each position lists everything that
/// still differs, which may be much.
const SPARE_BYTES: u64 = 64 << 20;
/// Records in a transaction of a rewritten file.
const PART: usize = 1000;

/// The last common state.
pub(super) struct Journal {
    folder: PathBuf,
    file: File,
    length: u64,
    /// Records in the file.
    records: usize,
    /// Bytes of the transactions with a position.
    position_bytes: u64,
    /// Transactions of this process, except those that only begin or end steps.
    commits: u64,
    synced: BTreeMap<TreePath, Synced>,
    pair: Pair,
    position: Position,
    times: HashMap<NodeId, TimedFolder>,
    /// Steps without a recorded outcome.
    begun: BTreeMap<TreePath, BegunStep>,
    /// The local folder finds items by them, also while the journal is locked.
    second_names: Arc<RwLock<SecondNames>>,
    /// The paths of each id on either side, once one was looked up. Some may have another id by now.
    by_id: Option<BTreeSet<(ItemId, TreePath)>>,
    _lock: File,
}

/// Returns true if a process synchronises the pair that has its state in `folder`.
pub fn is_synchronising(folder: &Path) -> bool {
    let lock = File::open(folder.join(LOCK));
    lock.is_ok_and(|lock| flock(&lock, FlockOperation::NonBlockingLockShared).is_err())
}

impl Journal {
    /// Opens the journal in `folder`, and creates both if they do not exist.
    ///
    /// # Errors
    /// `Conflict` if another process uses it; errors of the disk.
    pub(super) fn open(folder: &Path) -> Result<Self> {
        let failed = |e| Error::io(folder.display().to_string(), e);
        let made = Disk::new(folder.to_owned(), None).make_root();
        made.map_err(|error| error.about(folder.display()))?;
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let lock = options.open(folder.join(LOCK)).map_err(failed)?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive)
            .map_err(|_| Error::conflict("another `larder sync` is synchronising this folder"))?;
        let bytes = match std::fs::read(folder.join(FILE)) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            read => read.map_err(failed)?,
        };
        let mut journal = Self {
            folder: folder.to_owned(),
            file: options.open(folder.join(FILE)).map_err(failed)?,
            length: 0,
            records: 0,
            position_bytes: 0,
            commits: 0,
            synced: BTreeMap::new(),
            pair: Pair::default(),
            position: Position::default(),
            times: HashMap::new(),
            begun: BTreeMap::new(),
            second_names: Arc::default(),
            by_id: None,
            _lock: lock,
        };
        let mut rest = &bytes[..];
        while let Some((records, behind)) = transaction(rest) {
            journal.add(records, (rest.len() - behind.len()) as u64);
            rest = behind;
        }
        if !rest.is_empty() {
            // After a new transaction, the incomplete one could count again.
            journal.file.set_len(journal.length).map_err(failed)?;
        }
        journal.shrink()?;
        Ok(journal)
    }

    /// Adds a transaction. It is durable when this returns.
    ///
    /// # Errors
    /// `NoSpace` and other errors of the disk; then nothing changes.
    pub(super) fn commit(&mut self, records: Vec<JournalRecord>) -> Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        let bytes = encoded(&records);
        let written = self.file.write_all_at(&bytes, self.length).and_then(|()| self.file.sync_data());
        // The next transaction overwrites the written part of a failed one.
        written.map_err(|e| Error::io("the journal of synchronised folders", e))?;
        let is_change =
            |record: &JournalRecord| !matches!(record, JournalRecord::Begun(..) | JournalRecord::Ended(_));
        self.commits += u64::from(records.iter().any(is_change));
        self.add(records, bytes.len() as u64);
        self.shrink()
    }

    /// Applies the next transaction of the file.
    fn add(&mut self, records: Vec<JournalRecord>, bytes: u64) {
        self.length += bytes;
        self.records += records.len();
        if records.iter().any(|record| matches!(record, JournalRecord::Position(_))) {
            self.position_bytes += bytes;
        }
        records.into_iter().for_each(|record| self.apply(record));
    }

    /// Rewrites the file if most of it is outdated.
    fn shrink(&mut self) -> Result<()> {
        let is_outdated = self.records > 2 * (self.synced.len() + self.times.len()) + SPARE_RECORDS;
        if is_outdated || self.position_bytes > SPARE_BYTES { self.rewrite() } else { Ok(()) }
    }

    fn apply(&mut self, record: JournalRecord) {
        match record {
            JournalRecord::Synced(path, synced) => {
                if let Some(by_id) = &mut self.by_id {
                    by_id.extend([synced.local.id, synced.remote.id].map(|id| (id, path.clone())));
                }
                self.synced.insert(path, synced);
            }
            JournalRecord::Forgotten(path) => {
                for (path, known) in take(&mut self.synced, &path) {
                    // The server may still have it. If not, the feed reports that.
                    self.position.left.entry(path).or_insert_with(|| SideState::Is(known.into_remote()));
                }
                self.by_id = None;
            }
            JournalRecord::Moved { from, to } => {
                rename(&mut self.synced, &from, &to);
                self.rename_left(&from, &to);
                self.second_names.write().rename(&from, &to);
                self.by_id = None;
            }
            JournalRecord::Pair(pair) => self.pair = pair,
            JournalRecord::Position(position) => self.position = position,
            JournalRecord::Blocks(_) => {}
            JournalRecord::SecondName(path, name) => self.second_names.write().set(path, name),
            JournalRecord::Times(node, times) => self.expect_times(node, times),
            JournalRecord::Begun(path, step) => drop(self.begun.insert(path, step)),
            JournalRecord::Ended(path) => drop(self.begun.remove(&path)),
        }
    }

    /// Applies a rename to what differed at the server.
    fn rename_left(&mut self, from: &[u8], to: &[u8]) {
        let left = &mut self.position.left;
        if left.get(from) != Some(&SideState::Gone) {
            return rename(left, from, to);
        }
        // The server had the item at its new path then. Items that are not listed there were deleted.
        take(left, from);
        for path in self.synced.range(below(to)).map(|(path, _)| &path[..]).chain([to]) {
            left.entry(path.to_vec()).or_insert(SideState::Gone);
        }
    }

    /// Forgets the common state of all paths. The local items keep their second names.
    pub(super) fn start_over(&mut self, pair: Pair) -> Result<()> {
        self.synced.clear();
        self.times.clear();
        self.begun.clear();
        self.by_id = None;
        self.position = Position::default();
        self.pair = pair;
        self.rewrite()
    }

    /// Replaces the file by one without outdated records.
    fn rewrite(&mut self) -> Result<()> {
        let mut records =
            vec![JournalRecord::Pair(self.pair.clone()), JournalRecord::Position(self.position.clone())];
        records.extend(
            self.synced.iter().map(|(path, synced)| JournalRecord::Synced(path.clone(), synced.clone())),
        );
        let second_names = self.second_names.read();
        let named = second_names.iter();
        records.extend(named.map(|(path, name)| JournalRecord::SecondName(path.clone(), Some(name.clone()))));
        drop(second_names);
        // Also the times of folders that do not exist yet.
        records.extend(self.times.iter().map(|(node, times)| JournalRecord::Times(*node, *times)));
        records
            .extend(self.begun.iter().map(|(path, step)| JournalRecord::Begun(path.clone(), step.clone())));
        let bytes = records.chunks(PART).map(encoded).collect::<Vec<_>>().concat();
        Disk::new(self.folder.clone(), None).replace(FILE, &bytes)?;
        let file = OpenOptions::new().read(true).write(true).open(self.folder.join(FILE));
        self.file = file.map_err(|e| Error::io(self.folder.display().to_string(), e))?;
        self.length = bytes.len() as u64;
        self.records = records.len();
        self.position_bytes = 0;
        Ok(())
    }

    /// Returns a number that grows with each commit.
    pub(super) fn commits(&self) -> u64 {
        self.commits
    }

    /// Returns which folders are synchronised.
    pub(super) fn pair(&self) -> &Pair {
        &self.pair
    }

    /// Returns how far the server's changes were read.
    pub(super) fn position(&self) -> &Position {
        &self.position
    }

    /// Returns the steps without a recorded outcome, by path.
    pub(super) fn begun(&self) -> &BTreeMap<TreePath, BegunStep> {
        &self.begun
    }

    /// Returns the second names of local items.
    pub(super) fn second_names(&self) -> &Arc<RwLock<SecondNames>> {
        &self.second_names
    }

    /// Returns the common state of `path`.
    pub(super) fn synced(&self, path: &[u8]) -> Option<&Synced> {
        self.synced.get(path)
    }

    /// Returns all paths with a common state, in byte order.
    pub(super) fn all(&self) -> impl Iterator<Item = (&TreePath, &Synced)> {
        self.synced.iter()
    }

    /// Returns the paths below `folder` with a common state.
    pub(super) fn below(&self, folder: &[u8]) -> impl Iterator<Item = &TreePath> {
        self.synced.range(below(folder)).map(|(path, _)| path)
    }

    /// Returns the number of items and of files with a common state.
    pub(super) fn known(&self) -> ItemCounts {
        let files = self.synced.values().filter(|synced| !synced.remote.content.is_folder()).count();
        ItemCounts { items: self.synced.len() as u64, files: files as u64 }
    }

    /// Returns the entries of `folder` that have a common state, in the order of their names.
    pub(super) fn entries(&self, folder: &[u8]) -> Vec<(&[u8], &Synced)> {
        let start = if folder.is_empty() { 0 } else { folder.len() + 1 };
        let (from, end) = below(folder);
        let mut rest = self.synced.range((from, end.clone()));
        let mut entries = Vec::new();
        while let Some((path, synced)) = rest.next() {
            match path[start..].iter().position(|byte| *byte == b'/') {
                None => entries.push((&path[start..], synced)),
                Some(slash) => {
                    // Skips other entries of that folder.
                    let next = Bound::Included(after(&path[..start + slash]));
                    rest = self.synced.range((next, end.clone()));
                }
            }
        }
        entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ErrorKind;
    use larder_policy::folder_sync::{Attributes, Item, ItemContent, Stamp};

    fn synced(path: &str) -> JournalRecord {
        let (id, content) = (ItemId::default(), ItemContent::Folder);
        let remote = Item { id, content, attributes: Attributes::default(), is_linked: false };
        JournalRecord::Synced(path.into(), Synced { local: Stamp::default(), remote })
    }

    fn paths(journal: &Journal) -> Vec<String> {
        journal.all().map(|(path, _)| String::from_utf8_lossy(path).into_owned()).collect()
    }

    #[test]
    fn a_torn_transaction_never_applies() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let open = || Journal::open(folder.path()).expect("the journal opens");
        let file = folder.path().join(FILE);
        let mut journal = open();
        journal.commit(vec![synced("a")]).expect("the change is committed");
        let first = std::fs::read(&file).expect("the file is read").len();
        journal
            .commit(vec![synced("b"), JournalRecord::Forgotten("a".into())])
            .expect("the change is committed");
        drop(journal);
        let bytes = std::fs::read(&file).expect("the file is read");
        for length in first..bytes.len() {
            std::fs::write(&file, &bytes[..length]).expect("the file is written");
            let mut journal = open();
            assert_eq!(paths(&journal), ["a"], "{length} bytes");
            journal.commit(vec![synced("c")]).expect("the change is committed");
            drop(journal);
            assert_eq!(paths(&open()), ["a", "c"], "{length} bytes");
        }
        // Neither do those behind a damaged one, once another has its place.
        let end = std::fs::read(&file).expect("the file is read").len();
        ["d", "e"]
            .into_iter()
            .for_each(|path| open().commit(vec![synced(path)]).expect("the change is committed"));
        let mut bytes = std::fs::read(&file).expect("the file is read");
        bytes[end + 8] ^= 1;
        std::fs::write(&file, bytes).expect("the file is written");
        open().commit(vec![synced("f")]).expect("the change is committed");
        assert_eq!(paths(&open()), ["a", "c", "f"]);
    }

    #[test]
    fn a_transaction_on_a_full_disk_changes_nothing() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let mut journal = Journal::open(folder.path()).expect("the journal opens");
        // Every write to it fails with ENOSPC. Source: full(4).
        let full = File::options().write(true).open("/dev/full").expect("the device opens");
        let file = std::mem::replace(&mut journal.file, full);
        let refused = journal.commit(vec![synced("a")]).expect_err("the disk is full");
        assert_eq!(refused.kind(), ErrorKind::NoSpace);
        journal.file = file;
        journal.commit(vec![synced("b")]).expect("the change is committed");
        assert_eq!(paths(&journal), ["b"]);
        drop(journal);
        assert_eq!(paths(&Journal::open(folder.path()).expect("the journal opens")), ["b"]);
    }

    #[test]
    fn a_renamed_folder_keeps_its_entries() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let mut journal = Journal::open(folder.path()).expect("the journal opens");
        journal.start_over(Pair::default()).expect("the journal is written");
        journal
            .commit(["a", "a!", "a/b", "a/b/c", "a/d"].map(synced).into())
            .expect("the change is committed");
        let entries: Vec<&[u8]> = journal.entries(b"a").into_iter().map(|(name, _)| name).collect();
        assert_eq!(entries, [b"b", b"d"]);
        let named = JournalRecord::SecondName("a/b".into(), Some("B".into()));
        let moved = JournalRecord::Moved { from: "a".into(), to: "x/y".into() };
        journal.commit(vec![named, synced("x"), moved]).expect("the change is committed");
        drop(journal);
        for _ in 0..2 {
            let mut journal = Journal::open(folder.path()).expect("the journal opens");
            assert_eq!(paths(&journal), ["a!", "x", "x/y", "x/y/b", "x/y/b/c", "x/y/d"]);
            assert_eq!(&*journal.second_names().read().place(b"x/y/b/c"), b"x/y/B/c");
            // The next one reads this file.
            journal.rewrite().expect("the journal is written");
        }
    }
}
