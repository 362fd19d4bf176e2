//! The sizes of folders, which clients show when the user chooses what to sync.
//!
//! A desktop client asks for the size of every folder that it lists. Each size is therefore cached
//! with the folder's change token, so that a change costs only a listing of the folders above it.

use crate::Service;
use larder_core::{NodeId, Result, stop};
use larder_drive::Drive;
use larder_store::catalog::entries;
use parking_lot::Mutex;
use std::collections::HashMap;

/// The maximum number of cached sizes, which take about 6 MiB. A full cache is cleared.
const MAX_CACHED: usize = 100_000;
/// The maximum number of entries that are read for one size. Beyond that, the size is a lower bound,
/// which the next request improves on.
const MAX_READ_ENTRIES: usize = 200_000;

/// The sizes of recently measured folders.
#[derive(Debug, Default)]
pub struct FolderSizeCache(Mutex<HashMap<Key, CachedSize>>);

/// A project's ID offset, and a folder in that project.
type Key = (u64, NodeId);

#[derive(Clone, Copy, Debug)]
struct CachedSize {
    change_token: u64,
    bytes: u64,
}

/// A folder whose subfolders are being measured.
struct OpenFolder {
    id: NodeId,
    /// The size so far, with the token from before the folder was listed.
    size: CachedSize,
    /// The subfolders that remain, each with its change token.
    subfolders: Vec<(NodeId, u64)>,
}

/// Returns the total size of the files below `folder`, in bytes.
pub(super) fn of_folder(service: &Service, folder: NodeId) -> Result<u64> {
    let cache = &service.settings.folder_sizes;
    cache.measure(&service.drive, service.id_offset(), folder)
}

/// Returns the total size of the files in all of the user's projects, in bytes.
pub(super) fn of_all_projects(service: &Service) -> Result<u64> {
    let cache = &service.settings.folder_sizes;
    let mut bytes = 0_u64;
    for (project, drive) in service.settings.projects.iter().zip(service.drives.iter()) {
        bytes = bytes.saturating_add(cache.measure(drive, project.id_offset, NodeId::ROOT)?);
    }
    Ok(bytes)
}

impl FolderSizeCache {
    fn measure(&self, drive: &Drive, project: u64, top: NodeId) -> Result<u64> {
        // A device's rules and a view of the past give the same folders other sizes.
        let is_shared = drive.placements().is_none() && drive.past_time().is_none();
        let cache = if is_shared { self } else { &Self::default() };

        let top_token = drive.change_tokens(&[top])?[0];
        if let Some(bytes) = cache.get((project, top), top_token) {
            return Ok(bytes);
        }

        let mut budget = MAX_READ_ENTRIES;
        let mut parents = Vec::new();
        let mut folder = OpenFolder::list(drive, top, top_token, &mut budget)?;
        loop {
            if let Some((id, token)) = folder.subfolders.pop() {
                if let Some(bytes) = cache.get((project, id), token) {
                    folder.add(bytes);
                } else if budget > 0 {
                    let subfolder = OpenFolder::list(drive, id, token, &mut budget)?;
                    parents.push(std::mem::replace(&mut folder, subfolder));
                }
                continue;
            }

            let is_complete = budget > 0;
            if is_complete {
                cache.insert((project, folder.id), folder.size);
            }
            let bytes = folder.size.bytes;
            let Some(parent) = parents.pop() else {
                return Ok(bytes);
            };
            folder = parent;
            folder.add(bytes);
        }
    }

    fn get(&self, key: Key, change_token: u64) -> Option<u64> {
        let size = *self.0.lock().get(&key)?;
        (size.change_token == change_token).then_some(size.bytes)
    }

    fn insert(&self, key: Key, size: CachedSize) {
        let mut sizes = self.0.lock();
        if sizes.len() >= MAX_CACHED {
            sizes.clear();
        }
        sizes.insert(key, size);
    }
}

impl OpenFolder {
    /// Reads up to `budget` entries of a folder, and deducts them from the budget.
    fn list(drive: &Drive, id: NodeId, change_token: u64, budget: &mut usize) -> Result<Self> {
        stop::check()?;
        let mut bytes = 0_u64;
        let mut subfolders = Vec::new();
        for entry in entries(drive.catalog(), id).take(*budget) {
            *budget -= 1;
            let node = entry?.node;
            if node.is_folder() {
                subfolders.push(node.id);
            } else {
                bytes = bytes.saturating_add(node.size_bytes());
            }
        }

        let tokens = drive.change_tokens(&subfolders)?;
        Ok(Self {
            id,
            size: CachedSize {
                change_token,
                bytes,
            },
            subfolders: subfolders.into_iter().zip(tokens).collect(),
        })
    }

    fn add(&mut self, bytes: u64) {
        self.size.bytes = self.size.bytes.saturating_add(bytes);
    }
}
