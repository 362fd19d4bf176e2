//! Lists the deleted files of a whole project by path, time and author, and restores many of them
//! at once.

use super::drive_call::DriveCall;
use super::folder::ENTRY_BYTES;
use super::trash;
use super::undo::describe_problems;
use super::{actor, open_project, parse_path, past};
use crate::call::ApiCall;
use crate::page::{MAX_PAGE_TEXT_BYTES, invalid_cursor};
use crate::parameters::Parameter;
use crate::parameters::ParameterFormat::{Flag, OneOf, Text, Time};
use crate::reply::{HandlerResult, Reply};
use larder_api_common::{Failure, Query};
use larder_core::{DrivePath, NodeId, Result, Timestamp};
use larder_drive::{ChangeFilter, DeletionMatch};
use larder_rest_proto::RestoredFiles;
use larder_services::{ProjectAction, RecordPage};
use larder_store::catalog::RecordCursor;
use serde::Deserialize;
use utoipa::ToSchema;

/// Maximum number of paths listed in the response to a restore.
const MAX_LISTED_PATHS: usize = 1000;
/// The parameters of a list of deleted files.
pub(crate) const PARAMETERS: [Parameter; 7] = [
    ("path", Text, "The folder. Defaults to the project root."),
    (
        "recursive",
        Flag,
        "Include files deleted from subfolders, newest first.",
    ),
    (
        "sort",
        OneOf(&["deleted_at"]),
        "The sort key of a recursive list.",
    ),
    (
        "by",
        Text,
        "Only files deleted by this user. This and the next three parameters require `recursive`.",
    ),
    (
        "device",
        Text,
        "Only files deleted on the device with this name.",
    ),
    ("since", Time, "Only files deleted since this time."),
    ("until", Time, "Only files deleted until this time."),
];
/// The parameters that only apply to a recursive list.
const RECURSIVE_ONLY: [&str; 5] = ["sort", "by", "device", "since", "until"];

/// The deleted files to restore.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DeletionsToRestore {
    /// IDs from the list of deleted files.
    ids: Vec<String>,
}

/// Lists what was deleted from the folder in the query or, with `recursive`, anywhere at or under
/// it.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let query = call.query()?;
    if !query.flag("recursive")?
        && let Some(name) = query.names().find(|name| RECURSIVE_ONLY.contains(name))
    {
        return Err(Failure::invalid(name, "requires `recursive`"));
    }
    let handle = open_project(call, ProjectAction::Read)?;
    list_on_drive(&DriveCall::in_project(call, &handle)?)
}

/// Like [`list`]. A device knows too little of the history for a recursive list, and another user of
/// a mount may not be allowed to read the subfolders, so both get only the folder itself.
pub(crate) fn list_on_drive(call: &DriveCall<'_>) -> HandlerResult {
    let query = Query::from_uri(call.uri)?;
    let can_recurse = call.mount_user.is_none() && call.drive.catalog().outbox().is_none();
    if query.flag("recursive")? && can_recurse {
        list_recursive(call, &query)
    } else {
        trash::list(call)
    }
}

/// Lists what was deleted at or under the path in the query, newest first.
fn list_recursive(call: &DriveCall<'_>, query: &Query<'_>) -> HandlerResult {
    let folder_text = query.text("path")?.unwrap_or_default();
    if query.text("sort")?.is_some_and(|sort| sort != "deleted_at") {
        return Err(Failure::invalid("sort", "expected deleted_at"));
    }
    let filter = ChangeFilter {
        path: parse_path("path", &folder_text)?,
        user: query.non_empty("by")?,
        device: query.non_empty("device")?,
        since: past::parse_time(query, "since")?,
        until: past::parse_time(query, "until")?,
    };

    let read = |after: Option<&RecordCursor>, limit| -> Result<RecordPage<DeletionMatch>> {
        let before = after.map(|cursor| decode_cursor(&cursor.0)).transpose()?;
        let items = call
            .drive
            .history()
            .newest_deleted(&filter, before, limit)?;
        let next = match items.last() {
            Some(last) if items.len() == limit => {
                let deletion = &last.entry.deletion;
                Some(encode_cursor(deletion.at, deletion.node))
            }
            _ => None,
        };
        Ok(RecordPage { items, next })
    };

    let describe = trash::describer(call)?;
    let to_entry = |found: DeletionMatch| describe(&found.path, &found.entry, found.author);
    // Allow extra bytes per entry, because the listed paths are longer than the folder's own path.
    let max_entries = MAX_PAGE_TEXT_BYTES / (folder_text.len() + 2 * ENTRY_BYTES);
    call.page_request(&format!("{filter:?}"))?
        .at_most(max_entries)
        .single_read()
        .fill(read, to_entry)
}

/// Restores many deleted files at once.
pub(crate) fn restore(call: &ApiCall) -> HandlerResult {
    let DeletionsToRestore { ids } = call.json()?;
    let handle = open_project(call, ProjectAction::Write)?;
    let actor = actor(&handle, call.require_caller()?);
    let deletions = ids.iter().map(|id| trash::find_deleted(call, &handle, id));
    let restored = handle
        .drive
        .history()
        .undelete_many(&actor, deletions.collect::<Result<_, _>>()?)?;
    Ok(Reply::ok(&RestoredFiles {
        restored: restored.paths.len() as u64,
        members: restored.descendants,
        paths: restored
            .paths
            .iter()
            .take(MAX_LISTED_PATHS)
            .map(DrivePath::to_text)
            .collect(),
        problems: describe_problems(&restored.problems, MAX_PAGE_TEXT_BYTES),
    }))
}

fn encode_cursor(at: Timestamp, node: NodeId) -> RecordCursor {
    RecordCursor([at.0.to_be_bytes(), node.0.to_be_bytes()].concat())
}

/// Decodes a cursor to the position of the previous page's last entry.
fn decode_cursor(cursor: &[u8]) -> Result<(Timestamp, NodeId)> {
    let ([at, node], []) = cursor.as_chunks::<8>() else {
        return Err(invalid_cursor());
    };
    Ok((
        Timestamp(i64::from_be_bytes(*at)),
        NodeId(u64::from_be_bytes(*node)),
    ))
}
