//! Checkpoints flush the memtable to the index, so that startup has little log to replay.
//!
//! The index is written first, then the superblock. The index records the log position it reflects,
//! so a crash between the two loses nothing.

use super::engine::Engine;
use super::format::superblock::{self, IndexState, Superblock};
use larder_core::{Error, ErrorKind, Result, Timestamp};
use std::sync::Arc;

impl Engine {
    /// Moves all committed changes into the index.
    ///
    /// # Errors
    /// `NoSpace` and other errors of the disk; the memtable then keeps the changes. `Corrupt` if
    /// the index failed.
    pub(crate) fn checkpoint(&self) -> Result<()> {
        let mut superblock = self.superblock.lock();
        {
            let mut checkpointer = self.checkpointer.lock();
            // A checkpoint does not satisfy a pending rebuild request, so leave that for the
            // checkpointer thread.
            if !checkpointer.rebuild_requested {
                checkpointer.checkpoint_requested = false;
            }
        }

        let outcome = self.checkpoint_with(&mut superblock);
        let mut checkpointer = self.checkpointer.lock();
        checkpointer.attempts += 1;
        checkpointer.checkpoint = superblock.checkpoint;
        checkpointer.last_error = outcome
            .as_ref()
            .err()
            .map(|error| Error::new(error.kind(), error.to_string()));
        self.checkpointer_changed.notify_all();
        outcome
    }

    /// Requests a checkpoint if there are changes to flush and enough time has passed since this
    /// method last requested one.
    pub(crate) fn checkpoint_if_due(&self, now: Timestamp) {
        let is_idle = self.tables.read().active.is_empty();
        let mut checkpointer = self.checkpointer.lock();
        // If the clock was set back, restart the interval from now.
        let requested_at = checkpointer
            .last_timed_request
            .map_or(now, |requested_at| requested_at.min(now));
        checkpointer.last_timed_request = Some(requested_at);
        if now.0.saturating_sub(requested_at.0) < self.settings.checkpoint_interval_ns || is_idle {
            return;
        }
        checkpointer.last_timed_request = Some(now);
        checkpointer.checkpoint_requested = true;
        self.checkpointer_changed.notify_all();
    }

    /// Runs requested checkpoints and rebuilds until the store is closed.
    pub(crate) fn checkpoint_loop(&self) {
        loop {
            let mut checkpointer = self.checkpointer.lock();
            while !checkpointer.checkpoint_requested && !checkpointer.closing {
                self.checkpointer_changed.wait(&mut checkpointer);
            }
            if checkpointer.closing {
                return;
            }

            checkpointer.checkpoint_requested = false;
            let rebuild = checkpointer.rebuild_requested;
            drop(checkpointer);
            let outcome = if rebuild {
                self.try_rebuild()
            } else {
                self.checkpoint()
            };
            if let Err(error) = outcome {
                tracing::warn!(%error, "checkpoint failed; retrying after the next change");
            } else if let Err(error) = self.merge_index() {
                tracing::warn!(%error, "merging the index failed");
            }
        }
    }

    fn checkpoint_with(&self, superblock: &mut Superblock) -> Result<()> {
        let index = self.index()?;
        let (frozen, end) = {
            let log = self.appender.lock()?;
            let mut tables = self.tables.write();
            // A failed checkpoint leaves its frozen memtable behind, to be flushed first.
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

        // Writing the index creates files by path. If the data directory has been moved or
        // replaced, they could end up in another store.
        self.appender.check_in_place()?;
        self.check_checkpoint_space(&frozen)?;
        // The index must never be ahead of the durable log, which is the source of truth after a
        // power loss.
        self.appender.wait_durable(end)?;
        self.segments.add_to_list(end.segment());

        let is_complete = !self.must_rebuild();
        let complete_to = if is_complete { Some(end) } else { None };
        if let Err(error) = index.write(&frozen, complete_to) {
            if error.kind() == ErrorKind::Corrupt {
                self.mark_index_lost(superblock, &error);
            }
            return Err(error);
        }

        let index_state = if is_complete {
            IndexState::Usable
        } else {
            IndexState::Lost
        };
        let next = Superblock {
            index: index_state,
            generation: superblock.generation + 1,
            checkpoint: end,
            ..*superblock
        };
        self.replace_superblock(&next)?;
        *superblock = next;

        self.tables.write().frozen = None;
        self.reserve.replenish();
        Ok(())
    }

    /// Merges tables of the index. Writes can continue during the merge.
    ///
    /// # Errors
    /// `Unavailable` if the log was deleted or moved; any error from
    /// [`Index::merge`](super::index::Index::merge).
    fn merge_index(&self) -> Result<()> {
        self.appender.check_in_place()?;
        let should_continue = || {
            let checkpointer = self.checkpointer.lock();
            !checkpointer.checkpoint_requested && !checkpointer.closing
        };
        let index = self.index()?;
        let merged = index.merge(should_continue);
        // Report the error only if this is still the current index. A rebuild may have replaced it
        // during the merge.
        let is_current = Arc::ptr_eq(&index, &self.index()?);
        if is_current && let Err(error) = &merged {
            self.report_index_error(error);
        }
        merged
    }

    /// Replaces the superblock. Fails if the log was deleted or moved, because a superblock without
    /// a log would make a later startup in that directory refuse to open the store.
    ///
    /// # Errors
    /// `Unavailable` if the log was deleted or moved; `NoSpace` and other disk errors.
    pub(crate) fn replace_superblock(&self, superblock: &Superblock) -> Result<()> {
        self.appender.check_in_place()?;
        self.disk
            .replace(superblock::FILE_NAME, &superblock.encode())
    }

    /// Returns true if the next start has to rebuild the index, because it failed or lacks the
    /// content of damaged records.
    fn must_rebuild(&self) -> bool {
        let checkpointer = self.checkpointer.lock();
        checkpointer.index_lost || checkpointer.log_gaps.is_some()
    }

    /// Marks the index for a rebuild at the next startup. Until then, it keeps serving reads as far
    /// as it can.
    fn mark_index_lost(&self, superblock: &mut Superblock, error: &Error) {
        self.report_index_error(error);
        superblock.index = IndexState::Lost;
        if let Err(error) = self.replace_superblock(superblock) {
            tracing::error!(%error, "cannot record the loss of the index in the superblock");
        }
    }

    /// Takes a final checkpoint, closes the index and marks the store as cleanly closed. If the
    /// index has failed, marks it for a rebuild instead.
    ///
    /// # Errors
    /// Any error from [`Engine::checkpoint`]. The next startup then replays the log.
    pub(crate) fn close(&self) -> Result<()> {
        if self.checkpointer.lock().index_lost {
            return self.close_without_index();
        }
        self.checkpoint()?;
        let mut superblock = self.superblock.lock();
        let end = self.appender.end();
        *self.index.write() = None;
        superblock.closed_cleanly = superblock.checkpoint == end;
        self.replace_superblock(&superblock)
    }

    /// Marks the index as lost, so that the next start rebuilds it even if it looks intact.
    fn close_without_index(&self) -> Result<()> {
        let mut superblock = self.superblock.lock();
        *self.index.write() = None;
        superblock.index = IndexState::Lost;
        self.replace_superblock(&superblock)?;
        self.appender.wait_durable(self.appender.end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::format::position::LogPosition;
    use crate::log::{Disk, LogDeps, LogSettings, recover};
    use std::path::Path;

    /// Opens a store without a checkpointer.
    fn engine(folder: &Path) -> Engine {
        let deps = LogDeps {
            boot_id: "test".to_owned(),
            random: |bytes| bytes.fill(7),
            key: None,
            trace: None,
        };
        let disk = Disk::new(folder.to_owned(), None);
        let settings = LogSettings {
            reserve_bytes: 1 << 20,
            ..LogSettings::default()
        };
        recover::recover(disk, settings, &deps, None).expect("the store opens")
    }

    #[test]
    fn checkpoint_keeps_a_pending_rebuild_request() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        // Run without a checkpointer, which would handle the request before the checkpoint.
        let engine = engine(folder.path());
        engine.report_index_error(&Error::corrupt("damaged"));
        engine.checkpoint().expect("the index can still be written");
        let checkpointer = engine.checkpointer.lock();
        assert!(checkpointer.checkpoint_requested && checkpointer.rebuild_requested);
    }

    #[test]
    fn write_covered_by_a_checkpoint_does_not_request_another() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let engine = engine(folder.path());
        engine.checkpointer.lock().checkpoint = LogPosition::first_in(1000);
        let log = engine.appender.lock().expect("the log accepts writes");
        engine.after_append(log, false);
        assert!(!engine.checkpointer.lock().checkpoint_requested);
    }
}
