//! Works out whom a move between projects affects, so that the mover can be told in advance.

use super::Moves;
use crate::access::{ProjectAction, ProjectHandle};
use crate::callers::Caller;
use crate::records::{BY_KEY, MemberRecord, ShareLink, project_range};
use larder_core::{NodeId, ProjectNumber, Result, stop};
use larder_drive::is_in_tree;
use larder_rest_proto::MoveEffects;
use larder_store::catalog::ancestors;
use std::collections::{BTreeSet, HashSet};

impl Moves {
    /// Returns what changes if the caller moves `nodes` into the `folder` of another project.
    pub fn effects(
        &self,
        caller: &Caller,
        (from, nodes): (&ProjectHandle, &HashSet<NodeId>),
        (to, folder): (&ProjectHandle, NodeId),
    ) -> Result<MoveEffects> {
        let catalog = from.drive.catalog();
        let is_whole_project = nodes.contains(&NodeId::ROOT);
        let mut ended_links = 0;
        for link in self.shares.active_in(from.number)? {
            stop::check()?;
            let target = link.current_node(catalog)?;
            let is_moved = is_in_tree(catalog, target)?
                && (nodes.contains(&target)
                    || ancestors(catalog, target)?
                        .iter()
                        .any(|folder| nodes.contains(folder)));
            if is_moved && !self.link_follows(&link, &caller.user, to.number, is_whole_project)? {
                ended_links += 1;
            }
        }

        let catalog = to.drive.catalog();
        let mut folders = ancestors(catalog, folder)?;
        folders.push(folder);
        let mut exposing_links = 0;
        for link in self.shares.active_in(to.number)? {
            if link.kind.allows_read() && folders.contains(&link.current_node(catalog)?) {
                exposing_links += 1;
            }
        }

        Ok(MoveEffects {
            new_readers: self.members_only_in(to.number, from.number)?,
            former_readers: self.members_only_in(from.number, to.number)?,
            ended_links,
            exposing_links,
        })
    }

    /// Returns true if `link` follows its file when `mover` moves that file to the project `to`.
    /// Other people's links follow only a whole project, which only an owner can move.
    pub(super) fn link_follows(
        &self,
        link: &ShareLink,
        mover: &str,
        to: ProjectNumber,
        is_whole_project: bool,
    ) -> Result<bool> {
        if link.creator != mover && !is_whole_project {
            return Ok(false);
        }
        self.access
            .permits_user(&link.creator, to, ProjectAction::Share)
    }

    /// Returns the names of a project's members.
    pub(super) fn members_of(&self, project: ProjectNumber) -> Result<BTreeSet<String>> {
        let members = self
            .records
            .all::<MemberRecord>(BY_KEY, &project_range(project))?;
        Ok(members
            .into_iter()
            .map(|member| member.record.user)
            .collect())
    }

    /// Returns the members of `project` who are not members of `other`, sorted by name.
    pub(super) fn members_only_in(
        &self,
        project: ProjectNumber,
        other: ProjectNumber,
    ) -> Result<Vec<String>> {
        let (members, others) = (self.members_of(project)?, self.members_of(other)?);
        Ok(members.difference(&others).cloned().collect())
    }
}
