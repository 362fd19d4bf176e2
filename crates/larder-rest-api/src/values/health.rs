//! Types that describe a server's health. The daemon does the monitoring.

use super::problems::{ProblemCode, ServerProblem};
use larder_core::{ProjectNumber, Result, Timestamp};
use larder_drive::maintenance::{DamagedFile, SpaceReport};
use larder_rest_proto::{LargeHistory, SpaceUsage, time};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// The callbacks through which the API reaches the server's health monitor.
#[derive(Clone)]
pub struct HealthSource {
    pub(crate) report: Arc<dyn Fn() -> Result<HealthReport> + Send + Sync>,
    pub(crate) dismiss: Arc<dyn Fn(ProblemCode) -> Result<()> + Send + Sync>,
}

/// A snapshot of a server's health.
#[derive(Clone, Debug)]
pub struct HealthReport {
    /// When the process started.
    pub started_at: Timestamp,
    /// The size of the files in all projects, including deleted files that are still in the
    /// history.
    pub used_bytes: u64,
    /// Approximate free space on the disk or, for a drive with a backup, within the configured
    /// drive size.
    pub available_bytes: u64,
    /// Where the space went, if that has been measured.
    pub space: Option<SpaceReport>,
    /// False if no backup is configured.
    pub has_backup: bool,
    /// What the machine lacks to generate all thumbnails.
    pub missing_decoders: Vec<&'static str>,
    /// The last scrub, if there was one.
    pub scrub: Option<ScrubSummary>,
    /// Problems that need an admin's attention, most urgent first.
    pub problems: Vec<ServerProblem>,
    /// The first few files that are damaged now.
    pub damaged: Vec<DamagedFile>,
    /// What commands about this drive start with, such as `sudo larder`.
    pub command_prefix: String,
    /// The recent activity, oldest first.
    pub samples: Vec<ActivitySample>,
}

/// The result of a scrub. This is also its stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubSummary {
    /// When the scrub finished.
    pub ended: Timestamp,
    /// The number of bytes checked.
    pub checked_bytes: u64,
    /// False if the scrub failed, or could not check or repair everything.
    pub is_complete: bool,
    /// The number of damaged files.
    pub damaged_files: usize,
}

/// A server's activity during one interval.
#[derive(Clone, Copy, Debug, Default)]
pub struct ActivitySample {
    /// The end of the interval.
    pub ends_at: Timestamp,
    /// The bytes received from clients.
    pub received_bytes: u64,
    /// The bytes sent to clients.
    pub sent_bytes: u64,
    /// The number of requests handled.
    pub requests: u64,
    /// The number of requests that failed with a 5xx status.
    pub errors: u64,
    /// The total size of all files at the end of the interval.
    pub used_bytes: u64,
}

impl HealthSource {
    /// Creates a source from functions that return the report and dismiss a problem. Both may
    /// block.
    pub fn new(
        report: impl Fn() -> Result<HealthReport> + Send + Sync + 'static,
        dismiss: impl Fn(ProblemCode) -> Result<()> + Send + Sync + 'static,
    ) -> Self {
        Self {
            report: Arc::new(report),
            dismiss: Arc::new(dismiss),
        }
    }
}

impl fmt::Debug for HealthSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HealthSource").finish_non_exhaustive()
    }
}

/// Converts a measurement for a response. Files are left out if `project_name` returns `None` for
/// their project.
pub fn describe_space(
    report: SpaceReport,
    project_name: impl Fn(ProjectNumber) -> Option<String>,
) -> SpaceUsage {
    let SpaceReport {
        measured_at,
        referenced,
        garbage_bytes,
        overhead_bytes,
        offloaded_bytes,
    } = report;

    let mut largest_histories = Vec::new();
    for file in referenced.largest_histories {
        if let Some(project) = project_name(file.project) {
            let path = file.path.to_text();
            largest_histories.push(LargeHistory {
                project,
                path,
                versions: file.versions,
                bytes: file.bytes,
            });
        }
    }

    SpaceUsage {
        measured_at: time::rfc3339(measured_at),
        current_bytes: referenced.current_bytes,
        version_bytes: referenced.version_bytes,
        deleted_bytes: referenced.deleted_bytes,
        garbage_bytes,
        other_bytes: overhead_bytes + referenced.upload_bytes,
        offloaded_bytes,
        largest_histories,
    }
}
