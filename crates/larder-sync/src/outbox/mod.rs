//! The outbox of unsent local changes, and the dirty flags on what those changes touch. Both are
//! stored alongside the device's replica of the catalog.
//!
//! The submodules are functions over a single catalog transaction, a [`Txn`], so a change and its
//! outbox entry are stored atomically. None of them contacts the server.
//!
//! - `local` applies and queues a local change, and `file_removal` cancels entries that a deletion
//!   makes unnecessary. `versions` decides which replaced content is sent nevertheless.
//! - `removed` cancels the claimed entries of deleted items, once the server's state is known.
//! - `pauses` makes a pause follow its file, and lets a deletion end an upload.
//! - `queue` stores the entries, and `dirty` flags the names and nodes that they touch.
//! - `server_state` applies the server's state to everything that is not dirty. `link_counts` and
//!   `times` track where nodes differ from the server's, and `known_entries` tracks how much of
//!   each folder is known. `outdated` lists the updates that could not be applied.
//! - `rewrite` replaces an entry after a rejection, and `conflicts` shares conflict records.
//!   `takeover` gives the later changes of a restored node to its copy.
//! - `databases` keeps a database and its journals together, and `database_conflict` copies them.
//! - `queued_removals` ties the deletions of an `rm -r` to the places of their folders, and
//!   `backups` ties a save to the content that it moves aside.
//! - `marks` stores facts that a node has no field for, and `xattrs` reads a new node's attributes.
//! - `hooks` reacts to the catalog's internal changes, and `keys` defines the storage layout.
//!
//! See `docs/design/sync.md`.

mod backups;
mod conflicts;
mod database_conflict;
pub(crate) mod databases;
mod dirty;
mod file_removal;
mod hooks;
pub(crate) mod keys;
mod known_entries;
mod link_counts;
mod local;
mod marks;
pub(crate) mod outdated;
pub(crate) mod pauses;
mod queue;
mod queued_removals;
mod removed;
mod rewrite;
mod server_state;
mod takeover;
mod times;
mod versions;
mod xattrs;

pub(crate) use backups::expect_saved_contents;
pub(crate) use conflicts::{mark_revived_step, received_record, redacted};
pub(crate) use database_conflict::{LocalVersion, copy_of};
pub(crate) use dirty::{mark_stale, request_refresh};
pub(crate) use file_removal::has_unsent_removal;
pub(crate) use known_entries::KnownEntries;
pub(crate) use local::{apply as apply_local, start_session};
pub(crate) use marks::Mark;
pub use queue::QueueState;
pub(crate) use queue::acknowledge;
pub(crate) use queued_removals::QueuedRemovals;
pub(crate) use rewrite::{FollowUp, give_up_version, hold, record_sent};
pub use rewrite::{Redirect, Rewrite};
pub use server_state::apply_remote;
pub(crate) use server_state::apply_response;
pub(crate) use server_state::is_backup_of;
pub use takeover::Takeover;
pub(crate) use times::record_server_ctime;

use databases::TrackedDatabase;
use dirty::DirtyFlag;
use hooks::DeviceHooks;
use larder_core::{
    ManifestRoot, Name, NameTiming, NodeId, QueuedEntry, Result, Timestamp, existing,
};
use larder_store::catalog::{PAGE_SIZE, RawTable, paginate};
use larder_store::kv::KeyValue;
use larder_store::kv_catalog::{OUTBOX_PREFIX, Transactional, Txn, check_format, decode};
use larder_store::{Catalog, Commit, Committed, Durability};
use outdated::DueItem;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A device's local catalog together with its outbox. All commits on a device go through this type.
pub struct MirrorStore {
    catalog: Arc<dyn Transactional>,
    /// A lower bound on all current and future entry numbers. Scans start here, because they would
    /// otherwise have to skip every entry acknowledged since the last checkpoint.
    first_queued: AtomicU64,
    /// See [`MirrorStore::set_uploading`].
    is_uploading: AtomicBool,
}

impl MirrorStore {
    /// Creates a store on top of `catalog`.
    pub fn new(catalog: Arc<dyn Transactional>) -> Self {
        Self {
            catalog,
            first_queued: AtomicU64::new(0),
            is_uploading: AtomicBool::new(false),
        }
    }

    /// Returns the catalog, for reading. It never contacts the server.
    pub fn catalog(&self) -> &dyn Catalog {
        &*self.catalog
    }

    /// Checks that this version of Larder can read the outbox, without changing anything.
    ///
    /// # Errors
    /// `Unsupported` if an entry has a newer format. Damage is reported when an entry is sent,
    /// because it must not keep the files from being read.
    pub(crate) fn check_format(&self) -> Result<()> {
        let entries = paginate(|last: Option<&KeyValue>| {
            let after = last.map(|(key, _)| &key[..]);
            self.catalog.pairs(OUTBOX_PREFIX, after, PAGE_SIZE)
        });
        for (_, value) in entries.map_while(Result::ok) {
            check_format(&value)?;
        }
        Ok(())
    }

    /// Applies a local commit, and queues its changes to names and nodes in the outbox.
    pub fn commit(&self, commit: Commit) -> Result<Committed> {
        self.catalog
            .transact(commit, &DeviceHooks, &mut |txn, ops| {
                for op in ops {
                    pauses::before_change(txn, &op, self.is_uploading.load(Ordering::Relaxed))?;
                    databases::before_change(txn, &op)?;
                    local::apply(txn, op)?;
                }
                Ok(())
            })
    }

    /// Records whether uploads are running or paused, as opposed to idle or failing. Deleting any
    /// large file then ends its upload, whereas an edit that is deleted offline stays restorable.
    pub(crate) fn set_uploading(&self, is_uploading: bool) {
        self.is_uploading.store(is_uploading, Ordering::Relaxed);
    }

    /// Runs `edit` in a transaction and commits it, without queuing anything automatically.
    pub fn edit(
        &self,
        at: Timestamp,
        durability: Durability,
        edit: impl FnOnce(&mut Txn<'_>) -> Result<()>,
    ) -> Result<Committed> {
        let commit = Commit {
            at,
            op_id: None,
            preconditions: Vec::new(),
            ops: Vec::new(),
            durability,
        };
        // `transact` takes an `FnMut`, so the `FnOnce` has to be moved out of an `Option`.
        let mut edit = Some(edit);
        self.catalog.transact(commit, &DeviceHooks, &mut |txn, _| {
            edit.take().expect("a commit without a quota runs once")(txn)
        })
    }

    /// Returns up to `limit` entries, starting at `number`.
    pub fn queued(&self, number: u64, limit: usize) -> Result<Vec<QueuedEntry>> {
        let lower_bound = self.first_queued.load(Ordering::Relaxed);
        // Read the next entry number before the scan, so that any entry added during the scan has
        // at least this number.
        let next = self.queue_state()?.next_number;
        // The scan excludes the key that it starts after, so pass the preceding number.
        let after = number.max(lower_bound).checked_sub(1).map(keys::entry);
        let entries =
            queue::parse_entries(&self.catalog.pairs(OUTBOX_PREFIX, after.as_deref(), limit)?)?;

        let has_scanned_from_start = number <= lower_bound && limit > 0;
        if has_scanned_from_start {
            let first = entries.first().map_or(next, |entry| entry.number);
            self.first_queued.fetch_max(first, Ordering::Relaxed);
        }
        Ok(entries)
    }

    /// Iterates over all entries. One that moves to the end meanwhile may appear twice.
    pub(crate) fn entries(&self) -> impl Iterator<Item = Result<QueuedEntry>> {
        paginate(|last: Option<&QueuedEntry>| {
            self.queued(last.map_or(0, |last| last.number + 1), PAGE_SIZE)
        })
    }

    /// Returns the newest queued content of each file that this device has not deleted since.
    ///
    /// The catalog may lack such a file: it disappears with a folder that someone else removes, and
    /// comes back as a conflict only once its entry is sent. Reads the whole outbox.
    pub fn unsent_contents(&self) -> Result<BTreeMap<NodeId, ManifestRoot>> {
        let mut contents = BTreeMap::new();
        let mut deleted = HashSet::new();
        for entry in self.entries() {
            for step in entry?.steps {
                if let Some(file) = step.subject()
                    && let Some(content) = step.manifest_root()
                {
                    contents.insert(file, content.clone());
                    deleted.remove(&file);
                }
                if let Some(file) = step.added_node() {
                    deleted.remove(&file);
                }
                deleted.extend(step.removed_file());
            }
        }

        contents.retain(|file, _| !deleted.contains(file));
        Ok(contents)
    }

    /// Returns true if the file that `entry` writes has been deleted, and need not be sent.
    pub(crate) fn is_abandoned(&self, entry: &QueuedEntry) -> Result<bool> {
        let [step] = &entry.steps[..] else {
            return Ok(false);
        };
        let Some(file) = step.subject() else {
            return Ok(false);
        };
        if existing(self.catalog.node(file))?.is_some_and(|node| node.nlink > 0) {
            return Ok(false);
        }

        let stored = self.catalog.value(&keys::entry(entry.number))?;
        Ok(stored.is_none()
            || matches!(
                versions::parse_trailer(stored).fate,
                versions::Fate::Expendable
            ))
    }

    /// Returns true if the content of entry `number` has been replaced, but is kept as a version.
    pub(crate) fn is_version(&self, number: u64) -> Result<bool> {
        let trailer = versions::parse_trailer(self.catalog.value(&keys::entry(number))?);
        Ok(matches!(trailer.fate, versions::Fate::Kept { .. }))
    }

    /// Returns true if entry `number` may be dropped instead of causing a conflict.
    pub(crate) fn is_expendable(&self, number: u64) -> Result<bool> {
        let trailer = versions::parse_trailer(self.catalog.value(&keys::entry(number))?);
        Ok(matches!(trailer.fate, versions::Fate::Expendable))
    }

    /// Returns when the first entry of the outbox was queued, or `None` if the outbox is empty.
    pub fn oldest_queued_at(&self) -> Result<Option<Timestamp>> {
        let Some(first) = self.queued(0, 1)?.pop() else {
            return Ok(None);
        };
        // The entry may have been acknowledged in the meantime.
        let Some(stored) = self.catalog.value(&keys::entry(first.number))? else {
            return Ok(None);
        };
        let queued_at = versions::parse_trailer(Some(stored)).queued_at;
        if queued_at != versions::LONG_AGO {
            return Ok(Some(queued_at));
        }

        // Older releases stored no time with an entry, but the change set the ctime of its nodes.
        let mut ctimes = Vec::new();
        for id in first.steps.iter().flat_map(|step| step.touched().nodes) {
            ctimes.extend(existing(self.catalog.node(id))?.map(|node| node.ctime));
        }
        Ok(ctimes.into_iter().min())
    }

    /// Returns the state of the outbox.
    pub fn queue_state(&self) -> Result<QueueState> {
        Ok(keys::decode_optional(self.catalog.value(keys::QUEUE_STATE)?)?.unwrap_or_default())
    }

    /// Returns the number of outbox steps that touch `node`.
    pub fn pending_step_count(&self, node: NodeId) -> Result<u32> {
        self.dirty_count(&keys::dirty_node(node))
    }

    /// Returns the number of outbox steps that touch `name` in `folder`.
    pub fn pending_name_step_count(&self, folder: NodeId, name: &Name) -> Result<u32> {
        self.dirty_count(&keys::dirty_name(folder, name))
    }

    fn dirty_count(&self, key: &[u8]) -> Result<u32> {
        Ok(
            keys::decode_optional(self.catalog.value(key)?)?
                .map_or(0, |flag: DirtyFlag| flag.count),
        )
    }

    /// Iterates over the nodes that outbox entries touch.
    pub(crate) fn dirty_nodes(&self) -> impl Iterator<Item = Result<NodeId>> {
        paginate(|last: Option<&KeyValue>| {
            self.catalog
                .pairs(keys::DIRTY_NODES, last.map(|(key, _)| &key[..]), PAGE_SIZE)
        })
        .map(|pair| keys::parse_number(&pair?.0).map(NodeId))
    }

    /// Returns the server's ctime of a node, if local changes are known to have made it differ from
    /// the local one.
    pub(crate) fn server_ctime(&self, node: NodeId) -> Result<Option<Timestamp>> {
        keys::decode_optional(self.catalog.value(&keys::server_ctime(node))?)
    }

    /// Returns the sorted numbers of the entries that were skipped when later ones were claimed for
    /// sending, and can therefore still be modified.
    pub(crate) fn open_numbers(&self) -> Result<Vec<u64>> {
        keys::from_json(
            self.catalog
                .record(RawTable::PushState, keys::OPEN_NUMBERS)?,
        )
    }

    /// Returns up to `limit` items that have to be fetched from the server.
    pub(crate) fn due_items(&self, limit: usize) -> Result<Vec<DueItem>> {
        let pairs = self.catalog.pairs(keys::DUE_ITEMS, None, limit)?;
        pairs.iter().map(DueItem::parse).collect()
    }

    /// Returns true if [`Mirror::refresh_some`](crate::Mirror::refresh_some) has work to do.
    pub fn needs_refresh(&self) -> Result<bool> {
        Ok(!self.due_items(1)?.is_empty())
    }

    /// Returns the entries from number `first` on.
    pub(crate) fn entries_from(&self, first: u64) -> impl Iterator<Item = Result<QueuedEntry>> {
        paginate(move |last: Option<&QueuedEntry>| {
            self.queued(last.map_or(first, |last| last.number + 1), PAGE_SIZE)
        })
    }

    /// Returns the databases that this device is using.
    pub(crate) fn tracked_databases(&self) -> Result<Vec<TrackedDatabase>> {
        paginate(|last: Option<&KeyValue>| {
            self.catalog
                .pairs(keys::DATABASES, last.map(|(key, _)| &key[..]), PAGE_SIZE)
        })
        .map(|pair| decode(&pair?.1))
        .collect()
    }

    /// Returns how much of a folder's contents is known.
    pub(crate) fn known_entries(&self, folder: NodeId) -> Result<KnownEntries> {
        KnownEntries::decode(
            self.catalog
                .record(RawTable::Mirror, &keys::node_record(folder))?
                .as_deref(),
        )
    }

    /// Returns how the server should treat the loss of a name by `file` at the time `at`.
    pub(crate) fn departure_timing(&self, file: NodeId, at: Timestamp) -> Result<NameTiming> {
        let key = keys::not_a_save(file);
        let stated_at = keys::decode_optional(self.catalog.record(RawTable::Removals, &key)?)?;
        Ok(if stated_at == Some(at) {
            NameTiming::NotASave
        } else {
            NameTiming::At(at)
        })
    }

    /// Returns true if a node's last name was removed on the server rather than on this device.
    pub(crate) fn is_removed_on_server(&self, node: NodeId) -> Result<bool> {
        let record = self
            .catalog
            .record(RawTable::Removals, &keys::node_record(node))?;
        // Also check the link count, because a node restored on the server keeps its record until
        // this device deletes the node.
        Ok(record.as_deref() == Some(file_removal::REMOVED_ON_SERVER)
            && existing(self.catalog.node(node))?.is_some_and(|node| node.nlink == 0))
    }
}
