//! Tests POSIX behavior on a mount, call by call, where no third-party suite covers it.

#![cfg(target_os = "linux")]

mod acl;
mod attributes;
mod files;
mod folders;
mod frontends;
mod huge_folder;
mod locks;
mod names;
mod replaced;
mod sparse;
mod xattrs;

use crate::support;
use rustix::io::Errno;

/// Returns the errno of a failed call.
fn errno<T: std::fmt::Debug>(result: std::io::Result<T>) -> i32 {
    result
        .expect_err("the call fails")
        .raw_os_error()
        .expect("it is an OS error")
}

/// Runs a shell script as the user `nobody`, with `mount` as its working directory. Returns true if
/// it succeeded.
fn as_nobody(mount: &support::mount::TestMount, script: &str) -> bool {
    let output = std::process::Command::new("setpriv")
        .args([
            "--reuid=65534",
            "--regid=65534",
            "--clear-groups",
            "sh",
            "-ec",
            script,
        ])
        .current_dir(mount.path(""))
        .output()
        .expect("setpriv runs");
    println!("{script}: {}", String::from_utf8_lossy(&output.stderr));
    output.status.success()
}

/// Returns the number of an [`Errno`], to compare with [`errno`].
const fn raw(errno: Errno) -> i32 {
    errno.raw_os_error()
}
