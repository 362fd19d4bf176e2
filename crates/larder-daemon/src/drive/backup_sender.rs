//! The background thread that runs the store's backup work: uploading, offloading and deleting.
//!
//! The thread logs when the backup starts failing and when it recovers, rather than on every
//! attempt. An unreachable bucket must not prevent the process from exiting.

use larder_core::{Result, Stop};
use larder_drive::{Stoppable, Worker};
use larder_policy::retry;
use larder_store::log::LogStore;
use larder_store::log::backup::{BackupRole, LogBackup};
use larder_store::workers;
use std::sync::Arc;
use std::time::Duration;

/// How often the store checks for backup work that is due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the final upload may take at shutdown.
const FINAL_UPLOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait before fetching data back from a backup that was unavailable.
const FETCH_RETRY_DELAY: Duration = Duration::from_secs(60);

/// Keeps a store's backup up to date until dropped.
pub struct BackupSender {
    state: Arc<SenderState>,
    worker: Worker<SenderState>,
    /// Runs [`fetch_back`] on a separate thread, because it can take hours and must not delay
    /// uploads.
    fetcher: Option<Worker<Stop>>,
}

struct SenderState {
    store: Arc<LogStore>,
    /// Cancels the upload in progress.
    stop: Stop,
    /// Interrupts the wait between rounds, so that the thread starts its final upload.
    finishing: Stop,
    /// Set by the thread when it is done.
    done: Stop,
}

impl BackupSender {
    /// Starts the thread.
    pub fn start(store: Arc<LogStore>) -> Result<Self> {
        let mut fetcher = None;
        if store.backup().is_some_and(LogBackup::needs_fetch_back) {
            let store = store.clone();
            let run = move |stop: &Stop| stop.scope(|| fetch_back(&store, stop));
            fetcher = Some(Worker::spawn("larder-restore", &Arc::default(), run)?);
        }
        let state = Arc::new(SenderState {
            store,
            stop: Stop::new(),
            finishing: Stop::new(),
            done: Stop::new(),
        });
        Ok(Self {
            worker: Worker::spawn("larder-backup", &state, SenderState::run)?,
            state,
            fetcher,
        })
    }

    /// Uploads the remaining changes for up to `FINAL_UPLOAD_TIMEOUT`, and logs a warning if any
    /// are left.
    pub fn finish(self) {
        drop(self.fetcher);
        let state = &self.state;
        state.start_finishing();
        // The pause ends as soon as the thread is done.
        state.done.pause(FINAL_UPLOAD_TIMEOUT);
        self.worker.shut_down();
        if let Some(status) = state.store.backup().map(LogBackup::status)
            && status.unsent_bytes > 0
            && !matches!(status.role, BackupRole::Detached)
        {
            let bytes = status.unsent_bytes;
            tracing::warn!(
                bytes,
                "some changes are not backed up yet; the next start or `larder backup run` will \
                 upload them"
            );
        }
    }
}

/// Copies the data that is only in the backup to the local disk.
fn fetch_back(store: &LogStore, stop: &Stop) {
    let Some(backup) = store.backup() else { return };
    loop {
        // Each attempt rereads the data that is already local, so skip it while the backup is known
        // to fail.
        if backup.status().error.is_none() {
            let Err(error) = backup.fetch_back() else {
                tracing::info!("finished fetching data back from the backup");
                return;
            };
            if stop.is_set() {
                return;
            }
            tracing::warn!(%error, hint = error.hint(), "cannot fetch data back from the backup");
            if !error.is_transient() {
                return;
            }
        }
        let should_continue = workers::idle(|| stop.pause(FETCH_RETRY_DELAY));
        if !should_continue {
            return;
        }
    }
}

impl Stoppable for SenderState {
    fn stop(&self) {
        self.stop.set();
        self.start_finishing();
    }
}

impl SenderState {
    fn start_finishing(&self) {
        self.finishing.set();
        if let Some(backup) = self.store.backup() {
            backup.wake();
        }
    }

    fn run(&self) {
        let Some(backup) = self.store.backup() else {
            return;
        };
        self.stop.scope(|| {
            self.run_until_finishing(backup);
            if !self.stop.is_set()
                && let Err(error) = backup.flush()
            {
                tracing::debug!(%error, "final backup failed");
            }
        });
        self.done.set();
    }

    fn run_until_finishing(&self, backup: &LogBackup) {
        let mut failures = 0;
        loop {
            match backup.tick() {
                Ok(()) => {
                    if failures > 0 {
                        tracing::info!(failures, "backup recovered");
                    }
                    failures = 0;
                    backup.wait_for_work(POLL_INTERVAL);
                }
                Err(error) => {
                    if failures == 0 && !self.stop.is_set() {
                        tracing::warn!(%error, hint = error.hint(), "backup failed");
                    }
                    failures += 1;
                    let delay = retry::delay(
                        failures,
                        retry::MAX_SYNC_DELAY,
                        larder_system::random::jitter(),
                    );
                    workers::idle(|| self.finishing.pause(POLL_INTERVAL.max(delay)));
                }
            }
            if self.finishing.is_set() {
                return;
            }
        }
    }
}
