//! Tests the loss of a device's cache, and a full disk below it: reads never return wrong bytes, no call
//! hangs, acknowledged changes that are not sent yet survive, and everything continues once it can.

#![cfg(target_os = "linux")]

use crate::support;
use crate::support::disk::{LARGER_MIB, SmallDisk};
use crate::support::remote::{IMPATIENT, MIB, World, names};
use crate::support::server::Server;
use crate::support::soon;
use crate::support::world::push;
use larder_testkit::load::assert_within;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

/// Maximum time of a call on an idle machine. Reads wait for 5 s at most.
const ANSWERED: Duration = Duration::from_secs(20);

/// Contents by name.
type Files = BTreeMap<String, Vec<u8>>;

/// Uploads files to the server.
fn put_files(world: &World, prefix: &str, count: u64, bytes: u64) -> Files {
    let files = (0..count).map(|i| (format!("{prefix}{i:02}"), world.random_bytes(bytes)));
    files.inspect(|(name, body)| world.put(name, body)).collect()
}

#[track_caller]
fn all_right(world: &World, files: &Files) {
    for (name, body) in files {
        assert!(world.read_at_last(name) == *body, "{name} has other bytes");
    }
}

/// Reads all files. Each read must return the right content, or an error in time.
#[track_caller]
fn no_wrong_byte(world: &World, files: &Files) {
    for (name, body) in files {
        let begun = Instant::now();
        match world.read(name) {
            Ok(bytes) => assert!(bytes == *body, "{name} has other bytes"),
            Err(error) => println!("{name}: {error}"),
        }
        assert_within(begun.elapsed(), ANSWERED, name);
    }
}

fn at_server(world: &World, name: &str) -> Vec<u8> {
    world.server().client().ok("GET", &format!("/dav/home/{name}"), &[], b"").body
}

/// Writes a file with fsync.
fn write(world: &World, name: &str, body: &[u8]) -> std::io::Result<()> {
    let mut file = File::create(world.file(name))?;
    file.write_all(body)?;
    file.sync_all()
}

/// Deletes one part of a device's data, or all of it if `part` is empty.
fn lose(data: &Path, part: &str) {
    let lost = |path: &Path| {
        if path.is_dir() {
            fs::remove_dir_all(path).expect("the folder is removed")
        } else {
            fs::remove_file(path).expect("the file is removed")
        }
    };
    match part {
        "" => fs::read_dir(data)
            .expect("the folder is listed")
            .for_each(|entry| lost(&entry.expect("the entry is readable").path())),
        part => lost(&data.join(part)),
    }
}

/// The parts of a device's data; "" means all.
const PARTS: [&str; 4] = ["index", "segments", "superblock", ""];

/// Mounts again after a loss. An index without its segments is refused, because they may contain unsent
/// changes. If the superblock is missing, too, the segments count as lost for good.
fn mount_after(world: &World, lost: &str) -> Server {
    if lost == "segments" {
        let refused = world
            .device
            .mount_home(world.proxy.address())
            .err()
            .expect("a mount without its segments is refused");
        let log = world.device.log();
        assert!(log.contains("put the missing segments back") && log.contains("not sent"), "{refused}{log}");
        lose(&world.device.data(), "superblock");
    }
    world.mount()
}

/// Writes a file, and checks that it arrives at the server.
fn goes_on(world: &World) {
    write(world, "after", b"after").expect("the file is written");
    push(&world.device);
    assert_eq!(at_server(world, "after"), b"after");
}

#[test]
fn a_cache_deleted_while_unmounted_is_fetched_again() {
    for part in PARTS {
        let Some(world) = World::new() else { return };
        let mut files = put_files(&world, "there", 3, 3 * MIB);
        let device = world.mount();
        write(&world, "made", b"here").expect("the file is written");
        files.insert("made".into(), b"here".to_vec());
        all_right(&world, &files);
        push(&world.device);
        device.stop();
        lose(&world.device.data(), part);
        let device = mount_after(&world, part);
        assert_eq!(
            names(&world.device.mount()),
            files.keys().cloned().collect::<Vec<_>>(),
            "without {part:?}"
        );
        all_right(&world, &files);
        goes_on(&world);
        world.end(device);
    }
}

#[test]
fn a_device_without_its_segments_waits_for_them() {
    let Some(world) = World::new() else { return };
    let device = world.mount();
    // A folder that was never listed needs the server.
    assert!(names(&world.device.mount()).is_empty());
    world.proxy.redirect(None);
    let unsent: Files = (0..20).map(|i| (format!("unsent{i:02}"), world.random_bytes(1000))).collect();
    unsent.iter().for_each(|(name, body)| write(&world, name, body).expect("the file is synced"));
    device.stop();
    // As if the file system of the segments were not mounted.
    let there = world.device.data().join("segments");
    let away = world.device.path("away");
    fs::rename(&there, &away).expect("the file is moved");
    fs::create_dir(&there).expect("the folder is created");
    world.proxy.redirect(Some(world.server().address()));
    assert!(
        world.device.mount_home(world.proxy.address()).is_err(),
        "the device mounted without its segments"
    );
    fs::remove_dir_all(&there).expect("the folder is removed");
    fs::rename(&away, &there).expect("moved back");
    let device = world.mount();
    all_right(&world, &unsent);
    push(&world.device);
    unsent.iter().for_each(|(name, body)| assert!(at_server(&world, name) == *body, "{name}"));
    world.end(device);
}

#[test]
fn a_cache_deleted_while_mounted_gives_no_wrong_byte() {
    for part in PARTS {
        let Some(world) = World::impatient() else { return };
        let mut files = put_files(&world, "there", 4, 3 * MIB);
        let device = world.mount();
        all_right(&world, &files.iter().take(2).map(|(n, b)| (n.clone(), b.clone())).collect());
        write(&world, "made", b"here").expect("the file is written");
        files.insert("made".into(), b"here".to_vec());
        push(&world.device);
        lose(&world.device.data(), part);
        no_wrong_byte(&world, &files);
        // What was acknowledged as durable must survive a kill; otherwise fsync must have failed.
        world.proxy.redirect(None);
        let begun = Instant::now();
        let during = world.random_bytes(MIB);
        let written = write(&world, "during", &during);
        println!("without {part:?}: {written:?}");
        assert_within(begun.elapsed(), ANSWERED, "a write");
        device.kill();
        world.device.assert_no_panic();
        world.proxy.redirect(Some(world.server().address()));
        let device = mount_after(&world, part);
        all_right(&world, &files);
        if written.is_ok() {
            assert!(world.read("during").expect("the log is durable") == during, "without {part:?}");
        }
        goes_on(&world);
        world.end(device);
    }
}

#[test]
fn a_full_cache_disk_loses_nothing_and_recovers() {
    if let Some(why) = support::lacking(true, &["mount", "umount"]) {
        return support::skip(&why);
    }
    if !support::is_root() {
        return support::skip("only root can mount a small disk");
    }
    // Larger than the disk.
    let cache = ["--cache-size", "1GiB", "--cache-mib", "8"];
    let Some(world) = World::with(&[&cache[..], &IMPATIENT].concat()) else { return };
    let disk = SmallDisk::mount(world.device.data());
    let files = put_files(&world, "there", 30, 8 * MIB);
    let device = world.mount();
    assert_eq!(names(&world.device.mount()).len(), files.len());
    // Files can be read even if there is no space to store them.
    all_right(&world, &files);
    // Offline changes stay until they are sent.
    world.proxy.redirect(None);
    let mut kept = Files::new();
    let full = (0..LARGER_MIB).find_map(|i| {
        let name = format!("mine{i:03}");
        let body = world.random_bytes(2 * MIB);
        let error = write(&world, &name, &body).err();
        if error.is_none() {
            kept.insert(name, body);
        }
        error
    });
    let full = full.expect("the disk never gets full");
    assert_eq!(full.raw_os_error(), Some(libc::ENOSPC), "{full}\n{}", world.device.log());
    println!("{} files of 2 MiB fit", kept.len());
    assert!(!kept.is_empty(), "no new file fits");
    all_right(&world, &kept);
    device.kill();
    let device = world.mount();
    all_right(&world, &kept);
    world.proxy.redirect(Some(world.server().address()));
    no_wrong_byte(&world, &files);
    let arrived = |name: &String, body: &Vec<u8>| {
        let answer = world.server().client().send("GET", &format!("/dav/home/{name}"), &[], b"");
        answer.is_ok_and(|answer| answer.body == *body)
    };
    let all_arrived = || kept.iter().all(|(name, body)| arrived(name, body));
    assert!(soon(all_arrived), "{}", world.device.log());
    // Sent data can be evicted, so there is free space again.
    assert!(soon(|| write(&world, "after", &world.random_bytes(2 * MIB)).is_ok()), "{}", world.device.log());
    disk.grow();
    let large = world.random_bytes(16 * MIB);
    assert!(soon(|| write(&world, "large", &large).is_ok()), "{}", world.device.log());
    push(&world.device);
    assert!(at_server(&world, "large") == large);
    all_right(&world, &files);
    world.end(device);
}

#[test]
fn a_file_that_did_not_fit_gets_the_space_of_deleted_ones() {
    if let Some(why) = support::lacking(true, &["mount", "umount"]) {
        return support::skip(&why);
    }
    if !support::is_root() {
        return support::skip("only root can mount a small disk");
    }
    let Some(world) = World::new() else { return };
    let _disk = SmallDisk::mount(world.device.data());
    let device = world.mount();
    assert!(names(&world.device.mount()).is_empty());
    // Nothing can be evicted before it is sent.
    world.proxy.redirect(None);
    let name = |i: u64| format!("mine{i:03}");
    let full = (0..LARGER_MIB).find(|i| write(&world, &name(*i), &world.random_bytes(2 * MIB)).is_err());
    let full = full.expect("the disk never gets full");
    (0..full).for_each(|i| fs::remove_file(world.file(&name(i))).expect("the file is removed"));
    world.proxy.redirect(Some(world.server().address()));
    push(&world.device);
    assert!(at_server(&world, &name(full)) == world.read(&name(full)).expect("the file is read"));
    world.end(device);
}

/// Writes a new file while the device's disk is full. The file is created before: if there were no space for
/// its name, no file could be stored or lost.
fn write_without_room(world: &World, name: &str, body: &[u8]) -> std::io::Result<()> {
    let mut file = File::create(world.file(name))?;
    file.sync_all()?;
    let mut ballast = File::create(world.device.data().join("ballast")).expect("file was created");
    for piece in [1 << 20, 4096, 1] {
        while ballast.write_all(&vec![7; piece]).is_ok() {}
    }
    file.write_all(body)?;
    file.sync_all()
}

#[test]
fn every_command_names_the_files_that_a_full_disk_refused() {
    if let Some(why) = support::lacking(true, &["mount", "umount", "getfattr"]) {
        return support::skip(&why);
    }
    if !support::is_root() {
        return support::skip("only root can mount a small disk");
    }
    let Some(world) = World::new() else { return };
    let _disk = SmallDisk::mount(world.device.data());
    let device = world.mount();
    write(&world, "before", b"stored").expect("the file is written");
    push(&world.device);
    let path = |name: &str| world.file(name).display().to_string();
    let state = |name: &str| {
        let asked = ["--only-values", "-n", "user.larder.state", &path(name)];
        support::process::ok("getfattr", &asked, 20).stdout
    };
    let mount = world.device.mount().display().to_string();
    let push_now = || world.device.run(&["admin", "push", &mount, "--wait", "--timeout", "20"], 60);
    let body = world.random_bytes(16 * MIB);
    let error = write_without_room(&world, "large", &body).expect_err("the disk is full");
    assert_eq!(error.raw_os_error(), Some(libc::ENOSPC), "{error}");
    assert!(world.file("large").exists(), "the accepted part of the file is gone");
    // Every command reports the file, and none claims that everything is sent.
    assert_eq!(state("large"), "not stored");
    let named = |text: &str| text.contains("/large") && text.contains("bytes free");
    let pushed = push_now();
    assert!(pushed.code() != 0 && named(&pushed.stderr), "{pushed}");
    let status = world.device.json(&["status"], 30)["not_stored"].to_string();
    assert!(named(&status), "{status}");
    assert_eq!(world.device.json(&["status", &path("large")], 30)["state"], "Not stored");
    let doctor = world.device.run(&["doctor"], 30);
    assert!(doctor.code() == 1 && named(&doctor.stdout), "{doctor}");
    // Once there is space, the file is stored and sent automatically.
    fs::remove_file(world.device.data().join("ballast")).expect("the file is removed");
    assert!(soon(|| state("large") == "available"), "{}", world.device.log());
    push(&world.device);
    assert!(at_server(&world, "large") == world.read("large").expect("the file is read"));
    assert!(world.device.json(&["status"], 30)["not_stored"].is_null());
    // Unmounting reports what is lost.
    write_without_room(&world, "lost", &world.random_bytes(16 * MIB)).expect_err("the disk is full");
    let ended = world.device.run(&["umount", &mount], 60);
    assert!(ended.code() != 0 && ended.stderr.contains("/lost"), "{ended}");
    device.kill();
    world.device.assert_no_panic();
}
