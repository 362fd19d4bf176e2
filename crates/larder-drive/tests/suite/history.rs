//! Tests that deleted and moved nodes are found by their former path, and that a folder is restored with what
//! was deleted with it.

mod clock;
mod large;
mod many;
mod past;
mod purged;
mod random;
mod selected;
mod times;

use larder_core::{DrivePath, Error, ErrorKind, Name, NodeId, OpId, Result, Timestamp};
use larder_drive::{
    Actor, Clock, Door, Drive, DriveParts, DriveSettings, RestorePoint, Restored, WriteTarget,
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
        let catalog = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens");
        let catalog = Arc::new(catalog);
        let parts = DriveParts {
            chunks: Arc::new(MemoryChunks::default()),
            catalog: catalog.clone(),
            clock: clock.clone(),
            random: |bytes| bytes.fill(7),
        };
        let drive = Drive::open(parts, DriveSettings::default()).expect("drive opens");
        Fixture { drive, catalog, clock, actor: Actor::new(Door::Dav, 0, 0, "ann") }
    }

    fn place(&self, text: &str) -> (NodeId, Name) {
        let path = path(text);
        let (parent, name) = path.split().expect("the path is not the root");
        (self.drive.resolve(&parent).expect("folder exists").id, name.clone())
    }

    fn pass(&self, seconds: i64) {
        self.clock.advance(seconds * SECOND);
    }

    fn mkdir(&self, text: &str) -> NodeId {
        self.pass(1);
        let (parent, name) = self.place(text);
        self.drive.make_folder(&self.actor, parent, name, 0o755).expect("folder was created").id
    }

    fn put(&self, text: &str, bytes: &str) {
        self.pass(1);
        let (parent, name) = self.place(text);
        let mut upload = self.drive.upload();
        upload.write(bytes.as_bytes()).expect("the file is stored");
        let target = WriteTarget { parent, name, expect: Vec::new(), mtime: None, mode: 0o644 };
        upload.finish(&self.actor, target).expect("the content is stored");
    }

    fn unlink(&self, text: &str, what: Unlink) {
        let (parent, name) = self.place(text);
        self.drive.remove(&self.actor, parent, &name, what).expect("the name is removed");
    }

    /// Deletes like rm(1) with -r: members first, one by one.
    fn rm(&self, text: &str) {
        self.clock.advance(SECOND / 10);
        let node = self.drive.resolve(&path(text)).expect("path exists");
        if !node.is_folder() {
            return self.unlink(text, Unlink::File);
        }
        for entry in self.drive.tree().list(node.id, None, usize::MAX).expect("the folder is listed") {
            self.rm(&format!("{text}/{}", entry.name));
        }
        self.unlink(text, Unlink::EmptyFolder);
    }

    fn mv(&self, from: &str, to: &str) {
        self.pass(1);
        let from = self.place(from);
        let to = self.place(to);
        self.drive.rename(&self.actor, from, to).expect("the file is renamed");
    }

    fn restore(&self, text: &str, which: RestorePoint, to: Option<&str>) -> Result<Restored> {
        self.pass(1);
        self.drive.history().restore(&self.actor, &path(text), which, to.map(path).as_ref())
    }

    /// Returns every path with its content; `None` for folders.
    fn tree(&self) -> BTreeMap<String, Option<String>> {
        let mut found = BTreeMap::new();
        let mut folders = vec![(NodeId::ROOT, String::new())];
        while let Some((folder, at)) = folders.pop() {
            for entry in self.drive.tree().list(folder, None, usize::MAX).expect("the folder is listed") {
                let at = format!("{at}/{}", entry.name);
                let content = entry.node.is_file().then(|| {
                    let reader = self.drive.reader(&entry.node).expect("node is a file");
                    String::from_utf8(reader.read(0, usize::MAX).expect("the file is read").to_vec())
                        .expect("content is text")
                });
                if entry.node.is_folder() {
                    folders.push((entry.node.id, at.clone()));
                    let nlink = 2 + self.subfolders(entry.node.id);
                    assert_eq!(entry.node.nlink, nlink, "{at}");
                }
                found.insert(at, content);
            }
        }
        found
    }

    fn subfolders(&self, folder: NodeId) -> u32 {
        let listed = self.drive.tree().list(folder, None, usize::MAX).expect("the folder is listed");
        u32::try_from(listed.iter().filter(|entry| entry.node.is_folder()).count())
            .expect("count fits in 32 bits")
    }

    /// Returns the names that were deleted from a folder, read in pages of two.
    fn deleted(&self, text: &str) -> Vec<String> {
        let mut names = Vec::new();
        let mut after = None;
        loop {
            let page =
                self.drive.history().deleted_in(&path(text), after.as_ref(), 2).expect("folder is readable");
            names.extend(page.entries.iter().map(|entry| entry.gone.name.to_string()));
            match page.next {
                Some(next) => after = Some(next),
                None => return names,
            }
        }
    }
}

fn kind(outcome: Result<Restored>) -> ErrorKind {
    outcome.as_ref().map_err(Error::kind).expect_err("the call is refused")
}

#[test]
fn a_folder_is_restored_with_what_was_deleted_with_it() {
    let f = Fixture::new();
    f.mkdir("/g");
    f.mkdir("/g/h");
    f.mkdir("/g/h/deep");
    for file in ["/g/a", "/g/old", "/g/h/a0", "/g/h/a1", "/g/h/old", "/g/h/deep/x"] {
        f.put(file, file);
    }
    f.unlink("/g/old", Unlink::File);
    f.unlink("/g/h/old", Unlink::File);
    f.pass(7 * 24 * 3600);
    let before = f.tree();
    f.rm("/g");
    assert!(f.tree().is_empty());
    assert_eq!(f.deleted("/"), ["g"]);
    assert_eq!(f.deleted("/g"), ["a", "h", "old"]);
    f.pass(24 * 3600);
    let restored = f.restore("/g", RestorePoint::Latest, None).expect("the path is restored");
    assert_eq!(f.tree(), before, "nodes deleted a week before are not restored");
    assert_eq!((restored.members, restored.left), (6, 2));
    assert_eq!(f.deleted("/g"), ["old"]);
    assert_eq!(f.deleted("/g/h"), ["old"]);
}

#[test]
fn a_folder_removed_in_one_step_is_restored_whole() {
    let f = Fixture::new();
    f.mkdir("/g");
    f.mkdir("/g/h");
    f.put("/g/h/a", "one");
    f.put("/g/gone", "gone");
    f.unlink("/g/gone", Unlink::File);
    let before = f.tree();
    f.unlink("/g", Unlink::Tree);
    f.restore("/g", RestorePoint::Latest, None).expect("the path is restored");
    assert_eq!(f.tree(), before);
}

#[test]
fn a_deleted_folder_is_found_under_a_reused_name() {
    let f = Fixture::new();
    f.mkdir("/d");
    f.put("/d/a", "one");
    f.rm("/d");
    f.mkdir("/d");
    let versions = f.drive.history().versions(&path("/d/a")).expect("path has versions");
    assert_eq!(versions.len(), 1);
    assert!(versions[0].deleted);
    // The old folder is never merged with the new one. It may be restored beside it, and its file into the
    // new one.
    assert_eq!(kind(f.restore("/d", RestorePoint::Version(1), None)), ErrorKind::Exists);
    f.restore("/d", RestorePoint::Version(1), Some("/d.old")).expect("restored to another path");
    assert_eq!(f.tree().keys().collect::<Vec<_>>(), ["/d", "/d.old", "/d.old/a"]);
    f.rm("/d.old");
    f.restore("/d/a", RestorePoint::Latest, None).expect("restored into the new folder");
    assert_eq!(f.tree()["/d/a"].as_deref(), Some("one"));
    f.put("/d/a", "two");
    f.restore("/d/a", RestorePoint::Version(1), None).expect("restored in place");
    assert_eq!(f.tree()["/d/a"].as_deref(), Some("one"));
    assert_eq!(kind(f.restore("/d/a", RestorePoint::Version(1), Some("/d"))), ErrorKind::Exists);
    f.restore("/d/a", RestorePoint::Version(2), Some("/copy")).expect("restored as a new file");
    assert_eq!(f.tree()["/copy"].as_deref(), Some("two"));
    assert_eq!(f.tree()["/d/a"].as_deref(), Some("one"));
}

#[test]
fn a_moved_folder_is_found_by_its_old_path() {
    let f = Fixture::new();
    f.mkdir("/e");
    f.put("/e/a", "one");
    f.put("/e/a", "two");
    f.mv("/e", "/e2");
    f.put("/e2/a", "three");
    let versions = f.drive.history().versions(&path("/e/a")).expect("path has versions");
    let now_at = |version| f.drive.history().moved_to(version, &path("/e/a")).map(|at| at.to_string());
    let seen: Vec<(u64, bool, Option<String>)> =
        versions.iter().map(|v| (v.node.size_bytes(), v.deleted, now_at(v))).collect();
    let at = Some("/e2/a".to_string());
    assert_eq!(seen, [(3, false, at.clone()), (3, false, at)], "only the contents before the move");
    let there = f.drive.history().versions(&path("/e2/a")).expect("path has versions");
    assert_eq!(
        there.iter().map(|v| v.node.size_bytes()).collect::<Vec<_>>(),
        [3, 5],
        "only the contents since the move"
    );
    assert_eq!(kind(f.restore("/e/a", RestorePoint::Latest, None)), ErrorKind::NotFound);
    assert_eq!(kind(f.restore("/e", RestorePoint::Latest, None)), ErrorKind::Exists);
    f.restore("/e/a", RestorePoint::Version(1), Some("/back")).expect("restored as a copy");
    assert_eq!(f.tree()["/back"].as_deref(), Some("one"));
    assert_eq!(f.tree()["/e2/a"].as_deref(), Some("three"));
    f.rm("/e2");
    f.restore("/e", RestorePoint::Latest, None).expect("restored after its deletion");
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
    f.pass(1);
    let then = f.drive.now();
    let before = f.tree();
    f.put("/w/changed", "two");
    f.rm("/w/sub");
    f.put("/w/new", "new");
    f.pass(3600);
    f.restore("/w", RestorePoint::At(then), None).expect("restored to that time");
    let mut expected = before.clone();
    expected.insert("/w/new".into(), Some("new".into()));
    assert_eq!(f.tree(), expected, "newer files stay");
    f.rm("/w");
    f.restore("/w", RestorePoint::At(then), None).expect("restored to a time before its deletion");
    assert_eq!(f.tree(), before);
    assert_eq!(kind(f.restore("/w", RestorePoint::At(Timestamp(0)), None)), ErrorKind::NotFound);
}

#[test]
fn a_restore_with_an_idempotency_key_is_made_once() {
    let f = Fixture::new();
    let actor = |key| Actor { op_id: Some(OpId(key)), ..f.actor.clone() };
    f.put("/a", "right");
    f.put("/a", "wrong");
    for _ in 0..2 {
        f.pass(1);
        let restored = f.drive.history().restore(&actor(1), &path("/a"), RestorePoint::Latest, None);
        assert_eq!(restored.expect("the file is restored").path, path("/a"));
        assert_eq!(f.tree()["/a"].as_deref(), Some("right"));
    }
    let file = f.drive.resolve(&path("/a")).expect("path exists").id;
    f.rm("/a");
    let gone = f.drive.history().deletion_of(file).expect("it is deleted");
    let undelete = || f.drive.history().undelete(&actor(2), &gone, None).expect("the file is restored");
    assert_eq!(undelete(), undelete());
}

#[test]
fn the_last_deletion_of_a_node_is_found_among_others() {
    let f = Fixture::new();
    let mut nodes = Vec::new();
    for _ in 0..3 {
        f.put("/a", "content");
        nodes.push(f.drive.resolve(&path("/a")).expect("path exists").id);
        f.rm("/a");
    }
    let gone = f.drive.history().deletion_of(nodes[1]).expect("it is deleted");
    f.drive.history().undelete(&f.actor, &gone, None).expect("the file is restored");
    f.rm("/a");
    for node in nodes {
        let gone = f.drive.history().deletion_of(node).expect("it is deleted");
        let now = f.drive.node(node).expect("it is in the history");
        assert_eq!((gone.node, gone.at), (node, now.ctime));
    }
}

#[test]
fn deletions_of_all_folders_are_listed_and_purged_together() {
    let f = Fixture::new();
    for folder in ["/a", "/b"] {
        f.mkdir(folder);
    }
    for file in ["/a/one", "/two", "/b/inside"] {
        f.put(file, "content");
    }
    let two = f.drive.resolve(&path("/two")).expect("path exists").id;
    assert_eq!(f.drive.history().deletion_of(two).expect_err("it exists").kind(), ErrorKind::NotFound);
    for deleted in ["/a/one", "/two", "/b"] {
        f.rm(deleted);
    }
    let listed = || {
        let mut names = Vec::new();
        let mut after = None;
        loop {
            let page = f.drive.history().all_deleted(after.as_ref(), 1).expect("the history is readable");
            names.extend(page.entries.iter().map(|entry| entry.gone.name.to_string()));
            match page.next {
                Some(next) => after = Some(next),
                None => return names,
            }
        }
    };
    assert_eq!(listed(), ["b", "two", "one"], "what was in a deleted folder is not listed beside it");
    let gone = f.drive.history().deletion_of(two).expect("it is deleted");
    f.drive.history().undelete(&f.actor, &gone, None).expect("the file is restored");
    assert_eq!(listed(), ["b", "one"]);
    assert!(f.drive.history().purge_all_deleted(&f.actor, None).expect("the history is changed").is_some());
    assert!(f.catalog.all_deleted(None, 1).expect("the history is readable").is_empty());
    assert_eq!(f.tree().len(), 2, "what exists stays");
}
