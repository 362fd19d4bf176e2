//! Tests that deleted and moved nodes can be found by their former path, and that restoring a
//! folder also restores the entries deleted along with it.

mod bulk;
mod clock;
mod frequent_saves;
mod large;
mod losses;
mod model;
mod past;
mod point_in_time;
mod properties;
mod purged;
mod saves;
mod thinning;
mod undo;
mod view;

use larder_core::{DrivePath, Error, ErrorKind, Name, NodeId, OpId, Result, Timestamp};
use larder_drive::{
    Actor, Clock, Drive, DriveDeps, DriveSettings, Frontend, RestorePoint, Restored, WriteTarget,
};
use larder_store::KvCatalog;
use larder_store::catalog::{CatalogHistory, Unlink};
use larder_store::memory::{MemoryChunks, MemoryKv};
use std::collections::BTreeMap;
use std::sync::Arc;

const SECOND: i64 = 1_000_000_000;

struct Fixture {
    drive: Arc<Drive>,
    catalog: Arc<KvCatalog>,
    clock: Clock,
    actor: Actor,
}

fn path(text: &str) -> DrivePath {
    DrivePath::parse(text).expect("the path is valid")
}

impl Fixture {
    fn new() -> Self {
        let clock = Clock::manual(Timestamp(0));
        let catalog =
            KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens");
        let catalog = Arc::new(catalog);
        let deps = DriveDeps {
            chunks: Arc::new(MemoryChunks::default()),
            catalog: catalog.clone(),
            clock: clock.clone(),
            random: |bytes| bytes.fill(7),
        };
        let drive = Drive::open(deps, DriveSettings::default()).expect("drive opens");
        Fixture {
            drive,
            catalog,
            clock,
            actor: Actor::new(Frontend::Dav, 0, 0, "ann"),
        }
    }

    fn location(&self, text: &str) -> (NodeId, Name) {
        let path = path(text);
        let (parent, name) = path.split().expect("the path is not the root");
        (
            self.drive.resolve(&parent).expect("folder exists").id,
            name.clone(),
        )
    }

    fn advance_secs(&self, seconds: i64) {
        self.clock.advance(seconds * SECOND);
    }

    fn mkdir(&self, text: &str) -> NodeId {
        self.advance_secs(1);
        let (parent, name) = self.location(text);
        self.drive
            .make_folder(&self.actor, parent, name, 0o755)
            .expect("folder was created")
            .id
    }

    fn put(&self, text: &str, bytes: &str) {
        self.advance_secs(1);
        let (parent, name) = self.location(text);
        let mut upload = self.drive.upload();
        upload.write(bytes.as_bytes()).expect("the file is stored");
        let target = WriteTarget {
            parent,
            name,
            expect: Vec::new(),
            mtime: None,
            mode: 0o644,
        };
        upload
            .finish(&self.actor, target)
            .expect("the content is stored");
    }

    fn unlink(&self, text: &str, mode: Unlink) {
        let (parent, name) = self.location(text);
        self.drive
            .remove(&self.actor, parent, &name, mode)
            .expect("the name is removed");
    }

    /// Deletes like `rm -r`: children first, one by one.
    fn rm(&self, text: &str) {
        self.clock.advance(SECOND / 10);
        let node = self.drive.resolve(&path(text)).expect("path exists");
        if !node.is_folder() {
            return self.unlink(text, Unlink::File);
        }
        for entry in self
            .drive
            .tree()
            .list(node.id, None, usize::MAX)
            .expect("the folder is listed")
        {
            self.rm(&format!("{text}/{}", entry.name));
        }
        self.unlink(text, Unlink::EmptyFolder);
    }

    fn mv(&self, from: &str, to: &str) {
        self.advance_secs(1);
        let from = self.location(from);
        let to = self.location(to);
        self.drive
            .rename(&self.actor, from, to)
            .expect("the file is renamed");
    }

    fn restore(&self, text: &str, point: RestorePoint, to: Option<&str>) -> Result<Restored> {
        self.advance_secs(1);
        self.drive
            .history()
            .restore(&self.actor, &path(text), point, to.map(path).as_ref())
    }

    /// Returns every path with its content; `None` for folders.
    fn tree(&self) -> BTreeMap<String, Option<String>> {
        let mut found = BTreeMap::new();
        let mut folders = vec![(NodeId::ROOT, String::new())];
        while let Some((folder, entry_path)) = folders.pop() {
            for entry in self
                .drive
                .tree()
                .list(folder, None, usize::MAX)
                .expect("the folder is listed")
            {
                let entry_path = format!("{entry_path}/{}", entry.name);
                let content = entry.node.is_file().then(|| {
                    let reader = self.drive.reader(&entry.node).expect("node is a file");
                    String::from_utf8(
                        reader
                            .read(0, usize::MAX)
                            .expect("the file is read")
                            .to_vec(),
                    )
                    .expect("content is text")
                });
                if entry.node.is_folder() {
                    folders.push((entry.node.id, entry_path.clone()));
                    let nlink = 2 + self.subfolders(entry.node.id);
                    assert_eq!(entry.node.nlink, nlink, "{entry_path}");
                }
                found.insert(entry_path, content);
            }
        }
        found
    }

    fn subfolders(&self, folder: NodeId) -> u32 {
        let listed = self
            .drive
            .tree()
            .list(folder, None, usize::MAX)
            .expect("the folder is listed");
        u32::try_from(listed.iter().filter(|entry| entry.node.is_folder()).count())
            .expect("count fits in 32 bits")
    }

    /// Returns the names that were deleted from a folder, read in pages of two.
    fn deleted(&self, text: &str) -> Vec<String> {
        let mut names = Vec::new();
        let mut after = None;
        loop {
            let page = self
                .drive
                .history()
                .deleted_in(&path(text), after.as_ref(), 2)
                .expect("folder is readable");
            names.extend(
                page.entries
                    .iter()
                    .map(|entry| entry.deletion.name.to_string()),
            );
            match page.next {
                Some(next) => after = Some(next),
                None => return names,
            }
        }
    }
}

fn error_kind(outcome: Result<Restored>) -> ErrorKind {
    outcome
        .as_ref()
        .map_err(Error::kind)
        .expect_err("the call is rejected")
}

#[test]
fn restores_a_folder_with_the_entries_deleted_alongside_it() {
    let f = Fixture::new();
    f.mkdir("/g");
    f.mkdir("/g/h");
    f.mkdir("/g/h/deep");
    for file in [
        "/g/a",
        "/g/old",
        "/g/h/a0",
        "/g/h/a1",
        "/g/h/old",
        "/g/h/deep/x",
    ] {
        f.put(file, file);
    }
    f.unlink("/g/old", Unlink::File);
    f.unlink("/g/h/old", Unlink::File);
    f.advance_secs(7 * 24 * 3600);
    let before = f.tree();
    f.rm("/g");
    assert!(f.tree().is_empty());
    assert_eq!(f.deleted("/"), ["g"]);
    assert_eq!(f.deleted("/g"), ["a", "h", "old"]);
    f.advance_secs(24 * 3600);
    let restored = f
        .restore("/g", RestorePoint::Latest, None)
        .expect("the path is restored");
    assert_eq!(
        f.tree(),
        before,
        "nodes deleted a week before are not restored"
    );
    assert_eq!((restored.recreated, restored.skipped), (7, 2));
    assert_eq!(f.deleted("/g"), ["old"]);
    assert_eq!(f.deleted("/g/h"), ["old"]);
}

#[test]
fn restores_an_atomically_deleted_folder() {
    let f = Fixture::new();
    f.mkdir("/g");
    f.mkdir("/g/h");
    f.put("/g/h/a", "one");
    f.put("/g/gone", "gone");
    f.unlink("/g/gone", Unlink::File);
    let before = f.tree();
    f.unlink("/g", Unlink::Tree);
    f.restore("/g", RestorePoint::Latest, None)
        .expect("the path is restored");
    assert_eq!(f.tree(), before);
}

#[test]
fn a_deleted_folder_is_found_under_a_reused_name() {
    let f = Fixture::new();
    f.mkdir("/d");
    f.put("/d/a", "one");
    f.rm("/d");
    f.mkdir("/d");
    let versions = f
        .drive
        .history()
        .versions(&path("/d/a"))
        .expect("path has versions");
    assert_eq!(versions.len(), 1);
    assert!(versions[0].deleted);
    // The old folder is never merged with the new one. It can be restored next to the new folder,
    // and its file can be restored into the new folder.
    assert_eq!(
        error_kind(f.restore("/d", RestorePoint::Version(1), None)),
        ErrorKind::Exists
    );
    f.restore("/d", RestorePoint::Version(1), Some("/d.old"))
        .expect("restored to another path");
    assert_eq!(
        f.tree().keys().collect::<Vec<_>>(),
        ["/d", "/d.old", "/d.old/a"]
    );
    f.rm("/d.old");
    f.restore("/d/a", RestorePoint::Latest, None)
        .expect("restored into the new folder");
    assert_eq!(f.tree()["/d/a"].as_deref(), Some("one"));
    f.put("/d/a", "two");
    f.restore("/d/a", RestorePoint::Version(1), None)
        .expect("restored in place");
    assert_eq!(f.tree()["/d/a"].as_deref(), Some("one"));
    assert_eq!(
        error_kind(f.restore("/d/a", RestorePoint::Version(1), Some("/d"))),
        ErrorKind::Exists
    );
    f.restore("/d/a", RestorePoint::Version(2), Some("/copy"))
        .expect("restored as a new file");
    assert_eq!(f.tree()["/copy"].as_deref(), Some("two"));
    assert_eq!(f.tree()["/d/a"].as_deref(), Some("one"));
}

#[test]
fn a_folder_returns_itself_into_a_parent_that_was_created_again() {
    let f = Fixture::new();
    f.mkdir("/d");
    let shared = f.mkdir("/d/shared");
    f.put("/d/shared/a", "one");
    f.unlink("/d", Unlink::Tree);
    f.mkdir("/d");

    let restored = f.restore("/d/shared", RestorePoint::Latest, None);
    assert_eq!(restored.expect("the folder is restored").node.id, shared);
    assert_eq!(f.tree()["/d/shared/a"].as_deref(), Some("one"));
}

#[test]
fn a_rollback_puts_no_files_into_another_folder_that_has_a_link() {
    let f = Fixture::new();
    let same = f.mkdir("/same");
    f.mkdir("/trip");
    f.put("/same/a", "shared");
    f.put("/trip/passport", "private");
    f.advance_secs(1);
    let then = RestorePoint::At(f.drive.now());
    f.rm("/same/a");
    f.rm("/trip");
    let other = f.mkdir("/trip");

    f.advance_secs(1);
    let has_link = |folder| Ok([same, other].contains(&folder));
    let history = f.drive.history().with_links(&has_link);
    let restored = history.restore(&f.actor, &path("/"), then, None);
    let problems = restored.expect("the rest is restored").problems.listed;
    let paths = problems.iter().map(|problem| problem.path.to_string());
    assert_eq!(Vec::from_iter(paths), ["/trip"]);
    assert_eq!(
        f.tree().keys().collect::<Vec<_>>(),
        ["/same", "/same/a", "/trip"]
    );
}

#[test]
fn a_moved_folder_is_found_by_its_old_path() {
    let f = Fixture::new();
    f.mkdir("/e");
    f.put("/e/a", "one");
    f.put("/e/a", "two");
    f.mv("/e", "/e2");
    f.put("/e2/a", "three");
    let versions = f
        .drive
        .history()
        .versions(&path("/e/a"))
        .expect("path has versions");
    let current_path = |version| {
        f.drive
            .history()
            .moved_to(version, &path("/e/a"))
            .map(|new_path| new_path.to_string())
    };
    let summaries: Vec<(u64, bool, Option<String>)> = versions
        .iter()
        .map(|v| (v.node.size_bytes(), v.deleted, current_path(v)))
        .collect();
    let new_path = Some("/e2/a".to_string());
    assert_eq!(
        summaries,
        [(3, false, new_path.clone()), (3, false, new_path)],
        "only the contents before the move"
    );
    let versions_at_new_path = f
        .drive
        .history()
        .versions(&path("/e2/a"))
        .expect("path has versions");
    assert_eq!(
        versions_at_new_path
            .iter()
            .map(|v| v.node.size_bytes())
            .collect::<Vec<_>>(),
        [3, 5],
        "only the contents since the move"
    );
    assert_eq!(
        error_kind(f.restore("/e/a", RestorePoint::Latest, None)),
        ErrorKind::NotFound
    );
    assert_eq!(
        error_kind(f.restore("/e", RestorePoint::Latest, None)),
        ErrorKind::Exists
    );
    f.restore("/e/a", RestorePoint::Version(1), Some("/back"))
        .expect("restored as a copy");
    assert_eq!(f.tree()["/back"].as_deref(), Some("one"));
    assert_eq!(f.tree()["/e2/a"].as_deref(), Some("three"));
    f.rm("/e2");
    f.restore("/e", RestorePoint::Latest, None)
        .expect("restored after its deletion");
    assert_eq!(f.tree()["/e/a"].as_deref(), Some("three"));
}

#[test]
fn a_folder_is_restored_to_a_point_in_time() {
    let f = Fixture::new();
    f.mkdir("/w");
    f.mkdir("/w/sub");
    f.put("/w/same", "same");
    f.put("/w/changed", "one");
    f.put("/w/sub/gone", "gone");
    f.advance_secs(1);
    let then = f.drive.now();
    let before = f.tree();
    f.put("/w/changed", "two");
    f.rm("/w/sub");
    f.put("/w/new", "new");
    f.advance_secs(3600);
    f.restore("/w", RestorePoint::At(then), None)
        .expect("restored to that time");
    let mut expected = before.clone();
    expected.insert("/w/new".into(), Some("new".into()));
    assert_eq!(f.tree(), expected, "newer files stay");
    f.rm("/w");
    f.restore("/w", RestorePoint::At(then), None)
        .expect("restored to a time before its deletion");
    assert_eq!(f.tree(), before);
    assert_eq!(
        error_kind(f.restore("/w", RestorePoint::At(Timestamp(0)), None)),
        ErrorKind::NotFound
    );
}

#[test]
fn restore_with_an_idempotency_key_applies_once() {
    let f = Fixture::new();
    let actor = |key| Actor {
        op_id: Some(OpId(key)),
        ..f.actor.clone()
    };
    f.put("/a", "right");
    f.put("/a", "wrong");
    for _ in 0..2 {
        f.advance_secs(1);
        let restored =
            f.drive
                .history()
                .restore(&actor(1), &path("/a"), RestorePoint::Latest, None);
        assert_eq!(restored.expect("the file is restored").path, path("/a"));
        assert_eq!(f.tree()["/a"].as_deref(), Some("right"));
    }
    let file = f.drive.resolve(&path("/a")).expect("path exists").id;
    f.rm("/a");
    let deletion = f
        .drive
        .history()
        .find_deletion(file)
        .expect("it is deleted");
    let undelete = || {
        f.drive
            .history()
            .undelete(&actor(2), &deletion, None)
            .expect("the file is restored")
    };
    let (first, second) = (undelete(), undelete());
    assert_eq!(
        (first.node, first.recreated, second.recreated),
        (second.node, 1, 0)
    );
}

#[test]
fn finds_the_deletion_of_a_node_whose_name_was_reused() {
    let f = Fixture::new();
    let mut nodes = Vec::new();
    for _ in 0..3 {
        f.put("/a", "content");
        nodes.push(f.drive.resolve(&path("/a")).expect("path exists").id);
        f.rm("/a");
    }
    let deletion = f
        .drive
        .history()
        .find_deletion(nodes[1])
        .expect("it is deleted");
    f.drive
        .history()
        .undelete(&f.actor, &deletion, None)
        .expect("the file is restored");
    f.rm("/a");
    for node in nodes {
        let deletion = f
            .drive
            .history()
            .find_deletion(node)
            .expect("it is deleted");
        let deleted_node = f.drive.node(node).expect("it is in the history");
        assert_eq!((deletion.node, deletion.at), (node, deleted_node.ctime));
    }
}

#[test]
fn lists_and_purges_deletions_across_folders() {
    let f = Fixture::new();
    for folder in ["/a", "/b"] {
        f.mkdir(folder);
    }
    for file in ["/a/one", "/two", "/b/inside"] {
        f.put(file, "content");
    }
    let two = f.drive.resolve(&path("/two")).expect("path exists").id;
    assert_eq!(
        f.drive
            .history()
            .find_deletion(two)
            .expect_err("it exists")
            .kind(),
        ErrorKind::NotFound
    );
    for deleted in ["/a/one", "/two", "/b"] {
        f.rm(deleted);
    }
    let listed = || {
        let mut names = Vec::new();
        let mut after = None;
        loop {
            let page = f
                .drive
                .history()
                .all_deleted(after.as_ref(), 1)
                .expect("the history is readable");
            names.extend(
                page.entries
                    .iter()
                    .map(|entry| entry.deletion.name.to_string()),
            );
            match page.next {
                Some(next) => after = Some(next),
                None => return names,
            }
        }
    };
    assert_eq!(
        listed(),
        ["b", "two", "one"],
        "the contents of a deleted folder are not listed separately"
    );
    let deletion = f.drive.history().find_deletion(two).expect("it is deleted");
    f.drive
        .history()
        .undelete(&f.actor, &deletion, None)
        .expect("the file is restored");
    assert_eq!(listed(), ["b", "one"]);
    assert!(
        f.drive
            .history()
            .purge_all_deleted(&f.actor, None)
            .expect("the history is changed")
            .is_some()
    );
    assert!(
        f.catalog
            .all_deleted(None, 1)
            .expect("the history is readable")
            .is_empty()
    );
    assert_eq!(f.tree().len(), 2, "live files are kept");
}
