//! Tests that programs which scan whole trees cause no fetches, and that the causes of all other
//! fetches are recorded.

#![cfg(target_os = "linux")]

use crate::support;
use crate::support::process::{ProcessOutput, run};
use crate::support::remote::{MIB, RemoteWorld};
use crate::support::server::TestEnv;
use rustix::fs::getxattr;
use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// Returns the path of a link to `cat` that makes it run under the process name `name`.
fn cat_named(world: &RemoteWorld, name: &str) -> PathBuf {
    let path = world.device.path(name);
    let cat = fs::canonicalize("/usr/bin/cat").expect("the program exists");
    // A symlink is enough, because the process gets the name of the link. A copy could still be
    // open for writing in a child process of another test, and then it cannot be executed.
    let _ = fs::remove_file(&path);
    std::os::unix::fs::symlink(cat, &path).expect("the link is created");
    path
}

fn cat(world: &RemoteWorld, program: &str, file: &str) -> ProcessOutput {
    let program = cat_named(world, program);
    let out = world.device.path("out");
    run(
        Command::new("sh")
            .args(["-c", r#""$1" "$2" > "$3""#, "sh"])
            .args([&program, &world.file(file), &out]),
        60,
    )
}

/// Returns the causes of the fetches of `name`, as `status --why-fetched` lists them.
fn causes(world: &RemoteWorld, name: &str) -> Vec<Value> {
    let path = world.file(name).display().to_string();
    let shown = world.device.json(&["status", &path, "--why-fetched"], 30);
    shown.as_array().expect("there is a list").clone()
}

#[test]
fn indexers_read_cached_files_and_fail_fast_for_others() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let uncached = world.random_bytes(8 * MIB);
    let cached = world.random_bytes(2 * MIB);
    world.put("far", &uncached);
    world.put("near", &cached);
    let device = world.mount();
    assert!(
        world.read("near").expect("the file is read") == cached,
        "the file differs"
    );
    for name in ["updatedb", "tracker-miner-fs-3"] {
        let before = world.proxy.bytes_to_devices();
        let rejected = cat(&world, name, "far");
        assert!(
            rejected.code() == 1 && rejected.stderr.contains("Permission denied"),
            "{name}: {rejected}"
        );
        let moved = world.proxy.bytes_to_devices() - before;
        assert!(moved < 64 << 10, "{moved} bytes for {name}");
        assert_eq!(
            fs::metadata(world.file("far"))
                .expect("the file exists")
                .len(),
            8 * MIB
        );
        cat(&world, name, "near").ok();
        assert!(fs::read(world.device.path("out")).expect("the file is read") == cached);
    }
    assert_eq!(causes(&world, "far").len(), 0);
    // Another program causes a fetch. The data is then on the device, so indexers can read it too.
    cat(&world, "reader", "far").ok();
    assert!(fs::read(world.device.path("out")).expect("the file is read") == uncached);
    cat(&world, "updatedb", "far").ok();
    let recorded_causes = causes(&world, "far");
    assert_eq!(
        (
            recorded_causes.len(),
            &recorded_causes[0]["process"],
            &recorded_causes[0]["reason"]
        ),
        (1, &"reader".into(), &"read".into())
    );
    let bytes = recorded_causes[0]["bytes"]
        .as_u64()
        .expect("the value is a number");
    assert!(
        (8 * MIB..8 * MIB + (64 << 10)).contains(&bytes),
        "{bytes} bytes, including manifest pages"
    );
    assert!(
        recorded_causes[0]["pid"]
            .as_u64()
            .is_some_and(|pid| pid > 1),
        "{recorded_causes:?}"
    );
    world.shut_down(device);
}

#[test]
fn a_blocked_program_cannot_even_open_an_incomplete_file() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.put("far", &world.random_bytes(8 * MIB));
    let device = world.mount();

    // If the open succeeded, a program could map the file, and die of SIGBUS on a missing page.
    for (name, script, may_open) in [
        ("updatedb", "true <\"$0\"", false),
        ("tumblerd", "true <\"$0\"", false),
        ("tumblerd", "head -c0 \"$0\" || false", false),
        ("editor", "true <\"$0\"", true),
    ] {
        let shell = world.device.path(name);
        let _ = std::os::unix::fs::symlink("/bin/sh", &shell);
        let output = run(
            Command::new(shell)
                .args(["-c", script])
                .arg(world.file("far")),
            60,
        );
        assert_eq!(output.code() == 0, may_open, "{output}");
    }
    world.shut_down(device);
}

#[test]
fn programs_are_blocked_and_unblocked_in_current_and_future_mounts() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.put("far", &world.random_bytes(MIB));
    let device = world.mount();
    world.device.run(&["block", "add", "sweeper"], 30).ok();
    assert_eq!(cat(&world, "sweeper", "far").code(), 1);

    device.stop();
    let device = world.mount();
    assert_eq!(cat(&world, "sweeper", "far").code(), 1);
    assert_eq!(world.device.run(&["block", "remove", "typo"], 30).code(), 1);

    world.device.run(&["block", "remove", "updatedb"], 30).ok();
    cat(&world, "updatedb", "far").ok();
    assert_eq!(causes(&world, "")[0]["process"], "updatedb");
    world.shut_down(device);
}

#[test]
fn blocking_does_not_affect_mounts_with_another_configuration() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.put("far", &world.random_bytes(MIB));
    let device = world.mount();

    TestEnv::new().run(&["block", "add", "sweeper"], 30).ok();
    cat(&world, "sweeper", "far").ok();
    world.shut_down(device);
}

#[test]
fn xattrs_show_whether_and_why_a_file_is_pinned() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.send("MKCOL", "kept", &[]);
    world.put("kept/one", &world.random_bytes(MIB));
    world.put("other", b"x");
    let device = world.mount();
    world
        .device
        .json(&["pin", &world.file("kept").display().to_string()], 30);
    let xattr = |file: &str, name: &str| {
        let mut value = vec![0; 256];
        let len = getxattr(world.file(file), name, &mut value[..]).expect(name);
        String::from_utf8_lossy(&value[..len]).into_owned()
    };
    let pin_xattrs = |file: &str| {
        (
            xattr(file, "user.larder.pinned"),
            xattr(file, "user.larder.why"),
        )
    };
    assert_eq!(
        pin_xattrs("kept/one"),
        ("yes".into(), "rule 1: pin /kept".into())
    );
    assert_eq!(
        pin_xattrs("other"),
        ("no".into(), "no rule: fetched on demand".into())
    );
    let is_fetched = || {
        causes(&world, "kept")
            .first()
            .is_some_and(|cause| cause["reason"] == "pinned")
    };
    assert!(
        support::eventually(is_fetched),
        "{:?}",
        causes(&world, "kept")
    );
    world.shut_down(device);
}

#[test]
fn file_managers_get_thumbnails_without_a_download() {
    if let Some(reason) =
        support::missing_requirement(true, &["gio", "gdk-pixbuf-thumbnailer", "ffmpeg"])
    {
        return support::skip(&reason);
    }
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let scratch = world.device.path("photo.png");
    let noise = "color=size=1600x1200,noise=alls=100";
    run(
        Command::new("ffmpeg")
            .args(["-f", "lavfi", "-i", noise, "-frames", "1"])
            .arg(&scratch),
        60,
    )
    .ok();
    let name = "Köln (1); a&b+c=50%,#'[x]~!$@:*.png";
    world.put(
        &larder_core::percent::encoded(name),
        &fs::read(&scratch).expect("the photo is read"),
    );
    let device = world.mount();
    let before = world.proxy.bytes_to_devices();
    run(
        Command::new("gdk-pixbuf-thumbnailer")
            .arg(world.file(name))
            .arg(&scratch),
        60,
    );

    let cache = world.device.path("home/.cache");
    let mut gio = Command::new("gio");
    gio.args(["info", "-a", "thumbnail::*"])
        .arg(world.file(name))
        .env("XDG_CACHE_HOME", &cache);
    let info = run(&mut gio, 60).ok();
    assert!(info.stdout.contains("thumbnail::is-valid: TRUE"), "{info}");
    assert!(world.proxy.bytes_to_devices() - before < 128 << 10);
    assert_eq!(causes(&world, name).len(), 0);

    // GNOME records the thumbnailer's failure, and would never try again.
    let failures = cache.join("thumbnails/fail/gnome-thumbnail-factory");
    let record = failures.join(&support::remote::names(&cache.join("thumbnails/large"))[0]);
    fs::create_dir_all(failures).expect("the folder is created");
    fs::write(&record, "").expect("the record is written");
    run(
        Command::new("gdk-pixbuf-thumbnailer")
            .arg(world.file(name))
            .arg(&scratch),
        60,
    );
    assert!(support::eventually(|| !record.exists()));
    world.shut_down(device);
}
