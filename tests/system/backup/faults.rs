//! Tests invalid settings, an unreachable bucket, disk corruption, and stopping a backup.

use super::{
    KEY, TIMEOUT_SECS, backup, backup_env, backup_status, bucket_in_memory, env_with_credentials,
    get, put, warnings,
};
use crate::support::process::{self, on_terminal};
use crate::support::server::{LineProcess, TestEnv};
use crate::support::world::MIB;
use crate::support::{eventually, missing_requirement, skip};
use larder_testkit::Random;
use larder_testkit::bucket::Bucket;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::{FileExt, PermissionsExt};

/// Arguments that start a server, for starts that are expected to fail.
const SERVE: [&str; 4] = ["up", "--no-mount", "--listen", "127.0.0.1:0"];

/// Starts a server with `--json`, and returns it with the JSON line that it prints when it is
/// ready.
fn start(env: &TestEnv, arguments: &[&str]) -> (LineProcess, Value) {
    let server =
        LineProcess::start(&mut env.command(&[&SERVE[..], &["--json"], arguments].concat()));
    let ready = serde_json::from_str(&server.line(TIMEOUT_SECS)).expect("the line is JSON");
    (server, ready)
}

#[test]
fn starting_afresh_does_not_show_the_old_key_again() {
    let home = TestEnv::new();
    let disk = home.path("usb").display().to_string();
    let (server, ready) = start(&home, &["--backup", &disk]);
    assert!(ready["backup_key"].is_string(), "{ready}");
    backup(&home, "run");

    home.run(&["backup", "restart", "--yes"], TIMEOUT_SECS).ok();
    drop(server);
    let (_server, ready) = start(&home, &[]);
    assert!(ready["backup_key"].is_null(), "{ready}");
}

#[test]
fn invalid_backup_settings_change_nothing() {
    let bucket = Bucket::start();
    let url = bucket.url("home");
    backup_env(&["--backup", &url]).start().stop();
    let other_key =
        || env_with_credentials().with_env_var("LARDER_BACKUP_KEY", KEY.replace('0', "1").leak());
    let wrong_credentials =
        backup_env(&[]).with_env_var("AWS_ACCESS_KEY_ID", "GK000000000000000000000000");
    let empty = bucket.url("empty");
    let no_bucket = url.replace("//larder/", "//other/");
    for (env, arguments, expected) in [
        (
            TestEnv::new().with_env_var("AWS_ACCESS_KEY_ID", ""),
            ["--backup", &empty],
            "needs credentials",
        ),
        (wrong_credentials, ["--backup", &empty], "AWS_ACCESS_KEY_ID"),
        (backup_env(&[]), ["--backup", &no_bucket], "s3://other/home"),
        (
            backup_env(&[]),
            ["--backup", &url],
            "already contains a drive",
        ),
        (other_key(), ["--backup", &url], "already contains a drive"),
        (other_key(), ["--restore-from", &url], "key"),
        (
            env_with_credentials(),
            ["--restore-from", &url],
            "requires the backup key",
        ),
        (backup_env(&[]), ["--restore-from", &url], "add --take-over"),
        (backup_env(&[]), ["--restore-from", &empty], "no backup"),
        (backup_env(&[]), ["--at", "2h"], "requires --restore-from"),
    ] {
        let rejected = env.run(&[&SERVE[..], &arguments].concat(), TIMEOUT_SECS);
        assert!(
            rejected.code() > 0 && rejected.stderr.contains(expected),
            "{expected}: {rejected}"
        );
        let leftovers = fs::read_dir(env.data_dir())
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.file_name());
        assert_eq!(
            leftovers.filter(|name| name != "lock").count(),
            0,
            "{rejected}"
        );
    }
    let existing = backup_env(&[]);
    existing.start().stop();
    let rejected = existing.run(
        &[&SERVE[..], &["--restore-from", &url]].concat(),
        TIMEOUT_SECS,
    );
    assert!(
        rejected.code() == 1 && rejected.stderr.contains("already contains a drive"),
        "{rejected}"
    );
}

#[test]
fn backup_key_is_shown_once_and_restores_the_drive() {
    if let Some(reason) = missing_requirement(false, &["script"]) {
        return skip(&reason);
    }
    let (bucket, _) = bucket_in_memory();
    let url = bucket.url("home");
    let home = env_with_credentials();
    let server = home.start();
    put(&mut server.client(), "letter", b"older than the copy");
    server.stop();
    // This start fails after it has opened the store.
    fs::write(home.data_dir().join("tls-cert.pem"), "damaged").expect("the file is written");
    let failed = home.run(
        &[&SERVE[..], &["--backup", &url, "--tls-self-signed"]].concat(),
        TIMEOUT_SECS,
    );
    assert!(
        failed.code() > 0 && home.data_dir().join("backup-state").exists(),
        "{failed}"
    );
    fs::remove_file(home.data_dir().join("tls-cert.pem")).expect("the file is removed");
    let (server, ready) = start(&home, &["--backup", &url]);
    let key = ready["backup_key"].as_str().expect("the key is shown");
    backup(&home, "run");
    for name in ["backup-key", "backup.json"] {
        assert_eq!(
            fs::metadata(home.data_dir().join(name))
                .expect(name)
                .permissions()
                .mode()
                & 0o777,
            0o600
        );
    }
    for command in [
        &["status", "--json"][..],
        &["backup", "status"],
        &["doctor"],
    ] {
        let output = home.run(command, TIMEOUT_SECS).stdout;
        assert!(
            !output.contains(key) && !output.contains(Bucket::SECRET),
            "{output}"
        );
    }
    drop(server);
    let home = home.with_env_var("AWS_ACCESS_KEY_ID", "");
    assert_eq!(
        backup(&home, "run")["unsent_bytes"],
        0,
        "a command needs neither settings nor a server"
    );
    let (server, ready_again) = start(&home, &["--backup", "s3://larder/home"]);
    assert!(
        ready_again["backup"] == ready["backup"] && ready_again["backup_key"].is_null(),
        "{ready_again}"
    );
    drop(server);

    let replacement = env_with_credentials();
    let restore =
        replacement.command(&[&SERVE[..], &["--restore-from", &url, "--daemon"]].concat());
    process::start(&mut on_terminal(&restore))
        .feed(format!("{key}\ny\n").as_bytes())
        .finish(TIMEOUT_SECS)
        .ok();
    let pid = replacement.json(&["status"], TIMEOUT_SECS)["pid"]
        .as_i64()
        .expect("it runs in the background");
    process::signal(pid as i32, libc::SIGKILL);
    assert!(eventually(|| replacement
        .run(&["status", "--json"], TIMEOUT_SECS)
        .stdout
        .contains("\"running\":false")));
    assert_eq!(
        get(&mut replacement.start_restored().client(), "letter"),
        b"older than the copy"
    );
}

#[test]
pub(super) fn server_works_while_the_bucket_is_unreachable() {
    let bucket = Bucket::start();
    let url = bucket.url("home");
    let home = backup_env(&["--backup", &url, "--backup-interval", "1s"]);
    let server = home.start();
    backup(&home, "run");
    bucket.pause();
    put(&mut server.client(), "first", b"while it hangs");
    server.stop();
    assert!(home.log().contains("not backed up yet"), "{}", home.log());

    bucket.kill();
    let server = home.start();
    put(&mut server.client(), "second", b"while it is away");
    assert!(
        eventually(|| backup_status(&home)["error"].is_string()),
        "{}",
        backup_status(&home)
    );
    assert_eq!(home.run(&["backup", "status"], TIMEOUT_SECS).code(), 1);
    assert_eq!(server.client().metric("larder_backup_failing"), 1);
    assert!(warnings(&mut server.client()).contains(&"backup_late".into()));
    server.client().ok("GET", "/healthz", &[], b"");
    bucket.restart();
    assert!(
        eventually(|| backup_status(&home)["unsent_bytes"] == 0),
        "{}",
        backup_status(&home)
    );
    server.kill();
    assert!(
        home.log().matches("backup failed").count() <= 2,
        "expected one per start: {}",
        home.log()
    );

    let replacement = backup_env(&["--restore-from", &url, "--take-over"]);
    let server = replacement.start_restored();
    assert_eq!(get(&mut server.client(), "first"), b"while it hangs");
    assert_eq!(get(&mut server.client(), "second"), b"while it is away");
    server.stop();
}

/// Opens the segment that contains `needle` for writing, and returns it with the offset of
/// `needle`.
pub(super) fn find_in_log(env: &TestEnv, needle: &[u8]) -> (fs::File, u64) {
    let segments = fs::read_dir(env.data_dir().join("segments"))
        .expect("there are segments")
        .flatten();
    let found = segments.map(|entry| entry.path()).find_map(|path| {
        let start = memchr::memmem::find(&fs::read(&path).ok()?, needle)?;
        Some((path, start as u64))
    });
    let (path, start) = found.expect("the bytes are stored verbatim");
    (
        fs::File::options()
            .write(true)
            .open(path)
            .expect("the segment opens"),
        start,
    )
}

/// Corrupts the log: finds the given bytes in a segment, and inverts the first of them.
pub(super) fn damage(env: &TestEnv, needle: &[u8]) {
    let (segment, start) = find_in_log(env, needle);
    segment
        .write_all_at(&[!needle[0]], start)
        .expect("the byte is written");
}

#[test]
pub(super) fn disk_corruption_is_repaired_from_the_backup() {
    let (bucket, _) = bucket_in_memory();
    let home = backup_env(&["--backup", &bucket.url("home")]);
    let mut random = Random::seeded();
    let [read, scrubbed] = [0; 2].map(|_| random.bytes(MIB));
    let server = home.start();
    put(&mut server.client(), "read", &read);
    put(&mut server.client(), "scrubbed", &scrubbed);
    server.stop();
    damage(&home, &read[1000..1032]);
    damage(&home, &scrubbed[1000..1032]);
    let server = home.start();
    assert!(get(&mut server.client(), "read") == read);
    home.run(&["admin", "scrub"], TIMEOUT_SECS).ok();
    // The server also hashes files in the background, and two readers of one chunk may both repair
    // it.
    assert!(
        server
            .client()
            .metric("larder_backup_repaired_chunks_total")
            >= 2
    );
    bucket.kill();
    assert!(get(&mut server.client(), "scrubbed") == scrubbed);
}

#[test]
pub(super) fn lost_objects_are_reported_and_do_not_trap_the_drive() {
    let (bucket, objects) = bucket_in_memory();
    let url = bucket.url("home");
    let home = backup_env(&["--backup", &url, "--backup-local-size", "64MiB"]);
    let film = Random::seeded().bytes(10 * MIB);
    let server = home.start();
    // A part ends wherever the log does when the backup runs, so keep it from splitting the film.
    home.with_worker_held("larder-backup", || put(&mut server.client(), "film", &film));
    let lose_offloaded = || {
        backup(&home, "run");
        backup(&home, "offload");
        let size = |name: &String| objects.body(name).map_or(0, |body| body.len());
        for name in objects
            .names("")
            .iter()
            .filter(|name| name.contains("log/") && size(name) > MIB)
        {
            objects.remove(name);
        }
    };
    lose_offloaded();
    let read = server.client().send("GET", "/dav/home/film", &[], b"");
    assert!(!read.is_ok_and(|response| response.body == film));
    assert!(warnings(&mut server.client()).contains(&"backup_damaged".into()));
    for command in [
        &["status"][..],
        &["backup", "status"],
        &["doctor"],
        &["backup", "verify", "--quick"],
    ] {
        let output = home.run(command, TIMEOUT_SECS);
        assert!(
            output.code() == 1 && output.stdout.contains("damaged"),
            "{output}"
        );
    }
    put(&mut server.client(), "film", &film);
    assert!(get(&mut server.client(), "film") == film);
    backup(&home, "verify");
    assert!(eventually(
        || !warnings(&mut server.client()).contains(&"backup_damaged".into())
    ));

    lose_offloaded();
    let rejected = home.run(&["backup", "stop", "--yes"], TIMEOUT_SECS);
    assert!(
        rejected.code() == 1 && rejected.stderr.contains("--force"),
        "{rejected}"
    );
    let stopped = home.run(&["backup", "stop", "--yes", "--force"], TIMEOUT_SECS);
    assert!(
        stopped.code() == 1 && stopped.stdout.contains("/film"),
        "{stopped}"
    );
    assert!(backup_status(&home).is_null());
    put(&mut server.client(), "film", &film);
    assert!(get(&mut server.client(), "film") == film);
    server.stop();
}

#[test]
fn restore_needs_salvage_to_skip_lost_data() {
    let log = salvage_film(Random::seeded());
    // If the damage hits a record header, the report has only a general warning.
    assert!(
        log.contains("Damaged  /film") || log.contains("changes to files and folders are lost"),
        "{log}"
    );
}

#[test]
fn salvage_does_not_take_lost_data_for_offloaded_data() {
    // With this content, the damage covers an offset at which the store checks whether a chunk is
    // offloaded.
    let log = salvage_film(Random::new(1_900_532_284));
    assert!(log.contains("Damaged  /film"), "{log}");
}

/// Salvages a backup with a flipped bit in the middle of a random file, and returns the new
/// server's output.
fn salvage_film(mut random: Random) -> String {
    let (bucket, objects) = bucket_in_memory();
    let url = bucket.url("home");
    let home = backup_env(&["--backup", &url, "--backup-interval", "1d"]);
    let server = home.start();
    put(&mut server.client(), "letter", b"before the damage");
    backup(&home, "run");
    put(&mut server.client(), "film", &random.bytes(2 * MIB));
    backup(&home, "run");
    server.kill();
    let size = |name: &String| objects.body(name).map_or(0, |body| body.len() as u64);
    let largest = objects
        .names("")
        .into_iter()
        .max_by_key(size)
        .expect("there are objects");
    objects.flip_bit_in(&largest, size(&largest) / 2);

    let rejected = backup_env(&[]).run(
        &[&SERVE[..], &["--restore-from", &url, "--take-over"]].concat(),
        TIMEOUT_SECS,
    );
    assert!(
        rejected.code() == 1 && rejected.stderr.contains("--salvage"),
        "{rejected}"
    );
    let replacement = backup_env(&["--restore-from", &url, "--take-over", "--salvage"]);
    let server = replacement.start_restored();
    assert_eq!(get(&mut server.client(), "letter"), b"before the damage");
    let log = replacement.log();
    assert!(log.contains("Restored the drive as of"), "{log}");
    assert!(log.contains("added or changed between"), "{log}");
    assert!(
        log.lines()
            .any(|line| line.starts_with("Lost ") && line.contains(" log/")),
        "{log}"
    );
    assert!(log.contains("Recovered from DEVICE"), "{log}");
    server.stop();
    log
}

#[test]
fn stopping_the_backup_downloads_offloaded_data() {
    let (bucket, objects) = bucket_in_memory();
    let home = backup_env(&[]).with_config(&format!(
        "backup = {:?}\nbackup-local-size = \"64MiB\"",
        bucket.url("home")
    ));
    let film = Random::seeded().bytes(10 * MIB);
    let server = home.start();
    put(&mut server.client(), "film", &film);
    backup(&home, "run");
    assert!(
        backup(&home, "offload")["offloaded_bytes"].as_u64() > Some(4 << 20),
        "{}",
        backup_status(&home)
    );
    assert_eq!(backup(&home, "prune")["deleted_objects"], 0);
    assert_eq!(
        home.run(&["backup", "stop"], TIMEOUT_SECS).code(),
        2,
        "confirmation is required"
    );
    home.json(&["backup", "stop", "--yes"], TIMEOUT_SECS);
    let names = objects.names("");
    put(&mut server.client(), "letter", b"in no copy");
    assert!(backup_status(&home).is_null() && !home.data_dir().join("backup.json").exists());
    server.stop();
    assert_eq!(objects.names(""), names);

    bucket.kill();
    let home = home.with_config("");
    let server = home.start();
    assert!(get(&mut server.client(), "film") == film);
    home.run(&["admin", "scrub"], TIMEOUT_SECS).ok();
    server.stop();
}
