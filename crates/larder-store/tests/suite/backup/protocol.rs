//! A model of failover and deletion. Each step of a primary is one request to the object store.
//! Steps interleave in any order, so a primary may pause at any point, even forever. A write or
//! deletion may report failure whether or not it took effect.
//!
//! The invariant: the latest primary can read every object that it references, and so can a restore
//! that starts at any time. To show that the model can find violations, it must also detect a set
//! of injected bugs, including some that other software has had.

use larder_testkit::{Random, rounds, scaled};
use std::collections::{BTreeMap, BTreeSet, HashSet};

/// How many times each primary replaces its object with a new one and deletes the old one.
const ROUNDS: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// A superseded primary keeps deleting: SlateDB #352.
    NoFencingCheck,
    CheckBeforeManifest,
    ManifestReadBeforeMarker,
    /// Deletes objects that no listed manifest references, although the listing lacks the newest
    /// manifest.
    IncompleteList,
    /// Deletes objects that no manifest references, although a manifest could not be read:
    /// JuiceFS #6479.
    ManifestErrorIgnored,
    /// A failed upload of an object is ignored, as Litestream once did.
    UploadErrorIgnored,
    DeletionErrorIgnored,
    /// The marker is written with put-if-absent, but the store ignores the condition, as Garage
    /// does.
    ConditionalPut,
    /// The claim is verified only by reading it back after a delay, which a pause can exceed.
    ReadBackOnly,
}

/// The epoch and sequence number of an object or backup manifest.
type Name = (u8, u8);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Manifest {
    /// The object that the drive needs, and the primary whose bytes it must contain.
    live: (Name, usize),
    pending_deletions: BTreeSet<Name>,
}

/// A primary's next request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Step {
    #[default]
    FindLastMarker,
    PutAsked,
    GetTaken,
    PutTaken,
    GetAsked,
    PutMarker,
    GetManifest(Name),
    PutObject,
    PutManifest,
    Check,
    Delete,
    Stopped,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Primary {
    step: Step,
    /// The next marker to read or write.
    marker: u8,
    epoch: u8,
    round: u8,
    /// The newest backup manifest that this primary has read or stored.
    manifest: Option<Manifest>,
    has_drive: bool,
}

/// The outcome of a request. Failed reads are retried, which is equivalent to a pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Done,
    Failed,
    ResponseLost,
}

const OUTCOMES: [Outcome; 3] = [Outcome::Done, Outcome::Failed, Outcome::ResponseLost];

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct World {
    markers: BTreeSet<u8>,
    asked: BTreeMap<u8, usize>,
    taken: BTreeSet<u8>,
    manifests: BTreeMap<Name, Manifest>,
    objects: BTreeMap<Name, usize>,
    primaries: Vec<Primary>,
    has_leaked: bool,
}

impl World {
    /// Creates a backup with one manifest whose primary is gone, and `primaries` machines that want
    /// to take over.
    fn new(primaries: usize) -> Self {
        Self {
            markers: [0].into(),
            manifests: [(
                (0, 0),
                Manifest {
                    live: ((0, 0), primaries),
                    pending_deletions: BTreeSet::new(),
                },
            )]
            .into(),
            objects: [((0, 0), primaries)].into(),
            primaries: vec![Primary::default(); primaries],
            ..Self::default()
        }
    }

    fn step(&mut self, primary_index: usize, outcome: Outcome, fault: Option<Fault>) {
        let mut primary = self.primaries[primary_index].clone();
        primary.step = if primary.has_drive {
            self.work(&mut primary, primary_index, outcome, fault)
        } else if outcome == Outcome::Done {
            self.claim(&mut primary, primary_index, fault)
        } else {
            if outcome == Outcome::ResponseLost {
                self.claim(&mut primary.clone(), primary_index, fault);
            }
            primary.step
        };
        self.primaries[primary_index] = primary;
    }

    /// At most one primary succeeds in claiming each epoch. Source: Lamport, "A fast mutual
    /// exclusion algorithm", 1987.
    fn claim(&mut self, primary: &mut Primary, primary_index: usize, fault: Option<Fault>) -> Step {
        let epoch = primary.epoch;
        match primary.step {
            Step::FindLastMarker if self.markers.contains(&primary.marker) => {
                primary.marker += 1;
                Step::FindLastMarker
            }
            Step::FindLastMarker => {
                primary.epoch = primary.marker;
                if fault == Some(Fault::ManifestReadBeforeMarker) {
                    primary.manifest = self.manifests.values().next_back().cloned();
                }
                if fault == Some(Fault::ConditionalPut) {
                    Step::PutMarker
                } else {
                    Step::PutAsked
                }
            }
            Step::PutAsked if usize::from(epoch) <= self.primaries.len() => {
                self.asked.insert(epoch, primary_index);
                if fault == Some(Fault::ReadBackOnly) {
                    Step::GetAsked
                } else {
                    Step::GetTaken
                }
            }
            Step::GetTaken if !self.taken.contains(&epoch) => Step::PutTaken,
            Step::PutTaken => {
                self.taken.insert(epoch);
                Step::GetAsked
            }
            Step::GetAsked if self.asked[&epoch] == primary_index => Step::PutMarker,
            Step::GetTaken | Step::GetAsked => {
                primary.epoch += 1;
                Step::PutAsked
            }
            Step::PutMarker => {
                self.markers.insert(primary.marker);
                primary.marker += 1;
                if primary.marker > epoch {
                    Step::GetManifest((epoch - 1, 0))
                } else {
                    Step::PutMarker
                }
            }
            Step::GetManifest((manifest_epoch, number)) => {
                match self.manifests.get(&(manifest_epoch, number)) {
                    Some(manifest) if fault != Some(Fault::ManifestReadBeforeMarker) => {
                        primary.manifest = Some(manifest.clone());
                        Step::GetManifest((manifest_epoch, number + 1))
                    }
                    _ if primary.manifest.is_none() => Step::GetManifest((manifest_epoch - 1, 0)),
                    _ => {
                        primary.has_drive = true;
                        Step::PutObject
                    }
                }
            }
            _ => Step::Stopped,
        }
    }

    fn work(
        &mut self,
        primary: &mut Primary,
        primary_index: usize,
        outcome: Outcome,
        fault: Option<Fault>,
    ) -> Step {
        let name = (primary.epoch, primary.round);
        let manifest = primary
            .manifest
            .as_mut()
            .expect("the primary has read a manifest");
        let takes_effect = outcome != Outcome::Failed;
        let is_done = outcome == Outcome::Done;
        let checks_first = fault == Some(Fault::CheckBeforeManifest);
        match primary.step {
            Step::PutObject => {
                self.objects
                    .extend(takes_effect.then_some((name, primary_index)));
                if !is_done && fault != Some(Fault::UploadErrorIgnored) {
                    return Step::PutObject;
                }
                if checks_first {
                    Step::Check
                } else {
                    Step::PutManifest
                }
            }
            Step::PutManifest => {
                let mut next = Manifest {
                    live: (name, primary_index),
                    pending_deletions: manifest.pending_deletions.clone(),
                };
                next.pending_deletions.insert(manifest.live.0);
                self.manifests
                    .extend(takes_effect.then(|| (name, next.clone())));
                if !is_done {
                    return Step::PutManifest;
                }
                *manifest = next;
                if checks_first || fault == Some(Fault::NoFencingCheck) {
                    Step::Delete
                } else {
                    Step::Check
                }
            }
            Step::Check if self.markers.contains(&(primary.epoch + 1)) => Step::Stopped,
            Step::Check if checks_first => Step::PutManifest,
            Step::Check => Step::Delete,
            Step::Delete => {
                if !is_done {
                    self.delete_unknown(name, fault);
                }
                let Some(deletion) = manifest.pending_deletions.first().copied() else {
                    primary.round += 1;
                    return if primary.round < ROUNDS {
                        Step::PutObject
                    } else {
                        Step::Stopped
                    };
                };
                if takes_effect {
                    self.objects.remove(&deletion);
                }
                if is_done || fault == Some(Fault::DeletionErrorIgnored) {
                    manifest.pending_deletions.remove(&deletion);
                    self.has_leaked |= self.objects.contains_key(&deletion);
                }
                Step::Delete
            }
            _ => Step::Stopped,
        }
    }

    /// Implements the injected bugs that delete every listed object that no known manifest
    /// references, while overlooking the manifest `newest`.
    fn delete_unknown(&mut self, newest: Name, fault: Option<Fault>) {
        let referenced: Vec<Name> = match fault {
            Some(Fault::IncompleteList) => self
                .manifests
                .range(..newest)
                .map(|(_, old)| old.live.0)
                .collect(),
            Some(Fault::ManifestErrorIgnored) => Vec::new(),
            _ => return,
        };
        self.objects
            .retain(|name, _| name.0 > newest.0 || referenced.contains(name));
    }

    /// Returns the invariant that is violated, if any.
    fn violation(&self) -> Option<&'static str> {
        let is_readable =
            |manifest: &Manifest| self.objects.get(&manifest.live.0) == Some(&manifest.live.1);
        let primaries = self.primaries.iter().filter(|primary| primary.has_drive);
        let last = primaries.clone().map(|primary| primary.epoch).max();
        let last = primaries.filter(|primary| Some(primary.epoch) == last);
        if !last
            .filter_map(|primary| primary.manifest.as_ref())
            .all(is_readable)
        {
            return Some("the latest primary has lost an object");
        }
        if !self.manifests.values().next_back().is_some_and(is_readable) {
            return Some("the newest manifest has lost an object");
        }
        self.has_leaked.then_some("an object is never deleted")
    }
}

/// Explores all interleavings. Returns the number of distinct worlds, or the first one that
/// violates an invariant.
fn explore(primaries: usize, fault: Option<Fault>) -> Result<usize, String> {
    let mut seen = HashSet::new();
    let mut stack = vec![World::new(primaries)];
    while let Some(world) = stack.pop() {
        if let Some(invariant) = world.violation() {
            return Err(format!("{invariant}: {world:?}"));
        }
        for (primary_index, outcome) in (0..primaries)
            .flat_map(|primary_index| OUTCOMES.map(|outcome| (primary_index, outcome)))
        {
            let mut next = world.clone();
            next.step(primary_index, outcome, fault);
            if !seen.contains(&next) {
                seen.insert(next.clone());
                stack.push(next);
            }
        }
    }
    Ok(seen.len())
}

#[test]
fn latest_primary_keeps_its_objects_in_every_interleaving() {
    let primaries = scaled(2).min(3) as usize;
    println!(
        "{} worlds",
        explore(primaries, None).expect("no invariant is violated")
    );
}

#[test]
fn four_primaries_in_random_interleavings_lose_nothing() {
    let mut random = Random::seeded();
    for _ in 0..rounds(500) {
        let mut world = World::new(4);
        for _ in 0..40 {
            let primary_index = random.below(4) as usize;
            for _ in 0..=random.below(8) {
                let outcome = if random.one_in(5) {
                    *random.choose(&OUTCOMES)
                } else {
                    Outcome::Done
                };
                world.step(primary_index, outcome, None);
                assert_eq!(world.violation(), None, "{world:?}");
            }
        }
    }
}

#[test]
fn model_detects_known_bugs() {
    for fault in [
        Fault::NoFencingCheck,
        Fault::CheckBeforeManifest,
        Fault::ManifestReadBeforeMarker,
        Fault::IncompleteList,
        Fault::ManifestErrorIgnored,
        Fault::UploadErrorIgnored,
        Fault::DeletionErrorIgnored,
        Fault::ConditionalPut,
        Fault::ReadBackOnly,
    ] {
        let Err(found) = explore(2, Some(fault)) else {
            panic!("{fault:?} was not detected")
        };
        println!("{fault:?}: {found}");
    }
}
