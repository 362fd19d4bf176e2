//! Records for resumable uploads.
//!
//! An [`Upload`] is stored in the server's catalog, like all other records. Its [`Receipt`], which
//! tracks how much has been received, and an [`UploadPart`] for each part are stored in the
//! project's catalog. This lets one commit both publish the file and update the receipt, and tells
//! garbage collection which project the chunks belong to.
//!
//! A *partial upload* is not a part, but a whole upload that holds one section of a file. Another
//! upload, the *concatenation*, joins the partial uploads and publishes the file.

use super::{Stored, UnknownFields, sortable_time};
use larder_core::{ManifestRoot, NodeId, ProjectNumber, Timestamp, uuid};
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The key prefix of receipts in the table of guards.
const RECEIPT_PREFIX: &[u8] = b"upload/";

/// The file that an upload has published.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadedFile {
    /// The file.
    pub node: NodeId,
    /// The version of the file with the uploaded content, for optimistic locking. If the file was
    /// changed right after the upload, this is lower than the file's current version, so that the
    /// client cannot overwrite the change.
    pub version: u64,
    /// [`ManifestRoot::etag`] of the uploaded content.
    pub etag: String,
    /// True if the file did not exist before.
    pub is_new: bool,
    /// True if the upload is a partial upload, which became one section of this file. The change
    /// feed reports only the concatenation, not its partial uploads.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "is_joined")]
    pub is_concatenated: bool,
}

/// The state of an upload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UploadState {
    /// The upload accepts parts.
    Open,
    /// The file has been published. A partial upload reaches this state when the file that it is
    /// concatenated into is published.
    Published(UploadedFile),
    /// The upload is being removed, and is no longer visible to callers.
    Cancelled,
}

/// How an upload's file is split into parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredLayout", into = "StoredLayout")]
pub enum UploadLayout {
    /// Parts of this many bytes, in any order. The last part may be shorter.
    Fixed(u64),
    /// Parts of any size, each starting where the previous part ended.
    Sequential,
    /// Numbered parts of any size, as sent by Nextcloud clients. [`Upload::metadata`] holds the
    /// name under which the user looks up the upload.
    Numbered,
}

impl UploadLayout {
    /// Returns the fixed size of the parts, or 0 if they may have any size.
    pub fn part_bytes(self) -> u64 {
        match self {
            Self::Fixed(bytes) => bytes,
            Self::Sequential | Self::Numbered => 0,
        }
    }
}

/// The stored form of [`UploadLayout`].
#[derive(Serialize, Deserialize)]
struct StoredLayout {
    #[serde(rename = "piece_bytes")]
    part_bytes: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_numbered: bool,
}

impl From<StoredLayout> for UploadLayout {
    fn from(stored: StoredLayout) -> Self {
        if stored.is_numbered {
            Self::Numbered
        } else if stored.part_bytes == 0 {
            Self::Sequential
        } else {
            Self::Fixed(stored.part_bytes)
        }
    }
}

impl From<UploadLayout> for StoredLayout {
    fn from(layout: UploadLayout) -> Self {
        Self {
            part_bytes: layout.part_bytes(),
            is_numbered: layout == UploadLayout::Numbered,
        }
    }
}

/// A resumable upload.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// 16 random bytes, which are the key of the record.
    #[serde(skip)]
    pub key: Vec<u8>,
    /// The user who uploads.
    pub user: String,
    /// The project of the file.
    pub project: ProjectNumber,
    /// The file's path in the project, with `/` as the separator.
    pub path: String,
    /// The folder of the file, if the client has named it by ID. The file then follows the folder,
    /// and `path` says where the folder was when the upload started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<NodeId>,
    /// The self-reported name of the uploading device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<String>,
    /// The size of the file.
    pub size_bytes: u64,
    /// How the file is split into parts.
    #[serde(flatten)]
    pub layout: UploadLayout,
    /// The SHA-256 or BLAKE3 hash of the file, in 64 lower-case hexadecimal digits, if the client
    /// knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
    /// The file version that the upload replaces, or 0 if the file must not exist. `None` replaces
    /// any version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_version: Option<u64>,
    /// The modification time of the file, or `None` to use the time at which it is published.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtime: Option<Timestamp>,
    /// Opaque text that a frontend has stored with the upload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<String>,
    /// The random token with which the client resumes the upload.
    #[serde(rename = "secret")]
    pub resume_token: String,
    /// When the upload was last started, resumed or written to, accurate to a minute.
    #[serde(rename = "used")]
    pub last_used_at: Timestamp,
    /// When the upload expires. It can still be resumed until a sweep removes it.
    #[serde(rename = "until")]
    pub expires_at: Timestamp,
    /// The state of the upload.
    pub state: UploadState,
    /// True for a partial upload, which will be concatenated with others and is never published
    /// on its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "is_part")]
    pub is_partial: bool,
    /// The IDs of the partial uploads that make up the file, in order. Empty if the upload receives
    /// its own parts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "parts")]
    pub partial_ids: Vec<String>,
    /// True for a guest's upload through a share link. `path` is then only a name in the shared
    /// folder.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_from_guest: bool,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

impl Upload {
    /// The index of uploads by user.
    pub(crate) const BY_USER: u8 = 0;
    /// The index of uploads by expiry time.
    pub(crate) const BY_EXPIRY: u8 = 1;
    /// The index of uploads by [`Upload::resume_key`].
    pub(crate) const BY_RESUME_KEY: u8 = 2;
    /// The index of open uploads by user, the least recently used first.
    pub(crate) const BY_LAST_USE: u8 = 3;

    /// Returns the ID in URLs, which is a UUID.
    pub fn id(&self) -> String {
        uuid::encode(&self.key)
    }

    /// Returns the key of the upload with this ID, or `None` if the ID is malformed.
    pub(crate) fn key_for_id(id: &str) -> Option<Vec<u8>> {
        uuid::decode(id)
    }

    /// Returns the key prefix of a user's uploads in the `BY_LAST_USE` index. The prefix ends in
    /// NUL, which names cannot contain, so it does not match a longer name.
    pub(crate) fn user_prefix(user: &str) -> Vec<u8> {
        [user.as_bytes(), &[0]].concat()
    }

    pub(crate) fn new_key(random: fn(&mut [u8])) -> Vec<u8> {
        uuid::random(random).to_vec()
    }

    /// Returns true as long as the upload counts against the limits of its user and its project.
    pub(crate) fn is_open(&self) -> bool {
        self.state == UploadState::Open
    }

    /// Returns true if the file is made up of partial uploads, and receives no parts of its own.
    pub(crate) fn is_concatenation(&self) -> bool {
        !self.partial_ids.is_empty()
    }

    /// Returns the quota reserved until the file is published. For a concatenated file, the partial
    /// uploads hold the reservation.
    pub(crate) fn reserved_bytes(&self) -> u64 {
        if self.is_concatenation() {
            0
        } else {
            self.size_bytes
        }
    }

    /// Returns the lookup key of the numbered upload that `user` has named `name`.
    pub(crate) fn numbered_resume_key(user: &str, name: &str) -> Vec<u8> {
        let text = serde_json::to_vec(&("numbered", user, name)).expect("text serializes to JSON");
        blake3::hash(&text).as_bytes().to_vec()
    }

    /// Returns a hash that identifies the file and its destination, so that a client that restarts
    /// an upload finds the earlier one. A concatenated file can be found even after it is
    /// published.
    ///
    /// Returns `None` for sequential uploads, and if neither the file's hash nor its modification
    /// time is known, because the file may have changed in between.
    pub(crate) fn resume_key(&self) -> Option<Vec<u8>> {
        if self.layout == UploadLayout::Numbered {
            if !self.is_open() {
                return None;
            }
            let name = self.metadata.as_deref().unwrap_or_default();
            return Some(Self::numbered_resume_key(&self.user, name));
        }

        let Self {
            user,
            project,
            path,
            device,
            size_bytes,
            layout,
            hash,
            mtime,
            partial_ids,
            ..
        } = self;
        let is_concatenated = self.is_concatenation() && self.state != UploadState::Cancelled;
        let is_identifiable =
            matches!(layout, UploadLayout::Fixed(_)) && (hash.is_some() || mtime.is_some());
        let is_resumable = is_concatenated || (is_identifiable && self.is_open());
        if !is_resumable {
            return None;
        }

        // For a concatenation, ignore the size, because the partial uploads that determine it are
        // gone once the file is published.
        let size_bytes = if is_concatenated { 0 } else { *size_bytes };
        let fields = (
            user,
            project,
            path,
            device,
            size_bytes,
            layout.part_bytes(),
            hash,
            mtime,
            partial_ids,
        );

        // A partial upload must not match an upload of a whole file.
        let text = if self.is_partial {
            serde_json::to_vec(&("part", fields))
        } else {
            serde_json::to_vec(&fields)
        };
        let text = text.expect("text and numbers serialize to JSON");
        Some(blake3::hash(&text).as_bytes().to_vec())
    }
}

/// Omits the resume token, to keep it out of logs.
impl fmt::Debug for Upload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            user,
            project,
            path,
            size_bytes,
            state,
            ..
        } = self;
        f.debug_struct("Upload")
            .field("id", &self.id())
            .field("user", user)
            .field("project", project)
            .field("path", path)
            .field("size_bytes", size_bytes)
            .field("state", state)
            .finish_non_exhaustive()
    }
}

impl Stored for Upload {
    const TABLE: RecordTable = RecordTable::Uploads;

    fn key(&self) -> Vec<u8> {
        self.key.clone()
    }

    fn with_key(self, key: Vec<u8>) -> Self {
        Self { key, ..self }
    }

    fn indexes(&self) -> Vec<(u8, Vec<u8>)> {
        let mut indexes = vec![
            (Self::BY_USER, self.user.clone().into_bytes()),
            (Self::BY_EXPIRY, sortable_time(self.expires_at).to_vec()),
        ];
        if let Some(resume_key) = self.resume_key() {
            indexes.push((Self::BY_RESUME_KEY, resume_key));
        }
        if self.is_open() {
            let mut key = Self::user_prefix(&self.user);
            key.extend(sortable_time(self.last_used_at));
            indexes.push((Self::BY_LAST_USE, key));
        }
        indexes
    }

    fn notified_project(&self) -> Option<ProjectNumber> {
        match &self.state {
            UploadState::Published(file) if !file.is_concatenated => Some(self.project),
            UploadState::Published(_) | UploadState::Open | UploadState::Cancelled => None,
        }
    }
}

/// The record in the project's catalog that tracks how much of an upload has been received, and
/// which file was published. Every commit that changes the parts or publishes the file checks and
/// rewrites this record, so concurrent commits conflict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Receipt {
    /// See [`Receipt::key_for`].
    #[serde(skip)]
    pub(crate) key: Vec<u8>,
    /// The total size of all parts.
    pub(crate) received_bytes: u64,
    #[serde(rename = "pieces")]
    pub(crate) part_count: u64,
    /// The published file, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) published: Option<UploadedFile>,
}

impl Receipt {
    /// Returns the receipt of an upload that has not received anything yet.
    pub(crate) fn new(upload_key: &[u8]) -> Self {
        Self {
            key: Self::key_for(upload_key),
            received_bytes: 0,
            part_count: 0,
            published: None,
        }
    }

    /// Returns the key of the receipt of an upload.
    pub(crate) fn key_for(upload_key: &[u8]) -> Vec<u8> {
        [RECEIPT_PREFIX, upload_key].concat()
    }

    /// Returns the key of the upload.
    pub(crate) fn upload_key(&self) -> &[u8] {
        self.key.strip_prefix(RECEIPT_PREFIX).unwrap_or_default()
    }
}

impl Stored for Receipt {
    const TABLE: RecordTable = RecordTable::Guards;

    fn key(&self) -> Vec<u8> {
        self.key.clone()
    }

    fn with_key(self, key: Vec<u8>) -> Self {
        Self { key, ..self }
    }
}

/// A received part of an upload, stored in the project's catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UploadPart {
    /// The key of the upload, followed by the offset in the file (8 bytes, big endian).
    #[serde(skip)]
    pub(crate) key: Vec<u8>,
    /// The content. Garbage collection keeps its chunks.
    #[serde(skip)]
    pub(crate) manifest_root: ManifestRoot,
}

impl UploadPart {
    /// Returns the key of the part at `offset`.
    pub(crate) fn key_for(upload_key: &[u8], offset: u64) -> Vec<u8> {
        [upload_key, &offset.to_be_bytes()].concat()
    }

    /// Returns the offset in the file.
    pub(crate) fn offset(&self) -> u64 {
        self.key.last_chunk().copied().map_or(0, u64::from_be_bytes)
    }
}

impl Stored for UploadPart {
    const TABLE: RecordTable = RecordTable::UploadParts;

    fn key(&self) -> Vec<u8> {
        self.key.clone()
    }

    fn with_key(self, key: Vec<u8>) -> Self {
        Self { key, ..self }
    }

    fn with_manifest_root(self, root: ManifestRoot) -> Self {
        Self {
            manifest_root: root,
            ..self
        }
    }

    fn manifest_root(&self) -> Option<&ManifestRoot> {
        Some(&self.manifest_root)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn layouts_keep_their_stored_fields() {
        for (part_bytes, layout) in [
            (5, UploadLayout::Fixed(5)),
            (0, UploadLayout::Sequential),
            (0, UploadLayout::Numbered),
        ] {
            let mut stored = json!({
                "user": "ann", "project": 0, "path": "a", "size_bytes": 9, "secret": "s",
                "piece_bytes": part_bytes, "used": 1, "until": 2, "state": "open", "later": true,
            });
            if layout == UploadLayout::Numbered {
                stored["is_numbered"] = json!(true);
            }

            let upload = Upload::deserialize(&stored).expect("the record is valid");
            assert_eq!(upload.layout, layout);
            assert_eq!(upload.unknown_fields.len(), 1);
            assert_eq!(json!(upload), stored);
        }
    }
}
