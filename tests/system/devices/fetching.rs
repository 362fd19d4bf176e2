//! Tests fetches that a user requests: their order, pause, resume and cancel, and restarts of either side. A
//! proxy between device and server counts the bytes and can stop them.

#![cfg(target_os = "linux")]

use crate::support::remote::{IMPATIENT, MIB, World, errno, names};
use crate::support::server::Server;
use crate::support::soon;
use rustix::io::Errno;
use serde_json::Value;
use std::cell::Cell;
use std::fs;
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// More than the chunks of one request plus those of concurrent requests.
const SLACK: u64 = 16 * MIB;

/// What an impatient read waits at least.
const WAITED: Duration = Duration::from_secs(4);

/// Runs `larder ARGUMENTS PATH`, which must succeed. Returns its JSON output.
#[track_caller]
fn run_json(world: &World, arguments: &[&str], name: &str) -> Value {
    let path = world.file(name).display().to_string();
    world.device.json(&[&arguments[..1], &[&path], &arguments[1..]].concat(), 60)
}

/// Returns the fetches at and below a name, as `status` lists them.
fn fetches(world: &World, name: &str) -> Vec<Value> {
    let status = run_json(world, &["status"], name);
    status["fetches"].as_array().expect("there is a list").clone()
}

fn fetch(world: &World, name: &str) -> Value {
    fetches(world, name).first().cloned().unwrap_or_default()
}

fn state(world: &World, name: &str) -> String {
    fetch(world, name)["state"].as_str().unwrap_or("none").to_owned()
}

#[track_caller]
fn await_state(world: &World, name: &str, wanted: &str) {
    assert!(soon(|| state(world, name) == wanted), "{}\n{}", fetch(world, name), world.device.log());
}

/// Starts a device that fetches `big`, a file of this size, and stops the traffic half-way.
fn half_way(world: &World, bytes: u64) -> (Vec<u8>, Server) {
    let big = world.random_bytes(bytes);
    world.put("big", &big);
    let device = world.mount();
    assert!(names(&world.device.mount()).contains(&"big".to_owned()), "the file is not listed");
    world.proxy.pause_at(Some(world.proxy.moved() + bytes / 2));
    let asked = run_json(world, &["fetch"], "big");
    assert_eq!((&asked["files"], &asked["missing_bytes"]), (&1.into(), &bytes.into()), "{asked}");
    assert!(soon(|| world.proxy.is_paused()), "{}", fetch(world, "big"));
    (big, device)
}

/// Reads `name`, of which all data must be on the device, so that nothing is fetched.
#[track_caller]
fn is_here(world: &World, name: &str, bytes: &[u8]) {
    let before = world.proxy.moved();
    assert!(world.read(name).expect("the file is read") == bytes, "{name} has other bytes");
    let moved = world.proxy.moved() - before;
    assert!(moved < 64 << 10, "{moved} bytes fetched for a cached file");
}

#[test]
fn nothing_moves_while_a_fetch_is_paused() {
    let Some(world) = World::new() else { return };
    let (big, device) = half_way(&world, 64 * MIB);
    let closed = world.proxy.closed();
    assert_eq!(run_json(&world, &["pause"], "big")["files"], 1);
    assert!(soon(|| world.proxy.closed() > closed), "the running request was not closed");
    world.proxy.pause_at(None);
    let before = world.settled();
    let (_sender, never) = mpsc::channel::<()>();
    let _ = never.recv_timeout(Duration::from_secs(3));
    let moved = world.proxy.moved() - before;
    assert!(moved < 8 << 10, "{moved} bytes while paused");
    let paused = fetch(&world, "big");
    let percent = paused["percent"].as_u64().expect("there is a number");
    assert!(paused["state"] == "paused" && (10..60).contains(&percent), "{paused}");
    // A program can still read the file.
    let mut last = vec![0; 1000];
    let file = fs::File::open(world.file("big")).expect("the file opens");
    std::os::unix::fs::FileExt::read_exact_at(&file, &mut last, 64 * MIB - 1000).expect("the data is read");
    assert!(last == big[big.len() - 1000..]);
    assert_eq!(state(&world, "big"), "paused");

    assert_eq!(run_json(&world, &["resume"], "big")["files"], 1);
    await_state(&world, "big", "done");
    is_here(&world, "big", &big);
    let moved = world.proxy.moved();
    assert!(moved < 64 * MIB + SLACK, "{moved} bytes for 64 MiB");
    world.end(device);
}

#[test]
fn a_cancelled_fetch_is_completed_by_the_next_one() {
    let Some(world) = World::new() else { return };
    let (big, device) = half_way(&world, 64 * MIB);
    assert_eq!(
        world.device.json(&["admin", "cancel", &world.file("big").display().to_string()], 60)["files"],
        1
    );
    world.proxy.pause_at(None);
    let before = world.settled();
    assert_eq!(state(&world, "big"), "cancelled");
    let again = run_json(&world, &["fetch"], "big");
    let rest = again["missing_bytes"].as_u64().expect("there is a number");
    assert!((16 * MIB..56 * MIB).contains(&rest), "{again}");
    await_state(&world, "big", "done");
    let moved = world.proxy.moved() - before;
    assert!((rest..rest + MIB).contains(&moved), "{moved} bytes for the {rest} that were missing");
    is_here(&world, "big", &big);
    let nothing = run_json(&world, &["fetch"], "big");
    assert_eq!((&nothing["files"], &nothing["here_files"]), (&0.into(), &1.into()));
    world.end(device);
}

#[test]
fn a_fetch_survives_the_death_of_the_device() {
    let Some(world) = World::new() else { return };
    world.put("later", &world.random_bytes(4 * MIB));
    let (big, device) = half_way(&world, 64 * MIB);
    run_json(&world, &["fetch", "--priority", "2", "--ttl", "3h"], "later");
    run_json(&world, &["pause"], "later");
    world.device.run(&["pause", "--up"], 30).ok();
    device.kill();
    world.proxy.pause_at(None);
    let before = world.settled();
    let device = world.mount();
    await_state(&world, "big", "done");
    let moved = world.proxy.moved() - before;
    assert!(moved < 56 * MIB, "{moved} bytes for half of 64 MiB");
    is_here(&world, "big", &big);
    let later = fetch(&world, "later");
    let shown = (&later["state"], &later["priority"], &later["ttl_s"], &later["done_bytes"]);
    assert_eq!(shown, (&"paused".into(), &2.into(), &10_800.0.into(), &0.into()), "{later}");
    let paused = &run_json(&world, &["status"], "")["paused"];
    assert_eq!(
        (&paused["up"], &paused["down"], &paused["all"]),
        (&true.into(), &false.into(), &false.into())
    );
    run_json(&world, &["resume"], "later");
    await_state(&world, "later", "done");
    world.end(device);
}

/// "| Prioritization | ✅ Mentioned | ✅ Priority levels 1-10 | Complete |"
#[test]
fn higher_priorities_come_first() {
    let Some(world) = World::new() else { return };
    let folders = ["low", "middle", "high"];
    for folder in folders {
        world.send("MKCOL", folder, &[]);
        (0..40).for_each(|i| world.put(&format!("{folder}/{i}"), &world.random_bytes(MIB / 4)));
    }
    let device = world.mount();
    world.device.run(&["pause", "--down"], 30).ok();
    for (folder, priority) in folders.iter().zip(["1", "5", "10"]) {
        assert_eq!(run_json(&world, &["fetch", "--priority", priority], folder)["files"], 40);
        assert_eq!(state(&world, folder), "paused", "the fetch is not paused");
    }
    let order = fetches(&world, "");
    let first = |place: usize| order[place]["path"].as_str().expect("there is a path").split('/').nth(1);
    assert_eq!((first(0), first(40), first(80)), (Some("high"), Some("middle"), Some("low")));
    let done = |folder: &str| fetches(&world, folder).iter().filter(|file| file["state"] == "done").count();
    // Each file is one request, and up to eight run at the same time, so the last ones to start may finish
    // earlier.
    for (mib, high, middle) in [(5, 9..=20, 0..=0), (15, 33..=40, 9..=20)] {
        world.proxy.pause_at(Some(mib * MIB));
        world.device.run(&["resume", "--down"], 30).ok();
        let is_so = || high.contains(&done("high")) && middle.contains(&done("middle")) && done("low") == 0;
        assert!(soon(|| world.proxy.is_paused() && is_so()), "{:?}", fetches(&world, ""));
    }
    world.proxy.pause_at(None);
    assert!(soon(|| folders.iter().all(|folder| done(folder) == 40)));
    world.end(device);
}

#[test]
fn reads_come_before_fetches() {
    let Some(world) = World::new() else { return };
    world.send("MKCOL", "folder", &[]);
    (0..32).for_each(|i| world.put(&format!("folder/{i:02}"), &world.random_bytes(4 * MIB)));
    let wanted = world.random_bytes(MIB);
    world.put("wanted", &wanted);
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["folder", "wanted"]);
    world.proxy.pause_at(Some(8 * MIB));
    assert_eq!(run_json(&world, &["fetch", "--priority", "10"], "folder")["files"], 32);
    assert!(soon(|| world.proxy.is_paused()));
    world.settled();
    let requests = world.proxy.requests();
    let path = world.file("wanted");
    let reader = std::thread::spawn(move || fs::read(path));
    assert!(soon(|| world.proxy.requests() > requests), "the read waits for the fetches");
    // Only what is already in transfer may arrive before the read. It moves on little by little, at 5 MiB/s,
    // so that a busy server has the time to answer.
    let moved_at = Cell::new(Instant::now());
    let is_read = || {
        if moved_at.get().elapsed() > Duration::from_millis(50) {
            world.proxy.pause_at(Some(world.proxy.moved() + MIB / 4));
            moved_at.set(Instant::now());
        }
        reader.is_finished()
    };
    assert!(soon(is_read), "the read does not end");
    assert!(reader.join().expect("no panic").expect("the file is read") == wanted);
    let left = fetches(&world, "folder").iter().filter(|file| file["state"] != "done").count();
    assert!(left >= 16, "{left} of 32 files are left");
    world.proxy.pause_at(None);
    assert!(soon(|| fetches(&world, "folder").iter().all(|file| file["state"] == "done")));
    world.end(device);
}

#[test]
fn status_has_these_fields_for_each_fetched_file() {
    let Some(world) = World::new() else { return };
    let (_, device) = half_way(&world, 16 * MIB);
    let status = run_json(&world, &["status"], "big");
    assert!(
        status["here_ranges"].as_u64().is_some() && status["here_percent"].as_u64().is_some(),
        "{status}"
    );
    let file = &status["fetches"][0];
    let fields: Vec<&str> =
        file.as_object().expect("there is an object").keys().map(String::as_str).collect();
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
            "ttl_s",
            "why"
        ]
    );
    assert_eq!(
        (&file["path"], &file["total_bytes"], &file["priority"]),
        (&"/big".into(), &(16 * MIB).into(), &1.into())
    );
    assert!(
        file["state"] == "active" && file["total_chunks"].as_u64().is_some_and(|chunks| chunks > 16),
        "{file}"
    );
    let path = world.file("big").display().to_string();
    let shown = world.device.run(&["status", &path], 30).ok().stdout;
    let words = ["Fetching  1 file, ", "State   Done", "\nactive  ", "  /big\n"];
    assert!(words.iter().all(|word| shown.contains(word)), "{shown}");
    world.proxy.pause_at(None);
    await_state(&world, "big", "done");
    let file = fetch(&world, "big");
    assert_eq!((&file["percent"], &file["done_bytes"]), (&100.into(), &(16 * MIB).into()));
    assert_eq!(file["done_chunks"], file["total_chunks"]);
    let shown = world.device.run(&["status", &path], 30).ok().stdout;
    assert!(shown.contains("Available on this device\n") && !shown.contains("Fetching"), "{shown}");
    world.end(device);
}

#[test]
fn wrong_bytes_are_counted_and_fetched_again() {
    let Some(world) = World::new() else { return };
    let file = world.random_bytes(3 * MIB);
    world.put("file", &file);
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["file"]);
    // A chunk that arrives wrong eight times ends the fetch.
    world.proxy.corrupt_pieces(4);
    run_json(&world, &["fetch"], "file");
    await_state(&world, "file", "done");
    assert_eq!(world.proxy.corrupted(), 4);
    assert!(run_json(&world, &["status"], "")["wrong_chunks"].as_u64() > Some(0));
    is_here(&world, "file", &file);
    world.end(device);
}

#[test]
fn a_stalled_fetch_ends_after_its_ttl() {
    let Some(world) = World::new() else { return };
    world.put("file", &world.random_bytes(MIB));
    world.put("paused", &world.random_bytes(MIB));
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["file", "paused"]);
    world.proxy.redirect(None);
    run_json(&world, &["fetch", "--ttl", "1s"], "file");
    run_json(&world, &["fetch", "--ttl", "1500ms"], "paused");
    // On a busy machine, its time may be over by now.
    let paused = world.device.run(&["pause", &world.file("paused").display().to_string()], 60);
    assert!(paused.code() == 0 || paused.stderr.contains("nothing is being fetched"), "{paused}");
    for (name, why) in [("file", "no progress for 1 s"), ("paused", "no progress for 1.5 s")] {
        await_state(&world, name, "failed");
        assert_eq!(fetch(&world, name)["why"], why);
    }
    world.proxy.redirect(Some(world.server().address()));
    world.end(device);
}

#[test]
fn reads_of_paused_files_can_be_set_to_wait() {
    let Some(world) = World::with(&[&["--paused-reads", "wait"][..], &IMPATIENT].concat()) else { return };
    let file = world.random_bytes(MIB);
    let other = world.random_bytes(MIB);
    world.put("file", &file);
    world.put("other", &other);
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["file", "other"]);
    world.device.run(&["pause", "--all"], 30).ok();
    let begun = Instant::now();
    assert_eq!(errno(world.read("file")), Some(Errno::TIMEDOUT.raw_os_error()));
    assert!(begun.elapsed() > WAITED, "{:?}", begun.elapsed());
    run_json(&world, &["fetch"], "file");
    run_json(&world, &["pause"], "file");
    world.device.run(&["resume", "--all"], 30).ok();
    assert!(world.read_at_last("other") == other);
    assert_eq!(state(&world, "file"), "paused");
    let path = world.file("file");
    let begun = Instant::now();
    let reader = std::thread::spawn(move || fs::read(path));
    run_json(&world, &["resume"], "file");
    let read = reader.join().expect("no panic");
    // On a busy machine, the resume may come too late for it.
    assert!(read.is_ok() || begun.elapsed() > WAITED, "the read did not wait for the resume: {read:?}");
    assert!(read.unwrap_or_else(|_| world.read_at_last("file")) == file);
    world.end(device);
}

#[test]
fn a_fetch_resumes_after_each_of_ten_server_crashes() {
    let Some(mut world) = World::new() else { return };
    // Each life of the server sends more than is lost with its death.
    let bytes = 440 * MIB;
    let big = world.random_bytes(bytes);
    world.put("big", &big);
    let device = world.mount();
    for death in 1..=10 {
        world.proxy.pause_at(Some(death * bytes / 11));
        if death == 1 {
            run_json(&world, &["fetch"], "big");
        }
        assert!(soon(|| world.proxy.is_paused()), "{}\n{}", fetch(&world, "big"), world.device.log());
        world.server_dies();
    }
    world.proxy.pause_at(None);
    await_state(&world, "big", "done");
    is_here(&world, "big", &big);
    world.end(device);
}

#[test]
fn invalid_arguments_are_refused_with_the_reason() {
    let Some(world) = World::new() else { return };
    world.put("file", b"x");
    let device = world.mount();
    let path = world.file("file").display().to_string();
    for (arguments, said) in [
        (&["fetch", &path, "--ttl", "1h3x"][..], "\"x\" at character 4 is not a unit of time"),
        (&["fetch", &path, "--priority", "11"], "11 is not in 1..=10"),
        (&["fetch", "/tmp"], "/tmp is not in a mount of a server's project"),
        (&["admin", "cancel"], "name a path, or give --all"),
        (&["pause", &path, "--all"], "cannot be used with"),
    ] {
        let done = world.device.run(arguments, 30);
        assert!(done.code() == 2 && done.stderr.contains(said), "{done}");
    }
    let missing = world.file("missing").display().to_string();
    assert_eq!(world.device.run(&["fetch", &missing], 30).code(), 1);
    let done = world.device.run(&["admin", "cancel", &path], 30);
    assert!(done.code() == 1 && done.stderr.contains("nothing is being fetched at this path"), "{done}");
    world.end(device);
}
