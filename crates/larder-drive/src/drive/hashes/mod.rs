//! Whole-file BLAKE3 hashes, which clients use to compare and verify files.
//!
//! For a small file, the manifest root contains the hash. The server hashes larger files in the
//! background and keys the result by the digest of the manifest root. Copies, renamed files and
//! restored versions therefore have a hash immediately, and a modified file never reports the hash
//! of its old content. Device-hosted content uses the hash that the device reported.
//!
//! Hashing at commit time would delay every durable response, although few clients request hashes.
//!
//! - `content_hasher` reads and hashes content.
//! - `backlog` finds files without a hash, and removes stale hashes.
//! - `background` drives both in short steps.
//!
//! The same background task reads and removes the metadata of photos and videos (see `media`).

mod background;
mod backlog;
mod content_hasher;

pub(crate) use background::BackgroundHasher;

use super::content::read_next_block;
use crate::{DriveDeps, HostedContents};
use content_hasher::{ContentHasher, needs_record};
use larder_core::{
    ChunkId, Error, ErrorKind, ManifestCursor, ManifestRoot, Result, Timestamp, stop,
};
use larder_store::catalog::{HostedContent, RawTable};
use larder_store::{Catalog, Commit, Durability, Op};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum time that a request spends computing a hash. Usually enough for a 10 GB file.
const REQUEST_TIME_LIMIT: Duration = Duration::from_secs(10);
/// Maximum number of partial hash computations per project that are kept for later requests to
/// resume.
const MAX_UNFINISHED: usize = 8;

/// The stored hash record of a large file.
#[derive(Serialize, Deserialize)]
enum HashRecord {
    /// The hash.
    Whole(ChunkId),
}

/// Returns the stored hash of the content. An unreadable record is treated as missing, since the
/// hash can be recomputed.
fn stored_hash(catalog: &dyn Catalog, root: &ManifestRoot) -> Result<Option<ChunkId>> {
    let value = match catalog.record(RawTable::Hashes, &root.digest()) {
        Err(error) if error.kind() == ErrorKind::Corrupt => None,
        value => value?,
    };
    Ok(value
        .and_then(|value| postcard::from_bytes(&value).ok())
        .map(|HashRecord::Whole(hash)| hash))
}

/// Returns the operation that stores a content hash, to be committed to the project that has the
/// content. Returns `None` if no record is needed, for example because the manifest root already
/// contains the hash.
pub fn store_hash_op(root: &ManifestRoot, hash: ChunkId) -> Option<Op> {
    if !needs_record(root) {
        return None;
    }
    let value = postcard::to_vec(&HashRecord::Whole(hash)).expect("plain records always encode");
    Some(Op::SetRecord {
        table: RawTable::Hashes,
        key: root.digest().to_vec(),
        value: Some(value),
    })
}

/// The content hashes of a project's files.
pub struct Hashes {
    deps: DriveDeps,
    hosted: Arc<HostedContents>,
    background: Arc<BackgroundHasher>,
    /// Partial computations from requests that ran out of time, newest first.
    unfinished: Mutex<Vec<ContentHasher>>,
}

impl Hashes {
    pub(super) fn new(
        deps: DriveDeps,
        hosted: Arc<HostedContents>,
        background: Arc<BackgroundHasher>,
    ) -> Self {
        Self {
            deps,
            hosted,
            background,
            unfinished: Mutex::default(),
        }
    }

    /// Returns the BLAKE3 hash of content in this project, or `None` if the hash is unknown. A
    /// server knows the hash immediately for content up to roughly 100 KiB, and some time after the
    /// commit for content up to 4 GiB. For device-hosted content, falls back to the hash that the
    /// device reported.
    ///
    /// # Errors
    /// Index errors; `Corrupt` if the record of device-hosted content is damaged.
    pub fn get(&self, root: &ManifestRoot) -> Result<Option<ChunkId>> {
        match self.verified(root)? {
            None if self.hosted.is_enabled() => {
                Ok(HostedContent::read(&*self.deps.catalog, root)?.and_then(|hosted| hosted.hash))
            }
            verified_hash => Ok(verified_hash),
        }
    }

    /// Like [`Hashes::get`], but ignores hashes that were only reported by a device.
    pub(super) fn verified(&self, root: &ManifestRoot) -> Result<Option<ChunkId>> {
        if let Some(hash) = root.content_hash() {
            return Ok(Some(hash));
        }
        stored_hash(&*self.deps.catalog, root)
    }

    /// Like [`Hashes::get`], but computes the hash if necessary. Returns `None` if that is
    /// impossible because part of the content is not available locally or the file is too large.
    ///
    /// # Errors
    /// Store errors. `Unavailable` if hashing takes more than a few seconds or the request is
    /// canceled, in which case a later call resumes the computation.
    pub fn compute(&self, root: &ManifestRoot) -> Result<Option<ChunkId>> {
        if !needs_record(root) || self.verified(root)?.is_some() {
            return self.get(root);
        }

        let resumed = self
            .unfinished
            .lock()
            .extract_if(.., |hasher| hasher.root == *root)
            .next();
        let mut hasher = match resumed {
            Some(hasher) => hasher,
            None => ContentHasher::new(root)?,
        };

        let deadline = Instant::now() + REQUEST_TIME_LIMIT;
        while Instant::now() < deadline && stop::check().is_ok() {
            let hash = match hasher.step(|id| self.deps.chunks.get(id)) {
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Corrupt) => {
                    // Fall back to the hash that a host device reported, if any.
                    return self.get(root);
                }
                hash => hash?,
            };
            let Some(hash) = hash else { continue };

            let ops = Vec::from_iter(store_hash_op(root, hash));
            if let Err(error) = commit(&*self.deps.catalog, self.deps.clock.now(), ops) {
                tracing::debug!(%error, "failed to store the hash");
            }
            return Ok(Some(hash));
        }

        let mut unfinished = self.unfinished.lock();
        unfinished.insert(0, hasher);
        unfinished.truncate(MAX_UNFINISHED);
        Err(Error::unavailable(
            "the server is still computing the hash of the file",
        ))
    }

    /// Streams the content through `visit`, for example to verify a hash other than BLAKE3. Returns
    /// false if this takes more than a few seconds, or if part of the content is not available
    /// locally.
    ///
    /// # Errors
    /// `Unavailable` if the caller is canceled; store errors.
    pub fn visit_content(&self, root: &ManifestRoot, mut visit: impl FnMut(&[u8])) -> Result<bool> {
        let mut cursor = ManifestCursor::new(root)?;
        let mut done_bytes = 0;
        let deadline = Instant::now() + REQUEST_TIME_LIMIT;
        while Instant::now() < deadline {
            stop::check()?;
            match read_next_block(&mut cursor, done_bytes, |id| self.deps.chunks.get(id)) {
                Ok(Some(bytes)) => {
                    visit(&bytes);
                    done_bytes += bytes.len() as u64;
                }
                Ok(None) => return Ok(true),
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Corrupt) => {
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }
}

/// Commits changes to hash records. They need not survive a power failure, because hashes can be
/// recomputed.
fn commit(catalog: &dyn Catalog, at: Timestamp, ops: Vec<Op>) -> Result<()> {
    catalog
        .commit(Commit::new(at, ops, Durability::Process))
        .map(drop)
}
