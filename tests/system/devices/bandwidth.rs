//! Tests the bandwidth limits of a device: limits on the mount, on a single fetch, and those set on
//! the server. Also tests metered and paused mode.

#![cfg(target_os = "linux")]

use crate::support::eventually;
use crate::support::rates::{MIB, Transfer, assert_rate_limited};
use crate::support::remote::{ENDLESS_READ_DEADLINE, RemoteWorld, errno, names};
use serde_json::Value;
use std::cell::Cell;
use std::fs;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::sync::Barrier;
use std::time::Instant;

const MIB_BYTES: u64 = 1 << 20;

/// Runs `larder limit MOUNT …`.
#[track_caller]
fn limit(world: &RemoteWorld, arguments: &[&str]) -> Value {
    let mount = world.device.mount_point().display().to_string();
    world
        .device
        .json(&[&["limit", &mount], arguments].concat(), 60)
}

/// Runs `larder COMMAND PATH …`.
#[track_caller]
fn run_json(world: &RemoteWorld, command: &str, name: &str, arguments: &[&str]) -> Value {
    let path = world.file(name).display().to_string();
    let command: Vec<&str> = command.split(' ').collect();
    world
        .device
        .json(&[&command[..], &[path.as_str()], arguments].concat(), 60)
}

/// Uploads files with new content, and returns their names.
fn new_files(world: &RemoteWorld, round: &Cell<u32>, count: usize, bytes: u64) -> Vec<String> {
    round.set(round.get() + 1);
    let name = |i| format!("{}-{i}", round.get());
    let names: Vec<String> = (0..count).map(name).collect();
    names
        .iter()
        .for_each(|name| world.put(name, &world.random_bytes(bytes)));
    assert!(eventually(|| names
        .iter()
        .all(|name| fs::metadata(world.file(name)).is_ok())));
    names
}

/// Reads these files at the same time.
fn read_concurrently(world: &RemoteWorld, names: &[String]) -> Vec<Transfer> {
    let files: Vec<_> = names.iter().map(|name| world.file(name)).collect();
    let barrier = &Barrier::new(files.len());
    std::thread::scope(|scope| {
        let read = move |file: &std::path::Path| {
            barrier.wait();
            Transfer::measure(|| fs::read(file).expect("the file is read").len())
        };
        let threads: Vec<_> = files
            .iter()
            .map(|file| scope.spawn(move || read(file)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("no panic"))
            .collect()
    })
}

#[test]
fn readers_share_the_device_limit() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let device = world.mount();
    let round = Cell::new(0);
    limit(&world, &["--down", "5MiB/s"]);
    assert_rate_limited(5.0 * MIB, || {
        let files = new_files(&world, &round, 2, 25 * MIB_BYTES);
        read_concurrently(&world, &files)
    });
    // A limit set on the server applies regardless of the device's own limits.
    limit(&world, &["--down", "off"]);
    let id = world.server_env.json(&["access", "list"], 30)[0]["id"]
        .as_str()
        .expect("there is an id")
        .to_owned();
    world
        .server_env
        .run(&["limit", "--device", &id, "--down", "4MiB/s"], 60)
        .ok();
    assert!(eventually(
        || limit(&world, &[])["admin"]["down"] == "4MiB/s"
    ));
    // The transfer is long enough that the initial burst of 0.1 s is negligible.
    assert_rate_limited(4.0 * MIB, || {
        read_concurrently(&world, &new_files(&world, &round, 1, 24 * MIB_BYTES))
    });

    // The read would take more than three hours if the last limit were not lifted.
    for rate in ["1KiB/s", "off"] {
        world
            .server_env
            .run(&["limit", "--device", &id, "--down", rate], 60)
            .ok();
    }
    read_concurrently(&world, &new_files(&world, &round, 1, 12 * MIB_BYTES));
    world.shut_down(device);
}

#[test]
fn device_uploads_respect_the_limit() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let device = world.mount();
    let round = Cell::new(0);
    limit(&world, &["--up", "3MiB/s"]);
    assert_rate_limited(3.0 * MIB, || {
        round.set(round.get() + 1);
        let bytes = world.random_bytes(12 * MIB_BYTES);
        vec![Transfer::measure(|| {
            fs::write(world.file(&format!("new-{}", round.get())), &bytes)
                .expect("the file is written");
            run_json(&world, "push", "", &["--wait"]);
            bytes.len()
        })]
    });
    world.shut_down(device);
}

#[test]
fn fetch_has_its_own_limit_and_reads_take_priority() {
    let Some(world) = RemoteWorld::with_clock(&[]) else {
        return;
    };
    let big = world.random_bytes(24 * MIB_BYTES);
    let other = world.random_bytes(16 * MIB_BYTES);
    world.put("big", &big);
    world.put("other", &other);
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()), ["big", "other"]);
    let state = || run_json(&world, "status", "big", &[])["fetches"][0].clone();
    let done_mib = || {
        state()["done_bytes"]
            .as_f64()
            .expect("the value is a number")
            / MIB
    };
    run_json(&world, "fetch", "big", &["--limit", "1MiB/s"]);
    assert_eq!(state()["limit_bytes_per_s"], MIB_BYTES);
    assert!(eventually(|| done_mib() > 0.0));

    // In slow motion, a read that shared the fetch's limit would take almost half an hour.
    let read = world.clock().slow_motion(|| world.read("other"));
    assert!(read.expect("the file is read") == other);

    let requested_at = Instant::now();
    let before = done_mib();
    assert!(eventually(|| done_mib() - before > 6.0), "{}", state());
    // A chunk counts only once it is complete, so some of these chunks may have started earlier.
    let transferred = done_mib() - before;
    let elapsed = requested_at.elapsed();
    assert!(
        transferred / elapsed.as_secs_f64() < 1.5,
        "{transferred} MiB in {elapsed:?} with a limit of 1 MiB/s"
    );
    // A new request without a limit lifts the limit, under which the rest would take half an hour.
    world.clock().slow_motion(|| {
        run_json(&world, "fetch", "big", &[]);
        assert!(eventually(|| state()["state"] == "done"), "{}", state());
    });
    assert!(world.read("big").expect("the file is read") == big);
    world.shut_down(device);
}

#[test]
fn new_limit_applies_to_a_running_fetch_and_survives_a_restart() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let device = world.mount();
    // At this rate, the fetch would take more than eight minutes.
    limit(&world, &["--down", "64KiB/s"]);
    let big = &new_files(&world, &Cell::new(0), 1, 32 * MIB_BYTES)[0];
    let state = || run_json(&world, "status", big, &[])["fetches"][0].clone();
    run_json(&world, "fetch", big, &[]);
    let before = world.proxy.bytes_to_devices();
    assert!(eventually(|| world.proxy.bytes_to_devices() > before));

    limit(&world, &["--down", "off"]);
    assert!(eventually(|| state()["state"] == "done"), "{}", state());
    assert_eq!(limit(&world, &[])["down"], "off");
    let rejected = world.device.run(
        &[
            "limit",
            &world.device.mount_point().display().to_string(),
            "--up",
            "2 MiBs",
        ],
        30,
    );
    assert_eq!(rejected.code(), 2, "{rejected}");
    assert!(rejected.stderr.contains("at character 3"), "{rejected}");
    // Time windows and timetables in rclone's syntax survive a restart.
    limit(
        &world,
        &["--down", "2MiB/s", "--window", "mon-fri 08:00-18:00"],
    );
    let up = "08:00,512k 19:00,10M:1M 23:00,off";
    let set = limit(&world, &["--up", up]);
    assert_eq!(
        (&set["down"], &set["up"]),
        (&"2MiB/s mon-fri 08:00-18:00".into(), &up.into()),
        "{set}"
    );
    device.stop();
    let device = world.mount();
    // Compare only the settings, because the effective rate depends on the time of day.
    let kept = limit(&world, &[]);
    assert_eq!(
        (&kept["down"], &kept["up"]),
        (&set["down"], &set["up"]),
        "{kept}"
    );
    world.shut_down(device);
}

#[test]
fn a_paused_device_transfers_no_content() {
    let Some(world) = RemoteWorld::with_mount_args(&ENDLESS_READ_DEADLINE) else {
        return;
    };
    let cached = world.random_bytes(3 * MIB_BYTES);
    let uncached = world.random_bytes(30 * MIB_BYTES);
    world.put("here", &cached);
    world.put("elsewhere", &uncached);
    let device = world.mount();
    // Another program fills the cache, because one that has just downloaded waits through a pause.
    let cat = std::process::Command::new("cat")
        .arg(world.file("here"))
        .output();
    assert!(cat.expect("cat runs").stdout == cached);
    world.device.run(&["pause"], 30).ok();
    let received = world.wait_until_idle();
    assert_eq!(errno(world.read("elsewhere")), Some(libc::ETIMEDOUT));
    run_json(&world, "fetch", "elsewhere", &[]);
    fs::write(world.file("written"), b"later").expect("the file is written");
    assert!(world.read("here").expect("the file is read") == cached);
    let rejected = world.device.run(
        &[
            "push",
            &world.file("written").display().to_string(),
            "--wait",
            "--timeout",
            "1",
        ],
        30,
    );
    assert!(rejected.stderr.contains("larder resume"), "{rejected}");
    device.stop();
    let device = world.mount();
    assert_eq!(
        limit(&world, &[])["link"],
        "paused",
        "the pause survives a restart"
    );
    assert_eq!(world.read("written").expect("the file is read"), b"later");
    assert!(errno(world.read("elsewhere")).is_some());

    // Names stay up to date.
    world.put("new", b"news");
    assert!(eventually(|| world.file("new").exists()));
    assert!(world.wait_until_idle() - received < 64 << 10);
    let sent = world
        .server()
        .client()
        .send("GET", "/dav/home/written", &[], b"");
    assert_eq!(sent.expect("the server responds").status, 404);

    world.device.run(&["resume"], 30).ok();
    assert!(eventually(|| world
        .server()
        .client()
        .send("GET", "/dav/home/written", &[], b"")
        .is_ok_and(|response| response.body == b"later")));
    assert!(world.read("elsewhere").expect("the file is read") == uncached);
    world.shut_down(device);
}

#[test]
fn a_metered_device_fetches_only_what_is_read() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let big = world.random_bytes(30 * MIB_BYTES);
    let read = world.random_bytes(2 * MIB_BYTES);
    world.put("big", &big);
    world.put("read", &read);
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()), ["big", "read"]);
    limit(&world, &["--metered"]);
    let before = world.proxy.bytes_to_devices();
    run_json(&world, "fetch", "big", &[]);
    fs::write(world.file("written"), vec![7; 1 << 20]).expect("the file is written");
    assert!(world.read("read").expect("the file is read") == read);
    world.put("news", b"arrive");
    assert!(eventually(|| world
        .read("news")
        .is_ok_and(|bytes| bytes == b"arrive")));
    let push_status = || run_json(&world, "push", "", &[]);
    assert!(
        eventually(|| push_status()["error"]
            .as_str()
            .is_some_and(|reason| reason.contains("metered"))),
        "{}",
        push_status()
    );
    let transferred = world.proxy.bytes_to_devices() - before;
    assert!(transferred < 4 * MIB_BYTES, "{transferred} bytes");
    assert_eq!(
        run_json(&world, "status", "big", &[])["fetches"][0]["state"],
        "paused"
    );
    limit(&world, &["--online"]);
    run_json(&world, "push", "", &["--wait"]);
    assert!(eventually(
        || run_json(&world, "status", "big", &[])["fetches"][0]["state"] == "done"
    ));
    assert!(world.read("big").expect("the file is read") == big);
    world.shut_down(device);
}

#[test]
fn a_header_scan_downloads_slices_and_rejects_a_damaged_one() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let songs: Vec<_> = (0..12).map(|_| world.random_bytes(2 * MIB_BYTES)).collect();
    for (number, song) in songs.iter().enumerate() {
        world.put(&format!("{number:02}.mp3"), song);
    }
    let device = world.mount();
    let before = world.wait_until_idle();

    world.proxy.corrupt_bytes(1);
    for (number, song) in songs.iter().enumerate() {
        let mut file = fs::File::open(world.file(&format!("{number:02}.mp3"))).expect("it opens");
        // A buffered reader takes the block size as its unit.
        let mut header = vec![0; file.metadata().expect("it exists").blksize() as usize];
        file.read_exact(&mut header).expect("the header is read");
        assert!(song.starts_with(&header));
    }

    assert_eq!(world.proxy.corrupted_bytes(), 1);
    let bytes = world.wait_until_idle() - before;
    assert!(bytes < 12 * 25_000, "{bytes}");
    world.shut_down(device);
}
