//! Tests that folders can be seen as they were, and when something changed.

use super::{Fixture, SECOND, kind, path};
use larder_core::{DrivePath, ErrorKind, Timestamp};
use larder_drive::{Actor, Door, RestorePoint};
use std::collections::BTreeMap;

impl Fixture {
    /// Returns every path that there was at a time, with its content; `None` for folders. Reads folders in
    /// pages of two names.
    pub(super) fn tree_at(&self, time: Timestamp) -> BTreeMap<String, Option<String>> {
        let mut found = BTreeMap::new();
        let mut folders = vec![DrivePath::default()];
        while let Some(at) = folders.pop() {
            let folder = self.drive.history().folder_at(&at, time).expect("the folder was there");
            let mut after = None;
            loop {
                let page = self
                    .drive
                    .history()
                    .list_at(folder, time, after.as_ref(), 2)
                    .expect("the folder is listed");
                for entry in page.entries {
                    let at = at.join(entry.name);
                    let content = entry.node.is_file().then(|| {
                        let reader = self.drive.reader(&entry.node).expect("node is a file");
                        let bytes = reader.read(0, usize::MAX).expect("the file is read").to_vec();
                        String::from_utf8(bytes).expect("content is text")
                    });
                    folders.extend(entry.node.is_folder().then(|| at.clone()));
                    found.insert(at.to_string(), content);
                }
                after = page.next;
                if after.is_none() {
                    break;
                }
            }
        }
        found
    }

    /// Lets another user, on a device, make the next changes.
    pub(super) fn as_user(&mut self, user: &str, device: &str) {
        let device = Some(device.to_owned());
        self.actor = Actor { device, ..Actor::new(Door::Dav, 0, 0, user) };
    }
}

/// Names the user and the device.
fn named(by: larder_store::catalog::Author) -> String {
    format!("{} ({})", by.user.unwrap_or_default(), by.device.unwrap_or_default())
}

#[test]
fn moments_say_who_changed_how_much_below_a_folder() {
    let mut f = Fixture::new();
    f.as_user("ann", "laptop");
    f.mkdir("/a");
    f.put("/a/x", "1");
    f.pass(3600);
    f.put("/b", "elsewhere");
    f.as_user("ben", "phone");
    f.put("/a/x", "2");
    f.mv("/a/x", "/a/y");
    f.pass(3600);
    f.rm("/a/y");
    let all = |at: &str, since: i64| {
        let folder = f.drive.resolve(&path(at)).expect("the folder exists").id;
        let moments = f.drive.history().moments(folder, Timestamp(since), Timestamp(i64::MAX));
        let moments = moments.expect("the history is readable").into_iter();
        moments.map(|moment| (named(moment.by), moment.changes)).collect::<Vec<_>>()
    };
    let [ann, ben] = ["ann (laptop)", "ben (phone)"].map(str::to_owned);
    // The rename is the end of one name, and the beginning of another.
    assert_eq!(all("/a", 0), [(ben.clone(), 1), (ben.clone(), 3), (ann.clone(), 1)]);
    assert_eq!(all("/", 3600 * SECOND), [(ben.clone(), 1), (ben, 3), (ann, 1)]);
}

#[test]
fn versions_and_deletions_have_their_authors() {
    let mut f = Fixture::new();
    for (user, text) in [("ann", "1"), ("ben", "2"), ("ann", "3")] {
        f.as_user(user, "laptop");
        f.put("/x", text);
    }
    f.as_user("cleo", "phone");
    f.pass(1);
    f.rm("/x");
    let author = |at| named(f.drive.history().author_at(at).expect("the authors are readable"));
    let versions = f.drive.history().versions(&path("/x")).expect("there are versions");
    let by: Vec<String> = versions.iter().map(|version| author(version.since)).collect();
    assert_eq!(by, ["ann (laptop)", "ben (laptop)", "ann (laptop)"]);
    assert_eq!(author(versions[2].until.expect("the file was deleted")), "cleo (phone)");
    f.restore("/x", RestorePoint::Version(2), None).expect("the version comes back");
    let node = f.drive.resolve(&path("/x")).expect("the file exists");
    assert_eq!(
        named(f.drive.history().last_author(&node).expect("the authors are readable")),
        "cleo (phone)"
    );
}

#[test]
fn a_folder_that_exists_is_copied_as_it_was() {
    let f = Fixture::new();
    f.mkdir("/a");
    f.mkdir("/a/b");
    for file in ["/a/changed", "/a/b/deleted", "/a/moved"] {
        f.put(file, "old");
    }
    f.pass(1);
    let time = f.drive.now();
    let then = f.tree();
    f.put("/a/changed", "new");
    f.put("/a/new", "new");
    f.mv("/a/moved", "/moved");
    f.rm("/a/b");
    let present = f.tree();
    f.restore("/a", RestorePoint::At(time), Some("/copy")).expect("the folder is copied");
    let (copy, rest): (BTreeMap<_, _>, BTreeMap<_, _>) =
        f.tree().into_iter().partition(|(path, _)| path.starts_with("/copy"));
    let expected = then.into_iter().map(|(path, content)| (path.replacen("/a", "/copy", 1), content));
    assert_eq!((copy, rest), (expected.collect(), present));
}

#[test]
fn a_restore_keeps_a_newer_file_whose_name_was_free_at_that_time() {
    let f = Fixture::new();
    f.mkdir("/a");
    f.mkdir("/a/archive");
    f.put("/a/doc", "old");
    f.mv("/a/doc", "/a/archive/doc");
    f.pass(1);
    let time = f.drive.now();
    let then = f.tree();
    f.mv("/a/archive/doc", "/a/doc");
    f.put("/a/doc", "newer");
    f.restore("/a", RestorePoint::At(time), None).expect("the folder is restored");
    assert_eq!(f.tree()["/a/doc"].as_deref(), Some("newer"));
    assert_eq!(kind(f.restore("/a/doc", RestorePoint::At(time), None)), ErrorKind::NotFound);
    assert_eq!(f.tree_at(time), then);
    let versions = f.drive.history().versions(&path("/a/doc")).expect("the path has versions");
    assert_eq!(versions.len(), 2, "the old content is listed once");
}

#[test]
fn a_file_created_after_its_folder_was_moved_never_had_the_old_path() {
    let f = Fixture::new();
    f.mkdir("/a");
    f.put("/a/before", "text");
    f.mv("/a", "/b");
    f.put("/b/after", "text");
    let count = |at| f.drive.history().versions(&path(at)).map(|all| all.len()).map_err(|error| error.kind());
    assert_eq!(count("/a/after"), Err(ErrorKind::NotFound));
    assert_eq!((count("/a/before"), count("/b/after")), (Ok(1), Ok(1)));
    f.mv("/b", "/a");
    assert_eq!(count("/a/after"), Ok(1));
}
