//! Deleted files: lists them folder by folder, restores them, and deletes them for good.
//!
//! The id of a deleted file is sealed, so that it is valid in its project only, and for nothing else.

use super::drive_call::DriveCall;
use super::folder::ENTRY_BYTES;
use super::{actor, enter, path_in_text};
use crate::call::ApiCall;
use crate::create::once;
use crate::reply::{Outcome, Reply};
use crate::values::author::change_author;
use larder_api::{Failure, Query};
use larder_core::{DrivePath, Error, Name, NodeId, Result, Sealer, Timestamp};
use larder_drive::{DeletedEntry, Drive, Restored};
use larder_messages::{DeletedFile, FileType, RestoredFile, time};
use larder_store::catalog::{Author, Deleted, RecordCursor};
use larder_team::{ProjectAction, ProjectHandle, RecordPage, Team};

/// Describes a deletion without `id` and `items`, which only a server knows.
fn deleted_file(path: &DrivePath, entry: &DeletedEntry, by: Author) -> DeletedFile {
    let DeletedEntry { gone, node } = entry;
    DeletedFile {
        path: path.to_text(),
        name: gone.name.to_text().into_owned(),
        kind: FileType::from_kind(node.kind),
        size: node.size_bytes(),
        modified_at: time::rfc3339(node.mtime),
        deleted_at: time::rfc3339(gone.at),
        by: change_author(by),
        ..DeletedFile::default()
    }
}

/// Returns the answer to a restore.
pub(super) fn restored(call: &DriveCall<'_>, restored: &Restored) -> Outcome {
    let file = call.describer().entry(&restored.path, &restored.node)?;
    Ok(Reply::ok(&RestoredFile { file, members: restored.members, left: restored.left }))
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
        let id = self.sealer.seal(&self.context, &encoded(&entry.gone));
        Ok(DeletedFile {
            id,
            items: self.drive.history().deleted_members(&entry.node)?,
            ..deleted_file(path, entry, by)
        })
    }
}

/// Lists what was deleted from the folder in the query.
pub(crate) fn list(call: &DriveCall<'_>) -> Outcome {
    let text = Query::from_uri(call.uri)?.text("path")?.unwrap_or_default();
    let path = path_in_text("path", &text)?;
    if let Some(user) = call.mount_user {
        user.check_deleted(call.drive, &path)?;
    }
    let read = |after: Option<&RecordCursor>, limit| -> Result<RecordPage<DeletedEntry>> {
        let after = after.map(|cursor| decoded(&cursor.0)).transpose()?;
        let found = call.drive.history().deleted_in(&path, after.as_ref(), limit)?;
        let next = found.next.map(|gone| RecordCursor(encoded(&gone)));
        Ok(RecordPage { items: found.entries, next })
    };
    let describer =
        call.member.map(|(team, entered, _)| DeletionDescriber::new(team, entered)).transpose()?;
    let shown = |entry: DeletedEntry| {
        let by = call.drive.history().author_at(entry.gone.at)?;
        let path = path.join(entry.gone.name.clone());
        match &describer {
            Some(describer) => describer.file(&path, &entry, by),
            None => Ok(deleted_file(&path, &entry, by)),
        }
    };
    call.section(&text)?.at_most(call.page_bytes() / (text.len() + ENTRY_BYTES)).fill(read, shown)
}

/// Restores a deleted file or folder, to its folder or to the path in the query.
pub(crate) fn restore(call: &ApiCall) -> Outcome {
    let to = call.query()?.text("to")?.map(|to| path_in_text("to", &to)).transpose()?;
    once(call, |ids| {
        let entered = enter(call, ProjectAction::Write)?;
        let gone = find_deleted(call, &entered, call.param("id"))?;
        let mut call = DriveCall::in_project(call, &entered)?;
        call.actor.op_id = ids.map(|ids| ids.id(0));
        restored(&call, &call.drive.history().undelete(&call.actor, &gone, to.as_ref())?)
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
