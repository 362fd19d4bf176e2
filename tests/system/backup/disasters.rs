//! Follows the advice in each row of the guide's disaster table.

use super::{
    TIMEOUT_SECS, backup, backup_env, bucket_in_memory, directory, env_with_credentials, faults,
    get, put, restore,
};
use crate::support::disk::text;
use crate::support::world::MIB;
use crate::support::{process, skip};
use larder_testkit::Random;
use larder_testkit::bucket::{Bucket, S3Server};
use larder_testkit::objects::Method;
use std::fs;
use std::os::unix::fs::FileExt;
use std::process::Command;

/// The first cell of each row, and the test that covers the row.
const ROWS: [(&str, fn()); 14] = [
    (
        "The machine or disk fails",
        restore::restore_keeps_users_links_and_devices,
    ),
    (
        "Data on the disk is corrupted",
        faults::disk_corruption_is_repaired_from_the_backup,
    ),
    (
        "The data disk is failing",
        backup_continues_on_a_clone_of_a_failing_disk,
    ),
    (
        "The backup's disk is full",
        directory::full_backup_disk_is_announced_and_starts_afresh,
    ),
    (
        "The backup's disk is dead",
        directory::dead_backup_disk_is_replaced,
    ),
    (
        "The backup's disk is swapped for an older clone",
        directory::older_clone_of_the_backup_is_refilled,
    ),
    (
        "The bucket is unreachable",
        faults::server_works_while_the_bucket_is_unreachable,
    ),
    (
        "Objects are damaged or missing",
        faults::lost_objects_are_reported_and_do_not_trap_the_drive,
    ),
    ("The bucket is lost", drive_moves_on_from_a_lost_bucket),
    (
        "A user or ransomware destroys files",
        restore::point_in_time_view_does_not_modify_the_backup,
    ),
    (
        "An attacker controls the server",
        versioned_bucket_survives_the_deletion_of_every_object,
    ),
    (
        "The old server returns after a restore",
        restore::replaced_primary_stops_backing_up_and_warns,
    ),
    (
        "The data directory is rolled back to a snapshot",
        rolled_back_data_directory_leaves_the_backup_intact,
    ),
    (
        "The key is lost",
        key_in_the_data_directory_restores_the_drive,
    ),
];

#[test]
fn every_row_of_the_table_has_a_test() {
    let guide = include_str!("../../../docs/guide/backups.md");
    let table = guide
        .lines()
        .skip_while(|line| !line.starts_with("| Event |"))
        .skip(2);
    let events: Vec<_> = table
        .map_while(|line| line.split('|').nth(1))
        .map(str::trim)
        .collect();
    assert_eq!(events, ROWS.map(|(event, _)| event));
}

#[test]
fn backup_continues_on_a_clone_of_a_failing_disk() {
    const BLOCK_BYTES: u64 = 4096;
    let mut random = Random::seeded();
    let files = ["first.jpg", "second.jpg", "third.jpg", "fourth.jpg"]
        .map(|name| (name, random.bytes(MIB)));
    let (bucket, _) = bucket_in_memory();
    let url = bucket.url("home");
    let home = backup_env(&["--backup", &url]);
    let server = home.start();
    backup(&home, "run");
    bucket.kill();
    for (name, content) in &files {
        put(&mut server.client(), name, content);
    }
    server.stop();

    // On a new disk, ddrescue leaves zeros in place of the blocks that it cannot read. The first
    // block here holds only file content, and the second holds record headers and metadata.
    for needle in [&files[0].1[10_000..10_032], b"second.jpg"] {
        let (segment, offset) = faults::find_in_log(&home, needle);
        let block_start = offset - offset % BLOCK_BYTES;
        segment
            .write_all_at(&[0; BLOCK_BYTES as usize], block_start)
            .expect("the block is written");
    }
    bucket.restart();
    let server = home.start();
    let scrubbed = home.run(&["admin", "scrub"], TIMEOUT_SECS);
    assert!(
        scrubbed.stdout.contains("/first.jpg") && !scrubbed.stdout.contains("/fourth.jpg"),
        "{scrubbed}"
    );
    for (name, content) in &files {
        if scrubbed.stdout.contains(name) {
            put(&mut server.client(), name, content);
        }
    }
    home.run(&["admin", "scrub"], TIMEOUT_SECS).ok();
    backup(&home, "run");
    server.kill();

    let replacement = backup_env(&["--restore-from", &url, "--take-over"]);
    let server = replacement.start_restored();
    for (name, content) in &files {
        assert!(get(&mut server.client(), name) == *content, "{name}");
    }
    replacement.run(&["admin", "scrub"], TIMEOUT_SECS).ok();
}

#[test]
fn restart_in_the_same_bucket_leaves_only_the_new_backup() {
    let (bucket, objects) = bucket_in_memory();
    let url = bucket.url("home");
    let home = backup_env(&["--backup", &url]);
    let server = home.start();
    put(
        &mut server.client(),
        "mistake",
        &Random::seeded().bytes(4 * MIB),
    );
    server.stop();
    let server = home.start();
    put(&mut server.client(), "letter", b"kept");
    server.client().ok("DELETE", "/dav/home/mistake", &[], b"");
    home.run(&["deleted", "--purge"], TIMEOUT_SECS).ok();

    home.run(&["backup", "restart", "--yes"], TIMEOUT_SECS).ok();
    assert!(objects.stored_bytes() < MIB as u64);
    let names = objects.names("");
    assert!(!names.iter().any(|name| name.contains("owner/00000002")));
    server.kill();

    let replacement = backup_env(&["--restore-from", &url, "--take-over"]);
    assert_eq!(
        get(&mut replacement.start_restored().client(), "letter"),
        b"kept"
    );
}

#[test]
fn restart_keeps_a_bucket_that_rejects_a_larger_backup() {
    let (bucket, objects) = bucket_in_memory();
    let home = backup_env(&["--backup", &bucket.url("home")]);
    let server = home.start();
    put(&mut server.client(), "letter", b"kept");
    backup(&home, "run");

    objects.set_hook(|method, _| match method {
        Method::Put => Err(larder_core::Error::unavailable("the bucket is full")),
        _ => Ok(()),
    });
    put(&mut server.client(), "film", &Random::seeded().bytes(MIB));
    let names = objects.names("");
    let refused = home.run(&["backup", "restart", "--yes"], TIMEOUT_SECS);
    assert!(refused.stderr.contains("has room for"), "{refused}");
    assert_eq!(objects.names(""), names);
    server.kill();
}

#[test]
fn forced_restart_gives_up_the_changes_that_only_the_backup_has() {
    let (bucket, _) = bucket_in_memory();
    let url = bucket.url("home");
    let home = backup_env(&["--backup", &url]);
    let save = |content: &[u8]| {
        let server = home.start();
        put(&mut server.client(), "letter", content);
        server.stop();
    };
    let [data, snapshot] = [home.data_dir(), home.path("snapshot")];
    save(b"before");
    process::ok("cp", &["-a", text(&data), text(&snapshot)], TIMEOUT_SECS);
    save(b"after");
    fs::remove_dir_all(&data).expect("the data directory is removed");
    fs::rename(&snapshot, &data).expect("the snapshot is put back");

    let server = home.start();
    let refused = home.run(&["backup", "restart", "--yes"], TIMEOUT_SECS);
    assert!(refused.stderr.contains("--force to erase"), "{refused}");
    home.run(&["backup", "restart", "--yes", "--force"], TIMEOUT_SECS)
        .ok();
    server.kill();

    let replacement = backup_env(&["--restore-from", &url, "--take-over"]);
    assert_eq!(
        get(&mut replacement.start_restored().client(), "letter"),
        b"before"
    );
}

#[test]
fn drive_moves_on_from_a_lost_bucket() {
    let (bucket, _) = bucket_in_memory();
    let home = backup_env(&[]).with_config(&format!(
        "backup = {:?}\nbackup-local-size = \"64MiB\"",
        bucket.url("home")
    ));
    let film = Random::seeded().bytes(10 * MIB);
    let server = home.start();
    put(&mut server.client(), "film", &film);
    backup(&home, "run");
    backup(&home, "offload");
    put(&mut server.client(), "letter", b"on the disk");
    bucket.kill();

    let (new_bucket, _) = bucket_in_memory();
    let url = new_bucket.url("home");
    let refused = home.run(&["backup", "restart", &url], TIMEOUT_SECS);
    assert!(refused.stderr.contains("--no-download"), "{refused}");
    let restarted = home.run(
        &["backup", "restart", &url, "--force", "--no-download"],
        TIMEOUT_SECS,
    );
    assert!(
        restarted.stdout.contains("/film") && !restarted.stdout.contains("/letter"),
        "{restarted}"
    );

    // The configuration file still names the old bucket.
    server.stop();
    let server = home.start();
    put(&mut server.client(), "film", &film);
    backup(&home, "run");
    server.kill();

    let replacement = backup_env(&["--restore-from", &url, "--take-over"]);
    let server = replacement.start_restored();
    assert!(get(&mut server.client(), "film") == film);
    assert_eq!(get(&mut server.client(), "letter"), b"on the disk");
}

#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "tests/setup passes the path of rclone in a variable"
)]
fn versioned_bucket_survives_the_deletion_of_every_object() {
    let Some(rclone) = std::env::var_os("LARDER_TEST_RCLONE") else {
        return skip("rclone is not installed");
    };
    let Some(bucket) = Bucket::start_real(S3Server::Minio) else {
        return;
    };
    let rclone = |arguments: &[&str]| {
        let mut command = Command::new(&rclone);
        command
            .args(arguments)
            .envs(Bucket::ENV)
            .env("RCLONE_S3_ENV_AUTH", "true");
        command
            .env("RCLONE_S3_ENDPOINT", format!("http://{}", bucket.address()))
            .env_remove("AWS_CA_BUNDLE");
        command.envs([
            ("RCLONE_S3_PROVIDER", "Minio"),
            ("RCLONE_S3_REGION", Bucket::REGION),
        ]);
        process::start(&mut command)
            .finish(TIMEOUT_SECS)
            .ok()
            .stdout
    };
    rclone(&["backend", "versioning", ":s3:larder", "Enabled"]);
    let home = backup_env(&["--backup", &bucket.url("home")]);
    let server = home.start();
    put(&mut server.client(), "letter", b"before the attack");
    server.stop();
    let now = larder_drive::Clock::system().now();
    let before = jiff::Timestamp::from_nanosecond(now.0.into()).expect("the timestamp is valid");
    rclone(&["delete", ":s3:larder/home"]);
    assert_eq!(
        rclone(&["lsf", "--recursive", "--files-only", ":s3:larder"]),
        ""
    );

    rclone(&[
        "copy",
        &format!(":s3,version_at='{before}':larder/home"),
        ":s3:larder/rescued",
    ]);
    let replacement = backup_env(&["--restore-from", &bucket.url("rescued"), "--take-over"]);
    assert_eq!(
        get(&mut replacement.start_restored().client(), "letter"),
        b"before the attack"
    );
}

#[test]
fn rolled_back_data_directory_leaves_the_backup_intact() {
    let (bucket, objects) = bucket_in_memory();
    let url = bucket.url("home");
    let home = backup_env(&["--backup", &url]);
    home.start().stop();
    let snapshot = home.path("snapshot");
    let copy = ["-a", text(&home.data_dir()), text(&snapshot)].map(str::to_owned);
    process::start(Command::new("cp").args(copy))
        .finish(TIMEOUT_SECS)
        .ok();
    let server = home.start();
    put(&mut server.client(), "letter", b"after the snapshot");
    server.stop();
    fs::remove_dir_all(home.data_dir()).expect("the data directory is removed");
    fs::rename(&snapshot, home.data_dir()).expect("the snapshot is put back");

    let names = objects.names("");
    let server = home.start_restored();
    let failed = home.run(&["backup", "run"], TIMEOUT_SECS);
    assert!(
        failed.code() == 1 && failed.stderr.contains("--restore-from"),
        "{failed}"
    );
    let rejected = server
        .client()
        .send("PUT", "/dav/home/note", &[], b"text")
        .expect("the server responds");
    assert_eq!(rejected.status, 503);
    home.json(&["backup", "stop", "--yes"], TIMEOUT_SECS);
    put(&mut server.client(), "note", b"without a backup");
    server.stop();
    assert_eq!(objects.names(""), names);
    let replacement = backup_env(&["--restore-from", &url, "--take-over"]);
    assert_eq!(
        get(&mut replacement.start_restored().client(), "letter"),
        b"after the snapshot"
    );
}

#[test]
fn key_in_the_data_directory_restores_the_drive() {
    let (bucket, _) = bucket_in_memory();
    let url = bucket.url("home");
    let home = env_with_credentials().with_args(&["--backup", &url]);
    let server = home.start();
    put(&mut server.client(), "letter", b"under a generated key");
    server.stop();
    let key = home.data_dir().join("backup-key");
    let replacement = env_with_credentials().with_args(&[
        "--restore-from",
        &url,
        "--take-over",
        "--backup-key",
        text(&key),
    ]);
    assert_eq!(
        get(&mut replacement.start_restored().client(), "letter"),
        b"under a generated key"
    );
}
