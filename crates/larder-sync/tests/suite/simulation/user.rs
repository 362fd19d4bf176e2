//! The user of a simulated device.

use super::content::content;
use super::way::Way;
use super::{ROOT, name, time};
use larder_core::{ErrorKind, Location, Name, Node, NodeContent, NodeId, NodeKind, Result, Timestamp};
use larder_drive::{Actor, Destination, Door, Drive, Handle, Mount, OpenFlags, RenameFlags, WriteTarget};
use larder_store::catalog::{Attrs, Commit, NewNode, Replace, Unlink};
use larder_store::faulty::Faults;
use larder_store::{Catalog, Durability, Op};
use larder_sync::Mirror;
use larder_testkit::Random;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The beginning of the names of files that both users save with the same content. No action changes them.
pub const EQUAL: &str = "equal";
/// Maximum number of attempts to list a tree. No series of faults is as long.
const LOOKS_MAX: usize = 10_000;

const WRITING: OpenFlags = OpenFlags { read: true, write: true, truncate: false };

/// A node with its parent and name; the root has neither.
type Seen = (Node, Option<Location>);

/// A user of a device.
#[derive(Clone)]
pub struct User {
    way: Arc<Way>,
    mirror: Arc<Mirror>,
    drive: Arc<Drive>,
    actor: Actor,
    mount: Arc<Mount>,
    /// A file that an earlier action opened in the mount for writing.
    open: Arc<Mutex<Option<OpenFile>>>,
    faults: Faults,
    /// The number of the content that the present action replaces. The user may not see it, because the
    /// server has removed its folder.
    replaced: Arc<Mutex<Option<u64>>>,
    /// The folder of an earlier action. A process may still work in it although it was removed since.
    former: Arc<Mutex<NodeId>>,
    /// Set if a store may report an error for a call that it has carried out.
    pub loses_answers: Arc<AtomicBool>,
}

struct OpenFile {
    handle: Handle,
    id: NodeId,
    /// The name under which it was opened.
    at: Location,
    /// The user has removed or replaced it since.
    is_removed: bool,
}

/// Result of a user's action.
#[derive(Debug)]
pub struct Done {
    /// Numbers of the contents that the user saw before and after it.
    pub seen: [BTreeSet<u64>; 2],
    /// Number of the content that was accepted, and its file.
    pub accepted: Result<Option<(u64, NodeId)>>,
}

fn is_equal(at: &Location) -> bool {
    at.1.as_bytes().starts_with(EQUAL.as_bytes())
}

impl User {
    /// Creates the user of a device whose stores have `faults`.
    pub fn new(way: Arc<Way>, mirror: Arc<Mirror>, drive: Arc<Drive>, faults: Faults) -> Self {
        Self {
            way,
            mirror,
            actor: Actor::new(Door::Api, 0, 0, "larder"),
            mount: Arc::new(drive.mount()),
            drive,
            open: Arc::default(),
            faults,
            replaced: Arc::default(),
            former: Arc::new(Mutex::new(ROOT)),
            loses_answers: Arc::default(),
        }
    }

    /// Returns everything that the user sees, the root first. Without a connection, that is what the mirror
    /// knows.
    pub fn seen(&self) -> Result<Vec<Seen>> {
        let is_cut = self.way.is_cut.load(Ordering::Relaxed);
        let catalog = if is_cut { self.mirror.local() } else { &*self.mirror };
        let mut found = vec![(self.drive.node(ROOT)?, None)];
        let mut at = 0;
        let mut folders = BTreeSet::new();
        while let Some((folder, _)) = found.get(at).cloned() {
            at += 1;
            // Until the device has received the move of a folder, it may also show the folder inside itself.
            if folder.is_folder() && folders.insert(folder.id) {
                let listed = match catalog.list(folder.id, None, 1000) {
                    // It was deleted at the server, and this device has not received that yet.
                    Err(error) if error.kind() == ErrorKind::NotFound => continue,
                    listed => listed?,
                };
                found.extend(listed.into_iter().map(|entry| (entry.node, Some((folder.id, entry.name)))));
            }
        }
        Ok(found)
    }

    /// Returns the files that the user sees, with the numbers of their contents. Each file has its number as
    /// its mtime.
    fn files(&self) -> BTreeMap<NodeId, u64> {
        let seen = (0..LOOKS_MAX).find_map(|_| self.seen().ok()).expect("faults end");
        let files = seen.into_iter().map(|(node, _)| node).filter(Node::is_file);
        files.map(|file| (file.id, file.mtime.0 as u64)).collect()
    }

    /// Removes a file from the top folder.
    pub fn remove(&self, name: &Name) -> Result<()> {
        self.drive.remove(&self.actor, ROOT, name, Unlink::File)
    }

    /// Carries out a random action.
    pub fn act(&self, dice: &mut Random, number: u64) -> Done {
        let before = self.files();
        let accepted = self.try_to_act(dice, number);
        let after = self.files();
        if let Some(open) = &mut *self.open.lock() {
            open.is_removed |= before.contains_key(&open.id) && !after.contains_key(&open.id);
        }
        let mut seen = [before, after].map(|files| files.into_values().collect::<BTreeSet<u64>>());
        seen[0].extend(self.replaced.lock().take());
        Done { seen, accepted }
    }

    /// Writes the content with this number to a file, and returns the file.
    pub fn write(&self, parent: NodeId, name: Name, number: u64) -> Result<NodeId> {
        let mut upload = self.drive.upload();
        upload.write(&content(number))?;
        let mtime = Some(Timestamp(number as i64));
        let target = WriteTarget { parent, name, expect: Vec::new(), mtime, mode: 0o644 };
        Ok(upload.finish(&self.actor, target)?.id)
    }

    /// Gives a file in the top folder another name there.
    pub fn rename(&self, from: Name, to: Name) -> Result<()> {
        let to = Destination { replace: Replace::Posix, ..(ROOT, to).into() };
        self.drive.rename(&self.actor, (ROOT, from), to)
    }

    fn in_mount(&self) -> Actor {
        Actor::of_mount(self.mount.number(), 0, 0)
    }

    /// Ends the faults of the stores if they may lose an answer. The mount would repeat the commit, and so
    /// set attributes that the file has by then. That changes the ctime on this device only.
    fn expect_answers(&self) {
        if self.loses_answers.swap(false, Ordering::Relaxed) {
            self.faults.heal();
        }
    }

    /// Opens or creates a file in the mount, or writes or removes the one that an earlier action opened.
    fn work_in_mount(&self, dice: &mut Random, at: Location, number: u64) -> Result<Option<(u64, NodeId)>> {
        self.expect_answers();
        if self.open.lock().is_none() {
            let mut files = self.seen()?;
            files.retain(|(node, at)| node.is_file() && at.as_ref().is_some_and(|at| !is_equal(at)));
            if files.is_empty() || dice.once_in(2) {
                return self.create(at).map(|()| None);
            }
            let (node, at) = files.swap_remove(dice.below(files.len() as u64) as usize);
            let handle = self.mount.open(&self.in_mount(), node.id, WRITING)?;
            *self.open.lock() = at.map(|at| OpenFile { handle, id: node.id, at, is_removed: false });
            return Ok(None);
        }
        if dice.once_in(3) {
            self.remove_open();
            return Ok(None);
        }
        // A fault could leave a part of the new content in place of the old one, and a part has no number.
        self.faults.heal();
        let open = self.open.lock().take();
        let Some(OpenFile { handle, id, is_removed, .. }) = open else { return Ok(None) };
        *self.replaced.lock() = self.mount.node(id).ok().map(|node| node.mtime.0 as u64);
        let written = self.write_open(handle, id, number);
        self.mount.release(handle).and(written)?;
        Ok((!is_removed).then_some((number, id)))
    }

    /// Creates a file in the mount, and leaves it open.
    fn create(&self, at: Location) -> Result<()> {
        let (node, handle) = self.mount.create(&self.in_mount(), at.clone(), 0o644, WRITING)?;
        *self.open.lock() = Some(OpenFile { handle, id: node.id, at, is_removed: false });
        Ok(())
    }

    fn write_open(&self, handle: Handle, id: NodeId, number: u64) -> Result<()> {
        self.mount.set_size(&self.in_mount(), id, 0, Some(handle))?;
        self.mount.write(handle, 0, &content(number))?;
        let mtime = Some(Timestamp(number as i64));
        match self.mount.set_attrs(&self.in_mount(), id, Attrs { mtime, ..Attrs::default() }) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            // The catalog may lack the file by now, but its content must be kept.
            _ => self.mount.fsync(handle),
        }
    }

    /// Removes the open file, and then closes it. If it cannot be removed, it stays open.
    fn remove_open(&self) {
        let open = self.open.lock().take();
        let Some(OpenFile { handle, id, at, is_removed }) = open else { return };
        // It may have been renamed or replaced since it was opened.
        let has_name = self.mount.lookup(at.0, &at.1).is_ok_and(|node| node.id == id);
        if has_name && self.mount.unlink(&self.in_mount(), at.0, &at.1).is_err() {
            *self.open.lock() = Some(OpenFile { handle, id, at, is_removed });
            return;
        }
        // An error means that the file has content that could not be stored. The mount keeps it.
        let _ = self.mount.release(handle);
    }

    /// Closes the open file, or removes it if it was never written, and stores what could not be stored
    /// before.
    pub fn finish(&self) {
        let open = self.open.lock().as_ref().map(|open| open.id);
        if open.is_some_and(|id| self.mirror.local().node(id).is_ok_and(|node| node.draft)) {
            self.remove_open();
        }
        let open = self.open.lock().take();
        if let Some(open) = open {
            self.mount.release(open.handle).expect("the file is closed");
        }
        self.mount.sync_all().expect("the stores have no faults");
    }

    fn rename_in_mount(&self, dice: &mut Random, to: Location) -> Result<()> {
        self.expect_answers();
        let mut names: Vec<Location> = self.seen()?.into_iter().filter_map(|seen| seen.1).collect();
        names.retain(|at| !is_equal(at));
        if names.is_empty() {
            return Ok(());
        }
        let from = names.swap_remove(dice.below(names.len() as u64) as usize);
        self.mount.rename(&self.in_mount(), from, to, RenameFlags::Replace)
    }

    /// Creates or removes an empty file, or does both, as if from another thread during a request. Makes no
    /// request itself.
    pub fn touch(&self, dice: &mut Random) {
        self.faults.heal();
        let local = self.mirror.local();
        let open = self.open.lock().as_ref().map(|open| open.id);
        let mut folders = vec![ROOT];
        let mut files = Vec::new();
        let mut at = 0;
        while let Some(folder) = folders.get(at).copied() {
            at += 1;
            for entry in local.list(folder, None, 1000).expect("the folder is listed") {
                let node = entry.node;
                if node.is_folder() && !folders.contains(&node.id) {
                    folders.push(node.id);
                } else if node.head().is_some_and(|head| head.size_bytes == 0)
                    && !node.draft
                    && Some(node.id) != open
                {
                    files.push((folder, entry.name));
                }
            }
        }
        let at = (folders[dice.below(folders.len() as u64) as usize], name(&format!("n{}", dice.below(4))));
        match dice.below(4) {
            what @ (0 | 1) => {
                let is_draft = what == 0;
                if self.create_here(at.clone(), is_draft) {
                    self.unlink_here(at);
                }
            }
            2 if !files.is_empty() => {
                let at = files.swap_remove(dice.below(files.len() as u64) as usize);
                self.unlink_here(at);
            }
            _ => {
                self.create_here(at, false);
            }
        }
    }

    /// Creates an empty file. Returns false if that fails.
    fn create_here(&self, at: Location, draft: bool) -> bool {
        // The server may not have granted any ids yet.
        let Ok(id) = self.mirror.new_id() else { return false };
        let content = NodeContent::File(Default::default());
        let kind = NodeKind::File;
        let node = NewNode { id, kind, mode: 0o644, uid: 0, gid: 0, content, mtime: None, draft };
        self.commit_here(Op::Create { parent: at.0, name: at.1, node: Box::new(node) })
    }

    fn unlink_here(&self, at: Location) -> bool {
        self.commit_here(Op::Unlink { parent: at.0, name: at.1, what: Unlink::File })
    }

    /// Commits a change in the mirror, past the drive. Returns false if that fails.
    fn commit_here(&self, op: Op) -> bool {
        let durability = Durability::Process;
        let commit = Commit { at: time(), op_id: None, expect: Vec::new(), ops: vec![op], durability };
        self.mirror.commit(commit).is_ok()
    }

    fn try_to_act(&self, dice: &mut Random, number: u64) -> Result<Option<(u64, NodeId)>> {
        let mut seen = self.seen()?;
        seen.retain(|(node, at)| !node.draft && !at.as_ref().is_some_and(is_equal));
        let mut pick = || seen[dice.below(seen.len() as u64) as usize].clone();
        let a = pick();
        let b = pick();
        let mut label = || name(&format!("n{}", dice.below(4)));
        let to = label();
        let what = dice.below(15);
        let folder = if a.0.is_folder() { a.0.id } else { ROOT };
        match (what, a.1, b.1) {
            (0..5, ..) => {
                let old = self.mirror.local().lookup(folder, &to);
                let id = self.write(folder, to, number)?;
                *self.replaced.lock() = old.ok().filter(|old| old.id == id).map(|old| old.mtime.0 as u64);
                return Ok(Some((number, id)));
            }
            (5, ..) => drop(self.drive.make_folder(&self.actor, folder, to, 0o755)?),
            (6, Some((parent, name)), _) => {
                let what = if a.0.is_folder() { Unlink::EmptyFolder } else { Unlink::File };
                self.drive.remove(&self.actor, parent, &name, what)?;
            }
            (7, Some((parent, name)), _) => {
                self.drive.remove(&self.actor, parent, &name, Unlink::Tree)?;
            }
            (8, Some(one), Some(other)) => {
                let exchange = Op::Exchange { a: one, b: other };
                self.drive.commit(&self.actor, Vec::new(), vec![exchange], Durability::Process)?;
            }
            (12, ..) => {
                let former = std::mem::replace(&mut *self.former.lock(), folder);
                let folder = if dice.once_in(2) { former } else { folder };
                return self.work_in_mount(dice, (folder, to), number);
            }
            (13, ..) => self.rename_in_mount(dice, (folder, to))?,
            (14, ..) if b.0.is_file() => drop(self.mount.link(&self.in_mount(), b.0.id, folder, to)?),
            (_, _, Some(from)) => {
                let to = Destination { replace: Replace::Posix, ..(folder, to).into() };
                self.drive.rename(&self.actor, from, to)?;
            }
            _ => {}
        }
        Ok(None)
    }
}
