//! A decorator that injects errors into a store or catalog, to test callers against a failing disk.
//!
//! Note that the compiler does not flag missing trait methods that have a default implementation.
//! Any that a store overrides must be forwarded here explicitly.

mod faults;

pub use faults::{Faults, StoreCall};

use bytes::Bytes;
use larder_core::{ChunkId, FailedStep, Name, Node, NodeId, OutboxStep, Result, Timestamp};
use larder_store::catalog::{
    Arrival, Author, Catalog, CatalogChange, CatalogFeed, CatalogHistory, CatalogOverview,
    CatalogRecords, Commit, Committed, Counts, Cursor, Deleted, DirEntry, FormerName, Location,
    OldVersion, Op, Outbox, PastChangeVisitor, RawRecord, RawTable, RecordCursor, RecordScan,
    RecordTable, SizeEstimate, VersionedRecord,
};
use larder_store::chunks::{ChunkStore, Lease, PutOutcome};
use larder_store::kv::KeyValue;
use larder_store::kv_catalog::{ApplyOps, Transactional, TxnHooks};
use larder_store::locks::LockTable;
use std::sync::atomic::Ordering;

/// A store or catalog with injected faults.
pub struct Faulty<S> {
    inner: S,
    faults: Faults,
}

impl<S> Faulty<S> {
    /// Wraps `inner`.
    pub fn new(inner: S, faults: Faults) -> Self {
        Self { inner, faults }
    }

    fn read(&self) -> Result<&S> {
        self.faults.add_items_read(1);
        self.faults.check(StoreCall::Read).map(|()| &self.inner)
    }

    /// Counts the items of a page that was read.
    fn counted<T>(&self, page: Vec<T>) -> Vec<T> {
        self.faults.add_items_read(page.len());
        page
    }

    fn commit_with_faults(&self, commit: impl FnOnce() -> Result<Committed>) -> Result<Committed> {
        self.faults.before_commit.run();
        self.faults.check(StoreCall::Commit)?;
        let committed = commit()?;
        self.faults.check(StoreCall::CommitResponse)?;
        Ok(committed)
    }

    fn state(&self) -> Result<&S> {
        self.faults.check(StoreCall::State).map(|()| &self.inner)
    }
}

impl<S: ChunkStore> ChunkStore for Faulty<S> {
    fn get(&self, id: &ChunkId) -> Result<Bytes> {
        self.faults.check(StoreCall::Get)?;
        self.inner.get(id)
    }

    fn try_get(&self, id: &ChunkId) -> Option<Bytes> {
        self.faults.check(StoreCall::Get).ok()?;
        self.inner.try_get(id)
    }

    fn read_ahead(&self, ids: &[ChunkId]) {
        self.inner.read_ahead(ids);
    }

    fn is_offloaded(&self, id: &ChunkId) -> bool {
        self.faults.is_offloaded.load(Ordering::Relaxed) || self.inner.is_offloaded(id)
    }

    fn put(&self, lease: &Lease, id: &ChunkId, body: &[u8]) -> Result<PutOutcome> {
        self.faults.check(StoreCall::Put)?;
        self.inner.put(lease, id, body)
    }

    fn missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>> {
        self.faults.add_items_read(ids.len());
        self.inner.missing(ids)
    }

    fn lengths(&self, ids: &[ChunkId]) -> Result<Vec<Option<u64>>> {
        self.inner.lengths(ids)
    }

    fn check_index(&self) -> Result<()> {
        self.inner.check_index()
    }

    fn check_writable(&self) -> Result<()> {
        self.inner.check_writable()
    }

    fn sync(&self) -> Result<()> {
        self.faults.check(StoreCall::Sync)?;
        self.inner.sync()
    }

    fn lease(&self) -> Lease {
        self.inner.lease()
    }

    fn available_bytes(&self) -> Result<Option<u64>> {
        self.inner.available_bytes()
    }

    fn possess(&self, ids: &[ChunkId]) -> Result<()> {
        self.inner.possess(ids)
    }
}

impl<S: Catalog> Catalog for Faulty<S> {
    fn list(&self, parent: NodeId, after: Option<&Name>, limit: usize) -> Result<Vec<DirEntry>> {
        self.read()?
            .list(parent, after, limit)
            .map(|page| self.counted(page))
    }

    fn commit(&self, commit: Commit) -> Result<Committed> {
        self.commit_with_faults(|| self.inner.commit(commit))
    }

    fn find_failed_step(&self, steps: &[OutboxStep], at: Timestamp) -> Result<Option<FailedStep>> {
        self.read()?.find_failed_step(steps, at)
    }

    larder_store::forward_catalog!(this => this.read()?;
        node, lookup, lookup_local, names, xattr, xattrs, prepare
    );
    larder_store::forward_catalog!(this => this.state()?; new_id);
    larder_store::forward_catalog!(this => this.inner; locks, outbox);
}

impl<S: Catalog> CatalogRecords for Faulty<S> {
    fn record(&self, table: RawTable, key: &[u8]) -> Result<Option<Vec<u8>>> {
        if table == RawTable::Removals {
            self.faults.before_removal_read.run();
        }
        self.read()?.record(table, key)
    }

    fn records_page(
        &self,
        table: RawTable,
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<RawRecord>> {
        self.read()?
            .records_page(table, after, limit)
            .map(|page| self.counted(page))
    }

    fn versioned_records_page(
        &self,
        scan: &RecordScan,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<Vec<(RecordCursor, VersionedRecord)>> {
        self.read()?
            .versioned_records_page(scan, after, limit)
            .map(|page| self.counted(page))
    }

    larder_store::forward_catalog!(this => this.read()?; versioned_record);
}

impl<S: Catalog> CatalogHistory for Faulty<S> {
    larder_store::forward_catalog!(this => this.read()?;
        versions_page, deleted_page, deletions_at, all_deleted, author_at, next_removed_name, for_each_past_change,
        removed_names_page, former_names, former_names_in, arrivals
    );
}

impl<S: Catalog> CatalogFeed for Faulty<S> {
    larder_store::forward_catalog!(this => this.read()?; changes, change_tokens);

    larder_store::forward_catalog!(this => this.state()?; latest_cursor);
}

impl<S: Catalog> CatalogOverview for Faulty<S> {
    fn all_names(&self, after: Option<&Location>, limit: usize) -> Result<Vec<Location>> {
        self.read()?
            .all_names(after, limit)
            .map(|page| self.counted(page))
    }

    larder_store::forward_catalog!(this => this.read()?;
        first_xattrs_from, first_node_from, newest_ctime, used_bytes
    );

    larder_store::forward_catalog!(this => this.state()?; was_id_assigned, counts, estimate_size);
}

impl<S: Transactional> Transactional for Faulty<S> {
    fn transact(
        &self,
        commit: Commit,
        hooks: &dyn TxnHooks,
        apply: &mut ApplyOps<'_>,
    ) -> Result<Committed> {
        self.commit_with_faults(|| self.inner.transact(commit, hooks, apply))
    }

    fn value(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.read()?.value(key)
    }

    fn pairs(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>> {
        let pairs = self.read()?.pairs(prefix, after, limit)?;
        self.faults.after_outbox_read.run();
        Ok(pairs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ErrorKind;
    use larder_store::catalog::Durability;
    use larder_store::kv_catalog::KvCatalog;
    use larder_store::log::{LogDeps, LogSettings, LogStore};
    use larder_store::memory::{MemoryChunks, MemoryKv};
    use larder_store::{Capacity, CapacityStore};
    use std::sync::Arc;

    #[test]
    fn forwards_catalog_methods_that_have_a_default() {
        let index = MemoryKv::default();
        let inner_faults = Faults::default();
        let catalog = KvCatalog::open(index, Timestamp(0), (0, 0)).expect("the catalog opens");
        let catalog = Faulty::new(
            Faulty::new(catalog, inner_faults.clone()),
            Faults::default(),
        );
        inner_faults.fail(StoreCall::Read, 0, 1, ErrorKind::Unavailable);
        assert_eq!(
            catalog
                .prepare(&[])
                .expect_err("the inner catalog fails")
                .kind(),
            ErrorKind::Unavailable
        );
    }

    #[test]
    fn forwards_available_bytes() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let settings = LogSettings {
            reserve_bytes: 1 << 20,
            ..LogSettings::default()
        };
        let deps = LogDeps {
            boot_id: String::new(),
            random: |buf| buf.fill(7),
            key: None,
            trace: None,
        };
        let store = LogStore::open(folder.path(), settings, &deps).expect("the store opens");
        let store = Faulty::new(
            CapacityStore::for_local_writes(store, Arc::new(Capacity::new(u64::MAX))),
            Faults::default(),
        );
        assert!(
            store
                .available_bytes()
                .expect("the free space is known")
                .is_some()
        );
    }

    #[test]
    fn counts_entries_and_chunk_lookups() {
        let faults = Faults::default();
        let catalog =
            KvCatalog::open(MemoryKv::default(), Timestamp(0), (0, 0)).expect("the catalog opens");
        let catalog = Faulty::new(catalog, faults.clone());
        let table = RawTable::Settings;
        let record = |key| Op::SetRecord {
            table,
            key: vec![key],
            value: Some(Vec::new()),
        };
        let ops = (0..3).map(record).collect();
        let at = Timestamp(1);
        catalog
            .commit(Commit {
                at,
                op_id: None,
                preconditions: Vec::new(),
                ops,
                durability: Durability::Process,
            })
            .expect("the records are written");
        let before = faults.items_read();
        assert_eq!(
            catalog
                .records_page(table, None, 9)
                .expect("the records are readable")
                .len(),
            3
        );
        let chunks = Faulty::new(MemoryChunks::default(), faults.clone());
        chunks
            .missing(&[ChunkId([1; 32]), ChunkId([2; 32])])
            .expect("the index lookup succeeds");
        // The call itself counts, too.
        assert_eq!(faults.items_read() - before, 1 + 3 + 2);
    }

    #[test]
    fn fails_the_configured_number_of_calls() {
        let faults = Faults::default();
        let store = Faulty::new(MemoryChunks::default(), faults.clone());
        faults.fail(StoreCall::Sync, 1, 2, ErrorKind::NoSpace);
        let outcomes: Vec<bool> = (0..5).map(|_| store.sync().is_ok()).collect();
        assert_eq!(outcomes, [true, false, false, true, true]);
        faults.fail(StoreCall::Sync, 0, 1, ErrorKind::Unavailable);
        faults.clear();
        assert!(store.sync().is_ok());
    }
}
