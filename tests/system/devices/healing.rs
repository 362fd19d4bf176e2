//! The server takes chunks from the caches of devices: those that it has lost, and those of a published file
//! whose owner is away.

#![cfg(target_os = "linux")]

use crate::server::maintenance::flip_bit_of;
use crate::support::remote::{MIB, World};
use crate::support::server::{LineProcess, Place};
use crate::support::soon;
use std::fs;

const LIMIT_S: u64 = 120;

/// Returns true if the server sends this content.
fn is_served(world: &World, path: &str, body: &[u8]) -> bool {
    let answer = world.server().client().send("GET", &format!("/dav/home/{path}"), &[], b"");
    answer.is_ok_and(|answer| answer.is_success() && answer.body == body)
}

fn warnings(world: &World) -> String {
    world.server().client().ok("GET", "/api/server/status", &[], b"").json()["warnings"].to_string()
}

#[test]
fn a_device_heals_what_a_read_or_a_scrub_finds() {
    let Some(mut world) = World::new() else { return };
    let names = ["read", "scrubbed", "nowhere"];
    let [read, scrubbed, nowhere] = names.map(|name| {
        let body = world.random_bytes(2 * MIB);
        world.put(name, &body);
        body
    });
    let device = world.mount();
    assert!(world.read("read").is_ok_and(|body| body == read));
    assert!(world.read("scrubbed").is_ok_and(|body| body == scrubbed));
    [&read, &scrubbed, &nowhere].into_iter().for_each(|body| flip_bit_of(&world.home, body));
    world.server_dies();

    assert!(soon(|| is_served(&world, "read", &read)), "{}", world.home.log());
    assert!(world.home.log().contains("lost chunk stored again from a device"));
    assert!(!is_served(&world, "nowhere", &nowhere));
    // The summary may be older than the second read.
    let mut found = String::new();
    let is_healed = soon(|| {
        found = world.home.run(&["admin", "scrub"], LIMIT_S).stdout;
        found.contains("1 damaged chunk, from the caches of devices")
    });
    assert!(is_healed && found.contains("/nowhere") && found.contains("1 file damaged"), "{found}");
    assert!(warnings(&world).contains("amaged"));
    world.put("again", &nowhere);
    assert!(!warnings(&world).contains("amaged"), "nothing is damaged any more");

    device.stop();
    world.server_dies();
    assert!(is_served(&world, "read", &read) && is_served(&world, "scrubbed", &scrubbed));
    world.home.run(&["admin", "scrub"], LIMIT_S).ok();
    world.home.assert_no_panic();
}

#[test]
fn a_published_file_outlasts_its_owner_in_a_cache() {
    let Some(mut world) = World::new() else { return };
    let owner = Place::new();
    owner.log_in(world.server().address());
    let folder = owner.path("footage");
    fs::create_dir(&folder).expect("the folder is created");
    let [film, _] = ["film", "unread"].map(|name| {
        let body = world.random_bytes(8 * MIB);
        fs::write(folder.join(name), &body).expect("the file is written");
        body
    });
    let mut command = owner.command(&["publish", "--keep-at-server", "never"]);
    let publisher = LineProcess::start(command.arg(&folder).arg("home/shared"));
    let device = world.mount();
    assert!(soon(|| world.read("shared/film").is_ok_and(|body| body == film)));
    assert!(soon(|| world.file("shared/unread").exists()));
    drop(publisher);
    let unread = || world.server().client().send("GET", "/dav/home/shared/unread", &[], b"");
    assert!(soon(|| unread().is_ok_and(|answer| answer.status == 503)), "no device has it");

    // The memory of the server may still have the film.
    world.server_dies();
    let before = world.proxy.sent();
    assert!(soon(|| is_served(&world, "shared/film", &film)), "{}", world.home.log());
    assert!(world.proxy.sent() - before >= 8 * MIB, "the device has not sent it");
    device.stop();
    assert!(soon(|| !is_served(&world, "shared/film", &film)), "the server was to keep nothing");
    world.home.assert_no_panic();
}
