//! Converts nodes to `struct stat`. Replies should use `View::attr`, which also sets the right
//! inode number, because a file is renumbered if its content is replaced while it is open.

use fuser::{FileAttr, FileType, INodeNo};
use larder_core::{MAX_FILE_BYTES, Node, NodeContent, NodeKind, Timestamp};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The value of st_blksize. stdio and cp use it as their write size, and each write is one request.
const BLOCK_BYTES: u32 = 64 * 1024;
/// The st_blksize of a file that is already large. Python and others also read in this unit, and
/// with the kernel's read-ahead, [`BLOCK_BYTES`] would download 256 KiB for a tag of 128 bytes.
const LARGE_FILE_BLOCK_BYTES: u32 = 4096;
const LARGE_FILE_BYTES: u64 = 1 << 20;
/// The reported size of a folder, as on ext4. Some applications treat 0 as "does not exist".
const FOLDER_BYTES: u64 = 4096;
/// The unit of st_blocks. Source: stat(2).
const SECTOR_BYTES: u64 = 512;

/// Returns the attributes of `node` for stat(2).
pub(crate) fn to_file_attr(node: &Node) -> FileAttr {
    let (size, allocated) = match &node.content {
        // Clamp the size. A server may report a larger file, and the kernel would fail every call
        // on it, even unlink.
        NodeContent::File(root) => (root.size_bytes.min(MAX_FILE_BYTES), root.allocated_bytes),
        _ if node.is_folder() => (FOLDER_BYTES, 0),
        _ => (node.size_bytes(), 0),
    };

    FileAttr {
        ino: INodeNo(node.id.0),
        size,
        blocks: allocated.div_ceil(SECTOR_BYTES),
        atime: system_time(node.atime),
        mtime: system_time(node.mtime),
        ctime: system_time(node.ctime),
        crtime: system_time(node.btime),
        kind: file_type(node.kind),
        perm: node.mode,
        nlink: node.nlink,
        uid: node.uid,
        gid: node.gid,
        rdev: if let NodeContent::Device(number) = node.content {
            number
        } else {
            0
        },
        blksize: if node.size_bytes() < LARGE_FILE_BYTES {
            BLOCK_BYTES
        } else {
            LARGE_FILE_BLOCK_BYTES
        },
        flags: 0,
    }
}

pub(crate) fn file_type(kind: NodeKind) -> FileType {
    match kind {
        NodeKind::File => FileType::RegularFile,
        NodeKind::Folder => FileType::Directory,
        NodeKind::Symlink => FileType::Symlink,
        NodeKind::CharDevice => FileType::CharDevice,
        NodeKind::BlockDevice => FileType::BlockDevice,
        NodeKind::Fifo => FileType::NamedPipe,
        NodeKind::Socket => FileType::Socket,
    }
}

pub(crate) fn system_time(time: Timestamp) -> SystemTime {
    let distance = Duration::from_nanos(time.0.unsigned_abs());
    if time.0 < 0 {
        UNIX_EPOCH - distance
    } else {
        UNIX_EPOCH + distance
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{ManifestRoot, NodeId};

    #[test]
    fn sizes_are_capped_at_the_kernel_maximum() {
        let time = Timestamp(0);
        let node = |size_bytes| Node {
            id: NodeId(2),
            kind: NodeKind::File,
            mode: 0o644,
            uid: 0,
            gid: 0,
            nlink: 1,
            version: 1,
            atime: time,
            mtime: time,
            ctime: time,
            btime: time,
            parent: NodeId::ROOT,
            name: None,
            draft: false,
            content: NodeContent::File(ManifestRoot {
                size_bytes,
                ..ManifestRoot::default()
            }),
        };
        assert_eq!(
            [5, u64::MAX].map(|size| to_file_attr(&node(size)).size),
            [5, i64::MAX as u64]
        );
    }
}
