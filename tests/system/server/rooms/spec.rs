//! Tests the paths, messages, chunks and performance targets of the Chunked File Transfer
//! specification ("the plan"). The plan's transfer object, limits and errors are tested in
//! `larder-rooms`, where tests control the clock.

use super::participant::{PROOF, Participant, ROOM, open_room, text};
use super::{room_with_two, test_bytes};
use crate::support::http::{Client, JSON, base64};
use crate::support::rates::{self, Transfer};
use crate::support::server::TestEnv;
use crate::support::websocket::WebSocket;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use larder_core::hex;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::io::Read;

#[test]
fn documented_paths_are_enough_for_a_transfer() {
    let env = TestEnv::new();
    let server = env.start();
    let password = text(&env.json(&["user", "add", "ben"], 60), "password");
    let mut clients = [
        server.client(),
        Client::new(server.address(), "ben", &password),
    ];
    open_room(&mut clients[0]);
    for client in &mut clients {
        client.ok(
            "POST",
            &format!("{ROOM}/join"),
            &[JSON],
            json!({ "proof": PROOF }).to_string().as_bytes(),
        );
    }
    let _socket = WebSocket::open(&clients[0], &format!("{ROOM}/ws"));
    let mut id = String::new();
    for (client_index, line, status, state) in [
        (
            0,
            "POST /rooms/{room_id}/file-transfer/offer",
            201,
            "pending",
        ),
        (
            1,
            "POST /rooms/{room_id}/file-transfer/{transfer_id}/reject",
            200,
            "rejected",
        ),
        (
            0,
            "POST /rooms/{room_id}/file-transfer/offer",
            201,
            "pending",
        ),
        (
            1,
            "POST /rooms/{room_id}/file-transfer/{transfer_id}/accept",
            200,
            "pending",
        ),
        (
            0,
            "POST /rooms/{room_id}/file-transfer/{transfer_id}/pause",
            200,
            "paused",
        ),
        (
            1,
            "POST /rooms/{room_id}/file-transfer/{transfer_id}/resume",
            200,
            "pending",
        ),
        (
            1,
            "DELETE /rooms/{room_id}/file-transfer/{transfer_id}",
            204,
            "",
        ),
        (
            0,
            "GET /rooms/{room_id}/file-transfer/{transfer_id}/progress",
            200,
            "cancelled",
        ),
    ] {
        let filled = line
            .replace("{room_id}", "room_123")
            .replace("{transfer_id}", &id);
        let (method, path) = filled
            .split_once(' ')
            .expect("the line has a method and a path");
        let offer =
            json!({ "receiver_id": "ben", "filename": "document.pdf", "file_size": 10485760 });
        let body = if status == 201 {
            offer.to_string()
        } else {
            String::new()
        };
        let response = clients[client_index].ok(method, path, &[JSON], body.as_bytes());
        assert_eq!(response.status, status, "{line}");
        if status != 204 {
            let transfer = response.json();
            assert_eq!(
                [&transfer["status"], &transfer["sender_id"]],
                [state, "admin"],
                "{line}"
            );
            id = text(&transfer, "transfer_id");
        }
    }
}

#[test]
fn documented_messages_work_over_the_websocket() {
    let env = TestEnv::new();
    let server = env.start();
    let (mut anna, mut ben) = room_with_two(&server);
    let [unwanted, wanted] = [(); 2].map(|()| {
        anna.socket.send(
            &json!({ "type": "FILE_SHARE_OFFER", "filename": "a", "size": 70000, "chunks": 2 }),
        );
        ben.next_message("FILE_SHARE_OFFER")["transfer"]["transfer_id"].clone()
    });
    ben.socket
        .send(&json!({ "type": "FILE_SHARE_REJECT", "transfer_id": unwanted, "reason": "no" }));
    assert_eq!(anna.next_message("FILE_SHARE_REJECT")["reason"], "no");
    ben.socket
        .send(&json!({ "type": "FILE_SHARE_ACCEPT", "transfer_id": wanted }));
    let id = anna.next_message("FILE_SHARE_ACCEPT")["transfer"]["transfer_id"].clone();
    // The sender cannot mark the transfer as complete.
    anna.socket
        .send(&json!({ "type": "FILE_SHARE_COMPLETE", "transfer_id": id }));
    anna.socket
        .send(&json!({ "type": "SIGNAL", "to": ben.id, "from": "a lie", "sdp": "v=0" }));
    assert_eq!(
        ben.next_message("SIGNAL"),
        json!({ "type": "SIGNAL", "from": anna.id, "to": ben.id, "sdp": "v=0" })
    );
    for invalid in [
        json!([]),
        json!({ "type": "X" }),
        json!({ "type": "SIGNAL", "sdp": "x".repeat(16 << 10) }),
    ] {
        ben.socket.send(&invalid);
        assert_eq!(ben.next_message("ERROR")["status"], 400);
    }
    ben.socket.send(
        &json!({ "type": "FILE_SHARE_PROGRESS", "transfer_id": id, "bytes_transferred": 65536 }),
    );
    assert_eq!(
        anna.next_message("FILE_SHARE_PROGRESS")["transfer"]["chunks_sent"],
        1
    );
    ben.socket
        .send(&json!({ "type": "FILE_SHARE_COMPLETE", "transfer_id": id }));
    for person in [&mut anna, &mut ben] {
        assert_eq!(
            person.next_message("FILE_SHARE_COMPLETE")["transfer"]["status"],
            "completed"
        );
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
fn reconnected_participant_lists_and_resumes_paused_transfers() {
    let env = TestEnv::new();
    let server = env.start();
    let (mut anna, mut ben) = room_with_two(&server);
    let mut cleo = Participant::join(Client::anonymous(server.address()), "");
    let bens_transfers = [(); 3].map(|()| anna.offer_to(&mut ben, 5));
    let other = anna.offer_to(&mut cleo, 5);
    anna.relay(&mut ben, &bens_transfers[2], b"hello", &[]);
    for id in [&bens_transfers[0], &bens_transfers[1], &other] {
        anna.post(&format!("{id}/pause"), json!({}));
    }
    drop(ben.socket);

    let mut ben = Participant::join(ben.client, &ben.token);
    let listed = ben.client.ok(
        "GET",
        &format!("{ROOM}/file-transfers"),
        &[("Larder-Room", &ben.token)],
        b"",
    );
    let listed = listed.json();
    let all = listed["transfers"]
        .as_array()
        .expect("there is a list")
        .iter();
    let paused = all.filter(|transfer| transfer["status"] == "paused");
    let paused: Vec<_> = paused
        .map(|transfer| text(transfer, "transfer_id"))
        .collect();
    assert_eq!(paused, bens_transfers[..2]);
    for id in paused {
        assert_eq!(
            ben.post(&format!("{id}/resume"), json!({}))["status"],
            "pending"
        );
        assert_eq!(anna.relay(&mut ben, &id, b"hello", &[]).body, b"hello");
    }
}

/// "Network interruption → Auto-resume from last chunk"
#[test]
fn chunk_that_was_lost_with_the_connection_arrives_after_a_reconnect() {
    let env = TestEnv::new();
    let server = env.start();
    let (mut anna, mut ben) = room_with_two(&server);
    anna.socket
        .send(&json!({ "type": "FILE_SHARE_OFFER", "filename": "a", "size": 5, "chunks": 1 }));
    let id = ben.next_message("FILE_SHARE_OFFER")["transfer_id"].clone();
    ben.socket
        .send(&json!({ "type": "FILE_SHARE_ACCEPT", "transfer_id": id }));
    anna.next_message("FILE_SHARE_ACCEPT");
    let chunk = json!({ "transfer_id": id, "chunk_index": 0, "data": base64(b"hello") });
    anna.socket.send(&chunk);
    // The receiver stops reading before the ping that follows the chunk.
    ben.next_message("FILE_SHARE_CHUNK");
    drop(ben.socket);

    let mut ben = Participant::join(ben.client, &ben.token);
    assert_eq!(anna.next_message("FILE_SHARE_RESEND")["chunk_index"], 0);
    anna.socket.send(&chunk);
    assert_eq!(ben.next_message("FILE_SHARE_CHUNK")["data"], chunk["data"]);
    for person in [&mut ben, &mut anna] {
        assert_eq!(
            person.next_message("FILE_SHARE_COMPLETE")["status"],
            "completed"
        );
    }
}

fn offer_status(sender: &mut Participant, offer: &Value) -> u16 {
    sender
        .send("POST offer", &[JSON], offer.to_string().as_bytes())
        .status
}

#[test]
fn room_limits_are_configurable() {
    let limits = [
        ["--room-transfers", "1"],
        ["--room-types", "image/*"],
        ["--room-bandwidth", "2MiB/s"],
        ["--room-file-max", "2MiB"],
    ];
    let env = TestEnv::new().with_args(limits.as_flattened());
    let server = env.start();
    let (mut anna, mut ben) = room_with_two(&server);
    let file = [b"\x89PNG\r\n\x1a\n", &test_bytes((2 << 20) - 8)[..]].concat();
    let offer = |name: &str, size: usize| json!({ "filename": name, "file_size": size, "receiver_id": ben.id });
    let [text_file, too_large, picture] = [
        offer("a.txt", 1),
        offer("a.png", file.len() + 1),
        offer("a.png", file.len()),
    ];
    assert_eq!(
        [
            offer_status(&mut anna, &text_file),
            offer_status(&mut anna, &too_large)
        ],
        [415, 413]
    );
    rates::assert_rate_limited(f64::from(2 << 20), || {
        let id = text(&anna.post("offer", picture.clone()), "transfer_id");
        assert_eq!(offer_status(&mut anna, &picture), 429);
        ben.post(&format!("{id}/accept"), json!({}));
        vec![Transfer::measure(|| {
            anna.relay(&mut ben, &id, &file, &[]).body.len()
        })]
    });
}

/// Sends a chunk given in the plan's format. The ids go in the path, the data in the body, and the
/// checksum in a header.
fn put(sender: &mut Participant, chunk: &Value) -> u16 {
    let line = format!(
        "PUT {}/chunks/{}",
        text(chunk, "transfer_id"),
        chunk["chunk_index"]
    );
    let digest = base64(&hex::decode(&text(chunk, "checksum")).expect("it has digits"));
    let data = STANDARD.decode(text(chunk, "data")).expect("it is base64");
    sender
        .send(
            &line,
            &[("Content-Digest", &format!("sha-256=:{digest}:"))],
            &data,
        )
        .status
}

#[test]
fn chunk_is_requested_again_until_its_checksum_matches() {
    let env = TestEnv::new();
    let server = env.start();
    let (mut anna, mut ben) = room_with_two(&server);
    let file = test_bytes(65536);
    let id = anna.offer_to(&mut ben, file.len());
    let mut download = super::start_download(&ben, &id);
    for (hashed, status) in [(&file[1..], 400), (&file[..], 204)] {
        let chunk = json!({
            "transfer_id": id,
            "chunk_index": anna.next_message("FILE_SHARE_REQUEST")["first_chunk"],
            "total_chunks": 1,
            "chunk_size": 65536,
            "data": base64(&file),
            "checksum": hex::encode(&Sha256::digest(hashed))
        });
        assert_eq!(put(&mut anna, &chunk), status);
    }
    let mut got = vec![0; file.len()];
    download.read_exact(&mut got).expect("all of it arrives");
    assert!(got == file);
}

/// Checks the plan's performance targets:
///
/// | Metric | Target |
/// |--------|--------|
/// | Chunk Size | 64KB (configurable) |
/// | Max Concurrent Transfers | 10 per room |
/// | Max File Size | 500MB (configurable) |
/// | Transfer Speed | Network-limited (P2P) |
/// | Memory Usage | < 10MB per active transfer |
/// | Cleanup Latency | < 1 second after completion |
///
/// Speed is covered by the benchmarks, and cleanup by the tests in `larder-rooms`.
#[test]
fn ten_transfers_use_less_than_ten_megabytes_each() {
    let env =
        TestEnv::new().with_args(&["--room-file-max", "500MB", "--room-user-transfers", "20"]);
    let server = env.start();
    let (mut anna, mut ben) = room_with_two(&server);
    let offer = |size: u64| {
        json!({ "filename": "a", "file_size": size, "receiver_id": ben.id }).to_string()
    };
    let [too_large, small] = [500_000_001, 1].map(offer);
    assert_eq!(
        anna.send("POST offer", &[JSON], too_large.as_bytes())
            .status,
        413
    );
    let ids = [(); 10].map(|()| anna.offer_to(&mut ben, 500_000_000));
    assert_eq!(
        anna.send("POST offer", &[JSON], small.as_bytes()).status,
        429
    );

    let before_kib = server.status_kib("RssAnon:");
    let downloads = ids.each_ref().map(|id| super::start_download(&ben, id));
    // The receiver reads nothing, so each upload loop stops when all buffers are full.
    let part = test_bytes(15 << 16);
    for id in &ids {
        let sent = (0..).take_while(|n| {
            anna.send(&format!("PUT {id}/chunks/{}", 15 * n), &[], &part)
                .status
                == 204
        });
        assert!((7..30).contains(&sent.count()));
    }
    let grown_bytes = server.status_kib("RssAnon:").saturating_sub(before_kib) << 10;
    assert!(grown_bytes < 10 * 10_000_000, "{grown_bytes} bytes");

    // By the time the response arrives, the slot is free and the download is closed.
    assert_eq!(
        ben.send(&format!("DELETE {}", ids[0]), &[], b"").status,
        204
    );
    assert_eq!(
        anna.send("POST offer", &[JSON], small.as_bytes()).status,
        201
    );
    let [mut canceled, ..] = downloads;
    assert!(
        canceled
            .read_to_end(&mut Vec::new())
            .is_ok_and(|bytes| bytes < 30 << 20)
    );
}
