//! Short locks, for editors in a page. One binds all other users at every door, and ends by itself, because a
//! page may be closed at any moment. It never shortens or ends a lock that another program has taken.
//!
//! Owners of a project can also end the locks of all users and programs.

use super::drive_call::DriveCall;
use super::folder::ENTRY_BYTES;
use super::{actor, enter, path_in_text, path_in_url};
use crate::call::ApiCall;
use crate::reply::{Outcome, Reply};
use crate::values::entry::FileDescriber;
use larder_api::Query;
use larder_core::{Error, NodeId, existing};
use larder_drive::{Drive, Lock};
use larder_messages::{EndedLock, EndedLocks, time};
use larder_team::ProjectAction;

/// The lifetime of a lock, in seconds.
const LIFETIME_S: u64 = 120;

/// Locks a file for the caller's user, or renews the lock.
pub(crate) fn take(call: &ApiCall) -> Outcome {
    let by = call.by()?;
    let entered = enter(call, ProjectAction::Write)?;
    let path = path_in_url(call.param("path"))?;
    let drive = &entered.drive;
    let file = drive.resolve(&path)?;
    if !file.is_file() {
        return Err(Error::invalid(format!("{path} is not a file")).into());
    }
    let actor = actor(&entered, by);
    let is_held = match own(drive, file.id, &by.user) {
        Some(lock) if lock.timeout_s == LIFETIME_S => {
            existing(drive.locks().refresh(&actor, &lock.token, LIFETIME_S))?.is_some()
        }
        lock => lock.is_some(),
    };
    if !is_held && let Err(error) = drive.locks().acquire_for_user(&actor, file.id, LIFETIME_S) {
        // Another page of this user may have been faster.
        own(drive, file.id, &by.user).ok_or(error)?;
    }
    // Others may have changed it until it was locked.
    let file = drive.resolve(&path)?;
    Ok(Reply::ok(&FileDescriber::new(&call.team, &entered, by).entry(&path, &file)?))
}

/// Ends that lock, if the caller's user has it.
pub(crate) fn end(call: &ApiCall) -> Outcome {
    let by = call.by()?;
    let entered = enter(call, ProjectAction::Write)?;
    let drive = &entered.drive;
    let file = drive.resolve(&path_in_url(call.param("path"))?)?;
    if let Some(lock) = own(drive, file.id, &by.user).filter(|lock| lock.timeout_s == LIFETIME_S) {
        existing(drive.locks().release(&actor(&entered, by), &lock.token))?;
    }
    Ok(Reply::empty())
}

/// Ends all locks that prevent changes to the path in the query.
pub(crate) fn end_all(call: &ApiCall) -> Outcome {
    // The answer names files, which admins do not see unless they are members.
    end_all_on(&DriveCall::in_project(call, &enter(call, ProjectAction::Read)?)?)
}

/// Does the same on a drive.
pub(crate) fn end_all_on(call: &DriveCall<'_>) -> Outcome {
    let text = Query::from_uri(call.uri)?.text("path")?.unwrap_or_default();
    let path = path_in_text("path", &text)?;
    let node = call.drive.resolve(&path)?.id;
    let ended = call.drive.locks().break_locks(node)?.into_iter().map(|lock| {
        // The file may have other names.
        let other = if lock.root == node { None } else { call.drive.path_of(lock.root).ok() };
        let path = other.as_ref().unwrap_or(&path).to_text();
        EndedLock { user: lock.user, until: time::rfc3339(lock.expires), path }
    });
    let mut text_bytes = 0;
    let locks = ended.take_while(|lock| {
        text_bytes += ENTRY_BYTES + lock.path.len();
        text_bytes <= call.page_bytes()
    });
    Ok(Reply::ok(&EndedLocks { locks: locks.collect() }))
}

/// Returns the lock on a file that spares all clients of `user`.
fn own(drive: &Drive, file: NodeId, user: &str) -> Option<Lock> {
    drive.locks().on(file, user, 1).pop().filter(|lock| lock.spares_user && lock.user == user)
}
