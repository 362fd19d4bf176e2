//! Compares random sequences of lock operations against a simple model.

use super::*;
use larder_testkit::property_config;

/// A step of a random history.
#[derive(Clone, Debug)]
enum Action {
    Make {
        parent: usize,
    },
    Lock {
        user: usize,
        node: usize,
        deep: bool,
        shared: bool,
    },
    Release {
        lock: usize,
    },
    Move {
        node: usize,
        to: usize,
        has_tokens: bool,
    },
    Remove {
        node: usize,
        has_tokens: bool,
    },
    Wait {
        seconds: i64,
    },
    Restart,
}

fn actions() -> impl Strategy<Value = Vec<Action>> {
    let flag = any::<bool>();
    let any_index = 0..12usize;
    let act = prop_oneof![
        3 => any_index.clone().prop_map(|parent| Action::Make { parent }),
        4 => (0..2usize, any_index.clone(), flag, flag)
            .prop_map(|(user, node, deep, shared)| Action::Lock { user, node, deep, shared }),
        1 => any_index.clone().prop_map(|lock| Action::Release { lock }),
        3 => (any_index.clone(), any_index.clone(), flag).prop_map(|(node, to, has_tokens)| Action::Move { node, to, has_tokens }),
        1 => (any_index, flag).prop_map(|(node, has_tokens)| Action::Remove { node, has_tokens }),
        1 => (1..40i64).prop_map(|seconds| Action::Wait { seconds }),
        1 => Just(Action::Restart),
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
    fn ancestors(&self, f: &Fixture, node: NodeId) -> Vec<NodeId> {
        let mut chain = vec![node];
        while let Some(at) = chain.last().copied().filter(|at| *at != NodeId::ROOT) {
            match f.drive.node(at) {
                Ok(node) if node.nlink > 0 => chain.push(node.parent),
                _ => break,
            }
        }
        chain
    }

    fn overlaps(&self, f: &Fixture, lock: &Lock, node: NodeId, deep: bool) -> bool {
        let covers = lock.root == node || lock.deep && self.ancestors(f, node).contains(&lock.root);
        covers || deep && self.ancestors(f, lock.root).contains(&node)
    }

    fn is_allowed(&self, f: &Fixture, caller: &Actor, node: NodeId, deep: bool) -> bool {
        let overlapping = self
            .locks
            .iter()
            .map(|(lock, _)| lock)
            .filter(|lock| self.overlaps(f, lock, node, deep));
        let mut shared = false;
        let mut has_shared_token = false;
        for lock in overlapping {
            let has_token = lock.user == caller.user && caller.lock_tokens.contains(&lock.token);
            if !lock.shared && !has_token {
                return false;
            }
            shared |= lock.shared;
            has_shared_token |= lock.shared && has_token;
        }
        !shared || has_shared_token
    }

    /// Removes the locks on `root` and its descendants, because their paths no longer exist.
    fn remove_locks_within(&mut self, f: &Fixture, root: NodeId) {
        let gone: Vec<bool> = self
            .locks
            .iter()
            .map(|(lock, _)| self.ancestors(f, lock.root).contains(&root))
            .collect();
        let mut gone = gone.into_iter();
        self.locks
            .retain(|_| !gone.next().expect("one flag for each lock"));
    }

    fn actor_with_tokens(&self, has_tokens: bool) -> Actor {
        let tokens = self
            .locks
            .iter()
            .filter(|(lock, _)| has_tokens && lock.user == USERS[0]);
        Actor {
            lock_tokens: tokens.map(|(lock, _)| lock.token.clone()).collect(),
            ..actor(USERS[0])
        }
    }
}

fn act(f: Fixture, model: &mut Model, act: Action, number: usize) -> Fixture {
    let pick = |index: usize| model.nodes[index % model.nodes.len()];
    match act {
        Action::Make { parent } => {
            let parent = pick(parent);
            let caller = Actor {
                lock_tokens: model.locks.iter().map(|l| l.0.token.clone()).collect(),
                ..actor("x")
            };
            if let Ok(node) =
                f.drive
                    .make_folder(&caller, parent, name(&format!("n{number}")), 0o755)
            {
                model.nodes.push(node.id);
            }
        }
        Action::Lock {
            user,
            node,
            deep,
            shared,
        } => {
            let node = pick(node);
            let overlapping = model
                .locks
                .iter()
                .any(|(lock, _)| model.overlaps(&f, lock, node, deep) && !(lock.shared && shared));
            let result = f.lock(USERS[user], node, deep, shared);
            let exists = f.drive.node(node).is_ok_and(|node| !node.draft);
            assert_eq!(result.is_ok(), exists && !overlapping, "{result:?}");
            model
                .locks
                .extend(result.ok().map(|lock| (lock, model.now_s + 60)));
        }
        Action::Release { lock } if !model.locks.is_empty() => {
            let (lock, _) = model.locks.remove(lock % model.locks.len());
            f.drive
                .locks()
                .release(&actor(&lock.user), &lock.token)
                .expect("lock was released");
        }
        Action::Move {
            node,
            to,
            has_tokens,
        } => {
            let node = pick(node);
            let to = pick(to);
            let Some((from, caller)) =
                location(&f, node).zip(Some(model.actor_with_tokens(has_tokens)))
            else {
                return f;
            };
            let allowed = model.is_allowed(&f, &caller, node, true)
                && model.is_allowed(&f, &caller, from.0, false)
                && model.is_allowed(&f, &caller, to, false);
            let moved = f
                .drive
                .rename(&caller, from, (to, name(&format!("m{number}"))));
            assert!(allowed || moved.is_err(), "moved despite a lock");
            let is_rejected = moved
                .as_ref()
                .is_err_and(|error| error.kind() == ErrorKind::Locked);
            assert!(!allowed || !is_rejected, "{moved:?}");
            if moved.is_ok() {
                model.remove_locks_within(&f, node);
            }
        }
        Action::Remove { node, has_tokens } => {
            let node = pick(node);
            let Some((parent, node_name)) = location(&f, node) else {
                return f;
            };
            let caller = model.actor_with_tokens(has_tokens);
            let tokens = model.locks.iter().map(|(lock, _)| lock.token.clone());
            let tokens: Vec<String> = tokens.collect();
            let is_inside: Vec<bool> = model
                .locks
                .iter()
                .map(|(l, _)| model.ancestors(&f, l.root).contains(&node))
                .collect();
            let allowed = model.is_allowed(&f, &caller, node, true)
                && model.is_allowed(&f, &caller, parent, false);
            let removed = f.drive.remove(&caller, parent, &node_name, Unlink::Tree);
            assert_eq!(removed.is_ok(), allowed, "{removed:?}");
            if allowed {
                let gone: Vec<&String> = tokens
                    .iter()
                    .zip(&is_inside)
                    .filter(|(_, is_inside_node)| **is_inside_node)
                    .map(|p| p.0)
                    .collect();
                model.locks.retain(|(lock, _)| !gone.contains(&&lock.token));
                model.nodes.retain(|id| *id != node);
            }
        }
        Action::Wait { seconds } => {
            f.clock.advance(seconds * SECOND);
            model.now_s += seconds;
            model.locks.retain(|(_, expiry)| *expiry > model.now_s);
        }
        Action::Restart => return f.restarted(),
        Action::Release { .. } => {}
    }
    f
}

fn location(f: &Fixture, node: NodeId) -> Option<(NodeId, Name)> {
    let node = f
        .drive
        .node(node)
        .ok()
        .filter(|node| node.nlink > 0 && node.id != NodeId::ROOT)?;
    Some((node.parent, node.name?))
}

proptest! {
    #![proptest_config(property_config(64))]

    #[test]
    fn the_lock_index_agrees_with_a_naive_model(history in actions()) {
        let mut f = Fixture::new();
        let mut model = Model { nodes: vec![NodeId::ROOT], locks: Vec::new(), now_s: 0 };
        for (number, next) in history.into_iter().enumerate() {
            f = act(f, &mut model, next, number);
            for node in &model.nodes {
                for (has_tokens, deep) in [(false, false), (false, true), (true, false), (true, true)] {
                    let caller = model.actor_with_tokens(has_tokens);
                    let allowed = f.drive.locks().check(&caller, *node, deep).is_ok();
                    prop_assert_eq!(allowed, model.is_allowed(&f, &caller, *node, deep), "{} {} {}", node, has_tokens, deep);
                }
            }
        }
    }
}
