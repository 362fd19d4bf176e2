//! Runs random histories in which all features meet, and checks that nothing vanishes or leaks.
//!
//! Two users work through WebDAV, mounts and synced folders, against a real server in the same
//! process. One step runs at a time, on a virtual clock. [`operation`] lists what can happen, and
//! [`oracle::Invariant`] lists what must hold. Lost messages and failing disks are left to the
//! simulation in `larder-sync`.
//!
//! `LARDER_TEST_SEED` is the seed of the first history. A run continues after a failure, shrinks
//! the history, and prints it as a story. In a story, `#7` is both a step and the content that this
//! step wrote. [`world::FIRST_FILES`] are `#1` to `#4`.

mod clock;
mod device;
mod disk;
mod files;
mod folder;
mod generator;
mod http;
mod known_faults;
mod laptop;
mod operation;
mod oracle;
mod phone;
mod privacy_stories;
mod replica;
mod server;
mod sharing_table;
mod slow_line;
mod stories;
mod tree;
mod world;

use generator::Generator;
use operation::Step;
use oracle::{Checked, Excused, Invariant, Tally, Violation};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use tree::Tree;
use world::World;

/// The number of histories in `cargo test`.
const QUICK_HISTORIES: u64 = 20;
/// The number of histories in each half of the full run. Two processes can run a half each.
const HISTORIES_PER_HALF: u64 = 500;

/// A run continues for up to this many histories until it has made every check.
const MAX_EXTRA_HISTORIES: u64 = 500;

/// A run stops after this many failures that are not known faults.
const MAX_FAILURES: usize = 10;

/// The number of different values of [`operation::Operation::kind`].
const OPERATION_KINDS: usize = 63;

#[derive(Debug, PartialEq, Eq)]
struct History {
    /// The steps that ran, and whether each had an effect.
    steps: Vec<(Step, bool)>,
    outcome: Checked<Tree>,
    tally: Tally,
}

impl History {
    fn run(mut next_step: impl FnMut(&World) -> Option<Step>) -> Self {
        let mut steps = Vec::new();
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            let mut world = World::new()?;
            while let Some(step) = next_step(&world) {
                // The step is recorded first, because it may fail or panic.
                let index = steps.len();
                steps.push((step.clone(), true));
                steps[index].1 = world.run(&step)?;
            }
            world.finish()
        }));

        let outcome = outcome.unwrap_or_else(|_| {
            Err(Violation {
                invariant: Invariant::NoUnexpectedErrors,
                details: "a panic".to_owned(),
            })
        });
        let tally = Tally::take();
        Self {
            steps,
            outcome,
            tally,
        }
    }

    fn random(seed: u64) -> Self {
        let mut generator = Generator::new(seed);
        Self::run(|world| generator.next_step(world))
    }

    fn violated_invariant(&self) -> Option<Invariant> {
        Some(self.outcome.as_ref().err()?.invariant)
    }

    /// Removes steps for as long as the history violates the same invariant.
    fn shrink(mut self) -> Self {
        for length in [4, 1, 1] {
            let mut end = self.steps.len();
            while end > 0 {
                let start = end.saturating_sub(length);
                let mut rest = self.steps[..start].iter().chain(&self.steps[end..]);
                let shorter = Self::run(|_| rest.next().map(|(step, _)| step.clone()));
                if shorter.violated_invariant() == self.violated_invariant() {
                    self = shorter;
                }
                end = start.min(self.steps.len());
            }
        }
        self
    }

    fn print_story(&self) {
        for (step, had_effect) in &self.steps {
            let remark = if *had_effect {
                ""
            } else {
                " (no visible effect)"
            };
            println!("  {step}{remark}");
        }
        for Excused {
            excuse,
            path,
            content,
            ..
        } in &self.tally.excused
        {
            match content {
                Some(content) => println!("  excused as {excuse:?}: {content:?} in {path}"),
                None => println!("  excused as {excuse:?}: {path}"),
            }
        }
        if let Err(Violation { details, .. }) = &self.outcome {
            println!("  => {details}");
        }
    }
}

/// Runs at least `count` histories, and returns the number of kinds of operations with an effect.
fn run_histories(first_seed: u64, count: u64) -> usize {
    let mut tally = Tally::default();
    let mut effects: BTreeMap<String, u64> = BTreeMap::new();
    let mut known: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    let mut failures = Vec::new();
    let end = first_seed + count;
    for seed in first_seed..end + MAX_EXTRA_HISTORIES {
        if failures.len() == MAX_FAILURES || (seed >= end && tally.unchecked().is_empty()) {
            break;
        }

        let mut history = History::random(seed);
        tally.add(std::mem::take(&mut history.tally));
        for (step, _) in history.steps.iter().filter(|(_, had_effect)| *had_effect) {
            *effects.entry(step.operation.kind()).or_default() += 1;
        }

        let Some(invariant) = history.violated_invariant() else {
            continue;
        };
        let story = history.shrink();
        if let Some(fault) = known_faults::recognize(&story) {
            known.entry(fault).or_default().push(seed);
        } else {
            println!("LARDER_TEST_SEED={seed} violates {invariant:?}:");
            story.print_story();
            failures.push(seed);
        }
    }

    tally.print();
    println!("steps that had an effect: {effects:?}");
    println!("seeds that met a known fault: {known:?}");
    assert!(failures.is_empty(), "failing seeds: {failures:?}");
    assert_eq!(tally.unchecked(), [], "some checks never ran");
    effects.len()
}

fn run_half(half: u64) {
    let count = larder_testkit::scaled(HISTORIES_PER_HALF);
    let kinds = run_histories(larder_testkit::seed() + half * count, count);
    assert_eq!(
        kinds, OPERATION_KINDS,
        "some operations never had an effect"
    );
}

#[test]
fn nothing_vanishes_and_nothing_leaks() {
    run_histories(larder_testkit::seed(), QUICK_HISTORIES);
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn many_histories_first_half() {
    run_half(0);
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn many_histories_second_half() {
    run_half(1);
}

#[test]
fn each_seed_gives_one_history() {
    for seed in 0..larder_testkit::rounds(20) {
        assert_eq!(History::random(seed), History::random(seed), "seed {seed}");
    }
}
