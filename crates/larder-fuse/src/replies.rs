//! Converts handler results to fuser replies. Each result type needs a line in `replies!`. Errors
//! have already been converted by `errno`.

use crate::dir_cursor::DirectoryReply;
use bytes::Bytes;
use fuser::{
    Errno, FileAttr, FileHandle, FileType, FopenFlags, Generation, INodeNo, ReplyAttr,
    ReplyCopyFileRange, ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty,
    ReplyEntry, ReplyIoctl, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyStatx, ReplyWrite, ReplyXattr,
    StatxAttr,
};
use larder_drive::{Handle, Usage};
use std::ffi::OsStr;
use std::io::IoSlice;
use std::time::{Duration, SystemTime};

/// How long the kernel may cache names and attributes. It is notified of outside changes
/// immediately, so this only limits the damage from a rejected notification.
pub(crate) const TTL: Duration = Duration::from_secs(3600);
/// The inode generation number. Node ids are never reused, so one generation is enough. This also
/// makes NFS file handles stable.
const GENERATION: Generation = Generation(0);
/// The block size that statfs(2) reports.
const BLOCK_BYTES: u32 = 4096;
/// The number of free inodes that statfs(2) reports. There is no limit.
const FREE_FILES: u64 = 1 << 40;
/// The maximum length of a name that statfs(2) reports, in bytes.
const NAME_MAX: u32 = 255;

/// `FS_IOC_GETFLAGS` and `FS_IOC_FSGETXATTR`, which lsattr uses to query flags such as "immutable".
/// No file has any flags. See include/uapi/linux/fs.h.
const GET_FLAGS: [u32; 2] = [0x8008_6601, 0x801c_581f];

/// Replies to an ioctl. Flag queries return no flags, and all other ioctls are unsupported.
pub(crate) fn reply_to_ioctl(reply: ReplyIoctl, command: u32, response_bytes: u32) {
    if GET_FLAGS.contains(&command) {
        reply.ioctl(0, &vec![0; response_bytes as usize]);
    } else {
        // The default, ENOSYS, would make the kernel reject every ioctl on this mount.
        reply.error(Errno::ENOTTY);
    }
}

/// A fuser reply that can be sent from a result of type `T`.
pub(crate) trait ReplyWith<T>: Send + 'static {
    /// Sends the value or the errno.
    fn send(self, response: Result<T, Errno>);
}

/// Implements [`ReplyWith`] for each reply type, given its value type and the call that sends it.
macro_rules! replies {
    ($($kind:ident($response:ty): $reply:ident, $value:pat => $send:expr;)*) => {
        $(impl ReplyWith<$response> for $kind {
            fn send(self, response: Result<$response, Errno>) {
                let $reply = self;
                match response {
                    Ok($value) => $send,
                    Err(errno) => $reply.error(errno),
                }
            }
        })*
    };
}

replies! {
    ReplyEmpty(()): reply, () => reply.ok();
    ReplyEntry(FileAttr): reply, stat => reply.entry(&TTL, &stat, GENERATION);
    ReplyAttr(FileAttr): reply, stat => reply.attr(&TTL, &stat);
    ReplyStatx(FileAttr): reply, stat =>
        reply.statx(&TTL, &StatxAttr { btime: Some(stat.crtime), ..stat.into() });
    ReplyData(Vec<u8>): reply, bytes => reply.data(&bytes);
    // A vectored reply lets the kernel copy each part directly.
    ReplyData(Vec<Bytes>): reply, pieces => {
        let slices: Vec<IoSlice<'_>> = pieces.iter().map(|piece| IoSlice::new(piece)).collect();
        reply.data_vectored(&slices);
    };
    ReplyWrite(u32): reply, bytes => reply.written(bytes);
    ReplyCopyFileRange(u64): reply, bytes => reply.copied(bytes);
    ReplyLseek(u64): reply, offset => reply.offset(offset);
    ReplyOpen((Handle, FopenFlags)): reply, (file, flags) => reply.opened(FileHandle(file.0), flags);
    ReplyCreate((FileAttr, Handle, FopenFlags)): reply, (stat, file, flags) =>
        reply.created(&TTL, &stat, GENERATION, FileHandle(file.0), flags);
    ReplyStatfs(Usage): reply, usage => {
        let used = usage.used_bytes.div_ceil(BLOCK_BYTES.into());
        let free = usage.available_bytes / u64::from(BLOCK_BYTES);
        let files = usage.nodes + FREE_FILES;
        let total = used + free;
        reply.statfs(total, free, free, files, FREE_FILES, BLOCK_BYTES, NAME_MAX, BLOCK_BYTES);
    };
}

/// Replies to a getxattr or listxattr request with a value of at most `size` bytes. A `size` of 0
/// requests only the length. Source: getxattr(2).
pub(crate) fn reply_to_xattr(reply: ReplyXattr, size: u32, response: Result<Vec<u8>, Errno>) {
    match response {
        Ok(bytes) if size == 0 => reply.size(u32::try_from(bytes.len()).unwrap_or(u32::MAX)),
        Ok(bytes) if bytes.len() > size as usize => reply.error(Errno::ERANGE),
        Ok(bytes) => reply.data(&bytes),
        Err(errno) => reply.error(errno),
    }
}

impl DirectoryReply for ReplyDirectory {
    fn add(&mut self, cookie: u64, name: &OsStr, kind: FileType, stat: &FileAttr) -> bool {
        ReplyDirectory::add(self, stat.ino, cookie, kind, name)
    }
}

impl DirectoryReply for ReplyDirectoryPlus {
    fn add(&mut self, cookie: u64, name: &OsStr, _: FileType, stat: &FileAttr) -> bool {
        ReplyDirectoryPlus::add(self, cookie, name, &TTL, stat, GENERATION)
    }
}

/// Returns a negative lookup entry, which the kernel caches like a positive entry. See nodeid 0 in
/// `fuse_lookup_name`.
pub(crate) fn negative_entry() -> FileAttr {
    let ino = INodeNo(0);
    let time = SystemTime::UNIX_EPOCH;
    let kind = FileType::RegularFile;
    FileAttr {
        ino,
        size: 0,
        blocks: 0,
        atime: time,
        mtime: time,
        ctime: time,
        crtime: time,
        kind,
        perm: 0,
        nlink: 0,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: 0,
        flags: 0,
    }
}
