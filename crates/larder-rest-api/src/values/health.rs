//! The health of a server, as the program above this API watches it.

use larder_core::{ProjectNumber, Result, Timestamp};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// Returns the present state of the server.
#[derive(Clone)]
pub struct HealthSource(pub(crate) Arc<dyn Fn() -> Result<HealthReport> + Send + Sync>);

/// The state of a server.
#[derive(Clone, Debug)]
pub struct HealthReport {
    /// When the process started.
    pub started: Timestamp,
    /// The size of the files of all projects, with deleted ones until their history ends.
    pub used_bytes: u64,
    /// The approximate bytes that still fit on the disk, or into a drive with a copy.
    pub available_bytes: u64,
    /// The last scrub, if there was one.
    pub scrub: Option<ScrubSummary>,
    /// What an admin has to deal with, the most urgent first.
    pub warnings: Vec<HealthWarning>,
    /// The recent activity, oldest first.
    pub samples: Vec<ActivitySample>,
}

/// What a scrub has found. It is stored in this form.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScrubSummary {
    /// When it ended.
    pub ended: Timestamp,
    /// The bytes that it read.
    pub checked_bytes: u64,
    /// False if it could not check some data, or not repair damaged metadata.
    pub is_complete: bool,
    /// The number of damaged files.
    pub damaged_files: usize,
    /// The first of them, each with its project and its path.
    pub damaged: Vec<(ProjectNumber, String)>,
}

/// Something that an admin has to deal with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum HealthWarning {
    /// Another server has continued the drive from its copy, so changes here are in no copy.
    Replaced,
    /// The server only shows the past of a drive.
    PastView,
    /// Segments of the log are missing.
    MissingSegments,
    /// The last scrub found damaged files.
    DamagedFiles,
    /// The last scrub could not check some data, or not repair damaged metadata.
    IncompleteScrub,
    /// Programs wrote files in a mount of the server for which there is no room.
    NotStored,
    /// Changes have not reached the copy of the drive for minutes.
    CopyLate,
    /// The disk is nearly full.
    LowSpace,
    /// The certificate ends soon, and was not renewed.
    CertificateEnds,
    /// The process may open too few files.
    FewOpenFiles,
}

/// What a server did during some time.
#[derive(Clone, Copy, Debug, Default)]
pub struct ActivitySample {
    /// The end of that time.
    pub until: Timestamp,
    /// The bytes received from clients.
    pub received_bytes: u64,
    /// The bytes sent to them.
    pub sent_bytes: u64,
    /// The requests that were answered.
    pub requests: u64,
    /// Those among them with a status from 500 on.
    pub errors: u64,
    /// The size of all files at the end.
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
