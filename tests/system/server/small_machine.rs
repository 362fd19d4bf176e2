//! Tests a server with little memory and a slow disk, such as a Raspberry Pi or a NAS.

use crate::support::cgroup::MemoryGroup;
use crate::support::disk::{SmallDisk, text};
use crate::support::http::Client;
use crate::support::server::{LineProcess, Server, TestEnv, binary};
use crate::support::{eventually, is_root, missing_requirement, process, scaled, skip, within};
use larder_testkit::Random;
use serde_json::Value;
use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Time limit of each step, in seconds. The soak tier needs minutes.
const TIMEOUT_S: u64 = 1800;
/// The number of connections that a browser opens.
const CONNECTIONS: u64 = 6;
/// Writes the kind of 24-megapixel JPEG that takes the most memory to decode: progressive, with
/// full color resolution.
const WRITE_PHOTO: &str = "import sys; from PIL import Image
Image.new('RGB', (6000, 4000), 'teal').save(sys.argv[1], progressive=True, subsampling=0)";

/// Returns an environment whose servers have `mib` of memory, and a photo. Skips the test
/// otherwise.
fn with_memory(mib: u64) -> Option<(TestEnv, Vec<u8>)> {
    let has_pillow = Path::new("/usr/lib/python3/dist-packages/PIL").exists();
    let Some(group) = MemoryGroup::new(mib << 20).filter(|_| has_pillow) else {
        skip("needs root, the memory controller of cgroups, and python3-pil");
        return None;
    };
    // Files in a tmpfs would count as memory.
    let env = TestEnv::in_folder(Path::new("/var/tmp")).in_memory_group(group);
    let path = env.path("photo.jpg");
    process::ok(
        "/usr/bin/python3",
        &["-c", WRITE_PHOTO, text(&path)],
        TIMEOUT_S,
    );
    Some((env, fs::read(path).expect("the photo was written")))
}

/// Returns the response to a request that may have to wait for an in-memory index.
fn indexed(server: &Server, path: &str) -> Value {
    let mut last = None;
    within(Duration::from_secs(TIMEOUT_S), || {
        last.insert(
            server
                .client()
                .send("GET", path, &[], b"")
                .expect("the server responds"),
        )
        .status
            != 503
    });
    let response = last.expect("a request was sent");
    assert_eq!(response.status, 200, "{path}: {}", response.text());
    response.json()
}

/// Runs `work` for the numbers below `count`, over several connections.
fn in_parallel(server: &Server, count: u64, work: impl Fn(&mut Client, u64) + Sync) {
    std::thread::scope(|scope| {
        for first in 0..CONNECTIONS {
            let (mut client, work) = (
                server.client().with_timeout(Duration::from_secs(TIMEOUT_S)),
                &work,
            );
            scope.spawn(move || {
                (first..count)
                    .step_by(CONNECTIONS as usize)
                    .for_each(|n| work(&mut client, n))
            });
        }
    });
}

#[test]
fn half_a_gibibyte_is_enough_for_many_files_and_large_photos() {
    let Some((env, photo)) = with_memory(512) else {
        return;
    };
    let (files, photos) = (scaled(10_000).min(1_000_000), scaled(3).min(60));
    let browse = |server: &Server| {
        assert_eq!(
            indexed(server, "/api/projects/home/entries?path=/many")["total"],
            files
        );
        assert_eq!(indexed(server, "/api/search?q=IMG_0000777")["total"], 1);
        assert!(indexed(server, "/api/photos")["items"][0].is_object());
    };
    let server = env.start();
    server.client().ok("MKCOL", "/dav/home/many", &[], b"");
    in_parallel(&server, files, |client, n| {
        // Most files are too short to get a chunk, which saves disk space.
        let content = Random::new(n).bytes(if n % 4 == 0 { 5000 } else { 200 });
        client.ok(
            "PUT",
            &format!("/dav/home/many/IMG_{n:07}_2026.jpg"),
            &[],
            &content,
        );
    });
    server.kill();

    let server = env.start();
    browse(&server);
    let maintenance =
        ["gc", "rebuild"].map(|task| process::start(&mut env.command(&["admin", task])));
    in_parallel(&server, photos, |client, n| {
        // Decoders ignore the padding, which gives the file the size of a real photo.
        let content = [photo.clone(), Random::new(n).bytes(10 << 20)].concat();
        client.ok("PUT", &format!("/dav/home/{n}.jpg"), &[], &content);
        assert_eq!(
            client
                .ok("GET", &format!("/dav/home/{n}.jpg?thumb=256"), &[], b"")
                .status,
            200
        );
    });
    for task in maintenance {
        task.finish(TIMEOUT_S).ok();
    }
    println!(
        "peak memory of the server: {} MiB",
        server.status_kib("VmHWM:") >> 10
    );
    server.stop();

    fs::remove_dir_all(env.data_dir().join("index")).expect("the index is removed");
    browse(&env.start());
    assert_eq!(env.memory_group().kills(), 0);
}

#[test]
fn decoders_take_turns_if_only_one_fits_into_memory() {
    let Some((env, photo)) = with_memory(256) else {
        return;
    };
    let server = env.start();
    in_parallel(&server, 2, |client, n| {
        client.ok("PUT", &format!("/dav/home/{n}.jpg"), &[], &photo);
        assert_eq!(
            client
                .ok("GET", &format!("/dav/home/{n}.jpg?thumb=256"), &[], b"")
                .status,
            200
        );
    });
    assert_eq!(env.memory_group().kills(), 0);
}

#[test]
fn a_photo_whose_decoder_ran_out_of_memory_is_tried_again() {
    let Some((env, photo)) = with_memory(96) else {
        return;
    };
    let server = env.start();
    server.client().ok("PUT", "/dav/home/a.jpg", &[], &photo);
    for _ in 0..2 {
        let kills = env.memory_group().kills();
        let response = server
            .client()
            .send("GET", "/dav/home/a.jpg?thumb=256", &[], b"");
        assert_eq!(response.expect("the server survives").status, 503);
        assert!(env.memory_group().kills() > kills);
    }
}

/// Stores a file of `mib`, and then removes the drive's index. Returns the file's content.
fn drive_without_index(env: &TestEnv, mib: usize) -> Vec<u8> {
    let content = Random::seeded().bytes(mib << 20);
    let server = env.start();
    server.client().ok("PUT", "/dav/home/video", &[], &content);
    server.stop();
    fs::remove_dir_all(env.data_dir().join("index")).expect("the index is removed");
    content
}

#[test]
fn a_rebuild_reads_the_log_once_in_large_requests() {
    if !is_root() || missing_requirement(false, &["mkfs.ext4"]).is_some() {
        return skip("needs root and mkfs.ext4");
    }
    let env = TestEnv::new();
    let image = env.path("image");
    process::ok(
        "mkfs.ext4",
        &["-q", "-b", "4096", text(&image), "256M"],
        TIMEOUT_S,
    );
    let disk = SmallDisk::from_image(env.data_dir(), &image);
    let log_bytes = drive_without_index(&env, 48).len() as u64;
    for segment in fs::read_dir(env.data_dir().join("segments"))
        .expect("the log exists")
        .flatten()
    {
        let file = fs::File::open(segment.path()).expect("the segment opens");
        file.sync_all().expect("the segment is on disk");
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)
            .expect("it leaves the page cache");
    }
    let before = disk.reads();
    env.run(&["admin", "stats"], TIMEOUT_S).ok();
    let after = disk.reads();
    let (requests, bytes) = (after.0 - before.0, after.1 - before.1);
    println!("{requests} requests read {bytes} bytes");
    assert!(
        (log_bytes..log_bytes * 11 / 10).contains(&bytes),
        "nothing is skipped or read twice"
    );
    assert!(bytes / requests >= 256 << 10);
}

#[test]
fn a_slow_rebuild_reports_progress_and_can_be_interrupted() {
    if let Some(reason) = missing_requirement(false, &["strace"]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let content = drive_without_index(&env, 24);
    let systemd = UnixDatagram::bind(env.path("notify")).expect("the socket is created");
    systemd
        .set_read_timeout(Some(Duration::from_secs(60)))
        .expect("the timeout is set");
    let mut command = Command::new("strace");
    command.args([
        "-f",
        "-o",
        "/dev/null",
        "-e",
        "inject=pread64:delay_enter=300ms",
        binary(),
    ]);
    command
        .args(["up", "--no-mount", "--listen", "127.0.0.1:0", "--data"])
        .arg(env.data_dir());
    command
        .env("NOTIFY_SOCKET", env.path("notify"))
        .env("HOME", env.path("home"));
    let slow = LineProcess::start(
        command.stderr(fs::File::create(env.path("larder.log")).expect("the log opens")),
    );
    let mut message = [0; 4096];
    loop {
        let length = systemd.recv(&mut message).expect("systemd is notified");
        let message = String::from_utf8_lossy(&message[..length]);
        assert!(message.starts_with("EXTEND_TIMEOUT_USEC="), "{message}");
        if message.contains("\nSTATUS=Rebuilding the index: ") && !message.contains(" 0%") {
            break;
        }
    }
    assert!(
        eventually(|| env.log().contains("Rebuilding the index: ")),
        "{}",
        env.log()
    );

    let id = fs::read_to_string(env.data_dir().join("lock")).expect("the drive is locked");
    process::signal(
        id.parse().expect("the lock names its process"),
        libc::SIGTERM,
    );
    assert!(slow.exit_status().success());
    systemd.set_nonblocking(true).expect("the mode is set");
    while systemd.recv(&mut message).is_ok() {
        assert!(
            !message.starts_with(b"READY=1"),
            "the server stops without finishing the rebuild"
        );
    }
    assert!(
        env.start()
            .client()
            .ok("GET", "/dav/home/video", &[], b"")
            .body
            == content
    );
}
