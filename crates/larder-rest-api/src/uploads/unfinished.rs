//! Lists the uploads that can still be resumed.

use crate::call::ApiCall;
use crate::page::{MAX_LONG_ENTRIES, PageRequest};
use crate::reply::HandlerResult;
use larder_rest_proto::{OpenUpload, time};
use larder_services::UploadStatus;

/// Lists the calling user's unfinished uploads.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let services = &call.services;
    let caller = call.require_caller()?;
    let to_entry = |status: UploadStatus| {
        let upload = status.upload;
        Ok(OpenUpload {
            id: upload.id(),
            upload_id: upload.id(),
            project: services.projects().project_id(upload.project)?,
            path: upload.path,
            total_size: upload.size_bytes,
            received_size: status.received_bytes,
            device_id: upload.device,
            expires_at: time::rfc3339(upload.expires_at),
        })
    };
    PageRequest::unfiltered(call)?
        .at_most(MAX_LONG_ENTRIES)
        .fill(
            |after, limit| services.uploads().list_open(caller, after, limit),
            to_entry,
        )
}
