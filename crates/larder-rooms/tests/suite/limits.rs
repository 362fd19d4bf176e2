//! Tests the limits that a room enforces. The doc comments on the tests quote the limits in the
//! Chunked File Transfer specification.

use crate::support::{
    PART_BYTES, PROOF, ROOM, Server, error_kind, file_offer, read_available, test_bytes, user,
};
use futures_util::FutureExt;
use larder_core::AccountCheck;
use larder_core::ErrorKind::{
    Conflict, Exists, Invalid, NameTooLong, NotFound, RateLimited, TooLarge, Unsupported,
};
use larder_policy::Rate;
use larder_rest_proto::RoomStatus::{Cancelled, Completed, Failed, Paused, Pending};
use larder_rest_proto::{NewRoom, RoomAccept, RoomFile, RoomJoin, RoomOffer, RoomReport};
use larder_rooms::{RoomLimits, RoomUser};
use larder_testkit::fuzz;
use serde_json::{Map, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

fn folder_offer(files: &[(&str, u64)]) -> RoomOffer {
    let listed = files.iter().map(|(path, size)| RoomFile {
        path: (*path).into(),
        size: *size,
        ..Default::default()
    });
    RoomOffer {
        files: listed.collect(),
        file_size: files.iter().map(|(_, size)| size).sum(),
        ..file_offer(0)
    }
}

/// Rate limit: 5 concurrent transfers per user. Max Concurrent Transfers: 10 per room.
#[test]
fn limits_concurrent_transfers_to_five_per_user_and_ten_per_room() {
    let (server, anna, ben) = Server::with_two_participants(RoomLimits::default());
    let cleo = server.join(ROOM, None, None);
    let to = |id: &str| RoomOffer {
        receiver_id: Some(id.to_owned()),
        ..file_offer(5)
    };
    let annas_offers = [(); 5].map(|()| anna.offer(to(&ben.id)));
    assert_eq!(error_kind(anna.participant.offer(to(&ben.id))), RateLimited);

    server.open("other", user("dora")).expect("the room opens");
    let [elsewhere, guest] =
        [Some(user("anna")), None].map(|user| server.join("other", user, None));
    let for_all = elsewhere.offer(file_offer(5));
    assert_eq!(
        error_kind(guest.participant.accept(&for_all, &RoomAccept::default())),
        RateLimited
    );

    (0..5).for_each(|_| drop(ben.offer(to(&anna.id))));
    assert_eq!(error_kind(cleo.participant.offer(to(&ben.id))), RateLimited);
    // A transfer whose receiver has disconnected frees its slot for another transfer.
    drop(ben.read_from(&ben.accept(&annas_offers[0]), 0));
    server.advance_secs(5);
    guest.accept(&for_all);
    assert_eq!(
        error_kind(ben.participant.read(&annas_offers[0], 0..5)),
        RateLimited
    );
    cleo.offer(to(&ben.id));
}

#[test]
fn reconnected_receiver_waits_for_a_free_slot() {
    let one_per_user = RoomLimits {
        user_transfers: 1,
        ..RoomLimits::default()
    };
    for limits in [
        one_per_user,
        RoomLimits {
            room_transfers: 1,
            ..RoomLimits::default()
        },
    ] {
        let (server, anna, mut ben) = Server::with_two_participants(limits);
        ben.socket = None;
        let [first, second, nearly_done] = [(); 3].map(|()| {
            let id = ben.accept(&anna.offer(file_offer(5)));
            server.advance_secs(5);
            id
        });
        ben.connect();
        assert_eq!(
            [&first, &second, &nearly_done].map(|id| ben.status(id)),
            [Pending, Paused, Paused]
        );
        let report = |bytes| RoomReport {
            bytes_transferred: Some(bytes),
            ..RoomReport::default()
        };
        assert_eq!(
            error_kind(ben.participant.report(&second, &report(1))),
            RateLimited
        );
        assert_eq!(
            error_kind(ben.participant.set_paused(&second, false)),
            RateLimited
        );
        assert_eq!(
            ben.participant
                .report(&nearly_done, &report(5))
                .expect("it needs no slot")
                .status,
            Completed
        );
        ben.participant.cancel(&first).expect("it can be canceled");
        assert_eq!(ben.status(&second), Pending);
    }
}

#[test]
fn implied_folder_count_is_bounded() {
    let (_server, anna, _) = Server::with_two_participants(RoomLimits::default());
    let offer = |count: usize, subpath: &str| {
        let file = |number| RoomFile {
            path: format!("{number}/{subpath}"),
            ..RoomFile::default()
        };
        anna.participant.offer(RoomOffer {
            files: (0..count).map(file).collect(),
            ..file_offer(0)
        })
    };
    assert_eq!(error_kind(offer(101, &"a/".repeat(2000))), TooLarge);
    offer(100_000, "a/file").expect("each file may have two folders of its own");
    let path = "a/".repeat(2000);
    anna.offer(folder_offer(
        &[(format!("{path}1").as_str(), 0), ("b", 0)].repeat(101),
    ));
}

#[test]
fn paused_transfer_frees_its_slot_while_the_receiver_is_absent() {
    let (server, anna, mut ben) = Server::with_two_participants(RoomLimits {
        user_transfers: 1,
        ..Default::default()
    });
    ben.socket = None;
    let [first, second] = [(); 2].map(|()| {
        let id = ben.accept(&anna.offer(file_offer(5)));
        ben.participant
            .set_paused(&id, true)
            .expect("it can be paused");
        server.advance_secs(5);
        id
    });
    assert_eq!(server.rooms.counts().transfers, 0);
    ben.connect();
    assert_eq!(server.rooms.counts().transfers, 1);
    for id in [&first, &second] {
        assert_eq!(
            (ben.status(id), ben.transfer(id).waiting_for),
            (Paused, None),
            "a person has to resume it"
        );
    }
    assert_eq!(
        error_kind(ben.participant.set_paused(&second, false)),
        RateLimited
    );
    assert_eq!(error_kind(ben.participant.read(&second, 0..5)), RateLimited);
    assert_eq!(
        error_kind(anna.put_part(&second, 0, b"hello", true)),
        Conflict,
        "it buffers no parts"
    );
    assert_eq!(
        ben.participant
            .set_paused(&first, false)
            .expect("it has the slot")
            .status,
        Pending
    );
}

/// Max file size: 500MB (configurable). Chunk Size: 64KB (configurable).
#[test]
fn file_size_limit_and_chunk_size_are_configurable() {
    let (_server, anna, _) = Server::with_two_participants(RoomLimits::default());
    let huge = anna.offer(RoomOffer {
        chunk_size: Some(512 << 10),
        ..file_offer(1 << 40)
    });
    assert_eq!(anna.transfer(&huge).total_chunks, 1 << 21);
    let (_server, anna, _) = Server::with_two_participants(RoomLimits {
        max_file_bytes: Some(500 << 20),
        ..Default::default()
    });
    assert_eq!(
        anna.transfer(&anna.offer(file_offer(500 << 20))).chunk_size,
        65536
    );
    anna.offer(folder_offer(&[("a", 500 << 20), ("b", 1)]));
    assert_eq!(
        error_kind(anna.participant.offer(file_offer((500 << 20) + 1))),
        TooLarge
    );
    assert_eq!(
        error_kind(anna.participant.offer(folder_offer(&[("a", 501 << 20)]))),
        TooLarge
    );
}

/// Total bandwidth limit per room
#[test]
fn the_transfers_of_a_room_share_its_bandwidth() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build();
    let runtime = runtime.expect("the runtime starts");
    let _entered = runtime.enter();
    let limits = RoomLimits {
        bandwidth: Some(Rate::mib_per_s(1)),
        ..RoomLimits::default()
    };
    let (server, anna, ben) = Server::with_two_participants(limits);
    let file = test_bytes(3 * PART_BYTES);
    let mut readers = [(); 2].map(|()| {
        let id = ben.accept(&anna.offer(file_offer(file.len())));
        let content = ben.read_from(&id, 0);
        (0..3).for_each(|part| {
            anna.put_part(&id, 15 * part, &file, true)
                .expect("it is needed")
        });
        content
    });
    let mut received_bytes = 0;
    for _ in 0..400 {
        server.advance_ms(10);
        received_bytes += readers
            .iter_mut()
            .map(|content| read_available(content).expect("it continues").len())
            .sum::<usize>();
    }
    assert!(
        ((4 << 20) - (128 << 10)..=4 << 20).contains(&received_bytes),
        "{received_bytes} in 4 s"
    );
}

/// Whitelist/blacklist of MIME types. Magic byte verification.
#[test]
fn blocked_types_are_rejected_by_name_and_by_content() {
    let types = "!application/x-msdownload"
        .parse()
        .expect("the list is valid");
    let (_server, anna, ben) = Server::with_two_participants(RoomLimits {
        types,
        ..RoomLimits::default()
    });
    assert_eq!(
        error_kind(anna.participant.offer(RoomOffer {
            filename: "a.exe".into(),
            ..file_offer(5)
        })),
        Unsupported
    );
    assert_eq!(
        error_kind(anna.participant.offer(folder_offer(&[("a/b.exe", 5)]))),
        Unsupported
    );
    for (offer, file) in [
        (file_offer(5), b"MZ..."),
        (folder_offer(&[("a", 2), ("b/", 0), ("c", 3)]), b"..MZ."),
    ] {
        let id = ben.accept(&anna.offer(offer));
        let mut content = ben.read_from(&id, 0);
        assert_eq!(
            (
                error_kind(anna.put_part(&id, 0, file, true)),
                ben.status(&id)
            ),
            (Unsupported, Failed)
        );
        assert!(read_available(&mut content).is_err());
    }
}

#[test]
fn rejects_path_traversal() {
    let (_server, anna, _) = Server::with_two_participants(RoomLimits::default());
    for name in ["", "..", "../x", "/x", "a\0"] {
        assert_eq!(
            error_kind(anna.participant.offer(RoomOffer {
                filename: name.into(),
                ..file_offer(1)
            })),
            Invalid
        );
    }
    for path in ["", "/", "../x", "a/../b", "/x", "a//b", "a/./b", "a/"] {
        assert_eq!(
            error_kind(anna.participant.offer(folder_offer(&[(path, 1)]))),
            Invalid,
            "{path}"
        );
    }
    assert_eq!(
        error_kind(
            anna.participant
                .offer(folder_offer(&[(&"a".repeat(256), 1)]))
        ),
        NameTooLong
    );
    assert_eq!(
        error_kind(anna.participant.offer(RoomOffer {
            file_size: 2,
            ..folder_offer(&[("a", 1)])
        })),
        Invalid
    );
    assert_eq!(
        error_kind(
            anna.participant
                .offer(folder_offer(&vec![("a", 0); 100_001]))
        ),
        TooLarge
    );
    assert!(anna.participant.room().transfers.is_empty());
}

#[test]
fn fuzzed_offers_never_panic() {
    let (_server, mut anna, mut ben) = Server::with_two_participants(RoomLimits::default());
    let valid = r#"{"filename":"a","file_size":9007199254740991,"chunk_size":16384,"sealed":true,
        "files":[{"path":"a/b","size":9007199254740991},{"path":"c/","size":0}],"file_hash":"ab"}"#;
    fuzz(&[valid], |text| {
        let Ok(offer) = serde_json::from_slice(text) else {
            return;
        };
        let Ok(offered) = anna.participant.offer(offer) else {
            return;
        };
        let accept = RoomAccept {
            sealed: true,
            ..RoomAccept::default()
        };
        let own = ben
            .participant
            .accept(&offered.transfer_id, &accept)
            .expect("it can be accepted");
        drop(ben.participant.read(
            &own.transfer_id,
            own.part_layout().content_bytes().saturating_sub(1)..u64::MAX,
        ));
        anna.participant
            .cancel(&offered.transfer_id)
            .expect("it can be canceled");
        assert!(anna.messages().len() > 1 && ben.messages().len() > 1);
    });
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn room_bounds_offers_lists_and_messages() {
    let (server, anna, mut ben) = Server::with_two_participants(RoomLimits::default());
    let offers: Vec<String> = (0..100).map(|_| anna.offer(file_offer(1))).collect();
    assert_eq!(
        error_kind(anna.participant.offer(file_offer(1))),
        RateLimited
    );
    offers[..3]
        .iter()
        .for_each(|id| anna.participant.cancel(id).expect("it can be canceled"));
    let path = ["a".repeat(255).as_str(); 15].join("/");
    let long = folder_offer(&vec![(path.as_str(), 0); 4000]);
    ben.accept(&anna.offer(long.clone()));
    assert_eq!(error_kind(anna.participant.offer(long)), RateLimited);
    assert_eq!(
        error_kind(anna.participant.transfer(&offers[0])),
        NotFound,
        "the oldest one was evicted"
    );

    ben.messages();
    let signal = Map::from_iter([("sdp".to_owned(), json!("x".repeat(16_000)))]);
    let passed = (0..100)
        .take_while(|_| anna.participant.signal(&ben.id, signal.clone()).is_ok())
        .count();
    assert!(
        (10..20).contains(&passed) && ben.messages().len() == passed,
        "{passed}"
    );

    (0..20).for_each(|_| drop(server.join(ROOM, None, Some(&anna.token))));
    let socket = ben.socket.as_mut().expect("it was online");
    while socket
        .next()
        .now_or_never()
        .expect("a socket that is far behind is closed")
        .is_some()
    {}
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn file_list_memory_is_bounded_across_rooms() {
    let server = Server::new(RoomLimits::default());
    let path = ["a".repeat(255).as_str(); 15].join("/");
    let long = folder_offer(&vec![(path.as_str(), 0); 6400]);
    let guest_of = |room: &str, creator: &str| {
        server.open(room, user(creator)).expect("the room opens");
        server.join(room, None, None)
    };
    let first = guest_of("1", "ben");
    let id = first.offer(long.clone());
    guest_of("2", "ben").offer(long.clone());
    let third = guest_of("3", "ben");
    assert_eq!(
        error_kind(third.participant.offer(long.clone())),
        RateLimited,
        "the per-user limit"
    );
    for (room, creator) in ["cleo", "dora", "emil"].repeat(2).into_iter().enumerate() {
        guest_of(&format!("other-{room}"), creator).offer(long.clone());
    }
    let last = server.join(ROOM, None, None);
    assert_eq!(
        error_kind(last.participant.offer(long.clone())),
        RateLimited,
        "the server-wide limit"
    );
    last.offer(file_offer(5));
    server.join("1", None, None).accept(&id);

    let downloaded = first.participant.files(&id).expect("the offer exists");
    server.rooms.close("1");
    assert_eq!(
        error_kind(last.participant.offer(long.clone())),
        RateLimited,
        "the list is still in use"
    );
    drop(downloaded);
    last.offer(long);
}

#[test]
fn guests_of_one_user_share_a_queue() {
    let (server, anna, ben) = Server::with_two_participants(RoomLimits::default());
    let [second, other] = [("second", "anna"), ("other", "dora")].map(|(room, creator)| {
        server.open(room, user(creator)).expect("the room opens");
        server.join(room, None, None)
    });
    let queues = [anna, ben, second, other].map(|person| person.participant.queue_name());
    assert_eq!(
        queues,
        ["anna", "guests of anna", "guests of anna", "guests of dora"]
    );
}

#[test]
fn departed_participant_is_evicted_for_a_new_one() {
    let server = Server::new(RoomLimits::default());
    let mut people: Vec<_> = (0..20).map(|_| server.join(ROOM, None, None)).collect();
    assert_eq!(error_kind(server.try_join(ROOM, None, None)), RateLimited);
    people[3].socket = None;
    let _new = server.join(ROOM, None, None);
    assert_eq!(
        error_kind(people[3].participant.offer(file_offer(1))),
        NotFound
    );
}

#[test]
fn only_the_creator_can_reopen_a_room_with_the_same_proof() {
    let server = Server::new(RoomLimits::default());
    server
        .open(ROOM, user("anna"))
        .expect("it is the same room");
    assert_eq!(error_kind(server.open(ROOM, user("ben"))), Exists);
    let other = NewRoom {
        room_id: ROOM.into(),
        proof: PROOF.to_uppercase(),
    };
    assert_eq!(error_kind(server.rooms.open(&other, user("anna"))), Exists);
    let wrong = RoomJoin {
        proof: other.proof,
        name: String::new(),
    };
    let rejections = [ROOM, "1"].map(|room| {
        server
            .rooms
            .join(room, &wrong, None, None)
            .err()
            .map(|e| e.to_string())
    });
    assert!(rejections[0].is_some() && rejections[0] == rejections[1]);
    (1..10).for_each(|number| {
        server
            .open(&number.to_string(), user("anna"))
            .expect("the room opens")
    });
    assert_eq!(
        [
            error_kind(server.open("10", user("anna"))),
            error_kind(server.open("a/b", user("ben")))
        ],
        [RateLimited, Invalid]
    );
}

#[test]
fn room_closes_after_a_day_or_ten_empty_minutes() {
    let (server, _anna, _ben) = Server::with_two_participants(RoomLimits::default());
    server.open("empty", user("anna")).expect("the room opens");
    for (seconds, expected) in [
        (599, [true, true]),
        (1, [true, false]),
        (85_799, [true, false]),
        (1, [false; 2]),
    ] {
        server.advance_secs(seconds);
        assert_eq!(
            [ROOM, "empty"].map(|room| server.rooms.creator(room).is_some()),
            expected
        );
    }
}

#[test]
fn empty_room_is_evicted_at_the_room_limit() {
    let (server, _anna, _ben) = Server::with_two_participants(RoomLimits::default());
    let name = server.rooms.creator(ROOM).expect("the room is open");
    let creator = RoomUser {
        name,
        check: AccountCheck::default(),
    };
    for number in 2..=10 {
        server.advance_ms(10);
        server
            .open(&number.to_string(), creator.clone())
            .expect("the room opens");
    }
    assert_eq!(error_kind(server.open("11", creator.clone())), RateLimited);
    server.advance_ms(5000);
    server.open("11", creator).expect("the room opens");
    assert_eq!(
        [ROOM, "2", "3"].map(|id| server.rooms.creator(id).is_some()),
        [true, false, true]
    );
}

#[test]
fn losing_access_removes_the_user_and_closes_their_rooms() {
    let (server, mut anna, _) = Server::with_two_participants(RoomLimits::default());
    let has_access = Arc::new(AtomicBool::new(true));
    let access_flag = has_access.clone();
    let dora = RoomUser {
        name: "dora".into(),
        check: AccountCheck::new(move || access_flag.load(Ordering::Relaxed)),
    };
    server.open("hers", dora.clone()).expect("the room opens");
    let dora = server.join(ROOM, Some(dora), None);
    let id = dora.accept(&anna.offer(file_offer(5)));
    let mut content = dora.read_from(&id, 0);
    has_access.store(false, Ordering::Relaxed);
    server.advance_ms(1);
    assert!(
        read_available(&mut content).is_err()
            && server.rooms.find_by_token(ROOM, &dora.token).is_none()
    );
    assert!(
        anna.messages()
            .iter()
            .any(|message| json!(message)["transfer"]["status"] == json!(Cancelled))
    );
    assert_eq!(server.rooms.creator("hers"), None);
}

#[test]
fn stalled_downloads_get_smaller_windows_and_are_then_rejected() {
    let limits = RoomLimits {
        user_transfers: 50,
        room_transfers: 50,
        ..RoomLimits::default()
    };
    let (server, mut anna, ben) = Server::with_two_participants(limits);
    let mut readers = Vec::new();
    let mut windows = Vec::new();
    for _ in 0..26 {
        readers.push(ben.read_from(&ben.accept(&anna.offer(file_offer(100 * PART_BYTES))), 0));
        windows.push(anna.requests().len());
    }
    assert_eq!(windows, [[7].repeat(10), [1].repeat(16)].concat());
    let file = test_bytes(3 * PART_BYTES);
    let id = ben.accept(&anna.offer(file_offer(file.len())));
    assert_eq!(
        error_kind(ben.participant.read(&id, 0..u64::MAX)),
        RateLimited
    );

    server.open("other", user("dora")).expect("the room opens");
    let [mut dora, guest] = [Some(user("dora")), None].map(|user| server.join("other", user, None));
    let _reader = guest.read_from(&guest.accept(&dora.offer(file_offer(100 * PART_BYTES))), 0);
    assert_eq!(dora.requests().len(), 7, "other users are not affected");

    readers.pop();
    assert!(
        anna.serve(&id, &file, &mut ben.read_from(&id, 0)) == file,
        "the smallest window is enough"
    );
}
