//! What a device stores beside its copy of the server's catalog: the outbox, and marks on what it touches.
//!
//! The modules are functions over one commit of the catalog, a [`Txn`]. So a change and its entry are stored
//! together or not at all. None of them asks the server.
//!
//! - `local` applies a change of this device and queues it, and `file_removal` cancels what a removal makes
//!   needless.
//! - `queue` has the entries, and `marks` the names and nodes that they touch.
//! - `adopt` stores the server's state of what is not marked. `link_counts` and `times` remember where nodes
//!   differ from the server's, and `known_entries` how much of a folder is known.
//! - `rewrite` replaces an entry after a refusal.
//! - `hooks` follows what the catalog does by itself, and `keys` says where all of this is stored.
//!
//! See `docs/design/sync.md`.

mod adopt;
mod file_removal;
mod hooks;
pub(crate) mod keys;
mod known_entries;
mod link_counts;
mod local;
mod marks;
mod queue;
mod rewrite;
mod times;

pub use adopt::adopt;
pub(crate) use known_entries::KnownEntries;
pub(crate) use local::start_session;
pub(crate) use marks::mark_stale;
pub use queue::QueueState;
pub(crate) use queue::{ReconcileMarker, acknowledge, end_doubt};
pub(crate) use rewrite::note_sent;
pub use rewrite::{Redirect, Rewrite};
pub(crate) use times::record_server_ctime;

use hooks::DeviceHooks;
use larder_core::{Name, NodeId, QueuedEntry, Result, Timestamp, existing};
use larder_store::catalog::{PAGE, RawTable, paged};
use larder_store::kv::KeyValue;
use larder_store::kv_catalog::{OUTBOX_PREFIX, Transactional, Txn};
use larder_store::{Catalog, Commit, Committed, Durability};
use marks::PendingMark;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The local catalog of a device, with its outbox. All commits of a device go through it.
pub struct MirrorStore {
    catalog: Arc<dyn Transactional>,
    /// No entry has a number below this, now or later. Scans start here; otherwise they would pass over every
    /// entry that was acknowledged since the last checkpoint.
    first_queued: AtomicU64,
}

impl MirrorStore {
    /// Returns the store in `catalog`.
    pub fn new(catalog: Arc<dyn Transactional>) -> Self {
        Self { catalog, first_queued: AtomicU64::new(0) }
    }

    /// Returns the catalog, for reading. It never asks the server.
    pub fn catalog(&self) -> &dyn Catalog {
        &*self.catalog
    }

    /// Makes a commit of this device, and queues its changes of names and nodes.
    pub fn commit(&self, commit: Commit) -> Result<Committed> {
        self.catalog.transact(commit, &DeviceHooks, &mut |txn, ops| {
            ops.into_iter().try_for_each(|op| local::apply(txn, op))
        })
    }

    /// Commits what `edit` does, and queues nothing by itself.
    pub fn edit(
        &self,
        at: Timestamp,
        durability: Durability,
        edit: impl FnOnce(&mut Txn<'_>) -> Result<()>,
    ) -> Result<Committed> {
        let commit = Commit { at, op_id: None, expect: Vec::new(), ops: Vec::new(), durability };
        let mut edit = Some(edit);
        self.catalog.transact(commit, &DeviceHooks, &mut |txn, _| {
            edit.take().expect("a commit without a quota runs once")(txn)
        })
    }

    /// Returns up to `limit` entries from `number` on.
    pub fn queued(&self, number: u64, limit: usize) -> Result<Vec<QueuedEntry>> {
        let known = self.first_queued.load(Ordering::Relaxed);
        // Read before the scan: an entry added during it has at least this number.
        let next = self.queue_state()?.next;
        let after = number.max(known).checked_sub(1).map(keys::queued);
        let entries = queue::parse_entries(&self.catalog.pairs(OUTBOX_PREFIX, after.as_deref(), limit)?)?;
        if number <= known && limit > 0 {
            let first = entries.first().map_or(next, |entry| entry.number);
            self.first_queued.fetch_max(first, Ordering::Relaxed);
        }
        Ok(entries)
    }

    /// Returns the state of the outbox.
    pub fn queue_state(&self) -> Result<QueueState> {
        Ok(keys::decoded(self.catalog.value(keys::QUEUE_STATE)?)?.unwrap_or_default())
    }

    /// Returns how many steps in the outbox touch a node, or with `name`, that name in the folder `node`.
    pub fn queued_times(&self, node: NodeId, name: Option<&Name>) -> Result<u32> {
        let key = name.map_or_else(|| keys::mark_node(node), |name| keys::mark_name(node, name));
        Ok(keys::decoded(self.catalog.value(&key)?)?.map_or(0, |mark: PendingMark| mark.count))
    }

    /// Iterates over the nodes that entries touch.
    pub(crate) fn marked_nodes(&self) -> impl Iterator<Item = Result<NodeId>> {
        paged(|last: Option<&KeyValue>| {
            self.catalog.pairs(keys::MARKED_NODES, last.map(|(key, _)| &key[..]), PAGE)
        })
        .map(|pair| keys::number_in(&pair?.0).map(NodeId))
    }

    /// Returns the server's ctime of a node, if local changes are known to have made it differ from the local
    /// one.
    pub(crate) fn server_ctime(&self, node: NodeId) -> Result<Option<Timestamp>> {
        keys::decoded(self.catalog.value(&keys::server_ctime(node))?)
    }

    /// Returns the numbers, in order, of the entries that stayed open while later ones were claimed.
    pub(crate) fn open_numbers(&self) -> Result<Vec<u64>> {
        keys::from_json(self.catalog.record(RawTable::Pushing, keys::OPEN_NUMBERS)?)
    }

    /// Returns the newest moment at which the mirror may have come to differ from the server.
    pub(crate) fn newest_doubt(&self) -> Result<ReconcileMarker> {
        keys::from_json(self.catalog.record(RawTable::Pushing, keys::RECONCILE_MARKER)?)
    }

    /// Returns how much of a folder's contents is known.
    pub(crate) fn known_entries(&self, folder: NodeId) -> Result<KnownEntries> {
        KnownEntries::decode(self.catalog.record(RawTable::Mirror, &keys::of_id(folder))?.as_deref())
    }

    /// Returns true if a node lost its last name at the server and not on this device.
    pub(crate) fn is_removed_at_server(&self, node: NodeId) -> Result<bool> {
        let record = self.catalog.record(RawTable::Removals, &keys::of_id(node))?;
        // A node that got a name at the server again keeps its record until this device removes it.
        Ok(record.as_deref() == Some(file_removal::AT_SERVER)
            && existing(self.catalog.node(node))?.is_some_and(|node| node.nlink == 0))
    }
}
