//! The tests that run in several file managers. Each takes the name of the program.

use super::screen::{Color, is_near};
use super::session::{Desktop, TIMEOUT_SECS};
use crate::support::process;
use crate::support::remote::names;
use crate::support::server::PASSWORD;
use std::fs;
use std::time::Duration;

pub fn browsing_shows_thumbnails_and_downloads_nothing(program: &str) {
    let Some(desktop) = Desktop::start(&[program, "ffmpeg"]) else {
        return;
    };
    let album = desktop.on_server("album");
    let script = ["-c", include_str!("album.py"), &album.display().to_string()];
    process::ok("/usr/bin/python3", &script, TIMEOUT_SECS);

    let mut album_bytes = 0;
    let mut client = desktop.world.server().client();
    for name in names(&album) {
        album_bytes += fs::metadata(album.join(&name)).expect("it exists").len();
        // PCManFM would not wait for a busy server to generate them all.
        if program == "pcmanfm" {
            let url = format!("/api/projects/home/files/album/{name}?thumb=256");
            client.ok("GET", &url, &[], b"");
        }
    }
    desktop
        .world
        .proxy
        .set_round_trip(Duration::from_millis(100));
    desktop.put("notes/zebra.txt", b"opened");

    let before = desktop.world.proxy.bytes_to_devices();
    desktop.open(program, "album");
    for (color, count) in [([255, 0, 255], 40), ([0, 255, 255], 6), ([0, 255, 0], 2)] {
        desktop.wait_until(&format!("{count} thumbnails"), || {
            desktop.count_areas(500, |pixel| is_near(pixel, color, 50)) == count
        });
    }
    let transferred = desktop.world.proxy.bytes_to_devices() - before;
    println!("{program} has transferred {transferred} of {album_bytes} bytes");
    assert!(transferred <= album_bytes / 50);
    assert_eq!(desktop.sh("larder status --json --why-fetched $D"), "[]");

    // Copying a file whose thumbnail was just rejected still downloads it, and so does opening one.
    desktop.click("photo-17");
    let clipboard = || {
        desktop
            .run("xclip -o -selection clipboard -t text/uri-list")
            .stdout
    };
    desktop.repeat_input("key ctrl+c", || clipboard().contains("photo-17"));
    desktop.open(program, "../../Copies");
    desktop.repeat_input("mousemove 900 600 click 1 key ctrl+v", || {
        !desktop.sh("ls Copies").is_empty()
    });
    let original = fs::read(album.join("photo-17.jpg")).ok();
    desktop.wait_until("the copy", || {
        fs::read(desktop.home().join("Copies/photo-17.jpg")).ok() == original
    });

    desktop.open(program, "notes");
    desktop.click("zebra");
    desktop.repeat_input("key Return", || desktop.sh("cat opened").contains("opened"));
}

/// Returns the background color of an emblem.
fn emblem_color(emblem: &str) -> Color {
    let icons = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/desktop/icons");
    let svg = fs::read_to_string(format!("{icons}/emblem-larder-{emblem}.svg")).expect(emblem);
    let (_, digits) = svg.split_once("fill=\"#").expect("the icon has a color");
    [0, 2, 4].map(|start| u8::from_str_radix(&digits[start..start + 2], 16).expect("it is valid"))
}

#[track_caller]
fn wait_for_emblems(desktop: &Desktop, emblem: &str, count: usize) {
    let color = emblem_color(emblem);
    // Some versions of GNOME Files draw emblems with an opacity of 55 %.
    let dimmed = color.map(|channel| (f32::from(channel) * 0.55 + 255.0 * 0.45) as u8);
    let is_emblem = |pixel| is_near(pixel, color, 2) || is_near(pixel, dimmed, 2);
    desktop.wait_until(&format!("{count} emblems {emblem:?}"), || {
        desktop.count_areas(30, is_emblem) == count
    });
}

pub fn emblems_follow_the_state_of_files_and_folders(program: &str) {
    let Some(desktop) = Desktop::start(&[program]) else {
        return;
    };
    for path in ["docs/Köln #1 100%.txt", "docs/folder/deep/inner.txt"] {
        desktop.put(path, &desktop.world.random_bytes(1 << 20));
    }
    desktop.open(program, "docs");
    wait_for_emblems(&desktop, "online-only", 2);

    for (script, emblem) in [
        ("cat *.txt */*/* >/dev/null", "cached"),
        ("larder free .", "online-only"),
        ("larder limit --down 8KiB/s; larder pin .", "downloading"),
        ("larder pause .", "paused"),
        ("larder limit --down off; larder resume .", "pinned"),
        ("larder pause; echo more | tee -a *.txt */*/*", "unsent"),
        ("larder resume", "pinned"),
        ("larder unpin .", "cached"),
    ] {
        desktop.sh(&format!("cd $D/docs; {script}"));
        wait_for_emblems(&desktop, emblem, 2);
    }

    desktop.cause_conflict("docs/folder/deep/inner.txt");
    wait_for_emblems(&desktop, "conflict", 1);
    desktop.put("docs/folder/new.txt", b"from someone else");
    desktop.sh("larder conflicts $D/docs/folder/deep/inner.txt --keep both");
    wait_for_emblems(&desktop, "online-only", 1);

    // A device that has died cannot vouch for anything.
    wait_for_emblems(&desktop, "cached", 1);
    desktop.sh("pkill -KILL -U $UID -f 'larder [m]ount'");
    wait_for_emblems(&desktop, "cached", 0);
}

pub fn a_window_shows_what_others_add_and_delete(program: &str) {
    let Some(desktop) = Desktop::start(&[program, "tesseract"]) else {
        return;
    };
    fs::create_dir(desktop.on_server("docs")).expect("the folder is created");
    desktop.wait_for_output("ls $D", "docs");
    desktop.open(program, "docs");

    for name in ["apple", "zebra"] {
        desktop.put(&format!("docs/{name}.txt"), b"text");
        desktop.wait_for_text(name);
    }
    fs::remove_file(desktop.on_server("docs/apple.txt")).expect("the file is removed");
    desktop.wait_until("the file to go", || desktop.find("apple").is_none());
    desktop.wait_for_text("zebra");
}

/// Chooses `item` in the context menu of the file whose name is at `(x, y)`.
#[track_caller]
pub fn choose(desktop: &Desktop, program: &str, (x, y): (usize, usize), item: &str) {
    let open_menu = || {
        let click = format!("mousemove {x} {y} click 3");
        desktop.repeat_input(&click, || desktop.find("Properties").is_some());
    };
    if program == "dolphin" {
        open_menu();
        desktop.click("Larder");
        return desktop.click(item);
    }

    // A menu that opens just before a change lacks the items for the new state.
    desktop.wait_until(&format!("the item {item:?}"), || {
        open_menu();
        let found = desktop.find(item);
        match found {
            Some((x, y)) => desktop.sh(&format!("xdotool mousemove {x} {y} click 1")),
            None => desktop.sh("xdotool key Escape"),
        };
        found.is_some()
    });
}

pub fn each_menu_item_has_its_effect(program: &str) {
    let Some(desktop) = Desktop::start(&[program, "tesseract", "xclip"]) else {
        return;
    };
    for path in ["docs/apple.txt", "docs/zebra.txt"] {
        desktop.put(path, &desktop.world.random_bytes(4 << 20));
    }
    desktop.open(program, "docs");
    let apple = desktop.wait_for_icon("apple");
    let choose = |item| choose(&desktop, program, apple, item);
    let wait_for_both = |state: &str| {
        let script = "getfattr --only-values -n user.larder.state $D/docs/*";
        desktop.wait_for_output(script, &state.repeat(2));
    };

    choose("Who can read");
    desktop.answer("Nobody", "");
    choose("Versions");
    desktop.wait_for_output("cat opened", "/p/home/docs?open=apple.txt&details\n");
    desktop.sh("xdotool key ctrl+a");
    choose("Open in browser");
    desktop.wait_for_output("cat opened", "/p/home/docs?open=zebra.txt\n");

    desktop.sh("larder limit --down 8KiB/s");
    choose("Pin for offline use");
    desktop.wait_for_output("larder status $D/docs", "zebra");
    choose("Pause transfer");
    desktop.wait_for_output("larder status $D/docs | grep -c '%.*paused'", "2");
    desktop.sh("larder limit --down off");
    choose("Resume transfer");
    wait_for_both("available");
    if matches!(program, "caja" | "nemo") {
        // These rebuild an open menu when they hear of the new state, which moves its items.
        wait_for_emblems(&desktop, "pinned", 2);
    }
    choose("Free up space");
    wait_for_both("online-only");

    choose("Copy link");
    desktop.wait_for_text("Anyone");
    assert_eq!(desktop.sh("larder share list --json"), "[]");
    desktop.click("Add link");
    desktop.answer("stolen", PASSWORD);
    desktop.wait_for_text("Valid");
    desktop.wait_for_text("only works");
    let links = desktop.sh("xclip -o -selection clipboard");
    let script = "for file in $D/docs/*; do larder share show $file | grep -o 'http.*'; done";
    assert_eq!(links, desktop.sh(script));
    desktop.answer("Valid", "");
    choose("Who can read");
    desktop.answer("Anyone", "");

    desktop.sh("xdotool mousemove 900 600 click 1");
    desktop.cause_conflict("docs/zebra.txt");
    let copy = desktop.wait_for_text("(conflict");
    self::choose(&desktop, program, copy, "Resolve conflict");
    desktop.click("Keep copy");
    desktop.wait_until("the chosen version", || {
        fs::read(desktop.on_server("docs/zebra.txt")).is_ok_and(|text| text == b"ours")
    });
}

#[test]
fn a_reload_waits_for_a_rename_and_a_folder_is_released_after_leaving_it() {
    let Some(desktop) = Desktop::start(&["nautilus", "tesseract"]) else {
        return;
    };
    desktop.put("docs/apple.txt", b"text");
    desktop.open("nautilus", "docs");
    desktop.click("apple");
    desktop.repeat_input("key F2", || desktop.find("Rename").is_some());

    // The typing takes longer than the extension needs to notice the new file.
    desktop.put("docs/zebra.txt", b"text");
    desktop.sh("xdotool type --delay 1000 watermelon; xdotool key Return");
    desktop.wait_for_output("ls $D/docs", "watermelon.txt");
    desktop.wait_for_text("zebra");

    desktop.sh("xdotool key alt+Home");
    desktop.wait_for_output("pgrep -cU $UID -f 'admin [e]mblems'", "0");
}

#[test]
fn browsing_files_of_mixed_types_downloads_only_what_tells_their_type() {
    let Some(desktop) = Desktop::start(&["nautilus"]) else {
        return;
    };
    let kinds = [
        (".json", 200),
        (".xyz", 900),
        ("", 100),
        (".dat", 2000),
        (".txt", 100),
        (".mp3", 3000),
        (".zip", 1500),
        (".odt", 500),
        (".csv", 200),
        (".html", 500),
    ];
    let mut folder_bytes = 0;
    for (extension, size_kib) in kinds {
        for number in 0..4 {
            let content = desktop.world.random_bytes(size_kib << 10);
            desktop.put(&format!("mixed/{number}{extension}"), &content);
            folder_bytes += size_kib << 10;
        }
    }
    let proxy = &desktop.world.proxy;
    proxy.set_round_trip(Duration::from_millis(100));

    let before = proxy.bytes_to_devices();
    desktop.open("nautilus", "mixed");
    wait_for_emblems(&desktop, "online-only", 40);

    // Once a later document is complete, the earlier files would have been requested too.
    let document_bytes = 1 << 20;
    desktop.put("document", &desktop.world.random_bytes(document_bytes));
    desktop.sh("head -c1 $D/document >/dev/null");
    desktop.wait_for_output("getfattr -n user.larder.state $D/document", "available");

    let transferred = (proxy.bytes_to_devices() - before) as usize - document_bytes;
    println!("nautilus has transferred {transferred} of {folder_bytes} bytes");
    assert!(transferred <= folder_bytes / 50);
}

#[test]
fn the_top_folder_offers_to_free_up_space() {
    let Some(desktop) = Desktop::start(&["nautilus", "tesseract"]) else {
        return;
    };
    desktop.put("docs/apple.txt", &desktop.world.random_bytes(1 << 20));
    desktop.sh("cat $D/docs/apple.txt >/dev/null");
    let state = "getfattr --only-values -n user.larder.state $D/docs/apple.txt";
    desktop.wait_for_output(state, "available");

    desktop.open("nautilus", "../../Larder");
    choose(&desktop, "nautilus", (900, 500), "Free up space");
    desktop.wait_for_output(state, "online-only");
}
