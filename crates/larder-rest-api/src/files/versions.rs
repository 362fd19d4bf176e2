//! Earlier versions of a path: lists them, restores one, or permanently deletes them.

use super::drive_call::{DriveCall, requires_root_error};
use super::trash::respond;
use super::{actor, open_project, parse_path};
use crate::call::{ApiCall, json};
use crate::create::run_idempotent;
use crate::page::invalid_cursor;
use crate::reply::{HandlerResult, Reply};
use crate::values::author::change_author;
use larder_api_common::{Failure, Query};
use larder_core::{DrivePath, NodeId, Result, Timestamp};
use larder_drive::{RestorePoint, VersionEntry};
use larder_rest_proto::{FileType, FileVersion, PurgedVersions, VersionToRestore, time};
use larder_services::{ProjectAction, RecordPage};
use larder_store::catalog::RecordCursor;
use std::collections::HashMap;

/// Typical size of a listed version in bytes, excluding its current path.
const VERSION_BYTES: usize = 300;

/// Lists the versions of the path in the query, newest first. A page is cut short if the versions'
/// current paths are long.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    list_on_drive(&DriveCall::in_project(
        call,
        &open_project(call, ProjectAction::Read)?,
    )?)
}

/// The drive-level part of `list`.
pub(crate) fn list_on_drive(call: &DriveCall<'_>) -> HandlerResult {
    let path_text = Query::from_uri(call.uri)?
        .text("path")?
        .ok_or_else(|| Failure::invalid("path", "missing"))?;
    let path = parse_path("path", &path_text)?;
    let drive = call.drive;
    if let Some(user) = call.mount_user {
        user.check_location(drive, &path)?;
    }

    let to_entry = |(state, current_path): (VersionEntry, Option<String>)| {
        let deleted = match path.names().last() {
            Some(name) if state.deleted => !drive.history().ended_with_save(&state, name)?,
            _ => false,
        };
        Ok(FileVersion {
            number: state.number,
            kind: FileType::from_kind(state.node.kind),
            size: state.node.size_bytes(),
            modified_at: time::rfc3339(state.node.mtime),
            since: time::rfc3339(state.since),
            until: state.until.map(time::rfc3339),
            deleted,
            thinned_before: state.thinned_before,
            now_at: current_path,
            by: change_author(drive.history().version_author(&state)?),
        })
    };
    call.page_request(&path_text)?.single_read().fill(
        |after, limit| read_versions(call, &path, after, limit),
        to_entry,
    )
}

/// Returns a page of the versions of `path`, newest first. A version of a file that has moved comes
/// with the file's current path.
fn read_versions(
    call: &DriveCall<'_>,
    path: &DrivePath,
    after: Option<&RecordCursor>,
    limit: usize,
) -> Result<RecordPage<(VersionEntry, Option<String>)>> {
    let history = call.drive.history();
    // `states` is sorted by end time, oldest first, so the page is filled by popping from the back.
    let mut states = match after {
        None => history.versions_near(path, RestorePoint::Latest)?,
        Some(cursor) => {
            let before = decode_cursor(&cursor.0)?;
            let mut states = history.versions_near(path, RestorePoint::At(Timestamp(before)))?;
            // The cursor is the end time of the previous page's oldest version. Keep only the
            // versions that ended earlier.
            states.truncate(states.partition_point(|state| end_ns(state) < before));
            states
        }
    };
    if let Some(user) = call.mount_user {
        states.retain(|state| (user.may_read)(&state.node));
    }

    let mut paths: HashMap<NodeId, Option<String>> = HashMap::new();
    let mut text_bytes = 0;
    let mut items = Vec::new();
    while items.len() < limit && text_bytes < call.page_bytes() {
        let Some(state) = states.pop() else { break };
        let current_path = paths
            .entry(state.node.id)
            .or_insert_with(|| history.moved_to(&state, path).map(|moved| moved.to_text()))
            .clone();
        text_bytes += VERSION_BYTES + current_path.as_ref().map_or(0, String::len);
        items.push((state, current_path));
    }

    let has_more = !states.is_empty();
    let next = match items.last() {
        Some((last, _)) if has_more => Some(RecordCursor(end_ns(last).to_be_bytes().to_vec())),
        _ => None,
    };
    Ok(RecordPage { items, next })
}

/// Restores an earlier version. The state that it replaces becomes an earlier version itself.
pub(crate) fn restore(call: &ApiCall) -> HandlerResult {
    let request = RestoreRequest::parse(&call.body)?;
    // Use the idempotency key. If the request has no version number or time, a retry would
    // otherwise bring back the state that the first restore replaced.
    run_idempotent(call, |ids| {
        let handle = open_project(call, ProjectAction::Write)?;
        let mut call = DriveCall::in_project(call, &handle)?;
        call.actor.op_id = ids.map(|ids| ids.id(0));
        request.restore(&call)
    })
}

/// Like `restore`, but on a drive without a server.
pub(crate) fn restore_on_drive(call: &DriveCall<'_>) -> HandlerResult {
    RestoreRequest::parse(call.body)?.restore(call)
}

/// A validated [`VersionToRestore`].
struct RestoreRequest {
    path: DrivePath,
    point: RestorePoint,
    to: Option<DrivePath>,
}

impl RestoreRequest {
    fn parse(body: &[u8]) -> Result<Self, Failure> {
        let VersionToRestore {
            path,
            number,
            at,
            to,
        } = json(body)?;
        let path = parse_path("path", &path)?;
        let to = to.map(|to| parse_path("to", &to)).transpose()?;
        let point = match (number, at) {
            (Some(_), Some(_)) => {
                return Err(Failure::invalid("number", "cannot be combined with a time"));
            }
            (Some(number), None) => RestorePoint::Version(number),
            (None, Some(at)) => RestorePoint::At(time::parse("at", &at)?),
            (None, None) => RestorePoint::Latest,
        };
        Ok(Self { path, point, to })
    }

    fn restore(&self, call: &DriveCall<'_>) -> HandlerResult {
        let point = match call.mount_user {
            Some(_) if self.to.is_some() => {
                return Err(requires_root_error("only root may restore to another path").into());
            }
            Some(user) => user.check_restore(call.drive, &self.path, self.point)?,
            None => self.point,
        };
        respond(call, || {
            call.drive.history().with_links(&*call.has_link).restore(
                &call.actor,
                &self.path,
                point,
                self.to.as_ref(),
            )
        })
    }
}

/// Permanently deletes an earlier version.
pub(crate) fn purge(call: &ApiCall) -> HandlerResult {
    let path = parse_path("path", &call.param_or_query("path")?)?;
    let until = time::parse("until", &call.param_or_query("until")?)?;
    let handle = open_project(call, ProjectAction::Manage)?;
    handle
        .drive
        .history()
        .purge_version(&actor(&handle, call.require_caller()?), &path, until)?;
    call.services
        .audit()
        .record_purge(call.require_caller()?, &handle);
    Ok(Reply::empty())
}

/// Permanently deletes all earlier versions of a file.
pub(crate) fn purge_all(call: &ApiCall) -> HandlerResult {
    let path = parse_path("path", &call.param_or_query("path")?)?;
    let caller = call.require_caller()?;
    let handle = open_project(call, ProjectAction::Manage)?;
    let file = handle.drive.resolve(&path)?;
    let history = handle.drive.history();
    let purged = history.purge_versions(&actor(&handle, caller), &file);
    // A purge that was interrupted may have deleted some versions.
    let may_have_purged = file.is_file() && !matches!(purged, Ok(0));
    if may_have_purged {
        call.services.audit().record_purge(caller, &handle);
    }
    let purged = purged?;

    // The path's history still has the versions of other files that were once at this path.
    let kept = history
        .versions(&path)?
        .iter()
        .filter(|state| state.node.id != file.id)
        .count() as u64;
    Ok(Reply::ok(&PurgedVersions { purged, kept }))
}

/// Returns a version's end time in nanoseconds, or `i64::MAX` for the current version.
fn end_ns(state: &VersionEntry) -> i64 {
    state.until.map_or(i64::MAX, |until| until.0)
}

/// Decodes a cursor to the end time of the last version listed.
fn decode_cursor(cursor: &[u8]) -> Result<i64> {
    cursor
        .try_into()
        .map(i64::from_be_bytes)
        .map_err(|_| invalid_cursor())
}
