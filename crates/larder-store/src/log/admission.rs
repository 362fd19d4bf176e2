//! Admission control for writes. A write needs room in the memtable, and the disk needs room for
//! the checkpoint that flushes the memtable.
//!
//! A checkpoint that might not fit is never started. If no checkpoint could flush the memtables,
//! all writes would stall, including garbage collection's writes, so writes are rejected before
//! that point.

use super::engine::Engine;
use super::memtable::{Memtable, Memtables};
use crate::catalog::CatalogChange;
use crate::kv::WriteBatch;
use crate::kv_catalog::is_purge_mark;
use crate::project_kv::key_in_project;
use crate::workers;
use larder_core::{Error, ErrorKind, Result};
use std::sync::atomic::Ordering;

/// The space that a checkpoint needs beyond its entries, for filters, block offsets and the table
/// list. The entries themselves take less space on disk than in the memtable.
const CHECKPOINT_OVERHEAD_BYTES: u64 = 1 << 20;

impl Engine {
    /// Blocks while the memtables together are at least twice the memtable size limit.
    pub(crate) fn wait_for_memtable(&self) -> Result<()> {
        let is_full = |tables: &Memtables| {
            let bytes: usize = tables.all().map(|table| table.replay_bytes()).sum();
            bytes >= 2 * self.settings.memtable_bytes
        };

        let mut attempts_before_waiting = None;
        loop {
            // Read the attempt count before checking the memtables, so that a checkpoint that
            // finishes in between is not missed.
            let attempts = self.checkpointer.lock().attempts;
            if !is_full(&self.tables.read()) {
                return Ok(());
            }

            let mut checkpointer = self.checkpointer.lock();
            let has_tried =
                attempts_before_waiting.is_some_and(|before| before < checkpointer.attempts);
            if has_tried && let Some(error) = &checkpointer.last_error {
                return Err(Error::new(
                    error.kind(),
                    format!("no space for changes: {error}"),
                ));
            }
            if checkpointer.closing {
                return Err(Error::unavailable("the store is closing"));
            }

            attempts_before_waiting.get_or_insert(attempts);
            checkpointer.checkpoint_requested = true;
            self.checkpointer_changed.notify_all();
            while checkpointer.attempts == attempts && !checkpointer.closing {
                workers::busy(|| self.checkpointer_changed.wait(&mut checkpointer));
            }
        }
    }

    /// Like [`Engine::wait_for_memtable`], but for a catalog write, which must also leave enough
    /// space for a checkpoint and for garbage collection.
    ///
    /// A write that [frees space](frees_space) may use the space reserved for garbage collection.
    ///
    /// # Errors
    /// `NoSpace` if too little space is left; `Unavailable` if the log is behind its backup; any
    /// error from [`Engine::wait_for_memtable`].
    pub(crate) fn admit(&self, batch: &WriteBatch) -> Result<()> {
        if !batch.changes.is_empty() && self.is_behind_backup.load(Ordering::Relaxed) {
            return Err(Error::unavailable(
                "the server accepts no changes, because its data is older than its backup",
            )
            .with_hint("the operator should run `larder backup status`"));
        }
        self.wait_for_memtable()?;

        let reserved = if frees_space(batch) {
            0
        } else {
            self.reserve.gc_reserve_bytes()
        };
        if self.fits_checkpoint(reserved)? {
            return Ok(());
        }

        // Empty the memtables now, so that the next checkpoint needs less space.
        let checkpointed = self.checkpoint();
        // A write that may use the reserve is admitted even if that checkpoint has failed.
        if reserved == 0 {
            return Ok(());
        }
        checkpointed?;
        if self.fits_checkpoint(reserved)? {
            return Ok(());
        }
        Err(Error::new(
            ErrorKind::NoSpace,
            "no space for changes: the remaining space is reserved for garbage collection",
        ))
    }

    /// Returns true if a checkpoint of both memtables fits on the disk and leaves `reserved` bytes.
    /// Requests a checkpoint early, while it still fits easily.
    fn fits_checkpoint(&self, reserved: u64) -> Result<bool> {
        let memtable_bytes: u64 = self
            .tables
            .read()
            .all()
            .map(|table| table.bytes() as u64)
            .sum();
        let end = self.appender.end();
        let spare_of =
            |available: u64| available.saturating_sub(CHECKPOINT_OVERHEAD_BYTES + reserved);
        if memtable_bytes * 2 < spare_of(self.reserve.usable_bytes(end)?) {
            return Ok(true);
        }

        // Space is tight, so measure it again.
        self.reserve.invalidate_measurement();
        let spare = spare_of(self.reserve.usable_bytes(end)?);
        let fits = memtable_bytes < spare;
        let takes_half = memtable_bytes > 0 && memtable_bytes >= spare / 2;
        if fits && takes_half {
            self.checkpointer.lock().checkpoint_requested = true;
            self.checkpointer_changed.notify_all();
        }
        Ok(fits)
    }

    /// Checks that the disk has space to write `frozen` to the index. Releases the reserved disk
    /// space if that is necessary and sufficient.
    ///
    /// # Errors
    /// `NoSpace` if it does not fit; any error from statvfs(2).
    pub(crate) fn check_checkpoint_space(&self, frozen: &Memtable) -> Result<()> {
        let needed = frozen.bytes() as u64 + CHECKPOINT_OVERHEAD_BYTES;
        let free = self.disk.free_bytes()?;
        let reserve_bytes = self.reserve.file_bytes();
        if free >= needed {
            return Ok(());
        }
        // Release the reserve only if the checkpoint then fits. Otherwise later writes would use
        // up the released space for nothing.
        if free + reserve_bytes >= needed {
            let was_released = self.reserve.release();
            if was_released {
                return Ok(());
            }
        }
        Err(Error::new(
            ErrorKind::NoSpace,
            format!("checkpoint needs {needed} bytes, but only {free} are free"),
        ))
    }
}

/// Returns true if a write frees more than it takes. A write qualifies if it only removes names,
/// which makes their content collectable, or if at least half of its edits delete something
/// (purging one version deletes one key and updates the totals).
fn frees_space(batch: &WriteBatch) -> bool {
    let is_removal = !batch.changes.is_empty()
        && batch
            .changes
            .iter()
            .all(|change| matches!(change, CatalogChange::Unlinked { .. }));
    let mut deleting_edits = 0;
    for (key, value) in &batch.edits {
        match value {
            None => deleting_edits += 1,
            // Marking a node or version for the next purge writes two keys instead of deleting
            // any. Count both, because the purge then frees the content.
            Some(value) if is_purge_mark(&key_in_project(key), value) => deleting_edits += 2,
            Some(_) => {}
        }
    }
    is_removal || deleting_edits * 2 >= batch.edits.len()
}
