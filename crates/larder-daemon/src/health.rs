//! Knows whether a server is well, for `GET /api/server/status`: what the last scrub found, what an admin has
//! to deal with, and what happened during the last day.
//!
//! It reads counters and one record, and never all files. The samples are in memory only: Prometheus keeps
//! longer histories.

use crate::actor;
use crate::copy::status::{CopyAnswer, Role, is_disk_full};
use crate::drive::open_drive::OpenDrive;
use larder_core::{Error, Result, Timestamp};
use larder_drive::Drive;
use larder_drive::maintenance::ScrubReport;
use larder_http::counts::HttpCounts;
use larder_http::tls::Tls;
use larder_rest::{ActivitySample, HealthReport, HealthWarning, ScrubSummary};
use larder_store::catalog::RawTable;
use larder_store::catalog::record_keys::settings::LAST_SCRUB;
use larder_store::{Durability, Op};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior};

/// Limit on open files below which a busy server may run out of them.
pub const OPEN_FILES_MIN: u64 = 4096;
/// Free space below which a store soon refuses writes.
pub const FREE_MIN_BYTES: u64 = 1 << 30;
/// A certificate that ends within this time was not renewed when it was due, in seconds.
const CERTIFICATE_MIN_S: i64 = 14 * 86_400;
/// The length of a sample.
const SAMPLE_PERIOD: Duration = Duration::from_secs(15 * 60);
/// The most samples, with the one that has not ended: a day.
const SAMPLES_MAX: usize = 96;
/// The most damaged files whose paths are recorded. `larder admin scrub` prints all.
const DAMAGED_MAX: usize = 20;

/// Watches a server.
pub struct Health {
    opened: Arc<OpenDrive>,
    counts: Arc<HttpCounts>,
    tls: Option<Arc<Tls>>,
    started: Timestamp,
    samples: Mutex<Samples>,
}

/// The samples that have ended, oldest first, and the counters at the end of the last one.
#[derive(Default)]
struct Samples {
    ended: VecDeque<ActivitySample>,
    counted: ActivitySample,
}

impl Health {
    /// Begins to watch a server that has just started.
    pub fn new(opened: Arc<OpenDrive>, counts: Arc<HttpCounts>, tls: Option<Arc<Tls>>) -> Self {
        Self { started: opened.drive.now(), opened, counts, tls, samples: Mutex::default() }
    }

    /// Ends a sample after each period.
    pub async fn run(self: Arc<Self>) {
        let mut ends = tokio::time::interval_at(Instant::now() + SAMPLE_PERIOD, SAMPLE_PERIOD);
        ends.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ends.tick().await;
            let health = self.clone();
            // If the disk does not answer, this period counts towards the next sample.
            if let Ok(Ok(counted)) = tokio::task::spawn_blocking(move || health.counted()).await {
                self.samples.lock().end(counted);
            }
        }
    }

    /// Returns the present state. Blocks.
    pub fn report(&self) -> Result<HealthReport> {
        let OpenDrive { drive, store, .. } = &*self.opened;
        let available_bytes = drive.quota().free_bytes()?;
        let record = drive.catalog().record(RawTable::Settings, LAST_SCRUB)?;
        let mut scrub: Option<ScrubSummary> = record.and_then(|record| serde_json::from_slice(&record).ok());
        if let Some(scrub) = &mut scrub
            && !store.has_quarantined()?
        {
            // Devices or users have stored the damaged chunks again since.
            scrub.damaged_files = 0;
            scrub.damaged.clear();
        }
        let certificate = self.tls.as_ref().and_then(|tls| tls.validity());
        let now = drive.now();
        // Some authorities sign for a few days only.
        let ends_soon = certificate.is_some_and(|valid| {
            valid.time_until_due(now).is_none() && valid.end.secs() - now.secs() < CERTIFICATE_MIN_S
        });
        let copy = CopyAnswer::read(&self.opened).unwrap_or_default();
        let is_full = self.opened.copy().is_some() && is_disk_full(self.opened.data());
        let checks = [
            (HealthWarning::Replaced, copy.role == Role::Replaced),
            (HealthWarning::PastView, copy.role == Role::View),
            (HealthWarning::MissingSegments, store.missing_segments().is_some()),
            (HealthWarning::DamagedFiles, scrub.as_ref().is_some_and(|scrub| scrub.damaged_files > 0)),
            (HealthWarning::IncompleteScrub, scrub.as_ref().is_some_and(|scrub| !scrub.is_complete)),
            (HealthWarning::NotStored, !drive.unsaved().list().is_empty()),
            (HealthWarning::CopyLate, copy.role != Role::Replaced && !copy.is_well()),
            (HealthWarning::LowSpace, available_bytes < FREE_MIN_BYTES || is_full),
            (HealthWarning::CertificateEnds, ends_soon),
            (HealthWarning::FewOpenFiles, open_files_max() < OPEN_FILES_MIN),
        ];
        let warnings = checks.into_iter().filter_map(|(warning, holds)| holds.then_some(warning)).collect();
        let counted = self.counted()?;
        let samples = self.samples.lock().until(counted);
        let used_bytes = counted.used_bytes;
        Ok(HealthReport { started: self.started, used_bytes, available_bytes, scrub, warnings, samples })
    }

    /// Returns all that was counted since the start, as one sample.
    fn counted(&self) -> Result<ActivitySample> {
        let answers = || self.counts.methods().flat_map(|(_, of)| of.classes());
        Ok(ActivitySample {
            until: self.opened.drive.now(),
            received_bytes: self.counts.received_bytes.load(Ordering::Relaxed),
            sent_bytes: self.counts.sent_bytes.load(Ordering::Relaxed),
            requests: answers().map(|(_, count)| count).sum(),
            errors: answers().filter(|(class, _)| *class == "5xx").map(|(_, count)| count).sum(),
            used_bytes: self.opened.maintenance.projects.counts()?.allocated_bytes,
        })
    }
}

impl Samples {
    fn end(&mut self, counted: ActivitySample) {
        self.ended.push_back(self.last(counted));
        self.counted = counted;
        if self.ended.len() == SAMPLES_MAX {
            self.ended.pop_front();
        }
    }

    /// Returns all samples, with the one that has not ended.
    fn until(&self, counted: ActivitySample) -> Vec<ActivitySample> {
        self.ended.iter().copied().chain([self.last(counted)]).collect()
    }

    fn last(&self, counted: ActivitySample) -> ActivitySample {
        ActivitySample {
            received_bytes: counted.received_bytes.saturating_sub(self.counted.received_bytes),
            sent_bytes: counted.sent_bytes.saturating_sub(self.counted.sent_bytes),
            requests: counted.requests.saturating_sub(self.counted.requests),
            errors: counted.errors.saturating_sub(self.counted.errors),
            ..counted
        }
    }
}

/// Records what a scrub of a server's drive has found.
pub fn record_scrub(drive: &Drive, scrubbed: &ScrubReport) -> Result<()> {
    let ScrubReport { found, damaged, .. } = scrubbed;
    let summary = ScrubSummary {
        ended: drive.now(),
        checked_bytes: found.bytes,
        is_complete: found.lost == 0 && found.unreadable == 0,
        damaged_files: damaged.len(),
        damaged: damaged.iter().take(DAMAGED_MAX).map(|file| (file.project, file.path.clone())).collect(),
    };
    let value = serde_json::to_vec(&summary).map_err(|e| Error::internal("scrub").with_source(e))?;
    let op = Op::SetRecord { table: RawTable::Settings, key: LAST_SCRUB.to_vec(), value: Some(value) };
    drive.commit(&actor::server(), Vec::new(), vec![op], Durability::Power).map(drop)
}

/// Returns the most files that this process may open.
pub fn open_files_max() -> u64 {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current.unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_have_what_was_counted_in_their_time() {
        let counted = |n: u64| ActivitySample { requests: n * n, used_bytes: n, ..ActivitySample::default() };
        let mut samples = Samples::default();
        (1..200).for_each(|n| samples.end(counted(n)));
        let all = samples.until(counted(200));
        let shown: Vec<_> = all.iter().map(|sample| (sample.requests, sample.used_bytes)).collect();
        assert_eq!(shown, (105..=200).map(|n| (2 * n - 1, n)).collect::<Vec<_>>());
    }
}
