//! Drops cached content at the user's request, and returns its space to the file system.
//!
//! Unlike an eviction, this can wait for the server, so it first checks that the server still has
//! the files.

use super::protection::Activity;
use super::{Evictor, ProjectSnapshot, check_readable};
use crate::SyncDeps;
use crate::mirror::none_if_gone;
use crate::residency::find_even_if_hidden;
use larder_core::{
    ChunkId, DrivePath, Error, ErrorKind, ManifestRoot, Name, Node, NodeId, NodeKind, PageWalk,
    Result, Timestamp, existing,
};
use larder_device_proto::{MAX_MISSING_QUERY_IDS, Origin};
use larder_drive::desktop_trash::Trash;
use larder_drive::{DeviceRules, Subtree};
use larder_policy::selective_sync::{Decision, Placement};
use larder_store::catalog::{CatalogHistory, Outbox, entries};
use larder_store::log::{LogStore, MarkFn};
use larder_store::{Catalog, ChunkStore, KvCatalog};
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// The result of dropping the local copy of some files.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FreeReport {
    /// Bytes that were dropped.
    pub freed_bytes: u64,
    /// Bytes that were kept because other files use them.
    pub kept_bytes: u64,
    /// Files skipped because a rule pins them to this device.
    pub pinned_files: u64,
    /// Files skipped because they have unsent changes.
    pub unsent_files: u64,
    /// Files skipped because they are open.
    pub open_files: u64,
    /// Files skipped because they are being fetched.
    pub fetching_files: u64,
    /// Files skipped because the server has lost content that this device has.
    pub last_copy_files: u64,
    /// Published files that were skipped because their host is not connected, and may be gone.
    pub hostless_files: u64,
    /// The projects in which nothing could be freed.
    pub skipped_projects: Vec<SkippedProject>,
}

/// A project in which nothing could be freed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SkippedProject {
    /// The project's name.
    pub name: String,
    /// The reason, in English.
    pub reason: String,
}

/// An open project to free.
pub struct FreeTarget {
    /// The project's name, for the report.
    pub name: String,
    /// The project's drive and mirror.
    pub deps: SyncDeps,
    /// The catalog that stores the mirror.
    pub catalog: Arc<KvCatalog>,
    /// A connection that may ask the server about chunks even while uploads are paused. `None` for
    /// a view of the past.
    pub server: Option<Arc<dyn Origin>>,
}

/// The chunks that a request covers.
#[derive(Default)]
struct Selection {
    /// The stored chunks to drop, with their bytes of content. A manifest page has none.
    chunks: HashMap<ChunkId, u64>,
    /// The chunks of the skipped files, which stay even if a selected content shares them.
    spared: HashSet<ChunkId>,
    report: FreeReport,
}

impl Evictor {
    /// Drops the local copy of the file or folder at `path`, including earlier versions and deleted
    /// files. Files that are pinned, unsent or in use are kept.
    ///
    /// # Errors
    /// `Denied` if the path is pinned, `Conflict` if the server may be missing changes from this
    /// device, or any error from the server or the store.
    pub fn free(&self, target: &FreeTarget, path: &DrivePath) -> Result<FreeReport> {
        let deps = &target.deps;
        let top = find_even_if_hidden(&deps.drive, deps.mirror.local(), path)?;
        if let Some(placements) = deps.drive.placements() {
            let device_rules = placements.current();
            let decision = device_rules.decide(path, top.kind);
            if decision.placement == Placement::Pinned {
                return Err(pinned_error(&device_rules, path, decision));
            }
        }

        let mut selection = Selection::default();
        selection.add(&self.task.store, target, top, path)?;
        if path.is_root() {
            self.release(selection, &[deps])
        } else {
            self.release(selection, &[])
        }
    }

    /// Like [`Evictor::free`], for whole projects. A project that fails is listed in the report, and
    /// does not keep the others from being freed.
    ///
    /// # Errors
    /// `Unavailable` if the server is unreachable; the error of the first project if all of them
    /// fail; any error from the store.
    pub fn free_projects(&self, targets: &[FreeTarget]) -> Result<FreeReport> {
        let store = &self.task.store;
        let mut selection = Selection::default();
        let mut confirmed = Vec::new();
        let mut first_error = None;
        for target in targets {
            let top = target.catalog.node(NodeId::ROOT)?;
            let Err(error) = selection.add(store, target, top, &DrivePath::default()) else {
                confirmed.push(&target.deps);
                continue;
            };
            // Without the server, each further project would only wait for its own timeout.
            if error.kind() == ErrorKind::Unavailable {
                return Err(error);
            }

            let catalog = &target.catalog;
            catalog.for_each_content(|root| selection.spare(store, root))?;
            selection.report.skipped_projects.push(SkippedProject {
                name: target.name.clone(),
                reason: error.to_string(),
            });
            first_error.get_or_insert(error);
        }

        match first_error {
            Some(error) if confirmed.is_empty() => Err(error),
            _ => self.release(selection, &confirmed),
        }
    }

    /// Drops the selected chunks unless they are protected, and cleans up after `whole_projects`.
    fn release(&self, selection: Selection, whole_projects: &[&SyncDeps]) -> Result<FreeReport> {
        let Selection {
            mut chunks,
            spared,
            mut report,
        } = selection;
        chunks.retain(|id, _| !spared.contains(id));

        let task = &*self.task;
        let store = &*task.store;
        let _guard = task.lock.acquire();
        let snapshots = task.snapshots()?;
        let should_continue = || !task.capacity.is_shut_down();
        check_readable(store.evict_chunks(
            &chunks.keys().copied().collect(),
            task.capacity.lru(),
            |live| task.mark_protected(&snapshots, live),
            &should_continue,
        )?)?;
        for (id, bytes) in chunks {
            if store.missing(&[id])?.is_empty() {
                report.kept_bytes += bytes;
            } else {
                report.freed_bytes += bytes;
            }
        }
        snapshots
            .iter()
            .try_for_each(ProjectSnapshot::refetch_pinned)?;

        // The content goes first, because cleaning up needs some free space.
        store.shrink_log(&should_continue).map_err(shrink_error)?;
        if !whole_projects.is_empty() {
            match self.clean_up(whole_projects, &should_continue) {
                Err(error) if error.kind().is_full() => {
                    tracing::debug!(%error, "no space to clean up the cache");
                }
                orphan_bytes => report.freed_bytes += orphan_bytes?,
            }
        }
        *self.last_usage.lock() = None;
        Ok(report)
    }

    /// Drops the history of `projects`, the chunks that belong to no project, and the index entries
    /// of both. Returns the size of those chunks in bytes.
    fn clean_up(&self, projects: &[&SyncDeps], should_continue: &dyn Fn() -> bool) -> Result<u64> {
        for deps in projects {
            // The history tells whether an unsent change is a save, which share links follow. It
            // also has the nodes that come back from the trash.
            if deps.mirror.queue_state()?.len == 0 && Trash::of(&deps.drive).is_empty() {
                deps.drive.retention().purge_history_older_than(0)?;
            }
        }

        let store = &self.task.store;
        let mark = |live: MarkFn<'_>| self.stored_projects.mark(live);
        let garbage = store.collect(mark, &mut |_| ())?;
        self.stored_projects.forget_deleted_chunks()?;

        store.shrink_log(should_continue)?;
        store.shrink_index()?;
        Ok(garbage.chunk_bytes)
    }
}

impl Selection {
    /// Selects what has been at or below `top`, whose path is `path`.
    fn add(
        &mut self,
        store: &LogStore,
        target: &FreeTarget,
        top: Node,
        path: &DrivePath,
    ) -> Result<()> {
        let deps = &target.deps;
        // The server may have been restored from an older backup, which would make this the only
        // copy.
        deps.mirror
            .verify_acknowledged()
            .map_err(unconfirmed_error)?;
        match deps.drive.opened_files().forget_below(path) {
            // The files are forgotten until the next start.
            Err(error) if error.kind().is_full() => {}
            forgotten => forgotten?,
        }

        self.spare_needed_files(store, target, top.clone(), path)?;

        let catalog = &target.catalog;
        let select = |root: &ManifestRoot| {
            self.chunks.extend(stored_chunks(store, root)?);
            Ok(())
        };
        if path.is_root() {
            catalog.for_each_content(select)
        } else {
            for_each_content_below(catalog, top, select)
        }
    }

    /// Counts and spares the files at or below `top` that have to stay.
    fn spare_needed_files(
        &mut self,
        store: &LogStore,
        target: &FreeTarget,
        top: Node,
        path: &DrivePath,
    ) -> Result<()> {
        let deps = &target.deps;
        let device_rules = deps.drive.placements().map(|rules| rules.current());
        let activity = Activity::of_drive(&deps.drive);
        let mut to_confirm = Vec::new();

        // The local catalog lacks the files that the server has not listed yet, but those files
        // have no cached chunks to drop.
        let catalog = deps.mirror.local();
        let subtree = Subtree {
            catalog,
            root: top,
            path: path.clone(),
        };
        subtree.for_each_file(
            |_| true,
            |file_path, node| {
                let Some(root) = node.manifest_root() else {
                    return Ok(());
                };
                let is_pinned = device_rules.as_ref().is_some_and(|rules| {
                    rules.decide(file_path, NodeKind::File).placement == Placement::Pinned
                });

                if is_pinned {
                    self.report.pinned_files += 1;
                } else if deps.drive.is_unsent(node.id)? {
                    self.report.unsent_files += 1;
                } else if activity.open.contains_key(&node.id)
                    || activity.writing.contains(&node.id)
                {
                    self.report.open_files += 1;
                } else if activity.fetching.contains(&node.id) {
                    self.report.fetching_files += 1;
                } else {
                    let chunks = stored_chunks(store, root)?;
                    to_confirm.extend(chunks.into_iter().map(|(id, _)| (id, node.id)));
                    return Ok(());
                }
                self.spare(store, root)
            },
        )?;

        let Some(server) = &target.server else {
            return Ok(());
        };
        let mut lost = lost_files(&**server, &to_confirm).map_err(unconfirmed_error)?;

        // The content of a published file is on its host, even if the server has cached it.
        let mut files: Vec<NodeId> = to_confirm.iter().map(|(_, file)| *file).collect();
        files.dedup();
        let mut hostless = HashSet::new();
        for file in server.hosted_only(&files).map_err(unconfirmed_error)? {
            lost.remove(&file.node);
            if !file.is_host_connected {
                hostless.insert(file.node);
            }
        }
        self.report.last_copy_files += lost.len() as u64;
        self.report.hostless_files += hostless.len() as u64;

        for (id, file) in to_confirm {
            if lost.contains(&file) || hostless.contains(&file) {
                self.spared.insert(id);
            }
        }
        Ok(())
    }

    fn spare(&mut self, store: &LogStore, root: &ManifestRoot) -> Result<()> {
        let chunks = stored_chunks(store, root)?;
        self.spared.extend(chunks.into_iter().map(|(id, _)| id));
        Ok(())
    }
}

/// Returns the files of those `chunks` that the server lacks.
fn lost_files(server: &dyn Origin, chunks: &[(ChunkId, NodeId)]) -> Result<HashSet<NodeId>> {
    let mut lost = HashSet::new();
    for batch in chunks.chunks(MAX_MISSING_QUERY_IDS) {
        let ids: Vec<ChunkId> = batch.iter().map(|(id, _)| *id).collect();
        let missing: HashSet<ChunkId> = server.missing(&ids)?.into_iter().collect();
        let affected = batch.iter().filter(|(id, _)| missing.contains(id));
        lost.extend(affected.map(|(_, file)| *file));
    }
    Ok(lost)
}

/// Calls `visit` for the current and earlier contents at or below `top`, deleted files included.
fn for_each_content_below(
    catalog: &KvCatalog,
    top: Node,
    mut visit: impl FnMut(&ManifestRoot) -> Result<()>,
) -> Result<()> {
    let mut pending = vec![top.id];
    // Most editors save by replacing the file, so its earlier contents belong to deleted nodes.
    if let Some(name) = &top.name {
        pending.extend(deleted_nodes(catalog, top.parent, Some(name))?);
    }

    // Concurrent moves can leave a cycle in a mirror.
    let mut visited = HashSet::new();
    while let Some(id) = pending.pop() {
        let Some(node) = existing(catalog.node(id))? else {
            continue;
        };
        if let Some(root) = node.manifest_root() {
            visit(root)?;
            catalog.for_each_earlier_content(id, Timestamp(i64::MIN), &mut visit)?;
        }
        if !node.is_folder() || visited.contains(&id) {
            continue;
        }

        visited.insert(id);
        for entry in entries(catalog, id) {
            pending.extend(none_if_gone(entry)?.map(|entry| entry.node.id));
        }
        pending.extend(deleted_nodes(catalog, id, None)?);
    }
    Ok(())
}

/// Returns the nodes that were deleted from `folder`, and that exist nowhere else now.
fn deleted_nodes(catalog: &KvCatalog, folder: NodeId, name: Option<&Name>) -> Result<Vec<NodeId>> {
    let mut nodes = Vec::new();
    for deletion in catalog.deleted(folder, name)? {
        if existing(catalog.node(deletion.node))?.is_some_and(|node| node.nlink == 0) {
            nodes.push(deletion.node);
        }
    }
    Ok(nodes)
}

/// Returns the stored chunks and manifest pages of a content, each with its bytes of content.
fn stored_chunks(store: &LogStore, root: &ManifestRoot) -> Result<Vec<(ChunkId, u64)>> {
    let read_page = |page: &ChunkId| match store.get(page) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Corrupt) => Ok(None),
        body => body.map(Some),
    };

    let mut stored = Vec::new();
    PageWalk::default().visit(root, read_page, |extents, levels| {
        for extent in extents.iter().filter(|extent| !extent.id.is_hole()) {
            if store.missing(&[extent.id])?.is_empty() {
                stored.push((extent.id, if levels == 0 { extent.len_bytes } else { 0 }));
            }
        }
        let should_continue = true;
        Ok(should_continue)
    })?;
    Ok(stored)
}

/// Returns the error used when the server cannot confirm that it has the files.
fn unconfirmed_error(error: Error) -> Error {
    Error::new(
        error.kind(),
        "nothing was freed, because the server has not confirmed that it has the files",
    )
    .with_source(error)
    .with_hint("try again once this device is in sync with the server")
}

/// Explains that dropped content still takes space, because the content next to it cannot be moved.
fn shrink_error(error: Error) -> Error {
    if !error.kind().is_full() {
        return error;
    }
    let message = "not all space was freed, because the disk is too full to compact the cache";
    Error::new(error.kind(), message)
        .with_source(error)
        .with_hint("make a little room on this disk outside Larder, and try again")
}

fn pinned_error(device_rules: &DeviceRules, path: &DrivePath, decision: Decision) -> Error {
    let rule = decision.rule.map_or_else(String::new, |rule| {
        device_rules.rules.rules()[rule].to_string()
    });
    Error::denied(format!("{path} is pinned by the rule `{rule}`")).with_hint(
        "run `larder unpin` on the file or folder that you pinned, or `larder rules remove`",
    )
}
