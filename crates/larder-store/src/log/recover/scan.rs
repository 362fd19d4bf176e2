//! Follows a replay through the log, to report its progress and to keep the disk reading ahead of
//! it.
//!
//! A replay needs only the header of each chunk, but a spinning disk may take a whole rotation for
//! each small read.
//!
//! SSDs are treated the same way, because USB bridges and virtual disks do not reliably report
//! whether they rotate.

use crate::log::backup_format::split;
use crate::log::format::position::LogPosition;
use crate::log::segments::Segments;
use larder_core::{Result, stop};
use std::collections::VecDeque;
use std::ops::Range;

/// The unit of progress and of read-ahead.
const STEP_BYTES: u32 = 1 << 20;
/// How many steps the disk reads ahead of a rebuild. They stay in the page cache until they are
/// replayed.
const READ_AHEAD_STEPS: usize = 32;
/// Linux shortens a read-ahead hint to the disk's largest request or its read-ahead size, which is
/// 128 KiB on many USB disks. Source: `force_page_cache_ra` in mm/readahead.c.
const MIN_HINT_BYTES: usize = 128 << 10;

/// One pass over a part of the log.
pub(super) struct Scan<'a> {
    segments: &'a Segments,
    is_rebuild: bool,
    /// The ends of the next steps.
    window: VecDeque<LogPosition>,
    /// The segment number and offsets of each step after those.
    remaining: Box<dyn Iterator<Item = (u32, Range<u32>)>>,
}

impl<'a> Scan<'a> {
    /// Starts a pass over `span` as a new phase of this thread's work. Only a rebuild reads ahead,
    /// because other replays are short on any disk, and faster on an SSD without it.
    pub(super) fn start(
        segments: &'a Segments,
        span: Range<LogPosition>,
        is_rebuild: bool,
    ) -> Self {
        // The replay itself reports a segment that cannot be opened.
        let ranges = segments.ranges(span).unwrap_or_default();
        let steps = ranges
            .iter()
            .map(|(_, range)| range.len().div_ceil(STEP_BYTES as usize))
            .sum();
        let phase = if is_rebuild {
            "Rebuilding the index"
        } else {
            "Replaying the log"
        };
        stop::start_phase(phase, steps);

        let remaining = ranges
            .into_iter()
            .flat_map(|(number, range)| split(range, STEP_BYTES).map(move |step| (number, step)));
        Self {
            segments,
            is_rebuild,
            window: VecDeque::new(),
            remaining: Box::new(remaining),
        }
    }

    /// Records that the replay has reached `position`.
    ///
    /// # Errors
    /// Same as [`stop::step`].
    pub(super) fn advance(&mut self, position: LogPosition) -> Result<()> {
        loop {
            while self.window.len() < READ_AHEAD_STEPS
                && let Some((number, step)) = self.remaining.next()
            {
                self.window.push_back(LogPosition::new(number, step.end));
                if self.is_rebuild {
                    self.read_ahead(number, step);
                }
            }
            if self.window.front().is_none_or(|end| position < *end) {
                return Ok(());
            }
            self.window.pop_front();
            stop::step()?;
        }
    }

    fn read_ahead(&self, number: u32, step: Range<u32>) {
        // Reading offloaded data would only fill the page cache with zeros.
        if let Ok(file) = self.segments.file(number)
            && !file.is_hole(step.start.into())
        {
            // The kernel may shorten a hint to `MIN_HINT_BYTES`, so repeat it from each such
            // offset. If the first hint covers the whole step, the others have no effect.
            let end = step.end;
            for start in step.step_by(MIN_HINT_BYTES) {
                file.read_ahead(start.into(), (end - start).into());
            }
        }
    }
}
