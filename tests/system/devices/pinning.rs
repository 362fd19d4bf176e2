//! Tests files that rules pin to a device: they are fetched, follow changes by others, are not evicted, and
//! are released once they are unpinned.

#![cfg(target_os = "linux")]

use crate::support::remote::{MIB, World, errno};
use crate::support::server::Server;
use crate::support::{soon, within};
use rustix::io::Errno;
use serde_json::Value;
use std::fs;
use std::time::Duration;

/// Maximum time until a pinned file is fetched.
const COMES: Duration = Duration::from_secs(60);

/// Runs `larder COMMAND PATH`, which must succeed. Returns its JSON output.
#[track_caller]
fn run_json(world: &World, command: &str, name: &str) -> Value {
    let path = world.file(name).display().to_string();
    let mut arguments: Vec<&str> = command.split(' ').collect();
    arguments.push(&path);
    world.device.json(&arguments, 60)
}

/// Returns how many bytes of `name` are missing on the device.
fn missing(world: &World, name: &str) -> u64 {
    run_json(world, "admin why", name)["pin_would_fetch_bytes"].as_u64().expect("there is a number")
}

#[track_caller]
fn comes(world: &World, name: &str) {
    assert!(within(COMES, || missing(world, name) == 0), "{}", run_json(world, "status", name));
}

/// Starts a device for a server with a pinned folder `kept` that contains files of several sizes. Returns the
/// files, and the device.
fn pinned(world: &World) -> (Vec<(String, Vec<u8>)>, Server) {
    world.send("MKCOL", "kept", &[]);
    world.send("MKCOL", "kept/below", &[]);
    let sizes = [("kept/small", 10), ("kept/empty", 0), ("kept/big", 20 * MIB), ("kept/below/one", MIB)];
    let files: Vec<(String, Vec<u8>)> =
        sizes.into_iter().map(|(name, size)| (name.to_owned(), world.random_bytes(size))).collect();
    files.iter().for_each(|(name, bytes)| world.put(name, bytes));
    world.put("other", &world.random_bytes(MIB));
    let device = world.mount();
    let answer = run_json(world, "pin", "kept");
    assert_eq!(answer["rules"][0], "pin /kept", "{answer}");
    comes(world, "kept");
    (files, device)
}

#[test]
fn a_pinned_folder_works_without_the_server() {
    let Some(mut world) = World::new() else { return };
    let (files, device) = pinned(&world);
    assert_eq!(missing(&world, "other"), MIB, "a file that is not pinned was fetched");
    world.proxy.redirect(None);
    for (name, bytes) in &files {
        assert!(world.read(name).expect("the pinned file is cached") == *bytes, "{name}");
    }
    fs::write(world.file("kept/note"), b"written without a server").expect("the file is written");
    world.server_dies();
    let arrived = || {
        let answer = world.server().client().send("GET", "/dav/home/kept/note", &[], b"");
        answer.is_ok_and(|answer| answer.body == b"written without a server")
    };
    assert!(within(COMES, arrived), "{}", world.device.log());
    world.end(device);
}

#[test]
fn a_pinned_folder_follows_changes_and_survives_a_restart() {
    let Some(world) = World::new() else { return };
    let (_, device) = pinned(&world);
    let new = world.random_bytes(2 * MIB);
    let changed = world.random_bytes(3 * MIB);
    world.put("kept/new", &new);
    world.put("kept/big", &changed);
    world.send("MOVE", "other", &[("Destination", "/dav/home/kept/other")]);
    comes(&world, "kept");
    let read_without_server = |name: &str, bytes: &[u8]| {
        assert!(world.read(name).expect("the pinned file is cached") == bytes, "{name}");
    };
    let seen = || fs::metadata(world.file("kept/other")).is_ok() && missing(&world, "kept") == 0;
    assert!(within(COMES, seen), "{}", run_json(&world, "status", "kept"));
    device.kill();
    let later = world.random_bytes(MIB);
    world.put("kept/later", &later);
    let device = world.mount();
    assert!(within(COMES, || fs::metadata(world.file("kept/later")).is_ok()));
    comes(&world, "kept");
    world.proxy.redirect(None);
    read_without_server("kept/new", &new);
    read_without_server("kept/big", &changed);
    read_without_server("kept/later", &later);
    world.proxy.redirect(Some(world.server().address()));
    world.end(device);
}

#[test]
fn pinned_files_stay_while_others_are_evicted() {
    let Some(world) = World::with(&["--cache-size", "64MiB"]) else { return };
    let (files, device) = pinned(&world);
    for round in 0..4 {
        let name = format!("passing-{round}");
        world.put(&name, &world.random_bytes(48 * MIB));
        assert!(within(COMES, || fs::metadata(world.file(&name)).is_ok()));
        assert_eq!(world.read(&name).expect("the file is read").len() as u64, 48 * MIB);
    }
    let gone = || (0..4).map(|round| missing(&world, &format!("passing-{round}"))).sum::<u64>();
    assert!(soon(|| gone() > 48 * MIB), "too little was evicted: {}", gone());
    assert_eq!(missing(&world, "kept"), 0);
    world.proxy.redirect(None);
    for (name, bytes) in &files {
        assert!(world.read(name).expect("the pinned file is cached") == *bytes, "{name}");
    }
    world.proxy.redirect(Some(world.server().address()));
    world.end(device);
}

#[test]
fn freeing_space_keeps_pinned_and_unsent_files() {
    let Some(world) = World::new() else { return };
    let (_, device) = pinned(&world);
    let free = |name: &str| world.device.run(&["free", &world.file(name).display().to_string()], 60);
    for name in ["kept", "kept/big"] {
        let refused = free(name);
        assert!(refused.code() == 1 && refused.stderr.contains("rule \"pin /kept\""), "{refused}");
    }
    assert_eq!(missing(&world, "kept"), 0);
    world.read("other").expect("the file is read");
    let why = run_json(&world, "admin why", "other");
    assert_eq!((&why["rule"], &why["free_would_give_bytes"]), (&Value::Null, &MIB.into()), "{why}");
    // No change arrives.
    world.proxy.cut_requests_to(Some("/commits"));
    fs::write(world.file("mine"), world.random_bytes(MIB)).expect("the file is written");
    let freed = run_json(&world, "free", "");
    assert_eq!((&freed["freed_bytes"], &freed["not_sent_files"]), (&MIB.into(), &1.into()), "{freed}");
    assert_eq!(freed["pinned_files"], 4, "{freed}");
    assert_eq!((missing(&world, "other"), missing(&world, "mine"), missing(&world, "kept")), (MIB, 0, 0));
    world.proxy.cut_requests_to(None);
    let open = fs::OpenOptions::new().append(true).open(world.file("other")).expect("opens for writing");
    let kept = free("other").ok().stdout;
    assert!(kept.contains("Kept 1 file: open for writing\n"), "{kept}");
    drop(open);

    let why = run_json(&world, "admin why", "kept/below/one");
    assert_eq!((&why["rule"], &why["rule_number"]), (&"pin /kept".into(), &1.into()), "{why}");
    assert_eq!((&why["by"], &why["pin_would_fetch_bytes"]), (&"admin".into(), &0.into()), "{why}");
    let unpinned = run_json(&world, "unpin", "kept");
    assert_eq!(unpinned["rules"], serde_json::json!([]), "{unpinned}");
    assert_eq!(run_json(&world, "free", "kept")["freed_bytes"], 21 * MIB + 10);
    assert_eq!(missing(&world, "kept"), 21 * MIB + 10);
    world.end(device);
}

#[test]
fn why_names_the_rule_that_excludes_a_path() {
    let Some(world) = World::new() else { return };
    world.send("MKCOL", "Videos", &[]);
    world.put("Videos/film", &world.random_bytes(MIB));
    let device = world.mount();
    assert!(fs::metadata(world.file("Videos/film")).is_ok());
    let mount = world.device.mount().display().to_string();
    world.device.json(&["admin", "rules", "--in", &mount, "add", "exclude", "Videos"], 30);
    let why = run_json(&world, "admin why", "Videos/film");
    assert_eq!(
        (&why["rule"], &why["pin_would_fetch_bytes"]),
        (&"exclude Videos".into(), &MIB.into()),
        "{why}"
    );
    assert_eq!(why["placement"], "Not shown on this device");
    // On a busy machine, the command does not wait until the kernel has dropped the name.
    let is_missing = || errno(fs::metadata(world.file("Videos/film"))) == Some(Errno::NOENT.raw_os_error());
    assert!(soon(is_missing), "the film is still visible");
    world.end(device);
}
