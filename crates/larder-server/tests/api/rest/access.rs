//! Checks the response of every REST endpoint to every kind of caller against a table, and checks
//! that the table covers all endpoints.

use super::{USER_PASSWORD, ok, send};
use crate::callers::People;
use crate::support::{TestResponse, World};
use larder_api_common::AuthError;
use larder_core::{HOUR_NS, Role};
use larder_services::{Caller, NewInvite, NewToken, Scopes, TokenKind};
use serde_json::{Value, json};

/// The expected result for each caller: 0 if the request is allowed, otherwise the status. The
/// callers are, in this order:
///
/// - a caller without valid credentials
/// - the owner's app passwords with the scopes `read` and `write`
/// - a viewer, an editor, the owner, an admin who is not a member, and the owner of another project
/// - the admin's app password with the scope `admin`, and the admin's device
/// - browsers in which the admin logged in an hour ago and just now
///
/// The owner's expired and revoked tokens count as no credentials.
type Row = [u16; 12];

const OPEN: Row = [0; 12];
const READ: Row = [401, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
const CHANGE: Row = [401, 403, 403, 0, 0, 0, 0, 0, 0, 0, 0, 0];
/// The scope `write` allows uploads. The same callers may change or remove their own token.
const UPLOAD: Row = [401, 403, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
const CHANGE_ITSELF: Row = UPLOAD;
/// Applications may not manage the user's account, and old sessions may not grant or revoke access.
const OWN_ACCOUNT: Row = [401, 403, 403, 0, 0, 0, 0, 0, 403, 403, 0, 0];
const RECENT_LOGIN: Row = [401, 403, 403, 0, 0, 0, 0, 0, 403, 403, 403, 0];
const NEEDS_PASSWORD: Row = [401, 403, 403, 0, 0, 0, 0, 0, 403, 403, 403, 403];
const ADMIN: Row = [401, 403, 403, 403, 403, 403, 0, 403, 0, 403, 0, 0];
const RECENT_ADMIN: Row = [401, 403, 403, 403, 403, 403, 0, 403, 403, 403, 403, 0];
const DESCRIBE: Row = [401, 0, 0, 0, 0, 0, 0, 404, 0, 0, 0, 0];
const RENAME: Row = [401, 403, 403, 0, 0, 0, 0, 404, 0, 403, 0, 0];
const MANAGE: Row = [401, 403, 403, 403, 403, 0, 0, 404, 0, 403, 0, 0];
/// An admin may manage every project, but only members can reach its files.
const MOVE_BACK: Row = [401, 403, 403, 403, 403, 0, 404, 404, 404, 403, 404, 404];
const RECENT_OWNER: Row = [401, 403, 403, 403, 403, 0, 0, 404, 403, 403, 403, 0];
const SHARE: Row = [401, 403, 403, 403, 0, 0, 404, 404, 404, 404, 404, 404];
const READ_FILES: Row = [401, 0, 0, 0, 0, 0, 404, 404, 404, 404, 404, 404];
const STAR: Row = [401, 403, 0, 0, 0, 0, 404, 404, 404, 404, 404, 404];
const WRITE_FILES: Row = [401, 403, 0, 403, 0, 0, 404, 404, 404, 404, 404, 404];
/// Only the guests of a share link, who are tested in `guests`.
const GUEST: Row = [401, 403, 403, 403, 403, 403, 403, 403, 403, 403, 403, 403];

/// The endpoints. The last row makes the members leave the project.
const EXPECTED: &[(&str, Row)] = &[
    ("GET /api/openapi.json", OPEN),
    ("GET /api/docs", OPEN),
    ("GET /api/server", OPEN),
    ("GET /api/server/status", ADMIN),
    ("POST /api/server/problems/{code}/dismiss", ADMIN),
    ("GET /api/me", READ),
    ("PATCH /api/me", OWN_ACCOUNT),
    ("POST /api/auth/login", NEEDS_PASSWORD),
    ("POST /api/auth/logout", OWN_ACCOUNT),
    ("GET /api/auth/sessions", OWN_ACCOUNT),
    ("DELETE /api/auth/sessions", OWN_ACCOUNT),
    ("DELETE /api/auth/sessions/{id}", OWN_ACCOUNT),
    ("GET /api/auth/provider", OPEN),
    ("GET /api/auth/identities", OWN_ACCOUNT),
    ("DELETE /api/auth/identities/{id}", NEEDS_PASSWORD),
    ("POST /api/auth/totp", NEEDS_PASSWORD),
    ("POST /api/auth/totp/confirm", OWN_ACCOUNT),
    ("DELETE /api/auth/totp", NEEDS_PASSWORD),
    ("POST /api/auth/links", RECENT_LOGIN),
    ("GET /api/auth/links/{id}", OWN_ACCOUNT),
    ("POST /api/auth/login/link", OPEN),
    ("POST /api/auth/challenge", OPEN),
    ("POST /api/auth/login/passkey", OPEN),
    ("POST /api/auth/passkey-options", RECENT_LOGIN),
    ("GET /api/auth/passkeys", OWN_ACCOUNT),
    ("POST /api/auth/passkeys", RECENT_LOGIN),
    ("PATCH /api/auth/passkeys/{id}", OWN_ACCOUNT),
    ("DELETE /api/auth/passkeys/{id}", RECENT_LOGIN),
    ("PUT /api/auth/passkey-requirement", NEEDS_PASSWORD),
    ("GET /api/me/settings", OWN_ACCOUNT),
    ("PATCH /api/me/settings", OWN_ACCOUNT),
    ("GET /api/users", ADMIN),
    // The viewer and the editor own their private projects.
    ("GET /api/people?q=o", CHANGE),
    ("POST /api/users", RECENT_ADMIN),
    ("GET /api/users/{name}", ADMIN),
    ("PATCH /api/users/{name}", RECENT_ADMIN),
    ("DELETE /api/users/{name}", RECENT_ADMIN),
    ("GET /api/tokens", READ),
    ("POST /api/tokens", RECENT_LOGIN),
    ("PATCH /api/tokens/{id}", CHANGE_ITSELF),
    ("DELETE /api/tokens/{id}", CHANGE_ITSELF),
    ("PUT /api/me/password", NEEDS_PASSWORD),
    ("GET /api/audit", ADMIN),
    ("GET /api/audit?project={project}", MANAGE),
    ("GET /api/projects", READ),
    ("POST /api/projects", CHANGE),
    ("GET /api/projects/{project}", DESCRIBE),
    ("PATCH /api/projects/{project}", RENAME),
    ("DELETE /api/projects/{project}", MANAGE),
    ("POST /api/projects/{project}/restore", MANAGE),
    ("POST /api/projects/{project}/split", MANAGE),
    ("GET /api/projects/{project}/origin", MOVE_BACK),
    ("POST /api/projects/{project}/move-back", MOVE_BACK),
    ("POST /api/projects/{project}/move-preview", WRITE_FILES),
    ("POST /api/projects/{project}/owner", MANAGE),
    ("GET /api/projects/{project}/members", DESCRIBE),
    ("POST /api/projects/{project}/members", MANAGE),
    ("PATCH /api/projects/{project}/members", MANAGE),
    (
        "DELETE /api/projects/{project}/members?user=stranger",
        MANAGE,
    ),
    ("PATCH /api/projects/{project}/members/{user}", MANAGE),
    ("DELETE /api/projects/{project}/members/{user}", MANAGE),
    ("GET /api/projects/{project}/files/{path}", READ_FILES),
    ("POST /api/projects/{project}/entries/lookup", READ_FILES),
    ("POST /api/projects/{project}/changes", WRITE_FILES),
    ("POST /api/projects/{project}/files/update", WRITE_FILES),
    ("POST /api/projects/{project}/transfers", READ_FILES),
    ("POST /api/projects/{project}/files/download", READ_FILES),
    ("GET /api/projects/{project}/transfers", READ_FILES),
    ("GET /api/projects/{project}/transfers/{id}", READ_FILES),
    ("PATCH /api/projects/{project}/transfers/{id}", READ_FILES),
    (
        "GET /api/projects/{project}/transfers/{id}/events",
        READ_FILES,
    ),
    ("GET /api/projects/{project}/entries", READ_FILES),
    ("POST /api/projects/{project}/archives", READ_FILES),
    ("GET /api/projects/{project}/archives/{id}", READ_FILES),
    ("GET /api/projects/{project}/files-paginated", READ_FILES),
    ("GET /api/projects/{project}/search", READ_FILES),
    ("GET /api/search?q=a", READ),
    ("GET /api/recent", READ),
    ("GET /api/photos", READ),
    ("GET /api/stars", READ),
    ("PUT /api/projects/{project}/stars/{id}", STAR),
    ("DELETE /api/projects/{project}/stars/{id}", STAR),
    ("PUT /api/projects/{project}/locks/{path}", WRITE_FILES),
    ("DELETE /api/projects/{project}/locks/{path}", WRITE_FILES),
    (
        "DELETE /api/projects/{project}/locks",
        [401, 403, 403, 403, 403, 0, 404, 404, 404, 403, 404, 404],
    ),
    ("GET /api/projects/{project}/trash", READ_FILES),
    ("POST /api/projects/{project}/trash/restore", WRITE_FILES),
    ("POST /api/projects/{project}/undo", WRITE_FILES),
    ("DELETE /api/projects/{project}/undo", WRITE_FILES),
    (
        "POST /api/projects/{project}/trash/{id}/restore",
        WRITE_FILES,
    ),
    ("DELETE /api/projects/{project}/trash/{id}", MANAGE),
    ("GET /api/projects/{project}/versions", READ_FILES),
    ("DELETE /api/projects/{project}/versions", MANAGE),
    ("DELETE /api/projects/{project}/versions/all", MANAGE),
    ("POST /api/projects/{project}/versions/restore", WRITE_FILES),
    ("GET /api/projects/{project}/moments", READ_FILES),
    ("GET /api/jobs/{id}", UPLOAD),
    ("POST /api/jobs/{id}/cancel", UPLOAD),
    ("DELETE /api/jobs/{id}", UPLOAD),
    ("GET /api/projects/{project}/events", READ_FILES),
    ("GET /api/projects/{project}/project_events", READ_FILES),
    ("GET /api/projects/{project}/ws", READ_FILES),
    ("GET /api/events", READ),
    ("GET /api/projects/{project}/invites", DESCRIBE),
    ("POST /api/projects/{project}/invites", RECENT_OWNER),
    ("DELETE /api/projects/{project}/invites/{id}", MANAGE),
    ("GET /api/projects/{project}/readers", READ_FILES),
    ("GET /api/projects/{project}/shares", READ_FILES),
    ("POST /api/projects/{project}/shares", SHARE),
    (
        "GET /api/shares",
        [401, 403, 403, 0, 0, 0, 0, 0, 0, 403, 0, 0],
    ),
    ("PATCH /api/projects/{project}/shares/{id}", SHARE),
    ("DELETE /api/projects/{project}/shares/{id}", SHARE),
    ("GET /api/guest/{token}", GUEST),
    ("GET /api/guest/{token}/entries", GUEST),
    ("POST /api/guest/{token}/tus", GUEST),
    ("HEAD /api/guest/{token}/tus/{id}", GUEST),
    ("PATCH /api/guest/{token}/tus/{id}", GUEST),
    ("GET /api/invites/{token}", OPEN),
    (
        "POST /api/invites/{token}/accept",
        [0, 403, 403, 0, 0, 0, 0, 0, 0, 0, 0, 0],
    ),
    ("POST /api/rooms", READ),
    ("POST /api/rooms/{room_id}/join", OPEN),
    ("GET /api/devices", READ),
    ("POST /api/devices", RECENT_LOGIN),
    ("GET /api/devices/{id}", READ),
    ("DELETE /api/devices/{id}", CHANGE_ITSELF),
    ("POST /api/devices/{id}/commands", CHANGE),
    ("PUT /api/devices/current/report", CHANGE),
    ("POST /api/devices/current/runs", CHANGE),
    ("GET /api/devices/{id}/rules", READ),
    ("PATCH /api/devices/{id}/rules", CHANGE),
    ("GET /api/devices/{id}/folders", READ),
    ("GET /api/devices/{id}/limits", READ),
    ("PUT /api/devices/{id}/limits", CHANGE),
    ("POST /api/devices/current/limit-sync", CHANGE),
    ("GET /api/me/limits", READ),
    ("PUT /api/me/limits", CHANGE),
    ("GET /api/uploads", UPLOAD),
    ("POST /api/uploads", UPLOAD),
    ("GET /api/uploads/{id}", UPLOAD),
    ("PATCH /api/uploads/{id}", UPLOAD),
    ("DELETE /api/uploads/{id}", UPLOAD),
    ("POST /api/uploads/{id}/chunks/{number}", UPLOAD),
    ("OPTIONS /api/tus", OPEN),
    ("POST /api/tus", UPLOAD),
    ("HEAD /api/tus/{id}", UPLOAD),
    ("PATCH /api/tus/{id}", UPLOAD),
    ("DELETE /api/tus/{id}", UPLOAD),
    ("GET /api/schedules", READ),
    ("POST /api/schedules", CHANGE),
    ("PATCH /api/schedules/{id}", CHANGE),
    ("DELETE /api/schedules/{id}", CHANGE),
    ("POST /api/schedules/{id}/runs", CHANGE),
    ("POST /api/schedules/{id}/reports", CHANGE),
    ("POST /api/sync/upload/start", UPLOAD),
    ("POST /api/sync/upload/{id}/chunk/{number}", UPLOAD),
    ("GET /api/sync/upload/{id}/progress", UPLOAD),
    ("POST /api/sync/upload/{id}/resume", UPLOAD),
    ("DELETE /api/sync/upload/{id}", UPLOAD),
    ("GET /api/sync/bandwidth/limit", READ),
    ("POST /api/sync/bandwidth/limit", CHANGE),
    ("GET /api/sync/selective/list/{id}", READ),
    ("POST /api/sync/selective/configure", CHANGE),
    ("POST /api/sync/schedule/create", CHANGE),
    ("GET /api/sync/schedule/list", READ),
    ("POST /api/sync/schedule/{id}/disable", CHANGE),
    (
        "DELETE /api/projects/{project}/members/{caller}",
        [401, 403, 403, 0, 0, 0, 0, 404, 403, 403, 0, 0],
    ),
];

/// Like `Row`, for the endpoints below `/api/rooms/{room_id}`. The callers are the room's creator,
/// the sender and the receiver of a transfer, another participant, a guest of another room, an
/// admin who has not joined, the sender's read-only token, and a stranger.
type RoomRow = [u16; 8];

const IN_ROOM: RoomRow = [0, 0, 0, 0, 404, 404, 404, 404];
const BOTH_ENDS: RoomRow = [404, 0, 0, 404, 404, 404, 404, 404];
const SENDER: RoomRow = [404, 0, 403, 404, 404, 404, 404, 404];
const RECEIVER: RoomRow = [404, 403, 0, 404, 404, 404, 404, 404];

const EXPECTED_IN_ROOMS: &[(&str, RoomRow)] = &[
    ("GET ", IN_ROOM),
    ("DELETE ", [0, 403, 403, 403, 404, 404, 404, 404]),
    ("GET /ws", IN_ROOM),
    ("GET /file-transfers", IN_ROOM),
    ("POST /file-transfer/offer", IN_ROOM),
    ("POST /file-transfer/{transfer_id}/accept", RECEIVER),
    ("POST /file-transfer/{transfer_id}/reject", RECEIVER),
    ("POST /file-transfer/{transfer_id}/pause", BOTH_ENDS),
    ("POST /file-transfer/{transfer_id}/resume", BOTH_ENDS),
    ("GET /file-transfer/{transfer_id}/progress", BOTH_ENDS),
    ("POST /file-transfer/{transfer_id}/progress", RECEIVER),
    ("DELETE /file-transfer/{transfer_id}", BOTH_ENDS),
    ("GET /file-transfer/{transfer_id}/files", BOTH_ENDS),
    ("GET /file-transfer/{transfer_id}/content", RECEIVER),
    ("PUT /file-transfer/{transfer_id}/chunks/{first}", SENDER),
];

/// Returns the status if access was denied, or 0 if the request is allowed.
fn rejection(response: &TestResponse) -> u16 {
    let is_hidden =
        response.status == 404 && response.json()["detail"] == "the project does not exist";
    if is_hidden || matches!(response.status, 401 | 403) {
        response.status
    } else {
        0
    }
}

/// Returns callers for an admin's app password and device, neither of which sends the password. See
/// [`Row`].
fn admin_tokens(world: &World, admin: &Caller) -> [Caller; 2] {
    let token = |new: NewToken| {
        let created = world
            .services
            .tokens()
            .create(admin, new)
            .and_then(|created| created.commit());
        let (_, secret) = created.expect("the token is created");
        world
            .services
            .callers()
            .token_caller(&secret)
            .expect("the record is readable")
            .expect("the token is known")
    };
    let app = NewToken {
        kind: TokenKind::App,
        scopes: Scopes::Admin,
        ..NewToken::device("backup")
    };
    [app, NewToken::device("laptop")].map(token)
}

/// Starts a session for an admin and advances the clock until the session is `age_ns` old.
fn aged_session(world: &World, admin: &Caller, age_ns: i64) -> Caller {
    let (_, secret) = world
        .services
        .logins()
        .begin_session(admin)
        .expect("the session begins");
    let session = world
        .services
        .logins()
        .session_caller(&secret)
        .expect("the record is readable");
    world.clock.advance(age_ns);
    session.expect("the session is valid")
}

#[test]
fn every_endpoint_matches_the_access_table() {
    let world = World::new();
    let People {
        project,
        viewer,
        editor,
        owner,
        admin,
        other_owner,
        tokens,
    } = People::new(&world);
    let [reader, writer, expired, removed] = tokens
        .each_ref()
        .map(|caller| caller.as_ref().map_err(|rejection| *rejection));
    let new = NewInvite {
        role: Some(Role::Viewer),
        expires: None,
        uses: Some(1),
    };
    let created = world
        .services
        .invites()
        .create(&owner, &project, &new)
        .and_then(|created| created.commit());
    let (_, invite) = created.expect("the invitation is created");
    let anonymous = Err(AuthError::Unknown);
    let admins = admin_tokens(&world, &admin);
    let users = [&viewer, &editor, &owner, &admin, &other_owner]
        .into_iter()
        .chain(&admins)
        .map(Ok);
    let callers: Vec<_> = [anonymous, reader, writer]
        .into_iter()
        .chain(users)
        .collect();
    // No endpoint accepts this body, but authorization is checked before the body is parsed.
    let body = json!({ "wrong": USER_PASSWORD });
    for &(line, expected) in EXPECTED {
        let status_for = |caller: Result<&Caller, AuthError>| {
            let user = caller.map_or("stranger", |caller| &caller.user);
            let line = line
                .replace("{project}", &project)
                .replace("{caller}", user);
            let line = line.replace("{token}", &invite);
            let parts = ["{name}", "{id}", "{user}", "{path}", "{code}"];
            let line = parts
                .iter()
                .fold(line, |line, part| line.replace(part, "stranger"));
            let response = send(&world, caller, &line, &[], &body);
            assert_ne!(response.status, 500, "{user}: {line}: {}", response.text());
            let status = rejection(&response);
            if status == 404 {
                let nothing = send(
                    &world,
                    caller,
                    &line.replace(&project, "nothing"),
                    &[],
                    &body,
                );
                let parts = |response: &TestResponse| {
                    (response.status, response.headers.clone(), response.text())
                };
                assert_eq!(
                    parts(&response),
                    parts(&nothing),
                    "{user} can tell that the project exists: {line}"
                );
            }
            let restored = world
                .services
                .projects()
                .restore(&Caller::operator(""), &project);
            restored.expect("a deleted project is restored");
            status
        };
        let mut statuses: Vec<u16> = callers.iter().copied().map(status_for).collect();
        // Start new sessions for each row, because one of the endpoints revokes all sessions.
        statuses.extend(
            [HOUR_NS, 0].map(|age_ns| status_for(Ok(&aged_session(&world, &admin, age_ns)))),
        );
        assert_eq!(statuses, expected, "{line}");
        assert_eq!(
            [expired, removed].map(status_for),
            [expected[0]; 2],
            "{line}"
        );
    }

    let document = ok(&world, &owner, "GET /api/openapi.json", Value::Null);
    for (path, operations) in document["paths"]
        .as_object()
        .expect("the document has paths")
    {
        for method in operations.as_object().expect("the path has methods").keys() {
            let line = format!("{} {path}", method.to_uppercase());
            let is_listed = |(listed, _): &(&str, Row)| listed.split('?').next() == Some(&line[..]);
            let in_room = line.replace("/api/rooms/{room_id}", "");
            let is_room_endpoint = EXPECTED_IN_ROOMS
                .iter()
                .any(|(listed, _)| *listed == in_room);
            assert!(
                is_room_endpoint || EXPECTED.iter().any(is_listed),
                "{line} is not listed"
            );
        }
    }
}

#[test]
fn every_room_endpoint_matches_the_access_table() {
    let world = World::new();
    let People {
        viewer,
        owner,
        admin,
        tokens: [reader, ..],
        ..
    } = People::new(&world);
    let reader = reader.expect("the token is valid");
    let proof = "the proof of the room";
    let join = |room: &str, user: Option<&Caller>| {
        let line = format!("POST /api/rooms/{room}/join");
        send(
            &world,
            user.ok_or(AuthError::Unknown),
            &line,
            &[],
            &json!({ "proof": proof }),
        )
        .json()
    };
    for &(line, expected) in EXPECTED_IN_ROOMS {
        let statuses = std::array::from_fn(|caller_index| {
            for room in ["1", "2"] {
                ok(
                    &world,
                    &viewer,
                    "POST /api/rooms",
                    json!({ "room_id": room, "proof": proof }),
                );
            }
            let users = [
                ("1", Some(&viewer)),
                ("1", Some(&owner)),
                ("1", None),
                ("1", None),
                ("2", None),
            ];
            let joined = users.map(|(room, user)| join(room, user));
            let offer = json!({ "filename": "secret", "receiver_id": joined[2]["participant_id"] });
            let offer = ok(
                &world,
                &owner,
                "POST /api/rooms/1/file-transfer/offer",
                offer,
            );
            let line = line.replace(
                "{transfer_id}",
                offer["transfer_id"].as_str().expect("it has an id"),
            );
            let line = line.replace("{first}", "0");
            let token = joined
                .get(caller_index)
                .and_then(|joined| joined["token"].as_str());
            let headers = Vec::from_iter(token.map(|token| ("Larder-Room", token)));
            let caller = [&admin, &reader]
                .get(caller_index.wrapping_sub(5))
                .copied()
                .ok_or(AuthError::Unknown);
            let [response, closed] = [" /api/rooms/1", " /api/rooms/3"].map(|room| {
                send(
                    &world,
                    caller,
                    &line.replace(' ', room),
                    &headers,
                    &json!({}),
                )
            });
            assert!(
                response.status < 500,
                "{caller_index}: {line}: {}",
                response.text()
            );
            assert!(
                [1, 2].contains(&caller_index) || !response.text().contains("secret"),
                "{caller_index}: {line}"
            );
            assert!(
                caller_index < 4 || response.text() == closed.text(),
                "{caller_index} can tell that the room is open: {line}"
            );
            for room in ["1", "2"] {
                send(
                    &world,
                    Ok(&viewer),
                    &format!("DELETE /api/rooms/{room}"),
                    &[],
                    &Value::Null,
                );
            }
            if matches!(response.status, 401 | 403 | 404) {
                response.status
            } else {
                0
            }
        });
        assert_eq!(statuses, expected, "{line}");
    }
}

#[test]
fn api_docs_load_no_external_resources() {
    let world = World::new();
    let docs = send(
        &world,
        Err(AuthError::Unknown),
        "GET /api/docs",
        &[],
        &Value::Null,
    );
    assert_eq!(
        (docs.status, docs.header("content-type")),
        (200, Some("text/html; charset=utf-8"))
    );
    let policy = docs
        .header("content-security-policy")
        .expect("there is a policy");
    assert!(policy.starts_with("default-src 'none'; "), "{policy}");
    let wrong = send(
        &world,
        Err(AuthError::Unknown),
        "PUT /api/users",
        &[],
        &Value::Null,
    );
    wrong.assert_problem(405, "unsupported");
    assert_eq!(wrong.header("allow"), Some("GET, POST"));
}

#[test]
fn a_split_changes_nothing_if_the_step_that_it_prepares_would_fail() {
    let world = World::new();
    let People {
        project,
        owner,
        viewer,
        ..
    } = People::new(&world);
    let mkdir = json!({ "deltas": [{ "op": "mkdir", "path": "trip" }] });
    ok(
        &world,
        &owner,
        &format!("POST /api/projects/{project}/changes"),
        mkdir,
    );

    let session = aged_session(&world, &owner, HOUR_NS);
    let split = |query: &str| {
        let line = format!("POST /api/projects/{project}/split?{query}");
        send(&world, Ok(&session), &line, &[], &json!({ "path": "trip" }))
    };
    assert_eq!(
        split("for_invite=true").json()["code"],
        "recent-login-required"
    );
    assert_eq!(split("for_user=nobody").json()["code"], "user-not-found");
    assert_eq!(split(&format!("for_user={}", viewer.user)).status, 201);
}
