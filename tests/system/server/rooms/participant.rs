//! A participant of a room, who calls the API directly.

use crate::support::http::{Answer, Client, JSON};
use crate::support::websocket::{HANDSHAKE, WebSocket};
use serde_json::{Value, json};

pub const ROOM: &str = "/api/rooms/room_123";
pub const PROOF: &str = "the proof of the room";

pub struct Person {
    pub client: Client,
    pub id: String,
    pub token: String,
    pub socket: WebSocket,
}

#[track_caller]
pub fn open_room(creator: &mut Client) {
    let new = json!({ "room_id": "room_123", "proof": PROOF }).to_string();
    assert_eq!(creator.ok("POST", "/api/rooms", &[JSON], new.as_bytes()).status, 201);
}

#[track_caller]
pub fn text(value: &Value, field: &str) -> String {
    value[field].as_str().unwrap_or_else(|| panic!("{value} has no {field}")).to_owned()
}

impl Person {
    /// Joins, as the same participant if there is an earlier `token`, and opens a socket.
    #[track_caller]
    pub fn join(mut client: Client, token: &str) -> Person {
        let join = json!({ "proof": PROOF }).to_string();
        let headers = [JSON, ("Larder-Room", token)];
        let joined = client.ok("POST", &format!("{ROOM}/join"), &headers, join.as_bytes()).json();
        let token = text(&joined, "token");
        let fields = format!("{HANDSHAKE}Larder-Room: {token}\r\n");
        let socket = WebSocket::open_with(&client, &format!("{ROOM}/ws"), &fields);
        Person { client, id: text(&joined, "participant_id"), token, socket }
    }

    /// Sends a request for a path below that of the transfers.
    #[track_caller]
    pub fn send(&mut self, line: &str, headers: &[(&str, &str)], body: &[u8]) -> Answer {
        let (method, path) = line.split_once(' ').expect("the line has a method and a path");
        let headers = [headers, &[("Larder-Room", &self.token)]].concat();
        let answer = self.client.send(method, &format!("{ROOM}/file-transfer/{path}"), &headers, body);
        answer.expect("the server answers")
    }

    /// Makes a call that must succeed.
    #[track_caller]
    pub fn post(&mut self, path: &str, body: Value) -> Value {
        let answer = self.send(&format!("POST {path}"), &[JSON], body.to_string().as_bytes());
        assert!(answer.is_success(), "{path}: {}", answer.text());
        answer.json()
    }

    /// Offers a file to all, and returns the id of the transfer that `receiver` accepts.
    #[track_caller]
    pub fn offer_to(&mut self, receiver: &mut Person, size_bytes: usize) -> String {
        let offer = self.post("offer", json!({ "filename": "Käse \"1\".html", "file_size": size_bytes }));
        text(&receiver.post(&format!("{}/accept", text(&offer, "transfer_id")), json!({})), "transfer_id")
    }

    /// Waits for a message of this type.
    #[track_caller]
    pub fn next(&mut self, kind: &str) -> Value {
        std::iter::repeat_with(|| self.socket.message())
            .find(|message| message["type"] == kind)
            .expect("the messages never end")
    }

    /// Sends what is requested of `file`, up to the piece with its last byte.
    #[track_caller]
    pub fn serve(&mut self, file: &[u8]) {
        loop {
            let request = self.next("FILE_SHARE_REQUEST");
            if self.send_piece(&request, file) {
                return;
            }
        }
    }

    /// Answers every request for a piece of `file` until the offer is canceled.
    #[track_caller]
    pub fn serve_until_canceled(&mut self, file: &[u8]) {
        loop {
            let message = self.socket.message();
            if message["type"] == "FILE_SHARE_REQUEST" {
                self.send_piece(&message, file);
            } else if message["transfer"]["status"] == "cancelled" {
                return;
            }
        }
    }

    /// Answers one request. Returns true if the server accepted the piece and it was the last one of `file`.
    #[track_caller]
    fn send_piece(&mut self, request: &Value, file: &[u8]) -> bool {
        let [first, chunks] = ["first_chunk", "chunks"].map(|name| request[name].as_u64().expect("a number"));
        let end = file.len().min(((first + chunks) as usize) << 16);
        let line = format!("PUT {}/chunks/{first}", text(request, "transfer_id"));
        let status = self.send(&line, &[], &file[(first as usize) << 16..end]).status;
        assert!([204, 409].contains(&status), "{line}: {status}");
        end == file.len() && status == 204
    }

    /// Sends `file` while `receiver` requests content with these headers.
    #[track_caller]
    pub fn relay(
        &mut self,
        receiver: &mut Person,
        id: &str,
        file: &[u8],
        headers: &[(&str, &str)],
    ) -> Answer {
        std::thread::scope(|scope| {
            scope.spawn(|| self.serve(file));
            receiver.send(&format!("GET {id}/content"), headers, b"")
        })
    }
}
