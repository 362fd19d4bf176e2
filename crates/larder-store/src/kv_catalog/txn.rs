//! One commit in progress. Its reads see its own writes, and nothing is applied before every
//! operation has succeeded.

use super::counts::Totals;
use super::keys;
use super::purge_list::PurgeList;
use crate::catalog::{Author, CatalogChange, Committed, NodeTimes, RawTable, paginate};
use crate::kv::{KeyValue, Kv, WriteBatch};
use crate::locks::LockOp;
use larder_core::{
    Error, ErrorKind, Location, Name, NameTiming, Node, NodeId, OpId, ProjectNumber, Result,
    Timestamp,
};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::{Bound, Range};
use std::sync::atomic::AtomicU64;

/// Callbacks that let a mirror take part in catalog operations, because it stores extra state about
/// nodes.
pub trait TxnHooks {
    /// Called before an operation of [`Txn::apply_local`] gives `node` a new version and ctime.
    fn before_local_change(&self, txn: &mut Txn<'_>, node: &Node) -> Result<()>;

    /// Called when a draft has lost its name.
    fn draft_removed(&self, txn: &mut Txn<'_>, at: &Location) -> Result<()>;

    /// Called at the end of a commit that completes a [save](super::saves), in which the file `new`
    /// has taken the name `at` from `old`.
    fn file_saved(&self, txn: &mut Txn<'_>, old: NodeId, new: NodeId, at: &Location) -> Result<()>;

    /// Returns folders that a purge must keep regardless of [`TxnHooks::is_needed`].
    fn needed_folders(&self, txn: &Txn<'_>) -> Result<HashSet<NodeId>>;

    /// Returns true if a purge must keep a deleted node.
    fn is_needed(&self, txn: &Txn<'_>, node: &Node) -> Result<bool>;

    /// Returns `node` with a link count that includes all its names. Called before a purge removes
    /// one of them.
    fn with_all_names(&self, txn: &mut Txn<'_>, node: Node) -> Result<Node>;

    /// Deletes the mirror's state about a node that is being permanently deleted.
    fn forget(&self, txn: &mut Txn<'_>, node: &Node) -> Result<()>;
}

/// Timestamps from a device that are applied to a node if the commit changes that node.
pub(super) struct AcceptedTimes {
    pub(super) times: NodeTimes,
    /// The version and the ctime before the commit; `None` for a new node.
    pub(super) before: Option<(u64, Timestamp)>,
}

/// What a device has reported about the time of a change.
#[derive(Clone, Copy)]
pub(super) enum DeviceTime {
    /// The time of the node's latest change of any kind.
    Ctime(Timestamp),
    /// The timing of this very change of name.
    Stated(NameTiming),
}

/// A commit in progress. Its reads see its own writes. [`Transactional`](super::Transactional)
/// lists what a mirror can do with it.
pub struct Txn<'a> {
    kv: &'a dyn Kv,
    /// The next id that the catalog assigns.
    pub(super) next_id: &'a AtomicU64,
    /// The history that the commit purges.
    pub(super) purge_list: &'a PurgeList,
    /// Set for each commit of a mirror.
    pub(super) hooks: Option<&'a dyn TxnHooks>,
    edits: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    pub(super) at: Timestamp,
    pub(super) totals: Totals,
    pub(super) committed: Committed,
    /// True if a purge has encountered a file in a deleted folder that is or was hard-linked.
    pub(super) purged_links: bool,
    /// True if the operations are local changes that the server has not acknowledged.
    pub(super) is_local: bool,
    /// Timestamps that are applied at the end of the commit to the nodes that it has changed.
    pub(super) times: Vec<AcceptedTimes>,
    /// When a device changed each node, by its own clock, whether or not the time was accepted.
    /// The key includes the index of the first change to which the time applies.
    pub(super) device_times: BTreeMap<(NodeId, usize), DeviceTime>,
    /// The indexes of the changes that only record an earlier deletion of a whole folder.
    pub(super) earlier_deletions: Vec<std::ops::Range<usize>>,
    /// The indexes of the changes that remove one of a file's several names, or that restore the
    /// file under another hard link than its last one.
    pub(super) hard_link_changes: HashSet<usize>,
    /// The author of the commit.
    pub(super) author: Option<Author>,
    /// The project whose feed is notified of the changed records.
    pub(super) feed_project: Option<ProjectNumber>,
    /// Lock operations, which are applied at the end of the commit.
    pub(super) lock_ops: Vec<LockOp>,
    /// Cached depths of the folders that receive new entries. Cleared whenever a folder may have
    /// moved.
    pub(super) depths: HashMap<NodeId, usize>,
    /// A range of node ids known to be absent from the index.
    free_ids: Range<u64>,
    /// A range of entry keys, all in one folder, known to be absent from the index.
    free_names: Range<Vec<u8>>,
    /// Folders created by this commit, which have no entries in the index.
    pub(super) new_folders: HashSet<NodeId>,
}

impl<'a> Txn<'a> {
    /// Creates a transaction with empty totals. The real totals are filled in once it holds the
    /// commit lock.
    pub(super) fn new(
        kv: &'a dyn Kv,
        next_id: &'a AtomicU64,
        at: Timestamp,
        purge_list: &'a PurgeList,
        hooks: Option<&'a dyn TxnHooks>,
    ) -> Self {
        Self {
            kv,
            next_id,
            purge_list,
            hooks,
            edits: BTreeMap::new(),
            at,
            totals: Totals::empty(),
            committed: Committed::default(),
            purged_links: false,
            is_local: false,
            times: Vec::new(),
            device_times: BTreeMap::new(),
            earlier_deletions: Vec::new(),
            hard_link_changes: HashSet::new(),
            author: None,
            feed_project: None,
            lock_ops: Vec::new(),
            depths: HashMap::new(),
            free_ids: 0..0,
            free_names: Vec::new()..Vec::new(),
            new_folders: HashSet::new(),
        }
    }

    /// Returns the value of a key.
    pub fn read(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        match self.edits.get(key) {
            Some(value) => Ok(value.clone()),
            None => self.kv.get(key),
        }
    }

    /// See [`Kv::disk_room_bytes`].
    pub fn disk_room_bytes(&self) -> Result<Option<u64>> {
        self.kv.disk_room_bytes()
    }

    /// Returns true if change number `index` only records an earlier deletion of a whole folder.
    pub(super) fn is_earlier_deletion(&self, index: usize) -> bool {
        self.earlier_deletions
            .iter()
            .any(|range| range.contains(&index))
    }

    /// Records an idempotency key.
    pub(super) fn mark_applied(&mut self, id: OpId) -> Result<()> {
        let key = keys::operation(id);
        if self.read(&key)?.is_some() {
            return Err(Error::exists("the operation has already been applied"));
        }
        self.write(key, Some(keys::encode(&self.at)));
        Ok(())
    }

    /// Returns a value as it was before this commit.
    pub(super) fn read_before(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.kv.get(key)
    }

    /// Sets the value of a key; `None` deletes it.
    pub fn write(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        self.edits.insert(key, value);
    }

    /// Returns up to `limit` keys with `prefix`, in no particular order, including the changes of
    /// this commit.
    pub fn keys_with_prefix(&self, prefix: &[u8], limit: usize) -> Result<Vec<Vec<u8>>> {
        let pending = self
            .edits
            .range(prefix.to_vec()..)
            .take_while(|(key, _)| key.starts_with(prefix));
        let mut found: Vec<_> = pending
            .filter(|(_, v)| v.is_some())
            .map(|(k, _)| k.clone())
            .take(limit)
            .collect();

        let mut stored = paginate(|last: Option<&Vec<u8>>| {
            self.kv
                .keys(prefix, last.map(Vec::as_slice), super::PAGE_SIZE)
        });
        while found.len() < limit
            && let Some(key) = stored.next()
        {
            let key = key?;
            if !self.edits.contains_key(&key) {
                found.push(key);
            }
        }
        Ok(found)
    }

    /// Returns the next page of pairs with `prefix` after the key `after`, in order, including this
    /// commit's changes. The page may be shorter or longer than `limit`, and is empty only at the
    /// end.
    pub fn pairs_after(&self, prefix: &[u8], after: &[u8], limit: usize) -> Result<Vec<KeyValue>> {
        let mut after = after.to_vec();
        loop {
            let page = self.kv.scan(prefix, Some(&after), limit)?;
            // If the page is full, edits after its last key belong to a later page.
            let end = match page.last() {
                Some((last, _)) if page.len() == limit => Some(last.clone()),
                _ => None,
            };
            let mut found: BTreeMap<Vec<u8>, Vec<u8>> = page.into_iter().collect();

            let pending = self
                .edits
                .range::<[u8], _>((Bound::Excluded(&after[..]), Bound::Unbounded));
            let is_within =
                |key: &[u8]| key.starts_with(prefix) && end.as_deref().is_none_or(|end| key <= end);
            for (key, value) in pending.take_while(|(key, _)| is_within(key)) {
                match value {
                    Some(value) => found.insert(key.clone(), value.clone()),
                    None => found.remove(key),
                };
            }

            match end {
                // This commit has deleted every key of the page.
                Some(end) if found.is_empty() => after = end,
                _ => return Ok(found.into_iter().collect()),
            }
        }
    }

    /// Returns a node, if it exists.
    pub fn find_node(&self, id: NodeId) -> Result<Option<Node>> {
        self.read(&keys::node(id))?
            .map(|bytes| keys::decode(&bytes))
            .transpose()
    }

    /// Returns a node as it was before this commit.
    pub fn node_before(&self, id: NodeId) -> Result<Option<Node>> {
        self.read_before(&keys::node(id))?
            .map(|bytes| keys::decode(&bytes))
            .transpose()
    }

    /// Returns a node; `NotFound` if there is none.
    pub fn node(&self, id: NodeId) -> Result<Node> {
        self.find_node(id)?
            .ok_or_else(|| Error::not_found(format!("node {id} not found")))
    }

    /// Returns a folder that exists and is not deleted itself.
    pub(super) fn folder(&self, id: NodeId) -> Result<Node> {
        let node = self.node(id)?;
        if !node.is_folder() {
            return Err(Error::new(
                ErrorKind::NotADirectory,
                format!("node {id} is not a folder"),
            ));
        }
        if node.nlink == 0 {
            return Err(Error::not_found(format!("folder {id} is deleted")));
        }
        Ok(node)
    }

    /// Returns the id of the node that `name` in `parent` refers to.
    pub fn entry(&self, parent: NodeId, name: &Name) -> Result<Option<NodeId>> {
        let key = keys::entry(parent, name);
        let is_absent_from_index =
            self.new_folders.contains(&parent) || self.free_names.contains(&key);
        let id = if is_absent_from_index {
            self.edits.get(&key).cloned().flatten()
        } else {
            self.read(&key)?
        };
        id.map(|id| keys::decode_id(&id)).transpose()
    }

    /// Returns true if `name` exists in `parent`. Checking a run of names in ascending order costs
    /// only three index reads in total, which matters because a recursive copy fills a folder over
    /// many commits.
    pub(super) fn is_taken(&mut self, parent: NodeId, name: &Name) -> Result<bool> {
        let key = keys::entry(parent, name);
        if let Some(node) = self.edits.get(&key) {
            return Ok(node.is_some());
        }
        if self.new_folders.contains(&parent) || self.free_names.contains(&key) {
            return Ok(false);
        }
        if self.kv.get(&key)?.is_some() {
            return Ok(true);
        }

        // The name is free. If the previous free name was in the same folder, more are likely to
        // follow, so remember that all names up to the next stored entry are free too.
        let folder_prefix = keys::entries(parent);
        let is_same_folder_again = self.free_names.start.starts_with(&folder_prefix);
        let end = if is_same_folder_again {
            match self.kv.scan(&folder_prefix, Some(&key), 1)?.pop() {
                Some((next, _)) => next,
                None => keys::entries(NodeId(parent.0.saturating_add(1))),
            }
        } else {
            // For a single name, a lookup is cheaper than a scan. This range holds only `key`.
            [&key[..], &[0]].concat()
        };
        self.free_names = key..end;
        Ok(false)
    }

    /// Returns true if node `id` exists. A run of consecutive ids shares one index scan, because a
    /// recursive copy creates many nodes while other commits wait.
    pub(super) fn exists(&mut self, id: NodeId) -> Result<bool> {
        if let Some(node) = self.edits.get(&keys::node(id)) {
            return Ok(node.is_some());
        }
        if self.free_ids.is_empty() {
            // For a single node, a lookup is cheaper than a scan.
            let exists = self.kv.get(&keys::node(id))?.is_some();
            self.free_ids = if exists {
                0..0
            } else {
                id.0..id.0.saturating_add(1)
            };
            return Ok(exists);
        }
        if !self.free_ids.contains(&id.0) {
            // Find the first used id from `id` onward. If that is `id` itself, the range is empty.
            let before = id.0.checked_sub(1).map(|id| keys::node(NodeId(id)));
            let next = self.kv.scan(keys::NODES, before.as_deref(), 1)?;
            let next_used_id = match next.first() {
                Some((key, _)) => keys::decode_id(&key[keys::NODES.len()..])?.0,
                None => u64::MAX,
            };
            self.free_ids = id.0..next_used_id;
        }
        Ok(!self.free_ids.contains(&id.0))
    }

    /// Records a folder that this commit created with an id that no node had before.
    pub(super) fn record_new_folder(&mut self, folder: NodeId) {
        self.new_folders.insert(folder);
    }

    /// Returns the node that `name` in `parent` refers to, or `NotFound`.
    pub fn lookup(&self, parent: NodeId, name: &Name) -> Result<Node> {
        match self.entry(parent, name)? {
            Some(id) => self.node(id),
            None => Err(Error::not_found(format!("{name} not found"))),
        }
    }

    /// Stores a node without changing its version or ctime.
    pub fn save(&mut self, node: &Node) {
        self.write(keys::node(node.id), Some(keys::encode(node)));
    }

    /// Saves a node whose attributes or content changed, with a new version and ctime.
    pub(super) fn save_changed(&mut self, mut node: Node) -> Result<()> {
        if self.is_local
            && let Some(hooks) = self.hooks
        {
            hooks.before_local_change(self, &node)?;
        }
        node.version += 1;
        node.ctime = self.at;
        self.save(&node);
        Ok(())
    }

    /// Adds `name` to `parent` and updates the folder.
    pub(super) fn link_entry(&mut self, parent: NodeId, name: Name, node: &Node) -> Result<()> {
        let link_exists = true;
        self.record_link(parent, &name, node, link_exists);
        self.put_entry(parent, name, node.id);
        let subfolder_delta = if node.is_folder() { 1 } else { 0 };
        self.touch_folder(parent, subfolder_delta)
    }

    /// Points `name` in `parent` at `node` and reports the change. Updates neither the node nor the
    /// folder.
    pub fn put_entry(&mut self, parent: NodeId, name: Name, node: NodeId) {
        self.write(
            keys::entry(parent, &name),
            Some(node.0.to_be_bytes().to_vec()),
        );
        self.report(CatalogChange::Linked { parent, name, node });
    }

    /// Removes `name` from `parent` and reports the change. The inverse of [`Txn::put_entry`].
    pub fn remove_entry(&mut self, parent: NodeId, name: Name, node: NodeId) {
        self.write(keys::entry(parent, &name), None);
        self.report(CatalogChange::Unlinked { parent, name, node });
    }

    /// Adds a change to the feed.
    pub fn report(&mut self, change: CatalogChange) {
        self.committed.changes.push(change);
    }

    /// Removes `name` from `parent` and updates the folder.
    pub(super) fn unlink_entry(&mut self, parent: NodeId, name: Name, node: &Node) -> Result<()> {
        let link_exists = false;
        self.record_link(parent, &name, node, link_exists);
        self.remove_entry(parent, name, node.id);
        let subfolder_delta = if node.is_folder() { -1 } else { 0 };
        self.touch_folder(parent, subfolder_delta)
    }

    /// Records, keyed by the file, that one of its several hard links was added or removed.
    pub fn record_link(&mut self, parent: NodeId, name: &Name, file: &Node, exists: bool) {
        if !file.is_folder() && file.nlink > 1 {
            let value = if exists { Some(Vec::new()) } else { None };
            self.write(keys::link(file.id, parent, name), value);
        }
    }

    fn touch_folder(&mut self, id: NodeId, subfolder_delta: i32) -> Result<()> {
        let mut folder = self.node(id)?;
        folder.mtime = self.at;
        // On a device, the link count may come from the server, which does not know about new
        // subfolders yet, so removing one could make the count too low. Keep it at 2 or more,
        // because only a deleted folder has fewer links.
        if folder.nlink > 0 {
            folder.nlink = folder.nlink.saturating_add_signed(subfolder_delta).max(2);
        }
        self.save_changed(folder)
    }

    /// Permanently deletes a node that has no names left, along with all its records.
    pub(super) fn delete_permanently(&mut self, node: &Node) -> Result<()> {
        let id = node.id;
        let prefixes = [
            keys::xattr(id, &[]),
            keys::versions(id),
            keys::interims(id),
            keys::draft(id),
            keys::links(id),
        ];
        for prefix in prefixes {
            for key in self.keys_with_prefix(&prefix, usize::MAX)? {
                self.write(key, None);
            }
        }
        if node.is_folder() {
            self.write(keys::change_token(id), None);
            self.write(keys::record(RawTable::Restores, &id.0.to_be_bytes()), None);
        }
        let provenance = keys::record(RawTable::Provenances, &id.0.to_be_bytes());
        if !self.keys_with_prefix(&provenance, 1)?.is_empty() {
            self.write(provenance, None);
        }
        if let Some(hooks) = self.hooks {
            hooks.forget(self, node)?;
        }
        self.write(keys::node(node.id), None);
        self.totals.remove(node);
        Ok(())
    }

    pub(super) fn finish(mut self) -> (WriteBatch, Totals, Committed) {
        if !self.edits.is_empty() {
            self.edits
                .insert(keys::TOTALS.to_vec(), Some(self.totals.encode()));
        }
        let batch = WriteBatch {
            edits: self.edits.into_iter().collect(),
            changes: self.committed.changes.clone(),
        };
        (batch, self.totals, self.committed)
    }
}
