//! Tests that documents survive saving and never pass to unrelated files, whenever a device pushes.

use super::{Device, ROOT, name};
use larder_core::{HOUR_NS, ManifestRoot, NodeContent, NodeId, NodeKind, Result, Timestamp};
use larder_store::catalog::{Author, NewNode, RawTable, Replace, Unlink};
use larder_store::kv_catalog::{documents, encode, saves};
use larder_store::{Catalog, Commit, Durability, Op};
use larder_testkit::{Random, Server, rounds, sample};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Ways to save the file `F` that the server recognizes even if a device has merged several of
/// them.
const SAVES: [&str; 7] = [
    "write F",
    "new tmp; mv tmp F",
    "mv F F~; new F",
    "mv F F~; new F; rm F~",
    "new tmp; mv F ~WRL1.tmp; mv tmp F; rm ~WRL1.tmp",
    "new tmp; ln F backup; mv tmp F; rm backup",
    "mv F F.bak; draft F; wait; write F",
];
/// Ways to save that the server recognizes only by their timing.
const TIMED_SAVES: [&str; 5] = [
    "rm F; new F",
    "rm F; draft F; wait; write F",
    "new tmp; rm F; mv tmp F",
    "mv F aside; new F; rm aside",
    "new tmp; swap tmp F; rm tmp",
];

struct World {
    server: Arc<Server>,
    device: Device,
    is_online: bool,
}

impl World {
    /// Returns a device with the file `a.txt`, and the document id of that file.
    fn new(is_online: bool) -> (Self, NodeId) {
        let server = Server::new();
        let world = Self {
            device: Device::new(&server),
            server,
            is_online,
        };
        world.run("new a.txt; wait");
        let document = world.track("a.txt");
        (world, document)
    }

    fn track(&self, file: &str) -> NodeId {
        self.device.settle();
        let node = self
            .server
            .catalog
            .lookup(ROOT, &name(file))
            .expect("the file exists");
        let (document, ops) =
            documents::track(&self.server.catalog, &node).expect("the catalog is readable");
        ops.into_iter()
            .for_each(|op| self.server.run(op).expect("the file is tracked"));
        document
    }

    fn run(&self, script: &str) {
        for step in script.split("; ") {
            self.step(step).expect(step);
            if self.is_online {
                self.device.settle();
            }
        }
    }

    fn step(&self, step: &str) -> Result<()> {
        let device = &self.device;
        match step.split(' ').collect::<Vec<_>>()[..] {
            ["new", file] => device.create_node(ROOT, file, Some(1)).map(drop),
            ["mkdir", folder] => device.create_node(ROOT, folder, None).map(drop),
            ["draft", file] => device.create_draft(ROOT, file),
            ["write", file] => device.write(device.lookup(ROOT, file), 2),
            ["mv", from, to] => device.rename((ROOT, from), (ROOT, to)),
            ["ln", from, to] => device.run(Op::Link {
                node: device.lookup(ROOT, from),
                parent: ROOT,
                name: name(to),
            }),
            ["swap", a, b] => device.run(Op::Exchange {
                a: (ROOT, name(a)),
                b: (ROOT, name(b)),
            }),
            ["rm", file] => device.remove(ROOT, file),
            ["wait"] => {
                self.server.set_clock(Timestamp(
                    device.clock.fetch_add(HOUR_NS, Ordering::Relaxed) + HOUR_NS,
                ));
                Ok(())
            }
            _ => panic!("unknown step {step}"),
        }
    }

    /// Pushes all changes, and returns true if a document is deleted, or remains with its node
    /// `last_pushed`, which an editor has left as a backup.
    fn has_ended(&self, document: NodeId, last_pushed: NodeId) -> bool {
        self.name_of(document).is_none() || self.node_of(document) == last_pushed
    }

    fn node_of(&self, document: NodeId) -> NodeId {
        documents::current_node(&self.server.catalog, document).expect("the catalog is readable")
    }

    /// Pushes all changes, and returns the name of a document unless it is deleted.
    fn name_of(&self, document: NodeId) -> Option<String> {
        self.device.settle();
        let names = self
            .server
            .catalog
            .names(self.node_of(document))
            .expect("the node exists");
        names
            .first()
            .map(|(_, name)| name.to_string_lossy().into_owned())
    }
}

/// The drive marks such a change if the device's clock has been set back since the deletion.
#[test]
fn a_file_that_takes_a_name_without_a_save_gets_no_document() {
    for way in ["new", "draft", "mv", "ln"] {
        for is_online in [true, false] {
            let (world, document) = World::new(is_online);
            world.run("new b.txt; rm a.txt");
            let device = &world.device;
            let (parent, name) = (ROOT, name("a.txt"));
            let mut id = device.lookup(ROOT, "b.txt");
            let op = match way {
                "ln" => Op::Link {
                    node: id,
                    parent,
                    name,
                },
                "mv" => Op::Rename {
                    from: (ROOT, super::name("b.txt")),
                    to: (parent, name),
                    replace: Replace::Posix,
                },
                _ => {
                    id = device.mirror.new_id().expect("an id is reserved");
                    let node = Box::new(NewNode {
                        id,
                        kind: NodeKind::File,
                        mode: 0o644,
                        uid: 1,
                        gid: 2,
                        content: NodeContent::File(ManifestRoot::default()),
                        mtime: None,
                        draft: way == "draft",
                    });
                    Op::Create { parent, name, node }
                }
            };
            let at = Timestamp(device.clock.fetch_add(1, Ordering::Relaxed));
            let commit = Commit::new(at, vec![Op::not_a_save(id), op], Durability::Process);
            device.mirror.commit(commit).expect("the name is free");

            world.run("write a.txt");
            assert_eq!(world.name_of(document), None, "{way}, online: {is_online}");
        }
    }
}

#[test]
fn only_a_save_passes_a_document_on() {
    let saves = SAVES
        .into_iter()
        .chain(TIMED_SAVES)
        .map(|script| (script, Some("a.txt")));
    let others = [
        ("mv F b.txt; new F", Some("b.txt")),
        (
            "new b.txt; mv F tmp; mv b.txt F; mv tmp b.txt",
            Some("b.txt"),
        ),
        ("new b.txt; swap b.txt F", Some("b.txt")),
        ("mv F F~; draft F; rm F; mv F~ F", Some("a.txt")),
        ("ln F b.txt; rm b.txt; new b.txt", Some("a.txt")),
        (
            "rm F; new F; wait; rm F; new F; wait; rm F; new F",
            Some("a.txt"),
        ),
        (
            "mv F F~; new F; rm F~; wait; mv F b.txt; new F",
            Some("b.txt"),
        ),
        ("rm F; new F; wait; mv F b.txt; new F", Some("b.txt")),
        ("new tmp; mv tmp F; wait; rm F; wait; new F", None),
        ("rm F; wait; new F; rm F; new F", None),
        ("rm F; wait; new F", None),
        ("new b.txt; wait; rm F; wait; mv b.txt F", None),
        ("mv F b.txt; wait; new F; wait; rm b.txt", None),
        ("mv F F~; new F; wait; rm F; wait; rm F~; new F", None),
        ("mv F b.txt; new F; wait; new tmp; mv tmp F; rm b.txt", None),
        ("rm F; mkdir F", None),
        ("new b.txt; rm F; wait; mv b.txt F", None),
        ("new b.txt; rm F; wait; ln b.txt F", None),
        ("new b.txt; rm F; wait; mv b.txt F; rm F; new F", None),
        ("rm F; new F; wait; mv F b.txt; new F; wait; rm b.txt", None),
    ];
    for (script, expected) in saves.chain(others) {
        for is_online in [true, false] {
            let (world, document) = World::new(is_online);
            world.run(&format!("{}; wait", script.replace('F', "a.txt")));
            assert_eq!(
                world.name_of(document).as_deref(),
                expected,
                "{script}, online: {is_online}"
            );
        }
    }
}

#[test]
fn only_the_backup_names_of_programs_pass_a_document_on() {
    let backups = [
        "a.txt~",
        "a.txt.bak",
        "a.txt.orig",
        "a.txt.~12~",
        "a.txt.sb-4f2a-Xk",
        "a.txt~RF1c2d.TMP",
        "a.txt___jb_old___",
        "a.bak",
        ".a.txt~",
        "!home!anna!a.txt~",
        "~WRL0001.tmp",
        "9F3C41A7.tmp",
    ];
    let renames = [
        "a.txt.signed",
        "a.txt.2025",
        "a.txt.1",
        "a.txt2",
        "a.txt.gpg",
        "b.txt~",
        "ba.txt~",
        "contract.bak",
        "2025.old",
        "notes.tmp",
        "~archive.txt",
    ];
    let backups = backups.map(|new_name| (new_name, "a.txt"));
    let renames = renames.map(|new_name| (new_name, new_name));
    for (new_name, expected) in backups.into_iter().chain(renames) {
        for is_online in [true, false] {
            let (world, document) = World::new(is_online);
            world.run(&format!("mv a.txt {new_name}; new a.txt; wait"));
            assert_eq!(
                world.name_of(document).as_deref(),
                Some(expected),
                "{new_name}, online: {is_online}"
            );
        }
    }
}

#[test]
fn a_document_survives_a_rename_between_two_offline_saves() {
    for first in SAVES {
        for second in SAVES {
            let (world, document) = World::new(false);
            world.run(&first.replace('F', "a.txt"));
            world.run("mv a.txt b.txt");
            world.run(&second.replace('F', "b.txt"));
            assert_eq!(
                world.name_of(document).as_deref(),
                Some("b.txt"),
                "{first}, then {second}"
            );
        }
    }
}

#[test]
fn a_save_is_recorded_exactly_if_the_document_passes_on() -> Result<()> {
    let scripts = SAVES[1..].iter().chain(&TIMED_SAVES);
    for script in scripts.chain(&["rm F; wait; new F", "mv F b; new F; wait; rm b"]) {
        let (world, first) = World::new(false);
        world.run(&script.replace('F', "a.txt"));
        let heir = world.name_of(first).map(|_| world.node_of(first));

        let successor = saves::successor(&world.server.catalog, first, &(ROOT, name("a.txt")))?;
        assert_eq!(successor, heir, "{script}");
    }
    Ok(())
}

#[test]
fn a_rename_that_is_merged_into_a_creation_keeps_its_time() {
    for (script, expected) in [
        ("new b; mv b a.txt; wait; write a.txt", Some("a.txt")),
        ("new b; wait; mv b a.txt", None),
        ("new b; wait; mv b a.txt; write a.txt", None),
    ] {
        let (mut world, document) = World::new(true);
        world.run("rm a.txt");
        world.is_online = false;
        world.run(script);
        assert_eq!(world.name_of(document).as_deref(), expected, "{script}");
    }
}

#[test]
fn a_deletion_between_offline_saves_ends_a_document() {
    for before in sample(SAVES.into_iter().chain(TIMED_SAVES)) {
        for after in SAVES.into_iter().chain(TIMED_SAVES) {
            let (world, document) = World::new(false);
            let script = format!("{before}; wait; rm F; wait; new F; wait; {after}");
            world.run(&script.replace('F', "a.txt"));
            assert!(world.has_ended(document, document), "{script}");
        }
    }
}

#[test]
fn a_backup_can_become_a_document_of_its_own() {
    let (world, document) = World::new(true);
    world.run("mv a.txt a.txt~; new a.txt");
    let backup = world.track("a.txt~");
    assert_eq!(world.name_of(document).as_deref(), Some("a.txt"));
    assert_eq!(world.name_of(backup).as_deref(), Some("a.txt~"));
}

#[test]
fn a_file_by_another_author_does_not_inherit() {
    for (creator, expected) in [("ann", Some("a.txt")), ("ben", None)] {
        let (world, document) = World::new(true);
        let catalog = &world.server.catalog;
        let id = catalog.new_id().expect("an id is reserved");
        let content = NodeContent::File(ManifestRoot::default());
        let node = NewNode {
            id,
            kind: NodeKind::File,
            mode: 0o644,
            uid: 0,
            gid: 0,
            content,
            mtime: None,
            draft: false,
        };
        for (user, op) in [
            (
                "ann",
                Op::Unlink {
                    parent: ROOT,
                    name: name("a.txt"),
                    mode: Unlink::File,
                },
            ),
            (
                creator,
                Op::Create {
                    parent: ROOT,
                    name: name("a.txt"),
                    node: Box::new(node),
                },
            ),
        ] {
            let author = Op::SetAuthor(Box::new(Author {
                user: Some(user.to_owned()),
                device: None,
            }));
            let commit = Commit::new(
                Timestamp(2 * HOUR_NS),
                vec![op, author],
                Durability::Process,
            );
            catalog.commit(commit).expect("the change is committed");
        }
        assert_eq!(world.name_of(document).as_deref(), expected);
    }
}

#[test]
fn a_deletion_by_another_author_does_not_complete_a_save() {
    let (world, document) = World::new(true);
    world.run("mv a.txt b.txt; new a.txt");
    delete_as_ben(&world, "b.txt");
    assert_eq!(world.name_of(document), None);

    let (world, document) = World::new(true);
    world.run("mv a.txt b.txt");
    delete_as_ben(&world, "b.txt");
    world.run("new a.txt");
    assert_eq!(world.name_of(document), None);
}

fn delete_as_ben(world: &World, file: &str) {
    let unlink = Op::Unlink {
        parent: ROOT,
        name: name(file),
        mode: Unlink::File,
    };
    let author = Op::SetAuthor(Box::new(Author {
        user: Some("ben".to_owned()),
        device: None,
    }));
    let now = Timestamp(world.device.clock.load(Ordering::Relaxed));
    let commit = Commit::new(now, vec![unlink, author], Durability::Process);
    world
        .server
        .catalog
        .commit(commit)
        .expect("the change is committed");
}

#[test]
fn a_late_file_in_a_deleted_folder_does_not_inherit() -> Result<()> {
    let (world, document) = World::new(true);
    world.run("mkdir folder");
    let folder = world.device.lookup(ROOT, "folder");
    world.server.run(Op::Rename {
        from: (ROOT, name("a.txt")),
        to: (folder, name("a.txt")),
        replace: Replace::Nothing,
    })?;
    world.server.remove(ROOT, "folder");

    world.device.create_node(folder, "a.txt", Some(2))?;
    assert_eq!(world.name_of(document), None);
    Ok(())
}

#[test]
fn the_deletion_of_a_folder_does_not_complete_a_save() -> Result<()> {
    let (world, document) = World::new(true);
    let folder = world.device.create_node(ROOT, "folder", None)?;
    world.device.rename((ROOT, "a.txt"), (folder, "a.txt"))?;
    world.device.rename((folder, "a.txt"), (folder, "b.txt"))?;
    world.device.settle();
    world.server.remove(ROOT, "folder");

    world.device.create_node(folder, "a.txt", Some(2))?;
    assert_eq!(world.name_of(document), None);
    Ok(())
}

#[test]
fn a_file_that_outlives_its_folder_remembers_its_shared_name() -> Result<()> {
    let (world, document) = World::new(true);
    let folder = world.device.create_node(ROOT, "folder", None)?;
    world
        .device
        .rename((ROOT, "a.txt"), (folder, "shared.txt"))?;
    world.device.settle();
    world.server.remove(ROOT, "folder");

    world.device.create_node(folder, "late.txt", Some(2))?;
    world.device.settle();
    let file = world.node_of(document);
    world.server.run(Op::Undelete {
        node: file,
        to: (folder, name("moved.txt")),
    })?;

    let catalog = &world.server.catalog;
    let held = documents::HeldDocument::of(catalog, &catalog.node(file)?)?;
    let locations = held.expect("the file is a document").locations;
    assert!(locations.contains(&(folder, name("shared.txt"))));
    Ok(())
}

#[test]
fn a_file_that_returns_to_its_own_name_does_not_inherit() {
    let (world, document) = World::new(true);
    world.run("new b.txt; wait; mv b.txt c.txt; mv a.txt b.txt; wait; rm b.txt; mv c.txt b.txt");
    assert_eq!(world.name_of(document), None);
}

#[test]
fn a_record_in_the_stored_layout_completes_its_save() {
    let (world, document) = World::new(true);
    world.run("mv a.txt aside; new a.txt");
    let now = Timestamp(world.device.clock.load(Ordering::Relaxed));
    let successor = world.device.lookup(ROOT, "a.txt");
    let vacated = (
        (ROOT, name("a.txt")),
        None::<Author>,
        now,
        now,
        true,
        Some(successor),
    );
    let value = Some(encode(&(
        document,
        Some((ROOT, name("aside"))),
        vec![vacated],
    )));
    let key = [&b"n"[..], &document.0.to_be_bytes()].concat();
    world
        .server
        .run(Op::SetRecord {
            table: RawTable::Documents,
            key,
            value,
        })
        .expect("it is written");
    world.run("rm aside");
    assert_eq!(world.node_of(document), successor);
}

#[test]
fn a_damaged_record_does_not_block_its_file() {
    let (world, document) = World::new(true);
    let key = [&b"n"[..], &document.0.to_be_bytes()].concat();
    let damage = Op::SetRecord {
        table: RawTable::Documents,
        key,
        // A record that ends after its format byte.
        value: Some(vec![1]),
    };
    world.server.run(damage).expect("the record is written");
    world.run("mv a.txt b.txt; rm b.txt");
    assert_eq!(world.name_of(document), None);
}

/// The model is the name that the user expects: saving keeps it, renaming changes it, and deleting
/// ends it.
#[test]
fn random_histories_match_the_model() {
    let mut random = Random::seeded();
    for _ in 0..rounds(100) {
        let (mut world, document) = World::new(true);
        let mut file = "a.txt".to_owned();
        let mut is_deleted = false;
        let mut history = Vec::new();
        for round in 0..8 {
            world.is_online = random.one_in(2);
            let old_name = file.clone();
            let script = match random.below(12) {
                0 => {
                    is_deleted = true;
                    "rm F; wait; new F".to_owned()
                }
                7 if !is_deleted => {
                    let last_pushed = world.node_of(document);
                    let [before, after] = [*random.choose(&SAVES), *random.choose(&SAVES)];
                    let script = format!("{before}; wait; rm F; wait; new F; {after}");
                    world.run(&script.replace('F', &file));
                    assert!(
                        world.has_ended(document, last_pushed),
                        "{history:?}, {script}"
                    );
                    break;
                }
                1..=3 => {
                    file = format!("{round}.txt");
                    format!("mv F {file}; new F")
                }
                4..=6 => (*random.choose(&TIMED_SAVES)).to_owned(),
                _ => [*random.choose(&SAVES), "wait", *random.choose(&SAVES)].join("; "),
            };
            world.run(&format!("{}; wait", script.replace('F', &old_name)));
            history.push((script, world.is_online));
            assert_eq!(
                world.name_of(document).as_ref(),
                (!is_deleted).then_some(&file),
                "{history:?}"
            );
        }
    }
}
