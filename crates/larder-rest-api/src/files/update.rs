//! Applies a batch of changes. Each is a separate commit, and a refused one does not stop the others, unless
//! the client wants one commit for all. `delta` is what the client sends, and `change` makes one of them.
//!
//! If a client repeats an interrupted request with the same Idempotency-Key, its commits are recognised by
//! their ids, and no change is applied twice. Refused changes before the last applied one are not tried
//! again.

use super::change::{Change, MadeChange, Writer};
use super::delta::{FileChange, Operation};
use super::{actor, enter, together};
use crate::call::ApiCall;
use crate::create::once;
use crate::reply::{Outcome, Reply};
use larder_api::Failure;
use larder_core::{Error, ErrorKind, OpId, Result, stop};
use larder_drive::Actor;
use larder_protocol::WireProblem;
use larder_team::{ProjectAction, StepIds};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The longest body of a request, in bytes. Larger files are uploaded before it.
pub(crate) const BODY_BYTES: usize = 2 << 20;
/// Memory for the text of the body, its values, and the content of a file, in bytes.
pub(crate) const MEMORY_BYTES: usize = 3 * BODY_BYTES;

/// The most changes in a batch.
const CHANGES_MAX: usize = 1000;

/// Changes of files.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct FileChanges {
    /// 1 to 1,000 changes, which are made in this order.
    deltas: Vec<FileChange>,
    /// True to make all of them in one commit, or none: the problem of one is then that of the request. Only
    /// for `delete` and `rename` within the project, with paths of which none is in another one.
    atomic: Option<bool>,
}

/// The results of a batch.
#[derive(Serialize, ToSchema)]
pub(crate) struct FileResults {
    /// One for each change, in the same order.
    results: Vec<FileResult>,
}

/// The result of a change. Fields are null if the change was refused, or if an earlier request with the same
/// Idempotency-Key made it.
#[derive(Serialize, ToSchema)]
pub(crate) struct FileResult {
    /// The status that the change alone would have: 200, 201 or 204 if it was made.
    status: u16,
    /// The new version. Also null if the file is gone, or was changed again at once.
    version: Option<u64>,
    /// The path of the file or folder after the change, or before it was deleted.
    path: Option<String>,
    /// The id of the file or folder.
    id: Option<String>,
    /// The id among the deleted files, with which it can be restored.
    deleted_id: Option<String>,
    /// Why the change was refused.
    problem: Option<FileProblem>,
}

/// Why a change was refused.
#[derive(Serialize, ToSchema)]
pub(crate) struct FileProblem {
    /// The kind of the error, for programs, such as `conflict`.
    kind: String,
    /// The message, for people.
    what: String,
}

impl FileResult {
    fn new(delta: &FileChange, outcome: Result<MadeChange>) -> Self {
        let error = match outcome {
            Ok(MadeChange { status, version, path, id, deleted_id }) => {
                let id = id.map(|id| id.to_string());
                return Self { status, version, path, id, deleted_id, problem: None };
            }
            Err(error) => error,
        };
        if matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::Internal) {
            tracing::warn!(op = ?delta.op, path = delta.path, %error, "change of a file failed");
        }
        let WireProblem { status, kind, what, .. } = Failure::from(error).into_problem();
        let problem = Some(FileProblem { kind, what });
        Self { status, version: None, path: None, id: None, deleted_id: None, problem }
    }
}

/// Carries out the changes of the request.
pub(crate) fn update(call: &ApiCall) -> Outcome {
    let FileChanges { deltas, atomic } = call.json()?;
    if deltas.is_empty() || deltas.len() > CHANGES_MAX {
        return Err(Failure::invalid("deltas", format_args!("expected 1 to {CHANGES_MAX}")));
    }
    once(call, |ids| {
        let entered = enter(call, ProjectAction::Write)?;
        let writer = Writer { team: &call.team, entered: &entered, by: call.by()? };
        let batch = Batch { writer, ids };
        let results = if atomic == Some(true) {
            batch.carry_out_together(&deltas)?
        } else {
            batch.carry_out(&deltas)?
        };
        // Some changes have left this to the end.
        entered.drive.commits().wait_durable()?;
        Ok(Reply::ok(&FileResults { results }))
    })
}

/// A batch in a project.
struct Batch<'a> {
    writer: Writer<'a>,
    /// The ids of the commits, if the request can be repeated.
    ids: Option<StepIds>,
}

impl Batch<'_> {
    fn carry_out(&self, deltas: &[FileChange]) -> Result<Vec<FileResult>> {
        let settled = self.settled(deltas)?;
        let mut results = Vec::with_capacity(deltas.len());
        for (place, delta) in deltas.iter().enumerate() {
            // Cancelled only between changes: each is made completely or not at all.
            stop::step()?;
            let op_id = self.ids.map(|ids| ids.id(place as u64));
            let outcome =
                if place < settled { self.earlier(delta, op_id) } else { self.change(delta, op_id) };
            results.push(FileResult::new(delta, outcome));
        }
        Ok(results)
    }

    fn carry_out_together(&self, deltas: &[FileChange]) -> Result<Vec<FileResult>> {
        let Writer { entered, by, .. } = self.writer;
        let op_id = self.ids.map(|ids| ids.id(0));
        let made = if self.is_done(&deltas[0], op_id)? {
            deltas.iter().map(MadeChange::earlier).collect()
        } else {
            self.writer.check_access(entered)?;
            let actor = Actor { op_id, ..actor(entered, by) };
            let changes = deltas.iter().map(|delta| Change::new(self.writer, &actor, delta));
            together::make(&entered.drive, &actor, &changes.collect::<Result<Vec<_>>>()?)?
        };
        Ok(deltas.iter().zip(made).map(|(delta, made)| FileResult::new(delta, Ok(made))).collect())
    }

    /// Returns true if an earlier request has made the change with this id.
    fn is_done(&self, delta: &FileChange, op_id: Option<OpId>) -> Result<bool> {
        let Some(op_id) = op_id else { return Ok(false) };
        let Writer { team, entered, by } = self.writer;
        if let (Operation::Copy, Some(project)) = (delta.op, &delta.to_project) {
            // The caller may have lost access since.
            let there = team.access().enter(by, project, ProjectAction::Write);
            return there.map_or(Ok(false), |there| there.drive.catalog().is_done(op_id));
        }
        entered.drive.catalog().is_done(op_id)
    }

    /// Returns the number of changes that an earlier request has made or refused: up to the last one that it
    /// made.
    fn settled(&self, deltas: &[FileChange]) -> Result<usize> {
        let Some(ids) = self.ids else { return Ok(0) };
        for (place, delta) in deltas.iter().enumerate().rev() {
            if self.is_done(delta, Some(ids.id(place as u64)))? {
                return Ok(place + 1);
            }
        }
        Ok(0)
    }

    fn earlier(&self, delta: &FileChange, op_id: Option<OpId>) -> Result<MadeChange> {
        if self.is_done(delta, op_id)? {
            return Ok(MadeChange::earlier(delta));
        }
        Err(Error::conflict("it was refused when the request came first"))
    }

    fn change(&self, delta: &FileChange, op_id: Option<OpId>) -> Result<MadeChange> {
        self.writer.check_access(self.writer.entered)?;
        let actor = Actor { op_id, ..actor(self.writer.entered, self.writer.by) };
        let outcome = Change::new(self.writer, &actor, delta)?.make();
        // The same request may have come twice, and the other one was faster.
        if outcome.is_err() && self.is_done(delta, op_id)? {
            return Ok(MadeChange::earlier(delta));
        }
        outcome
    }
}
