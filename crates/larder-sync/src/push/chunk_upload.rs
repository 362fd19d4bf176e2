//! Uploads the chunks that the server is missing. This happens before the entries that refer to
//! them are pushed, because the server rejects an entry with missing chunks.

use bytes::Bytes;
use larder_core::{
    ChunkId, Error, ErrorKind, KeepHosted, LazyManifest, ManifestEntry, ManifestRoot, QueuedEntry,
    Result, chunker, existing,
};
use larder_device_proto::{
    HostedFile, MAX_HOSTED_FILES, MAX_MISSING_QUERY_IDS, MAX_UPLOAD_BYTES, Origin,
};
use larder_drive::{Drive, Fetcher};
use larder_policy::Direction;
use larder_store::catalog::HostedContent;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long a request should take. Small changes wait for at most one request, and the line is idle
/// for a round trip after each.
const REQUEST_TIME: Duration = Duration::from_secs(1);
/// A request should also take this many round trips, which keeps the line nine tenths busy.
const MIN_ROUND_TRIPS_PER_REQUEST: u32 = 10;
/// The size of an upload's first request, which measures the line.
const FIRST_REQUEST_BYTES: usize = 1 << 20;

/// Returns true if an upload should stop for now.
type YieldCheck<'a> = &'a mut dyn FnMut() -> Result<bool>;

/// The state of one upload, which may take many requests.
struct Upload<'a> {
    /// The error for the first unreadable chunk. It does not end the upload, because the server may
    /// be able to do without that chunk but still needs the others.
    read_error: Option<Error>,
    request_bytes: usize,
    round_trip: Duration,
    should_yield: Option<YieldCheck<'a>>,
    /// The time that requests have taken since `should_yield` was last called.
    unchecked_time: Duration,
    has_yielded: bool,
}

impl<'a> Upload<'a> {
    fn new(origin: &dyn Origin, should_yield: Option<YieldCheck<'a>>) -> Self {
        Self {
            read_error: None,
            request_bytes: FIRST_REQUEST_BYTES,
            round_trip: origin.min_round_trip(),
            should_yield,
            unchecked_time: Duration::ZERO,
            has_yielded: false,
        }
    }

    /// Records a request that is not the last one, and decides whether to go on.
    fn record_request(&mut self, bytes: usize, elapsed: Duration) -> Result<()> {
        self.request_bytes = fitting_request_bytes(bytes, elapsed, self.round_trip);

        self.unchecked_time += elapsed;
        if self.unchecked_time >= REQUEST_TIME / 2
            && let Some(should_yield) = &mut self.should_yield
        {
            self.unchecked_time = Duration::ZERO;
            self.has_yielded = should_yield()?;
        }
        Ok(())
    }
}

/// Returns the size for the next request, after one of `bytes` has taken `elapsed`.
pub(crate) fn fitting_request_bytes(
    bytes: usize,
    elapsed: Duration,
    round_trip: Duration,
) -> usize {
    // On a distant server, short requests would mostly wait for their round trip.
    let target_time = REQUEST_TIME.max(MIN_ROUND_TRIPS_PER_REQUEST * round_trip);
    let fitting_bytes = bytes as f64 * target_time.div_duration_f64(elapsed);
    (fitting_bytes as usize).clamp(chunker::AVG_BYTES, MAX_UPLOAD_BYTES)
}

/// Sends chunks to the server, and counts them.
pub(super) struct ChunkUploader {
    pub(super) drive: Arc<Drive>,
    pub(super) origin: Arc<dyn Origin>,
    state: Mutex<UploadCounters>,
}

#[derive(Default)]
struct UploadCounters {
    stopped: bool,
    sent_bytes: u64,
    attempted_bytes: u64,
}

impl ChunkUploader {
    pub(super) fn new(drive: Arc<Drive>, origin: Arc<dyn Origin>) -> Self {
        Self {
            drive,
            origin,
            state: Mutex::default(),
        }
    }

    /// Returns the bytes that the server accepted.
    pub(super) fn sent_bytes(&self) -> u64 {
        self.state.lock().sent_bytes
    }

    /// Returns the bytes that were sent, including bytes that the server rejected.
    pub(super) fn attempted_bytes(&self) -> u64 {
        self.state.lock().attempted_bytes
    }

    /// Checks that this device may upload now.
    ///
    /// # Errors
    /// `Unavailable` while uploads are paused, with a hint on how to resume.
    pub(super) fn check_pause(&self) -> Result<()> {
        let gate = self.drive.fetcher().map(Fetcher::gate).unwrap_or_default();
        match gate.hold(Direction::Up, false) {
            Some(hold) => Err(hold.error()),
            None => Ok(()),
        }
    }

    /// Makes all later uploads fail.
    pub(super) fn stop(&self) {
        self.state.lock().stopped = true;
    }

    /// Checks that uploading has not been stopped.
    ///
    /// # Errors
    /// `Unavailable` if it has.
    pub(super) fn check_stopped(&self) -> Result<()> {
        if self.state.lock().stopped {
            Err(Error::unavailable("the mount is shutting down"))
        } else {
            Ok(())
        }
    }

    /// Uploads the chunks of these entries that the server is missing. For device-hosted content,
    /// this uploads only the manifest pages, and registers this device as the host.
    ///
    /// # Errors
    /// `Corrupt` if a chunk is neither local nor on the server, returned after all other chunks
    /// have been sent. `Unavailable` if uploads are paused or stopped. `NoSpace` if one of the
    /// entries would exceed a quota. Any error from the server.
    pub(super) fn upload_missing(&self, entries: &[QueuedEntry]) -> Result<()> {
        self.upload_until(entries, &mut || Ok(false)).map(drop)
    }

    /// Like [`ChunkUploader::upload_missing`], but calls `should_yield` about once a second.
    /// Returns false if that has ended the upload early.
    pub(super) fn upload_until(
        &self,
        entries: &[QueuedEntry],
        should_yield: YieldCheck<'_>,
    ) -> Result<bool> {
        // Each entry is committed separately, so only the largest matters for the quota check.
        let growth_bytes = entries
            .iter()
            .filter_map(QueuedEntry::growth_bytes)
            .max()
            .unwrap_or(0);

        let mut candidates: Vec<ChunkId> = Vec::new();
        let mut hosted_files: BTreeMap<KeepHosted, Vec<HostedFile>> = BTreeMap::new();
        let mut upload = Upload::new(&*self.origin, Some(should_yield));
        for manifest_root in entries.iter().flat_map(QueuedEntry::manifest_roots) {
            let content = self.hosted_content(manifest_root)?;
            let is_hosted = content.is_some();
            self.add_chunks(manifest_root, is_hosted, &mut candidates)?;
            if let Some(HostedContent {
                keep, hosts, hash, ..
            }) = content
            {
                let files = hosts.iter().map(|host| HostedFile {
                    node: host.node,
                    root: manifest_root.clone(),
                    hash,
                });
                hosted_files.entry(keep).or_default().extend(files);
            }
            if candidates.len() >= MAX_MISSING_QUERY_IDS {
                self.send_missing(&mut candidates, growth_bytes, &mut upload)?;
            }
        }
        self.send_missing(&mut candidates, growth_bytes, &mut upload)?;
        if upload.has_yielded {
            return Ok(false);
        }

        for (keep, files) in hosted_files {
            for batch in files.chunks(MAX_HOSTED_FILES) {
                self.origin.register_hosted(batch, keep)?;
            }
        }
        match upload.read_error {
            Some(error) => Err(error),
            None => Ok(true),
        }
    }

    /// Returns the hosting record if this device hosts the content, in which case the server does
    /// not need the chunks.
    fn hosted_content(&self, manifest_root: &ManifestRoot) -> Result<Option<HostedContent>> {
        HostedContent::read(self.drive.catalog(), manifest_root)
    }

    /// Supplies what the server was missing when it rejected an entry: either the chunks `ids`, or
    /// a renewed registration of device-hosted content that the server has forgotten.
    ///
    /// # Errors
    /// As for [`ChunkUploader::upload_missing`].
    pub(super) fn upload_for_rejected(&self, entry: &QueuedEntry, ids: &[ChunkId]) -> Result<()> {
        for manifest_root in entry.manifest_roots() {
            if self.hosted_content(manifest_root)?.is_some() {
                return self.upload_missing(std::slice::from_ref(entry));
            }
        }

        let mut upload = Upload::new(&*self.origin, None);
        self.send(ids, &mut upload)?;
        match upload.read_error {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// Collects the ids of a file's manifest pages and, unless `is_hosted` is set, of its chunks. A
    /// page that is missing locally was not created here, so the server already has that page and
    /// all chunks below it.
    fn add_chunks(
        &self,
        manifest_root: &ManifestRoot,
        is_hosted: bool,
        candidates: &mut Vec<ChunkId>,
    ) -> Result<()> {
        let mut lazy_manifest = LazyManifest::new(manifest_root)?;
        let whole_file = 0..manifest_root.size_bytes;
        // Each call expands one level of pages.
        for _ in 0..manifest_root.depth {
            lazy_manifest.expand_pages(&whole_file, |id| {
                let page = existing(self.drive.chunks().get(id))?;
                if page.is_some() {
                    candidates.push(*id);
                }
                Ok(page)
            })?;
        }
        if !is_hosted {
            candidates.extend(lazy_manifest.locate(0).filter_map(ManifestEntry::chunk));
        }
        Ok(())
    }

    /// Uploads the chunks in `ids` that the server is missing, and clears `ids`. `growth_bytes` is
    /// the amount by which the files grow, and is used to check the quota.
    fn send_missing(
        &self,
        ids: &mut Vec<ChunkId>,
        growth_bytes: u64,
        upload: &mut Upload<'_>,
    ) -> Result<()> {
        ids.sort_unstable();
        ids.dedup();
        for ids in ids.chunks(MAX_MISSING_QUERY_IDS) {
            if upload.has_yielded {
                break;
            }
            let missing = self.origin.missing(ids)?;
            // If the data fits in one request, a separate quota check is not worth the round trip.
            if !missing.is_empty() && growth_bytes > MAX_UPLOAD_BYTES as u64 {
                self.origin.check_quota(growth_bytes)?;
            }
            self.send(&missing, upload)?;
        }
        ids.clear();
        Ok(())
    }

    /// Uploads chunks in batches.
    fn send(&self, ids: &[ChunkId], upload: &mut Upload<'_>) -> Result<()> {
        let mut bodies: Vec<Bytes> = Vec::new();
        let mut bytes = 0;
        for id in ids {
            let body = match self.drive.chunks().get(id) {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    let description =
                        format!("chunk {id} is neither on this device nor on the server");
                    upload
                        .read_error
                        .get_or_insert_with(|| Error::corrupt(description));
                    continue;
                }
                Err(error) if error.kind() == ErrorKind::Corrupt => {
                    upload.read_error.get_or_insert(error);
                    continue;
                }
                body => body?,
            };

            if bytes > 0 && bytes + body.len() > upload.request_bytes {
                let started_at = self.drive.clock().monotonic();
                self.send_request(&bodies, bytes)?;
                upload.record_request(bytes, self.drive.clock().monotonic() - started_at)?;
                if upload.has_yielded {
                    return Ok(());
                }
                bodies.clear();
                bytes = 0;
            }
            bytes += body.len();
            bodies.push(body);
        }
        self.send_request(&bodies, bytes)
    }

    fn send_request(&self, bodies: &[Bytes], bytes: usize) -> Result<()> {
        if bodies.is_empty() {
            return Ok(());
        }
        self.check_stopped()?;
        self.check_pause()?;
        self.state.lock().attempted_bytes += bytes as u64;
        self.origin.upload(bodies)?;
        self.state.lock().sent_bytes += bytes as u64;
        Ok(())
    }
}
