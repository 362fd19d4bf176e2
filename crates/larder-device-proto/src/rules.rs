//! A device's selective sync rules, as the server stores and sends them. This crate treats the
//! rules as opaque text.

use larder_core::{Error, NodeId, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A device's selective sync rules. The catalog and the protocol use the same JSON encoding.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RulesRecord {
    /// Increases with every change. 0 if rules have never been set.
    pub version: u64,
    /// One rule per line.
    pub text: String,
    /// The user who wrote the rules. Empty if rules have never been set.
    pub by: String,
    /// The device on which the rules were written. Empty if they were written on the server.
    pub on: String,
    /// The time of the last edit in Unix nanoseconds, as a decimal string.
    pub changed: String,
    /// The anchors of the rules with plain paths, by the zero-based index of their line in `text`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub anchors: BTreeMap<usize, Anchor>,
}

/// Ties a rule to the item at its path, so that the rule can follow the item.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Anchor {
    /// The node that last had each name of the path, from the top down, as far as there was one.
    pub nodes: Vec<NodeId>,
    /// The rule as the user wrote it, if its path is different now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub original: Option<String>,
    /// The most recent change of the path.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_move: Option<RuleMove>,
    /// True if a move has put the rule after an exclusion that the user wrote later.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_passed_exclusion: bool,
    /// True if the rule came with its item from another project, and will leave with it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_followed_move: bool,
}

/// A change of a rule's path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleMove {
    /// The rule before the move.
    pub from: String,
    /// The time of the move in Unix seconds.
    pub at_s: i64,
}

impl Anchor {
    /// Returns true if the anchor records nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl RulesRecord {
    /// Identifies these rules. The version alone does not, because a server that was restored from
    /// a backup uses version numbers again.
    pub fn tag(&self) -> String {
        format!("{}@{}", self.version, self.changed)
    }

    /// Encodes the rules as a record.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain values always serialize")
    }

    /// Drops the nodes of the last anchors until the encoded rules fit into `max_bytes`, so that
    /// their rules no longer move. Returns false if that is not enough.
    pub fn shrink_to(&mut self, max_bytes: usize) -> bool {
        /// The number of anchors to drop before the size is measured again.
        const BATCH_SIZE: usize = 32;

        while self.encode().len() > max_bytes {
            if self.anchors.values().all(|anchor| anchor.nodes.is_empty()) {
                return false;
            }
            let anchors = self.anchors.values_mut().rev();
            let with_nodes = anchors.filter(|anchor| !anchor.nodes.is_empty());
            for anchor in with_nodes.take(BATCH_SIZE) {
                anchor.nodes.clear();
                anchor.last_move = None;
            }
            self.anchors.retain(|_, anchor| !anchor.is_empty());
        }
        true
    }

    /// Decodes a record. A missing record yields empty rules.
    ///
    /// # Errors
    /// `Corrupt` if the record is invalid.
    pub fn decode(record: Option<&[u8]>) -> Result<Self> {
        let Some(record) = record else {
            return Ok(Self::default());
        };
        serde_json::from_slice(record)
            .map_err(|e| Error::corrupt("invalid rules record").with_source(e))
    }
}
