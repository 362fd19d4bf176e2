//! Interrupts the migration of each release's drive at every write.

use super::{files, open, paths, problem, released_drive, scratch, settings};
use crate::drive::open_drive::{OpenDrive, log_deps};
use larder_core::Result;
use larder_drive::desktop_trash;
use larder_services::{Account, GuardRecord, Stored, Token};
use larder_store::catalog::{MAX_RECORDS_PER_PAGE, RawTable, RecordRange, records};
use larder_store::log::{IoEvent, IoOperation, IoTrace, LogSettings, LogStore};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tempfile::TempDir;

/// A release with users in raw tables, one with links that follow no saves, and one with trashes.
const RELEASES: [&str; 3] = ["42fa8bcf", "62f1a01b", "6d78432d"];

fn open_traced(data: &Path, trace: &Arc<IoTrace>) -> Result<OpenDrive> {
    let settings = settings(data)?;
    let mut deps = log_deps(&settings)?;
    deps.trace = Some(trace.clone());
    let log = LogSettings::default();
    let store = match settings.backup.clone() {
        Some(backup) => LogStore::open_with_backup(data, log, &deps, backup.deps, None)?,
        None => LogStore::open(data, log, &deps)?,
    };
    OpenDrive::with_store(settings, store)
}

/// Finishes the migration, and describes all that it can affect.
fn migrated_state(opened: &OpenDrive) -> Result<Vec<String>> {
    let services = opened.services()?;
    opened.continue_migrations();
    assert_eq!(problem(opened).map(|problem| problem.detail), None);

    let mut state = [
        stored::<Account>(opened)?,
        stored::<Token>(opened)?,
        stored::<GuardRecord>(opened)?,
    ]
    .concat();
    services.drives().for_each_project(|project, drive| {
        let catalog = drive.catalog();
        state.push(format!("{project:?}"));
        state.extend(paths(&drive)?);
        for deletion in catalog.all_deleted(None, usize::MAX)? {
            // The folders of a trash are removed at the time of the migration.
            let node = catalog.node(deletion.node)?;
            if !larder_drive::is_purged(catalog, &node)? {
                state.push(format!(
                    "{deletion:?} {:?}",
                    catalog.author_at(deletion.at)?
                ));
            }
        }
        for item in desktop_trash::all_items(catalog) {
            state.push(format!("{:?}", item?));
        }
        for table in [RawTable::Users, RawTable::Devices, RawTable::Documents] {
            for record in records(catalog, table) {
                state.push(format!("{table:?} {:?}", record?));
            }
        }
        Ok(())
    })?;
    Ok(state)
}

fn stored<T: Stored>(opened: &OpenDrive) -> Result<Vec<String>> {
    let services = opened.services()?;
    let records = services.records();
    let (page, _) = records.page::<T>(None, RecordRange::All, None, MAX_RECORDS_PER_PAGE)?;
    let to_json = |record| serde_json::json!(record).to_string();
    Ok(page.into_iter().map(|it| to_json(it.record)).collect())
}

fn directory_with(files: &BTreeMap<PathBuf, Vec<u8>>) -> TempDir {
    let data = scratch();
    for (name, content) in files {
        let path = data.path().join(name);
        fs::create_dir_all(path.with_file_name("")).expect("the folder is created");
        fs::write(&path, content).expect("the file is written");
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o600);
        fs::set_permissions(&path, private).expect("the mode is set");
    }
    data
}

#[test]
fn a_kill_at_any_write_leads_to_the_same_drive() -> Result<()> {
    for release in RELEASES {
        let data = released_drive(release);
        let trace = Arc::new(IoTrace::recording());
        let opened = open_traced(data.path(), &trace)?;
        let mut disk = files(data.path());
        let start = trace.events().len();
        let expected = migrated_state(&opened)?;

        let mut kills = 0;
        for event in trace.events().split_off(start) {
            let IoEvent::Write(name, offset, bytes) = event else {
                continue;
            };
            // A kill can come in the middle of a write, or after it.
            for len in [bytes.len() / 2, bytes.len()] {
                let file = disk.entry(PathBuf::from(&name)).or_default();
                let range = offset as usize..offset as usize + len;
                file.resize(file.len().max(range.end), 0);
                file[range].copy_from_slice(&bytes[..len]);

                let killed = directory_with(&disk);
                let state = migrated_state(&open(killed.path())?)?;
                assert_eq!(state, expected, "{release}, kill {kills}");
                kills += 1;
            }
        }
        assert!(kills >= 4, "{release} needs a migration");
    }
    Ok(())
}

#[test]
fn a_full_disk_at_any_write_is_reported_and_loses_nothing() -> Result<()> {
    for release in RELEASES {
        let expected = migrated_state(&open(released_drive(release).path())?)?;

        for successes in 0.. {
            let data = released_drive(release);
            let trace = Arc::new(IoTrace::default());
            let opened = open_traced(data.path(), &trace)?;
            let old_users = || records(opened.drive.catalog(), RawTable::Users).count();
            let users_before = old_users();
            trace.fail(IoOperation::Write, successes, u64::MAX, libc::ENOSPC);

            let is_finished = match opened.services() {
                Ok(_) => problem(&opened).is_none(),
                Err(error) => {
                    // Only a drive whose users cannot log in yet may keep the server from starting.
                    assert!(error.kind().is_full() && users_before > 0, "{error}");
                    assert!([0, users_before].contains(&old_users()));
                    false
                }
            };

            trace.clear_faults();
            let state = migrated_state(&opened)?;
            assert_eq!(state, expected, "{release}, full after {successes} writes");
            if is_finished {
                assert!(successes > 1, "{release} needs a migration");
                break;
            }
        }
    }
    Ok(())
}

#[test]
fn a_migrated_drive_is_not_migrated_again() -> Result<()> {
    for release in RELEASES {
        let data = released_drive(release);
        let opened = open(data.path())?;
        let expected = migrated_state(&opened)?;
        opened.close()?;
        drop(opened);

        let opened = open(data.path())?;
        let log_bytes = opened.store.log_bytes()?;
        assert_eq!(opened.services()?.drives().open_drives().len(), 1);
        assert_eq!(migrated_state(&opened)?, expected);
        assert_eq!(opened.store.log_bytes()?, log_bytes, "{release}");
    }
    Ok(())
}
