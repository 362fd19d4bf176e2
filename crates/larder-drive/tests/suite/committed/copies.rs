//! Tests that a large copy is made in steps, appears as a whole, and leaves nothing behind if it fails.

use super::{Fixture, fixture, name, path};
use larder_core::{Error, ErrorKind, NodeId, Result, Stop};
use larder_drive::{CommitEvent, CopyDepth, Destination};
use larder_store::catalog::{CatalogHistory, CatalogOverview};
use larder_store::{Catalog, Expect};
use parking_lot::Mutex;
use std::cell::Cell;
use std::sync::Arc;

/// More files than one commit of a copy creates.
const MANY: usize = 2500;

impl Fixture {
    /// Creates the folder `from`, with more in it than one commit copies.
    fn make_large_folder(&self) -> NodeId {
        let make = |parent, text: &str| {
            self.drive.make_folder(&self.actor, parent, name(text), 0o755).expect("folder was created").id
        };
        let from = make(NodeId::ROOT, "from");
        let sub = make(from, "sub");
        for number in 0..MANY {
            make(if number % 2 == 0 { from } else { sub }, &number.to_string());
        }
        from
    }

    /// Returns the number of all nodes, hidden and deleted ones included.
    fn nodes(&self) -> u64 {
        self.catalog.counts().expect("the catalog answers").nodes
    }

    fn copy(&self, from: NodeId, text: &str) -> Result<NodeId> {
        let to = (NodeId::ROOT, name(text));
        let copied = self.drive.copy(&self.actor, from, CopyDepth::Infinity, to);
        copied.map(|node| node.id)
    }

    fn count(&self, folder: &str) -> usize {
        let id = self.drive.resolve(&path(folder)).expect("path exists").id;
        self.drive.tree().list(id, None, usize::MAX).expect("the folder is listed").len()
    }
}

#[test]
fn a_large_copy_appears_as_a_whole_and_lets_others_commit() {
    let f = fixture();
    let from = f.make_large_folder();
    let commits = Arc::new(Mutex::new(Vec::new()));
    let seen = f.catalog.clone();
    let sizes = commits.clone();
    let record = move |event: &CommitEvent<'_>| {
        sizes.lock().push((event.changes.len(), seen.lookup(NodeId::ROOT, &name("to")).is_ok()));
    };
    let watching = f.drive.subscribers().subscribe(Box::new(record), None);
    f.copy(from, "to").expect("the file is copied");
    drop(watching);
    let commits = std::mem::take(&mut *commits.lock());
    let ((last, is_there), before) = commits.split_last().expect("there were commits");
    assert!(*is_there && *last < MANY / 2, "{commits:?}");
    assert!(before.iter().all(|(size, is_there)| *size < MANY / 2 && !is_there), "{commits:?}");
    assert_eq!((f.count("/to"), f.count("/to/sub")), (f.count("/from"), f.count("/from/sub")));
}

#[test]
fn an_unfinished_copy_leaves_nothing() {
    let f = fixture();
    let from = f.make_large_folder();
    let nodes = f.nodes();
    // The client goes away after the first commit.
    let stop = Stop::new();
    let gone = stop.clone();
    let watching = f.drive.subscribers().subscribe(Box::new(move |_| gone.set()), None);
    assert_eq!(
        stop.during(|| f.copy(from, "half")).expect_err("the copy is cancelled").kind(),
        ErrorKind::Unavailable
    );
    drop(watching);
    assert_eq!(f.drive.resolve(&path("/half")).expect_err("not copied").kind(), ErrorKind::NotFound);
    assert_eq!(
        f.drive.history().versions(&path("/half")).expect_err("never existed").kind(),
        ErrorKind::NotFound
    );
    assert_eq!(f.catalog.deleted(NodeId::ROOT, None).expect("the history is readable"), []);
    assert!(f.nodes() > nodes, "the copy had begun");
    f.drive.retention().purge_history().expect("the history is purged");
    assert_eq!(f.nodes(), nodes, "it does not wait for the end of the history");
}

#[test]
fn a_disturbed_copy_is_not_made_again() {
    let f = fixture();
    let from = f.make_large_folder();
    let before = f.nodes();
    let mut copier = f.drive.copier(&f.actor);
    let mut copy = |text, expect| {
        let to = Destination { expect, ..(NodeId::ROOT, name(text)).into() };
        copier.copy(from, CopyDepth::Infinity, to).map_err(|error| error.kind())
    };
    let never = || vec![Expect::Version(from, 0)];
    assert_eq!(copy("to", never()), Err(ErrorKind::Conflict));
    let made = f.nodes() - before;
    assert_eq!(made as usize, MANY + 2);
    assert_eq!(copy("to", never()), Err(ErrorKind::Conflict));
    copy("to", Vec::new()).expect("the file is copied");
    assert_eq!((f.nodes() - before, f.count("/to")), (made, f.count("/from")));
    assert_eq!(copy("to", Vec::new()), Err(ErrorKind::Exists));
    // What was made for one place is removed before another copy begins.
    assert_eq!(copy("one", never()), Err(ErrorKind::Conflict));
    copy("two", Vec::new()).expect("the file is copied");
    f.drive.retention().purge_history().expect("the history is purged");
    assert_eq!(f.nodes() - before, 2 * made);
}

#[test]
fn a_copy_leaves_nothing_if_its_user_loses_access() {
    let f = fixture();
    let from = f.make_large_folder();
    let nodes = f.nodes();
    // The user is removed after this number of commits.
    let copy = |commits: usize| {
        let left = Cell::new(commits);
        let permission = || -> Result<()> {
            let rest = left.get().checked_sub(1).ok_or_else(|| Error::denied("the user was removed"))?;
            left.set(rest);
            Ok(())
        };
        let mut copier = f.drive.copier(&f.actor).permitted_by(&permission);
        let to = (NodeId::ROOT, name("to"));
        let copied = copier.copy(from, CopyDepth::Infinity, to);
        copied.map(drop).map_err(|error| error.kind())
    };
    let mut commits = 0;
    while let Err(kind) = copy(commits) {
        assert_eq!(kind, ErrorKind::Denied);
        assert!(f.drive.resolve(&path("/to")).is_err(), "it appears as a whole or not at all");
        commits += 1;
    }
    assert!(commits > 2, "a large copy has several commits");
    f.drive.retention().purge_history().expect("the history is purged");
    assert_eq!(f.nodes() - nodes, MANY as u64 + 2);
}
