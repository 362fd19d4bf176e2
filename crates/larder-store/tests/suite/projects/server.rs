//! A server's store with its projects, and helpers that create files from lists of chunks.

use larder_core::{
    ChunkId, Extent, Manifest, ManifestRoot, Name, NodeContent, NodeId, NodeKind, ProjectNumber,
    Timestamp, manifest,
};
use larder_store::catalog::{Counts, NewNode};
use larder_store::kv::Kv;
use larder_store::log::{GcStats, LogStore, MarkFn};
use larder_store::{
    Catalog, Commit, Committed, Durability, KvCatalog, Lease, Op, ProjectStore, Projects,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

pub const ROOT: NodeId = NodeId::ROOT;
pub const HOME: ProjectNumber = ProjectNumber::HOME;
pub const PHOTOS: ProjectNumber = ProjectNumber(7);
pub const MUSIC: ProjectNumber = ProjectNumber(8);

/// A store with its projects.
pub struct Server {
    pub store: Arc<LogStore>,
    pub projects: Projects<LogStore>,
    clock: AtomicI64,
}

impl Server {
    /// Opens the projects in `store`.
    pub fn new(store: Arc<LogStore>) -> Self {
        Self::with_index(store.kv(), store)
    }

    /// Like [`Server::new`], with a wrapper of the store's index.
    pub fn with_index(kv: impl Kv + 'static, store: Arc<LogStore>) -> Self {
        let home = KvCatalog::open(kv, Timestamp(1), (7, 8)).expect("the catalog opens");
        let leases = store.leases().clone();
        let projects =
            Projects::open(Arc::new(home), store.clone(), leases).expect("the projects open");
        Self {
            store,
            projects,
            clock: AtomicI64::new(1),
        }
    }

    pub fn catalog(&self, project: ProjectNumber) -> Arc<dyn Catalog> {
        self.projects
            .catalog(project, Timestamp(1))
            .expect("the catalog opens")
    }

    pub fn counts(&self, project: ProjectNumber) -> Counts {
        self.catalog(project)
            .counts()
            .expect("the catalog is readable")
    }

    pub fn commit(&self, project: ProjectNumber, ops: Vec<Op>) -> Committed {
        let at = Timestamp(self.clock.fetch_add(1, Ordering::Relaxed));
        let commit = Commit {
            at,
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability: Durability::Process,
        };
        self.catalog(project)
            .commit(commit)
            .expect("the change is committed")
    }

    /// Stores these chunks and a file that consists of them, as a drive does.
    pub fn write(&self, project: ProjectNumber, text: &str, bodies: &[&[u8]]) -> Committed {
        let lease = self.projects.chunks(project).lease();
        bodies
            .iter()
            .for_each(|body| self.put(project, &lease, body));
        self.commit_file(project, text, bodies)
    }

    pub fn put(&self, project: ProjectNumber, lease: &Lease, body: &[u8]) {
        self.projects
            .chunks(project)
            .put(lease, &ChunkId::from_body(body), body)
            .expect("the chunk is stored");
    }

    /// Creates a file that consists of these chunks, or replaces its content. A lease must protect
    /// the chunks.
    pub fn commit_file(&self, project: ProjectNumber, text: &str, bodies: &[&[u8]]) -> Committed {
        let lease = self.projects.chunks(project).lease();
        let mut file_manifest = Manifest::default();
        bodies
            .iter()
            .for_each(|body| file_manifest.push(ChunkId::from_body(body), body.len() as u64));
        let root = file_manifest.to_root(|_, page| {
            self.put(project, &lease, page);
            Ok(())
        });
        let root = root.expect("the manifest is valid");
        let name = Name::new(text).expect("the name is valid");
        let catalog = self.catalog(project);
        let mut ops = Vec::new();
        let node = catalog.lookup(ROOT, &name).map_or_else(
            |_| {
                let id = catalog.new_id().expect("an id is reserved");
                ops.push(create(id, name.clone()));
                id
            },
            |node| node.id,
        );
        ops.push(Op::SetContent {
            node,
            root,
            mtime: Timestamp(1),
            interim: None,
            base: None,
        });
        self.commit(project, ops)
    }

    pub fn names(&self, project: ProjectNumber) -> Vec<String> {
        let listed = self
            .catalog(project)
            .list(ROOT, None, usize::MAX)
            .expect("the folder is listed");
        listed.iter().map(|entry| entry.name.to_string()).collect()
    }

    pub fn missing(&self, project: ProjectNumber, ids: &[ChunkId]) -> Vec<ChunkId> {
        self.projects
            .chunks(project)
            .missing(ids)
            .expect("the index lookup succeeds")
    }

    /// Checks that a project possesses, and can read, every chunk that its files list.
    pub fn assert_possesses_chunks(&self, project: ProjectNumber) {
        for entry in self
            .catalog(project)
            .list(ROOT, None, usize::MAX)
            .expect("the folder is listed")
        {
            if let Some(ManifestRoot { extents, depth, .. }) = entry.node.manifest_root() {
                self.check_extents(project, extents, *depth);
            }
        }
    }

    fn check_extents(&self, project: ProjectNumber, extents: &[Extent], depth: u8) {
        let ids: Vec<ChunkId> = extents.iter().map(|extent| extent.id).collect();
        assert_eq!(
            self.missing(project, &ids),
            [],
            "project {project} has {ids:?}"
        );
        let chunks = self.projects.chunks(project);
        assert!(
            chunks
                .lengths(&ids)
                .expect("the index lookup succeeds")
                .iter()
                .all(Option::is_some)
        );
        for extent in extents {
            let body = chunks.get(&extent.id).expect("chunk exists");
            if depth == 0 {
                assert_eq!(body.len() as u64, extent.len_bytes);
                continue;
            }
            let mut children = Vec::new();
            manifest::decode(&body, &mut children).expect("the page is valid");
            self.check_extents(project, &children, depth - 1);
        }
    }

    /// Deletes the whole history of a project.
    pub fn purge(&self, project: ProjectNumber) {
        let before = Timestamp(i64::MAX);
        self.commit(
            project,
            vec![Op::PurgeHistory {
                before,
                interim_before: before,
                limit: 100_000,
            }],
        );
    }

    /// Collects garbage, as a server does.
    pub fn collect(&self) -> GcStats {
        let mark = |live: MarkFn<'_>| self.projects.mark(|id| live(id));
        let collected = self
            .store
            .collect(mark, &mut |_| ())
            .expect("the garbage is collected");
        self.projects
            .forget_deleted_chunks()
            .expect("the keys are deleted");
        collected
    }
}

fn create(id: NodeId, name: Name) -> Op {
    let content = NodeContent::File(ManifestRoot::default());
    let kind = NodeKind::File;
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
    Op::Create {
        parent: ROOT,
        name,
        node: Box::new(node),
    }
}

/// Returns enough distinct chunks for a file to need a manifest page.
pub fn page_bodies() -> Vec<Vec<u8>> {
    (0..=manifest::MAX_ROOT_EXTENTS)
        .map(|number| format!("chunk {number}").into_bytes())
        .collect()
}
