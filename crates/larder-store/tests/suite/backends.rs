//! Runs the conformance suite with every backend.

use crate::conformance;
use larder_core::{ChunkId, Name, NodeContent, NodeId, NodeKind, ProjectNumber, Timestamp};
use larder_store::catalog::{CatalogFeed, CatalogOverview, Counts, Cursor, NewNode};
use larder_store::kv::Kv;
use larder_store::log::{LogDeps, LogKv, LogSettings, LogStore};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{
    Catalog, ChunkStore, Commit, Durability, KvCatalog, Leases, Op, ProjectKv, ProjectStore,
    Projects, forward_kv,
};
use larder_testkit::faulty::{Faults, Faulty};
use std::sync::Arc;
use tempfile::TempDir;

/// Small limits, so that new segments and checkpoints occur within a test case.
const SMALL: LogSettings = LogSettings {
    segment_bytes: 256 << 10,
    memtable_bytes: 16 << 10,
    checkpoint_log_bytes: 1 << 20,
    checkpoint_interval_ns: i64::MAX,
    index_cache_bytes: 8 << 20,
    reserve_bytes: 1 << 20,
    is_cache: false,
};

fn open_log(folder: &TempDir, key: Option<[u8; 32]>) -> Arc<LogStore> {
    let deps = LogDeps {
        boot_id: "boot".into(),
        random: |bytes| bytes.fill(7),
        key,
        trace: None,
    };
    LogStore::open(folder.path(), SMALL, &deps).expect("the store opens")
}

fn folder() -> TempDir {
    tempfile::tempdir().expect("the temporary folder is created")
}

/// A log that deletes its folder when it is dropped.
struct TempLog(
    LogKv,
    #[expect(dead_code, reason = "deletes the folder when dropped")] TempDir,
);

impl Kv for TempLog {
    forward_kv!(this => this.0; get, scan, keys, apply, apply_for, wait_durable, changes, changes_for, latest_cursor);
}

fn open_catalog(kv: impl Kv + 'static) -> KvCatalog {
    KvCatalog::open(kv, Timestamp(0), (0, 0)).expect("the catalog opens")
}

#[test]
fn memory_chunks() {
    conformance::chunk_store(MemoryChunks::default);
}

#[test]
fn memory_catalog() {
    conformance::catalog(|| open_catalog(MemoryKv::default()));
}

#[test]
fn log_chunks() {
    check_log_chunks(None);
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn encrypted_log_chunks() {
    check_log_chunks(Some([1; 32]));
}

fn check_log_chunks(key: Option<[u8; 32]>) {
    let mut folders = Vec::new();
    conformance::chunk_store(|| {
        folders.push(folder());
        let folder = folders.last().expect("the folder was just pushed");
        Arc::into_inner(open_log(folder, key)).expect("this is the only reference")
    });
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
        open_catalog(TempLog(open_log(&folder, key).kv(), folder))
    });
}

/// The catalog of `home`, which shares a store with the project under test, and its initial state.
struct Home {
    catalog: KvCatalog,
    counts: Counts,
    cursor: Cursor,
}

impl Home {
    /// Creates a catalog with one folder and some files.
    fn new(kv: impl Kv + 'static) -> Self {
        let catalog = open_catalog(kv);
        for i in 0..20 {
            let id = catalog.new_id().expect("an id is reserved");
            let kind = if i == 0 {
                NodeKind::Folder
            } else {
                NodeKind::File
            };
            let content = if i == 0 {
                NodeContent::None
            } else {
                NodeContent::File(Default::default())
            };
            let node = NewNode {
                id,
                kind,
                mode: 0o644,
                uid: 1,
                gid: 1,
                content,
                mtime: None,
                draft: false,
            };
            let name = Name::new(format!("file{i}")).expect("the name is valid");
            let ops = vec![Op::Create {
                parent: NodeId::ROOT,
                name,
                node: Box::new(node),
            }];
            let at = Timestamp(1);
            let commit = Commit {
                at,
                op_id: None,
                preconditions: Vec::new(),
                ops,
                durability: Durability::Process,
            };
            catalog.commit(commit).expect("the change is committed");
        }
        let counts = catalog.counts().expect("the catalog is readable");
        let cursor = catalog.latest_cursor().expect("the catalog is readable");
        Self {
            catalog,
            counts,
            cursor,
        }
    }

    /// Checks that the catalog is unchanged.
    fn check(&self) {
        let listed = self
            .catalog
            .list(NodeId::ROOT, None, usize::MAX)
            .expect("the folder is listed");
        assert_eq!(
            (
                listed.len(),
                self.catalog.counts().expect("the catalog is readable")
            ),
            (20, self.counts)
        );
        assert_eq!(
            self.catalog.recount().expect("the catalog is counted"),
            None
        );
        assert_eq!(
            self.catalog
                .changes(&self.cursor, usize::MAX)
                .expect("the feed is readable")
                .0,
            []
        );
    }
}

/// Runs the suite on a project that shares its store with a populated `home`, which must not
/// change.
fn check_project_catalog<K: Kv + Clone + 'static>(mut make_kv: impl FnMut() -> K) {
    let mut home: Option<Home> = None;
    conformance::catalog(|| {
        if let Some(before) = home.take() {
            before.check();
        }
        let kv = make_kv();
        home = Some(Home::new(kv.clone()));
        open_catalog(ProjectKv::new(kv, ProjectNumber(7)))
    });
    home.expect("there are cases").check();
}

#[test]
fn memory_project_catalog() {
    check_project_catalog(|| Arc::new(MemoryKv::default()));
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn log_project_catalog() {
    check_project_catalog(|| {
        let folder = folder();
        Arc::new(TempLog(open_log(&folder, None).kv(), folder))
    });
}

/// Returns the chunk store of `project`. Another project stores a chunk first, which forces a
/// possession lookup for every chunk.
fn project_chunks<C: ChunkStore + 'static>(
    projects: &Projects<C>,
    project: ProjectNumber,
) -> Arc<dyn ChunkStore> {
    let others = projects.chunks(ProjectNumber(9));
    let body = b"the chunk of another project";
    others
        .put(&others.lease(), &ChunkId::from_body(body), body)
        .expect("the chunk is stored");
    projects.chunks(project)
}

#[test]
fn memory_project_chunks() {
    for project in [ProjectNumber::HOME, ProjectNumber(7)] {
        conformance::shared_chunk_store(|| {
            let chunks = Arc::new(MemoryChunks::default());
            let leases: Leases = chunks.leases().clone();
            let home = Arc::new(open_catalog(Arc::new(MemoryKv::default())));
            project_chunks(
                &Projects::open(home, chunks, leases).expect("the catalog opens"),
                project,
            )
        });
    }
}

#[test]
fn log_project_chunks() {
    for project in [ProjectNumber::HOME, ProjectNumber(7)] {
        let mut folders = Vec::new();
        conformance::shared_chunk_store(|| {
            folders.push(folder());
            let store = open_log(folders.last().expect("the folder was just pushed"), None);
            let home = Arc::new(open_catalog(store.kv()));
            let leases = store.leases().clone();
            project_chunks(
                &Projects::open(home, store, leases).expect("the catalog opens"),
                project,
            )
        });
    }
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn faulty_wrapper_without_faults_conforms() {
    conformance::chunk_store(|| Faulty::new(MemoryChunks::default(), Faults::default()));
    conformance::catalog(|| Faulty::new(open_catalog(MemoryKv::default()), Faults::default()));
}
