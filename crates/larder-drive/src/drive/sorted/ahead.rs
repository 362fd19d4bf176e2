//! Sorts large folders before a client asks for it, in short steps, so that its caller can pause in between.
//!
//! It uses only space that no client needs. An index that no client has used is therefore dropped first, and
//! is not made again before a client asks.

use super::index::{FolderIndex, Storage};
use super::large::LargeFolders;
use super::{IndexedFolder, SortedFolders};
use crate::{Drive, DriveSettings, is_in_tree};
use larder_core::{Error, NodeId, Result};
use larder_store::Catalog;
use std::sync::Weak;
use std::time::{Duration, Instant};

/// The fewest names in a folder that is sorted before a client asks. With fewer of them, the first page takes
/// at most 0.1 s, as each entry takes 11 µs.
const NAMES_MIN: usize = 10_000;
/// Time limit of a call. Its last step may take longer.
const CALL_TIME: Duration = Duration::from_millis(10);

impl Drive {
    /// Sorts large folders by size and time for a while, in all projects of the server that are in use, so
    /// that their first pages come as fast as later ones. Returns true when nothing is left to do for now.
    ///
    /// A call takes some 10 ms, but some seconds when it merges a million entries that were read. Only one at
    /// a time works.
    pub fn sort_ahead(&self) -> bool {
        let mut ahead = self.sorted.ahead.lock();
        let opened = std::mem::take(&mut *self.sorted.opened.lock());
        ahead.projects.extend(opened.into_iter().map(Project::new));
        let end = Instant::now() + CALL_TIME;
        while Instant::now() < end {
            if ahead.step(&self.sorted, &self.settings) {
                return true;
            }
        }
        false
    }

    /// Returns the number of entries that are in order by size and time, in the large folders of all projects
    /// of the server.
    pub fn sorted_entries(&self) -> usize {
        self.sorted.kept.lock().iter().map(|kept| kept.size.entries).sum()
    }
}

/// The progress of sorting ahead of requests, which visits one project after the other.
#[derive(Default)]
pub(super) struct Ahead {
    projects: Vec<Project>,
    /// The position of the present project.
    at: usize,
}

impl Ahead {
    /// Does the next step. Returns true at the end of a round.
    fn step(&mut self, sorted: &SortedFolders, settings: &DriveSettings) -> bool {
        let Some(project) = self.projects.get_mut(self.at) else {
            self.projects.retain(|project| project.catalog.strong_count() > 0);
            sorted.forget(|kept| kept.subject.project.strong_count() == 0);
            self.at = 0;
            return true;
        };
        let is_done = project.step(sorted, settings).unwrap_or_else(|error| {
            tracing::debug!(%error, "large folders not sorted");
            true
        });
        self.at += usize::from(is_done);
        false
    }
}

struct Project {
    /// A project stays open only while others use it.
    catalog: Weak<dyn Catalog>,
    large: LargeFolders,
    /// True if this round had more to read than a page of changes.
    is_busy: bool,
    /// The folder whose index was brought up to date last. `None` while large folders are looked for.
    updated: Option<NodeId>,
}

impl Project {
    fn new(catalog: Weak<dyn Catalog>) -> Self {
        Self { catalog, large: LargeFolders::new(NAMES_MIN), is_busy: false, updated: None }
    }

    /// Looks for large folders, or brings an index nearer to its present state. Returns true if nothing is
    /// left to do in this round.
    fn step(&mut self, sorted: &SortedFolders, settings: &DriveSettings) -> Result<bool> {
        let Some(catalog) = self.catalog.upgrade() else { return Ok(true) };
        let Some(updated) = self.updated else {
            if !self.large.step(&*catalog)? {
                self.is_busy = true;
                return Ok(false);
            }
            // A large upload needs the processor, and would change the order again and again.
            if std::mem::take(&mut self.is_busy) {
                return Ok(true);
            }
            while let Some(folder) = self.large.take() {
                if is_in_tree(&*catalog, folder)? {
                    let subject = IndexedFolder { project: self.catalog.clone(), folder };
                    let index = FolderIndex::new(folder, Storage::of(settings), &*catalog)?;
                    sorted.add_unused(subject, index);
                }
            }
            // All other ids come after this one.
            self.updated = Some(NodeId::NOWHERE);
            return Ok(false);
        };
        let Some((folder, index)) = sorted.next(&self.catalog, updated) else {
            self.updated = None;
            return Ok(true);
        };
        let Some(mut locked) = index.try_lock() else {
            // The request that uses the index brings it up to date.
            self.updated = Some(folder);
            return Ok(false);
        };
        // An error drops the index, so that its room is free.
        let is_current = match is_in_tree(&*catalog, folder) {
            Ok(true) => locked.step(&*catalog),
            Ok(false) => Err(Error::not_found("the folder was deleted")),
            Err(error) => Err(error),
        };
        let size = locked.size();
        drop(locked);
        if sorted.note_use(&index, size, is_current)? {
            self.updated = Some(folder);
        }
        Ok(false)
    }
}
