//! Tests `--encryption-key`: every command works with the key, and none without it.

use crate::support::process::{self, Finished};
use crate::support::server::Place;
use crate::support::watchdog::Watchdog;
use crate::support::{lacking, skip};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

const SECRET: &[u8] = b"written by this test only, and in clear on no disk";

fn key_file(place: &Place, name: &str, text: &str, mode: u32) -> String {
    let path = place.path(name);
    std::fs::write(&path, text).expect("the key file is written");
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).expect("the mode is set");
    path.display().to_string()
}

#[track_caller]
fn assert_refused(done: &Finished, code: i32, word: &str) {
    assert_eq!(done.code(), code, "{done}");
    assert!(done.stderr.contains(word), "{word}: {done}");
}

fn is_in_clear(folder: &Path) -> bool {
    std::fs::read_dir(folder)
        .expect("the folder is listed")
        .map(|entry| entry.expect("the entry is readable").path())
        .any(|path| {
            if path.is_dir() {
                return is_in_clear(&path);
            }
            let bytes = std::fs::read(path).unwrap_or_default();
            bytes.windows(SECRET.len()).any(|window| window == SECRET)
        })
}

#[test]
fn every_command_works_with_the_key_even_without_an_index() {
    let place = Place::new();
    let key = key_file(&place, "key", &"0123456789abcdef".repeat(4), 0o600);
    let wrong = key_file(&place, "wrong", &"f".repeat(64), 0o600);
    let place = place.with(&["--encryption-key", &key]);
    let server = place.start();
    server.client().ok("PUT", "/dav/home/secret", &[], SECRET);
    // A running server already has the key, so the command needs none.
    assert_eq!(place.json(&["status", "/secret"], 60)["size_bytes"], SECRET.len());
    assert!(server.stop().success());
    assert!(!is_in_clear(&place.data()));

    assert!(place.json(&["admin", "stats", "--encryption-key", &key], 60)["chunks"].as_u64() > Some(0));
    let mut command = place.command(&["admin", "stats"]);
    process::run(command.env("LARDER_ENCRYPTION_KEY", &key), 60).ok();
    for arguments in [&["admin", "stats"][..], &["admin", "stats", "--encryption-key", &wrong]] {
        assert_refused(&place.run(arguments, 60), 1, "encryption key");
    }

    std::fs::remove_dir_all(place.data().join("index")).expect("the index is deleted");
    std::fs::remove_file(place.data().join("superblock")).expect("the superblock is deleted");
    for arguments in [&["admin", "stats"][..], &["admin", "stats", "--encryption-key", &wrong]] {
        assert_refused(&place.run(arguments, 60), 1, "give the encryption key");
    }
    assert!(place.json(&["admin", "stats", "--encryption-key", &key], 60)["chunks"].as_u64() > Some(0));
    let server = place.start();
    assert_eq!(server.client().ok("GET", "/dav/home/secret", &[], b"").body, SECRET);
    assert!(server.stop().success());
    assert!(!is_in_clear(&place.data()));
}

#[test]
fn an_unencrypted_drive_refuses_a_key() {
    let place = Place::new();
    let key = key_file(&place, "key", &"0123456789abcdef".repeat(4), 0o600);
    assert!(place.start().stop().success());
    assert_refused(
        &place.run(&["admin", "stats", "--encryption-key", &key], 60),
        1,
        "without an encryption key",
    );
}

#[test]
fn unsafe_or_invalid_key_files_are_refused() {
    let place = Place::new();
    let digits = "0123456789abcdef".repeat(4);
    for (text, mode, word) in [
        (&*digits, 0o644, "chmod 600"),
        (&digits[1..], 0o600, "64 hexadecimal digits"),
        (&digits.replace('0', "x"), 0o600, "64 hexadecimal digits"),
        ("", 0o600, "64 hexadecimal digits"),
    ] {
        let key = key_file(&place, "key", text, mode);
        let done = place.run(&["up", "--no-mount", "--listen", "127.0.0.1:0", "--encryption-key", &key], 60);
        assert_refused(&done, 2, word);
    }
    assert!(!place.data().join("superblock").exists(), "a refused start left a drive");
}

#[test]
fn mount_takes_the_key() {
    if let Some(why) = lacking(true, &["fusermount3"]) {
        return skip(&why);
    }
    let place = Place::new();
    let key = key_file(&place, "key", &"0123456789abcdef".repeat(4), 0o600);
    let point = place.path("point");
    std::fs::create_dir(&point).expect("the mount point is created");
    let _watchdog = Watchdog::start(&point, 300);
    let data = place.data().display().to_string();
    let shown = point.display().to_string();
    for _ in 0..2 {
        place.run(&["mount", &data, &shown, "--daemon", "--encryption-key", &key], 60).ok();
        std::fs::write(point.join("secret"), SECRET).expect("the file is written");
        assert_eq!(std::fs::read(point.join("secret")).expect("the file is read"), SECRET);
        super::background::end(&place);
    }
    assert!(!is_in_clear(&place.data()));
}
