//! Nodes as JSON. `WireNode::read` validates what the other side has sent. The code behind it relies on that.

use crate::XATTRS_MAX;
use crate::text::{base64_of, bytes_of, id_of, invalid_input, name_of, number, text_of};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use larder_core::{
    Extent, Head, Node, NodeContent, NodeId, NodeKind, NodeWithXattrs, Result, Timestamp, XATTR_MAX_BYTES,
    XATTR_NAME_MAX_BYTES, manifest,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireNode {
    /// [`Node::id`], decimal.
    pub id: String,
    /// One of file, folder, symlink, char-device, block-device, fifo, socket.
    pub kind: String,
    /// Permission bits.
    pub mode: u16,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Number of names.
    pub nlink: u32,
    /// [`Node::version`], decimal.
    pub version: String,
    /// Last access, in nanoseconds of Unix time, decimal, like the next three.
    pub atime: String,
    /// Last change of content.
    pub mtime: String,
    /// Last change of anything.
    pub ctime: String,
    /// Creation time.
    pub btime: String,
    /// The folder that contains it, decimal.
    pub parent: String,
    /// Its name there; `None` for the root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The content of a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<WireHead>,
    /// The target of a symlink.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// The device number of a device node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<u32>,
    /// Extended attributes: name (as names are) to value (base64).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub xattrs: BTreeMap<String, String>,
    /// The names of extended attributes whose values are damaged at the server.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub damaged_xattrs: Vec<String>,
}

/// The head of a manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireHead {
    /// Size in bytes, decimal.
    pub size: String,
    /// The size without holes, decimal.
    pub allocated: String,
    /// Levels of pages.
    pub depth: u8,
    /// Chunks or pages as a page lists them, base64.
    pub extents: String,
}

/// A name and its node.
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
            NodeContent::File(head) => file = Some(WireHead::new(head)),
            NodeContent::Target(bytes) => target = Some(text_of(bytes)),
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
            name: node.name.as_ref().map(|name| text_of(name.as_bytes())),
            file,
            target,
            device,
            xattrs: xattrs.iter().map(|(name, value)| (text_of(name), STANDARD.encode(value))).collect(),
            damaged_xattrs: Vec::new(),
        }
    }

    /// Decodes and validates the node.
    ///
    /// # Errors
    /// `Corrupt` for anything that a Larder server would not send.
    pub fn read(&self) -> Result<NodeWithXattrs> {
        let time = |text: &str| number::<i64>(text).map(Timestamp);
        let kind = kind_of(&self.kind)?;
        let node = Node {
            id: id_of(&self.id)?,
            kind,
            mode: self.mode & 0o7777,
            uid: self.uid,
            gid: self.gid,
            nlink: self.nlink,
            version: number(&self.version)?,
            atime: time(&self.atime)?,
            mtime: time(&self.mtime)?,
            ctime: time(&self.ctime)?,
            btime: time(&self.btime)?,
            parent: id_of(&self.parent)?,
            name: self.name.as_deref().map(name_of).transpose()?,
            draft: false,
            content: self.content(kind)?,
        };
        let is_root = node.id == NodeId::ROOT;
        // The root, and only the root, is its own parent.
        if is_root != (node.parent == node.id) || (is_root && !node.is_folder()) {
            return Err(invalid_input("a node outside the tree"));
        }
        let damaged = self.damaged_xattrs.iter().map(|name| bytes_of(name)).collect::<Result<_>>()?;
        Ok(NodeWithXattrs { damaged, ..NodeWithXattrs::new(node, self.attributes()?) })
    }

    fn attributes(&self) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        if self.xattrs.len() > XATTRS_MAX {
            return Err(invalid_input("too many attributes"));
        }
        let read = |(name, value): (&String, &String)| {
            let name = bytes_of(name)?;
            let value = base64_of(value)?;
            let is_one = (1..=XATTR_NAME_MAX_BYTES).contains(&name.len()) && value.len() <= XATTR_MAX_BYTES;
            if is_one { Ok((name, value)) } else { Err(invalid_input("an invalid attribute")) }
        };
        self.xattrs.iter().map(read).collect()
    }

    fn content(&self, kind: NodeKind) -> Result<NodeContent> {
        Ok(match (kind, &self.file, &self.target, self.device) {
            (NodeKind::File, Some(head), None, None) => NodeContent::File(head.read()?),
            (NodeKind::Symlink, None, Some(target), None) => {
                let target = bytes_of(target)?;
                if target.is_empty() || target.len() > 4095 || target.contains(&0) {
                    return Err(invalid_input("an invalid symlink target"));
                }
                NodeContent::Target(target)
            }
            (NodeKind::CharDevice | NodeKind::BlockDevice, None, None, Some(number)) => {
                NodeContent::Device(number)
            }
            (NodeKind::Folder | NodeKind::Fifo | NodeKind::Socket, None, None, None) => NodeContent::None,
            _ => return Err(invalid_input("content that does not fit the kind of its node")),
        })
    }
}

impl WireHead {
    /// Encodes `head`.
    pub fn new(head: &Head) -> Self {
        Self {
            size: head.size_bytes.to_string(),
            allocated: head.allocated_bytes.to_string(),
            depth: head.depth,
            extents: STANDARD.encode(manifest::encode(&head.extents)),
        }
    }

    /// Decodes and validates the head. Its pages are validated when they are read.
    ///
    /// # Errors
    /// `Corrupt` for an invalid head.
    pub fn read(&self) -> Result<Head> {
        let mut extents: Vec<Extent> = Vec::new();
        let page = base64_of(&self.extents)?;
        if !page.is_empty() {
            manifest::decode(&page, &mut extents)?;
        }
        let size_bytes = number(&self.size)?;
        let allocated_bytes = number(&self.allocated)?;
        let sum = extents.iter().try_fold(0_u64, |sum, extent| sum.checked_add(extent.len_bytes));
        let is_head = extents.len() <= manifest::HEAD_MAX && self.depth <= manifest::DEPTH_MAX;
        if !is_head || sum != Some(size_bytes) || allocated_bytes > size_bytes {
            return Err(invalid_input("an invalid manifest head"));
        }
        Ok(Head { size_bytes, allocated_bytes, depth: self.depth, extents })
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
    KINDS.iter().find(|known| known.0 == kind).expect("every kind is listed").1
}

fn kind_of(text: &str) -> Result<NodeKind> {
    KINDS
        .iter()
        .find(|known| known.1 == text)
        .map(|known| known.0)
        .ok_or_else(|| invalid_input("an unknown kind of node"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{ChunkId, Name};
    use larder_testkit::fuzz;

    fn node() -> Node {
        let extents = vec![Extent { id: ChunkId([7; 32]), len_bytes: 5 }];
        let head = Head { size_bytes: 5, allocated_bytes: 5, depth: 0, extents };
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
            content: NodeContent::File(head),
        }
    }

    #[test]
    fn a_node_is_golden_and_comes_back() {
        let xattrs = vec![(b"user.a".to_vec(), vec![0, 255])];
        let wire = WireNode::new(&node(), &xattrs);
        let json = serde_json::to_string(&wire).expect("plain values become JSON");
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
        let back: WireNode = serde_json::from_str(&json).expect("what was written");
        assert_eq!(back.read().expect("the node is valid"), NodeWithXattrs::new(node(), xattrs));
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
            |n| drop(n.xattrs.insert("x".repeat(XATTR_NAME_MAX_BYTES + 1), String::new())),
            |n| drop(n.xattrs.insert("x".into(), STANDARD.encode([0; XATTR_MAX_BYTES + 1]))),
            |n| n.kind = "door".into(),
            |n| n.target = Some("somewhere".into()),
            |n| n.file.as_mut().expect("the node is a file").size = "6".into(),
            |n| n.file.as_mut().expect("the node is a file").extents = "!".into(),
        ];
        for spoil in bad {
            let mut node = good.clone();
            spoil(&mut node);
            assert_eq!(
                node.read().expect_err("the node is spoiled").kind(),
                larder_core::ErrorKind::Corrupt,
                "{node:?}"
            );
        }
    }

    #[test]
    fn the_longest_valid_attribute_is_accepted() {
        let xattrs = vec![(vec![b'x'; XATTR_NAME_MAX_BYTES], vec![0; XATTR_MAX_BYTES])];
        assert_eq!(WireNode::new(&node(), &xattrs).read().expect("the node is valid").xattrs, xattrs);
    }

    #[test]
    fn names_of_damaged_attributes_come_back() {
        let damaged_xattrs = vec!["user.%FF".to_owned()];
        let wire = WireNode { damaged_xattrs, ..WireNode::new(&node(), &[]) };
        assert_eq!(wire.read().expect("the node is valid").damaged, [b"user.\xff"]);
    }

    #[test]
    fn no_node_of_a_server_panics() {
        let wire = WireNode::new(&node(), &[(b"user.a".to_vec(), vec![0, 255])]);
        let json = serde_json::to_string(&wire).expect("plain values become JSON");
        fuzz(&[json], |json| serde_json::from_slice::<WireNode>(json).map(|wire| wire.read()));
    }
}
