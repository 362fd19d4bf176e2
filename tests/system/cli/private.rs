//! Tests that a data directory is readable only by its owner.

use crate::support::http;
use crate::support::server::{LineProcess, TestEnv};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

fn mode(path: &Path) -> u32 {
    fs::symlink_metadata(path)
        .expect("the path exists")
        .permissions()
        .mode()
        & 0o777
}

fn walk(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder)
        .expect("the folder is listed")
        .map(|entry| entry.expect("the entry is readable").path());
    entries
        .flat_map(|path| {
            if path.is_dir() {
                [walk(&path), vec![path]].concat()
            } else {
                vec![path]
            }
        })
        .collect()
}

#[test]
fn existing_data_directory_is_made_private() {
    let env = TestEnv::new();
    fs::create_dir(env.data_dir()).expect("the folder is created");
    fs::set_permissions(env.data_dir(), Permissions::from_mode(0o755)).expect("mode was changed");
    let server = env.start();
    server.client().ok("PUT", "/dav/home/x", &[], b"x");
    assert_eq!(mode(&env.data_dir()), 0o700);
    assert!(env.log().contains("old_mode=0755"), "{}", env.log());
    let exposed: Vec<_> = walk(&env.data_dir())
        .into_iter()
        .filter(|path| mode(path) & 0o077 != 0)
        .collect();
    assert!(
        exposed.is_empty(),
        "files that others can read: {exposed:?}"
    );
    assert!(server.stop().success());
}

#[test]
fn directory_with_other_files_is_left_untouched() {
    let env = TestEnv::new();
    fs::create_dir(env.data_dir()).expect("the folder is created");
    fs::set_permissions(env.data_dir(), Permissions::from_mode(0o755)).expect("mode was changed");
    fs::write(env.data_dir().join("letter.txt"), "dear").expect("file was written");
    let rejected = env.run(&["up", "--no-mount", "--listen", "127.0.0.1:0"], 60);
    assert_eq!(rejected.code(), 1, "{rejected}");
    assert!(
        rejected.stderr.contains("choose an empty directory"),
        "{rejected}"
    );
    assert_eq!(mode(&env.data_dir()), 0o755);
    assert_eq!(
        walk(&env.data_dir()).len(),
        1,
        "a rejected start created files"
    );
}

#[test]
fn connections_leave_file_descriptors_for_commands() {
    let env = TestEnv::new();
    let server_command = env.command(&["up", "--no-mount", "--listen", "127.0.0.1:0", "--json"]);
    // The server raises its soft limit to the hard limit, and lets connections use half of it.
    let mut command = Command::new("prlimit");
    command
        .arg("--nofile=256:1024")
        .arg(server_command.get_program())
        .args(server_command.get_args());
    command.envs(
        server_command
            .get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    let server = LineProcess::start(&mut command);
    let ready: serde_json::Value =
        serde_json::from_str(&server.line(60)).expect("the text is valid JSON");
    let url = ready["url"].as_str().expect("there is a URL");
    let address = url
        .split('/')
        .nth(2)
        .and_then(|address| address.parse().ok())
        .expect("the URL has an address");
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", server.id()))
        .expect("the limits are read");
    let files = limits
        .lines()
        .find(|line| line.starts_with("Max open files"))
        .expect("the limit is listed");
    assert_eq!(files.split_whitespace().nth(3), Some("1024"), "{files}");
    let connections: Vec<_> = (0..1200)
        .map_while(|n| http::connect_from([127, 0, 6, (n / 50) as u8 + 1].into(), address).ok())
        .collect();
    let status = env.json(&["status"], 60);
    assert_eq!(
        status["pid"],
        server.id(),
        "with {} connections",
        connections.len()
    );
}
