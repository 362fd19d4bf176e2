//! Adaptive readahead: a sequential reader gets a growing window, random access gets none.

use std::ops::Range;

/// The smallest window. Less is not worth a request.
const WINDOW_MIN_BYTES: u64 = 256 << 10;
/// The largest window.
const WINDOW_MAX_BYTES: u64 = 8 << 20;
/// Reads that start this close to the end of the previous ones still count as sequential, because a
/// kernel requests parts out of order.
const SLACK_BYTES: u64 = 2 << 20;

/// The access pattern of one reader.
#[derive(Clone, Debug, Default)]
pub struct ReadAhead {
    /// The end of the furthest read.
    read_end: u64,
    /// Bytes read sequentially.
    run_bytes: u64,
    /// The end of the requested range.
    requested_end: u64,
}

impl ReadAhead {
    /// Records a read of `range` in a file of `size_bytes`. Returns the range to prefetch after it, if any.
    ///
    /// The window is half as long as the sequential run so far, up to 8 MiB, so reading only the
    /// head of a file transfers at most half as much again. The next window is requested when half
    /// of the current one has been read.
    pub fn read(&mut self, range: &Range<u64>, size_bytes: u64) -> Option<Range<u64>> {
        if range.start.abs_diff(self.read_end) > SLACK_BYTES {
            *self = Self { read_end: range.end, run_bytes: 0, requested_end: range.end };
            return None;
        }
        self.run_bytes += range.end.saturating_sub(self.read_end);
        self.read_end = self.read_end.max(range.end);
        let window = (self.run_bytes / 2).min(WINDOW_MAX_BYTES);
        let from = self.requested_end.max(self.read_end);
        let to = self.read_end.saturating_add(window).min(size_bytes);
        if window < WINDOW_MIN_BYTES || from >= to || from - self.read_end > window / 2 {
            return None;
        }
        self.requested_end = to;
        Some(from..to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 1 << 30;
    const STEP: u64 = 128 << 10;

    #[test]
    fn prefetch_stays_ahead_and_requests_nothing_twice() {
        let mut ahead = ReadAhead::default();
        let mut asked = 0;
        for at in (0..SIZE).step_by(STEP as usize) {
            if at > 2 << 20 {
                assert!(asked >= (at + STEP).min(SIZE), "offset {at} was not prefetched");
            }
            if let Some(range) = ahead.read(&(at..at + STEP), SIZE) {
                assert!(range.start >= asked && range.end <= SIZE, "{range:?} after {asked}");
                assert!(range.end <= at + STEP + WINDOW_MAX_BYTES);
                asked = range.end;
            }
        }
        assert_eq!(asked, SIZE);
    }

    #[test]
    fn the_window_is_half_of_what_was_read_sequentially() {
        let mut ahead = ReadAhead::default();
        let asked = (0..1 << 20).step_by(STEP as usize).filter_map(|at| ahead.read(&(at..at + STEP), SIZE));
        let end = asked.last().expect("a window was requested").end;
        assert_eq!(end, 3 << 19, "reading 1 MiB prefetches half as much again");
    }

    #[test]
    fn random_reads_get_no_prefetch() {
        let mut ahead = ReadAhead::default();
        for i in 1..1000 {
            let at = (i * 7_919 * STEP) % (SIZE - STEP);
            assert_eq!(ahead.read(&(at..at + STEP), SIZE), None, "{at}");
        }
        // It is sequential again as soon as it stops jumping.
        let found = (0..16).any(|i| ahead.read(&(i * STEP..(i + 1) * STEP), SIZE).is_some());
        assert!(found);
    }

    #[test]
    fn reads_slightly_out_of_order_count_as_sequential() {
        let mut ahead = ReadAhead::default();
        let parts = (0..64u64).map(|i| (i ^ 1) * STEP);
        assert!(parts.filter_map(|at| ahead.read(&(at..at + STEP), SIZE)).count() > 2);
    }
}
