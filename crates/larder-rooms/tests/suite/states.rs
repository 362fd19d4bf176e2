//! Tests transfer states and timeouts. The doc comments on the tests quote the error cases in the
//! Chunked File Transfer specification.

use crate::support::{
    PART_BYTES, Person, ROOM, Server, error_kind, file_offer, read_available, test_bytes, user,
};
use futures_util::FutureExt;
use larder_core::ErrorCode;
use larder_core::ErrorKind::{Conflict, Exists, Invalid, RateLimited};
use larder_rest_proto::RoomStatus::{
    Active, Cancelled, Completed, Failed, Paused, Pending, Rejected,
};
use larder_rest_proto::{RoomAccept, RoomMessage, RoomOffer, RoomReport, RoomTransfer};
use larder_rooms::{RoomLimits, RoomTimeouts};
use serde_json::json;

fn failure_report(reason: &str) -> RoomReport {
    RoomReport {
        error: Some(reason.to_owned()),
        ..RoomReport::default()
    }
}

#[test]
fn transfer_json_matches_the_original_spec() {
    let server = Server::new(RoomLimits::default());
    server
        .open("room_123", user("user1@example.com"))
        .expect("the room opens");
    let [mut sender, receiver] = ["user1@example.com", "user2@example.com"]
        .map(|name| server.join("room_123", Some(user(name)), None));
    let offer = json!({
        "transfer_id": "0F3C9BE1-D2A8-4C57-B6E0-A1F29D7C8E35", "receiver_id": "user2@example.com",
        "filename": "document.pdf", "size": 10485760, "chunks": 160,
    });
    let id =
        receiver.accept(&sender.offer(serde_json::from_value(offer).expect("the offer is valid")));
    let mut content = receiver
        .participant
        .read(&id, 0..85 << 16)
        .expect("it can be read");
    sender.serve(&id, &test_bytes(10 << 20), &mut content);
    let expected = json!({
        "transfer_id": "0f3c9be1-d2a8-4c57-b6e0-a1f29d7c8e35",
        "room_id": "room_123",
        "sender_id": "user1@example.com",
        "receiver_id": "user2@example.com",
        "filename": "document.pdf",
        "file_size": 10485760,
        "chunk_size": 65536,
        "total_chunks": 160,
        "chunks_sent": 85,
        "status": "active",
        "progress_percent": 53.13,
        "bytes_transferred": 5570560,
        "started_at": "2025-11-10T02:10:00Z",
        "completed_at": null,
        "error": null
    });
    let snapshot = json!(sender.transfer("0f3c9be1-d2a8-4c57-b6e0-a1f29d7c8e35"));
    for (field, value) in expected.as_object().expect("it is an object") {
        assert_eq!(snapshot.get(field), Some(value), "{field}");
    }
}

/// 1. Network interruption → Auto-resume from last chunk
/// 2. Receiver disconnects → Pause transfer, resume on reconnect
#[test]
fn transfer_pauses_while_the_receiver_is_absent() {
    let (server, mut anna, ben) = Server::with_two_participants(RoomLimits::default());
    let file = test_bytes(9 * PART_BYTES);
    let id = ben.accept(&anna.offer(file_offer(file.len())));
    let mut content = ben.read_from(&id, 0);
    anna.send_requested(&id, &file);
    let mut received = read_available(&mut content).expect("it continues");
    drop(content);
    server.advance_secs(4);
    assert_eq!(anna.status(&id), Active);
    // The receiver's browser tab is still open.
    server.advance_secs(1);
    assert_eq!(
        (anna.status(&id), anna.transfer(&id).waiting_for),
        (Paused, Some(ben.id.clone()))
    );
    server.advance_secs(3000);
    anna.messages();
    // Some bytes that the receiver's connection had already taken were lost.
    received.truncate(2 * PART_BYTES + 7);
    let mut content = ben.read_from(&id, received.len());
    assert_eq!(anna.requests()[0], 30);
    anna.connect();
    received.extend(anna.serve(&id, &file, &mut content));
    assert!(received == file);
    assert_eq!(anna.status(&id), Completed);
}

/// 3. Sender disconnects → Cancel transfer, cleanup
#[test]
fn transfer_is_canceled_if_the_sender_stays_offline() {
    let (server, mut anna, ben) = Server::with_two_participants(RoomLimits::default());
    let file = test_bytes(9 * PART_BYTES);
    let offer_id = anna.offer(file_offer(file.len()));
    let id = ben.accept(&offer_id);
    let mut content = ben.read_from(&id, 0);
    anna.send_requested(&id, &file);
    let mut received = read_available(&mut content).expect("it continues");
    anna.socket = None;
    server.advance_secs(119);
    assert_eq!(
        (ben.status(&id), ben.transfer(&id).waiting_for),
        (Pending, Some(anna.id.clone()))
    );
    anna.connect();
    assert_eq!(
        anna.requests(),
        [105, 120],
        "the missing parts are requested on the new socket"
    );
    anna.socket = None;
    server.advance_secs(120);
    assert_eq!([ben.status(&offer_id), ben.status(&id)], [Cancelled; 2]);
    assert_eq!(
        read_available(&mut content).expect_err("it ends").message(),
        "the transfer has ended: the sender has left"
    );
    assert_eq!(error_kind(anna.put_part(&id, 105, &file, true)), Conflict);

    // The sender's laptop wakes up.
    anna.connect();
    anna.offer(RoomOffer {
        transfer_id: Some(offer_id),
        ..file_offer(file.len())
    });
    received.extend(anna.serve(&id, &file, &mut ben.read_from(&id, received.len())));
    assert!(received == file);
}

#[test]
fn transfer_waits_for_a_sleeping_participant() {
    let (server, mut anna, ben) = Server::with_two_participants(RoomLimits::default());
    let mut cleo = server.join(ROOM, None, None);
    let relayed = ben.accept(&anna.offer(file_offer(5)));
    let mut content = ben.read_from(&relayed, 0);
    // As in a direct transfer, this receiver reads no content from the server.
    let direct = cleo.accept(&ben.offer(file_offer(5)));
    // The server is overloaded, so it notices the silent sockets late.
    server.advance_secs(RoomTimeouts::default().socket_silence().as_secs() + 3);
    anna.socket = None;
    cleo.socket = None;
    server.advance_secs(3);
    server.advance_secs(116);
    for (id, status, sleeper) in [(&relayed, Pending, &anna), (&direct, Paused, &cleo)] {
        assert_eq!(
            (ben.status(id), ben.transfer(id).waiting_for),
            (status, Some(sleeper.id.clone()))
        );
    }
    anna.connect();
    cleo.connect();
    assert_eq!(anna.serve(&relayed, b"hello", &mut content), b"hello");
    assert_eq!(
        (ben.status(&direct), ben.transfer(&direct).waiting_for),
        (Pending, None)
    );
}

/// Returns the transfer in the last message that a person received.
fn last_notification(person: &mut Person) -> RoomTransfer {
    let Some(RoomMessage::FileShareProgress { transfer }) = person.messages().pop() else {
        panic!("no notification")
    };
    transfer
}

#[test]
fn a_change_that_keeps_the_status_is_announced() {
    let (server, mut anna, ben) = Server::with_two_participants(RoomLimits::default());
    let id = ben.accept(&anna.offer(file_offer(5)));
    server.advance_secs(30);
    assert!(last_notification(&mut anna).timed_out);
    ben.participant.cancel(&id).expect("it can be canceled");
    let ended = last_notification(&mut anna);
    assert_eq!(
        (ended.timed_out, ended.error.as_deref()),
        (false, Some("the receiver canceled the transfer"))
    );

    let id = ben.accept(&anna.offer(file_offer(5)));
    drop(ben.read_from(&id, 0));
    server.advance_secs(5);
    assert_eq!(
        last_notification(&mut anna).waiting_for,
        Some(ben.id.clone())
    );
    anna.participant
        .set_paused(&id, true)
        .expect("it can be paused");
    assert_eq!(last_notification(&mut anna).waiting_for, None);
}

#[test]
fn a_timed_out_transfer_can_be_canceled_failed_or_accepted_again() {
    let (server, anna, ben) = Server::with_two_participants(RoomLimits::default());
    let ids = [(); 3].map(|()| ben.accept(&anna.offer(file_offer(5))));
    let readers = ids.each_ref().map(|id| ben.read_from(id, 0));
    server.advance_secs(30);
    let [canceled, failed, replaced] = &ids;
    ben.participant
        .cancel(canceled)
        .expect("it can be canceled");
    ben.participant
        .report(failed, &failure_report("the disk is full"))
        .expect("the report is accepted");
    ben.accept(replaced);
    assert_eq!(
        readers.map(|mut content| error_kind(read_available(&mut content))),
        [Conflict; 3]
    );

    // Repeating the offer revives only transfers that are still timed out.
    for id in &ids {
        anna.offer(RoomOffer {
            transfer_id: Some(ben.transfer(id).offer_id),
            ..file_offer(5)
        });
    }
    assert_eq!(
        ids.each_ref().map(|id| ben.status(id)),
        [Cancelled, Failed, Pending]
    );
    assert_eq!(
        ben.transfer(failed).error.as_deref(),
        Some("the disk is full")
    );
}

/// 4. File system full → Fail gracefully, notify user
#[test]
fn a_full_disk_is_reported_to_the_sender() {
    let (_server, mut anna, ben) = Server::with_two_participants(RoomLimits::default());
    let offer_id = anna.offer(file_offer(5));
    let id = ben.accept(&offer_id);
    // The receiver can report a failure even after the last byte.
    anna.serve(&id, b"hello", &mut ben.read_from(&id, 0));
    ben.participant
        .report(&id, &failure_report("the disk\u{1b} is full"))
        .expect("the report is accepted");
    let Some(RoomMessage::FileShareProgress { transfer }) = anna.messages().pop() else {
        panic!("no notification")
    };
    assert_eq!(
        (transfer.status, transfer.error.as_deref()),
        (Failed, Some("the disk is full"))
    );
    assert_eq!(
        (ben.accept(&offer_id), ben.status(&id)),
        (id.clone(), Pending),
        "it can try again"
    );
    anna.participant
        .report(&offer_id, &failure_report("the file has changed"))
        .expect("the report is accepted");
    assert_eq!([ben.status(&offer_id), ben.status(&id)], [Failed; 2]);
}

/// 5. Invalid chunk checksum → Request retransmission
#[test]
fn corrupted_part_is_retried_three_times() {
    for (faults, expected) in [(3, Completed), (4, Failed)] {
        let (_server, mut anna, ben) = Server::with_two_participants(RoomLimits::default());
        let id = ben.accept(&anna.offer(file_offer(5)));
        let mut content = ben.read_from(&id, 0);
        for (wrong, matches) in [
            ("hallo", false),
            ("hell", true),
            ("hello!", true),
            ("", true),
        ]
        .iter()
        .take(faults)
        {
            assert_eq!(
                (anna.requests(), read_available(&mut content).ok()),
                (vec![0], Some(Vec::new()))
            );
            assert_eq!(
                error_kind(anna.put_part(&id, 0, wrong.as_bytes(), *matches)),
                Invalid
            );
        }
        anna.send_requested(&id, b"hello");
        assert_eq!(
            read_available(&mut content).ok(),
            (expected == Completed).then(|| b"hello".to_vec())
        );
        assert_eq!(ben.status(&id), expected);
    }
}

/// 6. Timeout (no activity 30s) → Auto-cancel
#[test]
fn transfer_is_canceled_after_30_idle_seconds() {
    let (server, mut anna, ben) = Server::with_two_participants(RoomLimits::default());
    let [unread, unsent, slow, undelivered] =
        [(); 4].map(|()| ben.accept(&anna.offer(file_offer(5))));
    let _readers = [&unsent, &slow, &undelivered].map(|id| ben.read_from(id, 0));
    anna.put_part(&undelivered, 0, b"hello", true)
        .expect("it is needed");
    let mut upload = anna.participant.begin_part(&slow, 0).expect("it is needed");
    anna.messages();
    server.advance_secs(9);
    upload.append(b"h").expect("it is needed");
    server.advance_secs(1);
    assert_eq!(anna.requests(), [0], "the request may have been lost");
    server.advance_secs(19);
    assert_eq!(ben.status(&unsent), Pending);
    server.advance_secs(1);
    assert_eq!(
        [&unread, &unsent, &slow, &undelivered].map(|id| ben.status(id)),
        [Cancelled, Cancelled, Pending, Pending]
    );
    assert_eq!(ben.transfer(&unsent).error.as_deref(), Some("no activity"));
    assert_eq!(
        ben.transfer(&unsent).error_code,
        Some(ErrorCode::NoActivity)
    );
}

#[test]
fn the_error_code_does_not_depend_on_the_message() {
    let (_server, anna, ben) = Server::with_two_participants(RoomLimits::default());
    let [failed, cancelled, open] = [(); 3].map(|()| ben.accept(&anna.offer(file_offer(5))));
    ben.participant
        .report(&failed, &failure_report("no activity"))
        .expect("the receiver may give up");
    ben.participant
        .cancel(&cancelled)
        .expect("the receiver may cancel");
    let rejected = ben
        .participant
        .reject(&anna.offer(file_offer(5)), None)
        .expect("the receiver may reject");
    assert_eq!(
        [&failed, &cancelled, &open].map(|id| ben.transfer(id).error_code),
        [
            Some(ErrorCode::TransferFailed),
            Some(ErrorCode::TransferCancelled),
            None
        ]
    );
    assert_eq!(
        (rejected.error, rejected.error_code),
        (None, Some(ErrorCode::TransferRejected))
    );
}

/// Transfer expiration (1 hour timeout)
#[test]
fn unaccepted_or_paused_transfer_expires_after_an_hour() {
    let (server, anna, ben) = Server::with_two_participants(RoomLimits::default());
    let [unused, used] = [(); 2].map(|()| anna.offer(file_offer(5)));
    let id = ben.accept(&used);
    anna.participant
        .set_paused(&id, true)
        .expect("it can be paused");
    server.advance_secs(3599);
    assert_eq!([ben.status(&unused), ben.status(&id)], [Pending, Paused]);
    server.advance_secs(1);
    assert_eq!(
        [&unused, &id, &used].map(|id| anna.status(id)),
        [Failed, Failed, Pending]
    );
}

/// Cleanup Latency: < 1 second after completion
#[test]
fn last_byte_frees_memory_and_slot_immediately() {
    let (_server, mut anna, ben) = Server::with_two_participants(RoomLimits {
        room_transfers: 1,
        ..Default::default()
    });
    let [first, second] = [200_000, 5].map(|size_bytes| anna.offer(file_offer(size_bytes)));
    let id = ben.accept(&first);
    let mut content = ben.read_from(&id, 0);
    anna.send_requested(&id, &test_bytes(200_000));
    let mut next = || {
        content
            .next()
            .now_or_never()
            .and_then(Result::ok)
            .flatten()
            .expect("bytes are there")
    };
    assert!(!next().is_unique(), "the room still holds the part");
    assert_eq!(
        error_kind(ben.participant.accept(&second, &RoomAccept::default())),
        RateLimited
    );
    // No time passes here.
    assert!(next().is_unique(), "only the connection holds the part");
    assert_eq!(
        (ben.status(&id), ben.status(&ben.accept(&second))),
        (Completed, Pending)
    );
}

#[test]
fn progress_includes_speed_and_eta() {
    let (server, mut anna, ben) = Server::with_two_participants(RoomLimits::default());
    let file = test_bytes(60 * PART_BYTES);
    let id = ben.accept(&anna.offer(file_offer(file.len())));
    let mut content = ben.read_from(&id, 0);
    // Send one part per second.
    for part in 0..20 {
        server.advance_secs(1);
        anna.put_part(&id, 15 * part, &file, true)
            .expect("it is needed");
        read_available(&mut content).expect("it continues");
    }
    server.advance_ms(500);
    let Some(RoomMessage::FileShareProgress { transfer }) = anna.messages().pop() else {
        panic!("no notification")
    };
    for snapshot in [transfer, ben.transfer(&id)] {
        let speed = snapshot.speed_bytes_per_s as usize;
        assert!(speed.abs_diff(PART_BYTES) <= PART_BYTES / 8, "{speed}");
        assert!(
            snapshot
                .eta_seconds
                .is_some_and(|left| left.abs_diff(40) <= 5),
            "{:?}",
            snapshot.eta_seconds
        );
    }
    let paused = ben
        .participant
        .set_paused(&id, true)
        .expect("it can be paused");
    assert_eq!((paused.speed_bytes_per_s, paused.eta_seconds), (0, None));
}

#[test]
fn a_pause_stops_bytes_until_it_is_resumed() {
    let (server, mut anna, ben) = Server::with_two_participants(RoomLimits::default());
    let file = test_bytes(9 * PART_BYTES);
    let id = ben.accept(&anna.offer(file_offer(file.len())));
    let mut content = ben.read_from(&id, 0);
    anna.participant
        .set_paused(&id, true)
        .expect("it can be paused");
    assert_eq!(
        anna.send_requested(&id, &file),
        7,
        "requested parts are still accepted"
    );
    server.advance_secs(600);
    drop(ben.read_from(&id, 0));
    assert_eq!(
        (
            read_available(&mut content).ok(),
            anna.requests(),
            ben.status(&id)
        ),
        (Some(vec![]), vec![], Paused)
    );
    ben.participant
        .set_paused(&id, false)
        .expect("it can be resumed");
    assert!(anna.serve(&id, &file, &mut content) == file);
    assert_eq!(error_kind(ben.participant.set_paused(&id, true)), Conflict);
}

#[test]
fn each_receiver_of_a_broadcast_offer_gets_its_own_transfer() {
    let (server, mut anna, ben) = Server::with_two_participants(RoomLimits::default());
    let mut cleo = server.join(ROOM, None, None);
    let offer_id = anna.offer(file_offer(5));
    cleo.messages();
    let id = ben.accept(&offer_id);
    assert_eq!(ben.accept(&offer_id), id);
    assert!(
        cleo.messages().is_empty() && cleo.participant.room().transfers.len() == 1,
        "others learn nothing"
    );
    let rejected = cleo
        .participant
        .reject(&offer_id, Some("too large"))
        .expect("it can be rejected");
    let Some(RoomMessage::FileShareReject { reason, .. }) = anna.messages().pop() else {
        panic!("no notification")
    };
    assert_eq!(
        (rejected.status, reason.as_deref(), ben.status(&id)),
        (Rejected, Some("too large"), Pending)
    );

    let hash = RoomOffer {
        transfer_id: Some(offer_id.clone()),
        file_hash: Some("ab".into()),
        ..Default::default()
    };
    anna.offer(hash);
    assert_eq!(ben.transfer(&id).file_hash.as_deref(), Some("ab"));
    let hash_signature = Some("cd".to_owned());
    anna.offer(RoomOffer {
        transfer_id: Some(offer_id.clone()),
        hash_signature,
        ..Default::default()
    });
    assert_eq!(
        ben.transfer(&id).hash_signature.as_deref(),
        Some("cd"),
        "the signature needs no hash"
    );
    let same = RoomOffer {
        transfer_id: Some(offer_id.clone()),
        ..file_offer(5)
    };
    assert_eq!(error_kind(ben.participant.offer(same.clone())), Exists);
    assert_eq!(
        error_kind(anna.participant.offer(RoomOffer {
            file_size: 6,
            ..same.clone()
        })),
        Exists
    );
    anna.participant
        .cancel(&offer_id)
        .expect("it can be canceled");
    anna.offer(same);
    assert_eq!(
        [ben.status(&offer_id), ben.status(&id)],
        [Cancelled; 2],
        "a canceled offer is not revived"
    );
}

#[test]
fn completed_content_can_be_read_again_and_verified() {
    let (_server, mut anna, ben) = Server::with_two_participants(RoomLimits::default());
    let accept = RoomAccept {
        verifies: true,
        ..RoomAccept::default()
    };
    let id = ben
        .participant
        .accept(&anna.offer(file_offer(5)), &accept)
        .expect("it can be accepted")
        .transfer_id;
    anna.serve(&id, b"hello", &mut ben.read_from(&id, 0));
    let done = anna.transfer(&id);
    assert_eq!(
        (done.status, done.verifies, done.verified),
        (Completed, true, false)
    );
    assert_eq!(anna.serve(&id, b"hello", &mut ben.read_from(&id, 3)), b"lo");
    let report = RoomReport {
        verified: true,
        signature: Some("ab".into()),
        ..RoomReport::default()
    };
    ben.participant
        .report(&id, &report)
        .expect("the report is accepted");
    let Some(RoomMessage::FileShareComplete { transfer }) = anna.messages().pop() else {
        panic!("no notification")
    };
    assert_eq!(
        (transfer.verified, transfer.verified_signature.as_deref()),
        (true, Some("ab"))
    );
}

#[test]
fn reports_drive_a_transfer_on_the_direct_path() {
    let (server, mut anna, mut ben) = Server::with_two_participants(RoomLimits::default());
    let cli_transfer = ben.accept(&anna.offer(file_offer(5)));
    for person in [&mut anna, &mut ben] {
        person.socket = Some(person.participant.connect(Some([198, 18, 0, 1].into())));
    }
    let id = ben.accept(&anna.offer(file_offer(1000)));
    assert_eq!(
        [&cli_transfer, &id].map(|id| ben.transfer(id).direct),
        [false, true]
    );
    ben.participant
        .cancel(&cli_transfer)
        .expect("it can be canceled");
    anna.messages();
    for bytes in 1..=1000 {
        let report = RoomReport {
            bytes_transferred: Some(bytes),
            ..RoomReport::default()
        };
        ben.participant
            .report(&id, &report)
            .expect("the report is accepted");
        // The browser compares hashes before it reports the last byte, which can take a long time.
        server.advance_ms(if bytes == 999 { 600_000 } else { 50 });
    }
    assert!(
        (190..=205).contains(&anna.messages().len()),
        "four per second"
    );
    assert_eq!(anna.status(&id), Completed);
}

#[test]
fn download_url_survives_a_restart() {
    let (_before, anna, ben) = Server::with_two_participants(RoomLimits::default());
    let offer_id = anna.offer(file_offer(5));
    let id = ben.accept(&offer_id);
    let after = Server::new(RoomLimits::default());
    let same_ben = after.join(ROOM, None, Some(&ben.token));
    let mut anna = after.join(ROOM, Some(user("anna")), Some(&anna.token));
    anna.offer(RoomOffer {
        transfer_id: Some(offer_id.clone()),
        ..file_offer(5)
    });
    assert_eq!((&same_ben.id, &same_ben.accept(&offer_id)), (&ben.id, &id));
    assert_eq!(
        anna.serve(&id, b"hello", &mut same_ben.read_from(&id, 2)),
        b"llo"
    );
    assert_eq!(anna.status(&id), Completed);
}
