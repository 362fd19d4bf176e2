//! Replays the examples of PROTOCOL.md and the requests of a 0.1.0 device, and compares the
//! server's responses.

use crate::support::{TestResponse, World, noise_from};
use http_body_util::{BodyExt, Full};
use larder_api_common::Body;
use larder_core::{NodeId, hex};
use larder_device_proto::{
    RulesRecord, WireChanges, WireCheckResponse, WireDepartures, WireDeviceNews, WireDrive,
    WireHostedOnly, WireIdRange, WireLockedFiles, WireNode, WirePage, WireProblem, WireProject,
    WirePushResponse, WireResolvedPath, WireStatePage, WireTreePage,
};
use larder_rest_proto::{DeviceCommands, NextRun, RegisteredDevice, SyncedLimits};
use larder_store::Op;
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{RawTable, XattrMode};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::atomic::AtomicU64;

const TEXT: &str = include_str!("../../../larder-device-proto/PROTOCOL.md");
const TEXT_0_1_0: &str = include_str!("protocol-0.1.0.md");
/// The fields whose values a device only stores and sends back.
const OPAQUE_FIELDS: [&str; 3] = ["cursor", "token", "account"];
/// The fields with text for people, which may be reworded.
const MESSAGE_FIELDS: [&str; 3] = ["detail", "hint", "message"];
/// The key that encrypts the cursors in the document.
const CURSOR_ENCRYPTION_KEY: [u8; 32] = [7; 32];

/// A request or a response as shown in the document.
struct Example<'a> {
    first_line: &'a str,
    headers: Vec<(&'a str, &'a str)>,
    body: Vec<u8>,
}

fn parse_example(block: &str) -> Example<'_> {
    let (head, body) = block.split_once("\n\n").unwrap_or((block, ""));
    let mut lines = head.lines();
    let first_line = lines.next().expect("there is a first line");
    let headers = lines
        .map(|line| line.split_once(": ").expect("the line has a colon"))
        .collect();
    // Binary bodies are shown in hexadecimal.
    let body = match body.strip_prefix("hex ") {
        Some(digits) => {
            let digits: String = digits.split_whitespace().collect();
            let pairs = digits
                .as_bytes()
                .chunks(2)
                .map(|pair| std::str::from_utf8(pair).expect("two digits"));
            pairs
                .map(|pair| u8::from_str_radix(pair, 16).expect("the digits are hexadecimal"))
                .collect()
        }
        None => body.as_bytes().to_vec(),
    };
    Example {
        first_line,
        headers,
        body,
    }
}

/// Returns the requests and responses in a document.
fn exchanges(text: &str) -> Vec<[&str; 2]> {
    let blocks = text.split("```http\n").skip(1);
    let blocks: Vec<&str> = blocks
        .map(|rest| {
            rest.split_once("\n```")
                .expect("the code block is closed")
                .0
        })
        .collect();
    let (pairs, rest) = blocks.as_chunks();
    assert!(
        pairs.len() >= 12 && rest.is_empty(),
        "{} blocks",
        blocks.len()
    );
    pairs.to_vec()
}

/// Adds the folder and the file that the examples are about.
fn add_example_file(world: &World) {
    let docs = world.folder(NodeId::ROOT, "docs");
    world.clock.advance(1_000_000_000);
    let file = world.put(docs.id, "50% off.txt", b"hello, larder\n");
    let name = b"user.colour".to_vec();
    let value = Some(b"green".to_vec());
    world.commit(vec![Op::SetXattr {
        node: file.id,
        name,
        value,
        mode: XattrMode::Any,
    }]);
}

/// Sends a request. If it opens a stream, the body of the result is the first event, and the stream
/// is added to `streams`, which keeps the device online.
fn send(world: &World, request: &str, streams: &mut Vec<Body>) -> TestResponse {
    let request = parse_example(request);
    let (method, path) = request
        .first_line
        .split_once(' ')
        .expect("the line has a method and a path");
    let response = world.send_streaming(method, path, &request.headers, &request.body);
    let media = response.headers().get("content-type");
    if media.is_none_or(|media| media != "text/event-stream") {
        return world.response(response);
    }

    let (head, mut stream) = response.into_parts();
    let event = world.next_frame(&mut stream).expect("an event arrives");
    streams.push(stream);
    let body = Full::new(event).map_err(|never| match never {});
    world.response(http::Response::from_parts(head, body.boxed_unsync()))
}

/// Returns true if a response has the status and the headers of `expected`.
fn has_head(response: &TestResponse, expected: &Example) -> bool {
    let status = http::StatusCode::from_u16(response.status).expect("the status is valid");
    status.to_string() == expected.first_line
        && expected.headers.iter().all(|(name, value)| {
            let mut values = response.headers.get_all(*name).into_iter();
            values.any(|actual| actual == value)
        })
}

/// Returns the JSON in a body or in a `device` event.
fn parse_json(body: &[u8]) -> Option<Value> {
    let body = body.strip_prefix(b"event: device\ndata: ").unwrap_or(body);
    serde_json::from_slice(body).ok()
}

fn describe(request: &str, response: &TestResponse) -> String {
    let text = match response.header("content-type") {
        Some("application/octet-stream") => format!("hex {}", hex::encode(&response.body)),
        _ => String::from_utf8_lossy(&response.body).into_owned(),
    };
    let TestResponse {
        status, headers, ..
    } = response;
    format!("{request}\n\n{status}\n{headers:#?}\n\n{text}\n")
}

#[test]
fn every_example_matches_the_servers_response() {
    // The examples show generated ids and tokens, so other tests must not draw from the same
    // sequence. This seed produces the values in the document.
    static STATE: AtomicU64 = AtomicU64::new(0x303f_9a64_9fe8_3050);
    let world = World::with_random(|bytes| noise_from(&STATE, bytes), |settings| settings);
    add_example_file(&world);
    let key = settings::CURSOR_KEY.to_vec();
    world.commit(vec![Op::SetRecord {
        table: RawTable::Settings,
        key,
        value: Some(CURSOR_ENCRYPTION_KEY.to_vec()),
    }]);

    let mut mismatches = Vec::new();
    for [request, expected] in exchanges(TEXT) {
        let expected = parse_example(expected);
        let response = send(&world, request, &mut Vec::new());
        let has_body = match serde_json::from_slice::<Value>(&response.body) {
            Ok(actual) => parse_json(&expected.body) == Some(actual),
            Err(_) => response.body.trim_ascii_end() == expected.body.trim_ascii_end(),
        };
        if !(has_body && has_head(&response, &expected)) {
            mismatches.push(describe(request, &response));
        }
    }
    assert!(
        mismatches.is_empty(),
        "the server's actual responses:\n{}",
        mismatches.join("\n----\n")
    );
}

/// Returns true if `actual` has all fields of `expected`, with the same values. Where the server
/// chooses a value, the recorded and the actual value are added to `chosen` instead.
fn extends(actual: &Value, expected: &Value, chosen: &mut Vec<[String; 2]>) -> bool {
    match (actual, expected) {
        (Value::Array(actual), Value::Array(expected)) => {
            let mut items = actual.iter().zip(expected);
            actual.len() == expected.len()
                && items.all(|(actual, expected)| extends(actual, expected, chosen))
        }
        (Value::Object(actual), Value::Object(expected)) => {
            let is_new_device = expected.contains_key("token");
            expected.iter().all(|(name, expected)| {
                let name = name.as_str();
                let is_chosen = OPAQUE_FIELDS.contains(&name) || (is_new_device && name == "id");
                match (actual.get(name), expected) {
                    (Some(Value::String(actual)), Value::String(expected)) if is_chosen => {
                        chosen.push([expected.clone(), actual.clone()]);
                        true
                    }
                    (Some(Value::String(_)), _) if MESSAGE_FIELDS.contains(&name) => true,
                    (Some(actual), _) => extends(actual, expected, chosen),
                    (None, _) => false,
                }
            })
        }
        _ => actual == expected,
    }
}

#[test]
fn a_device_of_0_1_0_gets_every_field_that_it_expects() {
    let mut world = World::new();
    world.api.add_limiter();
    let helper = world.device("ed");
    let mut chosen = vec![["EMPTY-DRIVE".to_owned(), world.cursor(&helper)]];
    let headers = [("Authorization", helper.as_str())];
    world.send("DELETE", "/api/devices/current", &headers, b"");
    add_example_file(&world);

    let mut streams = Vec::new();
    for exchange in exchanges(TEXT_0_1_0) {
        let [request, expected] = exchange.map(|text| {
            let mut text = text.to_owned();
            for [recorded, actual] in &chosen {
                text = text.replace(recorded, actual);
            }
            text
        });
        let expected = parse_example(&expected);
        let response = send(&world, &request, &mut streams);

        let has_body = match (parse_json(&response.body), parse_json(&expected.body)) {
            (Some(actual), Some(expected)) => extends(&actual, &expected, &mut chosen),
            _ => response.body.trim_ascii_end() == expected.body.trim_ascii_end(),
        };
        assert!(
            has_body && has_head(&response, &expected),
            "{}",
            describe(&request, &response)
        );
    }
}

/// Adds a field to every object, except to changes and to maps, whose keys are data.
fn add_unknown_fields(value: &mut Value, field: &str) {
    match value {
        Value::Array(items) => {
            for item in items {
                add_unknown_fields(item, field);
            }
        }
        Value::Object(fields) => {
            for (name, inner) in fields.iter_mut() {
                add_unknown_fields(inner, name);
            }
            if !["changes", "anchors", "xattrs", "moved"].contains(&field) {
                fields.insert("added_later".to_owned(), json!({ "a": [1] }));
            }
        }
        _ => {}
    }
}

#[test]
fn a_device_ignores_fields_that_a_later_server_adds() {
    fn decode<T: DeserializeOwned>(body: Value) -> serde_json::Result<()> {
        serde_json::from_value::<T>(body).map(drop)
    }

    for [request, response] in exchanges(TEXT_0_1_0) {
        let Some(mut body) = parse_json(&parse_example(response).body) else {
            continue;
        };
        add_unknown_fields(&mut body, "");

        let line = parse_example(request).first_line;
        let call = line.split('?').next().unwrap_or(line);
        let decoded = match call.rsplit('/').next().unwrap_or(call) {
            _ if !response.starts_with('2') => decode::<WireProblem>(body),
            "devices" if call.starts_with("POST") => decode::<RegisteredDevice>(body),
            // Only commands make these requests.
            "devices" | "password" => continue,
            "drive" => decode::<WireDrive>(body),
            "home" => decode::<WireProject>(body),
            "3" => decode::<WireNode>(body),
            "rules" => decode::<RulesRecord>(body),
            "entries" => decode::<WirePage>(body),
            "tree" => decode::<WireTreePage>(body),
            "lookup" => decode::<WireResolvedPath>(body),
            "states" => decode::<WireStatePage>(body),
            "moved" => decode::<WireDepartures>(body),
            "linked" => decode::<larder_device_proto::WireNodeIds>(body),
            "changes" => decode::<WireChanges>(body),
            "news" => decode::<WireDeviceNews>(body),
            "check" => decode::<WireCheckResponse>(body),
            "ranges" => decode::<WireIdRange>(body),
            "editing" => decode::<WireLockedFiles>(body),
            "commits" => decode::<WirePushResponse>(body),
            "only" => decode::<WireHostedOnly>(body),
            "report" => decode::<DeviceCommands>(body),
            "limit-sync" => decode::<SyncedLimits>(body),
            "runs" => decode::<NextRun>(body),
            _ => panic!("no type is listed for the response to {line}"),
        };
        decoded.unwrap_or_else(|error| panic!("{line}: {error}"));
    }
}
