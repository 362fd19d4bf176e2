//! Caches how the rules match at the folders that a request visits.
//!
//! Each folder is matched once, starting from its parent, so that the cost of a path is the number of its
//! names times the number of rules. Some folders on the way stay in the cache, so that returning to a higher
//! folder costs a few names and not the whole path.

use super::DeviceRules;
use larder_core::name::DEPTH_MAX;
use larder_core::{DrivePath, Location, Name, NodeId, Result, existing, stop};
use larder_policy::rules::FolderRules;
use larder_store::Catalog;
use std::collections::HashMap;
use std::sync::Arc;

/// Maximum number of cached folders: each holds a path of at most 4 KiB.
const KEPT_MAX: usize = 128;
/// Folders whose depth is a multiple of this stay in the cache.
const LANDMARK: usize = 32;
const _: () = assert!(DEPTH_MAX / LANDMARK <= KEPT_MAX / 2, "the landmarks of a path leave room for others");

/// The cached folders. They are assumed not to move while the cache lives.
pub(super) struct MatchCache {
    device_rules: Arc<DeviceRules>,
    kept: HashMap<NodeId, CachedMatch>,
    /// Folders that a commit is about to create, with their parent and name.
    made: HashMap<NodeId, Location>,
}

#[derive(Clone)]
struct CachedMatch {
    depth: usize,
    within: Arc<FolderRules>,
}

impl MatchCache {
    pub(super) fn new(device_rules: Arc<DeviceRules>) -> Self {
        Self { device_rules, kept: HashMap::new(), made: HashMap::new() }
    }

    pub(super) fn device_rules(&self) -> &Arc<DeviceRules> {
        &self.device_rules
    }

    /// Adds a folder that a commit is about to create.
    pub(super) fn make(&mut self, folder: NodeId, parent: NodeId, name: Name) {
        self.made.insert(folder, (parent, name));
    }

    /// Returns true if a commit is about to create the folder.
    pub(super) fn makes(&self, folder: NodeId) -> bool {
        self.made.contains_key(&folder)
    }

    /// Returns the rules as they apply in `folder`. For a deleted folder, the remaining part of its path
    /// counts.
    ///
    /// # Errors
    /// Errors from the index; `Unavailable` if the request was abandoned.
    pub(super) fn at(&mut self, catalog: &dyn Catalog, folder: NodeId) -> Result<Arc<FolderRules>> {
        let mut below = Vec::new();
        let mut at = folder;
        while !self.kept.contains_key(&at)
            && let Some((parent, name)) = self.entry(catalog, at)?
            && below.len() < DEPTH_MAX
        {
            stop::check()?;
            below.push((at, name));
            at = parent;
        }
        let mut mark = self.kept.get(&at).cloned().unwrap_or_else(|| {
            let within = Arc::new(self.device_rules.rules.within(&DrivePath::default()));
            CachedMatch { depth: 0, within }
        });
        while let Some((id, name)) = below.pop() {
            stop::check()?;
            mark = CachedMatch { depth: mark.depth + 1, within: Arc::new(mark.within.enter(&name)) };
            if below.is_empty() || mark.depth.is_multiple_of(LANDMARK) {
                self.insert(id, mark.clone());
            }
        }
        Ok(mark.within)
    }

    /// Returns the path of `name` in `folder`, for messages.
    pub(super) fn path(&self, catalog: &dyn Catalog, folder: NodeId, name: &Name) -> DrivePath {
        let mut names = vec![name.clone()];
        let mut at = folder;
        while names.len() < DEPTH_MAX
            && let Ok(Some((parent, name))) = self.entry(catalog, at)
        {
            names.push(name);
            at = parent;
        }
        names.reverse();
        names.into()
    }

    /// Returns the parent of a folder and its name there; `None` for the root and for deleted folders.
    fn entry(&self, catalog: &dyn Catalog, folder: NodeId) -> Result<Option<Location>> {
        if folder == NodeId::ROOT {
            return Ok(None);
        }
        if let Some(entry) = self.made.get(&folder) {
            return Ok(Some(entry.clone()));
        }
        Ok(existing(catalog.node(folder))?.and_then(|node| Some((node.parent, node.name?))))
    }

    fn insert(&mut self, folder: NodeId, mark: CachedMatch) {
        if self.kept.len() >= KEPT_MAX {
            self.kept.retain(|_, mark| mark.depth.is_multiple_of(LANDMARK));
            if self.kept.len() > KEPT_MAX / 2 {
                // Landmarks of many paths fill the cache.
                self.kept.clear();
            }
        }
        self.kept.insert(folder, mark);
    }
}
