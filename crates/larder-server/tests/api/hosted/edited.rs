//! Tests that the server has all of a device-hosted file before it commits an edit.

use super::{HostDevice, manifest_root};
use crate::support::{World, actor, name, random};
use larder_core::{ChunkId, ErrorKind, KeepHosted, ManifestRoot, NodeId, OpId, Result};
use larder_device_proto::WireOutboxEntry;
use larder_drive::{Actor, Allocate, Handle, Mount, OpenFlags};
use larder_store::catalog::{OutboxEntry, OutboxStep};
use serde_json::json;
use std::sync::Arc;

const READ_WRITE: OpenFlags = OpenFlags {
    read: true,
    write: true,
    truncate: false,
};

/// Returns the manifest root of the host device's file with `appended` appended.
fn appended_root(host: &HostDevice, appended: &[u8]) -> ManifestRoot {
    let extents = [manifest_root(&host.body), manifest_root(appended)]
        .map(|root| root.extents)
        .concat();
    let size_bytes = extents.iter().map(|extent| extent.len_bytes).sum();
    ManifestRoot {
        size_bytes,
        allocated_bytes: size_bytes,
        depth: 0,
        extents,
    }
}

/// Stores a chunk as if a member had uploaded it.
fn store(world: &World, body: &[u8]) {
    let chunks = world.drive.chunks();
    chunks
        .put(&chunks.lease(), &ChunkId::from_body(body), body)
        .expect("the chunk is stored");
}

/// Pushes `steps` as a member's outbox entry `op`. Returns true if the server accepts the entry.
fn is_accepted(world: &World, member: &str, op: u128, steps: Vec<OutboxStep>) -> bool {
    let entry = WireOutboxEntry::new(&OutboxEntry {
        op_id: OpId(op),
        steps,
        times: Vec::new(),
        name_changes: Vec::new(),
    });
    let body = json!({ "held": true, "entries": [&entry] }).to_string();
    world
        .post(member, "/commits", "application/json", body.as_bytes())
        .json()["done"]
        == 1
}

/// Returns a step that changes the host device's file.
fn edit(host: &HostDevice, root: &ManifestRoot) -> Vec<OutboxStep> {
    let was = host.file.manifest_root().cloned();
    vec![OutboxStep::Content {
        node: host.file.id,
        was,
        head: root.clone(),
        mtime: host.file.mtime,
    }]
}

/// Returns true if the server has every chunk of the host device's original file.
fn is_stored(world: &World, host: &HostDevice) -> Result<bool> {
    Ok(!world
        .drive
        .hosted()
        .is_incomplete(&manifest_root(&host.body))?)
}

#[test]
fn edit_from_a_device_needs_the_unchanged_chunks() {
    let world = World::new();
    let host = HostDevice::new(&world, KeepHosted::Never);
    let member = world.device("ed");
    let appended = random(1000);
    let root = appended_root(&host, &appended);

    store(&world, &appended);
    assert!(!is_accepted(&world, &member, 1, edit(&host, &root)));
    store(&world, &host.body);
    assert!(is_accepted(&world, &member, 1, edit(&host, &root)));
}

#[test]
fn mount_on_the_server_fetches_the_file_before_any_change() -> Result<()> {
    const BEYOND_END: u64 = 10 << 20;
    type Change = fn(&Mount, NodeId, Handle) -> Result<()>;
    let changes: [Change; 3] = [
        |mount, _, handle| mount.write(handle, BEYOND_END, b"edit").map(drop),
        |mount, _, handle| mount.allocate(handle, 0, BEYOND_END, Allocate::Extend),
        |mount, file, handle| mount.set_size(&actor(), file, BEYOND_END, Some(handle)),
    ];
    for change in changes {
        let world = World::new();
        let host = HostDevice::new(&world, KeepHosted::Never);
        let file = host.file.id;
        let mount = world.drive.mount();
        let handle = mount.open(&Actor::for_mount(mount.number(), 0, 0), file, READ_WRITE)?;

        let error = change(&mount, file, handle).expect_err("the host is offline");
        assert_eq!(error.kind(), ErrorKind::Unavailable);
        mount.flush(handle)?;
        assert_eq!(world.drive.node(file)?.content, host.file.content);

        host.serve(&world, |body, _| body.to_vec());
        change(&mount, file, handle)?;
        assert!(is_stored(&world, &host)?);
        mount.release(handle)?;
    }
    Ok(())
}

#[test]
fn mount_on_the_server_overwrites_but_does_not_copy_without_the_host() -> Result<()> {
    let world = World::new();
    let host = HostDevice::new(&world, KeepHosted::Never);
    let mount = world.drive.mount();
    let user = Actor::for_mount(mount.number(), 0, 0);
    let film = mount.open(&user, host.file.id, READ_WRITE)?;

    let (_, copy) = mount.create(&user, (NodeId::ROOT, name("copy")), 0o644, READ_WRITE)?;
    let copied = mount.copy_range(film.at(0), copy.at(0), host.body.len() as u64);
    assert_eq!(
        copied.map_err(|error| error.kind()),
        Err(ErrorKind::Unsupported)
    );

    mount.set_size(&user, host.file.id, 0, Some(film))?;
    mount.write(film, 0, b"new")?;
    mount.release(film)
}

#[test]
fn partial_upload_fetches_the_chunks_that_it_reuses() -> Result<()> {
    let world = World::new();
    let host = HostDevice::new(&world, KeepHosted::Never);
    let reader = Arc::new(world.drive.reader(&host.file)?);
    let whole = 0..reader.size_bytes();
    assert!(
        world
            .drive
            .upload()
            .append_range(&reader, whole.clone())
            .is_err()
    );

    host.serve(&world, |body, _| body.to_vec());
    let mut upload = world.drive.upload();
    assert_eq!(upload.append_range(&reader, whole.clone())?, whole.end);
    assert!(is_stored(&world, &host)?);
    Ok(())
}
