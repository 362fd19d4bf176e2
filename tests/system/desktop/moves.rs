//! Tests dragging a folder to another project, and taking that back with Ctrl+Z.

use super::session::Desktop;
use std::fs;

const PHOTO_BYTES: usize = 8 << 20;
/// A point in the window on the right, which shows an empty folder.
const DROP_POINT: &str = "1150 700";

/// `hold` and `release` are xdotool commands for the keys that turn a drag into a move.
fn drag_and_undo(program: &str, [hold, release]: [&str; 2]) {
    let Some(desktop) = Desktop::start(&[program, "tesseract"]) else {
        return;
    };
    let photo = desktop.world.random_bytes(PHOTO_BYTES);
    desktop.put("docs/zebra/photo.zip", &photo);
    desktop.sh("mkdir Larder/private/inbox");
    for (folder, left) in [("docs", 0), ("../private/inbox", 700)] {
        desktop.spawn(&format!("{program} --new-window $D/{folder}"));
        let title = folder.rsplit('/').next().expect("the folder has a name");
        desktop.wait_for_output("xdotool getactivewindow getwindowname", title);
        desktop.sh(&format!(
            "xdotool getactivewindow windowsize --sync 700 970 windowmove {left} 0"
        ));
    }

    let server = desktop.world.server_env.mount_point();
    let is_only_in = |folder: &str| {
        ["home/docs", "private/inbox"].iter().all(|place| {
            let size = fs::metadata(server.join(place).join("zebra/photo.zip"));
            size.is_ok_and(|file| file.len() == PHOTO_BYTES as u64) == (*place == folder)
        })
    };
    let (x, y) = desktop.wait_for_text("zebra");
    // A drag only begins, and finds its target, if the pointer moves over time.
    let wiggle = "sleep 0.3 mousemove_relative 15 15 ".repeat(3);
    let drag = format!(
        "mousemove {x} {y} sleep 0.3 mousedown 1 {wiggle} {hold} mousemove {DROP_POINT} {wiggle} \
         mouseup 1 sleep 0.3 {release}"
    );
    desktop.repeat_input(&drag, || is_only_in("private/inbox"));

    let undo = format!("mousemove {DROP_POINT} click 1 key ctrl+z");
    desktop.repeat_input(&undo, || is_only_in("home/docs"));
    assert!(desktop.world.proxy.bytes_to_devices() < PHOTO_BYTES as u64 / 8);
    let mut client = desktop.world.server().client();
    for project in ["home", "private"] {
        let trash = client.ok("GET", &format!("/api/projects/{project}/trash"), &[], b"");
        assert!(!trash.text().contains("zebra"), "{}", trash.text());
    }
}

#[test]
fn nautilus_drags_to_another_project_and_undoes() {
    drag_and_undo("nautilus", ["", ""]);
}

#[test]
fn dolphin_drags_to_another_project_and_undoes() {
    drag_and_undo("dolphin", ["keydown shift", "keyup shift"]);
}
