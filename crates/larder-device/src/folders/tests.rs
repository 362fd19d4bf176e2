//! Tests the list and the states of folders, without a server.

use super::runner::Trigger;
use super::*;
use larder_core::ErrorKind;
use larder_rest_proto::{FolderState, ScheduleEntry};
use std::time::{Duration, Instant};

fn folder(remote: &str) -> Folder {
    Folder {
        local: "/home/anna/notes".into(),
        project: "home".to_owned(),
        project_name: "home".to_owned(),
        remote: remote.to_owned(),
        own_files: Vec::new(),
        mode: FolderMode::Sync(SyncOptions {
            keep_deleted: true,
            ..SyncOptions::default()
        }),
        schedule: None,
    }
}

#[test]
fn a_changed_schedule_needs_approval_again() {
    let schedule = |local: &str, remote: &str, sync_deletions| ScheduleEntry {
        local_path: Some(local.to_owned()),
        remote_path: Some(remote.to_owned()),
        sync_deletions,
        enabled: true,
        ..ScheduleEntry::default()
    };
    let original = schedule("~/notes", "home/notes", false);
    let approved = [Folder {
        schedule: Some((&original).into()),
        ..folder("/notes")
    }];
    let changed = [
        schedule("~/.ssh", "home/notes", false),
        schedule("~/notes", "public/notes", false),
        schedule("~/notes", "home/notes", true),
    ];

    assert_eq!(schedules::unapproved(&[original], &approved), []);
    assert_eq!(schedules::unapproved(&changed, &approved).len(), 3);
}

#[test]
fn a_run_that_hangs_or_panics_has_failed() {
    let runner = Runner::new(folder("/notes"), Trigger::Schedule, |_| {});
    let after = |seconds| {
        let now = Instant::now() + Duration::from_secs(seconds);
        status::running(&runner.folder, true, &runner.state.lock(), now)
    };
    assert_eq!(after(0).state, FolderState::Syncing);
    assert_eq!(after(3600).state, FolderState::Failed);

    service::supervise(&runner, || panic!("on purpose")).expect_err("the run has failed");
    assert_eq!(after(0).state, FolderState::Failed);
    let next_step = after(0).next_step.expect("there is a next step");
    assert!(next_step.contains("--keep-deleted"), "{next_step}");
}

#[test]
fn a_folder_is_stored_once_and_a_damaged_list_is_kept() {
    let data = tempfile::tempdir().expect("the temporary folder is created");
    let open = || Folders::open(data.path(), Default::default());
    let add = |remote| open().add(folder(remote)).map_err(|error| error.kind());
    let states = || Vec::from_iter(open().list().iter().map(|folder| folder.state));
    assert_eq!(
        ["/a", "/a", "/b"].map(add),
        [Ok(()), Ok(()), Err(ErrorKind::Exists)]
    );
    assert_eq!(states(), [FolderState::Stopped]);

    std::fs::write(data.path().join(FOLDERS_FILE), "[").expect("the file is written");
    assert_eq!(add("/a"), Err(ErrorKind::Corrupt));
    assert_eq!(states(), [FolderState::Failed]);
}
