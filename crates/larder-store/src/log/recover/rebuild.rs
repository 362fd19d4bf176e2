//! Rebuilds the index from the log while the store is in use. Reads use the old index until the new
//! one is complete. When a store is opened, `recover/mod.rs` replaces an unusable index instead.

use super::holes;
use super::replay::{DamagePolicy, Hole, IndexBuilder, LogRange};
use crate::log::engine::Engine;
use crate::log::format::position::LogPosition;
use crate::log::format::superblock::IndexState;
use crate::log::index::{self, Index};
use crate::log::memtable::Memtable;
use larder_core::{Error, ErrorKind, Result};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Engine {
    /// Rebuilds the index on the checkpointer thread. Does not wait for other maintenance, which
    /// may itself be waiting for the checkpointer.
    ///
    /// # Errors
    /// `Unavailable` while other maintenance is running; any error from [`Engine::rebuild_now`].
    pub(crate) fn try_rebuild(&self) -> Result<()> {
        let maintenance_guard = self.maintenance.try_lock();
        let accept_loss = false;
        let outcome = match maintenance_guard {
            Some(_) => self.rebuild_now(accept_loss).map(drop),
            None => Err(Error::unavailable(
                "the index will be rebuilt once the running maintenance finishes",
            )),
        };
        if let Err(error) = &outcome {
            let mut checkpointer = self.checkpointer.lock();
            checkpointer.attempts += 1;
            // Normally, clear the request: the next failed read or the end of the other maintenance
            // renews it. If that maintenance has ended since `try_lock`, keep the request instead.
            let other_maintenance_finished =
                maintenance_guard.is_none() && !self.maintenance.is_locked();
            checkpointer.rebuild_requested = checkpointer.index_lost && other_maintenance_finished;
            checkpointer.checkpoint_requested |= checkpointer.rebuild_requested;
            checkpointer.last_error = Some(Error::new(error.kind(), error.to_string()));
            self.checkpointer_changed.notify_all();
        }
        outcome
    }

    /// Rebuilds the index and returns the holes in the log. The caller must hold the maintenance
    /// lock.
    pub(crate) fn rebuild_now(&self, accept_loss: bool) -> Result<Vec<Hole>> {
        // Hold the superblock lock for the whole rebuild, so that no checkpoint starts.
        let mut superblock = self.superblock.lock();
        let end = self.appender.end();
        self.appender.wait_durable(end)?;

        let is_old_index_usable = !self.checkpointer.lock().index_lost;
        let mut next = *superblock;
        if !is_old_index_usable {
            superblock.index = IndexState::Lost;
            self.replace_superblock(&superblock)?;
        }
        if !accept_loss {
            self.check_segments()?;
        }

        next.generation += 1;
        next.checkpoint = end;
        let new_index = self.create_index()?;
        let damage_policy = if accept_loss {
            DamagePolicy::Skip
        } else {
            DamagePolicy::SkipIfReadable
        };

        let span = self.segments.first_record()..end;
        let filled = self.fill_index(&new_index, span, damage_policy);
        let built = filled.and_then(|holes| {
            let log_gaps = if accept_loss {
                None
            } else {
                holes::describe(&holes)
            };
            match &log_gaps {
                Some(holes) if is_old_index_usable => {
                    // Keep the old index and suggest a scrub. If the old index is incomplete too,
                    // a scrub cannot help, so `check_complete` returns its own error first.
                    self.check_complete()?;
                    return Err(damaged_log_error(holes));
                }
                Some(holes) => {
                    tracing::error!(%holes, "index is missing damaged log records");
                    next.index = IndexState::Lost;
                }
                None => {
                    // This only records that the index is complete up to `end`.
                    new_index.write(&Memtable::default(), Some(end))?;
                    next.index = IndexState::Usable;
                }
            }
            self.replace_superblock(&next)?;
            Ok((holes, log_gaps))
        });
        let (holes, log_gaps) = match built {
            Ok(built) => built,
            Err(error) => {
                new_index.discard();
                return Err(error);
            }
        };

        *superblock = next;
        self.swap_index(new_index);

        let mut checkpointer = self.checkpointer.lock();
        checkpointer.attempts += 1;
        checkpointer.rebuild_requested = false;
        checkpointer.index_lost = false;
        checkpointer.log_gaps = log_gaps;
        checkpointer.last_error = None;
        checkpointer.checkpoint = end;
        self.checkpointer_changed.notify_all();
        Ok(holes)
    }

    /// Checks that no segment is missing.
    fn check_segments(&self) -> Result<()> {
        let Some(problem) = self.segments.describe_missing() else {
            return Ok(());
        };
        let hint = "put the missing segments back and restart the server or mount; if they are \
                    permanently lost, run `larder admin rebuild --accept-loss`, which keeps the \
                    data in the index and gives up the rest of those segments";
        Err(
            Error::corrupt(format!("{problem}, so a new index would be incomplete"))
                .with_hint(hint),
        )
    }

    /// Creates an empty index beside the current one.
    ///
    /// # Errors
    /// `Unavailable` if the log was deleted or moved: another store may use the data directory by
    /// now. Errors of the disk.
    pub(crate) fn create_index(&self) -> Result<Index> {
        self.appender.check_in_place()?;
        Index::create_successor(
            &self.disk.path(index::FOLDER),
            self.settings.index_cache_bytes,
        )
    }

    /// If `error` indicates index damage, marks the index as lost and requests a rebuild.
    pub(crate) fn report_index_error(&self, error: &Error) {
        if error.kind() != ErrorKind::Corrupt {
            return;
        }
        let mut checkpointer = self.checkpointer.lock();
        checkpointer.index_lost = true;
        if !checkpointer.rebuild_requested {
            tracing::error!(%error, "index failed; rebuilding it");
            self.disk.record_error();
            checkpointer.rebuild_requested = true;
            checkpointer.checkpoint_requested = true;
            self.checkpointer_changed.notify_all();
        }
    }

    /// Fills `new_index` from the log in `span`. Returns the holes whose content it may lack.
    pub(crate) fn fill_index(
        &self,
        new_index: &Index,
        span: Range<LogPosition>,
        damage_policy: DamagePolicy,
    ) -> Result<Vec<Hole>> {
        let mut builder = IndexBuilder::new(new_index);
        builder.spill_threshold_bytes = Some(self.settings.memtable_bytes);
        let earliest_end = span.end;
        let log = LogRange {
            segments: &self.segments,
            codec: &self.codec,
            span,
            earliest_end,
            is_rebuild: true,
        };
        let replayed = log.replay(|_| damage_policy, |found| builder.add(found))?;
        self.has_quarantined
            .fetch_or(builder.has_quarantined, Ordering::AcqRel);
        new_index.write(&builder.table, None)?;
        holes::unresolved(replayed.holes, |key| {
            new_index.get(key).map(|slot| slot.is_some())
        })
    }

    fn swap_index(&self, new_index: Index) {
        let mut tables = self.tables.write();
        // The new index already contains the frozen memtable, because it was built up to a later
        // log position.
        tables.frozen = None;
        let old = self.index.write().replace(Arc::new(new_index));
        drop(tables);
        if let Some(old) = old {
            old.discard();
        }
    }
}

fn damaged_log_error(holes: &str) -> Error {
    Error::corrupt(format!(
        "the log is damaged ({holes}), but the index may still have the damaged records: run \
         `larder admin scrub` to recover them"
    ))
}
