//! Forwards the transfer events that a caller is allowed to see.
//!
//! These events are not part of the change feed, because progress is not stored. After losing its
//! connection, a client has to read the state of its transfers again.

use crate::ProjectAccess;
use larder_core::{ProjectNumber, Role};
use larder_policy::transfer::{TransferEvent, TransferSource, TransferState, percent_of};
use larder_services::{Caller, Services, TransferNotification, TransferStatus};
use serde::Serialize;
use std::sync::Arc;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;

/// An event about a transfer.
#[derive(Clone, Debug, Serialize)]
pub struct TransferNotice {
    /// The type of the event.
    #[serde(rename = "type")]
    pub kind: &'static str,
    transfer_id: String,
    /// The path that the file had in the project.
    path: String,
    /// The user who requested the transfer.
    user: String,
    status: TransferState,
    /// Progress from 0 to 100. Only a complete transfer has 100.
    percent: u64,
    /// Speed in bytes per second.
    speed: u64,
    /// Estimated time remaining at the current speed.
    eta_seconds: Option<u64>,
    /// The device that receives the file.
    device_id: Option<String>,
    /// The device that sends the file, or `None` if the server does.
    source_device_id: Option<String>,
    /// Why the transfer failed.
    error_message: Option<String>,
    /// The same event in the format of the Sync/Transfer specification, which the REST API sends
    /// alongside.
    #[serde(skip)]
    pub data: TransferNoticeData,
}

/// A transfer event with the field names and units of the Sync/Transfer specification. Other
/// applications depend on them, so they must not change.
#[derive(Clone, Debug, Serialize)]
pub struct TransferNoticeData {
    transfer_id: String,
    /// The path in the project, with a leading slash.
    file_path: String,
    status: TransferState,
    percent: u64,
    /// Speed in megabits per second.
    speed_mbps: f64,
    eta_seconds: Option<u64>,
    /// The hash that the request specified, or else the BLAKE3 hash if it is known.
    hash: Option<String>,
    size: u64,
    completed_at: Option<String>,
    error_message: Option<String>,
}

impl TransferNotice {
    fn from_notification(notification: &TransferNotification) -> Self {
        let TransferStatus {
            transfer,
            speed_bytes_per_s,
        } = &notification.status;
        let file = &transfer.file;
        let remaining_bytes = file.total_bytes() - file.done_bytes();
        let percent = percent_of(file.done_bytes(), file.total_bytes());
        let eta_seconds = remaining_bytes.checked_div(*speed_bytes_per_s);

        let data = TransferNoticeData {
            transfer_id: transfer.id(),
            file_path: format!("/{}", transfer.path),
            status: file.state(),
            percent,
            speed_mbps: *speed_bytes_per_s as f64 * 8.0 / 1e6,
            eta_seconds,
            hash: transfer.receiver_hash(),
            size: file.total_bytes(),
            completed_at: transfer.finished_at.map(|at| {
                jiff::Timestamp::from_nanosecond(at.0.into())
                    .unwrap_or_default()
                    .to_string()
            }),
            error_message: file.reason().map(str::to_owned),
        };

        Self {
            kind: match notification.event {
                None => "download_requested",
                Some(TransferEvent::Started | TransferEvent::Progress | TransferEvent::Paused) => {
                    "file_transfer_progress"
                }
                Some(TransferEvent::Completed) => "file_transfer_complete",
                Some(TransferEvent::Failed | TransferEvent::Cancelled) => "file_transfer_failed",
            },
            transfer_id: transfer.id(),
            path: transfer.path.clone(),
            user: transfer.user.clone(),
            status: file.state(),
            percent,
            speed: *speed_bytes_per_s,
            eta_seconds,
            device_id: transfer.device.clone(),
            source_device_id: file
                .source()
                .and_then(TransferSource::device)
                .map(str::to_owned),
            error_message: file.reason().map(str::to_owned),
            data,
        }
    }
}

/// A subscription to the transfers in a project that a caller is allowed to see.
pub struct TransferFeed {
    notifications: Receiver<Arc<TransferNotification>>,
    services: Arc<Services>,
    project: ProjectNumber,
    caller: Caller,
    role: Role,
}

impl TransferFeed {
    /// Subscribes to all transfers that `caller` is allowed to see.
    pub fn for_project(project: &ProjectAccess, caller: &Caller) -> Self {
        let services = project.services();
        let role = project.role;
        // Only owners can see other users' transfers.
        let only_own_transfers = role != Role::Owner;
        let notifications = services.transfers().subscribe(
            project.number,
            only_own_transfers.then_some(caller.user.as_str()),
        );
        Self {
            notifications,
            services: services.clone(),
            project: project.number,
            caller: caller.clone(),
            role,
        }
    }

    /// Returns the next event.
    ///
    /// # Cancel safety
    /// This method is cancel safe: no event is lost if the future is dropped.
    pub(super) async fn next(&mut self) -> TransferNotice {
        loop {
            match self.notifications.recv().await {
                Ok(notification) => {
                    if self.is_visible(&notification) {
                        return TransferNotice::from_notification(&notification);
                    }
                }
                // A client that falls behind misses the oldest events.
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => std::future::pending::<()>().await,
            }
        }
    }

    fn is_visible(&self, notification: &TransferNotification) -> bool {
        let transfer = &notification.status.transfer;
        transfer.roles_of(&self.caller, self.role()).may_see()
    }

    /// Returns the role that decides which transfers the caller may see. The result is `Owner` only
    /// if the caller was an owner when the stream was opened (`self.role`) and is still an owner.
    fn role(&self) -> Role {
        match self
            .services
            .access()
            .role_in(self.project, &self.caller.user)
        {
            Ok(Some(Role::Owner)) => self.role,
            _ => Role::Viewer,
        }
    }
}
