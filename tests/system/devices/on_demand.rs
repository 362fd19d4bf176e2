//! Tests a mount of a server's project: all names appear at once, and content is fetched only when a program
//! reads it. Server and device are two processes, with a proxy between them that counts, cuts and corrupts
//! the traffic.

#![cfg(target_os = "linux")]

mod replaced;
pub mod toolchain;

use crate::support::process::signal;
use crate::support::remote::{MIB, World, errno, names};
use crate::support::soon;
use larder_testkit::load::assert_within;
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

#[test]
fn all_files_are_listed_and_only_what_is_read_is_fetched() {
    let Some(world) = World::new() else { return };
    let big = world.random_bytes(64 * MIB);
    world.put("big", &big);
    world.send("MKCOL", "folder", &[]);
    (0..50).for_each(|i| world.put(&format!("folder/{i:02}"), format!("file {i}").as_bytes()));
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["big", "folder"]);
    assert_eq!(names(&world.file("folder")).len(), 50);
    assert_eq!(fs::metadata(world.file("big")).expect("the file exists").len(), 64 * MIB);
    let listed = world.proxy.moved();
    assert!(listed < MIB, "{listed} bytes for a listing");

    let mut part = vec![0; MIB as usize];
    let file = File::open(world.file("big")).expect("the file opens");
    file.read_exact_at(&mut part, 32 * MIB).expect("the data is read");
    assert!(part == big[32 * MIB as usize..33 * MIB as usize]);
    let moved = world.proxy.moved() - listed;
    assert!(moved < 4 * MIB, "{moved} bytes for one MiB");

    let state = || world.device.json(&["status", &world.file("big").display().to_string()], 30);
    let here = state()["here_bytes"].as_u64().expect("there is a number");
    assert!((MIB..4 * MIB).contains(&here) && state()["state"] == "Partly on this device", "{}", state());

    assert!(world.read("big").expect("the file is read") == big);
    assert_eq!(state()["state"], "Available on this device");
    let before = world.proxy.moved();
    assert!(before < 72 * MIB, "{before} bytes for 64 MiB");
    // Drop the kernel's pages, so that the data is read again from the device's store.
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).expect("the hint was accepted");
    assert!(world.read("big").expect("the file is read") == big);
    assert_eq!(world.read("folder/07").expect("the file is read"), b"file 7");
    let again = world.proxy.moved() - before;
    assert!(again < 64 << 10, "{again} bytes fetched for cached files");
    world.end(device);
}

#[test]
fn the_start_of_a_100_gb_file_costs_about_a_mebibyte() {
    let Some(world) = World::in_own_network() else { return };
    // The file repeats the same 25 MiB, but each page of its manifest starts with another chunk.
    let begin = world.random_bytes(25 * MIB);
    let path = world.home.mount().join("huge");
    fs::write(&path, &begin).expect("the file is written");
    let huge = File::options().read(true).write(true).open(&path).expect("the file opens");
    let mut size = begin.len() as u64;
    while size < 100_000_000_000 {
        let mut from = 0;
        let mut to = size;
        while from < size {
            let left = (size - from) as usize;
            let copied = rustix::fs::copy_file_range(&huge, Some(&mut from), &huge, Some(&mut to), left);
            assert!(copied.expect("the range is copied") > 0);
        }
        size *= 2;
    }
    huge.sync_all().expect("the file is published");
    drop(huge);

    let device = world.mount();
    assert_eq!(fs::metadata(world.file("huge")).expect("the file exists").len(), size);
    let before = world.settled();
    let head = |path| -> Vec<u8> {
        let mut head = vec![0; MIB as usize];
        File::open(path).expect("the file opens").read_exact(&mut head).expect("the data is read");
        head
    };
    assert!(head(world.file("huge")) == begin[..MIB as usize]);
    let moved = world.settled() - before;
    // The manifest pages of the file are already about this long.
    assert!(moved < 4 * MIB, "{moved} bytes for one MiB of {size}");
    let mut last = vec![0; 1000];
    File::open(world.file("huge"))
        .expect("the file opens")
        .read_exact_at(&mut last, size - 1000)
        .expect("the data is read");
    assert!(last == begin[begin.len() - 1000..]);
    let moved = world.settled() - before;
    assert!(moved < 6 * MIB, "{moved} bytes for that and the end");
    let state = world.device.json(&["status", &world.file("huge").display().to_string()], 30);
    let here = state["here_bytes"].as_u64().expect("there is a number");
    assert!((MIB..size / 2).contains(&here), "{state}");
    world.end(device);
}

#[test]
fn files_at_the_server_can_be_joined_into_a_new_one() {
    let Some(world) = World::new() else { return };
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
    // At once, so perhaps before the server knows the file.
    assert!(world.read("joined").expect("the file is read") == parts.concat());
    world.end(device);
}

#[test]
fn changes_on_the_server_appear_on_the_device() {
    let Some(world) = World::new() else { return };
    world.put("changes", b"old content");
    world.put("goes", b"x");
    world.put("moves", b"moved");
    let device = world.mount();
    assert_eq!(world.read("changes").expect("the file is read"), b"old content");
    assert_eq!(errno(fs::metadata(world.file("comes"))), Some(Errno::NOENT.raw_os_error()));
    world.put("comes", b"new");
    world.put("changes", b"new content, longer");
    world.send("DELETE", "goes", &[]);
    let to = format!("http://{}/dav/home/there", world.server().address());
    world.send("MOVE", "moves", &[("Destination", &to)]);
    assert!(soon(|| names(&world.device.mount()) == ["changes", "comes", "there"]));
    assert!(soon(|| world.read("changes").is_ok_and(|bytes| bytes == b"new content, longer")));
    assert_eq!(world.read("comes").expect("the file is read"), b"new");
    assert_eq!(world.read("there").expect("the file is read"), b"moved");
    world.end(device);
}

#[test]
fn a_read_resumes_when_the_server_returns() {
    let Some(mut world) = World::new() else { return };
    let big = world.random_bytes(96 * MIB);
    world.put("big", &big);
    let device = world.mount();
    let mut file = File::open(world.file("big")).expect("the file opens");
    let mut bytes = vec![0; 16 * MIB as usize];
    file.read_exact(&mut bytes).expect("the data is read");
    for _ in 0..3 {
        world.server_dies();
        let mut more = vec![0; 16 * MIB as usize];
        file.read_exact(&mut more).expect("the data is read");
        bytes.append(&mut more);
    }
    file.read_to_end(&mut bytes).expect("the data is read");
    assert!(bytes == big);
    // Each death may cost what is in transfer then, but never what was read before.
    assert!(world.proxy.moved() < 128 * MIB, "{} bytes for 96 MiB", world.proxy.moved());
    world.end(device);
}

#[test]
fn without_the_server_cached_files_work_and_others_fail() {
    let Some(world) = World::impatient() else { return };
    let here = world.random_bytes(3 * MIB);
    let elsewhere = world.random_bytes(3 * MIB);
    world.put("here", &here);
    world.put("elsewhere", &elsewhere);
    let device = world.mount();
    assert_eq!(names(&world.device.mount()).len(), 2);
    assert!(world.read_at_last("here") == here);
    world.proxy.redirect(None);
    device.stop();
    // The device also starts while the server is offline.
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["elsewhere", "here"]);
    assert!(world.read("here").expect("the file is read") == here);
    let started = Instant::now();
    assert_eq!(errno(world.read("elsewhere")), Some(Errno::TIMEDOUT.raw_os_error()));
    assert_within(started.elapsed(), Duration::from_secs(20), "a read without the server");
    world.proxy.redirect(Some(world.server().address()));
    // While a server was silent, a read waits for it only briefly.
    let is_back = || world.read("elsewhere").is_ok_and(|bytes| bytes == elsewhere);
    assert!(soon(is_back), "the file cannot be read again");
    world.put("new", b"news");
    assert!(soon(|| world.read("new").is_ok_and(|bytes| bytes == b"news")), "the device did not reconnect");
    world.end(device);
}

#[test]
fn cached_metadata_answers_while_many_reads_wait() {
    let Some(world) = World::impatient() else { return };
    (0..100).for_each(|i| world.put(&format!("{i:02}"), &world.random_bytes(MIB / 4)));
    let device = world.mount();
    assert_eq!(names(&world.device.mount()).len(), 100);
    world.proxy.redirect(None);
    let readers: Vec<_> = (0..48)
        .map(|i| {
            let file = world.file(&format!("{i:02}"));
            std::thread::spawn(move || errno(fs::read(file)))
        })
        .collect();
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(2) {
        let asked = Instant::now();
        assert_eq!(names(&world.device.mount()).len(), 100);
        assert_eq!(fs::metadata(world.file("99")).expect("metadata is cached").len(), MIB / 4);
        rustix::fs::statvfs(world.device.mount()).expect("statvfs(2) answers");
        assert_within(asked.elapsed(), Duration::from_secs(1), "cached metadata");
    }
    for reader in readers {
        assert_eq!(reader.join().expect("no panic"), Some(Errno::TIMEDOUT.raw_os_error()));
    }
    world.proxy.redirect(Some(world.server().address()));
    world.end(device);
}

#[test]
fn a_silent_server_delays_reads_only_until_the_deadline() {
    let Some(world) = World::impatient() else { return };
    world.put("file", &world.random_bytes(4 * MIB));
    world.put("other", &world.random_bytes(4 * MIB));
    world.put("third", &world.random_bytes(4 * MIB));
    let device = world.mount();
    assert_eq!(names(&world.device.mount()).len(), 3);
    signal(world.server().id(), libc::SIGSTOP);
    let started = Instant::now();
    assert_eq!(errno(world.read("file")), Some(Errno::TIMEDOUT.raw_os_error()));
    assert_within(started.elapsed(), Duration::from_secs(15), "a read from a silent server");
    // Reads that wait for the server must not delay the shutdown.
    let waiting = ["other", "third"].map(|name| {
        let file = world.file(name);
        std::thread::spawn(move || fs::read(file).is_err())
    });
    assert!(world.device.json(&["status"], 30)["mounts"].is_array());
    let started = Instant::now();
    device.stop();
    assert_within(started.elapsed(), Duration::from_secs(12), "the end of the device");
    for reader in waiting {
        assert!(reader.join().expect("no panic"), "the read did not fail");
    }
    signal(world.server().id(), libc::SIGCONT);
    let device = world.mount();
    assert_eq!(world.read_at_last("file").len(), 4 << 20);
    world.end(device);
}

#[test]
fn a_silent_server_delays_programs_only_once() {
    let Some(world) = World::impatient() else { return };
    let names_of_all = ["0", "1", "2", "3"];
    names_of_all.iter().for_each(|name| world.put(name, &world.random_bytes(MIB)));
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), names_of_all);
    signal(world.server().id(), libc::SIGSTOP);
    let started = Instant::now();
    let readers = names_of_all.iter().cycle().take(16).map(|name| {
        let file = world.file(name);
        std::thread::spawn(move || errno(fs::read(file)))
    });
    for reader in readers.collect::<Vec<_>>() {
        assert_eq!(reader.join().expect("no panic"), Some(Errno::TIMEDOUT.raw_os_error()));
    }
    for name in names_of_all {
        assert_eq!(errno(world.read(name)), Some(Errno::TIMEDOUT.raw_os_error()));
    }
    // Less than twice the deadline.
    assert_within(started.elapsed(), Duration::from_secs(9), "twenty reads from a silent server");
    signal(world.server().id(), libc::SIGCONT);
    assert!(soon(|| names_of_all.iter().all(|name| world.read(name).is_ok())));
    world.end(device);
}

#[test]
fn wrong_bytes_are_never_read() {
    let Some(world) = World::new() else { return };
    let big = world.random_bytes(8 * MIB);
    world.put("big", &big);
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["big"]);
    world.proxy.corrupt_content(true);
    assert_eq!(errno(world.read("big")), Some(Errno::IO.raw_os_error()));
    world.proxy.corrupt_content(false);
    assert!(world.read("big").expect("the file is read") == big);
    assert!(world.device.log().contains("sent wrong content"), "{}", world.device.log());
    world.end(device);
}

#[test]
fn a_killed_device_keeps_its_cache() {
    let Some(world) = World::new() else { return };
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
    // Each kill may cost what is in transfer then. Without the cache, it would be 72 MiB.
    let moved = world.proxy.moved();
    assert!(moved < 48 * MIB, "{moved} bytes for 24 MiB");
    world.end(device);
}

#[test]
fn a_removed_device_reports_how_to_log_in_again() {
    let Some(world) = World::new() else { return };
    world.put("file", &world.random_bytes(MIB));
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["file"]);
    let devices = world.home.json(&["access", "list"], 30);
    let id = devices[0]["id"].as_str().expect("there is an id").to_owned();
    world.home.run(&["access", "remove", &id], 30).ok();
    assert_eq!(errno(world.read("file")), Some(Errno::ACCESS.raw_os_error()));
    world.put("other", b"news");
    assert!(soon(|| world.device.log().contains("larder login")), "{}", world.device.log());
    // After a new login, an existing mount uses the new token at once.
    world.device.log_in(world.proxy.address());
    assert!(soon(|| world.read("file").is_ok()), "{}", world.device.log());
    assert!(soon(|| world.read("other").is_ok_and(|bytes| bytes == b"news")));
    world.end(device);
}
