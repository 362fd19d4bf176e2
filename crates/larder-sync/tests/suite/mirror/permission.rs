//! What a device does while its user may only read.

use super::device::Device;
use super::{ROOT, follow, name};
use larder_core::{ErrorKind, NodeKind};
use larder_drive::{Actor, Door, OpenFlags};
use larder_store::Catalog;
use larder_sync::FeedFollower;
use larder_testkit::{Request, Server};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// More than the test takes.
const LONG: Duration = Duration::from_secs(60);

/// Lets users write at the server again when it gets its request number `number` for names.
fn permit_at(server: &Arc<Server>, number: usize) {
    let writable = Arc::downgrade(server);
    let mut requests = 0;
    *server.fault.lock() = Some(Box::new(move |_: Request<'_>| {
        requests += 1;
        if requests >= number
            && let Some(server) = writable.upgrade()
        {
            server.is_read_only.store(false, Ordering::Relaxed);
        }
        Ok(())
    }));
}

#[test]
fn open_files_of_a_user_who_may_only_read_are_stored() {
    let server = Server::new();
    let device = crate::salvage::Device::new(&server, &Arc::default());
    let drive = device.parts.drive.clone();
    let mount = drive.mount();
    let user = Actor::new(Door::Mount, 1, 1, "ed");
    let writing = OpenFlags { write: true, ..OpenFlags::default() };
    let (node, handle) = mount.create(&user, (ROOT, name("letter")), 0o644, writing).expect("it is created");
    mount.write(handle, 0, b"Dear Ann").expect("it is written");

    server.is_read_only.store(true, Ordering::Relaxed);
    device.parts.mirror.check_permission();
    mount.release(handle).expect("it is stored on this device");
    assert!(drive.unsaved().is_empty());
    let open = |flags| mount.open(&user, node.id, flags).map(drop).map_err(|error| error.kind());
    assert_eq!(open(writing), Err(ErrorKind::ReadOnly));
    assert_eq!(open(OpenFlags { read: true, ..OpenFlags::default() }), Ok(()));

    server.is_read_only.store(false, Ordering::Relaxed);
    device.push();
    let sent = server.named(ROOT, &name("letter")).expect("the catalog is readable").expect("it was sent");
    assert_eq!(sent.node.size_bytes(), 8);
}

#[test]
fn a_refusal_of_ids_alone_makes_no_mirror_read_only() {
    let server = Server::new();
    let device = Device::over(Device::new(&server).backup(), &server);
    server.is_read_only.store(true, Ordering::Relaxed);
    // The refusal has another cause: the user may write, as the next requests show.
    permit_at(&server, 1);
    follow(&device.mirror);
    assert!(!server.is_read_only.load(Ordering::Relaxed), "the device has looked for the cause");
    assert!(device.mirror.is_writable());

    // The first opening requests the project before the ids.
    server.is_read_only.store(true, Ordering::Relaxed);
    permit_at(&server, 2);
    assert!(Device::new(&server).mirror.is_writable());
}

#[test]
fn a_mirror_without_ids_takes_changes_once_it_gets_some() {
    let server = Server::new();
    let file = server.make(ROOT, "file", NodeKind::File);
    server.is_cut_off.store(true, Ordering::Relaxed);
    let device = Device::new(&server);
    assert!(device.mirror.is_writable(), "its mount would stay read-only");
    let unavailable = Some(ErrorKind::Unavailable);
    assert_eq!(device.mirror.new_id().err().map(|error| error.kind()), unavailable);
    assert_eq!(device.write(file, 1).err().map(|error| error.kind()), unavailable);
    assert_eq!(device.mirror.require_ids().err().map(|error| error.kind()), unavailable);

    server.is_cut_off.store(false, Ordering::Relaxed);
    device.mirror.require_ids().expect("the server grants ids");
    let new = device.make(ROOT, "new", Some(1)).expect("the file is created");
    device.settle();
    assert_eq!(server.catalog.lookup(ROOT, &name("new")).expect("it was sent").id, new);
}

#[test]
fn changes_arrive_while_the_server_refuses_the_first_ids() {
    let wait_for = |what: &str, is_done: &dyn Fn() -> bool| {
        let end = Instant::now() + LONG;
        while !is_done() {
            assert!(Instant::now() < end, "{what}");
            std::thread::yield_now();
        }
    };
    let server = Server::new();
    server.is_read_only.store(true, Ordering::Relaxed);
    // Only the request for ids is refused.
    permit_at(&server, 2);
    let device = crate::salvage::Device::new(&server, &Arc::default());
    *server.fault.lock() = None;
    let mirror = device.parts.mirror.clone();
    server.is_cut_off.store(true, Ordering::Relaxed);
    let follower = FeedFollower::start(device.parts.clone()).expect("threads start");
    wait_for("no ids are requested", &|| follower.id_trouble().is_some());

    server.is_cut_off.store(false, Ordering::Relaxed);
    server.make(ROOT, "new", NodeKind::File);
    wait_for("the change does not arrive", &|| mirror.local().lookup(ROOT, &name("new")).is_ok());
    let asked = server.asked();
    wait_for("the feed is not followed", &|| server.asked() > asked + 1000);
    assert_eq!((follower.disconnects(), follower.trouble()), (0, None));
    assert!(mirror.new_id().is_err(), "the server has asked the device to wait for an hour");
    let retry = || {
        follower.retry_now();
        mirror.new_id().is_ok()
    };
    wait_for("ids are not requested again", &retry);
    follower.end();
}

#[test]
fn a_mirror_without_ids_notices_that_its_user_may_only_read() {
    let server = Server::new();
    server.is_cut_off.store(true, Ordering::Relaxed);
    let device = Device::new(&server);
    server.is_read_only.store(true, Ordering::Relaxed);
    device.mirror.require_ids().expect("there is nothing to wait for");
    assert!(!device.mirror.is_writable());
    assert_eq!(device.remove(ROOT, "file").err().map(|error| error.kind()), Some(ErrorKind::ReadOnly));
}
