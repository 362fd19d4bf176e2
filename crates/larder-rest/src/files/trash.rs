//! Deleted files: lists them folder by folder, restores them, and deletes them for good.
//!
//! The id of a deleted file is sealed, so that it is valid in its project only, and for nothing else.

use super::folder::ENTRY_BYTES;
use super::{actor, enter, path_in_text};
use crate::call::ApiCall;
use crate::create::once;
use crate::page::{PAGE_TEXT_BYTES, Section};
use crate::reply::{Outcome, Reply};
use crate::time;
use crate::values::author::ChangeAuthor;
use crate::values::entry::{FileDescriber, FileEntry, FileType, file_type};
use larder_api::Failure;
use larder_core::{DrivePath, Error, Name, NodeId, Result, Timestamp};
use larder_drive::{Actor, DeletedEntry, Drive, Restored};
use larder_store::catalog::{Author, Deleted, RecordCursor};
use larder_team::{Caller, ProjectAction, ProjectHandle, RecordPage, Sealer, Team};
use serde::Serialize;
use utoipa::ToSchema;

/// A deleted file or folder.
#[derive(Serialize, ToSchema)]
pub(crate) struct DeletedFile {
    /// For a restore. It is valid as long as the file is in the history.
    id: String,
    /// The path that it had.
    path: String,
    /// The last name of the path.
    name: String,
    #[serde(rename = "type")]
    #[schema(schema_with = file_type)]
    kind: FileType,
    /// The size in bytes; 0 for a folder.
    size: u64,
    /// How many files and folders were directly in a folder; null for a file, and for more than 10,000.
    items: Option<u64>,
    /// When the content changed.
    #[schema(format = DateTime)]
    modified_at: String,
    /// When it was deleted.
    #[schema(format = DateTime)]
    deleted_at: String,
    /// Who deleted it.
    by: ChangeAuthor,
}

/// A file or folder that was restored.
#[derive(Serialize, ToSchema)]
pub(crate) struct RestoredFile {
    /// The file or folder as it is now.
    file: FileEntry,
    /// How many files and folders in it were restored with it. 0 if an earlier request with the same
    /// Idempotency-Key was interrupted, but had restored it.
    members: u64,
    /// How many others in it stay deleted.
    left: u64,
}

impl RestoredFile {
    pub(super) fn new(
        team: &Team,
        entered: &ProjectHandle,
        by: &Caller,
        restored: &Restored,
    ) -> Result<Self> {
        let file = FileDescriber::new(team, entered, by).entry(&restored.path, &restored.node)?;
        Ok(Self { file, members: restored.members, left: restored.left })
    }
}

/// Describes deleted files of a project.
pub(super) struct DeletionDescriber<'a> {
    drive: &'a Drive,
    sealer: &'a Sealer,
    context: String,
}

impl<'a> DeletionDescriber<'a> {
    pub(super) fn new(team: &'a Team, entered: &'a ProjectHandle) -> Result<Self> {
        Ok(Self { drive: &entered.drive, sealer: team.sealer()?, context: context(entered) })
    }

    /// Describes a deletion. `path` is the path that the file had.
    pub(super) fn file(&self, path: &DrivePath, entry: &DeletedEntry, by: Author) -> Result<DeletedFile> {
        let DeletedEntry { gone, node } = entry;
        Ok(DeletedFile {
            id: self.sealer.seal(&self.context, &encoded(gone)),
            path: path.to_text(),
            name: gone.name.to_text().into_owned(),
            kind: FileType::from_kind(node.kind),
            size: node.size_bytes(),
            items: self.drive.history().deleted_members(node)?,
            modified_at: time::rfc3339(node.mtime),
            deleted_at: time::rfc3339(gone.at),
            by: by.into(),
        })
    }
}

/// Lists what was deleted from the folder in the query.
pub(super) fn list(call: &ApiCall) -> Outcome {
    let text = call.query()?.text("path")?.unwrap_or_default();
    let path = path_in_text("path", &text)?;
    let entered = enter(call, ProjectAction::Read)?;
    let read = |after: Option<&RecordCursor>, limit| -> Result<RecordPage<DeletedEntry>> {
        let after = after.map(|cursor| decoded(&cursor.0)).transpose()?;
        let found = entered.drive.history().deleted_in(&path, after.as_ref(), limit)?;
        let next = found.next.map(|gone| RecordCursor(encoded(&gone)));
        Ok(RecordPage { items: found.entries, next })
    };
    let describer = DeletionDescriber::new(&call.team, &entered)?;
    let shown = |entry: DeletedEntry| {
        let by = entered.drive.history().author_at(entry.gone.at)?;
        describer.file(&path.join(entry.gone.name.clone()), &entry, by)
    };
    Section::from_call(call, &text)?.at_most(PAGE_TEXT_BYTES / (text.len() + ENTRY_BYTES)).fill(read, shown)
}

/// Restores a deleted file or folder, to its folder or to the path in the query.
pub(crate) fn restore(call: &ApiCall) -> Outcome {
    let to = call.query()?.text("to")?.map(|to| path_in_text("to", &to)).transpose()?;
    once(call, |ids| {
        let entered = enter(call, ProjectAction::Write)?;
        let gone = find_deleted(call, &entered, call.param("id"))?;
        let by = call.by()?;
        let actor = Actor { op_id: ids.map(|ids| ids.id(0)), ..actor(&entered, by) };
        let restored = entered.drive.history().undelete(&actor, &gone, to.as_ref())?;
        Ok(Reply::ok(&RestoredFile::new(&call.team, &entered, by, &restored)?))
    })
}

/// Deletes a file or folder for good.
pub(crate) fn purge(call: &ApiCall) -> Outcome {
    let entered = enter(call, ProjectAction::Manage)?;
    let gone = find_deleted(call, &entered, call.param("id"))?;
    entered.drive.history().purge_deleted(&actor(&entered, call.by()?), &gone)?;
    Ok(Reply::empty())
}

/// Returns the id of a deleted file.
pub(super) fn sealed_id(team: &Team, entered: &ProjectHandle, gone: &Deleted) -> Result<String> {
    Ok(team.sealer()?.seal(&context(entered), &encoded(gone)))
}

/// Returns the deletion that an id identifies.
pub(super) fn find_deleted(call: &ApiCall, entered: &ProjectHandle, id: &str) -> Result<Deleted, Failure> {
    let opened = call.team.sealer()?.open(&context(entered), id);
    Ok(decoded(&opened.ok_or_else(|| Error::not_found("no deleted file has this id"))?)?)
}

fn context(entered: &ProjectHandle) -> String {
    format!("{}\ndeleted", entered.number)
}

/// Encodes a deletion: the numbers, big endian, then the name.
fn encoded(gone: &Deleted) -> Vec<u8> {
    let numbers = [gone.parent.0, gone.node.0, gone.at.0 as u64].map(u64::to_be_bytes);
    [numbers.as_flattened(), &[u8::from(gone.had_others)], gone.name.as_bytes()].concat()
}

fn decoded(bytes: &[u8]) -> Result<Deleted> {
    let parts = || {
        let (numbers, rest) = bytes.split_at_checked(24)?;
        let [parent, node, at] = numbers.as_chunks::<8>().0 else { return None };
        let (had_others, name) = rest.split_first()?;
        Some(Deleted {
            parent: NodeId(u64::from_be_bytes(*parent)),
            name: Name::new(name).ok()?,
            node: NodeId(u64::from_be_bytes(*node)),
            at: Timestamp(i64::from_be_bytes(*at)),
            had_others: *had_others != 0,
        })
    };
    parts().ok_or_else(|| Error::invalid("damaged id of a deleted file"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_keep_all_of_a_deletion() {
        let name = Name::new(b"a\xff").expect("the name is valid");
        let at = Timestamp(-5);
        let gone = Deleted { parent: NodeId(1), name, node: NodeId(1 << 60), at, had_others: true };
        assert_eq!(decoded(&encoded(&gone)).expect("it was encoded"), gone);
        assert!(decoded(&encoded(&gone)[..25]).is_err() && decoded(b"").is_err());
    }
}
