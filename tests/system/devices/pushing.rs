//! Tests that changes on a device arrive at the server, whatever happens in between, and that two devices
//! keep each other's changes.

#![cfg(target_os = "linux")]

pub mod conflicts;
pub mod full;
pub mod gone;
pub mod names;
pub mod restored;
pub mod unmounting;

use crate::support::soon;
use crate::support::world::{Device, MIB, World, described};
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

/// Returns every path below `top`, with a description of the file.
fn tree(top: &Path) -> BTreeMap<PathBuf, String> {
    described(top, |data| format!("{:o} {}", data.mode(), data.mtime()))
}

#[test]
fn files_written_on_one_device_are_read_on_another() {
    let Some(world) = World::new() else { return };
    let one = world.device();
    let two = world.device();
    fs::create_dir_all(one.path("folder/below")).expect("folder was created");
    let big = world.random_bytes(20 * MIB);
    one.write("folder/big", &big);
    one.write("folder/below/small", b"small");
    fs::set_permissions(one.path("folder/below/small"), fs::Permissions::from_mode(0o600))
        .expect("mode was changed");
    symlink("below/small", one.path("folder/link")).expect("the link is made");
    fs::hard_link(one.path("folder/below/small"), one.path("second")).expect("the link is made");
    fs::rename(one.path("folder/big"), one.path("moved")).expect("the file is renamed");
    one.push();
    assert!(world.get("moved") == big);
    assert_eq!(world.get("second"), b"small");
    assert!(soon(|| tree(&two.place.mount()) == tree(&one.place.mount())));
    assert_eq!(fs::metadata(two.path("second")).expect("the file exists").nlink(), 2);
    assert!(two.read("moved") == big);
    world.end(vec![one, two]);
}

#[test]
fn one_changed_byte_of_a_large_file_costs_little() {
    let Some(world) = World::new() else { return };
    let big = world.random_bytes(256 * MIB);
    world.server().client().ok("PUT", "/dav/home/big", &[], &big);
    let device = world.device();
    assert_eq!(fs::metadata(device.path("big")).expect("the file exists").len(), big.len() as u64);
    let before = (world.proxy.moved(), world.proxy.sent());
    let file = OpenOptions::new().write(true).open(device.path("big")).expect("the file opens");
    file.write_all_at(b"!", 100 * MIB as u64).expect("the data is written");
    drop(file);
    device.push();
    let moved = (world.proxy.moved() - before.0, world.proxy.sent() - before.1);
    assert!(moved.0.max(moved.1) < 3 * MIB as u64, "{moved:?} bytes down and up for one");
    let mut expected = big;
    expected[100 * MIB] = b'!';
    assert!(world.get("big") == expected);
    world.end(vec![device]);
}

#[test]
fn writes_without_the_server_arrive_later() {
    let Some(world) = World::new() else { return };
    world.server().client().ok("PUT", "/dav/home/old", &[], b"old");
    let mut device = world.device();
    assert_eq!(device.read("old"), b"old");
    world.cut();
    device.write("new", b"new");
    device.write("old", b"changed");
    fs::create_dir(device.path("folder")).expect("folder was created");
    fs::rename(device.path("new"), device.path("folder/new")).expect("the file is renamed");
    device.write("gone", b"gone");
    fs::remove_file(device.path("gone")).expect("the file is removed");
    let file = File::create(device.path("folder/durable")).expect("file was created");
    (&file).write_all(b"durable").expect("the data is written");
    file.sync_all().expect("the file is safe on this device");
    assert!(device.waiting() > 0);
    let expected = tree(&device.place.mount());
    // All files are still there, and still wait to be sent, after the device was killed while offline.
    device.dies();
    device.mount(&world);
    assert_eq!(tree(&device.place.mount()), expected);
    assert!(device.waiting() > 0);
    world.mend();
    device.push();
    assert_eq!(world.get("folder/new"), b"new");
    assert_eq!(world.get("folder/durable"), b"durable");
    assert_eq!(world.get("old"), b"changed");
    world.end(vec![device]);
}

#[test]
fn both_contents_survive_if_two_devices_write_one_file() {
    let Some(world) = World::new() else { return };
    world.server().client().ok("PUT", "/dav/home/letter.txt", &[], b"first");
    let one = world.device();
    let two = world.device();
    assert_eq!((one.read("letter.txt"), two.read("letter.txt")), (b"first".to_vec(), b"first".to_vec()));
    world.cut();
    one.write("letter.txt", b"of the one");
    two.write("letter.txt", b"of the other");
    world.mend();
    one.push();
    two.push();
    assert!(soon(|| one.contents().len() == 2 && one.contents() == two.contents()));
    let found = one.contents();
    assert!(found[0].0.starts_with("letter (conflict from ") && found[0].0.ends_with(").txt"), "{found:?}");
    assert_eq!(found[1].0, "letter.txt");
    let mut bodies: Vec<&[u8]> = found.iter().map(|(_, body)| &body[..]).collect();
    bodies.sort_unstable();
    assert_eq!(bodies, [&b"of the one"[..], b"of the other"]);
    world.end(vec![one, two]);
}

#[test]
fn a_push_finishes_despite_crashes_on_both_sides() {
    let Some(mut world) = World::new() else { return };
    let mut device = world.device();
    let mut files = Vec::new();
    for round in 0..10 {
        let name = format!("file{round}");
        let body = world.random_bytes(24 * MIB);
        device.write(&name, &body);
        files.push((name, body));
        if round % 3 == 2 {
            device.dies();
            device.mount(&world);
        } else {
            world.server_dies();
        }
    }
    device.push();
    for (name, body) in &files {
        assert!(world.get(name) == *body, "{name}");
    }
    let sent = world.server().client().ok("PROPFIND", "/dav/home/", &[("Depth", "1")], b"").body;
    assert!(!String::from_utf8_lossy(&sent).contains("conflict"), "a conflict without another writer");
    world.end(vec![device]);
}

#[test]
fn a_push_resumes_after_each_of_ten_server_crashes() {
    let Some(mut world) = World::new() else { return };
    let device = world.device();
    let bytes = larder_testkit::scaled(192).min(1024) as usize * MIB;
    let big = world.random_bytes(bytes);
    world.cut();
    device.write("big", &big);
    let before = world.proxy.sent();
    world.mend();
    for death in 1..=10 {
        world.proxy.pause_sending_at(Some(before + death * bytes as u64 / 11));
        assert!(soon(|| world.proxy.is_paused()), "death {death}: {}", device.not_sent());
        assert_eq!(device.waiting(), 1, "not in the middle of it: death {death}");
        world.server_dies();
    }
    world.proxy.pause_sending_at(None);
    device.push();
    assert!(world.get("big") == big);
    world.end(vec![device]);
}

#[test]
fn a_read_only_device_refuses_writes() {
    let Some(world) = World::new() else { return };
    world.server().client().ok("PUT", "/dav/home/file", &[], b"there");
    let device = world.device_of("viewer");
    assert_eq!(device.read("file"), b"there");
    let refused = fs::write(device.path("file"), b"mine").expect_err("the mount is read-only");
    assert_eq!(refused.raw_os_error(), Some(libc::EROFS));
    world.end(vec![device]);
}

#[test]
fn a_push_for_a_dead_mount_sends_all_or_says_why_not() {
    let Some(world) = World::new() else { return };
    let mut device = world.device();
    world.cut();
    let file = File::create(device.path("file")).expect("file was created");
    (&file).write_all(b"waits").expect("the data is written");
    file.sync_all().expect("the file is safe on this device");
    device.dies();
    drop(file);
    let mount = device.place.mount().display().to_string();
    let push = || {
        let pushed = device.place.run(&["admin", "push", &mount], 60).ok();
        assert!(!pushed.stderr.contains("shutting down"), "{pushed}");
        pushed.stdout
    };
    let left = push();
    assert!(left.starts_with("Not sent") && left.contains(": "), "{left}");
    world.mend();
    assert_eq!(push(), "Everything is sent\n");
    assert_eq!(world.get("file"), b"waits");
    device.mount(&world);
    world.end(vec![device]);
}

#[test]
fn push_stops_waiting_at_its_limit_and_says_why() {
    let Some(world) = World::new() else { return };
    let device = world.device();
    world.cut();
    device.write("file", b"waits");
    let mount = device.place.mount().display().to_string();
    assert!(soon(|| {
        let waited = device.place.run(&["admin", "push", &mount, "--wait", "--timeout", "1"], 30);
        waited.code() == 75 && waited.stderr.contains("cannot be reached")
    }));
    for (command, label) in [("status", "Server"), ("limit", "Server"), ("doctor", "WRONG connection")] {
        let is_named = || {
            let shown = device.place.run(&[command], 30).stdout;
            shown.lines().any(|line| line.starts_with(label) && line.contains("cannot be reached"))
        };
        assert!(soon(is_named), "{command}");
    }
    world.mend();
    device.push();
    assert_eq!(world.get("file"), b"waits");
    world.end(vec![device]);
}

#[test]
fn nothing_is_sent_while_uploads_are_paused() {
    let Some(world) = World::new() else { return };
    let device = world.device();
    device.place.run(&["pause", "--up"], 30).ok();
    let before = world.proxy.sent();
    let body = world.random_bytes(8 * MIB);
    device.write("file", &body);
    assert!(soon(|| device.not_sent()["trouble"].as_str().is_some_and(|why| why.contains("--up"))));
    let sent = world.proxy.sent() - before;
    assert!(sent < 64 << 10, "{sent} bytes were sent");
    assert_eq!(device.waiting(), 1);
    device.place.run(&["resume", "--up"], 30).ok();
    device.push();
    assert!(world.get("file") == body);
    world.end(vec![device]);
}

#[test]
fn a_busy_folder_arrives_in_its_last_state() {
    let Some(world) = World::new() else { return };
    let one = world.device();
    let two = world.device();
    fs::create_dir(one.path("busy")).expect("folder was created");
    // Like programs that lock a file by creating another, and replace the file by renaming that.
    for round in 0..1500_u32 {
        let lock = format!("busy/config{}.lock", round % 3);
        let config = format!("busy/config{}", round % 3);
        let made = OpenOptions::new().write(true).create_new(true).open(one.path(&lock));
        let mut made = made.unwrap_or_else(|e| panic!("round {round}: {lock}: {e}"));
        if round % 5 != 0 {
            made.write_all(format!("{round}").as_bytes()).expect("the data is written");
        }
        drop(made);
        match round % 4 {
            0 => fs::remove_file(one.path(&lock)).expect("the file is removed"),
            _ => fs::rename(one.path(&lock), one.path(&config)).expect("the file is renamed"),
        }
    }
    let expected = tree(&one.place.mount());
    assert_eq!(expected.len(), 4, "{expected:?}");
    one.push();
    assert_eq!(tree(&one.place.mount()).keys().collect::<Vec<_>>(), expected.keys().collect::<Vec<_>>());
    assert!(soon(|| tree(&two.place.mount()) == tree(&one.place.mount())));
    let mount = one.place.mount().display().to_string();
    assert_eq!(
        one.place.json(&["admin", "push", &mount], 30)["refused"],
        0,
        "a conflict without another writer"
    );
    world.end(vec![one, two]);
}

#[test]
fn writes_to_an_open_file_survive_changes_by_others() {
    let Some(world) = World::new() else { return };
    for name in ["removed", "replaced", "changed"] {
        world.server().client().ok("PUT", &format!("/dav/home/{name}"), &[], b"before");
    }
    let one = world.device();
    let two = world.device();
    let open = |name: &str| OpenOptions::new().append(true).open(one.path(name)).expect("the file opens");
    let mut files = ["removed", "replaced", "changed"].map(open);
    files.iter_mut().for_each(|file| file.write_all(b", and mine").expect("the data is written"));
    fs::remove_file(two.path("removed")).expect("the file is removed");
    two.write("new", b"another");
    fs::rename(two.path("new"), two.path("replaced")).expect("the file is renamed");
    two.write("changed", b"theirs");
    // Do not read through the mount or start a process here: closing any handle of a file publishes it.
    assert!(soon(|| world.get("replaced") == b"another" && world.get("changed") == b"theirs"));
    let is_replaced = || fs::metadata(one.path("replaced")).is_ok_and(|data| data.len() == 7);
    let is_received = soon(|| !one.path("removed").exists() && is_replaced());
    assert!(is_received, "{:?}\n{}", tree(&one.place.mount()), one.place.log());
    for file in files {
        file.sync_all().expect("the file is safe on this device");
    }
    one.push();
    let contents = |device: &Device| {
        let texts = device.contents().into_iter().map(|(_, body)| String::from_utf8(body));
        let mut found: Vec<String> = texts.map(|text| text.expect("the text is UTF-8")).collect();
        found.sort();
        found
    };
    let expected = ["another", "before, and mine", "before, and mine", "before, and mine", "theirs"];
    assert!(soon(|| contents(&one) == expected && contents(&two) == expected), "{:?}", contents(&one));
    world.end(vec![one, two]);
}
