//! Prepares a data directory for the next owner of a drive with a tail.
//!
//! The copy and the tail together have all that was acknowledged. A directory is trusted beyond them only if
//! no other owner came after it.

use super::ends;
use super::parts::CopyParts;
use super::restore::{self, complete, has_drive};
use crate::log::copied::owners::{self, Owner};
use crate::log::copied::state::CopyState;
use crate::log::copied::{CopiedLog, TailStore, row_name};
use crate::log::disk::Disk;
use crate::log::format::position::LogPosition;
use crate::log::format::superblock;
use crate::log::recover::boot_of;
use crate::log::segments;
use crate::log::settings::LogParts;
use larder_core::{Error, Result};
use std::path::Path;

/// Keeps the data directory of a server that is not the owner close to the copy, so that a take-over has
/// little to fetch.
pub struct Standby {
    disk: Disk,
    parts: LogParts,
    copy: CopyParts,
    /// The state that the directory has.
    followed: Option<CopyState>,
}

impl Standby {
    /// Creates the standby of the data directory `folder`. Reads nothing yet.
    pub fn new(folder: &Path, parts: &LogParts, copy: &CopyParts) -> Self {
        let disk = Disk::new(folder.to_owned(), parts.trace.clone());
        Self { disk, parts: parts.clone(), copy: copy.clone(), followed: None }
    }

    /// Returns the last generation of the copy, or 0 if there is no copy.
    ///
    /// # Errors
    /// `Denied` if the key is wrong, and errors of the object store.
    pub fn last_generation(&self) -> Result<u32> {
        let last = owners::last_owner(&self.copy.sealed_objects(&self.parts), self.known_generation())?;
        Ok(last.map_or(0, |(last, _)| last))
    }

    /// Fetches the index and the last segment of the newest state. Does nothing if there is no complete copy,
    /// or if this directory was its last owner. Locks the directory meanwhile, and ends early if the work of
    /// this thread is cancelled.
    ///
    /// # Errors
    /// `Exists` if the directory has a drive that must not be overwritten, `Denied` if a key is wrong, and
    /// errors of the object store and of the disk.
    pub fn follow(&mut self) -> Result<()> {
        let _lock = self.disk.lock_root()?;
        let copied = self.copy.copied_log(&self.disk, &self.parts)?;
        let last = owners::last_owner(&copied.objects, self.known_generation())?;
        let Some((last, _)) = last.filter(|(_, owner)| !is_own(&copied, owner)) else { return Ok(()) };
        let newest = owners::newest_state(&copied.objects, last, self.followed.clone())?;
        let Ok(newest) = complete(newest) else { return Ok(()) };
        let local = copied.local();
        let is_known = self.followed.as_ref().is_some_and(|followed| followed.id() == newest.id());
        if !(is_known && local.is_partial && local.state.id() == newest.id()) {
            give_up(&copied, &self.parts, &newest)?;
            restore::fill(&copied, &newest)?;
        }
        self.followed = Some(newest);
        Ok(())
    }

    fn known_generation(&self) -> u32 {
        self.followed.as_ref().map_or(0, |state| state.entries.generation)
    }
}

/// Claims the copy for the generation of `tail`, and gives the directory all that was acknowledged. Returns
/// the state that the new owner continues.
///
/// # Errors
/// `Unavailable` if there is a later owner, and the errors of [`Standby::follow`].
pub(super) fn prepare(
    copied: &CopiedLog,
    parts: &LogParts,
    copy: &CopyParts,
    tail: &dyn TailStore,
) -> Result<Option<CopyState>> {
    let objects = &copied.objects;
    let found = owners::last_owner(objects, copied.local().state.entries.generation)?;
    let last = found.as_ref().map_or(0, |(last, _)| *last);
    if last >= tail.generation() {
        return Err(Error::unavailable("a later owner has taken the drive over"));
    }
    let known = owners::newest_state(objects, last, None)?;
    if known.is_none() && tail.stop() > 0 {
        return Err(restore::gap());
    }
    let was_owner = found.is_some_and(|(_, owner)| is_own(copied, &owner));
    let is_kept = match &known {
        Some(known) if was_owner && copied.local().has_tail => {
            // A database that was lost has nothing that this disk lacks.
            (tail.stop() == 0 || is_intact(copied, parts)?) && has_last_bytes(copied, known, tail)?
        }
        Some(_) => was_owner,
        None => true,
    };
    // Before the marker, which would make an outdated directory look like the last owner's, and would stop a
    // server that has continued the copy without the database.
    if is_kept {
        copied.update(|_| {})?;
    } else {
        replace(copied, parts, &complete(known.clone())?, tail)?;
    }
    let owner = Owner { token: copied.local().token, host: copy.host.clone() };
    owners::claim(objects, last, tail.generation(), &owner)?;
    let entries = known.as_ref().map(|known| known.entries);
    let newest = owners::newest_state(objects, tail.generation(), known)?;
    if is_kept && (entries.is_some() || newest.is_none()) {
        return Ok(newest);
    }
    let newest = complete(newest)?;
    if entries != Some(newest.entries) {
        replace(copied, parts, &newest, tail)?;
    }
    restore::finish(copied, parts, &newest)?;
    Ok(Some(newest))
}

/// Replaces the content of the directory with `state` and the rows after it.
fn replace(copied: &CopiedLog, parts: &LogParts, state: &CopyState, tail: &dyn TailStore) -> Result<()> {
    give_up(copied, parts, state)?;
    restore::fill(copied, state)?;
    restore::append_rest(copied, state, Some(tail))
}

/// Returns true if `owner` is this directory, and it has a whole store.
fn is_own(copied: &CopiedLog, owner: &Owner) -> bool {
    let local = copied.local();
    owner.token == local.token && !local.is_partial && copied.disk.path(superblock::NAME).exists()
}

/// Returns true if the disk has kept all writes. After a power cut, the tail may have more: both are written
/// at the same time.
fn is_intact(copied: &CopiedLog, parts: &LogParts) -> Result<bool> {
    let boot = (!parts.boot_id.is_empty()).then(|| boot_of(&parts.boot_id));
    let is_intact = copied.disk.superblock()?.is_some_and(|found| found.clean || Some(found.boot) == boot);
    Ok(is_intact && !copied.disk.path(segments::SYNC_FAILED).exists())
}

/// Returns true if the disk has the ends of `state` and of the tail. A snapshot of the last owner's directory
/// has its token, but may be older.
fn has_last_bytes(copied: &CopiedLog, state: &CopyState, tail: &dyn TailStore) -> Result<bool> {
    let mut has_them = ends::mark(&copied.disk, state.end.position)? == Some(state.end);
    tail.each_row(state.end.position.0.max(tail.stop().saturating_sub(1)), &mut |row| {
        let bytes = copied.objects.open(&row_name(row.stop), row.body)?;
        has_them &= ends::has_before(&copied.disk, LogPosition(row.stop), &bytes)?;
        Ok(())
    })?;
    Ok(has_them)
}

/// Marks the directory as partial, so that `state` may replace its content.
///
/// # Errors
/// `Exists` if that could lose something.
fn give_up(copied: &CopiedLog, parts: &LogParts, state: &CopyState) -> Result<()> {
    restore::superblock_of(state, parts)?;
    let local = copied.local();
    let is_other = local.state.entries.generation > 0 && local.state.store_id != state.store_id;
    let is_spare = local.is_partial || local.has_tail || !has_drive(&copied.disk);
    if is_other || !is_spare {
        let root = copied.disk.root().display();
        return Err(Error::exists(format!("{root} has a drive that may have files which the copy lacks"))
            .advise("give this server an empty data directory"));
    }
    if local.is_partial && !local.is_detached {
        return Ok(());
    }
    copied.update(|local| (local.is_partial, local.is_detached, local.has_tail) = (true, false, true))
}
