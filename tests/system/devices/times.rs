//! Tests a device and a server with different clocks: the times that stat(2) shows come from the
//! machine that made the change, are the same everywhere, and do not change when they are sent.

#![cfg(target_os = "linux")]

use crate::support::process::{self, ok};
use crate::support::server::TestEnv;
use crate::support::world::{Device, World};
use crate::support::{eventually, missing_requirement, skip};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

/// The offsets of the server's clock: an hour behind, and an hour ahead.
const CLOCK_OFFSETS_SECS: [i64; 2] = [-3600, 3600];
/// Number of files in the cloned repository.
const FILES: usize = 60;

/// Returns mtime and ctime of everything below `root`, except for `marker`, which the tests create.
fn times(root: &Path) -> BTreeMap<PathBuf, [i64; 4]> {
    let mut result = BTreeMap::new();
    let mut pending = vec![root.to_path_buf()];
    while let Some(path) = pending.pop() {
        let metadata = path.symlink_metadata().expect("the file exists");
        if metadata.is_dir() {
            let entries = fs::read_dir(&path)
                .expect("the folder is listed")
                .map(|entry| entry.expect("the entry is readable").path());
            pending.extend(entries.filter(|path| !path.ends_with("marker")));
        }
        let times = [
            metadata.mtime(),
            metadata.mtime_nsec(),
            metadata.ctime(),
            metadata.ctime_nsec(),
        ];
        result.insert(
            path.strip_prefix(root)
                .expect("the path is below the folder")
                .to_path_buf(),
            times,
        );
    }
    result
}

/// Starts a server whose clock differs from the machine's by `offset_secs`, with the folder `docs`.
fn world(offset_secs: i64) -> World {
    let (clock, server_env) = TestEnv::new().with_clock();
    clock.set(offset_secs);
    let world = World::start_in(server_env);
    world
        .server()
        .client()
        .ok("MKCOL", "/dav/home/docs", &[], b"");
    world
}

/// Waits until all changes are sent, and until the device has received all changes of the server.
fn settle(world: &World, device: &Device, label: &str) {
    device.push();
    world
        .server()
        .client()
        .ok("PUT", "/dav/home/marker", &[], label.as_bytes());
    assert!(
        eventually(|| fs::read(device.path("marker")).is_ok_and(|body| body == label.as_bytes())),
        "{label}"
    );
}

/// Changes the times of files and folders in various ways.
fn change(docs: &Path) {
    let path = |name: &str| docs.join(name);
    fs::create_dir(path("folder")).expect("folder was created");
    for name in ["a", "b", "folder/c", "folder/d"] {
        fs::write(path(name), name).expect("the file is written");
    }
    symlink("a", path("link")).expect("symlink was created");
    fs::hard_link(path("a"), path("hard")).expect("the link is created");
    fs::rename(path("folder/c"), path("moved")).expect("the file is moved");
    fs::remove_file(path("folder/d")).expect("the file is removed");
    ok("chmod", &["600", &path("b").display().to_string()], 30);
    // Set the time of a folder to the past, after a file was created in it.
    let past = SystemTime::UNIX_EPOCH + Duration::from_secs(981_000_000);
    fs::create_dir(path("old")).expect("folder was created");
    fs::write(path("old/new"), "new").expect("the file is written");
    fs::File::open(path("old"))
        .expect("the file opens")
        .set_modified(past)
        .expect("times were set");
}

#[test]
fn push_preserves_timestamps() {
    if let Some(reason) = missing_requirement(true, &["cc"]) {
        return skip(&reason);
    }
    for offset_secs in CLOCK_OFFSETS_SECS {
        let world = world(offset_secs);
        let [one, two] = [world.device(), world.device()];
        change(&one.path("docs"));
        let before = times(&one.path("docs"));
        assert_eq!(before[Path::new("old")][0], 981_000_000);
        settle(&world, &one, "first");
        assert_eq!(
            times(&one.path("docs")),
            before,
            "the server's clock is off by {offset_secs} s"
        );
        fs::write(one.path("docs/a"), "again").expect("the file is written");
        fs::write(one.path("docs/old/newer"), "newer").expect("the file is written");
        let before = times(&one.path("docs"));
        settle(&world, &one, "second");
        assert_eq!(
            times(&one.path("docs")),
            before,
            "the server's clock is off by {offset_secs} s"
        );
        let is_received = || times(&two.path("docs")) == before;
        assert!(
            eventually(is_received),
            "another device has {:?}, not {before:?}",
            times(&two.path("docs"))
        );
        // A new device gets the times from the server.
        let three = world.device();
        assert_eq!(
            times(&three.path("docs")),
            before,
            "the server's clock is off by {offset_secs} s"
        );
        world.shut_down(vec![one, two, three]);
    }
}

fn git(folder: &Path, arguments: &[&str]) -> String {
    let author = [
        "-c",
        "user.name=Ann",
        "-c",
        "user.email=ann@example.org",
        "-c",
        "safe.directory=*",
    ];
    let mut command = Command::new("git");
    command.arg("-C").arg(folder).args(author).args(arguments);
    process::run(&mut command, 60).ok().stdout
}

#[test]
fn git_status_of_a_new_clone_is_clean_after_the_push() {
    if let Some(reason) = missing_requirement(true, &["cc", "git"]) {
        return skip(&reason);
    }
    let source = tempfile::tempdir().expect("the temporary folder is created");
    git(source.path(), &["init", "--quiet"]);
    for number in 0..FILES {
        let folder = source.path().join(format!("folder{}", number % 7));
        fs::create_dir_all(&folder).expect("folder was created");
        fs::write(folder.join(format!("file{number}")), number.to_string())
            .expect("the file is written");
    }
    git(source.path(), &["add", "."]);
    git(source.path(), &["commit", "--quiet", "--message", "files"]);
    for offset_secs in CLOCK_OFFSETS_SECS {
        let world = world(offset_secs);
        let device = world.device();
        let from = source.path().display().to_string();
        git(
            &device.path("docs"),
            &["clone", "--quiet", "--no-local", &from, "clone"],
        );
        settle(&world, &device, "cloned");
        // `git diff-files` does not refresh the index, so it lists the files that git would have to
        // read again.
        assert_eq!(
            git(&device.path("docs/clone"), &["diff-files"]),
            "",
            "{offset_secs} s"
        );
        world.shut_down(vec![device]);
    }
}
