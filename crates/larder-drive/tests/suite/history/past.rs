//! Tests viewing folders as of a past time, and listing when changes happened.

use super::{Fixture, SECOND, error_kind, path};
use larder_core::{DrivePath, ErrorKind, Timestamp};
use larder_drive::{Actor, Frontend, RestorePoint};
use std::collections::BTreeMap;

impl Fixture {
    /// Returns every path that existed at `time`, with its content (`None` for folders). Lists
    /// folders in pages of two entries.
    pub(super) fn tree_at(&self, time: Timestamp) -> BTreeMap<String, Option<String>> {
        let mut found = BTreeMap::new();
        let mut folders = vec![DrivePath::default()];
        while let Some(at) = folders.pop() {
            let folder = self
                .drive
                .history()
                .folder_at(&at, time)
                .expect("the folder was there");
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
                        let bytes = reader
                            .read(0, usize::MAX)
                            .expect("the file is read")
                            .to_vec();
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

    /// Makes subsequent changes as `user` on `device`.
    pub(super) fn as_user(&mut self, user: &str, device: &str) {
        let device = Some(device.to_owned());
        self.actor = Actor {
            device,
            ..Actor::new(Frontend::Dav, 0, 0, user)
        };
    }
}

/// Formats an author as `user (device)`.
fn format_author(author: larder_store::catalog::Author) -> String {
    format!(
        "{} ({})",
        author.user.unwrap_or_default(),
        author.device.unwrap_or_default()
    )
}

#[test]
fn moments_report_authors_and_change_counts() {
    let mut f = Fixture::new();
    f.as_user("ann", "laptop");
    f.mkdir("/a");
    f.put("/a/x", "1");
    f.advance_secs(3600);
    f.put("/b", "elsewhere");
    f.as_user("ben", "phone");
    f.put("/a/x", "2");
    f.mv("/a/x", "/a/y");
    f.advance_secs(3600);
    f.rm("/a/y");
    let moments_of = |at: &str, since: i64| {
        let folder = f.drive.resolve(&path(at)).expect("the folder exists").id;
        let moments = f
            .drive
            .history()
            .moments(folder, Timestamp(since), Timestamp(i64::MAX));
        let moments = moments.expect("the history is readable").into_iter();
        moments
            .map(|moment| (format_author(moment.author), moment.changes))
            .collect::<Vec<_>>()
    };
    let [ann, ben] = ["ann (laptop)", "ben (phone)"].map(str::to_owned);
    // The rename counts as two changes: one name is removed and another is added.
    assert_eq!(
        moments_of("/a", 0),
        [(ben.clone(), 1), (ben.clone(), 3), (ann.clone(), 1)]
    );
    assert_eq!(
        moments_of("/", 3600 * SECOND),
        [(ben.clone(), 1), (ben, 3), (ann, 1)]
    );
}

#[test]
fn records_the_authors_of_versions_and_deletions() {
    let mut f = Fixture::new();
    for (user, text) in [("ann", "1"), ("ben", "2"), ("ann", "3")] {
        f.as_user(user, "laptop");
        f.put("/x", text);
    }
    f.as_user("cleo", "phone");
    f.advance_secs(1);
    f.rm("/x");
    let author = |at| {
        format_author(
            f.drive
                .history()
                .author_at(at)
                .expect("the authors are readable"),
        )
    };
    let versions = f
        .drive
        .history()
        .versions(&path("/x"))
        .expect("there are versions");
    let authors: Vec<String> = versions
        .iter()
        .map(|version| author(version.since))
        .collect();
    assert_eq!(authors, ["ann (laptop)", "ben (laptop)", "ann (laptop)"]);
    assert_eq!(
        author(versions[2].until.expect("the file was deleted")),
        "cleo (phone)"
    );
    f.restore("/x", RestorePoint::Version(2), None)
        .expect("the version is restored");
    let node = f.drive.resolve(&path("/x")).expect("the file exists");
    assert_eq!(
        format_author(
            f.drive
                .history()
                .last_author(&node)
                .expect("the authors are readable")
        ),
        "cleo (phone)"
    );
}

#[test]
fn copies_an_existing_folder_as_of_an_earlier_time() {
    let f = Fixture::new();
    f.mkdir("/a");
    f.mkdir("/a/b");
    for file in ["/a/changed", "/a/b/deleted", "/a/moved"] {
        f.put(file, "old");
    }
    f.advance_secs(1);
    let time = f.drive.now();
    let tree_then = f.tree();
    f.put("/a/changed", "new");
    f.put("/a/new", "new");
    f.mv("/a/moved", "/moved");
    f.rm("/a/b");
    let present = f.tree();
    f.restore("/a", RestorePoint::At(time), Some("/copy"))
        .expect("the folder is copied");
    let (copy, rest): (BTreeMap<_, _>, BTreeMap<_, _>) = f
        .tree()
        .into_iter()
        .partition(|(path, _)| path.starts_with("/copy"));
    let expected = tree_then
        .into_iter()
        .map(|(path, content)| (path.replacen("/a", "/copy", 1), content));
    assert_eq!((copy, rest), (expected.collect(), present));
}

#[test]
fn restore_keeps_a_file_whose_name_was_unused_at_the_restore_point() {
    let f = Fixture::new();
    f.mkdir("/a");
    f.mkdir("/a/archive");
    f.put("/a/doc", "old");
    f.mv("/a/doc", "/a/archive/doc");
    f.advance_secs(1);
    let time = f.drive.now();
    let tree_then = f.tree();
    f.mv("/a/archive/doc", "/a/doc");
    f.put("/a/doc", "newer");
    f.restore("/a", RestorePoint::At(time), None)
        .expect("the folder is restored");
    assert_eq!(f.tree()["/a/doc"].as_deref(), Some("newer"));
    assert_eq!(
        error_kind(f.restore("/a/doc", RestorePoint::At(time), None)),
        ErrorKind::NotFound
    );
    assert_eq!(f.tree_at(time), tree_then);
    let versions = f
        .drive
        .history()
        .versions(&path("/a/doc"))
        .expect("the path has versions");
    assert_eq!(versions.len(), 2, "the old content is listed once");
}

#[test]
fn a_file_created_after_its_folder_was_moved_never_had_the_old_path() {
    let f = Fixture::new();
    f.mkdir("/a");
    f.put("/a/before", "text");
    f.mv("/a", "/b");
    f.put("/b/after", "text");
    let count = |at| {
        f.drive
            .history()
            .versions(&path(at))
            .map(|all| all.len())
            .map_err(|error| error.kind())
    };
    assert_eq!(count("/a/after"), Err(ErrorKind::NotFound));
    assert_eq!((count("/a/before"), count("/b/after")), (Ok(1), Ok(1)));
    f.mv("/b", "/a");
    assert_eq!(count("/a/after"), Ok(1));
}
