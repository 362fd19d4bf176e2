//! Starts a backup afresh while the store stays open, in the same object store or in another one.
//!
//! A backup keeps garbage until its restore points expire, so a full one may be unable to catch up
//! for weeks. A restart makes the drive independent of the old backup, so that garbage can be
//! collected before anything is uploaded again.

use super::deps::{AcceptedLoss, BackupDeps, BackupRole};
use super::offloader::PauseGuard;
use super::uploader::Urgency;
use super::{AutomaticCheck, LogBackup};
use crate::log::backup_format::Deltas;
use crate::log::backup_format::local::LocalState;
use crate::log::format::position::LogPosition;
use crate::log::inventory::Inventory;
use crate::log::maintenance::access::{Maintenance, Throttle};
use crate::log::maintenance::compaction::COMPACT_BELOW_PERCENT;
use larder_core::{Error, Result};
use parking_lot::MutexGuard;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

/// The index does not say which segment holds which metadata, so an estimate assumes that each
/// segment has up to this share of it.
const METADATA_PERCENT: u64 = 10;
/// An estimate adds this share for encryption, manifests and partly used blocks.
const OVERHEAD_PERCENT: u64 = 1;

/// A restart in progress. Nothing is uploaded or offloaded meanwhile, and garbage collection ignores
/// the backup. If this is dropped without [`Restart::finish`], the old backup continues.
pub struct Restart<'a> {
    backup: &'a LogBackup,
    _pause: PauseGuard<'a>,
    _exclusive: MutexGuard<'a, ()>,
}

impl LogBackup {
    /// Estimates the size in bytes of the backup after a restart, erring on the large side. Reads
    /// the whole index, and changes nothing.
    ///
    /// This exceeds the live data, because a segment that is not compacted is uploaded with its
    /// garbage. A chunk counts as live until a garbage collection has removed it from the index.
    pub fn bytes_after_restart(&self) -> Result<u64> {
        let engine = &self.context.engine;
        let offloaded_bytes = 0;
        let inventory = Inventory::read(engine, offloaded_bytes)?;
        let can_collect = engine.check_complete().is_ok();
        let movable_bytes = engine.reserve.bytes_for_moves()?;

        let mut total_bytes = inventory.metadata_bytes + inventory.index_bytes();
        let whole_log = LogPosition(0)..engine.appender.end();
        for (number, range) in engine.segments.ranges(whole_log)? {
            let size = range.len() as u64;
            let chunk_bytes = inventory
                .chunk_bytes_by_segment
                .get(&number)
                .copied()
                .unwrap_or(0);
            let live_bytes =
                chunk_bytes + inventory.metadata_bytes.min(size * METADATA_PERCENT / 100);

            let is_sparse = live_bytes < size * COMPACT_BELOW_PERCENT / 100;
            if can_collect && is_sparse && chunk_bytes <= movable_bytes {
                total_bytes += chunk_bytes;
            } else {
                total_bytes += size;
            }
        }
        Ok(total_bytes + total_bytes * OVERHEAD_PERCENT / 100)
    }

    /// Fetches all offloaded data, and suspends the backup.
    ///
    /// # Errors
    /// Same as [`LogBackup::detach`]; `Unsupported` for a point-in-time view; `Conflict` if a copy
    /// or another restart is running.
    pub fn begin_restart(&self, loss: AcceptedLoss, throttle: Throttle<'_>) -> Result<Restart<'_>> {
        let context = &self.context;
        if context.tail.is_some() || context.role() == BackupRole::Detached {
            return Err(Error::unsupported(
                "a view or a server in a cluster cannot restart a backup",
            ));
        }
        let exclusive = self.lock_exclusive()?;

        let pause = self.offloader.pause();
        self.fetch_everything(loss, throttle)?;
        let mut uploader = self.uploader.lock();
        if self.has_offloaded() {
            context.remote.update(|local| local.has_holes = false)?;
        }
        uploader.suspend();
        drop(uploader);
        *self.automatic_check.lock() = AutomaticCheck::Unknown;

        Ok(Restart {
            backup: self,
            _pause: pause,
            _exclusive: exclusive,
        })
    }

    /// Compares the backup with this data directory, and uploads whatever is due.
    pub fn connect(&self) -> Result<()> {
        self.uploader.lock().upload_next(Urgency::Now).map(drop)
    }

    /// Returns true if the backup has changes that this data directory lacks.
    pub fn is_ahead(&self) -> bool {
        self.context.engine.is_behind_backup.load(Ordering::Relaxed)
    }
}

impl Restart<'_> {
    /// Deletes the objects of the old backup, as far as its manifests list them.
    pub fn erase_old_backup(&self) -> Result<()> {
        self.backup.uploader.lock().erase()
    }

    /// Ends the current segment, so that the next garbage collection can compact it too.
    pub fn finish_segment(&self) -> Result<()> {
        Maintenance::begin(&self.backup.context.engine).roll()
    }

    /// Starts a new backup in the object store of `deps`, which must be empty. Of the settings, only
    /// `offloads` takes effect before the store is opened again.
    pub fn finish(self, deps: &BackupDeps) -> Result<()> {
        let context = &self.backup.context;
        let remote = &context.remote;
        remote.objects.switch_to(deps.objects.clone(), &deps.key);
        context
            .offloads
            .store(deps.settings.offloads, Ordering::Relaxed);

        let fresh = LocalState {
            token: remote.objects.random_token(),
            ..LocalState::default()
        };
        remote.set_deltas(Deltas::of(&fresh.manifest));
        remote.usage.lock().offloaded.clear();
        context
            .engine
            .reserve
            .with_reserve(|| remote.update(|local| *local = fresh.clone()))?;
        context.update_losses(BTreeSet::clear);
        Ok(())
    }
}

impl Drop for Restart<'_> {
    fn drop(&mut self) {
        *self.backup.automatic_check.lock() = AutomaticCheck::Unknown;
        self.backup.uploader.lock().reset();
        self.backup.wake();
    }
}
