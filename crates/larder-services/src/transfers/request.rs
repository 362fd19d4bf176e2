//! Handles download requests by starting a transfer or resuming an earlier one.

use super::report::to_blake3;
use super::sources::host_device_ids;
use super::{MAX_EVENTS, TransferStatus, Transfers, has_passed};
use crate::access::ProjectHandle;
use crate::callers::Caller;
use crate::records::{
    LoggedTransferEvent, Precondition, Prepared, RecordChanges, Stored, Transfer, UnknownFields,
    Upload, Versioned,
};
use larder_core::{Error, ErrorKind, Node, Result, Timestamp};
use larder_policy::transfer::{FileTransfer, TransferInput, TransferSource, TransferState};
use larder_store::catalog::RecordRange;

/// The maximum number of stored transfers per user, including finished ones.
const MAX_TRANSFERS_PER_USER: u64 = 1000;
/// The maximum number of transfers to scan when looking for one to resume or replace.
const MAX_SCANNED: usize = 100;

/// A file that a user requests.
#[derive(Clone, Debug)]
pub struct NewTransfer {
    /// The file, as the caller sees it.
    pub node: Node,
    /// The path in the project, without a leading slash.
    pub path: String,
    /// The BLAKE3 or SHA-256 hash that the file must have, in lower-case hexadecimal digits.
    pub hash: Option<String>,
    /// The ID of the device that receives the file.
    pub device: Option<String>,
    /// The priority from 1 to 10, where 10 is the most urgent.
    pub priority: Option<u8>,
    /// An optional deadline, after which the transfer fails even if it is making progress.
    pub deadline: Option<Timestamp>,
}

impl Transfers {
    /// Builds the transfer record for a file in the given project, to pass to
    /// [`Transfers::request`].
    ///
    /// # Errors
    /// `IsADirectory` for a folder; `Invalid` for anything else that is not a file; `Conflict` if
    /// the file has a different hash; catalog errors.
    pub fn new_transfer(
        &self,
        caller: &Caller,
        project: &ProjectHandle,
        spec: &NewTransfer,
    ) -> Result<Transfer> {
        let NewTransfer {
            node,
            path,
            hash,
            device,
            priority,
            deadline,
        } = spec;
        let Some(root) = node.manifest_root() else {
            let kind = if node.is_folder() {
                ErrorKind::IsADirectory
            } else {
                ErrorKind::Invalid
            };
            return Err(Error::new(kind, format!("{path} is not a file")));
        };

        let stored_hash = project
            .drive
            .hashes()
            .get(root)?
            .map(|hash| hash.to_string());
        // Stored hashes are BLAKE3. A requested hash that differs may be the file's SHA-256 hash.
        let hash = match hash {
            Some(hash) if stored_hash.as_ref() != Some(hash) => {
                Some(to_blake3(&project.drive, root, hash)?)
            }
            hash => hash.clone(),
        };
        if stored_hash.is_some() && hash.is_some() && stored_hash != hash {
            return Err(Error::conflict(format!("{path} has a different hash")));
        }

        let hosts = host_device_ids(&project.drive, node)?;
        let sources = if hosts.is_empty() {
            vec![TransferSource::Server]
        } else {
            // `refresh_hosts` adds the reachable devices below.
            Vec::new()
        };
        let mut transfer = Transfer {
            key: Upload::new_key(self.random),
            user: caller.user.clone(),
            project: project.number,
            node: node.id,
            etag: root.etag(),
            path: path.clone(),
            device: device.clone(),
            host_devices: hosts,
            hash: stored_hash.or(hash),
            requested_hash: spec.hash.clone(),
            priority: *priority,
            deadline: *deadline,
            requested_at: self.clock.now(),
            started_at: None,
            finished_at: None,
            expires_at: Timestamp::default(),
            event_count: 0,
            file: FileTransfer::new(root.size_bytes, sources),
            unknown_fields: UnknownFields::new(),
        };

        self.refresh_hosts(&mut transfer);
        if let Some(input) = self.server_fallback_input(&project.drive, &transfer)? {
            transfer.file.handle(input)?;
        }
        transfer.expires_at = self.expiry_for(&transfer);
        Ok(transfer)
    }

    /// Prepares a new transfer. If the same device has an interrupted transfer of the same content,
    /// that transfer is renewed, resumed and returned instead. After committing, call
    /// [`Transfers::notify_requested`].
    ///
    /// # Errors
    /// `NotFound` if the user was removed; `RateLimited` if the user has too many active transfers;
    /// catalog errors.
    pub fn request(&self, requested: &Transfer) -> Result<Prepared<TransferStatus>> {
        let mut transfer = requested.clone();
        let mut changes = RecordChanges::default();
        if let Some(Versioned {
            version,
            record: earlier,
        }) = self.find_resumable(&transfer)?
        {
            // Keep the earlier state and progress, unless the hosts have changed, for example
            // because the server has received the content. Rejected sources stay rejected.
            let have_hosts_changed = transfer.host_devices != earlier.host_devices;
            transfer.file.inherit_rejected(&earlier.file);
            let mut file = if have_hosts_changed {
                transfer.file
            } else {
                earlier.file
            };
            if requested.file.source() == Some(&TransferSource::Server) {
                file.handle(TransferInput::Online(TransferSource::Server))?;
            }
            // Resume a paused transfer, because a user who requests the file again wants it now.
            file.handle(TransferInput::Resume)?;

            let hash = transfer.hash.or_else(|| earlier.hash.clone());
            transfer = Transfer {
                expires_at: transfer.expires_at,
                host_devices: transfer.host_devices,
                priority: transfer.priority,
                deadline: transfer.deadline,
                hash,
                requested_hash: transfer.requested_hash,
                file,
                ..earlier
            };
            changes.put(&transfer, Precondition::Version(version));
        } else {
            // Check the account, so that the commit fails and leaves no transfer behind if the user
            // is removed concurrently.
            changes.require_unchanged(&self.records.user(&transfer.user)?);
            let count_guard = self.records.guard(&guard_name(&transfer.user))?;
            if count_guard.record.count < MAX_TRANSFERS_PER_USER {
                changes.set_count(&count_guard, count_guard.record.count + 1);
            } else {
                self.replace_old_transfer(&mut changes, &transfer.user)?;
                changes.require_unchanged(&count_guard);
            }
            changes.put(&transfer, Precondition::Absent);
        }

        let value = self.transfer_status(transfer);
        Ok(Prepared {
            value,
            changes,
            records: self.records.clone(),
        })
    }

    /// Notifies subscribers of a newly requested transfer.
    pub fn notify_requested(&self, requested: &TransferStatus) {
        self.notify(&requested.transfer, None);
    }

    /// Returns the open transfer of the same content to the same device.
    fn find_resumable(&self, requested: &Transfer) -> Result<Option<Versioned<Transfer>>> {
        if requested.device.is_none() {
            return Ok(None);
        }

        for state in [
            TransferState::InProgress,
            TransferState::Pending,
            TransferState::Paused,
        ] {
            let range =
                RecordRange::StartsWith(Transfer::project_prefix(requested.project, Some(state)));
            let found = self.records.first_page::<Transfer>(
                Some(Transfer::BY_STATE),
                range,
                MAX_SCANNED,
            )?;
            for stored in found {
                let old = &stored.record;
                let is_same = old.device == requested.device
                    && old.user == requested.user
                    && old.node == requested.node
                    && old.etag == requested.etag;
                if is_same && !has_passed(&self.home, old.expires_at) {
                    return Ok(Some(stored));
                }
            }
        }
        Ok(None)
    }

    /// Adds the removal of one of the user's old transfers to `changes`. Prefers a finished
    /// transfer, then one that has a source but was never reported as started, since applications
    /// may read a file without sending reports.
    fn replace_old_transfer(&self, changes: &mut RecordChanges, user: &str) -> Result<()> {
        let range = RecordRange::StartsWith(Transfer::user_prefix(user));
        let oldest =
            self.records
                .first_page::<Transfer>(Some(Transfer::BY_USER), range, MAX_SCANNED)?;
        let is_unused = |old: &Transfer| old.started_at.is_none() && old.file.source().is_some();
        let finished = oldest
            .iter()
            .find(|old| old.record.file.state().is_finished());
        let old = finished.or_else(|| oldest.iter().find(|old| is_unused(&old.record)));
        let limit_error = || {
            let message =
                format!("user {user} has {MAX_TRANSFERS_PER_USER} transfers: cancel one first");
            Error::new(ErrorKind::RateLimited, message)
        };
        remove_with_log(changes, old.ok_or_else(limit_error)?);
        Ok(())
    }
}

/// Returns the name of the guard record that counts the transfers of `user`.
pub(super) fn guard_name(user: &str) -> String {
    format!("transfers/{user}")
}

/// Adds the removal of a transfer and its log to `changes`.
pub(super) fn remove_with_log(changes: &mut RecordChanges, transfer: &Versioned<Transfer>) {
    changes.remove(transfer);
    let Transfer {
        key, event_count, ..
    } = &transfer.record;
    for number in event_count.saturating_sub(MAX_EVENTS)..*event_count {
        changes.remove_unchecked(
            LoggedTransferEvent::TABLE,
            LoggedTransferEvent::key_for(key, number),
        );
    }
}
