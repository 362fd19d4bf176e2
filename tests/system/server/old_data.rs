//! Opens data directories that an earlier build wrote, to catch accidental changes of the stored formats.
//! `old_data/make` creates them, and shows what they contain.

use crate::support;
use crate::support::process::ok;
use crate::support::server::Place;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;

/// The server's address when they were made.
const ADDRESS: &str = "127.0.0.1:49180";
/// Time limit of a command and of all mounts of a place, in seconds.
const LIMIT_S: u64 = 300;

/// Unpacks the archive into a new place. `data` becomes its data directory.
pub fn unpack(place: Place, data: &str) -> Place {
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/server/old_data/drives.tar.gz");
    let folder = place.path("").display().to_string();
    ok("tar", &["-xzf", archive, "--xattrs", "-C", &folder], LIMIT_S);
    fs::rename(place.path(data), place.data()).expect("the directory is renamed");
    // The history must not end before the test sees it.
    place.configured("history-days = 36500\n")
}

/// Compares names, kinds, contents, modes, times, links and extended attributes.
#[track_caller]
fn assert_same(one: &Path, other: &Path) {
    let [one, other] = [one, other].map(|path| format!("{}/", path.display()));
    let arguments = ["-rlptHXc", "--specials", "--delete", "--dry-run", "--itemize-changes", &one, &other];
    let differences = ok("rsync", &arguments, LIMIT_S).stdout;
    assert!(differences.is_empty(), "{differences}");
}

#[test]
fn drives_of_earlier_versions_are_whole() {
    if let Some(why) = support::lacking(true, &["fusermount3", "rsync"]) {
        return support::skip(&why);
    }
    for data in ["plain", "encrypted"] {
        let place = unpack(Place::new().mounted(LIMIT_S), data);
        let key = place.path("key").display().to_string();
        let place = if data == "encrypted" { place.with(&["--encryption-key", &key]) } else { place };
        let server = place.start();
        assert_same(&place.path("expected"), &place.mount());
        for command in ["scrub", "rebuild", "gc"] {
            place.run(&["admin", command], LIMIT_S).ok();
            assert_same(&place.path("expected"), &place.mount());
        }
        if data == "plain" {
            place.run(&["restore", "/versions.txt", "--version", "1"], LIMIT_S).ok();
            place.run(&["restore", "/deleted"], LIMIT_S).ok();
            for (file, text) in [("versions.txt", "one\n"), ("deleted/file.txt", "deleted with its folder\n")]
            {
                assert_eq!(fs::read_to_string(place.mount().join(file)).expect(file), text);
            }
        }
        server.stop();
        place.assert_no_panic();
    }
}

/// Replaces the address of the server in a file.
fn replace_address(file: &Path, address: SocketAddr) {
    let text = fs::read_to_string(file).expect("the file is read");
    fs::write(file, text.replace(ADDRESS, &address.to_string())).expect("the file is written");
}

#[test]
fn devices_of_earlier_versions_send_what_they_kept() {
    if let Some(why) = support::lacking(true, &["fusermount3", "rsync"]) {
        return support::skip(&why);
    }
    let home = unpack(Place::new().mounted(LIMIT_S), "plain");
    let device = unpack(Place::new().mounted(LIMIT_S), "device");
    let server = home.start();
    let address = server.address();
    // The device's token is in a file that is named after the address.
    let servers = device.path("device-home/.config/larder/servers");
    let token = |port: u16| servers.join(format!("http-127.0.0.1_3A{port}.json"));
    fs::rename(token(49180), token(address.port())).expect("the file is renamed");
    replace_address(&token(address.port()), address);
    replace_address(&device.data().join("origin.json"), address);
    fs::remove_dir(device.path("home")).expect("the home is empty");
    fs::rename(device.path("device-home"), device.path("home")).expect("the file is renamed");

    let mounted = device.mount_home(address).unwrap_or_else(|why| panic!("{why}\n{}", device.log()));
    device.run(&["admin", "push", &device.mount().display().to_string(), "--wait"], LIMIT_S).ok();
    for (file, text) in [("unsent.txt", "written offline\n"), ("unsent/versions.txt", "three\n")] {
        assert_eq!(fs::read_to_string(home.mount().join(file)).expect(file), text);
    }
    assert_same(&home.mount(), &device.mount());
    device.run(&["admin", "scrub"], LIMIT_S).ok();
    mounted.stop();
    server.stop();
    device.assert_no_panic();
    home.assert_no_panic();
}
