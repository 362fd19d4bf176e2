//! Tests the bandwidth limits of a device: of the mount, of a single fetch, and at the server. Also tests
//! metered and offline mode.

#![cfg(target_os = "linux")]

use crate::support::rates::{MIB, Transfer, assert_keeps};
use crate::support::remote::{World, errno, names};
use crate::support::soon;
use larder_testkit::load::{assert_fastest_within, assert_within};
use rustix::io::Errno;
use serde_json::Value;
use std::cell::Cell;
use std::fs;
use std::sync::Barrier;
use std::time::{Duration, Instant};

const MIB_BYTES: u64 = 1 << 20;

/// Runs `larder limit MOUNT …`.
#[track_caller]
fn limit(world: &World, arguments: &[&str]) -> Value {
    let mount = world.device.mount().display().to_string();
    world.device.json(&[&["limit", &mount], arguments].concat(), 60)
}

/// Runs `larder COMMAND PATH …`.
#[track_caller]
fn run_json(world: &World, command: &str, name: &str, arguments: &[&str]) -> Value {
    let path = world.file(name).display().to_string();
    let command: Vec<&str> = command.split(' ').collect();
    world.device.json(&[&command[..], &[path.as_str()], arguments].concat(), 60)
}

/// Uploads files with new content, and returns their names.
fn new_files(world: &World, round: &Cell<u32>, count: usize, bytes: u64) -> Vec<String> {
    round.set(round.get() + 1);
    let name = |i| format!("{}-{i}", round.get());
    let made: Vec<String> = (0..count).map(name).collect();
    made.iter().for_each(|name| world.put(name, &world.random_bytes(bytes)));
    assert!(soon(|| made.iter().all(|name| fs::metadata(world.file(name)).is_ok())));
    made
}

/// Reads these files at the same time.
fn read_at_once(world: &World, names: &[String]) -> Vec<Transfer> {
    let files: Vec<_> = names.iter().map(|name| world.file(name)).collect();
    let all = &Barrier::new(files.len());
    std::thread::scope(|scope| {
        let read = move |file: &std::path::Path| {
            all.wait();
            Transfer::measure(|| fs::read(file).expect("the file is read").len())
        };
        let threads: Vec<_> = files.iter().map(|file| scope.spawn(move || read(file))).collect();
        threads.into_iter().map(|thread| thread.join().expect("no panic")).collect()
    })
}

#[test]
fn a_device_keeps_its_limit_and_readers_share_it() {
    let Some(world) = World::new() else { return };
    let device = world.mount();
    let round = Cell::new(0);
    limit(&world, &["--down", "5MiB/s"]);
    assert_keeps(5.0 * MIB, || {
        let files = new_files(&world, &round, 2, 25 * MIB_BYTES);
        read_at_once(&world, &files)
    });
    // A limit at the server applies to the device, whatever limits the device has set itself.
    limit(&world, &["--down", "off"]);
    let id = world.home.json(&["access", "list"], 30)[0]["id"].as_str().expect("there is an id").to_owned();
    world.home.run(&["limit", "--device", &id, "--down", "4MiB/s"], 60).ok();
    // Long enough that the burst at the beginning, a tenth of a second, does not count.
    assert_keeps(4.0 * MIB, || read_at_once(&world, &new_files(&world, &round, 1, 24 * MIB_BYTES)));
    world.home.run(&["limit", "--device", &id, "--down", "off"], 60).ok();
    // Clearly above the last limit; a busy machine may need another attempt.
    let is_free =
        || read_at_once(&world, &new_files(&world, &round, 1, 12 * MIB_BYTES))[0].rate() > 6.0 * MIB;
    assert!(soon(is_free), "the limit still applies");
    world.end(device);
}

#[test]
fn uploads_of_a_device_keep_the_limit() {
    let Some(world) = World::new() else { return };
    let device = world.mount();
    let round = Cell::new(0);
    limit(&world, &["--up", "3MiB/s"]);
    assert_keeps(3.0 * MIB, || {
        round.set(round.get() + 1);
        let bytes = world.random_bytes(12 * MIB_BYTES);
        vec![Transfer::measure(|| {
            fs::write(world.file(&format!("new-{}", round.get())), &bytes).expect("the file is written");
            run_json(&world, "admin push", "", &["--wait"]);
            bytes.len()
        })]
    });
    world.end(device);
}

#[test]
fn a_fetch_keeps_its_own_limit_and_reads_come_first() {
    let Some(world) = World::new() else { return };
    let big = world.random_bytes(24 * MIB_BYTES);
    let other = world.random_bytes(16 * MIB_BYTES);
    world.put("big", &big);
    world.put("other", &other);
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["big", "other"]);
    let state = || run_json(&world, "status", "big", &[])["fetches"][0].clone();
    let done = || state()["done_bytes"].as_f64().expect("there is a number") / MIB;
    run_json(&world, "fetch", "big", &["--limit", "1MiB/s"]);
    assert_eq!(state()["limit_bytes_per_s"], MIB_BYTES);
    assert!(soon(|| done() > 0.0));
    let asked = Instant::now();
    let before = done();
    assert!(world.read("other").expect("the file is read") == other);
    // With the limit of the fetch, it would take 16 s.
    assert_within(asked.elapsed(), Duration::from_secs(8), "a read beside a slow fetch");
    assert!(soon(|| done() - before > 6.0), "{}", state());
    // A chunk counts when all of it has arrived, so some of them may have begun earlier.
    let moved = done() - before;
    let passed = asked.elapsed();
    assert!(moved / passed.as_secs_f64() < 1.5, "{moved} MiB in {passed:?} with a limit of 1 MiB/s");
    // A new request without a limit continues at full speed at once.
    let started = Instant::now();
    run_json(&world, "fetch", "big", &[]);
    assert!(soon(|| state()["state"] == "done"), "{}", state());
    assert_within(started.elapsed(), Duration::from_secs(8), "the rest of the fetch, some 17 MiB");
    assert!(world.read("big").expect("the file is read") == big);
    world.end(device);
}

#[test]
fn a_new_limit_applies_within_a_tenth_of_a_second() {
    let Some(world) = World::new() else { return };
    let device = world.mount();
    let round = Cell::new(0);
    let mut delays = Vec::new();
    for _ in 0..4 {
        limit(&world, &["--down", "64KiB/s"]);
        // A new file, of which no data is on the device.
        let big = &new_files(&world, &round, 1, 32 * MIB_BYTES)[0];
        run_json(&world, "fetch", big, &[]);
        let slow = world.proxy.moved();
        assert!(soon(|| world.proxy.moved() > slow));
        // Before the command, because much of the file may arrive before it has ended.
        let before = world.proxy.moved();
        limit(&world, &["--down", "off"]);
        // On a busy machine, all bytes take longer. So the first ones are compared with the next.
        let [first, next] = [4, 8].map(|mib| {
            let started = Instant::now();
            assert!(soon(|| world.proxy.moved() - before > mib * MIB_BYTES));
            started.elapsed()
        });
        delays.push(first.saturating_sub(3 * next));
        // All of the file may have arrived by now.
        let cancelled = world.device.run(&["admin", "cancel", &world.file(big).display().to_string()], 60);
        let is_over = cancelled.code() == 0 || cancelled.stderr.contains("nothing is being fetched");
        assert!(is_over, "{cancelled}");
    }
    let fastest = delays.into_iter().min().expect("there are measurements");
    assert_within(fastest, Duration::from_millis(100), "the end of a limit");
    assert_eq!(limit(&world, &[])["down"], "off");
    let refused =
        world.device.run(&["limit", &world.device.mount().display().to_string(), "--up", "2 MiBs"], 30);
    assert_eq!(refused.code(), 2, "{refused}");
    assert!(refused.stderr.contains("at character 3"), "{refused}");
    // Time windows and timetables in rclone's syntax survive a restart.
    limit(&world, &["--down", "2MiB/s", "--window", "mon-fri 08:00-18:00"]);
    let up = "08:00,512k 19:00,10M:1M 23:00,off";
    let set = limit(&world, &["--up", up]);
    assert_eq!((&set["down"], &set["up"]), (&"2MiB/s mon-fri 08:00-18:00".into(), &up.into()), "{set}");
    device.stop();
    let device = world.mount();
    // The rate that applies now may have changed since, with the time of day.
    let kept = limit(&world, &[]);
    assert_eq!((&kept["down"], &kept["up"]), (&set["down"], &set["up"]), "{kept}");
    world.end(device);
}

/// Sets the device to offline while a read waits for the server, which must fail the read. Returns how long
/// that takes.
fn end_waiting_read(world: &World) -> Duration {
    limit(world, &["--online"]);
    world.settled();
    world.proxy.pause_at(Some(world.proxy.moved()));
    let took = std::thread::scope(|scope| {
        let file = world.file("elsewhere");
        let reader = scope.spawn(move || (errno(fs::read(file)), Instant::now()));
        assert!(soon(|| world.proxy.is_paused()));
        assert_eq!(limit(world, &["--offline"])["link"], "offline");
        let offline_at = Instant::now();
        let (error, ended) = reader.join().expect("no panic");
        assert_eq!(error, Some(Errno::TIMEDOUT.raw_os_error()));
        ended.saturating_duration_since(offline_at)
    });
    world.proxy.pause_at(None);
    // What was sent before may still be on its way.
    world.settled();
    took
}

#[test]
fn an_offline_device_sends_no_request() {
    let Some(world) = World::new() else { return };
    let here = world.random_bytes(3 * MIB_BYTES);
    let elsewhere = world.random_bytes(30 * MIB_BYTES);
    world.put("here", &here);
    world.put("elsewhere", &elsewhere);
    let device = world.mount();
    assert!(world.read("here").expect("the file is read") == here);
    assert_fastest_within(Duration::from_millis(100), "the end of a read", || end_waiting_read(&world));
    let requests = world.proxy.requests();
    assert_fastest_within(Duration::from_millis(500), "a read without the server", || {
        let started = Instant::now();
        assert_eq!(errno(world.read("elsewhere")), Some(Errno::TIMEDOUT.raw_os_error()));
        started.elapsed()
    });
    run_json(&world, "fetch", "elsewhere", &[]);
    fs::write(world.file("written"), b"later").expect("the file is written");
    assert!(world.read("here").expect("the file is read") == here);
    let refused = world.device.run(
        &["admin", "push", &world.file("written").display().to_string(), "--wait", "--timeout", "1"],
        30,
    );
    assert!(refused.stderr.contains("larder limit --online"), "{refused}");
    device.stop();
    let device = world.mount();
    assert_eq!(limit(&world, &[])["link"], "offline", "a start keeps it");
    assert_eq!(world.read("written").expect("the file is read"), b"later");
    assert!(errno(world.read("elsewhere")).is_some());
    assert_eq!(world.proxy.requests(), requests, "a request was sent while offline");
    // Without a path, the command applies to all mounts of the device.
    world.device.run(&["limit", "--online"], 30).ok();
    assert!(soon(|| world
        .server()
        .client()
        .send("GET", "/dav/home/written", &[], b"")
        .is_ok_and(|it| it.body == b"later")));
    assert!(world.read("elsewhere").expect("the file is read") == elsewhere);
    world.end(device);
}

#[test]
fn a_metered_device_fetches_only_what_is_read() {
    let Some(world) = World::with(&["--paused-reads", "wait"]) else { return };
    let big = world.random_bytes(30 * MIB_BYTES);
    let read = world.random_bytes(2 * MIB_BYTES);
    world.put("big", &big);
    world.put("read", &read);
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["big", "read"]);
    limit(&world, &["--metered"]);
    let before = world.proxy.moved();
    run_json(&world, "fetch", "big", &[]);
    fs::write(world.file("written"), vec![7; 1 << 20]).expect("the file is written");
    assert!(world.read("read").expect("the file is read") == read);
    world.put("news", b"arrive");
    assert!(soon(|| world.read("news").is_ok_and(|bytes| bytes == b"arrive")));
    let waits = || run_json(&world, "admin push", "", &[]);
    assert!(soon(|| waits()["trouble"].as_str().is_some_and(|why| why.contains("metered"))), "{}", waits());
    let moved = world.proxy.moved() - before;
    assert!(moved < 4 * MIB_BYTES, "{moved} bytes");
    assert_eq!(run_json(&world, "status", "big", &[])["fetches"][0]["state"], "paused");
    limit(&world, &["--online"]);
    run_json(&world, "admin push", "", &["--wait"]);
    assert!(soon(|| run_json(&world, "status", "big", &[])["fetches"][0]["state"] == "done"));
    assert!(world.read("big").expect("the file is read") == big);
    world.end(device);
}
