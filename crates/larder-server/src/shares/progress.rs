//! Tracks which bytes of a file one client has been sent, so that a used-up link finishes that
//! client's download without repeating it.

use http::header::{self, HeaderMap};
use std::ops::Range;

/// How many of the sent bytes may have been lost in the buffers of the network or a proxy.
const MAX_LOST_BYTES: u64 = 32 << 20;
/// An unfinished download may start over, until it has been sent this many times the file's size.
const MAX_ATTEMPTS: u64 = 2;
/// The maximum number of separate ranges. Beyond that, the first gap counts as sent.
const MAX_RANGES: usize = 64;

/// The progress of one client's download.
#[derive(Clone, Default)]
pub(super) struct Progress {
    /// The ranges that have been sent, in order and with gaps between them.
    ranges: Vec<Range<u64>>,
    /// All bytes that have been sent, including repetitions.
    sent_bytes: u64,
    /// The bytes that have been admitted as replacements for lost bytes.
    replaced_bytes: u64,
}

impl Progress {
    /// Records that `range` has been sent.
    pub(super) fn add(&mut self, mut range: Range<u64>) {
        self.sent_bytes = self.sent_bytes.saturating_add(range.end - range.start);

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

    /// Decides whether a used-up link may send `range`.
    ///
    /// An unfinished download gets any range, because media players jump back and forth. The server
    /// cannot know whether the last bytes of a finished download have arrived, so it sends a few
    /// again, but never so many that they would count as a download.
    pub(super) fn admit(&mut self, range: Range<u64>, size_bytes: u64) -> bool {
        let has_attempts_left = self.sent_bytes < size_bytes.saturating_mul(MAX_ATTEMPTS);
        if has_attempts_left && !self.is_complete(size_bytes) {
            return true;
        }

        let replaced_bytes = self.replaced_bytes + (range.end - range.start);
        let is_admitted = range.start > 0 && replaced_bytes <= MAX_LOST_BYTES.min(size_bytes / 2);
        if is_admitted {
            self.replaced_bytes = replaced_bytes;
        }
        is_admitted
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
    fn only_an_unfinished_download_gets_any_range() {
        for (sent, is_unfinished) in [
            (&[(0, 600), (0, 500)][..], true),
            (&[(0, 8), (990, 1000), (1, 700), (200, 900)], true),
            (&[(0, 1000)], false),
            (&[(500, 1000), (0, 200), (100, 500)], false),
            (&[(0, 999), (0, 999), (0, 2)], false),
        ] {
            for start in [0, 1, 500 * MIB] {
                assert_eq!(
                    after(sent).admit(start..SIZE, SIZE),
                    is_unfinished,
                    "{sent:?}"
                );
            }
        }
    }

    #[test]
    fn a_finished_download_gets_only_what_buffers_can_lose() {
        let mut progress = after(&[(0, 1000)]);
        let admitted = (0..10).filter(|_| progress.admit(990 * MIB..SIZE, SIZE));
        assert_eq!(admitted.count(), 3);
    }

    #[test]
    fn scattered_ranges_need_bounded_memory() {
        let sent: Vec<_> = (0..500).map(|index| (2 * index, 2 * index + 1)).collect();
        assert_eq!(after(&sent).ranges.len(), MAX_RANGES);
    }
}
