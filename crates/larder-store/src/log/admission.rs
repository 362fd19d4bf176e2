//! Admission control for changes: a change needs space in the memtable, and the disk must have space for the
//! checkpoint that empties it.
//!
//! A checkpoint that might not fit is not started. If no checkpoint could empty the memtables, every write
//! would stop, garbage collection included. So changes are refused before that point.

use super::engine::Engine;
use super::tables::{Memtable, Memtables};
use crate::catalog::CatalogChange;
use crate::kv::WriteBatch;
use larder_core::{Error, ErrorKind, Result};

/// The space that a checkpoint needs besides its entries: for filters, the positions of blocks, and the list
/// of tables. Each entry takes less space than in the memtable.
const INDEX_SPARE_BYTES: u64 = 1 << 20;

impl Engine {
    /// Waits while the memtables take as much as two full ones.
    pub(crate) fn wait_for_memtable(&self) -> Result<()> {
        let full = |tables: &Memtables| {
            let bytes: usize = tables.all().map(|table| table.replay_bytes()).sum();
            bytes >= 2 * self.settings.memtable_bytes
        };
        let mut waited_for = None;
        loop {
            // Read before the tables, so that a checkpoint that ends in between is not missed.
            let tried = self.work.lock().tried;
            if !full(&self.tables.read()) {
                return Ok(());
            }
            let mut work = self.work.lock();
            if let (true, Some(error)) = (waited_for.is_some_and(|tried| tried < work.tried), &work.failed) {
                return Err(Error::new(error.kind(), format!("no space for changes: {error}")));
            }
            if work.closing {
                return Err(Error::unavailable("the store is closing"));
            }
            waited_for.get_or_insert(tried);
            work.wanted = true;
            self.work_changed.notify_all();
            while work.tried == tried && !work.closing {
                self.work_changed.wait(&mut work);
            }
        }
    }

    /// Like [`Engine::wait_for_memtable`], for a change of the catalog. The change must leave enough space
    /// for a checkpoint, and enough of the reserve for garbage collection.
    ///
    /// A change that frees more than it takes may use the space for garbage collection: it removes at least
    /// half of the keys that it edits (the purge of one version removes a key and updates the totals), or it
    /// only removes names, so that their content can be collected.
    ///
    /// # Errors
    /// `NoSpace` if too little space is left, and errors of [`Engine::wait_for_memtable`].
    pub(crate) fn admit(&self, batch: &WriteBatch) -> Result<()> {
        self.wait_for_memtable()?;
        let removed = batch.edits.iter().filter(|(_, value)| value.is_none()).count();
        let is_removal = !batch.changes.is_empty()
            && batch.changes.iter().all(|change| matches!(change, CatalogChange::Unnamed { .. }));
        let frees = is_removal || removed * 2 >= batch.edits.len();
        let kept = if frees { 0 } else { self.reserve.kept_for_collections() };
        if self.fits_checkpoint(kept)? {
            return Ok(());
        }
        let emptied = self.checkpoint();
        // A change that frees space is accepted as long as the log has space for it.
        if kept == 0 || emptied.is_ok() && self.fits_checkpoint(kept)? {
            return Ok(());
        }
        let why = || {
            Error::new(
                ErrorKind::NoSpace,
                "no space for changes: the rest is reserved for garbage collection",
            )
        };
        Err(emptied.err().unwrap_or_else(why))
    }

    /// Returns true if a checkpoint of both memtables fits on the disk and leaves `kept` bytes. Requests a
    /// checkpoint early, while it still fits easily.
    fn fits_checkpoint(&self, kept: u64) -> Result<bool> {
        let growth: u64 = self.tables.read().all().map(|table| table.bytes() as u64).sum();
        let end = self.appender.end();
        let spare = |room: u64| room.saturating_sub(INDEX_SPARE_BYTES + kept);
        if growth * 2 < spare(self.reserve.room(end)?) {
            return Ok(true);
        }
        self.reserve.measure_again();
        let spare = spare(self.reserve.room(end)?);
        if growth > 0 && (spare / 2..spare).contains(&growth) {
            self.work.lock().wanted = true;
            self.work_changed.notify_all();
        }
        Ok(growth < spare)
    }

    /// Checks that `frozen` can be written to the index. Releases the reserve if that helps.
    ///
    /// # Errors
    /// `NoSpace` if it does not fit, and errors of statvfs(2).
    pub(crate) fn check_checkpoint_space(&self, frozen: &Memtable) -> Result<()> {
        let needed = frozen.bytes() as u64 + INDEX_SPARE_BYTES;
        let (free, _) = self.disk.free_bytes()?;
        let spare = self.reserve.file_bytes();
        if free >= needed {
            return Ok(());
        }
        // If the reserve is not enough, releasing it would only let the next changes use it up.
        if free + spare >= needed && self.reserve.release() {
            return Ok(());
        }
        Err(Error::new(
            ErrorKind::NoSpace,
            format!("checkpoint needs {needed} bytes, but only {free} are free"),
        ))
    }
}
