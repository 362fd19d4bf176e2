//! The file-system catalog over an ordered key-value index.
//!
//! Reads go straight to the index. Commits run one at a time, each in a [`Txn`], so that
//! preconditions still hold when the batch is applied. Commits wait for the disk outside that lock
//! and share one sync.
//!
//! See `docs/design/catalog.md`.

mod authors;
mod change_tokens;
mod counts;
mod depth;
pub mod documents;
mod drafts;
mod dry_run;
mod expect;
mod history;
pub(crate) mod hosted;
mod keys;
mod listing;
mod locks;
mod marking;
mod ops;
mod pages;
mod purge_list;
mod quota;
pub(crate) mod retained;
pub mod saves;
mod space;
mod times;
mod transact;
mod txn;
mod versioned_records;

pub(crate) use drafts::is_purge_mark;
pub use keys::{OUTBOX_PREFIX, check_format, decode, encode};
pub use pages::PageMarker;
pub use space::{HistorySize, ReferencedSpace};
pub use transact::{ApplyOps, Transactional};
pub use txn::{Txn, TxnHooks};

use crate::catalog::{
    Arrival, Author, Catalog, CatalogChange, CatalogFeed, CatalogHistory, CatalogOverview,
    CatalogRecords, Commit, Committed, Counts, Cursor, Deleted, DirEntry, Durability, FormerName,
    Location, MAX_OPS, OldVersion, PAGE_SIZE, PastChangeVisitor, RawRecord, RawTable, RecordCursor,
    RecordScan, RecordTable, RemovedNamesPage, SizeEstimate, VersionedRecord, paginate,
};
use crate::kv::{KeyValue, Kv, WriteBatch};
use crate::locks::LockTable;
use change_tokens::ChangeTokens;
use counts::Totals;
use history::queries;
use larder_core::{
    Error, ErrorKind, FIRST_TIME_BASED_ID, FailedStep, Name, Node, NodeContent, NodeId, NodeKind,
    OutboxStep, RANGE_BITS, Result, Timestamp,
};
use parking_lot::Mutex;
use purge_list::{PurgeBacklog, PurgeList};
use quota::{DeletedFiles, Quota};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The maximum number of attempts to read two related keys, such as a name and its node, when
/// commits keep changing them between the reads.
const MAX_READ_ATTEMPTS: usize = 100;

/// The time for which a catalog skips one id. At 500 ids per second, the ids last for 65 years.
const ID_INTERVAL_NS: i64 = 2_000_000;

/// The highest id to skip to, so that 4 billion ids remain even if the clock is wrong.
const MAX_TIME_BASED_ID: u64 = (1 << RANGE_BITS) - (1 << 32);

/// The position of a commit that wrote nothing. See [`Committed::position`].
const END_OF_LOG: u64 = 0;

/// A user id and a group id.
pub type Owner = (u32, u32);

/// A [`Catalog`] on top of any key-value index. The index is a trait object rather than a type
/// parameter, so that each binary contains only one copy of this code.
pub struct KvCatalog {
    kv: Arc<dyn Kv>,
    next_id: AtomicU64,
    totals: Mutex<Totals>,
    /// The number of commits that changed nodes. Only updated while `totals` is locked.
    node_commits: AtomicU64,
    purge_backlog: PurgeBacklog,
    /// The deleted files, which do not count against the quota. Lock this after `totals`.
    deleted_files: Mutex<DeletedFiles>,
    /// Held while deleted files are counted, so that concurrent callers share one count. Locked
    /// before `totals`.
    counting_deleted: Mutex<()>,
    /// Lock this before `totals`.
    change_tokens: Mutex<ChangeTokens>,
    /// Lock this after `totals`.
    locks: LockTable,
}

impl KvCatalog {
    /// Opens the catalog in `kv`. If the index is empty, creates the root folder of `home`, owned
    /// by `owner`. Also removes drafts left behind by a crash, except on a device, where that
    /// happens when a session starts.
    pub fn open(kv: impl Kv + 'static, at: Timestamp, owner: Owner) -> Result<Self> {
        Self::open_dyn(Arc::new(kv), at, owner)
    }

    fn open_dyn(kv: Arc<dyn Kv>, at: Timestamp, owner: Owner) -> Result<Self> {
        let stored_totals = kv.get(keys::TOTALS)?;
        let is_new = stored_totals.is_none();
        let totals = match stored_totals {
            Some(bytes) => Totals::decode(&bytes)?,
            None => Totals::empty(),
        };
        let catalog = Self::with_totals(kv, totals);
        if is_new {
            catalog.create_root(at, owner)?;
        } else {
            catalog.skip_forgotten_ids(at);
        }
        drafts::drop_drafts(&catalog, at)?;
        Ok(catalog)
    }

    /// Raises the next id in proportion to the catalog's age.
    ///
    /// The catalog cannot tell whether it was restored from a backup. If it was, devices may have
    /// unsent changes for ids that it has forgotten, which must not apply to unrelated new nodes.
    /// Those ids are skipped unless the server has averaged more than 500 new nodes per second
    /// between an earlier restart and this one.
    fn skip_forgotten_ids(&self, now: Timestamp) {
        // A damaged root must not keep the catalog from being opened for a repair.
        let Ok(root) = self.node(NodeId::ROOT) else {
            return;
        };

        let age_ns = now.0.saturating_sub(root.btime.0).max(0);
        let id = FIRST_TIME_BASED_ID + (age_ns / ID_INTERVAL_NS) as u64;
        self.next_id
            .fetch_max(id.min(MAX_TIME_BASED_ID), Ordering::Relaxed);
    }

    /// Opens the catalog in `kv` for reading only. Nothing is checked or cleaned up, so this works
    /// whichever keys are lost. Drafts remain, and the root folder may be absent.
    pub fn open_for_salvage(kv: impl Kv + 'static) -> Self {
        Self::with_totals(Arc::new(kv), Totals::empty())
    }

    fn with_totals(kv: Arc<dyn Kv>, totals: Totals) -> Self {
        Self {
            kv,
            next_id: AtomicU64::new(totals.next_id),
            totals: Mutex::new(totals),
            node_commits: AtomicU64::new(0),
            purge_backlog: PurgeBacklog::default(),
            deleted_files: Mutex::default(),
            counting_deleted: Mutex::default(),
            change_tokens: Mutex::default(),
            locks: LockTable::default(),
        }
    }

    /// Returns the names and node ids in a folder. Unlike [`Catalog::list`], this reads no nodes,
    /// so it includes the entries whose nodes are lost.
    pub fn entry_ids(&self, folder: NodeId) -> impl Iterator<Item = Result<(Name, NodeId)>> {
        paginate(move |last: Option<&(Name, NodeId)>| {
            let after = last.map(|(name, _)| keys::entry(folder, name));
            let pairs = self
                .kv
                .scan(&keys::entries(folder), after.as_deref(), PAGE_SIZE)?;
            pairs
                .iter()
                .map(|(key, id)| Ok((keys::parse_name(key)?, keys::decode_id(id)?)))
                .collect()
        })
    }

    /// Creates the root folder of a new catalog.
    fn create_root(&self, at: Timestamp, (uid, gid): Owner) -> Result<()> {
        let root = Node {
            id: NodeId::ROOT,
            kind: NodeKind::Folder,
            mode: 0o755,
            uid,
            gid,
            nlink: 2,
            version: 1,
            atime: at,
            mtime: at,
            ctime: at,
            btime: at,
            parent: NodeId::ROOT,
            name: None,
            draft: false,
            content: NodeContent::None,
        };

        let mut totals = self.totals.lock();
        totals.add(&root);
        let edits = vec![
            (keys::node(root.id), Some(keys::encode(&root))),
            (keys::TOTALS.to_vec(), Some(totals.encode())),
        ];
        self.kv.apply(WriteBatch::from_edits(edits))?;
        Ok(())
    }

    /// Returns the index.
    pub fn kv(&self) -> &Arc<dyn Kv> {
        &self.kv
    }

    fn for_each_pair(
        &self,
        prefix: &[u8],
        visit: impl FnMut(&[u8], &[u8]) -> Result<()>,
    ) -> Result<()> {
        for_each_pair(&*self.kv, prefix, visit)
    }

    fn commit_with(
        &self,
        commit: Commit,
        hooks: Option<&dyn TxnHooks>,
        apply: &mut ApplyOps<'_>,
    ) -> Result<Committed> {
        if commit.ops.len() > MAX_OPS {
            return Err(Error::invalid(format!(
                "commit has more than {MAX_OPS} operations"
            )));
        }
        expect::validate(&commit)?;

        let durability = commit.durability;
        let purge_list = self.purge_backlog.take(&*self.kv, &commit.ops, commit.at)?;
        let (committed, position) = self.run_within_quota(commit, |commit, quota| {
            let txn = Txn::new(&*self.kv, &self.next_id, commit.at, &purge_list, hooks);
            self.execute(txn, commit, quota, apply)
        })?;
        self.purge_backlog.put_back(purge_list, committed.purged);

        if durability == Durability::Power {
            self.kv.wait_durable(position)?;
        }
        Ok(Committed {
            position,
            ..committed
        })
    }

    /// Executes a commit and returns its result with the position of its batch. Returns `None` if
    /// deleted files must be counted before the quota can be checked.
    fn execute(
        &self,
        mut txn: Txn<'_>,
        commit: Commit,
        quota: Option<Quota>,
        apply: &mut ApplyOps<'_>,
    ) -> Result<Option<(Committed, u64)>> {
        let mut totals = self.totals.lock();
        let mut deleted_files = self.deleted_files.lock();
        txn.totals = *totals;

        if let Some(op_id) = commit.op_id {
            let key = keys::operation(op_id);
            let is_applied = txn.read(&key)?.is_some();
            if is_applied {
                return Ok(Some((Committed::default(), END_OF_LOG)));
            }
            txn.write(key, Some(keys::encode(&commit.at)));
        }

        locks::check_locks(self, &commit)?;
        for precondition in &commit.preconditions {
            expect::check(&mut txn, precondition)?;
        }
        apply(&mut txn, commit.ops)?;
        // The remaining steps need the time at which the commit began, before any `AdvanceTime`.
        let ended_at = std::mem::replace(&mut txn.at, commit.at);
        let Some(deletions) = deleted_files.check(&txn, &totals, quota)? else {
            // The quota cannot be checked until the caller has counted the deleted files.
            return Ok(None);
        };

        let saves = saves::recognize(&mut txn)?;
        documents::follow_changes(&mut txn, &saves)?;
        if let Some(hooks) = txn.hooks {
            for (old, save) in saves.values().filter(|(_, save)| save.is_complete) {
                hooks.file_saved(&mut txn, *old, save.successor, &save.location)?;
            }
        }
        let mut times = times::apply_accepted(&mut txn)?;
        times.extend((commit.at.0..=ended_at.0).skip(1).map(Timestamp));
        authors::record_author(&mut txn, times)?;
        let locks = locks::lock_changes(self, &mut txn)?;
        let project = versioned_records::feed_project(&txn, self.kv.project())?;
        txn.totals.next_id = self.next_id.load(Ordering::Relaxed);

        let (batch, new_totals, committed) = txn.finish();
        if batch.edits.is_empty() {
            return Ok(Some((committed, END_OF_LOG)));
        }
        let changes_nodes = batch
            .edits
            .iter()
            .any(|(key, _)| key.starts_with(keys::NODES));
        let position = if project == self.kv.project() {
            self.kv.apply(batch)?
        } else {
            self.kv.apply_for(project, batch)?
        };

        *totals = new_totals;
        if changes_nodes {
            self.node_commits.fetch_add(1, Ordering::Release);
        }
        locks::apply_lock_changes(self, locks, &committed.changes);
        deleted_files.add(deletions);
        Ok(Some((committed, position)))
    }
}

impl Catalog for KvCatalog {
    fn node(&self, id: NodeId) -> Result<Node> {
        match self.kv.get(&keys::node(id))? {
            Some(bytes) => keys::decode(&bytes),
            None => Err(Error::not_found(format!("node {id} not found"))),
        }
    }

    fn lookup(&self, parent: NodeId, name: &Name) -> Result<Node> {
        for _ in 0..MAX_READ_ATTEMPTS {
            let Some(id) = self.kv.get(&keys::entry(parent, name))? else {
                break;
            };
            match self.node(keys::decode_id(&id)?) {
                Ok(node) if node.nlink > 0 => return Ok(node),
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                // The node was deleted between the two reads. The name may now refer to another
                // node.
                _ => {}
            }
        }
        if !self.node(parent)?.is_folder() {
            return Err(Error::new(
                ErrorKind::NotADirectory,
                format!("parent of {name} is not a folder"),
            ));
        }
        // Every file creation hits this error, and `concat` is faster than `format!`.
        Err(Error::not_found(
            [&*name.to_string_lossy(), " not found"].concat(),
        ))
    }

    fn names(&self, id: NodeId) -> Result<Vec<Location>> {
        let node = self.node(id)?;
        let mut names = Vec::new();
        if node.nlink > 0
            && let Some(newest) = node.name
        {
            names.push((node.parent, newest));
        }

        let has_other_links = node.nlink as usize > names.len();
        if has_other_links {
            for (key, _) in self.kv.scan(&keys::links(id), None, usize::MAX)? {
                let (parent, name) = keys::parse_link(&key)?;
                // The link record may be stale if the file lost this name while it was the file's
                // only name.
                let entry = self.kv.get(&keys::entry(parent, &name))?;
                if entry.is_some_and(|entry| entry == id.0.to_be_bytes()) {
                    names.push((parent, name));
                }
            }
        }

        names.sort_unstable();
        names.dedup();
        Ok(names)
    }

    fn list(&self, parent: NodeId, after: Option<&Name>, limit: usize) -> Result<Vec<DirEntry>> {
        listing::entries_after(self, parent, after, limit)
    }

    fn xattr(&self, node: NodeId, name: &[u8]) -> Result<Vec<u8>> {
        let missing = || ["attribute ", &String::from_utf8_lossy(name), " not found"].concat();
        self.kv
            .get(&keys::xattr(node, name))?
            .ok_or_else(|| Error::not_found(missing()))
    }

    fn xattrs(&self, node: NodeId) -> Result<Vec<Vec<u8>>> {
        let keys = self.kv.keys(&keys::xattr(node, &[]), None, usize::MAX)?;
        Ok(keys
            .into_iter()
            .map(|key| keys::name_bytes(&key).to_vec())
            .collect())
    }

    fn new_id(&self) -> Result<NodeId> {
        Ok(NodeId(self.next_id.fetch_add(1, Ordering::Relaxed)))
    }

    fn commit(&self, commit: Commit) -> Result<Committed> {
        self.commit_with(commit, None, &mut |txn, ops| {
            txn.check_restores_no_thinned_file(&ops)?;
            ops.into_iter().try_for_each(|op| txn.apply(op))
        })
    }

    fn find_failed_step(&self, steps: &[OutboxStep], at: Timestamp) -> Result<Option<FailedStep>> {
        let purge_list = PurgeList::default();
        let mut txn = Txn::new(&*self.kv, &self.next_id, at, &purge_list, None);

        // The lock keeps commits out, so that all steps see the same tree.
        let totals = self.totals.lock();
        txn.totals = *totals;
        dry_run::find_failed_step(&mut txn, steps)
    }

    fn locks(&self) -> &LockTable {
        &self.locks
    }
}

impl CatalogRecords for KvCatalog {
    fn record(&self, table: RawTable, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.kv.get(&keys::record(table, key))
    }

    fn records_page(
        &self,
        table: RawTable,
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<RawRecord>> {
        let after = after.map(|key| keys::record(table, key));
        let prefix = keys::record(table, &[]);
        let pairs = self.kv.scan(&prefix, after.as_deref(), limit)?;
        Ok(pairs
            .into_iter()
            .map(|(key, value)| (key[prefix.len()..].to_vec(), value))
            .collect())
    }

    fn versioned_record(&self, table: RecordTable, key: &[u8]) -> Result<Option<VersionedRecord>> {
        versioned_records::get_record(&*self.kv, table, key)
    }

    fn versioned_records_page(
        &self,
        scan: &RecordScan,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<Vec<(RecordCursor, VersionedRecord)>> {
        versioned_records::scan_records(&*self.kv, scan, after, limit)
    }
}

impl CatalogHistory for KvCatalog {
    fn versions_page(
        &self,
        node: NodeId,
        after: Option<&OldVersion>,
        limit: usize,
    ) -> Result<Vec<OldVersion>> {
        let after = after.map(|old| keys::version(node, old.node.version));
        let pairs = self
            .kv
            .scan(&keys::versions(node), after.as_deref(), limit)?;
        pairs.iter().map(|(_, value)| keys::decode(value)).collect()
    }

    fn deleted_page(
        &self,
        parent: NodeId,
        after: Option<&Deleted>,
        limit: usize,
    ) -> Result<Vec<Deleted>> {
        queries::deletions(
            &*self.kv,
            [
                keys::deleted_in_folder(parent),
                keys::unlinked_in_folder(parent),
            ],
            after,
            limit,
        )
    }

    fn deletions_at(
        &self,
        (parent, name): &Location,
        after: Option<&Deleted>,
        limit: usize,
    ) -> Result<Vec<Deleted>> {
        queries::deletions(
            &*self.kv,
            [
                keys::deleted_with_name(*parent, name),
                keys::unlinked_with_name(*parent, name),
            ],
            after,
            limit,
        )
    }

    fn all_deleted(&self, after: Option<&Deleted>, limit: usize) -> Result<Vec<Deleted>> {
        let key = |deletion: &Deleted| {
            keys::deleted(deletion.parent, &deletion.name, deletion.at, deletion.node)
        };
        // Start at the root's id. This skips permanently deleted nodes, whose keys sort before it.
        let after = after.map_or_else(|| keys::deleted_in_folder(NodeId::ROOT), key);
        let pairs = self.kv.scan(keys::DELETED, Some(&after), limit)?;
        pairs.iter().map(|(_, value)| keys::decode(value)).collect()
    }

    fn next_removed_name(&self, folder: NodeId, after: Option<&Name>) -> Result<Option<Name>> {
        queries::next_removed_name(&*self.kv, folder, after)
    }

    fn for_each_past_change(
        &self,
        since: Timestamp,
        visit: &mut PastChangeVisitor<'_>,
    ) -> Result<()> {
        queries::visit_past_changes(&*self.kv, since, visit)
    }

    fn removed_names_page(&self, after: Option<&[u8]>, limit: usize) -> Result<RemovedNamesPage> {
        queries::removed_names_page(&*self.kv, after, limit)
    }

    fn former_names(
        &self,
        (parent, name): &Location,
        after: Option<&FormerName>,
        limit: usize,
    ) -> Result<Vec<FormerName>> {
        let after = after.map(|former| keys::former(*parent, name, former.moved_at, former.node));
        let pairs = self.kv.scan(
            &keys::former_with_name(*parent, name),
            after.as_deref(),
            limit,
        )?;
        pairs.iter().map(|(_, value)| keys::decode(value)).collect()
    }

    fn former_names_in(&self, folder: NodeId, limit: usize) -> Result<Vec<FormerName>> {
        queries::former_names_in(&*self.kv, folder, limit)
    }

    fn arrivals(
        &self,
        (parent, name): &Location,
        after: Option<&Arrival>,
        limit: usize,
    ) -> Result<Vec<Arrival>> {
        let after = after.map(|arrival| keys::arrival(*parent, name, arrival.at, arrival.node));
        let pairs = self
            .kv
            .scan(&keys::arrivals(*parent, name), after.as_deref(), limit)?;
        pairs.iter().map(|(_, value)| keys::decode(value)).collect()
    }

    fn author_at(&self, time: Timestamp) -> Result<Author> {
        authors::author_at(&*self.kv, time)
    }
}

impl CatalogFeed for KvCatalog {
    fn changes(&self, after: &Cursor, limit: usize) -> Result<(Vec<CatalogChange>, Cursor)> {
        self.kv.changes(after, limit)
    }

    fn latest_cursor(&self) -> Result<Cursor> {
        Ok(self.kv.latest_cursor())
    }

    fn change_tokens(&self, folders: &[NodeId], at: Timestamp) -> Result<Vec<u64>> {
        self.read_change_tokens(folders, at)
    }
}

impl CatalogOverview for KvCatalog {
    fn counts(&self) -> Result<Counts> {
        Ok(self.totals.lock().counts())
    }

    fn used_bytes(&self) -> Result<u64> {
        self.bytes_in_use()
    }

    fn estimate_size(&self) -> Result<SizeEstimate> {
        Ok(self.current_estimate())
    }

    fn all_names(&self, after: Option<&Location>, limit: usize) -> Result<Vec<Location>> {
        let after = after.map(|(folder, name)| keys::entry(*folder, name));
        let pairs = self.kv.scan(keys::ENTRIES, after.as_deref(), limit)?;
        pairs
            .iter()
            .map(|(key, _)| Ok((keys::parse_id(key)?, keys::parse_name(key)?)))
            .collect()
    }

    fn first_node_from(&self, from: NodeId) -> Result<Option<NodeId>> {
        let before = from.0.checked_sub(1).map(|id| keys::node(NodeId(id)));
        let found = self.kv.scan(keys::NODES, before.as_deref(), 1)?;
        found
            .first()
            .map(|(key, _)| keys::decode_id(&key[keys::NODES.len()..]))
            .transpose()
    }

    fn first_xattrs_from(&self, from: NodeId) -> Result<Option<NodeId>> {
        let found = self
            .kv
            .keys(keys::XATTRS, Some(&keys::xattr(from, &[])), 1)?;
        found.first().map(|key| keys::parse_id(key)).transpose()
    }

    fn newest_ctime(&self) -> Result<Timestamp> {
        let mut newest = Timestamp(i64::MIN);
        self.for_each_pair(keys::NODES, |_, value| {
            newest = newest.max(keys::decode::<Node>(value)?.ctime);
            Ok(())
        })?;
        Ok(newest)
    }

    fn was_id_assigned(&self, id: NodeId) -> Result<bool> {
        Ok(id > NodeId::ROOT && id.0 < self.next_id.load(Ordering::Relaxed))
    }
}

/// Calls `visit` for every pair with `prefix`.
fn for_each_pair(
    kv: &dyn Kv,
    prefix: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<()>,
) -> Result<()> {
    for pair in pairs_with_prefix(kv, prefix) {
        let (key, value) = pair?;
        visit(&key, &value)?;
    }
    Ok(())
}

fn pairs_with_prefix(kv: &dyn Kv, prefix: &[u8]) -> impl Iterator<Item = Result<KeyValue>> {
    paginate(move |last: Option<&KeyValue>| {
        kv.scan(prefix, last.map(|(key, _)| key.as_slice()), PAGE_SIZE)
    })
}

/// Returns true on a device, whose catalog mirrors its server's catalog.
fn is_mirror(kv: &dyn Kv) -> Result<bool> {
    Ok(kv.get(&keys::mirror_cursor())?.is_some())
}
