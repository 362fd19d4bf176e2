//! Tests that files in a desktop's trash count as deleted.

use crate::selective_sync::{Fixture, assert_rejected, fixture, name};
use larder_core::{ErrorKind, NodeId};
use larder_drive::{ChangeFilter, ListStart, SortBy, SortOrder, desktop_trash};
use larder_store::catalog::Deleted;
use std::collections::BTreeMap;

/// Returns a drive whose trash holds the folder `x`, with `path` in its record.
fn trashed_from(path: &str) -> Fixture {
    let trash = [
        ".Trash-7/",
        ".Trash-7/info/",
        ".Trash-7/files/",
        ".Trash-7/files/x/",
        ".Trash-7/files/x/a",
    ];
    let f = fixture("", &[&trash[..], &["docs/", "taken"]].concat());
    let record = format!("[Trash Info]\nPath={path}\n");
    f.put(
        &f.unfiltered,
        f.id(".Trash-7/info"),
        name("x.trashinfo"),
        record.as_bytes(),
    )
    .expect("it is stored");
    f
}

fn deleted(f: &Fixture) -> BTreeMap<String, Deleted> {
    let found = f
        .unfiltered
        .history()
        .newest_deleted(&ChangeFilter::default(), None, 9)
        .expect("it is listed");
    found
        .into_iter()
        .map(|found| (found.path.to_string(), found.entry.deletion))
        .collect()
}

#[test]
fn entries_are_restored_with_changes_that_arrive_later() {
    for (recorded, listed, restored) in [
        ("docs/my%20album", "/docs/my album", "/docs/my album"),
        ("gone/album", "/gone/album", "/album"),
        ("../album", "/x", "/x"),
        ("/mnt/album", "/x", "/x"),
        ("", "/x", "/x"),
    ] {
        let f = trashed_from(recorded);
        let entry = deleted(&f)[listed].clone();
        f.put(&f.unfiltered, entry.node, name("late"), b"x")
            .expect("it is stored");
        let result = f
            .unfiltered
            .history()
            .undelete_many(&f.actor, vec![entry])
            .expect("it is restored");
        assert_eq!(result.paths[0].to_string(), restored);
        let paths = f.paths(&f.unfiltered);
        assert!(paths.contains(&format!("{restored}/late")), "{paths:?}");
        assert!(deleted(&f).is_empty() && !paths.iter().any(|path| path.ends_with(".trashinfo")));
    }
}

#[test]
fn restoring_replaces_nothing_and_purging_removes_the_entry() {
    let f = trashed_from("taken");
    let entry = &deleted(&f)["/taken"];
    assert_rejected(
        ErrorKind::Exists,
        f.unfiltered.history().undelete(&f.actor, entry, None),
    );
    f.unfiltered
        .history()
        .purge_deleted(&f.actor, entry)
        .expect("it is purged");
    assert!(deleted(&f).is_empty());
    assert_eq!(
        f.paths(&f.unfiltered),
        [
            "/.Trash-7",
            "/.Trash-7/files",
            "/.Trash-7/info",
            "/docs",
            "/taken"
        ]
    );
}

#[test]
fn a_restored_entry_cannot_be_purged() {
    let f = fixture(
        "",
        &[
            ".Trash/",
            ".Trash/7/",
            ".Trash/7/info",
            ".Trash/7/files/",
            ".Trash/7/files/a",
        ],
    );
    let entry = &deleted(&f)["/a"];
    f.unfiltered
        .history()
        .undelete(&f.actor, entry, None)
        .expect("it is restored");
    assert_rejected(
        ErrorKind::NotFound,
        f.unfiltered.history().purge_deleted(&f.actor, entry),
    );
    assert_eq!(f.id("a"), entry.node);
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
fn search_and_recent_files_omit_the_trash() {
    let f = trashed_from("album");
    let search = f.unfiltered.search();
    let found = search.by_name("x", None, 9).expect("the search works");
    assert_eq!(found.entries, []);

    let recent = search.recent(9).expect("the files are listed");
    let paths: Vec<_> = recent.iter().map(|hit| hit.path.to_string()).collect();
    assert_eq!(paths, ["/taken"]);
}
