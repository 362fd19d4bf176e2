//! What a connection serves: one drive, or several projects as the folders of a read-only top
//! folder.
//!
//! Each drive has a [`View`], and the inode number of a request says which one it is for. The top
//! folder is the root of a small drive in memory, which has an empty folder for each project. Its
//! view reports the project's root in place of that folder, so the kernel sends all requests below
//! it to the project.
//!
//! See `docs/design/mounts.md`.

use crate::cache::invalidator::DriveAccess;
use crate::cache::notifier::KernelNotifier;
use crate::mount::mountinfo::{self, DeviceNumber};
use crate::view::{Access, Place, ProjectPlace, SharedState, TopFolder, View};
use crate::{FuseOptions, ProjectMover, ThumbnailProvider};
use fuser::Notifier;
use larder_core::{Error, Name, NodeId, ProjectNumber, Result};
use larder_drive::{
    Actor, CommitEvent, Drive, DriveDeps, DriveSettings, Frontend, Inode, MakeKind, MountGroup,
    Subscription, TOP_FOLDER,
};
use larder_store::catalog::Attrs;
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{Catalog, KvCatalog};
use parking_lot::{Mutex, RwLock};
use std::collections::HashMap;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

/// How long a commit from another frontend waits for the kernel to be notified of names and
/// attributes, and again for pages. A notification normally takes about 20 µs, so a longer delay
/// means that a process is blocking it.
const NOTIFY_TIMEOUT: Duration = Duration::from_millis(100);
/// Maximum number of root entries to invalidate individually when all caches are dropped.
const MAX_ROOT_NAMES: usize = 100_000;
/// The permissions of the top folder, which nobody can change.
const TOP_MODE: u16 = 0o555;

/// The files that a mount shows.
pub enum MountContent {
    /// The files of one drive.
    Drive(Arc<Drive>),
    /// A folder for each project. [`ProjectFolders::set`] changes the list later.
    Projects {
        /// The drive in which the mount stores its inode numbers.
        settings: Arc<Drive>,
        /// The projects to start with.
        folders: Vec<ProjectFolder>,
        /// Carries out renames between the projects.
        mover: Arc<dyn ProjectMover>,
    },
}

impl From<&Arc<Drive>> for MountContent {
    fn from(drive: &Arc<Drive>) -> Self {
        Self::Drive(drive.clone())
    }
}

/// A project in a mount of several projects.
pub struct ProjectFolder {
    /// Identifies the project, also after a rename and in later mounts. A number always comes with
    /// the same `drive`.
    pub number: ProjectNumber,
    /// The name of the folder, which must be unique in the list.
    pub name: Name,
    /// The project's files.
    pub drive: Arc<Drive>,
    /// True if changes fail with EROFS.
    pub is_read_only: bool,
    /// Takes the place of [`FuseOptions::thumbnails`].
    pub thumbnails: Option<Arc<dyn ThumbnailProvider>>,
}

/// Changes the projects that a mount shows.
pub struct ProjectFolders(pub(crate) Arc<Views>);

impl ProjectFolders {
    /// Shows exactly `folders`. Processes that still use another project get ESTALE until it is
    /// shown again. Does nothing once the mount has ended.
    ///
    /// # Errors
    /// Errors from starting threads.
    pub fn set(&self, folders: Vec<ProjectFolder>) -> Result<()> {
        self.0.set_projects(folders)
    }
}

/// The views of one connection.
pub(crate) struct Views {
    /// The view of the mount's root.
    pub(crate) top: Arc<View>,
    /// The top folder that holds the trashes of a mount of a single drive.
    hidden_top: Option<Arc<View>>,
    /// `None` if the mount shows a single drive.
    group: Option<Group>,
    /// Every project that was ever shown. A view is never replaced, because the kernel may still
    /// hold its file handles.
    projects: RwLock<HashMap<ProjectNumber, Arc<View>>>,
    /// `None` before the connection is open, and after it has closed.
    kernel: Mutex<Option<Kernel>>,
}

/// What the projects of a mount share.
struct Group {
    mounts: MountGroup,
    mover: Arc<dyn ProjectMover>,
}

/// The means to tell the kernel about changes from other frontends.
struct Kernel {
    notifier: Notifier,
    device: DeviceNumber,
    subscriptions: Vec<Subscription>,
}

impl Views {
    /// Creates the view of the mount's root. The projects of `content` are added by
    /// [`Views::connect`].
    pub(crate) fn new(
        content: &MountContent,
        shared: SharedState,
        options: &FuseOptions,
    ) -> Result<Self> {
        let (top, hidden_top, group) = match content {
            MountContent::Drive(drive) => {
                let memory = top_drive(drive)?;
                let mount = memory.auxiliary_mount();
                let place = Place::Top(TopFolder::default());
                let hidden_top = Arc::new(View::new(memory, mount, shared.clone(), place));

                let place = Place::Alone(Arc::downgrade(&hidden_top));
                let view = Arc::new(View::new(drive.clone(), drive.mount(), shared, place));
                *view.thumbnails.lock() = options.thumbnails.clone();
                if let Some(top) = hidden_top.top_folder() {
                    *top.projects.write() = vec![(Name::new("project")?, view.clone())];
                }
                (view, Some(hidden_top), None)
            }
            MountContent::Projects {
                settings, mover, ..
            } => {
                let group = Group {
                    mounts: MountGroup::new(settings),
                    mover: mover.clone(),
                };
                let drive = top_drive(settings)?;
                let mount = group.mounts.mount(TOP_FOLDER, &drive);
                let attrs = Attrs {
                    mode: Some(TOP_MODE),
                    ..Attrs::default()
                };
                mount.set_attrs(&own_actor(), NodeId::ROOT, attrs)?;

                let view = View::new(drive, mount, shared, Place::Top(TopFolder::default()));
                (Arc::new(view), None, Some(group))
            }
        };

        Ok(Self {
            top,
            hidden_top,
            group,
            projects: RwLock::default(),
            kernel: Mutex::default(),
        })
    }

    /// Starts notifying the kernel of changes. Call this before handling the first request, because
    /// the kernel caches replies until it is notified.
    pub(crate) fn connect(
        &self,
        notifier: Notifier,
        device: DeviceNumber,
        content: MountContent,
    ) -> Result<()> {
        *self.kernel.lock() = Some(Kernel {
            notifier,
            device,
            subscriptions: Vec::new(),
        });
        // The kernel has cached nothing yet, so the first projects need no notifications.
        if let MountContent::Projects { folders, .. } = content {
            self.set_projects(folders)?;
        }

        let mut kernel = self.kernel.lock();
        let kernel = kernel.as_mut().expect("the kernel was set above");
        if let Some(hidden_top) = &self.hidden_top {
            self.start_notifying(hidden_top, kernel)?;
        }
        self.start_notifying(&self.top, kernel)
    }

    /// Returns true if the mount shows several projects.
    pub(crate) fn has_projects(&self) -> bool {
        self.group.is_some()
    }

    /// Returns the view that an inode belongs to.
    pub(crate) fn find(&self, ino: u64) -> Option<Arc<View>> {
        let Some(group) = &self.group else {
            if Inode(ino).is_auxiliary() {
                return self.hidden_top.clone();
            }
            return Some(self.top.clone());
        };
        match group.mounts.project_of(Inode(ino))? {
            TOP_FOLDER => Some(self.top.clone()),
            project => self.projects.read().get(&project).cloned(),
        }
    }

    /// Returns all views, including those of projects that are no longer shown.
    pub(crate) fn all(&self) -> Vec<Arc<View>> {
        let mut views: Vec<Arc<View>> = self.projects.read().values().cloned().collect();
        views.push(self.top.clone());
        views.extend(self.hidden_top.clone());
        views
    }

    fn set_projects(&self, folders: Vec<ProjectFolder>) -> Result<()> {
        // This lock also keeps two updates apart.
        let mut kernel = self.kernel.lock();
        let (Some(kernel), Some(group), Place::Top(top)) =
            (kernel.as_mut(), &self.group, &self.top.place)
        else {
            return Ok(());
        };

        let listed = &top.projects;
        let mut wanted = Vec::new();
        for folder in folders {
            let view = self.project_view(&folder, group, kernel)?;
            view.set_access(if folder.is_read_only {
                Access::ReadOnly
            } else {
                Access::ReadWrite
            });
            *view.thumbnails.lock() = folder.thumbnails;
            wanted.push((folder.name, view));
        }

        // An empty folder must never be visible in place of its project, so it is removed before
        // its entry in `listed`, and created after it.
        let actor = own_actor();
        let before = listed.read().clone();
        let old_names = names_by_view(&before);
        let new_names = names_by_view(&wanted);
        for (name, view) in &before {
            let new_name = new_names.get(&Arc::as_ptr(view));
            if new_name.is_none() {
                view.set_access(Access::Hidden);
            }
            if new_name != Some(&name) {
                self.top.mount.rmdir(&actor, NodeId::ROOT, name)?;
            }
        }
        *listed.write() = wanted.clone();
        for (name, view) in &wanted {
            if old_names.get(&Arc::as_ptr(view)) != Some(&name) {
                let location = (NodeId::ROOT, name.clone());
                self.top
                    .mount
                    .make(&actor, location, MakeKind::Folder, TOP_MODE)?;
            }
        }
        Ok(())
    }

    /// Returns the view of a project, creating it if necessary.
    fn project_view(
        &self,
        folder: &ProjectFolder,
        group: &Group,
        kernel: &mut Kernel,
    ) -> Result<Arc<View>> {
        if let Some(view) = self.projects.read().get(&folder.number) {
            return Ok(view.clone());
        }

        let view = Arc::new(View::new(
            folder.drive.clone(),
            group.mounts.mount(folder.number, &folder.drive),
            self.top.shared.clone(),
            Place::Project(ProjectPlace {
                top: Arc::downgrade(&self.top),
                number: folder.number,
                mover: group.mover.clone(),
            }),
        ));
        self.projects.write().insert(folder.number, view.clone());
        self.start_notifying(&view, kernel)?;
        Ok(view)
    }

    /// Subscribes a view to the commits of its drive, and starts the tasks that pass them on.
    fn start_notifying(&self, view: &Arc<View>, kernel: &mut Kernel) -> Result<()> {
        let inodes = view.mount.inodes().clone();
        let notifier = KernelNotifier::new(kernel.notifier.clone(), inodes, kernel.device);
        view.invalidator.connect(notifier.clone());

        let notify_view = view.clone();
        let notify_step = move || {
            notify_kernel(&notify_view);
            None
        };
        let pages_view = view.clone();
        let pages_step = move || {
            drop_pages(&pages_view, &notifier);
            None
        };
        let to_error = |e| Error::io("start a thread that notifies the kernel", e);
        let invalidator = &view.invalidator;
        invalidator.task.attach(notify_step).map_err(to_error)?;
        invalidator
            .pages
            .task
            .attach(pages_step)
            .map_err(to_error)?;

        kernel.subscriptions.push(subscribe(view));
        register_lock_probe(view, kernel.device);
        Ok(())
    }

    /// Stops following the drives, and accepts no more projects.
    pub(crate) fn unsubscribe(&self) {
        let kernel = self.kernel.lock().take();
        drop(kernel);
    }

    /// Stops the background threads after the connection has closed.
    pub(crate) fn shut_down(&self) {
        self.unsubscribe();
        for view in self.all() {
            view.invalidator.shut_down();
        }
        self.top.shared.names_pool.shut_down();
        self.top.shared.content_pool.shut_down();
    }

    /// Waits for the tasks that notify the kernel to end, after [`Views::shut_down`].
    pub(crate) fn join_tasks(&self) {
        for view in self.all() {
            view.invalidator.task.detach();
            view.invalidator.pages.task.detach();
        }
    }

    /// Takes the thread handles, so that they can be joined after [`Views::shut_down`].
    pub(crate) fn take_threads(&self) -> Vec<JoinHandle<()>> {
        let mut threads = self.top.shared.names_pool.take_threads();
        threads.extend(self.top.shared.content_pool.take_threads());
        threads
    }
}

fn names_by_view(list: &[(Name, Arc<View>)]) -> HashMap<*const View, &Name> {
    list.iter()
        .map(|(name, view)| (Arc::as_ptr(view), name))
        .collect()
}

/// Creates the drive whose root is the top folder. It has the clock of `sibling`.
fn top_drive(sibling: &Drive) -> Result<Arc<Drive>> {
    let Actor { uid, gid, .. } = own_actor();
    let catalog = KvCatalog::open(MemoryKv::default(), sibling.now(), (uid, gid))?;
    let deps = DriveDeps {
        chunks: Arc::new(MemoryChunks::default()),
        catalog: Arc::new(catalog),
        clock: sibling.clock().clone(),
        random: sibling.random_source(),
    };
    let settings = DriveSettings {
        chunk_cache_bytes: 0,
        ..DriveSettings::default()
    };
    Drive::open(deps, settings)
}

/// Returns the actor that changes the top folder. The kernel is notified of its changes, because
/// they do not come from the mount.
fn own_actor() -> Actor {
    let uid = rustix::process::getuid().as_raw();
    let gid = rustix::process::getgid().as_raw();
    Actor::new(Frontend::Api, uid, gid, "")
}

/// Subscribes the invalidator to commits. Commits from other frontends then wait until the kernel
/// has been notified.
fn subscribe(view: &Arc<View>) -> Subscription {
    let invalidator = view.invalidator.clone();
    let settle = move || {
        if !invalidator.flush(NOTIFY_TIMEOUT) {
            tracing::debug!("kernel notification timed out");
        }
    };

    let invalidator = view.invalidator.clone();
    let on_commit = Box::new(move |event: &CommitEvent<'_>| invalidator.record_commit(event));
    view.drive
        .subscribers()
        .subscribe(on_commit, Some(Arc::new(settle)))
}

/// Starts a thread with this name.
pub(crate) fn thread(name: &str, work: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>> {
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

/// Notifies the kernel of changes from other frontends.
fn notify_kernel(view: &View) {
    let catalog: &dyn Catalog = view.drive.catalog();
    let find = |id| catalog.node(id).ok();
    let refresh = |id| view.mount.refresh(id);
    let entries = |id| {
        let listed = catalog.list(id, None, MAX_ROOT_NAMES).unwrap_or_default();
        listed.into_iter().map(|entry| entry.name).collect()
    };
    view.invalidator.run(&DriveAccess {
        find: &find,
        entries: &entries,
        refresh: &refresh,
    });
}

/// Drops stale pages from the kernel's cache.
fn drop_pages(view: &View, notifier: &KernelNotifier) {
    view.invalidator.pages.run(
        |id| view.mount.inodes().current(id),
        |inode| notifier.invalidate_pages(inode),
    );
}
