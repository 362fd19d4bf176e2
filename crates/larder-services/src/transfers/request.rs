//! Requests files: starts a transfer, or resumes an earlier one.

use super::report::blake3_for;
use super::sources::devices_with;
use super::{EVENTS_MAX, TransferStatus, Transfers, has_come};
use crate::access::ProjectHandle;
use crate::callers::Caller;
use crate::records::{
    LoggedTransferEvent, Precondition, Prepared, RecordChanges, Stored, Transfer, UnknownFields, Upload,
    Versioned,
};
use larder_core::{Error, ErrorKind, Node, Result, Timestamp};
use larder_policy::transfer::{FileTransfer, TransferInput, TransferSource, TransferState};
use larder_store::catalog::RecordRange;

/// The most transfers of a user that are remembered, with those that have ended.
const TRANSFERS_MAX: u64 = 1000;
/// The most transfers among which an earlier or an old one is searched.
const SEARCHED_MAX: usize = 100;

/// A file that a user requests.
#[derive(Clone, Debug)]
pub struct NewTransfer {
    /// The file, as the caller sees it.
    pub node: Node,
    /// Its path in the project, without a slash at its start.
    pub path: String,
    /// The BLAKE3 or SHA-256 hash that the file must have, in lower-case hexadecimal digits.
    pub hash: Option<String>,
    /// The id of the device that receives the file.
    pub device: Option<String>,
    /// How urgent it is: 1 to 10, the most urgent.
    pub priority: Option<u8>,
    /// When the transfer fails even if it moves; `None` for no such time.
    pub ends: Option<Timestamp>,
}

impl Transfers {
    /// Describes the transfer of a file in the project that the caller has entered, for
    /// [`Transfers::request`].
    ///
    /// # Errors
    /// `IsADirectory` for a folder; `Invalid` for anything else that is not a file; `Conflict` if the file
    /// has another hash; errors of the catalog.
    pub fn new_transfer(&self, by: &Caller, entered: &ProjectHandle, new: &NewTransfer) -> Result<Transfer> {
        let NewTransfer { node, path, hash, device, priority, ends } = new;
        let Some(head) = node.head() else {
            let kind = if node.is_folder() { ErrorKind::IsADirectory } else { ErrorKind::Invalid };
            return Err(Error::new(kind, format!("{path} is not a file")));
        };
        let known = entered.drive.hashes().get(head)?.map(|hash| hash.to_string());
        let hash = match hash {
            Some(hash) if known.as_ref() != Some(hash) => Some(blake3_for(&entered.drive, head, hash)?),
            hash => hash.clone(),
        };
        if known.is_some() && hash.is_some() && known != hash {
            return Err(Error::conflict(format!("{path} has another hash")));
        }
        let holders = devices_with(&entered.drive, node)?;
        let sources = if holders.is_empty() { vec![TransferSource::Server] } else { Vec::new() };
        let mut transfer = Transfer {
            key: Upload::new_key(self.random),
            user: by.user.clone(),
            project: entered.number,
            node: node.id,
            etag: head.etag(),
            path: path.clone(),
            device: device.clone(),
            holders,
            hash: known.or(hash),
            priority: *priority,
            ends: *ends,
            requested: self.clock.now(),
            started: None,
            ended: None,
            until: Timestamp::default(),
            events: 0,
            file: FileTransfer::new(head.size_bytes, sources),
            other: UnknownFields::new(),
        };
        self.look_for_holders(&mut transfer);
        if let Some(news) = self.new_server_source(&entered.drive, &transfer)? {
            transfer.file.handle(news)?;
        }
        transfer.until = self.transfer_end(&transfer);
        Ok(transfer)
    }

    /// Prepares to store a new transfer. If the same device has an open transfer of the same content, because
    /// it was interrupted, prepares to renew, resume and return that. Once it is committed,
    /// [`Transfers::report_request`] reports it.
    ///
    /// # Errors
    /// `NotFound` if the user was removed; `RateLimited` for a user with too many transfers that move; errors
    /// of the catalog.
    pub fn request(&self, new: &Transfer) -> Result<Prepared<TransferStatus>> {
        let mut transfer = new.clone();
        let mut changes = RecordChanges::default();
        if let Some(Versioned { version, record: earlier }) = self.earlier_transfer(&transfer)? {
            // The server may have got the content meanwhile.
            let is_elsewhere = transfer.holders != earlier.holders;
            transfer.file.adopt_rejected(&earlier.file);
            let mut file = if is_elsewhere { transfer.file } else { earlier.file };
            if new.file.source() == Some(&TransferSource::Server) {
                file.handle(TransferInput::Online(TransferSource::Server))?;
            }
            // A user who requests the file again does not want to wait.
            file.handle(TransferInput::Resume)?;
            let hash = transfer.hash.or_else(|| earlier.hash.clone());
            let Transfer { until, holders, priority, ends, .. } = transfer;
            transfer = Transfer { until, holders, priority, ends, hash, file, ..earlier };
            changes.put(&transfer, Precondition::Version(version));
        } else {
            // The commit expects this record: if the user is removed meanwhile, it fails, and no transfer
            // remains.
            changes.expect(&self.records.user(&transfer.user)?);
            let count = self.records.guard(&count_of(&transfer.user))?;
            if count.record.count < TRANSFERS_MAX {
                changes.count(&count, count.record.count + 1);
            } else {
                self.replace_old_transfer(&mut changes, &transfer.user)?;
                changes.expect(&count);
            }
            changes.put(&transfer, Precondition::Absent);
        }
        let value = self.transfer_status(transfer);
        Ok(Prepared { value, changes, records: self.records.clone() })
    }

    /// Reports a transfer that was requested to the subscribers.
    pub fn report_request(&self, requested: &TransferStatus) {
        self.report_transfer(&requested.transfer, None);
    }

    /// Returns the open transfer of the same content to the same device.
    fn earlier_transfer(&self, new: &Transfer) -> Result<Option<Versioned<Transfer>>> {
        let is_same = |old: &Transfer| {
            old.device == new.device
                && old.user == new.user
                && (old.node, &old.etag) == (new.node, &new.etag)
                && !has_come(&self.home, old.until)
        };
        if new.device.is_none() {
            return Ok(None);
        }
        for state in [TransferState::InProgress, TransferState::Pending, TransferState::Paused] {
            let range = RecordRange::StartsWith(Transfer::of_project(new.project, Some(state)));
            let (found, _) = self.records.page(Some(Transfer::BY_STATE), range, None, SEARCHED_MAX)?;
            if let Some(same) = found.into_iter().find(|old: &Versioned<Transfer>| is_same(&old.record)) {
                return Ok(Some(same));
            }
        }
        Ok(None)
    }

    /// Removes an old transfer of a user with `changes`: one that has ended, or else one with a source that
    /// was never reported as started. Programs may read a file without sending reports.
    fn replace_old_transfer(&self, changes: &mut RecordChanges, user: &str) -> Result<()> {
        let range = RecordRange::StartsWith(Transfer::of_user(user));
        let (oldest, _) =
            self.records.page::<Transfer>(Some(Transfer::BY_USER), range, None, SEARCHED_MAX)?;
        let is_unused = |old: &Transfer| old.started.is_none() && old.file.source().is_some();
        let ended = oldest.iter().find(|old| old.record.file.state().has_ended());
        let old = ended.or_else(|| oldest.iter().find(|old| is_unused(&old.record)));
        let full = || {
            let what = format!("user {user} has {TRANSFERS_MAX} transfers: cancel one first");
            Error::new(ErrorKind::RateLimited, what)
        };
        remove_with_log(changes, old.ok_or_else(full)?);
        Ok(())
    }
}

/// Returns the name of the guard that counts the transfers of `user`.
pub(super) fn count_of(user: &str) -> String {
    format!("transfers/{user}")
}

/// Removes a transfer and its log with `changes`.
pub(super) fn remove_with_log(changes: &mut RecordChanges, transfer: &Versioned<Transfer>) {
    changes.remove(transfer);
    let Transfer { key, events, .. } = &transfer.record;
    for number in events.saturating_sub(EVENTS_MAX)..*events {
        changes.forget(LoggedTransferEvent::TABLE, LoggedTransferEvent::key_of(key, number));
    }
}
