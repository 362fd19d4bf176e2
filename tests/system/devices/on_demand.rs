//! Tests a mount of a server's project: all names appear at once, and content is fetched only when
//! a program reads it. Server and device are two processes, with a proxy between them that counts,
//! cuts and corrupts the traffic.

#![cfg(target_os = "linux")]

mod copies;
mod replaced;
pub mod toolchain;

use crate::support::eventually;
use crate::support::process::{freeze, signal, spawn_blocked};
use crate::support::remote::{ENDLESS_READ_DEADLINE, MIB, RemoteWorld, errno, names};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::thread::JoinHandle;

#[test]
fn lists_all_files_but_fetches_only_what_is_read() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let big = world.random_bytes(64 * MIB);
    world.put("big", &big);
    world.send("MKCOL", "folder", &[]);
    (0..50).for_each(|i| world.put(&format!("folder/{i:02}"), format!("file {i}").as_bytes()));
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()), ["big", "folder"]);
    assert_eq!(names(&world.file("folder")).len(), 50);
    assert_eq!(
        fs::metadata(world.file("big"))
            .expect("the file exists")
            .len(),
        64 * MIB
    );
    let listing_bytes = world.proxy.bytes_to_devices();
    assert!(listing_bytes < MIB, "{listing_bytes} bytes for a listing");

    let mut part = vec![0; MIB as usize];
    let file = File::open(world.file("big")).expect("the file opens");
    file.read_exact_at(&mut part, 32 * MIB)
        .expect("the data is read");
    assert!(part == big[32 * MIB as usize..33 * MIB as usize]);
    let transferred = world.proxy.bytes_to_devices() - listing_bytes;
    assert!(transferred < 4 * MIB, "{transferred} bytes for one MiB");

    let state = || {
        world
            .device
            .json(&["status", &world.file("big").display().to_string()], 30)
    };
    let cached_bytes = state()["local_bytes"]
        .as_u64()
        .expect("the value is a number");
    assert!(
        (MIB..4 * MIB).contains(&cached_bytes) && state()["state"] == "Partly on this device",
        "{}",
        state()
    );

    assert!(world.read("big").expect("the file is read") == big);
    assert_eq!(state()["state"], "Available on this device");
    let before = world.proxy.bytes_to_devices();
    assert!(before < 72 * MIB, "{before} bytes for 64 MiB");
    // Drop the kernel's pages, so that the data is read again from the device's store.
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)
        .expect("the hint was accepted");
    assert!(world.read("big").expect("the file is read") == big);
    assert_eq!(
        world.read("folder/07").expect("the file is read"),
        b"file 7"
    );
    let refetched = world.proxy.bytes_to_devices() - before;
    assert!(
        refetched < 64 << 10,
        "{refetched} bytes fetched for cached files"
    );
    world.shut_down(device);
}

#[test]
fn a_tree_of_small_files_takes_far_fewer_requests_than_files() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let paths: Vec<String> = (0..400)
        .map(|number| format!("{}/{number:03}", number / 50))
        .collect();
    (0..8).for_each(|folder| world.send("MKCOL", &folder.to_string(), &[]));
    paths
        .iter()
        .for_each(|path| world.put(path, path.as_bytes()));
    let device = world.mount();
    assert!(paths.iter().all(|path| world.file(path).exists()));
    let before = world.proxy.requests();
    for path in &paths {
        assert_eq!(world.read(path).expect("the file is read"), path.as_bytes());
    }
    let requests = world.proxy.requests() - before;
    assert!(requests <= 100, "{requests} requests for 400 files");
    world.shut_down(device);
}

#[test]
fn reading_the_start_of_a_100_gb_file_fetches_little() {
    let Some(world) = RemoteWorld::in_own_network() else {
        return;
    };
    // The file repeats the same 25 MiB, but each page of its manifest starts with a different
    // chunk.
    let prefix = world.random_bytes(25 * MIB);
    let path = world.server_env.project_root().join("huge");
    fs::write(&path, &prefix).expect("the file is written");
    let huge = File::options()
        .read(true)
        .write(true)
        .open(&path)
        .expect("the file opens");
    let mut size = prefix.len() as u64;
    while size < 100_000_000_000 {
        let mut from = 0;
        let mut to = size;
        while from < size {
            let remaining = (size - from) as usize;
            let copied = rustix::fs::copy_file_range(
                &huge,
                Some(&mut from),
                &huge,
                Some(&mut to),
                remaining,
            );
            assert!(copied.expect("the range is copied") > 0);
        }
        size *= 2;
    }
    huge.sync_all().expect("the file is published");
    drop(huge);

    let device = world.mount();
    assert_eq!(
        fs::metadata(world.file("huge"))
            .expect("the file exists")
            .len(),
        size
    );
    let before = world.wait_until_idle();
    let first_mib = |path| -> Vec<u8> {
        let mut first_mib = vec![0; MIB as usize];
        File::open(path)
            .expect("the file opens")
            .read_exact(&mut first_mib)
            .expect("the data is read");
        first_mib
    };
    assert!(first_mib(world.file("huge")) == prefix[..MIB as usize]);
    let transferred = world.wait_until_idle() - before;
    // The limit is about the size of the file's manifest pages alone.
    assert!(
        transferred < 4 * MIB,
        "{transferred} bytes for one MiB of {size}"
    );
    let mut last = vec![0; 1000];
    File::open(world.file("huge"))
        .expect("the file opens")
        .read_exact_at(&mut last, size - 1000)
        .expect("the data is read");
    assert!(last == prefix[prefix.len() - 1000..]);
    let transferred = world.wait_until_idle() - before;
    assert!(
        transferred < 6 * MIB,
        "{transferred} bytes for the start and the end"
    );
    let state = world
        .device
        .json(&["status", &world.file("huge").display().to_string()], 30);
    let cached_bytes = state["local_bytes"]
        .as_u64()
        .expect("the value is a number");
    assert!((MIB..size / 2).contains(&cached_bytes), "{state}");
    world.shut_down(device);
}

#[test]
fn remote_files_can_be_concatenated() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let parts = [300_000, 200_000].map(|len| world.random_bytes(len));
    world.put("one", &parts[0]);
    world.put("two", &parts[1]);
    let device = world.mount();
    let mut joined = File::create(world.file("joined")).expect("the file is created");
    for name in ["one", "two"] {
        let mut part = File::open(world.file(name)).expect("the file opens");
        // As cat(1) does, this uses copy_file_range(2).
        std::io::copy(&mut part, &mut joined).expect("the file is copied");
    }
    drop(joined);
    // Read immediately, possibly before the server knows about the file.
    assert!(world.read("joined").expect("the file is read") == parts.concat());
    world.shut_down(device);
}

#[test]
fn changes_on_the_server_appear_on_the_device() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.put("changes", b"old content");
    world.put("goes", b"x");
    world.put("moves", b"moved");
    let device = world.mount();
    assert_eq!(
        world.read("changes").expect("the file is read"),
        b"old content"
    );
    assert_eq!(
        errno(fs::metadata(world.file("comes"))),
        Some(Errno::NOENT.raw_os_error())
    );
    world.put("comes", b"new");
    world.put("changes", b"new content, longer");
    world.send("DELETE", "goes", &[]);
    let to = format!("http://{}/dav/home/there", world.server().address());
    world.send("MOVE", "moves", &[("Destination", &to)]);
    assert!(eventually(
        || names(&world.device.mount_point()) == ["changes", "comes", "there"]
    ));
    assert!(eventually(|| world
        .read("changes")
        .is_ok_and(|bytes| bytes == b"new content, longer")));
    assert_eq!(world.read("comes").expect("the file is read"), b"new");
    assert_eq!(world.read("there").expect("the file is read"), b"moved");
    world.shut_down(device);
}

#[test]
fn a_read_resumes_when_the_server_returns() {
    let Some(mut world) = RemoteWorld::new() else {
        return;
    };
    let big = world.random_bytes(96 * MIB);
    world.put("big", &big);
    let device = world.mount();
    let mut file = File::open(world.file("big")).expect("the file opens");
    let mut bytes = vec![0; 16 * MIB as usize];
    file.read_exact(&mut bytes).expect("the data is read");
    for _ in 0..3 {
        world.crash_and_restart_server();
        let mut more = vec![0; 16 * MIB as usize];
        file.read_exact(&mut more).expect("the data is read");
        bytes.append(&mut more);
    }
    file.read_to_end(&mut bytes).expect("the data is read");
    assert!(bytes == big);
    // Each crash may lose the data in flight, but never data that was already read.
    assert!(
        world.proxy.bytes_to_devices() < 128 * MIB,
        "{} bytes for 96 MiB",
        world.proxy.bytes_to_devices()
    );
    world.shut_down(device);
}

#[test]
fn offline_reads_succeed_only_for_cached_files() {
    let Some(world) = RemoteWorld::with_clock(&[]) else {
        return;
    };
    let cached = world.random_bytes(3 * MIB);
    let uncached = world.random_bytes(3 * MIB);
    world.put("here", &cached);
    world.put("elsewhere", &uncached);
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()).len(), 2);
    assert!(world.read("here").expect("the file is read") == cached);
    world.proxy.redirect(None);
    device.stop();
    // The device also starts while the server is offline.
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()), ["elsewhere", "here"]);
    assert!(world.read("here").expect("the file is read") == cached);
    world.assert_read_times_out("elsewhere");
    world.proxy.redirect(Some(world.server().address()));
    // After the server has been unresponsive, reads wait for it only briefly, so retry.
    let is_back = || world.read("elsewhere").is_ok_and(|bytes| bytes == uncached);
    assert!(eventually(is_back), "the file cannot be read again");
    world.put("new", b"news");
    assert!(
        eventually(|| world.read("new").is_ok_and(|bytes| bytes == b"news")),
        "the device did not reconnect"
    );
    world.shut_down(device);
}

/// Starts a read that has to wait for the server. The thread returns the read's errno.
fn spawn_read(world: &RemoteWorld, name: &str) -> JoinHandle<Option<i32>> {
    let path = world.file(name);
    spawn_blocked(move || errno(File::open(path).and_then(|mut file| file.read(&mut [0; 4096]))))
}

#[test]
fn cached_metadata_stays_responsive_while_reads_block() {
    let Some(world) = RemoteWorld::with_clock(&ENDLESS_READ_DEADLINE) else {
        return;
    };
    (0..100).for_each(|i| world.put(&format!("{i:02}"), &world.random_bytes(MIB / 4)));
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()).len(), 100);
    world.proxy.redirect(None);
    let readers: Vec<_> = (0..48)
        .map(|i| spawn_read(&world, &format!("{i:02}")))
        .collect();

    assert_eq!(names(&world.device.mount_point()).len(), 100);
    let metadata = fs::metadata(world.file("99")).expect("metadata is cached");
    assert_eq!(metadata.len(), MIB / 4);
    rustix::fs::statvfs(world.device.mount_point()).expect("statvfs(2) answers");
    assert!(
        !readers.iter().any(JoinHandle::is_finished),
        "a read did not block"
    );

    world.expire_deadlines_until(|| readers.iter().all(JoinHandle::is_finished));
    for reader in readers {
        assert_eq!(reader.join().expect("no panic"), Some(libc::ETIMEDOUT));
    }
    world.proxy.redirect(Some(world.server().address()));
    world.shut_down(device);
}

#[test]
fn unresponsive_server_delays_reads_only_until_the_deadline() {
    let Some(world) = RemoteWorld::with_clock(&[]) else {
        return;
    };
    world.put("file", &world.random_bytes(4 * MIB));
    world.put("other", &world.random_bytes(4 * MIB));
    world.put("third", &world.random_bytes(4 * MIB));
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()).len(), 3);
    freeze(world.server().id());
    world.assert_read_times_out("file");
    // Reads that wait for the server block neither commands nor the shutdown.
    let waiting = ["other", "third"].map(|name| {
        let file = world.file(name);
        std::thread::spawn(move || fs::read(file).is_err())
    });
    assert!(world.device.json(&["status"], 30)["mounts"].is_array());
    device.stop();
    for reader in waiting {
        assert!(reader.join().expect("no panic"), "the read did not fail");
    }
    signal(world.server().id(), libc::SIGCONT);
    let device = world.mount();
    assert_eq!(world.read("file").expect("the file is read").len(), 4 << 20);
    world.shut_down(device);
}

#[test]
fn unresponsive_server_delays_applications_only_once() {
    let Some(world) = RemoteWorld::with_clock(&ENDLESS_READ_DEADLINE) else {
        return;
    };
    let all_names = ["0", "1", "2", "3"];
    all_names
        .iter()
        .for_each(|name| world.put(name, &world.random_bytes(MIB)));
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()), all_names);
    freeze(world.server().id());
    let readers: Vec<_> = all_names
        .repeat(4)
        .into_iter()
        .map(|name| spawn_read(&world, name))
        .collect();
    world.expire_deadlines_until(|| readers.iter().any(JoinHandle::is_finished));

    // From here on, a read that waited for its own deadline would hang.
    for reader in readers {
        assert_eq!(reader.join().expect("no panic"), Some(libc::ETIMEDOUT));
    }
    for name in all_names {
        assert_eq!(errno(world.read(name)), Some(libc::ETIMEDOUT));
    }

    signal(world.server().id(), libc::SIGCONT);
    assert!(eventually(|| all_names
        .iter()
        .all(|name| world.read(name).is_ok())));
    world.shut_down(device);
}

#[test]
fn corrupt_data_is_never_returned() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let big = world.random_bytes(8 * MIB);
    world.put("big", &big);
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()), ["big"]);
    world.proxy.corrupt_content(true);
    assert_eq!(errno(world.read("big")), Some(Errno::IO.raw_os_error()));
    world.proxy.corrupt_content(false);
    assert!(world.read("big").expect("the file is read") == big);
    assert!(
        world.device.log().contains("sent wrong content"),
        "{}",
        world.device.log()
    );
    world.shut_down(device);
}

#[test]
fn a_killed_device_keeps_its_cache() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let big = world.random_bytes(24 * MIB);
    world.put("big", &big);
    for round in 0..3 {
        let device = world.mount();
        let mut file = File::open(world.file("big")).expect("the file opens");
        let mut bytes = vec![0; (8 * (round + 1) * MIB) as usize];
        file.read_exact(&mut bytes).expect("the data is read");
        assert!(bytes == big[..bytes.len()]);
        device.kill();
    }
    let device = world.mount();
    assert!(world.read("big").expect("the file is read") == big);
    // Each kill may lose the data in flight. Without the cache, the total would be 72 MiB.
    let transferred = world.proxy.bytes_to_devices();
    assert!(transferred < 48 * MIB, "{transferred} bytes for 24 MiB");
    world.shut_down(device);
}

#[test]
fn a_removed_device_reports_how_to_log_in_again() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.put("file", &world.random_bytes(MIB));
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()), ["file"]);
    let devices = world.server_env.json(&["access", "list"], 30);
    let id = devices[0]["id"]
        .as_str()
        .expect("there is an id")
        .to_owned();
    world.server_env.run(&["access", "remove", &id], 30).ok();
    assert_eq!(
        errno(world.read("file")),
        Some(Errno::ACCESS.raw_os_error())
    );
    world.put("other", b"news");
    assert!(
        eventually(|| world.device.log().contains("larder login")),
        "{}",
        world.device.log()
    );
    // After a new login, an existing mount uses the new token at once.
    world.device.log_in(world.proxy.address());
    assert!(
        eventually(|| world.read("file").is_ok()),
        "{}",
        world.device.log()
    );
    assert!(eventually(|| world
        .read("other")
        .is_ok_and(|bytes| bytes == b"news")));
    world.shut_down(device);
}
