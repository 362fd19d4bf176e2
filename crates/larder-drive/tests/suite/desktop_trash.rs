//! Tests the desktop's trash on a server's own mount, and trash folders in a project.

use crate::selective_sync::{Fixture, assert_rejected, fixture, name};
use larder_core::{
    DAY_NS, DrivePath, ErrorKind, HOUR_NS, Location, NodeId, Result, SECOND_NS, Timestamp,
};
use larder_drive::desktop_trash::{self, Trash, TrashItem};
use larder_drive::{
    Actor, ChangeFilter, ListStart, MakeKind, OpenFlags, RestorePoint, SortBy, SortOrder,
};
use larder_store::catalog::Deleted;
use std::collections::BTreeMap;

const TREE: [&str; 4] = ["docs/", "docs/album/", "docs/album/a", "other"];
const WRITE: OpenFlags = OpenFlags {
    read: false,
    write: true,
    truncate: false,
};

fn location(f: &Fixture, path: &str) -> Location {
    let (folder, last) = path.rsplit_once('/').unwrap_or(("/", path));
    (f.id(folder), name(last))
}

fn trash(f: &Fixture, path: &str) -> Result<TrashItem> {
    f.unfiltered.clock().advance(2 * SECOND_NS);
    f.unfiltered.mount().trash(&f.actor, location(f, path))
}

fn restore(f: &Fixture, entry: &TrashItem) -> Result<()> {
    let to = entry.location.clone();
    let mount = f.unfiltered.mount();
    mount.restore_trashed(&f.actor, entry, to, false, &mut Vec::new())
}

/// Returns the paths to which the entries of the trash return.
fn trashed(f: &Fixture) -> Result<Vec<String>> {
    let trash = Trash::of(&f.unfiltered);
    trash.prune()?;
    let path = |entry| Ok(trash.return_path(&entry)?.to_string());
    trash.entries(0)?.into_iter().map(path).collect()
}

fn deleted(f: &Fixture) -> Result<BTreeMap<String, Deleted>> {
    let history = f.unfiltered.history();
    let found = history.newest_deleted(&ChangeFilter::default(), None, 9)?;
    Ok(found
        .into_iter()
        .map(|found| (found.path.to_string(), found.entry.deletion))
        .collect())
}

#[test]
fn a_trashed_folder_is_deleted_and_returns_with_its_nodes() -> Result<()> {
    let f = fixture("", &TREE);
    let (file, mount) = (f.id("docs/album/a"), f.unfiltered.mount());
    mount.link(&f.actor, file, f.id("docs"), name("link"))?;
    let ids = || ["docs", "docs/album/a", "docs/link"].map(|path| f.id(path));
    let before = ids();

    let entry = trash(&f, "docs")?;
    assert_eq!(f.paths(&f.unfiltered), ["/other"]);
    assert_eq!(Vec::from_iter(deleted(&f)?.into_keys()), ["/docs"]);
    assert_eq!(trashed(&f)?, ["/docs"]);
    assert_eq!(Trash::of(&f.unfiltered).entries(1000)?, []);

    restore(&f, &entry)?;
    assert_eq!(ids(), before);
    assert!(deleted(&f)?.is_empty() && Trash::of(&f.unfiltered).is_empty());
    Ok(())
}

#[test]
fn an_open_file_is_trashed_with_what_was_written() -> Result<()> {
    let f = fixture("", &[]);
    let mount = f.unfiltered.mount();
    let actor = Actor::for_mount(mount.number(), 0, 0);
    let (_, handle) = mount.create(&actor, location(&f, "new"), 0o644, WRITE)?;
    mount.write(handle, 0, b"text")?;
    let entry = mount.trash(&actor, location(&f, "new"))?;
    mount.release(handle)?;

    restore(&f, &entry)?;
    assert_eq!(f.unfiltered.node(f.id("new"))?.size_bytes(), 4);
    Ok(())
}

#[test]
fn a_trashed_log_never_returns_to_a_newer_database() -> Result<()> {
    let f = fixture("", &[]);
    let mount = f.unfiltered.mount();
    let write = |path, content: &[u8]| {
        let (_, handle) = mount.create(&f.actor, location(&f, path), 0o644, WRITE)?;
        mount.write(handle, 0, content)?;
        mount.release(handle)
    };
    write("db", b"old")?;
    write("db-wal", b"\x37\x7f\x06rows")?;
    let (database, log) = (trash(&f, "db")?, trash(&f, "db-wal")?);

    f.unfiltered.clock().advance(HOUR_NS);
    write("db", b"new")?;
    assert_rejected(ErrorKind::Invalid, restore(&f, &log));

    trash(&f, "db")?;
    restore(&f, &database)?;
    restore(&f, &log)
}

#[test]
fn a_folder_with_a_locked_file_stays_whole() -> Result<()> {
    let f = fixture("", &["docs/", "docs/a", "docs/locked", "docs/z"]);
    let before = f.paths(&f.unfiltered);
    let mount = f.unfiltered.mount();
    mount.open(&f.actor, f.id("docs/locked"), WRITE)?;

    assert_rejected(ErrorKind::Locked, trash(&f, "docs"));
    assert_eq!(f.paths(&f.unfiltered), before);
    Ok(())
}

#[test]
fn the_next_file_with_the_name_is_neither_a_save_nor_replaced() -> Result<()> {
    let f = fixture("", &TREE);
    let entry = trash(&f, "other")?;
    f.put(&f.unfiltered, NodeId::ROOT, name("other"), b"unrelated")?;

    assert!(deleted(&f)?.contains_key("/other"));
    assert_rejected(ErrorKind::Exists, restore(&f, &entry));
    assert_eq!(trashed(&f)?, ["/other"]);
    Ok(())
}

#[test]
fn an_entry_leaves_the_trash_when_it_is_restored_or_purged_elsewhere() -> Result<()> {
    for action in ["undelete", "roll back", "purge"] {
        let f = fixture("", &TREE);
        let before = RestorePoint::At(Timestamp(SECOND_NS));
        let entry = trash(&f, "docs/album")?;
        let deletion = &deleted(&f)?["/docs/album"];

        let history = f.unfiltered.history();
        match action {
            "undelete" => history.undelete(&f.actor, deletion, None).map(drop),
            "purge" => history.purge_deleted(&f.actor, deletion),
            _ => history
                .restore(&f.actor, &DrivePath::default(), before, None)
                .map(drop),
        }?;
        assert_rejected(ErrorKind::NotFound, restore(&f, &entry));
        assert!(trashed(&f)?.is_empty() && Trash::of(&f.unfiltered).is_empty());
    }
    Ok(())
}

#[test]
fn an_entry_returns_to_its_folder_but_never_through_a_symlink() -> Result<()> {
    let f = fixture("", &TREE);
    let mount = f.unfiltered.mount();
    let plant_symlink = |path| {
        let symlink = MakeKind::Symlink(b"../../.config".to_vec());
        mount.make(&f.actor, location(&f, path), symlink, 0o777)
    };
    trash(&f, "docs/album")?;

    f.unfiltered
        .rename(&f.actor, location(&f, "docs"), location(&f, "papers"))?;
    plant_symlink("docs")?;
    assert_eq!(trashed(&f)?, ["/papers/album"]);

    mount.rmdir(&f.actor, NodeId::ROOT, &name("papers"))?;
    plant_symlink("papers")?;
    assert_eq!(trashed(&f)?, ["/album"]);
    Ok(())
}

#[test]
fn deleted_content_stays_for_a_day_even_without_history() -> Result<()> {
    let f = fixture("", &TREE);
    let retention = f.unfiltered.retention();
    retention.set_history_ns(0);
    trash(&f, "other")?;

    for (elapsed_ns, count) in [(DAY_NS - HOUR_NS, 1), (2 * HOUR_NS, 0)] {
        f.unfiltered.clock().advance(elapsed_ns);
        retention.accept_clock()?;
        retention.purge_history()?;
        assert_eq!([deleted(&f)?.len(), trashed(&f)?.len()], [count; 2]);
    }
    Ok(())
}

#[test]
fn the_view_for_links_has_no_trash_at_any_depth() {
    let f = fixture(
        "",
        &[
            ".Trash-1000/",
            "d/",
            "d/.Trash/",
            "d/.Trashes/",
            "d/.larder-trash/",
            "d/.Trash-x",
            "d/Trash",
        ],
    );
    let view = desktop_trash::hide_in(&f.unfiltered);
    assert_eq!(f.paths(&view), ["/d", "/d/.Trash-x", "/d/Trash"]);
    let order = SortOrder {
        by: SortBy::Name,
        is_descending: false,
    };
    let page = view
        .listing()
        .page(NodeId::ROOT, order, ListStart::First, 9)
        .expect("it is listed");
    assert_eq!((page.items.len(), page.total), (1, 1));
}

#[test]
fn search_and_recent_files_omit_a_copied_trash() {
    let f = fixture("", &[".Trash-7/", ".Trash-7/x", "other"]);
    let search = f.unfiltered.search();
    let found = search.by_name("x", None, 9).expect("the search works");
    assert_eq!(found.entries, []);

    let recent = search.recent(9).expect("the files are listed");
    let paths: Vec<_> = recent.iter().map(|hit| hit.path.to_string()).collect();
    assert_eq!(paths, ["/other"]);
}
