//! Protocol between a command and the process that has the drive open: JSON, one value per line.
//!
//! The client writes one [`ControlRequest`]. The server answers with any number of [`ControlReply::Progress`]
//! lines and then one other reply; to [`ControlRequest::Events`] it sends [`ControlReply::Event`] lines
//! first.

use super::json_path;
use crate::config::options::MountPolicy;
use larder_core::{Error, ErrorKind, Result};
use larder_drive::fetch::FetchOrder;
use larder_drive::maintenance::TaskProgress;
use larder_http::bandwidth::accounts::LimitedAccount;
use larder_http::bandwidth::limit_table::LimitTexts;
use larder_policy::NetworkMode;
use larder_policy::TransferScope;
use larder_policy::rules::RulesChange;
use larder_rest::RestCall;
use larder_sync::UnsentFiles;
use larder_sync::conflict::Keep;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::path::PathBuf;

/// The start of the error for a request that a process does not know, in all releases.
pub const UNKNOWN_COMMAND: &str = "unknown command";

/// A command for the process that has the drive open. `path` is a path in the drive, and `dir` a mount point.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "kebab-case")]
pub enum ControlRequest {
    /// Show the state of the drive, or of a path.
    Status { path: Option<Vec<u8>> },
    /// List files that are on this device.
    Manifest {
        path: Vec<u8>,
        /// Path of the last file of the previous answer.
        after: Option<Vec<u8>>,
        /// Read files whose hash is not known.
        reads: bool,
    },
    /// Return the metrics of the process, as text for Prometheus.
    Metrics,
    /// Show local changes that are not sent to the server yet.
    Push {
        /// Maximum time to wait until all are sent, in milliseconds.
        wait_ms: u64,
    },
    /// Fetch a file, or all files in a folder.
    Fetch {
        path: Vec<u8>,
        /// Priority from 1 to 10, the most urgent.
        priority: u8,
        /// Give up on a file after this time without progress, in milliseconds.
        ttl_ms: Option<u64>,
        /// Maximum rate of each file, in bytes per second.
        limit_bytes_per_s: Option<u64>,
    },
    /// Pause, resume or cancel transfers.
    Order {
        /// The action.
        order: FetchOrder,
        /// The transfers that it applies to.
        scope: TransferScope<Vec<u8>>,
    },
    /// List the conflicts at and below a path, or resolve one.
    Conflicts {
        path: Vec<u8>,
        /// The files to keep when the conflict is resolved; `None` lists the conflicts.
        keep: Option<Keep>,
    },
    /// Send changes and transfer progress at and below a path, as [`ControlReply::Event`]s, until the client
    /// disconnects.
    Events { path: Vec<u8> },
    /// Show or change the rules of a device.
    Rules {
        /// Device id; `None` is this device.
        device: Option<String>,
        /// Change to make; `None` shows the rules.
        change: Option<RulesChange>,
    },
    /// Add a `pin` rule for a path.
    Pin { path: Vec<u8> },
    /// Remove the `pin` rule of a path.
    Unpin { path: Vec<u8> },
    /// Show what caused the fetches of files at and below a path.
    WhyFetched { path: Vec<u8> },
    /// Show which rule applies to a path, and what pinning or freeing it would change.
    Why { path: Vec<u8> },
    /// Remove the local copy of a path.
    Free { path: Vec<u8> },
    /// Show or change limits.
    Limit {
        /// The user or device that the limits apply to; `None` means the whole server or mount.
        who: Option<LimitedAccount>,
        /// Limits to set.
        limits: LimitTexts,
        /// New network mode of a device.
        link: Option<NetworkMode>,
    },
    /// Mount the open drive.
    Mount {
        /// Source to show in /proc/mounts.
        #[serde(with = "json_path")]
        source: PathBuf,
        #[serde(with = "json_path")]
        dir: PathBuf,
        options: Vec<String>,
        /// Policies that the user gave.
        ways: MountPolicy,
    },
    /// Check the new options of a mount of this process.
    Remount {
        #[serde(with = "json_path")]
        dir: PathBuf,
        /// All options of the mount.
        options: Vec<String>,
    },
    /// Unmount a mount of this process, after committing everything written through it.
    Umount {
        #[serde(with = "json_path")]
        dir: PathBuf,
    },
    /// Make a call of the REST API, which manages people and projects.
    Rest {
        call: RestCall,
        /// The user on whose behalf it is made; empty for none.
        user: String,
    },
    /// Make a call of the REST API that needs nothing but the open drive, which may be a mirror.
    RestOnDrive { call: RestCall },
    /// Show or maintain the copy of the drive in a bucket.
    Copy { request: CopyRequest },
    /// Maintain the store.
    #[serde(untagged)]
    Store(StoreRequest),
}

/// A command about the store.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "kebab-case")]
pub enum StoreRequest {
    /// Delete for good what was deleted at or below a path, or in all projects without one.
    Purge { path: Option<Vec<u8>> },
    /// Purge old history and collect garbage.
    Gc {
        /// Trust the clock even if it is far ahead.
        #[serde(default)]
        accept_clock: bool,
    },
    /// Verify every stored byte.
    Scrub {
        /// Maximum read rate.
        rate: Option<String>,
    },
    /// Rebuild the index from the log.
    Rebuild {
        /// Continue even if metadata is lost.
        accept_loss: bool,
    },
    /// Show storage statistics.
    Stats,
}

/// A command about the copy, as `larder copy --help` describes it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CopyRequest {
    Status,
    Send,
    Verify,
    Drill,
    Evict,
    Prune { force: bool },
    Stop,
}

impl From<StoreRequest> for ControlRequest {
    fn from(request: StoreRequest) -> Self {
        ControlRequest::Store(request)
    }
}

/// The answer to a request about a mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountPoint {
    #[serde(serialize_with = "json_path::shown")]
    pub dir: PathBuf,
}

/// The answer to [`ControlRequest::Umount`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unmounted {
    #[serde(serialize_with = "json_path::shown")]
    pub dir: PathBuf,
    /// The id of the process if it ends now, because this was its last mount. Earlier releases do not send
    /// it.
    #[serde(default)]
    pub ending: Option<u32>,
    /// What the server does not have yet, if the process ends now.
    #[serde(default)]
    pub unsent: UnsentFiles,
}

/// One line of an answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ControlReply {
    /// The job is still running.
    Progress(TaskProgress),
    /// An event that the client subscribed to.
    Event(Value),
    /// The request succeeded.
    Done(Value),
    /// The request failed.
    Failed {
        /// Name of the kind of error.
        kind: String,
        /// Error message.
        what: String,
        /// Advice for the user. Earlier servers do not send it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        hint: Option<String>,
    },
}

impl ControlReply {
    /// Returns the last line for an outcome.
    pub fn from_outcome(outcome: Result<Value>) -> ControlReply {
        match outcome {
            Ok(value) => ControlReply::Done(value),
            Err(error) => ControlReply::Failed {
                kind: error.kind().as_str().to_owned(),
                what: error.to_string(),
                hint: error.hint().map(str::to_owned),
            },
        }
    }
}

/// Reads a request.
pub fn request_in(line: &[u8]) -> Result<ControlRequest> {
    serde_json::from_slice(line).map_err(|error| {
        Error::invalid(format!("{UNKNOWN_COMMAND}: the server runs another version of larder"))
            .with_source(error)
    })
}

/// Encodes an answer for [`ControlReply::Done`].
pub fn encoded(answer: Result<impl Serialize>) -> Result<Value> {
    serde_json::to_value(answer?).map_err(|e| Error::internal("the answer cannot be encoded").with_source(e))
}

/// Returns the kind that [`ControlReply::Failed`] names, or `Unavailable` for an unknown name. A server that
/// runs since before an upgrade may send `NotFound` for `not-found`.
pub fn kind_named(name: &str) -> ErrorKind {
    let is_named = |kind: &ErrorKind| kind.as_str() == name || format!("{kind:?}") == name;
    ErrorKind::ALL.into_iter().find(is_named).unwrap_or(ErrorKind::Unavailable)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;

    #[test]
    fn an_unknown_kind_on_the_control_socket_is_unavailable() {
        assert!(ErrorKind::ALL.into_iter().all(|kind| kind_named(kind.as_str()) == kind));
        assert_eq!(kind_named("of-a-later-release"), ErrorKind::Unavailable);
    }

    #[test]
    fn groups_of_requests_do_not_show_on_the_socket() {
        for (request, line) in [
            (ControlRequest::Status { path: None }, r#"{"op":"status","path":null}"#),
            (StoreRequest::Stats.into(), r#"{"op":"stats"}"#),
        ] {
            assert_eq!(serde_json::to_string(&request).expect("plain values become JSON"), line);
            let back: ControlRequest = serde_json::from_str(line).expect("the text is valid JSON");
            assert_eq!(serde_json::to_string(&back).expect("plain values become JSON"), line);
        }
    }

    #[test]
    fn mount_points_need_not_be_utf8() {
        for (dir, line) in [
            (&b"/mnt/caf\xc3\xa9"[..], "{\"op\":\"umount\",\"dir\":\"/mnt/caf\u{e9}\"}"),
            (b"/\xe9", r#"{"op":"umount","dir":[47,233]}"#),
        ] {
            let dir = PathBuf::from(OsStr::from_bytes(dir));
            let request = ControlRequest::Umount { dir: dir.clone() };
            assert_eq!(serde_json::to_string(&request).expect("any path becomes JSON"), line);
            let back: ControlRequest = serde_json::from_str(line).expect("the text is valid JSON");
            assert!(matches!(back, ControlRequest::Umount { dir: there } if there == dir), "{line}");
            let answer = Unmounted { dir, ending: None, unsent: UnsentFiles::default() };
            assert!(serde_json::to_value(&answer).is_ok_and(|answer| answer["dir"].is_string()), "{line}");
        }
    }

    #[test]
    fn kinds_from_an_older_server_are_understood() {
        assert_eq!(kind_named("NotFound"), ErrorKind::NotFound);
        assert_eq!(kind_named("IsADirectory"), ErrorKind::IsADirectory);
    }
}
