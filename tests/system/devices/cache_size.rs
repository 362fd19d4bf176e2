//! Tests that a mount of a server's project stays within its size limit: the least recently used data is
//! evicted, unsent changes stay, and reads continue undisturbed.

#![cfg(target_os = "linux")]

use crate::support::remote::{IMPATIENT, MIB, World, names};
use crate::support::soon;
use crate::support::world::push;
use larder_testkit::load::is_busy;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

/// Cache size of these devices.
const LIMIT: u64 = 64 * MIB;
/// Data that may be fetched during an eviction: an eighth of the limit, and what eight running requests
/// bring.
const MEANWHILE: u64 = LIMIT / 8 + 8 * MIB;
/// The same on a busy machine. Data that was fetched waits for an eviction, but for 2 s at most.
const MEANWHILE_IF_BUSY: u64 = 2 * LIMIT;
/// Further disk space: the reserve of the log, 32 MiB, and the index.
const BESIDES: u64 = 32 * MIB + 8 * MIB;
const ARGUMENTS: [&str; 4] = ["--cache-size", "64MiB", "--cache-mib", "8"];

/// Returns the disk space that a folder takes, in bytes.
fn taken(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().map_while(Result::ok);
    let one = |path: &Path| match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => taken(path),
        // A file that is deleted during the count takes no space.
        found => found.map_or(0, |found| found.blocks() * 512),
    };
    entries.map(|entry| one(&entry.path())).sum()
}

fn state(world: &World, name: &str) -> String {
    let shown = world.device.json(&["status", &world.file(name).display().to_string()], 30);
    shown["state"].as_str().expect("there is a state").to_owned()
}

/// Uploads files of 20 MiB to the server.
fn put_files(world: &World, count: u64) -> Vec<(String, Vec<u8>)> {
    let files = (0..count).map(|i| (format!("{i:02}"), world.random_bytes(20 * MIB)));
    files.inspect(|(name, body)| world.put(name, body)).collect()
}

#[test]
fn only_the_least_recently_used_files_are_evicted() {
    let Some(world) = World::with(&ARGUMENTS) else { return };
    let files = put_files(&world, 15);
    let device = world.mount();
    let is_within =
        |all: u64, log: u64, meanwhile: u64| log < LIMIT + meanwhile && all < LIMIT + meanwhile + BESIDES;
    let mut most = 0;
    let mut most_log = 0;
    let mut was_busy = false;
    for (name, body) in &files {
        let file = File::open(world.file(name)).expect("the file opens");
        let mut piece = vec![0; 2 * MIB as usize];
        for (i, expected) in body.chunks(piece.len()).enumerate() {
            file.read_exact_at(&mut piece, i as u64 * 2 * MIB).expect("the data is read");
            assert!(piece == expected, "{name}");
            most = most.max(taken(&world.device.data()));
            most_log = most_log.max(taken(&world.device.data().join("segments")));
            // At once, because the machine may be idle by the end.
            was_busy = was_busy || (!is_within(most, most_log, MEANWHILE) && is_busy());
        }
    }
    println!("at most {most} bytes, {most_log} of them in the log");
    let meanwhile = if was_busy { MEANWHILE_IF_BUSY } else { MEANWHILE };
    assert!(is_within(most, most_log, meanwhile), "{most} bytes, {most_log} of them in the log");
    assert!(soon(|| taken(&world.device.data().join("segments")) <= LIMIT));
    for (name, expected) in [("00", "Online-only"), ("14", "Available on this device")] {
        assert_eq!(state(&world, name), expected, "{name}");
    }
    let before = world.proxy.moved();
    let last = File::open(world.file("14")).expect("the file opens");
    rustix::fs::fadvise(&last, 0, None, rustix::fs::Advice::DontNeed).expect("the hint was accepted");
    assert!(world.read("14").expect("the file is read") == files[14].1);
    let again = world.proxy.moved() - before;
    assert!(again < MIB / 16, "{again} bytes fetched for cached files");
    assert!(
        world.read("00").expect("the file is read") == files[0].1,
        "the evicted file is not fetched again"
    );
    world.end(device);
}

#[test]
fn unsent_changes_are_never_evicted() {
    let Some(world) = World::with(&[&ARGUMENTS[..], &IMPATIENT].concat()) else { return };
    let files = put_files(&world, 3);
    let device = world.mount();
    assert_eq!(names(&world.device.mount()).len(), 3);
    for (name, body) in &files[..2] {
        assert!(world.read_at_last(name) == *body);
    }
    world.proxy.redirect(None);
    let written: Vec<_> = (0..5).map(|i| (format!("new {i}"), world.random_bytes(20 * MIB))).collect();
    for (name, body) in &written {
        fs::write(world.file(name), body).expect("the file is written");
    }
    assert!(soon(|| state(&world, "00") == "Online-only"), "the file was not evicted");
    let _ = world.read("02");
    for (name, _) in &written {
        assert_eq!(state(&world, name), "Available on this device", "{name}");
    }
    world.proxy.redirect(Some(world.server().address()));
    push(&world.device);
    let mut client = world.server().client();
    for (name, body) in &written {
        let path = format!("/dav/home/{}", name.replace(' ', "%20"));
        assert!(client.ok("GET", &path, &[], b"").body == *body, "{name}");
    }
    assert!(soon(|| taken(&world.device.data().join("segments")) <= LIMIT), "sent changes are not evicted");
    world.end(device);
}

#[test]
fn an_open_file_stays_readable_during_eviction() {
    let Some(world) = World::with(&ARGUMENTS) else { return };
    let big = world.random_bytes(100 * MIB);
    world.put("big", &big);
    let files = put_files(&world, 5);
    let device = world.mount();
    let open = File::open(world.file("big")).expect("the file opens");
    let others: Vec<_> = files.iter().map(|(name, body)| (world.file(name), body)).collect();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for (file, body) in others.iter().chain(&others) {
                assert!(fs::read(file).expect("the file is read") == **body, "{}", file.display());
            }
        });
        // Alternate between both ends of the file, so that evicted data is needed again.
        let mut piece = vec![0; MIB as usize];
        for step in 0..200 {
            let at = if step % 2 == 0 { step / 2 } else { 99 - step / 2 } * MIB;
            rustix::fs::fadvise(&open, 0, None, rustix::fs::Advice::DontNeed).expect("the hint was accepted");
            open.read_exact_at(&mut piece, at).expect("the data is read");
            assert!(piece == big[at as usize..(at + MIB) as usize], "{at}");
        }
    });
    assert!(soon(|| taken(&world.device.data().join("segments")) <= LIMIT));
    world.end(device);
}
