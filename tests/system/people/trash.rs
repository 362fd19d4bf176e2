//! Tests the desktop's trash, with GLib's own implementation.

use crate::server::shares::{curl, share};
use crate::support::process::run;
use crate::support::remote::{errno, names};
use crate::support::server::{Server, TestEnv};
use crate::support::world::World;
use crate::support::{eventually, missing_requirement, skip};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const TIMEOUT_SECS: u64 = 300;

/// A device that has mounted all projects.
struct Laptop {
    env: TestEnv,
    process: Server,
}

/// GLib has no trash for mounts below /dev, where the tests usually keep their files.
fn new_env() -> TestEnv {
    TestEnv::in_folder(Path::new("/tmp")).with_mount(TIMEOUT_SECS)
}

/// Starts a server with the files `docs/a.txt` and `docs/album/b.txt` in `home`.
fn start_world() -> Option<World> {
    if let Some(reason) = missing_requirement(true, &["gio", "curl"]) {
        skip(&reason);
        return None;
    }
    let world = World::start_in(new_env());
    let docs = world.server_env.project_root().join("docs");
    fs::create_dir_all(docs.join("album")).expect("the folders are created");
    for name in ["a.txt", "album/b.txt"] {
        fs::write(docs.join(name), "old").expect("the file is written");
    }
    Some(world)
}

impl Laptop {
    fn start(world: &World) -> Laptop {
        let env = new_env();
        env.log_in(world.proxy.address());
        Self::mount(env, world)
    }

    fn mount(env: TestEnv, world: &World) -> Laptop {
        let process = env.mount_project(&format!("http://{}/", world.proxy.address()));
        let process = process.unwrap_or_else(|reason| panic!("{reason}\n{}", env.log()));
        Laptop { env, process }
    }

    /// Like [`Laptop::start`], and caches the world's files.
    fn with_cached_files(world: &World) -> Laptop {
        let laptop = Self::start(world);
        for name in ["a.txt", "album/b.txt"] {
            assert_eq!(read(&laptop.env, name), "old");
        }
        laptop.env.wait_until_idle();
        laptop
    }

    /// Sends all changes. Conflicts make the command fail, so its exit status is ignored.
    fn push(&self) {
        let mount = self.env.mount_point().display().to_string();
        self.env.run(&["push", &mount, "--wait"], TIMEOUT_SECS);
    }

    fn conflicts(&self) -> String {
        let mount = self.env.mount_point().display().to_string();
        self.env.run(&["conflicts", &mount], TIMEOUT_SECS).stdout
    }

    fn stop(self) -> TestEnv {
        self.process.stop();
        self.env.assert_no_panic();
        self.env
    }
}

fn doc(env: &TestEnv, name: &str) -> PathBuf {
    env.project_root().join("docs").join(name)
}

#[track_caller]
fn read(env: &TestEnv, name: &str) -> String {
    fs::read_to_string(doc(env, name)).unwrap_or_else(|e| panic!("{name}: {e}\n{}", env.log()))
}

fn in_trash(env: &TestEnv, path: &str) -> PathBuf {
    let uid = rustix::process::geteuid().as_raw();
    env.mount_point().join(format!(".Trash-{uid}/{path}"))
}

#[track_caller]
fn trash(env: &TestEnv, file: &Path) {
    let mut gio = Command::new("gio");
    gio.arg("trash").arg(file).env("HOME", env.path("home"));
    fs::create_dir_all(env.path("home")).expect("the folder is created");
    run(gio.env_remove("XDG_DATA_HOME"), TIMEOUT_SECS).ok();
}

/// Restores an entry as file managers do.
#[track_caller]
fn restore(env: &TestEnv, name: &str) {
    let record = in_trash(env, &format!("info/{name}.trashinfo"));
    let text = fs::read_to_string(&record).expect("the entry has a record");
    let path = text.lines().find_map(|line| line.strip_prefix("Path="));
    let origin = env.mount_point().join(path.expect("the record has a path"));

    fs::rename(in_trash(env, &format!("files/{name}")), origin).expect("the entry is moved back");
    fs::remove_file(record).expect("the record is removed");
}

/// Empties the trash as GNOME does.
fn empty(env: &TestEnv) {
    for name in names(&in_trash(env, "files")) {
        let expunged = in_trash(env, "expunged/12345");
        fs::rename(in_trash(env, &format!("files/{name}")), &expunged).expect("the entry is moved");
        fs::remove_file(in_trash(env, &format!("info/{name}.trashinfo")))
            .expect("the record is removed");
        run(Command::new("rm").arg("-r").arg(expunged), TIMEOUT_SECS).ok();
    }
}

/// Returns the paths and IDs in the list of deleted files, sorted.
fn deleted(world: &World) -> Vec<(String, String)> {
    let mut client = world.server().client();
    let list = client.ok("GET", "/api/projects/home/trash?recursive=true", &[], b"");
    let list = list.json();
    let text = |value: &Value| value.as_str().expect("the value is a string").to_owned();
    let items = list["items"].as_array().expect("there is a list").iter();
    let mut found: Vec<_> = items
        .map(|item| (text(&item["path"]), text(&item["id"])))
        .collect();
    found.sort();
    found
}

fn deleted_paths(world: &World) -> Vec<String> {
    deleted(world).into_iter().map(|(path, _)| path).collect()
}

fn restore_all_deleted(world: &World) {
    for (_, id) in deleted(world) {
        let url = format!("/api/projects/home/trash/{id}/restore");
        world.server().client().ok("POST", &url, &[], b"");
    }
}

#[test]
fn a_trashed_file_is_deleted_until_the_file_manager_restores_it() {
    let Some(world) = start_world() else { return };
    let laptop = Laptop::start(&world);
    let (_, link) = share(&world.server_env, &["home/docs/a.txt"]);
    let download = || curl(world.server(), &format!("{link}/a.txt"), &[]).stdout;

    for env in [&world.server_env, &laptop.env] {
        trash(env, &doc(env, "a.txt"));
        laptop.push();
        assert_eq!(names(&in_trash(env, "files")), ["a.txt"]);
        assert_eq!(names(&env.project_root()), ["docs"]);
        assert_eq!(deleted_paths(&world), ["docs/a.txt"]);
        assert!(download().ends_with("404"));
        let links = world.server_env.run(&["share", "list"], TIMEOUT_SECS);
        assert!(links.stdout.contains("docs/a.txt (ended)"), "{links}");

        let copy = env.path("copy");
        let arguments = ["copy", "home", &copy.display().to_string()];
        world.server_env.run(&arguments, TIMEOUT_SECS).ok();
        assert_eq!(names(&copy), ["docs"]);

        let docs = doc(env, "").display().to_string();
        let listed = env.run(&["deleted", &docs], TIMEOUT_SECS).ok();
        assert!(listed.stdout.contains("a.txt"), "{listed}");

        restore(env, "a.txt");
        laptop.push();
        assert!(deleted(&world).is_empty());
        assert_eq!(download(), "old200");
        assert!(eventually(|| doc(&laptop.env, "a.txt").exists()));
    }
    laptop.stop();
    world.shut_down(Vec::new());
}

#[test]
fn the_trash_works_offline_and_after_a_remount() {
    let Some(world) = start_world() else { return };
    let laptop = Laptop::with_cached_files(&world);
    world.disconnect();
    fs::write(doc(&laptop.env, "album/b.txt"), "new").expect("the file is written");
    for name in ["a.txt", "album"] {
        trash(&laptop.env, &doc(&laptop.env, name));
    }

    let laptop = Laptop::mount(laptop.stop(), &world);
    let records = names(&in_trash(&laptop.env, "info"));
    assert_eq!(records, ["a.txt.trashinfo", "album.trashinfo"]);
    restore(&laptop.env, "album");
    empty(&laptop.env);
    assert!(names(&in_trash(&laptop.env, "files")).is_empty());

    world.reconnect();
    laptop.push();
    assert_eq!(names(&doc(&world.server_env, "")), ["album"]);
    assert_eq!(read(&world.server_env, "album/b.txt"), "new");

    // Like any deleted file, an emptied one can be restored until the history expires.
    assert_eq!(deleted_paths(&world), ["docs/a.txt"]);
    let docs = doc(&laptop.env, "").display().to_string();
    let listed = laptop.env.run(&["deleted", &docs], TIMEOUT_SECS).ok();
    assert!(listed.stdout.contains("a.txt"), "{listed}");
    restore_all_deleted(&world);
    assert_eq!(read(&world.server_env, "a.txt"), "old");
    laptop.stop();
    world.shut_down(Vec::new());
}

#[test]
fn each_machine_has_its_own_trash_for_all_projects() {
    let Some(world) = start_world() else { return };
    let server = &world.server_env;
    let body = br#"{"name":"music"}"#;
    let json = [("Content-Type", "application/json")];
    let mut client = world.server().client();
    client.ok("POST", "/api/projects", &json, body);
    client.ok("PUT", "/dav/music/a.txt", &[], b"song");
    let laptop = Laptop::start(&world);
    let env = &laptop.env;

    trash(server, &doc(server, "album"));
    trash(env, &doc(env, "a.txt"));
    trash(env, &env.mount_point().join("music/a.txt"));
    laptop.push();
    assert_eq!(names(&in_trash(env, "files")), ["a.2.txt", "a.txt"]);
    assert_eq!(names(&in_trash(server, "files")), ["album"]);

    let edited = fs::write(in_trash(env, "files/a.txt"), "lost");
    assert_eq!(errno(edited), Some(libc::EROFS));

    // Nothing can be stored in the trash itself, where it would belong to no project.
    let copied = fs::write(in_trash(env, "files/copy"), "lost");
    assert_eq!(errno(copied), Some(libc::EROFS));
    let moved = fs::rename(in_trash(env, "files/a.2.txt"), doc(env, "song"));
    assert_eq!(errno(moved), Some(libc::EXDEV));

    restore(env, "a.2.txt");
    laptop.push();
    assert_eq!(
        client.ok("GET", "/dav/music/a.txt", &[], b"").text(),
        "song"
    );
    laptop.stop();
    world.shut_down(Vec::new());
}

#[test]
fn unsent_content_stays_on_the_device_until_the_trash_is_emptied() {
    let Some(world) = start_world() else { return };
    let laptop = Laptop::with_cached_files(&world);
    let video = world.random_bytes(3 << 20);
    laptop.env.run(&["pause"], TIMEOUT_SECS).ok();
    for name in ["album/video.mp4", "mistake.mp4"] {
        fs::write(doc(&laptop.env, name), &video).expect("the file is written");
    }
    for name in ["album", "mistake.mp4"] {
        trash(&laptop.env, &doc(&laptop.env, name));
    }
    laptop.env.run(&["resume"], TIMEOUT_SECS).ok();
    laptop.env.run(&["push", "--wait"], TIMEOUT_SECS).ok();
    assert_eq!(deleted_paths(&world), ["docs/album"]);

    let mount = laptop.env.mount_point().display().to_string();
    laptop.env.run(&["free", &mount], TIMEOUT_SECS).ok();
    let laptop = Laptop::mount(laptop.stop(), &world);
    let read_trashed = |path| fs::read(in_trash(&laptop.env, path)).expect(path);
    assert!(read_trashed("files/mistake.mp4") == video);
    assert_eq!(read_trashed("files/album/b.txt"), b"old");

    restore(&laptop.env, "album");
    laptop.push();
    assert!(world.get("docs/album/video.mp4") == video);

    empty(&laptop.env);
    let freed = laptop.env.json(&["free", &mount], TIMEOUT_SECS);
    assert!(freed["freed_bytes"].as_u64() >= Some(3 << 20), "{freed}");
    laptop.stop();
    world.shut_down(Vec::new());
}

#[test]
fn a_mount_of_one_project_has_a_trash_that_nobody_else_can_fill() {
    let Some(world) = start_world() else { return };
    let uid = rustix::process::geteuid().as_raw();
    for path in [format!(".Trash-{uid}/files/planted"), ".Trash".to_owned()] {
        let planted = world.server_env.project_root().join(path);
        fs::create_dir_all(planted).expect("the folders are created");
    }
    let env = new_env();
    env.log_in(world.proxy.address());
    let process = env.mount_project(&format!("http://{}/home", world.proxy.address()));
    let process = process.expect("the project is mounted");
    assert_eq!(names(&env.mount_point()), ["docs"]);

    let album = env.mount_point().join("docs/album");
    trash(&env, &album);
    env.run(&["push", "--wait"], TIMEOUT_SECS).ok();
    assert_eq!(names(&in_trash(&env, "files")), ["album"]);
    assert_eq!(deleted_paths(&world), ["docs/album"]);

    restore(&env, "album");
    fs::write(album.join("b.txt"), "new").expect("the file is written");
    env.run(&["push", "--wait"], TIMEOUT_SECS).ok();
    assert_eq!(read(&world.server_env, "album/b.txt"), "new");
    process.stop();
    world.shut_down(Vec::new());
}

#[test]
fn the_link_of_a_trashed_file_does_not_serve_the_next_file_with_its_name() {
    let Some(world) = start_world() else { return };
    let laptop = Laptop::with_cached_files(&world);
    let (_, link) = share(&world.server_env, &["home/docs/a.txt"]);
    world.disconnect();
    trash(&laptop.env, &doc(&laptop.env, "a.txt"));
    empty(&laptop.env);
    fs::write(doc(&laptop.env, "a.txt"), "private").expect("the file is written");

    world.reconnect();
    laptop.push();
    assert_eq!(read(&world.server_env, "a.txt"), "private");
    let download = curl(world.server(), &format!("{link}/a.txt"), &[]);
    assert!(download.stdout.ends_with("404"), "{download}");
    laptop.stop();
    world.shut_down(Vec::new());
}

#[test]
fn a_folder_that_stays_for_its_excluded_files_loses_its_links_until_it_is_restored() {
    let Some(world) = start_world() else { return };
    let server = &world.server_env;
    fs::write(doc(server, "album/b.raw"), "excluded").expect("the file is written");
    let laptop = Laptop::start(&world);
    let [root, album] = [laptop.env.project_root(), doc(&laptop.env, "album")];
    let root = root.display().to_string();
    let exclude = ["rules", "--in", &root, "add", "exclude *.raw"];
    laptop.env.run(&exclude, TIMEOUT_SECS).ok();
    let works = |link: &str| {
        laptop.push();
        let download = curl(world.server(), &format!("{link}/b.raw"), &[]);
        !download.stdout.ends_with("404")
    };

    let (_, first) = share(server, &["home/docs/album"]);
    trash(&laptop.env, &album);
    assert!(!works(&first));
    assert_eq!(read(server, "album/b.raw"), "excluded");
    restore(&laptop.env, "album");
    assert!(works(&first));

    // The rest of a deleted folder can be shared again.
    fs::remove_dir_all(&album).expect("the folder is removed");
    assert!(!works(&first));
    let (_, second) = share(server, &["home/docs/album"]);
    assert!(works(&second));

    // A restore brings back only the links that its own deletion has ended.
    fs::write(doc(server, "album/c.txt"), "new").expect("the file is written");
    assert!(eventually(|| album.join("c.txt").exists()));
    trash(&laptop.env, &album);
    assert!(!works(&first) && !works(&second));
    restore(&laptop.env, "album");
    assert!(!works(&first) && works(&second));
    laptop.stop();
    world.shut_down(Vec::new());
}

#[test]
fn emptying_the_trash_spares_a_folder_that_was_restored_elsewhere() {
    let Some(world) = start_world() else { return };
    let server = &world.server_env;
    let inode = |path: &Path| fs::metadata(path).ok().map(|found| found.ino());
    let original = inode(&doc(server, "album/b.txt"));
    trash(server, &doc(server, "album"));

    // For a moment, the kernel still shows the original file instead of the trash's item.
    let trashed_file = in_trash(server, "files/album/b.txt");
    let is_item_shown = || inode(&trashed_file).is_some_and(|found| Some(found) != original);
    assert!(eventually(is_item_shown));

    restore_all_deleted(&world);
    fs::remove_file(trashed_file).expect("the stale item is removed");
    assert!(names(&in_trash(server, "files")).is_empty());
    assert_eq!(read(server, "album/b.txt"), "old");
    world.shut_down(Vec::new());
}

#[test]
fn work_that_the_deleter_has_not_seen_stays_out_of_the_trash() {
    for empties_trash in [false, true] {
        let Some(world) = start_world() else { return };
        let server = &world.server_env;
        let ben = Laptop::with_cached_files(&world);
        world.disconnect();
        for name in ["a.txt", "album/b.txt", "album/c.txt"] {
            fs::write(doc(server, name), "later").expect("the file is written");
        }

        for name in ["a.txt", "album"] {
            trash(&ben.env, &doc(&ben.env, name));
        }
        if empties_trash {
            empty(&ben.env);
        }
        world.reconnect();
        ben.push();

        for name in ["a.txt", "album/b.txt", "album/c.txt"] {
            assert_eq!(read(server, name), "later", "emptied: {empties_trash}");
        }
        assert!(eventually(|| doc(&ben.env, "album/c.txt").exists()));
        assert!(eventually(|| names(&in_trash(&ben.env, "files")).is_empty()));
        ben.stop();
        world.shut_down(Vec::new());
    }
}

#[test]
fn work_that_arrives_after_the_deletion_takes_its_folder_out_of_the_trash() {
    for empties_trash in [false, true] {
        let Some(world) = start_world() else { return };
        let server = &world.server_env;
        let anna = Laptop::with_cached_files(&world);
        world.disconnect();
        for name in ["album/b.txt", "album/c.txt"] {
            fs::write(doc(&anna.env, name), "later").expect("the file is written");
        }

        for name in ["a.txt", "album"] {
            trash(server, &doc(server, name));
        }
        if empties_trash {
            empty(server);
        }
        world.reconnect();
        anna.push();

        for name in ["album/b.txt", "album/c.txt"] {
            assert_eq!(read(server, name), "later", "emptied: {empties_trash}");
        }
        assert_eq!(deleted_paths(&world), ["docs/a.txt"]);
        let is_told = || anna.conflicts().contains("album");
        assert!(eventually(is_told), "{}", anna.conflicts());
        let status = anna.env.run(&["status"], TIMEOUT_SECS);
        assert!(status.stdout.contains("/docs/album"), "{status}");
        anna.stop();
        world.shut_down(Vec::new());
    }
}

#[test]
fn work_that_the_deleter_has_seen_goes_to_the_trash() {
    let Some(world) = start_world() else { return };
    let ben = Laptop::with_cached_files(&world);
    for name in ["a.txt", "album/b.txt"] {
        fs::write(doc(&world.server_env, name), "seen").expect("the file is written");
        assert!(eventually(|| read(&ben.env, name) == "seen"));
    }

    world.disconnect();
    fs::write(doc(&ben.env, "album/own.txt"), "own").expect("the file is written");
    for name in ["a.txt", "album"] {
        trash(&ben.env, &doc(&ben.env, name));
    }
    world.reconnect();
    ben.push();
    assert_eq!(deleted_paths(&world), ["docs/a.txt", "docs/album"]);
    ben.stop();
    world.shut_down(Vec::new());
}

#[test]
fn an_entry_expires_with_the_history() {
    const DAY_SECS: i64 = 24 * 3600;

    if let Some(reason) = missing_requirement(true, &["gio"]) {
        return skip(&reason);
    }
    let (clock, env) = new_env().with_clock();
    let world = World::start_in(env);
    let server = &world.server_env;
    let file = server.project_root().join("a.txt");
    fs::write(&file, "old").expect("the file is written");
    trash(server, &file);

    for (days, count) in [(29, 1), (31, 0)] {
        clock.set(days * DAY_SECS);
        server
            .run(&["admin", "gc", "--accept-clock"], TIMEOUT_SECS)
            .ok();
        assert_eq!(deleted(&world).len(), count, "after {days} days");
        assert_eq!(names(&in_trash(server, "files")).len(), count);
    }
    world.shut_down(Vec::new());
}

#[test]
fn late_work_brings_back_nothing_else_of_a_trashed_folder() {
    let Some(world) = start_world() else { return };
    let server = &world.server_env;
    let laptop = Laptop::with_cached_files(&world);
    world.disconnect();
    fs::write(doc(&laptop.env, "album/new.txt"), "new").expect("the file is written");

    trash(server, &doc(server, "album"));
    let [folder_link, project_link] =
        ["home/docs", "home"].map(|path| share(server, &[path, "--yes"]).1);
    world.reconnect();
    laptop.push();

    assert_eq!(names(&doc(server, "album")), ["new.txt"]);
    assert_eq!(names(&in_trash(server, "files/album")), ["b.txt"]);
    let download = |link, path| curl(world.server(), &format!("{link}/{path}"), &[]).stdout;
    assert_eq!(download(&folder_link, "a.txt"), "old200");
    assert!(download(&folder_link, "album/b.txt").ends_with("404"));
    assert!(download(&project_link, "docs/album/b.txt").ends_with("404"));
    laptop.stop();
    world.shut_down(Vec::new());
}

/// The desktop remembers the original path of each name in the trash, until it sees that name go.
#[test]
fn the_name_of_an_entry_that_was_restored_elsewhere_is_not_used_again() {
    let Some(world) = start_world() else { return };
    let laptop = Laptop::start(&world);
    let env = &laptop.env;
    trash(env, &doc(env, "a.txt"));
    laptop.push();
    world
        .server_env
        .run(&["restore", "home/docs/a.txt"], TIMEOUT_SECS)
        .ok();
    assert!(eventually(
        || doc(env, "a.txt").exists() && names(&in_trash(env, "files")).is_empty()
    ));

    let other = env.mount_point().join("private/a.txt");
    fs::write(&other, "secret").expect("the file is written");
    trash(env, &other);
    assert_eq!(names(&in_trash(env, "files")), ["a.2.txt"]);
    restore(env, "a.2.txt");
    assert!(other.exists());
    laptop.stop();
}
