//! Smoke tests of the `larder` binary: WebDAV, a mount, and a device that fetches files on demand.
//!
//! These tests need neither root nor other programs. Tests that mount are skipped where FUSE is
//! unavailable.

mod support;

use larder_testkit::Random;
use serde_json::Value;
use std::fs;
use std::time::Instant;
use support::eventually;
use support::http::Client;
use support::mount::can_mount;
use support::remote::{MIB, RemoteWorld, names};
use support::server::TestEnv;

/// Upper bound for the traffic of listings and notifications, in bytes.
const METADATA_BYTES: u64 = 64 << 10;

/// Runs `larder COMMAND PATH` for a file in the device's mount, and returns the JSON output.
#[track_caller]
fn run_on(world: &RemoteWorld, command: &str, name: &str) -> Value {
    world
        .device
        .json(&[command, &world.file(name).display().to_string()], 60)
}

fn fetch_state(world: &RemoteWorld, name: &str) -> Value {
    run_on(world, "status", name)["fetches"][0]["state"].clone()
}

#[test]
fn webdav_uploads_survive_a_crash() {
    let env = TestEnv::new();
    let server = env.start();
    let photo = Random::seeded().bytes(3 << 20);
    let mut client = server.client();
    client.ok("MKCOL", "/dav/home/photos", &[], b"");
    client.ok("PUT", "/dav/home/photos/beach.jpg", &[], &photo);
    server.kill();

    let server = env.start();
    let mut client = server.client();
    let listing = client
        .ok("PROPFIND", "/dav/home/photos/", &[("Depth", "1")], b"")
        .text();
    assert!(listing.contains("beach.jpg"), "{listing}");
    assert!(
        client
            .ok("GET", "/dav/home/photos/beach.jpg", &[], b"")
            .body
            == photo
    );

    let anonymous =
        Client::anonymous(server.address()).send("GET", "/dav/home/photos/beach.jpg", &[], b"");
    assert_eq!(anonymous.expect("the server responds").status, 401);
    server.stop();
    env.assert_no_panic();
}

#[test]
fn mount_and_webdav_show_the_same_files() {
    if !can_mount() {
        return;
    }
    let env = TestEnv::new().with_mount(300);
    let server = env.start();
    let mut client = server.client();

    fs::write(env.project_root().join("written"), "in the mount").expect("the file is written");
    assert_eq!(
        client.ok("GET", "/dav/home/written", &[], b"").text(),
        "in the mount"
    );

    client.ok("PUT", "/dav/home/uploaded", &[], b"over WebDAV");
    assert_eq!(
        fs::read(env.project_root().join("uploaded")).expect("the file is read"),
        b"over WebDAV"
    );
    server.stop();
    env.assert_no_panic();
}

#[test]
fn device_fetches_a_file_when_it_is_opened() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let opened = world.random_bytes(2 * MIB);
    world.put("opened", &opened);
    world.put("untouched", &world.random_bytes(2 * MIB));
    let device = world.mount();

    assert_eq!(names(&world.device.project_root()), ["opened", "untouched"]);
    assert!(
        world.proxy.bytes_to_devices() < METADATA_BYTES,
        "a listing transferred {} bytes",
        world.proxy.bytes_to_devices()
    );

    assert!(world.read("opened").expect("the file is read") == opened);
    assert!(eventually(
        || run_on(&world, "status", "opened")["local_bytes"] == 2 * MIB
    ));
    assert_eq!(run_on(&world, "status", "untouched")["local_bytes"], 0);
    world.shut_down(device);
}

#[test]
fn fetch_can_be_paused_and_resumed() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let video = world.random_bytes(8 * MIB);
    world.put("video", &video);
    let device = world.mount();

    // The proxy stalls the download halfway, so that the fetch cannot finish before it is paused.
    world
        .proxy
        .pause_at(Some(world.proxy.bytes_to_devices() + 4 * MIB));
    run_on(&world, "fetch", "video");
    assert!(eventually(|| world.proxy.is_paused()));
    let closed = world.proxy.closed_connections();
    run_on(&world, "pause", "video");
    assert!(
        eventually(|| world.proxy.closed_connections() > closed),
        "the pause did not abort the running request"
    );
    world.proxy.pause_at(None);
    world.wait_until_idle();
    assert_eq!(fetch_state(&world, "video"), "paused");
    assert_ne!(run_on(&world, "status", "video")["local_bytes"], 8 * MIB);

    run_on(&world, "resume", "video");
    assert!(
        eventually(|| fetch_state(&world, "video") == "done"),
        "{}",
        world.device.log()
    );
    assert!(world.read("video").expect("the file is read") == video);
    world.shut_down(device);
}

#[test]
fn device_stays_below_its_download_limit() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let song = world.random_bytes(2 * MIB);
    world.put("song", &song);
    let device = world.mount();
    world.device.json(
        &[
            "limit",
            &world.device.project_root().display().to_string(),
            "--down",
            "1MiB/s",
        ],
        60,
    );

    let started = Instant::now();
    assert!(world.read("song").expect("the file is read") == song);
    // 2 s, minus the initial burst of the token bucket. A busy machine can only make the read
    // slower.
    assert!(
        started.elapsed().as_secs_f64() > 1.7,
        "2 MiB took {:?}",
        started.elapsed()
    );
    world.shut_down(device);
}
