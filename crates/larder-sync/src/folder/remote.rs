//! Compares the server's folder with the last common state: by the change feed, or by listing all folders.

use super::filter::Filter;
use super::journal::{Journal, Position};
use super::pair::START_OVER;
use crate::parallel::in_levels;
use larder_core::{
    Cursor, Error, ErrorKind, Name, Node, NodeContent, NodeId, NodeWithXattrs, Result, Timestamp,
};
use larder_policy::folder_sync::path::{ancestors, below, joined};
use larder_policy::folder_sync::{Attributes, Item, ItemContent, ItemId, SideState, TreePath};
use larder_protocol::{FeedPage, Origin, RemoteChange};
use std::collections::{BTreeMap, HashMap, HashSet};

/// The path and the node of a folder in another one.
type Subfolder = (TreePath, NodeId);

/// Changes, and entries of a folder, in one request.
const PAGE: usize = 4096;

/// The differences between the server's folder and the common state.
#[derive(Debug, Default)]
pub(super) struct RemoteState {
    /// The paths that differ.
    pub(super) changes: BTreeMap<TreePath, SideState>,
    /// The position of the feed that was read, or an earlier one.
    pub(super) cursor: Cursor,
    /// Folders with another path than in the common state, whose content was not compared.
    pub(super) moved: Vec<Subfolder>,
    /// The folders that were reported or listed.
    pub(super) folders: HashMap<NodeId, RemoteTimes>,
}

/// The times of a folder at the server.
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
    /// The folder at the server.
    pub(super) folder: NodeId,
    /// Compares extended attributes, too.
    pub(super) with_xattrs: bool,
}

/// The paths that led to each node at the position of the journal.
struct Places<'a>(Vec<(u64, &'a [u8])>);

impl<'a> Places<'a> {
    fn new(journal: &'a Journal, folder: NodeId) -> Self {
        let left = &journal.position().left;
        let synced = journal.all().filter(|(path, _)| !left.contains_key(*path));
        let mut all: Vec<(u64, &[u8])> =
            synced.map(|(path, synced)| (synced.remote.id.number, &path[..])).collect();
        all.extend(left.iter().filter_map(|(path, now)| match now {
            SideState::Is(item) => Some((item.id.number, &path[..])),
            _ => None,
        }));
        all.push((folder.0, &b""[..]));
        all.sort_unstable();
        Self(all)
    }

    fn get(&self, node: NodeId) -> impl Iterator<Item = &'a [u8]> {
        let from = self.0.partition_point(|(id, _)| *id < node.0);
        self.0[from..].iter().take_while(move |(id, _)| *id == node.0).map(|(_, path)| *path)
    }

    fn has(&self, node: NodeId) -> bool {
        self.get(node).next().is_some()
    }
}

impl RemoteState {
    fn note_times(&mut self, node: &Node) {
        if node.is_folder() {
            self.folders.insert(node.id, RemoteTimes { mtime: node.mtime, ctime: node.ctime });
        }
    }
}

impl RemoteTree<'_> {
    /// Compares the server's folder with the common state.
    ///
    /// # Errors
    /// `Conflict` if the feed no longer reaches back to the position of the journal; errors from the server.
    pub(super) fn compare(&self) -> Result<RemoteState> {
        let Position { cursor, left } = self.journal.position();
        let Some(cursor) = cursor else { return self.list_all() };
        let mut state = RemoteState { cursor: cursor.clone(), ..RemoteState::default() };
        for (path, now) in left {
            let item = if let SideState::Is(item) = now { Some(item.clone()) } else { None };
            self.note(path, item, &mut state.changes);
        }
        let feed = self.origin.changes(cursor, PAGE)?;
        if !feed.news.is_empty() || feed.more {
            self.follow(feed, &mut state)?;
        } else {
            state.cursor = feed.cursor;
        }
        Ok(state)
    }

    /// Does the same as [`RemoteTree::compare`]. If the feed no longer reaches back, all folders are listed,
    /// and must equal the common state. With `is_whole`, they are listed in any case.
    ///
    /// # Errors
    /// `Conflict` if something differs from the common state, because the server may have been restored from
    /// a backup; errors from the server.
    pub(super) fn compare_safely(&self, is_whole: bool) -> Result<RemoteState> {
        match self.compare() {
            Err(error) if error.kind() == ErrorKind::Conflict => {
                let state = self.list_all()?;
                if state.changes.keys().any(|path| self.journal.synced(path).is_some()) {
                    let what = "the server has lost its changes since the last run: it may be an older copy";
                    return Err(Error::conflict(what).advise(START_OVER));
                }
                Ok(state)
            }
            Ok(_) if is_whole => self.list_all(),
            compared => compared,
        }
    }

    /// Lists all folders.
    pub(super) fn list_all(&self) -> Result<RemoteState> {
        let cursor = self.origin.project()?.cursor;
        let mut state = RemoteState { cursor, ..RemoteState::default() };
        self.note_gone_below(&[], &mut state.changes);
        self.list(vec![(TreePath::new(), self.folder)], &mut state)?;
        Ok(state)
    }

    /// Applies the change feed to `state`, from `feed` on.
    fn follow(&self, mut feed: FeedPage, state: &mut RemoteState) -> Result<()> {
        let places = Places::new(self.journal, self.folder);
        // The present node of each name, and the present state of each node. The feed reports both
        // separately, and later reports count.
        let mut names: BTreeMap<TreePath, Option<NodeId>> = BTreeMap::new();
        let mut nodes: HashMap<NodeId, Option<Item>> = HashMap::new();
        loop {
            for change in feed.news {
                match change {
                    RemoteChange::Name { parent, name, node } => {
                        let id = node.as_ref().map(|node| node.node.id);
                        // A folder that was moved has its old path, too, until that is reported. Other
                        // folders are not synchronised, or new: then they are listed.
                        let folders = places.get(parent);
                        names.extend(folders.map(|folder| (joined(folder, name.as_bytes()), id)));
                        // The node may also have a known path, and the feed does not report it again.
                        if let Some(node) = node {
                            let is_known = places.has(parent) || places.has(node.node.id);
                            if is_known || nodes.contains_key(&node.node.id) {
                                state.note_times(&node.node);
                                nodes.insert(node.node.id, self.item(&node));
                            }
                        }
                    }
                    RemoteChange::Node(node) => {
                        let id = node.node.id;
                        if places.has(id) || nodes.contains_key(&id) {
                            state.note_times(&node.node);
                            nodes.insert(id, self.item(&node));
                        }
                    }
                    RemoteChange::Gone(id) => {
                        if places.has(id) || nodes.contains_key(&id) {
                            nodes.insert(id, None);
                        }
                    }
                }
            }
            state.cursor = feed.cursor;
            if !feed.more {
                break;
            }
            feed = self.origin.changes(&state.cursor, PAGE)?;
        }
        let item = |id: Option<NodeId>| id.and_then(|id| nodes.get(&id).cloned().flatten());
        let mut found: ReportedItems = names.into_iter().map(|(path, id)| (path, item(id))).collect();
        for (id, item) in &nodes {
            for path in places.get(*id).filter(|path| !path.is_empty()) {
                found.entry(path.to_vec()).or_insert_with(|| item.clone());
            }
        }
        for (path, item) in &found {
            self.note(path, item.clone(), &mut state.changes);
        }
        self.follow_folders(&places, &found, state)
    }

    /// Corrects the items below the paths in `found` that lead to no folder, or to another one than at the
    /// position of the journal. The feed does not report these items.
    fn follow_folders(
        &self,
        places: &Places<'_>,
        found: &ReportedItems,
        state: &mut RemoteState,
    ) -> Result<()> {
        let mut corrected: HashSet<&[u8]> = HashSet::new();
        let mut new = Vec::new();
        for (path, item) in found {
            let folder = item.as_ref().filter(|item| item.content.is_folder());
            let folder = folder.filter(|_| !self.leaves_out(path, true));
            let id = folder.map(|folder| NodeId(folder.id.number));
            let is_same = folder.is_some_and(|folder| self.known_id(path) == Some(folder.id));
            if is_same || ancestors(path).any(|above| corrected.contains(above)) {
                continue;
            }
            corrected.insert(path);
            self.note_gone_below(path, &mut state.changes);
            match id {
                Some(id) if places.has(id) => state.moved.push((path.clone(), id)),
                Some(id) => new.push((path.clone(), id)),
                None => {}
            }
        }
        self.list(new, state)
    }

    /// Returns what identified the item at `path` at the position of the journal.
    fn known_id(&self, path: &[u8]) -> Option<ItemId> {
        match self.journal.position().left.get(path) {
            Some(SideState::Is(item)) => Some(item.id),
            Some(_) => None,
            None => self.journal.synced(path).map(|known| known.remote.id),
        }
    }

    /// Compares the content of the folders that were moved.
    pub(super) fn list_moved(&self, state: &mut RemoteState) -> Result<()> {
        let moved = std::mem::take(&mut state.moved);
        self.list(moved, state)
    }

    /// Compares everything below `folders` by listing it.
    fn list(&self, folders: Vec<Subfolder>, state: &mut RemoteState) -> Result<()> {
        let found = in_levels(folders, |(folder, id)| self.visit(&folder, id))?;
        for (path, node) in found.into_iter().flatten() {
            state.note_times(&node.node);
            self.note(&path, self.item(&node), &mut state.changes);
        }
        Ok(())
    }

    /// Returns the folders in a folder, and all its entries.
    fn visit(&self, folder: &[u8], id: NodeId) -> Result<(Vec<Subfolder>, Vec<Entry>)> {
        let mut deeper = Vec::new();
        let mut found = Vec::new();
        for (name, node) in self.entries(id)? {
            let path = joined(folder, name.as_bytes());
            let is_folder = node.node.is_folder();
            if self.leaves_out(&path, is_folder) {
                continue;
            }
            if is_folder {
                deeper.push((path.clone(), node.node.id));
            }
            found.push((path, node));
        }
        Ok((deeper, found))
    }

    /// Returns true if `path` is not synchronised. The folders above it must be.
    fn leaves_out(&self, path: &[u8], is_folder: bool) -> bool {
        self.journal.synced(path).is_none() && self.filter.excludes(path, is_folder)
    }

    fn entries(&self, folder: NodeId) -> Result<Vec<(Name, NodeWithXattrs)>> {
        let mut all = Vec::new();
        let mut after = None;
        loop {
            let page = match self.origin.entries(folder, after.as_ref(), PAGE) {
                Err(error) if error.kind() == ErrorKind::NotFound && folder != self.folder => {
                    // It was deleted after its own folder was listed. A user who was removed from the project
                    // gets the same answer, but also for the project.
                    self.origin.project()?;
                    return Ok(Vec::new());
                }
                page => page?,
            };
            all.extend(page.entries);
            after = page.next;
            if after.is_none() {
                return Ok(all);
            }
        }
    }

    /// Notes what `path` leads to now, if that differs from the common state.
    fn note(&self, path: &[u8], item: Option<Item>, changes: &mut BTreeMap<TreePath, SideState>) {
        let known = self.journal.synced(path).map(|known| &known.remote);
        let now = match (item, known) {
            (Some(item), Some(known)) if item == *known => SideState::Same,
            (Some(item), None) if self.filter.excludes(path, item.content.is_folder()) => SideState::Same,
            (Some(item), _) => SideState::Is(item),
            (None, Some(_)) => SideState::Gone,
            (None, None) => SideState::Same,
        };
        if now == SideState::Same {
            changes.remove(path);
        } else {
            changes.insert(path.to_vec(), now);
        }
    }

    /// Notes that nothing is below `folder` any more.
    fn note_gone_below(&self, folder: &[u8], changes: &mut BTreeMap<TreePath, SideState>) {
        let new: Vec<TreePath> = changes.range(below(folder)).map(|(path, _)| path.clone()).collect();
        new.iter().for_each(|path| drop(changes.remove(path)));
        changes.extend(self.journal.below(folder).map(|path| (path.clone(), SideState::Gone)));
    }

    fn item(&self, described: &NodeWithXattrs) -> Option<Item> {
        let mut item = remote_item(described, self.with_xattrs)?;
        if self.with_xattrs && !described.damaged.is_empty() {
            // Otherwise, the local file would lose what only the server cannot read any more.
            let known = self.journal.all().find(|(_, synced)| synced.remote.id == item.id);
            let kept = known.map(|(_, synced)| &synced.remote.attributes.xattrs).into_iter().flatten();
            let kept = kept.filter(|(name, _)| described.damaged.contains(name));
            item.attributes.xattrs.extend(kept.cloned());
            item.attributes.xattrs.sort_unstable();
        }
        Some(item)
    }
}

/// Returns the synchronised state of a node; `None` for special files.
pub(super) fn remote_item(described: &NodeWithXattrs, with_xattrs: bool) -> Option<Item> {
    let node = &described.node;
    let content = match &node.content {
        NodeContent::File(head) => ItemContent::File(head.clone()),
        NodeContent::Target(target) => ItemContent::Symlink(target.clone()),
        NodeContent::None if node.is_folder() => ItemContent::Folder,
        NodeContent::None | NodeContent::Device(_) => return None,
    };
    let mtime = if node.is_folder() { Timestamp::default() } else { node.mtime };
    let mut xattrs = Vec::new();
    if with_xattrs && node.is_file() {
        xattrs.extend(described.xattrs.iter().filter(|(name, _)| name.starts_with(b"user.")).cloned());
        xattrs.sort_unstable();
    }
    let attributes = Attributes { mode: node.mode & 0o777, mtime, xattrs };
    // A purge of contents of a folder changes its creation time.
    let born = if node.is_folder() { node.btime } else { Timestamp::default() };
    let id = ItemId { number: node.id.0, born };
    Some(Item { id, content, attributes, is_linked: node.is_file() && node.nlink > 1 })
}
