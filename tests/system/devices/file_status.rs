//! Tests what other tools see of a mount of a server's project: file attributes, events, and the status line.

#![cfg(target_os = "linux")]

use crate::support::process::signal;
use crate::support::remote::{MIB, World, names};
use crate::support::server::LineProcess;
use crate::support::soon;
use rustix::fs::getxattr;
use rustix::io::Errno;
use serde_json::Value;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;

/// Returns an extended attribute `user.larder.…`.
fn attribute(world: &World, name: &str, which: &str) -> Result<String, Errno> {
    let mut bytes = [0; 100];
    let len = getxattr(world.file(name), format!("user.larder.{which}"), &mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes[..len]).into_owned())
}

#[track_caller]
fn assert_is(world: &World, name: &str, state: &str, percent: &str) {
    let shown =
        ["state", "percent"].map(|which| attribute(world, name, which).expect("the attribute exists"));
    assert_eq!(shown, [state, percent], "{name}");
}

/// Starts `larder admin events --json PATH`, and waits until it is ready.
fn listen(world: &World, name: &str) -> LineProcess {
    let path = world.file(name).display().to_string();
    let listening = LineProcess::start(&mut world.device.command(&["admin", "events", "--json", &path]));
    assert_eq!(event(&listening)["event"], "ready");
    listening
}

fn event(listening: &LineProcess) -> Value {
    let line = listening.line(30);
    serde_json::from_str(&line).unwrap_or_else(|e| panic!("{e}: {line}"))
}

/// Returns the events up to the first that matches, including that one.
#[track_caller]
fn until(listening: &LineProcess, is_meant: impl Fn(&Value) -> bool) -> Vec<Value> {
    let mut events = Vec::new();
    loop {
        events.push(event(listening));
        if is_meant(&events[events.len() - 1]) {
            return events;
        }
    }
}

#[test]
fn attributes_show_what_is_cached_without_the_network() {
    let Some(world) = World::new() else { return };
    world.put("big", &world.random_bytes(24 * MIB));
    world.put("same", b"content");
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["big", "same"]);
    world.settled();
    let requests = world.proxy.requests();
    assert_is(&world, "big", "online-only", "0");
    let hash = attribute(&world, "big", "hash").expect("the attribute exists");
    assert!(attribute(&world, "", "state").is_ok());
    assert_eq!(attribute(&world, "", "percent"), Err(Errno::NODATA), "of a folder");
    assert_eq!(world.proxy.requests(), requests, "a request was sent");

    let file = File::open(world.file("big")).expect("the file opens");
    file.read_exact_at(&mut [0; 1 << 20], 12 * MIB).expect("the data is read");
    assert_eq!(attribute(&world, "big", "state").as_deref(), Ok("partial"));
    let percent: u32 =
        attribute(&world, "big", "percent").expect("the attribute exists").parse().expect("it is a number");
    assert!((4..50).contains(&percent), "{percent}");
    world.read("big").expect("the file is read");
    assert_is(&world, "big", "available", "100");
    assert_eq!(attribute(&world, "big", "hash"), Ok(hash.clone()), "the hash changed with the cache");

    world.proxy.redirect(None);
    fs::write(world.file("new"), b"content").expect("the file is written");
    assert_is(&world, "new", "pending", "100");
    assert_eq!(attribute(&world, "new", "hash"), attribute(&world, "same", "hash"));
    assert_ne!(attribute(&world, "new", "hash"), Ok(hash));
    world.proxy.redirect(Some(world.server().address()));
    assert!(soon(|| attribute(&world, "new", "state").as_deref() == Ok("available")));
    world.end(device);
}

#[test]
fn events_report_changes_and_transfers() {
    let Some(world) = World::new() else { return };
    world.send("MKCOL", "folder", &[]);
    world.put("folder/big", &world.random_bytes(24 * MIB));
    let device = world.mount();
    assert_eq!(names(&world.file("folder")), ["big"]);
    let all = listen(&world, "");
    let folder = listen(&world, "folder");

    fs::write(world.file("made"), b"here").expect("the file is written");
    let named = until(&all, |event| event["path"] == "/made").pop().expect("there is an event");
    assert_eq!((&named["event"], &named["through"]), (&"named".into(), &"mount".into()), "{named}");
    world.put("folder/new", b"there");
    let is_expected = |event: &Value| event["path"] == "/folder/new" && event["through"] == "server";
    until(&all, is_expected);
    let events = until(&folder, is_expected);
    assert!(events.iter().all(|event| event["path"] != "/made"), "{events:?}");
    fs::rename(world.file("made"), world.file("moved")).expect("the file is renamed");
    let events = until(&all, |event| event["path"] == "/moved");
    assert!(events.iter().any(|event| event["event"] == "unnamed" && event["path"] == "/made"), "{events:?}");
    // A rename can be sent before the listener looks. A new file also changes the number of sent bytes.
    fs::write(world.file("sent"), b"new bytes").expect("the file is written");
    until(&all, |event| event["event"] == "push" && event["changes"] == 0);

    world.device.run(&["fetch", &world.file("folder").display().to_string(), "--limit", "4MiB/s"], 30).ok();
    let events = until(&folder, |event| event["path"] == "/folder/big" && event["state"] == "done");
    let of_big = events.iter().filter(|event| event["path"] == "/folder/big");
    let percents: Vec<u64> = of_big.filter_map(|event| event["percent"].as_u64()).collect();
    assert!(percents.is_sorted() && percents.len() > 2, "{percents:?}");
    // The first report to a new listener ends with the network mode.
    let later = until(&listen(&world, "folder"), |event| event["event"] == "link");
    assert!(later.iter().all(|event| event["event"] != "fetch"), "a finished fetch is reported again");
    world.device.run(&["limit", "--metered"], 30).ok();
    until(&all, |event| event["event"] == "link" && event["link"] == "metered");

    // Neither a client that was killed nor one that is still connected may delay the shutdown.
    signal(folder.id(), libc::SIGKILL);
    device.stop();
    assert!(all.ended().success(), "the end of the mount is its end");
    let device = world.mount();
    world.end(device);
}

#[test]
fn the_status_line_shows_transfers() {
    let Some(world) = World::new() else { return };
    // Its fetch must not end before the device is offline.
    world.put("big", &world.random_bytes(64 * MIB));
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["big"]);
    let line = || world.device.run(&["status", "--line"], 30).ok().stdout;
    assert_eq!(line(), "✓\n");
    world.device.run(&["fetch", &world.file("big").display().to_string(), "--limit", "2MiB/s"], 30).ok();
    assert!(
        soon(|| line().starts_with("↓ ") && line().contains("MiB/s ") && line().ends_with(" %\n")),
        "{}",
        line()
    );
    world.device.run(&["limit", "--offline"], 30).ok();
    fs::write(world.file("new"), b"waits").expect("the file is written");
    assert!(
        soon(|| line().starts_with("offline · ↓ paused ") && line().ends_with(" % · ↑ 1 waiting\n")),
        "{}",
        line()
    );
    let json = world.device.json(&["status", "--line"], 30);
    assert_eq!(format!("{}\n", json["text"].as_str().expect("there is a text")), line());
    world.end(device);
}

#[test]
fn the_manifest_lists_only_what_is_on_this_device() {
    let Some(world) = World::new() else { return };
    let long = world.random_bytes(MIB);
    world.send("MKCOL", "a", &[]);
    world.put("a/long", &long);
    world.put("a/short", b"short");
    world.put("elsewhere", &world.random_bytes(MIB));
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["a", "elsewhere"]);
    for name in ["a/long", "a/short"] {
        world.read(name).expect("the file is read");
    }
    let top = world.device.mount().display().to_string();
    let list = |more: &[&str]| world.device.json(&[&["admin", "manifest", &top], more].concat(), 60);
    assert!(soon(|| list(&[])[0]["synced_at"].is_string()), "{}", list(&[]));
    let files = list(&["--hash"]);
    let of_all = |field: &str| -> Vec<Value> {
        files.as_array().expect("there is a list").iter().map(|file| file[field].clone()).collect()
    };
    let [paths, sizes, hashes] = ["path", "size", "hash"].map(of_all);
    assert_eq!(paths, ["/a/long", "/a/short"]);
    assert_eq!(sizes, [MIB, 5]);
    assert_eq!(hashes, [&long[..], b"short"].map(|content| blake3::hash(content).to_hex().to_string()));
    assert_eq!(files[0]["local_path"], world.file("a/long").display().to_string());
    world.end(device);
}
