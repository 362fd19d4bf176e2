//! Tests that responses use bounded memory, which counts against their user until the client has
//! read them. Otherwise, a few small requests could exhaust the server's memory.

use crate::support::World;
use http_body::Body as _;
use larder_api_common::ApiSettings;
use larder_core::NodeId;
use larder_http::MemoryBudget;
use larder_store::Op;
use larder_store::catalog::XattrMode;
use serde_json::{Value, json};

const ROOT: NodeId = NodeId::ROOT;
const JSON: &str = "application/json";

/// Gives a node almost 1 MiB of extended attributes.
fn add_large_xattrs(world: &World, node: NodeId) {
    let set = |number: u8| {
        let value = Some(vec![number; 60_000]);
        Op::SetXattr {
            node,
            name: vec![b'u', number],
            value,
            mode: XattrMode::Any,
        }
    };
    world.commit((1..17).map(set).collect());
}

#[test]
fn response_counts_against_the_budget_until_it_is_read() {
    let budget = MemoryBudget::default();
    let shared = budget.clone();
    let world = World::with(|settings| ApiSettings {
        budget: shared,
        ..settings
    });
    let ann = world.device("ann");
    let headers = |media| [("Authorization", ann.as_str()), ("Content-Type", media)];
    let start = world
        .send("GET", "/api/projects/home/events", &headers(JSON), b"")
        .json();
    add_large_xattrs(&world, ROOT);
    for number in 0..300 {
        world.folder(ROOT, &format!("{number}{}", "x".repeat(250)));
    }
    let since = start["cursor"].as_str().expect("there is a cursor");
    let events = format!("/api/projects/home/events?limit=1000&since={since}");
    let entry =
        r#"{"op":"00112233445566778899aabbccddeeff","steps":[{"attrs":{"node":"1","mode":493}}]}"#;
    let entries = format!(r#"{{"entries":[{entry}]}}"#);
    let chunks = [1, 0, 0, 0, b'x'].repeat(10_000);
    for (method, path, media, body) in [
        ("GET", "/api/v1/projects/home", JSON, &b""[..]),
        ("GET", "/api/v1/projects/home/nodes/1", JSON, b""),
        (
            "POST",
            "/api/v1/projects/home/commits",
            JSON,
            entries.as_bytes(),
        ),
        (
            "POST",
            "/api/v1/projects/home/chunks",
            "application/octet-stream",
            &chunks,
        ),
        ("GET", events.as_str(), JSON, b""),
    ] {
        let free_bytes = budget.free_bytes();
        let response = world.send_streaming(method, path, &headers(media), body);
        let length = response
            .body()
            .size_hint()
            .exact()
            .expect("the length is known") as usize;
        assert!(
            response.status() == 200 && length > 64 << 10,
            "{path}: {}, {length} bytes",
            response.status()
        );
        assert!(free_bytes - budget.free_bytes() >= length, "{path}");
    }
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn response_is_bounded_for_an_entry_that_touches_many_nodes() {
    let world = World::new();
    let ann = world.device("ann");
    // Together, these folders are 25 MB of JSON.
    let step = |number: u8| {
        let folder = world.folder(ROOT, &number.to_string()).id;
        add_large_xattrs(&world, folder);
        json!({ "attrs": { "node": folder.to_string(), "mode": 448 } })
    };
    let steps: Vec<Value> = (0..20).map(step).collect();
    let entries = json!({ "entries": [{ "op": "1".repeat(32), "steps": steps }] });
    let response = world.post(&ann, "/commits", JSON, entries.to_string().as_bytes());
    assert_eq!(
        response.json()["done"],
        1,
        "the entry is applied as a whole"
    );
    assert!(
        response.body.len() < 20 << 20,
        "{} bytes",
        response.body.len()
    );
}
