//! Deleted files of a whole project, by place, time and author: lists them, and restores many at once.

use super::drive_call::DriveCall;
use super::folder::ENTRY_BYTES;
use super::trash::{self, DeletionDescriber};
use super::{actor, enter, past, path_in_text};
use crate::call::ApiCall;
use crate::page::{PAGE_TEXT_BYTES, Section, wrong_cursor};
use crate::parameters::Parameter;
use crate::parameters::ParameterFormat::{Flag, Text, Time, Word};
use crate::reply::{Outcome, Reply};
use larder_api::{Failure, Query};
use larder_core::{DrivePath, NodeId, Result, Timestamp};
use larder_drive::{DeletionFilter, FoundDeletion};
use larder_messages::{DeletedAgain, RestoreProblem, RestoredFiles, time};
use larder_store::catalog::RecordCursor;
use larder_team::{ProjectAction, RecordPage};
use serde::Deserialize;
use utoipa::ToSchema;

/// The most paths in the answer to a restore.
const PATHS_MAX: usize = 1000;
/// The parameters of a list of deleted files.
pub(crate) const PARAMETERS: [Parameter; 7] = [
    ("path", Text, "The folder; without it, that of the whole project."),
    ("recursive", Flag, "Also what was deleted from the folders in it, newest first."),
    ("sort", Word(&["deleted_at"]), "The order of a recursive list."),
    ("by", Text, "Only what this user deleted. This and the next three need `recursive`."),
    ("device", Text, "Only what was deleted on the device with this name."),
    ("since", Time, "Only what was deleted since this time."),
    ("until", Time, "Only what was deleted until this time."),
];
/// The parameters that select deletions in a whole project.
const SELECTING: [&str; 5] = ["sort", "by", "device", "since", "until"];

/// The deleted files to restore: those with `ids`, or all that the other fields select.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DeletionsToRestore {
    /// The ids that the list of deleted files has.
    ids: Option<Vec<String>>,
    /// The folder below which they were deleted.
    path: Option<String>,
    /// The name of the user who deleted them.
    by: Option<String>,
    /// The name of the device on which they were deleted.
    device: Option<String>,
    /// The time of the first deletion.
    #[schema(format = DateTime)]
    since: Option<String>,
    /// The time of the last deletion.
    #[schema(format = DateTime)]
    until: Option<String>,
}

/// Lists what was deleted from the folder in the query or, with `recursive`, at or below its path.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    let query = call.query()?;
    if query.flag("recursive")? {
        return list_all(call, &query);
    }
    match query.names().find(|name| SELECTING.contains(name)) {
        Some(name) => Err(Failure::invalid(name, "expected `recursive` besides it")),
        None => trash::list(&DriveCall::in_project(call, &enter(call, ProjectAction::Read)?)?),
    }
}

/// Lists what was deleted at or below the path in the query, newest first.
fn list_all(call: &ApiCall, query: &Query<'_>) -> Outcome {
    let text = query.text("path")?.unwrap_or_default();
    if query.text("sort")?.is_some_and(|sort| sort != "deleted_at") {
        return Err(Failure::invalid("sort", "expected deleted_at"));
    }
    let filter = DeletionFilter {
        path: path_in_text("path", &text)?,
        by: query.filled("by")?,
        device: query.filled("device")?,
        since: past::moment(query, "since")?,
        until: past::moment(query, "until")?,
    };
    let entered = enter(call, ProjectAction::Read)?;
    let read = |after: Option<&RecordCursor>, limit| -> Result<RecordPage<FoundDeletion>> {
        let before = after.map(|cursor| place(&cursor.0)).transpose()?;
        let items = entered.drive.history().newest_deleted(&filter, before, limit)?;
        let last = items.last().filter(|_| items.len() == limit).map(|last| &last.entry.gone);
        let next = last
            .map(|gone| RecordCursor([(gone.at.0 as u64).to_be_bytes(), gone.node.0.to_be_bytes()].concat()));
        Ok(RecordPage { items, next })
    };
    let describer = DeletionDescriber::new(&call.team, &entered)?;
    let shown = |found: FoundDeletion| describer.file(&found.path, &found.entry, found.by);
    // Paths below the folder may be longer than its own.
    let most = PAGE_TEXT_BYTES / (text.len() + 2 * ENTRY_BYTES);
    Section::from_call(call, &format!("{filter:?}"))?.at_most(most).in_one_read().fill(read, shown)
}

/// Restores many deleted files at once.
pub(crate) fn restore(call: &ApiCall) -> Outcome {
    let DeletionsToRestore { ids, path, by, device, since, until } = call.json()?;
    let is_selected = [&path, &by, &device, &since, &until].into_iter().any(Option::is_some);
    if is_selected == ids.is_some() {
        return Err(Failure::invalid("ids", "expected either these, or what selects deleted files"));
    }
    let moment = |name: &str, text: Option<String>| text.map(|text| time::parse(name, &text)).transpose();
    let filter = DeletionFilter {
        path: path_in_text("path", &path.unwrap_or_default())?,
        by,
        device,
        since: moment("since", since)?,
        until: moment("until", until)?,
    };
    let entered = enter(call, ProjectAction::Write)?;
    let actor = actor(&entered, call.by()?);
    let restored = match ids {
        None => entered.drive.history().undelete_selected(&actor, &filter)?,
        Some(ids) => {
            let deletions = ids.iter().map(|id| trash::find_deleted(call, &entered, id));
            entered.drive.history().undelete_many(&actor, deletions.collect::<Result<_, _>>()?)?
        }
    };
    let problem = |(path, error): &(DrivePath, larder_core::Error)| RestoreProblem {
        path: path.to_text(),
        what: error.what().to_owned(),
    };
    Ok(Reply::ok(&RestoredFiles {
        restored: restored.paths.len() as u64,
        members: restored.members,
        paths: restored.paths.iter().take(PATHS_MAX).map(larder_core::DrivePath::to_text).collect(),
        problems: restored.problems.iter().map(problem).collect(),
    }))
}

/// Deletes again what the last restore of many files brought back.
pub(crate) fn take_back(call: &ApiCall) -> Outcome {
    let entered = enter(call, ProjectAction::Write)?;
    let deleted = entered.drive.history().delete_restored(&actor(&entered, call.by()?))?;
    Ok(Reply::ok(&DeletedAgain { deleted }))
}

/// Returns the place of the last entry of a page, which its cursor has.
fn place(cursor: &[u8]) -> Result<(Timestamp, NodeId)> {
    let ([at, node], []) = cursor.as_chunks::<8>() else { return Err(wrong_cursor()) };
    Ok((Timestamp(i64::from_be_bytes(*at)), NodeId(u64::from_be_bytes(*node))))
}
