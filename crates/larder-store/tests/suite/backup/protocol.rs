//! A model of owners and deletion. Each step of an owner is one request to the object store. Steps happen in
//! any order, so each owner may pause anywhere for ever. A write or a deletion may fail, with or without
//! having happened.
//!
//! The promise: the last owner reads every object that it refers to, and so does a restore that begins at any
//! time. The controls are faults that other programs had, and the model must find each of them.

use larder_testkit::{Random, scaled};
use std::collections::{BTreeMap, BTreeSet, HashSet};

/// How often each owner replaces its object by a new one, and deletes the old one.
const ROUNDS: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// A replaced owner deletes: SlateDB #352.
    NoOwnerCheck,
    CheckBeforeState,
    StateReadBeforeMarker,
    /// Deletes what no listed state refers to, and the list lacks the newest state.
    IncompleteList,
    /// Deletes what no state refers to, although a state could not be read: JuiceFS #6479.
    StateErrorIgnored,
    /// Litestream ignored the errors of single objects.
    UploadErrorIgnored,
    DeletionErrorIgnored,
    /// The marker is written "only if it is absent", and the store ignores the condition, as Garage does.
    ConditionalPut,
    /// The claim is only read back after some time, which a pause can exceed.
    ReadBackOnly,
}

/// The generation and the number of an object or a state.
type Name = (u8, u8);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    /// The object that the drive needs, and the owner whose bytes it must have.
    live: (Name, usize),
    leavers: BTreeSet<Name>,
}

/// The next request of an owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Step {
    #[default]
    FindLastMarker,
    PutAsked,
    GetTaken,
    PutTaken,
    GetAsked,
    PutMarker,
    GetState(Name),
    PutObject,
    PutState,
    Check,
    Delete,
    Ended,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Owner {
    step: Step,
    /// The next marker that it reads or writes.
    marker: u8,
    generation: u8,
    round: u8,
    /// The newest state that it has read or stored.
    state: Option<State>,
    has_drive: bool,
}

/// What became of a request. Reads that fail are repeated, which is the same as a pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Done,
    Failed,
    AnswerLost,
}

const OUTCOMES: [Outcome; 3] = [Outcome::Done, Outcome::Failed, Outcome::AnswerLost];

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct World {
    markers: BTreeSet<u8>,
    asked: BTreeMap<u8, usize>,
    taken: BTreeSet<u8>,
    states: BTreeMap<Name, State>,
    objects: BTreeMap<Name, usize>,
    owners: Vec<Owner>,
    has_leaked: bool,
}

impl World {
    /// A copy with one state, whose owner is gone, and `owners` machines that want to continue it.
    fn new(owners: usize) -> Self {
        Self {
            markers: [0].into(),
            states: [((0, 0), State { live: ((0, 0), owners), leavers: BTreeSet::new() })].into(),
            objects: [((0, 0), owners)].into(),
            owners: vec![Owner::default(); owners],
            ..Self::default()
        }
    }

    fn step(&mut self, who: usize, outcome: Outcome, fault: Option<Fault>) {
        let mut owner = self.owners[who].clone();
        owner.step = if owner.has_drive {
            self.work(&mut owner, who, outcome, fault)
        } else if outcome == Outcome::Done {
            self.claim(&mut owner, who, fault)
        } else {
            if outcome == Outcome::AnswerLost {
                self.claim(&mut owner.clone(), who, fault);
            }
            owner.step
        };
        self.owners[who] = owner;
    }

    /// At most one owner gets through for each generation. Source: Lamport, "A fast mutual exclusion
    /// algorithm", 1987.
    fn claim(&mut self, owner: &mut Owner, who: usize, fault: Option<Fault>) -> Step {
        let generation = owner.generation;
        match owner.step {
            Step::FindLastMarker if self.markers.contains(&owner.marker) => {
                owner.marker += 1;
                Step::FindLastMarker
            }
            Step::FindLastMarker => {
                owner.generation = owner.marker;
                if fault == Some(Fault::StateReadBeforeMarker) {
                    owner.state = self.states.values().next_back().cloned();
                }
                if fault == Some(Fault::ConditionalPut) { Step::PutMarker } else { Step::PutAsked }
            }
            Step::PutAsked if usize::from(generation) <= self.owners.len() => {
                self.asked.insert(generation, who);
                if fault == Some(Fault::ReadBackOnly) { Step::GetAsked } else { Step::GetTaken }
            }
            Step::GetTaken if !self.taken.contains(&generation) => Step::PutTaken,
            Step::PutTaken => {
                self.taken.insert(generation);
                Step::GetAsked
            }
            Step::GetAsked if self.asked[&generation] == who => Step::PutMarker,
            Step::GetTaken | Step::GetAsked => {
                owner.generation += 1;
                Step::PutAsked
            }
            Step::PutMarker => {
                self.markers.insert(owner.marker);
                owner.marker += 1;
                if owner.marker > generation { Step::GetState((generation - 1, 0)) } else { Step::PutMarker }
            }
            Step::GetState((of, number)) => match self.states.get(&(of, number)) {
                Some(state) if fault != Some(Fault::StateReadBeforeMarker) => {
                    owner.state = Some(state.clone());
                    Step::GetState((of, number + 1))
                }
                _ if owner.state.is_none() => Step::GetState((of - 1, 0)),
                _ => {
                    owner.has_drive = true;
                    Step::PutObject
                }
            },
            _ => Step::Ended,
        }
    }

    fn work(&mut self, owner: &mut Owner, who: usize, outcome: Outcome, fault: Option<Fault>) -> Step {
        let name = (owner.generation, owner.round);
        let state = owner.state.as_mut().expect("an owner has read a state");
        let happens = outcome != Outcome::Failed;
        let is_done = outcome == Outcome::Done;
        let checks_first = fault == Some(Fault::CheckBeforeState);
        match owner.step {
            Step::PutObject => {
                self.objects.extend(happens.then_some((name, who)));
                if !is_done && fault != Some(Fault::UploadErrorIgnored) {
                    return Step::PutObject;
                }
                if checks_first { Step::Check } else { Step::PutState }
            }
            Step::PutState => {
                let mut next = State { live: (name, who), leavers: state.leavers.clone() };
                next.leavers.insert(state.live.0);
                self.states.extend(happens.then(|| (name, next.clone())));
                if !is_done {
                    return Step::PutState;
                }
                *state = next;
                if checks_first || fault == Some(Fault::NoOwnerCheck) { Step::Delete } else { Step::Check }
            }
            Step::Check if self.markers.contains(&(owner.generation + 1)) => Step::Ended,
            Step::Check if checks_first => Step::PutState,
            Step::Check => Step::Delete,
            Step::Delete => {
                if !is_done {
                    self.delete_unknown(name, fault);
                }
                let Some(leaver) = state.leavers.first().copied() else {
                    owner.round += 1;
                    return if owner.round < ROUNDS { Step::PutObject } else { Step::Ended };
                };
                if happens {
                    self.objects.remove(&leaver);
                }
                if is_done || fault == Some(Fault::DeletionErrorIgnored) {
                    state.leavers.remove(&leaver);
                    self.has_leaked |= self.objects.contains_key(&leaver);
                }
                Step::Delete
            }
            _ => Step::Ended,
        }
    }

    /// The controls that delete "LIST minus known", when they miss the state `newest`.
    fn delete_unknown(&mut self, newest: Name, fault: Option<Fault>) {
        let known: Vec<Name> = match fault {
            Some(Fault::IncompleteList) => self.states.range(..newest).map(|(_, old)| old.live.0).collect(),
            Some(Fault::StateErrorIgnored) => Vec::new(),
            _ => return,
        };
        self.objects.retain(|name, _| name.0 > newest.0 || known.contains(name));
    }

    /// Returns the promise that is broken.
    fn broken(&self) -> Option<&'static str> {
        let is_readable = |state: &State| self.objects.get(&state.live.0) == Some(&state.live.1);
        let owners = self.owners.iter().filter(|owner| owner.has_drive);
        let last = owners.clone().map(|owner| owner.generation).max();
        let last = owners.filter(|owner| Some(owner.generation) == last);
        if !last.filter_map(|owner| owner.state.as_ref()).all(is_readable) {
            return Some("the last owner has lost an object");
        }
        if !self.states.values().next_back().is_some_and(is_readable) {
            return Some("the newest state has lost an object");
        }
        self.has_leaked.then_some("an object is never deleted")
    }
}

/// Tries all orders. Returns the number of different worlds, or the first one that breaks a promise.
fn explore(owners: usize, fault: Option<Fault>) -> Result<usize, String> {
    let mut seen = HashSet::new();
    let mut open = vec![World::new(owners)];
    while let Some(world) = open.pop() {
        if let Some(promise) = world.broken() {
            return Err(format!("{promise}: {world:?}"));
        }
        for (who, outcome) in (0..owners).flat_map(|who| OUTCOMES.map(|outcome| (who, outcome))) {
            let mut next = world.clone();
            next.step(who, outcome, fault);
            if !seen.contains(&next) {
                seen.insert(next.clone());
                open.push(next);
            }
        }
    }
    Ok(seen.len())
}

#[test]
fn in_every_order_the_last_owner_has_its_objects() {
    let owners = scaled(2).min(3) as usize;
    println!("{} worlds", explore(owners, None).expect("no promise is broken"));
}

#[test]
fn four_owners_in_random_orders_lose_no_object() {
    let mut random = Random::seeded();
    for _ in 0..scaled(500) {
        let mut world = World::new(4);
        for _ in 0..40 {
            let who = random.below(4) as usize;
            for _ in 0..=random.below(8) {
                let outcome = if random.once_in(5) { *random.one_of(&OUTCOMES) } else { Outcome::Done };
                world.step(who, outcome, None);
                assert_eq!(world.broken(), None, "{world:?}");
            }
        }
    }
}

#[test]
fn the_model_finds_the_faults_of_other_programs() {
    for fault in [
        Fault::NoOwnerCheck,
        Fault::CheckBeforeState,
        Fault::StateReadBeforeMarker,
        Fault::IncompleteList,
        Fault::StateErrorIgnored,
        Fault::UploadErrorIgnored,
        Fault::DeletionErrorIgnored,
        Fault::ConditionalPut,
        Fault::ReadBackOnly,
    ] {
        let Err(found) = explore(2, Some(fault)) else { panic!("{fault:?} is not found") };
        println!("{fault:?}: {found}");
    }
}
