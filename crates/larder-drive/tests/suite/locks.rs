//! Tests locks on a tree: what they cover, who may release them, and how clocks, limits and
//! restarts affect them.

mod model;

use larder_core::{ErrorKind, Name, NodeId, Timestamp};
use larder_drive::{
    Actor, Clock, Drive, DriveDeps, DriveSettings, Frontend, Lock, LockRequest, WriteTarget,
};
use larder_store::KvCatalog;
use larder_store::catalog::{CatalogRecords, RawTable, Unlink};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_testkit::faulty::{Faults, Faulty, StoreCall};
use proptest::prelude::*;
use std::cell::Cell;
use std::sync::Arc;

const SECOND: i64 = 1_000_000_000;
const DAY: i64 = 24 * 3600 * SECOND;

struct Fixture {
    drive: Arc<Drive>,
    chunks: Arc<MemoryChunks>,
    catalog: Arc<KvCatalog>,
    clock: Clock,
}

fn random(bytes: &mut [u8]) {
    thread_local!(static NEXT: Cell<u64> = const { Cell::new(0) });
    NEXT.set(NEXT.get() + 1);
    bytes.fill(0);
    bytes[..8].copy_from_slice(&NEXT.get().to_be_bytes());
}

impl Fixture {
    fn new() -> Fixture {
        let clock = Clock::manual(Timestamp(1000 * DAY));
        let chunks = Arc::new(MemoryChunks::default());
        let catalog =
            KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens");
        Fixture::open(chunks, Arc::new(catalog), clock)
    }

    fn open(chunks: Arc<MemoryChunks>, catalog: Arc<KvCatalog>, clock: Clock) -> Fixture {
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
        }
    }

    fn restarted(self) -> Fixture {
        Fixture::open(self.chunks, self.catalog, self.clock)
    }

    fn folder(&self, parent: NodeId, text: &str) -> NodeId {
        let owner = Actor::new(Frontend::Api, 0, 0, "creator");
        self.drive
            .make_folder(&owner, parent, name(text), 0o755)
            .expect("folder was created")
            .id
    }

    fn lock(
        &self,
        user: &str,
        root: NodeId,
        deep: bool,
        shared: bool,
    ) -> larder_core::Result<Lock> {
        let request = LockRequest {
            root,
            deep,
            shared,
            owner_xml: String::new(),
            timeout_s: 60,
        };
        self.drive.locks().acquire(&actor(user), request)
    }

    fn is_free(&self, node: NodeId) -> bool {
        self.drive
            .locks()
            .check(&actor("owner"), node, true)
            .is_ok()
    }

    fn records(&self) -> usize {
        self.catalog
            .records_page(RawTable::Locks, None, usize::MAX)
            .expect("the records are readable")
            .len()
    }
}

fn actor(user: &str) -> Actor {
    Actor::new(Frontend::Dav, 0, 0, user)
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

#[test]
fn only_an_owner_can_release_the_lock_of_another_user() {
    let f = Fixture::new();
    let lock = f
        .lock("ed", NodeId::ROOT, true, false)
        .expect("lock was acquired");
    let release = |caller: &Actor| f.drive.locks().release(caller, &lock.token);
    assert_eq!(
        release(&actor("vi"))
            .expect_err("another user's lock")
            .kind(),
        ErrorKind::Denied
    );
    assert!(!f.is_free(NodeId::ROOT));
    release(&Actor {
        is_owner: true,
        ..actor("owner")
    })
    .expect("an owner may release any lock");
    assert!(f.is_free(NodeId::ROOT));
    assert_eq!(f.records(), 0);
}

#[test]
fn failed_acquire_leaves_no_lock() {
    let clock = Clock::manual(Timestamp(1000 * DAY));
    let faults = Faults::default();
    let catalog = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens");
    let catalog = Arc::new(Faulty::new(catalog, faults.clone()));
    let chunks = Arc::new(Faulty::new(MemoryChunks::default(), faults.clone()));
    let deps = DriveDeps {
        chunks,
        catalog: catalog.clone(),
        clock,
        random,
    };
    let drive = Drive::open(deps, DriveSettings::default()).expect("drive opens");
    let root = drive
        .make_folder(&actor("ed"), NodeId::ROOT, name("a"), 0o755)
        .expect("folder was created")
        .id;
    for call in [StoreCall::Read, StoreCall::Commit, StoreCall::Sync] {
        // Fail each call of this kind in turn, until the lock is acquired.
        for successful_calls in 0.. {
            faults.fail(call, successful_calls, 1, ErrorKind::Unavailable);
            let request = LockRequest {
                root,
                deep: true,
                shared: false,
                owner_xml: String::new(),
                timeout_s: 60,
            };
            let taken = drive.locks().acquire(&actor("ed"), request);
            faults.clear();
            if let Ok(lock) = taken {
                assert!(successful_calls > 0, "{call:?} was never called");
                drive
                    .locks()
                    .release(&actor("ed"), &lock.token)
                    .expect("the handle is released");
                break;
            }
            drive
                .locks()
                .check(&actor("vi"), root, true)
                .expect("no lock is held");
            assert!(
                catalog
                    .records_page(RawTable::Locks, None, 1)
                    .expect("the index lookup succeeds")
                    .is_empty()
            );
        }
    }
}

#[test]
fn lock_rejected_by_a_failing_disk_stays_gone_after_a_restart() {
    let start = Timestamp(1000 * DAY);
    let faults = Faults::default();
    let clock = Clock::manual(start);
    let catalog = KvCatalog::open(MemoryKv::default(), start, (0, 0)).expect("catalog opens");
    let catalog = Arc::new(Faulty::new(catalog, faults.clone()));
    let chunks = Arc::new(Faulty::new(MemoryChunks::default(), faults.clone()));
    let open = |clock: &Clock| {
        let deps = DriveDeps {
            chunks: chunks.clone(),
            catalog: catalog.clone(),
            clock: clock.clone(),
            random,
        };
        Drive::open(deps, DriveSettings::default()).expect("drive opens")
    };
    let is_free = |drive: &Drive| {
        drive
            .locks()
            .check(&actor("vi"), NodeId::ROOT, true)
            .is_ok()
    };
    let drive = open(&clock);
    // After a failed sync, a store accepts no writes.
    faults.fail(StoreCall::Sync, 0, 1, ErrorKind::Unavailable);
    faults.fail(StoreCall::Commit, 1, u64::MAX, ErrorKind::Unavailable);
    let request = LockRequest {
        root: NodeId::ROOT,
        deep: true,
        shared: false,
        owner_xml: String::new(),
        timeout_s: 60,
    };
    drive
        .locks()
        .acquire(&actor("ed"), request)
        .expect_err("the disk fails");
    assert!(is_free(&drive));
    // Simulate a reboot. After a power failure, the record could belong to a lock that was granted,
    // so it is honored.
    assert!(!is_free(&open(&Clock::manual(start))));
    faults.clear();
    assert!(is_free(&open(&clock)));
    assert!(
        catalog
            .records_page(RawTable::Locks, None, 1)
            .expect("the records are readable")
            .is_empty()
    );
}

#[test]
fn lock_blocks_commits_on_another_server() {
    let f = Fixture::new();
    let folder = f.folder(NodeId::ROOT, "a");
    // The other server shares only the storage and the clock, not the in-memory state.
    let other = Fixture::open(f.chunks.clone(), f.catalog.clone(), f.clock.clone());
    let lock = f
        .lock("ed", folder, true, false)
        .expect("lock was acquired");
    let make = |caller: &Actor| {
        let result = other.drive.make_folder(caller, folder, name("b"), 0o755);
        result.map(drop).map_err(|error| error.kind())
    };
    assert_eq!(make(&actor("vi")), Err(ErrorKind::Locked));
    assert_eq!(
        other
            .lock("vi", folder, true, false)
            .expect_err("the folder is locked")
            .kind(),
        ErrorKind::Locked
    );
    let holder = Actor {
        lock_tokens: vec![lock.token],
        ..actor("ed")
    };
    assert_eq!(make(&holder), Ok(()));
    other
        .drive
        .remove(&holder, NodeId::ROOT, &name("a"), Unlink::Tree)
        .expect("the holder may remove it");
    assert!(f.is_free(folder) && f.records() == 0);
}

#[test]
fn breaking_locks_on_a_folder_frees_its_whole_tree() {
    let f = Fixture::new();
    let a = f.folder(NodeId::ROOT, "a");
    let b = f.folder(a, "b");
    let other = f.folder(NodeId::ROOT, "other");
    let c = f.folder(b, "c");
    f.lock("ed", a, true, true).expect("lock was acquired");
    f.lock("vi", c, false, true)
        .expect("shared lock was acquired");
    f.lock("ed", other, true, false).expect("lock was acquired");
    let broken = f.drive.locks().break_locks(b).expect("locks were broken");
    let mut roots: Vec<NodeId> = broken.iter().map(|lock| lock.root).collect();
    roots.sort();
    assert_eq!(roots, [a, c]);
    assert!(f.is_free(a) && !f.is_free(other));
    assert_eq!(f.restarted().records(), 1, "durable");
}

#[test]
fn the_locks_of_a_removed_user_are_released() {
    let f = Fixture::new();
    let a = f.folder(NodeId::ROOT, "a");
    let b = f.folder(NodeId::ROOT, "b");
    f.lock("ed", a, true, false).expect("lock was acquired");
    f.lock("vi", b, true, false).expect("lock was acquired");
    assert_eq!(
        f.drive
            .locks()
            .release_all_for_user("ed")
            .expect("locks were released"),
        1
    );
    assert!(f.is_free(a) && !f.is_free(b));
}

#[test]
fn reports_the_root_of_the_blocking_lock() {
    let f = Fixture::new();
    let parent = f.folder(NodeId::ROOT, "a");
    let locked = f.folder(parent, "b");
    let lock = f
        .lock("ed", locked, false, false)
        .expect("lock was acquired");
    let blocking_root = |caller: &Actor, deep| {
        f.drive
            .locks()
            .blocking_root(caller, parent, deep)
            .expect("the locks are readable")
    };
    assert_eq!(
        (
            blocking_root(&actor("ed"), true),
            blocking_root(&actor("ed"), false)
        ),
        (Some(locked), None)
    );
    let with_token = |user| Actor {
        lock_tokens: vec![lock.token.clone()],
        ..actor(user)
    };
    assert_eq!(
        (
            blocking_root(&with_token("ed"), true),
            blocking_root(&with_token("vi"), true)
        ),
        (None, Some(locked))
    );
}

#[test]
fn error_names_the_file_that_a_mount_is_using() {
    let f = Fixture::new();
    let folder = f.folder(NodeId::ROOT, "plans");
    let _writing = f.drive.files_in_use().mark_writing(folder);
    let removed = f
        .drive
        .remove(&actor("ed"), NodeId::ROOT, &name("plans"), Unlink::Tree);
    for rejected in [removed, f.lock("ed", folder, false, false).map(drop)] {
        let error = rejected.expect_err("a mount uses the folder");
        assert_eq!(
            (error.kind(), error.message()),
            (ErrorKind::Locked, "plans is in use in a mount")
        );
    }
}

#[test]
fn user_lock_blocks_only_other_users() {
    let f = Fixture::new();
    let folder = f.folder(NodeId::ROOT, "a");
    let target = WriteTarget {
        parent: folder,
        name: name("b"),
        expect: Vec::new(),
        mtime: None,
        mode: 0o644,
    };
    let file = f
        .drive
        .upload()
        .finish(&actor("ed"), target)
        .expect("the file is stored")
        .id;
    let lock = f.drive.locks().acquire_for_user(&actor("ed"), file, "", 60);
    let lock = lock.expect("lock was acquired");
    let check = |f: &Fixture| {
        for (node, deep) in [(file, false), (folder, true)] {
            let is_allowed = |user| f.drive.locks().check(&actor(user), node, deep).is_ok();
            assert_eq!(
                (is_allowed("ed"), is_allowed("vi")),
                (true, false),
                "{node}"
            );
        }
        let blocking_root = |user| {
            f.drive
                .locks()
                .blocking_root(&actor(user), folder, true)
                .expect("the locks are readable")
        };
        assert_eq!(
            (blocking_root("ed"), blocking_root("vi")),
            (None, Some(file))
        );
    };
    check(&f);
    let f = f.restarted();
    check(&f);
    assert_eq!(
        f.drive.locks().on_node(file, "ed", 1),
        std::slice::from_ref(&lock)
    );
    f.drive
        .locks()
        .release(&actor("ed"), &lock.token)
        .expect("the user holds it");
    assert!(f.is_free(folder));
}

#[test]
fn one_user_cannot_use_up_all_locks() {
    let f = Fixture::new();
    let folder = f.folder(NodeId::ROOT, "a");
    let taken = (0..)
        .take_while(|_| f.lock("ed", folder, false, true).is_ok())
        .count();
    assert_eq!(taken, 1000);
    assert_eq!(
        f.lock("ed", folder, false, true)
            .expect_err("too many locks")
            .kind(),
        ErrorKind::NoSpace
    );
    f.lock("vi", folder, false, true)
        .expect("other users can still lock");
}

#[test]
fn clock_jump_neither_expires_nor_extends_a_lock() {
    for jump in [400 * DAY, -400 * DAY] {
        let f = Fixture::new();
        let lock = f
            .lock("ed", NodeId::ROOT, true, false)
            .expect("lock was acquired");
        f.clock.jump(jump);
        let shown = f
            .drive
            .locks()
            .covering(NodeId::ROOT)
            .expect("the locks are readable");
        assert_eq!(shown[0].expires.0 - f.clock.now().0, 60 * SECOND, "{jump}");
        f.clock.advance(59 * SECOND);
        assert!(!f.is_free(NodeId::ROOT), "{jump}");
        f.clock.advance(2 * SECOND);
        assert!(f.is_free(NodeId::ROOT), "{jump}");
        assert!(f.drive.locks().release(&actor("ed"), &lock.token).is_err());
    }
}

#[test]
fn a_restart_with_a_clock_set_back_does_not_extend_locks() {
    let f = Fixture::new();
    f.lock("ed", NodeId::ROOT, true, false)
        .expect("lock was acquired");
    f.clock.jump(-400 * DAY);
    let f = f.restarted();
    assert!(!f.is_free(NodeId::ROOT));
    f.clock.advance(61 * SECOND);
    assert!(f.is_free(NodeId::ROOT));
}

#[test]
fn restart_with_a_clock_set_ahead_does_not_expire_locks() {
    let f = Fixture::new();
    let folder = f.folder(NodeId::ROOT, "a");
    f.lock("ed", folder, true, false)
        .expect("lock was acquired");
    f.clock.jump(400 * DAY);
    let f = f.restarted();
    assert!(!f.is_free(folder));
    // The machine boots, and its clock is still wrong.
    let clock = Clock::manual(f.clock.now());
    let f = Fixture::open(f.chunks, f.catalog, clock);
    assert!(!f.is_free(folder));
    f.clock.advance(61 * SECOND);
    assert!(f.is_free(folder));
}

#[test]
fn lock_of_a_device_blocks_all_other_clients_until_it_expires() {
    let f = Fixture::new();
    let node = f.folder(NodeId::ROOT, "plan");
    let locks = f.drive.locks();
    let set = |device, names: &[&str]| {
        let files = names
            .iter()
            .map(|text| (NodeId::ROOT, name(text)))
            .collect();
        let locked = locks.set_for_device(&actor("ann"), device, files);
        locked.expect("the request succeeds").len()
    };
    let is_blocked = |device| {
        let pusher = Actor {
            lock_tokens: locks.device_tokens("ann", device),
            ..actor("ann")
        };
        let is_blocked = locks.check(&pusher, node, false).is_err();
        assert_eq!(
            locks.blocking_device("ann", device).len(),
            usize::from(is_blocked)
        );
        is_blocked
    };

    assert_eq!(set("laptop", &["missing", "plan"]), 1);
    assert_eq!(set("desk", &["plan"]), 0);
    assert_eq!(["laptop", "desk"].map(is_blocked), [false, true]);

    f.clock.advance(170 * SECOND);
    assert_eq!(set("laptop", &["plan"]), 1);
    f.clock.advance(170 * SECOND);
    assert!(is_blocked("desk"), "the lock was renewed");
    f.clock.advance(10 * SECOND);
    assert!(f.is_free(node));

    assert_eq!(set("desk", &["plan"]), 1);
    set("desk", &[]);
    assert!(f.is_free(node));

    // The lock of the web app's editor only blocks other users.
    locks
        .acquire_for_user(&actor("ann"), node, "", 60)
        .expect("the lock is acquired");
    assert!(!is_blocked("desk"));
    assert_eq!(locks.blocking_device("ed", "phone").len(), 1);
}
