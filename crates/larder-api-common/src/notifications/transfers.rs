//! Forwards the events of transfers that one caller may see.
//!
//! This is not part of the change feed, because progress is not stored. After a lost connection, a client
//! reads the state of its transfers.

use crate::ProjectAccess;
use larder_core::{ProjectNumber, Role};
use larder_policy::transfer::{TransferEvent, TransferSource, TransferState, percent_of};
use larder_team::{Caller, Team, TransferNews, TransferStatus};
use serde::Serialize;
use std::sync::Arc;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;

/// Something that happened to a transfer.
#[derive(Clone, Debug, Serialize)]
pub struct TransferNotice {
    /// The type of the event.
    #[serde(rename = "type")]
    pub kind: &'static str,
    transfer_id: String,
    /// The path that the file had in the project.
    path: String,
    /// The user who requested it.
    user: String,
    status: TransferState,
    /// From 0 to 100, which means all.
    percent: u64,
    /// Bytes a second.
    speed: u64,
    /// The time left at this speed.
    eta_seconds: Option<u64>,
    /// The device that receives the file.
    device_id: Option<String>,
    /// The device that sends it; `None` for the server.
    source_device_id: Option<String>,
    /// Why it failed.
    error_message: Option<String>,
    /// The same in the form of earlier interfaces, which the REST API sends beside it.
    #[serde(skip)]
    pub data: TransferNoticeData,
}

/// An event of a transfer with the names and units of earlier interfaces. Other programs read them, so they
/// must not change.
#[derive(Clone, Debug, Serialize)]
pub struct TransferNoticeData {
    transfer_id: String,
    /// The path in the project, with a slash at its start.
    file_path: String,
    status: TransferState,
    percent: u64,
    /// Megabits a second.
    speed_mbps: f64,
    eta_seconds: Option<u64>,
    /// The BLAKE3 hash, if it is known.
    hash: Option<String>,
    size: u64,
    completed_at: Option<String>,
    error_message: Option<String>,
}

impl TransferNotice {
    fn from_news(news: &TransferNews) -> Self {
        let TransferStatus { transfer, speed_bytes_per_s } = &news.status;
        let file = &transfer.file;
        let left_bytes = file.total_bytes() - file.done_bytes();
        let percent = percent_of(file.done_bytes(), file.total_bytes());
        let eta_seconds = left_bytes.checked_div(*speed_bytes_per_s);
        let data = TransferNoticeData {
            transfer_id: transfer.id(),
            file_path: format!("/{}", transfer.path),
            status: file.state(),
            percent,
            speed_mbps: *speed_bytes_per_s as f64 * 8.0 / 1e6,
            eta_seconds,
            hash: transfer.hash.clone(),
            size: file.total_bytes(),
            completed_at: transfer
                .ended
                .map(|at| jiff::Timestamp::from_nanosecond(at.0.into()).unwrap_or_default().to_string()),
            error_message: file.reason().map(str::to_owned),
        };
        Self {
            kind: match news.event {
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
            source_device_id: file.source().and_then(TransferSource::device).map(str::to_owned),
            error_message: file.reason().map(str::to_owned),
            data,
        }
    }
}

/// The transfers of a project that a caller may see.
pub struct TransferFeed {
    news: Receiver<Arc<TransferNews>>,
    team: Arc<Team>,
    project: ProjectNumber,
    caller: Caller,
    role: Role,
    /// True for a device that follows only what it sends and receives.
    is_own: bool,
}

impl TransferFeed {
    /// Follows all transfers that `caller` may see.
    pub fn of_project(project: &ProjectAccess, caller: &Caller) -> Self {
        Self::new(project, caller, false)
    }

    /// Follows the transfers from and to the device that `caller` is.
    pub fn of_device(project: &ProjectAccess, caller: &Caller) -> Self {
        Self::new(project, caller, true)
    }

    fn new(project: &ProjectAccess, caller: &Caller, is_own: bool) -> Self {
        let team = project.team();
        let role = project.role;
        // Only owners, and devices that send files, see transfers of others.
        let is_for_user = role != Role::Owner && !is_own;
        let news = team.transfers().follow(project.number, is_for_user.then_some(caller.user.as_str()));
        Self { news, team: team.clone(), project: project.number, caller: caller.clone(), role, is_own }
    }

    /// Returns the next event of `feed`, or waits forever if there is none.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub(super) async fn next_of(feed: &mut Option<Self>) -> TransferNotice {
        match feed {
            Some(feed) => feed.next().await,
            None => std::future::pending().await,
        }
    }

    async fn next(&mut self) -> TransferNotice {
        loop {
            match self.news.recv().await {
                Ok(news) if self.sees(&news) => return TransferNotice::from_news(&news),
                // A client that is too slow misses the oldest.
                Ok(_) | Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => std::future::pending::<()>().await,
            }
        }
    }

    fn sees(&self, news: &TransferNews) -> bool {
        let transfer = &news.status.transfer;
        let parties = transfer.parties(&self.caller, self.role());
        let own = self.caller.token().map(|device| device.id.as_str());
        let is_receiver = own.is_some() && transfer.device.as_deref() == own;
        if self.is_own { is_receiver || parties.is_source } else { parties.may_see() }
    }

    /// Returns the present role of the caller, who may have lost the ownership since the stream began.
    fn role(&self) -> Role {
        match self.team.access().role_in(self.project, &self.caller.user) {
            Ok(Some(Role::Owner)) => self.role,
            _ => Role::Viewer,
        }
    }
}
