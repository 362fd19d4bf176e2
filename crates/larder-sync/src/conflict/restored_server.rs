//! Saves cached files that a server has lost because it was restored from a backup.
//!
//! The mirror is about to return to the server's older state, and its cache may hold the last copy
//! of newer files. Every cached file that the server lacks is therefore copied to the recovery
//! folder first. A copy shares the chunks of its original, and the outbox protects those chunks
//! until they are uploaded.
//!
//! See `docs/decisions/0770-recover-cached-files-after-a-restore.md`.

use super::{local, recover};
use crate::SyncDeps;
use crate::mirror::none_if_gone;
use larder_core::{ChunkId, ErrorKind, ManifestRoot, Name, Node, NodeId, Result};
use larder_device_proto::{FolderPage, MAX_MISSING_QUERY_IDS, MAX_TREE_FOLDERS};
use larder_store::Lease;
use larder_store::catalog::{DirEntry, HostedContent, OutboxStep, PAGE_SIZE};
use std::collections::{HashMap, HashSet};

/// The number of cached files that are compared with the server together. Each may be in a
/// different folder.
const BATCH_FILES: usize = MAX_TREE_FOLDERS;

/// Copies the cached files that the server lacks to the recovery folder. If the call is
/// interrupted, repeating it copies only the remaining files.
///
/// # Errors
/// Any error from the server or the store.
pub(crate) fn recover_lost_files(deps: &SyncDeps) -> Result<()> {
    // The restore may have changed the user's role, and a viewer cannot create the copies.
    deps.mirror.check_permission();
    if !deps.mirror.is_writable() {
        return Ok(());
    }

    let recovery_folder = Name::new((deps.recovery_folder)(deps.drive.now()))?;
    let mut scan = Scan {
        deps,
        recovery_folder,
        folders: vec![NodeId::ROOT],
        visited: HashSet::new(),
        unsent: HashSet::new(),
        next_entry: 0,
        batch: Vec::new(),
        recovered: 0,
    };

    let outcome = scan.run();
    if scan.recovered > 0 {
        tracing::warn!(
            files = scan.recovered,
            folder = %scan.recovery_folder,
            "the server was restored from a backup; saved the newer files that this device had"
        );
    }
    outcome
}

/// One pass over the mirror.
struct Scan<'a> {
    deps: &'a SyncDeps,
    recovery_folder: Name,
    /// The folders that remain to be searched.
    folders: Vec<NodeId>,
    /// The folders that have been searched. Concurrent moves can leave a cycle in a mirror.
    visited: HashSet<NodeId>,
    /// The nodes whose content is in the outbox, and will therefore reach the server anyway.
    unsent: HashSet<NodeId>,
    /// The number of the first outbox entry that has not been read yet.
    next_entry: u64,
    /// The cached files that have yet to be compared with the server.
    batch: Vec<CachedFiles>,
    recovered: usize,
}

/// The cached files in one page of a folder.
struct CachedFiles {
    folder: NodeId,
    /// The name that precedes the page, or `None` for the first page.
    after: Option<Name>,
    /// The files, sorted by name.
    files: Vec<DirEntry>,
}

impl Scan<'_> {
    fn run(&mut self) -> Result<()> {
        while let Some(folder) = self.folders.pop() {
            let is_first_visit = self.visited.insert(folder);
            if is_first_visit {
                self.search(folder)?;
            }
            // This belongs inside the loop, because recovering a batch can queue more folders.
            if self.folders.is_empty() {
                self.recover_batch()?;
            }
        }
        Ok(())
    }

    /// Adds the cached files in `folder` to the batch, and queues its subfolders.
    fn search(&mut self, folder: NodeId) -> Result<()> {
        let mut after = None;
        loop {
            let page = self
                .deps
                .mirror
                .local()
                .list(folder, after.as_ref(), PAGE_SIZE);
            let page = none_if_gone(page)?.unwrap_or_default();
            self.read_outbox()?;
            let Some(last_name) = page.last().map(|entry| entry.name.clone()) else {
                return Ok(());
            };

            let mut files = Vec::new();
            for entry in page {
                if entry.node.is_folder() {
                    self.folders.push(entry.node.id);
                } else if !self.unsent.contains(&entry.node.id) && self.is_cached(&entry.node)? {
                    files.push(entry);
                }
            }
            if !files.is_empty() {
                self.batch.push(CachedFiles {
                    folder,
                    after,
                    files,
                });
            }

            let batched_files: usize = self.batch.iter().map(|cached| cached.files.len()).sum();
            if batched_files >= BATCH_FILES {
                self.recover_batch()?;
            }
            after = Some(last_name);
        }
    }

    /// Recovers the files in the batch that the server has lost.
    ///
    /// A partly cached file is recovered if the server has the rest, as it does when this device
    /// has appended to an older file without reading it.
    fn recover_batch(&mut self) -> Result<()> {
        let SyncDeps { mirror, drive, .. } = self.deps;
        let mut batch = std::mem::take(&mut self.batch);
        self.drop_files_on_server(&mut batch)?;

        let lease = drive.chunks().lease();
        let mut uncached = HashMap::new();
        for file in batch.iter().flat_map(|cached| &cached.files) {
            if let Some(ids) = none_if_unreadable(self.uncached_chunks(&file.node, &lease))? {
                uncached.insert(file.node.id, ids);
            }
        }

        let wanted: Vec<ChunkId> = uncached.values().flatten().copied().collect();
        let mut lost_chunks = HashSet::new();
        for ids in wanted.chunks(MAX_MISSING_QUERY_IDS) {
            lost_chunks.extend(self.deps.origin.missing(ids)?);
        }

        for CachedFiles { folder, files, .. } in batch {
            let (complete, incomplete): (Vec<_>, Vec<_>) = files.iter().partition(|file| {
                uncached
                    .get(&file.node.id)
                    .is_some_and(|ids| !ids.iter().any(|id| lost_chunks.contains(id)))
            });
            for file in incomplete {
                let path =
                    recover::path(&local::last_known_path(mirror.local(), folder)?, &file.name);
                tracing::warn!(
                    path,
                    "cannot recover a lost file: the cached copy is incomplete or unreadable"
                );
            }
            if !complete.is_empty() {
                let target = self.recovery_folder.clone();
                let copies =
                    mirror.recover_copies(folder, &complete, target, &self.unsent, drive.now())?;
                self.recovered += copies;
                // Record the new copies, so that a second search of this folder does not duplicate
                // them.
                self.read_outbox()?;
            }
        }
        Ok(())
    }

    /// Takes account of the changes that were queued since the last call.
    fn read_outbox(&mut self) -> Result<()> {
        loop {
            let entries = self.deps.mirror.store.queued(self.next_entry, PAGE_SIZE)?;
            let Some(last) = entries.last() else {
                return Ok(());
            };
            self.next_entry = last.number + 1;

            for step in entries.iter().flat_map(|entry| &entry.steps) {
                match step {
                    OutboxStep::Create { node, .. } => {
                        self.unsent.insert(node.node.id);
                    }
                    OutboxStep::Content { node, .. } => {
                        self.unsent.insert(*node);
                    }
                    // An item that moves from an unsearched folder into a searched folder would be
                    // missed, so search the destination again.
                    OutboxStep::Rename {
                        to: (folder, _), ..
                    } => {
                        let was_visited = self.visited.remove(folder);
                        if was_visited {
                            self.folders.push(*folder);
                        }
                    }
                    _ => {}
                }
            }
        }
    }

    /// Returns true if the cache holds any of a file's content. Files that this device publishes do
    /// not count, because they are published again from their originals.
    fn is_cached(&self, node: &Node) -> Result<bool> {
        if node.draft {
            return Ok(false);
        }
        let Some(root) = node.manifest_root() else {
            return Ok(false);
        };
        let residency = none_if_unreadable(self.deps.drive.contents().residency(node))?;
        let may_be_cached = residency.is_none_or(|residency| residency.bytes > 0);
        Ok(may_be_cached && HostedContent::read(self.deps.mirror.local(), root)?.is_none())
    }

    /// Removes the files whose content the server lists in the same folder. A folder that is
    /// damaged on the server counts as empty, so that its files are saved and the search can
    /// continue.
    fn drop_files_on_server(&self, batch: &mut [CachedFiles]) -> Result<()> {
        let (mut first_pages, later_pages): (Vec<_>, Vec<_>) =
            batch.iter_mut().partition(|cached| cached.after.is_none());
        while !first_pages.is_empty() {
            let folders = first_pages.iter().map(|cached| cached.folder);
            let pages = match self.deps.mirror.fetch_first_pages(folders) {
                Err(error) if error.kind() == ErrorKind::Corrupt => {
                    // Treat the first folder as empty. The next iteration asks for the others.
                    vec![(first_pages[0].folder, None)]
                }
                pages => pages?,
            };
            for (cached, (_, page)) in first_pages.drain(..pages.len()).zip(pages) {
                self.drop_listed(cached, page)?;
            }
        }

        for cached in later_pages {
            let page = self.fetch_page(cached.folder, cached.after.as_ref())?;
            self.drop_listed(cached, page)?;
        }
        Ok(())
    }

    /// Removes the files whose content is listed in `page`, or in the pages that follow it.
    fn drop_listed(&self, cached: &mut CachedFiles, mut page: Option<FolderPage>) -> Result<()> {
        let CachedFiles { folder, files, .. } = cached;
        while let Some(FolderPage { entries, next }) = page.take() {
            let contents: HashSet<&ManifestRoot> = entries
                .iter()
                .filter_map(|(_, remote)| remote.node.manifest_root())
                .collect();
            files.retain(|file| {
                file.node
                    .manifest_root()
                    .is_some_and(|root| !contents.contains(root))
            });
            if let Some(after) = next
                && files.last().is_some_and(|last| after < last.name)
            {
                page = self.fetch_page(*folder, Some(&after))?;
            }
        }
        Ok(())
    }

    /// Fetches the page of names that follow `after`. Returns `None` if `folder` is missing or
    /// damaged.
    fn fetch_page(&self, folder: NodeId, after: Option<&Name>) -> Result<Option<FolderPage>> {
        match self.deps.mirror.fetch_page(folder, after) {
            Err(error) if error.kind() == ErrorKind::Corrupt => Ok(None),
            page => page,
        }
    }

    /// Returns the chunks of a file that are not cached, and adds all of the file's chunks to
    /// `lease`.
    fn uncached_chunks(&self, node: &Node, lease: &Lease) -> Result<Vec<ChunkId>> {
        let Some(root) = node.manifest_root() else {
            return Ok(Vec::new());
        };
        let manifest = self.deps.drive.contents().local_manifest(root)?;
        // A manifest page that is not cached stands for the chunks below it.
        let ids = manifest.locate(0).map(|entry| entry.located().extent.id);
        let ids: Vec<ChunkId> = ids.filter(|id| !id.is_hole()).collect();
        for id in &ids {
            lease.protect(id);
        }
        self.deps.drive.chunks().missing(&ids)
    }
}

/// Keeps a file with a damaged or oversized manifest from blocking the recovery of all others.
fn none_if_unreadable<T>(outcome: Result<T>) -> Result<Option<T>> {
    match outcome {
        Err(error) if matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::Unsupported) => {
            tracing::warn!(%error, "cannot read the manifest of a cached file");
            Ok(None)
        }
        outcome => outcome.map(Some),
    }
}
