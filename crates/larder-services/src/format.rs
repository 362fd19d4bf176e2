//! Sets up the records of a new server, and rejects records in a format that this version does not
//! support.

use crate::access::HOME;
use crate::accounts::{ADDED_USERS_GUARD, ADMINS_GUARD};
use crate::records::{Account, Precondition, ProjectRecord, RecordChanges, Records, Versioned};
use larder_core::{Error, ProjectNumber, Result};
use larder_store::Catalog;
use larder_store::catalog::{MAX_RECORDS_PER_PAGE, RawTable, RecordRange, RecordScan, RecordTable};

/// The name of the guard record (a shared counter) whose count holds the format version of the
/// records.
const FORMAT_GUARD: &str = "format";
/// The format of the records since Larder 0.1.0.
const CURRENT_FORMAT: u64 = 2;

/// Checks that a drive is not older than the first release. Only reads from `home`, the catalog of
/// the home project.
///
/// # Errors
/// `Unsupported` if the drive is older; catalog errors.
pub fn reject_prerelease_drive(home: &dyn Catalog) -> Result<()> {
    if is_prerelease(home)? {
        let message = "this drive was written by a development build older than Larder 0.1.0";
        let hint = "run `larder export DATA_DIR TARGET`, and copy the files to a new drive";
        return Err(Error::unsupported(message).with_hint(hint));
    }
    Ok(())
}

/// Recognizes a development build by how it stored users, because its format versions may be the
/// same as those of 0.1.0.
fn is_prerelease(home: &dyn Catalog) -> Result<bool> {
    for table in [RawTable::Users, RawTable::Devices] {
        if !home.records_page(table, None, 1)?.is_empty() {
            return Ok(true);
        }
    }

    // A release creates both guards in the same commit as the first admin.
    let admins = home.versioned_record(RecordTable::Guards, ADMINS_GUARD.as_bytes())?;
    let added_users = home.versioned_record(RecordTable::Guards, ADDED_USERS_GUARD.as_bytes())?;
    let has_only_admins_guard = admins.is_some() && added_users.is_none();
    if !has_only_admins_guard {
        return Ok(false);
    }

    // `ADDED_USERS_GUARD` is missing, either because the drive predates it or because of damage,
    // which must not lock everyone out. A drive that predates it has no private projects either.
    let scan = RecordScan {
        table: RecordTable::Accounts,
        index: None,
        range: RecordRange::All,
    };
    let has_private_project = home
        .versioned_records_page(&scan, None, MAX_RECORDS_PER_PAGE)?
        .iter()
        .filter_map(|(_, stored)| serde_json::from_slice::<Account>(&stored.value).ok())
        .any(|account| account.private_project.is_some());
    Ok(!has_private_project)
}

/// Creates the `home` project and records the format version, if not done already.
///
/// # Errors
/// `Unsupported` for records that are too old or too new, which are left unchanged; catalog errors.
pub(crate) fn initialize(records: &Records) -> Result<()> {
    let format = records.guard(FORMAT_GUARD)?;
    // Newer records may restrict access in ways that this version would ignore.
    if format.record.count > CURRENT_FORMAT {
        let message = "this drive was written by a newer version of Larder";
        return Err(Error::unsupported(message).with_hint("install that version"));
    }
    reject_prerelease_drive(records.catalog())?;
    if format.record.count == CURRENT_FORMAT {
        return Ok(());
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
