//! The JSON encoding of the steps in an outbox entry. The server rejects unknown steps. See
//! `larder-store/src/catalog/entry_ops.rs` for how the server applies each step.

use crate::text::{
    decode_base64, escape_bytes, invalid_input, parse_name, parse_node_id, parse_number,
    unescape_bytes,
};
use crate::{WireManifestRoot, WireNode};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use larder_core::{
    Attrs, Location, MAX_XATTR_BYTES, MAX_XATTR_NAME_BYTES, ManifestRoot, NodeId, OutboxStep,
    Removal, Result, Timestamp,
};
use serde::{Deserialize, Serialize};

/// A name in a folder and, where it matters, the node that the name is expected to refer to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireLocation {
    /// The folder id, as a decimal string.
    pub parent: String,
    /// The name.
    pub name: String,
    /// The expected node id, as a decimal string.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// The node that a rename is expected to replace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireReplacedNode {
    /// The node id, as a decimal string.
    pub node: String,
    /// The expected content, if the node is a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub was: Option<WireManifestRoot>,
}

/// The JSON form of an [`OutboxStep`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the fields mirror OutboxStep")]
pub enum WireStep {
    Create {
        at: WireLocation,
        node: Box<WireNode>,
    },
    Content {
        node: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        was: Option<WireManifestRoot>,
        file: WireManifestRoot,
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
        was: Option<WireManifestRoot>,
        what: WireRemoval,
    },
    Rename {
        from: WireLocation,
        to: WireLocation,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        over: Option<WireReplacedNode>,
    },
    Exchange {
        a: WireLocation,
        b: WireLocation,
    },
    Undelete {
        node: String,
        to: WireLocation,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        empty: bool,
    },
    Expect {
        at: WireLocation,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        was: Option<WireManifestRoot>,
    },
}

/// The JSON form of a [`Removal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the variants mirror Removal")]
pub enum WireRemoval {
    File,
    Folder,
    Tree,
}

impl WireLocation {
    /// Encodes a location.
    pub fn new((parent, name): &Location) -> Self {
        Self {
            parent: parent.to_string(),
            name: escape_bytes(name.as_bytes()),
            node: None,
        }
    }

    /// Encodes a location with the node that it is expected to have.
    pub fn with_node(location: &Location, node: NodeId) -> Self {
        Self {
            node: Some(node.to_string()),
            ..Self::new(location)
        }
    }

    /// Parses the location.
    ///
    /// # Errors
    /// `Corrupt` for an invalid id or name.
    pub fn decode(&self) -> Result<Location> {
        Ok((parse_node_id(&self.parent)?, parse_name(&self.name)?))
    }

    /// Parses the expected node.
    ///
    /// # Errors
    /// `Corrupt` if it is missing or invalid.
    pub fn node(&self) -> Result<NodeId> {
        parse_node_id(
            self.node
                .as_deref()
                .ok_or_else(|| invalid_input("a name without a node id"))?,
        )
    }
}

fn decode_root(wire: &Option<WireManifestRoot>) -> Result<Option<ManifestRoot>> {
    wire.as_ref().map(WireManifestRoot::decode).transpose()
}

pub(super) fn parse_time(text: &Option<String>) -> Result<Option<Timestamp>> {
    text.as_deref()
        .map(|text| parse_number(text).map(Timestamp))
        .transpose()
}

impl WireStep {
    /// Encodes `step`.
    pub fn new(step: &OutboxStep) -> Self {
        let encode_root = |root: &Option<ManifestRoot>| root.as_ref().map(WireManifestRoot::new);
        let nanos =
            |timestamp: Option<Timestamp>| timestamp.map(|timestamp| timestamp.0.to_string());

        match step {
            OutboxStep::Create { at, node } => WireStep::Create {
                at: WireLocation::new(at),
                node: Box::new(WireNode::new(&node.node, &node.xattrs)),
            },
            OutboxStep::Content {
                node,
                was,
                head: root,
                mtime,
            } => WireStep::Content {
                node: node.to_string(),
                was: encode_root(was),
                file: WireManifestRoot::new(root),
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
                name: escape_bytes(name),
                value: value.as_ref().map(|value| STANDARD.encode(value)),
            },
            OutboxStep::Link { node, at } => WireStep::Link {
                node: node.to_string(),
                at: WireLocation::new(at),
            },
            OutboxStep::Unlink {
                at,
                node,
                was,
                what,
            } => WireStep::Unlink {
                at: WireLocation::with_node(at, *node),
                was: encode_root(was),
                what: match what {
                    Removal::File => WireRemoval::File,
                    Removal::Folder => WireRemoval::Folder,
                    Removal::Tree => WireRemoval::Tree,
                },
            },
            OutboxStep::Rename {
                node,
                from,
                to,
                over,
            } => WireStep::Rename {
                from: WireLocation::with_node(from, *node),
                to: WireLocation::new(to),
                over: over.as_ref().map(|(node, root)| WireReplacedNode {
                    node: node.to_string(),
                    was: encode_root(root),
                }),
            },
            OutboxStep::Exchange {
                a: (at_a, node_a),
                b: (at_b, node_b),
            } => WireStep::Exchange {
                a: WireLocation::with_node(at_a, *node_a),
                b: WireLocation::with_node(at_b, *node_b),
            },
            OutboxStep::Expect { at, file } => match file {
                Some((node, was)) => WireStep::Expect {
                    at: WireLocation::with_node(at, *node),
                    was: encode_root(was),
                },
                None => WireStep::Expect {
                    at: WireLocation::new(at),
                    was: None,
                },
            },
            OutboxStep::Undelete { node, to } | OutboxStep::UndeleteEmpty { node, to } => {
                WireStep::Undelete {
                    node: node.to_string(),
                    to: WireLocation::new(to),
                    empty: matches!(step, OutboxStep::UndeleteEmpty { .. }),
                }
            }
        }
    }

    /// Decodes and validates the step.
    ///
    /// # Errors
    /// `Corrupt` for anything that a Larder device would not send.
    pub fn decode(&self) -> Result<OutboxStep> {
        Ok(match self {
            WireStep::Create { at, node } => {
                let node = node.decode()?;
                if node.node.id == NodeId::ROOT {
                    return Err(invalid_input("a second root"));
                }
                OutboxStep::Create {
                    at: at.decode()?,
                    node: Box::new(node),
                }
            }
            WireStep::Content {
                node,
                was,
                file,
                mtime,
            } => OutboxStep::Content {
                node: parse_node_id(node)?,
                was: decode_root(was)?,
                head: file.decode()?,
                mtime: Timestamp(parse_number(mtime)?),
            },
            WireStep::Attrs {
                node,
                mode,
                uid,
                gid,
                atime,
                mtime,
                btime,
            } => {
                let attrs = Attrs {
                    mode: mode.map(|mode| mode & 0o7777),
                    uid: *uid,
                    gid: *gid,
                    atime: parse_time(atime)?,
                    mtime: parse_time(mtime)?,
                    btime: parse_time(btime)?,
                };
                OutboxStep::Attrs {
                    node: parse_node_id(node)?,
                    attrs,
                }
            }
            WireStep::Xattr { node, name, value } => {
                let name = unescape_bytes(name)?;
                let value = value.as_deref().map(decode_base64).transpose()?;
                let is_valid = (1..=MAX_XATTR_NAME_BYTES).contains(&name.len())
                    && value
                        .as_ref()
                        .is_none_or(|value| value.len() <= MAX_XATTR_BYTES);
                if !is_valid {
                    return Err(invalid_input("an invalid attribute"));
                }
                OutboxStep::Xattr {
                    node: parse_node_id(node)?,
                    name,
                    value,
                }
            }
            WireStep::Link { node, at } => OutboxStep::Link {
                node: parse_node_id(node)?,
                at: at.decode()?,
            },
            WireStep::Unlink { at, was, what } => OutboxStep::Unlink {
                at: at.decode()?,
                node: at.node()?,
                was: decode_root(was)?,
                what: match what {
                    WireRemoval::File => Removal::File,
                    WireRemoval::Folder => Removal::Folder,
                    WireRemoval::Tree => Removal::Tree,
                },
            },
            WireStep::Rename { from, to, over } => OutboxStep::Rename {
                node: from.node()?,
                from: from.decode()?,
                to: to.decode()?,
                over: match over {
                    Some(over) => Some((parse_node_id(&over.node)?, decode_root(&over.was)?)),
                    None => None,
                },
            },
            WireStep::Exchange { a, b } => OutboxStep::Exchange {
                a: (a.decode()?, a.node()?),
                b: (b.decode()?, b.node()?),
            },
            WireStep::Expect { at, was } => OutboxStep::Expect {
                at: at.decode()?,
                file: match at.node {
                    Some(_) => Some((at.node()?, decode_root(was)?)),
                    None => None,
                },
            },
            WireStep::Undelete { node, to, empty } => {
                let node = parse_node_id(node)?;
                let to = to.decode()?;
                if *empty {
                    OutboxStep::UndeleteEmpty { node, to }
                } else {
                    OutboxStep::Undelete { node, to }
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::WireOutboxEntry;
    use larder_core::{
        MAX_STEPS, Name, NameChange, NameTiming, Node, NodeContent, NodeKind, NodeTimes,
        NodeWithXattrs, OpId, OutboxEntry,
    };
    use larder_testkit::{fuzz, seeds};

    fn location(name: &str) -> Location {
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
            name: Some(location("a%").1),
            draft: false,
            content: NodeContent::File(ManifestRoot::default()),
        };
        Box::new(NodeWithXattrs::new(
            node,
            vec![(b"user.a".to_vec(), vec![255])],
        ))
    }

    fn entry() -> OutboxEntry {
        let node = NodeId(9);
        let root = ManifestRoot::default();
        let was = Some(ManifestRoot::default());
        let attrs = Attrs {
            mode: Some(0o600),
            mtime: Some(Timestamp(5)),
            ..Attrs::default()
        };
        let steps = vec![
            OutboxStep::Create {
                at: location("a%"),
                node: file(),
            },
            OutboxStep::Content {
                node,
                was: was.clone(),
                head: root,
                mtime: Timestamp(6),
            },
            OutboxStep::Attrs { node, attrs },
            OutboxStep::Xattr {
                node,
                name: b"user.b".to_vec(),
                value: None,
            },
            OutboxStep::Link {
                node,
                at: location("b"),
            },
            OutboxStep::Unlink {
                at: location("b"),
                node,
                was: was.clone(),
                what: Removal::Tree,
            },
            OutboxStep::Rename {
                node,
                from: location("a"),
                to: location("c"),
                over: Some((NodeId(8), was)),
            },
            OutboxStep::Exchange {
                a: (location("c"), node),
                b: (location("d"), NodeId(8)),
            },
            OutboxStep::Undelete {
                node,
                to: location("e"),
            },
        ];
        let base_ctime = Some(Timestamp(7));
        let times = vec![
            NodeTimes {
                node,
                base_ctime,
                mtime: Some(Timestamp(-8)),
                ctime: Timestamp(9),
            },
            NodeTimes {
                node: NodeId(8),
                base_ctime: None,
                mtime: None,
                ctime: Timestamp(9),
            },
        ];
        OutboxEntry {
            op_id: OpId(0xab),
            steps,
            times,
            name_changes: [NameTiming::At(Timestamp(-3)), NameTiming::NotASave]
                .map(|timing| NameChange { node, timing })
                .to_vec(),
        }
    }

    #[test]
    fn entry_round_trips() {
        let json = serde_json::to_string(&WireOutboxEntry::new(&entry()))
            .expect("plain values always serialize");
        let parsed: WireOutboxEntry = serde_json::from_str(&json).expect("the JSON parses");
        assert_eq!(parsed.decode().expect("the entry is valid"), entry());
    }

    #[test]
    fn steps_match_golden_json() {
        let steps = WireOutboxEntry::new(&entry()).steps;
        let json = |index: usize| {
            serde_json::to_string(&steps[index]).expect("plain values always serialize")
        };
        let root = r#"{"size":"0","allocated":"0","depth":0,"extents":""}"#;
        assert_eq!(
            json(1),
            format!(r#"{{"content":{{"node":"9","was":{root},"file":{root},"mtime":"6"}}}}"#)
        );
        assert_eq!(json(2), r#"{"attrs":{"node":"9","mode":384,"mtime":"5"}}"#);
        assert_eq!(
            json(6),
            [
                r#"{"rename":{"from":{"parent":"7","name":"a","node":"9"},"to":{"parent":"7","name":"c"},"#,
                &format!(r#""over":{{"node":"8","was":{root}}}}}}}"#),
            ]
            .concat()
        );
        assert_eq!(
            json(5),
            format!(
                r#"{{"unlink":{{"at":{{"parent":"7","name":"b","node":"9"}},"was":{root},"what":"tree"}}}}"#
            )
        );
    }

    #[test]
    fn invalid_entries_are_corrupt() {
        let good = WireOutboxEntry::new(&entry());
        let bad: [fn(&mut WireOutboxEntry); 8] = [
            |e| e.times[0].ctime = "soon".into(),
            |e| e.times = vec![e.times[0].clone(); 4 * MAX_STEPS + 1],
            |e| e.op = "x".repeat(32),
            |e| e.op.truncate(31),
            |e| e.steps.clear(),
            |e| e.steps = vec![e.steps[2].clone(); MAX_STEPS + 1],
            |e| match &mut e.steps[4] {
                WireStep::Link { at, .. } => at.name = "..".into(),
                _ => unreachable!("the fifth step links"),
            },
            |e| match &mut e.steps[5] {
                WireStep::Unlink { at, .. } => at.node = None,
                _ => unreachable!("the sixth step unlinks"),
            },
        ];
        for corrupt in bad {
            let mut entry = good.clone();
            corrupt(&mut entry);
            assert_eq!(
                entry.decode().expect_err("the entry is corrupt").kind(),
                larder_core::ErrorKind::Corrupt,
                "{entry:?}"
            );
        }
    }

    #[test]
    fn fuzzed_entries_never_panic_and_valid_ones_stay_valid() {
        for json in seeds("device_protocol/entry") {
            let wire: WireOutboxEntry = serde_json::from_slice(&json).expect("the seed is JSON");
            wire.decode().expect("the seed is valid");
        }
        fuzz(&seeds("device_protocol/entry"), crate::entry::fuzz_check);
    }
}
