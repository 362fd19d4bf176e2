//! Plans an archive: lists the files and folders of a folder, and says where in the archive each of them is.
//!
//! The plan depends only on the contents of the folder. So the archive of an unchanged folder has the same
//! bytes each time, and a download can be resumed.

use super::sums::{ContentId, Sums};
use super::zip::{self, ZipEntry};
use crate::walk::{Walk, WalkStep};
use larder_core::{Error, Extent, Name, Node, Result, hex, percent};
use larder_drive::SnapshotPin;
use sha2::{Digest, Sha256};
use std::ops::Range;

/// The most memory that a plan takes, in bytes: about 100,000 files.
pub(super) const PLAN_BYTES: usize = 32 << 20;
/// Bytes of the hash in an entity tag.
const TAG_BYTES: usize = 16;
/// The longest path in an archive, in bytes.
const PATH_MAX_BYTES: usize = u16::MAX as usize;

/// A file or folder of an archive.
pub(super) struct ArchiveEntry {
    pub(super) zip: ZipEntry,
    /// The node, as it was when the archive began.
    pub(super) node: Node,
    /// The identity of its content.
    pub(super) content: ContentId,
}

/// The plan of an archive.
pub(super) struct Layout {
    /// The files and folders, in their order. Each folder precedes its entries.
    pub(super) entries: Vec<ArchiveEntry>,
    /// The position of the archive's directory.
    pub(super) directory: Range<u64>,
    /// The entity tag, with its quotes.
    pub(super) tag: String,
    /// The memory that the plan takes.
    pub(super) memory_bytes: usize,
    /// Protects the versions of the files from the purge of the history.
    _pin: SnapshotPin,
}

/// A plan to which files and folders are added.
#[derive(Default)]
pub(super) struct LayoutBuilder {
    entries: Vec<ArchiveEntry>,
    digest: Sha256,
    memory_bytes: usize,
    directory_bytes: u64,
    /// The end of the last entry.
    at: u64,
}

impl LayoutBuilder {
    /// Adds everything that `walk` lists. Its hrefs begin at the top of the archive.
    ///
    /// # Errors
    /// Errors of [`LayoutBuilder::add`]; errors of the catalog.
    pub(super) fn add_all(&mut self, mut walk: Walk) -> Result<()> {
        loop {
            match walk.step()? {
                WalkStep::Entry(name, node) => self.add(walk.href(), &name, node)?,
                WalkStep::Hidden => {}
                WalkStep::End => return Ok(()),
            }
        }
    }

    /// Adds a file, or a folder without its entries. `above` is the encoded path of the folder above.
    ///
    /// # Errors
    /// `Unsupported` for too many files, and for too long a path.
    pub(super) fn add(&mut self, above: &[u8], name: &Name, node: Node) -> Result<()> {
        let path = path_of(above, name.as_bytes(), &node)?;
        let content = node.head().map_or(0, |head| {
            u128::from_str_radix(&head.etag(), 16).expect("an entity tag has 32 hexadecimal digits")
        });
        let is_program = node.mode & 0o100 != 0;
        let size_bytes = node.size_bytes();
        let zip = ZipEntry { path, size_bytes, mtime: node.mtime, is_program, crc: None, start: self.at };
        // Nothing here needs the name again.
        let entry = ArchiveEntry { zip, node: Node { name: None, ..node }, content };
        self.memory_bytes += memory_of(&entry);
        self.at = entry.zip.end();
        if self.at == u64::MAX || self.memory_bytes > PLAN_BYTES {
            return Err(too_large());
        }
        let listing = entry.zip.listing();
        self.digest.update(&listing);
        self.digest.update(content.to_le_bytes());
        self.directory_bytes += listing.len() as u64;
        self.entries.push(entry);
        Ok(())
    }

    /// Returns the plan. `pin` was taken before the first entry was read.
    ///
    /// # Errors
    /// `Unsupported` for too many bytes.
    pub(super) fn end(self, pin: SnapshotPin) -> Result<Layout> {
        let Self { entries, digest, memory_bytes, directory_bytes, at } = self;
        let directory = at..at.checked_add(directory_bytes).ok_or_else(too_large)?;
        let tag = format!("\"{}\"", hex::digits(&digest.finalize()[..TAG_BYTES]));
        Ok(Layout { entries, directory, tag, memory_bytes, _pin: pin })
    }
}

impl Layout {
    /// Takes over the checksums that are known already.
    pub(super) fn add_sums(&mut self, sums: &Sums) {
        for entry in &mut self.entries {
            let sum = sums.get(entry.content);
            entry.zip.crc = (sum.bytes == entry.zip.size_bytes).then_some(sum.crc);
        }
    }

    /// Returns the records after the directory.
    pub(super) fn end(&self) -> Vec<u8> {
        zip::end(self.entries.len(), &self.directory)
    }

    /// Returns the length of the archive in bytes.
    pub(super) fn size_bytes(&self) -> u64 {
        self.directory.end.saturating_add(self.end().len() as u64)
    }
}

fn too_large() -> Error {
    Error::unsupported("this folder is too large for one archive: download its folders one by one")
}

/// Returns the path of an entry in the archive. It has to be UTF-8, and a backslash would lead elsewhere on
/// Windows. Such bytes are percent-encoded, so that no file replaces another one when both are unpacked.
fn path_of(folder: &[u8], name: &[u8], node: &Node) -> Result<Box<str>> {
    let bytes = [&*percent::decoded(folder)?, name].concat();
    let mut path = String::with_capacity(bytes.len() + 1);
    for part in bytes.utf8_chunks() {
        path.push_str(&part.valid().replace('\\', "%5C"));
        path.extend(part.invalid().iter().map(|byte| format!("%{byte:02X}")));
    }
    if node.is_folder() {
        path.push('/');
    }
    if path.len() > PATH_MAX_BYTES {
        return Err(Error::unsupported(format!("a path has more than {PATH_MAX_BYTES} bytes")));
    }
    Ok(path.into_boxed_str())
}

/// Returns how much memory an entry takes, in bytes.
fn memory_of(entry: &ArchiveEntry) -> usize {
    let extents = entry.node.head().map_or(0, |head| head.extents.len());
    size_of::<ArchiveEntry>() + entry.zip.path.len() + extents * size_of::<Extent>()
}
