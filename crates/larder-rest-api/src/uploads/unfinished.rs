//! Lists the uploads that can still be resumed.

use crate::call::ApiCall;
use crate::page::{LONG_ENTRIES_MAX, Section};
use crate::reply::Outcome;
use larder_messages::{OpenUpload, time};
use larder_team::UploadStatus;

/// Lists the unfinished uploads of the caller's user.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    let team = &call.team;
    let by = call.by()?;
    let shown = |UploadStatus { upload, received_bytes }: UploadStatus| {
        Ok(OpenUpload {
            id: upload.id(),
            upload_id: upload.id(),
            project: team.projects().id_of(upload.project)?,
            path: upload.path,
            total_size: upload.size_bytes,
            received_size: received_bytes,
            device_id: upload.device,
            expires_at: time::rfc3339(upload.until),
        })
    };
    Section::from_call(call, "")?
        .at_most(LONG_ENTRIES_MAX)
        .fill(|after, limit| team.uploads().list_open(by, after, limit), shown)
}
