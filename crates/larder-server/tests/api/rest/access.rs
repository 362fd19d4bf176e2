//! Each endpoint answers each kind of caller as listed here, and no endpoint is missing.

use super::{SECRET, ok, send};
use crate::callers::People;
use crate::support::{Answer, World};
use larder_api::AuthError;
use larder_core::{HOUR_NS, Role};
use larder_team::{Caller, NewInvite, NewToken, Scopes, TokenKind};
use serde_json::{Value, json};

/// What callers get: 0 if they may make the call, else the status. The callers are one without valid
/// credentials, app passwords of the owner with the scopes `read` and `write`, a viewer, an editor, the
/// owner, an admin who is not a member, and the owner of another project. Then come an app password of the
/// admin with the scope `admin`, the admin's device, and browsers in which the admin has logged in an hour
/// ago and just now. Tokens of the owner that have expired or were removed count as no credentials.
type Row = [u16; 12];

const OPEN: Row = [0; 12];
const READ: Row = [401, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
const CHANGE: Row = [401, 403, 403, 0, 0, 0, 0, 0, 0, 0, 0, 0];
/// The scope `write` is for uploads, and each token may change itself.
const UPLOAD: Row = [401, 403, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
const CHANGE_ITSELF: Row = UPLOAD;
/// Programs do not speak for the user, and old sessions give and take no access.
const OWN: Row = [401, 403, 403, 0, 0, 0, 0, 0, 403, 403, 0, 0];
const PRESENT: Row = [401, 403, 403, 0, 0, 0, 0, 0, 403, 403, 403, 0];
const PASSWORD: Row = [401, 403, 403, 0, 0, 0, 0, 0, 403, 403, 403, 403];
const ADMIN: Row = [401, 403, 403, 403, 403, 403, 0, 403, 0, 403, 0, 0];
const PRESENT_ADMIN: Row = [401, 403, 403, 403, 403, 403, 0, 403, 403, 403, 403, 0];
const DESCRIBE: Row = [401, 0, 0, 0, 0, 0, 0, 404, 0, 0, 0, 0];
const MANAGE: Row = [401, 403, 403, 403, 403, 0, 0, 404, 0, 403, 0, 0];
const PRESENT_OWNER: Row = [401, 403, 403, 403, 403, 0, 0, 404, 403, 403, 403, 0];
const SHARE: Row = [401, 403, 403, 403, 0, 0, 404, 404, 404, 404, 404, 404];
const READ_FILES: Row = [401, 0, 0, 0, 0, 0, 404, 404, 404, 404, 404, 404];
const WRITE_FILES: Row = [401, 403, 0, 403, 0, 0, 404, 404, 404, 404, 404, 404];

/// The endpoints. Members leave in the last row.
const EXPECTED: &[(&str, Row)] = &[
    ("GET /api/openapi.json", OPEN),
    ("GET /api/docs", OPEN),
    ("GET /api/server", OPEN),
    ("GET /api/server/status", ADMIN),
    ("GET /api/me", READ),
    ("POST /api/auth/login", PASSWORD),
    ("POST /api/auth/logout", OWN),
    ("GET /api/auth/sessions", OWN),
    ("DELETE /api/auth/sessions", OWN),
    ("DELETE /api/auth/sessions/{id}", OWN),
    ("GET /api/auth/provider", OPEN),
    ("GET /api/auth/identities", OWN),
    ("DELETE /api/auth/identities/{id}", PASSWORD),
    ("POST /api/auth/totp", PASSWORD),
    ("POST /api/auth/totp/confirm", OWN),
    ("DELETE /api/auth/totp", PASSWORD),
    ("POST /api/auth/links", PRESENT),
    ("GET /api/auth/links/{id}", OWN),
    ("POST /api/auth/login/link", OPEN),
    ("POST /api/auth/challenge", OPEN),
    ("POST /api/auth/login/passkey", OPEN),
    ("POST /api/auth/passkey-options", PRESENT),
    ("GET /api/auth/passkeys", OWN),
    ("POST /api/auth/passkeys", PRESENT),
    ("PATCH /api/auth/passkeys/{id}", OWN),
    ("DELETE /api/auth/passkeys/{id}", PRESENT),
    ("PUT /api/auth/passkey-need", PASSWORD),
    ("GET /api/me/settings", OWN),
    ("PATCH /api/me/settings", OWN),
    ("GET /api/users", ADMIN),
    ("GET /api/people?q=o", [401, 403, 403, 403, 403, 0, 0, 0, 0, 0, 0, 0]),
    ("POST /api/users", PRESENT_ADMIN),
    ("GET /api/users/{name}", ADMIN),
    ("PATCH /api/users/{name}", PRESENT_ADMIN),
    ("DELETE /api/users/{name}", PRESENT_ADMIN),
    ("GET /api/tokens", READ),
    ("POST /api/tokens", PRESENT),
    ("PATCH /api/tokens/{id}", CHANGE_ITSELF),
    ("DELETE /api/tokens/{id}", CHANGE_ITSELF),
    ("PUT /api/me/password", PASSWORD),
    ("GET /api/audit", ADMIN),
    ("GET /api/audit?project={project}", MANAGE),
    ("GET /api/projects", READ),
    ("POST /api/projects", CHANGE),
    ("GET /api/projects/{project}", DESCRIBE),
    ("PATCH /api/projects/{project}", MANAGE),
    ("DELETE /api/projects/{project}", MANAGE),
    ("POST /api/projects/{project}/restore", MANAGE),
    ("POST /api/projects/{project}/owner", MANAGE),
    ("GET /api/projects/{project}/members", DESCRIBE),
    ("POST /api/projects/{project}/members", MANAGE),
    ("PATCH /api/projects/{project}/members", MANAGE),
    ("DELETE /api/projects/{project}/members?user=stranger", MANAGE),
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
    ("GET /api/projects/{project}/transfers/{id}/events", READ_FILES),
    ("GET /api/projects/{project}/entries", READ_FILES),
    ("POST /api/projects/{project}/archives", READ_FILES),
    ("GET /api/projects/{project}/archives/{id}", READ_FILES),
    ("GET /api/projects/{project}/files-paginated", READ_FILES),
    ("GET /api/projects/{project}/search", READ_FILES),
    ("GET /api/search?q=a", READ),
    ("GET /api/recent", READ),
    ("GET /api/stars", READ),
    ("PUT /api/projects/{project}/stars/{id}", WRITE_FILES),
    ("DELETE /api/projects/{project}/stars/{id}", WRITE_FILES),
    ("PUT /api/projects/{project}/locks/{path}", WRITE_FILES),
    ("DELETE /api/projects/{project}/locks/{path}", WRITE_FILES),
    ("DELETE /api/projects/{project}/locks", [401, 403, 403, 403, 403, 0, 404, 404, 404, 403, 404, 404]),
    ("GET /api/projects/{project}/trash", READ_FILES),
    ("POST /api/projects/{project}/trash/restore", WRITE_FILES),
    ("DELETE /api/projects/{project}/trash/restore", WRITE_FILES),
    ("POST /api/projects/{project}/trash/{id}/restore", WRITE_FILES),
    ("DELETE /api/projects/{project}/trash/{id}", MANAGE),
    ("GET /api/projects/{project}/versions", READ_FILES),
    ("DELETE /api/projects/{project}/versions", MANAGE),
    ("POST /api/projects/{project}/versions/restore", WRITE_FILES),
    ("GET /api/projects/{project}/moments", READ_FILES),
    ("GET /api/jobs/{id}", UPLOAD),
    ("POST /api/jobs/{id}/cancel", UPLOAD),
    ("DELETE /api/jobs/{id}", UPLOAD),
    ("GET /api/projects/{project}/events", READ_FILES),
    ("GET /api/projects/{project}/ws", READ_FILES),
    ("GET /api/events", READ),
    ("GET /api/projects/{project}/invites", MANAGE),
    ("POST /api/projects/{project}/invites", PRESENT_OWNER),
    ("DELETE /api/projects/{project}/invites/{id}", MANAGE),
    ("GET /api/projects/{project}/shares", SHARE),
    ("POST /api/projects/{project}/shares", SHARE),
    ("GET /api/shares", [401, 403, 403, 0, 0, 0, 0, 0, 0, 403, 0, 0]),
    ("PATCH /api/projects/{project}/shares/{id}", SHARE),
    ("DELETE /api/projects/{project}/shares/{id}", SHARE),
    ("GET /api/invites/{token}", OPEN),
    ("POST /api/invites/{token}/accept", [0, 403, 403, 0, 0, 0, 0, 0, 0, 0, 0, 0]),
    ("POST /api/rooms", READ),
    ("POST /api/rooms/{room_id}/join", OPEN),
    ("GET /api/devices", READ),
    ("POST /api/devices", PRESENT),
    ("GET /api/devices/{id}", READ),
    ("DELETE /api/devices/{id}", CHANGE_ITSELF),
    ("POST /api/devices/{id}/orders", CHANGE),
    ("PUT /api/devices/current/report", CHANGE),
    ("POST /api/devices/current/runs", CHANGE),
    ("GET /api/devices/{id}/rules", READ),
    ("PATCH /api/devices/{id}/rules", CHANGE),
    ("GET /api/devices/{id}/folders", READ),
    ("GET /api/devices/{id}/limits", READ),
    ("PUT /api/devices/{id}/limits", CHANGE),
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
    ("POST /api/sync/schedule/{id}/run", CHANGE),
    ("DELETE /api/projects/{project}/members/{caller}", [401, 403, 403, 0, 0, 0, 0, 404, 403, 403, 0, 0]),
];

/// The same within a room, below `/api/rooms/{room_id}`. The callers are the creator, the sender and the
/// receiver of a transfer, another participant, a guest of another room, an admin who has not joined, a token
/// of the sender that may only read, and a stranger.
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

/// Returns the status of a refusal, or 0 if the caller may make the call.
fn refusal(answer: &Answer) -> u16 {
    let is_hidden = answer.status == 404 && answer.json()["what"] == "the project does not exist";
    if is_hidden || matches!(answer.status, 401 | 403) { answer.status } else { 0 }
}

/// Returns an app password and a device of an admin, with which the admin does not send the password: see
/// [`Row`].
fn tokens_of(world: &World, admin: &Caller) -> [Caller; 2] {
    let token = |new: NewToken| {
        let made = world.team.tokens().make(admin, new).and_then(|made| made.commit());
        let (_, secret) = made.expect("the token is made");
        world
            .team
            .callers()
            .token_caller(&secret)
            .expect("the record is readable")
            .expect("the token is known")
    };
    let program = NewToken { kind: TokenKind::App, scopes: Scopes::Admin, ..NewToken::device("backup") };
    [program, NewToken::device("laptop")].map(token)
}

/// Begins a session of an admin, which is `age_ns` old when this returns.
fn session_of(world: &World, admin: &Caller, age_ns: i64) -> Caller {
    let (_, secret) = world.team.logins().begin_session(admin).expect("the session begins");
    let session = world.team.logins().session_caller(&secret).expect("the record is readable");
    world.clock.advance(age_ns);
    session.expect("the session lasts")
}

#[test]
fn each_endpoint_answers_each_caller_as_listed() {
    let world = World::new();
    let People { project, viewer, editor, owner, admin, other, tokens } = People::new(&world);
    let [reader, writer, expired, removed] =
        tokens.each_ref().map(|caller| caller.as_ref().map_err(|refusal| *refusal));
    let new = NewInvite { role: Some(Role::Viewer), expires: None, uses: Some(1) };
    let made = world.team.invites().make(&owner, &project, &new).and_then(|made| made.commit());
    let (_, invite) = made.expect("the invitation is made");
    let stranger = Err(AuthError::Unknown);
    let admins = tokens_of(&world, &admin);
    let users = [&viewer, &editor, &owner, &admin, &other].into_iter().chain(&admins).map(Ok);
    let callers: Vec<_> = [stranger, reader, writer].into_iter().chain(users).collect();
    // A body that no endpoint takes: the caller is checked before it.
    let body = json!({ "wrong": SECRET });
    for &(line, expected) in EXPECTED {
        let ask = |caller: Result<&Caller, AuthError>| {
            let user = caller.map_or("stranger", |caller| &caller.user);
            let line = line.replace("{project}", &project).replace("{caller}", user);
            let line = line.replace("{token}", &invite);
            let parts = ["{name}", "{id}", "{user}", "{path}"];
            let line = parts.iter().fold(line, |line, part| line.replace(part, "stranger"));
            let answer = send(&world, caller, &line, &[], &body);
            assert_ne!(answer.status, 500, "{user}: {line}: {}", answer.text());
            let status = refusal(&answer);
            if status == 404 {
                let nothing = send(&world, caller, &line.replace(&project, "nothing"), &[], &body);
                let parts = |answer: &Answer| (answer.status, answer.headers.clone(), answer.text());
                assert_eq!(parts(&answer), parts(&nothing), "{user} learns that it exists: {line}");
            }
            let restored = world.team.projects().restore(&Caller::operator(""), &project);
            restored.expect("a deleted project comes back");
            status
        };
        let mut answers: Vec<u16> = callers.iter().copied().map(ask).collect();
        // One of the calls ends all sessions.
        answers.extend([HOUR_NS, 0].map(|age_ns| ask(Ok(&session_of(&world, &admin, age_ns)))));
        assert_eq!(answers, expected, "{line}");
        assert_eq!([expired, removed].map(ask), [expected[0]; 2], "{line}");
    }

    let document = ok(&world, &owner, "GET /api/openapi.json", Value::Null);
    for (path, operations) in document["paths"].as_object().expect("the document has paths") {
        for method in operations.as_object().expect("the path has methods").keys() {
            let line = format!("{} {path}", method.to_uppercase());
            let is_listed = |(listed, _): &(&str, Row)| listed.split('?').next() == Some(&line[..]);
            let in_room = line.replace("/api/rooms/{room_id}", "");
            let is_of_room = EXPECTED_IN_ROOMS.iter().any(|(listed, _)| *listed == in_room);
            assert!(is_of_room || EXPECTED.iter().any(is_listed), "{line} is not listed");
        }
    }
}

#[test]
fn each_endpoint_of_a_room_answers_as_listed() {
    let world = World::new();
    let People { viewer, owner, admin, tokens: [reader, ..], .. } = People::new(&world);
    let reader = reader.expect("the token is valid");
    let proof = "the proof of the room";
    let join = |room: &str, user: Option<&Caller>| {
        let line = format!("POST /api/rooms/{room}/join");
        send(&world, user.ok_or(AuthError::Unknown), &line, &[], &json!({ "proof": proof })).json()
    };
    for &(line, expected) in EXPECTED_IN_ROOMS {
        let answers = std::array::from_fn(|who| {
            for room in ["1", "2"] {
                ok(&world, &viewer, "POST /api/rooms", json!({ "room_id": room, "proof": proof }));
            }
            let users = [("1", Some(&viewer)), ("1", Some(&owner)), ("1", None), ("1", None), ("2", None)];
            let joined = users.map(|(room, user)| join(room, user));
            let offer = json!({ "filename": "secret", "receiver_id": joined[2]["participant_id"] });
            let offer = ok(&world, &owner, "POST /api/rooms/1/file-transfer/offer", offer);
            let line = line.replace("{transfer_id}", offer["transfer_id"].as_str().expect("it has an id"));
            let line = line.replace("{first}", "0");
            let token = joined.get(who).and_then(|joined| joined["token"].as_str());
            let headers = Vec::from_iter(token.map(|token| ("Larder-Room", token)));
            let caller = [&admin, &reader].get(who.wrapping_sub(5)).copied().ok_or(AuthError::Unknown);
            let [answer, closed] = [" /api/rooms/1", " /api/rooms/3"]
                .map(|room| send(&world, caller, &line.replace(' ', room), &headers, &json!({})));
            assert!(answer.status < 500, "{who}: {line}: {}", answer.text());
            assert!([1, 2].contains(&who) || !answer.text().contains("secret"), "{who}: {line}");
            assert!(who < 4 || answer.text() == closed.text(), "{who} learns that it is open: {line}");
            for room in ["1", "2"] {
                send(&world, Ok(&viewer), &format!("DELETE /api/rooms/{room}"), &[], &Value::Null);
            }
            if matches!(answer.status, 401 | 403 | 404) { answer.status } else { 0 }
        });
        assert_eq!(answers, expected, "{line}");
    }
}

#[test]
fn pages_of_the_api_make_no_foreign_requests() {
    let world = World::new();
    let docs = send(&world, Err(AuthError::Unknown), "GET /api/docs", &[], &Value::Null);
    assert_eq!((docs.status, docs.header("content-type")), (200, Some("text/html; charset=utf-8")));
    let policy = docs.header("content-security-policy").expect("there is a policy");
    assert!(policy.starts_with("default-src 'none'; "), "{policy}");
    let wrong = send(&world, Err(AuthError::Unknown), "PUT /api/users", &[], &Value::Null);
    wrong.is_problem(405, "unsupported");
    assert_eq!(wrong.header("allow"), Some("GET, POST"));
}
