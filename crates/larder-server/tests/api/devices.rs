//! Devices are created with a password, authenticate with a token, and lose access when they are
//! removed.

use crate::support::{TestResponse, World};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use larder_api_common::{ApiSettings, AuthError};
use larder_services::{Caller, NewToken, Scopes, TokenKind};
use larder_store::Op;
use larder_store::catalog::{NewRecord, RawTable, RecordRange, RecordScan, RecordTable};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

const ANN: &str = "Basic YW5uOnNlY3JldA==";
const VIC: &str = "Basic dmljOnNlY3JldA==";
const DEVICES: &str = "/api/devices";

fn create_device(world: &World, authorization: &str, body: &str) -> TestResponse {
    let headers = [
        ("Authorization", authorization),
        ("Content-Type", "application/json"),
    ];
    world.send("POST", DEVICES, &headers, body.as_bytes())
}

/// Returns a page of the devices that the caller may see.
fn page(world: &World, authorization: &str, query: &str) -> TestResponse {
    world.send(
        "GET",
        &format!("{DEVICES}?{query}"),
        &[("Authorization", authorization)],
        b"",
    )
}

/// Returns all devices that the caller may see, read in pages of two.
fn list(world: &World, authorization: &str) -> Vec<Value> {
    let mut devices = Vec::new();
    let mut query = "limit=2".to_owned();
    loop {
        let page = page(world, authorization, &query).json();
        let items = page["items"].as_array().expect("there is a list");
        assert!(items.len() <= 2, "{page}");
        devices.extend(items.iter().cloned());
        let Some(next) = page["next_cursor"].as_str() else {
            return devices;
        };
        query = format!("limit=2&cursor={next}");
    }
}

/// Stores a corrupt token record whose key is the byte `key_byte` repeated 32 times.
fn store_corrupt_token(world: &World, key_byte: u8) {
    world.commit(vec![Op::Put(Box::new(NewRecord {
        table: RecordTable::Tokens,
        key: vec![key_byte; 32],
        value: b"damaged".to_vec(),
        indexes: Vec::new(),
        expires: None,
        manifest_root: None,
        feed_project: None,
    }))]);
}

fn remove(world: &World, authorization: &str, id: &str) -> TestResponse {
    world.send(
        "DELETE",
        &format!("{DEVICES}/{id}"),
        &[("Authorization", authorization)],
        b"",
    )
}

#[test]
fn a_device_has_access_until_it_is_removed() {
    let world = World::new();
    let created = create_device(&world, VIC, r#"{"name":"laptop"}"#);
    assert_eq!(created.status, 201, "{}", created.text());
    let created = created.json();
    let id = created["id"].as_str().expect("there is an id");
    let token = created["token"].as_str().expect("there is a token");
    assert_eq!(
        (&created["name"], &created["user"], token.len()),
        (&json!("laptop"), &json!("vic"), 43)
    );
    let scan = RecordScan {
        table: RecordTable::Tokens,
        index: None,
        range: RecordRange::All,
    };
    let stored = world
        .drive
        .catalog()
        .versioned_records_page(&scan, None, 10)
        .expect("the records are readable");
    assert_eq!(stored.len(), 1);
    assert!(!String::from_utf8_lossy(&stored[0].1.value).contains(token));

    let bearer = format!("Bearer {token}");
    assert_eq!(world.get(&bearer, "").status, 200, "a viewer may read");
    let listed = list(&world, &bearer);
    let created = "2026-01-01T00:00:00Z";
    let expected = json!({
        "id": id, "name": "laptop", "user": "vic", "created_at": created, "current": true,
        "online": false, "last_seen_at": null, "state": null,
    });
    assert_eq!(listed, [expected]);
    assert_eq!(list(&world, VIC)[0]["current"], false);
    let removed = [(VIC, "current"), (&*bearer, "current"), (VIC, id)];
    assert_eq!(
        removed.map(|(authorization, id)| remove(&world, authorization, id).status),
        [404, 204, 404]
    );
    let rejected = world.get(&bearer, "");
    rejected.assert_problem(401, "denied");
    assert_eq!(
        rejected.header("www-authenticate"),
        Some("Bearer realm=\"Larder\"")
    );
}

#[test]
fn device_keeps_its_id_when_it_logs_in_again() {
    let world = World::new();
    let first = create_device(&world, ANN, r#"{"name":"laptop"}"#).json();
    let log_in_again = |authorization: &str| {
        let token = first["token"].as_str().expect("there is a token");
        let headers = [
            ("Authorization", authorization),
            ("Content-Type", "application/json"),
            ("Larder-Replaces", token),
        ];
        world
            .send("POST", DEVICES, &headers, br#"{"name":"laptop"}"#)
            .json()
    };
    assert_ne!(
        log_in_again(VIC)["id"],
        first["id"],
        "the token belongs to another user's device"
    );
    let second = log_in_again(ANN);
    assert_eq!(second["id"], first["id"]);
    assert_ne!(second["token"], first["token"]);
}

#[test]
fn repeated_registration_creates_one_device() {
    let world = World::new();
    let register = |body: &str| {
        let json = ("Content-Type", "application/json");
        let headers = [
            ("Authorization", ANN),
            json,
            ("Idempotency-Key", "a random text"),
        ];
        world.send("POST", DEVICES, &headers, body.as_bytes())
    };
    let first = register(r#"{"name":"laptop"}"#);
    assert_eq!(first.status, 201, "{}", first.text());
    assert_eq!(
        register(r#"{"name":"laptop"}"#).json(),
        first.json(),
        "the same token"
    );
    register(r#"{"name":"phone"}"#).assert_problem(422, "invalid");
    assert_eq!(list(&world, ANN).len(), 1);
}

#[test]
fn removing_a_device_removes_its_records() {
    let world = World::new();
    let settings = || {
        world
            .drive
            .catalog()
            .records_page(RawTable::Settings, None, usize::MAX)
            .expect("the index lookup succeeds")
    };
    let before = settings().len();
    let created = create_device(&world, ANN, r#"{"name":"laptop"}"#).json();
    let id = created["id"].as_str().expect("there is an id");
    let token = created["token"].as_str().expect("there is a token");
    let granted = world.post(
        &format!("Bearer {token}"),
        "/ranges",
        "application/json",
        b"{}",
    );
    let range = granted.json()["range"].to_string().into_bytes();
    let record = || {
        world
            .drive
            .catalog()
            .record(RawTable::Settings, format!("range-of-{id}").as_bytes())
    };
    assert_eq!(record().expect("the record is readable"), Some(range));
    assert_eq!(remove(&world, ANN, id).status, 204);
    assert_eq!(record().expect("the record is readable"), None);
    assert_eq!(
        settings().len() - before,
        1,
        "only the range counter remains"
    );
}

#[test]
fn only_owners_see_and_remove_other_users_devices() {
    let world = World::new();
    let anns_device = create_device(&world, ANN, r#"{"name":"a"}"#).json();
    let vics_device = create_device(&world, VIC, r#"{"name":"v"}"#).json();
    let id = |device: &Value| device["id"].as_str().expect("there is an id").to_owned();
    assert_eq!((list(&world, ANN).len(), list(&world, VIC).len()), (2, 1));
    remove(&world, VIC, &id(&anns_device)).assert_problem(404, "not-found");
    assert_eq!(remove(&world, ANN, &id(&vics_device)).status, 204);
    for bad_id in ["", "x", "%2e", "0000000000000000"] {
        remove(&world, ANN, bad_id).assert_problem(404, "not-found");
    }
    // Removing a user also removes the user's devices.
    create_device(&world, VIC, r#"{"name":"v"}"#);
    world
        .services
        .remove_user(&Caller::operator(""), "vic")
        .expect("the user is removed");
    assert_eq!(list(&world, ANN).len(), 1);
}

#[test]
fn listing_a_page_reads_only_that_page() {
    let world = World::new();
    let users = ["ann", "ed", "vic", "ed", "vic"];
    users.iter().for_each(|user| drop(world.device(user)));
    let app = NewToken {
        kind: TokenKind::App,
        ..NewToken::device("app")
    };
    let created = world
        .services
        .tokens()
        .create(&Caller::operator("ed"), app)
        .and_then(|created| created.commit());
    created.expect("the token is created");
    let ids = |devices: &[Value]| -> BTreeSet<String> {
        devices
            .iter()
            .map(|device| device["id"].to_string())
            .collect()
    };
    let all = list(&world, ANN);
    assert_eq!(
        (all.len(), ids(&all).len()),
        (5, 5),
        "each device once, and no app password"
    );

    // This record sorts last.
    store_corrupt_token(&world, u8::MAX);
    assert_eq!(page(&world, ANN, "limit=1").status, 200);
    page(&world, ANN, "limit=100").assert_problem(500, "corrupt");
    assert_eq!(list(&world, VIC).len(), 2);
}

#[test]
fn each_call_requires_its_own_credentials() {
    let world = World::new();
    let bearer = world.device("ann");
    create_device(&world, &bearer, r#"{"name":"more"}"#).assert_problem(403, "denied");
    let rejected = world.send("POST", DEVICES, &[], b"");
    rejected.assert_problem(401, "denied");
    assert!(
        rejected
            .header("www-authenticate")
            .is_some_and(|value| value.starts_with("Basic "))
    );
    world.get(ANN, "").assert_problem(401, "denied");
    let anonymous = world.send("GET", DEVICES, &[], b"");
    anonymous.assert_problem(401, "denied");
    assert_eq!(
        anonymous.headers.get_all("www-authenticate").iter().count(),
        2
    );
    for wrong in [
        "Bearer",
        "Bearer x",
        "Bearer !!!",
        &"Bearer ".repeat(7),
        "Digest x",
        &format!("{bearer}A"),
    ] {
        world.get(wrong, "").assert_problem(401, "denied");
    }
}

#[test]
fn read_only_token_cannot_make_changes() {
    let world = World::new();
    world.device("ann");
    let new = NewToken {
        kind: TokenKind::App,
        scopes: Scopes::Read,
        ..NewToken::device("reader")
    };
    let created = world
        .services
        .tokens()
        .create(&Caller::operator("ann"), new)
        .and_then(|created| created.commit());
    let (reader, secret) = created.expect("the token is created");
    let bearer = format!("Bearer {secret}");
    assert_eq!(world.get(&bearer, "").json()["role"], "viewer");
    assert_eq!(list(&world, &bearer).len(), 1, "devices only");
    remove(&world, &bearer, &reader.id).assert_problem(403, "denied");
    world
        .post(&bearer, "/ranges", "application/json", b"{}")
        .assert_problem(403, "denied");
    assert_eq!(
        world
            .services
            .tokens()
            .count("ann")
            .expect("the record is readable"),
        2
    );
}

#[test]
fn a_password_change_reports_the_devices_that_remain() {
    let world = World::new();
    let set = |password: &str, body: &str| {
        let authorization = format!("Basic {}", STANDARD.encode(format!("vic:{password}")));
        let headers = [
            ("Authorization", &authorization[..]),
            ("Content-Type", "application/json"),
        ];
        world.send("PUT", "/api/me/password", &headers, body.as_bytes())
    };
    world.device("vic");
    let changed = set("secret", r#"{"password":"long enough"}"#).json();
    assert_eq!(
        (&changed["devices"], &changed["credentials"][0]["name"]),
        (&json!(1), &json!("test"))
    );
    set("secret", r#"{"password":"long enough"}"#).assert_problem(401, "denied");
    let response = set(
        "long enough",
        r#"{"password":"another one","revoke_devices":true}"#,
    );
    assert_eq!(
        response.json(),
        json!({ "devices": 0, "credentials": [], "share_links": 0 })
    );
    for bad in [
        "",
        "{}",
        r#"{"password":""}"#,
        r#"{"password":1}"#,
        r#"{"password":"x","user":"ann"}"#,
    ] {
        set("another one", bad).assert_problem(400, "invalid");
    }
}

#[test]
fn rejected_clients_learn_when_to_retry() {
    let world = World::new();
    for (rejection, status, kind, wait) in [
        (AuthError::RateLimited(7), 429, "rate-limited", "7"),
        (AuthError::Busy(2), 503, "unavailable", "2"),
    ] {
        let request = http::Request::get(DEVICES)
            .body(http_body_util::Empty::new())
            .expect("the request is valid");
        let response = world
            .runtime
            .block_on(world.api.handle(request, Err(rejection)));
        let response = world.response(response);
        response.assert_problem(status, kind);
        assert_eq!(response.header("retry-after"), Some(wait));
    }
}

#[test]
fn invalid_device_requests_are_rejected() {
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
        create_device(&world, ANN, body).assert_problem(400, "invalid");
    }
    create_device(&world, ANN, &" ".repeat(8193)).assert_problem(413, "invalid");
    let form = [
        ("Authorization", ANN),
        ("Content-Type", "application/x-www-form-urlencoded"),
    ];
    world
        .send("POST", DEVICES, &form, br#"{"name":"a"}"#)
        .assert_problem(415, "invalid");
    assert!(list(&world, ANN).is_empty());
}

#[test]
fn the_number_of_devices_per_user_is_bounded() {
    let world = World::new();
    for _ in 0..256 {
        world.device("vic");
    }
    create_device(&world, VIC, r#"{"name":"a"}"#).assert_problem(409, "denied");
    assert_eq!(
        create_device(&world, ANN, r#"{"name":"a"}"#).status,
        201,
        "other users can still create devices"
    );
}

#[test]
fn a_removed_device_is_rejected_despite_a_damaged_record() {
    let heartbeat_interval = Duration::from_millis(20);
    let world = World::with(|settings| ApiSettings {
        heartbeat_interval,
        ..settings
    });
    let bearer = world.device("ed");
    let mut notifications = world.follow(&bearer);
    store_corrupt_token(&world, 0);
    assert!(
        world.services.tokens().devices(None, None, 10).is_err(),
        "a damaged record"
    );

    // A request that was authenticated before the removal.
    let secret = bearer
        .strip_prefix("Bearer ")
        .expect("the header has a token");
    let caller = world
        .services
        .callers()
        .token_caller(secret)
        .expect("the index lookup succeeds")
        .expect("the token is known");
    let change = || {
        let request = http::Request::post("/api/v1/projects/home/ranges")
            .header("Content-Type", "application/json")
            .body(http_body_util::Full::<bytes::Bytes>::from("{}"))
            .expect("the request is valid");
        world.response(
            world
                .runtime
                .block_on(world.api.handle(request, Ok(caller.clone()))),
        )
    };
    assert_eq!(change().status, 200);
    assert_eq!(
        world
            .next_frame(&mut notifications)
            .expect("the server sends a heartbeat"),
        ":\n\n"
    );
    let id = &caller.token().expect("the caller is a device").id;
    world
        .services
        .tokens()
        .remove(&caller, id)
        .expect("the device is removed");
    change().assert_problem(403, "denied");
    while world.next_frame(&mut notifications).is_some() {}
}
