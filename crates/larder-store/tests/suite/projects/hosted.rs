//! Device-hosted content: which of its chunks garbage collection keeps, and that listing a chunk
//! does not prove possession.

use super::server::{HOME, MUSIC, PHOTOS, ROOT, Server};
use crate::log::fixture::open;
use larder_core::{ChunkId, KeepHosted, Name, NodeId, ProjectNumber, Timestamp};
use larder_store::catalog::{HostDevice, HostedContent, RawTable, Unlink};
use larder_store::log::MarkFn;
use larder_store::{Op, ProjectStore};

/// Creates a device-hosted file of one chunk. The project does not need to possess the chunk.
fn create_hosted(
    server: &Server,
    project: ProjectNumber,
    text: &str,
    body: &[u8],
    keep: KeepHosted,
) -> ChunkId {
    server.projects.enable_read_checks(project);
    server.commit_file(project, text, &[body]);
    let hosted = HostedContent {
        is_committed: true,
        ..HostedContent::new(Timestamp(1), keep, laptop())
    };
    report_hosted(server, project, text, hosted);
    ChunkId::from_body(body)
}

fn laptop() -> Vec<HostDevice> {
    vec![HostDevice {
        device: "laptop".to_owned(),
        node: NodeId(7),
    }]
}

/// Records that a device hosts the content of a file.
fn report_hosted(server: &Server, project: ProjectNumber, text: &str, hosted: HostedContent) {
    let node = server
        .catalog(project)
        .lookup(ROOT, &Name::new(text).expect("the name is valid"))
        .expect("the file exists");
    server.commit(
        project,
        vec![hosted.to_op(node.manifest_root().expect("the node is a file"))],
    );
}

#[test]
fn hosted_content_grants_no_access_to_other_projects_chunks() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    server.write(MUSIC, "song", &[b"secret"]);
    let secret = create_hosted(&server, PHOTOS, "guess", b"secret", KeepHosted::Always);
    // Garbage collection records possession of the chunks that a project's files list, except for
    // device-hosted content.
    for _ in 0..2 {
        server.collect();
        assert_eq!(server.missing(PHOTOS, &[secret]), [secret]);
        assert!(server.projects.chunks(PHOTOS).get(&secret).is_err());
        assert!(server.projects.chunks(PHOTOS).try_get(&secret).is_none());
    }
    assert_eq!(
        server
            .projects
            .chunks(MUSIC)
            .get(&secret)
            .expect("the project has the chunk"),
        "secret"
    );
}

#[test]
fn content_reported_during_gc_does_not_prove_possession() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    server.write(HOME, "file", &[b"any"]);
    server.write(MUSIC, "song", &[b"secret"]);
    let mut secret = None;
    // The files of `home` are scanned first, so the first callback creates the hosted file before
    // its project is scanned.
    let mark = |live: MarkFn<'_>| {
        server.projects.mark(|id| {
            secret.get_or_insert_with(|| {
                create_hosted(&server, PHOTOS, "guess", b"secret", KeepHosted::Cache)
            });
            live(id);
        })
    };
    server
        .store
        .collect(mark, &mut |_| ())
        .expect("the garbage is collected");
    let secret = secret.expect("the collection found a chunk");
    assert_eq!(server.missing(PHOTOS, &[secret]), [secret]);
}

#[test]
fn reporting_content_does_not_delete_chunks_of_existing_files() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    server.write(PHOTOS, "film", &[b"film"]);
    let hosted = HostedContent::new(Timestamp(1), KeepHosted::Never, laptop());
    report_hosted(&server, PHOTOS, "film", hosted);
    server.collect();
    server.assert_possesses_chunks(PHOTOS);
}

#[test]
fn fetched_chunks_follow_the_keep_setting() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    let cached = create_hosted(&server, PHOTOS, "cached", b"cached", KeepHosted::Cache);
    let kept = create_hosted(&server, PHOTOS, "kept", b"kept", KeepHosted::Always);
    let fetched = server
        .projects
        .hosted_cache()
        .wrap(server.projects.chunks(PHOTOS));
    let lease = fetched.lease();
    for (id, body) in [(cached, &b"cached"[..]), (kept, b"kept")] {
        fetched.put(&lease, &id, body).expect("the chunk is stored");
    }
    drop(lease);
    server.collect();
    assert_eq!(
        server.missing(PHOTOS, &[cached, kept]),
        [],
        "the cache protects new chunks"
    );
    server.projects.evict_hosted();
    server.collect();
    assert_eq!(server.missing(PHOTOS, &[cached, kept]), [cached]);
}

#[test]
fn unreferenced_hosted_records_are_deleted() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    create_hosted(&server, HOME, "gone", b"gone", KeepHosted::Cache);
    create_hosted(&server, HOME, "stays", b"stays", KeepHosted::Cache);
    let name = Name::new("gone").expect("the name is valid");
    server.commit(
        HOME,
        vec![Op::Unlink {
            parent: ROOT,
            name,
            mode: Unlink::File,
        }],
    );
    server.purge(HOME);
    let count = || {
        server
            .catalog(HOME)
            .records_page(RawTable::Hosted, None, 9)
            .expect("the index lookup succeeds")
            .len()
    };
    // The first collection keeps the record, because it could be running between a device's report
    // and its commit.
    for expected in [2, 1, 1] {
        server.collect();
        assert_eq!(count(), expected);
    }
}

#[test]
fn content_referenced_during_gc_keeps_its_record() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let server = Server::new(open(folder.path()));
    create_hosted(&server, PHOTOS, "film", b"film", KeepHosted::Cache);
    let name = Name::new("film").expect("the name is valid");
    server.commit(
        PHOTOS,
        vec![Op::Unlink {
            parent: ROOT,
            name,
            mode: Unlink::File,
        }],
    );
    server.purge(PHOTOS);
    server.write(MUSIC, "song", &[b"song"]);
    server.collect();
    // By the time the callback runs, the files of all projects have been read.
    let mut is_created = false;
    let mark = |live: MarkFn<'_>| {
        server.projects.mark(|id| {
            if !std::mem::replace(&mut is_created, true) {
                server.commit_file(PHOTOS, "film", &[b"film"]);
                let hosted = HostedContent::new(Timestamp(2), KeepHosted::Cache, laptop());
                report_hosted(
                    &server,
                    PHOTOS,
                    "film",
                    HostedContent {
                        is_committed: true,
                        ..hosted
                    },
                );
            }
            live(id);
        })
    };
    server
        .store
        .collect(mark, &mut |_| ())
        .expect("the garbage is collected");
    let hosted = server
        .catalog(PHOTOS)
        .records_page(RawTable::Hosted, None, 9)
        .expect("the index lookup succeeds");
    assert_eq!(hosted.len(), 1);
}
