//! Tests that a large deleted folder is restored in several commits and appears atomically.

use super::{Fixture, path};
use larder_core::{ErrorKind, Name, NodeId, OpId, Stop, Timestamp};
use larder_drive::{
    Actor, Clock, CommitEvent, Drive, DriveDeps, DriveSettings, Frontend, RestorePoint,
};
use larder_store::catalog::{CatalogRecords, RawTable, Unlink};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{Catalog, KvCatalog};
use larder_testkit::faulty::{Faults, Faulty, StoreCall};
use parking_lot::Mutex;
use std::sync::Arc;

/// The number of folders. One commit can restore the files of one folder, but not of all of them.
const FOLDERS: usize = 5;
const FILES: usize = 600;

/// Creates `/big` and deletes it like `rm -r`. Returns the tree from before the deletion.
fn remove_large_folder(f: &Fixture) -> std::collections::BTreeMap<String, Option<String>> {
    f.mkdir("/big");
    for folder in 0..FOLDERS {
        f.mkdir(&format!("/big/{folder}"));
        (0..FILES).for_each(|file| f.put(&format!("/big/{folder}/{file}"), "x"));
    }
    f.advance_secs(3600);
    let before = f.tree();
    f.rm("/big");
    before
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn large_restore_uses_small_commits_and_appears_atomically() {
    let f = Fixture::new();
    let before = remove_large_folder(&f);
    let commits = Arc::new(Mutex::new(Vec::new()));
    let catalog = f.catalog.clone();
    let recorded = commits.clone();
    let name = Name::new("big").expect("the name is valid");
    let record = move |event: &CommitEvent<'_>| {
        recorded.lock().push((
            event.changes.len(),
            catalog.lookup(NodeId::ROOT, &name).is_ok(),
        ));
    };
    let subscription = f.drive.subscribers().subscribe(Box::new(record), None);
    let restored = f
        .restore("/big", RestorePoint::Latest, None)
        .expect("the path is restored");
    drop(subscription);
    assert_eq!(f.tree(), before);
    assert_eq!(
        (restored.recreated - 1, restored.skipped),
        ((FOLDERS * (FILES + 1)) as u64, 0)
    );
    let commits = std::mem::take(&mut *commits.lock());
    let ((_, is_visible), steps) = commits.split_last().expect("there were commits");
    assert!(
        *is_visible && steps.len() >= FOLDERS * FILES / 1000,
        "{commits:?}"
    );
    assert!(
        steps
            .iter()
            .all(|(changes, is_visible)| *changes < 2000 && !is_visible),
        "{commits:?}"
    );
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn canceled_restore_stays_hidden_and_can_be_retried() {
    let f = Fixture::new();
    let before = remove_large_folder(&f);
    let actor = Actor {
        op_id: Some(OpId(1)),
        ..f.actor.clone()
    };
    let restore = || {
        f.drive
            .history()
            .restore(&actor, &path("/big"), RestorePoint::Latest, None)
    };
    // Cancel the restore after its first commit.
    let stop = Stop::new();
    let canceler = stop.clone();
    let subscription = f
        .drive
        .subscribers()
        .subscribe(Box::new(move |_| canceler.set()), None);
    let canceled = stop.scope(restore);
    assert_eq!(
        canceled.expect_err("the restore is canceled").kind(),
        ErrorKind::Unavailable
    );
    drop(subscription);
    assert_eq!(
        f.drive
            .resolve(&path("/big"))
            .expect_err("not restored")
            .kind(),
        ErrorKind::NotFound
    );
    assert_eq!(f.deleted("/"), ["big"]);
    f.advance_secs(24 * 3600);
    let restored = [(); 2].map(|()| {
        restore()
            .expect("the path is restored")
            .recreated
            .saturating_sub(1)
    });
    assert_eq!(
        restored,
        [(FOLDERS * (FILES + 1)) as u64, 0],
        "the second time, nothing is left to do"
    );
    assert_eq!(f.tree(), before);
    assert!(
        f.catalog
            .records_page(RawTable::Restores, None, 1)
            .expect("the index lookup succeeds")
            .is_empty()
    );
}

#[test]
fn folder_survives_a_failed_rollback() {
    const MEMBERS: usize = 1100;
    let clock = Clock::manual(Timestamp(0));
    let faults = Faults::default();
    let catalog = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens");
    let catalog = Arc::new(Faulty::new(catalog, faults.clone()));
    let deps = DriveDeps {
        chunks: Arc::<MemoryChunks>::default(),
        catalog,
        clock,
        random: |bytes| bytes.fill(7),
    };
    let drive = Drive::open(deps, DriveSettings::default()).expect("drive opens");
    let actor = Actor::new(Frontend::Dav, 0, 0, "ann");
    let name = |text: &str| Name::new(text).expect("the name is valid");
    let make = |parent, text: &str| {
        drive
            .make_folder(&actor, parent, name(text), 0o755)
            .expect("folder was created")
            .id
    };
    let remove = |parent, text: &str| {
        drive
            .remove(&actor, parent, &name(text), Unlink::EmptyFolder)
            .expect("the name is removed");
    };
    let big = make(NodeId::ROOT, "big");
    for number in 0..MEMBERS {
        make(big, &number.to_string());
        remove(big, &number.to_string());
    }
    remove(NodeId::ROOT, "big");
    let restore = || {
        drive
            .history()
            .restore(&actor, &path("/big"), RestorePoint::Latest, None)
    };
    let deleted = || {
        drive
            .history()
            .deleted_in(&path("/"), None, 10)
            .expect("the history is readable")
            .entries
            .len()
    };
    // Fail the second commit, and also the commit that would move the folder back to the history.
    faults.fail(StoreCall::Commit, 1, 2, ErrorKind::Unavailable);
    assert_eq!(
        restore().expect_err("the disk fails").kind(),
        ErrorKind::Unavailable
    );
    assert_eq!(deleted(), 0, "it is hidden");
    drive
        .retention()
        .purge_history()
        .expect("the history is purged");
    assert_eq!(deleted(), 1);
    assert_eq!(
        restore().expect("the path is restored").recreated,
        1 + MEMBERS as u64
    );
    assert_eq!(
        drive
            .tree()
            .list(big, None, usize::MAX)
            .expect("the folder is listed")
            .len(),
        MEMBERS
    );
}
