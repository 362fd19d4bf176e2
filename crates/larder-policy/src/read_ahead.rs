//! Decides how far to read ahead: a sequential reader gets a growing window, random access
//! gets none.

use std::ops::Range;

/// Minimum window size. Anything smaller is not worth a request.
const MIN_WINDOW_BYTES: u64 = 256 << 10;
/// Maximum window size.
const MAX_WINDOW_BYTES: u64 = 8 << 20;
/// A read that starts within this distance of the previous reads still counts as sequential,
/// because the kernel may issue reads out of order.
const SLACK_BYTES: u64 = 2 << 20;

/// The access pattern of one reader.
#[derive(Clone, Debug, Default)]
pub struct ReadAhead {
    /// The end of the furthest read.
    read_end: u64,
    /// Bytes read sequentially.
    sequential_bytes: u64,
    /// The end of the range requested so far.
    requested_end: u64,
}

impl ReadAhead {
    /// Records a read of `range` in a file of `size_bytes`. Returns the range to read ahead,
    /// if any.
    ///
    /// The window is half as long as the sequential run so far, up to 8 MiB, so reading only the
    /// start of a file transfers at most 50% more than was read. The next window is requested when
    /// half of the current one has been read.
    pub fn read(&mut self, range: &Range<u64>, size_bytes: u64) -> Option<Range<u64>> {
        if range.start.abs_diff(self.read_end) > SLACK_BYTES {
            *self = Self {
                read_end: range.end,
                sequential_bytes: 0,
                requested_end: range.end,
            };
            return None;
        }
        self.sequential_bytes += range.end.saturating_sub(range.start);
        self.read_end = self.read_end.max(range.end);
        let window = (self.sequential_bytes / 2).min(MAX_WINDOW_BYTES);
        let from = self.requested_end.max(self.read_end);
        let to = self.read_end.saturating_add(window).min(size_bytes);
        let unread_bytes = from - self.read_end;
        if window < MIN_WINDOW_BYTES || from >= to || unread_bytes > window / 2 {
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
    fn window_stays_ahead_and_requests_nothing_twice() {
        let mut ahead = ReadAhead::default();
        let mut requested = 0;
        for offset in (0..SIZE).step_by(STEP as usize) {
            if offset > 2 << 20 {
                assert!(
                    requested >= (offset + STEP).min(SIZE),
                    "offset {offset} was not read ahead"
                );
            }
            if let Some(range) = ahead.read(&(offset..offset + STEP), SIZE) {
                assert!(
                    range.start >= requested && range.end <= SIZE,
                    "{range:?} after {requested}"
                );
                assert!(range.end <= offset + STEP + MAX_WINDOW_BYTES);
                requested = range.end;
            }
        }
        assert_eq!(requested, SIZE);
    }

    #[test]
    fn window_is_half_the_sequential_run() {
        let mut ahead = ReadAhead::default();
        let requested = (0..1 << 20)
            .step_by(STEP as usize)
            .filter_map(|offset| ahead.read(&(offset..offset + STEP), SIZE));
        let end = requested.last().expect("a window was requested").end;
        assert_eq!(end, 3 << 19, "reading 1 MiB requests half as much again");
    }

    #[test]
    fn random_reads_get_no_read_ahead() {
        let mut ahead = ReadAhead::default();
        for i in 1..1000 {
            let offset = (i * 7_919 * STEP) % (SIZE - STEP);
            assert_eq!(ahead.read(&(offset..offset + STEP), SIZE), None, "{offset}");
        }
        // Read-ahead resumes as soon as the reader stops seeking.
        let has_resumed = (0..16).any(|i| ahead.read(&(i * STEP..(i + 1) * STEP), SIZE).is_some());
        assert!(has_resumed);
    }

    #[test]
    fn skipped_bytes_do_not_count_as_read() {
        let mut ahead = ReadAhead::default();
        for offset in [0, 1 << 20, 2 << 20] {
            assert_eq!(ahead.read(&(offset..offset + 4096), SIZE), None);
        }
    }

    #[test]
    fn reads_slightly_out_of_order_count_as_sequential() {
        let mut ahead = ReadAhead::default();
        let offsets = (0..64u64).map(|i| (i ^ 1) * STEP);
        assert!(
            offsets
                .filter_map(|offset| ahead.read(&(offset..offset + STEP), SIZE))
                .count()
                > 2
        );
    }
}
