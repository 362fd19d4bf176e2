//! The server side of the control socket, through which commands reach the process that has the
//! drive open.
//!
//! Only users who can open the data directory can use the socket, which has mode 0600 inside a
//! directory with mode 0700. The server also checks each client's peer credentials: it accepts its
//! own user and root, and only root may hand over a mount.

use super::events::{self, DriveEvent, EventSubscription};
use super::folders;
use super::handlers::RequestHandler;
use super::handover;
use super::protocol::{self, BackupRequest, ControlReply, ControlRequest};
use crate::drive::instance_lock;
use larder_core::{DrivePath, Error, Result};
use larder_drive::maintenance::TaskProgress;
use larder_fuse::PassedMount;
use larder_server::lease_gate::LeaseGate;
use larder_system::accept::{self, next_connection};
use rustix::fs::{Mode, OFlags};
use serde::Deserialize;
use serde_json::{Value, json};
use std::io::ErrorKind;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tracing::Instrument;

/// Maximum length of a request.
const MAX_REQUEST_BYTES: usize = 256 << 10;
/// Size of the read buffer for requests.
const READ_BUFFER_BYTES: usize = 4096;
/// How long a client has to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of concurrent commands. Those that stay connected have lower limits of their
/// own, so that `status` always gets through.
const MAX_COMMANDS: usize = 128;
/// Maximum number of event subscriptions. Each one lasts until its client disconnects.
const MAX_SUBSCRIBERS: usize = 16;
/// Maximum number of `copy`, `send` and `receive` commands. Further ones wait for their turn.
const MAX_ATTACHED: usize = 48;
/// Number of events that can be queued for writing before the producer blocks.
const EVENT_QUEUE_LEN: usize = 64;
/// Timeout for writing the final reply to a subscriber that has stopped reading.
const FINAL_REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of progress lines queued for a slow reader. Further lines are dropped.
const PROGRESS_QUEUE_LEN: usize = 16;
/// Maximum length of a socket path. Source: unix(7), "Pathname sockets".
const MAX_SOCKET_PATH_BYTES: usize = 107;

/// Returns the path of the socket in a data directory.
pub fn socket_path(data: &Path) -> PathBuf {
    data.join("control.sock")
}

/// Binds the control socket. The caller must hold the data directory's lock, which guarantees that
/// any existing socket is stale and can be replaced.
pub fn listen(data: &Path) -> Result<UnixListener> {
    let path = socket_path(data);
    let io_error = |e| Error::io(format!("socket {}", path.display()), e);
    match std::fs::remove_file(&path) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => return Err(io_error(e)),
        _ => {}
    }
    let listener = with_short_path(data, |short| UnixListener::bind(short)).map_err(io_error)?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).map_err(io_error)?;
    Ok(listener)
}

/// Connects to the socket in a data directory.
///
/// # Errors
/// `NotFound` if the directory or the socket does not exist; other errors from connect(2).
pub fn connect(data: &Path) -> std::io::Result<std::os::unix::net::UnixStream> {
    with_short_path(data, |short| std::os::unix::net::UnixStream::connect(short))
}

/// Calls `use_path` with a socket path that is short enough for the kernel. A device's data
/// directory is named after its server, so the real path can be too long.
fn with_short_path<T>(
    data: &Path,
    use_path: impl FnOnce(&Path) -> std::io::Result<T>,
) -> std::io::Result<T> {
    let path = socket_path(data);
    if path.as_os_str().len() <= MAX_SOCKET_PATH_BYTES {
        return use_path(&path);
    }
    let folder = rustix::fs::open(
        data,
        OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )?;
    // This symlink resolves to the directory for as long as `folder` stays open.
    use_path(&socket_path(Path::new(&format!(
        "/proc/self/fd/{}",
        folder.as_raw_fd()
    ))))
}

/// Serves commands until `stop` is set, and then finishes the commands that clients have already
/// sent. That can take a long time, so the caller should apply a timeout.
pub async fn run(
    listener: UnixListener,
    handler: Arc<RequestHandler>,
    mut stop: watch::Receiver<bool>,
) {
    let mut commands = JoinSet::new();
    let state = CommandState {
        handler: handler.clone(),
        subscriber_permits: Arc::new(Semaphore::new(MAX_SUBSCRIBERS)),
        attach_permits: Arc::new(Semaphore::new(MAX_ATTACHED)),
        stop: stop.clone(),
        gate: handler.opened().lease_gate(),
    };

    let mut stopped = std::pin::pin!(async move {
        let _ = stop.wait_for(|stop| *stop).await;
    });
    loop {
        tokio::select! {
            (stream, _) = next_connection(|| listener.accept()),
                if commands.len() < MAX_COMMANDS =>
            {
                commands.spawn(serve(stream, state.clone()));
            }
            Some(_) = commands.join_next() => {}
            () = stopped.as_mut() => break,
        }
    }

    // Remove the socket now, while we hold the data directory's lock, so that new clients wait for
    // the lock. If the directory was deleted, a socket at this path belongs to another process.
    if !handler.opened().store.was_deleted() {
        let _ = std::fs::remove_file(socket_path(handler.opened().data()));
    }
    // Clients that have connected but were not accepted yet still get a response.
    let waiting: Vec<std::os::unix::net::UnixStream> = accept::close(listener);
    for stream in waiting {
        if let Ok(stream) = UnixStream::from_std(stream) {
            commands.spawn(serve(stream, state.clone()));
        }
    }
    while commands.join_next().await.is_some() {}
}

/// Shared state for handling commands.
#[derive(Clone)]
struct CommandState {
    handler: Arc<RequestHandler>,
    subscriber_permits: Arc<Semaphore>,
    attach_permits: Arc<Semaphore>,
    stop: watch::Receiver<bool>,
    gate: Option<Arc<LeaseGate>>,
}

impl CommandState {
    /// In a cluster, waits until the lease gate allows a response to be sent. The gate holds back a
    /// response until it is known to survive a failover.
    async fn wait_for_lease(&self) -> Result<()> {
        let Some(gate) = &self.gate else {
            return Ok(());
        };
        let is_released = gate.wait_for_release().await;
        if !is_released {
            return Err(Error::unavailable(larder_server::lease_gate::NO_LEASE));
        }
        Ok(())
    }

    /// In a cluster, rejects unsupported requests, and waits for the lease if `request` needs it.
    async fn admit(&self, request: ControlRequest) -> Result<ControlRequest> {
        let is_in_cluster = self.gate.is_some();
        if !is_in_cluster || bypasses_lease_gate(&request) {
            return Ok(request);
        }
        match request {
            ControlRequest::Mount { .. } => Err(instance_lock::mounts_unsupported_error()),
            ControlRequest::Backup {
                request: BackupRequest::Stop { .. },
            } => Err(Error::invalid(
                "cannot stop the backup of a drive in a cluster",
            )),
            _ => self.wait_for_lease().await.map(|()| request),
        }
    }
}

/// Returns true for the requests that an operator needs most while the database is unreachable.
/// They bypass the lease gate.
fn bypasses_lease_gate(request: &ControlRequest) -> bool {
    use ControlRequest::{Backup, Metrics, Status};
    matches!(
        request,
        Status { path: None, .. }
            | Metrics
            | Backup {
                request: BackupRequest::Status | BackupRequest::Run
            }
    )
}

/// Handles one command.
async fn serve(stream: UnixStream, state: CommandState) {
    if let Err(error) = handle_connection(stream, state).await {
        tracing::debug!(%error, "control connection failed");
    }
}

async fn handle_connection(stream: UnixStream, state: CommandState) -> std::io::Result<()> {
    let peer = stream.peer_cred()?;
    let user = peer.uid();
    let pid = peer.pid();
    let received = tokio::time::timeout(REQUEST_TIMEOUT, read_request(&stream)).await;
    let (reader, mut writer) = stream.into_split();
    let Ok(received) = received else {
        let error = Error::unavailable("the command took too long to arrive, and was not run");
        return write_outcome(&mut writer, Err(error.with_hint("try again"))).await;
    };
    let (line, passed_mount) = received?;

    let is_root = user == 0;
    let is_owner = user == rustix::process::geteuid().as_raw();
    let is_allowed = is_root || (is_owner && passed_mount.is_none());
    if !is_allowed {
        let error = Error::denied(format!("user {user} is not allowed to run this command"));
        return write_outcome(&mut writer, Err(error)).await;
    }

    let admitted = match protocol::parse_request(&line) {
        Ok(request) => state.admit(request).await,
        Err(error) => Err(error),
    };
    let request = match admitted {
        Ok(request) => request,
        Err(error) => return write_outcome(&mut writer, Err(error)).await,
    };

    let span = tracing::debug_span!(
        "command",
        op = loggable_fields(&line).op,
        path = loggable_fields(&line).path(),
        user,
        pid
    );
    if let ControlRequest::Attach = request {
        return attach(reader, writer, state).instrument(span).await;
    }

    let project = protocol::parse_project(&line);
    if let ControlRequest::Events { path } = request {
        let outcome = send_events(reader, &mut writer, state, project, path)
            .instrument(span)
            .await;
        let final_reply = write_outcome(&mut writer, outcome.map(|()| Value::Null));
        return tokio::time::timeout(FINAL_REPLY_TIMEOUT, final_reply).await?;
    }

    if let ControlRequest::Sync { folder, options } = request {
        let run = folders::sync(
            &state.handler,
            *folder,
            options,
            reader,
            &mut writer,
            state.stop,
        );
        let outcome = run.instrument(span).await;
        return write_outcome(&mut writer, outcome.map(|()| Value::Null)).await;
    }

    let handler = state.handler.clone();
    let is_poll = request.is_poll();
    let needs_lease = !bypasses_lease_gate(&request);
    let (sender, mut progress) = mpsc::channel(PROGRESS_QUEUE_LEN);
    let job_span = span.clone();
    let job = tokio::task::spawn_blocking(move || {
        job_span.in_scope(|| match passed_mount {
            Some(passed_mount) => {
                protocol::encode(handover::accept(&handler, passed_mount, request))
            }
            None => handler.execute(project.as_deref(), request, &|step: TaskProgress| {
                // A full queue means that the client is not reading. Drop the update and let the
                // job continue.
                let _ = sender.try_send(step);
            }),
        })
    });

    // Forward progress until the job ends, which drops `sender`, or the client disconnects.
    while let Some(step) = progress.recv().await {
        let reply = encode_reply(&ControlReply::Progress(step));
        if writer.write_all(&reply).await.is_err() {
            progress.close();
        }
    }

    let outcome = job
        .await
        .unwrap_or_else(|_| Err(Error::internal("the command crashed in the server")));
    if !is_poll && let Some(device) = state.handler.opened().device() {
        device.activity().send_replace(());
    }

    let outcome = if needs_lease {
        state.wait_for_lease().await.and(outcome)
    } else {
        outcome
    };
    if let Err(error) = &outcome {
        span.in_scope(|| tracing::debug!(%error, "command failed"));
    }
    write_outcome(&mut writer, outcome).await
}

/// Serves a `copy`, `send` or `receive` until it ends or this process stops.
async fn attach(
    reader: OwnedReadHalf,
    mut writer: OwnedWriteHalf,
    mut state: CommandState,
) -> std::io::Result<()> {
    let Some(device) = state.handler.opened().device() else {
        return write_outcome(
            &mut writer,
            Err(Error::invalid("this drive is not a device")),
        )
        .await;
    };
    let Ok(_permit) = state.attach_permits.try_acquire() else {
        let error = Error::new(larder_core::ErrorKind::RateLimited, "too many transfers");
        return write_outcome(&mut writer, Err(error)).await;
    };
    let _alive = match tokio::task::block_in_place(|| state.handler.keep_alive()) {
        Ok(alive) => alive,
        Err(error) => return write_outcome(&mut writer, Err(error)).await,
    };
    write_outcome(&mut writer, Ok(Value::Null)).await?;

    let transfers = device.local_transfers();
    tokio::select! {
        ended = larder_device::commands::serve(device.limiter(), transfers, reader, writer) => ended,
        _ = state.stop.wait_for(|stop| *stop) => Ok(()),
    }
}

/// Sends the final reply to a request.
async fn write_outcome(writer: &mut OwnedWriteHalf, outcome: Result<Value>) -> std::io::Result<()> {
    let reply = encode_reply(&ControlReply::from_result(outcome));
    writer.write_all(&reply).await
}

/// The fields of a request that are safe to log. Other fields may contain a password.
#[derive(Deserialize)]
struct LoggedFields<'a> {
    op: &'a str,
    path: Option<Vec<u8>>,
}

impl LoggedFields<'_> {
    fn path(&self) -> Option<String> {
        self.path
            .as_ref()
            .map(|path| String::from_utf8_lossy(path).into_owned())
    }
}

fn loggable_fields(line: &[u8]) -> LoggedFields<'_> {
    serde_json::from_slice(line).unwrap_or(LoggedFields {
        op: "unknown",
        path: None,
    })
}

/// Reads the client's single request line, along with the mount that root may pass with it.
async fn read_request(stream: &UnixStream) -> std::io::Result<(Vec<u8>, Option<PassedMount>)> {
    let mut line = Vec::new();
    let mut passed_mount = None;
    let mut buffer = vec![0; READ_BUFFER_BYTES];
    while !line.ends_with(b"\n") && line.len() < MAX_REQUEST_BYTES {
        stream.readable().await?;
        match stream.try_io(Interest::READABLE, || {
            PassedMount::receive(stream.as_fd(), &mut buffer, &mut passed_mount)
        }) {
            Ok(0) => break,
            Ok(read) => line.extend_from_slice(&buffer[..read]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Ok((line, passed_mount))
}

/// Sends events until the client disconnects or the server stops.
async fn send_events(
    mut reader: impl AsyncRead + Unpin,
    writer: &mut OwnedWriteHalf,
    mut state: CommandState,
    project: Option<String>,
    path: Option<Vec<u8>>,
) -> Result<()> {
    let root = path.map(DrivePath::parse).transpose()?;
    let Ok(_permit) = state.subscriber_permits.clone().try_acquire_owned() else {
        return Err(Error::unavailable(format!(
            "too many event subscribers (maximum {MAX_SUBSCRIBERS})"
        )));
    };

    let subscription = Arc::new(EventSubscription::default());
    let (sender, mut events) = mpsc::channel(EVENT_QUEUE_LEN);
    let job_subscription = subscription.clone();
    let handler = state.handler.clone();
    let job = tokio::task::spawn_blocking(move || {
        let mut send = |event: DriveEvent| sender.blocking_send(event).is_ok();
        let scope = (project.as_deref(), root);
        events::send_events(&handler, scope, &job_subscription, &mut send)
    });

    let lease_state = state.clone();
    let sending = async {
        while let Some(event) = events.recv().await {
            if lease_state.wait_for_lease().await.is_err() {
                break;
            }
            let reply = encode_reply(&ControlReply::Event(json!(event)));
            if writer.write_all(&reply).await.is_err() {
                break;
            }
        }
    };

    let mut eof_probe = [0];
    tokio::select! {
        () = sending => {}
        () = subscription.follow_activity(lease_state.handler.opened()) => {}
        // Clients send nothing more, so a completed read means that the client disconnected.
        _ = reader.read(&mut eof_probe) => {}
        _ = state.stop.wait_for(|stop| *stop) => {}
    }

    // Unblock the job, whether it is waiting for changes or for room in the queue.
    subscription.close();
    drop(events);
    job.await
        .unwrap_or_else(|_| Err(Error::internal("the event stream crashed in the server")))
}

fn encode_reply(reply: &ControlReply) -> Vec<u8> {
    let mut line = serde_json::to_vec(reply).expect("strings and numbers serialize to JSON");
    line.push(b'\n');
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn supports_long_data_directory_paths() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let data = folder.path().join("x".repeat(200));
        std::fs::create_dir(&data).expect("the data directory is created");
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("the runtime starts");
        let _entered = runtime.enter();
        let missing = connect(&data).expect_err("nothing listens");
        assert_eq!(missing.kind(), ErrorKind::NotFound);
        let _listener = listen(&data).expect("the socket is created");
        connect(&data).expect("the socket is found");
    }
}
