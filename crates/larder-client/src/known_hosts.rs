//! Asks the server which devices have the content of a file. The answer is only shown to people.

use crate::connection::{ApiClient, ApiRequest, JSON};
use larder_core::{DrivePath, percent};
use parking_lot::Mutex;
use serde_json::Value;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Time limit for the server to answer, because `larder status` waits for it.
const ANSWER_WAIT: Duration = Duration::from_secs(2);
/// The time for which an answer is cached, because `larder status --watch` asks every second.
const VALID: Duration = Duration::from_secs(10);
/// The longest wait for the answer to another question: enough for a server on another continent.
const TURN_WAIT: Duration = Duration::from_millis(500);

/// The last answer of the server.
#[derive(Default)]
pub(crate) struct KnownHolders {
    last: Mutex<Option<CachedAnswer>>,
    /// The server did not answer the last question.
    is_silent: AtomicBool,
}

/// An answer of the server, and the request that it belongs to.
struct CachedAnswer {
    /// The URL of the request.
    url: String,
    names: Vec<String>,
    at: Instant,
}

impl KnownHolders {
    /// Returns the names of the devices that have published the file at `path`. If the server does not
    /// answer, returns those of its last answer about this file, or none, and the next call asks again.
    /// `project` is percent-encoded.
    ///
    /// One call at a time asks the server. If that does not answer, the others do not wait, so programs that
    /// ask for many files do not occupy all threads of a mount.
    pub(crate) fn get(&self, connection: &ApiClient, project: &str, path: &DrivePath) -> Vec<String> {
        let url = url(project, path);
        let turn_wait = if self.is_silent.load(Ordering::Relaxed) { Duration::ZERO } else { TURN_WAIT };
        let Some(mut last) = self.last.try_lock_for(turn_wait) else { return Vec::new() };
        let known = last.as_ref().filter(|known| known.url == url);
        if let Some(known) = known.filter(|known| known.at.elapsed() < VALID) {
            return known.names.clone();
        }
        let answer = ask(connection, &url);
        self.is_silent.store(answer.is_none(), Ordering::Relaxed);
        let Some(names) = answer else {
            return known.map_or_else(Vec::new, |known| known.names.clone());
        };
        *last = Some(CachedAnswer { url, names: names.clone(), at: Instant::now() });
        names
    }
}

/// Returns the address at which the REST API describes a file.
fn url(project: &str, path: &DrivePath) -> String {
    let mut url = format!("/api/projects/{project}/files").into_bytes();
    for name in path.names() {
        url.push(b'/');
        percent::encode(name.as_bytes(), &mut url);
    }
    url.extend_from_slice(b"?meta");
    String::from_utf8(url).expect("encoded text is ASCII")
}

fn ask(connection: &ApiClient, url: &str) -> Option<Vec<String>> {
    let describe = async {
        let request = ApiRequest { path: url, ..ApiRequest::default() };
        let answer = connection.send(request, JSON).await?;
        connection.collect(answer).await
    };
    let limited = async {
        let described = tokio::time::timeout(ANSWER_WAIT, describe).await;
        described.unwrap_or_else(|_| Err(connection.peer.timed_out()))
    };
    let file: Value = serde_json::from_slice(&connection.block_on(limited).ok()?).ok()?;
    let names = file["held_by"].as_array()?.iter().filter_map(|device| device["name"].as_str());
    // A device that was removed has no name.
    Some(names.filter(|name| !name.is_empty()).map(str::to_owned).collect())
}
