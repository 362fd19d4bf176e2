//! The bytes: any range arrives, and only a few pieces are held.

use crate::support::{PIECE, Server, file_of, kind, offer_of, take};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use larder_core::ErrorKind::Conflict;
use larder_core::{Error, Result};
use larder_messages::RoomStatus::{Active, Cancelled, Completed, Failed};
use larder_messages::{RoomAccept, RoomOffer, RoomReport};
use larder_rooms::{RoomLimits, StoredContent};
use larder_testkit::Random;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;

#[test]
fn any_ranges_arrive_whatever_readers_and_senders_do() {
    let mut random = Random::seeded();
    let (_server, mut anna, ben) = Server::with_two(RoomLimits::default());
    let file = file_of(12 * PIECE + 1);
    let id = ben.accept(&anna.offer(offer_of(file.len())));
    let mut readers = Vec::new();
    let mut requested = Vec::new();
    for _ in 0..400 {
        requested.extend(anna.requests());
        match random.below(8) {
            0 if readers.len() < 4 => {
                let start = random.below(file.len() as u64) as usize;
                readers.push((start, ben.read_from(&id, start)));
            }
            1 if !readers.is_empty() => drop(readers.remove(0)),
            2 => drop(anna.acts.send_piece(&id, 15 * random.below(13)).map(|mut piece| piece.add(b"broken"))),
            3..6 if !requested.is_empty() => {
                let first = requested.swap_remove(random.below(requested.len() as u64) as usize);
                assert!(anna.put(&id, first, &file, true).err().is_none_or(|error| error.kind() == Conflict));
            }
            _ => {
                for (position, content) in &mut readers {
                    let got = take(content).expect("it goes on");
                    assert!(file[*position..].starts_with(&got));
                    *position += got.len();
                }
            }
        }
    }
    requested.iter().for_each(|first| drop(anna.put(&id, *first, &file, true)));
    for (position, content) in &mut readers {
        assert!(anna.serve(&id, &file, content) == file[*position..], "no reader waits for ever");
    }
}

#[test]
fn a_slow_receiver_gets_no_more_than_seven_pieces_ahead() {
    let (_server, mut anna, ben) = Server::with_two(RoomLimits::default());
    let file = file_of(20 * PIECE);
    let id = ben.accept(&anna.offer(offer_of(file.len())));
    assert_eq!(kind(anna.put(&id, 0, &file, true)), Conflict, "nothing is taken before it is read");
    let _content = ben.read_from(&id, 0);
    assert_eq!([(); 2].map(|()| anna.answer(&id, &file)), [7, 0]);
    assert_eq!([0, 1, 105, u64::MAX].map(|first| kind(anna.acts.send_piece(&id, first))), [Conflict; 4]);
}

#[test]
fn a_piece_that_is_sent_again_replaces_one_that_hangs() {
    let (_server, anna, ben) = Server::with_two(RoomLimits::default());
    let id = ben.accept(&anna.offer(offer_of(5)));
    let mut content = ben.read_from(&id, 0);
    let mut hanging = anna.acts.send_piece(&id, 0).expect("it is needed");
    hanging.add(b"xx").expect("it is needed");
    anna.put(&id, 0, b"hello", true).expect("it is needed");
    assert_eq!(kind(hanging.add(b"xxx")), Conflict);
    drop(hanging);
    assert_eq!(take(&mut content).expect("it goes on"), b"hello");
}

#[test]
fn the_last_of_several_ranges_does_not_complete_it() {
    let (_server, mut anna, ben) = Server::with_two(RoomLimits::default());
    let file = file_of(10 * PIECE);
    let id = ben.accept(&anna.offer(offer_of(file.len())));
    let [mut front, mut back] = [0, 8 * PIECE].map(|start| ben.read_from(&id, start));
    assert!(anna.serve(&id, &file, &mut back) == file[8 * PIECE..]);
    assert_eq!((anna.status(&id), anna.transfer(&id).progress_percent), (Active, 20.0));
    assert!(anna.serve(&id, &file, &mut front) == file);
    assert_eq!(anna.status(&id), Completed);

    let mut five = [(); 5].map(|()| ben.read_from(&id, 0));
    assert_eq!(five.each_mut().map(|content| take(content).is_ok()), [false, true, true, true, true]);
}

#[test]
fn a_range_that_is_back_first_fills_no_gaps() {
    let (_server, mut anna, ben) = Server::with_two(RoomLimits::default());
    let file = file_of(3 * PIECE);
    let id = ben.accept(&anna.offer(offer_of(file.len())));
    drop([0, PIECE, 2 * PIECE].map(|start| ben.read_from(&id, start)));
    for (start, expected) in [(2 * PIECE, Active), (PIECE, Active), (0, Completed)] {
        anna.serve(&id, &file, &mut ben.read_from(&id, start));
        assert_eq!(anna.status(&id), expected, "from {start}");
    }
}

#[test]
fn a_receiver_with_one_position_has_all_before_it() {
    let (_server, mut anna, ben) = Server::with_two(RoomLimits::default());
    let file = file_of(100);
    // A shell has a part from another room. A page has bytes of a channel, and has not reported the last.
    for (verifies, bytes_transferred) in [(true, None), (false, Some(40))] {
        let accept = RoomAccept { verifies, ..RoomAccept::default() };
        let id = ben.acts.accept(&anna.offer(offer_of(100)), &accept).expect("it is offered").transfer_id;
        anna.serve(&id, &file, &mut ben.acts.read(&id, 0..10).expect("it can be read"));
        ben.acts
            .report(&id, &RoomReport { bytes_transferred, ..RoomReport::default() })
            .expect("it is taken");
        anna.serve(&id, &file, &mut ben.read_from(&id, 50));
        assert_eq!(anna.status(&id), Completed);
    }
}

#[test]
fn sealed_pieces_are_longer_and_empty_files_complete() {
    let (_server, mut anna, ben) = Server::with_two(RoomLimits::default());
    let offer_id = anna.offer(RoomOffer { sealed: true, ..offer_of(PIECE + 1) });
    let accept = RoomAccept { sealed: true, ..RoomAccept::default() };
    let id = ben.acts.accept(&offer_id, &accept).expect("it can be accepted").transfer_id;
    let mut content = ben.read_from(&id, PIECE + 40);
    assert_eq!(anna.requests(), [15]);
    let mut piece = anna.acts.send_piece(&id, 15).expect("it is needed");
    piece.add(&[7; 41]).and_then(|()| piece.end(true)).expect("it is whole");
    assert_eq!((take(&mut content).ok(), anna.status(&id)), (Some(vec![7; 41]), Completed));

    let plain = ben.acts.accept(&anna.offer(offer_of(0)), &accept).expect("it can be accepted");
    assert!(!plain.sealed, "both ends have to say so");
    drop(ben.read_from(&plain.transfer_id, 0));
    assert_eq!(anna.status(&plain.transfer_id), Completed);
}

struct InMemory(Bytes);

impl StoredContent for InMemory {
    fn read(&self, range: Range<u64>) -> BoxFuture<'_, Result<Bytes>> {
        let bytes = self.0.get(range.start as usize..range.end as usize).map(|part| self.0.slice_ref(part));
        Box::pin(async { bytes.ok_or_else(|| Error::not_found("the file is gone")) })
    }
}

#[test]
fn stored_content_needs_no_sender_if_it_stays() {
    let (server, mut anna, ben) = Server::with_two(RoomLimits::default());
    let file = file_of(2 * PIECE + 1);
    let stored = Arc::new(InMemory(file.clone().into()));
    let [stays, leaves, lost] = [(true, 0), (false, 0), (true, 1)].map(|(stays, more)| {
        let offer = RoomOffer { stays, ..offer_of(file.len() + more) };
        anna.acts.offer(offer, Some(stored.clone())).expect("the offer is valid").transfer_id
    });
    anna.socket = None;
    server.pass_s(7200);
    assert_eq!(ben.status(&leaves), Cancelled);
    assert!(take(&mut ben.read_from(&ben.accept(&stays), 9)).expect("it goes on") == file[9..]);
    let id = ben.accept(&lost);
    assert_eq!((kind(take(&mut ben.read_from(&id, 0))), ben.status(&id)), (Conflict, Failed));
}

#[test]
fn a_reader_waits_for_a_hash_only_while_it_can_come() {
    let (server, mut anna, ben) = Server::with_two(RoomLimits::default());
    let [unsigned, named, withheld] = [None, Some("a"), Some("b")].map(|signature| {
        let offer_id = anna.offer(RoomOffer { signature: signature.map(str::to_owned), ..offer_of(5) });
        (offer_id.clone(), ben.accept(&offer_id))
    });
    let mut read = |id: &str| {
        let mut content = ben.read_from(id, 0);
        assert_eq!(anna.serve(id, b"hello", &mut content), b"hello");
        content
    };
    let [mut unsigned, mut content, mut withheld] = [&unsigned, &named, &withheld].map(|(_, id)| read(id));
    assert!(matches!(unsigned.hash().now_or_never(), Some(Ok(None))));
    let mut hash = pin!(content.hash());
    assert!((&mut hash).now_or_never().is_none());
    anna.offer(RoomOffer {
        transfer_id: Some(named.0),
        file_hash: Some("ab".into()),
        ..RoomOffer::default()
    });
    assert!(matches!(hash.now_or_never(), Some(Ok(Some(hash))) if hash == "ab"));

    let mut hash = pin!(withheld.hash());
    server.pass_s(3599);
    assert!((&mut hash).now_or_never().is_none());
    server.pass_s(1);
    assert!(matches!(hash.now_or_never(), Some(Err(_))));

    let id = ben.accept(&anna.offer(RoomOffer { signature: Some("c".into()), ..offer_of(5) }));
    let mut content = ben.read_from(&id, 0);
    anna.serve(&id, b"hello", &mut content);
    anna.socket = None;
    let mut hash = pin!(content.hash());
    server.pass_s(119);
    assert!((&mut hash).now_or_never().is_none());
    server.pass_s(1);
    assert!(matches!(hash.now_or_never(), Some(Err(_))));
}
