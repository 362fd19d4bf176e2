//! Tests what the commands say about a paused upload.

use crate::support::eventually;
use crate::support::world::{MIB, World};
use std::fs;

#[test]
fn a_paused_file_is_never_reported_as_sent() {
    let Some(world) = World::new() else { return };
    let device = world.device();
    fs::create_dir(device.path("later")).expect("the folder is created");
    let [folder, video] =
        ["later", "later/video.mp4"].map(|name| device.path(name).display().to_string());
    device.env.run(&["pause", &folder], 30).ok();
    device.write("later/video.mp4", &world.random_bytes(8 * MIB));
    device.write("letter", b"text");

    let output = device.env.run(&["push", "--wait"], 30);
    assert!(
        output.code() != 0 && output.stderr.contains("/later is paused"),
        "{output}"
    );
    assert_eq!(world.get("letter"), b"text");
    assert_eq!(
        device.env.json(&["status", &video], 30)["state"],
        "Not on the server yet: paused"
    );
    assert_eq!(device.env.run(&["admin", "cancel", &video], 30).code(), 1);

    fs::remove_dir_all(&folder).expect("the folder is deleted");
    assert!(eventually(|| device.pending_changes() == 0));
    assert!(world.proxy.bytes_to_server() < MIB as u64);
    world.shut_down(vec![device]);
}

#[test]
fn a_trashed_upload_continues_once_someone_else_restores_its_folder() {
    let Some(world) = World::new() else { return };
    let device = world.device();
    for folder in ["trip", ".Trash-1000/files"] {
        fs::create_dir_all(device.path(folder)).expect("the folder is created");
    }
    device.env.run(&["push", "--wait"], 60).ok();
    device.env.run(&["pause"], 60).ok();
    let video = world.random_bytes(2 * MIB);
    device.write("trip/video.mp4", &video);
    device.env.run(&["push"], 60);
    device.env.wait_until_idle();
    fs::rename(device.path("trip"), device.path(".Trash-1000/files/trip")).expect("it is trashed");
    device.env.run(&["resume"], 60).ok();
    let output = device.env.run(&["push", "--wait"], 60);
    assert!(output.stderr.contains("was trashed"), "{output}");

    let destination = [("Destination", "/dav/home/trip")];
    world.server().client().ok(
        "MOVE",
        "/dav/home/.Trash-1000/files/trip",
        &destination,
        b"",
    );

    assert!(eventually(|| device.pending_changes() == 0));
    assert!(world.get("trip/video.mp4") == video);
    world.shut_down(vec![device]);
}
