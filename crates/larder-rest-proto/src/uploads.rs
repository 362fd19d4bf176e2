//! Resumable uploads.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A request to start an upload.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewUpload {
    /// The self-reported name of the uploading device.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device_id: Option<String>,
    /// The project ID or name. Defaults to `home`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// The destination folder. If it does not exist, it is created when the file is published. This
    /// can also be the full path of the file, ending in `file_name`. A trailing slash always
    /// denotes a folder.
    #[serde(default)]
    pub file_path: String,
    /// The file name.
    pub file_name: String,
    /// The file size in bytes.
    pub total_size: u64,
    /// The size of every chunk except the last, in bytes. Chosen by the server if omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub chunk_size: Option<u64>,
    /// The SHA-256 or BLAKE3 hash of the file, as 64 hexadecimal digits. The file is only published
    /// if its hash matches.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file_hash: Option<String>,
    /// The version of the file that the upload replaces, or 0 to require that the file does not
    /// exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_version: Option<u64>,
    /// The modification time of the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub modified_at: Option<String>,
    /// Set to false to publish the content later, by passing its `upload_id` in a file change
    /// request. By default, the file appears as soon as all chunks have been received.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publish: Option<bool>,
}

/// A started upload. If the request includes `file_hash` or `modified_at`, repeating it returns the
/// interrupted upload instead of starting a new one.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct StartedUpload {
    /// The upload ID, which is a UUID.
    #[serde(default)]
    #[schema(required = true)]
    pub id: String,
    /// Same as `id`, for the Progressive Sync specification.
    pub upload_id: String,
    /// The size of every chunk except the last, in bytes.
    pub chunk_size: u64,
    /// The number of chunks. Chunks are numbered from 0.
    pub total_chunks: u64,
    /// The token to pass to `resume`.
    pub resume_token: String,
    /// When the upload expires unless it is resumed.
    #[schema(format = DateTime)]
    pub expires_at: String,
}

/// The progress of an upload.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct UploadProgress {
    /// The upload ID.
    #[serde(default)]
    #[schema(required = true)]
    pub id: String,
    /// The number of chunks received.
    pub completed_chunks: u64,
    pub total_chunks: u64,
    /// The number of bytes received.
    pub uploaded_bytes: u64,
    /// The file size in bytes.
    pub total_size: u64,
    /// Progress from 0 to 100, with two decimal places.
    pub progress_percent: f64,
    /// When the upload expires unless it is resumed.
    #[schema(format = DateTime)]
    pub expires_at: String,
    /// True once the content has been published.
    pub completed: bool,
    /// The published file. Null until the file is published, or if the content was published by a
    /// separate request.
    pub file: Option<PublishedFile>,
}

/// An uploaded file.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct PublishedFile {
    /// The path in the project.
    pub path: String,
    /// The version to pass as `if_version`.
    pub version: u64,
    /// The hash that was passed as `file_hash`, or null if none was. The file's metadata includes
    /// its BLAKE3 hash as soon as the server knows it.
    pub hash: Option<String>,
}

/// A resumed upload.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ResumedUpload {
    /// The first missing chunk, or `total_chunks` if no chunk is missing.
    pub resume_from_chunk: u64,
    /// The ranges of missing chunks in order, limited to the first 1,000 ranges.
    pub missing_ranges: Vec<ChunkRange>,
    /// The progress of the upload.
    #[serde(flatten)]
    pub progress: UploadProgress,
}

/// A range of consecutive chunks.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChunkRange {
    /// The number of the first chunk.
    pub first: u64,
    /// The number of the last chunk (inclusive).
    pub last: u64,
}

/// An unfinished upload.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct OpenUpload {
    /// The upload ID, which is a UUID.
    pub id: String,
    /// Same as `id`, for the Progressive Sync specification.
    pub upload_id: String,
    /// The project ID.
    pub project: Option<String>,
    /// The path in the project. Empty for a partial upload that will be concatenated with others
    /// later.
    pub path: String,
    /// The file size in bytes.
    pub total_size: u64,
    /// The number of bytes received.
    pub received_size: u64,
    /// The self-reported name of the uploading device.
    pub device_id: Option<String>,
    /// When the upload expires unless it is resumed.
    #[schema(format = DateTime)]
    pub expires_at: String,
}
