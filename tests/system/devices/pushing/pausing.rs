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
