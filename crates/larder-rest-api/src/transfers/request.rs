//! Requests a file, and returns the URL of its content. `larder-services` chooses the source.
//!
//! The content does not pass through here: whole files are served by WebDAV, and chunks by the
//! device protocol.

use crate::call::ApiCall;
use crate::create::{create_then, original_reply};
use crate::files;
use crate::reply::{HandlerResult, Reply};
use larder_api_common::Failure;
use larder_core::{Error, NodeId, Timestamp, name_text, percent};
use larder_http::media_type;
use larder_policy::TransferSource;
use larder_rest_proto::{
    NewDownload, RequestMode, RequestedDownload, RequestedFile, TransferInfo, TransferProtocol,
    time,
};
use larder_services::{Caller, NewTransfer, ProjectAction, ProjectHandle, Services, Transfer};

/// Number of hex digits in a BLAKE3 or SHA-256 hash.
const HASH_DIGITS: usize = 64;
/// The highest priority.
const MAX_PRIORITY: u8 = 10;
const NS_PER_MS: i64 = 1_000_000;

/// Requests a file. A retried request gets the original response, even if the file has changed
/// since.
pub(crate) fn request(call: &ApiCall) -> HandlerResult {
    let NewDownload {
        file_path,
        file_id,
        file_hash,
        request_mode,
        device_id,
        priority,
        ttl_ms,
    } = call.json()?;

    let path = files::parse_path("file_path", &file_path)?;
    if file_id.is_some() && !file_path.is_empty() {
        return Err(Failure::invalid(
            "file_id",
            "cannot be combined with `file_path`",
        ));
    }
    let file_id = file_id
        .map(|id| id.parse().map(NodeId))
        .transpose()
        .map_err(|_| Failure::invalid("file_id", "expected the `id` of a file"))?;
    let hash = file_hash.as_deref().map(validate_hash).transpose()?;
    if priority.is_some_and(|priority| !(1..=MAX_PRIORITY).contains(&priority)) {
        return Err(Failure::invalid(
            "priority",
            format_args!("expected 1 to {MAX_PRIORITY}"),
        ));
    }

    if let Some(reply) = original_reply(call)? {
        return Ok(reply);
    }
    let handle = files::open_project(call, ProjectAction::Read)?;
    if handle.drive.past_time().is_some() {
        return Err(Failure::invalid(
            "project",
            "transfers are not available in a view of the past",
        ));
    }

    let caller = call.require_caller()?;
    let device = match &device_id {
        Some(id) => {
            let device = call.services.tokens().matching(caller, id)?;
            let makes_device_fetch = priority.is_some();
            if makes_device_fetch && device.user != caller.user {
                return Err(
                    Error::denied("only a device's own user may make it fetch files").into(),
                );
            }
            Some(device.id)
        }
        None => caller.token().map(|token| token.id.clone()),
    };

    let path = match file_id {
        Some(id) => handle.drive.path_of(id)?,
        None => path,
    };
    let node = handle.drive.resolve(&path)?;
    if !node.is_file() {
        return Err(Failure::invalid("file_path", "expected a file"));
    }

    let deadline = match ttl_ms {
        None | Some(0) => None,
        Some(ttl_ms) => {
            let ttl_ns = i64::try_from(ttl_ms)
                .unwrap_or(i64::MAX)
                .saturating_mul(NS_PER_MS);
            Some(Timestamp(handle.drive.now().0.saturating_add(ttl_ns)))
        }
    };
    let spec = NewTransfer {
        node,
        path: path.to_text(),
        hash,
        device,
        priority,
        deadline,
    };
    let transfer = call
        .services
        .transfers()
        .new_transfer(caller, &handle, &spec)?;

    let is_delta = request_mode == Some(RequestMode::Delta);
    let request = FileRequest {
        services: &call.services,
        caller,
        handle,
        path: spec.path,
        is_delta,
    };
    create_then(
        call,
        || call.services.transfers().request(&transfer),
        |requested| {
            let mut response = request.response(&requested.transfer);
            // Return the path in the same form as the client sent it.
            if file_path.starts_with('/') {
                response.file.path.insert(0, '/');
            }
            Reply::ok(&response)
        },
        |requested| {
            call.services.transfers().notify_requested(requested);
            wake_receiver(call, &requested.transfer);
        },
    )
}

/// Tells the device that fetches a transfer's file, if there is one, that the transfer has changed.
pub(super) fn wake_receiver(call: &ApiCall, transfer: &Transfer) {
    // A device only fetches a file on its own if the file was requested with a priority.
    if transfer.priority.is_some()
        && let Some(rest) = &call.api
        && let Some(device) = &transfer.device
    {
        rest.state.api.streams().devices.request_report(device);
    }
}

/// A request for a file that the caller may read.
struct FileRequest<'a> {
    services: &'a Services,
    caller: &'a Caller,
    handle: ProjectHandle,
    /// The path in the project.
    path: String,
    /// True if the receiver only wants the chunks that it is missing.
    is_delta: bool,
}

impl FileRequest<'_> {
    fn response(&self, transfer: &Transfer) -> RequestedDownload {
        let Self {
            services,
            caller,
            handle,
            path,
            is_delta,
        } = self;

        let source = transfer.file.source();
        // Only a device can receive chunks directly from another device.
        let is_receiver = caller
            .token()
            .is_some_and(|token| transfer.device.as_ref() == Some(&token.id));
        let is_direct = match source {
            Some(TransferSource::Device(sender)) if is_receiver && *is_delta => services
                .hosts()
                .caches()
                .is_reachable(handle.number, sender, caller),
            _ => false,
        };

        let url = if *is_delta {
            format!(
                "/api/v1/projects/{}/nodes/{}/chunks",
                handle.id, transfer.node
            )
        } else {
            let names: Vec<String> = path.split('/').map(url_segment).collect();
            format!("/api/projects/{}/files/{}", handle.id, names.join("/"))
        };
        let is_relayed = source != Some(&TransferSource::Server) && !is_direct;
        let transfer_info = TransferInfo {
            protocol: if is_relayed {
                TransferProtocol::Relay
            } else {
                TransferProtocol::Http
            },
            source_device_id: source.and_then(TransferSource::device).map(str::to_owned),
            expires_at: time::rfc3339(transfer.expires_at),
            url,
        };

        let file = RequestedFile {
            path: path.clone(),
            size: transfer.file.total_bytes(),
            hash: transfer.receiver_hash(),
            mime_type: media_type(path).to_owned(),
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

/// Converts a name from its JSON spelling to a URL segment, which encodes the name's original
/// bytes.
fn url_segment(name: &str) -> String {
    let mut segment = Vec::new();
    percent::encode(&name_text::decode(name), &mut segment);
    String::from_utf8_lossy(&segment).into_owned()
}

/// Validates a file hash and converts it to lowercase.
///
/// # Errors
/// 400 unless it consists of 64 hex digits.
pub(super) fn validate_hash(hash: &str) -> Result<String, Failure> {
    if hash.len() == HASH_DIGITS && hash.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Ok(hash.to_ascii_lowercase());
    }
    Err(Failure::invalid(
        "file_hash",
        format_args!("expected {HASH_DIGITS} hexadecimal digits"),
    ))
}
