//! The share link record. `shares` decides what a link gives access to. The number of files
//! uploaded through a link is stored in the project's catalog.

use super::{MemberRecord, Stored, Token, UnknownFields};
use larder_core::{NodeId, ProjectNumber, Timestamp, existing};
use larder_drive::{is_in_tree, removal_time};
use larder_rest_proto::ShareKind;
use larder_store::Catalog;
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{RawTable, RecordTable};
use larder_store::kv_catalog::documents;
use serde::{Deserialize, Serialize};

/// A share link.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareLink {
    /// The BLAKE3 hash of the secret, which is the key of the record.
    #[serde(skip)]
    pub key: Vec<u8>,
    /// The ID in commands and URLs: 16 hexadecimal digits.
    pub id: String,
    /// The project.
    pub project: ProjectNumber,
    /// The [document id](documents) of the shared file or folder. See [`ShareLink::current_node`].
    pub node: NodeId,
    /// The kind of access.
    pub kind: ShareKind,
    /// The member who created the link. The link only works while this user may share the project's
    /// files.
    #[serde(rename = "by")]
    pub creator: String,
    /// The ID of the [app](Token::may_share) that created the link, which only works until that app
    /// is revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<String>,
    /// The ID of the session, device or app password that created the link, unless that was an
    /// [`app`](ShareLink::app). `None` if the request had only the password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub made_with: Option<String>,
    /// True once the link has ended with the login that created it, or an owner has revoked it for
    /// showing copies of their project's files. The record stays, so that the creator can see that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_ended: bool,
    /// The secret, encrypted for this link, so that its creator can copy it again. `None` for a
    /// link of 62f1a01b, which stored only the hash.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "sealed")]
    pub(crate) encrypted_secret: Option<String>,
    /// When the link was created.
    #[serde(rename = "made")]
    pub created_at: Timestamp,
    /// The folder's [`removal_time`] when the link was created. A later removal ends the link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known_removal: Option<Timestamp>,
    /// When the link expires, or `None` if it is valid until removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
    /// The argon2 hash of the password, in the PHC format; `None` for a link without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "hash")]
    pub password_hash: Option<String>,
    /// The number of downloads left, or `None` if there is no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub downloads_left: Option<u64>,
    /// The total number of files that can be uploaded through the link. `None` means 10,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "files")]
    pub max_uploads: Option<u64>,
    /// The total size of the files that can be uploaded through the link, in bytes. `None` means
    /// 10 GiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_upload_bytes: Option<u64>,
    /// Set for a parcel: a one-time link whose file is deleted when the link expires. Holds the
    /// file's version, and the file is only deleted if it still has that version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "parcel")]
    pub parcel_version: Option<u64>,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

impl ShareLink {
    /// The start of the user name of a link's guests, which continues with the link's ID.
    pub(crate) const GUEST_PREFIX: &str = "link ";
    /// The index of share links by project and creator.
    pub(crate) const BY_CREATOR: u8 = 0;
    /// The index of share links by ID.
    pub(crate) const BY_ID: u8 = 1;

    /// Returns the ID of the session, device or app password that created the link, if it is known.
    pub(crate) fn login(&self) -> Option<&str> {
        self.app.as_deref().or(self.made_with.as_deref())
    }

    /// Returns true for a one-time link, whose file is deleted when the link expires.
    pub fn is_parcel(&self) -> bool {
        self.parcel_version.is_some()
    }

    /// Returns the node that the link leads to in its project's catalog. An ordinary link follows
    /// its document to whichever node holds it now. A one-time link stays with the original node.
    ///
    /// Returns [`NodeId::NOWHERE`] if the link's folder was deleted, and only still exists as the
    /// path to a late change or to excluded items, because nobody has decided to share it again.
    /// The same applies to a purged item that a device has created again, and to a file of which
    /// only other hard links are left.
    pub fn current_node(&self, catalog: &dyn Catalog) -> larder_core::Result<NodeId> {
        let current = if self.is_parcel() {
            self.node
        } else {
            documents::current_node(catalog, self.node)?
        };
        let has_ended = self.is_older_than_revival(catalog, self.node)?
            || (current != self.node && self.is_older_than_revival(catalog, current)?);
        if has_ended || has_only_other_names(catalog, current)? {
            return Ok(NodeId::NOWHERE);
        }

        let removal = removal_time(catalog, self.node)?;
        if removal.is_some() && removal != self.known_removal {
            return Ok(NodeId::NOWHERE);
        }
        Ok(current)
    }

    fn is_older_than_revival(
        &self,
        catalog: &dyn Catalog,
        node: NodeId,
    ) -> larder_core::Result<bool> {
        let record = catalog.record(RawTable::Settings, &settings::revived_at(node))?;
        let revived_at = record.and_then(|bytes| bytes.try_into().ok());
        Ok(revived_at.is_some_and(|bytes| self.created_at.0 < i64::from_be_bytes(bytes)))
    }

    /// Returns the key of the link with this secret, or `None` if the secret is malformed. Secrets
    /// have the same format as tokens.
    pub(crate) fn key_for_secret(secret: &str) -> Option<Vec<u8>> {
        Token::key_for_secret(secret)
    }
}

/// Returns true if the name under which `file` was shared is deleted, but another hard link is not.
fn has_only_other_names(catalog: &dyn Catalog, file: NodeId) -> larder_core::Result<bool> {
    let Some((folder, name)) = documents::location(catalog, file)? else {
        return Ok(false);
    };
    let has_name = existing(catalog.lookup(folder, &name))?.is_some_and(|found| found.id == file);
    Ok(!has_name || (!is_in_tree(catalog, folder)? && is_in_tree(catalog, file)?))
}

/// Omits the password hash, to keep it out of logs.
impl std::fmt::Debug for ShareLink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShareLink")
            .field("id", &self.id)
            .finish_non_exhaustive()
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
        let creator = MemberRecord::key_for(self.project, &self.creator);
        vec![
            (Self::BY_CREATOR, creator),
            (Self::BY_ID, self.id.clone().into_bytes()),
        ]
    }

    fn expires(&self) -> Option<Timestamp> {
        self.expires
    }
}

/// How often a share link was opened. It is a separate record, so that a visit does not invalidate
/// the access cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkVisits {
    /// The key of the link.
    #[serde(skip)]
    pub key: Vec<u8>,
    /// The number of visits.
    pub count: u64,
    /// The time of the last visit.
    #[serde(rename = "last")]
    pub last_visit_at: Timestamp,
}

impl Stored for LinkVisits {
    const TABLE: RecordTable = RecordTable::LastUses;

    fn key(&self) -> Vec<u8> {
        self.key.clone()
    }

    fn with_key(self, key: Vec<u8>) -> Self {
        Self { key, ..self }
    }
}
