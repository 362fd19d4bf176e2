//! Opens what each release has stored, as `docs/guide/upgrading.md` promises.
//!
//! These tests need neither root nor FUSE. `tests/system/upgrade.rs` adds mounts, backups and
//! clusters.

mod support;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use support::release::device::Device;
use support::release::drive::Drive;
use support::release::{Fixture, RELEASES, archives};
use support::remote::names;

/// Runs `check` on the fixture of each release. A failure does not hide those of other releases.
fn for_each_release(check: impl Fn(Fixture)) {
    let mut failed = Vec::new();
    for archive in archives() {
        eprintln!("opening {}", archive.display());
        if catch_unwind(AssertUnwindSafe(|| check(Fixture::unpack(&archive)))).is_err() {
            failed.push(archive);
        }
    }
    assert!(failed.is_empty(), "failed with {failed:#?}");
}

fn assert_drive_is_whole(fixture: &Fixture, name: &str) {
    // The second start reads whatever the first one has migrated.
    let drive = Drive::start(fixture, name, &["--no-mount"]);
    drive.assert_files();
    drive.machine.stop();

    let drive = Drive::start(fixture, name, &["--no-mount"]);
    drive.assert_whole();
}

#[test]
fn plain_drives_keep_their_accounts_history_and_links() {
    for_each_release(|fixture| assert_drive_is_whole(&fixture, "plain"));
}

#[test]
fn encrypted_drives_keep_their_accounts_history_and_links() {
    for_each_release(|fixture| assert_drive_is_whole(&fixture, "encrypted"));
}

#[test]
fn invitations_are_valid_until_they_expire() {
    for_each_release(|fixture| {
        let fixture = fixture.at_age(86_400);
        Drive::start(&fixture, "plain", &["--no-mount"]).assert_invitation();
    });
}

#[test]
fn shared_photos_guests_uploads_sessions_and_unfinished_uploads_continue() {
    let folder = Path::new(RELEASES).join("shares");
    let archives = names(&folder);
    assert!(!archives.is_empty());
    for archive in archives {
        // Sessions and unfinished uploads expire.
        let fixture = Fixture::unpack(&folder.join(archive)).at_age(86_400);
        // The second start reads whatever the first one has migrated.
        Drive::start(&fixture, "plain", &["--no-mount"])
            .machine
            .stop();

        let drive = Drive::start(&fixture, "plain", &["--no-mount"]);
        drive.assert_files();
        drive.assert_selection();
        drive.assert_hidden_upload();
        drive.assert_session_and_upload();
    }
}

#[test]
fn devices_keep_their_login_rules_unsent_changes_and_folders() {
    for_each_release(|fixture| {
        let drive = Drive::start(&fixture, "plain", &["--no-mount"]);
        let device = Device::of(&fixture);
        device.start_unmounted();

        device.assert_settings();
        device.assert_sends_changes(&drive);
        device.assert_rules(&drive);
        device.assert_folders_continue(&drive);
        device.assert_cache();
    });
}
