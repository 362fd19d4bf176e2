//! Deletes the originals of uploaded files, after comparing them with the bytes that the server
//! returns.
//!
//! A commit proves only that the server's index lists every chunk, and a deduplicated chunk may
//! have been damaged long ago. Linux cannot delete a file conditionally, so a write between the
//! last check and the deletion is lost, as with `mv`. Renaming the file first would narrow that
//! race, but a crash would leave it under a temporary name.

use super::entry::{EntryStat, LocalEntry};
use super::root::LocalRoot;
use crate::chunks::fetch_manifest;
use larder_core::chunker::MAX_BYTES;
use larder_core::{Error, ErrorKind, LocatedExtent, NodeId, Result};
use larder_device_proto::{Cancel, FileChunk, MAX_FETCH_CHUNKS, Origin};
use larder_policy::folder_sync::ItemContent;
use rustix::fs::{self, Access, AtFlags};
use std::io;
use std::os::unix::fs::FileExt;

/// A local file or symlink, and its copy on the server.
pub(super) struct Original<'a> {
    /// The path in the project.
    pub(super) path: &'a [u8],
    /// The local path.
    pub(super) absolute: &'a [u8],
    /// The local metadata from before the content was read.
    pub(super) stat: EntryStat,
    pub(super) node: NodeId,
    pub(super) content: ItemContent,
}

/// Reads committed files back from the server, and returns for each whether it equals its original.
/// `advance` receives the number of bytes compared.
///
/// [`Origin::file_chunks`] returns only chunks that the server stores itself, so device-hosted
/// content counts as different. It also returns chunks of the server's shown folders, which it
/// serves in place, but those are read-only, so a move into one fails before this check.
///
/// # Errors
/// Errors from the server that affect all files.
pub(super) fn read_back(
    origin: &dyn Origin,
    root: &LocalRoot,
    originals: &[Original<'_>],
    advance: &dyn Fn(u64),
) -> Result<Vec<bool>> {
    if let Ok(is_equal) = compare(origin, root, originals, advance) {
        return Ok(is_equal);
    }

    // One unreadable chunk fails its whole request. Check that the server still responds, and then
    // bisect the list to find the damaged files.
    origin.project()?;
    if originals.len() <= 1 {
        return Ok(vec![false; originals.len()]);
    }
    let (first, second) = originals.split_at(originals.len() / 2);
    let ignore_progress = |_: u64| {};
    let mut is_equal = read_back(origin, root, first, &ignore_progress)?;
    is_equal.extend(read_back(origin, root, second, &ignore_progress)?);
    Ok(is_equal)
}

/// Like [`read_back`], but fails if any request fails.
fn compare(
    origin: &dyn Origin,
    root: &LocalRoot,
    originals: &[Original<'_>],
    advance: &dyn Fn(u64),
) -> Result<Vec<bool>> {
    let mut is_equal = vec![true; originals.len()];
    let mut extents: Vec<(usize, LocatedExtent)> = Vec::new();
    for (file, original) in originals.iter().enumerate() {
        let ItemContent::File(content) = &original.content else {
            continue;
        };
        let manifest = fetch_manifest(origin, original.node, content)?;
        for entry in manifest.locate(0) {
            let located = entry.located();
            if entry.chunk().is_some() {
                extents.push((file, located));
            } else if located.extent.id.is_hole() {
                is_equal[file] &= has_only_zeros(root, original, located).unwrap_or(false);
                advance(located.extent.len_bytes);
            }
        }
    }

    let mut local = Vec::new();
    for batch in extents.chunks(MAX_FETCH_CHUNKS) {
        let wanted: Vec<FileChunk> = batch
            .iter()
            .map(|(file, at)| FileChunk::whole(originals[*file].node, at.extent.id))
            .collect();

        let mut matches = vec![false; batch.len()];
        origin.file_chunks(&wanted, &Cancel::new(), &mut |index, body| {
            let (file, LocatedExtent { start, extent }) = batch[index];
            local.resize(extent.len_bytes as usize, 0);
            let entry = root.entry(originals[file].absolute);
            let read = entry.and_then(|entry| entry.open()?.read_exact_at(&mut local, start));
            matches[index] = read.is_ok() && body.as_deref() == Some(&local[..]);
            advance(extent.len_bytes);
            Ok(())
        })?;
        for ((file, _), is_match) in batch.iter().zip(matches) {
            is_equal[*file] &= is_match;
        }
    }
    Ok(is_equal)
}

/// Returns true if the original has zeros where its copy has `hole`.
fn has_only_zeros(
    root: &LocalRoot,
    original: &Original<'_>,
    hole: LocatedExtent,
) -> std::io::Result<bool> {
    let file = root.entry(original.absolute)?.open()?;
    let zeros = vec![0; hole.extent.len_bytes.min(MAX_BYTES as u64) as usize];
    let mut local = zeros.clone();

    let end = hole.start + hole.extent.len_bytes;
    for start in (hole.start..end).step_by(MAX_BYTES) {
        let length = (end - start).min(MAX_BYTES as u64) as usize;
        file.read_exact_at(&mut local[..length], start)?;
        if local != zeros {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Checks that a file may be deleted, and that no application is known to be writing to it.
///
/// # Errors
/// `Denied` or `Locked`.
pub(super) fn check_deletable(entry: &LocalEntry) -> Result<()> {
    if let Err(error) = fs::accessat(&entry.folder, c".", Access::WRITE_OK, AtFlags::empty()) {
        return Err(Error::denied(format!("it cannot be deleted: {error}")));
    }
    if entry.has_writer() {
        return Err(Error::new(ErrorKind::Locked, "it is open for writing"));
    }
    Ok(())
}

/// Deletes `originals[index]`, unless it has changed since it was read.
///
/// # Errors
/// `Conflict` if it has changed, `Locked` if it is open for writing, and `Denied` if it cannot be
/// deleted.
pub(super) fn delete(root: &LocalRoot, originals: &mut [Original<'_>], index: usize) -> Result<()> {
    let Original { absolute, stat, .. } = originals[index];
    let failed = |error: io::Error| {
        Error::denied(format!("it was uploaded, but cannot be deleted: {error}"))
    };
    let entry = root.entry(absolute).map_err(failed)?;
    // Keep a hard-linked file open, so that its ctime can be read after the deletion.
    let linked = if stat.is_linked {
        entry.open().ok()
    } else {
        None
    };

    check_deletable(&entry)?;
    // A change between this check and the deletion would be lost, so do nothing in between.
    if entry.stat().map_err(failed)?.change_token != stat.change_token {
        return Err(Error::conflict("it changed while it was being moved"));
    }
    entry.remove().map_err(failed)?;

    // The file's other hard links now have a new ctime, which must not count as a change.
    if let Some(after) = linked.and_then(|file| EntryStat::read(file).ok()) {
        for link in originals {
            if link.stat.change_token == stat.change_token {
                link.stat.change_token.ctime = after.change_token.ctime;
            }
        }
    }
    Ok(())
}
