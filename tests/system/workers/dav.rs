//! A worker that changes files over WebDAV.

use super::folder::{Files, FolderModel, Worker};
use crate::support::http::{Client, TestResponse};
use crate::support::server::{PASSWORD, Server, TestEnv};
use larder_testkit::Random;
use std::net::SocketAddr;
use std::sync::Arc;

/// Number of file names in a folder.
const NAME_COUNT: u64 = 12;

/// Uploads, moves, copies and deletes files.
pub struct DavWorker {
    folder: FolderModel,
    random: Random,
    is_created: bool,
}

impl DavWorker {
    /// Creates a worker for the folder `name`.
    pub fn new(name: &str, seed: u64) -> DavWorker {
        DavWorker {
            folder: FolderModel::new(name),
            random: Random::new(seed),
            is_created: false,
        }
    }

    fn url(&self, name: &str) -> String {
        format!("/dav/home/{}/{name}", self.folder.name)
    }

    /// Runs one operation. Returns `None` once the server is gone.
    fn step(&mut self, client: &mut Client) -> Option<()> {
        let pick = |random: &mut Random| format!("f{}", random.below(NAME_COUNT));
        let name = pick(&mut self.random);
        let other = pick(&mut self.random);
        let url = self.url(&name);
        let destination = self.url(&other);
        let existing_content = self.folder.files().get(&name).cloned();
        let response = match (self.random.below(10), existing_content) {
            (0, Some(_)) => {
                self.folder.begin_change(|files| drop(files.remove(&name)));
                client.send("DELETE", &url, &[], b"")
            }
            (1, Some(content)) if name != other => {
                self.folder.begin_change(|files| {
                    files.remove(&name);
                    files.insert(other, content);
                });
                client.send("MOVE", &url, &[("Destination", &destination)], b"")
            }
            (2, Some(content)) if name != other => {
                self.folder
                    .begin_change(|files| drop(files.insert(other, content)));
                client.send("COPY", &url, &[("Destination", &destination)], b"")
            }
            _ => {
                let content = Arc::new(new_content(&mut self.random));
                self.folder
                    .begin_change(|files| drop(files.insert(name, content.clone())));
                client.send("PUT", &url, &[], &content)
            }
        };
        expect_success(&url, response)?;
        self.folder.acknowledge_all();
        Some(())
    }
}

/// Returns content of a random length: usually small, sometimes several chunks.
pub fn new_content(random: &mut Random) -> Vec<u8> {
    let bound = [100, 4096, 60_000, 700_000, 2_500_000][random.below(9).saturating_sub(4) as usize];
    let length = random.below(bound) as usize;
    random.bytes(length)
}

/// Returns `None` if the connection broke. Panics if the request was rejected.
fn expect_success(url: &str, response: std::io::Result<TestResponse>) -> Option<()> {
    let response = response.ok()?;
    assert!(
        response.is_success(),
        "{url}: {} {}",
        response.status,
        response.text()
    );
    Some(())
}

impl Worker for DavWorker {
    fn work(&mut self, address: SocketAddr) -> usize {
        let mut client = Client::new(address, "admin", PASSWORD);
        if !self.is_created {
            let Ok(response) = client.send("MKCOL", &self.url(""), &[], b"") else {
                return 0;
            };
            assert!(
                response.is_success() || response.status == 405,
                "MKCOL: {}",
                response.status
            );
            self.is_created = true;
        }
        std::iter::from_fn(|| self.step(&mut client)).count()
    }

    fn verify(&mut self, server: &Server, env: &TestEnv, round: u64) -> Result<(), String> {
        if !self.is_created {
            return Ok(());
        }
        let actual = match round % 2 {
            0 => read_over_dav(server, &self.folder.name),
            _ => super::mount::read_through_mount(&env.project_root().join(&self.folder.name)),
        };
        self.folder.accept(actual?)
    }
}

/// Reads all files of a folder over WebDAV.
///
/// # Errors
/// The response, if a request fails.
pub fn read_over_dav(server: &Server, folder: &str) -> Result<Files, String> {
    let mut client = server.client();
    let mut send = |method: &str, path: &str, headers: &[(&str, &str)]| {
        let response = client
            .send(method, path, headers, b"")
            .map_err(|e| format!("{method} {path}: {e}"))?;
        if response.is_success() {
            Ok(response)
        } else {
            Err(format!("{method} {path}: {}", response.status))
        }
    };
    let prefix = format!("/dav/home/{folder}/");
    let listing = send("PROPFIND", &prefix, &[("Depth", "1")])?.text();
    let mut files = Files::new();
    for part in listing
        .split("href>")
        .filter_map(|part| part.split_once("</"))
    {
        let Some((_, name)) = part
            .0
            .split_once(&prefix)
            .filter(|(_, name)| !name.is_empty())
        else {
            continue;
        };
        let content = send("GET", &format!("{prefix}{name}"), &[])?.body;
        files.insert(name.to_string(), Arc::new(content));
    }
    Ok(files)
}
