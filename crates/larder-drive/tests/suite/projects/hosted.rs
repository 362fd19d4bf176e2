//! Tests device-hosted content in a server's drive.

use super::{ROOT, SECOND, Server, name, read};
use larder_core::{
    ChunkId, DrivePath, Error, ErrorKind, KeepHosted, NodeId, ProjectNumber, Result, Stop,
    Timestamp,
};
use larder_device_proto::{Cancel, ChunkCallback};
use larder_drive::{
    ChunkSource, CopyDepth, MoveEnd, MoveRoute, MoveTarget, ProjectMove, RestorePoint, WriteTarget,
};
use larder_store::catalog::{HostDevice, HostedContent};
use larder_store::{Durability, ProjectStore};
use larder_testkit::{Random, million};
use std::collections::HashSet;
use std::sync::Arc;

/// A chunk source whose host devices are all unreachable.
struct UnreachableSource;

impl ChunkSource for UnreachableSource {
    fn chunks(&self, _: NodeId, _: &[ChunkId], _: &Cancel, _: ChunkCallback<'_>) -> Result<()> {
        Err(Error::unavailable("no device is there"))
    }

    fn device_name(&self, id: &str) -> Result<String> {
        Ok(if id == "removed" {
            String::new()
        } else {
            format!("Anna's {id}")
        })
    }

    fn shut_down(&self) {}
}

/// Records that `devices` host the content of a file.
fn mark_hosted(server: &Server, id: NodeId, devices: &[&str]) {
    let home = &server.home;
    let node = home.node(id).expect("the node exists");
    let hosts = devices
        .iter()
        .map(|device| HostDevice {
            device: (*device).to_owned(),
            node: id,
        })
        .collect();
    let keep = KeepHosted::Cache;
    let hosted = HostedContent {
        is_committed: true,
        ..HostedContent::new(Timestamp(1), keep, hosts)
    };
    let report = vec![hosted.to_op(node.manifest_root().expect("the node is a file"))];
    home.commit(&server.actor, Vec::new(), report, Durability::Process)
        .expect("the report is stored");
    home.hosted()
        .enable_fetching(Arc::new(UnreachableSource), &server.projects.hosted_cache())
        .expect("threads start");
}

#[test]
fn only_published_files_have_host_names() {
    let server = Server::new();
    let home = &server.home;
    let [video, letter] = ["film", "letter"].map(|name| {
        server
            .put(home, (ROOT, name), name.as_bytes())
            .expect("the content is stored")
    });
    mark_hosted(&server, video, &["phone", "laptop", "removed"]);
    let names = |id| {
        home.host_names(&home.node(id).expect("the node exists"))
            .expect("the record is readable")
    };
    assert_eq!(names(video), ["Anna's laptop", "Anna's phone"]);
    assert!(names(letter).is_empty());
}

#[test]
fn an_old_version_of_a_published_file_is_restored_only_if_the_server_has_it() {
    let server = Server::new();
    let home = &server.home;
    let publish = |bytes: &[u8]| {
        server.clock.advance(SECOND);
        let id = server
            .put(home, (ROOT, "film"), bytes)
            .expect("the content is stored");
        mark_hosted(&server, id, &["laptop"]);
        home.node(id)
            .expect("the node exists")
            .manifest_root()
            .expect("the node is a file")
            .extents[0]
            .id
    };
    let [first, _, _] = ["first", "second", "third"].map(|text| publish(text.as_bytes()));
    // Only the device had the first version, and it has overwritten it.
    server.chunks.sweep(|id| *id != first);
    let [film, copy] =
        ["/film", "/copy"].map(|path| DrivePath::parse(path).expect("the path is valid"));
    let restore = |number, to| {
        server.clock.advance(SECOND);
        home.history()
            .restore(&server.actor, &film, RestorePoint::Version(number), to)
    };
    for to in [None, Some(&copy)] {
        let error = restore(1, to).expect_err("nobody has the content");
        assert_eq!(error.kind(), ErrorKind::Invalid);
        assert!(
            error
                .to_string()
                .contains("only on the device that published it"),
            "{error}"
        );
    }
    assert_eq!(read(home, "/film"), b"third");
    assert!(home.resolve(&copy).is_err());

    restore(2, None).expect("the server has the content");
    assert_eq!(read(home, "/film"), b"second");
}

#[test]
fn gc_keeps_cached_chunks_that_an_edit_needs() {
    let server = Server::new();
    let home = &server.home;
    let mut video = Random::new(1).bytes(4 << 20);
    let id = server
        .put(home, (ROOT, "film"), &video)
        .expect("the content is stored");
    let node = home.node(id).expect("the node exists");
    mark_hosted(&server, id, &["laptop"]);

    let reader = Arc::new(home.reader(&node).expect("node is a file"));
    let mut upload = home.upload();
    let mut at = 0;
    while at < reader.size_bytes() {
        at = upload
            .append_range(&reader, at..reader.size_bytes())
            .expect("the content is local");
    }
    upload.write(b"more").expect("the end is stored");
    video.extend_from_slice(b"more");
    // Garbage collection reads the catalog before the edit is committed, and deletes chunks
    // afterwards.
    server.chunks.leases().begin_sweep();
    let mut live = HashSet::new();
    server
        .projects
        .mark(|id| _ = live.insert(*id))
        .expect("the chunks are marked");
    let target = WriteTarget {
        parent: ROOT,
        name: name("film"),
        expect: Vec::new(),
        mtime: None,
        mode: 0o644,
    };
    upload
        .finish(&server.actor, target)
        .expect("the edit is committed");
    server.chunks.sweep(|id| live.contains(id));
    server.chunks.leases().end_sweep();
    assert!(read(home, "/film") == video);
}

#[test]
fn a_large_copy_from_another_project_needs_no_device() {
    let server = Server::new();
    let [home, photos] = [&server.home, &server.photos];
    // A device has published the same content in the destination project.
    let video = server
        .put(home, (ROOT, "film"), b"film")
        .expect("the content is stored");
    mark_hosted(&server, video, &["laptop"]);
    let trip = photos
        .make_folder(&server.actor, ROOT, name("trip"), 0o755)
        .expect("folder was created")
        .id;
    server
        .put(photos, (trip, "film"), b"film")
        .expect("the content is stored");
    // More files than a copy creates in one commit.
    let mut ops = million::batches(photos.catalog(), trip)
        .next()
        .expect("there is a batch");
    ops.truncate(2000);
    photos
        .commit(&server.actor, Vec::new(), ops, Durability::Process)
        .expect("the files are created");

    let to = (ROOT, name("copy"));
    let mut copier = home.copier_from(photos, &server.actor);
    let copied = copier.copy(trip, CopyDepth::Infinity, to);
    copied.expect("the folder is copied");
    server.remove(photos, "trip");
    server.clock.advance(SECOND);
    photos
        .retention()
        .purge_history_older_than(0)
        .expect("the history is purged");
    server.collect_garbage();
    assert_eq!(read(home, "/copy/film"), b"film");
}

#[test]
fn undoing_a_move_keeps_the_stored_copy_of_a_published_file() -> Result<()> {
    let server = Server::new();
    let video = server.put(&server.home, (ROOT, "film"), b"film")?;
    mark_hosted(&server, video, &["laptop"]);
    let [home, photos] = [(0, &server.home), (7, &server.photos)].map(|(number, drive)| MoveEnd {
        project: ProjectNumber(number),
        drive,
    });
    let location = (ROOT, name("film"));
    let run = |from, to, node, target| -> Result<NodeId> {
        let route = MoveRoute {
            from,
            to,
            actor: &server.actor,
            shares_quota: false,
            may_fetch: true,
            names_mover: true,
        };
        let project_move = ProjectMove::begin(route, node, Some(location.clone()), Vec::new())?;
        let prepared = project_move.prepare(target, &|| Ok(()))?;
        let arrived = prepared.outcome.node;
        prepared.commit(|| Ok(()))?;
        Ok(arrived)
    };

    let destination = location.clone().into();
    let copy = run(home, photos, video, MoveTarget::Entry(&destination))?;
    assert_eq!(run(photos, home, copy, MoveTarget::Back)?, video);
    assert_eq!(read(&server.photos, "/film"), b"film");
    Ok(())
}

#[test]
fn large_file_is_committed_even_if_the_client_disconnects() {
    let server = Server::new();
    let home = &server.home;
    let video = server
        .put(home, (ROOT, "film"), b"film")
        .expect("the content is stored");
    mark_hosted(&server, video, &["laptop"]);
    let mut upload = home.upload();
    // Chunks are at most 1 MiB, so this file has too many extents to store inline in the node.
    upload
        .write(&Random::new(1).bytes(65 << 20))
        .expect("the content is stored");
    let content = upload.finalize().expect("the content is stored");
    assert!(content.root().depth > 0);
    let target = WriteTarget {
        parent: ROOT,
        name: name("disk"),
        expect: Vec::new(),
        mtime: None,
        mode: 0o644,
    };
    let stop = Stop::new();
    stop.set();
    stop.scope(|| content.publish(&server.actor, target, Vec::new()))
        .expect("the commit is made");
}
