//! Keeps restores and undos from reaching behind a split, which turned a folder into a project.

use crate::History;
use larder_core::{Error, ErrorCode, NodeId, Result, Timestamp};
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{RawTable, splits};

impl History<'_> {
    /// Checks that a node has not moved to another project. Back at its old path, the node would
    /// look like the shared original, and changes to it would reach nobody.
    pub(super) fn check_not_split(&self, node: NodeId) -> Result<()> {
        if splits::project_of(self.catalog(), node)?.is_none() {
            return Ok(());
        }
        Err(
            Error::invalid("it was not deleted, but has moved to another project")
                .with_code(ErrorCode::MovedToProject)
                .with_hint("to get a separate copy, choose another path with --to"),
        )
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
