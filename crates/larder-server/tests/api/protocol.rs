//! Replays the examples of PROTOCOL.md in order and compares the server's responses.

use crate::support::{World, noise_from};
use http_body_util::BodyExt;
use larder_core::{NodeId, hex};
use larder_store::Op;
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{RawTable, XattrMode};
use serde_json::Value;
use std::sync::atomic::AtomicU64;

const TEXT: &str = include_str!("../../../larder-protocol/PROTOCOL.md");
/// The key with which the cursors in the document are sealed.
const SEAL_KEY: [u8; 32] = [7; 32];

/// A request or a response as shown in the document.
struct Shown<'a> {
    first: &'a str,
    headers: Vec<(&'a str, &'a str)>,
    body: Vec<u8>,
}

fn shown(block: &str) -> Shown<'_> {
    let (head, body) = block.split_once("\n\n").unwrap_or((block, ""));
    let mut lines = head.lines();
    let first = lines.next().expect("there is a first line");
    let headers = lines.map(|line| line.split_once(": ").expect("the line has a colon")).collect();
    // Binary bodies are shown in hexadecimal.
    let body = match body.strip_prefix("hex ") {
        Some(digits) => {
            let digits: String = digits.split_whitespace().collect();
            let pairs =
                digits.as_bytes().chunks(2).map(|pair| std::str::from_utf8(pair).expect("two digits"));
            pairs.map(|pair| u8::from_str_radix(pair, 16).expect("the digits are hexadecimal")).collect()
        }
        None => body.as_bytes().to_vec(),
    };
    Shown { first, headers, body }
}

#[test]
fn every_example_matches_the_servers_response() {
    // The examples show generated ids and tokens, so other tests must not draw from the same sequence.
    static STATE: AtomicU64 = AtomicU64::new(1);
    let world = World::with_random(|bytes| noise_from(&STATE, bytes), |settings| settings);
    let docs = world.folder(NodeId::ROOT, "docs");
    world.clock.advance(1_000_000_000);
    let file = world.put(docs.id, "50% off.txt", b"hello, larder\n");
    let name = b"user.colour".to_vec();
    let value = Some(b"green".to_vec());
    world.commit(vec![Op::SetXattr { node: file.id, name, value, mode: XattrMode::Any }]);
    let key = settings::SEAL_KEY.to_vec();
    world.commit(vec![Op::SetRecord { table: RawTable::Settings, key, value: Some(SEAL_KEY.to_vec()) }]);

    let blocks = TEXT.split("```http\n").skip(1);
    let blocks: Vec<&str> = blocks.map(|rest| rest.split_once("\n```").expect("an end").0).collect();
    assert!(blocks.len() >= 24 && blocks.len().is_multiple_of(2), "{} blocks", blocks.len());
    let mut faults = Vec::new();
    for pair in blocks.chunks(2) {
        let request = shown(pair[0]);
        let expected = shown(pair[1]);
        let (method, path) = request.first.split_once(' ').expect("the line has a method and a path");
        let response = world.open(method, path, &request.headers, &request.body);
        let (head, mut body) = response.into_parts();
        let endless = head.headers.get("content-type").is_some_and(|media| media == "text/event-stream");
        let body = if endless {
            world.next(&mut body).expect("the server sends an event")
        } else {
            world.runtime.block_on(body.collect()).expect("the whole body arrives").to_bytes()
        };
        let media =
            head.headers.get("content-type").map_or("", |media| media.to_str().expect("the value is text"));
        let text = match media {
            "application/octet-stream" => format!("hex {}", hex::digits(&body)),
            _ => String::from_utf8_lossy(&body).into_owned(),
        };
        let real = format!("{}\n\n{}\n{:#?}\n\n{text}\n", pair[0], head.status, head.headers);
        let same_body = match serde_json::from_slice::<Value>(&body) {
            Ok(real) => serde_json::from_slice::<Value>(&expected.body).is_ok_and(|body| body == real),
            Err(_) => body.trim_ascii_end() == expected.body.trim_ascii_end(),
        };
        let same_headers = expected
            .headers
            .iter()
            .all(|(name, value)| head.headers.get_all(*name).iter().any(|real| real == value));
        if !(same_body && same_headers && head.status.to_string() == expected.first) {
            faults.push(real);
        }
    }
    assert!(faults.is_empty(), "the server's actual responses:\n{}", faults.join("\n----\n"));
}
