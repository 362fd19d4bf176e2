//! Runs the pjdfstest suite on the mount of `larder up`, as root and with access for other users. Whatever
//! passes on ext4 must pass here.

#![cfg(target_os = "linux")]

use crate::support::server::Place;
use crate::support::{found, is_root, lacking, process, skip};
use std::collections::BTreeSet;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

/// Two users for the tests, and the time after which timestamps differ: a nanosecond here, a tick of 4 ms on
/// ext4.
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

/// Gives the suite the maximum number of hard links. For FUSE file systems, glibc's pathconf(3) returns 127,
/// which the suite reads as unknown. Source: posix/fpathconf.c and sysdeps/unix/sysv/linux/pathconf.c of
/// glibc.
const LINK_MAX: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <unistd.h>

long pathconf(const char *path, int name) {
    long (*next)(const char *, int) = (long (*)(const char *, int))dlsym(RTLD_NEXT, "pathconf");
    return name == _PC_LINK_MAX ? 65000 : next(path, name);
}
"#;

/// Skipped tests. Thirteen need a file system that can be remounted read-only, and two need a second file
/// system. On ext4 in /tmp they are skipped, too.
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
const LIMIT_S: u64 = 1000;

#[test]
fn pjdfstest_passes_as_on_ext4() {
    let Some(program) = found("pjdfstest") else { return skip("pjdfstest is not installed") };
    if !is_root() {
        return skip("pjdfstest acts as several users, which only root can");
    }
    if let Some(why) = lacking(true, &["cc"]) {
        return skip(&why);
    }
    let place = Place::new().mounted(LIMIT_S + 60);
    let server = place.start();
    let configuration = place.path("pjdfstest.toml");
    std::fs::write(&configuration, CONFIGURATION).expect("the file is written");
    // The other users need access to these folders.
    for folder in [place.path(""), place.mount()] {
        std::fs::set_permissions(folder, Permissions::from_mode(0o777)).expect("mode was changed");
    }
    let source = place.path("link_max.c");
    let library = place.path("link_max.so");
    std::fs::write(&source, LINK_MAX).expect("the file is written");
    let compiled = Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).status();
    assert!(compiled.expect("the compiler runs").success());
    let mut command = Command::new(program);
    command
        .env("LD_PRELOAD", library)
        .arg("-c")
        .arg(configuration)
        .arg("-p")
        .arg(place.mount())
        .current_dir(place.mount());
    let done = process::run(&mut command, LIMIT_S);
    let lines = || done.stdout.lines().filter_map(|line| line.rsplit_once(char::is_whitespace));
    let ended = |how: &str| lines().filter(|line| line.1 == how).map(|line| line.0.trim()).collect();
    let passed: BTreeSet<&str> = ended("ok");
    let skipped: BTreeSet<&str> = ended("skipped");
    // Show only failures, with their reasons; hundreds of tests pass.
    let failures: Vec<&str> = done.stdout.lines().filter(|line| !line.ends_with(" ok")).collect();
    assert_eq!(done.code(), 0, "{}\n{}", failures.join("\n"), done.stderr);
    assert_eq!(skipped, BTreeSet::from(SKIPPED));
    assert_eq!(passed.len(), CASES - SKIPPED.len());
    server.stop();
    place.assert_no_panic();
}
