//! Compares the local folder with the published items, and publishes the changes.
//!
//! New items wait until all missing items are known. So a renamed or moved item is recognised: it keeps its
//! node, and its content is not read again. Other new files are read last, because that may take long.

use super::PublishState;
use super::records::{PublishedItem, item_of, items, set_unreported};
use super::wanted_item::WantedItem;
use crate::cutter::KnownChunks;
use crate::folder::tree::{LocalKind, LocalTree, PublishedEntry, ReadFile};
use crate::watcher::{ChangedFolders, FolderWatcher};
use larder_core::{Attrs, ErrorKind, Head, Name, Node, NodeContent, NodeId, Result, existing};
use larder_policy::folder_sync::path::joined;
use larder_policy::folder_sync::{ItemId, Stamp, TreePath};
use larder_store::catalog::{Replace, Unlink};
use larder_store::{Lease, Op};
use std::collections::HashMap;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

/// Maximum number of attempts to read a file that changes meanwhile. Its next change starts another scan.
const TRIES_MAX: u32 = 3;
/// The most new items that wait, and the most missing ones that are remembered for them.
const WAITING_MAX: usize = 10_000;
/// Why an item is left out if others have put or changed something under its name.
const OTHER_FILE: &str = "the project has another file there";
/// The same if they have moved the published folder of another local one there.
const OTHER_FOLDER: &str = "the project has a folder there that was published from elsewhere";

/// One comparison.
pub(super) struct Scan<'a> {
    shared: &'a PublishState,
    watcher: &'a FolderWatcher,
    tree: LocalTree,
    /// The folders to compare: the local path, the node, and true if the folders in it follow.
    folders: Vec<(TreePath, NodeId, bool)>,
    /// New folders that wait.
    new_folders: Vec<FoundItem>,
    /// New files and symlinks that wait.
    new_files: Vec<FoundItem>,
    /// Published items that are missing from their local folders, by id.
    gone: HashMap<ItemId, (NodeId, PublishedItem)>,
}

/// An entry of the local folder.
struct FoundItem {
    path: TreePath,
    /// The node of its folder.
    folder: NodeId,
    entry: PublishedEntry,
}

impl<'a> Scan<'a> {
    /// Prepares to compare the folders that have changed. These are all if the local folder is another one
    /// than before.
    ///
    /// # Errors
    /// `Unavailable` if another local folder lacks too many published files; errors from reading it, and from
    /// creating its counterpart in the project.
    pub(super) fn new(
        shared: &'a PublishState,
        watcher: &'a FolderWatcher,
        changed: &ChangedFolders,
    ) -> Result<Self> {
        let dir = &shared.settings.dir;
        let tree = LocalTree::open(dir)?.without(&shared.settings.left_out);
        let top = shared.top()?;
        let is_known = shared.is_known_folder(&tree, top)?;
        let folders = match changed {
            ChangedFolders::Some(changed) if is_known => {
                let place = |path: &PathBuf| {
                    let path = path.strip_prefix(dir).ok()?.as_os_str().as_bytes().to_vec();
                    let folder = shared.node_at(&path)?;
                    Some((path, folder, false))
                };
                // The last one is compared first: a folder before those in it.
                changed.iter().rev().filter_map(place).collect()
            }
            _ => vec![(TreePath::new(), top, true)],
        };
        let [new_folders, new_files] = [Vec::new(), Vec::new()];
        Ok(Self { shared, watcher, tree, folders, new_folders, new_files, gone: HashMap::new() })
    }

    /// Publishes the changes.
    ///
    /// # Errors
    /// `Unavailable` if the local folder is empty and was not before; errors from the server and of the
    /// store. Items that cannot be read stay as they were published.
    pub(super) fn run(mut self) -> Result<()> {
        loop {
            if let Some((path, folder, is_deep)) = self.folders.pop() {
                self.compare(&path, folder, is_deep)?;
            } else if let Some(item) = self.new_folders.pop() {
                self.include(item, None, true)?;
            } else {
                break;
            }
        }
        let (renamed, new): (Vec<_>, Vec<_>) = std::mem::take(&mut self.new_files)
            .into_iter()
            .partition(|item| self.gone.contains_key(&item.entry.stamp.id));
        renamed.into_iter().try_for_each(|item| self.include(item, None, true))?;
        let gone = std::mem::take(&mut self.gone);
        gone.into_values().try_for_each(|(folder, item)| self.withdraw(folder, &item))?;
        new.into_iter().try_for_each(|item| self.include(item, None, true))
    }

    /// Compares the folder at `path` with its published items.
    fn compare(&mut self, path: &[u8], folder: NodeId, is_deep: bool) -> Result<()> {
        self.shared.check_end()?;
        // Before it is read, so that no change is missed.
        self.watcher.watch(&self.shared.local(path));
        let mut before = items(self.shared.parts.drive.catalog(), folder)?;
        let found = match self.tree.entries(path) {
            // Its parent has changed, too.
            Err(error) if error.kind() == ErrorKind::NotFound && !path.is_empty() => return Ok(()),
            Err(error) if !path.is_empty() => {
                tracing::warn!(%error, "folder cannot be read");
                return Ok(());
            }
            found => found?,
        };
        if found.names().next().is_none() && path.is_empty() {
            self.shared.check_missing(&self.tree, folder)?;
        }
        self.shared.left_out.lock().remove(&folder);
        found.hidden.iter().for_each(|name| drop(before.remove(name)));
        for entry in found.entries {
            let known = before.remove(&entry.name);
            let item = FoundItem { path: joined(path, entry.name.as_bytes()), folder, entry };
            if known.is_some() || self.new_folders.len() + self.new_files.len() >= WAITING_MAX {
                self.include(item, known, is_deep)?;
            } else if item.entry.kind == LocalKind::Folder {
                self.new_folders.push(item);
            } else {
                self.new_files.push(item);
            }
        }
        // A file that was replaced while its folder was listed may be missing there. Its change is reported.
        if before.keys().any(|name| self.tree.has(&joined(path, name.as_bytes()))) {
            let Ok(now) = self.tree.entries(path) else { return Ok(()) };
            now.names().for_each(|name| drop(before.remove(name)));
        }
        for item in before.into_values() {
            let id = item.stamp.id;
            // Several names of one file have the same id.
            if id.number == 0 || self.gone.len() >= WAITING_MAX || self.gone.contains_key(&id) {
                self.withdraw(folder, &item)?;
            } else {
                self.gone.insert(id, (folder, item));
            }
        }
        Ok(())
    }

    /// Publishes an item that was published as `known`. If it is a folder, it is compared next, unless it was
    /// known and the comparison is not deep.
    fn include(&mut self, item: FoundItem, known: Option<PublishedItem>, is_deep: bool) -> Result<()> {
        self.shared.check_end()?;
        let FoundItem { path, folder, entry } = item;
        let is_known = known.as_ref().is_some_and(|known| known.is_folder);
        let known = if known.is_some() { Ok(known) } else { self.renamed(folder, &entry) };
        let inner = match known.and_then(|known| self.publish(&path, folder, &entry, known)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.leave_out(folder, &path, "the project has deleted its folder");
                None
            }
            // It is nested too deep, or a rule of this device hides its name. Later attempts would fail, too.
            Err(error) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Denied) => {
                self.leave_out(folder, &path, error.what());
                None
            }
            inner => inner?,
        };
        // After a rename, a known name may lead to another folder, which is not watched.
        let is_other = |_: &NodeId| is_deep || !is_known || self.watcher.watch(&self.shared.local(&path));
        if let Some(inner) = inner.filter(is_other) {
            self.folders.push((path, inner, true));
        }
        Ok(())
    }

    /// If `entry` of `folder` is a missing published item under a new path, renames its node, too. Returns
    /// its new record. `None` if `entry` is a new item, or if others have changed the node or use the new
    /// name.
    fn renamed(&mut self, folder: NodeId, entry: &PublishedEntry) -> Result<Option<PublishedItem>> {
        let Some((from, item)) = self.gone.get(&entry.stamp.id) else { return Ok(None) };
        // Of these attributes, a rename changes only the ctime. A folder is compared next in any case.
        let is_same = item.is_folder || Stamp { ctime: entry.stamp.ctime, ..item.stamp } == entry.stamp;
        if !is_same
            || !self.there(*from, &item.name)?.is_some_and(|there| item.is(&there))
            || self.there(folder, &entry.name)?.is_some()
        {
            return Ok(None);
        }
        let to = (folder, entry.name.clone());
        let rename = Op::Rename { from: (*from, item.name.clone()), to, replace: Replace::Nothing };
        // The permissions of a folder are compared next.
        let stamp = Stamp { mode: item.stamp.mode, ..entry.stamp };
        let renamed = PublishedItem { name: entry.name.clone(), stamp, ..item.clone() };
        // This is one commit, so that an interruption leaves either the old name or the new one.
        let ops = [rename].into_iter().chain(item.forget(*from)).chain(renamed.store(folder)).collect();
        if self.shared.commit(ops).is_err() {
            // The entry is published as a new one, which reports a lasting error.
            return Ok(None);
        }
        self.gone.remove(&entry.stamp.id);
        Ok(Some(renamed))
    }

    /// Returns the project's node at a name in `folder`.
    fn there(&self, folder: NodeId, name: &Name) -> Result<Option<Node>> {
        existing(self.shared.parts.drive.catalog().lookup(folder, name))
    }

    /// Returns true if a folder of the project belongs to another local one than that at `path`, which would
    /// withdraw what is only in the other.
    fn has_other_local(&self, node: NodeId, path: &[u8]) -> Result<bool> {
        let known = self.shared.path_of(node)?.filter(|known| known != path);
        Ok(known.is_some_and(|known| known.is_empty() || self.tree.has(&known)))
    }

    /// Notes that an item of `folder` is not published.
    fn leave_out(&self, folder: NodeId, path: &[u8], why: &str) {
        let path = String::from_utf8_lossy(path);
        tracing::warn!(%path, why, "not published");
        *self.shared.left_out.lock().entry(folder).or_default() += 1;
    }

    /// Publishes the entry of `folder` at `path` if it has changed. Returns the node of a folder.
    fn publish(
        &self,
        path: &[u8],
        folder: NodeId,
        entry: &PublishedEntry,
        mut known: Option<PublishedItem>,
    ) -> Result<Option<NodeId>> {
        let is_folder = entry.kind == LocalKind::Folder;
        if let Some(item) = known.take_if(|item| item.is_folder != is_folder) {
            self.withdraw(folder, &item)?;
        }
        if let Some(item) = known.as_ref().filter(|item| item.is_folder) {
            self.renew(folder, item, entry.stamp)?;
            return Ok(Some(item.node));
        }
        let has_changed =
            |item: &PublishedItem| item.stamp != entry.stamp || self.shared.changed.lock().remove(&item.node);
        if known.as_ref().is_some_and(|item| !has_changed(item)) {
            return Ok(None);
        }
        if entry.kind == LocalKind::File
            && let Some(there) = self.there(folder, &entry.name)?
            && !known.as_ref().is_some_and(|item| item.is(&there))
            && self.shared.differs(entry.stamp, &there)
        {
            self.leave_out(folder, path, OTHER_FILE);
            return Ok(None);
        }
        // Protects the pages of a manifest until the outbox refers to them.
        let lease = self.shared.parts.drive.chunks().lease();
        let (content, hash, stamp) = match &entry.kind {
            LocalKind::Folder => (NodeContent::None, None, entry.stamp),
            LocalKind::Symlink(target) => (NodeContent::Target(target.clone()), None, entry.stamp),
            LocalKind::File => match self.read(path, known.as_ref(), &lease) {
                Ok(Some(ReadFile { head, hash, stamp })) => (NodeContent::File(head), Some(hash), stamp),
                Ok(None) => return Ok(None),
                // It was a temporary file, or was renamed. Then its folder is compared again.
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
                Err(error) => {
                    tracing::warn!(%error, "file cannot be read");
                    return Ok(None);
                }
            },
        };
        self.commit(path, &WantedItem { folder, entry, known: known.as_ref(), content, hash, stamp })
    }

    /// Publishes the permissions of a known folder. Records its present state, by which its next rename is
    /// recognised.
    fn renew(&self, folder: NodeId, item: &PublishedItem, stamp: Stamp) -> Result<()> {
        if item.stamp == stamp {
            return Ok(());
        }
        // The record by node may lead to another name by now.
        let [record, _] = PublishedItem { stamp, ..item.clone() }.store(folder);
        let mut ops = vec![record];
        if item.stamp.mode != stamp.mode
            && self.there(folder, &item.name)?.is_some_and(|there| item.is(&there))
        {
            let attrs = Attrs { mode: Some(stamp.mode), ..Attrs::default() };
            ops.push(Op::SetAttrs { node: item.node, attrs });
        }
        self.shared.commit(ops)
    }

    /// Reads a file that was published as `known`. Returns `None` if it changes all the time.
    fn read(&self, path: &[u8], known: Option<&PublishedItem>, lease: &Lease) -> Result<Option<ReadFile>> {
        let drive = &self.shared.parts.drive;
        let chunks = drive.chunks();
        // Without the list, the whole file is cut.
        let manifest = known.and_then(|item| drive.contents().known_manifest(&item.head).ok());
        let known = manifest.map(KnownChunks::new).unwrap_or_default();
        for _ in 0..TRIES_MAX {
            let read = self.tree.read(path, &known, |id, page| chunks.put(lease, &id, page).map(drop))?;
            if let Some(ReadFile { head, .. }) = &read {
                self.shared.read_bytes.fetch_add(head.size_bytes, Ordering::Relaxed);
                return Ok(read);
            }
        }
        Ok(None)
    }

    /// Commits an item to the drive, which sends it to the server. Returns the node of a folder.
    fn commit(&self, path: &[u8], wanted: &WantedItem<'_>) -> Result<Option<NodeId>> {
        let WantedItem { folder, entry, known, ref content, stamp, .. } = *wanted;
        let drive = &self.shared.parts.drive;
        let is_folder = *content == NodeContent::None;
        let there = self.there(folder, &entry.name)?;
        let is_own = |node: &Node| known.is_some_and(|known| known.is(node));
        let mut ops = Vec::new();
        let node = match there {
            None => {
                let id = drive.catalog().new_id()?;
                ops.push(wanted.creation(&self.shared.parts.actor, id));
                id
            }
            Some(node) if is_folder && node.is_folder() && self.has_other_local(node.id, path)? => {
                self.leave_out(folder, path, OTHER_FOLDER);
                return Ok(None);
            }
            Some(node) if node.content == *content && node.is_folder() == is_folder => {
                let attrs = Attrs { mode: Some(stamp.mode), mtime: Some(stamp.mtime), ..Attrs::default() };
                if is_own(&node) && node.is_file() && !attrs.are_of(&node) {
                    ops.push(Op::SetAttrs { node: node.id, attrs });
                }
                if !is_own(&node) && node.is_file() && node.size_bytes() > 0 {
                    ops.push(set_unreported(node.id, true));
                }
                node.id
            }
            Some(node) if is_own(&node) => match content {
                NodeContent::File(head) if node.is_file() => {
                    let head = head.clone();
                    let mtime = stamp.mtime;
                    // Others may change it until the server gets this.
                    let base = node.head().cloned();
                    ops.push(Op::SetContent { node: node.id, head, mtime, interim: None, base });
                    node.id
                }
                _ => {
                    // A symlink with another target, or one in place of a file, or the reverse.
                    ops.push(Op::Unlink { parent: folder, name: entry.name.clone(), what: Unlink::File });
                    let id = drive.catalog().new_id()?;
                    ops.push(wanted.creation(&self.shared.parts.actor, id));
                    id
                }
            },
            Some(node) => {
                self.shared.note_difference(stamp, &node);
                self.leave_out(folder, path, OTHER_FILE);
                return Ok(None);
            }
        };
        ops.extend(wanted.holding(drive, node, self.shared.settings.keep)?);
        let head = if let NodeContent::File(head) = content { head.clone() } else { Head::default() };
        ops.extend(PublishedItem { name: entry.name.clone(), node, is_folder, stamp, head }.store(folder));
        self.shared.commit(ops)?;
        Ok(is_folder.then_some(node))
    }

    /// Removes an item that is gone here from the project, but nothing that others have put there.
    fn withdraw(&self, folder: NodeId, item: &PublishedItem) -> Result<()> {
        let drive = &self.shared.parts.drive;
        // Others may have renamed its node to a name under which a scan has published it since.
        let now = item_of(drive.catalog(), item.node)?;
        let is_renamed = now.is_some_and(|(at, now)| at != folder || now.name != item.name);
        if item.is_folder && !is_renamed {
            let inner = items(drive.catalog(), item.node)?;
            inner.into_values().try_for_each(|inner| self.withdraw(item.node, &inner))?;
            self.shared.left_out.lock().remove(&item.node);
        }
        let is_there = self.there(folder, &item.name)?.is_some_and(|there| item.is(&there));
        let what = if item.is_folder { Unlink::EmptyFolder } else { Unlink::File };
        let unlink = Op::Unlink { parent: folder, name: item.name.clone(), what };
        let mut forget = item.forget(folder).to_vec();
        if is_renamed {
            // The record by node leads to the new name.
            forget.pop();
        }
        let ops = is_there.then_some(unlink).into_iter().chain(forget.iter().cloned()).collect();
        match self.shared.commit(ops) {
            // Others have put something into the folder.
            Err(error) if error.kind() == ErrorKind::NotEmpty => self.shared.commit(forget),
            outcome => outcome,
        }
    }
}
