//! The messages between a command and its device, one line of JSON each. Paths are escaped as in
//! [`TransferTarget::Local`].

use larder_client::Flow;
use larder_device_proto::{escape_bytes, unescape_bytes};
use larder_policy::{Gate, StreamClass};
use larder_rest_proto::{DeviceTransfer, TransferTarget};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use tokio::io::{AsyncWriteExt, BufReader, Lines};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

#[derive(Serialize, Deserialize)]
pub(super) enum FromCommand {
    /// Asks for the first [`FromDevice::Settings`].
    Hello,
    /// Adds or updates a transfer.
    Transfer(DeviceTransfer),
    /// Removes the transfer at this path.
    Finished(String),
    /// Asks for a [`FromDevice::Grant`] of at most `bytes`.
    Want {
        stream: u64,
        flow: Flow,
        class: StreamClass,
        bytes: usize,
    },
    /// Ends a stream.
    Close(u64),
}

#[derive(Serialize, Deserialize)]
pub(super) enum FromDevice {
    /// Sent whenever something may have changed.
    Settings {
        gate: Gate,
        limited: Limited,
        paused: Vec<String>,
        canceled: Vec<String>,
    },
    Grant {
        stream: u64,
        bytes: usize,
    },
}

/// The directions that have a limit. In the others, a command does not ask for bytes.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Limited {
    pub(super) up: bool,
    pub(super) down: bool,
}

/// Reads the next message. This is cancel safe.
pub(super) async fn read<T: DeserializeOwned>(
    lines: &mut Lines<BufReader<OwnedReadHalf>>,
) -> io::Result<T> {
    let line = lines.next_line().await?;
    Ok(serde_json::from_str(
        &line.ok_or(io::ErrorKind::UnexpectedEof)?,
    )?)
}

pub(super) async fn write(writer: &mut OwnedWriteHalf, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    writer.write_all(&line).await
}

/// Returns the escaped path, which identifies a transfer within its command.
pub(super) fn key(transfer: &DeviceTransfer) -> String {
    match &transfer.target {
        TransferTarget::Local { path } => path.clone(),
        TransferTarget::Node { .. } => transfer.path.clone(),
    }
}

pub(super) fn encode_path(path: impl AsRef<Path>) -> String {
    escape_bytes(path.as_ref().as_os_str().as_bytes())
}

pub(super) fn decode_path(text: impl AsRef<str>) -> io::Result<PathBuf> {
    let bytes = unescape_bytes(text.as_ref()).map_err(io::Error::other)?;
    Ok(OsString::from_vec(bytes).into())
}
