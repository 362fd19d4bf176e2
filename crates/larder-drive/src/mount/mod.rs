//! The mount, which takes changes from *unpublished* to *open*. It is the live view of a drive for the
//! kernel, with the unpublished changes of its open files.
//!
//! Within a mount, POSIX semantics hold. Every handle of a file sees every write at once, and a file that is
//! removed while it is open lives until its last handle is closed. All other doors see whole committed
//! versions. This view publishes a version at fsync(2) and close(2) ([`Mount::fsync`], [`Mount::flush`],
//! [`Mount::release`]).
//!
//! Another door may replace a file that is open here. Existing handles keep the content that they opened; the
//! next open gets the new content, under another [`Inode`]. If the file is open for writing here, the other
//! door is refused, because [`crate::FilesInUse`] lists such files. A device learns of a replacement at the
//! server only afterwards. Its writers then keep the old content, and their later changes are published in a
//! separate file next to the original. Changes that were made before, but not published, are committed
//! together with the version that they are based on, and the server answers with a conflict.
//!
//! The kernel does permission checks (`default_permissions`), path lookups, locks and the page cache. The
//! adapter removes set-id bits on a write by any user but root, as inode(7) demands (FUSE_HANDLE_KILLPRIV_V2
//! and FUSE_WRITE_KILL_SUIDGID; [`Mount::set_attrs`] with the new mode).
//!
//! Bounds: 80 MiB of memory for the written bytes of all files ([`MEMORY_MAX_BYTES`]). Beyond that, and for
//! random writes, each open file has a sparse staging file on the disk of the store.
//!
//! See `docs/design/mounts.md` and `docs/design/sync.md`.

mod attributes;
mod budget;
mod commit;
mod data;
mod file;
mod files;
mod final_commit;
mod id_blocks;
mod inodes;
mod live;
mod names;
mod open_manifests;
mod read;
mod replaced;
mod separate_file;
mod space;
mod staging;
mod stream;
mod table;
mod worker;

use crate::drive::unnamed_file;
use crate::{CommitEvent, Drive, Subscription, Usage, Worker};
use budget::Budget;
use file::{CutJob, SharedMountState, WorkingFile};
pub use inodes::{Inode, InodeTarget, Inodes};
use larder_core::Result;
use larder_store::CatalogChange;
use larder_store::catalog::Attrs;
pub use live::Xattr;
pub use read::{PartialRead, StartedRead};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use table::OpenFileTable;
use worker::Queue;

/// The memory limit for written bytes, for all files together.
pub const MEMORY_MAX_BYTES: usize = 80 << 20;

/// An open file, as the kernel refers to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Handle(pub u64);

impl Handle {
    /// Returns the place `offset` bytes after the start of the file.
    pub fn at(self, offset: u64) -> FileOffset {
        FileOffset { handle: self, offset }
    }
}

/// A place in an open file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileOffset {
    /// The open file.
    pub handle: Handle,
    /// The distance from the start of the file, in bytes.
    pub offset: u64,
}

/// The flags with which a file is opened. Source: open(2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpenFlags {
    /// O_RDONLY or O_RDWR.
    pub read: bool,
    /// O_WRONLY or O_RDWR.
    pub write: bool,
    /// O_TRUNC.
    pub truncate: bool,
}

impl OpenFlags {
    /// Returns true if a handle with these flags changes the file.
    fn change(self) -> bool {
        self.write || self.truncate
    }
}

/// The kind of node that [`Mount::make`] creates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MakeKind {
    /// An empty file, visible to all doors at once. Source: mknod(2).
    File,
    /// A folder.
    Folder,
    /// A symlink to this target.
    Symlink(Vec<u8>),
    /// A named pipe.
    Fifo,
    /// A socket.
    Socket,
    /// A character device of this number.
    CharDevice(u32),
    /// A block device of this number.
    BlockDevice(u32),
}

/// The permissions that a process requests for a new node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewMode {
    /// The mode, before the umask.
    pub mode: u16,
    /// The umask of the process. It has no effect in a folder with a default ACL.
    pub umask: u16,
}

impl From<u16> for NewMode {
    fn from(mode: u16) -> Self {
        Self { mode, umask: 0 }
    }
}

/// Flags of renameat2(2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenameFlags {
    /// No flag: an existing target is replaced.
    Replace,
    /// RENAME_NOREPLACE.
    NoReplace,
    /// RENAME_EXCHANGE.
    Exchange,
    /// RENAME_WHITEOUT: a character device with the number 0 takes the old name. With it, overlayfs marks a
    /// file of a lower layer as deleted.
    Whiteout {
        /// False with RENAME_NOREPLACE.
        replace: bool,
    },
}

impl RenameFlags {
    /// Returns true if an existing target is replaced.
    pub fn replace(self) -> bool {
        matches!(self, RenameFlags::Replace | RenameFlags::Whiteout { replace: true })
    }
}

/// Modes of fallocate(2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Allocate {
    /// The file reaches at least to the end of the range, and holes in the range count as allocated. If they
    /// fit on the disk, they are not reserved there: others may use the space first.
    Extend,
    /// FALLOC_FL_KEEP_SIZE: the same, but the file does not grow.
    KeepSize,
    /// FALLOC_FL_PUNCH_HOLE: the range becomes a hole; the size stays.
    PunchHole,
    /// FALLOC_FL_ZERO_RANGE: the range reads as zeros, and counts as allocated.
    ZeroRange {
        /// FALLOC_FL_KEEP_SIZE.
        keep_size: bool,
    },
}

/// The target of lseek(2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seek {
    /// SEEK_DATA.
    Data,
    /// SEEK_HOLE.
    Hole,
}

/// The live view of a drive, for its kernel mount. A drive has one at a time.
///
/// # Examples
/// ```rust
/// # use larder_core::{DrivePath, Name, NodeId};
/// # use larder_drive::{Actor, Clock, Door, Drive, DriveParts, DriveSettings, OpenFlags};
/// # use larder_store::KvCatalog;
/// # use larder_store::memory::{MemoryChunks, MemoryKv};
/// # use std::sync::Arc;
/// # let clock = Clock::system();
/// # let catalog = Arc::new(KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0))?);
/// # let random = |bytes: &mut [u8]| bytes.fill(7);
/// # let parts = DriveParts { chunks: Arc::new(MemoryChunks::default()), catalog, clock, random };
/// let drive = Drive::open(parts, DriveSettings::default())?;
/// let mount = drive.mount();
/// let actor = Actor::new(Door::Mount, 1000, 1000, "anna");
/// let flags = OpenFlags { read: true, write: true, truncate: false };
/// let (_, handle) = mount.create(&actor, (NodeId::ROOT, Name::new("note")?), 0o644, flags)?;
/// mount.write(handle, 0, b"milk")?;
/// assert_eq!(mount.read(handle, 0, 100)?.concat(), b"milk");
///
/// let path = DrivePath::parse("/note")?;
/// assert!(drive.resolve(&path).is_err()); // other doors see the file once it is published
/// mount.flush(handle)?;
/// assert_eq!(drive.reader(&drive.resolve(&path)?)?.read(0, usize::MAX)?, "milk");
/// mount.release(handle)?;
/// # Ok::<(), larder_core::Error>(())
/// ```
pub struct Mount {
    drive: Arc<Drive>,
    shared: Arc<SharedMountState>,
    table: Arc<OpenFileTable>,
    _changes: Subscription,
    _worker: Option<Worker<Queue<CutJob>>>,
}

impl Drive {
    /// Creates a live view. Dropping it loses uncommitted changes: call [`Mount::sync_all`] first.
    pub fn mount(self: &Arc<Self>) -> Mount {
        let (worker, queue) = Queue::start(WorkingFile::cut_on_worker);
        let table = Arc::new(OpenFileTable::new(self));
        let marked = table.clone();
        let mark = move |event: &CommitEvent<'_>| {
            for change in event.changes {
                if let CatalogChange::Content(id) | CatalogChange::Attrs(id) = change
                    && let Some(file) = marked.find(*id)
                {
                    file.stale.store(true, Ordering::Release);
                }
            }
        };
        let opened = table.clone();
        let expect_attrs = move |id, attrs: &Attrs| {
            if let Some(file) = opened.find(id) {
                file.live.lock().set_elsewhere(attrs);
            }
        };
        let changes = self.subscribers().add(Box::new(mark), None, Some(Box::new(expect_attrs)));
        let saving = Arc::downgrade(&table);
        self.unsaved()
            .add_retry(Box::new(move || saving.upgrade().inspect(|table| table.retry_unsaved()).is_some()));
        let holding = Arc::downgrade(&table);
        let forget_manifests = move || holding.upgrade().iter().for_each(|table| table.forget_manifests());
        let place = unnamed_file::place(self.settings());
        let shared = Arc::new(SharedMountState {
            drive: self.clone(),
            mount: changes.number,
            is_mirror: self.catalog().outbox().is_some(),
            budget: Arc::new(Budget::new(MEMORY_MAX_BYTES)),
            manifest_budget: Arc::new(Budget::new(self.settings().manifests_bytes)),
            forget_manifests: Box::new(forget_manifests),
            place,
            queue,
        });
        Mount { drive: self.clone(), shared, table, _changes: changes, _worker: worker }
    }
}

impl Mount {
    /// Returns the number of this mount among all mounts of its drive, which an [`crate::Actor`] and an
    /// [`CommitEvent`] carry. Never 0.
    pub fn number(&self) -> u64 {
        self.shared.mount
    }

    /// Returns the used and available space. Source: statvfs(3).
    pub fn stats(&self) -> Result<Usage> {
        self.drive.quota().usage()
    }
}
