//! Reads the bytes just before a position in the local log, to check that the log matches a backup
//! or a WAL tail. The store does not need to be open.

use crate::log::backup_format::manifest::EndMark;
use crate::log::disk::Disk;
use crate::log::format::position::LogPosition;
use crate::log::segments;
use larder_core::{Result, existing};

/// The number of bytes that an [`EndMark`] covers.
const MARKED_BYTES: u32 = 4 << 10;

/// Returns an end mark for `position`, which holds a hash of the log bytes just before that
/// position. Returns `None` if that segment is not on disk.
pub(crate) fn end_mark(disk: &Disk, position: LogPosition) -> Result<Option<EndMark>> {
    let bytes = bytes_before(disk, position, position.offset().min(MARKED_BYTES))?;
    Ok(bytes.map(|bytes| EndMark {
        position,
        hash: *blake3::hash(&bytes).as_bytes(),
    }))
}

/// Returns true if `bytes` is non-empty and matches the log bytes that end at `end`.
pub(crate) fn ends_with(disk: &Disk, end: LogPosition, bytes: &[u8]) -> Result<bool> {
    Ok(!bytes.is_empty()
        && bytes_before(disk, end, bytes.len() as u32)?.is_some_and(|found| found == bytes))
}

fn bytes_before(disk: &Disk, end: LogPosition, len: u32) -> Result<Option<Vec<u8>>> {
    let Some(file) = existing(disk.open(&segments::name(end.segment())))? else {
        return Ok(None);
    };
    let start = end.offset() - len;
    file.read_around_bad_blocks(start.into(), len as usize)
        .map(Some)
}
