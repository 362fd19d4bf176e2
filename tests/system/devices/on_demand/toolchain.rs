//! Tests the main use case with real data: a server holds the Rust toolchain and a large file. A
//! device in another network shows everything at once, and fetches only what is read, requested or
//! changed.

use crate::support::process::ok;
use crate::support::remote::{MIB, RemoteWorld, names};
use crate::support::{copy_toolchain, eventually, missing_requirement, scaled, skip, within};
use serde_json::Value;
use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

/// Size of the second large file, in bytes.
const OTHER_BYTES: u64 = 128 * MIB;
/// Time limit of a program, in seconds.
const TIMEOUT_SECS: u64 = 300;
/// Time limit of a fetch.
const FETCH_TIMEOUT: Duration = Duration::from_secs(120);
/// Allowance for data that is fetched twice when a fetch is interrupted. It is more than the chunks
/// of the interrupted request plus the chunks of the concurrent requests.
const SLACK_BYTES: u64 = 24 * MIB;
/// Maximum traffic on idle connections, including reconnects. Less than one chunk.
const MAX_IDLE_BYTES: u64 = 8 << 10;

/// Returns the size of the large file, in bytes.
fn big_bytes() -> u64 {
    scaled(128).min(2048) * MIB
}

#[test]
fn toolchain_is_listed_without_content_and_fetched_on_demand() {
    if let Some(reason) = missing_requirement(true, &["cp", "find", "rsync", "rustc"]) {
        return skip(&reason);
    }
    let Some(world) = RemoteWorld::in_own_network() else {
        return;
    };
    let source = path_str(&world.server_env.path("source"));
    copy_toolchain(Path::new(&source));
    let remote = world.server_env.project_root();
    ok(
        "cp",
        &["-a", &source, &path_str(&remote.join("toolchain"))],
        TIMEOUT_SECS,
    );
    let big = write_random_file(&world, &remote.join("big"), big_bytes());
    let other = write_random_file(&world, &remote.join("other"), OTHER_BYTES);

    let device = world.mount();
    assert_eq!(
        names(&world.device.mount_point()),
        ["big", "other", "toolchain"]
    );
    assert_eq!(
        listing(&world.file("toolchain")),
        listing(Path::new(&source))
    );
    let stored = world.device.json(&["admin", "stats"], 60);
    assert_eq!(
        chunk_count(&stored),
        0,
        "names and attributes only: {stored}"
    );

    let before = world.wait_until_idle();
    let mut part = vec![0; MIB as usize];
    let file = File::open(world.file("big")).expect("the file opens");
    file.read_exact_at(&mut part, big_bytes() / 2)
        .expect("the data is read");
    let transferred = world.proxy.bytes_to_devices() - before;
    assert!(transferred < 4 * MIB, "{transferred} bytes for one MiB");

    check_pause_and_resume(&world, &big);
    check_cancel_and_refetch(&world, &other);
    check_one_byte_edit(&world);
    drop(file);
    world.shut_down(device);
}

fn path_str(path: &Path) -> String {
    path.to_str().expect("test paths are UTF-8").to_owned()
}

/// Writes a file with unique content, and returns its hash.
fn write_random_file(world: &RemoteWorld, path: &Path, len: u64) -> blake3::Hash {
    let mut file = File::create(path).expect("file was created");
    let mut hasher = blake3::Hasher::new();
    for _ in 0..len / (64 * MIB) {
        let block = world.random_bytes(64 * MIB);
        hasher.update(&block);
        file.write_all(&block).expect("the data is written");
    }
    file.sync_all().expect("the file is stored");
    hasher.finalize()
}

fn hash_file(path: &Path) -> blake3::Hash {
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

/// Returns what `ls -lR` shows of everything below `top`, except for block counts and access times
/// of folders.
fn listing(top: &Path) -> Vec<String> {
    let format = "%P %M %U %G %s %T@ %l\n";
    let output = ok("find", &[&path_str(top), "-printf", format], TIMEOUT_SECS).stdout;
    // The size of a folder depends on the file system.
    let line = |line: &str| {
        let mut fields: Vec<&str> = line.split(' ').collect();
        if fields.get(1).is_some_and(|mode| mode.starts_with('d')) {
            fields.remove(4);
        }
        fields.join(" ")
    };
    let mut lines: Vec<String> = output.lines().map(line).collect();
    lines.sort_unstable();
    assert!(
        lines.len() > 300,
        "the listing is too short for a toolchain"
    );
    lines
}

fn chunk_count(stats: &Value) -> u64 {
    stats["chunks"]
        .as_u64()
        .unwrap_or_else(|| panic!("the stats have no chunk count: {stats}"))
}

fn run_command(world: &RemoteWorld, command: &str, name: &str) -> Value {
    let path = path_str(&world.file(name));
    let mut arguments: Vec<&str> = command.split(' ').collect();
    arguments.push(&path);
    world.device.json(&arguments, 60)
}

fn state(world: &RemoteWorld, name: &str) -> String {
    run_command(world, "status", name)["state"]
        .as_str()
        .unwrap_or_default()
        .to_owned()
}

/// Fetches a file until `bytes` have arrived, then runs the command `command`. Traffic is stalled
/// meanwhile, so the fetch cannot finish first. Returns the total bytes that the device has
/// received once traffic has stopped.
#[track_caller]
fn fetch_until(world: &RemoteWorld, name: &str, bytes: u64, command: &str) -> u64 {
    world
        .proxy
        .pause_at(Some(world.proxy.bytes_to_devices() + bytes));
    run_command(world, "fetch", name);
    assert!(
        within(FETCH_TIMEOUT, || world.proxy.is_paused()),
        "{}",
        world.device.log()
    );
    let closed = world.proxy.closed_connections();
    run_command(world, command, name);
    assert!(
        eventually(|| world.proxy.closed_connections() > closed),
        "the running request was not closed"
    );
    world.proxy.pause_at(None);
    world.wait_until_idle()
}

fn check_pause_and_resume(world: &RemoteWorld, hash: &blake3::Hash) {
    let big = big_bytes();
    let before = world.wait_until_idle();
    let paused_at_bytes = fetch_until(world, "big", big / 2, "pause");
    assert!(
        paused_at_bytes < before + big,
        "the fetch was paused before it finished"
    );
    assert!(
        !within(Duration::from_secs(3), || world.proxy.bytes_to_devices()
            > paused_at_bytes + MAX_IDLE_BYTES),
        "bytes moved while the fetch was paused"
    );
    run_command(world, "resume", "big");
    assert!(
        within(FETCH_TIMEOUT, || state(world, "big")
            == "Available on this device"),
        "{}",
        run_command(world, "status", "big")
    );
    let transferred = world.wait_until_idle() - before;
    assert!(
        transferred < big + SLACK_BYTES,
        "{transferred} bytes for {big}"
    );
    assert!(hash_file(&world.file("big")) == *hash);
}

fn check_cancel_and_refetch(world: &RemoteWorld, hash: &blake3::Hash) {
    let before = world.wait_until_idle();
    let received = fetch_until(world, "other", OTHER_BYTES / 2, "admin cancel") - before;
    assert!(
        received < OTHER_BYTES,
        "the fetch was canceled before it finished"
    );
    run_command(world, "fetch", "other");
    assert!(
        within(FETCH_TIMEOUT, || state(world, "other")
            == "Available on this device"),
        "{}",
        run_command(world, "status", "other")
    );
    let transferred = world.wait_until_idle() - before;
    assert!(
        transferred < OTHER_BYTES + SLACK_BYTES,
        "{transferred} bytes for {OTHER_BYTES}, {received} of them before the cancellation"
    );
    assert!(hash_file(&world.file("other")) == *hash);
}

fn check_one_byte_edit(world: &RemoteWorld) {
    let down = world.wait_until_idle();
    let up = world.proxy.bytes_to_server();
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .open(world.file("big"))
        .expect("the file opens");
    let mut byte = [0];
    let offset = big_bytes() / 3;
    file.read_exact_at(&mut byte, offset)
        .expect("the data is read");
    file.write_all_at(&[!byte[0]], offset)
        .expect("the data is written");
    drop(file);
    world.device.json(
        &[
            "push",
            &path_str(&world.device.mount_point()),
            "--wait",
            "--timeout",
            "100",
        ],
        TIMEOUT_SECS,
    );
    let transferred = (
        world.wait_until_idle() - down,
        world.proxy.bytes_to_server() - up,
    );
    assert!(
        transferred.0.max(transferred.1) < 3 * MIB,
        "{transferred:?} bytes down and up for a one-byte edit"
    );
    let remote = File::open(world.server_env.project_root().join("big")).expect("the file opens");
    let mut changed = [0];
    remote
        .read_exact_at(&mut changed, offset)
        .expect("the data is read");
    assert_eq!(changed[0], !byte[0]);
}
