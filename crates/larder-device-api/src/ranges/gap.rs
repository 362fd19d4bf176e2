//! Reclaims ID ranges that were skipped because of a wrong clock.
//!
//! Ranges are granted in sequence, and the sequence advances with time. If the clock was once years
//! ahead, few ranges remain after the last granted one, and millions are unused before it. Those
//! unused ranges are granted in a separate sequence, which also advances with time.

use super::parse_range;
use larder_core::{Error, NodeId, RANGE_BITS, Result};
use larder_drive::Drive;
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{RawTable, records};
use std::collections::BTreeSet;
use std::ops::Range;

/// Minimum number of consecutive unused ranges that counts as a gap, which is two years' worth. One
/// user's devices receive at most 64 ranges per hour.
const MIN_GAP_RANGES: u32 = 1 << 20;
/// Number of unused ranges next to a used one that are never granted, which is 48 days' worth. A
/// device may have been granted one of them without having sent anything yet.
const MARGIN_RANGES: u32 = 1 << 16;
/// Maximum number of used ranges to examine.
const MAX_EXAMINED_RANGES: usize = 1 << 16;

/// A run of consecutive ranges that were never granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Gap {
    /// The next range to grant.
    pub(crate) next: u32,
    /// The first range after the gap.
    end: u32,
}

impl Gap {
    /// Returns the gap from which the next range should be granted, or `None` if no ranges were
    /// skipped.
    ///
    /// `span` runs from the lowest range that may be granted now to the last range granted by the
    /// regular sequence. `record` is the stored gap.
    ///
    /// # Errors
    /// `Corrupt` if the record is damaged, and catalog errors.
    pub(crate) fn find(
        drive: &Drive,
        record: Option<&[u8]>,
        span: Range<u32>,
    ) -> Result<Option<Self>> {
        let Range {
            start: lowest,
            end: last,
        } = span;
        if last.saturating_sub(lowest) < MIN_GAP_RANGES {
            return Ok(None);
        }

        let mut from = lowest;
        if let Some(record) = record {
            let stored = Self::decode(record)?;
            let mut next = stored.next.max(lowest);
            while next < stored.end && has_nodes(drive, next)? {
                next += 1;
            }
            if next < stored.end {
                return Ok(Some(Self { next, ..stored }));
            }
            // Never search the old gap again, because nothing else records which of its ranges were
            // granted.
            from = from.max(stored.end);
        }

        Ok(in_use(drive, from..last)?.and_then(|in_use| first_gap(from, in_use)))
    }

    /// Encodes the part of the gap that remains once its next range has been granted.
    pub(crate) fn encode_rest(self) -> Vec<u8> {
        format!("{} {}", self.next + 1, self.end).into_bytes()
    }

    fn decode(record: &[u8]) -> Result<Self> {
        let parts = std::str::from_utf8(record)
            .ok()
            .and_then(|text| text.split_once(' '));
        let numbers = parts.and_then(|(next, end)| Some((next.parse().ok()?, end.parse().ok()?)));
        let (next, end) =
            numbers.ok_or_else(|| Error::corrupt("damaged record of skipped id ranges"))?;
        Ok(Self { next, end })
    }
}

/// Returns the first run of at least [`MIN_GAP_RANGES`] unused ranges after `from`, less a margin
/// at each end.
fn first_gap(from: u32, in_use: BTreeSet<u32>) -> Option<Gap> {
    let mut previous = from;
    for range in in_use {
        if range.saturating_sub(previous) >= MIN_GAP_RANGES {
            return Some(Gap {
                next: previous + MARGIN_RANGES,
                end: range - MARGIN_RANGES,
            });
        }
        previous = previous.max(range);
    }
    None
}

/// Returns the ranges in `span`, including its end, that are used by a node or a device. Returns
/// `None` if there are too many to examine.
fn in_use(drive: &Drive, span: Range<u32>) -> Result<Option<BTreeSet<u32>>> {
    let Range {
        start: from,
        end: last,
    } = span;
    let mut in_use = BTreeSet::from([last]);
    let device_prefix = settings::device_range("");
    for record in records(drive.catalog(), RawTable::Settings) {
        let (key, value) = record?;
        if key.starts_with(&device_prefix) {
            in_use.insert(parse_range(Some(&value))?);
        }
    }

    let mut search_from = from;
    while let Some(range) = next_used_range(drive, search_from)?.filter(|range| *range < last) {
        if in_use.len() >= MAX_EXAMINED_RANGES {
            return Ok(None);
        }
        in_use.insert(range);
        search_from = range + 1;
    }
    Ok(Some(in_use))
}

/// Returns true if any node has an ID in `range`.
pub(crate) fn has_nodes(drive: &Drive, range: u32) -> Result<bool> {
    Ok(next_used_range(drive, range)? == Some(range))
}

/// Returns the first range at or after `from` that contains a node.
///
/// # Errors
/// `Corrupt` for damaged data, and catalog errors.
fn next_used_range(drive: &Drive, from: u32) -> Result<Option<u32>> {
    let found = drive
        .catalog()
        .first_node_from(NodeId(u64::from(from) << RANGE_BITS))?;
    // The range is the upper 24 bits of an id.
    Ok(found.map(|id| (id.0 >> RANGE_BITS) as u32))
}
