//! Works out whom a move affects, so that the mover can be told in advance.

use super::Moves;
use super::history::describe;
use crate::access::{ProjectAction, ProjectHandle};
use crate::callers::Caller;
use crate::records::{BY_KEY, MemberRecord, ShareLink, project_range};
use larder_core::{NodeId, ProjectNumber, Result};
use larder_drive::HistoryCounts;
use larder_rest_proto::{MoveEffects, MovedHistory, Reach};
use std::collections::{BTreeSet, HashSet};

impl Moves {
    /// Returns what changes if the caller moves `nodes` into `folder`, which is usually in another
    /// project.
    pub fn effects(
        &self,
        caller: &Caller,
        (from, nodes): (&ProjectHandle, &HashSet<NodeId>),
        (to, folder): (&ProjectHandle, NodeId),
    ) -> Result<MoveEffects> {
        let moved: Vec<NodeId> = nodes.iter().copied().collect();
        let before = self.readers.of(from.number, &moved)?;
        let after = self.readers.of(to.number, &[folder])?;

        let is_whole_project = nodes.contains(&NodeId::ROOT);
        let mut ended_links = 0;
        for found in &before.links {
            let leaves_project =
                from.number != to.number && matches!(found.reach, Reach::Item | Reach::Inside);
            if leaves_project
                && !self.link_follows(&found.link, &caller.user, to.number, is_whole_project)?
            {
                ended_links += 1;
            }
        }

        let history = if from.number == to.number || after.exceeds(&before) {
            MovedHistory::Kept
        } else {
            describe(HistoryCounts::predict(
                (&from.drive, &to.drive),
                &moved,
                &caller.user,
            )?)
        };
        Ok(MoveEffects {
            history,
            new_readers: after.members_beyond(&before),
            former_readers: before.members_beyond(&after),
            ended_links,
            exposing_links: after.links_beyond(&before) as u64,
            invites: after.invites_beyond(&before) as u64,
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
