//! Positions in the log.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A byte position in the log: segment number and offset. Later bytes have greater positions.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub(crate) struct LogPosition(pub u64);

impl LogPosition {
    /// Greater than every position in the log.
    pub(crate) const MAX: LogPosition = LogPosition(u64::MAX);

    /// Returns the position of byte `offset` in segment `segment`.
    pub(crate) fn new(segment: u32, offset: u32) -> Self {
        Self(u64::from(segment) << 32 | u64::from(offset))
    }

    /// Returns the segment number.
    pub(crate) fn segment(self) -> u32 {
        (self.0 >> 32) as u32
    }

    /// Returns the offset in the segment.
    pub(crate) fn offset(self) -> u32 {
        self.0 as u32
    }
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08}:{}", self.segment(), self.offset())
    }
}
