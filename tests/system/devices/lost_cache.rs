//! Tests a device whose cache is lost or whose disk is full: reads never return wrong bytes, no
//! call hangs, acknowledged but unsent changes survive, and the device recovers as soon as it can.

#![cfg(target_os = "linux")]

use crate::support;
use crate::support::disk::{GROWN_DISK_MIB, SmallDisk};
use crate::support::eventually;
use crate::support::remote::{MIB, RemoteWorld, names};
use crate::support::server::Server;
use crate::support::world::push;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

/// Contents by name.
type Files = BTreeMap<String, Vec<u8>>;

/// Uploads files to the server.
fn put_files(world: &RemoteWorld, prefix: &str, count: u64, bytes: u64) -> Files {
    let files = (0..count).map(|i| (format!("{prefix}{i:02}"), world.random_bytes(bytes)));
    files
        .inspect(|(name, body)| world.put(name, body))
        .collect()
}

#[track_caller]
fn assert_contents(world: &RemoteWorld, files: &Files) {
    for (name, body) in files {
        assert!(
            world.read(name).expect("the file is read") == *body,
            "{name} has the wrong content"
        );
    }
}

/// Reads all files. Each read must return the right content or an error.
#[track_caller]
fn assert_no_corrupt_reads(world: &RemoteWorld, files: &Files) {
    for (name, body) in files {
        match world.read(name) {
            Ok(bytes) => assert!(bytes == *body, "{name} has the wrong content"),
            Err(error) => println!("{name}: {error}"),
        }
    }
}

fn read_from_server(world: &RemoteWorld, name: &str) -> Vec<u8> {
    world
        .server()
        .client()
        .ok("GET", &format!("/dav/home/{name}"), &[], b"")
        .body
}

/// Writes a file with fsync.
fn write(world: &RemoteWorld, name: &str, body: &[u8]) -> std::io::Result<()> {
    let mut file = File::create(world.file(name))?;
    file.write_all(body)?;
    file.sync_all()
}

/// Deletes one part of a device's data, or all of it if `part` is empty.
fn delete_part(data: &Path, part: &str) {
    let remove = |path: &Path| {
        if path.is_dir() {
            fs::remove_dir_all(path).expect("the folder is removed")
        } else {
            fs::remove_file(path).expect("the file is removed")
        }
    };
    match part {
        "" => fs::read_dir(data)
            .expect("the folder is listed")
            .for_each(|entry| remove(&entry.expect("the entry is readable").path())),
        part => remove(&data.join(part)),
    }
}

/// The parts of a device's data; "" means all.
const PARTS: [&str; 4] = ["index", "segments", "superblock", ""];

/// Mounts again after a loss. An index without its segments is rejected, because the segments may
/// contain unsent changes. If the superblock is missing too, the segments are considered
/// permanently lost.
fn mount_after_loss(world: &RemoteWorld, lost: &str) -> Server {
    if lost == "segments" {
        let rejected = world
            .device
            .mount_home(world.proxy.address())
            .err()
            .expect("a mount without its segments is rejected");
        let log = world.device.log();
        assert!(
            log.contains("put the missing segments back") && log.contains("unsent local changes"),
            "{rejected}{log}"
        );
        delete_part(&world.device.data_dir(), "superblock");
    }
    world.mount()
}

/// Writes a file, and checks that it reaches the server.
fn assert_still_syncs(world: &RemoteWorld) {
    write(world, "after", b"after").expect("the file is written");
    push(&world.device);
    assert_eq!(read_from_server(world, "after"), b"after");
}

#[test]
fn cache_deleted_while_unmounted_is_refetched() {
    for part in PARTS {
        let Some(world) = RemoteWorld::new() else {
            return;
        };
        let mut files = put_files(&world, "there", 3, 3 * MIB);
        let device = world.mount();
        write(&world, "made", b"here").expect("the file is written");
        files.insert("made".into(), b"here".to_vec());
        assert_contents(&world, &files);
        push(&world.device);
        device.stop();
        delete_part(&world.device.data_dir(), part);
        let device = mount_after_loss(&world, part);
        assert_eq!(
            names(&world.device.mount_point()),
            files.keys().cloned().collect::<Vec<_>>(),
            "without {part:?}"
        );
        assert_contents(&world, &files);
        assert_still_syncs(&world);
        world.shut_down(device);
    }
}

#[test]
fn device_does_not_mount_until_its_segments_return() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let device = world.mount();
    // List the folder now, because a folder that was never listed cannot be used offline.
    assert!(names(&world.device.mount_point()).is_empty());
    world.proxy.redirect(None);
    let unsent: Files = (0..20)
        .map(|i| (format!("unsent{i:02}"), world.random_bytes(1000)))
        .collect();
    unsent
        .iter()
        .for_each(|(name, body)| write(&world, name, body).expect("the file is synced"));
    device.stop();
    // Simulate that the file system holding the segments is not mounted.
    let segments = world.device.data_dir().join("segments");
    let moved = world.device.path("away");
    fs::rename(&segments, &moved).expect("the file is moved");
    fs::create_dir(&segments).expect("the folder is created");
    world.proxy.redirect(Some(world.server().address()));
    assert!(
        world.device.mount_home(world.proxy.address()).is_err(),
        "the device mounted without its segments"
    );
    fs::remove_dir_all(&segments).expect("the folder is removed");
    fs::rename(&moved, &segments).expect("moved back");
    let device = world.mount();
    assert_contents(&world, &unsent);
    push(&world.device);
    unsent
        .iter()
        .for_each(|(name, body)| assert!(read_from_server(&world, name) == *body, "{name}"));
    world.shut_down(device);
}

#[test]
fn cache_deleted_while_mounted_serves_no_corrupt_data() {
    for part in PARTS {
        let Some(world) = RemoteWorld::new() else {
            return;
        };
        let mut files = put_files(&world, "there", 4, 3 * MIB);
        let device = world.mount();
        assert_contents(
            &world,
            &files
                .iter()
                .take(2)
                .map(|(n, b)| (n.clone(), b.clone()))
                .collect(),
        );
        write(&world, "made", b"here").expect("the file is written");
        files.insert("made".into(), b"here".to_vec());
        push(&world.device);
        delete_part(&world.device.data_dir(), part);
        assert_no_corrupt_reads(&world, &files);
        // If fsync succeeded, the data must survive a kill.
        world.proxy.redirect(None);
        let during = world.random_bytes(MIB);
        let written = write(&world, "during", &during);
        println!("without {part:?}: {written:?}");
        device.kill();
        world.device.assert_no_panic();
        world.proxy.redirect(Some(world.server().address()));
        let device = mount_after_loss(&world, part);
        assert_contents(&world, &files);
        if written.is_ok() {
            assert!(
                world.read("during").expect("the log is durable") == during,
                "without {part:?}"
            );
        }
        assert_still_syncs(&world);
        world.shut_down(device);
    }
}

#[test]
fn full_cache_disk_loses_nothing_and_recovers() {
    if let Some(why) = support::missing_requirement(true, &["mount", "umount"]) {
        return support::skip(&why);
    }
    if !support::is_root() {
        return support::skip("only root can mount a small disk");
    }
    // The cache size is larger than the disk.
    let cache = ["--cache-size", "1GiB", "--cache-mib", "8"];
    let Some(world) = RemoteWorld::with_mount_args(&cache) else {
        return;
    };
    let disk = SmallDisk::mount(world.device.data_dir());
    let files = put_files(&world, "there", 30, 8 * MIB);
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()).len(), files.len());
    // Files can be read even if there is no space to store them.
    assert_contents(&world, &files);
    // Changes made offline stay on the disk until they are sent, so they eventually fill it.
    world.proxy.redirect(None);
    let mut kept = Files::new();
    let full = (0..GROWN_DISK_MIB).find_map(|i| {
        let name = format!("mine{i:03}");
        let body = world.random_bytes(2 * MIB);
        let error = write(&world, &name, &body).err();
        if error.is_none() {
            kept.insert(name, body);
        }
        error
    });
    let full = full.expect("the disk never gets full");
    assert_eq!(
        full.raw_os_error(),
        Some(libc::ENOSPC),
        "{full}\n{}",
        world.device.log()
    );
    println!("{} files of 2 MiB fit", kept.len());
    assert!(!kept.is_empty(), "no new file fits");
    assert_contents(&world, &kept);
    device.kill();
    let device = world.mount();
    assert_contents(&world, &kept);
    world.proxy.redirect(Some(world.server().address()));
    assert_no_corrupt_reads(&world, &files);
    let arrived = |name: &String, body: &Vec<u8>| {
        let response = world
            .server()
            .client()
            .send("GET", &format!("/dav/home/{name}"), &[], b"");
        response.is_ok_and(|response| response.body == *body)
    };
    let all_arrived = || kept.iter().all(|(name, body)| arrived(name, body));
    assert!(eventually(all_arrived), "{}", world.device.log());
    // Sent data can be evicted, so there is free space again.
    assert!(
        eventually(|| write(&world, "after", &world.random_bytes(2 * MIB)).is_ok()),
        "{}",
        world.device.log()
    );
    disk.grow();
    let large = world.random_bytes(16 * MIB);
    assert!(
        eventually(|| write(&world, "large", &large).is_ok()),
        "{}",
        world.device.log()
    );
    let incomplete = format!("mine{:03}", kept.len());
    write(&world, &incomplete, b"whole").expect("the rejected file is written again");
    push(&world.device);
    assert!(read_from_server(&world, "large") == large);
    assert_contents(&world, &files);
    world.shut_down(device);
}

#[test]
fn rejected_file_reuses_the_space_of_deleted_files() {
    if let Some(why) = support::missing_requirement(true, &["mount", "umount"]) {
        return support::skip(&why);
    }
    if !support::is_root() {
        return support::skip("only root can mount a small disk");
    }
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let _disk = SmallDisk::mount(world.device.data_dir());
    let device = world.mount();
    assert!(names(&world.device.mount_point()).is_empty());
    // Nothing can be evicted before it is sent.
    world.proxy.redirect(None);
    let name = |i: u64| format!("mine{i:03}");
    let full = (0..GROWN_DISK_MIB)
        .find(|i| write(&world, &name(*i), &world.random_bytes(2 * MIB)).is_err());
    let full = full.expect("the disk never gets full");
    // The rejected file is incomplete, so it is written again once there is room.
    (0..full).for_each(|i| fs::remove_file(world.file(&name(i))).expect("the file is removed"));
    world.proxy.redirect(Some(world.server().address()));
    write(&world, &name(full), &world.random_bytes(2 * MIB)).expect("the file fits now");
    push(&world.device);
    assert!(
        read_from_server(&world, &name(full)) == world.read(&name(full)).expect("the file is read")
    );
    world.shut_down(device);
}

/// Writes a new file, and fills the device's disk before the accepted data has been stored.
fn write_on_full_disk(world: &RemoteWorld, name: &str, body: &[u8]) -> std::io::Result<()> {
    let mut file = File::create(world.file(name))?;
    file.sync_all()?;
    file.write_all(body)?;
    let mut ballast =
        File::create(world.device.data_dir().join("ballast")).expect("file was created");
    for block_size in [1 << 20, 4096, 1] {
        while ballast.write_all(&vec![7; block_size]).is_ok() {}
    }
    file.sync_all()
}

#[test]
fn every_command_reports_files_rejected_by_a_full_disk() {
    if let Some(why) = support::missing_requirement(true, &["mount", "umount", "getfattr"]) {
        return support::skip(&why);
    }
    if !support::is_root() {
        return support::skip("only root can mount a small disk");
    }
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let _disk = SmallDisk::mount(world.device.data_dir());
    let device = world.mount();
    write(&world, "before", b"stored").expect("the file is written");
    push(&world.device);
    let path = |name: &str| world.file(name).display().to_string();
    let state = |name: &str| {
        let arguments = ["--only-values", "-n", "user.larder.state", &path(name)];
        support::process::ok("getfattr", &arguments, 20).stdout
    };
    let mount = world.device.mount_point().display().to_string();
    let push_now = || {
        world
            .device
            .run(&["push", &mount, "--wait", "--timeout", "20"], 60)
    };
    let body = world.random_bytes(2 * MIB);
    let error = write_on_full_disk(&world, "large", &body).expect_err("the disk is full");
    assert_eq!(error.raw_os_error(), Some(libc::ENOSPC), "{error}");
    assert!(
        world.file("large").exists(),
        "the accepted part of the file is gone"
    );
    // Every command reports the file, and none claims that everything is sent.
    assert_eq!(state("large"), "not stored");
    let names_the_file = |text: &str| text.contains("/large") && text.contains("bytes free");
    let pushed = push_now();
    assert!(
        pushed.code() != 0 && names_the_file(&pushed.stderr),
        "{pushed}"
    );
    let status = world.device.json(&["status"], 30)["not_stored"].to_string();
    assert!(names_the_file(&status), "{status}");
    assert_eq!(
        world.device.json(&["status", &path("large")], 30)["state"],
        "Not stored"
    );
    let doctor = world.device.run(&["doctor"], 30);
    assert!(
        doctor.code() == 1 && names_the_file(&doctor.stdout),
        "{doctor}"
    );
    // Once there is space, the file is stored and sent automatically.
    fs::remove_file(world.device.data_dir().join("ballast")).expect("the file is removed");
    assert!(
        eventually(|| state("large") == "available"),
        "{}",
        world.device.log()
    );
    push(&world.device);
    assert!(read_from_server(&world, "large") == world.read("large").expect("the file is read"));
    assert!(world.device.json(&["status"], 30)["not_stored"].is_null());
    // Unmounting reports what is lost.
    write_on_full_disk(&world, "lost", &world.random_bytes(2 * MIB)).expect_err("the disk is full");
    let unmounted = world.device.run(&["umount", &mount], 60);
    assert!(
        unmounted.code() != 0 && unmounted.stderr.contains("/lost"),
        "{unmounted}"
    );
    device.kill();
    world.device.assert_no_panic();
}
