//! Implements `fetch`, and reports the details and outcomes of fetches for scripts. The work is
//! done by `larder_drive::Fetcher`, which only exists for mirrored drives.

use larder_core::{DrivePath, Error, NodeId, Result};
use larder_device::blocked_programs::BlockedPrograms;
use larder_device::session::RemoteSession;
use larder_drive::fetch::{FetchReason, FetchSummary, FileFetch};
use larder_drive::{Drive, Fetcher};
use larder_policy::plan::Priority;
use larder_policy::transfer::percent_of;
use larder_policy::{TransferProgress, TransferState};
use larder_rest_proto::FileProgress;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of files listed by `status`.
const MAX_LISTED: usize = 1000;

/// Returns the error for a path that is not in a mount of a server's project.
pub fn not_remote_error(path: &str) -> Error {
    Error::invalid(format!(
        "{path} is not in a mount of a server's project, so it is already on this machine"
    ))
}

fn require_fetcher<'a>(drive: &'a Drive, path: &str) -> Result<&'a Fetcher> {
    drive.fetcher().ok_or_else(|| not_remote_error(path))
}

/// The response to `larder fetch`.
#[derive(Debug, Serialize)]
pub struct FetchResponse {
    path: String,
    #[serde(flatten)]
    summary: FetchSummary,
}

/// A mirror's running and recently finished fetches, with the fields of Focused File Sync.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Fetches {
    /// The individual fetches, at most `MAX_LISTED`.
    pub fetches: Vec<TransferResponse>,
    /// Number of corrupt chunks received since the process started.
    pub wrong_chunks: u64,
}

impl Fetches {
    /// Adds the fetches of another project, with `prefix` in front of their paths.
    pub(super) fn add(&mut self, mut other: Self, prefix: &str) {
        for fetch in &mut other.fetches {
            fetch.path.insert_str(0, prefix);
        }
        self.fetches.append(&mut other.fetches);
        self.fetches.truncate(MAX_LISTED);
        self.wrong_chunks += other.wrong_chunks;
    }
}

fn serialize_state<S: Serializer>(
    state: &TransferState,
    serializer: S,
) -> std::result::Result<S::Ok, S::Error> {
    serializer.serialize_str(state.as_str())
}

fn deserialize_state<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> std::result::Result<TransferState, D::Error> {
    let name = String::deserialize(deserializer)?;
    let known = TransferState::ALL
        .into_iter()
        .find(|state| state.as_str() == name);
    known.ok_or_else(|| D::Error::custom(format!("unknown fetch state: {name}")))
}

/// The progress of a fetch.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TransferResponse {
    /// Path of the file, or `node ID` if its path cannot be resolved.
    pub path: String,
    /// The current state of the fetch.
    #[serde(
        serialize_with = "serialize_state",
        deserialize_with = "deserialize_state"
    )]
    pub state: TransferState,
    /// Priority from 1 to 10. `None` if the file is only fetched because a rule pins it.
    pub priority: Option<u8>,
    /// True if the file is only fetched because a rule pins it.
    pub pinned: bool,
    /// Bytes already on this device.
    pub done_bytes: u64,
    /// Size of the file.
    pub total_bytes: u64,
    /// Chunks already on this device.
    pub done_chunks: u64,
    /// Total number of chunks, once known.
    pub total_chunks: Option<u64>,
    /// Percentage of the bytes that are on this device. Only reaches 100 when the file is complete.
    pub percent: u64,
    /// Current speed.
    pub speed_bytes_per_s: u64,
    /// Estimated time remaining at the current speed, in seconds.
    pub left_s: Option<u64>,
    /// The fetch fails after this many seconds without progress.
    pub ttl_s: Option<f64>,
    /// The rate limit set by the user, if any.
    pub limit_bytes_per_s: Option<u64>,
    /// The reason why the fetch has failed, or why it is being retried.
    pub reason: Option<String>,
    /// The same progress again, under the field names of the Focused File Sync specification.
    #[serde(flatten, skip_deserializing)]
    pub focused_sync: FileProgress,
}

/// What caused a file to be fetched.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FetchCauseResponse {
    /// Path of the file, or its node ID if the file is now hidden.
    pub path: String,
    /// The reason, as shown to users.
    pub reason: String,
    /// Name of the process that read the file.
    pub process: Option<String>,
    /// PID of that process.
    pub pid: Option<u32>,
    /// Bytes received.
    pub bytes: u64,
    /// Chunks received.
    pub chunks: u64,
    /// When the most recent chunk arrived.
    pub at: String,
}

/// Options for fetching files.
#[derive(Clone, Copy, Debug)]
pub struct FetchOptions {
    /// Priority from 1 to 10, where 10 is the most urgent.
    pub priority: u8,
    /// A fetch fails after this long without progress.
    pub ttl: Option<Duration>,
    /// Rate limit for each file.
    pub limit_bytes_per_s: Option<u64>,
}

/// Starts fetching a file, or all files in a folder.
pub fn fetch(drive: &Drive, path: &DrivePath, options: FetchOptions) -> Result<FetchResponse> {
    let FetchOptions {
        priority,
        ttl,
        limit_bytes_per_s,
    } = options;
    let fetcher = require_fetcher(drive, &path.to_string())?;
    let node = drive.resolve(path)?;
    let summary =
        fetcher.request_files(node.id, Priority::new(priority)?, ttl, limit_bytes_per_s)?;
    Ok(FetchResponse {
        path: path.to_string(),
        summary,
    })
}

/// Rereads the list of programs that may not download.
pub fn reload_blocked_programs(sessions: &[Arc<RemoteSession>]) -> Result<()> {
    let names = BlockedPrograms::load()?.names();
    for session in sessions {
        require_fetcher(&session.drive, "the drive")?.set_blocked_programs(&names);
    }
    Ok(())
}

/// Returns the status of the fetches at or under `root`, or `None` if the drive is not a mirror.
pub fn status(drive: &Drive, root: NodeId) -> Option<Fetches> {
    let report = drive.fetcher()?.report(root);
    let listed = report.files.iter().take(MAX_LISTED);
    Some(Fetches {
        fetches: listed.map(|file| progress(drive, file)).collect(),
        wrong_chunks: report.corrupt_chunks,
    })
}

/// Returns the fetches at or under `root`.
pub fn list_under(drive: &Drive, root: &DrivePath) -> Result<Vec<FileFetch>> {
    let Some(fetcher) = drive.fetcher() else {
        return Ok(Vec::new());
    };
    Ok(fetcher.report(drive.resolve(root)?.id).files)
}

/// Returns the causes of the fetches at or under `root`, newest first. Files that are now hidden
/// are identified by node ID instead of by path.
///
/// # Errors
/// `Invalid` if the drive is not a mirror.
pub fn causes(drive: &Drive, root: &DrivePath) -> Result<Vec<FetchCauseResponse>> {
    let fetcher = require_fetcher(drive, &root.to_string())?;
    let causes = fetcher.causes().into_iter().filter_map(|cause| {
        let path = drive.path_of(cause.file).ok();
        let is_under_root = root.is_root() || path.as_ref().is_some_and(|path| root.contains(path));
        if !is_under_root {
            return None;
        }
        let (reason, process) = match &cause.reason {
            FetchReason::Read(process) => ("read", Some(process)),
            FetchReason::Requested => ("larder fetch", None),
            FetchReason::Pinned => ("pinned", None),
            FetchReason::Opened => ("opened", None),
            FetchReason::Internal => ("larder itself", None),
        };
        Some(FetchCauseResponse {
            path: path.map_or_else(|| format!("node {}", cause.file), |path| path.to_string()),
            reason: reason.to_owned(),
            process: process.map(|process| process.name.clone()),
            pid: process.map(|process| process.pid),
            bytes: cause.bytes,
            chunks: cause.chunks,
            at: larder_system::time::rfc3339(cause.at),
        })
    });
    Ok(causes.collect())
}

fn display_path(drive: &Drive, file: NodeId) -> String {
    match drive.path_of(file) {
        Ok(path) => path.to_string(),
        Err(_) => format!("node {file}"),
    }
}

/// Builds the progress report for one file's fetch.
pub fn progress(drive: &Drive, file: &FileFetch) -> TransferResponse {
    let path = display_path(drive, file.node);
    let TransferProgress {
        state,
        done,
        total,
        speed_bytes_per_s,
    } = file.progress;
    let speed_bytes_per_s = speed_bytes_per_s as u64;
    // A requested fetch has a priority of at least 1. Other files are fetched because of a pin.
    let is_requested = file.priority > 0;

    TransferResponse {
        focused_sync: FileProgress::new(&path, done.bytes, total.bytes, speed_bytes_per_s),
        path,
        state,
        priority: is_requested.then_some(file.priority),
        pinned: !is_requested,
        done_bytes: done.bytes,
        total_bytes: total.bytes,
        done_chunks: done.chunks,
        total_chunks: (total.chunks > 0).then_some(total.chunks),
        percent: percent_of(done.bytes, total.bytes),
        speed_bytes_per_s,
        left_s: file.progress.time_remaining().map(|left| left.as_secs()),
        ttl_s: file.ttl.map(|ttl| ttl.as_secs_f64()),
        limit_bytes_per_s: file.limit_bytes_per_s,
        reason: file.error.clone(),
    }
}
