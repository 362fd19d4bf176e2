//! The lifecycle of a mount: starting its threads, subscribing to changes, and unmounting.

use crate::FuseOptions;
use crate::adapter::Adapter;
use crate::cache::invalidator::DriveAccess;
use crate::cache::notifier::KernelNotifier;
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
use crate::view::View;
use fuser::Session;
use larder_core::{Error, Result};
use larder_drive::{CommitEvent, Drive, InodeTarget, Subscription};
use larder_store::Catalog;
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
/// How long a commit from another frontend waits for the kernel to be notified of names and
/// attributes, and again for pages. A notification normally takes about 20 µs, so a longer delay
/// means that a process is blocking it.
const NOTIFY_TIMEOUT: Duration = Duration::from_millis(100);
/// Maximum number of root entries to invalidate individually when all caches are dropped.
const MAX_ROOT_NAMES: usize = 100_000;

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
    view: Arc<View>,
    readers: Arc<RequestReaders>,
    closed: Arc<ClosedFlag>,
    threads: Vec<JoinHandle<()>>,
    subscription: Option<Subscription>,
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

/// Mounts `drive` at the folder `mountpoint` and serves it on its own threads.
///
/// # Errors
/// `Unsupported` if FUSE is not available (see [`crate::is_available`]); `Exists` if a live mount
/// is there; `NotEmpty` if the mount would hide files; errors of mount(2).
pub fn spawn(drive: &Arc<Drive>, mountpoint: &Path, options: &FuseOptions) -> Result<FuseMount> {
    let point = MountPoint::for_mount(mountpoint)?;
    let attached = mount_stack::mount(&point, options)?;
    let mountpoint = point.path().to_path_buf();
    drop(point);

    let view = View::new(drive.clone(), options);
    let served = serve(attached, None, view, mountpoint.clone(), options);
    if served.is_err() {
        let _ = attach::unmount_lazily(&mountpoint);
    }
    served
}

/// Serves a mount of `drive` that root made at `mountpoint`, a path without symbolic links.
pub fn serve_passed(
    drive: &Arc<Drive>,
    passed: PassedMount,
    mountpoint: PathBuf,
    options: &FuseOptions,
) -> Result<FuseMount> {
    let mut view = View::new(drive.clone(), options);
    view.owners = Owners::shared();
    let (attached, supervisor) = passed.into_parts();
    serve(attached, Some(supervisor), view, mountpoint, options)
}

/// Serves a connection. If root made the mount, `root_supervisor` is the supervisor that root
/// passed along with the connection.
fn serve(
    attached: Attached,
    root_supervisor: Option<Supervisor>,
    view: View,
    mountpoint: PathBuf,
    options: &FuseOptions,
) -> Result<FuseMount> {
    let Attached {
        connection,
        underlying,
    } = attached;
    let view = Arc::new(view);
    let to_error = |e| Error::io(format!("serve the mount at {}", mountpoint.display()), e);
    let readers = Arc::new(RequestReaders::new(options.threads));
    let adapter = Adapter(Dispatcher::new(
        view.clone(),
        readers.clone(),
        Poller::new(&connection),
    ));
    let session = open_session(adapter, connection, options.threads).map_err(to_error)?;

    let entry = mountinfo::mounted_at(&mountpoint).map_err(to_error)?;
    let (device, source) = entry
        .map(|entry| (entry.device, entry.source))
        .unwrap_or_default();
    let notifier = KernelNotifier::new(session.notifier(), view.mount.inodes().clone(), device);
    view.invalidator.connect(notifier.clone());

    // Subscribe before handling the first request, because the kernel caches replies until it is
    // notified.
    let subscription = Some(subscribe(&view));
    let session = session.spawn().map_err(to_error)?;

    let is_passed = root_supervisor.is_some();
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
    let closed_flag = closed.clone();
    let session_view = view.clone();
    let session_supervisor = supervisor.clone();
    let path = mountpoint.clone();
    let mut threads = vec![thread("larder-mount", move || {
        if let Err(error) = session.join() {
            tracing::error!(%error, "mount connection failed");
        }
        session_view.shut_down();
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
    })?];
    threads.extend(start_notifiers(&view, notifier)?);
    register_lock_probe(&view, device);

    Ok(FuseMount {
        mountpoint,
        device,
        source,
        underlying,
        supervisor,
        view,
        readers,
        closed,
        threads,
        subscription,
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

/// Subscribes the invalidator to commits. Commits from other frontends then wait until the kernel
/// has been notified.
fn subscribe(view: &View) -> Subscription {
    let recording_invalidator = view.invalidator.clone();
    let flushing_invalidator = view.invalidator.clone();
    let settle = move || {
        if !flushing_invalidator.flush(NOTIFY_TIMEOUT) {
            tracing::debug!("kernel notification timed out");
        }
    };
    let on_commit =
        Box::new(move |event: &CommitEvent<'_>| recording_invalidator.record_commit(event));
    view.drive
        .subscribers()
        .subscribe(on_commit, Some(Arc::new(settle)))
}

/// Starts the threads that notify the kernel of changes from other frontends.
fn start_notifiers(view: &Arc<View>, notifier: KernelNotifier) -> Result<[JoinHandle<()>; 2]> {
    let notify_view = view.clone();
    let pages_view = view.clone();
    Ok([
        thread("larder-notify", move || notify_view.notify_kernel())?,
        thread("larder-pages", move || pages_view.drop_pages(&notifier))?,
    ])
}

fn thread(name: &str, work: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>> {
    let started = std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(work);
    started.map_err(|e| Error::io(format!("start thread {name}"), e))
}

/// Lets other frontends check whether a process holds a lock on a file. The kernel manages these
/// locks and lists them in /proc/locks.
fn register_lock_probe(view: &Arc<View>, device: DeviceNumber) {
    let invalidator = Arc::downgrade(&view.invalidator);
    let inodes = view.mount.inodes().clone();
    view.drive.files_in_use().add_probe(move |id| {
        let Some(invalidator) = invalidator.upgrade() else {
            return false;
        };
        // A lock on replaced content does not cover the current content.
        let inode = inodes.current(id);
        invalidator.is_open(inode) && mountinfo::is_locked(device, inode.0)
    });
}

impl View {
    /// Stops the background threads after the connection has closed.
    fn shut_down(&self) {
        self.invalidator.shut_down();
        self.names_pool.shut_down();
        self.content_pool.shut_down();
    }

    /// Notifies the kernel of changes from other frontends, until unmount.
    fn notify_kernel(&self) {
        let catalog: &dyn Catalog = self.drive.catalog();
        let find = |id| catalog.node(id).ok();
        let refresh = |id| self.mount.refresh(id);
        let entries = |id| {
            let listed = catalog.list(id, None, MAX_ROOT_NAMES).unwrap_or_default();
            listed.into_iter().map(|entry| entry.name).collect()
        };
        self.invalidator.run(&DriveAccess {
            find: &find,
            entries: &entries,
            refresh: &refresh,
        });
    }

    /// Drops stale pages from the kernel's cache, until unmount.
    fn drop_pages(&self, notifier: &KernelNotifier) {
        self.invalidator.pages.run(
            |id| self.mount.inodes().current(id),
            |inode| notifier.invalidate_pages(inode),
        );
    }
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
        self.view.invalidator.flush(timeout)
    }

    /// Commits everything written so far.
    pub fn save(&self) -> Result<()> {
        self.view.mount.sync_all()
    }

    /// Unmounts, and commits everything that was written. If processes still use the mount, it
    /// disappears at once, and their requests fail after at most 2 s.
    pub fn unmount(mut self) -> Result<()> {
        self.shut_down()
    }

    fn shut_down(&mut self) -> Result<()> {
        let Some(subscription) = self.subscription.take() else {
            // `unmount` has already shut down, and the mount is now being dropped.
            return Ok(());
        };
        drop(subscription);
        self.readers.shut_down();
        if !self.closed.is_set() {
            self.detach();
        }
        if let Some(supervisor) = &self.supervisor {
            supervisor.shut_down();
        }

        if self.view.is_disconnected.load(Ordering::SeqCst) {
            // The connection could not be aborted, so its threads keep running and cannot be
            // joined. Only wait for pending notifications, because this process cannot exit while
            // a thread is notifying the kernel.
            self.view.invalidator.flush(ABORT_TIMEOUT);
        } else if self.closed.wait(Some(ABORT_TIMEOUT)) {
            let pools = [&self.view.names_pool, &self.view.content_pool];
            let pooled = pools.into_iter().flat_map(|pool| pool.take_threads());
            for thread in self.threads.drain(..).chain(pooled) {
                if thread.join().is_err() {
                    tracing::error!("mount thread panicked");
                }
            }
        } else {
            tracing::error!(mountpoint = %self.mountpoint.display(), "mount threads did not stop");
        }

        self.view.mount.final_sync()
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

        let open_inodes = self.view.invalidator.open_inodes();
        let grace_period = if open_inodes.is_empty() {
            IDLE_GRACE_PERIOD
        } else {
            BUSY_GRACE_PERIOD
        };
        for inode in open_inodes {
            // Dropping a file's pages makes the kernel send the changes that were made through
            // mmap(2).
            if let InodeTarget::Current(id) = self.view.mount.inodes().find(inode) {
                self.view.invalidator.pages.push(id);
            }
        }

        if self.closed.wait(Some(grace_period)) {
            return;
        }
        if let Some(abort_file) = abort_file {
            abort_file.abort();
        } else if !self.is_passed() {
            // Nobody can abort the connection, so reject its further requests instead.
            self.view.is_disconnected.store(true, Ordering::SeqCst);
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
