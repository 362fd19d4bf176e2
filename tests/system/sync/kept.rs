//! Tests `larder sync --keep`, and the process that runs a device's folders.

use super::{DAV, Device, TIMEOUT_SECS};
use crate::support::disk::text;
use crate::support::eventually;
use crate::support::http::JSON;
use crate::support::mount::can_mount;
use crate::support::process::{self, ProcessOutput};
use crate::support::server::{PASSWORD, Server, TestEnv};
use serde_json::{Value, json};
use std::fs;

impl Device {
    fn larder(&self, arguments: &[&str]) -> ProcessOutput {
        self.env.run(arguments, TIMEOUT_SECS)
    }

    fn push(&self) -> ProcessOutput {
        self.larder(&["push", "--wait", "--timeout", "60"])
    }

    fn schedule(&self, every: &str) {
        let folder = self.path("");
        let create = ["admin", "schedule", "add", "--every", every];
        self.larder(&[&create[..], &[text(&folder), super::REMOTE]].concat())
            .ok();
    }

    fn problem(&self) -> Value {
        self.env.json(&["status"], TIMEOUT_SECS)["device_problems"][0]["code"].clone()
    }

    /// Waits for a conflict, and for the end of its run. A conflict is listed before it has a copy.
    fn wait_for_conflict(&self) {
        assert!(eventually(|| self.problem() == "conflict"));
        let line = || self.larder(&["status", "--line"]).stdout;
        assert!(eventually(|| line() == "conflict\n"), "{}", line());
    }
}

fn has(server: &Server, name: &str) -> bool {
    let response = server
        .client()
        .send("GET", &format!("{DAV}/{name}"), &[], b"");
    response.expect("the server responds").status == 200
}

#[test]
fn a_folder_is_synced_or_a_problem_until_it_is_removed() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let folder = device.path("");
    device.sync(&["--keep"]);
    device.write("a", "a");
    device.push().ok();
    assert!(has(&server, "a"));

    device.larder(&["stop"]).ok();
    device.write("b", "b");
    assert_eq!(device.problem(), "folder_stopped");
    assert_eq!(device.push().code(), 1);
    assert!(!has(&server, "b"), "opening the store has run the folder");
    device.larder(&["folders", "start"]).ok();
    device.push().ok();
    assert!(has(&server, "b"));

    device.larder(&["folders", "remove", text(&folder)]).ok();
    assert!(eventually(|| device.env.background.ids().is_empty()));
    assert_eq!(device.env.json(&["folders"], TIMEOUT_SECS), json!([]));
    assert_eq!(device.run(&[]).ok().stdout, "Nothing to do\n");
    assert!(eventually(|| device.env.background.ids().is_empty()));
}

#[test]
fn a_link_waits_for_the_deletions_in_a_synced_folder() {
    let env = TestEnv::new();
    let server = env.start();
    server.client().ok("MKCOL", "/dav/home/docs2", &[], b"");
    let device = Device::new(server.address());
    device.write("private", "private");
    device.write("public", "public");
    device.sync(&["--keep"]);
    device.push().ok();
    let url = format!("http://{}", server.address());
    let is_refused = |path: &str| {
        let arguments = ["share", "add", "--yes", "--server", &url, path];
        let output = process::start(&mut device.env.command(&arguments))
            .feed(PASSWORD.as_bytes())
            .finish(TIMEOUT_SECS);
        let is_refused = output.stderr.contains("has unsent changes");
        assert_eq!(output.code() != 0, is_refused, "{output}");
        is_refused
    };

    device.larder(&["pause"]).ok();
    fs::remove_file(device.path("private")).expect("the file is deleted");
    let paths = ["home", "home/docs", "home/docs/public", "home/docs2"];
    assert_eq!(paths.map(is_refused), [true, true, false, false]);

    device.larder(&["resume"]).ok();
    assert!(!is_refused("home/docs"));
    assert!(!has(&server, "private"));

    device.larder(&["stop"]).ok();
    assert!(!is_refused("home/docs"));
    device.write("public", "redacted");
    assert!(is_refused("home/docs"));
}

#[test]
fn a_link_is_refused_while_a_folder_that_was_synced_once_has_deletions() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    for name in ["private", "public", "other"] {
        device.write(name, name);
    }
    device.sync(&[]);
    let url = format!("http://{}", server.address());
    let is_refused = |path: &str| {
        let arguments = ["share", "add", "--yes", "--server", &url, path];
        let output = process::start(&mut device.env.command(&arguments))
            .feed(PASSWORD.as_bytes())
            .finish(TIMEOUT_SECS);
        let is_refused = output.stderr.contains("repeat the `larder sync`");
        assert_eq!(output.code() != 0, is_refused, "{output}");
        is_refused
    };

    fs::remove_file(device.path("private")).expect("the file is deleted");
    let paths = ["home", "home/docs", "home/docs/public"];
    assert_eq!(paths.map(is_refused), [true, true, false]);

    // Both remedies of the hint work.
    device.sync(&["--keep-deleted"]);
    assert!(!is_refused("home/docs"));
    device.write("public", "redacted");
    assert!(is_refused("home/docs"));
    fs::remove_dir_all(device.path(".larder-sync")).expect("the marker is deleted");
    assert!(!is_refused("home/docs"));
}

#[test]
fn a_link_shows_no_files_of_another_folder_with_its_name() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let write_passport = |folder: &str| {
        fs::create_dir(device.path(folder)).expect("the folder is created");
        device.write(&format!("{folder}/passport"), "private");
    };
    write_passport("old");
    device.sync(&[]);
    let then = jiff::Timestamp::now().to_string();

    server
        .client()
        .ok("DELETE", &format!("{DAV}/old"), &[], b"");
    for folder in ["old", "new"] {
        let path = format!("{DAV}/{folder}");
        server.client().ok("MKCOL", &path, &[], b"");
        env.run(
            &["share", "add", &format!("home/docs/{folder}")],
            TIMEOUT_SECS,
        )
        .ok();
    }

    // Both the REST API and the command know the links.
    let body = json!({ "path": "docs", "at": then }).to_string();
    let restore = "/api/projects/home/versions/restore";
    let restored = server
        .client()
        .ok("POST", restore, &[JSON], body.as_bytes());
    assert_eq!(restored.json()["problem_count"], 1);
    let restored = env.run(&["restore", "home/docs", "--at", &then], TIMEOUT_SECS);
    assert_eq!(restored.code(), 1, "{restored}");

    write_passport("new");
    assert_eq!(device.sync(&[])["conflicts"], json!(["new"]));
    assert!(!has(&server, "old/passport") && !has(&server, "new/passport"));
}

#[test]
fn a_stuck_folder_is_a_problem_until_a_single_run_repairs_it() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    device.sync(&["--keep"]);
    device.write("a", "a");
    device.push().ok();

    server.client().ok("DELETE", DAV, &[], b"");
    device.write("b", "b");
    assert_eq!(device.push().code(), 1);
    assert_eq!(device.problem(), "folder_failed");
    for command in [&["status", text(&device.path("b"))][..], &["doctor"]] {
        let output = device.larder(command);
        assert!(
            output.stdout.contains("no longer has the folder"),
            "{output}"
        );
        assert!(!output.stdout.contains("all sent"), "{output}");
    }
    assert_eq!(
        device.larder(&["status", "--line"]).stdout,
        "folder stuck\n"
    );

    device.sync(&["--start-over"]);
    device.write("c", "c");
    device.push().ok();
    assert!(has(&server, "b") && has(&server, "c"));
    assert_eq!(device.problem(), Value::Null);
}

#[test]
fn a_folder_follows_a_rename_on_the_server() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    let device = Device::new(server.address());
    let folder = device.path("");
    device.write("a", "a");
    device.schedule("change");
    device.push().ok();

    client.ok("MOVE", DAV, &[("Destination", "/dav/home/papers")], b"");
    client.ok("MKCOL", DAV, &[], b"");
    let listed = || device.env.json(&["folders"], TIMEOUT_SECS);
    assert!(eventually(|| listed()[0]["remote_path"] == "home/papers"));
    device.write("b", "b");
    device.push().ok();
    client.ok("GET", "/dav/home/papers/b", &[], b"");
    client.ok("PUT", "/dav/home/papers/c", &[], b"c");
    assert!(eventually(|| device.path("c").exists()));
    assert!(!has(&server, "b"));

    // A command can use the current path or a former one, but no other.
    device.larder(&["folders", "remove", text(&folder)]).ok();
    client.ok(
        "MOVE",
        "/dav/home/papers",
        &[("Destination", "/dav/home/last")],
        b"",
    );
    let sync = |remote| device.larder(&["sync", text(&folder), remote]);
    assert_eq!(sync("home/last").ok().stdout, "Nothing to do\n");
    assert!(sync("home/docs").ok().stderr.contains("moved to home/last"));
    assert!(sync("home/typo").stderr.contains("already synced"));

    // The new path must not turn a bare mount point into a new pair.
    fs::rename(&folder, device.env.path("disk")).expect("the folder is renamed");
    fs::create_dir(&folder).expect("the folder is created");
    assert!(sync("home/last").stderr.contains("is its disk mounted?"));
}

#[test]
fn a_conflict_is_a_problem_until_the_web_app_or_a_command_resolves_it() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    let device = Device::new(server.address());
    device.sync(&[]);
    for name in ["a", "b"] {
        client.ok("PUT", &format!("{DAV}/{name}"), &[], b"server");
        device.write(name, "device");
    }
    device.sync(&["--keep"]);
    device.wait_for_conflict();
    for command in [
        &["status"][..],
        &["status", text(&device.path(""))],
        &["doctor"],
    ] {
        let output = device.larder(command);
        let summary = "folder/a has an unresolved conflict between admin";
        assert!(output.stdout.contains(summary), "{output}");
    }

    let reported = || {
        let listed = server.client().ok("GET", "/api/devices", &[], b"");
        serde_json::from_slice::<Value>(&listed.body).expect("it is JSON")["items"][0].take()
    };
    assert!(
        eventually(|| reported()["state"]["conflicts"] == 2),
        "{}",
        reported()
    );
    let report = reported();
    let conflict = &report["state"]["conflict_files"][0];
    assert_eq!(conflict["path"], "docs/a");
    assert_eq!(conflict["copy_by"]["device"], report["name"]);

    let target = json!({ "kind": "node", "project": conflict["project"], "node": conflict["id"] });
    let command = json!({ "action": "keep_local", "target": target }).to_string();
    let id = report["id"].as_str().expect("there is an ID");
    client.ok(
        "POST",
        &format!("/api/devices/{id}/commands"),
        &[JSON],
        command.as_bytes(),
    );
    assert!(eventually(|| server
        .client()
        .ok("GET", &format!("{DAV}/a"), &[], b"")
        .body
        == b"device"));
    device.env.wait_until_idle();

    // This changes no file, but still has to reach other devices.
    device
        .larder(&["conflicts", text(&device.path("b")), "--keep", "both"])
        .ok();
    assert_eq!(device.problem(), Value::Null);
    let other = Device::new(server.address());
    assert!(eventually(|| {
        other.sync(&[]);
        other.env.json(&["conflicts"], TIMEOUT_SECS) == json!([])
    }));
}

#[test]
fn a_conflict_whose_copy_is_ignored_is_a_problem_until_the_copy_is_removed() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    device.write(".larderignore", "*conflict*\n");
    device.sync(&[]);
    server
        .client()
        .ok("PUT", &format!("{DAV}/a"), &[], b"server");
    device.write("a", "device");

    device.sync(&["--keep"]);
    device.wait_for_conflict();

    let listed = device.env.json(&["conflicts"], TIMEOUT_SECS);
    let copy = listed[0]["copy"].as_str().expect("there is a copy");
    fs::remove_file(device.path(&copy[1..])).expect("the copy is removed");
    assert!(eventually(|| device.problem() == Value::Null));
}

#[test]
fn conflicts_are_found_after_a_folder_has_changed_its_pair() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let folder = device.path("");
    for number in 0..4 {
        let remote = format!("home/earlier{number}");
        device
            .larder(&["sync", text(&folder), &remote, "--start-over"])
            .ok();
    }
    device.sync(&["--start-over"]);
    server
        .client()
        .ok("PUT", &format!("{DAV}/a"), &[], b"server");
    device.write("a", "device");
    device.sync(&[]);

    let listed = device.env.json(&["conflicts", text(&folder)], TIMEOUT_SECS);
    assert_eq!(listed[0]["path"], "/a");
}

#[test]
fn a_folder_from_another_machine_waits_for_approval() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    device.write("a", "a");
    let other = device.env.path("other");
    fs::create_dir(&other).expect("the folder is created");
    device
        .larder(&["sync", "--keep", text(&other), "home/other"])
        .ok();

    let (folder, link) = (device.path(""), device.env.path("link"));
    std::os::unix::fs::symlink(&folder, &link).expect("the link is created");
    let body = json!({
        "device_id": env.json(&["access", "list"], TIMEOUT_SECS)[0]["id"],
        "schedule_type": "on_change",
        "local_path": link,
        "remote_path": super::REMOTE,
    });
    let created = server
        .client()
        .ok(
            "POST",
            "/api/schedules",
            &[JSON],
            body.to_string().as_bytes(),
        )
        .json();
    let id = created["id"].as_str().expect("there is an id");
    let listed = device.larder(&["folders"]).ok();
    assert!(
        listed
            .stdout
            .contains(&format!("larder folders approve {id}")),
        "{listed}"
    );
    for flags in [&[][..], &["--path", text(&link)]] {
        let refused = device.larder(&[&["folders", "approve", id], flags].concat());
        assert!(refused.stderr.contains("was not approved"), "{refused}");
    }
    assert!(eventually(|| device.problem() == "folder_unapproved"));
    assert_eq!(device.push().code(), 1);
    assert!(!has(&server, "a"));

    device
        .larder(&["folders", "approve", id, "--path", text(&folder)])
        .ok();
    device.push().ok();
    assert!(has(&server, "a"));
    device.larder(&["folders", "remove", id]).ok();
    assert_eq!(
        device
            .env
            .json(&["admin", "schedule", "list"], TIMEOUT_SECS),
        json!([])
    );
}

#[test]
fn a_later_mount_takes_the_folders_over_and_is_never_synced() {
    if !can_mount() {
        return;
    }
    let env = TestEnv::new();
    let server = env.start();
    let device = Device {
        env: TestEnv::new().with_mount(TIMEOUT_SECS),
    };
    device.env.log_in(server.address());
    // This folder contains the mount point.
    let top = device.env.path("");
    fs::write(top.join(".larderignore"), "larder.log\n").expect("the file is written");
    device
        .larder(&["sync", "--keep", text(&top), super::REMOTE])
        .ok();
    device.push().ok();

    let url = format!("http://{}/home", server.address());
    assert_ne!(
        device
            .larder(&["mount", &url, text(&top.join("home"))])
            .code(),
        0
    );
    device.push().ok();

    let mount = device
        .env
        .mount_home(server.address())
        .expect("the project is mounted");
    assert_eq!(
        device.env.json(&["status"], TIMEOUT_SECS)["pid"],
        mount.id()
    );
    server
        .client()
        .ok("MKCOL", &format!("{DAV}/mount/new"), &[], b"");
    assert_eq!(device.push().code(), 1);
    assert!(!device.env.mount_point().join("new").exists());
    assert!(!has(&server, "mount/docs/.larderignore"));

    device
        .larder(&["umount", text(&device.env.mount_point())])
        .ok();
    fs::write(top.join("a"), "a").expect("the file is written");
    assert!(eventually(|| has(&server, "a")));
    assert!(mount.stop().success());
}

#[test]
fn syncing_a_published_folder_gives_the_server_its_own_copy() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let (folder, names) = (device.path(""), ["cached", "unread"]);
    for name in names {
        device.write(name, &name.repeat(10_000));
    }
    device
        .larder(&["publish", text(&folder), super::REMOTE])
        .ok();
    device.push().ok();
    assert!(eventually(|| has(&server, "cached")));
    device.larder(&["folders", "remove", text(&folder)]).ok();

    assert!(device.run(&["--dry-run"]).ok().stdout.contains("unread"));
    device.sync(&[]);
    assert_eq!(device.run(&[]).ok().stdout, "Nothing to do\n");

    // After a restart, a collection empties the cache of published content.
    server.stop();
    let server = env.start();
    env.run(&["admin", "gc"], TIMEOUT_SECS).ok();
    for name in names {
        let file = server
            .client()
            .ok("GET", &format!("{DAV}/{name}"), &[], b"");
        assert!(file.body == name.repeat(10_000).as_bytes());
    }
}

#[test]
fn a_schedule_that_ends_with_its_login_is_a_problem() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    device.schedule("change");
    device.push().ok();

    let logins = env.json(&["access", "list"], TIMEOUT_SECS);
    let id = logins[0]["id"].as_str().expect("there is an id");
    env.run(&["access", "remove", id], TIMEOUT_SECS).ok();
    device.env.log_in(server.address());
    assert!(eventually(|| device
        .larder(&["folders"])
        .stdout
        .contains("its schedule ended")));
    assert_eq!(device.push().code(), 1);

    device.schedule("change");
    device.push().ok();
    assert_eq!(device.problem(), Value::Null);
}
