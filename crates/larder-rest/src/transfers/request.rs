//! Requests a file, and returns the address of its content. The content does not pass through here: WebDAV
//! sends whole files, and the device protocol chunks. `larder-team` chooses the source.

use crate::call::ApiCall;
use crate::create::{create_and, first_reply};
use crate::files;
use crate::reply::{Outcome, Reply};
use crate::values::entry;
use crate::{time, words};
use larder_api::Failure;
use larder_core::{Timestamp, percent};
use larder_policy::TransferSource;
use larder_team::{Caller, NewTransfer, ProjectAction, ProjectHandle, Team, Transfer};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa::openapi::schema::ObjectBuilder;

/// The words for [`RequestMode`].
const MODES: [&str; 2] = ["full", "delta"];
/// The words for [`TransferProtocol`].
const PROTOCOLS: [&str; 2] = ["http", "relay"];
/// Digits of a BLAKE3 or SHA-256 hash.
const HASH_DIGITS: usize = 64;
/// The highest priority.
const PRIORITY_MAX: u8 = 10;
const NS_PER_MS: i64 = 1_000_000;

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
enum TransferProtocol {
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
    success: bool,
    /// The id of the transfer.
    #[serde(default)]
    #[schema(required = true)]
    id: String,
    /// The same, for earlier clients.
    pub download_id: String,
    file: RequestedFile,
    transfer_info: TransferInfo,
}

/// The metadata of a requested file.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct RequestedFile {
    /// The path in the project.
    path: String,
    /// The size in bytes.
    size: u64,
    /// The BLAKE3 hash; null if neither the server nor the request has it. The server may not know it for a
    /// file that was just written.
    hash: Option<String>,
    /// The media type that the name stands for.
    mime_type: String,
}

/// How a file is received.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct TransferInfo {
    /// `http` from the server, or from a device in the same network. `relay` from a device through the
    /// server.
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = protocol)]
    protocol: TransferProtocol,
    /// The device that has the file; null for the server, and while no device can be reached.
    source_device_id: Option<String>,
    /// When the transfer fails, unless something arrives before.
    #[schema(format = DateTime)]
    expires_at: String,
    /// Where the content is, below the address of the server: for `full` a file that is read with ranges, for
    /// `delta` the call of the device protocol that returns chunks.
    url: String,
}

fn mode_or_null() -> ObjectBuilder {
    words::one_of_or_null(&MODES)
}

fn protocol() -> ObjectBuilder {
    words::one_of(&PROTOCOLS)
}

/// Requests a file. A repeated request gets the first answer, even if the file has changed since.
pub(crate) fn request(call: &ApiCall) -> Outcome {
    let NewDownload { file_path, file_hash, request_mode, device_id, priority, ttl_ms } = call.json()?;
    let path = files::path_in_text("file_path", &file_path)?;
    let hash = file_hash.as_deref().map(checked_hash).transpose()?;
    if priority.is_some_and(|priority| !(1..=PRIORITY_MAX).contains(&priority)) {
        return Err(Failure::invalid("priority", format_args!("expected 1 to {PRIORITY_MAX}")));
    }
    if let Some(reply) = first_reply(call)? {
        return Ok(reply);
    }
    let entered = files::enter(call, ProjectAction::Read)?;
    let by = call.by()?;
    let device = match &device_id {
        Some(id) => Some(call.team.tokens().device_named(by, id)?.id),
        None => by.token().map(|own| own.id.clone()),
    };
    let node = entered.drive.resolve(&path)?;
    if !node.is_file() {
        return Err(Failure::invalid("file_path", "expected a file"));
    }
    let ttl_ns = ttl_ms.filter(|ttl| *ttl > 0).map(|ttl| i64::try_from(ttl).unwrap_or(i64::MAX));
    let ttl_ns = ttl_ns.map(|ttl| ttl.saturating_mul(NS_PER_MS));
    let ends = ttl_ns.map(|ttl| Timestamp(entered.drive.now().0.saturating_add(ttl)));
    let new = NewTransfer { node, path: path.to_text(), hash, device, priority, ends };
    let transfer = call.team.transfers().new_transfer(by, &entered, &new)?;
    let is_delta = request_mode == Some(RequestMode::Delta);
    let request = FileRequest { team: &call.team, by, entered, path: new.path, is_delta };
    create_and(
        call,
        || call.team.transfers().request(&transfer),
        |requested| Reply::ok(&request.answer(&requested.transfer)),
        |requested| call.team.transfers().report_request(requested),
    )
}

/// A request for a file that the caller may read.
struct FileRequest<'a> {
    team: &'a Team,
    by: &'a Caller,
    entered: ProjectHandle,
    /// The path in the project.
    path: String,
    /// True if the receiver wants only chunks that it lacks.
    is_delta: bool,
}

impl FileRequest<'_> {
    fn answer(&self, transfer: &Transfer) -> RequestedDownload {
        let Self { team, by, entered, path, is_delta } = self;
        let source = transfer.file.source();
        // Only a device can receive chunks from another one.
        let is_receiver = by.token().is_some_and(|own| transfer.device.as_ref() == Some(&own.id));
        let is_direct = match source {
            Some(TransferSource::Device(sender)) if is_receiver && *is_delta => {
                team.holders().is_reachable(by, entered.number, sender)
            }
            _ => false,
        };
        let url = if *is_delta {
            let query = if is_direct { "?direct=" } else { "" };
            format!("/api/v1/projects/{}/nodes/{}/chunks{query}", entered.id, transfer.node)
        } else {
            let names: Vec<String> = path.split('/').map(percent::encoded).collect();
            format!("/api/projects/{}/files/{}", entered.id, names.join("/"))
        };
        let is_relayed = source != Some(&TransferSource::Server) && !is_direct;
        let transfer_info = TransferInfo {
            protocol: if is_relayed { TransferProtocol::Relay } else { TransferProtocol::Http },
            source_device_id: source.and_then(TransferSource::device).map(str::to_owned),
            expires_at: time::rfc3339(transfer.until),
            url,
        };
        let file = RequestedFile {
            path: path.clone(),
            size: transfer.file.total_bytes(),
            hash: transfer.hash.clone(),
            mime_type: entry::media_type(path).to_owned(),
        };
        RequestedDownload {
            success: true,
            id: transfer.id(),
            download_id: transfer.id(),
            file,
            transfer_info,
        }
    }
}

/// Returns the hash of a file in lower case.
///
/// # Errors
/// 400 for anything else than 64 hexadecimal digits.
pub(super) fn checked_hash(hash: &str) -> Result<String, Failure> {
    if hash.len() == HASH_DIGITS && hash.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Ok(hash.to_ascii_lowercase());
    }
    Err(Failure::invalid("file_hash", format_args!("expected {HASH_DIGITS} hexadecimal digits")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn words_are_those_that_values_become() {
        assert_eq!(json!([RequestMode::Full, RequestMode::Delta]), json!(MODES));
        assert_eq!(json!([TransferProtocol::Http, TransferProtocol::Relay]), json!(PROTOCOLS));
    }
}
