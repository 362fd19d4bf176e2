//! Tests that the server gets chunks from device caches: chunks that it has lost, and chunks of a
//! published file whose host device is offline.

#![cfg(target_os = "linux")]

use crate::server::maintenance::flip_bit;
use crate::support::eventually;
use crate::support::remote::{MIB, RemoteWorld};
use crate::support::server::TestEnv;
use crate::support::world::publish_with;
use std::fs;

const TIMEOUT_S: u64 = 120;

/// Returns true if a GET for `path` on the server returns `body`.
fn is_served(world: &RemoteWorld, path: &str, body: &[u8]) -> bool {
    let response = world
        .server()
        .client()
        .send("GET", &format!("/dav/home/{path}"), &[], b"");
    response.is_ok_and(|response| response.is_success() && response.body == body)
}

fn problems(world: &RemoteWorld) -> String {
    world
        .server()
        .client()
        .ok("GET", "/api/server/status", &[], b"")
        .json()["problems"]
        .to_string()
}

#[test]
fn device_heals_damage_found_by_a_read_or_scrub() {
    let Some(mut world) = RemoteWorld::new() else {
        return;
    };
    let names = ["read", "scrubbed", "nowhere"];
    let [read, scrubbed, uncached] = names.map(|name| {
        let body = world.random_bytes(2 * MIB);
        world.put(name, &body);
        body
    });
    let device = world.mount();
    assert!(world.read("read").is_ok_and(|body| body == read));
    assert!(world.read("scrubbed").is_ok_and(|body| body == scrubbed));
    [&read, &scrubbed, &uncached]
        .into_iter()
        .for_each(|body| flip_bit(&world.server_env, body));
    world.crash_and_restart_server();

    assert!(
        eventually(|| is_served(&world, "read", &read)),
        "{}",
        world.server_env.log()
    );
    assert!(
        world
            .server_env
            .log()
            .contains("recovered a lost chunk from a device")
    );
    assert!(!is_served(&world, "nowhere", &uncached));
    // The device's Bloom filter may predate the second read, so retry.
    let mut output = String::new();
    let is_healed = eventually(|| {
        output = world.server_env.run(&["admin", "scrub"], TIMEOUT_S).stdout;
        output.contains("1 damaged chunk, from device caches")
    });
    assert!(
        is_healed && output.contains("/nowhere") && output.contains("1 file damaged"),
        "{output}"
    );
    assert!(problems(&world).contains("damaged_files"));
    world.put("again", &uncached);
    assert!(
        !problems(&world).contains("damaged_files"),
        "nothing is damaged any more"
    );

    device.stop();
    world.crash_and_restart_server();
    assert!(is_served(&world, "read", &read) && is_served(&world, "scrubbed", &scrubbed));
    world.server_env.run(&["admin", "scrub"], TIMEOUT_S).ok();
    world.server_env.assert_no_panic();
}

#[test]
fn published_file_is_served_from_a_cache_when_its_host_is_offline() {
    let Some(mut world) = RemoteWorld::new() else {
        return;
    };
    let host = TestEnv::new();
    host.log_in(world.server().address());
    let folder = host.path("footage");
    fs::create_dir(&folder).expect("the folder is created");
    let [film, _] = ["film", "unread"].map(|name| {
        let body = world.random_bytes(8 * MIB);
        fs::write(folder.join(name), &body).expect("the file is written");
        body
    });
    let publisher = publish_with(&host, &folder, &["--keep-at-server", "never"]);
    let device = world.mount();
    assert!(eventually(|| world
        .read("shared/film")
        .is_ok_and(|body| body == film)));
    assert!(eventually(|| world.file("shared/unread").exists()));
    drop(publisher);
    let unread = || {
        world
            .server()
            .client()
            .send("GET", "/dav/home/shared/unread", &[], b"")
    };
    assert!(
        eventually(|| unread().is_ok_and(|response| response.status == 503)),
        "no device has it"
    );

    // Restart the server, which may still have the video cached in memory.
    world.crash_and_restart_server();
    let before = world.proxy.bytes_to_server();
    assert!(
        eventually(|| is_served(&world, "shared/film", &film)),
        "{}",
        world.server_env.log()
    );
    assert!(
        world.proxy.bytes_to_server() - before >= 8 * MIB,
        "the device has not sent it"
    );
    device.stop();
    assert!(
        eventually(|| !is_served(&world, "shared/film", &film)),
        "the server should not have kept the content"
    );
    world.server_env.assert_no_panic();
}
