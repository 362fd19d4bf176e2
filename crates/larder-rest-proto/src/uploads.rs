//! Uploads that can be resumed.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// An upload to start.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewUpload {
    /// The device that sends the file, as it calls itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device_id: Option<String>,
    /// The id or the name of the project; `home` without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// The folder of the file, which appears with the file if it does not exist. It may also be the path of
    /// the file, which ends with `file_name`; a slash at the end says that it is a folder.
    #[serde(default)]
    pub file_path: String,
    /// The name of the file.
    pub file_name: String,
    /// The size of the file, in bytes.
    pub total_size: u64,
    /// The size of each chunk but the last, in bytes. The server chooses it otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub chunk_size: Option<u64>,
    /// The SHA-256 or BLAKE3 hash of the file, in 64 hexadecimal digits. The file is published only if it has
    /// this hash.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file_hash: Option<String>,
    /// The version of the file that the upload replaces; 0 if there must be none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_version: Option<u64>,
    /// When the file was modified.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub modified_at: Option<String>,
    /// False if a change of files publishes the content later, by its `upload_id`. Otherwise, the file
    /// appears once all chunks have arrived.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publish: Option<bool>,
}

/// An upload that was started. The same request returns one that was interrupted, if it has `file_hash` or
/// `modified_at`.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct StartedUpload {
    /// 32 hexadecimal digits.
    #[serde(default)]
    #[schema(required = true)]
    pub id: String,
    /// The same, for earlier clients.
    pub upload_id: String,
    /// The size of each chunk but the last, in bytes.
    pub chunk_size: u64,
    /// The number of chunks. They are numbered from 0.
    pub total_chunks: u64,
    /// For `resume`.
    pub resume_token: String,
    /// When the upload ends, unless it is resumed.
    #[schema(format = DateTime)]
    pub expires_at: String,
}

/// The progress of an upload.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct UploadProgress {
    /// The id of the upload.
    #[serde(default)]
    #[schema(required = true)]
    pub id: String,
    /// The number of chunks that have arrived.
    pub completed_chunks: u64,
    pub total_chunks: u64,
    /// How many bytes have arrived.
    pub uploaded_bytes: u64,
    /// The size of the file, in bytes.
    pub total_size: u64,
    /// From 0 to 100, with two decimals.
    pub progress_percent: f64,
    /// When the upload ends, unless it is resumed.
    #[schema(format = DateTime)]
    pub expires_at: String,
    /// True once the content is published.
    pub completed: bool,
    /// The file; null before it is published, and for content that was published by another request.
    pub file: Option<PublishedFile>,
}

/// A file that was uploaded.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct PublishedFile {
    /// The path in the project.
    pub path: String,
    /// The version, for `if_version`.
    pub version: u64,
    /// The hash that was given as `file_hash`; null without one. The description of the file has its BLAKE3
    /// hash as soon as the server knows it.
    pub hash: Option<String>,
}

/// An upload that was resumed.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ResumedUpload {
    /// The first chunk that is missing; `total_chunks` if none is.
    pub resume_from_chunk: u64,
    /// The chunks that are missing, in order: the first 1,000 ranges.
    pub missing_ranges: Vec<ChunkRange>,
    /// The progress.
    #[serde(flatten)]
    pub progress: UploadProgress,
}

/// Chunks that follow each other.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChunkRange {
    /// The number of the first one.
    pub first: u64,
    /// The number of the last one.
    pub last: u64,
}

/// An unfinished upload.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct OpenUpload {
    /// 32 hexadecimal digits.
    pub id: String,
    /// The same, for earlier clients.
    pub upload_id: String,
    /// The id of the project.
    pub project: Option<String>,
    /// The path in the project; empty for a part that is joined with others later.
    pub path: String,
    /// The size of the file, in bytes.
    pub total_size: u64,
    /// How many bytes have arrived.
    pub received_size: u64,
    /// The device that sends the file, as it calls itself.
    pub device_id: Option<String>,
    /// When the upload ends, unless it is resumed.
    #[schema(format = DateTime)]
    pub expires_at: String,
}
