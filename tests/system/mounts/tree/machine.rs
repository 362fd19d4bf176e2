//! Random concurrent calls by several threads, round by round.

use super::frontend::{Frontend, Snapshot, walk};
use super::order::{Call, OrderSearch};
use larder_core::{Name, NodeKind};
use larder_testkit::tree_model::{Inode, Location, Model, Op, RenameMode};
use proptest::prelude::*;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread;

/// Number of threads. It is more than a small machine has cores, so that some threads are also
/// preempted in the middle of a call.
pub const THREADS: usize = 3;
/// Maximum number of calls by a thread in a round. Each further call multiplies the number of
/// possible orders.
const MAX_CALLS: usize = 6;
const MAX_ROUNDS: usize = 12;
/// Number of folders that the calls of a round use, and the names in each. There are few, so that
/// calls collide.
const FOLDERS: usize = 5;
const NAMES: [&str; 3] = ["a", "b", "c"];

/// Index of a folder, and index of a name.
type Slot = (u8, u8);

#[derive(Clone, Debug)]
pub enum Step {
    Create(Slot, u8),
    Link(u8, Slot),
    Unlink(Slot),
    Rmdir(Slot),
    Rename(Slot, Slot, u8),
    Lookup(Slot),
}

pub type Round = [Vec<Step>; THREADS];

fn step() -> impl Strategy<Value = Step> {
    let slot = || (0..FOLDERS as u8, 0..NAMES.len() as u8);
    prop_oneof![
        8 => (slot(), 0..7u8).prop_map(|(at, kind)| Step::Create(at, kind)),
        3 => (any::<u8>(), slot()).prop_map(|(node, at)| Step::Link(node, at)),
        4 => slot().prop_map(Step::Unlink),
        3 => slot().prop_map(Step::Rmdir),
        9 => (slot(), slot(), 0..3u8).prop_map(|(from, to, flags)| Step::Rename(from, to, flags)),
        4 => slot().prop_map(Step::Lookup),
    ]
}

pub fn rounds() -> impl Strategy<Value = Vec<Round>> {
    let round = prop::array::uniform3(prop::collection::vec(step(), 1..=MAX_CALLS));
    prop::collection::vec(round, 1..=MAX_ROUNDS)
}

/// The nodes that the steps of a round can use: the nodes that exist at its start, by inode number.
struct Candidates {
    folders: Vec<u64>,
    /// All nodes that can be linked, and the root, which cannot.
    nodes: Vec<u64>,
}

impl Candidates {
    fn from_model(model: &Model) -> Self {
        let mut folders = model.folders();
        folders.truncate(FOLDERS);
        let mut nodes: Vec<u64> = model
            .inodes
            .keys()
            .copied()
            .filter(|id| !model.is_folder(*id))
            .collect();
        nodes.push(model.root);
        Self { folders, nodes }
    }

    fn location(&self, (folder, name): Slot) -> Location {
        let name = Name::new(NAMES[name as usize]).expect("the name is valid");
        (self.folders[folder as usize % self.folders.len()], name)
    }

    fn op(&self, step: &Step) -> Op {
        match *step {
            Step::Create(at, kind) => {
                let (kind, bytes) = match kind {
                    0 => (NodeKind::File, Vec::new()),
                    1 | 2 => (NodeKind::File, vec![kind]),
                    3 => (NodeKind::Symlink, Vec::new()),
                    4 => (NodeKind::Fifo, Vec::new()),
                    _ => (NodeKind::Folder, Vec::new()),
                };
                Op::Create(
                    self.location(at),
                    Inode {
                        bytes,
                        ..Inode::new(kind, 0)
                    },
                )
            }
            Step::Link(node, at) => Op::Link(
                self.nodes[node as usize % self.nodes.len()],
                self.location(at),
            ),
            Step::Unlink(at) => Op::Unlink(self.location(at)),
            Step::Rmdir(at) => Op::Rmdir(self.location(at)),
            Step::Rename(from, to, flags) => {
                let modes = [
                    RenameMode::Replace,
                    RenameMode::NoReplace,
                    RenameMode::Exchange,
                ];
                Op::Rename(
                    self.location(from),
                    self.location(to),
                    modes[flags as usize],
                )
            }
            Step::Lookup(at) => Op::Lookup(self.location(at)),
        }
    }
}

/// Runs the calls of each thread, all threads at the same time.
fn run<D: Frontend>(
    frontend: &D,
    before: &Snapshot<D::Handle>,
    ops: Vec<Vec<Op>>,
) -> Vec<Vec<Call>> {
    let ready = AtomicUsize::new(0);
    let time = AtomicU64::new(0);
    let tick = || time.fetch_add(1, Ordering::SeqCst);
    let call = |op: Op| {
        let called_at = tick();
        let result = frontend.call(&before.handles, &op);
        Call {
            op,
            called_at,
            returned_at: tick(),
            result,
        }
    };
    let run_thread = |ops: Vec<Op>| {
        ready.fetch_add(1, Ordering::SeqCst);
        // Spin, because a barrier would wake a thread only after the others have already finished.
        while ready.load(Ordering::SeqCst) < THREADS {
            thread::yield_now();
        }
        ops.into_iter().map(call).collect()
    };
    thread::scope(|scope| {
        let threads: Vec<_> = ops
            .into_iter()
            .map(|ops| scope.spawn(|| run_thread(ops)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("no panic"))
            .collect()
    })
}

/// Runs the rounds in a new folder, and searches for a valid order of the calls of each round.
pub fn check_history<D: Frontend>(frontend: &D, rounds: &[Round]) {
    let mut before = walk(frontend, frontend.new_folder());
    let mut model = Model::new(before.root, 0);
    let mut used = BTreeSet::from([before.root]);
    for round in rounds {
        let candidates = Candidates::from_model(&model);
        let ops = round
            .iter()
            .map(|steps| steps.iter().map(|step| candidates.op(step)).collect())
            .collect();
        let calls = run(frontend, &before, ops);
        let root = before
            .handles
            .remove(&before.root)
            .expect("the root is held during the walk");
        let after = walk(frontend, root);
        let order = OrderSearch::new(&model, &calls, &after.nodes, &used).find();
        let (next, new) = order.unwrap_or_else(|| panic!("{}", report(&model, &calls, &after)));
        model = next;
        used.extend(new);
        before = after;
    }
}

fn report<H>(before: &Model, calls: &[Vec<Call>], after: &Snapshot<H>) -> String {
    let mut lines = vec!["these calls have no valid sequential order; the tree before:".to_owned()];
    let inodes = before.inodes.iter();
    lines.extend(inodes.map(|(id, inode)| format!("  {id}: {:?} {:?}", inode.kind, inode.entries)));
    for (thread, calls) in calls.iter().enumerate() {
        lines.push(format!(
            "thread {thread}, with the times of call and return:"
        ));
        let line = |call: &Call| {
            format!(
                "  {}-{} {:?} {:?}",
                call.called_at, call.returned_at, call.op, call.result
            )
        };
        lines.extend(calls.iter().map(line));
    }
    lines.push("the tree after:".to_owned());
    lines.extend(
        after
            .nodes
            .values()
            .map(|(stat, names)| format!("  {stat:?} {names:?}")),
    );
    lines.join("\n")
}
