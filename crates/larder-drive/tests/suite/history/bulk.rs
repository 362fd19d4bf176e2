//! Tests finding deletions by author and restoring them in bulk.

use super::{Fixture, SECOND, path};
use larder_core::{ErrorKind, Timestamp};
use larder_drive::{BulkRestore, DeletionFilter};
use larder_testkit::scaled;
use std::time::{Duration, Instant};

fn by_user(user: &str) -> DeletionFilter {
    DeletionFilter { user: Some(user.to_owned()), ..DeletionFilter::default() }
}

impl Fixture {
    fn deleted_paths(&self, filter: &DeletionFilter) -> Vec<String> {
        let mut paths = Vec::new();
        let mut before = None;
        loop {
            let page =
                self.drive.history().newest_deleted(filter, before, 2).expect("the history is readable");
            let Some(last) = page.last() else { return paths };
            before = Some((last.entry.deletion.at, last.entry.deletion.node));
            paths.extend(page.iter().map(|deleted_paths| deleted_paths.path.to_string()));
        }
    }

    fn restore_matching(&self, filter: &DeletionFilter) -> BulkRestore {
        self.advance_secs(1);
        self.drive.history().undelete_selected(&self.actor, filter).expect("the files are restored")
    }
}

#[test]
fn restores_all_deletions_by_a_user_and_can_undo_it() {
    let mut f = Fixture::new();
    f.mkdir("/a");
    f.mkdir("/a/b");
    for file in ["/a/1", "/a/b/2", "/a/b/3", "/a/early", "/4", "/5"] {
        f.put(file, file);
    }
    let before = f.tree();
    f.as_user("ben", "phone");
    f.advance_secs(1);
    f.rm("/5");
    f.as_user("ann", "laptop");
    f.advance_secs(1);
    f.rm("/a/early");
    f.advance_secs(3600);
    f.rm("/4");
    f.rm("/a");
    // For each path, the newest deletion wins.
    f.put("/4", "again");
    f.rm("/4");
    assert_eq!(f.deleted_paths(&by_user("ann")), ["/4", "/a", "/4"]);
    assert_eq!(
        f.deleted_paths(&DeletionFilter { device: Some("phone".to_owned()), ..by_user("ben") }),
        ["/5"]
    );
    assert_eq!(f.deleted_paths(&DeletionFilter { path: path("/a"), ..DeletionFilter::default() }), ["/a"]);
    let since = Some(Timestamp(3600 * SECOND));
    assert_eq!(f.deleted_paths(&DeletionFilter { since, ..DeletionFilter::default() }), ["/4", "/a", "/4"]);

    let deleted = f.tree();
    let restored = f.restore_matching(&by_user("ann"));
    let mut paths: Vec<String> = restored.paths.iter().map(ToString::to_string).collect();
    paths.sort_unstable();
    // `/a/early` was deleted long before its folder, so it is restored separately.
    assert_eq!(paths, ["/4", "/a", "/a/early"]);
    assert_eq!((restored.descendants, restored.problems.len()), (4, 0));
    let mut expected = before;
    expected.remove("/5");
    expected.insert("/4".to_owned(), Some("again".to_owned()));
    assert_eq!(f.tree(), expected);

    f.advance_secs(1);
    assert_eq!(f.drive.history().undo_bulk_restore(&f.actor).expect("the files are deleted again"), 2);
    assert_eq!(f.tree(), deleted);
    assert_eq!(
        f.drive.history().undo_bulk_restore(&f.actor).expect_err("there is nothing left to undo").kind(),
        ErrorKind::NotFound
    );
}

#[test]
fn one_failure_does_not_block_other_restores() {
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
    let deletions = found.into_iter().map(|found| found.entry.deletion).collect();
    let restored =
        f.drive.history().undelete_many(&f.actor, deletions).expect("the other files are restored");
    let [(problem, error)] = &restored.problems[..] else { panic!("{restored:?}") };
    assert_eq!((problem.to_string().as_str(), error.kind()), ("/2", ErrorKind::Exists));
    let contents: Vec<Option<String>> = f.tree().into_values().collect();
    assert_eq!(contents, ["old", "new", "old"].map(|text| Some(text.to_owned())));
}

#[test]
fn restores_thousands_of_deletions_quickly() {
    let files = scaled(2000).min(10_000) as usize;
    let f = Fixture::new();
    for number in 0..files {
        f.put(&format!("/{number}"), "x");
        f.rm(&format!("/{number}"));
    }
    let started = Instant::now();
    assert_eq!(f.restore_matching(&by_user("ann")).paths.len(), files);
    assert_eq!(f.tree().len(), files);
    // One commit per file would take minutes. A release build needs a tenth of this limit.
    assert!(started.elapsed() < Duration::from_secs(60), "it took {:?}", started.elapsed());
}
