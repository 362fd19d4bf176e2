//! Tests the REST API: authorization, retried requests, cursors and concurrent changes.

mod access;
mod changes;
mod devices;
mod events;
mod files;
mod followers;
mod fuzz;
mod guests;
mod history;
mod idempotency;
mod invites;
mod locks;
mod photos;
mod readers;
mod schedules;
mod search;
mod sessions;
mod slow_reader;
mod sync;
mod times;
mod transfers;
mod tus;
mod uploads;
mod wire_types;

use crate::support::{TestResponse, World};
use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use larder_api_common::AuthError;
use larder_core::{DAY_NS, ErrorKind};
use larder_services::Caller;
use larder_store::catalog::{RecordRange, RecordScan, RecordTable};
use larder_testkit::faulty::StoreCall;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::mpsc;

/// The password of the users of [`World`].
const USER_PASSWORD: &str = "secret";
const KEY: (&str, &str) = ("Idempotency-Key", "8b1c8c4e-0b0f-4f3a-9c59-d1f3b7c9a001");

/// Logs in with the password.
fn caller(world: &World, user: &str) -> Caller {
    world
        .services
        .accounts()
        .verify(user, USER_PASSWORD)
        .expect("the record is readable")
        .expect("the password is right")
}

/// Sends a request as `caller`, with a JSON body unless `body` is `null`.
fn send(
    world: &World,
    caller: Result<&Caller, AuthError>,
    line: &str,
    headers: &[(&str, &str)],
    body: &Value,
) -> TestResponse {
    let text = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    let headers = [&[("Content-Type", "application/json")][..], headers].concat();
    send_bytes(world, caller, line, &headers, text)
}

/// Sends a request as `caller`, with a body of any media type.
fn send_bytes(
    world: &World,
    caller: Result<&Caller, AuthError>,
    line: &str,
    headers: &[(&str, &str)],
    body: impl Into<Bytes>,
) -> TestResponse {
    let (method, path) = line
        .split_once(' ')
        .expect("the line has a method and a path");
    let mut request = Request::builder().method(method).uri(path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let body: Bytes = body.into();
    let request = request.body(Full::new(body)).expect("the request is valid");
    world.response(
        world
            .runtime
            .block_on(world.api.handle(request, caller.cloned())),
    )
}

/// Sends a request that must succeed.
#[track_caller]
fn ok(world: &World, requester: &Caller, line: &str, body: Value) -> Value {
    let response = send(world, Ok(requester), line, &[], &body);
    assert!(
        (200..300).contains(&response.status),
        "{line}: {} {}",
        response.status,
        response.text()
    );
    if response.body.is_empty() {
        Value::Null
    } else {
        response.json()
    }
}

/// Sends a POST with an `Idempotency-Key`, and sends the same request again just before the first
/// request's next commit.
fn send_twice_concurrently(
    world: &World,
    requester: &Caller,
    path: &str,
    body: &Value,
) -> [TestResponse; 2] {
    let (sender, responses) = mpsc::channel();
    let api = world.api.clone();
    let runtime = world.runtime.handle().clone();
    let request = Request::post(path)
        .header("Content-Type", "application/json")
        .header(KEY.0, KEY.1)
        .body(Full::<Bytes>::from(body.to_string()))
        .expect("the request is valid");
    let caller = requester.clone();
    world.faults.before_next_commit(Box::new(move || {
        let response = runtime.block_on(api.handle(request, Ok(caller)));
        sender.send(response).expect("the test waits");
    }));
    let first = send(world, Ok(requester), &format!("POST {path}"), &[KEY], body);
    [
        first,
        world.response(responses.recv().expect("the server responds")),
    ]
}

#[test]
fn retried_creation_gets_the_first_response() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let new = json!({ "name": "backup", "scopes": "read" });
    let create = |key, body: &Value| send(&world, Ok(&ann), "POST /api/tokens", &[key], body);

    // The first response is lost.
    world
        .faults
        .fail(StoreCall::CommitResponse, 0, 1, ErrorKind::Unavailable);
    create(KEY, &new).assert_problem(503, "unavailable");
    let first = create(KEY, &new);
    let again = create(KEY, &new);
    assert_eq!(
        (first.status, again.status, &first.body),
        (201, 201, &again.body)
    );
    let token = first.json()["token"]
        .as_str()
        .expect("there is a token")
        .to_owned();
    assert!(
        world
            .services
            .callers()
            .token_caller(&token)
            .expect("the record is readable")
            .is_some(),
        "the token works"
    );
    assert_eq!(
        world
            .services
            .tokens()
            .count("ann")
            .expect("the record is readable"),
        1
    );

    create(KEY, &json!({ "name": "other", "scopes": "read" })).assert_problem(422, "invalid");
    assert_eq!(create(("Idempotency-Key", "another"), &new).status, 201);
    create(("Idempotency-Key", ""), &new).assert_problem(400, "invalid");
    let vic = caller(&world, "vic");
    let other = send(&world, Ok(&vic), "POST /api/tokens", &[KEY], &new);
    assert_ne!(
        other.json()["token"],
        first.json()["token"],
        "keys belong to their user"
    );

    // The response is stored, but it cannot be decrypted without the idempotency key, which is not
    // stored.
    let scan = RecordScan {
        table: RecordTable::SavedResponses,
        index: None,
        range: RecordRange::All,
    };
    let stored = world
        .drive
        .catalog()
        .versioned_records_page(&scan, None, 10)
        .expect("the records are readable");
    assert_eq!(stored.len(), 3);
    let has = |part: &str| {
        stored
            .iter()
            .any(|(_, one)| String::from_utf8_lossy(&one.value).contains(part))
    };
    assert!(!has(&token) && !has(KEY.1));

    world.clock.advance(DAY_NS);
    assert_ne!(
        create(KEY, &new).json()["token"],
        token,
        "responses are remembered for a day"
    );
}

#[test]
fn retry_waits_until_the_first_request_is_durable() {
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
        assert!(
            (200..300).contains(&first.status),
            "{line}: {}",
            first.text()
        );
        // The first request's commit is visible, but could still be lost in a power failure.
        world
            .faults
            .fail(StoreCall::Sync, 0, 1, ErrorKind::Unavailable);
        request().assert_problem(503, "unavailable");
        assert_eq!(request().status, first.status, "{line}");
    }
}

#[test]
fn concurrent_retries_create_only_once() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let new = json!({ "name": "new", "password": "long enough" });
    // The second request completes between the first request's check and its commit.
    let [first, second] = send_twice_concurrently(&world, &ann, "/api/users", &new);
    assert_eq!(
        (first.status, second.status, &first.body),
        (201, 201, &second.body)
    );
    send(&world, Ok(&ann), "POST /api/users", &[], &new).assert_problem(409, "exists");
}

#[test]
fn app_password_reports_its_project_by_id() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let project = ok(
        &world,
        &ann,
        "POST /api/projects",
        json!({ "name": "photos" }),
    );
    let new = json!({ "name": "frame", "scopes": "read", "project": "photos" });
    let created = ok(&world, &ann, "POST /api/tokens", new);
    let listed = ok(&world, &ann, "GET /api/tokens", Value::Null);
    assert_eq!(
        [&created["project"], &listed["items"][0]["project"]],
        [&project["id"]; 2]
    );
}

#[test]
fn cursors_are_valid_only_for_their_query() {
    let world = World::new();
    let [ann, vic] = ["ann", "vic"].map(|user| caller(&world, user));
    for requester in [&ann, &ann, &ann, &vic] {
        ok(
            &world,
            requester,
            "POST /api/tokens",
            json!({ "name": "x", "scopes": "read" }),
        );
    }
    let list = |requester: &Caller, query: &str| {
        ok(
            &world,
            requester,
            &format!("GET /api/tokens?{query}"),
            Value::Null,
        )
    };
    let ids = |page: &Value| -> Vec<String> {
        let items = page["items"].as_array().expect("there is a list").iter();
        items
            .map(|item| item["id"].as_str().expect("there is an id").to_owned())
            .collect()
    };
    let mut seen = BTreeSet::new();
    let mut page = list(&ann, "limit=2");
    let second = page["next_cursor"]
        .as_str()
        .expect("there is a cursor")
        .to_owned();
    loop {
        let ids = ids(&page);
        assert!(
            ids.len() <= 2 && ids.iter().all(|id| seen.insert(id.clone())),
            "{page}"
        );
        let Some(next) = page["next_cursor"].as_str() else {
            break;
        };
        page = list(&ann, &format!("limit=2&cursor={next}"));
    }
    assert_eq!(seen.len(), 4);
    assert_eq!(
        ids(&list(&ann, "cursor=")).len(),
        4,
        "an empty cursor is ignored"
    );
    // A cursor can be reused any number of times, and with a different limit.
    assert_eq!(ids(&list(&ann, &format!("cursor={second}"))).len(), 2);

    let first = if second.starts_with('A') { 'B' } else { 'A' };
    let damaged = format!("{first}{}", &second[1..]);
    for (requester, path) in [
        (&ann, format!("/api/tokens?user=ann&cursor={second}")),
        (&ann, format!("/api/users?cursor={second}")),
        (&vic, format!("/api/tokens?cursor={second}")),
        (&ann, format!("/api/tokens?cursor={damaged}")),
    ] {
        let rejected = send(
            &world,
            Ok(requester),
            &format!("GET {path}"),
            &[],
            &Value::Null,
        );
        rejected.assert_problem(400, "invalid");
    }
}

#[test]
fn update_is_conditional_on_the_version() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let change = |user: &str, body: Value| {
        send(
            &world,
            Ok(&ann),
            &format!("PATCH /api/users/{user}"),
            &[],
            &body,
        )
    };
    let version = ok(&world, &ann, "GET /api/users/vic", Value::Null)["version"].clone();
    let update = json!({ "email": "vic@example.org", "quota": 1000, "if_version": version });
    let changed = change("vic", update.clone()).json();
    assert_eq!(
        (&changed["email"], &changed["quota"]),
        (&json!("vic@example.org"), &json!(1000))
    );
    change("vic", update).assert_problem(412, "conflict");
    let changed = change("vic", json!({ "email": null, "disabled": true })).json();
    assert_eq!(
        (&changed["email"], &changed["quota"]),
        (&Value::Null, &json!(1000)),
        "null clears a field"
    );
    assert_eq!(changed["state"], "disabled");

    change("ann", json!({ "server_role": "user" })).assert_problem(409, "denied");
    send(&world, Ok(&ann), "DELETE /api/users/ann", &[], &Value::Null)
        .assert_problem(409, "denied");
    change("vic", json!({ "role": "owner" })).assert_problem(400, "invalid");
    change("nobody", json!({})).assert_problem(404, "not-found");
    assert_eq!(
        ok(&world, &ann, "DELETE /api/users/vic", Value::Null)["state"],
        "leaving"
    );
    send(&world, Ok(&ann), "GET /api/users/vic", &[], &Value::Null)
        .assert_problem(404, "not-found");
}

#[test]
fn projects_and_members_are_managed_by_their_owners() {
    let world = World::new();
    let [ann, ed] = ["ann", "ed"].map(|user| caller(&world, user));
    let created = ok(
        &world,
        &ed,
        "POST /api/projects",
        json!({ "name": "photos" }),
    );
    let project = format!(
        "/api/projects/{}",
        created["id"].as_str().expect("there is an id")
    );
    assert_eq!(
        (&created["role"], &created["payer"], &created["members"]),
        (&json!("owner"), &json!("ed"), &json!(1))
    );
    let rejected = json!({ "name": "large", "quota": 1 });
    send(&world, Ok(&ed), "POST /api/projects", &[], &rejected).assert_problem(403, "denied");

    let vic = json!({ "user": "vic", "role": "viewer" });
    let members = format!("{project}/members");
    assert_eq!(
        ok(&world, &ed, &format!("POST {members}"), vic.clone())["user"],
        "vic"
    );
    send(&world, Ok(&ed), &format!("POST {members}"), &[], &vic).assert_problem(409, "exists");
    let eve = json!({ "user": "eve", "role": "viewer" });
    send(&world, Ok(&ed), &format!("POST {members}"), &[], &eve).assert_problem(404, "not-found");
    let editor = json!({ "user": "vic", "role": "editor" });
    assert_eq!(
        ok(&world, &ed, &format!("PATCH {members}"), editor)["role"],
        "editor"
    );
    let viewer = json!({ "role": "viewer" });
    assert_eq!(
        ok(&world, &ed, &format!("PATCH {members}/vic"), viewer.clone())["role"],
        "viewer"
    );
    send(
        &world,
        Ok(&ed),
        &format!("PATCH {members}/ed"),
        &[],
        &viewer,
    )
    .assert_problem(409, "denied");
    send(
        &world,
        Ok(&ed),
        &format!("DELETE {members}/ed"),
        &[],
        &Value::Null,
    )
    .assert_problem(409, "denied");
    // An admin sets the quota by project id, and the owner finds the project by name.
    assert_eq!(
        ok(
            &world,
            &ann,
            &format!("PATCH {project}"),
            json!({ "quota": 5000 })
        )["quota"],
        5000
    );
    assert_eq!(
        ok(&world, &ed, "GET /api/projects/photos", Value::Null)["quota"],
        5000
    );
    send(
        &world,
        Ok(&ed),
        &format!("PATCH {project}"),
        &[],
        &json!({ "quota": null }),
    )
    .assert_problem(403, "denied");

    // Members may leave, but not through an application that uses a token.
    let device = world.device("vic");
    let headers = [("Authorization", device.as_str())];
    world
        .send("DELETE", &format!("{members}/vic"), &headers, b"")
        .assert_problem(403, "denied");
    let vic = caller(&world, "vic");
    ok(
        &world,
        &vic,
        &format!("DELETE {members}?user=vic"),
        Value::Null,
    );
    send(
        &world,
        Ok(&vic),
        &format!("GET {project}"),
        &[],
        &Value::Null,
    )
    .assert_problem(404, "not-found");
    // Changing a role never makes a user a member.
    send(
        &world,
        Ok(&ed),
        &format!("PATCH {members}/vic"),
        &[],
        &viewer,
    )
    .assert_problem(404, "not-found");
    let remaining = ok(&world, &ed, &format!("GET {members}"), Value::Null);
    assert_eq!(
        (
            remaining["items"].as_array().map(Vec::len),
            &remaining["next_cursor"]
        ),
        (Some(1), &Value::Null)
    );

    let list_projects = |requester: &Caller, query: &str| {
        ok(
            &world,
            requester,
            &format!("GET /api/projects{query}"),
            Value::Null,
        )
    };
    let count = |list: &Value| list["items"].as_array().expect("there is a list").len();
    ok(&world, &ed, &format!("DELETE {project}"), Value::Null);
    assert_eq!(
        (
            count(&list_projects(&ed, "")),
            count(&list_projects(&ed, "?deleted"))
        ),
        (2, 1)
    );
    let restored = ok(&world, &ed, &format!("POST {project}/restore"), Value::Null);
    assert_eq!(
        (&restored["purged_at"], count(&list_projects(&ed, ""))),
        (&Value::Null, 3)
    );
    send(
        &world,
        Ok(&ann),
        "DELETE /api/projects/home",
        &[],
        &Value::Null,
    )
    .assert_problem(403, "denied");
}
