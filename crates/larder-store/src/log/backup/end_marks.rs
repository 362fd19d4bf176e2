//! Reads the bytes before a position of the log on the disk. They show whether that log is the one of a copy
//! or of a tail. The store need not be open.

use crate::log::copied::state::EndMark;
use crate::log::disk::Disk;
use crate::log::format::position::LogPosition;
use crate::log::segments;
use larder_core::{Result, existing};

/// The number of bytes that an [`EndMark`] covers.
const MARKED_BYTES: u32 = 4 << 10;

/// Returns the mark of the log at `position`, or `None` if the disk lacks that segment.
pub(super) fn mark(disk: &Disk, position: LogPosition) -> Result<Option<EndMark>> {
    let bytes = bytes_before(disk, position, position.offset().min(MARKED_BYTES))?;
    Ok(bytes.map(|bytes| EndMark { position, hash: *blake3::hash(&bytes).as_bytes() }))
}

/// Returns true if the log has `bytes`, at least one, before `end`.
pub(super) fn has_before(disk: &Disk, end: LogPosition, bytes: &[u8]) -> Result<bool> {
    Ok(!bytes.is_empty() && bytes_before(disk, end, bytes.len() as u32)?.is_some_and(|found| found == bytes))
}

fn bytes_before(disk: &Disk, end: LogPosition, len: u32) -> Result<Option<Vec<u8>>> {
    let file = existing(disk.open(&segments::name(end.segment())))?;
    file.map(|file| file.read_at((end.offset() - len).into(), len as usize)).transpose()
}
