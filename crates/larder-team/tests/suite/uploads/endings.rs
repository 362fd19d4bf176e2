//! Uploads have limits, end in time, and end with the access of their user. Nothing of them is left.

use super::{PIECE, concatenate, read, send, send_piece, start, upload_of};
use crate::quota::limit_project;
use crate::support::{
    DAY, SECOND, Store, add, add_project, log_in, operator, refusal, set_role, team, users,
};
use larder_core::{ErrorKind, ProjectNumber, Role};
use larder_store::ProjectStore;
use larder_store::catalog::{RecordRange, RecordScan, RecordTable};
use larder_team::{Caller, HOME, NewToken, NewUpload, Pieces, UploadSettings, retry};
use std::sync::mpsc;

/// Returns how many records about uploads the server and a project have.
fn records(store: &Store, project: ProjectNumber) -> usize {
    let catalog = store.projects.catalog(project, store.clock.now()).expect("the catalog opens");
    let tables = [(RecordTable::Uploads, ""), (RecordTable::Pieces, ""), (RecordTable::Guards, "upload")];
    let mut count = 0;
    for (table, start) in tables {
        let range = RecordRange::StartsWith(start.as_bytes().to_vec());
        let scan = RecordScan { table, index: None, range };
        for catalog in [&catalog, &store.catalog] {
            count += catalog.stored_page(&scan, None, 1000).expect("the records are readable").len();
        }
    }
    count
}

#[test]
fn open_uploads_count_against_the_limits() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    let project = add_project(&team, &ann, "work").id;
    let begin = |path: &str, len: usize| start(&team, &ann, &upload_of(path, &vec![b'y'; len]));
    let per_user = UploadSettings::default().per_user;
    let begun = (0..per_user).map(|number| begin(&number.to_string(), 60).expect("within the limit").id());
    let open: Vec<String> = begun.collect();
    assert_eq!(refusal(begin("more", 60)), ErrorKind::RateLimited);
    for id in &open[1..] {
        team.uploads().cancel(&ann, id).expect("it is hers");
        assert_eq!(refusal(team.uploads().cancel(&ann, id)), ErrorKind::NotFound);
    }
    limit_project(&team, &project, Some(100));
    assert_eq!(refusal(begin("more", 41)), ErrorKind::QuotaExceeded);
    begin("more", 40).expect("it fits beside the open one");
    send_piece(&team, &ann, &open[0], 0, &[b'y'; 60]).expect("the piece is stored");
    team.uploads().finish(&ann, &open[0]).expect("it fits");
    assert_eq!(refusal(begin("less", 1)), ErrorKind::QuotaExceeded);
    begin("0", 60).expect("it replaces as much");
}

#[test]
fn abandoned_uploads_leave_room_for_others() {
    let (team, store) = team();
    let [ann] = users(&team, ["ann"]);
    add_project(&team, &ann, "work");
    let file = vec![b'y'; 2 * PIECE];
    let begin = |path: &str| start(&team, &ann, &upload_of(path, &file)).map(|upload| upload.id());
    let places = UploadSettings::default().per_user;
    // Starts uploads in all free places, and abandons them.
    let fill = |free: u64| -> Vec<String> {
        let begun = (0..free).map(|number| begin(&number.to_string()).expect("a place is free")).collect();
        assert_eq!(refusal(begin("more")), ErrorKind::RateLimited);
        store.clock.advance(6 * 60 * SECOND);
        begun
    };
    let first = fill(places);
    send_piece(&team, &ann, &first[0], 0, &file).expect("it can be resumed");
    let second = fill(places - 1);
    for _ in 0..9 {
        fill(places);
    }
    let is_there = |id: &String| team.uploads().status(&ann, id).is_ok();
    assert!(is_there(&first[0]) && second.iter().all(is_there), "they were used later");
    assert!(!first[1..].iter().any(is_there), "they made room");
    assert_eq!(team.records().guard("uploads/ann").expect("the index answers").record.count, 10 * places);
    send_piece(&team, &ann, &first[0], 1, &file).expect("only this piece is missing");
    let finished = team.uploads().finish(&ann, &first[0]).expect("the file is published");
    assert!(finished.published().is_some());
}

#[test]
fn a_joined_file_makes_room_without_its_parts() {
    let (team, store) = team();
    let [ann] = users(&team, ["ann"]);
    add_project(&team, &ann, "work");
    let part = NewUpload { pieces: Pieces::InOrder, is_part: true, ..upload_of("", b"") };
    let places = UploadSettings::default().per_user;
    let fill = || -> Vec<String> {
        let begun = (0..places).map(|_| start(&team, &ann, &part).expect("a place is free").id()).collect();
        store.clock.advance(6 * 60 * SECOND);
        begun
    };
    let parts = fill();
    let others: Vec<String> = (1..10).flat_map(|_| fill()).collect();
    let joined = retry(|| team.uploads().concatenate(&ann, upload_of("a.bin", b""), &parts)?.commit());
    let joined = joined.expect("all parts are there").id();
    let other = team.clone();
    let same = ann.clone();
    let clock = store.clock.clone();
    // A long file is read for minutes before it is published.
    store.faults.before_next_commit(Box::new(move || {
        clock.advance(6 * 60 * SECOND);
        start(&other, &same, &part).expect("there is room for another one");
    }));
    let finished = team.uploads().finish(&ann, &joined).expect("the parts are still there");
    assert!(finished.published().is_some());
    let left = others.iter().filter(|id| team.uploads().status(&ann, id).is_ok()).count();
    assert_eq!(left, others.len() - 2, "two of them made room");
}

#[test]
fn abandoned_uploads_leave_their_quota_to_new_ones() {
    let (team, store) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    let project = add_project(&team, &ann, "work").id;
    set_role(&team, &ann, "work", "ben", Role::Editor).expect("an owner may");
    limit_project(&team, &project, Some(100));
    let begin = |by: &Caller, len: usize| {
        store.clock.advance(SECOND);
        start(&team, by, &upload_of("film", &vec![b'y'; len])).map(|upload| upload.id())
    };
    let [small, old] = [1, 40].map(|len| begin(&ann, len).expect("it fits"));
    let recent = begin(&ben, 40).expect("it fits");
    let are_left = || {
        let all = [(&ann, &small), (&ann, &old), (&ben, &recent)];
        all.map(|(by, id)| team.uploads().status(by, id).is_ok())
    };
    assert_eq!(refusal(begin(&ben, 30)), ErrorKind::QuotaExceeded, "all are active");
    store.clock.advance(6 * 60 * SECOND);
    assert_eq!(refusal(begin(&ben, 101)), ErrorKind::QuotaExceeded, "it never fits");
    assert_eq!(are_left(), [true, true, true]);
    begin(&ben, 50).expect("one makes room");
    assert_eq!(are_left(), [true, false, true], "the small one would not help");
    // A client that never resumes an upload.
    for _ in 0..3 {
        store.clock.advance(6 * 60 * SECOND);
        begin(&ann, 90).expect("the earlier ones make room");
    }
}

#[test]
fn a_file_that_never_fits_reads_no_other_uploads() {
    let (team, store) = team();
    let [ann] = users(&team, ["ann"]);
    let project = add_project(&team, &ann, "work").id;
    limit_project(&team, &project, Some(100));
    let begin = |path: &str, len: usize| start(&team, &ann, &upload_of(path, &vec![b'y'; len]));
    let read_after = |path: &str| {
        begin(path, 1).expect("it fits");
        let before = store.faults.items_read();
        assert_eq!(refusal(begin("film", 200)), ErrorKind::QuotaExceeded);
        store.faults.items_read() - before
    };
    let items = ["1", "2", "3", "4", "5"].map(read_after);
    assert!(items[4] <= items[0], "{items:?} were read");
}

#[test]
fn no_part_makes_room_for_its_own_file() {
    let (team, store) = team();
    add(&team, "ann", Role::Editor);
    let ann = log_in(&team, "ann").expect("the password is right");
    limit_project(&team, HOME, Some(100));
    let upload = |path: &str, len: usize| {
        let project = HOME.to_owned();
        NewUpload { project, pieces: Pieces::InOrder, ..upload_of(path, &vec![b'y'; len]) }
    };
    let part = NewUpload { is_part: true, ..upload("", 60) };
    let parts = [start(&team, &ann, &part).expect("it fits").id()];
    send(&team, &ann, &parts[0], 0, &[b'y'; 60]).expect("the piece is stored");
    store.clock.advance(6 * 60 * SECOND);
    assert_eq!(refusal(start(&team, &ann, &part)), ErrorKind::QuotaExceeded, "both may be joined");

    let joined = retry(|| team.uploads().concatenate(&ann, upload("a.bin", 0), &parts)?.commit());
    let joined = joined.expect("the part is complete").id();
    let (sender, answer) = mpsc::channel();
    let other = team.clone();
    let same = ann.clone();
    let clock = store.clock.clone();
    let new = upload("b.bin", 60);
    // A long file is read for minutes before it is published.
    store.faults.before_next_commit(Box::new(move || {
        clock.advance(6 * 60 * SECOND);
        sender.send(refusal(start(&other, &same, &new))).expect("the test waits");
    }));
    let finished = team.uploads().finish(&ann, &joined).expect("the part is still there");
    assert!(finished.published().is_some());
    assert_eq!(answer.try_recv(), Ok(ErrorKind::QuotaExceeded));
}

#[test]
fn a_piece_that_still_arrives_keeps_its_upload_active() {
    let (team, store) = team();
    let [ann] = users(&team, ["ann"]);
    add_project(&team, &ann, "work");
    let begin = |path: &str| start(&team, &ann, &upload_of(path, b"hello")).map(|upload| upload.id());
    let places = UploadSettings::default().per_user;
    let slow = (0..places).map(|number| {
        let id = begin(&number.to_string()).expect("a place is free");
        team.uploads().begin_piece(&ann, &id, 0).expect("the piece begins")
    });
    let mut slow: Vec<_> = slow.collect();
    store.clock.advance(6 * 60 * SECOND);
    assert_eq!(refusal(begin("more")), ErrorKind::RateLimited);
    drop(slow.pop());
    begin("more").expect("one client has gone");
}

#[test]
fn files_that_cannot_be_published_have_a_limit() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    add_project(&team, &ann, "work");
    let new = NewUpload { pieces: Pieces::InOrder, is_part: true, ..upload_of("", b"") };
    let parts = [start(&team, &ann, &new).expect("she may").id()];
    // There is no such version.
    let join = |number: u64| {
        let new = NewUpload { if_version: Some(9), ..upload_of(&number.to_string(), b"") };
        concatenate(&team, &ann, &new, &parts).expect_err("it cannot be published")
    };
    let places = 2 * UploadSettings::default().per_user;
    assert!((1..places).all(|number| join(number).kind() == ErrorKind::Conflict));
    let refused = join(places);
    assert_eq!(refused.kind(), ErrorKind::RateLimited);
    let named = refused.what().split([' ', ':']).find(|word| word.len() == 32);
    team.uploads().cancel(&ann, named.expect("the id of an upload")).expect("it is hers");
}

#[test]
fn an_upload_stays_for_a_week_after_its_last_piece() {
    let (team, store) = team();
    let [ann] = users(&team, ["ann"]);
    let project = add_project(&team, &ann, "work").number;
    let file = vec![b'y'; 2 * PIECE];
    let id = start(&team, &ann, &upload_of("a.bin", &file)).expect("she may").id();
    let sweep_after = |days| {
        store.clock.advance(days * DAY);
        team.sweep().expect("nothing fails");
    };
    sweep_after(4);
    send_piece(&team, &ann, &id, 0, &file).expect("the piece is stored");
    sweep_after(6);
    assert_eq!(team.uploads().status(&ann, &id).expect("it is there").received_bytes, PIECE as u64);
    store.clock.advance(2 * DAY);
    assert!(team.uploads().list_open(&ann, None, 9).expect("the uploads are readable").items.is_empty());
    team.uploads().extend(&ann, &id, None).expect("it has ended, but was not swept");
    sweep_after(6);
    assert_eq!(team.uploads().status(&ann, &id).expect("it is there").received_bytes, PIECE as u64);
    sweep_after(2);
    assert_eq!(refusal(team.uploads().status(&ann, &id)), ErrorKind::NotFound);
    assert_eq!(records(&store, project), 0);

    let id = start(&team, &ann, &upload_of("a.bin", b"hello")).expect("she may").id();
    send_piece(&team, &ann, &id, 0, b"hello").expect("the piece is stored");
    team.uploads().finish(&ann, &id).expect("the file is published");
    assert_eq!(records(&store, project), 1, "only the answer to a repeated request");
    sweep_after(2);
    assert_eq!(records(&store, project), 0);
    assert_eq!(read(&team, &ann, "a.bin"), (b"hello".to_vec(), 1));
}

#[test]
fn uploads_end_with_the_access_of_their_user() {
    let (team, store) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    let project = add_project(&team, &ann, "work").number;
    let new = upload_of("a.txt", b"hello");
    let join = || set_role(&team, &ann, "work", "ben", Role::Editor).expect("an owner may");
    let begin = |by: &Caller| {
        let id = start(&team, by, &new).expect("an editor may").id();
        let mut piece = team.uploads().begin_piece(by, &id, 0).expect("the piece begins");
        piece.write(b"hello").expect("it is the only one");
        (id, piece)
    };
    join();
    let (id, piece) = begin(&ben);
    assert_eq!(refusal(team.uploads().status(&ann, &id)), ErrorKind::NotFound, "it is not hers");
    team.members().remove(&ann, "work", "ben").expect("an owner may");
    assert_eq!(refusal(piece.store()), ErrorKind::NotFound);
    assert_eq!(records(&store, project), 0);

    join();
    let (id, piece) = begin(&ben);
    set_role(&team, &ann, "work", "ben", Role::Viewer).expect("an owner may");
    assert_eq!(refusal(piece.store()), ErrorKind::Denied);
    team.uploads().cancel(&ben, &id).expect("it is his");

    let made = retry(|| team.tokens().make(&ann, NewToken::device("laptop"))?.commit());
    let (token, secret) = made.expect("the token is made");
    let device =
        team.callers().token_caller(&secret).expect("the record is readable").expect("the token is known");
    let (id, piece) = begin(&device);
    team.tokens().remove(&ann, &token.id).expect("it is hers");
    assert_eq!(refusal(piece.store()), ErrorKind::Denied);
    assert_eq!(refusal(team.uploads().finish(&device, &id)), ErrorKind::Denied);
    team.uploads().cancel(&ann, &id).expect("it is hers");

    join();
    drop(begin(&ben));
    team.remove_user(&operator(), "ben").expect("an admin may");
    assert_eq!(records(&store, project), 0);
}
