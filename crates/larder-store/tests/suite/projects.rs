//! Tests projects that share a store: none sees or loses anything because of the others.

mod cuts;
mod feeds;
mod format;
mod held;
mod histories;
mod server;

use crate::log::fixture::{flip, noise, open};
use larder_core::{ChunkId, ErrorKind, Extent, Head, Name, Timestamp};
use larder_store::catalog::{Counts, NewRecord, RecordTable, Unlink};
use larder_store::kv::{Kv, WriteBatch};
use larder_store::{Op, ProjectKv, ProjectStore};
use server::{HOME, MUSIC, PHOTOS, ROOT, Server, page_bodies};

#[test]
fn projects_do_not_see_each_other() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    server.write(HOME, "file", &[b"home"]);
    let before = (server.counts(HOME), server.catalog(HOME).node(ROOT).expect("the root exists"));
    server.write(PHOTOS, "file", &[b"a photo"]);
    server.write(PHOTOS, "other", &[b"another photo"]);
    server.write(MUSIC, "song", &[b"a song"]);
    assert_eq!(before, (server.counts(HOME), server.catalog(HOME).node(ROOT).expect("the root exists")));
    assert_eq!(server.names(HOME), ["file"]);
    assert_eq!(server.names(PHOTOS), ["file", "other"]);
    assert_eq!(server.names(MUSIC), ["song"]);
    assert_eq!(server.counts(PHOTOS).nodes, 3);
    let [one, other] = [HOME, MUSIC].map(|project| server.catalog(project).new_id().expect("an id is free"));
    assert_eq!(one, other, "ids reveal no activity");
    let root = server.catalog(MUSIC).node(ROOT).expect("the root exists");
    assert_eq!((root.uid, root.gid), (7, 8), "the owner of `home` owns it");
}

#[test]
fn a_chunk_is_missing_until_its_project_has_it() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    let bodies: [&[u8]; 2] = [b"of home", b"of photos"];
    let ids = bodies.map(ChunkId::from_body);
    let missing = || [HOME, PHOTOS, MUSIC].map(|project| server.missing(project, &ids));
    server.write(HOME, "file", &bodies[..1]);
    assert_eq!(missing(), [vec![ids[1]], ids.to_vec(), ids.to_vec()]);
    server.write(PHOTOS, "file", &bodies[1..]);
    assert_eq!(missing(), [vec![ids[1]], vec![ids[0]], ids.to_vec()]);
    let lengths = server.projects.chunks(PHOTOS).lengths(&ids).expect("the index answers");
    assert_eq!(lengths, [None, Some(bodies[1].len() as u64)]);
    // A reader knows a chunk from a file that it may read.
    assert_eq!(server.projects.chunks(MUSIC).get(&ids[0]).expect("chunk exists"), bodies[0]);
    // Each way by which a project gets a chunk that others have.
    server.write(PHOTOS, "copy", &bodies[..1]);
    server.write(HOME, "copy", &bodies[1..]);
    let lease = server.store.leases().start();
    ids.iter().for_each(|id| lease.hold(id));
    server.projects.chunks(MUSIC).possess(&ids).expect("the chunks are recorded");
    assert!(missing().iter().all(Vec::is_empty));
    let refused = server.projects.chunks(MUSIC).possess(&[ids[0]; 1025]).expect_err("there are too many");
    assert_eq!(refused.kind(), ErrorKind::Invalid);
}

#[test]
fn a_durable_commit_waits_for_no_later_one() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    let chunks = server.projects.chunks(HOME);
    let committed = server.write(HOME, "file", &[b"one"]);
    let syncs_after = |position: u64| {
        chunks.sync_to(position).expect("the log is durable");
        server.store.sync_stats().count
    };
    let first = syncs_after(committed.position);
    server.write(HOME, "other", &[b"two"]);
    assert_eq!([committed.position, 0].map(syncs_after), [first, first + 1]);
}

#[test]
fn a_repaired_chunk_belongs_to_all_its_projects() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    let bodies = [noise(1, 20_000), noise(2, 20_000)];
    let ids = bodies.each_ref().map(|body| ChunkId::from_body(body));
    server.write(HOME, "file", &[&bodies[0], &bodies[1]]);
    server.write(MUSIC, "file", &[&bodies[1]]);
    bodies.iter().for_each(|body| flip(folder.path(), &body[..64], 5000));
    assert_eq!(server.store.scrub(&mut |_| ()).expect("the store can be scrubbed").damaged, ids);
    assert_eq!(server.missing(HOME, &ids), ids, "a device may send them again");
    // It must not forget to whom they belong.
    server.collect();
    server.write(PHOTOS, "file", &[&bodies[0], &bodies[1]]);
    [HOME, PHOTOS, MUSIC].into_iter().for_each(|project| server.check(project));
}

#[test]
fn a_collection_keeps_projects_without_records() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let server = Server::new(store.clone());
    // Long enough for a manifest page, which both projects have.
    let bodies = page_bodies();
    let bodies: Vec<&[u8]> = bodies.iter().map(|body| &body[..]).collect();
    for project in [PHOTOS, MUSIC] {
        server.write(project, "long", &bodies);
        server.write(project, "file", &[b"replaced"]);
        server.write(project, "file", &[b"present"]);
        let name = Name::new("deleted").expect("the name is valid");
        server.write(project, "deleted", &[b"deleted"]);
        server.commit(project, vec![Op::Unlink { parent: ROOT, name, what: Unlink::File }]);
    }
    let stored = store.stats().expect("the store is readable").chunks;
    assert_eq!(stored, bodies.len() as u64 + 1 + 3);
    drop(server);
    // No project is open, and nothing but their own keys says that they exist.
    let server = Server::new(store);
    assert_eq!(server.collect().chunks, 0);
    server.check(PHOTOS);
    server.check(MUSIC);
    let deleted = server.catalog(PHOTOS).deleted(ROOT, None).expect("the history is readable");
    assert_eq!(deleted.len(), 1);
    for (project, left) in [(PHOTOS, bodies.len() as u64 + 1 + 3), (MUSIC, bodies.len() as u64 + 1 + 1)] {
        server.purge(project);
        server.collect();
        assert_eq!(server.store.stats().expect("the store is readable").chunks, left);
    }
}

#[test]
fn a_collection_keeps_what_records_of_projects_have() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    let body = b"a piece of an upload";
    let id = ChunkId::from_body(body);
    let len_bytes = body.len() as u64;
    let extents = vec![Extent { id, len_bytes }];
    let head = Head { size_bytes: len_bytes, allocated_bytes: len_bytes, depth: 0, extents };
    let table = RecordTable::Pieces;
    let key = b"piece".to_vec();
    let record = NewRecord {
        table,
        key: key.clone(),
        value: Vec::new(),
        indexes: Vec::new(),
        expires: None,
        head: Some(head),
        news: None,
    };
    let lease = server.store.leases().start();
    server.put(PHOTOS, &lease, body);
    server.commit(PHOTOS, vec![Op::Put(Box::new(record))]);
    drop(lease);
    assert_eq!(server.collect().chunks, 0);
    assert_eq!(server.missing(PHOTOS, &[id]), []);
    server.commit(PHOTOS, vec![Op::Remove { table, key }]);
    assert_eq!(server.collect().chunks, 1);
}

#[test]
fn a_collection_records_what_projects_have() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let server = Server::new(store.clone());
    server.write(HOME, "file", &[b"of home", b"shared"]);
    server.write(PHOTOS, "file", &[b"shared", b"of photos"]);
    let ids = [&b"of home"[..], b"shared", b"of photos"].map(ChunkId::from_body);
    drop(server);
    // As if the log had lost them.
    let keys = store.kv().scan(b"z", None, usize::MAX).expect("the index answers");
    assert_eq!(keys.len(), 3, "what only `home` has needs no key");
    let edits = keys.into_iter().map(|(key, _)| (key, None)).collect();
    store.kv().apply(WriteBatch { edits, changes: Vec::new() }).expect("the batch is applied");
    let server = Server::new(store);
    assert_eq!(server.missing(PHOTOS, &ids), ids);
    server.collect();
    assert_eq!(server.missing(PHOTOS, &ids), [ids[0]]);
    server.check(HOME);
    server.check(PHOTOS);
}

#[test]
fn wrong_counts_of_each_project_are_corrected() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let server = Server::new(store.clone());
    server.write(HOME, "file", &[b"home"]);
    server.write(PHOTOS, "file", &[b"a photo"]);
    let counts = [HOME, PHOTOS].map(|project| server.counts(project));
    assert_eq!(server.projects.counts().expect("the index answers"), counts.into_iter().sum::<Counts>());
    drop(server);
    // The counts are stored as `m`.
    let wrong = store.kv().get(b"m").expect("the index answers");
    let edits = vec![(b"m".to_vec(), wrong)];
    let photos = ProjectKv::new(store.kv(), PHOTOS);
    photos.apply(WriteBatch { edits, changes: Vec::new() }).expect("the batch is applied");
    let server = Server::new(store);
    let recount = || server.projects.recount(Timestamp(1)).expect("the projects are counted");
    assert_eq!(recount(), [(PHOTOS, (counts[0], counts[1]))]);
    assert!(recount().is_empty());
}

#[test]
fn a_forgotten_project_leaves_no_key() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    for project in [HOME, PHOTOS, MUSIC] {
        server.write(project, "own", &[&project.0.to_le_bytes()]);
        server.write(project, "shared", &[b"shared"]);
    }
    let keys = |project| {
        let kv = ProjectKv::new(server.store.kv(), project);
        kv.scan(b"", None, usize::MAX).expect("the index answers").len()
    };
    let others = keys(MUSIC);
    let mut left = keys(PHOTOS);
    while left > 0 {
        let deleted = server.projects.forget(PHOTOS, 3).expect("the keys are deleted");
        assert_eq!(deleted, left.min(3));
        left -= deleted;
        server.projects.recount(Timestamp(1)).expect("the others are counted");
        assert_eq!(keys(PHOTOS), left);
    }
    assert_eq!(server.projects.forget(PHOTOS, 3).expect("nothing is left"), 0);
    assert_eq!(keys(MUSIC), others);
    assert_eq!(server.collect().chunks, 1, "only its own chunk goes");
    server.check(HOME);
    server.check(MUSIC);
    assert_eq!(server.projects.forget(HOME, 3).expect_err("it stays").kind(), ErrorKind::Denied);
}

#[test]
fn a_restart_forgets_no_deletion_of_a_project() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let server = Server::new(store.clone());
    for project in [HOME, PHOTOS, MUSIC] {
        server.write(project, "file", &[b"a file"]);
    }
    let others = [HOME, MUSIC].map(|project| server.counts(project));
    assert_eq!(server.projects.forget(PHOTOS, 2).expect("two keys are deleted"), 2);
    drop(server);
    let server = Server::new(store);
    assert!(server.projects.recount(Timestamp(1)).expect("the others are counted").is_empty());
    assert_eq!(server.projects.counts().expect("the index answers"), others.into_iter().sum::<Counts>());
    while server.projects.forget(PHOTOS, 2).expect("the keys are deleted") > 0 {}
    server.check(HOME);
    server.check(MUSIC);
}
