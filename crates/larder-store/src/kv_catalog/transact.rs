//! Lets the mirror of a device add its own edits to a commit. `larder-sync` builds its outbox on this.

use super::txn::{Txn, TxnHooks};
use super::{KvCatalog, keys};
use crate::catalog::{Catalog, Commit, Committed, Deleted, OldVersion, Op, RawTable};
use crate::kv::KeyValue;
use larder_core::{Location, Name, Node, NodeId, Result, Timestamp};

/// Applies the operations of a commit in place of the catalog.
pub type ApplyOps<'a> = dyn FnMut(&mut Txn<'_>, Vec<Op>) -> Result<()> + 'a;

/// A catalog in which a mirror can store more than [`Op`] describes. The catalog of a server need not be one.
///
/// Within a commit, a [`Txn`] offers:
/// - operations: [`Txn::apply`] and [`Txn::apply_local`]; with fewer checks [`Txn::rename`],
///   [`Txn::set_content`] and [`Txn::move_unchanged`];
/// - reads of nodes, names, extended attributes and records;
/// - single edits, with which a mirror copies its server: [`Txn::save`], [`Txn::put_entry`],
///   [`Txn::put_xattr`] and others. They check nothing. The caller keeps the totals right with
///   [`Txn::count`], the feed with [`Txn::report`], and the names of files with [`Txn::note_link`];
/// - keys of the mirror's own: [`Txn::read`], [`Txn::write`], [`Txn::keys_below`] and [`Txn::pairs_after`].
///   `keys.rs` says which prefixes are left to it.
pub trait Transactional: Catalog {
    /// Does the same as [`Catalog::commit`], but `apply` gets the operations. All its edits are part of the
    /// commit, and none remains if it fails. Other commits wait, so it must not block or use the catalog. It
    /// is called again only if the commit expects a quota.
    fn transact(&self, commit: Commit, hooks: &dyn TxnHooks, apply: &mut ApplyOps<'_>) -> Result<Committed>;

    /// Returns the value of a key of the mirror.
    fn value(&self, key: &[u8]) -> Result<Option<Vec<u8>>>;

    /// Returns up to `limit` keys of the mirror with `prefix`, with their values, in order, after `after`.
    fn pairs(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>>;
}

impl Transactional for KvCatalog {
    fn transact(&self, commit: Commit, hooks: &dyn TxnHooks, apply: &mut ApplyOps<'_>) -> Result<Committed> {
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

    /// Applies a change that was made on a device. It may lie below a deleted folder, because the server will
    /// restore that.
    pub fn apply_local(&mut self, op: Op) -> Result<()> {
        self.is_local = true;
        let applied = self.apply(op);
        self.is_local = false;
        applied
    }

    /// Moves a node to a free name. It keeps its version and ctime, and the history does not record the move.
    pub fn move_unchanged(&mut self, from: Location, to: Location) -> Result<()> {
        let node = self.named(from.0, &from.1)?;
        if node.is_folder() {
            self.not_below(to.0, node.id)?;
            self.depths.clear();
        }
        self.unname_node(from.0, from.1, &node)?;
        let node = Node { parent: to.0, name: Some(to.1.clone()), ..self.node(node.id)? };
        self.save(&node);
        self.name_node(to.0, to.1, &node)
    }

    /// Returns up to `limit` names in a folder, in no particular order.
    pub fn names_in(&self, folder: NodeId, limit: usize) -> Result<Vec<Name>> {
        self.keys_below(&keys::entries(folder), limit)?.iter().map(|key| keys::name_of(key)).collect()
    }

    /// Returns the names that a file got or had while it had several.
    pub fn links(&self, file: NodeId) -> Result<Vec<Location>> {
        self.keys_below(&keys::links(file), usize::MAX)?.iter().map(|key| keys::place_of(key)).collect()
    }

    /// Returns all drafts.
    pub fn drafts(&self) -> Result<Vec<Node>> {
        let drafts = self.keys_below(keys::DRAFTS, usize::MAX)?;
        drafts.iter().map(|key| self.node(keys::decode_id(&key[1..])?)).collect()
    }

    /// Returns the names of a node's extended attributes, in no particular order.
    pub fn xattr_names(&self, node: NodeId) -> Result<Vec<Vec<u8>>> {
        Ok(self
            .keys_below(&keys::xattr(node, &[]), usize::MAX)?
            .iter()
            .map(|key| key[9..].to_vec())
            .collect())
    }

    /// Returns the value of an extended attribute.
    pub fn xattr(&self, node: NodeId, name: &[u8]) -> Result<Option<Vec<u8>>> {
        self.read(&keys::xattr(node, name))
    }

    /// Sets an extended attribute, or removes it. The node stays as it is.
    pub fn put_xattr(&mut self, node: NodeId, name: &[u8], value: Option<Vec<u8>>) {
        self.write(keys::xattr(node, name), value);
    }

    /// Returns a raw record.
    pub fn record(&self, table: RawTable, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.read(&keys::record(table, key))
    }

    /// Updates the totals for a node that replaces `before`, or is new.
    pub fn count(&mut self, before: Option<&Node>, node: &Node) {
        match before {
            Some(before) => self.totals.replace(before.head(), node.head()),
            None => self.totals.add(node),
        }
    }

    /// Adds `node` to the history, as a version that ends now.
    pub fn keep_version(&mut self, node: Node) {
        let key = keys::version(node.id, node.version);
        self.write(key, Some(keys::encode(&OldVersion { node, until: self.at })));
    }

    /// Records in the history that `node` loses its last name now.
    pub fn note_deleted(&mut self, parent: NodeId, name: Name, node: NodeId) {
        let gone = Deleted { parent, name, node, at: self.at, had_others: false };
        self.write(keys::deleted(parent, &gone.name, self.at, node), Some(keys::encode(&gone)));
    }
}
