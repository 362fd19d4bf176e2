//! Sums up the state of each file and folder on a device as one *emblem*, for file managers.
//!
//! Transfers and conflicts are few, so they are collected first, and mark all folders above them.
//! Any other folder counts as being on this device only if a walk finds every file in the cache.

use crate::Mirror;
use crate::conflict::conflicts_below;
use crate::outbox::KnownEntries;
use larder_core::{DrivePath, Node, NodeId, Result, existing};
use larder_drive::fetch::PausedPaths;
use larder_drive::{Drive, Fetcher, LocalState, Placement, is_in_tree};
use larder_policy::TransferState;
use larder_store::catalog::{Catalog, entries};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// The maximum number of nodes that one [`Emblems`] visits in subfolders, and in the outbox.
const MAX_VISITED_NODES: usize = 20_000;

/// The state of a file, or of everything in a folder. If several apply, the last one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Emblem {
    /// There is nothing to say: the file is on a server, or the folder is too large to check.
    None,
    /// Opening it needs the server, even if a part is cached.
    OnlineOnly,
    /// All of it is on this device, until the cache needs the space.
    Cached,
    /// All of it is on this device, and a rule keeps it here.
    Pinned,
    /// It has changes that the server lacks.
    Unsent,
    /// Its transfers are paused.
    Paused,
    /// It is being downloaded, or waiting for its turn.
    Downloading,
    /// It is part of an unresolved conflict.
    Conflict,
    /// It could not be stored on this device.
    Failed,
}

/// Finds the emblems in one project at one moment. Never contacts the server.
pub struct Emblems<'a> {
    drive: &'a Drive,
    mirror: &'a Mirror,
    /// True if every pinned file that is missing or unsent has marked its folders.
    are_marks_complete: bool,
    marks: HashMap<NodeId, Emblem>,
    visits_left: usize,
}

impl<'a> Emblems<'a> {
    /// Collects the transfers and conflicts of `drive`, whose catalog is `mirror`. Pass
    /// [`Pinner::is_idle`](crate::Pinner::is_idle) as `are_pins_queued`.
    ///
    /// # Errors
    /// Catalog errors.
    pub fn new(drive: &'a Drive, mirror: &'a Mirror, are_pins_queued: bool) -> Result<Self> {
        let mut emblems = Self {
            drive,
            mirror,
            are_marks_complete: are_pins_queued,
            marks: HashMap::new(),
            visits_left: MAX_VISITED_NODES,
        };

        let paused = PausedPaths::load(mirror.local())?;
        for id in paused.requested() {
            if is_in_tree(mirror.local(), id)? {
                emblems.mark(id, Emblem::Paused)?;
            }
        }

        let mut unsent = mirror.store.dirty_nodes();
        for id in unsent.by_ref().take(MAX_VISITED_NODES) {
            let id = id?;
            if paused.covers(mirror.local(), id)? {
                emblems.mark(id, Emblem::Paused)?;
            } else {
                emblems.mark(id, Emblem::Unsent)?;
            }
        }
        if unsent.next().is_some() {
            emblems.are_marks_complete = false;
        }

        for id in drive.unpublished_files()? {
            emblems.mark(id, Emblem::Unsent)?;
        }
        for (id, _) in drive.unsaved().list() {
            emblems.mark(id, Emblem::Failed)?;
        }
        for paths in conflicts_below(drive, &DrivePath::default())? {
            emblems.mark(paths.conflict.ours, Emblem::Conflict)?;
            if let Some(theirs) = paths.conflict.theirs() {
                emblems.mark(theirs, Emblem::Conflict)?;
            }
        }
        if let Some(fetcher) = drive.fetcher() {
            emblems.mark_downloads(fetcher)?;
        }
        Ok(emblems)
    }

    fn mark_downloads(&mut self, fetcher: &Fetcher) -> Result<()> {
        for file in fetcher.report(NodeId::ROOT).files {
            let state = file.progress.state;
            if state == TransferState::Paused {
                self.mark(file.node, Emblem::Paused)?;
            } else if !state.is_finished() {
                self.mark(file.node, Emblem::Downloading)?;
            }
        }
        for failed in fetcher.failures() {
            self.mark(failed.node, Emblem::Failed)?;
        }

        for download in fetcher.downloads(NodeId::ROOT) {
            let emblem = if download.is_paused {
                Emblem::Paused
            } else {
                Emblem::Downloading
            };
            for id in download.files {
                // A download stays in the list for a moment after its last byte.
                if self.is_incomplete(id)? {
                    self.mark(id, emblem)?;
                }
            }
        }
        Ok(())
    }

    fn is_incomplete(&self, id: NodeId) -> Result<bool> {
        match existing(self.mirror.local().node(id))? {
            Some(node) if node.nlink > 0 => Ok(self.of_file(&node)? == Emblem::OnlineOnly),
            _ => Ok(false),
        }
    }

    /// Gives a node and the folders above it `emblem`, unless they have one that counts more.
    fn mark(&mut self, mut id: NodeId, emblem: Emblem) -> Result<()> {
        while self.marks.get(&id).is_none_or(|old| *old < emblem) {
            self.marks.insert(id, emblem);
            if let Some(node) = existing(self.mirror.local().node(id))? {
                id = node.parent;
            }
        }
        Ok(())
    }

    /// Returns a catalog that lists `folder`, or the known part of it, without asking the server.
    ///
    /// # Errors
    /// Catalog errors.
    pub fn catalog_for(&self, folder: NodeId) -> Result<&'a dyn Catalog> {
        Ok(match self.mirror.store.known_entries(folder)? {
            KnownEntries::All => self.drive.catalog(),
            _ => self.mirror.local(),
        })
    }

    /// Returns the emblem of `node`, which is at `path`.
    ///
    /// # Errors
    /// Store errors.
    pub fn of(&mut self, node: &Node, path: &DrivePath) -> Result<Emblem> {
        if let Some(emblem) = self.marks.get(&node.id) {
            return Ok(*emblem);
        }

        let found = if node.is_folder() {
            self.of_folder(node.id)?
        } else {
            self.of_file(node)?
        };
        let is_pinned = self.drive.placements().is_some_and(|placements| {
            placements.current().decide(path, node.kind).placement == Placement::Pinned
        });
        Ok(match found {
            Emblem::Cached if is_pinned => Emblem::Pinned,
            Emblem::None if is_pinned && self.are_marks_complete => Emblem::Pinned,
            other => other,
        })
    }

    fn of_file(&self, file: &Node) -> Result<Emblem> {
        let (state, _) = self.drive.local_state(file)?;
        Ok(match state {
            LocalState::OnlineOnly | LocalState::Partial => Emblem::OnlineOnly,
            LocalState::Available => Emblem::Cached,
            LocalState::Pending | LocalState::BeingWritten => Emblem::Unsent,
            LocalState::NotStored => Emblem::Failed,
        })
    }

    /// Returns the emblem of the first file below `top` that is not simply cached.
    fn of_folder(&mut self, top: NodeId) -> Result<Emblem> {
        let mut folders = vec![top];
        while let Some(folder) = folders.pop() {
            if self.mirror.store.known_entries(folder)? != KnownEntries::All {
                return Ok(Emblem::OnlineOnly);
            }

            for entry in entries(self.drive.catalog(), folder) {
                if self.visits_left == 0 {
                    return Ok(Emblem::None);
                }
                self.visits_left -= 1;

                let entry = entry?;
                if !entry.node.is_folder() {
                    let emblem = self.of_file(&entry.node)?;
                    if emblem != Emblem::Cached {
                        return Ok(emblem);
                    }
                } else {
                    folders.push(entry.node.id);
                }
            }
        }
        Ok(Emblem::Cached)
    }
}
