//! Tests folders that a server shows in place with `--show`.

use crate::support::http::Client;
use crate::support::proxy::Proxy;
use crate::support::server::{Server, TestEnv};
use crate::support::world::snapshot_tree;
use crate::support::{eventually, is_root, missing_requirement, process, skip};
use larder_testkit::{Random, photos};
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::Path;
use std::process::Command;

const TIMEOUT_S: u64 = 120;
const JSON: (&str, &str) = ("Content-Type", "application/json");
const SHARES: &str = "/api/projects/photos/shares";
const NOTES: &str = "/dav/photos/2019/notes";

/// Returns an environment whose server shows the folder `photos`, which contains [`NOTES`].
fn with_folder() -> TestEnv {
    let env = TestEnv::new();
    write(&env, "2019/notes", b"to do");
    showing(env)
}

fn showing(env: TestEnv) -> TestEnv {
    let setting = format!("show = {}", json!([env.path("photos")]));
    env.with_config(&setting)
}

fn write(env: &TestEnv, name: &str, content: &[u8]) {
    let path = env.path("photos").join(name);
    fs::create_dir_all(path.parent().expect("there is a parent")).expect("the folder is created");
    fs::write(path, content).expect("the file is written");
}

/// Returns what `larder status` says about the folder.
fn state(env: &TestEnv) -> Value {
    let status = env.json(&["status"], TIMEOUT_S);
    status["shown"]
        .as_object()
        .and_then(|all| all.values().next())
        .expect("a folder is shown")
        .clone()
}

fn start_and_scan(env: &TestEnv) -> Server {
    let server = env.start();
    assert!(
        eventually(|| state(env)["complete"] == true),
        "{}",
        state(env)
    );
    server
}

fn status(server: &Server, method: &str, path: &str) -> u16 {
    server
        .client()
        .send(method, path, &[], b"")
        .expect("the server responds")
        .status
}

fn get(server: &Server, path: &str) -> Vec<u8> {
    server
        .client()
        .send("GET", path, &[], b"")
        .expect("the server responds")
        .body
}

#[test]
fn files_are_served_without_being_stored_or_changed() {
    let env = with_folder();
    let video = Random::seeded().bytes(32 << 20);
    write(&env, "video", &video);
    write(
        &env,
        "new.jpg",
        &photos::jpeg("2021:01:01 12:00:00", "+00:00"),
    );
    write(
        &env,
        "old.jpg",
        &photos::jpeg("2019:01:01 12:00:00", "+00:00"),
    );
    write(&env, "dot.gif", super::thumbnails::GIF);
    let on_disk = || snapshot_tree(&env.path("photos"), |found| found.ctime_nsec().to_string());
    let before = on_disk();
    let server = start_and_scan(&env);
    let mut client = server.client();

    assert!(get(&server, "/dav/photos/video") == video);
    assert_eq!(status(&server, "GET", "/dav/photos/dot.gif?thumb=256"), 200);
    let created = env.json(&["share", "add", "photos/2019"], TIMEOUT_S);
    let (_, secret) = created["link"]
        .as_str()
        .and_then(|url| url.split_once("/s/"))
        .expect("it is a link");
    let shared = format!("/s/{}/notes", secret.trim_end_matches('/'));
    assert_eq!(
        Client::anonymous(server.address())
            .ok("GET", &shared, &[], b"")
            .body,
        b"to do"
    );
    let mut names = |path: &str| -> Vec<Value> {
        let page = client.ok("GET", path, &[], b"").json();
        page["items"]
            .as_array()
            .expect("there is a list")
            .iter()
            .map(|item| item["name"].clone())
            .collect()
    };
    assert_eq!(names("/api/search?q=notes"), ["notes"]);
    // The GIF is as small as an icon.
    assert_eq!(names("/api/photos"), ["new.jpg", "old.jpg"]);
    let segments = fs::read_dir(env.data_dir().join("segments"))
        .expect("the folder is listed")
        .flatten();
    let data = segments.flat_map(|entry| fs::read(entry.path()).expect("the segment is read"));
    assert!(
        data.filter(|byte| *byte != 0).count() < 1 << 20,
        "the video is not in the log"
    );

    env.run(&["admin", "gc"], TIMEOUT_S).ok();
    env.run(&["admin", "scrub"], TIMEOUT_S).ok();
    client.ok(
        "COPY",
        "/dav/photos/video",
        &[("Destination", "/dav/home/video")],
        b"",
    );
    assert!(on_disk() == before);
    fs::remove_file(env.path("photos/video")).expect("the file is removed");
    assert!(
        get(&server, "/dav/home/video") == video,
        "a copy in another project is stored"
    );
}

#[test]
fn a_stalled_read_does_not_delay_other_files() {
    let privilege = (!is_root()).then(|| "only root can trace a running server".to_owned());
    if let Some(reason) = missing_requirement(false, &["strace"]).or(privilege) {
        return skip(&reason);
    }
    let env = with_folder();
    write(&env, "slow", b"on a sleeping disk");
    let server = start_and_scan(&env);

    // Reads of the slow file stall until strace exits.
    let mut strace = Command::new("strace");
    strace.args(["-f", "-p", &server.id().to_string(), "-e", "trace=pread64"]);
    strace.args(["-e", "inject=pread64:delay_enter=600s", "-P"]);
    strace
        .arg(env.path("photos/slow"))
        .arg("-o")
        .arg(env.path("trace"));
    let log = fs::File::create(env.path("strace.log")).expect("the log is created");
    let mut tracer = strace.stderr(log).spawn().expect("strace starts");
    let contains =
        |name, text| fs::read_to_string(env.path(name)).is_ok_and(|all| all.contains(text));
    assert!(eventually(|| contains("strace.log", "attached")));

    let mut slow_client = server.client();
    let slow = std::thread::spawn(move || slow_client.send("GET", "/dav/photos/slow", &[], b""));
    let has_stalled = eventually(|| contains("trace", "pread64("));
    let other = server.client().send("GET", NOTES, &[], b"");
    let is_still_stalled = !slow.is_finished();
    tracer.kill().expect("strace is stopped");
    tracer.wait().expect("strace exits");

    assert!(has_stalled && is_still_stalled);
    assert_eq!(other.expect("the server responds").body, b"to do");
    let slow = slow.join().expect("the client does not panic");
    assert_eq!(
        slow.expect("the server responds").body,
        b"on a sleeping disk"
    );
}

#[test]
fn small_files_are_downloaded_in_batches() {
    let env = with_folder();
    let names: Vec<String> = (0..300).map(|number| format!("file {number}")).collect();
    for name in &names {
        write(&env, name, name.as_bytes());
    }
    // inotify does not report a change through a link outside the folder.
    fs::hard_link(env.path("photos/2019/notes"), env.path("link")).expect("the link is created");
    let server = start_and_scan(&env);
    fs::write(env.path("link"), "changed").expect("the file is written");
    let proxy = Proxy::start(server.address());
    let device = TestEnv::new();
    device.log_in(proxy.address());
    let to = device.path("copy");
    let url = format!("http://{}", proxy.address());
    let output = device.run(
        &[
            "copy",
            "--server",
            &url,
            "photos",
            &to.display().to_string(),
        ],
        TIMEOUT_S,
    );
    for name in &names {
        assert!(
            fs::read(to.join(name)).is_ok_and(|content| content == name.as_bytes()),
            "{name}: {output}"
        );
    }
    assert!(
        output.code() == 1 && output.stderr.contains("skipped 2019/notes"),
        "{output}"
    );
    assert!(proxy.requests() < 50, "{} requests", proxy.requests());
}

#[test]
fn stars_survive_edits_on_the_disk_and_restarts() {
    let env = with_folder();
    let server = start_and_scan(&env);
    let notes = server
        .client()
        .ok(
            "GET",
            "/api/projects/photos/files/2019/notes?meta",
            &[],
            b"",
        )
        .json();
    let id = notes["id"].as_str().expect("there is an ID");
    server
        .client()
        .ok("PUT", &format!("/api/projects/photos/stars/{id}"), &[], b"");
    server.stop();

    write(&env, "2019/notes.tmp", b"done");
    fs::rename(
        env.path("photos/2019/notes.tmp"),
        env.path("photos/2019/notes"),
    )
    .expect("the file is saved");
    let server = start_and_scan(&env);
    assert_eq!(get(&server, NOTES), b"done");
    assert_eq!(
        server.client().ok("GET", "/api/stars", &[], b"").json()["items"][0]["path"],
        "2019/notes"
    );
}

#[test]
fn even_owners_cannot_write() {
    let env = with_folder();
    let server = start_and_scan(&env);
    let mut client = server.client();
    client.ok("PUT", "/dav/home/own", &[], b"own");
    let link = client
        .ok("POST", SHARES, &[JSON], br#"{"path":"2019"}"#)
        .json();
    let link = format!("{SHARES}/{}", link["id"].as_str().expect("there is an ID"));
    for (method, path, header, body) in [
        ("PUT", NOTES, JSON, "{}"),
        ("DELETE", NOTES, JSON, ""),
        ("MKCOL", "/dav/photos/new", JSON, ""),
        ("MOVE", NOTES, ("Destination", "/dav/home/notes"), ""),
        (
            "COPY",
            "/dav/home/own",
            ("Destination", "/dav/photos/own"),
            "",
        ),
        ("PUT", "/remote.php/dav/files/admin/photos/new", JSON, "{}"),
        ("PUT", "/api/projects/photos/locks/2019/notes", JSON, "{}"),
        ("POST", "/api/projects/photos/files/update", JSON, "{}"),
        ("DELETE", "/api/projects/photos", JSON, ""),
    ] {
        let response = client
            .send(method, path, &[header], body.as_bytes())
            .expect("the server responds");
        assert_eq!(response.status, 403, "{method} {path}: {}", response.text());
    }
    for (method, path, body) in [
        ("POST", SHARES, r#"{"path":"2019","kind":"upload"}"#),
        ("PATCH", &link, r#"{"kind":"upload"}"#),
    ] {
        let response = client
            .send(method, path, &[JSON], body.as_bytes())
            .expect("the server responds");
        assert_eq!(
            (response.status, &response.json()["code"]),
            (409, &json!("read-only")),
            "{method} {path}"
        );
    }

    if let Some(reason) = missing_requirement(true, &[]) {
        return skip(&reason);
    }
    let device = TestEnv::new().with_mount(TIMEOUT_S);
    device.log_in(server.address());
    let _mount = device
        .mount_project(&format!("http://{}/photos", server.address()))
        .expect("it mounts");
    let notes = device.project_root().join("2019/notes");
    assert_eq!(fs::read(&notes).expect("the file is read"), b"to do");
    assert!(fs::write(&notes, "changed").is_err() && fs::remove_file(&notes).is_err());
}

#[test]
fn moving_a_folder_into_its_own_project_keeps_the_files() {
    let env = with_folder();
    let _server = start_and_scan(&env);
    let source = env.path("photos/2019/notes");
    let output = env.run(
        &[
            "copy",
            "--move",
            &source.display().to_string(),
            "photos/2019/",
        ],
        TIMEOUT_S,
    );
    assert!(output.code() == 1 && source.exists(), "{output}");
}

#[test]
fn changes_appear_and_a_restart_reads_only_what_changed() {
    let env = with_folder();
    let server = start_and_scan(&env);
    write(&env, "2019/notes", b"done");
    assert!(eventually(|| get(&server, NOTES) == b"done"));
    fs::rename(env.path("photos/2019"), env.path("photos/2020")).expect("the folder is renamed");
    assert!(eventually(
        || get(&server, "/dav/photos/2020/notes") == b"done"
    ));
    assert!(eventually(|| status(&server, "GET", NOTES) == 404));
    server.kill();

    write(&env, "later", b"123");
    let server = start_and_scan(&env);
    assert_eq!(state(&env)["read_bytes"], 3);
    assert_eq!(get(&server, "/dav/photos/2020/notes"), b"done");
}

#[test]
fn a_missing_disk_deletes_nothing() {
    let env = with_folder();
    assert!(start_and_scan(&env).stop().success());
    fs::rename(env.path("photos"), env.path("disk")).expect("the folder is renamed");
    let server = env.start();
    assert!(eventually(|| state(&env)["error"].is_string()));
    assert_eq!(status(&server, "GET", NOTES), 503);
    let warns =
        || String::from_utf8_lossy(&get(&server, "/api/server/status")).contains("folder_missing");
    assert!(warns());

    write(&env, "stray", b"in the mount point");
    assert!(eventually(|| state(&env)["error"]
        .to_string()
        .contains("1 of 1 files are missing")));
    assert_eq!(status(&server, "GET", NOTES), 503);

    fs::remove_dir_all(env.path("photos")).expect("the folder is removed");
    fs::rename(env.path("disk"), env.path("photos")).expect("the folder is renamed");
    assert!(eventually(|| state(&env)["complete"] == true));
    assert!(!warns());
    assert_eq!(
        (get(&server, NOTES), &state(&env)["read_bytes"]),
        (b"to do".to_vec(), &json!(0))
    );
    write(&env, "2019/notes", b"done");
    assert!(eventually(|| get(&server, NOTES) == b"done"));
}

#[test]
fn a_disk_can_be_mounted_and_unmounted_while_it_is_shown() {
    if !crate::support::is_root() {
        return skip("mounting needs root");
    }
    let env = showing(TestEnv::new());
    let dir = env.path("photos").display().to_string();
    fs::create_dir(&dir).expect("the folder is created");
    let server = start_and_scan(&env);
    process::ok("mount", &["-t", "tmpfs", "disk", &dir], TIMEOUT_S);
    write(&env, "2019/notes", b"to do");
    // A file that was just read would still be served from memory.
    write(&env, "unread", b"only on the disk");
    let was_read = eventually(|| {
        get(&server, NOTES) == b"to do" && status(&server, "HEAD", "/dav/photos/unread") == 200
    });
    // A scan keeps the disk busy for a moment.
    let mut unmount = std::process::Command::new("umount");
    unmount.arg(&dir);
    assert!(eventually(|| process::run(&mut unmount, TIMEOUT_S).code() == 0) && was_read);
    assert!(eventually(|| state(&env)["error"].is_string()));
    assert_eq!(status(&server, "GET", "/dav/photos/unread"), 503);
}

#[test]
fn symlinks_expose_nothing_outside_the_folder() {
    let env = with_folder();
    fs::create_dir_all(env.path("outside/2019")).expect("the folder is created");
    fs::write(env.path("outside/2019/notes"), "secret").expect("the file is written");
    symlink("../outside/2019", env.path("photos/folder")).expect("the link is created");
    symlink(env.path("outside/2019/notes"), env.path("photos/file")).expect("the link is created");
    let server = start_and_scan(&env);
    for path in [
        "/dav/photos/folder/notes",
        "/dav/photos/file",
        "/api/projects/photos/files/file",
    ] {
        assert_ne!(get(&server, path), b"secret", "{path}");
    }
    assert_eq!(state(&env)["read_bytes"], 5);

    symlink("outside", env.path("link")).expect("the link is created");
    if lchown(env.path("link"), Some(12_345), None).is_err() {
        return skip("changing an owner needs root");
    }
    fs::rename(env.path("photos"), env.path("former")).expect("the folder is renamed");
    fs::rename(env.path("link"), env.path("photos")).expect("the link is renamed");
    server.kill();
    let server = env.start();
    assert!(eventually(|| state(&env)["error"]
        .to_string()
        .contains("another user's symlink")));
    assert_eq!(status(&server, "GET", NOTES), 503);
}

#[test]
fn owner_only_files_are_shown_only_on_request() {
    let env = with_folder();
    write(&env, "2019/.larderignore", b"diary");
    for name in ["2019/diary", "2019/key"] {
        write(&env, name, b"secret");
        let path = env.path("photos").join(name);
        fs::set_permissions(path, fs::Permissions::from_mode(0o600)).expect("the mode is set");
    }
    let statuses = |server: &Server| {
        ["notes", "key", "diary"]
            .map(|name| status(server, "GET", &format!("/dav/photos/2019/{name}")))
    };

    let server = start_and_scan(&env);
    assert_eq!(statuses(&server), [200, 404, 404]);
    let output = env.run(&["status"], TIMEOUT_S);
    assert!(output.stdout.contains("2019/key was skipped"), "{output}");
    server.kill();

    fs::remove_file(env.path("photos/2019/.larderignore")).expect("the file is removed");
    let env = env.with_args(&["--show-owner-only"]);
    assert_eq!(statuses(&start_and_scan(&env)), [200, 200, 404]);
}

#[test]
fn secret_files_are_never_shown() {
    let outer = TestEnv::new();
    let path = |name: &str| outer.path(name).display().to_string();
    write(&outer, "2019/notes", b"to do");
    write(&outer, "backup.key", "ab".repeat(32).as_bytes());
    fs::set_permissions(path("photos/backup.key"), fs::Permissions::from_mode(0o600))
        .expect("the mode is set");
    write(&outer, "former.key", b"secret");
    fs::write(path("oidc"), "secret").expect("the file is written");
    fs::hard_link(path("oidc"), path("photos/oidc")).expect("the link is created");
    let env = TestEnv::in_folder(&outer.path("photos"))
        .with_config(&format!(
            "backup-key = {}",
            json!(path("photos/former.key"))
        ))
        .with_args(&[
            "--show",
            &path("photos"),
            "--public-url",
            "https://larder.test",
        ])
        .with_args(&[
            "--backup",
            &path("backup"),
            "--backup-key",
            &path("photos/backup.key"),
        ])
        .with_args(&[
            "--oidc-issuer",
            "https://127.0.0.1:1",
            "--oidc-client-id",
            "larder",
        ])
        .with_args(&["--oidc-client-secret", &path("oidc"), "--show-owner-only"]);
    let server = start_and_scan(&env);
    assert_eq!(get(&server, NOTES), b"to do");
    for name in ["key", "oidc", "toml"] {
        let found = server
            .client()
            .ok("GET", &format!("/api/search?q={name}"), &[], b"")
            .json();
        assert_eq!(found["items"], json!([]), "{name}");
    }
}

#[test]
fn the_data_directory_stays_hidden_when_it_is_moved() {
    let outer = TestEnv::new();
    write(&outer, "apps/notes", b"to do");
    let setting = format!("show = {}", json!([outer.path("photos")]));
    let env = TestEnv::in_folder(&outer.path("photos/apps"))
        .with_config(&setting)
        .with_args(&["--show-owner-only"]);
    let server = start_and_scan(&env);
    fs::rename(outer.path("photos/apps"), outer.path("photos/moved"))
        .expect("the folder is renamed");
    // A scan publishes new files after all folders.
    write(&outer, "moved/later", b"123");
    assert!(eventually(
        || get(&server, "/dav/photos/moved/later") == b"123"
    ));
    let found = server
        .client()
        .ok("GET", "/api/search?q=segments", &[], b"")
        .json();
    assert_eq!(found["items"], json!([]));
}

#[test]
fn a_batch_can_only_copy_out_and_the_copy_outlives_the_original() {
    let env = with_folder();
    let video = Random::seeded().bytes(1 << 20);
    write(&env, "2019/video", &video);
    let server = start_and_scan(&env);
    let delta =
        |op: &str, to: &str| json!({ "op": op, "path": "2019", "to": "copy", "to_project": to });
    let send = |deltas: &[Value]| {
        let body = json!({ "deltas": deltas }).to_string();
        let response = server.client().send(
            "POST",
            "/api/projects/photos/changes",
            &[JSON],
            body.as_bytes(),
        );
        response.expect("the server responds")
    };
    assert_eq!(
        send(&[delta("copy", "home"), delta("rename", "home")]).status,
        403
    );
    assert_eq!(
        send(&[delta("copy", "photos")]).json()["results"][0]["status"],
        403
    );
    assert_eq!(
        send(&[delta("copy", "home")]).json()["results"][0]["status"],
        201
    );
    server.kill();
    fs::remove_dir_all(env.path("photos/2019")).expect("the folder is removed");
    let server = env.start();
    assert!(get(&server, "/dav/home/copy/video") == video);
    assert_eq!(get(&server, "/dav/home/copy/notes"), b"to do");
}

#[test]
fn the_data_directory_is_never_shown() {
    let outer = TestEnv::new();
    write(&outer, "notes", b"to do");
    let setting = |dir: &Path| format!("show = {}", json!([dir]));
    let env = TestEnv::in_folder(&outer.path("photos"))
        .with_config(&setting(&outer.path("photos")))
        .with_args(&["--show-owner-only"]);
    let server = start_and_scan(&env);
    let found = server
        .client()
        .ok("GET", "/api/search?q=segments", &[], b"")
        .json();
    assert_eq!(found["items"], json!([]));
    server.kill();
    let inside = setting(&env.data_dir().join("segments"));
    let env = env.with_config(&inside);
    assert!(env.try_start().is_err() && env.log().contains("Larder itself uses"));
}

#[test]
fn removing_the_setting_hides_the_project_until_it_is_set_again() {
    let env = with_folder();
    let server = start_and_scan(&env);
    let link = server
        .client()
        .ok("POST", SHARES, &[JSON], br#"{"path":"2019"}"#)
        .json();
    let link = format!(
        "/s/{}/notes",
        link["token"].as_str().expect("there is a secret")
    );
    let visit = |server: &Server| {
        Client::anonymous(server.address())
            .send("GET", &link, &[], b"")
            .expect("the server responds")
    };
    assert!(server.stop().success());

    let env = env.with_config("");
    let server = env.start();
    assert_eq!(
        (status(&server, "GET", NOTES), visit(&server).status),
        (404, 404)
    );
    env.run(&["admin", "gc"], TIMEOUT_S).ok();
    assert!(server.stop().success());

    let env = showing(env);
    let server = start_and_scan(&env);
    assert_eq!(visit(&server).body, b"to do");
    assert_eq!(state(&env)["read_bytes"], 0);
}

#[test]
fn deleted_and_unreadable_items_are_withdrawn_with_their_past() {
    // Root may read anything. Capabilities belong to a thread and to the processes that it starts.
    let test = std::thread::spawn(|| {
        // `CAP_DAC_OVERRIDE` and `CAP_DAC_READ_SEARCH`.
        for capability in [1_u64, 2] {
            // SAFETY: the call takes only integers.
            unsafe { libc::prctl(libc::PR_CAPBSET_DROP, capability) };
        }
        check_withdrawal();
    });
    test.join().expect("the test passes");
}

fn check_withdrawal() {
    let env = with_folder();
    let names = ["deleted.gif", "hidden.gif", "private/a.gif", "edited.gif"];
    for name in names {
        write(&env, name, super::thumbnails::GIF);
    }
    let server = start_and_scan(&env);
    let now = process::ok("date", &["-u", "+%FT%T.%NZ"], TIMEOUT_S).stdout;
    let past = format!("photos@{}", now.trim());
    let serves = |project: &str, name: &str| {
        let url = format!("/dav/{project}/{name}");
        status(&server, "GET", &format!("{url}?thumb=256")) == 200
            || get(&server, &url) == super::thumbnails::GIF
    };
    let set_mode = |name: &str, mode| {
        fs::set_permissions(
            env.path("photos").join(name),
            fs::Permissions::from_mode(mode),
        )
        .expect("the mode is set");
    };
    for name in names {
        assert!(serves("photos", name) && serves(&past, name), "{name}");
    }

    fs::remove_file(env.path("photos/deleted.gif")).expect("the file is removed");
    set_mode("hidden.gif", 0);
    set_mode("private", 0);
    write(&env, "edited.gif", b"redacted");
    for name in names {
        assert!(
            eventually(|| !serves("photos", name) && !serves(&past, name)),
            "{name}"
        );
    }

    set_mode("private", 0o755);
    assert!(eventually(|| serves("photos", "private/a.gif")));
    set_mode("", 0);
    assert!(eventually(|| status(&server, "HEAD", NOTES) == 404));
    set_mode("", 0o755);
    assert!(eventually(|| get(&server, NOTES) == b"to do"));
}
