//! Tests a mount whose threads cannot get their own descriptors for the FUSE connection, as under
//! qemu-user.

#![cfg(target_os = "linux")]

use crate::support::server::{LineProcess, TestEnv, binary};
use crate::support::{is_root, missing_requirement, skip};
use std::fs;
use std::process::Command;

const TIMEOUT_SECS: u64 = 120;

#[test]
fn a_mount_works_without_the_clone_ioctl() {
    let privilege = (!is_root()).then(|| "only root can mount while being traced".to_owned());
    if let Some(reason) = missing_requirement(true, &["strace"]).or(privilege) {
        return skip(&reason);
    }
    let env = TestEnv::new().with_mount(TIMEOUT_SECS);
    let mut command = Command::new("strace");
    command.args([
        "-f",
        "-P",
        "/dev/fuse",
        "-e",
        "trace=ioctl",
        "-e",
        "inject=ioctl:error=ENOTTY",
        "-o",
    ]);
    command
        .arg(env.path("trace"))
        .args([binary(), "up", "--listen", "127.0.0.1:0", "--data"]);
    command
        .args([env.data_dir(), env.mount_point()])
        .env("HOME", env.path("home"));
    let server = LineProcess::start(&mut command);
    while !server.line(TIMEOUT_SECS).starts_with("Ready") {}
    fs::write(env.project_root().join("file"), "content").expect("the file is written");
    env.run(&["stop"], TIMEOUT_SECS).ok();
    assert!(server.exit_status().success());
    assert!(
        !env.project_root().join("file").exists(),
        "the file went to the drive"
    );
    assert!(
        fs::read_to_string(env.path("trace"))
            .expect("the trace is read")
            .contains("INJECTED")
    );
}
