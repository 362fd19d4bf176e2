//! Types for requesting, monitoring and controlling file transfers from a server.

use crate::FileProgress;
use crate::words;
use larder_core::ErrorCode;
use larder_policy::TransferState;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa::openapi::schema::ObjectBuilder;

/// The JSON values of [`TransferState`].
pub const TRANSFER_STATES: [&str; 6] = [
    "in_progress",
    "pending",
    "paused",
    "failed",
    "cancelled",
    "completed",
];

/// The JSON values of [`TransferAction`].
const ACTIONS: [&str; 5] = ["pause", "resume", "cancel", "progress", "fail"];

/// The JSON values of [`RequestMode`].
const MODES: [&str; 2] = ["full", "delta"];

/// The JSON values of [`TransferProtocol`].
const PROTOCOLS: [&str; 2] = ["http", "relay"];

/// A file transfer.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TransferEntry {
    /// The transfer ID, which is a UUID.
    pub id: String,
    /// The path that the file had in the project.
    pub path: String,
    /// The user who requested the transfer.
    pub user: String,
    /// The receiving device, if known.
    pub device_id: Option<String>,
    /// The status of the transfer.
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = state)]
    pub status: TransferState,
    /// How many bytes of the file the receiver has.
    pub bytes_transferred: u64,
    pub total_bytes: u64,
    /// Progress from 0 to 100, where 100 means complete.
    pub percent_complete: u64,
    /// The speed over the last ten seconds, in megabits per second.
    pub speed_mbps: f64,
    /// The device that sends the file. Null if the server sends it, or while no device is
    /// reachable.
    pub source_device: Option<String>,
    /// Why the transfer failed.
    pub error_message: Option<String>,
    /// Why the transfer failed or was canceled, in machine-readable form. See `ErrorCode`.
    #[serde(default, deserialize_with = "ErrorCode::deserialize_known")]
    #[schema(value_type = Option<String>)]
    pub error_code: Option<ErrorCode>,
    /// The priority from 1 to 10, where 10 is the most urgent. Null if the request did not specify
    /// one.
    pub priority: Option<u8>,
    /// When the transfer was requested.
    #[schema(format = DateTime)]
    pub requested_at: String,
    /// When the first bytes were transferred.
    #[schema(format = DateTime)]
    pub started_at: Option<String>,
    /// When the transfer completed, failed or was canceled.
    #[schema(format = DateTime)]
    pub completed_at: Option<String>,
    #[serde(flatten)]
    pub progress: FileProgress,
}

fn state() -> ObjectBuilder {
    words::one_of(&TRANSFER_STATES)
}

/// An action to apply to a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TransferAction {
    /// Pause the transfer.
    Pause,
    /// Resume a paused transfer.
    Resume,
    /// Cancel the transfer.
    Cancel,
    /// Report progress.
    Progress,
    /// Mark the transfer as failed because the receiver is giving up.
    Fail,
}

/// A request to update a transfer, by giving either an `action` or a new `status`. The other fields
/// apply to the `progress` action, and `error_message` also applies to `fail`.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct TransferChange {
    /// The action to apply.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = action_or_null)]
    pub action: Option<TransferAction>,
    /// The desired status, as an alternative to `action`. `completed` means that the receiver has
    /// all bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = status_or_null)]
    pub status: Option<TransferState>,
    /// How many bytes of the file the receiver has. Reporting the full size completes the transfer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes_transferred: Option<u64>,
    /// The BLAKE3 or SHA-256 hash of the received content. It is only checked once all bytes have
    /// been received. On a mismatch, another source sends the file again, or the transfer fails if
    /// there is no other source. Status 503 means that the server is still computing the file's
    /// hash; retry the report.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file_hash: Option<String>,
    /// With `progress`, the reason why the current source cannot deliver the correct content.
    /// Another source then takes over, or the transfer fails. With `fail`, the reason why the
    /// receiver is giving up, such as a full disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_message: Option<String>,
}

impl TransferChange {
    /// Creates an update that contains only an action.
    pub fn new(action: TransferAction) -> Self {
        Self {
            action: Some(action),
            ..Self::default()
        }
    }
}

fn action_or_null() -> ObjectBuilder {
    words::one_of_or_null(&ACTIONS)
}

fn status_or_null() -> ObjectBuilder {
    words::one_of_or_null(&TRANSFER_STATES)
}

/// How a device receives a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RequestMode {
    /// Download the whole file.
    Full,
    /// Download only the chunks that the device is missing.
    Delta,
}

/// How the content travels from the source to the receiver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TransferProtocol {
    /// Directly from the server, or from a device on the same network.
    #[default]
    Http,
    /// From a device, relayed through the server.
    Relay,
}

/// A request to download a file.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct NewDownload {
    /// The path of the file in the project. Required unless `file_id` is given.
    #[serde(default)]
    pub file_path: String,
    /// The `id` of the file, as an alternative to `file_path`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file_id: Option<String>,
    /// The expected BLAKE3 or SHA-256 hash of the file, as 64 hexadecimal digits. If the server
    /// does not know the file's hash yet, it checks the hash when the transfer finishes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file_hash: Option<String>,
    /// `full` (the default), or `delta` if the device downloads only the chunks that it is missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = mode_or_null)]
    pub request_mode: Option<RequestMode>,
    /// The name or ID of the receiving device. Defaults to the device making the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device_id: Option<String>,
    /// The priority from 1 to 10, where 10 is the most urgent. With a priority, the receiving
    /// device's mount fetches the file and reports the progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 10)]
    pub priority: Option<u8>,
    /// A timeout in milliseconds, after which the transfer fails even if it is making progress. If
    /// 0 or null, the transfer only fails after 7 days without progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
}

/// The response to a download request.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct RequestedDownload {
    /// Always true. A rejected request returns a problem details response instead.
    pub success: bool,
    /// The transfer ID.
    #[serde(default)]
    #[schema(required = true)]
    pub id: String,
    /// Same as `id`, for the Sync/Transfer specification.
    pub download_id: String,
    pub file: RequestedFile,
    pub transfer_info: TransferInfo,
}

/// The metadata of a requested file.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct RequestedFile {
    /// The path in the project, with a leading slash if the request had one.
    pub path: String,
    /// The size in bytes.
    pub size: u64,
    /// The `file_hash` of the request, or else the BLAKE3 hash. Null if the server does not know
    /// that yet, because the file was just written.
    pub hash: Option<String>,
    /// The media type, derived from the file name.
    pub mime_type: String,
}

/// How to download a requested file.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct TransferInfo {
    /// `http` if the file comes from the server or from a device on the same network. `relay` if it
    /// comes from a device through the server.
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = protocol)]
    pub protocol: TransferProtocol,
    /// The device that hosts the file. Null if the server has the file, or while no device is
    /// reachable.
    pub source_device_id: Option<String>,
    /// When the transfer will fail unless it makes progress first.
    #[schema(format = DateTime)]
    pub expires_at: String,
    /// The location of the content, relative to the server URL. For `full`, this is a file that
    /// supports range requests. For `delta`, it is the device protocol endpoint that returns
    /// chunks.
    pub url: String,
}

fn mode_or_null() -> ObjectBuilder {
    words::one_of_or_null(&MODES)
}

fn protocol() -> ObjectBuilder {
    words::one_of(&PROTOCOLS)
}
