//! The state shared by all requests for one drive. `names`, `content`, `attributes`, `listing` and
//! `xattrs` implement the request handlers as methods on `View`.

use crate::cache::invalidator::Invalidator;
use crate::dir_cursor::OpenFolders;
use crate::errno::{Failure, FuseResult};
use crate::moved_nodes::MovedNodes;
use crate::owners::Owners;
use crate::requests::RequestMetrics;
use crate::running_executables::RunningExecutables;
use crate::stat::to_file_attr;
use crate::threads::blocking_pool::{self, BlockingPool};
use crate::trash_folders::{ShownItem, TrashNode, Trashes};
use crate::unlinked_inodes::UnlinkedInodes;
use crate::writers::Writers;
use crate::{FolderCommand, FuseOptions, LocalUsers, ProjectMover, ThumbnailProvider};
use fuser::{FileAttr, INodeNo};
use larder_core::{Error, ErrorKind, Name, Node, NodeId, ProjectNumber};
use larder_drive::{Drive, Inode, InodeTarget, Mount, Usage, privileges};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// A command that a user has sent to a folder.
pub(crate) struct SentCommand {
    pub(crate) folder: u64,
    pub(crate) command: Vec<u8>,
}

/// What all views of a connection share.
#[derive(Clone)]
pub(crate) struct SharedState {
    /// The threads for requests about names that may wait for a server.
    pub(crate) names_pool: Arc<BlockingPool>,
    /// The threads for requests about content that may wait for another machine.
    pub(crate) content_pool: Arc<BlockingPool>,
    pub(crate) requests: Arc<RequestMetrics>,
    /// True if this process had to abort the connection but lacked permission. Requests then fail
    /// as if the connection had been aborted.
    pub(crate) is_disconnected: Arc<AtomicBool>,
    pub(crate) owners: Owners,
    pub(crate) users: LocalUsers,
    /// See [`FuseOptions::allow_idmap`].
    pub(crate) allows_idmap: bool,
    /// The handler for user commands.
    pub(crate) command: Option<FolderCommand>,
}

impl SharedState {
    pub(crate) fn new(options: &FuseOptions) -> Self {
        Self {
            names_pool: BlockingPool::new(blocking_pool::MAX_NAME_THREADS),
            content_pool: BlockingPool::new(blocking_pool::MAX_CONTENT_THREADS),
            requests: options.requests.clone(),
            is_disconnected: Arc::default(),
            owners: Owners::from_options(options),
            users: options.users,
            allows_idmap: options.allow_idmap,
            command: options.command,
        }
    }
}

/// Where a view's root is in its mount.
pub(crate) enum Place {
    /// At the root of a mount of one drive. This top folder is not shown, except for its trashes.
    Alone(Weak<View>),
    /// At the root of a mount of these projects.
    Top(TopFolder),
    /// In a top folder.
    Project(ProjectPlace),
}

/// One of the projects in a mount.
pub(crate) struct ProjectPlace {
    pub(crate) top: Weak<View>,
    pub(crate) number: ProjectNumber,
    pub(crate) mover: Arc<dyn ProjectMover>,
}

/// The contents of the root of a mount of several projects.
#[derive(Default)]
pub(crate) struct TopFolder {
    pub(crate) projects: RwLock<Vec<(Name, Arc<View>)>>,
    pub(crate) trashes: Trashes,
}

/// What processes may do in a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    ReadWrite,
    /// Nothing can be changed, except through files that are already open for writing.
    ReadOnly,
    /// The project is no longer shown. Its files can only be closed.
    Hidden,
}

/// A mounted drive plus its FUSE-specific state.
pub(crate) struct View {
    pub(crate) drive: Arc<Drive>,
    pub(crate) mount: Mount,
    pub(crate) shared: SharedState,
    pub(crate) place: Place,
    access: RwLock<Access>,
    pub(crate) folders: OpenFolders,
    pub(crate) unlinked_inodes: UnlinkedInodes,
    pub(crate) moved_nodes: MovedNodes,
    pub(crate) invalidator: Arc<Invalidator>,
    pub(crate) running_executables: RunningExecutables,
    pub(crate) writers: Writers,
    /// Threads whose last open was rejected because the content had been replaced.
    pub(crate) rejected_threads: Mutex<HashSet<u32>>,
    pub(crate) thumbnails: Mutex<Option<Arc<dyn ThumbnailProvider>>>,
    /// The files that Nemo is about to open for a thumbnail, with a monotonic deadline.
    pub(crate) thumbnail_fallbacks: Mutex<HashMap<NodeId, Duration>>,
    /// Commands whose responses have not been read yet, keyed by uid and thread.
    pub(crate) commands: Mutex<BTreeMap<(u32, u32), SentCommand>>,
    /// True once a file with set-id bits or capabilities was found. Until then, writes need not
    /// check for them.
    has_privileges: AtomicBool,
}

impl View {
    /// Creates the view of `mount`, which is a mount of `drive`.
    pub(crate) fn new(
        drive: Arc<Drive>,
        mut mount: Mount,
        shared: SharedState,
        place: Place,
    ) -> Self {
        mount.start_autosaving();
        let invalidator = Arc::new(Invalidator::new(mount.number()));
        Self {
            drive,
            mount,
            shared,
            place,
            access: RwLock::new(Access::ReadWrite),
            folders: OpenFolders::default(),
            unlinked_inodes: UnlinkedInodes::default(),
            moved_nodes: MovedNodes::default(),
            invalidator,
            running_executables: RunningExecutables::default(),
            writers: Writers::default(),
            rejected_threads: Mutex::default(),
            thumbnails: Mutex::default(),
            thumbnail_fallbacks: Mutex::default(),
            commands: Mutex::default(),
            has_privileges: AtomicBool::new(false),
        }
    }

    pub(crate) fn access(&self) -> Access {
        *self.access.read()
    }

    /// Returns the access to an inode. The top folder is read-only, except for `info` in a trash.
    pub(crate) fn access_at(&self, ino: u64) -> Access {
        if self.top_folder().is_none() {
            return self.access();
        }
        let id = self.node_id(ino).unwrap_or(NodeId::ROOT);
        let is_info = |id| matches!(self.trash_node(id), Some(TrashNode::Info(_)));
        let is_in_info = || self.mount.node(id).is_ok_and(|node| is_info(node.parent));

        match self.trash_node(id) {
            Some(TrashNode::Info(_)) => Access::ReadWrite,
            Some(_) => Access::ReadOnly,
            None if id == NodeId::ROOT => Access::ReadOnly,
            None if is_in_info() => Access::ReadWrite,
            // The item has left the trash. ESTALE makes the kernel find the restored file instead.
            None => Access::Hidden,
        }
    }

    /// Returns what a node stands for, if it is part of a trash.
    pub(crate) fn trash_node(&self, id: NodeId) -> Option<TrashNode> {
        self.top_folder()?.trashes.nodes.read().get(&id).cloned()
    }

    /// Returns the trashed file or folder that a node stands for, if any.
    pub(crate) fn shown_item(&self, id: NodeId) -> Option<Arc<ShownItem>> {
        match self.trash_node(id)? {
            TrashNode::Item(shown) => Some(shown),
            _ => None,
        }
    }

    /// Like [`View::shown_item`], for an inode.
    pub(crate) fn trashed(&self, ino: u64) -> Option<Arc<ShownItem>> {
        self.top_folder()?;
        self.shown_item(self.node_id(ino).ok()?)
    }

    /// Returns true if the entries of the folder `ino` are trashed items.
    pub(crate) fn holds_trashed(&self, ino: u64) -> bool {
        match self.trash_node(self.folder(ino)) {
            Some(TrashNode::Entries(_)) => true,
            Some(TrashNode::Item(shown)) => shown.item.node.is_folder(),
            _ => false,
        }
    }

    pub(crate) fn set_access(&self, access: Access) {
        *self.access.write() = access;
    }

    pub(crate) fn top_folder(&self) -> Option<&TopFolder> {
        match &self.place {
            Place::Top(top) => Some(top),
            Place::Alone(_) | Place::Project(_) => None,
        }
    }

    /// Returns the projects in this view's root, which only the top folder has.
    pub(crate) fn projects(&self) -> Vec<(Name, Arc<View>)> {
        match self.top_folder() {
            Some(top) => top.projects.read().clone(),
            None => Vec::new(),
        }
    }

    /// Returns the project that `node` stands for, if it is an entry of the top folder.
    fn project_at(&self, node: &Node) -> Option<Arc<View>> {
        if node.parent != NodeId::ROOT {
            return None;
        }
        let projects = self.top_folder()?.projects.read();
        let name = node.name.as_ref()?;
        let (_, view) = projects.iter().find(|(listed, _)| listed == name)?;
        Some(view.clone())
    }

    /// Returns the attributes of the folder that contains `folder`.
    pub(crate) fn parent_attr(&self, folder: &Node) -> larder_core::Result<FileAttr> {
        if folder.id == NodeId::ROOT
            && let Place::Project(project) = &self.place
            && let Some(top) = project.top.upgrade()
        {
            return Ok(top.attr(&top.mount.node(NodeId::ROOT)?));
        }
        Ok(self.attr(&self.mount.node(folder.parent)?))
    }

    /// Returns the used and available space. The top folder reports that of its first project.
    pub(crate) fn usage(&self) -> larder_core::Result<Usage> {
        match self.projects().first() {
            Some((_, project)) => project.mount.stats(),
            None => self.mount.stats(),
        }
    }

    /// Returns true if some of the drive's data may be on other machines. On a server, this becomes
    /// true once the project has device-hosted content. The top folder's trashes show the data of
    /// the projects.
    pub(crate) fn may_fetch(&self) -> bool {
        self.drive.is_remote() || self.drive.hosted().is_enabled() || self.top_folder().is_some()
    }

    /// Returns the attributes of `node`, to be sent to the kernel.
    pub(crate) fn attr(&self, node: &Node) -> FileAttr {
        let Some(project) = self.project_at(node) else {
            return self.attr_with_inode(node, self.mount.inodes().current(node.id));
        };

        // If the project's root cannot be read, the requests for its inode report the error.
        let root = project.mount.node(NodeId::ROOT);
        let inode = project.mount.inodes().current(NodeId::ROOT);
        project.attr_with_inode(root.as_ref().unwrap_or(node), inode)
    }

    /// Returns the attributes of `node`, reported with the inode number `inode`.
    pub(crate) fn attr_with_inode(&self, node: &Node, inode: Inode) -> FileAttr {
        let has_set_id_bits = node.mode & 0o6000 != 0;
        if has_set_id_bits && !self.may_have_privileges() {
            self.has_privileges.store(true, Ordering::Relaxed);
        }
        let stat = self.shared.owners.apply(FileAttr {
            ino: INodeNo(inode.0),
            ..to_file_attr(node)
        });
        if self.is_restricted_top_folder(node.id) {
            return self.shared.users.restrict_top_folder(stat);
        }
        stat
    }

    /// Returns true for the folder at the mount point, if its mode has to keep other users out.
    pub(crate) fn is_restricted_top_folder(&self, id: NodeId) -> bool {
        id == NodeId::ROOT
            && matches!(self.shared.users, LocalUsers::Group(_))
            && !matches!(self.place, Place::Project(_))
    }

    /// Returns the node of `inode` for a request that modifies it. Fails for an inode whose content
    /// was replaced.
    pub(crate) fn node_for_write(&self, inode: u64) -> FuseResult<NodeId> {
        Ok(self.mount.node_for_write(Inode(inode))?)
    }

    /// Returns the folder with this inode number.
    pub(crate) fn folder(&self, inode: u64) -> NodeId {
        self.mount.inodes().folder(Inode(inode))
    }

    /// Returns the node of `inode`, even if the inode refers to replaced content.
    pub(crate) fn node_id(&self, inode: u64) -> FuseResult<NodeId> {
        match self.mount.inodes().find(Inode(inode)) {
            InodeTarget::Current(id) | InodeTarget::Replaced(id) => Ok(id),
            InodeTarget::Unknown => Err(fuser::Errno::ESTALE.into()),
        }
    }

    /// Returns true if the kernel may not know the newest change of a node yet.
    pub(crate) fn is_stale(&self, id: NodeId) -> bool {
        // Check the drive first. Once it no longer reports a commit as pending, that commit has
        // reached `invalidator`.
        self.drive.subscribers().has_pending_notification() || self.invalidator.is_stale(id)
    }

    /// Returns true if a folder was deleted and the kernel may not know that yet. Callers then
    /// return ESTALE, so that the kernel looks up the path again. The path may now refer to another
    /// folder, because same-named folders created on two devices are merged.
    pub(crate) fn is_outdated_folder(&self, id: NodeId) -> bool {
        self.is_stale(id) && self.mount.node(id).is_ok_and(|folder| folder.nlink == 0)
    }

    /// Converts an error of a request that creates a name in `folder`.
    pub(crate) fn creation_failure(&self, folder: NodeId, error: Error) -> Failure {
        if error.kind() == ErrorKind::NotFound && self.is_outdated_folder(folder) {
            return fuser::Errno::ESTALE.into();
        }
        error.into()
    }

    /// Sets `has_privileges` if a file being opened for writing has capabilities, which its mode
    /// does not reveal.
    pub(crate) fn detect_capabilities(&self, id: NodeId) {
        let has_capabilities =
            || privileges::has_capabilities(self.drive.catalog(), id).unwrap_or(true);
        if !self.may_have_privileges() && has_capabilities() {
            self.has_privileges.store(true, Ordering::Relaxed);
        }
    }

    /// Records that an extended attribute was set on a file.
    pub(crate) fn record_xattr(&self, name: &[u8]) {
        if name == privileges::CAPABILITY {
            self.has_privileges.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn may_have_privileges(&self) -> bool {
        self.has_privileges.load(Ordering::Relaxed)
    }
}
