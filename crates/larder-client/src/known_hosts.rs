//! Queries the server for the devices that host a file's content. The result is only used for
//! display.

use crate::connection::{ApiClient, ApiRequest, JSON};
use larder_core::{DrivePath, percent};
use parking_lot::Mutex;
use serde_json::Value;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The response timeout. It is short because `larder status` waits for it.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a response is cached, because `larder status --watch` queries every second.
const CACHE_TTL: Duration = Duration::from_secs(10);
/// How long to wait for a concurrent query to finish. This is enough for a server on another
/// continent.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);

/// Caches the server's most recent response.
#[derive(Default)]
pub(crate) struct KnownHosts {
    last: Mutex<Option<CachedResponse>>,
    /// True if the server did not respond to the last query.
    is_unresponsive: AtomicBool,
}

/// A cached response, and the request that it belongs to.
struct CachedResponse {
    /// The URL of the request.
    url: String,
    names: Vec<String>,
    fetched_at: Instant,
}

impl KnownHosts {
    /// Returns the names of the devices that have published the file at `path`. `project` must be
    /// percent-encoded. If the server does not respond, returns the cached names for this file, if
    /// any, and the next call tries again.
    ///
    /// Only one call queries the server at a time. While the server is unresponsive, the other
    /// calls do not wait, so that applications that query many files do not tie up all threads of a
    /// mount.
    pub(crate) fn get(
        &self,
        connection: &ApiClient,
        project: &str,
        path: &DrivePath,
    ) -> Vec<String> {
        let url = url(project, path);
        let lock_timeout = if self.is_unresponsive.load(Ordering::Relaxed) {
            Duration::ZERO
        } else {
            LOCK_TIMEOUT
        };
        let Some(mut last) = self.last.try_lock_for(lock_timeout) else {
            return Vec::new();
        };

        let cached = last.as_ref().filter(|cached| cached.url == url);
        if let Some(cached) = cached
            && cached.fetched_at.elapsed() < CACHE_TTL
        {
            return cached.names.clone();
        }

        let response = query_hosts(connection, &url);
        self.is_unresponsive
            .store(response.is_none(), Ordering::Relaxed);
        let Some(names) = response else {
            return cached.map_or_else(Vec::new, |cached| cached.names.clone());
        };

        *last = Some(CachedResponse {
            url,
            names: names.clone(),
            fetched_at: Instant::now(),
        });
        names
    }
}

/// Returns the REST API URL of a file's metadata.
fn url(project: &str, path: &DrivePath) -> String {
    let mut url = format!("/api/projects/{project}/files").into_bytes();
    for name in path.names() {
        url.push(b'/');
        percent::encode(name.as_bytes(), &mut url);
    }
    url.extend_from_slice(b"?meta");
    String::from_utf8(url).expect("encoded text is ASCII")
}

fn query_hosts(connection: &ApiClient, url: &str) -> Option<Vec<String>> {
    let query = async {
        let request = ApiRequest {
            path: url,
            ..ApiRequest::default()
        };
        let response = connection.send(request, JSON).await?;
        connection.collect(response).await
    };
    let query_with_timeout = async {
        let result = tokio::time::timeout(QUERY_TIMEOUT, query).await;
        result.unwrap_or_else(|_| Err(connection.server.timed_out()))
    };
    let body = connection.block_on(query_with_timeout).ok()?;

    let file: Value = serde_json::from_slice(&body).ok()?;
    let names = file["held_by"]
        .as_array()?
        .iter()
        .filter_map(|device| device["name"].as_str())
        // A device that was removed has no name.
        .filter(|name| !name.is_empty());
    Some(names.map(str::to_owned).collect())
}
