//! Tests history: who made a change, earlier states of files and folders, and restoring many
//! deletions at once.

mod without_server;

use super::{caller, ok, send};
use crate::support::{TestResponse, World, name};
use larder_core::NodeId;
use larder_services::{Caller, NewToken, retry};
use serde_json::{Value, json};

const ROOT: NodeId = NodeId::ROOT;

fn read(world: &World, requester: &Caller, path: &str) -> Value {
    ok(
        world,
        requester,
        &format!("GET /api/projects/home/{path}"),
        Value::Null,
    )
}

fn send_without_body(world: &World, requester: &Caller, line: &str) -> TestResponse {
    send(world, Ok(requester), line, &[], &Value::Null)
}

/// Returns a caller for a new device with the given name.
fn device(world: &World, user: &str, name: &str) -> Caller {
    let operator = Caller::operator(user);
    let created = retry(|| {
        world
            .services
            .tokens()
            .create(&operator, NewToken::device(name))?
            .commit()
    });
    let (_, token) = created.expect("the device is added");
    world
        .services
        .callers()
        .token_caller(&token)
        .expect("the record is readable")
        .expect("the token is valid")
}

/// Advances the clock by one second and applies a batch of changes.
fn change(world: &World, requester: &Caller, deltas: Value) {
    world.clock.advance(1_000_000_000);
    let body = json!({ "deltas": deltas });
    ok(
        world,
        requester,
        "POST /api/projects/home/files/update",
        body,
    );
}

fn paths(page: &Value) -> Vec<&str> {
    let items = page["items"].as_array().expect("there is a list").iter();
    items
        .map(|item| item["path"].as_str().expect("there is a path"))
        .collect()
}

#[test]
fn history_records_the_user_and_device() {
    let world = World::new();
    let [laptop, phone] = [("ann", "Ann's laptop"), ("ed", "phone")]
        .map(|(user, device_name)| device(&world, user, device_name));
    let ann = caller(&world, "ann");
    change(
        &world,
        &laptop,
        json!([{ "op": "add", "path": "x", "content": "eA==" }]),
    );
    change(
        &world,
        &phone,
        json!([{ "op": "update", "path": "x", "content": "eXk=" }]),
    );
    change(&world, &ann, json!([{ "op": "delete", "path": "x" }]));
    let authors = |list: &Value| -> Vec<Value> {
        list["items"]
            .as_array()
            .expect("there is a list")
            .iter()
            .map(|item| item["by"].clone())
            .collect()
    };
    let [on_laptop, on_phone, in_browser] = [
        ("ann", json!("Ann's laptop")),
        ("ed", json!("phone")),
        ("ann", Value::Null),
    ]
    .map(|(user, device)| json!({ "user": user, "device": device }));
    assert_eq!(
        authors(&read(&world, &ann, "versions?path=x")),
        [on_phone, on_laptop.clone()]
    );
    assert_eq!(authors(&read(&world, &ann, "trash")), [in_browser]);
    change(&world, &laptop, json!([{ "op": "mkdir", "path": "y" }]));
    assert_eq!(authors(&read(&world, &ann, "versions?path=y")), [on_laptop]);
}

#[test]
fn events_say_who_made_the_last_change() {
    let world = World::new();
    let [laptop, phone] = [("ann", "laptop"), ("ed", "phone")]
        .map(|(user, device_name)| device(&world, user, device_name));
    let cursor = read(&world, &laptop, "events")["cursor"]
        .as_str()
        .expect("there is a cursor")
        .to_owned();
    change(
        &world,
        &laptop,
        json!([{ "op": "add", "path": "x", "content": "" }]),
    );
    change(
        &world,
        &phone,
        json!([{ "op": "add", "path": "y", "content": "" }]),
    );
    change(&world, &phone, json!([{ "op": "delete", "path": "y" }]));
    let events = read(&world, &laptop, &format!("events?since={cursor}"));
    let events = events["events"]
        .as_array()
        .expect("there are events")
        .iter();
    let authors = events
        .map(|event| (event["path"].as_str(), event["by"]["user"].as_str()))
        .collect::<Vec<_>>();
    assert_eq!(
        authors,
        [
            (Some("x"), Some("ann")),
            (Some("y"), Some("ed")),
            (Some("y"), Some("ed"))
        ]
    );
}

#[test]
fn folders_are_listed_as_they_were() {
    let world = World::new();
    let ann = caller(&world, "ann");
    change(
        &world,
        &ann,
        json!([{ "op": "mkdir", "path": "a" }, { "op": "add", "path": "a/x", "content": "eA==" }]),
    );
    world.clock.advance(1_000_000_000);
    let then = "2026-01-01T00:00:02Z";
    change(
        &world,
        &ann,
        json!([
            { "op": "update", "path": "a/x", "content": "eHk=" },
            { "op": "rename", "path": "a/x", "to": "a/z" },
            { "op": "add", "path": "a/new", "content": "" },
            { "op": "rename", "path": "a", "to": "b" },
        ]),
    );
    let past = read(&world, &ann, &format!("entries?path=a&at={then}"));
    assert_eq!(
        (paths(&past), &past["items"][0]["size"]),
        (vec!["a/x"], &json!(1))
    );
    assert_eq!(
        paths(&read(&world, &ann, &format!("entries?at={then}"))),
        ["a"]
    );
    let last = read(
        &world,
        &ann,
        &format!("entries?path=a&at={then}&sort=size&order=desc&offset=1"),
    );
    assert_eq!(
        (paths(&last), &last["total"], &last["offset"]),
        (vec![], &json!(1), &json!(1))
    );
    let file = read(&world, &ann, &format!("files/a/x?meta&at={then}"));
    assert_eq!((&file["size"], &file["path"]), (&json!(1), &json!("a/x")));
    assert_eq!(read(&world, &ann, "files/a/x?meta&version=1")["size"], 1);

    let moments = read(&world, &ann, "moments?path=b");
    assert_eq!(
        moments["days"],
        json!([{ "day": "2026-01-01", "changes": 5 }])
    );
    let by = json!({ "user": "ann", "device": null });
    assert_eq!(
        moments["moments"],
        json!([{ "at": "2026-01-01T00:00:03Z", "changes": 5, "by": by }])
    );
    for (wrong, status, kind) in [
        ("entries?path=b&at=2026-01-01T00:00:02Z", 404, "not-found"),
        ("entries?at=yesterday", 400, "invalid"),
        (
            "entries?at=2026-01-01T00:00:02Z&offset=1&from=a",
            400,
            "invalid",
        ),
        (
            "files/a/x?meta&version=1&at=2026-01-01T00:00:02Z",
            400,
            "invalid",
        ),
        ("files/a/x?meta&version=0", 400, "invalid"),
    ] {
        send_without_body(&world, &ann, &format!("GET /api/projects/home/{wrong}"))
            .assert_problem(status, kind);
    }
}

#[test]
fn unknown_parameters_are_rejected() {
    let world = World::new();
    let ann = caller(&world, "ann");
    for line in [
        "GET /api/me?x",
        "GET /api/openapi.json?x=1",
        "GET /api/users?page=2",
        "GET /api/projects/home/entries?path=&offsett=3",
        "DELETE /api/projects/home?force=true",
    ] {
        let problem = send_without_body(&world, &ann, line).assert_problem(400, "invalid");
        assert!(
            problem["detail"]
                .as_str()
                .is_some_and(|text| text.contains("expected")),
            "{problem}"
        );
    }
    let problem = send_without_body(&world, &ann, "GET /api/projects/home/trash?by=ann")
        .assert_problem(400, "invalid");
    assert_eq!(problem["detail"], "by: requires `recursive`");
    // Some clients append an empty query string.
    assert_eq!(send_without_body(&world, &ann, "GET /api/me?").status, 200);
}

#[test]
fn one_users_deletions_can_be_restored_together() {
    let world = World::new();
    let [laptop, phone] = [("ann", "laptop"), ("ed", "phone")]
        .map(|(user, device_name)| device(&world, user, device_name));
    let vic = caller(&world, "vic");
    let folder = world.folder(ROOT, "folder").id;
    for file in ["a", "b", "c", "d"] {
        world.put(folder, file, file.as_bytes());
    }
    world.put(ROOT, "top", b"");
    let delete = |path: &str| json!([{ "op": "delete", "path": path }]);
    change(&world, &phone, delete("folder/d"));
    for path in ["folder/a", "folder/b", "top"] {
        change(&world, &laptop, delete(path));
    }
    let first = read(&world, &vic, "trash?recursive&by=ann&device=laptop&limit=2");
    assert_eq!(paths(&first), ["top", "folder/b"]);
    let next = first["next_cursor"]
        .as_str()
        .expect("there is another page");
    let rest = read(
        &world,
        &vic,
        &format!("trash?recursive&by=ann&device=laptop&limit=2&cursor={next}"),
    );
    assert_eq!(
        (paths(&rest), &rest["next_cursor"]),
        (vec!["folder/a"], &Value::Null)
    );
    let since = "since=2026-01-01T00:00:03Z&until=2026-01-01T00:00:03Z";
    assert_eq!(
        paths(&read(
            &world,
            &vic,
            &format!("trash?recursive&path=folder&{since}")
        )),
        ["folder/b"]
    );

    let restore = |by: &Caller, body: Value| {
        world.clock.advance(1_000_000_000);
        send(
            &world,
            Ok(by),
            "POST /api/projects/home/trash/restore",
            &[],
            &body,
        )
    };
    restore(&vic, json!({ "ids": [] })).assert_problem(403, "denied");
    restore(&phone, json!({})).assert_problem(400, "invalid");

    let undo = |preview: bool| {
        world.clock.advance(1_000_000_000);
        let since = "2026-01-01T00:00:00Z";
        let body = json!({ "by": "ann", "device": "laptop", "since": since, "preview": preview });
        ok(&world, &phone, "POST /api/projects/home/undo", body)
    };
    let listed = |path: &str| paths(&read(&world, &vic, path)).join(" ");
    let preview = undo(true);
    assert_eq!(
        (&preview["restored"], &preview["problems"]),
        (&json!(3), &json!([]))
    );
    assert_eq!(
        preview["changes"][0],
        json!({ "action": "restore", "path": "folder/a", "from": null })
    );
    assert_eq!(listed("entries?path=folder"), "folder/c");
    assert_eq!(undo(false), preview);
    assert_eq!(listed("entries?path=folder"), "folder/a folder/b folder/c");

    world.clock.advance(1_000_000_000);
    let reverted = ok(
        &world,
        &phone,
        "DELETE /api/projects/home/undo",
        Value::Null,
    );
    assert_eq!(
        (&reverted["removed"], listed("entries")),
        (&json!(3), "folder".to_owned())
    );
    let ids: Vec<Value> = read(&world, &vic, "trash?recursive")["items"]
        .as_array()
        .expect("there is a list")
        .iter()
        .map(|gone| gone["id"].clone())
        .collect();
    world.put(folder, "a", b"new");
    let response = restore(&phone, json!({ "ids": ids })).json();
    assert_eq!(
        (&response["restored"], &response["problems"][0]["path"]),
        (&json!(3), &json!("folder/a"))
    );
    assert!(world.drive.lookup(ROOT, &name("top")).is_ok());
}
