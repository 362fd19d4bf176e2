//! Holes: ranges of the log that are damaged or unreadable.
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

use super::replay::Hole;
use crate::kv::WriteBatch;
use crate::log::engine::Engine;
use larder_core::{Error, Result};

/// The first byte of the keys of holes.
const HOLE: u8 = b'h';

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
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::format::position::LogPosition;

    #[test]
    fn key_is_golden() {
        let hole = LogPosition::new(2, 64)..LogPosition::new(2, 0x0105);
        assert_eq!(key(&hole), *b"h\0\0\0\x02\0\0\0\x40\0\0\0\x02\0\0\x01\x05");
    }
}
