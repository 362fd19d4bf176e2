//! `larder sync` and `rclone bisync` make the same of the same changes, if none is in conflict.

use super::{DAV, Device, LIMIT_S, assert_same};
use crate::support::disk::text;
use crate::support::server::{PASSWORD, Place, Server};
use crate::support::{process, setting, skip};
use larder_testkit::Random;
use std::fs;
use std::path::Path;
use std::process::Command;

/// The folder of rclone at the server.
const OTHER: &str = "/dav/home/bisync";
const FILES: u64 = 40;
const FOLDERS: u64 = 3;
/// Number of times that users change files, and both programs synchronise them.
const ROUNDS: usize = 3;

/// What a user does with the file at `path`.
#[derive(Clone, Copy)]
struct Change<'a> {
    path: &'a str,
    /// A new content.
    text: &'a str,
    /// A free path.
    to: &'a str,
    kind: u64,
}

impl Change<'_> {
    /// Does it on the device, or at the server in the folder `remote`. Returns the path of the file then, or
    /// `None` if it was deleted.
    fn make(&self, device: &Device, server: &Server, remote: &str) -> Option<String> {
        let Self { path, text, to, kind } = *self;
        let [there, free] = [path, to].map(|path| format!("{remote}/{path}"));
        let mut client = server.client();
        match kind {
            0 => device.write(path, text),
            1 => fs::remove_file(device.path(path)).expect("the file is removed"),
            2 => fs::rename(device.path(path), device.path(to)).expect("the file is renamed"),
            3 => drop(client.ok("PUT", &there, &[], text.as_bytes())),
            4 => drop(client.ok("DELETE", &there, &[], b"")),
            5 => drop(client.ok("MOVE", &there, &[("Destination", &free)], b"")),
            _ => {}
        }
        match kind {
            1 | 4 => None,
            2 | 5 => Some(to.to_owned()),
            _ => Some(path.to_owned()),
        }
    }
}

fn rclone(program: &str, home: &Path, server: &Server, arguments: &[&str]) {
    let hidden = process::ok(program, &["obscure", PASSWORD], LIMIT_S).stdout;
    let mut command = Command::new(program);
    command.args(arguments).env("HOME", home).env("RCLONE_CONFIG", "/dev/null");
    command.env("RCLONE_WEBDAV_URL", format!("http://{}/dav/home", server.address()));
    command.env("RCLONE_WEBDAV_VENDOR", "owncloud").env("RCLONE_WEBDAV_USER", "admin");
    process::run(command.env("RCLONE_WEBDAV_PASS", hidden.trim()), LIMIT_S).ok();
}

#[test]
fn rclone_bisync_makes_the_same_of_the_same_changes() {
    let program = setting("LARDER_TEST_RCLONE").filter(|program| Path::new(program).is_file());
    let Some(program) = program else { return skip("LARDER_TEST_RCLONE names no program: run tests/run") };
    let place = Place::new();
    let server = place.start();
    let mut client = server.client();
    let [ours, theirs] = [(); 2].map(|()| Device::new(server.address()));
    let folder = theirs.path("");
    let bisync = |option: &str| {
        let arguments = ["bisync", text(&folder), ":webdav:bisync", option];
        rclone(&program, &place.path("home"), &server, &arguments);
    };
    let mut paths: Vec<String> = (0..FILES).map(|n| format!("{}/{n}", n % FOLDERS)).collect();
    for device in [&ours, &theirs] {
        for folder in 0..FOLDERS {
            fs::create_dir(device.path(&folder.to_string())).expect("the folder is created");
            // rclone leaves out empty folders.
            device.write(&format!("{folder}/kept"), "kept");
        }
        paths.iter().for_each(|path| device.write(path, path));
    }
    ours.sync(&[]);
    client.ok("MKCOL", OTHER, &[], b"");
    bisync("--resync");

    let mut random = Random::seeded();
    for round in 0..ROUNDS {
        let change = |(number, path): (usize, &String)| {
            // rclone compares sizes and times, and these to the second.
            let text = format!("{number} {}", "changed ".repeat(round + 1));
            let to = format!("{}/moved-{round}-{number}", random.below(FOLDERS));
            let what = Change { path, text: &text, to: &to, kind: random.below(8) };
            what.make(&theirs, &server, OTHER);
            what.make(&ours, &server, DAV)
        };
        paths = paths.iter().enumerate().filter_map(change).collect();
        ours.sync(&["--max-delete", "100"]);
        bisync("--force");
        assert_same(&ours, &theirs);
        let found = paths.iter().filter(|path| ours.path(path).is_file()).count();
        assert_eq!(found, paths.len(), "round {round}");
    }
    rclone(&program, &place.path("home"), &server, &["check", ":webdav:docs", ":webdav:bisync"]);
}
