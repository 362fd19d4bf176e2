//! Tests a device and a server with different clocks: the times that stat(2) shows come from the machine that
//! made the change, are the same everywhere, and do not change when they are sent.

#![cfg(target_os = "linux")]

use crate::support::clock::Machine;
use crate::support::process::{self, ok};
use crate::support::server::Place;
use crate::support::world::{Device, World};
use crate::support::{lacking, skip, soon};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

/// An hour behind, and an hour ahead.
const OFFSETS_S: [i64; 2] = [-3600, 3600];
/// Number of files in the cloned repository.
const FILES: usize = 60;

/// Returns mtime and ctime of everything below `top`, except for `marker`, which the tests create.
fn times(top: &Path) -> BTreeMap<PathBuf, [i64; 4]> {
    let mut found = BTreeMap::new();
    let mut left = vec![top.to_path_buf()];
    while let Some(path) = left.pop() {
        let data = path.symlink_metadata().expect("the file exists");
        if data.is_dir() {
            let entries = fs::read_dir(&path)
                .expect("the folder is listed")
                .map(|entry| entry.expect("the entry is readable").path());
            left.extend(entries.filter(|path| !path.ends_with("marker")));
        }
        let times = [data.mtime(), data.mtime_nsec(), data.ctime(), data.ctime_nsec()];
        found.insert(path.strip_prefix(top).expect("the path is below the folder").to_path_buf(), times);
    }
    found
}

/// Starts a server whose clock differs from the machine's by `offset_s`, with the folder `docs`.
fn world(offset_s: i64) -> World {
    let (machine, home) = Machine::of(Place::new());
    machine.set(offset_s);
    let world = World::at(home);
    world.server().client().ok("MKCOL", "/dav/home/docs", &[], b"");
    world
}

/// Waits until all changes are sent, and until the device has received all changes of the server.
fn settle(world: &World, device: &Device, turn: &str) {
    device.push();
    world.server().client().ok("PUT", "/dav/home/marker", &[], turn.as_bytes());
    assert!(soon(|| fs::read(device.path("marker")).is_ok_and(|body| body == turn.as_bytes())), "{turn}");
}

/// Changes the times of files and folders in various ways.
fn change(docs: &Path) {
    let path = |name: &str| docs.join(name);
    fs::create_dir(path("folder")).expect("folder was created");
    for name in ["a", "b", "folder/c", "folder/d"] {
        fs::write(path(name), name).expect("the file is written");
    }
    symlink("a", path("link")).expect("symlink was created");
    fs::hard_link(path("a"), path("hard")).expect("the link is made");
    fs::rename(path("folder/c"), path("moved")).expect("the file is moved");
    fs::remove_file(path("folder/d")).expect("the file is removed");
    ok("chmod", &["600", &path("b").display().to_string()], 30);
    // Set the time of a folder to the past, after a file was created in it.
    let back = SystemTime::UNIX_EPOCH + Duration::from_secs(981_000_000);
    fs::create_dir(path("old")).expect("folder was created");
    fs::write(path("old/new"), "new").expect("the file is written");
    fs::File::open(path("old")).expect("the file opens").set_modified(back).expect("times were set");
}

#[test]
fn a_push_changes_no_time() {
    if let Some(why) = lacking(true, &["cc"]) {
        return skip(&why);
    }
    for offset_s in OFFSETS_S {
        let world = world(offset_s);
        let [one, two] = [world.device(), world.device()];
        change(&one.path("docs"));
        let before = times(&one.path("docs"));
        assert_eq!(before[Path::new("old")][0], 981_000_000);
        settle(&world, &one, "first");
        assert_eq!(times(&one.path("docs")), before, "the server's clock is {offset_s} s from here");
        fs::write(one.path("docs/a"), "again").expect("the file is written");
        fs::write(one.path("docs/old/newer"), "newer").expect("the file is written");
        let before = times(&one.path("docs"));
        settle(&world, &one, "second");
        assert_eq!(times(&one.path("docs")), before, "the server's clock is {offset_s} s from here");
        let is_received = || times(&two.path("docs")) == before;
        assert!(soon(is_received), "another device has {:?}, not {before:?}", times(&two.path("docs")));
        // A new device gets the times from the server.
        let three = world.device();
        assert_eq!(times(&three.path("docs")), before, "the server's clock is {offset_s} s from here");
        world.end(vec![one, two, three]);
    }
}

fn git(folder: &Path, arguments: &[&str]) -> String {
    let author = ["-c", "user.name=Ann", "-c", "user.email=ann@example.org", "-c", "safe.directory=*"];
    let mut command = Command::new("git");
    command.arg("-C").arg(folder).args(author).args(arguments);
    process::run(&mut command, 60).ok().stdout
}

#[test]
fn git_status_of_a_new_clone_is_clean_after_the_push() {
    if let Some(why) = lacking(true, &["cc", "git"]) {
        return skip(&why);
    }
    let source = tempfile::tempdir().expect("the temporary folder is created");
    git(source.path(), &["init", "--quiet"]);
    for number in 0..FILES {
        let folder = source.path().join(format!("folder{}", number % 7));
        fs::create_dir_all(&folder).expect("folder was created");
        fs::write(folder.join(format!("file{number}")), number.to_string()).expect("the file is written");
    }
    git(source.path(), &["add", "."]);
    git(source.path(), &["commit", "--quiet", "--message", "files"]);
    for offset_s in OFFSETS_S {
        let world = world(offset_s);
        let device = world.device();
        let from = source.path().display().to_string();
        git(&device.path("docs"), &["clone", "--quiet", "--no-local", &from, "clone"]);
        settle(&world, &device, "cloned");
        // `git diff-files` does not refresh the index, so it lists the files that git would have to read
        // again.
        assert_eq!(git(&device.path("docs/clone"), &["diff-files"]), "", "{offset_s} s");
        world.end(vec![device]);
    }
}
