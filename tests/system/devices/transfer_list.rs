//! Tests that all views show a device's one list of transfers, and that its paths work in commands.

#![cfg(target_os = "linux")]

use crate::support::remote::{MIB, RemoteWorld};
use crate::support::server::{LineProcess, TestEnv, binary};
use crate::support::{eventually, is_root, process, skip};
use serde_json::json;
use std::fs;
use std::process::Command;

#[test]
fn upload_in_a_paused_folder_is_in_every_view() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.send("MKCOL", "trip", &[]);
    let device = world.mount();
    let run = |arguments: &[&str]| world.device.run(arguments, 60);
    let [folder, film] = ["trip", "trip/film"].map(|name| world.file(name).display().to_string());
    let streams = [["transfers", "--watch"], ["admin", "events"]]
        .map(|words| LineProcess::start(world.device.command(&words).arg("--json")));

    run(&["pause", &folder]).ok();
    let list = || world.device.json(&["transfers"], 60);
    assert_eq!(list()["paused"][0]["path"], folder);
    fs::write(&film, world.random_bytes(2 * MIB)).expect("the file is written");
    assert!(eventually(|| list()["up"]["total_bytes"] == 2 * MIB));

    for command in ["transfers", "status", "push"] {
        let shown = run(&[command]).stdout;
        assert!(
            shown.contains("1 file, 2.0 MiB remaining, paused"),
            "{shown}"
        );
        assert!(
            shown.contains(&film) && !shown.contains("all sent"),
            "{shown}"
        );
    }
    for stream in streams {
        while !stream.line(30).contains(&film) {}
    }

    let rejected = run(&["resume", &film]);
    assert!(
        rejected.stderr.contains("trip is still paused"),
        "{rejected}"
    );
    assert_eq!(run(&["admin", "cancel", &film]).code(), 1);
    run(&["resume", &folder]).ok();
    assert!(eventually(|| run(&["status", "--line"]).stdout == "✓\n"));
    world.shut_down(device);
}

#[test]
fn a_paused_upload_prevents_only_restores_that_it_affects() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.send("MKCOL", "trip", &[]);
    world.put("trip/film.mp4", b"first cut");
    world.put("letter", b"letter");
    let device = world.mount();
    let run = |command, name| {
        world
            .device
            .run(&[command, &world.file(name).to_string_lossy()], 60)
    };
    run("pause", "trip/film.mp4").ok();
    fs::write(world.file("trip/film.mp4"), "second cut").expect("the file is written");
    fs::remove_file(world.file("letter")).expect("the file is deleted");

    run("restore", "letter").ok();
    assert!(eventually(|| world.file("letter").exists()));

    for name in ["trip", "trip/film.mp4"] {
        let refused = run("restore", name);
        assert!(
            refused.code() != 0 && refused.stderr.contains("is paused"),
            "{refused}"
        );
    }
    world.shut_down(device);
}

#[test]
fn pausing_a_file_aborts_its_request() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let device = world.mount();
    let run = |arguments: &[&str]| world.device.run(arguments, 60).ok();
    let first_state = || world.device.json(&["transfers"], 60)["transfers"][0]["state"].clone();
    // At this rate, the film's first request would keep the note waiting for minutes.
    run(&["limit", "--up", "1KiB/s"]);
    fs::write(world.file("film.mp4"), world.random_bytes(2 * MIB)).expect("the film is written");
    assert!(eventually(|| first_state() == "active"));

    run(&["pause", &world.file("film.mp4").to_string_lossy()]);
    fs::write(world.file("note"), "note").expect("the note is written");

    assert!(eventually(|| {
        let response = world
            .server()
            .client()
            .send("GET", "/dav/home/note", &[], b"");
        response.is_ok_and(|response| response.body == b"note")
    }));
    world.shut_down(device);
}

#[test]
fn ordinary_folder_is_paused_by_any_of_its_paths() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let device = world.mount();
    let run = |arguments: &[&str]| world.device.run(arguments, 60);
    let paused = || world.device.json(&["transfers"], 60)["paused"].clone();
    let [folder, link, typo] =
        ["docs", "link", "dcos"].map(|name| world.device.path(name).display().to_string());
    fs::create_dir(&folder).expect("the folder is created");
    std::os::unix::fs::symlink(&folder, &link).expect("the link is created");

    assert_eq!(run(&["pause", &typo]).code(), 1);
    assert!(run(&["pause", "/"]).stderr.contains("contains the mount"));
    run(&["pause", &link]).ok();
    device.kill();
    let device = world.mount();
    assert_eq!(paused()[0]["path"], folder);

    fs::remove_dir(&folder).expect("the folder is removed");
    run(&["resume", &folder]).ok();
    assert_eq!(paused(), json!([]));
    world.shut_down(device);
}

#[test]
fn device_that_has_never_run_can_be_paused_and_limited() {
    if !is_root() {
        return skip("only root can hide the mounts of other tests");
    }
    let (env, laptop) = (TestEnv::new(), TestEnv::new());
    let server = env.start();
    laptop.log_in(server.address());
    // `TestEnv::command` would select the drive with `--data`. Without it, the commands would also
    // pause the mounts of other tests, so they run in a namespace that has none.
    let script = r#"umount -a -l -c -t fuse.larder && exec "$0" "$@""#;
    let run = |arguments: &[&str]| {
        let mut command = Command::new("unshare");
        command
            .args(["--mount", "--propagation", "private", "sh", "-c", script])
            .arg(binary());
        command.env_clear().env("HOME", laptop.path("home"));
        process::run(command.args(arguments), 60).ok().stdout
    };

    run(&["limit", "--up", "200KiB/s"]);
    run(&["pause"]);
    assert!(run(&["transfers"]).contains("paused"));
    assert!(run(&["limit"]).contains("200"));
    assert_eq!(run(&["push"]), "All changes sent\n");
    assert!(server.stop().success());
}
