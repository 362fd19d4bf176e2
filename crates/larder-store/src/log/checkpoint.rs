//! Checkpoints move the memtable into the index, so that a start has little to replay.
//!
//! The index is written first, and then the superblock. The index records how far it is complete, so a crash
//! in between loses nothing.

use super::engine::Engine;
use super::format::superblock::{self, IndexState, Superblock};
use larder_core::{Error, ErrorKind, Result, Timestamp};
use std::sync::Arc;

/// The length of the log, in bytes, from which the cache of a project has a reserve.
const RESERVE_FROM_BYTES: u64 = 4 << 20;

impl Engine {
    /// Moves all committed changes into the index.
    ///
    /// # Errors
    /// `NoSpace` and other errors of the disk; the memtable then keeps the changes. `Corrupt` if the index
    /// failed.
    pub(crate) fn checkpoint(&self) -> Result<()> {
        let mut superblock = self.superblock.lock();
        {
            let mut work = self.work.lock();
            // This does not replace a rebuild, which the checkpointer still has to see.
            work.wanted &= work.rebuild;
        }
        let outcome = self.checkpoint_with(&mut superblock);
        let mut work = self.work.lock();
        work.tried += 1;
        work.checkpoint = superblock.checkpoint;
        work.failed = outcome.as_ref().err().map(|error| Error::new(error.kind(), error.to_string()));
        self.work_changed.notify_all();
        outcome
    }

    /// Requests a checkpoint if enough time has passed since the last request from here and there are changes
    /// to move.
    pub(crate) fn checkpoint_if_due(&self, now: Timestamp) {
        let idle = self.tables.read().active.is_empty();
        let mut work = self.work.lock();
        // If the clock was set back, the time counts from now on.
        let asked = work.asked.map_or(now, |asked| asked.min(now));
        work.asked = Some(asked);
        if now.0.saturating_sub(asked.0) < self.settings.checkpoint_ns || idle {
            return;
        }
        work.asked = Some(now);
        work.wanted = true;
        self.work_changed.notify_all();
    }

    /// Runs requested checkpoints and rebuilds until the store is closed.
    pub(crate) fn checkpoint_loop(&self) {
        loop {
            let mut work = self.work.lock();
            while !work.wanted && !work.closing {
                self.work_changed.wait(&mut work);
            }
            if work.closing {
                return;
            }
            work.wanted = false;
            let rebuild = work.rebuild;
            drop(work);
            let outcome = if rebuild { self.rebuild_if_free() } else { self.checkpoint() };
            if let Err(error) = outcome {
                tracing::warn!(%error, "checkpoint failed; the next change starts another");
            } else if let Err(error) = self.merge_index() {
                tracing::warn!(%error, "index not merged");
            }
        }
    }

    fn checkpoint_with(&self, superblock: &mut Superblock) -> Result<()> {
        let index = self.index()?;
        let (frozen, end) = {
            let log = self.appender.lock()?;
            let mut tables = self.tables.write();
            if tables.frozen.is_none() {
                tables.frozen = Some(Arc::new(std::mem::take(&mut tables.active)));
                tables.frozen_end = log.end();
            }
            (tables.frozen.clone().unwrap_or_default(), tables.frozen_end)
        };
        let usable = superblock.index == IndexState::Usable && !self.must_rebuild();
        if frozen.is_empty() && usable && superblock.checkpoint == end {
            self.tables.write().frozen = None;
            return Ok(());
        }
        // The index creates files, too.
        self.appender.check_in_place()?;
        self.check_checkpoint_space(&frozen)?;
        // The index must never be ahead of the log, because after a power cut the log decides.
        self.appender.wait_durable(end)?;
        self.segments.add_to_list(end.segment());
        let is_complete = !self.must_rebuild();
        if let Err(error) = index.write(&frozen, is_complete.then_some(end)) {
            if error.kind() == ErrorKind::Corrupt {
                self.mark_index_lost(superblock, &error);
            }
            return Err(error);
        }
        let index = if is_complete { IndexState::Usable } else { IndexState::Lost };
        let next =
            Superblock { index, generation: superblock.generation + 1, checkpoint: end, ..*superblock };
        self.replace_superblock(&next)?;
        *superblock = next;
        self.tables.write().frozen = None;
        if self.needs_reserve() {
            self.reserve.renew();
        }
        Ok(())
    }

    /// Returns false for the cache of a server's project with next to nothing in it: a device may have many.
    fn needs_reserve(&self) -> bool {
        !self.settings.is_cache || self.log_bytes().map_or(true, |bytes| bytes >= RESERVE_FROM_BYTES)
    }

    /// Merges tables of the index. Changes continue meanwhile.
    ///
    /// # Errors
    /// `Unavailable` if the log was deleted or moved, and the errors of
    /// [`Index::merge`](super::index::Index::merge).
    fn merge_index(&self) -> Result<()> {
        self.appender.check_in_place()?;
        let goes_on = || {
            let work = self.work.lock();
            !work.wanted && !work.closing
        };
        let index = self.index()?;
        let merged = index.merge(goes_on);
        // A rebuild may have replaced it meanwhile.
        if let (Err(error), true) = (&merged, Arc::ptr_eq(&index, &self.index()?)) {
            self.index_failed(error);
        }
        merged
    }

    /// Replaces the superblock. If the log was deleted or moved, creates none: a later start in that folder
    /// would miss the log, and refuse to open the store.
    ///
    /// # Errors
    /// `Unavailable` if the log was deleted or moved; `NoSpace` and other errors of the disk.
    pub(crate) fn replace_superblock(&self, superblock: &Superblock) -> Result<()> {
        self.appender.check_in_place()?;
        self.disk.replace(superblock::NAME, &superblock.encode())
    }

    /// Returns true if the next start has to rebuild the index, because it failed or lacks the content of
    /// damaged records.
    fn must_rebuild(&self) -> bool {
        let work = self.work.lock();
        work.index_lost || work.incomplete.is_some()
    }

    /// Marks the index as unusable for the next start. Until then it serves reads as long as that works.
    fn mark_index_lost(&self, superblock: &mut Superblock, error: &Error) {
        self.index_failed(error);
        superblock.index = IndexState::Lost;
        if let Err(error) = self.replace_superblock(superblock) {
            tracing::error!(%error, "cannot record the loss of the index in the superblock");
        }
    }

    /// Makes a last checkpoint, closes the index and marks the store as closed properly. If the index failed,
    /// marks it for a rebuild instead.
    ///
    /// # Errors
    /// Returns errors of [`Engine::checkpoint`]; the next start then replays the log.
    pub(crate) fn close(&self) -> Result<()> {
        if self.work.lock().index_lost {
            return self.close_without_index();
        }
        self.checkpoint()?;
        let mut superblock = self.superblock.lock();
        let end = self.appender.end();
        drop(self.index.write().take());
        superblock.clean = superblock.checkpoint == end;
        self.replace_superblock(&superblock)
    }

    /// Marks the index as lost, so that the next start rebuilds it even if it looks intact.
    fn close_without_index(&self) -> Result<()> {
        let mut superblock = self.superblock.lock();
        drop(self.index.write().take());
        superblock.index = IndexState::Lost;
        self.replace_superblock(&superblock)?;
        self.appender.wait_durable(self.appender.end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::format::position::LogPosition;
    use crate::log::{Disk, LogParts, LogSettings, recover};
    use std::path::Path;

    /// Opens a store without a checkpointer.
    fn engine(folder: &Path) -> Engine {
        let parts =
            LogParts { boot_id: "test".to_owned(), random: |bytes| bytes.fill(7), key: None, trace: None };
        let disk = Disk::new(folder.to_owned(), None);
        let settings = LogSettings { reserve_bytes: 1 << 20, ..LogSettings::default() };
        recover::recover(disk, settings, &parts, None).expect("the store opens")
    }

    #[test]
    fn a_checkpoint_does_not_replace_a_requested_rebuild() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        // A checkpointer would see the request before the checkpoint.
        let engine = engine(folder.path());
        engine.index_failed(&Error::corrupt("damaged"));
        engine.checkpoint().expect("the index can still be written");
        let work = engine.work.lock();
        assert!(work.wanted && work.rebuild);
    }

    #[test]
    fn a_write_that_a_checkpoint_has_passed_requests_no_other() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let engine = engine(folder.path());
        engine.work.lock().checkpoint = LogPosition::first_in(1000);
        let log = engine.appender.lock().expect("the log accepts writes");
        engine.appended(log, false);
        assert!(!engine.work.lock().wanted);
    }
}
