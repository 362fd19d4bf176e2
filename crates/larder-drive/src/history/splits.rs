//! Keeps restores and undos from reaching behind a split, which turned a folder into a project.

use super::saves::Saves;
use crate::History;
use larder_core::{Error, ErrorCode, NodeId, Result, Timestamp};
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{RawTable, splits};

impl History<'_> {
    /// Checks that a node has not moved to another project. Back at its old path, the node would
    /// look like the shared original, and changes to it would reach nobody.
    pub(super) fn check_not_split(&self, node: NodeId) -> Result<()> {
        if !self.has_moved_to_project(node)? {
            return Ok(());
        }
        Err(
            Error::invalid("it was not deleted, but has moved to another project")
                .with_code(ErrorCode::MovedToProject)
                .with_hint("to get a separate copy, choose another path with --to"),
        )
    }

    /// Returns true if a node, or the file that replaced it in a save, has moved to another project.
    fn has_moved_to_project(&self, id: NodeId) -> Result<bool> {
        let catalog = self.catalog();
        if splits::project_of(catalog, id)?.is_some() {
            return Ok(true);
        }

        // Following saves is expensive, so first check that the folder has moved.
        let Some(node) = self.find_node(id)? else {
            return Ok(false);
        };
        if node.nlink > 0 || splits::project_of(catalog, node.parent)?.is_none() {
            return Ok(false);
        }
        match Saves::new(*self).newest_version(id)? {
            Some(newest) => Ok(splits::project_of(catalog, newest)?.is_some()),
            None => Ok(true),
        }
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
