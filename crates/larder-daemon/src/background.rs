//! Runs a command in the background: the command starts itself again as a child, waits until the child is
//! ready, and returns.
//!
//! The child's standard output is a pipe to the parent. The child prints the same lines there as a server in
//! the foreground, and then closes the pipe, which ends the parent's wait. If the child exits before it is
//! ready, the command fails with the child's exit code.

use larder_core::{Error, Result};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

/// Environment variable that marks the child.
const MARK: &str = "LARDER_DAEMON_CHILD";

/// Returns true in the child.
#[expect(clippy::disallowed_methods, reason = "only the program itself reads the environment")]
pub fn is_child() -> bool {
    std::env::var_os(MARK).as_deref() == Some(OsStr::new("1"))
}

/// Starts the child and waits until it is ready or has exited.
pub fn start() -> Result<ExitCode> {
    let failed = |e| Error::io("going to the background", e);
    let program = std::env::current_exe().map_err(failed)?;
    let mut child = Command::new(program)
        .args(std::env::args_os().skip(1))
        .env(MARK, "1")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(failed)?;
    let mut said = String::new();
    if let Some(mut stdout) = child.stdout.take() {
        stdout.read_to_string(&mut said).map_err(failed)?;
    }
    let _ = std::io::stdout().write_all(said.as_bytes());
    if said.lines().any(says_ready) {
        return Ok(ExitCode::SUCCESS);
    }
    let status = child.wait().map_err(failed)?;
    Ok(ExitCode::from(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1)))
}

/// Returns true for the last line that a process prints when it is ready: text, or JSON, in which quotes
/// inside a string are escaped.
pub fn says_ready(line: &str) -> bool {
    line.starts_with("Ready") || line.contains("\"ready\":true")
}

/// Starts a new session in the child, so that closing a terminal does not end it. Must run before anything
/// else.
pub fn detach() {
    // Fails only for a process group leader, which a child never is.
    let _ = rustix::process::setsid();
}

/// Closes the pipe to the parent, which then returns. From then on the child logs to the file `log`. Call it
/// in the child, once it is ready.
pub fn detach_from_parent(log: &Path) -> Result<()> {
    let failed = |e| Error::io(format!("log {}", log.display()), e);
    let file = File::options().create(true).append(true).open(log).map_err(failed)?;
    let null = File::options().read(true).write(true).open("/dev/null").map_err(failed)?;
    rustix::stdio::dup2_stderr(file.as_fd()).map_err(|e| failed(e.into()))?;
    rustix::stdio::dup2_stdout(null.as_fd()).map_err(|e| failed(e.into()))
}
