//! Tests what happens to a device's files at a logout, and when another account logs in.

use crate::people::team::rename_project;
use crate::server::maintenance::flip_bit;
use crate::support::eventually;
use crate::support::http::{Client, JSON};
use crate::support::process::{self, ProcessOutput};
use crate::support::proxy::Proxy;
use crate::support::server::{LineProcess, PASSWORD, TestEnv, binary};
use crate::support::world::{World, run_folders, snapshot_tree};
use larder_device::known_projects::KnownProjects;
use larder_testkit::Random;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const TIMEOUT_SECS: u64 = 120;

/// A machine that keeps its state in the default directories.
struct Laptop {
    env: TestEnv,
    url: String,
}

impl Laptop {
    /// Returns a machine on which the new user `anna` has logged in.
    fn of_anna(world: &World) -> Self {
        add_user(&world.server_env, "anna");
        let laptop = Self {
            env: TestEnv::new().with_mount(TIMEOUT_SECS),
            url: format!("http://{}", world.proxy.address()),
        };
        laptop.log_in("anna").ok();
        laptop
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(binary());
        command.args(arguments).current_dir(self.env.path(""));
        for (name, value) in self.env.command(&[]).get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command
    }

    fn run(&self, arguments: &[&str]) -> ProcessOutput {
        process::run(&mut self.command(arguments), TIMEOUT_SECS)
    }

    fn log_in(&self, user: &str) -> ProcessOutput {
        process::start(&mut self.command(&["login", &self.url, "--user", user, "--password-stdin"]))
            .feed(PASSWORD.as_bytes())
            .finish(TIMEOUT_SECS)
    }

    fn log_out(&self) -> ProcessOutput {
        self.run(&["logout", &self.url])
    }

    /// Mounts all projects at `mount`, and calls `action` with the folder of `home`.
    fn while_mounted(&self, action: impl FnOnce(&Path)) {
        let mount = LineProcess::start(&mut self.command(&["mount", &self.url, "mount"]));
        mount.line(TIMEOUT_SECS);
        let home = self.env.mount_point().join("home");
        fs::read_dir(&home).expect("it is mounted").for_each(drop);

        action(&home);
        process::signal(mount.id(), libc::SIGTERM);
        assert!(mount.exit_status().success());
    }

    /// Writes `home/diary`, and leaves the server disconnected.
    fn write_offline(&self, world: &World) {
        self.while_mounted(|home| {
            world.disconnect();
            fs::write(home.join("diary"), "secret").expect("it is written");
        });
    }

    fn write_and_send(&self) {
        self.while_mounted(|home| {
            fs::write(home.join("diary"), "secret").expect("it is written");
            self.run(&["push", "mount", "--wait"]).ok();
        });
    }

    fn caches(&self) -> Vec<PathBuf> {
        entries(&self.env.path("home/.local/share/larder-devices"))
    }

    /// Logs out, checks that the cache stays, and follows the advice for saving its files.
    fn assert_logout_keeps_diary(&self, reason: &str) {
        let logout = self.log_out();
        assert!(
            logout.code() == 1 && logout.stdout.contains(reason),
            "{logout}"
        );

        let cache = self.caches()[0].display().to_string();
        assert!(
            logout.stdout.contains(&format!("larder export {cache}")),
            "{logout}"
        );
        let export = self.run(&["export", &cache, "saved"]);
        let saved = fs::read(self.env.path("saved/home/diary"));
        assert!(saved.is_ok_and(|saved| saved == b"secret"), "{export}");
    }

    /// Checks that a command rejects `dir` as a newer version's, and changes no file.
    #[track_caller]
    fn assert_rejects(&self, dir: &Path, command: impl FnOnce() -> ProcessOutput) {
        let snapshot = || snapshot_tree(&self.env.path("home"), |_| String::new());
        let before = snapshot();
        let output = command();

        let message = format!("{} was written by a newer version", dir.display());
        assert!(
            output.code() > 0 && output.stderr.contains(&message),
            "{output}"
        );
        assert!(output.stderr.contains("install that version"), "{output}");
        assert_eq!(snapshot(), before);
    }

    fn assert_inherits_nothing(&self) {
        self.while_mounted(|home| {
            let pushed = self.run(&["push", "mount", "--wait"]).ok();
            assert_eq!(pushed.stdout, "All changes sent\n");
            assert_eq!(entries(home), Vec::<PathBuf>::new());
        });
    }
}

fn add_user(server: &TestEnv, name: &str) {
    let add = ["user", "add", name, "--role", "editor", "--password-stdin"];
    process::start(&mut server.command(&add))
        .feed(PASSWORD.as_bytes())
        .finish(TIMEOUT_SECS)
        .ok();
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("the folder is listed");
    entries.flatten().map(|entry| entry.path()).collect()
}

/// Writes a PNG that names `file` as its original, in the compressed form that KDE uses.
fn write_thumbnail(thumbnail: &Path, file: &Path) {
    const SCRIPT: &str = r"
import struct, sys, zlib
chunks = [b'IHDR' + struct.pack('>IIB4x', 1, 1, 8),
          b'zTXtThumb::URI\0\0' + zlib.compress(b'file://' + sys.argv[2].encode()),
          b'IDAT' + zlib.compress(bytes(2))]
framed = [struct.pack('>I', len(c) - 4) + c + struct.pack('>I', zlib.crc32(c)) for c in chunks]
open(sys.argv[1], 'wb').write(b'\x89PNG\r\n\x1a\n' + b''.join(framed))
";
    let [thumbnail, file] = [thumbnail, file].map(|path| path.display().to_string());
    process::ok("python3", &["-c", SCRIPT, &thumbnail, &file], TIMEOUT_SECS);
}

#[test]
fn logout_removes_the_cache_and_thumbnails_once_the_server_has_everything() {
    let Some(world) = World::new() else { return };
    let laptop = Laptop::of_anna(&world);
    laptop.write_offline(&world);
    world.reconnect();

    let thumbnails = laptop.env.path("home/.cache/thumbnails/x-large");
    fs::create_dir_all(&thumbnails).expect("the folder is created");
    for (name, file) in [("a.png", "mount/home/diary"), ("b.png", "elsewhere")] {
        write_thumbnail(&thumbnails.join(name), &laptop.env.path(file));
    }

    laptop.log_out().ok();
    assert_eq!(world.get("diary"), b"secret");
    assert!(laptop.caches().is_empty());
    assert_eq!(entries(&thumbnails), [thumbnails.join("b.png")]);
    world.shut_down(Vec::new());
}

#[test]
fn logout_leaves_other_files_in_a_chosen_data_directory() {
    let Some(world) = World::new() else { return };
    let mut device = world.device();
    device.write("diary", b"secret");
    device.process.take().expect("the device is running").stop();
    let data = device.env.data_dir();
    fs::write(data.join("mine"), "").expect("it is written");

    let url = format!("http://{}", world.proxy.address());
    device.env.run(&["logout", &url], TIMEOUT_SECS).ok();
    assert_eq!(entries(&data), [data.join("mine")]);

    device.env.log_in(world.proxy.address());
    device.mount(&world);
    assert_eq!(device.read("diary"), b"secret");
    world.shut_down(vec![device]);
}

#[test]
fn logout_keeps_a_cache_that_the_server_does_not_confirm() {
    let Some(world) = World::new() else { return };
    let laptop = Laptop::of_anna(&world);
    laptop.write_and_send();
    world.disconnect();
    laptop.assert_logout_keeps_diary("has not confirmed");

    // Follow the advice for removing the cache.
    fs::remove_dir_all(&laptop.caches()[0]).expect("the cache is removed");
    world.reconnect();
    laptop.log_in("anna").ok();
    laptop.while_mounted(|home| assert!(fs::read(home.join("diary")).is_ok()));
    world.shut_down(Vec::new());
}

#[test]
fn logout_removes_the_cache_of_a_paused_viewer() {
    let Some(world) = World::new() else { return };
    let laptop = Laptop::of_anna(&world);
    laptop.write_and_send();
    laptop.while_mounted(|_| {
        laptop.run(&["pause", "mount"]).ok();
    });
    let mut admin = world.server().client();
    admin.ok(
        "PATCH",
        "/api/projects/home/members/anna",
        &[JSON],
        br#"{"role":"viewer"}"#,
    );

    laptop.log_out().ok();
    assert!(laptop.caches().is_empty());
    world.shut_down(Vec::new());
}

#[test]
fn logout_keeps_a_project_that_is_gone() {
    let Some(world) = World::new() else { return };
    let laptop = Laptop::of_anna(&world);
    laptop.write_and_send();
    let mut admin = world.server().client();
    admin.ok("DELETE", "/api/projects/home/members/anna", &[], b"");
    laptop.assert_logout_keeps_diary("project home is no longer available");
    world.shut_down(Vec::new());
}

#[test]
fn free_and_logout_keep_a_file_that_is_damaged_on_the_server() {
    for role in ["editor", "viewer"] {
        let Some(world) = World::new() else { return };
        let laptop = Laptop::of_anna(&world);
        let photo = Random::seeded().bytes(20_000);
        laptop.while_mounted(|home| fs::write(home.join("photo"), &photo).expect("it is written"));
        laptop.write_and_send();
        let body = format!(r#"{{"role":"{role}"}}"#);
        let mut admin = world.server().client();
        admin.ok(
            "PATCH",
            "/api/projects/home/members/anna",
            &[JSON],
            body.as_bytes(),
        );

        flip_bit(&world.server_env, &photo);
        world.server_env.run(&["admin", "scrub"], TIMEOUT_SECS);
        laptop.while_mounted(|_| {
            laptop.run(&["free", "mount/home/photo"]);
        });
        laptop.assert_logout_keeps_diary("the server lacks, such as photo");
        assert!(fs::read(laptop.env.path("saved/home/photo")).is_ok_and(|saved| saved == photo));
    }
}

#[test]
#[should_panic(expected = "the published folder has another copy")]
fn known_fault_logout_removes_a_cached_file_that_this_machine_publishes() {
    let world = World::new().expect("this machine can mount");
    let laptop = Laptop::of_anna(&world);
    let film = Random::seeded().bytes(20_000);
    fs::create_dir(laptop.env.path("films")).expect("the folder is created");
    fs::write(laptop.env.path("films/film"), &film).expect("it is written");

    let publish = ["publish", "--keep-at-server=never", "films", "home/films"];
    laptop.run(&publish).ok();
    laptop.while_mounted(|home| {
        let is_read = || fs::read(home.join("films/film")).is_ok_and(|read| read == film);
        assert!(eventually(is_read));
    });
    laptop.run(&["folders", "remove", "films"]).ok();

    let logout = laptop.log_out();
    assert!(
        !logout.stdout.contains("the server lacks, such as film"),
        "the published folder has another copy"
    );
    logout.ok();
}

#[test]
fn logout_never_drops_a_file_that_a_restored_server_has_lost() {
    let Some(mut world) = World::new() else {
        return;
    };
    let laptop = Laptop::of_anna(&world);
    let restored = TestEnv::new();
    world.server.take().expect("the server is running").stop();
    let [from, to] = [&world.server_env, &restored].map(|env| env.data_dir().display().to_string());
    process::ok("cp", &["-a", &from, &to], TIMEOUT_SECS);
    world.server = Some(world.server_env.start());
    world.reconnect();
    laptop.write_and_send();

    let server = restored.start_restored();
    world.proxy.redirect(Some(server.address()));
    let logout = laptop.log_out();
    server.stop();

    // The device may have been quick enough to upload the file again.
    let holder = laptop.caches().pop().unwrap_or_else(|| restored.data_dir());
    laptop.run(&["export", &holder.display().to_string(), "saved"]);
    let mut grep = Command::new("grep");
    grep.args(["-r", "secret"]).arg(laptop.env.path("saved"));
    assert_eq!(process::run(&mut grep, TIMEOUT_SECS).code(), 0, "{logout}");
    world.shut_down(Vec::new());
}

#[test]
fn another_account_inherits_nothing_and_the_first_keeps_its_unsent_work() {
    let Some(world) = World::new() else { return };
    let mut laptop = Laptop::of_anna(&world);
    laptop.write_offline(&world);
    let cache = laptop.caches()[0].display().to_string();

    // Another drive, with a user of the same name, takes over the address.
    let other = TestEnv::new();
    let other_server = other.start();
    add_user(&other, "anna");
    world.proxy.redirect(Some(other_server.address()));
    let login = laptop.log_in("anna").ok();
    assert!(
        login
            .stderr
            .contains(&format!("{cache}: it may have unsent")),
        "{login}"
    );
    laptop.assert_inherits_nothing();
    other_server.stop();

    world.reconnect();
    laptop.log_in("admin").ok();
    laptop.assert_inherits_nothing();
    for command in [&["push"][..], &["mount", &laptop.url, "mount"]] {
        let rejected = laptop.run(&[command, &["--data", &cache]].concat());
        assert!(rejected.stderr.contains("another account"), "{rejected}");
    }

    let new_address = Proxy::start(world.server().address());
    laptop.url = format!("http://{}", new_address.address());
    laptop.log_in("anna").ok();
    laptop.while_mounted(|_| {
        laptop.run(&["push", "mount", "--send-held", "--wait"]).ok();
    });
    assert_eq!(world.get("diary"), b"secret");
    world.shut_down(Vec::new());
}

#[test]
fn logout_keeps_held_changes_and_a_new_user_of_the_same_name_does_not_get_them() {
    let Some(world) = World::new() else { return };
    let laptop = Laptop::of_anna(&world);
    laptop.write_offline(&world);
    laptop.log_out();
    world.reconnect();
    laptop.log_in("anna").ok();
    laptop.assert_logout_keeps_diary("the server lacks, such as diary");

    world
        .server_env
        .run(&["user", "remove", "anna"], TIMEOUT_SECS)
        .ok();
    add_user(&world.server_env, "anna");
    laptop.log_in("anna").ok();
    laptop.assert_inherits_nothing();
    world.shut_down(Vec::new());
}

#[test]
fn another_user_logs_the_first_out_unless_a_mount_is_running() {
    let Some(world) = World::new() else { return };
    let laptop = Laptop::of_anna(&world);
    let token = laptop.env.token();
    laptop.while_mounted(|_| {
        let rejected = laptop.log_in("admin");
        assert!(
            rejected.code() == 1 && rejected.stderr.contains("still in use"),
            "{rejected}"
        );
    });
    assert_eq!(laptop.env.token(), token);

    laptop.log_in("admin").ok();
    assert!(laptop.caches().is_empty());
    let devices = world
        .server()
        .client()
        .ok("GET", "/api/devices", &[], b"")
        .json();
    assert_eq!(devices["items"].as_array().map(Vec::len), Some(1));
    world.shut_down(Vec::new());
}

/// Publishes `films` at `to`, and returns how many mirrors the device has for published folders.
fn publish_and_count_mirrors(laptop: &Laptop, to: &str) -> usize {
    laptop.run(&["publish", "films", to]).ok();
    let _process = run_folders(&mut laptop.command(&[]));
    laptop.run(&["push", "films", "--wait"]).ok();

    let known = KnownProjects::read(&laptop.caches()[0]).expect("the list is read");
    known.publications.len()
}

#[test]
fn the_state_of_synced_and_published_folders_belongs_to_one_account() {
    let Some(world) = World::new() else { return };
    let laptop = Laptop::of_anna(&world);
    for folder in ["notes", "films"] {
        fs::create_dir(laptop.env.path(folder)).expect("the folder is created");
    }
    let sync = || laptop.run(&["sync", "notes", "home/notes"]);
    sync().ok();
    assert_eq!(publish_and_count_mirrors(&laptop, "home/films"), 1);

    let login = laptop.log_in("admin").ok();
    assert!(
        login.stderr.contains("/notes") && login.stderr.contains("/films"),
        "{login}"
    );
    let rejected = sync();
    assert!(rejected.stderr.contains("another user"), "{rejected}");
    assert!(laptop.run(&["folders"]).ok().stdout.contains("No folders"));

    laptop.log_in("anna").ok();
    sync().ok();
    assert_eq!(publish_and_count_mirrors(&laptop, "home/films"), 1);
    world.shut_down(Vec::new());
}

#[test]
fn a_published_folder_keeps_its_state_when_its_project_is_renamed() {
    let Some(world) = World::new() else { return };
    let laptop = Laptop::of_anna(&world);
    fs::create_dir(laptop.env.path("films")).expect("the folder is created");
    let publish = |to| publish_and_count_mirrors(&laptop, to);
    assert_eq!(publish("private/films"), 1);

    let mut anna = Client::new(world.server().address(), "anna", PASSWORD);
    rename_project(&mut anna, "private", "mine");
    assert_eq!(
        ["mine/films", "mine/other", "home/films"].map(publish),
        [1, 2, 3]
    );
    world.shut_down(Vec::new());
}

#[test]
fn a_login_at_another_address_says_that_the_device_has_moved() {
    let Some(world) = World::new() else { return };
    let mut laptop = Laptop::of_anna(&world);
    assert_eq!(laptop.log_in("anna").ok().stderr, "");

    laptop.url = format!("http://{}", world.server().address());
    let login = laptop.log_in("anna").ok();
    assert!(login.stderr.contains("moved this device"), "{login}");
    world.shut_down(Vec::new());
}

#[test]
fn a_cache_of_a_newer_version_stays_untouched() {
    let Some(world) = World::new() else { return };
    let laptop = Laptop::of_anna(&world);
    laptop.write_offline(&world);
    world.reconnect();
    let cache = laptop.caches().remove(0);
    let format = fs::read(cache.join("format")).expect("the cache has a version");
    fs::write(cache.join("format"), "1000").expect("it is written");

    laptop.assert_rejects(&cache, || laptop.run(&["mount", &laptop.url, "mount"]));
    laptop.assert_rejects(&cache, || laptop.log_out());
    let status = laptop.run(&["status"]);
    assert!(
        status.stdout.contains("may have unsent changes"),
        "{status}"
    );

    fs::write(cache.join("format"), format).expect("it is written");
    laptop.while_mounted(|home| {
        assert_eq!(fs::read(home.join("diary")).expect("it is read"), b"secret");
    });
}

#[test]
fn the_logins_of_a_newer_version_are_reported_and_stay_untouched() {
    let Some(world) = World::new() else { return };
    let laptop = Laptop::of_anna(&world);
    let logins = laptop.env.path("home/.config/larder/servers");
    fs::write(logins.join("format"), "1000").expect("it is written");

    laptop.assert_rejects(&logins, || laptop.run(&["mount", &laptop.url, "mount"]));
    laptop.assert_rejects(&logins, || laptop.log_in("anna"));
    laptop.assert_rejects(&logins, || laptop.log_out());
    let status = laptop.run(&["status"]);
    assert!(status.stdout.contains("newer version"), "{status}");
}
