//! Tests that a project loses the chunks of files that have left it for another project.

use super::server::{HOME, PHOTOS, ROOT, Server, page_bodies};
use crate::log::fixture::open;
use larder_core::{ChunkId, Name, ProjectNumber};
use larder_store::catalog::Unlink;
use larder_store::{Op, ProjectStore};

/// Deletes a file, and takes it out of the history.
fn withdraw(server: &Server, project: ProjectNumber, file: &str) {
    let name = Name::new(file).expect("the name is valid");
    let node = server.catalog(project).lookup(ROOT, &name);
    let node = node.expect("the file exists").id;
    let (parent, mode) = (ROOT, Unlink::File);
    let ops = vec![Op::Unlink { parent, name, mode }, Op::Withdraw { node }];
    server.commit(project, ops);
}

/// Returns the chunks that a client of `project` cannot refer to.
fn missing_for_clients(server: &Server, project: ProjectNumber, ids: &[ChunkId]) -> Vec<ChunkId> {
    let chunks = server.projects.chunks(project);
    chunks.verify_possession(ids).expect("the scan succeeds");
    server.missing(project, ids)
}

#[test]
fn a_project_keeps_only_the_chunks_that_its_remaining_files_have() {
    for (from, to) in [(HOME, PHOTOS), (PHOTOS, HOME)] {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let server = Server::new(open(folder.path()));
        let pages = page_bodies();
        let bodies: Vec<&[u8]> = pages.iter().map(Vec::as_slice).collect();
        let ids: Vec<ChunkId> = bodies.iter().copied().map(ChunkId::from_body).collect();
        server.write(from, "letter", &bodies);
        server.write(from, "other", &bodies[..1]);
        server.write(from, "other", &bodies[1..2]);
        server.write(to, "letter", &bodies);
        assert_eq!(missing_for_clients(&server, from, &ids), []);

        withdraw(&server, from, "letter");
        server.projects.chunks(from).doubt_possession();
        assert_eq!(missing_for_clients(&server, from, &ids), ids[2..]);
        server.collect();
        assert_eq!(server.missing(from, &ids), ids[2..]);
        server.assert_possesses_chunks(to);

        server.write(from, "letter", &bodies);
        server.assert_possesses_chunks(from);
    }
}

#[test]
fn a_restart_does_not_give_the_chunks_back() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    let ids = [ChunkId::from_body(b"dear doctor")];
    for project in [HOME, PHOTOS] {
        server.write(project, "letter", &[b"dear doctor"]);
    }
    withdraw(&server, HOME, "letter");

    let restarted = Server::new(server.store.clone());
    assert_eq!(missing_for_clients(&restarted, HOME, &ids), ids);
}

#[test]
fn a_chunk_that_is_being_uploaded_again_stays() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    for project in [HOME, PHOTOS] {
        server.write(project, "letter", &[b"dear doctor"]);
    }
    withdraw(&server, HOME, "letter");

    let lease = server.projects.chunks(HOME).lease();
    server.put(HOME, &lease, b"dear doctor");
    let ids = [ChunkId::from_body(b"dear doctor")];
    assert_eq!(missing_for_clients(&server, HOME, &ids), []);
}
