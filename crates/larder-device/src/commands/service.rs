//! The device's end of a command's connection.

use super::messages::{self, FromCommand, FromDevice, Limited, decode_path, encode_path};
use crate::meter::BandwidthMeter;
use larder_bandwidth::limiter::Limiter;
use larder_client::{RateLimiter, StreamLimiter};
use larder_core::ProjectNumber;
use larder_policy::StreamClass;
use larder_sync::{ControlListener, LocalTransfer, LocalTransfers, TransferControl};
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::Notify;

/// Serves a command until it disconnects, which removes its transfers from the list.
///
/// # Errors
/// `UnexpectedEof` when the command has ended, and other errors from the connection.
pub async fn serve(
    limiter: &Arc<Limiter>,
    transfers: &LocalTransfers,
    reader: OwnedReadHalf,
    mut writer: OwnedWriteHalf,
) -> io::Result<()> {
    let mut lines = BufReader::new(reader).lines();
    let _hello: FromCommand = messages::read(&mut lines).await?;

    let mut limit_changes = limiter.changes();
    let controlled = Arc::new(Notify::new());
    let notifier = controlled.clone();
    let listener: Arc<ControlListener> = Arc::new(move || notifier.notify_one());
    transfers.subscribe(&listener);

    let mut command = Command {
        meter: BandwidthMeter {
            limiter: limiter.clone(),
            project: ProjectNumber::HOME,
        },
        transfers: transfers.clone(),
        listed: HashMap::new(),
        streams: HashMap::new(),
    };
    messages::write(&mut writer, &command.settings()).await?;
    loop {
        let reply = tokio::select! {
            biased;
            _ = limit_changes.changed() => command.settings(),
            () = controlled.notified() => command.settings(),
            grant = poll_fn(|context| command.poll_grant(context)) => grant,
            message = messages::read(&mut lines) => {
                command.apply(message?)?;
                continue;
            }
        };
        messages::write(&mut writer, &reply).await?;
    }
}

/// What the device knows about a command.
struct Command {
    meter: BandwidthMeter,
    transfers: LocalTransfers,
    listed: HashMap<String, LocalTransfer>,
    streams: HashMap<u64, Stream>,
}

/// Stands in for one of the command's streams in the device's limiter.
struct Stream {
    limiter: Box<dyn StreamLimiter>,
    /// The class and the number of bytes of the request that waits for a grant.
    wanted: Option<(StreamClass, usize)>,
}

impl Command {
    fn settings(&self) -> FromDevice {
        let limiter = &self.meter.limiter;
        let canceled = self
            .listed
            .iter()
            .filter(|(_, transfer)| transfer.control() == TransferControl::Cancel);
        FromDevice::Settings {
            gate: limiter.gate(),
            limited: Limited {
                up: limiter.root().up.is_limited(),
                down: limiter.root().down.is_limited(),
            },
            paused: self.transfers.paused().iter().map(encode_path).collect(),
            canceled: canceled.map(|(path, _)| path.clone()).collect(),
        }
    }

    fn apply(&mut self, message: FromCommand) -> io::Result<()> {
        match message {
            FromCommand::Hello => {}
            FromCommand::Transfer(row) => {
                let transfer = match self.listed.entry(messages::key(&row)) {
                    Entry::Occupied(entry) => entry.into_mut(),
                    Entry::Vacant(entry) => {
                        let path = decode_path(entry.key())?;
                        let transfers = &self.transfers;
                        entry.insert(transfers.queue(
                            row.direction,
                            row.cause,
                            path,
                            row.total_bytes,
                        ))
                    }
                };
                transfer.copy_progress(&row);
            }
            FromCommand::Finished(path) => {
                self.listed.remove(&path);
            }
            FromCommand::Want {
                stream,
                flow,
                class,
                bytes,
            } => {
                let stream = self.streams.entry(stream).or_insert_with(|| Stream {
                    limiter: self.meter.stream(flow),
                    wanted: None,
                });
                // Only applications that read from a mount have the highest priority.
                let class = match class {
                    StreamClass::Reader => StreamClass::Requested,
                    class => class,
                };
                stream.wanted = Some((class, bytes));
            }
            FromCommand::Close(stream) => {
                self.streams.remove(&stream);
            }
        }
        Ok(())
    }

    fn poll_grant(&mut self, context: &mut Context<'_>) -> Poll<FromDevice> {
        for (id, stream) in &mut self.streams {
            if let Some((class, wanted)) = stream.wanted
                && let Poll::Ready(bytes) = stream.limiter.poll_allowed(context, class, wanted)
            {
                stream.limiter.record_transferred(bytes);
                stream.wanted = None;
                return Poll::Ready(FromDevice::Grant { stream: *id, bytes });
            }
        }
        Poll::Pending
    }
}
