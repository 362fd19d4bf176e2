//! Tests backups to a directory.

use super::{KEY, TIMEOUT_SECS, backup, backup_status, get, put, warnings};
use crate::support::disk::text;
use crate::support::eventually;
use crate::support::server::TestEnv;
use crate::support::world::MIB;
use larder_testkit::Random;
use std::fs;

fn env_with_key(arguments: &[&str]) -> TestEnv {
    TestEnv::new()
        .with_env_var("LARDER_BACKUP_KEY", KEY)
        .with_args(arguments)
}

#[test]
fn backup_catches_up_when_its_disk_returns() {
    let media = TestEnv::new();
    let [disk, unplugged] = ["usb", "unplugged"].map(|name| media.path(name));
    let home = env_with_key(&["--backup", text(&disk)]);
    let server = home.start();
    put(&mut server.client(), "first", b"with the disk");
    backup(&home, "run");
    let status = home.run(&["backup", "status"], TIMEOUT_SECS).ok().stdout;
    assert!(
        status.contains("up to date") && !status.contains('$'),
        "{status}"
    );
    assert_eq!(home.run(&["backup", "offload"], TIMEOUT_SECS).code(), 2);

    fs::rename(&disk, &unplugged)
        .and_then(|()| fs::create_dir(&disk))
        .expect("only the mount point is left");
    put(&mut server.client(), "second", b"without the disk");
    assert_eq!(home.run(&["backup", "run"], TIMEOUT_SECS).code(), 75);
    server.stop();
    let server = home.start();
    assert!(eventually(
        || warnings(&mut server.client()).contains(&"backup_late".into())
    ));
    assert_eq!(home.run(&["backup", "status"], TIMEOUT_SECS).code(), 1);

    fs::rename(&unplugged, &disk).expect("the mount point is still empty");
    assert!(
        eventually(|| backup_status(&home)["unsent_bytes"] == 0),
        "{}",
        backup_status(&home)
    );
    backup(&home, "drill");
    server.kill();
    let replacement = env_with_key(&["--restore-from", text(&disk), "--take-over"]);
    let server = replacement.start();
    assert_eq!(get(&mut server.client(), "first"), b"with the disk");
    assert_eq!(get(&mut server.client(), "second"), b"without the disk");
}

#[test]
fn restored_drive_does_not_depend_on_the_backup_disk() {
    let media = TestEnv::new();
    let disk = media.path("usb");
    let home = env_with_key(&["--backup", text(&disk), "--backup-local-size", "64MiB"]);
    let film = Random::seeded().bytes(10 * MIB);
    let server = home.start();
    put(&mut server.client(), "film", &film);
    backup(&home, "run");
    assert!(backup(&home, "offload")["offloaded_bytes"].as_u64() > Some(4 << 20));
    server.kill();

    let replacement = env_with_key(&["--restore-from", text(&disk), "--take-over"]);
    let server = replacement.start();
    assert!(eventually(
        || backup_status(&replacement)["is_fetching"] == false
    ));
    // The new server writes to the backup, so take the backup away in one step.
    fs::rename(&disk, media.path("unplugged")).expect("the backup is moved");
    assert!(get(&mut server.client(), "film") == film);
}

#[test]
fn missing_backup_is_a_hint_and_not_a_warning() {
    let home = TestEnv::new();
    let server = home.start();
    assert_eq!(
        server
            .client()
            .ok("GET", "/api/server/status", &[], b"")
            .json()["has_backup"],
        false
    );
    let findings = home.run(&["doctor"], TIMEOUT_SECS).stdout;
    assert!(findings.contains("ok    backup      none"), "{findings}");
    home.run(&["status"], TIMEOUT_SECS).ok();
}

#[test]
fn share_link_serves_offloaded_files() {
    let media = TestEnv::new();
    let home = env_with_key(&[
        "--backup",
        text(&media.path("usb")),
        "--backup-local-size",
        "64MiB",
    ]);
    let film = Random::seeded().bytes(10 * MIB);
    let server = home.start();
    put(&mut server.client(), "film", &film);
    backup(&home, "run");
    assert!(backup(&home, "offload")["offloaded_bytes"].as_u64() > Some(4 << 20));
    // Restart, so that no chunk is cached in memory.
    server.stop();
    let server = home.start();
    let created = home.json(&["share", "create", "home/film"], TIMEOUT_SECS);
    let (_, secret) = created["link"]
        .as_str()
        .and_then(|url| url.split_once("/s/"))
        .expect("it is a link");
    let path = format!("/s/{}/film", secret.trim_end_matches('/'));
    let local_bytes = || {
        backup_status(&home)["local_bytes"]
            .as_u64()
            .expect("it is a number")
    };
    let before = local_bytes();
    assert!(server.client().ok("GET", &path, &[], b"").body == film);
    assert!(local_bytes() > before + (4 << 20), "the film was fetched");
}
