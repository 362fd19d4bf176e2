//! Tests maintenance commands under concurrent reads and writes, and recovery from corrupted data
//! files.

use crate::support;
use crate::support::http::Client;
use crate::support::server::{PASSWORD, TestEnv};
use larder_testkit::Random;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

/// Number of files in the drive under maintenance.
const FILES: u64 = 60;
/// Maximum size of a file.
const MAX_FILE_BYTES: u64 = 1_500_000;
/// Timeout for a command on a drive of this size, in seconds.
const TIMEOUT_SECS: u64 = 120;
/// Number and size of the garbage files, which together exceed one log segment.
const GARBAGE_FILES: usize = 36;
const GARBAGE_FILE_BYTES: usize = 8 << 20;

/// Contents by path in the drive.
type Files = BTreeMap<String, Vec<u8>>;

fn url(path: &str) -> String {
    format!("/dav/home/{path}")
}

fn put_files(client: &mut Client, random: &mut Random, folder: &str) -> Files {
    client.ok("MKCOL", &url(folder), &[], b"");
    let mut files = Files::new();
    for number in 0..FILES {
        let length = random.below(if number % 2 == 0 {
            5000
        } else {
            MAX_FILE_BYTES
        }) as usize;
        let path = format!("{folder}/f{number}");
        let content = random.bytes(length);
        client.ok("PUT", &url(&path), &[], &content);
        files.insert(path, content);
    }
    files
}

#[track_caller]
fn assert_files(client: &mut Client, files: &Files) {
    for (path, content) in files {
        assert!(
            client.ok("GET", &url(path), &[], b"").body == *content,
            "{path} has the wrong content"
        );
    }
}

#[test]
fn reads_succeed_during_maintenance() {
    if let Some(reason) = support::missing_requirement(true, &["fusermount3"]) {
        return support::skip(&reason);
    }
    let rounds = support::scaled(1);
    let (clock, env) = TestEnv::new()
        .with_config("history-days = 0\n")
        .with_mount(300 + rounds * 5 * TIMEOUT_SECS)
        .with_clock();
    let server = env.start();
    let mut random = Random::seeded();
    let seed = random.next();
    let files = put_files(&mut server.client(), &mut random, "kept");
    let stop = AtomicBool::new(false);
    let reads = [AtomicUsize::new(0), AtomicUsize::new(0)];
    let address = server.address();
    let mount = env.project_root();
    std::thread::scope(|scope| {
        let files = &files;
        let stop = &stop;
        let [over_webdav, in_mount] = &reads;
        for number in 0..2 {
            scope.spawn(move || read_continuously(files, stop, over_webdav, webdav(address)));
            scope.spawn(move || churn(address, seed + number, stop));
        }
        scope.spawn(|| {
            read_continuously(files, stop, in_mount, |path| {
                read_uncached(&mount.join(path))
            })
        });
        // If a command fails, this guard stops the other threads so that the test does not hang.
        let _stop = StopGuard(stop);
        for round in 0..rounds {
            write_garbage(&mut server.client(), &mut random);
            clock.outlast_shortest_history();
            maintain(&env, round);
        }
    });
    println!("{reads:?} reads meanwhile, over WebDAV and in the mount");
    assert!(
        reads
            .iter()
            .all(|reads| reads.load(Ordering::SeqCst) > files.len()),
        "{reads:?}"
    );
    assert_files(&mut server.client(), &files);
    env.run(&["admin", "scrub"], TIMEOUT_SECS).ok();
    server.stop();
    env.assert_no_panic();
}

/// Stops the other threads when it is dropped.
struct StopGuard<'a>(&'a AtomicBool);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Runs each maintenance command once. Garbage collection must find data to move and to free.
fn maintain(env: &TestEnv, round: u64) {
    let number = |json: &serde_json::Value, key: &str| {
        json[key]
            .as_u64()
            .unwrap_or_else(|| panic!("round {round}: no {key} in {json}"))
    };
    let before = env.json(&["admin", "stats"], TIMEOUT_SECS);
    let collected = env.json(&["admin", "gc", "--accept-clock"], TIMEOUT_SECS);
    for key in [
        "chunks",
        "chunk_bytes",
        "segments",
        "moved_bytes",
        "freed_bytes",
    ] {
        assert!(
            number(&collected, key) > 0,
            "round {round}: the collection freed no {key}: {collected}"
        );
    }
    for command in ["scrub", "rebuild", "gc"] {
        env.run(&["admin", command], TIMEOUT_SECS).ok();
    }
    let after = env.json(&["admin", "stats"], TIMEOUT_SECS);
    println!("round {round}: {collected}");
    assert!(
        number(&after, "checkpoints") > number(&before, "checkpoints"),
        "{before} {after}"
    );
}

/// Fills the rest of the current segment, and more, with deleted data, because garbage collection
/// skips the current segment.
fn write_garbage(client: &mut Client, random: &mut Random) {
    for _ in 0..GARBAGE_FILES {
        client.ok(
            "PUT",
            &url("litter"),
            &[],
            &random.bytes(GARBAGE_FILE_BYTES),
        );
    }
    client.ok("DELETE", &url("litter"), &[], b"");
}

/// Reads a file through the mount, bypassing the kernel's page cache.
fn read_uncached(path: &Path) -> Vec<u8> {
    let file = std::fs::File::open(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)
        .expect("the hint was accepted");
    let mut bytes = Vec::new();
    (&file)
        .read_to_end(&mut bytes)
        .unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    bytes
}

/// Returns a function that reads files over WebDAV.
fn webdav(address: SocketAddr) -> impl FnMut(&str) -> Vec<u8> {
    let mut client = Client::new(address, "admin", PASSWORD);
    move |path| client.ok("GET", &url(path), &[], b"").body
}

fn read_continuously(
    files: &Files,
    stop: &AtomicBool,
    reads: &AtomicUsize,
    mut read: impl FnMut(&str) -> Vec<u8>,
) {
    while !stop.load(Ordering::SeqCst) {
        for (path, content) in files {
            assert!(read(path) == *content, "{path}");
            reads.fetch_add(1, Ordering::SeqCst);
            if stop.load(Ordering::SeqCst) {
                return;
            }
        }
    }
}

/// Creates garbage: overwrites and deletes files, and reads each file immediately.
fn churn(address: SocketAddr, seed: u64, stop: &AtomicBool) {
    let mut client = Client::new(address, "admin", PASSWORD);
    let mut random = Random::new(seed);
    client.ok("MKCOL", &url(&format!("churn{seed}")), &[], b"");
    while !stop.load(Ordering::SeqCst) {
        let path = url(&format!("churn{seed}/{}", random.below(10)));
        let length = random.below(MAX_FILE_BYTES) as usize;
        let content = random.bytes(length);
        client.ok("PUT", &path, &[], &content);
        assert!(client.ok("GET", &path, &[], b"").body == content, "{path}");
        if random.below(3) == 0 {
            client.ok("DELETE", &path, &[], b"");
        }
    }
}

/// Returns the index files, largest first.
fn index_files(env: &TestEnv) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut pending = vec![env.data_dir().join("index")];
    while let Some(folder) = pending.pop() {
        for entry in std::fs::read_dir(folder)
            .expect("the index is listed")
            .map(|entry| entry.expect("the entry is readable"))
        {
            match entry.metadata().expect("the file exists") {
                meta if meta.is_dir() => pending.push(entry.path()),
                meta => files.push((meta.len(), entry.path())),
            }
        }
    }
    files.sort_by(|a, b| b.cmp(a));
    files.into_iter().map(|(_, path)| path).collect()
}

fn scribble(path: &Path, random: &mut Random) {
    let file = std::fs::OpenOptions::new()
        .write(true)
        .open(path)
        .expect("the file opens");
    let length = file.metadata().expect("the file exists").len();
    for _ in 0..20 {
        let at = random.below(length.saturating_sub(4096));
        file.write_all_at(&random.bytes(4096), at)
            .expect("the data is written");
    }
}

#[test]
fn a_server_waits_for_a_command_that_has_the_drive_open() {
    let (clock, env) = TestEnv::new().with_clock();
    env.start().stop();
    let lock = File::open(env.data_dir().join("lock")).expect("the lock file opens");
    lock.lock().expect("no other process holds the lock");

    std::thread::scope(|scope| {
        let starting = scope.spawn(|| env.start());
        // The server gives up after 10 s.
        clock.slow_motion(|| {
            let has_finished = support::within(Duration::from_secs(1), || starting.is_finished());
            assert!(!has_finished, "the server does not wait");
            drop(lock);
        });
        starting.join().expect("the server starts").stop();
    });
}

#[test]
fn a_damaged_index_is_rebuilt() {
    let env = TestEnv::new();
    let mut random = Random::seeded();
    let server = env.start();
    let files = put_files(&mut server.client(), &mut random, "kept");
    let listing = |client: &mut Client| {
        client
            .ok("PROPFIND", &url("kept"), &[("Depth", "1")], b"")
            .text()
    };
    let listed = listing(&mut server.client());
    server.stop();
    type Corruption = fn(&TestEnv, &mut Random);
    let corruptions: [(&str, Corruption); 5] = [
        ("deleted", |env, _| {
            std::fs::remove_dir_all(env.data_dir().join("index")).expect("it is deleted")
        }),
        ("emptied", |env, _| {
            index_files(env)
                .iter()
                .for_each(|path| drop(std::fs::File::create(path).expect("the file is created")))
        }),
        ("cut", |env, _| {
            let path = index_files(env).remove(0);
            let file = std::fs::OpenOptions::new()
                .write(true)
                .open(path)
                .expect("the file opens");
            let length = file.metadata().expect("the file exists").len();
            file.set_len(length / 2).expect("file was truncated");
        }),
        ("scribbled over", |env, random| {
            scribble(&index_files(env)[0], random)
        }),
        ("deleted with the superblock", |env, _| {
            std::fs::remove_dir_all(env.data_dir().join("index")).expect("the index is deleted");
            std::fs::remove_file(env.data_dir().join("superblock"))
                .expect("the superblock is deleted");
        }),
    ];
    for (corruption, corrupt) in corruptions {
        corrupt(&env, &mut random);
        let server = env
            .try_start()
            .unwrap_or_else(|e| panic!("index {corruption}: {e}\n{}", env.log()));
        assert_files(&mut server.client(), &files);
        assert_eq!(listing(&mut server.client()), listed, "index {corruption}");
        env.run(&["admin", "scrub"], TIMEOUT_SECS).ok();
        server.stop();
    }
    env.assert_no_panic();
}

/// Flips one bit of `content` in the log.
pub fn flip_bit(env: &TestEnv, content: &[u8]) {
    // A chunk boundary may split one of these two search strings, but not both.
    let needles: Vec<&[u8]> = content[content.len() / 2..].chunks(64).take(2).collect();
    for entry in std::fs::read_dir(env.data_dir().join("segments"))
        .expect("the log is listed")
        .flatten()
    {
        let segment = std::fs::read(entry.path()).expect("the segment is read");
        if let Some(at) = needles
            .iter()
            .find_map(|needle| memchr::memmem::find(&segment, needle))
        {
            let file = std::fs::OpenOptions::new()
                .write(true)
                .open(entry.path())
                .expect("the segment opens");
            return file
                .write_all_at(&[segment[at] ^ 1], at as u64)
                .expect("the data is written");
        }
    }
    panic!("the chunk was not found: random bytes are stored uncompressed");
}

#[test]
fn flipped_bit_is_detected_reported_and_contained() {
    let env = TestEnv::new();
    let server = env.start();
    let mut files = put_files(&mut server.client(), &mut Random::seeded(), "kept");
    server.stop();
    // Pick a large enough file, because some may be empty.
    let path = files
        .iter()
        .rfind(|(_, content)| content.len() > 1000)
        .expect("some files are large enough")
        .0
        .clone();
    let content = files.remove(&path).expect("it is there");
    flip_bit(&env, &content);

    let server = env.start();
    let response = server.client().send("GET", &url(&path), &[], b"");
    let served = response.is_ok_and(|response| response.is_success());
    assert!(!served, "damaged content was served");
    assert!(
        env.log().contains(&url(&path)),
        "the log does not name {path}: {}",
        env.log()
    );
    assert_files(&mut server.client(), &files);
    let scrubbed = env.run(&["admin", "scrub"], TIMEOUT_SECS);
    assert_eq!(scrubbed.code(), 1, "{scrubbed}");
    assert!(scrubbed.to_string().contains(&path), "{scrubbed}");
    assert!(
        scrubbed.stderr.contains("upload these files again")
            && !scrubbed.stderr.contains("larder admin scrub")
    );
    let second_scrub = env.run(&["admin", "scrub"], TIMEOUT_SECS);
    assert!(
        second_scrub.code() == 1 && second_scrub.to_string().contains(&path),
        "it is still damaged: {second_scrub}"
    );
    assert_files(&mut server.client(), &files);
    // After a new upload, the file is intact again.
    server.client().ok("PUT", &url(&path), &[], &content);
    files.insert(path, content);
    assert_files(&mut server.client(), &files);
    server.stop();
    env.assert_no_panic();
}

/// Drops the segments of the log from the kernel's page cache.
fn drop_page_cache(data: &Path) {
    for segment in std::fs::read_dir(data.join("segments")).expect("the log is listed") {
        let file = std::fs::File::open(segment.expect("there is a segment").path())
            .expect("the segment opens");
        file.sync_data().expect("the segment is synced");
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)
            .expect("the hint was accepted");
    }
}

#[test]
fn downloads_with_a_cold_page_cache_are_intact() {
    let env = TestEnv::new();
    let server = env.start();
    let mut random = Random::seeded();
    // Mix uncompressed and compressed chunks. Some ranges start or end in the middle of a chunk.
    let mut content = random.bytes(24 << 20);
    content[5 << 20..9 << 20].fill(b'x');
    let mut client = server.client();
    client.ok("PUT", &url("file"), &[], &content);
    for range in [
        0..content.len(),
        0..1,
        3_000_000..21_000_001,
        content.len() - 10..content.len(),
    ] {
        drop_page_cache(&env.data_dir());
        let header = format!("bytes={}-{}", range.start, range.end - 1);
        let response = client.ok("GET", &url("file"), &[("Range", &header)], b"");
        assert!(response.body == content[range.clone()], "{range:?}");
    }
    drop_page_cache(&env.data_dir());
    std::thread::scope(|scope| {
        for _ in 0..4 {
            let mut client = server.client();
            let content = &content;
            scope.spawn(move || assert!(client.ok("GET", &url("file"), &[], b"").body == *content));
        }
    });
    server.stop();
    env.assert_no_panic();
}

#[test]
fn a_purge_ends_access_to_its_content_by_hash() {
    let env = TestEnv::new();
    let server = env.start();
    let mut editor = server.client();
    let content = b"a secret";
    editor.ok("PUT", "/dav/home/secret", &[], content);
    let json = [("Content-Type", "application/json")];
    let registered = editor.ok("POST", "/api/devices", &json, br#"{"name": "laptop"}"#);
    let registered = registered.json();
    let token = registered["token"].as_str().expect("there is a token");
    let mut device = Client::bearer(server.address(), token);
    let mut read_by_hash = || {
        let path = "/api/v1/projects/home/nodes/1/chunks";
        let headers = [("Content-Type", "application/octet-stream")];
        let id = larder_core::ChunkId::from_body(content);
        device.ok("POST", path, &headers, &id.0).body
    };
    assert!(read_by_hash().ends_with(content));

    editor.ok("DELETE", "/dav/home/secret", &[], b"");
    assert!(read_by_hash().ends_with(content));
    let trash = "/api/projects/home/trash";
    let deleted = editor.ok("GET", trash, &[], b"").json();
    let id = deleted["items"][0]["id"].as_str().expect("there is an id");
    editor.ok("DELETE", &format!("{trash}/{id}"), &[], b"");

    let absent_frame = [0xff; 4];
    assert_eq!(read_by_hash(), absent_frame);
    env.json(&["admin", "gc"], 60);
    assert_eq!(read_by_hash(), absent_frame);
    editor.ok("PUT", "/dav/home/again", &[], content);
    assert!(read_by_hash().ends_with(content));
    server.stop();
}
