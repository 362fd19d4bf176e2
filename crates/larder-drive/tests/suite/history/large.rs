//! Tests that a large deleted folder is restored in steps, and appears as a whole.

use super::{Fixture, path};
use larder_core::{ErrorKind, Name, NodeId, OpId, Stop, Timestamp};
use larder_drive::{Actor, Clock, CommitEvent, Door, Drive, DriveParts, DriveSettings, RestorePoint};
use larder_store::catalog::{CatalogRecords, RawTable, Unlink};
use larder_store::faulty::{Faults, Faulty, StoreCall};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{Catalog, KvCatalog};
use parking_lot::Mutex;
use std::sync::Arc;

/// Folders, each with fewer files than one commit restores, and more together.
const FOLDERS: usize = 5;
const FILES: usize = 600;

/// Creates `/big`, and deletes it like rm(1) with -r. Returns the tree before.
fn remove_large_folder(f: &Fixture) -> std::collections::BTreeMap<String, Option<String>> {
    f.mkdir("/big");
    for folder in 0..FOLDERS {
        f.mkdir(&format!("/big/{folder}"));
        (0..FILES).for_each(|file| f.put(&format!("/big/{folder}/{file}"), "x"));
    }
    f.pass(3600);
    let before = f.tree();
    f.rm("/big");
    before
}

#[test]
fn a_large_folder_comes_back_as_a_whole_and_lets_others_commit() {
    let f = Fixture::new();
    let before = remove_large_folder(&f);
    let commits = Arc::new(Mutex::new(Vec::new()));
    let catalog = f.catalog.clone();
    let seen = commits.clone();
    let name = Name::new("big").expect("the name is valid");
    let record = move |event: &CommitEvent<'_>| {
        seen.lock().push((event.changes.len(), catalog.lookup(NodeId::ROOT, &name).is_ok()));
    };
    let watching = f.drive.subscribers().subscribe(Box::new(record), None);
    let restored = f.restore("/big", RestorePoint::Latest, None).expect("the path is restored");
    drop(watching);
    assert_eq!(f.tree(), before);
    assert_eq!((restored.members, restored.left), ((FOLDERS * (FILES + 1)) as u64, 0));
    let commits = std::mem::take(&mut *commits.lock());
    let ((_, is_there), steps) = commits.split_last().expect("there were commits");
    assert!(*is_there && steps.len() >= FOLDERS * FILES / 1000, "{commits:?}");
    assert!(steps.iter().all(|(changes, is_there)| *changes < 2000 && !is_there), "{commits:?}");
}

#[test]
fn an_unfinished_restore_shows_nothing_and_can_be_repeated() {
    let f = Fixture::new();
    let before = remove_large_folder(&f);
    let actor = Actor { op_id: Some(OpId(1)), ..f.actor.clone() };
    let restore = || f.drive.history().restore(&actor, &path("/big"), RestorePoint::Latest, None);
    // The restore ends after its first commit.
    let stop = Stop::new();
    let gone = stop.clone();
    let watching = f.drive.subscribers().subscribe(Box::new(move |_| gone.set()), None);
    let cancelled = stop.during(restore);
    assert_eq!(cancelled.expect_err("the restore is cancelled").kind(), ErrorKind::Unavailable);
    drop(watching);
    assert_eq!(f.drive.resolve(&path("/big")).expect_err("not restored").kind(), ErrorKind::NotFound);
    assert_eq!(f.deleted("/"), ["big"]);
    f.pass(24 * 3600);
    let restored = [(); 2].map(|()| restore().expect("the path is restored").members);
    assert_eq!(restored, [(FOLDERS * (FILES + 1)) as u64, 0], "the second time, nothing is left to do");
    assert_eq!(f.tree(), before);
    assert!(f.catalog.records_page(RawTable::Restores, None, 1).expect("the index answers").is_empty());
}

#[test]
fn a_folder_is_not_lost_if_a_failed_restore_cannot_be_undone() {
    const MEMBERS: usize = 1100;
    let clock = Clock::manual(Timestamp(0));
    let faults = Faults::default();
    let catalog = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens");
    let catalog = Arc::new(Faulty::new(catalog, faults.clone()));
    let parts =
        DriveParts { chunks: Arc::<MemoryChunks>::default(), catalog, clock, random: |bytes| bytes.fill(7) };
    let drive = Drive::open(parts, DriveSettings::default()).expect("drive opens");
    let actor = Actor::new(Door::Dav, 0, 0, "ann");
    let name = |text: &str| Name::new(text).expect("the name is valid");
    let make = |parent, text: &str| {
        drive.make_folder(&actor, parent, name(text), 0o755).expect("folder was created").id
    };
    let remove = |parent, text: &str| {
        drive.remove(&actor, parent, &name(text), Unlink::EmptyFolder).expect("the name is removed");
    };
    let big = make(NodeId::ROOT, "big");
    for number in 0..MEMBERS {
        make(big, &number.to_string());
        remove(big, &number.to_string());
    }
    remove(NodeId::ROOT, "big");
    let restore = || drive.history().restore(&actor, &path("/big"), RestorePoint::Latest, None);
    let deleted =
        || drive.history().deleted_in(&path("/"), None, 10).expect("the history is readable").entries.len();
    // The second commit fails, and the one that returns the folder to the history.
    faults.fail(StoreCall::Commit, 1, 2, ErrorKind::Unavailable);
    assert_eq!(restore().expect_err("the disk fails").kind(), ErrorKind::Unavailable);
    assert_eq!(deleted(), 0, "it is hidden");
    drive.retention().purge_history().expect("the history is purged");
    assert_eq!(deleted(), 1);
    assert_eq!(restore().expect("the path is restored").members, MEMBERS as u64);
    assert_eq!(drive.tree().list(big, None, usize::MAX).expect("the folder is listed").len(), MEMBERS);
}
