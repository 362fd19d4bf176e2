//! Tests clock changes by days or years during transfers: fetches and pushes continue, and nothing is lost.
//!
//! The tests run the finished programs, each with its own clock.

#![cfg(target_os = "linux")]

use crate::support::clock::Machine;
use crate::support::remote::{MIB, World, names};
use crate::support::server::Place;
use crate::support::{lacking, skip, soon};
use std::fs;

const DAY_S: i64 = 86_400;
/// Offsets from the true time that the clock is set to, one after another.
const JUMPS_S: [i64; 5] = [-DAY_S, 400 * DAY_S, -3 * 365 * DAY_S, 10 * 365 * DAY_S, 0];

/// Returns the seconds from now until the mtime of a file in the mount.
fn age_of(world: &World, name: &str) -> i64 {
    use std::os::unix::fs::MetadataExt;
    let now = fs::metadata("/proc/self").expect("the file exists").mtime();
    fs::metadata(world.file(name)).expect("the file exists").mtime() - now
}

#[test]
fn clock_jumps_delay_no_fetch_and_no_push() {
    if let Some(why) = lacking(true, &["cc"]) {
        return skip(&why);
    }
    let Some(mut world) = World::new() else { return };
    let (machine, device) = Machine::of(std::mem::replace(&mut world.device, Place::new()));
    world.device = device;
    let device = world.mount();
    let mut written = Vec::new();
    for (i, jump) in JUMPS_S.into_iter().enumerate() {
        let big = world.random_bytes(16 * MIB);
        let mine = world.random_bytes(4 * MIB);
        let name = format!("big{i}");
        world.put(&name, &big);
        assert!(
            soon(|| names(&world.device.mount()).contains(&name)),
            "{name} did not appear before the jump by {jump} s"
        );
        world.proxy.pause_at(Some(world.proxy.moved() + 4 * MIB));
        let path = world.file(&name).display().to_string();
        world.device.run(&["fetch", &path], 30).ok();
        assert!(soon(|| world.proxy.is_paused()));
        let mine_name = format!("mine{i}");
        fs::write(world.file(&mine_name), &mine).expect("the file is written");
        machine.set(jump);
        world.proxy.pause_at(None);
        let state = || world.device.json(&["status", &path], 30)["fetches"][0]["state"].clone();
        assert!(soon(|| state() == "done"), "{jump} s: {}", state());
        assert!(world.read(&name).expect("the file is read") == big, "{name}");
        fs::write(world.file("now"), format!("{jump}")).expect("the file is written");
        let off = age_of(&world, "now") - jump;
        assert!(off.abs() < 600, "the clock of the device did not jump by {jump} s: {off} s off");
        world.device.run(&["admin", "push", &path, "--wait", "--timeout", "60"], 90).ok();
        written.push((mine_name, mine));
        for (name, body) in &written {
            let sent = world.server().client().ok("GET", &format!("/dav/home/{name}"), &[], b"").body;
            assert!(sent == *body, "{name} after {jump} s");
        }
        // Changes by others still arrive at once.
        world.put("theirs", format!("{jump}").as_bytes());
        let is_received = || world.read("theirs").is_ok_and(|body| body == format!("{jump}").as_bytes());
        assert!(soon(is_received), "after {jump} s");
    }
    world.end(device);
}

/// Returns how many versions and how many deleted files still exist.
fn history(place: &Place) -> (usize, usize) {
    let count = |value: &serde_json::Value| value.as_array().expect("there is a list").len();
    let versions = place.json(&["versions", "/changed"], 60);
    let deleted = place.json(&["deleted"], 60);
    (count(&versions), count(&deleted["deleted"]))
}

#[test]
fn a_clock_that_advances_in_steps_purges_no_history() {
    if let Some(why) = lacking(false, &["cc"]) {
        return skip(&why);
    }
    let (machine, place) = Machine::of(Place::new());
    let server = place.start();
    let mut client = server.client();
    for text in ["one", "two"] {
        client.ok("PUT", "/dav/home/changed", &[], text.as_bytes());
    }
    client.ok("PUT", "/dav/home/gone", &[], b"x");
    client.ok("DELETE", "/dav/home/gone", &[], b"");
    for step in 1..=3 {
        machine.set(step * 14 * DAY_S);
        place.run(&["admin", "gc"], 60).ok();
        assert_eq!(history(&place), (2, 1), "step {step}");
    }
    assert!(server.stop().success());
    // The same if each step is seen by a command that opens the drive itself.
    for step in 4..=6 {
        machine.set(step * 14 * DAY_S);
        let done = place.run(&["admin", "gc"], 60).ok();
        assert!(done.stderr.contains("days ahead"), "{done}");
        assert_eq!(history(&place), (2, 1), "step {step}");
    }
}

#[test]
fn clock_jumps_purge_no_history() {
    if let Some(why) = lacking(false, &["cc"]) {
        return skip(&why);
    }
    let (machine, place) = Machine::of(Place::new());
    let server = place.start();
    let mut client = server.client();
    for text in ["one", "two"] {
        client.ok("PUT", "/dav/home/changed", &[], text.as_bytes());
    }
    for name in ["gone", "gone-in-the-past"] {
        client.ok("PUT", &format!("/dav/home/{name}"), &[], b"x");
    }
    client.ok("DELETE", "/dav/home/gone", &[], b"");
    // What is deleted while the clock is behind does not count as old once the clock is right again.
    machine.set(-400 * DAY_S);
    client.ok("DELETE", "/dav/home/gone-in-the-past", &[], b"");
    let warned = |place: &Place| {
        let done = place.run(&["admin", "gc"], 60).ok();
        done.stderr.contains("399 days ahead") || done.stderr.contains("400 days ahead")
    };
    assert!(!warned(&place));
    machine.set(0);
    let done = place.run(&["admin", "gc"], 60).ok();
    assert!(done.stderr.contains("the clock was behind"), "{done}");
    assert_eq!(history(&place), (2, 2));
    machine.set(400 * DAY_S);
    assert!(warned(&place));
    assert_eq!(history(&place), (2, 2));
    assert!(server.stop().success());
    // The same after a start with the wrong time and a change by a client.
    let server = place.start();
    server.client().ok("PUT", "/dav/home/new", &[], b"x");
    assert!(warned(&place));
    assert!(
        place.json(&["admin", "gc"], 60)["clock_ahead_s"].as_i64().is_some_and(|ahead| ahead > 399 * DAY_S)
    );
    assert_eq!(history(&place), (2, 2));
    assert!(server.stop().success());
    // The user confirms that the clock is right.
    let done = place.run(&["admin", "gc", "--accept-clock"], 60).ok();
    assert!(!done.stderr.contains("ahead"), "{done}");
    assert_eq!(history(&place), (1, 0));
}
