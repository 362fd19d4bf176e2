//! Tests the launcher's window, and what the desktop shows of a synced folder.

use super::session::Desktop;

const LAUNCH: &str = "gio launch .local/share/applications/org.larder.Transfers.desktop";

#[test]
fn the_launcher_mounts_the_drive_and_controls_its_transfers_offline() {
    let Some(desktop) = Desktop::start(&["tesseract"]) else {
        return;
    };
    desktop.put("letter.txt", b"dear");
    desktop.cause_conflict("letter.txt");
    // Transfers of these two files would push the blocked programs out of the window.
    desktop.sh("larder push --wait && cat $D/letter.txt");
    desktop.world.disconnect();
    desktop.sh(
        "head -c 4M /dev/urandom >$D/holiday.mkv; larder block add aardvark; larder umount Larder",
    );

    desktop.spawn(LAUNCH);
    for text in ["holiday", "Conflict", "waiting"] {
        desktop.wait_for_text(text);
    }
    desktop.sh("test -f $D/holiday.mkv");

    // This comes first, because a pause changes the height of the rows above the list.
    desktop.sh("xdotool key alt+b");
    // The button is at the end of the same row.
    let (x, y) = desktop.wait_for_text("aardvark");
    desktop.sh(&format!("xdotool mousemove {} {y} click 1", x + 350));
    desktop.wait_until("the program to be unblocked", || {
        !desktop.sh("larder block list").contains("aardvark")
    });

    desktop.click("Pause");
    desktop.wait_for_output("larder transfers --json", r#""state":"paused""#);
    desktop.click("Resume");
    desktop.wait_for_output("larder transfers --json", r#""paused":[]"#);

    desktop.sh("xdotool key alt+p");
    desktop.wait_for_output("larder transfers --json", r#""mode":"paused""#);
}

#[test]
fn a_synced_folder_has_a_menu_and_notifications_without_a_mount() {
    let Some(desktop) = Desktop::start(&["nemo", "tesseract"]) else {
        return;
    };
    desktop.sh("mkdir Videos $D/videos; larder push --wait; larder limit --up 8KiB/s");
    desktop.sh("larder umount Larder; head -c 4M /dev/urandom >Videos/holiday.mkv");
    desktop.sh("larder sync --keep Videos home/videos");
    desktop.wait_for_output("larder transfers", "holiday");

    desktop.open("nemo", "../../Videos");
    let file = desktop.wait_for_text("holiday");
    super::file_managers::choose(&desktop, "nemo", file, "Pause transfer");
    desktop.wait_for_output("larder transfers --json", r#""state":"paused""#);
    super::file_managers::choose(&desktop, "nemo", file, "Resume transfer");
    desktop.wait_for_output("larder transfers --json", r#""paused":[]"#);

    desktop.sh("mv Videos Elsewhere");
    desktop.wait_for_output("grep summary: notifications", "A folder is not up to date");
}
