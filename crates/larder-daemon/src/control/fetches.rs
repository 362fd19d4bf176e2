//! Implements `fetch`, `pause`, `resume` and `cancel`, and the part of `status` that shows fetches. `Fetch`
//! of `larder-drive` does the work. Only the drive of a mirror has one.

use larder_core::{DrivePath, Error, NodeId, Result};
use larder_drive::fetch::{FetchOrder, FetchReason, FetchSummary, FileFetch, Switches};
use larder_drive::{Drive, Fetch};
use larder_messages::FileProgress;
use larder_policy::plan::Priority;
use larder_policy::transfer::percent_of;
use larder_policy::{TransferProgress, TransferScope, TransferState};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::time::Duration;

/// Maximum number of files that `status` lists. It counts the others.
const LISTED_MAX: usize = 1000;

/// Returns the error for a path that is not in a mount of a server's project.
pub fn not_remote(path: &str) -> Error {
    Error::invalid(format!(
        "{path} is not in a mount of a server's project: all of it is on this machine already"
    ))
}

fn fetching<'a>(drive: &'a Drive, path: &str) -> Result<&'a Fetch> {
    drive.fetching().ok_or_else(|| not_remote(path))
}

/// The answer to `larder fetch`.
#[derive(Debug, Serialize)]
pub struct FetchAnswer {
    path: String,
    #[serde(flatten)]
    summary: FetchSummary,
}

/// The answer to `larder pause`, `resume` and `cancel`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OrderAnswer {
    /// Files that it applies to.
    pub files: u64,
    /// The data directory, if the command applies to several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data: Option<String>,
}

/// The fetches of a mirror.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Transfers {
    /// Up to [`LISTED_MAX`] of them.
    pub fetches: Vec<TransferAnswer>,
    /// Number of others.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fetches_more: Option<usize>,
    /// The remaining fetches of all files together.
    pub fetches_left: FetchesLeft,
    /// The pauses that the user has set.
    pub paused: Switches,
    /// Chunks that were received with wrong content since the start.
    pub wrong_chunks: u64,
}

/// The fetches that have not ended, together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FetchesLeft {
    pub files: u64,
    /// Bytes that are not on this device yet.
    pub left_bytes: u64,
    /// Present speed.
    pub speed_bytes_per_s: u64,
    /// Time left at that speed.
    pub left_s: Option<u64>,
}

impl FetchesLeft {
    fn from_files(files: &[FileFetch]) -> Self {
        let mut all = Self::default();
        for file in files.iter().map(|file| file.progress).filter(|file| !file.state.has_ended()) {
            all.files += 1;
            all.left_bytes += file.left_bytes();
            all.speed_bytes_per_s += file.speed_bytes_per_s as u64;
        }
        Self { left_s: all.left_bytes.checked_div(all.speed_bytes_per_s), ..all }
    }
}

fn write_word<S: Serializer>(state: &TransferState, to: S) -> std::result::Result<S::Ok, S::Error> {
    to.serialize_str(state.word())
}

fn read_word<'de, D: Deserializer<'de>>(from: D) -> std::result::Result<TransferState, D::Error> {
    let read = String::deserialize(from)?;
    let known = TransferState::ALL.into_iter().find(|state| state.word() == read);
    known.ok_or_else(|| D::Error::custom(format!("unknown state of a fetch: {read}")))
}

/// The progress of a fetch.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TransferAnswer {
    pub path: String,
    #[serde(serialize_with = "write_word", deserialize_with = "read_word")]
    pub state: TransferState,
    /// 1 to 10; `None` for a file that only rules keep here.
    pub priority: Option<u8>,
    /// Only rules keep it here.
    pub pinned: bool,
    /// Bytes on this device.
    pub done_bytes: u64,
    /// Size of the file.
    pub total_bytes: u64,
    /// Chunks on this device.
    pub done_chunks: u64,
    /// All chunks, once their number is known.
    pub total_chunks: Option<u64>,
    /// Share of the bytes; 100 only if all are here.
    pub percent: u64,
    /// Present speed.
    pub speed_bytes_per_s: u64,
    /// Time left at that speed.
    pub left_s: Option<u64>,
    /// Time without progress after which the fetch fails.
    pub ttl_s: Option<f64>,
    /// The user's limit.
    pub limit_bytes_per_s: Option<u64>,
    /// Why it failed.
    pub why: Option<String>,
    /// The same with the names of earlier interfaces, for other programs.
    #[serde(flatten, skip_deserializing)]
    pub older: FileProgress,
}

/// The cause of fetches of a file.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CauseAnswer {
    /// Path of the file, or its node if it is hidden now.
    pub path: String,
    /// The reason, in the words that users read.
    pub why: String,
    /// The process that read it.
    pub process: Option<String>,
    /// Its id.
    pub pid: Option<u32>,
    /// Bytes received.
    pub bytes: u64,
    /// Chunks received.
    pub chunks: u64,
    /// When the last one arrived.
    pub at: String,
}

/// Options for fetching files.
#[derive(Clone, Copy, Debug)]
pub struct FetchOptions {
    /// Priority from 1 to 10, the most urgent.
    pub priority: u8,
    /// Time without progress after which a fetch fails.
    pub ttl: Option<Duration>,
    /// Maximum rate of each file.
    pub limit_bytes_per_s: Option<u64>,
}

/// Requests the fetch of a file, or of all files in a folder.
pub fn fetch(drive: &Drive, path: &DrivePath, how: FetchOptions) -> Result<FetchAnswer> {
    let FetchOptions { priority, ttl, limit_bytes_per_s } = how;
    let fetch = fetching(drive, &path.to_string())?;
    let node = drive.resolve(path)?;
    let summary = fetch.ask(node.id, Priority::new(priority)?, ttl, limit_bytes_per_s)?;
    Ok(FetchAnswer { path: path.to_string(), summary })
}

/// Pauses, resumes or cancels transfers.
pub fn order(drive: &Drive, order: FetchOrder, scope: TransferScope<Vec<u8>>) -> Result<OrderAnswer> {
    let fetch = fetching(drive, "the drive")?;
    let scope = scope.try_map(|path| drive.resolve(&DrivePath::parse(path)?).map(|node| node.id))?;
    Ok(OrderAnswer { files: fetch.order(order, scope)? as u64, data: None })
}

/// Returns the fetches at and below `top`; `None` if the drive mirrors no server.
pub fn transfers(drive: &Drive, top: NodeId) -> Option<Transfers> {
    let report = drive.fetching()?.report(top);
    let more = report.files.len().saturating_sub(LISTED_MAX);
    Some(Transfers {
        fetches: report.files.iter().take(LISTED_MAX).map(|file| progress(drive, file)).collect(),
        fetches_more: (more > 0).then_some(more),
        fetches_left: FetchesLeft::from_files(&report.files),
        paused: report.paused,
        wrong_chunks: report.wrong_chunks,
    })
}

/// Returns the fetches at and below `top`.
pub fn below(drive: &Drive, top: &DrivePath) -> Result<Vec<FileFetch>> {
    let Some(fetch) = drive.fetching() else { return Ok(Vec::new()) };
    Ok(fetch.report(drive.resolve(top)?.id).files)
}

/// Returns the causes of the fetches at and below `top`, newest first. Files that are hidden now are listed
/// by node, without a path.
///
/// # Errors
/// `Invalid` if the drive mirrors no server.
pub fn causes(drive: &Drive, top: &DrivePath) -> Result<Vec<CauseAnswer>> {
    let fetch = fetching(drive, &top.to_string())?;
    let causes = fetch.causes().into_iter().filter_map(|cause| {
        let path = drive.path_of(cause.of).ok();
        if !top.is_root() && !path.as_ref().is_some_and(|path| top.contains(path)) {
            return None;
        }
        let (why, program) = match &cause.why {
            FetchReason::Read(program) => ("read", Some(program)),
            FetchReason::Asked => ("larder fetch", None),
            FetchReason::Pinned => ("pinned", None),
            FetchReason::Own => ("larder itself", None),
        };
        Some(CauseAnswer {
            path: path.map_or_else(|| format!("node {}", cause.of), |path| path.to_string()),
            why: why.to_owned(),
            process: program.map(|program| program.name.clone()),
            pid: program.map(|program| program.pid),
            bytes: cause.bytes,
            chunks: cause.chunks,
            at: crate::time::rfc3339(cause.at),
        })
    });
    Ok(causes.collect())
}

pub fn progress(drive: &Drive, file: &FileFetch) -> TransferAnswer {
    let path = drive.path_of(file.node);
    let path = path.map_or_else(|_| format!("node {}", file.node), |path| path.to_string());
    let TransferProgress { state, done, total, speed_bytes_per_s } = file.progress;
    let speed_bytes_per_s = speed_bytes_per_s as u64;
    TransferAnswer {
        older: FileProgress::new(&path, done.bytes, total.bytes, speed_bytes_per_s),
        path,
        state,
        priority: (file.priority > 0).then_some(file.priority),
        pinned: file.priority == 0,
        done_bytes: done.bytes,
        total_bytes: total.bytes,
        done_chunks: done.chunks,
        total_chunks: (total.chunks > 0).then_some(total.chunks),
        percent: percent_of(done.bytes, total.bytes),
        speed_bytes_per_s,
        left_s: file.progress.left().map(|left| left.as_secs()),
        ttl_s: file.ttl.map(|ttl| ttl.as_secs_f64()),
        limit_bytes_per_s: file.limit_bytes_per_s,
        why: file.why.clone(),
    }
}
