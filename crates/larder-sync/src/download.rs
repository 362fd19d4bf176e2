//! Completes ordinary files with content from a server, without a mirror.
//!
//! The progress is not recorded: hashes show which chunks a file has already. So an interrupted download
//! continues with the same file, and the same check at the end verifies all of it.

use crate::chunks::{disk_error, fetch_manifest, replaced, wrong_bytes};
use crate::cutter::KnownChunks;
use crate::parallel::on_threads;
use bytes::Bytes;
use larder_core::{ChunkId, Error, ErrorKind, Extent, Head, Manifest, NodeId, Result, chunker};
use larder_protocol::{CHUNK_MAX_BYTES, Cancel, Origin};
use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate};
use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

/// Chunks in one request: about 8 MiB.
const BATCH: usize = 32;
/// The chunk that a long run of zeros consists of.
static ZEROS: LazyLock<ChunkId> = LazyLock::new(|| ChunkId::from_body(&vec![0; chunker::MAX_BYTES]));

/// The content of a file at a server, on its way into a local file.
pub struct Download<'a> {
    origin: &'a dyn Origin,
    node: NodeId,
    manifest: Arc<Manifest>,
    missing: Mutex<VecDeque<MissingChunk>>,
    done_bytes: AtomicU64,
    received_bytes: AtomicU64,
}

/// A chunk that the local file lacks.
struct MissingChunk {
    id: ChunkId,
    length: usize,
    /// The offsets in the file at which the chunk belongs.
    offsets: Vec<u64>,
}

impl<'a> Download<'a> {
    /// Reads the list of chunks of a file.
    ///
    /// # Errors
    /// `Corrupt` for an invalid list; `Unsupported` for a file with more than 8 million chunks; errors from
    /// the server.
    pub fn new(origin: &'a dyn Origin, node: NodeId, head: &Head) -> Result<Self> {
        let manifest = fetch_manifest(origin, node, head)?.manifest().ok_or_else(wrong_list)?;
        let missing = Mutex::default();
        let [done_bytes, received_bytes] = [0, 0].map(AtomicU64::new);
        Ok(Self { origin, node, manifest, missing, done_bytes, received_bytes })
    }

    /// Returns the size of the file.
    pub fn size_bytes(&self) -> u64 {
        self.manifest.size_bytes()
    }

    /// Returns how much of the content the local file has.
    pub fn done_bytes(&self) -> u64 {
        self.done_bytes.load(Ordering::Relaxed)
    }

    /// Returns how much has come from the server.
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    /// Gives `file` the right size, and holes where the content has them or long runs of zeros. Reads the
    /// rest, and finds the missing chunks by their hashes. Returns true if the file has all of the content.
    ///
    /// # Errors
    /// `Corrupt` for chunks that are too long; errors of the disk.
    pub fn survey(&self, file: &File) -> Result<bool> {
        let had_bytes = file.metadata().map_err(failed)?.len();
        for located in self.manifest.locate(0).filter(|located| is_zeros(&located.extent)) {
            let part = located.start..had_bytes.min(located.start + located.extent.len_bytes);
            let modes = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            // Bytes of another version must become zeros there, also on file systems without holes.
            if !part.is_empty() && fallocate(file, modes, part.start, part.end - part.start).is_err() {
                write_zeros(file, part).map_err(failed)?;
            }
        }
        file.set_len(self.size_bytes()).map_err(failed)?;
        let mut missing: Vec<MissingChunk> = Vec::new();
        let mut known: HashMap<ChunkId, usize> = HashMap::new();
        let mut missing_bytes = 0;
        // An empty file needs no memory for what it has.
        let mut body = Vec::new();
        for located in self.manifest.locate(0).filter(|located| !is_zeros(&located.extent)) {
            let id = located.extent.id;
            let length = usize::try_from(located.extent.len_bytes).ok();
            let length = length.filter(|length| *length <= CHUNK_MAX_BYTES);
            let length = length.ok_or_else(|| Error::corrupt("the file has a too long chunk"))?;
            if located.start < had_bytes {
                body.resize(length, 0);
                file.read_exact_at(&mut body, located.start).map_err(failed)?;
                if ChunkId::from_body(&body) == id {
                    continue;
                }
            }
            missing_bytes += located.extent.len_bytes;
            let at = *known.entry(id).or_insert(missing.len());
            if at == missing.len() {
                missing.push(MissingChunk { id, length, offsets: Vec::new() });
            }
            missing[at].offsets.push(located.start);
        }
        self.done_bytes.store(self.size_bytes() - missing_bytes, Ordering::Relaxed);
        let is_whole = missing.is_empty();
        *self.missing.lock() = missing.into();
        Ok(is_whole)
    }

    /// Copies missing chunks from `old`, an earlier copy of the file. Both usually share most chunks.
    pub fn take_from(&self, old: &File, file: &File) -> Result<()> {
        let old_bytes = old.metadata().map_err(failed)?.len();
        let missing = std::mem::take(&mut *self.missing.lock());
        let mut missing: Vec<Option<MissingChunk>> = missing.into_iter().map(Some).collect();
        let places: HashMap<ChunkId, usize> =
            missing.iter().flatten().enumerate().map(|(at, wanted)| (wanted.id, at)).collect();
        let known = KnownChunks::new(self.manifest.clone().into());
        let outcome = known.cut_file(old, old_bytes, failed, |id, body| {
            let Some(at) = places.get(&id) else { return Ok(()) };
            if let Some(wanted) = &missing[*at] {
                self.write(wanted, body, file)?;
                missing[*at] = None;
            }
            Ok(())
        });
        // Also after an error: the rest can still be received.
        *self.missing.lock() = missing.into_iter().flatten().collect();
        match outcome {
            // A program still writes the copy. What is missing is received.
            Err(error) if error.kind() == ErrorKind::Conflict => Ok(()),
            outcome => outcome,
        }
    }

    /// Writes the missing chunks that are among `bodies`.
    pub(crate) fn take_chunks(&self, bodies: &HashMap<ChunkId, Bytes>, file: &File) -> Result<()> {
        let mut outcome = Ok(());
        self.missing.lock().retain(|wanted| match bodies.get(&wanted.id) {
            Some(body) if outcome.is_ok() => {
                outcome = self.write(wanted, body, file);
                outcome.is_err()
            }
            _ => true,
        });
        outcome
    }

    /// Checks that all chunks were written. That is enough for a file that no other program can write.
    ///
    /// # Errors
    /// `Corrupt` if the bytes of one did not match its hash.
    pub(crate) fn check(&self) -> Result<()> {
        if self.done_bytes() == self.size_bytes() { Ok(()) } else { Err(wrong_bytes()) }
    }

    /// Receives the missing chunks over up to `connections` connections. `admit` is called before each
    /// request; it may wait, and its error ends the download. What it returns can stop the request, whose
    /// chunks are then requested again. After an error, another call goes on.
    ///
    /// A chunk whose bytes do not match its hash is left out. [`Download::survey`] finds it later.
    ///
    /// # Errors
    /// `Conflict` if the server no longer has this version; errors from the server, and of the disk.
    pub fn fetch(
        &self,
        file: &File,
        connections: usize,
        admit: &(dyn Fn() -> Result<Cancel> + Sync),
    ) -> Result<()> {
        on_threads("larder-download", connections, std::iter::from_fn(|| self.next_batch()), |batch| {
            let (left, outcome, is_stopped) = match admit() {
                Ok(stop) => {
                    let (left, outcome) = self.fetch_batch(batch, file, &stop);
                    (left, outcome, stop.is_cancelled())
                }
                Err(error) => (batch, Err(error), false),
            };
            if outcome.is_err() {
                self.missing.lock().extend(left);
            }
            if is_stopped { Ok(()) } else { outcome }
        })
    }

    fn next_batch(&self) -> Option<Vec<MissingChunk>> {
        let mut missing = self.missing.lock();
        let count = missing.len().min(BATCH);
        (count > 0).then(|| missing.drain(..count).collect())
    }

    /// Receives some chunks. Returns those that did not arrive.
    fn fetch_batch(
        &self,
        batch: Vec<MissingChunk>,
        file: &File,
        stop: &Cancel,
    ) -> (Vec<MissingChunk>, Result<()>) {
        let ids: Vec<ChunkId> = batch.iter().map(|wanted| wanted.id).collect();
        let mut left: Vec<Option<MissingChunk>> = batch.into_iter().map(Some).collect();
        let outcome = self.origin.chunks(self.node, &ids, stop, &mut |at, body| {
            let body = body.ok_or_else(replaced)?;
            self.received_bytes.fetch_add(body.len() as u64, Ordering::Relaxed);
            match left[at].take() {
                Some(wanted) if ChunkId::from_body(&body) == wanted.id => self.write(&wanted, &body, file),
                _ => Ok(()),
            }
        });
        (left.into_iter().flatten().collect(), outcome)
    }

    /// Writes a verified chunk where it belongs.
    fn write(&self, wanted: &MissingChunk, body: &[u8], file: &File) -> Result<()> {
        if body.len() != wanted.length {
            return Err(wrong_list());
        }
        for offset in &wanted.offsets {
            file.write_all_at(body, *offset).map_err(failed)?;
            self.done_bytes.fetch_add(body.len() as u64, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// Returns true for a hole, or zeros that can become one. Many programs and servers store holes as zeros.
fn is_zeros(extent: &Extent) -> bool {
    extent.id.is_hole() || (extent.len_bytes == chunker::MAX_BYTES as u64 && extent.id == *ZEROS)
}

/// Makes a part of a file zeros. Writes only over other bytes, so holes stay.
fn write_zeros(file: &File, part: Range<u64>) -> std::io::Result<()> {
    let mut body = vec![0; chunker::MAX_BYTES];
    for start in part.clone().step_by(chunker::MAX_BYTES) {
        let length = (part.end - start).min(chunker::MAX_BYTES as u64) as usize;
        let body = &mut body[..length];
        file.read_exact_at(body, start)?;
        if body.iter().any(|byte| *byte != 0) {
            body.fill(0);
            file.write_all_at(body, start)?;
        }
    }
    Ok(())
}

fn wrong_list() -> Error {
    Error::corrupt("the server sent a wrong list of chunks")
}

fn failed(error: std::io::Error) -> Error {
    disk_error("the local file", error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_without_holes_gets_zeros() {
        let file = tempfile::tempfile().expect("the temporary file is created");
        let mut content = vec![7; 3 * chunker::MAX_BYTES];
        file.write_all_at(&content, 0).expect("the data is written");
        let part = 5..2 * chunker::MAX_BYTES + 9;
        write_zeros(&file, part.start as u64..part.end as u64).expect("the zeros are written");
        content[part].fill(0);
        let mut found = vec![1; content.len()];
        file.read_exact_at(&mut found, 0).expect("the data is read");
        assert!(found == content);
    }
}
