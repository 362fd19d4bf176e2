//! Pairs the deletions and uploads of commits with each other, and with the waiting halves. A
//! search changes nothing, so it also tells what the commits that have not settled would lead to.

use super::halves::{Half, HalfChanges, HalfId, Halves, Side};
use super::journal::RecentCommit;
use crate::access::ProjectAction;
use crate::moves::Moves;
use larder_core::{Node, NodeId, ProjectNumber, Result, Timestamp, existing, stop};
use larder_drive::{ConfirmedMove, Drive, MoveEvidence, RecognizedFile};
use larder_store::catalog::{Author, entries};
use std::collections::HashMap;

/// The maximum number of nodes that are read in one deleted folder.
const MAX_FOLDER_NODES: usize = 100_000;
/// The maximum number of halves with its size and time that one file is compared with.
const MAX_SAME_TIME: usize = 256;
/// The maximum number of halves with its name that one file is compared with.
const MAX_SAME_NAME: usize = 16;

/// What the files of one move have in common.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct Route {
    pub(super) mover: Author,
    pub(super) from: ProjectNumber,
    pub(super) to: ProjectNumber,
    /// True if the history must stay, because someone can read the copies but not the sources, or
    /// because the copies may be other files. A deleted file has to be restorable where it was.
    /// Within one project, only the record of a hidden upload follows.
    pub(super) leaves_history: bool,
}

/// The state of a search through some commits.
pub(super) struct Search<'a> {
    moves: &'a Moves,
    waiting: &'a Halves,
    /// If false, no content is read, and two files of the same size are assumed to be equal.
    pub(super) may_hash: bool,
    pub(super) changes: HalfChanges,
    pub(super) found: HashMap<Route, Vec<RecognizedFile>>,
}

impl<'a> Search<'a> {
    pub(super) fn new(moves: &'a Moves, waiting: &'a Halves) -> Self {
        Self {
            moves,
            waiting,
            may_hash: true,
            changes: HalfChanges::default(),
            found: HashMap::new(),
        }
    }

    pub(super) fn examine(&mut self, commit: &RecentCommit) -> Result<()> {
        let Some(drive) = existing(self.moves.drives.open(commit.project))? else {
            return Ok(());
        };
        for id in &commit.stored {
            if let Some(node) = existing(drive.catalog().node(*id))? {
                self.add(commit, Side::Upload, &node, node.ctime)?;
            }
        }
        // A restored file counts too, because the mover has to learn that it still has readers.
        for (id, former_ctime) in &commit.deleted {
            match existing(drive.catalog().node(*id))? {
                Some(node) if node.is_folder() => self.add_deleted_folder(commit, &drive, *id)?,
                Some(node) => self.add(commit, Side::Deletion, &node, *former_ctime)?,
                None => {}
            }
        }
        Ok(())
    }

    fn add_deleted_folder(
        &mut self,
        commit: &RecentCommit,
        drive: &Drive,
        top: NodeId,
    ) -> Result<()> {
        let mut folders = vec![top];
        let mut budget = MAX_FOLDER_NODES;
        while let Some(folder) = folders.pop() {
            for entry in entries(drive.catalog(), folder).take(budget) {
                budget -= 1;
                let node = entry?.node;
                if node.is_folder() {
                    folders.push(node.id);
                } else {
                    self.add(commit, Side::Deletion, &node, node.ctime)?;
                }
            }
        }
        Ok(())
    }

    /// Pairs a file with its other half, or else lets it wait.
    fn add(
        &mut self,
        commit: &RecentCommit,
        side: Side,
        node: &Node,
        ctime: Timestamp,
    ) -> Result<()> {
        stop::check()?;
        let Some(fingerprints) = self.waiting.fingerprints(&commit.author, node) else {
            return Ok(());
        };
        let half = Half {
            id: HalfId {
                side,
                project: commit.project,
                node: node.id,
            },
            at: commit.at,
            ctime,
            fingerprints,
            is_hidden_upload: side == Side::Deletion
                && self.moves.shares.is_hidden_upload(commit.project, node)?,
        };

        for (evidence, fingerprint, limit) in [
            (MoveEvidence::Time, fingerprints.time, MAX_SAME_TIME),
            (MoveEvidence::Name, fingerprints.name, MAX_SAME_NAME),
        ] {
            for partner in self.partners(half, fingerprint, limit) {
                let pair = match side {
                    Side::Deletion => (half, partner),
                    Side::Upload => (partner, half),
                };
                let Some((route, file)) = self.compare(&commit.author, pair, evidence)? else {
                    continue;
                };

                // While its history stays, the file may still turn up in a more private place.
                let is_complete = !route.leaves_history;
                self.found.entry(route).or_default().push(file);
                if is_complete {
                    for id in [half.id, partner.id] {
                        self.changes.added.remove(id);
                        self.changes.paired.insert(id);
                    }
                    return Ok(());
                }
            }
        }
        self.changes.added.add(half);
        Ok(())
    }

    fn partners(&self, half: Half, fingerprint: u64, limit: usize) -> Vec<Half> {
        let HalfChanges { added, paired } = &self.changes;
        self.waiting
            .partners(half, fingerprint, limit)
            .filter(|partner| !paired.contains(&partner.id))
            .chain(added.partners(half, fingerprint, limit))
            .take(limit)
            .collect()
    }

    /// Returns the move that two halves make, if they are the same file.
    fn compare(
        &self,
        mover: &Author,
        (deletion, upload): (Half, Half),
        evidence: MoveEvidence,
    ) -> Result<Option<(Route, RecognizedFile)>> {
        let moves = self.moves;
        let (from, to) = (deletion.id.project, upload.id.project);
        let user = mover.user.as_deref().unwrap_or_default();
        let may_write = |project| {
            moves
                .access
                .permits_user(user, project, ProjectAction::Write)
        };
        if !may_write(from)? || !may_write(to)? {
            return Ok(None);
        }
        // A name proves little, so it only counts where missing a move would leave readers behind.
        if evidence == MoveEvidence::Name && moves.members_only_in(from, to)?.is_empty() {
            return Ok(None);
        }

        let file = RecognizedFile {
            source: deletion.id.node,
            deleted_at: deletion.at,
            former_ctime: deletion.ctime,
            copy: upload.id.node,
        };
        let drives = (moves.drives.open(from)?, moves.drives.open(to)?);
        let confirmed = file.confirm((&*drives.0, &*drives.1), evidence, self.may_hash)?;
        let Some(ConfirmedMove {
            source,
            copy,
            leaves_history,
        }) = confirmed
        else {
            return Ok(None);
        };
        let route = Route {
            mover: mover.clone(),
            from,
            to,
            leaves_history: leaves_history
                || from == to
                || moves.adds_readers((from, source.parent), (to, copy.parent))?,
        };
        Ok(Some((route, file)))
    }
}
