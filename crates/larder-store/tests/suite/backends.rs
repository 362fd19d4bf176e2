//! Runs the conformance suite with every backend.

use crate::conformance;
use larder_core::{ChunkId, Name, NodeContent, NodeId, NodeKind, ProjectNumber, Timestamp};
use larder_store::catalog::{CatalogFeed, CatalogOverview, Counts, Cursor, NewNode};
use larder_store::faulty::{Faults, Faulty};
use larder_store::kv::Kv;
use larder_store::log::{LogKv, LogParts, LogSettings, LogStore};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{
    Catalog, ChunkStore, Commit, Durability, KvCatalog, Leases, Op, ProjectKv, ProjectStore, Projects,
    forward_kv,
};
use std::sync::Arc;
use tempfile::TempDir;

/// Small limits, so that new segments and checkpoints occur within a test case.
const SMALL: LogSettings = LogSettings {
    segment_bytes: 256 << 10,
    memtable_bytes: 16 << 10,
    checkpoint_log_bytes: 1 << 20,
    checkpoint_ns: i64::MAX,
    index_cache_bytes: 8 << 20,
    reserve_bytes: 1 << 20,
    is_cache: false,
};

fn log(folder: &TempDir, key: Option<[u8; 32]>) -> Arc<LogStore> {
    let parts = LogParts { boot_id: "boot".into(), random: |bytes| bytes.fill(7), key, trace: None };
    LogStore::open(folder.path(), SMALL, &parts).expect("the store opens")
}

fn folder() -> TempDir {
    tempfile::tempdir().expect("the temporary folder is created")
}

/// A log that deletes its folder when it is dropped.
struct Owned(LogKv, #[expect(dead_code, reason = "deletes the folder when dropped")] TempDir);

impl Kv for Owned {
    forward_kv!(this => this.0; get, scan, keys, apply, apply_for, wait_durable, changes, changes_of, now);
}

fn over(kv: impl Kv + 'static) -> KvCatalog {
    KvCatalog::open(kv, Timestamp(0), (0, 0)).expect("the catalog opens")
}

#[test]
fn memory_chunks() {
    conformance::chunk_store(MemoryChunks::default);
}

#[test]
fn memory_catalog() {
    conformance::catalog(|| over(MemoryKv::default()));
}

#[test]
fn log_chunks() {
    for key in [None, Some([1; 32])] {
        let mut folders = Vec::new();
        conformance::chunk_store(|| {
            folders.push(folder());
            let folder = folders.last().expect("the folder was pushed just now");
            Arc::into_inner(log(folder, key)).expect("this is the only reference")
        });
    }
}

#[test]
fn log_catalog() {
    check_log_catalog(None);
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn encrypted_log_catalog() {
    check_log_catalog(Some([1; 32]));
}

fn check_log_catalog(key: Option<[u8; 32]>) {
    conformance::catalog(|| {
        let folder = folder();
        over(Owned(log(&folder, key).kv(), folder))
    });
}

/// The catalog of `home` beside a project that is tested, and what it had before.
struct Home {
    catalog: KvCatalog,
    counts: Counts,
    now: Cursor,
}

impl Home {
    /// Creates a folder with some files.
    fn new(kv: impl Kv + 'static) -> Self {
        let catalog = over(kv);
        for i in 0..20 {
            let id = catalog.new_id().expect("an id is reserved");
            let kind = if i == 0 { NodeKind::Folder } else { NodeKind::File };
            let content = if i == 0 { NodeContent::None } else { NodeContent::File(Default::default()) };
            let node = NewNode { id, kind, mode: 0o644, uid: 1, gid: 1, content, mtime: None, draft: false };
            let name = Name::new(format!("file{i}")).expect("the name is valid");
            let ops = vec![Op::Create { parent: NodeId::ROOT, name, node: Box::new(node) }];
            let at = Timestamp(1);
            let commit = Commit { at, op_id: None, expect: Vec::new(), ops, durability: Durability::Process };
            catalog.commit(commit).expect("the change is committed");
        }
        let counts = catalog.counts().expect("the catalog answers");
        let now = catalog.now().expect("the catalog answers");
        Self { catalog, counts, now }
    }

    /// Checks that it has what it had.
    fn check(&self) {
        let listed = self.catalog.list(NodeId::ROOT, None, usize::MAX).expect("the folder is listed");
        assert_eq!((listed.len(), self.catalog.counts().expect("the catalog answers")), (20, self.counts));
        assert_eq!(self.catalog.recount().expect("the catalog is counted"), None);
        assert_eq!(self.catalog.changes(&self.now, usize::MAX).expect("the feed is readable").0, []);
    }
}

/// Runs the suite for a project beside a `home` with data, which must not change.
fn project_catalog<K: Kv + Clone + 'static>(mut make: impl FnMut() -> K) {
    let mut home: Option<Home> = None;
    conformance::catalog(|| {
        if let Some(before) = home.take() {
            before.check();
        }
        let kv = make();
        home = Some(Home::new(kv.clone()));
        over(ProjectKv::new(kv, ProjectNumber(7)))
    });
    home.expect("there are cases").check();
}

#[test]
fn memory_project_catalog() {
    project_catalog(|| Arc::new(MemoryKv::default()));
}

#[test]
fn log_project_catalog() {
    project_catalog(|| {
        let folder = folder();
        Arc::new(Owned(log(&folder, None).kv(), folder))
    });
}

/// Returns the chunks of `project` after another project has stored one, so that each is looked up.
fn project_chunks<C: ChunkStore + 'static>(
    projects: &Projects<C>,
    project: ProjectNumber,
) -> Arc<dyn ChunkStore> {
    let others = projects.chunks(ProjectNumber(9));
    let body = b"the chunk of another project";
    others.put(&others.lease(), &ChunkId::from_body(body), body).expect("the chunk is stored");
    projects.chunks(project)
}

#[test]
fn memory_project_chunks() {
    for project in [ProjectNumber::HOME, ProjectNumber(7)] {
        conformance::shared_chunk_store(|| {
            let chunks = Arc::new(MemoryChunks::default());
            let leases: Leases = chunks.leases().clone();
            let home = Arc::new(over(Arc::new(MemoryKv::default())));
            project_chunks(&Projects::open(home, chunks, leases).expect("the catalog opens"), project)
        });
    }
}

#[test]
fn log_project_chunks() {
    for project in [ProjectNumber::HOME, ProjectNumber(7)] {
        let mut folders = Vec::new();
        conformance::shared_chunk_store(|| {
            folders.push(folder());
            let store = log(folders.last().expect("the folder was pushed just now"), None);
            let home = Arc::new(over(store.kv()));
            let leases = store.leases().clone();
            project_chunks(&Projects::open(home, store, leases).expect("the catalog opens"), project)
        });
    }
}

#[test]
fn a_faulty_store_without_rules_passes_every_call_on() {
    conformance::chunk_store(|| Faulty::new(MemoryChunks::default(), Faults::default()));
    conformance::catalog(|| Faulty::new(over(MemoryKv::default()), Faults::default()));
}
