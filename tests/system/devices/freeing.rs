//! Tests that `larder free` returns disk space, and never drops content that is still needed.

#![cfg(target_os = "linux")]

use super::cache_size::disk_usage;
use crate::server::maintenance::flip_bit;
use crate::support::disk::SmallDisk;
use crate::support::process::ProcessOutput;
use crate::support::remote::{MIB, RemoteWorld};
use crate::support::world::push;
use crate::support::{eventually, is_root, skip};
use std::fs::{self, File};
use std::io::{self, Read, Write};

fn run(world: &RemoteWorld, command: &str, name: &str) -> ProcessOutput {
    let path = world.file(name).display().to_string();
    world.device.run(&[command, &path], 120)
}

/// Writes a file with random content, and returns that content.
fn write(world: &RemoteWorld, name: &str, len: u64) -> Vec<u8> {
    let content = world.random_bytes(len);
    fs::write(world.file(name), &content).expect("the file is written");
    content
}

/// Returns the disk space of the device's log, rounded down.
fn log_mib(world: &RemoteWorld) -> u64 {
    disk_usage(&world.device.data_dir().join("segments")) / MIB
}

/// Creates `folder` with cached files that have since been edited, replaced, moved and deleted.
fn work_in(world: &RemoteWorld, folder: &str) {
    let name = |name: &str| format!("{folder}/{name}");
    let file = |file: &str| world.file(&name(file));
    for below in ["ours", "theirs"] {
        fs::create_dir_all(file(below)).expect("the folder is created");
    }
    for own in ["edited", "saved", "moved", "ours/deleted", "theirs/deleted"] {
        write(world, &name(own), 3 * MIB);
    }
    push(&world.device);

    let edited = File::options().append(true).open(file("edited"));
    let appended = edited.and_then(|mut edited| edited.write_all(b"more"));
    appended.expect("the file is edited");
    fs::rename(file("moved"), file("saved")).expect("the file is replaced");
    fs::remove_dir_all(file("ours")).expect("the folder is deleted");
    push(&world.device);
    world.send("DELETE", &name("theirs"), &[]);
    assert!(eventually(|| !file("theirs").exists()));
}

#[test]
fn freeing_everything_returns_the_disk_space() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let device = world.mount();
    work_in(&world, "work");
    let edited = world.read("work/edited").expect("the file is read");

    run(&world, "free", "").ok();
    assert_eq!(log_mib(&world), 0);
    let status = run(&world, "status", "").ok().stdout;
    assert!(
        status.contains("0 B pinned, 0 B cached, 0 B unsent\n"),
        "{status}"
    );
    assert!(world.read("work/edited").expect("the file is fetched") == edited);
    world.shut_down(device);
}

#[test]
fn freeing_or_excluding_a_folder_covers_its_edited_and_deleted_files() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let device = world.mount();
    write(&world, "other", 2 * MIB);
    for command in ["free", "exclude"] {
        work_in(&world, command);
        run(&world, command, command).ok();
        assert_eq!(log_mib(&world), 2, "{command}");
    }
    world.shut_down(device);
}

#[test]
fn freeing_works_on_a_disk_that_another_program_has_filled() {
    if !is_root() {
        return skip("only root can mount a small disk");
    }
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let _disk = SmallDisk::with_size(world.device.data_dir(), 200);
    let device = world.mount();
    write(&world, "pinned", 2 * MIB);
    work_in(&world, "work");
    run(&world, "pin", "pinned").ok();

    let filler = File::create(world.device.data_dir().join("filler"));
    let filled = filler.and_then(|mut filler| io::copy(&mut io::repeat(1), &mut filler));
    assert!(filled.is_err_and(|error| error.kind() == io::ErrorKind::StorageFull));
    run(&world, "free", "").ok();
    assert_eq!(log_mib(&world), 2);
    world.shut_down(device);
}

#[test]
fn an_open_file_keeps_content_that_the_server_never_got() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let device = world.mount();
    world.device.run(&["limit", "--metered"], 60).ok();
    let content = write(&world, "temporary", 2 * MIB);
    let mut reader = File::open(world.file("temporary")).expect("the file opens");
    write(&world, "closed", 4 * MIB);
    for name in ["temporary", "closed"] {
        fs::remove_file(world.file(name)).expect("the file is deleted");
    }

    run(&world, "free", "").ok();
    assert_eq!(log_mib(&world), 2);
    let mut read = Vec::new();
    reader.read_to_end(&mut read).expect("the file is read");
    assert!(read == content);

    drop(reader);
    run(&world, "free", "").ok();
    assert_eq!(log_mib(&world), 0);
    world.shut_down(device);
}

#[test]
fn freeing_keeps_a_file_that_is_damaged_on_the_server() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let device = world.mount();
    let photo = write(&world, "photo", 20_000);
    push(&world.device);
    // A device that may send would repair the server.
    world.device.run(&["pause"], 60).ok();
    flip_bit(&world.server_env, &photo);
    world.server_env.run(&["admin", "scrub"], 60);

    let kept = run(&world, "free", "");
    assert!(
        kept.code() == 1 && kept.stdout.contains("the last copy"),
        "{kept}"
    );
    let status = run(&world, "status", "photo").stdout;
    assert!(status.contains("Available on this device"), "{status}");
    device.stop();
}

#[test]
fn a_freed_version_does_not_replace_a_file_while_offline() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let device = world.mount();
    write(&world, "report", MIB);
    push(&world.device);
    run(&world, "free", "report").ok();
    world.proxy.redirect(None);
    let newest = write(&world, "report", MIB);

    let rejected = run(&world, "restore", "report");
    assert!(
        rejected.stderr.contains("not stored on this device"),
        "{rejected}"
    );
    assert!(world.read("report").expect("the file is read") == newest);
    world.proxy.redirect(Some(world.server().address()));
    world.shut_down(device);
}

#[test]
fn a_freed_file_that_was_never_sent_is_not_restored() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let device = world.mount();
    fs::create_dir(world.file("trip")).expect("the folder is created");
    world.device.run(&["limit", "--metered"], 60).ok();
    write(&world, "trip/film", 2 * MIB);
    fs::remove_file(world.file("trip/film")).expect("the file is deleted");
    world.device.run(&["limit", "--online"], 60).ok();
    run(&world, "free", "trip").ok();

    let rejected = run(&world, "restore", "trip/film");
    assert!(
        rejected.code() != 0 && !world.file("trip/film").exists(),
        "{rejected}"
    );
    world.shut_down(device);
}
