//! States and timeouts. Comments quote the errors of the plan that older clients follow.

use crate::support::{PIECE, Person, ROOM, Server, file_of, kind, offer_of, take, user};
use futures_util::FutureExt;
use larder_core::ErrorKind::{Conflict, Exists, Invalid, RateLimited};
use larder_messages::RoomStatus::{Active, Cancelled, Completed, Failed, Paused, Pending, Rejected};
use larder_messages::{RoomAccept, RoomMessage, RoomOffer, RoomReport, RoomTransfer};
use larder_rooms::{RoomLimits, SILENCE_MAX};
use serde_json::json;

fn failure(why: &str) -> RoomReport {
    RoomReport { error: Some(why.to_owned()), ..RoomReport::default() }
}

#[test]
fn the_transfer_object_is_that_of_the_plan() {
    let server = Server::with(RoomLimits::default());
    server.open("room_123", user("user1@example.com")).expect("the room opens");
    let [mut sender, receiver] = ["user1@example.com", "user2@example.com"]
        .map(|name| server.join("room_123", Some(user(name)), None));
    let offer = json!({
        "transfer_id": "0F3C9BE1-D2A8-4C57-B6E0-A1F29D7C8E35", "receiver_id": "user2@example.com",
        "filename": "document.pdf", "size": 10485760, "chunks": 160,
    });
    let id = receiver.accept(&sender.offer(serde_json::from_value(offer).expect("the offer is valid")));
    let mut content = receiver.acts.read(&id, 0..85 << 16).expect("it can be read");
    sender.serve(&id, &file_of(10 << 20), &mut content);
    let expected = json!({
        "transfer_id": "0f3c9be1d2a84c57b6e0a1f29d7c8e35",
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
    let shown = json!(sender.transfer("0f3c9be1-d2a8-4c57-b6e0-a1f29d7c8e35"));
    for (field, value) in expected.as_object().expect("it is an object") {
        assert_eq!(shown.get(field), Some(value), "{field}");
    }
}

/// 1. Network interruption → Auto-resume from last chunk
/// 2. Receiver disconnects → Pause transfer, resume on reconnect
#[test]
fn a_receiver_who_is_gone_pauses_it_until_it_is_back() {
    let (server, mut anna, ben) = Server::with_two(RoomLimits::default());
    let file = file_of(9 * PIECE);
    let id = ben.accept(&anna.offer(offer_of(file.len())));
    let mut content = ben.read_from(&id, 0);
    anna.answer(&id, &file);
    let mut got = take(&mut content).expect("it goes on");
    drop(content);
    server.pass_s(4);
    assert_eq!(anna.status(&id), Active);
    // Its page is still open.
    server.pass_s(1);
    assert_eq!((anna.status(&id), anna.transfer(&id).waiting_for), (Paused, Some(ben.id.clone())));
    server.pass_s(3000);
    anna.messages();
    // Some of what its connection had taken was lost.
    got.truncate(2 * PIECE + 7);
    let mut content = ben.read_from(&id, got.len());
    assert_eq!(anna.requests()[0], 30);
    anna.connect();
    got.extend(anna.serve(&id, &file, &mut content));
    assert!(got == file);
    assert_eq!(anna.status(&id), Completed);
}

/// 3. Sender disconnects → Cancel transfer, cleanup
#[test]
fn a_sender_who_stays_away_cancels_it() {
    let (server, mut anna, ben) = Server::with_two(RoomLimits::default());
    let file = file_of(9 * PIECE);
    let offer_id = anna.offer(offer_of(file.len()));
    let id = ben.accept(&offer_id);
    let mut content = ben.read_from(&id, 0);
    anna.answer(&id, &file);
    let mut got = take(&mut content).expect("it goes on");
    anna.socket = None;
    server.pass_s(119);
    assert_eq!((ben.status(&id), ben.transfer(&id).waiting_for), (Pending, Some(anna.id.clone())));
    anna.connect();
    assert_eq!(anna.requests(), [105, 120], "the new socket is asked for what is missing");
    anna.socket = None;
    server.pass_s(120);
    assert_eq!([ben.status(&offer_id), ben.status(&id)], [Cancelled; 2]);
    assert_eq!(
        take(&mut content).expect_err("it ends").what(),
        "the transfer has ended: the sender has left"
    );
    assert_eq!(kind(anna.put(&id, 105, &file, true)), Conflict);

    // The lid is opened again.
    anna.connect();
    anna.offer(RoomOffer { transfer_id: Some(offer_id), ..offer_of(file.len()) });
    got.extend(anna.serve(&id, &file, &mut ben.read_from(&id, got.len())));
    assert!(got == file);
}

#[test]
fn an_end_that_sleeps_is_waited_for() {
    let (server, mut anna, ben) = Server::with_two(RoomLimits::default());
    let mut cleo = server.join(ROOM, None, None);
    let relayed = ben.accept(&anna.offer(offer_of(5)));
    let mut content = ben.read_from(&relayed, 0);
    // As on the direct path, it reads no content.
    let direct = cleo.accept(&ben.offer(offer_of(5)));
    // The server notices them late, because its machine is busy.
    server.pass_s(SILENCE_MAX.as_secs() + 3);
    anna.socket = None;
    cleo.socket = None;
    server.pass_s(3);
    server.pass_s(116);
    for (id, status, sleeper) in [(&relayed, Pending, &anna), (&direct, Paused, &cleo)] {
        assert_eq!((ben.status(id), ben.transfer(id).waiting_for), (status, Some(sleeper.id.clone())));
    }
    anna.connect();
    cleo.connect();
    assert_eq!(anna.serve(&relayed, b"hello", &mut content), b"hello");
    assert_eq!((ben.status(&direct), ben.transfer(&direct).waiting_for), (Pending, None));
}

/// Returns the transfer in the last message that a person has got.
fn last_news(person: &mut Person) -> RoomTransfer {
    let Some(RoomMessage::FileShareProgress { transfer }) = person.messages().pop() else {
        panic!("no news")
    };
    transfer
}

#[test]
fn a_change_that_keeps_the_status_is_announced() {
    let (server, mut anna, ben) = Server::with_two(RoomLimits::default());
    let id = ben.accept(&anna.offer(offer_of(5)));
    server.pass_s(30);
    assert!(last_news(&mut anna).lapsed);
    ben.acts.cancel(&id).expect("it can be cancelled");
    let ended = last_news(&mut anna);
    assert_eq!((ended.lapsed, ended.error.as_deref()), (false, Some("the receiver has cancelled it")));

    let id = ben.accept(&anna.offer(offer_of(5)));
    drop(ben.read_from(&id, 0));
    server.pass_s(5);
    assert_eq!(last_news(&mut anna).waiting_for, Some(ben.id.clone()));
    anna.acts.set_paused(&id, true).expect("it can be paused");
    assert_eq!(last_news(&mut anna).waiting_for, None);
}

#[test]
fn a_timed_out_transfer_can_be_canceled_failed_or_accepted_again() {
    let (server, anna, ben) = Server::with_two(RoomLimits::default());
    let ids = [(); 3].map(|()| ben.accept(&anna.offer(offer_of(5))));
    let readers = ids.each_ref().map(|id| ben.read_from(id, 0));
    server.pass_s(30);
    let [canceled, failed, replaced] = &ids;
    ben.acts.cancel(canceled).expect("it can be canceled");
    ben.acts.report(failed, &failure("the disk is full")).expect("the report is accepted");
    ben.accept(replaced);
    assert_eq!(readers.map(|mut content| kind(take(&mut content))), [Conflict; 3]);

    // Repeating the offer revives only transfers that are still timed out.
    for id in &ids {
        anna.offer(RoomOffer { transfer_id: Some(ben.transfer(id).offer_id), ..offer_of(5) });
    }
    assert_eq!(ids.each_ref().map(|id| ben.status(id)), [Cancelled, Failed, Pending]);
    assert_eq!(ben.transfer(failed).error.as_deref(), Some("the disk is full"));
}

/// 4. File system full → Fail gracefully, notify user
#[test]
fn a_full_disk_is_reported_to_the_sender() {
    let (_server, mut anna, ben) = Server::with_two(RoomLimits::default());
    let offer_id = anna.offer(offer_of(5));
    let id = ben.accept(&offer_id);
    // Also after the last byte.
    anna.serve(&id, b"hello", &mut ben.read_from(&id, 0));
    ben.acts.report(&id, &failure("the disk\u{1b} is full")).expect("it is taken");
    let Some(RoomMessage::FileShareProgress { transfer }) = anna.messages().pop() else { panic!("no news") };
    assert_eq!((transfer.status, transfer.error.as_deref()), (Failed, Some("the disk is full")));
    assert_eq!((ben.accept(&offer_id), ben.status(&id)), (id.clone(), Pending), "it can try again");
    anna.acts.report(&offer_id, &failure("the file has changed")).expect("it is taken");
    assert_eq!([ben.status(&offer_id), ben.status(&id)], [Failed; 2]);
}

/// 5. Invalid chunk checksum → Request retransmission
#[test]
fn a_damaged_piece_is_requested_again_three_times() {
    for (faults, expected) in [(3, Completed), (4, Failed)] {
        let (_server, mut anna, ben) = Server::with_two(RoomLimits::default());
        let id = ben.accept(&anna.offer(offer_of(5)));
        let mut content = ben.read_from(&id, 0);
        for (wrong, matches) in
            [("hallo", false), ("hell", true), ("hello!", true), ("", true)].iter().take(faults)
        {
            assert_eq!((anna.requests(), take(&mut content).ok()), (vec![0], Some(Vec::new())));
            assert_eq!(kind(anna.put(&id, 0, wrong.as_bytes(), *matches)), Invalid);
        }
        anna.answer(&id, b"hello");
        assert_eq!(take(&mut content).ok(), (expected == Completed).then(|| b"hello".to_vec()));
        assert_eq!(ben.status(&id), expected);
    }
}

/// 6. Timeout (no activity 30s) → Auto-cancel
#[test]
fn thirty_seconds_without_activity_cancel_it() {
    let (server, mut anna, ben) = Server::with_two(RoomLimits::default());
    let [unread, unsent, slow, untaken] = [(); 4].map(|()| ben.accept(&anna.offer(offer_of(5))));
    let _readers = [&unsent, &slow, &untaken].map(|id| ben.read_from(id, 0));
    anna.put(&untaken, 0, b"hello", true).expect("it is needed");
    let mut piece = anna.acts.send_piece(&slow, 0).expect("it is needed");
    anna.messages();
    server.pass_s(9);
    piece.add(b"h").expect("it is needed");
    server.pass_s(1);
    assert_eq!(anna.requests(), [0], "the request may have got lost");
    server.pass_s(19);
    assert_eq!(ben.status(&unsent), Pending);
    server.pass_s(1);
    assert_eq!(
        [&unread, &unsent, &slow, &untaken].map(|id| ben.status(id)),
        [Cancelled, Cancelled, Pending, Pending]
    );
    assert_eq!(ben.transfer(&unsent).error.as_deref(), Some("no activity"));
}

/// Transfer expiration (1 hour timeout)
#[test]
fn what_waits_for_a_person_expires_after_an_hour() {
    let (server, anna, ben) = Server::with_two(RoomLimits::default());
    let [unused, used] = [(); 2].map(|()| anna.offer(offer_of(5)));
    let id = ben.accept(&used);
    anna.acts.set_paused(&id, true).expect("it can be paused");
    server.pass_s(3599);
    assert_eq!([ben.status(&unused), ben.status(&id)], [Pending, Paused]);
    server.pass_s(1);
    assert_eq!([&unused, &id, &used].map(|id| ben.status(id)), [Failed, Failed, Pending]);
}

/// Cleanup Latency: < 1 second after completion
#[test]
fn the_last_byte_frees_the_memory_and_the_place_at_once() {
    let (_server, mut anna, ben) = Server::with_two(RoomLimits { room_transfers: 1, ..Default::default() });
    let [first, second] = [200_000, 5].map(|size_bytes| anna.offer(offer_of(size_bytes)));
    let id = ben.accept(&first);
    let mut content = ben.read_from(&id, 0);
    anna.answer(&id, &file_of(200_000));
    let mut next = || content.next().now_or_never().and_then(Result::ok).flatten().expect("bytes are there");
    assert!(!next().is_unique(), "the room has the piece");
    assert_eq!(kind(ben.acts.accept(&second, &RoomAccept::default())), RateLimited);
    // The clock stands still.
    assert!(next().is_unique(), "only the connection has the piece");
    assert_eq!((ben.status(&id), ben.status(&ben.accept(&second))), (Completed, Pending));
}

#[test]
fn progress_has_the_speed_and_the_time_left() {
    let (server, mut anna, ben) = Server::with_two(RoomLimits::default());
    let file = file_of(60 * PIECE);
    let id = ben.accept(&anna.offer(offer_of(file.len())));
    let mut content = ben.read_from(&id, 0);
    // A piece each second.
    for piece in 0..20 {
        server.pass_s(1);
        anna.put(&id, 15 * piece, &file, true).expect("it is needed");
        take(&mut content).expect("it goes on");
    }
    server.pass_ms(500);
    let Some(RoomMessage::FileShareProgress { transfer }) = anna.messages().pop() else { panic!("no news") };
    for shown in [transfer, ben.transfer(&id)] {
        let speed = shown.speed_bytes_per_s as usize;
        assert!(speed.abs_diff(PIECE) <= PIECE / 8, "{speed}");
        assert!(shown.eta_seconds.is_some_and(|left| left.abs_diff(40) <= 5), "{:?}", shown.eta_seconds);
    }
    let paused = ben.acts.set_paused(&id, true).expect("it can be paused");
    assert_eq!((paused.speed_bytes_per_s, paused.eta_seconds), (0, None));
}

#[test]
fn a_pause_stops_bytes_until_it_is_resumed() {
    let (server, mut anna, ben) = Server::with_two(RoomLimits::default());
    let file = file_of(9 * PIECE);
    let id = ben.accept(&anna.offer(offer_of(file.len())));
    let mut content = ben.read_from(&id, 0);
    anna.acts.set_paused(&id, true).expect("it can be paused");
    assert_eq!(anna.answer(&id, &file), 7, "what was requested is taken");
    server.pass_s(600);
    drop(ben.read_from(&id, 0));
    assert_eq!((take(&mut content).ok(), anna.requests(), ben.status(&id)), (Some(vec![]), vec![], Paused));
    ben.acts.set_paused(&id, false).expect("it can be resumed");
    assert!(anna.serve(&id, &file, &mut content) == file);
    assert_eq!(kind(ben.acts.set_paused(&id, true)), Conflict);
}

#[test]
fn each_receiver_of_an_offer_for_all_has_its_own_transfer() {
    let (server, mut anna, ben) = Server::with_two(RoomLimits::default());
    let mut cleo = server.join(ROOM, None, None);
    let offer_id = anna.offer(offer_of(5));
    cleo.messages();
    let id = ben.accept(&offer_id);
    assert_eq!(ben.accept(&offer_id), id);
    assert!(cleo.messages().is_empty() && cleo.acts.room().transfers.len() == 1, "others learn nothing");
    let rejected = cleo.acts.reject(&offer_id, Some("too large")).expect("it can be rejected");
    let Some(RoomMessage::FileShareReject { reason, .. }) = anna.messages().pop() else { panic!("no news") };
    assert_eq!((rejected.status, reason.as_deref(), ben.status(&id)), (Rejected, Some("too large"), Pending));

    let hash =
        RoomOffer { transfer_id: Some(offer_id.clone()), file_hash: Some("ab".into()), ..Default::default() };
    anna.offer(hash);
    assert_eq!(ben.transfer(&id).file_hash.as_deref(), Some("ab"));
    let same = RoomOffer { transfer_id: Some(offer_id.clone()), ..offer_of(5) };
    assert_eq!(kind(ben.acts.offer(same.clone())), Exists);
    assert_eq!(kind(anna.acts.offer(RoomOffer { file_size: 6, ..same.clone() })), Exists);
    anna.acts.cancel(&offer_id).expect("it can be cancelled");
    anna.offer(same);
    assert_eq!([ben.status(&offer_id), ben.status(&id)], [Cancelled; 2], "what a person ends stays ended");
}

#[test]
fn completed_content_can_be_read_again_and_verified() {
    let (_server, mut anna, ben) = Server::with_two(RoomLimits::default());
    let accept = RoomAccept { verifies: true, ..RoomAccept::default() };
    let id = ben.acts.accept(&anna.offer(offer_of(5)), &accept).expect("it can be accepted").transfer_id;
    anna.serve(&id, b"hello", &mut ben.read_from(&id, 0));
    let done = anna.transfer(&id);
    assert_eq!((done.status, done.verifies, done.verified), (Completed, true, false));
    assert_eq!(anna.serve(&id, b"hello", &mut ben.read_from(&id, 3)), b"lo");
    let report = RoomReport { verified: true, signature: Some("ab".into()), ..RoomReport::default() };
    ben.acts.report(&id, &report).expect("it is taken");
    let Some(RoomMessage::FileShareComplete { transfer }) = anna.messages().pop() else { panic!("no news") };
    assert_eq!((transfer.verified, transfer.verified_signature.as_deref()), (true, Some("ab")));
}

#[test]
fn reports_drive_a_transfer_on_the_direct_path() {
    let (server, mut anna, mut ben) = Server::with_two(RoomLimits::default());
    let shell = ben.accept(&anna.offer(offer_of(5)));
    for person in [&mut anna, &mut ben] {
        person.socket = Some(person.acts.connect(Some([198, 18, 0, 1].into())));
    }
    let id = ben.accept(&anna.offer(offer_of(1000)));
    assert_eq!([&shell, &id].map(|id| ben.transfer(id).direct), [false, true]);
    ben.acts.cancel(&shell).expect("it can be cancelled");
    anna.messages();
    for bytes in 1..=1000 {
        let report = RoomReport { bytes_transferred: Some(bytes), ..RoomReport::default() };
        ben.acts.report(&id, &report).expect("it is taken");
        // Before the last byte, the page compares hashes.
        server.pass_ms(if bytes == 999 { 600_000 } else { 50 });
    }
    assert!((190..=205).contains(&anna.messages().len()), "four a second");
    assert_eq!(anna.status(&id), Completed);
}

#[test]
fn a_download_keeps_its_address_after_a_restart() {
    let (_before, anna, ben) = Server::with_two(RoomLimits::default());
    let offer_id = anna.offer(offer_of(5));
    let id = ben.accept(&offer_id);
    let after = Server::with(RoomLimits::default());
    let same_ben = after.join(ROOM, None, Some(&ben.token));
    let mut anna = after.join(ROOM, Some(user("anna")), Some(&anna.token));
    anna.offer(RoomOffer { transfer_id: Some(offer_id.clone()), ..offer_of(5) });
    assert_eq!((&same_ben.id, &same_ben.accept(&offer_id)), (&ben.id, &id));
    assert_eq!(anna.serve(&id, b"hello", &mut same_ben.read_from(&id, 2)), b"llo");
    assert_eq!(anna.status(&id), Completed);
}
