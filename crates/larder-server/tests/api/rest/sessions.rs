//! Tests what a session allows, and which actions still require the password.

use super::slow_reader::SocketReader;
use super::{USER_PASSWORD, caller, ok, send};
use crate::support::World;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use larder_api_common::{AuthError, SessionCookie};
use larder_services::{Caller, VerifiedIdentity};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// Logs in, and returns the response and a caller in the new session.
fn log_in(world: &World, user: &str) -> (Value, Caller) {
    let (reply, in_session, _) = log_in_browser(world, user, None);
    (reply, in_session)
}

/// Logs in with a browser that sends the cookie `earlier`. Also returns the new cookie.
fn log_in_browser(world: &World, user: &str, earlier: Option<&str>) -> (Value, Caller, String) {
    // Give each session a distinct time, because sessions are listed in time order.
    world.clock.advance(1);
    let requester = caller(world, user);
    let credentials = json!({ "user": user, "password": USER_PASSWORD }).to_string();
    let request = http::Request::post("/api/auth/login").header("Content-Type", "application/json");
    let request = request
        .extension(SessionCookie(earlier.map(str::to_owned)))
        .body(http_body_util::Full::<bytes::Bytes>::from(credentials))
        .expect("the request is valid");
    let response = world
        .runtime
        .block_on(world.api.handle(request, Ok(requester)));
    let cookie = response
        .extensions()
        .get::<SessionCookie>()
        .expect("there is a cookie")
        .0
        .clone();
    let secret = cookie.expect("the cookie has a secret");
    let reply = world.response(response);
    assert!(
        !reply.text().contains(&secret),
        "only the cookie has the secret"
    );
    let in_session = world
        .services
        .logins()
        .session_caller(&secret)
        .expect("the record is readable")
        .expect("the session is valid");
    (reply.json(), in_session, secret)
}

#[test]
fn confirming_the_password_renews_the_session_of_the_browser() {
    let world = World::new();
    let (logins, callers) = (world.services.logins(), world.services.callers());
    let has_ended = |cookie: &str| {
        let found = logins.session_caller(cookie);
        found.expect("the record is readable").is_none()
    };
    let (first, download, first_cookie) = log_in_browser(&world, "ann", None);

    let (second, ann, second_cookie) = log_in_browser(&world, "ann", Some(&first_cookie));

    let listed = ok(&world, &ann, "GET /api/auth/sessions", Value::Null);
    assert_eq!(listed["items"].as_array().map(Vec::len), Some(1));
    assert_eq!(second["session"], first["session"]);
    assert!(has_ended(&first_cookie));
    assert!(callers.is_still_valid(&download), "running requests go on");

    // Another user's login in that browser ends the session, with all of its requests.
    let (third, ..) = log_in_browser(&world, "vic", Some(&second_cookie));
    assert_ne!(third["session"], first["session"]);
    assert!(has_ended(&second_cookie));
    assert!(!callers.is_still_valid(&download) && !callers.is_still_valid(&ann));
}

#[test]
fn sockets_say_that_their_session_has_ended() {
    for (line, body) in [
        ("DELETE /api/auth/sessions/ID", Value::Null),
        ("PATCH /api/users/vic", json!({ "disabled": true })),
        ("PATCH /api/users/vic", json!({ "password": "another one" })),
        ("DELETE /api/users/vic", Value::Null),
    ] {
        let world = World::new();
        let (login, vic) = log_in(&world, "vic");
        let mut sockets = ["/api/events", "/api/projects/home/ws"]
            .map(|path| SocketReader::open_at(&world, &vic, path));

        let requester = if line.contains("sessions") {
            caller(&world, "vic")
        } else {
            Caller::operator("ann")
        };
        let id = login["session"].as_str().expect("there is an id");
        ok(&world, &requester, &line.replace("ID", id), body);

        for socket in &mut sockets {
            assert_eq!(socket.close_code(), 4401, "{line}");
        }
    }
}

#[test]
fn only_sessions_of_the_same_user_share_a_draft_key() {
    let world = World::new();
    let key_of =
        |requester: &Caller| ok(&world, requester, "GET /api/me", Value::Null)["draft_key"].clone();
    let (_, first) = log_in(&world, "ann");
    let key = key_of(&first);
    assert!(key.is_string());

    ok(&world, &first, "DELETE /api/auth/sessions", Value::Null);
    assert_eq!(key_of(&log_in(&world, "ann").1), key);
    assert_ne!(key_of(&log_in(&world, "vic").1), key);
    assert_eq!(key_of(&caller(&world, "ann")), Value::Null);
}

#[test]
fn session_can_list_and_revoke_its_users_sessions() {
    let world = World::new();
    let (first, ann) = log_in(&world, "ann");
    let (_, other) = log_in(&world, "ann");
    log_in(&world, "vic");
    let me = ok(&world, &ann, "GET /api/me", Value::Null);
    assert_eq!(
        (&me["user"], &me["csrf_token"]),
        (&json!("ann"), &first["csrf_token"])
    );
    assert_eq!(
        ok(&world, &caller(&world, "ann"), "GET /api/me", Value::Null)["csrf_token"],
        Value::Null
    );

    let list = |requester: &Caller| {
        ok(&world, requester, "GET /api/auth/sessions", Value::Null)["items"].clone()
    };
    let current_flags = |requester: &Caller| -> Vec<Value> {
        list(requester)
            .as_array()
            .expect("there is a list")
            .iter()
            .map(|session| session["current"].clone())
            .collect()
    };
    assert_eq!(current_flags(&ann), [json!(true), json!(false)]);
    assert_eq!(current_flags(&other), [json!(false), json!(true)]);
    let id = other
        .session()
        .expect("the caller has a session")
        .id
        .clone();
    ok(
        &world,
        &ann,
        &format!("DELETE /api/auth/sessions/{id}"),
        Value::Null,
    );
    let again = send(
        &world,
        Ok(&ann),
        &format!("DELETE /api/auth/sessions/{id}"),
        &[],
        &Value::Null,
    );
    again.assert_problem(404, "not-found");
    assert_eq!(current_flags(&ann), [json!(true)]);
    let logout = send(&world, Ok(&ann), "POST /api/auth/logout", &[], &Value::Null);
    assert_eq!(
        (logout.status, logout.header("clear-site-data")),
        (204, Some("\"cache\""))
    );
    assert!(!world.services.callers().is_still_valid(&ann));
    assert_eq!(current_flags(&caller(&world, "vic")), [json!(false)]);
}

#[test]
fn session_paging_survives_revocations() {
    let world = World::new();
    let created = [(); 3].map(|()| log_in(&world, "ann").0["session"].clone());
    let ann = caller(&world, "ann");
    let mut seen = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = ok(
            &world,
            &ann,
            &format!("GET /api/auth/sessions?limit=1{cursor}"),
            Value::Null,
        );
        let items = page["items"].as_array().expect("there is a list");
        assert_eq!(items.len(), 1, "{page}");
        let id = items[0]["id"].as_str().expect("there is an id");
        ok(
            &world,
            &ann,
            &format!("DELETE /api/auth/sessions/{id}"),
            Value::Null,
        );
        seen.push(items[0]["id"].clone());
        let Some(next) = page["next_cursor"].as_str() else {
            break;
        };
        cursor = format!("&cursor={next}");
    }
    assert_eq!(seen, created);
}

#[test]
fn a_stolen_session_cannot_lock_its_user_out() {
    let world = World::new();
    let (_, ann) = log_in(&world, "ann");
    ok(
        &world,
        &ann,
        "POST /api/tokens",
        json!({ "name": "backup", "scopes": "read" }),
    );
    for (line, status) in [
        ("POST /api/auth/login", 403),
        ("POST /api/auth/totp", 403),
        ("DELETE /api/auth/totp", 403),
        ("PUT /api/me/password", 403),
        ("PATCH /api/users/ann", 403),
    ] {
        let body = json!({ "password": "a thief's choice" });
        send(&world, Ok(&ann), line, &[], &body).assert_problem(status, "denied");
    }
}

#[test]
fn rejected_logins_say_what_is_missing() {
    let world = World::new();
    for (rejection, path, status, word) in [
        (AuthError::NeedsCode, "GET /api/me", 401, "code"),
        (
            AuthError::NeedsCsrfToken,
            "POST /api/projects",
            403,
            "X-CSRF-Token",
        ),
        // This also applies to endpoints that need no credentials.
        (
            AuthError::NeedsCsrfToken,
            "GET /api/docs",
            403,
            "X-CSRF-Token",
        ),
    ] {
        let problem =
            send(&world, Err(rejection), path, &[], &Value::Null).assert_problem(status, "denied");
        assert!(
            problem["detail"]
                .as_str()
                .is_some_and(|text| text.contains(word)),
            "{problem}"
        );
    }
    assert_eq!(
        send(
            &world,
            Err(AuthError::NeedsCode),
            "GET /api/docs",
            &[],
            &Value::Null
        )
        .status,
        200
    );
}

#[test]
fn unlinking_an_identity_requires_the_password() {
    let world = World::new();
    let (_, in_session) = log_in(&world, "ann");
    let ann = caller(&world, "ann");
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
        .link_identity(&ann, &identity)
        .expect("it is linked");
    let list = |requester: &Caller| {
        ok(&world, requester, "GET /api/auth/identities", Value::Null)["items"].clone()
    };
    let linked = list(&in_session);
    assert_eq!(
        (&linked[0]["label"], &linked[0]["issuer"]),
        (&json!("Ann"), &json!("https://id.example"))
    );
    assert_eq!(list(&caller(&world, "vic")), json!([]));
    let line = format!(
        "DELETE /api/auth/identities/{}",
        linked[0]["id"].as_str().expect("there is an id")
    );
    send(&world, Ok(&in_session), &line, &[], &Value::Null).assert_problem(403, "denied");
    send(&world, Ok(&caller(&world, "vic")), &line, &[], &Value::Null)
        .assert_problem(404, "not-found");
    ok(&world, &ann, &line, Value::Null);
    assert_eq!(list(&ann), json!([]));
    let none = send(
        &world,
        Err(AuthError::Unknown),
        "GET /api/auth/provider",
        &[],
        &Value::Null,
    )
    .json();
    assert_eq!(none, json!({ "label": null, "url": null }));
}

/// Returns a request body that adds a passkey. Source: W3C Web Authentication Level 3, § 6.5.
pub(super) fn new_passkey(world: &World) -> Value {
    let challenge = world
        .services
        .logins()
        .passkey_challenge()
        .expect("the key is readable");
    let client = json!({ "type": "webauthn.create", "challenge": challenge, "origin": "https://drive.example" });
    let key = b"\xa4\x01\x01\x03\x27\x20\x06\x21\x58\x20";
    let data = [
        &Sha256::digest("drive.example")[..],
        &[0x45],
        &[0; 20],
        &[0, 1, 7],
        key,
        &[9; 32],
    ]
    .concat();
    let start = b"\xa3\x63fmt\x64none\x67attStmt\xa0\x68authData\x58";
    json!({
        "name": "Laptop",
        "credential": URL_SAFE_NO_PAD.encode([7]),
        "client_data": URL_SAFE_NO_PAD.encode(client.to_string()),
        "attestation": URL_SAFE_NO_PAD.encode([&start[..], &[data.len() as u8], &data].concat()),
    })
}

#[test]
fn a_password_reset_revokes_app_passwords_unless_told_otherwise() {
    for (reset, remaining) in [
        (json!({ "password": "another one" }), 0),
        (
            json!({ "password": "another one", "revoke_tokens": false }),
            1,
        ),
        (json!({ "display_name": "Vic" }), 1),
    ] {
        let world = World::new();
        let token = json!({ "name": "backup", "scopes": "read" });
        ok(&world, &caller(&world, "vic"), "POST /api/tokens", token);

        let admin = Caller::operator("ann");
        let user = ok(&world, &admin, "PATCH /api/users/vic", reset.clone());

        assert_eq!(user["tokens"], remaining, "{reset}");
    }
}
