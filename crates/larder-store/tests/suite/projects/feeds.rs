//! Each project has its own change feed, which other projects neither add to nor slow down.

use super::server::{HOME, MUSIC, PHOTOS, Server};
use crate::log::fixture::{noise, open, open_with_trace};
use larder_core::ProjectNumber;
use larder_store::CatalogChange;
use larder_store::catalog::Cursor;
use larder_store::log::IoOperation;
use std::collections::BTreeMap;

/// The errno for an I/O error.
const EIO: i32 = 5;

fn read_all(
    server: &Server,
    project: ProjectNumber,
    mut cursor: Cursor,
    step: usize,
) -> Vec<CatalogChange> {
    let catalog = server.catalog(project);
    let mut seen = Vec::new();
    loop {
        let (changes, next) = catalog
            .changes(&cursor, step)
            .expect("the feed reaches back");
        assert!(changes.len() <= step && next.0 >= cursor.0);
        cursor = next;
        if changes.is_empty() {
            return seen;
        }
        seen.extend(changes);
    }
}

#[test]
fn project_feed_has_only_its_own_changes() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let server = Server::new(store.clone());
    let mut expected: BTreeMap<ProjectNumber, Vec<CatalogChange>> = BTreeMap::new();
    let mut cursors = Vec::new();
    for i in 0..300 {
        let project = [HOME, PHOTOS, MUSIC, PHOTOS][i % 4];
        if i % 50 == 0 {
            let seen = [HOME, PHOTOS, MUSIC].map(|feed_project| {
                (
                    feed_project,
                    expected.get(&feed_project).map_or(0, Vec::len),
                )
            });
            cursors.push((
                server
                    .catalog(project)
                    .latest_cursor()
                    .expect("the catalog is readable"),
                seen,
            ));
        }
        // Long enough that the log continues in new segments.
        let committed = server.write(
            project,
            &format!("file{}", i % 7),
            &[&noise(i as u64, 10_000)],
        );
        expected
            .entry(project)
            .or_default()
            .extend(committed.changes);
    }
    let check = |server: &Server| {
        for step in [1, 3, usize::MAX] {
            for (cursor, seen) in &cursors {
                for (project, before) in seen {
                    let remaining = &expected[project][*before..];
                    assert_eq!(
                        read_all(server, *project, cursor.clone(), step),
                        remaining,
                        "project {project}"
                    );
                }
            }
            assert_eq!(
                read_all(server, MUSIC, Cursor::default(), step),
                expected[&MUSIC]
            );
        }
    };
    check(&server);
    drop(server);
    drop(store);
    // After a restart, the positions have to be found by reading the log.
    check(&Server::new(open(folder.path())));
}

#[test]
fn the_cursor_after_a_change_is_the_same_for_all_readers() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    let photos = server.catalog(PHOTOS);
    server.write(PHOTOS, "old", &[b"a photo"]);
    let early = photos.latest_cursor().expect("the catalog is readable");
    server.write(HOME, "file", &[b"1"]);
    let late = photos.latest_cursor().expect("the catalog is readable");
    let changes = server.write(PHOTOS, "new", &[b"another photo"]).changes;
    let read = |after: &Cursor| {
        photos
            .changes(after, changes.len())
            .expect("the feed reaches back")
    };
    let first = read(&early);
    server.write(HOME, "file", &[b"2"]);
    assert_eq!(read(&late), first);
    assert_eq!(first.0, changes);
    assert_eq!(
        photos
            .changes(&first.1, 10)
            .expect("the feed reaches back")
            .0,
        []
    );
}

#[test]
fn a_busy_project_costs_others_no_reads() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let (store, trace) = open_with_trace(folder.path());
    let server = Server::new(store.clone());
    server.write(PHOTOS, "file", &[b"a photo"]);
    let quiet = server.catalog(PHOTOS);
    let before = quiet.latest_cursor().expect("the catalog is readable");
    for i in 0..300 {
        server.write(HOME, &format!("file{i}"), &[&noise(i, 10_000)]);
    }
    trace.fail(IoOperation::Read, 0, u64::MAX, EIO);
    let (changes, after) = quiet.changes(&before, 10).expect("nothing is read");
    assert_eq!(
        (changes, &after),
        (
            Vec::new(),
            &quiet.latest_cursor().expect("the catalog is readable")
        )
    );
    trace.clear_faults();
    // Even collecting what other projects wrote does not invalidate this project's cursor.
    assert!(
        store
            .collect(|_| Ok(0), &mut |_| ())
            .expect("the garbage is collected")
            .segments
            > 0
    );
    let committed = server.write(PHOTOS, "file", &[b"another photo"]);
    assert_eq!(
        quiet.changes(&before, 10).expect("the feed reaches back").0,
        committed.changes
    );
}
