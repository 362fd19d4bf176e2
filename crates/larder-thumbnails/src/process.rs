//! Spawns the child process that decodes one image. The child is the current binary, run under a different
//! name, and its entry point is in `decoder`. It reads the content from standard input and writes the
//! thumbnail to standard output.

use crate::{ThumbnailSize, ThumbnailSource};
use larder_core::{Error, Result, stop};
use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

/// The `argv[0]` by which the child process recognizes its role.
pub(crate) const PROCESS_NAME: &str = "larder-thumbnail";

/// The maximum output read from a child process, in bytes. A PNG of 1024 by 1024 pixels can be up to 8 MiB.
const MAX_OUTPUT_BYTES: u64 = 16 << 20;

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
    command.arg0(PROCESS_NAME).arg(task).env_clear().stdout(Stdio::piped()).stderr(Stdio::null());
    command
}

/// Returns a thumbnail of the image that `write_input` writes, or `None` if the child process could not
/// generate one.
pub(crate) fn generate(
    size: ThumbnailSize,
    write_input: impl FnOnce(&mut dyn Write) -> Result<()>,
) -> Result<Option<Vec<u8>>> {
    let mut command = command(&size.pixels().to_string());
    let started = command.stdin(Stdio::piped()).spawn();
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
    to.write_all(bytes).map_err(|e| Error::io("making a thumbnail", e))
}

/// Collects a child process's output until it exits. Returns `None` if the process fails or writes nothing.
pub(crate) fn collect_output(mut decoder: DecoderProcess) -> Result<Option<Vec<u8>>> {
    let to_error = |e| Error::io("making a thumbnail", e);
    let mut bytes = Vec::new();
    let stdout = decoder.0.stdout.take().expect("stdout is piped");
    // If the process writes more than the limit, it fails, because the pipe is closed.
    stdout.take(MAX_OUTPUT_BYTES).read_to_end(&mut bytes).map_err(to_error)?;
    let status = decoder.0.wait().map_err(to_error)?;
    if !status.success() {
        tracing::debug!(%status, "no thumbnail for this content");
    }
    Ok(Some(bytes).filter(|bytes| status.success() && !bytes.is_empty()))
}
