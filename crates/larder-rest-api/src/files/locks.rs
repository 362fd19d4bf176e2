//! Short-lived locks for in-browser editors.
//!
//! Such a lock applies to all other users on every frontend. It expires on its own, because a
//! browser tab can be closed at any moment. It never shortens or releases a lock that another
//! application has taken.
//!
//! A project's owners can also break the locks of any user or application.

use super::drive_call::DriveCall;
use super::folder::ENTRY_BYTES;
use super::{actor, open_project, parse_path, parse_url_path};
use crate::call::ApiCall;
use crate::reply::{HandlerResult, Reply};
use crate::values::entry::FileDescriber;
use larder_api_common::Query;
use larder_core::{Error, NodeId, existing};
use larder_drive::{Drive, Lock};
use larder_rest_proto::{ReleasedLock, ReleasedLocks, time};
use larder_services::ProjectAction;

/// The lifetime of a lock, in seconds.
const LOCK_TIMEOUT_SECS: u64 = 120;

/// Locks a file for the caller's user, or renews the lock.
pub(crate) fn acquire(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    let handle = open_project(call, ProjectAction::Write)?;
    let path = parse_url_path(call.param("path"))?;
    let drive = &handle.drive;
    let file = drive.resolve(&path)?;
    if !file.is_file() {
        return Err(Error::invalid(format!("{path} is not a file")).into());
    }

    let actor = actor(&handle, caller);
    let is_held = match find_user_lock(drive, file.id, &caller.user) {
        Some(lock) if is_editor_lock(&lock) => {
            let refreshed = drive
                .locks()
                .refresh(&actor, &lock.token, LOCK_TIMEOUT_SECS);
            existing(refreshed)?.is_some()
        }
        // Another of the user's applications has locked the file.
        Some(_) => true,
        None => false,
    };
    if !is_held {
        let acquired = drive
            .locks()
            .acquire_for_user(&actor, file.id, "", LOCK_TIMEOUT_SECS);
        // Ignore a failure if another of this user's tabs has just taken the lock.
        if let Err(error) = acquired
            && find_user_lock(drive, file.id, &caller.user).is_none()
        {
            return Err(error.into());
        }
    }

    // Resolve the file again, because others may have changed it before it was locked.
    let file = drive.resolve(&path)?;
    Ok(Reply::ok(
        &FileDescriber::new(&call.services, &handle, caller).entry(&path, &file)?,
    ))
}

/// Releases the editor lock on a file, if the calling user holds it.
pub(crate) fn release(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    let handle = open_project(call, ProjectAction::Write)?;
    let drive = &handle.drive;
    let file = drive.resolve(&parse_url_path(call.param("path"))?)?;
    if let Some(lock) = find_user_lock(drive, file.id, &caller.user)
        && is_editor_lock(&lock)
    {
        // The lock may have expired in the meantime.
        existing(drive.locks().release(&actor(&handle, caller), &lock.token))?;
    }
    Ok(Reply::empty())
}

/// Breaks all locks that prevent changes to the path in the query.
pub(crate) fn break_all(call: &ApiCall) -> HandlerResult {
    // Require read access, because the response contains file paths, which admins may not see
    // unless they are members.
    break_all_on_drive(&DriveCall::in_project(
        call,
        &open_project(call, ProjectAction::Read)?,
    )?)
}

/// The drive-level part of `break_all`.
pub(crate) fn break_all_on_drive(call: &DriveCall<'_>) -> HandlerResult {
    let text = Query::from_uri(call.uri)?.text("path")?.unwrap_or_default();
    let path = parse_path("path", &text)?;
    let node = call.drive.resolve(&path)?.id;
    let broken = call.drive.locks().break_locks(node)?;

    let mut locks = Vec::new();
    let mut text_bytes = 0;
    for lock in broken {
        // For a lock on the requested node itself, report the requested path. `path_of` could
        // return another hard link to the same file.
        let lock_path = if lock.root == node {
            None
        } else {
            call.drive.path_of(lock.root).ok()
        };
        let path = lock_path.as_ref().unwrap_or(&path).to_text();

        text_bytes += ENTRY_BYTES + path.len();
        if text_bytes > call.page_bytes() {
            break;
        }
        locks.push(ReleasedLock {
            user: lock.user,
            expires: time::rfc3339(lock.expires),
            path,
        });
    }
    Ok(Reply::ok(&ReleasedLocks { locks }))
}

/// Returns true for a lock taken by [`acquire`], which is recognized by its timeout.
fn is_editor_lock(lock: &Lock) -> bool {
    lock.timeout_s == LOCK_TIMEOUT_SECS
}

/// Returns the lock that `user` holds on a file, if it is of the kind that lets all of that user's
/// clients keep writing.
fn find_user_lock(drive: &Drive, file: NodeId, user: &str) -> Option<Lock> {
    // One lock is enough, because `on_node` prefers the locks that `user` holds.
    drive
        .locks()
        .on_node(file, user, 1)
        .pop()
        .filter(|lock| lock.exempts_holder && lock.user == user)
}
