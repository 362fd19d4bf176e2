//! Tests fetches that a user requests: their order, pause, resume and cancel, and restarts of
//! either side. A proxy between device and server counts the bytes and can stop them.

#![cfg(target_os = "linux")]

use crate::support::remote::{MIB, RemoteWorld, names};
use crate::support::server::Server;
use crate::support::{eventually, within};
use serde_json::Value;
use std::cell::Cell;
use std::fs;
use std::time::{Duration, Instant};

/// Allowance for bytes that are transferred twice. It is larger than the chunks of one request plus
/// the chunks of all concurrent requests.
const SLACK_BYTES: u64 = 16 * MIB;

/// Runs `larder ARGUMENTS PATH`, which must succeed. Returns its JSON output.
#[track_caller]
fn run_json(world: &RemoteWorld, arguments: &[&str], name: &str) -> Value {
    let path = world.file(name).display().to_string();
    world
        .device
        .json(&[&arguments[..1], &[&path], &arguments[1..]].concat(), 60)
}

/// Returns the fetches at and below a name, as `status` lists them.
fn fetches(world: &RemoteWorld, name: &str) -> Vec<Value> {
    let status = run_json(world, &["status"], name);
    status["fetches"]
        .as_array()
        .expect("there is a list")
        .clone()
}

fn fetch(world: &RemoteWorld, name: &str) -> Value {
    fetches(world, name).first().cloned().unwrap_or_default()
}

fn state(world: &RemoteWorld, name: &str) -> String {
    fetch(world, name)["state"]
        .as_str()
        .unwrap_or("none")
        .to_owned()
}

#[track_caller]
fn wait_for_state(world: &RemoteWorld, name: &str, wanted: &str) {
    assert!(
        eventually(|| state(world, name) == wanted),
        "{}\n{}",
        fetch(world, name),
        world.device.log()
    );
}

/// Starts a device that fetches `big`, a file of this size, and stalls the traffic halfway.
fn fetch_halfway(world: &RemoteWorld, bytes: u64) -> (Vec<u8>, Server) {
    let big = world.random_bytes(bytes);
    world.put("big", &big);
    let device = world.mount();
    assert!(
        names(&world.device.mount_point()).contains(&"big".to_owned()),
        "the file is not listed"
    );
    world
        .proxy
        .pause_at(Some(world.proxy.bytes_to_devices() + bytes / 2));
    let queued = run_json(world, &["fetch"], "big");
    assert_eq!(
        (&queued["files"], &queued["missing_bytes"]),
        (&1.into(), &bytes.into()),
        "{queued}"
    );
    assert!(
        eventually(|| world.proxy.is_paused()),
        "{}",
        fetch(world, "big")
    );
    (big, device)
}

/// Reads `name`, and asserts that it is served entirely from the device's cache.
#[track_caller]
fn assert_cached(world: &RemoteWorld, name: &str, bytes: &[u8]) {
    let before = world.proxy.bytes_to_devices();
    assert!(
        world.read(name).expect("the file is read") == bytes,
        "{name} has the wrong content"
    );
    let transferred = world.proxy.bytes_to_devices() - before;
    assert!(
        transferred < 64 << 10,
        "{transferred} bytes fetched for a cached file"
    );
}

#[test]
fn paused_fetch_transfers_nothing() {
    let Some(world) = RemoteWorld::with_clock(&[]) else {
        return;
    };
    let (big, device) = fetch_halfway(&world, 64 * MIB);
    let closed = world.proxy.closed_connections();
    assert_eq!(run_json(&world, &["pause"], "big")["files"], 1);
    assert!(
        eventually(|| world.proxy.closed_connections() > closed),
        "the running request was not closed"
    );
    world.proxy.pause_at(None);
    let before = world.wait_until_idle();
    // No timer restarts the fetch within 20 s on the device's clock.
    let has_moved = || world.proxy.bytes_to_devices() - before >= 8 << 10;
    let has_restarted = world
        .clock()
        .fast_forward(|| within(Duration::from_secs(1), has_moved));
    assert!(!has_restarted, "bytes moved while the fetch was paused");
    let paused = fetch(&world, "big");
    let percent = paused["percent"].as_u64().expect("the value is a number");
    assert!(
        paused["state"] == "paused" && (10..60).contains(&percent),
        "{paused}"
    );
    // A program can still read the file.
    let mut last = vec![0; 1000];
    let file = fs::File::open(world.file("big")).expect("the file opens");
    std::os::unix::fs::FileExt::read_exact_at(&file, &mut last, 64 * MIB - 1000)
        .expect("the data is read");
    assert!(last == big[big.len() - 1000..]);
    assert_eq!(state(&world, "big"), "paused");

    assert_eq!(run_json(&world, &["resume"], "big")["files"], 1);
    wait_for_state(&world, "big", "done");
    assert_cached(&world, "big", &big);
    let transferred = world.proxy.bytes_to_devices();
    assert!(
        transferred < 64 * MIB + SLACK_BYTES,
        "{transferred} bytes for 64 MiB"
    );
    world.shut_down(device);
}

#[test]
fn canceled_fetch_is_completed_by_the_next_one() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let (big, device) = fetch_halfway(&world, 64 * MIB);
    assert_eq!(
        world.device.json(
            &["admin", "cancel", &world.file("big").display().to_string()],
            60
        )["files"],
        1
    );
    world.proxy.pause_at(None);
    let before = world.wait_until_idle();
    assert_eq!(state(&world, "big"), "cancelled");
    let second_fetch = run_json(&world, &["fetch"], "big");
    let missing_bytes = second_fetch["missing_bytes"]
        .as_u64()
        .expect("the value is a number");
    assert!(
        (16 * MIB..56 * MIB).contains(&missing_bytes),
        "{second_fetch}"
    );
    wait_for_state(&world, "big", "done");
    let transferred = world.proxy.bytes_to_devices() - before;
    assert!(
        (missing_bytes..missing_bytes + MIB).contains(&transferred),
        "{transferred} bytes for the {missing_bytes} that were missing"
    );
    assert_cached(&world, "big", &big);
    let third_fetch = run_json(&world, &["fetch"], "big");
    assert_eq!(
        (&third_fetch["files"], &third_fetch["local_files"]),
        (&0.into(), &1.into())
    );
    world.shut_down(device);
}

#[test]
fn fetch_survives_a_device_crash() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.put("later", &world.random_bytes(4 * MIB));
    let (big, device) = fetch_halfway(&world, 64 * MIB);
    run_json(
        &world,
        &["fetch", "--priority", "2", "--ttl", "3h"],
        "later",
    );
    run_json(&world, &["pause"], "later");
    device.kill();
    world.proxy.pause_at(None);
    let before = world.proxy.bytes_to_devices();
    let device = world.mount();
    wait_for_state(&world, "big", "done");
    let transferred = world.proxy.bytes_to_devices() - before;
    assert!(
        transferred < 56 * MIB,
        "{transferred} bytes for half of 64 MiB"
    );
    assert_cached(&world, "big", &big);
    let later = fetch(&world, "later");
    let shown = (
        &later["state"],
        &later["priority"],
        &later["ttl_s"],
        &later["done_bytes"],
    );
    assert_eq!(
        shown,
        (&"paused".into(), &2.into(), &10_800.0.into(), &0.into()),
        "{later}"
    );
    run_json(&world, &["resume"], "later");
    wait_for_state(&world, "later", "done");
    world.shut_down(device);
}

/// Checks this row of the Focused File Sync plan: "| Prioritization | ✅ Mentioned | ✅
/// Priority levels 1-10 | Complete |"
#[test]
fn higher_priorities_come_first() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let folders = ["low", "middle", "high"];
    for folder in folders {
        world.send("MKCOL", folder, &[]);
        (0..40).for_each(|i| world.put(&format!("{folder}/{i}"), &world.random_bytes(MIB / 4)));
    }
    let device = world.mount();
    world.device.run(&["limit", "--metered"], 30).ok();
    for (folder, priority) in folders.iter().zip(["1", "5", "10"]) {
        assert_eq!(
            run_json(&world, &["fetch", "--priority", priority], folder)["files"],
            40
        );
        assert_eq!(state(&world, folder), "paused", "the fetch is not paused");
    }
    let order = fetches(&world, "");
    let top_folder = |index: usize| {
        order[index]["path"]
            .as_str()
            .expect("there is a path")
            .split('/')
            .nth(1)
    };
    assert_eq!(
        (top_folder(0), top_folder(40), top_folder(80)),
        (Some("high"), Some("middle"), Some("low"))
    );
    let done = |folder: &str| {
        fetches(&world, folder)
            .iter()
            .filter(|file| file["state"] == "done")
            .count()
    };
    // The counts are ranges, because each file is one request and up to eight requests run at the
    // same time, so files do not finish in exactly the order in which they start. At most 60 files
    // fit in 15 MiB, and each of up to seven stalled high-priority requests leaves its share to a
    // file of middle priority.
    for (mib, high, middle) in [(5, 9..=20, 0..=0), (15, 33..=40, 9..=27)] {
        world.proxy.pause_at(Some(mib * MIB));
        world.device.run(&["limit", "--online"], 30).ok();
        let has_expected_progress =
            || high.contains(&done("high")) && middle.contains(&done("middle")) && done("low") == 0;
        assert!(
            eventually(|| world.proxy.is_paused() && has_expected_progress()),
            "{:?}",
            fetches(&world, "")
        );
    }
    world.proxy.pause_at(None);
    assert!(eventually(|| folders
        .iter()
        .all(|folder| done(folder) == 40)));
    world.shut_down(device);
}

#[test]
fn reads_take_priority_over_fetches() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.send("MKCOL", "folder", &[]);
    (0..32).for_each(|i| world.put(&format!("folder/{i:02}"), &world.random_bytes(4 * MIB)));
    let wanted = world.random_bytes(MIB);
    world.put("wanted", &wanted);
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()), ["folder", "wanted"]);
    world.proxy.pause_at(Some(8 * MIB));
    assert_eq!(
        run_json(&world, &["fetch", "--priority", "10"], "folder")["files"],
        32
    );
    assert!(eventually(|| world.proxy.is_paused()));
    let requests = world.proxy.requests();
    let path = world.file("wanted");
    let reader = std::thread::spawn(move || fs::read(path));
    assert!(
        eventually(|| world.proxy.requests() > requests),
        "the read waits for the fetches"
    );
    // Only data already in flight may arrive before the read completes. Release traffic in small
    // steps, at 5 MiB/s, so that a busy server has time to respond.
    let released_at = Cell::new(Instant::now());
    let is_read = || {
        if released_at.get().elapsed() > Duration::from_millis(50) {
            world
                .proxy
                .pause_at(Some(world.proxy.bytes_to_devices() + MIB / 4));
            released_at.set(Instant::now());
        }
        reader.is_finished()
    };
    assert!(eventually(is_read), "the read did not finish");
    assert!(reader.join().expect("no panic").expect("the file is read") == wanted);
    let left = fetches(&world, "folder")
        .iter()
        .filter(|file| file["state"] != "done")
        .count();
    assert!(left >= 16, "{left} of 32 files are left");
    world.proxy.pause_at(None);
    assert!(eventually(|| fetches(&world, "folder")
        .iter()
        .all(|file| file["state"] == "done")));
    world.shut_down(device);
}

#[test]
fn status_reports_all_fields_of_a_fetch() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let (_, device) = fetch_halfway(&world, 16 * MIB);
    let status = run_json(&world, &["status"], "big");
    assert!(
        status["local_ranges"].as_u64().is_some() && status["local_percent"].as_u64().is_some(),
        "{status}"
    );
    let file = &status["fetches"][0];
    let fields: Vec<&str> = file
        .as_object()
        .expect("there is an object")
        .keys()
        .map(String::as_str)
        .collect();
    assert_eq!(
        fields,
        [
            "done_bytes",
            "done_chunks",
            "eta_seconds",
            "filename",
            "is_complete",
            "left_s",
            "limit_bytes_per_s",
            "path",
            "percent",
            "percentage_complete",
            "pinned",
            "priority",
            "reason",
            "size_bytes",
            "size_human",
            "slices_received",
            "speed_bytes_per_s",
            "speed_bytes_per_sec",
            "speed_human",
            "state",
            "total_bytes",
            "total_chunks",
            "total_slices",
            "ttl_s"
        ]
    );
    assert_eq!(
        (&file["path"], &file["total_bytes"], &file["priority"]),
        (&"/big".into(), &(16 * MIB).into(), &1.into())
    );
    assert!(
        file["state"] == "active"
            && file["total_chunks"]
                .as_u64()
                .is_some_and(|chunks| chunks > 16),
        "{file}"
    );
    let path = world.file("big").display().to_string();
    let shown = world.device.run(&["status", &path], 30).ok().stdout;
    let words = [
        "Fetching  1 file, ",
        "  Progress  ",
        "\n↓ fetch  ",
        &format!("  {path}\n"),
    ];
    assert!(words.iter().all(|word| shown.contains(word)), "{shown}");
    world.proxy.pause_at(None);
    wait_for_state(&world, "big", "done");
    let file = fetch(&world, "big");
    assert_eq!(
        (&file["percent"], &file["done_bytes"]),
        (&100.into(), &(16 * MIB).into())
    );
    assert_eq!(file["done_chunks"], file["total_chunks"]);
    let shown = world.device.run(&["status", &path], 30).ok().stdout;
    assert!(
        shown.contains("Available on this device\n") && !shown.contains("Fetching"),
        "{shown}"
    );
    world.shut_down(device);
}

#[test]
fn corrupt_chunks_are_counted_and_refetched() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let file = world.random_bytes(3 * MIB);
    world.put("file", &file);
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()), ["file"]);
    // The fetch would fail only if one chunk arrived corrupted eight times.
    world.proxy.corrupt_bytes(4);
    run_json(&world, &["fetch"], "file");
    wait_for_state(&world, "file", "done");
    assert_eq!(world.proxy.corrupted_bytes(), 4);
    assert!(run_json(&world, &["status"], "")["wrong_chunks"].as_u64() > Some(0));
    assert_cached(&world, "file", &file);
    world.shut_down(device);
}

#[test]
fn stalled_fetch_fails_after_its_ttl() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.put("file", &world.random_bytes(MIB));
    world.put("paused", &world.random_bytes(MIB));
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()), ["file", "paused"]);
    world.proxy.redirect(None);
    run_json(&world, &["fetch", "--ttl", "1s"], "file");
    run_json(&world, &["fetch", "--ttl", "1500ms"], "paused");
    // On a busy machine, the TTL may have expired already.
    let paused = world
        .device
        .run(&["pause", &world.file("paused").display().to_string()], 60);
    assert!(
        paused.code() == 0 || paused.stderr.contains("nothing is being fetched"),
        "{paused}"
    );
    for (name, why) in [
        ("file", "no progress for 1 s"),
        ("paused", "no progress for 1.5 s"),
    ] {
        wait_for_state(&world, name, "failed");
        assert_eq!(fetch(&world, name)["reason"], why);
    }

    // A failure is a problem until the user gives up, or the file arrives after all.
    let problem = || run_json(&world, &["status"], "")["device_problems"][0].clone();
    assert_eq!(problem()["code"], "download_failed");
    assert_eq!(
        run_json(&world, &["transfers"], "file")["down"]["state"],
        "blocked"
    );
    let path = world.file("paused").display().to_string();
    world.device.run(&["admin", "cancel", &path], 60).ok();
    assert_eq!(problem()["count"], 1);
    world.proxy.redirect(Some(world.server().address()));
    assert!(eventually(
        || world.read("file").is_ok() && problem().is_null()
    ));
    world.shut_down(device);
}

#[test]
fn fetch_resumes_after_each_of_ten_server_crashes() {
    let Some(mut world) = RemoteWorld::new() else {
        return;
    };
    // Large enough that the server sends more between two crashes than each crash loses.
    let bytes = 440 * MIB;
    let big = world.random_bytes(bytes);
    world.put("big", &big);
    let device = world.mount();
    for crash in 1..=10 {
        world.proxy.pause_at(Some(crash * bytes / 11));
        if crash == 1 {
            run_json(&world, &["fetch"], "big");
        }
        assert!(
            eventually(|| world.proxy.is_paused()),
            "{}\n{}",
            fetch(&world, "big"),
            world.device.log()
        );
        world.crash_and_restart_server();
    }
    world.proxy.pause_at(None);
    wait_for_state(&world, "big", "done");
    assert_cached(&world, "big", &big);
    world.shut_down(device);
}

#[test]
fn invalid_arguments_are_rejected_with_the_reason() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.put("file", b"x");
    let device = world.mount();
    let path = world.file("file").display().to_string();
    for (arguments, message) in [
        (
            &["fetch", &path, "--ttl", "1h3x"][..],
            "\"x\" at character 4 is not a unit of time",
        ),
        (&["fetch", &path, "--priority", "11"], "11 is not in 1..=10"),
        (
            &["fetch", "/tmp"],
            "/tmp is not in a mount of a server's project",
        ),
        (&["admin", "cancel"], "give a path, or pass --all"),
        (&["pause", &path, "--all"], "cannot be used with"),
    ] {
        let output = world.device.run(arguments, 30);
        assert!(
            output.code() == 2 && output.stderr.contains(message),
            "{output}"
        );
    }
    let missing = world.file("missing").display().to_string();
    assert_eq!(world.device.run(&["fetch", &missing], 30).code(), 1);
    let output = world.device.run(&["admin", "cancel", &path], 30);
    assert!(
        output.code() == 1
            && output
                .stderr
                .contains("nothing is being fetched at this path"),
        "{output}"
    );
    world.shut_down(device);
}
