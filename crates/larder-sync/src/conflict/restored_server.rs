//! Saves cached files that a server has lost because it was restored from a backup. Outbox stage: start →
//! open.
//!
//! The mirror is about to return to the server's older state, and its cache may hold the last copy of newer
//! files. Every cached file that the server lacks is therefore copied to the recovery folder first. A copy
//! shares the chunks of its original, and the outbox protects those chunks until they are uploaded.
//!
//! See `docs/decisions/0770-recover-cached-files-after-a-restore.md`.

use crate::SyncDeps;
use larder_core::{ChunkId, ErrorKind, ManifestRoot, Name, Node, NodeId, Result};
use larder_device_proto::MAX_MISSING_QUERY_IDS;
use larder_store::Lease;
use larder_store::catalog::{DirEntry, HostedContent, OutboxStep, PAGE_SIZE};
use std::collections::HashSet;

/// Copies the cached files that the server lacks to the recovery folder. If the call is interrupted, repeating
/// it copies only the remaining files.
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
    recovered: usize,
}

impl Scan<'_> {
    fn run(&mut self) -> Result<()> {
        while let Some(folder) = self.folders.pop() {
            if !self.visited.insert(folder) {
                continue;
            }
            let mut after = None;
            loop {
                let page = self.deps.mirror.local().list(folder, after.as_ref(), PAGE_SIZE)?;
                self.read_outbox()?;
                let Some(last) = page.last() else { break };
                let subfolders = page.iter().filter(|entry| entry.node.is_folder());
                self.folders.extend(subfolders.map(|entry| entry.node.id));
                self.recover_page(folder, after, &page)?;
                after = Some(last.name.clone());
            }
        }
        Ok(())
    }

    /// Recovers the lost files in `page`, which lists the names in `folder` that follow `after`.
    fn recover_page(&mut self, folder: NodeId, after: Option<Name>, page: &[DirEntry]) -> Result<()> {
        let mut lost = Vec::new();
        for entry in page {
            if !self.unsent.contains(&entry.node.id) && false_if_unreadable(self.is_cached(&entry.node))? {
                lost.push(entry);
            }
        }
        self.drop_files_on_server(folder, after, &mut lost)?;
        let lease = self.deps.drive.chunks().lease();
        let mut complete = Vec::new();
        for entry in lost {
            if false_if_unreadable(self.is_complete(&entry.node, &lease))? {
                complete.push(entry);
            }
        }
        if !complete.is_empty() {
            let SyncDeps { mirror, drive, .. } = self.deps;
            let target = self.recovery_folder.clone();
            self.recovered += mirror.recover_copies(folder, &complete, target, &self.unsent, drive.now())?;
        }
        Ok(())
    }

    /// Takes account of the changes that were queued since the last call.
    fn read_outbox(&mut self) -> Result<()> {
        loop {
            let entries = self.deps.mirror.store.queued(self.next_entry, PAGE_SIZE)?;
            let Some(last) = entries.last() else { return Ok(()) };
            self.next_entry = last.number + 1;
            for step in entries.iter().flat_map(|entry| &entry.steps) {
                match step {
                    OutboxStep::Create { node, .. } => _ = self.unsent.insert(node.node.id),
                    OutboxStep::Content { node, .. } => _ = self.unsent.insert(*node),
                    // The item may come from a folder that has not been searched yet.
                    OutboxStep::Rename { to, .. } if self.visited.remove(&to.0) => self.folders.push(to.0),
                    _ => {}
                }
            }
        }
    }

    /// Returns true if the cache holds any of a file's content. Files that this device publishes do not
    /// count, because they are published again from their originals.
    fn is_cached(&self, node: &Node) -> Result<bool> {
        let Some(root) = node.manifest_root().filter(|_| !node.draft) else { return Ok(false) };
        Ok(self.deps.drive.contents().residency(node)?.bytes > 0
            && HostedContent::read(self.deps.mirror.local(), root)?.is_none())
    }

    /// Removes the files whose content the server lists in `folder`. `files` are sorted by name, and all
    /// follow `after`.
    fn drop_files_on_server(
        &self,
        folder: NodeId,
        mut after: Option<Name>,
        files: &mut Vec<&DirEntry>,
    ) -> Result<()> {
        while files.last().is_some_and(|last| after.as_ref() < Some(&last.name)) {
            let page = match self.deps.origin.entries(folder, after.as_ref(), PAGE_SIZE) {
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => break,
                page => page?,
            };
            let contents: HashSet<&ManifestRoot> =
                page.entries.iter().filter_map(|(_, remote)| remote.node.manifest_root()).collect();
            files.retain(|file| file.node.manifest_root().is_some_and(|root| !contents.contains(root)));
            if page.next.is_none() {
                break;
            }
            after = page.next;
        }
        Ok(())
    }

    /// Returns true if the server has every part of a file that is not cached, as it does when this device
    /// has appended to an older file without reading it. Adds the file's chunks to `lease`.
    fn is_complete(&self, node: &Node, lease: &Lease) -> Result<bool> {
        let SyncDeps { drive, origin, .. } = self.deps;
        let Some(root) = node.manifest_root() else { return Ok(false) };
        let manifest = drive.contents().local_manifest(root)?;
        // A manifest page that is not cached stands for the chunks below it.
        let ids = manifest.locate(0).map(|entry| entry.located().extent.id);
        let ids: Vec<ChunkId> = ids.filter(|id| !id.is_hole()).collect();
        for id in &ids {
            lease.protect(id);
        }
        for uncached in drive.chunks().missing(&ids)?.chunks(MAX_MISSING_QUERY_IDS) {
            if !origin.missing(uncached)?.is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Keeps a file with a damaged or oversized manifest from blocking the recovery of all others.
fn false_if_unreadable(outcome: Result<bool>) -> Result<bool> {
    match outcome {
        Err(error) if matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::Unsupported) => {
            tracing::warn!(%error, "cannot recover a cached file");
            Ok(false)
        }
        outcome => outcome,
    }
}
