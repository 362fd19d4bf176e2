//! Tests that rules follow their files and folders.

use crate::selective_sync::{Fixture, fixture};
use larder_core::{DrivePath, Location, Result};
use larder_device_proto::RulesRecord;
use larder_drive::{Placements, unmoved_rules};
use larder_policy::selective_sync::RulesChange;
use larder_store::catalog::record_keys::rules::LOCAL;
use larder_store::catalog::{MAX_RECORD_BYTES, RawTable, Replace, Unlink};
use larder_store::{Durability, Op};

const DEVICE: &[u8] = b"laptop";
const TREE: [&str; 6] = ["a/", "a/b/", "a/x.txt", "c/", "new", "e\u{301}/"];

fn commit(f: &Fixture, op: Op) -> Result<()> {
    f.unfiltered
        .commit(&f.actor, Vec::new(), vec![op], Durability::Process)?;
    Ok(())
}

fn stored(f: &Fixture) -> Result<RulesRecord> {
    RulesRecord::decode(
        f.unfiltered
            .catalog()
            .record(RawTable::Rules, DEVICE)?
            .as_deref(),
    )
}

fn store(f: &Fixture, key: &[u8], record: &RulesRecord) -> Result<()> {
    let op = Op::SetRecord {
        table: RawTable::Rules,
        key: key.to_vec(),
        value: Some(record.encode()),
    };
    commit(f, op)
}

/// Sets rules that are separated by semicolons.
fn set_rules(f: &Fixture, rules: &str) -> Result<RulesRecord> {
    let edited = RulesRecord {
        text: rules.replace("; ", "\n"),
        ..RulesRecord::default()
    };
    let stored_rules = f.unfiltered.commits().stored_rules();
    let record = stored_rules.anchor(&stored(f)?, edited)?;
    store(f, DEVICE, &record)?;
    stored_rules.watch(DEVICE);
    Ok(record)
}

fn location(f: &Fixture, path: &str) -> Result<Location> {
    let path = DrivePath::parse(path)?;
    let (folder, name) = path.split().expect("the path is not the root");
    Ok((f.unfiltered.resolve(&folder)?.id, name.clone()))
}

/// Runs commands that are separated by semicolons. `restore` undoes the last `rm`.
fn run(f: &Fixture, script: &str) -> Result<()> {
    let mut deleted = None;
    for command in script.split("; ") {
        let words: Vec<&str> = command.split(' ').collect();
        let to = location(f, words[words.len() - 1])?;
        let (parent, name) = to.clone();
        let op = match words[..] {
            ["mv", from, _] => Op::Rename {
                from: location(f, from)?,
                to,
                replace: Replace::Posix,
            },
            ["swap", other, _] => Op::Exchange {
                a: location(f, other)?,
                b: to,
            },
            ["ln", file, _] => Op::Link {
                node: f.id(file),
                parent,
                name,
            },
            ["restore", _] => Op::Undelete {
                node: deleted.expect("something was deleted"),
                to,
            },
            ["rm", path] => {
                deleted = Some(f.id(path));
                Op::Unlink {
                    parent,
                    name,
                    mode: Unlink::Tree,
                }
            }
            _ => panic!("unknown command {command}"),
        };
        commit(f, op)?;
    }
    Ok(())
}

fn one_line(text: &str) -> String {
    text.trim().replace('\n', "; ")
}

/// Returns the rules of a device that has received `record`, and nothing since.
fn on_device(f: &Fixture, record: &RulesRecord) -> Result<Placements> {
    store(f, LOCAL, record)?;
    Placements::load(f.unfiltered.shared_catalog())
}

#[test]
fn the_server_and_an_offline_device_move_rules_alike() -> Result<()> {
    const FILE: &str = "pin /a/x.txt";
    for (rules, script, expected) in [
        ("# mine; pin a", "mv a c/d", "# mine; pin /c/d"),
        (
            "pin a --no-subfolders",
            "mv a *",
            "pin /\\* --no-subfolders",
        ),
        ("pin e\u{301}", "mv e\u{301} d", "pin /d"),
        ("exclude a/b", "mv a d; mv c a", "exclude /d/b"),
        ("exclude a/not/yet", "mv a d", "exclude /d/not/yet"),
        ("exclude a/*.txt", "mv a d", "exclude a/*.txt"),
        ("pin a; exclude c", "swap a c", "pin /c; exclude /a"),
        // A rule keeps its effect inside the folder of a later rule.
        ("pin a; exclude c", "mv a c/a", "exclude c; pin /c/a"),
        ("pin a/b; exclude a", "mv a d", "pin /d/b; exclude /d"),
        // Deletions and replacements.
        ("pin a", "rm a; restore d", "pin /d"),
        ("pin a/b", "rm a/b; mv a d", "pin /d/b"),
        ("pin a", "rm a", "pin a"),
        ("pin a", "rm a; mv c a; restore d; rm d", "pin a"),
        ("pin /a", "mv a old; mv c a; rm old", "pin /a"),
        // Saves.
        (FILE, "mv new a/x.txt; mv a d", "pin /d/x.txt"),
        (FILE, "mv a/x.txt a/x.txt~", FILE),
        (FILE, "mv a/x.txt a/x.txt~; mv new a/x.txt", FILE),
        (FILE, "mv a/x.txt c/y; mv new a/x.txt; rm c/y", FILE),
        (FILE, "swap new a/x.txt", FILE),
        (FILE, "mv a/x.txt y; mv new y", "pin /y"),
        (FILE, "mv new a/x.txt; mv a/x.txt y", "pin /y"),
        (FILE, "ln a/x.txt y; mv new a/x.txt", FILE),
    ] {
        let f = fixture("", &TREE);
        let record = set_rules(&f, rules)?;
        run(&f, script)?;

        assert_eq!(one_line(&stored(&f)?.text), expected, "{script}");
        let local = on_device(&f, &record)?.current();
        assert_eq!(one_line(&local.text), expected, "{script}");
    }
    Ok(())
}

#[test]
fn a_rule_follows_the_next_item_at_its_path() -> Result<()> {
    for (rules, script) in [
        ("pin a/x.txt", "mv new a/x.txt; mv a/x.txt d"),
        ("pin a", "rm a; mv c a; restore old; mv a d"),
        ("pin later/b", "mv a later; mv later/b d"),
    ] {
        let f = fixture("", &TREE);
        set_rules(&f, rules)?;
        run(&f, script)?;
        assert_eq!(stored(&f)?.text, "pin /d\n", "{script}");
    }
    Ok(())
}

#[test]
fn other_changes_leave_the_record_alone() -> Result<()> {
    let f = fixture("", &TREE);
    let record = set_rules(&f, "pin a")?;
    run(&f, "mv new a/x.txt; mv a/b c/b; rm c")?;
    assert_eq!(stored(&f)?, record);
    Ok(())
}

#[test]
fn a_rule_keeps_its_original_path_until_it_is_removed() -> Result<()> {
    let f = fixture("", &TREE);
    set_rules(&f, "exclude a; pin a/b; pin c")?;
    run(&f, "mv a d; mv d e; mv c f")?;
    let unmoved = |record| one_line(&unmoved_rules(&record));
    assert_eq!(unmoved(stored(&f)?), "exclude a; pin a/b; pin c");
    assert_eq!(
        unmoved(set_rules(&f, "pin f; exclude e")?),
        "pin c; exclude a"
    );

    set_rules(&f, "")?;
    assert_eq!(unmoved(set_rules(&f, "exclude e")?), "exclude e");
    Ok(())
}

#[test]
fn no_move_lets_a_pin_override_an_exclusion_for_uploads() -> Result<()> {
    for (rules, script) in [
        ("pin /a; exclude secret", "mv a secret"),
        ("exclude /; pin /a", "mv a secret; rm secret"),
        ("pin /a; exclude *.key; pin c", "mv a c/a; mv c/a a"),
        ("pin /a; exclude /a/b", "mv a/b b; mv a b/a"),
    ] {
        let f = fixture("", &TREE);
        set_rules(&f, rules)?;
        run(&f, script)?;
        assert_eq!(one_line(&unmoved_rules(&stored(&f)?)), rules, "{script}");
    }
    Ok(())
}

#[test]
fn a_device_edits_its_rules_by_their_local_paths() -> Result<()> {
    let f = fixture("", &TREE);
    let record = set_rules(&f, "pin /a; exclude a/b; pin /d")?;
    run(&f, "mv a d")?;

    let unpin = RulesChange::Remove("pin /d".into());
    assert_eq!(
        on_device(&f, &record)?.edit(&record, &unpin)?,
        "exclude a/b\n"
    );
    Ok(())
}

#[test]
fn anchors_give_way_to_the_text() -> Result<()> {
    let f = fixture("", &TREE);
    let rules = (0..1000).map(|number| format!("pin a/{number:050}"));
    let record = set_rules(&f, &rules.collect::<Vec<_>>().join("; "))?;
    assert!(record.encode().len() <= MAX_RECORD_BYTES);
    assert!(record.anchors.contains_key(&0) && !record.anchors.contains_key(&999));
    Ok(())
}

#[test]
fn the_pin_of_a_database_covers_its_journals() -> Result<()> {
    let f = fixture("", &["a.db", "a.db-wal", "b.db-wal"]);
    let placements = on_device(&f, &set_rules(&f, "pin /a.db")?)?;
    let pinned = placements.pinned(f.unfiltered.catalog())?;
    assert_eq!(pinned, [f.id("a.db"), f.id("a.db-wal")].into());
    Ok(())
}
