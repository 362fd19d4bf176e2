//! Random histories of locks, compared with a simple model.

use super::*;
use larder_testkit::property_config;

/// A step of a random history.
#[derive(Clone, Debug)]
enum Act {
    Make { parent: usize },
    Lock { user: usize, node: usize, deep: bool, shared: bool },
    Release { lock: usize },
    Move { node: usize, to: usize, carries: bool },
    Remove { node: usize, carries: bool },
    Pass { seconds: i64 },
    Restart,
}

fn acts() -> impl Strategy<Value = Vec<Act>> {
    let flag = any::<bool>();
    let any = 0..12usize;
    let act = prop_oneof![
        3 => any.clone().prop_map(|parent| Act::Make { parent }),
        4 => (0..2usize, any.clone(), flag, flag)
            .prop_map(|(user, node, deep, shared)| Act::Lock { user, node, deep, shared }),
        1 => any.clone().prop_map(|lock| Act::Release { lock }),
        3 => (any.clone(), any.clone(), flag).prop_map(|(node, to, carries)| Act::Move { node, to, carries }),
        1 => (any, flag).prop_map(|(node, carries)| Act::Remove { node, carries }),
        1 => (1..40i64).prop_map(|seconds| Act::Pass { seconds }),
        1 => Just(Act::Restart),
    ];
    proptest::collection::vec(act, 1..60)
}

const USERS: [&str; 2] = ["ann", "ben"];

/// A naive model of the rules: checks every lock, and walks up from every node.
struct Model {
    nodes: Vec<NodeId>,
    locks: Vec<(Lock, i64)>,
    now_s: i64,
}

impl Model {
    fn above(&self, f: &Fixture, node: NodeId) -> Vec<NodeId> {
        let mut chain = vec![node];
        while let Some(at) = chain.last().copied().filter(|at| *at != NodeId::ROOT) {
            match f.drive.node(at) {
                Ok(node) if node.nlink > 0 => chain.push(node.parent),
                _ => break,
            }
        }
        chain
    }

    fn meets(&self, f: &Fixture, lock: &Lock, node: NodeId, deep: bool) -> bool {
        let covers = lock.root == node || lock.deep && self.above(f, node).contains(&lock.root);
        covers || deep && self.above(f, lock.root).contains(&node)
    }

    fn may(&self, f: &Fixture, by: &Actor, node: NodeId, deep: bool) -> bool {
        let met = self.locks.iter().map(|(lock, _)| lock).filter(|lock| self.meets(f, lock, node, deep));
        let mut shared = false;
        let mut carries_shared = false;
        for lock in met {
            let carried = lock.user == by.user && by.lock_tokens.contains(&lock.token);
            if !lock.shared && !carried {
                return false;
            }
            shared |= lock.shared;
            carries_shared |= lock.shared && carried;
        }
        !shared || carries_shared
    }

    /// Ends the locks on `top` and below it, because their place is gone.
    fn end_locks_within(&mut self, f: &Fixture, top: NodeId) {
        let gone: Vec<bool> =
            self.locks.iter().map(|(lock, _)| self.above(f, lock.root).contains(&top)).collect();
        let mut gone = gone.into_iter();
        self.locks.retain(|_| !gone.next().expect("one flag for each lock"));
    }

    fn carrier(&self, carries: bool) -> Actor {
        let tokens = self.locks.iter().filter(|(lock, _)| carries && lock.user == USERS[0]);
        Actor { lock_tokens: tokens.map(|(lock, _)| lock.token.clone()).collect(), ..actor(USERS[0]) }
    }
}

fn act(f: Fixture, model: &mut Model, act: Act, number: usize) -> Fixture {
    let pick = |index: usize| model.nodes[index % model.nodes.len()];
    match act {
        Act::Make { parent } => {
            let parent = pick(parent);
            let by =
                Actor { lock_tokens: model.locks.iter().map(|l| l.0.token.clone()).collect(), ..actor("x") };
            if let Ok(node) = f.drive.make_folder(&by, parent, name(&format!("n{number}")), 0o755) {
                model.nodes.push(node.id);
            }
        }
        Act::Lock { user, node, deep, shared } => {
            let node = pick(node);
            let met = model
                .locks
                .iter()
                .any(|(lock, _)| model.meets(&f, lock, node, deep) && !(lock.shared && shared));
            let got = f.lock(USERS[user], node, deep, shared);
            let is_there = f.drive.node(node).is_ok_and(|node| !node.draft);
            assert_eq!(got.is_ok(), is_there && !met, "{got:?}");
            model.locks.extend(got.ok().map(|lock| (lock, model.now_s + 60)));
        }
        Act::Release { lock } if !model.locks.is_empty() => {
            let (lock, _) = model.locks.remove(lock % model.locks.len());
            f.drive.locks().release(&actor(&lock.user), &lock.token).expect("lock was released");
        }
        Act::Move { node, to, carries } => {
            let node = pick(node);
            let to = pick(to);
            let Some((from, by)) = place_of(&f, node).zip(Some(model.carrier(carries))) else { return f };
            let may = model.may(&f, &by, node, true)
                && model.may(&f, &by, from.0, false)
                && model.may(&f, &by, to, false);
            let moved = f.drive.rename(&by, from, (to, name(&format!("m{number}"))));
            assert!(may || moved.is_err(), "moved despite a lock");
            let is_refused = moved.as_ref().is_err_and(|error| error.kind() == ErrorKind::Locked);
            assert!(!may || !is_refused, "{moved:?}");
            if moved.is_ok() {
                model.end_locks_within(&f, node);
            }
        }
        Act::Remove { node, carries } => {
            let node = pick(node);
            let Some((parent, own)) = place_of(&f, node) else { return f };
            let by = model.carrier(carries);
            let inner = model.locks.iter().map(|(lock, _)| lock.token.clone());
            let inner: Vec<String> = inner.collect();
            let inside: Vec<bool> =
                model.locks.iter().map(|(l, _)| model.above(&f, l.root).contains(&node)).collect();
            let may = model.may(&f, &by, node, true) && model.may(&f, &by, parent, false);
            let removed = f.drive.remove(&by, parent, &own, Unlink::Tree);
            assert_eq!(removed.is_ok(), may, "{removed:?}");
            if may {
                let gone: Vec<&String> =
                    inner.iter().zip(&inside).filter(|(_, in_it)| **in_it).map(|p| p.0).collect();
                model.locks.retain(|(lock, _)| !gone.contains(&&lock.token));
                model.nodes.retain(|id| *id != node);
            }
        }
        Act::Pass { seconds } => {
            f.clock.advance(seconds * SECOND);
            model.now_s += seconds;
            model.locks.retain(|(_, ends)| *ends > model.now_s);
        }
        Act::Restart => return f.restarted(),
        Act::Release { .. } => {}
    }
    f
}

fn place_of(f: &Fixture, node: NodeId) -> Option<(NodeId, Name)> {
    let node = f.drive.node(node).ok().filter(|node| node.nlink > 0 && node.id != NodeId::ROOT)?;
    Some((node.parent, node.name?))
}

proptest! {
    #![proptest_config(property_config(64))]

    #[test]
    fn the_lock_index_agrees_with_a_naive_model(history in acts()) {
        let mut f = Fixture::new();
        let mut model = Model { nodes: vec![NodeId::ROOT], locks: Vec::new(), now_s: 0 };
        for (number, next) in history.into_iter().enumerate() {
            f = act(f, &mut model, next, number);
            for node in &model.nodes {
                for (carries, deep) in [(false, false), (false, true), (true, false), (true, true)] {
                    let by = model.carrier(carries);
                    let may = f.drive.locks().check(&by, *node, deep).is_ok();
                    prop_assert_eq!(may, model.may(&f, &by, *node, deep), "{} {} {}", node, carries, deep);
                }
            }
        }
    }
}
