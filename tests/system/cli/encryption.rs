//! Tests `--encryption-key`: every command works with the key, and none without it.

use crate::support::process::{self, ProcessOutput};
use crate::support::server::TestEnv;
use crate::support::watchdog::Watchdog;
use crate::support::{missing_requirement, skip};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

const SECRET: &[u8] = b"written by this test only, and in clear on no disk";

fn key_file(env: &TestEnv, name: &str, text: &str, mode: u32) -> String {
    let path = env.path(name);
    std::fs::write(&path, text).expect("the key file is written");
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode))
        .expect("the mode is set");
    path.display().to_string()
}

#[track_caller]
fn assert_rejected(output: &ProcessOutput, code: i32, expected: &str) {
    assert_eq!(output.code(), code, "{output}");
    assert!(output.stderr.contains(expected), "{expected}: {output}");
}

fn contains_plaintext(folder: &Path) -> bool {
    std::fs::read_dir(folder)
        .expect("the folder is listed")
        .map(|entry| entry.expect("the entry is readable").path())
        .any(|path| {
            if path.is_dir() {
                return contains_plaintext(&path);
            }
            let bytes = std::fs::read(path).unwrap_or_default();
            memchr::memmem::find(&bytes, SECRET).is_some()
        })
}

#[test]
fn every_command_works_with_the_key_even_without_an_index() {
    let env = TestEnv::new();
    let key = key_file(&env, "key", &"0123456789abcdef".repeat(4), 0o600);
    let wrong = key_file(&env, "wrong", &"f".repeat(64), 0o600);
    let env = env.with_args(&["--encryption-key", &key]);
    let server = env.start();
    server.client().ok("PUT", "/dav/home/secret", &[], SECRET);
    // A running server already has the key, so the command needs none.
    assert_eq!(
        env.json(&["status", "/secret"], 60)["size_bytes"],
        SECRET.len()
    );
    assert!(server.stop().success());
    assert!(!contains_plaintext(&env.data_dir()));

    assert!(
        env.json(&["admin", "stats", "--encryption-key", &key], 60)["chunks"].as_u64() > Some(0)
    );
    let mut command = env.command(&["admin", "stats"]);
    process::run(command.env("LARDER_ENCRYPTION_KEY", &key), 60).ok();
    for arguments in [
        &["admin", "stats"][..],
        &["admin", "stats", "--encryption-key", &wrong],
    ] {
        assert_rejected(&env.run(arguments, 60), 1, "encryption key");
    }

    std::fs::remove_dir_all(env.data_dir().join("index")).expect("the index is deleted");
    std::fs::remove_file(env.data_dir().join("superblock")).expect("the superblock is deleted");
    for arguments in [
        &["admin", "stats"][..],
        &["admin", "stats", "--encryption-key", &wrong],
    ] {
        assert_rejected(&env.run(arguments, 60), 1, "use the encryption key");
    }
    assert!(
        env.json(&["admin", "stats", "--encryption-key", &key], 60)["chunks"].as_u64() > Some(0)
    );
    let server = env.start();
    assert_eq!(
        server.client().ok("GET", "/dav/home/secret", &[], b"").body,
        SECRET
    );
    assert!(server.stop().success());
    assert!(!contains_plaintext(&env.data_dir()));
}

#[test]
fn an_unencrypted_drive_rejects_a_key() {
    let env = TestEnv::new();
    let key = key_file(&env, "key", &"0123456789abcdef".repeat(4), 0o600);
    assert!(env.start().stop().success());
    assert_rejected(
        &env.run(&["admin", "stats", "--encryption-key", &key], 60),
        1,
        "is not encrypted, but an encryption key was given",
    );
}

#[test]
fn unsafe_or_invalid_key_files_are_rejected() {
    let env = TestEnv::new();
    let digits = "0123456789abcdef".repeat(4);
    for (text, mode, expected) in [
        (&*digits, 0o644, "chmod 600"),
        (&digits[1..], 0o600, "64 hexadecimal digits"),
        (&digits.replace('0', "x"), 0o600, "64 hexadecimal digits"),
        ("", 0o600, "64 hexadecimal digits"),
    ] {
        let key = key_file(&env, "key", text, mode);
        let output = env.run(
            &[
                "up",
                "--no-mount",
                "--listen",
                "127.0.0.1:0",
                "--encryption-key",
                &key,
            ],
            60,
        );
        assert_rejected(&output, 2, expected);
    }
    assert!(
        !env.data_dir().join("superblock").exists(),
        "a rejected start created a drive"
    );
}

#[test]
fn mount_accepts_an_encryption_key() {
    if let Some(reason) = missing_requirement(true, &["fusermount3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let key = key_file(&env, "key", &"0123456789abcdef".repeat(4), 0o600);
    let point = env.path("point");
    std::fs::create_dir(&point).expect("the mount point is created");
    let _watchdog = Watchdog::start(&point, 300);
    let data = env.data_dir().display().to_string();
    let point_arg = point.display().to_string();
    for _ in 0..2 {
        env.run(
            &[
                "mount",
                &data,
                &point_arg,
                "--daemon",
                "--encryption-key",
                &key,
            ],
            60,
        )
        .ok();
        std::fs::write(point.join("secret"), SECRET).expect("the file is written");
        assert_eq!(
            std::fs::read(point.join("secret")).expect("the file is read"),
            SECRET
        );
        super::background::stop_daemon(&env);
    }
    assert!(!contains_plaintext(&env.data_dir()));
}
