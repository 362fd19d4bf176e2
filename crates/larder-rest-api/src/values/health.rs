//! Types that describe a server's health. The daemon does the monitoring.

use larder_core::{ProjectNumber, Result, Timestamp};
use larder_drive::maintenance::SpaceReport;
use larder_rest_proto::{LargeHistory, SpaceUsage, time};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// A callback that returns the server's current health.
#[derive(Clone)]
pub struct HealthSource(pub(crate) Arc<dyn Fn() -> Result<HealthReport> + Send + Sync>);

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
    /// False if no backup is configured. This is not a warning, because the operator may use
    /// snapshots.
    pub has_backup: bool,
    /// What the machine lacks to generate all thumbnails.
    pub missing_decoders: Vec<&'static str>,
    /// The last scrub, if there was one.
    pub scrub: Option<ScrubSummary>,
    /// Problems that need an admin's attention, most urgent first.
    pub warnings: Vec<HealthWarning>,
    /// The recent activity, oldest first.
    pub samples: Vec<ActivitySample>,
}

/// The result of a scrub. This is also its stored format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScrubSummary {
    /// When the scrub finished.
    pub ended: Timestamp,
    /// The number of bytes checked.
    pub checked_bytes: u64,
    /// False if some data could not be checked, or damaged metadata could not be repaired.
    pub is_complete: bool,
    /// The number of damaged files.
    pub damaged_files: usize,
    /// The first few damaged files, each as its project and path.
    pub damaged: Vec<(ProjectNumber, String)>,
}

/// A problem that needs an admin's attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum HealthWarning {
    /// Another server was restored from this drive's backup and has taken it over, so changes made
    /// here are not backed up.
    Replaced,
    /// The server shows a restore point, and changes made here are not backed up.
    RestorePointView,
    /// Segments of the log are missing.
    MissingSegments,
    /// The last scrub found damaged files.
    DamagedFiles,
    /// The backup has lost objects, or files that the disk does not have either.
    BackupDamaged,
    /// The last scrub could not check some data, or could not repair damaged metadata.
    IncompleteScrub,
    /// Applications wrote files through a mount on the server, and there is no space to store them.
    NotStored,
    /// The backup is failing, or is several minutes behind.
    BackupLate,
    /// The disk is nearly full.
    LowSpace,
    /// The disk of a folder that is shown in place is missing.
    FolderMissing,
    /// The certificate expires soon and has not been renewed.
    CertificateExpiring,
    /// The process's open file limit is too low.
    LowOpenFileLimit,
    /// The last attempt to deliver a notification failed.
    NotifyFailing,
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
    /// Creates a source from a function, which may block.
    pub fn new(report: impl Fn() -> Result<HealthReport> + Send + Sync + 'static) -> Self {
        Self(Arc::new(report))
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
