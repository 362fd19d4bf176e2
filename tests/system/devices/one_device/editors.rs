//! Tests programs that replace files by renaming, write in place, and use lock files.

use super::{assert_converged, rounds};
use crate::support::process::run;
use crate::support::world::World;
use crate::support::{missing_requirement, skip};
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::process::Command;

/// Number of times that a document is saved.
const SAVES: u64 = 40;
/// Time limit of a program, in seconds.
const TIMEOUT_SECS: u64 = 120;

#[test]
fn documents_saved_by_renaming_cause_no_conflict_copies() {
    let Some(world) = World::new() else { return };
    let device = world.device();
    for save in 0..SAVES * rounds() {
        // Like LibreOffice: create a lock file, rename a new file over the document, and keep a
        // backup as a hard link.
        let lock = device.path(".~lock.letter.odt#");
        let new = device.path(&format!("lu{save}.tmp"));
        fs::write(&lock, b"me, here").expect("the file is locked");
        let old = OpenOptions::new()
            .append(true)
            .create(true)
            .open(device.path("letter.odt"))
            .expect("the file opens");
        let mut file = File::create(&new).expect("file was created");
        file.write_all(&world.random_bytes(20_000 + save as usize))
            .expect("the data is written");
        if save % 3 == 0 {
            file.sync_all().expect("the file is synced");
        }
        if save % 4 == 1 {
            let _ = fs::remove_file(device.path("letter.bak"));
            fs::hard_link(device.path("letter.odt"), device.path("letter.bak"))
                .expect("the link is created");
        }
        fs::rename(&new, device.path("letter.odt")).expect("the file is renamed");
        // A program that has the old file open keeps using it. Writes through the handle of the new
        // file still reach it after the rename.
        (&old).write_all(b"late").expect("the data is written");
        file.write_all_at(b"and more", 5)
            .expect("the data is written");
        drop((old, file));
        if save % 5 == 0 {
            device.push();
        }
        fs::remove_file(&lock).expect("the file is unlocked");
    }
    assert_converged(&world, &device);
    world.shut_down(vec![device]);
}

#[test]
fn logs_rotated_while_written_cause_no_conflict_copies() {
    let Some(world) = World::new() else { return };
    let device = world.device();
    let mut writers: Vec<File> = Vec::new();
    for round in 0..20 * rounds() {
        let mut log = OpenOptions::new()
            .append(true)
            .create(true)
            .open(device.path("log"))
            .expect("the file opens");
        log.write_all(format!("line {round}\n").as_bytes())
            .expect("the data is written");
        log.sync_data().expect("the file is synced");
        if round % 3 == 0 {
            // `larder push` fails while an open file has writes that it cannot send.
            for older in &writers {
                older.sync_data().expect("the file is synced");
            }
            device.push();
        }
        match round % 4 {
            0 => fs::remove_file(device.path("log")).expect("the file is removed"),
            1 => fs::rename(device.path("log"), device.path("log.1")).expect("the log is rotated"),
            2 => {
                fs::write(device.path("log.new"), b"from the start\n")
                    .expect("the file is written");
                fs::rename(device.path("log.new"), device.path("log"))
                    .expect("the file is replaced");
            }
            _ => {}
        }
        log.write_all(b"late\n").expect("the data is written");
        writers.push(log);
        if writers.len() > 5 {
            let mut oldest = writers.remove(0);
            oldest.write_all(b"last\n").expect("the data is written");
        }
    }
    drop(writers);
    assert_converged(&world, &device);
    world.shut_down(vec![device]);
}

#[test]
fn git_and_rsync_cause_no_conflict_copies() {
    if let Some(reason) = missing_requirement(true, &["git", "rsync"]) {
        return skip(&reason);
    }
    let Some(world) = World::new() else { return };
    let device = world.device();
    let run_ok = |program: &str, arguments: &[&str]| {
        let mut command = Command::new(program);
        command
            .args(arguments)
            .current_dir(device.env.mount_point())
            .env("HOME", device.env.path("home"));
        run(&mut command, TIMEOUT_SECS).ok();
    };
    run_ok("git", &["init", "-q", "-b", "main", "one"]);
    for name in ["user.name", "user.email"] {
        run_ok("git", &["-C", "one", "config", name, "tester"]);
    }
    let source = device.env.path("source");
    fs::create_dir(&source).expect("folder was created");
    for round in 0..8 * rounds() {
        for file in 0..5 {
            device.write(&format!("one/file{file}"), &world.random_bytes(3000));
        }
        run_ok("git", &["-C", "one", "add", "."]);
        run_ok(
            "git",
            &["-C", "one", "commit", "-q", "-m", &format!("round {round}")],
        );
        if round % 4 == 3 {
            run_ok("git", &["-C", "one", "gc", "-q", "--prune=now"]);
        }
        fs::write(source.join("image"), world.random_bytes(2_000_000))
            .expect("the file is written");
        fs::write(source.join("notes"), format!("round {round}")).expect("the file is written");
        let from = format!("{}/", source.display());
        run_ok(
            "rsync",
            &["-a", "--inplace", "--no-whole-file", &from, "in-place"],
        );
        run_ok("rsync", &["-a", &from, "renamed"]);
    }
    run_ok("git", &["clone", "-q", "one", "two"]);
    run_ok("git", &["-C", "two", "fsck", "--full"]);
    run_ok("git", &["-C", "one", "fsck", "--full"]);
    assert_converged(&world, &device);
    world.shut_down(vec![device]);
}
