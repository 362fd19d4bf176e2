//! The REST API: who may call what, requests that are repeated, cursors, and concurrent changes.

mod access;
mod changes;
mod creations;
mod devices;
mod events;
mod files;
mod followers;
mod hostile;
mod invites;
mod locks;
mod past;
mod schedules;
mod search;
mod sessions;
mod slow_reader;
mod sync;
mod times;
mod transfers;
mod tus;
mod uploads;

use crate::support::{Answer, World};
use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use larder_api::AuthError;
use larder_core::{DAY_NS, ErrorKind};
use larder_store::catalog::{RecordRange, RecordScan, RecordTable};
use larder_store::faulty::StoreCall;
use larder_team::Caller;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::mpsc;

/// The password of the users of [`World`].
const SECRET: &str = "secret";
const KEY: (&str, &str) = ("Idempotency-Key", "8b1c8c4e-0b0f-4f3a-9c59-d1f3b7c9a001");

/// Logs in with the password.
fn caller(world: &World, user: &str) -> Caller {
    world
        .team
        .accounts()
        .verify(user, SECRET)
        .expect("the record is readable")
        .expect("the password is right")
}

/// Sends a request as `caller`, with a body if it is not `null`.
fn send(
    world: &World,
    caller: Result<&Caller, AuthError>,
    line: &str,
    headers: &[(&str, &str)],
    body: &Value,
) -> Answer {
    let text = if body.is_null() { String::new() } else { body.to_string() };
    let headers = [&[("Content-Type", "application/json")][..], headers].concat();
    send_bytes(world, caller, line, &headers, text)
}

/// Does the same with a body of any type.
fn send_bytes(
    world: &World,
    caller: Result<&Caller, AuthError>,
    line: &str,
    headers: &[(&str, &str)],
    body: impl Into<Bytes>,
) -> Answer {
    let (method, path) = line.split_once(' ').expect("the line has a method and a path");
    let mut request = Request::builder().method(method).uri(path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let body: Bytes = body.into();
    let request = request.body(Full::new(body)).expect("the request is valid");
    world.answer(world.runtime.block_on(world.api.handle(request, caller.cloned())))
}

/// Sends a request that must succeed.
#[track_caller]
fn ok(world: &World, by: &Caller, line: &str, body: Value) -> Value {
    let answer = send(world, Ok(by), line, &[], &body);
    assert!((200..300).contains(&answer.status), "{line}: {} {}", answer.status, answer.text());
    if answer.body.is_empty() { Value::Null } else { answer.json() }
}

/// Sends a POST with an Idempotency-Key, and the same one again before the next commit of the first one.
fn send_at_once(world: &World, by: &Caller, path: &str, body: &Value) -> [Answer; 2] {
    let (sender, answers) = mpsc::channel();
    let api = world.api.clone();
    let runtime = world.runtime.handle().clone();
    let request = Request::post(path)
        .header("Content-Type", "application/json")
        .header(KEY.0, KEY.1)
        .body(Full::<Bytes>::from(body.to_string()))
        .expect("the request is valid");
    let caller = by.clone();
    world.faults.before_next_commit(Box::new(move || {
        let answer = runtime.block_on(api.handle(request, Ok(caller)));
        sender.send(answer).expect("the test waits");
    }));
    let first = send(world, Ok(by), &format!("POST {path}"), &[KEY], body);
    [first, world.answer(answers.recv().expect("the server answers"))]
}

#[test]
fn a_repeated_creation_gets_the_first_answer() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let new = json!({ "name": "backup", "scopes": "read" });
    let create = |key, body: &Value| send(&world, Ok(&ann), "POST /api/tokens", &[key], body);

    // The first answer is lost.
    world.faults.fail(StoreCall::CommitAnswer, 0, 1, ErrorKind::Unavailable);
    create(KEY, &new).is_problem(503, "unavailable");
    let first = create(KEY, &new);
    let again = create(KEY, &new);
    assert_eq!((first.status, again.status, &first.body), (201, 201, &again.body));
    let token = first.json()["token"].as_str().expect("there is a token").to_owned();
    assert!(
        world.team.callers().token_caller(&token).expect("the record is readable").is_some(),
        "the token works"
    );
    assert_eq!(world.team.tokens().count("ann").expect("the record is readable"), 1);

    create(KEY, &json!({ "name": "other", "scopes": "read" })).is_problem(422, "invalid");
    assert_eq!(create(("Idempotency-Key", "another"), &new).status, 201);
    create(("Idempotency-Key", ""), &new).is_problem(400, "invalid");
    let vic = caller(&world, "vic");
    let other = send(&world, Ok(&vic), "POST /api/tokens", &[KEY], &new);
    assert_ne!(other.json()["token"], first.json()["token"], "keys belong to their user");

    // The answer is stored, but cannot be read without the key.
    let scan = RecordScan { table: RecordTable::Repeats, index: None, range: RecordRange::All };
    let stored = world.drive.catalog().stored_page(&scan, None, 10).expect("the records are readable");
    assert_eq!(stored.len(), 3);
    let has = |part: &str| stored.iter().any(|(_, one)| String::from_utf8_lossy(&one.value).contains(part));
    assert!(!has(&token) && !has(KEY.1));

    world.clock.advance(DAY_NS);
    assert_ne!(create(KEY, &new).json()["token"], token, "answers are remembered for a day");
}

#[test]
fn a_repeated_request_waits_for_the_disk_of_the_first() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let photos = "/api/projects/photos";
    for (line, body) in [
        ("POST /api/projects".to_owned(), json!({ "name": "photos" })),
        (format!("DELETE {photos}"), Value::Null),
        (format!("POST {photos}/restore"), Value::Null),
        (format!("DELETE {photos}/members/vic"), Value::Null),
    ] {
        let request = || send(&world, Ok(&ann), &line, &[KEY], &body);
        let first = request();
        assert!((200..300).contains(&first.status), "{line}: {}", first.text());
        // The commit of the first request is visible, but could still be lost with the power.
        world.faults.fail(StoreCall::Sync, 0, 1, ErrorKind::Unavailable);
        request().is_problem(503, "unavailable");
        assert_eq!(request().status, first.status, "{line}");
    }
}

#[test]
fn concurrent_repetitions_create_once() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let new = json!({ "name": "new", "password": "long enough" });
    // The second request is answered between the first one's look and its commit.
    let [first, second] = send_at_once(&world, &ann, "/api/users", &new);
    assert_eq!((first.status, second.status, &first.body), (201, 201, &second.body));
    send(&world, Ok(&ann), "POST /api/users", &[], &new).is_problem(409, "exists");
}

#[test]
fn an_app_password_has_the_id_of_the_project_that_it_names() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let project = ok(&world, &ann, "POST /api/projects", json!({ "name": "photos" }));
    let new = json!({ "name": "frame", "scopes": "read", "project": "photos" });
    let created = ok(&world, &ann, "POST /api/tokens", new);
    let listed = ok(&world, &ann, "GET /api/tokens", Value::Null);
    assert_eq!([&created["project"], &listed["items"][0]["project"]], [&project["id"]; 2]);
}

#[test]
fn cursors_are_valid_for_their_question_only() {
    let world = World::new();
    let [ann, vic] = ["ann", "vic"].map(|user| caller(&world, user));
    for by in [&ann, &ann, &ann, &vic] {
        ok(&world, by, "POST /api/tokens", json!({ "name": "x", "scopes": "read" }));
    }
    let list = |by: &Caller, query: &str| ok(&world, by, &format!("GET /api/tokens?{query}"), Value::Null);
    let ids = |page: &Value| -> Vec<String> {
        let items = page["items"].as_array().expect("there is a list").iter();
        items.map(|item| item["id"].as_str().expect("there is an id").to_owned()).collect()
    };
    let mut seen = BTreeSet::new();
    let mut page = list(&ann, "limit=2");
    let second = page["next_cursor"].as_str().expect("there is a cursor").to_owned();
    loop {
        let ids = ids(&page);
        assert!(ids.len() <= 2 && ids.iter().all(|id| seen.insert(id.clone())), "{page}");
        let Some(next) = page["next_cursor"].as_str() else { break };
        page = list(&ann, &format!("limit=2&cursor={next}"));
    }
    assert_eq!(seen.len(), 4);
    assert_eq!(ids(&list(&ann, "cursor=")).len(), 4, "an empty one is none");
    // Another limit, and the same position as often as needed.
    assert_eq!(ids(&list(&ann, &format!("cursor={second}"))).len(), 2);

    let first = if second.starts_with('A') { 'B' } else { 'A' };
    let damaged = format!("{first}{}", &second[1..]);
    for (by, path) in [
        (&ann, format!("/api/tokens?user=ann&cursor={second}")),
        (&ann, format!("/api/users?cursor={second}")),
        (&vic, format!("/api/tokens?cursor={second}")),
        (&ann, format!("/api/tokens?cursor={damaged}")),
    ] {
        let refused = send(&world, Ok(by), &format!("GET {path}"), &[], &Value::Null);
        refused.is_problem(400, "invalid");
    }
}

#[test]
fn a_change_applies_to_the_version_that_was_read() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let change =
        |user: &str, body: Value| send(&world, Ok(&ann), &format!("PATCH /api/users/{user}"), &[], &body);
    let version = ok(&world, &ann, "GET /api/users/vic", Value::Null)["version"].clone();
    let given = json!({ "email": "vic@example.org", "quota": 1000, "if_version": version });
    let changed = change("vic", given.clone()).json();
    assert_eq!((&changed["email"], &changed["quota"]), (&json!("vic@example.org"), &json!(1000)));
    change("vic", given).is_problem(412, "conflict");
    let changed = change("vic", json!({ "email": null, "disabled": true })).json();
    assert_eq!((&changed["email"], &changed["quota"]), (&Value::Null, &json!(1000)), "null removes");
    assert_eq!(changed["state"], "disabled");

    change("ann", json!({ "server_role": "user" })).is_problem(409, "denied");
    send(&world, Ok(&ann), "DELETE /api/users/ann", &[], &Value::Null).is_problem(409, "denied");
    change("vic", json!({ "role": "owner" })).is_problem(400, "invalid");
    change("nobody", json!({})).is_problem(404, "not-found");
    assert_eq!(ok(&world, &ann, "DELETE /api/users/vic", Value::Null)["state"], "leaving");
    send(&world, Ok(&ann), "GET /api/users/vic", &[], &Value::Null).is_problem(404, "not-found");
}

#[test]
fn projects_and_members_are_managed_by_their_owners() {
    let world = World::new();
    let [ann, ed] = ["ann", "ed"].map(|user| caller(&world, user));
    let made = ok(&world, &ed, "POST /api/projects", json!({ "name": "photos" }));
    let project = format!("/api/projects/{}", made["id"].as_str().expect("there is an id"));
    assert_eq!((&made["role"], &made["payer"], &made["members"]), (&json!("owner"), &json!("ed"), &json!(1)));
    let refused = json!({ "name": "large", "quota": 1 });
    send(&world, Ok(&ed), "POST /api/projects", &[], &refused).is_problem(403, "denied");

    let vic = json!({ "user": "vic", "role": "viewer" });
    let members = format!("{project}/members");
    assert_eq!(ok(&world, &ed, &format!("POST {members}"), vic.clone())["user"], "vic");
    send(&world, Ok(&ed), &format!("POST {members}"), &[], &vic).is_problem(409, "exists");
    let eve = json!({ "user": "eve", "role": "viewer" });
    send(&world, Ok(&ed), &format!("POST {members}"), &[], &eve).is_problem(404, "not-found");
    let editor = json!({ "user": "vic", "role": "editor" });
    assert_eq!(ok(&world, &ed, &format!("PATCH {members}"), editor)["role"], "editor");
    let viewer = json!({ "role": "viewer" });
    assert_eq!(ok(&world, &ed, &format!("PATCH {members}/vic"), viewer.clone())["role"], "viewer");
    send(&world, Ok(&ed), &format!("PATCH {members}/ed"), &[], &viewer).is_problem(409, "denied");
    send(&world, Ok(&ed), &format!("DELETE {members}/ed"), &[], &Value::Null).is_problem(409, "denied");
    // An admin sets the quota by the id, and the owner finds the project by its name.
    assert_eq!(ok(&world, &ann, &format!("PATCH {project}"), json!({ "quota": 5000 }))["quota"], 5000);
    assert_eq!(ok(&world, &ed, "GET /api/projects/photos", Value::Null)["quota"], 5000);
    send(&world, Ok(&ed), &format!("PATCH {project}"), &[], &json!({ "quota": null }))
        .is_problem(403, "denied");

    // Members may leave, but no program of theirs does it with a token.
    let device = world.device("vic");
    let headers = [("Authorization", device.as_str())];
    world.send("DELETE", &format!("{members}/vic"), &headers, b"").is_problem(403, "denied");
    let vic = caller(&world, "vic");
    ok(&world, &vic, &format!("DELETE {members}?user=vic"), Value::Null);
    send(&world, Ok(&vic), &format!("GET {project}"), &[], &Value::Null).is_problem(404, "not-found");
    // Changing a role never makes a user a member.
    send(&world, Ok(&ed), &format!("PATCH {members}/vic"), &[], &viewer).is_problem(404, "not-found");
    let left = ok(&world, &ed, &format!("GET {members}"), Value::Null);
    assert_eq!((left["items"].as_array().map(Vec::len), &left["next_cursor"]), (Some(1), &Value::Null));

    let of = |by: &Caller, query: &str| ok(&world, by, &format!("GET /api/projects{query}"), Value::Null);
    let count = |list: &Value| list["items"].as_array().expect("there is a list").len();
    ok(&world, &ed, &format!("DELETE {project}"), Value::Null);
    assert_eq!((count(&of(&ed, "")), count(&of(&ed, "?deleted"))), (1, 1));
    let restored = ok(&world, &ed, &format!("POST {project}/restore"), Value::Null);
    assert_eq!((&restored["purged_at"], count(&of(&ed, ""))), (&Value::Null, 2));
    send(&world, Ok(&ann), "DELETE /api/projects/home", &[], &Value::Null).is_problem(403, "denied");
}
