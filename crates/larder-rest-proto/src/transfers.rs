//! Transfers of files from a server: requests for them, their state, and changes of it.

use crate::FileProgress;
use crate::words;
use larder_policy::TransferState;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa::openapi::schema::ObjectBuilder;

/// The words for [`TransferState`].
pub const STATES: [&str; 6] = ["in_progress", "pending", "paused", "failed", "cancelled", "completed"];

/// The words for [`TransferAction`].
const ACTIONS: [&str; 5] = ["pause", "resume", "cancel", "progress", "fail"];

/// The words for [`RequestMode`].
const MODES: [&str; 2] = ["full", "delta"];

/// The words for [`TransferProtocol`].
const PROTOCOLS: [&str; 2] = ["http", "relay"];

/// A transfer.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TransferEntry {
    /// 32 hexadecimal digits.
    pub id: String,
    /// The path that the file had in the project.
    pub path: String,
    /// The user who requested it.
    pub user: String,
    /// The device that receives the file, if it is known.
    pub device_id: Option<String>,
    /// The state.
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = state)]
    pub status: TransferState,
    /// The part of the file that the receiver has, in bytes.
    pub bytes_transferred: u64,
    pub total_bytes: u64,
    /// From 0 to 100, which means all.
    pub percent_complete: u64,
    /// Megabits a second, over the last ten seconds.
    pub speed_mbps: f64,
    /// The device that sends the file; null for the server, and while no device can be reached.
    pub source_device: Option<String>,
    /// Why it failed.
    pub error_message: Option<String>,
    /// 1 to 10, the most urgent; null if the request has none.
    pub priority: Option<u8>,
    /// When it was requested.
    #[schema(format = DateTime)]
    pub requested_at: String,
    /// When the first bytes moved.
    #[schema(format = DateTime)]
    pub started_at: Option<String>,
    /// When it was completed, failed or was cancelled.
    #[schema(format = DateTime)]
    pub completed_at: Option<String>,
    #[serde(flatten)]
    pub progress: FileProgress,
}

fn state() -> ObjectBuilder {
    words::one_of(&STATES)
}

/// The action on a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TransferAction {
    /// Stop it until it is resumed.
    Pause,
    /// Let it go on.
    Resume,
    /// End it.
    Cancel,
    /// Report how far it is.
    Progress,
    /// End it because the receiver gives up.
    Fail,
}

/// A change of a transfer, with an `action` or a new `status`. All other fields belong to `progress`, and
/// `error_message` also to `fail`.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct TransferChange {
    /// The action.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = action_or_null)]
    pub action: Option<TransferAction>,
    /// The state that the transfer should have, in place of an action. With `completed`, the receiver has all
    /// bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = status_or_null)]
    pub status: Option<TransferState>,
    /// How much of the file the receiver has, in bytes. With all of them, the transfer is completed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes_transferred: Option<u64>,
    /// The BLAKE3 or SHA-256 hash of what was received. It counts only with all bytes. If it is wrong,
    /// another source sends the file again, and if there is none, the transfer fails. The status is 503 while
    /// the server is still computing the hash of the file: send the report again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file_hash: Option<String>,
    /// For `progress`, why the present source cannot send the right content. Another one does, or the
    /// transfer fails. For `fail`, why the receiver gives up, such as a full disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_message: Option<String>,
}

impl TransferChange {
    /// Returns a change without a report.
    pub fn new(action: TransferAction) -> Self {
        Self { action: Some(action), ..Self::default() }
    }
}

fn action_or_null() -> ObjectBuilder {
    words::one_of_or_null(&ACTIONS)
}

fn status_or_null() -> ObjectBuilder {
    words::one_of_or_null(&STATES)
}

/// How a device receives a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RequestMode {
    /// As a whole.
    Full,
    /// By the chunks that it lacks.
    Delta,
}

/// The way from the source of a file to its receiver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TransferProtocol {
    /// From the server, or from a device in the same network.
    #[default]
    Http,
    /// From a device through the server.
    Relay,
}

/// A file to request.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct NewDownload {
    /// The path of the file in the project.
    pub file_path: String,
    /// The BLAKE3 or SHA-256 hash that the file must have, in 64 hexadecimal digits. If the server does not
    /// know that of the file yet, it compares them at the end of the transfer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file_hash: Option<String>,
    /// `full`, as without it, or `delta` for a device that receives only the chunks that it lacks.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = mode_or_null)]
    pub request_mode: Option<RequestMode>,
    /// The device that receives the file: its name or its id. Without it, the one that sends the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device_id: Option<String>,
    /// 1 to 10, the most urgent. Programs that send files see it in the list of transfers.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 10)]
    pub priority: Option<u8>,
    /// After how many milliseconds the transfer fails, even if it moves. With 0 or null, it fails only after
    /// 7 days without progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
}

/// A file that was requested.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct RequestedDownload {
    /// Always true: a refusal is a problem.
    pub success: bool,
    /// The id of the transfer.
    #[serde(default)]
    #[schema(required = true)]
    pub id: String,
    /// The same, for earlier clients.
    pub download_id: String,
    pub file: RequestedFile,
    pub transfer_info: TransferInfo,
}

/// The metadata of a requested file.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct RequestedFile {
    /// The path in the project.
    pub path: String,
    /// The size in bytes.
    pub size: u64,
    /// The BLAKE3 hash; null if neither the server nor the request has it. The server may not know it for a
    /// file that was just written.
    pub hash: Option<String>,
    /// The media type that the name stands for.
    pub mime_type: String,
}

/// How a file is received.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct TransferInfo {
    /// `http` from the server, or from a device in the same network. `relay` from a device through the
    /// server.
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = protocol)]
    pub protocol: TransferProtocol,
    /// The device that has the file; null for the server, and while no device can be reached.
    pub source_device_id: Option<String>,
    /// When the transfer fails, unless something arrives before.
    #[schema(format = DateTime)]
    pub expires_at: String,
    /// Where the content is, below the address of the server: for `full` a file that is read with ranges, for
    /// `delta` the call of the device protocol that returns chunks.
    pub url: String,
}

fn mode_or_null() -> ObjectBuilder {
    words::one_of_or_null(&MODES)
}

fn protocol() -> ObjectBuilder {
    words::one_of(&PROTOCOLS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn actions_are_those_that_values_become() {
        let actions = [
            TransferAction::Pause,
            TransferAction::Resume,
            TransferAction::Cancel,
            TransferAction::Progress,
            TransferAction::Fail,
        ];
        assert_eq!(json!(actions), json!(ACTIONS));
    }

    #[test]
    fn a_change_has_only_the_fields_that_are_set() {
        let report =
            TransferChange { bytes_transferred: Some(7), ..TransferChange::new(TransferAction::Progress) };
        assert_eq!(json!(report), json!({ "action": "progress", "bytes_transferred": 7 }));
        assert_eq!(json!(TransferChange::new(TransferAction::Pause)), json!({ "action": "pause" }));
    }

    #[test]
    fn modes_are_those_that_values_become() {
        assert_eq!(json!([RequestMode::Full, RequestMode::Delta]), json!(MODES));
        assert_eq!(json!([TransferProtocol::Http, TransferProtocol::Relay]), json!(PROTOCOLS));
    }
}
