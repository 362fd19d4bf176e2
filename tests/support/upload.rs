//! An upload through the chunked upload API that survives server crashes and lost responses.

use super::eventually;
use super::http::{Client, JSON, TestResponse};
use super::proxy::Proxy;
use super::server::{Server, TestEnv};
use serde_json::{Value, json};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;

/// Chunk size. It is small so that every interruption happens mid-upload.
pub const CHUNK_BYTES: usize = 1 << 20;
/// Connections that send chunks at the same time.
const CONNECTIONS: usize = 4;
/// How many times the server is killed during an upload.
const KILLS: usize = 3;

/// An upload of a file with at least 16 chunks.
pub struct Upload<'a> {
    /// Name and password of the user.
    login: [&'a str; 2],
    /// The path of the file over WebDAV.
    dav_path: String,
    /// The base path of the API calls for this upload.
    api_path: String,
    content: &'a [u8],
}

impl<'a> Upload<'a> {
    /// Starts the upload of `content` to a file in the root folder of a project.
    pub fn start(
        server: &Server,
        login: [&'a str; 2],
        [project, name]: [&str; 2],
        content: &'a [u8],
    ) -> Upload<'a> {
        let dav_path = format!("/dav/{project}/{name}");
        let mut upload = Upload {
            login,
            dav_path,
            api_path: String::new(),
            content,
        };
        let request = json!({
            "project": project,
            "file_name": name,
            "total_size": content.len(),
            "chunk_size": CHUNK_BYTES,
        });
        let request = request.to_string();
        let started = upload.client(server).ok(
            "POST",
            "/api/sync/upload/start",
            &[JSON],
            request.as_bytes(),
        );
        let started = started.json();
        let id = started["upload_id"]
            .as_str()
            .unwrap_or_else(|| panic!("no id in {started}"));
        upload.api_path = format!("/api/sync/upload/{id}");
        upload
    }

    fn client(&self, server: &Server) -> Client {
        let [user, password] = self.login;
        Client::new(server.address(), user, password)
    }

    /// Returns the numbers of the chunks that the server does not have.
    fn missing(&self, client: &mut Client) -> Vec<u64> {
        let resumed = client
            .ok("POST", &format!("{}/resume", self.api_path), &[JSON], b"{}")
            .json();
        let number = |value: &Value| value.as_u64().expect("the value is a number");
        let ranges = resumed["missing_ranges"]
            .as_array()
            .expect("there is a list")
            .iter();
        ranges
            .flat_map(|range| number(&range["first"])..=number(&range["last"]))
            .collect()
    }

    fn send(&self, client: &mut Client, number: u64) -> io::Result<TestResponse> {
        let chunk = self
            .content
            .chunks(CHUNK_BYTES)
            .nth(number as usize)
            .expect("the chunk is in the file");
        let headers = [("Content-Type", "application/octet-stream")];
        client.send(
            "POST",
            &format!("{}/chunk/{number}", self.api_path),
            &headers,
            chunk,
        )
    }

    /// Sends these chunks over several connections, and kills the server once half of them are
    /// acknowledged. Returns the numbers of the acknowledged chunks.
    fn send_until_killed(&self, server: Server, numbers: &[u64]) -> Vec<u64> {
        let next = AtomicUsize::new(0);
        let (ack_sender, acks) = mpsc::channel();
        std::thread::scope(|scope| {
            for _ in 0..CONNECTIONS {
                let mut client = self.client(&server);
                let ack_sender = ack_sender.clone();
                let next = &next;
                scope.spawn(move || {
                    while let Some(number) = numbers.get(next.fetch_add(1, Ordering::Relaxed)) {
                        let Ok(response) = self.send(&mut client, *number) else {
                            return;
                        };
                        assert_eq!(response.status, 200, "chunk {number}: {}", response.text());
                        ack_sender.send(*number).expect("the receiver is alive");
                    }
                });
            }
            drop(ack_sender);
            let mut stored: Vec<u64> = acks.iter().take(numbers.len() / 2).collect();
            server.kill();
            stored.extend(acks);
            stored
        })
    }

    /// Sends the last missing chunk, and drops the connection before the server's response reaches
    /// the client.
    fn lose_response(&self, server: &Server, last: u64) {
        let proxy = Proxy::start(server.address());
        proxy.pause_at(Some(0));
        let lost = std::thread::scope(|scope| {
            let mut client = self.client(server).with_address(proxy.address());
            let sending = scope.spawn(move || self.send(&mut client, last));
            assert!(
                eventually(|| proxy.is_paused()),
                "the server did not respond"
            );
            proxy.redirect(None);
            proxy.pause_at(None);
            sending.join().expect("the client does not panic")
        });
        assert!(lost.is_err());
    }

    /// Completes the upload while the server is killed three times and the response to the last
    /// chunk is lost. Returns the restarted server.
    pub fn finish_despite_crashes(&self, env: &TestEnv, mut server: Server) -> Server {
        for _ in 0..KILLS {
            let missing = self.missing(&mut self.client(&server));
            let stored = self.send_until_killed(server, &missing[..missing.len() / 2]);
            server = env.start();
            let missing = self.missing(&mut self.client(&server));
            assert!(!stored.is_empty() && stored.iter().all(|number| !missing.contains(number)));
        }
        let mut client = self.client(&server);
        let missing = self.missing(&mut client);
        let (last, others) = missing.split_last().expect("chunks are missing");
        for number in others {
            assert_eq!(
                self.send(&mut client, *number)
                    .expect("the server responds")
                    .status,
                200
            );
        }
        assert_eq!(
            client
                .send("GET", &self.dav_path, &[], b"")
                .expect("the server responds")
                .status,
            404
        );

        self.lose_response(&server, *last);
        let progress = client
            .ok("GET", &format!("{}/progress", self.api_path), &[], b"")
            .json();
        assert!(progress["file"]["path"].is_string(), "{progress}");
        for number in [*last, *last, 0] {
            let repeated = self.send(&mut client, number).expect("the server responds");
            assert_eq!(repeated.status, 200, "{}", repeated.text());
            let repeated = repeated.json();
            assert_eq!(
                (&repeated["completed"], &repeated["file"]),
                (&json!(true), &progress["file"])
            );
        }
        let stored = client.ok("GET", &self.dav_path, &[], b"").body;
        assert!(
            stored == self.content,
            "{} has the wrong content",
            self.dav_path
        );
        server
    }
}
