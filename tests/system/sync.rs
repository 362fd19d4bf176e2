//! Tests `larder sync` with a real server. `larder-sync/tests/suite/folder` tests the same logic
//! with an in-process server.

#![cfg(target_os = "linux")]

mod bisync;
mod caseless_disk;
mod durable;
mod fat_names;
mod kept;
mod kills;
mod names;
mod overlay;
mod private;
mod times;
mod tree;
mod unison;
mod watch;
mod writes;

use crate::support::disk::{SmallDisk, text};
use crate::support::mount::can_mount;
use crate::support::process::{self, ProcessOutput};
use crate::support::proxy::Proxy;
use crate::support::server::{Server, TestEnv};
use crate::support::{is_root, missing_requirement, skip};
use caseless_disk::CaselessDisk;
use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

/// The remote folder, and its WebDAV path for other clients.
const REMOTE: &str = "home/docs";
const DAV: &str = "/dav/home/docs";
/// Time limit of a sync run, in seconds.
const TIMEOUT_SECS: u64 = 120;

/// A device with a synced folder.
struct Device {
    env: TestEnv,
}

impl Device {
    /// Returns a device of the server at `address`.
    fn new(address: SocketAddr) -> Self {
        let env = TestEnv::new();
        env.log_in(address);
        fs::create_dir(env.path("folder")).expect("the folder is created");
        Self { env }
    }

    fn path(&self, path: &str) -> PathBuf {
        self.env.path("folder").join(path)
    }

    fn command(&self, options: &[&str]) -> Command {
        let folder = self.path("");
        self.env
            .command(&[&["sync", text(&folder), REMOTE], options].concat())
    }

    fn run(&self, options: &[&str]) -> ProcessOutput {
        process::run(&mut self.command(options), TIMEOUT_SECS)
    }

    /// Runs a sync, which must succeed, and returns its JSON report.
    #[track_caller]
    fn sync(&self, options: &[&str]) -> Value {
        let output = self.run(&[options, &["--json"]].concat()).ok();
        serde_json::from_str(&output.stdout)
            .unwrap_or_else(|e| panic!("invalid JSON ({e}): {output}"))
    }

    fn write(&self, path: &str, content: &str) {
        fs::write(self.path(path), content).expect("the file is written");
    }

    #[track_caller]
    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap_or_else(|e| panic!("{path}: {e}"))
    }
}

/// Panics unless both devices have the same files.
#[track_caller]
fn assert_same(one: &Device, other: &Device) {
    let excludes = ["-x", ".larder-sync*", "-x", ".larder-trash"];
    let [one, other] = [one, other].map(|device| device.path(""));
    let arguments = [
        &["-r", "--no-dereference"],
        &excludes[..],
        &[text(&one), text(&other)],
    ]
    .concat();
    process::ok("diff", &arguments, TIMEOUT_SECS);
}

#[test]
fn syncs_changes_in_both_directions() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    let device = Device::new(server.address());
    device.write("a", "from here");
    let planned = device.sync(&["--dry-run"]);
    assert_eq!(
        planned,
        json!([{ "step": "send", "path": "a", "to": null }])
    );
    assert_eq!(device.sync(&[])["sent"], 1);
    assert_eq!(
        client.ok("GET", &format!("{DAV}/a"), &[], b"").text(),
        "from here"
    );

    client.ok("PUT", &format!("{DAV}/b"), &[], b"from there");
    fs::rename(device.path("a"), device.path("moved")).expect("the file is renamed");
    let output = device.sync(&[]);
    assert_eq!(
        [
            &output["received"],
            &output["renamed"],
            &output["sent_bytes"]
        ],
        [1, 1, 0]
    );
    assert_eq!(device.read("b"), "from there");
    assert_eq!(
        client.ok("GET", &format!("{DAV}/moved"), &[], b"").text(),
        "from here"
    );
    assert_eq!(device.run(&[]).ok().stdout, "Nothing to do\n");

    fs::remove_file(device.path("b")).expect("the file is removed");
    assert_eq!(device.sync(&["--keep-deleted"])["kept"], 1);
    client.ok("GET", &format!("{DAV}/b"), &[], b"");
    assert_eq!(device.sync(&[])["deleted"], 1);
    assert_eq!(
        client
            .send("GET", &format!("{DAV}/b"), &[], b"")
            .expect("the server responds")
            .status,
        404
    );
    server.stop();
    env.assert_no_panic();
}

#[test]
fn logins_and_caches_are_never_synced() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let home = device.env.path("home");
    let private = [".config/larder/servers", ".local/share/larder-devices"];
    fs::create_dir_all(home.join(private[1]).join("host/home")).expect("the folder is created");
    fs::write(home.join("letter"), "from here").expect("the file is written");
    device
        .env
        .run(&["sync", text(&home), "home/all"], TIMEOUT_SECS)
        .ok();
    let mut client = server.client();
    assert_eq!(
        client.ok("GET", "/dav/home/all/letter", &[], b"").text(),
        "from here"
    );
    for folder in private {
        let found = client.send("GET", &format!("/dav/home/all/{folder}/"), &[], b"");
        assert_eq!(found.expect("the server responds").status, 404, "{folder}");
    }
    server.stop();
    env.assert_no_panic();
}

#[test]
fn conflicts_are_listed_and_resolved() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    let device = Device::new(server.address());
    device.write("a.txt", "old");
    device.sync(&[]);
    device.write("a.txt", "device");
    client.ok("PUT", &format!("{DAV}/a.txt"), &[], b"server");
    assert_eq!(device.sync(&[])["conflicts"], json!(["a.txt"]));
    assert_eq!(device.read("a.txt"), "server");

    let folder = device.path("");
    let listed = device.env.json(&["conflicts", text(&folder)], TIMEOUT_SECS);
    assert_eq!(listed.as_array().map(Vec::len), Some(1), "{listed}");
    let file = device.path("a.txt");
    device
        .env
        .json(&["conflicts", text(&file), "--keep", "copy"], TIMEOUT_SECS);
    assert_eq!(device.read("a.txt"), "device");
    assert_eq!(
        device.env.json(&["conflicts", text(&folder)], TIMEOUT_SECS),
        json!([])
    );
    device.sync(&[]);
    assert_eq!(
        client.ok("GET", &format!("{DAV}/a.txt"), &[], b"").text(),
        "device"
    );
}

#[test]
fn a_restored_server_is_rejected_until_the_user_agrees() {
    let env = TestEnv::new();
    let server = env.start();
    let proxy = Proxy::start(server.address());
    let device = Device::new(proxy.address());
    device.write("a", "a");
    device.sync(&[]);
    server.stop();
    let [data, backup] = [env.data_dir(), env.path("backup")];
    process::ok("cp", &["-a", text(&data), text(&backup)], TIMEOUT_SECS);

    let server = env.start();
    proxy.redirect(Some(server.address()));
    device.write("b", "b");
    device.sync(&[]);
    server.stop();
    fs::remove_dir_all(&data).expect("the folder is removed");
    fs::rename(&backup, &data).expect("the backup is restored");
    let server = env.start_restored();
    proxy.redirect(Some(server.address()));

    let rejected = device.run(&[]);
    assert!(
        rejected.code() == 1 && rejected.stderr.contains("--start-over"),
        "{rejected}"
    );
    assert_eq!(device.sync(&["--start-over"])["deleted"], 0);
    assert_eq!(device.read("b"), "b");
    assert_eq!(
        server
            .client()
            .ok("GET", &format!("{DAV}/b"), &[], b"")
            .text(),
        "b"
    );
}

#[test]
fn start_over_does_not_reuse_ids_the_server_forgot() {
    let env = TestEnv::new();
    let server = env.start();
    let proxy = Proxy::start(server.address());
    let device = Device::new(proxy.address());
    server.stop();
    let [data, backup] = [env.data_dir(), env.path("backup")];
    process::ok("cp", &["-a", text(&data), text(&backup)], TIMEOUT_SECS);

    let server = env.start();
    proxy.redirect(Some(server.address()));
    // Use up several ID ranges. The server expects to grant about one range per minute, so it
    // grants these ahead of its clock, and forgets them when it is restored.
    for name in ["a", "b", "c", "d"] {
        let other = Device::new(proxy.address());
        other.write(name, name);
        other.sync(&[]);
    }
    device.write("own", "own");
    device.sync(&[]);
    server.stop();
    fs::remove_dir_all(&data).expect("the folder is removed");
    fs::rename(&backup, &data).expect("the backup is restored");
    let server = env.start_restored();
    proxy.redirect(Some(server.address()));
    device.sync(&["--start-over"]);
    assert_eq!(
        server
            .client()
            .ok("GET", &format!("{DAV}/own"), &[], b"")
            .text(),
        "own"
    );
}

#[test]
fn corrupted_data_never_becomes_a_file() {
    let env = TestEnv::new();
    let server = env.start();
    let proxy = Proxy::start(server.address());
    let device = Device::new(proxy.address());
    device.sync(&[]);
    // The proxy corrupts only long responses, so the content must not compress too well.
    let content = larder_core::hex::encode(&larder_testkit::Random::seeded().bytes(100_000));
    server
        .client()
        .ok("PUT", &format!("{DAV}/a"), &[], content.as_bytes());
    proxy.corrupt_content(true);
    let output = device.run(&[]);
    assert!(output.code() != 0 && !device.path("a").exists(), "{output}");
    proxy.corrupt_content(false);
    device.sync(&[]);
    assert_eq!(device.read("a"), content);
}

/// Wraps `command` so that `program` runs it with these options.
fn wrap_command(program: &str, options: &[&str], command: &Command) -> Command {
    let mut wrapped = Command::new(program);
    wrapped
        .args(options)
        .arg(command.get_program())
        .args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => wrapped.env(name, value),
            None => wrapped.env_remove(name),
        };
    }
    wrapped
}

#[test]
fn syncs_many_files_with_a_low_descriptor_limit() {
    let env = TestEnv::new();
    let server = env.start();
    let [one, other] = [(); 2].map(|()| Device::new(server.address()));
    (0..300).for_each(|number| one.write(&number.to_string(), "a"));
    one.sync(&[]);
    process::run(
        &mut wrap_command("prlimit", &["--nofile=200"], &other.command(&[])),
        TIMEOUT_SECS,
    )
    .ok();
    assert_same(&one, &other);
}

/// Runs `larder sync` subject to file permissions, even if the test runs as root.
fn run_as_user(device: &Device, options: &[&str]) -> ProcessOutput {
    let mut command = device.command(options);
    if is_root() {
        command = wrap_command(
            "setpriv",
            &["--bounding-set=-dac_override,-dac_read_search"],
            &command,
        );
    }
    process::run(&mut command, TIMEOUT_SECS)
}

/// Makes a synced folder unreadable, runs `larder sync`, and checks that the run reports `reason`
/// and deletes nothing on the server.
#[track_caller]
fn assert_kept_if_unreadable(device: &Device, server: &Server, reason: &str) {
    fs::create_dir(device.path("secret")).expect("the folder is created");
    device.write("secret/a", "a");
    device.write("b", "b");
    device.sync(&[]);
    // This changes only the folder's mtime on the server.
    for method in ["PUT", "DELETE"] {
        server
            .client()
            .ok(method, &format!("{DAV}/secret/passing"), &[], b"");
    }
    fs::set_permissions(device.path("secret"), fs::Permissions::from_mode(0o000))
        .expect("the mode is changed");
    let output = run_as_user(device, &["--max-delete", "100"]);
    let reported = format!("Not synced: secret: {reason}");
    assert!(
        output.code() == 1 && output.stdout.contains(&reported),
        "{output}"
    );
    server
        .client()
        .ok("GET", &format!("{DAV}/secret/a"), &[], b"");
    // Restore access, so that the folder can be cleaned up with the test's other files.
    fs::set_permissions(device.path("secret"), fs::Permissions::from_mode(0o700))
        .expect("the mode is changed");
}

#[test]
fn unreadable_folder_is_not_treated_as_deleted() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    assert_kept_if_unreadable(&device, &server, "Permission denied");
}

#[test]
fn a_file_arrives_in_a_folder_that_cannot_be_read() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let inbox = device.path("inbox");
    fs::create_dir(&inbox).expect("the folder is created");
    device.sync(&[]);
    server
        .client()
        .ok("PUT", &format!("{DAV}/inbox/a"), &[], b"a");
    fs::set_permissions(&inbox, fs::Permissions::from_mode(0o300)).expect("the mode is changed");
    let output = run_as_user(&device, &[]);
    assert!(output.stdout.contains("received 1 "), "{output}");
    fs::set_permissions(&inbox, fs::Permissions::from_mode(0o700)).expect("the mode is changed");
    assert_eq!(device.read("inbox/a"), "a");
}

#[test]
fn a_file_that_is_damaged_on_the_server_holds_up_no_other_file() {
    let env = TestEnv::new();
    let server = env.start();
    let [one, other] = [(); 2].map(|()| Device::new(server.address()));
    let photo = larder_testkit::Random::seeded().bytes(1 << 20);
    fs::write(one.path("photo"), &photo).expect("the file is written");
    one.write("text", "text");
    one.sync(&[]);
    crate::server::maintenance::flip_bit(&env, &photo);

    let output = other.run(&[]);

    assert!(
        output.code() == 1 && output.stdout.contains("damaged on the server"),
        "{output}"
    );
    assert!(!other.path("photo").exists());
    assert_eq!(other.read("text"), "text");
}

#[test]
fn damaged_folder_is_not_treated_as_deleted() {
    if !can_mount() {
        return;
    }
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let _disk = CaselessDisk::mount(&device.env.path("disk"), &device.path(""));
    assert_kept_if_unreadable(&device, &server, "Input/output error");
}

#[test]
fn full_disk_loses_nothing_and_the_next_run_resumes() {
    if let Some(reason) = missing_requirement(false, &["mount", "umount"]) {
        return skip(&reason);
    }
    if !is_root() {
        return skip("only root can mount a small disk");
    }
    let env = TestEnv::new();
    let server = env.start();
    let [one, other] = [(); 2].map(|()| Device::new(server.address()));
    let disk = SmallDisk::mount(other.path(""));
    one.write("large", "old");
    one.sync(&[]);
    other.sync(&[]);
    assert!(disk.fill(), "the disk has almost no room left");
    one.write("large", &"new".repeat(100_000));
    (0..100).for_each(|number| one.write(&number.to_string(), &"content".repeat(1000)));
    one.sync(&[]);
    let output = other.run(&[]);
    assert!(
        output.code() == 1 && output.stdout.contains("Not synced: large"),
        "{output}"
    );
    assert_eq!(other.read("large"), "old");
    disk.grow();
    other.sync(&[]);
    assert_same(&one, &other);
}

#[test]
fn trash_gives_way_to_a_download_but_only_if_that_helps() {
    if !is_root() {
        return skip("only root can mount a small disk");
    }
    let env = TestEnv::new();
    let server = env.start();
    let [one, other] = [(); 2].map(|()| Device::new(server.address()));
    let _disk = SmallDisk::with_size(other.path(""), 32);
    let mut random = larder_testkit::Random::seeded();
    let mut write = |device: &Device, name: &str, mib: usize| {
        let path = device.path(name);
        fs::create_dir_all(path.parent().expect("it has a parent")).expect("it is created");
        fs::write(path, random.bytes(mib << 20)).expect("it is written");
    };
    write(&one, "letter", 1);
    one.sync(&[]);
    other.sync(&[]);

    let trashed =
        ["2020-01-01 120000", "2020-01-02 120000"].map(|run| format!(".larder-trash/{run}/db"));
    write(&other, &trashed[0], 20);
    write(&other, &trashed[1], 2);
    let kept = || trashed.clone().map(|name| other.path(&name).exists());

    write(&one, "film", 40);
    one.sync(&[]);
    assert_eq!(other.run(&[]).code(), 1);
    assert_eq!(kept(), [true, true]);

    write(&one, "film", 12);
    one.sync(&[]);
    other.sync(&[]);
    assert_eq!(kept(), [false, true]);
}

#[test]
fn a_long_run_shows_its_progress_on_a_terminal() {
    if let Some(reason) = missing_requirement(false, &["script"]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    fs::write(
        device.path("film"),
        larder_testkit::Random::seeded().bytes(3 << 20),
    )
    .expect("it is written");
    device.sync(&["--dry-run"]);
    device
        .env
        .run(&["limit", "--up", "1MiB/s"], TIMEOUT_SECS)
        .ok();
    let slow = device.command(&[]);
    let output = process::run(&mut process::on_terminal(&slow), TIMEOUT_SECS).ok();
    assert!(output.stdout.contains("Syncing"), "{output}");
}

#[test]
fn following_the_hint_discards_a_held_change() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    device.write("a", "intact");
    device.sync(&[]);

    let devices = env.json(&["access", "list"], TIMEOUT_SECS);
    let id = devices[0]["id"].as_str().expect("there is an id");
    env.run(&["access", "remove", id], TIMEOUT_SECS).ok();
    device.write("a", "encrypted");
    device.env.log_in(server.address());
    let held = device.run(&[]);
    assert!(held.stderr.contains("--start-over"), "{held}");

    fs::remove_file(device.path("a")).expect("the file is removed");
    assert_eq!(device.sync(&["--send-held", "--start-over"])["sent"], 0);
    assert_eq!(device.read("a"), "intact");
}

#[test]
fn git_sees_neither_the_marker_nor_the_trash() {
    if let Some(reason) = missing_requirement(false, &["git"]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let folder = device.path("");
    let git = |arguments: &[&str]| {
        process::ok(
            "git",
            &[&["-C", text(&folder)], arguments].concat(),
            TIMEOUT_SECS,
        )
        .stdout
    };
    git(&["init", "--quiet"]);
    device.write("thesis", "draft");
    device.write("secret", "secret");
    device.sync(&[]);
    server
        .client()
        .ok("DELETE", &format!("{DAV}/secret"), &[], b"");
    assert_eq!(device.sync(&[])["deleted"], 1);

    assert_eq!(git(&["status", "--porcelain"]), "?? thesis\n");
    git(&["clean", "--force", "-d", "--exclude=thesis"]);
    device.sync(&[]);
}
