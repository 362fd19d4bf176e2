//! The date taken, pixel size and camera of photos and videos.
//!
//! Like a content hash, this metadata is stored in the project's catalog under the digest of the
//! manifest root. The background task in `hashes` reads it shortly after a file arrives, and
//! removes it once the content is purged. A request that sorts by date reads whatever is still
//! missing.
//!
//! - `headers` parses the file formats, and `exif` the Exif data inside them.
//! - `timeline` orders all photos and videos of a project by date, and `months` counts them.
//!
//! Headers are parsed outside the decoders' sandbox, which would take a process per file and cannot
//! seek to the end of a video. The location is never read, because guests see this metadata too.

mod exif;
mod headers;
pub(crate) mod months;
pub(crate) mod timeline;

#[cfg(fuzzing)]
pub(crate) use headers::fuzz_check as fuzz_media;

use super::content::read_next_block;
use crate::indexing::INDEXING_TIMEOUT;
use crate::{Clock, HostedContents};
use bytes::Bytes;
use larder_core::{
    ChunkId, Error, ErrorKind, ManifestCursor, ManifestRoot, Name, Node, NodeId, Result, Timestamp,
    stop,
};
use larder_store::catalog::RawTable;
use larder_store::{Catalog, ChunkStore, Commit, DirEntry, Durability, Op};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

/// The file name extensions of photos and videos.
const EXTENSIONS: [&str; 21] = [
    "jpg", "jpeg", "heic", "heif", "hif", "avif", "png", "gif", "webp", "tif", "tiff", "bmp",
    "mp4", "m4v", "mov", "3gp", "mkv", "webm", "avi", "mts", "wmv",
];
/// Maximum number of chunks and manifest pages to read per file. A photo usually needs one, and a
/// video five.
const MAX_CHUNKS: usize = 16;
/// Maximum number of records per commit.
const MAX_RECORDS_PER_COMMIT: usize = 256;

/// The metadata of a photo or video. This is also its stored format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MediaInfo {
    /// When the photo or video was taken.
    pub taken_at: Option<Timestamp>,
    /// True if the camera recorded no time zone. `taken_at` is then the camera's clock, read as
    /// UTC.
    pub is_local_time: bool,
    /// The width and height in pixels, when shown upright.
    pub dimensions: Option<(u32, u32)>,
    /// The camera's make and model.
    pub camera: Option<String>,
}

/// The metadata of a project's photos and videos.
pub struct Media {
    pub(super) catalog: Arc<dyn Catalog>,
    pub(super) chunks: Arc<dyn ChunkStore>,
    pub(super) clock: Clock,
    /// Reads files that are shown in place. `None` in the background task, which must not wake
    /// their disk.
    pub(super) hosted: Option<Arc<HostedContents>>,
}

impl Media {
    /// Returns the stored metadata, or `None` if the node is not a photo or video or has not been
    /// read yet.
    ///
    /// # Errors
    /// Index errors.
    pub fn get(&self, node: &Node) -> Result<Option<MediaInfo>> {
        let Some(root) = media_content(node) else {
            return Ok(None);
        };
        // A damaged record counts as missing, because the file can be read again.
        let value = match self.catalog.record(RawTable::Media, &root.digest()) {
            Err(error) if error.kind() == ErrorKind::Corrupt => None,
            value => value?,
        };
        Ok(value.and_then(|value| postcard::from_bytes(&value).ok()))
    }

    /// Reads and stores the metadata of those `nodes` that have none yet. Skips content that is
    /// damaged or not on the server's disk, which costs only index lookups. Does nothing on a
    /// device.
    ///
    /// # Errors
    /// Index errors. `Unavailable` after 10 seconds or if the request is canceled, in which case a
    /// later call continues with the remaining files.
    pub fn read_missing<'a>(&self, nodes: impl IntoIterator<Item = &'a Node>) -> Result<()> {
        let is_device = self.catalog.outbox().is_some();
        if is_device {
            return Ok(());
        }

        let deadline = Instant::now() + INDEXING_TIMEOUT;
        let mut ops = Vec::new();
        for node in nodes {
            let Some(root) = media_content(node) else {
                continue;
            };
            if self.get(node)?.is_some() {
                continue;
            }
            if Instant::now() >= deadline || stop::check().is_err() {
                self.store(ops);
                return Err(still_reading_error());
            }

            match read_info(self, node.id, root) {
                Ok(info) => {
                    let value = Some(postcard::to_vec(&info).expect("plain records always encode"));
                    ops.push(Op::SetRecord {
                        table: RawTable::Media,
                        key: root.digest().to_vec(),
                        value,
                    });
                }
                Err(error) => {
                    tracing::debug!(%error, node = %node.id, "failed to read media metadata")
                }
            }
            if ops.len() == MAX_RECORDS_PER_COMMIT {
                self.store(std::mem::take(&mut ops));
            }
        }

        self.store(ops);
        Ok(())
    }

    /// Returns the date by which a gallery sorts the node: the stored date taken, or else the
    /// mtime.
    ///
    /// # Errors
    /// Index errors.
    pub fn date(&self, node: &Node) -> Result<Timestamp> {
        Ok(self
            .get(node)?
            .and_then(|info| info.taken_at)
            .unwrap_or(node.mtime))
    }

    /// Replaces the mtime of each entry with its [`Media::date`], so that the entries can be sorted
    /// by it.
    pub(super) fn replace_mtimes(&self, entries: &mut [DirEntry]) -> Result<()> {
        self.read_missing(entries.iter().map(|entry| &entry.node))?;
        for entry in entries {
            entry.node.mtime = self.date(&entry.node)?;
        }
        Ok(())
    }

    /// Commits records. Errors are only logged, so that galleries still open when the disk is full.
    fn store(&self, ops: Vec<Op>) {
        if ops.is_empty() {
            return;
        }
        let commit = Commit::new(self.clock.now(), ops, Durability::Process);
        if let Err(error) = self.catalog.commit(commit) {
            tracing::debug!(%error, "failed to store media metadata");
        }
    }
}

/// Returns the content of a node if it is named like a photo or video.
pub(super) fn media_content(node: &Node) -> Option<&ManifestRoot> {
    // A file has no name here if its newest hard link was removed, but it may be a photo all the
    // same.
    let is_media = !node.draft && node.name.as_ref().is_none_or(is_media_name);
    if !is_media {
        return None;
    }
    node.manifest_root().filter(|root| root.size_bytes > 0)
}

/// Returns true if the name has the extension of a photo or video.
pub fn is_media_name(name: &Name) -> bool {
    let name = name.as_bytes();
    let Some(dot) = memchr::memrchr(b'.', name) else {
        return false;
    };
    EXTENSIONS
        .iter()
        .any(|extension| name[dot + 1..].eq_ignore_ascii_case(extension.as_bytes()))
}

fn still_reading_error() -> Error {
    Error::unavailable("the server is still reading the dates of the photos")
}

/// Parses the headers of the content under `root`, as far as they fit in [`MAX_CHUNKS`].
fn read_info(media: &Media, file: NodeId, root: &ManifestRoot) -> Result<MediaInfo> {
    let Media { chunks, hosted, .. } = media;
    let loaded = RefCell::new(HashMap::<ChunkId, Bytes>::new());
    let get = |id: &ChunkId| -> Result<Bytes> {
        let mut loaded = loaded.borrow_mut();
        if let Some(chunk) = loaded.get(id) {
            return Ok(chunk.clone());
        }
        if loaded.len() == MAX_CHUNKS {
            return Err(Error::new(ErrorKind::TooLarge, "the headers are too large"));
        }
        // Opening a gallery must not cost a download from the backup for every photo in it.
        if chunks.is_offloaded(id) {
            return Err(Error::unavailable("the content is offloaded"));
        }

        let chunk = chunks.get(id).or_else(|error| {
            hosted
                .as_ref()
                .and_then(|hosted| hosted.read_in_place(file, id))
                .unwrap_or(Err(error))
        })?;
        loaded.insert(*id, chunk.clone());
        Ok(chunk)
    };

    let mut cursor = ManifestCursor::new(root)?;
    let mut failure = None;
    let info = headers::parse(root.size_bytes, &mut |offset| {
        if failure.is_some() {
            return None;
        }
        read_next_block(&mut cursor, offset, get).unwrap_or_else(|error| {
            failure = Some(error);
            None
        })
    });

    // Reaching the chunk limit is not a failure: the metadata found so far is kept.
    match failure {
        Some(error) if error.kind() != ErrorKind::TooLarge => Err(error),
        _ => Ok(info),
    }
}
