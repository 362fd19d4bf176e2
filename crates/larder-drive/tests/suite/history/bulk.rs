//! Tests that many deletions are found by their author, and come back together.

use super::{Fixture, SECOND, path};
use larder_core::{ErrorKind, Timestamp};
use larder_drive::{DeletionFilter, RestoredMany};
use larder_testkit::scaled;
use std::time::{Duration, Instant};

fn by(user: &str) -> DeletionFilter {
    DeletionFilter { by: Some(user.to_owned()), ..DeletionFilter::default() }
}

impl Fixture {
    fn found(&self, filter: &DeletionFilter) -> Vec<String> {
        let mut paths = Vec::new();
        let mut before = None;
        loop {
            let page =
                self.drive.history().newest_deleted(filter, before, 2).expect("the history is readable");
            let Some(last) = page.last() else { return paths };
            before = Some((last.entry.gone.at, last.entry.gone.node));
            paths.extend(page.iter().map(|found| found.path.to_string()));
        }
    }

    fn undo(&self, filter: &DeletionFilter) -> RestoredMany {
        self.pass(1);
        self.drive.history().undelete_selected(&self.actor, filter).expect("the files come back")
    }
}

#[test]
fn all_that_someone_deleted_comes_back_and_can_go_again() {
    let mut f = Fixture::new();
    f.mkdir("/a");
    f.mkdir("/a/b");
    for file in ["/a/1", "/a/b/2", "/a/b/3", "/a/early", "/4", "/5"] {
        f.put(file, file);
    }
    let before = f.tree();
    f.as_user("ben", "phone");
    f.pass(1);
    f.rm("/5");
    f.as_user("ann", "laptop");
    f.pass(1);
    f.rm("/a/early");
    f.pass(3600);
    f.rm("/4");
    f.rm("/a");
    // The newest one of each path counts.
    f.put("/4", "again");
    f.rm("/4");
    assert_eq!(f.found(&by("ann")), ["/4", "/a", "/4"]);
    assert_eq!(f.found(&DeletionFilter { device: Some("phone".to_owned()), ..by("ben") }), ["/5"]);
    assert_eq!(f.found(&DeletionFilter { path: path("/a"), ..DeletionFilter::default() }), ["/a"]);
    let since = Some(Timestamp(3600 * SECOND));
    assert_eq!(f.found(&DeletionFilter { since, ..DeletionFilter::default() }), ["/4", "/a", "/4"]);

    let deleted = f.tree();
    let undone = f.undo(&by("ann"));
    let mut paths: Vec<String> = undone.paths.iter().map(ToString::to_string).collect();
    paths.sort_unstable();
    // That file had been deleted long before its folder.
    assert_eq!(paths, ["/4", "/a", "/a/early"]);
    assert_eq!((undone.members, undone.problems.len()), (4, 0));
    let mut expected = before;
    expected.remove("/5");
    expected.insert("/4".to_owned(), Some("again".to_owned()));
    assert_eq!(f.tree(), expected);

    f.pass(1);
    assert_eq!(f.drive.history().delete_restored(&f.actor).expect("the files are deleted again"), 2);
    assert_eq!(f.tree(), deleted);
    assert_eq!(
        f.drive.history().delete_restored(&f.actor).expect_err("there is no other").kind(),
        ErrorKind::NotFound
    );
}

#[test]
fn one_that_cannot_come_back_keeps_no_other() {
    let f = Fixture::new();
    for file in ["/1", "/2", "/3"] {
        f.put(file, "old");
        f.rm(file);
    }
    f.put("/2", "new");
    let found = f
        .drive
        .history()
        .newest_deleted(&DeletionFilter::default(), None, 9)
        .expect("the history is readable");
    let all = found.into_iter().map(|found| found.entry.gone).collect();
    let restored = f.drive.history().undelete_many(&f.actor, all).expect("the others come back");
    let [(problem, error)] = &restored.problems[..] else { panic!("{restored:?}") };
    assert_eq!((problem.to_string().as_str(), error.kind()), ("/2", ErrorKind::Exists));
    let contents: Vec<Option<String>> = f.tree().into_values().collect();
    assert_eq!(contents, ["old", "new", "old"].map(|text| Some(text.to_owned())));
}

#[test]
fn thousands_of_deletions_come_back_quickly() {
    let files = scaled(2000).min(10_000) as usize;
    let f = Fixture::new();
    for number in 0..files {
        f.put(&format!("/{number}"), "x");
        f.rm(&format!("/{number}"));
    }
    let begun = Instant::now();
    assert_eq!(f.undo(&by("ann")).paths.len(), files);
    assert_eq!(f.tree().len(), files);
    // A commit for each would take minutes. A release build needs a tenth of this.
    assert!(begun.elapsed() < Duration::from_secs(60), "it took {:?}", begun.elapsed());
}
