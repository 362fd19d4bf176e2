//! Identifiers of nodes, projects, chunks, operations and positions in the change feed.
//!
//! The catalog of a server assigns node ids from range 0. `larder-api-common` grants other ranges
//! to devices, which create nodes while they are offline.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The stable id of a node, from which a mount derives its inode number. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub u64);

impl NodeId {
    /// The root folder of a project. FUSE requires the number 1 for its root (`fuse.h`,
    /// FUSE_ROOT_ID).
    pub const ROOT: NodeId = NodeId(1);
    /// The parent of permanently deleted nodes until the next purge removes them. No node has this
    /// id, so these nodes never appear in history listings.
    pub const NOWHERE: NodeId = NodeId(0);
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The number of a project on its server. Numbers are never reused, and clients never see them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ProjectNumber(pub u32);

impl ProjectNumber {
    /// The first project, `home`.
    pub const HOME: ProjectNumber = ProjectNumber(0);
}

impl fmt::Display for ProjectNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The number of low bits in a node id that identify the node within its id range. The remaining
/// high bits are the range number. The server uses range 0, and each device is granted its own
/// ranges.
pub const RANGE_BITS: u32 = 40;

/// The lowest id that a server assigns after a restart, when it derives its next id from the time.
/// Until its first restart, a server counts up from [`NodeId::ROOT`].
pub const FIRST_TIME_BASED_ID: u64 = 1 << 36;

/// The id of a chunk: the BLAKE3-256 hash of its raw bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ChunkId(pub [u8; 32]);

impl ChunkId {
    /// Marks an extent as a hole: its bytes read as zeros and are not stored.
    pub const HOLE: ChunkId = ChunkId([0; 32]);

    /// Marks an extent as allocated but not written: it is like a hole, but its bytes count as
    /// allocated. Source: fallocate(2).
    pub const UNWRITTEN: ChunkId = {
        let mut id = [0; 32];
        id[31] = 1;
        ChunkId(id)
    };

    /// Hashes `body`.
    pub fn from_body(body: &[u8]) -> Self {
        ChunkId(*blake3::hash(body).as_bytes())
    }

    /// Returns true if the extent has no stored bytes: [`ChunkId::HOLE`] or [`ChunkId::UNWRITTEN`].
    pub fn is_hole(&self) -> bool {
        matches!(*self, Self::HOLE | Self::UNWRITTEN)
    }

    /// Returns the first eight bytes as an integer, for use as a short key in in-memory tables.
    pub fn prefix(&self) -> u64 {
        u64::from_be_bytes(self.0[..8].try_into().expect("the range has 8 bytes"))
    }
}

impl fmt::Display for ChunkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for ChunkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ChunkId({:016x}…)", self.prefix())
    }
}

/// The idempotency key of a commit: committing the same id again changes nothing and succeeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct OpId(pub u128);

/// An opaque position in the change feed, valid only in the store that issued it. Later cursors
/// compare greater bytewise, except for cursors that a device receives from its server, which are
/// unordered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor(pub Vec<u8>);
