//! Lists the uploads that can still be resumed.

use crate::call::ApiCall;
use crate::page::{LONG_ENTRIES_MAX, Section};
use crate::reply::Outcome;
use crate::time;
use larder_team::UploadStatus;
use serde::Serialize;
use utoipa::ToSchema;

/// An unfinished upload.
#[derive(Serialize, ToSchema)]
pub(crate) struct OpenUpload {
    /// 32 hexadecimal digits.
    id: String,
    /// The same, for earlier clients.
    upload_id: String,
    /// The id of the project.
    project: Option<String>,
    /// The path in the project; empty for a part that is joined with others later.
    path: String,
    /// The size of the file, in bytes.
    total_size: u64,
    /// How many bytes have arrived.
    received_size: u64,
    /// The device that sends the file, as it calls itself.
    device_id: Option<String>,
    /// When the upload ends, unless it is resumed.
    #[schema(format = DateTime)]
    expires_at: String,
}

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
