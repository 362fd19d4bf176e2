//! Periodic maintenance of a long-running process: garbage collection, checkpoints, and further attempts to
//! store what its mounts could not store. A server also removes expired records and hashes long files.
//! `scheduled` runs the tasks that admins have scheduled.

use super::{reports, scheduled};
use crate::control::handlers::Operator;
use crate::drive::open_drive::OpenDrive;
use larder_core::{Error, Result};
use larder_drive::maintenance::GcReport;
use larder_http::counts::HttpCounts;
use larder_team::ServerTask;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Time from the start to the first garbage collection, so that it does not disturb a user who has just
/// started Larder.
const FIRST_COLLECTION: Duration = Duration::from_secs(3600);
/// Interval between garbage collections.
const COLLECTION_PERIOD: Duration = Duration::from_secs(24 * 3600);
/// Minimum pause between garbage collections that a full disk requests.
const COLLECTION_PAUSE: Duration = Duration::from_secs(1);
/// This pause also lasts at least this many times as long as the collection did.
const COLLECTION_SHARE: u32 = 4;
/// Interval at which a server removes expired records and deleted projects.
const SWEEP_PERIOD: Duration = Duration::from_secs(3600);
/// The pause before links are removed: several changes share it, and a busy file may become free.
const LINKS_PAUSE: Duration = Duration::from_millis(200);
/// Interval at which a server looks for new contents.
const LOOK_PERIOD: Duration = Duration::from_secs(2);
/// After each part of hashing or removing records, the pause is this many times as long as the part.
/// So this work takes at most a quarter of a processor core.
const PAUSE_SHARE: u32 = 3;
/// Clients that move more bytes in a second need the processor themselves, and hashing pauses for
/// [`LOOK_PERIOD`] after each step. Below that, a transfer takes about a hundredth of a core.
const BUSY_BYTES_S: u64 = 16 << 20;
/// Minimum interval between attempts to store files that mounts could not store.
const UNSAVED_PERIOD: Duration = Duration::from_secs(5);
/// This pause also lasts at least this many times as long as the attempt did, which may cut a large file.
const UNSAVED_SHARE: u32 = 10;
/// Interval at which the store is asked whether a checkpoint is due because of its age.
const CHECKPOINT_CHECK: Duration = Duration::from_secs(60);

/// Starts the upkeep. A server, which has `counts`, also removes expired records, hashes long files, and runs
/// scheduled tasks.
pub fn start(operator: &Arc<Operator>, counts: Option<&Arc<HttpCounts>>) -> Vec<JoinHandle<()>> {
    let mut tasks = vec![tokio::spawn(checkpoint_in_time(operator.clone()))];
    // A view keeps what has expired since its time, and the real server runs the schedules.
    if operator.opened().is_view() {
        return tasks;
    }
    tasks.push(tokio::spawn(collect_daily(operator.clone(), counts.is_some())));
    tasks.push(tokio::spawn(collect_when_short(operator.clone())));
    tasks.push(tokio::spawn(store_unsaved(operator.clone())));
    tasks.push(tokio::spawn(reports::run(operator.clone())));
    if let Some(counts) = counts {
        tasks.push(tokio::spawn(sweep_hourly(operator.clone())));
        tasks.push(tokio::spawn(remove_expired_links(operator.clone())));
        tasks.push(tokio::spawn(hash_slowly(operator.clone(), Traffic::new(counts.clone()))));
        tasks.push(tokio::spawn(scheduled::run(operator.clone())));
    }
    tasks
}

/// Purges old history and collects garbage once a day, unless an admin has chosen another time.
async fn collect_daily(operator: Arc<Operator>, serves: bool) {
    let mut days = tokio::time::interval_at(Instant::now() + FIRST_COLLECTION, COLLECTION_PERIOD);
    loop {
        days.tick().await;
        if !serves || !scheduled::is_scheduled(&operator, ServerTask::GarbageCollection).await {
            collect(operator.clone()).await;
        }
    }
}

async fn collect(operator: Arc<Operator>) {
    let collected = tokio::task::spawn_blocking(move || operator.opened().collect(false, &|_| {})).await;
    match collected {
        Ok(Ok(GcReport { purged, garbage, freed_bytes })) => {
            let versions = purged.count;
            let chunks = garbage.chunks;
            tracing::info!(versions, chunks, freed_bytes, "garbage collected");
        }
        Ok(Err(error)) => tracing::error!(%error, "garbage collection failed"),
        Err(error) => tracing::error!(%error, "garbage collection failed"),
    }
}

/// Removes expired records, and projects that were deleted long ago.
async fn sweep_hourly(operator: Arc<Operator>) {
    let mut hours = tokio::time::interval_at(Instant::now() + SWEEP_PERIOD, SWEEP_PERIOD);
    loop {
        hours.tick().await;
        let sweep = |opened: &OpenDrive| {
            // The network may have set the clock since the boot. A later restart accepts that only from here.
            let noted = opened.drive.retention().note_time();
            opened.team()?.sweep().and(noted).map(|()| false)
        };
        sweep_part(&operator, sweep).await;
        let mut started = Instant::now();
        while !sweep_part(&operator, |opened| opened.team()?.remove_ended_records()).await {
            tokio::time::sleep(started.elapsed() * PAUSE_SHARE).await;
            started = Instant::now();
        }
    }
}

/// Removes each share link when it expires, because the file of a parcel must go at once.
async fn remove_expired_links(operator: Arc<Operator>) {
    let Ok(team) = operator.opened().team() else { return };
    let mut changes = team.records().access_changes();
    loop {
        let team = team.clone();
        let next = tokio::task::spawn_blocking(move || team.shares().remove_expired()).await;
        // The hourly sweep reports errors. The limit also covers a clock that jumps.
        let wait = next.ok().and_then(Result::ok).flatten().unwrap_or(SWEEP_PERIOD).min(SWEEP_PERIOD);
        let _ = tokio::time::timeout(wait, changes.changed()).await;
        tokio::time::sleep(LINKS_PAUSE).await;
    }
}

/// Does a part of a sweep, which returns true once nothing is left. So does this, also after an error, which
/// is logged.
async fn sweep_part(operator: &Arc<Operator>, part: fn(&OpenDrive) -> Result<bool>) -> bool {
    let operator = operator.clone();
    let swept = tokio::task::spawn_blocking(move || part(operator.opened())).await;
    let swept = swept.unwrap_or_else(|_| Err(Error::internal("removing expired records failed")));
    swept.unwrap_or_else(|error| {
        tracing::error!(%error, "expired records not removed");
        true
    })
}

/// Hashes long files, for some milliseconds at a time.
async fn hash_slowly(operator: Arc<Operator>, mut traffic: Traffic) {
    loop {
        let operator = operator.clone();
        let started = Instant::now();
        let can_wait =
            tokio::task::spawn_blocking(move || operator.opened().drive.hashes().compute_some()).await;
        let waits = traffic.is_heavy() || can_wait.unwrap_or(true);
        let pause = if waits { LOOK_PERIOD } else { started.elapsed() * PAUSE_SHARE };
        tokio::time::sleep(pause).await;
    }
}

/// Measures how much clients transfer.
struct Traffic {
    counts: Arc<HttpCounts>,
    /// The time of the last measurement, and the bytes that had moved by then.
    measured_at: Instant,
    moved_bytes: u64,
}

impl Traffic {
    fn new(counts: Arc<HttpCounts>) -> Self {
        Self { measured_at: Instant::now(), moved_bytes: counts.moved_bytes(), counts }
    }

    /// Returns true if more than [`BUSY_BYTES_S`] have moved since the last call.
    fn is_heavy(&mut self) -> bool {
        let took = std::mem::replace(&mut self.measured_at, Instant::now()).elapsed();
        let before = std::mem::replace(&mut self.moved_bytes, self.counts.moved_bytes());
        (self.moved_bytes - before) as f64 > BUSY_BYTES_S as f64 * took.as_secs_f64()
    }
}

/// Frees the space of failed and aborted writes while the disk is full.
async fn collect_when_short(operator: Arc<Operator>) {
    // A mirror evicts chunks instead.
    if operator.opened().evictor().is_some() {
        return;
    }
    loop {
        let waiting = operator.clone();
        let is_wanted =
            tokio::task::spawn_blocking(move || waiting.opened().maintenance.await_shortage()).await;
        if !is_wanted.unwrap_or(false) {
            return;
        }
        let started = Instant::now();
        collect(operator.clone()).await;
        // Repeated failing uploads must not keep the disk busy with collections.
        tokio::time::sleep(COLLECTION_PAUSE.max(started.elapsed() * COLLECTION_SHARE)).await;
    }
}

/// Stores files for which the disk or a quota had no room when a program closed them, once there is room.
async fn store_unsaved(operator: Arc<Operator>) {
    // On a device, the thread that sends its changes does this.
    if operator.opened().sync().is_some() {
        return;
    }
    let mut pause = UNSAVED_PERIOD;
    loop {
        tokio::time::sleep(pause).await;
        let operator = operator.clone();
        let started = Instant::now();
        // After a panic, the next attempt begins with another file.
        let _ = tokio::task::spawn_blocking(move || operator.opened().drive.unsaved().retry()).await;
        pause = UNSAVED_PERIOD.max(started.elapsed() * UNSAVED_SHARE);
    }
}

/// Writes a checkpoint in time even if there are few writes. This bounds how much log the next start must
/// replay.
async fn checkpoint_in_time(operator: Arc<Operator>) {
    let mut checks = tokio::time::interval(CHECKPOINT_CHECK);
    loop {
        checks.tick().await;
        let opened = operator.opened();
        opened.store.checkpoint_if_due(opened.drive.now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::Ordering;

    #[test]
    fn hashing_gives_way_to_transfers_only_while_they_last() {
        let counts = Arc::<HttpCounts>::default();
        let mut traffic = Traffic::new(counts.clone());
        for direction in [&counts.sent_bytes, &counts.received_bytes] {
            assert!(!traffic.is_heavy());
            // Heavy even if this thread has to wait for hours.
            direction.fetch_add(1 << 40, Ordering::Relaxed);
            assert!(traffic.is_heavy());
        }
        assert!(!traffic.is_heavy());
    }
}
