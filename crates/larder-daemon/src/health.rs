//! Tracks a server's health for `GET /api/server/status`: the result of the last scrub, warnings
//! that need an admin's attention, and the last day's activity.
//!
//! A report only reads counters and a single record, and never scans files. Samples are kept in
//! memory only. Use Prometheus for longer histories.

use crate::actor;
use crate::backup::status::{BackupResponse, Role, is_disk_full};
use crate::drive::open_drive::OpenDrive;
use crate::notify::Notifier;
use larder_core::{Error, Result, Timestamp};
use larder_drive::Drive;
use larder_drive::maintenance::ScrubReport;
use larder_rest_api::{ActivitySample, HealthReport, HealthWarning, ScrubSummary};
use larder_server::counters::HttpCounters;
use larder_server::tls::Tls;
use larder_store::catalog::RawTable;
use larder_store::catalog::record_keys::settings::LAST_SCRUB;
use larder_store::{Durability, Op};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior};

/// With an open file limit below this, a busy server may run out of file descriptors.
pub const MIN_OPEN_FILES: u64 = 4096;
/// With less free space than this, the store will soon reject writes.
pub const MIN_FREE_BYTES: u64 = 1 << 30;
/// A certificate with fewer seconds than this left has missed its renewal.
const MIN_CERTIFICATE_VALIDITY_S: i64 = 14 * 86_400;
/// The time covered by one sample.
const SAMPLE_PERIOD: Duration = Duration::from_secs(15 * 60);
/// Maximum number of samples, including the one in progress. Together they cover a day.
const MAX_SAMPLES: usize = 96;
/// Maximum number of damaged files whose paths are recorded. `larder admin scrub` prints all of
/// them.
const MAX_DAMAGED_PATHS: usize = 20;

/// A server's health monitor.
pub struct Health {
    opened: Arc<OpenDrive>,
    counters: Arc<HttpCounters>,
    tls: Option<Arc<Tls>>,
    notifier: Option<Arc<Notifier>>,
    started_at: Timestamp,
    samples: Mutex<Samples>,
}

/// The completed samples, oldest first, and the counter values at the end of the last one.
#[derive(Default)]
struct Samples {
    completed: VecDeque<ActivitySample>,
    totals: ActivitySample,
}

impl Health {
    /// Creates the monitor for a server that has just started.
    pub fn new(
        opened: Arc<OpenDrive>,
        counters: Arc<HttpCounters>,
        tls: Option<Arc<Tls>>,
        notifier: Option<Arc<Notifier>>,
    ) -> Self {
        Self {
            started_at: opened.drive.now(),
            opened,
            counters,
            tls,
            notifier,
            samples: Mutex::default(),
        }
    }

    /// Records a sample at the end of each period. Never returns.
    pub async fn run(self: Arc<Self>) {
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

    /// Returns the current health report. Blocks.
    pub fn report(&self) -> Result<HealthReport> {
        let totals = self.totals()?;
        Ok(HealthReport {
            started_at: self.started_at,
            used_bytes: totals.used_bytes,
            available_bytes: self.opened.drive.quota().free_bytes()?,
            space: None,
            missing_decoders: Vec::new(),
            has_backup: self.opened.backup().is_some(),
            scrub: self.last_scrub()?,
            warnings: self.warnings()?,
            samples: self.samples.lock().with_current(totals),
        })
    }

    fn last_scrub(&self) -> Result<Option<ScrubSummary>> {
        let record = self
            .opened
            .drive
            .catalog()
            .record(RawTable::Settings, LAST_SCRUB)?;
        let mut scrub: Option<ScrubSummary> =
            record.and_then(|record| serde_json::from_slice(&record).ok());
        if let Some(scrub) = &mut scrub
            && scrub.damaged_files > 0
            && !self.opened.store.has_quarantined()?
        {
            // Devices or users have since replaced the damaged chunks.
            scrub.damaged_files = 0;
            scrub.damaged.clear();
        }
        Ok(scrub)
    }

    /// Returns the current warnings, most urgent first. Blocks.
    pub fn warnings(&self) -> Result<Vec<HealthWarning>> {
        let OpenDrive { drive, store, .. } = &*self.opened;
        let available_bytes = drive.quota().free_bytes()?;
        let scrub = self.last_scrub()?;
        let notify_error = self
            .notifier
            .as_ref()
            .and_then(|notifier| notifier.last_error());

        let certificate = self.tls.as_ref().and_then(|tls| tls.validity());
        let now = drive.now();
        // Only warn once renewal is due, because some CAs issue certificates that are valid for
        // just a few days.
        let expires_soon = certificate.is_some_and(|validity| {
            validity.time_until_due(now).is_none()
                && validity.end.secs() - now.secs() < MIN_CERTIFICATE_VALIDITY_S
        });

        let backup = BackupResponse::read(&self.opened).unwrap_or_default();
        // With a backup, `available_bytes` can exceed the local disk, so check the disk as well.
        let is_full = self.opened.backup().is_some() && is_disk_full(self.opened.data());

        let checks = [
            (HealthWarning::Replaced, backup.role == Role::Replaced),
            (HealthWarning::RestorePointView, backup.role == Role::View),
            (
                HealthWarning::MissingSegments,
                store.missing_segments().is_some(),
            ),
            (
                HealthWarning::DamagedFiles,
                scrub.as_ref().is_some_and(|scrub| scrub.damaged_files > 0),
            ),
            (HealthWarning::BackupDamaged, backup.is_damaged()),
            (
                HealthWarning::IncompleteScrub,
                scrub.as_ref().is_some_and(|scrub| !scrub.is_complete),
            ),
            (HealthWarning::NotStored, !drive.unsaved().list().is_empty()),
            (
                HealthWarning::BackupLate,
                backup.role != Role::Replaced && backup.is_behind(),
            ),
            (
                HealthWarning::LowSpace,
                available_bytes < MIN_FREE_BYTES || is_full,
            ),
            (
                HealthWarning::FolderMissing,
                self.opened.shown_folders.is_any_missing(),
            ),
            (HealthWarning::CertificateExpiring, expires_soon),
            (
                HealthWarning::LowOpenFileLimit,
                open_file_limit() < MIN_OPEN_FILES,
            ),
            (HealthWarning::NotifyFailing, notify_error.is_some()),
        ];
        Ok(checks
            .into_iter()
            .filter_map(|(warning, applies)| applies.then_some(warning))
            .collect())
    }

    /// Like [`Health::report`], but adds where the space went and which thumbnail decoders are
    /// missing. Finding out either may wake the disk, so call this only on behalf of a user.
    pub fn report_with_space(&self) -> Result<HealthReport> {
        let missing_decoders = larder_thumbnails::missing_decoders();
        Ok(HealthReport {
            space: self.opened.space(),
            missing_decoders,
            ..self.report()?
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

/// Saves the result of scrubbing a server's drive, for later health reports.
pub fn record_scrub(drive: &Drive, scrubbed: &ScrubReport) -> Result<()> {
    let ScrubReport { stats, damaged, .. } = scrubbed;
    let summary = ScrubSummary {
        ended: drive.now(),
        checked_bytes: stats.checked_bytes,
        is_complete: stats.lost == 0 && stats.unreadable == 0,
        damaged_files: damaged.len(),
        damaged: damaged
            .iter()
            .take(MAX_DAMAGED_PATHS)
            .map(|file| (file.project, file.path.clone()))
            .collect(),
    };
    let value =
        serde_json::to_vec(&summary).map_err(|e| Error::internal("scrub").with_source(e))?;
    let op = Op::SetRecord {
        table: RawTable::Settings,
        key: LAST_SCRUB.to_vec(),
        value: Some(value),
    };
    drive
        .commit(&actor::server(), Vec::new(), vec![op], Durability::Power)
        .map(drop)
}

/// Returns this process's limit on open files.
pub fn open_file_limit() -> u64 {
    rustix::process::getrlimit(rustix::process::Resource::Nofile)
        .current
        .unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_sample_covers_only_its_own_period() {
        let totals = |n: u64| ActivitySample {
            requests: n * n,
            used_bytes: n,
            ..ActivitySample::default()
        };
        let mut samples = Samples::default();
        (1..200).for_each(|n| samples.complete_period(totals(n)));
        let all_samples = samples.with_current(totals(200));
        let actual: Vec<_> = all_samples
            .iter()
            .map(|sample| (sample.requests, sample.used_bytes))
            .collect();
        assert_eq!(
            actual,
            (105..=200).map(|n| (2 * n - 1, n)).collect::<Vec<_>>()
        );
    }
}
