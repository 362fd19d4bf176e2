//! Transfers between shells go on after each interruption, and fail clearly if they cannot.

use super::{LENGTH, LIMIT_S, World, last_event};
use crate::support::disk::SmallDisk;
use crate::support::process::signal;
use crate::support::world::MIB;
use crate::support::{is_root, is_scaled_up, skip, soon};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::FileExt;
use std::time::Duration;

fn received_bytes(event: &Value) -> usize {
    event["received_bytes"].as_u64().expect("there is a number") as usize
}

#[test]
fn a_killed_receiver_gets_only_the_rest() {
    let world = World::new();
    for name in ["trip/a", "trip/b/long", "trip/c"] {
        world.file(name, LENGTH / 3);
    }
    world.file("trip/b/empty", 0);
    let sender = world.send(&["trip"]);
    let running = world.receive_half(&sender);
    running.kill();
    running.finish(LIMIT_S);
    world.down.pause_at(None);
    assert!(received_bytes(&last_event(world.receive(&sender))) < LENGTH * 3 / 4);
    sender.succeeds();
    world.assert_arrived("trip");
}

#[test]
fn a_damaged_part_file_is_received_again() {
    let world = World::new();
    world.file("film.mkv", LENGTH);
    let sender = world.send(&["film.mkv"]);
    let running = world.receive_half(&sender);
    running.signal(libc::SIGINT);
    let interrupted = running.finish(LIMIT_S);
    assert!(interrupted.code() == 75 && interrupted.stderr.contains("interrupted"), "{interrupted}");
    let part =
        fs::read_dir(world.ben.path("in/.film.mkv.larder-part")).expect("the part is kept").flatten().next();
    let part = fs::File::options().write(true).open(part.expect("it has a file").path());
    part.and_then(|part| part.write_all_at(&[0; 4096], 8192)).expect("the file is written");
    world.down.pause_at(None);
    assert!(received_bytes(&last_event(world.receive(&sender))) > LENGTH);
    sender.succeeds();
    world.assert_arrived("film.mkv");
}

#[test]
fn a_transfer_outlasts_cut_connections_and_its_server() {
    let mut world = World::new();
    world.file("film.mkv", 2 * LENGTH);
    let sender = world.send(&["film.mkv"]);
    let running = world.receive_half(&sender);
    for is_restarted in [false, true] {
        if is_restarted {
            world.server.kill();
            world.server = world.home.start();
        }
        [&world.up, &world.down].iter().for_each(|proxy| proxy.redirect(Some(world.server.address())));
        world.down.pause_at(Some(world.down.moved() + LENGTH as u64 / 2));
        assert!(soon(|| world.down.is_paused()), "it goes on");
    }
    world.down.pause_at(None);
    assert!(received_bytes(&last_event(running.finish(LIMIT_S))) < 2 * LENGTH + 4 * MIB);
    sender.succeeds();
    world.assert_arrived("film.mkv");
}

#[test]
fn a_transfer_outlasts_a_closed_lid_at_each_end() {
    // With the longer time, the server cancels the transfer because its sender has left.
    let sleep = Duration::from_secs(if is_scaled_up() { 200 } else { 1 });
    let world = World::new();
    world.file("film.mkv", 3 * LENGTH);
    let sender = world.send(&["film.mkv"]);
    let running = world.receive_half(&sender);
    signal(sender.process.id(), libc::SIGSTOP);
    world.down.pause_at(None);
    assert!(!running.ended_within(sleep), "the receiver waits");
    running.signal(libc::SIGSTOP);
    [&world.up, &world.down].iter().for_each(|proxy| proxy.redirect(Some(world.server.address())));
    signal(sender.process.id(), libc::SIGCONT);
    assert!(!running.ended_within(sleep / 4));
    running.signal(libc::SIGCONT);
    assert!(received_bytes(&last_event(running.finish(LIMIT_S))) < 3 * LENGTH + 4 * MIB);
    sender.succeeds();
    world.assert_arrived("film.mkv");
}

#[test]
fn a_killed_sender_goes_on_in_the_same_room() {
    for is_changed in [false, true] {
        let world = World::new();
        let path = world.file("film.mkv", 2 * LENGTH);
        let sender = world.send(&["film.mkv"]);
        world.up.pause_sending_at(Some(LENGTH as u64));
        let running = world.receive_half(&sender);
        let code = sender.field("code").to_owned();
        drop(sender);
        world.up.redirect(Some(world.server.address()));
        world.up.pause_sending_at(None);
        world.down.pause_at(None);
        if is_changed {
            let file = fs::File::options().write(true).open(path);
            file.and_then(|file| file.write_all_at(b"other", 0)).expect("the file is written");
        }
        let sender = world.send(&["film.mkv", "--room", &code]);
        let received = received_bytes(&last_event(running.finish(LIMIT_S)));
        assert_eq!(received > 2 * LENGTH + 3 * MIB, is_changed, "{received}");
        assert!(received < 3 * LENGTH + MIB, "parts of other content are not tried");
        sender.succeeds();
        world.assert_arrived("film.mkv");
    }
}

#[test]
fn ctrl_c_at_the_sender_ends_both_and_keeps_the_part() {
    let world = World::new();
    world.file("film.mkv", 3 * LENGTH);
    let sender = world.send(&["film.mkv"]);
    let running = world.receive_half(&sender);
    signal(sender.process.id(), libc::SIGINT);
    assert_eq!(sender.process.ended().code(), Some(75));
    world.down.pause_at(None);
    let ended = running.finish(LIMIT_S);
    assert!(ended.code() == 1 && ended.stderr.contains("the sender has cancelled it"), "{ended}");
    // Also with another code.
    let sender = world.send(&["film.mkv"]);
    assert!(received_bytes(&last_event(world.receive(&sender))) < 3 * LENGTH - 3 * MIB);
    sender.succeeds();
    world.assert_arrived("film.mkv");
}

#[test]
fn a_file_that_changes_fails_at_both_ends() {
    let world = World::new();
    let path = world.file("film.mkv", 3 * LENGTH);
    let sender = world.send(&["film.mkv"]);
    let running = world.receive_half(&sender);
    let file = fs::File::options().write(true).open(path);
    file.and_then(|file| file.write_all_at(b"other", 0)).expect("the file is written");
    world.down.pause_at(None);
    let ended = running.finish(LIMIT_S);
    assert!(ended.code() == 1 && ended.stderr.contains("has changed while it was sent"), "{ended}");
    assert_eq!(sender.process.ended().code(), Some(1));
    assert_eq!(world.names(), [".film.mkv.larder-part"]);
}

#[test]
fn a_full_disk_is_said_at_both_ends() {
    if !is_root() {
        return skip("only root can mount a small disk");
    }
    let world = World::new();
    let disk = SmallDisk::mount(world.ben.path("in"));
    world.file("film.mkv", LENGTH);
    let sender = world.send(&["film.mkv"]);
    let running = world.receive_half(&sender);
    assert!(disk.fill());
    world.down.pause_at(None);
    let check = |full: crate::support::process::Finished, why: &str| {
        assert!(
            full.code() == 1 && full.stderr.contains(why) && full.stderr.contains("free space"),
            "{full}"
        );
        assert_eq!(sender.next("failed")["why"], "the receiver's disk is full");
    };
    check(running.finish(LIMIT_S), "No space left");
    // The next attempt knows it before it begins.
    check(world.receive(&sender), "is full");
    disk.grow();
    assert!(received_bytes(&last_event(world.receive(&sender))) < LENGTH * 3 / 4);
    sender.succeeds();
    world.assert_arrived("film.mkv");
}
