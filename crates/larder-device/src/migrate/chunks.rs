//! Keeps the cached content of published files readable.
//!
//! A published file may use only the chunks that its own project has received, but 0.1.0 filled it
//! from the whole cache. Without this step, a pinned file would have to wait for its host, and so
//! would an unsent edit of it.

use larder_core::{ErrorKind, Result};
use larder_drive::maintenance::Maintenance;
use larder_store::catalog::record_keys::settings::MIGRATIONS;
use larder_store::catalog::{CatalogRecords, RawTable};
use larder_store::{Catalog, Commit, Durability, Op};

/// Lets each project adopt the cached chunks that it lists, unless that has been done. Call this
/// before a mirror follows its server, because later files must not count.
///
/// # Errors
/// `NoSpace`, and errors from the index. The next call then tries again.
pub(crate) fn adopt_once(device: &Maintenance) -> Result<()> {
    let catalog = &device.catalog;
    if catalog.record(RawTable::Settings, MIGRATIONS)?.is_some() {
        return Ok(());
    }

    for project in device.projects.numbers()? {
        match device.projects.adopt_listed_chunks(project) {
            // A damaged mirror must not make every start repeat the other projects.
            Err(error) if error.kind() == ErrorKind::Corrupt => {
                tracing::warn!(%error, %project, "cannot find all cached content of a project");
            }
            adopted => adopted?,
        }
    }

    // All projects share one log, so this record is never durable before the others are.
    let done = Op::SetRecord {
        table: RawTable::Settings,
        key: MIGRATIONS.to_vec(),
        value: Some(Vec::new()),
    };
    let commit = Commit::new(device.drive.now(), vec![done], Durability::Process);
    catalog.commit(commit).map(drop)
}
