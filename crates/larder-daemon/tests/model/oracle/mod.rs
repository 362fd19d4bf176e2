//! Decides what must and must not happen, from what the users saw and did.
//!
//! The oracle does not predict how a conflict is resolved, and never calls the product. It
//! builds on the server's files only after it has checked the step that changed them.

mod links;
mod members;
mod private;
mod quotas;
mod tally;
mod work;

pub use links::{Comeback, Links};
pub use members::Members;
pub use private::Reader;
pub use quotas::Quotas;
pub use tally::{Excuse, Excused, Tally};
pub use work::Work;

use crate::tree::{Content, Tree};
use std::collections::{BTreeMap, BTreeSet};

/// Defines the enum together with its list, so that a run cannot overlook a new invariant.
macro_rules! invariants {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A promise that a history can break.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Invariant {
            $($(#[$doc])* $name,)*
        }

        impl Invariant {
            const ALL: &[Self] = &[$(Self::$name,)*];
        }
    };
}

invariants! {
    /// Content is gone only if someone who could see it deleted or replaced it.
    NothingVanishes,
    /// A sync adds only the files that its user has changed, and revives no others.
    NothingReappears,
    /// A WebDAV request or a command changes the files that it names, and no others.
    RequestsDoWhatTheySay,
    /// If nobody else has changed anything, a sync gives the server exactly the device's files.
    UncontestedChangesArrive,
    /// Nobody can read a content or a name unless a user who was allowed to has chosen that
    /// audience.
    Private,
    /// A file that an undo or a restore brings back has its link.
    LinksComeBack,
    FolderLinksComeBack,
    UndoKeepsOthersWork,
    RestoreReturnsThePast,
    /// A version that a move takes out of one project's history is in that of its destination.
    VersionsFollowMoves,
    /// An undo or a restore right after a change brings back every file.
    ReversalsAreComplete,
    /// No undo or restore brings back a folder that has moved to another project.
    SplitsAreFinal,
    /// If a device says that all changes were sent, the server has them.
    AllSentIsTrue,
    /// A state that lasted a minute on a laptop reaches the server's history.
    OfflineVersionsArrive,
    /// Thinning removes only the versions that were replaced by the client that had put them there.
    ThinningKeepsWhatOthersReplaced,
    RevokedChangesAreHeld,
    /// A laptop that is in sync has its pinned files if they fit, and never evicts them.
    PinnedFilesAreLocal,
    /// A pin names its folder wherever the laptop shows it, as long as nobody removes the folder.
    PinsFollowFolders,
    /// Whenever a laptop calls its pins complete, it has every pinned file that it knows of.
    CompletePinsWorkOffline,
    /// With a network and room on its disk, a laptop reaches ✓ or lists a problem by itself.
    LaptopsRecover,
    /// `larder free` drops the files that the server has, unless they are needed.
    FreeingFrees,
    OpenFilesKeepTheirContent,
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
    /// Counts a check, which fails with `details` unless the promise `holds`.
    pub fn check(self, holds: bool, details: impl FnOnce() -> String) -> Checked {
        Tally::count_check(self);
        if holds {
            return Ok(());
        }
        Err(Violation {
            invariant: self,
            details: details(),
        })
    }

    /// Counts a check that is not made for `content` at `path`, which starts with a project.
    pub fn excuse(self, excuse: Excuse, path: &str, content: impl Into<Option<Content>>) {
        Tally::count_excuse(Excused {
            invariant: self,
            excuse,
            path: path.to_owned(),
            content: content.into(),
        });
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
            .map(|(path, content)| (path, Some(content)));
        files
            .chain(tree.folders.keys().map(|path| (path, None)))
            .collect()
    }

    let (ours, theirs) = (entries(replica), entries(server));
    Invariant::ReplicasAgree.check(ours == theirs, || {
        format!(
            "only {name} has {:?}, and only the server has {:?}",
            &ours - &theirs,
            &theirs - &ours
        )
    })
}

/// Checks the server's files after a request whose result is known in advance.
pub fn check_files(server: &Tree, expected: &BTreeMap<String, Content>) -> Checked {
    Invariant::RequestsDoWhatTheySay.check(server.files == *expected, || {
        format!("the server has {:?} instead of {expected:?}", server.files)
    })
}
