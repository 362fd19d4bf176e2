//! Decides what must and must not happen, from what the users saw and did.
//!
//! The oracle does not predict how a conflict is resolved, and never calls the product.

mod links;
mod work;

pub use links::Links;
pub use work::Work;

use crate::tree::{Content, Tree};
use std::collections::BTreeSet;

/// A promise that a history can break.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// Content is gone only if someone who could see it deleted or replaced it.
    NothingVanishes,
    /// A sync adds only the files that its user has changed, and revives no others.
    NothingReappears,
    LinksServeOnlyWhatWasShared,
    /// A file that an undo or a restore brings back has its link.
    LinksComeBack,
    TrashedFilesHaveNoLinks,
    ExcludedFilesStayLocal,
    UndoKeepsOthersWork,
    RestoreReturnsThePast,
    /// No undo or restore brings back a folder that has become a project.
    SplitsAreFinal,
    /// If a device says that all changes were sent, the server has them.
    AllSentIsTrue,
    /// A state that lasted a minute on a laptop reaches the server's history.
    OfflineVersionsArrive,
    RevokedChangesAreHeld,
    /// In the end, the server, all clients and the export have the same files.
    ReplicasAgree,
    /// Nothing panics, or fails without a reason.
    NoUnexpectedErrors,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Violation {
    pub invariant: Invariant,
    pub details: String,
}

pub type Checked<T = ()> = Result<T, Violation>;

impl Invariant {
    pub fn violated<T>(self, details: String) -> Checked<T> {
        Err(Violation {
            invariant: self,
            details,
        })
    }
}

impl From<larder_core::Error> for Violation {
    #[track_caller]
    fn from(error: larder_core::Error) -> Self {
        Self {
            invariant: Invariant::NoUnexpectedErrors,
            details: format!(
                "{:?}: {error}, at {}",
                error.kind(),
                std::panic::Location::caller()
            ),
        }
    }
}

/// Checks that the replica `name` has the same files and folders as the server.
pub fn check_agreement(name: &str, replica: &Tree, server: &Tree) -> Checked {
    fn entries(tree: &Tree) -> BTreeSet<(&String, Option<&Content>)> {
        let files = tree
            .files
            .iter()
            .chain(&tree.trash)
            .map(|(path, content)| (path, Some(content)));
        files
            .chain(tree.folders.keys().map(|path| (path, None)))
            .collect()
    }

    let (ours, theirs) = (entries(replica), entries(server));
    if ours == theirs {
        return Ok(());
    }
    Invariant::ReplicasAgree.violated(format!(
        "only {name} has {:?}, and only the server has {:?}",
        &ours - &theirs,
        &theirs - &ours
    ))
}
