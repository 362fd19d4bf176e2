//! A FUSE server that does nothing but keep its files in memory. Its speed is the cost of the
//! kernel's requests, which no FUSE file system can avoid.
//!
//! The kernel checks permissions, and caches names, attributes and pages, as it does in a server's
//! mount. Modes, times and the errors that the workloads do not cause are left out.

use std::collections::{BTreeMap, HashMap};
use std::ffi::{OsStr, OsString};
use std::io;
use std::ops::Bound;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner,
    Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory,
    ReplyEmpty, ReplyEntry, ReplyOpen, ReplyWrite, Request, SecurityContext, SetAttr, WriteFlags,
};
use parking_lot::Mutex;

/// The contender's name.
pub const NAME: &str = "no-op FUSE";
/// With this first argument, the benchmark runs [`serve`] on its second argument.
pub const SERVE_ARGUMENT: &str = "serve-no-op-fuse";

/// How long the kernel may cache a reply.
const TTL: Duration = Duration::from_secs(3600);
/// Inode numbers are never reused.
const GENERATION: Generation = Generation(0);

/// Mounts an empty file system, and serves it until it is unmounted.
pub fn serve(mount_point: &Path) -> io::Result<()> {
    let owner = mount_point.metadata()?;
    let server = NoOpServer(Mutex::new(Tree {
        // The root is inode 1, so the first element is unused.
        nodes: vec![Node::new(FileType::Directory); 2],
        uid: owner.uid(),
        gid: owner.gid(),
    }));

    let mut config = fuser::Config::default();
    config.mount_options = vec![fuser::MountOption::DefaultPermissions];
    fuser::mount(server, mount_point, &config)
}

#[derive(Clone)]
struct Node {
    kind: FileType,
    content: Vec<u8>,
    children: HashMap<OsString, INodeNo>,
    /// The names of the children by inode number, which is also their offset in a listing.
    listing: BTreeMap<u64, OsString>,
}

impl Node {
    fn new(kind: FileType) -> Self {
        Self {
            kind,
            content: Vec::new(),
            children: HashMap::new(),
            listing: BTreeMap::new(),
        }
    }

    fn link(&mut self, name: &OsStr, ino: INodeNo) {
        self.children.insert(name.to_owned(), ino);
        self.listing.insert(ino.0, name.to_owned());
    }

    fn unlink(&mut self, name: &OsStr) -> INodeNo {
        let ino = self
            .children
            .remove(name)
            .expect("the kernel has looked it up");
        self.listing.remove(&ino.0);
        ino
    }
}

struct Tree {
    /// Indexed by inode number.
    nodes: Vec<Node>,
    /// The owner of all nodes.
    uid: u32,
    gid: u32,
}

impl Tree {
    fn node(&mut self, ino: INodeNo) -> &mut Node {
        &mut self.nodes[ino.0 as usize]
    }

    fn create(&mut self, parent: INodeNo, name: &OsStr, kind: FileType) -> FileAttr {
        let ino = INodeNo(self.nodes.len() as u64);
        self.nodes.push(Node::new(kind));
        self.node(parent).link(name, ino);
        self.attr(ino)
    }

    fn attr(&self, ino: INodeNo) -> FileAttr {
        let node = &self.nodes[ino.0 as usize];
        let size = node.content.len() as u64;
        FileAttr {
            ino,
            size,
            blocks: size.div_ceil(512),
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: node.kind,
            perm: 0o777,
            nlink: 1,
            uid: self.uid,
            gid: self.gid,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        }
    }
}

struct NoOpServer(Mutex<Tree>);

impl Filesystem for NoOpServer {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let mut tree = self.0.lock();
        match tree.node(parent).children.get(name).copied() {
            Some(ino) => reply.entry(&TTL, &tree.attr(ino), GENERATION),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&TTL, &self.0.lock().attr(ino));
    }

    fn setattr(
        &self,
        _: &Request,
        ino: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let mut tree = self.0.lock();
        if let Some(size) = changes.size {
            tree.node(ino).content.resize(size as usize, 0);
        }
        reply.attr(&TTL, &tree.attr(ino));
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _mode: Mode,
        _umask: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let attr = self.0.lock().create(parent, name, FileType::Directory);
        reply.entry(&TTL, &attr, GENERATION);
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _mode: Mode,
        _umask: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let attr = self.0.lock().create(parent, name, FileType::RegularFile);
        let flags = FopenFlags::FOPEN_KEEP_CACHE;
        reply.created(&TTL, &attr, GENERATION, FileHandle(0), flags);
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let mut tree = self.0.lock();
        let ino = tree.node(parent).unlink(name);
        tree.node(ino).content = Vec::new();
        reply.ok();
    }

    fn rmdir(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.unlink(req, parent, name, reply);
    }

    fn rename(
        &self,
        _: &Request,
        from: INodeNo,
        name: &OsStr,
        to: INodeNo,
        new_name: &OsStr,
        _: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let mut tree = self.0.lock();
        let ino = tree.node(from).unlink(name);
        tree.node(to).link(new_name, ino);
        reply.ok();
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        let flags = FopenFlags::FOPEN_KEEP_CACHE | FopenFlags::FOPEN_NOFLUSH;
        reply.opened(FileHandle(0), flags);
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut tree = self.0.lock();
        let rest = tree
            .node(ino)
            .content
            .get(offset as usize..)
            .unwrap_or_default();
        reply.data(&rest[..rest.len().min(size as usize)]);
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let mut tree = self.0.lock();
        let content = &mut tree.node(ino).content;
        let range = offset as usize..offset as usize + data.len();
        if content.len() < range.end {
            content.resize(range.end, 0);
        }
        content[range].copy_from_slice(data);
        reply.written(data.len() as u32);
    }

    /// Without this method, the kernel would skip a request that any real file system needs to
    /// report errors from close(2).
    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn readdir(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let nodes = &self.0.lock().nodes;
        let rest = (Bound::Excluded(offset), Bound::Unbounded);
        for (&child, name) in nodes[ino.0 as usize].listing.range(rest) {
            let is_full = reply.add(INodeNo(child), child, nodes[child as usize].kind, name);
            if is_full {
                break;
            }
        }
        reply.ok();
    }
}
