//! Tests how a device behaves while its user has read-only access.

use super::device::Device;
use super::following::start_follower;
use super::{ROOT, follow, name};
use larder_core::{ErrorKind, NodeKind};
use larder_drive::{Actor, Frontend, OpenFlags};
use larder_store::Catalog;
use larder_testkit::{Request, Server};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// A timeout that is longer than the test takes.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Restores write access on the server when it receives its `number`-th request from now.
fn grant_write_at_request(server: &Arc<Server>, number: usize) {
    let weak_server = Arc::downgrade(server);
    let mut requests = 0;
    *server.fault.lock() = Some(Box::new(move |_: Request<'_>| {
        requests += 1;
        if requests >= number
            && let Some(server) = weak_server.upgrade()
        {
            server.is_read_only.store(false, Ordering::Relaxed);
        }
        Ok(())
    }));
}

#[test]
fn open_files_are_saved_after_access_becomes_read_only() {
    let server = Server::new();
    let device = crate::salvage::Device::new(&server, &Arc::default());
    let drive = device.deps.drive.clone();
    let mount = drive.mount();
    let user = Actor::new(Frontend::Mount, 1, 1, "ed");
    let writing = OpenFlags {
        write: true,
        ..OpenFlags::default()
    };
    let (node, handle) = mount
        .create(&user, (ROOT, name("letter")), 0o644, writing)
        .expect("it is created");
    mount.write(handle, 0, b"Dear Ann").expect("it is written");

    server.is_read_only.store(true, Ordering::Relaxed);
    device.deps.mirror.check_permission();
    mount.release(handle).expect("it is stored on this device");
    assert!(drive.unsaved().is_empty());
    let open = |flags| {
        mount
            .open(&user, node.id, flags)
            .map(drop)
            .map_err(|error| error.kind())
    };
    assert_eq!(open(writing), Err(ErrorKind::ReadOnly));
    assert_eq!(
        open(OpenFlags {
            read: true,
            ..OpenFlags::default()
        }),
        Ok(())
    );

    server.is_read_only.store(false, Ordering::Relaxed);
    device.push();
    let sent = server
        .lookup(ROOT, &name("letter"))
        .expect("the catalog is readable")
        .expect("it was sent");
    assert_eq!(sent.node.size_bytes(), 8);
}

#[test]
fn rejected_id_request_alone_does_not_make_the_mirror_read_only() {
    let server = Server::new();
    let device = Device::with_index(Device::new(&server).backup(), &server);
    server.is_read_only.store(true, Ordering::Relaxed);
    // Write access returns right after the id request is rejected, so the following requests show
    // that the user may write, and that the rejection had some other cause.
    grant_write_at_request(&server, 1);
    follow(&device.mirror);
    assert!(
        !server.is_read_only.load(Ordering::Relaxed),
        "the device has checked its permission"
    );
    assert!(device.mirror.is_writable());

    // When a mirror is first opened, it requests the project before it requests ids.
    server.is_read_only.store(true, Ordering::Relaxed);
    grant_write_at_request(&server, 2);
    assert!(Device::new(&server).mirror.is_writable());
}

#[test]
fn mirror_accepts_changes_once_it_has_ids() {
    let server = Server::new();
    let file = server.create(ROOT, "file", NodeKind::File);
    server.is_unreachable.store(true, Ordering::Relaxed);
    let device = Device::new(&server);
    assert!(
        device.mirror.is_writable(),
        "its mount would stay read-only"
    );
    let unavailable = Some(ErrorKind::Unavailable);
    assert_eq!(
        device.mirror.new_id().err().map(|error| error.kind()),
        unavailable
    );
    assert_eq!(
        device.write(file, 1).err().map(|error| error.kind()),
        unavailable
    );
    assert_eq!(
        device.mirror.require_ids().err().map(|error| error.kind()),
        unavailable
    );

    server.is_unreachable.store(false, Ordering::Relaxed);
    device.mirror.require_ids().expect("the server grants ids");
    let new = device
        .create_node(ROOT, "new", Some(1))
        .expect("the file is created");
    device.settle();
    assert_eq!(
        server
            .catalog
            .lookup(ROOT, &name("new"))
            .expect("it was sent")
            .id,
        new
    );
}

#[test]
fn remote_changes_arrive_while_id_requests_are_rejected() {
    let wait_for = |failure_text: &str, is_done: &dyn Fn() -> bool| {
        let deadline = Instant::now() + TIMEOUT;
        while !is_done() {
            assert!(Instant::now() < deadline, "{failure_text}");
            std::thread::yield_now();
        }
    };
    let server = Server::new();
    server.is_read_only.store(true, Ordering::Relaxed);
    // Only the request for ids is rejected.
    grant_write_at_request(&server, 2);
    let device = crate::salvage::Device::new(&server, &Arc::default());
    *server.fault.lock() = None;
    let mirror = device.deps.mirror.clone();
    server.is_unreachable.store(true, Ordering::Relaxed);
    let follower = start_follower(&device.deps);
    wait_for("no ids are requested", &|| {
        follower.last_id_error().is_some()
    });

    server.is_unreachable.store(false, Ordering::Relaxed);
    server.create(ROOT, "new", NodeKind::File);
    follower.notify_changes();
    wait_for("the change does not arrive", &|| {
        mirror.local().lookup(ROOT, &name("new")).is_ok()
    });
    let requests = server.request_count();
    wait_for("the feed is not followed", &|| {
        follower.notify_changes();
        server.request_count() > requests + 1000
    });
    assert!(follower.disconnects() == 0 && follower.failure().is_none());
    assert!(
        mirror.new_id().is_err(),
        "the server has asked the device to wait for an hour"
    );
    let retry = || {
        follower.skip_backoff();
        mirror.new_id().is_ok()
    };
    wait_for("ids are not requested again", &retry);
    follower.stop();
}

#[test]
fn mirror_without_ids_detects_read_only_access() {
    let server = Server::new();
    server.is_unreachable.store(true, Ordering::Relaxed);
    let device = Device::new(&server);
    server.is_read_only.store(true, Ordering::Relaxed);
    device
        .mirror
        .require_ids()
        .expect("there is nothing to wait for");
    assert!(!device.mirror.is_writable());
    assert_eq!(
        device.remove(ROOT, "file").err().map(|error| error.kind()),
        Some(ErrorKind::ReadOnly)
    );
}
