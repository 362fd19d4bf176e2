//! Decides when to announce that a warning has begun or ended, so that a flapping warning does not
//! cause a flood of messages.
//!
//! The end of a warning is announced only after the warning has stayed away for a while. That wait
//! grows each time the warning returns, and is reset after a quiet day.

use crate::Tick;
use std::time::Duration;

/// How long a warning has to stay away before its end is announced for the first time.
const MIN_END_DELAY: Duration = Duration::from_secs(5 * 60);
/// The delay grows by this factor each time the warning returns.
const END_DELAY_FACTOR: u32 = 4;
/// The longest delay.
const MAX_END_DELAY: Duration = Duration::from_secs(12 * 3600);
/// A warning that returns after this long counts as a new one.
const RESET_AFTER: Duration = Duration::from_secs(24 * 3600);

/// A change to announce.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transition {
    /// The warning has begun.
    Began,
    /// The warning has ended.
    Ended,
}

/// The state of one warning.
#[derive(Clone, Debug)]
pub struct Debouncer {
    begin_delay: Duration,
    end_delay: Duration,
    /// True if the last announcement was [`Transition::Began`].
    is_announced: bool,
    /// Since when the observations have contradicted the last announcement.
    differs_since: Option<Tick>,
    /// When the last end was announced.
    ended_at: Option<Tick>,
}

impl Debouncer {
    /// Creates the state of a warning that is announced once it has lasted for `begin_delay`.
    pub fn new(begin_delay: Duration) -> Self {
        Self {
            begin_delay,
            end_delay: MIN_END_DELAY,
            is_announced: false,
            differs_since: None,
            ended_at: None,
        }
    }

    /// Records whether the warning applies now, and returns the change to announce, if any.
    pub fn observe(&mut self, applies: bool, now: Tick) -> Option<Transition> {
        if applies == self.is_announced {
            self.differs_since = None;
            return None;
        }

        let delay = if applies {
            self.begin_delay
        } else {
            self.end_delay
        };
        let differs_since = *self.differs_since.get_or_insert(now);
        if now.since(differs_since) < delay {
            return None;
        }

        self.is_announced = applies;
        self.differs_since = None;
        if !applies {
            self.ended_at = Some(now);
            return Some(Transition::Ended);
        }

        let has_returned = self
            .ended_at
            .is_some_and(|ended_at| now.since(ended_at) < RESET_AFTER);
        self.end_delay = if has_returned {
            MAX_END_DELAY.min(self.end_delay * END_DELAY_FACTOR)
        } else {
            MIN_END_DELAY
        };
        Some(Transition::Began)
    }
}

#[cfg(test)]
mod tests {
    use super::Transition::{Began, Ended};
    use super::*;

    const DAY: u64 = 24 * 60;

    /// Observes a warning once a minute for three days, and returns the announcements with their
    /// minutes.
    fn announcements(applies: impl Fn(u64) -> bool) -> Vec<(u64, Transition)> {
        let mut debouncer = Debouncer::new(Duration::from_secs(60));
        let mut announced = Vec::new();
        for minute in 0..3 * DAY {
            let now = Tick(0).after(Duration::from_secs(minute * 60));
            announced.extend(
                debouncer
                    .observe(applies(minute), now)
                    .map(|change| (minute, change)),
            );
        }
        announced
    }

    #[test]
    fn only_lasting_changes_are_announced() {
        assert_eq!(announcements(|minute| minute == 3), []);
        assert_eq!(
            announcements(|minute| minute < 30 && minute != 20),
            [(1, Began), (35, Ended)]
        );
    }

    #[test]
    fn a_flapping_warning_causes_few_messages_and_ends_eventually() {
        for period in 2..200 {
            let announced =
                announcements(|minute| minute < 2 * DAY && (minute / period).is_multiple_of(2));
            assert!(announced.len() <= 8, "{period}: {announced:?}");
            assert_eq!(announced.last().map(|(_, change)| *change), Some(Ended));
        }
    }

    #[test]
    fn the_delay_is_reset_after_a_quiet_day() {
        let starts = [0, 60, 2 * DAY];
        let announced = announcements(|minute| {
            starts
                .iter()
                .any(|start| (*start..start + 10).contains(&minute))
        });
        let minutes: Vec<u64> = announced.iter().map(|(minute, _)| *minute).collect();
        assert_eq!(minutes, [1, 15, 61, 90, 2 * DAY + 1, 2 * DAY + 15]);
    }
}
