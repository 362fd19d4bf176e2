//! Lets share links, stars and the rules of devices follow files into another project. Each step
//! can be repeated after a crash.

use super::{Moves, PendingMove};
use crate::access::ProjectAction;
use crate::drives::server_actor;
use crate::records::{ShareLink, Token};
use crate::retry;
use larder_core::{DrivePath, ErrorKind, Node, NodeId, Result, existing};
use larder_drive::{Drive, MovedPath, is_in_tree, is_within};
use larder_store::Durability;
use larder_store::catalog::moves::{self, Provenance};

/// The two projects of a move whose commits have been made.
struct Ends<'a> {
    pending: &'a PendingMove,
    from: &'a Drive,
    to: &'a Drive,
}

impl Moves {
    pub(super) fn carry(&self, pending: &PendingMove) -> Result<()> {
        let ends = Ends {
            pending,
            from: &*self.drives.open(pending.from)?,
            to: &*self.drives.open(pending.to)?,
        };

        // Rules come first, because devices are already hearing of the new files.
        self.carry_rules(&ends)?;

        let follows = |link: &ShareLink| {
            // A link that was made for changed files must not serve their originals.
            let changed_since = pending.left_changes_since;
            if changed_since.is_some_and(|moved_at| link.created_at > moved_at) {
                return Ok(false);
            }
            self.link_follows(link, &pending.user, pending.to, pending.is_whole_project())
        };
        retry(|| {
            self.shares
                .move_to_project(pending.from, pending.to, follows, |id| ends.counterpart(id))
        })?;

        for user in self.members_of(pending.from)? {
            if self.records.member(pending.to, &user)?.is_some() {
                ends.carry_stars(&user)?;
            }
        }
        Ok(())
    }

    fn carry_rules(&self, ends: &Ends<'_>) -> Result<()> {
        let Ends { pending, from, to } = *ends;
        let source_rules = from.commits().stored_rules();
        let devices = source_rules.devices();
        if devices.is_empty() {
            return Ok(());
        }
        let Some(moved) = ends.moved_path()? else {
            return Ok(());
        };

        for device in devices {
            let Some(token) = self.records.find_in::<Token>(Some(Token::BY_ID), &device)? else {
                continue;
            };
            let Token {
                user, only_project, ..
            } = token.record;
            if only_project.is_none()
                && self
                    .access
                    .permits_user(&user, pending.to, ProjectAction::Read)?
            {
                let rules = to.commits().stored_rules();
                retry(|| rules.adopt(source_rules, &device, &pending.user, &moved))?;
            }
        }
        Ok(())
    }
}

impl Ends<'_> {
    /// Returns both paths of the moved node, unless one of them has been deleted since.
    fn moved_path(&self) -> Result<Option<MovedPath>> {
        let from = match &self.pending.location {
            Some((parent, name)) => {
                existing(self.from.path_of(*parent))?.map(|folder| folder.join(name.clone()))
            }
            None => Some(DrivePath::default()),
        };
        let (Some(from), Some(to)) = (from, existing(self.to.path_of(self.pending.arrived))?)
        else {
            return Ok(None);
        };
        Ok(Some(MovedPath {
            from,
            to,
            kind: self.to.node(self.pending.arrived)?.kind,
            is_undo: self.pending.is_undo,
        }))
    }

    fn carry_stars(&self, user: &str) -> Result<()> {
        for starred in self.from.favorites().list(user)? {
            let Some(node) = self
                .counterpart(starred)?
                .filter(|node| node.id != NodeId::ROOT)
            else {
                continue;
            };
            let starred = self
                .to
                .favorites()
                .set_ops(user, node.id, true)
                .and_then(|ops| {
                    self.to
                        .commit(&server_actor(), Vec::new(), ops, Durability::Process)
                });
            match starred {
                // The user has too many stars, or the file has just been renamed.
                Err(error) if matches!(error.kind(), ErrorKind::Denied | ErrorKind::Conflict) => {}
                starred => drop(starred?),
            }
        }
        Ok(())
    }

    /// Returns the node in the destination that this move has put in place of the source's `node`.
    fn counterpart(&self, node: NodeId) -> Result<Option<Node>> {
        if self.pending.is_undo {
            self.original_of(node)
        } else {
            self.copy_of(node)
        }
    }

    fn copy_of(&self, node: NodeId) -> Result<Option<Node>> {
        let PendingMove { to, arrived, .. } = *self.pending;
        if node == NodeId::ROOT && self.pending.source == NodeId::ROOT {
            return existing(self.to.node(arrived));
        }
        let catalog = self.from.catalog();
        let Some(forwarding) = moves::forwarding(catalog, node)? else {
            return Ok(None);
        };
        // A file with a hard link outside the moved folder has not left its project.
        if (forwarding.project, forwarding.copy) != (to, arrived) || is_in_tree(catalog, node)? {
            return Ok(None);
        }

        let Some(path) = forwarding.path_of(catalog, node)? else {
            return Ok(None);
        };
        let copy = match self.to.tree().resolve_below(arrived, &path) {
            Err(error) if error.kind() == ErrorKind::NotADirectory => None,
            found => existing(found)?,
        };
        let Some(copy) = copy else { return Ok(None) };
        // Another file may have taken the path by now, and must not become public.
        let provenance = Provenance::read(self.to.catalog(), copy.id)?;
        let is_copy = provenance.is_some_and(|provenance| {
            (provenance.project, provenance.node) == (self.pending.from, node)
        });
        Ok(is_copy.then_some(copy))
    }

    fn original_of(&self, node: NodeId) -> Result<Option<Node>> {
        let PendingMove {
            source,
            to,
            arrived,
            ..
        } = *self.pending;
        let (copies, originals) = (self.from.catalog(), self.to.catalog());
        let Some(provenance) = Provenance::read(copies, node)? else {
            return Ok(None);
        };
        let has_left = !is_in_tree(copies, node)? || is_within(copies, node, source)?;
        let has_returned = provenance.project == to
            && is_in_tree(originals, provenance.node)?
            && is_within(originals, provenance.node, arrived)?;
        if has_left && has_returned {
            existing(self.to.node(provenance.node))
        } else {
            Ok(None)
        }
    }
}
