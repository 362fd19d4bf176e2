//! Conflict records, which tell the user that a local change conflicted with another device's
//! change, and that both results were kept.

use larder_core::{Error, Location, Name, NodeId, Result, Timestamp};
use larder_device_proto::NewPlace;
use larder_store::Op;
use larder_store::catalog::{Author, RawTable};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The extended attribute in which a node carries its [`SharedConflict`] to other devices. Mounts
/// do not show it. Resolving the conflict empties the value, which, unlike a removal, also succeeds
/// if another device has done the same.
pub const CONFLICT_XATTR: &[u8] = b"larder.conflict";
/// Maximum number of conflicts that a device lists. Further conflicts are visible only through the
/// names of their conflict copies.
pub const MAX_CONFLICTS: usize = 10_000;
/// Maximum size of a record from another device, in bytes.
const MAX_SHARED_BYTES: usize = 16 << 10;

/// Formats a label for a given time, such as "conflict from ben on laptop, 2026-11-21".
pub type LabelFn = Arc<dyn Fn(Timestamp) -> String + Send + Sync>;

/// A conflict of any kind, as it is stored and sent to other devices.
#[derive(Clone, Debug)]
pub struct SharedConflict {
    /// The conflict.
    pub conflict: Conflict,
    /// Where the server's node was. Many programs save a file by replacing it, and the conflict
    /// then continues with the new file at this location.
    pub original: Option<Location>,
    /// Whose version is which. Unknown until the server has received the record.
    pub authors: ConflictAuthors,
}

/// Who had written each version when a conflict was recorded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConflictAuthors {
    /// The author of the version that has kept its name.
    pub file: Author,
    /// The author of the conflict copy.
    pub copy: Author,
}

impl From<Conflict> for SharedConflict {
    fn from(conflict: Conflict) -> Self {
        Self {
            conflict,
            original: None,
            authors: ConflictAuthors::default(),
        }
    }
}

impl SharedConflict {
    /// Decodes a record.
    ///
    /// # Errors
    /// `Corrupt` for an invalid record.
    pub fn decode(record: &[u8]) -> Result<Self> {
        let record: ConflictRecord = serde_json::from_slice(record)
            .map_err(|e| Error::corrupt("invalid conflict record").with_source(e))?;
        let kind = match (record.old, record.theirs) {
            (Some(old_path), _) => ConflictKind::Recovered { old_path },
            _ if record.deleted => ConflictKind::Deleted {
                project: record.project,
            },
            (None, Some(theirs)) => ConflictKind::BothKept { theirs },
            (None, None) => return Err(Error::corrupt("incomplete conflict record")),
        };
        Ok(Self {
            conflict: Conflict {
                ours: record.ours,
                kind,
                at: record.at,
            },
            original: record.original,
            authors: record.authors,
        })
    }

    /// Decodes the attribute [`CONFLICT_XATTR`] of `node`. Returns `None` if the conflict is
    /// resolved or invalid, or if `node` only has the attribute because it is a copy of another
    /// node.
    pub fn from_xattr(node: NodeId, value: &[u8]) -> Option<Self> {
        let shared = Self::decode(value).ok()?;
        let is_own_copy = shared.conflict.theirs() == Some(node);
        let is_valid =
            value.len() <= MAX_SHARED_BYTES && shared.conflict.ours == node && !is_own_copy;
        is_valid.then_some(shared)
    }

    /// Encodes the record.
    pub fn encode(&self) -> Vec<u8> {
        let conflict = &self.conflict;
        let (deleted, project) = match &conflict.kind {
            ConflictKind::Deleted { project } => (true, project.clone()),
            _ => (false, None),
        };
        let record = ConflictRecord {
            theirs: conflict.theirs(),
            ours: conflict.ours,
            at: conflict.at,
            old: conflict.old_path().map(str::to_owned),
            deleted,
            project,
            original: self.original.clone(),
            authors: self.authors.clone(),
        };
        serde_json::to_vec(&record).expect("plain values always serialize")
    }
}

/// Records a local node that could not be pushed as it was.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The local node.
    pub ours: NodeId,
    /// What happened to the local node.
    pub kind: ConflictKind,
    /// When the conflict was found.
    pub at: Timestamp,
}

/// What happened to the local node of a [`Conflict`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConflictKind {
    /// The node was kept next to the server's node.
    BothKept {
        /// The server's node.
        theirs: NodeId,
    },
    /// The node had no valid location on the server, and was moved, usually to the recovery folder.
    Recovered {
        /// The previous path of the node.
        old_path: String,
    },
    /// The node was kept although one side deleted it, because the other side changed or moved the
    /// node or something in it.
    Deleted {
        /// Where the node had gone, if it was moved to another project.
        project: Option<NewPlace>,
    },
}

/// The stored form of a [`SharedConflict`]. `old` is set only for a recovered node.
#[derive(Serialize, Deserialize)]
struct ConflictRecord {
    theirs: Option<NodeId>,
    ours: NodeId,
    at: Timestamp,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    old: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    deleted: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    project: Option<NewPlace>,
    original: Option<Location>,
    #[serde(default)]
    authors: ConflictAuthors,
}

impl Conflict {
    /// Returns the server's side of the conflict, if both sides were kept.
    pub fn theirs(&self) -> Option<NodeId> {
        match self.kind {
            ConflictKind::BothKept { theirs } => Some(theirs),
            ConflictKind::Recovered { .. } | ConflictKind::Deleted { .. } => None,
        }
    }

    /// Returns the previous path of a recovered node.
    pub fn old_path(&self) -> Option<&str> {
        match &self.kind {
            ConflictKind::BothKept { .. } | ConflictKind::Deleted { .. } => None,
            ConflictKind::Recovered { old_path } => Some(old_path),
        }
    }

    /// Decodes a record.
    ///
    /// # Errors
    /// `Corrupt` for an invalid record.
    pub fn decode(record: &[u8]) -> Result<Conflict> {
        Ok(SharedConflict::decode(record)?.conflict)
    }

    /// Returns the operation that records the conflict.
    pub fn record_op(&self) -> Op {
        Op::SetRecord {
            table: RawTable::Conflicts,
            key: self.ours.0.to_be_bytes().to_vec(),
            value: Some(SharedConflict::from(self.clone()).encode()),
        }
    }

    /// Returns true if `op` records a conflict.
    pub fn is_record_op(op: &Op) -> bool {
        matches!(
            op,
            Op::SetRecord {
                table: RawTable::Conflicts,
                value: Some(_),
                ..
            }
        )
    }

    /// Returns the operation that deletes the record.
    pub fn delete_op(&self) -> Op {
        Op::SetRecord {
            table: RawTable::Conflicts,
            key: self.ours.0.to_be_bytes().to_vec(),
            value: None,
        }
    }
}

/// Returns `name (label).ext` for the first conflict copy, and `name (label 2).ext` for the second.
///
/// # Errors
/// Errors from [`Name::with_label`].
pub fn copy_name(name: &Name, label: &str, number: u32) -> Result<Name> {
    match number {
        1 => name.with_label(label),
        _ => name.with_label(&format!("{label} {number}")),
    }
}
