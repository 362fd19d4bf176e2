//! Applies a batch of changes. `delta` is one change as the client sends it, and `change` applies
//! it.
//!
//! Each change is a separate commit, and a rejected change does not stop the others, unless the
//! client requests an atomic batch.
//!
//! If a client retries an interrupted request with the same `Idempotency-Key`, the commits are
//! recognized by their IDs, so no change is applied twice. Rejected changes that precede the last
//! applied one are not attempted again.

use super::change::{AppliedChange, Change, Writer};
use super::delta::{FileChange, Operation};
use super::{actor, atomic, open_project};
use crate::call::ApiCall;
use crate::create::run_idempotent;
use crate::reply::{HandlerResult, Reply};
use larder_api_common::Failure;
use larder_core::{Error, ErrorKind, OpId, Result, stop};
use larder_drive::Actor;
use larder_rest_proto::MovedHistory;
use larder_services::{ProjectAction, StepIds};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Maximum request body size in bytes. Larger files must be uploaded beforehand.
pub(crate) const BODY_BYTES: usize = 2 << 20;
/// Memory needed for the body's text, its parsed values, and one file's content, in bytes.
pub(crate) const MEMORY_BYTES: usize = 3 * BODY_BYTES;

/// Maximum number of changes per batch.
const MAX_CHANGES: usize = 1000;

/// A batch of file changes.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct FileChanges {
    /// 1 to 1,000 changes, which are applied in order.
    deltas: Vec<FileChange>,
    /// Whether to apply all changes in one commit, or none of them. If one change is rejected, the
    /// whole request fails with its error. Only supported for `delete` and `rename` within the
    /// project, and no path may be inside another.
    atomic: Option<bool>,
}

/// The results of a batch.
#[derive(Serialize, ToSchema)]
pub(crate) struct FileResults {
    /// One result per change, in the same order.
    results: Vec<FileResult>,
}

/// The result of one change. Fields are null if the change was rejected, or if it was applied by an
/// earlier request with the same Idempotency-Key.
#[derive(Serialize, ToSchema)]
pub(crate) struct FileResult {
    /// The HTTP status that the change would have on its own: 200, 201 or 204 if it was applied.
    status: u16,
    /// The new version. Also null if the file was deleted, or was immediately changed again.
    version: Option<u64>,
    /// The path of the file or folder after the change, or before it was deleted.
    path: Option<String>,
    /// The ID of the file or folder.
    id: Option<String>,
    /// The file's ID among the deleted files, which can be used to restore it.
    deleted_id: Option<String>,
    /// The change token of a new folder or a copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    change_token: Option<u64>,
    /// True if `undo_move` has left behind what was changed, added or deleted after the move.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    has_left_changes: bool,
    /// After a move to another project, what has happened to the history of the files.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    history: Option<MovedHistory>,
    /// Why the change was rejected.
    problem: Option<FileProblem>,
}

/// Why a change was rejected.
#[derive(Serialize, ToSchema)]
pub(crate) struct FileProblem {
    /// The machine-readable error kind, such as `conflict`.
    kind: String,
    /// The cause of the error. See `ErrorCode`.
    code: String,
    /// The human-readable message.
    message: String,
}

impl FileResult {
    fn new(delta: &FileChange, outcome: Result<AppliedChange>) -> Self {
        let error = match outcome {
            Ok(applied) => {
                return Self {
                    status: applied.status,
                    version: applied.version,
                    path: applied.path,
                    id: applied.id.map(|id| id.to_string()),
                    deleted_id: applied.deleted_id,
                    change_token: applied.change_token,
                    has_left_changes: applied.has_left_changes,
                    history: applied.history,
                    problem: None,
                };
            }
            Err(error) => error,
        };

        if matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::Internal) {
            tracing::warn!(op = ?delta.op, path = delta.path, %error, "file change failed");
        }
        let problem = Failure::from(error).into_problem();
        Self {
            status: problem.status,
            version: None,
            path: None,
            id: None,
            deleted_id: None,
            change_token: None,
            has_left_changes: false,
            history: None,
            problem: Some(FileProblem {
                kind: problem.kind,
                code: problem.code,
                message: problem.detail,
            }),
        }
    }
}

/// Applies the changes in the request.
pub(crate) fn update(call: &ApiCall) -> HandlerResult {
    // An invalid body is only reported after the caller's access has been checked.
    let changes = call.json::<FileChanges>();

    // A batch that only copies files out of this project needs no more than read access. The
    // exception is a view of the project's past. `Access::open_project` fails for such a view, so
    // the action stays `Write`.
    let mut action = ProjectAction::Write;
    if let Ok(changes) = &changes
        && !changes.deltas.is_empty()
        && changes.deltas.iter().all(is_copy_out)
    {
        let caller = call.require_caller()?;
        let access = call.services.access();
        let source = access.open_project(caller, call.param("project"), ProjectAction::Read);
        if source.is_ok() {
            action = ProjectAction::Read;
        }
    }
    let handle = open_project(call, action)?;

    let FileChanges { deltas, atomic } = changes?;
    if deltas.is_empty() || deltas.len() > MAX_CHANGES {
        return Err(Failure::invalid(
            "deltas",
            format_args!("expected 1 to {MAX_CHANGES}"),
        ));
    }

    run_idempotent(call, |ids| {
        let writer = Writer {
            services: &call.services,
            handle: &handle,
            caller: call.require_caller()?,
        };
        let batch = Batch { writer, ids };
        let results = if atomic == Some(true) {
            batch.apply_atomically(&deltas)?
        } else {
            batch.apply_each(&deltas)?
        };

        // Some changes defer durability to the end of the batch.
        handle.drive.commits().wait_durable()?;
        Ok(Reply::ok(&FileResults { results }))
    })
}

/// Returns true for a copy that names its destination project, where write access is checked
/// separately.
fn is_copy_out(delta: &FileChange) -> bool {
    delta.op == Operation::Copy && delta.to_project.is_some()
}

/// A batch of changes to one project.
struct Batch<'a> {
    writer: Writer<'a>,
    /// The commit IDs, if the request has an idempotency key.
    ids: Option<StepIds>,
}

impl Batch<'_> {
    fn apply_each(&self, deltas: &[FileChange]) -> Result<Vec<FileResult>> {
        let settled_count = self.settled_count(deltas)?;
        let mut results = Vec::with_capacity(deltas.len());
        for (index, delta) in deltas.iter().enumerate() {
            // Only cancel between changes, each of which is atomic.
            stop::step()?;
            let op_id = self.ids.map(|ids| ids.id(index as u64));
            let outcome = if index < settled_count {
                self.replay_result(delta, op_id)
            } else {
                self.apply_one(delta, op_id)
            };
            results.push(FileResult::new(delta, outcome));
        }
        Ok(results)
    }

    fn apply_atomically(&self, deltas: &[FileChange]) -> Result<Vec<FileResult>> {
        let Writer { handle, caller, .. } = self.writer;
        let op_id = self.ids.map(|ids| ids.id(0));
        let applied = if self.is_applied(&deltas[0], op_id)? {
            deltas.iter().map(AppliedChange::already_applied).collect()
        } else {
            self.writer.check_access(handle)?;
            let actor = Actor {
                op_id,
                ..actor(handle, caller)
            };
            let changes = deltas
                .iter()
                .map(|delta| Change::new(self.writer, &actor, delta));
            atomic::apply(&handle.drive, &actor, &changes.collect::<Result<Vec<_>>>()?)?
        };
        Ok(deltas
            .iter()
            .zip(applied)
            .map(|(delta, applied)| FileResult::new(delta, Ok(applied)))
            .collect())
    }

    /// Returns true if an earlier attempt of the request applied the change with this ID.
    fn is_applied(&self, delta: &FileChange, op_id: Option<OpId>) -> Result<bool> {
        let Some(op_id) = op_id else { return Ok(false) };
        let Writer {
            services,
            handle,
            caller,
        } = self.writer;
        if let (Operation::Copy, Some(project)) = (delta.op, &delta.to_project) {
            // A copy to another project is committed there. If the caller has since lost access to
            // that project, treat the change as not applied.
            let dest_project =
                services
                    .access()
                    .open_project(caller, project, ProjectAction::Write);
            return match dest_project {
                Ok(dest_project) => dest_project.drive.catalog().is_applied(op_id),
                Err(_) => Ok(false),
            };
        }
        handle.drive.catalog().is_applied(op_id)
    }

    /// Returns the number of changes that an earlier attempt already applied or rejected, which is
    /// everything up to the last one that it applied.
    fn settled_count(&self, deltas: &[FileChange]) -> Result<usize> {
        let Some(ids) = self.ids else { return Ok(0) };
        for (index, delta) in deltas.iter().enumerate().rev() {
            if self.is_applied(delta, Some(ids.id(index as u64)))? {
                return Ok(index + 1);
            }
        }
        Ok(0)
    }

    fn replay_result(&self, delta: &FileChange, op_id: Option<OpId>) -> Result<AppliedChange> {
        if self.is_applied(delta, op_id)? {
            return Ok(AppliedChange::already_applied(delta));
        }
        Err(Error::conflict(
            "this change was rejected in the original request",
        ))
    }

    fn apply_one(&self, delta: &FileChange, op_id: Option<OpId>) -> Result<AppliedChange> {
        let Writer {
            services,
            handle,
            caller,
        } = self.writer;
        if is_copy_out(delta) {
            let access = services.access();
            if !access.still_permits(caller, handle.number, ProjectAction::Read) {
                return Err(Error::denied("this user may no longer read files"));
            }
        } else {
            self.writer.check_access(handle)?;
        }

        let actor = Actor {
            op_id,
            ..actor(handle, caller)
        };
        let outcome = Change::new(self.writer, &actor, delta)?.apply();
        // A concurrent duplicate of this request may have applied the change first.
        if outcome.is_err() && self.is_applied(delta, op_id)? {
            return Ok(AppliedChange::already_applied(delta));
        }
        outcome
    }
}
