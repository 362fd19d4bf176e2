//! Recovery: opens a store after a crash, a power cut or disk damage.
//!
//! The index is used if it can be trusted, and rebuilt from the log otherwise. A damaged index never prevents
//! a store from opening.

pub(crate) mod holes;
mod missing_segments;
pub(crate) mod rebuild;
pub(crate) mod replay;

use super::appender::Appender;
use super::codec::{Codec, NO_KEY};
use super::copied::CopiedLog;
use super::disk::Disk;
use super::engine::{CheckpointerState, Engine};
use super::feed_index::FeedIndex;
use super::format::position::LogPosition;
use super::format::record::{Format, HEADER_BYTES};
use super::format::superblock::{self, IndexState, Superblock, Version};
use super::index::{self, Index};
use super::reserve::Reserve;
use super::segments::{self, Segments};
use super::settings::{LogParts, LogSettings};
use super::slot::QUARANTINED;
use super::tables::Memtables;
use super::verified_records::VerifiedRecords;
use crate::chunks::Leases;
use larder_core::{Error, ErrorKind, Result};
use parking_lot::{Condvar, Mutex, RwLock};
use replay::{DamagePolicy, IndexBuilder, LogPart, Replayed};
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32};

/// The position of the first record of a new store.
const BEGIN: LogPosition = LogPosition(1 << 32 | HEADER_BYTES as u64);

/// More segments than a power cut can remove completely, names included. The kernel starts to write data
/// after 30 s.
const LOST_SEGMENTS_MAX: u32 = 64;

/// Opens the store in `disk`. The caller must have locked it.
///
/// # Errors
/// `Unsupported` if another version of the program wrote it, `Denied` if the encryption key is wrong,
/// `Corrupt` if segments are missing, and errors of the disk.
pub(crate) fn recover(
    disk: Disk,
    settings: LogSettings,
    parts: &LogParts,
    copy: Option<Arc<CopiedLog>>,
) -> Result<Engine> {
    [segments::FOLDER, "staging"].into_iter().try_for_each(|folder| disk.make_folder(folder))?;
    let disk = Arc::new(disk);
    let codec = Codec::new(parts.key.as_ref());
    let (mut superblock, same_boot) = load(&disk, parts, &codec, settings.is_cache)?;
    let settings = settings.on_disk_of(disk.free_bytes()?.1);
    let reserve = Reserve::open(disk.clone(), &settings)?;
    let format = Format { store_id: superblock.store_id };
    // These were durable, and their holes are not what a power cut leaves.
    let copied = LogPosition::new(copy.as_ref().map_or(0, |copy| copy.local().state.finished_before()), 0);
    let segments = Arc::new(Segments::open(disk.clone(), format, superblock.has_segment_list, copy)?);
    let opened = usable_index(&disk, &settings, &mut superblock)?;
    let checkpoint = superblock.checkpoint;
    missing_segments::check(&disk, &segments, &superblock, settings.is_cache)?;
    let same_boot = !after_failed_sync(&segments, checkpoint)? && same_boot;
    let rebuilt = opened.is_none();
    let quarantined = opened.as_ref().is_some_and(|usable| usable.quarantined);
    let index = opened.map_or_else(|| fresh_index(&disk, &settings), |usable| Ok(usable.index))?;
    let from = if rebuilt { segments.first_record() } else { checkpoint };
    let damage_at = |at: LogPosition| {
        if same_boot || at < checkpoint.max(copied) { DamagePolicy::Skipped } else { DamagePolicy::Ends }
    };
    let mut builder = IndexBuilder::new(&index, quarantined);
    builder.spill_at = rebuilt.then_some(settings.memtable_bytes);
    let span = from..LogPosition::MAX;
    let log = LogPart { segments: &segments, codec: &codec, span, end_min: end_min(&segments, checkpoint) };
    let mut replayed = log.replay(damage_at, |found| builder.take(found))?;
    cut_torn_end(&segments, &mut replayed, checkpoint)?;
    let IndexBuilder { table, quarantined, .. } = builder;
    let tables = Memtables { active: table, ..Memtables::default() };
    log_outcome(&replayed, rebuilt, from);
    let incomplete = missing_content(&replayed, &tables, &index)?;
    // A proper close covers only earlier writes. If the disk is full, a start cannot clear the mark.
    let closed = superblock.clean && !replayed.damaged && replayed.end <= checkpoint;
    let end = cut_lost_end(&segments, &replayed, same_boot || closed, checkpoint)?;
    superblock.boot = boot_of(&parts.boot_id);
    superblock.clean = false;
    let version = update(&disk, &segments, &mut superblock, &replayed)?;
    segments.clear_failed_sync()?;
    let appender = Appender::open(segments.clone(), settings.segment_bytes, from.min(checkpoint)..end)?;
    let checkpoint = if rebuilt { BEGIN } else { checkpoint };
    let work = CheckpointerState { checkpoint, incomplete, ..CheckpointerState::default() };
    Ok(Engine {
        settings,
        disk,
        segments,
        feeds: FeedIndex::new(appender.end()),
        appender,
        codec,
        verified: VerifiedRecords::new(),
        tables: RwLock::new(tables),
        index: RwLock::new(Some(Arc::new(index))),
        superblock: Mutex::new(superblock),
        version: AtomicU32::new(version as u32),
        leases: Leases::default(),
        quarantined: AtomicBool::new(quarantined),
        reserve,
        work: Mutex::new(work),
        work_changed: Condvar::new(),
        maintenance: Mutex::new(()),
        kept: Mutex::default(),
        rebuilt,
    })
}

fn fresh_index(disk: &Disk, settings: &LogSettings) -> Result<Index> {
    Index::fresh(&disk.path(index::FOLDER), settings.index_cache_bytes)
}

/// Returns true if a sync has failed, which can lose data like a power cut. Then the log after `checkpoint`
/// is read from the disk, not from the page cache.
fn after_failed_sync(segments: &Segments, checkpoint: LogPosition) -> Result<bool> {
    let has_failed = segments.sync_failed();
    if has_failed {
        segments.evict_cached(checkpoint.segment())?;
    }
    Ok(has_failed)
}

/// Writes the superblock, unless the disk is full: that must not prevent opening. With the old superblock the
/// next start is only more careful than necessary. Returns the format of the superblock on the disk.
fn update(
    disk: &Disk,
    segments: &Segments,
    superblock: &mut Superblock,
    replayed: &Replayed,
) -> Result<Version> {
    // An outdated list was deleted.
    superblock.has_segment_list = true;
    let before = superblock.version;
    // If the superblock was lost, the log shows which format it had.
    superblock.version = before.max(replayed.version);
    let mut write = || {
        if superblock.generation == 0 && !segments.numbers().is_empty() {
            // From now on, a start without segments is refused, so a power cut must not remove them.
            segments.sync_names()?;
            superblock.generation = 1;
        }
        disk.replace(superblock::NAME, &superblock.encode())
    };
    match write() {
        Err(error) if error.kind().is_full() => {
            tracing::warn!(%error, "superblock not updated");
            return Ok(before);
        }
        outcome => outcome?,
    }
    Ok(superblock.version)
}

/// Returns the least position at which the log may end: behind the checkpoint, and in the last segment. The
/// zeros behind its records are cut off before another segment is created.
fn end_min(segments: &Segments, checkpoint: LogPosition) -> LogPosition {
    let last = segments.numbers().last().copied().unwrap_or_default();
    checkpoint.max(LogPosition::new(last, 0))
}

/// Returns the superblock, or creates the first one of a new store. Also returns true if the machine has not
/// lost power since it was written.
///
/// # Errors
/// The same as for [`recover`].
fn load(disk: &Disk, parts: &LogParts, codec: &Codec, is_cache: bool) -> Result<(Superblock, bool)> {
    let boot = boot_of(&parts.boot_id);
    let fresh = |store_id| Superblock {
        version: Version::One,
        store_id,
        index: IndexState::Lost,
        generation: 0,
        checkpoint: BEGIN,
        boot,
        has_segment_list: false,
        clean: false,
        key_check: codec.key_check(),
    };
    let found = disk.read(superblock::NAME)?.map(|bytes| Superblock::decode(&bytes));
    let is_damaged = matches!(found, Some(superblock::DecodedSuperblock::Damaged));
    let (superblock, same_boot) = match found {
        // Without a boot id, it could be another boot.
        Some(superblock::DecodedSuperblock::Whole(found)) => {
            (found, found.boot == boot && !parts.boot_id.is_empty())
        }
        Some(superblock::DecodedSuperblock::Foreign) => {
            return Err(Error::unsupported("the store was written by another version of Larder"));
        }
        Some(superblock::DecodedSuperblock::Damaged) | None => match segments::format_on(disk)? {
            Some(format) => {
                let store = disk.root().display();
                tracing::warn!(%store, "superblock missing or damaged; rebuilding the index");
                // Without a superblock, missing segments count as lost for good.
                (Superblock { has_segment_list: is_damaged, ..fresh(format.store_id) }, true)
            }
            // The superblock of a new store is written as a whole, so this one belonged to an older store.
            None if is_damaged => {
                let log = segments::FOLDER;
                let fault = format!("{} is damaged, and {log} has no intact segment", superblock::NAME);
                return Err(missing_segments::error(disk, fault, is_cache));
            }
            None => {
                let mut store_id = [0; 16];
                (parts.random)(&mut store_id);
                let superblock = fresh(store_id);
                disk.replace(superblock::NAME, &superblock.encode())?;
                (superblock, true)
            }
        },
    };
    check_key(&superblock, codec)?;
    Ok((superblock, same_boot))
}

/// Checks that `codec` has the encryption key of the store.
///
/// # Errors
/// `Denied` if it has not.
pub(crate) fn check_key(superblock: &Superblock, codec: &Codec) -> Result<()> {
    match superblock.key_check {
        check if check == codec.key_check() => Ok(()),
        NO_KEY => Err(Error::denied("the store was created without an encryption key and accepts none")),
        _ => Err(Error::denied("the store needs the encryption key that it was created with")),
    }
}

/// An index that can be used.
struct UsableIndex {
    index: Index,
    /// The position in the log up to which it is complete.
    complete_to: LogPosition,
    /// True if it has quarantined chunks.
    quarantined: bool,
}

/// Returns the newest usable index, and deletes the others. A checkpoint may have been interrupted before it
/// wrote the superblock, which then gets the position of the index. If there is none, the superblock says so.
///
/// # Errors
/// `NoSpace` if the disk is full, and other errors of the system. The indexes are then unchanged.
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
    for folder in index::newest_first(&root) {
        match open_complete(&folder, settings, superblock.checkpoint) {
            Ok(usable) => {
                usable.index.remove_others(&root);
                superblock.clean &= superblock.checkpoint == usable.complete_to;
                superblock.checkpoint = usable.complete_to;
                return Ok(Some(usable));
            }
            Err(error) if error.kind() == ErrorKind::Corrupt => tracing::warn!(%error, "index unusable"),
            Err(error) => return Err(error),
        }
    }
    superblock.index = IndexState::Lost;
    Ok(None)
}

/// Opens the index in `folder`.
///
/// # Errors
/// `Corrupt` if it is damaged or not complete up to `checkpoint`, and errors of the system.
fn open_complete(folder: &Path, settings: &LogSettings, checkpoint: LogPosition) -> Result<UsableIndex> {
    let index = Index::open(folder, settings.index_cache_bytes)?;
    let complete_to = index.complete_to()?.filter(|position| *position >= checkpoint);
    let complete_to = complete_to.ok_or_else(|| Error::corrupt("the index is incomplete"))?;
    index.verify()?;
    Ok(UsableIndex { quarantined: has_quarantined(&index)?, index, complete_to })
}

/// Describes the holes of the log whose content the index may lack, or returns `None`.
fn missing_content(replayed: &Replayed, tables: &Memtables, index: &Index) -> Result<Option<String>> {
    let known = |key: &[u8]| match tables.find(key) {
        Some(slot) => Ok(slot.is_some()),
        None => index.get(key).map(|slot| slot.is_some()),
    };
    let missing_content = holes::describe(&holes::unknown(replayed.holes.clone(), known)?);
    if let Some(holes) = &missing_content {
        tracing::error!(%holes, "index lacks damaged log records; garbage collection is off");
    }
    Ok(missing_content)
}

/// Ignores a hole at the end of the log, which a write left when the process was killed. Nothing in it was
/// acknowledged.
///
/// # Errors
/// `Unavailable` if the disk cannot read the end of the log now: the log must not be cut there.
fn cut_torn_end(segments: &Segments, replayed: &mut Replayed, checkpoint: LogPosition) -> Result<()> {
    let Some(last) = segments.numbers().last().copied() else { return Ok(()) };
    let end = LogPosition(LogPosition::new(last, 0).0 + segments.file(last)?.len()?).min(replayed.zeros_from);
    let Some(torn) = replayed.holes.pop_if(|hole| hole.start >= checkpoint && hole.end >= end) else {
        return Ok(());
    };
    if replayed.unread >= torn.start {
        return Err(Error::unavailable(format!("cannot read the end of the log from {} on", torn.start)));
    }
    Ok(())
}

/// Returns the position where the log continues, and deletes the segments after it. If power was lost, cuts
/// off everything after the last valid record.
fn cut_lost_end(
    segments: &Segments,
    replayed: &Replayed,
    nothing_lost: bool,
    checkpoint: LogPosition,
) -> Result<LogPosition> {
    let end = replayed.end.max(checkpoint);
    let last = segments.numbers().last().copied().unwrap_or(end.segment());
    // A damaged record may become readable again, unless power was lost.
    if !nothing_lost || replayed.holes.last().is_none_or(|hole| hole.end <= end) {
        for number in segments.numbers().into_iter().filter(|number| *number > end.segment()) {
            segments.remove(number)?;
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
    // Before any new write: a second power cut must not bring the removed data back.
    segments.sync_names()?;
    // Continue with an unused segment number, so that change feed cursors after the cut are recognised as
    // invalid.
    Ok(LogPosition::first_in(last + LOST_SEGMENTS_MAX))
}

fn has_quarantined(index: &Index) -> Result<bool> {
    let first = index.range(Bound::Included(&[QUARANTINED]), &[QUARANTINED]).next().transpose()?;
    Ok(first.is_some())
}

pub(crate) fn boot_of(id: &str) -> [u8; 16] {
    let hash = blake3::hash(id.as_bytes());
    hash.as_bytes()[..16].try_into().expect("16 of 32 bytes")
}

fn log_outcome(replayed: &Replayed, rebuilt: bool, from: LogPosition) {
    let Replayed { end, damaged, chunks, batches, .. } = replayed;
    if *damaged {
        tracing::warn!(%from, %end, "incomplete log records ignored");
    }
    tracing::info!(rebuilt, %from, %end, chunks, batches, "log replayed");
}
