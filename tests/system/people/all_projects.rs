//! A mount of a server without a project: all projects of the user, each in a folder of its own.

use super::team::{add_project, add_user};
use crate::support::http::Client;
use crate::support::process::{self, signal};
use crate::support::remote::{errno, names};
use crate::support::server::{LineProcess, Place, Server, binary};
use crate::support::watchdog::{Watchdog, is_mounted};
use crate::support::{is_root, lacking, skip, soon};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The time limit of a command and of all mounts of a place, in seconds.
const LIMIT_S: u64 = 300;

/// A server with the projects `home` and `photos`, and a device of anna, who is a member of both.
struct Team {
    place: Place,
    server: Server,
    device: Place,
    photos: String,
}

impl Team {
    /// Starts the server. Returns `None` if this machine cannot mount.
    fn start() -> Option<Team> {
        if let Some(why) = lacking(true, &["fusermount3"]) {
            skip(&why);
            return None;
        }
        let place = Place::new();
        let server = place.start();
        let password = add_user(&place, "anna");
        let anna = json!({ "user": "anna", "role": "editor" });
        let photos = add_project(&mut server.client(), "photos", &anna);
        let device = Place::new().mounted(LIMIT_S);
        device.log_in_as(server.address(), ["anna", &password]);
        Some(Team { place, server, device, photos })
    }

    fn owner(&self) -> Client {
        self.server.client()
    }

    /// Mounts all projects on the device.
    #[track_caller]
    fn mount(&self) -> Server {
        let mounted = self.device.mount_project(&format!("http://{}/", self.server.address()));
        mounted.unwrap_or_else(|why| panic!("{why}\n{}", self.device.log()))
    }

    fn file(&self, name: &str) -> PathBuf {
        self.device.mount().join(name)
    }

    /// Returns the names of the folders with projects.
    fn shown(&self) -> Vec<String> {
        let mut shown = names(&self.device.mount());
        shown.retain(|name| !name.starts_with('.'));
        shown
    }

    /// Returns the states that `larder status` shows for the folder, if the processes of all mounts answer.
    fn states(&self) -> Option<Vec<Value>> {
        let dir = self.device.mount().display().to_string();
        let done = self.device.run(&["status", &dir, "--json"], LIMIT_S);
        let states = done.stdout.lines().map(|line| serde_json::from_str(line).expect("the JSON is valid"));
        (done.code() == 0).then(|| states.collect())
    }

    fn end(self) {
        self.server.stop();
        self.place.assert_no_panic();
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
    assert_eq!(team.shown(), ["home", "photos"]);
    assert_eq!(read(&team.file("photos/f")).as_deref(), Some("seen"));

    // Each project is a file system of its own.
    let moved = fs::rename(team.file("photos/f"), team.file("home/f"));
    assert_eq!(errno(moved), Some(libc::EXDEV));
    fs::write(team.file("home/note"), "from anna").expect("the file is written");
    let is_sent = || {
        let answer = team.owner().send("GET", "/dav/home/note", &[], b"");
        answer.is_ok_and(|answer| answer.text() == "from anna")
    };
    assert!(soon(is_sent), "{}", team.device.log());

    let states = team.states().expect("all mounts answer");
    let places: Vec<&str> = states.iter().filter_map(|state| state["mounts"][0].as_str()).collect();
    let expected = ["home", "photos"].map(|name| team.file(name).display().to_string());
    assert_eq!(places, expected);

    let dir = team.device.mount().display().to_string();
    let refused = team.device.run(&["admin", "manifest", &dir], LIMIT_S);
    assert!(refused.code() == 2 && refused.stderr.contains(&expected[1]), "{refused}");
    assert_eq!(team.device.json(&["limit", &expected[1]], LIMIT_S)["mount"], expected[1]);

    team.device.run(&["umount", &dir], LIMIT_S).ok();
    mounted.ended();
    assert!(names(&team.device.mount()).is_empty());
    assert!(!is_mounted(&team.device.mount()));
    team.end();
}

#[test]
fn commands_about_a_device_take_all_projects_at_once() {
    let Some(team) = Team::start() else { return };
    let mounted = team.mount();
    let dir = team.device.mount().display().to_string();
    for (arguments, said) in [
        (&["conflicts", &*dir][..], "No conflicts"),
        (&["admin", "push", &dir, "--wait"], "Everything is sent"),
    ] {
        let done = team.device.run(arguments, LIMIT_S).ok();
        assert!(done.stdout.starts_with(said), "{done}");
    }
    let watching = LineProcess::start(&mut team.device.command(&["status", "--watch", "--json", &dir]));
    let states: Value = serde_json::from_str(&watching.line(LIMIT_S)).expect("the JSON is valid");
    assert_eq!(states.as_array().map(Vec::len), Some(2), "{states}");
    drop(watching);
    let url = format!("http://{}", team.server.address());
    let again = team.device.run(&["mount", &url, &dir], LIMIT_S).ok();
    assert_eq!(again.stdout, format!("Already mounted at {dir}\n"));

    // The current directory is the folder.
    let deleted = || {
        let mut command = Command::new(binary());
        command.arg("deleted").env("HOME", team.device.path("home")).env_remove("XDG_DATA_HOME");
        process::run(command.current_dir(&dir), LIMIT_S)
    };
    fs::write(team.file("photos/f"), "mine").expect("the file is written");
    fs::remove_file(team.file("photos/f")).expect("the file is deleted");
    assert!(soon(|| deleted().stdout.contains(" f\n")), "{}", deleted());
    mounted.stop();
    team.end();
}

#[test]
fn a_project_stays_at_its_other_place() {
    if !is_root() {
        return skip("only root can mount a drive at a second place");
    }
    let Some(team) = Team::start() else { return };
    let other = Watchdog::start(&team.device.path("second"), LIMIT_S);
    fs::create_dir(other.point()).expect("the folder is created");
    let [all, second] = [&*team.device.mount(), other.point()].map(|dir| dir.display().to_string());
    for ends_by_signal in [false, true] {
        let mounted = team.mount();
        let data = team.states().expect("all mounts answer")[0]["data"].clone();
        let data = data.as_str().expect("the state names the data directory");
        team.device.run(&["mount", "--daemon", data, &second], LIMIT_S).ok();
        if ends_by_signal {
            mounted.stop();
        } else {
            team.device.run(&["umount", &all], LIMIT_S).ok();
            mounted.ended();
        }
        assert!(names(&team.device.mount()).is_empty() && is_mounted(other.point()));
        fs::write(other.point().join("note"), &all).expect("the project is still served");
    }
    team.device.run(&["umount", &second], LIMIT_S).ok();
    assert!(!is_mounted(other.point()));
    team.end();
}

#[test]
fn new_projects_appear_in_a_mount_and_lost_ones_go() {
    let Some(team) = Team::start() else { return };
    let mounted = team.mount();
    add_project(&mut team.owner(), "music", &json!({ "user": "anna", "role": "viewer" }));
    // Does not wait for the next minute.
    signal(mounted.id(), libc::SIGHUP);
    assert!(soon(|| is_mounted(&team.file("music"))), "{}", team.device.log());
    let refused = fs::write(team.file("music/f"), "mine");
    assert_eq!(errno(refused), Some(libc::EROFS));

    let path = format!("/api/projects/{}/members/anna", team.photos);
    team.owner().ok("DELETE", &path, &[], b"");
    signal(mounted.id(), libc::SIGHUP);
    assert!(soon(|| team.shown() == ["home", "music"]), "{}", team.device.log());
    mounted.stop();
    assert!(names(&team.device.mount()).is_empty());
    team.end();
}

#[test]
fn at_most_50_projects_are_mounted_without_a_question() {
    let Some(team) = Team::start() else { return };
    for number in 0..50 {
        add_project(&mut team.owner(), &format!("p{number}"), &json!({ "user": "anna", "role": "viewer" }));
    }
    let mounted = team.mount();
    assert_eq!(team.shown().len(), 50);
    assert!(team.device.log().contains("too many projects"), "{}", team.device.log());
    mounted.stop();
    team.end();
}

#[test]
fn a_project_whose_process_died_is_mounted_again() {
    let Some(team) = Team::start() else { return };
    let mut mounted = team.mount();
    fs::write(team.file("photos/f"), "kept").expect("the file is written");
    let pid_of_photos = || team.states()?.get(1)?["pid"].as_i64();
    for is_adopted in [false, true] {
        let pid = pid_of_photos().expect("the process runs");
        if is_adopted {
            // The next one finds the projects mounted.
            mounted.kill();
            mounted = team.mount();
            assert_eq!(pid_of_photos(), Some(pid));
        }
        signal(i32::try_from(pid).expect("the process id is valid"), libc::SIGKILL);
        assert!(soon(|| pid_of_photos().is_some_and(|new| new != pid)), "{}", team.device.log());
        assert_eq!(read(&team.file("photos/f")).as_deref(), Some("kept"));
    }
    mounted.stop();
    team.end();
}

#[test]
fn a_dead_mount_is_named_beside_the_state_of_the_others() {
    let Some(team) = Team::start() else { return };
    let mounted = team.mount();
    let [home, photos] = ["home", "photos"].map(|name| team.file(name).display().to_string());
    let states = team.states().expect("all mounts answer");
    let pid =
        states[1]["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok()).expect("the process id is valid");
    // Otherwise it would mount the project again.
    signal(mounted.id(), libc::SIGSTOP);
    signal(pid, libc::SIGKILL);
    let dir = team.device.mount().display().to_string();
    let status = || team.device.run(&["status", &dir], LIMIT_S);
    let advice = format!("larder umount {photos}");
    assert!(soon(|| status().stdout.contains(&advice)), "{}", status());
    let shown = status();
    assert!(shown.stdout.contains(&home) && shown.stderr.is_empty(), "{shown}");
    assert_eq!((shown.code(), shown.stdout.matches("its process died").count()), (1, 1), "{shown}");
    let line = team.device.run(&["status", "--line", &photos], LIMIT_S).ok();
    assert_eq!(line.stdout, "1 dead mount\n");
    signal(mounted.id(), libc::SIGCONT);
    mounted.stop();
    team.end();
}

#[test]
fn all_projects_are_shown_again_without_their_server() {
    let Some(team) = Team::start() else { return };
    team.owner().ok("PUT", "/dav/photos/f", &[], b"read before");
    let mounted = team.mount();
    assert_eq!(read(&team.file("photos/f")).as_deref(), Some("read before"));
    mounted.stop();
    let Team { place, server, device, .. } = team;
    let address = server.address();
    server.stop();
    let again = device.mount_project(&format!("http://{address}/"));
    let again = again.unwrap_or_else(|why| panic!("{why}\n{}", device.log()));
    assert_eq!(read(&device.mount().join("photos/f")).as_deref(), Some("read before"));
    again.stop();
    place.assert_no_panic();
    device.assert_no_panic();
}
