//! The bytes: any range arrives, and only a few pieces are held.

use crate::support::{PIECE, Server, file_of, kind, offer_of, take};
use larder_core::ErrorKind::Conflict;
use larder_messages::RoomStatus::{Active, Completed};
use larder_messages::{RoomAccept, RoomOffer, RoomReport};
use larder_rooms::RoomLimits;
use larder_testkit::Random;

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
