//! Tests that restoring a path to a point in time gives it the content it had then.

use super::{Fixture, path};
use larder_core::{ErrorKind, NodeId, Timestamp};
use larder_drive::{Destination, RestorePoint};
use larder_store::catalog::{Attrs, NodeTimes, Replace, Unlink, XattrMode};
use larder_store::{Durability, Op};

impl Fixture {
    pub(super) fn replace(&self, from: &str, to: &str) {
        self.advance_secs(1);
        let from = self.location(from);
        let to = Destination {
            replace: Replace::Posix,
            ..self.location(to).into()
        };
        self.drive
            .rename(&self.actor, from, to)
            .expect("the file is renamed");
    }

    pub(super) fn link(&self, from: &str, to: &str) {
        self.advance_secs(1);
        let node = self.drive.resolve(&path(from)).expect("path exists").id;
        let (parent, name) = self.location(to);
        self.commit(vec![Op::Link { node, parent, name }]);
    }

    fn commit(&self, ops: Vec<Op>) {
        self.drive
            .commit(&self.actor, Vec::new(), ops, Durability::Process)
            .expect("the change is committed");
    }

    pub(super) fn id(&self, text: &str) -> NodeId {
        self.drive.resolve(&path(text)).expect("path exists").id
    }

    /// Restores a file in place to `time`, and returns its content.
    fn as_of(&self, text: &str, time: Timestamp) -> Option<String> {
        self.restore(text, RestorePoint::At(time), None)
            .expect("the path is restored");
        self.tree()[text].clone()
    }
}

#[test]
fn file_moved_over_another_leaves_its_history_behind() {
    let f = Fixture::new();
    f.put("/a", "a");
    for content in ["b1", "b2"] {
        f.put("/b", content);
    }
    let before = f.drive.now();
    f.replace("/b", "/a");
    let after = f.drive.now();
    let version_count = f
        .drive
        .history()
        .versions(&path("/a"))
        .expect("path has versions")
        .len();
    assert_eq!(
        version_count, 2,
        "its own content and the one moved over it"
    );
    assert_eq!(f.as_of("/a", before).as_deref(), Some("a"));
    assert_eq!(f.as_of("/a", after).as_deref(), Some("b2"));
    assert_eq!(f.as_of("/b", before).as_deref(), Some("b2"));
    f.mv("/b", "/c");
    let rejected = f
        .restore("/c", RestorePoint::Latest, None)
        .expect_err("no other content at this path");
    assert!(
        rejected.to_string().contains("versions of its old path"),
        "{rejected}"
    );
}

#[test]
fn a_former_path_of_an_empty_file_shows_no_later_content() {
    let f = Fixture::new();
    let sizes = |text: &str| -> Vec<u64> {
        let versions = f
            .drive
            .history()
            .versions(&path(text))
            .expect("path has versions");
        versions
            .iter()
            .map(|version| version.node.size_bytes())
            .collect()
    };
    f.put("/a", "");
    let before = f.drive.now();
    f.mv("/a", "/b");
    assert_eq!([sizes("/a"), sizes("/b")], [[0], [0]]);
    f.put("/b", "later");
    assert_eq!([sizes("/a"), sizes("/b")], [[0], [5]]);
    f.restore("/a", RestorePoint::At(before), None)
        .expect("the file existed then");
    assert_eq!(f.tree()["/a"].as_deref(), Some(""));

    f.put("/c", "");
    f.link("/c", "/link");
    f.rm("/link");
    f.put("/c", "later");
    assert_eq!(
        [sizes("/link"), sizes("/c")],
        [[0], [5]],
        "the remaining name has no empty version"
    );

    // A client that creates a file before writing to it does not leave an empty version behind.
    f.put("/new", "");
    f.put("/new", "text");
    assert_eq!(sizes("/new"), [4]);
}

#[test]
fn a_file_saved_through_a_temporary_file_keeps_its_history() {
    let f = Fixture::new();
    let mut saved = Vec::new();
    for number in 0..4 {
        for part in ["half", "whole"] {
            f.put("/doc.tmp", &format!("{part} {number}"));
        }
        f.replace("/doc.tmp", "/doc");
        f.advance_secs(10);
        saved.push((f.drive.now(), format!("whole {number}")));
    }
    assert_eq!(
        f.drive
            .history()
            .versions(&path("/doc"))
            .expect("path has versions")
            .len(),
        4
    );
    for (time, content) in saved {
        assert_eq!(f.as_of("/doc", time), Some(content));
    }
}

#[test]
fn restoring_a_folder_or_its_files_gives_the_same_state() {
    for whole_folder in [false, true] {
        let f = Fixture::new();
        f.mkdir("/d");
        for file in ["/d/changed", "/d/saved", "/d/moved", "/d/gone"] {
            f.put(file, "one");
        }
        f.advance_secs(3600);
        let then = f.drive.now();
        let before = f.tree();
        f.put("/d/changed", "two");
        // A device made this change long before it uploaded it, and the node keeps the device's
        // times.
        let node = f.id("/d/changed");
        let ctime = Timestamp(then.0 - 1_000_000_000);
        let base_ctime = Some(f.drive.node(node).expect("node exists").ctime);
        f.advance_secs(1);
        let name = b"user.x".to_vec();
        let set_xattr = Op::SetXattr {
            node,
            name,
            value: Some(vec![1]),
            mode: XattrMode::Any,
        };
        f.commit(vec![
            Op::SetTimes(vec![NodeTimes {
                node,
                ctime,
                mtime: None,
                base_ctime,
            }]),
            set_xattr,
        ]);
        assert_eq!(f.drive.node(node).expect("node exists").ctime, ctime);
        f.put("/new", "new");
        f.replace("/new", "/d/saved");
        f.rm("/d/gone");
        f.put("/elsewhere", "first");
        f.put("/elsewhere", "second");
        f.mv("/elsewhere", "/d/came");
        if whole_folder {
            f.restore("/d", RestorePoint::At(then), None)
                .expect("the path is restored");
        } else {
            for file in ["/d/changed", "/d/saved", "/d/moved", "/d/gone"] {
                f.restore(file, RestorePoint::At(then), None)
                    .expect("the path is restored");
            }
            let moved_in = f.restore("/d/came", RestorePoint::At(then), None);
            assert_eq!(
                moved_in.expect_err("did not exist then").kind(),
                ErrorKind::NotFound
            );
        }
        let mut expected = before.clone();
        expected.insert("/d/came".into(), Some("second".into()));
        assert_eq!(f.tree(), expected, "whole folder: {whole_folder}");
    }
}

#[test]
fn all_hard_links_are_restored_with_their_folder() {
    for is_by_time in [false, true] {
        let f = Fixture::new();
        f.mkdir("/d");
        f.mkdir("/d/sub");
        f.put("/d/a", "one");
        for name in ["/d/b", "/d/sub/c"] {
            f.link("/d/a", name);
        }
        f.put("/other", "two");
        f.link("/other", "/d/other");
        f.advance_secs(3600);
        let then = f.drive.now();
        let before = f.tree();
        f.advance_secs(1);
        f.rm("/d");
        assert_eq!(f.deleted("/d"), ["a", "b", "other", "sub"]);
        assert_eq!(f.deleted("/d/sub"), ["c"]);
        let point = if is_by_time {
            RestorePoint::At(then)
        } else {
            RestorePoint::Latest
        };
        let restored = f.restore("/d", point, None).expect("the path is restored");
        assert_eq!((restored.recreated, restored.skipped), (6, 0));
        assert_eq!(f.tree(), before);
        let ids = ["/d/a", "/d/b", "/d/sub/c"].map(|name| f.id(name));
        assert_eq!(ids, [ids[0]; 3]);
        assert_eq!(f.drive.node(ids[0]).expect("node exists").nlink, 3);
        assert_eq!(f.id("/other"), f.id("/d/other"));
        assert!(f.deleted("/d").is_empty());
    }
}

#[test]
fn an_explicitly_set_creation_time_is_ignored() {
    let f = Fixture::new();
    let created = f.drive.now();
    f.advance_secs(3600);
    let then = f.drive.now();
    f.put("/a", "one");
    f.advance_secs(1);
    let attrs = Attrs {
        btime: Some(created),
        ..Attrs::default()
    };
    f.commit(vec![Op::SetAttrs {
        node: f.id("/a"),
        attrs,
    }]);
    f.put("/a", "two");
    let rejected = f.restore("/a", RestorePoint::At(then), None);
    assert_eq!(
        rejected.expect_err("did not exist then").kind(),
        ErrorKind::NotFound
    );
    assert_eq!(
        f.drive
            .history()
            .versions(&path("/a"))
            .expect("path has versions")
            .len(),
        2
    );
}

#[test]
fn a_deleted_hard_link_is_restored_as_a_link_or_a_copy() {
    let f = Fixture::new();
    f.put("/a", "one");
    f.link("/a", "/b");
    f.rm("/b");
    f.restore("/b", RestorePoint::Latest, None)
        .expect("the path is restored");
    assert_eq!(f.id("/a"), f.id("/b"));
    f.rm("/b");
    f.put("/a", "two");
    f.restore("/b", RestorePoint::Latest, None)
        .expect("the path is restored");
    assert_eq!(
        (f.tree()["/a"].as_deref(), f.tree()["/b"].as_deref()),
        (Some("two"), Some("one"))
    );
}

#[test]
fn a_file_outlives_the_folder_of_its_other_hard_link() {
    const DAY: i64 = 24 * 3600;
    let f = Fixture::new();
    f.mkdir("/d");
    f.put("/d/a", "one");
    f.link("/d/a", "/b");
    f.unlink("/d", Unlink::Tree);
    f.advance_secs(20 * DAY);
    f.unlink("/b", Unlink::File);
    f.advance_secs(20 * DAY);
    f.drive
        .retention()
        .accept_clock()
        .expect("clock was accepted");
    assert!(
        f.drive
            .retention()
            .purge_history()
            .expect("the history is purged")
            .count
            > 0
    );
    assert_eq!(
        f.deleted("/"),
        ["b"],
        "the folder was deleted 40 days ago, the file 20"
    );
    f.restore("/b", RestorePoint::Latest, None)
        .expect("the path is restored");
    assert_eq!(f.tree(), [("/b".to_owned(), Some("one".to_owned()))].into());
}

#[test]
fn a_folder_is_restored_after_its_files_were_overwritten_and_renamed() {
    let f = Fixture::new();
    f.mkdir("/d");
    f.mkdir("/d/sub");
    for file in [
        "/d/a", "/d/b", "/d/sub/c", "/d/link", "/d/taken", "/outside",
    ] {
        f.put(file, file);
    }
    let then = f.drive.now();
    let mut expected = f.tree();
    f.put("/d/a", "encrypted");
    f.mv("/d/a", "/d/a.locked");
    f.put("/d/b", "encrypted");
    f.rm("/d/sub");
    f.mkdir("/d/sub");
    f.rm("/d/link");
    f.link("/outside", "/d/link");
    f.rm("/d/taken");
    f.mkdir("/d/taken");
    let restored = f
        .restore("/d", RestorePoint::At(then), None)
        .expect("the folder is restored");
    expected.insert("/d/a.locked".into(), Some("encrypted".into()));
    expected.insert("/d/taken".into(), None);
    assert_eq!(f.tree(), expected);
    assert_eq!(
        (
            restored.recreated,
            restored.reverted,
            restored.problems.count
        ),
        (3, 1, 1)
    );
    assert_eq!(restored.problems.listed[0].path, path("/d/taken"));
}

#[test]
fn a_folder_leaves_a_deleted_parent_only_if_it_had_not_moved() {
    for has_moved in [false, true] {
        let f = Fixture::new();
        f.mkdir("/a");
        f.mkdir("/c");
        let folder = f.mkdir("/a/b");
        f.put("/a/b/file", "old");
        let time = f.drive.now();
        if has_moved {
            f.mv("/a/b", "/c/b");
        }
        f.advance_secs(1);
        f.unlink("/a", Unlink::Tree);
        f.unlink("/c", Unlink::Tree);
        f.mkdir("/a");

        assert_eq!(f.as_of("/a/b", time), None);
        assert_eq!(f.tree()["/a/b/file"].as_deref(), Some("old"));
        assert_eq!(f.id("/a/b") == folder, !has_moved);
    }
}
