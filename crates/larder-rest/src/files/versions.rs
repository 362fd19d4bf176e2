//! Earlier versions of a path: lists them, brings one back, and deletes one for good.

use super::drive_call::{DriveCall, refusal};
use super::trash::restored;
use super::{actor, enter, path_in_text};
use crate::call::{ApiCall, json};
use crate::create::once;
use crate::page::wrong_cursor;
use crate::reply::{Outcome, Reply};
use crate::values::author::change_author;
use larder_api::{Failure, Query};
use larder_core::{DrivePath, NodeId, Result, Timestamp};
use larder_drive::{RestorePoint, VersionEntry};
use larder_messages::{FileType, FileVersion, VersionToRestore, time};
use larder_store::catalog::RecordCursor;
use larder_team::{ProjectAction, RecordPage};
use std::collections::HashMap;

/// The usual length of a version in a list without its present path, in bytes.
const VERSION_BYTES: usize = 300;

/// Lists the states of the path in the query, newest first. A page ends early if present paths are long.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    list_on(&DriveCall::in_project(call, &enter(call, ProjectAction::Read)?)?)
}

/// Does the same on a drive.
pub(crate) fn list_on(call: &DriveCall<'_>) -> Outcome {
    let text = Query::from_uri(call.uri)?.text("path")?.ok_or_else(|| Failure::invalid("path", "missing"))?;
    let path = path_in_text("path", &text)?;
    let drive = call.drive;
    if let Some(user) = call.mount_user {
        user.check_place(drive, &path)?;
    }
    let read = |after: Option<&RecordCursor>,
                limit: usize|
     -> Result<RecordPage<(VersionEntry, Option<String>)>> {
        let before = after.map(|cursor| ended_at(&cursor.0)).transpose()?;
        let wanted = before.map_or(RestorePoint::Latest, |before| RestorePoint::At(Timestamp(before)));
        let mut states = drive.history().versions_near(&path, wanted)?;
        // They are sorted by their ends.
        let end = before.map_or(states.len(), |before| states.partition_point(|state| until(state) < before));
        states.truncate(end);
        states.retain(|state| call.mount_user.is_none_or(|user| (user.may_read)(&state.node)));
        let mut paths: HashMap<NodeId, Option<String>> = HashMap::new();
        let mut text_bytes = 0;
        let mut items = Vec::new();
        while items.len() < limit
            && text_bytes < call.page_bytes()
            && let Some(state) = states.pop()
        {
            let now_at = || drive.history().moved_to(&state, &path).map(|now| now.to_text());
            let now_at = paths.entry(state.node.id).or_insert_with(now_at).clone();
            text_bytes += VERSION_BYTES + now_at.as_ref().map_or(0, String::len);
            items.push((state, now_at));
        }
        let last = items.last().filter(|_| !states.is_empty());
        let next = last.map(|(last, _)| RecordCursor(until(last).to_be_bytes().to_vec()));
        Ok(RecordPage { items, next })
    };
    let shown = |(state, now_at): (VersionEntry, Option<String>)| {
        Ok(FileVersion {
            number: state.number,
            kind: FileType::from_kind(state.node.kind),
            size: state.node.size_bytes(),
            modified_at: time::rfc3339(state.node.mtime),
            since: time::rfc3339(state.since),
            until: state.until.map(time::rfc3339),
            deleted: state.deleted,
            now_at,
            by: change_author(drive.history().author_at(state.since)?),
        })
    };
    call.section(&text)?.in_one_read().fill(read, shown)
}

/// Brings back an earlier state. The replaced state becomes an earlier one.
pub(crate) fn restore(call: &ApiCall) -> Outcome {
    let wanted = WantedState::parse(&call.body)?;
    // Without a number and a time, a second restore would bring back what the first one has replaced.
    once(call, |ids| {
        let entered = enter(call, ProjectAction::Write)?;
        let mut call = DriveCall::in_project(call, &entered)?;
        call.actor.op_id = ids.map(|ids| ids.id(0));
        wanted.restore(&call)
    })
}

/// Does the same on a drive.
pub(crate) fn restore_on(call: &DriveCall<'_>) -> Outcome {
    WantedState::parse(call.body)?.restore(call)
}

/// A [`VersionToRestore`] that is valid.
struct WantedState {
    path: DrivePath,
    which: RestorePoint,
    to: Option<DrivePath>,
}

impl WantedState {
    fn parse(body: &[u8]) -> Result<Self, Failure> {
        let VersionToRestore { path, number, at, to } = json(body)?;
        let path = path_in_text("path", &path)?;
        let to = to.map(|to| path_in_text("to", &to)).transpose()?;
        let which = match (number, at) {
            (Some(_), Some(_)) => return Err(Failure::invalid("number", "expected no time besides it")),
            (Some(number), None) => RestorePoint::Version(number),
            (None, Some(at)) => RestorePoint::At(time::parse("at", &at)?),
            (None, None) => RestorePoint::Latest,
        };
        Ok(Self { path, which, to })
    }

    fn restore(&self, call: &DriveCall<'_>) -> Outcome {
        let which = match call.mount_user {
            Some(_) if self.to.is_some() => {
                return Err(refusal("only root may restore to another path").into());
            }
            Some(user) => user.checked_state(call.drive, &self.path, self.which)?,
            None => self.which,
        };
        restored(call, &call.drive.history().restore(&call.actor, &self.path, which, self.to.as_ref())?)
    }
}

/// Deletes an earlier content for good.
pub(crate) fn purge(call: &ApiCall) -> Outcome {
    let path = path_in_text("path", &call.named("path")?)?;
    let until = time::parse("until", &call.named("until")?)?;
    let entered = enter(call, ProjectAction::Manage)?;
    entered.drive.history().purge_version(&actor(&entered, call.by()?), &path, until)?;
    Ok(Reply::empty())
}

/// Returns when a state ended, in nanoseconds; the present one ends last.
fn until(state: &VersionEntry) -> i64 {
    state.until.map_or(i64::MAX, |until| until.0)
}

/// Returns the end of the state in a cursor.
fn ended_at(cursor: &[u8]) -> Result<i64> {
    cursor.try_into().map(i64::from_be_bytes).map_err(|_| wrong_cursor())
}
