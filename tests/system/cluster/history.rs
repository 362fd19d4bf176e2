//! Checks whether the calls on one register are linearizable, that is, whether each call can take
//! effect atomically at some point between its start and its end. No two calls may write the same
//! value.
//!
//! Sources: Wing, Gong, "Testing and verifying concurrent objects", 1993; Lowe, "Testing for
//! linearizability", 2017, which adds memoization of visited search states.

use std::collections::HashSet;

/// The value of a register before the first write.
pub const EMPTY: u64 = 0;

/// What a call did or attempted.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Effect {
    Read(u64),
    Write(u64),
    /// A compare-and-swap, which writes only if the register has the value `old`.
    Swap {
        old: u64,
        new: u64,
    },
}

impl Effect {
    /// Returns the value that the register must have before the call.
    fn value_before(self) -> Option<u64> {
        match self {
            Effect::Read(old) | Effect::Swap { old, .. } => Some(old),
            Effect::Write(_) => None,
        }
    }

    /// Returns the value that the register has afterwards.
    fn value_after(self) -> u64 {
        let (Effect::Read(value) | Effect::Write(value) | Effect::Swap { new: value, .. }) = self;
        value
    }
}

/// A client's call. Times are in microseconds, on a shared clock.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Call {
    /// Names the client in a report.
    pub client: &'static str,
    pub effect: Effect,
    pub start_us: u64,
    /// `None` if the outcome of a write is unknown: it takes effect at any later time, or never.
    pub end_us: Option<u64>,
}

/// A state of the search: the calls before `next` have taken effect, except those in `candidates`.
#[derive(Clone, PartialEq, Eq, Hash)]
struct State {
    next: usize,
    candidates: Vec<usize>,
    value: u64,
}

/// Searches for an order of `calls` in which every call sees the value that it requires.
///
/// # Errors
/// The last calls of the longest valid order, and the pending calls that cannot follow them.
pub fn check(calls: &[Call]) -> Result<(), Vec<Call>> {
    // A write with an unknown outcome can be ignored if no call observed its value.
    let needed: HashSet<u64> = calls
        .iter()
        .filter_map(|call| call.effect.value_before())
        .collect();
    let mut calls = calls.to_vec();
    calls.retain(|call| call.end_us.is_some() || needed.contains(&call.effect.value_after()));
    calls.sort_by_key(|call| call.start_us);

    let mut furthest = State {
        next: 0,
        candidates: Vec::new(),
        value: EMPTY,
    };
    let mut pending = vec![furthest.clone()];
    let mut visited = HashSet::new();
    while let Some(mut state) = pending.pop() {
        state.add_candidates(&calls);
        if state
            .candidates
            .iter()
            .all(|index| calls[*index].end_us.is_none())
        {
            return Ok(());
        }
        for position in 0..state.candidates.len() {
            let effect = calls[state.candidates[position]].effect;
            if effect
                .value_before()
                .is_none_or(|needed| needed == state.value)
            {
                let mut after = State {
                    value: effect.value_after(),
                    ..state.clone()
                };
                after.candidates.remove(position);
                if visited.insert(after.clone()) {
                    pending.push(after);
                }
            }
        }
        if state.applied_count() >= furthest.applied_count() {
            furthest = state;
        }
    }
    let recent = furthest.next.saturating_sub(furthest.candidates.len() + 8)..furthest.next;
    let earlier = furthest
        .candidates
        .iter()
        .copied()
        .filter(|index| *index < recent.start);
    Err(earlier
        .chain(recent.clone())
        .map(|index| calls[index])
        .collect())
}

impl State {
    /// Adds to `candidates` every call that could take effect next, meaning that it starts before
    /// any call in `candidates` has ended.
    fn add_candidates(&mut self, calls: &[Call]) {
        while let Some(call) = calls.get(self.next) {
            let mut ends = self
                .candidates
                .iter()
                .filter_map(|index| calls[*index].end_us);
            if ends.any(|end_us| end_us < call.start_us) {
                return;
            }
            self.candidates.push(self.next);
            self.next += 1;
        }
    }

    fn applied_count(&self) -> usize {
        self.next - self.candidates.len()
    }
}

mod tests {
    use super::Effect::{Read, Swap, Write};
    use super::*;
    use larder_testkit::Random;

    /// The end time of a call with an unknown outcome.
    const NEVER: u64 = u64::MAX;

    fn history(calls: &[(Effect, u64, u64)]) -> Vec<Call> {
        let call = |&(effect, start_us, end_us): &(Effect, u64, u64)| Call {
            client: "",
            effect,
            start_us,
            end_us: (end_us != NEVER).then_some(end_us),
        };
        calls.iter().map(call).collect()
    }

    #[test]
    fn the_checker_rejects_known_anomalies() {
        let first = (Write(1), 1, 2);
        let swaps = [2, 3].map(|new| (Swap { old: 1, new }, 3, 9));
        let anomalies: [(&str, &[_]); 8] = [
            ("a lost write", &[first, (Read(EMPTY), 3, 4)]),
            ("a stale read", &[first, (Write(2), 3, 4), (Read(1), 5, 6)]),
            ("a value that no call wrote", &[first, (Read(7), 3, 4)]),
            (
                "a read of the future",
                &[(Read(1), 1, 2), (Write(1), 3, NEVER)],
            ),
            (
                "shown, then lost",
                &[
                    first,
                    (Write(2), 3, NEVER),
                    (Read(2), 4, 5),
                    (Read(1), 6, 7),
                ],
            ),
            ("two winners", &[first, swaps[0], swaps[1]]),
            (
                "a condition that was not met",
                &[first, (Write(4), 2, 2), (Read(4), 3, 3), (swaps[0].0, 4, 5)],
            ),
            (
                "applied twice",
                &[
                    (Write(1), 1, NEVER),
                    (Read(1), 2, 3),
                    (Write(2), 4, 5),
                    (Read(1), 6, 7),
                ],
            ),
        ];
        for (name, calls) in anomalies {
            assert!(check(&history(calls)).is_err(), "{name}");
        }
    }

    #[test]
    fn write_with_unknown_outcome_may_apply_late_or_never() {
        let unknown = [(Write(1), 1, NEVER), (Write(2), 2, 3), (Read(2), 4, 5)];
        for last in [Read(1), Read(2), Swap { old: 1, new: 3 }] {
            assert_eq!(
                check(&history(&[&unknown[..], &[(last, 6, 7)]].concat())),
                Ok(())
            );
        }
    }

    /// Tries all orders of all calls that may have taken effect.
    fn is_linearizable_brute_force(calls: &[Call], value: u64) -> bool {
        let can_be_first = |index: usize| {
            let Call {
                effect, start_us, ..
            } = calls[index];
            calls
                .iter()
                .all(|other| other.end_us.is_none_or(|end_us| end_us >= start_us))
                && effect.value_before().is_none_or(|needed| needed == value)
                && is_linearizable_brute_force(
                    &[&calls[..index], &calls[index + 1..]].concat(),
                    effect.value_after(),
                )
        };
        calls.iter().all(|call| call.end_us.is_none()) || (0..calls.len()).any(can_be_first)
    }

    #[test]
    fn checker_agrees_with_brute_force() {
        let mut random = Random::seeded();
        let mut accepted = 0;
        for _ in 0..5000 {
            let mut calls = Vec::new();
            let mut written = vec![EMPTY];
            for new in 1..=6 {
                let old = *random.choose(&written);
                let effect = *random.choose(&[Read(old), Write(new), Swap { old, new }]);
                let start_us = new + random.below(4);
                let is_unknown = effect != Read(old) && random.one_in(3);
                calls.push((
                    effect,
                    start_us,
                    if is_unknown {
                        NEVER
                    } else {
                        start_us + random.below(5)
                    },
                ));
                written.push(effect.value_after());
            }
            let calls = history(&calls);
            let is_accepted = check(&calls).is_ok();
            assert_eq!(
                is_accepted,
                is_linearizable_brute_force(&calls, EMPTY),
                "{calls:#?}"
            );
            accepted += u32::from(is_accepted);
        }
        assert!(
            (500..4500).contains(&accepted),
            "{accepted} histories are accepted"
        );
    }
}
