//! Tracks when outbox entries were queued, since the outbox stores no times. The times are only
//! used to display an age in `PushStatus`, and never affect behavior.

use std::collections::VecDeque;
use std::time::Instant;

/// Maximum number of times tracked. Beyond this, consecutive entries share the time of the first,
/// so an entry may appear older by up to a few percent of the age of the whole outbox.
const MAX_RANGES: usize = 64;

/// Arrival times of entries, by their numbers.
#[derive(Debug, Default)]
pub(super) struct QueueTimes {
    /// The arrival of the first entry that is not in `times` yet.
    first_new: Option<Instant>,
    /// Ranges of entries, each with its exclusive end and its earliest arrival. `[(5, a), (9, b)]`
    /// means that the entries below 5 arrived at or after `a`, and entries 5 to 8 at or after `b`.
    times: VecDeque<(u64, Instant)>,
}

impl QueueTimes {
    /// Records that an entry arrived at `now`.
    pub(super) fn add(&mut self, now: Instant) {
        self.first_new.get_or_insert(now);
    }

    /// Records that the next entry will have the number `next`. Entries that predate this process
    /// count as having arrived at `now`.
    pub(super) fn record_next_number(&mut self, next: u64, now: Instant) {
        let at = self.first_new.take().unwrap_or(now);
        if self.times.back().is_some_and(|(last, _)| *last >= next) {
            return;
        }
        if self.times.len() == MAX_RANGES {
            self.merge_closest(at);
        }
        self.times.push_back((next, at));
    }

    /// Merges the two adjacent ranges that together span the shortest time. `end` is the end of the
    /// last range.
    fn merge_closest(&mut self, end: Instant) {
        let start = |index: usize| self.times.get(index).map_or(end, |(_, at)| *at);
        let merged_span = |index: &usize| start(index + 2).saturating_duration_since(start(*index));
        let closest = (0..self.times.len() - 1).min_by_key(merged_span);

        // The merged range keeps the time of the first range, and ends where the second ends.
        if let Some(index) = closest
            && let Some((next, _)) = self.times.remove(index + 1)
        {
            self.times[index].0 = next;
        }
    }

    /// Returns when entry `oldest` arrived, or a little earlier, and forgets the entries before it.
    pub(super) fn arrival_time(&mut self, oldest: u64) -> Option<Instant> {
        while self.times.front().is_some_and(|(next, _)| *next <= oldest) {
            self.times.pop_front();
        }
        self.times.front().map(|(_, at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn entry_keeps_its_queue_time_as_the_outbox_changes() {
        let start = Instant::now();
        let mut arrivals = QueueTimes::default();
        let at = |s| start + Duration::from_secs(s);
        assert_eq!(arrivals.arrival_time(0), None);
        arrivals.record_next_number(3, at(0));
        arrivals.add(at(5));
        arrivals.add(at(6));
        arrivals.record_next_number(5, at(9));
        arrivals.record_next_number(5, at(20));
        assert_eq!(
            (arrivals.arrival_time(0), arrivals.arrival_time(2)),
            (Some(at(0)), Some(at(0))),
            "from before the start"
        );
        assert_eq!(
            (arrivals.arrival_time(3), arrivals.arrival_time(4)),
            (Some(at(5)), Some(at(5)))
        );
        assert_eq!(arrivals.arrival_time(5), None);
    }

    #[test]
    fn ages_stay_accurate_in_a_long_outbox() {
        let start = Instant::now();
        let mut arrivals = QueueTimes::default();
        let at = |s| start + Duration::from_secs(s);
        (0..10_000).for_each(|s| arrivals.record_next_number(s + 1, at(s)));
        assert!(arrivals.times.len() <= MAX_RANGES);
        for oldest in [0, 1000, 5000, 9999] {
            let error = at(oldest)
                .duration_since(arrivals.arrival_time(oldest).expect("the time is known"));
            assert!(
                error <= Duration::from_secs(10_000 / 16),
                "entry {oldest} is off by {error:?}"
            );
        }
    }
}
