//! Tests copying online-only files within a mount.

use crate::support::http::JSON;
use crate::support::server::TestEnv;
use crate::support::world::{Device, World, publish};
use crate::support::{eventually, process};
use std::fs;

/// Large enough that the manifest needs a page.
const FILE_BYTES: usize = 24 << 20;

/// Returns a device that has not read the file `video`, and the file's content.
fn cold_device(world: &World) -> (Device, Vec<u8>) {
    let content = world.random_bytes(FILE_BYTES);
    world
        .server()
        .client()
        .ok("PUT", "/dav/home/video", &[], &content);
    (world.device(), content)
}

/// Copies `video` with cp(1), and returns the number of bytes that the device has received
/// meanwhile.
fn copy(world: &World, device: &Device) -> u64 {
    let before = world.proxy.bytes_to_devices();
    let [from, to] = ["video", "copy"].map(|name| device.path(name).display().to_string());
    process::ok("cp", &[&from, &to], 120);
    world.proxy.bytes_to_devices() - before
}

#[test]
fn copying_an_online_only_file_moves_no_content() {
    let Some(world) = World::new() else { return };
    let (device, content) = cold_device(&world);
    copy(&world, &device);
    device.push();
    let moved = world.proxy.bytes_to_devices() + world.proxy.bytes_to_server();
    assert!(moved < 64 << 10, "{moved} bytes");
    assert!(world.get("copy") == content);
    world.shut_down(vec![device]);
}

#[test]
fn unpushed_copy_survives_a_crash_and_the_deletion_of_its_source() {
    let Some(world) = World::new() else { return };
    let (mut device, content) = cold_device(&world);
    world.proxy.drop_requests_to(Some("/commits"));
    assert!(copy(&world, &device) < 64 << 10);
    fs::remove_file(device.path("video")).expect("the source is removed");
    world
        .server()
        .client()
        .ok("DELETE", "/dav/home/video", &[], b"");
    device.kill();
    device.mount(&world);
    assert!(device.read("copy") == content);
    assert!(device.pending_changes() > 0);
    world.proxy.drop_requests_to(None);
    device.push();
    assert!(world.get("copy") == content);
    world.shut_down(vec![device]);
}

#[test]
fn copy_downloads_its_content_while_uploads_are_paused() {
    let Some(world) = World::new() else { return };
    let (device, _) = cold_device(&world);
    device.env.run(&["limit", "--metered"], 60).ok();
    assert!(copy(&world, &device) >= FILE_BYTES as u64);
    device.env.run(&["limit", "--online"], 60).ok();
    device.push();
    world.shut_down(vec![device]);
}

#[test]
fn copy_downloads_its_content_if_it_exceeds_the_quota() {
    let Some(world) = World::new() else { return };
    let (device, _) = cold_device(&world);

    // A device that knows the quota rejects the copy, so it must have finished connecting.
    assert_eq!(device.names().len(), 1);
    device.env.wait_until_idle();
    world
        .server()
        .client()
        .ok("PUT", "/dav/home/marker", &[], b"");
    assert!(eventually(|| device.names().len() == 2));
    device.env.wait_until_idle();

    let quota = format!(r#"{{"quota":{}}}"#, FILE_BYTES * 3 / 2);
    world
        .server()
        .client()
        .ok("PATCH", "/api/projects/home", &[JSON], quota.as_bytes());
    assert!(copy(&world, &device) >= FILE_BYTES as u64);
}

#[test]
fn copy_of_a_published_file_does_not_rely_on_the_servers_cache() {
    let Some(world) = World::new() else { return };
    let host = TestEnv::new();
    host.log_in(world.server().address());
    let folder = host.path("folder");
    fs::create_dir(&folder).expect("the folder is created");
    let content = world.random_bytes(1 << 20);
    fs::write(folder.join("video"), &content).expect("the file is written");
    let _process = publish(&host, &folder);
    let get = || {
        world
            .server()
            .client()
            .send("GET", "/dav/home/shared/video", &[], b"")
    };
    assert!(eventually(
        || get().is_ok_and(|response| response.body == content)
    ));

    let device = world.device();
    let [from, to] = ["shared/video", "copy"].map(|name| device.path(name).display().to_string());
    process::ok("cp", &[&from, &to], 120);
    assert!(eventually(
        || device.env.json(&["status", &to], 30)["local_bytes"] == content.len()
    ));
}
