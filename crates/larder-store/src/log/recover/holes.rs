//! Holes: ranges of the log that are damaged or unreadable, and the recovery of their metadata.
//!
//! An index that was built from a log with holes may lack names and chunks. So garbage collection never
//! relies on it, and it does not replace a usable index. If the current index was built before the damage,
//! scrub compares it with the log and appends the missing edits again. Then each hole gets a key, which
//! records that nothing is missing because of it. The key is stored in the log itself:
//!
//! | offset | bytes | what |
//! |---|---|---|
//! | 0 | 1 | `h` |
//! | 1 | 8 | start of the hole: segment number and offset, big endian |
//! | 9 | 8 | end of the hole, in the same format |

use super::replay::{DamagePolicy, Hole};
use crate::kv::{KeyValue, WriteBatch};
use crate::log::engine::Engine;
use crate::log::format::position::LogPosition;
use crate::log::index::Index;
use crate::log::maintenance::compaction::{MOVE_BATCH_BYTES, OwnedEdit};
use crate::log::maintenance::scrub::ScrubStats;
use crate::log::slot::{self, RecordLocation, Slot};
use larder_core::{Error, Result};
use std::ops::Bound;

/// The first byte of the keys of holes.
const HOLE: u8 = b'h';
/// The location of a value that the index itself contains.
const NOWHERE: RecordLocation =
    RecordLocation { position: LogPosition(0), stored_len: 0, raw_len: 0, flags: 0 };

/// Returns the holes that may have contained something that is now missing. `is_there` returns true if the
/// index has a key.
pub(crate) fn unknown(mut holes: Vec<Hole>, is_there: impl Fn(&[u8]) -> Result<bool>) -> Result<Vec<Hole>> {
    let mut outcome = Ok(());
    holes.retain(|hole| match is_there(&key(hole)) {
        Ok(there) => !there,
        Err(error) => {
            outcome = Err(error);
            true
        }
    });
    outcome.map(|()| holes)
}

/// Describes the number and position of `holes`, or returns `None` if there are none.
pub(crate) fn describe(holes: &[Hole]) -> Option<String> {
    let first = holes.first()?;
    let last = holes.last()?;
    Some(match holes.len() {
        1 => format!("at {}", first.start),
        count => format!("{count} places from {} to {}", first.start, last.end),
    })
}

fn key(hole: &Hole) -> Vec<u8> {
    [&[HOLE][..], &hole.start.0.to_be_bytes(), &hole.end.0.to_be_bytes()].concat()
}

impl Engine {
    /// Checks that the index reflects every record that was ever in the log.
    ///
    /// # Errors
    /// `Corrupt` if it was built from a log with holes.
    pub(crate) fn check_complete(&self) -> Result<()> {
        let Some(holes) = &self.work.lock().incomplete else { return Ok(()) };
        Err(Error::corrupt(format!(
            "the log is damaged ({holes}) and the index lacks the damaged records: nothing is deleted until \
             a start can read them, or `larder admin rebuild --accept-loss` gives them up"
        )))
    }

    /// Checks that the index has not failed since it was built.
    ///
    /// # Errors
    /// `Unavailable` until it is rebuilt.
    pub(crate) fn check_index(&self) -> Result<()> {
        let is_lost = self.work.lock().index_lost;
        if is_lost { Err(Error::unavailable("the index is being rebuilt")) } else { Ok(()) }
    }

    /// Records in the log that nothing is missing because of `holes`.
    ///
    /// # Errors
    /// `NoSpace` and other errors of the disk.
    pub(crate) fn record_harmless_holes(&self, holes: &[Hole]) -> Result<()> {
        if holes.is_empty() {
            return Ok(());
        }
        let edits = holes.iter().map(|hole| (key(hole), Some(Vec::new()))).collect();
        self.apply(WriteBatch { edits, changes: Vec::new() }).map(drop)
    }

    /// Appends the metadata of damaged records and of missing segments again, from the current index.
    ///
    /// # Errors
    /// `Corrupt` if the index was built without those records, `Unavailable` while it is being rebuilt, and
    /// errors of the disk and the index.
    pub(crate) fn reappend_lost(&self, scrubbed: &mut ScrubStats) -> Result<()> {
        self.check_complete()?;
        self.check_index()?;
        let is_complete = self.segments.missing().is_empty();
        let span = self.segments.first_record()..self.appender.end();
        let fresh = self.create_index()?;
        let outcome = self.refill(&fresh, span, DamagePolicy::Skipped).and_then(|holes| {
            if is_complete && holes.is_empty() {
                return Ok(());
            }
            self.reappend_difference(&fresh, &holes, scrubbed)
        });
        fresh.discard();
        outcome
    }

    /// Appends everything that the current index has and `fresh`, which was built from a log with `holes` or
    /// without some segments, lacks.
    fn reappend_difference(&self, fresh: &Index, holes: &[Hole], scrubbed: &mut ScrubStats) -> Result<()> {
        let mut waiting = Vec::new();
        let mut waiting_bytes = 0;
        self.each_difference(fresh, |key| {
            match self.current(&key) {
                Ok(Some((place, edit))) => {
                    waiting_bytes += edit.0.len() + edit.1.as_ref().map_or(0, Vec::len);
                    waiting.push((place, edit));
                    scrubbed.restated += 1;
                }
                Ok(None) => scrubbed.restated += 1,
                Err(error) if error.kind().is_full() => return Err(error),
                Err(error) => {
                    tracing::error!(key = %key.escape_ascii(), %error, "value lost with a damaged record");
                    scrubbed.lost += 1;
                }
            }
            if waiting_bytes >= MOVE_BATCH_BYTES {
                self.move_edits(std::mem::take(&mut waiting))?;
                waiting_bytes = 0;
            }
            Ok(())
        })?;
        self.move_edits(waiting)?;
        // The recovered data must be durable before the holes are recorded as harmless.
        self.appender.wait_durable(self.appender.end())?;
        if scrubbed.lost == 0 { self.record_harmless_holes(holes) } else { Ok(()) }
    }

    /// Returns the edit that restores the current entry of `key` and the location of its record. A chunk is
    /// stored again at once, and the result is `None`.
    fn current(&self, key: &[u8]) -> Result<Option<(RecordLocation, OwnedEdit)>> {
        let Some(slot) = self.slot(key)? else { return Ok(Some((NOWHERE, (key.to_vec(), None)))) };
        let place = match Slot::decode(&slot)? {
            Slot::Chunk(location) => {
                let id = slot::chunk_of(key)?;
                self.read_chunk(&id, location)?;
                return self.store_again(&id, location).map(|()| None);
            }
            Slot::Pointer(location) => location,
            Slot::Inline(_) | Slot::Sealed(_) => NOWHERE,
        };
        Ok(Some((place, (key.to_vec(), self.value(key)?))))
    }

    /// Calls `visit` for each key whose slots in the current index and in `fresh` differ.
    fn each_difference(&self, fresh: &Index, mut visit: impl FnMut(Vec<u8>) -> Result<()>) -> Result<()> {
        let mut others = fresh.range(Bound::Unbounded, &[]).peekable();
        self.each_slot(&[], |key, slot| {
            while let Some(other) =
                others.next_if(|other: &Result<KeyValue>| other.as_ref().is_ok_and(|other| other.0 < key))
            {
                visit(other?.0)?;
            }
            let other = others
                .next_if(|other: &Result<KeyValue>| other.as_ref().map_or(true, |other| other.0 == key))
                .transpose()?;
            if other.is_none_or(|(_, other)| other != slot) { visit(key) } else { Ok(()) }
        })?;
        others.try_for_each(|other| visit(other?.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_golden() {
        let hole = LogPosition::new(2, 64)..LogPosition::new(2, 0x0105);
        assert_eq!(key(&hole), *b"h\0\0\0\x02\0\0\0\x40\0\0\0\x02\0\0\x01\x05");
    }
}
