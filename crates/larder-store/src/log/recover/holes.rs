//! Tracks holes, meaning damaged or unreadable ranges of the log. They are unrelated to the sparse
//! file holes that offloading makes.
//!
//! An index built from a log with holes may lack names and chunks, so garbage collection never
//! relies on it, and it never replaces a usable index. If the current index predates the damage, a
//! scrub compares it with the log and appends the missing edits again. Each hole is then recorded
//! as harmless under the following key, which is stored in the log itself:
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 1 | `h` |
//! | 1 | 8 | start of the hole: segment number and offset, big endian |
//! | 9 | 8 | end of the hole, in the same format |

use super::replay::Hole;
use crate::kv::WriteBatch;
use crate::log::engine::Engine;
use crate::log::slot::{self, QUARANTINED};
use larder_core::{Error, Result};

/// The first byte of the keys of holes.
const HOLE_PREFIX: u8 = b'h';

/// Returns the holes that have not been recorded as harmless. `has_key` checks whether the index
/// has a key.
pub(crate) fn unresolved(
    holes: Vec<Hole>,
    has_key: impl Fn(&[u8]) -> Result<bool>,
) -> Result<Vec<Hole>> {
    let mut unresolved = Vec::new();
    let mut last_error = None;
    for hole in holes {
        match has_key(&key(&hole)) {
            Ok(true) => {}
            Ok(false) => unresolved.push(hole),
            Err(error) => last_error = Some(error),
        }
    }

    match last_error {
        Some(error) => Err(error),
        None => Ok(unresolved),
    }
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
    [
        &[HOLE_PREFIX][..],
        &hole.start.0.to_be_bytes(),
        &hole.end.0.to_be_bytes(),
    ]
    .concat()
}

impl Engine {
    /// Checks that the index reflects every record that was ever in the log.
    ///
    /// # Errors
    /// `Corrupt` if it was built from a log with holes.
    pub(crate) fn check_complete(&self) -> Result<()> {
        let Some(holes) = &self.checkpointer.lock().log_gaps else {
            return Ok(());
        };
        Err(Error::corrupt(format!(
            "the log is damaged ({holes}) and the index is missing the damaged records: \
             files may be missing, and nothing is deleted"
        ))
        .with_hint(
            "connect the backup, if there is one, and run `larder admin scrub`; to give up those \
             records, run `larder admin rebuild --accept-loss`",
        ))
    }

    /// Checks that the index has not failed since it was built.
    ///
    /// # Errors
    /// `Unavailable` until it is rebuilt.
    pub(crate) fn check_index(&self) -> Result<()> {
        let is_lost = self.checkpointer.lock().index_lost;
        if is_lost {
            Err(Error::unavailable("the index is being rebuilt"))
        } else {
            Ok(())
        }
    }

    /// Returns true if `hole` has been recorded as harmless.
    pub(crate) fn is_known_hole(&self, hole: &Hole) -> Result<bool> {
        Ok(self.slot(&key(hole))?.is_some())
    }

    /// Returns true if nothing needs the damaged range `hole` any longer: its metadata has been
    /// appended again, and no quarantined chunk is waiting for the range to become readable.
    pub(crate) fn is_disposable(&self, hole: &Hole) -> Result<bool> {
        if !self.is_known_hole(hole)? {
            return Ok(false);
        }
        for key in self.keys(&[QUARANTINED], None, usize::MAX)? {
            let location = self.quarantined_at(&slot::parse_chunk_key(&key)?)?;
            if location.is_some_and(|location| hole.contains(&location.position)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Records in the log that `holes` caused no data loss.
    ///
    /// # Errors
    /// `NoSpace` and other disk errors.
    pub(crate) fn record_harmless_holes(&self, holes: &[Hole]) -> Result<()> {
        if holes.is_empty() {
            return Ok(());
        }
        let edits = holes
            .iter()
            .map(|hole| (key(hole), Some(Vec::new())))
            .collect();
        self.apply(WriteBatch {
            edits,
            changes: Vec::new(),
        })
        .map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::format::position::LogPosition;

    #[test]
    fn key_encoding_is_stable() {
        let hole = LogPosition::new(2, 64)..LogPosition::new(2, 0x0105);
        assert_eq!(key(&hole), *b"h\0\0\0\x02\0\0\0\x40\0\0\0\x02\0\0\x01\x05");
    }
}
