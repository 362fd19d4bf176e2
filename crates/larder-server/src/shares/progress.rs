//! Tracks which bytes of a file one recipient has been sent, so that a parcel ends with the last one.

use http::header::{self, HeaderMap};
use std::ops::Range;

/// The maximum number of separate ranges. Beyond that, the first gap counts as sent.
const MAX_RANGES: usize = 64;

/// The progress of one recipient's download.
#[derive(Default)]
pub(super) struct Progress {
    /// The ranges that have been sent, in order and with gaps between them.
    ranges: Vec<Range<u64>>,
}

impl Progress {
    /// Records that `range` has been sent.
    pub(super) fn add(&mut self, mut range: Range<u64>) {
        let first = self.ranges.partition_point(|sent| sent.end < range.start);
        let after = self.ranges.partition_point(|sent| sent.start <= range.end);
        for joined in self.ranges.drain(first..after) {
            range = range.start.min(joined.start)..range.end.max(joined.end);
        }
        self.ranges.insert(first, range);

        if self.ranges.len() > MAX_RANGES {
            self.ranges[0].end = self.ranges.remove(1).end;
        }
    }

    /// Returns true once every byte of a file of `size_bytes` has been sent.
    pub(super) fn is_complete(&self, size_bytes: u64) -> bool {
        let first = self.ranges.first();
        size_bytes == 0 || first.is_some_and(|sent| sent.start == 0 && sent.end >= size_bytes)
    }
}

/// Returns the part of a file of `size_bytes` that the response with these `headers` contains.
pub(super) fn sent_range(headers: &HeaderMap, size_bytes: u64) -> Range<u64> {
    let partial = headers.get(header::CONTENT_RANGE).and_then(|value| {
        let (range, _size) = value
            .to_str()
            .ok()?
            .strip_prefix("bytes ")?
            .split_once('/')?;
        let (first, last) = range.split_once('-')?;
        Some(first.parse().ok()?..last.parse::<u64>().ok()? + 1)
    });
    partial.unwrap_or(0..size_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const SIZE: u64 = 1000 * MIB;

    /// Returns the progress after the ranges from and to these mebibytes have been sent.
    fn after(sent: &[(u64, u64)]) -> Progress {
        let mut progress = Progress::default();
        for (start, end) in sent {
            progress.add(start * MIB..end * MIB);
        }
        progress
    }

    #[test]
    fn a_download_is_complete_once_every_byte_has_been_sent() {
        for (sent, is_complete) in [
            (&[(0, 600), (0, 500)][..], false),
            (&[(0, 8), (990, 1000), (1, 700), (200, 900)], false),
            (&[(0, 999), (0, 999), (0, 2)], false),
            (&[(0, 1000)], true),
            (&[(500, 1000), (0, 200), (100, 500)], true),
        ] {
            assert_eq!(after(sent).is_complete(SIZE), is_complete, "{sent:?}");
        }
    }

    #[test]
    fn scattered_ranges_need_bounded_memory() {
        let sent: Vec<_> = (0..500).map(|index| (2 * index, 2 * index + 1)).collect();
        assert_eq!(after(&sent).ranges.len(), MAX_RANGES);
    }
}
