//! Tests that a device keeps sending changes to a server that is almost full, if they fit or if
//! they free up space.

use super::salvage::Device;
use larder_core::{
    ChunkId, Error, ErrorKind, Extent, MINUTE_NS, ManifestRoot, Name, NodeId, NodeKind, Timestamp,
};
use larder_store::catalog::{Attrs, OutboxStep, Unlink};
use larder_store::{Catalog, Op};
use larder_sync::StepOutcome;
use larder_testkit::{Request, Server};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

const ROOT: NodeId = NodeId::ROOT;
/// More files than a device tries to upload before it concludes that none of them fits.
const VIDEO_COUNT: usize = 40;
/// The size of each video. Together, the videos do not fit into one request.
const VIDEO_BYTES: u64 = 4 << 20;
/// The remaining quota.
const FREE_BYTES: u64 = 1000;
/// An upper bound on the number of steps in an upload.
const MAX_STEPS: usize = 1000;

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

/// Returns the manifest root of a single-chunk file whose chunk the server already has.
fn manifest_root(bytes: u64) -> ManifestRoot {
    let extents = vec![Extent {
        id: ChunkId([1; 32]),
        len_bytes: bytes,
    }];
    ManifestRoot {
        size_bytes: bytes,
        allocated_bytes: bytes,
        depth: 0,
        extents,
    }
}

/// Returns the number of bytes by which the step grows a file.
fn growth_bytes(step: &OutboxStep) -> u64 {
    let new_bytes = step
        .manifest_root()
        .map_or(0, |manifest_root| manifest_root.size_bytes);
    let OutboxStep::Content { was: Some(was), .. } = step else {
        return new_bytes;
    };
    new_bytes.saturating_sub(was.size_bytes)
}

/// Gives the server a quota that is almost used up. Returns a counter of the server's rejections.
fn exhaust_quota(server: &Server) -> Arc<AtomicUsize> {
    let rejections = Arc::<AtomicUsize>::default();
    let count = rejections.clone();
    *server.fault.lock() = Some(Box::new(move |request: Request<'_>| match request {
        Request::Entry(entry) if entry.steps.iter().map(growth_bytes).sum::<u64>() > FREE_BYTES => {
            count.fetch_add(1, Ordering::Relaxed);
            Err(Error::new(ErrorKind::QuotaExceeded, "the quota is used up"))
        }
        _ => Ok(()),
    }));
    rejections
}

/// Creates files that exceed the remaining quota.
fn create_videos(device: &Device) {
    for number in 0..VIDEO_COUNT {
        device.create(&format!("film{number}"), manifest_root(VIDEO_BYTES));
    }
}

/// Deletes a file on a device.
fn delete(device: &Device, text: &str) {
    device.commit(Op::Unlink {
        parent: ROOT,
        name: name(text),
        mode: Unlink::File,
    });
}

/// Uploads everything that the server currently accepts.
#[track_caller]
fn push(device: &Device) {
    let now = Instant::now();
    let mut uploader = device.uploader(now);
    let is_finished =
        (0..MAX_STEPS).any(|_| matches!(uploader.step(now), StepOutcome::Deferred(_)));
    assert!(is_finished, "the upload never finishes");
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn version_that_exceeds_the_quota_does_not_block_a_long_series_of_saves() {
    const SAVE_COUNT: u64 = 400;
    let server = Server::new();
    let device = Device::new(&server, &Arc::default());
    exhaust_quota(&server);
    device.create("file", manifest_root(VIDEO_BYTES));
    for size_bytes in 1..=SAVE_COUNT {
        device.clock.advance(MINUTE_NS);
        delete(&device, "file");
        device.create("file", manifest_root(size_bytes));
    }

    device.push();
    assert_eq!(server.created.lock().len() as u64, SAVE_COUNT);
    let requests = server.request_count();
    assert!(requests < 50, "{requests} requests");
}

#[test]
fn small_files_overtake_files_that_exceed_the_quota() {
    let server = Server::new();
    let shorter = server.create(ROOT, "shorter", NodeKind::File);
    let old_root = manifest_root(2 * VIDEO_BYTES);
    let mtime = Timestamp(1);
    let write = Op::SetContent {
        node: shorter,
        root: old_root,
        mtime,
        interim: None,
        base: None,
    };
    server.run(write).expect("the change is committed");
    let device = Device::new(&server, &Arc::default());
    let rejections = exhaust_quota(&server);
    create_videos(&device);
    let letter = device.create("letter", manifest_root(FREE_BYTES));
    device.write(shorter, &manifest_root(VIDEO_BYTES));
    push(&device);
    assert_eq!(
        server
            .catalog
            .node(letter)
            .expect("the file has arrived")
            .size_bytes(),
        FREE_BYTES
    );
    assert_eq!(
        server
            .catalog
            .node(shorter)
            .expect("the file exists")
            .size_bytes(),
        VIDEO_BYTES
    );
    let rejections = rejections.load(Ordering::Relaxed);
    assert!(
        (1..VIDEO_COUNT).contains(&rejections),
        "{rejections} videos were offered"
    );
}

#[test]
fn deletion_overtakes_content_that_does_not_fit() {
    let server = Server::new();
    let old = server.create(ROOT, "old", NodeKind::File);
    let device = Device::new(&server, &Arc::default());
    exhaust_quota(&server);
    create_videos(&device);
    device.write(old, &manifest_root(VIDEO_BYTES));
    // Simulates a restart. The server may already have applied these entries, so the deletion
    // cannot cancel them.
    device
        .deps
        .mirror
        .claim_from(0, 2 * VIDEO_COUNT)
        .expect("the outbox is readable");
    delete(&device, "old");
    push(&device);
    let listed = server
        .catalog
        .list(ROOT, None, 9)
        .expect("the folder is listed");
    assert!(listed.is_empty(), "{listed:?}");
}

#[test]
fn deletion_overtakes_other_changes_on_a_full_disk() {
    let server = Server::new();
    let [changed, _] = ["changed", "old"].map(|name| server.create(ROOT, name, NodeKind::File));
    let device = Device::new(&server, &Arc::default());
    *server.fault.lock() = Some(Box::new(|request: Request<'_>| match request {
        Request::Entry(entry) if !matches!(entry.steps[..], [OutboxStep::Unlink { .. }]) => {
            Err(Error::new(ErrorKind::NoSpace, "the disk is full"))
        }
        _ => Ok(()),
    }));
    let attrs = Attrs {
        mode: Some(0o600),
        ..Attrs::default()
    };
    device.commit(Op::SetAttrs {
        node: changed,
        attrs,
    });
    delete(&device, "old");
    push(&device);
    let listed = server
        .catalog
        .list(ROOT, None, 9)
        .expect("the folder is listed");
    assert_eq!(
        listed.iter().map(|entry| entry.node.id).collect::<Vec<_>>(),
        [changed]
    );
}
