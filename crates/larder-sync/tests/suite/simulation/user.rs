//! The user of a simulated device.

use super::content::content;
use super::link::Link;
use super::{ROOT, name, time};
use larder_core::{
    ErrorKind, Location, Name, Node, NodeContent, NodeId, NodeKind, Result, Timestamp,
};
use larder_drive::{
    Actor, Destination, Drive, Frontend, Handle, Mount, OpenFlags, RenameFlags, WriteTarget,
};
use larder_store::catalog::{Attrs, Commit, NewNode, Replace, Unlink};
use larder_store::{Catalog, Durability, Op};
use larder_sync::Mirror;
use larder_testkit::Random;
use larder_testkit::faulty::Faults;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The name prefix of the files that both users save with the same content. Random actions never
/// change these files.
pub const IDENTICAL_PREFIX: &str = "equal";
/// Maximum number of attempts to list a tree. No sequence of faults lasts this long.
const MAX_LIST_ATTEMPTS: usize = 10_000;

const WRITING: OpenFlags = OpenFlags {
    read: true,
    write: true,
    truncate: false,
};

/// A node with its parent and name. The root has neither.
type VisibleNode = (Node, Option<Location>);

/// A user of a device.
#[derive(Clone)]
pub struct User {
    link: Arc<Link>,
    mirror: Arc<Mirror>,
    drive: Arc<Drive>,
    actor: Actor,
    mount: Arc<Mount>,
    /// A file that an earlier action opened in the mount for writing.
    open_file: Arc<Mutex<Option<OpenFile>>>,
    faults: Faults,
    /// The number of the content that the current action replaces. The user may be unable to see
    /// that content, because the server has removed its folder.
    replaced: Arc<Mutex<Option<u64>>>,
    /// The folder used by an earlier action. A process may still be working in the folder even
    /// though it has since been removed.
    previous_folder: Arc<Mutex<NodeId>>,
    /// Set if a store may return an error for a call that took effect.
    pub may_lose_responses: Arc<AtomicBool>,
}

struct OpenFile {
    handle: Handle,
    id: NodeId,
    /// The name under which the file was opened.
    at: Location,
    /// True if the user has since removed or replaced the file.
    is_removed: bool,
}

/// Result of a user's action.
#[derive(Debug)]
pub struct ActionOutcome {
    /// Numbers of the contents that the user saw before and after the action.
    pub seen: [BTreeSet<u64>; 2],
    /// Number of the content that was accepted, and its file.
    pub accepted: Result<Option<(u64, NodeId)>>,
}

fn is_identical_file(at: &Location) -> bool {
    at.1.as_bytes().starts_with(IDENTICAL_PREFIX.as_bytes())
}

impl User {
    /// Creates the user of a device whose stores have `faults`.
    pub fn new(link: Arc<Link>, mirror: Arc<Mirror>, drive: Arc<Drive>, faults: Faults) -> Self {
        Self {
            link,
            mirror,
            actor: Actor::new(Frontend::Api, 0, 0, "larder"),
            mount: Arc::new(drive.mount()),
            drive,
            open_file: Arc::default(),
            faults,
            replaced: Arc::default(),
            previous_folder: Arc::new(Mutex::new(ROOT)),
            may_lose_responses: Arc::default(),
        }
    }

    /// Returns every node that the user sees, starting with the root. While offline, the user sees
    /// only what the mirror has cached.
    pub fn visible_nodes(&self) -> Result<Vec<VisibleNode>> {
        let is_offline = self.link.is_offline.load(Ordering::Relaxed);
        let catalog = if is_offline {
            self.mirror.local()
        } else {
            &*self.mirror
        };
        let mut nodes = vec![(self.drive.node(ROOT)?, None)];
        let mut at = 0;
        let mut folders = BTreeSet::new();
        while let Some((folder, _)) = nodes.get(at).cloned() {
            at += 1;
            // Until the device has received a folder's move, it may show the folder inside itself.
            if folder.is_folder() && folders.insert(folder.id) {
                let listed = match catalog.list(folder.id, None, 1000) {
                    // The folder was deleted on the server, but this device has not received the
                    // deletion yet.
                    Err(error) if error.kind() == ErrorKind::NotFound => continue,
                    listed => listed?,
                };
                nodes.extend(
                    listed
                        .into_iter()
                        .map(|entry| (entry.node, Some((folder.id, entry.name)))),
                );
            }
        }
        Ok(nodes)
    }

    /// Returns the files that the user sees, with the numbers of their contents. A file's mtime is
    /// its content number.
    fn files(&self) -> BTreeMap<NodeId, u64> {
        let visible_nodes = (0..MAX_LIST_ATTEMPTS)
            .find_map(|_| self.visible_nodes().ok())
            .expect("the faults eventually stop");
        let files = visible_nodes
            .into_iter()
            .map(|(node, _)| node)
            .filter(Node::is_file);
        files.map(|file| (file.id, file.mtime.0 as u64)).collect()
    }

    /// Removes a file from the root folder.
    pub fn remove(&self, name: &Name) -> Result<()> {
        self.drive.remove(&self.actor, ROOT, name, Unlink::File)
    }

    /// Performs a random action.
    pub fn act(&self, rng: &mut Random, number: u64) -> ActionOutcome {
        let before = self.files();
        let accepted = self.try_act(rng, number);
        let after = self.files();
        if let Some(open_file) = &mut *self.open_file.lock() {
            open_file.is_removed |=
                before.contains_key(&open_file.id) && !after.contains_key(&open_file.id);
        }
        let mut seen = [before, after].map(|files| files.into_values().collect::<BTreeSet<u64>>());
        seen[0].extend(self.replaced.lock().take());
        ActionOutcome { seen, accepted }
    }

    /// Writes the content with the given number to a file, and returns the file's id.
    pub fn write(&self, parent: NodeId, name: Name, number: u64) -> Result<NodeId> {
        let mut upload = self.drive.upload();
        upload.write(&content(number))?;
        let mtime = Some(Timestamp(number as i64));
        let target = WriteTarget {
            parent,
            name,
            expect: Vec::new(),
            mtime,
            mode: 0o644,
        };
        Ok(upload.finish(&self.actor, target)?.id)
    }

    /// Renames a file within the root folder.
    pub fn rename(&self, from: Name, to: Name) -> Result<()> {
        let to = Destination {
            replace: Replace::Posix,
            ..(ROOT, to).into()
        };
        self.drive.rename(&self.actor, (ROOT, from), to)
    }

    fn mount_actor(&self) -> Actor {
        Actor::for_mount(self.mount.number(), 0, 0)
    }

    /// Clears the store faults if they could lose a response. The mount would retry the commit and
    /// set attributes that the file already has, which changes the ctime on this device only.
    fn clear_response_faults(&self) {
        if self.may_lose_responses.swap(false, Ordering::Relaxed) {
            self.faults.clear();
        }
    }

    /// Opens or creates a file in the mount, or writes or removes the file that an earlier action
    /// opened.
    fn act_in_mount(
        &self,
        rng: &mut Random,
        at: Location,
        number: u64,
    ) -> Result<Option<(u64, NodeId)>> {
        self.clear_response_faults();
        if self.open_file.lock().is_none() {
            let mut files = self.visible_nodes()?;
            files.retain(|(node, at)| {
                node.is_file() && at.as_ref().is_some_and(|at| !is_identical_file(at))
            });
            if files.is_empty() || rng.one_in(2) {
                return self.create(at).map(|()| None);
            }
            let (node, at) = files.swap_remove(rng.below(files.len() as u64) as usize);
            let handle = self.mount.open(&self.mount_actor(), node.id, WRITING)?;
            *self.open_file.lock() = at.map(|at| OpenFile {
                handle,
                id: node.id,
                at,
                is_removed: false,
            });
            return Ok(None);
        }
        if rng.one_in(3) {
            self.remove_open();
            return Ok(None);
        }
        // A fault could replace the old content with only part of the new content, and partial
        // content has no number.
        self.faults.clear();
        let open_file = self.open_file.lock().take();
        let Some(OpenFile {
            handle,
            id,
            is_removed,
            ..
        }) = open_file
        else {
            return Ok(None);
        };
        *self.replaced.lock() = self.mount.node(id).ok().map(|node| node.mtime.0 as u64);
        let written = self.write_open(handle, id, number);
        self.mount.release(handle).and(written)?;
        Ok((!is_removed).then_some((number, id)))
    }

    /// Creates a file in the mount, and leaves it open.
    fn create(&self, at: Location) -> Result<()> {
        let (node, handle) = self
            .mount
            .create(&self.mount_actor(), at.clone(), 0o644, WRITING)?;
        *self.open_file.lock() = Some(OpenFile {
            handle,
            id: node.id,
            at,
            is_removed: false,
        });
        Ok(())
    }

    fn write_open(&self, handle: Handle, id: NodeId, number: u64) -> Result<()> {
        self.mount
            .set_size(&self.mount_actor(), id, 0, Some(handle))?;
        self.mount.write(handle, 0, &content(number))?;
        let mtime = Some(Timestamp(number as i64));
        match self.mount.set_attrs(
            &self.mount_actor(),
            id,
            Attrs {
                mtime,
                ..Attrs::default()
            },
        ) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            // The file may no longer be in the catalog, but its content must be kept.
            _ => self.mount.fsync(handle),
        }
    }

    /// Removes the open file and then closes it. The file stays open if it cannot be removed.
    fn remove_open(&self) {
        let open_file = self.open_file.lock().take();
        let Some(OpenFile {
            handle,
            id,
            at,
            is_removed,
        }) = open_file
        else {
            return;
        };
        // The file may have been renamed or replaced since it was opened.
        let has_name = self
            .mount
            .lookup(at.0, &at.1)
            .is_ok_and(|node| node.id == id);
        if has_name && self.mount.unlink(&self.mount_actor(), at.0, &at.1).is_err() {
            *self.open_file.lock() = Some(OpenFile {
                handle,
                id,
                at,
                is_removed,
            });
            return;
        }
        // An error means that the file has content that could not be stored. The mount keeps it.
        let _ = self.mount.release(handle);
    }

    /// Closes the open file, or removes it if it was never written, and flushes any content that
    /// could not be stored earlier.
    pub fn finish(&self) {
        let open_file = self.open_file.lock().as_ref().map(|open_file| open_file.id);
        if open_file.is_some_and(|id| self.mirror.local().node(id).is_ok_and(|node| node.draft)) {
            self.remove_open();
        }
        let open_file = self.open_file.lock().take();
        if let Some(open_file) = open_file {
            self.mount
                .release(open_file.handle)
                .expect("the file is closed");
        }
        self.mount.sync_all().expect("the stores have no faults");
    }

    fn rename_in_mount(&self, rng: &mut Random, to: Location) -> Result<()> {
        self.clear_response_faults();
        let mut names: Vec<Location> = self
            .visible_nodes()?
            .into_iter()
            .filter_map(|visible_node| visible_node.1)
            .collect();
        names.retain(|at| !is_identical_file(at));
        if names.is_empty() {
            return Ok(());
        }
        let from = names.swap_remove(rng.below(names.len() as u64) as usize);
        self.mount
            .rename(&self.mount_actor(), from, to, RenameFlags::Replace)?;
        Ok(())
    }

    /// Creates or removes an empty file, or does both, as if from another thread during a request.
    /// Sends no requests itself.
    pub fn touch(&self, rng: &mut Random) {
        self.faults.clear();
        let local = self.mirror.local();
        let open_file = self.open_file.lock().as_ref().map(|open_file| open_file.id);
        let mut folders = vec![ROOT];
        let mut files = Vec::new();
        let mut at = 0;
        while let Some(folder) = folders.get(at).copied() {
            at += 1;
            for entry in local
                .list(folder, None, 1000)
                .expect("the folder is listed")
            {
                let node = entry.node;
                if node.is_folder() && !folders.contains(&node.id) {
                    folders.push(node.id);
                } else if node
                    .manifest_root()
                    .is_some_and(|manifest_root| manifest_root.size_bytes == 0)
                    && !node.draft
                    && Some(node.id) != open_file
                {
                    files.push((folder, entry.name));
                }
            }
        }
        let at = (
            folders[rng.below(folders.len() as u64) as usize],
            name(&format!("n{}", rng.below(4))),
        );
        match rng.below(4) {
            choice @ (0 | 1) => {
                let is_draft = choice == 0;
                if self.create_in_mirror(at.clone(), is_draft) {
                    self.unlink_in_mirror(at);
                }
            }
            2 if !files.is_empty() => {
                let at = files.swap_remove(rng.below(files.len() as u64) as usize);
                self.unlink_in_mirror(at);
            }
            _ => {
                self.create_in_mirror(at, false);
            }
        }
    }

    /// Creates an empty file. Returns false if that fails.
    fn create_in_mirror(&self, at: Location, draft: bool) -> bool {
        // The server may not have granted any ids yet.
        let Ok(id) = self.mirror.new_id() else {
            return false;
        };
        let content = NodeContent::File(Default::default());
        let kind = NodeKind::File;
        let node = NewNode {
            id,
            kind,
            mode: 0o644,
            uid: 0,
            gid: 0,
            content,
            mtime: None,
            draft,
        };
        self.commit_to_mirror(Op::Create {
            parent: at.0,
            name: at.1,
            node: Box::new(node),
        })
    }

    fn unlink_in_mirror(&self, at: Location) -> bool {
        self.commit_to_mirror(Op::Unlink {
            parent: at.0,
            name: at.1,
            mode: Unlink::File,
        })
    }

    /// Commits a change directly to the mirror, bypassing the drive. Returns false on failure.
    pub fn commit_to_mirror(&self, op: Op) -> bool {
        let durability = Durability::Process;
        let commit = Commit {
            at: time(),
            op_id: None,
            preconditions: Vec::new(),
            ops: vec![op],
            durability,
        };
        self.mirror.commit(commit).is_ok()
    }

    fn try_act(&self, rng: &mut Random, number: u64) -> Result<Option<(u64, NodeId)>> {
        let mut visible_nodes = self.visible_nodes()?;
        visible_nodes
            .retain(|(node, at)| !node.draft && !at.as_ref().is_some_and(is_identical_file));
        let mut pick = || visible_nodes[rng.below(visible_nodes.len() as u64) as usize].clone();
        let a = pick();
        let b = pick();
        let mut label = || name(&format!("n{}", rng.below(4)));
        let to = label();
        let what = rng.below(15);
        let folder = if a.0.is_folder() { a.0.id } else { ROOT };
        match (what, a.1, b.1) {
            (0..5, ..) => {
                let old = self.mirror.local().lookup(folder, &to);
                let id = self.write(folder, to, number)?;
                *self.replaced.lock() = old
                    .ok()
                    .filter(|old| old.id == id)
                    .map(|old| old.mtime.0 as u64);
                return Ok(Some((number, id)));
            }
            (5, ..) => drop(self.drive.make_folder(&self.actor, folder, to, 0o755)?),
            (6, Some((parent, name)), _) => {
                let what = if a.0.is_folder() {
                    Unlink::EmptyFolder
                } else {
                    Unlink::File
                };
                self.drive.remove(&self.actor, parent, &name, what)?;
            }
            (7, Some((parent, name)), _) => {
                self.link
                    .has_deleted_tree
                    .fetch_or(a.0.is_folder(), Ordering::Relaxed);
                self.drive
                    .remove(&self.actor, parent, &name, Unlink::Tree)?;
            }
            (8, Some(one), Some(other)) => {
                let exchange = Op::Exchange { a: one, b: other };
                self.drive
                    .commit(&self.actor, Vec::new(), vec![exchange], Durability::Process)?;
            }
            (12, ..) => {
                let previous_folder = std::mem::replace(&mut *self.previous_folder.lock(), folder);
                let folder = if rng.one_in(2) {
                    previous_folder
                } else {
                    folder
                };
                return self.act_in_mount(rng, (folder, to), number);
            }
            (13, ..) => self.rename_in_mount(rng, (folder, to))?,
            (14, ..) if b.0.is_file() => {
                drop(self.mount.link(&self.mount_actor(), b.0.id, folder, to)?)
            }
            (_, _, Some(from)) => {
                let to = Destination {
                    replace: Replace::Posix,
                    ..(folder, to).into()
                };
                self.drive.rename(&self.actor, from, to)?;
            }
            _ => {}
        }
        Ok(None)
    }
}
