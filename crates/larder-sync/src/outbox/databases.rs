//! Keeps the files of a [database] together while this device uses it.
//!
//! A database is *tracked* while one of its files is open for writing or has unsent changes. Its
//! record holds the server's state of all its files, as the local version is based on it:
//!
//! - Every change to one of the files expects that state, so the server never mixes two versions.
//! - Updates that differ from that state are withheld, so the mirror does not mix them either.
//!
//! For example, the laptop adds a row to `db-wal` while the desktop changes `db`. The laptop keeps
//! its own `db`, and the server rejects the log. `mirror::databases` takes over from there.

use super::outdated::Item;
use super::{dirty, keys, queue};
use larder_core::{
    Error, ErrorKind, Location, ManifestRoot, Node, NodeId, OutboxEntry, OutboxStep, Result,
};
use larder_device_proto::RemoteChange;
use larder_drive::database::{self, FILE_COUNT};
use larder_store::Op;
use larder_store::kv_catalog::{Txn, encode};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// A name, and the file that it refers to at some point.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NameState {
    pub(crate) at: Location,
    /// The node and, if it is known, the content. `None` if the name is unused.
    pub(crate) file: Option<(NodeId, Option<ManifestRoot>)>,
}

/// The record of a tracked database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TrackedDatabase {
    /// What the server is expected to have, in the order of [`database::files`].
    pub(crate) expected: [NameState; FILE_COUNT],
    /// The items whose updates have been withheld.
    pub(crate) withheld: Vec<Item>,
    /// True if there has turned out to be no real journal, so that each file is synced on its own.
    is_dissolved: bool,
}

impl NameState {
    /// Returns the state in which `at` refers to `node`. A draft counts as missing.
    pub(crate) fn new(at: &Location, node: Option<&Node>) -> Self {
        let node = node.filter(|node| !node.draft);
        Self {
            at: at.clone(),
            file: node.map(|node| (node.id, node.manifest_root().cloned())),
        }
    }

    /// Returns the id of the file.
    pub(crate) fn id(&self) -> Option<NodeId> {
        self.file.as_ref().map(|(id, _)| *id)
    }

    /// Returns true if `step` touches the name or its file.
    pub(crate) fn is_touched_by(&self, step: &OutboxStep) -> bool {
        let touched = step.touched();
        touched.names.contains(&self.at) || self.id().is_some_and(|id| touched.nodes.contains(&id))
    }

    /// Returns true if `change` shows that the server has something else.
    pub(crate) fn is_contradicted_by(&self, change: &RemoteChange) -> bool {
        let remote = match change {
            RemoteChange::Name { parent, name, node } => {
                let is_same_name = (parent, name) == (&self.at.0, &self.at.1);
                if is_same_name && node.as_ref().map(|remote| remote.node.id) != self.id() {
                    return true;
                }
                node.as_ref()
            }
            RemoteChange::Node(remote) => Some(remote),
            RemoteChange::Gone(id) => return self.id() == Some(*id),
        };
        let (Some(remote), Some((id, content))) = (remote, &self.file) else {
            return false;
        };

        let node = &remote.node;
        let is_elsewhere = |name| (node.parent, name) != (self.at.0, &self.at.1);
        let has_moved = node.nlink == 1 && node.name.as_ref().is_some_and(is_elsewhere);
        node.id == *id
            && (has_moved || (content.is_some() && node.manifest_root() != content.as_ref()))
    }

    /// Returns the states before and after `step`, if the step changes the name or the content.
    fn transition(&self, step: &OutboxStep) -> Option<[Self; 2]> {
        let is_here = |at: &Location| *at == self.at;
        let file = |id: &NodeId, content: Option<&ManifestRoot>| Some((*id, content.cloned()));
        let files = match step {
            OutboxStep::Content {
                node, was, head, ..
            } if self.id() == Some(*node) => [file(node, was.as_ref()), file(node, Some(head))],
            OutboxStep::Create { at, node } if is_here(at) => {
                [None, file(&node.node.id, node.node.manifest_root())]
            }
            OutboxStep::Link { node, at } | OutboxStep::Undelete { node, to: at }
                if is_here(at) =>
            {
                [None, file(node, None)]
            }
            OutboxStep::Unlink { at, node, was, .. } if is_here(at) => {
                [file(node, was.as_ref()), None]
            }
            OutboxStep::Rename { node, from, .. } if is_here(from) => [file(node, None), None],
            OutboxStep::Rename { node, to, over, .. } if is_here(to) => {
                [over.clone(), file(node, None)]
            }
            OutboxStep::Exchange { a, b } if is_here(&a.0) => [file(&a.1, None), file(&b.1, None)],
            OutboxStep::Exchange { a, b } if is_here(&b.0) => [file(&b.1, None), file(&a.1, None)],
            _ => return None,
        };
        Some(files.map(|file| Self {
            at: self.at.clone(),
            file,
        }))
    }

    /// Advances to the state after `step`.
    pub(crate) fn apply(&mut self, step: &OutboxStep) {
        if let Some([_, after]) = self.transition(step) {
            *self = after;
        }
    }

    /// Takes an unknown content, such as that of a renamed file, from the mirror. That is only
    /// possible while the file has no unsent changes.
    fn learn_content(&mut self, txn: &Txn<'_>) -> Result<()> {
        if let Some((id, content @ None)) = &mut self.file
            && dirty::node_flag(txn, *id)?.is_none()
        {
            *content = txn
                .find_node(*id)?
                .and_then(|node| node.manifest_root().cloned());
        }
        Ok(())
    }
}

impl TrackedDatabase {
    /// Returns the location of the database itself.
    pub(crate) fn at(&self) -> &Location {
        &self.expected[0].at
    }

    /// Returns true if an entry with these `steps` creates, writes or removes one of the files, or
    /// moves or replaces the database. Entries with several steps come from conflict resolution,
    /// and have their own preconditions.
    pub(crate) fn is_written_by(&self, steps: &[OutboxStep]) -> bool {
        let names = match steps {
            _ if self.is_dissolved => return false,
            [
                OutboxStep::Create { .. } | OutboxStep::Content { .. } | OutboxStep::Unlink { .. },
            ] => &self.expected[..],
            [OutboxStep::Rename { .. }] => &self.expected[..1],
            _ => return false,
        };
        names
            .iter()
            .any(|name| name.transition(&steps[0]).is_some())
    }

    /// Makes the `entries` of a request that write to this database expect all of its files.
    pub(crate) fn add_expectations(mut self, entries: &mut [OutboxEntry]) {
        for entry in entries {
            if self.is_written_by(&entry.steps) {
                for NameState { at, file } in self.expected.clone() {
                    entry.steps.push(OutboxStep::Expect { at, file });
                }
            }
            self.apply(&entry.steps);
        }
    }

    fn apply(&mut self, steps: &[OutboxStep]) {
        for step in steps {
            for name in &mut self.expected {
                name.apply(step);
            }
        }
    }

    fn save(&self, txn: &mut Txn<'_>) {
        txn.write(keys::database(self.at()), Some(encode(self)));
    }

    /// Ends the tracking, and has the withheld items fetched again.
    pub(crate) fn release(&self, txn: &mut Txn<'_>) -> Result<()> {
        txn.write(keys::database(self.at()), None);
        for item in &self.withheld {
            dirty::request_refresh(txn, item)?;
        }
        Ok(())
    }
}

fn load(txn: &Txn<'_>, at: &Location) -> Result<Option<TrackedDatabase>> {
    keys::decode_optional(txn.read(&keys::database(at))?)
}

/// Returns all tracked databases.
pub(crate) fn tracked(txn: &Txn<'_>) -> Result<Vec<TrackedDatabase>> {
    let mut databases = Vec::new();
    for key in txn.keys_with_prefix(keys::DATABASES, usize::MAX)? {
        databases.extend(keys::decode_optional::<TrackedDatabase>(txn.read(&key)?)?);
    }
    Ok(databases)
}

/// Starts to track a database if `op` is a mount's change to a journal, or to a file that has one.
/// A file that is named like a database may also have a journal that this device has not heard of.
pub(super) fn before_change(txn: &mut Txn<'_>, op: &Op) -> Result<()> {
    let (at, is_new) = match op {
        Op::Rename { from, to, .. } => {
            for at in [from, to] {
                if database::has_usual_extension(&at.1) {
                    track(txn, at)?;
                }
            }
            return Ok(());
        }
        Op::Unlink { parent, name, .. } if database::has_usual_extension(name) => {
            return track(txn, &(*parent, name.clone()));
        }
        Op::Create { parent, name, node } if node.draft => ((*parent, name.clone()), true),
        Op::SetContent {
            node,
            base: Some(_),
            ..
        } => match txn.find_node(*node)? {
            Some(Node {
                parent,
                name: Some(name),
                draft,
                ..
            }) => ((parent, name), draft),
            _ => return Ok(()),
        },
        _ => return Ok(()),
    };

    match database::location_of_journal(&at) {
        Some(database) => {
            if load(txn, &database)?.is_some_and(|known| known.is_dissolved) {
                txn.write(keys::database(&database), None);
            }
            track(txn, &database)
        }
        None if is_new => Ok(()),
        None if database::has_usual_extension(&at.1) || has_journal(txn, &at)? => track(txn, &at),
        None => Ok(()),
    }
}

/// Starts to track the database at `at`, unless it is tracked already or there is no such file.
pub(crate) fn track(txn: &mut Txn<'_>, at: &Location) -> Result<()> {
    let Some(locations) = database::locations(at) else {
        return Ok(());
    };
    if txn.read(&keys::database(at))?.is_some() || !is_used_name(txn, at)? {
        return Ok(());
    }

    let mut expected = locations.map(|at| NameState::new(&at, None));
    for name in &mut expected {
        let node = local_node(txn, &name.at)?;
        if node.as_ref().is_some_and(|node| !node.is_file()) {
            return Ok(());
        }
        *name = state_before_outbox(txn, &name.at, node.as_ref())?;
    }
    let database = TrackedDatabase {
        expected,
        withheld: Vec::new(),
        is_dissolved: false,
    };
    database.save(txn);
    Ok(())
}

/// Stops treating the files at `at` as one unit, until this device writes a journal. The record
/// stays, because the server's next response would otherwise start the tracking again.
pub(crate) fn dissolve(txn: &mut Txn<'_>, at: &Location) -> Result<()> {
    if let Some(mut database) = load(txn, at)? {
        database.release(txn)?;
        database.withheld.clear();
        database.is_dissolved = true;
        database.save(txn);
    }
    Ok(())
}

/// Returns the state of a name without its unsent changes, by undoing them from the newest one.
fn state_before_outbox(txn: &Txn<'_>, at: &Location, node: Option<&Node>) -> Result<NameState> {
    let mut state = NameState::new(at, node);
    let name_steps = dirty::name_flag(txn, at)?.map_or(0, |flag| flag.count);
    // A draft counts as a step, but has no entry.
    let mut seen_name_steps = u32::from(node.is_some_and(|node| node.draft));
    let mut seen_node_steps: HashMap<NodeId, u32> = HashMap::new();

    for number in (0..queue::queue_state(txn)?.next_number).rev() {
        let mut has_more = seen_name_steps < name_steps;
        if let Some(id) = state.id()
            && let Some(flag) = dirty::node_flag(txn, id)?
        {
            has_more |= seen_node_steps
                .get(&id)
                .is_none_or(|seen| *seen < flag.count);
        }
        if !has_more {
            break;
        }

        let Some(entry) = queue::get_entry(txn, number)? else {
            continue;
        };
        for step in entry.steps.iter().rev() {
            let touched = step.touched();
            seen_name_steps += u32::from(touched.names.contains(at));
            for id in touched.nodes {
                *seen_node_steps.entry(id).or_default() += 1;
            }
            if let Some([before, _]) = state.transition(step) {
                state = before;
            }
        }
    }
    Ok(state)
}

/// Records that the server has applied `entries`, which must have left the outbox.
pub(crate) fn acknowledge(txn: &mut Txn<'_>, entries: &[OutboxEntry]) -> Result<()> {
    for before in tracked(txn)? {
        let mut database = before.clone();
        for entry in entries {
            database.apply(&entry.steps);
        }
        for name in &mut database.expected {
            name.learn_content(txn)?;
        }
        if database != before {
            database.save(txn);
        }
    }
    Ok(())
}

/// Starts to track the databases in use that `changes` would give another journal. `writers` are
/// the files that are open for writing.
pub(crate) fn track_changed_journals(
    txn: &mut Txn<'_>,
    changes: &[RemoteChange],
    writers: &[NodeId],
) -> Result<()> {
    for change in changes {
        let journal = match change {
            RemoteChange::Name { parent, name, .. } => (*parent, name.clone()),
            RemoteChange::Node(remote) => match &remote.node.name {
                Some(name) => (remote.node.parent, name.clone()),
                None => continue,
            },
            RemoteChange::Gone(_) => continue,
        };
        if let Some(at) = database::location_of_journal(&journal)
            && (is_open(txn, &at, writers)? || has_unsent_changes(txn, &at)?)
            && state_before_outbox(txn, &journal, local_node(txn, &journal)?.as_ref())?
                .is_contradicted_by(change)
        {
            track(txn, &at)?;
        }
    }
    Ok(())
}

/// Takes other clients' changes to tracked databases out of `changes`.
pub(crate) fn withhold(txn: &mut Txn<'_>, changes: &mut Vec<RemoteChange>) -> Result<()> {
    for mut database in tracked(txn)? {
        if database.is_dissolved {
            continue;
        }

        let count_before = database.withheld.len();
        let is_foreign = |change: &mut RemoteChange| {
            database
                .expected
                .iter()
                .any(|name| name.is_contradicted_by(change))
        };
        for change in changes.extract_if(.., is_foreign) {
            let item = match change {
                RemoteChange::Name { parent, name, .. } => Item::Name((parent, name)),
                RemoteChange::Node(remote) => Item::Node(remote.node.id),
                RemoteChange::Gone(id) => Item::Node(id),
            };
            if !database.withheld.contains(&item) {
                database.withheld.push(item);
            }
        }
        if database.withheld.len() > count_before {
            database.save(txn);
        }
    }
    Ok(())
}

/// Lets the databases in the new folder `from` follow their files into the server's folder `to`.
pub(super) fn merge_folder(txn: &mut Txn<'_>, from: NodeId, to: NodeId) -> Result<()> {
    for mut database in tracked(txn)? {
        if database.at().0 == from {
            txn.write(keys::database(database.at()), None);
            for name in &mut database.expected {
                name.at.0 = to;
            }
            database.save(txn);
        }
    }
    Ok(())
}

/// Returns true if a file of the database at `at` is a draft, or one of `writers`.
pub(crate) fn is_open(txn: &Txn<'_>, at: &Location, writers: &[NodeId]) -> Result<bool> {
    for at in database::locations(at).iter().flatten() {
        if local_node(txn, at)?.is_some_and(|node| node.draft || writers.contains(&node.id)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Fails with `Locked` if the database at `at` [is open](is_open), so that its conflict must wait.
pub(crate) fn check_closed(txn: &Txn<'_>, at: &Location, writers: &[NodeId]) -> Result<()> {
    if is_open(txn, at, writers)? {
        let reason =
            "another device has changed this database: close it here to keep both versions";
        return Err(Error::new(ErrorKind::Locked, reason));
    }
    Ok(())
}

/// Returns true if the outbox has changes to a file of the database at `at`.
pub(crate) fn has_unsent_changes(txn: &Txn<'_>, at: &Location) -> Result<bool> {
    for at in database::locations(at).iter().flatten() {
        if dirty::name_flag(txn, at)?.is_some() {
            return Ok(true);
        }
        if let Some(id) = txn.entry(at.0, &at.1)?
            && dirty::node_flag(txn, id)?.is_some()
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns true if the database at `at` has a journal, or has had one since it was last sent.
pub(crate) fn has_journal(txn: &Txn<'_>, at: &Location) -> Result<bool> {
    for journal in database::locations(at).iter().flatten().skip(1) {
        if is_used_name(txn, journal)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns true if a name exists, or its removal has not been sent.
pub(super) fn is_used_name(txn: &Txn<'_>, at: &Location) -> Result<bool> {
    Ok(txn.entry(at.0, &at.1)?.is_some() || dirty::name_flag(txn, at)?.is_some())
}

/// Returns the node that a name refers to in the mirror.
pub(super) fn local_node(txn: &Txn<'_>, (folder, name): &Location) -> Result<Option<Node>> {
    match txn.entry(*folder, name)? {
        Some(id) => txn.find_node(id),
        None => Ok(None),
    }
}
