//! The history says who made a change, on which device, through every door. What someone deleted comes back
//! with one command.

use super::team::add_user;
use crate::support::http::{Client, JSON};
use crate::support::server::{Place, Server};
use crate::support::{lacking, skip, soon};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;

/// The time limit of a command and of all mounts of a place, in seconds.
const LIMIT_S: u64 = 300;

/// Returns a client with an app password of this name.
fn program(client: &mut Client, server: &Server, name: &str) -> Client {
    let body = json!({ "name": name, "scopes": "write" }).to_string();
    let made = client.ok("POST", "/api/tokens", &[JSON], body.as_bytes()).json();
    Client::bearer(server.address(), made["token"].as_str().expect("there is a token"))
}

/// Returns who made the present version of a file in `home`.
fn author(client: &mut Client, path: &str) -> Value {
    let listed = client.ok("GET", &format!("/api/projects/home/versions?path={path}"), &[], b"").json();
    listed["items"][0]["by"].clone()
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a temporary folder has a plain name")
}

#[test]
fn every_door_records_who_made_a_change() {
    if let Some(why) = lacking(true, &[]) {
        return skip(&why);
    }
    let place = Place::new().mounted(LIMIT_S);
    let server = place.start();
    let password = add_user(&place, "anna");
    let mut anna = Client::new(server.address(), "anna", &password);
    let mut phone = program(&mut anna, &server, "phone");
    phone.ok("PUT", "/dav/home/dav", &[], b"1");
    phone.ok("PUT", "/remote.php/dav/files/anna/home/nextcloud", &[], b"1");
    let add = json!({ "deltas": [{ "op": "add", "path": "rest", "content": "MQ==" }] }).to_string();
    anna.ok("POST", "/api/projects/home/files/update", &[JSON], add.as_bytes());

    let device = Place::new().mounted(LIMIT_S);
    device.log_in_as(server.address(), ["anna", &password]);
    let named = anna.ok("GET", "/api/devices", &[], b"").json()["items"][0]["name"].clone();
    fs::create_dir(device.path("folder")).expect("the folder is created");
    fs::write(device.path("folder/synced"), "1").expect("the file is written");
    device.run(&["sync", text(&device.path("folder")), "home/folder"], LIMIT_S).ok();
    let url = format!("http://{}", server.address());
    fs::write(device.path("copied"), "1").expect("the file is written");
    device.run(&["copy", text(&device.path("copied")), "home", "--server", &url], LIMIT_S).ok();
    let mounted = device.mount_home(server.address()).expect("the device mounts the project");
    fs::write(device.mount().join("pushed"), "1").expect("the file is written");
    let mut is_there =
        || anna.send("GET", "/dav/home/pushed", &[], b"").is_ok_and(|answer| answer.status == 200);
    assert!(soon(&mut is_there), "the change does not arrive");
    mounted.stop();

    server.client().ok("MKCOL", "/dav/home/inbox/", &[], b"");
    let share = br#"{"path":"inbox","kind":"upload"}"#;
    let link = server.client().ok("POST", "/api/projects/home/shares", &[JSON], share).json();
    let [id, secret] = ["id", "token"].map(|field| link[field].as_str().expect("there is a text"));
    Client::anonymous(server.address()).ok("PUT", &format!("/s/{secret}/dropped"), &[], b"1");
    fs::write(place.mount().join("local"), "1").expect("the file is written");

    let by = |user: &str, device: Value| json!({ "user": user, "device": device });
    for (path, expected) in [
        ("dav", by("anna", json!("phone"))),
        ("nextcloud", by("anna", json!("phone"))),
        ("rest", by("anna", Value::Null)),
        ("folder/synced", by("anna", named.clone())),
        ("copied", by("anna", named.clone())),
        ("pushed", by("anna", named)),
        ("inbox/dropped", by(&format!("link {id}"), Value::Null)),
        ("local", by("root", json!("server"))),
    ] {
        assert_eq!(author(&mut anna, path), expected, "{path}");
    }
    let listed = place.run(&["versions", "home/dav"], LIMIT_S).ok().stdout;
    assert!(listed.contains("anna (phone)"), "{listed}");
    server.stop();
    place.assert_no_panic();
}

#[test]
fn what_a_device_deleted_comes_back_with_one_command() {
    let place = Place::new();
    let server = place.start();
    let mut admin = server.client();
    let mut laptop = program(&mut admin, &server, "laptop");
    for file in ["a", "b", "c"] {
        admin.ok("PUT", &format!("/dav/home/{file}"), &[], file.as_bytes());
    }
    admin.ok("DELETE", "/dav/home/c", &[], b"");
    for file in ["a", "b"] {
        laptop.ok("DELETE", &format!("/dav/home/{file}"), &[], b"");
    }
    let mut statuses = || {
        let status =
            |file: &str| admin.send("GET", &format!("/dav/home/{file}"), &[], b"").map(|one| one.status);
        ["a", "b", "c"].map(status).map(|status| status.expect("the server answers"))
    };
    let undo = ["undo", "--by", "admin", "--device", "laptop", "--since", "1h"];
    let asked = place.run(&undo, LIMIT_S);
    assert_eq!(asked.code(), 2, "{asked}");
    assert!(
        asked.stderr.contains("admin (laptop) deleted 2 items") && asked.stderr.contains("--yes"),
        "{asked}"
    );
    assert_eq!(statuses(), [404; 3], "it only said what it would do");
    let undone = place.run(&[&undo[..], &["--yes"]].concat(), LIMIT_S).ok().stdout;
    assert!(undone.starts_with("Restored 2 items\n"), "{undone}");
    assert_eq!(statuses(), [200, 200, 404]);
    place.run(&["undo", "--back"], LIMIT_S).ok();
    assert_eq!(statuses(), [404; 3]);
    server.stop();
    place.assert_no_panic();
}

#[test]
fn a_file_is_read_as_it_was() {
    let place = Place::new();
    let server = place.start();
    let mut client = server.client();
    client.ok("PUT", "/dav/home/file.txt", &[], b"first");
    let between = jiff::Timestamp::now().to_string();
    client.ok("PUT", "/dav/home/file.txt", &[], b"second");
    let file = "/api/projects/home/files/file.txt";
    for query in [format!("at={between}"), "version=1".to_owned()] {
        let answer = client.ok("GET", &format!("{file}?{query}"), &[("Range", "bytes=1-3")], b"");
        assert_eq!((answer.status, answer.text().as_str()), (206, "irs"), "{query}");
    }
    assert_eq!(client.ok("GET", file, &[], b"").text(), "second");
    for (query, status) in [("version=9", 404), ("verison=1", 400), ("at=2020-01-01T00:00:00Z", 404)] {
        let answer = client.send("GET", &format!("{file}?{query}"), &[], b"").expect("the server answers");
        assert_eq!(answer.status, status, "{query}: {}", answer.text());
    }
    server.stop();
    place.assert_no_panic();
}
