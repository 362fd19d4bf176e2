//! Conflict records, which tell the user that a local change conflicted with another device's
//! change, and that both results were kept.

use larder_core::{Error, Location, NodeId, Result, Timestamp};
use larder_device_proto::SplitProject;
use larder_store::Op;
use larder_store::catalog::RawTable;
use serde::{Deserialize, Serialize};

/// The extended attribute in which a node carries its [`SharedConflict`] to other devices. Mounts
/// do not show it. Resolving the conflict empties the value, which, unlike a removal, also succeeds
/// if another device has done the same.
pub const CONFLICT_XATTR: &[u8] = b"larder.conflict";
/// Maximum number of conflicts that a device lists. Further conflicts are visible only through the
/// names of their conflict copies.
pub const MAX_CONFLICTS: usize = 10_000;
/// Maximum size of a record from another device, in bytes.
const MAX_SHARED_BYTES: usize = 16 << 10;

/// A conflict of any kind, as it is stored and sent to other devices.
#[derive(Clone, Debug)]
pub struct SharedConflict {
    /// The conflict.
    pub conflict: Conflict,
    /// Where the server's node was. Many programs save a file by replacing it, and the conflict
    /// then continues with the new file at this location.
    pub original: Option<Location>,
}

/// The stored form of a [`SharedConflict`]: the record of its conflict with one more field.
#[derive(Serialize, Deserialize)]
struct SharedRecord {
    #[serde(flatten)]
    conflict: serde_json::Value,
    original: Option<Location>,
}

impl SharedConflict {
    /// Decodes a record.
    ///
    /// # Errors
    /// `Corrupt` for an invalid record.
    pub fn decode(record: &[u8]) -> Result<Self> {
        let shared = serde_json::from_slice::<SharedRecord>(record).ok();
        Ok(Self {
            conflict: Conflict::decode(record)?,
            original: shared.and_then(|shared| shared.original),
        })
    }

    /// Decodes the attribute [`CONFLICT_XATTR`] of `node`. Returns `None` if the conflict is
    /// resolved or invalid, or if `node` only has the attribute because it is a copy of another
    /// node.
    pub fn from_xattr(node: NodeId, value: &[u8]) -> Option<Self> {
        let shared = Self::decode(value).ok()?;
        let is_own_copy =
            matches!(shared.conflict.kind, ConflictKind::BothKept { theirs, .. } if theirs == node);
        let is_valid =
            value.len() <= MAX_SHARED_BYTES && shared.conflict.ours == node && !is_own_copy;
        is_valid.then_some(shared)
    }

    /// Encodes the record.
    pub fn encode(&self) -> Vec<u8> {
        let record = SharedRecord {
            conflict: serde_json::from_slice(&self.conflict.encode()).expect("a record is JSON"),
            original: self.original.clone(),
        };
        serde_json::to_vec(&record).expect("plain values always serialize")
    }
}

/// What the two sides disagreed about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConflictSubject {
    /// Both sides changed the content of one file.
    Content,
    /// Both sides used the same name.
    Name,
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
        /// What the two sides disagreed about.
        subject: ConflictSubject,
    },
    /// The node was moved to the recovery folder, because it had no valid location on the server.
    Recovered {
        /// The previous path of the node.
        old_path: String,
    },
    /// The node was kept although one side deleted it, because the other side changed or moved the
    /// node or something in it.
    Deleted {
        /// The project that the node had moved to, if a split deleted it.
        project: Option<SplitProject>,
    },
}

/// The stored form of a [`Conflict`]. `old` is set only for a recovered node.
#[derive(Serialize, Deserialize)]
struct ConflictRecord {
    theirs: NodeId,
    ours: NodeId,
    over: ConflictSubject,
    at: Timestamp,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    old: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    deleted: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    project: Option<SplitProject>,
}

impl Conflict {
    /// Returns the server's side of the conflict, or the root folder if there is no such node.
    pub fn theirs(&self) -> NodeId {
        match self.kind {
            ConflictKind::BothKept { theirs, .. } => theirs,
            ConflictKind::Recovered { .. } | ConflictKind::Deleted { .. } => NodeId::ROOT,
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
        let record: ConflictRecord = serde_json::from_slice(record)
            .map_err(|e| Error::corrupt("invalid conflict record").with_source(e))?;
        let kind = match record.old {
            Some(old_path) => ConflictKind::Recovered { old_path },
            None if record.deleted => ConflictKind::Deleted {
                project: record.project,
            },
            None => ConflictKind::BothKept {
                theirs: record.theirs,
                subject: record.over,
            },
        };
        Ok(Conflict {
            ours: record.ours,
            kind,
            at: record.at,
        })
    }

    fn encode(&self) -> Vec<u8> {
        let (over, old) = match &self.kind {
            ConflictKind::BothKept { subject, .. } => (*subject, None),
            ConflictKind::Recovered { old_path } => (ConflictSubject::Name, Some(old_path.clone())),
            ConflictKind::Deleted { .. } => (ConflictSubject::Name, None),
        };
        let (deleted, project) = match &self.kind {
            ConflictKind::Deleted { project } => (true, project.clone()),
            _ => (false, None),
        };
        let record = ConflictRecord {
            theirs: self.theirs(),
            ours: self.ours,
            over,
            at: self.at,
            old,
            deleted,
            project,
        };
        serde_json::to_vec(&record).expect("plain values always serialize")
    }

    /// Returns the operation that records the conflict.
    pub fn record_op(&self) -> Op {
        Op::SetRecord {
            table: RawTable::Conflicts,
            key: self.ours.0.to_be_bytes().to_vec(),
            value: Some(self.encode()),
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
