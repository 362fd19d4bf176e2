//! The sources of transfers: the server, or the devices that have the file. Devices come and go, so their
//! connections are looked up each time, in memory.

use super::Transfers;
use super::report::requested_content;
use crate::records::Transfer;
use larder_core::{Node, ProjectNumber, Result};
use larder_drive::Drive;
use larder_policy::transfer::{TransferInput, TransferSource};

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

    /// Returns the news that the server has got the content of a transfer from devices. It looks for that
    /// when more bytes have arrived, `done_bytes` in all, while no device can be reached.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record or manifest; errors of the catalog.
    pub(super) fn new_server_source(
        &self,
        drive: &Drive,
        transfer: &Transfer,
        done_bytes: u64,
    ) -> Result<Option<TransferInput>> {
        let Transfer { file, holders, project, .. } = transfer;
        let is_known = file.source() == Some(&TransferSource::Server) || holders.is_empty();
        // To look for all chunks of a long file takes too long for reports without news.
        if is_known || file.state().has_ended() || done_bytes <= file.done_bytes() {
            return Ok(None);
        }
        if holders.iter().any(|device| self.holders.is_online(*project, device)) {
            return Ok(None);
        }
        let Some(content) = requested_content(drive, transfer)? else { return Ok(None) };
        Ok((!drive.held().lacks(&content)?).then_some(TransferInput::Online(TransferSource::Server)))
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
