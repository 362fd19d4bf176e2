//! Tests several projects in one store: their quotas, copies between them, and the state they
//! share.

mod hosted;

use larder_core::{ChunkId, DrivePath, ErrorKind, Name, NodeId, ProjectNumber, Result, Timestamp};
use larder_drive::{
    Actor, Allocate, Audience, Clock, CopyDepth, Drive, DriveDeps, DriveSettings, Frontend,
    ListStart, LockRequest, OpenFlags, ProjectSettings, SharedQuota, SortBy, SortOrder,
    WriteTarget,
};
use larder_store::catalog::record_keys::settings::KNOWN_TIME;
use larder_store::catalog::{RawTable, Unlink};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{Durability, KvCatalog, ProjectStore, Projects};
use larder_testkit::faulty::{Faults, Faulty, StoreCall};
use larder_testkit::{Random, million};
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const ROOT: NodeId = NodeId::ROOT;
const SECOND: i64 = 1_000_000_000;
const DAY: i64 = 24 * 3600 * SECOND;

/// A server with two projects: `home`, which keeps history for 30 days, and `photos`, which keeps
/// it for one day.
struct Server {
    chunks: Arc<MemoryChunks>,
    projects: Projects<MemoryChunks>,
    clock: Clock,
    actor: Actor,
    home: Arc<Drive>,
    photos: Arc<Drive>,
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

fn read(drive: &Arc<Drive>, path: &str) -> Vec<u8> {
    let node = drive
        .resolve(&DrivePath::parse(path).expect("the path is valid"))
        .expect("path exists");
    let reader = drive.reader(&node).expect("node is a file");
    let mut bytes = Vec::new();
    while (bytes.len() as u64) < reader.size_bytes() {
        bytes.extend_from_slice(
            &reader
                .read(bytes.len() as u64, usize::MAX)
                .expect("the file is readable"),
        );
    }
    bytes
}

impl Server {
    fn new() -> Self {
        Self::with_shared_quota(None)
    }

    /// Creates a server on which `photos` uses `shared_quota`, if given.
    fn with_shared_quota(shared_quota: Option<Arc<dyn SharedQuota>>) -> Self {
        let clock = Clock::manual(Timestamp(1000 * DAY));
        let chunks = Arc::new(MemoryChunks::default());
        let catalog = KvCatalog::open(Arc::new(MemoryKv::default()), clock.now(), (0, 0));
        let catalog = Arc::new(catalog.expect("the catalog opens"));
        let projects = Projects::open(catalog, chunks.clone(), chunks.leases().clone());
        let projects = projects.expect("the catalog opens");
        let deps = |project| DriveDeps {
            chunks: projects.chunks(project),
            catalog: projects
                .catalog(project, clock.now())
                .expect("the catalog opens"),
            clock: clock.clone(),
            random: |bytes| bytes.fill(7),
        };
        let home = Drive::open(deps(ProjectNumber::HOME), DriveSettings::default())
            .expect("the drive opens");
        let settings = ProjectSettings {
            history_ns: DAY,
            shared_quota,
        };
        let photos = home
            .open_sibling(deps(ProjectNumber(7)), settings)
            .expect("the drive opens");
        let actor = Actor::new(Frontend::Dav, 0, 0, "ann");
        Self {
            chunks,
            projects,
            clock,
            actor,
            home,
            photos,
        }
    }

    fn put(&self, drive: &Arc<Drive>, location: (NodeId, &str), bytes: &[u8]) -> Result<NodeId> {
        let mut upload = drive.upload();
        upload.write(bytes)?;
        let name = name(location.1);
        let target = WriteTarget {
            parent: location.0,
            name,
            expect: Vec::new(),
            mtime: None,
            mode: 0o644,
        };
        upload
            .finish(&self.actor, target)
            .map(|published| published.id)
    }

    fn remove(&self, drive: &Drive, text: &str) {
        drive
            .remove(&self.actor, ROOT, &name(text), Unlink::Tree)
            .expect("the name is removed");
    }

    /// Creates a folder with a file in `home`.
    fn make_trip(&self, video: &[u8]) -> NodeId {
        let folder = self
            .home
            .make_folder(&self.actor, ROOT, name("trip"), 0o755);
        let folder = folder.expect("folder was created").id;
        self.put(&self.home, (folder, "film"), video)
            .expect("the content is stored");
        folder
    }

    /// Copies a folder from `home` to `photos`.
    fn copy(&self, folder: NodeId) -> Result<NodeId> {
        let mut copier = self.photos.copier_from(&self.home, &self.actor);
        let to = (ROOT, name("copy"));
        copier
            .copy(folder, CopyDepth::Infinity, to)
            .map(|node| node.id)
    }

    /// Deletes the chunks that no project references, and returns the live ones.
    fn collect_garbage(&self) -> Vec<ChunkId> {
        let mut live = HashSet::new();
        let mark = |id: &ChunkId| {
            live.insert(*id);
        };
        self.projects.mark(mark).expect("the chunks are marked");
        self.chunks.sweep(|id| live.contains(id));
        self.projects
            .forget_deleted_chunks()
            .expect("the deleted chunks are forgotten");
        live.into_iter().collect()
    }
}

#[test]
fn cross_project_copy_shares_chunks() {
    let server = Server::new();
    // Large enough to need a manifest page.
    let video = Random::new(1).bytes(32 << 20);
    let folder = server.make_trip(&video);
    let chunks = server.collect_garbage();
    let stored = server.chunks.size();
    server.copy(folder).expect("the folder is copied");
    assert_eq!(server.chunks.size(), stored);
    let missing = server
        .photos
        .chunks()
        .missing(&chunks)
        .expect("the index lookup succeeds");
    assert_eq!(missing, [], "a device would consider them lost");
    // The copy does not need the original.
    server.remove(&server.home, "trip");
    server.clock.advance(SECOND);
    assert!(
        server
            .home
            .retention()
            .purge_history_older_than(0)
            .expect("the history is purged")
            .count
            > 0
    );
    assert_eq!(server.collect_garbage().len(), chunks.len());
    assert_eq!(server.chunks.size(), stored);
    assert!(read(&server.photos, "/copy/film") == video);
}

#[test]
fn a_copy_that_exceeds_the_quota_leaves_nothing() {
    let server = Server::new();
    let folder = server.make_trip(&[1; 20]);
    server.photos.quota().set_limit(19);
    assert_eq!(
        server
            .copy(folder)
            .expect_err("the file is too large")
            .kind(),
        ErrorKind::QuotaExceeded
    );
    assert_eq!(
        server
            .photos
            .tree()
            .list(ROOT, None, usize::MAX)
            .expect("the folder is listed"),
        []
    );
    server.photos.quota().set_limit(20);
    server.copy(folder).expect("the folder is copied");
}

#[test]
fn concurrent_writers_stay_within_a_quota() {
    let server = Server::new();
    server.photos.quota().set_limit(100_000);
    let stored = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for writer in 1..=8 {
            let server = &server;
            let stored = &stored;
            scope.spawn(move || {
                for number in 0..10 {
                    let text = format!("{writer}-{number}");
                    match server.put(&server.photos, (ROOT, text.as_str()), &[writer; 5000]) {
                        Ok(_) => _ = stored.fetch_add(1, Ordering::Relaxed),
                        Err(error) => assert_eq!(error.kind(), ErrorKind::QuotaExceeded),
                    }
                }
            });
        }
    });
    assert_eq!(stored.into_inner(), 20);
    let usage = server.photos.quota().usage().expect("the usage is known");
    assert_eq!((usage.used_bytes, usage.available_bytes), (100_000, 0));
}

#[test]
fn deleted_files_make_room_in_a_quota() {
    let server = Server::new();
    let photos = &server.photos;
    photos.quota().set_limit(10);
    let put = |text: &str, bytes: &[u8]| {
        server
            .put(photos, (ROOT, text), bytes)
            .map(drop)
            .map_err(|error| error.kind())
    };
    assert_eq!(put("a", &[1; 10]), Ok(()));
    assert_eq!(put("a", &[2; 10]), Ok(()), "it has not grown");
    assert_eq!(put("b", &[3]), Err(ErrorKind::QuotaExceeded));
    assert_eq!(
        photos.quota().check_room(1).expect_err("it is full").kind(),
        ErrorKind::QuotaExceeded
    );
    let excess = photos
        .quota()
        .excess(3)
        .expect("the files are counted")
        .expect("it is full");
    assert_eq!(
        (excess.bytes, excess.rejection.kind()),
        (3, ErrorKind::QuotaExceeded)
    );
    server.remove(photos, "a");
    photos.quota().check_room(10).expect("there is space again");
    assert_eq!(put("b", &[3; 10]), Ok(()));
    assert_eq!(
        photos
            .quota()
            .usage()
            .expect("the usage is known")
            .used_bytes,
        10
    );
}

#[test]
#[should_panic(expected = "the space is free")]
fn known_fault_devices_hear_of_freed_quota_at_once() {
    let server = Server::new();
    let photos = &server.photos;
    photos.quota().set_limit(10);
    server
        .put(photos, (ROOT, "a"), &[1; 10])
        .expect("the content is stored");
    server.remove(photos, "a");

    // A device rejects the writes that exceed this figure.
    let usage = photos.quota().usage().expect("the usage is known");
    assert_eq!(usage.available_bytes, 10, "the space is free");
}

#[test]
fn used_space_includes_deleted_files_without_a_quota() {
    let server = Server::new();
    let photos = &server.photos;
    server
        .put(photos, (ROOT, "a"), &[1; 10])
        .expect("the content is stored");
    server.remove(photos, "a");
    let used = || {
        (
            photos
                .quota()
                .usage()
                .expect("the usage is known")
                .used_bytes,
            photos.quota().counts_deleted(),
        )
    };
    assert_eq!(used(), (10, true));
    photos.quota().set_limit(100);
    photos
        .catalog()
        .used_bytes()
        .expect("the files are counted");
    assert_eq!(used(), (0, false));
}

/// A shared quota of 100 bytes, of which 60 are known to be available without counting.
#[derive(Default)]
struct FakeSharedQuota {
    /// How many times the files of the other projects were counted.
    full_counts: AtomicUsize,
}

impl SharedQuota for FakeSharedQuota {
    fn limit_lower_bound(&self) -> Result<u64> {
        Ok(60)
    }

    fn limit(&self) -> Result<u64> {
        self.full_counts.fetch_add(1, Ordering::Relaxed);
        Ok(100)
    }
}

#[test]
fn only_writes_near_a_quota_wait_for_a_count() {
    let shared = Arc::new(FakeSharedQuota::default());
    let server = Server::with_shared_quota(Some(shared.clone()));
    let photos = &server.photos;
    let put = |text: &str, len| {
        server
            .put(photos, (ROOT, text), &vec![1; len])
            .map(drop)
            .map_err(|error| error.kind())
    };
    photos
        .quota()
        .check_room(60)
        .expect("there is room in any case");
    assert_eq!(put("a", 60), Ok(()));
    assert_eq!(read(photos, "/a").len(), 60);
    let usage = photos.quota().usage().expect("the usage is known");
    assert_eq!(usage.used_bytes, 60);
    assert!(
        usage.available_bytes > 100,
        "only the payer sees the effect of the shared quota"
    );
    let usage = photos
        .quota()
        .usage_for(Audience::Payer)
        .expect("the usage is known");
    assert_eq!((usage.used_bytes, usage.available_bytes), (60, 0));
    server.remove(photos, "a");
    assert_eq!(shared.full_counts.load(Ordering::Relaxed), 0);

    assert_eq!(put("b", 100), Ok(()));
    assert_eq!(put("c", 1), Err(ErrorKind::QuotaExceeded));
    assert!(shared.full_counts.load(Ordering::Relaxed) > 0);
}

#[test]
fn a_health_check_counts_no_files() {
    let clock = Clock::manual(Timestamp(0));
    let catalog =
        KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("the catalog opens");
    let faults = Faults::default();
    let catalog = Arc::new(Faulty::new(catalog, faults.clone()));
    let chunks = Arc::new(MemoryChunks::default());
    let deps = DriveDeps {
        chunks,
        catalog,
        clock,
        random: |bytes| bytes.fill(7),
    };
    let drive = Drive::open(deps, DriveSettings::default()).expect("the drive opens");
    drive.quota().set_limit(10);
    faults.fail(StoreCall::Read, 0, u64::MAX, ErrorKind::Corrupt);
    drive.quota().probe().expect("no file is needed");
    assert_eq!(
        drive
            .quota()
            .usage()
            .expect("usage needs no file scan either")
            .available_bytes,
        10
    );
    faults.fail(StoreCall::State, 0, 1, ErrorKind::Unavailable);
    assert_eq!(
        drive
            .quota()
            .probe()
            .expect_err("the catalog is unavailable")
            .kind(),
        ErrorKind::Unavailable
    );
}

#[test]
fn a_mount_reports_a_full_quota_when_a_file_is_saved() {
    let server = Server::new();
    server.photos.quota().set_limit(10);
    let mount = server.photos.mount();
    let flags = OpenFlags {
        read: true,
        write: true,
        truncate: false,
    };
    let (_, handle) = mount
        .create(&server.actor, (ROOT, name("a")), 0o644, flags)
        .expect("file was created");
    mount
        .write(handle, 0, &[1; 11])
        .expect("the file is written");
    assert_eq!(
        mount.fsync(handle).expect_err("too large").kind(),
        ErrorKind::QuotaExceeded
    );
    let allocated = mount.allocate(handle, 0, 100, Allocate::Extend);
    assert_eq!(
        allocated.expect_err("the file is too large").kind(),
        ErrorKind::QuotaExceeded
    );
    server.photos.quota().set_limit(11);
    mount.fsync(handle).expect("there is room now");
    mount.release(handle).expect("the handle is released");
    assert_eq!(read(&server.photos, "/a"), [1_u8; 11]);
}

#[test]
fn locks_apply_only_to_their_project() {
    let server = Server::new();
    let drives = [&server.home, &server.photos];
    let ids = drives.map(|drive| {
        server
            .put(drive, (ROOT, "a"), b"x")
            .expect("the content is stored")
    });
    assert_eq!(ids[0], ids[1], "each project has its own ids");
    let request = LockRequest {
        root: ids[0],
        deep: false,
        shared: false,
        owner_xml: String::new(),
        timeout_s: 60,
    };
    server
        .home
        .locks()
        .acquire(&server.actor, request)
        .expect("lock was acquired");
    let other = Actor::new(Frontend::Dav, 0, 0, "ben");
    let remove = |drive: &Arc<Drive>| {
        drive
            .remove(&other, ROOT, &name("a"), Unlink::File)
            .map_err(|error| error.kind())
    };
    assert_eq!(drives.map(remove), [Err(ErrorKind::Locked), Ok(())]);
}

#[test]
fn only_home_stores_the_known_time() {
    let server = Server::new();
    server
        .photos
        .retention()
        .record_time()
        .expect("time was recorded");
    let is_stored = |drive: &Arc<Drive>| {
        drive
            .catalog()
            .record(RawTable::Settings, KNOWN_TIME)
            .expect("the index lookup succeeds")
            .is_some()
    };
    assert_eq!([&server.home, &server.photos].map(is_stored), [true, false]);
}

#[test]
fn short_retention_survives_a_clock_jump() {
    let server = Server::new();
    server
        .put(&server.photos, (ROOT, "a"), b"x")
        .expect("the content is stored");
    server.remove(&server.photos, "a");
    let purge = || {
        server
            .photos
            .retention()
            .purge_history()
            .expect("the history is purged")
            .count
    };
    // This jump would be small enough to accept for the longer history of `home`.
    server.clock.jump(10 * DAY);
    assert_eq!(purge(), 0);
    server.clock.advance(DAY + DAY / 10);
    assert!(purge() > 0, "a day has passed");
}

#[test]
fn clock_jump_is_detected_again_after_confirmation() {
    let server = Server::new();
    server
        .put(&server.photos, (ROOT, "a"), b"x")
        .expect("the content is stored");
    server.remove(&server.photos, "a");
    let purge = || {
        server
            .photos
            .retention()
            .purge_history()
            .expect("the history is purged")
            .count
    };
    server
        .home
        .retention()
        .accept_clock()
        .expect("the time is recorded");
    server.clock.jump(10 * DAY);
    assert_eq!(purge(), 0, "the user has not seen this time");
    server
        .home
        .retention()
        .accept_clock()
        .expect("the time is recorded");
    assert!(purge() > 0);
}

#[test]
fn a_copy_in_another_project_has_the_hash_of_its_source() {
    let server = Server::new();
    let video = Random::new(1).bytes(2 << 20);
    let folder = server.make_trip(&video);
    while !server.home.hashes().compute_some() {}
    server.copy(folder).expect("the folder is copied");
    let copy = server
        .photos
        .resolve(&DrivePath::parse("/copy/film").expect("the path is valid"));
    let copy = copy.expect("the file was copied");
    let hash = server
        .photos
        .hashes()
        .get(copy.manifest_root().expect("the node is a file"));
    assert_eq!(
        hash.expect("the index lookup succeeds"),
        Some(ChunkId::from_body(&video))
    );
}

#[test]
fn folders_with_the_same_id_in_two_projects_have_separate_indexes() {
    let server = Server::new();
    let order = SortOrder {
        by: SortBy::Size,
        is_descending: false,
    };
    for (drive, count) in [(&server.photos, 5_000), (&server.home, 10_000)] {
        let mut ops = million::batches(drive.catalog(), ROOT)
            .next()
            .expect("there is a batch");
        ops.truncate(count);
        drive
            .commit(&server.actor, Vec::new(), ops, Durability::Process)
            .expect("the files are created");
        let page = drive
            .listing()
            .page(ROOT, order, ListStart::First, 20_000)
            .expect("the folder is listed");
        assert_eq!(page.items.len(), count);
    }
}
