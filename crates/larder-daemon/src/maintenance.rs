//! Periodic maintenance in a long-running process: garbage collection, checkpoints, and retrying
//! files that its mounts could not store.
//!
//! A server also removes expired records, thins histories on a nearly full disk, hashes large files,
//! and scrubs once a month. Tasks scheduled by admins are run by `scheduler`.

use super::{project_changes, scheduler};
use crate::control::handlers::RequestHandler;
use crate::drive::open_drive::OpenDrive;
use larder_core::{Error, Result, Stop};
use larder_drive::maintenance::GcReport;
use larder_policy::Rate;
use larder_server::counters::HttpCounters;
use larder_services::ServerTask;
use larder_store::workers::Activity;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior};

/// Delay before the first garbage collection, so that it does not disturb a user who has just
/// started Larder.
const FIRST_GC_DELAY: Duration = Duration::from_secs(3600);
/// Interval between garbage collections.
const GC_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The daily garbage collection waits until the log grows by less than [`QUIET_UPLOAD_BYTES`] in
/// this period.
const QUIET_PERIOD: Duration = Duration::from_secs(600);
/// About 0.5 Mbit/s over a [`QUIET_PERIOD`].
const QUIET_UPLOAD_BYTES: u64 = 32 << 20;
/// Uploads delay the daily garbage collection by at most this many [`QUIET_PERIOD`]s: six days.
const MAX_BUSY_PERIODS: u64 = 6 * 24 * 6;
/// Minimum pause between garbage collections that are triggered by a full disk.
const MIN_GC_PAUSE: Duration = Duration::from_secs(1);
/// The pause after such a collection is also at least this many times as long as the collection
/// took.
const GC_PAUSE_FACTOR: u32 = 4;
/// How often a server checks whether its disk is nearly full.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How often a server checks whether a scrub is due. The first check waits too.
const SCRUB_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The read rate of the monthly scrub. It leaves most of a spinning disk's bandwidth to users, and
/// covers a terabyte in about nine hours.
const MONTHLY_SCRUB_RATE: Rate = Rate::mib_per_s(32);
/// Interval at which a server removes expired records and deleted projects.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);
/// Delay before removing expired share links. The delay lets several changes be handled at once,
/// and gives a file that is in use time to be released.
const LINK_REMOVAL_DELAY: Duration = Duration::from_millis(200);
/// How often a server checks for new content to hash.
const HASH_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// After each batch of hashing or record removal, pause for this many times as long as the batch
/// took. This limits the work to a quarter of a CPU core.
const BATCH_PAUSE_FACTOR: u32 = 3;
/// When clients transfer more bytes per second than this, they need the CPU, so hashing pauses for
/// [`HASH_POLL_INTERVAL`] after each batch. Below this rate, a transfer uses about 1% of a core.
const HEAVY_TRAFFIC_BYTES_PER_S: u64 = 16 << 20;
/// Minimum interval between attempts to store files that mounts could not store.
const UNSAVED_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The pause between attempts is also at least this many times as long as the attempt took, because
/// an attempt may have to chunk a large file.
const UNSAVED_PAUSE_FACTOR: u32 = 10;
/// How often the store checks whether a checkpoint is due because of its age.
const CHECKPOINT_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Spawns the maintenance tasks. `counters` is only given for a server, which also removes expired
/// records, hashes large files, scrubs, and runs scheduled tasks.
pub fn start(
    handler: &Arc<RequestHandler>,
    counters: Option<&Arc<HttpCounters>>,
) -> Vec<JoinHandle<()>> {
    let mut tasks = vec![tokio::spawn(checkpoint_periodically(handler.clone()))];
    // A point-in-time view must keep data that has since expired, and schedules are the real
    // server's job.
    if handler.opened().is_point_in_time_view() {
        return tasks;
    }

    let is_server = counters.is_some();
    tasks.push(tokio::spawn(collect_daily(handler.clone(), is_server)));
    tasks.push(tokio::spawn(collect_when_disk_full(handler.clone())));
    tasks.push(tokio::spawn(retry_unsaved(handler.clone())));
    tasks.push(tokio::spawn(project_changes::follow(handler.clone())));
    if let Some(counters) = counters {
        tasks.push(tokio::spawn(thin_before_disk_is_full(handler.clone())));
        tasks.push(tokio::spawn(sweep_hourly(handler.clone())));
        tasks.push(tokio::spawn(convert_late_trash(handler.clone())));
        tasks.push(tokio::spawn(remove_expired_links(handler.clone())));
        tasks.push(tokio::spawn(hash_in_background(
            handler.clone(),
            Traffic::new(counters.clone()),
        )));
        tasks.push(tokio::spawn(scrub_monthly(handler.clone())));
        tasks.push(tokio::spawn(scheduler::run(handler.clone())));
    }
    tasks
}

/// Purges old history and collects garbage once a day, unless an admin has set up a schedule for
/// that. [`OpenDrive::store_deferred_records`] runs at the same time, so that an idle disk wakes
/// only once a day.
async fn collect_daily(handler: Arc<RequestHandler>, is_server: bool) {
    let mut ticks = tokio::time::interval_at(Instant::now() + FIRST_GC_DELAY, GC_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        ticks.tick().await;
        if is_server {
            wait_for_uploads(QUIET_PERIOD, || {
                handler.opened().store.log_bytes().unwrap_or(0)
            })
            .await;
        }
        let task_handler = handler.clone();
        let _ = tokio::task::spawn_blocking(move || task_handler.opened().store_deferred_records())
            .await;
        let has_schedule =
            is_server && scheduler::is_scheduled(&handler, ServerTask::GarbageCollection).await;
        if !has_schedule {
            collect_garbage(handler.clone()).await;
        }
    }
}

/// Waits for a `period` without large uploads. A device commits a file only after its last chunk,
/// so a garbage collection during the upload would delete the earlier chunks.
async fn wait_for_uploads(period: Duration, mut log_bytes: impl FnMut() -> u64) {
    let mut before = log_bytes();
    for _ in 0..MAX_BUSY_PERIODS {
        tokio::time::sleep(period).await;
        let after = log_bytes();
        if after.saturating_sub(before) < QUIET_UPLOAD_BYTES {
            return;
        }
        before = after;
    }
}

async fn collect_garbage(handler: Arc<RequestHandler>) {
    let activity = Activity::register("larder-gc");
    let collected = tokio::task::spawn_blocking(move || {
        let accept_clock = false;
        activity.run(|| handler.opened().collect_garbage(accept_clock, &|_| {}))
    })
    .await;
    match collected {
        Ok(Ok(GcReport {
            purged,
            garbage,
            freed_bytes,
        })) => {
            let versions = purged.count;
            let chunks = garbage.chunks;
            tracing::info!(versions, chunks, freed_bytes, "garbage collected");
        }
        Ok(Err(error)) => tracing::error!(%error, "garbage collection failed"),
        Err(error) => tracing::error!(%error, "garbage collection failed"),
    }
}

/// Converts the old trash entries that upgraded devices send.
async fn convert_late_trash(handler: Arc<RequestHandler>) {
    let Some(services) = handler.opened().open_services() else {
        return;
    };
    loop {
        services.drives().old_trash_arrivals().notified().await;
        let handler = handler.clone();
        let _ = tokio::task::spawn_blocking(move || handler.opened().continue_migrations()).await;
    }
}

/// Scrubs the drive once a month, unless an admin has set up a schedule for that.
async fn scrub_monthly(handler: Arc<RequestHandler>) {
    let stop = scheduler::StopOnDrop(Stop::new());
    loop {
        tokio::time::sleep(SCRUB_CHECK_INTERVAL).await;
        let task_handler = handler.clone();
        let is_due = move || {
            task_handler
                .opened()
                .is_scrub_due(task_handler.drive().now())
        };
        let is_due = tokio::task::spawn_blocking(is_due).await.unwrap_or(false);
        if !is_due || scheduler::is_scheduled(&handler, ServerTask::Scrub).await {
            continue;
        }

        // The result reaches the operator through the list of problems.
        let handler = handler.clone();
        let stop_flag = stop.0.clone();
        let scrub = move || {
            let opened = handler.opened();
            stop_flag.scope(|| opened.scrub_resumably(Some(MONTHLY_SCRUB_RATE), &|_| {}))
        };
        match tokio::task::spawn_blocking(scrub).await {
            Ok(Ok(_)) => tracing::info!("monthly scrub finished"),
            Ok(Err(error)) => tracing::error!(%error, "monthly scrub failed"),
            Err(error) => tracing::error!(%error, "monthly scrub failed"),
        }
    }
}

/// Removes expired records, and projects that were deleted long ago.
async fn sweep_hourly(handler: Arc<RequestHandler>) {
    let mut ticks = tokio::time::interval_at(Instant::now() + SWEEP_INTERVAL, SWEEP_INTERVAL);
    loop {
        ticks.tick().await;
        let sweep = |opened: &OpenDrive| {
            // Record the current time, because the clock may have been set from the network since
            // boot. After a restart, that time is only trusted if it was recorded.
            let recorded = opened.drive.retention().record_time_if_needed();
            opened.services()?.sweep().and(recorded)
        };
        sweep_batch(&handler, sweep).await;

        let remove_expired = |opened: &OpenDrive| opened.services()?.remove_expired_records();
        loop {
            let started = Instant::now();
            let Some(is_done) = sweep_batch(&handler, remove_expired).await else {
                break;
            };
            if is_done {
                break;
            }
            tokio::time::sleep(started.elapsed() * BATCH_PAUSE_FACTOR).await;
        }
    }
}

/// Removes each share link as soon as it expires. The hourly sweep would be too late for a parcel,
/// a link whose file must be deleted along with it.
async fn remove_expired_links(handler: Arc<RequestHandler>) {
    let Ok(services) = handler.opened().services() else {
        return;
    };
    let mut changes = services.records().link_changes();
    loop {
        let services = services.clone();
        let next_expiry =
            tokio::task::spawn_blocking(move || services.shares().remove_expired()).await;
        // Ignore errors, because the hourly sweep reports them. The wait is capped so that a jump
        // of the clock cannot delay the removal for long.
        let wait = match next_expiry {
            Ok(Ok(Some(until_expiry))) => until_expiry.min(SWEEP_INTERVAL),
            _ => SWEEP_INTERVAL,
        };
        // Wake early when a link changes, because a new or edited link may expire sooner.
        let _ = tokio::time::timeout(wait, changes.changed()).await;
        tokio::time::sleep(LINK_REMOVAL_DELAY).await;
    }
}

/// Runs one batch of a sweep. If `batch` fails, logs the error and returns `None`.
async fn sweep_batch<T: Send + 'static>(
    handler: &Arc<RequestHandler>,
    batch: fn(&OpenDrive) -> Result<T>,
) -> Option<T> {
    let handler = handler.clone();
    let swept = tokio::task::spawn_blocking(move || batch(handler.opened())).await;
    let swept = swept.unwrap_or_else(|_| Err(Error::internal("removing expired records failed")));
    if let Err(error) = &swept {
        tracing::error!(%error, "failed to remove expired records");
    }
    swept.ok()
}

/// Hashes large files in the background, a few milliseconds at a time.
async fn hash_in_background(handler: Arc<RequestHandler>, mut traffic: Traffic) {
    let activity = Activity::register("larder-hash");
    loop {
        let activity = activity.clone();
        let handler = handler.clone();
        let started = Instant::now();
        let is_done = tokio::task::spawn_blocking(move || {
            activity.run(|| handler.opened().drive.hashes().compute_some())
        })
        .await;
        let should_wait = traffic.is_heavy() || is_done.unwrap_or(true);
        let pause = if should_wait {
            HASH_POLL_INTERVAL
        } else {
            started.elapsed() * BATCH_PAUSE_FACTOR
        };
        tokio::time::sleep(pause).await;
    }
}

/// Measures the rate at which clients transfer data.
struct Traffic {
    counters: Arc<HttpCounters>,
    /// The time of the last measurement. `transferred_bytes` is the total transferred by then.
    measured_at: Instant,
    transferred_bytes: u64,
}

impl Traffic {
    fn new(counters: Arc<HttpCounters>) -> Self {
        Self {
            measured_at: Instant::now(),
            transferred_bytes: counters.transferred_bytes(),
            counters,
        }
    }

    /// Returns true if the transfer rate since the last call exceeded
    /// [`HEAVY_TRAFFIC_BYTES_PER_S`].
    fn is_heavy(&mut self) -> bool {
        let elapsed = self.measured_at.elapsed();
        let previous_bytes = self.transferred_bytes;
        self.measured_at = Instant::now();
        self.transferred_bytes = self.counters.transferred_bytes();

        let new_bytes = self.transferred_bytes - previous_bytes;
        new_bytes as f64 > HEAVY_TRAFFIC_BYTES_PER_S as f64 * elapsed.as_secs_f64()
    }
}

/// Has histories thinned while there is still room, because a garbage collection on a large drive
/// takes longer than writers wait.
async fn thin_before_disk_is_full(handler: Arc<RequestHandler>) {
    // Looking for histories reads the whole catalog, so it is only repeated after enough writes.
    let mut retry_at_log_bytes = 0;
    loop {
        tokio::time::sleep(SPACE_CHECK_INTERVAL).await;
        let task_handler = handler.clone();
        let level = tokio::task::spawn_blocking(move || task_handler.opened().fill_level()).await;
        let Ok(Ok(level)) = level else { continue };
        let log_bytes = || handler.opened().store.log_bytes().unwrap_or(0);

        if level.min_thinned_bytes().is_none() {
            retry_at_log_bytes = 0;
        } else if log_bytes() >= retry_at_log_bytes {
            if run_space_step(&handler, OpenDrive::can_thin_histories).await {
                handler.opened().store.leases().shortage().request();
            }
            retry_at_log_bytes = log_bytes() + level.share_bytes(1) / 2;
        }
    }
}

/// Runs one step of freeing space, and returns its result. If it fails, logs the error and returns false.
async fn run_space_step(
    handler: &Arc<RequestHandler>,
    step: fn(&OpenDrive) -> Result<bool>,
) -> bool {
    let handler = handler.clone();
    let outcome = tokio::task::spawn_blocking(move || step(handler.opened())).await;
    let outcome = outcome.unwrap_or_else(|_| Err(Error::internal("the task panicked")));
    outcome.unwrap_or_else(|error| {
        tracing::error!(%error, "failed to free space");
        false
    })
}

/// Reclaims the space of failed and aborted writes, of inactive uploads and of large histories,
/// whenever the disk is full or nearly full.
async fn collect_when_disk_full(handler: Arc<RequestHandler>) {
    // A mirror evicts chunks instead.
    if handler.opened().is_device() {
        return;
    }
    loop {
        let task_handler = handler.clone();
        let is_requested = tokio::task::spawn_blocking(move || {
            task_handler.opened().maintenance.wait_for_disk_full()
        })
        .await;
        // The wait only ends without a request if the drive is closing.
        if !is_requested.unwrap_or(false) {
            return;
        }

        let started = Instant::now();
        let is_full = run_space_step(&handler, |opened| Ok(opened.fill_level()?.is_full())).await;
        if !is_full {
            // Nobody is waiting yet, and the garbage alone may be enough.
            collect_garbage(handler.clone()).await;
        }
        let has_thinned = run_space_step(&handler, OpenDrive::thin_histories).await;
        if is_full || has_thinned {
            collect_garbage(handler.clone()).await;
        }
        if run_space_step(&handler, evict_uploads_as_last_resort).await {
            collect_garbage(handler.clone()).await;
        }
        handler.opened().store.leases().shortage().finish_request();

        // Repeated failing uploads must not keep the disk busy with collections.
        let mut pause = MIN_GC_PAUSE;
        if is_full && !has_thinned {
            pause = pause.max(started.elapsed() * GC_PAUSE_FACTOR);
        }
        tokio::time::sleep(pause).await;
    }
}

/// Evicts the inactive uploads if no space is left. Returns true if there were any.
fn evict_uploads_as_last_resort(opened: &OpenDrive) -> Result<bool> {
    match opened.open_services() {
        Some(services) if opened.fill_level()?.is_exhausted() => {
            services.uploads().evict_inactive()
        }
        _ => Ok(false),
    }
}

/// Retries files that could not be stored when an application closed them, because the disk or a
/// quota was full.
async fn retry_unsaved(handler: Arc<RequestHandler>) {
    // On a device, the pusher does this.
    if handler.opened().is_device() {
        return;
    }
    let mut pause = UNSAVED_RETRY_INTERVAL;
    loop {
        tokio::time::sleep(pause).await;
        let handler = handler.clone();
        let started = Instant::now();
        // Ignore a panic. It cannot block the other files, because the next attempt starts with a
        // different file.
        let _ = tokio::task::spawn_blocking(move || retry_unsaved_files(handler.opened())).await;
        pause = UNSAVED_RETRY_INTERVAL.max(started.elapsed() * UNSAVED_PAUSE_FACTOR);
    }
}

fn retry_unsaved_files(opened: &OpenDrive) {
    for drive in opened.open_drives() {
        drive.unsaved().retry();
    }
}

/// Writes checkpoints periodically even if there are few writes. This bounds how much of the log
/// the next start must replay.
async fn checkpoint_periodically(handler: Arc<RequestHandler>) {
    let mut checks = tokio::time::interval(CHECKPOINT_CHECK_INTERVAL);
    loop {
        checks.tick().await;
        let opened = handler.opened();
        opened.store.checkpoint_if_due(opened.drive.now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::Ordering;

    #[test]
    fn traffic_is_heavy_only_during_transfers() {
        let counters = Arc::<HttpCounters>::default();
        let mut traffic = Traffic::new(counters.clone());
        for direction in [&counters.sent_bytes, &counters.received_bytes] {
            assert!(!traffic.is_heavy());
            // Large enough to count as heavy even if this thread stalls for hours.
            direction.fetch_add(1 << 40, Ordering::Relaxed);
            assert!(traffic.is_heavy());
        }
        assert!(!traffic.is_heavy());
    }

    #[tokio::test]
    async fn garbage_collection_waits_for_uploads_but_not_forever() {
        for (busy_periods, expected_periods) in [(0, 1), (5, 6), (u64::MAX, MAX_BUSY_PERIODS)] {
            let mut samples = 0;
            let log_bytes = || {
                samples += 1;
                busy_periods.min(samples - 1) * QUIET_UPLOAD_BYTES
            };
            wait_for_uploads(Duration::ZERO, log_bytes).await;
            assert_eq!(samples - 1, expected_periods);
        }
    }
}
