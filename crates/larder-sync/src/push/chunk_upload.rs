//! Uploads the chunks that the server is missing. This happens before the entries that refer to
//! them are pushed, because the server rejects an entry with missing chunks.

use super::entry_facts::contents;
use super::uploads::Uploads;
use bytes::Bytes;
use larder_core::{
    ChunkId, Error, ErrorKind, KeepHosted, LazyManifest, ManifestRoot, NodeId, QueuedEntry, Result,
    chunker, existing,
};
use larder_device_proto::{
    Cancel, HostedFile, MAX_HOSTED_FILES, MAX_MISSING_QUERY_IDS, MAX_UPLOAD_BYTES, Origin,
};
use larder_drive::fetch::PausedPaths;
use larder_drive::{Drive, Fetcher};
use larder_policy::{Direction, Hold};
use larder_store::catalog::HostedContent;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

/// How long a request should take. Small changes wait for at most one request, and the line is idle
/// for a round trip after each.
const REQUEST_TIME: Duration = Duration::from_secs(1);
/// A request should also take this many round trips, which keeps the line nine tenths busy.
const MIN_ROUND_TRIPS_PER_REQUEST: u32 = 10;
/// The size of an upload's first request, which measures the line.
const FIRST_REQUEST_BYTES: usize = 1 << 20;
/// How often deletions may interrupt claimed entries before any entry is acknowledged. A database
/// that keeps deleting its segments would otherwise never be sent.
const MAX_RESTARTS: u32 = 8;

/// A chunk or manifest page that the server may lack.
#[derive(Clone, Copy)]
struct WantedChunk<'a> {
    id: ChunkId,
    entry: &'a QueuedEntry,
    file: NodeId,
    /// The bytes that the chunk adds to the file's progress.
    progress_bytes: u64,
}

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
    has_sent: bool,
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
            has_sent: false,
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
    pub(super) uploads: Arc<Uploads>,
    state: Mutex<UploaderState>,
}

#[derive(Default)]
struct UploaderState {
    stopped: bool,
    sent_bytes: u64,
    attempted_bytes: u64,
    /// The pauses that the current batch has taken into account.
    known_pauses: PausedPaths,
    /// True if the last upload has failed only because of a pause or a deletion.
    was_interrupted: bool,
    /// See [`MAX_RESTARTS`].
    restarts: u32,
}

impl ChunkUploader {
    pub(super) fn new(drive: Arc<Drive>, origin: Arc<dyn Origin>, uploads: Arc<Uploads>) -> Self {
        Self {
            drive,
            origin,
            uploads,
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
        match self.hold() {
            Some(hold) => Err(hold.error()),
            None => Ok(()),
        }
    }

    /// Returns why the device uploads nothing at the moment, if there is a reason.
    pub(super) fn hold(&self) -> Option<Hold> {
        let gate = self.drive.fetcher().map(Fetcher::gate).unwrap_or_default();
        gate.hold(Direction::Up, false)
    }

    /// Records the pauses under which a batch was selected. Any change interrupts its upload.
    pub(super) fn set_known_pauses(&self, paths: PausedPaths) {
        self.state.lock().known_pauses = paths;
    }

    /// Returns true once after an upload has failed only because of a pause or a deletion.
    pub(super) fn take_interruption(&self) -> bool {
        std::mem::take(&mut self.state.lock().was_interrupted)
    }

    /// Records that the server has applied an entry.
    pub(super) fn record_acknowledged(&self, entry: &QueuedEntry) {
        self.state.lock().restarts = 0;
        let mut progress = self.uploads.progress.lock();
        for (file, _) in contents(entry) {
            progress.files.remove(&file);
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

        let mut candidates = Vec::new();
        let mut hosted_files: BTreeMap<KeepHosted, Vec<HostedFile>> = BTreeMap::new();
        let mut upload = Upload::new(&*self.origin, Some(should_yield));
        let files = entries
            .iter()
            .flat_map(|entry| contents(entry).map(move |file| (entry, file)));
        for (entry, (file, manifest_root)) in files {
            let content = self.hosted_content(manifest_root)?;
            let is_hosted = content.is_some();
            let chunks = self.chunks_of(manifest_root, is_hosted)?;
            let wanted_bytes = chunks.iter().map(|(_, bytes)| bytes).sum();
            self.uploads
                .progress
                .lock()
                .begin(file, manifest_root, wanted_bytes);
            for (id, progress_bytes) in chunks {
                candidates.push(WantedChunk {
                    id,
                    entry,
                    file,
                    progress_bytes,
                });
            }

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

    /// Asks the server whether it lacks a chunk of the entry's files. A manifest that cannot be read
    /// counts as missing, because it cannot be uploaded.
    pub(super) fn is_any_chunk_missing(&self, entry: &QueuedEntry) -> Result<bool> {
        for manifest_root in entry.manifest_roots() {
            let Ok(chunks) = self.chunks_of(manifest_root, false) else {
                return Ok(true);
            };
            let ids: Vec<ChunkId> = chunks.into_iter().map(|(id, _)| id).collect();
            for batch in ids.chunks(MAX_MISSING_QUERY_IDS) {
                if !self.origin.missing(batch)?.is_empty() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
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
        let file = contents(entry)
            .next()
            .map_or(NodeId::ROOT, |(file, _)| file);
        let wanted = ids.iter().map(|&id| WantedChunk {
            id,
            entry,
            file,
            progress_bytes: 0,
        });
        self.send(&wanted.collect::<Vec<_>>(), &mut upload)?;
        match upload.read_error {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// Returns a file's manifest pages and, unless `is_hosted` is set, its chunks, each with the
    /// number of the file's bytes in it. A page that is missing locally was not created here, so
    /// the server already has that page and all chunks below it.
    fn chunks_of(
        &self,
        manifest_root: &ManifestRoot,
        is_hosted: bool,
    ) -> Result<Vec<(ChunkId, u64)>> {
        let mut chunks = Vec::new();
        let mut lazy_manifest = LazyManifest::new(manifest_root)?;
        let whole_file = 0..manifest_root.size_bytes;
        // Each call expands one level of pages.
        for _ in 0..manifest_root.depth {
            lazy_manifest.expand_pages(&whole_file, |id| {
                let page = existing(self.drive.chunks().get(id))?;
                if page.is_some() {
                    chunks.push((*id, 0));
                }
                Ok(page)
            })?;
        }
        if !is_hosted {
            let parts = lazy_manifest.locate(0);
            chunks.extend(
                parts.filter_map(|part| Some((part.chunk()?, part.located().extent.len_bytes))),
            );
        }
        Ok(chunks)
    }

    /// Uploads the `wanted` chunks that the server is missing, and clears them. `growth_bytes` is
    /// the amount by which the files grow, and is used to check the quota.
    fn send_missing(
        &self,
        wanted: &mut Vec<WantedChunk<'_>>,
        growth_bytes: u64,
        upload: &mut Upload<'_>,
    ) -> Result<()> {
        for chunks in wanted.chunks(MAX_MISSING_QUERY_IDS) {
            if upload.has_yielded {
                break;
            }
            let mut ids: Vec<ChunkId> = chunks.iter().map(|chunk| chunk.id).collect();
            ids.sort_unstable();
            ids.dedup();
            let mut missing_ids: HashSet<ChunkId> =
                self.origin.missing(&ids)?.into_iter().collect();
            self.uploads.mirror.store.set_uploading(true);

            // Keep the order of the files, so that they finish one after the other.
            let mut missing = Vec::new();
            for chunk in chunks {
                let is_first_use = missing_ids.remove(&chunk.id);
                if is_first_use {
                    missing.push(*chunk);
                } else {
                    self.uploads
                        .progress
                        .lock()
                        .confirm(chunk.file, chunk.progress_bytes);
                }
            }

            // If the data fits in one request, a separate quota check is not worth the round trip.
            if !missing.is_empty() && growth_bytes > MAX_UPLOAD_BYTES as u64 {
                self.origin.check_quota(growth_bytes)?;
            }
            self.send(&missing, upload)?;
        }
        wanted.clear();
        Ok(())
    }

    /// Uploads chunks in batches.
    fn send(&self, wanted: &[WantedChunk<'_>], upload: &mut Upload<'_>) -> Result<()> {
        let mut chunks = Vec::new();
        let mut bodies: Vec<Bytes> = Vec::new();
        let mut bytes = 0;
        for chunk in wanted {
            let id = &chunk.id;
            let body = match self.drive.contents().chunks_of(chunk.file)?.get(id) {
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
                let elapsed = self.send_request(&chunks, &bodies, upload)?;
                upload.record_request(bytes, elapsed)?;
                if upload.has_yielded {
                    // An upload that yields after each request would never notice a deletion.
                    return self.check_interruption(&chunks, upload);
                }
                chunks.clear();
                bodies.clear();
                bytes = 0;
            }
            bytes += body.len();
            chunks.push(*chunk);
            bodies.push(body);
        }
        if !bodies.is_empty() {
            self.send_request(&chunks, &bodies, upload)?;
        }
        Ok(())
    }

    /// Sends the `bodies` of `chunks`, and returns how long that took.
    fn send_request(
        &self,
        chunks: &[WantedChunk<'_>],
        bodies: &[Bytes],
        upload: &mut Upload<'_>,
    ) -> Result<Duration> {
        let request = Cancel::new();
        *self.uploads.request.lock() = request.clone();
        self.check_stopped()?;
        self.check_pause()?;
        self.check_interruption(chunks, upload)?;

        let bytes: usize = bodies.iter().map(Bytes::len).sum();
        self.uploads.progress.lock().active = chunks.iter().map(|chunk| chunk.file).collect();
        self.state.lock().attempted_bytes += bytes as u64;
        let started_at = self.drive.clock().monotonic();
        match self.origin.upload_cancelable(bodies, &request) {
            Err(_) if request.is_cancelled() => return self.interrupt(),
            sent => sent?,
        }
        let elapsed = self.drive.clock().monotonic() - started_at;
        self.state.lock().sent_bytes += bytes as u64;
        upload.has_sent = true;

        let mut progress = self.uploads.progress.lock();
        progress.record_request(bytes, elapsed);
        for chunk in chunks {
            progress.confirm(chunk.file, chunk.progress_bytes);
        }
        Ok(elapsed)
    }

    fn check_interruption(&self, chunks: &[WantedChunk<'_>], upload: &Upload<'_>) -> Result<()> {
        if self.should_interrupt(chunks, upload)? {
            return self.interrupt();
        }
        Ok(())
    }

    /// Fails the upload in a way that makes the uploader select a new batch at once.
    fn interrupt<T>(&self) -> Result<T> {
        self.state.lock().was_interrupted = true;
        Err(Error::unavailable(
            "a file was paused or deleted during its upload",
        ))
    }

    /// Returns true if the batch has to be selected again before `chunks` may be sent.
    fn should_interrupt(&self, chunks: &[WantedChunk<'_>], upload: &Upload<'_>) -> Result<bool> {
        let mirror = &self.uploads.mirror;
        let paused = PausedPaths::load(mirror.local())?;
        if paused != self.state.lock().known_pauses {
            return Ok(true);
        }

        for same_file in chunks.chunk_by(|a, b| a.file == b.file) {
            let WantedChunk { entry, file, .. } = same_file[0];
            // The file may have been moved into a paused folder.
            if entry.has_content() && paused.covers(mirror.local(), file)? {
                return Ok(true);
            }

            // The first request is always sent, so that temporary files cannot starve the others.
            if upload.has_sent && mirror.store.is_abandoned(entry)? {
                let is_claimed = mirror.claimed(entry.number)?.is_some();
                if !is_claimed {
                    return Ok(true);
                }

                let mut state = self.state.lock();
                if state.restarts < MAX_RESTARTS {
                    state.restarts += 1;
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
