//! Counts the downloads of share links.
//!
//! A download counts once more than half of the file has been sent, so previewing the first bytes
//! does not count. All requests from one address for the same content within a day count as a
//! single download, so that clients can resume it or fetch several ranges in parallel. A cookie lets
//! a browser keep its first address when it changes networks. Partial transfers through a link are
//! added up until they amount to a download, whatever their address and content, because a file's
//! bytes are also available in the archive of each folder above it.
//!
//! Once a link is used up, a client can finish its download, but cannot repeat it.

use super::progress::{Progress, sent_range};
use crate::auth::cookie;
use crate::auth::login_limiter::network;
use axum::BoxError;
use axum::body::Body;
use futures_util::stream::try_unfold;
use http::header::{self, HeaderMap, HeaderValue};
use http_body_util::BodyExt;
use larder_core::{Result, Timestamp};
use larder_drive::{Clock, KeyedLocks};
use larder_policy::Tick;
use larder_services::{Services, ShareLink};
use larder_system::clock::tick;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// How long a download can be resumed after it was counted.
const RESUME_WINDOW: Duration = Duration::from_secs(24 * 3600);
/// The maximum number of remembered downloads. On overflow, all are forgotten and would be counted
/// again.
const MAX_TRACKED_DOWNLOADS: usize = 10_000;
/// The name of the cookie that holds the address from which a browser began its downloads.
const COOKIE: &str = "larder-download";

type Hash = [u8; 32];

/// Identifies the download that a response belongs to.
#[derive(Clone, Copy)]
pub(crate) struct DownloadKey {
    /// A hash of the link.
    link: Hash,
    /// A hash of the link and the content.
    content: Hash,
    /// A hash of the link, the content and the client's address.
    client: Hash,
}

/// Tracks the downloads that have been counted, and the bytes sent toward uncounted downloads.
#[derive(Default)]
pub(crate) struct DownloadCounter {
    /// When each download was counted, keyed by [`DownloadKey::client`].
    counted_at: Mutex<HashMap<Hash, Tick>>,
    /// The bytes sent since the last counted download, keyed by [`DownloadKey::link`] and by
    /// [`DownloadKey::content`].
    sent_bytes: Mutex<HashMap<Hash, u64>>,
    /// What each client has been sent, keyed by [`DownloadKey::client`].
    progress: Mutex<HashMap<Hash, Progress>>,
    /// Serializes the counting for each link.
    locks: KeyedLocks,
}

/// Returns the download that a response belongs to, or `None` for a page.
pub(crate) fn download_key(
    link: &ShareLink,
    client: IpAddr,
    headers: &HeaderMap,
) -> Option<DownloadKey> {
    // Only responses for files and archives have a Content-Disposition header.
    if !headers.contains_key(header::CONTENT_DISPOSITION) {
        return None;
    }
    let etag = headers
        .get(header::ETAG)
        .map_or(&b""[..], HeaderValue::as_bytes);
    Some(DownloadKey::new(&link.key, etag, client))
}

/// Returns the address from which this browser began to download from `link`, if it has.
pub(crate) fn first_address(
    services: &Services,
    link: &ShareLink,
    request_headers: &HeaderMap,
) -> Option<IpAddr> {
    cookie::values(request_headers, COOKIE).find_map(|value| {
        let plain = services
            .cipher()
            .ok()?
            .decrypt(&cookie_context(link), value)?;
        let (address, expiry): (IpAddr, Timestamp) = serde_json::from_slice(&plain).ok()?;
        (Clock::system().now() < expiry).then_some(address)
    })
}

/// Returns the `Set-Cookie` value that [`first_address`] reads, for the link at the URL path `path`.
/// Returns `None` if the server's encryption key is unavailable.
pub(crate) fn address_cookie(
    services: &Services,
    link: &ShareLink,
    path: &str,
    address: IpAddr,
) -> Option<String> {
    let max_age_s = RESUME_WINDOW.as_secs();
    let expiry = Timestamp::new(Clock::system().now().secs() + max_age_s as i64, 0);
    let plain = serde_json::to_vec(&(address, expiry)).expect("plain values always serialize");
    let value = services
        .cipher()
        .ok()?
        .encrypt(&cookie_context(link), &plain);
    // `Lax`, because the link may have been opened from another site, such as a webmail.
    Some(format!(
        "{COOKIE}={value}; Path={path}; Max-Age={max_age_s}; HttpOnly; SameSite=Lax"
    ))
}

fn cookie_context(link: &ShareLink) -> String {
    format!("downloads of link {}", link.id)
}

/// Turns a request for several ranges into a request for the whole file, as RFC 9110 § 14.2 allows.
/// The headers of a multipart response lack the file's size, so a few bytes would count as a
/// complete download.
pub(crate) fn ignore_multiple_ranges(request_headers: &mut HeaderMap) {
    let ranges = request_headers.get_all(header::RANGE);
    if ranges.iter().any(|range| range.as_bytes().contains(&b',')) {
        request_headers.remove(header::RANGE);
    }
}

/// Returns the full size of the file in a response, or 0 if the headers do not give it.
pub(crate) fn file_size(headers: &HeaderMap) -> u64 {
    let text = |name| {
        headers
            .get(name)
            .and_then(|value: &HeaderValue| value.to_str().ok())
    };
    let total_size = text(header::CONTENT_RANGE).and_then(|range| range.rsplit('/').next());
    total_size
        .or_else(|| text(header::CONTENT_LENGTH))
        .and_then(|size| size.parse().ok())
        .unwrap_or_default()
}

impl DownloadKey {
    fn new(link: &[u8], etag: &[u8], client: IpAddr) -> Self {
        let content = *blake3::hash(&[link, etag].concat()).as_bytes();
        let client = network(client).to_string();
        Self {
            link: *blake3::hash(link).as_bytes(),
            content,
            client: *blake3::hash(&[&content, client.as_bytes()].concat()).as_bytes(),
        }
    }
}

impl DownloadCounter {
    /// Wraps `body` so that it calls `count` once the link's uncounted bytes exceed half of a file
    /// of `size_bytes`. If `count` returns false, because other downloads have used up the link,
    /// the body fails at that point.
    pub(crate) fn counting_body<C, F>(
        self: Arc<Self>,
        body: Body,
        download: DownloadKey,
        size_bytes: u64,
        count: C,
    ) -> Body
    where
        C: FnOnce() -> F + Send + 'static,
        F: Future<Output = Result<bool>> + Send + 'static,
    {
        // The stream's state is the inner body and `count`, which is `None` once it was called.
        let next = move |(mut body, mut count): (Body, Option<C>)| {
            let downloads = self.clone();
            async move {
                let Some(frame) = body.frame().await else {
                    return Ok(None);
                };
                let Ok(bytes) = frame?.into_data() else {
                    return Ok(None);
                };

                if !downloads.is_counted(&download) {
                    // The download of another file resets the link's sum, but not this file's.
                    let length = bytes.len() as u64;
                    let link_bytes = downloads.add_sent_bytes(download.link, length);
                    let content_bytes = downloads.add_sent_bytes(download.content, length);
                    if link_bytes.max(content_bytes) > size_bytes / 2
                        && let Some(count) = count.take()
                    {
                        let is_allowed = count().await?;
                        if !is_allowed {
                            return Err(BoxError::from("the link has no downloads left"));
                        }
                    }
                }
                Ok(Some((bytes, (body, count))))
            }
        };
        Body::from_stream(try_unfold((body, Some(count)), next))
    }

    /// Wraps `body` so that it calls `on_complete` once the client has been sent the whole file,
    /// including bytes from earlier responses. `headers` are this response's headers.
    pub(crate) fn notify_when_complete(
        self: Arc<Self>,
        body: Body,
        download: DownloadKey,
        headers: &HeaderMap,
        on_complete: impl Fn() + Send + 'static,
    ) -> Body {
        let size_bytes = file_size(headers);
        let mut unsent = sent_range(headers, size_bytes);
        self.begin_response(&download);
        // An empty file has no frame that could trigger the call.
        if size_bytes == 0 {
            on_complete();
        }
        Body::new(body.map_frame(move |frame| {
            let bytes = frame.data_ref().map_or(0, |data| data.len() as u64);
            let sent = unsent.start..unsent.start.saturating_add(bytes);
            unsent.start = sent.end;

            let is_complete = match self.progress.lock().get_mut(&download.client) {
                Some(progress) => {
                    progress.add(sent);
                    progress.is_complete(size_bytes)
                }
                None => false,
            };
            if is_complete && unsent.is_empty() {
                on_complete();
            }
            frame
        }))
    }

    /// Makes sure that a download has a [`Progress`], and that it is not from an earlier day's
    /// download of the same content.
    fn begin_response(&self, download: &DownloadKey) {
        let mut counted_at = self.counted_at.lock();
        let mut progress = self.progress.lock();
        let counted = counted_at.get(&download.client);
        if counted.is_some_and(|at| tick().since(*at) >= RESUME_WINDOW) {
            counted_at.remove(&download.client);
            progress.remove(&download.client);
        }
        if progress.len() >= MAX_TRACKED_DOWNLOADS {
            counted_at.clear();
            progress.clear();
        }
        progress.entry(download.client).or_default();
    }

    /// Adds sent bytes to one of the hashes in a [`DownloadKey`], and returns the new total.
    fn add_sent_bytes(&self, key: Hash, bytes: u64) -> u64 {
        let mut sent = self.sent_bytes.lock();
        if sent.len() >= MAX_TRACKED_DOWNLOADS {
            sent.clear();
        }
        let total = sent.entry(key).or_default();
        *total = total.saturating_add(bytes);
        *total
    }

    /// Returns true if this download was counted within the last day.
    pub(crate) fn is_counted(&self, download: &DownloadKey) -> bool {
        self.counted_at
            .lock()
            .get(&download.client)
            .is_some_and(|at| tick().since(*at) < RESUME_WINDOW)
    }

    /// Returns true if a used-up link may send the response with these `headers`, because it
    /// continues a counted download. Only a response that `has_body` uses up any allowance.
    pub(crate) fn admit_resumption(
        &self,
        download: &DownloadKey,
        headers: &HeaderMap,
        has_body: bool,
    ) -> bool {
        if !self.is_counted(download) {
            return false;
        }
        let size_bytes = file_size(headers);
        let range = sent_range(headers, size_bytes);
        match self.progress.lock().get_mut(&download.client) {
            Some(progress) if has_body => progress.admit(range, size_bytes),
            Some(progress) => progress.clone().admit(range, size_bytes),
            None => false,
        }
    }

    /// Counts a download for the link `link_id` by calling `count`, unless it has already been
    /// counted. Returns false if `count` rejects it. Blocks.
    ///
    /// # Errors
    /// Errors from `count`; `Unavailable` if the request was canceled first.
    pub(crate) fn count_once(
        &self,
        link_id: &str,
        download: DownloadKey,
        count: impl FnOnce() -> Result<bool>,
    ) -> Result<bool> {
        let _lock = self.locks.lock(link_id)?;
        if self.is_counted(&download) {
            return Ok(true);
        }
        if !count()? {
            return Ok(false);
        }
        let mut counted_at = self.counted_at.lock();
        if counted_at.len() >= MAX_TRACKED_DOWNLOADS {
            counted_at.clear();
        }
        counted_at.insert(download.client, tick());

        let mut sent_bytes = self.sent_bytes.lock();
        sent_bytes.remove(&download.link);
        sent_bytes.remove(&download.content);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};

    #[test]
    fn concurrent_range_requests_count_once() {
        let downloads = DownloadCounter::default();
        let left = AtomicU64::new(1);
        let count = || {
            let taken = left.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| {
                left.checked_sub(1)
            });
            Ok(taken.is_ok())
        };
        let key = |content: u8| DownloadKey::new(b"link", &[content], IpAddr::from([10, 0, 0, 1]));
        let start_download = |content: u8| {
            downloads
                .count_once("0123", key(content), count)
                .expect("it is counted")
        };
        let results: Vec<bool> = std::thread::scope(|scope| {
            let parts: Vec<_> = (0..8).map(|_| scope.spawn(|| start_download(1))).collect();
            parts
                .into_iter()
                .map(|part| part.join().expect("no panic"))
                .collect()
        });
        assert_eq!(results, [true; 8]);
        assert!(
            !start_download(2) && start_download(1),
            "no download is left for other content"
        );
    }

    #[test]
    fn partial_transfers_add_up_across_addresses() {
        let downloads = Arc::new(DownloadCounter::default());
        let counted = Arc::new(AtomicU64::new(0));
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .expect("the runtime starts");
        let fetch = |address: u8, bytes: usize| {
            let key = DownloadKey::new(b"link", b"content", IpAddr::from([10, 0, 0, address]));
            let (counter, counted) = (downloads.clone(), counted.clone());
            let count = move || async move {
                counter.count_once("0123", key, || {
                    Ok(counted.fetch_add(1, Ordering::SeqCst) == 0)
                })
            };
            let body =
                downloads
                    .clone()
                    .counting_body(Body::from(vec![0_u8; bytes]), key, 100, count);
            runtime.block_on(body.collect()).is_ok()
        };
        assert!(fetch(1, 50));
        assert_eq!(
            counted.load(Ordering::SeqCst),
            0,
            "a preview does not count"
        );
        assert!(fetch(2, 50) && fetch(2, 100));
        assert_eq!(counted.load(Ordering::SeqCst), 1);
        assert!(fetch(1, 50) && !fetch(3, 50), "no download is left");
    }
}
