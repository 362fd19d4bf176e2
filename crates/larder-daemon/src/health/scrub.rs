//! Runs the scrubs of an open drive, and remembers their results and how far they have come.

use crate::drive::open_drive::OpenDrive;
use larder_core::{DAY_NS, Result, Timestamp, stop};
use larder_drive::maintenance::{ScrubReport, TaskProgress};
use larder_policy::Rate;
use larder_rest_api::ScrubSummary;
use larder_store::log::ScrubStart;

/// The time between the end of one scrub and the start of the next.
const SCRUB_INTERVAL_NS: i64 = 30 * DAY_NS;

impl OpenDrive {
    /// Verifies all stored data, and records the result for the list of problems. A running server
    /// asks its devices for intact copies of damaged chunks.
    pub fn scrub(
        &self,
        rate: Option<Rate>,
        progress: &dyn Fn(TaskProgress),
    ) -> Result<ScrubReport> {
        self.scrub_and_record(ScrubStart::BEGINNING, rate, progress)
    }

    /// Like [`OpenDrive::scrub`], but saves its position as it goes, and begins where an
    /// interrupted call has left off.
    pub(crate) fn scrub_resumably(
        &self,
        rate: Option<Rate>,
        progress: &dyn Fn(TaskProgress),
    ) -> Result<ScrubReport> {
        let record = self.health_record()?;
        let save_position = |segment| record.update(|state| state.scrub_segment = Some(segment));
        let start = ScrubStart {
            segment: record.refresh().scrub_segment.unwrap_or(0),
            on_progress: &save_position,
        };
        self.scrub_and_record(start, rate, progress)
    }

    /// Returns true if a scrub was interrupted, or if none has ended in the month before `now`.
    pub(crate) fn is_scrub_due(&self, now: Timestamp) -> bool {
        let Ok(record) = self.health_record() else {
            return false;
        };
        let state = record.refresh();
        let last = state.last_scrub.map_or(state.created, |scrub| scrub.ended);

        // A time far in the future comes from a wrong clock, and must not postpone the scrub.
        let is_old = now.0.abs_diff(last.0) >= SCRUB_INTERVAL_NS.unsigned_abs();
        is_old || state.scrub_segment.is_some()
    }

    fn scrub_and_record(
        &self,
        start: ScrubStart<'_>,
        rate: Option<Rate>,
        progress: &dyn Fn(TaskProgress),
    ) -> Result<ScrubReport> {
        let services = self.open_services();
        let scrubbed = self
            .maintenance
            .scrub_from(start, rate, progress, &|project, id| {
                if let Some(services) = &services {
                    services.drives().heal(project, id);
                }
            });
        self.forget_damaged_files();
        for session in self.device().iter().flat_map(|device| device.sessions()) {
            if let Some(fetcher) = session.drive.fetcher() {
                fetcher.report_damage();
            }
        }

        let is_canceled = scrubbed.is_err() && stop::check().is_err();
        if !is_canceled && let Ok(record) = self.health_record() {
            let summary = summarize(scrubbed.as_ref().ok(), self.drive.now());
            record.update(|state| {
                state.last_scrub = Some(summary);
                state.scrub_segment = None;
            });
        }
        scrubbed
    }
}

/// Summarizes a scrub. `report` is `None` if the scrub failed.
fn summarize(report: Option<&ScrubReport>, ended: Timestamp) -> ScrubSummary {
    match report {
        Some(ScrubReport { stats, damaged, .. }) => ScrubSummary {
            ended,
            checked_bytes: stats.checked_bytes,
            is_complete: stats.is_complete(),
            damaged_files: damaged.len(),
        },
        None => ScrubSummary {
            ended,
            checked_bytes: 0,
            is_complete: false,
            damaged_files: 0,
        },
    }
}
