//! Tests finding deletions by author and restoring them in bulk.

use super::{Fixture, SECOND, path};
use larder_core::{ErrorKind, NodeId, Timestamp};
use larder_drive::{BulkRestore, ChangeFilter, CommitEvent};
use larder_testkit::scaled;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

fn by_user(user: &str) -> ChangeFilter {
    ChangeFilter {
        user: Some(user.to_owned()),
        ..ChangeFilter::default()
    }
}

impl Fixture {
    pub(super) fn deleted_paths(&self, filter: &ChangeFilter) -> Vec<String> {
        let mut paths = Vec::new();
        let mut before = None;
        loop {
            let page = self
                .drive
                .history()
                .newest_deleted(filter, before, 2)
                .expect("the history is readable");
            let Some(last) = page.last() else {
                return paths;
            };
            before = Some((last.entry.deletion.at, last.entry.deletion.node));
            paths.extend(
                page.iter()
                    .map(|deleted_paths| deleted_paths.path.to_string()),
            );
        }
    }

    fn restore_matching(&self, filter: &ChangeFilter) -> BulkRestore {
        self.advance_secs(1);
        let history = self.drive.history();
        let found = history
            .newest_deleted(filter, None, 100_000)
            .expect("the history is readable");
        // Oldest first, because the last deletion of a path wins.
        let deletions = found
            .into_iter()
            .rev()
            .map(|found| found.entry.deletion)
            .collect();
        history
            .undelete_many(&self.actor, deletions)
            .expect("the files are restored")
    }
}

#[test]
fn finds_and_restores_the_deletions_of_a_user_and_can_revert_that() {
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
    // For each path, the newest deletion wins. Without the pause, the new file would be a save.
    f.advance_secs(61);
    f.put("/4", "again");
    f.rm("/4");
    assert_eq!(f.deleted_paths(&by_user("ann")), ["/4", "/a", "/4"]);
    assert_eq!(
        f.deleted_paths(&ChangeFilter {
            device: Some("phone".to_owned()),
            ..by_user("ben")
        }),
        ["/5"]
    );
    assert_eq!(
        f.deleted_paths(&ChangeFilter {
            path: path("/a"),
            ..ChangeFilter::default()
        }),
        ["/a"]
    );
    let since = Some(Timestamp(3600 * SECOND));
    assert_eq!(
        f.deleted_paths(&ChangeFilter {
            since,
            ..ChangeFilter::default()
        }),
        ["/4", "/a", "/4"]
    );

    let deleted = f.tree();
    let restored = f.restore_matching(&by_user("ann"));
    let mut paths: Vec<String> = restored.paths.iter().map(ToString::to_string).collect();
    paths.sort_unstable();
    // `/a/early` was deleted long before its folder, so it stays deleted.
    assert_eq!(paths, ["/4", "/a"]);
    assert_eq!(
        (restored.descendants, restored.problems.count),
        (4, 1),
        "`/4` was deleted twice"
    );
    let mut expected = before;
    expected.remove("/5");
    expected.remove("/a/early");
    expected.insert("/4".to_owned(), Some("again".to_owned()));
    assert_eq!(f.tree(), expected);

    f.advance_secs(1);
    assert_eq!(
        f.drive
            .history()
            .revert_last_undo(&f.actor)
            .expect("the files are deleted again")
            .removed,
        2
    );
    assert_eq!(f.tree(), deleted);
    assert_eq!(
        f.drive
            .history()
            .revert_last_undo(&f.actor)
            .expect_err("there is nothing left to undo")
            .kind(),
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
    // Without the pause, the new file would be a save.
    f.advance_secs(61);
    f.put("/2", "new");
    let found = f
        .drive
        .history()
        .newest_deleted(&ChangeFilter::default(), None, 9)
        .expect("the history is readable");
    let deletions = found
        .into_iter()
        .map(|found| found.entry.deletion)
        .collect();
    let restored = f
        .drive
        .history()
        .undelete_many(&f.actor, deletions)
        .expect("the other files are restored");
    let [problem] = &restored.problems.listed[..] else {
        panic!("{restored:?}")
    };
    assert_eq!(
        (problem.path.to_string().as_str(), problem.code.as_str()),
        ("/2", "exists")
    );
    let contents: Vec<Option<String>> = f.tree().into_values().collect();
    assert_eq!(
        contents,
        ["old", "new", "old"].map(|text| Some(text.to_owned()))
    );
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn restores_thousands_of_deletions_in_one_commit() {
    let files = scaled(2000).min(10_000) as usize;
    let f = Fixture::new();
    for number in 0..files {
        f.put(&format!("/{number}"), "x");
        f.rm(&format!("/{number}"));
    }

    let commits = Arc::new(AtomicUsize::new(0));
    let counter = commits.clone();
    let count = move |_: &CommitEvent<'_>| {
        counter.fetch_add(1, Ordering::Relaxed);
    };
    let _subscription = f.drive.subscribers().subscribe(Box::new(count), None);

    assert_eq!(f.restore_matching(&by_user("ann")).paths.len(), files);
    assert_eq!(f.tree().len(), files);
    assert_eq!(commits.load(Ordering::Relaxed), 1);
}

#[test]
fn a_numbered_file_is_not_mistaken_for_the_probe_of_vim() {
    for (content, restored) in [("a message", 1), ("", 0)] {
        let f = Fixture::new();
        f.put("/4913", content);
        f.rm("/4913");
        assert_eq!(f.restore_matching(&by_user("ann")).paths.len(), restored);
    }
}

#[test]
fn restores_removed_hard_links() {
    for removed in [&["/b"][..], &["/a", "/b"]] {
        let f = Fixture::new();
        f.put("/a", "content");
        f.link("/a", "/b");
        let before = f.tree();
        for name in removed {
            f.rm(name);
        }

        let deletions = f
            .drive
            .catalog()
            .deleted(NodeId::ROOT, None)
            .expect("the history is readable");
        let restored = f
            .drive
            .history()
            .undelete_many(&f.actor, deletions)
            .expect("the files are restored");
        assert_eq!(restored.paths.len(), removed.len());
        assert_eq!(f.tree(), before);
    }
}
