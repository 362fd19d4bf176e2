//! The record of a share link. `shares` decides what it opens. How many files it has received is in the
//! catalog of the project.

use super::{Member, Stored, Token, UnknownFields};
use larder_core::{NodeId, ProjectNumber, Timestamp};
use larder_messages::ShareKind;
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};

/// A share link. It has no debug output, so that no log contains the hash.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareLink {
    /// The BLAKE3 hash of the secret, which is the key of the record.
    #[serde(skip)]
    pub key: Vec<u8>,
    /// The id in commands and URLs: 16 hexadecimal digits.
    pub id: String,
    /// The project.
    pub project: ProjectNumber,
    /// The file or folder that it opens, wherever that is in the project.
    pub node: NodeId,
    /// The kind of access.
    pub kind: ShareKind,
    /// The member who made it. It opens nothing while this user may not share files of the project.
    pub by: String,
    /// The secret, sealed for this link, so that its maker can copy it again; `None` for a link of an earlier
    /// release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sealed: Option<String>,
    /// The time of its creation.
    pub made: Timestamp,
    /// When it ends; `None` if it lasts until it is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
    /// The argon2 hash of the password, in the PHC format; `None` for a link without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
    /// The downloads that are left; `None` without a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub downloads_left: Option<u64>,
    /// How many files a link that takes files takes in all; `None` for 10,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<u64>,
    /// For a parcel, whose file is deleted when the link ends: the version that the file must still have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parcel: Option<u64>,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub other: UnknownFields,
}

impl ShareLink {
    /// The index of share links by project and maker.
    pub(crate) const BY_MAKER: u8 = 0;
    /// The index of share links by id.
    pub(crate) const BY_ID: u8 = 1;

    /// Returns the key of the link with this secret, or `None` if no link can have it. Secrets have the form
    /// of those of tokens.
    pub(crate) fn key_of(secret: &str) -> Option<Vec<u8>> {
        Token::key_of(secret)
    }
}

impl Stored for ShareLink {
    const TABLE: RecordTable = RecordTable::Shares;

    fn key(&self) -> Vec<u8> {
        self.key.clone()
    }

    fn with_key(self, key: Vec<u8>) -> Self {
        Self { key, ..self }
    }

    fn indexes(&self) -> Vec<(u8, Vec<u8>)> {
        let maker = Member::key_of(self.project, &self.by);
        vec![(Self::BY_MAKER, maker), (Self::BY_ID, self.id.clone().into_bytes())]
    }

    fn expires(&self) -> Option<Timestamp> {
        self.expires
    }
}

/// How often a share link was opened. It is a separate record, so that a visit does not invalidate the access
/// cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkVisits {
    /// The key of the link.
    #[serde(skip)]
    pub key: Vec<u8>,
    /// The number of visits.
    pub count: u64,
    /// The time of the last one.
    pub last: Timestamp,
}

impl Stored for LinkVisits {
    const TABLE: RecordTable = RecordTable::Uses;

    fn key(&self) -> Vec<u8> {
        self.key.clone()
    }

    fn with_key(self, key: Vec<u8>) -> Self {
        Self { key, ..self }
    }
}
