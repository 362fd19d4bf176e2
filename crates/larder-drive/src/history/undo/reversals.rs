//! Reads the history, and works out for each node what taking back the selected changes means.

use crate::History;
use crate::history::filter::ChangeFilter;
use larder_core::{Error, Location, Node, NodeId, Result, Timestamp, existing, stop};
use larder_store::catalog::moves::MoveRole;
use larder_store::catalog::{OldVersion, PastChange, PastChangeKind, versions};
use std::collections::{BTreeMap, HashMap};

/// Maximum number of changes in the period, by anyone. Each takes about 100 bytes of memory.
const MAX_CHANGES: usize = 2_000_000;
/// Maximum number of files and folders to take back. Each takes about 800 bytes of memory.
const MAX_REVERSALS: usize = 400_000;

/// The way back from a node's present state to its state before the selected changes.
pub(super) struct Reversal {
    /// The node as it is now.
    pub(super) node: Node,
    /// The time of the first change that is taken back.
    pub(super) since: Timestamp,
    /// The time of the last change that is taken back.
    pub(super) until: Timestamp,
    /// The present names that the node gives up.
    pub(super) remove: Vec<Location>,
    /// The names that the node gets back, each with the time at which it last lost the name.
    pub(super) add: Vec<(Location, Timestamp)>,
    /// The version that the file returns to, if its content differs.
    pub(super) content: Option<OldVersion>,
}

impl Reversal {
    /// Returns true if the node has no name after the undo.
    pub(super) fn ends_deleted(&self) -> bool {
        self.add.is_empty() && self.remove.len() >= name_count(&self.node)
    }
}

/// Returns the number of names of a node, including names in deleted folders.
pub(super) fn name_count(node: &Node) -> usize {
    if node.is_folder() {
        // A folder has at most one name, whatever its link count.
        node.nlink.min(1) as usize
    } else {
        node.nlink as usize
    }
}

/// The changes since the start of the undo's period. A change is *selected* if its author and time
/// match the filter. All remaining changes count as made by *others*, including the same author's
/// changes after the end of the period, and the arrival of files from another project.
#[derive(Default)]
pub(super) struct Changes {
    /// The nodes whose last change is selected.
    pub(super) reversals: BTreeMap<NodeId, Reversal>,
    /// The nodes that have selected changes, but that others have changed since.
    pub(super) overtaken: Vec<NodeId>,
    /// The files and folders that a selected change has moved here from another project.
    pub(super) arrived: Vec<NodeId>,
    /// The last time at which others changed each node.
    pub(super) changed_by_others: HashMap<NodeId, Timestamp>,
    /// The last time at which others removed each name.
    pub(super) removed_by_others: HashMap<Location, Timestamp>,
}

impl History<'_> {
    /// Reads all changes since `since`, and divides them by the author and time in `filter`.
    pub(super) fn read_changes(&self, filter: &ChangeFilter, since: Timestamp) -> Result<Changes> {
        // The number of steps is unknown until all changes have been collected.
        stop::start_phase("reading", 0);
        let mut all = Vec::new();
        self.catalog().for_each_past_change(since, &mut |change| {
            if all.len() == MAX_CHANGES {
                return Err(too_many_changes());
            }
            all.push(change);
            Ok(())
        })?;
        stop::start_phase("reading", all.len());
        all.sort_unstable_by(|a, b| (a.node, a.at, &a.kind).cmp(&(b.node, b.at, &b.kind)));

        let mut selected_times = HashMap::new();
        let mut changes = Changes::default();
        for node_changes in all.chunk_by(|a, b| a.node == b.node) {
            let id = node_changes[0].node;
            let mut has_selected = false;
            // The index of the first change after the last one that is not selected.
            let mut run_start = 0;
            let mut arrival_len = 0;
            if let Some((len, role)) = self.arrival(node_changes)? {
                arrival_len = len;
                let arrived_at = node_changes[len - 1].at;
                if role != MoveRole::Inside
                    && self.is_selected(filter, arrived_at, &mut selected_times)?
                {
                    changes.arrived.push(id);
                }
            }

            for (index, change) in node_changes.iter().enumerate() {
                stop::step()?;
                if index >= arrival_len
                    && self.is_selected(filter, change.at, &mut selected_times)?
                {
                    has_selected = true;
                    continue;
                }
                run_start = index + 1;
                changes.changed_by_others.insert(id, change.at);
                if let PastChangeKind::Unlinked(name) = &change.kind {
                    let last = changes
                        .removed_by_others
                        .entry((change.folder, name.clone()))
                        .or_insert(change.at);
                    *last = change.at.max(*last);
                }
            }

            let is_last_selected = run_start < node_changes.len();
            if is_last_selected {
                if changes.reversals.len() == MAX_REVERSALS {
                    return Err(too_many_changes());
                }
                if let Some(reversal) = self.reversal(&node_changes[run_start..])? {
                    changes.reversals.insert(id, reversal);
                }
            } else if has_selected {
                changes.overtaken.push(id);
            }
        }
        Ok(changes)
    }

    /// Returns true if the commit at `at` matches `filter`. Caches the results in `cache`.
    fn is_selected(
        &self,
        filter: &ChangeFilter,
        at: Timestamp,
        cache: &mut HashMap<Timestamp, bool>,
    ) -> Result<bool> {
        if let Some(is_selected) = cache.get(&at) {
            return Ok(*is_selected);
        }
        let is_selected = filter.matches_time(at) && filter.matches_author(&self.author_at(at)?);
        cache.insert(at, is_selected);
        Ok(is_selected)
    }

    /// Returns the reversal of `run`, which are the last changes of one node, oldest first. Returns
    /// `None` if the node was deleted permanently, or is still a draft.
    fn reversal(&self, run: &[PastChange]) -> Result<Option<Reversal>> {
        let Some(node) = self.retained_node(run[0].node)?.filter(|node| !node.draft) else {
            return Ok(None);
        };
        let mut reversal = Reversal {
            node,
            since: run[0].at,
            until: run[run.len() - 1].at,
            remove: Vec::new(),
            add: Vec::new(),
            content: None,
        };

        let has_change = |kind: PastChangeKind| run.iter().any(|change| change.kind == kind);
        if has_change(PastChangeKind::Created) {
            if reversal.node.nlink > 0 {
                reversal.remove = self.catalog().names(reversal.node.id)?;
            }
            return Ok(Some(reversal));
        }

        // For each name, whether the node had it before the run, and the last change of it.
        let mut names: BTreeMap<Location, (bool, &PastChange)> = BTreeMap::new();
        for change in run {
            let (name, had_name) = match &change.kind {
                PastChangeKind::Linked(name) => (name, false),
                PastChangeKind::Unlinked(name) => (name, true),
                PastChangeKind::Created | PastChangeKind::Replaced => continue,
            };
            let location = (change.folder, name.clone());
            let (_, last) = names.entry(location).or_insert((had_name, change));
            *last = change;
        }
        for (location, (had_name, last)) in names {
            let has_name = self.occupant(&location)? == Some(reversal.node.id);
            if had_name && !has_name {
                reversal.add.push((location, last.at));
            } else if has_name && !had_name {
                reversal.remove.push(location);
            }
        }

        if has_change(PastChangeKind::Replaced) {
            for old in versions(self.catalog(), reversal.node.id) {
                let old = old?;
                if old.ended_at >= reversal.since {
                    if old.is_expired() || old.node.content != reversal.node.content {
                        reversal.content = Some(old);
                    }
                    break;
                }
            }
        }
        Ok(Some(reversal))
    }

    /// Returns the node that has a name now, even if it is a draft or its folder is deleted.
    pub(super) fn occupant(&self, (folder, name): &Location) -> Result<Option<NodeId>> {
        Ok(existing(self.catalog().lookup(*folder, name))?.map(|node| node.id))
    }
}

fn too_many_changes() -> Error {
    Error::invalid("there are too many changes to undo at once")
        .with_hint("choose a later time, or restore the folders to that time instead")
}
