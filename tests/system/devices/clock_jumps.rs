//! Tests clock jumps of days or years during transfers: fetches and pushes continue, and nothing is
//! lost.
//!
//! The tests run the real binary, with a separate clock for each machine.

#![cfg(target_os = "linux")]

use crate::support::remote::{MIB, RemoteWorld, names};
use crate::support::server::TestEnv;
use crate::support::{eventually, missing_requirement, skip};
use std::fs;

const DAY_S: i64 = 86_400;
/// Offsets from the true time that the clock is set to, one after another.
const JUMPS_S: [i64; 5] = [-DAY_S, 400 * DAY_S, -3 * 365 * DAY_S, 10 * 365 * DAY_S, 0];

/// Returns how many seconds the mtime of a file in the mount is ahead of the true time.
fn mtime_offset_s(world: &RemoteWorld, name: &str) -> i64 {
    use std::os::unix::fs::MetadataExt;
    let now = fs::metadata("/proc/self").expect("the file exists").mtime();
    fs::metadata(world.file(name))
        .expect("the file exists")
        .mtime()
        - now
}

#[test]
fn clock_jumps_do_not_delay_fetches_or_pushes() {
    if let Some(reason) = missing_requirement(true, &["cc"]) {
        return skip(&reason);
    }
    let Some(mut world) = RemoteWorld::new() else {
        return;
    };
    let (clock, device) = std::mem::replace(&mut world.device, TestEnv::new()).with_clock();
    world.device = device;
    let device = world.mount();
    let mut written = Vec::new();
    for (i, jump) in JUMPS_S.into_iter().enumerate() {
        let big = world.random_bytes(16 * MIB);
        let local_content = world.random_bytes(4 * MIB);
        let name = format!("big{i}");
        world.put(&name, &big);
        assert!(
            eventually(|| names(&world.device.mount_point()).contains(&name)),
            "{name} did not appear before the jump by {jump} s"
        );
        world
            .proxy
            .pause_at(Some(world.proxy.bytes_to_devices() + 4 * MIB));
        let path = world.file(&name).display().to_string();
        world.device.run(&["fetch", &path], 30).ok();
        assert!(eventually(|| world.proxy.is_paused()));
        let local_name = format!("mine{i}");
        fs::write(world.file(&local_name), &local_content).expect("the file is written");
        clock.set(jump);
        world.proxy.pause_at(None);
        let state = || world.device.json(&["status", &path], 30)["fetches"][0]["state"].clone();
        assert!(eventually(|| state() == "done"), "{jump} s: {}", state());
        assert!(
            world.read(&name).expect("the file is read") == big,
            "{name}"
        );
        fs::write(world.file("now"), format!("{jump}")).expect("the file is written");
        let drift = mtime_offset_s(&world, "now") - jump;
        assert!(
            drift.abs() < 600,
            "the device's clock did not jump by {jump} s: off by {drift} s"
        );
        world
            .device
            .run(&["push", &path, "--wait", "--timeout", "60"], 90)
            .ok();
        written.push((local_name, local_content));
        for (name, body) in &written {
            let sent = world
                .server()
                .client()
                .ok("GET", &format!("/dav/home/{name}"), &[], b"")
                .body;
            assert!(sent == *body, "{name} after {jump} s");
        }
        // Changes by others still arrive at once.
        world.put("theirs", format!("{jump}").as_bytes());
        let is_received = || {
            world
                .read("theirs")
                .is_ok_and(|body| body == format!("{jump}").as_bytes())
        };
        assert!(eventually(is_received), "after {jump} s");
    }
    world.shut_down(device);
}

/// Returns how many versions and how many deleted files still exist.
fn history_counts(env: &TestEnv) -> (usize, usize) {
    let count = |value: &serde_json::Value| value.as_array().expect("there is a list").len();
    let versions = env.json(&["versions", "/changed"], 60);
    let deleted = env.json(&["deleted"], 60);
    (count(&versions), count(&deleted["deleted"]))
}

#[test]
fn clock_advancing_in_steps_does_not_purge_history() {
    if let Some(reason) = missing_requirement(false, &["cc"]) {
        return skip(&reason);
    }
    let (clock, env) = TestEnv::new().with_clock();
    let server = env.start();
    let mut client = server.client();
    for text in ["one", "two"] {
        client.ok("PUT", "/dav/home/changed", &[], text.as_bytes());
    }
    client.ok("PUT", "/dav/home/gone", &[], b"x");
    client.ok("DELETE", "/dav/home/gone", &[], b"");
    for step in 1..=3 {
        clock.set(step * 14 * DAY_S);
        env.run(&["admin", "gc"], 60).ok();
        assert_eq!(history_counts(&env), (2, 1), "step {step}");
    }
    assert!(server.stop().success());
    // History also survives if each step is seen by a command that opens the drive itself.
    for step in 4..=6 {
        clock.set(step * 14 * DAY_S);
        let output = env.run(&["admin", "gc"], 60).ok();
        assert!(output.stderr.contains("days ahead"), "{output}");
        assert_eq!(history_counts(&env), (2, 1), "step {step}");
    }
}

#[test]
fn clock_jumps_do_not_purge_history() {
    if let Some(reason) = missing_requirement(false, &["cc"]) {
        return skip(&reason);
    }
    let (clock, env) = TestEnv::new().with_clock();
    let server = env.start();
    let mut client = server.client();
    for text in ["one", "two"] {
        client.ok("PUT", "/dav/home/changed", &[], text.as_bytes());
    }
    for name in ["gone", "gone-in-the-past"] {
        client.ok("PUT", &format!("/dav/home/{name}"), &[], b"x");
    }
    client.ok("DELETE", "/dav/home/gone", &[], b"");
    // A file deleted while the clock is behind must not count as old once the clock is corrected.
    clock.set(-400 * DAY_S);
    client.ok("DELETE", "/dav/home/gone-in-the-past", &[], b"");
    let warned = |env: &TestEnv| {
        let output = env.run(&["admin", "gc"], 60).ok();
        output.stderr.contains("399 days ahead") || output.stderr.contains("400 days ahead")
    };
    assert!(!warned(&env));
    clock.set(0);
    let output = env.run(&["admin", "gc"], 60).ok();
    assert!(output.stderr.contains("the clock was behind"), "{output}");
    assert_eq!(history_counts(&env), (2, 2));
    clock.set(400 * DAY_S);
    assert!(warned(&env));
    assert_eq!(history_counts(&env), (2, 2));
    assert!(server.stop().success());
    // History also survives a restart with the wrong time, followed by a client's change.
    let server = env.start();
    server.client().ok("PUT", "/dav/home/new", &[], b"x");
    assert!(warned(&env));
    assert!(
        env.json(&["admin", "gc"], 60)["clock_ahead_s"]
            .as_i64()
            .is_some_and(|ahead| ahead > 399 * DAY_S)
    );
    assert_eq!(history_counts(&env), (2, 2));
    assert!(server.stop().success());
    // The user confirms that the clock is right.
    let output = env.run(&["admin", "gc", "--accept-clock"], 60).ok();
    assert!(!output.stderr.contains("ahead"), "{output}");
    assert_eq!(history_counts(&env), (1, 0));
}
