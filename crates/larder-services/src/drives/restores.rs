//! Keeps guests' uploads hidden, and shared copies tied, when a restore brings them back.

use crate::records::{Records, SharedCopy};
use larder_core::{Node, ProjectNumber, Result};
use larder_drive::ReturningFile;
use larder_store::{Catalog, Op};
use std::sync::Arc;

/// The [`larder_drive::RestoreHook`] of `project`. `records` are the server's records.
pub(super) fn inherit_records(
    records: &Records,
    (project, catalog): (ProjectNumber, Arc<dyn Catalog>),
    state: &Node,
    describe: &mut dyn FnMut() -> Result<ReturningFile>,
) -> Result<Vec<Op>> {
    let copy = records.shared_copy(project, &*catalog, state)?;
    let project_records = records.with_catalog(catalog);
    let upload = project_records.hidden_upload(state)?;
    if copy.is_none() && upload.is_none() {
        return Ok(Vec::new());
    }

    let file = describe()?;
    if let Some(copy) = copy
        && copy.document != file.document
    {
        // This record is in another catalog, so it is stored before the file appears.
        records.put_shared_copy(&SharedCopy {
            document: file.document,
            ..copy
        })?;
    }
    Ok(match upload {
        Some(upload) => project_records.hide_returning_ops(&upload, file),
        None => Vec::new(),
    })
}
