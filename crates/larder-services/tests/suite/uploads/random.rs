//! Random requests and restarts end with the file that was sent.

use super::{PIECE, read, send, start, upload_of};
use crate::support::{Store, add_project, users};
use larder_team::{Caller, NewUpload, Pieces, Team, Upload};
use larder_testkit::Random;

/// The number of random uploads.
const ROUNDS: usize = 30;

/// A client that sends a file.
struct Client<'a> {
    by: &'a Caller,
    upload: Upload,
    file: Vec<u8>,
    random: Random,
}

impl Client<'_> {
    /// Returns where the next piece may begin: anywhere, or after those that have arrived.
    fn offset(&mut self, team: &Team) -> usize {
        if self.upload.piece_bytes > 0 {
            let count = self.file.len().div_ceil(PIECE);
            return PIECE * self.random.below(count as u64) as usize;
        }
        let status = team.uploads().status(self.by, &self.upload.id()).expect("the upload is there");
        status.received_bytes as usize
    }

    /// Sends a piece, or loses the connection before its end.
    fn send_some(&mut self, team: &Team) {
        let offset = self.offset(team);
        let id = self.upload.id();
        let rest = &self.file[offset..];
        if self.random.once_in(4) {
            let mut piece =
                team.uploads().begin_piece(self.by, &id, offset as u64).expect("a piece begins there");
            piece.write(&rest[..rest.len().min(PIECE / 2)]).expect("no other request sends it");
            return;
        }
        let mut length = rest.len().min(PIECE);
        if self.upload.piece_bytes == 0 {
            length = self.random.below(rest.len() as u64 + 1) as usize;
        }
        send(team, self.by, &id, offset, &rest[..length]).expect("the piece is stored");
    }

    /// Sends what is missing.
    fn send_rest(&self, team: &Team) {
        while let Some(missing) =
            team.uploads().missing(&self.upload, 1).expect("the pieces are readable").pop()
        {
            let start = missing.start as usize;
            let end = self.file.len().min(start + PIECE);
            let stored = send(team, self.by, &self.upload.id(), start, &self.file[start..end]);
            stored.expect("the piece is stored");
        }
    }
}

#[test]
fn random_requests_and_restarts_publish_what_was_sent() {
    let store = Store::new();
    let mut team = store.open().expect("the team opens");
    let [ann] = users(&team, ["ann"]);
    add_project(&team, &ann, "work");
    let mut random = Random::seeded();
    for round in 0..ROUNDS {
        let length = random.below(6 * PIECE as u64) as usize;
        let file = random.bytes(length);
        let path = format!("file {round}");
        let mut new = upload_of(&path, &file);
        if random.once_in(2) {
            new = NewUpload { pieces: Pieces::InOrder, ..new };
        }
        let upload = start(&team, &ann, &new).expect("she may");
        let id = upload.id();
        let mut client = Client { by: &ann, upload, file, random: Random::new(random.next()) };
        for _ in 0..random.below(12) {
            match random.below(6) {
                0 => team = store.open().expect("the team opens again"),
                1 => drop(team.uploads().finish(&ann, &id).expect("the upload is finished")),
                _ => client.send_some(&team),
            }
        }
        client.send_rest(&team);
        let finished = team.uploads().finish(&ann, &id).expect("all bytes are there");
        assert!(finished.published().is_some(), "round {round}");
        assert!(read(&team, &ann, &path) == (client.file, 1), "round {round}");
    }
}
