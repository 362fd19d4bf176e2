//! Tests that files in a desktop's trash count as deleted.

use crate::selective_sync::{Fixture, assert_rejected, fixture, name};
use larder_core::{
    DAY_NS, DrivePath, ErrorKind, Location, NodeId, NodeTimes, SECOND_NS, Timestamp,
};
use larder_drive::{
    ChangeFilter, ListStart, RenameFlags, RestorePoint, SortBy, SortOrder, desktop_trash,
};
use larder_store::catalog::{Deleted, Replace};
use larder_store::{Durability, Op};
use std::collections::BTreeMap;

/// A time at which [`with_trashed_album`] had not trashed the album yet.
const BEFORE_TRASHING: RestorePoint = RestorePoint::At(Timestamp(SECOND_NS));

/// Returns a drive in which the folder `album` in `docs` was moved to the trash as `x`.
fn with_trashed_album() -> Fixture {
    let f = fixture(
        "",
        &[
            ".Trash-7/",
            ".Trash-7/info/",
            ".Trash-7/info/x.trashinfo",
            ".Trash-7/files/",
            "docs/",
            "docs/album/",
            "docs/album/a",
            "other",
        ],
    );
    trash(&f, (f.id("docs"), name("album")), "x");
    f
}

/// Lets two seconds pass, then moves a node to the trash under the name `entry`.
fn trash(f: &Fixture, from: Location, entry: &str) {
    f.unfiltered.clock().advance(2 * SECOND_NS);

    let to = (f.id(".Trash-7/files"), name(entry));
    let mount = f.unfiltered.mount();
    mount
        .rename(&f.actor, from, to, RenameFlags::NoReplace)
        .expect("it is trashed");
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
fn an_entry_returns_to_its_folder_or_else_to_the_root() {
    for (renames_folder, restored) in [(false, "/docs/album"), (true, "/album")] {
        let f = with_trashed_album();
        if renames_folder {
            let [from, to] = ["docs", "papers"].map(|text| (NodeId::ROOT, name(text)));
            f.unfiltered
                .rename(&f.actor, from, to)
                .expect("it is renamed");
        }

        let entry = deleted(&f)["/docs/album"].clone();
        let result = f
            .unfiltered
            .history()
            .undelete_many(&f.actor, vec![entry])
            .expect("it is restored");
        assert_eq!(result.paths[0].to_string(), restored);
        let paths = f.paths(&f.unfiltered);
        assert!(paths.contains(&format!("{restored}/a")), "{paths:?}");
        assert!(deleted(&f).is_empty() && !paths.iter().any(|path| path.ends_with(".trashinfo")));
    }
}

#[test]
fn restoring_replaces_nothing_and_purging_removes_the_entry() {
    let f = with_trashed_album();
    f.put(&f.unfiltered, f.id("docs"), name("album"), b"x")
        .expect("it is stored");
    let entry = &deleted(&f)["/docs/album"];
    let history = f.unfiltered.history();
    assert_rejected(ErrorKind::Exists, history.undelete(&f.actor, entry, None));

    history
        .purge_deleted(&f.actor, entry)
        .expect("it is purged");
    assert!(deleted(&f).is_empty());
    let paths = f.paths(&f.unfiltered);
    assert!(!paths.iter().any(|path| path.contains("/x")), "{paths:?}");
}

#[test]
fn restoring_a_path_takes_its_entry_out_of_the_trash() {
    let f = with_trashed_album();
    let entry = deleted(&f)["/docs/album"].clone();
    let path = DrivePath::parse("/docs/album").expect("the path is valid");

    let history = f.unfiltered.history();
    let restored = history.restore(&f.actor, &path, RestorePoint::Latest, None);
    assert_eq!(restored.expect("it is restored").node.id, entry.node);
    assert!(deleted(&f).is_empty());
}

#[test]
fn restoring_to_a_time_takes_the_entry_out_of_the_trash() {
    for path in ["/docs/album", "/docs", "/"] {
        let f = with_trashed_album();
        let trashed = [".Trash-7/files/x", ".Trash-7/files/x/a"].map(|path| f.id(path));
        let path = DrivePath::parse(path).expect("the path is valid");

        let history = f.unfiltered.history();
        let restored = history.restore(&f.actor, &path, BEFORE_TRASHING, None);
        restored.expect("it is restored");

        assert_eq!([f.id("docs/album"), f.id("docs/album/a")], trashed);
        assert!(deleted(&f).is_empty(), "{path}");
    }
}

#[test]
fn restoring_a_version_takes_the_file_out_of_the_trash() {
    let f = with_trashed_album();
    let path = DrivePath::parse("/other").expect("the path is valid");
    let first = f.unfiltered.resolve(&path).expect("the file exists");
    f.put(
        &f.unfiltered,
        NodeId::ROOT,
        name("other"),
        b"second version",
    )
    .expect("it is stored");
    trash(&f, (NodeId::ROOT, name("other")), "y");

    let history = f.unfiltered.history();
    let restored = history.restore(&f.actor, &path, RestorePoint::Version(1), None);
    let restored = restored.expect("it is restored").node;

    assert_eq!((restored.id, restored.content), (first.id, first.content));
    assert!(!deleted(&f).contains_key("/other"));
}

#[test]
fn restoring_to_a_time_keeps_the_newer_files_of_an_entry() {
    for path in ["/docs", "/"] {
        let f = with_trashed_album();
        let photo = f.id(".Trash-7/files/x/a");
        f.put(&f.unfiltered, f.id("docs"), name("newer"), b"x")
            .expect("it is stored");
        let newer = f.id("docs/newer");
        trash(&f, (NodeId::ROOT, name("docs")), "y");
        let path = DrivePath::parse(path).expect("the path is valid");

        let history = f.unfiltered.history();
        let restored = history.restore(&f.actor, &path, BEFORE_TRASHING, None);

        assert_eq!(restored.expect("it is restored").skipped, 0);
        assert_eq!([f.id("docs/newer"), f.id("docs/album/a")], [newer, photo]);
        assert!(deleted(&f).is_empty(), "{path}");
    }
}

#[test]
fn undoing_a_restore_to_a_time_lists_the_entry_as_deleted_again() {
    let f = with_trashed_album();
    let photo = f.id(".Trash-7/files/x/a");
    let path = DrivePath::parse("/docs").expect("the path is valid");
    let (clock, history) = (f.unfiltered.clock(), f.unfiltered.history());
    clock.advance(SECOND_NS);
    let restore = ChangeFilter {
        since: Some(clock.now()),
        ..ChangeFilter::default()
    };
    clock.advance(SECOND_NS);
    let restored = history.restore(&f.actor, &path, BEFORE_TRASHING, None);
    restored.expect("it is restored");

    history.undo(&f.actor, &restore).expect("it is undone");

    let entry = &deleted(&f)["/docs/album"];
    let restored = history.undelete(&f.actor, entry, None);
    restored.expect("it is restored again");
    assert_eq!(f.id("docs/album/a"), photo);
}

#[test]
fn restoring_a_copy_or_another_path_leaves_the_trash_alone() {
    let f = with_trashed_album();
    let entries = deleted(&f);
    let [docs, copy, other] =
        ["/docs", "/copy", "/other"].map(|path| DrivePath::parse(path).expect("the path is valid"));

    for (path, to) in [(&docs, Some(&copy)), (&other, None)] {
        let history = f.unfiltered.history();
        let restored = history.restore(&f.actor, path, BEFORE_TRASHING, to);
        restored.expect("it is restored");
        assert_eq!(deleted(&f), entries, "{path}");
    }
}

#[test]
fn purging_the_deleted_files_of_a_folder_includes_the_trash() {
    let f = with_trashed_album();
    let purge = |path: &str| {
        let path = DrivePath::parse(path).expect("the path is valid");
        let purged = f.unfiltered.history().purge_deleted_in(&f.actor, &path);
        purged.expect("the deleted files are purged")
    };
    assert_eq!((purge("/other"), deleted(&f).len()), (0, 1));
    assert_eq!((purge("/docs"), deleted(&f).len()), (1, 0));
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
    let f = with_trashed_album();
    let search = f.unfiltered.search();
    let found = search.by_name("x", None, 9).expect("the search works");
    assert_eq!(found.entries, []);

    let recent = search.recent(9).expect("the files are listed");
    let paths: Vec<_> = recent.iter().map(|hit| hit.path.to_string()).collect();
    assert_eq!(paths, ["/other"]);
}

/// Lets `days` pass with a retention period of 30 days, and returns how many entries expire.
fn expire_after(f: &Fixture, days: i64) -> usize {
    let retention = f.unfiltered.retention();
    retention.set_history_ns(30 * DAY_NS);
    f.unfiltered.clock().advance(days * DAY_NS);
    retention.accept_clock().expect("the clock is accepted");

    retention.purge_history().expect("the history is purged");
    let history = f.unfiltered.history();
    history.expire_trashed().expect("the trash is checked")
}

/// Returns a drive in which a device whose clock is 40 days behind has just trashed `thesis`.
fn trashed_by_a_slow_clock() -> Fixture {
    let f = fixture("", &[".Trash-7/", ".Trash-7/files/", "thesis"]);
    let file = f.unfiltered.node(f.id("thesis")).expect("it exists");
    expire_after(&f, 40);

    let device_time = Timestamp(file.ctime.0 + SECOND_NS);
    let ops = vec![
        Op::SetTimes(vec![NodeTimes {
            node: file.id,
            base_ctime: Some(file.ctime),
            mtime: None,
            ctime: device_time,
        }]),
        Op::Rename {
            from: (NodeId::ROOT, name("thesis")),
            to: (f.id(".Trash-7/files"), name("thesis")),
            replace: Replace::Nothing,
        },
    ];
    f.unfiltered
        .commit(&f.actor, Vec::new(), ops, Durability::Process)
        .expect("it is trashed");
    let trashed = f.unfiltered.node(file.id).expect("it exists");
    assert_eq!(trashed.ctime, device_time);
    f
}

#[test]
fn retention_counts_from_the_commit_and_not_from_the_clock_of_a_device() {
    let f = trashed_by_a_slow_clock();
    assert!(deleted(&f)["/thesis"].at >= Timestamp(40 * DAY_NS));
    assert_eq!([0, 29, 2].map(|days| expire_after(&f, days)), [0, 0, 1]);
}

#[test]
#[should_panic(expected = "the entry stays for a day")]
fn known_fault_trash_without_history_ignores_the_clock_of_a_device() {
    let f = trashed_by_a_slow_clock();
    let retention = f.unfiltered.retention();
    retention.set_history_ns(0);
    f.unfiltered.clock().advance(SECOND_NS);
    let history = f.unfiltered.history();
    let expire = || history.expire_trashed().expect("the trash is checked");
    assert_eq!(expire(), 0);

    retention.purge_history().expect("the history is purged");
    assert_eq!(expire(), 0, "the entry stays for a day");
}

#[test]
fn old_files_do_not_expire_at_once_when_their_folder_becomes_a_trash() {
    let f = fixture("", &["work/", "work/files/", "work/files/thesis"]);
    expire_after(&f, 40);

    let [from, to] = ["work", ".Trash-7"].map(|text| (NodeId::ROOT, name(text)));
    f.unfiltered
        .rename(&f.actor, from, to)
        .expect("it is renamed");
    assert_eq!([0, 29, 2].map(|days| expire_after(&f, days)), [0, 0, 1]);
}
