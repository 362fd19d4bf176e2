//! Nodes (inodes): files, folders, symlinks and special files with their attributes.

use crate::{ManifestRoot, Name, NodeId, Timestamp};
use serde::{Deserialize, Serialize};

/// The maximum size of an extended attribute's value. Source: XATTR_SIZE_MAX of limits.h, xattr(7).
pub const MAX_XATTR_BYTES: usize = 65_536;
/// The maximum length of an extended attribute's name. The longest names belong to WebDAV
/// properties, `dav.{NAMESPACE}LOCAL`, where the namespace and the local name together may take
/// 1024 bytes. Mounts list and accept only names of up to 255 bytes.
pub const MAX_XATTR_NAME_BYTES: usize = 1030;

/// The type of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum NodeKind {
    /// A regular file.
    File,
    /// A folder.
    Folder,
    /// A symbolic link.
    Symlink,
    /// A character device.
    CharDevice,
    /// A block device.
    BlockDevice,
    /// A named pipe.
    Fifo,
    /// A Unix-domain socket.
    Socket,
}

/// The part of a node that depends on its kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeContent {
    /// No content: folders, FIFOs and sockets.
    None,
    /// The manifest root of a regular file.
    File(ManifestRoot),
    /// The target of a symlink, 1 to 4095 bytes.
    Target(Vec<u8>),
    /// The device number of a device node.
    Device(u32),
}

/// The hidden extended attribute with a node's *generation*, as 8 big-endian bytes.
///
/// The generation increases when a purge has deleted the node or some of its contents, and the node
/// exists nevertheless. The feed does not report purges, so everything that a device knows about an
/// earlier generation and its descendants is stale. Almost no node has the attribute.
pub const GENERATION_XATTR: &[u8] = b"larder.generation";

/// Parses the value of [`GENERATION_XATTR`]. A missing or invalid value means generation 0.
pub fn parse_generation(value: Option<&[u8]>) -> u64 {
    value
        .and_then(|bytes| bytes.try_into().ok())
        .map_or(0, u64::from_be_bytes)
}

/// A file, folder, symlink or special file in its last committed state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Stable id.
    pub id: NodeId,
    /// The type of the node, which never changes.
    pub kind: NodeKind,
    /// Permission bits with set-id and sticky bits, mask 0o7777. Source: inode(7).
    pub mode: u16,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Number of hard links. A folder counts 2 plus one for each subfolder, as in inode(7).
    pub nlink: u32,
    /// Increases with each committed change of the content or the attributes. On a device, 0 marks
    /// a node for which any state from the server counts as newer.
    pub version: u64,
    /// Time of the last access.
    pub atime: Timestamp,
    /// Time of the last change of the content.
    pub mtime: Timestamp,
    /// Time of the last change of content or attributes.
    pub ctime: Timestamp,
    /// Time of creation.
    pub btime: Timestamp,
    /// The parent folder. For a node with several hard links, this is the folder of the newest
    /// link.
    pub parent: NodeId,
    /// The node's name in `parent`. `None` for a project root, and for a hard-linked node whose
    /// newest link has been removed.
    pub name: Option<Name>,
    /// True until the mount that created the file first closes or syncs it. A draft is invisible to
    /// other frontends and does not survive a crash.
    pub draft: bool,
    /// The part that depends on `kind`.
    pub content: NodeContent,
}

impl Node {
    /// Returns true if this is a folder.
    pub fn is_folder(&self) -> bool {
        self.kind == NodeKind::Folder
    }

    /// Returns true if this is a regular file.
    pub fn is_file(&self) -> bool {
        self.kind == NodeKind::File
    }

    /// Returns true for a file without any write bit, whose content users may not overwrite.
    pub fn is_write_protected(&self) -> bool {
        self.is_file() && self.mode & 0o222 == 0
    }

    /// Returns the file's manifest root, or `None` if this is not a regular file.
    pub fn manifest_root(&self) -> Option<&ManifestRoot> {
        match &self.content {
            NodeContent::File(manifest_root) => Some(manifest_root),
            _ => None,
        }
    }

    /// Returns the size in bytes as stat(2) reports it.
    pub fn size_bytes(&self) -> u64 {
        match &self.content {
            NodeContent::File(root) => root.size_bytes,
            NodeContent::Target(target) => target.len() as u64,
            NodeContent::None | NodeContent::Device(_) => 0,
        }
    }
}

/// A node with its extended attributes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeWithXattrs {
    /// The node.
    pub node: Node,
    /// Its extended attributes.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    /// The names of further extended attributes whose values are corrupt on the server. A device
    /// keeps its own values for these. This field is never persisted.
    #[serde(skip)]
    pub damaged: Vec<Vec<u8>>,
    /// True if the server may lack some of the content, because a device hosts it. This field is
    /// never persisted.
    #[serde(skip)]
    pub is_hosted: bool,
}

impl NodeWithXattrs {
    /// Describes a node whose extended attributes are all readable.
    pub fn new(node: Node, xattrs: Vec<(Vec<u8>, Vec<u8>)>) -> Self {
        Self {
            node,
            xattrs,
            damaged: Vec::new(),
            is_hosted: false,
        }
    }

    /// Returns the node's [generation](GENERATION_XATTR).
    pub fn generation(&self) -> u64 {
        let found = self
            .xattrs
            .iter()
            .find(|(name, _)| name == GENERATION_XATTR);
        parse_generation(found.map(|(_, value)| &value[..]))
    }
}

/// Attributes to set on a node. `None` leaves an attribute unchanged. Setting attributes increments
/// the version and sets ctime to the commit time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attrs {
    /// Permission bits, 0o7777.
    pub mode: Option<u16>,
    /// Owner.
    pub uid: Option<u32>,
    /// Group.
    pub gid: Option<u32>,
    /// Last access.
    pub atime: Option<Timestamp>,
    /// Last change of content.
    pub mtime: Option<Timestamp>,
    /// Creation time (a WebDAV client may set it).
    pub btime: Option<Timestamp>,
}

impl Attrs {
    /// Returns true if `node` already has all the attributes that are set here.
    pub fn matches(&self, node: &Node) -> bool {
        let mut updated = node.clone();
        self.apply_to(&mut updated);
        updated == *node
    }

    /// Merges in a later change, whose attributes take precedence.
    pub fn merge(&mut self, later: &Attrs) {
        self.mode = later.mode.or(self.mode);
        self.uid = later.uid.or(self.uid);
        self.gid = later.gid.or(self.gid);
        self.atime = later.atime.or(self.atime);
        self.mtime = later.mtime.or(self.mtime);
        self.btime = later.btime.or(self.btime);
    }

    /// Sets these attributes on `node`.
    pub fn apply_to(&self, node: &mut Node) {
        node.mode = self.mode.unwrap_or(node.mode);
        node.uid = self.uid.unwrap_or(node.uid);
        node.gid = self.gid.unwrap_or(node.gid);
        node.atime = self.atime.unwrap_or(node.atime);
        node.mtime = self.mtime.unwrap_or(node.mtime);
        node.btime = self.btime.unwrap_or(node.btime);
    }
}
