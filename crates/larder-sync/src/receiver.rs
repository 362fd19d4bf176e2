//! Receives file content from a server, for folder sync and for `larder copy`.
//!
//! Each chunk comes from the cheapest source that has it: the partial file of an interrupted run, a
//! batch that was fetched for many small files, the old local version, and finally the server. The
//! caller decides where a file is staged, and moves it into place.

use crate::chunks::hash_mismatch_error;
use crate::download::{Download, REQUEST_TIME};
use crate::local_transfers::LocalTransfer;
use bytes::Bytes;
use larder_core::{ChunkId, Error, Extent, ManifestRoot, NodeId, Result, chunker};
use larder_device_proto::{Cancel, FileChunk, MAX_CHUNK_BYTES, MAX_FETCH_CHUNKS, Origin};
use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Instant;

/// The decisions that [`Receiver::receive`] leaves to its caller. An error from any method aborts
/// the download.
pub trait ReceiveControl: Sync {
    /// Called once before the first request. Returns an old version of the file to take chunks
    /// from.
    fn prepare(&self) -> Result<Option<File>>;

    /// Called before each request, and may block. If the returned handle cancels the request, its
    /// chunks are requested again.
    fn admit(&self) -> Result<Cancel>;

    /// Called after a failed attempt, and returns when it is time for the next one. By default,
    /// there is no second attempt.
    fn back_off(&self, error: Error, _has_progressed: bool) -> Result<()> {
        Err(error)
    }
}

/// Receives a group of files. The chunks of small files are held in memory, so the caller bounds
/// their total size.
pub struct Receiver<'a> {
    origin: &'a dyn Origin,
    connections: usize,
    /// The verified chunks of small files.
    batch: HashMap<ChunkId, Bytes>,
    /// The lengths of the chunks in `batch` that came from the server, until a file claims them.
    fetched: HashMap<ChunkId, u64>,
}

impl<'a> Receiver<'a> {
    /// Creates a receiver that uses up to `connections` connections for each file.
    pub fn new(origin: &'a dyn Origin, connections: usize) -> Self {
        Self {
            origin,
            connections,
            batch: HashMap::new(),
            fetched: HashMap::new(),
        }
    }

    /// Adds to the batch the chunks of a small file that `old` already has at the right offsets.
    pub fn reuse_unchanged(&mut self, root: &ManifestRoot, old: &File) {
        let mut offset = 0_u64;
        for extent in &root.extents {
            if !extent.id.is_hole() && extent.len_bytes <= MAX_CHUNK_BYTES as u64 {
                let mut body = vec![0; extent.len_bytes as usize];
                let read = old.read_exact_at(&mut body, offset);
                if read.is_ok() && ChunkId::from_body(&body) == extent.id {
                    self.batch.insert(extent.id, body.into());
                }
            }
            offset = offset.saturating_add(extent.len_bytes);
        }
    }

    /// Fetches the chunks of many small files into the batch, in a few requests. Reports each
    /// file's progress, and leaves a file out as soon as it is paused or canceled.
    ///
    /// Chunks that are corrupt, absent from the server or listed in manifest pages are left out.
    /// [`Receiver::receive`] requests those per file, so that an error affects only that file.
    ///
    /// # Errors
    /// `Corrupt` for a chunk of the wrong length, or any error from the server. The chunks that
    /// arrived before the error are kept.
    pub fn fetch_listed_batch(
        &mut self,
        files: &[(NodeId, &ManifestRoot, &LocalTransfer)],
    ) -> Result<()> {
        let mut transfers = HashMap::new();
        for &(node, _, transfer) in files {
            transfer.set_done(0);
            transfers.insert(node, transfer);
        }

        loop {
            let mut request = None;
            let mut admitted = Vec::new();
            for &(node, root, transfer) in files {
                if let Ok(cancel) = transfer.admit_with(request.as_ref()) {
                    request = Some(cancel);
                    admitted.push((node, root));
                }
            }
            let Some(request) = request else {
                return Ok(());
            };

            let report = |node, bytes| transfers[&node].record_transferred(bytes);
            let fetched = self.request_batch(admitted.into_iter(), &request, &report);
            for transfer in transfers.values() {
                transfer.set_queued();
            }
            if !request.is_cancelled() {
                return fetched;
            }
        }
    }

    fn request_batch<'f>(
        &mut self,
        files: impl Iterator<Item = (NodeId, &'f ManifestRoot)>,
        cancel: &Cancel,
        report: &(dyn Fn(NodeId, u64) + Sync),
    ) -> Result<()> {
        let mut lengths = HashMap::new();
        let mut wanted = Vec::new();
        for (node, root) in files.filter(|(_, root)| root.depth == 0) {
            for &Extent { id, len_bytes } in self.missing_from_batch(root) {
                let is_first_occurrence = lengths.insert(id, len_bytes).is_none();
                if is_first_occurrence {
                    wanted.push(FileChunk::whole(node, id));
                }
            }
        }

        let origin = self.origin;
        let mut remaining = &wanted[..];
        let mut budget_bytes = chunker::AVG_BYTES as u64;
        while !remaining.is_empty() {
            let mut count = 0;
            let mut bytes = 0_u64;
            while count < remaining.len().min(MAX_FETCH_CHUNKS) && bytes <= budget_bytes {
                bytes = bytes.saturating_add(lengths[&remaining[count].id]);
                count += 1;
            }
            let request = &remaining[..count];
            remaining = &remaining[count..];

            let started_at = Instant::now();
            origin.file_chunks(request, cancel, &mut |index, body| {
                let Some(body) = body else { return Ok(()) };
                let id = request[index].id;

                // A device that publishes a file could declare short chunks and send long ones to
                // exhaust our memory.
                let len_bytes = body.len() as u64;
                if lengths.get(&id) != Some(&len_bytes) {
                    return Err(hash_mismatch_error());
                }

                if ChunkId::from_body(&body) == id {
                    self.batch.insert(id, body);
                    self.fetched.insert(id, len_bytes);
                    report(request[index].node, len_bytes);
                }
                Ok(())
            })?;
            let scale = REQUEST_TIME.div_duration_f64(started_at.elapsed());
            budget_bytes = ((bytes as f64 * scale) as u64).max(chunker::AVG_BYTES as u64);
        }
        Ok(())
    }

    /// Returns true if the batch has all of a file's content.
    pub fn is_batched(&self, root: &ManifestRoot) -> bool {
        root.depth == 0 && self.missing_from_batch(root).next().is_none()
    }

    fn missing_from_batch<'r>(&self, root: &'r ManifestRoot) -> impl Iterator<Item = &'r Extent> {
        root.extents
            .iter()
            .filter(|extent| !extent.id.is_hole() && !self.batch.contains_key(&extent.id))
    }

    /// Returns the number of bytes that were fetched into the batch and that no file has claimed.
    pub fn fetched_bytes(&self) -> u64 {
        self.fetched.values().sum()
    }

    /// Returns the number of bytes that were fetched into the batch for a file. A chunk that
    /// several files share counts only for the first.
    pub fn claim_fetched_bytes(&mut self, root: &ManifestRoot) -> u64 {
        let mut bytes = 0;
        for extent in &root.extents {
            if let Some(len_bytes) = self.fetched.remove(&extent.id) {
                bytes += len_bytes;
            }
        }
        bytes
    }

    /// Like [`Receiver::receive`], but uses only the batch, and makes no requests.
    pub fn receive_batched(&self, download: &Download<'_>, file: &File) -> Result<()> {
        download.find_missing(file)?;
        download.write_chunks(&self.batch, file)
    }

    /// Completes `file`, which may have some of the content from an interrupted run.
    ///
    /// Chunks that fail verification are left out, so check the download before using the file.
    ///
    /// # Errors
    /// `Conflict` if the server no longer has this version, or any error from `control`, the server
    /// or local I/O.
    pub fn receive(
        &self,
        download: &Download<'_>,
        file: &File,
        control: &dyn ReceiveControl,
    ) -> Result<()> {
        self.receive_batched(download, file)?;
        if download.check_complete().is_ok() {
            // Return early so that a small file starts no threads.
            return Ok(());
        }

        if let Some(old) = control.prepare()? {
            // Any chunk that cannot be read is downloaded instead.
            let _ = download.reuse_chunks_from(&old, file);
        }

        loop {
            let before = download.received_bytes();
            match download.fetch(file, self.connections, &|| control.admit()) {
                Ok(()) => return Ok(()),
                Err(error) => control.back_off(error, download.received_bytes() > before)?,
            }
        }
    }
}
