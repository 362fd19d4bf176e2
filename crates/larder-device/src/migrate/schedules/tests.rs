//! Tests the migration of approvals, without a server or systemd.

use super::*;
use larder_rest_proto::{ScheduleEntry, ScheduleType};
use serde_json::json;
use std::cell::RefCell;
use std::fs::File;
use std::os::unix::fs::symlink;
use tempfile::TempDir;

const URL: &str = "https://host:4918";

/// A home directory with one approval for [`URL`], and an empty device.
struct Home {
    _temp: TempDir,
    dirs: Directories,
    data: PathBuf,
    started: RefCell<Vec<String>>,
}

impl Home {
    fn new() -> Self {
        let temp = tempfile::tempdir().expect("the temporary folder is created");
        let home = temp.path().canonicalize().expect("the folder exists");
        let [config, data] = [".config/larder", "device"].map(|name| home.join(name));
        for folder in [&config, &data, &home.join(ENABLED_UNITS_DIR)] {
            std::fs::create_dir_all(folder).expect("the folder is created");
        }

        std::fs::create_dir_all(home.join("Scans/2026")).expect("the folder is created");

        let state_roots = ["default", "chosen"].map(|name| home.join(name));
        let home = Self {
            _temp: temp,
            dirs: Directories {
                home,
                config,
                state_roots,
            },
            data,
            started: RefCell::default(),
        };
        home.approve(&[URL]);
        home
    }

    fn approvals_file(&self) -> PathBuf {
        self.dirs.config.join(APPROVALS_FILE)
    }

    fn approve(&self, servers: &[&str]) {
        let folders = json!({
            "local_path": "~/Scans",
            "remote_path": "office/scans",
            "sync_deletions": false,
            "resolve_conflicts": "keep_newest",
        });
        let approval = |server| json!({ "server": server, "schedule": "s1", "folders": folders });
        let approvals: Vec<_> = servers.iter().map(approval).collect();
        std::fs::write(self.approvals_file(), json!(approvals).to_string())
            .expect("the file is written");
    }

    fn link(&self, unit: &str) -> PathBuf {
        self.dirs.home.join(ENABLED_UNITS_DIR).join(unit)
    }

    fn enable_old_unit(&self) {
        symlink(Path::new("/units").join(OLD_UNIT), self.link(OLD_UNIT))
            .expect("the link is created");
    }

    fn migrate(&self) -> Result<()> {
        let on_enabled = |unit: &str| self.started.borrow_mut().push(unit.to_owned());
        migrate_with(
            &self.dirs,
            &[login()],
            &|_| Ok(self.data.clone()),
            &on_enabled,
        )
    }

    fn entries(&self) -> Vec<Entry> {
        list::read(&self.data).expect("the list is read")
    }

    /// Asserts that the device has the schedule, and that its unit has replaced the old one.
    #[track_caller]
    fn assert_migrated(&self) {
        let (unit, settings) = device_unit(&self.dirs.home, &self.data);
        let target = self
            .link(&format!("{unit}.service"))
            .read_link()
            .expect("the unit is enabled");
        assert_eq!(target, Path::new("/units/larder-device@.service"));
        assert_eq!(
            std::fs::read_to_string(settings).expect("the file is read"),
            format!("LARDER_DATA=\"{}\"\n", self.data.display())
        );
        assert_eq!(self.entries().len(), 1);
        assert!(!self.link(OLD_UNIT).is_symlink() && !self.approvals_file().exists());
    }
}

fn login() -> RegisteredServer {
    let fields = json!({
        "url": URL,
        "account": "0123456789abcdef",
        "user": "anna",
        "device": "laptop",
        "device_id": "d1",
        "token": "secret",
    });
    serde_json::from_value(fields).expect("the login is valid")
}

fn schedule() -> ScheduleEntry {
    ScheduleEntry {
        schedule_id: "s1".to_owned(),
        device_id: Some("d1".to_owned()),
        local_path: Some("~/Scans".to_owned()),
        remote_path: Some("office/scans".to_owned()),
        sync_deletions: false,
        resolve_conflicts: Some(Resolution::KeepNewest),
        ..ScheduleEntry::default()
    }
}

#[test]
fn an_approval_covers_what_it_covered_before_and_starts_nothing() {
    let home = Home::new();
    home.migrate().expect("the approval is migrated");

    let [Entry { folder, .. }] = &home.entries()[..] else {
        panic!("there is one folder");
    };
    assert_eq!(folder.local, home.dirs.home.join("Scans"));
    assert_eq!(folder.remote_path(), "office/scans");
    let options = SyncOptions {
        state_root: home.dirs.state_roots[0].clone(),
        resolve: Some(Resolution::KeepNewest),
        keep_deleted: true,
        is_selective: true,
        ..SyncOptions::default()
    };
    assert_eq!(folder.mode, FolderMode::Sync(options));
    assert!(!folder.is_watched() && home.started.borrow().is_empty());
    assert!(!device_unit(&home.dirs.home, &home.data).1.exists());

    type Change = fn(&mut ScheduleEntry);
    let changes: [(Change, bool); 7] = [
        (|_| {}, true),
        (
            |schedule| schedule.schedule_type = ScheduleType::OnChange,
            true,
        ),
        (|schedule| schedule.schedule_id = "s2".to_owned(), false),
        (
            |schedule| schedule.local_path = Some("~/.ssh".to_owned()),
            false,
        ),
        (
            |schedule| schedule.remote_path = Some("public/scans".to_owned()),
            false,
        ),
        (|schedule| schedule.sync_deletions = true, false),
        (|schedule| schedule.resolve_conflicts = None, false),
    ];
    for (change, is_approved) in changes {
        let mut schedule = schedule();
        change(&mut schedule);
        assert_eq!(folder.approves(&schedule), is_approved, "{schedule:?}");
    }
}

#[test]
fn an_interruption_after_any_step_leads_to_the_same_state() {
    for steps in 0..=4 {
        let home = Home::new();
        home.enable_old_unit();
        home.migrate().expect("the approval is migrated");
        let (unit, settings) = device_unit(&home.dirs.home, &home.data);
        assert_eq!(*home.started.borrow(), [&unit[..]]);

        // Undo the later steps.
        home.approve(&[URL]);
        if steps < 4 {
            home.enable_old_unit();
        }
        let written = [
            home.data.join("folders.json"),
            settings,
            home.link(&format!("{unit}.service")),
        ];
        for file in written.iter().skip(steps) {
            std::fs::remove_file(file).expect("the file is removed");
        }

        home.migrate().expect("the migration continues");
        home.assert_migrated();
    }
}

#[test]
fn approvals_stay_while_the_list_cannot_be_written() {
    let home = Home::new();
    home.enable_old_unit();
    let assert_unchanged = || {
        assert!(home.approvals_file().exists() && home.link(OLD_UNIT).is_symlink());
        assert!(home.entries().is_empty() && home.started.borrow().is_empty());
    };

    let held = File::create(home.data.join("lock")).expect("the file is created");
    held.lock().expect("the file is locked");
    home.migrate().expect_err("the device is in use");
    assert_unchanged();
    held.unlock().expect("the file is unlocked");

    let obstacle = home.data.join("folders.json.new");
    std::fs::create_dir(&obstacle).expect("the folder is created");
    home.migrate().expect_err("the list cannot be written");
    assert_unchanged();
    std::fs::remove_dir(&obstacle).expect("the folder is removed");

    home.migrate().expect("the approval is migrated");
    home.assert_migrated();
}

#[test]
fn approvals_for_another_server_stay() {
    let home = Home::new();
    home.approve(&["https://other", URL]);
    home.migrate().expect("the approval is migrated");

    let remaining: Option<Vec<OldApproval>> =
        read_json(&home.dirs.config, APPROVALS_FILE).expect("the file is read");
    let servers = Vec::from_iter(remaining.into_iter().flatten().map(|old| old.server));
    assert_eq!(servers, ["https://other"]);
    assert_eq!(home.entries().len(), 1);
}

#[test]
fn a_folder_that_was_set_up_again_stays_as_it_is() {
    let home = Home::new();
    home.migrate().expect("the approval is migrated");
    let mut entries = home.entries();
    entries[0].folder.schedule = None;
    list::save(&home.data, &entries).expect("the list is saved");

    home.approve(&[URL]);
    home.enable_old_unit();
    home.migrate().expect("the approval is dropped");
    assert_eq!(home.entries(), entries);
    assert!(home.started.borrow().is_empty() && !home.approvals_file().exists());
}

#[test]
fn a_folder_that_has_never_run_waits_only_until_its_disk_is_back() {
    let home = Home::new();
    home.enable_old_unit();
    let local = home.dirs.home.join("Scans");
    for missing in [local.join("2026"), local.clone()] {
        std::fs::remove_dir(missing).expect("the folder is removed");
        home.migrate().expect("the approval waits");
        assert!(home.approvals_file().exists() && home.entries().is_empty());
    }

    std::fs::create_dir_all(local.join("2026")).expect("the folder is created");
    home.migrate().expect("the approval is migrated");
    home.assert_migrated();
}

#[test]
fn the_journal_is_found_behind_a_symlink_to_a_missing_disk() {
    let home = Home::new();
    let local = home.dirs.home.join("disk/scans");
    std::fs::remove_dir_all(home.dirs.home.join("Scans")).expect("the folder is removed");
    symlink("disk/scans", home.dirs.home.join("Scans")).expect("the link is created");
    let state_root = &home.dirs.state_roots[1];
    let pair = SyncPair::new(state_root, URL, "1234/scans", &local);
    std::fs::create_dir_all(&pair.data).expect("the folder is created");
    std::fs::write(pair.data.join("journal"), "records").expect("the file is written");
    pair.save("d0").expect("the pair is saved");

    home.migrate().expect("the approval is migrated");
    let Entry {
        folder, has_run, ..
    } = home.entries().remove(0);
    assert!(has_run && folder.local == local);
    assert!(matches!(&folder.mode, FolderMode::Sync(options) if options.state_root == *state_root));
    // The earlier device only matters if the schedule is gone.
    assert!(folder.approves(&schedule()));
    let device_id = folder.schedule.and_then(|approval| approval.device_id);
    assert_eq!(device_id.as_deref(), Some("d0"));
}
