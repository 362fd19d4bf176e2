//! Uploads in numbered pieces, as clients of Nextcloud send them.

use crate::quota::limit_project;
use crate::support::{add_project, refusal, team, users};
use larder_core::{ErrorKind, Result};
use larder_team::{Caller, ProjectAction, Team};
use larder_testkit::Random;

fn send(team: &Team, by: &Caller, id: &str, number: u64, bytes: &[u8]) -> Result<u64> {
    let mut piece = team.uploads().begin_numbered(by, id, number, bytes.len() as u64)?;
    piece.write(bytes)?;
    Ok(piece.store()?.received_bytes)
}

/// Joins the pieces for a file in `project`, and returns its content.
fn joined(team: &Team, by: &Caller, id: &str, project: &str, size_bytes: Option<u64>) -> Result<Vec<u8>> {
    let drive = team.access().enter(by, project, ProjectAction::Write)?.drive;
    let mut content = Vec::new();
    team.uploads()
        .join_numbered(by, id, &drive, size_bytes)?
        .read(|bytes| content.extend_from_slice(bytes))?;
    Ok(content)
}

#[test]
fn numbered_pieces_are_joined_in_any_project() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    for project in ["first", "second"] {
        add_project(&team, &ann, project);
    }
    let file = Random::new(5).bytes(700_000);
    let pieces = [(0, &file[..300_000]), (7, &file[300_000..300_001]), (300, &file[300_001..])];
    let id = team.uploads().start_numbered(&ann, None, "17", 0).expect("she may write somewhere").id();
    for (number, bytes) in pieces.into_iter().rev() {
        send(&team, &ann, &id, number, bytes).expect("the piece is stored");
    }
    assert_eq!(team.uploads().numbered(&ann, "17").expect("the upload exists").upload.id(), id);
    let listed = team.uploads().numbered_pieces(&ann, &id).expect("the pieces are readable");
    let listed: Vec<(u64, u64)> = listed.into_iter().map(|piece| (piece.number, piece.size_bytes)).collect();
    assert_eq!(listed, [(0, 300_000), (7, 1), (300, 399_999)]);
    for project in ["first", "second"] {
        assert!(joined(&team, &ann, &id, project, Some(700_000)).expect("all pieces are there") == file);
    }
    assert_eq!(refusal(joined(&team, &ann, &id, "first", Some(700_001))), ErrorKind::Invalid);
}

#[test]
fn numbered_pieces_can_be_replaced_and_forgotten() {
    let (team, _) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    add_project(&team, &ann, "work");
    let id = team.uploads().start_numbered(&ann, Some("work"), "17", 100).expect("she may").id();
    for (number, bytes, received_bytes) in [(1, "one", 3), (2, "old", 6), (2, "new!", 7), (3, "x", 8)] {
        assert_eq!(
            send(&team, &ann, &id, number, bytes.as_bytes()).expect("the piece is stored"),
            received_bytes
        );
    }
    team.uploads().forget_numbered(&ann, &id, 3).expect("the piece is there");
    assert_eq!(refusal(team.uploads().forget_numbered(&ann, &id, 3)), ErrorKind::NotFound);
    assert_eq!(joined(&team, &ann, &id, "work", None).expect("the pieces are joined"), b"onenew!");
    assert_eq!(refusal(team.uploads().numbered(&ben, "17")), ErrorKind::NotFound);
    assert_eq!(refusal(team.uploads().start_numbered(&ben, None, "17", 0)), ErrorKind::Denied);
    team.uploads().cancel(&ann, &id).expect("it is hers");
    assert_eq!(refusal(team.uploads().numbered(&ann, "17")), ErrorKind::NotFound);
}

#[test]
fn a_piece_beyond_the_quota_is_refused_before_its_first_byte() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    let work = add_project(&team, &ann, "work").id;
    limit_project(&team, &work, Some(10));
    let id = team.uploads().start_numbered(&ann, Some("work"), "17", 0).expect("she may").id();
    send(&team, &ann, &id, 1, b"first").expect("it fits");
    let begin =
        |number: u64, size_bytes: u64| team.uploads().begin_numbered(&ann, &id, number, size_bytes).map(drop);
    assert_eq!(refusal(begin(2, 6)), ErrorKind::QuotaExceeded);
    begin(2, 5).expect("it fits beside the first one");
    begin(1, 10).expect("it replaces the first one");
}

#[test]
fn uploads_of_unknown_size_share_the_quota() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    let work = add_project(&team, &ann, "work").id;
    limit_project(&team, &work, Some(10));
    let [one, other] = ["17", "18"]
        .map(|name| team.uploads().start_numbered(&ann, Some("work"), name, 0).expect("she may").id());
    send(&team, &ann, &one, 1, b"six by").expect("it fits");
    assert_eq!(refusal(send(&team, &ann, &other, 1, b"fives")), ErrorKind::QuotaExceeded);
    send(&team, &ann, &other, 1, b"four").expect("it fits beside the other upload");
    // A client may announce less than it sends.
    let mut longer = team.uploads().begin_numbered(&ann, &other, 1, 1).expect("it has announced one byte");
    longer.write(b"fives").expect("the bytes arrive");
    assert_eq!(refusal(longer.store()), ErrorKind::QuotaExceeded);
    team.uploads().cancel(&ann, &one).expect("it is hers");
    send(&team, &ann, &other, 1, b"all of ten").expect("the other upload has released its bytes");
}
