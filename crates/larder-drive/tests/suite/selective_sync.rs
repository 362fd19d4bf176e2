//! Tests that no call shows an excluded node, and that no change to visible nodes affects a hidden
//! one.

use larder_core::{DrivePath, ErrorKind, Name, NodeId, Result, Timestamp};
use larder_device_proto::RulesRecord;
use larder_drive::{
    Actor, Clock, CopyDepth, Destination, Drive, DriveDeps, DriveSettings, Frontend, MakeKind,
    Placements, RenameFlags, WriteTarget,
};
use larder_store::catalog::{Replace, Unlink};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{CatalogChange, Durability, KvCatalog, Op};
use larder_testkit::faulty::{Faults, Faulty, StoreCall};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

/// How long a response is delayed, to give a change the chance to overtake it.
const RESPONSE_DELAY: Duration = Duration::from_millis(100);

/// An unfiltered drive, and the same drive as a device sees it.
pub(crate) struct Fixture {
    pub(crate) unfiltered: Arc<Drive>,
    filtered: Arc<Drive>,
    pub(crate) actor: Actor,
    /// Counts catalog reads.
    faults: Faults,
}

pub(crate) fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

/// Creates a drive with the nodes of `tree`, in which folders end in a slash, and filters it by
/// `rules`.
pub(crate) fn fixture(rules: &str, tree: &[&str]) -> Fixture {
    let clock = Clock::manual(Timestamp(0));
    let catalog = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens");
    let chunks = Arc::new(MemoryChunks::default());
    let faults = Faults::default();
    let catalog = Arc::new(Faulty::new(catalog, faults.clone()));
    let deps = DriveDeps {
        chunks,
        catalog,
        clock,
        random: |bytes| bytes.fill(7),
    };
    let unfiltered = Drive::open(deps, DriveSettings::default()).expect("drive opens");
    let record = RulesRecord {
        version: 1,
        text: rules.to_owned(),
        ..RulesRecord::default()
    };
    let filtered = unfiltered.filtered_by(Arc::new(Placements::fixed(record)));
    let fixture = Fixture {
        unfiltered,
        filtered,
        actor: Actor::new(Frontend::Dav, 0, 0, "ann"),
        faults,
    };
    for tree_entry in tree {
        let path = DrivePath::parse(tree_entry).expect("the path is valid");
        let (parent, last) = path.split().expect("the path is not the root");
        let parent = fixture
            .unfiltered
            .resolve(&parent)
            .expect("parent exists")
            .id;
        if tree_entry.ends_with('/') {
            drop(
                fixture
                    .unfiltered
                    .make_folder(&fixture.actor, parent, last.clone(), 0o755)
                    .expect("folder was created"),
            )
        } else {
            fixture
                .put(
                    &fixture.unfiltered,
                    parent,
                    last.clone(),
                    tree_entry.as_bytes(),
                )
                .expect("the content is stored")
        }
    }
    fixture
}

impl Fixture {
    pub(crate) fn put(
        &self,
        drive: &Arc<Drive>,
        parent: NodeId,
        name: Name,
        bytes: &[u8],
    ) -> Result<()> {
        let mut upload = drive.upload();
        upload.write(bytes)?;
        let target = WriteTarget {
            parent,
            name,
            expect: Vec::new(),
            mtime: None,
            mode: 0o644,
        };
        upload.finish(&self.actor, target).map(drop)
    }

    pub(crate) fn id(&self, path: &str) -> NodeId {
        self.unfiltered
            .resolve(&DrivePath::parse(path).expect("the path is valid"))
            .expect(path)
            .id
    }

    /// Returns all paths that `drive` shows.
    pub(crate) fn paths(&self, drive: &Drive) -> Vec<String> {
        let mut paths = Vec::new();
        let mut folders = vec![NodeId::ROOT];
        while let Some(folder) = folders.pop() {
            let mut after = None;
            loop {
                let page = drive
                    .tree()
                    .list(folder, after.as_ref(), 2)
                    .expect("the folder is listed");
                let Some(last) = page.last() else { break };
                after = Some(last.name.clone());
                for entry in page {
                    paths.push(
                        drive
                            .path_of(entry.node.id)
                            .expect("node has a path")
                            .to_string(),
                    );
                    folders.extend(entry.node.is_folder().then_some(entry.node.id));
                }
            }
        }
        paths.sort_unstable();
        paths
    }
}

#[track_caller]
pub(crate) fn assert_rejected<T>(kind: ErrorKind, outcome: Result<T>) {
    assert_eq!(outcome.err().expect("the call is rejected").kind(), kind);
}

const TREE: [&str; 8] = [
    "a/",
    "a/keep/",
    "a/keep/x",
    "a/b.iso",
    "a/c",
    "films/",
    "films/one",
    "note",
];

#[test]
fn excluded_nodes_are_neither_listed_nor_found() {
    let f = fixture("exclude a\npin a/keep\nexclude films\nexclude *.iso", &TREE);
    assert_eq!(
        f.paths(&f.filtered),
        ["/a", "/a/keep", "/a/keep/x", "/note"],
        "folder a leads to a pinned node"
    );
    assert_eq!(
        f.paths(&f.unfiltered).len(),
        TREE.len(),
        "the whole drive shows every node"
    );
    for path in ["films", "films/one", "a/c", "a/b.iso"] {
        assert_rejected(
            ErrorKind::NotFound,
            f.filtered
                .resolve(&DrivePath::parse(path).expect("the path is valid")),
        );
    }
    let mount = f.filtered.mount();
    assert_rejected(
        ErrorKind::NotFound,
        mount.lookup(NodeId::ROOT, &name("films")),
    );
    assert_eq!(mount.lookup_local(NodeId::ROOT, &name("films")), None);
    assert_eq!(
        mount
            .list(f.id("a"), None, 10)
            .expect("the folder is listed")
            .len(),
        1
    );
    // A short page would end a listing, so hidden names must not shorten it.
    assert_eq!(
        mount
            .list(NodeId::ROOT, None, 2)
            .expect("the folder is listed")
            .len(),
        2
    );
}

#[test]
fn invalid_stored_pattern_leaves_other_rules_in_effect() {
    let f = fixture("exclude *\\xE9\nexclude a\nexclude films", &TREE);
    assert_eq!(f.paths(&f.filtered), ["/note"]);
}

#[test]
fn no_change_creates_or_replaces_a_hidden_node() {
    let f = fixture("exclude films\nexclude *.iso", &TREE);
    let root = NodeId::ROOT;
    let actor = &f.actor;
    let before = f.paths(&f.unfiltered);
    let to = |text: &str| (NodeId::ROOT, name(text));
    let mount = f.filtered.mount();
    for text in ["films", "new.iso"] {
        assert_rejected(
            ErrorKind::Denied,
            f.filtered.make_folder(actor, root, name(text), 0o755),
        );
        assert_rejected(
            ErrorKind::Denied,
            f.put(&f.filtered, root, name(text), b"mine"),
        );
        assert_rejected(
            ErrorKind::Denied,
            mount.make(actor, (root, name(text)), MakeKind::Fifo, 0o644),
        );
        assert_rejected(
            ErrorKind::Denied,
            mount.link(actor, f.id("note"), root, name(text)),
        );
        for replace in [Replace::Nothing, Replace::Posix, Replace::Tree] {
            let hidden = || Destination {
                replace,
                ..to(text).into()
            };
            assert_rejected(
                ErrorKind::Denied,
                f.filtered.rename(actor, to("a"), hidden()),
            );
            let source = f.id("note");
            let copy = f
                .filtered
                .copy(actor, source, CopyDepth::Infinity, hidden());
            assert_rejected(ErrorKind::Denied, copy);
        }
        for flags in [RenameFlags::Replace, RenameFlags::NoReplace] {
            assert_rejected(
                ErrorKind::Denied,
                mount.rename(actor, to("note"), to(text), flags),
            );
        }
        let swap = vec![Op::Exchange {
            a: to("note"),
            b: to(text),
        }];
        assert_rejected(
            ErrorKind::Denied,
            f.filtered
                .commit(actor, Vec::new(), swap, Durability::Process),
        );
        let removal = vec![Op::Unlink {
            parent: root,
            name: name(text),
            mode: Unlink::Tree,
        }];
        let removal = f
            .filtered
            .commit(actor, Vec::new(), removal, Durability::Process);
        assert!(removal.is_err(), "{text}");
    }
    assert_eq!(f.paths(&f.unfiltered), before);
}

#[test]
fn a_folder_with_hidden_entries_is_not_removed() {
    let f = fixture("exclude *.iso", &TREE);
    let root = NodeId::ROOT;
    let actor = &f.actor;
    let before = f.paths(&f.unfiltered);
    assert_rejected(
        ErrorKind::NotEmpty,
        f.filtered.remove(actor, root, &name("a"), Unlink::Tree),
    );
    let from = (root, name("films"));
    let to = Destination {
        replace: Replace::Tree,
        ..(root, name("a")).into()
    };
    assert_rejected(ErrorKind::NotEmpty, f.filtered.rename(actor, from, to));
    for (folder, entry) in [("a/keep", "x"), ("a", "c"), ("a", "keep")] {
        let mode = if entry == "keep" {
            Unlink::EmptyFolder
        } else {
            Unlink::File
        };
        f.filtered
            .remove(actor, f.id(folder), &name(entry), mode)
            .expect("visible entry was removed");
    }
    assert_rejected(
        ErrorKind::NotEmpty,
        f.filtered
            .remove(actor, root, &name("a"), Unlink::EmptyFolder),
    );
    assert_eq!(f.paths(&f.unfiltered).len(), before.len() - 3);
    f.filtered
        .remove(actor, root, &name("films"), Unlink::Tree)
        .expect("nothing in it is hidden");
    // Visible files can still be moved into a folder that has hidden entries.
    f.filtered
        .rename(actor, (root, name("note")), (f.id("a"), name("d")))
        .expect("the file is moved");
}

#[test]
fn a_mount_removes_folders_of_excluded_files_only_from_its_own_view() {
    let f = fixture("exclude *.iso", &["a/", "a/b/", "a/b/c.iso"]);
    let before = f.paths(&f.unfiltered);
    let mount = f.filtered.mount();
    let rmdir = |parent, folder| mount.rmdir(&f.actor, f.id(parent), &name(folder));
    let make = |kind| mount.make(&f.actor, (NodeId::ROOT, name("a")), kind, 0o700);

    assert_rejected(ErrorKind::NotEmpty, rmdir("/", "a"));
    rmdir("a", "b").expect("the folder is removed");
    rmdir("/", "a").expect("the folder is removed");
    assert_eq!(f.paths(&f.filtered), [""; 0]);
    assert_eq!(f.paths(&f.unfiltered), before);

    let removed = f.id("a");
    assert_rejected(ErrorKind::Denied, make(MakeKind::File));
    assert_eq!(
        make(MakeKind::Folder).expect("the name is free").mode,
        0o700
    );
    assert_eq!(f.paths(&f.filtered), ["/a"]);
    assert_ne!(f.id("a"), removed, "share links refer to the old node");
    rmdir("/", "a").expect("the folder is removed");

    assert_eq!(reported(&f, "exclude *.iso\npin x", 2), [""; 0]);
    assert_eq!(reported(&f, "exclude *.tmp", 3), ["+a", "+b", "+c.iso"]);
    assert_eq!(f.paths(&f.filtered), before);
}

#[test]
fn trashing_a_folder_leaves_its_excluded_files_and_can_be_undone() {
    let f = fixture("exclude *.iso\nexclude a/keep/x", &TREE);
    let before = [f.paths(&f.filtered), f.paths(&f.unfiltered)];
    let excluded = || ["a/b.iso", "a/keep/x"].map(|path| f.id(path));
    let ids = excluded();
    let mount = f.filtered.mount();
    let at = (NodeId::ROOT, name("a"));

    let entry = mount.trash(&f.actor, at.clone()).expect("it is trashed");
    assert_rejected(ErrorKind::NotFound, mount.lookup(NodeId::ROOT, &name("a")));
    assert_eq!(excluded(), ids);

    mount
        .restore_trashed(&f.actor, &entry, at, false, &mut Vec::new())
        .expect("it is restored");
    assert_eq!([f.paths(&f.filtered), f.paths(&f.unfiltered)], before);
    assert_eq!(excluded(), ids);
}

#[test]
fn replacing_a_folder_keeps_the_excluded_files_of_both_at_their_paths() {
    let tree = ["a/", "a/x.iso", "a/y", "b/", "b/x.iso", "c/", "c/y"];
    let f = fixture("exclude *.iso\nexclude c/y", &tree);
    let excluded = || ["a/x.iso", "b/x.iso", "c/y"].map(|path| f.id(path));
    let ids = excluded();
    let mount = f.filtered.mount();
    let rename = |from, to, flags| {
        let [from, to] = [from, to].map(|folder| (NodeId::ROOT, name(folder)));
        mount.rename(&f.actor, from, to, flags)
    };

    assert_rejected(ErrorKind::Exists, rename("a", "b", RenameFlags::NoReplace));
    assert_rejected(ErrorKind::NotEmpty, rename("b", "a", RenameFlags::Replace));
    assert_rejected(ErrorKind::NotEmpty, rename("a", "c", RenameFlags::Replace));
    rename("a", "b", RenameFlags::Replace).expect("the folder is replaced");
    assert_eq!(f.paths(&f.filtered), ["/b", "/b/y", "/c"]);
    assert_eq!(excluded(), ids);

    // A link to `a` must not show `b/x.iso`, which the user has never seen in that folder.
    let links_ended_at = larder_drive::removal_time(f.unfiltered.catalog(), f.id("b"));
    assert!(links_ended_at.expect("the catalog is readable").is_some());
}

#[test]
fn rules_apply_to_a_copied_tree_at_its_new_path() {
    let f = fixture("exclude /x\nexclude /films/keep", &TREE);
    let root = NodeId::ROOT;
    let actor = &f.actor;
    let copy = |to: (NodeId, Name)| {
        f.filtered
            .copy(actor, f.id("a"), CopyDepth::Infinity, to)
            .map(drop)
    };
    // The copy of `x` becomes `b/keep/x`, which the first rule does not match.
    copy((root, name("b"))).expect("no rule hides the copy");
    assert!(f.paths(&f.filtered).contains(&"/b/keep/x".to_owned()));
    f.unfiltered
        .remove(actor, root, &name("films"), Unlink::Tree)
        .expect("the name is removed");
    assert_rejected(ErrorKind::Denied, copy((root, name("films"))));
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn per_request_view_matches_the_regular_view_at_any_depth() {
    const DEPTH: usize = 200;
    let f = fixture("exclude **/d/hidden\nexclude *.iso", &[]);
    let mut folder = NodeId::ROOT;
    let mut folders = vec![NodeId::ROOT];
    for _ in 0..DEPTH {
        folder = f
            .unfiltered
            .make_folder(&f.actor, folder, name("d"), 0o755)
            .expect("folder was created")
            .id;
        folders.push(folder);
        for entry in ["hidden", "shown", "b.iso"] {
            f.put(&f.unfiltered, folder, name(entry), b"x")
                .expect("the content is stored");
        }
    }
    let per_request = f
        .unfiltered
        .filtered_for_request(f.filtered.placements().expect("drive has rules").clone());
    let names = |drive: &Drive, folder| {
        let listed = drive
            .tree()
            .list(folder, None, 10)
            .expect("the folder is listed");
        listed
            .into_iter()
            .map(|entry| entry.name.to_string())
            .collect::<Vec<_>>()
    };
    // Visit the folders from the top down, then from the bottom up, and then alternating between
    // both ends.
    let alternating = (0..=DEPTH).map(|depth| if depth % 2 == 0 { depth } else { DEPTH - depth });
    for depth in (0..=DEPTH).chain((0..=DEPTH).rev()).chain(alternating) {
        assert_eq!(
            names(&per_request, folders[depth]),
            names(&f.filtered, folders[depth]),
            "{depth} folders deep"
        );
        let is_shown = per_request.lookup(folders[depth], &name("shown")).is_ok();
        assert_eq!(
            (
                is_shown,
                per_request.lookup(folders[depth], &name("hidden")).is_ok()
            ),
            (depth > 0, false)
        );
    }
}

/// Applies `rules` and returns the names that subscribers are notified of, prefixed with `+` if
/// they appear and `-` if they disappear.
fn reported(f: &Fixture, rules: &str, version: u64) -> Vec<String> {
    let changed = Arc::new(Mutex::new(Vec::new()));
    let sink = changed.clone();
    let _subscription = f.filtered.subscribers().subscribe(
        Box::new(move |event| {
            sink.lock()
                .expect("the lock is not poisoned")
                .extend(event.changes.iter().map(|change| match change {
                    CatalogChange::Linked { name, .. } => format!("+{name}"),
                    CatalogChange::Unlinked { name, .. } => format!("-{name}"),
                    other => panic!("{other:?}"),
                }));
        }),
        None,
    );
    let record = RulesRecord {
        version,
        text: rules.to_owned(),
        ..RulesRecord::default()
    };
    f.filtered
        .begin_rules_update()
        .apply(&record, f.unfiltered.catalog())
        .expect("the rules are adopted");
    let mut changed = changed.lock().expect("the lock is not poisoned").clone();
    changed.sort_unstable();
    changed
}

#[test]
fn a_rule_change_reports_exactly_the_affected_names() {
    let f = fixture("", &TREE);
    assert_eq!(
        reported(&f, "exclude films", 2),
        ["-films"],
        "the content of a folder is not reported"
    );
    assert_eq!(reported(&f, "exclude films\nexclude *.iso", 3), ["-b.iso"]);
    assert_eq!(reported(&f, "exclude *.iso\nexclude films", 4), [""; 0]);
    assert_eq!(
        reported(&f, "exclude /\npin a/keep", 5),
        ["-c", "-note"],
        "b.iso and films were hidden before"
    );
    assert_eq!(f.paths(&f.filtered), ["/a", "/a/keep", "/a/keep/x"]);
    assert_eq!(reported(&f, "", 6), ["+b.iso", "+c", "+films", "+note"]);
    // Rules that this release cannot parse leave the current rules in effect.
    assert_eq!(reported(&f, "exclude films", 7), ["-films"]);
    assert_eq!(reported(&f, "of a later version: films", 8), [""; 0]);
    assert!(!f.paths(&f.filtered).contains(&"/films".to_owned()));
}

#[test]
fn names_that_could_not_be_read_are_reported_later() {
    let f = fixture("", &TREE);
    let faults = Faults::default();
    let at = Timestamp(0);
    let broken = KvCatalog::open(MemoryKv::default(), at, (0, 0)).expect("catalog opens");
    let broken = Faulty::new(broken, faults.clone());
    faults.fail(StoreCall::Read, 0, 1, ErrorKind::Corrupt);
    let record = RulesRecord {
        version: 2,
        text: "exclude films".to_owned(),
        ..RulesRecord::default()
    };
    assert_rejected(
        ErrorKind::Corrupt,
        f.filtered.begin_rules_update().apply(&record, &broken),
    );
    assert_eq!(reported(&f, "exclude films", 2), ["-films"]);
    assert_eq!(reported(&f, "exclude films", 2), [""; 0]);
}

#[test]
fn a_delayed_reply_does_not_replace_newer_rules() {
    let f = fixture("", &TREE);
    let rules_record = |version, text: &str| RulesRecord {
        version,
        text: text.to_owned(),
        ..RulesRecord::default()
    };
    let server = Mutex::new(rules_record(2, "exclude films"));
    let read = || server.lock().expect("the lock is not poisoned").clone();
    let requested = mpsc::channel();
    let changed = mpsc::channel();
    std::thread::scope(|scope| {
        let f = &f;
        let server = &server;
        scope.spawn(move || {
            requested
                .1
                .recv()
                .expect("the other thread sent its request");
            let update = f.filtered.begin_rules_update();
            let new = rules_record(3, "exclude *.iso");
            *server.lock().expect("the lock is not poisoned") = new.clone();
            update
                .apply(&new, f.unfiltered.catalog())
                .expect("the rules are adopted");
            // The other thread may have stopped waiting.
            let _ = changed.0.send(());
        });
        let update = f.filtered.begin_rules_update();
        let old = read();
        requested
            .0
            .send(())
            .expect("the other thread changes the rules");
        // Delay the response, so that the change overtakes it if it can.
        let _ = changed.1.recv_timeout(RESPONSE_DELAY);
        update
            .apply(&old, f.unfiltered.catalog())
            .expect("the rules are adopted");
    });
    let current = f
        .filtered
        .placements()
        .expect("drive has rules")
        .current()
        .record
        .clone();
    assert_eq!(current, read());
}

#[test]
fn a_rule_change_reads_only_folders_that_it_can_affect() {
    const FILES: usize = 5000;
    let f = fixture("", &["big/", "small/", "small/x"]);
    let big = f.id("big");
    let node = |number: usize| {
        let new = larder_store::catalog::NewNode {
            id: f.unfiltered.catalog().new_id().expect("an id is reserved"),
            kind: larder_core::NodeKind::Fifo,
            mode: 0o644,
            uid: 0,
            gid: 0,
            content: larder_core::NodeContent::None,
            mtime: None,
            draft: false,
        };
        Op::Create {
            parent: big,
            name: name(&format!("file-{number}")),
            node: Box::new(new),
        }
    };
    let ops = (0..FILES).map(node).collect();
    f.unfiltered
        .commit(&f.actor, Vec::new(), ops, Durability::Process)
        .expect("node was created");
    let read_for = |rules: &str, version| {
        let before = f.faults.items_read();
        (
            reported(&f, rules, version).len(),
            f.faults.items_read() - before,
        )
    };
    let (names, items) = read_for("exclude small", 2);
    assert!(
        names == 1 && items < 100,
        "{names} names reported, {items} items read for one path"
    );
    let (names, items) = read_for("exclude small\nexclude *.iso", 3);
    assert!(
        names == 0 && items >= FILES as u64,
        "{names} names reported, {items} items read for a pattern"
    );
}
