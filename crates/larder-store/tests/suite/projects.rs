//! Tests that projects sharing a store are isolated: none sees the data of the others, or loses
//! data because of them.

mod feeds;
mod format;
mod histories;
mod hosted;
mod power_cut;
mod release;
mod server;

use crate::log::fixture::{flip_bit, noise, open};
use larder_core::{ChunkId, ErrorKind, Extent, ManifestRoot, Name, Timestamp};
use larder_store::catalog::{Counts, NewRecord, RecordTable, Unlink};
use larder_store::kv::{Kv, WriteBatch};
use larder_store::{Op, ProjectKv, ProjectStore};
use server::{HOME, MUSIC, PHOTOS, ROOT, Server, page_bodies};

#[test]
fn projects_do_not_see_each_other() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    server.write(HOME, "file", &[b"home"]);
    let before = (
        server.counts(HOME),
        server.catalog(HOME).node(ROOT).expect("the root exists"),
    );
    server.write(PHOTOS, "file", &[b"a photo"]);
    server.write(PHOTOS, "other", &[b"another photo"]);
    server.write(MUSIC, "song", &[b"a song"]);
    assert_eq!(
        before,
        (
            server.counts(HOME),
            server.catalog(HOME).node(ROOT).expect("the root exists")
        )
    );
    assert_eq!(server.names(HOME), ["file"]);
    assert_eq!(server.names(PHOTOS), ["file", "other"]);
    assert_eq!(server.names(MUSIC), ["song"]);
    assert_eq!(server.counts(PHOTOS).nodes, 3);
    let [one, other] =
        [HOME, MUSIC].map(|project| server.catalog(project).new_id().expect("an id is free"));
    assert_eq!(one, other, "ids reveal no activity");
    let root = server.catalog(MUSIC).node(ROOT).expect("the root exists");
    assert_eq!((root.uid, root.gid), (7, 8), "the owner of `home` owns it");
}

#[test]
fn a_chunk_is_missing_until_the_project_possesses_it() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    let bodies: [&[u8]; 2] = [b"of home", b"of photos"];
    let ids = bodies.map(ChunkId::from_body);
    let missing = || [HOME, PHOTOS, MUSIC].map(|project| server.missing(project, &ids));
    server.write(HOME, "file", &bodies[..1]);
    assert_eq!(missing(), [vec![ids[1]], ids.to_vec(), ids.to_vec()]);
    server.write(PHOTOS, "file", &bodies[1..]);
    assert_eq!(missing(), [vec![ids[1]], vec![ids[0]], ids.to_vec()]);
    let lengths = server
        .projects
        .chunks(PHOTOS)
        .lengths(&ids)
        .expect("the index lookup succeeds");
    assert_eq!(lengths, [None, Some(bodies[1].len() as u64)]);
    // Reads are not checked, because a reader learns chunk ids from files that it may read.
    assert_eq!(
        server
            .projects
            .chunks(MUSIC)
            .get(&ids[0])
            .expect("chunk exists"),
        bodies[0]
    );
    // Cover each way in which a project gains possession of a chunk that others already have.
    server.write(PHOTOS, "copy", &bodies[..1]);
    server.write(HOME, "copy", &bodies[1..]);
    let lease = server.store.leases().start();
    ids.iter().for_each(|id| lease.protect(id));
    server
        .projects
        .chunks(MUSIC)
        .possess(&ids)
        .expect("the chunks are recorded");
    assert!(missing().iter().all(Vec::is_empty));
    let rejected = server
        .projects
        .chunks(MUSIC)
        .possess(&[ids[0]; 1025])
        .expect_err("there are too many");
    assert_eq!(rejected.kind(), ErrorKind::Invalid);
}

#[test]
fn sync_to_does_not_wait_for_later_commits() {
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
    bodies
        .iter()
        .for_each(|body| flip_bit(folder.path(), &body[..64], 5000));
    assert_eq!(
        server
            .store
            .scrub(&mut |_| ())
            .expect("the store can be scrubbed")
            .damaged,
        ids
    );
    assert_eq!(
        server.missing(HOME, &ids),
        ids,
        "a device may send them again"
    );
    // Garbage collection must not forget which projects possess the quarantined chunks.
    server.collect();
    server.write(PHOTOS, "file", &[&bodies[0], &bodies[1]]);
    [HOME, PHOTOS, MUSIC]
        .into_iter()
        .for_each(|project| server.assert_possesses_chunks(project));
}

#[test]
fn gc_keeps_the_chunks_of_unopened_projects() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let server = Server::new(store.clone());
    // Large enough to need a manifest page, which both projects share.
    let bodies = page_bodies();
    let bodies: Vec<&[u8]> = bodies.iter().map(|body| &body[..]).collect();
    for project in [PHOTOS, MUSIC] {
        server.write(project, "long", &bodies);
        server.write(project, "file", &[b"replaced"]);
        server.write(project, "file", &[b"present"]);
        let name = Name::new("deleted").expect("the name is valid");
        server.write(project, "deleted", &[b"deleted"]);
        server.commit(
            project,
            vec![Op::Unlink {
                parent: ROOT,
                name,
                mode: Unlink::File,
            }],
        );
    }
    let stored = store.stats().expect("the store is readable").chunks;
    assert_eq!(stored, bodies.len() as u64 + 1 + 3);
    drop(server);
    // No project is open, so their own keys are the only evidence that they exist.
    let server = Server::new(store);
    assert_eq!(server.collect().chunks, 0);
    server.assert_possesses_chunks(PHOTOS);
    server.assert_possesses_chunks(MUSIC);
    let deleted = server
        .catalog(PHOTOS)
        .deleted(ROOT, None)
        .expect("the history is readable");
    assert_eq!(deleted.len(), 1);
    for (project, remaining) in [
        (PHOTOS, bodies.len() as u64 + 1 + 3),
        (MUSIC, bodies.len() as u64 + 1 + 1),
    ] {
        server.purge(project);
        server.collect();
        assert_eq!(
            server.store.stats().expect("the store is readable").chunks,
            remaining
        );
    }
}

#[test]
fn gc_keeps_chunks_referenced_by_project_records() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    let body = b"a piece of an upload";
    let id = ChunkId::from_body(body);
    let len_bytes = body.len() as u64;
    let extents = vec![Extent { id, len_bytes }];
    let root = ManifestRoot {
        size_bytes: len_bytes,
        allocated_bytes: len_bytes,
        depth: 0,
        extents,
    };
    let table = RecordTable::UploadParts;
    let key = b"piece".to_vec();
    let record = NewRecord {
        table,
        key: key.clone(),
        value: Vec::new(),
        indexes: Vec::new(),
        expires: None,
        manifest_root: Some(root),
        feed_project: None,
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
fn gc_repairs_lost_possession_records() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let server = Server::new(store.clone());
    server.write(HOME, "file", &[b"of home", b"shared"]);
    server.write(PHOTOS, "file", &[b"shared", b"of photos"]);
    let ids = [&b"of home"[..], b"shared", b"of photos"].map(ChunkId::from_body);
    drop(server);
    // Delete the possession keys, as if the log had lost them.
    let keys = store
        .kv()
        .scan(b"z", None, usize::MAX)
        .expect("the index lookup succeeds");
    assert_eq!(keys.len(), 3, "chunks that only `home` has need no key");
    let edits = keys.into_iter().map(|(key, _)| (key, None)).collect();
    store
        .kv()
        .apply(WriteBatch {
            edits,
            changes: Vec::new(),
        })
        .expect("the batch is applied");
    let server = Server::new(store);
    assert_eq!(server.missing(PHOTOS, &ids), ids);
    server.collect();
    assert_eq!(server.missing(PHOTOS, &ids), [ids[0]]);
    server.assert_possesses_chunks(HOME);
    server.assert_possesses_chunks(PHOTOS);
}

#[test]
fn wrong_counts_of_each_project_are_corrected() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let server = Server::new(store.clone());
    server.write(HOME, "file", &[b"home"]);
    server.write(PHOTOS, "file", &[b"a photo"]);
    let counts = [HOME, PHOTOS].map(|project| server.counts(project));
    assert_eq!(
        server.projects.counts().expect("the index lookup succeeds"),
        counts.into_iter().sum::<Counts>()
    );
    drop(server);
    // The counts are stored under the key `m`.
    let wrong = store.kv().get(b"m").expect("the index lookup succeeds");
    let edits = vec![(b"m".to_vec(), wrong)];
    let photos = ProjectKv::new(store.kv(), PHOTOS);
    photos
        .apply(WriteBatch {
            edits,
            changes: Vec::new(),
        })
        .expect("the batch is applied");
    let server = Server::new(store);
    let recount = || {
        server
            .projects
            .recount(Timestamp(1))
            .expect("the projects are counted")
    };
    assert_eq!(recount(), [(PHOTOS, (counts[0], counts[1]))]);
    assert!(recount().is_empty());
}

#[test]
fn purged_project_leaves_no_keys() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    for project in [HOME, PHOTOS, MUSIC] {
        server.write(project, "own", &[&project.0.to_le_bytes()]);
        server.write(project, "shared", &[b"shared"]);
    }
    let keys = |project| {
        let kv = ProjectKv::new(server.store.kv(), project);
        kv.scan(b"", None, usize::MAX)
            .expect("the index lookup succeeds")
            .len()
    };
    let others = keys(MUSIC);
    let mut remaining = keys(PHOTOS);
    while remaining > 0 {
        let deleted = server
            .projects
            .purge_project(PHOTOS, 3)
            .expect("the keys are deleted");
        assert_eq!(deleted, remaining.min(3));
        remaining -= deleted;
        server
            .projects
            .recount(Timestamp(1))
            .expect("the others are counted");
        assert_eq!(keys(PHOTOS), remaining);
    }
    assert_eq!(
        server
            .projects
            .purge_project(PHOTOS, 3)
            .expect("nothing is left"),
        0
    );
    assert_eq!(keys(MUSIC), others);
    assert_eq!(
        server.collect().chunks,
        1,
        "only the project's own chunk is deleted"
    );
    server.assert_possesses_chunks(HOME);
    server.assert_possesses_chunks(MUSIC);
    assert_eq!(
        server
            .projects
            .purge_project(HOME, 3)
            .expect_err("home cannot be deleted")
            .kind(),
        ErrorKind::Denied
    );
}

#[test]
fn partly_purged_project_stays_deleted_after_a_restart() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let server = Server::new(store.clone());
    for project in [HOME, PHOTOS, MUSIC] {
        server.write(project, "file", &[b"a file"]);
    }
    let others = [HOME, MUSIC].map(|project| server.counts(project));
    assert_eq!(
        server
            .projects
            .purge_project(PHOTOS, 2)
            .expect("two keys are deleted"),
        2
    );
    drop(server);
    let server = Server::new(store);
    assert!(
        server
            .projects
            .recount(Timestamp(1))
            .expect("the others are counted")
            .is_empty()
    );
    assert_eq!(
        server.projects.counts().expect("the index lookup succeeds"),
        others.into_iter().sum::<Counts>()
    );
    while server
        .projects
        .purge_project(PHOTOS, 2)
        .expect("the keys are deleted")
        > 0
    {}
    server.assert_possesses_chunks(HOME);
    server.assert_possesses_chunks(MUSIC);
}
