//! Runs the pjdfstest suite on the mount of `larder up`, as root and with access for other users.
//! Whatever passes on ext4 must pass here.

#![cfg(target_os = "linux")]

use crate::support::server::TestEnv;
use crate::support::{find_program, is_root, is_scaled_up, missing_requirement, process, skip};
use std::collections::BTreeSet;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

/// Configures two test users, and a sleep long enough for timestamps to differ. Their resolution is
/// a nanosecond here, and a 4 ms tick on ext4.
const CONFIGURATION: &str = r#"
[features]
posix_fallocate = {}
rename_ctime = {}
utime_now = {}
utimensat = {}
[settings]
naptime = 0.02
[dummy_auth]
entries = [["nobody", "nogroup"], ["daemon", "daemon"]]
"#;

/// Gives the suite the maximum number of hard links. For FUSE file systems, glibc's pathconf(3)
/// returns 127, which the suite reads as unknown. Source: posix/fpathconf.c and
/// sysdeps/unix/sysv/linux/pathconf.c of glibc. Only a scaled-up run does this, because making
/// 65,000 links takes longer than all other cases. `posix::names` tests the same limit quickly.
const LINK_MAX_SHIM: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <unistd.h>

long pathconf(const char *path, int name) {
    long (*next)(const char *, int) = (long (*)(const char *, int))dlsym(RTLD_NEXT, "pathconf");
    return name == _PC_LINK_MAX ? 65000 : next(path, name);
}
"#;

/// Skipped tests. Thirteen need a file system that can be remounted read-only, and two need a
/// second file system. On ext4 in /tmp they are skipped, too.
const SKIPPED: [&str; 15] = [
    "chmod::erofs_named",
    "chown::erofs_named",
    "chown::lchown::erofs_named",
    "link::erofs_named",
    "link::exdev_target",
    "mkdir::erofs_new_file",
    "mkfifo::erofs_new_file",
    "open::erofs_named",
    "open::erofs_new_file",
    "rename::erofs_named",
    "rename::exdev_target",
    "rmdir::erofs_named",
    "symlink::erofs_new_file",
    "truncate::erofs_named",
    "unlink::erofs_named",
];
/// Number of tests in the suite.
const CASES: usize = 398;
/// Time limit, in seconds. On an idle machine the suite takes 12 s.
const TIMEOUT_S: u64 = 1000;

#[test]
fn pjdfstest_passes_as_on_ext4() {
    let Some(program) = find_program("pjdfstest") else {
        return skip("pjdfstest is not installed");
    };
    if !is_root() {
        return skip("pjdfstest acts as several users, which only root can");
    }
    if let Some(reason) = missing_requirement(true, &["cc"]) {
        return skip(&reason);
    }
    let env = TestEnv::new()
        .with_mount(TIMEOUT_S + 60)
        .with_args(&["-o", "allow_other"]);
    let server = env.start();
    let configuration = env.path("pjdfstest.toml");
    std::fs::write(&configuration, CONFIGURATION).expect("the file is written");
    // The other users need access to these folders.
    for folder in [env.path(""), env.project_root()] {
        std::fs::set_permissions(folder, Permissions::from_mode(0o777)).expect("mode was changed");
    }
    let mut command = Command::new(program);
    let mut expected_skips = BTreeSet::from(SKIPPED);
    if is_scaled_up() {
        let source = env.path("link_max.c");
        let library = env.path("link_max.so");
        std::fs::write(&source, LINK_MAX_SHIM).expect("the file is written");
        let compiled = Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .args([&library, &source])
            .status();
        assert!(compiled.expect("the compiler runs").success());
        command.env("LD_PRELOAD", library);
    } else {
        expected_skips.insert("link::link_count_max");
    }
    command
        .arg("-c")
        .arg(configuration)
        .arg("-p")
        .arg(env.project_root())
        .current_dir(env.project_root());
    let output = process::run(&mut command, TIMEOUT_S);
    let lines = || {
        output
            .stdout
            .lines()
            .filter_map(|line| line.rsplit_once(char::is_whitespace))
    };
    let with_outcome = |outcome: &str| {
        lines()
            .filter(|line| line.1 == outcome)
            .map(|line| line.0.trim())
            .collect()
    };
    let passed: BTreeSet<&str> = with_outcome("ok");
    let skipped: BTreeSet<&str> = with_outcome("skipped");
    // Show only failures, with their reasons; hundreds of tests pass.
    let failures: Vec<&str> = output
        .stdout
        .lines()
        .filter(|line| !line.ends_with(" ok"))
        .collect();
    assert_eq!(
        output.code(),
        0,
        "{}\n{}",
        failures.join("\n"),
        output.stderr
    );
    assert_eq!(skipped, expected_skips);
    assert_eq!(passed.len(), CASES - expected_skips.len());
    server.stop();
    env.assert_no_panic();
}
