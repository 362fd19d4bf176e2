//! Tests mounting a server URL without a project, which shows each of the user's projects as a
//! folder.

mod one_drive;
mod published;

use super::team::{add_project, add_user, rename_project};
use crate::support::http::Client;
use crate::support::process::{self, ProcessOutput};
use crate::support::proxy::Proxy;
use crate::support::remote::{errno, names};
use crate::support::server::{LineProcess, Server, TestEnv, binary};
use crate::support::watchdog::{Watchdog, is_mounted};
use crate::support::{eventually, missing_requirement, skip};
use larder_device::known_projects::KnownProjects;
use larder_store::kv::{Kv, WriteBatch};
use larder_store::log::{LogDeps, LogSettings, LogStore};
use larder_store::{KvCatalog, ProjectKv};
use larder_testkit::Random;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

/// Time limit for a command and for all mounts of a test environment, in seconds.
const TIMEOUT_SECS: u64 = 300;

/// A server with the projects `home` and `photos_id`, and a device of anna, who is a member of
/// both.
struct Team {
    env: TestEnv,
    server: Server,
    device: TestEnv,
    photos_id: String,
    anna_password: String,
}

impl Team {
    /// Starts the server. Returns `None` if this machine cannot mount.
    fn start() -> Option<Team> {
        if let Some(reason) = missing_requirement(true, &["fusermount3"]) {
            skip(&reason);
            return None;
        }
        let env = TestEnv::new();
        let server = env.start();
        let password = add_user(&env, "anna");
        let anna = json!({ "user": "anna", "role": "editor" });
        let photos_id = add_project(&mut server.client(), "photos", &anna);
        let mut member = Client::new(server.address(), "anna", &password);
        rename_project(&mut member, &photos_id, "photos");
        let device = TestEnv::new().with_mount(TIMEOUT_SECS);
        device.log_in_as(server.address(), ["anna", &password]);
        Some(Team {
            env,
            server,
            device,
            photos_id,
            anna_password: password,
        })
    }

    fn owner(&self) -> Client {
        self.server.client()
    }

    /// Mounts all projects on the device.
    #[track_caller]
    fn mount(&self) -> Server {
        let mounted = self
            .device
            .mount_project(&format!("http://{}/", self.server.address()));
        mounted.unwrap_or_else(|reason| panic!("{reason}\n{}", self.device.log()))
    }

    fn file(&self, name: &str) -> PathBuf {
        self.device.mount_point().join(name)
    }

    /// Returns the names of the folders with projects.
    fn folders(&self) -> Vec<String> {
        let mut folders = names(&self.device.mount_point());
        folders.retain(|name| !name.starts_with('.'));
        folders
    }

    /// Returns the mount point, as an argument for commands.
    fn dir(&self) -> String {
        self.device.mount_point().display().to_string()
    }

    /// Runs a command on the device.
    fn run(&self, arguments: &[&str]) -> ProcessOutput {
        self.device.run(arguments, TIMEOUT_SECS)
    }

    /// Returns the status of the device.
    fn status(&self) -> Value {
        let output = self.run(&["status", &self.dir(), "--json"]);
        serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output}"))
    }

    /// Returns the bytes that the device has downloaded since it was mounted.
    fn downloaded_bytes(&self) -> u64 {
        self.device.wait_until_idle();
        let metrics = self
            .run(&["admin", "stats", "--metrics", &self.dir()])
            .ok()
            .stdout;
        let line = metrics
            .lines()
            .find_map(|line| line.strip_prefix("larder_fetched_bytes_total "));
        line.and_then(|bytes| bytes.parse().ok())
            .unwrap_or_else(|| panic!("{metrics}"))
    }

    /// Adds a project in which anna has this role, and returns its ID. She sees it as
    /// `NAME (admin)`.
    fn add_project(&self, name: &str, role: &str) -> String {
        let anna = json!({ "user": "anna", "role": role });
        add_project(&mut self.owner(), name, &anna)
    }

    #[track_caller]
    fn wait_for_folders(&self, expected: &[&str]) {
        let are_shown = eventually(|| self.folders() == expected);
        assert!(are_shown, "{:?}\n{}", self.folders(), self.device.log());
    }

    fn shut_down(self) {
        self.server.stop();
        self.env.assert_no_panic();
        self.device.assert_no_panic();
    }
}

fn read(file: &Path) -> Option<String> {
    fs::read_to_string(file).ok()
}

#[test]
fn a_mount_of_a_server_shows_each_project_as_a_folder() {
    let Some(team) = Team::start() else { return };
    team.owner().ok("PUT", "/dav/photos/f", &[], b"seen");
    let mounted = team.mount();
    assert_eq!(team.folders(), ["home", "photos", "private"]);
    assert_eq!(read(&team.file("photos/f")).as_deref(), Some("seen"));

    fs::write(team.file("home/note"), "from anna").expect("the file is written");
    let is_sent = || {
        let response = team.owner().send("GET", "/dav/home/note", &[], b"");
        response.is_ok_and(|response| response.text() == "from anna")
    };
    assert!(eventually(is_sent), "{}", team.device.log());

    let dir = team.dir();
    let status = team.status();
    assert_eq!(
        (&status["mounts"], &status["pid"]),
        (&json!([dir]), &json!(mounted.id()))
    );
    assert_eq!(errno(fs::create_dir(team.file("new"))), Some(libc::EROFS));
    assert_eq!(
        errno(fs::remove_dir(team.file("private"))),
        Some(libc::EROFS)
    );

    let rejected = team.run(&["admin", "manifest", &dir]);
    assert!(
        rejected.code() == 2 && rejected.stderr.contains(&format!("{dir}/photos")),
        "{rejected}"
    );

    team.device.run(&["umount", &dir], TIMEOUT_SECS).ok();
    mounted.wait();
    assert!(names(&team.device.mount_point()).is_empty());
    assert!(!is_mounted(&team.device.mount_point()));
    team.shut_down();
}

#[test]
fn device_commands_cover_all_projects() {
    let Some(team) = Team::start() else { return };
    let mounted = team.mount();
    let dir = team.device.mount_point().display().to_string();
    for (arguments, expected) in [
        (&["conflicts", &*dir][..], "No conflicts"),
        (&["push", &dir, "--wait"], "All changes sent"),
    ] {
        let output = team.device.run(arguments, TIMEOUT_SECS).ok();
        assert!(output.stdout.starts_with(expected), "{output}");
    }
    let watching =
        LineProcess::start(&mut team.device.command(&["status", "--watch", "--json", &dir]));
    let status: Value =
        serde_json::from_str(&watching.line(TIMEOUT_SECS)).expect("the JSON is valid");
    assert_eq!(status["mounts"], json!([dir]));
    drop(watching);
    let url = format!("http://{}", team.server.address());
    let again = team.device.run(&["mount", &url, &dir], TIMEOUT_SECS).ok();
    assert_eq!(again.stdout, format!("Already mounted at {dir}\n"));

    // Run the command inside the folder, without a path argument.
    let deleted = || {
        let mut command = Command::new(binary());
        command
            .arg("deleted")
            .env("HOME", team.device.path("home"))
            .env_remove("XDG_DATA_HOME");
        process::run(command.current_dir(&dir), TIMEOUT_SECS)
    };
    fs::write(team.file("photos/f"), "mine").expect("the file is written");
    // The list comes from the server, which never sees a file that is deleted before it is
    // uploaded.
    team.device
        .run(&["push", &dir, "--wait"], TIMEOUT_SECS)
        .ok();
    fs::remove_file(team.file("photos/f")).expect("the file is deleted");
    let line_end = format!(" {}\n", team.file("photos/f").display());
    assert!(
        eventually(|| deleted().stdout.contains(&line_end)),
        "{}",
        deleted()
    );
    mounted.stop();
    team.shut_down();
}

#[test]
fn commands_without_a_project_cover_the_whole_mount() {
    let Some(team) = Team::start() else { return };
    team.owner().ok("PUT", "/dav/photos/f", &[], b"seen");
    let mounted = team.mount();
    assert_eq!(read(&team.file("photos/f")).as_deref(), Some("seen"));
    let causes = team.run(&["status", "--why-fetched", &team.dir()]).ok();
    assert!(causes.stdout.contains("/photos/f"), "{causes}");

    team.run(&["pause"]).ok();
    fs::write(team.file("photos/new"), "unsent").expect("the file is written");
    let mut push = Command::new(binary());
    push.arg("push").env("HOME", team.device.path("home"));
    let pushed = process::run(push.current_dir(team.file("home")), TIMEOUT_SECS);
    assert!(pushed.stdout.starts_with("Not sent"), "{pushed}");
    mounted.stop();
    team.shut_down();
}

#[test]
fn unsent_work_of_an_unmounted_drive_spoils_the_good_news_of_another() {
    let (Some(team), Some(other)) = (Team::start(), Team::start()) else {
        return;
    };
    let mounted = team.mount();
    team.device.log_in(other.server.address());
    // Without `--data`, the second drive gets its default data directory.
    let run = |arguments: &[&str]| {
        let mut command = Command::new(binary());
        command.args(arguments).current_dir(team.dir());
        command.env("HOME", team.device.path("home"));
        command
            .env_remove("XDG_DATA_HOME")
            .env_remove("XDG_CONFIG_HOME");
        process::run(&mut command, TIMEOUT_SECS)
    };
    let url = format!("http://{}", other.server.address());
    let dir = other.dir();

    run(&["mount", &url, &dir, "--daemon"]).ok();
    run(&["pause", &dir]).ok();
    fs::write(other.file("home/f"), "unsent").expect("the file is written");
    run(&["umount", &dir]).ok();
    let pushed = run(&["push"]);
    assert!(
        pushed.code() == 1 && pushed.stdout.contains("not mounted"),
        "{pushed}"
    );

    run(&["mount", &url, &dir, "--daemon"]).ok();
    run(&["resume", &dir]).ok();
    run(&["umount", &dir, "--wait"]).ok();
    assert_eq!(run(&["push"]).ok().stdout, "All changes sent\n");
    mounted.stop();
    other.shut_down();
    team.shut_down();
}

#[test]
fn a_project_can_also_be_mounted_alone() {
    let Some(team) = Team::start() else { return };
    let other = Watchdog::start(&team.device.path("second"), TIMEOUT_SECS);
    fs::create_dir(other.point()).expect("the folder is created");
    let second = other.point().display().to_string();
    let mounted = team.mount();
    let url = format!("http://{}/photos", team.server.address());
    team.run(&["mount", &url, &second]).ok();
    assert_eq!(team.status()["mounts"], json!([team.dir(), second]));

    fs::write(other.point().join("note"), "one").expect("the file is written");
    assert!(eventually(
        || read(&team.file("photos/note")).as_deref() == Some("one")
    ));

    // The two mounts share no pages, so a second writer would undo the writes of the first.
    let append = |path: PathBuf| fs::File::options().append(true).open(path);
    let writer = append(team.file("photos/note")).expect("the file opens");
    assert_eq!(errno(append(other.point().join("note"))), Some(libc::EBUSY));
    drop(writer);
    // A closed file is free, although the kernel tells its mount only afterwards.
    for _ in 0..200 {
        append(other.point().join("note")).expect("the file opens");
        append(team.file("photos/note")).expect("the file opens");
    }

    team.run(&["umount", &team.dir()]).ok();
    fs::write(other.point().join("later"), "two").expect("the project is still served");
    team.run(&["umount", &second]).ok();
    mounted.wait();
    assert_eq!(
        team.owner().ok("GET", "/dav/photos/later", &[], b"").text(),
        "two"
    );
    team.shut_down();
}

#[test]
fn work_in_a_project_that_is_gone_is_reported_and_can_be_exported() {
    let Some(team) = Team::start() else { return };
    let mounted = team.mount();
    let dir = team.dir();
    fs::write(team.file("photos/cached"), "sent").expect("the file is written");
    team.run(&["push", &dir, "--wait"]).ok();
    names(&team.file("photos"));
    team.run(&["pause", &dir]).ok();
    fs::write(team.file("photos/unsent"), "only here").expect("the file is written");
    let membership = format!("/api/projects/{}/members/anna", team.photos_id);
    team.owner().ok("DELETE", &membership, &[], b"");
    team.run(&["resume", &dir]).ok();
    let line = || team.run(&["status", "--line", &dir]).ok().stdout;
    assert!(eventually(|| line().contains("project gone")), "{}", line());
    mounted.stop();

    // The project keeps its folder, because that has the only copy of a file.
    let mounted = team.mount();
    assert_eq!(
        read(&team.file("photos/unsent")).as_deref(),
        Some("only here")
    );
    for command in ["push", "status"] {
        let output = team.run(&[command, &dir]);
        assert_eq!(output.code(), 1, "{output}");
        assert!(
            output.stdout.contains("project photos is no longer"),
            "{output}"
        );
        assert!(!output.stdout.contains("All changes sent"), "{output}");
    }

    // Otherwise mv(1) would delete a file from a project that the server still has.
    assert!(eventually(|| {
        let written = fs::write(team.file("photos/moved"), "");
        written.is_err_and(|error| error.kind() == std::io::ErrorKind::ReadOnlyFilesystem)
    }));

    let source = problem_source(&team, "project_gone");
    mounted.stop();
    let target = team.device.path("exported");
    team.run(&["export", &source, &target.display().to_string()]);
    assert_eq!(names(&target), ["photos"]);
    assert_eq!(read(&target.join("photos/cached")).as_deref(), Some("sent"));
    assert_eq!(
        read(&target.join("photos/unsent")).as_deref(),
        Some("only here")
    );

    let mounted = team.mount();
    let rejected = team.run(&["admin", "forget", "--yes", &format!("{dir}/home")]);
    assert!(rejected.stderr.contains("still available"), "{rejected}");
    team.run(&["admin", "forget", "--yes", &source]).ok();
    assert_eq!(team.folders(), ["home", "private"]);
    assert_eq!(team.run(&["push", &dir]).ok().stdout, "All changes sent\n");
    mounted.stop();
    team.shut_down();
}

/// Returns the path that the device's only problem, which has this code, says to export.
#[track_caller]
fn problem_source(team: &Team, code: &str) -> String {
    let problems = &team.status()["device_problems"];
    assert_eq!(
        (&problems[0]["code"], &problems[1]),
        (&json!(code), &Value::Null)
    );
    let next_step = problems[0]["next_step"]
        .as_str()
        .expect("there is a next step");
    let (_, arguments) = next_step
        .split_once("larder export ")
        .expect("it names the command");
    let source = arguments.split(' ').next().expect("the command has a path");
    source.trim_matches('\'').to_owned()
}

#[test]
fn projects_come_and_go_without_a_remount() {
    let Some(team) = Team::start() else { return };
    let drafts_id = team.add_project("drafts", "owner");
    team.owner().ok("PUT", "/dav/drafts/f", &[], b"seen");
    let mounted = team.mount();
    let open_file = fs::File::open(team.file("drafts (admin)/f")).expect("the file opens");

    let music_id = team.add_project("music", "viewer");
    team.wait_for_folders(&[
        "drafts (admin)",
        "home",
        "music (admin)",
        "photos",
        "private",
    ]);
    assert_eq!(
        errno(fs::write(team.file("music (admin)/f"), "mine")),
        Some(libc::EROFS)
    );

    let json = [("Content-Type", "application/json")];
    let membership = format!("/api/projects/{music_id}/members/anna");
    team.owner()
        .ok("PATCH", &membership, &json, br#"{"role":"editor"}"#);
    assert!(eventually(|| fs::write(
        team.file("music (admin)/f"),
        "mine"
    )
    .is_ok()));

    let mut anna = Client::new(team.server.address(), "anna", &team.anna_password);
    anna.ok(
        "PATCH",
        &format!("/api/projects/{drafts_id}"),
        &json,
        br#"{"name":"book"}"#,
    );
    team.wait_for_folders(&["book", "home", "music (admin)", "photos", "private"]);
    assert_eq!(
        std::io::read_to_string(open_file).ok().as_deref(),
        Some("seen")
    );

    let membership = format!("/api/projects/{}/members/anna", team.photos_id);
    team.owner().ok("DELETE", &membership, &[], b"");
    team.wait_for_folders(&["book", "home", "music (admin)", "private"]);
    assert_eq!(errno(fs::read_dir(team.file("photos"))), Some(libc::ENOENT));
    mounted.stop();
    team.shut_down();
}

#[test]
fn inode_numbers_are_distinct_small_and_stable() {
    let Some(team) = Team::start() else { return };
    let paths = [
        "",
        "home",
        "photos",
        "home/f",
        "photos/f",
        "photos/made here",
    ];
    let numbers = || paths.map(|path| fs::metadata(team.file(path)).expect(path).ino());
    for project in ["home", "photos"] {
        team.owner()
            .ok("PUT", &format!("/dav/{project}/f"), &[], b"x");
    }
    let mounted = team.mount();
    fs::write(team.file("photos/made here"), "x").expect("the file is written");
    let before = numbers();
    assert_eq!(BTreeSet::from(before).len(), paths.len(), "{before:?}");
    assert!(before.iter().all(|number| u32::try_from(*number).is_ok()));
    mounted.stop();

    team.add_project("art", "editor");
    let mounted = team.mount();
    names(&team.file("art (admin)"));
    assert_eq!(numbers(), before);
    mounted.stop();
    team.shut_down();
}

#[test]
fn cached_content_is_not_downloaded_again_for_another_project_or_the_past() {
    let Some(team) = Team::start() else { return };
    let content = Random::seeded().bytes(3 << 20);
    for path in ["/dav/home/film", "/dav/photos/copy"] {
        team.owner().ok("PUT", path, &[], &content);
    }
    let mounted = team.mount();
    assert!(fs::read(team.file("home/film")).expect("the file is read") == content);
    let downloaded = team.downloaded_bytes();
    assert!(downloaded >= content.len() as u64);

    let past = Watchdog::start(&team.device.path("past"), TIMEOUT_SECS);
    let past_dir = past.point().display().to_string();
    let url = format!("http://{}/home@0s", team.server.address());
    team.run(&["mount", &url, &past_dir]).ok();
    let [from, to] =
        ["home/film", "private/moved"].map(|path| team.file(path).display().to_string());
    process::ok("mv", &[&from, &to], TIMEOUT_SECS);

    for path in [
        team.file("photos/copy"),
        team.file("private/moved"),
        past.point().join("film"),
    ] {
        assert!(
            fs::read(&path).expect("the file is read") == content,
            "{path:?}"
        );
    }
    assert_eq!(team.downloaded_bytes(), downloaded);

    team.run(&["umount", &past_dir]).ok();
    let list = read(&team.device.data_dir().join("mirrors.json")).expect("the list exists");
    assert!(!list.contains('@'), "{list}");
    mounted.stop();
    team.shut_down();
}

#[test]
fn the_cache_limit_covers_all_projects_and_spares_unsent_work() {
    const LIMIT: u64 = 64 << 20;
    let Some(mut team) = Team::start() else {
        return;
    };
    team.device = team.device.with_args(&["--cache-size", "64MiB"]);
    let mut random = Random::seeded();
    let files = ["home/a", "photos/b", "home/c", "photos/d"];
    for file in files {
        team.owner()
            .ok("PUT", &format!("/dav/{file}"), &[], &random.bytes(30 << 20));
    }
    let mounted = team.mount();
    team.run(&["limit", &team.dir(), "--metered"]).ok();
    let unsent = random.bytes(4 << 20);
    fs::write(team.file("private/unsent"), &unsent).expect("the file is written");

    for file in files {
        fs::read(team.file(file)).expect("the file is read");
    }
    let log_bytes = || team.device.json(&["admin", "stats"], TIMEOUT_SECS)["log_bytes"].as_u64();
    assert!(
        eventually(|| log_bytes().is_some_and(|bytes| bytes <= LIMIT)),
        "{:?}",
        log_bytes()
    );
    team.run(&["admin", "gc"]).ok();
    mounted.stop();

    let mounted = team.mount();
    assert!(fs::read(team.file("private/unsent")).expect("the file is read") == unsent);
    mounted.stop();
    team.shut_down();
}

#[test]
fn freeing_the_top_folder_covers_all_projects_even_while_paused() {
    let Some(team) = Team::start() else { return };
    let mut random = Random::seeded();
    let mounted = team.mount();
    for file in ["home/a", "photos/b", "private/c"] {
        fs::write(team.file(file), random.bytes(1 << 20)).expect("the file is written");
    }
    team.run(&["push", "--wait"]).ok();
    team.run(&["pin", &format!("{}/home", team.dir())]).ok();
    team.run(&["pause"]).ok();
    fs::write(team.file("photos/unsent"), random.bytes(3 << 20)).expect("the file is written");

    let usage_mib = || {
        let disk = &team.status()["disk"];
        ["pinned_bytes", "cached_bytes", "unsent_bytes"]
            .map(|class| disk[class].as_u64().expect("the size is a number") >> 20)
    };
    assert_eq!(usage_mib(), [1, 2, 3]);
    let freed = team.run(&["free", &team.dir()]).ok();
    assert!(freed.stdout.starts_with("Freed 2.0 MiB\n"), "{freed}");
    assert_eq!(usage_mib(), [1, 0, 3]);
    mounted.stop();
    team.shut_down();
}

#[test]
fn a_damaged_catalog_leaves_the_other_projects_working() {
    let Some(team) = Team::start() else { return };
    team.owner()
        .ok("PUT", "/dav/photos/f", &[], b"on the server");
    team.mount().stop();
    damage_catalog(&team.device.data_dir(), &team.photos_id);

    let mounted = team.mount();
    assert_eq!(team.folders(), ["home", "private"]);
    fs::write(team.file("home/note"), "works").expect("the file is written");
    let pushed = team.run(&["push", &team.dir(), "--wait"]);
    assert!(
        pushed.code() == 1 && pushed.stdout.contains("project photos cannot be opened"),
        "{pushed}"
    );
    assert_eq!(
        team.owner().ok("GET", "/dav/home/note", &[], b"").text(),
        "works"
    );

    let source = problem_source(&team, "project_unavailable");
    team.run(&["admin", "forget", "--yes", &source]).ok();
    team.wait_for_folders(&["home", "photos", "private"]);
    assert_eq!(
        read(&team.file("photos/f")).as_deref(),
        Some("on the server")
    );
    mounted.stop();
    team.shut_down();
}

/// Overwrites the record that the catalog of a project reads first.
fn damage_catalog(data: &Path, id: &str) {
    let known = KnownProjects::read(data).expect("the list is read");
    let project = known.find(id).expect("the project is known");
    let deps = LogDeps {
        boot_id: String::new(),
        random: larder_system::random::fill,
        key: None,
        trace: None,
    };
    let store = LogStore::open(data, LogSettings::default(), &deps).expect("the store opens");
    let edit = (KvCatalog::TOTALS_KEY.to_vec(), Some(Vec::new()));
    ProjectKv::new(store.kv(), project.number)
        .apply(WriteBatch::from_edits(vec![edit]))
        .expect("the record is written");
    store.close().expect("the store closes");
}

#[test]
fn a_server_shows_its_owner_s_projects_and_records_changes_under_that_account() {
    if let Some(reason) = missing_requirement(true, &[]) {
        return skip(&reason);
    }
    let env = TestEnv::new().with_mount(TIMEOUT_SECS);
    let server = env.start();
    let folders = || {
        let mut folders = names(&env.mount_point());
        folders.retain(|name| !name.starts_with('.'));
        folders
    };
    assert_eq!(folders(), ["home", "private"]);

    fs::create_dir(env.project_root().join("trip")).expect("the folder is created");
    fs::write(env.project_root().join("trip/plan"), "north").expect("the file is written");
    let json = [("Content-Type", "application/json")];
    let split = br#"{"path":"trip"}"#;
    server
        .client()
        .ok("POST", "/api/projects/home/split", &json, split);
    assert!(
        eventually(|| folders() == ["home", "private", "trip"]),
        "{:?}",
        folders()
    );

    let plan = env.mount_point().join("trip/plan");
    assert_eq!(read(&plan).as_deref(), Some("north"));
    fs::write(&plan, "south").expect("the file is written");
    assert_eq!(
        server.client().ok("GET", "/dav/trip/plan", &[], b"").text(),
        "south"
    );
    let versions = env
        .run(&["versions", &plan.display().to_string()], TIMEOUT_SECS)
        .ok();
    assert!(versions.stdout.contains("admin"), "{versions}");
    server.stop();
    env.assert_no_panic();
}

#[test]
fn another_member_cannot_choose_a_name_in_a_mount_or_hide_one_in_an_export() {
    if let Some(reason) = missing_requirement(true, &[]) {
        return skip(&reason);
    }
    let env = TestEnv::new().with_mount(TIMEOUT_SECS);
    let server = env.start();
    let mut ben = Client::new(server.address(), "ben", &add_user(&env, "ben"));
    let id = add_project(
        &mut ben,
        ".git",
        &json!({ "user": "admin", "role": "viewer" }),
    );
    ben.ok("PUT", &format!("/dav/{id}/config"), &[], b"hostile");

    let has = |path: &str| env.mount_point().join(path).exists();
    assert!(eventually(|| has("git (ben)/config")));
    assert!(!has(".git"));
    server.stop();

    let target = env.path("exported");
    let paths = [&env.data_dir(), &target].map(|path| path.display().to_string());
    env.run(&["export", &paths[0], &paths[1]], TIMEOUT_SECS)
        .ok();
    assert_eq!(
        names(&target),
        ["_.git", "admin (private)", "ben (private)", "home"]
    );
    env.assert_no_panic();
}

#[test]
fn unsent_change_survives_when_its_folder_becomes_a_project() {
    let Some(team) = Team::start() else { return };
    team.owner().ok("MKCOL", "/dav/home/trip", &[], b"");
    team.owner().ok("PUT", "/dav/home/trip/plan", &[], b"north");
    team.owner().ok("PUT", "/dav/home/trip/map", &[], b"map");
    let mounted = team.mount();
    let dir = team.device.mount_point().display().to_string();
    assert_eq!(read(&team.file("home/trip/plan")).as_deref(), Some("north"));
    team.device.run(&["pause", &dir], TIMEOUT_SECS).ok();
    fs::write(team.file("home/trip/plan"), "south").expect("the file is written");

    let headers = [("Content-Type", "application/json")];
    team.owner().ok(
        "POST",
        "/api/projects/home/split",
        &headers,
        br#"{"path":"trip"}"#,
    );
    team.device.run(&["resume", &dir], TIMEOUT_SECS).ok();
    team.device
        .run(&["push", &dir, "--wait"], TIMEOUT_SECS)
        .ok();
    assert_eq!(
        team.owner()
            .ok("GET", "/dav/home/trip/plan", &[], b"")
            .text(),
        "south"
    );
    assert!(eventually(|| names(&team.file("home/trip")) == ["plan"]));
    let conflicts = team
        .device
        .run(&["conflicts", &dir], TIMEOUT_SECS)
        .ok()
        .stdout;
    assert!(conflicts.contains("moved to trip (admin)"), "{conflicts}");
    assert!(
        eventually(|| read(&team.file("trip (admin)/plan")).as_deref() == Some("north")),
        "{}",
        team.device.log()
    );
    mounted.stop();
    team.shut_down();
}

#[test]
fn limits_and_the_mode_also_cover_later_projects() {
    let Some(team) = Team::start() else { return };
    let mounted = team.mount();
    let home = team.file("home").display().to_string();
    team.run(&["limit", &home, "--metered", "--up", "100KiB/s"])
        .ok();
    team.run(&["pause"]).ok();
    mounted.stop();

    // The end of a pause must not end the metered mode too.
    team.add_project("videos", "editor");
    let mounted = team.mount();
    team.run(&["resume"]).ok();
    let videos = team.file("videos (admin)").display().to_string();
    let limits = team.device.json(&["limit", &videos], TIMEOUT_SECS);
    assert_eq!(
        (&limits["link"], &limits["up"]),
        (&json!("metered"), &json!("100KiB/s"))
    );

    fs::write(team.file("videos (admin)/f"), "waits").expect("the file is written");
    team.run(&["push", &team.dir()]).ok();
    assert_eq!(team.status()["unsent"]["changes"], 1);
    mounted.stop();
    team.shut_down();
}

#[test]
fn the_rate_limit_is_shared_by_all_projects() {
    const FILE_BYTES: usize = 256 << 10;
    const LIMIT_BYTES_PER_S: usize = 256 << 10;
    const PROJECTS: [&str; 4] = ["a", "b", "c", "d"];

    let Some(team) = Team::start() else { return };
    let mut random = Random::seeded();
    for name in PROJECTS {
        team.add_project(name, "editor");
        let url = format!("/dav/{name}/f");
        team.owner().ok("PUT", &url, &[], &random.bytes(FILE_BYTES));
    }
    let mounted = team.mount();
    team.run(&["limit", &team.dir(), "--down", "256KiB/s"]).ok();

    let started = Instant::now();
    std::thread::scope(|scope| {
        for name in PROJECTS {
            let file = team.file(&format!("{name} (admin)/f"));
            scope.spawn(move || fs::read(file).expect("the file is read"));
        }
    });
    // A busy machine only makes this take longer. The bucket starts with one second's worth.
    let limited_bytes = PROJECTS.len() * FILE_BYTES - LIMIT_BYTES_PER_S;
    let min_secs = limited_bytes as f64 / LIMIT_BYTES_PER_S as f64;
    assert!(started.elapsed().as_secs_f64() >= min_secs * 0.9);
    mounted.stop();
    team.shut_down();
}

#[test]
fn a_resumed_upload_is_no_longer_reported_as_paused() {
    let Some(team) = Team::start() else { return };
    let mounted = team.mount();
    let dir = team.dir();
    team.run(&["limit", &dir, "--up", "4KiB/s"]).ok();
    team.run(&["pause", &dir]).ok();
    fs::write(team.file("home/film"), Random::seeded().bytes(4 << 20)).expect("it is written");
    let is_paused = || {
        team.run(&["status", &dir])
            .stdout
            .contains("this device is paused")
    };
    assert!(eventually(is_paused));

    team.run(&["resume", &dir]).ok();
    assert!(eventually(|| !is_paused()));

    team.run(&["limit", &dir, "--up", "off"]).ok();
    mounted.stop();
    team.shut_down();
}

#[test]
fn events_cover_all_projects_and_the_list_of_problems() {
    let Some(team) = Team::start() else { return };
    let mounted = team.mount();
    let mut command = team
        .device
        .command(&["admin", "events", "--json", &team.dir()]);
    let events = LineProcess::start(&mut command);
    let wait_for = |text: &str| while !events.line(TIMEOUT_SECS).contains(text) {};
    wait_for("ready");

    team.run(&["pause", &team.dir()]).ok();
    for project in ["home", "photos"] {
        fs::write(team.file(project).join("f"), "unsent").expect("the file is written");
        wait_for(&format!(r#""path":"/{project}/f""#));
    }

    let membership = format!("/api/projects/{}/members/anna", team.photos_id);
    team.owner().ok("DELETE", &membership, &[], b"");
    wait_for("project_gone");

    // The web app's page of devices gets the same list.
    let mut anna = Client::new(team.server.address(), "anna", &team.anna_password);
    let mut devices = || anna.ok("GET", "/api/devices", &[], b"").text();
    assert!(
        eventually(|| devices().contains("project_gone")),
        "{}",
        devices()
    );
    drop(events);
    mounted.stop();
    team.shut_down();
}

#[test]
fn twenty_projects_need_no_more_processes_or_ports_than_three() {
    let Some(team) = Team::start() else { return };
    let mounted = team.mount();
    team.device.wait_until_idle();
    let ports = sockets(mounted.id(), "listening");
    assert_eq!(ports, 1);

    for number in 0..17 {
        team.add_project(&format!("p{number}"), "editor");
    }
    assert!(
        eventually(|| team.folders().len() == 20),
        "{}",
        team.device.log()
    );
    team.device.wait_until_idle();
    assert_eq!(team.status()["mounts"], json!([team.dir()]));
    assert_eq!(sockets(mounted.id(), "listening"), ports);

    team.owner().ok("PUT", "/dav/p16/f", &[], b"news");
    assert!(eventually(
        || read(&team.file("p16 (admin)/f")).as_deref() == Some("news")
    ));
    mounted.stop();
    team.shut_down();
}

#[test]
fn a_reconnect_costs_no_request_or_connection_for_an_unchanged_project() {
    let Some(mut team) = Team::start() else {
        return;
    };
    let mut anna = Client::new(team.server.address(), "anna", &team.anna_password);
    let admin = json!({ "user": "admin", "role": "viewer" });
    for number in 0..30 {
        add_project(&mut anna, &format!("p{number}"), &admin);
    }
    let proxy = Proxy::start(team.server.address());
    team.device = TestEnv::new().with_mount(TIMEOUT_SECS);
    team.device
        .log_in_as(proxy.address(), ["anna", &team.anna_password]);
    let mounted = team
        .device
        .mount_project(&format!("http://{}/", proxy.address()));
    let mounted = mounted.expect("the projects are mounted");
    team.device.wait_until_idle();

    proxy.redirect(None);
    anna.ok("PUT", "/dav/p7/f", &[], b"");
    proxy.record();
    proxy.redirect(Some(team.server.address()));
    assert!(eventually(|| team.file("p7/f").exists()));
    team.device.wait_until_idle();

    let traffic = String::from_utf8_lossy(&proxy.record()).into_owned();
    let requests = traffic.split(" /api/v1/projects/").skip(1);
    let projects: BTreeSet<_> = requests.map(|path| path.split('/').next()).collect();
    assert_eq!(projects.len(), 1, "{projects:?}");
    // The WebSocket, the check, the list of projects, and the changed project.
    assert!(sockets(mounted.id(), "established") <= 4);
    mounted.stop();
    team.shut_down();
}

/// Counts the TCP sockets of a process that are in this state, as ss(8) calls it.
fn sockets(pid: i32, state: &str) -> usize {
    let listing = process::ok("ss", &["-Htnp", "state", state], TIMEOUT_SECS);
    listing.stdout.matches(&format!("pid={pid},")).count()
}

#[test]
fn a_dead_mount_is_reported_and_loses_nothing() {
    let Some(team) = Team::start() else { return };
    let mounted = team.mount();
    fs::write(team.file("photos/f"), "kept").expect("the file is written");
    mounted.kill();

    let dir = team.dir();
    let output = team.run(&["status", &dir]);
    assert_eq!(
        (
            output.code(),
            output.stdout.matches("its process died").count()
        ),
        (1, 1),
        "{output}"
    );
    let line = team
        .run(&["status", "--line", &format!("{dir}/photos")])
        .ok();
    assert_eq!(line.stdout, "1 dead mount\n");

    let mounted = team.mount();
    assert_eq!(read(&team.file("photos/f")).as_deref(), Some("kept"));
    mounted.stop();
    team.shut_down();
}

#[test]
fn all_projects_can_be_remounted_offline() {
    let Some(team) = Team::start() else { return };
    team.owner().ok("PUT", "/dav/photos/f", &[], b"read before");
    let mounted = team.mount();
    assert_eq!(read(&team.file("photos/f")).as_deref(), Some("read before"));
    mounted.stop();
    let Team {
        env,
        server,
        device,
        ..
    } = team;
    let address = server.address();
    server.stop();
    let again = device.mount_project(&format!("http://{address}/"));
    let again = again.unwrap_or_else(|reason| panic!("{reason}\n{}", device.log()));
    assert_eq!(
        read(&device.mount_point().join("photos/f")).as_deref(),
        Some("read before")
    );
    again.stop();
    env.assert_no_panic();
    device.assert_no_panic();
}
