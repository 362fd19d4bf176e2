//! Tests that server failures lose no data, and that a later sync run completes the work.

use super::{REMOTE, devices, name, node, remote_root};
use larder_core::{
    Error, ErrorKind, Extent, ManifestRoot, NodeId, NodeKind, OutboxStep, Timestamp,
};
use larder_store::Op;
use larder_store::catalog::CatalogHistory;
use larder_testkit::{Random, Request, Server};
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::Ordering;

#[test]
fn interrupted_listing_deletes_nothing() {
    let (server, [mut one, _]) = devices(["a", "in/b"]);
    let before = one.snapshot();
    // When the exclude patterns change, the next run lists every folder.
    one.settings.excluded = "*.log".to_owned();
    server.tree_page_entries.store(2, Ordering::Relaxed);
    // A user who was removed from the project gets `NotFound`.
    for kind in [
        ErrorKind::Denied,
        ErrorKind::Internal,
        ErrorKind::Unavailable,
        ErrorKind::NotFound,
    ] {
        *server.after_listing.lock() = Some(Box::new(move |server: &Server| {
            *server.fault.lock() = Some(Box::new(move |_: Request<'_>| {
                Err(Error::new(kind, "a fault"))
            }));
        }));
        let error = one.try_sync().expect_err("only the top folder was listed");
        assert_eq!(error.kind(), kind);
        *server.fault.lock() = None;
    }
    assert!(one.sync().is_empty());
    assert_eq!(one.snapshot(), before);
}

#[test]
fn empty_or_missing_server_folder_deletes_nothing() {
    let (server, [mut one, _]) = devices(["a", "in/b"]);
    one.settings.max_delete.percent = None;
    let before = one.snapshot();
    server.remove(remote_root(&server), "a");
    server.remove(remote_root(&server), "in");
    // A second run does not delete anything either.
    for _ in 0..2 {
        let summary = one.try_sync().expect("the server responds");
        assert_eq!((summary.warnings.len(), summary.deleted), (1, 0));
    }
    let rejections =
        || [(); 2].map(|()| one.try_sync().expect_err("the user has to decide").kind());
    server.remove(NodeId::ROOT, REMOTE);
    assert_eq!(rejections(), [ErrorKind::NotFound; 2]);
    let preview = one
        .open()
        .preview()
        .expect_err("a run does nothing, either");
    assert_eq!(preview.kind(), ErrorKind::NotFound);
    server.create(NodeId::ROOT, REMOTE, NodeKind::Folder);
    assert_eq!(rejections(), [ErrorKind::Conflict; 2]);
    assert_eq!(one.snapshot(), before);
}

#[test]
fn replaced_and_deleted_server_files_can_be_restored() {
    let (server, [one, _]) = devices(["deleted", "replaced"]);
    let [deleted, replaced] = ["deleted", "replaced"].map(|text| node(&server, text));
    one.remove("deleted");
    one.write("replaced", "new");
    one.sync();
    let versions = server
        .catalog
        .versions(replaced.id)
        .expect("the history is readable");
    assert_eq!(
        versions
            .last()
            .and_then(|version| version.node.manifest_root()),
        replaced.manifest_root()
    );
    let to = (remote_root(&server), name("deleted"));
    server
        .run(Op::Undelete {
            node: deleted.id,
            to,
        })
        .expect("the file is restored");
    one.sync();
    assert_eq!(one.read("deleted"), "deleted");
}

#[test]
fn changes_rejected_by_a_full_server_are_sent_later() {
    for kind in [ErrorKind::QuotaExceeded, ErrorKind::NoSpace] {
        let (server, [one, other]) = devices(["a"]);
        ["a", "new"]
            .iter()
            .for_each(|path| one.write(path, "changed"));
        *server.fault.lock() = Some(Box::new(move |request: Request<'_>| match request {
            Request::Entry(_) => Err(Error::new(kind, "full")),
            _ => Ok(()),
        }));
        let summary = one.try_sync().expect("the server responds");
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
fn a_name_that_the_server_rejects_is_reported() {
    let (server, [one, other]) = devices([]);
    ["a", "refused", "z"]
        .iter()
        .for_each(|path| one.write(path, path));
    *server.fault.lock() = Some(Box::new(|request: Request<'_>| match request {
        Request::Entry(entry) => match &entry.steps[..] {
            [OutboxStep::Create { at, .. }] if at.1 == name("refused") => {
                Err(Error::invalid("the name"))
            }
            _ => Ok(()),
        },
        _ => Ok(()),
    }));
    let summary = one.try_sync().expect("the server responds");
    assert_eq!(summary.failed.keys().collect::<Vec<_>>(), ["refused"]);
    other.sync();
    assert_eq!(
        ["a", "refused", "z"].map(|path| other.path(path).exists()),
        [true, false, true]
    );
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
        if requests > 1 {
            Err(Error::unavailable("the server"))
        } else {
            Ok(())
        }
    }));
    let sync = one.open();
    assert!(sync.run(larder_sync::ChangedFolders::All, &|_| {}).is_err());
    let stored_bytes = sync.take_interrupted().sent_bytes;
    assert!(stored_bytes >= 256 << 10);
    drop(sync);

    *server.fault.lock() = None;
    let manifest_bytes = 16 << 10;
    assert!(stored_bytes + one.sync().sent_bytes < (20 << 20) + manifest_bytes);
    other.sync();
    assert!(std::fs::read(other.path("large")).expect("the file is read") == content);
}

#[test]
fn repeated_conflict_creates_no_second_copy() {
    let (_, [one, other]) = devices(["a"]);
    for text in ["1", "2"] {
        one.write("a", text);
        one.sync();
        other.write("a", "device");
        assert!(other.sync().conflicts.contains("a"));
        // The file and its conflict copy.
        assert_eq!(other.snapshot().len(), 2);
    }
    one.sync();
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn a_run_without_changes_does_not_write_the_journal() {
    let (_, [one, _]) = devices(["a", "in/b"]);
    let journal = || {
        let found = one
            .data_dir
            .path()
            .join("journal")
            .metadata()
            .expect("the file exists");
        (
            found.ino(),
            found.len(),
            found.modified().expect("the time is readable"),
        )
    };
    one.sync();
    let before = journal();
    assert!(one.sync().is_empty());
    assert_eq!(journal(), before);
}

#[test]
fn rejects_chunks_longer_than_declared() {
    const CHUNKS: u8 = 30;
    const CHUNK_BYTES: usize = 100_000;
    let (server, [one, _]) = devices(["a"]);
    let chunk = |byte: u8| server.chunks.add(vec![byte; CHUNK_BYTES].into());
    let extents: Vec<Extent> = (0..CHUNKS)
        .map(|byte| Extent {
            id: chunk(byte),
            len_bytes: 1,
        })
        .collect();
    let size_bytes = u64::from(CHUNKS);
    let root = ManifestRoot {
        size_bytes,
        allocated_bytes: size_bytes,
        depth: 0,
        extents,
    };
    let node = server.create(remote_root(&server), "short", NodeKind::File);
    let write = Op::SetContent {
        node,
        root,
        mtime: Timestamp(1),
        interim: None,
        base: None,
    };
    server.run(write).expect("the change is committed");
    let summary = one.try_sync().expect("the server responds");
    assert_eq!(summary.failed.keys().collect::<Vec<_>>(), ["short"]);
    // Each of the four connections stops at its first invalid chunk.
    assert!(
        summary.received_bytes <= 4 * CHUNK_BYTES as u64,
        "{} bytes",
        summary.received_bytes
    );
    assert!(!one.path("short").exists());
}
