//! Tests that permanently deleted content disappears immediately, including from its former paths.

use super::{Fixture, error_kind, path};
use larder_core::{ErrorKind, NodeId};
use larder_drive::RestorePoint;
use larder_store::catalog::Unlink;
use larder_store::{Durability, Op};

impl Fixture {
    /// Permanently deletes the last entry in a folder's list of deleted names.
    pub(super) fn purge_deleted(&self, folder: &str) {
        let page = self
            .drive
            .history()
            .deleted_in(&path(folder), None, 10)
            .expect("the folder is readable");
        let deletion = &page.entries.last().expect("a name was deleted").deletion;
        self.drive
            .history()
            .purge_deleted(&self.actor, deletion)
            .expect("it is permanently deleted");
    }

    /// Permanently deletes the version at index `index` in the path's version list.
    fn purge_version(&self, text: &str, index: usize) {
        let versions = self
            .drive
            .history()
            .versions(&path(text))
            .expect("path has versions");
        let until = versions[index].until.expect("it was replaced");
        self.drive
            .history()
            .purge_version(&self.actor, &path(text), until)
            .expect("it is permanently deleted");
    }

    /// Permanently deletes all earlier versions of a file, and returns their number.
    pub(super) fn purge_versions(&self, text: &str) -> u64 {
        let file = self.drive.resolve(&path(text)).expect("path exists");
        self.drive
            .history()
            .purge_versions(&self.actor, &file)
            .expect("they are permanently deleted")
    }

    /// Returns the past and current contents of a path, oldest first.
    pub(super) fn contents(&self, text: &str) -> Vec<String> {
        let versions = match self.drive.history().versions(&path(text)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Vec::new(),
            versions => versions.expect("the history is readable"),
        };
        let read = |node| {
            self.drive
                .reader(node)
                .expect("node is a file")
                .read(0, usize::MAX)
        };
        let contents = versions
            .iter()
            .map(|version| read(&version.node).expect("the content is kept"));
        contents
            .map(|bytes| String::from_utf8(bytes.to_vec()).expect("content is text"))
            .collect()
    }
}

#[test]
fn purging_a_version_also_purges_identical_neighbors() {
    let f = Fixture::new();
    for text in ["secret", "other", "secret", "new"] {
        f.put("/a", text);
    }
    f.purge_version("/a", 1);
    assert_eq!(
        f.contents("/a"),
        ["secret", "new"],
        "the two identical versions are merged"
    );
    f.purge_version("/a", 0);
    assert_eq!(f.contents("/a"), ["new"]);
}

#[test]
fn a_purged_version_is_gone_from_former_paths() {
    let f = Fixture::new();
    for text in ["secret", "other", "secret"] {
        f.put("/b", text);
    }
    f.purge_version("/b", 1);
    f.mv("/b", "/a");
    f.put("/a", "new");
    assert_eq!(f.contents("/a"), ["secret", "new"]);
    assert_eq!(f.contents("/b"), ["secret"]);
    f.purge_version("/a", 0);
    assert_eq!(f.contents("/a"), ["new"]);
    assert_eq!(f.contents("/b"), Vec::<String>::new());
}

#[test]
fn former_paths_never_show_later_content_after_a_purge() {
    let f = Fixture::new();
    f.mkdir("/old");
    f.put("/old/a", "first");
    f.put("/old/a", "secret");
    f.mv("/old", "/new");
    f.put("/new/a", "present");
    f.purge_version("/new/a", 0);
    assert_eq!(
        (f.contents("/old/a"), f.contents("/new/a")),
        (vec!["first".into()], vec!["present".into()])
    );
    f.drive
        .retention()
        .purge_history_older_than(0)
        .expect("the history is purged");
    assert_eq!(
        (f.contents("/old/a"), f.contents("/new/a")),
        (Vec::new(), vec!["present".into()])
    );
}

#[test]
fn a_purged_file_is_gone_from_former_paths() {
    let f = Fixture::new();
    f.put("/a", "secret");
    f.mv("/a", "/b");
    f.rm("/b");
    assert_eq!(f.contents("/a"), ["secret"]);
    f.purge_deleted("/");
    assert_eq!(
        (f.contents("/a"), f.contents("/b")),
        (Vec::new(), Vec::new())
    );
    assert_eq!(
        error_kind(f.restore("/a", RestorePoint::Latest, Some("/back"))),
        ErrorKind::NotFound
    );
}

#[test]
fn purging_a_folder_purges_its_contents() {
    for is_one_by_one in [false, true] {
        let f = Fixture::new();
        f.mkdir("/old");
        f.mkdir("/top");
        f.put("/old/x", "secret");
        f.mv("/old/x", "/top/x");
        if is_one_by_one {
            f.rm("/top");
        } else {
            f.unlink("/top", Unlink::Tree);
        }
        let listed = f
            .drive
            .history()
            .deleted_in(&path("/top"), None, 10)
            .expect("the folder is readable")
            .entries;
        assert_eq!(
            (listed.len(), f.contents("/old/x")),
            (usize::from(is_one_by_one), vec!["secret".into()])
        );
        f.purge_deleted("/");
        assert_eq!(f.contents("/old/x"), Vec::<String>::new());
        // A client may still hold the listing from before the purge.
        for entry in listed {
            let restored =
                f.drive
                    .history()
                    .undelete(&f.actor, &entry.deletion, Some(&path("/back")));
            assert_eq!(error_kind(restored), ErrorKind::NotFound);
        }
    }
}

#[test]
fn purging_a_folder_spares_files_linked_elsewhere() {
    let f = Fixture::new();
    f.put("/kept", "bytes");
    f.mkdir("/top");
    let node = f.drive.resolve(&path("/kept")).expect("path exists").id;
    let (parent, name) = f.location("/top/newest");
    let link = Op::Link { node, parent, name };
    f.drive
        .commit(&f.actor, Vec::new(), vec![link], Durability::Process)
        .expect("the link is created");
    f.unlink("/top", Unlink::Tree);
    f.purge_deleted("/");
    assert_eq!(f.contents("/kept"), ["bytes"]);
    f.drive
        .retention()
        .purge_history_older_than(0)
        .expect("the history is purged");
    assert_eq!(
        f.drive
            .tree()
            .list(NodeId::ROOT, None, 10)
            .expect("the folder is listed")
            .len(),
        1
    );
    assert_eq!(f.contents("/kept"), ["bytes"]);
}

#[test]
fn purge_affects_only_deletions_below_the_path() {
    let f = Fixture::new();
    for folder in ["/a", "/a/deep", "/ab"] {
        f.mkdir(folder);
    }
    for file in ["/a/one", "/a/deep/two", "/a/stays", "/ab/other"] {
        f.put(file, "x");
    }
    for file in ["/a/one", "/a/deep/two", "/ab/other"] {
        f.rm(file);
    }
    let purge = |at: &str| {
        f.drive
            .history()
            .purge_deleted_in(&f.actor, &path(at))
            .expect("the history is changed")
    };
    assert_eq!((purge("/a/stays"), purge("/a"), purge("/a")), (0, 2, 0));
    let remaining = f
        .drive
        .history()
        .all_deleted(None, 9)
        .expect("the history is readable")
        .entries;
    assert_eq!(
        remaining
            .iter()
            .map(|entry| entry.deletion.name.to_string())
            .collect::<Vec<_>>(),
        ["other"]
    );
    assert_eq!(purge("/ab/other"), 1);
    f.drive
        .resolve(&path("/a/stays"))
        .expect("live files are kept");
}

#[test]
fn purging_all_versions_keeps_the_current_content_and_other_files() {
    let f = Fixture::new();
    f.put("/old", "before the move");
    f.put("/a", "another file");
    f.rm("/a");
    // Within a minute, the next file with this name would be a new version.
    f.advance_secs(61);
    f.put("/old", "moved");
    f.mv("/old", "/a");
    // More versions than one commit takes.
    for number in 0..1100 {
        f.put("/a", &number.to_string());
    }
    assert_eq!((f.purge_versions("/a"), f.purge_versions("/a")), (1101, 0));
    assert_eq!(f.contents("/a"), ["another file", "1099"]);
    assert_eq!(f.contents("/old"), Vec::<String>::new());
}

#[test]
fn the_past_reports_purged_versions_as_gone() {
    let f = Fixture::new();
    let folder = f.mkdir("/d");
    f.put("/d/a", "one");
    f.put("/d/b", "one");
    let then = f.drive.now();
    f.put("/d/a", "two");
    f.put("/d/b", "two");
    f.purge_versions("/d/a");

    let entries = f.drive.history().entries_at(folder, then);
    let names: Vec<_> = entries
        .map(|entry| entry.expect("the past is readable").name.to_string())
        .collect();
    assert_eq!(names, ["b"]);
    let error = f
        .restore("/d/a", RestorePoint::At(then), None)
        .expect_err("the content is gone");
    assert!(
        error.kind() == ErrorKind::NotFound && error.to_string().contains("permanently"),
        "{error}"
    );

    let problems = |to| {
        let restored = f
            .restore("/d", RestorePoint::At(then), to)
            .expect("the rest is restored");
        restored
            .problems
            .listed
            .iter()
            .map(|problem| problem.path.to_string())
            .collect::<Vec<_>>()
    };
    assert_eq!(problems(None), ["/d/a"]);
    assert_eq!(
        (f.tree()["/d/a"].as_deref(), f.tree()["/d/b"].as_deref()),
        (Some("two"), Some("one"))
    );
    assert_eq!(problems(Some("/copy")), ["/copy/a"]);
    f.unlink("/d", Unlink::Tree);
    assert_eq!(problems(None), ["/d/a"]);
    assert_eq!(
        f.tree().into_keys().collect::<Vec<_>>(),
        ["/copy", "/copy/b", "/d", "/d/b"]
    );
}
