//! Tests that what was deleted for good is gone at once, whatever path had it before.

use super::{Fixture, kind, path};
use larder_core::{ErrorKind, NodeId};
use larder_drive::RestorePoint;
use larder_store::catalog::Unlink;
use larder_store::{Durability, Op};

impl Fixture {
    /// Deletes the last of the names that were deleted from a folder for good.
    fn purge_deleted(&self, folder: &str) {
        let page = self.drive.history().deleted_in(&path(folder), None, 10).expect("the folder is readable");
        let gone = &page.entries.last().expect("a name was deleted").gone;
        self.drive.history().purge_deleted(&self.actor, gone).expect("it is deleted for good");
    }

    /// Deletes the version of a path at this place of its list for good.
    fn purge_version(&self, text: &str, place: usize) {
        let versions = self.drive.history().versions(&path(text)).expect("path has versions");
        let until = versions[place].until.expect("it was replaced");
        self.drive.history().purge_version(&self.actor, &path(text), until).expect("it is deleted for good");
    }

    /// Returns the contents that a path has and had, the oldest first.
    fn contents(&self, text: &str) -> Vec<String> {
        let versions = match self.drive.history().versions(&path(text)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Vec::new(),
            versions => versions.expect("the history is readable"),
        };
        let read = |node| self.drive.reader(node).expect("node is a file").read(0, usize::MAX);
        let contents = versions.iter().map(|version| read(&version.node).expect("the content is kept"));
        contents.map(|bytes| String::from_utf8(bytes.to_vec()).expect("content is text")).collect()
    }
}

#[test]
fn a_purged_version_leaves_no_equal_one_behind() {
    let f = Fixture::new();
    for text in ["secret", "other", "secret", "new"] {
        f.put("/a", text);
    }
    f.purge_version("/a", 1);
    assert_eq!(f.contents("/a"), ["secret", "new"], "two versions have become one");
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
fn former_paths_never_show_what_came_after_a_purge() {
    let f = Fixture::new();
    f.mkdir("/old");
    f.put("/old/a", "first");
    f.put("/old/a", "secret");
    f.mv("/old", "/new");
    f.put("/new/a", "present");
    f.purge_version("/new/a", 0);
    assert_eq!((f.contents("/old/a"), f.contents("/new/a")), (vec!["first".into()], vec!["present".into()]));
    f.drive.retention().purge_history_older(0).expect("the history is purged");
    assert_eq!((f.contents("/old/a"), f.contents("/new/a")), (Vec::new(), vec!["present".into()]));
}

#[test]
fn a_purged_file_is_gone_from_former_paths() {
    let f = Fixture::new();
    f.put("/a", "secret");
    f.mv("/a", "/b");
    f.rm("/b");
    assert_eq!(f.contents("/a"), ["secret"]);
    f.purge_deleted("/");
    assert_eq!((f.contents("/a"), f.contents("/b")), (Vec::new(), Vec::new()));
    assert_eq!(kind(f.restore("/a", RestorePoint::Latest, Some("/back"))), ErrorKind::NotFound);
}

#[test]
fn all_that_was_in_a_purged_folder_is_gone() {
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
        let listed =
            f.drive.history().deleted_in(&path("/top"), None, 10).expect("the folder is readable").entries;
        assert_eq!((listed.len(), f.contents("/old/x")), (usize::from(is_one_by_one), vec!["secret".into()]));
        f.purge_deleted("/");
        assert_eq!(f.contents("/old/x"), Vec::<String>::new());
        // A client may still have the list from before.
        for entry in listed {
            let restored = f.drive.history().undelete(&f.actor, &entry.gone, Some(&path("/back")));
            assert_eq!(kind(restored), ErrorKind::NotFound);
        }
    }
}

#[test]
fn a_purged_folder_takes_no_file_with_another_name() {
    let f = Fixture::new();
    f.put("/kept", "bytes");
    f.mkdir("/top");
    let node = f.drive.resolve(&path("/kept")).expect("path exists").id;
    let (parent, name) = f.place("/top/newest");
    let link = Op::Link { node, parent, name };
    f.drive.commit(&f.actor, Vec::new(), vec![link], Durability::Process).expect("the link is made");
    f.unlink("/top", Unlink::Tree);
    f.purge_deleted("/");
    assert_eq!(f.contents("/kept"), ["bytes"]);
    f.drive.retention().purge_history_older(0).expect("the history is purged");
    assert_eq!(f.drive.tree().list(NodeId::ROOT, None, 10).expect("the folder is listed").len(), 1);
    assert_eq!(f.contents("/kept"), ["bytes"]);
}

#[test]
fn only_what_was_deleted_below_a_path_is_deleted_for_good() {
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
    let purge =
        |at: &str| f.drive.history().purge_deleted_in(&f.actor, &path(at)).expect("the history is changed");
    assert_eq!((purge("/a/stays"), purge("/a"), purge("/a")), (0, 2, 0));
    let left = f.drive.history().all_deleted(None, 9).expect("the history is readable").entries;
    assert_eq!(left.iter().map(|entry| entry.gone.name.to_string()).collect::<Vec<_>>(), ["other"]);
    assert_eq!(purge("/ab/other"), 1);
    f.drive.resolve(&path("/a/stays")).expect("what exists stays");
}
