//! Tests that changes on a device arrive at the server, whatever happens in between, and that two
//! devices keep each other's changes.

#![cfg(target_os = "linux")]

pub mod conflicts;
pub mod deleted_folders;
pub mod links;
pub mod locks;
pub mod names;
pub mod open_files;
pub mod pausing;
pub mod restored;
pub mod server_full;
pub mod unmounting;

use crate::support::eventually;
use crate::support::world::{Device, MIB, World, snapshot_tree};
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

/// Returns every path below `root`, with a description of the file.
fn tree(root: &Path) -> BTreeMap<PathBuf, String> {
    snapshot_tree(root, |metadata| {
        format!("{:o} {}", metadata.mode(), metadata.mtime())
    })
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
    fs::set_permissions(
        one.path("folder/below/small"),
        fs::Permissions::from_mode(0o600),
    )
    .expect("mode was changed");
    symlink("below/small", one.path("folder/link")).expect("the link is created");
    fs::hard_link(one.path("folder/below/small"), one.path("second")).expect("the link is created");
    fs::rename(one.path("folder/big"), one.path("moved")).expect("the file is renamed");
    one.push();
    assert!(world.get("moved") == big);
    assert_eq!(world.get("second"), b"small");
    assert!(eventually(
        || tree(&two.env.mount_point()) == tree(&one.env.mount_point())
    ));
    assert_eq!(
        fs::metadata(two.path("second"))
            .expect("the file exists")
            .nlink(),
        2
    );
    assert!(two.read("moved") == big);
    world.shut_down(vec![one, two]);
}

#[test]
fn changing_one_byte_of_a_large_file_transfers_little() {
    let Some(world) = World::new() else { return };
    let big = world.random_bytes(256 * MIB);
    world
        .server()
        .client()
        .ok("PUT", "/dav/home/big", &[], &big);
    let device = world.device();
    assert_eq!(
        fs::metadata(device.path("big"))
            .expect("the file exists")
            .len(),
        big.len() as u64
    );
    let before = (
        world.proxy.bytes_to_devices(),
        world.proxy.bytes_to_server(),
    );
    let file = OpenOptions::new()
        .write(true)
        .open(device.path("big"))
        .expect("the file opens");
    file.write_all_at(b"!", 100 * MIB as u64)
        .expect("the data is written");
    drop(file);
    device.push();
    let transferred = (
        world.proxy.bytes_to_devices() - before.0,
        world.proxy.bytes_to_server() - before.1,
    );
    assert!(
        transferred.0.max(transferred.1) < 3 * MIB as u64,
        "{transferred:?} bytes down and up for a one-byte change"
    );
    let mut expected = big;
    expected[100 * MIB] = b'!';
    assert!(world.get("big") == expected);
    world.shut_down(vec![device]);
}

#[test]
fn offline_writes_are_pushed_later() {
    let Some(world) = World::new() else { return };
    world
        .server()
        .client()
        .ok("PUT", "/dav/home/old", &[], b"old");
    let mut device = world.device();
    assert_eq!(device.read("old"), b"old");
    world.disconnect();
    device.write("new", b"new");
    device.write("old", b"changed");
    fs::create_dir(device.path("folder")).expect("folder was created");
    fs::rename(device.path("new"), device.path("folder/new")).expect("the file is renamed");
    device.write("gone", b"gone");
    fs::remove_file(device.path("gone")).expect("the file is removed");
    let file = File::create(device.path("folder/durable")).expect("file was created");
    (&file).write_all(b"durable").expect("the data is written");
    file.sync_all().expect("the file is synced to disk");
    assert!(device.pending_changes() > 0);
    let expected = tree(&device.env.mount_point());
    // After the device is killed while offline, all files are still present and still pending.
    device.kill();
    device.mount(&world);
    assert_eq!(tree(&device.env.mount_point()), expected);
    assert!(device.pending_changes() > 0);
    world.reconnect();
    device.push();
    assert_eq!(world.get("folder/new"), b"new");
    assert_eq!(world.get("folder/durable"), b"durable");
    assert_eq!(world.get("old"), b"changed");
    world.shut_down(vec![device]);
}

#[test]
fn both_contents_survive_if_two_devices_write_one_file() {
    let Some(world) = World::new() else { return };
    world
        .server()
        .client()
        .ok("PUT", "/dav/home/letter.txt", &[], b"first");
    let one = world.device();
    let two = world.device();
    assert_eq!(
        (one.read("letter.txt"), two.read("letter.txt")),
        (b"first".to_vec(), b"first".to_vec())
    );
    world.disconnect();
    one.write("letter.txt", b"of the one");
    two.write("letter.txt", b"of the other");
    world.reconnect();
    one.push();
    two.push();
    assert!(eventually(
        || one.contents().len() == 2 && one.contents() == two.contents()
    ));
    let files = one.contents();
    assert!(
        files[0].0.starts_with("letter (conflict from ") && files[0].0.ends_with(").txt"),
        "{files:?}"
    );
    assert_eq!(files[1].0, "letter.txt");
    let mut bodies: Vec<&[u8]> = files.iter().map(|(_, body)| &body[..]).collect();
    bodies.sort_unstable();
    assert_eq!(bodies, [&b"of the one"[..], b"of the other"]);
    world.shut_down(vec![one, two]);
}

#[test]
fn a_push_finishes_despite_crashes_on_both_sides() {
    let Some(mut world) = World::new() else {
        return;
    };
    let mut device = world.device();
    let mut files = Vec::new();
    for round in 0..10 {
        let name = format!("file{round}");
        let body = world.random_bytes(24 * MIB);
        device.write(&name, &body);
        files.push((name, body));
        if round % 3 == 2 {
            device.kill();
            device.mount(&world);
        } else {
            world.crash_and_restart_server();
        }
    }
    device.push();
    for (name, body) in &files {
        assert!(world.get(name) == *body, "{name}");
    }
    let sent = world
        .server()
        .client()
        .ok("PROPFIND", "/dav/home/", &[("Depth", "1")], b"")
        .body;
    assert!(
        !String::from_utf8_lossy(&sent).contains("conflict"),
        "a conflict without another writer"
    );
    world.shut_down(vec![device]);
}

#[test]
fn a_push_resumes_after_each_of_ten_server_crashes() {
    let Some(mut world) = World::new() else {
        return;
    };
    let device = world.device();
    let bytes = larder_testkit::scaled(192).min(1024) as usize * MIB;
    let big = world.random_bytes(bytes);
    world.disconnect();
    device.write("big", &big);
    let before = world.proxy.bytes_to_server();
    world.reconnect();
    for crash in 1..=10 {
        world
            .proxy
            .pause_sending_at(Some(before + crash * bytes as u64 / 11));
        assert!(
            eventually(|| world.proxy.is_paused()),
            "crash {crash}: {}",
            device.push_status()
        );
        assert_eq!(device.pending_changes(), 1, "crash {crash} is not mid-push");
        world.crash_and_restart_server();
    }
    world.proxy.pause_sending_at(None);
    device.push();
    assert!(world.get("big") == big);
    world.shut_down(vec![device]);
}

#[test]
fn a_read_only_device_rejects_writes() {
    let Some(world) = World::new() else { return };
    world
        .server()
        .client()
        .ok("PUT", "/dav/home/file", &[], b"there");
    let device = world.device_with_role("viewer");
    assert_eq!(device.read("file"), b"there");
    let rejected = fs::write(device.path("file"), b"mine").expect_err("the mount is read-only");
    assert_eq!(rejected.raw_os_error(), Some(libc::EROFS));
    world.shut_down(vec![device]);
}

#[test]
fn push_works_after_the_mount_was_killed() {
    let Some(world) = World::new() else { return };
    let mut device = world.device();
    world.disconnect();
    let file = File::create(device.path("file")).expect("file was created");
    (&file).write_all(b"waits").expect("the data is written");
    file.sync_all().expect("the file is synced");
    device.kill();
    drop(file);
    let mount = device.env.mount_point().display().to_string();
    let push = || {
        let pushed = device.env.run(&["push", &mount], 60).ok();
        assert!(!pushed.stderr.contains("shutting down"), "{pushed}");
        pushed.stdout
    };
    let output = push();
    assert!(
        output.starts_with("Not sent") && output.contains(": "),
        "{output}"
    );
    world.reconnect();
    assert_eq!(push(), "All changes sent\n");
    assert_eq!(world.get("file"), b"waits");
    device.mount(&world);
    world.shut_down(vec![device]);
}

#[test]
fn push_times_out_and_reports_the_reason() {
    let Some(world) = World::new() else { return };
    let device = world.device();
    world.disconnect();
    device.write("file", b"waits");
    let mount = device.env.mount_point().display().to_string();
    assert!(eventually(|| {
        let waited = device
            .env
            .run(&["push", &mount, "--wait", "--timeout", "1"], 30);
        waited.code() == 75 && waited.stderr.contains("cannot be reached")
    }));
    for (command, label) in [
        ("status", "Server"),
        ("limit", "Server"),
        ("doctor", "FAIL  connection"),
    ] {
        let reports_the_reason = || {
            let output = device.env.run(&[command], 30).stdout;
            output
                .lines()
                .any(|line| line.starts_with(label) && line.contains("cannot be reached"))
        };
        assert!(eventually(reports_the_reason), "{command}");
    }
    world.reconnect();
    device.push();
    assert_eq!(world.get("file"), b"waits");
    world.shut_down(vec![device]);
}

#[test]
fn nothing_is_sent_while_uploads_are_paused() {
    let Some(world) = World::new() else { return };
    let device = world.device();
    device.env.run(&["pause"], 30).ok();
    let before = world.proxy.bytes_to_server();
    let body = world.random_bytes(8 * MIB);
    device.write("file", &body);
    assert!(eventually(|| device.push_status()["error"]
        .as_str()
        .is_some_and(|reason| reason.contains("larder resume"))));
    let sent = world.proxy.bytes_to_server() - before;
    assert!(sent < 64 << 10, "{sent} bytes were sent");
    assert_eq!(device.pending_changes(), 1);
    device.env.run(&["resume"], 30).ok();
    device.push();
    assert!(world.get("file") == body);
    world.shut_down(vec![device]);
}

#[test]
fn rapidly_changing_folder_converges() {
    let Some(world) = World::new() else { return };
    let one = world.device();
    let two = world.device();
    fs::create_dir(one.path("busy")).expect("folder was created");
    // Mimic applications that lock a file by creating a lock file, then rename it over the
    // original.
    for round in 0..larder_testkit::scaled(500) {
        let lock = format!("busy/config{}.lock", round % 3);
        let config = format!("busy/config{}", round % 3);
        let lock_file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .open(one.path(&lock));
        let mut lock_file = lock_file.unwrap_or_else(|e| panic!("round {round}: {lock}: {e}"));
        if round % 5 != 0 {
            lock_file
                .write_all(format!("{round}").as_bytes())
                .expect("the data is written");
        }
        drop(lock_file);
        match round % 4 {
            0 => fs::remove_file(one.path(&lock)).expect("the file is removed"),
            _ => fs::rename(one.path(&lock), one.path(&config)).expect("the file is renamed"),
        }
    }
    let expected = tree(&one.env.mount_point());
    assert_eq!(expected.len(), 4, "{expected:?}");
    one.push();
    assert_eq!(
        tree(&one.env.mount_point()).keys().collect::<Vec<_>>(),
        expected.keys().collect::<Vec<_>>()
    );
    assert!(eventually(
        || tree(&two.env.mount_point()) == tree(&one.env.mount_point())
    ));
    let mount = one.env.mount_point().display().to_string();
    assert_eq!(
        one.env.json(&["push", &mount], 30)["rejected"],
        0,
        "a conflict without another writer"
    );
    world.shut_down(vec![one, two]);
}

#[test]
fn writes_to_an_open_file_survive_changes_by_others() {
    let Some(world) = World::new() else { return };
    for name in ["removed", "replaced", "changed"] {
        world
            .server()
            .client()
            .ok("PUT", &format!("/dav/home/{name}"), &[], b"before");
    }
    let one = world.device();
    let two = world.device();
    let open = |name: &str| {
        OpenOptions::new()
            .append(true)
            .open(one.path(name))
            .expect("the file opens")
    };
    let mut files = ["removed", "replaced", "changed"].map(open);
    files
        .iter_mut()
        .for_each(|file| file.write_all(b", and mine").expect("the data is written"));
    fs::remove_file(two.path("removed")).expect("the file is removed");
    two.write("new", b"another");
    fs::rename(two.path("new"), two.path("replaced")).expect("the file is renamed");
    two.write("changed", b"theirs");
    // Do not read through the mount or start a process here. Either would close a handle of these
    // files, and closing any handle commits the file's changes.
    assert!(eventually(
        || world.get("replaced") == b"another" && world.get("changed") == b"theirs"
    ));
    let is_replaced =
        || fs::metadata(one.path("replaced")).is_ok_and(|metadata| metadata.len() == 7);
    let is_received = eventually(|| !one.path("removed").exists() && is_replaced());
    assert!(
        is_received,
        "{:?}\n{}",
        tree(&one.env.mount_point()),
        one.env.log()
    );
    for file in files {
        file.sync_all().expect("the file is synced");
    }
    one.push();
    let contents = |device: &Device| {
        let texts = device
            .contents()
            .into_iter()
            .map(|(_, body)| String::from_utf8(body));
        let mut sorted: Vec<String> = texts.map(|text| text.expect("the text is UTF-8")).collect();
        sorted.sort();
        sorted
    };
    let expected = [
        "another",
        "before, and mine",
        "before, and mine",
        "before, and mine",
        "theirs",
    ];
    assert!(
        eventually(|| contents(&one) == expected && contents(&two) == expected),
        "{:?}",
        contents(&one)
    );
    world.shut_down(vec![one, two]);
}

#[test]
fn a_save_overtakes_a_large_upload() {
    let Some(world) = World::new() else { return };
    let device = world.device();
    let mount = device.env.mount_point().display().to_string();
    let limit = |rate| device.env.run(&["limit", &mount, "--up", rate], 60).ok();
    limit("256KiB/s");

    let video = world.random_bytes(32 * MIB);
    device.write("video.mp4", &video);
    assert!(eventually(|| world.proxy.bytes_to_server() > 200_000));
    device.write("letter", b"new");
    assert!(eventually(|| device.pending_changes() == 1));
    assert_eq!(world.get("letter"), b"new");
    assert!(world.proxy.bytes_to_server() < 8 * MIB as u64);

    limit("auto");
    device.push();
    assert!(world.get("video.mp4") == video);
    world.shut_down(vec![device]);
}
