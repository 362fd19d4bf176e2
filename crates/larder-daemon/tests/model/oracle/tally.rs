//! Counts how often each check was made, and how often it was excused.

use super::Invariant;
use crate::tree::Content;
use std::cell::RefCell;
use std::collections::BTreeMap;

thread_local! {
    /// The tally of the history that runs on this thread.
    static CURRENT: RefCell<Tally> = RefCell::default();
}

/// A reason why a promise does not apply to one file or folder.
///
/// An excuse follows from what the users did, never from what the product answered. A fault of the
/// product is no excuse, and belongs in [`crate::known_faults`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Excuse {
    /// The content was deleted, and then its project was purged.
    Purged,
    /// The content's author has moved its file to another project, which takes the versions along.
    TakenAlong,
    /// The content was replaced by its own author, and then its history was thinned.
    Thinned,
    /// The content, or the change to it, is newer than the backup that replaced it.
    NewerThanBackup,
    /// The content may not fit into its project's quota.
    OverQuota,
    /// Other programs have left no room for the content on the laptop's disk.
    DiskFull,
    /// The path, or a folder above it, has moved to another project.
    Split,
    /// The folder has moved to another project and was deleted there, so it is not a duplicate.
    DeletedAfterMove,
    /// The path's folder no longer exists, or the path itself has moved.
    Displaced,
    /// A selective sync rule hides the path, or something in it.
    Hidden,
    /// The laptop does not have the content, and cannot get it.
    NotDownloaded,
    /// The user has discarded the change.
    Discarded,
    /// The laptop crashed within moments of writing to a file that was still open.
    Crashed,
    /// The server already had the same content under the name of a copy.
    SameCopy,
    /// The client has moved or deleted the file's folder, and a move wins over a deletion.
    ContestedFolder,
    /// The folder was deleted, and came back as the path to a late change, which ends its links.
    Revived,
    /// Several files have had the content or the path, so the oracle cannot tell which is back.
    Ambiguous,
}

impl Excuse {
    /// Returns true if the history no longer shows that the file has existed.
    pub fn leaves_no_trace(self) -> bool {
        matches!(self, Self::Purged | Self::TakenAlong)
    }
}

/// One use of an excuse.
#[derive(Debug, PartialEq, Eq)]
pub struct Excused {
    pub invariant: Invariant,
    pub excuse: Excuse,
    /// A project, or a path in a project.
    pub path: String,
    /// `None` if the path is all that the check is about.
    pub content: Option<Content>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Tally {
    made: BTreeMap<Invariant, u64>,
    pub excused: Vec<Excused>,
}

impl Tally {
    /// Returns what this thread has counted since the last call.
    pub fn take() -> Self {
        CURRENT.take()
    }

    pub(super) fn count_check(invariant: Invariant) {
        CURRENT.with_borrow_mut(|tally| *tally.made.entry(invariant).or_default() += 1);
    }

    pub(super) fn count_excuse(excused: Excused) {
        CURRENT.with_borrow_mut(|tally| tally.excused.push(excused));
    }

    pub fn add(&mut self, other: Self) {
        for (invariant, count) in other.made {
            *self.made.entry(invariant).or_default() += count;
        }
        self.excused.extend(other.excused);
    }

    /// Returns the invariants that were never checked.
    pub fn unchecked(&self) -> Vec<Invariant> {
        let all = Invariant::ALL.iter().copied();
        all.filter(|one| !self.made.contains_key(one)).collect()
    }

    pub fn print(&self) {
        println!("{:30} {:>7} {:>8}", "check", "made", "excused");
        for invariant in Invariant::ALL {
            let mut excuses: BTreeMap<Excuse, u64> = BTreeMap::new();
            for excused in &self.excused {
                if excused.invariant == *invariant {
                    *excuses.entry(excused.excuse).or_default() += 1;
                }
            }

            let name = format!("{invariant:?}");
            let made = self.made.get(invariant).unwrap_or(&0);
            let excused: u64 = excuses.values().sum();
            println!("{name:30} {made:7} {excused:8}  {excuses:?}");
        }
    }
}
