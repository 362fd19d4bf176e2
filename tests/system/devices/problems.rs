//! Tests that every command shows the device's list of problems, and good news only without any.

#![cfg(target_os = "linux")]

use crate::support::eventually;
use crate::support::remote::{RemoteWorld, names};
use crate::support::server::LineProcess;
use std::fs;
use std::time::Duration;

fn output(world: &RemoteWorld, arguments: &[&str]) -> String {
    world.device.run(arguments, 60).stdout
}

#[track_caller]
fn wait_for_line(world: &RemoteWorld, expected: &str) {
    let line = || output(world, &["status", "--line"]);
    assert!(eventually(|| line().trim_end() == expected), "{}", line());
}

#[test]
fn conflict_is_a_problem_everywhere_until_it_is_resolved() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.put("letter", b"first");
    let device = world.mount();
    assert_eq!(world.read("letter").expect("the file is read"), b"first");
    let events = LineProcess::start(&mut world.device.command(&["admin", "events"]));
    assert_eq!(events.line(60).trim_end(), "ready");

    output(&world, &["pause"]);
    fs::write(world.file("letter"), "ours").expect("the file is written");
    world.put("letter", b"theirs");
    output(&world, &["limit", "--online"]);
    wait_for_line(&world, "conflict");

    let summary = "/letter has an unresolved conflict";
    for command in ["status", "push", "doctor"] {
        let text = output(&world, &[command]);
        assert!(text.contains(summary), "{text}");
        assert!(!text.contains("all sent") && !text.contains("All changes"));
    }
    while !events.line(60).contains(summary) {}

    let path = world.file("letter").display().to_string();
    output(&world, &["conflicts", &path, "--keep", "both"]);
    wait_for_line(&world, "✓");
    world.shut_down(device);
}

#[test]
fn revoked_device_asks_for_a_login_and_then_for_a_decision() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let device = world.mount();
    assert!(names(&world.device.mount_point()).is_empty());
    let devices = world.server_env.json(&["access", "list"], 60);
    let id = devices[0]["id"].as_str().expect("there is an id");
    world.server_env.run(&["access", "remove", id], 60).ok();
    wait_for_line(&world, "login needed");

    fs::write(world.file("new"), "text").expect("the file is written");
    world.device.log_in(world.proxy.address());
    assert!(eventually(|| {
        output(&world, &["status", "--line"]).starts_with("changes held")
    }));

    output(&world, &["push", "--send-held"]);
    wait_for_line(&world, "✓");
    world.shut_down(device);
}

#[test]
fn an_outage_becomes_a_problem_after_an_hour() {
    let Some(world) = RemoteWorld::with_clock(&[]) else {
        return;
    };
    let device = world.mount();
    assert!(names(&world.device.mount_point()).is_empty());
    world.proxy.redirect(None);
    fs::write(world.file("new"), "text").expect("the file is written");
    wait_for_line(&world, "no server · ↑ 1 waiting");
    assert!(!output(&world, &["status"]).contains("Problem"));

    // The age of a change survives a restart, so it is measured on the wall clock.
    world.clock().set(3600);
    world.clock().advance(Duration::from_secs(3600));
    wait_for_line(&world, "no server · uploads stuck · ↑ 1 waiting");
    assert!(output(&world, &["status"]).contains("unreachable for more than an hour"));

    world.proxy.redirect(Some(world.server().address()));
    output(&world, &["push", "--wait"]);
    wait_for_line(&world, "✓");
    world.shut_down(device);
}
