//! Compares the server's folder with the last common state, using either the change feed or a full
//! listing.

use super::filter::Filter;
use super::journal::{FeedPosition, Journal};
use super::pair::START_OVER_HINT;
use crate::mirror::is_same_session;
use crate::parallel::{MAX_THREADS, walk_levels};
use larder_core::{
    Cursor, Error, ErrorCode, ErrorKind, Name, NodeContent, NodeId, NodeWithXattrs, Result,
    Timestamp,
};
use larder_device_proto::{FeedPage, FolderPage, MAX_TREE_FOLDERS, Origin, RemoteChange};
use larder_drive::conflict::CONFLICT_XATTR;
use larder_policy::folder_sync::path::{ancestors, below, join};
use larder_policy::folder_sync::{Attributes, Item, ItemContent, ItemId, SideState, TreePath};
use larder_store::catalog::record_keys::REVIVED_XATTR;
use std::collections::{BTreeMap, HashMap, HashSet};

/// The path and node id of a subfolder.
type Subfolder = (TreePath, NodeId);

/// Page size for the change feed and for folder listings.
const PAGE_SIZE: usize = 4096;

/// The differences between the server's folder and the common state.
#[derive(Debug, Default)]
pub(super) struct RemoteState {
    /// The paths that differ.
    pub(super) changes: BTreeMap<TreePath, SideState>,
    /// A feed position at or before the state that was read.
    pub(super) cursor: Cursor,
    /// Folders that have moved since the common state, and whose contents have not been compared.
    pub(super) moved: Vec<Subfolder>,
    /// The times of the folders that were reported or listed.
    pub(super) folders: HashMap<NodeId, RemoteTimes>,
    /// The values of [`CONFLICT_XATTR`] on the nodes that were reported or listed.
    pub(super) conflicts: BTreeMap<NodeId, Vec<u8>>,
}

/// The times of a folder on the server.
#[derive(Clone, Copy, Debug)]
pub(super) struct RemoteTimes {
    pub(super) mtime: Timestamp,
    pub(super) ctime: Timestamp,
}

/// A path and its node.
type Entry = (TreePath, NodeWithXattrs);
/// The items of all paths that the feed reports.
type ReportedItems = BTreeMap<TreePath, Option<Item>>;

/// The inputs of a comparison.
pub(super) struct RemoteTree<'a> {
    pub(super) origin: &'a dyn Origin,
    pub(super) journal: &'a Journal,
    pub(super) filter: &'a Filter,
    /// The synced folder on the server.
    pub(super) folder: NodeId,
    /// Whether to compare extended attributes.
    pub(super) with_xattrs: bool,
}

/// Maps each node to its paths as of the journal's feed position. The pairs of node id and path are
/// sorted for binary search.
struct NodePaths<'a>(Vec<(u64, &'a [u8])>);

impl<'a> NodePaths<'a> {
    fn new(journal: &'a Journal, folder: NodeId) -> Self {
        let pending = &journal.position().unsynced_changes;
        let synced = journal
            .all()
            .filter(|(path, _)| !pending.contains_key(*path));
        let mut node_paths: Vec<(u64, &[u8])> = synced
            .map(|(path, synced)| (synced.remote.id.number, &path[..]))
            .collect();
        node_paths.extend(
            pending
                .iter()
                .filter_map(|(path, side_state)| match side_state {
                    SideState::Present(item) => Some((item.id.number, &path[..])),
                    _ => None,
                }),
        );
        node_paths.push((folder.0, &b""[..]));
        node_paths.sort_unstable();
        Self(node_paths)
    }

    fn get(&self, node: NodeId) -> impl Iterator<Item = &'a [u8]> {
        let from = self.0.partition_point(|(id, _)| *id < node.0);
        self.0[from..]
            .iter()
            .take_while(move |(id, _)| *id == node.0)
            .map(|(_, path)| *path)
    }

    fn contains(&self, node: NodeId) -> bool {
        self.get(node).next().is_some()
    }
}

impl RemoteState {
    fn record_node(&mut self, NodeWithXattrs { node, xattrs, .. }: &NodeWithXattrs) {
        if let Some((_, value)) = xattrs.iter().find(|(name, _)| name == CONFLICT_XATTR) {
            self.conflicts.insert(node.id, value.clone());
        }
        if node.is_folder() {
            self.folders.insert(
                node.id,
                RemoteTimes {
                    mtime: node.mtime,
                    ctime: node.ctime,
                },
            );
        }
    }
}

impl RemoteTree<'_> {
    /// Compares the server's folder with the common state.
    ///
    /// # Errors
    /// `Conflict` if the feed no longer reaches back to the position of the journal; errors from
    /// the server.
    pub(super) fn compare(&self) -> Result<RemoteState> {
        let FeedPosition {
            cursor,
            unsynced_changes: pending,
        } = self.journal.position();
        let Some(cursor) = cursor else {
            return self.list_all();
        };

        let mut state = RemoteState {
            cursor: cursor.clone(),
            ..RemoteState::default()
        };
        for (path, side_state) in pending {
            let item = match side_state {
                SideState::Present(item) => Some(item.clone()),
                _ => None,
            };
            self.record_item(path, item, &mut state.changes);
        }

        let feed = self.origin.changes(cursor, PAGE_SIZE)?;
        if !feed.changes.is_empty() || feed.more {
            self.apply_feed(feed, &mut state)?;
        } else {
            state.cursor = feed.cursor;
        }
        Ok(state)
    }

    /// Like [`RemoteTree::compare`], but lists all folders if the cursor has expired or
    /// `force_listing` is set.
    ///
    /// # Errors
    /// `Conflict` if the server was restored from a backup, and a synced item differs from the
    /// common state. Any error from the server.
    pub(super) fn compare_with_fallback(&self, force_listing: bool) -> Result<RemoteState> {
        let state = match self.compare() {
            Err(error) if error.code() == ErrorCode::ServerRestored => return self.list_restored(),
            Err(error) if error.kind() == ErrorKind::Conflict => self.list_all()?,
            Ok(_) if force_listing => self.list_all()?,
            compared => compared?,
        };

        if self.has_lost_acknowledged(&state.cursor)? {
            return self.list_restored();
        }
        Ok(state)
    }

    /// Returns true if the server has lost changes that this folder sent after it last read the
    /// feed. For example, the server dies during a long upload, and its backup is a minute old.
    fn has_lost_acknowledged(&self, current: &Cursor) -> Result<bool> {
        for cursor in self.journal.acknowledged() {
            // A server cannot lose changes without a restart.
            if is_same_session(cursor, current) {
                continue;
            }
            match self.origin.changes(cursor, 1) {
                Err(error) if error.code() == ErrorCode::ServerRestored => return Ok(true),
                // The cursor has only expired.
                Err(error) if error.kind() == ErrorKind::Conflict => {}
                Err(error) => return Err(error),
                Ok(_) => {}
            }
        }
        Ok(false)
    }

    /// Lists all folders of a restored server, which must still have every synced item.
    fn list_restored(&self) -> Result<RemoteState> {
        let state = self.list_all()?;

        let mut changed_paths = state.changes.keys();
        if changed_paths.any(|path| self.journal.synced(path).is_some()) {
            let message = "the server has lost changes since the last run: it may have been \
                           restored from an older backup";
            return Err(Error::conflict(message)
                .with_code(ErrorCode::ServerRestored)
                .with_hint(START_OVER_HINT));
        }
        Ok(state)
    }

    /// Lists all folders.
    pub(super) fn list_all(&self) -> Result<RemoteState> {
        let cursor = self.origin.project()?.cursor;
        let mut state = RemoteState {
            cursor,
            ..RemoteState::default()
        };
        // Every item counts as gone until the listing finds it.
        self.record_gone_below(&[], &mut state.changes);
        self.list(vec![(TreePath::new(), self.folder)], &mut state)?;
        Ok(state)
    }

    /// Applies the change feed to `state`, starting with the page `feed`.
    fn apply_feed(&self, mut feed: FeedPage, state: &mut RemoteState) -> Result<()> {
        let node_paths = NodePaths::new(self.journal, self.folder);
        // The current node for each name, and the current state of each node. The feed reports
        // these separately, and later reports win.
        let mut names: BTreeMap<TreePath, Option<NodeId>> = BTreeMap::new();
        let mut nodes: HashMap<NodeId, Option<Item>> = HashMap::new();
        loop {
            for change in feed.changes {
                match change {
                    RemoteChange::Name { parent, name, node } => {
                        let id = node.as_ref().map(|node| node.node.id);
                        // `node_paths` has the parent's path from before these changes. It has no
                        // path if the parent is not synced, or is new and will be listed later.
                        let folders = node_paths.get(parent);
                        names.extend(folders.map(|folder| (join(folder, name.as_bytes()), id)));
                        // Record the node's state even if the parent is unknown, provided that the
                        // node is known under another path. The feed does not report the node again
                        // for that path.
                        if let Some(node) = node {
                            let is_known =
                                node_paths.contains(parent) || node_paths.contains(node.node.id);
                            if is_known || nodes.contains_key(&node.node.id) {
                                state.record_node(&node);
                                nodes.insert(node.node.id, self.item(&node));
                            }
                        }
                    }
                    RemoteChange::Node(node) => {
                        let id = node.node.id;
                        if node_paths.contains(id) || nodes.contains_key(&id) {
                            state.record_node(&node);
                            nodes.insert(id, self.item(&node));
                        }
                    }
                    RemoteChange::Gone(id) => {
                        if node_paths.contains(id) || nodes.contains_key(&id) {
                            nodes.insert(id, None);
                        }
                    }
                }
            }

            state.cursor = feed.cursor;
            if !feed.more {
                break;
            }
            feed = self.origin.changes(&state.cursor, PAGE_SIZE)?;
        }

        // Combine both maps into one item per path. A reported name takes precedence over the node
        // that used to be at that path.
        let item = |id: Option<NodeId>| id.and_then(|id| nodes.get(&id).cloned().flatten());
        let mut reported: ReportedItems = names
            .into_iter()
            .map(|(path, id)| (path, item(id)))
            .collect();
        for (id, item) in &nodes {
            for path in node_paths.get(*id).filter(|path| !path.is_empty()) {
                reported
                    .entry(path.to_vec())
                    .or_insert_with(|| item.clone());
            }
        }

        for (path, item) in &reported {
            self.record_item(path, item.clone(), &mut state.changes);
        }
        self.update_replaced_folders(&node_paths, &reported, state)
    }

    /// Updates the descendants of each path in `reported` that is no longer a folder, or is a
    /// different folder than at the journal's position. The feed does not report these descendants.
    fn update_replaced_folders(
        &self,
        node_paths: &NodePaths<'_>,
        reported: &ReportedItems,
        state: &mut RemoteState,
    ) -> Result<()> {
        let mut replaced: HashSet<&[u8]> = HashSet::new();
        let mut new_folders = Vec::new();
        for (path, item) in reported {
            let folder = item.as_ref().filter(|item| {
                let is_folder = item.content.is_folder();
                is_folder && !self.is_excluded(path, is_folder)
            });
            let id = folder.map(|folder| NodeId(folder.id.number));
            let is_same = folder.is_some_and(|folder| self.known_id(path) == Some(folder.id));
            if is_same || ancestors(path).any(|ancestor| replaced.contains(ancestor)) {
                continue;
            }

            replaced.insert(path);
            self.record_gone_below(path, &mut state.changes);
            match id {
                Some(id) if node_paths.contains(id) => state.moved.push((path.clone(), id)),
                Some(id) => new_folders.push((path.clone(), id)),
                None => {}
            }
        }
        self.list(new_folders, state)
    }

    /// Returns the id of the item that was at `path` as of the journal's position.
    fn known_id(&self, path: &[u8]) -> Option<ItemId> {
        match self.journal.position().unsynced_changes.get(path) {
            Some(SideState::Present(item)) => Some(item.id),
            Some(_) => None,
            None => self
                .journal
                .synced(path)
                .map(|common_state| common_state.remote.id),
        }
    }

    /// Compares the content of the folders that were moved.
    pub(super) fn list_moved(&self, state: &mut RemoteState) -> Result<()> {
        let moved = std::mem::take(&mut state.moved);
        self.list(moved, state)
    }

    /// Compares everything below `folders` by listing it.
    fn list(&self, folders: Vec<Subfolder>, state: &mut RemoteState) -> Result<()> {
        let is_excluded = |path: &[u8], is_folder| self.is_excluded(path, is_folder);
        for (path, node) in list_tree(self.origin, self.folder, folders, &is_excluded)? {
            state.record_node(&node);
            self.record_item(&path, self.item(&node), &mut state.changes);
        }
        Ok(())
    }

    /// Returns true if `path` is excluded. Assumes that none of its ancestors is excluded.
    fn is_excluded(&self, path: &[u8], is_folder: bool) -> bool {
        self.journal.synced(path).is_none() && self.filter.excludes(path, is_folder)
    }

    /// Records the current item at `path` if it differs from the common state.
    fn record_item(
        &self,
        path: &[u8],
        item: Option<Item>,
        changes: &mut BTreeMap<TreePath, SideState>,
    ) {
        let base = self.journal.synced(path);
        let side_state = match (item, base) {
            (Some(item), Some(base)) if base.matches_remote(&item) => SideState::Same,
            (Some(item), None) if self.filter.excludes(path, item.content.is_folder()) => {
                SideState::Same
            }
            (Some(item), _) => SideState::Present(item),
            (None, Some(_)) => SideState::Gone,
            (None, None) => SideState::Same,
        };

        if side_state == SideState::Same {
            changes.remove(path);
        } else {
            changes.insert(path.to_vec(), side_state);
        }
    }

    /// Records that all descendants of `folder` are gone.
    fn record_gone_below(&self, folder: &[u8], changes: &mut BTreeMap<TreePath, SideState>) {
        let changed_descendants: Vec<TreePath> = changes
            .range(below(folder))
            .map(|(path, _)| path.clone())
            .collect();
        for path in &changed_descendants {
            changes.remove(path);
        }
        for path in self.journal.below(folder) {
            changes.insert(path.clone(), SideState::Gone);
        }
    }

    fn item(&self, node_with_xattrs: &NodeWithXattrs) -> Option<Item> {
        let mut item = remote_item(node_with_xattrs, self.with_xattrs)?;
        if self.with_xattrs && !node_with_xattrs.damaged.is_empty() {
            // Keep the last known values of attributes that are corrupt on the server. Otherwise
            // the local file would lose them too.
            let base = self
                .journal
                .all()
                .find(|(_, synced)| synced.remote.id == item.id);
            if let Some((_, synced)) = base {
                let last_known = synced.remote.attributes.xattrs.iter();
                let kept = last_known.filter(|(name, _)| node_with_xattrs.damaged.contains(name));
                item.attributes.xattrs.extend(kept.cloned());
            }
            item.attributes.xattrs.sort_unstable();
        }
        Some(item)
    }
}

/// Lists everything below `folders`, which are `root` or folders in it, in no particular order.
/// `is_excluded` receives each path and whether it is a folder.
///
/// # Errors
/// `NotFound` if `root` has been deleted, or any error from the server.
pub fn list_tree(
    origin: &dyn Origin,
    root: NodeId,
    folders: Vec<Subfolder>,
    is_excluded: &(dyn Fn(&[u8], bool) -> bool + Sync),
) -> Result<Vec<Entry>> {
    let listed = walk_levels(batches(&folders, MAX_TREE_FOLDERS), |batch| {
        list_batch(origin, root, batch, is_excluded)
    })?;
    Ok(listed.into_iter().flatten().collect())
}

/// Lists as much as fits in one response. Returns batches of the folders that remain, and the
/// entries that were found.
fn list_batch(
    origin: &dyn Origin,
    root: NodeId,
    mut folders: Vec<Subfolder>,
    is_excluded: &dyn Fn(&[u8], bool) -> bool,
) -> Result<(Vec<Vec<Subfolder>>, Vec<Entry>)> {
    let ids: Vec<NodeId> = folders.iter().map(|(_, id)| *id).collect();
    let tree = origin.tree(&ids)?;
    let mut pages: HashMap<NodeId, FolderPage> = tree.folders.into_iter().collect();
    let mut remaining = folders.split_off(tree.done);

    let mut found = Vec::new();
    while let Some((folder, id)) = folders.pop() {
        let listed = match pages.remove(&id) {
            Some(page) => finish_listing(origin, id, page),
            // A folder that the server left out must not be mistaken for an empty one.
            None => list_folder(origin, id),
        };
        let entries = match listed {
            Err(error) if error.kind() == ErrorKind::NotFound && id != root => {
                // The folder was deleted after its parent was listed. A user who was removed
                // from the project gets the same error, so check that the project is still
                // accessible.
                origin.project()?;
                Vec::new()
            }
            entries => entries?,
        };

        for (name, node) in entries {
            let path = join(&folder, name.as_bytes());
            let is_folder = node.node.is_folder();
            if is_excluded(&path, is_folder) {
                continue;
            }
            if is_folder {
                // A subfolder that this response does not include needs another request.
                let queue = if pages.contains_key(&node.node.id) {
                    &mut folders
                } else {
                    &mut remaining
                };
                queue.push((path.clone(), node.node.id));
            }
            found.push((path, node));
        }
    }

    // Spread the remaining folders over all threads.
    let batch_len = remaining
        .len()
        .div_ceil(MAX_THREADS)
        .clamp(1, MAX_TREE_FOLDERS);
    Ok((batches(&remaining, batch_len), found))
}

fn batches(folders: &[Subfolder], len: usize) -> Vec<Vec<Subfolder>> {
    folders.chunks(len).map(<[Subfolder]>::to_vec).collect()
}

/// Returns all entries of one folder.
pub(super) fn list_folder(
    origin: &dyn Origin,
    folder: NodeId,
) -> Result<Vec<(Name, NodeWithXattrs)>> {
    finish_listing(origin, folder, origin.entries(folder, None, PAGE_SIZE)?)
}

/// Returns the entries of `page` and of all later pages of `folder`.
fn finish_listing(
    origin: &dyn Origin,
    folder: NodeId,
    page: FolderPage,
) -> Result<Vec<(Name, NodeWithXattrs)>> {
    let FolderPage {
        mut entries,
        mut next,
    } = page;
    while let Some(after) = next {
        let page = origin.entries(folder, Some(&after), PAGE_SIZE)?;
        entries.extend(page.entries);
        next = page.next;
    }
    Ok(entries)
}

/// Converts a node to a sync item. Returns `None` for special files.
pub(super) fn remote_item(node_with_xattrs: &NodeWithXattrs, with_xattrs: bool) -> Option<Item> {
    let node = &node_with_xattrs.node;
    let content = match &node.content {
        NodeContent::File(manifest_root) => ItemContent::File(manifest_root.clone()),
        NodeContent::Target(target) => ItemContent::Symlink(target.clone()),
        NodeContent::None if node.is_folder() => ItemContent::Folder,
        NodeContent::None | NodeContent::Device(_) => return None,
    };

    let mtime = if node.is_folder() {
        Timestamp::default()
    } else {
        node.mtime
    };
    let mut xattrs = Vec::new();
    if with_xattrs && node.is_file() {
        xattrs.extend(
            node_with_xattrs
                .xattrs
                .iter()
                .filter(|(name, _)| name.starts_with(b"user."))
                .cloned(),
        );
        xattrs.sort_unstable();
    }
    let attributes = Attributes {
        mode: node.mode & 0o777,
        mtime,
        xattrs,
    };

    // A folder that has come back without its contents counts as a different one, so that a local
    // move of the old folder keeps those contents. After a purge, the server advances the folder's
    // generation. After a deletion, it marks the folder as revived.
    let generation = if node.is_folder() {
        // The two times come from different clocks, so mix them instead of taking the later one.
        let revived_at = revival_time(node_with_xattrs).unwrap_or_default();
        node.btime
            .0
            .wrapping_add_unsigned(node_with_xattrs.generation())
            ^ revived_at.0
    } else {
        0
    };
    let id = ItemId {
        number: node.id.0,
        generation,
    };
    Some(Item {
        id,
        content,
        attributes,
        has_hard_links: node.is_file() && node.nlink > 1,
    })
}

/// Returns when a folder last outlived its deletion, if it ever has.
fn revival_time(folder: &NodeWithXattrs) -> Option<Timestamp> {
    let (_, value) = folder
        .xattrs
        .iter()
        .find(|(name, _)| name == REVIVED_XATTR)?;
    let bytes = value[..].try_into().ok()?;
    Some(Timestamp(i64::from_be_bytes(bytes)))
}
