//! Builds a data directory from a backup manifest. It downloads the index and the last segment, and
//! creates the other segments as holes.
//!
//! Data that the directory already has is kept, so the same code resumes an interrupted restore and
//! keeps a standby up to date. The directory cannot be opened until the restore is finished.

use super::deps::BackupDeps;
use crate::log::backup_format::local::FETCH_MARKER;
use crate::log::backup_format::manifest::{
    self, BackedUpFile, BackedUpIndex, BackedUpSegment, BackupEntry, BackupManifest,
};
use crate::log::backup_format::primaries::{
    self, EpochMarker, EpochStart, MAX_DELTAS, NO_EPOCH, NO_LOOKAHEAD,
};
use crate::log::backup_format::{
    RemoteLog, TailStore, finish_salvage, in_parallel_phase, row_name,
};
use crate::log::codec::Codec;
use crate::log::disk::{Disk, DiskFile};
use crate::log::end_marks;
use crate::log::format::position::LogPosition;
use crate::log::format::record::{Format, Header, RecordKind, UNKNOWN_PREDECESSOR};
use crate::log::format::superblock::{self, DecodedSuperblock, IndexState, Superblock, Version};
use crate::log::index::{self, content_checksum};
use crate::log::recover::{boot_hash, check_key};
use crate::log::segments;
use crate::log::settings::LogDeps;
use larder_core::{ChunkId, Error, ErrorKind, Result, Timestamp, existing};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io::IoSlice;
use std::ops::Range;
use std::path::Path;

/// How a restored drive relates to its backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreMode {
    /// Restore the newest state and take over the backup. The former primary stops uploading.
    TakeOver,
    /// Restore a state for inspection, without changing the backup.
    Inspect {
        /// The time of the restore point, or `None` for the newest.
        at: Option<Timestamp>,
    },
}

/// The result of [`restore`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreReport {
    /// The time of the restore point that was used.
    pub as_of: Timestamp,
    /// The number of bytes that were fetched.
    pub received_bytes: u64,
    /// The missing or damaged objects that [`salvage`] has done without.
    pub lost: Vec<String>,
    /// True if the backup has lost a part of the index, which is therefore rebuilt when the drive
    /// is opened.
    pub is_index_lost: bool,
    /// The period in which the changes were made that [`salvage`] may have lost with parts of the
    /// log. It has no start if it begins before the oldest restore point.
    pub lost_period: Option<(Option<Timestamp>, Timestamp)>,
    /// True if the backup had changes after `as_of`, which [`salvage`] has lost with their entries.
    pub has_lost_later_changes: bool,
}

/// The lost objects that a restore has come across.
#[derive(Default)]
struct Losses {
    /// True if the restore continues without them.
    are_accepted: bool,
    names: Mutex<BTreeSet<String>>,
}

impl Losses {
    /// Records the lost objects in `names`. If there are any, fails unless losses are accepted.
    fn add(&self, names: &[String]) -> Result<()> {
        if !names.is_empty() && !self.are_accepted {
            return Err(primaries::lost_error(names).with_hint(
                "if the original server still runs, run `larder backup verify` there, or \
                 `larder backup verify COPY` for a second copy; otherwise restore another copy if you \
                 have one, or add --salvage to restore what is left",
            ));
        }
        self.names.lock().extend(names.iter().cloned());
        Ok(())
    }
}

/// Restores a drive into `folder`, or resumes an interrupted restore. File contents are fetched
/// lazily when they are read.
///
/// # Errors
/// `NotFound` if there is no complete backup, or no restore point for the requested time; `Denied`
/// if a key is wrong; `Exists` if the folder already contains a drive; `Conflict` if another
/// restore is running; `Corrupt` if lost objects would make the drive older or incomplete; object
/// store and disk errors.
pub fn restore(
    folder: &Path,
    deps: &LogDeps,
    backup: &BackupDeps,
    mode: RestoreMode,
) -> Result<RestoreReport> {
    restore_with(folder, deps, backup, mode, Losses::default())
}

/// Like [`restore`], but does without lost objects, and lists them in the report. A lost entry ends
/// the restored log early, and a lost segment part leaves a damaged range in it, which a scrub then
/// finds.
pub fn salvage(
    folder: &Path,
    deps: &LogDeps,
    backup: &BackupDeps,
    mode: RestoreMode,
) -> Result<RestoreReport> {
    restore_with(
        folder,
        deps,
        backup,
        mode,
        Losses {
            are_accepted: true,
            ..Losses::default()
        },
    )
}

fn restore_with(
    folder: &Path,
    deps: &LogDeps,
    backup: &BackupDeps,
    mode: RestoreMode,
    losses: Losses,
) -> Result<RestoreReport> {
    let disk = Disk::new(folder.to_owned(), deps.trace.clone());
    let _lock = disk.lock_root()?;
    let remote = backup.remote_log(&disk, deps)?;
    let objects = &remote.objects;
    if has_drive(&disk) && !remote.local().is_partial {
        return Err(Error::exists(format!(
            "{} already contains a drive",
            folder.display()
        )));
    }

    let last_epoch = primaries::last_epoch(objects, NO_EPOCH)?;
    let newest = primaries::find_newest(objects, last_epoch, None, MAX_DELTAS)?;
    // Lost entries hide only the changes after the newest readable manifest, so they do not affect
    // a restore point at or before that manifest.
    let predates_lost_entries = match (mode, &newest.manifest) {
        (RestoreMode::Inspect { at: Some(at) }, Some(manifest)) => at <= manifest.time,
        _ => false,
    };
    if !predates_lost_entries {
        losses.add(&newest.lost)?;
    }

    let mut target = require_complete(newest.manifest)?;
    // Check the key and format before fencing the former primary.
    restored_superblock(&target, deps)?;
    if let RestoreMode::Inspect { at: Some(at) } = mode {
        let found =
            primaries::manifest_at(objects, &target, at)?.filter(|found| found.index.is_some());
        target = found.ok_or_else(|| {
            Error::not_found("the backup has no restore point at or before that time")
        })?;
    }

    remote.update(|local| {
        local.is_partial = true;
        local.is_detached = mode != RestoreMode::TakeOver;
    })?;
    // Download before claiming the backup, so that a restore that fails leaves the primary able to
    // repair it.
    let mut is_index_lost = download_with(&remote, &target, &losses)?;

    let has_lost_later_changes = !predates_lost_entries && !newest.lost.is_empty();
    let lost_period = match lost_span(&target, &losses.names.lock(), is_index_lost) {
        Some(span) => Some(primaries::period_of(objects, &target, span)?),
        None => None,
    };

    let as_of = if mode == RestoreMode::TakeOver {
        let marker = EpochMarker {
            token: remote.local().token,
            host: backup.host.clone(),
            is_in_cluster: false,
            start: Some(EpochStart {
                entries: target.entries,
                is_salvaged: !losses.names.lock().is_empty(),
            }),
        };
        let epoch = primaries::unique_epoch(objects, last_epoch)?;
        primaries::claim(objects, last_epoch, epoch, &marker)?;

        // The former primary may have stored more entries before the claim fenced it.
        let downloaded = target.entries;
        let newest = primaries::find_newest(objects, epoch, Some(target), NO_LOOKAHEAD)?;
        losses.add(&newest.lost)?;
        target = require_complete(newest.manifest)?;
        if target.entries != downloaded {
            let has_lost_newer_index = download_with(&remote, &target, &losses)?;
            is_index_lost |= has_lost_newer_index;
        }
        append_tail(&remote, &target, None)?;
        if let Some(other) = primaries::primary(objects, epoch + 1)? {
            return Err(Error::conflict(format!(
                "{} is also restoring this backup",
                other.host
            )));
        }

        // Once this epoch has a manifest, anything the former primary still stores is ignored.
        let as_of = target.time;
        let obsolete = replace_salvaged(&remote, &mut target, epoch, &losses.names.lock())?;
        let now = (backup.now)();
        target.advance(epoch, now, now.max(as_of), obsolete);
        let entry = manifest::encode(&BackupEntry::Manifest(Box::new(target.clone())));
        primaries::store_entry(objects, &target, &entry)?;
        as_of
    } else {
        append_tail(&remote, &target, None)?;
        target.time
    };

    let lost: Vec<String> = losses.names.into_inner().into_iter().collect();
    if !lost.is_empty() {
        append_empty_segment(&disk, &target)?;
    }
    finish(&remote, deps, &target)?;
    Ok(RestoreReport {
        as_of,
        received_bytes: objects.traffic().received_bytes,
        lost,
        is_index_lost,
        lost_period,
        has_lost_later_changes,
    })
}

/// Returns the span from the first to the last of the `lost` parts whose changes the restored index
/// lacks.
fn lost_span(
    target: &BackupManifest,
    lost: &BTreeSet<String>,
    is_index_lost: bool,
) -> Option<Range<LogPosition>> {
    let replayed_from = match &target.index {
        Some(index) if !is_index_lost => index.complete_to,
        _ => LogPosition(0),
    };

    let mut span: Option<Range<LogPosition>> = None;
    for (number, segment) in &target.segments {
        for (name, range) in segment.named_parts(*number) {
            let end = LogPosition::new(*number, range.end);
            if lost.contains(&name) && end > replayed_from {
                let start = LogPosition::new(*number, range.start).max(replayed_from);
                span.get_or_insert(start..end).end = end;
            }
        }
    }
    span
}

/// Ends a salvaged log with a segment that holds an empty batch. Otherwise recovery would take a
/// damaged range at the end of the log for a torn write, and would reuse its positions.
fn append_empty_segment(disk: &Disk, target: &BackupManifest) -> Result<()> {
    let format = Format {
        store_id: target.store_id,
    };
    let number = target.end.position.segment() + 1;
    let commit = Header {
        kind: RecordKind::Commit,
        flags: 0,
        stored_len: 0,
        raw_len: 0,
        position: LogPosition::first_in(number),
        id: ChunkId([0; 32]),
        payload_crc: 0,
    };
    let file = disk.create(&segments::name(number))?;
    let segment_header = format.encode_segment(number, UNKNOWN_PREDECESSOR);
    let bytes = [segment_header, format.encode(&commit)].concat();
    file.write_at(&mut [IoSlice::new(&bytes)], 0)?;
    file.sync()?;
    disk.sync_folder(segments::FOLDER)
}

/// Uploads what was salvaged of the `lost` objects under `epoch`, so that the backup matches the
/// disk again. Returns the objects that `target` no longer references.
fn replace_salvaged(
    remote: &RemoteLog,
    target: &mut BackupManifest,
    epoch: u32,
    lost: &BTreeSet<String>,
) -> Result<Vec<(String, u64)>> {
    let obsolete = target
        .objects()
        .filter(|(name, _)| lost.contains(name))
        .collect();
    target.files.retain(|file| !lost.contains(&file.object));

    for (number, segment) in &mut target.segments {
        let parts: Vec<_> = segment.named_parts(*number).collect();
        for (part, (name, range)) in segment.parts.iter_mut().zip(parts) {
            if lost.contains(&name) {
                let file = remote.disk.open(&segments::name(*number))?;
                let bytes = file.read_at(range.start.into(), range.len())?;
                let new_name = manifest::part_name(epoch, *number, &range);
                remote.objects.put(&new_name, &bytes)?;
                part.epoch = epoch;
            }
        }
    }

    if !lost.is_empty() {
        target.end = end_marks::end_mark(&remote.disk, target.end.position)?.unwrap_or(target.end);
    }
    Ok(obsolete)
}

/// Returns true if `disk` has a store, or a part of one.
pub(super) fn has_drive(disk: &Disk) -> bool {
    disk.path(superblock::FILE_NAME).exists()
        || segments::numbers(disk).is_ok_and(|numbers| !numbers.is_empty())
}

/// Returns `target` if a drive can be restored from it, or `NotFound` otherwise.
pub(super) fn require_complete(target: Option<BackupManifest>) -> Result<BackupManifest> {
    let target = target.ok_or_else(|| Error::not_found("no backup found at this URL"))?;
    require_index(&target)?;
    Ok(target)
}

fn require_index(target: &BackupManifest) -> Result<&BackedUpIndex> {
    target.index.as_ref().ok_or_else(|| {
        Error::not_found("the backup is not complete yet: its server is still uploading")
    })
}

/// Returns the superblock for a directory that was filled from `target`.
///
/// # Errors
/// `Denied` if the drive uses a different encryption key; `Unsupported` if it has a newer format.
pub(super) fn restored_superblock(target: &BackupManifest, deps: &LogDeps) -> Result<Superblock> {
    let DecodedSuperblock::Valid(found) = Superblock::decode(&require_index(target)?.superblock)
    else {
        return Err(
            Error::unsupported("the backup was written by another version of Larder")
                .with_hint("install that version"),
        );
    };
    check_key(&found, &Codec::new(deps.key.as_ref()))?;
    Ok(Superblock {
        version: Version::Four,
        index: IndexState::Usable,
        boot_id: boot_hash(&deps.boot_id),
        has_segment_list: false,
        closed_cleanly: false,
        ..found
    })
}

/// Updates a partially restored directory to `target`, except for the log bytes that follow the
/// segment parts. `append_tail` writes those.
pub(super) fn download(remote: &RemoteLog, target: &BackupManifest) -> Result<()> {
    download_with(remote, target, &Losses::default()).map(drop)
}

/// Like [`download`]. Returns true if the backup has lost a part of the index.
fn download_with(remote: &RemoteLog, target: &BackupManifest, losses: &Losses) -> Result<bool> {
    let disk = &remote.disk;
    let index = require_index(target)?;
    let previous = remote.local();
    // Reuse the index from an earlier download, unless the directory has a superblock. With a
    // superblock, the store may have been opened since then, which changes the index.
    let has_index = previous.manifest.index.as_ref() == Some(index)
        && !disk.path(superblock::FILE_NAME).exists();
    let reusable = reusable_segments(&previous.manifest, target);

    // First remove the data that is about to be overwritten from the local state, so that it does
    // not count as present after a crash.
    remote.update(|local| {
        local.manifest.segments = reusable.clone();
        if !has_index {
            local.manifest.index = None;
        }
        local.has_holes |= target.segments.values().any(|segment| segment.is_finished);
    })?;
    if !remote.is_freshly_restored() {
        disk.replace(FETCH_MARKER, b"")?;
    }

    disk.remove(superblock::FILE_NAME)?;
    disk.create_folder(segments::FOLDER)?;
    download_segments(remote, target, &reusable, losses)?;

    let mut is_index_lost = false;
    if !has_index {
        let downloaded = download_index(remote, &index.files);
        is_index_lost = unless_lost(downloaded)?.is_none();
    }
    if is_index_lost {
        // The index is derived from the log, so opening the store rebuilds it.
        std::fs::remove_dir_all(disk.path(index::FOLDER))
            .map_err(|e| Error::io("remove the index", e))?;
        disk.sync_root()?;
    }

    for file in &target.files {
        if has_file(disk, &file.name, file) {
            continue;
        }
        match unless_lost(remote.objects.get(&file.object))? {
            Some(bytes) => {
                disk.replace(&file.name, &manifest::decompress(&file.object, &bytes)?)?
            }
            None => losses.add(std::slice::from_ref(&file.object))?,
        }
    }
    remote.update(|local| local.manifest = target.clone())?;

    // Opening the store replays the log that the index does not cover, so fetch the metadata of
    // those segments now.
    let first_replayed = if is_index_lost {
        0
    } else {
        index.complete_to.segment()
    };
    let replayed: Vec<_> = target.segments.range(first_replayed..).collect();
    let outcome = in_parallel_phase("Restoring metadata", &replayed, |(number, segment)| {
        let file = disk.open(&segments::name(**number))?;
        if !remote.is_meta_missing(**number, &file) {
            return Ok(());
        }
        let written = remote.write_meta(**number, &file);
        if unless_lost(written)?.is_none() {
            let parts: Vec<_> = segment.named_parts(**number).collect();
            salvage_parts(remote, target, **number, &file, &parts, losses)?;
        }
        Ok(())
    });

    if is_index_lost || !losses.names.lock().is_empty() {
        // Forget what was downloaded. If the restore is interrupted, the next attempt then starts
        // over and finds the same losses, instead of reusing incomplete files.
        remote.update(|local| {
            local.manifest.segments.clear();
            local.manifest.index = None;
        })?;
    }
    outcome?;
    Ok(is_index_lost)
}

/// Converts the error for a missing or damaged object to `None`.
fn unless_lost<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::Corrupt => Ok(None),
        result => result.map(Some),
    }
}

/// Writes whatever is left of `parts` into the file of segment `number`.
fn salvage_parts(
    remote: &RemoteLog,
    target: &BackupManifest,
    number: u32,
    file: &DiskFile,
    parts: &[(String, Range<u32>)],
    losses: &Losses,
) -> Result<()> {
    for part in parts {
        let loss = remote.salvage_part(number, file, part)?;
        if loss.is_some() {
            let (name, range) = part;
            losses.add(std::slice::from_ref(name))?;
            // The lost bytes are still holes, which a scrub would skip as offloaded. Holes read as
            // zeros, so writing the range back to itself fills them and lets a scrub find the loss.
            let bytes = file.read_at(range.start.into(), range.len())?;
            file.write_at(&mut [IoSlice::new(&bytes)], range.start.into())?;
        }
    }

    let store_id = target.store_id;
    finish_salvage(Format { store_id }, number, file)
}

/// Returns the segment parts of `previous` that can be reused for `target`. Parts are compared by
/// name, including the epoch, because a former primary may have uploaded bytes that its successor
/// never saw.
fn reusable_segments(
    previous: &BackupManifest,
    target: &BackupManifest,
) -> BTreeMap<u32, BackedUpSegment> {
    let mut reusable = BTreeMap::new();
    for (number, local) in &previous.segments {
        let Some(wanted) = target.segments.get(number) else {
            continue;
        };
        let shared_parts = local
            .parts
            .iter()
            .zip(&wanted.parts)
            .take_while(|(local, wanted)| local == wanted)
            .count();

        let is_reusable = if wanted.is_finished {
            // `download_segments` fetches no parts of a finished segment, so all must match.
            shared_parts == wanted.parts.len()
        } else {
            // An unfinished segment must have no holes, but a finished local one may have some.
            !local.is_finished
        };
        if is_reusable {
            let mut segment = local.clone();
            segment.parts.truncate(shared_parts);
            reusable.insert(*number, segment);
        }
    }
    reusable
}

fn download_segments(
    remote: &RemoteLog,
    target: &BackupManifest,
    reusable: &BTreeMap<u32, BackedUpSegment>,
    losses: &Losses,
) -> Result<()> {
    let disk = &remote.disk;
    for number in segments::numbers(disk)? {
        if !reusable.contains_key(&number) {
            disk.remove(&segments::name(number))?;
        }
    }

    let mut changed_files = Vec::new();
    for (number, segment) in &target.segments {
        let name = segments::name(*number);
        let file = open_or_create(disk, &name)?;
        let len = file.len()?;
        let present_len = match reusable.get(number) {
            Some(present) if len >= present.len().into() => present.len(),
            _ => 0,
        };
        if present_len == segment.len() && len == u64::from(present_len) {
            continue;
        }

        // Cut off the bytes that cannot be reused, then extend the file with a hole.
        file.truncate(present_len.into())?;
        file.truncate(segment.len().into())?;

        // A finished segment stays a hole, and is fetched when it is read.
        let mut parts = Vec::new();
        if !segment.is_finished {
            parts.extend(segment.named_parts(*number));
            parts.retain(|(_, range)| range.start >= present_len);
        }
        let downloaded = in_parallel_phase("Restoring the log", &parts, |(name, range)| {
            let bytes = remote.objects.get(name)?;
            file.write_at(&mut [IoSlice::new(&bytes)], range.start.into())
        });
        if unless_lost(downloaded)?.is_none() {
            salvage_parts(remote, target, *number, &file, &parts, losses)?;
        }
        changed_files.push(name);
    }

    // Sync only after all writes, so that the files share one file system journal commit.
    for name in &changed_files {
        disk.open(name)?.sync()?;
    }
    disk.sync_folder(segments::FOLDER)
}

fn open_or_create(disk: &Disk, name: &str) -> Result<DiskFile> {
    match existing(disk.open(name))? {
        Some(file) => Ok(file),
        None => disk.create(name),
    }
}

fn download_index(remote: &RemoteLog, files: &[BackedUpFile]) -> Result<()> {
    let disk = &remote.disk;
    let folders = index::keep_only(disk, |name| files.iter().any(|file| file.name == name))?;
    let [_, index_folder, _] = &folders;
    in_parallel_phase("Restoring the index", files, |file| {
        let name = format!("{index_folder}/{}", file.name);
        if has_file(disk, &name, file) {
            return disk.open(&name)?.sync();
        }
        let content = manifest::decompress(&file.object, &remote.objects.get(&file.object)?)?;
        let written = disk.create(&name)?;
        written.write_at(&mut [IoSlice::new(&content)], 0)?;
        written.sync()
    })?;
    folders
        .iter()
        .try_for_each(|folder| disk.sync_folder(folder))
}

fn has_file(disk: &Disk, name: &str, file: &BackedUpFile) -> bool {
    disk.read(name)
        .ok()
        .flatten()
        .is_some_and(|content| content_checksum(&content) == file.checksum)
}

/// Appends the bytes that follow the segment parts of `target`, from its deltas and the WAL tail,
/// to a directory that was filled from `target`.
///
/// # Errors
/// `Corrupt` if there is a gap between the backup and the WAL tail; `Conflict` if they disagree
/// where they overlap.
pub(super) fn append_tail(
    remote: &RemoteLog,
    target: &BackupManifest,
    tail: Option<&dyn TailStore>,
) -> Result<()> {
    let disk = &remote.disk;
    let mut files = BTreeMap::new();
    // Writes `bytes` to the log so that they end at `end_position`.
    let mut write = |end_position: LogPosition, bytes: &[u8]| {
        let file = open_or_create(disk, &segments::name(end_position.segment()))?;
        let offset = u64::from(end_position.offset()) - bytes.len() as u64;
        file.write_at(&mut [IoSlice::new(bytes)], offset)?;
        files.insert(end_position.segment(), file);
        Ok(())
    };

    // The end of the log that has been restored so far.
    let mut end = target.end.position;
    write(end, &target.delta_bytes)?;
    if let Some(tail) = tail {
        // Include the row that ends exactly at the end of the backup, so that it can be compared.
        tail.for_each_row(end.0 - 1, &mut |row| {
            let bytes = remote.objects.decrypt(&row_name(row.end), row.body)?;
            // A row covers `row.start..row.end`, but omits the leading bytes that were already in
            // the backup, so its data begins at `first_byte`. Both positions must lie within the
            // restored log, except that `first_byte` may also be the start of a new segment.
            let first_byte = LogPosition(row.end.saturating_sub(bytes.len() as u64));
            let starts_segment = first_byte.offset() == 0;
            let skips_missing_bytes = first_byte > end && !starts_segment;
            if row.start > end.0 || skips_missing_bytes {
                return Err(gap_error());
            }

            // The row's bytes before `end` must match the restored log. The rest is appended.
            let new_len = bytes.len().min(row.end.saturating_sub(end.0) as usize);
            let (overlap, new) = bytes.split_at(bytes.len() - new_len);
            if row.start < end.0 && !end_marks::ends_with(disk, end, overlap)? {
                return Err(Error::conflict(
                    "another server has written to the backup without the database",
                )
                .with_hint("start that server first, with --cluster"));
            }

            end = LogPosition(row.end);
            write(end, new)
        })?;
        if end.0 < tail.initial_end() {
            return Err(gap_error());
        }
    }

    files.values().try_for_each(|file| file.sync())?;
    disk.sync_folder(segments::FOLDER)
}

/// Marks a directory that has been fully restored to `target` as ready to open.
pub(super) fn finish(remote: &RemoteLog, deps: &LogDeps, target: &BackupManifest) -> Result<()> {
    let disk = &remote.disk;
    disk.remove(segments::SYNC_FAILED)?;
    disk.replace(
        superblock::FILE_NAME,
        &restored_superblock(target, deps)?.encode(),
    )?;
    remote.update(|local| {
        local.manifest = target.clone();
        local.is_partial = false;
    })
}

/// Returns the error for a gap between the backup and the WAL tail.
pub(super) fn gap_error() -> Error {
    Error::corrupt("the database is ahead of the backup, and the data in between is missing")
        .with_hint(
            "use the bucket and prefix that this drive was backed up to, with all of their objects",
        )
}
