//! Tests that `larder sync` and `rclone bisync` produce the same result from the same
//! non-conflicting changes.

use super::{DAV, Device, TIMEOUT_SECS, assert_same};
use crate::support::disk::text;
use crate::support::server::{PASSWORD, Server, TestEnv};
use crate::support::{process, setting, skip};
use larder_testkit::Random;
use std::fs;
use std::path::Path;
use std::process::Command;

/// The remote folder that rclone syncs.
const BISYNC_DAV: &str = "/dav/home/bisync";
const FILES: u64 = 40;
const FOLDERS: u64 = 3;
/// Number of rounds in which users change files and both tools sync them.
const ROUNDS: usize = 3;

/// A user's change to the file at `path`.
#[derive(Clone, Copy)]
struct Change<'a> {
    path: &'a str,
    /// The new content, for a write.
    text: &'a str,
    /// An unused path, for a rename.
    to: &'a str,
    kind: u64,
}

impl Change<'_> {
    /// Applies the change on the device, or on the server in the folder `remote`. Returns the
    /// file's resulting path, or `None` if it was deleted.
    fn apply(&self, device: &Device, server: &Server, remote: &str) -> Option<String> {
        let Self {
            path,
            text,
            to,
            kind,
        } = *self;
        let [remote_path, remote_target] = [path, to].map(|path| format!("{remote}/{path}"));
        let mut client = server.client();
        match kind {
            0 => device.write(path, text),
            1 => fs::remove_file(device.path(path)).expect("the file is removed"),
            2 => fs::rename(device.path(path), device.path(to)).expect("the file is renamed"),
            3 => drop(client.ok("PUT", &remote_path, &[], text.as_bytes())),
            4 => drop(client.ok("DELETE", &remote_path, &[], b"")),
            5 => drop(client.ok(
                "MOVE",
                &remote_path,
                &[("Destination", &remote_target)],
                b"",
            )),
            _ => {}
        }
        match kind {
            1 | 4 => None,
            2 | 5 => Some(to.to_owned()),
            _ => Some(path.to_owned()),
        }
    }
}

fn rclone(rclone_path: &str, home: &Path, server: &Server, arguments: &[&str]) {
    let obscured = process::ok(rclone_path, &["obscure", PASSWORD], TIMEOUT_SECS).stdout;
    let mut command = Command::new(rclone_path);
    command
        .args(arguments)
        .env("HOME", home)
        .env("RCLONE_CONFIG", "/dev/null");
    command.env(
        "RCLONE_WEBDAV_URL",
        format!("http://{}/dav/home", server.address()),
    );
    command
        .env("RCLONE_WEBDAV_VENDOR", "owncloud")
        .env("RCLONE_WEBDAV_USER", "admin");
    process::run(
        command.env("RCLONE_WEBDAV_PASS", obscured.trim()),
        TIMEOUT_SECS,
    )
    .ok();
}

#[test]
fn results_match_rclone_bisync() {
    let rclone_path =
        setting("LARDER_TEST_RCLONE").filter(|rclone_path| Path::new(rclone_path).is_file());
    let Some(rclone_path) = rclone_path else {
        return skip("LARDER_TEST_RCLONE does not point to a binary: run tests/run");
    };
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    let [ours, theirs] = [(); 2].map(|()| Device::new(server.address()));
    let folder = theirs.path("");
    let bisync = |option: &str| {
        let arguments = ["bisync", text(&folder), ":webdav:bisync", option];
        rclone(&rclone_path, &env.path("home"), &server, &arguments);
    };
    let mut paths: Vec<String> = (0..FILES).map(|n| format!("{}/{n}", n % FOLDERS)).collect();
    for device in [&ours, &theirs] {
        for folder in 0..FOLDERS {
            fs::create_dir(device.path(&folder.to_string())).expect("the folder is created");
            // rclone does not sync empty folders, so keep one file in each.
            device.write(&format!("{folder}/kept"), "kept");
        }
        paths.iter().for_each(|path| device.write(path, path));
    }
    ours.sync(&[]);
    client.ok("MKCOL", BISYNC_DAV, &[], b"");
    bisync("--resync");

    let mut random = Random::seeded();
    for round in 0..ROUNDS {
        let change = |(number, path): (usize, &String)| {
            // Change the size, because rclone compares only sizes and times, and times only to the
            // second.
            let text = format!("{number} {}", "changed ".repeat(round + 1));
            let to = format!("{}/moved-{round}-{number}", random.below(FOLDERS));
            let edit = Change {
                path,
                text: &text,
                to: &to,
                kind: random.below(8),
            };
            edit.apply(&theirs, &server, BISYNC_DAV);
            edit.apply(&ours, &server, DAV)
        };
        paths = paths.iter().enumerate().filter_map(change).collect();
        ours.sync(&["--max-delete", "100"]);
        bisync("--force");
        assert_same(&ours, &theirs);
        let found = paths
            .iter()
            .filter(|path| ours.path(path).is_file())
            .count();
        assert_eq!(found, paths.len(), "round {round}");
    }
    rclone(
        &rclone_path,
        &env.path("home"),
        &server,
        &["check", ":webdav:docs", ":webdav:bisync"],
    );
}
