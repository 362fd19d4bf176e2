//! A data directory's format version is raised before writing the first key that format 1 readers
//! do not understand, because their garbage collection would delete the chunks of other projects.

use super::server::{HOME, PHOTOS, Server};
use crate::log::fixture::{SMALL, log_deps, open};
use larder_store::log::{IoEvent, IoTrace, LogDeps, LogStore};
use std::path::Path;
use std::sync::Arc;

/// Returns the format version in the superblock. Format 1 readers reject any version other than 1.
fn version(folder: &Path) -> u8 {
    std::fs::read(folder.join("superblock")).expect("the superblock is read")[8]
}

#[test]
fn format_is_raised_before_the_first_project_key() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let trace = Arc::new(IoTrace::recording());
    let deps = LogDeps {
        trace: Some(trace.clone()),
        ..log_deps()
    };
    let store = LogStore::open(folder.path(), SMALL, &deps).expect("the store opens");
    let server = Server::new(store.clone());
    server.write(HOME, "file", &[b"shared"]);
    store.checkpoint().expect("the index is written");
    assert_eq!(
        version(folder.path()),
        1,
        "a server with one project keeps the format"
    );
    server.write(PHOTOS, "file", &[b"shared"]);
    assert_eq!(version(folder.path()), 2);
    let events = trace.events();
    let position =
        |matches: &dyn Fn(&IoEvent) -> bool| events.iter().position(matches).expect("an event");
    let written = |event: &IoEvent, file: &str, matches: &dyn Fn(&[u8]) -> bool| match event {
        IoEvent::Write(name, _, bytes) => name.starts_with(file) && matches(bytes),
        _ => false,
    };
    // 4 is the record kind for a META record with such keys. Format 1 readers treat it as
    // corruption, and therefore delete nothing.
    let has_new_record = |bytes: &[u8]| bytes.windows(5).any(|bytes| bytes == b"LRD1\x04");
    let first = position(&|event| written(event, "segments/", &has_new_record));
    let raised = position(&|event| written(event, "superblock.new", &|bytes| bytes[8] == 2));
    let renamed = IoEvent::Rename("superblock.new".into(), "superblock".into());
    let mut durable = events[raised..first]
        .iter()
        .skip_while(|event| **event != renamed);
    assert!(
        durable.any(|event| *event == IoEvent::SyncFolder(String::new())),
        "before the first record"
    );
    store.checkpoint().expect("the index is written");
    drop(server);
    drop(store);
    assert_eq!(version(folder.path()), 2);
    Server::new(open(folder.path())).assert_possesses_chunks(PHOTOS);
}

#[test]
fn lost_superblock_is_recreated_with_the_format_of_the_log() {
    for (project, expected) in [(HOME, 1), (PHOTOS, 2)] {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        Server::new(open(folder.path())).write(project, "file", &[b"a file"]);
        std::fs::remove_file(folder.path().join("superblock")).expect("the file is removed");
        let server = Server::new(open(folder.path()));
        assert_eq!(version(folder.path()), expected);
        server.assert_possesses_chunks(project);
        assert_eq!(server.names(project), ["file"]);
    }
}
