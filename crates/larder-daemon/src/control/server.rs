//! The control socket in the data directory, through which commands reach the process that has the drive
//! open.
//!
//! Only users who may open the data directory can use the socket: it has mode 0600 in a directory of mode
//! 0700. In addition, the kernel reports the user of each client: the user of this process and root are
//! allowed, and only root may hand over a mount.

use super::events::{self, DriveEvent, EventSubscription};
use super::handlers::Operator;
use super::handover;
use super::protocol::{self, ControlReply, ControlRequest, CopyRequest};
use crate::drive::seat;
use larder_core::{DrivePath, Error, Result};
use larder_drive::maintenance::TaskProgress;
use larder_fuse::PassedMount;
use larder_http::lease_gate::LeaseGate;
use larder_http::system::accept::{self, next_connection};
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
use tokio::net::unix::OwnedWriteHalf;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tracing::Instrument;

/// Maximum length of a request.
const REQUEST_MAX_BYTES: usize = 256 << 10;
/// Read buffer for requests.
const READ_BYTES: usize = 4096;
/// Maximum time in which a client must send its request.
const REQUEST_WAIT: Duration = Duration::from_secs(5);
/// Maximum number of commands at the same time.
const COMMANDS_MAX: usize = 32;
/// Maximum number of commands that subscribe to events, which last until the client disconnects.
const LISTENERS_MAX: usize = 16;
/// Events that may wait to be written. Beyond that, their source blocks.
const EVENTS_QUEUE: usize = 64;
/// Maximum time to write the last reply to a subscriber that does not read.
const LAST_WAIT: Duration = Duration::from_secs(1);
/// Progress lines that may wait for a slow reader. Further ones are dropped.
const PROGRESS_QUEUE: usize = 16;
/// Maximum length of a path at which a socket can be. Source: unix(7), "Pathname sockets".
const PATH_MAX_BYTES: usize = 107;

/// Returns the path of the socket in a data directory.
pub fn socket_path(data: &Path) -> PathBuf {
    data.join("control.sock")
}

/// Listens on the socket. The caller must hold the lock of the data directory: an existing socket is then a
/// leftover, and is replaced.
pub fn listen(data: &Path) -> Result<UnixListener> {
    let path = socket_path(data);
    let failed = |e| Error::io(format!("socket {}", path.display()), e);
    match std::fs::remove_file(&path) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => return Err(failed(e)),
        _ => {}
    }
    let listener = at_short_path(data, |short| UnixListener::bind(short)).map_err(failed)?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).map_err(failed)?;
    Ok(listener)
}

/// Connects to the socket in a data directory.
///
/// # Errors
/// `NotFound` if the directory or the socket does not exist; other errors from connect(2).
pub fn connect(data: &Path) -> std::io::Result<std::os::unix::net::UnixStream> {
    at_short_path(data, |short| std::os::unix::net::UnixStream::connect(short))
}

/// Calls `work` with a path of the socket that is short enough for the kernel. The data directory of a mirror
/// is named after its server and its project, so its own path can be too long.
fn at_short_path<T>(data: &Path, work: impl FnOnce(&Path) -> std::io::Result<T>) -> std::io::Result<T> {
    let path = socket_path(data);
    if path.as_os_str().len() <= PATH_MAX_BYTES {
        return work(&path);
    }
    let folder = rustix::fs::open(data, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    // This link leads to the directory while it is open here.
    work(&socket_path(Path::new(&format!("/proc/self/fd/{}", folder.as_raw_fd()))))
}

/// Answers commands until `stop` is set, and then finishes those that clients had already sent. That can take
/// long, so the caller should set a timeout.
pub async fn run(listener: UnixListener, operator: Arc<Operator>, mut stop: watch::Receiver<bool>) {
    let mut commands = JoinSet::new();
    let state = CommandState {
        operator: operator.clone(),
        listeners: Arc::new(Semaphore::new(LISTENERS_MAX)),
        stop: stop.clone(),
        gate: operator.opened().lease_gate(),
    };
    let mut stopped = std::pin::pin!(async move { drop(stop.wait_for(|stop| *stop).await) });
    loop {
        tokio::select! {
            (stream, _) = next_connection(|| listener.accept()), if commands.len() < COMMANDS_MAX => {
                commands.spawn(serve(stream, state.clone()));
            }
            Some(_) = commands.join_next() => {}
            () = stopped.as_mut() => break,
        }
    }
    // The lock of the data directory is still held here; without it, or if the directory was deleted, the
    // socket could belong to a successor. New clients now wait for the lock, and clients that are already
    // connected still get an answer.
    if !operator.opened().store.was_deleted() {
        let _ = std::fs::remove_file(socket_path(operator.opened().data()));
    }
    let waiting: Vec<std::os::unix::net::UnixStream> = accept::close(listener);
    for stream in waiting.into_iter().filter_map(|stream| UnixStream::from_std(stream).ok()) {
        commands.spawn(serve(stream, state.clone()));
    }
    while commands.join_next().await.is_some() {}
}

/// State that answering a command needs.
#[derive(Clone)]
struct CommandState {
    operator: Arc<Operator>,
    listeners: Arc<Semaphore>,
    stop: watch::Receiver<bool>,
    gate: Option<Arc<LeaseGate>>,
}

impl CommandState {
    /// Waits until what was read may be shown, if the server takes turns with others.
    async fn pass(&self) -> Result<()> {
        match &self.gate {
            Some(gate) if !gate.pass().await => Err(Error::unavailable(larder_http::lease_gate::NO_LEASE)),
            _ => Ok(()),
        }
    }

    /// Checks that such a server may carry out `request`.
    async fn admit(&self, request: ControlRequest) -> Result<ControlRequest> {
        match request {
            _ if self.gate.is_none() || is_about_process(&request) => Ok(request),
            ControlRequest::Mount { .. } => Err(seat::no_mounts()),
            ControlRequest::Copy { request: CopyRequest::Stop } => {
                Err(Error::invalid("a drive with several servers needs its copy"))
            }
            _ => self.pass().await.map(|()| request),
        }
    }
}

/// Returns true for the requests that an operator needs most when the database is away.
fn is_about_process(request: &ControlRequest) -> bool {
    use ControlRequest::{Copy, Metrics, Status};
    matches!(
        request,
        Status { path: None } | Metrics | Copy { request: CopyRequest::Status | CopyRequest::Send }
    )
}

/// Answers one command.
async fn serve(stream: UnixStream, state: CommandState) {
    if let Err(error) = answer(stream, state).await {
        tracing::debug!(%error, "control connection failed");
    }
}

async fn answer(stream: UnixStream, state: CommandState) -> std::io::Result<()> {
    let peer = stream.peer_cred()?;
    let user = peer.uid();
    let pid = peer.pid();
    let (line, passed) = tokio::time::timeout(REQUEST_WAIT, read_request(&stream)).await??;
    let (reader, mut write) = stream.into_split();
    let is_root = user == 0;
    if !(is_root || user == rustix::process::geteuid().as_raw() && passed.is_none()) {
        let error = Error::denied(format!("user {user} may not run this command"));
        return write.write_all(&encoded(&ControlReply::from_outcome(Err(error)))).await;
    }
    let request = match async { state.admit(protocol::request_in(&line)?).await }.await {
        Ok(request) => request,
        Err(error) => return write.write_all(&encoded(&ControlReply::from_outcome(Err(error)))).await,
    };
    let span = tracing::debug_span!("command", op = logged(&line).op, path = logged(&line).path(), user, pid);
    if let ControlRequest::Events { path } = request {
        let outcome = send_events(reader, &mut write, state, path).instrument(span).await;
        let last = encoded(&ControlReply::from_outcome(outcome.map(|()| Value::Null)));
        return tokio::time::timeout(LAST_WAIT, write.write_all(&last)).await?;
    }
    let operator = state.operator.clone();
    let shows_drive = !is_about_process(&request);
    let (sender, mut progress) = mpsc::channel(PROGRESS_QUEUE);
    let of_job = span.clone();
    let job = tokio::task::spawn_blocking(move || {
        // A full queue means that the client does not read. Progress may be lost; the job goes on.
        of_job.in_scope(|| match passed {
            Some(passed) => protocol::encoded(handover::take(&operator, passed, request)),
            None => operator.execute(request, &|step: TaskProgress| drop(sender.try_send(step))),
        })
    });
    while let Some(step) = progress.recv().await {
        if write.write_all(&encoded(&ControlReply::Progress(step))).await.is_err() {
            progress.close();
        }
    }
    let outcome = job.await.unwrap_or_else(|_| Err(Error::internal("the command crashed in the server")));
    let outcome = if shows_drive { state.pass().await.and(outcome) } else { outcome };
    if let Err(error) = &outcome {
        span.in_scope(|| tracing::debug!(%error, "command failed"));
    }
    write.write_all(&encoded(&ControlReply::from_outcome(outcome))).await
}

/// The parts of a request that are logged. The rest may contain a password.
#[derive(Deserialize)]
struct LoggedFields<'a> {
    op: &'a str,
    path: Option<Vec<u8>>,
}

impl LoggedFields<'_> {
    fn path(&self) -> Option<String> {
        self.path.as_ref().map(|path| String::from_utf8_lossy(path).into_owned())
    }
}

fn logged(line: &[u8]) -> LoggedFields<'_> {
    serde_json::from_slice(line).unwrap_or(LoggedFields { op: "unknown", path: None })
}

/// Reads the one line that a client sends, and the mount that root may pass with it.
async fn read_request(stream: &UnixStream) -> std::io::Result<(Vec<u8>, Option<PassedMount>)> {
    let mut line = Vec::new();
    let mut passed = None;
    let mut part = vec![0; READ_BYTES];
    while !line.ends_with(b"\n") && line.len() < REQUEST_MAX_BYTES {
        stream.readable().await?;
        match stream
            .try_io(Interest::READABLE, || PassedMount::receive(stream.as_fd(), &mut part, &mut passed))
        {
            Ok(0) => break,
            Ok(read) => line.extend_from_slice(&part[..read]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Ok((line, passed))
}

/// Sends events until the client disconnects or the server stops.
async fn send_events(
    mut reader: impl AsyncRead + Unpin,
    write: &mut OwnedWriteHalf,
    mut state: CommandState,
    path: Vec<u8>,
) -> Result<()> {
    let top = DrivePath::parse(path)?;
    let full = |_| Error::unavailable(format!("too many programs listen to events: at most {LISTENERS_MAX}"));
    let _place = state.listeners.clone().try_acquire_owned().map_err(full)?;
    let listener = Arc::new(EventSubscription::default());
    let (sender, mut events) = mpsc::channel(EVENTS_QUEUE);
    let listening = listener.clone();
    let operator = state.operator.clone();
    let job = tokio::task::spawn_blocking(move || {
        let mut send = |event: DriveEvent| sender.blocking_send(event).is_ok();
        events::send_events(operator.opened(), &top, &listening, &mut send)
    });
    let gated = state.clone();
    let sending = async {
        while let Some(event) = events.recv().await
            && gated.pass().await.is_ok()
        {
            if write.write_all(&encoded(&ControlReply::Event(json!(event)))).await.is_err() {
                break;
            }
        }
    };
    let mut nothing = [0];
    tokio::select! {
        () = sending => {}
        // Clients send nothing more, so a completed read means that the client disconnected.
        _ = reader.read(&mut nothing) => {}
        () = async { drop(state.stop.wait_for(|stop| *stop).await) } => {}
    }
    listener.end();
    drop(events);
    job.await.unwrap_or_else(|_| Err(Error::internal("the event stream crashed in the server")))
}

fn encoded(reply: &ControlReply) -> Vec<u8> {
    let mut line = serde_json::to_vec(reply).expect("strings and numbers serialize to JSON");
    line.push(b'\n');
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_of_a_data_directory_may_be_long() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let data = folder.path().join("x".repeat(200));
        std::fs::create_dir(&data).expect("the data directory is created");
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().expect("the runtime starts");
        let _entered = runtime.enter();
        let missing = connect(&data).expect_err("nothing listens");
        assert_eq!(missing.kind(), ErrorKind::NotFound);
        let _listener = listen(&data).expect("the socket is created");
        connect(&data).expect("the socket is found");
    }
}
