//! Tests that a project loses the chunks of files that were purged, or have left for another project.

use super::server::{HOME, PHOTOS, ROOT, Server, page_bodies};
use crate::log::fixture::open;
use larder_core::{
    ChunkId, Cursor, ManifestRoot, Name, NodeContent, NodeId, NodeKind, ProjectNumber, Result,
};
use larder_store::catalog::{CatalogChange, NewNode, Unlink};
use larder_store::kv::{KeyValue, Kv, WriteBatch};
use larder_store::{Op, ProjectStore};
use parking_lot::Mutex;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// An index that counts the pairs that are read.
#[derive(Clone)]
struct WatchedKv {
    inner: Arc<dyn Kv>,
    reads: Arc<AtomicUsize>,
    /// Runs in the middle of the next scan that finds many pairs.
    interruption: Arc<Mutex<Option<Interruption>>>,
}

type Interruption = Box<dyn FnOnce() + Send>;

impl Kv for WatchedKv {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.reads.fetch_add(1, Ordering::SeqCst);
        self.inner.get(key)
    }

    fn scan(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>> {
        let pairs = self.inner.scan(prefix, after, limit)?;
        self.reads.fetch_add(1 + pairs.len(), Ordering::SeqCst);
        let interruption = self.interruption.lock().take_if(|_| pairs.len() >= 100);
        if let Some(interruption) = interruption {
            interruption();
        }
        Ok(pairs)
    }

    fn apply(&self, batch: WriteBatch) -> Result<u64> {
        self.inner.apply(batch)
    }

    fn apply_for(&self, project: ProjectNumber, batch: WriteBatch) -> Result<u64> {
        self.inner.apply_for(project, batch)
    }

    fn wait_durable(&self, position: u64) -> Result<()> {
        self.inner.wait_durable(position)
    }

    fn changes(&self, after: &Cursor, limit: usize) -> Result<(Vec<CatalogChange>, Cursor)> {
        self.inner.changes(after, limit)
    }

    fn latest_cursor(&self) -> Cursor {
        self.inner.latest_cursor()
    }
}

/// Returns a server on which `home` has this many files, whose names are their contents.
fn watched_server(folder: &Path, files: usize) -> (Arc<Server>, WatchedKv) {
    let store = open(folder);
    let kv = WatchedKv {
        inner: Arc::new(store.kv()),
        reads: Arc::default(),
        interruption: Arc::default(),
    };
    let server = Server::with_index(kv.clone(), store);
    for name in (0..files).map(|number| number.to_string()) {
        server.write(HOME, &name, &[name.as_bytes()]);
    }
    (Arc::new(server), kv)
}

/// Commits the operations that `ops` returns for a file and its deletion, as a drive does.
fn purge(server: &Server, project: ProjectNumber, file: &str, ops: impl Fn(NodeId, Op) -> Vec<Op>) {
    let name = Name::new(file).expect("the name is valid");
    let node = server.catalog(project).lookup(ROOT, &name);
    let node = node.expect("the file exists").id;
    let (parent, mode) = (ROOT, Unlink::Tree);
    let committed = server.commit(project, ops(node, Op::Unlink { parent, name, mode }));
    let chunks = server.projects.chunks(project);
    chunks.doubt_possession(&committed.purged_contents);
}

/// Deletes a file, and takes it out of the history at once.
fn withdraw(server: &Server, project: ProjectNumber, file: &str) {
    purge(server, project, file, |node, unlink| {
        vec![unlink, Op::Withdraw { node }]
    });
}

/// Returns the chunks that a client of `project` cannot refer to.
fn missing_for_clients(server: &Server, project: ProjectNumber, ids: &[ChunkId]) -> Vec<ChunkId> {
    let chunks = server.projects.chunks(project);
    chunks.verify_possession(ids).expect("the scan succeeds");
    server.missing(project, ids)
}

#[test]
fn a_project_keeps_only_the_chunks_that_its_remaining_files_have() {
    for (from, to) in [(HOME, PHOTOS), (PHOTOS, HOME)] {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let server = Server::new(open(folder.path()));
        let pages = page_bodies();
        let bodies: Vec<&[u8]> = pages.iter().map(Vec::as_slice).collect();
        let ids: Vec<ChunkId> = bodies.iter().copied().map(ChunkId::from_body).collect();
        server.write(from, "letter", &bodies);
        server.write(from, "other", &bodies[..1]);
        server.write(from, "other", &bodies[1..2]);
        server.write(to, "letter", &bodies);
        assert_eq!(missing_for_clients(&server, from, &ids), []);

        withdraw(&server, from, "letter");
        assert_eq!(missing_for_clients(&server, from, &ids), ids[2..]);
        server.collect();
        assert_eq!(server.missing(from, &ids), ids[2..]);
        server.assert_possesses_chunks(to);

        server.write(from, "letter", &bodies);
        server.assert_possesses_chunks(from);
    }
}

#[test]
fn a_restart_does_not_give_the_chunks_back() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    let ids = [ChunkId::from_body(b"dear doctor")];
    for project in [HOME, PHOTOS] {
        server.write(project, "letter", &[b"dear doctor"]);
    }
    withdraw(&server, HOME, "letter");

    let restarted = Server::new(server.store.clone());
    assert_eq!(missing_for_clients(&restarted, HOME, &ids), ids);
}

#[test]
fn a_chunk_that_is_being_uploaded_again_stays() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    for project in [HOME, PHOTOS] {
        server.write(project, "letter", &[b"dear doctor"]);
    }
    withdraw(&server, HOME, "letter");

    let lease = server.projects.chunks(HOME).lease();
    server.put(HOME, &lease, b"dear doctor");
    let ids = [ChunkId::from_body(b"dear doctor")];
    assert_eq!(missing_for_clients(&server, HOME, &ids), []);
}

#[test]
fn purged_content_is_gone_before_the_next_garbage_collection() {
    for (project, restarts) in [(HOME, false), (HOME, true), (PHOTOS, false), (PHOTOS, true)] {
        for purged in ["file", "version", "folder"] {
            let folder = tempfile::tempdir().expect("the temporary folder is created");
            let mut server = Server::new(open(folder.path()));
            let bodies: [&[u8]; 2] = [b"dear doctor", b"regards"];
            let ids = bodies.map(ChunkId::from_body);
            server.write(project, "letter", &bodies);
            server.write(project, "letter", &[b"dear sir"]);
            server.write(project, "other", &bodies[1..]);
            assert_eq!(missing_for_clients(&server, project, &ids), []);

            let catalog = server.catalog(project);
            purge(&server, project, "letter", |node, unlink| match purged {
                "file" => vec![unlink, Op::Expire { node }],
                "version" => {
                    let versions = catalog.versions(node).expect("the versions are listed");
                    let version = versions.last().expect("there is a version").node.version;
                    vec![Op::ExpireVersion { node, version }]
                }
                _ => {
                    let folder = catalog.new_id().expect("an id is reserved");
                    purge_with_two_links(folder, node, unlink)
                }
            });
            if restarts {
                server = Server::new(server.store.clone());
            }

            let missing = missing_for_clients(&server, project, &ids);
            assert_eq!(missing, ids[..1], "{purged}, {project}, {restarts}");
            let other = if project == HOME { PHOTOS } else { HOME };
            assert_eq!(missing_for_clients(&server, other, &ids), ids);

            server.write(project, "again", &bodies);
            assert_eq!(missing_for_clients(&server, project, &ids), []);
            server.collect();
            server.assert_possesses_chunks(project);
        }
    }
}

#[test]
fn a_new_file_with_the_id_of_a_purged_file_gets_none_of_its_chunks() {
    for restarts in [false, true] {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let mut server = Server::new(open(folder.path()));
        let bodies: [&[u8]; 2] = [b"dear doctor", b"dear sir"];
        let ids = bodies.map(ChunkId::from_body);
        for body in bodies {
            server.write(HOME, "letter", &[body]);
        }

        purge(&server, HOME, "letter", |id, unlink| {
            let name = Name::new("letter").expect("the name is valid");
            let node = Box::new(NewNode {
                id,
                kind: NodeKind::File,
                mode: 0o644,
                uid: 1,
                gid: 1,
                content: NodeContent::File(ManifestRoot::default()),
                mtime: None,
                draft: false,
            });
            let parent = ROOT;
            let create = Op::Create { parent, name, node };
            vec![unlink, Op::Expire { node: id }, create]
        });
        if restarts {
            server = Server::new(server.store.clone());
        }
        assert_eq!(missing_for_clients(&server, HOME, &ids), ids);
    }
}

/// Returns the operations that leave `file` with two names in a new `folder`, and purge the folder.
fn purge_with_two_links(folder: NodeId, file: NodeId, unlink: Op) -> Vec<Op> {
    let name = |text: &str| Name::new(text).expect("the name is valid");
    let link = |text| Op::Link {
        node: file,
        parent: folder,
        name: name(text),
    };
    let node = Box::new(NewNode {
        id: folder,
        kind: NodeKind::Folder,
        mode: 0o755,
        uid: 1,
        gid: 1,
        content: NodeContent::None,
        mtime: None,
        draft: false,
    });
    let (parent, name, mode) = (ROOT, name("mail"), Unlink::Tree);
    vec![
        Op::Create {
            parent,
            name: name.clone(),
            node,
        },
        link("one"),
        link("two"),
        unlink,
        Op::Unlink { parent, name, mode },
        Op::Expire { node: folder },
    ]
}

/// Takes 20 files back, each followed by a request for another file, and then asks for each of them.
/// Calls `measure` after these two phases.
fn take_back_and_ask(server: &Server, mut measure: impl FnMut()) {
    let id = |name: &str| [ChunkId::from_body(name.as_bytes())];
    let names: Vec<String> = (1..=20).map(|number| number.to_string()).collect();
    server.write(PHOTOS, "0", &[b"0"]);
    assert_eq!(missing_for_clients(server, HOME, &id("0")), []);
    for name in &names {
        server.write(PHOTOS, name, &[name.as_bytes()]);
        withdraw(server, HOME, name);
        assert_eq!(missing_for_clients(server, HOME, &id("0")), []);
    }
    measure();

    for name in &names {
        assert_eq!(missing_for_clients(server, HOME, &id(name)), id(name));
    }
    measure();
}

#[test]
fn only_a_request_for_purged_content_reads_the_project_and_only_once() {
    let [small, large] = [200, 1200].map(|files| {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let (server, kv) = watched_server(folder.path(), files);
        kv.reads.store(0, Ordering::SeqCst);
        let mut reads = Vec::new();
        take_back_and_ask(&server, || reads.push(kv.reads.swap(0, Ordering::SeqCst)));
        reads
    });

    assert_eq!(small[0], large[0]);
    // A scan reads a node and an empty first version of each file.
    assert_eq!((large[1] - small[1]) / 1000, 2, "{small:?} {large:?}");
}

#[test]
fn a_scan_holds_up_neither_other_projects_nor_other_chunks() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let (server, kv) = watched_server(folder.path(), 200);
    let [other, letter, photo] = [&b"0"[..], b"1", b"photo"].map(|body| [ChunkId::from_body(body)]);
    server.write(PHOTOS, "photo", &[b"photo"]);
    withdraw(&server, PHOTOS, "photo");
    withdraw(&server, HOME, "1");

    let shared = server.clone();
    *kv.interruption.lock() = Some(Box::new(move || {
        assert_eq!(missing_for_clients(&shared, PHOTOS, &photo), photo);
        assert_eq!(missing_for_clients(&shared, HOME, &other), []);
    }));
    assert_eq!(missing_for_clients(&server, HOME, &letter), letter);
    assert!(kv.interruption.lock().is_none());
}
