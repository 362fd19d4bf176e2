//! Sets up the records of a new server, and rejects records in a format that is no longer supported.

use crate::access::HOME;
use crate::records::{Precondition, Project, RecordChanges, Records, Versioned};
use larder_core::{Error, ProjectNumber, Result};
use larder_store::catalog::RawTable;

/// The guard whose count is the format version of the records.
const FORMAT: &str = "format";
/// The current format. Format 1 had no guard, and kept users and devices in raw tables.
const CURRENT: u64 = 2;

/// Creates the project `home` and records the format version, unless that has been done.
///
/// # Errors
/// `Unsupported` for records of format 1, which are left unchanged; errors of the catalog.
pub(crate) fn initialize(records: &Records) -> Result<()> {
    let format = records.guard(FORMAT)?;
    if format.record.count >= CURRENT {
        return Ok(());
    }
    // Without this check, the server would find no accounts and create a new admin.
    for table in [RawTable::Users, RawTable::Devices] {
        if !records.catalog().records_page(table, None, 1)?.is_empty() {
            let what = "this drive stores its users in an old format that is no longer supported";
            let advice = "open it with the build that created it, and copy its files to a new drive";
            return Err(Error::unsupported(what).advise(advice));
        }
    }
    let mut changes = RecordChanges::default();
    let home: Option<Versioned<Project>> = records.find(&Project::key_of(ProjectNumber::HOME))?;
    if home.is_none() {
        let home = Project::new(ProjectNumber::HOME, HOME.to_owned(), HOME.to_owned());
        changes.put(&home, Precondition::Absent);
    }
    changes.count(&format, CURRENT);
    records.commit(changes)
}
