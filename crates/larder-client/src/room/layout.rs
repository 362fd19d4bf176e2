//! Maps offsets in a transfer's content, which is the concatenation of its files, to the individual
//! files.

use std::ops::Range;

/// The end offset of each file within the content, in bytes.
pub(super) struct Layout(Vec<u64>);

/// The portion of a file that overlaps a range of the content.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Span {
    /// The index of the file.
    pub(super) file: usize,
    /// The offset of the span within the file, in bytes.
    pub(super) offset: u64,
    /// The position of the span within the range.
    pub(super) bytes: Range<usize>,
}

impl Layout {
    /// Lays out files of these sizes. Returns `None` if their sum overflows.
    pub(super) fn new(sizes: impl Iterator<Item = u64>) -> Option<Self> {
        let mut ends: Vec<u64> = Vec::new();
        let mut end: u64 = 0;
        for size in sizes {
            end = end.checked_add(size)?;
            ends.push(end);
        }
        Some(Self(ends))
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.0.last().copied().unwrap_or(0)
    }

    /// Returns the start offset of the file with this index.
    pub(super) fn start(&self, file: usize) -> u64 {
        self.0[..file].last().copied().unwrap_or(0)
    }

    /// Returns the spans that make up the `length` bytes at `start`. Empty files have no spans.
    pub(super) fn spans(&self, start: u64, length: usize) -> impl Iterator<Item = Span> {
        let end = start + length as u64;
        let first_file = self.0.partition_point(|file_end| *file_end <= start);
        let spans = (first_file..self.0.len())
            .take_while(move |file| self.start(*file) < end)
            .map(move |file| {
                let from = self.start(file).max(start);
                let to = self.0[file].min(end);
                let bytes = (from - start) as usize..(to - start) as usize;
                Span {
                    file,
                    offset: from - self.start(file),
                    bytes,
                }
            });
        spans.filter(|span| !span.bytes.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_split_at_file_boundaries() {
        let layout = Layout::new([0, 5, 0, 2, 9].into_iter()).expect("the sum is small");
        let span = |file, offset, bytes| Span {
            file,
            offset,
            bytes,
        };
        let spans: Vec<Span> = layout.spans(3, 6).collect();
        assert_eq!(
            spans,
            [span(1, 3, 0..2), span(3, 0, 2..4), span(4, 0, 4..6)]
        );
        assert_eq!(layout.spans(5, 2).collect::<Vec<_>>(), [span(3, 0, 0..2)]);
        assert_eq!((layout.size_bytes(), layout.spans(16, 0).count()), (16, 0));
        assert!(Layout::new([u64::MAX, 1].into_iter()).is_none());
    }
}
