//! Rebuilds the index from the log while the store is in use. Reads use the old index until the new one is
//! complete. When a store is opened, `recover/mod.rs` replaces an unusable index instead.

use super::holes;
use super::replay::{DamagePolicy, Hole, IndexBuilder, LogPart};
use crate::log::engine::Engine;
use crate::log::format::position::LogPosition;
use crate::log::format::superblock::IndexState;
use crate::log::index::{self, Index};
use crate::log::tables::Memtable;
use larder_core::{Error, ErrorKind, Result};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Engine {
    /// Rebuilds the index for the checkpointer. It does not wait for other maintenance, which may be
    /// waiting for the checkpointer.
    ///
    /// # Errors
    /// `Unavailable` while other maintenance runs, and errors of [`Engine::rebuild_now`].
    pub(crate) fn rebuild_if_free(&self) -> Result<()> {
        let maintenance_guard = self.maintenance.try_lock();
        let outcome = match maintenance_guard {
            Some(_) => self.rebuild_now(false).map(drop),
            None => Err(Error::unavailable("the index is rebuilt after the running maintenance")),
        };
        if let Err(error) = &outcome {
            let mut work = self.work.lock();
            work.tried += 1;
            // The next failed read requests a rebuild again, or the end of the other maintenance does, unless
            // that has ended meanwhile.
            let is_free = maintenance_guard.is_none() && !self.maintenance.is_locked();
            work.rebuild = work.index_lost && is_free;
            work.wanted |= work.rebuild;
            work.failed = Some(Error::new(error.kind(), error.to_string()));
            self.work_changed.notify_all();
        }
        outcome
    }

    /// Rebuilds the index. The caller excludes other maintenance. Returns the holes of the log.
    pub(crate) fn rebuild_now(&self, accept_loss: bool) -> Result<Vec<Hole>> {
        // Held to the end, so that no checkpoint starts.
        let mut superblock = self.superblock.lock();
        let end = self.appender.end();
        self.appender.wait_durable(end)?;
        let usable = !self.work.lock().index_lost;
        let mut next = *superblock;
        if !usable {
            superblock.index = IndexState::Lost;
            self.replace_superblock(&superblock)?;
        }
        if !accept_loss {
            self.check_segments()?;
        }
        next.generation += 1;
        next.checkpoint = end;
        let fresh = self.create_index()?;
        let damage = if accept_loss { DamagePolicy::Skipped } else { DamagePolicy::SkippedIfRead };
        let made = self.refill(&fresh, self.segments.first_record()..end, damage).and_then(|holes| {
            let incomplete = holes::describe(&holes).filter(|_| !accept_loss);
            match &incomplete {
                Some(holes) if usable => {
                    // A scrub could not help.
                    self.check_complete()?;
                    return Err(refused(holes));
                }
                Some(holes) => {
                    tracing::error!(%holes, "index lacks damaged log records")
                }
                None => {}
            }
            if incomplete.is_none() {
                fresh.write(&Memtable::default(), Some(end))?;
            }
            next.index = if incomplete.is_some() { IndexState::Lost } else { IndexState::Usable };
            self.replace_superblock(&next)?;
            Ok((holes, incomplete))
        });
        let (holes, incomplete) = match made {
            Ok(made) => made,
            Err(error) => {
                fresh.discard();
                return Err(error);
            }
        };
        *superblock = next;
        self.exchange_index(fresh);
        let mut work = self.work.lock();
        work.tried += 1;
        work.rebuild = false;
        work.index_lost = false;
        work.incomplete = incomplete;
        work.failed = None;
        work.checkpoint = end;
        self.work_changed.notify_all();
        Ok(holes)
    }

    /// Checks that no segment is missing.
    fn check_segments(&self) -> Result<()> {
        let Some(fault) = self.segments.describe_missing() else { return Ok(()) };
        let advice = "put the missing segments back and start the server or the mount again; if they are \
                      lost for good, run `larder admin rebuild --accept-loss`, which keeps what the index \
                      has";
        Err(Error::corrupt(format!("{fault}, so a new index would be incomplete")).advise(advice))
    }

    /// Creates an empty index beside the current one.
    ///
    /// # Errors
    /// `Unavailable` if the log was deleted or moved: another store may use the data directory by now. Errors
    /// of the disk.
    pub(crate) fn create_index(&self) -> Result<Index> {
        self.appender.check_in_place()?;
        Index::create_successor(&self.disk.path(index::FOLDER), self.settings.index_cache_bytes)
    }

    /// If an error of the index means that it is damaged, records that and requests a rebuild.
    pub(crate) fn index_failed(&self, error: &Error) {
        if error.kind() != ErrorKind::Corrupt {
            return;
        }
        let mut work = self.work.lock();
        work.index_lost = true;
        if !work.rebuild {
            tracing::error!(%error, "index failed; rebuilding it");
            work.rebuild = true;
            work.wanted = true;
            self.work_changed.notify_all();
        }
    }

    /// Fills `fresh` from the log in `span`. Returns the holes whose content it may lack.
    pub(crate) fn refill(
        &self,
        fresh: &Index,
        span: Range<LogPosition>,
        damage: DamagePolicy,
    ) -> Result<Vec<Hole>> {
        let mut builder = IndexBuilder::new(fresh, false);
        builder.spill_at = Some(self.settings.memtable_bytes);
        let end_min = span.end;
        let log = LogPart { segments: &self.segments, codec: &self.codec, span, end_min };
        let replayed = log.replay(|_| damage, |found| builder.take(found))?;
        self.quarantined.fetch_or(builder.quarantined, Ordering::AcqRel);
        fresh.write(&builder.table, None)?;
        holes::unknown(replayed.holes, |key| fresh.get(key).map(|slot| slot.is_some()))
    }

    fn exchange_index(&self, fresh: Index) {
        let mut tables = self.tables.write();
        // The new index contains the frozen table, which ends before the log position that it was built to.
        tables.frozen = None;
        let old = self.index.write().replace(Arc::new(fresh));
        drop(tables);
        if let Some(old) = old {
            old.discard();
        }
    }
}

fn refused(holes: &str) -> Error {
    Error::corrupt(format!(
        "the log is damaged ({holes}), but the index may have the damaged records: run \
         `larder admin scrub` to append them again"
    ))
}
