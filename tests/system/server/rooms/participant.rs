//! A room participant that calls the API directly.

use crate::support::http::{Client, JSON, TestResponse};
use crate::support::websocket::{HANDSHAKE, WebSocket};
use serde_json::{Value, json};

pub const ROOM: &str = "/api/rooms/room_123";
pub const PROOF: &str = "the proof of the room";

pub struct Participant {
    pub client: Client,
    pub id: String,
    pub token: String,
    pub socket: WebSocket,
}

#[track_caller]
pub fn open_room(creator: &mut Client) {
    let new = json!({ "room_id": "room_123", "proof": PROOF }).to_string();
    assert_eq!(
        creator
            .ok("POST", "/api/rooms", &[JSON], new.as_bytes())
            .status,
        201
    );
}

#[track_caller]
pub fn text(value: &Value, field: &str) -> String {
    value[field]
        .as_str()
        .unwrap_or_else(|| panic!("{value} has no {field}"))
        .to_owned()
}

impl Participant {
    /// Joins the room and opens a WebSocket. With an earlier `token`, rejoins as the same
    /// participant.
    #[track_caller]
    pub fn join(mut client: Client, token: &str) -> Participant {
        let join = json!({ "proof": PROOF }).to_string();
        let headers = [JSON, ("Larder-Room", token)];
        let joined = client
            .ok("POST", &format!("{ROOM}/join"), &headers, join.as_bytes())
            .json();
        let token = text(&joined, "token");
        let fields = format!("{HANDSHAKE}Larder-Room: {token}\r\n");
        let socket = WebSocket::open_with(&client, &format!("{ROOM}/ws"), &fields);
        Participant {
            client,
            id: text(&joined, "participant_id"),
            token,
            socket,
        }
    }

    /// Sends a request for a path under the room's `file-transfer/`.
    #[track_caller]
    pub fn send(&mut self, line: &str, headers: &[(&str, &str)], body: &[u8]) -> TestResponse {
        let (method, path) = line
            .split_once(' ')
            .expect("the line has a method and a path");
        let headers = [headers, &[("Larder-Room", &self.token)]].concat();
        let response = self.client.send(
            method,
            &format!("{ROOM}/file-transfer/{path}"),
            &headers,
            body,
        );
        response.expect("the server responds")
    }

    /// Makes a call that must succeed.
    #[track_caller]
    pub fn post(&mut self, path: &str, body: Value) -> Value {
        let response = self.send(
            &format!("POST {path}"),
            &[JSON],
            body.to_string().as_bytes(),
        );
        assert!(response.is_success(), "{path}: {}", response.text());
        response.json()
    }

    /// Offers a file to everyone, has `receiver` accept it, and returns the transfer id.
    #[track_caller]
    pub fn offer_to(&mut self, receiver: &mut Participant, size_bytes: usize) -> String {
        let offer = self.post(
            "offer",
            json!({ "filename": "Käse \"1\".html", "file_size": size_bytes }),
        );
        text(
            &receiver.post(
                &format!("{}/accept", text(&offer, "transfer_id")),
                json!({}),
            ),
            "transfer_id",
        )
    }

    /// Waits for a message of this type.
    #[track_caller]
    pub fn next_message(&mut self, kind: &str) -> Value {
        std::iter::repeat_with(|| self.socket.message())
            .find(|message| message["type"] == kind)
            .expect("the messages never end")
    }

    /// Serves requests for parts of `file` until the last part has been sent.
    #[track_caller]
    pub fn serve(&mut self, file: &[u8]) {
        loop {
            let request = self.next_message("FILE_SHARE_REQUEST");
            if self.send_part(&request, file) {
                return;
            }
        }
    }

    /// Serves every request for a part of `file` until the offer is canceled.
    #[track_caller]
    pub fn serve_until_canceled(&mut self, file: &[u8]) {
        loop {
            let message = self.socket.message();
            if message["type"] == "FILE_SHARE_REQUEST" {
                self.send_part(&message, file);
            } else if message["transfer"]["status"] == "cancelled" {
                return;
            }
        }
    }

    /// Serves one request. Returns true if the server accepted the part and it was the last part of
    /// `file`.
    #[track_caller]
    fn send_part(&mut self, request: &Value, file: &[u8]) -> bool {
        let [first, chunks] =
            ["first_chunk", "chunks"].map(|name| request[name].as_u64().expect("a number"));
        let end = file.len().min(((first + chunks) as usize) << 16);
        let line = format!("PUT {}/chunks/{first}", text(request, "transfer_id"));
        let status = self
            .send(&line, &[], &file[(first as usize) << 16..end])
            .status;
        assert!([204, 409].contains(&status), "{line}: {status}");
        end == file.len() && status == 204
    }

    /// Has `receiver` download the transfer `id` with these headers, while this participant serves
    /// the parts of `file`. Returns the receiver's response.
    #[track_caller]
    pub fn relay(
        &mut self,
        receiver: &mut Participant,
        id: &str,
        file: &[u8],
        headers: &[(&str, &str)],
    ) -> TestResponse {
        std::thread::scope(|scope| {
            scope.spawn(|| self.serve(file));
            receiver.send(&format!("GET {id}/content"), headers, b"")
        })
    }
}
