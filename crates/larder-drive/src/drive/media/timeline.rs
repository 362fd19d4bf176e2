//! An in-memory index of a project's photos and videos by date. The first query scans all nodes,
//! and later queries apply the change feed.

use super::{Media, MediaInfo, is_media_name, media_content, still_reading_error};
use crate::events::changes_after;
use crate::indexing::{EvictableIndex, INDEXING_TIMEOUT, IndexMemory, lock_index};
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{Cursor, Error, Name, Node, NodeId, Result, Timestamp, existing, stop};
use larder_store::catalog::PAGE_SIZE;
use larder_store::{Catalog, CatalogChange};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

/// The approximate memory that one file or folder takes in the index, in bytes.
const ENTRY_BYTES: usize = 64;
/// A file with this name keeps its folder and all subfolders out of galleries. Source: Android,
/// `MediaStore.MEDIA_IGNORE_FILENAME`.
const NO_MEDIA: &str = ".nomedia";
/// The folders in which Synology, QNAP and Windows keep thumbnails, snapshots and deleted files.
const SYSTEM_FOLDERS: [&str; 6] = [
    "@eaDir",
    "#recycle",
    "#snapshot",
    "@Recycle",
    "@Recently-Snapshot",
    "$RECYCLE.BIN",
];
/// An image without a date is an icon if neither side is longer than this many pixels.
const MAX_ICON_PIXELS: u32 = 256;

/// The dates and ids of files, oldest first.
pub type DatedFiles = Arc<[(Timestamp, NodeId)]>;

/// The photos and videos of a project, ordered by [`Media::date`].
pub struct Timeline {
    /// The unfiltered catalog.
    catalog: Arc<dyn Catalog>,
    media: Arc<Media>,
    memory: Arc<IndexMemory<Self>>,
    state: Mutex<IndexState>,
    size_bytes: AtomicUsize,
}

#[derive(Default)]
struct IndexState {
    /// Current position in the change feed. `None` before the scan.
    cursor: Option<Cursor>,
    /// The lowest node id still to be scanned. `None` unless the scan is in progress.
    next_node: Option<NodeId>,
    /// Includes the files in deleted and hidden folders, because a folder can return with a single
    /// change.
    files: HashMap<NodeId, IndexedFile>,
    /// Whether the contents of a folder are listed, for the folders that lead to `files`.
    folders: HashMap<NodeId, bool>,
    /// The result of the last query, until a file or one of `folders` changes.
    listed: Option<DatedFiles>,
}

struct IndexedFile {
    date: Timestamp,
    folder: NodeId,
}

impl Timeline {
    pub(crate) fn new(
        catalog: Arc<dyn Catalog>,
        media: Arc<Media>,
        memory: Arc<IndexMemory<Self>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            catalog,
            media,
            memory,
            state: Mutex::default(),
            size_bytes: AtomicUsize::new(0),
        })
    }

    /// Returns the photos and videos that are neither hidden nor in a hidden folder. This excludes
    /// Finder's `._a.jpg`, applications' caches and the trash. Icons, a NAS's thumbnails and folders
    /// with a `.nomedia` file are left out too.
    ///
    /// # Errors
    /// `Unavailable` while the index is being built; `Unsupported` above about a million files;
    /// catalog errors.
    pub fn files(self: &Arc<Self>) -> Result<DatedFiles> {
        let deadline = Instant::now() + INDEXING_TIMEOUT;
        let mut state = lock_index(&self.state, deadline).ok_or_else(still_reading_error)?;

        while Instant::now() < deadline {
            stop::check()?;
            let is_current = self.step(&mut state)?;
            if is_current && state.listed.is_none() {
                state.listed = Some(self.sort_listed(&mut state)?);
            }

            let entries = state.files.len() + state.folders.len();
            self.size_bytes
                .store(entries * ENTRY_BYTES, Ordering::Relaxed);
            if let Err(error) = self.memory.make_room(self) {
                self.clear(&mut state);
                return Err(error);
            }

            if is_current && let Some(listed) = &state.listed {
                return Ok(listed.clone());
            }
        }
        Err(still_reading_error())
    }

    /// Reads a page of nodes or, after the scan, a page of changes. Returns true if the index is up
    /// to date.
    fn step(&self, state: &mut IndexState) -> Result<bool> {
        let Some(cursor) = &state.cursor else {
            // Take the cursor before reading any node, so that no change is missed.
            state.cursor = Some(self.catalog.latest_cursor()?);
            state.next_node = Some(NodeId::ROOT);
            return Ok(false);
        };

        let mut ids = BTreeSet::new();
        if let Some(mut from) = state.next_node {
            while ids.len() < PAGE_SIZE
                && let Some(id) = self.catalog.first_node_from(from)?
            {
                ids.insert(id);
                from = NodeId(id.0 + 1);
            }
            self.track(state, &ids)?;
            let has_more = ids.len() == PAGE_SIZE;
            state.next_node = if has_more { Some(from) } else { None };
            return Ok(false);
        }

        let Some((changes, end)) = changes_after(&*self.catalog, cursor, PAGE_SIZE)? else {
            // The feed no longer reaches back to the cursor, so scan again.
            self.clear(state);
            return Ok(false);
        };
        for change in &changes {
            match change {
                CatalogChange::Linked { node, name, .. }
                | CatalogChange::Unlinked { node, name, .. } => {
                    ids.insert(*node);
                    if state.folders.contains_key(node) || name.as_bytes() == NO_MEDIA.as_bytes() {
                        state.folders.clear();
                        state.listed = None;
                    }
                }
                CatalogChange::Content(node) | CatalogChange::Attrs(node) => {
                    ids.insert(*node);
                }
                CatalogChange::Record { .. } | CatalogChange::Lock(_) | CatalogChange::Purged => {}
            }
        }
        self.track(state, &ids)?;
        state.cursor = Some(end);
        Ok(changes.len() < PAGE_SIZE)
    }

    /// Inserts, moves or removes nodes to match their current state.
    fn track(&self, state: &mut IndexState, ids: &BTreeSet<NodeId>) -> Result<()> {
        let mut files = Vec::new();
        for id in ids {
            if state.files.remove(id).is_some() {
                state.listed = None;
            }
            if let Some(node) = existing(self.catalog.node(*id))?
                && node.nlink > 0
                && media_content(&node).is_some()
            {
                files.push(node);
            }
        }

        self.media.read_missing(&files)?;
        for file in files {
            if self.media.get(&file)?.is_some_and(|info| is_icon(&info)) {
                continue;
            }
            if let Some(folder) = self.folder_of(&file)? {
                let date = self.media.date(&file)?;
                state.files.insert(file.id, IndexedFile { date, folder });
                state.listed = None;
            }
        }
        Ok(())
    }

    /// Returns the folder of a file, unless the file's name is hidden or not that of a photo.
    fn folder_of(&self, file: &Node) -> Result<Option<NodeId>> {
        let location = match &file.name {
            Some(name) => Some((file.parent, name.clone())),
            // The file's newest hard link was removed.
            None => self.catalog.names(file.id)?.into_iter().next(),
        };
        Ok(match location {
            Some((folder, name)) if is_media_name(&name) && !is_hidden(&name) => Some(folder),
            _ => None,
        })
    }

    /// Sorts the files whose folders are listed.
    fn sort_listed(&self, state: &mut IndexState) -> Result<DatedFiles> {
        let mut listed = Vec::new();
        for (id, file) in &state.files {
            if self.is_listed(file.folder, &mut state.folders)? {
                listed.push((file.date, *id));
            }
        }
        listed.sort_unstable();
        Ok(listed.into())
    }

    /// Returns true if neither `folder` nor any folder above it is deleted or hidden. Adds the
    /// folders on which the answer depends to `known`.
    fn is_listed(&self, mut folder: NodeId, known: &mut HashMap<NodeId, bool>) -> Result<bool> {
        let mut visited = Vec::new();
        let is_listed = loop {
            if let Some(is_listed) = known.get(&folder) {
                break *is_listed;
            }

            stop::check()?;
            visited.push(folder);
            if existing(self.catalog.lookup(folder, &Name::new(NO_MEDIA)?))?.is_some() {
                break false;
            }
            if folder == NodeId::ROOT {
                break true;
            }

            let Some(node) = existing(self.catalog.node(folder))? else {
                break false;
            };
            let is_shown = node.nlink > 0 && node.name.is_some_and(|name| !is_hidden(&name));
            if !is_shown || visited.len() > MAX_PATH_DEPTH {
                break false;
            }
            folder = node.parent;
        };

        known.extend(visited.into_iter().map(|folder| (folder, is_listed)));
        Ok(is_listed)
    }

    /// Empties the index, and returns the number of bytes freed.
    fn clear(&self, state: &mut IndexState) -> usize {
        *state = IndexState::default();
        self.size_bytes.swap(0, Ordering::Relaxed)
    }
}

fn is_hidden(name: &Name) -> bool {
    let name = name.as_bytes();
    name.starts_with(b".")
        || SYSTEM_FOLDERS
            .iter()
            .any(|folder| name == folder.as_bytes())
}

fn is_icon(info: &MediaInfo) -> bool {
    let is_tiny = |(width, height): (u32, u32)| width.max(height) <= MAX_ICON_PIXELS;
    info.taken_at.is_none() && info.dimensions.is_some_and(is_tiny)
}

impl EvictableIndex for Timeline {
    const MAX_MEMORY_BYTES: usize = 64 << 20;

    fn size_bytes(&self) -> usize {
        self.size_bytes.load(Ordering::Relaxed)
    }

    fn evict(&self) -> Option<usize> {
        let mut state = self.state.try_lock()?;
        Some(self.clear(&mut state))
    }

    fn too_large_error() -> Error {
        Error::unsupported("the project has too many photos to list them all")
    }

    fn busy_error() -> Error {
        Error::unavailable("the server is busy with the photos of other projects")
    }
}
