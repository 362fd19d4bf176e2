//! Downloads content from a server into ordinary files, without a mirror.
//!
//! Progress is not recorded, because hashing reveals which chunks a file already has. An
//! interrupted download therefore resumes by hashing the partial file. The same hashing verifies
//! the whole file at the end.

use crate::chunks::{disk_error, fetch_manifest, hash_mismatch_error, version_gone_error};
use crate::local_transfers::LocalTransfer;
use crate::parallel::parallel_for_each;
use crate::parallel_chunker::{KnownChunks, ZERO_CHUNK};
use bytes::Bytes;
use larder_core::{ChunkId, Error, Extent, Manifest, ManifestRoot, NodeId, Result, chunker};
use larder_device_proto::{Cancel, MAX_CHUNK_BYTES, Origin};
use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate};
use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The maximum number of chunks per request, about 8 MiB.
const MAX_REQUEST_CHUNKS: usize = 32;
/// How long a request should take. The kernel receives megabytes even if nobody reads them, so a
/// larger request would fill the line in spite of a limit, or of a read that has priority.
pub(crate) const REQUEST_TIME: Duration = Duration::from_secs(1);

/// The state of one file that a [`Receiver`](crate::Receiver) downloads.
pub struct Download<'a> {
    origin: &'a dyn Origin,
    node: NodeId,
    manifest: Arc<Manifest>,
    missing: Mutex<VecDeque<MissingChunk>>,
    /// The number of chunks for the next request.
    request_chunks: AtomicUsize,
    done_bytes: AtomicU64,
    received_bytes: AtomicU64,
    transfer: Option<&'a LocalTransfer>,
    check_space: Option<SpaceCheck<'a>>,
}

/// Checks that the disk has room for a number of bytes.
type SpaceCheck<'a> = &'a (dyn Fn(u64) -> Result<()> + Sync);

/// A chunk that the local file lacks.
struct MissingChunk {
    id: ChunkId,
    length: usize,
    /// The offsets in the file at which the chunk belongs.
    offsets: Vec<u64>,
}

impl<'a> Download<'a> {
    /// Fetches the file's manifest.
    ///
    /// # Errors
    /// `Corrupt` if the manifest is invalid, `Unsupported` if the file has more than 8 million
    /// chunks, or any error from the server.
    pub fn new(origin: &'a dyn Origin, node: NodeId, root: &ManifestRoot) -> Result<Self> {
        let manifest = fetch_manifest(origin, node, root)?
            .manifest()
            .ok_or_else(invalid_manifest_error)?;
        Ok(Self {
            origin,
            node,
            manifest,
            missing: Mutex::default(),
            request_chunks: AtomicUsize::new(1),
            done_bytes: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            transfer: None,
            check_space: None,
        })
    }

    /// Also reports the progress to `transfer`.
    pub fn reporting_to(mut self, transfer: &'a LocalTransfer) -> Self {
        self.transfer = Some(transfer);
        self
    }

    /// Calls `check_space` before each write, because other downloads fill the same disk.
    pub(crate) fn checking_space(mut self, check_space: SpaceCheck<'a>) -> Self {
        self.check_space = Some(check_space);
        self
    }

    /// Updates the list of transfers, after another `received_bytes` have crossed the network.
    fn report(&self, received_bytes: u64) {
        if let Some(transfer) = self.transfer {
            transfer.record_progress(self.done_bytes(), received_bytes);
        }
    }

    /// Returns the size of the file.
    pub fn size_bytes(&self) -> u64 {
        self.manifest.size_bytes()
    }

    /// Returns the number of bytes of the local file that already have the right content.
    pub fn done_bytes(&self) -> u64 {
        self.done_bytes.load(Ordering::Relaxed)
    }

    /// Returns the number of bytes received from the server.
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    /// Hashes all of `file`, and returns true if it has the right content.
    pub fn verify(&self, file: &File) -> Result<bool> {
        self.find_missing(file)?;
        Ok(self.missing.lock().is_empty())
    }

    /// Prepares `file`, and stores the chunks that it lacks in `self.missing`.
    ///
    /// This sets the file's size, punches holes where the content has holes or long runs of zeros,
    /// and hashes the remaining ranges.
    ///
    /// # Errors
    /// `Corrupt` if a chunk is too long, or any local I/O error.
    pub(crate) fn find_missing(&self, file: &File) -> Result<()> {
        let existing_bytes = file.metadata().map_err(local_file_error)?.len();
        self.clear_holes(file, existing_bytes)?;
        file.set_len(self.size_bytes()).map_err(local_file_error)?;

        let mut missing: Vec<MissingChunk> = Vec::new();
        let mut index_by_id: HashMap<ChunkId, usize> = HashMap::new();
        let mut missing_bytes = 0;
        // Allocated lazily, so that an empty file needs no buffer.
        let mut body = Vec::new();
        for located in self.manifest.locate(0) {
            if is_zeros(&located.extent) {
                continue;
            }
            if located.extent.len_bytes > MAX_CHUNK_BYTES as u64 {
                return Err(Error::corrupt("the file has a chunk that is too long"));
            }

            let id = located.extent.id;
            let length = located.extent.len_bytes as usize;
            if located.start < existing_bytes {
                body.resize(length, 0);
                file.read_exact_at(&mut body, located.start)
                    .map_err(local_file_error)?;
                if ChunkId::from_body(&body) == id {
                    continue;
                }
            }

            missing_bytes += located.extent.len_bytes;
            let index = *index_by_id.entry(id).or_insert(missing.len());
            let is_first_occurrence = index == missing.len();
            if is_first_occurrence {
                missing.push(MissingChunk {
                    id,
                    length,
                    offsets: Vec::new(),
                });
            }
            missing[index].offsets.push(located.start);
        }

        self.done_bytes
            .store(self.size_bytes() - missing_bytes, Ordering::Relaxed);
        *self.missing.lock() = missing.into();
        self.report(0);
        Ok(())
    }

    /// Zeroes the old data of `file` wherever the content has holes or long runs of zeros.
    fn clear_holes(&self, file: &File, existing_bytes: u64) -> Result<()> {
        for located in self.manifest.locate(0) {
            let range = located.start..existing_bytes.min(located.start + located.extent.len_bytes);
            if !is_zeros(&located.extent) || range.is_empty() {
                continue;
            }

            let modes = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            if fallocate(file, modes, range.start, range.end - range.start).is_err() {
                // Not all file systems support holes.
                write_zeros(file, range).map_err(local_file_error)?;
            }
        }
        Ok(())
    }

    /// Copies missing chunks from `old`, an earlier version of the file, into `file`. The two
    /// versions usually share most chunks.
    pub(crate) fn reuse_chunks_from(&self, old: &File, file: &File) -> Result<()> {
        let old_bytes = old.metadata().map_err(local_file_error)?.len();
        let missing = std::mem::take(&mut *self.missing.lock());
        let mut missing: Vec<Option<MissingChunk>> = missing.into_iter().map(Some).collect();
        let index_by_id: HashMap<ChunkId, usize> = missing
            .iter()
            .flatten()
            .enumerate()
            .map(|(index, wanted)| (wanted.id, index))
            .collect();

        let known_chunks = KnownChunks::new(self.manifest.clone().into());
        let outcome = known_chunks.chunk_file(old, old_bytes, local_file_error, |id, body| {
            let Some(index) = index_by_id.get(&id) else {
                return Ok(());
            };
            if let Some(wanted) = &missing[*index] {
                self.write(wanted, body, file)?;
                missing[*index] = None;
            }
            Ok(())
        });

        // Put the remaining chunks back even after an error, because they can still be downloaded.
        *self.missing.lock() = missing.into_iter().flatten().collect();
        self.report(0);
        outcome
    }

    /// Writes the missing chunks that are among `bodies`, which the caller has verified.
    pub(crate) fn write_chunks(&self, bodies: &HashMap<ChunkId, Bytes>, file: &File) -> Result<()> {
        let mut missing = self.missing.lock();
        for wanted in missing.iter() {
            if let Some(body) = bodies.get(&wanted.id) {
                self.write(wanted, body, file)?;
            }
        }
        missing.retain(|wanted| !bodies.contains_key(&wanted.id));
        self.report(0);
        Ok(())
    }

    /// Checks that all chunks were written. This is sufficient verification if no other process can
    /// write to the file.
    ///
    /// # Errors
    /// `Corrupt` if a chunk did not match its hash.
    pub(crate) fn check_complete(&self) -> Result<()> {
        if self.done_bytes() == self.size_bytes() {
            Ok(())
        } else {
            Err(hash_mismatch_error())
        }
    }

    /// Downloads the missing chunks over up to `connections` connections. After an error, call this
    /// again to resume.
    ///
    /// `admit` is called before each request. It may block, and an error from it aborts the
    /// download. The handle that it returns can cancel the request, in which case those chunks are
    /// requested again.
    ///
    /// A chunk that fails verification is skipped, and [`Download::find_missing`] detects it later.
    ///
    /// # Errors
    /// `Conflict` if the server no longer has this version, or any server or local I/O error.
    pub(crate) fn fetch(
        &self,
        file: &File,
        connections: usize,
        admit: &(dyn Fn() -> Result<Cancel> + Sync),
    ) -> Result<()> {
        let batches = std::iter::from_fn(|| self.next_batch());
        let fetched = parallel_for_each("larder-download", connections, batches, |batch| {
            let cancel = match admit() {
                Ok(cancel) => cancel,
                Err(error) => {
                    self.missing.lock().extend(batch);
                    return Err(error);
                }
            };

            let requested = batch.len();
            let started_at = Instant::now();
            let (remaining, outcome) = self.fetch_batch(batch, file, &cancel);
            let chunks = request_chunks(requested - remaining.len(), started_at.elapsed());
            self.request_chunks.store(chunks, Ordering::Relaxed);

            if outcome.is_err() {
                self.missing.lock().extend(remaining);
            }
            if cancel.is_cancelled() {
                Ok(())
            } else {
                outcome
            }
        });

        if let Some(transfer) = self.transfer {
            transfer.set_queued();
        }
        fetched
    }

    /// Returns the file's id and the last batch of missing chunks. A failed request puts its chunks
    /// at the end of the queue, so this batch includes every chunk that the request did not get.
    pub fn interrupted_chunks(&self) -> (NodeId, Vec<ChunkId>) {
        let missing = self.missing.lock();
        let start = missing.len().saturating_sub(MAX_REQUEST_CHUNKS);
        (
            self.node,
            missing.range(start..).map(|wanted| wanted.id).collect(),
        )
    }

    fn next_batch(&self) -> Option<Vec<MissingChunk>> {
        let mut missing = self.missing.lock();
        let count = missing
            .len()
            .min(self.request_chunks.load(Ordering::Relaxed));
        if count == 0 {
            return None;
        }
        Some(missing.drain(..count).collect())
    }

    /// Downloads a batch of chunks, and returns the chunks that did not arrive.
    fn fetch_batch(
        &self,
        batch: Vec<MissingChunk>,
        file: &File,
        cancel: &Cancel,
    ) -> (Vec<MissingChunk>, Result<()>) {
        let ids: Vec<ChunkId> = batch.iter().map(|wanted| wanted.id).collect();
        let mut remaining: Vec<Option<MissingChunk>> = batch.into_iter().map(Some).collect();

        let outcome = self
            .origin
            .chunks(self.node, &ids, cancel, &mut |index, body| {
                let body = body.ok_or_else(version_gone_error)?;
                self.received_bytes
                    .fetch_add(body.len() as u64, Ordering::Relaxed);
                match remaining[index].take() {
                    Some(wanted) if ChunkId::from_body(&body) == wanted.id => {
                        self.write(&wanted, &body, file)?;
                        self.report(body.len() as u64);
                        Ok(())
                    }
                    _ => Ok(()),
                }
            });
        (remaining.into_iter().flatten().collect(), outcome)
    }

    /// Writes a verified chunk where it belongs.
    fn write(&self, wanted: &MissingChunk, body: &[u8], file: &File) -> Result<()> {
        if body.len() != wanted.length {
            return Err(invalid_manifest_error());
        }

        let written_bytes = body.len() as u64 * wanted.offsets.len() as u64;
        if let Some(check_space) = self.check_space {
            check_space(written_bytes)?;
        }
        for offset in &wanted.offsets {
            file.write_all_at(body, *offset).map_err(local_file_error)?;
        }

        // Count the bytes only after the last write. A retry writes all offsets again, and would
        // otherwise count some of them twice.
        self.done_bytes.fetch_add(written_bytes, Ordering::Relaxed);
        Ok(())
    }
}

/// Returns how many chunks to request after `received` chunks have taken `elapsed`.
fn request_chunks(received: usize, elapsed: Duration) -> usize {
    let fitting = received as f64 * REQUEST_TIME.div_duration_f64(elapsed);
    (fitting.round() as usize).clamp(1, MAX_REQUEST_CHUNKS)
}

/// Returns true for a hole, or zeros that can become one. Many programs and servers store holes as
/// zeros.
fn is_zeros(extent: &Extent) -> bool {
    extent.id.is_hole()
        || (extent.len_bytes == chunker::MAX_BYTES as u64 && extent.id == *ZERO_CHUNK)
}

/// Zeroes a range of a file. Only blocks with nonzero data are overwritten, so holes are preserved.
fn write_zeros(file: &File, range: Range<u64>) -> std::io::Result<()> {
    let mut body = vec![0; chunker::MAX_BYTES];
    for start in range.clone().step_by(chunker::MAX_BYTES) {
        let length = (range.end - start).min(chunker::MAX_BYTES as u64) as usize;
        let body = &mut body[..length];
        file.read_exact_at(body, start)?;
        if body.iter().any(|byte| *byte != 0) {
            body.fill(0);
            file.write_all_at(body, start)?;
        }
    }
    Ok(())
}

fn invalid_manifest_error() -> Error {
    Error::corrupt("the server sent an invalid list of chunks")
}

fn local_file_error(error: std::io::Error) -> Error {
    disk_error("the local file", error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunk_that_reached_only_some_of_its_offsets_is_not_done() {
        let server = larder_testkit::Server::new();
        let download = Download::new(&*server, NodeId(7), &ManifestRoot::default())
            .expect("the manifest is valid");
        let file = tempfile::tempfile().expect("the temporary file is created");
        let wanted = MissingChunk {
            id: ChunkId::from_body(b"twice"),
            length: 5,
            offsets: vec![0, u64::MAX],
        };

        download
            .write(&wanted, b"twice", &file)
            .expect_err("the second offset is invalid");
        assert_eq!(download.done_bytes(), 0);
    }

    #[test]
    fn a_request_asks_for_a_second_of_data() {
        let after = |chunks, ms| request_chunks(chunks, Duration::from_millis(ms));
        assert_eq!(
            [
                after(1, 2),
                after(1, 600),
                after(32, 8000),
                after(1, 9000),
                after(0, 0)
            ],
            [32, 2, 4, 1, 1]
        );
    }

    #[test]
    fn writes_zeros_if_holes_are_unsupported() {
        let file = tempfile::tempfile().expect("the temporary file is created");
        let mut content = vec![7; 3 * chunker::MAX_BYTES];
        file.write_all_at(&content, 0).expect("the data is written");
        let range = 5..2 * chunker::MAX_BYTES + 9;
        write_zeros(&file, range.start as u64..range.end as u64).expect("the zeros are written");
        content[range].fill(0);
        let mut found = vec![1; content.len()];
        file.read_exact_at(&mut found, 0).expect("the data is read");
        assert!(found == content);
    }
}
