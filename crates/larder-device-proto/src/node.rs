//! The JSON encoding of nodes. `WireNode::decode` validates untrusted input, and downstream code
//! relies on that validation.

use crate::MAX_XATTRS;
use crate::text::{
    decode_base64, escape_bytes, invalid_input, parse_name, parse_node_id, parse_number,
    unescape_bytes,
};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use larder_core::{
    Extent, MAX_XATTR_BYTES, MAX_XATTR_NAME_BYTES, ManifestRoot, Node, NodeContent, NodeId,
    NodeKind, NodeWithXattrs, Result, Timestamp, manifest,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum length of a symlink target: Linux's `PATH_MAX` without the terminating NUL.
const MAX_TARGET_BYTES: usize = 4095;

/// The JSON form of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireNode {
    /// [`Node::id`], as a decimal string.
    pub id: String,
    /// One of file, folder, symlink, char-device, block-device, fifo, socket.
    pub kind: String,
    /// Permission bits.
    pub mode: u16,
    /// The owner's user id.
    pub uid: u32,
    /// The group id.
    pub gid: u32,
    /// The hard link count.
    pub nlink: u32,
    /// [`Node::version`], as a decimal string.
    pub version: String,
    /// Access time. All four timestamps are Unix nanoseconds, as decimal strings.
    pub atime: String,
    /// Time of the last content modification.
    pub mtime: String,
    /// Time of the last change to content or metadata.
    pub ctime: String,
    /// Creation time.
    pub btime: String,
    /// The id of the parent folder, as a decimal string.
    pub parent: String,
    /// The node's name in its parent folder, or `None` for the root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The manifest root, if the node is a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<WireManifestRoot>,
    /// The target of a symlink.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// The device number of a device node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<u32>,
    /// Extended attributes. Names are escaped like file names, and values are base64.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub xattrs: BTreeMap<String, String>,
    /// The names of extended attributes whose values are corrupt on the server.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub damaged_xattrs: Vec<String>,
    /// Whether the server may lack some of the content, because a device hosts it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hosted: bool,
}

/// The JSON form of a manifest root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireManifestRoot {
    /// File size in bytes, as a decimal string.
    pub size: String,
    /// File size excluding holes, as a decimal string.
    pub allocated: String,
    /// The number of page levels below the root.
    pub depth: u8,
    /// The extents (chunks or pages) in the binary format of a manifest page, as base64.
    pub extents: String,
}

/// A directory entry: a name and its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireEntry {
    /// The name.
    pub name: String,
    /// The node.
    pub node: WireNode,
}

impl WireNode {
    /// Encodes `node`.
    pub fn new(node: &Node, xattrs: &[(Vec<u8>, Vec<u8>)]) -> Self {
        let mut file = None;
        let mut target = None;
        let mut device = None;
        match &node.content {
            NodeContent::None => {}
            NodeContent::File(root) => file = Some(WireManifestRoot::new(root)),
            NodeContent::Target(bytes) => target = Some(escape_bytes(bytes)),
            NodeContent::Device(number) => device = Some(*number),
        }

        Self {
            id: node.id.to_string(),
            kind: kind_name(node.kind).into(),
            mode: node.mode,
            uid: node.uid,
            gid: node.gid,
            nlink: node.nlink,
            version: node.version.to_string(),
            atime: node.atime.0.to_string(),
            mtime: node.mtime.0.to_string(),
            ctime: node.ctime.0.to_string(),
            btime: node.btime.0.to_string(),
            parent: node.parent.to_string(),
            name: node.name.as_ref().map(|name| escape_bytes(name.as_bytes())),
            file,
            target,
            device,
            xattrs: xattrs
                .iter()
                .map(|(name, value)| (escape_bytes(name), STANDARD.encode(value)))
                .collect(),
            damaged_xattrs: Vec::new(),
            hosted: false,
        }
    }

    /// Decodes and validates the node.
    ///
    /// # Errors
    /// `Corrupt` for anything that a Larder server would not send.
    pub fn decode(&self) -> Result<NodeWithXattrs> {
        let time = |text: &str| parse_number::<i64>(text).map(Timestamp);
        let kind = parse_kind(&self.kind)?;
        let node = Node {
            id: parse_node_id(&self.id)?,
            kind,
            mode: self.mode & 0o7777,
            uid: self.uid,
            gid: self.gid,
            nlink: self.nlink,
            version: parse_number(&self.version)?,
            atime: time(&self.atime)?,
            mtime: time(&self.mtime)?,
            ctime: time(&self.ctime)?,
            btime: time(&self.btime)?,
            parent: parse_node_id(&self.parent)?,
            name: self.name.as_deref().map(parse_name).transpose()?,
            draft: false,
            content: self.decode_content(kind)?,
        };

        let is_root = node.id == NodeId::ROOT;
        let is_own_parent = node.parent == node.id;
        let is_in_tree = if is_root {
            is_own_parent && node.is_folder()
        } else {
            !is_own_parent
        };
        if !is_in_tree {
            return Err(invalid_input("a node outside the tree"));
        }

        let damaged = self
            .damaged_xattrs
            .iter()
            .map(|name| unescape_bytes(name))
            .collect::<Result<_>>()?;
        Ok(NodeWithXattrs {
            damaged,
            is_hosted: self.hosted,
            ..NodeWithXattrs::new(node, self.decode_xattrs()?)
        })
    }

    fn decode_xattrs(&self) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        if self.xattrs.len() > MAX_XATTRS {
            return Err(invalid_input("too many attributes"));
        }
        let decode_xattr = |(name, value): (&String, &String)| {
            let name = unescape_bytes(name)?;
            let value = decode_base64(value)?;
            let is_valid =
                (1..=MAX_XATTR_NAME_BYTES).contains(&name.len()) && value.len() <= MAX_XATTR_BYTES;
            if is_valid {
                Ok((name, value))
            } else {
                Err(invalid_input("an invalid attribute"))
            }
        };
        self.xattrs.iter().map(decode_xattr).collect()
    }

    fn decode_content(&self, kind: NodeKind) -> Result<NodeContent> {
        Ok(match (kind, &self.file, &self.target, self.device) {
            (NodeKind::File, Some(root), None, None) => NodeContent::File(root.decode()?),
            (NodeKind::Symlink, None, Some(target), None) => {
                let target = unescape_bytes(target)?;
                if target.is_empty() || target.len() > MAX_TARGET_BYTES || target.contains(&0) {
                    return Err(invalid_input("an invalid symlink target"));
                }
                NodeContent::Target(target)
            }
            (NodeKind::CharDevice | NodeKind::BlockDevice, None, None, Some(number)) => {
                NodeContent::Device(number)
            }
            (NodeKind::Folder | NodeKind::Fifo | NodeKind::Socket, None, None, None) => {
                NodeContent::None
            }
            _ => return Err(invalid_input("content that does not match the node's kind")),
        })
    }
}

impl WireManifestRoot {
    /// Encodes `root`.
    pub fn new(root: &ManifestRoot) -> Self {
        Self {
            size: root.size_bytes.to_string(),
            allocated: root.allocated_bytes.to_string(),
            depth: root.depth,
            extents: STANDARD.encode(manifest::encode(&root.extents)),
        }
    }

    /// Decodes and validates the manifest root. The pages below it are validated when they are
    /// read.
    ///
    /// # Errors
    /// `Corrupt` if the manifest root is invalid.
    pub fn decode(&self) -> Result<ManifestRoot> {
        let mut extents: Vec<Extent> = Vec::new();
        let page = decode_base64(&self.extents)?;
        if !page.is_empty() {
            manifest::decode(&page, &mut extents)?;
        }
        let size_bytes = parse_number(&self.size)?;
        let allocated_bytes = parse_number(&self.allocated)?;
        let sum = extents
            .iter()
            .try_fold(0_u64, |sum, extent| sum.checked_add(extent.len_bytes));
        let is_within_limits =
            extents.len() <= manifest::MAX_ROOT_EXTENTS && self.depth <= manifest::MAX_DEPTH;
        if !is_within_limits || sum != Some(size_bytes) || allocated_bytes > size_bytes {
            return Err(invalid_input("an invalid manifest root"));
        }
        Ok(ManifestRoot {
            size_bytes,
            allocated_bytes,
            depth: self.depth,
            extents,
        })
    }
}

const KINDS: [(NodeKind, &str); 7] = [
    (NodeKind::File, "file"),
    (NodeKind::Folder, "folder"),
    (NodeKind::Symlink, "symlink"),
    (NodeKind::CharDevice, "char-device"),
    (NodeKind::BlockDevice, "block-device"),
    (NodeKind::Fifo, "fifo"),
    (NodeKind::Socket, "socket"),
];

fn kind_name(kind: NodeKind) -> &'static str {
    KINDS
        .iter()
        .find(|(listed, _)| *listed == kind)
        .map(|(_, name)| *name)
        .expect("every kind is listed")
}

fn parse_kind(text: &str) -> Result<NodeKind> {
    KINDS
        .iter()
        .find(|(_, name)| *name == text)
        .map(|(kind, _)| *kind)
        .ok_or_else(|| invalid_input("an unknown node kind"))
}

/// Checks that an accepted node round-trips.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(json: &[u8]) {
    let Ok(wire) = serde_json::from_slice::<WireNode>(json) else {
        return;
    };
    let Ok(decoded) = wire.decode() else { return };

    let again = WireNode::new(&decoded.node, &decoded.xattrs)
        .decode()
        .expect("its own output is valid");
    assert_eq!((again.node, again.xattrs), (decoded.node, decoded.xattrs));
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{ChunkId, Name};
    use larder_testkit::{fuzz, seeds};

    fn node() -> Node {
        let extents = vec![Extent {
            id: ChunkId([7; 32]),
            len_bytes: 5,
        }];
        let root = ManifestRoot {
            size_bytes: 5,
            allocated_bytes: 5,
            depth: 0,
            extents,
        };
        Node {
            id: NodeId(u64::MAX),
            kind: NodeKind::File,
            mode: 0o640,
            uid: 1000,
            gid: 100,
            nlink: 1,
            version: 3,
            atime: Timestamp(1),
            mtime: Timestamp(-2),
            ctime: Timestamp(i64::MAX),
            btime: Timestamp(4),
            parent: NodeId::ROOT,
            name: Some(Name::new(b"50%\xff").expect("the name is valid")),
            draft: false,
            content: NodeContent::File(root),
        }
    }

    #[test]
    fn node_matches_golden_json_and_round_trips() {
        let xattrs = vec![(b"user.a".to_vec(), vec![0, 255])];
        let wire = WireNode::new(&node(), &xattrs);
        let json = serde_json::to_string(&wire).expect("plain values always serialize");
        assert_eq!(
            json,
            concat!(
                r#"{"id":"18446744073709551615","kind":"file","mode":416,"uid":1000,"gid":100,"nlink":1,"#,
                r#""version":"3","atime":"1","mtime":"-2","ctime":"9223372036854775807","btime":"4","#,
                r#""parent":"1","name":"50%25%FF","#,
                r#""file":{"size":"5","allocated":"5","depth":0,"#,
                r#""extents":"BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcFAAAAAAAAAA=="},"#,
                r#""xattrs":{"user.a":"AP8="}}"#
            )
        );
        let parsed: WireNode = serde_json::from_str(&json).expect("the JSON parses");
        assert_eq!(
            parsed.decode().expect("the node is valid"),
            NodeWithXattrs::new(node(), xattrs)
        );
    }

    #[test]
    fn invalid_nodes_are_corrupt() {
        let good = WireNode::new(&node(), &[]);
        let bad: [fn(&mut WireNode); 17] = [
            |n| n.name = Some("..".into()),
            |n| n.name = Some("a/b".into()),
            |n| n.name = Some("a%00".into()),
            |n| n.name = Some("x".repeat(256)),
            |n| n.name = Some("a%2".into()),
            |n| n.id = "-1".into(),
            |n| n.id = "0".into(),
            |n| n.parent = "0".into(),
            |n| n.parent = n.id.clone(),
            |n| n.id = "1".into(),
            |n| drop(n.xattrs.insert(String::new(), String::new())),
            |n| {
                drop(
                    n.xattrs
                        .insert("x".repeat(MAX_XATTR_NAME_BYTES + 1), String::new()),
                )
            },
            |n| {
                drop(
                    n.xattrs
                        .insert("x".into(), STANDARD.encode([0; MAX_XATTR_BYTES + 1])),
                )
            },
            |n| n.kind = "door".into(),
            |n| n.target = Some("somewhere".into()),
            |n| n.file.as_mut().expect("the node is a file").size = "6".into(),
            |n| n.file.as_mut().expect("the node is a file").extents = "!".into(),
        ];
        for corrupt in bad {
            let mut node = good.clone();
            corrupt(&mut node);
            assert_eq!(
                node.decode().expect_err("the node is corrupt").kind(),
                larder_core::ErrorKind::Corrupt,
                "{node:?}"
            );
        }
    }

    #[test]
    fn the_longest_valid_attribute_is_accepted() {
        let xattrs = vec![(vec![b'x'; MAX_XATTR_NAME_BYTES], vec![0; MAX_XATTR_BYTES])];
        assert_eq!(
            WireNode::new(&node(), &xattrs)
                .decode()
                .expect("the node is valid")
                .xattrs,
            xattrs
        );
    }

    #[test]
    fn names_of_damaged_attributes_round_trip() {
        let damaged_xattrs = vec!["user.%FF".to_owned()];
        let wire = WireNode {
            damaged_xattrs,
            ..WireNode::new(&node(), &[])
        };
        assert_eq!(
            wire.decode().expect("the node is valid").damaged,
            [b"user.\xff"]
        );
    }

    #[test]
    fn fuzzed_nodes_never_panic() {
        fuzz(&seeds("device_protocol/node"), fuzz_check);
    }
}
