//! Opens data directories written by an earlier build, to catch accidental changes to the on-disk formats.
//! The script `old_data/make` creates these fixtures and shows what they contain.

use crate::support;
use crate::support::process::ok;
use crate::support::server::TestEnv;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;

/// The server's address when the fixtures were created.
const ADDRESS: &str = "127.0.0.1:49180";
/// Timeout in seconds for a command, and for all mounts of a `TestEnv`.
const TIMEOUT_SECS: u64 = 300;

/// Unpacks the fixtures into a new `TestEnv`, and makes the fixture `fixture` its data directory.
pub fn unpack(env: TestEnv, fixture: &str) -> TestEnv {
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/server/old_data/drives.tar.gz");
    let folder = env.path("").display().to_string();
    ok("tar", &["-xzf", archive, "--xattrs", "-C", &folder], TIMEOUT_SECS);
    fs::rename(env.path(fixture), env.data_dir()).expect("the directory is renamed");
    // The history must not expire before the test sees it.
    env.with_config("history-days = 36500\n")
}

/// Compares names, kinds, contents, modes, times, links and extended attributes.
#[track_caller]
fn assert_same(one: &Path, other: &Path) {
    let [one, other] = [one, other].map(|path| format!("{}/", path.display()));
    let arguments = ["-rlptHXc", "--specials", "--delete", "--dry-run", "--itemize-changes", &one, &other];
    let differences = ok("rsync", &arguments, TIMEOUT_SECS).stdout;
    assert!(differences.is_empty(), "{differences}");
}

#[test]
fn drives_from_earlier_versions_are_intact() {
    if let Some(reason) = support::missing_requirement(true, &["fusermount3", "rsync"]) {
        return support::skip(&reason);
    }
    for fixture in ["plain", "encrypted"] {
        let env = unpack(TestEnv::new().with_mount(TIMEOUT_SECS), fixture);
        let key = env.path("key").display().to_string();
        let env = if fixture == "encrypted" { env.with_args(&["--encryption-key", &key]) } else { env };
        let server = env.start();
        assert_same(&env.path("expected"), &env.mount_point());
        for command in ["scrub", "rebuild", "gc"] {
            env.run(&["admin", command], TIMEOUT_SECS).ok();
            assert_same(&env.path("expected"), &env.mount_point());
        }
        if fixture == "plain" {
            env.run(&["restore", "/versions.txt", "--version", "1"], TIMEOUT_SECS).ok();
            env.run(&["restore", "/deleted"], TIMEOUT_SECS).ok();
            for (file, text) in [("versions.txt", "one\n"), ("deleted/file.txt", "deleted with its folder\n")]
            {
                assert_eq!(fs::read_to_string(env.mount_point().join(file)).expect(file), text);
            }
        }
        server.stop();
        env.assert_no_panic();
    }
}

/// Replaces the address of the server in a file.
fn replace_address(file: &Path, address: SocketAddr) {
    let text = fs::read_to_string(file).expect("the file is read");
    fs::write(file, text.replace(ADDRESS, &address.to_string())).expect("the file is written");
}

#[test]
fn devices_from_earlier_versions_push_pending_changes() {
    if let Some(reason) = support::missing_requirement(true, &["fusermount3", "rsync"]) {
        return support::skip(&reason);
    }
    let server_env = unpack(TestEnv::new().with_mount(TIMEOUT_SECS), "plain");
    let device = unpack(TestEnv::new().with_mount(TIMEOUT_SECS), "device");
    let server = server_env.start();
    let address = server.address();
    // The device's token file is named after the server's address.
    let servers = device.path("device-home/.config/larder/servers");
    let token_file = |port: u16| servers.join(format!("http-127.0.0.1_3A{port}.json"));
    fs::rename(token_file(49180), token_file(address.port())).expect("the file is renamed");
    replace_address(&token_file(address.port()), address);
    replace_address(&device.data_dir().join("origin.json"), address);
    fs::remove_dir(device.path("home")).expect("the home is empty");
    fs::rename(device.path("device-home"), device.path("home")).expect("the file is renamed");

    let mounted = device.mount_home(address).unwrap_or_else(|reason| panic!("{reason}\n{}", device.log()));
    device.run(&["push", &device.mount_point().display().to_string(), "--wait"], TIMEOUT_SECS).ok();
    for (file, text) in [("unsent.txt", "written offline\n"), ("unsent/versions.txt", "three\n")] {
        assert_eq!(fs::read_to_string(server_env.mount_point().join(file)).expect(file), text);
    }
    assert_same(&server_env.mount_point(), &device.mount_point());
    device.run(&["admin", "scrub"], TIMEOUT_SECS).ok();
    mounted.stop();
    server.stop();
    device.assert_no_panic();
    server_env.assert_no_panic();
}
