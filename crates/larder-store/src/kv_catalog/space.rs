//! Attributes stored chunks to current files, old versions and deleted files.
//!
//! The scans run in that order, and each chunk counts for the first content that references it.
//! Commits may continue meanwhile, so the result is approximate and must never decide what is
//! deleted.

use super::pages::PageMarker;
use super::{KvCatalog, keys, versioned_records};
use crate::catalog::OldVersion;
use crate::chunks::ChunkStore;
use crate::kv::Kv;
use crate::project_kv::ProjectKv;
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{
    ChunkId, DrivePath, Location, ManifestRoot, Node, NodeId, ProjectNumber, Result, stop,
};
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// Maximum number of files in [`ReferencedSpace::largest_histories`].
const MAX_HISTORIES: usize = 10;
/// A smaller history is not worth naming.
const MIN_HISTORY_BYTES: u64 = 1 << 20;

/// The stored bytes that the catalogs reference, by use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReferencedSpace {
    /// Bytes of the files in the tree.
    pub current_bytes: u64,
    /// Additional bytes of their old versions.
    pub version_bytes: u64,
    /// Additional bytes of deleted files and deleted projects, with their old versions.
    pub deleted_bytes: u64,
    /// The part of `deleted_bytes` that purging all deleted files would free. A purge spares
    /// deleted projects, and files that a save has superseded.
    pub purgeable_bytes: u64,
    /// Additional bytes of unfinished uploads.
    pub upload_bytes: u64,
    /// The ten files that contribute most to `version_bytes`, largest first, if that is at least
    /// 1 MiB each.
    pub largest_histories: Vec<HistorySize>,
}

/// The space that the old versions of one file take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistorySize {
    /// The project that contains the file.
    pub project: ProjectNumber,
    /// The path of the file.
    pub path: DrivePath,
    /// Number of old versions.
    pub versions: u64,
    /// Stored bytes that no current file needs.
    pub bytes: u64,
}

/// How far a node is from the tree. A node is at least as far as the folder that contains it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Status {
    Current,
    /// Deleted, but spared by a purge of all deleted files.
    Spared,
    Deleted,
    /// Permanently deleted, and waiting for garbage collection.
    Purged,
}

/// The old versions of one file that a scan has seen so far.
struct Tally {
    file: (ProjectNumber, NodeId),
    /// The file, if it has the status that the scan is looking for.
    node: Option<Node>,
    versions: u64,
    bytes: u64,
}

struct SpaceScan<'a> {
    kv: Arc<dyn Kv>,
    deleted_projects: &'a HashSet<ProjectNumber>,
    superseded: &'a HashSet<(ProjectNumber, NodeId)>,
    folders: HashMap<(ProjectNumber, NodeId), Status>,
    pages: PageMarker<'a>,
    claim: &'a mut dyn FnMut(&ChunkId) -> u64,
}

impl KvCatalog {
    /// Adds up the chunks of all projects by use. `claim` must return the size of a chunk the first
    /// time it is called for that chunk, and 0 afterward. Reads all nodes, versions and manifest
    /// pages. `superseded` has the deleted files that are earlier versions of current files.
    ///
    /// # Errors
    /// `Unavailable` if the work of this thread is canceled; errors of the store.
    pub fn referenced_space(
        &self,
        chunks: &dyn ChunkStore,
        deleted_projects: &HashSet<ProjectNumber>,
        superseded: &HashSet<(ProjectNumber, NodeId)>,
        claim: &mut dyn FnMut(&ChunkId) -> u64,
    ) -> Result<ReferencedSpace> {
        // Tolerate missing pages, because garbage collection may run at the same time.
        let pages = PageMarker::skipping_missing(chunks);
        let mut scan = SpaceScan {
            kv: self.kv.clone(),
            deleted_projects,
            superseded,
            folders: HashMap::new(),
            pages,
            claim,
        };

        // The order matters, because a chunk counts only for the first use that claims it.
        let current_bytes = scan.claim_files(self, Status::Current)?;
        let (version_bytes, largest_histories) = scan.claim_versions(self, Status::Current)?;
        let mut spared_bytes = 0;
        if !deleted_projects.is_empty() || !superseded.is_empty() {
            spared_bytes = scan.claim_with_versions(self, Status::Spared)?;
        }
        let purgeable_bytes = scan.claim_with_versions(self, Status::Deleted)?;
        let mut upload_bytes = 0;
        self.for_each_in_all_projects(keys::RECORD_ROOTS, |_, value| {
            upload_bytes += scan.claim_content(&versioned_records::decode_root(value)?)?;
            Ok(())
        })?;

        Ok(ReferencedSpace {
            current_bytes,
            version_bytes,
            deleted_bytes: spared_bytes + purgeable_bytes,
            purgeable_bytes,
            upload_bytes,
            largest_histories,
        })
    }
}

impl SpaceScan<'_> {
    fn claim_content(&mut self, root: &ManifestRoot) -> Result<u64> {
        let mut bytes = 0;
        self.pages
            .mark(root, &mut |id: &ChunkId| bytes += (self.claim)(id))?;
        Ok(bytes)
    }

    /// Claims all content of the files with the status `wanted`.
    fn claim_with_versions(&mut self, catalog: &KvCatalog, wanted: Status) -> Result<u64> {
        let file_bytes = self.claim_files(catalog, wanted)?;
        let (version_bytes, _) = self.claim_versions(catalog, wanted)?;
        Ok(file_bytes + version_bytes)
    }

    /// Claims the newest content of all files with the status `wanted`.
    fn claim_files(&mut self, catalog: &KvCatalog, wanted: Status) -> Result<u64> {
        let mut bytes = 0;
        catalog.for_each_in_all_projects(keys::NODES, |project, value| {
            let node: Node = keys::decode(value)?;
            if let Some(root) = node.manifest_root()
                && self.file_status(project, &node)? == wanted
            {
                bytes += self.claim_content(root)?;
            }
            stop::check()
        })?;
        Ok(bytes)
    }

    /// Claims the old versions of all files with the status `wanted`. Also returns the largest
    /// histories.
    fn claim_versions(
        &mut self,
        catalog: &KvCatalog,
        wanted: Status,
    ) -> Result<(u64, Vec<HistorySize>)> {
        let mut total_bytes = 0;
        let mut largest = Vec::new();
        // The versions of a file are adjacent, so one tally at a time is enough.
        let mut tally: Option<Tally> = None;
        catalog.for_each_in_all_projects(keys::VERSIONS, |project, value| {
            let old: OldVersion = keys::decode(value)?;
            let file = (project, old.node.id);
            if tally.as_ref().is_none_or(|tally| tally.file != file) {
                self.rank(tally.take(), &mut largest)?;
                let node = match self.node(project, old.node.id)? {
                    Some(node) if self.file_status(project, &node)? == wanted => Some(node),
                    _ => None,
                };
                tally = Some(Tally {
                    file,
                    node,
                    versions: 0,
                    bytes: 0,
                });
            }

            if let Some(tally) = &mut tally
                && tally.node.is_some()
                && let Some(root) = old.node.manifest_root()
                && root.size_bytes > 0
            {
                let bytes = self.claim_content(root)?;
                tally.versions += 1;
                tally.bytes += bytes;
                total_bytes += bytes;
            }
            stop::check()
        })?;

        self.rank(tally, &mut largest)?;
        Ok((total_bytes, largest))
    }

    /// Adds a file to `largest` if its history belongs there.
    fn rank(&mut self, tally: Option<Tally>, largest: &mut Vec<HistorySize>) -> Result<()> {
        let Some(Tally {
            file: (project, _),
            node: Some(node),
            versions,
            bytes,
        }) = tally
        else {
            return Ok(());
        };

        let min_bytes = match largest.get(MAX_HISTORIES - 1) {
            Some(last) => last.bytes + 1,
            None => MIN_HISTORY_BYTES,
        };
        if bytes >= min_bytes
            && let Some(path) = self.path(project, &node)?
        {
            largest.push(HistorySize {
                project,
                path,
                versions,
                bytes,
            });
            largest.sort_by_key(|history| Reverse(history.bytes));
            largest.truncate(MAX_HISTORIES);
        }
        Ok(())
    }

    fn node(&self, project: ProjectNumber, id: NodeId) -> Result<Option<Node>> {
        let value = ProjectKv::new(self.kv.clone(), project).get(&keys::node(id))?;
        value.map(|value| keys::decode(&value)).transpose()
    }

    /// Returns the known names of a file, or its last name if it is deleted.
    fn names(&self, project: ProjectNumber, file: &Node) -> Result<Vec<Location>> {
        let mut names = Vec::new();
        if let Some(name) = &file.name {
            names.push((file.parent, name.clone()));
        }
        if file.nlink > 1 || names.is_empty() {
            let kv = ProjectKv::new(self.kv.clone(), project);
            for key in kv.keys(&keys::links(file.id), None, usize::MAX)? {
                names.push(keys::parse_link(&key)?);
            }
            names.sort_unstable();
            names.dedup();
        }
        Ok(names)
    }

    fn file_status(&mut self, project: ProjectNumber, file: &Node) -> Result<Status> {
        let names = self.names(project, file)?;
        // A hard-linked file gets the lowest status among its folders. If one of its names is
        // unknown, assume that this name is in the tree.
        let has_unknown_name = names.len() < file.nlink as usize;
        let mut status = if has_unknown_name {
            Status::Current
        } else {
            Status::Purged
        };
        for (folder, _) in names {
            status = status.min(self.folder_status(project, folder)?);
        }

        let own_status = if file.nlink == 0 && !self.superseded.contains(&(project, file.id)) {
            Status::Deleted
        } else if file.nlink == 0 || self.deleted_projects.contains(&project) {
            Status::Spared
        } else {
            Status::Current
        };
        Ok(status.max(own_status))
    }

    fn folder_status(&mut self, project: ProjectNumber, folder: NodeId) -> Result<Status> {
        let mut walked = Vec::new();
        let mut current = folder;
        let mut status = loop {
            if current == NodeId::ROOT {
                break Status::Current;
            }
            if let Some(status) = self.folders.get(&(project, current)) {
                break *status;
            }
            // If the walk reaches a node that does not exist, the previous node was permanently
            // deleted, because that sets its parent to `NOWHERE`.
            match self.node(project, current)? {
                Some(node) if walked.len() <= MAX_PATH_DEPTH => {
                    walked.push((current, node.nlink == 0));
                    current = node.parent;
                }
                _ => break Status::Purged,
            }
        };

        for (id, is_deleted) in walked.into_iter().rev() {
            if is_deleted {
                status = status.max(Status::Deleted);
            }
            self.folders.insert((project, id), status);
        }
        Ok(status)
    }

    /// Returns a path of a file, or `None` if none of its known names is in the tree.
    fn path(&mut self, project: ProjectNumber, file: &Node) -> Result<Option<DrivePath>> {
        for (mut folder, name) in self.names(project, file)? {
            if self.folder_status(project, folder)? != Status::Current {
                continue;
            }
            let mut names = vec![name];
            while names.len() <= MAX_PATH_DEPTH
                && let Some(Node {
                    parent,
                    name: Some(name),
                    ..
                }) = self.node(project, folder)?
            {
                names.push(name);
                folder = parent;
            }
            names.reverse();
            return Ok(Some(names.into()));
        }
        Ok(None)
    }
}
