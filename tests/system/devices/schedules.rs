//! Schedules of the finished program, over clocks that are set: tasks of a server, and folders of a device.

use crate::support::clock::Machine;
use crate::support::http::Client;
use crate::support::process::signal;
use crate::support::server::{LineProcess, Place};
use crate::support::{lacking, skip, soon};
use larder_drive::Clock;
use larder_testkit::load::assert_fastest_within;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const DAY_S: i64 = 86_400;

/// Returns a time of day that is eleven to twelve hours away, so that it does not come during the test.
fn far_time() -> String {
    let hour = (Clock::system().now().secs() / 3600 + 12) % 24;
    format!("{hour:02}:00")
}

/// Returns how many runs the audit log has.
fn runs(place: &Place) -> i64 {
    let log = place.json(&["admin", "audit"], 60);
    let events = log["events"].as_array().expect("there is a list");
    events.iter().filter(|event| event["event"] == "schedule-run").count() as i64
}

#[test]
fn a_daily_task_runs_once_a_day_over_a_moved_clock() {
    if let Some(why) = lacking(false, &["cc"]) {
        return skip(&why);
    }
    let (machine, place) = Machine::of(Place::new());
    let mut server = place.start();
    let at = far_time();
    let made = place.json(&["admin", "schedule", "create", "--task", "gc", "--at", &at, "--zone", "UTC"], 60);
    assert_eq!(made["next_runs"].as_array().map(Vec::len), Some(5), "{made}");
    let list = || place.json(&["admin", "schedule", "list"], 60)[0].clone();
    for day in 1..=3 {
        machine.set(day * DAY_S);
        assert!(soon(|| runs(&place) == day), "day {day}: {}", list());
        assert_eq!(list()["last_result"]["success"], json!(true));
        // Nothing is forgotten, and nothing is repeated.
        assert!(server.stop().success());
        server = place.start();
    }
    machine.set(0);
    let is_soon = || list()["next_run_at"].as_str() < made["next_runs"][2].as_str();
    assert!(soon(is_soon), "the clock was set right: {}", list());
    assert_eq!(runs(&place), 3);
    assert!(server.stop().success());
    place.assert_no_panic();
}

/// Returns the content of a file at the server, or `None` if there is none.
fn content(client: &mut Client, path: &str) -> Option<String> {
    let answer = client.send("GET", path, &[], b"").expect("the server answers");
    (answer.status == 200).then(|| answer.text())
}

#[test]
fn a_device_synchronises_its_folders_on_schedule() {
    if let Some(why) = lacking(false, &["cc"]) {
        return skip(&why);
    }
    let (machine, place) = Machine::of(Place::new());
    let server = place.start();
    let mut client = server.client();
    let device = Place::new();
    device.log_in(server.address());
    for folder in ["nightly", "live"] {
        std::fs::create_dir(device.path(folder)).expect("the folder is created");
        std::fs::write(device.path(folder).join("letter"), "dear").expect("the file is written");
        client.ok("MKCOL", &format!("/dav/home/{folder}"), &[], b"");
    }
    let create = |folder: &str, times: &[&str]| -> Value {
        let local = device.path(folder).display().to_string();
        let remote = format!("home/{folder}");
        device.json(&[&["admin", "schedule", "create", &local, &remote], times].concat(), 60)
    };
    let run_due = || device.run(&["admin", "schedule", "serve", "--once"], 60).ok();
    let options = ["--zone", "UTC", "--resolve", "keep-newest"];
    create("nightly", &[&options[..], &["--at", &far_time()]].concat());
    run_due();
    assert_eq!(content(&mut client, "/dav/home/nightly/letter"), None, "not before its time");
    // It stays the same device, which has the schedule.
    device.log_in(server.address());
    machine.set(DAY_S);
    run_due();
    assert_eq!(content(&mut client, "/dav/home/nightly/letter").as_deref(), Some("dear"));
    let listed = device.json(&["admin", "schedule", "list"], 60);
    let result = &listed[0]["last_result"];
    assert_eq!((&result["success"], &result["counts"]["sent"]), (&json!(true), &json!(1)), "{listed}");
    assert!(listed[0]["device"].is_string(), "{listed}");

    create("live", &["--every", "change"]);
    let serving = LineProcess::start(&mut device.command(&["admin", "schedule", "serve"]));
    assert!(serving.line(60).starts_with("Ready"));
    let is_there = |path: &str| content(&mut server.client(), path).is_some();
    assert!(soon(|| is_there("/dav/home/live/letter")));
    let synchronise = |name: &str| {
        let begun = Instant::now();
        std::fs::write(device.path("live").join(name), "text").expect("the file is written");
        assert!(soon(|| is_there(&format!("/dav/home/live/{name}"))), "{name} is not synchronised");
        begun.elapsed()
    };
    // The first run may still go on at the first attempt.
    let mut attempts = 0;
    assert_fastest_within(Duration::from_secs(2), "a run after a change", || {
        attempts += 1;
        synchronise(&format!("more-{attempts}"))
    });
    signal(serving.id(), libc::SIGTERM);
    assert!(serving.ended().success());
    assert!(server.stop().success());
    place.assert_no_panic();
}
