//! Makes a data directory from a state of a copy: the index, the last segment, and holes for all others.
//!
//! What the directory has of that state already stays, so the same work continues an interrupted restore and
//! keeps a standby up to date. Until it is finished, the directory cannot be opened.

use super::ends;
use super::parts::CopyParts;
use crate::log::codec::Codec;
use crate::log::copied::owners::{self, Owner};
use crate::log::copied::state::{self, CopiedFile, CopiedIndex, CopiedSegment, CopyState, Entry};
use crate::log::copied::{CopiedLog, TailStore, in_parallel, row_name};
use crate::log::disk::Disk;
use crate::log::format::position::LogPosition;
use crate::log::format::superblock::{self, DecodedSuperblock, IndexState, Superblock, Version};
use crate::log::index::{self, checksum_of};
use crate::log::recover::{boot_of, check_key};
use crate::log::segments;
use crate::log::settings::LogParts;
use larder_core::{Error, Result, Timestamp, existing};
use std::collections::BTreeMap;
use std::io::IoSlice;
use std::path::Path;

/// What a restored drive does with its copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restore {
    /// It continues the newest state. The former owner stops sending.
    Continue,
    /// It shows a state, and changes nothing in the copy.
    Look {
        /// The time of that state, or `None` for the newest one.
        at: Option<Timestamp>,
    },
}

/// The result of [`restore`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The time at which the state was stored.
    pub as_of: Timestamp,
    /// The number of bytes that were fetched.
    pub received_bytes: u64,
}

/// Restores a drive into `folder`, or continues an interrupted restore. Files are fetched when they are read.
///
/// # Errors
/// `NotFound` if there is no complete copy, or none of that time. `Denied` if a key is wrong. `Exists` if the
/// folder has a drive. `Conflict` if another restore runs at the same time. Errors of the object store and of
/// the disk.
pub fn restore(folder: &Path, parts: &LogParts, copy: &CopyParts, how: Restore) -> Result<Restored> {
    let disk = Disk::new(folder.to_owned(), parts.trace.clone());
    let _lock = disk.lock_root()?;
    let copied = copy.copied_log(&disk, parts)?;
    let objects = &copied.objects;
    if has_drive(&disk) && !copied.local().is_partial {
        return Err(Error::exists(format!("{} has a drive already", folder.display())));
    }
    let last = owners::last_owner(objects, 0)?.map_or(0, |(last, _)| last);
    let mut state = complete(owners::newest_state(objects, last, None)?)?;
    // Before the former owner is stopped.
    superblock_of(&state, parts)?;
    if let Restore::Look { at: Some(at) } = how {
        let found = owners::state_at(objects, &state, at)?.filter(|found| found.index.is_some());
        state = found.ok_or_else(|| Error::not_found("the copy has no state of that time or before"))?;
    }
    copied.update(|local| (local.is_partial, local.is_detached) = (true, how != Restore::Continue))?;
    let as_of = if how == Restore::Continue {
        let owner = Owner { token: copied.local().token, host: copy.host.clone() };
        let generation = owners::unique_generation(objects, last)?;
        owners::claim(objects, last, generation, &owner)?;
        state = complete(owners::newest_state(objects, generation, Some(state))?)?;
        fill(&copied, &state)?;
        if let Some(other) = owners::owner(objects, generation + 1)? {
            return Err(Error::conflict(format!("{} restores this copy, too", other.host)));
        }
        // From now on, whatever the former owner still stores does not count.
        let as_of = state.time;
        state.advance(generation, (copy.now)(), Vec::new());
        owners::store(objects, state.entries, &state::encode(&Entry::State(Box::new(state.clone()))))?;
        as_of
    } else {
        fill(&copied, &state).map(|()| state.time)?
    };
    append_rest(&copied, &state, None)?;
    finish(&copied, parts, &state)?;
    Ok(Restored { as_of, received_bytes: objects.traffic().received_bytes })
}

/// Returns true if `disk` has a store, or a part of one.
pub(super) fn has_drive(disk: &Disk) -> bool {
    disk.path(superblock::NAME).exists() || segments::numbers(disk).is_ok_and(|numbers| !numbers.is_empty())
}

/// Returns `state` if a drive can be restored from it.
pub(super) fn complete(state: Option<CopyState>) -> Result<CopyState> {
    let state = state.ok_or_else(|| Error::not_found("there is no copy of a drive at this address"))?;
    index_of(&state)?;
    Ok(state)
}

fn index_of(state: &CopyState) -> Result<&CopiedIndex> {
    state
        .index
        .as_ref()
        .ok_or_else(|| Error::not_found("the copy is not complete yet: its server has more to send"))
}

/// Returns the superblock for a directory that was filled with `state`.
///
/// # Errors
/// `Denied` if the drive has another encryption key, and `Unsupported` if it has a later format.
pub(super) fn superblock_of(state: &CopyState, parts: &LogParts) -> Result<Superblock> {
    let DecodedSuperblock::Whole(found) = Superblock::decode(&index_of(state)?.superblock) else {
        return Err(Error::unsupported("the copy was written by another version of Larder"));
    };
    check_key(&found, &Codec::new(parts.key.as_ref()))?;
    Ok(Superblock {
        version: Version::Four,
        index: IndexState::Usable,
        boot: boot_of(&parts.boot_id),
        has_segment_list: false,
        clean: false,
        ..found
    })
}

/// Brings a partial directory to `state`, without the bytes that follow its pieces.
pub(super) fn fill(copied: &CopiedLog, state: &CopyState) -> Result<()> {
    let disk = &copied.disk;
    let index = index_of(state)?;
    let before = copied.local();
    // Only a directory that was never opened still has the index of its state.
    let has_index = before.state.index.as_ref() == Some(index) && !disk.path(superblock::NAME).exists();
    let kept = kept_segments(&before.state, state);
    // What is about to be overwritten must not count as present after a crash.
    copied.update(|local| {
        local.state.segments = kept.clone();
        local.state.index = local.state.index.take().filter(|_| has_index);
        local.has_holes |= state.finished_before() > 0;
    })?;
    disk.remove(superblock::NAME)?;
    disk.make_folder(segments::FOLDER)?;
    fill_segments(copied, state, &kept)?;
    if !has_index {
        fill_index(copied, &index.files)?;
    }
    for file in state.files.iter().filter(|file| !has_file(disk, &file.name, file)) {
        disk.replace(&file.name, &state::unpack(&file.object, &copied.objects.get(&file.object)?)?)?;
    }
    copied.update(|local| local.state = state.clone())?;
    let replayed = state.segments.range(index.complete_to.segment()..).map(|(number, _)| *number);
    in_parallel(&replayed.collect::<Vec<u32>>(), |number| {
        let file = disk.open(&segments::name(*number))?;
        if copied.lacks_head(*number, &file) { copied.write_head(*number, &file) } else { Ok(false) }
    })
    .map(drop)
}

/// Returns the pieces of `before` that are of use for `state`. Only equal names show equal bytes: a former
/// owner may have sent some that its successor never saw.
fn kept_segments(before: &CopyState, state: &CopyState) -> BTreeMap<u32, CopiedSegment> {
    let mut kept = before.segments.clone();
    kept.retain(|number, own| {
        let Some(wanted) = state.segments.get(number) else { return false };
        let same = own.pieces.iter().zip(&wanted.pieces).take_while(|(own, wanted)| own == wanted).count();
        own.pieces.truncate(same);
        // A finished segment may have holes, and the last one must not.
        if wanted.is_finished { same == wanted.pieces.len() } else { !own.is_finished }
    });
    kept
}

fn fill_segments(copied: &CopiedLog, state: &CopyState, kept: &BTreeMap<u32, CopiedSegment>) -> Result<()> {
    let disk = &copied.disk;
    for number in segments::numbers(disk)?.into_iter().filter(|number| !kept.contains_key(number)) {
        disk.remove(&segments::name(number))?;
    }
    let mut changed = Vec::new();
    for (number, segment) in &state.segments {
        let name = segments::name(*number);
        let file = existing(disk.open(&name))?.map_or_else(|| disk.create(&name), Ok)?;
        let len = file.len()?;
        let have = kept.get(number).map_or(0, CopiedSegment::len);
        let have = if len >= have.into() { have } else { 0 };
        if have == segment.len() && len == u64::from(have) {
            continue;
        }
        file.truncate(have.into())?;
        file.truncate(segment.len().into())?;
        let pieces = segment.named_pieces(*number).filter(|(_, range)| range.start >= have);
        in_parallel(&pieces.filter(|_| !segment.is_finished).collect::<Vec<_>>(), |(name, range)| {
            file.write_at(&mut [IoSlice::new(&copied.objects.get(name)?)], range.start.into())
        })?;
        changed.push(name);
    }
    // After all of them, so that they share a commit of the file system's journal.
    changed.iter().try_for_each(|name| disk.open(name)?.sync())?;
    disk.sync_folder(segments::FOLDER)
}

fn fill_index(copied: &CopiedLog, files: &[CopiedFile]) -> Result<()> {
    let disk = &copied.disk;
    let folders = index::keep_only(disk, |name| files.iter().any(|file| file.name == name))?;
    in_parallel(files, |file| {
        let name = format!("{}/{}", folders[1], file.name);
        if has_file(disk, &name, file) {
            return disk.open(&name)?.sync();
        }
        let content = state::unpack(&file.object, &copied.objects.get(&file.object)?)?;
        let written = disk.create(&name)?;
        written.write_at(&mut [IoSlice::new(&content)], 0)?;
        written.sync()
    })?;
    folders.iter().try_for_each(|folder| disk.sync_folder(folder))
}

fn has_file(disk: &Disk, name: &str, file: &CopiedFile) -> bool {
    disk.read(name).ok().flatten().is_some_and(|content| checksum_of(&content) == file.checksum)
}

/// Appends what follows the pieces of `state` to a directory that was filled with it.
///
/// # Errors
/// `Corrupt` if the rows of the tail begin after the end of the state, and `Conflict` if they have other
/// bytes before it.
pub(super) fn append_rest(copied: &CopiedLog, state: &CopyState, tail: Option<&dyn TailStore>) -> Result<()> {
    let disk = &copied.disk;
    let mut files = BTreeMap::new();
    // Writes `bytes`, which end at `stop`.
    let mut write = |stop: LogPosition, bytes: &[u8]| {
        let name = segments::name(stop.segment());
        let file = existing(disk.open(&name))?.map_or_else(|| disk.create(&name), Ok)?;
        file.write_at(&mut [IoSlice::new(bytes)], u64::from(stop.offset()) - bytes.len() as u64)?;
        files.insert(stop.segment(), file);
        Ok(())
    };
    let mut end = state.end.position;
    write(end, &state.added)?;
    if let Some(tail) = tail {
        // With the row that stops at the end of the state, to compare it.
        tail.each_row(end.0 - 1, &mut |row| {
            if row.start > end.0 {
                return Err(gap());
            }
            let bytes = copied.objects.open(&row_name(row.stop), row.body)?;
            let new = bytes.len().min(row.stop.saturating_sub(end.0) as usize);
            let (known, new) = bytes.split_at(bytes.len() - new);
            if row.start < end.0 && !ends::has_before(disk, end, known)? {
                return Err(Error::conflict("the copy was continued without the database")
                    .advise("start the server that has continued it first, with --drive"));
            }
            end = LogPosition(row.stop);
            write(end, new)
        })?;
        if end.0 < tail.stop() {
            return Err(gap());
        }
    }
    files.values().try_for_each(|file| file.sync())?;
    disk.sync_folder(segments::FOLDER)
}

/// Lets a directory be opened that has all of `state`.
pub(super) fn finish(copied: &CopiedLog, parts: &LogParts, state: &CopyState) -> Result<()> {
    let disk = &copied.disk;
    disk.remove(segments::SYNC_FAILED)?;
    disk.replace(superblock::NAME, &superblock_of(state, parts)?.encode())?;
    copied.update(|local| {
        local.state = state.clone();
        local.is_partial = false;
    })
}

/// Returns the error for a tail that does not continue the copy.
pub(super) fn gap() -> Error {
    Error::corrupt("the database continues a later state than the copy has")
        .advise("name the bucket and the prefix that this drive has used, with all of their objects")
}
