//! Computes the layout of an archive: the files and folders it contains, and the offset of each.
//!
//! The layout depends only on the folder's contents. An unchanged folder therefore always yields
//! the same bytes, which makes downloads resumable.

use super::checksums::{ChecksumCache, ContentId};
use crate::walk::{Walk, WalkStep};
use larder_core::{Error, Extent, Name, Node, Result, hex, percent};
use larder_drive::SnapshotPin;
use larder_http::zip::{self, ZipEntry};
use sha2::{Digest, Sha256};
use std::ops::Range;

/// The maximum memory for a layout, in bytes. Enough for about 100,000 files.
pub(super) const MAX_LAYOUT_BYTES: usize = 32 << 20;
/// The number of hash bytes in an entity tag.
const TAG_BYTES: usize = 16;
/// The maximum length of a path in an archive, in bytes.
const MAX_PATH_BYTES: usize = u16::MAX as usize;

/// A file or folder in an archive.
pub(super) struct ArchiveEntry {
    pub(super) zip: ZipEntry,
    /// The node as it was when the layout was computed.
    pub(super) node: Node,
    /// Identifies the node's content. Zero for a folder.
    pub(super) content_id: ContentId,
}

/// The layout of an archive.
pub(super) struct Layout {
    /// The files and folders in archive order. Each folder precedes its children.
    pub(super) entries: Vec<ArchiveEntry>,
    /// The byte range of the central directory.
    pub(super) directory: Range<u64>,
    /// The entity tag, with its quotes.
    pub(super) etag: String,
    /// The memory used by the layout.
    pub(super) memory_bytes: usize,
    /// Keeps these versions of the files from being purged from the history.
    _pin: SnapshotPin,
}

/// Builds a layout one entry at a time.
#[derive(Default)]
pub(super) struct LayoutBuilder {
    entries: Vec<ArchiveEntry>,
    digest: Sha256,
    memory_bytes: usize,
    directory_bytes: u64,
    /// The end of the last entry.
    offset: u64,
}

impl LayoutBuilder {
    /// Adds every entry that `walk` yields. The walk's hrefs must be relative to the root of the
    /// archive.
    ///
    /// # Errors
    /// Errors from [`LayoutBuilder::add`] and from the catalog.
    pub(super) fn add_all(&mut self, mut walk: Walk) -> Result<()> {
        loop {
            match walk.step()? {
                WalkStep::Entry(name, node) => self.add(walk.href(), &name, node)?,
                WalkStep::Hidden => {}
                WalkStep::End => return Ok(()),
            }
        }
    }

    /// Adds a file, or a folder without its children. `parent_href` is the percent-encoded path of
    /// the parent folder.
    ///
    /// # Errors
    /// `Unsupported` if there are too many files or the path is too long.
    pub(super) fn add(&mut self, parent_href: &[u8], name: &Name, node: Node) -> Result<()> {
        let path = archive_path(parent_href, name.as_bytes(), &node)?;
        let content_id = node.manifest_root().map_or(0, |root| {
            u128::from_str_radix(&root.etag(), 16).expect("an entity tag has 32 hexadecimal digits")
        });
        let is_executable = node.mode & 0o100 != 0;
        let size_bytes = node.size_bytes();

        let zip = ZipEntry {
            path,
            size_bytes,
            mtime: node.mtime,
            is_executable,
            crc: None,
            start: self.offset,
        };
        // Drop the node's name to save memory, because the archive path already contains it.
        let entry = ArchiveEntry {
            zip,
            node: Node { name: None, ..node },
            content_id,
        };

        self.memory_bytes += entry_memory_bytes(&entry);
        self.offset = entry.zip.end_offset();
        // `end_offset` saturates.
        let has_overflowed = self.offset == u64::MAX;
        if has_overflowed || self.memory_bytes > MAX_LAYOUT_BYTES {
            return Err(too_large());
        }

        let directory_record = entry.zip.directory_record();
        self.digest.update(&directory_record);
        self.digest.update(content_id.to_le_bytes());
        self.directory_bytes += directory_record.len() as u64;
        self.entries.push(entry);
        Ok(())
    }

    /// Finishes the layout. `pin` must have been taken before the first entry was read.
    ///
    /// # Errors
    /// `Unsupported` if the archive is too large.
    pub(super) fn finish(self, pin: SnapshotPin) -> Result<Layout> {
        let Self {
            entries,
            digest,
            memory_bytes,
            directory_bytes,
            offset,
        } = self;
        let directory = offset..offset.checked_add(directory_bytes).ok_or_else(too_large)?;
        let etag = format!("\"{}\"", hex::encode(&digest.finalize()[..TAG_BYTES]));
        Ok(Layout {
            entries,
            directory,
            etag,
            memory_bytes,
            _pin: pin,
        })
    }
}

impl Layout {
    /// Fills in the checksums that are already cached.
    pub(super) fn fill_checksums(&mut self, checksums: &ChecksumCache) {
        for entry in &mut self.entries {
            let sum = checksums.get(entry.content_id);
            let covers_whole_file = sum.prefix_bytes == entry.zip.size_bytes;
            entry.zip.crc = covers_whole_file.then_some(sum.crc);
        }
    }

    /// Returns the end-of-archive records, which follow the central directory.
    pub(super) fn end_records(&self) -> Vec<u8> {
        zip::end_records(self.entries.len(), &self.directory)
    }

    /// Returns the length of the archive in bytes.
    pub(super) fn size_bytes(&self) -> u64 {
        self.directory
            .end
            .saturating_add(self.end_records().len() as u64)
    }
}

fn too_large() -> Error {
    Error::unsupported(
        "this folder is too large for one archive: download its subfolders separately",
    )
}

/// Returns an entry's path within the archive. Paths must be UTF-8, and Windows treats a backslash
/// as a separator. Invalid bytes and backslashes are percent-encoded so that no file overwrites
/// another during extraction.
fn archive_path(folder: &[u8], name: &[u8], node: &Node) -> Result<Box<str>> {
    let bytes = [&*percent::decoded(folder)?, name].concat();
    let mut path = String::with_capacity(bytes.len() + 1);
    for part in bytes.utf8_chunks() {
        path.push_str(&part.valid().replace('\\', "%5C"));
        path.extend(part.invalid().iter().map(|byte| format!("%{byte:02X}")));
    }
    if node.is_folder() {
        path.push('/');
    }
    if path.len() > MAX_PATH_BYTES {
        return Err(Error::unsupported(format!(
            "a path is longer than {MAX_PATH_BYTES} bytes"
        )));
    }
    Ok(path.into_boxed_str())
}

/// Returns how much memory an entry takes, in bytes.
fn entry_memory_bytes(entry: &ArchiveEntry) -> usize {
    let extents = entry
        .node
        .manifest_root()
        .map_or(0, |root| root.extents.len());
    size_of::<ArchiveEntry>() + entry.zip.path.len() + extents * size_of::<Extent>()
}
