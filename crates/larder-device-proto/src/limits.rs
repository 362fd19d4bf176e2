//! Size limits shared by client and server.

use larder_core::{chunker, manifest};

/// Size in bytes of a chunk id in a binary body.
pub const CHUNK_ID_BYTES: usize = 32;
/// Maximum size of a manifest page, in bytes.
const MAX_PAGE_BYTES: usize = manifest::PAGE_EXTENTS * manifest::EXTENT_BYTES;
/// Maximum size of a chunk or manifest page, in bytes.
pub const MAX_CHUNK_BYTES: usize = if chunker::MAX_BYTES > MAX_PAGE_BYTES {
    chunker::MAX_BYTES
} else {
    MAX_PAGE_BYTES
};

/// Maximum number of extended attributes sent or accepted for one node.
pub const MAX_XATTRS: usize = 4096;

/// Maximum number of folder ids in one call to [`Origin::tree`](crate::Origin::tree).
pub const MAX_TREE_FOLDERS: usize = 1024;
/// Maximum number of node ids in one [`WireNodeIds`](crate::WireNodeIds).
pub const MAX_QUERY_NODES: usize = 1024;
/// Maximum number of chunk ids in one call to [`Origin::missing`](crate::Origin::missing).
pub const MAX_MISSING_QUERY_IDS: usize = 4096;
/// Maximum number of chunk ids in one call to [`Origin::chunks`](crate::Origin::chunks) or
/// [`Origin::file_chunks`](crate::Origin::file_chunks).
pub const MAX_FETCH_CHUNKS: usize = 256;
/// Maximum total size in bytes of the chunks in one call to
/// [`Origin::upload`](crate::Origin::upload).
pub const MAX_UPLOAD_BYTES: usize = 8 << 20;
/// Maximum number of chunks in one call to [`Origin::upload`](crate::Origin::upload).
pub const MAX_UPLOAD_CHUNKS: usize = 65_536;
/// Maximum number of entries in one call to [`Origin::push`](crate::Origin::push).
pub const MAX_REQUEST_ENTRIES: usize = 4096;
/// The number of entries that a device pushes at once, not counting earlier versions of files.
pub const MAX_PUSH_ENTRIES: usize = 256;
/// Maximum size in bytes of the JSON-encoded entries in one push request. A single entry above this
/// size is rejected.
pub const MAX_PUSH_BYTES: usize = 4 << 20;
