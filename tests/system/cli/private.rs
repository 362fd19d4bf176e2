//! Tests that only its user can read a data directory.

use crate::support::http;
use crate::support::server::{LineProcess, Place};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

fn mode(path: &Path) -> u32 {
    fs::symlink_metadata(path).expect("the path exists").permissions().mode() & 0o777
}

fn all_below(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder)
        .expect("the folder is listed")
        .map(|entry| entry.expect("the entry is readable").path());
    entries
        .flat_map(|path| if path.is_dir() { [all_below(&path), vec![path]].concat() } else { vec![path] })
        .collect()
}

#[test]
fn an_existing_data_directory_is_made_private() {
    let place = Place::new();
    fs::create_dir(place.data()).expect("the folder is created");
    fs::set_permissions(place.data(), Permissions::from_mode(0o755)).expect("mode was changed");
    let server = place.start();
    server.client().ok("PUT", "/dav/home/x", &[], b"x");
    assert_eq!(mode(&place.data()), 0o700);
    assert!(place.log().contains("old_mode=0755"), "{}", place.log());
    let open: Vec<_> = all_below(&place.data()).into_iter().filter(|path| mode(path) & 0o077 != 0).collect();
    assert!(open.is_empty(), "files that others can read: {open:?}");
    assert!(server.stop().success());
}

#[test]
fn a_directory_with_other_files_is_not_changed() {
    let place = Place::new();
    fs::create_dir(place.data()).expect("the folder is created");
    fs::set_permissions(place.data(), Permissions::from_mode(0o755)).expect("mode was changed");
    fs::write(place.data().join("letter.txt"), "dear").expect("file was written");
    let refused = place.run(&["up", "--no-mount", "--listen", "127.0.0.1:0"], 60);
    assert_eq!(refused.code(), 1, "{refused}");
    assert!(refused.stderr.contains("choose an empty directory"), "{refused}");
    assert_eq!(mode(&place.data()), 0o755);
    assert_eq!(all_below(&place.data()).len(), 1, "a refused start created files");
}

#[test]
fn connections_leave_file_descriptors_for_commands() {
    let place = Place::new();
    let served = place.command(&["up", "--no-mount", "--listen", "127.0.0.1:0", "--json"]);
    // The soft limit of a shell is raised to the hard limit, and connections may use half of that.
    let mut command = Command::new("prlimit");
    command.arg("--nofile=256:1024").arg(served.get_program()).args(served.get_args());
    command.envs(served.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let server = LineProcess::start(&mut command);
    let ready: serde_json::Value = serde_json::from_str(&server.line(60)).expect("the text is valid JSON");
    let url = ready["url"].as_str().expect("there is a URL");
    let address =
        url.split('/').nth(2).and_then(|address| address.parse().ok()).expect("there is an address");
    let limits =
        std::fs::read_to_string(format!("/proc/{}/limits", server.id())).expect("the limits are read");
    let files = limits.lines().find(|line| line.starts_with("Max open files")).expect("the limit is listed");
    assert_eq!(files.split_whitespace().nth(3), Some("1024"), "{files}");
    let open: Vec<_> = (0..1200)
        .map_while(|n| http::connect_from([127, 0, 6, (n / 50) as u8 + 1].into(), address).ok())
        .collect();
    let status = place.json(&["status"], 60);
    assert_eq!(status["pid"], server.id(), "with {} connections", open.len());
}
