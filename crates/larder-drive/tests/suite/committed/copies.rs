//! Tests that a large copy is made in several commits, appears atomically, and leaves nothing
//! behind if it fails.

use super::{Fixture, fixture, name, path};
use larder_core::{Error, ErrorKind, NodeId, Result, Stop};
use larder_drive::{CommitEvent, CopyDepth, Destination};
use larder_store::catalog::{CatalogHistory, CatalogOverview};
use larder_store::{Catalog, Expect};
use parking_lot::Mutex;
use std::cell::Cell;
use std::sync::Arc;

/// More entries than a copy creates in one commit.
const LARGE_FOLDER_ENTRIES: usize = 2500;

impl Fixture {
    /// Creates the folder `from`, which is too large to copy in one commit.
    fn make_large_folder(&self) -> NodeId {
        let make = |parent, text: &str| {
            self.drive
                .make_folder(&self.actor, parent, name(text), 0o755)
                .expect("folder was created")
                .id
        };
        let from = make(NodeId::ROOT, "from");
        let sub = make(from, "sub");
        for number in 0..LARGE_FOLDER_ENTRIES {
            make(
                if number % 2 == 0 { from } else { sub },
                &number.to_string(),
            );
        }
        from
    }

    /// Returns the total number of nodes, including hidden and deleted ones.
    fn nodes(&self) -> u64 {
        self.catalog
            .counts()
            .expect("the catalog is readable")
            .nodes
    }

    fn copy(&self, from: NodeId, text: &str) -> Result<NodeId> {
        let to = (NodeId::ROOT, name(text));
        let copied = self.drive.copy(&self.actor, from, CopyDepth::Infinity, to);
        copied.map(|node| node.id)
    }

    fn count(&self, folder: &str) -> usize {
        let id = self.drive.resolve(&path(folder)).expect("path exists").id;
        self.drive
            .tree()
            .list(id, None, usize::MAX)
            .expect("the folder is listed")
            .len()
    }
}

#[test]
fn large_copy_uses_small_commits_and_appears_atomically() {
    let f = fixture();
    let from = f.make_large_folder();
    let commits = Arc::new(Mutex::new(Vec::new()));
    let catalog = f.catalog.clone();
    let sizes = commits.clone();
    let record = move |event: &CommitEvent<'_>| {
        sizes.lock().push((
            event.changes.len(),
            catalog.lookup(NodeId::ROOT, &name("to")).is_ok(),
        ));
    };
    let subscription = f.drive.subscribers().subscribe(Box::new(record), None);
    f.copy(from, "to").expect("the file is copied");
    drop(subscription);
    let commits = std::mem::take(&mut *commits.lock());
    let ((last, is_visible), earlier) = commits.split_last().expect("there were commits");
    assert!(
        *is_visible && *last < LARGE_FOLDER_ENTRIES / 2,
        "{commits:?}"
    );
    assert!(
        earlier
            .iter()
            .all(|(size, is_visible)| *size < LARGE_FOLDER_ENTRIES / 2 && !is_visible),
        "{commits:?}"
    );
    assert_eq!(
        (f.count("/to"), f.count("/to/sub")),
        (f.count("/from"), f.count("/from/sub"))
    );
}

#[test]
fn canceled_copy_leaves_nothing_behind() {
    let f = fixture();
    let from = f.make_large_folder();
    let nodes = f.nodes();
    // The client disconnects after the first commit.
    let stop = Stop::new();
    let canceler = stop.clone();
    let subscription = f
        .drive
        .subscribers()
        .subscribe(Box::new(move |_| canceler.set()), None);
    assert_eq!(
        stop.scope(|| f.copy(from, "half"))
            .expect_err("the copy is canceled")
            .kind(),
        ErrorKind::Unavailable
    );
    drop(subscription);
    assert_eq!(
        f.drive
            .resolve(&path("/half"))
            .expect_err("not copied")
            .kind(),
        ErrorKind::NotFound
    );
    assert_eq!(
        f.drive
            .history()
            .versions(&path("/half"))
            .expect_err("never existed")
            .kind(),
        ErrorKind::NotFound
    );
    assert_eq!(
        f.catalog
            .deleted(NodeId::ROOT, None)
            .expect("the history is readable"),
        []
    );
    assert!(f.nodes() > nodes, "the copy had begun");
    f.drive
        .retention()
        .purge_history()
        .expect("the history is purged");
    assert_eq!(
        f.nodes(),
        nodes,
        "the draft is purged without waiting for the retention period"
    );
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn retry_after_a_conflict_reuses_the_draft() {
    let f = fixture();
    let from = f.make_large_folder();
    let before = f.nodes();
    let mut copier = f.drive.copier(&f.actor);
    let mut copy = |text, expect| {
        let to = Destination {
            expect,
            ..(NodeId::ROOT, name(text)).into()
        };
        copier
            .copy(from, CopyDepth::Infinity, to)
            .map_err(|error| error.kind())
    };
    let failing_precondition = || vec![Expect::Version(from, 0)];
    assert_eq!(copy("to", failing_precondition()), Err(ErrorKind::Conflict));
    let created = f.nodes() - before;
    assert_eq!(created as usize, LARGE_FOLDER_ENTRIES + 2);
    assert_eq!(copy("to", failing_precondition()), Err(ErrorKind::Conflict));
    copy("to", Vec::new()).expect("the file is copied");
    assert_eq!(
        (f.nodes() - before, f.count("/to")),
        (created, f.count("/from"))
    );
    assert_eq!(copy("to", Vec::new()), Err(ErrorKind::Exists));
    // The draft for one destination is removed before a copy to another destination starts.
    assert_eq!(
        copy("one", failing_precondition()),
        Err(ErrorKind::Conflict)
    );
    copy("two", Vec::new()).expect("the file is copied");
    f.drive
        .retention()
        .purge_history()
        .expect("the history is purged");
    assert_eq!(f.nodes() - before, 2 * created);
}

#[test]
fn copy_rolls_back_if_the_user_loses_access() {
    let f = fixture();
    let from = f.make_large_folder();
    let nodes = f.nodes();
    // The user is removed after `commits` commits.
    let copy = |commits: usize| {
        let remaining = Cell::new(commits);
        let permission = || -> Result<()> {
            let rest = remaining
                .get()
                .checked_sub(1)
                .ok_or_else(|| Error::denied("the user was removed"))?;
            remaining.set(rest);
            Ok(())
        };
        let mut copier = f.drive.copier(&f.actor).with_permission_check(&permission);
        let to = (NodeId::ROOT, name("to"));
        let copied = copier.copy(from, CopyDepth::Infinity, to);
        copied.map(drop).map_err(|error| error.kind())
    };
    let mut commits = 0;
    while let Err(kind) = copy(commits) {
        assert_eq!(kind, ErrorKind::Denied);
        assert!(
            f.drive.resolve(&path("/to")).is_err(),
            "the copy appears completely or not at all"
        );
        commits += 1;
    }
    assert!(commits > 2, "a large copy has several commits");
    f.drive
        .retention()
        .purge_history()
        .expect("the history is purged");
    assert_eq!(f.nodes() - nodes, LARGE_FOLDER_ENTRIES as u64 + 2);
}
