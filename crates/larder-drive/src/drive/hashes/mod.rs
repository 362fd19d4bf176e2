//! The BLAKE3 hashes of contents, with which programs compare and verify files.
//!
//! The head of a short content has its hash. Those of longer ones are computed by a server in the background,
//! and stored by the digests of the heads. So copies, renamed files and restored versions have them at once,
//! and a changed file never shows the hash of its old content.
//!
//! A content that only a device has gets the hash that the device has reported.
//!
//! To hash each file in its commit would make every durable answer wait, although few clients ask for hashes.
//!
//! - `content_hasher` reads a content and hashes it.
//! - `backlog` finds files without a hash, and removes hashes that are not needed any more.
//! - `background` does both in short steps.

mod background;
mod backlog;
mod content_hasher;

pub(crate) use background::ContentHashes;

use super::content::next_part;
use crate::{DriveParts, HeldContents};
use content_hasher::{ContentHasher, needs_record};
use larder_core::{ChunkId, Error, ErrorKind, Head, ManifestCursor, Result, Timestamp, stop};
use larder_store::catalog::{HeldContent, RawTable};
use larder_store::{Catalog, Commit, Durability, Op};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The longest time for which a request computes a hash. Most files of 10 GB take less.
const REQUEST_TIME: Duration = Duration::from_secs(10);
/// The most contents of a project whose hashing a later request can continue.
const UNFINISHED_MAX: usize = 8;

/// What is stored about a long content.
#[derive(Serialize, Deserialize)]
enum HashRecord {
    /// The hash.
    Whole(ChunkId),
}

/// Returns the stored hash of a content. Any other record counts as missing: the hash can be computed again.
fn stored_hash(catalog: &dyn Catalog, head: &Head) -> Result<Option<ChunkId>> {
    let value = match catalog.record(RawTable::Hashes, &head.digest()) {
        Err(error) if error.kind() == ErrorKind::Corrupt => None,
        value => value?,
    };
    Ok(value.and_then(|value| postcard::from_bytes(&value).ok()).map(|HashRecord::Whole(hash)| hash))
}

/// Returns the operation that stores the hash of a content, for a commit to the project that has the content.
/// Returns `None` if the head has the hash itself.
pub fn store_hash(head: &Head, hash: ChunkId) -> Option<Op> {
    let value = Some(postcard::to_stdvec(&HashRecord::Whole(hash)).expect("plain records always encode"));
    needs_record(head).then(|| Op::SetRecord { table: RawTable::Hashes, key: head.digest().to_vec(), value })
}

/// The hashes of the contents of a project.
pub struct Hashes {
    parts: DriveParts,
    held: Arc<HeldContents>,
    background: Arc<ContentHashes>,
    /// The hashes for which a request had too little time, the latest first.
    unfinished: Mutex<Vec<ContentHasher>>,
}

impl Hashes {
    pub(super) fn new(parts: DriveParts, held: Arc<HeldContents>, background: Arc<ContentHashes>) -> Self {
        Self { parts, held, background, unfinished: Mutex::default() }
    }

    /// Returns the BLAKE3 hash of a content of this project, or `None` if it is not known. A server knows it
    /// for contents of up to some 100 KiB at once, and for those of up to 4 GiB some time after their commit.
    /// Otherwise it is the one that a device has reported, if the device holds the content.
    ///
    /// # Errors
    /// Errors of the index; `Corrupt` for a damaged record of a held content.
    pub fn get(&self, head: &Head) -> Result<Option<ChunkId>> {
        match self.verified(head)? {
            None if self.held.any() => {
                Ok(HeldContent::read(&*self.parts.catalog, head)?.and_then(|held| held.hash))
            }
            known => Ok(known),
        }
    }

    /// Does the same, but returns only what this server has found out itself.
    pub(super) fn verified(&self, head: &Head) -> Result<Option<ChunkId>> {
        if let Some(hash) = head.content_hash() {
            return Ok(Some(hash));
        }
        stored_hash(&*self.parts.catalog, head)
    }

    /// Does the same as [`Hashes::get`], but computes a hash that is not known. Returns `None` if
    /// that is not possible, because a part of the content is not here, or because the file is too long.
    ///
    /// # Errors
    /// `Unavailable` if it takes more than some seconds, or if the caller was stopped: another call goes on
    /// from there. Errors of the store.
    pub fn compute(&self, head: &Head) -> Result<Option<ChunkId>> {
        if !needs_record(head) || self.verified(head)?.is_some() {
            return self.get(head);
        }
        let begun = self.unfinished.lock().extract_if(.., |hashing| hashing.head == *head).next();
        let mut hashing = begun.map_or_else(|| ContentHasher::new(head), Ok)?;
        let until = Instant::now() + REQUEST_TIME;
        while Instant::now() < until && stop::check().is_ok() {
            let hash = match hashing.step(&*self.parts.chunks) {
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Corrupt) => {
                    return self.get(head);
                }
                hash => hash?,
            };
            let Some(hash) = hash else { continue };
            if let Err(error) =
                commit(&*self.parts.catalog, self.parts.clock.now(), Vec::from_iter(store_hash(head, hash)))
            {
                tracing::debug!(%error, "hash not stored");
            }
            return Ok(Some(hash));
        }
        let mut unfinished = self.unfinished.lock();
        unfinished.insert(0, hashing);
        unfinished.truncate(UNFINISHED_MAX);
        Err(Error::unavailable("the server is still computing the hash of the file"))
    }

    /// Passes a content to `visit`, for example to compare another hash than BLAKE3. Returns false if that
    /// takes more than some seconds, or if a part of the content is not here.
    ///
    /// # Errors
    /// `Unavailable` if the caller was stopped; errors of the store.
    pub fn visit_content(&self, head: &Head, mut visit: impl FnMut(&[u8])) -> Result<bool> {
        let mut trail = ManifestCursor::new(head)?;
        let mut done_bytes = 0;
        let until = Instant::now() + REQUEST_TIME;
        while Instant::now() < until {
            stop::check()?;
            match next_part(&mut trail, done_bytes, &*self.parts.chunks) {
                Ok(Some(bytes)) => {
                    visit(&bytes);
                    done_bytes += bytes.len() as u64;
                }
                Ok(None) => return Ok(true),
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Corrupt) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }
}

/// Changes records about hashes. A power cut may undo it, because they can be computed again.
fn commit(catalog: &dyn Catalog, at: Timestamp, ops: Vec<Op>) -> Result<()> {
    catalog.commit(Commit::new(at, ops, Durability::Process)).map(drop)
}
