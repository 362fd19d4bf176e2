//! What fails at the server loses nothing, and a later run completes the work.

use super::{REMOTE, devices, name, node, top};
use larder_core::{Error, ErrorKind, Extent, Head, NodeId, NodeKind, OutboxStep, Timestamp};
use larder_store::Op;
use larder_store::catalog::CatalogHistory;
use larder_testkit::{Random, Request, Server};
use std::os::unix::fs::MetadataExt;

#[test]
fn a_listing_that_breaks_off_deletes_nothing() {
    let (server, [mut one, _]) = devices(["a", "in/b"]);
    let before = one.shown();
    // After other patterns, a run lists all folders.
    one.settings.excluded = "*.log".to_owned();
    // A user who was removed from the project gets `NotFound`.
    for kind in [ErrorKind::Denied, ErrorKind::Internal, ErrorKind::Unavailable, ErrorKind::NotFound] {
        *server.meanwhile.lock() = Some(Box::new(move |server: &Server| {
            *server.fault.lock() = Some(Box::new(move |_: Request<'_>| Err(Error::new(kind, "a fault"))));
        }));
        let failed = one.try_sync().expect_err("only the top folder was listed");
        assert_eq!(failed.kind(), kind);
        *server.fault.lock() = None;
    }
    assert!(one.sync().is_quiet());
    assert_eq!(one.shown(), before);
}

#[test]
fn an_empty_or_lost_folder_at_the_server_deletes_nothing() {
    let (server, [mut one, _]) = devices(["a", "in/b"]);
    one.settings.max_delete.percent = None;
    let before = one.shown();
    server.remove(top(&server), "a");
    server.remove(top(&server), "in");
    // Neither does a second run.
    for _ in 0..2 {
        let summary = one.try_sync().expect("the server answers");
        assert_eq!((summary.warnings.len(), summary.deleted), (1, 0));
    }
    let refusals = || [(); 2].map(|()| one.try_sync().expect_err("the user has to decide").kind());
    server.remove(NodeId::ROOT, REMOTE);
    assert_eq!(refusals(), [ErrorKind::NotFound; 2]);
    let preview = one.open().preview().expect_err("a run does nothing, either");
    assert_eq!(preview.kind(), ErrorKind::NotFound);
    server.make(NodeId::ROOT, REMOTE, NodeKind::Folder);
    assert_eq!(refusals(), [ErrorKind::Conflict; 2]);
    assert_eq!(one.shown(), before);
}

#[test]
fn what_a_run_replaces_at_the_server_can_be_restored() {
    let (server, [one, _]) = devices(["deleted", "replaced"]);
    let [deleted, replaced] = ["deleted", "replaced"].map(|text| node(&server, text));
    one.remove("deleted");
    one.write("replaced", "new");
    one.sync();
    let versions = server.catalog.versions(replaced.id).expect("the history is readable");
    assert_eq!(versions.last().and_then(|version| version.node.head()), replaced.head());
    let to = (top(&server), name("deleted"));
    server.run(Op::Undelete { node: deleted.id, to }).expect("the file is restored");
    one.sync();
    assert_eq!(one.read("deleted"), "deleted");
}

#[test]
fn a_full_server_loses_nothing_and_gets_the_rest_later() {
    for kind in [ErrorKind::QuotaExceeded, ErrorKind::NoSpace] {
        let (server, [one, other]) = devices(["a"]);
        ["a", "new"].iter().for_each(|path| one.write(path, "changed"));
        *server.fault.lock() = Some(Box::new(move |request: Request<'_>| match request {
            Request::Entry(_) => Err(Error::new(kind, "full")),
            _ => Ok(()),
        }));
        let summary = one.try_sync().expect("the server answers");
        assert_eq!(summary.failed.keys().collect::<Vec<_>>(), ["a", "new"]);
        other.sync();
        assert_eq!([one.read("a"), other.read("a")], ["changed", "a"]);
        *server.fault.lock() = None;
        one.sync();
        other.sync();
        assert_eq!(["a", "new"].map(|path| other.read(path)), ["changed"; 2]);
    }
}

#[test]
fn a_name_that_the_server_refuses_is_reported() {
    let (server, [one, other]) = devices([]);
    ["a", "refused", "z"].iter().for_each(|path| one.write(path, path));
    *server.fault.lock() = Some(Box::new(|request: Request<'_>| match request {
        Request::Entry(entry) => match &entry.steps[..] {
            [OutboxStep::Create { at, .. }] if at.1 == name("refused") => Err(Error::invalid("the name")),
            _ => Ok(()),
        },
        _ => Ok(()),
    }));
    let summary = one.try_sync().expect("the server answers");
    assert_eq!(summary.failed.keys().collect::<Vec<_>>(), ["refused"]);
    other.sync();
    assert_eq!(["a", "refused", "z"].map(|path| other.path(path).exists()), [true, false, true]);
    assert_eq!(one.read("refused"), "refused");
}

#[test]
fn an_interrupted_upload_sends_only_the_rest() {
    let (server, [one, other]) = devices([]);
    // Too large for two requests of 8 MiB.
    let content = Random::seeded().bytes(20 << 20);
    one.write("large", &content);
    let mut requests = 0;
    *server.fault.lock() = Some(Box::new(move |request: Request<'_>| {
        requests += u32::from(matches!(request, Request::Chunks));
        if requests > 1 { Err(Error::unavailable("the server")) } else { Ok(()) }
    }));
    assert!(one.try_sync().is_err());
    *server.fault.lock() = None;
    assert!(one.sync().sent_bytes < 14 << 20);
    other.sync();
    assert!(std::fs::read(other.path("large")).expect("the file is read") == content);
}

#[test]
fn the_same_conflict_makes_no_second_copy() {
    let (_, [one, other]) = devices(["a"]);
    for text in ["1", "2"] {
        one.write("a", text);
        one.sync();
        other.write("a", "device");
        assert!(other.sync().conflicts.contains("a"));
        // The file and its copy.
        assert_eq!(other.shown().len(), 2);
    }
    one.sync();
    assert_eq!(one.shown(), other.shown());
}

#[test]
fn a_run_without_changes_does_not_write_the_journal() {
    let (_, [one, _]) = devices(["a", "in/b"]);
    let journal = || {
        let found = one.data.path().join("journal").metadata().expect("the file exists");
        (found.ino(), found.len(), found.modified().expect("the time is readable"))
    };
    one.sync();
    let before = journal();
    assert!(one.sync().is_quiet());
    assert_eq!(journal(), before);
}

#[test]
fn chunks_that_are_longer_than_declared_are_not_kept() {
    const CHUNKS: u8 = 30;
    const CHUNK_BYTES: usize = 100_000;
    let (server, [one, _]) = devices(["a"]);
    let chunk = |byte: u8| server.chunks.add(vec![byte; CHUNK_BYTES].into());
    let extents: Vec<Extent> = (0..CHUNKS).map(|byte| Extent { id: chunk(byte), len_bytes: 1 }).collect();
    let size_bytes = u64::from(CHUNKS);
    let head = Head { size_bytes, allocated_bytes: size_bytes, depth: 0, extents };
    let node = server.make(top(&server), "short", NodeKind::File);
    let write = Op::SetContent { node, head, mtime: Timestamp(1), interim: None, base: None };
    server.run(write).expect("the change is committed");
    let summary = one.try_sync().expect("the server answers");
    assert_eq!(summary.failed.keys().collect::<Vec<_>>(), ["short"]);
    // Each of the four connections ends at its first wrong chunk.
    assert!(summary.received_bytes <= 4 * CHUNK_BYTES as u64, "{} bytes", summary.received_bytes);
    assert!(!one.path("short").exists());
}
