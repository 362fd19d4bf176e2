//! Decides when to store the next backup manifest or delta, and deletes expired objects. Only the
//! primary does either.
//!
//! Each process that uploads claims its own epoch, and an entry whose upload had an unknown outcome
//! is retried unchanged. An object name therefore never refers to two different contents.

use super::claims;
use super::damage::Damage;
use super::deps::{BackupDeps, BackupRole, BackupStatus, TrustedTime};
use super::draft::{IndexSnapshot, ManifestDraft};
use crate::log::appender::Replica;
use crate::log::backup_format::losses;
use crate::log::backup_format::manifest::{
    self, BackedUpSegment, BackupEntry, BackupManifest, EndMark, EntryRange, PendingDeletion,
};
use crate::log::backup_format::primaries::{
    self, EpochMarker, EpochStart, LAST_CHECK, MAX_DELTAS, NO_EPOCH, NO_LOOKAHEAD,
};
use crate::log::backup_format::{Deltas, RemoteLog, TailStore, ensure_segment_header, in_parallel};
use crate::log::end_marks;
use crate::log::engine::Engine;
use crate::log::format::position::LogPosition;
use crate::log::repair::repair_segment;
use larder_core::{DAY_NS, Error, HOUR_NS, Result, SECOND_NS, Timestamp, stop};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

/// The portion of the backup interval reserved for noticing a change and uploading it.
const UPLOAD_MARGIN_NS: i64 = 3 * SECOND_NS;
/// With a WAL tail, an upload starts as soon as this many bytes are pending, because a failover has
/// to read them from the database.
const TAIL_UPLOAD_THRESHOLD_BYTES: u64 = 64 << 20;
/// The maximum size of a segment part.
const MAX_PART_BYTES: u32 = 16 << 20;
/// The maximum part size with a WAL tail. Writers then request an upload about every 32 MiB, which
/// must split into enough parts to keep all four concurrent requests busy.
const MAX_TAIL_PART_BYTES: u32 = 9 << 20;
/// An idle primary looks for its own epoch marker and its last entry once per this many backup
/// intervals, to notice a backup that was emptied or has gone back in time.
const INTERVALS_PER_MARKER_CHECK: i64 = 5;
/// The number of uploads that fail on an unreadable block before the backup goes on without it. A
/// loose cable can cause read errors too.
const MAX_READ_FAILURES: u32 = 2;
/// Restore points older than this are thinned out to one per hour.
const THINNING_AGE_NS: i64 = DAY_NS;
/// The minimum number of restore points to thin out that justifies a pruning round. Each round
/// creates one such point itself, so without a minimum an idle server would wake its disk daily.
const MIN_THINNED: usize = 8;
/// The maximum total size of the deltas after a manifest. Their bytes are uploaded again with the
/// next one.
const MAX_DELTA_BYTES: usize = 1 << 20;
/// Pairs of log growth in bytes and index age in nanoseconds. The index is uploaded once both
/// thresholds of any pair are reached. This limits the work of a restore, which must replay the log
/// written since the index was uploaded.
const INDEX_UPLOAD_THRESHOLDS: [(u64, i64); 3] =
    [(2 << 30, 0), (32 << 20, HOUR_NS), (1, 7 * DAY_NS)];
/// One pruning round deletes at most the size of the backup divided by this.
const PRUNE_DIVISOR: u64 = 10;
/// The maximum number of pending deletions processed between two ownership checks. Uploads wait in
/// the meantime.
const PRUNE_BATCH_SIZE: usize = 32;

/// State shared by the components of a backup.
pub(super) struct BackupContext {
    pub engine: Arc<Engine>,
    pub remote: Arc<RemoteLog>,
    pub backup: BackupDeps,
    pub tail: Option<Arc<dyn TailStore>>,
    /// See [`BackupContext::offloads`].
    pub offloads: AtomicBool,
    /// Can be read while an upload is running.
    pub progress: Mutex<Progress>,
    /// See [`super::LogBackup::set_trusted_clock`].
    pub trusted_clock: OnceLock<Box<dyn Fn() -> TrustedTime + Send + Sync>>,
    /// The lost objects that are in the file. Locked while the file is written.
    saved_losses: Mutex<BTreeSet<String>>,
}

/// The progress of the backup.
#[derive(Clone, Default)]
pub(super) struct Progress {
    /// The end of the log in the last stored entry.
    pub end: LogPosition,
    pub unsent_since: Option<Timestamp>,
    /// True if the last upload attempt failed for a reason other than a full disk.
    pub is_unreachable: bool,
    /// True if an object was found to be lost since the last check of all objects began.
    pub is_check_wanted: bool,
    pub status: BackupStatus,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    WhenDue,
    Now,
}

/// Uploads the log to the backup.
pub(super) struct Uploader {
    context: Arc<BackupContext>,
    draft: ManifestDraft,
    /// True if the draft differs from the last entry, so the next entry must be a full manifest.
    needs_full_manifest: bool,
    /// The encoded last entry of the draft, kept until its upload is confirmed.
    pending_entry: Option<Vec<u8>>,
    /// The latest epoch, whose marker carries this data directory's token.
    last_epoch: u32,
    /// The time of the last ownership check.
    last_primary_check: Timestamp,
    /// The time at which the marker of `last_epoch` was last seen.
    last_marker_check: Timestamp,
    /// The time at which a full backup last had its expired objects deleted.
    last_room_attempt: Timestamp,
    /// The entries that were last recorded with [`primaries::store_last`].
    recorded_entries: EntryRange,
    /// The number of pending deletions, from the front of the list, that the current pruning round
    /// has yet to delete.
    left_to_prune: usize,
    is_index_wanted: bool,
    /// The name of the last entry that is known to have been stored.
    last_entry: Option<String>,
    /// The number of consecutive uploads that have failed on an unreadable block.
    read_failures: u32,
    /// True while the backup is being restarted.
    is_suspended: bool,
}

impl BackupContext {
    pub(super) fn new(
        engine: Arc<Engine>,
        remote: Arc<RemoteLog>,
        backup: BackupDeps,
        tail: Option<Arc<dyn TailStore>>,
    ) -> Self {
        let lost_objects = losses::load(&remote.disk).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the list of lost backup objects");
            BTreeSet::new()
        });
        let mut progress = Progress {
            is_check_wanted: !lost_objects.is_empty(),
            ..Progress::default()
        };
        progress.status.lost_objects.clone_from(&lost_objects);

        let context = Self {
            engine,
            remote,
            offloads: AtomicBool::new(backup.settings.offloads),
            backup,
            tail,
            progress: Mutex::new(progress),
            trusted_clock: OnceLock::new(),
            saved_losses: Mutex::new(lost_objects),
        };
        let local = context.remote.local();
        context.update_status(&local.manifest);
        // Until the object store has responded, the backup may have any of the existing segments.
        *context.remote.last_sent_segment.lock() = context.engine.appender.end().segment();
        if local.is_detached {
            context.confirm(BackupRole::Detached);
        }
        context
    }

    pub(super) fn role(&self) -> BackupRole {
        self.progress.lock().status.role.clone()
    }

    /// Returns [`super::BackupSettings::offloads`], which changes if the backup is restarted.
    pub(super) fn offloads(&self) -> bool {
        self.offloads.load(Ordering::Relaxed)
    }

    /// Records in the object store that all objects have just been found intact.
    pub(super) fn record_check(&self) -> Result<()> {
        let record = manifest::encode(&(self.remote.local().token, (self.backup.now)()));
        self.remote.objects.put(LAST_CHECK, &record)
    }

    /// Returns the time at which this data directory last found the backup intact.
    pub(super) fn last_check(&self) -> Result<Option<Timestamp>> {
        let Ok(bytes) = primaries::look_up_bytes(&self.remote.objects, LAST_CHECK)? else {
            return Ok(None);
        };
        match manifest::decode::<([u8; 16], Timestamp)>(LAST_CHECK, &bytes) {
            Ok((token, time)) if token == self.remote.local().token => Ok(Some(time)),
            _ => Ok(None),
        }
    }

    /// Changes the list of lost objects, without requesting a check.
    pub(super) fn update_losses(&self, change: impl FnOnce(&mut BTreeSet<String>)) {
        change(&mut self.progress.lock().status.lost_objects);
        self.save_losses();
    }

    /// Records that the objects in `names` are missing or damaged. If that is news, requests a check
    /// of all objects: the backup may have been emptied, or have gone back in time.
    pub(super) fn report_loss(&self, names: &[String]) {
        let mut progress = self.progress.lock();
        for name in names {
            let is_new = progress.status.lost_objects.insert(name.clone());
            if is_new {
                tracing::warn!(name, "backup object missing or damaged");
                progress.is_check_wanted = true;
            }
        }
        drop(progress);
        self.save_losses();
    }

    /// Saves the list of lost objects if it has changed. A failing disk must not hold up the repair of
    /// the backup, so an error is only logged, and the next call tries again.
    fn save_losses(&self) {
        let mut saved = self.saved_losses.lock();
        let names = self.progress.lock().status.lost_objects.clone();
        if names == *saved {
            return;
        }

        let save = || losses::save(&self.remote.disk, &names);
        match self.engine.reserve.with_reserve(save) {
            Ok(()) => *saved = names,
            Err(error) => tracing::warn!(%error, "cannot save the list of lost backup objects"),
        }
    }

    /// Records that the backup has changes that the local log lacks, and returns the error that
    /// says so.
    fn report_stale_directory(&self) -> Error {
        self.engine.is_behind_backup.store(true, Ordering::Relaxed);
        Error::conflict("the backup has changes that are missing from this data directory")
            .with_hint(
                "to get them back, save any newer files from here and restore into an empty \
                 folder with `larder up --restore-from`; to continue without them, start a backup \
                 in a new place with `larder backup restart DESTINATION`",
            )
    }

    fn trusted_time(&self) -> TrustedTime {
        let now = (self.backup.now)();
        match self.trusted_clock.get() {
            Some(clock) => clock(),
            None => TrustedTime {
                earliest: now,
                latest: now,
            },
        }
    }

    /// Returns the number of log bytes that are not in the backup yet.
    pub(super) fn unsent_bytes(&self) -> u64 {
        let uploaded_end = self.progress.lock().end;
        self.bytes_since(uploaded_end)
    }

    /// Returns true if the WAL tail is in use but unavailable. It may have been lost, so
    /// acknowledged writes are then uploaded at once, and without any step that would wait for the
    /// tail.
    fn is_tail_down(&self) -> bool {
        let is_replicating = self.engine.appender.committed_end().is_some();
        is_replicating && self.tail.as_ref().is_some_and(|tail| !tail.is_available())
    }

    fn bytes_since(&self, start: LogPosition) -> u64 {
        self.engine
            .segments
            .bytes_in(start..self.engine.appender.end())
    }

    /// Updates the status from a stored manifest.
    fn update_status(&self, current: &BackupManifest) {
        let mut progress = self.progress.lock();
        progress.end = current.end.position;
        let status = &mut progress.status;
        status.epoch = current.entries.epoch;
        status.is_complete = current.index.is_some();
        status.current_bytes = current.bytes();
        status.retained_bytes = current.pending_deletion_bytes();
        let oldest = current
            .retained_manifests()
            .min_by_key(|entries| entries.first_time);
        let oldest = oldest.unwrap_or(current.entries);
        status.oldest_restore_point = status.is_complete.then_some(oldest.first_time);
    }

    /// Records that the object store is confirmed to have everything in the local manifest.
    fn confirm(&self, role: BackupRole) {
        self.remote.removable_before.store(
            self.remote.local().manifest.first_unfinished_segment(),
            Ordering::Release,
        );
        self.engine.is_behind_backup.store(false, Ordering::Relaxed);
        self.progress.lock().status.role = role;
    }

    /// Returns true if the local log has the bytes that `mark` covers. If they differ, they may
    /// only be damaged, so this tries to repair them first.
    fn has_end(&self, mark: EndMark) -> Result<bool> {
        let position = mark.position;
        if self.end_mark(position)? == Some(mark) {
            return Ok(true);
        }
        let log_end = self.engine.appender.end();
        if position > log_end || !self.engine.segments.contains(position.segment()) {
            return Ok(false);
        }
        repair_segment(&self.engine.segments, position.segment(), log_end);
        Ok(self.end_mark(position)? == Some(mark))
    }

    /// Returns the end mark of the local log at `position`, or `None` if the log is shorter than
    /// that.
    pub(super) fn end_mark(&self, position: LogPosition) -> Result<Option<EndMark>> {
        let end_mark = end_marks::end_mark(&self.remote.disk, position)?;
        if position > self.engine.appender.end() {
            return Ok(None);
        }
        Ok(end_mark)
    }
}

impl Uploader {
    pub(super) fn new(context: Arc<BackupContext>) -> Self {
        Self {
            // A restore rebuilds the index if the backup has lost it.
            is_index_wanted: context.engine.rebuilt,
            context,
            draft: ManifestDraft::default(),
            needs_full_manifest: false,
            pending_entry: None,
            last_epoch: NO_EPOCH,
            last_primary_check: Timestamp(0),
            last_marker_check: Timestamp(0),
            last_room_attempt: Timestamp(0),
            recorded_entries: EntryRange::default(),
            left_to_prune: 0,
            last_entry: None,
            read_failures: 0,
            is_suspended: false,
        }
    }

    /// Stops all work, and lets compaction delete segments that are not backed up.
    pub(super) fn suspend(&mut self) {
        self.is_suspended = true;
        self.reset_progress(u32::MAX);
    }

    /// Forgets what this process knows about the object store, as if it had just started.
    pub(super) fn reset(&mut self) {
        *self = Self::new(self.context.clone());
        self.reset_progress(0);
        self.context
            .update_status(&self.context.remote.local().manifest);

        let mut progress = self.context.progress.lock();
        progress.is_check_wanted = !progress.status.lost_objects.is_empty();
    }

    fn reset_progress(&self, removable_before: u32) {
        let BackupContext {
            engine,
            remote,
            progress,
            ..
        } = &*self.context;
        // Wait for a compaction that is discarding segments, because it has to record them.
        remote.discard_below_percent.store(0, Ordering::Relaxed);
        let _no_discarding = remote.last_sent_segment.lock();

        remote
            .removable_before
            .store(removable_before, Ordering::Release);
        remote.lacks_room.store(false, Ordering::Relaxed);
        engine.is_behind_backup.store(false, Ordering::Relaxed);

        // The backup may yet continue, so its lost objects stay listed.
        let mut progress = progress.lock();
        let before = std::mem::take(&mut *progress);
        progress.status.lost_objects = before.status.lost_objects;
    }

    /// Deletes every object of the backup that this process knows of.
    pub(super) fn erase(&self) -> Result<()> {
        let remote = &self.context.remote;
        let local = remote.local();
        let last_epoch = primaries::last_epoch(&remote.objects, local.manifest.entries.epoch)?;
        let newest = primaries::find_newest(&remote.objects, last_epoch, None, MAX_DELTAS)?;
        let delete_all =
            |names: Vec<String>| in_parallel(&names, |name| remote.objects.delete(name)).map(drop);

        // If this is interrupted, the next start checks what is left.
        remote.objects.delete(LAST_CHECK)?;
        let mut names = BTreeSet::from_iter(self.draft.unlisted_names());
        names.extend(newest.lost);
        for manifest in [&local.manifest, &self.draft.manifest] {
            names.extend(manifest.all_names());
        }
        names.extend(newest.manifest.iter().flat_map(BackupManifest::all_names));
        for epoch in 1..=last_epoch {
            names.extend([primaries::hint_name(epoch), primaries::last_name(epoch)]);
        }
        delete_all(names.into_iter().collect())?;

        // The markers go last, so that the store does not look empty before it is.
        for epoch in (1..=last_epoch).rev() {
            delete_all(primaries::claim_names(epoch).into())?;
        }
        Ok(())
    }

    /// Continues from `newest` under the WAL tail's epoch, which must already be claimed. Uploads
    /// the whole log, so that the WAL tail can start out empty regardless of what it contained.
    pub(super) fn take_over(&mut self, newest: Option<BackupManifest>) -> Result<()> {
        let context = self.context.clone();
        let Some(tail) = &context.tail else {
            return Ok(());
        };
        self.last_epoch = tail.epoch();
        self.adopt(newest, tail.epoch())?;
        self.needs_full_manifest = true;
        let log_end = context.engine.appender.end();
        while self.upload_next(Urgency::Now)? {
            if context.progress.lock().end >= log_end {
                break;
            }
        }

        context.remote.update(|local| local.has_tail = true)?;
        tail.reset(log_end.0)?;
        let large_bytes = context.backup.settings.bypass.large_bytes();
        let replica = Replica::new(tail.clone(), context.remote.clone(), large_bytes, log_end);
        context.engine.appender.replicate(replica);
        Ok(())
    }

    /// Stops uploading, because the store has detached from its backup.
    pub(super) fn detach(&mut self) {
        self.reset_progress(u32::MAX);
        self.context.update_losses(BTreeSet::clear);
        self.context.progress.lock().status.role = BackupRole::Detached;
    }

    /// Checks the epoch markers and the current entries, which lead a restore to all other objects,
    /// and replaces the lost ones. Returns the number of repairs.
    pub(super) fn repair_entries(&mut self) -> Result<u64> {
        if self.is_suspended {
            return Ok(0);
        }
        self.check_own_marker()?;
        self.check_not_fenced()?;
        let objects = &self.context.clone().remote.objects;
        let lost_markers = primaries::lost_markers(objects, self.last_epoch)?;
        for epoch in &lost_markers {
            primaries::claim(objects, epoch - 1, *epoch, &self.marker())?;
        }
        let entries = self.draft.manifest.entries;
        let is_lost = entries.epoch > 0 && !primaries::are_entries_intact(objects, entries)?;
        self.needs_full_manifest |= is_lost;
        if is_lost {
            // The running check covers whatever else is gone.
            self.last_entry = None;
        }
        // Make the next upload call `store_last` again, which is as cheap as checking its object.
        self.recorded_entries = EntryRange::default();
        self.upload_next(Urgency::Now)?;
        Ok(lost_markers.len() as u64 + u64::from(is_lost))
    }

    /// Stores a manifest that does without the `lost` objects where possible: files are uploaded
    /// again, and compacted segments are dropped.
    pub(super) fn replace_objects(&mut self, lost: &[String]) -> Result<()> {
        // If no epoch is claimed yet, force an upload, which claims one. Claiming resets the draft,
        // so it would undo the edits below if it came later.
        self.needs_full_manifest |= !self.draft.has_epoch();
        self.upload_next(Urgency::Now)?;
        self.is_index_wanted |= !self.compacted_segments().is_empty();
        let BackupManifest {
            segments,
            index,
            files,
            ..
        } = &mut self.draft.manifest;
        for (number, segment) in segments {
            // Without its own object, the metadata is read from the parts.
            if let Some((epoch, _)) = segment.meta
                && lost.contains(&manifest::meta_name(epoch, *number))
            {
                segment.meta = None;
                self.needs_full_manifest = true;
            }
        }

        let all_files = index
            .iter_mut()
            .flat_map(|index| &mut index.files)
            .chain(files);
        for file in all_files.filter(|file| lost.contains(&file.object)) {
            // A wrong checksum makes the file look changed, so that it is uploaded again.
            file.checksum = 0;
            self.is_index_wanted = true;
        }
        self.upload_next(Urgency::Now).map(drop)
    }

    /// Stores the next entry if one is due, and returns true if it did. The entry covers the log up
    /// to its end, or only the next segment if many are outstanding.
    pub(super) fn upload_next(&mut self, urgency: Urgency) -> Result<bool> {
        match self.context.role() {
            _ if self.is_suspended => return Ok(false),
            BackupRole::Detached => return Ok(false),
            BackupRole::Replaced { host } => return Err(replaced_error(&host)),
            BackupRole::Unknown | BackupRole::Primary => stop::check()?,
        }
        let outcome = self.try_upload_next(urgency);
        self.record_outcome(outcome)
    }

    /// Returns the position up to which the log can be uploaded.
    fn uploadable_end(&self) -> LogPosition {
        let appender = &self.context.engine.appender;
        if !self.context.is_tail_down() {
            return appender.end();
        }
        // Upload only what the WAL tail has confirmed, but never go back behind what the backup
        // already has.
        appender
            .durable_end()
            .max(self.draft.manifest.end.position)
            .max(self.draft.uploaded_end())
    }

    fn record_outcome<T>(&self, outcome: Result<T>) -> Result<T> {
        // A canceled upload says nothing about the health of the object store.
        if stop::check().is_ok() {
            if outcome.is_err() {
                self.measure_space();
            }
            self.allow_discarding(outcome.is_err());

            let mut progress = self.context.progress.lock();
            progress.status.error = outcome.as_ref().err().map(|error| match error.hint() {
                Some(hint) => format!("{error}; {hint}"),
                None => error.to_string(),
            });
            progress.is_unreachable = outcome.as_ref().is_err_and(|error| !error.kind().is_full());
        }
        outcome
    }

    /// Tells compaction whether it may stop waiting for the backup. A failover continues the backup
    /// from the WAL tail, so a log with a tail cannot have gaps. A drive that offloads is always
    /// short of space, and depends on frequent manifests to make room.
    fn allow_discarding(&self, is_failing: bool) {
        let context = &self.context;
        let percent = if is_failing && context.tail.is_none() && !context.offloads() {
            context.backup.settings.low_space_percent
        } else {
            0
        };
        context
            .remote
            .discard_below_percent
            .store(percent, Ordering::Relaxed);
    }

    fn measure_space(&self) {
        let context = &self.context;
        let space = context.remote.objects.space();
        context.progress.lock().status.space = space;

        let lacks_room = space.is_some_and(|space| space.free_bytes < context.unsent_bytes());
        context
            .remote
            .lacks_room
            .store(lacks_room, Ordering::Relaxed);
    }

    fn try_upload_next(&mut self, urgency: Urgency) -> Result<bool> {
        let context = self.context.clone();
        let now = (context.backup.now)();
        let log_end = self.uploadable_end();

        let mut progress = context.progress.lock();
        let uploaded_end = progress.end;
        let unsent_since = if log_end > uploaded_end {
            Some(*progress.unsent_since.get_or_insert(now))
        } else {
            None
        };
        let has_failed = progress.status.error.is_some();
        drop(progress);

        // Upload right away at startup, because data left by an earlier process may be arbitrarily
        // old.
        let is_first_attempt = context.role() == BackupRole::Unknown;
        if is_first_attempt {
            self.connect()?;
        }
        let is_retry = self.pending_entry.is_some();
        if is_retry {
            self.store_entry()?;
        }

        let interval_ns = context.backup.settings.interval_ns;
        let max_delay_ns = (interval_ns - UPLOAD_MARGIN_NS).max(interval_ns / 2);
        let is_late = unsent_since.is_some_and(|since| has_elapsed(since, max_delay_ns, now));
        let has_backlog = log_end.segment() > uploaded_end.segment()
            || context.remote.uploads.requested_end() > uploaded_end
            || (context.tail.is_some() && context.unsent_bytes() >= TAIL_UPLOAD_THRESHOLD_BYTES);
        let is_urgent = is_late
            || has_backlog
            || is_first_attempt
            || context.is_tail_down()
            || urgency == Urgency::Now;

        let files = self
            .draft
            .changed_files(&context.remote, &context.backup.settings.files)?;
        let is_log_due = is_urgent && log_end > self.draft.manifest.end.position;
        let is_due =
            is_log_due || self.needs_full_manifest || !files.is_empty() || self.is_index_due(now);

        // After a failure, probe with a cheap request first. A full attempt reads and encrypts data
        // and may take a checkpoint.
        if has_failed || (!is_due && has_elapsed(self.last_primary_check, interval_ns, now)) {
            self.check_not_fenced()?;
        }
        let marker_interval_ns = INTERVALS_PER_MARKER_CHECK * interval_ns;
        if urgency == Urgency::Now || has_elapsed(self.last_marker_check, marker_interval_ns, now) {
            self.check_own_marker()?;
            self.check_not_rolled_back(self.last_entry.clone())?;
        }

        if is_due {
            if !self.draft.has_epoch() {
                self.claim()?;
            }
            self.prepare_entry(&files, now)?;
            self.store_entry()?;
        }

        // Record the number of the last entry, so that a restore notices if that entry is lost.
        // While changes keep coming, this can wait, because a later entry reveals the loss too.
        let current = &self.draft.manifest;
        let is_quiet = unsent_since.is_none() && has_elapsed(current.time, interval_ns, now);
        let is_unrecorded = self.draft.has_epoch()
            && current.entries.epoch == self.draft.epoch
            && current.entries != self.recorded_entries;
        if is_unrecorded && (is_quiet || urgency == Urgency::Now) {
            primaries::store_last(&context.remote.objects, current)?;
            self.recorded_entries = current.entries;
        }

        let mut progress = context.progress.lock();
        if progress.end >= log_end {
            let has_log_grown = context.engine.appender.end() > progress.end;
            progress.unsent_since = if has_log_grown { Some(now) } else { None };
        }
        Ok(is_due || is_retry)
    }

    /// Checks that this data directory may continue the backup, and reads the newest manifest.
    fn connect(&mut self) -> Result<()> {
        let remote = self.context.remote.clone();
        let local = remote.local();
        let known_epoch = self.last_epoch.max(local.manifest.entries.epoch);
        self.last_epoch = match primaries::last_primary(&remote.objects, known_epoch)? {
            Some((_, Some(primary))) if primary.token != local.token => {
                return Err(self.replaced_by(primary));
            }
            // There is a newer epoch whose marker is lost, so it may belong to another server.
            Some((last, None)) if last > known_epoch => {
                return Err(primaries::lost_error(&[primaries::marker_name(last)]));
            }
            found => found.map_or(NO_EPOCH, |(last, _)| last),
        };
        self.adopt_newest(None, NO_EPOCH)
    }

    /// Adopts the newest manifest in the object store. If the store has lost entries, continues
    /// from what this directory knows, because the next full manifest makes those entries
    /// unnecessary.
    fn adopt_newest(&mut self, cached: Option<BackupManifest>, epoch: u32) -> Result<()> {
        let context = self.context.clone();
        let newest = primaries::find_newest(
            &context.remote.objects,
            self.last_epoch,
            cached,
            NO_LOOKAHEAD,
        )?;

        let was_confirmed = context.role() == BackupRole::Primary;
        let local = context.remote.local();
        let own = if was_confirmed {
            &self.draft.manifest
        } else {
            &local.manifest
        };
        let number = |manifest: &BackupManifest| (manifest.entries.epoch, manifest.entries.last);
        let is_older = newest.manifest.as_ref().map_or((0, 0), number) < number(own);
        let own_entry = manifest::entry_name(own.entries.epoch, own.entries.last);

        // If the store is behind our own manifest, it has lost objects or is the wrong store. Refill
        // it if this process has already been its primary, or if it is an earlier state of this
        // backup and the disk has everything. Offloaded data may still be in the right store.
        let is_earlier_state = newest
            .manifest
            .as_ref()
            .is_some_and(|found| found.store_id == own.store_id);
        if is_older && is_earlier_state && !local.has_holes {
            self.last_epoch = self.last_epoch.max(own.entries.epoch);
        }
        let was_emptied = is_older
            && (was_confirmed || (is_earlier_state && !local.has_holes))
            && self.last_epoch >= own.entries.epoch;
        if newest.lost.is_empty() && !was_emptied {
            return self.adopt(newest.manifest, epoch);
        }

        // Entries are lost. If the remaining objects mention log data beyond our own manifest,
        // the local log must have that data.
        if let Some(end) = newest.end
            && end.position > own.end.position
            && !context.has_end(end)?
        {
            return Err(context.report_stale_directory());
        }

        let manifest = if is_older {
            Some(own.clone())
        } else {
            newest.manifest
        };
        self.adopt(manifest, epoch)?;
        self.needs_full_manifest = true;
        context.report_loss(&newest.lost);
        self.last_entry = None;
        if is_older {
            self.check_own_marker()?;
            context.report_loss(&[own_entry]);
        }
        Ok(())
    }

    /// Claims the next epoch, which makes this process the only writer of the backup.
    fn claim(&mut self) -> Result<()> {
        // Check that this directory may continue the backup before writing the epoch marker, and
        // not only afterwards, so that a stale clone of a data directory cannot fence the original.
        self.connect()?;
        let next = self.claim_next_epoch(self.draft.manifest.entries)?;
        self.adopt_newest(Some(self.draft.manifest.clone()), next)
    }

    /// Takes the backup back from the server that has replaced this one, if any. The next entry
    /// continues from this directory's own manifest. The other server's objects are never deleted,
    /// because they may be the only copy of its changes.
    pub(super) fn reclaim(&mut self) -> Result<()> {
        let Some((last_epoch, own)) = claims::plan_reclaim(&self.context.remote)? else {
            return Ok(());
        };
        if self.context.end_mark(own.end.position)? != Some(own.end) {
            return Err(Error::conflict(
                "cannot reclaim the backup: this data directory is an old copy",
            ));
        }
        self.last_epoch = last_epoch;
        let next = self.claim_next_epoch(own.entries)?;
        self.pending_entry = None;
        self.left_to_prune = 0;
        self.needs_full_manifest = true;
        self.adopt(Some(own), next)
    }

    /// Claims an epoch that continues from the last of `entries`.
    fn claim_next_epoch(&mut self, entries: EntryRange) -> Result<u32> {
        let marker = EpochMarker {
            start: Some(EpochStart::at(entries)),
            ..self.marker()
        };
        let objects = &self.context.remote.objects;
        let next = primaries::unique_epoch(objects, self.last_epoch)?;
        primaries::claim(objects, self.last_epoch, next, &marker)?;
        self.last_epoch = next;
        Ok(next)
    }

    fn marker(&self) -> EpochMarker {
        let BackupContext {
            remote,
            backup,
            tail,
            ..
        } = &*self.context;
        EpochMarker {
            token: remote.local().token,
            host: backup.host.clone(),
            is_in_cluster: tail.is_some(),
            start: None,
        }
    }

    /// Adopts `newest` as the current manifest, provided that the local log extends it.
    fn adopt(&mut self, newest: Option<BackupManifest>, epoch: u32) -> Result<()> {
        let context = &self.context;
        let local = context.remote.local();
        let store_id = context.engine.segments.format().store_id;
        let current = newest.unwrap_or_else(|| BackupManifest {
            store_id,
            ..BackupManifest::default()
        });

        let is_empty = current.segments.is_empty();
        if current.store_id != store_id {
            return Err(other_drive_error());
        }
        if current.end.position < local.manifest.end.position && (local.has_holes || !is_empty) {
            let message = "the backup is missing data that was uploaded to it";
            return Err(Error::conflict(message).with_hint(
                "use the bucket and prefix that this drive was backed up to, with all of their \
                 objects; if they are gone, start a backup in a new place with `larder backup \
                 restart DESTINATION`",
            ));
        }
        if !is_empty && !context.has_end(current.end)? {
            return Err(context.report_stale_directory());
        }

        if current.id() != local.manifest.id() {
            // In an empty store, epochs count from 1 again. A new token tells the new backup from
            // copies of the old one.
            let token = if self.last_epoch == NO_EPOCH {
                context.remote.objects.random_token()
            } else {
                local.token
            };
            context.engine.reserve.with_reserve(|| {
                context.remote.update(|local| {
                    local.token = token;
                    local.manifest = current.clone();
                    local.catch_up.uploaded.clear();
                })
            })?;
        }

        *context.remote.last_sent_segment.lock() = current.end.position.segment();
        context.remote.set_deltas(Deltas::of(&current));
        self.last_entry = current.last_entry_name();
        self.measure_space();
        context.update_status(&current);
        context.confirm(BackupRole::Primary);
        self.last_primary_check = (context.backup.now)();
        self.draft = ManifestDraft::new(current, epoch);
        if self.draft.has_epoch() && self.draft.manifest.id() == local.manifest.id() {
            self.draft.resume(&context.remote, &local.catch_up);
        }
        Ok(())
    }

    /// Checks that no other server has claimed the backup.
    fn check_not_fenced(&mut self) -> Result<()> {
        let remote = &self.context.remote;
        match primaries::primary(&remote.objects, self.last_epoch + 1)? {
            // This is our own claim, whose response was lost.
            Some(next) if !self.draft.has_epoch() && next.token == remote.local().token => {}
            Some(next) => return Err(self.replaced_by(next)),
            None => {}
        }
        self.last_primary_check = (self.context.backup.now)();
        self.measure_space();
        Ok(())
    }

    /// Checks that the store still has the object `name`, which it has recently acknowledged. If
    /// not, a snapshot was rolled back or the disk was swapped for a clone, and all objects need a
    /// check.
    fn check_not_rolled_back(&mut self, name: Option<String>) -> Result<()> {
        let Some(name) = name else {
            return Ok(());
        };
        if self.context.remote.objects.exists(&name)? {
            return Ok(());
        }

        // Write nothing to a store that now belongs to another drive.
        self.check_own_marker()?;
        self.context.report_loss(&[name]);
        self.last_entry = None;
        self.needs_full_manifest = true;
        Ok(())
    }

    /// Returns the name of the first segment part that the draft adds to the last stored manifest.
    fn first_new_part(&self) -> Option<String> {
        let stored = &self.context.remote.local().manifest.segments;
        let first_number = stored.keys().last().copied().unwrap_or(0);
        for (number, segment) in self.draft.manifest.segments.range(first_number..) {
            let stored_len = stored.get(number).map_or(0, BackedUpSegment::len);
            let mut parts = segment.named_parts(*number);
            if let Some((name, _)) = parts.find(|(_, range)| range.end > stored_len) {
                return Some(name);
            }
        }
        None
    }

    /// Checks the records in `span`, so that the backup does not rely on damaged ones.
    fn set_damage_aside(&mut self, span: Range<LogPosition>) -> Result<()> {
        let engine = &self.context.engine;
        let mut damage = Damage::find(engine, span, &self.draft.skipped)?;
        match damage.read_error.take() {
            Some(error) if self.read_failures < MAX_READ_FAILURES => {
                self.read_failures += 1;
                return Err(error);
            }
            Some(_) => {}
            None => self.read_failures = 0,
        }

        if damage.is_new {
            tracing::error!("damaged records cannot be backed up");
            engine.disk.record_error();
            self.is_index_wanted = true;
            damage.evacuate_chunks(engine)?;
        }
        self.draft.damage = damage;
        Ok(())
    }

    fn replaced_by(&self, primary: EpochMarker) -> Error {
        let error = replaced_error(&primary.host);
        self.context.progress.lock().status.role = BackupRole::Replaced { host: primary.host };
        error
    }

    /// Returns the finished segments that compaction has deleted.
    fn compacted_segments(&self) -> BTreeSet<u32> {
        let segments = &self.context.engine.segments;
        let kept: BTreeSet<u32> = segments
            .numbers()
            .into_iter()
            .chain(segments.missing())
            .collect();
        let finished = self
            .draft
            .manifest
            .segments
            .iter()
            .filter(|(_, segment)| segment.is_finished);
        finished
            .map(|(number, _)| *number)
            .filter(|number| !kept.contains(number))
            .collect()
    }

    /// Returns the evacuated and the discarded segments that the backup has not moved past yet.
    fn segments_to_skip(&self) -> BTreeSet<u32> {
        let BackupContext { engine, remote, .. } = &*self.context;
        let local = remote.local();
        let first_unsent = local.manifest.first_unfinished_segment();
        let mut evacuated = remote.evacuated.lock();
        evacuated.retain(|number| *number >= first_unsent && engine.segments.contains(*number));

        // After a crash, a segment may be recorded as discarded although it still exists.
        let discarded = local.catch_up.discarded.range(first_unsent..);
        let deleted = discarded.filter(|number| !engine.segments.contains(**number));
        evacuated.iter().chain(deleted).copied().collect()
    }

    /// Checks that the object store has room for all of `unsent`, if it says how much it has.
    fn check_room_for(&self, unsent: &[(u32, Range<u32>)]) -> Result<()> {
        let unsent_bytes: u64 = unsent.iter().map(|(_, range)| range.len() as u64).sum();
        match self.context.remote.objects.space() {
            Some(space) if space.free_bytes < unsent_bytes => {
                Err(Error::unavailable("the backup's disk is full").with_hint(
                    "free up space on that disk, or use a larger one; see `larder backup status`",
                ))
            }
            _ => Ok(()),
        }
    }

    /// Takes a snapshot of the index if the next manifest needs one. `can_wait` is true if the
    /// manifest is useful without it.
    fn snapshot_index(&self, now: Timestamp, can_wait: bool) -> Result<Option<IndexSnapshot>> {
        let engine = &self.context.engine;
        let skipped = &self.draft.skipped;
        if !skipped.is_empty() {
            // A restore from the previous index would need to replay the skipped segments.
            let snapshot = IndexSnapshot::take(engine, &self.compacted_segments() | skipped)?;
            if !snapshot.is_independent_of(skipped) {
                return Err(Error::internal("a skipped segment is still in use"));
            }
            return Ok(Some(snapshot));
        }

        if !self.is_index_due(now) {
            return Ok(None);
        }
        match IndexSnapshot::take(engine, self.compacted_segments()) {
            // If the disk is full, skip the index but still upload the log, because that allows
            // space to be freed.
            Err(error) if error.kind().is_full() && can_wait => Ok(None),
            taken => taken.map(Some),
        }
    }

    fn is_index_due(&self, now: Timestamp) -> bool {
        let engine = &self.context.engine;
        if self.context.is_tail_down()
            || engine.check_complete().is_err()
            || engine.check_index().is_err()
        {
            return false;
        }
        let Some(index) = &self.draft.manifest.index else {
            return true;
        };

        // Also upload the index if a restore would have to replay a finished segment without a
        // metadata object, such as a segment of small files, because it would have to download that
        // whole segment.
        let mut replayed = self
            .draft
            .manifest
            .segments
            .range(index.complete_to.segment()..);
        let is_replay_costly =
            replayed.any(|(_, segment)| segment.is_finished && segment.meta.is_none());

        let log_growth = self.context.bytes_since(index.complete_to);
        let is_outdated = INDEX_UPLOAD_THRESHOLDS.iter().any(|(bytes, ns)| {
            log_growth >= *bytes && (*ns == 0 || has_elapsed(index.time, *ns, now))
        });
        if self.is_index_wanted || is_replay_costly || is_outdated {
            return true;
        }

        // Compacted segments leave the backup only when a new index is uploaded.
        log_growth > 0
            && has_elapsed(index.time, HOUR_NS, now)
            && !self.compacted_segments().is_empty()
    }

    /// Uploads the objects for the next entry, and makes that entry pending.
    fn prepare_entry(&mut self, files: &[(String, Vec<u8>)], now: Timestamp) -> Result<()> {
        let context = self.context.clone();
        let BackupContext { engine, remote, .. } = &*context;
        let mut last_sent_segment = remote.last_sent_segment.lock();

        self.draft.skip_segments(remote, self.segments_to_skip())?;
        let unsent = self
            .draft
            .unsent_ranges(&engine.segments, self.uploadable_end())?;
        if !self.draft.skipped.is_empty() {
            // Nothing can be stored before the backup has caught up, so do not try in vain.
            self.check_room_for(&unsent)?;
        }

        // When far behind, store a manifest after each segment, so that the segment can be
        // offloaded and is never uploaded twice.
        let is_far_behind = unsent.len() > 2 && self.draft.skipped.is_empty();
        let limit = match unsent.first() {
            Some((number, range)) if is_far_behind => Some(LogPosition::new(*number, range.end)),
            _ => None,
        };

        // The next end mark may cover bytes that are in the backup already, so repair them first.
        let stored_end = self.draft.manifest.end;
        if stored_end.position > LogPosition(0) {
            context.has_end(stored_end)?;
        }
        let unchecked_start = stored_end.position.max(self.draft.uploaded_end());
        self.set_damage_aside(unchecked_start..limit.unwrap_or_else(|| self.uploadable_end()))?;

        let snapshot = match limit {
            Some(_) => None,
            None => self.snapshot_index(now, !unsent.is_empty())?,
        };

        let position = limit.unwrap_or_else(|| self.uploadable_end());
        if position > engine.appender.durable_end() {
            engine.appender.wait_on_disk(position)?;
        }

        // If a segment's header is damaged, rewrite the header before uploading it. In a restored
        // drive, a zeroed header would mean that the segment is offloaded.
        for (number, range) in self.draft.unsent_ranges(&engine.segments, position)? {
            if range.start == 0 {
                let file = engine.segments.file(number)?;
                ensure_segment_header(engine.segments.format(), number, &file)?;
            }
        }
        let end_mark = context
            .end_mark(position)?
            .ok_or_else(|| Error::corrupt("the end of the log is missing"))?;

        let current = &self.draft.manifest;
        let len = (position.0 - current.end.position.0) as usize;
        self.needs_full_manifest |= snapshot.is_some()
            || !files.is_empty()
            || current.entries.epoch != self.draft.epoch
            || current.entries.last - current.entries.first >= MAX_DELTAS
            || len > MAX_DELTA_BYTES.saturating_sub(current.delta_bytes.len());

        if !self.needs_full_manifest {
            let span = current.end.position..position;
            let bytes = self.draft.damage.read(&engine.segments, span)?;
            self.draft.manifest.apply_delta(now, end_mark, &bytes);
            self.pending_entry = Some(manifest::encode(&BackupEntry::Delta {
                time: now,
                end: end_mark,
                bytes,
            }));
            return Ok(());
        }

        let max_part_bytes = if context.tail.is_some() {
            MAX_TAIL_PART_BYTES
        } else {
            MAX_PART_BYTES
        };
        if !remote.local().catch_up.discarded.is_empty() {
            self.upload_resumably(position)?;
        }
        self.draft
            .upload_log(&engine.segments, remote, position, max_part_bytes)?;
        self.draft.upload_files(remote, files)?;
        if let Some(snapshot) = snapshot {
            // Trigger a rebuild if the index is damaged. Otherwise no manifest could ever be stored
            // again.
            self.draft
                .upload_index(remote, snapshot, now)
                .inspect_err(|error| engine.report_index_error(error))?;
            self.is_index_wanted = false;
        }

        let obsolete = std::mem::take(&mut self.draft.obsolete);
        let retained_from = context.trusted_time().latest;
        let current = &mut self.draft.manifest;
        current.end = end_mark;
        current.advance(self.draft.epoch, now, retained_from, obsolete);
        current.delta_bytes.clear();

        let entry = BackupEntry::Manifest(Box::new(current.clone()));
        self.pending_entry = Some(manifest::encode(&entry));
        *last_sent_segment = position.segment();
        self.needs_full_manifest = false;
        Ok(())
    }

    /// Uploads the segments before that of `end`, and records the progress after each. No manifest can
    /// do that before the backup has moved past the discarded segments, which can take days.
    fn upload_resumably(&mut self, end: LogPosition) -> Result<()> {
        let BackupContext { engine, remote, .. } = &*self.context;
        let first_unsent = remote.local().manifest.first_unfinished_segment();
        for (number, range) in self.draft.unsent_ranges(&engine.segments, end)? {
            if number == end.segment() {
                break;
            }
            let segment_end = LogPosition::new(number, range.end);
            self.draft
                .upload_log(&engine.segments, remote, segment_end, MAX_PART_BYTES)?;

            let uploaded = self
                .draft
                .manifest
                .segments
                .clone()
                .split_off(&first_unsent);
            engine.reserve.with_reserve(|| {
                remote.update(|local| local.catch_up.uploaded = uploaded.clone())
            })?;
        }
        Ok(())
    }

    /// Stores the pending entry.
    fn store_entry(&mut self) -> Result<()> {
        let is_full_manifest =
            self.draft.manifest.entries.first == self.draft.manifest.entries.last;
        if is_full_manifest {
            self.check_own_marker()?;
            self.check_not_rolled_back(self.first_new_part())?;
        }
        self.check_not_fenced()?;
        // Once the new entry exists, nothing would show that the entries before it are gone.
        self.check_not_rolled_back(self.last_entry.clone())?;

        let BackupContext {
            engine,
            remote,
            tail,
            ..
        } = &*self.context;
        let current = &self.draft.manifest;
        primaries::store_entry(
            &remote.objects,
            current,
            self.pending_entry.as_deref().unwrap_or_default(),
        )?;
        if is_full_manifest {
            let first_unsent = current.first_unfinished_segment();
            engine.reserve.with_reserve(|| {
                remote.update(|local| {
                    local.manifest = current.clone();
                    local
                        .catch_up
                        .discarded
                        .retain(|number| *number >= first_unsent);
                    local.catch_up.uploaded.clear();
                })
            })?;
        }

        self.pending_entry = None;
        self.last_entry = current.last_entry_name();
        remote.set_deltas(Deltas::of(current));
        self.context.update_status(current);
        // Report the new end before `confirm` allows offloading. Otherwise a sync could still copy
        // these bytes to the WAL tail after they have become a hole.
        remote.uploads.report_stored(current.end.position);
        self.context.confirm(BackupRole::Primary);

        if let Some(tail) = tail
            && tail.is_available()
        {
            tail.trim(current.end.position.0)?;
        }
        Ok(())
    }

    /// Starts a pruning round once a day, and runs the next batch of the current round.
    pub(super) fn prune_if_due(&mut self) -> Result<()> {
        if self.context.role() != BackupRole::Primary {
            return Ok(());
        }
        let last_pruned = self.draft.manifest.last_pruned;
        let is_idle = self.left_to_prune == 0;
        if is_idle && has_elapsed(last_pruned, DAY_NS, (self.context.backup.now)()) {
            let force = false;
            self.begin_pruning(force)?;
        }
        self.prune_batch().map(drop)
    }

    /// Runs a complete pruning round. Returns the number of objects deleted.
    pub(super) fn prune(&mut self, force: bool) -> Result<u64> {
        if self.context.role() != BackupRole::Primary {
            return Ok(0);
        }
        self.begin_pruning(force)?;
        let mut count = 0;
        while self.left_to_prune > 0 {
            count += self.prune_batch()?;
        }
        self.upload_next(Urgency::WhenDue)?;
        Ok(count)
    }

    /// Calls [`Uploader::make_room`] once an hour while the backup is full, because a pruning round
    /// has to begin with an upload.
    pub(super) fn make_room_if_due(&mut self) -> Result<()> {
        let now = (self.context.backup.now)();
        let lacks_room = self.context.remote.lacks_room.load(Ordering::Relaxed);
        if lacks_room && has_elapsed(self.last_room_attempt, HOUR_NS, now) {
            self.last_room_attempt = now;
            self.make_room()?;
        }
        Ok(())
    }

    /// Deletes the expired pending deletions of the last stored manifest, without storing a new
    /// manifest first. This makes room in a full bucket. The objects stay listed until the next
    /// round. Returns true if anything had expired.
    pub(super) fn make_room(&mut self) -> Result<bool> {
        if self.context.role() != BackupRole::Primary {
            return Ok(false);
        }
        // A store that has gone back in time may need these objects for its older manifest.
        let (epoch, number) = self.context.remote.local().manifest.id();
        if !self
            .context
            .remote
            .objects
            .exists(&manifest::entry_name(epoch, number))?
        {
            return Ok(false);
        }

        let retention_ns = self.context.backup.settings.retention_ns;
        let now = self.context.trusted_time().earliest;
        let mut names = Vec::new();
        for deletion in &self.context.remote.local().manifest.pending_deletions {
            if now.0.saturating_sub(deletion.time.0) >= retention_ns {
                names.extend(deletion.names());
            }
        }
        for batch in names.chunks(PRUNE_BATCH_SIZE) {
            self.check_own_marker()?;
            self.check_not_fenced()?;
            in_parallel(batch, |name| self.context.remote.objects.delete(name))?;
        }
        Ok(!names.is_empty())
    }

    /// Stores a manifest in this epoch that references none of the expired objects, and selects the
    /// pending deletions for this round.
    fn begin_pruning(&mut self, force: bool) -> Result<()> {
        let now = (self.context.backup.now)();
        let trusted_now = self.context.trusted_time().earliest;
        let retention_ns = self.context.backup.settings.retention_ns;
        let age_ns = |deletion: &PendingDeletion| trusted_now.0.saturating_sub(deletion.time.0);
        let is_thinned = |deletion: &PendingDeletion| {
            deletion.is_interim() && age_ns(deletion) >= THINNING_AGE_NS
        };
        let is_expired =
            |deletion: &&PendingDeletion| age_ns(deletion) >= retention_ns || is_thinned(deletion);

        self.left_to_prune = 0;
        let pending = &self.draft.manifest.pending_deletions;
        // The list is ordered by age, except for thinned restore points that an earlier round moved
        // to the front.
        let oldest = pending
            .iter()
            .find(|deletion| !is_thinned(deletion))
            .or(pending.first());
        let has_expired = oldest.is_some_and(|deletion| age_ns(deletion) >= retention_ns);
        let thinned = pending.iter().filter(|deletion| is_thinned(deletion));
        if !has_expired && thinned.count() < MIN_THINNED {
            return Ok(());
        }

        // Claiming an epoch resets the draft, so trigger the claim before editing the draft.
        if !self.draft.has_epoch() {
            self.needs_full_manifest = true;
            self.upload_next(Urgency::Now)?;
        }
        self.draft.manifest.last_pruned = now;
        // Move the thinned restore points to the front, where pruning starts.
        let pending = &mut self.draft.manifest.pending_deletions;
        pending.sort_by_key(|deletion| !is_thinned(deletion));
        self.needs_full_manifest = true;
        self.upload_next(Urgency::Now)?;

        let current = &self.draft.manifest;
        let limit = if force {
            u64::MAX
        } else {
            (current.bytes() + current.pending_deletion_bytes()) / PRUNE_DIVISOR
        };
        let mut bytes = 0;
        for deletion in current.pending_deletions.iter().take_while(is_expired) {
            if bytes > limit {
                break;
            }
            if !is_thinned(deletion) {
                bytes += deletion.bytes;
            }
            self.left_to_prune += 1;
        }
        Ok(())
    }

    /// Deletes the next batch of the round. On failure, the batch stays pending deletion.
    fn prune_batch(&mut self) -> Result<u64> {
        let count = self.left_to_prune.min(PRUNE_BATCH_SIZE);
        if count == 0 {
            return Ok(0);
        }
        let names: Vec<String> = self.draft.manifest.pending_deletions[..count]
            .iter()
            .flat_map(|deletion| deletion.names())
            .collect();
        let ownership_check = self
            .check_own_marker()
            .and_then(|()| self.check_not_fenced());
        let objects = &self.context.remote.objects;
        let deleted =
            ownership_check.and_then(|()| in_parallel(&names, |name| objects.delete(name)));
        // This error is not shown in the status, because a bucket that forbids deletion is still a
        // valid backup. The next round retries.
        if let Err(error) = deleted {
            self.left_to_prune = 0;
            return Err(error);
        }

        self.draft.manifest.pending_deletions.drain(..count);
        self.left_to_prune -= count;
        self.needs_full_manifest |= self.left_to_prune == 0;
        Ok(names.len() as u64)
    }

    /// Checks that this epoch's marker still exists. If it is lost, writes it again and requests a
    /// check of all objects, because the whole bucket may have been emptied.
    fn check_own_marker(&mut self) -> Result<()> {
        let BackupContext {
            engine,
            remote,
            backup,
            ..
        } = &*self.context.clone();
        let name = primaries::marker_name(self.last_epoch);
        if self.last_epoch == NO_EPOCH {
            return Ok(());
        }

        match primaries::look_up::<EpochMarker>(&remote.objects, &name)? {
            Ok(primary) if primary.token == remote.local().token => {}
            Ok(primary) => return Err(self.replaced_by(primary)),
            // The marker is missing or damaged.
            Err(_) => {
                self.check_not_fenced()?;
                // Another drive may have started a backup in the emptied bucket.
                let last = primaries::last_epoch(&remote.objects, NO_EPOCH)?;
                let found =
                    primaries::find_newest(&remote.objects, last, None, NO_LOOKAHEAD)?.manifest;
                if found.is_some_and(|found| found.store_id != engine.segments.format().store_id) {
                    return Err(other_drive_error());
                }

                self.context.report_loss(&[name]);
                primaries::claim(
                    &remote.objects,
                    self.last_epoch - 1,
                    self.last_epoch,
                    &self.marker(),
                )?;
            }
        }

        self.last_marker_check = (backup.now)();
        Ok(())
    }
}

/// Returns true if `ns` have passed since `since`, or if the clock was set back.
pub(super) fn has_elapsed(since: Timestamp, ns: i64, now: Timestamp) -> bool {
    now < since || now.0.saturating_sub(since.0) >= ns
}

fn other_drive_error() -> Error {
    Error::conflict("the backup belongs to a different drive").with_hint("choose another prefix")
}

fn replaced_error(host: &str) -> Error {
    Error::conflict(format!(
        "another server, on {host}, has taken over the backup: this server no longer uploads"
    ))
    .with_hint(
        "stop one of them; to continue with this one, run `larder backup reclaim`, which drops \
         the other server's changes from the backup",
    )
}
