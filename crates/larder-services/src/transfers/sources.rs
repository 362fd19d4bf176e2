//! Determines the source of a transfer: the server, or a device that hosts the file.
//!
//! Devices come and go, so their connections are looked up in memory each time. While no host
//! device is reachable, the server acts as the source if it can assemble the file from its own
//! chunks and the caches of other devices.

use super::Transfers;
use super::report::requested_content;
use crate::records::Transfer;
use larder_core::{Node, ProjectNumber, Result};
use larder_drive::Drive;
use larder_policy::transfer::{TransferInput, TransferSource};
use std::collections::hash_map::{Entry, HashMap};

/// Returns the IDs of the devices that host a file's content, best first. The list is empty if the
/// server has all of it.
///
/// # Errors
/// `Corrupt` for a damaged record; catalog errors.
pub(super) fn host_device_ids(drive: &Drive, file: &Node) -> Result<Vec<String>> {
    let mut devices = Vec::new();
    if let Some(hosted) = drive.hosted().record(file)?
        && let Some(root) = file.manifest_root()
        && drive.hosted().is_incomplete(root)?
    {
        for host in hosted.hosts {
            // A device may have the content in several files.
            if !devices.contains(&host.device) {
                devices.push(host.device);
            }
        }
    }
    Ok(devices)
}

/// Returns true if every chunk of a transfer is on the server or probably in some device's cache.
fn server_can_send(drive: &Drive, transfer: &Transfer) -> Result<bool> {
    let Some(content) = requested_content(drive, transfer)? else {
        return Ok(false);
    };
    Ok(!drive.hosted().needs_host(&content)?)
}

impl Transfers {
    /// Tells a transfer which of its host devices are currently reachable.
    pub(super) fn refresh_hosts(&self, transfer: &mut Transfer) {
        for device in &transfer.host_devices {
            // The result can be ignored: `Online` and `Offline` produce no events to log, and a
            // finished transfer ignores both.
            let _ = transfer
                .file
                .handle(self.presence_input(transfer.project, device));
        }
    }

    fn presence_input(&self, project: ProjectNumber, device: &str) -> TransferInput {
        let source = TransferSource::Device(device.to_owned());
        if self.hosts.is_online(project, device) {
            TransferInput::Online(source)
        } else {
            TransferInput::Offline(source)
        }
    }

    /// Returns true if a transfer is open and all of its host devices are unreachable.
    fn has_no_reachable_host(&self, transfer: &Transfer) -> bool {
        let Transfer {
            file,
            host_devices: hosts,
            project,
            ..
        } = transfer;
        let is_any_online = hosts
            .iter()
            .any(|device| self.hosts.is_online(*project, device));
        !hosts.is_empty() && !file.state().is_finished() && !is_any_online
    }

    /// Returns the input that makes the server a source, if it can send the content although no
    /// host device is reachable.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record or manifest; catalog errors.
    pub(super) fn server_fallback_input(
        &self,
        drive: &Drive,
        transfer: &Transfer,
    ) -> Result<Option<TransferInput>> {
        let is_already_source = transfer.file.source() == Some(&TransferSource::Server);
        let is_new = !is_already_source
            && self.has_no_reachable_host(transfer)
            && server_can_send(drive, transfer)?;
        Ok(is_new.then_some(TransferInput::Online(TransferSource::Server)))
    }

    /// For each open transfer whose host devices are unreachable, updates whether the server can
    /// act as the source instead. Call this after any device connects or disconnects. The number of
    /// transfers is limited as in [`Transfers::on_host_changed`].
    ///
    /// # Errors
    /// `Corrupt` for a damaged record or manifest; catalog errors.
    pub fn on_caches_changed(&self, project: ProjectNumber, drive: &Drive) -> Result<()> {
        if !drive.hosted().is_enabled() {
            return Ok(());
        }

        // Cache the result, because many transfers may want the same content and each check looks
        // up all of its chunks.
        let mut availability = HashMap::new();
        for transfer in &self.records.open_transfers(project)? {
            if !self.has_no_reachable_host(transfer) {
                continue;
            }

            let is_available = match availability.entry(transfer.etag.clone()) {
                Entry::Occupied(availability) => *availability.get(),
                Entry::Vacant(slot) => *slot.insert(server_can_send(drive, transfer)?),
            };
            let input = if is_available {
                TransferInput::Online(TransferSource::Server)
            } else {
                TransferInput::Offline(TransferSource::Server)
            };
            self.observe(&transfer.key, &input)?;
        }
        Ok(())
    }

    /// Updates the open transfers whose file is hosted by a device that has connected,
    /// disconnected, paused or resumed. Transfers beyond the first
    /// [`larder_store::catalog::MAX_RECORDS_PER_PAGE`] are updated when they are next read.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn on_host_changed(&self, project: ProjectNumber, device: &str) -> Result<()> {
        let open = self.records.open_transfers(project)?;
        for transfer in open
            .iter()
            .filter(|open| open.host_devices.iter().any(|id| id == device))
        {
            self.observe(&transfer.key, &self.presence_input(project, device))?;
        }
        Ok(())
    }
}
