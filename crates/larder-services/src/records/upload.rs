//! The records of uploads that can be resumed.
//!
//! An [`Upload`] is in the catalog of the server, like all other records. Its [`Receipt`], and a [`Piece`]
//! for each range that has arrived, are in the catalog of its project. So one commit can publish the file and
//! record that in the receipt, and garbage collection finds which project has the chunks.

use super::{Stored, UnknownFields, ordered};
use larder_core::{Head, NodeId, ProjectNumber, Timestamp, hex};
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Bytes of the key of an upload.
const KEY_BYTES: usize = 16;
/// The key prefix of receipts in the table of guards.
const RECEIPTS: &[u8] = b"upload/";

/// The file that an upload has published.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadedFile {
    /// The file.
    pub node: NodeId,
    /// The version of the file with the uploaded content, for optimistic locking. If the file was changed
    /// right after the upload, this is a lower number, so that the client cannot overwrite the change.
    pub version: u64,
    /// [`Head::etag`] of the uploaded content.
    pub etag: String,
    /// True if the file did not exist before.
    pub is_new: bool,
    /// True for a part that was joined with others to this file. Only the joined upload is reported.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_joined: bool,
}

/// The state of an upload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UploadState {
    /// It accepts pieces.
    Open,
    /// The file is published. A part ends with the file that it belongs to.
    Published(UploadedFile),
    /// It is being removed, and callers do not see it any more.
    Cancelled,
}

/// An upload that can be resumed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// 16 random bytes, which are the key of the record.
    #[serde(skip)]
    pub key: Vec<u8>,
    /// The user who uploads.
    pub user: String,
    /// The project of the file.
    pub project: ProjectNumber,
    /// The path of the file in the project: names with `/` between them.
    pub path: String,
    /// The device that uploads, as it calls itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<String>,
    /// The size of the file.
    pub size_bytes: u64,
    /// The size of each piece but the last, which arrive in any order. 0 for pieces of any size, one after
    /// the other.
    pub piece_bytes: u64,
    /// The SHA-256 or BLAKE3 hash of the file, in 64 lower-case hexadecimal digits, if the client knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
    /// The version that the upload replaces, or 0 if the file must not exist; `None` replaces any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_version: Option<u64>,
    /// The modification time of the file; `None` for the time of the publication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtime: Option<Timestamp>,
    /// Text that a door has stored with the upload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<String>,
    /// The random text that the client gets to resume the upload.
    pub secret: String,
    /// When it was last started, resumed or continued, to a minute. Uploads of earlier versions have none.
    #[serde(default)]
    pub used: Timestamp,
    /// The end of the upload. A sweep removes it some time later, and it can be resumed until then.
    pub until: Timestamp,
    /// Its state.
    pub state: UploadState,
    /// True if its pieces have numbers and may have any size, as clients of Nextcloud send them. `metadata`
    /// is then the name by which the user finds the upload.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_numbered: bool,
    /// True for a part of a later file. It is never published by itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_part: bool,
    /// The ids of the parts that make up the file, in order; none if it has pieces of its own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<String>,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub other: UnknownFields,
}

impl Upload {
    /// The index of uploads by user.
    pub(crate) const BY_USER: u8 = 0;
    /// The index of uploads by their end.
    pub(crate) const BY_UNTIL: u8 = 1;
    /// The index of uploads by [`Upload::purpose`].
    pub(crate) const BY_PURPOSE: u8 = 2;
    /// The index of open uploads by user, the least recently used first.
    pub(crate) const BY_USE: u8 = 3;

    /// Returns the id in URLs: 32 hexadecimal digits.
    pub fn id(&self) -> String {
        hex::digits(&self.key)
    }

    /// Returns the key of the upload with this id, or `None` if no upload can have it.
    pub(crate) fn key_of(id: &str) -> Option<Vec<u8>> {
        // Digits in upper case would be a second id.
        hex::bytes(id).filter(|key| key.len() == KEY_BYTES && hex::digits(key) == id)
    }

    /// Returns the key prefix of a user's uploads in the index by use. Names contain no NUL, so it does not
    /// match a longer name.
    pub(crate) fn of_user(user: &str) -> Vec<u8> {
        [user.as_bytes(), &[0]].concat()
    }

    pub(crate) fn new_key(random: fn(&mut [u8])) -> Vec<u8> {
        let mut key = vec![0; KEY_BYTES];
        random(&mut key);
        key
    }

    /// Returns true as long as the upload counts against the limits of its user and its project.
    pub(crate) fn is_open(&self) -> bool {
        self.state == UploadState::Open
    }

    /// Returns the bytes that are reserved in the quota until the file is published. The bytes of a joined
    /// file are reserved by its parts.
    pub(crate) fn reserved_bytes(&self) -> u64 {
        if self.parts.is_empty() { self.size_bytes } else { 0 }
    }

    /// Returns the purpose of an upload with numbered pieces that `user` has called `name`.
    pub(crate) fn purpose_of_numbered(user: &str, name: &str) -> Vec<u8> {
        let text = serde_json::to_vec(&("numbered", user, name)).expect("text becomes JSON");
        blake3::hash(&text).as_bytes().to_vec()
    }

    /// Returns a hash that identifies the file and its destination. A client that starts the same upload
    /// again finds the earlier one by it. Returns `None` if neither the hash nor the time of the file is
    /// known, because the file may have changed since, and for pieces that come in order. A joined file is
    /// also found after its publication.
    pub(crate) fn purpose(&self) -> Option<Vec<u8>> {
        if self.is_numbered {
            let name = self.metadata.as_deref().unwrap_or_default();
            return self.is_open().then(|| Self::purpose_of_numbered(&self.user, name));
        }
        let Self { user, project, path, device, size_bytes, piece_bytes, hash, mtime, parts, .. } = self;
        let is_joined = !parts.is_empty() && self.state != UploadState::Cancelled;
        let is_known = *piece_bytes > 0 && (hash.is_some() || mtime.is_some());
        if !(is_joined || is_known && self.is_open()) {
            return None;
        }
        // The parts of a published file are gone, and with them their sizes.
        let size_bytes = if is_joined { 0 } else { *size_bytes };
        let what = (user, project, path, device, size_bytes, piece_bytes, hash, mtime, parts);
        // A part never becomes a file by itself.
        let text = if self.is_part { serde_json::to_vec(&("part", what)) } else { serde_json::to_vec(&what) };
        let text = text.expect("text and numbers become JSON");
        Some(blake3::hash(&text).as_bytes().to_vec())
    }
}

/// Leaves out the secret, so that no log contains it.
impl fmt::Debug for Upload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { user, project, path, size_bytes, state, .. } = self;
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
        let user = (Self::BY_USER, self.user.clone().into_bytes());
        let until = (Self::BY_UNTIL, ordered(self.until).to_vec());
        let purpose = self.purpose().map(|purpose| (Self::BY_PURPOSE, purpose));
        let used = [Self::of_user(&self.user), ordered(self.used).to_vec()].concat();
        let used = self.is_open().then_some((Self::BY_USE, used));
        [user, until].into_iter().chain(purpose).chain(used).collect()
    }

    fn news(&self) -> Option<ProjectNumber> {
        match &self.state {
            UploadState::Published(file) if !file.is_joined => Some(self.project),
            UploadState::Published(_) | UploadState::Open | UploadState::Cancelled => None,
        }
    }
}

/// The guard record of an upload, in the catalog of the project: how much has arrived, and the published
/// file. Each change of the pieces, and the publication, expects and writes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Receipt {
    /// See [`Receipt::key_of`].
    #[serde(skip)]
    pub(crate) key: Vec<u8>,
    /// The bytes of all pieces.
    pub(crate) received_bytes: u64,
    pub(crate) pieces: u64,
    /// The published file, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) published: Option<UploadedFile>,
}

impl Receipt {
    /// Returns the receipt of an upload of which nothing has arrived.
    pub(crate) fn new(upload: &[u8]) -> Self {
        Self { key: Self::key_of(upload), received_bytes: 0, pieces: 0, published: None }
    }

    /// Returns the key of the receipt of an upload.
    pub(crate) fn key_of(upload: &[u8]) -> Vec<u8> {
        [RECEIPTS, upload].concat()
    }

    /// Returns the key of the upload.
    pub(crate) fn upload(&self) -> &[u8] {
        self.key.strip_prefix(RECEIPTS).unwrap_or_default()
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

/// A range of an upload that has arrived, in the catalog of the project.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Piece {
    /// The key of the upload, and the offset in the file: 8 bytes, big endian.
    #[serde(skip)]
    pub(crate) key: Vec<u8>,
    /// The content. Garbage collection keeps its chunks.
    #[serde(skip)]
    pub(crate) head: Head,
}

impl Piece {
    /// Returns the key of the piece at `offset`.
    pub(crate) fn key_of(upload: &[u8], offset: u64) -> Vec<u8> {
        [upload, &offset.to_be_bytes()].concat()
    }

    /// Returns the offset in the file.
    pub(crate) fn offset(&self) -> u64 {
        self.key.last_chunk().copied().map_or(0, u64::from_be_bytes)
    }
}

impl Stored for Piece {
    const TABLE: RecordTable = RecordTable::Pieces;

    fn key(&self) -> Vec<u8> {
        self.key.clone()
    }

    fn with_key(self, key: Vec<u8>) -> Self {
        Self { key, ..self }
    }

    fn with_head(self, head: Head) -> Self {
        Self { head, ..self }
    }

    fn head(&self) -> Option<&Head> {
        Some(&self.head)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ids_lead_to_keys() {
        let key: Vec<u8> = (0..16).map(|byte| byte * 17).collect();
        let id = hex::digits(&key);
        assert_eq!(Upload::key_of(&id).as_ref(), Some(&key));
        for strange in ["", "+", &id[1..], &id.to_uppercase(), &format!("+{}", &id[1..]), &"ä".repeat(16)] {
            assert_eq!(Upload::key_of(strange), None, "{strange}");
        }
    }
}
