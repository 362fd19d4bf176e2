//! Tests that a mount of a server's project stays within its size limit: the least recently used
//! data is evicted, unsent changes stay, and reads continue undisturbed.

#![cfg(target_os = "linux")]

use crate::support::eventually;
use crate::support::remote::{MIB, RemoteWorld, names};
use crate::support::world::push;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

/// Cache size of these devices.
const LIMIT: u64 = 64 * MIB;
/// Allowance for data fetched during an eviction: an eighth of the limit, plus eight in-flight
/// requests.
const SLACK: u64 = LIMIT / 8 + 8 * MIB;
/// Additional disk space: the log's 32 MiB reserve, and the index.
const OVERHEAD: u64 = 32 * MIB + 8 * MIB;
/// Disk space that does not count toward the limit: the active segment's 256 KiB of padding or
/// preallocated blocks, and the last partial block of each segment.
const PADDING: u64 = MIB / 2;
const ARGUMENTS: [&str; 4] = ["--cache-size", "64MiB", "--cache-mib", "8"];

/// Returns the disk space that a folder takes, in bytes.
pub fn disk_usage(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder)
        .into_iter()
        .flatten()
        .map_while(Result::ok);
    let entry_usage = |path: &Path| match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => disk_usage(path),
        // A file that is deleted during the count takes no space.
        metadata => metadata.map_or(0, |metadata| metadata.blocks() * 512),
    };
    entries.map(|entry| entry_usage(&entry.path())).sum()
}

fn log_is_within_limit(world: &RemoteWorld) -> bool {
    disk_usage(&world.device.data_dir().join("segments")) <= LIMIT + PADDING
}

fn state(world: &RemoteWorld, name: &str) -> String {
    let status = world
        .device
        .json(&["status", &world.file(name).display().to_string()], 30);
    status["state"]
        .as_str()
        .expect("the status has a state")
        .to_owned()
}

/// Uploads files of 20 MiB to the server.
fn put_files(world: &RemoteWorld, count: u64) -> Vec<(String, Vec<u8>)> {
    let files = (0..count).map(|i| (format!("{i:02}"), world.random_bytes(20 * MIB)));
    files
        .inspect(|(name, body)| world.put(name, body))
        .collect()
}

#[test]
fn only_the_least_recently_used_files_are_evicted() {
    let Some(world) = RemoteWorld::with_clock(&ARGUMENTS) else {
        return;
    };
    let files = put_files(&world, 15);
    let device = world.mount();
    let mut peak = 0;
    let mut peak_log = 0;
    // Fetched data waits at most 2 s for an eviction, which a busy machine can exceed.
    world.clock().slow_motion(|| {
        for (name, body) in &files {
            let file = File::open(world.file(name)).expect("the file opens");
            let mut buffer = vec![0; 2 * MIB as usize];
            for (i, expected) in body.chunks(buffer.len()).enumerate() {
                file.read_exact_at(&mut buffer, i as u64 * 2 * MIB)
                    .expect("the data is read");
                assert!(buffer == expected, "{name}");
                peak = peak.max(disk_usage(&world.device.data_dir()));
                peak_log = peak_log.max(disk_usage(&world.device.data_dir().join("segments")));
            }
        }
    });
    assert!(
        peak_log < LIMIT + SLACK && peak < LIMIT + SLACK + OVERHEAD,
        "{peak} bytes, {peak_log} of them in the log"
    );

    assert!(eventually(|| log_is_within_limit(&world)));
    world.wait_until_idle();
    for (name, expected) in [("00", "Online-only"), ("14", "Available on this device")] {
        assert_eq!(state(&world, name), expected, "{name}");
    }
    let before = world.proxy.bytes_to_devices();
    let last = File::open(world.file("14")).expect("the file opens");
    rustix::fs::fadvise(&last, 0, None, rustix::fs::Advice::DontNeed)
        .expect("the hint was accepted");
    assert!(world.read("14").expect("the file is read") == files[14].1);
    let refetched = world.proxy.bytes_to_devices() - before;
    assert!(
        refetched < MIB / 16,
        "{refetched} bytes fetched for cached files"
    );
    assert!(
        world.read("00").expect("the file is read") == files[0].1,
        "the evicted file is not fetched again"
    );
    world.shut_down(device);
}

#[test]
fn pinned_files_do_not_count_toward_the_limit() {
    let Some(world) = RemoteWorld::with_mount_args(&ARGUMENTS) else {
        return;
    };
    world.put("pinned", &world.random_bytes(80 * MIB));
    put_files(&world, 2);
    let device = world.mount();
    let pinned = world.file("pinned").display().to_string();
    world.device.run(&["pin", &pinned], 60).ok();
    for name in ["00", "pinned", "01"] {
        world.read(name).expect("the file is read");
    }

    world.wait_until_idle();
    for name in ["00", "01"] {
        assert_eq!(state(&world, name), "Available on this device", "{name}");
    }
    world.device.run(&["unpin", &pinned], 60).ok();
    assert!(eventually(|| log_is_within_limit(&world)));
    world.shut_down(device);
}

#[test]
fn unsent_changes_are_never_evicted() {
    let Some(world) = RemoteWorld::with_clock(&ARGUMENTS) else {
        return;
    };
    let files = put_files(&world, 3);
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()).len(), 3);
    for (name, body) in &files[..2] {
        assert!(world.read(name).expect("the file is read") == *body);
    }
    world.proxy.redirect(None);
    let written: Vec<_> = (0..5)
        .map(|i| (format!("new {i}"), world.random_bytes(20 * MIB)))
        .collect();
    for (name, body) in &written {
        fs::write(world.file(name), body).expect("the file is written");
    }
    assert!(
        eventually(|| state(&world, "00") == "Online-only"),
        "the file was not evicted"
    );
    world.assert_read_times_out("02");
    for (name, body) in &written {
        assert_eq!(state(&world, name), "Not on the server yet", "{name}");
        assert!(world.read(name).expect("the file is read") == *body);
    }
    world.proxy.redirect(Some(world.server().address()));
    push(&world.device);
    let mut client = world.server().client();
    for (name, body) in &written {
        let path = format!("/dav/home/{}", name.replace(' ', "%20"));
        assert!(client.ok("GET", &path, &[], b"").body == *body, "{name}");
    }
    assert!(
        eventually(|| log_is_within_limit(&world)),
        "sent changes are not evicted"
    );
    world.shut_down(device);
}

#[test]
fn an_open_file_stays_readable_during_eviction() {
    let Some(world) = RemoteWorld::with_mount_args(&ARGUMENTS) else {
        return;
    };
    let big = world.random_bytes(100 * MIB);
    world.put("big", &big);
    let files = put_files(&world, 5);
    let device = world.mount();
    let open_file = File::open(world.file("big")).expect("the file opens");
    let others: Vec<_> = files
        .iter()
        .map(|(name, body)| (world.file(name), body))
        .collect();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for (file, body) in others.iter().chain(&others) {
                assert!(
                    fs::read(file).expect("the file is read") == **body,
                    "{}",
                    file.display()
                );
            }
        });
        // Alternate between both ends of the file, so that evicted data is needed again.
        let mut buffer = vec![0; MIB as usize];
        for step in 0..200 {
            let offset = if step % 2 == 0 {
                step / 2
            } else {
                99 - step / 2
            } * MIB;
            rustix::fs::fadvise(&open_file, 0, None, rustix::fs::Advice::DontNeed)
                .expect("the hint was accepted");
            open_file
                .read_exact_at(&mut buffer, offset)
                .expect("the data is read");
            assert!(
                buffer == big[offset as usize..(offset + MIB) as usize],
                "{offset}"
            );
        }
    });
    assert!(eventually(|| log_is_within_limit(&world)));
    world.shut_down(device);
}
