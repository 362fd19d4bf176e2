//! A WebDAV client of the server. Content that it replaces or removes must always remain in the
//! history.

use super::author::{Author, FOLDERS, NAMES};
use crate::support::http::{Client, TestResponse};
use larder_testkit::Random;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Duration;

/// Pause between two requests, so that devices get a turn, too.
const PAUSE: Duration = Duration::from_millis(25);

/// A WebDAV client that writes.
pub struct DavClient {
    pub author: Author,
    random: Random,
    client: Client,
}

impl DavClient {
    pub fn new(label: char, seed: u64, client: Client) -> DavClient {
        DavClient {
            author: Author::new(label),
            random: Random::new(seed),
            client,
        }
    }

    /// Makes requests until `stop`.
    pub fn run(&mut self, stop: &AtomicBool) {
        let (_sender, never) = mpsc::channel::<()>();
        while !stop.load(Ordering::Relaxed) {
            let outcome = match self.step() {
                Ok(response) => response.status.to_string(),
                Err(error) => error.kind().to_string(),
            };
            self.author.count(outcome);
            let _ = never.recv_timeout(PAUSE);
        }
    }

    fn folder(&mut self) -> String {
        let top = format!("/dav/home/D{}", self.random.below(FOLDERS.0));
        match self.random.below(FOLDERS.1 + 1) {
            0 => top,
            number => format!("{top}/s{}", number - 1),
        }
    }

    fn file(&mut self) -> String {
        let folder = self.folder();
        format!(
            "{folder}/{}",
            NAMES[self.random.below(NAMES.len() as u64) as usize]
        )
    }

    fn step(&mut self) -> std::io::Result<TestResponse> {
        let path = self.file();
        match self.random.below(20) {
            0..9 => self.put(&path),
            9..11 => self.client.send("DELETE", &path, &[], b""),
            11..14 => {
                let to = self.file();
                let overwrite = if self.random.below(2) == 0 { "T" } else { "F" };
                self.client.send(
                    "MOVE",
                    &path,
                    &[("Destination", &to), ("Overwrite", overwrite)],
                    b"",
                )
            }
            14 => {
                let from = self.folder();
                let to = self.folder();
                self.client.send(
                    "MOVE",
                    &from,
                    &[("Destination", &to), ("Overwrite", "F")],
                    b"",
                )
            }
            15 if self.random.below(3) == 0 => {
                let folder = self.folder();
                self.client.send("DELETE", &folder, &[], b"")
            }
            15..18 => {
                let folder = self.folder();
                self.client.send("MKCOL", &folder, &[], b"")
            }
            _ => {
                let response = self.client.send("GET", &path, &[], b"")?;
                if response.status == 200 && !path.ends_with('/') && is_file(&response) {
                    self.author.check_read(&path, &response.body);
                }
                Ok(response)
            }
        }
    }

    fn put(&mut self, path: &str) -> std::io::Result<TestResponse> {
        let records = 1 + if self.random.below(30) == 0 {
            self.random.below(1000)
        } else {
            self.random.below(6)
        };
        let (id, body) = self.author.content(records);
        let response = self.client.send("PUT", path, &[], &body)?;
        if response.is_success() {
            self.author.record_write(id, records, format!("PUT {path}"));
        }
        Ok(response)
    }
}

/// Returns true if the response is a file. Folders are served as HTML pages.
fn is_file(response: &TestResponse) -> bool {
    !response
        .header("content-type")
        .is_some_and(|kind| kind.starts_with("text/html"))
}
