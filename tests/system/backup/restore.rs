//! Tests `larder up --restore-from`, with and without `--at`, and the drill.

use super::{
    TIMEOUT_SECS, backup, backup_env, backup_status, bucket_in_memory, get, put, warnings,
};
use crate::server::shares::share;
use crate::support::http::Client;
use crate::support::server::{LineProcess, PASSWORD, TestEnv};
use crate::support::world::{MIB, World};
use crate::support::{eventually, free_port, missing_requirement, process, skip};
use larder_testkit::Random;
use larder_testkit::bucket::Bucket;
use serde_json::json;

#[test]
pub(super) fn restore_keeps_users_links_and_devices() {
    if let Some(reason) = missing_requirement(true, &[]) {
        return skip(&reason);
    }
    let bucket = Bucket::start();
    let url = bucket.url("home");
    let mut world = World::start_in(backup_env(&["--backup", &url, "--backup-interval", "1s"]));
    let film = world.random_bytes(3 * MIB);
    put(&mut world.server().client(), "film", &film);
    let add = ["user", "add", "ben", "--password-stdin"];
    process::start(&mut world.server_env.command(&add))
        .feed(b"the words of ben")
        .finish(TIMEOUT_SECS)
        .ok();
    let (_, link) = share(&world.server_env, &["home/film"]);
    let device = world.device();
    device.write("letter", b"from the device");
    device.push();
    let is_backed_up = || {
        backup_status(&world.server_env)["unsent_bytes"] == 0
            && backup_status(&world.server_env)["is_complete"] == true
    };
    assert!(
        eventually(is_backed_up),
        "changes are backed up automatically: {}",
        backup_status(&world.server_env)
    );

    world.disconnect();
    world.server.take().expect("the server is running").kill();
    device.write("meanwhile", b"without a server");
    world.server_env = backup_env(&["--restore-from", &url, "--take-over"]);
    world.server = Some(world.server_env.start_restored());
    world.reconnect();

    let address = world.server().address();
    let mut ben = Client::new(address, "ben", "the words of ben");
    assert_eq!(get(&mut ben, "letter"), b"from the device");
    assert!(
        Client::anonymous(address)
            .ok("GET", &format!("{link}/film"), &[], b"")
            .body
            == film
    );
    device.push();
    assert_eq!(world.get("meanwhile"), b"without a server");
    assert!(device.read("film") == film);
    assert_eq!(
        device.names(),
        ["film", "letter", "meanwhile"],
        "there are no conflicts"
    );
    // Restarting with `--restore-from` is harmless, so the flag can stay in a service file.
    world.crash_and_restart_server();
    assert_eq!(world.get("meanwhile"), b"without a server");
    world.shut_down(vec![device]);
}

#[test]
fn a_user_who_was_removed_after_the_backup_gets_no_newer_files() {
    if let Some(reason) = missing_requirement(true, &[]) {
        return skip(&reason);
    }
    let (bucket, _) = bucket_in_memory();
    let url = bucket.url("home");
    let mut world = World::start_in(backup_env(&["--backup", &url, "--backup-interval", "1d"]));
    let add = ["user", "add", "ben", "--password-stdin"];
    process::start(&mut world.server_env.command(&add))
        .feed(b"the words of ben")
        .finish(TIMEOUT_SECS)
        .ok();
    put(&mut world.server().client(), "film", b"old");
    let (_, link) = share(&world.server_env, &["home/film"]);
    let invite = ["project", "invite", "add", "home"];
    world.server_env.run(&invite, TIMEOUT_SECS).ok();
    let device = world.device();
    backup(&world.server_env, "run");

    let remove_ben = ["user", "remove", "ben"];
    world.server_env.run(&remove_ben, TIMEOUT_SECS).ok();
    device.write("diary", b"not for Ben");
    device.push();
    world.disconnect();
    world.server.take().expect("the server is running").kill();
    device.write("unsent", b"not for Ben either");
    world.server_env = backup_env(&["--restore-from", &url, "--take-over"]);
    world.server = Some(world.server_env.start());
    world.reconnect();

    // The server stays closed across a restart.
    world.crash_and_restart_server();
    let address = world.server().address();
    let status_for_ben = || {
        let mut ben = Client::new(address, "ben", "the words of ben");
        let response = ben.send("GET", "/dav/home/film", &[], b"");
        response.expect("the server responds").status
    };
    assert_eq!(status_for_ben(), 503);
    let by_link = Client::anonymous(address).send("GET", &format!("{link}/film"), &[], b"");
    assert_eq!(by_link.expect("the server responds").status, 503);
    let url = format!("http://{address}");
    let login = ["login", &url, "--user", "admin", "--password-stdin"];
    let login = process::start(&mut TestEnv::new().command(&login))
        .feed(PASSWORD.as_bytes())
        .finish(TIMEOUT_SECS);
    assert!(login.stderr.contains("restored from a backup"), "{login}");
    let status = world.server_env.run(&["status"], TIMEOUT_SECS);
    assert!(status.stdout.contains("admin dismiss restored"), "{status}");

    let count_invites = |env: &TestEnv| {
        let invites = env.json(&["project", "invite", "list", "home"], TIMEOUT_SECS);
        invites.to_string().matches("expires").count()
    };
    assert_eq!(count_invites(&world.server_env), 1);
    world.server_env.run(&remove_ben, TIMEOUT_SECS).ok();
    let dismiss = ["admin", "dismiss", "restored"];
    world.server_env.run(&dismiss, TIMEOUT_SECS).ok();
    assert_eq!(status_for_ben(), 401);
    assert_eq!(count_invites(&world.server_env), 0);
    device.push();
    assert_eq!(world.get("unsent"), b"not for Ben either");
    assert!(eventually(|| device
        .names()
        .iter()
        .any(|name| name.starts_with("Recovered from"))));

    world.crash_and_restart_server();
    assert_eq!(world.get("film"), b"old");
    world.shut_down(vec![device]);
}

#[test]
fn a_restored_server_has_the_same_certificate() {
    let (bucket, _) = bucket_in_memory();
    let url = bucket.url("home");
    let port = free_port();
    let first = backup_env(&["--backup", &url, "--tls-self-signed"]).on_port(port);
    let server = first.start();
    let fingerprint = first.json(&["status"], TIMEOUT_SECS)["fingerprint"].clone();
    let laptop = TestEnv::new();
    let address = format!("https://{}", server.address());
    let text = fingerprint.as_str().expect("there is a fingerprint");
    let login = [
        "login",
        &address,
        "--user",
        "admin",
        "--password-stdin",
        "--fingerprint",
        text,
    ];
    process::start(&mut laptop.command(&login))
        .feed(PASSWORD.as_bytes())
        .finish(TIMEOUT_SECS)
        .ok();
    // Stopping the server backs up the login, even though the backup interval has not elapsed yet.
    server.stop();

    let second =
        backup_env(&["--restore-from", &url, "--take-over", "--tls-self-signed"]).on_port(port);
    let server = second.start_restored();
    assert_eq!(
        second.json(&["status"], TIMEOUT_SECS)["fingerprint"],
        fingerprint
    );
    laptop.json(&["project", "list", "--server", &address], TIMEOUT_SECS);
    server.stop();
}

#[test]
pub(super) fn point_in_time_view_does_not_modify_the_backup() {
    let (bucket, objects) = bucket_in_memory();
    let url = bucket.url("home");
    let home = backup_env(&["--backup", &url, "--backup-interval", "1d"]);
    let server = home.start();
    put(&mut server.client(), "letter", b"first");
    backup(&home, "run");
    let now = larder_drive::Clock::system().now();
    let restore_time = jiff::Timestamp::from_nanosecond(now.0.into())
        .expect("the timestamp is valid")
        .to_string();
    put(&mut server.client(), "letter", b"second");
    backup(&home, "run");

    let names = objects.names("");
    let past_env = backup_env(&["--restore-from", &url, "--at", &restore_time]);
    for _ in 0..2 {
        let view = past_env.start();
        assert_eq!(get(&mut view.client(), "letter"), b"first");
        put(&mut view.client(), "note", b"goes nowhere");
        assert!(warnings(&mut view.client()).contains(&json!("restore_point_view")));
        assert!(
            past_env
                .run(&["backup", "status"], TIMEOUT_SECS)
                .ok()
                .stdout
                .contains("changes made here are not backed up")
        );
        view.stop();
    }
    assert_eq!(objects.names(""), names);
    let present = past_env.run(
        &[
            "up",
            "--no-mount",
            "--listen",
            "127.0.0.1:0",
            "--restore-from",
            &url,
        ],
        TIMEOUT_SECS,
    );
    assert!(
        present.code() == 1 && present.stderr.contains("shows the drive as it was"),
        "{present}"
    );
    let early = [
        "up",
        "--no-mount",
        "--listen",
        "127.0.0.1:0",
        "--restore-from",
        &url,
        "--at",
        "2020-01-01",
    ];
    assert_eq!(backup_env(&[]).run(&early, TIMEOUT_SECS).code(), 1);

    put(&mut server.client(), "letter", b"third");
    assert_eq!(backup(&home, "run")["role"], "primary");
    server.stop();

    // Turn the point-in-time view into an independent drive.
    backup(&past_env, "stop");
    let new_url = bucket.url("again");
    let mut start = past_env.command(&[
        "up",
        "--no-mount",
        "--listen",
        "127.0.0.1:0",
        "--backup",
        &new_url,
        "--json",
    ]);
    let independent = LineProcess::start(&mut start);
    assert!(
        independent
            .line(TIMEOUT_SECS)
            .contains(r#""is_closed":true"#)
    );
    assert_eq!(backup(&past_env, "run")["role"], "primary");
    let restored = backup_env(&["--restore-from", &new_url, "--take-over"]);
    assert_eq!(
        get(&mut restored.start_restored().client(), "letter"),
        b"first"
    );
}

#[test]
pub(super) fn replaced_primary_stops_backing_up_and_warns() {
    let (bucket, _) = bucket_in_memory();
    let url = bucket.url("home");
    let former_env = backup_env(&["--backup", &url, "--backup-interval", "1s"]);
    let old = former_env.start();
    put(&mut old.client(), "both", b"sent");
    backup(&former_env, "run");
    let next_env = backup_env(&["--restore-from", &url, "--take-over"]);
    let new = next_env.start_restored();
    put(&mut new.client(), "new", b"of the next one");
    put(&mut old.client(), "old", b"only here");
    assert!(
        eventually(|| backup_status(&former_env)["role"] == "replaced"),
        "{}",
        backup_status(&former_env)
    );
    assert!(warnings(&mut old.client()).contains(&json!("replaced")));
    for command in [&["backup", "status"][..], &["doctor"]] {
        let output = former_env.run(command, TIMEOUT_SECS);
        assert!(
            output.code() == 1 && output.stdout.contains("has taken over this drive"),
            "{output}"
        );
    }
    assert_ne!(former_env.run(&["backup", "run"], TIMEOUT_SECS).code(), 0);
    assert_eq!(get(&mut old.client(), "old"), b"only here");
    new.stop();
    old.stop();

    let third = backup_env(&["--restore-from", &url, "--take-over"]);
    let last = third.start_restored();
    assert_eq!(get(&mut last.client(), "new"), b"of the next one");
    let response = last
        .client()
        .send("GET", "/dav/home/old", &[], b"")
        .expect("the server responds");
    assert_eq!(response.status, 404);
    last.stop();
}

#[test]
fn real_server_reclaims_its_backup_after_a_trial_restore() {
    let (bucket, _) = bucket_in_memory();
    let url = bucket.url("home");
    let home = backup_env(&["--backup", &url]);
    let server = home.start();
    backup(&home, "run");
    let restore =
        || backup_env(&[]).with_config(&format!("restore-from = {url:?}\ntake-over = true"));
    restore().start().stop();
    put(&mut server.client(), "letter", b"after the trial");
    assert_eq!(home.run(&["backup", "run"], TIMEOUT_SECS).code(), 1);
    assert_eq!(
        home.run(&["backup", "reclaim"], TIMEOUT_SECS).code(),
        2,
        "confirmation is required"
    );
    assert_eq!(
        home.json(&["backup", "reclaim", "--yes"], TIMEOUT_SECS)["role"],
        "primary"
    );
    home.run(&["backup", "status"], TIMEOUT_SECS).ok();
    server.kill();
    assert_eq!(
        get(&mut restore().start_restored().client(), "letter"),
        b"after the trial"
    );
}

#[test]
fn drill_detects_corruption_in_the_bucket() {
    let (bucket, objects) = bucket_in_memory();
    let home = backup_env(&["--backup", &bucket.url("home"), "--backup-interval", "1d"]);
    let server = home.start();
    let film = Random::seeded().bytes(MIB / 2);
    put(&mut server.client(), "film", &film);
    home.json(
        &["project", "add", "photos", "--owner", "admin"],
        TIMEOUT_SECS,
    );
    server.client().ok("PUT", "/dav/photos/cat", &[], b"a cat");
    backup(&home, "run");
    let report = backup(&home, "drill");
    assert_eq!(
        [&report["projects"], &report["read_files"]],
        [3, 2],
        "{report}"
    );
    assert_eq!(report["read_bytes"], film.len() + 5);
    assert!(!home.data_dir().join("drill").exists());

    let schedule = home.json(
        &["admin", "schedule", "add", "--task", "drill"],
        TIMEOUT_SECS,
    );
    let run = [
        "admin",
        "schedule",
        "run",
        schedule["id"].as_str().expect("it has an id"),
        "--of-server",
    ];
    let last_result = || {
        home.json(&["admin", "schedule", "list", "--of-server"], TIMEOUT_SECS)[0]["last_result"]
            .clone()
    };
    home.run(&run, TIMEOUT_SECS).ok();
    assert!(
        eventually(|| last_result()["success"] == true),
        "{}",
        last_result()
    );
    assert_eq!(backup(&home, "run")["role"], "primary");

    let size = |name: &String| objects.body(name).map_or(0, |body| body.len() as u64);
    let largest = objects
        .names("")
        .into_iter()
        .max_by_key(size)
        .expect("there are objects");
    objects.flip_bit_in(&largest, size(&largest) / 2);
    assert_eq!(home.run(&["backup", "drill"], TIMEOUT_SECS).code(), 1);
    let is_listed = || super::warnings(&mut server.client()).contains(&"drill_failed".into());
    assert!(is_listed());
    assert_eq!(home.run(&["backup", "status"], TIMEOUT_SECS).code(), 1);

    assert_eq!(backup(&home, "verify")["repaired"], 1);
    assert!(!is_listed());
    backup(&home, "drill");
    server.stop();
}
