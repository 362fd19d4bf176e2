//! Tests mounting a server URL without a project, which shows each of the user's projects as a
//! folder.

use super::team::{add_project, add_user};
use crate::support::http::Client;
use crate::support::process::{self, signal};
use crate::support::remote::{errno, names};
use crate::support::server::{LineProcess, Server, TestEnv, binary};
use crate::support::watchdog::{Watchdog, is_mounted};
use crate::support::{eventually, is_root, missing_requirement, skip};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Time limit for a command and for all mounts of a test environment, in seconds.
const TIMEOUT_SECS: u64 = 300;

/// A server with the projects `home` and `photos_id`, and a device of anna, who is a member of
/// both.
struct Team {
    env: TestEnv,
    server: Server,
    device: TestEnv,
    photos_id: String,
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
        let device = TestEnv::new().with_mount(TIMEOUT_SECS);
        device.log_in_as(server.address(), ["anna", &password]);
        Some(Team {
            env,
            server,
            device,
            photos_id,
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

    /// Returns the status of each project's mount, as `larder status` shows it for the folder.
    /// Returns `None` unless the processes of all mounts respond.
    fn states(&self) -> Option<Vec<Value>> {
        let dir = self.device.mount_point().display().to_string();
        let output = self.device.run(&["status", &dir, "--json"], TIMEOUT_SECS);
        let states = output
            .stdout
            .lines()
            .map(|line| serde_json::from_str(line).expect("the JSON is valid"));
        (output.code() == 0).then(|| states.collect())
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

    // Each project is a file system of its own.
    let moved = fs::rename(team.file("photos/f"), team.file("home/f"));
    assert_eq!(errno(moved), Some(libc::EXDEV));
    fs::write(team.file("home/note"), "from anna").expect("the file is written");
    let is_sent = || {
        let response = team.owner().send("GET", "/dav/home/note", &[], b"");
        response.is_ok_and(|response| response.text() == "from anna")
    };
    assert!(eventually(is_sent), "{}", team.device.log());

    let states = team.states().expect("all mounts respond");
    let mount_points: Vec<&str> = states
        .iter()
        .filter_map(|state| state["mounts"][0].as_str())
        .collect();
    let expected = ["home", "photos", "private"].map(|name| team.file(name).display().to_string());
    assert_eq!(mount_points, expected);

    let dir = team.device.mount_point().display().to_string();
    let rejected = team.device.run(&["admin", "manifest", &dir], TIMEOUT_SECS);
    assert!(
        rejected.code() == 2 && rejected.stderr.contains(&expected[1]),
        "{rejected}"
    );
    assert_eq!(
        team.device.json(&["limit", &expected[1]], TIMEOUT_SECS)["mount"],
        expected[1]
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
    let states: Value =
        serde_json::from_str(&watching.line(TIMEOUT_SECS)).expect("the JSON is valid");
    assert_eq!(states.as_array().map(Vec::len), Some(3), "{states}");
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
    assert!(
        eventually(|| deleted().stdout.contains(" f\n")),
        "{}",
        deleted()
    );
    mounted.stop();
    team.shut_down();
}

#[test]
fn project_stays_mounted_at_its_second_mount_point() {
    if !is_root() {
        return skip("only root can mount a drive at a second mount point");
    }
    let Some(team) = Team::start() else { return };
    let other = Watchdog::start(&team.device.path("second"), TIMEOUT_SECS);
    fs::create_dir(other.point()).expect("the folder is created");
    let [projects_dir, second] =
        [&*team.device.mount_point(), other.point()].map(|dir| dir.display().to_string());
    for stop_by_signal in [false, true] {
        let mounted = team.mount();
        let data = team.states().expect("all mounts respond")[0]["data"].clone();
        let data = data.as_str().expect("the state names the data directory");
        team.device
            .run(&["mount", "--daemon", data, &second], TIMEOUT_SECS)
            .ok();
        if stop_by_signal {
            mounted.stop();
        } else {
            team.device
                .run(&["umount", &projects_dir], TIMEOUT_SECS)
                .ok();
            mounted.wait();
        }
        assert!(names(&team.device.mount_point()).is_empty() && is_mounted(other.point()));
        fs::write(other.point().join("note"), &projects_dir).expect("the project is still served");
    }
    team.device.run(&["umount", &second], TIMEOUT_SECS).ok();
    assert!(!is_mounted(other.point()));
    team.shut_down();
}

#[test]
fn work_in_a_vanished_project_is_reported_and_can_be_exported() {
    let Some(team) = Team::start() else { return };
    let mounted = team.mount();
    let dir = team.device.mount_point().display().to_string();
    let run = |arguments: &[&str]| team.device.run(arguments, TIMEOUT_SECS);
    fs::write(team.file("photos/cached"), "sent").expect("the file is written");
    run(&["push", &dir, "--wait"]).ok();
    names(&team.file("photos"));
    let membership = format!("/api/projects/{}/members/anna", team.photos_id);
    team.owner().ok("DELETE", &membership, &[], b"");
    fs::write(team.file("photos/unsent"), "only here").expect("the file is written");
    assert!(eventually(|| run(&["status", &dir])
        .stdout
        .contains("out of the mount")));
    let line = run(&["status", "--line", &format!("{dir}/photos")]).ok();
    assert!(line.stdout.contains("project gone"), "{line}");
    mounted.stop();

    let mounted = team.mount();
    let pushed = run(&["push", &dir]);
    assert!(
        pushed.code() == 1 && !pushed.stdout.contains("All changes sent"),
        "{pushed}"
    );
    for command in [&["push", "--wait"][..], &["status"]] {
        let output = run(&[command, &[&dir, "--json"]].concat());
        let last_line = output.stdout.lines().last().expect("there is output");
        let json: serde_json::Value = serde_json::from_str(last_line).expect("the line is JSON");
        assert_eq!(json["vanished"][0]["name"], "photos", "{output}");
        assert_eq!(output.code(), 1, "{output}");
    }

    let advice = run(&["status", &dir]).stderr;
    assert!(advice.contains("project photos"), "{advice}");
    let data = advice.split_whitespace().last().expect("there is a path");
    let target = team.device.path("exported");
    run(&["export", data, &target.display().to_string()]);
    assert_eq!(read(&target.join("home/cached")).as_deref(), Some("sent"));
    assert_eq!(
        read(&target.join("home/unsent")).as_deref(),
        Some("only here")
    );

    fs::remove_dir_all(data).expect("the directory is deleted");
    assert_eq!(run(&["push", &dir]).ok().stderr, "");
    mounted.stop();
    team.shut_down();
}

#[test]
fn mount_follows_project_membership_changes() {
    let Some(team) = Team::start() else { return };
    let mounted = team.mount();
    add_project(
        &mut team.owner(),
        "music",
        &json!({ "user": "anna", "role": "viewer" }),
    );
    // SIGHUP refreshes the project list now, instead of at the next minute.
    signal(mounted.id(), libc::SIGHUP);
    assert!(
        eventually(|| is_mounted(&team.file("music"))),
        "{}",
        team.device.log()
    );
    let rejected = fs::write(team.file("music/f"), "mine");
    assert_eq!(errno(rejected), Some(libc::EROFS));

    let path = format!("/api/projects/{}/members/anna", team.photos_id);
    team.owner().ok("DELETE", &path, &[], b"");
    signal(mounted.id(), libc::SIGHUP);
    assert!(
        eventually(|| team.folders() == ["home", "music", "private"]),
        "{}",
        team.device.log()
    );
    mounted.stop();
    assert!(names(&team.device.mount_point()).is_empty());
    team.shut_down();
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
    assert!(
        conflicts.contains("moved to the project trip"),
        "{conflicts}"
    );
    signal(mounted.id(), libc::SIGHUP);
    assert!(
        eventually(|| read(&team.file("trip/plan")).as_deref() == Some("north")),
        "{}",
        team.device.log()
    );
    mounted.stop();
    team.shut_down();
}

#[test]
fn later_projects_inherit_limits_and_pauses() {
    let Some(team) = Team::start() else { return };
    let mounted = team.mount();
    let dir = team.device.mount_point().display().to_string();
    let path = |name: &str| team.file(name).display().to_string();
    let settings = |name: &str| {
        let limits = team.device.json(&["limit", &path(name)], TIMEOUT_SECS);
        let paused = &team.device.json(&["status", &path(name)], TIMEOUT_SECS)["paused"];
        let is_paused = |direction: &str| paused["all"] == true || paused[direction] == true;
        json!([
            limits["link"],
            limits["up"],
            is_paused("down"),
            is_paused("up")
        ])
    };
    let add = |name: &str| {
        add_project(
            &mut team.owner(),
            name,
            &json!({ "user": "anna", "role": "editor" }),
        )
    };
    team.device
        .run(&["limit", &dir, "--metered"], TIMEOUT_SECS)
        .ok();
    team.device
        .run(&["limit", &dir, "--up", "100KiB/s"], TIMEOUT_SECS)
        .ok();
    team.device.run(&["pause", &dir], TIMEOUT_SECS).ok();
    team.device
        .run(&["limit", &path("photos"), "--online"], TIMEOUT_SECS)
        .ok();
    let shared = json!(["metered", "100KiB/s", true, true]);

    add("music");
    signal(mounted.id(), libc::SIGHUP);
    assert!(
        eventually(|| team.states().is_some_and(|states| states.len() == 4)),
        "{}",
        team.device.log()
    );
    assert_eq!(settings("music"), shared);

    mounted.stop();
    add("videos");
    let mounted = team.mount();
    for name in ["home", "music", "videos"] {
        assert_eq!(settings(name), shared, "{name}");
    }
    assert_eq!(
        settings("photos"),
        json!(["online", "100KiB/s", true, true]),
        "it keeps its own mode"
    );
    mounted.stop();
    team.shut_down();
}

#[test]
fn mounts_at_most_50_projects_by_default() {
    let Some(team) = Team::start() else { return };
    for number in 0..50 {
        add_project(
            &mut team.owner(),
            &format!("p{number}"),
            &json!({ "user": "anna", "role": "viewer" }),
        );
    }
    let mounted = team.mount();
    assert_eq!(team.folders().len(), 50);
    assert!(
        team.device.log().contains("too many projects"),
        "{}",
        team.device.log()
    );
    mounted.stop();
    team.shut_down();
}

#[test]
fn a_project_whose_process_died_is_mounted_again() {
    let Some(team) = Team::start() else { return };
    let mut mounted = team.mount();
    fs::write(team.file("photos/f"), "kept").expect("the file is written");
    let photos_pid = || team.states()?.get(1)?["pid"].as_i64();
    for is_adopted in [false, true] {
        let pid = photos_pid().expect("the process is running");
        if is_adopted {
            // A new `larder mount` process adopts the projects that are still mounted.
            mounted.kill();
            mounted = team.mount();
            assert_eq!(photos_pid(), Some(pid));
        }
        signal(
            i32::try_from(pid).expect("the process id is valid"),
            libc::SIGKILL,
        );
        assert!(
            eventually(|| photos_pid().is_some_and(|new| new != pid)),
            "{}",
            team.device.log()
        );
        assert_eq!(read(&team.file("photos/f")).as_deref(), Some("kept"));
    }
    mounted.stop();
    team.shut_down();
}

#[test]
fn status_reports_a_dead_mount_along_with_the_others() {
    let Some(team) = Team::start() else { return };
    let mounted = team.mount();
    let [home, photos] = ["home", "photos"].map(|name| team.file(name).display().to_string());
    let states = team.states().expect("all mounts respond");
    let pid = states[1]["pid"]
        .as_i64()
        .and_then(|pid| i32::try_from(pid).ok())
        .expect("the process id is valid");
    // Freeze the `larder mount` process, which would otherwise remount the project.
    signal(mounted.id(), libc::SIGSTOP);
    signal(pid, libc::SIGKILL);
    let dir = team.device.mount_point().display().to_string();
    let status = || team.device.run(&["status", &dir], TIMEOUT_SECS);
    let advice = format!("larder umount {photos}");
    assert!(
        eventually(|| status().stdout.contains(&advice)),
        "{}",
        status()
    );
    let output = status();
    assert!(
        output.stdout.contains(&home) && output.stderr.is_empty(),
        "{output}"
    );
    assert_eq!(
        (
            output.code(),
            output.stdout.matches("its process died").count()
        ),
        (1, 1),
        "{output}"
    );
    let line = team
        .device
        .run(&["status", "--line", &photos], TIMEOUT_SECS)
        .ok();
    assert_eq!(line.stdout, "1 dead mount\n");
    signal(mounted.id(), libc::SIGCONT);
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
