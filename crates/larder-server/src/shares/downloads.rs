//! Counts downloads, each once more than half of the file was sent: a preview of its first bytes is none. All
//! requests of one address for one content within a day count as one download, so that an interrupted
//! download can go on, and programs can fetch several parts at the same time. Parts for several addresses are
//! added up until they make a download.

use crate::auth::attempts::network;
use crate::system::clock::tick;
use axum::BoxError;
use axum::body::Body;
use futures_util::stream::try_unfold;
use http::header::{self, HeaderMap, HeaderValue};
use http_body_util::BodyExt;
use larder_core::Result;
use larder_drive::KeyedLocks;
use larder_policy::Tick;
use larder_team::ShareLink;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// The time for which a download can go on after it was counted.
const DAY: Duration = Duration::from_secs(24 * 3600);
/// The most downloads that are remembered. Beyond it all are forgotten, and count again.
const BEGUN_MAX: usize = 10_000;

type Hash = [u8; 32];

/// What a response is a part of.
#[derive(Clone, Copy)]
pub(crate) struct DownloadKey {
    /// A hash of the link and the content.
    content: Hash,
    /// A hash of these and the address.
    client: Hash,
}

/// The downloads that were counted, and what was sent of the others.
#[derive(Default)]
pub(crate) struct Downloads {
    /// By [`DownloadKey::client`].
    begun: Mutex<HashMap<Hash, Tick>>,
    /// By [`DownloadKey::content`], since its last download. For parcels also by [`DownloadKey::client`].
    sent_bytes: Mutex<HashMap<Hash, u64>>,
    /// Lets each link count one at a time.
    locks: KeyedLocks,
}

/// Returns the download that a response belongs to, or `None` for a page.
pub(crate) fn part_of(link: &ShareLink, client: IpAddr, headers: &HeaderMap) -> Option<DownloadKey> {
    // Only files and archives are attachments.
    headers.get(header::CONTENT_DISPOSITION)?;
    let tag = headers.get(header::ETAG).map_or(&b""[..], HeaderValue::as_bytes);
    Some(DownloadKey::new(&link.key, tag, client))
}

/// Returns the size of the file that a response is from, or 0 if it does not say it.
pub(crate) fn size_of(headers: &HeaderMap) -> u64 {
    let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    let whole = text(header::CONTENT_RANGE).and_then(|range| range.rsplit('/').next());
    whole.or_else(|| text(header::CONTENT_LENGTH)).and_then(|size| size.parse().ok()).unwrap_or_default()
}

impl DownloadKey {
    fn new(link: &[u8], tag: &[u8], client: IpAddr) -> Self {
        let content = *blake3::hash(&[link, tag].concat()).as_bytes();
        let client = network(client).to_string();
        Self { content, client: *blake3::hash(&[&content, client.as_bytes()].concat()).as_bytes() }
    }
}

impl Downloads {
    /// Returns a body that calls `count` once more than half of a file of `size_bytes` was sent. If that
    /// returns false, because other downloads were faster, the body ends there with an error.
    pub(crate) fn counted<C, F>(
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
        let next = move |(mut body, mut count): (Body, Option<C>)| {
            let downloads = self.clone();
            async move {
                let Some(frame) = body.frame().await else { return Ok(None) };
                let Ok(bytes) = frame?.into_data() else { return Ok(None) };
                let is_over_half = !downloads.has_begun(&download)
                    && downloads.add(download.content, bytes.len() as u64) > size_bytes / 2;
                if let Some(count) = count.take_if(|_| is_over_half)
                    && !count().await?
                {
                    return Err(BoxError::from("the link allows no further downloads"));
                }
                Ok(Some((bytes, (body, count))))
            }
        };
        Body::from_stream(try_unfold((body, Some(count)), next))
    }

    /// Returns a body that calls `end` once its client has been sent the whole file. Bytes of earlier
    /// responses count, too. `headers` are the headers of this response.
    pub(crate) fn until_whole(
        self: Arc<Self>,
        body: Body,
        download: DownloadKey,
        headers: &HeaderMap,
        end: impl Fn() + Send + 'static,
    ) -> Body {
        let size_bytes = size_of(headers);
        let length = headers.get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
        let mut left_bytes: u64 = length.unwrap_or(size_bytes);
        if size_bytes == 0 {
            end();
        }
        Body::new(body.map_frame(move |frame| {
            let bytes = frame.data_ref().map_or(0, |data| data.len() as u64);
            left_bytes = left_bytes.saturating_sub(bytes);
            if self.add(download.client, bytes) >= size_bytes && left_bytes == 0 {
                end();
            }
            frame
        }))
    }

    /// Adds bytes that are sent under a key of [`DownloadKey`], and returns their sum.
    fn add(&self, key: Hash, bytes: u64) -> u64 {
        let mut sent = self.sent_bytes.lock();
        if sent.len() >= BEGUN_MAX {
            sent.clear();
        }
        let all = sent.entry(key).or_default();
        *all = all.saturating_add(bytes);
        *all
    }

    /// Returns true if a download was counted within a day.
    pub(crate) fn has_begun(&self, download: &DownloadKey) -> bool {
        self.begun.lock().get(&download.client).is_some_and(|at| tick().since(*at) < DAY)
    }

    /// Returns true if a download by the link with this id was counted, or `count` counts it now. Blocks.
    ///
    /// # Errors
    /// Errors of `count`; `Unavailable` if the request was cancelled before.
    pub(crate) fn begin(
        &self,
        id: &str,
        download: DownloadKey,
        count: impl FnOnce() -> Result<bool>,
    ) -> Result<bool> {
        let _lock = self.locks.lock(id)?;
        if self.has_begun(&download) {
            return Ok(true);
        }
        if !count()? {
            return Ok(false);
        }
        let mut begun = self.begun.lock();
        if begun.len() >= BEGUN_MAX {
            begun.clear();
        }
        begun.insert(download.client, tick());
        self.sent_bytes.lock().remove(&download.content);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};

    #[test]
    fn parts_that_are_requested_together_count_once() {
        let downloads = Downloads::default();
        let left = AtomicU64::new(1);
        let count = || {
            let taken = left.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1));
            Ok(taken.is_ok())
        };
        let key = |content: u8| DownloadKey::new(b"link", &[content], IpAddr::from([10, 0, 0, 1]));
        let begin = |content: u8| downloads.begin("0123", key(content), count).expect("it is counted");
        let begun: Vec<bool> = std::thread::scope(|scope| {
            let parts: Vec<_> = (0..8).map(|_| scope.spawn(|| begin(1))).collect();
            parts.into_iter().map(|part| part.join().expect("no panic")).collect()
        });
        assert_eq!(begun, [true; 8]);
        assert!(!begin(2) && begin(1), "none is left for another content");
    }

    #[test]
    fn halves_for_two_addresses_are_a_download() {
        let downloads = Arc::new(Downloads::default());
        let counted = Arc::new(AtomicU64::new(0));
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("the runtime starts");
        let fetch = |address: u8, bytes: usize| {
            let key = DownloadKey::new(b"link", b"content", IpAddr::from([10, 0, 0, address]));
            let (begun, counted) = (downloads.clone(), counted.clone());
            let count = move || async move {
                begun.begin("0123", key, || Ok(counted.fetch_add(1, Ordering::SeqCst) == 0))
            };
            let body = downloads.clone().counted(Body::from(vec![0_u8; bytes]), key, 100, count);
            runtime.block_on(body.collect()).is_ok()
        };
        assert!(fetch(1, 50));
        assert_eq!(counted.load(Ordering::SeqCst), 0, "a preview");
        assert!(fetch(2, 50) && fetch(2, 100));
        assert_eq!(counted.load(Ordering::SeqCst), 1);
        assert!(fetch(1, 50) && !fetch(3, 50), "none is left");
    }
}
