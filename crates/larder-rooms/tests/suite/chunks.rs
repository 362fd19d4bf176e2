//! Tests transfers whose content travels over sockets, and IDs that stay the same for all
//! receivers.

use crate::support::{Person, ROOM, Server, error_kind, file_offer, read_available, test_bytes};
use futures_util::FutureExt;
use larder_core::{ErrorKind, Result};
use larder_rest_proto::RoomStatus::{Active, Cancelled, Completed, Failed, Paused, Pending};
use larder_rest_proto::{RoomAccept, RoomMessage, RoomOffer};
use larder_rooms::{ChunkFeed, PushedChunk, RoomLimits};

const CHUNK_BYTES: usize = 1 << 16;
/// The number of chunks that a transfer buffers.
const WINDOW: usize = 7 * 15;

/// Offers a file to everyone, and lets the server choose the ID.
fn offer(sender: &Person, file: &[u8]) -> String {
    sender
        .participant
        .offer(file_offer(file.len()))
        .expect("the offer is valid")
        .transfer_id
}

fn feed(receiver: &Person) -> ChunkFeed {
    receiver
        .participant
        .chunk_feed(receiver.socket.as_ref().expect("it is online"))
}

/// Accepts an offer over the socket, and starts reading.
fn accept(receiver: &Person, id: &str) -> ChunkFeed {
    assert_eq!(receiver.accept(id), id);
    receiver
        .participant
        .prefer_socket(id)
        .expect("it is accepted");
    let mut feed = feed(receiver);
    assert!(drain(&mut feed).is_empty());
    feed
}

/// Returns the content that is ready, and confirms it.
fn drain(feed: &mut ChunkFeed) -> Vec<u8> {
    let mut content = Vec::new();
    while let Some(chunk) = feed.next().now_or_never() {
        feed.confirm(chunk.sequence);
        content.extend(chunk.bytes);
    }
    content
}

/// Takes the chunks that are ready without confirming them, and returns their sequence numbers.
fn send_unconfirmed(feed: &mut ChunkFeed) -> Vec<u64> {
    std::iter::from_fn(|| feed.next().now_or_never())
        .map(|chunk| chunk.sequence)
        .collect()
}

/// Returns `None` if the chunk has to wait.
fn try_push(
    sender: &Person,
    id: &str,
    file: &[u8],
    index: usize,
    checksum_matches: bool,
) -> Option<Result<()>> {
    let bytes = file
        .chunks(CHUNK_BYTES)
        .nth(index)
        .unwrap_or_default()
        .to_vec()
        .into();
    let chunk = PushedChunk {
        transfer_id: id.to_owned(),
        index: index as u64,
        bytes,
        checksum_matches,
    };
    sender.participant.push_chunk(&chunk).now_or_never()
}

#[track_caller]
fn push(sender: &Person, id: &str, file: &[u8], indexes: impl IntoIterator<Item = usize>) {
    for index in indexes {
        try_push(sender, id, file, index, true)
            .expect("it does not wait")
            .expect("the chunk is valid");
    }
}

/// Sends the chunks that the room asks for again, and returns their indexes.
fn resend(sender: &mut Person, id: &str, file: &[u8]) -> Vec<usize> {
    let mut indexes = Vec::new();
    for message in sender.messages() {
        if let RoomMessage::FileShareResend { chunk_index, .. } = message {
            indexes.push(chunk_index as usize);
        }
    }
    push(sender, id, file, indexes.clone());
    indexes
}

#[test]
fn sender_waits_while_the_window_is_full() {
    let (server, mut anna, ben) = Server::with_two_participants(RoomLimits::default());
    let file = test_bytes(WINDOW * CHUNK_BYTES + 1);
    let id = offer(&anna, &file);
    let mut feed = accept(&ben, &id);
    anna.participant
        .set_paused(&id, true)
        .expect("it can be paused");
    push(&anna, &id, &file, 0..WINDOW);
    server.advance_secs(600);
    assert!(drain(&mut feed).is_empty() && try_push(&anna, &id, &file, WINDOW, true).is_none());
    ben.participant
        .set_paused(&id, false)
        .expect("it can be resumed");
    let mut received = drain(&mut feed);
    push(&anna, &id, &file, [WINDOW]);
    received.extend(drain(&mut feed));
    assert!(received == file && resend(&mut anna, &id, &file).is_empty());
    assert_eq!([anna.status(&id), ben.status(&id)], [Completed; 2]);
}

#[test]
fn corrupted_chunk_is_requested_again_without_blocking_the_socket() {
    let (_server, mut anna, ben) = Server::with_two_participants(RoomLimits::default());
    let file = test_bytes(WINDOW * CHUNK_BYTES + 1);
    let id = offer(&anna, &file);
    let mut feed = accept(&ben, &id);
    assert_eq!(
        try_push(&anna, &id, &file, 0, false).map(error_kind),
        Some(ErrorKind::Invalid)
    );
    push(&anna, &id, &file, 1..=WINDOW);
    let mut received = Vec::new();
    for missing in [0, WINDOW] {
        assert_eq!(resend(&mut anna, &id, &file), [missing]);
        received.extend(drain(&mut feed));
    }
    assert!(received == file);
}

#[test]
fn invalid_chunks_are_rejected() {
    let (_server, anna, ben) = Server::with_two_participants(RoomLimits::default());
    let id = offer(&anna, b"hello");
    assert_eq!(
        try_push(&anna, &id, b"hello", 0, true).map(error_kind),
        Some(ErrorKind::Conflict)
    );
    let _feed = accept(&ben, &id);
    assert_eq!(
        try_push(&ben, &id, b"hello", 0, true).map(error_kind),
        Some(ErrorKind::Denied)
    );
    for index in [usize::MAX, 0, 0, 0, 0] {
        assert_eq!(
            try_push(&anna, &id, b"too long", index, true).map(error_kind),
            Some(ErrorKind::Invalid)
        );
    }
    assert_eq!(ben.status(&id), Failed);
}

#[test]
fn receiver_resumes_on_its_new_socket() {
    let (server, mut anna, mut ben) = Server::with_two_participants(RoomLimits::default());
    let file = test_bytes(3 * CHUNK_BYTES);
    let id = offer(&anna, &file);
    let mut old_feed = accept(&ben, &id);
    push(&anna, &id, &file, 0..2);
    assert!(drain(&mut old_feed) == file[..2 * CHUNK_BYTES]);
    drop(old_feed);
    ben.socket = None;
    server.advance_secs(5);
    assert_eq!(anna.status(&id), Paused);
    ben.connect();
    let mut feed = feed(&ben);
    drain(&mut feed);
    push(&anna, &id, &file, [2]);
    assert!(drain(&mut feed) == file[2 * CHUNK_BYTES..]);

    // The receiver confirmed the second chunk, but did not store it.
    let again = RoomAccept {
        chunk_index: Some(1),
        ..RoomAccept::default()
    };
    ben.participant
        .accept(&id, &again)
        .expect("it can be accepted again");
    drain(&mut feed);
    assert_eq!(resend(&mut anna, &id, &file), [1, 2]);
    assert!(drain(&mut feed) == file[CHUNK_BYTES..]);
}

#[test]
fn unconfirmed_chunks_are_repeated_on_a_new_socket() {
    let (server, mut anna, mut ben) = Server::with_two_participants(RoomLimits::default());
    let file = test_bytes(3 * CHUNK_BYTES + 1);
    let id = offer(&anna, &file);
    let mut old_feed = accept(&ben, &id);
    push(&anna, &id, &file, 0..4);
    let sent = send_unconfirmed(&mut old_feed);
    old_feed.confirm(sent[1]);

    // While the socket is open, the transfer waits for the remaining receipts.
    server.advance_secs(60);
    let transfer = anna.transfer(&id);
    assert_eq!((transfer.status, transfer.chunks_sent), (Active, 2));
    ben.socket = None;
    server.advance_secs(5);
    assert_eq!(anna.status(&id), Paused);

    ben.connect();
    let mut feed = feed(&ben);
    assert!(drain(&mut feed).is_empty());
    assert_eq!(resend(&mut anna, &id, &file), [2, 3]);
    let chunk = feed.next().now_or_never().expect("a chunk is ready");
    assert_eq!(chunk.index, 2);

    // A late receipt from the old socket says nothing about the chunks on the new socket.
    old_feed.confirm(sent[3]);
    assert_eq!(anna.transfer(&id).chunks_sent, 2);
    assert!(drain(&mut feed) == file[3 * CHUNK_BYTES..]);
    assert_eq!(anna.status(&id), Completed);
}

#[test]
fn receipt_covers_the_earlier_chunks_of_all_transfers() {
    let (_server, anna, ben) = Server::with_two_participants(RoomLimits::default());
    let ids = [(); 3].map(|()| offer(&anna, b"hello"));
    let mut feed = feed(&ben);
    let mut sent = Vec::new();
    for id in &ids {
        ben.accept(id);
        ben.participant.prefer_socket(id).expect("it is accepted");
        assert!(drain(&mut feed).is_empty());
        push(&anna, id, b"hello", [0]);
        sent.extend(send_unconfirmed(&mut feed));
    }
    feed.confirm(sent[1]);
    assert_eq!(
        ids.map(|id| anna.status(&id)),
        [Completed, Completed, Pending]
    );
}

#[test]
fn receiver_can_finish_without_the_lost_receipts() {
    let (_server, anna, ben) = Server::with_two_participants(RoomLimits::default());
    let file = test_bytes(20 * CHUNK_BYTES);
    let [accepted_again, downloaded] = [(); 2].map(|()| {
        let id = offer(&anna, &file);
        let mut feed = accept(&ben, &id);
        push(&anna, &id, &file, 0..20);
        assert_eq!(send_unconfirmed(&mut feed).len(), 20);
        id
    });

    let has_everything = RoomAccept {
        chunk_index: Some(20),
        ..RoomAccept::default()
    };
    ben.participant
        .accept(&accepted_again, &has_everything)
        .expect("it can be accepted again");
    assert_eq!(anna.status(&accepted_again), Completed);

    // The chunks that were lost on the socket do not count toward a download.
    let mut download = ben.read_from(&downloaded, 18 * CHUNK_BYTES);
    for (index, status) in [(18, Active), (19, Completed)] {
        push(&anna, &downloaded, &file, [index]);
        read_available(&mut download).expect("it continues");
        assert_eq!(anna.status(&downloaded), status);
    }
}

#[test]
fn stalled_receiver_does_not_starve_the_others() {
    let (server, mut anna, ben) = Server::with_two_participants(RoomLimits::default());
    let cleo = server.join(ROOM, None, None);
    let file = test_bytes((WINDOW + 2) * CHUNK_BYTES);
    let id = offer(&anna, &file);
    let [mut fast, mut stalled] = [&ben, &cleo].map(|receiver| accept(receiver, &id));
    push(&anna, &id, &file, 0..WINDOW);
    let start = drain(&mut fast);
    assert!(try_push(&anna, &id, &file, WINDOW, true).is_none());
    server.advance_secs(5);
    push(&anna, &id, &file, WINDOW..WINDOW + 2);
    assert!([start, drain(&mut fast)].concat() == file);
    let start = drain(&mut stalled);
    resend(&mut anna, &id, &file);
    assert!([start, drain(&mut stalled)].concat() == file);
}

#[test]
fn either_side_can_use_http() {
    let (server, mut anna, ben) = Server::with_two_participants(RoomLimits::default());
    let cleo = server.join(ROOM, None, None);
    let file = test_bytes(20 * CHUNK_BYTES + 1);
    for is_pushed in [false, true] {
        let id = offer(&anna, &file);
        let mut feed = accept(&ben, &id);
        let mut download = cleo.read_from(&cleo.accept(&id), 7);
        if is_pushed {
            push(&anna, &id, &file, 0..=20);
        } else {
            anna.send_requested(&id, &file);
        }
        assert!(drain(&mut feed) == file);
        assert!(read_available(&mut download).expect("it continues") == file[7..]);
    }
}

#[test]
fn empty_file_completes_without_chunks() {
    let (_server, anna, ben) = Server::with_two_participants(RoomLimits::default());
    let id = offer(&anna, b"");
    let _feed = accept(&ben, &id);
    assert_eq!(anna.status(&id), Completed);
}

#[test]
fn receivers_who_share_an_id_only_control_their_own_transfer() {
    let (server, anna, ben) = Server::with_two_participants(RoomLimits::default());
    let [cleo, dora] = [(); 2].map(|()| server.join(ROOM, None, None));
    let id = offer(&anna, b"hello");
    let _feeds = [&ben, &cleo].map(|receiver| accept(receiver, &id));
    assert_eq!(ben.participant.room().transfers.len(), 1);
    ben.participant.cancel(&id).expect("it can be canceled");
    let statuses = || [&anna, &ben, &cleo, &dora].map(|person| person.status(&id));
    assert_eq!(statuses(), [Pending, Cancelled, Pending, Pending]);
    anna.participant.cancel(&id).expect("it can be canceled");
    assert_eq!(statuses(), [Cancelled; 4]);
}

#[test]
fn evicted_offer_can_be_repeated_unless_its_transfers_share_its_id() {
    let uuid = "01234567-89ab-4def-8123-456789abcdef";
    for (id, expected) in [
        (uuid.to_owned(), Some(ErrorKind::Exists)),
        (uuid.replace('-', ""), None),
    ] {
        let (_server, anna, ben) = Server::with_two_participants(RoomLimits::default());
        let request = RoomOffer {
            transfer_id: Some(id.clone()),
            ..file_offer(5)
        };
        anna.offer(request.clone());
        ben.accept(&id);
        anna.participant.cancel(&id).expect("it can be canceled");
        // A room holds 100 entries, so this evicts the offer but not its transfer.
        for _ in 0..99 {
            anna.participant
                .cancel(&anna.offer(file_offer(1)))
                .expect("it can be canceled");
        }
        assert_eq!(
            anna.participant
                .offer(request)
                .err()
                .map(|error| error.kind()),
            expected,
            "{id}"
        );
    }
}
