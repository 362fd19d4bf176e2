//! Lets a device's mirror add its own edits to a commit. `larder-sync` builds its outbox on this.

use super::txn::{Txn, TxnHooks};
use super::{KvCatalog, keys};
use crate::catalog::{Catalog, Commit, Committed, Deleted, OldVersion, Op, RawTable};
use crate::kv::KeyValue;
use larder_core::{Location, Name, Node, NodeId, Result, Timestamp};

/// A callback that applies a commit's operations in place of the default implementation.
pub type ApplyOps<'a> = dyn FnMut(&mut Txn<'_>, Vec<Op>) -> Result<()> + 'a;

/// A catalog in which a mirror can make edits that [`Op`] cannot express. A server's catalog does
/// not need to implement this.
///
/// Within a commit, a [`Txn`] offers:
/// - operations: [`Txn::apply`] and [`Txn::apply_local`], or with fewer checks, [`Txn::rename`],
///   [`Txn::set_content`] and [`Txn::move_untracked`];
/// - reads of nodes, names, extended attributes and records;
/// - unchecked low-level edits for replicating the server's state, such as [`Txn::save`],
///   [`Txn::put_entry`] and [`Txn::put_xattr`]. The caller must maintain the totals with
///   [`Txn::update_totals`], the feed with [`Txn::report`], and hard link records with
///   [`Txn::record_link`];
/// - access to the mirror's own keys: [`Txn::read`], [`Txn::write`], [`Txn::keys_with_prefix`] and
///   [`Txn::pairs_after`]. `keys.rs` lists the prefixes reserved for the mirror.
pub trait Transactional: Catalog {
    /// Like [`Catalog::commit`], but passes the operations to `apply`. All edits made by `apply`
    /// are part of the commit and are discarded if it fails. Other commits wait, so `apply` must
    /// not block or use the catalog. `apply` is called at most once, unless the commit has a quota
    /// precondition, in which case it may be retried.
    fn transact(
        &self,
        commit: Commit,
        hooks: &dyn TxnHooks,
        apply: &mut ApplyOps<'_>,
    ) -> Result<Committed>;

    /// Returns the value of one of the mirror's own keys.
    fn value(&self, key: &[u8]) -> Result<Option<Vec<u8>>>;

    /// Returns up to `limit` of the mirror's own key-value pairs with `prefix`, in key order, after
    /// `after`.
    fn pairs(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>>;
}

impl Transactional for KvCatalog {
    fn transact(
        &self,
        commit: Commit,
        hooks: &dyn TxnHooks,
        apply: &mut ApplyOps<'_>,
    ) -> Result<Committed> {
        self.commit_with(commit, Some(hooks), apply)
    }

    fn value(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.kv.get(key)
    }

    fn pairs(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>> {
        self.kv.scan(prefix, after, limit)
    }
}

impl Txn<'_> {
    /// Returns the time of the commit.
    pub fn at(&self) -> Timestamp {
        self.at
    }

    /// Applies a change made locally on a device. The change may be below a deleted folder, because
    /// the server will restore that folder.
    pub fn apply_local(&mut self, op: Op) -> Result<()> {
        self.is_local = true;
        let applied = self.apply(op);
        self.is_local = false;
        applied
    }

    /// Moves a node to a free name. It keeps its version and ctime, and the history does not record
    /// the move.
    pub fn move_untracked(&mut self, from: Location, to: Location) -> Result<()> {
        let (from_parent, from_name) = from;
        let (to_parent, to_name) = to;
        let node = self.lookup(from_parent, &from_name)?;
        if node.is_folder() {
            self.check_not_inside(to_parent, node.id)?;
            self.depths.clear();
        }
        self.unlink_entry(from_parent, from_name, &node)?;
        let node = Node {
            parent: to_parent,
            name: Some(to_name.clone()),
            ..self.node(node.id)?
        };
        self.save(&node);
        self.link_entry(to_parent, to_name, &node)
    }

    /// Returns up to `limit` names in a folder, in no particular order.
    pub fn names_in(&self, folder: NodeId, limit: usize) -> Result<Vec<Name>> {
        self.keys_with_prefix(&keys::entries(folder), limit)?
            .iter()
            .map(|key| keys::parse_name(key))
            .collect()
    }

    /// Returns the names that a file has had while it was hard-linked.
    pub fn links(&self, file: NodeId) -> Result<Vec<Location>> {
        self.keys_with_prefix(&keys::links(file), usize::MAX)?
            .iter()
            .map(|key| keys::parse_link(key))
            .collect()
    }

    /// Returns all drafts.
    pub fn drafts(&self) -> Result<Vec<Node>> {
        let drafts = self.keys_with_prefix(keys::DRAFTS, usize::MAX)?;
        drafts
            .iter()
            .map(|key| self.node(keys::decode_id(&key[keys::DRAFTS.len()..])?))
            .collect()
    }

    /// Returns the names of a node's extended attributes, in no particular order.
    pub fn xattr_names(&self, node: NodeId) -> Result<Vec<Vec<u8>>> {
        Ok(self
            .keys_with_prefix(&keys::xattr(node, &[]), usize::MAX)?
            .iter()
            .map(|key| keys::name_bytes(key).to_vec())
            .collect())
    }

    /// Returns the value of an extended attribute.
    pub fn xattr(&self, node: NodeId, name: &[u8]) -> Result<Option<Vec<u8>>> {
        self.read(&keys::xattr(node, name))
    }

    /// Sets or removes an extended attribute without updating the node.
    pub fn put_xattr(&mut self, node: NodeId, name: &[u8], value: Option<Vec<u8>>) {
        self.write(keys::xattr(node, name), value);
    }

    /// Returns a raw record.
    pub fn record(&self, table: RawTable, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.read(&keys::record(table, key))
    }

    /// Updates the totals for `node`, which replaces `before`, or is a new node if `before` is
    /// `None`.
    pub fn update_totals(&mut self, before: Option<&Node>, node: &Node) {
        match before {
            Some(before) => self
                .totals
                .replace(before.manifest_root(), node.manifest_root()),
            None => self.totals.add(node),
        }
    }

    /// Adds `node` to the history as a version that is superseded by this commit.
    pub fn record_version(&mut self, node: Node) {
        let key = keys::version(node.id, node.version);
        self.write(key, Some(keys::encode(&OldVersion::new(node, self.at))));
    }

    /// Records in the history that `node` loses its last name now.
    pub fn record_deletion(&mut self, parent: NodeId, name: Name, node: NodeId) {
        let deletion = Deleted {
            parent,
            name,
            node,
            at: self.at,
            had_other_links: false,
        };
        self.write(
            keys::deleted(parent, &deletion.name, self.at, node),
            Some(keys::encode(&deletion)),
        );
    }
}
