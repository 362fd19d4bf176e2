//! Looks up the facts that decide whether an entry may be sent ahead of other entries.

use crate::Mirror;
use crate::outbox::MirrorStore;
use crate::self_contained::is_self_contained;
use larder_core::{ManifestRoot, NodeId, OutboxStep, QueuedEntry, Result, chunker, existing, name};
use larder_drive::Drive;
use std::collections::HashMap;

/// Answers questions about entries during one pass over the outbox.
pub(super) struct EntryFacts<'a> {
    drive: &'a Drive,
    pub(super) mirror: &'a Mirror,
    areas: HashMap<NodeId, Option<NodeId>>,
}

impl<'a> EntryFacts<'a> {
    pub(super) fn new(drive: &'a Drive, mirror: &'a Mirror) -> Self {
        Self {
            drive,
            mirror,
            areas: HashMap::new(),
        }
    }

    pub(super) fn needs_remote_chunks(&self, entry: &QueuedEntry) -> Result<bool> {
        for step in &entry.steps {
            if step.manifest_root().is_some()
                && let Some(id) = step.subject()
                && let Some(file) = existing(self.mirror.local().node(id))?
                && self.drive.contents().residency(&file)?.bytes < file.size_bytes()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the top-level folder at or above `folder`, or `None` if that is no longer known.
    pub(super) fn area_of(&mut self, folder: NodeId) -> Result<Option<NodeId>> {
        if let Some(area) = self.areas.get(&folder) {
            return Ok(*area);
        }
        let area = self.find_area(folder)?;
        self.areas.insert(folder, area);
        Ok(area)
    }

    fn find_area(&self, mut folder: NodeId) -> Result<Option<NodeId>> {
        for _ in 0..=name::MAX_PATH_DEPTH {
            let Some(node) = existing(self.mirror.local().node(folder))? else {
                break;
            };
            if folder == NodeId::ROOT || node.parent == NodeId::ROOT {
                return Ok(Some(folder));
            }
            folder = node.parent;
        }
        Ok(None)
    }

    pub(super) fn may_move_folder(&self, entry: &QueuedEntry) -> bool {
        let is_file = |id| {
            self.mirror
                .local()
                .node(id)
                .is_ok_and(|node| !node.is_folder())
        };
        entry.steps.iter().any(|step| match step {
            OutboxStep::Rename { node, over, .. } => {
                let replaces_file = matches!(over, Some((_, Some(_))));
                !replaces_file && !is_file(*node)
            }
            OutboxStep::Exchange { .. } => true,
            _ => false,
        })
    }

    pub(super) fn writes_self_contained_file(&self, entry: &QueuedEntry) -> Result<bool> {
        for step in &entry.steps {
            let Some(id) = step.subject() else {
                return Ok(false);
            };
            let name = existing(self.mirror.local().node(id))?.and_then(|node| node.name);
            if !name.is_some_and(|name| is_self_contained(&name)) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

pub(super) fn drops_large_content(entry: &QueuedEntry) -> bool {
    entry.steps.iter().any(|step| match step {
        OutboxStep::Unlink { was: Some(old), .. }
        | OutboxStep::Content { was: Some(old), .. }
        | OutboxStep::Rename {
            over: Some((_, Some(old))),
            ..
        } => old.size_bytes >= chunker::MIN_BYTES as u64,
        _ => false,
    })
}

/// Returns the folders in which an entry changes files.
pub(super) fn changed_folders(entry: &QueuedEntry, outbox: &MirrorStore) -> Result<Vec<NodeId>> {
    let mut folders = Vec::new();
    for step in &entry.steps {
        folders.extend(step.touched().names.into_iter().map(|(folder, _)| folder));
        if let OutboxStep::Content { node, .. }
        | OutboxStep::Attrs { node, .. }
        | OutboxStep::Xattr { node, .. } = step
        {
            // A folder's times change along with its entries, so they count as a change in that
            // folder.
            match existing(outbox.catalog().node(*node))? {
                Some(node) if node.is_folder() => folders.push(node.id),
                Some(node) => folders.push(node.parent),
                None => {}
            }
        }
    }
    Ok(folders)
}

/// Iterates over the files that an entry writes, each with its new content.
pub(super) fn contents(entry: &QueuedEntry) -> impl Iterator<Item = (NodeId, &ManifestRoot)> {
    entry
        .steps
        .iter()
        .filter_map(|step| step.subject().zip(step.manifest_root()))
}
