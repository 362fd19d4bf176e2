//! Tests app passwords and the audit log.

use crate::support::http::{Client, JSON};
use crate::support::server::{Server, TestEnv};
use crate::support::{eventually, missing_requirement, skip};
use serde_json::{Value, json};
use std::fs;

const DAY_S: i64 = 86_400;
const FILE: &str = "/dav/home/letter";
const LOCK_BODY: &str = "<lockinfo xmlns='DAV:'><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>";
/// The page of the guide that lists the events of the audit log.
const GUIDE: &str = include_str!("../../../docs/guide/access.md");

/// Runs `larder access add` with these arguments.
#[track_caller]
fn create(env: &TestEnv, arguments: &[&str]) -> Value {
    env.json(&[&["access", "add"], arguments].concat(), 60)
}

#[track_caller]
fn text<'a>(response: &'a Value, field: &str) -> &'a str {
    response[field]
        .as_str()
        .unwrap_or_else(|| panic!("no {field} in {response}"))
}

/// Returns two clients that use the app password in `created`. One sends it as the user's password,
/// and the other as a bearer token.
fn clients(server: &Server, created: &Value) -> [Client; 2] {
    let token = text(created, "token");
    [
        Client::new(server.address(), text(created, "user"), token),
        Client::bearer(server.address(), token),
    ]
}

fn status(client: &mut Client, method: &str, path: &str) -> u16 {
    let headers = [("Destination", "/dav/home/other"), JSON];
    client
        .send(method, path, &headers, b"{}")
        .expect("the server responds")
        .status
}

#[test]
fn last_use_is_stored_at_shutdown() {
    let env = TestEnv::new();
    let mut server = env.start();
    let created = create(&env, &["phone"]);
    // Only the first use is stored immediately.
    for name in ["first-client", "second-client"] {
        let is_listed = || env.json(&["access", "list"], 60).to_string().contains(name);
        let [_, mut client] = clients(&server, &created);
        client.ok(
            "PROPFIND",
            "/dav/home/",
            &[("Depth", "0"), ("User-Agent", name)],
            b"",
        );
        assert!(eventually(is_listed));
        assert!(server.stop().success());
        server = env.start();
        assert!(is_listed(), "{name}");
    }
}

#[test]
fn read_only_app_password_cannot_write() {
    let env = TestEnv::new();
    let server = env.start();
    let mut owner = server.client();
    owner.ok("PUT", FILE, &[], b"dear");
    let xml = [("Content-Type", "application/xml")];
    let lock = owner.ok("LOCK", "/dav/home/locked", &xml, LOCK_BODY.as_bytes());
    let lock = lock.header("lock-token").expect("there is a token");
    let created = create(&env, &["backup", "--scope", "read", "--expires", "90d"]);
    for mut client in clients(&server, &created) {
        assert_eq!(client.ok("GET", FILE, &[], b"").text(), "dear");
        let listed = client
            .ok("PROPFIND", "/dav/home/", &[("Depth", "1")], b"")
            .text();
        assert!(listed.contains(FILE), "{listed}");
        for method in [
            "PUT",
            "DELETE",
            "MKCOL",
            "PROPPATCH",
            "COPY",
            "MOVE",
            "LOCK",
        ] {
            assert_eq!(status(&mut client, method, FILE), 403, "{method}");
        }
        let unlocked = client.send("UNLOCK", "/dav/home/locked", &[("Lock-Token", lock)], b"");
        assert_eq!(
            unlocked.expect("the server responds").status,
            403,
            "a lock of its user"
        );
    }
    let [_, mut client] = clients(&server, &created);
    for (method, path, expected) in [
        ("GET", "/api/v1/projects/home", 200),
        ("POST", "/api/v1/projects/home/commits", 403),
        // A stolen app password must not grant further access, or allow locking the user out.
        ("POST", "/api/devices", 403),
        ("PUT", "/api/me/password", 403),
    ] {
        assert_eq!(
            status(&mut client, method, path),
            expected,
            "{method} {path}"
        );
    }
    assert_eq!(owner.ok("GET", FILE, &[], b"").text(), "dear");
    server.stop();
    env.assert_no_panic();
}

#[test]
fn app_password_is_limited_by_its_users_role() {
    let env = TestEnv::new();
    let server = env.start();
    server.client().ok("PUT", FILE, &[], b"dear");
    env.run(&["user", "add", "vic", "--role", "viewer"], 60)
        .ok();
    let viewer_token = create(&env, &["--user", "vic", "--scope", "admin"]);
    let owner_token = create(&env, &["--scope", "write"]);
    for (created, expected) in [(&viewer_token, 403), (&owner_token, 204)] {
        for mut client in clients(&server, created) {
            assert_eq!(status(&mut client, "GET", FILE), 200);
            assert_eq!(status(&mut client, "PUT", FILE), expected, "{created}");
        }
    }
    env.run(&["user", "remove", "vic"], 60).ok();
    for mut client in clients(&server, &viewer_token) {
        assert_eq!(status(&mut client, "GET", FILE), 401);
    }
    server.stop();

    // The secret is printed once, and only its hash is stored.
    let secret = text(&owner_token, "token");
    let mut stored = env.log().into_bytes();
    for entry in fs::read_dir(env.path("data/segments")).expect("the folder is listed") {
        stored.extend(
            fs::read(entry.expect("the entry is readable").path()).expect("the segment is read"),
        );
    }
    assert!(
        !stored
            .windows(secret.len())
            .any(|window| window == secret.as_bytes())
    );
    assert!(
        !env.run(&["access", "list", "--json"], 60)
            .ok()
            .stdout
            .contains(secret)
    );
}

#[test]
fn app_password_stops_working_when_expired_or_revoked() {
    if let Some(reason) = missing_requirement(false, &["cc"]) {
        return skip(&reason);
    }
    let (clock, env) = TestEnv::new().with_clock();
    let server = env.start();
    server.client().ok("PUT", FILE, &[], b"dear");
    let expiring = create(&env, &["--expires", "90d"]);
    let permanent = create(&env, &[]);
    let mut expiring = clients(&server, &expiring);
    let mut others = clients(&server, &permanent);
    let statuses =
        |pair: &mut [Client; 2]| pair.each_mut().map(|client| status(client, "GET", FILE));
    clock.set(89 * DAY_S);
    assert_eq!(
        (statuses(&mut expiring), statuses(&mut others)),
        ([200; 2], [200; 2])
    );
    clock.set(91 * DAY_S);
    assert_eq!(
        (statuses(&mut expiring), statuses(&mut others)),
        ([401; 2], [200; 2])
    );
    env.run(&["access", "remove", text(&permanent, "id")], 60)
        .ok();
    assert_eq!(statuses(&mut others), [401; 2]);
    server.stop();
    env.assert_no_panic();
}

#[test]
fn app_passwords_and_devices_are_listed_and_renamed() {
    let env = TestEnv::new();
    let server = env.start();
    server.client().ok("PUT", FILE, &[], b"dear");
    env.run(&["user", "add", "ann"], 60).ok();
    let mut created = create(&env, &["backup", "--user", "ann", "--expires", "2w"]);
    env.log_in(server.address());
    let [mut client, _] = clients(&server, &created);
    created
        .as_object_mut()
        .expect("there is an object")
        .remove("token");
    let list = |arguments: &[&str]| env.json(&[&["access", "list"], arguments].concat(), 60);
    assert_eq!(list(&["--user", "ann"]), json!([created]));
    let all = list(&[]);
    let kinds = [0, 1].map(|index| (text(&all[index], "kind"), text(&all[index], "scopes")));
    assert_eq!(kinds, [("app", "read"), ("device", "write")]);

    assert_eq!(status(&mut client, "GET", FILE), 200);
    let is_recorded = || list(&["--user", "ann"])[0]["last_used"]["address"] == "127.0.0.1";
    assert!(eventually(is_recorded), "the use was not recorded");
    let id = text(&created, "id");
    env.run(&["access", "rename", id, "old backup"], 60).ok();
    let shown = env.run(&["access", "list"], 60).ok().stdout;
    assert!(
        shown.contains("old backup") && shown.contains("from 127.0.0.1"),
        "{shown}"
    );

    for (arguments, code) in [
        (&["add", "--user", "eve"][..], 1),
        (&["add", "--scope", "all"], 2),
        (&["add", "--expires", "2020-01-01"], 2),
        (&["add", "--expires", "sometime"], 2),
        (&["add", "a/b"], 2),
        (&["list", "--user", "eve"], 1),
        (&["rename", "0123456789abcdef", "x"], 1),
        (&["remove", "0123456789abcdef"], 1),
    ] {
        let rejected = env.run(&[&["access"], arguments].concat(), 60);
        assert_eq!(rejected.code(), code, "{rejected}");
    }
    server.stop();
    // The commands also work without a running server.
    env.run(&["access", "remove", id], 60).ok();
    assert_eq!(list(&[]), json!([all[1]]));
    env.assert_no_panic();
}

#[test]
fn audit_event_names_match_the_guide() {
    let env = TestEnv::new();
    let server = env.start();
    let added = env.json(&["user", "add", "ann"], 60);
    let created = create(&env, &["--user", "ann"]);
    let id = text(&created, "id");
    for arguments in [
        &["access", "rename", id, "x"][..],
        &["access", "remove", id],
    ] {
        env.run(arguments, 60).ok();
    }
    let mut ann = Client::new(server.address(), "ann", text(&added, "password"));
    ann.ok("POST", "/api/devices", &[JSON], br#"{"name":"laptop"}"#);
    env.run(&["user", "password", "ann"], 60).ok();
    env.run(&["user", "remove", "ann"], 60).ok();

    let audit = |arguments: &[&str]| env.json(&[&["admin", "audit"], arguments].concat(), 60);
    // Ignore `password-used` events, which are recorded asynchronously after the response.
    let events = |response: &Value| {
        let mut events = response["events"]
            .as_array()
            .expect("there is a list")
            .clone();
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
        assert!(
            GUIDE.contains(&format!("\n| `{name}` |")),
            "{name} is not in the guide"
        );
    }
    assert_eq!(
        (text(&all[0], "actor"), text(&all[0], "object")),
        ("(operator)", "ann")
    );
    assert_eq!(
        (&all[0]["address"], text(&all[3], "object")),
        (&Value::Null, id)
    );
    let by_ann = events(&audit(&["--user", "ann"]));
    assert_eq!(by_ann, all[2..3]);
    assert_eq!(text(&by_ann[0], "address"), "127.0.0.1");

    let first = audit(&["--limit", "3"]);
    let rest = audit(&["--after", text(&first, "next")]);
    assert_eq!([events(&first), events(&rest)].concat(), all);
    assert_eq!(rest["next"], Value::Null);
    for invalid in [
        ["--limit", "0"],
        ["--after", "here"],
        ["--since", "sometime"],
    ] {
        let rejected = env.run(&[&["admin", "audit"], &invalid[..]].concat(), 60);
        assert_eq!(rejected.code(), 2, "{rejected}");
    }
    server.stop();
    env.assert_no_panic();
}
