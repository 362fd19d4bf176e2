//! Continuous backup of the log to an object store. The backup also provides capacity beyond the
//! local disk, and lets another machine take over the drive.
//!
//! Offloading punches a hole in a segment. A read that finds a hole or damaged data fetches the
//! bytes from the backup and writes them back, so offloading, repair and lazy restore all share one
//! mechanism.
//!
//! Two invariants protect the data. Bytes are offloaded only after a durable backup manifest lists
//! them and their objects have just been seen in the store, and an object is deleted only after a
//! durable backup manifest has listed it as pending deletion.
//!
//! See `docs/design/backup.md` and `docs/decisions/0600-backup-without-listing.md`.

mod bypass;
mod claims;
mod copy;
mod damage;
mod deps;
mod draft;
mod failover;
mod fetcher;
mod offloader;
mod restart;
mod restore;
mod uploader;
mod verify;

pub use super::backup_format::{
    ObjectStore, PendingRow, StoreSpace, TailRow, TailStore, TrafficStats, UnusableStore,
    UploadLimit, UploadPacer,
};
pub use claims::{CurrentPrimary, current_primary};
pub use copy::CopyReport;
pub use deps::{
    AcceptedLoss, BackupDeps, BackupRole, BackupSettings, BackupStatus, BypassSettings, TrustedTime,
};
pub use failover::Standby;
pub use restart::Restart;
pub use restore::{RestoreMode, RestoreReport, restore, salvage};
pub use verify::VerifyReport;

use super::backup_format::local::{self, LocalState};
use super::backup_format::{CheckDepth, EncryptedObjects, RemoteLog, primaries};
use super::disk::Disk;
use super::engine::Engine;
use super::format::superblock::Version;
use super::maintenance::access::Throttle;
use super::settings::{LogDeps, LogSettings};
use super::{segments, slot};
use crate::chunks::FetchCallback;
use bypass::Bypass;
use fetcher::Fetcher;
use larder_core::{ChunkId, DAY_NS, Error, ErrorKind, Result, Timestamp};
use offloader::Offloader;
use parking_lot::{Mutex, MutexGuard};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use uploader::{BackupContext, Uploader, Urgency, has_elapsed};
use verify::Check;

/// The number of chunk bytes written between two checks of free space.
const SPACE_CHECK_INTERVAL_BYTES: u64 = 2 << 20;
/// Once the WAL tail is this long, chunk writes wait for the backup. This bounds the size of the
/// database and the duration of a failover.
const MAX_TAIL_BYTES: u64 = 1 << 30;
/// The time between two automatic checks of all objects.
const CHECK_INTERVAL_NS: i64 = 7 * DAY_NS;
/// The number of segments that an automatic check covers between two uploads.
const SEGMENTS_PER_TICK: usize = 8;
/// The default capacity of a drive that offloads, as a multiple of the size of its disk.
const DEFAULT_CAPACITY_DISKS: u64 = 4;

/// The backup of an open store. All calls block.
///
/// # Errors
/// Calls that contact the object store can return any error from [`ObjectStore`], `Corrupt` if an
/// object is missing or damaged, and `Conflict` if this data directory is not allowed to continue
/// the backup.
pub struct LogBackup {
    context: Arc<BackupContext>,
    uploader: Mutex<Uploader>,
    offloader: Arc<Offloader>,
    fetcher: Arc<Fetcher>,
    bypass: Bypass,
    /// The maximum size of the log while the drive offloads.
    capacity_bytes: u64,
    /// Bytes of chunks that may be written before the next check.
    bytes_until_check: AtomicU64,
    automatic_check: Mutex<AutomaticCheck>,
    /// Held while a failed read quarantines chunks, so that concurrent readers do not repeat the
    /// work.
    quarantine_lock: Mutex<()>,
    /// Held by a copy or a restart of the backup.
    exclusive_lock: Mutex<()>,
}

/// The state of the check that runs weekly, and after a loss.
enum AutomaticCheck {
    /// The time of the last check has not been read from the object store yet.
    Unknown,
    DoneAt(Timestamp),
    Running(Check),
}

/// Returns true if the data directory `folder` is attached to a backup. It can then only be opened
/// with that backup.
pub fn has_backup(folder: &Path) -> bool {
    let disk = Disk::new(folder.to_owned(), None);
    // Only a store with a backup has format version 4.
    folder.join(local::stored_name(&disk)).exists()
        || matches!(disk.superblock(), Ok(Some(found)) if found.version == Version::Four)
}

/// Returns a stand-in for the backup of a data directory that has lost its state file, or `None` if
/// that file is needed to find offloaded data.
fn without_state(disk: &Disk, deps: &LogDeps, cause: &Error) -> Result<Option<RemoteLog>> {
    // The last segment is never offloaded, but its padding may be a hole.
    for number in segments::numbers(disk)?.into_iter().rev().skip(1) {
        if disk.open(&segments::name(number))?.has_holes()? {
            return Ok(None);
        }
    }

    tracing::warn!(%cause, "opening the drive without its backup");
    let store = UnusableStore {
        reason: format!("{} is missing or damaged", local::FILE_NAME),
        hint: "start a backup in a new place with `larder backup restart DESTINATION`".to_owned(),
    };
    let objects = EncryptedObjects::new(Arc::new(store), &[0; 32], deps.random);
    let local = LocalState::new(deps.random);
    Ok(Some(RemoteLog::new(objects, disk.clone(), local)))
}

/// Opens the store in `disk`, which the caller has locked.
pub(super) fn open(
    disk: &Disk,
    settings: LogSettings,
    deps: &LogDeps,
    backup: BackupDeps,
    tail: Option<Arc<dyn TailStore>>,
) -> Result<(Arc<Engine>, LogBackup)> {
    let remote = match backup.remote_log(disk, deps) {
        Err(error) if error.kind() == ErrorKind::Corrupt && tail.is_none() => {
            without_state(disk, deps, &error)?.ok_or(error)?
        }
        loaded => loaded?,
    };
    let remote = Arc::new(remote);
    let restored = match tail.as_deref() {
        Some(tail) => Some(failover::prepare_failover(&remote, deps, &backup, tail)?),
        None => None,
    };
    if remote.local().is_partial {
        return Err(Error::unavailable(
            "this data directory belongs to a standby, or its restore is unfinished",
        )
        .with_hint("start the server as before, with --cluster or --restore-from"));
    }

    let settings = match backup.settings.local_bytes {
        Some(bytes) => settings.for_disk_size(bytes),
        None => settings,
    };
    let engine = Arc::new(super::open_engine(
        disk.clone(),
        settings,
        deps,
        Some(remote.clone()),
    )?);

    // If the store is opened without a WAL tail, new writes will exist only in this directory.
    // Record that, so that a later failover does not overwrite them.
    if !has_backup(disk.root()) || (tail.is_none() && remote.local().has_tail) {
        remote.update(|local| local.has_tail = false)?;
    }
    // Version 4 marks a store that cannot be opened without its backup.
    engine.change_format(|_| Version::Four)?;

    let capacity_bytes = match backup.settings.drive_bytes {
        Some(bytes) => bytes,
        None => default_capacity_bytes(disk.size_bytes()?, engine.log_bytes()?),
    };
    let context = Arc::new(BackupContext::new(engine.clone(), remote, backup, tail));
    let mut uploader = Uploader::new(context.clone());
    if let Some(restored) = restored {
        uploader.take_over(restored)?;
    }

    let offloader = Arc::new(Offloader::new(context.clone()));
    let fetcher = Arc::new(Fetcher::new(context.clone(), offloader.clone()));
    Ok((
        engine,
        LogBackup {
            context,
            uploader: Mutex::new(uploader),
            offloader,
            fetcher,
            bypass: Bypass::default(),
            capacity_bytes,
            bytes_until_check: AtomicU64::new(0),
            automatic_check: Mutex::new(AutomaticCheck::Unknown),
            quarantine_lock: Mutex::default(),
            exclusive_lock: Mutex::default(),
        },
    ))
}

/// Returns the capacity of a drive whose operator has not chosen one. It bounds the bill for the
/// bucket, but leaves room in a drive that is already larger, for example after a restore to a
/// small disk.
fn default_capacity_bytes(disk_bytes: u64, log_bytes: u64) -> u64 {
    disk_bytes
        .saturating_mul(DEFAULT_CAPACITY_DISKS)
        .max(log_bytes.saturating_add(disk_bytes))
}

impl LogBackup {
    /// Makes restore points expire by `clock` instead of the wall clock. This is not part of
    /// [`BackupDeps`], because the clock keeps its state in the store. Only the first call has an
    /// effect.
    pub fn set_trusted_clock(&self, clock: impl Fn() -> TrustedTime + Send + Sync + 'static) {
        self.context.trusted_clock.get_or_init(|| Box::new(clock));
    }

    /// Runs any work that is due: uploading, offloading, a weekly check of all objects, and a daily
    /// pruning of expired objects. The caller drives the schedule and should call this every
    /// second. Returns early if the thread's work is canceled.
    pub fn tick(&self) -> Result<()> {
        loop {
            let sent = self.uploader.lock().upload_next(Urgency::WhenDue);
            // Offload even after an error, because uploading needs a little disk space too.
            self.offloader.make_room();
            if sent.is_err() {
                self.uploader.lock().make_room_if_due()?;
            }
            if !sent? {
                break;
            }
        }
        let checked = self.check_if_due();
        self.uploader.lock().prune_if_due().and(checked)
    }

    /// Waits between two calls to [`LogBackup::tick`]. Returns before `timeout` if writers need an
    /// upload.
    pub fn wait_for_work(&self, timeout: Duration) {
        self.context.remote.uploads.sleep(timeout);
    }

    /// Returns true if writers on a drive with a WAL tail are waiting for the backup, or soon will
    /// be. A large upload bypasses the tail, and a full tail holds up all writes.
    pub fn is_awaited(&self) -> bool {
        self.bypass.awaited_end() > self.context.remote.uploads.stored_end()
            || self.context.unsent_bytes() > MAX_TAIL_BYTES / 4
    }

    /// Ends the current or next [`LogBackup::wait_for_work`].
    pub fn wake(&self) {
        self.context.remote.uploads.wake();
    }

    /// Starts a quick check of all objects if one is due, and advances the running check.
    fn check_if_due(&self) -> Result<()> {
        let context = &self.context;
        let now = (context.backup.now)();
        let is_primary = context.role() == BackupRole::Primary;
        let is_wanted = context.progress.lock().is_check_wanted;

        let mut state = self.automatic_check.lock();
        if is_primary && matches!(*state, AutomaticCheck::Unknown) {
            *state = AutomaticCheck::DoneAt(context.last_check()?.unwrap_or_default());
        }

        let is_due = match *state {
            AutomaticCheck::Unknown => is_wanted,
            AutomaticCheck::DoneAt(time) => {
                is_wanted || (is_primary && has_elapsed(time, CHECK_INTERVAL_NS, now))
            }
            AutomaticCheck::Running(_) => false,
        };
        if is_due {
            *state =
                AutomaticCheck::Running(Check::begin(context, &self.uploader, CheckDepth::Quick)?);
        }

        let AutomaticCheck::Running(check) = &mut *state else {
            return Ok(());
        };
        for _ in 0..SEGMENTS_PER_TICK {
            let is_done = check.step(context, &self.offloader)?.is_none();
            if is_done {
                let VerifyReport {
                    damaged, repaired, ..
                } = check.finish(context, &self.uploader)?;
                if repaired > 0 || !damaged.is_empty() {
                    tracing::warn!(
                        repaired,
                        damaged = damaged.len(),
                        "the backup has lost objects"
                    );
                }
                *state = AutomaticCheck::DoneAt(now);
                break;
            }
        }
        Ok(())
    }

    /// Checks and repairs the backup if a loss has just been noticed. Returns true if it did.
    fn repair_if_wanted(&self) -> Result<bool> {
        let is_wanted = self.context.progress.lock().is_check_wanted;
        if is_wanted {
            self.verify_quickly(&mut |_| ())?;
        }
        Ok(is_wanted)
    }

    /// Uploads everything currently in the log, and any changed files from
    /// [`BackupSettings::files`]. Does nothing if the store only reads from the backup. While a WAL
    /// tail is unavailable, uploads only what the tail has stored, which includes every
    /// acknowledged write.
    pub fn flush(&self) -> Result<()> {
        let end = self.context.engine.appender.end();
        loop {
            let has_uploaded = self.uploader.lock().upload_next(Urgency::Now)?;
            if !has_uploaded || self.context.progress.lock().end >= end {
                break;
            }
        }
        self.repair_if_wanted().map(drop)
    }

    /// Takes the backup back from a server that was restored from it, and uploads everything. That
    /// server's changes are then no longer part of the backup.
    ///
    /// # Errors
    /// `Unsupported` for a point-in-time view or a store with a WAL tail.
    pub fn reclaim(&self) -> Result<()> {
        let mut uploader = self.uploader.lock();
        if self.context.tail.is_some() || self.context.role() == BackupRole::Detached {
            return Err(Error::unsupported(
                "a view or a server in a cluster cannot reclaim a backup",
            ));
        }
        uploader.reclaim()?;
        drop(uploader);
        self.flush()
    }

    /// Returns the backup's lag, size and other status. Does not use the network.
    pub fn status(&self) -> BackupStatus {
        let remote = &self.context.remote;
        let progress = self.context.progress.lock().clone();
        let now = (self.context.backup.now)();
        let engine = &self.context.engine;
        BackupStatus {
            // A backup that is ahead of this log may still have the quarantined chunks.
            has_lost_chunks: !engine.is_behind_backup.load(Ordering::Relaxed)
                && engine.has_quarantined.load(Ordering::Acquire)
                && engine
                    .keys(&[slot::QUARANTINED], None, 1)
                    .is_ok_and(|keys| !keys.is_empty()),
            lag_ns: progress
                .unsent_since
                .map_or(0, |since| now.0.saturating_sub(since.0).max(0)),
            unsent_bytes: self.context.unsent_bytes(),
            local_bytes: self.offloader.occupied_bytes(),
            traffic: remote.objects.traffic(),
            offloaded_bytes: self.offloader.offloaded_bytes(),
            fetched_chunks: remote.fetched_records.load(Ordering::Relaxed),
            repaired_chunks: remote.repaired_records.load(Ordering::Relaxed),
            ..progress.status
        }
    }

    /// Reads and verifies every object that the backup needs. A damaged object is uploaded again if
    /// its content is still on disk. Otherwise its chunks are quarantined, as in a scrub.
    pub fn verify(&self, throttle: Throttle<'_>) -> Result<VerifyReport> {
        self.check(CheckDepth::Full, throttle)
    }

    /// Like [`LogBackup::verify`], but reads only the end of each object. This finds missing and
    /// truncated objects, but not damage in the middle of one.
    pub fn verify_quickly(&self, throttle: Throttle<'_>) -> Result<VerifyReport> {
        self.check(CheckDepth::Quick, throttle)
    }

    fn check(&self, depth: CheckDepth, throttle: Throttle<'_>) -> Result<VerifyReport> {
        let context = &self.context;
        if !matches!(context.role(), BackupRole::Replaced { .. }) {
            self.uploader.lock().upload_next(Urgency::Now)?;
        }
        let mut check = Check::begin(context, &self.uploader, depth)?;
        let mut run = || {
            while let Some(bytes) = check.step(context, &self.offloader)? {
                throttle(bytes);
            }
            check.finish(context, &self.uploader)
        };
        let outcome = run();

        if outcome.is_err() {
            // Leave unfinished repairs to the automatic check.
            let mut progress = context.progress.lock();
            progress.is_check_wanted |= !progress.status.lost_objects.is_empty();
        }
        outcome
    }

    /// Deletes the objects that have been pending deletion for at least
    /// [`BackupSettings::retention_ns`], and returns their number. Unless `force` is set, at most a
    /// tenth of the backup is deleted. With `force`, this also works if the bucket is too full to
    /// accept uploads.
    pub fn delete_expired(&self, force: bool) -> Result<u64> {
        let prune = || {
            self.flush()
                .and_then(|()| self.uploader.lock().prune(force))
        };
        let pruned = prune();
        if pruned.is_err() && force {
            let has_made_room = self.uploader.lock().make_room()?;
            if has_made_room {
                return prune();
            }
        }
        pruned
    }

    /// Offloads everything that can be offloaded. Returns the number of bytes freed.
    ///
    /// # Errors
    /// `Invalid` if offloading is off; `Unsupported` if the file system does not support holes;
    /// other disk errors.
    pub fn offload_all(&self) -> Result<u64> {
        if !self.context.offloads() {
            return Err(Error::invalid("offloading is off for this backup")
                .with_hint("to turn it on, start the server with --backup-local-size SIZE"));
        }
        let mut freed = self.offloader.offload(u64::MAX)?;

        // Offloading stops when it notices a lost object, and can continue after the repair.
        let has_repaired = self.repair_if_wanted()?;
        if has_repaired {
            freed += self.offloader.offload(u64::MAX)?;
        }
        Ok(freed)
    }

    /// Returns true if some data is only in the backup although the drive has not chosen to offload
    /// it: after a restore or a failover, or because offloading is off now.
    pub fn needs_fetch_back(&self) -> bool {
        self.has_offloaded()
            && self.context.role() != BackupRole::Detached
            && (!self.context.offloads() || self.context.remote.is_freshly_restored())
    }

    /// Fetches the data that is only in the backup, if [`LogBackup::needs_fetch_back`]. A drive that
    /// offloads stops for good once its disk has no more room. Uploads can continue in the meantime.
    ///
    /// # Errors
    /// `NoSpace` if the drive does not offload, and does not fit on the disk; `Corrupt` if the backup
    /// has lost some of the data, after fetching the rest.
    pub fn fetch_back(&self) -> Result<()> {
        if !self.needs_fetch_back() {
            return Ok(());
        }

        let remote = &self.context.remote;
        let lost = verify::fetch_while(&self.context, &mut |_| (), |number| {
            if self.context.offloads() && !self.offloader.has_room_for(number)? {
                remote.disk.remove(local::FETCH_MARKER)?;
            }
            Ok(self.needs_fetch_back())
        })?;
        if !lost.is_empty() {
            // Everything else is back, so the status must not say that more is coming.
            remote.disk.remove(local::FETCH_MARKER)?;
            self.context.report_loss(&lost);
            return Err(primaries::lost_error(&lost));
        }

        // Check again with both locks. `detach` deletes the state file under the uploader's lock,
        // and recreating the file would attach the store to its backup again. The offloader may
        // have made new holes.
        let _pause = self.offloader.pause();
        let _uploader = self.uploader.lock();
        if self.needs_fetch_back() {
            remote.update(|local| local.has_holes = false)?;
            remote.disk.remove(local::FETCH_MARKER)?;
        }
        Ok(())
    }

    /// Returns true if the drive may offload data.
    pub(super) fn offloads(&self) -> bool {
        self.context.offloads()
    }

    /// Fetches all offloaded data and detaches the store from its backup. The backup's objects are
    /// left unchanged.
    ///
    /// # Errors
    /// `NoSpace` if the drive does not fit on the disk; `Corrupt` if the backup has lost offloaded
    /// data; `Unsupported` for a store with a WAL tail. After an error, the backup continues.
    pub fn detach(&self, throttle: Throttle<'_>) -> Result<()> {
        self.detach_with(AcceptedLoss::Nothing, throttle).map(drop)
    }

    /// Like [`LogBackup::detach`], but may give up offloaded data. Returns the names of the objects
    /// that were given up, whose chunks are quarantined.
    pub fn detach_with(&self, loss: AcceptedLoss, throttle: Throttle<'_>) -> Result<Vec<String>> {
        if self.context.tail.is_some() {
            return Err(Error::unsupported(
                "a drive in a cluster cannot be detached from its backup",
            ));
        }

        let _exclusive = self.lock_exclusive()?;
        let _pause = self.offloader.pause();
        let lost = self.fetch_everything(loss, throttle)?;

        let mut uploader = self.uploader.lock();
        // Switch to version 3, the format without a backup, before removing the state file. After
        // a crash in between, the store is simply still attached.
        self.context.engine.change_format(|_| Version::Three)?;
        uploader.detach();
        let disk = &self.context.remote.disk;
        disk.remove(local::stored_name(disk))?;
        self.context.remote.disk.remove(local::FETCH_MARKER)?;
        self.context.remote.disk.sync_root()?;
        Ok(lost)
    }

    fn lock_exclusive(&self) -> Result<MutexGuard<'_, ()>> {
        self.exclusive_lock.try_lock().ok_or_else(|| {
            Error::conflict("the backup is being copied, restarted or stopped")
                .with_hint("wait for that command to finish")
        })
    }

    /// Makes the drive independent of its backup, and returns the names of the objects that were
    /// given up. The caller must have paused offloading.
    fn fetch_everything(&self, loss: AcceptedLoss, throttle: Throttle<'_>) -> Result<Vec<String>> {
        let abandons_store = loss == AcceptedLoss::AllOffloaded;
        let is_abandoned = &self.context.remote.objects.is_abandoned;
        // While `is_abandoned` is set, every object reads as missing. Block the uploader during
        // that time, or it would conclude that the bucket has been emptied.
        let uploader = if abandons_store {
            Some(self.uploader.lock())
        } else {
            None
        };
        is_abandoned.store(abandons_store, Ordering::Relaxed);
        let lost = verify::fetch_all(&self.context, throttle);
        is_abandoned.store(false, Ordering::Relaxed);
        drop(uploader);

        let lost = lost.map_err(|error| match error.kind() {
            ErrorKind::Unavailable => error.context("some data is only in the backup").with_hint(
                "connect the backup; if it is gone for good, pass --force --no-download to give \
                 that data up",
            ),
            _ => error,
        })?;
        if !lost.is_empty() && loss == AcceptedLoss::Nothing {
            self.context.report_loss(&lost);
            let hint = "upload the damaged files again, or pass --force to go on without them";
            return Err(primaries::lost_error(&lost).with_hint(hint));
        }

        // Move the checkpoint past any remaining holes, because recovery would mistake a hole for
        // the end of the log. This takes two calls if the first only finishes a failed checkpoint.
        if self.has_offloaded() {
            self.context.engine.checkpoint()?;
            self.context.engine.checkpoint()?;
        }
        Ok(lost)
    }

    /// Returns the drive's remaining capacity in bytes, or `None` if it is limited only by the
    /// disk.
    pub(super) fn available_bytes(&self) -> Result<Option<u64>> {
        let is_limited_by_disk = matches!(
            self.context.role(),
            BackupRole::Detached | BackupRole::Replaced { .. }
        );
        if is_limited_by_disk || !self.context.offloads() || !self.offloader.supports_holes() {
            return Ok(None);
        }
        Ok(Some(
            self.capacity_bytes
                .saturating_sub(self.context.engine.log_bytes()?),
        ))
    }

    /// Returns `NoSpace` if `len` more bytes would exceed the drive's capacity.
    pub(super) fn check_capacity(&self, len: u64) -> Result<()> {
        let free = match self.available_bytes()? {
            Some(free) if free < len => free,
            _ => return Ok(()),
        };
        let message = format!(
            "not enough space for {len} bytes: only {free} are free until the server's \
             `drive-size` setting is raised"
        );
        Err(Error::new(ErrorKind::NoSpace, message))
    }

    /// Makes room for `len` bytes of chunks. If the disk is full of data that has not been backed
    /// up yet, the writer uploads it itself, and is thereby throttled to the speed of the
    /// connection.
    ///
    /// # Errors
    /// `NoSpace` if the drive is full; `Unavailable` if the WAL tail is too long or cannot be
    /// stored.
    pub(super) fn admit(&self, len: u64) -> Result<()> {
        let spent =
            self.bytes_until_check
                .try_update(Ordering::Relaxed, Ordering::Relaxed, |remaining| {
                    remaining.checked_sub(len)
                });
        let is_check_due = spent.is_err();
        if !is_check_due {
            return Ok(());
        }

        let engine = &self.context.engine;
        self.check_capacity(len)?;
        let mut interval_bytes = SPACE_CHECK_INTERVAL_BYTES;
        if self.context.tail.is_some() {
            interval_bytes =
                interval_bytes.min(self.context.backup.settings.bypass.sync_interval_bytes());
            self.bypass.limit_backlog(&self.context)?;
            while self.context.unsent_bytes() > MAX_TAIL_BYTES {
                if !self.upload_for_writer() {
                    return Err(Error::unavailable(
                        "the backup is too far behind: see `larder backup status`",
                    ));
                }
            }
        }

        let needed_bytes = len + SPACE_CHECK_INTERVAL_BYTES;
        self.offloader.make_room_for(needed_bytes);
        while engine.reserve.available_bytes()? < needed_bytes {
            if !self.upload_for_writer() {
                break;
            }
            self.offloader.make_room();
        }

        let until_check = interval_bytes.min(engine.reserve.available_bytes()? / 2);
        self.bytes_until_check.store(until_check, Ordering::Relaxed);
        Ok(())
    }

    /// Uploads until at least one more segment is in the backup. Returns false if there was no
    /// progress, and does so immediately if the last upload failed.
    fn upload_for_writer(&self) -> bool {
        let is_healthy = || self.context.progress.lock().status.error.is_none();
        let first_unfinished_segment =
            || self.context.remote.removable_before.load(Ordering::Acquire);
        let before = first_unfinished_segment();
        if !is_healthy() {
            return false;
        }
        let mut uploader = self.uploader.lock();
        while is_healthy() && first_unfinished_segment() == before {
            // Errors are recorded in the status.
            let has_uploaded = uploader.upload_next(Urgency::WhenDue).unwrap_or(false);
            if !has_uploaded {
                break;
            }
        }
        first_unfinished_segment() > before
    }

    /// See [`crate::ChunkStore::has_offloaded`].
    pub(super) fn has_offloaded(&self) -> bool {
        self.context.remote.local().has_holes
    }

    /// See [`crate::ChunkStore::is_offloaded`].
    pub(super) fn is_offloaded(&self, id: &ChunkId) -> bool {
        self.has_offloaded() && !self.fetcher.offloaded(&[*id]).is_empty()
    }

    /// See [`crate::ChunkStore::fetch`].
    pub(super) fn fetch(&self, ids: &[ChunkId], on_done: FetchCallback) -> Option<FetchCallback> {
        if self.has_offloaded() {
            self.fetcher.fetch(ids, on_done)
        } else {
            Some(on_done)
        }
    }

    /// Starts fetching the offloaded chunks among `ids`.
    pub(super) fn read_ahead(&self, ids: &[ChunkId]) {
        if self.has_offloaded() {
            self.fetcher.read_ahead(ids);
        }
    }

    /// Handles a read of chunk `id` that failed with `Corrupt`. If the backup has lost an object,
    /// its chunks are quarantined before the reader sees the error, so that uploading the file
    /// again stores them.
    pub(super) fn quarantine_lost_with(&self, id: &ChunkId) {
        let _guard = self.quarantine_lock.lock();
        if let Err(error) = verify::quarantine_lost_with(&self.context, id) {
            tracing::warn!(%error, chunk = %id, "lost chunks not quarantined");
        }
    }

    /// Waits for chunk `id` if it is being fetched.
    pub(super) fn wait_for_chunk(&self, id: &ChunkId) -> Result<()> {
        self.fetcher.wait_for_chunk(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_capacity_follows_the_disk_and_leaves_room_in_a_larger_drive() {
        assert_eq!(
            [0, 300, 5000].map(|log_bytes| default_capacity_bytes(100, log_bytes)),
            [400, 400, 5100]
        );
    }
}
