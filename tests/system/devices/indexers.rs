//! Tests that programs which scan whole trees cause no fetches, and that the causes of all other fetches are
//! recorded.

#![cfg(target_os = "linux")]

use crate::support;
use crate::support::process::{Finished, run};
use crate::support::remote::{MIB, World};
use larder_testkit::load::assert_within;
use rustix::fs::getxattr;
use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

/// Returns a path under which `cat` runs with another name.
fn called(world: &World, name: &str) -> PathBuf {
    let path = world.device.path(name);
    let cat = fs::canonicalize("/usr/bin/cat").expect("the program exists");
    // A symlink is enough, because the process gets the name of the link. A copy could still be open for
    // writing in a child process of another test, and then it cannot be executed.
    let _ = fs::remove_file(&path);
    std::os::unix::fs::symlink(cat, &path).expect("the link is made");
    path
}

fn cat(world: &World, program: &str, file: &str) -> Finished {
    let program = called(world, program);
    let out = world.device.path("out");
    run(
        Command::new("sh").args(["-c", r#""$1" "$2" > "$3""#, "sh"]).args([
            &program,
            &world.file(file),
            &out,
        ]),
        60,
    )
}

/// Returns the causes of the fetches of `name`, as `status --why-fetched` lists them.
fn causes(world: &World, name: &str) -> Vec<Value> {
    let path = world.file(name).display().to_string();
    let shown = world.device.json(&["status", &path, "--why-fetched"], 30);
    shown.as_array().expect("there is a list").clone()
}

#[test]
fn indexers_read_cached_files_and_fail_fast_for_others() {
    let Some(world) = World::new() else { return };
    let far = world.random_bytes(8 * MIB);
    let near = world.random_bytes(2 * MIB);
    world.put("far", &far);
    world.put("near", &near);
    let device = world.mount();
    assert!(world.read("near").expect("the file is read") == near, "the file differs");
    for name in ["updatedb", "tracker-miner-fs-3"] {
        let before = world.proxy.moved();
        let begun = Instant::now();
        let refused = cat(&world, name, "far");
        assert!(refused.code() == 1 && refused.stderr.contains("Permission denied"), "{name}: {refused}");
        assert_within(begun.elapsed(), Duration::from_secs(2), "the refusal");
        let moved = world.proxy.moved() - before;
        assert!(moved < 64 << 10, "{moved} bytes for {name}");
        assert_eq!(fs::metadata(world.file("far")).expect("the file exists").len(), 8 * MIB);
        cat(&world, name, "near").ok();
        assert!(fs::read(world.device.path("out")).expect("the file is read") == near);
    }
    assert_eq!(causes(&world, "far").len(), 0);
    // Another program causes a fetch. Afterwards the data is on the device, for indexers, too.
    cat(&world, "reader", "far").ok();
    assert!(fs::read(world.device.path("out")).expect("the file is read") == far);
    cat(&world, "updatedb", "far").ok();
    let found = causes(&world, "far");
    assert_eq!((found.len(), &found[0]["process"], &found[0]["why"]), (1, &"reader".into(), &"read".into()));
    let bytes = found[0]["bytes"].as_u64().expect("there is a number");
    assert!(
        (8 * MIB..8 * MIB + (64 << 10)).contains(&bytes),
        "{bytes} bytes, pages of the manifest among them"
    );
    assert!(found[0]["pid"].as_u64().is_some_and(|pid| pid > 1), "{found:?}");
    world.end(device);
}

#[test]
fn the_list_of_indexers_can_be_configured() {
    let Some(world) = World::with(&["--indexers", "sweeper,other"]) else { return };
    world.put("far", &world.random_bytes(MIB));
    let device = world.mount();
    let refused = cat(&world, "sweeper", "far");
    assert_eq!(refused.code(), 1, "{refused}");
    cat(&world, "updatedb", "far").ok();
    assert_eq!(causes(&world, "")[0]["process"], "updatedb");
    world.end(device);
}

#[test]
fn files_say_whether_and_why_they_are_kept() {
    let Some(world) = World::new() else { return };
    world.send("MKCOL", "kept", &[]);
    world.put("kept/one", &world.random_bytes(MIB));
    world.put("other", b"x");
    let device = world.mount();
    world.device.json(&["pin", &world.file("kept").display().to_string()], 30);
    let says = |file: &str, name: &str| {
        let mut value = vec![0; 256];
        let len = getxattr(world.file(file), name, &mut value[..]).expect(name);
        String::from_utf8_lossy(&value[..len]).into_owned()
    };
    let both = |file: &str| (says(file, "user.larder.pinned"), says(file, "user.larder.why"));
    assert_eq!(both("kept/one"), ("yes".into(), "rule 1: pin /kept".into()));
    assert_eq!(both("other"), ("no".into(), "no rule: fetched when it is opened".into()));
    let came = || causes(&world, "kept").first().is_some_and(|cause| cause["why"] == "pinned");
    assert!(support::soon(came), "{:?}", causes(&world, "kept"));
    world.end(device);
}
