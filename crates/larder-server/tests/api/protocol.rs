//! Replays the examples of PROTOCOL.md in order and compares the server's responses.

use crate::support::{World, noise_from};
use http_body_util::BodyExt;
use larder_core::{NodeId, hex};
use larder_store::Op;
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{RawTable, XattrMode};
use serde_json::Value;
use std::sync::atomic::AtomicU64;

const TEXT: &str = include_str!("../../../larder-device-proto/PROTOCOL.md");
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

#[test]
fn every_example_matches_the_servers_response() {
    // The examples show generated ids and tokens, so other tests must not draw from the same
    // sequence. This seed produces the values in the document.
    static STATE: AtomicU64 = AtomicU64::new(0x303f_9a64_9fe8_3050);
    let world = World::with_random(|bytes| noise_from(&STATE, bytes), |settings| settings);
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
    let key = settings::CURSOR_KEY.to_vec();
    world.commit(vec![Op::SetRecord {
        table: RawTable::Settings,
        key,
        value: Some(CURSOR_ENCRYPTION_KEY.to_vec()),
    }]);

    let blocks = TEXT.split("```http\n").skip(1);
    let blocks: Vec<&str> = blocks
        .map(|rest| {
            rest.split_once("\n```")
                .expect("the code block is closed")
                .0
        })
        .collect();
    assert!(
        blocks.len() >= 24 && blocks.len().is_multiple_of(2),
        "{} blocks",
        blocks.len()
    );
    let mut mismatches = Vec::new();
    for pair in blocks.chunks(2) {
        let request = parse_example(pair[0]);
        let expected = parse_example(pair[1]);
        let (method, path) = request
            .first_line
            .split_once(' ')
            .expect("the line has a method and a path");
        let response = world.send_streaming(method, path, &request.headers, &request.body);
        let (head, mut body) = response.into_parts();
        let is_stream = head
            .headers
            .get("content-type")
            .is_some_and(|media| media == "text/event-stream");
        let body = if is_stream {
            world
                .next_frame(&mut body)
                .expect("the server sends an event")
        } else {
            world
                .runtime
                .block_on(body.collect())
                .expect("the whole body arrives")
                .to_bytes()
        };
        let media = head
            .headers
            .get("content-type")
            .map_or("", |media| media.to_str().expect("the value is UTF-8"));
        let text = match media {
            "application/octet-stream" => format!("hex {}", hex::encode(&body)),
            _ => String::from_utf8_lossy(&body).into_owned(),
        };
        let actual = format!(
            "{}\n\n{}\n{:#?}\n\n{text}\n",
            pair[0], head.status, head.headers
        );
        let same_body = match serde_json::from_slice::<Value>(&body) {
            Ok(actual) => {
                serde_json::from_slice::<Value>(&expected.body).is_ok_and(|body| body == actual)
            }
            Err(_) => body.trim_ascii_end() == expected.body.trim_ascii_end(),
        };
        let same_headers = expected.headers.iter().all(|(name, value)| {
            head.headers
                .get_all(*name)
                .iter()
                .any(|actual| actual == value)
        });
        if !(same_body && same_headers && head.status.to_string() == expected.first_line) {
            mismatches.push(actual);
        }
    }
    assert!(
        mismatches.is_empty(),
        "the server's actual responses:\n{}",
        mismatches.join("\n----\n")
    );
}
