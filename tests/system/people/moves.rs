//! Tests moves between projects. One table of scenarios runs against every frontend.
//!
//! All frontends call the same operation, whose crash points are tested in `larder-services`.

use super::team::{add_project, add_user, rename_project};
use crate::support::http::{Client, JSON};
use crate::support::process::{self, ProcessOutput};
use crate::support::proxy::Proxy;
use crate::support::remote::{MIB, errno, names};
use crate::support::server::{Server, TestEnv};
use crate::support::{eventually, missing_requirement, skip};
use larder_testkit::Random;
use serde_json::{Value, json};
use std::fs::{self, OpenOptions};
use std::path::PathBuf;
use std::sync::mpsc;

/// Time limit for a command and for all mounts of a test environment, in seconds.
const TIMEOUT_SECS: u64 = 300;
const LOCK: &[u8] = br#"<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope>
    <locktype><write/></locktype></lockinfo>"#;

/// A scenario gets the name of a folder that exists in every project.
type Scenario = fn(&Household, &str);

const SCENARIOS: [(&str, Scenario); 12] = [
    ("file", file_arrives),
    ("folder", folder_arrives),
    ("target", existing_target_is_replaced),
    ("quota", full_project_refuses),
    ("viewer", viewer_moves_nothing),
    ("lock", lock_keeps_the_folder),
    ("open", open_file_keeps_the_folder),
    ("concurrent", concurrent_edits_are_kept),
    ("offline", late_edit_names_the_new_place),
    ("undo", moving_back_restores_everything),
    ("own", own_file_takes_its_versions_along),
    ("history", undo_in_the_destination_keeps_the_files),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Frontend {
    Rest,
    WebDav,
    Nextcloud,
    ServerMount,
    DeviceMount,
}

/// Why a frontend has not moved anything.
#[derive(Debug, PartialEq, Eq)]
enum Refusal {
    Full,
    Denied,
    Locked,
    Other(String),
}

/// A device of the admin with a mount of all projects.
struct Device {
    mount: Server,
    proxy: Proxy,
    env: TestEnv,
}

impl Device {
    fn start(server: &Server) -> Self {
        let proxy = Proxy::start(server.address());
        let env = TestEnv::new().with_mount(TIMEOUT_SECS);
        env.log_in(proxy.address());
        let mount = Self::mount(&env, &proxy);
        Self { mount, proxy, env }
    }

    fn mount(env: &TestEnv, proxy: &Proxy) -> Server {
        let mount = env.mount_project(&format!("http://{}/", proxy.address()));
        mount.unwrap_or_else(|reason| panic!("{reason}\n{}", env.log()))
    }

    fn file(&self, path: &str) -> PathBuf {
        self.env.mount_point().join(path)
    }

    /// Returns a path in the mount, as an argument for commands.
    fn argument(&self, path: &str) -> String {
        self.file(path).display().to_string()
    }

    fn run(&self, arguments: &[&str]) -> ProcessOutput {
        self.env.run(arguments, TIMEOUT_SECS)
    }

    fn mv(&self, from: &str, to: &str) {
        let [from, to] = [from, to].map(|path| self.argument(path));
        process::ok("mv", &[&from, &to], TIMEOUT_SECS);
    }

    fn stop(self) {
        self.mount.stop();
        self.env.assert_no_panic();
    }
}

/// A server whose admin moves files. Ben is an editor in `home`, `photos` and `full`, which has no
/// room. He owns `theirs`, where the admin is a viewer.
struct Household {
    frontend: Frontend,
    /// The device that moves files, if that is the frontend.
    laptop: Device,
    tablet: Device,
    server: Server,
    env: TestEnv,
    ben_password: String,
}

impl Household {
    /// Returns `None` if this machine cannot mount.
    fn start(frontend: Frontend) -> Option<Self> {
        if let Some(reason) = missing_requirement(true, &["fusermount3"]) {
            skip(&reason);
            return None;
        }
        let env = TestEnv::new().with_mount(TIMEOUT_SECS);
        let server = env.start();
        let ben_password = add_user(&env, "ben");
        let mut ben = Client::new(server.address(), "ben", &ben_password);
        let editor = json!({ "user": "ben", "role": "editor" });
        for name in ["photos", "full"] {
            let id = add_project(&mut server.client(), name, &editor);
            rename_project(&mut ben, &id, name);
        }
        let viewer = json!({ "user": "admin", "role": "viewer" });
        let id = add_project(&mut ben, "theirs", &viewer);
        rename_project(&mut server.client(), &id, "theirs");
        let quota = json!({ "quota": 1 }).to_string();
        server
            .client()
            .ok("PATCH", "/api/projects/full", &[JSON], quota.as_bytes());

        Some(Self {
            frontend,
            laptop: Device::start(&server),
            tablet: Device::start(&server),
            server,
            env,
            ben_password,
        })
    }

    fn ben(&self) -> Client {
        Client::new(self.server.address(), "ben", &self.ben_password)
    }

    fn post(&self, path: &str, body: &Value) -> Value {
        let body = body.to_string();
        let mut admin = self.server.client();
        admin.ok("POST", path, &[JSON], body.as_bytes()).json()
    }

    /// Returns the mount that shows what the mover sees.
    fn mount_point(&self) -> PathBuf {
        match self.frontend {
            Frontend::ServerMount => self.env.mount_point(),
            _ => self.laptop.env.mount_point(),
        }
    }

    fn make_folder(&self, path: &str) {
        self.ben().ok("MKCOL", &format!("/dav/{path}"), &[], b"");
        assert!(eventually(|| self.mount_point().join(path).is_dir()));
    }

    fn put(&self, path: &str, content: impl AsRef<[u8]>) {
        let content = content.as_ref();
        self.ben().ok("PUT", &format!("/dav/{path}"), &[], content);
        let size = || fs::metadata(self.mount_point().join(path)).map(|file| file.len());
        assert!(eventually(|| size().ok() == Some(content.len() as u64)));
    }

    /// Returns the content of a file on the server.
    fn get(&self, path: &str) -> Option<String> {
        let response = self.ben().send("GET", &format!("/dav/{path}"), &[], b"");
        let response = response.expect("the server responds");
        response.is_success().then(|| response.text())
    }

    /// Asserts that the server and the mover's mount have this content at each path.
    #[track_caller]
    fn assert_files(&self, files: &[(&str, Option<&str>)]) {
        for &(path, content) in files {
            assert_eq!(self.get(path).as_deref(), content, "{path}");
            let read = || fs::read_to_string(self.mount_point().join(path)).ok();
            if matches!(self.frontend, Frontend::ServerMount | Frontend::DeviceMount) {
                assert_eq!(read().as_deref(), content, "{path} in the mount");
            } else {
                assert!(eventually(|| read().as_deref() == content), "{path}");
            }
        }
    }

    /// Moves an entry through the frontend. Each path starts with its project.
    fn move_entry(&self, from: &str, to: &str) -> Result<(), Refusal> {
        let status = match self.frontend {
            Frontend::Rest => self.move_with_rest(from, to),
            Frontend::WebDav => self.move_with_dav("/dav", from, to),
            Frontend::Nextcloud => self.move_with_dav("/remote.php/dav/files/admin", from, to),
            Frontend::ServerMount | Frontend::DeviceMount => return self.rename(from, to),
        };
        match status {
            200..=204 => Ok(()),
            403 => Err(Refusal::Denied),
            423 => Err(Refusal::Locked),
            507 => Err(Refusal::Full),
            other => Err(Refusal::Other(other.to_string())),
        }
    }

    fn move_with_rest(&self, from: &str, to: &str) -> u64 {
        let [(project, path), (to_project, to)] =
            [from, to].map(|path| path.split_once('/').expect("the path has a project"));
        let change = json!({
            "op": "rename", "path": path, "to": to, "to_project": to_project, "on_conflict": "replace"
        });
        let body = json!({ "deltas": [change] }).to_string();
        let url = format!("/api/projects/{project}/changes");
        let mut admin = self.server.client();
        let response = admin.send("POST", &url, &[JSON], body.as_bytes());
        let response = response.expect("the server responds");
        let status = response.json()["results"][0]["status"].as_u64();
        status.unwrap_or(response.status.into())
    }

    fn move_with_dav(&self, root: &str, from: &str, to: &str) -> u64 {
        let [from, to] = [from, to].map(|path| format!("{root}/{path}"));
        let mut admin = self.server.client();
        let response = admin.send("MOVE", &from, &[("Destination", &to)], b"");
        response.expect("the server responds").status.into()
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), Refusal> {
        let [from, to] = [from, to].map(|path| self.mount_point().join(path));
        fs::rename(from, to).map_err(|error| match error.raw_os_error() {
            Some(libc::EDQUOT) => Refusal::Full,
            Some(libc::EACCES | libc::EROFS) => Refusal::Denied,
            Some(libc::EBUSY) => Refusal::Locked,
            _ => Refusal::Other(error.to_string()),
        })
    }

    /// Returns the entries in the trash of a folder, as Ben sees them.
    fn deleted_in(&self, project: &str, folder: &str) -> Vec<Value> {
        let url = format!("/api/projects/{project}/trash?path={folder}");
        let page = self.ben().ok("GET", &url, &[], b"").json();
        page["items"].as_array().expect("there is a list").clone()
    }

    fn shut_down(self) {
        self.laptop.stop();
        self.tablet.stop();
        self.server.stop();
        self.env.assert_no_panic();
    }
}

fn run_scenarios(frontend: Frontend) {
    let Some(household) = Household::start(frontend) else {
        return;
    };
    for (name, scenario) in SCENARIOS {
        println!("{frontend:?}: {name}");
        for project in ["home", "photos", "full", "theirs"] {
            household.make_folder(&format!("{project}/{name}"));
        }
        scenario(&household, name);
    }
    household.shut_down();
}

#[test]
fn scenarios_hold_in_the_rest_api() {
    run_scenarios(Frontend::Rest);
}

#[test]
fn scenarios_hold_in_webdav() {
    run_scenarios(Frontend::WebDav);
}

#[test]
fn scenarios_hold_for_nextcloud_clients() {
    run_scenarios(Frontend::Nextcloud);
}

#[test]
fn scenarios_hold_in_the_mount_of_the_server() {
    run_scenarios(Frontend::ServerMount);
}

#[test]
fn scenarios_hold_in_the_mount_of_a_device() {
    run_scenarios(Frontend::DeviceMount);
}

/// Returns the path of `name` in the scenario's folder of `home` and of `photos`.
fn ends(folder: &str, name: &str) -> [String; 2] {
    ["home", "photos"].map(|project| format!("{project}/{folder}/{name}"))
}

/// Creates the folder `trip` with the file `plan` in `home`. Returns the ends of both.
fn add_trip(household: &Household, folder: &str) -> [[String; 2]; 2] {
    let (trip, plan) = (ends(folder, "trip"), ends(folder, "trip/plan"));
    household.make_folder(&trip[0]);
    household.put(&plan[0], "north");
    [trip, plan]
}

fn file_arrives(household: &Household, folder: &str) {
    let [from, to] = ends(folder, "plan");
    household.put(&from, "north");

    assert_eq!(household.move_entry(&from, &to), Ok(()));
    household.assert_files(&[(&from, None), (&to, Some("north"))]);
    let deleted = household.deleted_in("home", folder);
    assert_eq!(deleted[0]["moved_out"], json!({ "to": to }));
    assert_eq!(deleted[0]["by"]["user"], "admin");

    let laptop = &household.laptop;
    let source = format!("home/{folder}");
    assert!(eventually(|| laptop.file(&source).exists()));
    let list = laptop.run(&["deleted", &laptop.argument(&source)]);
    assert!(list.stdout.contains("file, moved out"), "{list}");
}

fn folder_arrives(household: &Household, folder: &str) {
    let [[from, to], [old_plan, new_plan]] = add_trip(household, folder);
    household.make_folder(&format!("{from}/day"));
    household.put(&format!("{from}/day/photo"), "sea");

    assert_eq!(household.move_entry(&from, &to), Ok(()));
    household.assert_files(&[
        (&old_plan, None),
        (&new_plan, Some("north")),
        (&format!("{to}/day/photo"), Some("sea")),
    ]);
}

fn existing_target_is_replaced(household: &Household, folder: &str) {
    let [from, to] = ends(folder, "plan");
    household.put(&from, "north");
    household.put(&to, "elsewhere");

    assert_eq!(household.move_entry(&from, &to), Ok(()));
    household.assert_files(&[(&from, None), (&to, Some("north"))]);

    assert_eq!(household.move_entry(&to, &from), Ok(()));
    assert_eq!(household.get(&from).as_deref(), Some("north"));
    assert_eq!(household.get(&to).as_deref(), Some("elsewhere"));
}

fn full_project_refuses(household: &Household, folder: &str) {
    let [[from, _], [plan, _]] = add_trip(household, folder);
    let to = format!("full/{folder}/trip");

    assert_eq!(household.move_entry(&from, &to), Err(Refusal::Full));
    household.assert_files(&[(&plan, Some("north")), (&format!("{to}/plan"), None)]);
}

fn viewer_moves_nothing(household: &Household, folder: &str) {
    let [mine, theirs] = ["home", "theirs"].map(|project| format!("{project}/{folder}"));
    for (from, to) in [(&mine, &theirs), (&theirs, &mine)] {
        let (from, to) = (format!("{from}/plan"), format!("{to}/moved"));
        household.put(&from, "north");

        assert_eq!(household.move_entry(&from, &to), Err(Refusal::Denied));
        household.assert_files(&[(&from, Some("north")), (&to, None)]);
    }
}

fn lock_keeps_the_folder(household: &Household, folder: &str) {
    let [[from, to], [old_plan, new_plan]] = add_trip(household, folder);
    let url = format!("/dav/{old_plan}");
    household.ben().ok("LOCK", &url, &[], LOCK);

    assert_eq!(household.move_entry(&from, &to), Err(Refusal::Locked));
    household.assert_files(&[(&old_plan, Some("north")), (&new_plan, None)]);
}

fn open_file_keeps_the_folder(household: &Household, folder: &str) {
    let [[from, to], [old_plan, new_plan]] = add_trip(household, folder);
    let path = household.env.mount_point().join(&old_plan);
    let writer = OpenOptions::new().append(true).open(path);

    assert_eq!(household.move_entry(&from, &to), Err(Refusal::Locked));
    drop(writer.expect("the file opens"));
    household.assert_files(&[(&old_plan, Some("north")), (&new_plan, None)]);
}

fn concurrent_edits_are_kept(household: &Household, folder: &str) {
    let [[from, to], _] = add_trip(household, folder);
    let (mut ben, url) = (household.ben(), format!("/dav/{from}"));
    let (sender, acknowledged) = mpsc::channel();
    let writer = std::thread::spawn(move || {
        for number in 0..100 {
            let response = ben.send("PUT", &format!("{url}/{number}"), &[], b"new");
            if response.expect("the server responds").is_success() {
                sender.send(number).expect("the test is listening");
            }
        }
    });

    let first = acknowledged.recv().expect("a file is written");
    let moved = household.move_entry(&from, &to);
    writer.join().expect("the writer does not panic");
    let folder = match moved {
        Ok(()) => to,
        Err(Refusal::Locked) => from,
        Err(other) => panic!("{other:?}"),
    };
    for number in acknowledged.iter().chain([first]) {
        let path = format!("{folder}/{number}");
        assert_eq!(household.get(&path).as_deref(), Some("new"), "{path}");
    }
}

fn late_edit_names_the_new_place(household: &Household, folder: &str) {
    let [[from, to], [old_plan, new_plan]] = add_trip(household, folder);
    let tablet = &household.tablet;
    assert!(eventually(|| fs::read(tablet.file(&old_plan)).is_ok()));
    tablet.run(&["pause"]).ok();
    fs::write(tablet.file(&old_plan), "south").expect("the file is written");

    assert_eq!(household.move_entry(&from, &to), Ok(()));
    tablet.run(&["resume"]).ok();
    tablet.run(&["push", "--wait"]).ok();
    assert_eq!(household.get(&old_plan).as_deref(), Some("south"));
    assert_eq!(household.get(&new_plan).as_deref(), Some("north"));
    let conflicts = tablet.run(&["conflicts", &tablet.argument("home")]).stdout;
    assert!(conflicts.contains(&format!("moved to {to}")), "{conflicts}");
}

fn moving_back_restores_everything(household: &Household, folder: &str) {
    let [[from, to], [old_plan, new_plan]] = add_trip(household, folder);
    let shared = json!({ "path": format!("{folder}/trip/plan") }).to_string();
    let url = "/api/projects/home/shares";
    let link = household.ben().ok("POST", url, &[JSON], shared.as_bytes());
    let link = format!(
        "/s/{}",
        link.json()["token"].as_str().expect("there is a token")
    );
    let is_link_open = || {
        let response = Client::anonymous(household.server.address()).send("GET", &link, &[], b"");
        response.expect("the server responds").is_success()
    };

    assert_eq!(household.move_entry(&from, &to), Ok(()));
    assert!(!is_link_open(), "only the mover's links follow");

    assert_eq!(household.move_entry(&to, &from), Ok(()));
    household.assert_files(&[(&old_plan, Some("north")), (&new_plan, None)]);
    assert!(is_link_open());
    for project in ["home", "photos"] {
        assert_eq!(household.deleted_in(project, folder), [] as [Value; 0]);
    }
}

fn own_file_takes_its_versions_along(household: &Household, folder: &str) {
    let [from, to] = ends(folder, "letter");
    let mut admin = household.server.client();
    for content in ["dear", "dear doctor"] {
        admin.ok("PUT", &format!("/dav/{from}"), &[], content.as_bytes());
    }
    let read = || fs::read_to_string(household.mount_point().join(&from)).ok();
    assert!(eventually(|| read().as_deref() == Some("dear doctor")));

    assert_eq!(household.move_entry(&from, &to), Ok(()));
    household.assert_files(&[(&from, None), (&to, Some("dear doctor"))]);
    assert_eq!(household.deleted_in("home", folder), [] as [Value; 0]);
    let first_version = |project: &str| {
        let url = format!("/api/projects/{project}/files/{folder}/letter?version=1");
        let response = household.ben().send("GET", &url, &[], b"");
        let response = response.expect("the server responds");
        response.is_success().then(|| response.text())
    };
    assert_eq!(first_version("home"), None);
    assert_eq!(first_version("photos").as_deref(), Some("dear"));

    assert_eq!(household.move_entry(&to, &from), Ok(()));
    household.assert_files(&[(&from, Some("dear doctor")), (&to, None)]);
    assert_eq!(first_version("home").as_deref(), Some("dear"));
    assert_eq!(first_version("photos"), None);
}

fn undo_in_the_destination_keeps_the_files(household: &Household, folder: &str) {
    let [[from, to], [_, new_plan]] = add_trip(household, folder);
    assert_eq!(household.move_entry(&from, &to), Ok(()));

    let undo = json!({ "path": folder, "since": "2020-01-01T00:00:00Z", "by": "admin" });
    household.post("/api/projects/photos/undo", &undo);
    assert_eq!(household.get(&new_plan).as_deref(), Some("north"));
}

#[test]
fn mv_on_a_device_transfers_no_content() {
    let Some(household) = Household::start(Frontend::DeviceMount) else {
        return;
    };
    let mut random = Random::seeded();
    let [cached, online] = [(); 2].map(|()| random.bytes(2 * MIB as usize));
    household.make_folder("home/trip");
    household.put("home/trip/cached", &cached);
    household.put("home/trip/online", &online);
    let laptop = &household.laptop;
    assert!(fs::read(laptop.file("home/trip/cached")).expect("the file is read") == cached);

    let traffic = || laptop.proxy.bytes_to_devices() + laptop.proxy.bytes_to_server();
    let before = traffic();
    fs::create_dir(laptop.file("photos/new")).expect("the folder is created");
    laptop.mv("home/trip", "photos/new");
    assert_eq!(names(&laptop.file("photos/new/trip")), ["cached", "online"]);
    assert!(fs::read(laptop.file("photos/new/trip/cached")).expect("the file is read") == cached);
    laptop.run(&["push", "--wait"]).ok();
    assert!(traffic() - before < MIB / 10, "{}", traffic() - before);

    assert!(fs::read(laptop.file("photos/new/trip/online")).expect("the file is read") == online);
    household.shut_down();
}

#[test]
fn a_late_rename_cannot_bring_back_the_content_of_a_file_that_was_taken_back() {
    let Some(household) = Household::start(Frontend::Rest) else {
        return;
    };
    let mut admin = household.server.client();
    admin.ok("MKCOL", "/dav/home/docs", &[], b"");
    let paths = ["cached", "uncached", "docs/inside"];
    let tablet = &household.tablet;
    for path in paths {
        admin.ok("PUT", &format!("/dav/home/{path}"), &[], path.as_bytes());
        assert!(eventually(|| tablet.file(&format!("home/{path}")).exists()));
    }
    for path in ["home/cached", "home/docs/inside"] {
        fs::read(tablet.file(path)).expect("the file is read");
    }
    tablet.run(&["pause"]).ok();
    for path in paths {
        tablet.mv(&format!("home/{path}"), &format!("home/{path} renamed"));
    }

    for name in ["cached", "uncached", "docs"] {
        let moved = household.move_entry(&format!("home/{name}"), &format!("private/{name}"));
        assert_eq!(moved, Ok(()));
    }
    tablet.run(&["resume"]).ok();
    tablet.run(&["push", "--wait"]).ok();

    let listed = admin.ok("GET", "/api/projects/home/entries?path=", &[], b"");
    assert_eq!(listed.json()["items"], json!([]));
    assert!(eventually(|| names(&tablet.file("home")).is_empty()));
    household.shut_down();
}

#[test]
fn the_history_of_a_device_does_not_offer_a_file_that_was_taken_back() {
    let Some(household) = Household::start(Frontend::Rest) else {
        return;
    };
    let mut admin = household.server.client();
    admin.ok("MKCOL", "/dav/home/docs", &[], b"");
    admin.ok("PUT", "/dav/home/letter", &[], b"dear doctor");
    admin.ok("PUT", "/dav/home/docs/own", &[], b"dear lawyer");
    household.put("home/docs/bens", "stays restorable");
    let tablet = &household.tablet;
    for path in ["home/letter", "home/docs/own", "home/docs/bens"] {
        assert!(eventually(|| fs::read(tablet.file(path)).is_ok()));
    }

    for name in ["letter", "docs"] {
        let moved = household.move_entry(&format!("home/{name}"), &format!("private/{name}"));
        assert_eq!(moved, Ok(()));
    }
    let succeeds = |command, path| tablet.run(&[command, &tablet.argument(path)]).code() == 0;
    let taken_back = ["home/letter", "home/docs/own"];
    for path in taken_back {
        assert!(eventually(|| !succeeds("versions", path)), "{path}");
        assert!(!succeeds("restore", path), "{path}");
    }

    tablet.proxy.redirect(None);
    for path in taken_back {
        assert!(!succeeds("versions", path), "{path}");
        assert!(!succeeds("restore", path), "{path}");
    }
    assert!(succeeds("versions", "home/docs/bens"));
    tablet.proxy.redirect(Some(household.server.address()));
    household.shut_down();
}

#[test]
fn readers_are_not_listed_while_a_pause_delays_a_take_back() {
    let Some(household) = Household::start(Frontend::DeviceMount) else {
        return;
    };
    let laptop = &household.laptop;
    let write = |path, content| fs::write(laptop.file(path), content).expect("the file is written");
    fs::create_dir(laptop.file("home/docs")).expect("the folder is created");
    write("home/docs/letter", "dear");
    write("home/docs/draft", "one");
    laptop.run(&["push", "--wait"]).ok();

    // The copy arrives, but the deletion of the original waits for the paused file.
    let draft = laptop.argument("home/docs/draft");
    laptop.run(&["pause", &draft]).ok();
    write("home/docs/draft", "two");
    write("home/docs/letter", "dear doctor");
    laptop.mv("home/docs/letter", "private/letter");
    let readers = || laptop.run(&["share", "readers", &laptop.argument("private/letter")]);
    let refused = readers();
    assert!(
        refused.code() != 0 && refused.stderr.contains("readers of home can still read"),
        "{refused}"
    );
    assert!(household.get("home/docs/letter").is_some());

    laptop.run(&["resume", &draft]).ok();
    laptop.run(&["push", "--wait"]).ok();
    let answer = readers().ok();
    assert!(answer.stdout.contains("Only members"), "{answer}");
    assert_eq!(household.get("home/docs/letter"), None);
    assert!(household.deleted_in("home", "docs").is_empty());
    household.shut_down();
}

#[test]
fn a_late_edit_of_a_file_that_was_taken_back_survives_without_its_versions() {
    let Some(household) = Household::start(Frontend::Rest) else {
        return;
    };
    let mut admin = household.server.client();
    for content in ["dear doctor", "hello"] {
        admin.ok("PUT", "/dav/home/letter", &[], content.as_bytes());
    }
    let tablet = &household.tablet;
    let read = || fs::read_to_string(tablet.file("home/letter")).ok();
    assert!(eventually(|| read().as_deref() == Some("hello")));
    tablet.run(&["pause"]).ok();
    fs::write(tablet.file("home/letter"), "late").expect("the file is written");

    assert_eq!(
        household.move_entry("home/letter", "private/letter"),
        Ok(())
    );
    tablet.run(&["resume"]).ok();
    tablet.run(&["push", "--wait"]).ok();
    let url = "/api/projects/home/files/letter?version=1";
    assert_eq!(household.ben().ok("GET", url, &[], b"").text(), "late");
    let conflicts = tablet.run(&["conflicts", &tablet.argument("home")]).stdout;
    assert!(conflicts.contains("moved to private/letter"), "{conflicts}");
    household.shut_down();
}

#[test]
fn a_file_that_an_offline_device_has_copied_takes_its_versions_along() {
    let Some(household) = Household::start(Frontend::DeviceMount) else {
        return;
    };
    let laptop = &household.laptop;
    for content in ["dear", "dear doctor"] {
        fs::write(laptop.file("home/letter"), content).expect("the file is written");
        laptop.run(&["push", "--wait"]).ok();
    }
    laptop.run(&["pause"]).ok();
    fs::write(laptop.file("home/letter"), "dear doctor,").expect("the file is written");
    laptop.mv("home/letter", "private/letter");
    laptop.run(&["resume"]).ok();
    laptop.run(&["push", "--wait"]).ok();

    assert!(eventually(|| household.deleted_in("home", "").is_empty()));
    let url = "/api/projects/private/files/letter?version=1";
    let first = household.server.client().ok("GET", url, &[], b"");
    assert_eq!(first.text(), "dear");
    let current = fs::read_to_string(laptop.file("private/letter"));
    assert_eq!(current.expect("the file is read"), "dear doctor,");
    household.shut_down();
}

#[test]
fn a_mount_says_who_can_still_read_the_versions_that_have_stayed() {
    let Some(household) = Household::start(Frontend::DeviceMount) else {
        return;
    };
    let laptop = &household.laptop;
    let status = || laptop.run(&["status", &laptop.argument("private")]).stdout;
    household.put("home/plan", "north");
    household.put("home/map", "west");

    laptop.mv("home/plan", "private/plan");
    let notice = "plan was moved here, but its earlier versions stayed in the old project, which ben can read";
    assert!(status().contains(notice), "{}", status());
    for path in ["private/plan", "private"] {
        let readers = laptop
            .run(&["share", "readers", &laptop.argument(path)])
            .stdout;
        assert!(
            readers.contains("ben may still be able to read"),
            "{readers}"
        );
        assert!(!readers.contains("Only members"), "{readers}");
    }
    laptop.mv("private/plan", "home/plan");
    assert!(!status().contains("was moved here"), "{}", status());

    // A paused device copies the file, which it has to have.
    household.assert_files(&[("home/map", Some("west"))]);
    laptop.run(&["pause"]).ok();
    fs::write(laptop.file("home/map"), "east").expect("the file is written");
    laptop.mv("home/map", "private/map");
    laptop.run(&["resume"]).ok();
    assert!(eventually(|| status().contains(
        "map was moved here, but its earlier versions stayed"
    )));
    household.shut_down();
}

#[test]
fn a_late_edit_arrives_after_the_move_of_a_mixed_folder_was_undone() {
    let Some(household) = Household::start(Frontend::Rest) else {
        return;
    };
    let tablet = &household.tablet;
    household.make_folder("home/trip");
    household.put("home/trip/plan", "north");
    let mut admin = household.server.client();
    admin.ok("PUT", "/dav/home/trip/diary", &[], b"dear");
    let read = |path| fs::read_to_string(tablet.file(path)).ok();
    assert!(eventually(
        || read("home/trip/diary").is_some() && read("home/trip/plan").is_some()
    ));

    tablet.run(&["pause"]).ok();
    fs::write(tablet.file("home/trip/plan"), "south").expect("the file is written");
    assert_eq!(household.move_entry("home/trip", "private/trip"), Ok(()));
    assert_eq!(household.move_entry("private/trip", "home/trip"), Ok(()));
    tablet.run(&["resume"]).ok();
    tablet.run(&["push", "--wait"]).ok();

    let files = [
        ("home/trip/plan", Some("south")),
        ("home/trip/diary", Some("dear")),
    ];
    household.assert_files(&files);
    assert!(eventually(
        || names(&tablet.file("home/trip")) == ["diary", "plan"]
    ));
    let conflicts = tablet.run(&["conflicts", &tablet.argument("home")]).stdout;
    assert!(conflicts.contains("No conflicts"), "{conflicts}");
    assert_eq!(household.deleted_in("home", ""), [] as [Value; 0]);
    household.shut_down();
}

#[test]
fn pins_and_exclusions_follow_for_other_devices() {
    let Some(household) = Household::start(Frontend::Rest) else {
        return;
    };
    for folder in ["home/trip", "home/trip/videos"] {
        household.make_folder(folder);
    }
    household.put("home/trip/plan", "north");
    let tablet = &household.tablet;
    assert!(eventually(|| tablet.file("home/trip/plan").exists()));
    tablet.run(&["pin", &tablet.argument("home/trip")]).ok();
    let videos = tablet.argument("home/trip/videos");
    tablet.run(&["exclude", &videos]).ok();
    tablet.run(&["push", "--wait"]).ok();

    assert_eq!(household.move_entry("home/trip", "photos/rome"), Ok(()));
    let rules = || {
        tablet
            .run(&["rules", "list", "--in", &tablet.argument("photos")])
            .stdout
    };
    let have_followed = || rules().contains("/rome/videos") && rules().contains("pin");
    assert!(eventually(have_followed), "{}", rules());
    assert!(eventually(|| names(&tablet.file("photos/rome")) == ["plan"]));
    household.shut_down();
}

#[test]
fn pins_follow_a_folder_that_an_offline_device_has_copied() {
    let Some(mut household) = Household::start(Frontend::DeviceMount) else {
        return;
    };
    household.make_folder("home/trip");
    household.put("home/trip/plan", "north");
    household.put("home/trip/video", "waves");
    for device in [&household.laptop, &household.tablet] {
        assert!(eventually(
            || fs::read(device.file("home/trip/plan")).is_ok()
        ));
        device.run(&["pin", &device.argument("home/trip")]).ok();
    }

    // The excluded file keeps the old folder on the server.
    let laptop = &household.laptop;
    laptop
        .run(&["exclude", &laptop.argument("home/trip/video")])
        .ok();
    laptop.run(&["pause"]).ok();
    fs::write(laptop.file("home/trip/map"), "roads").expect("the file is written");
    laptop.mv("home/trip", "photos/rome");
    household.laptop.mount.stop();
    household.laptop.mount = Device::mount(&household.laptop.env, &household.laptop.proxy);
    household.laptop.run(&["resume"]).ok();

    for device in [&household.laptop, &household.tablet] {
        let project = device.argument("photos");
        let rules = || device.run(&["rules", "list", "--in", &project]).stdout;
        let has_followed = || rules().contains("pin") && rules().contains("/rome");
        assert!(eventually(has_followed), "{}", rules());
    }
    household.shut_down();
}

#[test]
fn the_server_keeps_the_source_of_a_copy_until_the_copy_arrives() {
    let Some(mut household) = Household::start(Frontend::DeviceMount) else {
        return;
    };
    household.make_folder("home/trip");
    household.put("home/trip/plan", "north");
    let laptop = &household.laptop;
    fs::read(laptop.file("home/trip/plan")).expect("the file is read");

    // Unsent changes make `mv` copy the folder.
    laptop.run(&["pause"]).ok();
    fs::write(laptop.file("home/trip/map"), "roads").expect("the file is written");
    laptop.mv("home/trip", "photos");
    let set_quota = |quota: Value| {
        let body = json!({ "quota": quota }).to_string();
        let mut admin = household.server.client();
        admin.ok("PATCH", "/api/projects/photos", &[JSON], body.as_bytes());
    };
    set_quota(json!(1));

    // The deletion also waits after a restart.
    household.laptop.mount.stop();
    household.laptop.mount = Device::mount(&household.laptop.env, &household.laptop.proxy);
    let laptop = &household.laptop;
    laptop.run(&["resume"]).ok();
    let status = || laptop.run(&["status", "--json"]).stdout;
    assert!(
        eventually(|| status().contains("move_blocked")),
        "{}",
        status()
    );
    assert_eq!(household.get("home/trip/plan").as_deref(), Some("north"));

    set_quota(Value::Null);
    assert!(eventually(|| laptop.run(&["push", "--wait"]).code() == 0));
    household.assert_files(&[
        ("home/trip/plan", None),
        ("photos/trip/plan", Some("north")),
        ("photos/trip/map", Some("roads")),
    ]);
    household.shut_down();
}

#[test]
fn the_server_keeps_a_file_that_an_offline_device_has_moved_twice() {
    let Some(household) = Household::start(Frontend::DeviceMount) else {
        return;
    };
    let set_quota = |quota: Value| {
        let body = json!({ "quota": quota }).to_string();
        let mut admin = household.server.client();
        admin.ok("PATCH", "/api/projects/photos", &[JSON], body.as_bytes());
    };
    add_project(
        &mut household.server.client(),
        "inbox",
        &json!({ "user": "ben", "role": "editor" }),
    );
    household.put("home/plan", "north");
    let laptop = &household.laptop;
    assert!(eventually(|| fs::read_dir(laptop.file("inbox")).is_ok()));
    assert!(eventually(|| fs::read(laptop.file("home/plan")).is_ok()));

    // The second move cancels the upload to `inbox`.
    laptop.run(&["pause"]).ok();
    fs::write(laptop.file("home/plan"), "south").expect("the file is written");
    laptop.mv("home/plan", "inbox");
    laptop.mv("inbox/plan", "photos");
    set_quota(json!(1));
    laptop.run(&["resume"]).ok();
    let status = || laptop.run(&["status", "--json"]).stdout;
    assert!(
        eventually(|| status().contains("move_blocked")),
        "{}",
        status()
    );
    assert!(household.get("home/plan").is_some());

    set_quota(Value::Null);
    assert!(eventually(|| laptop.run(&["push", "--wait"]).code() == 0));
    household.assert_files(&[
        ("home/plan", None),
        ("inbox/plan", None),
        ("photos/plan", Some("south")),
    ]);
    household.shut_down();
}

#[test]
fn an_offline_device_can_move_a_file_and_move_it_back() {
    let Some(household) = Household::start(Frontend::DeviceMount) else {
        return;
    };
    household.put("home/plan", "north");
    let laptop = &household.laptop;
    laptop.run(&["pause"]).ok();
    fs::write(laptop.file("home/plan"), "south").expect("the file is written");
    laptop.mv("home/plan", "photos");
    laptop.mv("photos/plan", "home");

    laptop.run(&["resume"]).ok();
    laptop.run(&["push", "--wait"]).ok();
    household.assert_files(&[("home/plan", Some("south")), ("photos/plan", None)]);
    household.shut_down();
}

/// Pauses the laptop, and edits and swaps the files `plan` of two projects.
fn swap_plans_offline(household: &Household) {
    household.put("home/plan", "north");
    household.put("photos/plan", "east");
    let laptop = &household.laptop;
    laptop.run(&["pause"]).ok();
    for (path, content) in [("home/plan", "south"), ("photos/plan", "west")] {
        fs::write(laptop.file(path), content).expect("the file is written");
    }
    laptop.mv("home/plan", "photos/aside");
    laptop.mv("photos/plan", "home");
    laptop.mv("photos/aside", "photos/plan");
}

const SWAPPED_PLANS: [(&str, Option<&str>); 3] = [
    ("home/plan", Some("west")),
    ("photos/plan", Some("south")),
    ("photos/aside", None),
];

#[test]
fn an_offline_device_can_swap_files_between_projects() {
    let Some(household) = Household::start(Frontend::DeviceMount) else {
        return;
    };
    swap_plans_offline(&household);

    household.laptop.run(&["resume"]).ok();
    household.laptop.run(&["push", "--wait"]).ok();
    household.assert_files(&SWAPPED_PLANS);
    household.shut_down();
}

#[test]
fn swapped_files_survive_full_projects_and_a_restart() {
    let Some(mut household) = Household::start(Frontend::DeviceMount) else {
        return;
    };
    let set_quotas = |server: &Server, bytes: u64| {
        let body = json!({ "quota": bytes }).to_string();
        for url in ["/api/projects/home", "/api/projects/photos"] {
            server.client().ok("PATCH", url, &[JSON], body.as_bytes());
        }
    };
    swap_plans_offline(&household);
    set_quotas(&household.server, 1);

    household.laptop.run(&["resume"]).ok();
    let pushed = household.laptop.run(&["push", "--wait", "--timeout", "3"]);
    assert_ne!(pushed.code(), 0, "{pushed}");
    household.laptop.mount.stop();
    household.laptop.mount = Device::mount(&household.laptop.env, &household.laptop.proxy);

    set_quotas(&household.server, MIB);
    household.laptop.run(&["push", "--wait"]).ok();
    household.assert_files(&SWAPPED_PLANS);
    household.shut_down();
}

#[test]
fn mv_does_not_copy_files_that_it_would_damage() {
    let Some(household) = Household::start(Frontend::DeviceMount) else {
        return;
    };
    household.make_folder("home/trip");
    household.put("home/trip/plan", "north");
    let laptop = &household.laptop;
    laptop.run(&["pause"]).ok();

    let log = fs::File::create(laptop.file("home/trip/log")).expect("the file is created");
    assert_eq!(
        household.move_entry("home/trip", "photos/trip"),
        Err(Refusal::Locked)
    );
    drop(log);

    // The unsent log rules out a move on the server, and the plan cannot be downloaded.
    let moved = fs::rename(laptop.file("home/trip"), laptop.file("photos/trip"));
    assert_eq!(errno(moved), Some(libc::ETIMEDOUT));
    household.shut_down();
}

#[test]
fn a_blocked_move_can_be_put_back() {
    let Some(household) = Household::start(Frontend::DeviceMount) else {
        return;
    };
    household.put("home/plan", "north");
    let laptop = &household.laptop;
    laptop.run(&["pause"]).ok();
    fs::write(laptop.file("home/plan"), "south").expect("the file is written");
    laptop.mv("home/plan", "photos");

    laptop.run(&["push", "--put-back"]).ok();
    fs::remove_file(laptop.file("photos/plan")).expect("the copy is removed");
    laptop.run(&["resume"]).ok();
    laptop.run(&["push", "--wait"]).ok();
    household.assert_files(&[("home/plan", Some("south")), ("photos/plan", None)]);
    household.shut_down();
}

#[test]
fn folder_sync_keeps_a_folder_that_has_moved() {
    let Some(household) = Household::start(Frontend::Rest) else {
        return;
    };
    household.make_folder("home/trip");
    household.put("home/trip/plan", "north");
    let env = &household.tablet.env;
    let folder = env.path("synced");
    fs::create_dir(&folder).expect("the folder is created");
    let sync = || {
        env.run(
            &["sync", &folder.display().to_string(), "home"],
            TIMEOUT_SECS,
        )
    };
    sync().ok();

    assert_eq!(household.move_entry("home/trip", "photos/rome"), Ok(()));
    assert!(eventually(|| !household.tablet.file("home/trip").exists()));
    for _ in 0..2 {
        let output = sync();
        assert!(
            output.code() != 0 && output.stdout.contains("photos/rome"),
            "{output}"
        );
        assert_eq!(names(&folder.join("trip")), ["plan"]);
        assert_eq!(household.get("home/trip/plan"), None);
    }

    fs::remove_dir_all(folder.join("trip")).expect("the folder is removed");
    sync().ok();
    assert_eq!(household.get("photos/rome/plan").as_deref(), Some("north"));
    household.shut_down();
}
