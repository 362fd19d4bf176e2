//! Tests Delete, Undo, Restore and Empty in the file managers.

use super::file_managers::choose;
use super::session::Desktop;
use std::fs;

const PHOTO: &str = "docs/zebra/photo.zip";
const PHOTO_BYTES: usize = 8 << 20;
const LIST_TRASH: &str = "ls Larder/.Trash-$UID/files";

/// Shows a folder that contains the online-only folder `zebra`.
fn start(program: &str) -> Option<Desktop> {
    let desktop = Desktop::start(&[program, "tesseract"])?;
    desktop.put(PHOTO, &desktop.world.random_bytes(PHOTO_BYTES));
    desktop.open(program, "docs");
    Some(desktop)
}

fn is_deleted(desktop: &Desktop) -> bool {
    !desktop.on_server("docs/zebra").exists()
}

fn is_restored(desktop: &Desktop) -> bool {
    fs::metadata(desktop.on_server(PHOTO)).is_ok_and(|file| file.len() == PHOTO_BYTES as u64)
}

#[track_caller]
fn assert_nothing_was_downloaded(desktop: &Desktop) {
    assert!(desktop.world.proxy.bytes_to_devices() < PHOTO_BYTES as u64 / 8);
}

/// Presses Delete on the folder.
fn delete(desktop: &Desktop) {
    desktop.click("zebra");
    // A view that is still loading ignores the click, or drops the selection afterward.
    desktop.repeat_input("key ctrl+a Delete", || is_deleted(desktop));
    assert_eq!(desktop.sh(LIST_TRASH), "zebra");
}

/// Opens the trash in a new window, and returns where it shows the folder.
fn open_trash(desktop: &Desktop, program: &str) -> (usize, usize) {
    desktop.spawn(&format!("{program} trash:///"));
    desktop.wait_for_output("xdotool getactivewindow getwindowname | tr T t", "trash");
    desktop.sh("xdotool getactivewindow windowmove 0 0 windowsize --sync 1400 970");
    desktop.wait_for_text("zebra")
}

fn delete_restore_and_empty(program: &str) {
    let Some(desktop) = start(program) else {
        return;
    };
    delete(&desktop);
    desktop.repeat_input("key ctrl+z", || is_restored(&desktop));
    assert_eq!(desktop.sh(LIST_TRASH), "");

    delete(&desktop);
    desktop.put("apple/text.txt", b"text");
    desktop.sh("gio trash $D/apple");
    let entry = open_trash(&desktop, program);
    choose(&desktop, program, entry, "Restore");
    desktop.wait_until("the restore", || is_restored(&desktop));

    // Nemo and Caja have a button, and the others have a menu in the sidebar.
    if matches!(program, "nautilus" | "thunar") {
        if program == "thunar" {
            // Its last item for restoring also opens the original folder.
            desktop.wait_for_text("home/docs");
        }
        let (x, y) = desktop.wait_for_text("Trash");
        let open_menu = format!("mousemove {x} {y} click 3");
        desktop.repeat_input(&open_menu, || desktop.find("Empty Trash").is_some());
    }
    desktop.click("Empty Trash");
    desktop.wait_for_text("Cancel");
    let confirm = if program == "thunar" {
        "key alt+e"
    } else {
        "key alt+t"
    };
    desktop.repeat_input(confirm, || desktop.sh(LIST_TRASH).is_empty());
    desktop.wait_until("the trash to be empty", || {
        desktop
            .run("find Larder/.Trash-$UID -mindepth 2")
            .stdout
            .is_empty()
    });

    desktop.sh("larder push --wait; larder restore $D/apple");
    assert!(desktop.on_server("apple/text.txt").exists());
    assert!(is_restored(&desktop));
    assert_nothing_was_downloaded(&desktop);
}

#[test]
fn nautilus_deletes_undoes_restores_and_empties() {
    delete_restore_and_empty("nautilus");
}

#[test]
fn nemo_deletes_undoes_restores_and_empties() {
    delete_restore_and_empty("nemo");
}

#[test]
fn caja_deletes_undoes_restores_and_empties() {
    delete_restore_and_empty("caja");
}

#[test]
fn thunar_deletes_undoes_restores_and_empties() {
    delete_restore_and_empty("thunar");
}

#[test]
fn dolphin_deletes_restores_and_empties_without_downloading() {
    let Some(desktop) = start("dolphin") else {
        return;
    };
    let folder = desktop.wait_for_text("zebra");
    choose(&desktop, "dolphin", folder, "Delete without");
    desktop.wait_until("the deletion", || is_deleted(&desktop));

    // Dolphin's own trash omits the drive, so its users open the trash as a folder.
    let window_name = "xdotool getactivewindow getwindowname";
    // Dolphin can drop the beginning of a path that is typed key by key.
    desktop.spawn("printf %s ~/Larder/.Trash-$UID/files/ | xclip -selection clipboard");
    desktop.wait_for_output("xclip -o -selection clipboard", ".Trash");
    desktop.sh("xdotool key ctrl+l ctrl+v Return");
    desktop.wait_for_output(window_name, "files");
    desktop.repeat_input("key ctrl+a ctrl+x", || {
        let clipboard = desktop.run("xclip -o -selection clipboard -t text/uri-list");
        clipboard.stdout.contains("zebra")
    });
    desktop.sh("xdotool key alt+Left");
    desktop.wait_for_output(window_name, "docs");
    desktop.repeat_input("key ctrl+v", || is_restored(&desktop));

    desktop.sh("gio trash $D/docs/zebra");
    desktop.sh("xdotool key alt+Right");
    desktop.wait_for_output(window_name, "files");
    // If the view is still empty, these keys show a bar that also has a Cancel button.
    desktop.repeat_input("key ctrl+a shift+Delete", || {
        desktop.run(window_name).stdout.contains("Delete")
    });
    desktop.repeat_input("key alt+d", || desktop.sh(LIST_TRASH).is_empty());
    assert_nothing_was_downloaded(&desktop);
}
