//! Daemonizes a command: the process re-executes itself as a child, waits until the child is ready,
//! and returns.
//!
//! The child's stdout is a pipe to the parent. The child prints the same lines as a foreground
//! server would, and then closes the pipe, which unblocks the parent. If the child exits before it
//! is ready, the command fails with the child's exit code.

use larder_core::{Error, Result};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Child, Command, ExitCode, Stdio};

/// Environment variable that marks the child.
const CHILD_ENV_VAR: &str = "LARDER_DAEMON_CHILD";

/// Returns true if this process is the background child.
#[expect(
    clippy::disallowed_methods,
    reason = "only the program itself reads the environment"
)]
pub fn is_child() -> bool {
    std::env::var_os(CHILD_ENV_VAR).as_deref() == Some(OsStr::new("1"))
}

/// Starts the child with additional environment `variables`, and waits until it is ready or has
/// exited.
pub fn start(variables: &[(&str, String)]) -> Result<ExitCode> {
    let io_error = |e| Error::io("starting the background process", e);
    let binary = std::env::current_exe().map_err(io_error)?;
    let mut child = Command::new(binary)
        .args(std::env::args_os().skip(1))
        .envs(variables.iter().cloned())
        .env(CHILD_ENV_VAR, "1")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(io_error)?;

    let mut output = String::new();
    if let Some(mut stdout) = child.stdout.take() {
        stdout.read_to_string(&mut output).map_err(io_error)?;
    }
    let _ = std::io::stdout().write_all(output.as_bytes());
    if output.lines().any(is_ready_line) {
        return Ok(ExitCode::SUCCESS);
    }

    let status = child.wait().map_err(io_error)?;
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    Ok(ExitCode::from(code.unwrap_or(1)))
}

/// Starts `command` as a background child, and waits until it is ready or has exited. The child
/// keeps running at least until the result is dropped, so that the caller can give it work.
///
/// # Errors
/// `Unavailable` if the child has failed, in which case it has printed the reason.
pub fn start_for_command(command: &mut Command) -> Result<Child> {
    let io_error = |e| Error::io("starting the background process", e);
    command
        .env(CHILD_ENV_VAR, "1")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut child = command.spawn().map_err(io_error)?;

    let stdout = child.stdout.take().expect("the output is piped");
    let output = std::io::read_to_string(stdout).map_err(io_error)?;
    if !output.lines().any(is_ready_line) && !child.wait().map_err(io_error)?.success() {
        return Err(Error::unavailable("the background process did not start"));
    }
    Ok(child)
}

/// Keeps `guard` until the parent has dropped the result of [`start_for_command`], or has died.
pub(crate) fn keep_for_parent(guard: impl Send + 'static) -> Result<()> {
    let wait = move || {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        drop(guard);
    };
    let thread = std::thread::Builder::new().name("larder-parent".to_owned());
    thread
        .spawn(wait)
        .map(drop)
        .map_err(|e| Error::io("starting a thread", e))
}

/// Returns true if `line` is the final line that a process prints once it is ready, in text or JSON
/// form. The JSON check cannot match inside a string value, because quotes are escaped there.
pub fn is_ready_line(line: &str) -> bool {
    line.starts_with("Ready") || line.contains("\"ready\":true")
}

/// Moves the child into a new session, so that it survives when the terminal closes. Must run
/// before anything else.
pub fn detach() {
    // Fails only for a process group leader, which a child never is.
    let _ = rustix::process::setsid();
}

/// Closes the pipe to the parent, which lets the parent return, and redirects stderr to the file
/// `log`. Call this in the child once it is ready.
pub fn detach_from_parent(log: &Path) -> Result<()> {
    let io_error = |e| Error::io(format!("log {}", log.display()), e);
    let file = File::options()
        .create(true)
        .append(true)
        .open(log)
        .map_err(io_error)?;
    let null = File::options()
        .read(true)
        .write(true)
        .open("/dev/null")
        .map_err(io_error)?;
    rustix::stdio::dup2_stderr(file.as_fd()).map_err(|e| io_error(e.into()))?;
    rustix::stdio::dup2_stdout(null.as_fd()).map_err(|e| io_error(e.into()))
}
