//! Tests maintenance commands, and damage to the files of a drive, while other programs read and write.

use crate::support;
use crate::support::http::Client;
use crate::support::server::{PASSWORD, Place};
use larder_testkit::Random;
use larder_testkit::load::in_time;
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
const FILE_MAX_BYTES: u64 = 1_500_000;
/// Time limit of a command on a drive of this size, in seconds.
const LIMIT_S: u64 = 120;
/// The time for which a server waits at its start for a command that has the drive open.
const WAITS_FOR_COMMAND: Duration = Duration::from_secs(10);
/// Files that together exceed a segment of the log.
const LITTER_FILES: usize = 36;
const LITTER_FILE_BYTES: usize = 8 << 20;

/// Contents by path in the drive.
type Files = BTreeMap<String, Vec<u8>>;

fn url(path: &str) -> String {
    format!("/dav/home/{path}")
}

fn put_files(client: &mut Client, random: &mut Random, folder: &str) -> Files {
    client.ok("MKCOL", &url(folder), &[], b"");
    let mut files = Files::new();
    for number in 0..FILES {
        let length = random.below(if number % 2 == 0 { 5000 } else { FILE_MAX_BYTES }) as usize;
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
        assert!(client.ok("GET", &url(path), &[], b"").body == *content, "{path} has other bytes");
    }
}

#[test]
fn maintenance_under_load_fails_no_read() {
    if let Some(why) = support::lacking(true, &["fusermount3"]) {
        return support::skip(&why);
    }
    let rounds = support::scaled(2);
    let place = Place::new().configured("history-days = 0\n").mounted(300 + rounds * 5 * LIMIT_S);
    let server = place.start();
    let mut random = Random::seeded();
    let seed = random.next();
    let files = put_files(&mut server.client(), &mut random, "kept");
    let stop = AtomicBool::new(false);
    let reads = [AtomicUsize::new(0), AtomicUsize::new(0)];
    let address = server.address();
    let mount = place.mount();
    std::thread::scope(|scope| {
        let files = &files;
        let stop = &stop;
        let [over_webdav, in_mount] = &reads;
        for number in 0..2 {
            scope.spawn(move || read_all_the_time(files, stop, over_webdav, webdav(address)));
            scope.spawn(move || churn(address, seed + number, stop));
        }
        scope.spawn(|| read_all_the_time(files, stop, in_mount, |path| read_uncached(&mount.join(path))));
        // If a command fails, this stops the other threads, so that the test can end.
        let _stop = Stop(stop);
        for round in 0..rounds {
            maintain(&place, &mut server.client(), &mut random, round);
        }
    });
    println!("{reads:?} reads meanwhile, over WebDAV and in the mount");
    assert!(reads.iter().all(|reads| reads.load(Ordering::SeqCst) > files.len()), "{reads:?}");
    assert_files(&mut server.client(), &files);
    place.run(&["admin", "scrub"], LIMIT_S).ok();
    server.stop();
    place.assert_no_panic();
}

/// Stops the other threads when it is dropped.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Runs each maintenance command once. Each time, the garbage collection has data to move and to free.
fn maintain(place: &Place, client: &mut Client, random: &mut Random, round: u64) {
    litter(client, random);
    let number = |of: &serde_json::Value, key: &str| {
        of[key].as_u64().unwrap_or_else(|| panic!("round {round}: no {key} in {of}"))
    };
    let before = place.json(&["admin", "stats"], LIMIT_S);
    let gone = place.json(&["admin", "gc"], LIMIT_S);
    for key in ["chunks", "chunk_bytes", "segments", "moved_bytes", "freed_bytes"] {
        assert!(number(&gone, key) > 0, "round {round}: the collection freed no {key}: {gone}");
    }
    for command in ["scrub", "rebuild", "gc"] {
        place.run(&["admin", command], LIMIT_S).ok();
    }
    let after = place.json(&["admin", "stats"], LIMIT_S);
    println!("round {round}: {gone}");
    assert!(number(&after, "checkpoints") > number(&before, "checkpoints"), "{before} {after}");
}

/// Fills the rest of the current segment, and more, with deleted data, because garbage collection skips the
/// current segment.
fn litter(client: &mut Client, random: &mut Random) {
    for _ in 0..LITTER_FILES {
        client.ok("PUT", &url("litter"), &[], &random.bytes(LITTER_FILE_BYTES));
    }
    client.ok("DELETE", &url("litter"), &[], b"");
}

/// Reads a file through the mount, without the pages that the kernel has cached.
fn read_uncached(path: &Path) -> Vec<u8> {
    let file = std::fs::File::open(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).expect("the hint was accepted");
    let mut bytes = Vec::new();
    (&file).read_to_end(&mut bytes).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    bytes
}

/// Returns a function that reads files over WebDAV.
fn webdav(address: SocketAddr) -> impl FnMut(&str) -> Vec<u8> {
    let mut client = Client::new(address, "admin", PASSWORD);
    move |path| client.ok("GET", &url(path), &[], b"").body
}

fn read_all_the_time(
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
        let length = random.below(FILE_MAX_BYTES) as usize;
        let content = random.bytes(length);
        client.ok("PUT", &path, &[], &content);
        assert!(client.ok("GET", &path, &[], b"").body == content, "{path}");
        if random.below(3) == 0 {
            client.ok("DELETE", &path, &[], b"");
        }
    }
}

/// Returns the files of the index, longest first.
fn index_files(place: &Place) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut pending = vec![place.data().join("index")];
    while let Some(folder) = pending.pop() {
        for entry in std::fs::read_dir(folder)
            .expect("the index is listed")
            .map(|entry| entry.expect("the entry is readable"))
        {
            match entry.metadata().expect("the file exists") {
                meta if meta.is_dir() => pending.push(entry.path()),
                meta => found.push((meta.len(), entry.path())),
            }
        }
    }
    found.sort_by(|a, b| b.cmp(a));
    found.into_iter().map(|(_, path)| path).collect()
}

fn scribble(path: &Path, random: &mut Random) {
    let file = std::fs::OpenOptions::new().write(true).open(path).expect("the file opens");
    let length = file.metadata().expect("the file exists").len();
    for _ in 0..20 {
        let at = random.below(length.saturating_sub(4096));
        file.write_all_at(&random.bytes(4096), at).expect("the data is written");
    }
}

#[test]
fn a_server_waits_for_a_command_that_has_the_drive_open() {
    let place = Place::new();
    place.start().stop();
    in_time(WAITS_FOR_COMMAND, || {
        let lock = File::open(place.data().join("lock")).expect("the lock file opens");
        lock.lock().expect("no process has it");
        std::thread::scope(|scope| {
            let starting = scope.spawn(|| place.try_start());
            let has_ended = support::within(Duration::from_secs(1), || starting.is_finished());
            drop(lock);
            let started = starting.join().expect("the thread did not panic");
            match started {
                Ok(server) if !has_ended => Ok(server.stop()),
                Ok(_) => panic!("the server does not wait"),
                Err(error) => Err(format!("the server gives up: {error}\n{}", place.log())),
            }
        })
    });
}

#[test]
fn a_damaged_index_is_rebuilt() {
    let place = Place::new();
    let mut random = Random::seeded();
    let server = place.start();
    let files = put_files(&mut server.client(), &mut random, "kept");
    let listing = |client: &mut Client| client.ok("PROPFIND", &url("kept"), &[("Depth", "1")], b"").text();
    let listed = listing(&mut server.client());
    server.stop();
    type Harm = fn(&Place, &mut Random);
    let harms: [(&str, Harm); 5] = [
        ("deleted", |place, _| std::fs::remove_dir_all(place.data().join("index")).expect("it is deleted")),
        ("emptied", |place, _| {
            index_files(place)
                .iter()
                .for_each(|path| drop(std::fs::File::create(path).expect("the file is created")))
        }),
        ("cut", |place, _| {
            let path = index_files(place).remove(0);
            let file = std::fs::OpenOptions::new().write(true).open(path).expect("the file opens");
            let length = file.metadata().expect("the file exists").len();
            file.set_len(length / 2).expect("file was truncated");
        }),
        ("scribbled over", |place, random| scribble(&index_files(place)[0], random)),
        ("deleted with the superblock", |place, _| {
            std::fs::remove_dir_all(place.data().join("index")).expect("the index is deleted");
            std::fs::remove_file(place.data().join("superblock")).expect("the superblock is deleted");
        }),
    ];
    for (what, harm) in harms {
        harm(&place, &mut random);
        let server = place.try_start().unwrap_or_else(|e| panic!("index {what}: {e}\n{}", place.log()));
        assert_files(&mut server.client(), &files);
        assert_eq!(listing(&mut server.client()), listed, "index {what}");
        place.run(&["admin", "scrub"], LIMIT_S).ok();
        server.stop();
    }
    place.assert_no_panic();
}

/// Flips one bit of `content` in the log.
pub fn flip_bit_of(place: &Place, content: &[u8]) {
    // A chunk may end within one of these two pieces, but not within both.
    let needles: Vec<&[u8]> = content[content.len() / 2..].chunks_exact(64).take(2).collect();
    for entry in std::fs::read_dir(place.data().join("segments")).expect("the log is listed").flatten() {
        let segment = std::fs::read(entry.path()).expect("the segment is read");
        if let Some(at) = segment.windows(64).position(|window| needles.contains(&window)) {
            let file = std::fs::OpenOptions::new().write(true).open(entry.path()).expect("the segment opens");
            return file.write_all_at(&[segment[at] ^ 1], at as u64).expect("the data is written");
        }
    }
    panic!("the chunk was not found: random bytes are stored uncompressed");
}

#[test]
fn flipped_bit_is_found_named_and_harms_no_other_file() {
    let place = Place::new();
    let server = place.start();
    let mut files = put_files(&mut server.client(), &mut Random::seeded(), "kept");
    server.stop();
    // Some may be empty.
    let path = files.iter().rfind(|(_, content)| content.len() > 1000).expect("some are long").0.clone();
    let content = files.remove(&path).expect("it is there");
    flip_bit_of(&place, &content);

    let server = place.start();
    let answer = server.client().send("GET", &url(&path), &[], b"");
    let served = answer.is_ok_and(|answer| answer.is_success());
    assert!(!served, "damaged content was served");
    assert!(place.log().contains(&url(&path)), "the log does not name {path}: {}", place.log());
    assert_files(&mut server.client(), &files);
    let scrubbed = place.run(&["admin", "scrub"], LIMIT_S);
    assert_eq!(scrubbed.code(), 1, "{scrubbed}");
    assert!(scrubbed.to_string().contains(&path), "{scrubbed}");
    assert!(
        scrubbed.stderr.contains("store these files again")
            && !scrubbed.stderr.contains("larder admin scrub")
    );
    let again = place.run(&["admin", "scrub"], LIMIT_S);
    assert!(again.code() == 1 && again.to_string().contains(&path), "it is still damaged: {again}");
    assert_files(&mut server.client(), &files);
    // After a new upload, the file is intact again.
    server.client().ok("PUT", &url(&path), &[], &content);
    files.insert(path, content);
    assert_files(&mut server.client(), &files);
    server.stop();
    place.assert_no_panic();
}

/// Drops the segments of the log from the kernel's page cache.
fn drop_page_cache(data: &Path) {
    for segment in std::fs::read_dir(data.join("segments")).expect("the log is listed") {
        let file =
            std::fs::File::open(segment.expect("there is a segment").path()).expect("the segment opens");
        file.sync_data().expect("clean pages can go");
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).expect("the hint was accepted");
    }
}

#[test]
fn downloads_from_a_cold_disk_are_whole() {
    let place = Place::new();
    let server = place.start();
    let mut random = Random::seeded();
    // Plain chunks and compressed ones, with boundaries in the middle of some.
    let mut content = random.bytes(24 << 20);
    content[5 << 20..9 << 20].fill(b'x');
    let mut client = server.client();
    client.ok("PUT", &url("file"), &[], &content);
    for range in [0..content.len(), 0..1, 3_000_000..21_000_001, content.len() - 10..content.len()] {
        drop_page_cache(&place.data());
        let asked = format!("bytes={}-{}", range.start, range.end - 1);
        let answer = client.ok("GET", &url("file"), &[("Range", &asked)], b"");
        assert!(answer.body == content[range.clone()], "{range:?}");
    }
    drop_page_cache(&place.data());
    std::thread::scope(|scope| {
        for _ in 0..4 {
            let mut client = server.client();
            let content = &content;
            scope.spawn(move || assert!(client.ok("GET", &url("file"), &[], b"").body == *content));
        }
    });
    server.stop();
    place.assert_no_panic();
}
