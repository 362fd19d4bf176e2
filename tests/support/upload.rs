//! An upload by the API for chunks that goes on, whatever happens to the server and to its answers.

use super::http::{Answer, Client, JSON};
use super::proxy::Proxy;
use super::server::{Place, Server};
use super::soon;
use serde_json::{Value, json};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;

/// The size of a chunk: small, so that each interruption is in the middle.
pub const CHUNK_BYTES: usize = 1 << 20;
/// Connections that send chunks at the same time.
const CONNECTIONS: usize = 4;
/// How often the server is killed during an upload.
const KILLS: usize = 3;

/// An upload of a file with at least 16 chunks.
pub struct Upload<'a> {
    /// Name and password of the user.
    login: [&'a str; 2],
    /// The path of the file over WebDAV.
    file: String,
    /// The path of the calls for this upload.
    calls: String,
    content: &'a [u8],
}

impl<'a> Upload<'a> {
    /// Starts the upload of `content` to a file at the top of a project.
    pub fn start(
        server: &Server,
        login: [&'a str; 2],
        [project, name]: [&str; 2],
        content: &'a [u8],
    ) -> Upload<'a> {
        let file = format!("/dav/{project}/{name}");
        let mut upload = Upload { login, file, calls: String::new(), content };
        let new = json!({
            "project": project,
            "file_name": name,
            "total_size": content.len(),
            "chunk_size": CHUNK_BYTES,
        });
        let new = new.to_string();
        let started = upload.client(server).ok("POST", "/api/sync/upload/start", &[JSON], new.as_bytes());
        let started = started.json();
        let id = started["upload_id"].as_str().unwrap_or_else(|| panic!("no id in {started}"));
        upload.calls = format!("/api/sync/upload/{id}");
        upload
    }

    fn client(&self, server: &Server) -> Client {
        let [user, password] = self.login;
        Client::new(server.address(), user, password)
    }

    /// Returns the numbers of the chunks that the server does not have.
    fn missing(&self, client: &mut Client) -> Vec<u64> {
        let resumed = client.ok("POST", &format!("{}/resume", self.calls), &[JSON], b"{}").json();
        let number = |value: &Value| value.as_u64().expect("there is a number");
        let ranges = resumed["missing_ranges"].as_array().expect("there is a list").iter();
        ranges.flat_map(|range| number(&range["first"])..=number(&range["last"])).collect()
    }

    fn send(&self, client: &mut Client, number: u64) -> io::Result<Answer> {
        let chunk = self.content.chunks(CHUNK_BYTES).nth(number as usize).expect("the chunk is in the file");
        let headers = [("Content-Type", "application/octet-stream")];
        client.send("POST", &format!("{}/chunk/{number}", self.calls), &headers, chunk)
    }

    /// Sends these chunks over several connections, and kills the server once it has half of them. Returns
    /// those that it has acknowledged.
    fn send_until_killed(&self, server: Server, numbers: &[u64]) -> Vec<u64> {
        let next = AtomicUsize::new(0);
        let (acknowledged, are_acknowledged) = mpsc::channel();
        std::thread::scope(|scope| {
            for _ in 0..CONNECTIONS {
                let mut client = self.client(&server);
                let acknowledged = acknowledged.clone();
                let next = &next;
                scope.spawn(move || {
                    while let Some(number) = numbers.get(next.fetch_add(1, Ordering::Relaxed)) {
                        let Ok(answer) = self.send(&mut client, *number) else { return };
                        assert_eq!(answer.status, 200, "chunk {number}: {}", answer.text());
                        acknowledged.send(*number).expect("the test waits for it");
                    }
                });
            }
            drop(acknowledged);
            let mut stored: Vec<u64> = are_acknowledged.iter().take(numbers.len() / 2).collect();
            server.kill();
            stored.extend(are_acknowledged);
            stored
        })
    }

    /// Sends the last missing chunk. The server answers to it, but the connection breaks before the client
    /// has the answer.
    fn lose_answer(&self, server: &Server, last: u64) {
        let proxy = Proxy::start(server.address());
        proxy.pause_at(Some(0));
        let lost = std::thread::scope(|scope| {
            let mut client = self.client(server).moved(proxy.address());
            let sending = scope.spawn(move || self.send(&mut client, last));
            assert!(soon(|| proxy.is_paused()), "the server does not answer");
            proxy.redirect(None);
            proxy.pause_at(None);
            sending.join().expect("the client does not panic")
        });
        assert!(lost.is_err());
    }

    /// Sends everything while the server is killed three times, and the answer to the last chunk is lost.
    /// Returns the server that runs at the end.
    pub fn survive(&self, place: &Place, mut server: Server) -> Server {
        for _ in 0..KILLS {
            let missing = self.missing(&mut self.client(&server));
            let stored = self.send_until_killed(server, &missing[..missing.len() / 2]);
            server = place.start();
            let missing = self.missing(&mut self.client(&server));
            assert!(!stored.is_empty() && stored.iter().all(|number| !missing.contains(number)));
        }
        let mut client = self.client(&server);
        let missing = self.missing(&mut client);
        let (last, others) = missing.split_last().expect("chunks are missing");
        for number in others {
            assert_eq!(self.send(&mut client, *number).expect("the server answers").status, 200);
        }
        assert_eq!(client.send("GET", &self.file, &[], b"").expect("the server answers").status, 404);

        self.lose_answer(&server, *last);
        let progress = client.ok("GET", &format!("{}/progress", self.calls), &[], b"").json();
        assert!(progress["file"]["path"].is_string(), "{progress}");
        for number in [*last, *last, 0] {
            let repeated = self.send(&mut client, number).expect("the server answers");
            assert_eq!(repeated.status, 200, "{}", repeated.text());
            let repeated = repeated.json();
            assert_eq!((&repeated["completed"], &repeated["file"]), (&json!(true), &progress["file"]));
        }
        let stored = client.ok("GET", &self.file, &[], b"").body;
        assert!(stored == self.content, "{} has other content", self.file);
        server
    }
}
