//! Contents that devices hold, in the drive of a server.

use super::{ROOT, SECOND, Server, name, read};
use larder_core::{ChunkId, Error, Head, KeepHeld, NodeId, ProjectNumber, Result, Stop, Timestamp};
use larder_drive::{ChunkSource, CommitEvent, CopyDepth, WriteTarget};
use larder_protocol::{Cancel, ChunkCallback};
use larder_store::catalog::{HeldContent, Holder, RawTable};
use larder_store::{Durability, Op, ProjectStore};
use larder_testkit::{Random, million};
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Devices that are away.
struct Away;

impl ChunkSource for Away {
    fn chunks(&self, _: NodeId, _: &[ChunkId], _: &Cancel, _: ChunkCallback<'_>) -> Result<()> {
        Err(Error::unavailable("no device is there"))
    }

    fn device_name(&self, id: &str) -> Result<String> {
        Ok(if id == "removed" { String::new() } else { format!("Anna's {id}") })
    }

    fn end(&self) {}
}

/// Reports that these devices have the content of a file.
fn report(server: &Server, id: NodeId, devices: &[&str]) {
    let home = &server.home;
    let node = home.node(id).expect("the node exists");
    let holders = devices.iter().map(|device| Holder { device: (*device).to_owned(), node: id }).collect();
    let keep = KeepHeld::Cache;
    let held = HeldContent { is_committed: true, ..HeldContent::new(Timestamp(1), keep, holders) };
    let report = vec![held.store(node.head().expect("the node is a file"))];
    home.commit(&server.actor, Vec::new(), report, Durability::Process).expect("the report is stored");
    home.held().fetch_from(Arc::new(Away), &server.projects.held_cache()).expect("threads start");
}

#[test]
fn a_published_file_names_its_devices_and_others_none() {
    let server = Server::new();
    let home = &server.home;
    let [film, letter] = ["film", "letter"]
        .map(|name| server.put(home, (ROOT, name), name.as_bytes()).expect("the content is stored"));
    report(&server, film, &["phone", "laptop", "removed"]);
    let names = |id| home.held_by(&home.node(id).expect("the node exists")).expect("the record is readable");
    assert_eq!(names(film), ["Anna's laptop", "Anna's phone"]);
    assert!(names(letter).is_empty());
}

#[test]
fn a_collection_keeps_cached_chunks_that_an_edit_needs() {
    let server = Server::new();
    let home = &server.home;
    let mut film = Random::new(1).bytes(4 << 20);
    let id = server.put(home, (ROOT, "film"), &film).expect("the content is stored");
    let node = home.node(id).expect("the node exists");
    report(&server, id, &["laptop"]);

    let reader = Arc::new(home.reader(&node).expect("node is a file"));
    let mut upload = home.upload();
    let mut at = 0;
    while at < reader.size_bytes() {
        at = upload.carry(&reader, at..reader.size_bytes()).expect("the content is here");
    }
    upload.write(b"more").expect("the end is stored");
    film.extend_from_slice(b"more");
    // The collection reads the catalog before the edit is committed, and deletes chunks afterwards.
    server.chunks.leases().begin_sweep();
    let mut live = HashSet::new();
    server.projects.mark(|id| _ = live.insert(*id)).expect("the chunks are marked");
    let target =
        WriteTarget { parent: ROOT, name: name("film"), expect: Vec::new(), mtime: None, mode: 0o644 };
    upload.finish(&server.actor, target).expect("the edit is committed");
    server.chunks.sweep(|id| live.contains(id));
    server.chunks.leases().end_sweep();
    assert!(read(home, "/film") == film);
}

#[test]
fn a_large_copy_from_another_project_needs_no_device() {
    let server = Server::new();
    let [home, photos] = [&server.home, &server.photos];
    // A device has published the same content where the copy goes.
    let film = server.put(home, (ROOT, "film"), b"film").expect("the content is stored");
    report(&server, film, &["laptop"]);
    let trip = photos.make_folder(&server.actor, ROOT, name("trip"), 0o755).expect("folder was created").id;
    server.put(photos, (trip, "film"), b"film").expect("the content is stored");
    // More than one commit of a copy creates.
    let mut many = million::batches(photos.catalog(), trip).next().expect("there is a batch");
    many.truncate(2000);
    photos.commit(&server.actor, Vec::new(), many, Durability::Process).expect("the files are created");

    let to = (ROOT, name("copy"));
    let mut copier = home.copier_from(photos, &server.actor);
    let copied = copier.copy(trip, CopyDepth::Infinity, to);
    copied.expect("the folder is copied");
    server.remove(photos, "trip");
    server.clock.advance(SECOND);
    photos.retention().purge_history_older(0).expect("the history is purged");
    server.collect();
    assert_eq!(read(home, "/copy/film"), b"film");
}

#[test]
fn a_long_file_is_committed_after_its_client_has_left() {
    let server = Server::new();
    let home = &server.home;
    let film = server.put(home, (ROOT, "film"), b"film").expect("the content is stored");
    report(&server, film, &["laptop"]);
    let mut upload = home.upload();
    // Chunks have at most a MiB, so they do not fit into the node.
    upload.write(&Random::new(1).bytes(65 << 20)).expect("the content is stored");
    let content = upload.seal().expect("the content is stored");
    assert!(content.head().depth > 0);
    let target =
        WriteTarget { parent: ROOT, name: name("disk"), expect: Vec::new(), mtime: None, mode: 0o644 };
    let stop = Stop::new();
    stop.set();
    stop.during(|| content.publish(&server.actor, target, Vec::new())).expect("the commit is made");
}

#[test]
fn an_edit_and_the_request_for_the_rest_are_one_commit() {
    let server = Server::new();
    let home = &server.home;
    let [film, more] = ["film", "more"]
        .map(|name| server.put(home, (ROOT, name), name.as_bytes()).expect("the content is stored"));
    report(&server, film, &["laptop"]);
    let [old, new] = [film, more]
        .map(|id| home.node(id).expect("the node exists").head().expect("the node is a file").clone());
    // From now on, only the device has the film.
    server.chunks.sweep(|id| new.extents.iter().any(|extent| extent.id == *id));
    let size_bytes = old.size_bytes + new.size_bytes;
    let extents = [old.extents, new.extents].concat();
    let head = Head { size_bytes, allocated_bytes: size_bytes, depth: 0, extents };

    let now = server.clock.now();
    let catalog = server.projects.catalog(ProjectNumber::HOME, now).expect("the catalog opens");
    let is_requested = Arc::new(AtomicBool::new(false));
    let seen = is_requested.clone();
    // Called after the commit, and before anything that follows it.
    let look = move |event: &CommitEvent<'_>| {
        let request = catalog.record(RawTable::Fetches, &film.0.to_be_bytes()).expect("the index answers");
        seen.fetch_or(!event.changes.is_empty() && request.is_some(), Ordering::Relaxed);
    };
    let _subscription = home.subscribers().subscribe(Box::new(look), None);
    let edit = Op::SetContent { node: film, head, mtime: Timestamp(1), interim: None, base: None };
    home.commit(&server.actor, Vec::new(), vec![edit], Durability::Process).expect("the edit is committed");
    assert!(is_requested.load(Ordering::Relaxed));
}
