//! Tests that every view shows the server's one list of problems, and that next steps work.

use crate::server::maintenance::flip_bit;
use crate::support::disk::{DISK_MIB, SmallDisk, text};
use crate::support::http::Client;
use crate::support::server::{Server, TestEnv};
use crate::support::world::World;
use crate::support::{eventually, is_root, missing_requirement, skip};
use larder_testkit::Random;
use serde_json::Value;
use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

const TIMEOUT_SECS: u64 = 120;

/// Returns the problem with this code in a status. The machine may cause others, such as low space.
fn find(status: &Value, code: &str) -> Option<Value> {
    let problems = status["problems"].as_array().expect("there is a list");
    problems
        .iter()
        .find(|problem| problem["code"] == code)
        .cloned()
}

fn in_status(env: &TestEnv, code: &str) -> Option<Value> {
    find(&env.json(&["status"], TIMEOUT_SECS), code)
}

fn in_api(client: &mut Client, code: &str) -> Option<Value> {
    let status = client.ok("GET", "/api/server/status", &[], b"").json();
    find(&status, code)
}

fn has_metric(client: &mut Client, code: &str, value: u8) -> bool {
    let metrics = client.ok("GET", "/metrics", &[], b"").text();
    metrics.contains(&format!("\nlarder_problem{{code=\"{code}\"}} {value}\n"))
}

#[test]
fn missing_backup_is_a_problem_everywhere_until_it_is_dismissed() {
    let env = TestEnv::new();
    let server = env.start();
    let problem = in_api(&mut server.client(), "no_backup").expect("the API lists the problem");
    assert!(has_metric(&mut server.client(), "no_backup", 1));
    let command = format!(
        "`larder --data {} admin dismiss no_backup`",
        text(&env.data_dir())
    );
    let status = env.run(&["status"], TIMEOUT_SECS).ok().stdout;
    assert!(status.contains(&command) && !status.contains("no problems"));
    let line = env.run(&["status", "--line"], TIMEOUT_SECS).ok().stdout;
    assert!(line.contains(" problem"), "{line}");
    server.stop();

    let stopped = in_status(&env, "no_backup").expect("the status lists the problem");
    assert_eq!(stopped["since"], problem["since"]);
    let doctor = env.run(&["doctor"], TIMEOUT_SECS);
    assert!(
        doctor.code() == 1 && doctor.stdout.contains(&command),
        "{doctor}"
    );

    env.run(&["admin", "dismiss", "no_backup"], TIMEOUT_SECS)
        .ok();
    let server = env.start();
    assert_eq!(in_api(&mut server.client(), "no_backup"), None);
    assert!(has_metric(&mut server.client(), "no_backup", 0));
    server.stop();

    // The dismissal does not cover the loss of a later backup.
    let media = TestEnv::new();
    let env = env.with_args(&["--backup", text(&media.path("usb"))]);
    let server = env.start();
    assert_eq!(in_status(&env, "no_backup"), None);
    env.run(&["backup", "stop", "--yes"], TIMEOUT_SECS).ok();
    assert!(in_status(&env, "no_backup").is_some());
    server.stop();
}

#[test]
fn doctor_fails_if_it_cannot_get_the_list() {
    let keys = TestEnv::new();
    let key = keys.path("key");
    fs::write(&key, "5f".repeat(32)).expect("the key is written");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).expect("the key is private");
    let env = TestEnv::new().with_args(&["--encryption-key", text(&key)]);
    env.start().stop();
    fs::remove_file(&key).expect("the key is removed");

    let doctor = env.run(&["doctor"], TIMEOUT_SECS);
    assert!(
        doctor.code() == 1 && doctor.stdout.contains("FAIL  health      not checked: "),
        "{doctor}"
    );
}

#[test]
fn repair_without_a_server_is_announced_by_the_next_server() {
    let media = TestEnv::new();
    let mailbox = media.path("mailbox");
    let env = TestEnv::new()
        .with_args(&["--backup", text(&media.path("usb"))])
        .with_config(&format!("notify = 'cat >> {}'", mailbox.display()));
    let content = Random::seeded().bytes(1 << 20);
    let server = env.start();
    server.client().ok("PUT", "/dav/home/photo", &[], &content);
    env.run(&["backup", "run"], TIMEOUT_SECS).ok();
    server.stop();

    flip_bit(&env, &content);
    env.run(&["admin", "scrub"], TIMEOUT_SECS).ok();

    let server = env.start();
    let mail = || fs::read_to_string(&mailbox).unwrap_or_default();
    assert!(eventually(|| mail().contains("\nProblem: disk_errors\n")));
    let disk = format!("({})", text(&env.data_dir()));
    assert!(mail().contains(&disk), "{}", mail());

    let mut client = server.client();
    for (code, status) in [("nothing", 404), ("low_space", 400), ("disk_errors", 204)] {
        let path = format!("/api/server/problems/{code}/dismiss");
        let response = client.send("POST", &path, &[], b"");
        assert_eq!(response.expect("the server responds").status, status);
    }
    assert_eq!(in_status(&env, "disk_errors"), None);
    server.stop();
}

#[test]
fn damage_that_nobody_reads_is_found_after_a_month() {
    if let Some(reason) = missing_requirement(false, &["cc"]) {
        return skip(&reason);
    }
    let (clock, env) = TestEnv::new()
        .with_env_var("LARDER_LOG", "info")
        .with_clock();
    // A larger file would be read by the worker that computes hashes.
    let content = Random::seeded().bytes(20_000);
    let server = env.start();
    server.client().ok("PUT", "/dav/home/photo", &[], &content);
    server.stop();

    flip_bit(&env, &content);
    let server = env.start();
    assert_eq!(in_api(&mut server.client(), "disk_errors"), None);

    clock.set(31 * 24 * 3600);
    assert!(eventually(|| {
        clock.advance(Duration::from_secs(60));
        env.log().contains("monthly scrub finished")
    }));
    assert!(in_api(&mut server.client(), "damaged_files").is_some());
    server.stop();
}

/// Fills the drive's disk like another program, which also takes the space that the reserve
/// releases. Returns that program's file.
fn fill_disk(env: &TestEnv) -> fs::File {
    fs::remove_file(env.data_dir().join("reserve")).expect("the reserve is released");
    let mut ballast = fs::File::create(env.data_dir().join("ballast")).expect("it is created");
    while ballast.write(&[1; 4096]).is_ok_and(|written| written > 0) {}
    ballast
}

fn shorten(ballast: &fs::File, bytes: u64) {
    let len = ballast.metadata().expect("the size is known").len();
    ballast.set_len(len - bytes).expect("the space is freed");
}

#[test]
fn gc_reports_that_it_lacks_the_space_to_purge_history() {
    if !is_root() {
        return skip("only root can mount a small disk");
    }
    for project in ["home", "photos"] {
        let (clock, env) = TestEnv::new()
            .with_args(&["--history-days", "0"])
            .with_clock();
        let _disk = SmallDisk::mount(env.data_dir());
        let server = env.start();
        env.run(&["project", "add", "photos"], TIMEOUT_SECS).ok();

        // The folders make the purge larger than a page. The film overwrites the log's padding,
        // into which the purge would otherwise fit.
        let mut client = server.client();
        for number in 0..300 {
            let folder = format!("/dav/{project}/{number}");
            client.ok("MKCOL", &folder, &[], b"");
            client.ok("DELETE", &folder, &[], b"");
        }
        let film = format!("/dav/{project}/film");
        client.ok("PUT", &film, &[], &Random::seeded().bytes(30 << 20));
        client.ok("DELETE", &film, &[], b"");

        let ballast = fill_disk(&env);
        clock.outlast_shortest_history();
        let output = env.run(&["admin", "gc", "--accept-clock", "--json"], TIMEOUT_SECS);
        assert_eq!(output.code(), 1, "{output}");
        let stuck: Value = serde_json::from_str(&output.stdout).expect("the output is JSON");
        let shortfall_bytes = stuck["shortfall_bytes"].as_u64().expect("it is a number");
        assert_eq!(stuck["purged_versions"], 0, "{project}");
        assert_ne!(shortfall_bytes, 0, "{project}");

        shorten(&ballast, shortfall_bytes);
        let freed = env.json(&["admin", "gc"], TIMEOUT_SECS);
        assert_eq!(freed["shortfall_bytes"], 0, "{project}");
        assert_eq!(env.json(&["admin", "stats"], TIMEOUT_SECS)["chunks"], 0);
        server.stop();
    }
}

#[test]
fn hint_of_a_purge_works_on_a_disk_that_another_program_keeps_full() {
    if !is_root() {
        return skip("only root can mount a small disk");
    }
    let env = TestEnv::new();
    let _disk = SmallDisk::mount(env.data_dir());
    let server = env.start();
    let mut client = server.client();
    let content = Random::seeded().bytes(30 << 20);
    client.ok("PUT", "/dav/home/film", &[], &content);
    client.ok("DELETE", "/dav/home/film", &[], b"");

    let ballast = fill_disk(&env);
    let stuck = env.run(&["deleted", "--purge"], TIMEOUT_SECS);
    let (_, hint) = stuck.stderr.split_once("hint: ").unwrap_or_default();
    assert!(
        stuck.code() == 1 && hint.contains("larder-small-disk") && !hint.contains("--purge"),
        "{stuck}"
    );

    // Problems are saved even now.
    env.run(&["admin", "dismiss", "no_backup"], TIMEOUT_SECS)
        .ok();
    assert!(in_status(&env, "low_space").is_some());

    // The amount depends on how far the purge got with the rest of the log's last page.
    let (_, amount) = hint.split_once("remove ").expect("there is an amount");
    let (mib, _) = amount.split_once(" MiB").expect("the amount is in MiB");
    let mib: f64 = mib.parse().expect("the amount is a number");
    shorten(&ballast, (mib.ceil() as u64) << 20);
    let retry: &[&str] = if hint.contains("admin gc") {
        &["admin", "gc"]
    } else {
        &["deleted", "--purge"]
    };
    env.run(retry, TIMEOUT_SECS).ok();
    assert_eq!(env.json(&["admin", "stats"], TIMEOUT_SECS)["chunks"], 0);
    server.stop();
    env.assert_no_panic();
}

/// Uploads new content with `save` until the disk is full. `save` returns the HTTP status.
fn fill_drive(mut save: impl FnMut(usize, &[u8]) -> u16) {
    let mut random = Random::seeded();
    for number in 0..DISK_MIB as usize {
        if save(number, &random.bytes(4 << 20)) == 507 {
            return;
        }
    }
    panic!("the disk does not fill up");
}

fn try_put(server: &Server, path: &str, content: &[u8]) -> u16 {
    // The server may close the connection before it has read an upload that does not fit.
    let response = server.client().send("PUT", path, &[], content);
    response.map_or(507, |response| response.status)
}

/// Returns the next step for a full drive, once the space report shows that `part` fills it.
fn step_when_full_of(env: &TestEnv, part: &str) -> String {
    assert!(eventually(|| {
        env.run(&["admin", "gc"], TIMEOUT_SECS);
        let status = env.json(&["status"], TIMEOUT_SECS);
        status["space"][part].as_u64() > Some((DISK_MIB << 20) / 3)
    }));
    let problem = in_status(env, "low_space").expect("the drive is full");
    problem["next_step"].to_string()
}

#[test]
fn disk_full_of_versions_is_freed_without_emptying_the_trash() {
    if !is_root() {
        return skip("only root can mount a small disk");
    }
    let env = TestEnv::new();
    let _disk = SmallDisk::mount(env.data_dir());
    let server = env.start();
    server
        .client()
        .ok("PUT", "/dav/home/contract", &[], b"text");
    server.client().ok("DELETE", "/dav/home/contract", &[], b"");
    // Each of these histories is too short to be thinned.
    fill_drive(|number, content| try_put(&server, &format!("/dav/home/db{}", number / 4), content));

    let step = step_when_full_of(&env, "version_bytes");
    assert!(
        step.contains("versions --purge") && !step.contains("deleted --purge"),
        "{step}"
    );
    let problem = in_status(&env, "low_space").expect("the drive is full");
    let detail = problem["detail"].to_string();
    assert!(
        detail.contains("earlier versions take the most"),
        "{detail}"
    );
    for file in ["home/db0", "home/db1", "home/db2"] {
        env.run(&["versions", "--purge", file], TIMEOUT_SECS).ok();
    }

    let report = Random::new(0).bytes(8 << 20);
    assert_eq!(try_put(&server, "/dav/home/report", &report), 201);
    env.run(&["restore", "home/contract"], TIMEOUT_SECS).ok();
    server.stop();
}

#[test]
fn purge_is_suggested_once_deleted_files_fill_the_disk() {
    if !is_root() {
        return skip("only root can mount a small disk");
    }
    let env = TestEnv::new();
    let _disk = SmallDisk::mount(env.data_dir());
    let server = env.start();
    server.client().ok("MKCOL", "/dav/home/films", &[], b"");
    fill_drive(|number, content| try_put(&server, &format!("/dav/home/films/{number}"), content));
    let step = step_when_full_of(&env, "current_bytes");
    assert!(!step.contains("purge"), "{step}");

    server.client().ok("DELETE", "/dav/home/films", &[], b"");
    let step = step_when_full_of(&env, "deleted_bytes");
    assert!(step.contains("deleted --purge"), "{step}");
    env.run(&["deleted", "--purge"], TIMEOUT_SECS).ok();

    let report = Random::new(0).bytes(8 << 20);
    assert_eq!(try_put(&server, "/dav/home/report", &report), 201);
    server.stop();
}

#[test]
fn purge_is_not_suggested_for_deleted_data_that_it_would_spare() {
    if !is_root() {
        return skip("only root can mount a small disk");
    }
    let env = TestEnv::new();
    let _disk = SmallDisk::mount(env.data_dir());
    let server = env.start();
    let mut client = server.client();
    let mut random = Random::seeded();
    env.run(&["project", "add", "films"], TIMEOUT_SECS).ok();
    client.ok("PUT", "/dav/films/film", &[], &random.bytes(30 << 20));
    env.run(&["project", "remove", "films"], TIMEOUT_SECS).ok();

    // An editor saves by moving the old file aside and deleting it.
    client.ok("PUT", "/dav/home/plan", &[], &random.bytes(30 << 20));
    client.ok("PUT", "/dav/home/plan.tmp", &[], b"shorter");
    client.ok(
        "MOVE",
        "/dav/home/plan",
        &[("Destination", "/dav/home/plan~")],
        b"",
    );
    client.ok(
        "MOVE",
        "/dav/home/plan.tmp",
        &[("Destination", "/dav/home/plan")],
        b"",
    );
    client.ok("DELETE", "/dav/home/plan~", &[], b"");

    let step = step_when_full_of(&env, "deleted_bytes");
    assert!(!step.contains("deleted --purge"), "{step}");
    assert_eq!(env.json(&["deleted", "--purge"], TIMEOUT_SECS)["purged"], 0);

    env.run(&["project", "add", "music"], TIMEOUT_SECS).ok();
    let purge = |name| env.run(&["project", "purge", name], TIMEOUT_SECS);
    assert!(purge("music").stderr.contains("not a deleted project"));
    env.run(&["project", "remove", "music"], TIMEOUT_SECS).ok();

    let purged = env.json(&["project", "purge", "films"], TIMEOUT_SECS);
    assert!(purged["freed_bytes"].as_u64() > Some(20 << 20), "{purged}");
    let deleted = env.json(&["project", "list", "--deleted"], TIMEOUT_SECS);
    assert_eq!(deleted.as_array().map(Vec::len), Some(1));
    env.run(&["project", "restore", "music"], TIMEOUT_SECS).ok();
    env.run(&["restore", "home/plan"], TIMEOUT_SECS).ok();
    server.stop();
}

#[test]
fn purging_damaged_files_by_path_leaves_other_deleted_files() {
    let env = TestEnv::new();
    let mut random = Random::seeded();
    let files = ["deleted", "replaced", "intact"].map(|name| (name, random.bytes(20_000)));
    let server = env.start();
    let mut client = server.client();
    for (name, content) in &files {
        client.ok("PUT", &format!("/dav/home/{name}"), &[], content);
    }
    client.ok("PUT", "/dav/home/replaced", &[], b"newer");
    client.ok("DELETE", "/dav/home/deleted", &[], b"");
    client.ok("DELETE", "/dav/home/intact", &[], b"");
    server.stop();
    for (_, content) in &files[..2] {
        flip_bit(&env, content);
    }

    let server = env.start();
    for (command, path) in [("deleted", "/deleted"), ("versions", "/replaced")] {
        let scrubbed = env.run(&["admin", "scrub"], TIMEOUT_SECS);
        let hint = format!("`larder {command} --purge PATH`");
        assert!(scrubbed.stderr.contains(&hint), "{scrubbed}");
        env.run(&[command, "--purge", path], TIMEOUT_SECS).ok();
    }

    env.run(&["admin", "scrub"], TIMEOUT_SECS).ok();
    assert_eq!(in_status(&env, "damaged_files"), None);
    env.run(&["restore", "home/intact"], TIMEOUT_SECS).ok();
    server.stop();
}

#[test]
fn cache_that_lost_its_log_starts_over_from_the_server() {
    let Some(world) = World::new() else { return };
    let mut device = world.device();
    device.write("letter", b"sent");
    device.push();
    device.process.take().expect("the device is running").stop();
    let data = device.env.data_dir();
    fs::remove_file(data.join("segments/00000001")).expect("the segment is lost");

    assert!(device.env.mount_home(world.proxy.address()).is_err());
    let log = device.env.log();
    let hint = format!("delete superblock and segments in {}", data.display());
    assert!(
        log.contains(&hint) && log.contains("losing any unsent"),
        "{log}"
    );
    fs::remove_file(data.join("superblock")).expect("the superblock is deleted");
    fs::remove_dir_all(data.join("segments")).expect("the log is deleted");

    device.mount(&world);
    assert_eq!(device.read("letter"), b"sent");
    device.write("note", b"later");
    device.push();
    assert_eq!(world.get("letter"), b"sent");
    assert_eq!(world.get("note"), b"later");
    world.shut_down(vec![device]);
}
