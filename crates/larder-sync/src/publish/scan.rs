//! Compares the local folder with the published items, and publishes the changes.
//!
//! New items are held back until all missing items are known, so that renames and moves can be
//! detected. A moved item keeps its node, and its content is not read again. Files that are really
//! new are read last, because that may take a long time.
//!
//! If a path now belongs to an unrelated item, the old node is parked, as in folder sync. That
//! leaves a missing item and a new item.

use super::PublishState;
use super::exclusions::Exclusions;
use super::owner_only::is_owner_only;
use super::records::{
    PublishedItem, hidden_names, is_hidden_path, item, item_by_node, items, mark_unreported,
    set_hidden, set_hidden_path, set_ignored_file,
};
use super::wanted_item::WantedItem;
use crate::Mirror;
use crate::folder::filter::Filter;
use crate::folder::scanner::{Arrivals, Descend, Presence, Scanner, parked_name};
use crate::folder::tree::{ChunkedFile, LocalKind, LocalTree, PublishedEntry};
use crate::parallel_chunker::KnownChunks;
use crate::watcher::{ChangedFolders, FolderWatcher};
use larder_core::{
    Attrs, Error, ErrorKind, ManifestRoot, Name, Node, NodeContent, NodeId, Result, existing,
};
use larder_drive::{IGNORED_XATTR, database};
use larder_policy::folder_sync::path::{is_below, join, parent};
use larder_policy::folder_sync::{ChangeToken, ItemId, TreePath};
use larder_store::catalog::{Commit, Replace, Unlink, XattrMode};
use larder_store::{Catalog, Durability, Lease, Op};
use std::collections::{HashMap, HashSet};
use std::sync::atomic::Ordering;

/// Maximum attempts to read a file that keeps changing. Its next change triggers another scan.
const MAX_READ_ATTEMPTS: u32 = 3;
/// Maximum number of new, of replaced and of missing items that are held back for rename detection.
const MAX_HELD_BACK: usize = 100_000;
/// The reason given for skipping an item that was hidden when a scan first found it.
const HIDDEN: &str =
    "a rule of this device has excluded it; once no rule does, rename it to publish it";
/// The reason given for skipping an item when other clients have created or changed something under
/// its name.
const OTHER_FILE: &str = "the project has another file there";
/// The reason given for skipping a folder when other clients have moved a project folder to its
/// name, and that folder was published from a different local folder.
const OTHER_FOLDER: &str = "the project has a folder there that was published from elsewhere";

/// Why a published item leaves the project.
#[derive(Clone, Copy)]
enum Withdrawal<'a> {
    /// The item is gone, and stays in the project's history.
    Deleted,
    /// The item's path is excluded. The server purges whatever is still on the disk there.
    Ignored { tree: &'a LocalTree, path: &'a [u8] },
}

/// The reason given for skipping a new folder when the project's folder of that name has a link.
const LINKED_FOLDER: &str = "the project has a folder there whose share link would show your \
    files; rename the local folder, or remove the link";
/// The reason given for skipping an item when other clients have deleted its folder.
const DELETED_FOLDER: &str =
    "its folder was deleted in the project; rename the local folder to publish it again";

/// The warning about an excluded item that an upgrade must not withdraw.
const SPARED: &str = "is still listed, because it was published before an upgrade made a \
    .larderignore file exclude it; to remove the item from the project, save that file again";

/// A single scan of the published folder.
pub(super) struct PublishScan<'a> {
    shared: &'a PublishState,
    watcher: &'a FolderWatcher,
    tree: LocalTree,
    filter: Filter,
    exclusions: Exclusions,
    /// The folders to compare, each with its local path, its node, and how far to descend.
    folders: Vec<(TreePath, NodeId, Descend)>,
    /// New folders that are held back.
    new_folders: Vec<FoundItem>,
    /// New files and symlinks that are held back.
    new_files: Vec<FoundItem>,
    /// Files that have taken the name of a published file, which may turn up elsewhere.
    replaced_files: Vec<(FoundItem, PublishedItem)>,
    /// Published items that are missing from their local folders, by id.
    missing: HashMap<ItemId, (NodeId, PublishedItem)>,
}

/// An entry of the local folder.
struct FoundItem {
    path: TreePath,
    /// The node of the parent folder.
    folder: NodeId,
    entry: PublishedEntry,
}

impl<'a> PublishScan<'a> {
    /// Prepares to scan the changed folders, or all folders if the local folder has been replaced
    /// or its exclude patterns have changed.
    ///
    /// # Errors
    /// `Conflict` if a replacement folder is missing too many published files. Any error from
    /// reading the folder or its ignore file, or from creating its counterpart in the project.
    pub(super) fn new(
        shared: &'a PublishState,
        watcher: &'a FolderWatcher,
        changed: &ChangedFolders,
    ) -> Result<Self> {
        let tree = shared.open_tree()?;
        let filter = tree.filter(&shared.ignore_files()?, &shared.settings.own_files)?;
        let root_node = shared.root_node()?;

        let is_same_folder = shared.is_same_folder(&tree, root_node)?;
        let presence = |path: &[u8], token: &ChangeToken| tree.presence(path, token);
        shared.absences.lock().review(presence);
        shared.check_ignore_file(tree.has_ignore_file(), filter.ignore_files.is_saved())?;
        filter.ignore_files.save()?;

        let last_hash = shared.patterns_hash.lock().replace(filter.hash);
        let exclusions = Exclusions::load(shared, &tree)?;
        let has_same_exclusions = last_hash == Some(filter.hash) && !exclusions.needs_full_scan;
        if !has_same_exclusions && let Some(mirror) = &shared.deps.mirror {
            mirror.await_scan()?;
        }
        let changed = if is_same_folder && has_same_exclusions {
            changed
        } else {
            &ChangedFolders::All
        };
        // The list is processed from the end, so reversing it puts each folder before its
        // subfolders.
        let start_folders = tree.scanner(&filter, Some(watcher)).start_folders(changed);
        let mut folders = Vec::new();
        for (path, descend) in start_folders.into_iter().rev() {
            if let Some(folder) = shared.node_at(&path) {
                folders.push((path, folder, descend));
            }
        }

        Ok(Self {
            shared,
            watcher,
            tree,
            folders,
            new_folders: Vec::new(),
            new_files: Vec::new(),
            replaced_files: Vec::new(),
            filter,
            exclusions,
            missing: HashMap::new(),
        })
    }

    fn scanner(&self) -> Scanner<'_> {
        self.tree.scanner(&self.filter, Some(self.watcher))
    }

    /// Publishes the changes. Items that cannot be read remain as they were published, except that
    /// a shown folder withdraws the items that the server has no permission to read.
    ///
    /// # Errors
    /// `Conflict` if the local folder has become empty, `Unavailable` if an ignore file has
    /// changed, or any error from the server or the store.
    pub(super) fn run(mut self) -> Result<()> {
        let outcome = self.publish_changes();
        *self.shared.ignore_warning.lock() = self.tree.ignore_warning(&self.filter);
        if self.filter.is_outdated() {
            // The next scan applies the new patterns to the folders that this one has left out.
            self.shared.changes.mark_changed(&self.shared.settings.dir);
        }
        let saved = self.filter.ignore_files.save();
        outcome.and(saved)
    }

    fn publish_changes(&mut self) -> Result<()> {
        loop {
            if let Some((path, folder, descend)) = self.folders.pop() {
                self.compare(&path, folder, descend)?;
            } else if let Some(item) = self.new_folders.pop() {
                self.publish_new_item(item)?;
            } else {
                break;
            }
        }

        let saved_files = self.park_displaced_files()?;
        let (maybe_renamed, new_items): (Vec<_>, Vec<_>) = std::mem::take(&mut self.new_files)
            .into_iter()
            .partition(|item| self.missing.contains_key(&item.entry.change_token.id));
        for item in maybe_renamed {
            self.publish_new_item(item)?;
        }
        for (folder, item) in std::mem::take(&mut self.missing).into_values() {
            self.shared.withdraw(folder, &item)?;
        }
        if let Some(mirror) = &self.shared.deps.mirror {
            mirror.record_compared();
        }

        for (item, previous) in saved_files {
            self.publish_item(item, Some(previous), Descend::All)?;
        }
        for item in new_items {
            self.publish_new_item(item)?;
        }

        if !self.exclusions.final_ops.is_empty() {
            self.shared
                .commit(std::mem::take(&mut self.exclusions.final_ops))?;
        }
        Ok(())
    }

    /// Parks the replaced files that were renamed. Returns the remaining replacements, which are
    /// new versions because the old file is gone or has a backup name.
    fn park_displaced_files(&mut self) -> Result<Vec<(FoundItem, PublishedItem)>> {
        let replaced = std::mem::take(&mut self.replaced_files);
        let mut arrivals = Arrivals::default();
        for item in replaced.iter().map(|(item, _)| item).chain(&self.new_files) {
            arrivals.insert(item.entry.change_token.id, &item.path);
        }
        let mut renamed = HashSet::new();
        for (item, previous) in &replaced {
            for old in std::iter::once(previous).chain(self.missing_original(&item.entry)) {
                if arrivals.is_renamed(old.change_token.id, old.name.as_bytes()) {
                    renamed.insert(old.change_token.id);
                }
            }
        }

        let mut saved_files = Vec::new();
        for (item, previous) in replaced {
            if renamed.contains(&previous.change_token.id) || self.shared.was_absent(&previous) {
                self.park(item.folder, &previous)?;
            } else if renamed.contains(&item.entry.change_token.id) {
                // Another published file was renamed over this file, and needs the name. If that
                // file were withdrawn, the next file with its old name would inherit its links.
                self.shared.withdraw(item.folder, &previous)?;
            } else {
                saved_files.push((item, previous));
                continue;
            }
            self.new_files.push(item);
        }
        Ok(saved_files)
    }

    /// Returns the missing file that has turned up as `entry`. An edited file does not count,
    /// because its old content must not appear at the new path.
    fn missing_original(&self, entry: &PublishedEntry) -> Option<&PublishedItem> {
        let (_, old) = self.missing.get(&entry.change_token.id)?;
        let is_unedited = old.change_token.size_bytes == entry.change_token.size_bytes
            && old.change_token.mtime == entry.change_token.mtime;
        is_unedited.then_some(old)
    }

    /// Moves the node of `item` to a temporary name, and treats the item as missing.
    fn park(&mut self, folder: NodeId, item: &PublishedItem) -> Result<()> {
        if !self.shared.is_unchanged_in_project(folder, item)? {
            return self.shared.withdraw(folder, item);
        }

        let parked = PublishedItem {
            name: parked_name(&item.name, item.node)?,
            ..item.clone()
        };
        match self.rename((folder, item), (folder, &parked)) {
            // A rule on this device hides the temporary name, or the name is taken.
            Err(error) if matches!(error.kind(), ErrorKind::Denied | ErrorKind::Exists) => {
                return self.shared.withdraw(folder, item);
            }
            renamed => renamed?,
        }
        match self.missing.insert(item.change_token.id, (folder, parked)) {
            Some((folder, hard_link)) => self.shared.withdraw(folder, &hard_link),
            None => Ok(()),
        }
    }

    /// Renames a node and its record in one commit, so that an interruption leaves either the old
    /// name or the new one. Each item comes with its folder.
    fn rename(
        &self,
        (from, old): (NodeId, &PublishedItem),
        (to, new): (NodeId, &PublishedItem),
    ) -> Result<()> {
        let mut ops = Vec::new();
        if self.shared.was_absent(old) {
            ops.push(Op::not_a_save(old.node));
        }
        ops.push(Op::Rename {
            from: (from, old.name.clone()),
            to: (to, new.name.clone()),
            replace: Replace::Nothing,
        });
        ops.extend(old.delete_ops(from));
        ops.extend(new.store_ops(to));
        self.shared.commit(ops)
    }

    /// Compares the folder at `path` with its published items.
    fn compare(&mut self, path: &[u8], folder: NodeId, descend: Descend) -> Result<()> {
        self.shared.check_stopped()?;
        // The comparison of a parent may have parked a folder that the watcher reported.
        if descend == Descend::AsNeeded && self.shared.node_at(path) != Some(folder) {
            return Ok(());
        }
        if descend == Descend::AsNeeded && self.is_out_of_reach(path) {
            return Ok(());
        }

        let published = items(self.shared.deps.drive.catalog(), folder)?
            .into_iter()
            .map(|item| (item.name.as_bytes().to_vec(), item))
            .collect();
        let is_root = path.is_empty();
        let listing = match self.tree.compare(&self.scanner(), path, published) {
            // The folder is gone. The comparison of its parent will withdraw it.
            Err(error) if error.kind() == ErrorKind::NotFound && !is_root => return Ok(()),
            Err(error) if !is_root => {
                self.shared.skipped.lock().remove(&folder);
                self.skip(folder, path, &format!("it cannot be read: {error}"));
                return Ok(());
            }
            listing => listing?,
        };
        if is_root {
            // An empty root may be the mount point of a disk that is not mounted.
            if listing.entries.is_empty() && listing.unknown.is_empty() && listing.denied.is_empty()
            {
                self.shared.check_missing(&self.tree, folder)?;
            }
            self.shared.record_found();
        } else if let Some((_, item)) = item_by_node(self.shared.deps.drive.catalog(), folder)?
            && self.tree.is_other_item(item.change_token.id, listing.id)
        {
            // Another folder has taken the path, which the comparison of the parent will handle.
            return Ok(());
        }

        self.shared.skipped.lock().remove(&folder);
        for name in &listing.denied {
            self.skip(folder, &join(path, name.as_bytes()), "it cannot be read");
        }
        if self.shared.is_in_place() {
            for name in &listing.unknown {
                self.skip(
                    folder,
                    &join(path, name.as_bytes()),
                    "it is a mount point or cannot be read",
                );
            }
        }

        let mut hidden = hidden_names(self.shared.deps.drive.catalog(), folder)?;
        for (entry, previous) in listing.entries {
            let item = FoundItem {
                path: join(path, entry.name.as_bytes()),
                folder,
                entry,
            };
            if hidden.remove(&item.entry.name) {
                // The item's folder may have been renamed here.
                if !is_hidden_path(self.shared.deps.drive.catalog(), &item.path)? {
                    self.shared
                        .commit(vec![set_hidden_path(&item.path, true)])?;
                }
                self.skip_excluded(folder, &item.path, HIDDEN);
            } else {
                self.publish_or_hold_back(item, previous, descend)?;
            }
        }
        for name in hidden {
            let path = join(path, name.as_bytes());
            if !self.tree.exists(&path) {
                self.shared.commit(vec![
                    set_hidden(folder, &name, false),
                    set_hidden_path(&path, false),
                ])?;
            }
        }

        for item in listing.excluded {
            let path = join(path, item.name.as_bytes());
            if self
                .filter
                .ignore_files
                .spares_published(&path, item.is_folder)
            {
                let warning = format!("{} {SPARED}", String::from_utf8_lossy(&path));
                self.skip_with_warning(folder, &path, warning);
            } else {
                // This scan may have found the ignore file itself, and an edit may still be queued.
                if let Some(mirror) = &self.shared.deps.mirror {
                    mirror.await_scan()?;
                }
                let reason = Withdrawal::Ignored {
                    tree: &self.tree,
                    path: &path,
                };
                self.shared.withdraw_for(reason, folder, &item)?;
            }
        }
        for item in listing.missing {
            let id = item.change_token.id;
            // A rename can be detected only by a unique id, and hard links to a file share theirs.
            let has_id = id.number != 0;
            if !has_id || self.missing.len() >= MAX_HELD_BACK || self.missing.contains_key(&id) {
                self.shared.withdraw(folder, &item)?;
            } else {
                self.missing.insert(id, (folder, item));
            }
        }
        Ok(())
    }

    /// Returns true if a scan from the top would not get to the folder at `path`.
    fn is_out_of_reach(&self, path: &[u8]) -> bool {
        !path.is_empty()
            && (self.filter.excludes_with_ancestors(path, true)
                || self.filter.ignore_files.is_broken_at(parent(path)))
    }

    /// Publishes a listed item, unless it may be part of a rename.
    fn publish_or_hold_back(
        &mut self,
        item: FoundItem,
        mut previous: Option<PublishedItem>,
        descend: Descend,
    ) -> Result<()> {
        let is_folder = item.entry.kind == LocalKind::Folder;
        // Without inodes, only the absence of the name shows that the file is another one.
        let is_unrelated = |old: &mut PublishedItem| {
            old.change_token.id.number == 0 && self.shared.was_absent(old)
        };
        if let Some(old) = previous.take_if(is_unrelated) {
            self.shared.withdraw(item.folder, &old)?;
        }

        if let Some(previous) = previous {
            let is_replaced = self
                .tree
                .is_other_item(previous.change_token.id, item.entry.change_token.id);
            let are_files = !is_folder && !previous.is_folder;
            if !is_replaced || (are_files && self.replaced_files.len() >= MAX_HELD_BACK) {
                return self.publish_item(item, Some(previous), descend);
            }
            if are_files {
                self.replaced_files.push((item, previous));
                return Ok(());
            }
            self.park(item.folder, &previous)?;
        }

        if self.new_folders.len() + self.new_files.len() >= MAX_HELD_BACK {
            self.publish_new_item(item)?;
        } else if is_folder {
            self.new_folders.push(item);
        } else {
            self.new_files.push(item);
        }
        Ok(())
    }

    /// Publishes an item whose name has no record yet.
    fn publish_new_item(&mut self, item: FoundItem) -> Result<()> {
        self.publish_item(item, None, Descend::All)
    }

    /// Publishes an item, given its previous record `previous`. A folder is then queued for
    /// comparison, if `descend` covers it.
    fn publish_item(
        &mut self,
        item: FoundItem,
        previous: Option<PublishedItem>,
        descend: Descend,
    ) -> Result<()> {
        self.shared.check_stopped()?;
        let FoundItem {
            path,
            folder,
            entry,
        } = item;
        // A folder that is no longer private may contain items that were kept back.
        let is_known_folder = previous.as_ref().is_some_and(|previous| {
            let was_private = is_owner_only(previous.change_token.mode);
            previous.is_folder && was_private == is_owner_only(entry.change_token.mode)
        });
        let previous = if previous.is_some() {
            Ok(previous)
        } else {
            self.try_rename(folder, &entry)
        };

        let published = previous.and_then(|previous| self.publish(&path, folder, &entry, previous));
        let subfolder = match published {
            Ok(Some(subfolder)) => subfolder,
            Ok(None) => return Ok(()),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.skip(folder, &path, DELETED_FOLDER);
                return Ok(());
            }
            // The item is nested too deeply, or a rule on this device hides its name. Retrying
            // would not help.
            Err(error) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Denied) => {
                if error.kind() == ErrorKind::Denied && !self.shared.is_in_place() {
                    // Rules can be changed on the server, which must not publish the item.
                    self.shared.commit(vec![
                        set_hidden(folder, &entry.name, true),
                        set_hidden_path(&path, true),
                    ])?;
                    self.skip_excluded(folder, &path, error.message());
                } else {
                    self.skip(folder, &path, error.message());
                }
                return Ok(());
            }
            Err(error) => return Err(error),
        };

        if is_known_folder && descend == Descend::AsNeeded {
            // After a rename, a known name may refer to a different folder that is not watched yet.
            let is_newly_watched = self.scanner().watch(&path);
            if !is_newly_watched {
                return Ok(());
            }
        }
        if descend == Descend::AsNeeded {
            // Comparing a reported folder twice would hold its items back twice.
            self.folders
                .retain(|(queued, ..)| *queued != path && !is_below(queued, &path));
        }
        self.folders.push((path, subfolder, Descend::All));
        Ok(())
    }

    /// If `entry` in `folder` is a missing published item at a new path, renames its node and
    /// returns the new record. Returns `None` if `entry` is a new item, or if others have changed
    /// the node or taken the new name.
    fn try_rename(
        &mut self,
        folder: NodeId,
        entry: &PublishedEntry,
    ) -> Result<Option<PublishedItem>> {
        let Some((from, item)) = self.missing.get(&entry.change_token.id) else {
            return Ok(None);
        };
        if !self.shared.is_unchanged_in_project(*from, item)?
            || self.shared.lookup_remote(folder, &entry.name)?.is_some()
        {
            return Ok(None);
        }

        // A rename changes only the ctime. Any other difference is published afterward.
        let renamed = PublishedItem {
            name: entry.name.clone(),
            change_token: ChangeToken {
                ctime: entry.change_token.ctime,
                ..item.change_token
            },
            ..item.clone()
        };
        if self.rename((*from, item), (folder, &renamed)).is_err() {
            // Fall back to publishing the entry as new, which will report the error if it persists.
            return Ok(None);
        }
        self.missing.remove(&entry.change_token.id);
        Ok(Some(renamed))
    }

    /// Returns true if a project folder is already published from a local folder other than `path`.
    /// Publishing `path` into it would withdraw the items that only the other folder has.
    fn is_published_from_elsewhere(&self, node: NodeId, path: &[u8]) -> Result<bool> {
        let Some(published_path) = self.shared.path_of(node)? else {
            return Ok(false);
        };
        let is_root = published_path.is_empty();
        Ok(published_path != path && (is_root || self.tree.exists(&published_path)))
    }

    /// Returns true if a link to the project's folder `node` would show more if the local folder
    /// `entry` at `path` were published into it.
    fn would_widen_link(&self, node: NodeId, path: &[u8], entry: &PublishedEntry) -> Result<bool> {
        let Some(origin) = &self.shared.deps.origin else {
            return Ok(false);
        };
        // Both sides may have renamed the folder in the same way.
        let id = entry.change_token.id;
        let published = item_by_node(self.shared.deps.drive.catalog(), node)?;
        let is_own =
            id.number != 0 && published.is_some_and(|(_, item)| item.change_token.id == id);
        if is_own || origin.linked(&[node])?.is_empty() {
            return Ok(false);
        }

        // A file whose name is taken is never published, so only names have to be compared.
        let mut folders = vec![(path.to_vec(), node)];
        while let Some((path, node)) = folders.pop() {
            self.shared.check_stopped()?;
            let Ok(listing) = self.tree.compare::<()>(&self.scanner(), &path, Vec::new()) else {
                return Ok(true);
            };
            for (entry, _) in listing.entries {
                let Some(remote) = self.shared.lookup_remote(node, &entry.name)? else {
                    return Ok(true);
                };
                if entry.kind == LocalKind::Folder && remote.is_folder() {
                    folders.push((join(&path, entry.name.as_bytes()), remote.id));
                }
            }
        }
        Ok(false)
    }

    /// Logs and counts an item in `folder` that the user does not expect to be published.
    fn skip_excluded(&self, folder: NodeId, path: &[u8], why: &str) {
        let path = String::from_utf8_lossy(path);
        tracing::warn!(%path, why, "not published");
        self.shared.skipped.lock().entry(folder).or_default().count += 1;
    }

    /// Like [`Self::skip_excluded`], for an item that the user has to hear about.
    fn skip(&self, folder: NodeId, path: &[u8], why: &str) {
        self.skip_excluded(folder, path, why);

        let path = String::from_utf8_lossy(path);
        let mut skipped = self.shared.skipped.lock();
        let reason = &mut skipped.entry(folder).or_default().reason;
        reason.get_or_insert_with(|| format!("{path} was not published: {why}"));
    }

    /// Like [`Self::skip`], with a message that names the item and says what to do.
    fn skip_with_warning(&self, folder: NodeId, path: &[u8], warning: String) {
        self.skip_excluded(folder, path, &warning);
        let mut skipped = self.shared.skipped.lock();
        skipped
            .entry(folder)
            .or_default()
            .warning
            .get_or_insert(warning);
    }

    /// Publishes the entry at `path` in `folder` if it has changed. Returns its node if it is a
    /// folder.
    fn publish(
        &self,
        path: &[u8],
        folder: NodeId,
        entry: &PublishedEntry,
        mut previous: Option<PublishedItem>,
    ) -> Result<Option<NodeId>> {
        let is_folder = entry.kind == LocalKind::Folder;
        if let Some(item) = previous.take_if(|item| item.is_folder != is_folder) {
            self.shared.withdraw(folder, &item)?;
        }
        if let Some(item) = previous.as_ref().filter(|item| item.is_folder) {
            self.update_folder(folder, item, entry.change_token)?;
            return Ok(Some(item.node));
        }

        if let Some(item) = &previous {
            let mut expected = item.change_token;
            if self.shared.is_in_place() {
                // FAT and exFAT assign new inode numbers whenever the disk is mounted.
                expected.id = entry.change_token.id;
            }
            if entry.change_token == expected {
                let is_stale = self.shared.stale_files.lock().remove(&item.node);
                if !is_stale {
                    return Ok(None);
                }
            }
        }

        let was_hidden =
            previous.is_none() && is_hidden_path(self.shared.deps.drive.catalog(), path)?;
        if was_hidden || self.exclusions.covers(path, entry) {
            return Err(Error::denied(HIDDEN));
        }
        if previous.is_none() && self.shared.keeps_private(folder, entry)? {
            self.skip_with_warning(folder, path, self.shared.owner_only_warning(path));
            return Ok(None);
        }

        if entry.kind == LocalKind::File
            && let Some(other) = self.shared.foreign_database_file(folder, &entry.name)?
        {
            let why = format!("others have changed {other}, which is part of the same database");
            self.skip(folder, path, &why);
            return Ok(None);
        }

        // Do not read a file whose name is known to be taken by a different file in the project.
        if entry.kind == LocalKind::File
            && let Some(remote) = self.shared.lookup_remote(folder, &entry.name)?
            && !previous.as_ref().is_some_and(|item| item.matches(&remote))
            && self.shared.differs(entry.change_token, &remote)
        {
            self.skip(folder, path, OTHER_FILE);
            return Ok(None);
        }

        // Protects the pages of a manifest until the outbox refers to them.
        let lease = self.shared.deps.drive.chunks().lease();
        let (content, hash, change_token) = match &entry.kind {
            LocalKind::Folder => (NodeContent::None, None, entry.change_token),
            LocalKind::Symlink(target) => (
                NodeContent::Target(target.clone()),
                None,
                entry.change_token,
            ),
            LocalKind::File => match self.read(path, previous.as_ref(), &lease) {
                Ok(Some(ChunkedFile {
                    manifest_root,
                    hash,
                    change_token,
                })) => (NodeContent::File(manifest_root), Some(hash), change_token),
                Ok(None) => return Ok(None),
                // The file was temporary or has been renamed. Either way, its folder will be
                // compared again.
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
                // The store is full, so the scan has to be repeated later.
                Err(error) if error.kind() == ErrorKind::NoSpace => return Err(error),
                Err(error) => {
                    self.shared.check_stopped()?;
                    self.skip(folder, path, &format!("it cannot be read: {error}"));
                    return Ok(None);
                }
            },
        };

        // Another file has taken the name since the listing, which the watcher will report.
        if self
            .tree
            .is_other_item(entry.change_token.id, change_token.id)
        {
            return Ok(None);
        }

        let wanted = WantedItem {
            folder,
            entry,
            previous: previous.as_ref(),
            content,
            hash,
            change_token,
        };
        self.commit(path, &wanted)
    }

    /// Publishes a change to the permissions of an already published folder, and records its
    /// current change token so that its next rename can be detected.
    fn update_folder(
        &self,
        folder: NodeId,
        item: &PublishedItem,
        change_token: ChangeToken,
    ) -> Result<()> {
        if item.change_token == change_token {
            return Ok(());
        }

        let updated = PublishedItem {
            change_token,
            ..item.clone()
        };
        // Skip the by-node record, which may point to a different name by now.
        let [record, _] = updated.store_ops(folder);
        let mut ops = vec![record];
        if item.change_token.mode != change_token.mode
            && self.shared.is_unchanged_in_project(folder, item)?
        {
            let attrs = Attrs {
                mode: Some(change_token.mode),
                ..Attrs::default()
            };
            ops.push(Op::SetAttrs {
                node: item.node,
                attrs,
            });
        }
        self.shared.commit(ops)
    }

    /// Reads a file, given its previous record. Returns `None` if the file keeps changing.
    fn read(
        &self,
        path: &[u8],
        previous: Option<&PublishedItem>,
        lease: &Lease,
    ) -> Result<Option<ChunkedFile>> {
        let drive = &self.shared.deps.drive;
        let chunks = drive.chunks();
        // Without the old manifest, the whole file is chunked from scratch.
        let manifest =
            previous.and_then(|item| drive.contents().local_manifest(&item.manifest_root).ok());
        let known = manifest.map(KnownChunks::new).unwrap_or_default();

        for _ in 0..MAX_READ_ATTEMPTS {
            let read = self.tree.read(path, &known, |id, page| {
                self.shared.check_stopped()?;
                chunks.put(lease, &id, page).map(drop)
            })?;
            if let Some(ChunkedFile { manifest_root, .. }) = &read {
                self.shared
                    .read_bytes
                    .fetch_add(manifest_root.size_bytes, Ordering::Relaxed);
                return Ok(read);
            }
        }
        Ok(None)
    }

    /// Commits an item to the drive, which sends it to the server. Returns its node if it is a
    /// folder.
    fn commit(&self, path: &[u8], wanted: &WantedItem<'_>) -> Result<Option<NodeId>> {
        // A scan can take hours, during which the user may notice a private folder.
        if !self.tree.has_same_patterns(&self.filter, parent(path)) {
            return Err(Error::unavailable(
                "an ignore file has changed, so the scan starts again",
            ));
        }

        let WantedItem {
            folder,
            entry,
            previous,
            ref content,
            change_token,
            ..
        } = *wanted;
        let drive = &self.shared.deps.drive;
        let is_folder = *content == NodeContent::None;
        let remote = self.shared.lookup_remote(folder, &entry.name)?;
        let is_own = |node: &Node| previous.is_some_and(|previous| previous.matches(node));

        let mut ops = Vec::new();
        let node = match remote {
            None => {
                let id = drive.catalog().new_id()?;
                ops.push(wanted.create_op(&self.shared.deps.actor, id));
                id
            }
            Some(node)
                if is_folder
                    && node.is_folder()
                    && self.is_published_from_elsewhere(node.id, path)? =>
            {
                self.skip(folder, path, OTHER_FOLDER);
                return Ok(None);
            }
            Some(node)
                if is_folder
                    && node.is_folder()
                    && self.would_widen_link(node.id, path, entry)? =>
            {
                self.skip(folder, path, LINKED_FOLDER);
                return Ok(None);
            }
            // The project already has this content, from this device or from another client.
            Some(node) if node.content == *content && node.is_folder() == is_folder => {
                let attrs = Attrs {
                    mode: Some(change_token.mode),
                    mtime: Some(change_token.mtime),
                    ..Attrs::default()
                };
                if is_own(&node) && node.is_file() && !attrs.matches(&node) {
                    ops.push(Op::SetAttrs {
                        node: node.id,
                        attrs,
                    });
                }
                if !is_own(&node) && node.is_file() && node.size_bytes() > 0 {
                    ops.push(mark_unreported(node.id));
                }
                node.id
            }
            Some(node) if is_own(&node) => match content {
                NodeContent::File(manifest_root) if node.is_file() => {
                    // `base` makes the server detect a conflict if others change the file first.
                    let base = node.manifest_root().cloned();
                    ops.push(Op::SetContent {
                        node: node.id,
                        root: manifest_root.clone(),
                        mtime: change_token.mtime,
                        interim: None,
                        base,
                    });
                    if node.mode != change_token.mode {
                        let attrs = Attrs {
                            mode: Some(change_token.mode),
                            ..Attrs::default()
                        };
                        ops.push(Op::SetAttrs {
                            node: node.id,
                            attrs,
                        });
                    }
                    node.id
                }
                _ => {
                    // The symlink's target changed, or a symlink replaced a file or vice versa.
                    ops.push(Op::Unlink {
                        parent: folder,
                        name: entry.name.clone(),
                        mode: Unlink::File,
                    });
                    if self.shared.is_in_place() {
                        ops.push(Op::Expire { node: node.id });
                    }
                    let id = drive.catalog().new_id()?;
                    ops.push(wanted.create_op(&self.shared.deps.actor, id));
                    id
                }
            },
            Some(node) => {
                self.shared.record_difference(change_token, &node);
                self.skip(folder, path, OTHER_FILE);
                return Ok(None);
            }
        };

        if self.shared.is_in_place() {
            // A server accepts a file without its chunks only if this record exists already.
            if let Some(record) = wanted.in_place_op(drive) {
                self.shared.commit(vec![record])?;
            }
        } else if let Some(record) = wanted.host_op(drive, node, self.shared.settings.keep)? {
            ops.push(record);
        }

        let manifest_root = match content {
            NodeContent::File(manifest_root) => manifest_root.clone(),
            _ => ManifestRoot::default(),
        };
        let item = PublishedItem {
            name: entry.name.clone(),
            node,
            is_folder,
            change_token,
            manifest_root,
        };
        ops.extend(item.store_ops(folder));
        self.shared.commit(ops)?;

        if self.shared.is_in_place() {
            // Extract a photo's capture date while the file is still in the page cache.
            let node = drive.catalog().node(node)?;
            drive.media().read_missing([&node])?;
            if previous.is_some() && node.is_file() {
                drive
                    .history()
                    .purge_versions(&self.shared.deps.actor, &node)?;
            }
        }
        Ok(is_folder.then_some(node))
    }
}

impl PublishState {
    /// Returns true if `item` has been missing for too long for another file to be its next version.
    fn was_absent(&self, item: &PublishedItem) -> bool {
        let absences = self.absences.lock();
        absences.has_lasted(item.node, &item.change_token)
    }

    /// Returns true if the project still has `item` in `folder`, as it was published.
    fn is_unchanged_in_project(&self, folder: NodeId, item: &PublishedItem) -> Result<bool> {
        let remote = self.lookup_remote(folder, &item.name)?;
        Ok(remote.is_some_and(|remote| item.matches(&remote)))
    }

    /// Returns the [database] of the journal `name`, or a journal of the database `name`, if others
    /// have changed that file. Publishing `name` would mix two versions of the database.
    fn foreign_database_file(&self, folder: NodeId, name: &Name) -> Result<Option<Name>> {
        let published = |name: &Name| item(self.deps.drive.catalog(), folder, name);
        let at = (folder, name.clone());
        if let Some((_, database)) = database::location_of_journal(&at) {
            let is_foreign = match published(&database)? {
                Some(item) => !item.is_folder && !self.is_unchanged_in_project(folder, &item)?,
                None => self.has_data_in_project(folder, &database)?,
            };
            return Ok(is_foreign.then_some(database));
        }

        // After a new login, the host's own journals have no records yet.
        if published(name)?.is_none() {
            return Ok(None);
        }
        let files = database::locations(&at).into_iter().flatten();
        for (_, journal) in files.take(database::DATA_FILE_COUNT).skip(1) {
            let is_own = match published(&journal)? {
                Some(item) => self.is_unchanged_in_project(folder, &item)?,
                None => false,
            };
            if !is_own && self.has_data_in_project(folder, &journal)? {
                return Ok(Some(journal));
            }
        }
        Ok(None)
    }

    /// Returns true if the project has a nonempty file called `name` in `folder`.
    fn has_data_in_project(&self, folder: NodeId, name: &Name) -> Result<bool> {
        let remote = self.lookup_remote(folder, name)?;
        Ok(remote.is_some_and(|remote| remote.is_file() && remote.size_bytes() > 0))
    }

    /// Returns the mirror if the project still has `item` as it was published, but a rule of this
    /// device has hidden the item since.
    pub(super) fn mirror_if_hidden(
        &self,
        folder: NodeId,
        item: &PublishedItem,
    ) -> Result<Option<&Mirror>> {
        let Some(mirror) = &self.deps.mirror else {
            return Ok(None);
        };
        if self.lookup_remote(folder, &item.name)?.is_some() {
            return Ok(None);
        }
        match existing(mirror.lookup(folder, &item.name))? {
            Some(node) if item.matches(&node) => Ok(Some(mirror)),
            _ => Ok(None),
        }
    }

    /// Returns the project's node called `name` in `folder`.
    pub(super) fn lookup_remote(&self, folder: NodeId, name: &Name) -> Result<Option<Node>> {
        existing(self.deps.drive.catalog().lookup(folder, name))
    }

    /// Removes a locally deleted item from the project, leaving anything that others have put there.
    pub(super) fn withdraw(&self, folder: NodeId, item: &PublishedItem) -> Result<()> {
        self.withdraw_for(Withdrawal::Deleted, folder, item)
    }

    fn withdraw_for(
        &self,
        reason: Withdrawal<'_>,
        folder: NodeId,
        item: &PublishedItem,
    ) -> Result<()> {
        let drive = &self.deps.drive;
        // Another client may have renamed the node, and a scan may since have published it under
        // that new name.
        let current = item_by_node(drive.catalog(), item.node)?;
        let is_renamed =
            current.is_some_and(|(parent, current)| parent != folder || current.name != item.name);
        if item.is_folder && !is_renamed {
            for child in items(drive.catalog(), item.node)? {
                match reason {
                    Withdrawal::Deleted => self.withdraw(item.node, &child)?,
                    Withdrawal::Ignored { tree, path } => {
                        let path = &join(path, child.name.as_bytes());
                        self.withdraw_for(Withdrawal::Ignored { tree, path }, item.node, &child)?;
                    }
                }
            }
            for name in hidden_names(drive.catalog(), item.node)? {
                self.commit(vec![set_hidden(item.node, &name, false)])?;
            }
            self.skipped.lock().remove(&item.node);
        }

        let mut ops = Vec::new();
        let hiding_mirror = self.mirror_if_hidden(folder, item)?;
        if hiding_mirror.is_some() || self.is_unchanged_in_project(folder, item)? {
            let mode = if item.is_folder {
                Unlink::EmptyFolder
            } else {
                Unlink::File
            };
            if self.was_absent(item) {
                ops.push(Op::not_a_save(item.node));
            }
            // The server may have the last copy of an item that was deleted or changed since the
            // last scan. It is told which content is on the disk, because an edit may be unsent.
            if let Withdrawal::Ignored { tree, path } = reason
                && !self.is_in_place()
                && tree.presence(path, &item.change_token) == Presence::Unchanged
            {
                ops.push(Op::SetXattr {
                    node: item.node,
                    name: IGNORED_XATTR.to_vec(),
                    value: Some(item.manifest_root.digest().to_vec()),
                    mode: XattrMode::Any,
                });
            }
            if let Withdrawal::Ignored { path, .. } = reason
                && !self.is_in_place()
                && !item.is_folder
            {
                ops.push(set_ignored_file(item.node, Some(path)));
            }
            ops.push(Op::Unlink {
                parent: folder,
                name: item.name.clone(),
                mode,
            });
            // A shown folder has no history, which would keep serving thumbnails and cached chunks.
            if self.is_in_place() {
                ops.push(Op::Expire { node: item.node });
            }
        }
        let [delete_by_name, delete_by_node] = item.delete_ops(folder);
        let mut delete_records = vec![delete_by_name];
        // After a rename, the by-node record points to the new name, and has to stay.
        if !is_renamed {
            delete_records.push(delete_by_node);
        }
        ops.extend_from_slice(&delete_records);

        let outcome = match hiding_mirror {
            // The drive rejects every change to a hidden name.
            Some(mirror) => {
                mirror.prepare(&ops)?;
                let commit = Commit::new(drive.clock().now(), ops, Durability::Process);
                mirror.commit(commit).map(drop)
            }
            None => self.commit(ops),
        };
        match outcome {
            // Others have put something into the folder.
            Err(error) if error.kind() == ErrorKind::NotEmpty => self.commit(delete_records),
            outcome => outcome,
        }
    }
}
