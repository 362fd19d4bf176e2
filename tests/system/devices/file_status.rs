//! Tests what other tools see of a mount of a server's project: file attributes, events, and the
//! status line.

#![cfg(target_os = "linux")]

use crate::support::eventually;
use crate::support::process::signal;
use crate::support::remote::{MIB, RemoteWorld, names};
use crate::support::server::LineProcess;
use rustix::fs::getxattr;
use rustix::io::Errno;
use serde_json::Value;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;

/// Returns an extended attribute `user.larder.…`.
fn attribute(world: &RemoteWorld, name: &str, key: &str) -> Result<String, Errno> {
    let mut bytes = [0; 100];
    let len = getxattr(world.file(name), format!("user.larder.{key}"), &mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes[..len]).into_owned())
}

#[track_caller]
fn assert_state(world: &RemoteWorld, name: &str, state: &str, percent: &str) {
    let actual =
        ["state", "percent"].map(|key| attribute(world, name, key).expect("the attribute exists"));
    assert_eq!(actual, [state, percent], "{name}");
}

/// Starts `larder admin events --json PATH`, and waits until it is ready.
fn listen(world: &RemoteWorld, name: &str) -> LineProcess {
    let path = world.file(name).display().to_string();
    let listener =
        LineProcess::start(&mut world.device.command(&["admin", "events", "--json", &path]));
    assert_eq!(event(&listener)["event"], "ready");
    listener
}

fn event(listener: &LineProcess) -> Value {
    let line = listener.line(30);
    serde_json::from_str(&line).unwrap_or_else(|e| panic!("{e}: {line}"))
}

/// Returns the events up to the first that matches, including that one.
#[track_caller]
fn events_until(listener: &LineProcess, predicate: impl Fn(&Value) -> bool) -> Vec<Value> {
    let mut events = Vec::new();
    loop {
        events.push(event(listener));
        if predicate(&events[events.len() - 1]) {
            return events;
        }
    }
}

#[test]
fn attributes_show_what_is_cached_without_the_network() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.put("big", &world.random_bytes(24 * MIB));
    world.put("same", b"content");
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()), ["big", "same"]);
    world.wait_until_idle();
    let requests = world.proxy.requests();
    assert_state(&world, "big", "online-only", "0");
    let hash = attribute(&world, "big", "hash").expect("the attribute exists");
    assert_eq!(
        attribute(&world, "", "state"),
        Err(Errno::NODATA),
        "a folder must not claim to be available"
    );
    assert_eq!(
        attribute(&world, "", "percent"),
        Err(Errno::NODATA),
        "a folder has no percentage"
    );
    assert_eq!(world.proxy.requests(), requests, "a request was sent");

    let file = File::open(world.file("big")).expect("the file opens");
    file.read_exact_at(&mut [0; 1 << 20], 12 * MIB)
        .expect("the data is read");
    assert_eq!(attribute(&world, "big", "state").as_deref(), Ok("partial"));
    let percent: u32 = attribute(&world, "big", "percent")
        .expect("the attribute exists")
        .parse()
        .expect("it is a number");
    assert!((4..50).contains(&percent), "{percent}");
    world.read("big").expect("the file is read");
    assert_state(&world, "big", "available", "100");
    assert_eq!(
        attribute(&world, "big", "hash"),
        Ok(hash.clone()),
        "the hash changed with the cache"
    );

    world.proxy.redirect(None);
    fs::write(world.file("new"), b"content").expect("the file is written");
    assert_state(&world, "new", "pending", "100");
    assert_eq!(
        attribute(&world, "new", "hash"),
        attribute(&world, "same", "hash")
    );
    assert_ne!(attribute(&world, "new", "hash"), Ok(hash));
    world.proxy.redirect(Some(world.server().address()));
    assert!(eventually(
        || attribute(&world, "new", "state").as_deref() == Ok("available")
    ));
    world.shut_down(device);
}

#[test]
fn events_report_changes_and_transfers() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.send("MKCOL", "folder", &[]);
    world.put("folder/big", &world.random_bytes(24 * MIB));
    let device = world.mount();
    assert_eq!(names(&world.file("folder")), ["big"]);
    let all = listen(&world, "");
    let folder = listen(&world, "folder");

    fs::write(world.file("made"), b"here").expect("the file is written");
    let named = events_until(&all, |event| event["path"] == "/made")
        .pop()
        .expect("there is an event");
    assert_eq!(
        (&named["event"], &named["through"]),
        (&"named".into(), &"mount".into()),
        "{named}"
    );
    world.put("folder/new", b"there");
    let is_expected =
        |event: &Value| event["path"] == "/folder/new" && event["through"] == "server";
    events_until(&all, is_expected);
    let events = events_until(&folder, is_expected);
    assert!(
        events.iter().all(|event| event["path"] != "/made"),
        "{events:?}"
    );
    fs::rename(world.file("made"), world.file("moved")).expect("the file is renamed");
    let events = events_until(&all, |event| event["path"] == "/moved");
    assert!(
        events
            .iter()
            .any(|event| event["event"] == "unnamed" && event["path"] == "/made"),
        "{events:?}"
    );
    // The rename may have been sent before the listener noticed that it was pending, so write a new
    // file. That also changes the count of sent bytes, which guarantees a `push` event.
    fs::write(world.file("sent"), b"new bytes").expect("the file is written");
    events_until(&all, |event| {
        event["event"] == "push" && event["changes"] == 0
    });

    world
        .device
        .run(
            &[
                "fetch",
                &world.file("folder").display().to_string(),
                "--limit",
                "4MiB/s",
            ],
            30,
        )
        .ok();
    let events = events_until(&folder, |event| {
        event["path"] == "/folder/big" && event["state"] == "done"
    });
    let big_events = events.iter().filter(|event| event["path"] == "/folder/big");
    let percents: Vec<u64> = big_events
        .filter_map(|event| event["percent"].as_u64())
        .collect();
    assert!(percents.is_sorted() && percents.len() > 2, "{percents:?}");
    // The first report to a new listener ends with the network mode.
    let later = events_until(&listen(&world, "folder"), |event| event["event"] == "link");
    assert!(
        later.iter().all(|event| event["event"] != "fetch"),
        "a finished fetch is reported again"
    );
    world.device.run(&["limit", "--metered"], 30).ok();
    events_until(&all, |event| {
        event["event"] == "link" && event["link"] == "metered"
    });

    // Neither a client that was killed nor one that is still connected may delay the shutdown.
    signal(folder.id(), libc::SIGKILL);
    device.stop();
    assert!(
        all.exit_status().success(),
        "the listener exits cleanly when the mount stops"
    );
    let device = world.mount();
    world.shut_down(device);
}

#[test]
fn the_status_line_shows_transfers() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    // Large enough that the fetch is still running when the device goes offline.
    world.put("big", &world.random_bytes(64 * MIB));
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()), ["big"]);
    let line = || world.device.run(&["status", "--line"], 30).ok().stdout;
    assert_eq!(line(), "✓\n");
    world
        .device
        .run(
            &[
                "fetch",
                &world.file("big").display().to_string(),
                "--limit",
                "2MiB/s",
            ],
            30,
        )
        .ok();
    assert!(
        eventually(|| line().starts_with("↓ ")
            && line().contains("MiB/s ")
            && line().ends_with(" %\n")),
        "{}",
        line()
    );
    world.device.run(&["pause"], 30).ok();
    fs::write(world.file("new"), b"waits").expect("the file is written");
    assert!(
        eventually(
            || line().starts_with("paused · ↓ paused ") && line().ends_with(" % · ↑ 1 waiting\n")
        ),
        "{}",
        line()
    );
    let json = world.device.json(&["status", "--line"], 30);
    assert_eq!(
        format!(
            "{}\n",
            json["text"].as_str().expect("the value is a string")
        ),
        line()
    );
    world.shut_down(device);
}

#[test]
fn the_manifest_lists_only_what_is_on_this_device() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let long = world.random_bytes(MIB);
    world.send("MKCOL", "a", &[]);
    world.put("a/long", &long);
    world.put("a/short", b"short");
    world.put("elsewhere", &world.random_bytes(MIB));
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()), ["a", "elsewhere"]);
    for name in ["a/long", "a/short"] {
        world.read(name).expect("the file is read");
    }
    let root = world.device.mount_point().display().to_string();
    let list = |extra_args: &[&str]| {
        world
            .device
            .json(&[&["admin", "manifest", &root], extra_args].concat(), 60)
    };
    assert!(
        eventually(|| list(&[])[0]["synced_at"].is_string()),
        "{}",
        list(&[])
    );
    let files = list(&["--hash"]);
    let column = |field: &str| -> Vec<Value> {
        files
            .as_array()
            .expect("there is a list")
            .iter()
            .map(|file| file[field].clone())
            .collect()
    };
    let [paths, sizes, hashes] = ["path", "size", "hash"].map(column);
    assert_eq!(paths, ["/a/long", "/a/short"]);
    assert_eq!(sizes, [MIB, 5]);
    assert_eq!(
        hashes,
        [&long[..], b"short"].map(|content| blake3::hash(content).to_hex().to_string())
    );
    assert_eq!(
        files[0]["local_path"],
        world.file("a/long").display().to_string()
    );
    world.shut_down(device);
}
