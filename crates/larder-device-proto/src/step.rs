//! Steps of outbox entries in JSON. An older server refuses a step that it does not know.
//! `larder-store/src/catalog/entry_ops.rs` says what each one does there.

use crate::text::{base64_of, bytes_of, id_of, invalid_input, name_of, number, text_of};
use crate::{WireHead, WireNode};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use larder_core::{
    Attrs, Head, Location, NodeId, OutboxStep, Removal, Result, Timestamp, XATTR_MAX_BYTES,
    XATTR_NAME_MAX_BYTES,
};
use serde::{Deserialize, Serialize};

/// A name in a folder, and the node that it must lead to, if that matters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireLocation {
    /// The folder, decimal.
    pub parent: String,
    /// The name.
    pub name: String,
    /// The node, decimal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// The node that a rename is expected to replace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireOver {
    /// The node, decimal.
    pub node: String,
    /// The expected content, if it is a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub was: Option<WireHead>,
}

/// The JSON form of an [`OutboxStep`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the fields are those of Step")]
pub enum WireStep {
    Create {
        at: WireLocation,
        node: Box<WireNode>,
    },
    Content {
        node: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        was: Option<WireHead>,
        file: WireHead,
        mtime: String,
    },
    Attrs {
        node: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        mode: Option<u16>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        uid: Option<u32>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        gid: Option<u32>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        atime: Option<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        mtime: Option<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        btime: Option<String>,
    },
    Xattr {
        node: String,
        name: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        value: Option<String>,
    },
    Link {
        node: String,
        at: WireLocation,
    },
    Unlink {
        at: WireLocation,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        was: Option<WireHead>,
        what: WireRemoval,
    },
    Rename {
        from: WireLocation,
        to: WireLocation,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        over: Option<WireOver>,
    },
    Exchange {
        a: WireLocation,
        b: WireLocation,
    },
    Undelete {
        node: String,
        to: WireLocation,
    },
}

/// The JSON form of a [`Removal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the variants are those of Removal")]
pub enum WireRemoval {
    File,
    Folder,
    Tree,
}

impl WireLocation {
    fn new((parent, name): &Location, node: Option<NodeId>) -> Self {
        let node = node.map(|node| node.to_string());
        Self { parent: parent.to_string(), name: text_of(name.as_bytes()), node }
    }

    fn read(&self) -> Result<Location> {
        Ok((id_of(&self.parent)?, name_of(&self.name)?))
    }

    fn node(&self) -> Result<NodeId> {
        id_of(self.node.as_deref().ok_or_else(|| invalid_input("a name without a node id"))?)
    }
}

fn head(wire: &Option<WireHead>) -> Result<Option<Head>> {
    wire.as_ref().map(WireHead::read).transpose()
}

pub(super) fn time(text: &Option<String>) -> Result<Option<Timestamp>> {
    text.as_deref().map(|text| number(text).map(Timestamp)).transpose()
}

impl WireStep {
    /// Encodes `step`.
    pub fn new(step: &OutboxStep) -> Self {
        let was = |head: &Option<Head>| head.as_ref().map(WireHead::new);
        let nanos = |time: Option<Timestamp>| time.map(|time| time.0.to_string());
        match step {
            OutboxStep::Create { at, node } => WireStep::Create {
                at: WireLocation::new(at, None),
                node: Box::new(WireNode::new(&node.node, &node.xattrs)),
            },
            OutboxStep::Content { node, was: before, head, mtime } => WireStep::Content {
                node: node.to_string(),
                was: was(before),
                file: WireHead::new(head),
                mtime: mtime.0.to_string(),
            },
            OutboxStep::Attrs { node, attrs } => WireStep::Attrs {
                node: node.to_string(),
                mode: attrs.mode,
                uid: attrs.uid,
                gid: attrs.gid,
                atime: nanos(attrs.atime),
                mtime: nanos(attrs.mtime),
                btime: nanos(attrs.btime),
            },
            OutboxStep::Xattr { node, name, value } => WireStep::Xattr {
                node: node.to_string(),
                name: text_of(name),
                value: value.as_ref().map(|value| STANDARD.encode(value)),
            },
            OutboxStep::Link { node, at } => {
                WireStep::Link { node: node.to_string(), at: WireLocation::new(at, None) }
            }
            OutboxStep::Unlink { at, node, was: before, what } => WireStep::Unlink {
                at: WireLocation::new(at, Some(*node)),
                was: was(before),
                what: match what {
                    Removal::File => WireRemoval::File,
                    Removal::Folder => WireRemoval::Folder,
                    Removal::Tree => WireRemoval::Tree,
                },
            },
            OutboxStep::Rename { node, from, to, over } => WireStep::Rename {
                from: WireLocation::new(from, Some(*node)),
                to: WireLocation::new(to, None),
                over: over.as_ref().map(|(node, head)| WireOver { node: node.to_string(), was: was(head) }),
            },
            OutboxStep::Exchange { a, b } => WireStep::Exchange {
                a: WireLocation::new(&a.0, Some(a.1)),
                b: WireLocation::new(&b.0, Some(b.1)),
            },
            OutboxStep::Undelete { node, to } => {
                WireStep::Undelete { node: node.to_string(), to: WireLocation::new(to, None) }
            }
        }
    }

    /// Decodes and validates the step.
    ///
    /// # Errors
    /// `Corrupt` for anything that a Larder device would not send.
    pub fn read(&self) -> Result<OutboxStep> {
        Ok(match self {
            WireStep::Create { at, node } => {
                let node = node.read()?;
                if node.node.id == NodeId::ROOT {
                    return Err(invalid_input("a second root"));
                }
                OutboxStep::Create { at: at.read()?, node: Box::new(node) }
            }
            WireStep::Content { node, was, file, mtime } => OutboxStep::Content {
                node: id_of(node)?,
                was: head(was)?,
                head: file.read()?,
                mtime: Timestamp(number(mtime)?),
            },
            WireStep::Attrs { node, mode, uid, gid, atime, mtime, btime } => {
                let uid = *uid;
                let gid = *gid;
                let mode = mode.map(|mode| mode & 0o7777);
                let atime = time(atime)?;
                let mtime = time(mtime)?;
                let btime = time(btime)?;
                OutboxStep::Attrs { node: id_of(node)?, attrs: Attrs { mode, uid, gid, atime, mtime, btime } }
            }
            WireStep::Xattr { node, name, value } => {
                let name = bytes_of(name)?;
                let value = value.as_deref().map(base64_of).transpose()?;
                let is_one = (1..=XATTR_NAME_MAX_BYTES).contains(&name.len())
                    && value.as_ref().is_none_or(|value| value.len() <= XATTR_MAX_BYTES);
                if !is_one {
                    return Err(invalid_input("an invalid attribute"));
                }
                OutboxStep::Xattr { node: id_of(node)?, name, value }
            }
            WireStep::Link { node, at } => OutboxStep::Link { node: id_of(node)?, at: at.read()? },
            WireStep::Unlink { at, was, what } => OutboxStep::Unlink {
                at: at.read()?,
                node: at.node()?,
                was: head(was)?,
                what: match what {
                    WireRemoval::File => Removal::File,
                    WireRemoval::Folder => Removal::Folder,
                    WireRemoval::Tree => Removal::Tree,
                },
            },
            WireStep::Rename { from, to, over } => OutboxStep::Rename {
                node: from.node()?,
                from: from.read()?,
                to: to.read()?,
                over: over.as_ref().map(|over| Ok((id_of(&over.node)?, head(&over.was)?))).transpose()?,
            },
            WireStep::Exchange { a, b } => {
                OutboxStep::Exchange { a: (a.read()?, a.node()?), b: (b.read()?, b.node()?) }
            }
            WireStep::Undelete { node, to } => OutboxStep::Undelete { node: id_of(node)?, to: to.read()? },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::WireOutboxEntry;
    use larder_core::{
        Name, Node, NodeContent, NodeKind, NodeTimes, NodeWithXattrs, OpId, OutboxEntry, STEPS_MAX,
    };
    use larder_testkit::fuzz;

    fn spot(name: &str) -> Location {
        (NodeId(7), Name::new(name).expect("the name is valid"))
    }

    fn file() -> Box<NodeWithXattrs> {
        let node = Node {
            id: NodeId(1 << 40),
            kind: NodeKind::File,
            mode: 0o640,
            uid: 1000,
            gid: 100,
            nlink: 1,
            version: 1,
            atime: Timestamp(1),
            mtime: Timestamp(-2),
            ctime: Timestamp(3),
            btime: Timestamp(4),
            parent: NodeId(7),
            name: Some(spot("a%").1),
            draft: false,
            content: NodeContent::File(Head::default()),
        };
        Box::new(NodeWithXattrs::new(node, vec![(b"user.a".to_vec(), vec![255])]))
    }

    fn entry() -> OutboxEntry {
        let node = NodeId(9);
        let head = Head::default();
        let was = Some(Head::default());
        let attrs = Attrs { mode: Some(0o600), mtime: Some(Timestamp(5)), ..Attrs::default() };
        let steps = vec![
            OutboxStep::Create { at: spot("a%"), node: file() },
            OutboxStep::Content { node, was: was.clone(), head, mtime: Timestamp(6) },
            OutboxStep::Attrs { node, attrs },
            OutboxStep::Xattr { node, name: b"user.b".to_vec(), value: None },
            OutboxStep::Link { node, at: spot("b") },
            OutboxStep::Unlink { at: spot("b"), node, was: was.clone(), what: Removal::Tree },
            OutboxStep::Rename { node, from: spot("a"), to: spot("c"), over: Some((NodeId(8), was)) },
            OutboxStep::Exchange { a: (spot("c"), node), b: (spot("d"), NodeId(8)) },
            OutboxStep::Undelete { node, to: spot("e") },
        ];
        let seen = Some(Timestamp(7));
        let times = vec![
            NodeTimes { node, seen, mtime: Some(Timestamp(-8)), ctime: Timestamp(9) },
            NodeTimes { node: NodeId(8), seen: None, mtime: None, ctime: Timestamp(9) },
        ];
        OutboxEntry { op_id: OpId(0xab), steps, times }
    }

    #[test]
    fn an_entry_comes_back() {
        let json = serde_json::to_string(&WireOutboxEntry::new(&entry())).expect("plain values become JSON");
        let back: WireOutboxEntry = serde_json::from_str(&json).expect("what was written");
        assert_eq!(back.read().expect("the entry is valid"), entry());
    }

    #[test]
    fn steps_are_golden() {
        let steps = WireOutboxEntry::new(&entry()).steps;
        let json = |at: usize| serde_json::to_string(&steps[at]).expect("plain values become JSON");
        let head = r#"{"size":"0","allocated":"0","depth":0,"extents":""}"#;
        assert_eq!(
            json(1),
            format!(r#"{{"content":{{"node":"9","was":{head},"file":{head},"mtime":"6"}}}}"#)
        );
        assert_eq!(json(2), r#"{"attrs":{"node":"9","mode":384,"mtime":"5"}}"#);
        assert_eq!(
            json(6),
            [
                r#"{"rename":{"from":{"parent":"7","name":"a","node":"9"},"to":{"parent":"7","name":"c"},"#,
                &format!(r#""over":{{"node":"8","was":{head}}}}}}}"#),
            ]
            .concat()
        );
        assert_eq!(
            json(5),
            format!(
                r#"{{"unlink":{{"at":{{"parent":"7","name":"b","node":"9"}},"was":{head},"what":"tree"}}}}"#
            )
        );
    }

    #[test]
    fn invalid_entries_are_corrupt() {
        let good = WireOutboxEntry::new(&entry());
        let bad: [fn(&mut WireOutboxEntry); 8] = [
            |e| e.times[0].ctime = "soon".into(),
            |e| e.times = vec![e.times[0].clone(); 4 * STEPS_MAX + 1],
            |e| e.op = "x".repeat(32),
            |e| e.op.truncate(31),
            |e| e.steps.clear(),
            |e| e.steps = vec![e.steps[2].clone(); STEPS_MAX + 1],
            |e| match &mut e.steps[4] {
                WireStep::Link { at, .. } => at.name = "..".into(),
                _ => unreachable!("the fifth step links"),
            },
            |e| match &mut e.steps[5] {
                WireStep::Unlink { at, .. } => at.node = None,
                _ => unreachable!("the sixth step unlinks"),
            },
        ];
        for spoil in bad {
            let mut entry = good.clone();
            spoil(&mut entry);
            assert_eq!(
                entry.read().expect_err("the entry is spoiled").kind(),
                larder_core::ErrorKind::Corrupt,
                "{entry:?}"
            );
        }
    }

    #[test]
    fn no_entry_of_a_device_panics_and_valid_ones_stay_valid() {
        let json = serde_json::to_string(&WireOutboxEntry::new(&entry())).expect("plain values become JSON");
        fuzz(&[json], |json| {
            let Ok(wire) = serde_json::from_slice::<WireOutboxEntry>(json) else { return };
            let Ok(entry) = wire.read() else { return };
            assert!(WireOutboxEntry::new(&entry).read().is_ok());
        });
    }
}
