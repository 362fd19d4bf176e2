//! Tests the relay of file content: any byte range can be read, and only a few parts are buffered
//! at a time.

use crate::support::{PART_BYTES, Server, error_kind, file_offer, read_available, test_bytes};
use larder_core::ErrorKind::Conflict;
use larder_rest_proto::RoomStatus::{Active, Completed};
use larder_rest_proto::{RoomAccept, RoomOffer, RoomReport};
use larder_rooms::RoomLimits;
use larder_testkit::Random;

#[test]
fn random_readers_and_senders_get_the_right_bytes() {
    let mut random = Random::seeded();
    let (_server, mut anna, ben) = Server::with_two_participants(RoomLimits::default());
    let file = test_bytes(12 * PART_BYTES + 1);
    let id = ben.accept(&anna.offer(file_offer(file.len())));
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
            2 => drop(
                anna.participant
                    .begin_part(&id, 15 * random.below(13))
                    .map(|mut upload| upload.append(b"broken")),
            ),
            3..6 if !requested.is_empty() => {
                let first = requested.swap_remove(random.below(requested.len() as u64) as usize);
                assert!(
                    anna.put_part(&id, first, &file, true)
                        .err()
                        .is_none_or(|error| error.kind() == Conflict)
                );
            }
            _ => {
                for (position, content) in &mut readers {
                    let received = read_available(content).expect("it continues");
                    assert!(file[*position..].starts_with(&received));
                    *position += received.len();
                }
            }
        }
    }
    requested
        .iter()
        .for_each(|first| drop(anna.put_part(&id, *first, &file, true)));
    for (position, content) in &mut readers {
        assert!(
            anna.serve(&id, &file, content) == file[*position..],
            "no reader waits forever"
        );
    }
}

#[test]
fn relay_buffers_at_most_seven_parts_ahead() {
    let (_server, mut anna, ben) = Server::with_two_participants(RoomLimits::default());
    let file = test_bytes(20 * PART_BYTES);
    let id = ben.accept(&anna.offer(file_offer(file.len())));
    assert_eq!(
        error_kind(anna.put_part(&id, 0, &file, true)),
        Conflict,
        "nothing is accepted before a reader needs it"
    );
    let _content = ben.read_from(&id, 0);
    assert_eq!([(); 2].map(|()| anna.send_requested(&id, &file)), [7, 0]);
    assert_eq!(
        [0, 1, 105, u64::MAX].map(|first| error_kind(anna.participant.begin_part(&id, first))),
        [Conflict; 4]
    );
}

#[test]
fn resent_part_supersedes_a_stalled_upload() {
    let (_server, anna, ben) = Server::with_two_participants(RoomLimits::default());
    let id = ben.accept(&anna.offer(file_offer(5)));
    let mut content = ben.read_from(&id, 0);
    let mut hanging = anna.participant.begin_part(&id, 0).expect("it is needed");
    hanging.append(b"xx").expect("it is needed");
    anna.put_part(&id, 0, b"hello", true).expect("it is needed");
    assert_eq!(error_kind(hanging.append(b"xxx")), Conflict);
    drop(hanging);
    assert_eq!(
        read_available(&mut content).expect("it continues"),
        b"hello"
    );
}

#[test]
fn reading_only_the_last_range_does_not_complete_the_transfer() {
    let (_server, mut anna, ben) = Server::with_two_participants(RoomLimits::default());
    let file = test_bytes(10 * PART_BYTES);
    let id = ben.accept(&anna.offer(file_offer(file.len())));
    let [mut front, mut back] = [0, 8 * PART_BYTES].map(|start| ben.read_from(&id, start));
    assert!(anna.serve(&id, &file, &mut back) == file[8 * PART_BYTES..]);
    assert_eq!(
        (anna.status(&id), anna.transfer(&id).progress_percent),
        (Active, 20.0)
    );
    assert!(anna.serve(&id, &file, &mut front) == file);
    assert_eq!(anna.status(&id), Completed);

    let mut five = [(); 5].map(|()| ben.read_from(&id, 0));
    assert_eq!(
        five.each_mut()
            .map(|content| read_available(content).is_ok()),
        [false, true, true, true, true]
    );
}

#[test]
fn resumed_range_does_not_count_earlier_gaps_as_delivered() {
    let (_server, mut anna, ben) = Server::with_two_participants(RoomLimits::default());
    let file = test_bytes(3 * PART_BYTES);
    let id = ben.accept(&anna.offer(file_offer(file.len())));
    drop([0, PART_BYTES, 2 * PART_BYTES].map(|start| ben.read_from(&id, start)));
    for (start, expected) in [
        (2 * PART_BYTES, Active),
        (PART_BYTES, Active),
        (0, Completed),
    ] {
        anna.serve(&id, &file, &mut ben.read_from(&id, start));
        assert_eq!(anna.status(&id), expected, "from {start}");
    }
}

#[test]
fn sequential_receiver_has_everything_before_its_position() {
    let (_server, mut anna, ben) = Server::with_two_participants(RoomLimits::default());
    let file = test_bytes(100);
    // In the first case, a CLI receiver already has some bytes from another room. In the second, a
    // browser received bytes over a direct channel and has not reported the latest ones.
    for (verifies, bytes_transferred) in [(true, None), (false, Some(40))] {
        let accept = RoomAccept {
            verifies,
            ..RoomAccept::default()
        };
        let id = ben
            .participant
            .accept(&anna.offer(file_offer(100)), &accept)
            .expect("it is offered")
            .transfer_id;
        anna.serve(
            &id,
            &file,
            &mut ben.participant.read(&id, 0..10).expect("it can be read"),
        );
        ben.participant
            .report(
                &id,
                &RoomReport {
                    bytes_transferred,
                    ..RoomReport::default()
                },
            )
            .expect("the report is accepted");
        anna.serve(&id, &file, &mut ben.read_from(&id, 50));
        assert_eq!(anna.status(&id), Completed);
    }
}

#[test]
fn encrypted_parts_are_longer_and_empty_files_complete() {
    let (_server, mut anna, ben) = Server::with_two_participants(RoomLimits::default());
    let offer_id = anna.offer(RoomOffer {
        sealed: true,
        ..file_offer(PART_BYTES + 1)
    });
    let accept = RoomAccept {
        sealed: true,
        ..RoomAccept::default()
    };
    let id = ben
        .participant
        .accept(&offer_id, &accept)
        .expect("it can be accepted")
        .transfer_id;
    let mut content = ben.read_from(&id, PART_BYTES + 40);
    assert_eq!(anna.requests(), [15]);
    let mut upload = anna.participant.begin_part(&id, 15).expect("it is needed");
    upload
        .append(&[7; 41])
        .and_then(|()| upload.finish(true))
        .expect("the part is complete");
    assert_eq!(
        (read_available(&mut content).ok(), anna.status(&id)),
        (Some(vec![7; 41]), Completed)
    );

    let plain = ben
        .participant
        .accept(&anna.offer(file_offer(0)), &accept)
        .expect("it can be accepted");
    assert!(!plain.sealed, "both sides must opt in");
    drop(ben.read_from(&plain.transfer_id, 0));
    assert_eq!(anna.status(&plain.transfer_id), Completed);
}
