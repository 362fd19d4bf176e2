//! Lets share links, stars and the rules of devices follow files into another project. Each step
//! can be repeated after a crash.

use super::{Moves, PendingMove};
use crate::access::{ProjectAction, ProjectHandle};
use crate::callers::Caller;
use crate::drives::server_actor;
use crate::records::{ShareLink, Token};
use crate::retry;
use larder_core::{DrivePath, Error, ErrorKind, Location, Node, NodeId, Result, existing, stop};
use larder_drive::{
    Actor, Drive, Frontend, MoveEnd, MoveMethod, MovedPath, are_counterparts, is_in_tree, is_within,
};
use larder_store::Durability;
use larder_store::catalog::moves::{self, Provenance};
use larder_store::catalog::{PAGE_SIZE, paginate};
use std::collections::HashMap;

/// The two projects of a move whose commits have been made.
struct Ends<'a> {
    pending: &'a PendingMove,
    from: &'a Drive,
    to: &'a Drive,
}

impl Moves {
    /// Lets stars, rules and history follow the files that the caller has moved by copying and
    /// deleting them. `copies` maps each source to its copy. A pair is skipped unless the caller has put the
    /// copy in its place, so that nobody can apply other people's rules to existing files.
    ///
    /// Share links do not follow, because the server cannot tell that a copy is the same file, but
    /// whatever keeps a file out of links does. The caller must be allowed to write in both projects,
    /// whose drives must not be filtered.
    ///
    /// # Errors
    /// `Invalid` if both projects are the same; catalog errors.
    pub fn follow_copies(
        &self,
        caller: &Caller,
        (from, to): (&ProjectHandle, &ProjectHandle),
        copies: &HashMap<NodeId, NodeId>,
    ) -> Result<()> {
        if from.number == to.number {
            return Err(Error::invalid("the files are already in this project"));
        }
        let [from, to] = [from, to].map(|handle| MoveEnd {
            project: handle.number,
            drive: &handle.drive,
        });

        let known_copies = self.carry_to_copies(&caller.user, (from, to), copies)?;
        self.shares
            .carry_restrictions(from.project, to.project, |node| {
                match find_copy((from.drive, to.drive), &known_copies, node)? {
                    Some(copy) if had_name_last(from.drive, node)? => Ok(Some(copy)),
                    _ => Ok(None),
                }
            })?;

        let actor = Actor {
            device: caller.device(),
            ..Actor::new(Frontend::Api, 0, 0, &caller.user)
        };
        for (source, copy) in known_copies {
            self.move_history_to_copy(&actor, (from, source), (to, copy))?;
        }
        to.drive.commits().wait_durable()
    }

    /// Lets stars and rules follow to those of `copies` that `user` has put in their place, and
    /// returns these.
    pub(super) fn carry_to_copies(
        &self,
        user: &str,
        (from, to): (MoveEnd<'_>, MoveEnd<'_>),
        copies: &HashMap<NodeId, NodeId>,
    ) -> Result<HashMap<NodeId, NodeId>> {
        let mut moved = Vec::new();
        let mut known_copies = HashMap::new();
        for (&source, &copy) in copies {
            let (Some(source), Some(copy)) = (
                existing(from.drive.catalog().node(source))?,
                existing(to.drive.catalog().node(copy))?,
            ) else {
                continue;
            };
            let author = to.drive.history().content_author(&copy)?;
            let is_own_copy = copy.kind == source.kind
                && copy.id != NodeId::ROOT
                && author.user.as_deref() == Some(user);

            if is_own_copy && let Some(name) = source.name {
                let location = (source.parent, name);
                moved.extend(moved_path(
                    (from, Some(&location)),
                    (to, copy.id),
                    MoveMethod::Copy,
                )?);
                known_copies.insert(source.id, copy.id);
            }
        }
        self.carry_rules((from, to), user, &moved)?;

        self.carry_stars((from, to), |node| {
            find_copy((from.drive, to.drive), &known_copies, node)
        })?;
        Ok(known_copies)
    }

    pub(super) fn carry(&self, pending: &PendingMove) -> Result<()> {
        let ends = Ends {
            pending,
            from: &*self.drives.open(pending.from)?,
            to: &*self.drives.open(pending.to)?,
        };
        let (from, to) = pending.ends(ends.from, ends.to);

        // Rules come first, because devices are already hearing of the new files.
        let method = if pending.is_undo {
            MoveMethod::Undo
        } else {
            MoveMethod::Move
        };
        let moved = moved_path(
            (from, pending.location.as_ref()),
            (to, pending.arrived),
            method,
        )?;
        self.carry_rules((from, to), &pending.user, moved.as_slice())?;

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

        self.carry_stars((from, to), |node| ends.counterpart(node))
    }

    fn carry_rules(
        &self,
        (from, to): (MoveEnd<'_>, MoveEnd<'_>),
        mover: &str,
        paths: &[MovedPath],
    ) -> Result<()> {
        let source_rules = from.drive.commits().stored_rules();
        for device in source_rules.devices() {
            let Some(token) = self.records.find_in::<Token>(Some(Token::BY_ID), &device)? else {
                continue;
            };
            let Token {
                user, only_project, ..
            } = token.record;
            if only_project.is_some()
                || !self
                    .access
                    .permits_user(&user, to.project, ProjectAction::Read)?
            {
                continue;
            }

            let rules = to.drive.commits().stored_rules();
            for moved in paths {
                stop::check()?;
                retry(|| rules.adopt(source_rules, &device, mover, moved))?;
            }
        }
        Ok(())
    }

    /// Stars the `counterpart` of each starred node, for the members of both projects.
    fn carry_stars(
        &self,
        (from, to): (MoveEnd<'_>, MoveEnd<'_>),
        counterpart: impl Fn(NodeId) -> Result<Option<Node>>,
    ) -> Result<()> {
        for user in self.members_of(from.project)? {
            if self.records.member(to.project, &user)?.is_none() {
                continue;
            }
            for starred in from.drive.favorites().list(&user)? {
                if let Some(node) = counterpart(starred)?
                    && node.id != NodeId::ROOT
                {
                    add_star(to.drive, &user, node.id)?;
                }
            }
        }
        Ok(())
    }
}

/// Returns both paths of a node that has left `location`, or the root, and `arrived` in the
/// destination. Returns `None` if one of the paths no longer exists.
fn moved_path(
    (from, location): (MoveEnd<'_>, Option<&Location>),
    (to, arrived): (MoveEnd<'_>, NodeId),
    method: MoveMethod,
) -> Result<Option<MovedPath>> {
    let old_path = match location {
        Some((parent, name)) => {
            existing(from.drive.path_of(*parent))?.map(|folder| folder.join(name.clone()))
        }
        None => Some(DrivePath::default()),
    };
    let (Some(old_path), Some(new_path)) = (old_path, existing(to.drive.path_of(arrived))?) else {
        return Ok(None);
    };
    Ok(Some(MovedPath {
        from: old_path,
        to: new_path,
        kind: to.drive.node(arrived)?.kind,
        method,
    }))
}

pub(super) fn add_star(drive: &Drive, user: &str, node: NodeId) -> Result<()> {
    let ops = drive.favorites().set_ops(user, node, true);
    let actor = server_actor();
    match ops.and_then(|ops| drive.commit(&actor, Vec::new(), ops, Durability::Process)) {
        // The user has too many stars, or the file has just been renamed.
        Err(error) if matches!(error.kind(), ErrorKind::Denied | ErrorKind::Conflict) => Ok(()),
        starred => starred.map(drop),
    }
}

/// Returns the node that has the path of `node` below one of `copies`, which maps sources to copies.
fn find_copy(
    (from, to): (&Drive, &Drive),
    copies: &HashMap<NodeId, NodeId>,
    node: NodeId,
) -> Result<Option<Node>> {
    match moves::path_below(from.catalog(), node, |id| copies.contains_key(&id))? {
        Some((top, path)) => find_below(to, copies[&top], &path),
        None => Ok(None),
    }
}

/// Returns false if `node` was deleted and another node has had its name since. A copy at that path
/// is then the copy of the other node.
fn had_name_last(drive: &Drive, node: NodeId) -> Result<bool> {
    let catalog = drive.catalog();
    let node = catalog.node(node)?;
    let (0, Some(name)) = (node.nlink, node.name) else {
        return Ok(true);
    };
    if existing(catalog.lookup(node.parent, &name))?.is_some() {
        return Ok(false);
    }

    let location = (node.parent, name);
    let last = paginate(|last| catalog.deletions_at(&location, last, PAGE_SIZE)).last();
    Ok(last.transpose()?.is_none_or(|last| last.node == node.id))
}

fn find_below(drive: &Drive, top: NodeId, path: &DrivePath) -> Result<Option<Node>> {
    match drive.tree().resolve_below(top, path) {
        Err(error) if error.kind() == ErrorKind::NotADirectory => Ok(None),
        found => existing(found),
    }
}

impl Ends<'_> {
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
        let Some(copy) = find_below(self.to, arrived, &path)? else {
            return Ok(None);
        };
        // Another file may have taken the path by now, and must not become public.
        let (from, to) = self.pending.ends(self.from, self.to);
        let is_copy = are_counterparts((from, node), (to, copy.id))?;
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
