//! Counts the downloads of share links.
//!
//! A download is one content for one [recipient](super::recipients). Once it has been counted, that
//! recipient gets any part of the content for a day, even from a used-up link. The server cannot know
//! which of the bytes that it has sent have arrived, so it does not try to tell a retry from a
//! repetition.
//!
//! A download counts once more than half of the file has been sent, so previewing the first bytes
//! does not count. All uncounted downloads of a link share that half, whatever their recipient and
//! content, because a file's bytes are also available in the archive of each folder above it. So
//! nobody gets a whole file without being counted.

use super::progress::{Progress, sent_range};
use super::recipients::Recipient;
use axum::BoxError;
use axum::body::Body;
use futures_util::stream::try_unfold;
use http::header::{self, HeaderMap, HeaderValue};
use http_body_util::BodyExt;
use larder_core::Result;
use larder_services::ShareLink;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// The maximum number of entries in each table of a [`DownloadCounter`]. A full table is emptied.
const MAX_TRACKED_DOWNLOADS: usize = 10_000;

type Hash = [u8; 32];

/// Identifies the download that a response belongs to.
#[derive(Clone, Copy)]
pub(super) struct DownloadKey {
    /// A hash of the link.
    link: Hash,
    /// A hash of the link, the content and the recipient.
    pub(super) id: Hash,
}

/// Tracks the bytes that have been sent, to decide when a download counts.
#[derive(Default)]
pub(super) struct DownloadCounter {
    /// The bytes of each uncounted download, keyed by [`DownloadKey::id`].
    uncounted_by_download: Mutex<HashMap<Hash, u64>>,
    /// The bytes of all uncounted downloads of a link, keyed by [`DownloadKey::link`].
    uncounted_by_link: Mutex<HashMap<Hash, u64>>,
    /// What the recipients of parcels have been sent, keyed by [`DownloadKey::id`].
    progress: Mutex<HashMap<Hash, Progress>>,
}

/// Returns true if the response with these headers has a file or an archive, and not a page.
pub(super) fn is_download(headers: &HeaderMap) -> bool {
    headers.contains_key(header::CONTENT_DISPOSITION)
}

/// Returns the download that the response with these `headers` belongs to.
pub(super) fn download_key(
    link: &ShareLink,
    recipient: Recipient,
    headers: &HeaderMap,
) -> DownloadKey {
    let etag = headers
        .get(header::ETAG)
        .map_or(&b""[..], HeaderValue::as_bytes);
    DownloadKey::new(&link.key, etag, recipient)
}

/// Turns a request for several ranges into a request for the whole file, as RFC 9110 § 14.2 allows.
/// The headers of a multipart response lack the file's size, so a few bytes would count as a
/// complete download.
pub(super) fn ignore_multiple_ranges(request_headers: &mut HeaderMap) {
    let ranges = request_headers.get_all(header::RANGE);
    if ranges.iter().any(|range| range.as_bytes().contains(&b',')) {
        request_headers.remove(header::RANGE);
    }
}

/// Returns the full size of the file in a response, or 0 if the headers do not give it.
pub(super) fn file_size(headers: &HeaderMap) -> u64 {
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
    fn new(link: &[u8], etag: &[u8], recipient: Recipient) -> Self {
        Self {
            link: *blake3::hash(link).as_bytes(),
            id: *blake3::hash(&[link, &recipient.0[..], etag].concat()).as_bytes(),
        }
    }
}

/// Returns the value of `key`, which is added if necessary.
fn bounded_entry<T: Default>(table: &mut HashMap<Hash, T>, key: Hash) -> &mut T {
    if table.len() >= MAX_TRACKED_DOWNLOADS && !table.contains_key(&key) {
        table.clear();
    }
    table.entry(key).or_default()
}

impl DownloadCounter {
    /// Wraps `body` so that it calls `count` once the link's uncounted bytes exceed half of a file
    /// of `size_bytes`. If `count` returns false, because other downloads have used up the link,
    /// the body fails at that point.
    pub(super) fn counting_body<C, F>(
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

                if count.is_some() {
                    let link_bytes = downloads.add_uncounted(&download, bytes.len() as u64);
                    if link_bytes > size_bytes / 2
                        && let Some(count) = count.take()
                    {
                        let is_allowed = count().await?;
                        if !is_allowed {
                            return Err(BoxError::from("the link has no downloads left"));
                        }
                        downloads.remove_uncounted(&download);
                    }
                }
                Ok(Some((bytes, (body, count))))
            }
        };
        Body::from_stream(try_unfold((body, Some(count)), next))
    }

    /// Wraps `body` so that it calls `on_complete` once the recipient has been sent the whole file,
    /// including bytes from earlier responses. `headers` are this response's headers.
    pub(super) fn notify_when_complete(
        self: Arc<Self>,
        body: Body,
        download: DownloadKey,
        headers: &HeaderMap,
        on_complete: impl Fn() + Send + 'static,
    ) -> Body {
        let size_bytes = file_size(headers);
        let mut unsent = sent_range(headers, size_bytes);
        // An empty file has no frame that could trigger the call.
        if size_bytes == 0 {
            on_complete();
        }
        Body::new(body.map_frame(move |frame| {
            let bytes = frame.data_ref().map_or(0, |data| data.len() as u64);
            let sent = unsent.start..unsent.start.saturating_add(bytes);
            unsent.start = sent.end;

            let is_complete = {
                let mut table = self.progress.lock();
                let progress = bounded_entry(&mut table, download.id);
                progress.add(sent);
                progress.is_complete(size_bytes)
            };
            if is_complete && unsent.is_empty() {
                on_complete();
            }
            frame
        }))
    }

    /// Adds the sent bytes of an uncounted download, and returns the new total of its link.
    fn add_uncounted(&self, key: &DownloadKey, bytes: u64) -> u64 {
        let mut by_download = self.uncounted_by_download.lock();
        *bounded_entry(&mut by_download, key.id) += bytes;

        let mut by_link = self.uncounted_by_link.lock();
        let total = bounded_entry(&mut by_link, key.link);
        *total += bytes;
        *total
    }

    /// Takes the bytes of a download that has been counted out of its link's total. The bytes of
    /// other downloads stay, or each count would let a slow recipient have another half of the file.
    fn remove_uncounted(&self, key: &DownloadKey) {
        let own_bytes = self.uncounted_by_download.lock().remove(&key.id);
        if let Some(total) = self.uncounted_by_link.lock().get_mut(&key.link) {
            *total = total.saturating_sub(own_bytes.unwrap_or_default());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};

    /// Sends `bytes` of a file of 100 bytes to each recipient in turn, through a link that allows
    /// `limit` downloads. Returns which responses were complete, and how many asked to be counted.
    fn send(limit: u64, responses: &[(u8, usize)]) -> (Vec<bool>, u64) {
        let downloads = Arc::new(DownloadCounter::default());
        let counts = Arc::new(AtomicU64::new(0));
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .expect("the runtime starts");

        let mut outcomes = Vec::new();
        for &(recipient, bytes) in responses {
            let key = DownloadKey::new(b"link", b"content", Recipient([recipient; 32]));
            let counts = counts.clone();
            let count = move || async move { Ok(counts.fetch_add(1, Ordering::SeqCst) < limit) };
            let body = Body::from(vec![0_u8; bytes]);
            let body = downloads.clone().counting_body(body, key, 100, count);
            outcomes.push(runtime.block_on(body.collect()).is_ok());
        }
        (outcomes, counts.load(Ordering::SeqCst))
    }

    #[test]
    fn a_preview_does_not_count_even_after_a_download() {
        assert_eq!(send(2, &[(1, 50)]), (vec![true], 0));
        assert_eq!(send(2, &[(1, 100), (2, 50)]), (vec![true, true], 1));
    }

    #[test]
    fn uncounted_recipients_share_half_of_a_file() {
        assert_eq!(send(1, &[(1, 50), (2, 1)]), (vec![true, true], 1));
        let (outcomes, _) = send(1, &[(1, 50), (2, 100), (1, 50), (3, 1)]);
        assert_eq!(outcomes, [true, true, false, false]);
    }
}
