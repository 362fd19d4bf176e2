//! Starts the process that decodes one picture: this program, under another name. It gets the content through
//! its standard input, and writes the thumbnail to its standard output. `painter` is what it does.

use crate::{Content, Edge};
use larder_core::{Error, Result, stop};
use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

/// The first argument of the process (`argv[0]`), which marks it.
pub(crate) const NAME: &str = "larder-thumbnail";

/// The most that is read from a process, in bytes. A PNG of 1024 by 1024 pixels has up to 8 MiB.
const OUTPUT_MAX_BYTES: u64 = 16 << 20;

/// A process that ends with this value.
pub(crate) struct Painter(pub(crate) Child);

impl Drop for Painter {
    fn drop(&mut self) {
        // Both fail only if it has ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns a command that starts this program for `task`.
pub(crate) fn command(task: &str) -> Command {
    // This link leads to the running program, even if a new version has replaced its file.
    let mut command = Command::new("/proc/self/exe");
    command.arg0(NAME).arg(task).env_clear().stdout(Stdio::piped()).stderr(Stdio::null());
    command
}

/// Returns a thumbnail of a picture that `feed` writes, or `None` if the process could not make one.
pub(crate) fn paint(edge: Edge, feed: impl FnOnce(&mut dyn Write) -> Result<()>) -> Result<Option<Vec<u8>>> {
    let mut command = command(&edge.pixels().to_string());
    let started = command.stdin(Stdio::piped()).spawn();
    let mut painter = Painter(started.map_err(|e| Error::io("making a thumbnail", e))?);
    let mut input = painter.0.stdin.take().expect("it was asked for");
    feed(&mut input)?;
    drop(input);
    output(painter)
}

/// Writes a whole content.
///
/// # Errors
/// Errors of reading and writing it; those of [`larder_core::stop::check`].
pub(crate) fn send(content: &dyn Content, to: &mut dyn Write) -> Result<()> {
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

/// Returns what a process writes until it ends, or `None` if it fails.
pub(crate) fn output(mut painter: Painter) -> Result<Option<Vec<u8>>> {
    let failed = |e| Error::io("making a thumbnail", e);
    let mut made = Vec::new();
    let written = painter.0.stdout.take().expect("it was asked for");
    // A process that writes more fails, because the pipe is closed.
    written.take(OUTPUT_MAX_BYTES).read_to_end(&mut made).map_err(failed)?;
    let ended = painter.0.wait().map_err(failed)?;
    if !ended.success() {
        tracing::debug!(%ended, "no thumbnail of this content");
    }
    Ok(Some(made).filter(|made| ended.success() && !made.is_empty()))
}
