//! Tests that every request that creates something can be retried with the same `Idempotency-Key`.

use super::{KEY, caller, ok, send, send_twice_concurrently, sessions, uploads};
use crate::support::{World, actor};
use larder_core::{DrivePath, NodeId};
use larder_drive::{Actor, RestorePoint};
use larder_services::{IdempotentRequest, MultiStepRequest, RequestIdentity};
use serde_json::{Value, json};

const RESTORE: &str = "/api/projects/home/versions/restore";

/// Endpoints that create something, but whose retries are tested elsewhere:
///
/// - A tus client finds its upload again in a different way, which the `tus` module tests.
/// - Creating recovery codes requires a code from an authenticator app, so it is tested in the
///   binary's `people/sessions.rs`.
/// - The `files` module tests restoring deleted and replaced files.
/// - The `schedules` module tests triggering a run.
/// - The last four are other URLs of endpoints that [`creations`] lists.
const TESTED_ELSEWHERE: [&str; 9] = [
    "/api/tus",
    "/api/auth/totp/confirm",
    "/api/projects/{project}/trash/{id}/restore",
    "/api/projects/{project}/versions/restore",
    "/api/schedules/{id}/runs",
    "/api/projects/{project}/files/download",
    "/api/projects/{project}/files/update",
    "/api/sync/schedule/create",
    "/api/sync/upload/start",
];

/// Endpoints that create nothing, or nothing that could be duplicated. Add a new endpoint here only
/// if that is true for it.
const NON_CREATING_ENDPOINTS: &[&str] = &[
    // Guests share one name, so a key could return another guest's upload.
    "/api/guest/{token}/tus",
    // A project that has been moved back is deleted, so a repeated request finds nothing.
    "/api/projects/{project}/move-back",
    "/api/projects/{project}/move-preview",
    // In rooms, clients choose the ids.
    "/api/rooms",
    "/api/rooms/{room_id}/join",
    "/api/rooms/{room_id}/file-transfer/offer",
    "/api/rooms/{room_id}/file-transfer/{transfer_id}/accept",
    "/api/rooms/{room_id}/file-transfer/{transfer_id}/reject",
    "/api/rooms/{room_id}/file-transfer/{transfer_id}/pause",
    "/api/rooms/{room_id}/file-transfer/{transfer_id}/resume",
    "/api/rooms/{room_id}/file-transfer/{transfer_id}/progress",
    // The responses of these endpoints are not stored. See `docs/design/users.md`.
    "/api/auth/login",
    "/api/auth/login/link",
    "/api/auth/login/passkey",
    "/api/auth/challenge",
    "/api/auth/passkey-options",
    // A second link replaces the first one.
    "/api/auth/links",
    "/api/auth/totp",
    "/api/auth/logout",
    "/api/projects/{project}/restore",
    "/api/projects/{project}/owner",
    "/api/jobs/{id}/cancel",
    "/api/projects/{project}/entries/lookup",
    // A retry merges to the same limits.
    "/api/devices/current/limit-sync",
    // A second archive of the same files is harmless.
    "/api/projects/{project}/archives",
    // A retry finds nothing left to restore.
    "/api/projects/{project}/trash/restore",
    // A retry finds nothing left to undo.
    "/api/projects/{project}/undo",
    // A retry with the same number replaces the chunk.
    "/api/uploads/{id}/chunks/{number}",
    "/api/sync/upload/{id}/chunk/{number}",
    // These set a state, so a retry changes nothing.
    "/api/sync/upload/{id}/resume",
    "/api/sync/bandwidth/limit",
    "/api/sync/selective/configure",
    "/api/sync/schedule/{id}/disable",
    // A repeated command finds its work already done.
    "/api/devices/{id}/commands",
    "/api/devices/current/runs",
    "/api/schedules/{id}/reports",
    "/api/server/problems/{code}/dismiss",
];

/// Returns one request for each endpoint that creates something, as a user, a path and a body.
fn creations(world: &World) -> [(&'static str, &'static str, Value); 14] {
    [
        ("ann", "/api/auth/passkeys", sessions::new_passkey(world)),
        (
            "ann",
            "/api/users",
            json!({ "name": "fay", "password": "long enough" }),
        ),
        (
            "ann",
            "/api/tokens",
            json!({ "name": "backup", "scopes": "read" }),
        ),
        ("ann", "/api/devices", json!({ "name": "laptop" })),
        ("ann", "/api/projects", json!({ "name": "films" })),
        (
            "ann",
            "/api/projects/{project}/members",
            json!({ "user": "fay", "role": "viewer" }),
        ),
        (
            "ann",
            "/api/projects/{project}/invites",
            json!({ "role": "viewer" }),
        ),
        (
            "ann",
            "/api/projects/{project}/shares",
            json!({ "path": "shared" }),
        ),
        (
            "ann",
            "/api/projects/{project}/split",
            json!({ "path": "shared" }),
        ),
        ("vic", "/api/invites/{token}/accept", Value::Null),
        (
            "ann",
            "/api/uploads",
            json!({ "file_name": "new", "total_size": 10 }),
        ),
        (
            "ann",
            "/api/schedules",
            json!({ "schedule_type": "daily", "time_of_day": "3:30", "task": "scrub" }),
        ),
        (
            "ann",
            "/api/projects/{project}/changes",
            json!({ "deltas": [{ "op": "mkdir", "path": "new" }] }),
        ),
        (
            "ann",
            "/api/projects/{project}/transfers",
            json!({ "file_path": "letter" }),
        ),
    ]
}

#[test]
fn every_creation_can_be_retried() {
    let world = World::new();
    let ann = caller(&world, "ann");
    ok(
        &world,
        &ann,
        "POST /api/projects",
        json!({ "name": "photos" }),
    );
    let files = json!({ "deltas": [
        { "op": "mkdir", "path": "shared" },
        { "op": "add", "path": "letter", "content": "ZGVhcg==" },
    ] });
    ok(
        &world,
        &ann,
        "POST /api/projects/photos/files/update",
        files,
    );
    let invite = ok(
        &world,
        &ann,
        "POST /api/projects/photos/invites",
        json!({ "role": "viewer" }),
    );
    let token = invite["token"].as_str().expect("there is a secret");
    for (number, (user, path, body)) in creations(&world).into_iter().enumerate() {
        let requester = caller(&world, user);
        let line = format!("POST {path}")
            .replace("{project}", "photos")
            .replace("{token}", token);
        let key = format!("request-{number}");
        let [first, again] = [(); 2].map(|()| {
            send(
                &world,
                Ok(&requester),
                &line,
                &[("Idempotency-Key", key.as_str())],
                &body,
            )
        });
        assert!(
            [200, 201].contains(&first.status),
            "{line}: {} {}",
            first.status,
            first.text()
        );
        assert_eq!(
            (first.status, first.text()),
            (again.status, again.text()),
            "{line}"
        );
    }
}

#[test]
fn each_post_that_creates_something_accepts_a_key() {
    let world = World::new();
    let document = ok(
        &world,
        &caller(&world, "ann"),
        "GET /api/openapi.json",
        Value::Null,
    );
    for (path, operations) in document["paths"]
        .as_object()
        .expect("the document has paths")
    {
        let Some(parameters) = operations["post"]["parameters"].as_array() else {
            continue;
        };
        let accepts_key = parameters
            .iter()
            .any(|parameter| parameter["name"] == "Idempotency-Key");
        assert_eq!(
            accepts_key,
            !NON_CREATING_ENDPOINTS.contains(&path.as_str()),
            "{path}"
        );
        let is_tested = TESTED_ELSEWHERE.contains(&path.as_str())
            || creations(&world)
                .iter()
                .any(|(_, listed, _)| listed == path);
        assert_eq!(is_tested, accepts_key, "{path} needs a retry test");
    }
}

/// Writes a file twice, and returns the request body that restores the first version.
fn replaced_file(world: &World) -> Value {
    for text in ["right", "wrong"] {
        world.put(NodeId::ROOT, "file", text.as_bytes());
        world.clock.advance(1_000_000_000);
    }
    json!({ "path": "file" })
}

#[test]
fn duplicate_restore_is_rejected_while_the_first_runs() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let body = replaced_file(&world);
    let [first, second] = send_twice_concurrently(&world, &ann, RESTORE, &body);
    second.assert_problem(409, "unavailable");
    assert!(second.header("retry-after").is_some());
    let again = send(&world, Ok(&ann), &format!("POST {RESTORE}"), &[KEY], &body);
    assert_eq!((first.status, &first.body), (200, &again.body));
    assert_eq!(uploads::read(&world, "file"), b"right");
}

#[test]
fn restore_runs_once_even_if_its_response_was_not_stored() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let body = replaced_file(&world);
    // Simulates a server that was killed after the restore but before it stored the response.
    let request = RequestIdentity {
        user: "ann",
        method: "POST",
        path: RESTORE,
        key: KEY.1,
    };
    let request = IdempotentRequest::new(request, body.to_string().as_bytes());
    let begun = world
        .services
        .idempotency()
        .begin_steps(&request)
        .expect("the request begins");
    let MultiStepRequest::InProgress(ids) = begun else {
        panic!("this is the first attempt")
    };
    let killed = Actor {
        op_id: Some(ids.id(0)),
        ..actor()
    };
    let path = DrivePath::parse("file").expect("the path is valid");
    world
        .drive
        .history()
        .restore(&killed, &path, RestorePoint::Latest, None)
        .expect("the file is restored");

    let again = send(&world, Ok(&ann), &format!("POST {RESTORE}"), &[KEY], &body);
    assert_eq!(
        (again.status, &again.json()["file"]["path"]),
        (200, &json!("file"))
    );
    assert_eq!(uploads::read(&world, "file"), b"right");
}

#[test]
fn misspelled_field_is_rejected() {
    let world = World::new();
    let ann = caller(&world, "ann");
    for (path, mut body) in [
        ("users", json!({ "name": "new" })),
        ("tokens", json!({ "name": "backup", "scopes": "read" })),
        ("projects/home/shares", json!({ "path": "" })),
        ("projects/home/invites", json!({})),
    ] {
        let line = format!("POST /api/{path}");
        ok(&world, &ann, &line, body.clone());
        body["pasword"] = json!("meant as a secret");
        let problem = send(&world, Ok(&ann), &line, &[], &body).assert_problem(400, "invalid");
        assert!(
            problem["detail"]
                .as_str()
                .is_some_and(|text| text.contains("pasword")),
            "{problem}"
        );
    }
}
