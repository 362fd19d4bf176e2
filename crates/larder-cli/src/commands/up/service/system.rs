//! Runs system programs, as root or as the service's user.

use larder_core::{Error, Result};
use larder_system::shell::shell_quote;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

/// The user that the service runs as. See systemd/sysusers.conf.
pub const SERVICE_USER: &str = "larder";

/// Runs a program, and returns its output.
pub fn run(program: &str, arguments: &[&str]) -> Result<Vec<u8>> {
    // Some programs fail if their working directory is inaccessible.
    let output = Command::new(program)
        .current_dir("/")
        .args(arguments)
        .output()
        .map_err(|e| Error::io(program, e))?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(Error::unavailable(format!("{program} failed")).with_source(stderr))
}

/// Runs a command as the service's user, and returns its output.
pub fn run_as_service(command: &[&str]) -> Result<Vec<u8>> {
    let prefix = ["-u", SERVICE_USER, "--"];
    run("runuser", &[&prefix[..], command].concat())
}

/// Creates an empty file with the octal `mode`, and any missing folders, regardless of the umask.
pub fn create_empty_file(path: &str, mode: &str) -> Result<()> {
    run("install", &["-D", "-m", mode, "/dev/null", path])?;
    Ok(())
}

/// Checks that the service's user may enter all the folders above `path`.
///
/// # Errors
/// `Denied`, naming the outermost folder that is closed.
pub fn check_reachable(path: &Path) -> Result<()> {
    let is_closed =
        |folder: &&Path| run_as_service(&["test", "-x", &folder.to_string_lossy()]).is_err();
    let Some(closed) = path.ancestors().skip(1).take_while(is_closed).last() else {
        return Ok(());
    };
    Err(Error::denied(format!(
        "the service's user cannot reach {}",
        path.display()
    ))
    .with_hint(format!(
        "grant access with `sudo setfacl -m u:{SERVICE_USER}:x {}`",
        shell_quote(&closed.to_string_lossy())
    )))
}

/// Returns the mount point of the file system that contains `path`, which need not exist.
pub fn mount_point(path: &Path) -> &Path {
    let is_mount_point =
        |folder: &&Path| run("mountpoint", &["-q", &folder.to_string_lossy()]).is_ok();
    path.ancestors()
        .find(is_mount_point)
        .unwrap_or(Path::new("/"))
}

/// Returns true if `path` is not on the file system that holds /var/lib. The path need not exist.
pub fn is_on_other_disk(path: &Path) -> bool {
    let device = |path: &Path| {
        path.ancestors()
            .find_map(|folder| Some(folder.metadata().ok()?.dev()))
    };
    device(path) != device(Path::new("/var/lib"))
}

/// Creates the directory `path` for the service, unless it would be on the system disk, which
/// usually means that the intended disk is not mounted.
///
/// # Errors
/// `NotFound` for the system disk.
pub fn create_on_other_disk(path: &Path) -> Result<()> {
    let shown = path.to_string_lossy();
    if !is_on_other_disk(path) || mount_point(path) == Path::new("/") {
        return Err(
            Error::not_found(format!("{shown} would be created on the system disk"))
                .with_hint("check the path, and that its disk is mounted"),
        );
    }
    if !path.exists() {
        run("install", &["-d", &shown])?;
        // This fails on exFAT and SMB, where a mount option sets the owner. Callers check the
        // access.
        let _ = run("chown", &["-h", &format!("{SERVICE_USER}:"), &shown]);
    }
    Ok(())
}
