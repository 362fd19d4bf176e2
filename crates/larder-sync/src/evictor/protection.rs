//! Decides which content has to stay on a device. Eviction, freeing and the status share this rule.
//!
//! Content stays if an unsent change needs it, if it is pinned, or if it is in use. The device's
//! history protects nothing, because every version that is worth keeping goes through the outbox.

use crate::outbox::MirrorStore;
use larder_core::{ChunkId, ManifestRoot, NodeId, Result, Timestamp, existing};
use larder_drive::{Drive, Fetcher, Placements, desktop_trash};
use larder_store::kv_catalog::PageMarker;
use larder_store::{Catalog, ChunkStore, KvCatalog};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// A project whose chunks are in the cache.
#[derive(Clone)]
pub struct CachedProject {
    /// The project's mirror and outbox.
    pub catalog: Arc<KvCatalog>,
    /// The project's drive, or `None` while the project is not open.
    pub drive: Option<Arc<Drive>>,
    /// True if the server no longer has the project. None of its chunks are evicted.
    pub is_last_copy: bool,
}

/// Why a chunk has to stay. If several reasons apply, the first one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Protection {
    Unsent,
    Pinned,
    InUse,
}

/// What protects a project's content without being stored in its catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Activity {
    /// The files that are being fetched.
    pub fetching: HashSet<NodeId>,
    /// The files that are open for writing.
    pub writing: HashSet<NodeId>,
    /// All open files, each with the time since which its handles may use its contents.
    pub open: HashMap<NodeId, Timestamp>,
    is_last_copy: bool,
}

impl Activity {
    pub(super) fn read(project: &CachedProject) -> Self {
        let activity = project.drive.as_deref().map(Self::of_drive);
        Self {
            is_last_copy: project.is_last_copy,
            ..activity.unwrap_or_default()
        }
    }

    pub(super) fn of_drive(drive: &Drive) -> Self {
        let fetching = drive.fetcher().map(Fetcher::unfinished).unwrap_or_default();
        Self {
            fetching: fetching.into_iter().collect(),
            writing: drive.files_in_use().writers().into_iter().collect(),
            open: drive.commits().open_files(),
            is_last_copy: false,
        }
    }
}

/// The data of one project that an eviction must not remove. If such data keeps the log above its
/// limit, another attempt is pointless until the set changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ProtectedSet {
    pub pinned: HashSet<NodeId>,
    outbox_len: u64,
    unsent_in_trash: usize,
    activity: Activity,
}

impl ProtectedSet {
    pub(super) fn read(project: &CachedProject) -> Result<Self> {
        let catalog = &*project.catalog;
        Ok(Self {
            outbox_len: MirrorStore::new(project.catalog.clone()).queue_state()?.len,
            unsent_in_trash: desktop_trash::unsent_items(catalog).count(),
            activity: Activity::read(project),
            pinned: match project.drive.as_deref().and_then(Drive::placements) {
                Some(placements) => placements.pinned(catalog)?,
                None => Placements::load(project.catalog.clone())?.pinned(catalog)?,
            },
        })
    }

    /// Calls `keep` for the chunks that must stay, and returns the number of unreadable manifest
    /// pages. Chunks that are leased before or during this call must stay too.
    pub(super) fn mark(
        &self,
        project: &CachedProject,
        chunks: &dyn ChunkStore,
        mut keep: impl FnMut(&ChunkId, Protection),
    ) -> Result<u64> {
        let catalog = &project.catalog;
        let mut pages = PageMarker::skipping_missing(chunks);
        let mut mark = |root: &ManifestRoot, protection| {
            pages.mark(root, &mut |id: &ChunkId| keep(id, protection))
        };

        // The nodes come after the outbox, because content may be merged into an entry that the
        // scan has passed. A file that was only moved counts too: if the server has purged the file
        // meanwhile, the move sends it again.
        catalog.for_each_pending_content(|root| mark(root, Protection::Unsent))?;
        for id in MirrorStore::new(catalog.clone()).dirty_nodes() {
            if let Some(root) = content(catalog, id?)? {
                mark(&root, Protection::Unsent)?;
            }
        }

        for id in &self.pinned {
            if let Some(root) = content(catalog, *id)? {
                mark(&root, Protection::Pinned)?;
            }
        }

        // The open files are read last. For example, a program opens a new file and deletes it
        // during the scan above, which takes the file out of the outbox.
        let activity = Activity::read(project);
        for id in activity.fetching.union(&activity.writing) {
            if let Some(root) = content(catalog, *id)? {
                mark(&root, Protection::InUse)?;
            }
        }

        // A reader can fetch a file's current content again, so that file may be larger than the
        // cache. The server may never have had content that was deleted or replaced.
        for (id, since) in activity.open {
            if let Some(node) = existing(catalog.node(id))?
                && node.nlink == 0
                && let Some(root) = node.manifest_root()
            {
                mark(root, Protection::InUse)?;
            }
            catalog.for_each_earlier_content(id, since, |root| mark(root, Protection::InUse))?;
        }

        if activity.is_last_copy {
            catalog.for_each_content(|root| mark(root, Protection::InUse))?;
        }
        Ok(pages.unreadable_pages)
    }
}

/// Returns the content of a node, if the node exists and is a file.
fn content(catalog: &KvCatalog, id: NodeId) -> Result<Option<ManifestRoot>> {
    Ok(existing(catalog.node(id))?.and_then(|node| node.manifest_root().cloned()))
}
