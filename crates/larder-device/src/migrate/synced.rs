//! Hands the state of synced folders over to their logins.
//!
//! Up to 6d78432d, a pair's record and the name of its directory contained the server's URL instead
//! of the login's ID, and so did the name of a project's pool of IDs. There was no `location.json`.
//!
//! The journal is not rewritten. The local folder is not touched either, because its disk may be
//! missing. The folder's next run moves its marker file.

use super::logins::account_at;
use super::{io_error, lock, sync_folder, unless_full, wait_for_lock};
use crate::credentials::RegisteredServer;
use crate::folders::pair::{PAIR_FILE, PairRecord, SyncPair, ids_directory};
use larder_core::{DrivePath, Error, ErrorKind, Result};
use larder_rest_proto::{DeviceFolder, FolderState};
use larder_store::log::Disk;
use larder_sync::folder::{JournalOwner, LOCATION_FILE, PairLocation, has_journal};
use larder_system::directory_format::{Age, SYNC_STATE};
use std::path::{Path, PathBuf};

/// What the user can do about a journal that cannot be read.
const DAMAGED_HINT: &str = "restore that directory from a backup, or sync once with --start-over, \
    which keeps both versions of files that differ, and brings back the files that were deleted on \
    only one side";

/// What the migration needs to know about the logins.
struct Logins<'a> {
    /// The URLs of the servers that this machine is logged in to.
    urls: Vec<String>,
    /// Returns the ID that owns the state for a URL.
    account_at: &'a dyn Fn(&str) -> Result<String>,
}

/// Migrates the pairs in `state_root`. A pair whose journal cannot be read stays as it is.
///
/// # Errors
/// `Unsupported` if a newer version has written the state. `Conflict` if a process is syncing a
/// pair, or disk errors. The next call tries such a pair again, and the others are migrated anyway.
pub(super) fn migrate(state_root: &Path) -> Result<()> {
    if !state_root.is_dir() || matches!(SYNC_STATE.check(state_root)?, Age::Current) {
        return Ok(());
    }
    migrate_all(state_root)
}

fn migrate_all(state_root: &Path) -> Result<()> {
    let logins = Logins {
        urls: RegisteredServer::registered_urls(),
        account_at: &account_at,
    };
    migrate_with(state_root, &logins)
}

fn migrate_with(state_root: &Path, logins: &Logins<'_>) -> Result<()> {
    // The threads of a device's folders call this too.
    let _lock = wait_for_lock(state_root)?;

    let mut result = Ok(());
    for pair in SyncPair::all(state_root) {
        result = result.and(adopt(state_root, &pair, logins));
    }
    result?;
    unless_full(SYNC_STATE.record(state_root))
}

/// Migrates one pair. Saving its record is the step that decides, and a later call finishes what
/// comes after that step.
fn adopt(state_root: &Path, pair: &SyncPair, logins: &Logins<'_>) -> Result<()> {
    let is_done = !has_url(pair) && pair.data == pair.usual_directory(state_root);
    if is_done || !has_journal(&pair.data) {
        return Ok(());
    }
    let _lock = lock(&pair.data)?;
    if !has_url(pair) {
        return move_directory(state_root, pair);
    }

    let Some(adoption) = Adoption::plan(state_root, pair, logins)? else {
        return Ok(());
    };
    if let Err(error) = adoption.prepare().and_then(|()| adoption.commit()) {
        adoption.roll_back();
        return Err(error);
    }
    move_directory(state_root, &adoption.pair)
}

/// The changes to one pair.
struct Adoption {
    /// The pair with its new owner, still in its old directory.
    pair: SyncPair,
    device_id: String,
    /// `None` if 0.1.0 has started over with the same folders. That newer journal stays in charge.
    location: Option<PairLocation>,
    /// The old and the new directory of the project's pool of IDs, if the pool has to move.
    ids: Option<[PathBuf; 2]>,
}

impl Adoption {
    /// Returns `None` if the pair's state cannot be understood.
    fn plan(state_root: &Path, pair: &SyncPair, logins: &Logins<'_>) -> Result<Option<Self>> {
        let JournalOwner { project, marker } = match JournalOwner::read(&pair.data) {
            Err(error) if matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::Unsupported) => {
                return Ok(None);
            }
            read => read?,
        };
        let Some((url, path)) = split_remote(&pair.remote, &project, &logins.urls) else {
            return Ok(None);
        };
        let account = (logins.account_at)(url)?;

        let adopted = SyncPair::new(
            state_root,
            &account,
            &format!("{project}/{path}"),
            &pair.local,
        );
        let location = if has_journal(&adopted.data) {
            None
        } else {
            Some(PairLocation::new(marker, DrivePath::parse(path)?))
        };
        let ids = [url, &account].map(|owner| ids_directory(state_root, owner, &project));
        let must_move_ids = ids[0].exists() && !ids[1].exists();

        Ok(Some(Self {
            pair: SyncPair {
                data: pair.data.clone(),
                ..adopted
            },
            device_id: PairRecord::read(&pair.data)
                .map(|record| record.device_id)
                .unwrap_or_default(),
            location,
            ids: must_move_ids.then_some(ids),
        }))
    }

    /// Makes the changes after which the pair still works with the release that wrote it.
    fn prepare(&self) -> Result<()> {
        if let Some(location) = &self.location {
            location.save(&self.pair.data)?;
        }
        match &self.ids {
            Some([old, new]) => rename(old, new),
            None => Ok(()),
        }
    }

    fn commit(&self) -> Result<()> {
        self.pair.save(&self.device_id)
    }

    /// Undoes a failed attempt. Anything that remains is replaced by the next attempt.
    fn roll_back(&self) {
        let data = &self.pair.data;
        // The record may have been replaced, and only the flush have failed.
        if PairRecord::read(data).is_some_and(|record| record.remote == self.pair.remote) {
            return;
        }

        if let Some([old, new]) = &self.ids {
            let _ = rename(new, old);
        }
        let _ = std::fs::remove_file(data.join(LOCATION_FILE));
        for name in [LOCATION_FILE, PAIR_FILE] {
            let _ = std::fs::remove_file(data.join(format!("{name}.new")));
        }
    }
}

/// Gives a pair's directory the name for its login, unless a newer journal has that name. An old
/// program then no longer finds the journal, which it would cut off at the first unknown record.
fn move_directory(state_root: &Path, pair: &SyncPair) -> Result<()> {
    let target = pair.usual_directory(state_root);
    if has_journal(&target) {
        return Ok(());
    }

    // A dry run or a refused run leaves a directory without any common state.
    if target.exists() {
        let _lock = lock(&target)?;
        std::fs::remove_dir_all(&target).map_err(io_error(&target))?;
    }
    rename(&pair.data, &target)
}

/// Splits `URL/PROJECT/PATH` into the URL and the path. A URL may have a path too, which may even
/// contain the project's ID, so the known `urls` come first.
fn split_remote<'a>(remote: &'a str, project: &str, urls: &[String]) -> Option<(&'a str, &'a str)> {
    let separator = format!("/{project}/");
    let host = remote.find("://")? + "://".len();
    let known = urls
        .iter()
        .filter(|url| remote.starts_with(&format!("{url}{separator}")));
    let url_length = match known.map(String::len).max() {
        Some(length) => length,
        None => host + remote[host..].find(&separator)?,
    };
    Some((
        &remote[..url_length],
        &remote[url_length + separator.len()..],
    ))
}

/// Returns true if the pair's record starts with a server's URL.
fn has_url(pair: &SyncPair) -> bool {
    ["http://", "https://"]
        .iter()
        .any(|scheme| pair.remote.starts_with(scheme))
}

/// Returns the pairs of the server at `url` that have not been migrated, and whose local folder has
/// no other journal.
fn left_behind(state_root: &Path, url: &str) -> Vec<SyncPair> {
    let mut pairs = SyncPair::all(state_root);
    pairs.retain(|pair| has_journal(&pair.data));

    let (mut old, current): (Vec<_>, Vec<_>) = pairs.into_iter().partition(has_url);
    old.retain(|pair| {
        pair.belongs_to(url) && !current.iter().any(|other| other.local == pair.local)
    });
    old
}

/// Migrates what was left at the start of the process, and checks that `local` can continue from
/// its journal. With `start_over`, the journal need not be readable.
///
/// # Errors
/// `Unsupported` if a newer version has written the state. `Unavailable` while an earlier version
/// is syncing the folder, `Corrupt` if its journal cannot be read, and disk errors.
pub(crate) fn prepare_run(
    state_root: &Path,
    url: &str,
    local: &Path,
    start_over: bool,
) -> Result<()> {
    SYNC_STATE.check(state_root)?;
    Disk::new(state_root.to_owned(), None).create_root()?;

    // The user may also have restored an old journal since the migration.
    let is_left = left_behind(state_root, url)
        .iter()
        .any(|pair| pair.local == local);
    let migrated = if is_left {
        migrate_all(state_root)
    } else {
        migrate(state_root)
    };
    check_adopted(state_root, url, local, start_over, migrated)
}

fn check_adopted(
    state_root: &Path,
    url: &str,
    local: &Path,
    start_over: bool,
    migrated: Result<()>,
) -> Result<()> {
    let mut pairs = left_behind(state_root, url).into_iter();
    let Some(pair) = pairs.find(|pair| pair.local == local) else {
        return Ok(());
    };

    if pair.is_running() {
        let message = format!(
            "an earlier version of Larder is still syncing {}",
            local.display()
        );
        return Err(Error::unavailable(message).with_hint("stop that program"));
    }
    if JournalOwner::read(&pair.data).is_ok() {
        migrated.map_err(|error| error.context("upgrading the sync state"))?;
    }
    if start_over {
        return Ok(());
    }
    Err(Error::corrupt(damaged_reason(&pair)).with_hint(DAMAGED_HINT))
}

/// Describes the folders of the server at `url` whose journals could not be migrated.
pub(crate) fn kept(state_root: &Path, url: &str) -> Vec<DeviceFolder> {
    // Until the migration has finished, it may still succeed.
    if !matches!(SYNC_STATE.check(state_root), Ok(Age::Current)) {
        return Vec::new();
    }
    let describe = |pair: SyncPair| DeviceFolder {
        local_path: pair.local.display().to_string(),
        remote_path: pair.remote[url.len() + 1..].to_owned(),
        schedule_id: None,
        state: FolderState::Failed,
        reason: Some(damaged_reason(&pair)),
        next_step: Some(format!(
            "To go on syncing the folder, {DAMAGED_HINT}. Otherwise, delete that directory."
        )),
    };
    left_behind(state_root, url)
        .into_iter()
        .map(describe)
        .collect()
}

fn damaged_reason(pair: &SyncPair) -> String {
    format!("the sync state in {} cannot be read", pair.data.display())
}

/// Durably renames an entry of the state root.
fn rename(from: &Path, to: &Path) -> Result<()> {
    std::fs::rename(from, to).map_err(io_error(from))?;
    sync_folder(to.parent().expect("a joined path has a parent"))
}

#[cfg(test)]
mod tests;
