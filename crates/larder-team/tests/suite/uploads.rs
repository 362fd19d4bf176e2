//! Uploads arrive in pieces, and are published once.

mod collected;
mod endings;
mod numbered;
mod random;

use crate::support::{Store, add, add_project, log_in, refusal, team, users, write};
use larder_core::{DrivePath, ErrorKind, Name, NodeId, ProjectNumber, Result, Role, Stop, Timestamp};
use larder_drive::{Actor, Door, Drive, WriteTarget};
use larder_store::faulty::StoreCall;
use larder_store::{Commit, Durability, Expect, Op};
use larder_team::{
    Caller, HOME, NewUpload, Pieces, ProjectAction, Team, Upload, UploadDestination, UploadStatus, retry,
};
use larder_testkit::Random;
use sha2::{Digest, Sha256};
use std::sync::Arc;

/// Longer than the shortest chunk, so that some chunks are carried over and others are cut again.
const PIECE: usize = 100_000;

/// Returns an upload into the project `work`, in pieces of [`PIECE`] bytes.
fn upload_of(path: &str, bytes: &[u8]) -> NewUpload {
    NewUpload {
        project: "work".to_owned(),
        path: path.to_owned(),
        size_bytes: bytes.len() as u64,
        pieces: Pieces::Equal(Some(PIECE as u64)),
        hash: None,
        if_version: None,
        mtime: None,
        device: None,
        metadata: None,
        is_part: false,
    }
}

fn start(team: &Team, by: &Caller, new: &NewUpload) -> Result<Upload> {
    retry(|| team.uploads().start(by, new.clone())?.commit())
}

/// Joins `parts` to a file, and publishes it.
fn concatenate(team: &Team, by: &Caller, new: &NewUpload, parts: &[String]) -> Result<UploadStatus> {
    let upload = retry(|| team.uploads().concatenate(by, new.clone(), parts)?.commit())?;
    team.uploads().finish(by, &upload.id())
}

/// Sends a piece in several writes.
fn send(team: &Team, by: &Caller, id: &str, offset: usize, bytes: &[u8]) -> Result<UploadStatus> {
    let mut piece = team.uploads().begin_piece(by, id, offset as u64)?;
    bytes.chunks(PIECE / 3).try_for_each(|part| piece.write(part))?;
    piece.store()
}

/// Sends the equal piece with this number.
fn send_piece(team: &Team, by: &Caller, id: &str, number: usize, file: &[u8]) -> Result<UploadStatus> {
    let offset = number * PIECE;
    send(team, by, id, offset, &file[offset..file.len().min(offset + PIECE)])
}

fn drive(team: &Team, by: &Caller) -> Arc<Drive> {
    team.access().enter(by, "work", ProjectAction::Read).expect("a member may").drive
}

/// Returns the content of a file, and how many versions it has and had.
fn read(team: &Team, by: &Caller, path: &str) -> (Vec<u8>, usize) {
    let drive = drive(team, by);
    let path = DrivePath::parse(path).expect("the path is valid");
    let reader = drive.reader(&drive.resolve(&path).expect("the file exists")).expect("the file is readable");
    let mut bytes = Vec::new();
    loop {
        let part = reader.read(bytes.len() as u64, usize::MAX).expect("the file is readable");
        if part.is_empty() {
            return (bytes, drive.history().versions(&path).expect("the file exists").len());
        }
        bytes.extend_from_slice(&part);
    }
}

#[test]
fn pieces_arrive_in_any_order_and_again() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    add_project(&team, &ann, "work");
    let file = Random::new(1).bytes(5 * PIECE + 1);
    let upload = start(&team, &ann, &upload_of("a.bin", &file)).expect("she may");
    let id = upload.id();
    for number in [3, 5, 0, 3, 2, 4] {
        send_piece(&team, &ann, &id, number, &file).expect("the piece is stored");
    }
    let status = team.uploads().finish(&ann, &id).expect("the upload is finished");
    assert_eq!((status.completed_pieces(), status.piece_count(), status.published()), (5, 6, None));
    let missing = team.uploads().missing(&upload, 9).expect("the pieces are readable");
    assert!(missing.iter().eq([&(PIECE as u64..2 * PIECE as u64)]), "{missing:?}");
    assert!(drive(&team, &ann).tree().list(NodeId::ROOT, None, 9).expect("the folder is listed").is_empty());

    send_piece(&team, &ann, &id, 1, &file).expect("the piece is stored");
    let finished = team.uploads().finish(&ann, &id).expect("the file is published");
    let published = finished.published().expect("all pieces are there");
    let node = drive(&team, &ann).node(published.node).expect("the file exists");
    assert_eq!((node.version, published.is_new), (published.version, true));
    for _ in 0..2 {
        assert_eq!(send_piece(&team, &ann, &id, 1, &file).expect("the request may be repeated"), finished);
        assert_eq!(team.uploads().finish(&ann, &id).expect("the request may be repeated"), finished);
    }
    assert!(team.uploads().missing(&finished.upload, 9).expect("the upload is readable").is_empty());
    assert!(read(&team, &ann, "a.bin") == (file, 1));
}

#[test]
fn concurrent_pieces_publish_one_version() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    add_project(&team, &ann, "work");
    let file = Random::new(2).bytes(8 * PIECE);
    let id = start(&team, &ann, &upload_of("a.bin", &file)).expect("she may").id();
    let request = |number| match send_piece(&team, &ann, &id, number, &file) {
        Ok(_) => drop(team.uploads().finish(&ann, &id).expect("the upload is finished")),
        // The other request for this piece has stopped this one.
        Err(error) => assert_eq!(error.kind(), ErrorKind::Conflict, "{error}"),
    };
    std::thread::scope(|scope| {
        for number in (0..8).chain(0..8) {
            scope.spawn(move || request(number));
        }
    });
    assert!(team.uploads().status(&ann, &id).expect("the upload exists").published().is_some());
    assert!(read(&team, &ann, "a.bin") == (file, 1));
}

#[test]
fn a_part_becomes_one_file_where_a_door_says() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    let project = add_project(&team, &ann, "work").number;
    let file = Random::new(4).bytes(2 * PIECE);
    let part = NewUpload { is_part: true, ..upload_of("nowhere/a.bin", &file) };
    let id = start(&team, &ann, &part).expect("a part needs no folder").id();
    let destination = |project, expect| {
        let name = Name::new("b.bin").expect("the name is valid");
        let target = WriteTarget { parent: NodeId::ROOT, name, expect, mtime: None, mode: 0o644 };
        UploadDestination {
            project,
            drive: drive(&team, &ann),
            actor: Actor::new(Door::Api, 0, 0, "ann"),
            target,
        }
    };
    let publish = |to: &UploadDestination| team.uploads().publish_part(&ann, &id, to);
    let right = destination(project, Vec::new());
    send_piece(&team, &ann, &id, 0, &file).expect("the piece is stored");
    assert_eq!(refusal(publish(&right)), ErrorKind::Invalid, "a piece is missing");
    send_piece(&team, &ann, &id, 1, &file).expect("the piece is stored");
    assert_eq!(team.uploads().finish(&ann, &id).expect("the upload is finished").published(), None);
    let changed = destination(project, vec![Expect::Version(NodeId::ROOT, 99)]);
    assert_eq!(refusal(publish(&changed)), ErrorKind::Conflict);
    let other = destination(ProjectNumber::HOME, Vec::new());
    assert_eq!(refusal(publish(&other)), ErrorKind::Invalid, "it belongs to another project");

    let published = publish(&right).expect("the file is published");
    assert_eq!(drive(&team, &ann).node(published.node).expect("the file exists").version, published.version);
    assert_eq!(refusal(publish(&right)), ErrorKind::Invalid, "it has ended");
    assert!(read(&team, &ann, "b.bin") == (file, 1));
    assert_eq!(team.records().guard("uploads/ann").expect("the record is readable").record.count, 0);
}

#[test]
fn pieces_must_be_where_they_belong() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    add_project(&team, &ann, "work");
    let file = Random::new(3).bytes(PIECE + 10);
    let equal = start(&team, &ann, &upload_of("a.bin", &file)).expect("she may").id();
    for offset in [1, PIECE - 1, 2 * PIECE, usize::MAX] {
        assert_eq!(refusal(send(&team, &ann, &equal, offset, b"")), ErrorKind::Invalid, "{offset}");
    }
    assert_eq!(refusal(send(&team, &ann, &equal, PIECE, &file[..11])), ErrorKind::TooLarge);
    assert_eq!(refusal(send(&team, &ann, &equal, PIECE, &file[..9])), ErrorKind::Invalid);

    let new = NewUpload { pieces: Pieces::InOrder, ..upload_of("b.bin", &file) };
    let ordered = start(&team, &ann, &new).expect("she may").id();
    assert_eq!(refusal(send(&team, &ann, &ordered, 1, &file[1..2])), ErrorKind::Conflict);
    assert_eq!(send(&team, &ann, &ordered, 0, &file[..7]).expect("the piece is stored").received_bytes, 7);
    assert_eq!(refusal(send(&team, &ann, &ordered, 0, &file[..7])), ErrorKind::Conflict);
    assert_eq!(send(&team, &ann, &ordered, 7, b"").expect("nothing was sent").received_bytes, 7);
    assert_eq!(refusal(send(&team, &ann, &ordered, 7, &file)), ErrorKind::TooLarge);
    send(&team, &ann, &ordered, 7, &file[7..]).expect("the piece is stored");
    team.uploads().finish(&ann, &ordered).expect("the file is published");
    assert!(read(&team, &ann, "b.bin") == (file, 1));
}

#[test]
fn a_new_request_for_a_piece_stops_the_older_one() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    add_project(&team, &ann, "work");
    let id = start(&team, &ann, &upload_of("a.txt", b"hello")).expect("she may").id();
    let mut older = team.uploads().begin_piece(&ann, &id, 0).expect("the piece begins");
    older.write(b"hel").expect("no other request");
    let mut newer = team.uploads().begin_piece(&ann, &id, 0).expect("the piece begins");
    assert_eq!(refusal(older.write(b"lo")), ErrorKind::Conflict);
    assert_eq!(refusal(older.store()), ErrorKind::Conflict);
    newer.write(b"hello").expect("it is the newest");
    assert!(newer.store().expect("it is the newest").is_complete());
}

#[test]
fn a_conflict_keeps_the_upload() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    add_project(&team, &ann, "work");
    let new = NewUpload { if_version: Some(0), ..upload_of("a.txt", b"mine") };
    let id = start(&team, &ann, &new).expect("she may").id();
    send_piece(&team, &ann, &id, 0, b"mine").expect("the piece is stored");
    write(&drive(&team, &ann), "a.txt", 6).expect("another client is faster");
    for if_version in [None, Some(Some(7))] {
        team.uploads().extend(&ann, &id, if_version).expect("the upload is there");
        assert_eq!(refusal(team.uploads().finish(&ann, &id)), ErrorKind::Conflict);
    }
    assert_eq!(read(&team, &ann, "a.txt"), (b"xxxxxx".to_vec(), 1));
    let path = DrivePath::parse("a.txt").expect("the path is valid");
    let theirs = drive(&team, &ann).resolve(&path).expect("the file exists").version;
    team.uploads().extend(&ann, &id, Some(Some(theirs))).expect("the upload is there");
    let published = team.uploads().finish(&ann, &id).expect("that is the version");
    assert!(published.published().is_some_and(|file| !file.is_new && file.version > theirs));
    assert_eq!(read(&team, &ann, "a.txt"), (b"mine".to_vec(), 2));
}

#[test]
fn an_upload_whose_client_has_left_replaces_no_newer_file() {
    for has_left in [false, true] {
        let (team, store) = team();
        add(&team, "ann", Role::Owner);
        let ann = log_in(&team, "ann").expect("the password is right");
        let home = team.access().enter(&ann, HOME, ProjectAction::Write).expect("a member may").drive;
        let [file, newer] = [("a.txt", 3), ("newer", 7)].map(|(text, len)| {
            write(&home, text, len).expect("the file is stored");
            let name = Name::new(text).expect("the name is valid");
            home.lookup(NodeId::ROOT, &name).expect("the file exists")
        });
        let new = NewUpload { project: HOME.to_owned(), ..upload_of("a.txt", b"hello") };
        let id = start(&team, &ann, &new).expect("she may").id();
        send_piece(&team, &ann, &id, 0, b"hello").expect("the piece is stored");
        // Another client replaces the file while the upload is read.
        let head = newer.head().expect("it is a file").clone();
        let op = Op::SetContent { node: file.id, head, mtime: Timestamp(1), interim: None, base: None };
        let at = store.clock.now();
        let durability = Durability::Process;
        let commit = Commit { at, op_id: None, expect: Vec::new(), ops: vec![op], durability };
        let catalog = store.catalog.clone();
        store.faults.before_next_commit(Box::new(move || {
            catalog.commit(commit).expect("the newer file is stored");
        }));
        let stop = Stop::new();
        if has_left {
            stop.set();
        }
        let finished =
            stop.during(|| team.uploads().finish(&ann, &id).map(drop).map_err(|error| error.kind()));
        assert_eq!(finished, if has_left { Err(ErrorKind::Conflict) } else { Ok(()) });
        let now = home.node(file.id).expect("the file exists");
        assert_eq!(now.head() == newer.head(), has_left);
        // The user decides about the newer file by asking again.
        let again = team.uploads().finish(&ann, &id).expect("the client waits");
        assert!(again.published().is_some());
    }
}

#[test]
fn a_crash_after_the_publication_publishes_nothing_twice() {
    for is_changed_since in [false, true] {
        let store = Store::new();
        let team = store.open().expect("the team opens");
        let [ann] = users(&team, ["ann"]);
        add_project(&team, &ann, "work");
        let id = start(&team, &ann, &upload_of("a.txt", b"hello")).expect("she may").id();
        send_piece(&team, &ann, &id, 0, b"hello").expect("the piece is stored");
        // The project has another catalog than the record of the upload.
        store.faults.fail(StoreCall::Commit, 0, 1, ErrorKind::Unavailable);
        assert_eq!(refusal(team.uploads().finish(&ann, &id)), ErrorKind::Unavailable);
        assert_eq!(read(&team, &ann, "a.txt"), (b"hello".to_vec(), 1));

        drop(team);
        let team = store.open().expect("the team opens again");
        let ann = log_in(&team, "ann").expect("the password is right");
        let mut expected = (b"hello".to_vec(), 1);
        if is_changed_since {
            write(&drive(&team, &ann), "a.txt", 3).expect("another client changes it");
            expected = (b"xxx".to_vec(), 2);
        }
        let first = send_piece(&team, &ann, &id, 0, b"hello").expect("the client got no answer");
        let again = team.uploads().finish(&ann, &id).expect("the upload is finished");
        assert!(first == again && again.published().is_some());
        assert_eq!(read(&team, &ann, "a.txt"), expected);
    }
}

#[test]
fn a_missing_folder_appears_with_its_first_file() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    add_project(&team, &ann, "work");
    let is_there = |path: &str| {
        let path = DrivePath::parse(path).expect("the path is valid");
        drive(&team, &ann).resolve(&path).is_ok()
    };
    let [wrong, right] = [&b"other"[..], b"hello"].map(|hashed| blake3::hash(hashed).to_hex().to_string());
    for (hash, if_version, expected) in [
        (Some(wrong), None, Err(ErrorKind::Invalid)),
        (None, Some(5), Err(ErrorKind::Conflict)),
        (Some(right), Some(0), Ok(())),
    ] {
        let new = NewUpload { hash, if_version, ..upload_of("2027/may/a.txt", b"hello") };
        let id = start(&team, &ann, &new).expect("she may").id();
        send_piece(&team, &ann, &id, 0, b"hello").expect("the piece is stored");
        assert!(!is_there("2027"), "nothing is visible before the file");
        let finished = team.uploads().finish(&ann, &id).map(drop).map_err(|error| error.kind());
        assert_eq!((finished, is_there("2027")), (expected, expected.is_ok()));
        let _ = team.uploads().cancel(&ann, &id);
    }
    assert_eq!(read(&team, &ann, "2027/may/a.txt"), (b"hello".to_vec(), 1));
    let below_file = start(&team, &ann, &upload_of("2027/may/a.txt/b", b"hello"));
    assert_eq!(refusal(below_file), ErrorKind::NotADirectory);
}

#[test]
fn a_file_must_have_the_hash_that_was_given() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    add_project(&team, &ann, "work");
    let file = Random::new(4).bytes(2 * PIECE);
    let sha256: String = Sha256::digest(&file).iter().map(|byte| format!("{byte:02X}")).collect();
    for (name, hash) in [("a", sha256), ("b", blake3::hash(&file).to_string())] {
        let new = NewUpload { hash: Some(hash), ..upload_of(name, &file) };
        let id = start(&team, &ann, &new).expect("she may").id();
        send_piece(&team, &ann, &id, 0, &file).expect("the piece is stored");
        send(&team, &ann, &id, PIECE, &file[..PIECE]).expect("nothing is wrong with it by itself");
        assert_eq!(refusal(team.uploads().finish(&ann, &id)), ErrorKind::Invalid);
        // A client that was interrupted finds the upload by the hash.
        assert_eq!(start(&team, &ann, &new).expect("she may").id(), id);
        send_piece(&team, &ann, &id, 1, &file).expect("the right piece replaces it");
        team.uploads().finish(&ann, &id).expect("the file has the hash");
        assert!(read(&team, &ann, name) == (file.clone(), 1));
        assert_ne!(start(&team, &ann, &new).expect("she may").id(), id, "that one has ended");
    }
    let new = NewUpload { hash: Some("5".repeat(63)), ..upload_of("c", &file) };
    assert_eq!(refusal(start(&team, &ann, &new)), ErrorKind::Invalid);
}

#[test]
fn parts_are_joined_once() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    add_project(&team, &ann, "work");
    let file = Random::new(5).bytes(3 * PIECE + 5);
    let part = |bytes: &[u8]| {
        let new = NewUpload { pieces: Pieces::InOrder, is_part: true, ..upload_of("", bytes) };
        start(&team, &ann, &new).expect("she may").id()
    };
    let sent = |bytes: &[u8]| {
        let id = part(bytes);
        send(&team, &ann, &id, 0, bytes).expect("the piece is stored");
        assert_eq!(team.uploads().finish(&ann, &id).expect("the upload is finished").published(), None);
        id
    };
    let parts = [sent(&file[..PIECE + 3]), part(b""), sent(&file[PIECE + 3..])];
    let new = upload_of("a.bin", b"");
    let unsent = [parts[0].clone(), part(b"x")];
    assert_eq!(refusal(concatenate(&team, &ann, &new, &unsent)), ErrorKind::Invalid);
    let joined = concatenate(&team, &ann, &new, &parts).expect("all parts are there");
    assert_eq!(joined.received_bytes, file.len() as u64);
    assert_eq!(concatenate(&team, &ann, &new, &parts).expect("the request may be repeated"), joined);
    assert!(read(&team, &ann, "a.bin") == (file, 1));
    // A client that got no answer asks for the parts before it repeats the request.
    assert!(parts.iter().all(|part| team.uploads().status(&ann, part).expect("it has ended").is_complete()));
    assert_eq!(refusal(concatenate(&team, &ann, &upload_of("b.bin", b""), &parts)), ErrorKind::Invalid);
}
