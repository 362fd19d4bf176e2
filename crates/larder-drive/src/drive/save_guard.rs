//! Keeps a clock that was set back from turning an unrelated file into a save.
//!
//! The catalog recognizes [saves] by their timestamps. For example, Anna deletes a shared `a.pdf` at
//! noon. An hour later her clock goes back to noon, and she creates another `a.pdf`, which must not
//! get the link. While the clock repeats itself, a commit therefore continues a save only if that
//! save has begun since the jump.

use larder_core::{Location, NodeId, Result, SECOND_NS, Timestamp, existing};
use larder_store::kv_catalog::saves;
use larder_store::{Catalog, Op};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};

/// A smaller step back is drift, or comes from commits that overtake each other.
const MIN_JUMP_NS: i64 = 5 * SECOND_NS;
/// The maximum number of commit times, and of names, that are remembered. A save whose first step
/// has been forgotten ends its links.
const MAX_REMEMBERED: usize = 100_000;

/// Watches the clock of a drive's commits.
#[derive(Default)]
pub(super) struct SaveGuard(Mutex<State>);

#[derive(Default)]
struct State {
    /// The clock's time minus the uptime, at the last commit.
    offset_ns: Option<i64>,
    repetition: Option<Repetition>,
}

/// A period in which the clock shows times that it has shown before.
struct Repetition {
    /// The latest time that the clock has shown.
    until: Timestamp,
    /// The times of the commits since the jump.
    commits: BTreeSet<Timestamp>,
    /// When the names were lost that have been taken again since. A device may merge several files
    /// with such a name into one, so each of them has to be marked.
    reused: HashMap<Location, Timestamp>,
}

impl SaveGuard {
    /// Marks the changes in `ops` that only seem to continue a save. `at` is the time of their
    /// commit. The first commit calls `known_time`, to notice a jump from before the drive was open.
    pub(super) fn check(
        &self,
        catalog: &dyn Catalog,
        (at, uptime_ns): (Timestamp, i64),
        known_time: impl FnOnce() -> Timestamp,
        ops: &mut Vec<Op>,
    ) -> Result<()> {
        let mut state = self.0.lock();
        let expected = match state.offset_ns.replace(at.0.saturating_sub(uptime_ns)) {
            Some(offset_ns) => Timestamp(offset_ns.saturating_add(uptime_ns)),
            None => known_time(),
        };
        if expected.0.saturating_sub(at.0) > MIN_JUMP_NS {
            let earlier = state.repetition.take();
            state.repetition = Some(Repetition {
                until: earlier.map_or(expected, |earlier| earlier.until.max(expected)),
                commits: BTreeSet::new(),
                reused: HashMap::new(),
            });
        }
        state
            .repetition
            .take_if(|period| at > period.until && !saves::is_soon_after(period.until, at));
        let Some(period) = &mut state.repetition else {
            return Ok(());
        };

        period.commits.insert(at);
        if period.commits.len() > MAX_REMEMBERED {
            period.commits.pop_first();
        }

        // A device's changes come with times from its own clock.
        let has_own_times = ops
            .iter()
            .any(|op| matches!(op, Op::SetTimes(_) | Op::DescribeNames(_)));
        if has_own_times {
            return Ok(());
        }
        let mut marks = Vec::new();
        for op in ops.iter() {
            marks.extend(period.false_save(catalog, op, at)?.map(Op::not_a_save));
        }
        ops.splice(..0, marks);
        Ok(())
    }
}

impl Repetition {
    /// Returns the node with which `op` would continue a save from before the jump.
    fn false_save(
        &mut self,
        catalog: &dyn Catalog,
        op: &Op,
        at: Timestamp,
    ) -> Result<Option<NodeId>> {
        let is_false_start =
            |began: &Timestamp| saves::is_soon_after(*began, at) && !self.commits.contains(began);
        let node_at = |parent, name| -> Result<Option<NodeId>> {
            Ok(existing(catalog.lookup(parent, name))?.map(|node| node.id))
        };

        let taken = match op {
            Op::Create { parent, name, .. } | Op::Link { parent, name, .. } => {
                (*parent, name.clone())
            }
            Op::Rename { to, .. } => to.clone(),
            Op::Unlink { parent, name, .. } => {
                let Some(node) = node_at(*parent, name)? else {
                    return Ok(None);
                };
                let is_false = saves::unfinished_since(catalog, node)?
                    .iter()
                    .any(is_false_start);
                return Ok(is_false.then_some(node));
            }
            _ => return Ok(None),
        };
        let losses = [
            saves::vacated_at(catalog, &taken)?,
            self.reused.get(&taken).copied(),
        ];
        let Some(lost_at) = losses.into_iter().flatten().find(is_false_start) else {
            return Ok(None);
        };

        if self.reused.len() < MAX_REMEMBERED {
            self.reused.insert(taken, lost_at);
        }
        match op {
            Op::Create { node, .. } => Ok(Some(node.id)),
            Op::Link { node, .. } => Ok(Some(*node)),
            Op::Rename { from, .. } => node_at(from.0, &from.1),
            _ => Ok(None),
        }
    }
}
