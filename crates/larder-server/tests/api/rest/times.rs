//! Tests that every response formats times as RFC 3339 in UTC, and never as numbers or other date
//! formats.

use super::{USER_PASSWORD, caller, ok, sessions};
use crate::support::{START_S, World};
use larder_core::NodeId;
use larder_services::{Caller, VerifiedIdentity};
use serde_json::{Value, json};

/// A number within this many seconds of the test's start time is treated as a timestamp.
const NEAR_S: f64 = 366.0 * 24.0 * 3600.0;

/// Returns the values in a response that are times in another format: a number of seconds,
/// milliseconds or nanoseconds, or a date that is not in UTC. `day` fields are skipped, because
/// they have no time.
fn misformatted_times(value: &Value) -> Vec<&Value> {
    let number = match value {
        Value::Array(all) => return all.iter().flat_map(misformatted_times).collect(),
        Value::Object(fields) => {
            let values = fields
                .iter()
                .filter(|(name, _)| *name != "day")
                .map(|(_, value)| value);
            return values.flat_map(misformatted_times).collect();
        }
        Value::String(text) if text.starts_with("2026-") || text.starts_with("2027-") => {
            let is_right = text.parse::<jiff::Timestamp>().is_ok() && text.ends_with('Z');
            return if is_right { Vec::new() } else { vec![value] };
        }
        Value::String(text) => text.parse::<f64>().ok(),
        _ => value.as_f64(),
    };
    let is_time = |number: f64| {
        let units = [1.0, 1e3, 1e9];
        units
            .iter()
            .any(|unit| (number / unit - START_S as f64).abs() < NEAR_S)
    };
    if number.is_some_and(is_time) {
        vec![value]
    } else {
        Vec::new()
    }
}

/// Endpoints that are not checked: the API description itself, a project's origin, which has no
/// times, and endpoints whose data only a running server has.
const UNCHECKED_ENDPOINTS: &[&str] = &[
    "/api/jobs/{id}",
    "/api/openapi.json",
    "/api/people",
    "/api/projects/{project}/origin",
    "/api/server",
    "/api/server/status",
    "/api/sync/bandwidth/limit",
    "/api/me/limits",
    "/api/devices/{id}/limits",
];

/// Sends a request that must succeed, and checks the times in its response.
#[track_caller]
fn ok_with_valid_times(world: &World, requester: &Caller, line: &str, body: Value) -> Value {
    let response = ok(world, requester, line, body);
    assert_eq!(
        misformatted_times(&response),
        Vec::<&Value>::new(),
        "{line}: {response}"
    );
    response
}

/// Creates one of each kind of object that has a time. Returns the substitutions for the path
/// placeholders.
fn create_fixtures(world: &World, ann: &Caller) -> [(&'static str, String); 9] {
    let post = |path: &str, body: Value| {
        ok_with_valid_times(world, ann, &format!("POST /api/{path}"), body)
    };
    let text = |response: &Value, field: &str| {
        response[field]
            .as_str()
            .expect("the value is a string")
            .to_owned()
    };
    let events = ok_with_valid_times(world, ann, "GET /api/projects/home/events", Value::Null);
    let files = json!({ "deltas": [
        { "op": "add", "path": "letter", "content": "" },
        { "op": "update", "path": "letter", "content": "ZGVhcg==" },
        { "op": "mkdir", "path": "folder" },
        { "op": "add", "path": "old", "content": "" },
        { "op": "delete", "path": "old" },
    ] });
    post("projects/home/files/update", files);
    post(
        "auth/login",
        json!({ "user": "ann", "password": USER_PASSWORD }),
    );
    post("auth/passkeys", sessions::new_passkey(world));
    let link = post("auth/links", Value::Null);
    let identity = VerifiedIdentity {
        issuer: "https://id.example".to_owned(),
        subject: "1".to_owned(),
        email: None,
        label: "Ann".to_owned(),
        client: None,
    };
    world
        .services
        .logins()
        .link_identity(ann, &identity)
        .expect("it is linked");
    post(
        "tokens",
        json!({ "name": "x", "scopes": "read", "expires": "2026-06-01T02:00:00+02:00" }),
    );
    let device = post("devices", json!({ "name": "laptop" }));
    let laptop = world
        .services
        .callers()
        .token_caller(&text(&device, "token"))
        .expect("the record is readable")
        .expect("the token is known");
    world.services.callers().record_use(&laptop);
    let device = text(&device, "id");
    let schedule = json!({ "device_id": device, "schedule_type": "daily", "time_of_day": "02:00" });
    post("sync/schedule/create", schedule);
    let letter = ok_with_valid_times(
        world,
        ann,
        "GET /api/projects/home/files/letter?meta",
        Value::Null,
    );
    let star = format!("PUT /api/projects/home/stars/{}", text(&letter, "id"));
    ok_with_valid_times(world, ann, &star, Value::Null);
    post(
        "projects/home/shares",
        json!({ "path": "letter", "expires": "2026-06-01T00:00:00Z" }),
    );
    let invite = post("projects/home/invites", json!({ "role": "viewer" }));
    let upload = post(
        "sync/upload/start",
        json!({ "file_name": "new", "total_size": 10 }),
    );
    let transfer = text(
        &post(
            "projects/home/files/download",
            json!({ "file_path": "letter" }),
        ),
        "download_id",
    );
    let progress = json!({ "action": "progress", "bytes_transferred": 4 });
    ok_with_valid_times(
        world,
        ann,
        &format!("PATCH /api/projects/home/transfers/{transfer}"),
        progress,
    );
    [
        ("links/{id}", format!("links/{}", text(&link, "id"))),
        (
            "upload/{id}",
            format!("upload/{}", text(&upload, "upload_id")),
        ),
        ("uploads/{id}", format!("uploads/{}", text(&upload, "id"))),
        ("devices/{id}", format!("devices/{device}")),
        ("transfers/{id}", format!("transfers/{transfer}")),
        ("list/{id}", format!("list/{device}")),
        ("{token}", text(&invite, "token")),
        (
            "home/events",
            format!("home/events?since={}", text(&events, "cursor")),
        ),
        ("/versions", "/versions?path=letter".to_owned()),
    ]
}

#[test]
fn all_responses_format_times_as_rfc_3339() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let substitutions = create_fixtures(&world, &ann);
    let guest = super::guests::guest(
        &world,
        json!({ "path": "", "expires": "2026-02-01T00:00:00Z" }),
    );
    world.put(
        NodeId::ROOT,
        "photo.jpg",
        &larder_testkit::photos::jpeg("2019:07:11 12:00:00", "+02:00"),
    );
    let document = ok(&world, &ann, "GET /api/openapi.json", Value::Null);
    for (path, operations) in document["paths"]
        .as_object()
        .expect("the document has paths")
    {
        let response = &operations["get"]["responses"]["200"]["content"]["application/json"];
        // The tests of `larder-rooms` check the times of rooms.
        if !response.is_object()
            || path.starts_with("/api/rooms/")
            || UNCHECKED_ENDPOINTS.contains(&path.as_str())
        {
            continue;
        }
        let line = path
            .replace("{project}", "home")
            .replace("{name}", "ann")
            .replace("{path}", "letter");
        let line = substitutions
            .iter()
            .fold(line, |line, (part, value)| line.replace(part, value));
        let query = if line.ends_with("/search") {
            "?q=letter"
        } else {
            ""
        };
        let requester = if line.starts_with("/api/guest/") {
            &guest
        } else {
            &ann
        };
        let response = ok_with_valid_times(
            &world,
            requester,
            &format!("GET {line}{query}"),
            Value::Null,
        );
        assert_ne!(response["items"], json!([]), "{line} shows no entry");
    }
}

#[test]
fn detects_times_in_other_formats() {
    let seconds = START_S + 5;
    for wrong in [
        json!(seconds),
        json!([{ "created_at": (seconds * 1_000_000_000).to_string() }]),
        json!({ "created_at": seconds * 1000 }),
        json!("2026-01-01T02:00:00+01:00"),
        json!("2026-01-01"),
    ] {
        assert_eq!(misformatted_times(&wrong).len(), 1, "{wrong}");
    }
    assert!(misformatted_times(&json!(["2026-01-01T00:00:00.5Z", 4, "0123", null])).is_empty());
}
