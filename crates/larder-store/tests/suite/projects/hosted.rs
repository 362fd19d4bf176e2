//! Contents that devices hold: what garbage collection keeps of them, and what they prove.

use super::server::{HOME, MUSIC, PHOTOS, ROOT, Server};
use crate::log::fixture::open;
use larder_core::{ChunkId, KeepHeld, Name, NodeId, ProjectNumber, Timestamp};
use larder_store::catalog::{HeldContent, Holder, RawTable, Unlink};
use larder_store::log::Mark;
use larder_store::{Op, ProjectStore};

/// Creates a file of one chunk that a device holds. The project need not have the chunk.
fn hold(server: &Server, project: ProjectNumber, text: &str, body: &[u8], keep: KeepHeld) -> ChunkId {
    server.projects.check_reads(project);
    server.list(project, text, &[body]);
    let held = HeldContent { is_committed: true, ..HeldContent::new(Timestamp(1), keep, laptop()) };
    report(server, project, text, held);
    ChunkId::from_body(body)
}

fn laptop() -> Vec<Holder> {
    vec![Holder { device: "laptop".to_owned(), node: NodeId(7) }]
}

/// Records that a device has the content of a file.
fn report(server: &Server, project: ProjectNumber, text: &str, held: HeldContent) {
    let node = server
        .catalog(project)
        .lookup(ROOT, &Name::new(text).expect("the name is valid"))
        .expect("the file exists");
    server.commit(project, vec![held.store(node.head().expect("the node is a file"))]);
}

#[test]
fn a_held_content_gives_no_access_to_chunks_of_others() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    server.write(MUSIC, "song", &[b"secret"]);
    let secret = hold(&server, PHOTOS, "guess", b"secret", KeepHeld::Always);
    // A collection records what the files of a project list, but not what only a device has.
    for _ in 0..2 {
        server.collect();
        assert_eq!(server.missing(PHOTOS, &[secret]), [secret]);
        assert!(server.projects.chunks(PHOTOS).get(&secret).is_err());
        assert!(server.projects.chunks(PHOTOS).try_get(&secret).is_none());
    }
    assert_eq!(server.projects.chunks(MUSIC).get(&secret).expect("the project has the chunk"), "secret");
}

#[test]
fn a_content_that_is_held_during_a_collection_proves_nothing() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    server.write(HOME, "file", &[b"any"]);
    server.write(MUSIC, "song", &[b"secret"]);
    let mut secret = None;
    // The files of `home` are read first.
    let mark = |live: Mark<'_>| {
        server.projects.mark(|id| {
            secret.get_or_insert_with(|| hold(&server, PHOTOS, "guess", b"secret", KeepHeld::Cache));
            live(id);
        })
    };
    server.store.collect(mark, &mut |_| ()).expect("the garbage is collected");
    let secret = secret.expect("the collection found a chunk");
    assert_eq!(server.missing(PHOTOS, &[secret]), [secret]);
}

#[test]
fn a_report_deletes_no_chunk_of_earlier_files() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    server.write(PHOTOS, "film", &[b"film"]);
    let held = HeldContent::new(Timestamp(1), KeepHeld::Never, laptop());
    report(&server, PHOTOS, "film", held);
    server.collect();
    server.check(PHOTOS);
}

#[test]
fn fetched_chunks_are_kept_as_the_setting_says() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    let cached = hold(&server, PHOTOS, "cached", b"cached", KeepHeld::Cache);
    let kept = hold(&server, PHOTOS, "kept", b"kept", KeepHeld::Always);
    let fetched = server.projects.held_cache().over(server.projects.chunks(PHOTOS));
    let lease = fetched.lease();
    for (id, body) in [(cached, &b"cached"[..]), (kept, b"kept")] {
        fetched.put(&lease, &id, body).expect("the chunk is stored");
    }
    drop(lease);
    server.collect();
    assert_eq!(server.missing(PHOTOS, &[cached, kept]), [], "the cache protects what is new");
    server.projects.evict_held();
    server.collect();
    assert_eq!(server.missing(PHOTOS, &[cached, kept]), [cached]);
}

#[test]
fn contents_without_files_are_forgotten() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    hold(&server, HOME, "gone", b"gone", KeepHeld::Cache);
    hold(&server, HOME, "stays", b"stays", KeepHeld::Cache);
    let name = Name::new("gone").expect("the name is valid");
    server.commit(HOME, vec![Op::Unlink { parent: ROOT, name, what: Unlink::File }]);
    server.purge(HOME);
    let count =
        || server.catalog(HOME).records_page(RawTable::Held, None, 9).expect("the index answers").len();
    // The first collection may run between the report of a device and its commit.
    for expected in [2, 1, 1] {
        server.collect();
        assert_eq!(count(), expected);
    }
}

#[test]
fn a_content_that_gets_a_file_meanwhile_is_not_forgotten() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    hold(&server, PHOTOS, "film", b"film", KeepHeld::Cache);
    let name = Name::new("film").expect("the name is valid");
    server.commit(PHOTOS, vec![Op::Unlink { parent: ROOT, name, what: Unlink::File }]);
    server.purge(PHOTOS);
    server.write(MUSIC, "song", &[b"song"]);
    server.collect();
    // The files of all projects are read by now.
    let mut is_there = false;
    let mark = |live: Mark<'_>| {
        server.projects.mark(|id| {
            if !std::mem::replace(&mut is_there, true) {
                server.list(PHOTOS, "film", &[b"film"]);
                let held = HeldContent::new(Timestamp(2), KeepHeld::Cache, laptop());
                report(&server, PHOTOS, "film", HeldContent { is_committed: true, ..held });
            }
            live(id);
        })
    };
    server.store.collect(mark, &mut |_| ()).expect("the garbage is collected");
    let held = server.catalog(PHOTOS).records_page(RawTable::Held, None, 9).expect("the index answers");
    assert_eq!(held.len(), 1);
}
