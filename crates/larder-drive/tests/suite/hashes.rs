//! Tests that the hashes of large files match their current content and survive a restart.

use larder_core::{
    ChunkId, ErrorKind, Manifest, ManifestRoot, Name, NodeContent, NodeId, NodeKind, Timestamp,
};
use larder_drive::{
    Actor, Clock, CopyDepth, Drive, DriveDeps, DriveSettings, Frontend, WriteTarget,
};
use larder_store::catalog::{NewNode, RawTable, Unlink};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{ChunkStore, Durability, KvCatalog, Op};
use larder_testkit::Random;
use larder_testkit::faulty::{Faults, Faulty};
use larder_testkit::photos::jpeg;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const ROOT: NodeId = NodeId::ROOT;
const MIB: usize = 1 << 20;
const DAY: i64 = 24 * 3600 * 1_000_000_000;

struct Server {
    chunks: Arc<MemoryChunks>,
    kv: Arc<MemoryKv>,
    clock: Clock,
    drive: Arc<Drive>,
    actor: Actor,
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

impl Server {
    fn new() -> Self {
        Self::open(
            Arc::default(),
            Arc::default(),
            Clock::manual(Timestamp(1000 * DAY)),
        )
    }

    fn open(chunks: Arc<MemoryChunks>, kv: Arc<MemoryKv>, clock: Clock) -> Self {
        let catalog = KvCatalog::open(kv.clone(), clock.now(), (0, 0)).expect("the catalog opens");
        let deps = DriveDeps {
            chunks: chunks.clone(),
            catalog: Arc::new(catalog),
            clock: clock.clone(),
            random: |bytes| bytes.fill(7),
        };
        let drive = Drive::open(deps, DriveSettings::default()).expect("the drive opens");
        Self {
            chunks,
            kv,
            clock,
            drive,
            actor: Actor::new(Frontend::Api, 0, 0, "ann"),
        }
    }

    /// Simulates a restart by reopening the drive on the same data.
    fn restarted(self) -> Self {
        let Self {
            chunks,
            kv,
            clock,
            drive,
            ..
        } = self;
        drop(drive);
        Self::open(chunks, kv, clock)
    }

    fn put(&self, file: &str, bytes: &[u8]) -> NodeId {
        let mut upload = self.drive.upload();
        upload.write(bytes).expect("the content is stored");
        let target = WriteTarget {
            parent: ROOT,
            name: name(file),
            expect: Vec::new(),
            mtime: None,
            mode: 0o644,
        };
        upload
            .finish(&self.actor, target)
            .expect("the file is published")
            .id
    }

    /// Creates a file that has a hole between two chunks. Returns the first chunk and the hash of
    /// the file.
    fn put_sparse(&self, file: &str, hole_mib: usize) -> (ChunkId, ChunkId) {
        let mut random = Random::new(1);
        let [start, end] = [MIB, MIB / 3].map(|length| random.bytes(length));
        let lease = self.chunks.lease();
        let [first, last] = [&start, &end].map(|body| {
            let id = ChunkId::from_body(body);
            self.chunks
                .put(&lease, &id, body)
                .expect("the chunk is stored");
            id
        });
        let mut manifest = Manifest::default();
        manifest.push(first, start.len() as u64);
        manifest.push(ChunkId::HOLE, (hole_mib * MIB) as u64);
        manifest.push(last, end.len() as u64);
        self.create(file, &manifest);
        let mut hasher = blake3::Hasher::new();
        hasher.update(&start);
        let zeros = vec![0; MIB];
        for _ in 0..hole_mib {
            hasher.update(&zeros);
        }
        hasher.update(&end);
        (first, ChunkId(*hasher.finalize().as_bytes()))
    }

    /// Creates a file from `manifest`, without storing the content chunks.
    fn create(&self, file: &str, manifest: &Manifest) {
        let lease = self.chunks.lease();
        let manifest_root =
            manifest.to_root(|id, page| self.chunks.put(&lease, &id, page).map(drop));
        let node = NewNode {
            id: self.drive.catalog().new_id().expect("an id is reserved"),
            kind: NodeKind::File,
            mode: 0o644,
            uid: 0,
            gid: 0,
            content: NodeContent::File(manifest_root.expect("the manifest is stored")),
            mtime: None,
            draft: false,
        };
        self.commit(Op::Create {
            parent: ROOT,
            name: name(file),
            node: Box::new(node),
        });
    }

    fn commit(&self, op: Op) {
        let committed = self
            .drive
            .commit(&self.actor, Vec::new(), vec![op], Durability::Process);
        committed.expect("the change is committed");
    }

    fn manifest_root(&self, file: &str) -> ManifestRoot {
        let node = self
            .drive
            .lookup(ROOT, &name(file))
            .expect("the file exists");
        node.manifest_root().expect("the node is a file").clone()
    }

    fn hash(&self, file: &str) -> Option<ChunkId> {
        self.drive
            .hashes()
            .get(&self.manifest_root(file))
            .expect("the index is readable")
    }

    /// Runs background hashing until no work is left.
    fn hash_all(&self) {
        while !self.drive.hashes().compute_some() {}
    }

    /// Returns the number of stored hash records.
    fn stored_hashes(&self) -> usize {
        self.drive
            .catalog()
            .records_page(RawTable::Hashes, None, 99)
            .expect("the index lookup succeeds")
            .len()
    }
}

#[test]
fn large_files_report_the_hash_of_their_current_content() {
    let server = Server::new();
    let mut random = Random::seeded();
    let [old, new] = [5 * MIB, 3 * MIB].map(|length| random.bytes(length));
    let file = server.put("file", &old);
    let (_, sparse) = server.put_sparse("sparse", 150);
    server.put("short", b"short");
    assert_eq!(
        ["file", "sparse"].map(|file| server.hash(file)),
        [None, None]
    );
    assert_eq!(server.hash("short"), Some(ChunkId::from_body(b"short")));
    server.hash_all();
    assert_eq!(server.hash("file"), Some(ChunkId::from_body(&old)));
    assert_eq!(server.hash("sparse"), Some(sparse));

    let to = (ROOT, name("copy"));
    let copy = server
        .drive
        .copier(&server.actor)
        .copy(file, CopyDepth::Infinity, to);
    copy.expect("the file is copied");
    server.put("file", &new);
    assert_eq!(
        ["copy", "file"].map(|file| server.hash(file)),
        [Some(ChunkId::from_body(&old)), None]
    );
    server.hash_all();
    assert_eq!(server.hash("file"), Some(ChunkId::from_body(&new)));
    // Write the old content again.
    server.put("file", &old);
    assert_eq!(server.hash("file"), Some(ChunkId::from_body(&old)));
}

#[test]
fn hashing_resumes_after_a_restart() {
    let server = Server::new();
    server.put("whole", &Random::new(2).bytes(2 * MIB));
    server.hash_all();
    let finished_hash = server.hash("whole");
    assert!(finished_hash.is_some());
    let (_, sparse) = server.put_sparse("sparse", 100);
    let server = server.restarted();
    assert_eq!(
        ["whole", "sparse"].map(|file| server.hash(file)),
        [finished_hash, None]
    );
    server.hash_all();
    assert_eq!(server.hash("sparse"), Some(sparse));
}

#[test]
fn hash_is_kept_until_its_content_is_purged() {
    let server = Server::new();
    let mut random = Random::seeded();
    for file in ["kept", "kept", "deleted"] {
        server.put(file, &random.bytes(2 * MIB));
        server.hash_all();
    }
    server.commit(Op::Unlink {
        parent: ROOT,
        name: name("deleted"),
        mode: Unlink::File,
    });
    let stored_hashes_a_day_later = || {
        server.clock.advance(DAY);
        server.hash_all();
        server.stored_hashes()
    };
    assert_eq!(
        stored_hashes_a_day_later(),
        3,
        "an old version and a deleted file can be restored"
    );
    assert!(
        server
            .drive
            .retention()
            .purge_history_older_than(0)
            .expect("the history is purged")
            .count
            > 0
    );
    assert_eq!(stored_hashes_a_day_later(), 1);
    assert!(server.hash("kept").is_some());
}

#[test]
fn media_metadata_is_read_in_the_background_and_kept_until_its_content_is_purged() {
    let server = Server::new();
    for (file, year) in [
        ("kept.jpg", 2017),
        ("kept.jpg", 2018),
        ("deleted.jpg", 2019),
        ("other.txt", 2020),
    ] {
        server.put(file, &jpeg(&format!("{year}:07:11 12:00:00"), "+02:00"));
        server.hash_all();
    }
    server.commit(Op::Unlink {
        parent: ROOT,
        name: name("deleted.jpg"),
        mode: Unlink::File,
    });
    let records_a_day_later = || {
        server.clock.advance(DAY);
        server.hash_all();
        server
            .drive
            .catalog()
            .records_page(RawTable::Media, None, 99)
            .expect("the index is readable")
            .len()
    };
    assert_eq!(records_a_day_later(), 3);
    server
        .drive
        .retention()
        .purge_history_older_than(0)
        .expect("the history is purged");
    assert_eq!(records_a_day_later(), 1);
}

#[test]
fn computes_a_hash_on_request() {
    let server = Server::new();
    let (first, sparse) = server.put_sparse("sparse", 100);
    let content = server.manifest_root("sparse");
    // A slow machine may need several calls.
    let hash = loop {
        match server.drive.hashes().compute(&content) {
            Err(error) if error.kind() == ErrorKind::Unavailable => {}
            hash => break hash.expect("the content is readable"),
        }
    };
    assert_eq!((hash, server.hash("sparse")), (Some(sparse), Some(sparse)));

    // One chunk of this file is missing.
    server.put_sparse("partial", 101);
    server.chunks.sweep(|id| *id != first);
    server.hash_all();
    assert_eq!(server.hash("partial"), None);
    assert_eq!(
        server
            .drive
            .hashes()
            .compute(&server.manifest_root("partial"))
            .expect("hashing does not fail"),
        None
    );
}

#[test]
fn background_hashing_skips_huge_files() {
    let mut random = Random::seeded();
    let chunk = random.bytes(MIB);
    for id in [
        ChunkId::HOLE,
        ChunkId::UNWRITTEN,
        ChunkId::from_body(&chunk),
    ] {
        let server = Server::new();
        server
            .chunks
            .put(&server.chunks.lease(), &ChunkId::from_body(&chunk), &chunk)
            .expect("it is stored");
        // Hashing 16 GiB would take several seconds.
        let mut huge = Manifest::default();
        (0..16 << 10).for_each(|_| huge.push(id, MIB as u64));
        server.create("long", &huge);
        let video = random.bytes(3 * MIB);
        server.put("film", &video);
        server.hash_all();
        assert_eq!(
            (server.hash("film"), server.hash("long")),
            (Some(ChunkId::from_body(&video)), None)
        );
    }
}

#[test]
fn offloaded_files_are_hashed_only_on_request() {
    let mut server = Server::new();
    let faults = Faults::default();
    faults.is_offloaded.store(true, Ordering::Relaxed);
    let catalog = KvCatalog::open(MemoryKv::default(), server.clock.now(), (0, 0));
    let deps = DriveDeps {
        chunks: Arc::new(Faulty::new(MemoryChunks::default(), faults)),
        catalog: Arc::new(catalog.expect("the catalog opens")),
        clock: server.clock.clone(),
        random: |bytes| bytes.fill(7),
    };
    server.drive = Drive::open(deps, DriveSettings::default()).expect("the drive opens");
    let content = Random::new(1).bytes(2 * MIB);
    server.put("video", &content);
    let photo = server.put("photo.jpg", &jpeg("2019:07:11 12:00:00", "+02:00"));
    server.hash_all();
    let photo = server.drive.node(photo).expect("the file exists");
    assert_eq!(
        server
            .drive
            .media()
            .get(&photo)
            .expect("the index is readable"),
        None
    );
    assert_eq!(server.hash("video"), None);
    let hash = server
        .drive
        .hashes()
        .compute(&server.manifest_root("video"))
        .expect("the file is readable");
    assert_eq!(hash, Some(ChunkId::from_body(&content)));
}
