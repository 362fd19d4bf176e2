//! Sets up the records of a new server, and rejects the records of a newer release.

use crate::access::HOME;
use crate::records::{GuardRecord, Precondition, ProjectRecord, RecordChanges, Records, Versioned};
use larder_core::{Error, ProjectNumber, Result};
use larder_store::Catalog;
use larder_store::catalog::RecordTable;

/// The name of the guard record (a shared counter) whose count holds the format version of the
/// records.
const FORMAT_GUARD: &str = "format";
/// The format of the records. Format 1 had no guard, and kept users and devices in raw tables.
/// Formats 3 to 6 only add optional fields and keys, but some of them restrict access.
const CURRENT_FORMAT: u64 = 6;

/// Checks that no newer release has written the records in `home`, the catalog of the home project.
/// Such records may restrict access in ways that this release would ignore. Only reads.
///
/// # Errors
/// `Unsupported` if one has; `Corrupt` for a damaged record; catalog errors.
pub fn check_record_format(home: &dyn Catalog) -> Result<()> {
    let Some(stored) = home.versioned_record(RecordTable::Guards, FORMAT_GUARD.as_bytes())? else {
        return Ok(());
    };
    let format: GuardRecord = serde_json::from_slice(&stored.value)
        .map_err(|error| Error::corrupt("damaged record of the format").with_source(error))?;
    if format.count > CURRENT_FORMAT {
        let message = "this drive was written by a newer version of Larder";
        return Err(Error::unsupported(message).with_hint("install that version"));
    }
    Ok(())
}

/// Like [`record_format`], but accepts that a full disk leaves an earlier version in place. An
/// upgraded server has to start, or nobody could free space. Its migration tries again.
pub(crate) fn initialize(records: &Records) -> Result<()> {
    match record_format(records) {
        Err(error) if error.kind().is_full() && find_home(records)?.is_some() => Ok(()),
        recorded => recorded,
    }
}

/// Creates the `home` project and records the format version, if not done already.
///
/// # Errors
/// `Unsupported` for newer records, which are left unchanged; catalog errors.
pub fn record_format(records: &Records) -> Result<()> {
    check_record_format(records.catalog())?;
    let format = records.guard(FORMAT_GUARD)?;
    if format.record.count == CURRENT_FORMAT {
        return Ok(());
    }

    let mut changes = RecordChanges::default();
    if find_home(records)?.is_none() {
        let home = ProjectRecord::new(ProjectNumber::HOME, HOME.to_owned(), HOME.to_owned());
        changes.put(&home, Precondition::Absent);
    }
    changes.set_count(&format, CURRENT_FORMAT);
    records.commit(changes)
}

fn find_home(records: &Records) -> Result<Option<Versioned<ProjectRecord>>> {
    records.find(&ProjectRecord::key_for(ProjectNumber::HOME))
}
