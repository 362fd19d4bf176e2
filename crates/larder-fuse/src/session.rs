//! A mount from its start to its end: its threads, notifications and unmounting.

use crate::FuseOptions;
use crate::adapter::Adapter;
use crate::cache::invalidator::DriveAccess;
use crate::cache::notices::Notices;
use crate::mount::mount_stack::Attached;
use crate::mount::mountinfo::DeviceNumber;
use crate::mount::passed_mount::PassedMount;
use crate::mount::point::Point;
use crate::mount::supervisor::{SupervisedMount, Supervisor};
use crate::mount::{attach, mount_stack, mountinfo};
use crate::operation::Dispatcher;
use crate::owners::Owners;
use crate::threads::request_readers::RequestReaders;
use crate::view::View;
use fuser::Session;
use larder_core::{Error, Result};
use larder_drive::{CommitEvent, Drive, Subscription};
use larder_store::Catalog;
use parking_lot::{Condvar, Mutex};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

/// Grace period for processes that use a mount when it ends. After that, their requests are aborted. A
/// program that is asked to stop has 5 s in total.
const BUSY_WAIT: Duration = Duration::from_secs(2);
/// Time limit for the threads to end after the connection was aborted.
const CUT_WAIT: Duration = Duration::from_secs(30);
/// The maximum time that a change through another door waits until the kernel has been notified of names and
/// attributes, and the same again for pages. A notification takes some 20 µs; if one takes longer, a process
/// is holding it up.
const NOTIFY_WAIT: Duration = Duration::from_millis(100);
/// The most names in the root that are dropped one by one when all caches are invalidated.
const ROOT_NAMES_MAX: usize = 100_000;

/// A mounted drive. It can have several mount points. Dropping it unmounts all of them.
pub struct FuseMount {
    /// The first mount point.
    mountpoint: PathBuf,
    device: DeviceNumber,
    /// The source in the table of mounts.
    source: PathBuf,
    /// The folder that the mount hides; `None` if it is unknown.
    bare: Option<OwnedFd>,
    supervisor: Option<Arc<Supervisor>>,
    view: Arc<View>,
    readers: Arc<RequestReaders>,
    ended: Arc<EndFlag>,
    threads: Vec<JoinHandle<()>>,
    subscription: Option<Subscription>,
}

/// A flag that is set when the connection ends: by [`FuseMount::unmount`], by umount(8), or because it was
/// aborted.
#[derive(Default)]
struct EndFlag {
    ended: Mutex<bool>,
    changed: Condvar,
}

impl EndFlag {
    fn set(&self) {
        *self.ended.lock() = true;
        self.changed.notify_all();
    }

    fn wait(&self, limit: Option<Duration>) -> bool {
        let mut ended = self.ended.lock();
        match limit {
            None => self.changed.wait_while(&mut ended, |ended| !*ended),
            Some(limit) => {
                self.changed.wait_while_for(&mut ended, |ended| !*ended, limit);
            }
        }
        *ended
    }
}

/// Mounts `drive` at the folder `mountpoint` and serves it on its own threads.
///
/// # Errors
/// `Unsupported` if FUSE is not available (see [`crate::is_available`]); `Exists` if a live mount is there;
/// `NotEmpty` if the mount would hide files; errors of mount(2).
pub fn spawn(drive: &Arc<Drive>, mountpoint: &Path, options: &FuseOptions) -> Result<FuseMount> {
    let point = Point::for_mount(mountpoint)?;
    let attached = mount_stack::mount(&point, options)?;
    let mountpoint = point.path().to_path_buf();
    drop(point);
    serve(attached, None, View::new(drive.clone(), options), mountpoint.clone(), options)
        .inspect_err(|_| drop(attach::unmount(&mountpoint, true)))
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

/// Serves a connection. `of_root` is the supervisor that came with it, if root has mounted.
fn serve(
    attached: Attached,
    of_root: Option<Supervisor>,
    view: View,
    mountpoint: PathBuf,
    options: &FuseOptions,
) -> Result<FuseMount> {
    let Attached { connection, bare } = attached;
    let view = Arc::new(view);
    let failed = |e| Error::io(format!("serve the mount at {}", mountpoint.display()), e);
    let readers = Arc::new(RequestReaders::new(options.threads));
    let adapter = Adapter(Dispatcher::new(view.clone(), readers.clone()));
    let session = open_session(adapter, connection, options.threads).map_err(failed)?;
    let entry = mountinfo::mounted_at(&mountpoint).map_err(failed)?;
    let (device, source) = entry.map(|entry| (entry.device, entry.source)).unwrap_or_default();
    let notices = Notices::new(session.notifier(), view.mount.inodes().clone(), device);
    view.invalidator.connect(notices.clone());
    // Before the first request is answered, because the kernel keeps the answer until it is notified.
    let subscription = Some(subscribe(&view));
    let session = session.spawn().map_err(failed)?;
    let is_passed = of_root.is_some();
    let mut supervisor = of_root.map(Arc::new);
    if !is_passed {
        attach::widen_read_ahead(device);
    }
    if !is_passed && options.supervised {
        let [source, mountpoint] = [&source, &mountpoint].map(PathBuf::clone);
        let server = std::process::id();
        let mount = SupervisedMount { server, minor: device.minor, source, mountpoint, again: Vec::new() };
        supervisor = Some(Arc::new(Supervisor::start(&mount)?));
    }
    let ended = Arc::new(EndFlag::default());
    let end = ended.clone();
    let ending = view.clone();
    let supervising = supervisor.clone();
    let place = mountpoint.clone();
    let mut threads = vec![thread("larder-mount", move || {
        if let Err(error) = session.join() {
            tracing::error!(%error, "mount connection failed");
        }
        ending.end();
        if let Some(supervisor) = supervising {
            supervisor.end();
        }
        // An aborted mount stays in place. If it was unmounted, the dead mounts that it covered go, too. For
        // a server that may not unmount, root's supervisor has done this.
        let top = mountinfo::mounted_at(&place).ok().flatten();
        if !is_passed && top.is_some_and(|top| top.device != device) {
            mount_stack::sweep(&place);
        }
        end.set();
    })?];
    threads.extend(start_notifiers(&view, notices)?);
    probe_locks(&view, device);
    Ok(FuseMount {
        mountpoint,
        device,
        source,
        bare,
        supervisor,
        view,
        readers,
        ended,
        threads,
        subscription,
    })
}

fn open_session(adapter: Adapter, connection: OwnedFd, threads: usize) -> std::io::Result<Session<Adapter>> {
    let mut config = fuser::Config::default();
    config.n_threads = Some(threads);
    config.clone_fd = true;
    // The kernel decides who has access.
    Session::from_fd(adapter, connection, fuser::SessionACL::All, config)
}

/// Queues notifications of changes through other doors, which then wait for the kernel.
fn subscribe(view: &View) -> Subscription {
    let noting = view.invalidator.clone();
    let settling = view.invalidator.clone();
    let settle = move || {
        if !settling.flush(NOTIFY_WAIT) {
            tracing::debug!("kernel notification timed out");
        }
    };
    let note = Box::new(move |event: &CommitEvent<'_>| noting.note(event));
    view.drive.subscribers().subscribe(note, Some(Arc::new(settle)))
}

/// Starts the threads that notify the kernel of changes through other doors.
fn start_notifiers(view: &Arc<View>, notices: Notices) -> Result<[JoinHandle<()>; 2]> {
    let notifying = view.clone();
    let dropping = view.clone();
    Ok([
        thread("larder-notify", move || notifying.notify_kernel())?,
        thread("larder-pages", move || dropping.drop_pages(&notices))?,
    ])
}

fn thread(name: &str, work: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>> {
    let started = std::thread::Builder::new().name(name.to_owned()).spawn(work);
    started.map_err(|e| Error::io(format!("start thread {name}"), e))
}

/// Lets other doors check whether processes hold a lock on a file. The kernel manages these locks and lists
/// them.
fn probe_locks(view: &Arc<View>, device: DeviceNumber) {
    let invalidator = Arc::downgrade(&view.invalidator);
    let inodes = view.mount.inodes().clone();
    view.drive.files_in_use().add_probe(move |id| {
        let Some(invalidator) = invalidator.upgrade() else { return false };
        // A lock on a replaced content does not cover the current one.
        let inode = inodes.current(id);
        invalidator.is_open(inode) && mountinfo::is_locked(device, inode.0)
    });
}

impl View {
    /// Makes the threads return after the mount has ended.
    fn end(&self) {
        self.invalidator.end();
        self.names_pool.end();
        self.content_pool.end();
    }

    /// Notifies the kernel of changes through other doors, until the mount ends.
    fn notify_kernel(&self) {
        let catalog: &dyn Catalog = self.drive.catalog();
        let find = |id| catalog.node(id).ok();
        let refresh = |id| self.mount.refresh(id);
        let entries = |id| {
            let listed = catalog.list(id, None, ROOT_NAMES_MAX).unwrap_or_default();
            listed.into_iter().map(|entry| entry.name).collect()
        };
        self.invalidator.send(&DriveAccess { find: &find, entries: &entries, refresh: &refresh });
    }

    /// Drops outdated pages from the kernel's cache, until the mount ends.
    fn drop_pages(&self, notices: &Notices) {
        self.invalidator.pages.run(|id| self.mount.inodes().current(id), |inode| notices.pages(inode));
    }
}

impl FuseMount {
    /// Returns the first mount point, without symbolic links.
    pub fn mountpoint(&self) -> &Path {
        &self.mountpoint
    }

    /// Returns the paths at which the drive is mounted now. None are left after umount(8), although programs
    /// may still use the mount.
    pub fn places(&self) -> Result<Vec<PathBuf>> {
        mountinfo::places(self.device, &self.source).map_err(|e| Error::io("read /proc/self/mountinfo", e))
    }

    /// Returns true if root made the mount for this process.
    pub fn is_passed(&self) -> bool {
        self.supervisor.as_deref().is_some_and(Supervisor::is_of_root)
    }

    /// Returns the minor device number. Writing to `/sys/fs/fuse/connections/<minor>/abort` aborts the
    /// connection.
    pub fn minor(&self) -> u32 {
        self.device.minor
    }

    /// Counts the entries of the folder that the mount at `place` hides, up to [`crate::HIDDEN_MAX`]; `None`
    /// if unknown.
    pub fn hidden(&self, place: &Path) -> Option<usize> {
        match &self.bare {
            Some(bare) if place == self.mountpoint => {
                mount_stack::entries(bare).ok().map(|names| names.len())
            }
            _ => mount_stack::hidden_below(place),
        }
    }

    /// Waits until the mount has ended by [`FuseMount::unmount`], umount(8) or an aborted connection, or
    /// until `limit` has passed. Returns true if the mount has ended.
    pub fn wait(&self, limit: Option<Duration>) -> bool {
        self.ended.wait(limit)
    }

    /// Waits until the kernel has been notified of every earlier commit through another door. Returns false
    /// after `limit`.
    pub fn wait_notified(&self, limit: Duration) -> bool {
        self.view.invalidator.flush(limit)
    }

    /// Commits everything written so far.
    pub fn save(&self) -> Result<()> {
        self.view.mount.sync_all()
    }

    /// Unmounts, and commits everything that was written. If processes still use the mount, it disappears at
    /// once, and their requests fail after 2 s.
    pub fn unmount(mut self) -> Result<()> {
        self.end()
    }

    fn end(&mut self) -> Result<()> {
        let Some(subscription) = self.subscription.take() else { return Ok(()) };
        drop(subscription);
        self.readers.end();
        if !self.ended.wait(Some(Duration::ZERO)) {
            self.detach();
        }
        if let Some(supervisor) = &self.supervisor {
            supervisor.end();
        }
        if self.ended.wait(Some(Duration::ZERO)) || self.ended.wait(Some(CUT_WAIT)) {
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
        self.view.mount.save_last()
    }

    /// Unmounts. If the mount is still in use after a while, here or in a container that has a copy of it,
    /// aborts the connection.
    fn detach(&self) {
        let switch = attach::Switch::open(self.device.minor);
        match self.supervisor.as_ref().filter(|supervisor| supervisor.is_of_root()) {
            // If the mount stays in use, `Supervisor::end` aborts the connection.
            Some(supervisor) => supervisor.unmount(),
            None => {
                for place in self.places().unwrap_or_default() {
                    if let Err(error) = crate::unmount(&place) {
                        tracing::error!(%error, "unmounting failed");
                    }
                }
            }
        }
        if !self.ended.wait(Some(BUSY_WAIT))
            && let Some(switch) = switch
        {
            switch.cut();
        }
    }
}

impl Drop for FuseMount {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            tracing::error!(%error, "saving the last changes failed");
        }
    }
}
