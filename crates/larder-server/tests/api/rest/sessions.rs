//! Sessions: what they allow, and what still needs the password.

use super::{SECRET, caller, ok, send};
use crate::support::World;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use larder_api::{AuthError, SessionCookie};
use larder_team::{Caller, ConfirmedIdentity};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// Logs in, and returns the answer and the caller in the new session.
fn log_in(world: &World, user: &str) -> (Value, Caller) {
    // Lists are sorted by time.
    world.clock.advance(1);
    let by = caller(world, user);
    let credentials = json!({ "user": user, "password": SECRET }).to_string();
    let request = http::Request::post("/api/auth/login").header("Content-Type", "application/json");
    let request =
        request.body(http_body_util::Full::<bytes::Bytes>::from(credentials)).expect("the request is valid");
    let response = world.runtime.block_on(world.api.handle(request, Ok(by)));
    let cookie = response.extensions().get::<SessionCookie>().expect("there is a cookie").0.clone();
    let secret = cookie.expect("there is a new one");
    let answer = world.answer(response);
    assert!(!answer.text().contains(&secret), "only the cookie has the secret");
    let in_session = world
        .team
        .logins()
        .session_caller(&secret)
        .expect("the record is readable")
        .expect("the session lasts");
    (answer.json(), in_session)
}

#[test]
fn a_session_lists_and_ends_the_sessions_of_its_user() {
    let world = World::new();
    let (first, ann) = log_in(&world, "ann");
    let (_, other) = log_in(&world, "ann");
    log_in(&world, "vic");
    let me = ok(&world, &ann, "GET /api/me", Value::Null);
    assert_eq!((&me["user"], &me["csrf_token"]), (&json!("ann"), &first["csrf_token"]));
    assert_eq!(ok(&world, &caller(&world, "ann"), "GET /api/me", Value::Null)["csrf_token"], Value::Null);

    let list = |by: &Caller| ok(&world, by, "GET /api/auth/sessions", Value::Null)["items"].clone();
    let currents = |by: &Caller| -> Vec<Value> {
        list(by)
            .as_array()
            .expect("there is a list")
            .iter()
            .map(|session| session["current"].clone())
            .collect()
    };
    assert_eq!(currents(&ann), [json!(true), json!(false)]);
    assert_eq!(currents(&other), [json!(false), json!(true)]);
    let id = other.session().expect("the caller has a session").id.clone();
    ok(&world, &ann, &format!("DELETE /api/auth/sessions/{id}"), Value::Null);
    let again = send(&world, Ok(&ann), &format!("DELETE /api/auth/sessions/{id}"), &[], &Value::Null);
    again.is_problem(404, "not-found");
    assert_eq!(currents(&ann), [json!(true)]);
    ok(&world, &ann, "POST /api/auth/logout", Value::Null);
    assert!(!world.team.callers().is_current(&ann));
    assert_eq!(currents(&caller(&world, "vic")), [json!(false)]);
}

#[test]
fn sessions_are_listed_in_pages_while_they_end() {
    let world = World::new();
    let made = [(); 3].map(|()| log_in(&world, "ann").0["session"].clone());
    let ann = caller(&world, "ann");
    let mut seen = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = ok(&world, &ann, &format!("GET /api/auth/sessions?limit=1{cursor}"), Value::Null);
        let items = page["items"].as_array().expect("there is a list");
        assert_eq!(items.len(), 1, "{page}");
        let id = items[0]["id"].as_str().expect("there is an id");
        ok(&world, &ann, &format!("DELETE /api/auth/sessions/{id}"), Value::Null);
        seen.push(items[0]["id"].clone());
        let Some(next) = page["next_cursor"].as_str() else { break };
        cursor = format!("&cursor={next}");
    }
    assert_eq!(seen, made);
}

#[test]
fn a_stolen_session_cannot_lock_its_user_out() {
    let world = World::new();
    let (_, ann) = log_in(&world, "ann");
    ok(&world, &ann, "POST /api/tokens", json!({ "name": "backup", "scopes": "read" }));
    for (line, status) in [
        ("POST /api/auth/login", 403),
        ("POST /api/auth/totp", 403),
        ("DELETE /api/auth/totp", 403),
        ("PUT /api/me/password", 403),
        ("PATCH /api/users/ann", 403),
    ] {
        let body = json!({ "password": "a thief's choice" });
        send(&world, Ok(&ann), line, &[], &body).is_problem(status, "denied");
    }
}

#[test]
fn refused_log_ins_say_what_is_missing() {
    let world = World::new();
    for (refusal, path, status, word) in [
        (AuthError::NeedsCode, "GET /api/me", 401, "code"),
        (AuthError::NeedsCsrfToken, "POST /api/projects", 403, "X-CSRF-Token"),
        // Also where a caller without credentials is served.
        (AuthError::NeedsCsrfToken, "GET /api/docs", 403, "X-CSRF-Token"),
    ] {
        let problem = send(&world, Err(refusal), path, &[], &Value::Null).is_problem(status, "denied");
        assert!(problem["what"].as_str().is_some_and(|what| what.contains(word)), "{problem}");
    }
    assert_eq!(send(&world, Err(AuthError::NeedsCode), "GET /api/docs", &[], &Value::Null).status, 200);
}

#[test]
fn users_list_their_linked_log_ins_and_unlink_with_the_password() {
    let world = World::new();
    let (_, in_session) = log_in(&world, "ann");
    let ann = caller(&world, "ann");
    let identity = ConfirmedIdentity {
        issuer: "https://id.example".to_owned(),
        subject: "1".to_owned(),
        email: None,
        label: "Ann".to_owned(),
        client: None,
    };
    world.team.logins().link_identity(&ann, &identity).expect("it is linked");
    let list = |by: &Caller| ok(&world, by, "GET /api/auth/identities", Value::Null)["items"].clone();
    let linked = list(&in_session);
    assert_eq!((&linked[0]["label"], &linked[0]["issuer"]), (&json!("Ann"), &json!("https://id.example")));
    assert_eq!(list(&caller(&world, "vic")), json!([]));
    let line = format!("DELETE /api/auth/identities/{}", linked[0]["id"].as_str().expect("there is an id"));
    send(&world, Ok(&in_session), &line, &[], &Value::Null).is_problem(403, "denied");
    send(&world, Ok(&caller(&world, "vic")), &line, &[], &Value::Null).is_problem(404, "not-found");
    ok(&world, &ann, &line, Value::Null);
    assert_eq!(list(&ann), json!([]));
    let none = send(&world, Err(AuthError::Unknown), "GET /api/auth/provider", &[], &Value::Null).json();
    assert_eq!(none, json!({ "label": null, "url": null }));
}

/// Returns the body that adds a passkey. Source: W3C Web Authentication Level 3, § 6.5.
pub(super) fn new_passkey(world: &World) -> Value {
    let challenge = world.team.logins().passkey_challenge().expect("the key is readable");
    let client =
        json!({ "type": "webauthn.create", "challenge": challenge, "origin": "https://drive.example" });
    let key = b"\xa4\x01\x01\x03\x27\x20\x06\x21\x58\x20";
    let data = [&Sha256::digest("drive.example")[..], &[0x45], &[0; 20], &[0, 1, 7], key, &[9; 32]].concat();
    let start = b"\xa3\x63fmt\x64none\x67attStmt\xa0\x68authData\x58";
    json!({
        "name": "Laptop",
        "credential": URL_SAFE_NO_PAD.encode([7]),
        "client_data": URL_SAFE_NO_PAD.encode(client.to_string()),
        "attestation": URL_SAFE_NO_PAD.encode([&start[..], &[data.len() as u8], &data].concat()),
    })
}
