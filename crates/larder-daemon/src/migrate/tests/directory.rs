//! Tests the small files of a data directory, and the refusal of newer data.

use super::{files, open, paths, released_drive, scratch, settings};
use crate::backup::start;
use crate::config::backup::BackupConfig;
use crate::config::backup_record::{BackupRecord, PointInTimeView};
use crate::export::export;
use crate::migrate::settings::backup_key_path;
use larder_core::{ErrorKind, Result};
use larder_services::{GuardRecord, Precondition, RecordChanges};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

const OLD: [&str; 3] = ["copy-key", "copy-state", "copy.json"];
const NEW: [&str; 3] = ["backup-key", "backup-state", "backup.json"];

/// Returns the names of the backup's files, and of the file with the format.
fn names(data: &Path) -> Vec<&'static str> {
    let all = [&OLD[..], &NEW, &["format"]].concat().into_iter();
    all.filter(|name| data.join(name).exists()).collect()
}

fn saved_key(data: &Path) -> Result<Option<[u8; 32]>> {
    Ok(BackupRecord::read(data)?.map(|record| record.key))
}

#[test]
fn the_backup_s_files_are_renamed_whichever_a_kill_has_left() -> Result<()> {
    for renamed in 0..1 << OLD.len() {
        let data = released_drive("6d78432d");
        let data = data.path();
        let key = saved_key(data)?.expect("the drive has a backup");
        for index in (0..OLD.len()).filter(|index| renamed >> index & 1 == 1) {
            fs::rename(data.join(OLD[index]), data.join(NEW[index])).expect("it is renamed");
        }

        let opened = open(data)?;

        assert!(opened.backup().is_some_and(|(_, backup)| backup.has_key));
        assert_eq!(names(data), [&NEW[..], &["format"]].concat());
        assert_eq!(saved_key(data)?, Some(key));
        assert_eq!(backup_key_path(&data.join(OLD[0])), data.join(NEW[0]));
    }
    Ok(())
}

#[test]
fn a_directory_that_cannot_be_migrated_keeps_its_names_and_opens() -> Result<()> {
    let data = released_drive("6d78432d");
    // This makes the last step fail, as a full disk would.
    fs::create_dir(data.path().join("format.new")).expect("the folder is created");

    let opened = open(data.path())?;

    assert!(opened.backup().is_some_and(|(_, backup)| backup.has_key));
    assert_eq!(names(data.path()), OLD);
    Ok(())
}

#[test]
fn nothing_is_renamed_under_a_running_server() {
    let data = released_drive("6d78432d");
    let lock = File::open(data.path().join("lock")).expect("the file exists");
    lock.lock().expect("the drive is locked");
    let before = files(data.path());

    let opened = open(data.path());

    assert_eq!(opened.err().map(|e| e.kind()), Some(ErrorKind::Conflict));
    assert!(files(data.path()) == before);
}

#[test]
fn an_export_and_the_start_of_a_standby_change_nothing() -> Result<()> {
    let data = released_drive("6d78432d");
    let before = files(data.path());
    let settings = settings(data.path())?;

    let target = scratch();
    let report = export(&settings, target.path(), &|_| {})?;
    let backup = start::prepare(&settings, &BackupConfig::default())?;

    assert!(report.files > 0 && !report.is_log_incomplete);
    assert!(backup.is_some_and(|backup| backup.has_key));
    assert!(files(data.path()) == before);
    Ok(())
}

#[test]
fn a_view_of_a_restore_point_shows_old_data_as_it_was() -> Result<()> {
    let data = released_drive("6d78432d");
    let mut record = BackupRecord::read(data.path())?.expect("the drive has a backup");
    record.view = Some(PointInTimeView {
        asked: "0s".to_owned(),
        as_of: "2027-01-01T00:00:00Z".to_owned(),
    });
    record.save(data.path())?;

    let opened = open(data.path())?;
    let before = paths(&opened.drive)?;
    opened.services()?.records().user("anna")?;
    opened.continue_migrations();

    assert!(before.iter().any(|path| path.starts_with(".Trash-")));
    assert_eq!(paths(&opened.drive)?, before);
    opened.close()?;
    assert_eq!(names(data.path()), OLD);
    Ok(())
}

#[test]
fn a_newer_directory_is_refused_and_stays_untouched() -> Result<()> {
    let data = released_drive("aa3fa2e3");
    let settings = settings(data.path())?;
    fs::write(data.path().join("format"), "1000\n").expect("the file is written");
    let before = files(data.path());

    let config = BackupConfig::default();
    let target = scratch();
    let results = [
        crate::drive::open_drive::OpenDrive::open(&settings).map(drop),
        start::prepare(&settings, &config).map(drop),
        start::restore(&settings, &config, None, || Ok([0; 32]), |_| Ok(true)).map(drop),
        export(&settings, target.path(), &|_| {}).map(drop),
    ];

    for result in results {
        assert_eq!(result.map_err(|e| e.kind()), Err(ErrorKind::Unsupported));
    }
    assert!(files(data.path()) == before);
    Ok(())
}

#[test]
fn newer_records_are_refused_even_if_the_directory_does_not_announce_them() -> Result<()> {
    let data = scratch();
    let opened = open(data.path())?;
    let services = opened.services()?;
    let format = services.records().guard("format")?;
    let newer = GuardRecord {
        count: format.record.count + 1,
        ..format.record
    };
    let mut changes = RecordChanges::default();
    changes.put(&newer, Precondition::Version(format.version));
    services.records().commit(changes)?;
    opened.close()?;
    drop((services, opened));
    let before = files(data.path());

    let refused = open(data.path()).err().map(|error| error.kind());

    assert_eq!(refused, Some(ErrorKind::Unsupported));
    let after = files(data.path());
    let changed = after
        .keys()
        .filter(|name| after.get(*name) != before.get(*name));
    assert_eq!(changed.collect::<Vec<_>>(), Vec::<&PathBuf>::new());
    Ok(())
}
