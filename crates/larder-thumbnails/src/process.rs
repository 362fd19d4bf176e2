//! Spawns the child process that decodes one image. The child is the current binary, run under a
//! different name, and its entry point is in `decoder`. It reads the content from standard input
//! and writes the thumbnail to standard output.

use crate::{ThumbnailSize, ThumbnailSource};
use larder_core::{Error, Result, stop};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use std::io::{self, Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// The `argv[0]` by which the child process recognizes its role.
pub(crate) const PROCESS_NAME: &str = "larder-thumbnail";
/// The argument after the size that tells the child process to ignore the image's orientation.
pub(crate) const UPRIGHT: &str = "upright";
/// The argument after the size that tells the child process to decode the thumbnail in a JPEG's
/// Exif data.
pub(crate) const EMBEDDED: &str = "embedded";
/// The exit status of a child process that cannot enter its sandbox or execute its tool. The
/// dynamic linker uses the same status for a missing library.
pub(crate) const CANNOT_START: u8 = 127;

/// The wall clock limit of a child process. It is higher than the CPU limit because the process may
/// have to wait for a CPU on a busy machine.
const TIME_LIMIT: Duration = Duration::from_secs(60);
/// The maximum output read from a child process, in bytes. A PNG of 2048 by 2048 pixels can be up
/// to 32 MiB.
const MAX_OUTPUT_BYTES: u64 = 33 << 20;
/// The signals that content can cause, by crashing a decoder or by exceeding the limits of its
/// sandbox.
const CONTENT_SIGNALS: [i32; 8] = [
    libc::SIGABRT,
    libc::SIGSEGV,
    libc::SIGILL,
    libc::SIGTRAP,
    libc::SIGFPE,
    libc::SIGXCPU,
    libc::SIGXFSZ,
    libc::SIGPIPE,
];

/// A child process that is killed on drop.
pub(crate) struct DecoderProcess(pub(crate) Child);

impl Drop for DecoderProcess {
    fn drop(&mut self) {
        // Both calls fail only if the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns a command that runs the current binary as a child process for `task`.
pub(crate) fn command(task: &str) -> Command {
    // This link refers to the running binary even if an upgrade has replaced the file.
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0(PROCESS_NAME)
        .arg(task)
        .env_clear()
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    command
}

/// Returns a thumbnail of the image that `write_input` writes, or `None` if the image cannot be
/// decoded. `option` is [`UPRIGHT`] or [`EMBEDDED`].
///
/// # Errors
/// Errors from `write_input` and [`collect_output`].
pub(crate) fn generate(
    size: ThumbnailSize,
    option: Option<&str>,
    write_input: impl FnOnce(&mut dyn Write) -> Result<()>,
) -> Result<Option<Vec<u8>>> {
    let mut command = command(&size.pixels().to_string());
    let started = command.args(option).stdin(Stdio::piped()).spawn();
    let mut decoder = DecoderProcess(started.map_err(|e| Error::io("making a thumbnail", e))?);
    let mut input = decoder.0.stdin.take().expect("stdin is piped");
    write_input(&mut input)?;
    drop(input);
    collect_output(decoder)
}

/// Writes all of `content` to `to`.
///
/// # Errors
/// Errors from reading or writing, and from [`larder_core::stop::check`].
pub(crate) fn send(content: &dyn ThumbnailSource, to: &mut dyn Write) -> Result<()> {
    let mut offset = 0;
    while offset < content.size_bytes() {
        stop::check()?;
        let bytes = content.read(offset)?;
        offset += bytes.len() as u64;
        write(&bytes, to)?;
    }
    Ok(())
}

/// Writes bytes to a process.
pub(crate) fn write(bytes: &[u8], to: &mut dyn Write) -> Result<()> {
    to.write_all(bytes)
        .map_err(|e| Error::io("making a thumbnail", e))
}

/// Collects a child process's output until it exits. Returns `None` if the process rejects the
/// content.
///
/// # Errors
/// `Unavailable` if the process could not start or was killed, which says nothing about the
/// content.
pub(crate) fn collect_output(decoder: DecoderProcess) -> Result<Option<Vec<u8>>> {
    collect_within(decoder, TIME_LIMIT)
}

fn collect_within(mut decoder: DecoderProcess, time_limit: Duration) -> Result<Option<Vec<u8>>> {
    let (bytes, status) =
        wait(&mut decoder.0, time_limit).map_err(|e| Error::io("making a thumbnail", e))?;
    if status.code() == Some(CANNOT_START.into()) {
        tracing::warn!(
            "thumbnail decoder cannot start; check that the server may use seccomp and Landlock"
        );
        return Err(Error::unavailable("the thumbnail decoder cannot start"));
    }
    if status
        .signal()
        .is_some_and(|signal| !CONTENT_SIGNALS.contains(&signal))
    {
        tracing::warn!(%status, "thumbnail decoder was killed");
        return Err(Error::unavailable("the thumbnail decoder was killed"));
    }
    if !status.success() {
        tracing::debug!(%status, "no thumbnail for this content");
        return Ok(None);
    }
    Ok(if bytes.is_empty() { None } else { Some(bytes) })
}

/// Returns the output and exit status of a process, which is killed after `time_limit`. The timer
/// runs in the parent, where a compromised decoder cannot cancel it.
fn wait(child: &mut Child, time_limit: Duration) -> io::Result<(Vec<u8>, ExitStatus)> {
    let pid = Pid::from_child(child);
    let stdout = child.stdout.take().expect("stdout is piped");
    let mut bytes = Vec::new();

    std::thread::scope(|scope| {
        // Dropping `_running` stops the timer.
        let (_running, finished) = mpsc::channel::<()>();
        std::thread::Builder::new()
            .name("larder-decoder".to_owned())
            .spawn_scoped(scope, move || {
                if finished.recv_timeout(time_limit) == Err(RecvTimeoutError::Timeout) {
                    let _ = kill_process(pid, Signal::KILL);
                }
            })?;

        // If the process writes more than the limit, it fails, because the pipe is closed.
        stdout.take(MAX_OUTPUT_BYTES).read_to_end(&mut bytes)?;

        // Wait for the process to exit, but do not reap it yet (`NOWAIT`). Otherwise its PID could
        // be reused, and the timer could kill an unrelated process.
        rustix::io::retry_on_intr(|| {
            waitid(
                WaitId::Pid(pid),
                WaitIdOptions::EXITED | WaitIdOptions::NOWAIT,
            )
        })?;
        Ok::<_, io::Error>(())
    })?;

    Ok((bytes, child.wait()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ErrorKind;

    fn outcome(script: &str, time_limit: Duration) -> Result<Option<Vec<u8>>, ErrorKind> {
        let child = Command::new("sh")
            .args(["-c", script])
            .stdout(Stdio::piped())
            .spawn();
        collect_within(DecoderProcess(child.expect("the shell starts")), time_limit)
            .map_err(|e| e.kind())
    }

    #[test]
    fn a_failure_of_the_machine_is_not_blamed_on_the_content() {
        assert_eq!(outcome("printf a", TIME_LIMIT), Ok(Some(b"a".to_vec())));
        assert_eq!(outcome("printf a; exit 1", TIME_LIMIT), Ok(None));
        for script in ["exit 127", "kill -KILL $$", "kill -USR1 $$"] {
            assert_eq!(
                outcome(script, TIME_LIMIT),
                Err(ErrorKind::Unavailable),
                "{script}"
            );
        }
    }

    #[test]
    fn the_parent_enforces_the_time_limit() {
        for script in ["exec sleep 100", "exec sleep 100 >&-"] {
            assert_eq!(
                outcome(script, Duration::from_millis(50)),
                Err(ErrorKind::Unavailable),
                "{script}"
            );
        }
    }
}
