//! The protocol between a command and the process that has the drive open: newline-delimited JSON.
//!
//! The client writes one [`ControlRequest`], to which it may add a `project` field. The server
//! responds with any number of [`ControlReply::Progress`] lines, followed by one final reply. For
//! [`ControlRequest::Events`], it sends [`ControlReply::Event`] lines before the final reply.

use crate::config::backup::Destination;
use crate::config::options::MountPolicy;
use larder_bandwidth::accounts::LimitTarget;
use larder_bandwidth::limit_table::{LimitTexts, ModeChoice};
use larder_core::{Error, ErrorCode, ErrorKind, Result};
use larder_device::device::SystemEvent;
use larder_device::folders::{Folder, RunOptions};
use larder_drive::fetch::FetchCommand;
use larder_drive::maintenance::TaskProgress;
use larder_policy::selective_sync::RulesChange;
use larder_rest_api::{ProblemCode, RestCall};
use larder_sync::UnsentFiles;
use larder_sync::conflict::Keep;
use larder_system::json_path;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::path::PathBuf;

/// A request to the process that has the drive open. In every variant, `path` is a path in the
/// drive and `dir` is a mount point.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "kebab-case")]
pub enum ControlRequest {
    /// Show the status of the drive, or of a path.
    Status {
        /// The path to report on, or `None` for the whole drive.
        path: Option<Vec<u8>>,
        /// Whether to include where a server's space went, which may start a measurement.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        space: bool,
    },
    /// List the files that are fully available on this device.
    Manifest {
        /// The file or folder to list.
        path: Vec<u8>,
        /// Path of the last file in the previous page.
        after: Option<Vec<u8>>,
        /// Whether to read files whose hash is unknown.
        reads: bool,
    },
    /// Return the process's metrics in the Prometheus text format.
    Metrics,
    /// Take a problem off the server's list.
    Dismiss {
        /// The problem to dismiss.
        code: ProblemCode,
    },
    /// Send a test message to the server's `notify` target.
    TestNotification,
    /// Check that this process can generate thumbnails.
    TestThumbnails,
    /// Wait for the background workers, or hold one back. For tests.
    Workers {
        /// The action to take.
        request: WorkersRequest,
    },
    /// Show local changes that have not been sent to the server yet.
    Push {
        /// How long to wait for all changes to be sent, in milliseconds.
        wait_ms: u64,
    },
    /// Tell whether the server has all of this device's changes to a path.
    IsSent {
        /// The path in the project, as the REST API spells it. It need not exist.
        path: String,
    },
    /// Find an unsent change that a link to a path would miss, in a mount or in a local folder.
    FindUnsent {
        /// The project's ID or name. The device need not mirror the project.
        project: String,
        /// The path in the project, as the REST API spells it.
        path: String,
    },
    /// Name a project from which files have come to a path, in a move that is not fully sent.
    FindUnsentMove {
        /// The destination's ID or name.
        project: String,
        /// The path in the destination, as the REST API spells it.
        path: String,
    },
    /// List the items that have left the published folders, and are still in their projects.
    FindMissingPublished,
    /// Restore the files whose move to another project has not been uploaded yet.
    PutBack,
    /// Send or discard the changes that are held because of a new login.
    EndHold {
        /// True to discard the changes.
        discard: bool,
    },
    /// Fetch a file, or all files in a folder.
    Fetch {
        /// The file or folder to fetch.
        path: Vec<u8>,
        /// Priority from 1 to 10, where 10 is the most urgent.
        priority: u8,
        /// Give up on a file after this time without progress, in milliseconds.
        ttl_ms: Option<u64>,
        /// Rate limit for each file, in bytes per second.
        limit_bytes_per_s: Option<u64>,
    },
    /// Pause, resume or cancel transfers.
    Transfer {
        /// The action to take.
        command: FetchCommand,
        /// The file or folder whose transfers are meant, or `None` for the whole device.
        path: Option<TransferPath>,
    },
    /// List a device's transfers.
    Transfers {
        /// The file or folder whose transfers are meant, or `None` for all.
        path: Option<TransferPath>,
    },
    /// List or change a device's local folders.
    Folders {
        /// The action to take.
        request: FoldersRequest,
    },
    /// Sync a local folder, and stream [`ControlReply::Event`]s about it. The client interrupts the
    /// run by closing its side of the connection.
    Sync {
        /// The folder, which need not be stored.
        folder: Box<Folder>,
        /// The options of this run.
        options: RunOptions,
    },
    /// Exit if the process only runs stored folders, so that the client can open the drive with its
    /// own settings and take them over. The response is the PID if the process exits.
    Vacate,
    /// Delete the selected project from a device, if it is gone or cannot be opened.
    Forget,
    /// Reread the list of programs that may not download.
    ReloadBlockedPrograms,
    /// List the conflicts at or under a path, or resolve one.
    Conflicts {
        /// The path to list conflicts for, or one side of the conflict to resolve.
        path: Vec<u8>,
        /// Which files to keep when resolving the conflict. `None` lists conflicts instead.
        keep: Option<Keep>,
    },
    /// Make `copy`, `send` or `receive` part of the device. After the final reply, the connection
    /// carries the messages of [`larder_device::commands`].
    Attach,
    /// Stream changes and transfer progress at or under a path as [`ControlReply::Event`]s, until
    /// the client disconnects.
    Events {
        /// The file or folder to watch, or `None` for all projects, as folders.
        path: Option<Vec<u8>>,
    },
    /// List the emblems in a folder.
    Emblems {
        /// The folder, or `None` for the one that lists the projects.
        path: Option<Vec<u8>>,
        /// The revision for which the response can be empty.
        known_revision: Option<u64>,
    },
    /// Tell a device about an event of its machine.
    SystemEvent {
        /// What has happened.
        event: SystemEvent,
    },
    /// Show or change the rules of a device.
    Rules {
        /// The device ID, or `None` for this device.
        device: Option<String>,
        /// The change to make, or `None` to show the rules.
        change: Option<RulesChange>,
    },
    /// Add a `pin` rule for a path.
    Pin {
        /// The file or folder to pin.
        path: Vec<u8>,
    },
    /// Report whether all pinned files of a device are on it.
    CheckPins {
        /// Whether to ask the server for changes first, and to retry what has failed.
        refresh: bool,
    },
    /// Remove the `pin` rules of a path and of the paths below it.
    Unpin {
        /// The file or folder to unpin.
        path: Vec<u8>,
    },
    /// Add an `exclude` rule for a path.
    Exclude {
        /// The file or folder to hide.
        path: Vec<u8>,
    },
    /// Change the rules so that an excluded path is shown.
    Include {
        /// The file or folder to show.
        path: Vec<u8>,
    },
    /// Show what caused the files at or under a path to be fetched.
    WhyFetched {
        /// The file or folder to report on.
        path: Vec<u8>,
    },
    /// Show which rule applies to a path, and what pinning or freeing it would change.
    Why {
        /// The file or folder to explain.
        path: Vec<u8>,
    },
    /// Evict a path's content from the local cache.
    Free {
        /// The file or folder to evict.
        path: Vec<u8>,
    },
    /// Evict the content of all projects from the local cache.
    FreeAll,
    /// Show or change bandwidth limits.
    Limit {
        /// The user or device that the limits apply to; `None` means the whole server or mount.
        who: Option<LimitTarget>,
        /// Limits to set.
        limits: LimitTexts,
        /// Whether a server's own limits exempt its local network, if that changes.
        exempts_lan: Option<bool>,
        /// New network mode of a device.
        link: Option<ModeChoice>,
    },
    /// Mount the open drive.
    Mount {
        /// Source to show in /proc/mounts.
        #[serde(with = "json_path")]
        source: PathBuf,
        /// The mount point.
        #[serde(with = "json_path")]
        dir: PathBuf,
        /// Mount options, as in mount(8).
        options: Vec<String>,
        /// The mount policies that the user specified.
        policy: MountPolicy,
    },
    /// Validate new options for one of this process's mounts.
    Remount {
        /// The mount point.
        #[serde(with = "json_path")]
        dir: PathBuf,
        /// The complete list of mount options.
        options: Vec<String>,
    },
    /// Count the files whose writers would be cut off by [`ControlRequest::Umount`].
    CountWrittenFiles {
        /// The mount point.
        #[serde(with = "json_path")]
        dir: PathBuf,
    },
    /// Unmount one of this process's mounts, after committing everything written through it.
    Umount {
        /// The mount point.
        #[serde(with = "json_path")]
        dir: PathBuf,
    },
    /// Call the REST API, which manages users and projects.
    Rest {
        /// The call to make.
        call: RestCall,
        /// The user to act on behalf of, or `None` for the owner of the server.
        user: Option<String>,
    },
    /// Make a REST API call that only needs the open drive, and therefore also works on a mirror.
    RestOnDrive {
        /// The call to make.
        call: RestCall,
    },
    /// Inspect or maintain the drive's backup.
    Backup {
        /// The backup operation to run.
        request: BackupRequest,
    },
    /// Maintain the store.
    #[serde(untagged)]
    Store(StoreRequest),
}

/// A file or folder whose transfers a request is about.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TransferPath {
    /// A path in the selected project.
    Drive(Vec<u8>),
    /// An absolute path outside the mounts.
    Local(#[serde(with = "json_path")] PathBuf),
}

/// A request about a device's local folders.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FoldersRequest {
    /// Describe the folders.
    List,
    /// Have the device ask the server for its schedules now.
    Refresh,
    /// Take note that a command has resolved a conflict in a synced folder.
    Resolved,
    /// Store a folder.
    Add(Box<Folder>),
    /// Remove a stored folder. The response is the PID if the process now exits.
    Remove(Box<Folder>),
}

/// A store maintenance request.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "kebab-case")]
pub enum StoreRequest {
    /// Permanently remove deleted files at or under a path, or in all projects if no path is given.
    Purge {
        /// The path to purge, or `None` for all projects.
        path: Option<Vec<u8>>,
    },
    /// Permanently remove a deleted project.
    PurgeProject {
        /// The project's ID.
        id: String,
    },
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

/// A backup request. See `larder backup --help` for details.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BackupRequest {
    /// Show the status of the backup.
    Status,
    /// Back up all pending changes now.
    Run,
    /// Check the objects in the bucket, and re-upload damaged ones from the local disk where
    /// possible.
    Verify {
        /// Whether to read only the end of each object.
        quick: bool,
    },
    /// Test the backup by restoring it into a temporary directory and reading a sample of files.
    Drill,
    /// Offload backed-up data from the local disk.
    Offload,
    /// Delete expired objects from the bucket. Without `force`, at most a tenth of the backup is
    /// deleted.
    Prune {
        /// Whether to delete more than a tenth of the backup if that much has expired.
        force: bool,
    },
    /// Take the backup back from a server that was restored from it.
    Reclaim,
    /// Update a second copy of the backup.
    Copy {
        /// Where the copy is.
        destination: Destination,
    },
    /// Read a second copy of the backup, and repair it.
    VerifyCopy {
        /// Where the copy is.
        destination: Destination,
    },
    /// Download all offloaded data, and start the backup afresh.
    Restart {
        /// Where the new backup goes. If `None`, it replaces the old one.
        destination: Option<Destination>,
        /// Whether to give up the data that only the old backup has, if it cannot be fetched.
        force: bool,
        /// Whether to give up all offloaded data, without contacting the bucket.
        no_download: bool,
    },
    /// Download all offloaded data and stop backing up. The objects in the bucket are kept.
    Stop {
        /// Whether to give up the data in objects that are missing or damaged.
        force: bool,
        /// Whether to give up all offloaded data, without contacting the bucket.
        no_download: bool,
    },
}

impl ControlRequest {
    /// Returns true for the requests that views repeat, which change nothing.
    pub(super) fn is_poll(&self) -> bool {
        matches!(
            self,
            Self::Status { .. }
                | Self::Transfers { .. }
                | Self::CheckPins { refresh: false }
                | Self::Emblems { .. }
                | Self::Metrics
        )
    }
}

impl From<StoreRequest> for ControlRequest {
    fn from(request: StoreRequest) -> Self {
        ControlRequest::Store(request)
    }
}

/// The response to a mount or remount request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountPoint {
    /// The mount point.
    #[serde(serialize_with = "json_path::shown")]
    pub dir: PathBuf,
}

/// The response to [`ControlRequest::Umount`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unmounted {
    /// The former mount point.
    #[serde(serialize_with = "json_path::shown")]
    pub dir: PathBuf,
    /// The process's PID, if it is exiting because this was its last mount.
    pub exiting_pid: Option<u32>,
    /// The files that have not reached the server, if the process is exiting.
    #[serde(default)]
    pub unsent: UnsentFiles,
}

/// A request about the background workers, which [`larder_store::workers`] describes.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WorkersRequest {
    /// Wait until every worker is idle or held.
    WaitUntilIdle,
    /// Keep the workers with this name from starting more work.
    Hold(String),
    /// Let the workers with this name continue.
    Release(String),
}

/// One line of a response.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ControlReply {
    /// Progress of a request that is still running.
    Progress(TaskProgress),
    /// An event that the client subscribed to.
    Event(Value),
    /// The request succeeded.
    Done(Value),
    /// The request failed.
    Failed {
        /// Name of the error kind.
        kind: String,
        /// The error code, or `None` if this release does not know it.
        #[serde(default, deserialize_with = "ErrorCode::deserialize_known")]
        code: Option<ErrorCode>,
        /// Error message.
        message: String,
        /// Advice for the user.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        hint: Option<String>,
    },
}

impl ControlReply {
    /// Returns the error that a [`ControlReply::Failed`] carries.
    pub fn into_error(self) -> Option<Error> {
        let Self::Failed {
            kind,
            code,
            message,
            hint,
        } = self
        else {
            return None;
        };
        let kind = parse_error_kind(&kind);
        let error = Error::new(kind, message).with_code(code.unwrap_or(kind.into()));
        Some(match hint {
            Some(hint) => error.with_hint(hint),
            None => error,
        })
    }

    /// Converts a request's result to the final reply.
    pub fn from_result(outcome: Result<Value>) -> ControlReply {
        match outcome {
            Ok(value) => ControlReply::Done(value),
            Err(error) => ControlReply::Failed {
                kind: error.kind().as_str().to_owned(),
                code: Some(error.code()),
                message: error.to_string(),
                hint: error.hint().map(str::to_owned),
            },
        }
    }
}

/// Parses a request line.
pub fn parse_request(line: &[u8]) -> Result<ControlRequest> {
    serde_json::from_slice(line).map_err(|error| {
        Error::invalid("unknown command: the server is running a different version of larder")
            .with_code(ErrorCode::UnknownCommand)
            .with_source(error)
    })
}

/// Returns the ID or name of the project that a request line is about, if it names one.
pub fn parse_project(line: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct Selection {
        project: Option<String>,
    }

    serde_json::from_slice::<Selection>(line).ok()?.project
}

/// Encodes a request about `project` as a line.
pub fn request_line(request: &ControlRequest, project: Option<&str>) -> Vec<u8> {
    let mut fields = serde_json::to_value(request).expect("strings and numbers serialize to JSON");
    if let Some(project) = project {
        fields["project"] = project.into();
    }
    format!("{fields}\n").into_bytes()
}

/// Encodes a response for [`ControlReply::Done`].
pub fn encode(response: Result<impl Serialize>) -> Result<Value> {
    serde_json::to_value(response?)
        .map_err(|e| Error::internal("failed to encode the response").with_source(e))
}

/// Parses the error kind in a [`ControlReply::Failed`]. Unknown names map to `Unavailable`.
pub fn parse_error_kind(name: &str) -> ErrorKind {
    ErrorKind::ALL
        .into_iter()
        .find(|kind| kind.as_str() == name)
        .unwrap_or(ErrorKind::Unavailable)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;

    #[test]
    fn unknown_error_kind_maps_to_unavailable() {
        assert!(
            ErrorKind::ALL
                .into_iter()
                .all(|kind| parse_error_kind(kind.as_str()) == kind)
        );
        assert_eq!(
            parse_error_kind("of-a-later-release"),
            ErrorKind::Unavailable
        );
    }

    #[test]
    fn nested_requests_are_flat_on_the_wire() {
        for (request, line) in [
            (
                ControlRequest::Status {
                    path: None,
                    space: false,
                },
                r#"{"op":"status","path":null}"#,
            ),
            (StoreRequest::Stats.into(), r#"{"op":"stats"}"#),
        ] {
            assert_eq!(
                serde_json::to_string(&request).expect("plain values always serialize"),
                line
            );
            let parsed: ControlRequest =
                serde_json::from_str(line).expect("the text is valid JSON");
            assert_eq!(
                serde_json::to_string(&parsed).expect("plain values always serialize"),
                line
            );
        }
    }

    #[test]
    fn mount_points_need_not_be_utf8() {
        for (dir, line) in [
            (
                &b"/mnt/caf\xc3\xa9"[..],
                "{\"op\":\"umount\",\"dir\":\"/mnt/caf\u{e9}\"}",
            ),
            (b"/\xe9", r#"{"op":"umount","dir":[47,233]}"#),
        ] {
            let dir = PathBuf::from(OsStr::from_bytes(dir));
            let request = ControlRequest::Umount { dir: dir.clone() };
            assert_eq!(
                serde_json::to_string(&request).expect("any path becomes JSON"),
                line
            );
            let parsed: ControlRequest =
                serde_json::from_str(line).expect("the text is valid JSON");
            assert!(
                matches!(parsed, ControlRequest::Umount { dir: parsed_dir } if parsed_dir == dir),
                "{line}"
            );
            let response = Unmounted {
                dir,
                exiting_pid: None,
                unsent: UnsentFiles::default(),
            };
            assert!(
                serde_json::to_value(&response).is_ok_and(|response| response["dir"].is_string()),
                "{line}"
            );
        }
    }
}
