//! Runs the last stage of the Dockerfile in a clean chroot, because a container engine may not be
//! available. The image's real file system takes a large download, so `packaging/check` tests that.

use super::TIMEOUT_SECS;
use super::clean_root::CleanRoot;
use super::deb::package;
use crate::support::namespace::Namespace;
use crate::support::process::{run, signal};
use crate::support::server::LineProcess;
use crate::support::skip;
use std::process::Command;

const DOCKERFILE: &str = include_str!("../../../../Dockerfile");
const COMPOSE_FILE: &str = include_str!("../../../../compose.yaml");

/// Returns the arguments of each `instruction` in the last stage of the Dockerfile.
fn instructions(instruction: &str) -> Vec<&'static str> {
    let (_, stage) = DOCKERFILE
        .rsplit_once("\nFROM ")
        .expect("the Dockerfile has a stage");
    stage
        .lines()
        .filter_map(|line| line.strip_prefix(instruction)?.strip_prefix(' '))
        .collect()
}

#[test]
fn the_dockerfile_uses_the_supported_rust_version() {
    assert!(DOCKERFILE.contains(concat!("/rust:", env!("CARGO_PKG_RUST_VERSION"), "-")));
}

#[test]
fn the_dockerfile_starts_a_server() {
    let [user, volume, port] = ["USER", "VOLUME", "EXPOSE"].map(|name| instructions(name)[0]);
    assert!(COMPOSE_FILE.contains(&format!("target: {volume}\n")));
    assert!(COMPOSE_FILE.contains(&format!(":{port}\"]")));

    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let Some(package) = package(folder.path()) else {
        return;
    };
    let Some(network) = Namespace::new() else {
        return skip("no network namespace can be created");
    };
    let root = CleanRoot::with_packages(&[]);
    run(
        Command::new("dpkg-deb")
            .arg("--extract")
            .arg(package)
            .arg(root.path("")),
        TIMEOUT_SECS,
    )
    .ok();
    let (uid, gid) = user.split_once(':').expect("the user has a group");
    run(
        &mut root.command(&["install", "-d", "-o", uid, "-g", gid, volume]),
        TIMEOUT_SECS,
    )
    .ok();

    let mut arguments = vec![
        "setpriv",
        "--reuid",
        uid,
        "--regid",
        gid,
        "--clear-groups",
        "env",
        "-i",
    ];
    for assignments in instructions("ENV") {
        arguments.extend(assignments.split(' '));
    }
    for list in [instructions("ENTRYPOINT"), instructions("CMD")].concat() {
        arguments.extend(serde_json::from_str::<Vec<&str>>(list).expect("the text is valid JSON"));
    }
    let server = LineProcess::start(&mut network.enter(&root.command(&arguments)));
    assert!(server.line(TIMEOUT_SECS).starts_with("Browser "));
    assert!(server.line(TIMEOUT_SECS).contains("password "));
    while !server.line(TIMEOUT_SECS).starts_with("Ready") {}
    let url = format!("https://{}:{port}/healthz", network.address());
    let response = run(
        Command::new("curl").args(["-fsS", "--insecure", &url]),
        TIMEOUT_SECS,
    );
    assert_eq!(response.stdout.trim(), "ok", "{response}");
    signal(server.id(), libc::SIGTERM);
    assert!(server.exit_status().success());
}
