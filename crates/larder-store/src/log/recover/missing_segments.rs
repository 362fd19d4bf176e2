//! Detects missing log segments before anything is written. A store that needs them refuses to
//! open. If they cannot be recovered, the user deletes the superblock, and the next startup opens
//! what is left.

use crate::log::disk::Disk;
use crate::log::format::position::LogPosition;
use crate::log::format::record::HEADER_BYTES;
use crate::log::format::superblock::{self, IndexState, Superblock};
use crate::log::record_reader::RecordReader;
use crate::log::segments::{self, Segments};
use larder_core::{Error, Result};

/// Checks that the log has the segments needed for startup. New records must not reuse the
/// positions of missing records, and a new index must not be built without them. If the index is
/// usable, a missing segment in the middle of the log is tolerated, because everything else is
/// still available.
///
/// A store that is opened read-only, through an overlay, cannot be harmed, so it may open whatever
/// is left. A description of the problem is then returned instead of an error.
///
/// # Errors
/// `Corrupt` if segments are missing; disk errors.
pub(super) fn check(
    disk: &Disk,
    segments: &Segments,
    superblock: &Superblock,
    is_cache: bool,
) -> Result<Option<String>> {
    let reject = |problem| {
        if segments.is_overlay() {
            Ok(Some(problem))
        } else {
            Err(missing_segments_error(disk, problem, is_cache))
        }
    };

    let early_end = match describe_early_end(segments, superblock) {
        Err(error) if segments.is_overlay() => return Ok(Some(error.to_string())),
        described => described?,
    };
    if let Some(end) = early_end {
        let log = segments::FOLDER;
        let checkpoint = superblock.checkpoint;
        let problem = format!(
            "{log} {end}, but {} expects a log up to {checkpoint}",
            superblock::FILE_NAME
        );
        return reject(problem);
    }

    let Some(problem) = segments.describe_missing() else {
        return Ok(None);
    };
    let is_end_missing = segments.missing().last() > segments.numbers().last();
    if is_end_missing || superblock.index == IndexState::Lost {
        return reject(problem);
    }
    tracing::error!(%problem, "segments missing; run `larder admin scrub`");
    Ok(None)
}

/// If the log ends before the checkpoint, describes where it ends. This means that segments are
/// missing, perhaps because a file system is not mounted.
pub(super) fn describe_early_end(
    segments: &Segments,
    superblock: &Superblock,
) -> Result<Option<String>> {
    let checkpoint = superblock.checkpoint;
    Ok(match segments.numbers().last() {
        Some(last) => {
            let log_end = end_of_records(segments, *last, checkpoint)?;
            // The checkpoint may be at the start of a segment that has not been created yet. Accept
            // that case, because the superblock does not record where the previous segment should
            // end.
            let is_complete = log_end >= checkpoint || checkpoint.offset() == HEADER_BYTES as u32;
            if is_complete {
                None
            } else {
                Some(format!("ends at {log_end}"))
            }
        }
        // An empty log is valid only if the first startup was interrupted. After that, the last
        // segment always exists.
        None if superblock.generation == 0 => None,
        None => Some("is empty".to_owned()),
    })
}

/// Returns the error for a store with missing segments. `problem` describes the evidence.
pub(super) fn missing_segments_error(disk: &Disk, problem: String, is_cache: bool) -> Error {
    let root = disk.root().display();
    let superblock = superblock::FILE_NAME;
    let fallback = if is_cache {
        // A mirror that opened only what is left would never find out what it is missing, so a
        // cache has to start over.
        let log = segments::FOLDER;
        format!(
            "delete {superblock} and {log} in {root} to start over from the server's data, \
             losing any unsent local changes"
        )
    } else {
        format!(
            "delete {root}/{superblock} to open what is left, losing the files and changes in \
             those segments"
        )
    };
    Error::corrupt(problem).with_hint(format!(
        "put the missing segments back, for example from a backup, or mount their file \
         system; if they are permanently lost, {fallback}"
    ))
}

/// Returns the end of segment `last`, or the end of its records if they stop before `checkpoint`.
/// The latter happens if the file is an older copy that ends in zero padding.
fn end_of_records(segments: &Segments, last: u32, checkpoint: LogPosition) -> Result<LogPosition> {
    let file = segments.file(last)?;
    let end = LogPosition(LogPosition::new(last, 0).0 + file.len()?);
    if last != checkpoint.segment() || end <= checkpoint {
        return Ok(end);
    }

    // As a quick test for padding, check the bytes just before the checkpoint. Only padding or a
    // chunk record can end in that many zeros, so scan the records only if they are all zero.
    let before = u64::from(checkpoint.offset()).saturating_sub(HEADER_BYTES as u64);
    let ends_in_zeros = file
        .read_at(before, HEADER_BYTES)
        .is_ok_and(|bytes| bytes.iter().all(|byte| *byte == 0));
    if !ends_in_zeros {
        return Ok(end);
    }

    let mut records = RecordReader::open(segments, LogPosition::new(last, 0)..LogPosition::MAX)?;
    while records.position() < checkpoint {
        match records.header() {
            Ok(Some(header)) => records.skip(&header),
            _ if records.only_zeros_follow(records.position()) => break,
            _ => {
                records.resync()?;
            }
        }
    }
    Ok(records.position())
}
