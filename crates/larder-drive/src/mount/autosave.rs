//! Autosaves: private copies of the unpublished changes of open files, for recovery after a crash.
//!
//! An autosave is a record in the catalog. No frontend shows the record, but garbage collection and
//! eviction keep its content. The commit that publishes the file removes the record, so a record
//! that exists at startup belongs to a file that was open during a crash.
//!
//! Recovery rebuilds the open file and closes it. Removals, conflicts and a full disk are therefore
//! handled as for any other file. See `docs/design/mounts.md`.

use super::Mount;
use super::table::OpenFileTable;
use super::working_file::{BlockedWrite, WorkingFile};
use crate::{Drive, Worker, database};
use larder_core::{
    Error, LazyManifest, ManifestRoot, Node, NodeContent, NodeId, Result, SECOND_NS, Stop,
    Timestamp, existing,
};
use larder_store::catalog::record_keys::settings::INTERRUPTED_FILES;
use larder_store::catalog::{
    Attrs, MAX_RECORDS_PER_PAGE, NewRecord, RawTable, RecordCursor, RecordRange, RecordScan,
    RecordTable, VersionedRecord, paginate,
};
use larder_store::kv_catalog::{decode, encode};
use larder_store::workers::Pool;
use larder_store::{Catalog, Commit, Durability, Op};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How often the open files are checked while one of them has changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The age at which a change is autosaved. Together with [`CHECK_INTERVAL`], this matches the 30 s
/// after which Linux writes back dirty pages.
const MIN_DELAY: Duration = Duration::from_secs(25);
/// A file waits this many times as long as its last autosave took, because scattered writes to a
/// large file are expensive to store.
const DELAY_FACTOR: u32 = 5;
/// The longest delay, however slow the last autosave was.
const MAX_DELAY: Duration = Duration::from_secs(600);
/// How long a recovered file is listed as interrupted.
const INTERRUPTED_NOTICE_NS: i64 = 7 * 24 * 3600 * SECOND_NS;
/// Maximum number of files that are listed as interrupted.
const MAX_INTERRUPTED_FILES: usize = 1000;

pub(super) static POOL: Pool = Pool::new("larder-autosave", 2, 64);

/// The stored state of an open file. The unpublished content is attached to the record.
#[derive(Serialize, Deserialize)]
struct Autosave {
    /// The live attributes, with the committed content that the changes are based on.
    node: Node,
    /// The attributes that are deferred to a new file's first commit.
    deferred: Option<Attrs>,
    writer_uid: u32,
    /// See [`WorkingFile::replaced`].
    is_replaced: bool,
    separate_file: Option<NodeId>,
    /// True if the writer has only added to the committed content.
    is_append: bool,
}

/// Returns true if `catalog` holds changes to files that were still open when their mount ended.
pub fn has_autosaves(catalog: &dyn Catalog) -> bool {
    autosaves(catalog).next().is_some()
}

impl Drive {
    /// Publishes the files that were open during a crash. [`Drive::mount`] does the same, so this
    /// is for a drive that may not be mounted. Files that cannot be published are listed in
    /// [`Drive::unsaved`], and are kept for the next attempt.
    pub fn recover_open_files(self: &Arc<Self>) {
        if has_autosaves(self.catalog()) {
            drop(self.mount());
        }
    }

    /// Returns the files that were recovered in the last week and may lack their last writes,
    /// newest first, each with the time of its recovery.
    pub fn interrupted_files(&self) -> Result<Vec<(NodeId, Timestamp)>> {
        let Some(record) = self
            .catalog()
            .record(RawTable::Settings, INTERRUPTED_FILES)?
        else {
            return Ok(Vec::new());
        };
        let mut files: Vec<(NodeId, Timestamp)> = decode(&record)?;
        let cutoff = Timestamp(self.now().0.saturating_sub(INTERRUPTED_NOTICE_NS));
        files.retain(|(_, recovered_at)| *recovered_at > cutoff);
        Ok(files)
    }
}

impl Mount {
    /// Calls [`Mount::autosave`] regularly while files have changes, until the mount is dropped.
    pub fn start_autosaving(&mut self) {
        let drive = self.drive.clone();
        let table = self.table.clone();
        let step = move |_: &Stop| {
            if let Err(error) = autosave_all(&drive, &table) {
                tracing::warn!(%error, "cannot protect an open file against a crash");
            }

            let files = table.all();
            let has_changes = files
                .iter()
                .any(|file| file.data.lock().changed_at.is_some());
            has_changes.then(|| Instant::now() + CHECK_INTERVAL)
        };

        let task = self.shared.autosave_task;
        match Worker::attach(task, &Arc::default(), step) {
            Ok(worker) => self.autosaver = Some(worker),
            Err(error) => tracing::error!(%error, "failed to start the autosave thread"),
        }
        task.wake();
    }

    /// Durably stores the open files whose changes are old enough, without publishing them.
    ///
    /// # Errors
    /// Returns the first error. The other files are stored nevertheless.
    pub fn autosave(&self) -> Result<()> {
        autosave_all(&self.drive, &self.table)
    }

    /// Publishes the autosaves that earlier mounts left behind.
    pub(super) fn recover(&self) {
        if self.drive.past_time().is_some() {
            return;
        }

        // A mount that was unmounted lazily may still have open files.
        let still_open = self.drive.files_in_use().unpublished();
        for record in autosaves(self.drive.catalog()) {
            if let Err(error) = record.and_then(|record| self.recover_file(record, &still_open)) {
                tracing::error!(%error, "failed to recover a file that was open during a crash");
            }
        }
    }

    fn recover_file(&self, record: VersionedRecord, still_open: &[NodeId]) -> Result<()> {
        let (saved, content) = decode_autosave(&record)?;
        let id = saved.node.id;
        if still_open.contains(&id) {
            return Ok(());
        }

        // Forget the failure of an earlier attempt.
        self.drive.unsaved().remove(id);
        let write_guard = self.drive.files_in_use().mark_writing(id);
        let pin = self.drive.commits().pin_file(id);
        let file = WorkingFile::new(self.shared.clone(), saved.node.clone(), pin);
        *file.autosave_key.lock() = Some(record.key);
        file.load_autosave(&saved, &content)?;

        // A device purges its history by itself. On a server, a user deleted the missing file.
        let current = existing(self.drive.catalog().node(id))?;
        let is_deleted = file.is_removed()? || (current.is_none() && !self.shared.is_mirror);
        // Unfinished work may extend the current version, but never changes any of its data.
        let has_newer_version = current.is_some_and(|node| node.content != saved.node.content);
        let is_separate = !saved.is_append || has_newer_version || self.table.find(id).is_some();
        if is_deleted || (is_separate && content.size_bytes == 0) {
            file.discard_autosave();
            return Ok(());
        }
        if is_separate {
            file.replaced.store(true, Ordering::Release);
        }

        let file = Arc::new(file);
        self.table.add_unsaved(file.clone(), write_guard);
        file.commit(Durability::Process)?;
        self.table.drop_saved(id);

        let recovered = file.commit_target().unwrap_or(id);
        if let Ok(path) = self.drive.path_of(recovered) {
            tracing::warn!(%path, "recovered a file that was open during a crash");
        }

        let mut interrupted = self.drive.interrupted_files()?;
        interrupted.retain(|(other, _)| *other != recovered);
        interrupted.insert(0, (recovered, self.drive.now()));
        interrupted.truncate(MAX_INTERRUPTED_FILES);
        file.commit_record(Op::SetRecord {
            table: RawTable::Settings,
            key: INTERRUPTED_FILES.to_vec(),
            value: Some(encode(&interrupted)),
        })
    }
}

/// Returns the attributes and the unpublished content of each file that has an autosave, for
/// readers that cannot recover the files because they must not change the catalog.
pub fn autosaved_files(
    catalog: &dyn Catalog,
) -> impl Iterator<Item = Result<(Node, ManifestRoot)>> {
    autosaves(catalog).map(|record| {
        let (saved, content) = decode_autosave(&record?)?;
        Ok((saved.node, content))
    })
}

fn decode_autosave(record: &VersionedRecord) -> Result<(Autosave, ManifestRoot)> {
    let Some(content) = record.manifest_root.clone() else {
        return Err(Error::corrupt("autosave without content"));
    };
    Ok((decode(&record.value)?, content))
}

fn autosaves(catalog: &dyn Catalog) -> impl Iterator<Item = Result<VersionedRecord>> {
    let scan = RecordScan {
        table: RecordTable::Autosaves,
        index: None,
        range: RecordRange::All,
    };
    paginate(move |last: Option<&(RecordCursor, VersionedRecord)>| {
        catalog.versioned_records_page(&scan, last.map(|(cursor, _)| cursor), MAX_RECORDS_PER_PAGE)
    })
    .map(|found| found.map(|(_, record)| record))
}

fn autosave_all(drive: &Drive, table: &OpenFileTable) -> Result<()> {
    let mut result = Ok(());
    let mut needs_sync = false;
    for file in table.all() {
        match file.autosave_if_due() {
            Ok(is_stored) => needs_sync |= is_stored,
            Err(error) => result = result.and(Err(error.context(format!("node {}", file.id)))),
        }
    }

    if needs_sync {
        drive.chunks().sync()?;
        tracing::debug!("autosaved open files");
    }
    result
}

impl WorkingFile {
    /// Starts the regular checks, because this file has just got a change.
    pub(super) fn schedule_autosave(&self) {
        let first_check = Instant::now() + CHECK_INTERVAL;
        self.shared.autosave_task.wake_at(first_check);
    }

    /// Returns true if an autosave was stored.
    fn autosave_if_due(&self) -> Result<bool> {
        // A commit in progress stores the changes anyway.
        let Some(_guard) = self.commit_lock.try_lock() else {
            return Ok(false);
        };

        let clock = self.shared.drive.clock();
        let started = clock.monotonic();
        let mut data = self.data.lock();
        // A new file that waits for space is in the middle of being copied. Recovering it would
        // leave a fragment behind, such as one of rsync's temporary files.
        let is_waiting = *self.blocked_write.lock() == Some(BlockedWrite::Waiting);
        if is_waiting
            && data.root.size_bytes == 0
            && let Some(changed_at) = &mut data.changed_at
        {
            *changed_at = started.min(*changed_at + CHECK_INTERVAL);
            return Ok(false);
        }

        let delay = (data.autosave_duration * DELAY_FACTOR).clamp(MIN_DELAY, MAX_DELAY);
        let is_due = data.changed_at.is_some_and(|at| at + delay <= started);
        if !is_due || self.is_removed()? {
            return Ok(false);
        }
        data.changed_at = None;
        drop(data);

        if self.shared.drive.is_sqlite_index(self.id) {
            return Ok(false);
        }
        let stored = self.store_privately(|content| self.put_autosave(content));

        let mut data = self.data.lock();
        data.autosave_duration = clock.monotonic().saturating_sub(started);
        if stored.is_err() {
            data.changed_at = Some(started);
        }
        stored.map(|()| true)
    }

    /// Creates or replaces this file's record.
    fn put_autosave(&self, content: ManifestRoot) -> Result<()> {
        let is_sqlite_log = self.is_sqlite_log();
        let separate_file = *self.separate_file.lock();
        let data = self.data.lock();
        // SQLite appends to a log by overwriting the frames from before its last checkpoint. Only a
        // new header would invalidate the frames that count.
        let committed_bytes = if is_sqlite_log {
            database::LOG_HEADER_BYTES
        } else {
            data.root.size_bytes
        };

        let live = self.live.lock();
        let saved = Autosave {
            node: Node {
                content: NodeContent::File(data.root.clone()),
                ..live.unlinked_node()
            },
            deferred: live.deferred(),
            writer_uid: self.writer_uid.load(Ordering::Relaxed),
            is_replaced: self.replaced.load(Ordering::Acquire),
            separate_file,
            is_append: data.changed_from >= committed_bytes,
        };
        drop(live);
        drop(data);

        // The time and the address tell apart the open files of one node, also across restarts.
        let now = self.shared.drive.now();
        let address = std::ptr::from_ref(self).addr() as u64;
        let new_key = [self.id.0, now.0 as u64, address].map(u64::to_be_bytes);
        let key = self
            .autosave_key
            .lock()
            .get_or_insert(new_key.concat())
            .clone();
        self.commit_record(Op::Put(Box::new(NewRecord {
            table: RecordTable::Autosaves,
            key,
            value: encode(&saved),
            indexes: Vec::new(),
            expires: None,
            manifest_root: Some(content),
            feed_project: None,
        })))
    }

    /// Returns true if the committed content is a write-ahead log of SQLite.
    fn is_sqlite_log(&self) -> bool {
        let drive = &self.shared.drive;
        let Ok(node) = drive.catalog().node(self.id) else {
            return false;
        };
        let name = node.name.as_ref();
        name.is_some_and(|name| database::of_journal(name.as_bytes()).is_some())
            && database::first_chunk(&node, |id| drive.chunks().get(id).ok())
                .is_some_and(|start| database::is_log(&start))
    }

    /// Turns an autosave into unpublished changes of this newly opened file.
    fn load_autosave(&self, saved: &Autosave, content: &ManifestRoot) -> Result<()> {
        self.writer_uid.store(saved.writer_uid, Ordering::Relaxed);
        self.replaced.store(saved.is_replaced, Ordering::Release);
        *self.separate_file.lock() = saved.separate_file;

        let mut data = self.data.lock();
        let base = data.root.clone();
        data.rebase(content.clone());
        data.set_manifest(LazyManifest::new(content)?);
        data.root = base;
        self.record_change(&mut data, saved.node.size_bytes());

        let now = self.shared.drive.now();
        let mut live = self.live.lock();
        if let Some(deferred) = &saved.deferred {
            live.mark_created();
            live.defer(deferred, now);
        }
        let last_write = Attrs {
            mtime: Some(saved.node.mtime),
            ..Attrs::default()
        };
        live.record_attrs(&last_write, now);
        Ok(())
    }

    /// Returns the operation that removes this file's autosave, if the file has one.
    pub(super) fn remove_autosave_op(&self) -> Option<Op> {
        Some(Op::Remove {
            table: RecordTable::Autosaves,
            key: self.autosave_key.lock().clone()?,
        })
    }

    /// Removes the autosave of a file that was deleted, or whose changes went to a separate file.
    pub(super) fn discard_autosave(&self) {
        let Some(op) = self.remove_autosave_op() else {
            return;
        };
        match self.commit_record(op) {
            Ok(()) => *self.autosave_key.lock() = None,
            // At worst, the next start recovers a redundant copy.
            Err(error) => tracing::warn!(%error, node = self.id.0, "failed to remove an autosave"),
        }
    }

    pub(super) fn commit_record(&self, op: Op) -> Result<()> {
        let drive = &self.shared.drive;
        let commit = Commit::new(drive.now(), vec![op], Durability::Process);
        drive.catalog().commit(commit).map(drop)
    }
}
