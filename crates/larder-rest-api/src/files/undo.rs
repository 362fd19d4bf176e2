//! Takes back the changes of one user or device.

use super::{actor, open_project, parse_path};
use crate::call::ApiCall;
use crate::page::MAX_PAGE_TEXT_BYTES;
use crate::reply::{HandlerResult, Reply};
use larder_drive::{ChangeFilter, Problems, UndoReport};
use larder_rest_proto::{
    ChangesToUndo, RestoreProblem, UndoAction, UndoResult, UndoneChange, time,
};
use larder_services::ProjectAction;

/// Takes back the changes that the body selects, or previews that.
pub(crate) fn undo(call: &ApiCall) -> HandlerResult {
    let ChangesToUndo {
        since,
        until,
        by,
        device,
        path,
        preview,
    } = call.json()?;
    let filter = ChangeFilter {
        path: parse_path("path", &path.unwrap_or_default())?,
        user: by,
        device,
        since: Some(time::parse("since", &since)?),
        until: time::parse_optional("until", until.as_deref())?,
    };

    let handle = open_project(call, ProjectAction::Write)?;
    let history = handle.drive.history();
    let actor = actor(&handle, call.require_caller()?);
    let report = if preview {
        history.preview_undo(&actor, &filter)?
    } else {
        history.undo(&actor, &filter)?
    };
    Ok(Reply::ok(&describe(&report)))
}

/// Takes back the caller's last undo or bulk restore.
pub(crate) fn revert(call: &ApiCall) -> HandlerResult {
    let handle = open_project(call, ProjectAction::Write)?;
    let report = handle
        .drive
        .history()
        .revert_last_undo(&actor(&handle, call.require_caller()?))?;
    Ok(Reply::ok(&describe(&report)))
}

fn describe(report: &UndoReport) -> UndoResult {
    // The list of changes and the list of problems each get half of the response.
    let max_list_bytes = MAX_PAGE_TEXT_BYTES / 2;
    let mut changes = Vec::new();
    let mut text_bytes = 0;
    for change in &report.changes {
        let action = match change.action {
            larder_drive::UndoAction::Restore => UndoAction::Restore,
            larder_drive::UndoAction::Revert => UndoAction::Revert,
            larder_drive::UndoAction::Move => UndoAction::Move,
            larder_drive::UndoAction::Remove => UndoAction::Remove,
        };
        let path = change.path.to_text();
        let from = change.from.as_ref().map(|from| from.to_text());

        text_bytes += path.len() + from.as_ref().map_or(0, String::len);
        if text_bytes > max_list_bytes {
            break;
        }
        changes.push(UndoneChange { action, path, from });
    }

    UndoResult {
        since: time::rfc3339(report.since),
        restored: report.restored,
        reverted: report.reverted,
        moved: report.moved,
        removed: report.removed,
        changes,
        problem_count: report.problems.count,
        problems: describe_problems(&report.problems, max_list_bytes),
    }
}

/// Describes as many of `problems` as fit into `max_text_bytes`.
pub(super) fn describe_problems(problems: &Problems, max_text_bytes: usize) -> Vec<RestoreProblem> {
    let mut described = Vec::new();
    let mut text_bytes = 0;
    for problem in &problems.listed {
        let path = problem.path.to_text();
        let code = problem.code.as_str().to_owned();
        text_bytes += path.len() + code.len() + problem.message.len();
        if text_bytes > max_text_bytes {
            break;
        }
        described.push(RestoreProblem {
            path,
            code,
            message: problem.message.clone(),
        });
    }
    described
}
