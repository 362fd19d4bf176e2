//! Recovery: opens a store after a crash, a power cut or disk damage.
//!
//! The index is used if it can be trusted, and rebuilt from the log otherwise. A damaged index
//! never prevents a store from opening.

pub(crate) mod holes;
mod missing_segments;
pub(crate) mod rebuild;
pub(crate) mod replay;
mod scan;

use super::appender::Appender;
use super::backup_format::RemoteLog;
use super::backup_format::local::LocalState;
use super::codec::{Codec, NO_KEY};
use super::disk::{Disk, FAILING_DISK_HINT};
use super::end_marks;
use super::engine::{CheckpointerState, Engine};
use super::feed_index::FeedIndex;
use super::format::position::LogPosition;
use super::format::record::{Format, HEADER_BYTES};
use super::format::superblock::{self, IndexState, Superblock, Version};
use super::index::{self, Index};
use super::memtable::Memtables;
use super::repair;
use super::reserve::Reserve;
use super::segments::{self, Segments};
use super::settings::{LogDeps, LogSettings};
use super::slot::QUARANTINED;
use super::verified_records::VerifiedRecords;
use crate::chunks::Leases;
use crate::workers::WaitQueue;
use larder_core::{Error, ErrorKind, Result};
use parking_lot::{Mutex, RwLock};
use replay::{DamagePolicy, IndexBuilder, LogRange, ReplayOutcome};
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32};

/// The position of the first record of a new store.
const LOG_START: LogPosition = LogPosition(1 << 32 | HEADER_BYTES as u64);

/// An upper bound on the number of segments that a power loss can remove without a trace, directory
/// entries included. The kernel starts writeback after 30 s.
const MAX_LOST_SEGMENTS: u32 = 64;

/// Opens the store in `disk`. The caller must have locked it.
///
/// # Errors
/// `Unsupported` if another version of the program wrote it, `Denied` if the encryption key is
/// wrong, `Corrupt` if segments are missing, and errors of the disk.
pub(crate) fn recover(
    disk: Disk,
    settings: LogSettings,
    deps: &LogDeps,
    backup: Option<Arc<RemoteLog>>,
) -> Result<Engine> {
    disk.create_folder(segments::FOLDER)?;
    disk.create_folder("staging")?;
    let disk = Arc::new(disk);
    let codec = Codec::new(deps.key.as_ref());
    let (mut superblock, same_boot) =
        load_superblock(&disk, deps, &codec, backup.as_deref(), settings.is_cache)?;
    let settings = settings.for_file_system(disk.size_bytes()?);
    let reserve = Reserve::open(disk.clone(), &settings)?;

    let format = Format {
        store_id: superblock.store_id,
    };
    let backed_up_end = backed_up_end(&disk, backup.as_deref());
    let segments = Arc::new(Segments::open(
        disk.clone(),
        format,
        superblock.has_segment_list,
        backup,
    )?);

    let opened = usable_index(&disk, &settings, &mut superblock)?;
    let checkpoint = superblock.checkpoint;
    repair_end(&segments, &superblock)?;
    let lost_segments = missing_segments::check(&disk, &segments, &superblock, settings.is_cache)?;
    let has_sync_failed = after_failed_sync(&segments, checkpoint)?;
    let has_all_writes = same_boot && !has_sync_failed;

    let rebuilt = opened.is_none();
    let (index, quarantined) = match opened {
        Some(usable) => (usable.index, usable.has_quarantined_chunks),
        None => (empty_index(&disk, &settings)?, false),
    };
    let from = if rebuilt {
        segments.first_record()
    } else {
        checkpoint
    };
    // A power loss can only tear the part of the log that was not known to be durable.
    let policy_at = |at: LogPosition| {
        if has_all_writes || at < checkpoint.max(backed_up_end) {
            DamagePolicy::Skip
        } else {
            DamagePolicy::Truncate
        }
    };

    let mut builder = IndexBuilder::new(&index);
    builder.has_quarantined = quarantined;
    if rebuilt {
        builder.spill_threshold_bytes = Some(settings.memtable_bytes);
    }
    let span = from..LogPosition::MAX;
    let earliest_end = earliest_end(&segments, checkpoint);
    let log = LogRange {
        segments: &segments,
        codec: &codec,
        span,
        earliest_end,
        is_rebuild: rebuilt,
    };
    let mut replayed = log.replay(policy_at, |found| builder.add(found))?;
    discard_torn_write(&segments, &mut replayed, checkpoint)?;

    let IndexBuilder {
        table,
        has_quarantined,
        ..
    } = builder;
    let tables = Memtables {
        active: table,
        ..Memtables::default()
    };
    log_outcome(&replayed, rebuilt, from);
    let log_gaps = lost_segments.or(describe_missing_content(&replayed, &tables, &index)?);

    // Trust the flag only if nothing follows the checkpoint. It may date from an earlier close,
    // because startup cannot clear it on a full disk.
    let closed_cleanly =
        superblock.closed_cleanly && !replayed.damaged && replayed.end <= checkpoint;
    let unsynced = if disk.is_overlay() {
        // The existing segments are read-only, so the log continues in a new one.
        let end = LogPosition::first_in(segments.numbers().last().map_or(1, |last| last + 1));
        end..end
    } else {
        let nothing_lost = has_all_writes || closed_cleanly;
        let end = truncate_lost_end(&segments, &replayed, nothing_lost, checkpoint)?;
        from.min(checkpoint)..end
    };

    superblock.boot_id = boot_hash(&deps.boot_id);
    superblock.closed_cleanly = false;
    let version = write_superblock(&disk, &segments, &mut superblock, &replayed)?;
    segments.clear_failed_sync()?;

    let appender = Appender::open(segments.clone(), settings.segment_bytes, unsynced)?;
    let checkpoint = if rebuilt { LOG_START } else { checkpoint };
    let checkpointer = CheckpointerState {
        checkpoint,
        log_gaps,
        ..CheckpointerState::default()
    };
    Ok(Engine {
        settings,
        disk,
        segments,
        feeds: FeedIndex::new(appender.end()),
        appender,
        codec,
        verified_records: VerifiedRecords::new(),
        tables: RwLock::new(tables),
        index: RwLock::new(Some(Arc::new(index))),
        superblock: Mutex::new(superblock),
        version: AtomicU32::new(version as u32),
        leases: Leases::default(),
        has_quarantined: AtomicBool::new(has_quarantined),
        is_behind_backup: AtomicBool::new(false),
        reserve,
        checkpointer: Mutex::new(checkpointer),
        checkpointer_changed: WaitQueue::new(),
        maintenance: Mutex::new(()),
        skipped_segments: Mutex::default(),
        rebuilt,
    })
}

/// Returns the end of the segments that are finished in the backup. They were already durable, so
/// any damage in them cannot be due to a power loss.
fn backed_up_end(disk: &Disk, backup: Option<&RemoteLog>) -> LogPosition {
    let local = match backup {
        Some(backup) => Some(backup.local()),
        None if disk.is_overlay() => LocalState::load(disk).ok().flatten().map(Arc::new),
        None => None,
    };
    match local {
        Some(local) => LogPosition::new(local.manifest.first_unfinished_segment(), 0),
        None => LogPosition(0),
    }
}

/// Repairs the end of the log from the backup if the log is shorter than it is known to have been,
/// or if its last bytes that were backed up have changed.
fn repair_end(segments: &Segments, superblock: &Superblock) -> Result<()> {
    let Some(backup) = segments.backup() else {
        return Ok(());
    };
    let local = backup.local();
    let backed_up = local.manifest.end;
    if local.manifest.segments.is_empty() {
        return Ok(());
    }

    // After a crash, nothing says how much of a missing last segment the backup lacks. Leave the
    // segment missing, so that the operator learns of the loss.
    let is_end_missing = segments.missing().last() > segments.numbers().last();
    if superblock.closed_cleanly || !is_end_missing {
        repair::recreate_last_segment(segments)?;
    }
    let number = backed_up.position.segment();
    let is_intact = end_marks::end_mark(&backup.disk, backed_up.position)? == Some(backed_up)
        && missing_segments::describe_early_end(segments, superblock)
            .is_ok_and(|early_end| early_end.is_none());
    // A rebuild cannot tell from the checkpoint where the log should end.
    let is_end_unknown = superblock.checkpoint == LOG_START;
    if (!is_intact || is_end_unknown) && segments.contains(number) {
        repair::repair_segment(segments, number, LogPosition::MAX);
    }
    Ok(())
}

fn empty_index(disk: &Disk, settings: &LogSettings) -> Result<Index> {
    Index::create_empty(&disk.path(index::FOLDER), settings.index_cache_bytes)
}

/// Returns true if a sync has failed, which can lose data just like a power loss. In that case,
/// drops the log after `checkpoint` from the page cache, so that replay sees what is really on
/// disk.
fn after_failed_sync(segments: &Segments, checkpoint: LogPosition) -> Result<bool> {
    let has_failed = segments.sync_failed();
    if has_failed {
        segments.evict_cached(checkpoint.segment())?;
    }
    Ok(has_failed)
}

/// Writes the superblock, and returns the format version now on disk. A full disk is tolerated
/// because it must not prevent opening, and a stale superblock only makes the next startup more
/// cautious.
fn write_superblock(
    disk: &Disk,
    segments: &Segments,
    superblock: &mut Superblock,
    replayed: &ReplayOutcome,
) -> Result<Version> {
    // The segment list is now either current or absent, because opening the segments deletes an
    // outdated list.
    superblock.has_segment_list = true;
    let old_version = superblock.version;
    // If the superblock was lost, the log shows which format it had.
    superblock.version = old_version.max(replayed.version);

    let mut write = || {
        if superblock.generation == 0 && !segments.numbers().is_empty() {
            // Once the generation is above 0, startup refuses to open a store without segments, so
            // make the segments' directory entries durable first.
            segments.sync_dir()?;
            superblock.generation = 1;
        }
        disk.replace(superblock::FILE_NAME, &superblock.encode())
    };
    match write() {
        Ok(()) => Ok(superblock.version),
        Err(error) if error.kind().is_full() => {
            tracing::warn!(%error, "superblock not updated");
            Ok(old_version)
        }
        Err(error) => Err(error),
    }
}

/// Returns the earliest position at which the log may legitimately end: at or after the checkpoint,
/// and in the last segment. Earlier segments have no zero padding, because it is truncated before
/// the next segment is created.
fn earliest_end(segments: &Segments, checkpoint: LogPosition) -> LogPosition {
    let last = segments.numbers().last().copied().unwrap_or_default();
    checkpoint.max(LogPosition::new(last, 0))
}

/// Loads the superblock, or creates it for a new store. The flag is true if the machine has not
/// lost power since the superblock was written.
///
/// # Errors
/// Same as [`recover`].
fn load_superblock(
    disk: &Disk,
    deps: &LogDeps,
    codec: &Codec,
    backup: Option<&RemoteLog>,
    is_cache: bool,
) -> Result<(Superblock, bool)> {
    let boot_id = boot_hash(&deps.boot_id);
    let new_superblock = |store_id| Superblock {
        version: Version::One,
        store_id,
        index: IndexState::Lost,
        generation: 0,
        checkpoint: LOG_START,
        boot_id,
        has_segment_list: false,
        closed_cleanly: false,
        key_check: codec.key_check(),
    };

    let found = match disk.read(superblock::FILE_NAME) {
        Err(error) if disk.is_overlay() && error.kind() != ErrorKind::Denied => {
            Some(superblock::DecodedSuperblock::Damaged)
        }
        read => read?.map(|bytes| Superblock::decode(&bytes)),
    };
    let is_damaged = matches!(found, Some(superblock::DecodedSuperblock::Damaged));

    let (superblock, same_boot) = match found {
        // Without a boot id, there is no way to tell that this is the same boot, so assume that it
        // is not.
        Some(superblock::DecodedSuperblock::Valid(found)) => {
            (found, found.boot_id == boot_id && !deps.boot_id.is_empty())
        }
        Some(superblock::DecodedSuperblock::Unsupported) => {
            return Err(superblock::unsupported_error());
        }
        Some(superblock::DecodedSuperblock::Damaged) | None => match segments::detect_format(disk)?
        {
            Some(format) => {
                if is_damaged {
                    disk.record_error();
                }
                let store = disk.base().unwrap_or(disk.root()).display();
                tracing::warn!(%store, "superblock missing or damaged; rebuilding the index");
                // Deleting the superblock is how a user gives up on missing segments, so keep the
                // segment list only if the superblock is merely damaged.
                let superblock = Superblock {
                    has_segment_list: is_damaged,
                    ..new_superblock(format.store_id)
                };
                (superblock, true)
            }
            None if disk.is_overlay() => {
                return Err(Error::corrupt(
                    "there is neither an intact superblock nor an intact segment",
                ));
            }
            // A new store's superblock is written atomically, so a damaged one must belong to an
            // existing store.
            None if is_damaged => {
                let log = segments::FOLDER;
                let problem = format!(
                    "{} is damaged, and {log} has no intact segment",
                    superblock::FILE_NAME
                );
                return Err(missing_segments::missing_segments_error(
                    disk, problem, is_cache,
                ));
            }
            None => {
                let mut store_id = [0; 16];
                match backup.map(RemoteLog::local) {
                    // The whole log is gone, and the backup is all that is left of this store.
                    Some(local) if !local.manifest.segments.is_empty() => {
                        store_id = local.manifest.store_id;
                    }
                    _ => (deps.random)(&mut store_id),
                }
                let superblock = new_superblock(store_id);
                disk.replace(superblock::FILE_NAME, &superblock.encode())?;
                (superblock, true)
            }
        },
    };

    check_key(&superblock, codec)?;
    Ok((superblock, same_boot))
}

/// Checks that `codec` has the store's encryption key.
///
/// # Errors
/// `Denied` if the key does not match.
pub(crate) fn check_key(superblock: &Superblock, codec: &Codec) -> Result<()> {
    match superblock.key_check {
        check if check == codec.key_check() => Ok(()),
        NO_KEY => Err(Error::denied(
            "the store is not encrypted, but an encryption key was given",
        )),
        _ => Err(Error::denied(
            "the store needs the encryption key that it was created with",
        )),
    }
}

/// An index that can be used.
struct UsableIndex {
    index: Index,
    /// The position in the log up to which it is complete.
    complete_to: LogPosition,
    /// True if it has quarantined chunks.
    has_quarantined_chunks: bool,
}

/// Returns the newest usable index and deletes the others. Updates `superblock` to the index's
/// position, in case a checkpoint was interrupted before writing the superblock. If no index is
/// usable, marks the index as lost in `superblock`.
///
/// # Errors
/// `NoSpace` if the disk is full, and other system errors. The indexes are unchanged on error.
fn usable_index(
    disk: &Disk,
    settings: &LogSettings,
    superblock: &mut Superblock,
) -> Result<Option<UsableIndex>> {
    if superblock.index == IndexState::Lost {
        return Ok(None);
    }

    let root = disk.path(index::FOLDER);
    // The newest index may belong to an unfinished rebuild.
    let folders = index::existing_indexes(&root);
    for folder in &folders {
        match open_complete(folder, settings, superblock.checkpoint) {
            Ok(usable) => {
                usable.index.remove_others(&root);
                superblock.closed_cleanly &= superblock.checkpoint == usable.complete_to;
                superblock.checkpoint = usable.complete_to;
                return Ok(Some(usable));
            }
            Err(error) if error.kind() == ErrorKind::Corrupt => {
                tracing::warn!(%error, "index unusable")
            }
            Err(error) => return Err(error),
        }
    }

    // Deleting the index is a way to ask for a rebuild, and says nothing about the disk.
    if !folders.is_empty() {
        disk.record_error();
    }
    superblock.index = IndexState::Lost;
    Ok(None)
}

/// Opens the index in `folder`.
///
/// # Errors
/// `Corrupt` if it is damaged or not complete up to `checkpoint`, and errors of the system.
fn open_complete(
    folder: &Path,
    settings: &LogSettings,
    checkpoint: LogPosition,
) -> Result<UsableIndex> {
    let index = Index::open(folder, settings.index_cache_bytes)?;
    let complete_to = index
        .complete_to()?
        .filter(|position| *position >= checkpoint);
    let complete_to = complete_to.ok_or_else(|| Error::corrupt("the index is incomplete"))?;
    index.verify()?;
    Ok(UsableIndex {
        has_quarantined_chunks: has_quarantined(&index)?,
        index,
        complete_to,
    })
}

/// Describes the holes of the log whose content the index may lack, or returns `None`.
fn describe_missing_content(
    replayed: &ReplayOutcome,
    tables: &Memtables,
    index: &Index,
) -> Result<Option<String>> {
    let has_key = |key: &[u8]| match tables.find(key) {
        Some(slot) => Ok(slot.is_some()),
        None => index.get(key).map(|slot| slot.is_some()),
    };
    let missing_content = holes::describe(&holes::unresolved(replayed.holes.clone(), has_key)?);
    if let Some(holes) = &missing_content {
        tracing::error!(
            %holes,
            "index is missing damaged log records; garbage collection is disabled"
        );
    }
    Ok(missing_content)
}

/// Removes a damaged range at the very end of the log from `replayed.holes`. Such a range is a torn
/// write from a killed process, so nothing in it was acknowledged.
///
/// # Errors
/// `Unavailable` if the end of the log is currently unreadable, in which case it must not be
/// truncated.
fn discard_torn_write(
    segments: &Segments,
    replayed: &mut ReplayOutcome,
    checkpoint: LogPosition,
) -> Result<()> {
    let Some(last) = segments.numbers().last().copied() else {
        return Ok(());
    };
    // An overlay truncates nothing, so an unreadable end is a hole like any other.
    if segments.is_overlay() && replayed.last_unreadable.segment() == last {
        return Ok(());
    }

    let file_end = LogPosition(LogPosition::new(last, 0).0 + segments.file(last)?.len()?);
    let end = file_end.min(replayed.zeros_from);
    let torn = replayed
        .holes
        .pop_if(|hole| hole.start >= checkpoint && hole.end >= end);
    if let Some(torn) = torn
        && replayed.last_unreadable >= torn.start
    {
        let message = format!("cannot read the end of the log, starting at {}", torn.start);
        return Err(Error::unavailable(message).with_hint(FAILING_DISK_HINT));
    }
    Ok(())
}

/// Returns the position at which appending resumes, and deletes any later segments. After a power
/// loss, also truncates everything after the last valid record.
fn truncate_lost_end(
    segments: &Segments,
    replayed: &ReplayOutcome,
    nothing_lost: bool,
    checkpoint: LogPosition,
) -> Result<LogPosition> {
    let end = replayed.end.max(checkpoint);
    let last = segments.numbers().last().copied().unwrap_or(end.segment());

    // Keep the later segments if they contain damaged records, which may become readable again.
    // After a power loss, delete them regardless.
    let has_later_damage = replayed.holes.last().is_some_and(|hole| hole.end > end);
    let keeps_later_segments = nothing_lost && has_later_damage;
    if !keeps_later_segments {
        for number in segments.numbers() {
            if number > end.segment() {
                segments.remove(number)?;
            }
        }
    }
    if nothing_lost {
        return Ok(end);
    }

    if segments.numbers().contains(&end.segment()) {
        let file = segments.file(end.segment())?;
        file.truncate(end.offset().into())?;
        file.sync()?;
    }
    // Sync before any new write, so that a second power loss cannot bring the removed data back.
    segments.sync_dir()?;

    // Continue with an unused segment number, so that change feed cursors past the truncation point
    // are recognized as invalid.
    Ok(LogPosition::first_in(last + MAX_LOST_SEGMENTS))
}

fn has_quarantined(index: &Index) -> Result<bool> {
    let first = index
        .range(Bound::Included(&[QUARANTINED]), &[QUARANTINED])
        .next()
        .transpose()?;
    Ok(first.is_some())
}

pub(crate) fn boot_hash(id: &str) -> [u8; 16] {
    let hash = blake3::hash(id.as_bytes());
    hash.as_bytes()[..16].try_into().expect("16 of 32 bytes")
}

fn log_outcome(replayed: &ReplayOutcome, rebuilt: bool, from: LogPosition) {
    let ReplayOutcome {
        end,
        damaged,
        chunks,
        batches,
        ..
    } = replayed;
    if *damaged {
        tracing::warn!(%from, %end, "incomplete log records ignored");
    }
    tracing::info!(rebuilt, %from, %end, chunks, batches, "log replayed");
}
