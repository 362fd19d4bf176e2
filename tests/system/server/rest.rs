//! The REST API of a running server: for programs, and for commands on the same and on other machines.

mod documents;

use crate::support::http::{Client, JSON};
use crate::support::process;
use crate::support::server::{PASSWORD, Place, binary};
use serde_json::{Value, json};
use std::process::Command;

/// The page of the guide that lists the events of the audit log.
const GUIDE: &str = include_str!("../../../docs/guide/access.md");

/// Runs a command that may ask for the password of `admin`, and returns its JSON.
#[track_caller]
fn answer(command: &mut Command) -> Value {
    let done = process::start(command).feed(PASSWORD.as_bytes()).finish(60).ok();
    serde_json::from_str(&done.stdout).unwrap_or_else(|e| panic!("invalid JSON ({e}): {done}"))
}

#[test]
fn a_command_does_the_same_locally_and_remotely() {
    let place = Place::new();
    let server = place.start();
    place.log_in(server.address());
    let url = format!("http://{}", server.address());
    let here = |arguments: &[&str]| place.json(arguments, 60);
    let remote = |arguments: &[&str]| place.command(&[arguments, &["--json", "--server", &url]].concat());
    let there = |arguments: &[&str]| answer(&mut remote(arguments));

    here(&["user", "add", "ann"]);
    let added = [here(&["project", "add", "photos"]), there(&["project", "add", "films"])];
    for field in ["role", "payer", "quota", "members"] {
        assert_eq!(added[0][field], added[1][field], "{field}");
    }
    here(&["project", "member", "add", "photos", "ann", "--role", "viewer"]);
    there(&["project", "member", "add", "films", "ann", "--role", "viewer"]);
    there(&["project", "member", "change", "films", "ann", "--role", "editor"]);
    here(&["project", "change", "photos", "--quota", "10GiB", "--name", "pictures"]);
    there(&["project", "remove", "films"]);
    here(&["project", "restore", "films"]);
    there(&["user", "change", "ann", "--quota", "20GiB"]);

    let pictures = here(&["project", "member", "list", "pictures"]);
    assert_eq!((&pictures[1]["user"], &pictures[1]["role"]), (&json!("ann"), &json!("viewer")));
    let mut client = Client::new(server.address(), "admin", PASSWORD);
    client.ok("PUT", "/dav/home/%C3%9Cbung.txt", &[], b"1");
    assert_eq!(here(&["search", "UBU"])["files"][0]["path"], "\u{dc}bung.txt");
    for arguments in [
        &["user", "list"][..],
        &["project", "list"],
        &["project", "member", "list", "pictures"],
        &["project", "member", "list", "films"],
        &["search", "ubu", "home"],
        &["admin", "audit"],
    ] {
        assert_eq!(here(arguments), there(arguments), "{arguments:?}");
    }
    let log = here(&["admin", "audit"]);
    let events = log["events"].as_array().expect("there is a list");
    for event in events {
        let name = event["event"].as_str().expect("there is a name");
        assert!(GUIDE.contains(&format!("\n| `{name}` |")), "{name} is not in the guide");
    }
    let added: Vec<_> = events.iter().filter(|event| event["event"] == "project-added").collect();
    let names = added.iter().map(|event| event["project_name"].as_str().expect("there is a name"));
    assert_eq!(names.collect::<Vec<_>>(), ["films", "pictures"], "the present names, the newest first");

    // A refusal is the same, too, apart from the name of the server.
    let refused = ["project", "remove", "home", "--json"];
    let there = process::start(&mut remote(&refused[..3])).feed(PASSWORD.as_bytes()).finish(60);
    for done in [place.run(&refused, 60), there] {
        assert_eq!(done.code(), 1, "{done}");
        let error: Value = serde_json::from_str(&done.stderr).expect("the text is valid JSON");
        assert_eq!(error["kind"], "denied", "{done}");
        assert!(
            error["what"].as_str().is_some_and(|what| what.ends_with("`home` cannot be deleted")),
            "{done}"
        );
    }

    let elsewhere = answer(&mut without_drive(&place, &["project", "list", "--json"]));
    assert_eq!(elsewhere, here(&["project", "list"]));
    server.stop();
    place.assert_no_panic();
}

#[test]
fn an_admin_names_a_project_as_its_members_do() {
    let place = Place::new();
    let server = place.start();
    place.log_in(server.address());
    let url = format!("http://{}", server.address());
    let here = |arguments: &[&str]| place.json(arguments, 60);
    let there =
        |arguments: &[&str]| answer(&mut place.command(&[arguments, &["--json", "--server", &url]].concat()));
    here(&["user", "add", "ann"]);
    here(&["project", "add", "letters", "--owner", "ann", "--keep-days", "5"]);
    let changed = there(&["project", "change", "letters", "--keep-days", "home"]);
    assert_eq!(changed["history_days"], Value::Null);
    let about = ["admin", "audit", "--project", "letters"];
    assert_eq!(here(&about), there(&about));
    let events = here(&about)["events"].clone();
    assert_eq!(there(&["project", "add", "team", "--quota", "5KiB"])["quota"], 5120);
    assert_eq!([&events[0]["event"], &events[1]["event"]], ["project-changed", "project-added"]);
    server.stop();
    place.assert_no_panic();
}

/// Returns the command `larder …` for a machine with the log-ins of `place`, but without its drive.
fn without_drive(place: &Place, arguments: &[&str]) -> Command {
    let mut command = Command::new(binary());
    command.args(arguments).env("HOME", place.path("home"));
    for variable in ["LARDER_DATA", "XDG_DATA_HOME", "XDG_CONFIG_HOME"] {
        command.env_remove(variable);
    }
    command
}

#[test]
fn a_machine_without_a_drive_manages_its_last_log_in() {
    let places = [Place::new(), Place::new()];
    let servers = places.each_ref().map(Place::start);
    for (place, project) in places.iter().zip(["one", "two"]) {
        place.json(&["project", "add", project], 60);
    }
    let device = Place::new();
    // Whatever the order of the addresses.
    for last in [0, 1, 0] {
        device.log_in(servers[last].address());
        let listed = answer(&mut without_drive(&device, &["project", "list", "--json"]));
        assert_eq!(listed, places[last].json(&["project", "list"], 60));
    }
    let listed = process::run(&mut without_drive(&device, &["project", "list"]), 60).ok();
    assert!(listed.stderr.contains(&format!("http://{}", servers[0].address())), "{listed}");
    for (place, server) in places.iter().zip(servers) {
        server.stop();
        place.assert_no_panic();
    }
}

#[test]
fn programs_use_the_api_with_an_app_password() {
    let place = Place::new();
    let server = place.start();
    let created = place.json(&["access", "create", "script"], 60);
    let token = created["token"].as_str().expect("there is a token");
    let clients = [Client::new(server.address(), "admin", token), Client::bearer(server.address(), token)];
    for mut client in clients {
        let me = client.ok("GET", "/api/me", &[], b"").json();
        assert_eq!((&me["user"], &me["scopes"]), (&json!("admin"), &json!("read")));
        let refused =
            client.send("POST", "/api/projects", &[JSON], b"{\"name\":\"x\"}").expect("the server answers");
        assert_eq!(refused.status, 403);
        let docs = client.ok("GET", "/api/docs", &[], b"");
        assert!(docs.header("content-security-policy").is_some_and(|policy| policy.contains("'none'")));
    }
    server.stop();
    place.assert_no_panic();
}

/// Returns an answer without what differs between two things that the same command has made: ids, secrets,
/// times, and in whose name a command on the server's machine acts. What is null stays so.
fn comparable(mut made: Value) -> Value {
    for field in ["id", "token", "link", "generated_password", "by", "made", "expires"] {
        if let Some(value) = made.get_mut(field) {
            // Of a link, the last part but one says what it is for.
            let part = value.as_str().map(|text| text.rsplit('/').nth(1).unwrap_or_default().to_owned());
            *value = json!(part);
        }
    }
    made
}

/// Returns a list without the last use of each entry, which a command at a server changes.
fn without_uses(mut list: Value) -> Value {
    for entry in list.as_array_mut().expect("there is a list") {
        entry.as_object_mut().expect("there is an object").remove("last_used");
    }
    list
}

#[test]
fn access_is_given_and_ended_alike_locally_and_remotely() {
    let place = Place::new();
    let server = place.start();
    place.log_in(server.address());
    let mut owner = server.client();
    owner.ok("PUT", "/dav/home/letter", &[], b"dear");
    let devices = [(); 2].map(|()| owner.ok("POST", "/api/devices", &[JSON], br#"{"name":"old"}"#).json());
    let url = format!("http://{}", server.address());
    let here = |arguments: &[&str]| place.json(arguments, 60);
    let there =
        |arguments: &[&str]| answer(&mut place.command(&[arguments, &["--json", "--server", &url]].concat()));
    let same_list = |list: &[&str]| {
        let lists = [here(list), there(list)].map(without_uses);
        assert_eq!(lists[0], lists[1], "{list:?}");
        lists[0].to_string()
    };
    // Each way ends what the other one has made.
    let remove = |ids: [&str; 2], command: &[&str], list: &[&str]| {
        let listed = same_list(list);
        assert!(ids.iter().all(|id| listed.contains(id)), "{listed}");
        let removed = [there(&[command, &ids[..1]].concat()), here(&[command, &ids[1..]].concat())];
        assert_eq!(removed, ids.map(|id| json!({ "id": id })), "{command:?}");
        let listed = same_list(list);
        assert!(!ids.iter().any(|id| listed.contains(id)), "{listed}");
    };
    let id = |made: &Value| made["id"].as_str().expect("there is an id").to_owned();

    for (create, end, list) in [
        (
            &["access", "create", "x", "--scope", "write", "--project", "home", "--expires", "90d"][..],
            &["access", "remove"][..],
            &["access", "list"][..],
        ),
        (
            &["invite", "create", "home", "--role", "viewer", "--uses", "3"],
            &["invite", "revoke", "home"],
            &["invite", "list", "home"],
        ),
        (
            &["share", "create", "home/letter", "--password", "--downloads", "2"],
            &["share", "revoke", "home"],
            &["share", "list", "home"],
        ),
    ] {
        let made = [here(create), there(create)];
        let ids = made.each_ref().map(id);
        remove(ids.each_ref().map(String::as_str), end, list);
        let [first, second] = made.map(comparable);
        assert_eq!(first, second, "{create:?}");
    }

    let ids = devices.each_ref().map(id);
    let [first, second] = ids.each_ref().map(String::as_str);
    let renamed =
        [here(&["access", "rename", first, "laptop"]), there(&["access", "rename", second, "laptop"])];
    let renamed = renamed.map(comparable);
    assert_eq!(renamed[0], renamed[1]);
    assert_eq!(renamed[0]["name"], "laptop");
    remove([first, second], &["access", "remove"], &["access", "list"]);
    server.stop();
    place.assert_no_panic();
}
