//! The paths, messages, chunks and targets of the plan that older clients follow. Its transfer object, its
//! limits and its errors are in the tests of `larder-rooms`, whose clock can be moved.

use super::person::{PROOF, Person, ROOM, open_room, text};
use super::{file_of, two};
use crate::support::http::{Client, JSON, base64};
use crate::support::rates::{self, Transfer};
use crate::support::server::Place;
use crate::support::websocket::WebSocket;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use larder_core::hex;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::io::Read;

#[test]
fn users_need_nothing_but_the_paths_of_the_plan() {
    let place = Place::new();
    let server = place.start();
    let password = text(&place.json(&["user", "add", "ben"], 60), "password");
    let mut both = [server.client(), Client::new(server.address(), "ben", &password)];
    open_room(&mut both[0]);
    for client in &mut both {
        client.ok("POST", &format!("{ROOM}/join"), &[JSON], json!({ "proof": PROOF }).to_string().as_bytes());
    }
    let _socket = WebSocket::open(&both[0], &format!("{ROOM}/ws"));
    let mut id = String::new();
    for (who, line, status, state) in [
        (0, "POST /rooms/{room_id}/file-transfer/offer", 201, "pending"),
        (1, "POST /rooms/{room_id}/file-transfer/{transfer_id}/reject", 200, "rejected"),
        (0, "POST /rooms/{room_id}/file-transfer/offer", 201, "pending"),
        (1, "POST /rooms/{room_id}/file-transfer/{transfer_id}/accept", 200, "pending"),
        (0, "POST /rooms/{room_id}/file-transfer/{transfer_id}/pause", 200, "paused"),
        (1, "POST /rooms/{room_id}/file-transfer/{transfer_id}/resume", 200, "pending"),
        (1, "DELETE /rooms/{room_id}/file-transfer/{transfer_id}", 204, ""),
        (0, "GET /rooms/{room_id}/file-transfer/{transfer_id}/progress", 200, "cancelled"),
    ] {
        let filled = line.replace("{room_id}", "room_123").replace("{transfer_id}", &id);
        let (method, path) = filled.split_once(' ').expect("the line has a method and a path");
        let offer = json!({ "receiver_id": "ben", "filename": "document.pdf", "file_size": 10485760 });
        let body = if status == 201 { offer.to_string() } else { String::new() };
        let answer = both[who].ok(method, path, &[JSON], body.as_bytes());
        assert_eq!(answer.status, status, "{line}");
        if status != 204 {
            let transfer = answer.json();
            assert_eq!([&transfer["status"], &transfer["sender_id"]], [state, "admin"], "{line}");
            id = text(&transfer, "transfer_id");
        }
    }
}

#[test]
fn the_messages_of_the_plan_pass_over_the_socket() {
    let place = Place::new();
    let server = place.start();
    let (mut anna, mut ben) = two(&server);
    let [unwanted, wanted] = [(); 2].map(|()| {
        anna.socket.send(&json!({ "type": "FILE_SHARE_OFFER", "filename": "a", "size": 70000, "chunks": 2 }));
        ben.next("FILE_SHARE_OFFER")["transfer"]["transfer_id"].clone()
    });
    ben.socket.send(&json!({ "type": "FILE_SHARE_REJECT", "transfer_id": unwanted, "reason": "no" }));
    assert_eq!(anna.next("FILE_SHARE_REJECT")["reason"], "no");
    ben.socket.send(&json!({ "type": "FILE_SHARE_ACCEPT", "transfer_id": wanted }));
    let id = anna.next("FILE_SHARE_ACCEPT")["transfer"]["transfer_id"].clone();
    // The sender cannot complete it.
    anna.socket.send(&json!({ "type": "FILE_SHARE_COMPLETE", "transfer_id": id }));
    anna.socket.send(&json!({ "type": "SIGNAL", "to": ben.id, "from": "a lie", "sdp": "v=0" }));
    assert_eq!(ben.next("SIGNAL"), json!({ "type": "SIGNAL", "from": anna.id, "to": ben.id, "sdp": "v=0" }));
    for wrong in [json!([]), json!({ "type": "X" }), json!({ "type": "SIGNAL", "sdp": "x".repeat(16 << 10) })]
    {
        ben.socket.send(&wrong);
        assert_eq!(ben.next("ERROR")["status"], 400);
    }
    ben.socket.send(&json!({ "type": "FILE_SHARE_PROGRESS", "transfer_id": id, "bytes_transferred": 65536 }));
    assert_eq!(anna.next("FILE_SHARE_PROGRESS")["transfer"]["chunks_sent"], 1);
    ben.socket.send(&json!({ "type": "FILE_SHARE_COMPLETE", "transfer_id": id }));
    for person in [&mut anna, &mut ben] {
        assert_eq!(person.next("FILE_SHARE_COMPLETE")["transfer"]["status"], "completed");
    }
}

/// ```python
/// # On reconnect, check for paused transfers
/// reconnect_info = await reconnection_manager.handle_reconnect(room_id, username)
///
/// # Resume any paused file transfers
/// paused_transfers = await file_transfer_manager.get_user_transfers(
///     user_id=username,
///     status="paused"
/// )
///
/// for transfer in paused_transfers:
///     await file_transfer_manager.resume_transfer(transfer["transfer_id"])
/// ```
#[test]
fn one_who_is_back_lists_the_paused_and_resumes_each() {
    let place = Place::new();
    let server = place.start();
    let (mut anna, mut ben) = two(&server);
    let mut cleo = Person::join(Client::anonymous(server.address()), "");
    let own = [(); 3].map(|()| anna.offer_to(&mut ben, 5));
    let other = anna.offer_to(&mut cleo, 5);
    anna.relay(&mut ben, &own[2], b"hello", &[]);
    for id in [&own[0], &own[1], &other] {
        anna.post(&format!("{id}/pause"), json!({}));
    }
    drop(ben.socket);

    let mut ben = Person::join(ben.client, &ben.token);
    let listed = ben.client.ok("GET", &format!("{ROOM}/file-transfers"), &[("Larder-Room", &ben.token)], b"");
    let listed = listed.json();
    let all = listed["transfers"].as_array().expect("there is a list").iter();
    let paused = all.filter(|transfer| transfer["status"] == "paused");
    let paused: Vec<_> = paused.map(|transfer| text(transfer, "transfer_id")).collect();
    assert_eq!(paused, own[..2]);
    for id in paused {
        assert_eq!(ben.post(&format!("{id}/resume"), json!({}))["status"], "pending");
        assert_eq!(anna.relay(&mut ben, &id, b"hello", &[]).body, b"hello");
    }
}

fn status(sender: &mut Person, offer: &Value) -> u16 {
    sender.send("POST offer", &[JSON], offer.to_string().as_bytes()).status
}

#[test]
fn the_limits_of_rooms_are_settings() {
    let limits = [
        ["--room-transfers", "1"],
        ["--room-types", "image/*"],
        ["--room-bandwidth", "2MiB/s"],
        ["--room-file-max", "2MiB"],
    ];
    let place = Place::new().with(limits.as_flattened());
    let server = place.start();
    let (mut anna, mut ben) = two(&server);
    let file = [b"\x89PNG\r\n\x1a\n", &file_of((2 << 20) - 8)[..]].concat();
    let offer =
        |name: &str, size: usize| json!({ "filename": name, "file_size": size, "receiver_id": ben.id });
    let [text_file, too_large, picture] =
        [offer("a.txt", 1), offer("a.png", file.len() + 1), offer("a.png", file.len())];
    assert_eq!([status(&mut anna, &text_file), status(&mut anna, &too_large)], [415, 413]);
    rates::assert_keeps(f64::from(2 << 20), || {
        let id = text(&anna.post("offer", picture.clone()), "transfer_id");
        assert_eq!(status(&mut anna, &picture), 429);
        ben.post(&format!("{id}/accept"), json!({}));
        vec![Transfer::measure(|| anna.relay(&mut ben, &id, &file, &[]).body.len())]
    });
}

/// Sends a chunk of the plan: its ids go into the path, its data into the body, its checksum into a header.
fn put(sender: &mut Person, chunk: &Value) -> u16 {
    let line = format!("PUT {}/chunks/{}", text(chunk, "transfer_id"), chunk["chunk_index"]);
    let digest = base64(&hex::bytes(&text(chunk, "checksum")).expect("it has digits"));
    let data = STANDARD.decode(text(chunk, "data")).expect("it is base64");
    sender.send(&line, &[("Content-Digest", &format!("sha-256=:{digest}:"))], &data).status
}

#[test]
fn a_chunk_of_the_plan_is_sent_again_until_its_sum_is_right() {
    let place = Place::new();
    let server = place.start();
    let (mut anna, mut ben) = two(&server);
    let file = file_of(65536);
    let id = anna.offer_to(&mut ben, file.len());
    let mut download = super::begin_download(&ben, &id);
    for (summed, status) in [(&file[1..], 400), (&file[..], 204)] {
        let chunk = json!({
            "transfer_id": id,
            "chunk_index": anna.next("FILE_SHARE_REQUEST")["first_chunk"],
            "total_chunks": 1,
            "chunk_size": 65536,
            "data": base64(&file),
            "checksum": hex::digits(&Sha256::digest(summed))
        });
        assert_eq!(put(&mut anna, &chunk), status);
    }
    let mut got = vec![0; file.len()];
    download.read_exact(&mut got).expect("all of it arrives");
    assert!(got == file);
}

/// | Metric | Target |
/// |--------|--------|
/// | Chunk Size | 64KB (configurable) |
/// | Max Concurrent Transfers | 10 per room |
/// | Max File Size | 500MB (configurable) |
/// | Transfer Speed | Network-limited (P2P) |
/// | Memory Usage | < 10MB per active transfer |
/// | Cleanup Latency | < 1 second after completion |
///
/// The speed is left to the benchmarks, and the clean-up to the tests of `larder-rooms`.
#[test]
fn ten_transfers_take_less_than_ten_megabytes_each() {
    let place = Place::new().with(&["--room-file-max", "500MB", "--room-user-transfers", "20"]);
    let server = place.start();
    let (mut anna, mut ben) = two(&server);
    let offer = |size: u64| json!({ "filename": "a", "file_size": size, "receiver_id": ben.id }).to_string();
    let [too_large, small] = [500_000_001, 1].map(offer);
    assert_eq!(anna.send("POST offer", &[JSON], too_large.as_bytes()).status, 413);
    let ids = [(); 10].map(|()| anna.offer_to(&mut ben, 500_000_000));
    assert_eq!(anna.send("POST offer", &[JSON], small.as_bytes()).status, 429);

    let before_kib = server.status_kib("RssAnon:");
    let downloads = ids.each_ref().map(|id| super::begin_download(&ben, id));
    // The receiver takes nothing, so this ends when all buffers are full.
    let piece = file_of(15 << 16);
    for id in &ids {
        let sent = (0..)
            .take_while(|n| anna.send(&format!("PUT {id}/chunks/{}", 15 * n), &[], &piece).status == 204);
        assert!((7..30).contains(&sent.count()));
    }
    let grown_bytes = server.status_kib("RssAnon:").saturating_sub(before_kib) << 10;
    assert!(grown_bytes < 10 * 10_000_000, "{grown_bytes} bytes");

    // The place is free, and the download has ended, as soon as the call is answered.
    assert_eq!(ben.send(&format!("DELETE {}", ids[0]), &[], b"").status, 204);
    assert_eq!(anna.send("POST offer", &[JSON], small.as_bytes()).status, 201);
    let [mut cancelled, ..] = downloads;
    assert!(cancelled.read_to_end(&mut Vec::new()).is_ok_and(|bytes| bytes < 30 << 20));
}
