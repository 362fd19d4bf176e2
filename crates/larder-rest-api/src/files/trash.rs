//! Deleted files: lists them folder by folder, restores them, and deletes them permanently.
//!
//! A deleted file's ID is encrypted, so that it is only valid in its own project and for this
//! purpose.

use super::drive_call::DriveCall;
use super::folder::ENTRY_BYTES;
use super::undo::describe_problems;
use super::{actor, open_project, parse_path};
use crate::call::ApiCall;
use crate::create::run_idempotent;
use crate::reply::{HandlerResult, Reply};
use crate::values::author::change_author;
use larder_api_common::{Failure, Query};
use larder_core::{DeterministicCipher, DrivePath, Error, Name, NodeId, Result, Timestamp};
use larder_device_proto::NewPlace;
use larder_drive::{DeletedEntry, Drive, Restored};
use larder_rest_proto::{DeletedFile, FileType, MovedOut, RestoredFile, time};
use larder_services::{Caller, ProjectAction, ProjectHandle, RecordPage, Services};
use larder_store::catalog::{Author, Deleted, RecordCursor};

/// Maximum total length of the problems in the response to a restore, which is stored with its
/// idempotency key.
const MAX_PROBLEM_TEXT_BYTES: usize = 8 << 10;

/// Describes a deleted file, leaving out `id` and `items`, which only a server can provide.
fn deleted_file(path: &DrivePath, entry: &DeletedEntry, author: Author) -> DeletedFile {
    let DeletedEntry { deletion, node } = entry;
    DeletedFile {
        path: path.to_text(),
        name: deletion.name.to_text().into_owned(),
        kind: FileType::from_kind(node.kind),
        size: node.size_bytes(),
        modified_at: time::rfc3339(node.mtime),
        deleted_at: time::rfc3339(deletion.at),
        by: change_author(author),
        ..DeletedFile::default()
    }
}

/// Runs `restore` and builds the response.
pub(super) fn respond(
    call: &DriveCall<'_>,
    restore: impl FnOnce() -> Result<Restored>,
) -> HandlerResult {
    let started_at = call.drive.now();
    let restored = restore()?;
    Ok(Reply::ok(&RestoredFile {
        file: call.describer().entry(&restored.path, &restored.node)?,
        restored: restored.recreated,
        reverted: restored.reverted,
        skipped: restored.skipped,
        problem_count: restored.problems.count,
        problems: describe_problems(&restored.problems, MAX_PROBLEM_TEXT_BYTES),
        started_at: time::rfc3339(started_at),
        finished_at: time::rfc3339(call.drive.now()),
    }))
}

/// Builds the descriptions of a project's deleted files.
pub(super) struct DeletionDescriber<'a> {
    drive: &'a Drive,
    services: &'a Services,
    caller: &'a Caller,
    cipher: &'a DeterministicCipher,
    encryption_context: String,
}

impl<'a> DeletionDescriber<'a> {
    pub(super) fn new(
        services: &'a Services,
        handle: &'a ProjectHandle,
        caller: &'a Caller,
    ) -> Result<Self> {
        Ok(Self {
            services,
            caller,
            drive: &handle.drive,
            cipher: services.cipher()?,
            encryption_context: encryption_context(handle),
        })
    }

    /// Describes a deleted file whose former path is `path`.
    pub(super) fn file(
        &self,
        path: &DrivePath,
        entry: &DeletedEntry,
        author: Author,
    ) -> Result<DeletedFile> {
        let id = self
            .cipher
            .encrypt(&self.encryption_context, &encode_deletion(&entry.deletion));
        let moves = self.services.moves();
        let departure = moves.departure(self.caller, self.drive, entry.node.id)?;
        Ok(DeletedFile {
            id,
            moved_out: departure.map(|departure| match departure.place {
                NewPlace::Named(address) => MovedOut { to: Some(address) },
                NewPlace::Hidden => MovedOut { to: None },
            }),
            items: self.drive.history().deleted_child_count(&entry.node)?,
            ..deleted_file(path, entry, author)
        })
    }
}

/// Returns a function that describes a deleted file as fully as the kind of `call` allows.
pub(super) fn describer<'a>(
    call: &DriveCall<'a>,
) -> Result<impl Fn(&DrivePath, &DeletedEntry, Author) -> Result<DeletedFile> + use<'a>> {
    let describer = match call.member {
        Some((services, handle, caller)) => Some(DeletionDescriber::new(services, handle, caller)?),
        None => None,
    };
    Ok(
        move |path: &DrivePath, entry: &DeletedEntry, author| match &describer {
            Some(describer) => describer.file(path, entry, author),
            None => Ok(deleted_file(path, entry, author)),
        },
    )
}

/// Lists what was deleted from the folder in the query.
pub(crate) fn list(call: &DriveCall<'_>) -> HandlerResult {
    let path_text = Query::from_uri(call.uri)?.text("path")?.unwrap_or_default();
    let path = parse_path("path", &path_text)?;
    if let Some(user) = call.mount_user {
        user.check_deleted(call.drive, &path)?;
    }

    let read = |after: Option<&RecordCursor>, limit| -> Result<RecordPage<DeletedEntry>> {
        let after = after.map(|cursor| decode_deletion(&cursor.0)).transpose()?;
        let found = call
            .drive
            .history()
            .deleted_in(&path, after.as_ref(), limit)?;
        let next = found
            .next
            .map(|deletion| RecordCursor(encode_deletion(&deletion)));
        Ok(RecordPage {
            items: found.entries,
            next,
        })
    };

    let describe = describer(call)?;
    let to_entry = |entry: DeletedEntry| {
        let author = call.drive.history().author_at(entry.deletion.at)?;
        describe(&path.join(entry.deletion.name.clone()), &entry, author)
    };

    call.page_request(&path_text)?
        .at_most(call.page_bytes() / (path_text.len() + ENTRY_BYTES))
        .fill(read, to_entry)
}

/// Restores a deleted file or folder, either to its original folder or to the path in the query.
pub(crate) fn restore(call: &ApiCall) -> HandlerResult {
    let to = call
        .query()?
        .text("to")?
        .map(|to| parse_path("to", &to))
        .transpose()?;
    run_idempotent(call, |ids| {
        let handle = open_project(call, ProjectAction::Write)?;
        let deletion = find_deleted(call, &handle, call.param("id"))?;
        let mut call = DriveCall::in_project(call, &handle)?;
        call.actor.op_id = ids.map(|ids| ids.id(0));
        respond(&call, || {
            call.drive
                .history()
                .undelete(&call.actor, &deletion, to.as_ref())
        })
    })
}

/// Permanently removes a deleted file or folder.
pub(crate) fn purge(call: &ApiCall) -> HandlerResult {
    let handle = open_project(call, ProjectAction::Manage)?;
    let deletion = find_deleted(call, &handle, call.param("id"))?;
    handle
        .drive
        .history()
        .purge_deleted(&actor(&handle, call.require_caller()?), &deletion)?;
    call.services
        .audit()
        .record_purge(call.require_caller()?, &handle);
    Ok(Reply::empty())
}

/// Returns the encrypted ID of a deleted file.
pub(super) fn encrypted_id(
    services: &Services,
    handle: &ProjectHandle,
    deletion: &Deleted,
) -> Result<String> {
    Ok(services
        .cipher()?
        .encrypt(&encryption_context(handle), &encode_deletion(deletion)))
}

/// Decrypts an ID to the deletion that it identifies.
pub(super) fn find_deleted(
    call: &ApiCall,
    handle: &ProjectHandle,
    id: &str,
) -> Result<Deleted, Failure> {
    let decrypted = call
        .services
        .cipher()?
        .decrypt(&encryption_context(handle), id);
    let bytes = decrypted.ok_or_else(|| Error::not_found("no deleted file has this ID"))?;
    Ok(decode_deletion(&bytes)?)
}

fn encryption_context(handle: &ProjectHandle) -> String {
    format!("{}\ndeleted", handle.number)
}

/// Encodes a deletion: the parent ID, node ID and time as big-endian integers, then the
/// `had_other_links` flag, and then the name.
fn encode_deletion(deletion: &Deleted) -> Vec<u8> {
    let numbers = [deletion.parent.0, deletion.node.0, deletion.at.0 as u64].map(u64::to_be_bytes);
    [
        numbers.as_flattened(),
        &[u8::from(deletion.had_other_links)],
        deletion.name.as_bytes(),
    ]
    .concat()
}

fn decode_deletion(bytes: &[u8]) -> Result<Deleted> {
    let parse = || {
        let (parent, rest) = bytes.split_first_chunk::<8>()?;
        let (node, rest) = rest.split_first_chunk::<8>()?;
        let (at, rest) = rest.split_first_chunk::<8>()?;
        let (had_other_links, name) = rest.split_first()?;
        Some(Deleted {
            parent: NodeId(u64::from_be_bytes(*parent)),
            name: Name::new(name).ok()?,
            node: NodeId(u64::from_be_bytes(*node)),
            at: Timestamp(i64::from_be_bytes(*at)),
            had_other_links: *had_other_links != 0,
        })
    };
    parse().ok_or_else(|| Error::invalid("malformed ID of a deleted file"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletion_ids_round_trip() {
        let name = Name::new(b"a\xff").expect("the name is valid");
        let at = Timestamp(-5);
        let deletion = Deleted {
            parent: NodeId(1),
            name,
            node: NodeId(1 << 60),
            at,
            had_other_links: true,
        };
        assert_eq!(
            decode_deletion(&encode_deletion(&deletion)).expect("the encoding is valid"),
            deletion
        );
        assert!(
            decode_deletion(&encode_deletion(&deletion)[..25]).is_err()
                && decode_deletion(b"").is_err()
        );
    }
}
