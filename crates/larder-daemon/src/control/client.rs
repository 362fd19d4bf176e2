//! The client side of the control socket. A request goes to the process that has the drive open. If
//! there is no such process, the drive is opened in this process instead.

use super::handlers::RequestHandler;
use super::handover::{self, Handover};
use super::protocol::{ControlReply, ControlRequest, FoldersRequest, encode, request_line};
use super::server::{self, socket_path};
use super::status::StatusResponse;
use crate::config::StoreSettings;
use crate::drive::mount_table;
use crate::drive::open_drive::OpenDrive;
use crate::startup::with_progress;
use larder_core::{Error, ErrorCode, ErrorKind, Result};
use larder_drive::maintenance::TaskProgress;
use larder_fuse::COMMAND_XATTR;
use larder_rest_api::RestCall;
use larder_system::clock::tick;
use larder_system::source;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{XattrFlags, getxattr, setxattr};
use rustix::io::{Errno, retry_on_intr};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::error::Error as _;
use std::ffi::OsStr;
use std::fs::{File, TryLockError};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// How long to wait for a process that has the drive open but is not accepting commands, because it
/// is starting or shutting down.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);
/// Like `BUSY_TIMEOUT`, but for mount operations. It is longer because a process that is shutting
/// down first gives the applications that use each mount a few seconds to finish, and then commits
/// their writes.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(60);
/// Polling interval while waiting for another process.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often a command that is waiting for a response checks whether the other process has been
/// suspended.
const SUSPEND_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum size of an extended attribute value. Source: xattr(7).
const MAX_XATTR_BYTES: usize = 64 << 10;
/// Advice for users who lack permission to open the data directory.
const SUDO_HINT: &str = "run this with `sudo`";
/// Advice for when the process that has the drive open runs a different version.
const RESTART_HINT: &str = "restart the server or mount so that it runs this version";

/// Executes `request` in the process that has the drive open, or in this process if there is none.
///
/// # Errors
/// `NotFound` if there is no drive, and any error from the request itself.
pub fn execute(
    settings: &StoreSettings,
    request: ControlRequest,
    progress: &dyn Fn(TaskProgress),
) -> Result<Value> {
    let started = tick();
    loop {
        if let Some(stream) = connect(settings)? {
            return round_trip(settings, stream, &request, progress);
        }
        match with_progress("Opening the drive", || OpenDrive::open_existing(settings)) {
            Err(error)
                if error.kind() == ErrorKind::Conflict && tick().since(started) < BUSY_TIMEOUT =>
            {
                sleep_briefly()
            }
            opened => {
                let handler = RequestHandler::standalone(opened?);
                return handler.execute(settings.project.as_deref(), request, progress);
            }
        }
    }
}

/// Opens the drive for a long-running process. If a short-lived command currently has the drive
/// open, waits for the command to finish.
///
/// # Errors
/// `Conflict` if a server or mount has the drive open, and errors from [`OpenDrive::open`].
pub fn open(settings: &StoreSettings) -> Result<OpenDrive> {
    let started = tick();
    loop {
        let opened = with_progress("Opening the drive", || OpenDrive::open(settings));
        let is_busy = opened
            .as_ref()
            .is_err_and(|error| error.kind() == ErrorKind::Conflict);
        if !is_busy || tick().since(started) >= BUSY_TIMEOUT {
            return opened;
        }
        // If the process that has the drive open accepts commands, it is a server or a mount. It
        // will keep the drive open, so waiting is pointless.
        if is_running(settings)? {
            return opened;
        }
        sleep_briefly();
    }
}

/// Decodes a response. Fields that have a default may be missing, because a server of another
/// version may not send them.
///
/// # Errors
/// `Unavailable` if the response does not match `T`.
pub fn decode<T: DeserializeOwned>(response: &Value) -> Result<T> {
    T::deserialize(response).map_err(unknown_response)
}

fn unknown_response(error: serde_json::Error) -> Error {
    Error::unavailable("unexpected response: the server is running a different version of larder")
        .with_source(error)
        .with_hint(RESTART_HINT)
}

/// Makes a REST call about the history of `path`, like [`execute`]. If the user lacks permission to
/// open the data directory, the call is sent through a mount of the drive instead.
pub fn request_history(settings: &StoreSettings, path: &[u8], call: RestCall) -> Result<Value> {
    let request = ControlRequest::RestOnDrive { call };
    match connect(settings) {
        Ok(Some(stream)) => round_trip(settings, stream, &request, &|_| {}),
        Err(error) if error.kind() == ErrorKind::Denied => {
            send_through_mount(settings, path, &request).unwrap_or(Err(error))
        }
        _ => execute(settings, request, &|_| {}),
    }
}

/// Executes `request`, which concerns `path`, through a mount of the drive. Returns `None` if the
/// drive is not mounted.
fn send_through_mount(
    settings: &StoreSettings,
    path: &[u8],
    request: &ControlRequest,
) -> Option<Result<Value>> {
    let project_root = |mount: mount_table::MountEntry| match &settings.project {
        _ if mount.source == settings.source() => Some(mount.dir),
        Some(name) if mount.source == source::all_projects(&settings.data) => {
            Some(mount.dir.join(name))
        }
        _ => None,
    };
    let root = mount_table::list()
        .ok()?
        .into_iter()
        .rev()
        .find_map(project_root)?;
    let full_path = root.join(OsStr::from_bytes(path));
    // Use the path itself or its nearest existing ancestor. The user needs write permission there.
    let nearest = full_path
        .ancestors()
        .find(|ancestor| ancestor.symlink_metadata().is_ok())?;

    // Setting the attribute sends the request, and reading it back returns the response.
    let mut bytes = vec![0; MAX_XATTR_BYTES];
    let command = request_line(request, None);
    let result = setxattr(nearest, COMMAND_XATTR, &command, XattrFlags::empty())
        .and_then(|()| getxattr(nearest, COMMAND_XATTR, &mut bytes[..]));

    Some(match result {
        Ok(length) => read_response(&bytes[..length], &|_| {}),
        Err(Errno::ACCESS | Errno::PERM) => Err(Error::denied(format!(
            "you do not have permission to change {}",
            nearest.display()
        ))
        .with_hint(SUDO_HINT)),
        Err(Errno::RANGE) => Err(
            Error::invalid("the list is too long to read through the mount").with_hint(SUDO_HINT),
        ),
        Err(errno) => Err(Error::io(nearest.display().to_string(), errno.into())),
    })
}

/// Executes `request` in the process that has the drive open. Returns `None` if there is no such
/// process.
///
/// # Errors
/// `Unavailable` if the request is read-only and the process is suspended, and any error from the
/// request itself.
pub fn send_to_running(
    settings: &StoreSettings,
    request: &ControlRequest,
) -> Result<Option<Value>> {
    let Some(stream) = connect(settings)? else {
        return Ok(None);
    };
    // An unprivileged server may be unable to mount. For a mount request, root therefore creates
    // the mount here and passes it to the server along with the request.
    let (passed_mount, request) = match handover::prepare(&stream, request)? {
        Handover::NotNeeded => return round_trip(settings, stream, request, &|_| {}).map(Some),
        Handover::BindMounted(mounted) => return encode(Ok(mounted)).map(Some),
        Handover::NewMount(passed_mount, request) => (passed_mount, request),
    };
    let sent = passed_mount
        .send(stream.as_fd(), &request_line(&request, None))
        .map_err(connection_error);
    let result = sent.and_then(|()| read_response(stream, &|_| {}));
    if result.is_err() {
        passed_mount.abandon();
    }
    result.map(Some)
}

/// Requests the drive's status using [`send_to_running`].
pub fn status(settings: &StoreSettings) -> Result<Option<StatusResponse>> {
    let request = ControlRequest::Status {
        path: None,
        space: false,
    };
    match send_to_running(settings, &request)? {
        Some(response) => decode(&response).map(Some),
        None => Ok(None),
    }
}

/// Returns true if a process has the drive open and is accepting commands.
pub fn is_running(settings: &StoreSettings) -> Result<bool> {
    connect(settings).map(|stream| stream.is_some())
}

/// Opens a command's connection to its device. Returns `None` if no process has the drive open.
pub fn attach(settings: &StoreSettings) -> Result<Option<UnixStream>> {
    let Some(stream) = connect(settings)? else {
        return Ok(None);
    };
    let handshake = stream.try_clone().map_err(connection_error)?;
    round_trip(settings, handshake, &ControlRequest::Attach, &|_| {})?;
    Ok(Some(stream))
}

/// Subscribes to events from the process that has the drive open, and calls `on_event` for each
/// until it returns false. Returns `None` if there is no such process.
pub fn subscribe(
    settings: &StoreSettings,
    request: &ControlRequest,
    on_event: &mut dyn FnMut(&Value) -> bool,
) -> Result<Option<()>> {
    let Some(mut stream) = connect(settings)? else {
        return Ok(None);
    };
    stream
        .write_all(&request_line(request, settings.project.as_deref()))
        .map_err(connection_error)?;
    read_replies(stream, &|_| {}, on_event)?;
    Ok(Some(()))
}

/// Sends `request` over `stream`, passes on its progress and events, and returns the response.
pub fn stream_request(
    mut stream: &UnixStream,
    request: &ControlRequest,
    progress: &dyn Fn(TaskProgress),
    on_event: &mut dyn FnMut(&Value) -> bool,
) -> Result<Value> {
    stream
        .write_all(&request_line(request, None))
        .map_err(connection_error)?;
    read_replies(stream, progress, on_event)
}

/// Like [`send_to_running`], but waits for a process that is starting or shutting down, and retries
/// if the process dies before responding. The request must be idempotent.
pub fn request_with_retry(
    settings: &StoreSettings,
    request: &ControlRequest,
) -> Result<Option<Value>> {
    let started = tick();
    loop {
        let response = send_to_running(settings, request);
        let should_retry = match &response {
            // Nobody is listening. If a process has the drive open, it is starting or stopping.
            Ok(None) => is_open(settings)?,
            // The process has died, or is shutting down and no longer accepts commands.
            Err(error) => error.kind() == ErrorKind::Conflict || is_disconnect(error),
            Ok(Some(_)) => false,
        };
        if !should_retry || tick().since(started) >= MOUNT_TIMEOUT {
            return response;
        }
        sleep_briefly();
    }
}

/// Waits until the process that unmounted the drive has released the data directory. At that point
/// all data is durable, and the directory is safe to copy or delete.
///
/// `exiting_pid` is the process's PID if it has announced that it is exiting. With `None`, this
/// also returns as soon as the process that holds the directory accepts commands, because that
/// process is not shutting down.
///
/// # Errors
/// `Unavailable` if the process still holds the directory after a minute, and errors from opening
/// the lock file.
pub fn wait_for_exit(settings: &StoreSettings, exiting_pid: Option<u32>) -> Result<()> {
    let started = tick();
    // Kernels before 5.3 have no pidfd, and a PID from another namespace means nothing here, so the
    // pidfd only ends the pause between two checks of the lock.
    let pid = exiting_pid.and_then(|pid| Pid::from_raw(pid.try_into().ok()?));
    let mut pidfd = pid.and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
    while let Some(holder) = lock_holder(settings)? {
        let should_stop_waiting = match exiting_pid {
            // A different PID means that the process has exited and another one has opened the
            // drive. A missing PID proves nothing, because the PID cannot be written if the disk is
            // full.
            Some(pid) => holder.parse::<u32>().is_ok_and(|holder| holder != pid),
            None => is_running(settings)?,
        };
        if should_stop_waiting {
            break;
        }
        if tick().since(started) >= MOUNT_TIMEOUT {
            let data = settings.data.display();
            let message =
                format!("the drive is unmounted, but process {holder} still has {data} open");
            return Err(Error::unavailable(message)
                .with_hint("wait for it to exit before you copy or delete the directory"));
        }

        match &pidfd {
            Some(process) if exits_soon(process) => pidfd = None,
            Some(_) => {}
            None => sleep_briefly(),
        }
    }
    Ok(())
}

/// Waits up to [`POLL_INTERVAL`] for a process to exit. Returns false if it is still running.
fn exits_soon(pidfd: &OwnedFd) -> bool {
    let timeout = Timespec::try_from(POLL_INTERVAL).expect("the interval is short");
    let mut fds = [PollFd::new(pidfd, PollFlags::IN)];
    retry_on_intr(|| poll(&mut fds, Some(&timeout))) != Ok(0)
}

/// Returns true if a process has the drive open. A process holds the data directory's lock until
/// all its data is durable.
fn is_open(settings: &StoreSettings) -> Result<bool> {
    lock_holder(settings).map(|holder| holder.is_some())
}

/// Returns the PID recorded in the lock file, or `None` if the lock is not held.
fn lock_holder(settings: &StoreSettings) -> Result<Option<String>> {
    let path = settings.data.join("lock");
    let io_error = |e| Error::io(path.display().to_string(), e);
    let mut lock = match File::open(&path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(io_error)?,
    };
    match lock.try_lock() {
        Ok(()) => Ok(None),
        Err(TryLockError::WouldBlock) => {
            let mut holder = String::new();
            lock.read_to_string(&mut holder).map_err(io_error)?;
            Ok(Some(holder))
        }
        Err(TryLockError::Error(e)) => Err(io_error(e)),
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "there is no event for a lock or socket appearing or disappearing"
)]
fn sleep_briefly() {
    std::thread::sleep(POLL_INTERVAL);
}

/// Connects to the process that has the drive open, if there is one.
pub fn connect(settings: &StoreSettings) -> Result<Option<UnixStream>> {
    match server::connect(&settings.data) {
        Ok(stream) => Ok(Some(stream)),
        Err(e)
            if matches!(
                e.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused
            ) =>
        {
            Ok(None)
        }
        Err(e) => {
            let is_denied = e.kind() == io::ErrorKind::PermissionDenied;
            let error = Error::io(
                format!("socket {}", socket_path(&settings.data).display()),
                e,
            );
            Err(if is_denied {
                error.with_hint(SUDO_HINT)
            } else {
                error
            })
        }
    }
}

fn round_trip(
    settings: &StoreSettings,
    mut stream: UnixStream,
    request: &ControlRequest,
    progress: &dyn Fn(TaskProgress),
) -> Result<Value> {
    stream
        .write_all(&request_line(request, settings.project.as_deref()))
        .map_err(connection_error)?;
    if !is_read_only(request) {
        return read_response(stream, progress);
    }
    stream
        .set_read_timeout(Some(SUSPEND_CHECK_INTERVAL))
        .map_err(connection_error)?;
    read_response(CheckedStream { stream, settings }, progress)
}

/// Returns true for read-only requests, which are safe to abandon. A suspended process would still
/// execute any other request when it resumes, even though the command had reported failure.
fn is_read_only(request: &ControlRequest) -> bool {
    use ControlRequest::{
        Attach, CountWrittenFiles, Emblems, FindMissingPublished, FindUnsent, FindUnsentMove,
        IsSent, Metrics, Push, Status, Why, WhyFetched,
    };
    matches!(
        request,
        ControlRequest::Folders {
            request: FoldersRequest::List | FoldersRequest::Refresh
        } | Attach
            | CountWrittenFiles { .. }
            | Status { .. }
            | Emblems { .. }
            | FindMissingPublished
            | FindUnsent { .. }
            | FindUnsentMove { .. }
            | IsSent { .. }
            | Metrics
            | Push { .. }
            | Why { .. }
            | WhyFetched { .. }
    )
}

/// A connection whose reads fail instead of hanging if the other process is suspended by SIGSTOP.
/// The stream must have a read timeout.
struct CheckedStream<'a> {
    stream: UnixStream,
    settings: &'a StoreSettings,
}

impl CheckedStream<'_> {
    /// Checks that the other process is able to respond.
    ///
    /// # Errors
    /// `Unavailable` if the process that has the drive open is suspended, and errors from opening
    /// the lock file.
    fn check(&self) -> Result<()> {
        let holder = lock_holder(self.settings)?.and_then(|holder| holder.parse::<u32>().ok());
        let Some(pid) = holder.filter(|pid| larder_fuse::is_stopped(*pid)) else {
            return Ok(());
        };
        let data = self.settings.data.display();
        let message = format!("process {pid} has {data} open, but is stopped and not responding");
        Err(Error::unavailable(message).with_hint(format!("resume it with `kill -CONT {pid}`")))
    }
}

impl Read for CheckedStream<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.stream.read(bytes) {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                    self.check().map_err(io::Error::other)?
                }
                read => return read,
            }
        }
    }
}

/// Converts an I/O error on the connection. An error from [`CheckedStream::check`] is passed
/// through, and anything else is reported as a closed connection.
fn connection_error(error: io::Error) -> Error {
    error.downcast().unwrap_or_else(|error| {
        Error::unavailable("the server closed the connection").with_source(error)
    })
}

/// Returns true for a disconnect of the control socket, as opposed to an error response
/// from the server.
pub fn is_disconnect(error: &Error) -> bool {
    error.kind() == ErrorKind::Unavailable
        && error
            .source()
            .is_some_and(|source| source.is::<io::Error>())
}

/// Reads the final response to a request, ignoring any events before it.
fn read_response(stream: impl Read, progress: &dyn Fn(TaskProgress)) -> Result<Value> {
    read_replies(stream, progress, &mut |_event| true)
}

/// Reads reply lines until the final response arrives, or until `on_event` returns false.
fn read_replies(
    stream: impl Read,
    progress: &dyn Fn(TaskProgress),
    on_event: &mut dyn FnMut(&Value) -> bool,
) -> Result<Value> {
    for line in BufReader::new(stream).lines() {
        let line = line.map_err(connection_error)?;
        let reply: ControlReply = serde_json::from_str(&line).map_err(unknown_response)?;
        match reply {
            ControlReply::Progress(step) => progress(step),
            ControlReply::Event(event) => {
                let wants_more = on_event(&event);
                if !wants_more {
                    return Ok(Value::Null);
                }
            }
            ControlReply::Done(value) => return Ok(value),
            failed @ ControlReply::Failed { .. } => {
                let error = failed.into_error().expect("the reply is a failure");
                return Err(match error.code() {
                    ErrorCode::UnknownCommand => error.with_hint(RESTART_HINT),
                    _ => error,
                });
            }
        }
    }
    Err(connection_error(io::ErrorKind::UnexpectedEof.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::config::options::GlobalOptions;
    use rustix::process::{Signal, kill_process};
    use std::os::unix::net::UnixListener;
    use std::process::Command;

    #[test]
    fn retries_if_the_server_dies() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let options = GlobalOptions {
            data: Some(folder.path().to_path_buf()),
            ..GlobalOptions::default()
        };
        let settings = Config::default()
            .store(&options)
            .expect("the settings are valid");
        let listener =
            UnixListener::bind(socket_path(folder.path())).expect("the socket is created");
        let dying = std::thread::spawn(move || {
            let (stream, _) = listener.accept().expect("a client connects");
            drop(listener);
            drop(stream);
        });
        let response =
            request_with_retry(&settings, &ControlRequest::Metrics).expect("no server is left");
        assert!(response.is_none());
        dying.join().expect("the server ended");
    }

    #[test]
    fn unknown_command_suggests_a_restart() {
        let rejection =
            r#"{"failed":{"kind":"invalid","code":"unknown-command","message":"unknown variant"}}"#;
        let error =
            read_response(rejection.as_bytes(), &|_| {}).expect_err("the request is rejected");
        assert_eq!(error.hint(), Some(RESTART_HINT));
    }

    #[test]
    fn does_not_hang_on_a_suspended_process() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let options = GlobalOptions {
            data: Some(folder.path().to_path_buf()),
            ..GlobalOptions::default()
        };
        let settings = Config::default()
            .store(&options)
            .expect("the settings are valid");
        let _listener =
            UnixListener::bind(socket_path(folder.path())).expect("the socket is created");
        let mut process = Command::new("sleep")
            .arg("600")
            .spawn()
            .expect("the process starts");
        let lock = File::create(folder.path().join("lock")).expect("the file is created");
        lock.lock().expect("the lock is free");
        (&lock)
            .write_all(process.id().to_string().as_bytes())
            .expect("the file is written");
        let stopped = kill_process(Pid::from_child(&process), Signal::STOP);
        let response = stopped.map(|()| {
            send_to_running(
                &settings,
                &ControlRequest::Status {
                    path: None,
                    space: false,
                },
            )
        });
        process.kill().expect("the process is killed");
        process.wait().expect("the process has exited");
        let error = response
            .expect("the process was stopped")
            .expect_err("nothing answers");
        assert_eq!(error.kind(), ErrorKind::Unavailable);
        assert!(error.to_string().contains("is stopped"), "{error}");
    }
}
