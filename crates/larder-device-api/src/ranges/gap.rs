//! Grants ranges of ids that a wrong clock skipped.
//!
//! Ranges are granted by time and in sequence. A clock that was once years ahead left few ranges after the
//! last one and millions of unused ones before it. These are granted by time too, in a sequence of their own.
//!
//! See `docs/decisions/0376-id-ranges-follow-a-clock-that-is-ahead.md`.

use super::range_in;
use larder_core::{Error, NodeId, RANGE_BITS, Result};
use larder_drive::Drive;
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{RawTable, records};
use std::collections::BTreeSet;
use std::ops::Range;

/// The least number of consecutive unused ranges that counts as skipped: two years' worth. Devices of one
/// user receive at most 64 an hour.
const SKIPPED_MIN: u32 = 1 << 20;
/// Unused ranges next to a used one that are never granted: 48 days' worth. A device may have been granted
/// one of them without having sent anything yet.
const MARGIN: u32 = 1 << 16;
/// The most used ranges to examine.
const LOOKED_AT_MAX: usize = 1 << 16;

/// A stretch of ranges that were never granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Gap {
    /// The next range to grant.
    pub(crate) next: u32,
    /// The first range after the stretch.
    end: u32,
}

impl Gap {
    /// Returns the stretch that contains the next range to grant. `unused` begins at the first range that may
    /// be granted, and ends at the last one of the regular sequence. Returns `None` if nothing was skipped in
    /// it. `record` is the stored stretch.
    ///
    /// # Errors
    /// `Corrupt` if the record is damaged; errors from the catalog.
    pub(crate) fn find(drive: &Drive, record: Option<&[u8]>, unused: Range<u32>) -> Result<Option<Self>> {
        let Range { start: due, end: last } = unused;
        if last.saturating_sub(due) < SKIPPED_MIN {
            return Ok(None);
        }
        let mut from = due;
        if let Some(kept) = record.map(Self::decode).transpose()? {
            let mut next = kept.next.max(due);
            while next < kept.end && range_with_nodes(drive, next)? == Some(next) {
                next += 1;
            }
            if next < kept.end {
                return Ok(Some(Self { next, ..kept }));
            }
            // Nothing else records which ranges of the old stretch were granted.
            from = from.max(kept.end);
        }
        Ok(in_use(drive, from..last)?.and_then(|in_use| first_gap(from, in_use)))
    }

    /// Encodes the stretch that remains after the next range was granted.
    pub(crate) fn encode_rest(self) -> Vec<u8> {
        format!("{} {}", self.next + 1, self.end).into_bytes()
    }

    fn decode(record: &[u8]) -> Result<Self> {
        let parts = std::str::from_utf8(record).ok().and_then(|text| text.split_once(' '));
        let numbers = parts.and_then(|(next, end)| Some((next.parse().ok()?, end.parse().ok()?)));
        let (next, end) = numbers.ok_or_else(|| Error::corrupt("damaged record of skipped id ranges"))?;
        Ok(Self { next, end })
    }
}

/// Returns the first stretch of skipped ranges between `from` and the ranges in use.
fn first_gap(from: u32, in_use: BTreeSet<u32>) -> Option<Gap> {
    let mut before = from;
    for range in in_use {
        if range.saturating_sub(before) >= SKIPPED_MIN {
            return Some(Gap { next: before + MARGIN, end: range - MARGIN });
        }
        before = before.max(range);
    }
    None
}

/// Returns the ranges in `span`, its end included, that a node or a device uses, or `None` if there are too
/// many to examine.
fn in_use(drive: &Drive, span: Range<u32>) -> Result<Option<BTreeSet<u32>>> {
    let Range { start: from, end: last } = span;
    let mut in_use = BTreeSet::from([last]);
    let of_devices = settings::range_of("");
    for record in records(drive.catalog(), RawTable::Settings) {
        let (key, value) = record?;
        if key.starts_with(&of_devices) {
            in_use.insert(range_in(Some(&value))?);
        }
    }
    let mut at = from;
    while let Some(range) = range_with_nodes(drive, at)?.filter(|range| *range < last) {
        if in_use.len() >= LOOKED_AT_MAX {
            return Ok(None);
        }
        in_use.insert(range);
        at = range + 1;
    }
    Ok(Some(in_use))
}

/// Returns the first range, starting at `from`, that contains a node's id.
///
/// # Errors
/// `Corrupt` for damaged data; errors from the catalog.
pub(crate) fn range_with_nodes(drive: &Drive, from: u32) -> Result<Option<u32>> {
    let found = drive.catalog().first_node_from(NodeId(u64::from(from) << RANGE_BITS))?;
    // The range is the upper 24 bits of an id.
    Ok(found.map(|id| (id.0 >> RANGE_BITS) as u32))
}
