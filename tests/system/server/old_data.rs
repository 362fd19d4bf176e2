//! Opens the drives, the device and the backup that each release wrote, as
//! `docs/guide/upgrading.md` promises. The script `old_data/make` creates these fixtures and shows
//! what they contain. The tests also run it with the current build, so that it keeps working.

use crate::support;
use crate::support::http::Client;
use crate::support::process::ok;
use crate::support::server::{PASSWORD, Server, TestEnv, binary};
use serde_json::Value;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;

/// The folder that contains one archive of fixtures per release.
const ARCHIVES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/server/old_data");
/// Ten years in seconds.
const TEN_YEARS_S: i64 = 3653 * 86_400;
/// The server's address when the fixtures were created.
const ADDRESS: &str = "127.0.0.1:49180";
/// Timeout in seconds for a command, and for all mounts of a `TestEnv`.
const TIMEOUT_SECS: u64 = 300;

/// The fixtures of one release, and the time at which they are opened.
struct Release {
    archive: String,
    clock_offset_s: i64,
}

impl Release {
    /// Unpacks the fixtures into a new `TestEnv` without a data directory.
    fn unpack(&self) -> TestEnv {
        let (clock, env) = TestEnv::new().with_mount(TIMEOUT_SECS).with_clock();
        clock.set(self.clock_offset_s);
        let folder = env.path("").display().to_string();
        ok(
            "tar",
            &["-xpzf", &self.archive, "--xattrs", "-C", &folder],
            TIMEOUT_SECS,
        );
        // The history must not expire before the test sees it.
        env.with_config("history-days = 36500\n")
    }

    /// Unpacks the fixtures into a new `TestEnv`, and makes `fixture` its data directory.
    fn open(&self, fixture: &str) -> TestEnv {
        let env = self.unpack();
        fs::rename(env.path(fixture), env.data_dir()).expect("the directory is renamed");
        env
    }
}

/// Runs `check` for the current build and every release, both now and ten years from now, which
/// shows that no fixture expires.
fn for_each_release(check: impl Fn(&Release)) {
    let programs = [
        "fusermount3",
        "rsync",
        "cc",
        "ip",
        "curl",
        "python3",
        "setfattr",
    ];
    if let Some(reason) = support::missing_requirement(true, &programs) {
        return support::skip(&reason);
    }

    let scratch = TestEnv::new();
    let current = scratch.path("current.tar.gz").display().to_string();
    ok(
        &format!("{ARCHIVES}/make"),
        &[binary(), &current],
        TIMEOUT_SECS,
    );

    let mut archives = vec![current];
    for name in support::remote::names(Path::new(ARCHIVES)) {
        if name.ends_with(".tar.gz") {
            archives.push(format!("{ARCHIVES}/{name}"));
        }
    }

    for archive in archives {
        for clock_offset_s in [0, TEN_YEARS_S] {
            eprintln!("opening {archive} with the clock {clock_offset_s} s ahead");
            check(&Release {
                archive: archive.clone(),
                clock_offset_s,
            });
        }
    }
}

#[track_caller]
fn read(file: &Path) -> String {
    fs::read_to_string(file).expect("the file is read")
}

/// Compares names, kinds, contents, modes, times, links and extended attributes.
#[track_caller]
fn assert_same(one: &Path, other: &Path) {
    let [one, other] = [one, other].map(|path| format!("{}/", path.display()));
    let arguments = [
        "-rlptHXc",
        "--specials",
        "--delete",
        "--dry-run",
        "--itemize-changes",
        &one,
        &other,
    ];
    let differences = ok("rsync", &arguments, TIMEOUT_SECS).stdout;
    assert!(differences.is_empty(), "{differences}");
}

/// Checks that every password and token still gives the access that it gave.
fn assert_access_is_intact(env: &TestEnv, server: &Server) {
    let login = read(&env.path("device-home/.config/larder/servers/http-127.0.0.1_3A49180.json"));
    let login: Value = serde_json::from_str(&login).expect("the login is valid JSON");
    let token = login["token"].as_str().expect("the login has a token");
    let people = format!(
        "owner admin {PASSWORD}\nowner admin {token}\n{}",
        read(&env.path("people"))
    );
    for line in people.lines() {
        let [role, user, secret] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else {
            panic!("expected a role, a user and a secret: {line}");
        };
        let mut client = Client::new(server.address(), user, secret);
        assert_eq!(
            client.ok("GET", "/dav/home/versions.txt", &[], b"").text(),
            "three\n",
            "{line}"
        );
        let written = client
            .send("PUT", "/dav/home/new.txt", &[], b"")
            .expect("the server responds")
            .status;
        let is_expected = if role == "viewer" {
            written == 403
        } else {
            [201, 204].contains(&written)
        };
        assert!(is_expected, "{line}: {written}");
        let photo = client
            .send("GET", "/dav/photos/beach.txt", &[], b"")
            .expect("the server responds");
        assert_eq!(
            photo.status,
            if user == "guest" { 404 } else { 200 },
            "{line}"
        );
    }
    Client::bearer(server.address(), token).ok("GET", "/api/v1/projects/home", &[], b"");
    let devices = env.json(&["access", "list"], TIMEOUT_SECS);
    let is_listed = |device: &Value| device["name"] == login["device"] && device["user"] == "admin";
    assert!(
        devices
            .as_array()
            .expect("there is a list")
            .iter()
            .any(is_listed),
        "{devices}"
    );
}

/// Checks the share link, the star and the history. Restores old files to do so.
fn assert_records_are_intact(env: &TestEnv, server: &Server) {
    let link = read(&env.path("share-link"));
    let (_, path) = link
        .trim()
        .split_once(ADDRESS)
        .expect("the link contains the address");
    let path = format!("{}/beach.txt", path.trim_end_matches('/'));
    assert_eq!(
        Client::anonymous(server.address())
            .ok("GET", &path, &[], b"")
            .text(),
        "sand\n"
    );
    let stars = server.client().ok("GET", "/api/stars", &[], b"").text();
    assert!(stars.contains("beach.txt"), "{stars}");
    env.run(
        &["restore", "/versions.txt", "--version", "1"],
        TIMEOUT_SECS,
    )
    .ok();
    env.run(&["restore", "/deleted"], TIMEOUT_SECS).ok();
    assert_eq!(read(&env.project_root().join("versions.txt")), "one\n");
    assert_eq!(
        read(&env.project_root().join("deleted/file.txt")),
        "deleted with its folder\n"
    );
}

#[test]
fn drives_from_earlier_versions_are_intact() {
    for_each_release(|release| {
        for fixture in ["plain", "encrypted"] {
            let env = release.open(fixture);
            let key = env.path("key").display().to_string();
            let env = if fixture == "encrypted" {
                env.with_args(&["--encryption-key", &key])
            } else {
                env
            };
            let server = env.start();
            assert_same(&env.path("expected"), &env.project_root());
            for command in [
                &["admin", "scrub"][..],
                &["admin", "rebuild"],
                &["admin", "gc", "--accept-clock"],
            ] {
                env.run(command, TIMEOUT_SECS).ok();
                assert_same(&env.path("expected"), &env.project_root());
            }
            if fixture == "plain" {
                assert_records_are_intact(&env, &server);
            }
            server.stop();
            env.assert_no_panic();
        }
    });
}

#[test]
fn old_users_and_devices_keep_their_access() {
    for_each_release(|release| {
        let env = release.open("plain");
        // The second start reads whatever the first one converted.
        for _ in 0..2 {
            let server = env.start();
            assert_access_is_intact(&env, &server);
            server.stop();
        }
        env.assert_no_panic();
    });
}

#[test]
fn backups_from_earlier_versions_are_restored_and_continued() {
    for_each_release(|release| {
        let env = release.unpack();
        let [backup, key] = ["backup", "key"].map(|name| env.path(name).display().to_string());
        let env = env.with_args(&[
            "--restore-from",
            &backup,
            "--backup-key",
            &key,
            "--take-over",
        ]);
        let server = env.start_restored();
        assert_same(&env.path("expected"), &env.project_root());
        let late = server.client().ok("GET", "/dav/photos/late.txt", &[], b"");
        assert_eq!(late.text(), "after the first backup\n");
        assert_access_is_intact(&env, &server);
        assert_records_are_intact(&env, &server);
        for command in ["run", "verify"] {
            env.run(&["backup", command], TIMEOUT_SECS).ok();
        }
        server.stop();
        env.assert_no_panic();
    });
}

/// Replaces the address of the server in a file.
fn replace_address(file: &Path, address: SocketAddr) {
    let text = fs::read_to_string(file).expect("the file is read");
    fs::write(file, text.replace(ADDRESS, &address.to_string())).expect("the file is written");
}

#[test]
fn devices_from_earlier_versions_keep_pins_and_push_pending_changes() {
    for_each_release(check_device);
}

fn check_device(release: &Release) {
    let address = SocketAddr::from(([127, 0, 0, 1], support::free_port()));
    let server_env = release.open("plain").on_port(address.port());
    let device = release.open("device");
    // The device's token file is named after the server's address.
    let servers = device.path("device-home/.config/larder/servers");
    let token_file = |port: u16| servers.join(format!("http-127.0.0.1_3A{port}.json"));
    fs::rename(token_file(49180), token_file(address.port())).expect("the file is renamed");
    replace_address(&token_file(address.port()), address);
    replace_address(&device.data_dir().join("origin.json"), address);
    fs::remove_dir(device.path("home")).expect("the home is empty");
    fs::rename(device.path("device-home"), device.path("home")).expect("the file is renamed");

    let mounted = device
        .mount_home(address)
        .unwrap_or_else(|reason| panic!("{reason}\n{}", device.log()));
    // The server is not running yet, so this comes from the device's own directory.
    assert_eq!(
        read(&device.project_root().join("folder/inner/file")),
        "linked\n"
    );
    let mount_point = device.project_root().display().to_string();
    let rules = device
        .run(&["rules", "list", "--in", &mount_point], TIMEOUT_SECS)
        .ok();
    assert!(
        rules
            .stdout
            .lines()
            .any(|rule| rule.contains("pin") && rule.contains("/folder")),
        "{rules}"
    );

    let server = server_env.start();
    device
        .run(&["push", &mount_point, "--wait"], TIMEOUT_SECS)
        .ok();
    for (file, text) in [
        ("unsent.txt", "written offline\n"),
        ("unsent/versions.txt", "three\n"),
    ] {
        assert_eq!(
            fs::read_to_string(server_env.project_root().join(file)).expect(file),
            text
        );
    }
    assert_same(&server_env.project_root(), &device.project_root());
    device.run(&["admin", "scrub"], TIMEOUT_SECS).ok();
    mounted.stop();
    server.stop();
    device.assert_no_panic();
    server_env.assert_no_panic();
}
