//! Monitors a server's health: its list of problems, its scrubs, and the last day's activity.
//!
//! [`problems()`] returns the list for any open drive, and [`Health`] keeps it up to date in a
//! running server. Samples of the activity are kept in memory only. Use Prometheus for longer
//! histories.

mod problems;
mod scrub;
#[cfg(test)]
mod tests;

pub use crate::drive::fill_level::MIN_FREE_BYTES;
pub use problems::{MIN_OPEN_FILES, dismiss, open_file_limit, problems};

use crate::drive::open_drive::OpenDrive;
use crate::notify::Notifier;
use larder_core::{Result, Timestamp};
use larder_rest_api::{ActivitySample, HealthReport, ProblemCode, ServerProblem};
use larder_server::counters::HttpCounters;
use larder_system::tls::Tls;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior};

/// How often the problems are checked if nobody asks for them. This dates them, saves disk errors,
/// and updates the metrics.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// The time covered by one sample.
const SAMPLE_PERIOD: Duration = Duration::from_secs(15 * 60);
/// Maximum number of samples, including the one in progress. Together they cover a day.
const MAX_SAMPLES: usize = 96;
/// Maximum number of damaged files whose paths are reported. `larder admin scrub` prints all of
/// them.
const MAX_DAMAGED_PATHS: usize = 20;

/// A server's health monitor.
pub struct Health {
    opened: Arc<OpenDrive>,
    counters: Arc<HttpCounters>,
    tls: Option<Arc<Tls>>,
    notifier: Option<Arc<Notifier>>,
    command_prefix: String,
    started_at: Timestamp,
    /// The problems found by the latest check. `None` before the first check.
    latest_codes: Mutex<Option<Vec<ProblemCode>>>,
    samples: Mutex<Samples>,
}

/// The completed samples, oldest first, and the counter values at the end of the last one.
#[derive(Default)]
struct Samples {
    completed: VecDeque<ActivitySample>,
    totals: ActivitySample,
}

impl Health {
    /// Creates the monitor for a server that has just started. `command_prefix` starts the
    /// commands that it suggests.
    pub fn new(
        opened: Arc<OpenDrive>,
        counters: Arc<HttpCounters>,
        tls: Option<Arc<Tls>>,
        notifier: Option<Arc<Notifier>>,
        command_prefix: String,
    ) -> Self {
        Self {
            started_at: opened.drive.now(),
            opened,
            counters,
            tls,
            notifier,
            command_prefix,
            latest_codes: Mutex::default(),
            samples: Mutex::default(),
        }
    }

    /// Checks the problems at regular intervals. Never returns.
    pub async fn check_periodically(self: Arc<Self>) {
        loop {
            let health = self.clone();
            let _ = tokio::task::spawn_blocking(move || health.problems()).await;
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Records a sample at the end of each period. Never returns.
    pub async fn sample_periodically(self: Arc<Self>) {
        let mut ticks = tokio::time::interval_at(Instant::now() + SAMPLE_PERIOD, SAMPLE_PERIOD);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let health = self.clone();
            // If the disk cannot be read, this period is merged into the next sample.
            if let Ok(Ok(totals)) = tokio::task::spawn_blocking(move || health.totals()).await {
                self.samples.lock().complete_period(totals);
            }
        }
    }

    /// Returns the server's problems, most urgent first, with commands that start with plain
    /// `larder`. Blocks.
    pub fn problems(&self) -> Vec<ServerProblem> {
        let current =
            problems::server_problems(&self.opened, self.tls.as_deref(), self.notifier.as_deref());
        *self.latest_codes.lock() = Some(current.iter().map(|problem| problem.code).collect());
        current
    }

    /// Like [`Health::problems`], with commands that reach this server from any shell.
    pub fn problems_with_prefix(&self) -> Vec<ServerProblem> {
        let mut current = self.problems();
        for problem in &mut current {
            problem.set_command_prefix(&self.command_prefix);
        }
        current
    }

    /// Returns the codes from the latest check, or `None` before the first one. Does not block.
    pub fn latest_codes(&self) -> Option<Vec<ProblemCode>> {
        self.latest_codes.lock().clone()
    }

    /// Returns the current health report. Blocks. Finding out where the space went and which
    /// thumbnail decoders are missing may wake the disk, so call this only on behalf of a user.
    pub fn report(&self) -> Result<HealthReport> {
        let problems = self.problems_with_prefix();
        // If the search fails, that is one of the problems.
        let damaged = match self.opened.damaged_files() {
            Ok(Some(files)) => files.iter().take(MAX_DAMAGED_PATHS).cloned().collect(),
            Ok(None) | Err(_) => Vec::new(),
        };

        let totals = self.totals()?;
        Ok(HealthReport {
            started_at: self.started_at,
            used_bytes: totals.used_bytes,
            available_bytes: self.opened.drive.quota().free_bytes()?,
            space: self.opened.space(),
            missing_decoders: larder_thumbnails::missing_decoders(),
            has_backup: self.opened.backup().is_some(),
            scrub: self.opened.health_record()?.refresh().last_scrub,
            problems,
            damaged,
            command_prefix: self.command_prefix.clone(),
            samples: self.samples.lock().with_current(totals),
        })
    }

    /// Returns the totals since startup as a single sample.
    fn totals(&self) -> Result<ActivitySample> {
        let responses = || {
            self.counters
                .methods()
                .flat_map(|(_, method_counts)| method_counts.classes())
        };
        Ok(ActivitySample {
            ends_at: self.opened.drive.now(),
            received_bytes: self.counters.received_bytes.load(Ordering::Relaxed),
            sent_bytes: self.counters.sent_bytes.load(Ordering::Relaxed),
            requests: responses().map(|(_, count)| count).sum(),
            errors: responses()
                .filter(|(class, _)| *class == "5xx")
                .map(|(_, count)| count)
                .sum(),
            used_bytes: self.opened.maintenance.projects.counts()?.allocated_bytes,
        })
    }
}

impl Samples {
    fn complete_period(&mut self, totals: ActivitySample) {
        self.completed.push_back(self.current(totals));
        self.totals = totals;
        // Leave room for the sample in progress.
        if self.completed.len() == MAX_SAMPLES {
            self.completed.pop_front();
        }
    }

    /// Returns all samples, including the one in progress.
    fn with_current(&self, totals: ActivitySample) -> Vec<ActivitySample> {
        self.completed
            .iter()
            .copied()
            .chain([self.current(totals)])
            .collect()
    }

    /// Returns the sample in progress, given the `totals` since startup.
    fn current(&self, totals: ActivitySample) -> ActivitySample {
        ActivitySample {
            received_bytes: totals
                .received_bytes
                .saturating_sub(self.totals.received_bytes),
            sent_bytes: totals.sent_bytes.saturating_sub(self.totals.sent_bytes),
            requests: totals.requests.saturating_sub(self.totals.requests),
            errors: totals.errors.saturating_sub(self.totals.errors),
            ..totals
        }
    }
}
