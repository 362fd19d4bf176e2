//! Tests that command-line transfers resume after every kind of interruption, and fail clearly if
//! they cannot.

use super::{FILE_BYTES, TIMEOUT_S, World, last_event};
use crate::support::disk::SmallDisk;
use crate::support::process::signal;
use crate::support::world::MIB;
use crate::support::{eventually, is_root, is_scaled_up, skip};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::FileExt;
use std::time::Duration;

fn received_bytes(event: &Value) -> usize {
    event["received_bytes"]
        .as_u64()
        .expect("the value is a number") as usize
}

#[test]
fn killed_receiver_downloads_only_the_rest() {
    let world = World::new();
    for name in ["trip/a", "trip/b/long", "trip/c"] {
        world.create_file(name, FILE_BYTES / 3);
    }
    world.create_file("trip/b/empty", 0);
    let sender = world.send(&["trip"]);
    let running = world.receive_half(&sender);
    running.kill();
    running.finish(TIMEOUT_S);
    world.receiver_proxy.pause_at(None);
    assert!(received_bytes(&last_event(world.receive(&sender))) < FILE_BYTES * 3 / 4);
    sender.assert_succeeds();
    world.assert_arrived("trip");
}

#[test]
fn damaged_partial_file_is_downloaded_again() {
    let world = World::new();
    world.create_file("film.mkv", FILE_BYTES);
    let sender = world.send(&["film.mkv"]);
    let running = world.receive_half(&sender);
    running.signal(libc::SIGINT);
    let interrupted = running.finish(TIMEOUT_S);
    assert!(
        interrupted.code() == 75 && interrupted.stderr.contains("interrupted"),
        "{interrupted}"
    );
    let part = fs::read_dir(world.ben.path("in/.film.mkv.larder-part"))
        .expect("the part is kept")
        .flatten()
        .next();
    let part = fs::File::options()
        .write(true)
        .open(part.expect("it has a file").path());
    part.and_then(|part| part.write_all_at(&[0; 4096], 8192))
        .expect("the file is written");
    world.receiver_proxy.pause_at(None);
    assert!(received_bytes(&last_event(world.receive(&sender))) > FILE_BYTES);
    sender.assert_succeeds();
    world.assert_arrived("film.mkv");
}

#[test]
fn transfer_survives_dropped_connections_and_a_server_restart() {
    let mut world = World::new();
    world.create_file("film.mkv", 2 * FILE_BYTES);
    let sender = world.send(&["film.mkv"]);
    let running = world.receive_half(&sender);
    for is_restarted in [false, true] {
        if is_restarted {
            world.server.kill();
            world.server = world.home.start();
        }
        [&world.sender_proxy, &world.receiver_proxy]
            .iter()
            .for_each(|proxy| proxy.redirect(Some(world.server.address())));
        world.receiver_proxy.pause_at(Some(
            world.receiver_proxy.bytes_to_devices() + FILE_BYTES as u64 / 2,
        ));
        assert!(
            eventually(|| world.receiver_proxy.is_paused()),
            "the transfer did not resume"
        );
    }
    world.receiver_proxy.pause_at(None);
    assert!(received_bytes(&last_event(running.finish(TIMEOUT_S))) < 2 * FILE_BYTES + 4 * MIB);
    sender.assert_succeeds();
    world.assert_arrived("film.mkv");
}

#[test]
fn transfer_survives_a_suspend_at_each_end() {
    // With the longer sleep of a scaled-up run, the server cancels the transfer because its sender
    // has left.
    let sleep = Duration::from_secs(if is_scaled_up() { 200 } else { 1 });
    let world = World::new();
    world.create_file("film.mkv", 3 * FILE_BYTES);
    let sender = world.send(&["film.mkv"]);
    let running = world.receive_half(&sender);
    signal(sender.process.id(), libc::SIGSTOP);
    world.receiver_proxy.pause_at(None);
    assert!(!running.exits_within(sleep), "the receiver waits");
    running.signal(libc::SIGSTOP);
    [&world.sender_proxy, &world.receiver_proxy]
        .iter()
        .for_each(|proxy| proxy.redirect(Some(world.server.address())));
    signal(sender.process.id(), libc::SIGCONT);
    assert!(!running.exits_within(sleep / 4));
    running.signal(libc::SIGCONT);
    assert!(received_bytes(&last_event(running.finish(TIMEOUT_S))) < 3 * FILE_BYTES + 4 * MIB);
    sender.assert_succeeds();
    world.assert_arrived("film.mkv");
}

#[test]
fn killed_sender_resumes_in_the_same_room() {
    for is_changed in [false, true] {
        let world = World::new();
        let path = world.create_file("film.mkv", 2 * FILE_BYTES);
        let sender = world.send(&["film.mkv"]);
        world.sender_proxy.pause_sending_at(Some(FILE_BYTES as u64));
        let running = world.receive_half(&sender);
        let code = sender.field("code").to_owned();
        drop(sender);
        world.sender_proxy.redirect(Some(world.server.address()));
        world.sender_proxy.pause_sending_at(None);
        world.receiver_proxy.pause_at(None);
        if is_changed {
            let file = fs::File::options().write(true).open(path);
            file.and_then(|file| file.write_all_at(b"other", 0))
                .expect("the file is written");
        }
        let sender = world.send(&["film.mkv", "--room", &code]);
        let received = received_bytes(&last_event(running.finish(TIMEOUT_S)));
        assert_eq!(
            received > 2 * FILE_BYTES + 3 * MIB,
            is_changed,
            "{received}"
        );
        assert!(
            received < 3 * FILE_BYTES + MIB,
            "parts of the old content must not be retried"
        );
        sender.assert_succeeds();
        world.assert_arrived("film.mkv");
    }
}

#[test]
fn ctrl_c_at_the_sender_stops_both_ends_and_keeps_partial_data() {
    let world = World::new();
    world.create_file("film.mkv", 3 * FILE_BYTES);
    let sender = world.send(&["film.mkv"]);
    let running = world.receive_half(&sender);
    signal(sender.process.id(), libc::SIGINT);
    assert_eq!(sender.process.exit_status().code(), Some(75));
    world.receiver_proxy.pause_at(None);
    let finished = running.finish(TIMEOUT_S);
    assert!(
        finished.code() == 1 && finished.stderr.contains("the sender canceled"),
        "{finished}"
    );
    // The transfer resumes even with a new code.
    let sender = world.send(&["film.mkv"]);
    assert!(received_bytes(&last_event(world.receive(&sender))) < 3 * FILE_BYTES - 3 * MIB);
    sender.assert_succeeds();
    world.assert_arrived("film.mkv");
}

#[test]
fn modified_file_fails_at_both_ends() {
    let world = World::new();
    let path = world.create_file("film.mkv", 3 * FILE_BYTES);
    let sender = world.send(&["film.mkv"]);
    let running = world.receive_half(&sender);
    let file = fs::File::options().write(true).open(path);
    file.and_then(|file| file.write_all_at(b"other", 0))
        .expect("the file is written");
    world.receiver_proxy.pause_at(None);
    let finished = running.finish(TIMEOUT_S);
    assert!(
        finished.code() == 1 && finished.stderr.contains("changed while it was being sent"),
        "{finished}"
    );
    assert_eq!(sender.process.exit_status().code(), Some(1));
    assert_eq!(world.names(), [".film.mkv.larder-part"]);
}

#[test]
fn full_disk_is_reported_at_both_ends() {
    if !is_root() {
        return skip("only root can mount a small disk");
    }
    let world = World::new();
    let disk = SmallDisk::mount(world.ben.path("in"));
    world.create_file("film.mkv", FILE_BYTES);
    let sender = world.send(&["film.mkv"]);
    let running = world.receive_half(&sender);
    assert!(disk.fill());
    world.receiver_proxy.pause_at(None);
    let check = |full: crate::support::process::ProcessOutput, why: &str| {
        assert!(
            full.code() == 1 && full.stderr.contains(why) && full.stderr.contains("free up space"),
            "{full}"
        );
        assert_eq!(
            sender.next_event("failed")["reason"],
            "the receiver's disk is full"
        );
    };
    check(running.finish(TIMEOUT_S), "No space left");
    // The next attempt detects the full disk before it starts.
    check(world.receive(&sender), "is full");
    disk.grow();
    assert!(received_bytes(&last_event(world.receive(&sender))) < FILE_BYTES * 3 / 4);
    sender.assert_succeeds();
    world.assert_arrived("film.mkv");
}
