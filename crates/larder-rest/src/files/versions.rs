//! Earlier versions of a path: lists them, brings one back, and deletes one for good.

use super::trash::RestoredFile;
use super::{actor, enter, path_in_text};
use crate::call::ApiCall;
use crate::create::once;
use crate::page::{PAGE_TEXT_BYTES, Section, wrong_cursor};
use crate::reply::{Outcome, Reply};
use crate::time;
use crate::values::author::ChangeAuthor;
use crate::values::entry::{FileType, file_type};
use larder_api::Failure;
use larder_core::{NodeId, Result, Timestamp};
use larder_drive::{Actor, RestorePoint, VersionEntry};
use larder_store::catalog::RecordCursor;
use larder_team::{ProjectAction, RecordPage};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use utoipa::ToSchema;

/// A state that a path had.
#[derive(Serialize, ToSchema)]
pub(crate) struct FileVersion {
    /// Counts from 1, the oldest. It may change when old versions are deleted.
    number: u64,
    #[serde(rename = "type")]
    #[schema(schema_with = file_type)]
    kind: FileType,
    /// The size in bytes; 0 for a folder.
    size: u64,
    /// When the content changed.
    #[schema(format = DateTime)]
    modified_at: String,
    /// When the path got this state. A restore with this time brings it back.
    #[schema(format = DateTime)]
    since: String,
    /// When the state ended; null for the present one.
    #[schema(format = DateTime)]
    until: Option<String>,
    /// True if it ended by deletion.
    deleted: bool,
    /// The present path of the file, if it was moved.
    now_at: Option<String>,
    /// Who made this version.
    by: ChangeAuthor,
}

/// A state to bring back.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct VersionToRestore {
    /// The path that had it.
    path: String,
    /// Its number.
    number: Option<u64>,
    /// A time at which the path had it. A folder gets back what it contained then. Without a number and a
    /// time, the newest earlier state comes back.
    #[schema(format = DateTime)]
    at: Option<String>,
    /// The path that gets it, if that is another one.
    to: Option<String>,
}

/// Lists the states of the path in the query, newest first. A page ends early if present paths are long.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    let text = call.query()?.text("path")?.ok_or_else(|| Failure::invalid("path", "missing"))?;
    let path = path_in_text("path", &text)?;
    let entered = enter(call, ProjectAction::Read)?;
    let read = |after: Option<&RecordCursor>,
                limit: usize|
     -> Result<RecordPage<(VersionEntry, Option<String>)>> {
        let before = after.map(|cursor| ended_at(&cursor.0)).transpose()?;
        let wanted = before.map_or(RestorePoint::Latest, |before| RestorePoint::At(Timestamp(before)));
        let mut states = entered.drive.history().versions_near(&path, wanted)?;
        // They are sorted by their ends.
        let end = before.map_or(states.len(), |before| states.partition_point(|state| until(state) < before));
        states.truncate(end);
        let mut paths: HashMap<NodeId, Option<String>> = HashMap::new();
        let mut text_bytes = 0;
        let mut items = Vec::new();
        while items.len() < limit
            && text_bytes < PAGE_TEXT_BYTES
            && let Some(state) = states.pop()
        {
            let now_at = || entered.drive.history().moved_to(&state, &path).map(|now| now.to_text());
            let now_at = paths.entry(state.node.id).or_insert_with(now_at).clone();
            text_bytes += now_at.as_ref().map_or(0, String::len);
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
            by: entered.drive.history().author_at(state.since)?.into(),
        })
    };
    Section::from_call(call, &text)?.in_one_read().fill(read, shown)
}

/// Brings back an earlier state. The replaced state becomes an earlier one.
pub(crate) fn restore(call: &ApiCall) -> Outcome {
    let VersionToRestore { path, number, at, to } = call.json()?;
    let path = path_in_text("path", &path)?;
    let to = to.map(|to| path_in_text("to", &to)).transpose()?;
    let which = match (number, at) {
        (Some(_), Some(_)) => return Err(Failure::invalid("number", "expected no time besides it")),
        (Some(number), None) => RestorePoint::Version(number),
        (None, Some(at)) => RestorePoint::At(time::parse("at", &at)?),
        (None, None) => RestorePoint::Latest,
    };
    // Without a number and a time, a second restore would bring back what the first one has replaced.
    once(call, |ids| {
        let entered = enter(call, ProjectAction::Write)?;
        let by = call.by()?;
        let actor = Actor { op_id: ids.map(|ids| ids.id(0)), ..actor(&entered, by) };
        let restored = entered.drive.history().restore(&actor, &path, which, to.as_ref())?;
        Ok(Reply::ok(&RestoredFile::new(&call.team, &entered, by, &restored)?))
    })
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
