//! The sources of transfers: the server, or the devices that have the file. Devices come and go, so their
//! connections are looked up each time, in memory. While none of them can be reached, the server is the
//! source if it can put the file together from what it has and from the caches of other devices.

use super::Transfers;
use super::report::requested_content;
use crate::records::Transfer;
use larder_core::{Node, ProjectNumber, Result};
use larder_drive::Drive;
use larder_policy::transfer::{TransferInput, TransferSource};
use std::collections::hash_map::{Entry, HashMap};

/// Returns the ids of the devices that have the content of a file, best first; none if all of it is at the
/// server.
///
/// # Errors
/// `Corrupt` for a damaged record; errors of the catalog.
pub(super) fn devices_with(drive: &Drive, file: &Node) -> Result<Vec<String>> {
    let mut devices = Vec::new();
    if let Some((held, head)) = drive.held().content(file)?.zip(file.head())
        && drive.held().lacks(head)?
    {
        for holder in held.holders {
            // It may have the content in several files.
            if !devices.contains(&holder.device) {
                devices.push(holder.device);
            }
        }
    }
    Ok(devices)
}

/// Returns true if each chunk of a transfer is at the server, or seems to be in the cache of a device.
fn can_be_sent(drive: &Drive, transfer: &Transfer) -> Result<bool> {
    let Some(content) = requested_content(drive, transfer)? else { return Ok(false) };
    Ok(!drive.held().needs_holder(&content)?)
}

impl Transfers {
    /// Updates in a transfer which of its source devices can be reached now.
    pub(super) fn look_for_holders(&self, transfer: &mut Transfer) {
        for device in &transfer.holders {
            // The log has neither, and a transfer that has ended ignores both.
            let _ = transfer.file.handle(self.presence(transfer.project, device));
        }
    }

    fn presence(&self, project: ProjectNumber, device: &str) -> TransferInput {
        let source = TransferSource::Device(device.to_owned());
        if self.holders.is_online(project, device) {
            TransferInput::Online(source)
        } else {
            TransferInput::Offline(source)
        }
    }

    /// Returns true if a transfer is open, and all devices that have its file are away.
    fn lacks_holder(&self, transfer: &Transfer) -> bool {
        let Transfer { file, holders, project, .. } = transfer;
        let is_any_online = holders.iter().any(|device| self.holders.is_online(*project, device));
        !holders.is_empty() && !file.state().has_ended() && !is_any_online
    }

    /// Returns the news that the server can send the content of a transfer, although no device that has it
    /// can be reached.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record or manifest; errors of the catalog.
    pub(super) fn new_server_source(
        &self,
        drive: &Drive,
        transfer: &Transfer,
    ) -> Result<Option<TransferInput>> {
        let is_known = transfer.file.source() == Some(&TransferSource::Server);
        let is_new = !is_known && self.lacks_holder(transfer) && can_be_sent(drive, transfer)?;
        Ok(is_new.then_some(TransferInput::Online(TransferSource::Server)))
    }

    /// Updates the open transfers whose devices are away, after any device has come or left. It has the
    /// limit of [`Transfers::note_holder`].
    ///
    /// # Errors
    /// `Corrupt` for a damaged record or manifest; errors of the catalog.
    pub fn note_caches(&self, project: ProjectNumber, drive: &Drive) -> Result<()> {
        if !drive.held().any() {
            return Ok(());
        }
        // Many transfers may want one content, and all of its chunks are looked up.
        let mut known = HashMap::new();
        for transfer in self.records.open_transfers(project)?.iter().filter(|open| self.lacks_holder(open)) {
            let is_there = match known.entry(transfer.etag.clone()) {
                Entry::Occupied(known) => *known.get(),
                Entry::Vacant(place) => *place.insert(can_be_sent(drive, transfer)?),
            };
            let news = if is_there { TransferInput::Online } else { TransferInput::Offline };
            self.note(&transfer.key, &news(TransferSource::Server))?;
        }
        Ok(())
    }

    /// Updates the open transfers from a device that has come or left, or was paused or resumed. Beyond
    /// [`larder_store::catalog::RECORDS_PAGE_MAX`] transfers, the others are updated when they are next read.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn note_holder(&self, project: ProjectNumber, device: &str) -> Result<()> {
        let open = self.records.open_transfers(project)?;
        for transfer in open.iter().filter(|open| open.holders.iter().any(|id| id == device)) {
            self.note(&transfer.key, &self.presence(project, device))?;
        }
        Ok(())
    }
}
