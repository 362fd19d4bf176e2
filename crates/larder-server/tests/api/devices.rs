//! Devices are created with a password, authenticate with a token, and lose access when they are removed.

use crate::support::{Answer, World};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use larder_api::{ApiSettings, AuthError};
use larder_store::Op;
use larder_store::catalog::{NewRecord, RawTable, RecordRange, RecordScan, RecordTable};
use larder_team::{Caller, NewToken, Scopes, TokenKind};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

const ANN: &str = "Basic YW5uOnNlY3JldA==";
const VIC: &str = "Basic dmljOnNlY3JldA==";
const DEVICES: &str = "/api/devices";

fn make(world: &World, authorization: &str, body: &str) -> Answer {
    let headers = [("Authorization", authorization), ("Content-Type", "application/json")];
    world.send("POST", DEVICES, &headers, body.as_bytes())
}

/// Returns a page of the devices that the caller may see.
fn page(world: &World, authorization: &str, query: &str) -> Answer {
    world.send("GET", &format!("{DEVICES}?{query}"), &[("Authorization", authorization)], b"")
}

/// Returns all devices that the caller may see, from pages of two.
fn list(world: &World, authorization: &str) -> Vec<Value> {
    let mut devices = Vec::new();
    let mut query = "limit=2".to_owned();
    loop {
        let page = page(world, authorization, &query).json();
        let items = page["items"].as_array().expect("there is a list");
        assert!(items.len() <= 2, "{page}");
        devices.extend(items.iter().cloned());
        let Some(next) = page["next_cursor"].as_str() else { return devices };
        query = format!("limit=2&cursor={next}");
    }
}

/// Stores a token that cannot be read, with a key of 32 bytes `at`.
fn damage(world: &World, at: u8) {
    world.commit(vec![Op::Put(Box::new(NewRecord {
        table: RecordTable::Tokens,
        key: vec![at; 32],
        value: b"damaged".to_vec(),
        indexes: Vec::new(),
        expires: None,
        head: None,
        news: None,
    }))]);
}

fn remove(world: &World, authorization: &str, id: &str) -> Answer {
    world.send("DELETE", &format!("{DEVICES}/{id}"), &[("Authorization", authorization)], b"")
}

#[test]
fn a_device_has_access_until_it_is_removed() {
    let world = World::new();
    let made = make(&world, VIC, r#"{"name":"laptop"}"#);
    assert_eq!(made.status, 201, "{}", made.text());
    let made = made.json();
    let id = made["id"].as_str().expect("there is an id");
    let token = made["token"].as_str().expect("there is a token");
    assert_eq!((&made["name"], &made["user"], token.len()), (&json!("laptop"), &json!("vic"), 43));
    let scan = RecordScan { table: RecordTable::Tokens, index: None, range: RecordRange::All };
    let stored = world.drive.catalog().stored_page(&scan, None, 10).expect("the records are readable");
    assert_eq!(stored.len(), 1);
    assert!(!String::from_utf8_lossy(&stored[0].1.value).contains(token));

    let bearer = format!("Bearer {token}");
    assert_eq!(world.get(&bearer, "").status, 200, "a viewer may read");
    let shown = list(&world, &bearer);
    let made = "2026-01-01T00:00:00Z";
    let expected = json!({
        "id": id, "name": "laptop", "user": "vic", "made": made, "current": true,
        "online": false, "last_seen_at": null, "state": null,
    });
    assert_eq!(shown, [expected]);
    assert_eq!(list(&world, VIC)[0]["current"], false);
    let removed = [(VIC, "current"), (&*bearer, "current"), (VIC, id)];
    assert_eq!(removed.map(|(by, id)| remove(&world, by, id).status), [404, 204, 404]);
    let refused = world.get(&bearer, "");
    refused.is_problem(401, "denied");
    assert_eq!(refused.header("www-authenticate"), Some("Bearer realm=\"Larder\""));
}

#[test]
fn a_device_that_logs_in_again_stays_the_same() {
    let world = World::new();
    let first = make(&world, ANN, r#"{"name":"laptop"}"#).json();
    let again = |authorization: &str| {
        let token = first["token"].as_str().expect("there is a token");
        let headers = [
            ("Authorization", authorization),
            ("Content-Type", "application/json"),
            ("Larder-Replaces", token),
        ];
        world.send("POST", DEVICES, &headers, br#"{"name":"laptop"}"#).json()
    };
    assert_ne!(again(VIC)["id"], first["id"], "it is the device of another user");
    let second = again(ANN);
    assert_eq!(second["id"], first["id"]);
    assert_ne!(second["token"], first["token"]);
}

#[test]
fn a_repeated_registration_makes_one_device() {
    let world = World::new();
    let register = |body: &str| {
        let json = ("Content-Type", "application/json");
        let headers = [("Authorization", ANN), json, ("Idempotency-Key", "a random text")];
        world.send("POST", DEVICES, &headers, body.as_bytes())
    };
    let first = register(r#"{"name":"laptop"}"#);
    assert_eq!(first.status, 201, "{}", first.text());
    assert_eq!(register(r#"{"name":"laptop"}"#).json(), first.json(), "the same token");
    register(r#"{"name":"phone"}"#).is_problem(422, "invalid");
    assert_eq!(list(&world, ANN).len(), 1);
}

#[test]
fn removing_a_device_removes_its_records() {
    let world = World::new();
    let settings = || {
        world.drive.catalog().records_page(RawTable::Settings, None, usize::MAX).expect("the index answers")
    };
    let before = settings().len();
    let made = make(&world, ANN, r#"{"name":"laptop"}"#).json();
    let id = made["id"].as_str().expect("there is an id");
    let token = made["token"].as_str().expect("there is a token");
    let granted = world.post(&format!("Bearer {token}"), "/ranges", "application/json", b"{}");
    let range = granted.json()["range"].to_string().into_bytes();
    let record = || world.drive.catalog().record(RawTable::Settings, format!("range-of-{id}").as_bytes());
    assert_eq!(record().expect("the record is readable"), Some(range));
    assert_eq!(remove(&world, ANN, id).status, 204);
    assert_eq!(record().expect("the record is readable"), None);
    assert_eq!(settings().len() - before, 1, "only the counter of ranges remains");
}

#[test]
fn only_owners_see_and_remove_devices_of_others() {
    let world = World::new();
    let of_ann = make(&world, ANN, r#"{"name":"a"}"#).json();
    let of_vic = make(&world, VIC, r#"{"name":"v"}"#).json();
    let id = |device: &Value| device["id"].as_str().expect("there is an id").to_owned();
    assert_eq!((list(&world, ANN).len(), list(&world, VIC).len()), (2, 1));
    remove(&world, VIC, &id(&of_ann)).is_problem(404, "not-found");
    assert_eq!(remove(&world, ANN, &id(&of_vic)).status, 204);
    for strange in ["", "x", "%2e", "0000000000000000"] {
        remove(&world, ANN, strange).is_problem(404, "not-found");
    }
    // Removing a user also removes the user's devices.
    make(&world, VIC, r#"{"name":"v"}"#);
    world.team.remove_user(&Caller::operator(""), "vic").expect("the user is removed");
    assert_eq!(list(&world, ANN).len(), 1);
}

#[test]
fn a_page_of_devices_reads_no_others() {
    let world = World::new();
    let users = ["ann", "ed", "vic", "ed", "vic"];
    users.iter().for_each(|user| drop(world.device(user)));
    let app = NewToken { kind: TokenKind::App, ..NewToken::device("app") };
    let made = world.team.tokens().make(&Caller::operator("ed"), app).and_then(|made| made.commit());
    made.expect("the token is made");
    let ids = |devices: &[Value]| -> BTreeSet<String> {
        devices.iter().map(|device| device["id"].to_string()).collect()
    };
    let all = list(&world, ANN);
    assert_eq!((all.len(), ids(&all).len()), (5, 5), "each device once, and no app password");

    // The last record of all.
    damage(&world, u8::MAX);
    assert_eq!(page(&world, ANN, "limit=1").status, 200);
    page(&world, ANN, "limit=100").is_problem(500, "corrupt");
    assert_eq!(list(&world, VIC).len(), 2);
}

#[test]
fn each_call_requires_its_own_credentials() {
    let world = World::new();
    let bearer = world.device("ann");
    make(&world, &bearer, r#"{"name":"more"}"#).is_problem(403, "denied");
    let refused = world.send("POST", DEVICES, &[], b"");
    refused.is_problem(401, "denied");
    assert!(refused.header("www-authenticate").is_some_and(|value| value.starts_with("Basic ")));
    world.get(ANN, "").is_problem(401, "denied");
    let anonymous = world.send("GET", DEVICES, &[], b"");
    anonymous.is_problem(401, "denied");
    assert_eq!(anonymous.headers.get_all("www-authenticate").iter().count(), 2);
    for wrong in ["Bearer", "Bearer x", "Bearer !!!", &"Bearer ".repeat(7), "Digest x", &format!("{bearer}A")]
    {
        world.get(wrong, "").is_problem(401, "denied");
    }
}

#[test]
fn a_token_that_may_only_read_changes_nothing() {
    let world = World::new();
    world.device("ann");
    let new = NewToken { kind: TokenKind::App, scopes: Scopes::Read, ..NewToken::device("reader") };
    let made = world.team.tokens().make(&Caller::operator("ann"), new).and_then(|made| made.commit());
    let (reader, secret) = made.expect("the token is made");
    let bearer = format!("Bearer {secret}");
    assert_eq!(world.get(&bearer, "").json()["role"], "viewer");
    assert_eq!(list(&world, &bearer).len(), 1, "devices only");
    remove(&world, &bearer, &reader.id).is_problem(403, "denied");
    world.post(&bearer, "/ranges", "application/json", b"{}").is_problem(403, "denied");
    assert_eq!(world.team.tokens().count("ann").expect("the record is readable"), 2);
}

#[test]
fn a_password_change_reports_the_devices_that_remain() {
    let world = World::new();
    let set = |password: &str, body: &str| {
        let authorization = format!("Basic {}", STANDARD.encode(format!("vic:{password}")));
        let headers = [("Authorization", &authorization[..]), ("Content-Type", "application/json")];
        world.send("PUT", "/api/me/password", &headers, body.as_bytes())
    };
    world.device("vic");
    assert_eq!(set("secret", r#"{"password":"long enough"}"#).json(), json!({ "devices": 1 }));
    set("secret", r#"{"password":"long enough"}"#).is_problem(401, "denied");
    let answer = set("long enough", r#"{"password":"another one","end_devices":true}"#);
    assert_eq!(answer.json(), json!({ "devices": 0 }));
    for bad in ["", "{}", r#"{"password":""}"#, r#"{"password":1}"#, r#"{"password":"x","user":"ann"}"#] {
        set("another one", bad).is_problem(400, "invalid");
    }
}

#[test]
fn refused_clients_learn_when_to_retry() {
    let world = World::new();
    for (refusal, status, kind, wait) in
        [(AuthError::TooMany(7), 429, "rate-limited", "7"), (AuthError::Busy(2), 503, "unavailable", "2")]
    {
        let request =
            http::Request::get(DEVICES).body(http_body_util::Empty::new()).expect("the request is valid");
        let answer = world.runtime.block_on(world.api.handle(request, Err(refusal)));
        let answer = world.answer(answer);
        answer.is_problem(status, kind);
        assert_eq!(answer.header("retry-after"), Some(wait));
    }
}

#[test]
fn invalid_device_requests_are_refused() {
    let world = World::new();
    let long = format!(r#"{{"name":"{}"}}"#, "x".repeat(65));
    for body in [
        "",
        "{}",
        "[]",
        "null",
        "{\"name\":1}",
        "{\"name\":\"\"}",
        "{\"name\":\" \"}",
        "{\"name\":\"a/b\"}",
        "{\"name\":\"a\\u0000\"}",
        "{\"name\":\"a\\n\"}",
        "{\"name\":\"a\",\"role\":\"owner\"}",
        "{\"name\":\"a\"",
        "\u{fffd}",
        &long,
        &"[".repeat(8192),
    ] {
        make(&world, ANN, body).is_problem(400, "invalid");
    }
    make(&world, ANN, &" ".repeat(8193)).is_problem(413, "invalid");
    let form = [("Authorization", ANN), ("Content-Type", "application/x-www-form-urlencoded")];
    world.send("POST", DEVICES, &form, br#"{"name":"a"}"#).is_problem(415, "invalid");
    assert!(list(&world, ANN).is_empty());
}

#[test]
fn the_number_of_devices_per_user_is_bounded() {
    let world = World::new();
    for _ in 0..256 {
        world.device("vic");
    }
    make(&world, VIC, r#"{"name":"a"}"#).is_problem(409, "denied");
    assert_eq!(make(&world, ANN, r#"{"name":"a"}"#).status, 201, "other users can still create devices");
}

#[test]
fn a_removed_device_is_refused_despite_a_damaged_record() {
    let heartbeat = Duration::from_millis(20);
    let world = World::with(|settings| ApiSettings { heartbeat, ..settings });
    let bearer = world.device("ed");
    let news = format!("/api/v1/projects/home/news?after={}", world.cursor(&bearer));
    let mut news = world.open("GET", &news, &[("Authorization", &bearer)], b"").into_body();
    damage(&world, 0);
    assert!(world.team.tokens().devices(None, None, 10).is_err(), "a damaged record");

    // A request that was authenticated before the removal.
    let secret = bearer.strip_prefix("Bearer ").expect("the header has a token");
    let caller =
        world.team.callers().token_caller(secret).expect("the index answers").expect("the token is known");
    let change = || {
        let request = http::Request::post("/api/v1/projects/home/ranges")
            .header("Content-Type", "application/json")
            .body(http_body_util::Full::<bytes::Bytes>::from("{}"))
            .expect("the request is valid");
        world.answer(world.runtime.block_on(world.api.handle(request, Ok(caller.clone()))))
    };
    assert_eq!(change().status, 200);
    assert_eq!(world.next(&mut news).expect("the server sends a heartbeat"), ":\n\n");
    let id = &caller.token().expect("the caller is a device").id;
    world.team.tokens().remove(&caller, id).expect("the device is removed");
    change().is_problem(403, "denied");
    while world.next(&mut news).is_some() {}
}
