//! Runs random histories in which all features meet, and checks that nothing vanishes or leaks.
//!
//! Two users work through WebDAV, mounts and synced folders, against a real server in the same
//! process. One step runs at a time, on a virtual clock. [`operation`] lists what can happen, and
//! [`oracle::Invariant`] lists what must hold. Lost messages and failing disks are left to the
//! simulation in `larder-sync`.
//!
//! `LARDER_TEST_SEED` is the seed of the first history. A run continues after a failure, shrinks
//! the first failures of each invariant, and prints them as stories. In a story, `#7` is both a
//! step and the content that this step wrote. [`world::FIRST_FILES`] are `#1` to `#4`.

mod clock;
mod device;
mod files;
mod folder;
mod generator;
mod laptop;
mod operation;
mod oracle;
mod phone;
mod replica;
mod server;
mod slow_line;
mod stories;
mod tree;
mod world;

use generator::Generator;
use operation::Step;
use oracle::{Checked, Invariant, Violation};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use tree::Tree;
use world::World;

const HISTORIES: u64 = 20;

/// A run continues for up to this many histories until every kind of operation has had an effect.
const MAX_EXTRA_HISTORIES: u64 = 500;

/// The number of failures of each invariant that are shrunk and printed.
const MAX_STORIES: usize = 3;

/// The number of different values of [`operation::Operation::kind`].
const OPERATION_KINDS: usize = 39;
/// The number of kinds that [`Generator::with_desktops`] adds.
const DESKTOP_KINDS: usize = 5;

#[derive(Debug, PartialEq, Eq)]
struct History {
    /// The steps that ran, and whether each had an effect.
    steps: Vec<(Step, bool)>,
    outcome: Checked<Tree>,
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

        let outcome = outcome
            .unwrap_or_else(|_| Invariant::NoUnexpectedErrors.violated("a panic".to_owned()));
        Self { steps, outcome }
    }

    fn random(mut generator: Generator) -> Self {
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
        if let Err(Violation { details, .. }) = &self.outcome {
            println!("  => {details}");
        }
    }
}

#[test]
fn nothing_vanishes_and_nothing_leaks() {
    run_histories(Generator::new, Some(OPERATION_KINDS));
}

#[test]
fn work_survives_the_trash_other_projects_and_new_addresses() {
    run_histories(
        Generator::with_desktops,
        Some(OPERATION_KINDS + DESKTOP_KINDS),
    );
}

#[test]
fn work_survives_being_sent_ahead_of_large_uploads() {
    run_histories(Generator::with_large_uploads, None);
}

/// Runs histories, and goes on until this many `kinds` of operations have had an effect.
fn run_histories(generator: fn(u64) -> Generator, kinds: Option<usize>) {
    let first = larder_testkit::seed();
    let mut effects: BTreeMap<String, u64> = BTreeMap::new();
    let mut failures: BTreeMap<Invariant, Vec<u64>> = BTreeMap::new();
    let end = first + larder_testkit::scaled(HISTORIES);
    for seed in first..end + MAX_EXTRA_HISTORIES {
        if seed >= end && kinds.is_none_or(|kinds| effects.len() >= kinds) {
            break;
        }

        let history = History::random(generator(seed));
        for (step, _) in history.steps.iter().filter(|(_, had_effect)| *had_effect) {
            *effects.entry(step.operation.kind()).or_default() += 1;
        }

        if let Some(invariant) = history.violated_invariant() {
            let seeds = failures.entry(invariant).or_default();
            seeds.push(seed);
            if seeds.len() <= MAX_STORIES {
                println!("LARDER_TEST_SEED={seed} violates {invariant:?}:");
                history.shrink().print_story();
            }
        }
    }

    println!("steps that had an effect: {effects:?}");
    assert!(failures.is_empty(), "failing seeds: {failures:?}");
    if let Some(kinds) = kinds {
        assert_eq!(effects.len(), kinds, "some operations never had an effect");
    }
}

#[test]
fn each_seed_gives_one_history() {
    for seed in 0..3 {
        for generator in [Generator::new, Generator::with_desktops] {
            let run = || History::random(generator(seed));
            assert_eq!(run(), run(), "seed {seed}");
        }
    }
}
