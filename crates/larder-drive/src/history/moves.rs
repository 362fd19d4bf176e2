//! Keeps restores and undos from duplicating or losing files that have moved between projects.

use super::saves::{MAX_SAVES, Saves};
use crate::{Actor, History};
use larder_core::{ChunkId, Error, ErrorCode, NodeId, OpId, Result, Timestamp};
use larder_store::catalog::moves::{self, Forwarding, MoveRole, Provenance};
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{PastChange, PastChangeKind, RawTable, versions};
use std::collections::HashSet;

impl History<'_> {
    /// Checks that `actor` cannot find a node in another project. Back at its old path, the node
    /// would look like the moved one, and changes to it would reach nobody. Anyone else may restore
    /// the node, because a move must not be a way to destroy files.
    pub(super) fn check_not_moved(&self, actor: &Actor, node: NodeId) -> Result<()> {
        let Some(forwarding) = self.forwarding(node)? else {
            return Ok(());
        };
        if !self.commits.can_follow(actor, &forwarding)? {
            return Ok(());
        }
        Err(
            Error::invalid("it was not deleted, but has moved to another project")
                .with_code(ErrorCode::MovedToProject)
                .with_hint("move it back, or choose another path with --to for a separate copy"),
        )
    }

    /// Returns where a node, or a file that replaced it in a save, has moved to.
    fn forwarding(&self, id: NodeId) -> Result<Option<Forwarding>> {
        let catalog = self.catalog();
        if let Some(forwarding) = moves::forwarding(catalog, id)? {
            return Ok(Some(forwarding));
        }
        let Some(node) = self.find_node(id)?.filter(|node| node.nlink == 0) else {
            return Ok(None);
        };
        // Following saves is expensive, and few projects have had a move.
        if catalog
            .records_page(RawTable::Forwardings, None, 1)?
            .is_empty()
        {
            return Ok(None);
        }

        // Check every version, because a late save may have replaced the version that moved.
        let mut saves = Saves::new(*self);
        let mut seen = HashSet::new();
        let mut current = id;
        while let Some(successor) = saves.successor_of(current)? {
            if let Some(forwarding) = moves::forwarding(catalog, successor)? {
                return Ok(Some(forwarding));
            }
            let is_cycle = !seen.insert(successor);
            if is_cycle || seen.len() == MAX_SAVES {
                return moves::forwarding(catalog, node.parent);
            }
            current = successor;
        }
        Ok(None)
    }

    /// Returns how many of a node's `changes`, which are sorted by time, have brought it here from
    /// another project, and the node's part in that move. Taking those changes back would leave the
    /// node in neither project.
    pub(super) fn arrival(&self, changes: &[PastChange]) -> Result<Option<(usize, MoveRole)>> {
        // A rename also adds a name, but removes another one in the same commit.
        let is_addition = |commit: &&[PastChange]| {
            commit.iter().all(|change| {
                matches!(
                    change.kind,
                    PastChangeKind::Created | PastChangeKind::Linked(_)
                )
            })
        };
        let commits = changes.chunk_by(|one, next| one.at == next.at);
        let count: usize = commits.take_while(is_addition).map(<[_]>::len).sum();
        let is_replacement = |change: &&PastChange| change.kind == PastChangeKind::Replaced;
        let replacements = changes[count..].iter().take_while(is_replacement);
        if count == 0 && replacements.clone().next().is_none() {
            return Ok(None);
        }
        let Some(Provenance { role, .. }) = Provenance::read(self.catalog(), changes[0].node)?
        else {
            return Ok(None);
        };

        let is_created = changes[0].kind == PastChangeKind::Created;
        let is_arrival = match role {
            // A large copy is created some time before it gets its name.
            MoveRole::Top(_) | MoveRole::ReturnedInside => true,
            MoveRole::Inside => is_created,
            MoveRole::Returned => !is_created,
        };
        if count > 0 && !is_arrival {
            return Ok(None);
        }

        // The versions that a file has brought along are a part of its arrival.
        let until = self.moved_versions_end(changes[0].node)?;
        let moved = replacements.take_while(|change| Some(change.at) <= until);
        let count = count + moved.count();
        Ok((count > 0).then_some((count, role)))
    }

    /// Returns when the last of the versions ended that `file` has brought from another project.
    fn moved_versions_end(&self, file: NodeId) -> Result<Option<Timestamp>> {
        let catalog = self.catalog();
        for old in versions(catalog, file) {
            let old = old?;
            if catalog.is_applied(moved_versions_id(file, old.node.version))? {
                return Ok(Some(old.ended_at));
            }
        }
        Ok(None)
    }

    /// Returns the time of the earliest change that an undo may take back.
    pub(super) fn undo_start(&self) -> Result<Timestamp> {
        let record = self
            .catalog()
            .record(RawTable::Settings, settings::FILLED_AT)?;
        let Some(bytes) = record else {
            return Ok(self.start());
        };
        let bytes = bytes
            .try_into()
            .map_err(|_| Error::corrupt("invalid record of the project's start"))?;
        let after_split = Timestamp(i64::from_be_bytes(bytes).saturating_add(1));
        Ok(after_split.max(self.start()))
    }
}

/// Returns the key that records that the versions of `file` up to `version` came with a move.
pub(crate) fn moved_versions_id(file: NodeId, version: u64) -> OpId {
    let hash = ChunkId::from_body(format!("moved versions {file} {version}").as_bytes());
    let (key, _) = hash.0.split_first_chunk().expect("a hash has 32 bytes");
    OpId(u128::from_be_bytes(*key))
}
