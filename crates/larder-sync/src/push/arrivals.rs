//! Open and claimed entries, for people: remembers when they arrived, because the outbox stores no times. The
//! times are only shown, as the age in `PushStatus`. They decide nothing.

use std::collections::VecDeque;
use std::time::Instant;

/// Maximum number of remembered times. Beyond it, entries that arrived one after the other share the time of
/// the first, so the later one seems older by up to a few percent of the age of the whole outbox.
const TIMES_MAX: usize = 64;

/// Arrival times of entries, by their numbers.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    /// The arrival of the first entry that is not in `times` yet.
    first_new: Option<Instant>,
    /// Entries below the number, from the number before on, arrived at this time or later.
    times: VecDeque<(u64, Instant)>,
}

impl Arrivals {
    /// Records that an entry arrived at `now`.
    pub(super) fn add(&mut self, now: Instant) {
        self.first_new.get_or_insert(now);
    }

    /// Records that the next entry will have the number `next`. An entry that was there before the process
    /// started counts from `now` on.
    pub(super) fn number(&mut self, next: u64, now: Instant) {
        let at = self.first_new.take().unwrap_or(now);
        if self.times.back().is_some_and(|(last, _)| *last >= next) {
            return;
        }
        if self.times.len() == TIMES_MAX {
            self.join_closest(at);
        }
        self.times.push_back((next, at));
    }

    /// Joins the two neighbours that cover the shortest time. Entries of the last one arrived before `end`.
    fn join_closest(&mut self, end: Instant) {
        let start = |index: usize| self.times.get(index).map_or(end, |(_, at)| *at);
        if let Some(index) = (0..self.times.len() - 1)
            .min_by_key(|index: &usize| start(index + 2).saturating_duration_since(start(*index)))
            && let Some((next, _)) = self.times.remove(index + 1)
        {
            self.times[index].0 = next;
        }
    }

    /// Returns when entry `oldest` arrived, or a little earlier, and forgets the entries before it.
    pub(super) fn get(&mut self, oldest: u64) -> Option<Instant> {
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
    fn an_entry_keeps_its_time_while_others_come_and_go() {
        let start = Instant::now();
        let mut arrivals = Arrivals::default();
        let at = |s| start + Duration::from_secs(s);
        assert_eq!(arrivals.get(0), None);
        arrivals.number(3, at(0));
        arrivals.add(at(5));
        arrivals.add(at(6));
        arrivals.number(5, at(9));
        arrivals.number(5, at(20));
        assert_eq!((arrivals.get(0), arrivals.get(2)), (Some(at(0)), Some(at(0))), "from before the start");
        assert_eq!((arrivals.get(3), arrivals.get(4)), (Some(at(5)), Some(at(5))));
        assert_eq!(arrivals.get(5), None);
    }

    #[test]
    fn ages_stay_close_in_a_long_outbox() {
        let start = Instant::now();
        let mut arrivals = Arrivals::default();
        let at = |s| start + Duration::from_secs(s);
        (0..10_000).for_each(|s| arrivals.number(s + 1, at(s)));
        assert!(arrivals.times.len() <= TIMES_MAX);
        for oldest in [0, 1000, 5000, 9999] {
            let off = at(oldest).duration_since(arrivals.get(oldest).expect("the time is known"));
            assert!(off <= Duration::from_secs(10_000 / 16), "entry {oldest} is off by {off:?}");
        }
    }
}
