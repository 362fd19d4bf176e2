//! Mounts what each release has stored, and continues its backups and its cluster, as
//! `docs/guide/upgrading.md` promises. `tests/upgrade.rs` has the tests that need no root.
//!
//! Each test starts itself again for each fixture, in `tests/releases/sandbox`.

mod device;

use crate::support::release::device::{Device, expected_rules};
use crate::support::release::drive::Drive;
use crate::support::release::{
    Fixture, RELEASES, TIMEOUT_S, archives, assert_files, await_files, in_folder, item, items, text,
};
use crate::support::remote::names;
use crate::support::server::{LineProcess, binary};
use crate::support::{self, eventually, process, setting};
use larder_testkit::postgres::{self, Postgres};
use serde_json::json;
use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The variable that names the archive to a test in the sandbox.
const ARCHIVE_VARIABLE: &str = "LARDER_TEST_ARCHIVE";
/// Timeout for making a fixture, and for one test with one fixture, in seconds.
const SANDBOX_TIMEOUT_S: u64 = 400;
/// The port of the bucket, which the fixtures have recorded.
const BUCKET_PORT: u16 = 19151;
/// The trash of the sandbox's user in a mount of all projects.
const TRASH: &str = "Larder/.Trash-1001/files";
const TEN_YEARS_S: i64 = 3653 * 86_400;
/// The checks that together cover a fixture. Each needs its own copy.
const ALL_CHECKS: [fn(&Fixture); 4] = [check_drives, check_device, check_backups, check_cluster];

#[test]
fn drives_of_every_release_are_intact_in_a_mount_and_after_maintenance() {
    in_sandboxes(archives, |archive| check_drives(&Fixture::unpack(archive)));
}

#[test]
fn devices_of_every_release_mount_offline_and_send_their_changes() {
    in_sandboxes(archives, |archive| check_device(&Fixture::unpack(archive)));
}

#[test]
fn backups_of_every_release_are_restored_and_continued() {
    in_sandboxes(archives, |archive| check_backups(&Fixture::unpack(archive)));
}

#[test]
fn clusters_of_every_release_continue_on_their_primary() {
    in_sandboxes(archives, |archive| check_cluster(&Fixture::unpack(archive)));
}

#[test]
fn clusters_of_every_release_continue_on_a_new_machine() {
    in_sandboxes(archives, |archive| {
        let fixture = Fixture::unpack(archive);
        fs::remove_dir_all(fixture.path("cluster")).ok();
        check_cluster(&fixture);
    });
}

#[test]
fn no_fixture_expires() {
    in_sandboxes(archives, |archive| {
        for check in ALL_CHECKS {
            check(&Fixture::unpack(archive).at_age(TEN_YEARS_S));
        }
    });
}

#[test]
fn the_current_build_can_make_its_fixture() {
    let folder = tempfile::tempdir().expect("the folder is created");
    let make = || {
        let archive = folder.path().join("current.tar.gz");
        let mut make = Command::new(format!("{RELEASES}/make"));
        process::run(make.arg(binary()).arg(&archive), SANDBOX_TIMEOUT_S).ok();
        vec![archive]
    };
    in_sandboxes(make, |archive| {
        for check in ALL_CHECKS {
            check(&Fixture::unpack(archive));
        }
    });
}

/// Runs `check` in a new sandbox for each of the `archives`. A failure does not hide the others.
fn in_sandboxes(archives: impl FnOnce() -> Vec<PathBuf>, check: impl FnOnce(&Path)) {
    if let Some(archive) = setting(ARCHIVE_VARIABLE) {
        return check(Path::new(&archive));
    }

    let programs = [
        "fusermount3",
        "cc",
        "curl",
        "gio",
        "ip",
        "jq",
        "openssl",
        "python3",
        "rsync",
        "setfattr",
    ];
    if let Some(reason) = support::missing_requirement(true, &programs) {
        return support::skip(&reason);
    }
    if !support::is_root() || postgres::bin_dir().is_none() {
        return support::skip("the fixtures need root and PostgreSQL");
    }

    let test = std::env::current_exe().expect("the test binary has a path");
    let thread = std::thread::current();
    let test_name = thread.name().expect("a test's thread has the test's name");
    let inside = |file: &Path| format!("/mnt/{}", file.file_name().unwrap_or_default().display());

    let mut failures = String::new();
    for archive in archives() {
        let mut sandbox = Command::new(format!("{RELEASES}/sandbox"));
        sandbox.args([Path::new(RELEASES), Path::new(binary()), &test, &archive]);
        sandbox.args(["--", "env"]);
        sandbox.arg(format!("{ARCHIVE_VARIABLE}={}", inside(&archive)));
        sandbox.arg(format!(
            "LARDER_TEST_BINARY={}",
            inside(Path::new(binary()))
        ));
        sandbox.args([&inside(&test), "--exact", test_name]);

        // The exit status is not enough, because a run that finds no such test also succeeds.
        let output = process::run(&mut sandbox, SANDBOX_TIMEOUT_S);
        if output.code() != 0 || !output.stdout.contains(" 1 passed;") {
            let name = archive.display();
            failures += &format!("==== {name}\n{}{}", output.stdout, output.stderr);
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

/// Serves the fixture's bucket until the result is dropped.
fn start_bucket(fixture: &Fixture) -> LineProcess {
    let mut bucket = Command::new("/mnt/releases/bucket");
    bucket.args([fixture.path("bucket"), BUCKET_PORT.to_string()]);
    let bucket = LineProcess::start(&mut bucket);
    assert!(eventually(|| TcpStream::connect((
        "127.0.0.1",
        BUCKET_PORT
    ))
    .is_ok()));
    bucket
}

/// Compares names, kinds, contents, modes, times, links and extended attributes.
#[track_caller]
fn assert_same(one: &str, other: &str) {
    let [one, other] = [one, other].map(|path| format!("{path}/"));
    let options = [
        "-rlptHXc",
        "--specials",
        "--delete",
        "--dry-run",
        "--itemize-changes",
    ];
    let arguments = [&options[..], &[&one, &other]].concat();
    let differences = process::ok("rsync", &arguments, TIMEOUT_S).stdout;
    assert!(differences.is_empty(), "{differences}");
}

/// Checks the nodes of every kind in the mount of a server that has the drive `name`.
#[track_caller]
fn assert_nodes(fixture: &Fixture, name: &str, drive: &Drive) {
    let expected = fixture.path(&format!("expected/{name}"));
    assert_same(&expected, &drive.machine.path("Larder/home/Kinds"));
}

fn check_drives(fixture: &Fixture) {
    let _bucket = start_bucket(fixture);
    for name in ["plain", "encrypted"] {
        let drive = Drive::start(fixture, name, &[]);
        assert_nodes(fixture, name, &drive);
        if let Some(trash) = drive.manifest.get("trash") {
            assert_eq!(json!(names(Path::new(&drive.machine.path(TRASH)))), *trash);
        }

        drive.machine.ok(&["admin", "rebuild"]);
        drive.assert_whole();
        drive.machine.ok(&["admin", "gc", "--accept-clock"]);
        drive.machine.ok(&["admin", "scrub"]);
        assert_nodes(fixture, name, &drive);
        drive.assert_files();
        drive.assert_accounts();
        drive.machine.stop();
    }
}

fn check_device(fixture: &Fixture) {
    let device = Device::of(fixture);
    let Device { machine, manifest } = &device;
    let [source, point] = ["source", "point"].map(|key| text(&manifest["mount"][key]));
    let projects = machine.path("Larder");

    // The server is not running yet, so all of this comes from the device's own directory. The
    // second mount reads whatever the first one has migrated.
    for _ in 0..2 {
        machine.stop();
        machine.ok(&["mount", "--daemon", source, point]);
        for files in ["cached", "unsent", "paused_files"] {
            assert_files(&manifest[files], in_folder(&projects));
        }
        // An earlier trash was a folder in the project, which has to reach the server first.
        if manifest["has_local_trash"] == true {
            assert_files(&manifest["trash"], in_folder(&machine.path(TRASH)));
        }
        for project in items(&manifest["projects"]).iter().map(text) {
            let rules = machine.json(&["rules", "--in", &format!("{projects}/{project}")]);
            assert_eq!(rules["rules"], json!(expected_rules(project)));
        }
        device.assert_settings();
    }

    let _bucket = start_bucket(fixture);
    let drive = Drive::start(fixture, "plain", &[]);
    device.assert_sends_changes(&drive);
    device.assert_rules(&drive);
    assert_files(&manifest["online_only"], in_folder(&projects));
    assert_files(&manifest["cached"], in_folder(&projects));
    await_files(&manifest["trash"], in_folder(&machine.path(TRASH)));
    assert_same(
        &drive.machine.path("Larder/home/Kinds"),
        &format!("{projects}/home/Kinds"),
    );

    let letter = format!("{projects}/home/letter.txt");
    let conflicts = machine.json(&["conflicts", &format!("{projects}/home")]);
    let copy = format!(
        "{projects}/home{}",
        text(&item(&conflicts, "path", "/letter.txt")["copy"])
    );
    machine.ok(&["conflicts", &letter, "--keep", "copy"]);
    machine.ok(&["push", point, "--wait"]);
    assert_eq!(
        drive.read("home/letter.txt"),
        Some(b"letter from the laptop\n".into())
    );
    assert!(!Path::new(&copy).exists());

    device.assert_folders_continue(&drive);
    let published = &manifest["folders"]["published"];
    await_files(
        published,
        in_folder(&drive.machine.path("Larder/photos/footage")),
    );
    machine.stop();
    drive.machine.ok(&["admin", "scrub"]);
    drive.machine.stop();
}

fn check_backups(fixture: &Fixture) {
    let _bucket = start_bucket(fixture);
    for name in ["plain", "encrypted"] {
        if fixture.manifest["drives"][name]["backup"].is_null() {
            continue;
        }
        let folders = ["backups", "bucket"].map(|folder| fixture.path(folder));
        for folder in &folders {
            process::ok(
                "cp",
                &["-aT", folder, &format!("{folder}.packed")],
                TIMEOUT_S,
            );
        }

        // The upgraded server continues the backup, which then has both old and new files.
        let drive = Drive::start(fixture, name, &["--no-mount"]);
        extend_backup(&drive);
        let restored = restore(fixture, name, "continued");
        assert_eq!(
            restored.read("home/later.txt"),
            Some(b"after the upgrade".into())
        );
        restored.machine.stop();

        // A new server restores the backup as the release has left it, and continues it too.
        for folder in &folders {
            fs::remove_dir_all(folder).expect("the folder is removed");
            fs::rename(format!("{folder}.packed"), folder).expect("the folder is renamed");
        }
        extend_backup(&restore(fixture, name, "packed"));
    }
}

/// Adds a file to the drive and its backup, verifies the backup, and stops the server.
fn extend_backup(drive: &Drive) {
    drive.create("home/later.txt", "after the upgrade");
    drive.machine.ok(&["backup", "run"]);
    drive.machine.ok(&["backup", "verify"]);
    drive.machine.stop();
}

/// Restores the backup of the drive `name` on a new machine, and checks that the drive is whole.
fn restore<'a>(fixture: &'a Fixture, name: &str, purpose: &str) -> Drive<'a> {
    let backup = text(&fixture.manifest["drives"][name]["backup"]);
    let backup_key = fixture.path(&format!("keys/{name}-backup"));
    let encryption_key = fixture.path("keys/encryption");
    let mut arguments = vec![
        "--restore-from",
        backup,
        "--backup-key",
        &backup_key,
        "--take-over",
    ];
    if name == "encrypted" {
        arguments.extend(["--encryption-key", &encryption_key]);
    }

    let machine = fixture.machine(&format!("{name}-{purpose}"));
    let drive = Drive::start_on(machine, name, &arguments);
    drive.machine.ok(&["admin", "dismiss", "restored"]);
    assert_nodes(fixture, name, &drive);
    drive.assert_whole();
    drive
}

fn check_cluster(fixture: &Fixture) {
    let Some(backup) = fixture.manifest["drives"]["cluster"]["backup"].as_str() else {
        return;
    };
    let _bucket = start_bucket(fixture);
    let database = Postgres::start().expect("PostgreSQL is installed");
    database.sql(&format!("\\i {}", fixture.path("cluster.sql")));

    let (url, key) = (database.url(), fixture.path("keys/cluster-backup"));
    let arguments = [
        "--no-mount",
        "--backup",
        backup,
        "--backup-key",
        &key,
        "--cluster",
        &url,
    ];
    let start = |machine| Drive::start_on(fixture.machine(machine), "cluster", &arguments);

    // The files include one that only the database and the old primary have.
    let primary = start("cluster");
    primary.assert_whole();
    extend_backup(&primary);

    let successor = start("successor");
    successor.assert_files();
    assert_eq!(
        successor.read("home/later.txt"),
        Some(b"after the upgrade".into())
    );
    successor.machine.stop();
}
