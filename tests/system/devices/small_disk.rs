//! Tests a drive that is larger than the laptop: writers wait for uploads at a floor of free space,
//! and fail cleanly if no upload can make room. The laptop's disk is a small real file system.

#![cfg(target_os = "linux")]

use crate::support::disk::{SmallDisk, text};
use crate::support::process::{self, RunningProcess};
use crate::support::remote::{MIB, RemoteWorld, errno, names};
use crate::support::server::Server;
use crate::support::world::push;
use crate::support::{self, eventually};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, symlink};
use std::path::PathBuf;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// The floor of a disk of this size.
const FLOOR: u64 = 32 * MIB;
/// The space that the store keeps for compaction, on top of the floor.
const SEGMENT: u64 = 4 * MIB;
/// The space for new content.
const ROOM: u64 = 20 * MIB;
const PHOTO: u64 = 3 * MIB;
const EXT4: &[&str] = &["mkfs.ext4", "-q", "-m0", "-b4096"];
/// Btrfs reports both new data and freed space late.
const BTRFS: &[&str] = &["mkfs.btrfs", "-q"];
const TIMEOUT_S: u64 = 300;

/// A mounted device with [`ROOM`] for new content, and a folder of photos on another disk.
struct Laptop {
    mount: Server,
    _disk: SmallDisk,
    world: RemoteWorld,
    photos: PathBuf,
}

impl Laptop {
    fn with_photos(total_bytes: u64) -> Option<Self> {
        Self::formatted_with(EXT4, total_bytes)
    }

    fn formatted_with(mkfs: &[&str], total_bytes: u64) -> Option<Self> {
        let programs = [mkfs[0], "rsync", "fallocate"];
        if !support::is_root() || support::missing_requirement(true, &programs).is_some() {
            support::skip("needs root, FUSE, mkfs and rsync");
            return None;
        }
        let world = RemoteWorld::new()?;
        let image = world.device.path("disk.img");
        process::ok("truncate", &["-s", "512M", text(&image)], TIMEOUT_S);
        process::ok(mkfs[0], &[&mkfs[1..], &[text(&image)]].concat(), TIMEOUT_S);
        let disk = SmallDisk::from_image(world.device.path("disk"), &image);
        let data = world.device.path("disk/data");
        fs::create_dir(&data).expect("the folder is created");
        symlink(data, world.device.data_dir()).expect("the store is on the small disk");

        let photos = world.device.path("photos");
        fs::create_dir(&photos).expect("the folder is created");
        for i in 0..total_bytes.div_ceil(PHOTO) {
            let body = world.random_bytes(PHOTO);
            fs::write(photos.join(format!("{i:03}.jpg")), body).expect("the photo is written");
        }

        let laptop = Self {
            mount: world.mount(),
            _disk: disk,
            world,
            photos,
        };
        assert!(names(&laptop.world.file("")).is_empty());
        process::ok("sync", &["-f", text(&laptop.local(""))], TIMEOUT_S);
        let ballast = laptop.local("ballast");
        let len = (laptop.free_bytes() - FLOOR - SEGMENT - ROOM).to_string();
        process::ok("fallocate", &["-l", &len, text(&ballast)], TIMEOUT_S);
        process::ok("sync", &["-f", text(&ballast)], TIMEOUT_S);
        Some(laptop)
    }

    /// Returns a path on the small disk, outside the device's store.
    fn local(&self, name: &str) -> PathBuf {
        self.world.device.path("disk").join(name)
    }

    fn free_bytes(&self) -> u64 {
        free_bytes(self.world.device.data_dir())
    }

    fn start_copy(&self, program: &str) -> RunningProcess {
        let target = self.world.file("");
        process::start(
            Command::new(program)
                .arg("-a")
                .arg(&self.photos)
                .arg(target),
        )
    }

    /// Copies the photos while watching the floor, and checks that the server gets all of them.
    fn copy_all(&self, program: &str) {
        let copy = self.start_copy(program);
        let mut lowest = u64::MAX;
        let (sender, finished) = mpsc::channel();
        std::thread::spawn(move || sender.send(copy.finish(TIMEOUT_S)));
        let output = loop {
            lowest = lowest.min(self.free_bytes());
            match finished.recv_timeout(Duration::from_millis(2)) {
                Err(RecvTimeoutError::Timeout) => {}
                output => break output.expect("the copy ends"),
            }
        };

        output.ok();
        assert!(lowest >= FLOOR, "only {lowest} bytes free");
        self.assert_server_has_photos();
    }

    fn assert_server_has_photos(&self) {
        push(&self.world.device);
        assert_eq!(names(&self.world.file("photos")), names(&self.photos));
        for name in names(&self.photos) {
            let body = fs::read(self.photos.join(&name)).expect("the photo is read");
            assert!(self.on_server(&format!("photos/{name}")) == body, "{name}");
        }
        assert!(
            eventually(|| self.status()["device_problems"].is_null()),
            "{}",
            self.status()
        );
    }

    fn on_server(&self, path: &str) -> Vec<u8> {
        let mut client = self.world.server().client();
        client
            .ok("GET", &format!("/dav/home/{path}"), &[], b"")
            .body
    }

    /// Starts a copy, and returns once it waits for an upload that is too slow to finish.
    fn start_waiting_copy(&self, program: &str) -> RunningProcess {
        self.run(&["limit", "--up", "16KiB/s"]);
        let copy = self.start_copy(program);
        let is_waiting = || self.status()["waiting_for_space"] == json!([program]);
        assert!(eventually(is_waiting), "{}", self.status());
        copy
    }

    fn run(&self, arguments: &[&str]) -> String {
        self.world.device.run(arguments, TIMEOUT_S).ok().stdout
    }

    fn status(&self) -> Value {
        self.world.device.json(&["status"], TIMEOUT_S)
    }

    fn problem(&self, code: &str) -> Option<Value> {
        let problems = self.status()["device_problems"].as_array()?.clone();
        problems.into_iter().find(|problem| problem["code"] == code)
    }

    /// Saves a document of 3 MiB from a process of its own.
    fn save_document(&self) {
        let target = format!("of={}", text(&self.world.file("document")));
        let arguments = ["if=/dev/urandom", &target, "bs=1M", "count=3", "conv=fsync"];
        process::ok("dd", &arguments, 60);
    }
}

fn free_bytes(path: PathBuf) -> u64 {
    let disk = rustix::fs::statvfs(path).expect("the disk has a size");
    disk.f_bavail * disk.f_frsize
}

#[test]
fn twenty_times_the_free_space_can_be_copied_in() {
    let total_bytes = larder_testkit::reduced(20) * (FLOOR + SEGMENT + ROOM);
    for program in ["cp", "rsync"] {
        let Some(laptop) = Laptop::with_photos(total_bytes) else {
            return;
        };
        // File managers check this before they start.
        assert!(eventually(
            || free_bytes(laptop.world.file("")) > total_bytes
        ));
        laptop.copy_all(program);
    }
}

#[test]
fn the_floor_holds_on_btrfs() {
    if let Some(laptop) = Laptop::formatted_with(BTRFS, 6 * ROOM) {
        laptop.copy_all("cp");
    }
}

#[test]
fn a_waiting_copy_blocks_nobody_and_can_be_interrupted() {
    for (program, signal) in [("cp", "-KILL"), ("rsync", "-INT")] {
        let Some(laptop) = Laptop::with_photos(2 * ROOM) else {
            return;
        };
        let copy = laptop.start_waiting_copy(program);
        assert!(laptop.run(&["status"]).contains("until uploads make room"));

        laptop.save_document();
        fs::rename(
            laptop.world.file("document"),
            laptop.world.file("photos/moved"),
        )
        .expect("the copy holds no lock on its folder");
        process::ok("ls", &["-l", text(&laptop.world.file("photos"))], 60);

        // Like Ctrl-C, this reaches all of rsync's processes.
        process::ok("pkill", &[signal, "-f", text(&laptop.photos)], 60);
        assert!(copy.exits_within(Duration::from_secs(60)));
        assert!(eventually(|| laptop.status()["waiting_for_space"].is_null()));
    }
}

#[test]
fn without_uploads_a_copy_fails_and_its_incomplete_file_is_named() {
    for is_paused in [true, false] {
        let Some(mut laptop) = Laptop::with_photos(3 * ROOM) else {
            return;
        };
        if is_paused {
            laptop.run(&["pause"]);
        } else {
            laptop.world.proxy.redirect(None);
        }

        let failed = laptop.start_copy("cp").finish(TIMEOUT_S);
        assert!(failed.stderr.contains("No space left"), "{failed}");
        assert!(laptop.free_bytes() >= FLOOR);
        assert!(laptop.problem("disk_full").is_some());
        laptop.save_document();

        laptop.mount.kill();
        laptop.mount = laptop.world.mount();
        let mut short = names(&laptop.world.file("photos"));
        short.retain(|name| {
            let body = laptop.world.read(&format!("photos/{name}"));
            (body.expect("accepted data is stored").len() as u64) < PHOTO
        });
        assert_eq!(short.len(), 1, "{short:?}");
        let problem = laptop.problem("incomplete").expect("the file is named");
        assert_eq!(problem["subject"], format!("/photos/{}", short[0]));

        laptop
            .world
            .proxy
            .redirect(Some(laptop.world.server().address()));
        laptop.run(&["resume"]);
        laptop.start_copy("rsync").finish(TIMEOUT_S).ok();
        laptop.assert_server_has_photos();
    }
}

#[test]
fn rsync_completes_the_tree_after_an_outage_and_a_crash() {
    let Some(mut laptop) = Laptop::with_photos(4 * ROOM) else {
        return;
    };
    let copy = laptop.start_waiting_copy("rsync");
    laptop.world.proxy.redirect(None);
    laptop.mount.kill();
    assert_ne!(copy.finish(TIMEOUT_S).code(), 0);

    laptop
        .world
        .proxy
        .redirect(Some(laptop.world.server().address()));
    laptop.mount = laptop.world.mount();
    laptop.run(&["limit", "--up", "off"]);
    laptop.start_copy("rsync").finish(TIMEOUT_S).ok();
    laptop.assert_server_has_photos();
}

#[test]
fn an_oversized_file_fails_before_its_data_is_accepted() {
    let Some(laptop) = Laptop::with_photos(0) else {
        return;
    };
    let file = File::create(laptop.world.file("film")).expect("the file is created");
    // Writes into a file of known size are staged, and need their space again at the commit.
    file.set_len(2 * ROOM).expect("a hole takes no space");
    let mut body = laptop.world.random_bytes(2 * ROOM);
    let mut accepted = 0;
    let failure = loop {
        match file.write_at(&body[accepted..][..MIB as usize], accepted as u64) {
            Ok(len) => accepted += len,
            failure => break errno(failure),
        }
    };
    assert_eq!(failure, Some(libc::ENOSPC));
    assert!(accepted as u64 > ROOM * 2 / 3, "{accepted}");

    file.sync_all().expect("accepted data is stored");
    drop(file);
    assert!(laptop.free_bytes() >= FLOOR);
    let problem = laptop.problem("incomplete").expect("the file is named");
    assert!(problem["next_step"].to_string().contains("larder copy"));

    laptop.world.wait_until_idle();
    process::ok("touch", &["-d@0", text(&laptop.world.file("film"))], 60);
    let pushed = laptop.world.device.run(&["push", "--wait"], TIMEOUT_S);
    assert!(
        pushed.code() == 1 && pushed.stdout.contains("/film is incomplete"),
        "{pushed}"
    );
    process::ok("touch", &[text(&laptop.world.file("film"))], 60);
    assert_eq!(laptop.problem("incomplete"), None);
    push(&laptop.world.device);
    body[accepted..].fill(0);
    assert!(laptop.on_server("film") == body);
}

#[test]
fn uploading_deleting_and_freeing_work_after_another_program_fills_the_disk() {
    for mkfs in [EXT4, BTRFS] {
        if let Some(laptop) = Laptop::formatted_with(mkfs, ROOM / 2) {
            clean_up_a_full_disk(&laptop);
        }
    }
}

fn clean_up_a_full_disk(laptop: &Laptop) {
    laptop.run(&["pause"]);
    laptop.start_copy("cp").finish(TIMEOUT_S).ok();
    let other = File::create(laptop.local("other")).expect("the file is created");
    let fill = || {
        for len in [1 << 20, 4096] {
            while (&other).write_all(&vec![7; len]).is_ok() {}
            rustix::fs::syncfs(&other).expect("the file is stored");
        }
    };
    fill();

    let overwritten = File::create(laptop.world.file("photos/001.jpg"));
    assert_eq!(errno(overwritten), Some(libc::ENOSPC));
    for folder in [laptop.world.file("photos"), laptop.photos.clone()] {
        fs::remove_file(folder.join("000.jpg")).expect("the photo is deleted");
    }
    // The other program takes whatever a command has released. If it wrote during a checkpoint, it
    // could take the whole reserve, and later commands would fail.
    let photos = laptop.world.file("photos");
    for command in [
        &["resume"][..],
        &["push", "--wait"],
        &["pin", text(&photos)],
        &["unpin", text(&photos)],
        &["free", text(&photos)],
    ] {
        laptop.world.device.wait_until_idle();
        fill();
        laptop.run(command);
    }
    assert!(eventually(|| laptop.free_bytes() >= 3 * PHOTO));

    other.set_len(0).expect("the space is freed");
    rustix::fs::syncfs(&other).expect("the space is released");
    laptop.assert_server_has_photos();
}

#[test]
fn folder_sync_takes_the_space_of_the_cache_and_stops_at_the_floor() {
    let Some(laptop) = Laptop::with_photos(ROOM - 2 * PHOTO) else {
        return;
    };
    laptop.copy_all("cp");
    laptop.world.send("MKCOL", "docs", &[]);
    for i in 0..4 * ROOM / MIB {
        let body = laptop.world.random_bytes(MIB / 2);
        laptop.world.put(&format!("docs/{i}"), &body);
    }

    let folder = laptop.local("docs");
    fs::create_dir(&folder).expect("the folder is created");
    let sync = ["sync", text(&folder), "home/docs"];
    let output = laptop.world.device.run(&sync, TIMEOUT_S);
    assert!(
        output.code() == 1 && output.stdout.contains("32 MiB have to stay free"),
        "{output}"
    );
    let synced_bytes = names(&folder).len() as u64 * MIB / 2;
    assert!(
        synced_bytes > ROOM * 2 / 3,
        "only {synced_bytes} bytes were synced, and {} are free\n{output}\n{}",
        laptop.free_bytes(),
        laptop.world.device.log()
    );
    assert!(laptop.free_bytes() >= FLOOR);

    // With nothing left to evict, files can still be read and saved.
    laptop.assert_server_has_photos();
    process::ok(
        "diff",
        &[
            "-r",
            text(&laptop.photos),
            text(&laptop.world.file("photos")),
        ],
        TIMEOUT_S,
    );
    assert!(laptop.free_bytes() >= FLOOR);
    laptop.save_document();
}
