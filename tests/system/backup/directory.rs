//! Tests backups to a directory.

use super::{
    KEY, TIMEOUT_SECS, backup, backup_env, backup_status, bucket_in_memory, get, put, warnings,
};
use crate::support::disk::{SmallDisk, text};
use crate::support::server::{TestEnv, binary};
use crate::support::world::{MIB, snapshot_tree};
use crate::support::{eventually, is_root, missing_requirement, process, skip};
use larder_testkit::Random;
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;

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
    let server = replacement.start_restored();
    assert_eq!(get(&mut server.client(), "first"), b"with the disk");
    assert_eq!(get(&mut server.client(), "second"), b"without the disk");
}

/// Restores the backup in `disk` on another machine, and returns the content of the file `name`.
fn restored(disk: &Path, name: &str) -> Vec<u8> {
    let elsewhere = env_with_key(&["--restore-from", text(disk), "--at", "0s"]);
    get(&mut elsewhere.start().client(), name)
}

/// Returns true if `larder backup status` suggests a restart at the same place.
fn suggests_erasing(env: &TestEnv) -> bool {
    let status = env.run(&["backup", "status"], TIMEOUT_SECS).stdout;
    let is_suggested = status.contains("`larder backup restart`");
    assert_eq!(
        status.contains("erases the backup"),
        is_suggested,
        "{status}"
    );
    is_suggested
}

#[test]
fn restart_keeps_the_backup_if_a_new_one_cannot_fit() {
    if !is_root() {
        return skip("mounting a small disk needs root");
    }
    let media = TestEnv::new();
    let _small = ["usb", "stick"].map(|name| SmallDisk::with_size(media.path(name), 10));
    let [disk, stick, offsite, large] =
        ["usb/larder", "stick/larder", "offsite", "large"].map(|name| media.path(name));
    let home = env_with_key(&["--backup", text(&disk)]);
    let mut random = Random::seeded();
    let server = home.start();
    let photo = random.bytes(MIB);
    put(&mut server.client(), "photo", &photo);
    home.run(&["backup", "copy", text(&offsite)], TIMEOUT_SECS)
        .ok();

    // The files alone would fit, but their segment has too little garbage to be compacted.
    let film = random.bytes(7 * MIB);
    put(&mut server.client(), "film", &film);
    put(&mut server.client(), "mistake", &random.bytes(3 * MIB));
    server.client().ok("DELETE", "/dav/home/mistake", &[], b"");
    home.run(&["deleted", "--purge"], TIMEOUT_SECS).ok();
    assert_eq!(home.run(&["backup", "run"], TIMEOUT_SECS).code(), 75);
    assert!(!suggests_erasing(&home));

    for argument in [text(&disk), text(&stick), "--force"] {
        let refused = home.run(&["backup", "restart", "--yes", argument], TIMEOUT_SECS);
        assert!(
            refused.code() == 1 && refused.stderr.contains("has room for"),
            "{refused}"
        );
    }
    assert!(restored(&disk, "photo") == photo);
    let status = home.run(&["backup", "status"], TIMEOUT_SECS);
    assert!(status.stdout.contains(text(&offsite)), "{status}");

    home.run(&["backup", "restart", text(&large)], TIMEOUT_SECS)
        .ok();
    assert!(restored(&large, "film") == film);
    assert!(restored(&disk, "photo") == photo);
}

#[test]
pub(super) fn full_backup_disk_is_announced_and_starts_afresh() {
    if !is_root() {
        return skip("mounting a small disk needs root");
    }
    let media = TestEnv::new();
    let _small = SmallDisk::with_size(media.path("usb"), 20);
    let disk = media.path("usb/larder");
    let home = env_with_key(&["--backup", text(&disk)]);
    let mut random = Random::seeded();
    let server = home.start();
    let is_low = || warnings(&mut server.client()).contains(&"backup_low_space".into());
    let photo = random.bytes(MIB);
    put(&mut server.client(), "photo", &photo);
    backup(&home, "run");
    assert!(!is_low());

    put(&mut server.client(), "film", &random.bytes(35 * MIB / 2));
    backup(&home, "run");
    assert!(is_low(), "the warning comes while uploads still work");

    put(&mut server.client(), "mistake", &random.bytes(8 * MIB));
    let failed = home.run(&["backup", "run"], TIMEOUT_SECS);
    assert!(failed.stderr.contains("larder backup status"), "{failed}");
    assert!(!suggests_erasing(&home));

    for path in ["/dav/home/film", "/dav/home/mistake"] {
        server.client().ok("DELETE", path, &[], b"");
    }
    home.run(&["deleted", "--purge"], TIMEOUT_SECS).ok();
    assert!(suggests_erasing(&home));
    let unconfirmed = home.run(&["backup", "restart"], TIMEOUT_SECS);
    assert!(unconfirmed.stderr.contains("--yes"), "{unconfirmed}");
    home.run(&["backup", "restart", "--yes"], TIMEOUT_SECS).ok();

    assert!(!is_low());
    home.run(&["backup", "status"], TIMEOUT_SECS).ok();
    assert!(restored(&disk, "photo") == photo);
}

#[test]
fn full_backup_catches_up_once_the_file_that_did_not_fit_is_purged() {
    if !is_root() {
        return skip("mounting a small disk needs root");
    }
    let media = TestEnv::new();
    let _small = SmallDisk::with_size(media.path("usb"), 20);
    let disk = media.path("usb/larder");
    let home = env_with_key(&["--backup", text(&disk)]);
    let mut random = Random::seeded();
    let server = home.start();
    let photo = random.bytes(5 * MIB);
    put(&mut server.client(), "photo", &photo);
    backup(&home, "run");

    put(&mut server.client(), "mistake", &random.bytes(30 * MIB));
    let failed = home.run(&["backup", "run"], TIMEOUT_SECS);
    assert!(failed.stderr.contains("free up space"), "{failed}");

    server.client().ok("DELETE", "/dav/home/mistake", &[], b"");
    put(&mut server.client(), "letter", b"later");
    home.run(&["deleted", "--purge"], TIMEOUT_SECS).ok();
    backup(&home, "run");
    assert!(restored(&disk, "photo") == photo);
    assert_eq!(restored(&disk, "letter"), b"later");
}

#[test]
pub(super) fn dead_backup_disk_is_replaced() {
    let media = TestEnv::new();
    let [disk, dead, other] = ["usb", "dead", "other"].map(|name| media.path(name));
    let home = env_with_key(&["--backup", text(&disk)]);
    let server = home.start();
    put(&mut server.client(), "letter", b"first");
    backup(&home, "run");

    fs::rename(&disk, &dead)
        .and_then(|()| fs::create_dir(&disk))
        .expect("a blank disk is mounted");
    let failed = home.run(&["backup", "run"], TIMEOUT_SECS);
    assert!(failed.stderr.contains("larder backup restart"), "{failed}");
    home.run(&["backup", "restart", "--yes"], TIMEOUT_SECS).ok();
    assert_eq!(restored(&disk, "letter"), b"first");

    let occupied = home.run(&["backup", "restart", text(&dead)], TIMEOUT_SECS);
    assert!(occupied.stderr.contains("already contains"), "{occupied}");

    // The server's arguments still name the old place.
    home.run(&["backup", "restart", text(&other)], TIMEOUT_SECS)
        .ok();
    server.stop();
    let server = home.start();
    put(&mut server.client(), "letter", b"second");
    backup(&home, "run");
    assert_eq!(restored(&other, "letter"), b"second");
    assert_eq!(restored(&disk, "letter"), b"first");
}

#[test]
pub(super) fn older_clone_of_the_backup_is_refilled() {
    let media = TestEnv::new();
    let [disk, clone, newer] = ["usb", "clone", "newer"].map(|name| media.path(name));
    let home = env_with_key(&["--backup", text(&disk)]);
    let photo = Random::seeded().bytes(2 * MIB);
    let server = home.start();
    backup(&home, "run");
    home.with_worker_held("larder-backup", || {
        process::ok("cp", &["-a", text(&disk), text(&clone)], TIMEOUT_SECS);
    });
    put(&mut server.client(), "photo", &photo);
    backup(&home, "run");

    home.with_worker_held("larder-backup", || {
        fs::rename(&disk, &newer)
            .and_then(|()| fs::rename(&clone, &disk))
            .expect("the disks are swapped");
    });
    put(&mut server.client(), "letter", b"after the swap");
    backup(&home, "run");
    assert!(restored(&disk, "photo") == photo);
}

#[test]
fn drive_opens_without_the_files_of_its_backup() {
    for lost in ["backup-key", "backup-state", "backup.json"] {
        let media = TestEnv::new();
        let disk = media.path("usb");
        let home = TestEnv::new().with_config(&format!("backup = {:?}", text(&disk)));
        let server = home.start();
        put(&mut server.client(), "letter", b"text");
        server.stop();
        fs::write(home.data_dir().join(lost), "").expect("the file is emptied");

        let home = home.with_config("");
        let server = home.start();
        assert_eq!(get(&mut server.client(), "letter"), b"text");
        let failed = home.run(&["backup", "run"], TIMEOUT_SECS);
        assert!(
            failed.stderr.contains(lost) && failed.stderr.contains("larder backup restart"),
            "{failed}"
        );

        let fresh = media.path("fresh");
        home.run(&["backup", "restart", text(&fresh)], TIMEOUT_SECS)
            .ok();
        backup(&home, "drill");
    }
}

#[test]
fn copies_on_two_disks_and_in_a_bucket_can_each_be_restored() {
    let media = TestEnv::new();
    let [disk, offsite, first] = ["usb", "offsite", "first"].map(|name| media.path(name));
    let (bucket, _) = bucket_in_memory();
    let home = backup_env(&["--backup", text(&disk)]);
    let copy = |destination: &str| home.json(&["backup", "copy", destination], TIMEOUT_SECS);
    let server = home.start();
    let photo = Random::seeded().bytes(2 * MIB);
    put(&mut server.client(), "photo", &photo);
    put(&mut server.client(), "letter", b"January");
    assert!(copy(text(&offsite))["sent_bytes"].as_u64() > Some(2 << 20));

    fs::rename(&offsite, &first).expect("the disks are swapped");
    copy(text(&offsite));
    put(&mut server.client(), "letter", b"February");
    assert!(copy(text(&offsite))["sent_bytes"].as_u64() < Some(1 << 20));
    let url = bucket.url("offsite");
    copy(&url);

    let status = home.run(&["backup", "status"], TIMEOUT_SECS).ok().stdout;
    assert_eq!(status.matches(" ago)").count(), 3, "{status}");
    let same = home.run(&["backup", "copy", text(&disk)], TIMEOUT_SECS);
    assert!(same.stderr.contains("the backup itself"), "{same}");

    let unconfirmed = home.run(&["backup", "restart"], TIMEOUT_SECS);
    assert!(unconfirmed.stderr.contains("its copies"), "{unconfirmed}");
    let restarted = home.run(&["backup", "restart", "--yes"], TIMEOUT_SECS).ok();
    assert!(restarted.stdout.contains(text(&offsite)), "{restarted}");
    let status = home.run(&["backup", "status"], TIMEOUT_SECS).ok().stdout;
    assert!(status.contains("Old copies"), "{status}");

    let outdated = home.run(&["backup", "copy", text(&offsite)], TIMEOUT_SECS);
    assert!(outdated.stderr.contains("an empty directory"), "{outdated}");
    copy(text(&media.path("empty")));
    let status = home.run(&["backup", "status"], TIMEOUT_SECS).ok().stdout;
    assert!(!status.contains("offsite"), "{status}");
    server.kill();
    fs::remove_dir_all(&disk).expect("the backup is gone");

    assert_eq!(restored(&first, "letter"), b"January");
    assert_eq!(restored(&offsite, "letter"), b"February");
    let replacement = backup_env(&["--restore-from", &url, "--take-over"]);
    assert!(get(&mut replacement.start_restored().client(), "photo") == photo);
}

#[test]
fn damaged_copy_is_repaired_and_a_failed_copy_is_a_problem() {
    let media = TestEnv::new();
    let [disk, offsite, blocked] = ["usb", "offsite", "blocked"].map(|name| media.path(name));
    let home = backup_env(&["--backup", text(&disk)]);
    let server = home.start();
    let photo = Random::seeded().bytes(2 * MIB);
    put(&mut server.client(), "photo", &photo);
    let copy = |to: &Path| home.run(&["backup", "copy", text(to)], TIMEOUT_SECS);
    copy(&offsite).ok();

    let largest = snapshot_tree(&offsite, |_| String::new())
        .keys()
        .map(|path| offsite.join(path))
        .max_by_key(|path| path.metadata().map_or(0, |metadata| metadata.len()))
        .expect("there is an object");
    let mut bytes = fs::read(&largest).expect("the object is read");
    bytes[4096..8192].fill(0);
    fs::write(&largest, bytes).expect("the object is damaged");
    let verified = home.json(&["backup", "verify", text(&offsite)], TIMEOUT_SECS);
    assert_eq!(verified["repaired"], 1);
    assert!(restored(&offsite, "photo") == photo);

    let is_listed = || warnings(&mut server.client()).contains(&"copy_late".into());
    assert!(!is_listed());
    fs::write(&blocked, "").expect("a file is in the way");
    assert!(copy(&blocked).code() != 0 && is_listed());
    copy(&offsite).ok();
    assert!(is_listed(), "another destination hides the failure");
    fs::remove_file(&blocked).expect("the file is removed");
    copy(&blocked).ok();
    assert!(!is_listed());

    assert!(copy(Path::new("/dev/null/copy")).code() != 0 && is_listed());
    home.run(&["admin", "dismiss", "copy_late"], TIMEOUT_SECS)
        .ok();
    assert!(!is_listed());
}

#[test]
fn copy_is_overdue_after_35_days_even_on_a_restored_server_or_after_a_restart() {
    const DAY_S: i64 = 24 * 3600;
    if let Some(reason) = missing_requirement(false, &["cc"]) {
        return skip(&reason);
    }
    let media = TestEnv::new();
    let [disk, offsite] = ["usb", "offsite"].map(|name| media.path(name));
    let home = env_with_key(&["--backup", text(&disk)]);
    let server = home.start();
    put(&mut server.client(), "letter", b"first");
    home.run(&["backup", "copy", text(&offsite)], TIMEOUT_SECS)
        .ok();
    server.stop();

    let (clock, next) = env_with_key(&["--restore-from", text(&disk), "--take-over"]).with_clock();
    let server = next.start_restored();
    let is_late_on_day = |day: i64| {
        clock.set(day * DAY_S);
        next.run(&["status"], TIMEOUT_SECS)
            .stdout
            .contains("second copy")
    };
    assert_eq!([34, 36].map(is_late_on_day), [false, true]);

    next.run(&["backup", "restart", "--yes"], TIMEOUT_SECS).ok();
    assert!(is_late_on_day(36));
    let status = next.run(&["backup", "status"], TIMEOUT_SECS);
    assert!(status.stdout.contains("Old copies"), "{status}");

    next.run(&["admin", "dismiss", "copy_late"], TIMEOUT_SECS)
        .ok();
    assert!(!is_late_on_day(37));
    server.stop();
}

#[test]
fn a_failed_copy_is_still_a_problem_on_the_next_server() {
    let media = TestEnv::new();
    let [disk, offsite] = ["usb", "offsite"].map(|name| media.path(name));
    let copy = ["backup", "copy", text(&offsite)];
    let home = env_with_key(&["--backup", text(&disk)]);
    let server = home.start();
    fs::write(&offsite, "").expect("a file is in the way");
    assert_ne!(home.run(&copy, TIMEOUT_SECS).code(), 0);
    server.stop();

    let next = env_with_key(&["--restore-from", text(&disk), "--take-over"]);
    let server = next.start_restored();
    let is_listed = || warnings(&mut server.client()).contains(&"copy_late".into());
    assert!(is_listed());

    fs::remove_file(&offsite).expect("the file is removed");
    next.run(&copy, TIMEOUT_SECS).ok();
    assert!(!is_listed());
    server.stop();
}

#[test]
fn one_disk_of_a_rotation_hides_neither_the_failure_nor_the_age_of_the_other() {
    const DAY_S: i64 = 24 * 3600;
    if !is_root() {
        return skip("mounting a small disk needs root");
    }
    let media = TestEnv::new();
    let offsite = media.path("offsite");
    let (clock, home) = env_with_key(&["--backup", text(&media.path("usb"))]).with_clock();
    let server = home.start();
    let copy = || {
        home.run(
            &["backup", "copy", text(&offsite.join("larder"))],
            TIMEOUT_SECS,
        )
    };
    let is_late = || {
        home.run(&["status"], TIMEOUT_SECS)
            .stdout
            .contains("second copy")
    };

    let _small = SmallDisk::with_size(offsite.clone(), 4);
    copy().ok();
    put(
        &mut server.client(),
        "film",
        &Random::seeded().bytes(8 * MIB),
    );
    assert_ne!(copy().code(), 0);
    let _large = SmallDisk::mount(offsite.clone());
    copy().ok();
    assert!(is_late());

    let dismiss = || {
        home.run(&["admin", "dismiss", "copy_late"], TIMEOUT_SECS)
            .ok()
    };
    dismiss();
    let is_late_after_a_copy_on_day = |day: i64| {
        clock.set(day * DAY_S);
        copy().ok();
        is_late()
    };
    assert_eq!([69, 71].map(is_late_after_a_copy_on_day), [false, true]);
    dismiss();
    assert!(!is_late());
    server.stop();
}

#[test]
fn a_restore_that_is_killed_at_any_step_serves_nothing() {
    if let Some(reason) = missing_requirement(false, &["strace"]) {
        return skip(&reason);
    }
    let media = TestEnv::new();
    let disk = media.path("usb");
    let home = env_with_key(&["--backup", text(&disk)]);
    let server = home.start();
    put(&mut server.client(), "diary", b"private");
    server.stop();

    // Each step of a restore ends with a rename. The last step saves the backup's settings.
    for step in 1.. {
        let next = env_with_key(&[]);
        let mut restore = Command::new("strace");
        restore
            .args(["-f", "-o", "/dev/null", "-e", "trace=/^rename", "-e"])
            .arg(format!("inject=/^rename:signal=KILL:when={step}"))
            .args([binary(), "up", "--no-mount", "--listen", "127.0.0.1:0"])
            .args(["--take-over", "--restore-from", text(&disk), "--data"])
            .arg(next.data_dir())
            .env("HOME", next.path("home"))
            .env("LARDER_BACKUP_KEY", KEY);
        let killed = process::run(&mut restore, TIMEOUT_SECS);
        let signal = killed.status.and_then(|status| status.signal());
        assert_eq!(signal, Some(libc::SIGKILL), "{killed}");
        let has_drive = next.data_dir().join("segments").exists();
        let is_complete = next.data_dir().join("backup.json").exists();

        // A partly restored drive does not start, and a new drive is not closed.
        if let Ok(server) = next.try_start() {
            let response = server.client().send("GET", "/dav/home/diary", &[], b"");
            let status = response.expect("the server responds").status;
            let expected = if has_drive { 503 } else { 404 };
            assert_eq!(status, expected, "after step {step}");
            server.kill();
        }
        if is_complete {
            break;
        }
    }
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
    let server = replacement.start_restored();
    assert!(eventually(
        || backup_status(&replacement)["is_fetching"] == false
    ));
    // The new server writes to the backup, so take the backup away in one step.
    fs::rename(&disk, media.path("unplugged")).expect("the backup is moved");
    assert!(get(&mut server.client(), "film") == film);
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
    let created = home.json(&["share", "add", "home/film"], TIMEOUT_SECS);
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
