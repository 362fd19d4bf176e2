//! Tests that the downloads of programs that read files are visible, and can be paused.

#![cfg(target_os = "linux")]

use crate::support::eventually;
use crate::support::remote::{MIB, RemoteWorld, names};
use crate::support::server::Server;
use serde_json::Value;
use std::fs::{self, File};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const FILM_BYTES: u64 = 24 * MIB;

/// A program that copies `film` out of the mount.
struct Copy {
    film: Vec<u8>,
    path: String,
    program: Child,
    device: Server,
}

impl Copy {
    /// Starts the copy, and stalls the traffic halfway.
    fn start(world: &RemoteWorld) -> Copy {
        let film = world.random_bytes(FILM_BYTES);
        world.put("film", &film);
        world.put("note", b"text");
        let device = world.mount();
        assert_eq!(names(&world.device.mount_point()), ["film", "note"]);

        let halfway = world.wait_until_idle() + FILM_BYTES / 2;
        world.proxy.pause_at(Some(halfway));
        let path = world.file("film").display().to_string();
        let output = File::create(world.device.path("copy")).expect("the file is created");
        let program = Command::new("cat").arg(&path).stdout(output).spawn();
        assert!(eventually(|| world.proxy.is_paused()));
        Copy {
            film,
            path,
            program: program.expect("cat starts"),
            device,
        }
    }

    fn pause(&self, world: &RemoteWorld) {
        assert_eq!(world.device.json(&["pause", &self.path], 60)["files"], 1);
        world.proxy.pause_at(None);
    }
}

fn downloads(world: &RemoteWorld) -> Value {
    let mount = world.device.mount_point().display().to_string();
    world.device.json(&["transfers", &mount], 60)["transfers"].clone()
}

fn status_line(world: &RemoteWorld) -> String {
    world.device.run(&["status", "--line"], 60).ok().stdout
}

#[test]
fn download_on_open_is_listed_and_waits_while_it_is_paused() {
    let Some(world) = RemoteWorld::with_clock(&[]) else {
        return;
    };
    let mut copy = Copy::start(&world);
    assert!(eventually(|| {
        downloads(&world)[0]["done_bytes"].as_u64() > Some(MIB)
    }));
    let shown = world.device.run(&["status"], 60).ok().stdout;
    assert!(
        shown.contains("↓ read: cat ") && shown.contains(&copy.path),
        "{shown}"
    );
    assert_eq!(downloads(&world)[0]["total_bytes"], FILM_BYTES);
    assert!(status_line(&world).ends_with("/s cat\n"));

    // The program outlasts the read deadline, and other programs are not affected.
    copy.pause(&world);
    assert_eq!(status_line(&world), "↓ paused cat\n");
    let before = world.wait_until_idle();
    world.clock().advance(Duration::from_secs(120));
    assert!(eventually(|| world.read("note").is_ok()));
    assert!(world.wait_until_idle() - before < 64 << 10);
    assert!(matches!(copy.program.try_wait(), Ok(None)));

    assert_eq!(world.device.json(&["resume", &copy.path], 60)["files"], 1);
    assert!(copy.program.wait().expect("cat exits").success());
    assert!(fs::read(world.device.path("copy")).expect("the copy is read") == copy.film);
    let transferred = world.proxy.bytes_to_devices() - before;
    assert!(transferred < FILM_BYTES - MIB, "{transferred} bytes");
    assert!(eventually(|| status_line(&world) == "✓\n"));
    world.shut_down(copy.device);
}

#[test]
fn pause_ends_with_its_program() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let mut copy = Copy::start(&world);
    copy.pause(&world);

    copy.program.kill().expect("cat is killed");
    copy.program.wait().expect("cat exits");
    assert_eq!(status_line(&world), "✓\n");
    // The kernel repeats a read whose pages the killed program had requested.
    assert!(world.read("film").expect("the file is read") == copy.film);
    world.shut_down(copy.device);
}

#[test]
fn blocking_a_program_ends_its_download() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let mut copy = Copy::start(&world);
    copy.pause(&world);

    world.device.run(&["block", "add", "cat"], 60).ok();
    assert_eq!(copy.program.wait().expect("cat exits").code(), Some(1));
    assert!(world.wait_until_idle() < FILM_BYTES);
    world.shut_down(copy.device);
}

#[test]
fn an_idle_program_with_an_open_file_waits_through_a_pause() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let device = world.mount();

    // The first read of the large file also needs a page of its manifest.
    for (name, bytes, is_device_paused) in [
        ("small", MIB, true),
        ("large", FILM_BYTES, true),
        ("single", MIB, false),
    ] {
        let content = world.random_bytes(bytes);
        world.put(name, &content);
        assert!(eventually(|| world.file(name).exists()));
        let path = world.file(name).display().to_string();
        let target = if is_device_paused { "--all" } else { &path };
        let file = File::open(&path).expect("the file opens");
        world.device.run(&["pause", target], 60).ok();

        let program = Command::new("cat")
            .stdin(file)
            .stdout(Stdio::piped())
            .spawn();
        assert!(
            eventually(|| downloads(&world).to_string().contains("cat")),
            "{name}"
        );
        world.device.run(&["resume", target], 60).ok();
        let output = program.and_then(Child::wait_with_output).expect("cat runs");
        assert!(output.stdout == content, "{name}");
    }
    world.shut_down(device);
}
