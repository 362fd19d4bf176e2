//! Tests that a device completes recently opened files, and keeps them up to date.

use crate::support::eventually;
use crate::support::remote::{RemoteWorld, names};
use std::fs::File;
use std::io::Read;

const TIMEOUT_SECS: u64 = 120;
const DAY_SECS: i64 = 24 * 3600;

/// Returns the state of a file in the mount, such as `online-only`.
fn state(world: &RemoteWorld, name: &str) -> String {
    let mut value = [0; 32];
    let len = rustix::fs::getxattr(world.file(name), "user.larder.state", &mut value[..]);
    String::from_utf8_lossy(&value[..len.unwrap_or(0)]).into_owned()
}

/// Waits until the mount has heard of `count` closed files, because close(2) does not wait for
/// that.
#[track_caller]
fn wait_for_closes(world: &RemoteWorld, count: u32) {
    let metrics = || {
        world
            .device
            .run(&["admin", "stats", "--metrics"], TIMEOUT_SECS)
    };
    let expected = format!("_count{{op=\"release\"}} {count}\n");
    assert!(
        eventually(|| metrics().stdout.contains(&expected)),
        "{}",
        metrics()
    );
}

/// Gives the files new content on the server, and waits until the device has fetched the last one.
#[track_caller]
fn edit_until_last_is_fetched(world: &RemoteWorld, files: &[&str]) -> Vec<u8> {
    let mut content = Vec::new();
    for (number, name) in files.iter().enumerate() {
        content = world.random_bytes(100_000 + number as u64);
        // Editors save by replacing the file.
        world.put("new", &content);
        let destination = format!("/dav/home/{name}");
        world.send("MOVE", "new", &[("Destination", &destination)]);
    }

    let last = files.last().expect("there is a file");
    let has_arrived = || {
        let size = world.file(last).metadata().map(|metadata| metadata.len());
        size.is_ok_and(|size| size == content.len() as u64) && state(world, last) == "available"
    };
    assert!(eventually(has_arrived), "{}", state(world, last));
    world.wait_until_idle();
    content
}

#[test]
fn a_document_opens_offline_after_a_colleague_has_edited_it() {
    let Some(world) = RemoteWorld::with_clock(&[]) else {
        return;
    };
    for name in ["old", "freed", "untouched", "report"] {
        world.put(name, &world.random_bytes(1000));
    }
    world.put("video", &world.random_bytes(33 << 20));
    let device = world.mount();
    names(&world.device.mount_point());

    world.read("old").expect("the file is read");
    wait_for_closes(&world, 1);
    world.clock().set(15 * DAY_SECS);
    for name in ["freed", "report"] {
        world.read(name).expect("the file is read");
    }
    let mut video = File::open(world.file("video")).expect("the file opens");
    video.read_exact(&mut [0; 100]).expect("the start is read");
    drop(video);
    wait_for_closes(&world, 4);
    world.wait_until_idle();
    let freed = world.file("freed").display().to_string();
    world.device.run(&["free", &freed], TIMEOUT_SECS).ok();

    // The list survives a restart.
    device.stop();
    let device = world.mount();
    let report =
        edit_until_last_is_fetched(&world, &["old", "freed", "untouched", "video", "report"]);
    for name in ["old", "freed", "untouched", "video"] {
        assert_eq!(state(&world, name), "online-only", "{name}");
    }

    world.proxy.redirect(None);
    assert!(world.read("report").is_ok_and(|read| read == report));
    world.shut_down(device);
}

#[test]
fn a_partly_read_document_is_completed_despite_a_restart_and_opens_offline() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let content = world.random_bytes(3 << 20);
    world.put("ticket", &content);
    let device = world.mount();
    let mut ticket = File::open(world.file("ticket")).expect("the file opens");
    ticket.read_exact(&mut [0; 100]).expect("the start is read");
    drop(ticket);
    world.proxy.redirect(None);
    device.stop();

    world.proxy.redirect(Some(world.server().address()));
    let device = world.mount();
    assert!(eventually(|| state(&world, "ticket") == "available"));
    world.wait_until_idle();
    device.stop();

    world.proxy.redirect(None);
    let device = world.mount();
    assert!(world.read("ticket").is_ok_and(|read| read == content));
    world.shut_down(device);
}
