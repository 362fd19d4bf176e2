//! What a room refuses. Comments quote the limits of the plan that older clients follow.

use crate::support::{PIECE, PROOF, ROOM, Server, file_of, kind, offer_of, take, user};
use futures_util::FutureExt;
use larder_core::ErrorKind::{
    Conflict, Exists, Invalid, NameTooLong, NotFound, RateLimited, TooLarge, Unsupported,
};
use larder_gate::AccountCheck;
use larder_messages::RoomStatus::{Cancelled, Completed, Failed, Paused, Pending};
use larder_messages::{NewRoom, RoomAccept, RoomFile, RoomJoin, RoomOffer, RoomReport};
use larder_policy::Rate;
use larder_rooms::{RoomLimits, RoomUser};
use larder_testkit::fuzz;
use serde_json::{Map, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

fn folder(files: &[(&str, u64)]) -> RoomOffer {
    let listed =
        files.iter().map(|(path, size)| RoomFile { path: (*path).into(), size: *size, ..Default::default() });
    RoomOffer { files: listed.collect(), file_size: files.iter().map(|(_, size)| size).sum(), ..offer_of(0) }
}

/// Rate limit: 5 concurrent transfers per user. Max Concurrent Transfers: 10 per room.
#[test]
fn a_user_sends_five_at_a_time_and_a_room_has_ten() {
    let (server, anna, ben) = Server::with_two(RoomLimits::default());
    let cleo = server.join(ROOM, None, None);
    let to = |id: &str| RoomOffer { receiver_id: Some(id.to_owned()), ..offer_of(5) };
    let of_anna = [(); 5].map(|()| anna.offer(to(&ben.id)));
    assert_eq!(kind(anna.acts.offer(to(&ben.id))), RateLimited);

    server.open("other", user("dora")).expect("the room opens");
    let [elsewhere, guest] = [Some(user("anna")), None].map(|user| server.join("other", user, None));
    let for_all = elsewhere.offer(offer_of(5));
    assert_eq!(kind(guest.acts.accept(&for_all, &RoomAccept::default())), RateLimited);

    (0..5).for_each(|_| drop(ben.offer(to(&anna.id))));
    assert_eq!(kind(cleo.acts.offer(to(&ben.id))), RateLimited);
    // One whose receiver is gone gives its place to another.
    drop(ben.read_from(&ben.accept(&of_anna[0]), 0));
    server.pass_s(5);
    guest.accept(&for_all);
    assert_eq!(kind(ben.acts.read(&of_anna[0], 0..5)), RateLimited);
    cleo.offer(to(&ben.id));
}

#[test]
fn a_receiver_who_is_back_waits_for_a_place() {
    let one_a_user = RoomLimits { user_transfers: 1, ..RoomLimits::default() };
    for limits in [one_a_user, RoomLimits { room_transfers: 1, ..RoomLimits::default() }] {
        let (server, anna, mut ben) = Server::with_two(limits);
        ben.socket = None;
        let [first, second, nearly_done] = [(); 3].map(|()| {
            let id = ben.accept(&anna.offer(offer_of(5)));
            server.pass_s(5);
            id
        });
        ben.connect();
        assert_eq!([&first, &second, &nearly_done].map(|id| ben.status(id)), [Pending, Paused, Paused]);
        let report = |bytes| RoomReport { bytes_transferred: Some(bytes), ..RoomReport::default() };
        assert_eq!(kind(ben.acts.report(&second, &report(1))), RateLimited);
        assert_eq!(kind(ben.acts.set_paused(&second, false)), RateLimited);
        assert_eq!(ben.acts.report(&nearly_done, &report(5)).expect("it needs no place").status, Completed);
        ben.acts.cancel(&first).expect("it can be cancelled");
        assert_eq!(ben.status(&second), Pending);
    }
}

#[test]
fn the_folders_that_paths_imply_are_bounded() {
    let (_server, anna, _) = Server::with_two(RoomLimits::default());
    let offer = |count: usize, below: &str| {
        let file = |number| RoomFile { path: format!("{number}/{below}"), ..RoomFile::default() };
        anna.acts.offer(RoomOffer { files: (0..count).map(file).collect(), ..offer_of(0) })
    };
    assert_eq!(kind(offer(101, &"a/".repeat(2000))), TooLarge);
    offer(100_000, "a/file").expect("each file may have two folders of its own");
    let path = "a/".repeat(2000);
    anna.offer(folder(&[(format!("{path}1").as_str(), 0), ("b", 0)].repeat(101)));
}

#[test]
fn a_paused_transfer_has_no_place_without_its_receiver() {
    let (server, anna, mut ben) = Server::with_two(RoomLimits { user_transfers: 1, ..Default::default() });
    ben.socket = None;
    let [first, second] = [(); 2].map(|()| {
        let id = ben.accept(&anna.offer(offer_of(5)));
        ben.acts.set_paused(&id, true).expect("it can be paused");
        server.pass_s(5);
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
    assert_eq!(kind(ben.acts.set_paused(&second, false)), RateLimited);
    assert_eq!(kind(ben.acts.read(&second, 0..5)), RateLimited);
    assert_eq!(kind(anna.put(&second, 0, b"hello", true)), Conflict, "it holds no piece");
    assert_eq!(ben.acts.set_paused(&first, false).expect("it has the place").status, Pending);
}

/// Max file size: 500MB (configurable). Chunk Size: 64KB (configurable).
#[test]
fn sizes_of_files_and_chunks_can_be_set() {
    let (_server, anna, _) = Server::with_two(RoomLimits::default());
    let huge = anna.offer(RoomOffer { chunk_size: Some(512 << 10), ..offer_of(1 << 40) });
    assert_eq!(anna.transfer(&huge).total_chunks, 1 << 21);
    let (_server, anna, _) =
        Server::with_two(RoomLimits { file_max_bytes: Some(500 << 20), ..Default::default() });
    assert_eq!(anna.transfer(&anna.offer(offer_of(500 << 20))).chunk_size, 65536);
    anna.offer(folder(&[("a", 500 << 20), ("b", 1)]));
    assert_eq!(kind(anna.acts.offer(offer_of((500 << 20) + 1))), TooLarge);
    assert_eq!(kind(anna.acts.offer(folder(&[("a", 501 << 20)]))), TooLarge);
}

/// Total bandwidth limit per room
#[test]
fn the_transfers_of_a_room_share_its_bandwidth() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let runtime = runtime.expect("the runtime starts");
    let _entered = runtime.enter();
    let limits = RoomLimits { bandwidth: Some(Rate::mib_per_s(1)), ..RoomLimits::default() };
    let (server, anna, ben) = Server::with_two(limits);
    let file = file_of(3 * PIECE);
    let mut readers = [(); 2].map(|()| {
        let id = ben.accept(&anna.offer(offer_of(file.len())));
        let content = ben.read_from(&id, 0);
        (0..3).for_each(|piece| anna.put(&id, 15 * piece, &file, true).expect("it is needed"));
        content
    });
    let mut got_bytes = 0;
    for _ in 0..400 {
        server.pass_ms(10);
        got_bytes +=
            readers.iter_mut().map(|content| take(content).expect("it goes on").len()).sum::<usize>();
    }
    assert!(((4 << 20) - (128 << 10)..=4 << 20).contains(&got_bytes), "{got_bytes} in 4 s");
}

/// Whitelist/blacklist of MIME types. Magic byte verification.
#[test]
fn refused_types_pass_neither_by_name_nor_in_disguise() {
    let types = "!application/x-msdownload".parse().expect("the list is valid");
    let (_server, anna, ben) = Server::with_two(RoomLimits { types, ..RoomLimits::default() });
    assert_eq!(kind(anna.acts.offer(RoomOffer { filename: "a.exe".into(), ..offer_of(5) })), Unsupported);
    assert_eq!(kind(anna.acts.offer(folder(&[("a/b.exe", 5)]))), Unsupported);
    for (offer, file) in [(offer_of(5), b"MZ..."), (folder(&[("a", 2), ("b/", 0), ("c", 3)]), b"..MZ.")] {
        let id = ben.accept(&anna.offer(offer));
        let mut content = ben.read_from(&id, 0);
        assert_eq!((kind(anna.put(&id, 0, file, true)), ben.status(&id)), (Unsupported, Failed));
        assert!(take(&mut content).is_err());
    }
}

#[test]
fn names_that_leave_a_folder_are_refused() {
    let (_server, anna, _) = Server::with_two(RoomLimits::default());
    for name in ["", "..", "../x", "/x", "a\0"] {
        assert_eq!(kind(anna.acts.offer(RoomOffer { filename: name.into(), ..offer_of(1) })), Invalid);
    }
    for path in ["", "/", "../x", "a/../b", "/x", "a//b", "a/./b", "a/"] {
        assert_eq!(kind(anna.acts.offer(folder(&[(path, 1)]))), Invalid, "{path}");
    }
    assert_eq!(kind(anna.acts.offer(folder(&[(&"a".repeat(256), 1)]))), NameTooLong);
    assert_eq!(kind(anna.acts.offer(RoomOffer { file_size: 2, ..folder(&[("a", 1)]) })), Invalid);
    assert_eq!(kind(anna.acts.offer(folder(&vec![("a", 0); 100_001]))), TooLarge);
    assert!(anna.acts.room().transfers.is_empty());
}

#[test]
fn no_offer_panics() {
    let (_server, mut anna, mut ben) = Server::with_two(RoomLimits::default());
    let valid = r#"{"filename":"a","file_size":9007199254740991,"chunk_size":16384,"sealed":true,
        "files":[{"path":"a/b","size":9007199254740991},{"path":"c/","size":0}],"file_hash":"ab"}"#;
    fuzz(&[valid], |text| {
        let Ok(offer) = serde_json::from_slice(text) else { return };
        let Ok(offered) = anna.acts.offer(offer) else { return };
        let accept = RoomAccept { sealed: true, ..RoomAccept::default() };
        let own = ben.acts.accept(&offered.transfer_id, &accept).expect("it can be accepted");
        drop(ben.acts.read(&own.transfer_id, own.pieces().content_bytes().saturating_sub(1)..u64::MAX));
        anna.acts.cancel(&offered.transfer_id).expect("it can be cancelled");
        assert!(anna.messages().len() > 1 && ben.messages().len() > 1);
    });
}

#[test]
fn a_room_holds_a_bounded_number_of_everything() {
    let (server, anna, mut ben) = Server::with_two(RoomLimits::default());
    let offers: Vec<String> = (0..100).map(|_| anna.offer(offer_of(1))).collect();
    assert_eq!(kind(anna.acts.offer(offer_of(1))), RateLimited);
    offers[..3].iter().for_each(|id| anna.acts.cancel(id).expect("it can be cancelled"));
    let path = ["a".repeat(255).as_str(); 15].join("/");
    let long = folder(&vec![(path.as_str(), 0); 4000]);
    ben.accept(&anna.offer(long.clone()));
    assert_eq!(kind(anna.acts.offer(long)), RateLimited);
    assert_eq!(kind(anna.acts.transfer(&offers[0])), NotFound, "the oldest one has given way");

    ben.messages();
    let signal = Map::from_iter([("sdp".to_owned(), json!("x".repeat(16_000)))]);
    let passed = (0..100).take_while(|_| anna.acts.signal(&ben.id, signal.clone()).is_ok()).count();
    assert!((10..20).contains(&passed) && ben.messages().len() == passed, "{passed}");

    (0..20).for_each(|_| drop(server.join(ROOM, None, Some(&anna.token))));
    let socket = ben.socket.as_mut().expect("it was online");
    while socket.next().now_or_never().expect("a socket that is far behind is closed").is_some() {}
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn lists_of_files_are_bounded_across_rooms() {
    let server = Server::with(RoomLimits::default());
    let path = ["a".repeat(255).as_str(); 15].join("/");
    let long = folder(&vec![(path.as_str(), 0); 6400]);
    let guest_of = |room: &str, creator: &str| {
        server.open(room, user(creator)).expect("the room opens");
        server.join(room, None, None)
    };
    let first = guest_of("1", "ben");
    let id = first.offer(long.clone());
    guest_of("2", "ben").offer(long.clone());
    let third = guest_of("3", "ben");
    assert_eq!(kind(third.acts.offer(long.clone())), RateLimited, "the share of one user");
    for (room, creator) in ["cleo", "dora", "emil"].repeat(2).into_iter().enumerate() {
        guest_of(&format!("other-{room}"), creator).offer(long.clone());
    }
    let last = server.join(ROOM, None, None);
    assert_eq!(kind(last.acts.offer(long.clone())), RateLimited, "that of the server");
    last.offer(offer_of(5));
    server.join("1", None, None).accept(&id);

    let downloaded = first.acts.files(&id).expect("the offer exists");
    server.rooms.end("1");
    assert_eq!(kind(last.acts.offer(long.clone())), RateLimited, "the list is still in use");
    drop(downloaded);
    last.offer(long);
}

#[test]
fn the_guests_of_one_user_share_a_lane() {
    let (server, anna, ben) = Server::with_two(RoomLimits::default());
    let [second, other] = [("second", "anna"), ("other", "dora")].map(|(room, creator)| {
        server.open(room, user(creator)).expect("the room opens");
        server.join(room, None, None)
    });
    let lanes = [anna, ben, second, other].map(|person| person.acts.lane_name());
    assert_eq!(lanes, ["anna", "guests of anna", "guests of anna", "guests of dora"]);
}

#[test]
fn a_participant_who_has_left_gives_way_to_a_new_one() {
    let server = Server::with(RoomLimits::default());
    let mut all: Vec<_> = (0..20).map(|_| server.join(ROOM, None, None)).collect();
    assert_eq!(kind(server.try_join(ROOM, None, None)), RateLimited);
    all[3].socket = None;
    let _new = server.join(ROOM, None, None);
    assert_eq!(kind(all[3].acts.offer(offer_of(1))), NotFound);
}

#[test]
fn only_the_creator_with_the_same_proof_opens_it_again() {
    let server = Server::with(RoomLimits::default());
    server.open(ROOM, user("anna")).expect("it is the same room");
    assert_eq!(kind(server.open(ROOM, user("ben"))), Exists);
    let other = NewRoom { room_id: ROOM.into(), proof: PROOF.to_uppercase() };
    assert_eq!(kind(server.rooms.open(&other, user("anna"))), Exists);
    let wrong = RoomJoin { proof: other.proof, name: String::new() };
    let refusals =
        [ROOM, "1"].map(|room| server.rooms.join(room, &wrong, None, None).err().map(|e| e.to_string()));
    assert!(refusals[0].is_some() && refusals[0] == refusals[1]);
    (1..10).for_each(|number| server.open(&number.to_string(), user("anna")).expect("the room opens"));
    assert_eq!(
        [kind(server.open("10", user("anna"))), kind(server.open("a/b", user("ben")))],
        [RateLimited, Invalid]
    );
}

#[test]
fn a_room_ends_after_a_day_or_ten_empty_minutes() {
    let (server, _anna, _ben) = Server::with_two(RoomLimits::default());
    server.open("empty", user("anna")).expect("the room opens");
    for (seconds, expected) in
        [(599, [true, true]), (1, [true, false]), (85_799, [true, false]), (1, [false; 2])]
    {
        server.pass_s(seconds);
        assert_eq!([ROOM, "empty"].map(|room| server.rooms.creator(room).is_some()), expected);
    }
}

#[test]
fn an_empty_room_gives_way_to_the_eleventh() {
    let (server, _anna, _ben) = Server::with_two(RoomLimits::default());
    let name = server.rooms.creator(ROOM).expect("the room is open");
    let creator = RoomUser { name, check: AccountCheck::default() };
    for number in 2..=10 {
        server.pass_ms(10);
        server.open(&number.to_string(), creator.clone()).expect("the room opens");
    }
    assert_eq!(kind(server.open("11", creator.clone())), RateLimited);
    server.pass_ms(5000);
    server.open("11", creator).expect("the room opens");
    assert_eq!([ROOM, "2", "3"].map(|id| server.rooms.creator(id).is_some()), [true, false, true]);
}

#[test]
fn a_user_who_loses_access_loses_place_and_rooms() {
    let (server, mut anna, _) = Server::with_two(RoomLimits::default());
    let has_access = Arc::new(AtomicBool::new(true));
    let read = has_access.clone();
    let dora =
        RoomUser { name: "dora".into(), check: AccountCheck::new(move || read.load(Ordering::Relaxed)) };
    server.open("hers", dora.clone()).expect("the room opens");
    let dora = server.join(ROOM, Some(dora), None);
    let id = dora.accept(&anna.offer(offer_of(5)));
    let mut content = dora.read_from(&id, 0);
    has_access.store(false, Ordering::Relaxed);
    server.pass_ms(1);
    assert!(take(&mut content).is_err() && server.rooms.with_token(ROOM, &dora.token).is_none());
    assert!(anna.messages().iter().any(|message| json!(message)["transfer"]["status"] == json!(Cancelled)));
    assert_eq!(server.rooms.creator("hers"), None);
}
