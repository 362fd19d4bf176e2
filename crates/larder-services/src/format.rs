//! Sets up the records of a new server, and rejects records in a format that this version does not
//! support.

use crate::access::HOME;
use crate::records::{Precondition, ProjectRecord, RecordChanges, Records, Versioned};
use larder_core::{Error, ProjectNumber, Result};
use larder_store::catalog::RawTable;

/// The name of the guard record (a shared counter) whose count holds the format version of the
/// records.
const FORMAT_GUARD: &str = "format";
/// The current format. Format 1 had no guard, and kept users and devices in raw tables.
const CURRENT_FORMAT: u64 = 2;

/// Creates the `home` project and records the format version, if not done already.
///
/// # Errors
/// `Unsupported` for records in format 1 or in a newer format, which are left unchanged; catalog
/// errors.
pub(crate) fn initialize(records: &Records) -> Result<()> {
    let format = records.guard(FORMAT_GUARD)?;
    // Newer records may restrict access in ways that this version would ignore.
    if format.record.count > CURRENT_FORMAT {
        let message = "this drive was written by a newer version of Larder";
        return Err(Error::unsupported(message).with_hint("install that version"));
    }
    if format.record.count == CURRENT_FORMAT {
        return Ok(());
    }
    // Without this check, the server would find no accounts and create a new admin.
    for table in [RawTable::Users, RawTable::Devices] {
        if !records.catalog().records_page(table, None, 1)?.is_empty() {
            let message =
                "this drive stores its users in an old format that is no longer supported";
            let hint = "open it with the build that created it, and copy its files to a new drive";
            return Err(Error::unsupported(message).with_hint(hint));
        }
    }
    let mut changes = RecordChanges::default();
    let home: Option<Versioned<ProjectRecord>> =
        records.find(&ProjectRecord::key_for(ProjectNumber::HOME))?;
    if home.is_none() {
        let home = ProjectRecord::new(ProjectNumber::HOME, HOME.to_owned(), HOME.to_owned());
        changes.put(&home, Precondition::Absent);
    }
    changes.set_count(&format, CURRENT_FORMAT);
    records.commit(changes)
}
