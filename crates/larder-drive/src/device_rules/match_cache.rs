//! Caches the rule match state of the folders that a request visits.
//!
//! Each folder is matched once, starting from its parent's state, so a path costs O(components ×
//! rules). Ancestors at regular depth intervals, called landmarks, stay cached. Moving back up the
//! tree therefore rematches only a few components instead of the whole path.

use super::DeviceRules;
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{DrivePath, Location, Name, NodeId, Result, existing, stop};
use larder_policy::selective_sync::FolderRules;
use larder_store::Catalog;
use std::collections::HashMap;
use std::sync::Arc;

/// Maximum number of cached folders: each holds a path of at most 4 KiB.
const MAX_CACHED_FOLDERS: usize = 128;
/// Folders whose depth is a multiple of this stay in the cache.
const LANDMARK_INTERVAL: usize = 32;
const _: () = assert!(
    MAX_PATH_DEPTH / LANDMARK_INTERVAL <= MAX_CACHED_FOLDERS / 2,
    "the landmarks of one path must not fill the cache"
);

/// Match state by folder. Assumes that folders do not move during the lifetime of the cache.
pub(super) struct MatchCache {
    device_rules: Arc<DeviceRules>,
    cached: HashMap<NodeId, CachedMatch>,
    /// Folders that a commit is about to create, with their parent and name.
    pending_folders: HashMap<NodeId, Location>,
}

#[derive(Clone)]
struct CachedMatch {
    depth: usize,
    rules: Arc<FolderRules>,
}

impl MatchCache {
    pub(super) fn new(device_rules: Arc<DeviceRules>) -> Self {
        Self {
            device_rules,
            cached: HashMap::new(),
            pending_folders: HashMap::new(),
        }
    }

    pub(super) fn device_rules(&self) -> &Arc<DeviceRules> {
        &self.device_rules
    }

    /// Adds a folder that a commit is about to create.
    pub(super) fn add_pending(&mut self, folder: NodeId, parent: NodeId, name: Name) {
        self.pending_folders.insert(folder, (parent, name));
    }

    /// Returns true if a commit is about to create the folder.
    pub(super) fn is_pending(&self, folder: NodeId) -> bool {
        self.pending_folders.contains_key(&folder)
    }

    /// Returns the rules as they apply in `folder`. A deleted folder is matched by the part of its
    /// path that still exists.
    ///
    /// # Errors
    /// Index errors; `Unavailable` if the request was abandoned.
    pub(super) fn rules_in(
        &mut self,
        catalog: &dyn Catalog,
        folder: NodeId,
    ) -> Result<Arc<FolderRules>> {
        // Walk up to the nearest cached folder, or to the root.
        let mut uncached = Vec::new();
        let mut ancestor = folder;
        while !self.cached.contains_key(&ancestor)
            && let Some((parent, name)) = self.location_of(catalog, ancestor)?
            && uncached.len() < MAX_PATH_DEPTH
        {
            stop::check()?;
            uncached.push((ancestor, name));
            ancestor = parent;
        }

        // Match the names on the way back down.
        let mut state = self.cached.get(&ancestor).cloned().unwrap_or_else(|| {
            let rules = Arc::new(self.device_rules.rules.for_folder(&DrivePath::default()));
            CachedMatch { depth: 0, rules }
        });
        while let Some((id, name)) = uncached.pop() {
            stop::check()?;
            state = CachedMatch {
                depth: state.depth + 1,
                rules: Arc::new(state.rules.enter(&name)),
            };
            let is_requested_folder = uncached.is_empty();
            if is_requested_folder || state.depth.is_multiple_of(LANDMARK_INTERVAL) {
                self.insert(id, state.clone());
            }
        }
        Ok(state.rules)
    }

    /// Returns the path of `name` in `folder`, for messages.
    pub(super) fn path(&self, catalog: &dyn Catalog, folder: NodeId, name: &Name) -> DrivePath {
        let mut names = vec![name.clone()];
        let mut ancestor = folder;
        while names.len() < MAX_PATH_DEPTH
            && let Ok(Some((parent, name))) = self.location_of(catalog, ancestor)
        {
            names.push(name);
            ancestor = parent;
        }
        names.reverse();
        names.into()
    }

    /// Returns the parent of a folder and its name there; `None` for the root and for deleted
    /// folders.
    fn location_of(&self, catalog: &dyn Catalog, folder: NodeId) -> Result<Option<Location>> {
        if folder == NodeId::ROOT {
            return Ok(None);
        }
        if let Some(location) = self.pending_folders.get(&folder) {
            return Ok(Some(location.clone()));
        }
        Ok(existing(catalog.node(folder))?.and_then(|node| Some((node.parent, node.name?))))
    }

    fn insert(&mut self, folder: NodeId, state: CachedMatch) {
        if self.cached.len() >= MAX_CACHED_FOLDERS {
            self.cached
                .retain(|_, state| state.depth.is_multiple_of(LANDMARK_INTERVAL));
            if self.cached.len() > MAX_CACHED_FOLDERS / 2 {
                // The cache is filled with landmarks from many different paths.
                self.cached.clear();
            }
        }
        self.cached.insert(folder, state);
    }
}
