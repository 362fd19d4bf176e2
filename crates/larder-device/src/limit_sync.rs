//! Keeps a device's bandwidth limits and the server's copy, which the web app edits, the same.
//!
//! Each direction is merged separately. If both sides have changed one, the device's change wins.

use larder_bandwidth::limit_table::RateLimits;
use larder_bandwidth::limiter::Limiter;
use larder_client::ApiClient;
use larder_core::Result;
use larder_drive::{Drive, Stoppable, Worker};
use larder_rest_proto::LimitSync;
use larder_store::workers::{Pool, Task};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long to wait after a failure, unless the server reconnects sooner.
const RETRY_DELAY: Duration = Duration::from_secs(60);

static POOL: Pool = Pool::new("larder-limits", 1, 1);

/// Exchanges the limits whenever either side has changed them.
pub(crate) struct LimitSyncer {
    pub limiter: Arc<Limiter>,
    /// The device's own drive, which stores the limits.
    pub drive: Arc<Drive>,
    pub client: ApiClient,
}

impl LimitSyncer {
    /// Starts the worker. The first exchange follows the server's first announcement.
    pub(crate) fn start(self) -> Result<Worker<Self>> {
        let syncer = Arc::new(self);
        let task = Task::new(&POOL);
        let mut synced_revision = None;
        let worker = Worker::attach(task, &syncer, move |syncer| {
            let error = syncer.sync(&mut synced_revision).err()?;
            tracing::debug!(%error, "cannot exchange limits with the server");
            Some(Instant::now() + RETRY_DELAY)
        })?;

        syncer.limiter.on_change(move || {
            task.wake();
            true
        });
        Ok(worker)
    }

    fn sync(&self, synced_revision: &mut Option<u32>) -> Result<()> {
        let revision = Some(self.limiter.server_limits().revision);
        let table = self.limiter.table();
        let sent = LimitSync {
            current: table.global.to_record(),
            base: table.synced.own,
        };
        if sent.current == sent.base && revision == *synced_revision {
            return Ok(());
        }

        let synced = self.client.sync_limits(&sent)?;
        self.limiter.edit(&self.drive, |table| {
            // The user may have changed a limit again during the request.
            let merged = table.global.to_record().merge(&sent.current, &synced.own);
            table.global = RateLimits::from_record(merged)?;
            table.synced = synced;
            Ok(())
        })?;
        *synced_revision = revision;
        Ok(())
    }
}

impl Stoppable for LimitSyncer {
    fn stop(&self) {
        self.client.shut_down();
    }
}
