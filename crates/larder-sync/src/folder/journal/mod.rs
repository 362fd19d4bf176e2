//! The journal, which stores the last common state of a synced folder and its server in an
//! append-only file that is compacted from time to time.
//!
//! Transactions are atomic: after a crash, the file is truncated at the first incomplete
//! transaction. Callers must make changes durable before recording them. The file format is defined
//! in `record`.
//!
//! A database would gain nothing, because every run reads the entire state.

mod first_format;
mod hard_links;
mod record;
mod times;

pub(super) use record::{
    FeedPosition, FolderTimeRecord, JournalRecord, Pair, PendingStep, StepKind,
};
pub(super) use times::PendingFolderTime;

use crate::mirror::is_same_session;
use larder_core::{Cursor, Error, NodeId, Result};
use larder_policy::folder_sync::path::{below, rebase, remove_subtree, rename, subtree_end};
use larder_policy::folder_sync::{
    CommonState, ItemCounts, ItemId, LocalAliases, SideState, TreePath,
};
use larder_store::log::Disk;
use parking_lot::RwLock;
use record::{decode_records, encode_transaction, split_transaction};
use rustix::fs::{FlockOperation, flock};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::{File, OpenOptions};
use std::ops::Bound;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The name of the journal file in a synced folder's data directory.
const JOURNAL_FILE: &str = "journal";
/// The name of the lock file held by a running process.
const LOCK_FILE: &str = "lock";
/// The file is compacted once stale records outnumber live ones by more than this.
const STALE_RECORD_SLACK: usize = 10_000;
/// The file is compacted once its change feed positions take up more than this many bytes. A
/// position can be large, because it lists every server-side change that has not been synced yet.
const MAX_POSITION_BYTES: u64 = 64 << 20;
/// Records per transaction in a compacted file.
const RECORDS_PER_TRANSACTION: usize = 1000;

/// The last common state of a synced folder and its server, and the file that stores it.
pub(super) struct Journal {
    data_dir: PathBuf,
    file: File,
    length: u64,
    /// The number of records in the file.
    record_count: usize,
    /// Total size of the transactions that contain a position.
    position_bytes: u64,
    /// The number of transactions by this process, excluding transactions that only begin or end
    /// steps.
    commit_count: u64,
    synced: BTreeMap<TreePath, CommonState>,
    /// See [`Journal::take_moved`].
    moved: Vec<TreePath>,
    pair: Pair,
    /// The oldest generation of the local folder that the common state applies to.
    generation: u64,
    position: FeedPosition,
    /// The feed positions of the changes sent since `position`: the last one per server start.
    acknowledged: Vec<Cursor>,
    times: HashMap<NodeId, FolderTimeRecord>,
    /// Steps without a recorded outcome.
    pending_steps: BTreeMap<TreePath, PendingStep>,
    /// Local aliases, shared with the local folder so that it can resolve paths while the journal
    /// is locked.
    aliases: Arc<RwLock<LocalAliases>>,
    /// An index from item id, on either side, to paths. Built on first use, and may contain stale
    /// entries.
    by_id: Option<BTreeSet<(ItemId, TreePath)>>,
    lock: File,
}

impl Drop for Journal {
    fn drop(&mut self) {
        // Closing the file is not enough, because a child process that another thread is starting
        // shares the lock until it calls `exec`.
        let _ = flock(&self.lock, FlockOperation::Unlock);
    }
}

/// Returns true if a process is syncing the local folder whose data directory is `data_dir`.
pub fn is_syncing(data_dir: &Path) -> bool {
    let lock = File::open(data_dir.join(LOCK_FILE));
    lock.is_ok_and(|lock| flock(&lock, FlockOperation::NonBlockingLockShared).is_err())
}

/// Returns true if a run has recorded anything in the data directory `data_dir`.
pub fn has_journal(data_dir: &Path) -> bool {
    let found = data_dir.join(JOURNAL_FILE).metadata();
    found.is_ok_and(|found| found.len() > 0)
}

/// The folders that a journal belongs to.
pub struct JournalOwner {
    /// The project's id.
    pub project: String,
    /// The id in the local folder's marker file.
    pub marker: String,
}

impl JournalOwner {
    /// Reads the whole journal in `data_dir`, without changing it.
    ///
    /// # Errors
    /// `Unsupported` if another version of Larder wrote it, `Corrupt` if it names no folders, or any
    /// local I/O error.
    pub fn read(data_dir: &Path) -> Result<Self> {
        let file = data_dir.join(JOURNAL_FILE);
        let bytes = std::fs::read(&file).map_err(|e| Error::io(file.display().to_string(), e))?;

        let mut owner = None;
        let mut rest = &bytes[..];
        while let Some((payload, tail)) = split_transaction(rest) {
            for record in decode_records(payload).ok_or_else(|| unsupported_error(data_dir))? {
                if let JournalRecord::Pair(Pair {
                    project, marker, ..
                }) = record
                {
                    owner = Some(Self { project, marker });
                }
            }
            rest = tail;
        }
        owner.ok_or_else(|| Error::corrupt(format!("{} is damaged", file.display())))
    }
}

/// Returns the error for a journal in `data_dir` that this version cannot read.
fn unsupported_error(data_dir: &Path) -> Error {
    let message = format!(
        "{} was written by another version of Larder",
        data_dir.display()
    );
    Error::unsupported(message).with_hint(
        "use that version, or move the directory elsewhere and sync with --start-over, which \
         brings back the files that were deleted on only one side",
    )
}

impl Journal {
    /// Opens the journal in `data_dir`, creating the directory and the journal if necessary.
    ///
    /// # Errors
    /// `Conflict` if another process is using the journal, `Unsupported` if another version of
    /// Larder wrote it, or any local I/O error.
    pub(super) fn open(data_dir: &Path) -> Result<Self> {
        let io_error = |e| Error::io(data_dir.display().to_string(), e);
        let created = Disk::new(data_dir.to_owned(), None).create_root();
        created.map_err(|error| error.context(data_dir.display()))?;

        let mut options = OpenOptions::new();
        options
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600);
        let lock = options.open(data_dir.join(LOCK_FILE)).map_err(io_error)?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive)
            .map_err(|_| Error::conflict("another `larder sync` is syncing this folder"))?;

        let bytes = match std::fs::read(data_dir.join(JOURNAL_FILE)) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            read => read.map_err(io_error)?,
        };
        let file = options.open(data_dir.join(JOURNAL_FILE));
        let mut journal = Self::replay(data_dir, &bytes, file.map_err(io_error)?, lock)?;
        if journal.length < bytes.len() as u64 {
            // Cut off the invalid tail. Otherwise a new transaction could overwrite just its first
            // part, and make the old transactions behind that part readable again.
            journal.file.set_len(journal.length).map_err(io_error)?;
        }
        journal.compact_if_stale()?;
        Ok(journal)
    }

    /// Reads the journal in `data_dir` without locking it. Commits to the result fail.
    ///
    /// # Errors
    /// `Unsupported` if another version of Larder wrote the journal, or any local I/O error.
    pub(super) fn snapshot(data_dir: &Path) -> Result<Self> {
        let io_error = |e| Error::io(data_dir.display().to_string(), e);
        let path = data_dir.join(JOURNAL_FILE);
        let bytes = std::fs::read(&path).map_err(io_error)?;
        let file = File::open(&path).map_err(io_error)?;
        let unused_lock = file.try_clone().map_err(io_error)?;
        Self::replay(data_dir, &bytes, file, unused_lock)
    }

    /// Applies the complete transactions in `bytes`, which are the content of `file`.
    fn replay(data_dir: &Path, bytes: &[u8], file: File, lock: File) -> Result<Self> {
        let mut journal = Self {
            data_dir: data_dir.to_owned(),
            file,
            length: 0,
            record_count: 0,
            position_bytes: 0,
            commit_count: 0,
            synced: BTreeMap::new(),
            pair: Pair::default(),
            generation: 0,
            position: FeedPosition::default(),
            acknowledged: Vec::new(),
            times: HashMap::new(),
            pending_steps: BTreeMap::new(),
            aliases: Arc::default(),
            by_id: None,
            moved: Vec::new(),
            lock,
        };

        let mut rest = bytes;
        while let Some((payload, tail)) = split_transaction(rest) {
            let records = decode_records(payload).ok_or_else(|| unsupported_error(data_dir))?;
            journal.apply_transaction(records, (rest.len() - tail.len()) as u64);
            rest = tail;
        }
        Ok(journal)
    }

    /// Appends a transaction and makes it durable.
    ///
    /// # Errors
    /// `NoSpace` or another I/O error. The transaction is not applied if writing it fails.
    pub(super) fn commit(&mut self, records: Vec<JournalRecord>) -> Result<()> {
        if records.is_empty() {
            return Ok(());
        }

        let bytes = encode_transaction(&records);
        let written = self
            .file
            .write_all_at(&bytes, self.length)
            .and_then(|()| self.file.sync_data());
        // If the write fails partway, the next transaction overwrites the partial data.
        written.map_err(|e| Error::io("the folder sync journal", e))?;

        let is_change = |record: &JournalRecord| {
            !matches!(
                record,
                JournalRecord::Begun(..)
                    | JournalRecord::Ended(_)
                    | JournalRecord::Acknowledged(_)
                    | JournalRecord::Generation(_)
            )
        };
        if records.iter().any(is_change) {
            self.commit_count += 1;
        }
        self.apply_transaction(records, bytes.len() as u64);
        self.compact_if_stale()
    }

    /// Applies the next transaction of the file.
    fn apply_transaction(&mut self, records: Vec<JournalRecord>, bytes: u64) {
        self.length += bytes;
        self.record_count += records.len();
        if records
            .iter()
            .any(|record| matches!(record, JournalRecord::FeedPosition(_)))
        {
            self.position_bytes += bytes;
        }
        for record in records {
            self.apply(record);
        }
    }

    /// Compacts the file if most of it is stale.
    fn compact_if_stale(&mut self) -> Result<()> {
        let live_count = self.synced.len() + self.times.len();
        let stale_count = self.record_count.saturating_sub(live_count);
        let is_mostly_stale = stale_count > live_count + STALE_RECORD_SLACK;
        if is_mostly_stale || self.position_bytes > MAX_POSITION_BYTES {
            self.rewrite()
        } else {
            Ok(())
        }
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
                for (path, common_state) in remove_subtree(&mut self.synced, &path) {
                    // The server may still have the item, so record it as an unsynced server-side
                    // item. If the server has deleted it, the change feed will report that.
                    self.position
                        .unsynced_changes
                        .entry(path)
                        .or_insert_with(|| SideState::Present(common_state.remote));
                }
                self.by_id = None;
            }
            JournalRecord::Moved { from, to } => {
                let moved = self
                    .below(&from)
                    .map(|path| rebase(path, &from, &to))
                    .collect();
                rename(&mut self.synced, &from, &to);
                self.rename_unsynced_changes(&from, &to, moved);
                self.aliases.write().rename(&from, &to);
                self.moved.push(to);
                self.by_id = None;
            }
            JournalRecord::Pair(pair) => self.pair = pair,
            JournalRecord::FeedPosition(position) => {
                self.position = position;
                self.acknowledged.clear();
            }
            JournalRecord::Acknowledged(cursor) => {
                self.acknowledged
                    .retain(|older| !is_same_session(older, &cursor));
                self.acknowledged.push(cursor);
            }
            JournalRecord::Generation(generation) => self.generation = generation,
            JournalRecord::Reserved(_) => {}
            JournalRecord::FirstSynced(path, synced) => {
                self.apply(JournalRecord::Synced(path, synced.into()));
                // The same patterns excluded less then. For example, the ignore file was synced.
                self.pair.patterns_hash = Pair::default().patterns_hash;
            }
            JournalRecord::Alias(path, name) => self.aliases.write().set(path, name),
            JournalRecord::Times(node, times) => self.set_times(node, times),
            JournalRecord::Begun(path, step) => {
                self.pending_steps.insert(path, step);
            }
            JournalRecord::Ended(path) => {
                self.pending_steps.remove(&path);
            }
        }
    }

    /// Applies a rename to the server-side changes that have not been synced yet.
    /// `descendants` are the new paths of the items that have moved along.
    fn rename_unsynced_changes(&mut self, from: &[u8], to: &[u8], descendants: Vec<TreePath>) {
        let changes = &mut self.position.unsynced_changes;
        match (changes.get(from), self.synced.get(to)) {
            (Some(SideState::Gone), _) => {
                remove_subtree(changes, from);
            }
            (Some(SideState::Present(item)), Some(moved))
                if moved.remote.content.is_folder() && item.id.number != moved.remote.id.number =>
            {
                // Another node has the path. Whatever was unchanged below it is now unsynced.
                for (path, base) in self.synced.range(below(to)) {
                    changes
                        .entry(rebase(path, to, from))
                        .or_insert_with(|| SideState::Present(base.remote.clone()));
                }
            }
            _ => return rename(changes, from, to),
        }

        // The rename happened on the server, so `changes` already lists what the server has at and
        // below `to`. Any other item that has moved along has been deleted.
        for path in descendants.into_iter().chain([to.to_vec()]) {
            changes.entry(path).or_insert(SideState::Gone);
        }
    }

    /// Drops the common state of all paths. Local aliases are kept.
    pub(super) fn reset(&mut self, pair: Pair) -> Result<()> {
        self.synced.clear();
        self.times.clear();
        self.pending_steps.clear();
        self.by_id = None;
        self.position = FeedPosition::default();
        self.acknowledged.clear();
        self.pair = pair;
        self.generation = 0;
        self.rewrite()
    }

    /// Rewrites the file without stale records.
    fn rewrite(&mut self) -> Result<()> {
        let mut records = vec![
            JournalRecord::Pair(self.pair.clone()),
            JournalRecord::Generation(self.generation),
            JournalRecord::FeedPosition(self.position.clone()),
        ];
        for cursor in &self.acknowledged {
            records.push(JournalRecord::Acknowledged(cursor.clone()));
        }
        for (path, synced) in &self.synced {
            records.push(JournalRecord::Synced(path.clone(), synced.clone()));
        }
        for (path, name) in self.aliases.read().iter() {
            records.push(JournalRecord::Alias(path.clone(), Some(name.clone())));
        }
        // This includes the times of folders that do not exist yet.
        for (node, times) in &self.times {
            records.push(JournalRecord::Times(*node, *times));
        }
        for (path, step) in &self.pending_steps {
            records.push(JournalRecord::Begun(path.clone(), step.clone()));
        }

        let bytes = records
            .chunks(RECORDS_PER_TRANSACTION)
            .map(encode_transaction)
            .collect::<Vec<_>>()
            .concat();
        Disk::new(self.data_dir.clone(), None).replace(JOURNAL_FILE, &bytes)?;

        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .open(self.data_dir.join(JOURNAL_FILE));
        self.file = file.map_err(|e| Error::io(self.data_dir.display().to_string(), e))?;
        self.length = bytes.len() as u64;
        self.record_count = records.len();
        self.position_bytes = 0;
        Ok(())
    }

    /// Returns a number that grows with each commit that does more than begin or end steps.
    pub(super) fn commit_count(&self) -> u64 {
        self.commit_count
    }

    /// Returns the identity of the two synced folders.
    pub(super) fn pair(&self) -> &Pair {
        &self.pair
    }

    /// Returns the generation that the local folder's marker file must have reached.
    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the pair's data directory.
    pub(super) fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Returns the position reached in the server's change feed.
    pub(super) fn position(&self) -> &FeedPosition {
        &self.position
    }

    /// Returns the feed positions of the changes that were sent since [`Journal::position`].
    pub(super) fn acknowledged(&self) -> &[Cursor] {
        &self.acknowledged
    }

    /// Returns the steps without a recorded outcome, by path.
    pub(super) fn pending_steps(&self) -> &BTreeMap<TreePath, PendingStep> {
        &self.pending_steps
    }

    /// Returns the aliases of local items.
    pub(super) fn aliases(&self) -> &Arc<RwLock<LocalAliases>> {
        &self.aliases
    }

    /// Returns the common state of `path`.
    pub(super) fn synced(&self, path: &[u8]) -> Option<&CommonState> {
        self.synced.get(path)
    }

    /// Returns all paths with a common state, in byte order.
    pub(super) fn all(&self) -> impl Iterator<Item = (&TreePath, &CommonState)> {
        self.synced.iter()
    }

    /// Returns the paths below `folder` with a common state.
    pub(super) fn below(&self, folder: &[u8]) -> impl Iterator<Item = &TreePath> {
        self.synced.range(below(folder)).map(|(path, _)| path)
    }

    /// Returns the new paths of the items that have moved since the last call.
    pub(super) fn take_moved(&mut self) -> Vec<TreePath> {
        std::mem::take(&mut self.moved)
    }

    /// Returns the number of items and of files with a common state.
    pub(super) fn counts(&self) -> ItemCounts {
        ItemCounts::of(&self.synced)
    }

    /// Returns the common state of all paths.
    pub(super) fn common_states(&self) -> &BTreeMap<TreePath, CommonState> {
        &self.synced
    }

    /// Returns the entries of `folder` that have a common state, in the order of their names.
    pub(super) fn entries(&self, folder: &[u8]) -> Vec<(&[u8], &CommonState)> {
        // An entry's name starts after the folder's path and a slash.
        let start = if folder.is_empty() {
            0
        } else {
            folder.len() + 1
        };
        let (from, end) = below(folder);
        let mut rest = self.synced.range((from, end.clone()));

        let mut entries = Vec::new();
        while let Some((path, synced)) = rest.next() {
            match path[start..].iter().position(|byte| *byte == b'/') {
                None => entries.push((&path[start..], synced)),
                Some(slash) => {
                    // Skip the rest of that subfolder.
                    let next = Bound::Included(subtree_end(&path[..start + slash]));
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
    use larder_policy::folder_sync::{Attributes, ChangeToken, Item, ItemContent};

    fn synced(path: &str) -> JournalRecord {
        let (id, content) = (ItemId::default(), ItemContent::Folder);
        let remote = Item {
            id,
            content,
            attributes: Attributes::default(),
            has_hard_links: false,
        };
        JournalRecord::Synced(
            path.into(),
            CommonState::new(ChangeToken::default(), remote),
        )
    }

    fn paths(journal: &Journal) -> Vec<String> {
        journal
            .all()
            .map(|(path, _)| String::from_utf8_lossy(path).into_owned())
            .collect()
    }

    #[test]
    fn torn_transaction_is_never_applied() {
        let data_dir = tempfile::tempdir().expect("the temporary folder is created");
        let open = || Journal::open(data_dir.path()).expect("the journal opens");
        let file = data_dir.path().join(JOURNAL_FILE);
        let mut journal = open();
        journal
            .commit(vec![synced("a")])
            .expect("the change is committed");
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
            journal
                .commit(vec![synced("c")])
                .expect("the change is committed");
            drop(journal);
            assert_eq!(paths(&open()), ["a", "c"], "{length} bytes");
        }
        // Transactions after a corrupt one are not applied either, even once it has been
        // overwritten.
        let end = std::fs::read(&file).expect("the file is read").len();
        ["d", "e"].into_iter().for_each(|path| {
            open()
                .commit(vec![synced(path)])
                .expect("the change is committed")
        });
        let mut bytes = std::fs::read(&file).expect("the file is read");
        bytes[end + 8] ^= 1;
        std::fs::write(&file, bytes).expect("the file is written");
        open()
            .commit(vec![synced("f")])
            .expect("the change is committed");
        assert_eq!(paths(&open()), ["a", "c", "f"]);
    }

    #[test]
    fn unknown_records_are_rejected_and_kept_but_zeros_are_cut_off() {
        let data_dir = tempfile::tempdir().expect("the temporary folder is created");
        let file = data_dir.path().join(JOURNAL_FILE);
        let known = encode_transaction(&[synced("a")]);

        // A record of an unknown kind, a `FirstSynced` record that is cut short, and a `Forgotten` record with an
        // extra field.
        for payload in [[1, 127, 0, 0], [1, 0, 0, 0], [1, 1, 0, 7]] {
            let checksum = crc32c::crc32c(&payload).to_le_bytes();
            let bytes = [&known[..], &4_u32.to_le_bytes(), &checksum, &payload].concat();
            std::fs::write(&file, &bytes).expect("the file is written");

            let error = Journal::open(data_dir.path())
                .err()
                .expect("it is rejected");
            assert_eq!(error.kind(), ErrorKind::Unsupported);
            assert_eq!(std::fs::read(&file).expect("the file is read"), bytes);
        }

        std::fs::write(&file, [&known[..], &[0; 64]].concat()).expect("the file is written");
        Journal::open(data_dir.path()).expect("the journal opens");
        assert_eq!(std::fs::read(&file).expect("the file is read"), known);
    }

    #[test]
    fn a_transaction_on_a_full_disk_changes_nothing() {
        let data_dir = tempfile::tempdir().expect("the temporary folder is created");
        let mut journal = Journal::open(data_dir.path()).expect("the journal opens");
        // Every write to it fails with ENOSPC. Source: full(4).
        let full = File::options()
            .write(true)
            .open("/dev/full")
            .expect("the device opens");
        let file = std::mem::replace(&mut journal.file, full);
        let rejected = journal
            .commit(vec![synced("a")])
            .expect_err("the disk is full");
        assert_eq!(rejected.kind(), ErrorKind::NoSpace);
        journal.file = file;
        journal
            .commit(vec![synced("b")])
            .expect("the change is committed");
        assert_eq!(paths(&journal), ["b"]);
        drop(journal);
        assert_eq!(
            paths(&Journal::open(data_dir.path()).expect("the journal opens")),
            ["b"]
        );
    }

    #[test]
    fn a_renamed_folder_keeps_its_entries() {
        let data_dir = tempfile::tempdir().expect("the temporary folder is created");
        let mut journal = Journal::open(data_dir.path()).expect("the journal opens");
        journal
            .reset(Pair::default())
            .expect("the journal is written");
        journal
            .commit(["a", "a!", "a/b", "a/b/c", "a/d"].map(synced).into())
            .expect("the change is committed");
        let entries: Vec<&[u8]> = journal
            .entries(b"a")
            .into_iter()
            .map(|(name, _)| name)
            .collect();
        assert_eq!(entries, [b"b", b"d"]);
        let named = JournalRecord::Alias("a/b".into(), Some("B".into()));
        let moved = JournalRecord::Moved {
            from: "a".into(),
            to: "x/y".into(),
        };
        journal
            .commit(vec![named, synced("x"), moved])
            .expect("the change is committed");
        drop(journal);
        for _ in 0..2 {
            let mut journal = Journal::open(data_dir.path()).expect("the journal opens");
            assert_eq!(
                paths(&journal),
                ["a!", "x", "x/y", "x/y/b", "x/y/b/c", "x/y/d"]
            );
            assert_eq!(&*journal.aliases().read().disk_path(b"x/y/b/c"), b"x/y/B/c");
            // The second iteration reads the compacted file.
            journal.rewrite().expect("the journal is written");
        }
    }

    #[test]
    fn inherited_descriptor_does_not_keep_a_closed_journal_locked() {
        let data = tempfile::tempdir().expect("the temporary folder is created");
        let journal = Journal::open(data.path()).expect("the journal opens");
        let _inherited = journal.lock.try_clone().expect("the file is duplicated");
        assert!(is_syncing(data.path()));

        drop(journal);
        assert!(!is_syncing(data.path()));
    }
}
