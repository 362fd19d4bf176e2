//! Implements the requests about a device's local folders, and relays a run to `larder sync`.

use super::fetches::not_remote_error;
use super::handlers::RequestHandler;
use super::protocol::{ControlReply, FoldersRequest, encode};
use crate::drive::mounts::{KeepAlive, Mounts};
use larder_core::{Error, Result};
use larder_device::folders::{Folder, Folders, RunEvent, RunOptions};
use larder_sync::folder::SyncSummary;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::task::block_in_place;
use tokio::time::Instant;

/// The number of events that can wait for a slow command. Further progress is dropped.
const EVENT_QUEUE_LEN: usize = 16;
/// The minimum interval between two updates of the same step.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// How long an interrupted run gets to report what it has done. Its folder may hang.
const INTERRUPT_TIMEOUT: Duration = Duration::from_secs(3);

/// What `larder sync` learns about its run.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SyncEvent {
    /// The process has accepted the run, and stays until it ends.
    Started,
    /// See [`RunEvent::Warning`].
    Warning(String),
    /// See [`RunEvent::Plan`].
    Plan(Value),
    /// See [`RunEvent::Summary`].
    Summary(Box<SyncSummary>),
    /// See [`RunEvent::Retrying`].
    Retrying(ControlReply),
    /// The run has ended, and the process with this ID exits.
    Exiting(u32),
}

impl RequestHandler {
    fn folders(&self) -> Result<&Arc<Folders>> {
        let device = self
            .opened()
            .device()
            .ok_or_else(|| not_remote_error("the drive"))?;
        Ok(device.folders())
    }

    pub(super) fn keep_alive(&self) -> Result<Option<KeepAlive>> {
        self.mounts().map(Mounts::keep_alive).transpose()
    }

    pub(super) fn manage_folders(&self, request: FoldersRequest) -> Result<Value> {
        let folders = self.folders()?;
        match request {
            FoldersRequest::List => encode(Ok(folders.list())),
            FoldersRequest::Refresh => {
                folders.refresh_schedules(Duration::ZERO);
                Ok(Value::Null)
            }
            FoldersRequest::Resolved => {
                folders.notify_resolved();
                Ok(Value::Null)
            }
            FoldersRequest::Add(folder) => {
                let _alive = self.keep_alive()?;
                encode(folders.add(*folder))
            }
            FoldersRequest::Remove(folder) => {
                folders.remove(&folder)?;
                Ok(json!(self.should_exit().then(std::process::id)))
            }
        }
    }
}

/// Runs a sync until it ends, the client closes its side of the connection, or the process stops.
pub(super) async fn sync(
    handler: &RequestHandler,
    folder: Folder,
    options: RunOptions,
    mut reader: OwnedReadHalf,
    writer: &mut OwnedWriteHalf,
    mut stop: watch::Receiver<bool>,
) -> Result<()> {
    let alive = block_in_place(|| handler.keep_alive())?;
    send_event(writer, SyncEvent::Started).await;

    let (sender, events) = mpsc::channel(EVENT_QUEUE_LEN);
    let sink = move |event| {
        if matches!(event, RunEvent::Progress(_)) {
            let _ = sender.try_send(event);
        } else {
            let _ = sender.blocking_send(event);
        }
    };
    let runner = block_in_place(|| handler.folders()?.attach(folder, options, sink))?;

    let interrupted = async {
        tokio::select! {
            // Clients send nothing more, so a completed read means the end of their side.
            _ = reader.read_u8() => {}
            _ = stop.wait_for(|stop| *stop) => {}
        }
        runner.stop();
        tokio::time::sleep(INTERRUPT_TIMEOUT).await;
    };
    let result = tokio::select! {
        result = relay(events, writer) => result,
        () = interrupted => return Err(Error::unavailable("the run was interrupted")),
    };

    drop(alive);
    if block_in_place(|| handler.should_exit()) {
        send_event(writer, SyncEvent::Exiting(std::process::id())).await;
    }
    result
}

/// Sends the events of a run to its command, and returns the run's result.
async fn relay(mut events: mpsc::Receiver<RunEvent>, writer: &mut OwnedWriteHalf) -> Result<()> {
    let mut step = String::new();
    let mut shown_at = Instant::now();
    while let Some(event) = events.recv().await {
        let event = match event {
            RunEvent::Progress(progress) => {
                if progress.step != step || shown_at.elapsed() >= PROGRESS_INTERVAL {
                    step.clone_from(&progress.step);
                    shown_at = Instant::now();
                    send(writer, ControlReply::Progress(progress)).await;
                }
                continue;
            }
            RunEvent::Warning(text) => SyncEvent::Warning(text),
            RunEvent::Plan(steps) => SyncEvent::Plan(steps),
            RunEvent::Summary(summary) => SyncEvent::Summary(summary),
            RunEvent::Retrying(error) => SyncEvent::Retrying(ControlReply::from_result(Err(error))),
            RunEvent::Finished(result) => return result,
        };
        send_event(writer, event).await;
    }
    Err(Error::internal("the run ended without a result"))
}

async fn send_event(writer: &mut OwnedWriteHalf, event: SyncEvent) {
    send(writer, ControlReply::Event(json!(event))).await;
}

/// Ignores errors, because the reading half notices a disconnect.
async fn send(writer: &mut OwnedWriteHalf, reply: ControlReply) {
    let line = format!("{}\n", json!(reply));
    let _ = writer.write_all(line.as_bytes()).await;
}
