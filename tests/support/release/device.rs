//! Checks the device of a fixture in the ways that need no mount.

use super::drive::Drive;
use super::{
    Fixture, Machine, assert_files, await_files, find, in_folder, item, items, paths, text,
};
use crate::support::eventually;
use crate::support::process::ProcessOutput;
use crate::support::remote::names;
use serde_json::Value;
use std::fs;
use std::path::Path;

/// The device, which is logged in to the drive `plain`.
pub struct Device<'a> {
    /// The device's machine.
    pub machine: Machine<'a>,
    /// The device's part of the manifest.
    pub manifest: &'a Value,
}

impl<'a> Device<'a> {
    /// Returns the device of `fixture`, without starting anything.
    pub fn of(fixture: &'a Fixture) -> Device<'a> {
        Device {
            machine: fixture.machine("laptop"),
            manifest: &fixture.manifest["device"],
        }
    }

    /// Starts the device's process without a mount, by giving it a new folder to keep in sync.
    pub fn start_unmounted(&self) {
        let folder = self.machine.path("New");
        fs::create_dir(&folder).expect("the folder is created");
        self.machine
            .ok(&["sync", "--keep", &folder, "home/new-folder"]);
    }

    /// Returns the directory of a device that has been started.
    #[track_caller]
    fn data_dir(&self) -> String {
        let devices = self.machine.path(".local/share/larder-devices");
        let [file] = &find(Path::new(&devices), "mirrors.json")[..] else {
            panic!("{devices} does not have exactly one device");
        };
        let folder = file.parent().expect("the file is in a folder");
        folder.display().to_string()
    }

    /// Runs a command that would otherwise also reach the other mounts of the test's user.
    #[track_caller]
    fn control(&self, arguments: &[&str]) -> ProcessOutput {
        let options = ["--json", "--data", &self.data_dir()];
        self.machine.run(&[arguments, &options].concat()).ok()
    }

    #[track_caller]
    fn query(&self, arguments: &[&str]) -> Value {
        serde_json::from_str(&self.control(arguments).stdout).expect("the output is JSON")
    }

    /// Checks the limits, the blocked program and the unresolved conflict.
    pub fn assert_settings(&self) {
        let limits = self.query(&["limit"]);
        assert_eq!(limits["down"], "50MiB/s", "{limits}");
        assert_eq!(limits["up"], "40MiB/s", "{limits}");

        let blocked = &self.manifest["blocked"];
        if !blocked.is_null() {
            let list = self.query(&["block", "list"]);
            assert!(items(&list["blocked"]).contains(blocked), "{list}");
        }

        let status = self.query(&["status"]);
        let conflict = item(&status["device_problems"], "code", "conflict");
        assert_eq!(conflict["subject"], "/letter.txt");
    }

    /// Checks that the pauses still hold, ends them, and checks that every change arrives once.
    pub fn assert_sends_changes(&self, drive: &Drive) {
        let transfers = self.query(&["transfers"]);
        let is_paused = self.manifest["is_paused"] == true;
        assert_eq!(
            transfers["mode"],
            if is_paused { "paused" } else { "online" }
        );
        let paused_files = &self.manifest["paused_files"];
        let listed = items(&transfers["paused"]);
        assert_eq!(listed.len(), paths(paused_files).count(), "{transfers}");
        for (pause, path) in listed.iter().zip(paths(paused_files)) {
            assert!(text(&pause["path"]).ends_with(path), "{pause}");
        }

        if is_paused {
            assert_eq!(drive.read("home/unsent.txt"), None);
        }
        for path in paths(paused_files) {
            // This sends whatever may be sent, and then says that the rest has to wait.
            let push = self
                .machine
                .run(&["push", "--wait", "--data", &self.data_dir()]);
            assert_eq!(push.code(), 75, "{push}");
            assert_eq!(drive.read(path), None, "{path} is paused");
        }

        self.control(&["resume"]);
        self.control(&["push", "--wait"]);
        assert_files(&self.manifest["unsent"], |path| drive.read(path));
        assert_files(paused_files, |path| drive.read(path));
        drive.assert_files();

        let find_leftovers = || {
            let mut leftovers = Vec::new();
            for project in items(&self.manifest["projects"]) {
                leftovers.extend(drive.names(text(project)));
            }
            leftovers.retain(|name| {
                ["conflict", "Recovered", ".Trash"]
                    .iter()
                    .any(|s| name.contains(s))
            });
            leftovers
        };
        // The server converts an old trash folder after it has answered the device's request.
        eventually(|| !find_leftovers().iter().any(|name| name.contains(".Trash")));
        let leftovers = find_leftovers();
        assert!(
            matches!(&leftovers[..], [copy] if copy.starts_with("letter")),
            "{leftovers:?}"
        );
    }

    /// Checks that the server knows the device as before, and has its rules for each project.
    pub fn assert_rules(&self, drive: &Drive) {
        let devices = drive.api("devices");
        assert_eq!(items(&devices["items"]).len(), 2, "{devices}");
        let id = text(&item(&devices["items"], "name", "laptop")["id"]);

        for project in items(&self.manifest["projects"]).iter().map(text) {
            let rules = drive.api(&format!("devices/{id}/rules?project={project}"));
            let rules = items(&rules["rules"]).iter();
            let rules: Vec<_> = rules.map(|rule| text(&rule["text"])).collect();
            assert_eq!(rules, expected_rules(project));
        }
    }

    /// Runs the synced, scheduled and published folders, and checks that each one continues.
    pub fn assert_folders_continue(&self, drive: &Drive) {
        let folders = &self.manifest["folders"];
        if folders.is_null() {
            return;
        }
        await_files(&folders["kept"], |path| {
            drive.read(&format!("home/kept/{path}"))
        });

        // The journal tells deletions from new files, and edits from conflicts.
        let notes = self.machine.path("Notes");
        self.machine.ok(&["sync", &notes, "home/notes"]);
        assert_files(&folders["synced"], in_folder(&notes));
        assert_files(&folders["synced"], |path| {
            drive.read(&format!("home/notes/{path}"))
        });
        let mut copies = names(Path::new(&notes));
        copies.retain(|name| name.contains("conflict"));
        assert_eq!(copies.len(), 1, "{copies:?}");
        assert_eq!(in_folder(&notes)(&copies[0]), Some(b"laptop side\n".into()));
        assert_eq!(drive.read("home/notes/scratch.tmp"), None);

        // The schedule needs no new approval.
        let schedules = self.machine.json(&["admin", "schedule", "list"]);
        let id = text(&item(&schedules, "remote_path", "home/scans")["id"]);
        self.machine.ok(&["admin", "schedule", "run", id]);
        await_files(&folders["scheduled"], |path| {
            drive.read(&format!("home/scans/{path}"))
        });
        assert_files(
            &folders["scheduled"],
            in_folder(&self.machine.path("Scans")),
        );

        if folders["remembers_published"] != true {
            let footage = self.machine.path("Footage");
            self.machine.ok(&["publish", &footage, "photos/footage"]);
        }
        let published = &folders["published"];
        await_files(published, |path| {
            drive.read(&format!("photos/footage/{path}"))
        });
        let expected = paths(published).filter(|path| !published[path].is_null());
        let mut expected: Vec<_> = expected.collect();
        expected.sort_unstable();
        assert_eq!(drive.names("photos/footage"), expected);
    }

    /// Stops the device, and checks that its cache has the files that it had, although nothing has
    /// read them since.
    pub fn assert_cache(&self) {
        self.machine.stop();
        let export = self.machine.path("export");
        // The export fails for each file that is only on the server.
        self.machine.run(&["export", &self.data_dir(), &export]);
        let mut cached = self.manifest["cached"].clone();
        let files = cached.as_object_mut().expect("the value lists files");
        files.retain(|_, hash| !hash.is_null());
        assert_files(&cached, in_folder(&export));
    }
}

/// Returns the device's rules for `project`.
pub fn expected_rules(project: &str) -> &'static [&'static str] {
    match project {
        "home" => &["pin /Pinned", "exclude Excluded", "exclude *.iso"],
        _ => &["pin /Pinned", "exclude Excluded"],
    }
}
