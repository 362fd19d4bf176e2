//! Tests that the history records the user and device behind each change, in every frontend, and
//! that one command undoes a user's changes.

use super::team::add_user;
use crate::support::http::{Client, JSON};
use crate::support::server::{Server, TestEnv};
use crate::support::{eventually, missing_requirement, skip};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;

/// Time limit for a command and for all mounts of a test environment, in seconds.
const TIMEOUT_SECS: u64 = 300;

/// Creates an app password called `name`, and returns a client that uses it.
fn app_client(client: &mut Client, server: &Server, name: &str) -> Client {
    let body = json!({ "name": name, "scopes": "write" }).to_string();
    let created = client
        .ok("POST", "/api/tokens", &[JSON], body.as_bytes())
        .json();
    Client::bearer(
        server.address(),
        created["token"].as_str().expect("there is a token"),
    )
}

/// Returns the author of the current version of a file in `home`.
fn author(client: &mut Client, path: &str) -> Value {
    let listed = client
        .ok(
            "GET",
            &format!("/api/projects/home/versions?path={path}"),
            &[],
            b"",
        )
        .json();
    listed["items"][0]["by"].clone()
}

fn path_str(path: &Path) -> &str {
    path.to_str().expect("the temporary path is UTF-8")
}

#[test]
fn every_frontend_records_who_made_a_change() {
    if let Some(reason) = missing_requirement(true, &[]) {
        return skip(&reason);
    }
    let env = TestEnv::new().with_mount(TIMEOUT_SECS);
    let server = env.start();
    let password = add_user(&env, "anna");
    let mut anna = Client::new(server.address(), "anna", &password);
    let mut phone = app_client(&mut anna, &server, "phone");
    phone.ok("PUT", "/dav/home/dav", &[], b"1");
    phone.ok(
        "PUT",
        "/remote.php/dav/files/anna/home/nextcloud",
        &[],
        b"1",
    );
    let add = json!({ "deltas": [{ "op": "add", "path": "rest", "content": "MQ==" }] }).to_string();
    anna.ok(
        "POST",
        "/api/projects/home/files/update",
        &[JSON],
        add.as_bytes(),
    );

    let device = TestEnv::new().with_mount(TIMEOUT_SECS);
    device.log_in_as(server.address(), ["anna", &password]);
    let device_name = anna.ok("GET", "/api/devices", &[], b"").json()["items"][0]["name"].clone();
    fs::create_dir(device.path("folder")).expect("the folder is created");
    fs::write(device.path("folder/synced"), "1").expect("the file is written");
    device
        .run(
            &["sync", path_str(&device.path("folder")), "home/folder"],
            TIMEOUT_SECS,
        )
        .ok();
    let url = format!("http://{}", server.address());
    fs::write(device.path("copied"), "1").expect("the file is written");
    device
        .run(
            &[
                "copy",
                path_str(&device.path("copied")),
                "home",
                "--server",
                &url,
            ],
            TIMEOUT_SECS,
        )
        .ok();
    let mounted = device
        .mount_home(server.address())
        .expect("the device mounts the project");
    fs::write(device.project_root().join("pushed"), "1").expect("the file is written");
    let mut has_arrived = || {
        anna.send("GET", "/dav/home/pushed", &[], b"")
            .is_ok_and(|response| response.status == 200)
    };
    assert!(eventually(&mut has_arrived), "the change did not arrive");
    mounted.stop();

    server.client().ok("MKCOL", "/dav/home/inbox/", &[], b"");
    let share = br#"{"path":"inbox","kind":"upload"}"#;
    let link = server
        .client()
        .ok("POST", "/api/projects/home/shares", &[JSON], share)
        .json();
    let [id, secret] =
        ["id", "token"].map(|field| link[field].as_str().expect("the value is a string"));
    Client::anonymous(server.address()).ok("PUT", &format!("/s/{secret}/dropped"), &[], b"1");
    fs::write(env.project_root().join("local"), "1").expect("the file is written");

    let author_json = |user: &str, device: Value| json!({ "user": user, "device": device });
    for (path, expected) in [
        ("dav", author_json("anna", json!("phone"))),
        ("nextcloud", author_json("anna", json!("phone"))),
        ("rest", author_json("anna", Value::Null)),
        ("folder/synced", author_json("anna", device_name.clone())),
        ("copied", author_json("anna", device_name.clone())),
        ("pushed", author_json("anna", device_name)),
        (
            "inbox/dropped",
            author_json(&format!("link {id}"), Value::Null),
        ),
        ("local", author_json("admin", json!("server"))),
    ] {
        assert_eq!(author(&mut anna, path), expected, "{path}");
    }
    let listed = env.run(&["versions", "home/dav"], TIMEOUT_SECS).ok().stdout;
    assert!(listed.contains("anna (phone)"), "{listed}");
    server.stop();
    env.assert_no_panic();
}

#[test]
fn undo_restores_deletions_by_a_device() {
    let env = TestEnv::new();
    let server = env.start();
    let mut admin = server.client();
    let mut laptop = app_client(&mut admin, &server, "laptop");
    for file in ["a", "b", "c"] {
        admin.ok("PUT", &format!("/dav/home/{file}"), &[], file.as_bytes());
    }
    admin.ok("DELETE", "/dav/home/c", &[], b"");
    for file in ["a", "b"] {
        laptop.ok("DELETE", &format!("/dav/home/{file}"), &[], b"");
    }
    let mut statuses = || {
        let status = |file: &str| {
            admin
                .send("GET", &format!("/dav/home/{file}"), &[], b"")
                .map(|response| response.status)
        };
        ["a", "b", "c"]
            .map(status)
            .map(|status| status.expect("the server responds"))
    };
    let undo = [
        "undo", "--by", "admin", "--device", "laptop", "--since", "1h",
    ];
    let dry_run = env.run(&undo, TIMEOUT_SECS);
    assert_eq!(dry_run.code(), 2, "{dry_run}");
    assert!(
        dry_run
            .stderr
            .contains("  restore  home/a\n  restore  home/b\n")
            && dry_run.stderr.contains("--yes"),
        "{dry_run}"
    );
    assert_eq!(statuses(), [404; 3], "a dry run changes nothing");
    let undone = env
        .run(&[&undo[..], &["--yes"]].concat(), TIMEOUT_SECS)
        .ok()
        .stdout;
    assert!(
        undone.starts_with("Undid 2 changes in home (2 deleted)\n"),
        "{undone}"
    );
    assert_eq!(statuses(), [200, 200, 404]);
    env.run(&["undo", "home", "--back"], TIMEOUT_SECS).ok();
    assert_eq!(statuses(), [404; 3]);
    server.stop();
    env.assert_no_panic();
}

#[test]
fn old_versions_are_readable_through_the_api() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    client.ok("PUT", "/dav/home/file.txt", &[], b"first");
    let time_between_versions = jiff::Timestamp::now().to_string();
    client.ok("PUT", "/dav/home/file.txt", &[], b"second");
    let file = "/api/projects/home/files/file.txt";
    for query in [
        format!("at={time_between_versions}"),
        "version=1".to_owned(),
    ] {
        let response = client.ok(
            "GET",
            &format!("{file}?{query}"),
            &[("Range", "bytes=1-3")],
            b"",
        );
        assert_eq!(
            (response.status, response.text().as_str()),
            (206, "irs"),
            "{query}"
        );
    }
    assert_eq!(client.ok("GET", file, &[], b"").text(), "second");
    for (query, status) in [
        ("version=9", 404),
        ("verison=1", 400),
        ("at=2020-01-01T00:00:00Z", 404),
    ] {
        let response = client
            .send("GET", &format!("{file}?{query}"), &[], b"")
            .expect("the server responds");
        assert_eq!(response.status, status, "{query}: {}", response.text());
    }
    server.stop();
    env.assert_no_panic();
}
