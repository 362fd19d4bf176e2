//! Tests that a search finds the same names as a tree walk, and measures how long it takes.

use larder_core::{
    DrivePath, ErrorKind, ManifestRoot, Name, NodeContent, NodeId, NodeKind, Timestamp,
};
use larder_device_proto::RulesRecord;
use larder_drive::{Actor, Clock, Drive, DriveDeps, DriveSettings, Frontend, Placements};
use larder_store::catalog::{NewNode, Replace, Unlink};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{Durability, KvCatalog, Op};
use larder_testkit::faulty::{Faults, Faulty, StoreCall};
use larder_testkit::{Random, reduced, scaled};
use std::sync::Arc;
use std::time::Instant;

const ROOT: NodeId = NodeId::ROOT;
/// The number of changes that are attempted.
const STEPS: u64 = 4000;
/// Names with their case- and accent-folded forms. The set is small, so that changes often collide.
static NAMES: [(&str, &str); 7] = [
    ("a", "a"),
    ("A", "a"),
    ("\u{c4}b", "ab"),
    ("aB", "ab"),
    ("Stra\u{df}e", "strasse"),
    ("STRASSE 1", "strasse 1"),
    ("e\u{301}", "e"),
];
/// Search queries with their folded forms.
static QUERIES: [(&str, &str); 8] = [
    ("A", "a"),
    ("\u{e4}B", "ab"),
    ("\u{df}", "ss"),
    ("E 1", "e 1"),
    ("\u{e9}", "e"),
    ("x", "x"),
    (" 1\u{3000} STR", "1 str"),
    ("b a", "b a"),
];

struct Fixture {
    drive: Arc<Drive>,
    faults: Faults,
    clock: Clock,
    actor: Actor,
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

impl Fixture {
    fn new() -> Self {
        let clock = Clock::manual(Timestamp(1));
        let catalog =
            KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens");
        let faults = Faults::default();
        let deps = DriveDeps {
            chunks: Arc::new(MemoryChunks::default()),
            catalog: Arc::new(Faulty::new(catalog, faults.clone())),
            clock: clock.clone(),
            random: |bytes| bytes.fill(7),
        };
        let drive = Drive::open(deps, DriveSettings::default()).expect("drive opens");
        Self {
            drive,
            faults,
            clock,
            actor: Actor::new(Frontend::Dav, 0, 0, "ann"),
        }
    }

    /// Commits `op` and returns true if it succeeded.
    fn run(&self, op: Op) -> bool {
        self.drive
            .commit(&self.actor, Vec::new(), vec![op], Durability::Process)
            .is_ok()
    }

    /// Attempts a random change to random names and nodes, including deleted ones. Many of these
    /// changes fail.
    fn change(&self, random: &mut Random) -> bool {
        let new_id = self.drive.catalog().new_id().expect("an id is reserved");
        let node = |random: &mut Random| {
            if random.one_in(2) {
                return ROOT;
            }
            let from = NodeId(ROOT.0 + random.below(new_id.0));
            self.drive
                .catalog()
                .first_node_from(from)
                .expect("the nodes are readable")
                .unwrap_or(ROOT)
        };
        let location = |random: &mut Random| {
            let (text, _) = NAMES[random.below(NAMES.len() as u64) as usize];
            (node(random), name(text))
        };
        let (parent, name) = location(random);
        self.run(match random.below(9) {
            0 | 1 => create(new_id, parent, name, NodeKind::Folder),
            2 | 3 => create(new_id, parent, name, NodeKind::File),
            4 => Op::Link {
                node: node(random),
                parent,
                name,
            },
            5 => Op::Unlink {
                parent,
                name,
                mode: Unlink::Tree,
            },
            6 => Op::Rename {
                from: location(random),
                to: (parent, name),
                replace: Replace::Tree,
            },
            7 => Op::Exchange {
                a: location(random),
                b: (parent, name),
            },
            _ => Op::Undelete {
                node: node(random),
                to: (parent, name),
            },
        })
    }
}

fn create(id: NodeId, parent: NodeId, name: Name, kind: NodeKind) -> Op {
    let content = if kind == NodeKind::File {
        NodeContent::File(ManifestRoot::default())
    } else {
        NodeContent::None
    };
    let node = NewNode {
        id,
        kind,
        mode: 0o755,
        uid: 0,
        gid: 0,
        content,
        mtime: None,
        draft: false,
    };
    Op::Create {
        parent,
        name,
        node: Box::new(node),
    }
}

/// Returns the sorted paths of all names whose folded form contains every word of `text`.
fn walk(drive: &Drive, text: &str) -> Vec<String> {
    let mut paths = Vec::new();
    let mut folders = vec![(ROOT, DrivePath::default())];
    while let Some((folder, path)) = folders.pop() {
        for entry in drive
            .tree()
            .list(folder, None, usize::MAX)
            .expect("the folder is listed")
        {
            let name_pair = NAMES
                .iter()
                .find(|(name, _)| name.as_bytes() == entry.name.as_bytes());
            let (_, folded) = name_pair.expect("one of the names");
            let child_path = path.join(entry.name);
            if text.split(' ').all(|word| folded.contains(word)) {
                paths.push(child_path.to_string());
            }
            if entry.node.is_folder() {
                folders.push((entry.node.id, child_path));
            }
        }
    }
    paths.sort_unstable();
    paths
}

/// Returns the sorted paths from all pages of a search.
fn search(drive: &Drive, text: &str, limit: usize) -> Vec<String> {
    let mut paths = Vec::new();
    let mut next = None;
    loop {
        let page = drive
            .search()
            .by_name(text, next.as_ref(), limit)
            .expect("the names are readable");
        assert!(page.entries.len() <= limit);
        paths.extend(page.entries.iter().map(|entry| entry.path.to_string()));
        next = page.next;
        if next.is_none() {
            paths.sort_unstable();
            return paths;
        }
    }
}

#[test]
fn search_matches_a_tree_walk_after_random_changes() {
    let mut random = Random::seeded();
    let f = Fixture::new();
    let text = "exclude A\nexclude /a/*b\n".to_owned();
    let rules = RulesRecord {
        version: 1,
        text,
        ..RulesRecord::default()
    };
    let device = f.drive.filtered_by(Arc::new(Placements::fixed(rules)));
    let mut changes = 0;
    let mut hits = 0;
    for step in 0..reduced(STEPS) {
        if random.one_in(100) {
            f.clock.advance(1);
            f.drive
                .retention()
                .purge_history_older_than(0)
                .expect("the history is purged");
        } else {
            changes += u64::from(f.change(&mut random));
        }
        if random.one_in(4) {
            let (text, folded) = QUERIES[random.below(QUERIES.len() as u64) as usize];
            let limit = 1 + random.below(20) as usize;
            for drive in [&f.drive, &device] {
                let expected = walk(drive, folded);
                assert_eq!(search(drive, text, limit), expected, "step {step}: {text}");
                hits += expected.len();
            }
        }
    }
    assert!(
        changes > reduced(STEPS) / 50 && hits > 100,
        "{changes} changes, {hits} names found"
    );
}

#[test]
fn search_sees_every_earlier_commit() {
    let f = Fixture::new();
    let f = &f;
    std::thread::scope(|scope| {
        for writer in 0..4 {
            scope.spawn(move || {
                for number in 0..100 {
                    let [old, new] =
                        ["old", "new"].map(|text| format!("{text}-{writer}-{number}."));
                    let id = f.drive.catalog().new_id().expect("an id is reserved");
                    assert!(f.run(create(id, ROOT, name(&old), NodeKind::File)));
                    assert_eq!(search(&f.drive, &old, 10), [format!("/{old}")]);
                    let from = (ROOT, name(&old));
                    assert!(f.run(Op::Rename {
                        from,
                        to: (ROOT, name(&new)),
                        replace: Replace::Nothing
                    }));
                    assert_eq!(search(&f.drive, &old, 10), [""; 0]);
                    assert_eq!(search(&f.drive, &new, 10), [format!("/{new}")]);
                }
            });
        }
    });
    assert_eq!(search(&f.drive, "NEW", 7).len(), 400);
}

#[test]
fn search_recovers_from_lost_events_and_errors() {
    let f = Fixture::new();
    let make = |text: &str| {
        let id = f.drive.catalog().new_id().expect("an id is reserved");
        assert!(f.run(create(id, ROOT, name(text), NodeKind::File)));
    };
    make("a1");
    assert_eq!(search(&f.drive, "a", 10), ["/a1"]);
    make("a2");
    // The first catalog call that a search makes reads the change feed.
    f.faults.fail(StoreCall::Read, 0, 1, ErrorKind::Conflict);
    assert_eq!(search(&f.drive, "a", 10), ["/a1", "/a2"]);
    make("a3");
    f.faults.fail(StoreCall::Read, 0, 1, ErrorKind::Unavailable);
    let failed = f
        .drive
        .search()
        .by_name("a", None, 10)
        .expect_err("the catalog fails");
    assert_eq!(failed.kind(), ErrorKind::Unavailable);
    assert_eq!(search(&f.drive, "a", 10), ["/a1", "/a2", "/a3"]);
}

#[test]
fn measures_searches_over_many_names() {
    let f = Fixture::new();
    let count = scaled(10_000).min(1_000_000);
    for start in (0..count).step_by(100) {
        let folder = f.drive.catalog().new_id().expect("an id is reserved");
        let mut ops = vec![create(
            folder,
            ROOT,
            name(&format!("{start}")),
            NodeKind::Folder,
        )];
        for number in start..start + 100 {
            let id = f.drive.catalog().new_id().expect("an id is reserved");
            ops.push(create(
                id,
                folder,
                name(&format!("IMG_{number:07}.JPG")),
                NodeKind::File,
            ));
        }
        let committed = f
            .drive
            .commit(&f.actor, Vec::new(), ops, Durability::Process);
        committed.expect("the files are made");
    }
    for (text, expected) in [
        ("first", 0),
        ("missing", 0),
        ("img_0004711", 1),
        ("7.jpg", 100),
        ("i", 100),
        ("missing", 0),
    ] {
        let started = Instant::now();
        let page = f
            .drive
            .search()
            .by_name(text, None, 100)
            .expect("the names are readable");
        println!("{count} names, {text:?}: {:?}", started.elapsed());
        assert_eq!(page.entries.len(), expected, "{text}");
    }
}
