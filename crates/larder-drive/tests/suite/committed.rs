//! Tests the committed state of a drive: uploads, readers, copies, history and locks.

mod concatenation;
mod copies;

use larder_core::{DrivePath, ErrorKind, Name, NodeId, OpId, Result, Timestamp};
use larder_drive::{
    Actor, Clock, CopyDepth, Destination, Drive, DriveDeps, DriveSettings, Frontend, LockRequest,
    OpenFlags, RestorePoint, WriteTarget,
};
use larder_store::catalog::{Attrs, CatalogRecords, RawTable, Replace, Unlink};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{Catalog, Durability, Expect, KvCatalog, Op};
use larder_testkit::rounds;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

const SECOND: i64 = 1_000_000_000;

struct Fixture {
    drive: Arc<Drive>,
    chunks: Arc<MemoryChunks>,
    catalog: Arc<KvCatalog>,
    clock: Clock,
    actor: Actor,
}

fn fixture() -> Fixture {
    let clock = Clock::manual(Timestamp(0));
    let chunks = Arc::new(MemoryChunks::default());
    let catalog =
        Arc::new(KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens"));
    let random = |bytes: &mut [u8]| {
        static NEXT: AtomicU8 = AtomicU8::new(0);
        bytes.fill(NEXT.fetch_add(1, Ordering::Relaxed));
    };
    let deps = DriveDeps {
        chunks: chunks.clone(),
        catalog: catalog.clone(),
        clock: clock.clone(),
        random,
    };
    let drive = Drive::open(deps, DriveSettings::default()).expect("drive opens");
    Fixture {
        drive,
        chunks,
        catalog,
        clock,
        actor: Actor::new(Frontend::Dav, 0, 0, "ann"),
    }
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

fn path(text: &str) -> DrivePath {
    DrivePath::parse(text).expect("the path is valid")
}

impl Fixture {
    fn put(&self, parent: NodeId, text: &str, bytes: &[u8]) -> Result<NodeId> {
        self.clock.advance(SECOND);
        let mut upload = self.drive.upload();
        upload.write(bytes)?;
        let target = WriteTarget {
            parent,
            name: name(text),
            expect: Vec::new(),
            mtime: None,
            mode: 0o644,
        };
        upload
            .finish(&self.actor, target)
            .map(|published| published.id)
    }

    fn read(&self, text: &str) -> Result<Vec<u8>> {
        let reader = self.drive.reader(&self.drive.resolve(&path(text))?)?;
        let mut bytes = Vec::new();
        loop {
            match reader.read(bytes.len() as u64, usize::MAX)? {
                block if block.is_empty() => return Ok(bytes),
                block => bytes.extend_from_slice(&block),
            }
        }
    }

    fn sweep(&self) {
        self.drive
            .retention()
            .purge_history_older_than(100 * SECOND)
            .expect("the history is purged");
        let mut live = std::collections::HashSet::new();
        self.catalog
            .mark(&*self.chunks, |id| {
                live.insert(*id);
            })
            .expect("the chunks are marked");
        self.chunks.sweep(|id| live.contains(id));
    }
}

fn noise(len: usize, seed: u64) -> Vec<u8> {
    larder_testkit::Random::new(seed).bytes(len)
}

#[test]
fn aborted_upload_keeps_old_version() {
    let f = fixture();
    f.put(NodeId::ROOT, "a", b"old")
        .expect("the content is stored");
    let mut upload = f.drive.upload();
    upload
        .write(&noise(3 << 20, 1))
        .expect("the file is written");
    drop(upload);
    assert_eq!(f.read("/a").expect("file exists"), b"old");
    f.sweep();
    assert_eq!(f.chunks.size().0, 1);
}

#[test]
fn reader_keeps_its_version_through_replacement_purge_and_sweep() {
    let f = fixture();
    let long = noise(20 << 20, 2);
    f.put(NodeId::ROOT, "a", &long)
        .expect("the content is stored");
    let reader = f
        .drive
        .reader(&f.drive.resolve(&path("/a")).expect("path exists"))
        .expect("node is a file");
    f.put(NodeId::ROOT, "a", b"new")
        .expect("the content is replaced");
    f.clock.advance(1000 * SECOND);
    f.sweep();
    let mut offset = 0;
    while offset < reader.size_bytes() {
        let block = reader
            .read(offset, usize::MAX)
            .expect("old version is readable");
        assert_eq!(block, long[offset as usize..][..block.len()]);
        offset += block.len() as u64;
    }
    drop(reader);
    f.sweep();
    assert_eq!(f.chunks.size().0, 1);
}

#[test]
fn copy_shares_chunks_and_rejects_copying_into_itself() {
    let f = fixture();
    let folder = f
        .drive
        .make_folder(&f.actor, NodeId::ROOT, name("d"), 0o755)
        .expect("folder was created")
        .id;
    f.put(folder, "a", &noise(5 << 20, 3))
        .expect("the content is stored");
    let before = f.chunks.size();
    let copy = |to: NodeId, text: &str, replace| {
        let to = Destination {
            replace,
            ..(to, name(text)).into()
        };
        f.drive.copy(&f.actor, folder, CopyDepth::Infinity, to)
    };
    copy(NodeId::ROOT, "e", Replace::Nothing).expect("the file is copied");
    assert_eq!(f.chunks.size(), before);
    assert_eq!(
        f.read("/e/a").expect("the copy is read"),
        f.read("/d/a").expect("file exists")
    );
    assert_eq!(
        copy(folder, "in", Replace::Tree)
            .expect_err("a copy into itself")
            .kind(),
        ErrorKind::Invalid
    );
    assert_eq!(
        copy(NodeId::ROOT, "e", Replace::Nothing)
            .expect_err("name is taken")
            .kind(),
        ErrorKind::Exists
    );
    copy(NodeId::ROOT, "e", Replace::Tree).expect("the file is replaced");
}

#[test]
fn copy_and_rename_check_preconditions_at_commit() {
    let f = fixture();
    let id = f
        .put(NodeId::ROOT, "a", b"one")
        .expect("the content is stored");
    let preconditions = vec![Expect::Version(
        id,
        f.drive.node(id).expect("node exists").version,
    )];
    f.put(NodeId::ROOT, "a", b"two")
        .expect("the content is stored");
    let to = || Destination {
        to: (NodeId::ROOT, name("b")),
        replace: Replace::Tree,
        expect: preconditions.clone(),
    };
    let copied = f.drive.copy(&f.actor, id, CopyDepth::Zero, to());
    assert_eq!(
        copied.expect_err("the node has changed meanwhile").kind(),
        ErrorKind::Conflict
    );
    let renamed = f.drive.rename(&f.actor, (NodeId::ROOT, name("a")), to());
    assert_eq!(
        renamed.expect_err("the node has changed meanwhile").kind(),
        ErrorKind::Conflict
    );
    assert_eq!(
        f.drive
            .resolve(&path("/b"))
            .expect_err("nothing was created")
            .kind(),
        ErrorKind::NotFound
    );
    assert_eq!(f.read("/a").expect("file exists"), b"two");
}

#[test]
fn rename_onto_hard_link_requires_both_names_to_match() {
    let f = fixture();
    let [a, b] = ["a", "b"].map(|text| (NodeId::ROOT, name(text)));
    let old = f.put(a.0, "a", b"old").expect("the content is stored");
    f.drive
        .remove(&f.actor, a.0, &a.1, Unlink::File)
        .expect("the file is removed");
    let new = f.put(a.0, "a", b"new").expect("the content is stored");
    let link = Op::Link {
        node: new,
        parent: b.0,
        name: b.1.clone(),
    };
    f.drive
        .commit(&f.actor, Vec::new(), vec![link], Durability::Process)
        .expect("the file has two names");
    let rename = |file| {
        f.drive
            .rename_onto_hard_link(&f.actor, file, a.clone(), b.clone().into())
    };
    assert_eq!(
        rename(old)
            .expect_err("both names refer to another file")
            .kind(),
        ErrorKind::Conflict
    );
    rename(new).expect("one name is left");
    assert_eq!(f.read("/b").expect("file exists"), b"new");
    assert_eq!(
        f.drive
            .resolve(&path("/a"))
            .expect_err("the name is gone")
            .kind(),
        ErrorKind::NotFound
    );
}

#[test]
fn every_change_can_be_undone() {
    let f = fixture();
    f.put(NodeId::ROOT, "a", b"one")
        .expect("the content is stored");
    f.put(NodeId::ROOT, "a", b"two")
        .expect("the content is stored");
    f.clock.advance(SECOND);
    f.drive
        .remove(&f.actor, NodeId::ROOT, &name("a"), Unlink::File)
        .expect("the name is removed");
    f.clock.advance(SECOND);
    let versions: Vec<(u64, bool)> = f
        .drive
        .history()
        .versions(&path("/a"))
        .expect("path has versions")
        .iter()
        .map(|v| (v.number, v.deleted))
        .collect();
    assert_eq!(versions, [(1, false), (2, true)]);
    f.drive
        .history()
        .restore(&f.actor, &path("/a"), RestorePoint::Latest, None)
        .expect("the path is restored");
    assert_eq!(f.read("/a").expect("file exists"), b"two");
    f.drive
        .history()
        .restore(&f.actor, &path("/a"), RestorePoint::Version(1), None)
        .expect("restored an older version");
    assert_eq!(f.read("/a").expect("file exists"), b"one");
    f.drive
        .history()
        .restore(
            &f.actor,
            &path("/a"),
            RestorePoint::At(Timestamp(2 * SECOND)),
            None,
        )
        .expect("restored to that time");
    assert_eq!(f.read("/a").expect("file exists"), b"two");
    assert_eq!(
        f.drive
            .history()
            .versions(&path("/b"))
            .expect_err("path never existed")
            .kind(),
        ErrorKind::NotFound
    );
}

#[test]
fn locks_block_writers_survive_a_restart_and_expire() {
    let f = fixture();
    let folder = f
        .drive
        .make_folder(&f.actor, NodeId::ROOT, name("d"), 0o755)
        .expect("folder was created")
        .id;
    let request = LockRequest {
        root: folder,
        deep: true,
        shared: false,
        owner_xml: "<href>ann</href>".into(),
        timeout_s: 10,
    };
    let lock = f
        .drive
        .locks()
        .acquire(&f.actor, request.clone())
        .expect("lock was acquired");
    assert_eq!(
        f.put(folder, "a", b"x")
            .expect_err("lock token is missing")
            .kind(),
        ErrorKind::Locked
    );
    assert_eq!(
        f.drive
            .locks()
            .acquire(&f.actor, request)
            .expect_err("the lock exists already")
            .kind(),
        ErrorKind::Locked
    );
    let reopened = DriveDeps {
        chunks: f.chunks.clone(),
        catalog: f.catalog.clone() as Arc<dyn Catalog>,
        clock: f.clock.clone(),
        random: |_| {},
    };
    let reopened = Drive::open(reopened, DriveSettings::default()).expect("drive opens");
    assert_eq!(
        reopened
            .locks()
            .covering(folder)
            .expect("the locks are readable"),
        std::slice::from_ref(&lock)
    );
    let mut holder = f.actor.clone();
    holder.lock_tokens.push(lock.token);
    f.drive
        .make_folder(&holder, folder, name("sub"), 0o755)
        .expect("the holder may change the folder");
    f.clock.advance(20 * SECOND);
    f.put(folder, "a", b"x").expect("lock has expired");
}

fn lock_request(root: NodeId, deep: bool) -> LockRequest {
    LockRequest {
        root,
        deep,
        shared: false,
        owner_xml: String::new(),
        timeout_s: 10,
    }
}

#[test]
fn repeating_a_commit_succeeds_despite_new_locks() {
    let f = fixture();
    let id = f
        .put(NodeId::ROOT, "a", b"x")
        .expect("the content is stored");
    let commit = |op_id, mode| {
        let attrs = Attrs {
            mode: Some(mode),
            ..Attrs::default()
        };
        f.drive.commits().commit_once(
            &f.actor,
            OpId(op_id),
            vec![],
            vec![Op::SetAttrs { node: id, attrs }],
        )
    };
    assert_eq!(commit(1, 0o600).expect("first commit").changes.len(), 1);
    f.drive
        .locks()
        .acquire(&f.actor, lock_request(id, false))
        .expect("lock was acquired");
    assert_eq!(commit(1, 0o640).expect("repeated commit").changes, []);
    assert_eq!(
        commit(2, 0o640)
            .expect_err("another commit is rejected")
            .kind(),
        ErrorKind::Locked
    );
    f.drive
        .commits()
        .wait_durable()
        .expect("the log is durable");
    assert_eq!(f.drive.node(id).expect("node exists").mode, 0o600);
}

#[test]
fn expired_locks_leave_no_records() {
    let f = fixture();
    let a = f
        .put(NodeId::ROOT, "a", b"x")
        .expect("the content is stored");
    let b = f
        .put(NodeId::ROOT, "b", b"x")
        .expect("the content is stored");
    let records = || {
        f.catalog
            .records_page(RawTable::Locks, None, usize::MAX)
            .expect("the records are readable")
            .len()
    };
    f.drive
        .locks()
        .acquire(&f.actor, lock_request(a, false))
        .expect("lock was acquired");
    f.clock.advance(20 * SECOND);
    f.drive
        .locks()
        .acquire(&f.actor, lock_request(b, false))
        .expect("lock was acquired");
    assert_eq!(records(), 1);
    f.clock.advance(20 * SECOND);
    let reopened = DriveDeps {
        chunks: f.chunks.clone(),
        catalog: f.catalog.clone() as Arc<dyn Catalog>,
        clock: f.clock.clone(),
        random: |_| {},
    };
    Drive::open(reopened, DriveSettings::default()).expect("drive opens");
    assert_eq!(records(), 0);
}

#[test]
fn a_folder_is_busy_while_a_file_in_it_is_written() {
    let f = fixture();
    let folder = f
        .drive
        .make_folder(&f.actor, NodeId::ROOT, name("d"), 0o755)
        .expect("folder was created")
        .id;
    let sub = f
        .drive
        .make_folder(&f.actor, folder, name("sub"), 0o755)
        .expect("folder was created")
        .id;
    let id = f.put(sub, "a", b"x").expect("the content is stored");
    let writing = f.drive.files_in_use().mark_writing(id);
    let acquire = |deep| {
        f.drive
            .locks()
            .acquire(&f.actor, lock_request(folder, deep))
    };
    assert_eq!(
        acquire(true)
            .expect_err("a file below is being written")
            .kind(),
        ErrorKind::Locked
    );
    let rename = |text| {
        let from = (NodeId::ROOT, name("d"));
        let to = (NodeId::ROOT, name(text));
        f.drive.rename(&f.actor, from, to)
    };
    assert_eq!(
        rename("e").expect_err("the folder is busy").kind(),
        ErrorKind::Locked
    );
    let remove = || {
        f.drive
            .remove(&f.actor, NodeId::ROOT, &name("d"), Unlink::Tree)
    };
    assert_eq!(
        remove().expect_err("the folder is busy").kind(),
        ErrorKind::Locked
    );
    f.put(folder, "b", b"members come and go")
        .expect("the content is stored");
    let lock = acquire(false).expect("lock on the folder only");
    f.drive
        .locks()
        .release(&f.actor, &lock.token)
        .expect("the handle is released");
    drop(writing);
    rename("e").expect("folder is no longer busy");
}

#[test]
fn open_writer_protects_every_folder_that_links_to_the_file() {
    let f = fixture();
    let [one, two, _other] = ["one", "two", "other"].map(|text| {
        f.drive
            .make_folder(&f.actor, NodeId::ROOT, name(text), 0o755)
            .expect("folder was created")
            .id
    });
    let id = f.put(one, "a", b"x").expect("the content is stored");
    let link = vec![Op::Link {
        node: id,
        parent: two,
        name: name("newest"),
    }];
    f.drive
        .commit(&f.actor, Vec::new(), link, Durability::Process)
        .expect("the change is committed");
    let remove = |text| {
        f.drive
            .remove(&f.actor, NodeId::ROOT, &name(text), Unlink::Tree)
            .map_err(|error| error.kind())
    };
    let writing = f.drive.files_in_use().mark_writing(id);
    assert_eq!(
        ["one", "two", "other"].map(remove),
        [Err(ErrorKind::Locked), Err(ErrorKind::Locked), Ok(())]
    );
    drop(writing);
    f.drive
        .remove(&f.actor, two, &name("newest"), Unlink::File)
        .expect("the name is removed");
    let _writing = f.drive.files_in_use().mark_writing(id);
    assert_eq!(
        ["one", "two"].map(remove),
        [Err(ErrorKind::Locked), Ok(())],
        "only one name is left"
    );
}

#[test]
fn interim_versions_live_as_long_as_their_readers() {
    let f = fixture();
    let mount = f.drive.mount();
    let flags = OpenFlags {
        read: true,
        write: true,
        truncate: false,
    };
    let (_, handle) = mount
        .create(&f.actor, (NodeId::ROOT, name("database")), 0o644, flags)
        .expect("file was created");
    let sync = |seed: u8| {
        f.clock.advance(SECOND);
        mount
            .write(handle, 0, &vec![seed; 100_000])
            .expect("the file is written");
        mount.fsync(handle).expect("the file is synced");
    };
    let chunks_after_a_sweep = || {
        f.clock.advance(SECOND);
        f.sweep();
        f.chunks.size().0
    };
    sync(1);
    let reader = f
        .drive
        .reader(&f.drive.resolve(&path("database")).expect("path exists"))
        .expect("node is a file");
    (2..6).for_each(sync);
    assert_eq!(chunks_after_a_sweep(), 5);
    assert_eq!(
        reader.read(0, usize::MAX).expect("old version is readable"),
        vec![1; 100_000]
    );
    drop(reader);
    mount.release(handle).expect("the handle is released");
    assert_eq!(chunks_after_a_sweep(), 1);
}

#[test]
fn a_lock_and_a_concurrent_commit_exclude_each_other() {
    let f = fixture();
    let id = f
        .put(NodeId::ROOT, "a", b"x")
        .expect("the content is stored");
    f.put(NodeId::ROOT, "b", b"x")
        .expect("the content is stored");
    let other = Actor::new(Frontend::Dav, 0, 0, "ben");
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Acquire) {
                // This operation is checked first, long before the commit is applied.
                let first = Op::SetAttrs {
                    node: id,
                    attrs: Attrs::default(),
                };
                let b = || (NodeId::ROOT, name("b"));
                let no_op = || Op::Rename {
                    from: b(),
                    to: b(),
                    replace: Replace::Posix,
                };
                let ops = std::iter::once(first)
                    .chain((0..100).map(|_| no_op()))
                    .collect();
                let _ = f
                    .drive
                    .commit(&f.actor, Vec::new(), ops, Durability::Process);
            }
        });
        let version = || f.catalog.node(id).expect("node exists").version;
        let changed = (0..rounds(500)).any(|_| {
            let lock = f
                .drive
                .locks()
                .acquire(&other, lock_request(id, false))
                .expect("lock was acquired");
            let version_when_locked = version();
            let changed = (0..50).any(|_| version() != version_when_locked);
            f.drive
                .locks()
                .release(&other, &lock.token)
                .expect("the handle is released");
            changed
        });
        done.store(true, Ordering::Release);
        assert!(
            !changed,
            "a commit was permitted before the lock and applied after it"
        );
    });
}

#[test]
fn concurrent_uploads_hold_chunks_back_until_they_finish() {
    let fixture = fixture();
    let mut random = larder_testkit::Random::seeded();
    let mut uploads = ["a", "b"].map(|text| (text, random.bytes(8 << 20), fixture.drive.upload()));
    for mib in 0..8 {
        for (_, content, upload) in &mut uploads {
            upload
                .write(&content[mib << 20..][..1 << 20])
                .expect("the bytes are accepted");
        }
    }
    fixture.sweep();
    for (text, content, upload) in uploads {
        let chunk_len = |offset: usize| larder_core::chunker::first_chunk_len(&content[offset..]);
        let mut offset = 0;
        while offset < 5 << 20 {
            offset += chunk_len(offset);
        }
        let id = larder_core::ChunkId::from_body(&content[offset..][..chunk_len(offset)]);
        assert_eq!(
            fixture
                .drive
                .chunks()
                .missing(&[id])
                .expect("the index is readable"),
            [id]
        );
        let parent = NodeId::ROOT;
        let target = WriteTarget {
            parent,
            name: name(text),
            expect: Vec::new(),
            mtime: None,
            mode: 0o644,
        };
        upload
            .finish(&fixture.actor, target)
            .expect("the file is published");
        assert!(fixture.read(text).expect("the file is readable") == content);
    }
}
