//! Outbox entries in JSON, as a device sends them. Other releases send and read them, so a new field must be
//! optional. `step` has their steps.

use crate::WireStep;
use crate::step::time;
use crate::text::{id_of, invalid_input, number};
use larder_core::{NodeTimes, OpId, OutboxEntry, Result, STEPS_MAX, Timestamp};
use serde::{Deserialize, Serialize};

/// The most nodes with times in one entry: a step touches at most four, two folders and a node in each.
const TIMES_MAX: usize = 4 * STEPS_MAX;

/// The JSON form of an [`OutboxEntry`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireOutboxEntry {
    /// [`OutboxEntry::op_id`], 32 hexadecimal digits.
    pub op: String,
    /// Its steps.
    pub steps: Vec<WireStep>,
    /// [`OutboxEntry::times`]. Older devices send none, and older servers ignore them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub times: Vec<WireTimes>,
}

/// The JSON form of [`NodeTimes`]: the node, and times in nanoseconds, all decimal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields are those of NodeTimes")]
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
        Self { op: format!("{:032x}", entry.op_id.0), steps, times }
    }

    /// Decodes and validates the entry.
    ///
    /// # Errors
    /// `Corrupt` for anything that a Larder device would not send.
    pub fn read(&self) -> Result<OutboxEntry> {
        let is_id = self.op.len() == 32 && self.op.bytes().all(|digit| digit.is_ascii_hexdigit());
        let id = u128::from_str_radix(&self.op, 16).ok().filter(|_| is_id);
        let op_id = OpId(id.ok_or_else(|| invalid_input("an invalid operation id"))?);
        if self.steps.is_empty() || self.steps.len() > STEPS_MAX {
            return Err(invalid_input("an entry without steps, or with too many"));
        }
        if self.times.len() > TIMES_MAX {
            return Err(invalid_input("times of too many nodes"));
        }
        let steps = self.steps.iter().map(WireStep::read).collect::<Result<_>>()?;
        let times = self.times.iter().map(WireTimes::read).collect::<Result<_>>()?;
        Ok(OutboxEntry { op_id, steps, times })
    }
}

impl WireTimes {
    fn new(times: &NodeTimes) -> Self {
        let text = |time: Timestamp| time.0.to_string();
        let seen = times.seen.map(text);
        let mtime = times.mtime.map(text);
        Self { node: times.node.to_string(), seen, mtime, ctime: text(times.ctime) }
    }

    fn read(&self) -> Result<NodeTimes> {
        let ctime = Timestamp(number(&self.ctime)?);
        Ok(NodeTimes { node: id_of(&self.node)?, seen: time(&self.seen)?, mtime: time(&self.mtime)?, ctime })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{Attrs, NodeId, OutboxStep};

    #[test]
    fn an_entry_of_an_older_device_has_no_times() {
        let node = NodeId(9);
        let ctime = Timestamp(9);
        let steps = vec![OutboxStep::Attrs { node, attrs: Attrs { mode: Some(0o600), ..Attrs::default() } }];
        let times = vec![
            NodeTimes { node, seen: Some(Timestamp(7)), mtime: Some(Timestamp(-8)), ctime },
            NodeTimes { node: NodeId(8), seen: None, mtime: None, ctime },
        ];
        let mut entry = OutboxEntry { op_id: OpId(0xab), steps, times };
        let json = serde_json::to_string(&WireOutboxEntry::new(&entry)).expect("plain values become JSON");
        let head = r#"{"op":"000000000000000000000000000000ab","steps":[{"attrs":{"node":"9","mode":384}}]"#;
        let times_json =
            r#""times":[{"node":"9","seen":"7","mtime":"-8","ctime":"9"},{"node":"8","ctime":"9"}]"#;
        assert_eq!(json, format!("{head},{times_json}}}"));
        let back: WireOutboxEntry =
            serde_json::from_str(&format!("{head}}}")).expect("what an older device sends");
        entry.times.clear();
        assert_eq!(back.read().expect("the entry is valid"), entry);
    }
}
