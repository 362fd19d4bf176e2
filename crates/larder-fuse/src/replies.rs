//! Converts answers to fuser's replies. A new kind of answer needs a line in `replies!`. `errno` has
//! converted the errors before.

use crate::dir_cursor::DirectoryReply;
use bytes::Bytes;
use fuser::{
    Errno, FileAttr, FileHandle, FileType, FopenFlags, Generation, INodeNo, ReplyAttr, ReplyCreate,
    ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLseek, ReplyOpen,
    ReplyStatfs, ReplyStatx, ReplyWrite, ReplyXattr, StatxAttr,
};
use larder_drive::{Handle, Usage};
use std::ffi::OsStr;
use std::io::IoSlice;
use std::time::{Duration, SystemTime};

/// The time for which the kernel may cache names and attributes. It is notified of changes through other
/// doors at once, so this only limits the harm of a notification that it refused.
pub(crate) const TTL: Duration = Duration::from_secs(3600);
/// Ids are never reused, so one generation is enough. This also makes NFS file handles stable.
const GENERATION: Generation = Generation(0);
/// The block size that statfs(2) reports.
const BLOCK_BYTES: u32 = 4096;
/// The number of free inodes that statfs(2) reports. There is no limit.
const FREE_FILES: u64 = 1 << 40;

/// FS_IOC_GETFLAGS and FS_IOC_FSGETXATTR, with which lsattr asks for flags such as "immutable". No file has
/// any. Source: include/uapi/linux/fs.h.
const GET_FLAGS: [u32; 2] = [0x8008_6601, 0x801c_581f];

/// Answers an ioctl: a file has no flags, and no others are supported.
pub(crate) fn file_flags(reply: ReplyIoctl, command: u32, answer_bytes: u32) {
    if GET_FLAGS.contains(&command) {
        reply.ioctl(0, &vec![0; answer_bytes as usize]);
    } else {
        // The default, ENOSYS, would make the kernel reject every ioctl on this mount.
        reply.error(Errno::ENOTTY);
    }
}

/// A reply to a request whose answer is a `T`.
pub(crate) trait ReplyWith<T>: Send + 'static {
    /// Sends the answer, or its errno.
    fn send(self, answer: Result<T, Errno>);
}

/// Implements [`ReplyWith`] for replies, each with its answer and the call that sends it.
macro_rules! replies {
    ($($kind:ident($answer:ty): $reply:ident, $value:pat => $send:expr;)*) => {
        $(impl ReplyWith<$answer> for $kind {
            fn send(self, answer: Result<$answer, Errno>) {
                let $reply = self;
                match answer {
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
    // The kernel copies each piece from where it is.
    ReplyData(Vec<Bytes>): reply, pieces => {
        let slices: Vec<IoSlice<'_>> = pieces.iter().map(|piece| IoSlice::new(piece)).collect();
        reply.data_vectored(&slices);
    };
    ReplyWrite(u32): reply, bytes => reply.written(bytes);
    ReplyLseek(i64): reply, offset => reply.offset(offset);
    ReplyOpen((Handle, FopenFlags)): reply, (file, flags) => reply.opened(FileHandle(file.0), flags);
    ReplyCreate((FileAttr, Handle, FopenFlags)): reply, (stat, file, flags) =>
        reply.created(&TTL, &stat, GENERATION, FileHandle(file.0), flags);
    ReplyStatfs(Usage): reply, usage => {
        let used = usage.used_bytes.div_ceil(BLOCK_BYTES.into());
        let free = usage.available_bytes / u64::from(BLOCK_BYTES);
        let files = usage.nodes + FREE_FILES;
        reply.statfs(used + free, free, free, files, FREE_FILES, BLOCK_BYTES, 255, BLOCK_BYTES);
    };
}

/// Replies with a value of at most `size` bytes. A `size` of 0 requests only the length. Source: getxattr(2).
pub(crate) fn value(reply: ReplyXattr, size: u32, answer: Result<Vec<u8>, Errno>) {
    match answer {
        Ok(value) if size == 0 => reply.size(u32::try_from(value.len()).unwrap_or(u32::MAX)),
        Ok(value) if value.len() > size as usize => reply.error(Errno::ERANGE),
        Ok(value) => reply.data(&value),
        Err(errno) => reply.error(errno),
    }
}

impl DirectoryReply for ReplyDirectory {
    fn add(&mut self, number: u64, name: &OsStr, kind: FileType, stat: &FileAttr) -> bool {
        ReplyDirectory::add(self, stat.ino, number, kind, name)
    }
}

impl DirectoryReply for ReplyDirectoryPlus {
    fn add(&mut self, number: u64, name: &OsStr, _: FileType, stat: &FileAttr) -> bool {
        ReplyDirectoryPlus::add(self, stat.ino, number, name, &TTL, stat, GENERATION)
    }
}

/// Returns the reply for a name that does not exist, which the kernel caches like an existing one. Source:
/// fuse_lookup_name, nodeid 0.
pub(crate) fn nothing() -> FileAttr {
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
