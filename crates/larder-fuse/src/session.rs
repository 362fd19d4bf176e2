//! The lifecycle of a mount: starting its threads, subscribing to changes, and unmounting.

use crate::adapter::Adapter;
use crate::mount::mount_point::MountPoint;
use crate::mount::mount_stack::Attached;
use crate::mount::mountinfo::DeviceNumber;
use crate::mount::passed_mount::PassedMount;
use crate::mount::supervisor::{SupervisedMount, Supervisor};
use crate::mount::{attach, mount_stack, mountinfo};
use crate::operation::Dispatcher;
use crate::owners::Owners;
use crate::threads::poller::Poller;
use crate::threads::request_readers::RequestReaders;
use crate::view::SharedState;
use crate::views::{MountContent, ProjectFolders, Views, thread};
use crate::{FuseOptions, LocalUsers};
use fuser::Session;
use larder_core::{Error, Result};
use larder_drive::{InodeTarget, Mount};
use parking_lot::{Condvar, Mutex};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

/// Grace period for processes with open files in a mount when it is unmounted, after which their
/// requests are aborted. The whole shutdown has to finish within 5 s.
const BUSY_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// The grace period if no file is open, for example if a shell merely has its working directory in
/// the mount.
const IDLE_GRACE_PERIOD: Duration = Duration::from_millis(200);
/// How long to wait for the threads to exit after the connection is aborted.
const ABORT_TIMEOUT: Duration = Duration::from_secs(30);

/// A mounted drive. It can have several mount points. Dropping it unmounts all of them.
pub struct FuseMount {
    /// The first mount point.
    mountpoint: PathBuf,
    device: DeviceNumber,
    /// The source shown in the mount table.
    source: PathBuf,
    /// The folder that the mount hides; `None` if it is unknown.
    underlying: Option<OwnedFd>,
    supervisor: Option<Arc<Supervisor>>,
    views: Arc<Views>,
    readers: Arc<RequestReaders>,
    closed: Arc<ClosedFlag>,
    /// The thread that waits for the connection to close. `None` once the mount has shut down.
    thread: Option<JoinHandle<()>>,
}

/// Set when the connection closes, whether through [`FuseMount::unmount`], umount(8) or an abort.
#[derive(Default)]
struct ClosedFlag {
    closed: Mutex<bool>,
    changed: Condvar,
}

impl ClosedFlag {
    fn set(&self) {
        *self.closed.lock() = true;
        self.changed.notify_all();
    }

    fn is_set(&self) -> bool {
        *self.closed.lock()
    }

    /// Waits until the flag is set. Returns false if `timeout` passes first.
    fn wait(&self, timeout: Option<Duration>) -> bool {
        let mut closed = self.closed.lock();
        match timeout {
            None => self.changed.wait_while(&mut closed, |closed| !*closed),
            Some(timeout) => {
                self.changed
                    .wait_while_for(&mut closed, |closed| !*closed, timeout);
            }
        }
        *closed
    }
}

/// Mounts `content` at the folder `mountpoint` and serves it on its own threads.
///
/// # Errors
/// `Unsupported` if FUSE is not available (see [`crate::is_available`]); `Exists` if a live mount
/// is there; `NotEmpty` if the mount would hide files; errors of mount(2).
pub fn spawn(
    content: impl Into<MountContent>,
    mountpoint: &Path,
    options: &FuseOptions,
) -> Result<FuseMount> {
    let point = MountPoint::for_mount(mountpoint)?;
    let attached = mount_stack::mount(&point, options)?;
    let mountpoint = point.path().to_path_buf();
    drop(point);

    let served = serve(attached, None, content.into(), mountpoint.clone(), options);
    if served.is_err() {
        let _ = attach::unmount_lazily(&mountpoint);
    }
    served
}

/// Serves a mount of `content` that root made at `mountpoint`, a path without symbolic links. It
/// admits the group of this process, unless `options` admit everyone.
pub fn serve_passed(
    content: impl Into<MountContent>,
    passed: PassedMount,
    mountpoint: PathBuf,
    options: &FuseOptions,
) -> Result<FuseMount> {
    let (attached, supervisor) = passed.into_parts();
    serve(
        attached,
        Some(supervisor),
        content.into(),
        mountpoint,
        options,
    )
}

/// Serves a connection. If root made the mount, `root_supervisor` is the supervisor that root
/// passed along with the connection.
fn serve(
    attached: Attached,
    root_supervisor: Option<Supervisor>,
    content: MountContent,
    mountpoint: PathBuf,
    options: &FuseOptions,
) -> Result<FuseMount> {
    let Attached {
        connection,
        underlying,
    } = attached;
    let is_passed = root_supervisor.is_some();
    let mut shared = SharedState::new(options);
    if is_passed {
        shared.owners = Owners::shared();
        if options.users != LocalUsers::All {
            shared.users = LocalUsers::Group(rustix::process::getgid().as_raw());
        }
    }
    let views = Arc::new(Views::new(&content, shared, options)?);

    let to_error = |e| Error::io(format!("serve the mount at {}", mountpoint.display()), e);
    let readers = Arc::new(RequestReaders::new(options.threads));
    let adapter = Adapter(Dispatcher::new(
        views.clone(),
        readers.clone(),
        Poller::new(&connection),
    ));
    let session = open_session(adapter, connection, options.threads).map_err(to_error)?;

    let entry = mountinfo::mounted_at(&mountpoint).map_err(to_error)?;
    let (device, source) = entry
        .map(|entry| (entry.device, entry.source))
        .unwrap_or_default();
    let started = views
        .connect(session.notifier(), device, content)
        .and_then(|()| session.spawn().map_err(to_error));
    let session = started.inspect_err(|_| views.shut_down())?;

    let mut supervisor = root_supervisor.map(Arc::new);
    if !is_passed {
        attach::raise_read_ahead(device);
    }
    if !is_passed && options.supervised {
        let mount = SupervisedMount {
            server_pid: std::process::id(),
            minor: device.minor,
            source: source.clone(),
            mountpoint: mountpoint.clone(),
            remount_args: Vec::new(),
        };
        supervisor = Some(Arc::new(Supervisor::start(&mount)?));
    }

    let closed = Arc::new(ClosedFlag::default());
    let on_close = options.on_close.clone();
    let closed_flag = closed.clone();
    let session_views = views.clone();
    let session_supervisor = supervisor.clone();
    let path = mountpoint.clone();
    let session_thread = thread("larder-mount", move || {
        if let Err(error) = session.join() {
            tracing::error!(%error, "mount connection failed");
        }
        session_views.shut_down();
        if let Some(supervisor) = session_supervisor {
            supervisor.shut_down();
        }
        // If a different mount is now on top, ours was unmounted rather than aborted, so remove the
        // dead mounts that it covered. For a passed mount, root's supervisor has already done this.
        let top = mountinfo::mounted_at(&path).ok().flatten();
        if !is_passed && top.is_some_and(|top| top.device != device) {
            mount_stack::remove_dead_mounts(&path);
        }
        closed_flag.set();
        if let Some(waker) = on_close {
            waker.wake();
        }
    })?;

    Ok(FuseMount {
        mountpoint,
        device,
        source,
        underlying,
        supervisor,
        views,
        readers,
        closed,
        thread: Some(session_thread),
    })
}

fn open_session(
    adapter: Adapter,
    connection: OwnedFd,
    threads: usize,
) -> std::io::Result<Session<Adapter>> {
    let mut config = fuser::Config::default();
    config.n_threads = Some(threads);
    config.clone_fd = attach::can_clone(&connection);
    // The kernel decides who has access.
    Session::from_fd(adapter, connection, fuser::SessionACL::All, config)
}

impl FuseMount {
    /// Returns the first mount point, without symbolic links.
    pub fn mountpoint(&self) -> &Path {
        &self.mountpoint
    }

    /// Returns the drive's current mount points. The list is empty after umount(8), even if
    /// processes are still using the mount.
    pub fn mount_points(&self) -> Result<Vec<PathBuf>> {
        mountinfo::mount_points(self.device, &self.source)
            .map_err(|e| Error::io("read /proc/self/mountinfo", e))
    }

    /// Returns the list of projects, or `None` if the mount shows a single drive.
    pub fn project_folders(&self) -> Option<ProjectFolders> {
        let has_projects = self.views.has_projects();
        has_projects.then(|| ProjectFolders(self.views.clone()))
    }

    /// Returns true if root made the mount for this process.
    pub fn is_passed(&self) -> bool {
        self.supervisor
            .as_deref()
            .is_some_and(Supervisor::is_started_by_root)
    }

    /// Returns the minor device number. Writing to `/sys/fs/fuse/connections/<minor>/abort` aborts
    /// the connection.
    pub fn minor(&self) -> u32 {
        self.device.minor
    }

    /// Counts the entries in the folder that the mount at `path` hides, up to
    /// [`crate::MAX_HIDDEN_ENTRIES`]; `None` if unknown.
    pub fn hidden_entries(&self, path: &Path) -> Option<usize> {
        match &self.underlying {
            Some(underlying) if path == self.mountpoint => mount_stack::entries(underlying)
                .ok()
                .map(|names| names.len()),
            _ => mount_stack::count_hidden_entries(path),
        }
    }

    /// Waits until the connection is closed by [`FuseMount::unmount`], umount(8) or an abort.
    /// Returns false if `timeout` passes first.
    pub fn wait(&self, timeout: Option<Duration>) -> bool {
        self.closed.wait(timeout)
    }

    /// Waits until the kernel has been notified of every earlier commit from other frontends.
    /// Returns false if `timeout` passes first.
    pub fn wait_notified(&self, timeout: Duration) -> bool {
        let views = self.views.all();
        views.iter().all(|view| view.invalidator.flush(timeout))
    }

    /// Returns the number of files that are open for writing, in all projects.
    pub fn count_written_files(&self) -> usize {
        let views = self.views.all();
        views
            .iter()
            .map(|view| view.mount.count_written_files())
            .sum()
    }

    /// Commits everything written so far.
    pub fn save(&self) -> Result<()> {
        self.for_each_mount(Mount::sync_all)
    }

    /// Runs `save` for each drive, even after a failure, and returns the first error.
    fn for_each_mount(&self, save: fn(&Mount) -> Result<()>) -> Result<()> {
        let mut outcome = Ok(());
        for view in self.views.all() {
            let saved = save(&view.mount);
            outcome = outcome.and(saved);
        }
        outcome
    }

    /// Unmounts, and commits everything that was written. If processes still use the mount, it
    /// disappears at once, and their requests fail after at most 2 s.
    pub fn unmount(mut self) -> Result<()> {
        self.shut_down()
    }

    fn shut_down(&mut self) -> Result<()> {
        let Some(session_thread) = self.thread.take() else {
            // `unmount` has already shut down, and the mount is now being dropped.
            return Ok(());
        };
        self.views.unsubscribe();
        self.readers.shut_down();
        if !self.closed.is_set() {
            self.detach();
        }
        if let Some(supervisor) = &self.supervisor {
            supervisor.shut_down();
        }

        if self.views.top.shared.is_disconnected.load(Ordering::SeqCst) {
            // The connection could not be aborted, so its threads keep running and cannot be
            // joined. Only wait for pending notifications, because this process cannot exit while
            // a thread is notifying the kernel.
            self.wait_notified(ABORT_TIMEOUT);
        } else if self.closed.wait(Some(ABORT_TIMEOUT)) {
            self.views.join_tasks();
            for thread in [session_thread]
                .into_iter()
                .chain(self.views.take_threads())
            {
                if thread.join().is_err() {
                    tracing::error!("mount thread panicked");
                }
            }
        } else {
            tracing::error!(mountpoint = %self.mountpoint.display(), "mount threads did not stop");
        }

        self.for_each_mount(Mount::final_sync)
    }

    /// Unmounts. If the mount is still in use after a grace period, aborts the connection. It may
    /// be in use by local processes, or by a container that has a copy of the mount.
    fn detach(&self) {
        let abort_file = attach::AbortFile::open(self.device.minor);
        match &self.supervisor {
            // If the mount stays in use, `Supervisor::shut_down` aborts the connection.
            Some(supervisor) if supervisor.is_started_by_root() => supervisor.unmount(),
            _ => {
                for path in self.mount_points().unwrap_or_default() {
                    if let Err(error) = crate::unmount(&path) {
                        tracing::error!(%error, "failed to unmount");
                    }
                }
            }
        }

        let mut grace_period = IDLE_GRACE_PERIOD;
        for view in self.views.all() {
            for inode in view.invalidator.open_inodes() {
                grace_period = BUSY_GRACE_PERIOD;
                // Dropping a file's pages makes the kernel send the changes that were made through
                // mmap(2).
                if let InodeTarget::Current(id) = view.mount.inodes().find(inode) {
                    view.invalidator.pages.push(id);
                }
            }
        }

        if self.closed.wait(Some(grace_period)) {
            return;
        }
        if let Some(abort_file) = abort_file {
            abort_file.abort();
        } else if !self.is_passed() {
            // Nobody can abort the connection, so reject its further requests instead.
            self.views
                .top
                .shared
                .is_disconnected
                .store(true, Ordering::SeqCst);
        }
    }
}

impl Drop for FuseMount {
    fn drop(&mut self) {
        if let Err(error) = self.shut_down() {
            tracing::error!(%error, "failed to save the last changes");
        }
    }
}
