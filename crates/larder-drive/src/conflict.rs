//! Conflict records, which tell the user that a local change conflicted with another device's
//! change, and that both results were kept.

use larder_core::{Error, NodeId, Result, Timestamp};
use larder_store::Op;
use larder_store::catalog::RawTable;
use serde::{Deserialize, Serialize};

/// What the two sides disagreed about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConflictSubject {
    /// Both sides changed the content of one file.
    Content,
    /// Both sides used the same name.
    Name,
}

/// Records a conflict in which both sides were kept, or a node that was moved to the recovery
/// folder because it had no valid location on the server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conflict {
    /// The server's node.
    pub theirs: NodeId,
    /// The local node that was created next to the server's node.
    pub ours: NodeId,
    /// The subject of the conflict.
    #[serde(rename = "over")]
    pub subject: ConflictSubject,
    /// When the conflict was found.
    pub at: Timestamp,
    /// The previous path of `ours` if it was moved to the recovery folder. In that case `theirs` is
    /// the top-level folder, and `subject` is meaningless.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old: Option<String>,
}

impl Conflict {
    /// Decodes a record.
    ///
    /// # Errors
    /// `Corrupt` for an invalid record.
    pub fn decode(record: &[u8]) -> Result<Conflict> {
        serde_json::from_slice(record)
            .map_err(|e| Error::corrupt("invalid conflict record").with_source(e))
    }

    /// Returns the operation that records the conflict.
    pub fn record_op(&self) -> Op {
        let value = Some(serde_json::to_vec(self).expect("plain values always serialize"));
        Op::SetRecord {
            table: RawTable::Conflicts,
            key: self.ours.0.to_be_bytes().to_vec(),
            value,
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
