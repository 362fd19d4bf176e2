//! Keeps restores and undos from reaching behind a split, which turned a folder into a project.

use super::saves::{MAX_SAVES, Saves};
use crate::History;
use larder_core::{Error, ErrorCode, NodeId, Result, Timestamp};
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{RawTable, moves};
use std::collections::HashSet;

impl History<'_> {
    /// Checks that a node has not moved to another project. Back at its old path, the node would
    /// look like the shared original, and changes to it would reach nobody.
    pub(super) fn check_not_moved(&self, node: NodeId) -> Result<()> {
        if !self.has_moved_to_project(node)? {
            return Ok(());
        }
        Err(
            Error::invalid("it was not deleted, but has moved to another project")
                .with_code(ErrorCode::MovedToProject)
                .with_hint("to get a separate copy, choose another path with --to"),
        )
    }

    /// Returns true if a node, or a file that replaced it in a save, has moved to another project.
    fn has_moved_to_project(&self, id: NodeId) -> Result<bool> {
        let catalog = self.catalog();
        if moves::project_of(catalog, id)?.is_some() {
            return Ok(true);
        }

        // Following saves is expensive, so first check that the folder may have moved. A folder
        // that came back as the path to a late change has passed its split record to its entries.
        let Some(node) = self.find_node(id)? else {
            return Ok(false);
        };
        if node.nlink > 0 {
            return Ok(false);
        }
        let has_folder_moved = moves::project_of(catalog, node.parent)?.is_some();
        let revival = catalog.record(RawTable::Settings, &settings::revived_at(node.parent))?;
        if !has_folder_moved && revival.is_none() {
            return Ok(false);
        }

        // Check every version, because a late save may have replaced the version that moved.
        let mut saves = Saves::new(*self);
        let mut seen = HashSet::new();
        let mut current = id;
        while let Some(successor) = saves.successor_of(current)? {
            if moves::project_of(catalog, successor)?.is_some() {
                return Ok(true);
            }
            let is_cycle = !seen.insert(successor);
            if is_cycle || seen.len() == MAX_SAVES {
                return Ok(has_folder_moved);
            }
            current = successor;
        }
        Ok(false)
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
