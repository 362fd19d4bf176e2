//! The live view of a drive for a kernel mount, which includes the unpublished changes of open
//! files.
//!
//! Within a mount, POSIX semantics apply. Every handle sees every write immediately, and an
//! unlinked file stays usable until its last handle is closed. Other frontends see only complete,
//! committed versions. A new version is published on fsync(2) and close(2) ([`Mount::fsync`],
//! [`Mount::flush`], [`Mount::release`]). Until then, [`Mount::autosave`] protects the changes
//! against a crash.
//!
//! Another frontend may replace a file that is open for reading. Existing handles keep the content
//! that they opened, and the next open gets the new content under a new [`Inode`]. Replacing a file
//! that is open for writing is rejected (see [`crate::FilesInUse`]).
//!
//! A device only learns of a replacement on the server after the fact. Its writers then keep the
//! old content, and their later changes are published as a separate file next to the original.
//! Unpublished changes made before that point are committed with their base version, and the server
//! responds with a conflict.
//!
//! The kernel handles permission checks (`default_permissions`), path resolution, locks and the
//! page cache. The FUSE adapter clears set-id bits when a non-root user writes, as inode(7)
//! requires, by calling [`Mount::set_attrs`] with the new mode (see `FUSE_HANDLE_KILLPRIV_V2` and
//! `FUSE_WRITE_KILL_SUIDGID`).
//!
//! Written data may use up to 80 MiB of memory across all files ([`MAX_MEMORY_BYTES`]). Beyond
//! that, and for random writes, each open file uses a sparse staging file on the store's disk.
//!
//! See `docs/design/mounts.md` and `docs/design/sync.md`.

mod attributes;
mod autosave;
mod commit;
mod data;
mod files;
mod final_commit;
mod group;
mod id_blocks;
mod incomplete;
mod inodes;
mod live_attrs;
mod names;
mod open_manifests;
mod read;
mod replaced;
mod separate_file;
mod space;
mod staging;
mod stream;
mod table;
mod trash;
mod worker;
mod working_file;

use crate::drive::temp_file;
use crate::{CommitEvent, Drive, Subscription, Usage, Worker};
pub use autosave::autosaved_files;
pub use autosave::has_autosaves;
use group::GroupBlocks;
pub use group::TOP_FOLDER;
use id_blocks::IdBlocks;
use inodes::Numbering;
pub use inodes::{Inode, InodeTarget, Inodes};
use larder_core::{MemoryBudget, ProjectNumber, Result, Stop};
use larder_store::CatalogChange;
use larder_store::catalog::Attrs;
use larder_store::workers::Task;
pub use live_attrs::Xattr;
pub use names::Renamed;
use parking_lot::{Mutex, RwLock};
pub use read::{PartialRead, StartedRead};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use table::OpenFileTable;
use worker::Queue;
use working_file::{ChunkJob, SharedMountState, WorkingFile};

/// The memory limit for buffered writes, across all files.
pub const MAX_MEMORY_BYTES: usize = 80 << 20;

/// A handle to an open file, as passed to the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Handle(pub u64);

impl Handle {
    /// Returns the position `offset` bytes into this file.
    pub fn at(self, offset: u64) -> FileOffset {
        FileOffset {
            handle: self,
            offset,
        }
    }
}

/// A position in an open file.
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
    fn is_modifying(self) -> bool {
        self.write || self.truncate
    }
}

/// The kind of node that [`Mount::make`] creates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MakeKind {
    /// An empty file that is immediately visible to all frontends, as with mknod(2).
    File,
    /// A folder.
    Folder,
    /// A symlink to this target.
    Symlink(Vec<u8>),
    /// A named pipe.
    Fifo,
    /// A socket.
    Socket,
    /// A character device with this device number.
    CharDevice(u32),
    /// A block device with this device number.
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
    /// `RENAME_WHITEOUT`: leaves a character device with device number 0 at the old name. overlayfs
    /// uses this to mark a lower-layer file as deleted.
    Whiteout {
        /// Whether an existing target is replaced. False if `RENAME_NOREPLACE` is also set.
        replace: bool,
    },
}

impl RenameFlags {
    /// Returns true if an existing target is replaced.
    pub fn replace(self) -> bool {
        matches!(
            self,
            RenameFlags::Replace | RenameFlags::Whiteout { replace: true }
        )
    }
}

/// Modes of fallocate(2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Allocate {
    /// Extends the file to at least the end of the range, and counts holes in the range as
    /// allocated. The space must be available, but is not reserved on disk, so other writers may
    /// use it first.
    Extend,
    /// `FALLOC_FL_KEEP_SIZE`: like `Extend`, but does not change the file size.
    KeepSize,
    /// `FALLOC_FL_PUNCH_HOLE`: the range becomes a hole, and the file size does not change.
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

/// The live view of a drive that backs a kernel mount. A drive has one such view at a time.
///
/// # Examples
/// ```rust
/// # use larder_core::{DrivePath, Name, NodeId};
/// # use larder_drive::{Actor, Clock, Frontend, Drive, DriveDeps, DriveSettings, OpenFlags};
/// # use larder_store::KvCatalog;
/// # use larder_store::memory::{MemoryChunks, MemoryKv};
/// # use std::sync::Arc;
/// # let clock = Clock::system();
/// # let catalog = Arc::new(KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0))?);
/// # let random = |bytes: &mut [u8]| bytes.fill(7);
/// # let parts = DriveDeps { chunks: Arc::new(MemoryChunks::default()), catalog, clock, random };
/// let drive = Drive::open(parts, DriveSettings::default())?;
/// let mount = drive.mount();
/// let actor = Actor::new(Frontend::Mount, 1000, 1000, "anna");
/// let flags = OpenFlags { read: true, write: true, truncate: false };
/// let (_, handle) = mount.create(&actor, (NodeId::ROOT, Name::new("note")?), 0o644, flags)?;
/// mount.write(handle, 0, b"milk")?;
/// assert_eq!(mount.read(handle, 0, 100)?.concat(), b"milk");
///
/// let path = DrivePath::parse("/note")?;
/// assert!(drive.resolve(&path).is_err()); // hidden from other frontends until published
/// mount.flush(handle)?;
/// assert_eq!(drive.reader(&drive.resolve(&path)?)?.read(0, usize::MAX)?, "milk");
/// mount.release(handle)?;
/// # Ok::<(), larder_core::Error>(())
/// ```
pub struct Mount {
    drive: Arc<Drive>,
    shared: Arc<SharedMountState>,
    table: Arc<OpenFileTable>,
    autosaver: Option<Worker<Stop>>,
    _subscription: Subscription,
    _worker: Option<Worker<Queue<ChunkJob>>>,
}

impl Drive {
    /// Creates a live view, and recovers the files that were open during a crash. Dropping the view
    /// loses uncommitted changes: call [`Mount::sync_all`] first.
    pub fn mount(self: &Arc<Self>) -> Mount {
        let numbering = Numbering::Alone(IdBlocks::load(self));
        self.mount_with(numbering, MemoryBudget::new(MAX_MEMORY_BYTES))
    }

    /// Like [`Drive::mount`], for a drive in memory that shares the kernel mount of a single other
    /// drive. See [`Inode::is_auxiliary`].
    pub fn auxiliary_mount(self: &Arc<Self>) -> Mount {
        self.mount_with(Numbering::Auxiliary, MemoryBudget::new(MAX_MEMORY_BYTES))
    }

    fn mount_with(self: &Arc<Self>, numbering: Numbering, budget: MemoryBudget) -> Mount {
        let (worker, queue) = Queue::start(WorkingFile::chunk_on_worker);
        let table = Arc::new(OpenFileTable::new(Inodes::new(numbering)));

        let commit_table = table.clone();
        let mark_stale = move |event: &CommitEvent<'_>| {
            for change in event.changes {
                if let CatalogChange::Content(id) | CatalogChange::Attrs(id) = change
                    && let Some(file) = commit_table.find(*id)
                {
                    file.stale.store(true, Ordering::Release);
                }
            }
            let is_from_mount = event.mount != 0;
            if !is_from_mount {
                separate_file::follow_copies(&commit_table, event.changes);
            }
        };
        let attrs_table = table.clone();
        let expect_attrs = move |id, attrs: &Attrs| {
            if let Some(file) = attrs_table.find(id) {
                file.live.lock().expect_external_attrs(attrs);
            }
        };
        let subscription =
            self.subscribers()
                .add(Box::new(mark_stale), None, Some(Box::new(expect_attrs)));

        let writer_table = Arc::downgrade(&table);
        let has_writer = move |id| Some(writer_table.upgrade()?.has_writer(id));
        self.files_in_use()
            .add_mount(subscription.number, has_writer);

        let retry_table = Arc::downgrade(&table);
        self.unsaved().add_retry(Box::new(move || {
            let Some(table) = retry_table.upgrade() else {
                return false;
            };
            table.retry_unsaved();
            true
        }));

        let manifest_table = Arc::downgrade(&table);
        let evict_manifests = move || {
            if let Some(table) = manifest_table.upgrade() {
                table.evict_manifests();
            }
        };

        let staging_dir = temp_file::staging_dir(self.settings());
        let shared = Arc::new(SharedMountState {
            drive: self.clone(),
            mount: subscription.number,
            is_mirror: self.catalog().outbox().is_some(),
            budget,
            manifest_budget: MemoryBudget::new(self.settings().manifest_memory_bytes),
            evict_manifests: Box::new(evict_manifests),
            staging_dir,
            queue,
            autosave_task: Task::new(&autosave::POOL),
            incomplete_lock: Mutex::default(),
            publications: RwLock::default(),
        });
        let mount = Mount {
            drive: self.clone(),
            shared,
            table,
            autosaver: None,
            _subscription: subscription,
            _worker: worker,
        };
        mount.recover();
        mount
    }
}

/// Creates the mounts of the projects that one kernel mount shows side by side. They get distinct
/// inode numbers, and share [`MAX_MEMORY_BYTES`].
pub struct MountGroup {
    blocks: Arc<GroupBlocks>,
    budget: MemoryBudget,
}

impl MountGroup {
    /// Creates a group that stores its inode numbers in `drive`. A drive can store the numbers of
    /// only one group at a time.
    pub fn new(drive: &Arc<Drive>) -> Self {
        Self {
            blocks: Arc::new(GroupBlocks::load(drive)),
            budget: MemoryBudget::new(MAX_MEMORY_BYTES),
        }
    }

    /// Like [`Drive::mount`], for the drive of `project`, or of [`TOP_FOLDER`].
    pub fn mount(&self, project: ProjectNumber, drive: &Arc<Drive>) -> Mount {
        let numbering = Numbering::InGroup(self.blocks.clone(), project);
        drive.mount_with(numbering, self.budget.clone())
    }

    /// Returns the project that `inode` belongs to, or `None` if the number was never assigned.
    pub fn project_of(&self, inode: Inode) -> Option<ProjectNumber> {
        let (project, _) = self.blocks.find(inode.0)?;
        Some(project)
    }
}

impl Mount {
    /// Returns the nonzero number that identifies this mount in an [`crate::Actor`] or a
    /// [`CommitEvent`]. It is unique within the drive.
    pub fn number(&self) -> u64 {
        self.shared.mount
    }

    /// Returns the number of files that are open for writing.
    pub fn count_written_files(&self) -> usize {
        self.table.count_written()
    }

    /// Returns the used and available space. Source: statvfs(3).
    pub fn stats(&self) -> Result<Usage> {
        self.drive.quota().usage()
    }
}
