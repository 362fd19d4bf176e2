//! Tests the main use case for publishing: others mount the project, see a published folder with
//! real data, and open individual files, while the owner's machine pauses, crashes and comes back.

use super::{pause_around, stored_bytes};
use crate::people::team::add_user;
use crate::support::process::ok;
use crate::support::proxy::Proxy;
use crate::support::remote::{MIB, errno};
use crate::support::server::{LineProcess, Server, TestEnv};
use crate::support::world::{publish, push, run_folders};
use crate::support::{eventually, is_scaled_up, missing_requirement, scaled, skip, within};
use larder_testkit::Random;
use rustix::fs::getxattr;
use rustix::io::Errno;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Time limit of a step and of all mounts, in seconds.
const TIMEOUT_SECS: u64 = 500;
/// Maximum size of the toolchain file that is read in full.
const MAX_READ_FILE_BYTES: u64 = 100 * MIB;
/// Upper bound on what the server stores for a small published file, in its log and its index.
const METADATA_BYTES_PER_FILE: u64 = 600;
/// Number of files stored on the server that are read while the owner is offline.
const OTHER_FILES: usize = 20;
/// Size of the video that a member changes.
const VIDEO_BYTES: usize = 32 << 20;
/// The bytes that the member writes into the video.
const EDIT: &[u8] = b"changed by a member";

/// A server, an owner behind a proxy, and a member with another account who has mounted the
/// project.
struct World {
    server_env: TestEnv,
    server: Server,
    proxy: Proxy,
    owner: TestEnv,
    member: TestEnv,
    mounted: Server,
}

impl World {
    /// Returns `None` if this machine cannot mount, or lacks one of `programs`.
    fn new(programs: &[&str]) -> Option<World> {
        Self::with_deadline("3600", programs)
    }

    /// Like `new`, with this `--reader-deadline` for the member, in seconds.
    fn with_deadline(deadline_secs: &str, programs: &[&str]) -> Option<World> {
        if let Some(reason) = missing_requirement(true, programs) {
            skip(&reason);
            return None;
        }
        let server_env = TestEnv::new();
        let server = server_env.start();
        let proxy = Proxy::start(server.address());
        let owner = TestEnv::new();
        owner.log_in(proxy.address());
        // These tests count and stall the owner's traffic, so the member must not fetch from it
        // directly.
        let member = TestEnv::new().with_mount(TIMEOUT_SECS).with_args(&[
            "--reader-deadline",
            deadline_secs,
            "--peers",
            "false",
        ]);
        member.log_in_as(server.address(), ["ben", &add_user(&server_env, "ben")]);
        let mounted = member
            .mount_home(server.address())
            .unwrap_or_else(|reason| panic!("{reason}"));
        Some(World {
            server_env,
            server,
            proxy,
            owner,
            member,
            mounted,
        })
    }

    /// Publishes `folder`, and waits until the member sees all of it.
    fn publish(&self, folder: &Path) -> LineProcess {
        let publisher = publish(&self.owner, folder);
        let all = files(folder);
        let is_seen = || files(&self.file("")) == all;
        assert!(
            within(Duration::from_secs(TIMEOUT_SECS), is_seen),
            "{}",
            self.member.log()
        );
        publisher
    }

    /// Returns a path in the shared folder, as the member sees it.
    fn file(&self, path: &str) -> PathBuf {
        self.member.project_root().join("shared").join(path)
    }

    /// Returns the server's metadata for the video.
    fn video_meta(&self) -> Value {
        let path = "/api/projects/home/files/shared/film?meta";
        let video_meta = self.server.client().ok("GET", path, &[], b"").body;
        serde_json::from_slice(&video_meta).expect("the content is valid JSON")
    }

    /// Returns true if the owner's machine is currently serving the video.
    fn is_online(&self) -> bool {
        self.video_meta()["held_by"][0]["online"] == true
    }

    /// Lets the owner send `bytes` more bytes, and stalls its traffic after that.
    fn allow(&self, bytes: usize) {
        self.proxy
            .pause_sending_at(Some(self.proxy.bytes_to_server() + bytes as u64));
    }

    /// Waits until the owner has used up its allowance.
    #[track_caller]
    fn wait_until_stalled(&self) {
        assert!(
            eventually(|| self.proxy.is_paused()),
            "the video is not being read\n{}",
            self.member.log()
        );
    }

    fn stop(self) {
        self.mounted.stop();
        self.server.stop();
        self.member.assert_no_panic();
        self.server_env.assert_no_panic();
    }
}

/// Returns the files below `folder` with their sizes.
fn files(folder: &Path) -> BTreeMap<PathBuf, u64> {
    let mut sizes = BTreeMap::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(next) = folders.pop() {
        // While files are still being published, a folder may not be there yet.
        for entry in fs::read_dir(next).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else {
                continue;
            };
            let path = entry.path();
            if metadata.is_dir() {
                folders.push(path);
            } else if let Ok(name) = path.strip_prefix(folder) {
                sizes.insert(name.to_owned(), metadata.len());
            }
        }
    }
    sizes
}

#[test]
fn members_open_individual_files_of_a_published_toolchain() {
    let Some(world) = World::new(&["rustc"]) else {
        return;
    };
    let sysroot = PathBuf::from(ok("rustc", &["--print", "sysroot"], 60).stdout.trim());
    let folder = if is_scaled_up() {
        sysroot
    } else {
        sysroot.join("lib")
    };
    let before_bytes = stored_bytes(&world.server_env.data_dir());
    let _publisher = world.publish(&folder);
    let files = files(&folder);
    let grown_bytes = stored_bytes(&world.server_env.data_dir()).saturating_sub(before_bytes);
    let shared_bytes: u64 = files.values().sum();
    println!(
        "{} files of {shared_bytes} bytes took {grown_bytes} bytes on the server",
        files.len()
    );
    // The server stores only metadata, and a toolchain's documentation has many small files.
    let allowed_bytes = files.len() as u64 * METADATA_BYTES_PER_FILE + shared_bytes / 500;
    assert!(
        grown_bytes < allowed_bytes,
        "{grown_bytes} bytes for {shared_bytes}"
    );

    // Two members read the same file at the same time.
    let opened = files
        .iter()
        .filter(|(_, bytes)| **bytes <= MAX_READ_FILE_BYTES);
    let (name, bytes) = opened
        .max_by_key(|(_, bytes)| **bytes)
        .expect("there is a file");
    let name = name.to_str().expect("the path is UTF-8");
    let expected = fs::read(folder.join(name)).expect("the file is readable");
    let mut client = world.server.client();
    let sent_before = world.proxy.bytes_to_server();
    std::thread::scope(|scope| {
        let url = format!("/dav/home/shared/{name}");
        let other = scope.spawn(move || client.ok("GET", &url, &[], b""));
        assert!(fs::read(world.file(name)).expect("the owner sends it") == expected);
        assert!(other.join().expect("the reader did not panic").body == expected);
    });
    let sent_bytes = world.proxy.bytes_to_server() - sent_before;
    assert!(
        sent_bytes < bytes * 3 / 2,
        "{sent_bytes} bytes left the owner's machine for {bytes} of {name}"
    );
    world.stop();
}

#[test]
fn mounted_read_survives_host_pauses_and_crashes() {
    let Some(world) = World::new(&[]) else { return };
    let folder = world.owner.path("footage");
    fs::create_dir(&folder).expect("the folder is created");
    let video = Random::seeded().bytes((scaled(32).min(1024) * MIB) as usize);
    fs::write(folder.join("film"), &video).expect("the file is written");
    fs::write(folder.join("later"), "kept here").expect("the file is written");
    let publisher = world.publish(&folder);
    world.allow(video.len() / 2);
    std::thread::scope(|scope| {
        let read = world.file("film");
        let reading = scope.spawn(move || fs::read(read));
        world.wait_until_stalled();
        drop(publisher);
        // What the killed publisher has left in its sockets would use up the next allowance.
        world.proxy.redirect(Some(world.server.address()));
        world.allow(video.len() / 8);
        let _publisher = run_folders(&mut world.owner.command(&[]));
        world.wait_until_stalled();
        world.owner.run(&["pause"], 60).ok();
        world.proxy.pause_sending_at(None);
        assert!(
            eventually(|| !world.is_online()),
            "the server does not learn of the pause"
        );
        world.owner.run(&["resume"], 60).ok();
        assert!(
            reading
                .join()
                .expect("no panic")
                .expect("the video arrives")
                == video
        );
    });

    // The owner is offline again. This affects only the files that the owner's device hosts.
    let mut client = world.server.client();
    for n in 0..OTHER_FILES {
        client.ok(
            "PUT",
            &format!("/dav/home/{n}"),
            &[],
            n.to_string().as_bytes(),
        );
    }
    assert!(
        eventually(|| !world.is_online()),
        "the server does not learn that the owner is gone"
    );
    let plain = world.member.path("plain");
    fs::create_dir(&plain).expect("the folder is created");
    let synced = world.member.run(
        &["sync", &plain.display().to_string(), "home"],
        TIMEOUT_SECS,
    );
    assert!(
        synced.code() == 75
            && synced
                .stdout
                .contains("Deferred to a later run: shared/later"),
        "{synced}"
    );
    assert!(plain.join("0").exists(), "{synced}");
    std::thread::scope(|scope| {
        let later = world.file("later");
        let waiting = scope.spawn(move || fs::read(later));
        for n in 0..OTHER_FILES {
            let file = world.member.project_root().join(n.to_string());
            assert!(eventually(|| file.exists()), "{n} does not appear");
            assert_eq!(
                fs::read(file).expect("the file is on the server"),
                n.to_string().as_bytes()
            );
        }
        assert!(
            !waiting.is_finished(),
            "the other reads waited for this one"
        );
        let _publisher = world.publish(&folder);
        assert_eq!(
            waiting
                .join()
                .expect("no panic")
                .expect("the owner is back"),
            b"kept here"
        );
    });
    world.stop();
}

#[test]
fn read_times_out_if_the_owner_stays_offline() {
    let Some(world) = World::with_deadline("2", &[]) else {
        return;
    };
    let folder = world.owner.path("footage");
    fs::create_dir(&folder).expect("the folder is created");
    fs::write(folder.join("film"), "kept here").expect("the file is written");
    fs::write(folder.join("sound"), "here, too").expect("the file is written");
    let publisher = world.publish(&folder);
    let video = world.file("film");
    // The mount reports which device must be online.
    let status = || {
        world
            .member
            .json(&["status", &video.display().to_string()], 60)
    };
    let device = world.video_meta()["held_by"][0]["name"].clone();
    assert!(
        eventually(|| status()["held_by"][0] == device),
        "{device}: {}",
        status()
    );
    let mut name = [0; 300];
    let length = getxattr(&video, "user.larder.held_by", &mut name).expect("the attribute exists");
    assert_eq!(
        device,
        String::from_utf8_lossy(&name[..length]).into_owned()
    );

    let time_out = |file: &Path| {
        assert!(
            eventually(|| !world.is_online()),
            "the server does not learn that the owner sends nothing"
        );
        let started = Instant::now();
        assert_eq!(errno(fs::read(file)), Some(Errno::TIMEDOUT.raw_os_error()));
        started.elapsed()
    };
    drop(publisher);
    assert!(
        time_out(&video) >= Duration::from_secs(1),
        "the owner may come back until the deadline"
    );

    // Reads also time out during a scheduled upload pause. Use a second file, because the first
    // arrives once the owner is back.
    let sound = world.file("sound");
    let _publisher = world.publish(&folder);
    assert!(
        eventually(|| world.is_online()),
        "the owner does not come back"
    );
    let limit =
        |limit: &str| eventually(|| world.owner.run(&["limit", "--up", limit], 60).code() == 0);
    assert!(
        limit(&pause_around(0)),
        "the publisher does not accept the limit"
    );
    time_out(&sound);
    assert!(limit("off"), "the publisher does not accept the limit");
    assert!(
        eventually(|| fs::read(&sound).is_ok_and(|text| text == b"here, too")),
        "the pause does not end"
    );
    world.stop();
}

#[test]
fn a_memory_mapped_edit_is_kept_while_the_owner_is_offline() {
    const EDIT_MAPPED: &str = "import mmap, sys
file = open(sys.argv[1], 'r+b')
memory = mmap.mmap(file.fileno(), 4)
memory[:] = b'edit'
memory.flush()";
    let Some(world) = World::with_deadline("5", &[]) else {
        return;
    };
    let folder = world.owner.path("footage");
    fs::create_dir(&folder).expect("the folder is created");
    let video = Random::seeded().bytes(VIDEO_BYTES);
    fs::write(folder.join("film"), video).expect("the file is written");
    let publisher = world.publish(&folder);
    let film = world.file("film");
    let read_start = || {
        let mut start = vec![0; VIDEO_BYTES / 4];
        let file = File::open(&film).expect("the video opens");
        file.read_exact_at(&mut start, 0).expect("it is read");
        start
    };
    read_start();
    drop(publisher);
    assert!(eventually(|| !world.is_online()));

    let path = film.to_str().expect("the path is UTF-8");
    ok("python3", &["-c", EDIT_MAPPED, path], TIMEOUT_SECS);
    assert!(read_start().starts_with(b"edit"));
}

#[test]
fn a_published_file_is_freed_only_while_its_host_is_connected() {
    let Some(world) = World::with_deadline("5", &[]) else {
        return;
    };
    let folder = world.owner.path("footage");
    fs::create_dir(&folder).expect("the folder is created");
    let mut random = Random::seeded();
    for name in ["film", "photo"] {
        fs::write(folder.join(name), random.bytes(MIB as usize)).expect("the file is written");
    }
    let publisher = world.publish(&folder);
    for name in ["film", "photo"] {
        assert!(eventually(|| fs::read(world.file(name)).is_ok()));
    }
    let run = |command: &str, name: &str| {
        let path = world.file(name).display().to_string();
        world.member.run(&[command, &path], TIMEOUT_SECS)
    };

    // The kernel reports that a file was closed only after `close` has returned.
    assert!(eventually(
        || run("free", "photo").stdout == "Freed 1.0 MiB\n"
    ));

    drop(publisher);
    assert!(eventually(|| !world.is_online()));
    let kept = run("free", "film");
    assert!(
        kept.code() == 1 && kept.stdout.contains("Kept 1 file: published by"),
        "{kept}"
    );
    let status = run("status", "film").stdout;
    assert!(status.contains("Available on this device"), "{status}");
}

#[test]
fn a_published_video_is_fetched_whole_before_it_is_edited() {
    let Some(world) = World::with_deadline("5", &[]) else {
        return;
    };
    let folder = world.owner.path("footage");
    fs::create_dir(&folder).expect("the folder is created");
    let video = Random::seeded().bytes(VIDEO_BYTES);
    fs::write(folder.join("film"), &video).expect("the file is written");
    let publisher = world.publish(&folder);
    let opened = File::options()
        .read(true)
        .write(true)
        .open(world.file("film"))
        .expect("the video opens");
    let original_hash = world.video_meta()["hash"].clone();
    // Fetch only the chunks around the edit.
    opened
        .read_exact_at(&mut vec![0; VIDEO_BYTES / 4], 0)
        .expect("the owner sends them");
    drop(publisher);
    assert!(
        eventually(|| !world.is_online()),
        "the server does not learn that the owner is gone"
    );
    assert!(opened.write_all_at(EDIT, MIB).is_err());
    push(&world.member);
    assert_eq!(world.video_meta()["hash"], original_hash);

    // Once the write has returned, the edit no longer depends on the owner, who keeps the old
    // version.
    let publisher = world.publish(&folder);
    assert!(eventually(|| opened.write_all_at(EDIT, MIB).is_ok()));
    drop(publisher);
    assert!(eventually(|| !world.is_online()));
    drop(opened);
    push(&world.member);
    assert_eq!(world.video_meta()["residency"], "available");
    assert!(fs::read(folder.join("film")).expect("the file is read") == video);
    let mut changed = video;
    changed[MIB as usize..][..EDIT.len()].copy_from_slice(EDIT);
    assert!(
        world
            .server
            .client()
            .ok("GET", "/dav/home/shared/film", &[], b"")
            .body
            == changed
    );
    world.stop();
}
