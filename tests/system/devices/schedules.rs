//! Tests schedules end to end by manipulating the clock: server tasks, and folder syncs on a
//! device.

use crate::support::http::{Client, JSON};
use crate::support::server::TestEnv;
use crate::support::{eventually, missing_requirement, skip};
use larder_drive::Clock;
use serde_json::{Value, json};

const SECS_PER_DAY: i64 = 86_400;

/// Returns a time of day that is eleven to twelve hours away, so that it is not reached during the
/// test.
fn far_time() -> String {
    let hour = (Clock::system().now().secs() / 3600 + 12) % 24;
    format!("{hour:02}:00")
}

/// Returns how many runs the audit log has.
fn run_count(env: &TestEnv) -> i64 {
    let log = env.json(&["admin", "audit"], 60);
    let events = log["events"].as_array().expect("there is a list");
    events
        .iter()
        .filter(|event| event["event"] == "schedule-run")
        .count() as i64
}

#[test]
fn daily_task_runs_once_a_day_despite_clock_changes() {
    if let Some(reason) = missing_requirement(false, &["cc"]) {
        return skip(&reason);
    }
    let (clock, env) = TestEnv::new().with_clock();
    let mut server = env.start();
    let at = far_time();
    let schedule = env.json(
        &[
            "admin", "schedule", "add", "--task", "gc", "--at", &at, "--zone", "UTC",
        ],
        60,
    );
    assert_eq!(
        schedule["next_runs"].as_array().map(Vec::len),
        Some(5),
        "{schedule}"
    );
    let list = || env.json(&["admin", "schedule", "list"], 60)[0].clone();
    for day in 1..=3 {
        clock.set(day * SECS_PER_DAY);
        assert!(
            eventually(|| run_count(&env) == day),
            "day {day}: {}",
            list()
        );
        assert_eq!(list()["last_result"]["success"], json!(true));
        // A restart neither forgets nor repeats a run.
        assert!(server.stop().success());
        server = env.start();
    }
    clock.set(0);
    let is_soon = || list()["next_run_at"].as_str() < schedule["next_runs"][2].as_str();
    assert!(eventually(is_soon), "the clock was corrected: {}", list());
    assert_eq!(run_count(&env), 3);
    assert!(server.stop().success());
    env.assert_no_panic();
}

/// Returns the content of a file on the server, or `None` if the file does not exist.
fn content(client: &mut Client, path: &str) -> Option<String> {
    let response = client
        .send("GET", path, &[], b"")
        .expect("the server responds");
    (response.status == 200).then(|| response.text())
}

/// Calls `trigger`, and waits for the end of a run. `larder folders` makes the device poll at once.
fn run_after(server: &TestEnv, device: &TestEnv, trigger: impl FnOnce()) {
    let finished = || {
        let log = server.json(&["admin", "audit"], 60).to_string();
        log.matches("\"schedule-run\"").count() + log.matches("\"schedule-failed\"").count()
    };
    let before = finished();
    trigger();
    device.run(&["folders"], 60).ok();
    assert!(eventually(|| finished() > before));
}

#[test]
fn a_device_syncs_its_folders_on_schedule() {
    if let Some(reason) = missing_requirement(false, &["cc"]) {
        return skip(&reason);
    }
    let (clock, env) = TestEnv::new().with_clock();
    let server = env.start();
    let mut client = server.client();
    let device = TestEnv::new();
    device.log_in(server.address());
    for folder in ["nightly", "live"] {
        std::fs::create_dir(device.path(folder)).expect("the folder is created");
        std::fs::write(device.path(folder).join("letter"), "dear").expect("the file is written");
        client.ok("MKCOL", &format!("/dav/home/{folder}"), &[], b"");
    }
    let create = |folder: &str, times: &[&str]| -> Value {
        let local = device.path(folder).display().to_string();
        let remote = format!("home/{folder}");
        device.json(
            &[&["admin", "schedule", "add", &local, &remote], times].concat(),
            60,
        )
    };
    let options = ["--zone", "UTC", "--resolve", "keep-newest"];
    create("nightly", &[&options[..], &["--at", &far_time()]].concat());
    let problem = || device.json(&["status"], 60)["device_problems"][0]["code"].clone();
    assert_eq!(problem(), "folder_never_ran");
    assert_eq!(
        content(&mut client, "/dav/home/nightly/letter"),
        None,
        "it ran too early"
    );
    // Logging in again keeps the device's identity, and with it the schedule.
    device.log_in(server.address());
    run_after(&env, &device, || clock.set(SECS_PER_DAY));
    assert_eq!(problem(), Value::Null);
    for command in [&["push", "--wait"][..], &["status"]] {
        let output = device.run(command, 60).ok();
        assert!(
            output.stdout.contains("sent, except in scheduled folders"),
            "{output}"
        );
    }
    assert_eq!(
        content(&mut client, "/dav/home/nightly/letter").as_deref(),
        Some("dear")
    );
    let listed = device.json(&["admin", "schedule", "list"], 60);
    let result = &listed[0]["last_result"];
    assert_eq!(
        (&result["success"], &result["counts"]["sent"]),
        (&json!(true), &json!(1)),
        "{listed}"
    );
    assert!(listed[0]["device"].is_string(), "{listed}");

    create("live", &["--every", "change"]);
    let exists = |path: &str| content(&mut server.client(), path).is_some();
    assert!(eventually(|| exists("/dav/home/live/letter")));
    // The initial run may still be in progress, and pick up the first file.
    for name in ["first", "second"] {
        std::fs::write(device.path("live").join(name), "text").expect("the file is written");
        assert!(
            eventually(|| exists(&format!("/dav/home/live/{name}"))),
            "{name} was not synced"
        );
    }
    device.run(&["stop"], 60).ok();
    assert!(server.stop().success());
    env.assert_no_panic();
}

#[test]
fn scheduled_sync_covers_only_the_enabled_folders() {
    let env = TestEnv::new();
    let server = env.start();
    let device = TestEnv::new();
    device.log_in(server.address());
    let local = device.path("work");
    std::fs::create_dir(&local).expect("the folder is created");
    for folder in ["work", "work/a", "work/b"] {
        server
            .client()
            .ok("MKCOL", &format!("/dav/home/{folder}"), &[], b"");
        server
            .client()
            .ok("PUT", &format!("/dav/home/{folder}/file"), &[], b"text");
    }
    let path = local.display().to_string();
    device.json(
        &[
            "admin",
            "schedule",
            "add",
            &path,
            "home/work",
            "--zone",
            "UTC",
            "--at",
            &far_time(),
        ],
        60,
    );
    let schedule =
        || server.client().ok("GET", "/api/schedules", &[], b"").json()["items"][0].clone();
    let runs = format!(
        "/api/schedules/{}/runs",
        schedule()["id"].as_str().expect("there is an id")
    );
    let sync_only = |folder: &str| {
        let body = json!({ "device_id": schedule()["device_id"], "folders": [{ "path": folder, "enabled": true }] });
        server.client().ok(
            "POST",
            "/api/sync/selective/configure",
            &[JSON],
            body.to_string().as_bytes(),
        );
        run_after(&env, &device, || {
            server.client().ok("POST", &runs, &[], b"");
        });
        ["file", "a/file", "b/file"].map(|file| local.join(file).exists())
    };
    assert_eq!(sync_only("/work/a"), [false, true, false]);
    assert_eq!(
        sync_only("/work/b"),
        [false, true, true],
        "disabling a folder deletes nothing"
    );
    std::fs::remove_dir_all(local.join("a")).expect("the folder is removed");
    assert_eq!(
        sync_only("/work"),
        [true; 3],
        "removing a disabled folder does not delete it on the server"
    );
    sync_only("/elsewhere");
    assert_eq!(
        schedule()["last_result"]["success"],
        false,
        "a run that skips everything says so"
    );

    // The failure outlasts a restart.
    device.background.kill();
    device.run(&["folders", "start"], 60).ok();
    assert_eq!(device.json(&["folders"], 60)[0]["state"], "failed");
}

#[test]
fn an_old_approval_runs_only_the_schedule_that_it_covered() {
    let env = TestEnv::new();
    let server = env.start();
    env.run(&["project", "add", "office"], 60).ok();
    let device = TestEnv::new();
    device.log_in(server.address());

    let states = || -> Vec<Value> {
        let folders = device.json(&["folders"], 60);
        let folders = folders.as_array().expect("there is a list");
        folders
            .iter()
            .map(|folder| folder["state"].clone())
            .collect()
    };

    // Create two schedules, and drop their approvals.
    let local = |name: &str| device.path(name).display().to_string();
    let mut ids = Vec::new();
    for name in ["approved", "changed"] {
        std::fs::create_dir(local(name)).expect("the folder is created");
        let remote = format!("office/{name}");
        let command = [
            "admin",
            "schedule",
            "add",
            &local(name),
            &remote,
            "--every",
            "change",
        ];
        ids.push(device.json(&command, 60)["schedule_id"].clone());
    }
    assert!(eventually(|| states() == ["up_to_date"; 2]));
    device.run(&["stop"], 60).ok();
    std::fs::remove_file(device.data_dir().join("folders.json")).expect("the file is removed");

    let mut approvals = Vec::new();
    for (name, id, sync_deletions) in [
        ("approved", &ids[0], true),
        ("changed", &ids[1], false),
        ("removed", &json!("0123456789abcdef"), true),
    ] {
        std::fs::create_dir_all(local(name)).expect("the folder is created");
        std::fs::write(device.path(name).join("letter"), "dear").expect("the file is written");
        approvals.push(json!({
            "server": format!("http://{}", server.address()),
            "schedule": id,
            "folders": {
                "local_path": local(name),
                "remote_path": format!("office/{name}"),
                "sync_deletions": sync_deletions,
            },
        }));
    }
    let file = device.path("home/.config/larder/schedules.json");
    std::fs::write(file, json!(approvals).to_string()).expect("the file is written");

    device.run(&["folders", "start"], 60).ok();
    assert!(
        eventually(|| states() == ["up_to_date", "unapproved"]),
        "{:?}",
        states()
    );
    let is_sent =
        |name| content(&mut server.client(), &format!("/dav/office/{name}/letter")).is_some();
    assert_eq!(
        ["approved", "changed", "removed"].map(is_sent),
        [true, false, false]
    );
    device.run(&["stop"], 60).ok();
}
