//! Tests the main use case with real data: a server holds the Rust toolchain and a large file. A device in
//! another network shows everything at once, and fetches only what is read, requested or changed.

use crate::support::process::ok;
use crate::support::remote::{MIB, World, names};
use crate::support::server::Server;
use crate::support::{copy_toolchain, lacking, scaled, skip, soon, within};
use larder_testkit::load::assert_within;
use serde_json::Value;
use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// Size of another file, in bytes.
const OTHER: u64 = 128 * MIB;
/// Time limit of a program, in seconds.
const LIMIT_S: u64 = 300;
/// Time limit of a mount. The best of three attempts counts, because the machine may be busy.
const MOUNTED_WITHIN: Duration = Duration::from_secs(1);
/// Time limit of a fetch.
const MOVED_WITHIN: Duration = Duration::from_secs(120);
/// More than the chunks of one request plus those of concurrent requests.
const SLACK: u64 = 24 * MIB;
/// Bytes that idle connections receive at most, also if they are opened again. Less than a chunk.
const HEARTBEATS: u64 = 8 << 10;

/// Returns the size of the large file, in bytes.
fn big_bytes() -> u64 {
    scaled(128).min(2048) * MIB
}

#[test]
fn a_toolchain_is_listed_at_once_and_fetched_on_demand() {
    if let Some(why) = lacking(true, &["cp", "find", "rsync", "rustc"]) {
        return skip(&why);
    }
    let Some(world) = World::in_own_network() else { return };
    let source = text(&world.home.path("source"));
    copy_toolchain(Path::new(&source));
    let there = world.home.mount();
    ok("cp", &["-a", &source, &text(&there.join("toolchain"))], LIMIT_S);
    let big = filled(&world, &there.join("big"), big_bytes());
    let other = filled(&world, &there.join("other"), OTHER);

    let (device, took) = mounted(&world);
    assert_within(took, MOUNTED_WITHIN, "the first mount");
    assert_eq!(listing(&world.file("toolchain")), listing(Path::new(&source)));
    let stored = world.device.json(&["admin", "stats"], 60);
    assert_eq!(chunks(&stored), 0, "names and attributes only: {stored}");

    let before = world.settled();
    let mut part = vec![0; MIB as usize];
    let file = File::open(world.file("big")).expect("the file opens");
    file.read_exact_at(&mut part, big_bytes() / 2).expect("the data is read");
    let moved = world.proxy.moved() - before;
    assert!(moved < 4 * MIB, "{moved} bytes for one MiB");

    paused_and_resumed(&world, &big);
    cancelled_and_fetched_again(&world, &other);
    one_byte_goes_up(&world);
    drop(file);
    world.end(device);
}

fn text(path: &Path) -> String {
    path.to_str().expect("test paths are UTF-8").to_owned()
}

/// Writes a file with content that occurs nowhere else, and returns its hash.
fn filled(world: &World, path: &Path, len: u64) -> blake3::Hash {
    let mut file = File::create(path).expect("file was created");
    let mut hasher = blake3::Hasher::new();
    for _ in 0..len / (64 * MIB) {
        let piece = world.random_bytes(64 * MIB);
        hasher.update(&piece);
        file.write_all(&piece).expect("the data is written");
    }
    file.sync_all().expect("the file is stored");
    hasher.finalize()
}

fn hash_of(path: &Path) -> blake3::Hash {
    let mut file = File::open(path).expect("the file opens");
    let mut hasher = blake3::Hasher::new();
    let mut buffer = vec![0; MIB as usize];
    loop {
        match file.read(&mut buffer).expect("the file is read") {
            0 => return hasher.finalize(),
            len => hasher.update(&buffer[..len]),
        };
    }
}

/// Mounts on a device without local data, up to three times. Returns the last mount, and the time until its
/// top folder was listed.
fn mounted(world: &World) -> (Server, Duration) {
    for _ in 0..2 {
        let (device, took) = mounted_once(world);
        if took < MOUNTED_WITHIN {
            return (device, took);
        }
        device.stop();
        fs::remove_dir_all(world.device.data()).expect("the folder is removed");
    }
    mounted_once(world)
}

fn mounted_once(world: &World) -> (Server, Duration) {
    let started = Instant::now();
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["big", "other", "toolchain"]);
    let took = started.elapsed();
    println!("{took:?} until it is mounted and listed");
    (device, took)
}

/// Returns what `ls -lR` shows of everything below `top`, except for block counts and access times of
/// folders.
fn listing(top: &Path) -> Vec<String> {
    let format = "%P %M %U %G %s %T@ %l\n";
    let found = ok("find", &[&text(top), "-printf", format], LIMIT_S).stdout;
    // The size of a folder depends on the file system.
    let line = |line: &str| {
        let mut fields: Vec<&str> = line.split(' ').collect();
        if fields.get(1).is_some_and(|mode| mode.starts_with('d')) {
            fields.remove(4);
        }
        fields.join(" ")
    };
    let mut lines: Vec<String> = found.lines().map(line).collect();
    lines.sort_unstable();
    assert!(lines.len() > 300, "a toolchain");
    lines
}

fn chunks(stats: &Value) -> u64 {
    stats["chunks"].as_u64().unwrap_or_else(|| panic!("no count of chunks: {stats}"))
}

fn order(world: &World, what: &str, name: &str) -> Value {
    let path = text(&world.file(name));
    let mut arguments: Vec<&str> = what.split(' ').collect();
    arguments.push(&path);
    world.device.json(&arguments, 60)
}

fn state(world: &World, name: &str) -> String {
    order(world, "status", name)["state"].as_str().unwrap_or_default().to_owned()
}

/// Fetches a file until `bytes` have arrived, and then gives the order `what`. Nothing moves meanwhile, so
/// the fetch cannot end first. Returns how many bytes the device has received by the end of the traffic.
#[track_caller]
fn fetch_until(world: &World, name: &str, bytes: u64, what: &str) -> u64 {
    world.proxy.pause_at(Some(world.proxy.moved() + bytes));
    order(world, "fetch", name);
    assert!(within(MOVED_WITHIN, || world.proxy.is_paused()), "{}", world.device.log());
    let closed = world.proxy.closed();
    order(world, what, name);
    assert!(soon(|| world.proxy.closed() > closed), "the running request was not closed");
    world.proxy.pause_at(None);
    world.settled()
}

fn paused_and_resumed(world: &World, hash: &blake3::Hash) {
    let big = big_bytes();
    let before = world.settled();
    let at = fetch_until(world, "big", big / 2, "pause");
    assert!(at < before + big, "it was paused before its end");
    assert!(
        !within(Duration::from_secs(3), || world.proxy.moved() > at + HEARTBEATS),
        "bytes moved while the fetch was paused"
    );
    order(world, "resume", "big");
    assert!(
        within(MOVED_WITHIN, || state(world, "big") == "Available on this device"),
        "{}",
        order(world, "status", "big")
    );
    let moved = world.settled() - before;
    assert!(moved < big + SLACK, "{moved} bytes for {big}");
    assert!(hash_of(&world.file("big")) == *hash);
}

fn cancelled_and_fetched_again(world: &World, hash: &blake3::Hash) {
    let before = world.settled();
    let came = fetch_until(world, "other", OTHER / 2, "admin cancel") - before;
    assert!(came < OTHER, "it was cancelled before its end");
    order(world, "fetch", "other");
    assert!(
        within(MOVED_WITHIN, || state(world, "other") == "Available on this device"),
        "{}",
        order(world, "status", "other")
    );
    let moved = world.settled() - before;
    assert!(moved < OTHER + SLACK, "{moved} bytes for {OTHER}, {came} of them before the cancellation");
    assert!(hash_of(&world.file("other")) == *hash);
}

fn one_byte_goes_up(world: &World) {
    let down = world.settled();
    let up = world.proxy.sent();
    let file = OpenOptions::new().read(true).write(true).open(world.file("big")).expect("the file opens");
    let mut byte = [0];
    let at = big_bytes() / 3;
    file.read_exact_at(&mut byte, at).expect("the data is read");
    file.write_all_at(&[!byte[0]], at).expect("the data is written");
    drop(file);
    world
        .device
        .json(&["admin", "push", &text(&world.device.mount()), "--wait", "--timeout", "100"], LIMIT_S);
    let moved = (world.settled() - down, world.proxy.sent() - up);
    assert!(moved.0.max(moved.1) < 3 * MIB, "{moved:?} bytes down and up for one");
    let there = File::open(world.home.mount().join("big")).expect("the file opens");
    let mut changed = [0];
    there.read_exact_at(&mut changed, at).expect("the data is read");
    assert_eq!(changed[0], !byte[0]);
}
