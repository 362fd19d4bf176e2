//! Requests a file, and returns the address of its content. The content does not pass through here: WebDAV
//! sends whole files, and the device protocol chunks. `larder-team` chooses the source.

use crate::call::ApiCall;
use crate::create::{create_and, first_reply};
use crate::files;
use crate::reply::{Outcome, Reply};
use crate::values::entry;
use larder_api::Failure;
use larder_core::{Timestamp, percent};
use larder_messages::{
    NewDownload, RequestMode, RequestedDownload, RequestedFile, TransferInfo, TransferProtocol, time,
};
use larder_policy::TransferSource;
use larder_team::{Caller, NewTransfer, ProjectAction, ProjectHandle, Team, Transfer};

/// Digits of a BLAKE3 or SHA-256 hash.
const HASH_DIGITS: usize = 64;
/// The highest priority.
const PRIORITY_MAX: u8 = 10;
const NS_PER_MS: i64 = 1_000_000;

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
                team.holders().caches().is_reachable(entered.number, sender, by.address())
            }
            _ => false,
        };
        let url = if *is_delta {
            format!("/api/v1/projects/{}/nodes/{}/chunks", entered.id, transfer.node)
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
