//! Makes sure that a run compares the same two folders as the last one. A disk that is not mounted, and a
//! server that was replaced or restored, must not look like deletions.

use super::journal::{Journal, Pair};
use super::root::{MARK, Root};
use crate::shared_ids::SharedIds;
use larder_core::{DrivePath, Error, ErrorKind, Name, Node, Result, Timestamp};
use larder_drive::Clock;
use larder_policy::folder_sync::{ItemId, MaxDelete, Options};
use larder_protocol::Origin;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The two folders of a pair, and what connects them.
pub struct FolderParts {
    /// The server's project.
    pub origin: Arc<dyn Origin>,
    /// The id of the project, which stays the same.
    pub project: String,
    /// The folder in the project.
    pub remote: DrivePath,
    /// The local folder.
    pub local: PathBuf,
    /// The folder for the state of the pair.
    pub data: PathBuf,
    /// The ids that all folders of this device use which are synchronised with the project.
    pub ids: SharedIds,
    /// The source of time.
    pub clock: Clock,
    /// Names the folder in the trash for items that a run at this time removes.
    pub dated: fn(Timestamp) -> String,
    /// Fills a slice with random bytes.
    pub random: fn(&mut [u8]),
}

/// Settings of the synchronisation of two folders.
#[derive(Clone, Debug, Default)]
pub struct FolderSettings {
    /// The treatment of conflicts and deletions.
    pub options: Options,
    /// The limit above which a run holds deletions back.
    pub max_delete: MaxDelete,
    /// Further patterns of paths that are left out, one on each line.
    pub excluded: String,
    /// Synchronise the extended attributes of users, too.
    pub with_xattrs: bool,
    /// Begin without a common state, once.
    pub starts_over: bool,
    /// Leave out files that were changed within this time: they may not be complete yet.
    pub quiet: Duration,
}

/// The advice in the errors of this module.
pub(super) const START_OVER: &str =
    "if that is right, add --start-over: it copies what either side lacks, and deletes nothing";

impl FolderParts {
    /// Returns the server's folder. `make` creates a missing folder in another one; if it returns `None`, so
    /// does this.
    ///
    /// # Errors
    /// `NotADirectory` if something else has the path; errors of `make` and from the server.
    pub(super) fn remote_folder(
        &self,
        make: impl Fn(&Node, &Name) -> Result<Option<Node>>,
    ) -> Result<Option<Node>> {
        let mut folder = self.origin.project()?.root.node;
        for name in self.remote.names() {
            let found = match self.origin.find(folder.id, name)? {
                Some(found) if !found.node.is_folder() => {
                    let what = format!("{} is not a folder at the server", self.remote);
                    return Err(Error::new(ErrorKind::NotADirectory, what));
                }
                Some(found) => Some(found.node),
                None => make(&folder, name)?,
            };
            let Some(found) = found else { return Ok(None) };
            folder = found;
        }
        Ok(Some(folder))
    }

    /// Returns the error for a folder of the server that was there in the last run.
    pub(super) fn lost_remote(&self) -> Error {
        Error::not_found(format!("the server has no folder {} any more", self.remote)).advise(START_OVER)
    }

    /// Describes the pair with this folder of the server, except for the mark. `patterns` is the hash of the
    /// patterns that leave out paths.
    pub(super) fn pair(&self, folder: &Node, patterns: u64, with_xattrs: bool) -> Pair {
        let project = self.project.clone();
        let folder = ItemId { number: folder.id.0, born: folder.btime };
        Pair { mark: String::new(), project, folder, with_xattrs, patterns }
    }

    /// Checks that the local folder is the same as in the last run. Returns true if this is the first run.
    ///
    /// # Errors
    /// `Conflict` if it is another one; errors of the disk.
    pub(super) fn check_local(&self, journal: &Journal, root: &Root) -> Result<bool> {
        let mark = root.mark()?;
        let known = journal.pair();
        let local = self.local.display();
        if known.mark.is_empty() || (mark.is_none() && journal.known().items == 0) {
            return match mark {
                None => Ok(true),
                Some(_) => {
                    wrong(format!("{local} is synchronised with another folder already, or by another user"))
                }
            };
        }
        if mark.as_ref() != Some(&known.mark) {
            return wrong(format!("{local} has lost its mark, the file {MARK}: is its disk mounted?"));
        }
        Ok(false)
    }

    /// Checks that both folders are the same as in the last run. `found` describes them, except for the mark.
    /// Returns true if this is the first run.
    ///
    /// # Errors
    /// `Conflict` if one of them is another one; errors of the disk.
    pub(super) fn check(&self, journal: &Journal, root: &Root, found: &Pair) -> Result<bool> {
        if self.check_local(journal, root)? {
            return Ok(true);
        }
        let known = journal.pair();
        if known.project != found.project || known.folder != found.folder {
            return wrong(format!("the server has another folder {} than before", self.remote));
        }
        if known.with_xattrs != found.with_xattrs {
            return wrong("the last run treated extended attributes differently".to_owned());
        }
        Ok(false)
    }

    /// Begins without a common state, and marks the local folder.
    pub(super) fn begin(&self, journal: &mut Journal, root: &Root, found: Pair) -> Result<()> {
        let mut random = [0; 16];
        (self.random)(&mut random);
        let mark = format!("{:032x}\n", u128::from_be_bytes(random));
        // If the mark cannot be written, the next run begins again.
        journal.start_over(Pair { mark: mark.clone(), ..found })?;
        root.set_mark(&mark)
    }
}

/// Returns the error for a folder that is another one than before.
fn wrong(what: String) -> Result<bool> {
    Err(Error::conflict(what).advise(START_OVER))
}
