//! Records which projects have changed, so that one stream can follow any number of projects
//! without subscribing to each.

use larder_core::ProjectNumber;
use std::collections::{BTreeMap, HashMap};

/// A change to a project.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ProjectChange {
    /// The change feed may have new entries.
    Feed(ProjectNumber),
    /// The rules of some device may have changed.
    Rules(ProjectNumber),
}

/// Numbers the changes to all projects. Only the latest of equal changes is kept, so the size is
/// bounded, and a slow reader still misses nothing.
#[derive(Default)]
pub struct ChangedProjects {
    latest: u64,
    by_number: BTreeMap<u64, ProjectChange>,
    numbers: HashMap<ProjectChange, u64>,
}

impl ChangedProjects {
    pub(super) fn record(&mut self, change: ProjectChange) {
        self.latest += 1;
        if let Some(earlier) = self.numbers.insert(change, self.latest) {
            self.by_number.remove(&earlier);
        }
        self.by_number.insert(self.latest, change);
    }

    /// Returns the number of the latest change.
    pub fn latest(&self) -> u64 {
        self.latest
    }

    /// Returns the changes after the one with this number.
    pub fn after(&self, number: u64) -> Vec<ProjectChange> {
        let later = self.by_number.range(number + 1..);
        later.map(|(_, change)| *change).collect()
    }
}
