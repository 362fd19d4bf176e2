//! Thins out the histories that are many times the size of their file.
//!
//! A database that is saved every minute would otherwise fill any disk. Its history keeps the
//! versions that were current at each full hour of the last day, and at each midnight before that.
//! It also keeps the oldest and the newest earlier version, the versions that open views of the past
//! show, and every version that another user or device replaced, because an undo needs those.
//!
//! Versions that a device saved offline arrive together, so their modification times count too.
//!
//! A file's history includes the nodes that it has superseded, so it does not matter how an
//! application saves. A thinned version leaves a tombstone that says so.

use super::saves::Saves;
use crate::{Actor, Drive, History};
use larder_core::page_walk::PageWalk;
use larder_core::{
    DAY_NS, Extent, HOUR_NS, Location, MINUTE_NS, ManifestRoot, Node, NodeId, Result, Timestamp,
    existing, stop,
};
use larder_store::catalog::{PAGE_SIZE, PastChangeKind, paginate, versions};
use larder_store::kv_catalog::saves;
use larder_store::{ChunkStore, Durability, Op};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::Range;

/// Only a history of at least this many times the size of its file is thinned.
const MIN_HISTORY_FACTOR: u64 = 4;
/// The end of a file's current state.
const NEVER: Timestamp = Timestamp(i64::MAX);

/// The parameters of [`Drive::thin_histories`].
#[derive(Clone, Copy, Debug)]
pub struct Thinning {
    /// A history is left alone unless thinning it frees this many bytes, before compression.
    pub min_freed_bytes: u64,
    /// The offset of the local time from UTC, which determines when hours and days begin.
    pub utc_offset_ns: i64,
}

/// A node and one of its version numbers.
type VersionId = (NodeId, u64);

/// One content of a file.
struct State {
    id: VersionId,
    /// The end of the previous state.
    since: Timestamp,
    until: Timestamp,
    /// When the content was stored. This differs from `since` if another file, with a history of its
    /// own, has been moved over this one.
    written_at: Timestamp,
    modified: Timestamp,
    /// 0 for a tombstone.
    size_bytes: u64,
}

/// The nodes that make up the history of one file.
struct Series {
    /// The node that nothing has superseded.
    newest: NodeId,
    /// All nodes, each with the time at which a save replaced it, or [`NEVER`].
    nodes: BTreeMap<NodeId, Timestamp>,
    /// When each node was created, as far as the history reaches back.
    created_at: HashMap<NodeId, Timestamp>,
}

impl Drive {
    /// Thins out the histories that are many times the size of their file, and returns the number of
    /// versions that were removed. Their content leaves the disk with the next garbage collection.
    ///
    /// # Errors
    /// `Unsupported` on a device; `Unavailable` if the work of this thread is canceled; store errors.
    pub fn thin_histories(&self, actor: &Actor, thinning: Thinning) -> Result<u64> {
        let mut count = 0;
        for series in self.history().all_series()? {
            let surplus = self.versions_to_thin(&series, thinning)?;
            let surplus = Vec::from_iter(surplus);
            for batch in surplus.chunks(PAGE_SIZE) {
                let to_op = |&(node, version): &VersionId| Op::ThinVersion { node, version };
                let ops = batch.iter().map(to_op).collect();
                // The commit fails if a purge or a restore has come first. The next run sees that.
                let committed = self.commit(actor, Vec::new(), ops, Durability::Power);
                if existing(committed)?.is_some() {
                    count += batch.len() as u64;
                }
            }
        }
        Ok(count)
    }

    /// Returns true if [`Drive::thin_histories`] would remove anything. Has the same errors.
    pub fn can_thin_histories(&self, thinning: Thinning) -> Result<bool> {
        for series in self.history().all_series()? {
            if !self.versions_to_thin(&series, thinning)?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn versions_to_thin(&self, series: &Series, thinning: Thinning) -> Result<BTreeSet<VersionId>> {
        let history = self.history();
        let states = history.states_of(series)?;
        let sizes = states.iter().map(|state| state.size_bytes);
        if sizes.fold(0, u64::saturating_add) < thinning.min_freed_bytes {
            return Ok(BTreeSet::new());
        }

        let mut surplus = history.surplus(&states, thinning.utc_offset_ns)?;
        if !history.is_worth_thinning(self.chunks(), series, &surplus, thinning)? {
            surplus.clear();
        }
        Ok(surplus)
    }
}

impl History<'_> {
    /// Returns the files that have earlier versions.
    fn all_series(&self) -> Result<Vec<Series>> {
        let catalog = self.catalog();
        let mut series = Saves::new(*self);

        // For each superseded node, when it last lost each name that it has passed on. An editor
        // that keeps a backup deletes the node only at the next save.
        let mut passed_on: HashMap<NodeId, HashMap<Location, Timestamp>> = HashMap::new();
        for deletion in paginate(|last| catalog.all_deleted(last, PAGE_SIZE)) {
            let deletion = deletion?;
            if series.successor_of(deletion.node)?.is_some() {
                let names = saves::of(catalog, deletion.node)?.into_iter();
                let lost_at = names.map(|save| (save.location, Timestamp(i64::MIN)));
                passed_on.insert(deletion.node, lost_at.collect());
            }
        }

        let mut nodes: BTreeSet<NodeId> = passed_on.keys().copied().collect();
        catalog.for_each_past_change(Timestamp(i64::MIN), &mut |change| {
            match change.kind {
                PastChangeKind::Replaced => {
                    nodes.insert(change.node);
                }
                PastChangeKind::Unlinked(name) => {
                    if let Some(names) = passed_on.get_mut(&change.node)
                        && let Some(lost_at) = names.get_mut(&(change.folder, name))
                    {
                        *lost_at = change.at.max(*lost_at);
                    }
                }
                PastChangeKind::Created | PastChangeKind::Linked(_) => {}
            }
            stop::check()
        })?;

        let mut created_at = HashMap::new();
        catalog.for_each_past_change(Timestamp(i64::MIN), &mut |change| {
            if matches!(change.kind, PastChangeKind::Created) && nodes.contains(&change.node) {
                created_at.insert(change.node, change.at);
            }
            stop::check()
        })?;

        let mut by_newest: BTreeMap<NodeId, BTreeMap<NodeId, Timestamp>> = BTreeMap::new();
        for node in nodes {
            let Some(newest) = series.newest_version(node)? else {
                continue;
            };
            let members = by_newest.entry(newest).or_default();
            members.insert(newest, NEVER);
            // A node that was superseded before the drive recorded saves is left alone.
            if let Some(replaced_at) = passed_on.get(&node).and_then(|names| names.values().min()) {
                members.insert(node, *replaced_at);
            }
        }

        let mut all = Vec::new();
        for (newest, nodes) in by_newest {
            let created_at = nodes
                .keys()
                .filter_map(|id| created_at.remove_entry(id))
                .collect();
            all.push(Series {
                newest,
                nodes,
                created_at,
            });
        }
        Ok(all)
    }

    /// Calls `visit` with each version of `series` and its lifetime, in no particular order.
    /// Tombstones are included, but the empty files that applications create before they write are not.
    fn for_each_version(
        &self,
        series: &Series,
        mut visit: impl FnMut(&Node, Range<Timestamp>) -> Result<()>,
    ) -> Result<()> {
        for (id, replaced_at) in &series.nodes {
            let Some(node) = self.retained_node(*id)? else {
                continue;
            };
            let mut start = series
                .created_at
                .get(id)
                .copied()
                .unwrap_or(Timestamp(i64::MIN));
            for old in versions(self.catalog(), *id) {
                stop::check()?;
                let old = old?;
                if old.node.size_bytes() > 0 || old.is_expired() {
                    visit(&old.node, start..old.ended_at.min(*replaced_at))?;
                }
                start = old.ended_at;
            }

            if node.size_bytes() > 0 || *id == series.newest {
                visit(&node, start..*replaced_at)?;
            }
        }
        Ok(())
    }

    /// Returns the states of `series`, the oldest first.
    fn states_of(&self, series: &Series) -> Result<Vec<State>> {
        let mut states = Vec::new();
        self.for_each_version(series, |node, lifetime| {
            states.push(State {
                id: (node.id, node.version),
                since: Timestamp(i64::MIN),
                until: lifetime.end,
                written_at: lifetime.start,
                modified: node.mtime,
                size_bytes: node.size_bytes(),
            });
            Ok(())
        })?;

        states.sort_by_key(|state| state.until);
        for index in 1..states.len() {
            states[index].since = states[index - 1].until;
        }
        Ok(states)
    }

    /// Returns the versions that a thinned history does not keep.
    fn surplus(&self, states: &[State], utc_offset_ns: i64) -> Result<BTreeSet<VersionId>> {
        let a_day_ago = self.retention.accepted_now().0.saturating_sub(DAY_NS);
        let viewed_times = self.retention.holds().times();
        let has_content = |state: &&State| state.size_bytes > 0 || state.until == NEVER;
        let remaining: Vec<&State> = states.iter().filter(has_content).collect();

        let mut surplus = BTreeSet::new();
        // These windows spare the oldest version and the two newest.
        for window in remaining.windows(4) {
            let (state, next) = (window[1], window[2]);
            let State { since, until, .. } = *state;
            let period_ns = if until.0 > a_day_ago { HOUR_NS } else { DAY_NS };
            let period_of = |time: Timestamp| {
                // A version that begins at a full hour is the one of that hour.
                let local_ns = time.0.saturating_add(utc_offset_ns - 1);
                local_ns.div_euclid(period_ns)
            };

            // Comparing with the next remaining version leaves each period its last one, even if an
            // earlier run used another time zone.
            let ends_period = period_of(since) != period_of(next.since);
            let has_arrived_late = since.0.saturating_sub(state.modified.0) > MINUTE_NS;
            let is_kept = ends_period
                || (has_arrived_late && period_of(state.modified) != period_of(next.modified))
                || viewed_times
                    .iter()
                    .any(|time| (since..until).contains(time))
                || self.author_at(since)? != self.author_at(until)?
                || self.author_at(state.written_at)? != self.author_at(until)?;
            if !is_kept {
                surplus.insert(state.id);
            }
        }
        Ok(surplus)
    }

    /// Returns true if the history is large, and if removing `surplus` frees enough. Chunks that
    /// versions share count once.
    fn is_worth_thinning(
        &self,
        chunks: &dyn ChunkStore,
        series: &Series,
        surplus: &BTreeSet<VersionId>,
        thinning: Thinning,
    ) -> Result<bool> {
        let Some(file) = self.retained_node(series.newest)? else {
            return Ok(false);
        };
        if surplus.is_empty() {
            return Ok(false);
        }
        let mut counter = ChunkCounter::new(chunks);
        counter.new_bytes(&file)?;

        let mut kept_bytes = 0;
        self.for_each_version(series, |node, _| {
            if !surplus.contains(&(node.id, node.version)) {
                kept_bytes += counter.new_bytes(node)?;
            }
            Ok(())
        })?;

        let min_history_bytes = file.size_bytes().saturating_mul(MIN_HISTORY_FACTOR);
        let needed_bytes = thinning
            .min_freed_bytes
            .max(min_history_bytes.saturating_sub(kept_bytes));
        let mut freed_bytes = 0;
        self.for_each_version(series, |node, _| {
            if freed_bytes < needed_bytes {
                freed_bytes += counter.new_bytes(node)?;
            }
            Ok(())
        })?;
        Ok(freed_bytes >= needed_bytes)
    }
}

/// Adds up the chunks of several contents.
struct ChunkCounter<'a> {
    chunks: &'a dyn ChunkStore,
    pages: PageWalk,
    /// The first eight bytes of each chunk's hash, which are enough for an estimate.
    seen: HashSet<u64>,
}

impl<'a> ChunkCounter<'a> {
    fn new(chunks: &'a dyn ChunkStore) -> Self {
        Self {
            chunks,
            pages: PageWalk::default(),
            seen: HashSet::new(),
        }
    }

    /// Returns the size of the chunks of `node` that no earlier call has seen.
    fn new_bytes(&mut self, node: &Node) -> Result<u64> {
        let empty = ManifestRoot::default();
        let root = node.manifest_root().unwrap_or(&empty);

        let mut bytes = 0;
        // An unreadable page only makes the history look smaller. The scrub reports it.
        let read = |page: &_| Ok(self.chunks.get(page).ok());
        self.pages.visit(root, read, |extents: &[Extent], levels| {
            for extent in extents {
                if levels == 0 && !extent.id.is_hole() && self.seen.insert(extent.id.prefix()) {
                    bytes += extent.len_bytes;
                }
            }
            Ok(true)
        })?;
        Ok(bytes)
    }
}
