//! The JSON encoding of the outbox entries that a device pushes. New fields must be optional, to
//! stay compatible with other releases. The steps of an entry are encoded in `step`.

use crate::WireStep;
use crate::step::parse_time;
use crate::text::{invalid_input, parse_node_id, parse_number};
use larder_core::{
    MAX_STEPS, NameChange, NameTiming, NodeTimes, OpId, OutboxEntry, Result, Timestamp,
};
use serde::{Deserialize, Serialize};

/// Maximum number of nodes with timestamps in one entry. A step touches at most four nodes: two
/// folders, and one node in each.
const MAX_NODE_TIMES: usize = 4 * MAX_STEPS;

/// The JSON form of an [`OutboxEntry`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireOutboxEntry {
    /// [`OutboxEntry::op_id`], as 32 hex digits.
    pub op: String,
    /// The steps of the entry.
    pub steps: Vec<WireStep>,
    /// [`OutboxEntry::times`]. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub times: Vec<WireTimes>,
    /// [`OutboxEntry::name_changes`]. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<WireNameChange>,
}

/// The JSON form of a [`NameChange`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "the variants mirror NameTiming")]
pub enum WireNameChange {
    Changed { node: String, at: String },
    NotASave { node: String },
}

/// The JSON form of [`NodeTimes`]. The node id and the times (in nanoseconds) are decimal strings.
/// `seen` is the `base_ctime` field of that type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields mirror NodeTimes")]
pub struct WireTimes {
    pub node: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtime: Option<String>,
    pub ctime: String,
}

impl WireOutboxEntry {
    /// Encodes `entry`.
    pub fn new(entry: &OutboxEntry) -> Self {
        let steps = entry.steps.iter().map(WireStep::new).collect();
        let times = entry.times.iter().map(WireTimes::new).collect();
        Self {
            op: format!("{:032x}", entry.op_id.0),
            steps,
            times,
            names: entry.name_changes.iter().map(WireNameChange::new).collect(),
        }
    }

    /// Decodes and validates the entry.
    ///
    /// # Errors
    /// `Corrupt` for anything that a Larder device would not send.
    pub fn decode(&self) -> Result<OutboxEntry> {
        // `from_str_radix` alone would also accept fewer digits, or a leading `+`.
        let is_well_formed =
            self.op.len() == 32 && self.op.bytes().all(|digit| digit.is_ascii_hexdigit());
        let op_id = match u128::from_str_radix(&self.op, 16) {
            Ok(id) if is_well_formed => OpId(id),
            _ => return Err(invalid_input("an invalid operation id")),
        };
        if self.steps.is_empty() || self.steps.len() > MAX_STEPS {
            return Err(invalid_input("an entry without steps, or with too many"));
        }
        if self.times.len().max(self.names.len()) > MAX_NODE_TIMES {
            return Err(invalid_input("timestamps for too many nodes"));
        }

        let steps = self
            .steps
            .iter()
            .map(WireStep::decode)
            .collect::<Result<_>>()?;
        let times = self
            .times
            .iter()
            .map(WireTimes::decode)
            .collect::<Result<_>>()?;
        let name_changes = self
            .names
            .iter()
            .map(WireNameChange::decode)
            .collect::<Result<_>>()?;
        Ok(OutboxEntry {
            op_id,
            steps,
            times,
            name_changes,
        })
    }
}

impl WireNameChange {
    fn new(change: &NameChange) -> Self {
        let node = change.node.to_string();
        match change.timing {
            NameTiming::At(at) => Self::Changed {
                node,
                at: at.0.to_string(),
            },
            NameTiming::NotASave => Self::NotASave { node },
        }
    }

    fn decode(&self) -> Result<NameChange> {
        let (node, timing) = match self {
            Self::Changed { node, at } => (node, NameTiming::At(Timestamp(parse_number(at)?))),
            Self::NotASave { node } => (node, NameTiming::NotASave),
        };
        let node = parse_node_id(node)?;
        Ok(NameChange { node, timing })
    }
}

impl WireTimes {
    fn new(times: &NodeTimes) -> Self {
        let to_text = |time: Timestamp| time.0.to_string();
        let seen = times.base_ctime.map(to_text);
        let mtime = times.mtime.map(to_text);
        Self {
            node: times.node.to_string(),
            seen,
            mtime,
            ctime: to_text(times.ctime),
        }
    }

    fn decode(&self) -> Result<NodeTimes> {
        let ctime = Timestamp(parse_number(&self.ctime)?);
        Ok(NodeTimes {
            node: parse_node_id(&self.node)?,
            base_ctime: parse_time(&self.seen)?,
            mtime: parse_time(&self.mtime)?,
            ctime,
        })
    }
}

/// Checks that an accepted entry round-trips.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(json: &[u8]) {
    let Ok(wire) = serde_json::from_slice::<WireOutboxEntry>(json) else {
        return;
    };
    let Ok(mut entry) = wire.decode() else { return };
    for step in &mut entry.steps {
        if let larder_core::OutboxStep::Create { node, .. } = step {
            // Only the server sets these fields.
            node.damaged.clear();
            node.is_hosted = false;
        }
    }

    let again = WireOutboxEntry::new(&entry).decode();
    assert_eq!(again.expect("its own output is valid"), entry);
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{Attrs, NodeId, OutboxStep};

    #[test]
    fn the_times_of_an_entry_are_optional() {
        let node = NodeId(9);
        let ctime = Timestamp(9);
        let steps = vec![OutboxStep::Attrs {
            node,
            attrs: Attrs {
                mode: Some(0o600),
                ..Attrs::default()
            },
        }];
        let times = vec![
            NodeTimes {
                node,
                base_ctime: Some(Timestamp(7)),
                mtime: Some(Timestamp(-8)),
                ctime,
            },
            NodeTimes {
                node: NodeId(8),
                base_ctime: None,
                mtime: None,
                ctime,
            },
        ];
        let mut entry = OutboxEntry {
            op_id: OpId(0xab),
            steps,
            times,
            name_changes: Vec::new(),
        };
        let json = serde_json::to_string(&WireOutboxEntry::new(&entry))
            .expect("plain values serialize to JSON");
        let prefix = r#"{"op":"000000000000000000000000000000ab","steps":[{"attrs":{"node":"9","mode":384}}]"#;
        let times_json = r#""times":[{"node":"9","seen":"7","mtime":"-8","ctime":"9"},{"node":"8","ctime":"9"}]"#;
        assert_eq!(json, format!("{prefix},{times_json}}}"));
        let parsed: WireOutboxEntry =
            serde_json::from_str(&format!("{prefix}}}")).expect("times are optional");
        entry.times.clear();
        assert_eq!(parsed.decode().expect("the entry is valid"), entry);
    }
}
