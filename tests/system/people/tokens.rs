//! Tests app passwords and the audit log, and that users and devices of earlier versions keep their access.

use crate::server::old_data::unpack;
use crate::support::clock::Machine;
use crate::support::http::{Client, JSON};
use crate::support::server::{PASSWORD, Place, Server};
use crate::support::{lacking, skip, soon};
use serde_json::{Value, json};
use std::fs;

const DAY_S: i64 = 86_400;
const FILE: &str = "/dav/home/letter";
const LOCK: &str =
    "<lockinfo xmlns='DAV:'><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>";
/// The page of the guide that lists the events of the audit log.
const GUIDE: &str = include_str!("../../../docs/guide/access.md");

/// Runs `larder access create` with these arguments.
#[track_caller]
fn create(place: &Place, arguments: &[&str]) -> Value {
    place.json(&[&["access", "create"], arguments].concat(), 60)
}

#[track_caller]
fn text<'a>(answer: &'a Value, field: &str) -> &'a str {
    answer[field].as_str().unwrap_or_else(|| panic!("no {field} in {answer}"))
}

/// Returns clients with a new app password: one sends it as the password of its user, one as a bearer token.
fn clients(server: &Server, created: &Value) -> [Client; 2] {
    let token = text(created, "token");
    [Client::new(server.address(), text(created, "user"), token), Client::bearer(server.address(), token)]
}

fn status(client: &mut Client, method: &str, path: &str) -> u16 {
    let headers = [("Destination", "/dav/home/other"), JSON];
    client.send(method, path, &headers, b"{}").expect("the server answers").status
}

#[test]
fn an_app_password_reads_and_cannot_write() {
    let place = Place::new();
    let server = place.start();
    let mut owner = server.client();
    owner.ok("PUT", FILE, &[], b"dear");
    let xml = [("Content-Type", "application/xml")];
    let lock = owner.ok("LOCK", "/dav/home/locked", &xml, LOCK.as_bytes());
    let lock = lock.header("lock-token").expect("there is a token");
    let created = create(&place, &["backup", "--scope", "read", "--expires", "90d"]);
    for mut program in clients(&server, &created) {
        assert_eq!(program.ok("GET", FILE, &[], b"").text(), "dear");
        let listed = program.ok("PROPFIND", "/dav/home/", &[("Depth", "1")], b"").text();
        assert!(listed.contains(FILE), "{listed}");
        for method in ["PUT", "DELETE", "MKCOL", "PROPPATCH", "COPY", "MOVE", "LOCK"] {
            assert_eq!(status(&mut program, method, FILE), 403, "{method}");
        }
        let unlocked = program.send("UNLOCK", "/dav/home/locked", &[("Lock-Token", lock)], b"");
        assert_eq!(unlocked.expect("the server answers").status, 403, "a lock of its user");
    }
    let [_, mut program] = clients(&server, &created);
    for (method, path, expected) in [
        ("GET", "/api/v1/projects/home", 200),
        ("POST", "/api/v1/projects/home/commits", 403),
        // A thief must not get further access with it, or lock the user out.
        ("POST", "/api/devices", 403),
        ("PUT", "/api/me/password", 403),
    ] {
        assert_eq!(status(&mut program, method, path), expected, "{method} {path}");
    }
    assert_eq!(owner.ok("GET", FILE, &[], b"").text(), "dear");
    server.stop();
    place.assert_no_panic();
}

#[test]
fn an_app_password_allows_no_more_than_its_user_may_do() {
    let place = Place::new();
    let server = place.start();
    server.client().ok("PUT", FILE, &[], b"dear");
    place.run(&["user", "add", "vic", "--role", "viewer"], 60).ok();
    let of_viewer = create(&place, &["--user", "vic", "--scope", "admin"]);
    let of_owner = create(&place, &["--scope", "write"]);
    for (created, expected) in [(&of_viewer, 403), (&of_owner, 204)] {
        for mut program in clients(&server, created) {
            assert_eq!(status(&mut program, "GET", FILE), 200);
            assert_eq!(status(&mut program, "PUT", FILE), expected, "{created}");
        }
    }
    place.run(&["user", "remove", "vic"], 60).ok();
    for mut program in clients(&server, &of_viewer) {
        assert_eq!(status(&mut program, "GET", FILE), 401);
    }
    server.stop();

    // The secret is printed once, and only its hash is stored.
    let secret = text(&of_owner, "token");
    let mut stored = place.log().into_bytes();
    for entry in fs::read_dir(place.path("data/segments")).expect("the folder is listed") {
        stored.extend(fs::read(entry.expect("the entry is readable").path()).expect("the segment is read"));
    }
    assert!(!stored.windows(secret.len()).any(|window| window == secret.as_bytes()));
    assert!(!place.run(&["access", "list", "--json"], 60).ok().stdout.contains(secret));
}

#[test]
fn an_app_password_ends_in_time_or_when_it_is_removed() {
    if let Some(why) = lacking(false, &["cc"]) {
        return skip(&why);
    }
    let (machine, place) = Machine::of(Place::new());
    let server = place.start();
    server.client().ok("PUT", FILE, &[], b"dear");
    let ending = create(&place, &["--expires", "90d"]);
    let lasting = create(&place, &[]);
    let mut ending = clients(&server, &ending);
    let mut others = clients(&server, &lasting);
    let seen = |programs: &mut [Client; 2]| programs.each_mut().map(|one| status(one, "GET", FILE));
    machine.set(89 * DAY_S);
    assert_eq!((seen(&mut ending), seen(&mut others)), ([200; 2], [200; 2]));
    machine.set(91 * DAY_S);
    assert_eq!((seen(&mut ending), seen(&mut others)), ([401; 2], [200; 2]));
    place.run(&["access", "remove", text(&lasting, "id")], 60).ok();
    assert_eq!(seen(&mut others), [401; 2]);
    server.stop();
    place.assert_no_panic();
}

#[test]
fn app_passwords_and_devices_are_listed_and_renamed() {
    let place = Place::new();
    let server = place.start();
    server.client().ok("PUT", FILE, &[], b"dear");
    place.run(&["user", "add", "ann"], 60).ok();
    let mut created = create(&place, &["backup", "--user", "ann", "--expires", "2w"]);
    place.log_in(server.address());
    let [mut program, _] = clients(&server, &created);
    created.as_object_mut().expect("there is an object").remove("token");
    let list = |arguments: &[&str]| place.json(&[&["access", "list"], arguments].concat(), 60);
    assert_eq!(list(&["--user", "ann"]), json!([created]));
    let all = list(&[]);
    let kinds = [0, 1].map(|index| (text(&all[index], "kind"), text(&all[index], "scopes")));
    assert_eq!(kinds, [("app", "read"), ("device", "write")]);

    assert_eq!(status(&mut program, "GET", FILE), 200);
    let is_noted = || list(&["--user", "ann"])[0]["last_used"]["address"] == "127.0.0.1";
    assert!(soon(is_noted), "the use was not noted");
    let id = text(&created, "id");
    place.run(&["access", "rename", id, "old backup"], 60).ok();
    let shown = place.run(&["access", "list"], 60).ok().stdout;
    assert!(shown.contains("old backup") && shown.contains("from 127.0.0.1"), "{shown}");

    for (arguments, code) in [
        (&["create", "--user", "eve"][..], 1),
        (&["create", "--scope", "all"], 2),
        (&["create", "--expires", "2020-01-01"], 2),
        (&["create", "--expires", "sometime"], 2),
        (&["create", "a/b"], 2),
        (&["list", "--user", "eve"], 1),
        (&["rename", "0123456789abcdef", "x"], 1),
        (&["remove", "0123456789abcdef"], 1),
    ] {
        let refused = place.run(&[&["access"], arguments].concat(), 60);
        assert_eq!(refused.code(), code, "{refused}");
    }
    server.stop();
    // The same without a server.
    place.run(&["access", "remove", id], 60).ok();
    assert_eq!(list(&[]), json!([all[1]]));
    place.assert_no_panic();
}

#[test]
fn the_audit_log_names_changes_as_the_guide_does() {
    let place = Place::new();
    let server = place.start();
    let added = place.json(&["user", "add", "ann"], 60);
    let created = create(&place, &["--user", "ann"]);
    let id = text(&created, "id");
    for arguments in [&["access", "rename", id, "x"][..], &["access", "remove", id]] {
        place.run(arguments, 60).ok();
    }
    let mut ann = Client::new(server.address(), "ann", text(&added, "password"));
    ann.ok("POST", "/api/devices", &[JSON], br#"{"name":"laptop"}"#);
    place.run(&["user", "password", "ann"], 60).ok();
    place.run(&["user", "remove", "ann"], 60).ok();

    let audit = |arguments: &[&str]| place.json(&[&["admin", "audit"], arguments].concat(), 60);
    // The use of a password is recorded some time after the answer.
    let events = |answer: &Value| {
        let mut events = answer["events"].as_array().expect("there is a list").clone();
        events.retain(|event| event["event"] != "password-used");
        events
    };
    let all = events(&audit(&["--since", "1h"]));
    let names: Vec<&str> = all.iter().map(|event| text(event, "event")).collect();
    assert_eq!(
        names,
        [
            "user-removed",
            "password-changed",
            "token-made",
            "token-removed",
            "token-renamed",
            "token-made",
            "user-added",
            "user-added"
        ]
    );
    for name in names {
        assert!(GUIDE.contains(&format!("\n| `{name}` |")), "{name} is not in the guide");
    }
    assert_eq!((text(&all[0], "actor"), text(&all[0], "object")), ("(operator)", "ann"));
    assert_eq!((&all[0]["address"], text(&all[3], "object")), (&Value::Null, id));
    let by_ann = events(&audit(&["--user", "ann"]));
    assert_eq!(by_ann, all[2..3]);
    assert_eq!(text(&by_ann[0], "address"), "127.0.0.1");

    let first = audit(&["--limit", "3"]);
    let rest = audit(&["--after", text(&first, "next")]);
    assert_eq!([events(&first), events(&rest)].concat(), all);
    assert_eq!(rest["next"], Value::Null);
    for wrong in [["--limit", "0"], ["--after", "here"], ["--since", "sometime"]] {
        let refused = place.run(&[&["admin", "audit"], &wrong[..]].concat(), 60);
        assert_eq!(refused.code(), 2, "{refused}");
    }
    server.stop();
    place.assert_no_panic();
}

#[test]
fn old_users_and_devices_keep_their_access() {
    let place = unpack(Place::new(), "plain");
    let login = place.path("device-home/.config/larder/servers/http-127.0.0.1_3A49180.json");
    let login: Value =
        serde_json::from_slice(&fs::read(login).expect("it is read")).expect("the login is valid JSON");
    let token = text(&login, "token");
    let others = fs::read_to_string(place.path("people")).expect("the file is read");
    let people = format!("owner admin {PASSWORD}\nowner admin {token}\n{others}");
    for start in ["the first", "the second"] {
        let server = place.start();
        for line in people.lines() {
            let [role, user, secret] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else {
                panic!("expected a role, a user and a secret: {line}");
            };
            let mut client = Client::new(server.address(), user, secret);
            let read = client.ok("GET", "/dav/home/versions.txt", &[], b"").text();
            assert_eq!(read, "three\n", "{line} after {start} start");
            let written = status(&mut client, "PUT", "/dav/home/new.txt");
            let is_right = if role == "viewer" { written == 403 } else { [201, 204].contains(&written) };
            assert!(is_right, "{line} after {start} start: {written}");
        }
        let mut device = Client::bearer(server.address(), token);
        device.ok("GET", "/api/v1/projects/home", &[], b"");
        let devices = place.json(&["access", "list"], 60);
        let is_there = |device: &Value| device["name"] == login["device"] && device["user"] == "admin";
        assert!(devices.as_array().expect("there is a list").iter().any(is_there), "{devices}");
        server.stop();
    }
    place.assert_no_panic();
}
