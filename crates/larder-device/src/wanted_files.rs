//! Fetches the files that were requested for this device through the REST API, and reports their
//! progress.
//!
//! The server lists all wanted files in its response to each report, so a lost response does no
//! harm.

use larder_client::HttpOrigin;
use larder_core::{DrivePath, Error, ErrorKind, NodeId, Result};
use larder_drive::fetch::{FetchCommand, FileFetch};
use larder_drive::{Drive, Fetcher};
use larder_policy::TransferState;
use larder_policy::plan::Priority;
use larder_rest_proto::{TransferChange, WantedFile};
use std::collections::{HashMap, HashSet};
use std::time::Duration;

/// The time between reports while bytes are arriving. It doubles after each report without
/// progress.
const MIN_INTERVAL: Duration = Duration::from_millis(250);
const MAX_INTERVAL: Duration = Duration::from_secs(8);
/// A transfer fails if its fetch cannot be started for this long. A new file takes a moment to
/// reach the mirror.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest error message that always fits the 1,000 bytes which the server accepts.
const MAX_MESSAGE_CHARS: usize = 250;

/// The fetches that this device runs for the server.
#[derive(Default)]
pub struct WantedFiles {
    /// Keyed by transfer ID.
    fetches: HashMap<String, Fetch>,
    /// The previous wait between reports. Zero restarts the backoff at [`MIN_INTERVAL`].
    interval: Duration,
}

#[derive(Default)]
struct Fetch {
    /// The request as it was last passed to the fetcher.
    applied: Option<WantedFile>,
    /// The monotonic time of the first failed attempt.
    failing_since: Option<Duration>,
    reported_bytes: u64,
}

impl WantedFiles {
    /// Returns how long to wait before the next report, or `None` if no progress is expected.
    /// Each call doubles the interval, and [`Self::update`] resets it when there is progress.
    pub fn next_report_interval(&mut self) -> Option<Duration> {
        self.interval = (self.interval * 2).clamp(MIN_INTERVAL, MAX_INTERVAL);
        let is_active = |fetch: &Fetch| fetch.applied.as_ref().is_none_or(|file| !file.paused);
        self.fetches
            .values()
            .any(is_active)
            .then_some(self.interval)
    }

    /// Starts, pauses and cancels fetches to match `wanted`, and reports their progress to the
    /// server.
    pub fn update(
        &mut self,
        drive: &Drive,
        fetcher: &Fetcher,
        server: &HttpOrigin,
        wanted: Vec<WantedFile>,
    ) {
        for fetch in self.fetches.values() {
            if let Some(old) = &fetch.applied
                && !wanted.iter().any(|file| file.file == old.file)
            {
                // This fails if the fetch has already finished.
                let _ = fetcher.command(FetchCommand::Cancel, NodeId(old.file));
            }
        }
        self.fetches
            .retain(|id, _| wanted.iter().any(|file| file.transfer_id == *id));
        if wanted.is_empty() {
            return;
        }

        let running = fetch_states(fetcher);
        for file in wanted {
            let fetch = self.fetches.entry(file.transfer_id.clone()).or_default();
            let result = if fetch.applied.as_ref() == Some(&file) {
                fetch.progress(fetcher, &file, &running)
            } else {
                self.interval = Duration::ZERO;
                fetch.apply(drive, fetcher, &file).map(|()| None)
            };

            let change = match result {
                Ok(change) => change,
                Err(error) => fetch.failure(&error, drive.clock().monotonic()),
            };
            let Some(change) = change else { continue };
            match server.report_transfer(&file.transfer_id, &change) {
                Ok(_) => self.interval = Duration::ZERO,
                Err(error) => tracing::debug!(%error, "failed to report a transfer"),
            }
        }
    }
}

impl Fetch {
    /// Passes a new or changed request to the fetcher.
    fn apply(&mut self, drive: &Drive, fetcher: &Fetcher, file: &WantedFile) -> Result<()> {
        let node = NodeId(file.file);
        if file.paused {
            // This fails if the fetch has not started, or has already finished.
            let _ = fetcher.command(FetchCommand::Pause, node);
        } else {
            if drive.path_of(node).is_err() {
                // The mirror has not listed the file's folder yet. Resolving the path lists it.
                drive.resolve(&DrivePath::from_text(&file.path)?)?;
            }
            let (ttl, rate_limit) = (None, None);
            fetcher.request_files(node, Priority::new(file.priority)?, ttl, rate_limit)?;
        }
        self.applied = Some(file.clone());
        self.failing_since = None;
        Ok(())
    }

    /// Returns the report to send, if there is anything new.
    fn progress(
        &mut self,
        fetcher: &Fetcher,
        file: &WantedFile,
        running: &[FileFetch],
    ) -> Result<Option<TransferChange>> {
        if file.paused {
            return Ok(None);
        }

        let node = NodeId(file.file);
        let fetch = running.iter().find(|fetch| fetch.node == node);
        let mut change = TransferChange::default();
        if let Some(fetch) = fetch
            && !fetch.progress.state.is_finished()
        {
            if fetch.progress.done.bytes == self.reported_bytes {
                return Ok(None);
            }
            self.reported_bytes = fetch.progress.done.bytes;
            change.status = Some(TransferState::InProgress);
            change.bytes_transferred = Some(self.reported_bytes);
        } else if fetcher.summary(node)?.files == 0 {
            // The summary only counts files that still need to be fetched.
            change.status = Some(TransferState::Completed);
        } else if fetch.is_some_and(|fetch| fetch.progress.state == TransferState::Cancelled) {
            change.status = Some(TransferState::Cancelled);
        } else {
            change.status = Some(TransferState::Failed);
            change.error_message = fetch.and_then(|fetch| fetch.error.as_deref()).map(shorten);
        }
        Ok(Some(change))
    }

    /// Returns the report that fails the transfer, once errors have persisted for
    /// [`START_TIMEOUT`].
    fn failure(&mut self, error: &Error, now: Duration) -> Option<TransferChange> {
        let failing_since = *self.failing_since.get_or_insert(now);
        if now.saturating_sub(failing_since) < START_TIMEOUT {
            return None;
        }
        let error_message = Some(shorten(error.message()));
        Some(TransferChange {
            status: Some(TransferState::Failed),
            error_message,
            ..TransferChange::default()
        })
    }
}

/// Returns the fetches as the server's transfers see them. A transfer waits for the network and
/// for other machines. Any other error fails it, which then cancels its fetch.
fn fetch_states(fetcher: &Fetcher) -> Vec<FileFetch> {
    use ErrorKind::{Internal, OutOfMemory, RateLimited, Unavailable};
    let mut failed = HashSet::new();
    for file in fetcher.failures() {
        if !matches!(
            file.failure.kind,
            Unavailable | RateLimited | OutOfMemory | Internal
        ) {
            failed.insert(file.node);
        }
    }

    let mut files = fetcher.report(NodeId::ROOT).files;
    for file in &mut files {
        if failed.contains(&file.node) {
            file.progress.state = TransferState::Failed;
        }
    }
    files
}

fn shorten(message: &str) -> String {
    message.chars().take(MAX_MESSAGE_CHARS).collect()
}
