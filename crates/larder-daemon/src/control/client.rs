//! Sends a request to the drive: through the socket of the process that has it open, else by opening the
//! drive in this process.

use super::handlers::Operator;
use super::handover::{self, Handover};
use super::protocol::{ControlReply, ControlRequest, UNKNOWN_COMMAND, encoded, kind_named};
use super::server::{self, socket_path};
use super::status::StatusAnswer;
use crate::clock::tick;
use crate::config::StoreSettings;
use crate::drive::mount_table;
use crate::drive::open_drive::OpenDrive;
use larder_core::{Error, ErrorKind, Result};
use larder_drive::maintenance::TaskProgress;
use larder_fuse::COMMAND;
use larder_rest::RestCall;
use rustix::fs::{XattrFlags, getxattr, setxattr};
use rustix::io::Errno;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::error::Error as _;
use std::ffi::OsStr;
use std::fs::{File, TryLockError};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// Maximum time to wait for a process that has the drive open but takes no commands, because it is starting
/// or shutting down.
const CHANGE_WAIT: Duration = Duration::from_secs(10);
/// The same for mounts. A process that shuts down gives the users of its mounts a few seconds each, and
/// commits their writes.
const MOUNT_WAIT: Duration = Duration::from_secs(60);
/// Interval at which a waiting command checks again.
const CHANGE_CHECK: Duration = Duration::from_millis(50);
/// Interval at which a command that waits for an answer checks whether the process was stopped.
const STOP_CHECK: Duration = Duration::from_secs(1);

/// The most bytes of an extended attribute. Source: xattr(7).
const XATTR_MAX_BYTES: usize = 64 << 10;
/// Advice for users who may not open the data directory.
const AS_OWNER: &str = "run this with `sudo`";
/// Advice if the process that has the drive open is of another release.
const START_AGAIN: &str = "start the server or the mount again, so that it runs this version";

/// Runs `request`, in the process that has the drive open or in this one.
///
/// # Errors
/// Errors of the request; `NotFound` if there is no drive.
pub fn ask(
    settings: &StoreSettings,
    request: ControlRequest,
    progress: &dyn Fn(TaskProgress),
) -> Result<Value> {
    let started = tick();
    loop {
        if let Some(stream) = connect(settings)? {
            return talk(settings, stream, &request, progress);
        }
        match OpenDrive::existing(settings) {
            Err(error) if error.kind() == ErrorKind::Conflict && tick().since(started) < CHANGE_WAIT => {
                pause()
            }
            opened => return Operator::alone(opened?).execute(request, progress),
        }
    }
}

/// Opens the drive for a process that keeps it open. Waits for a command that has it open at the moment.
///
/// # Errors
/// `Conflict` if a server or a mount has it open; errors from [`OpenDrive::open`].
pub fn open(settings: &StoreSettings) -> Result<OpenDrive> {
    let started = tick();
    loop {
        let opened = OpenDrive::open(settings);
        let is_busy = opened.as_ref().is_err_and(|error| error.kind() == ErrorKind::Conflict);
        if !is_busy || tick().since(started) >= CHANGE_WAIT || connect(settings)?.is_some() {
            return opened;
        }
        pause();
    }
}

/// Decodes an answer. Fields with a default may be missing: a server of another version does not send them.
///
/// # Errors
/// `Unavailable` if it is not the answer to such a request.
pub fn decoded<T: DeserializeOwned>(answer: &Value) -> Result<T> {
    T::deserialize(answer).map_err(unknown_answer)
}

fn unknown_answer(error: serde_json::Error) -> Error {
    Error::unavailable("unknown answer: the server runs another version of larder")
        .with_source(error)
        .advise(START_AGAIN)
}

/// Makes a call about the history of `path`, as [`ask`] does. For a user who may not open the data directory,
/// it goes through a mount of the drive.
pub fn ask_history(settings: &StoreSettings, path: &[u8], call: RestCall) -> Result<Value> {
    let request = ControlRequest::RestOnDrive { call };
    match connect(settings) {
        Ok(Some(stream)) => talk(settings, stream, &request, &|_| {}),
        Err(error) if error.kind() == ErrorKind::Denied => {
            ask_in_mount(settings, path, &request).unwrap_or(Err(error))
        }
        _ => ask(settings, request, &|_| {}),
    }
}

/// Runs `request` about `path` through a mount of the drive. Returns `None` if there is none.
fn ask_in_mount(settings: &StoreSettings, path: &[u8], request: &ControlRequest) -> Option<Result<Value>> {
    let mount = mount_table::list().ok()?.into_iter().rfind(|mount| mount.source == settings.data)?;
    let place = mount.dir.join(OsStr::from_bytes(path));
    // The file or folder, or else the nearest folder above it: the user must be allowed to write there.
    let nearest = place.ancestors().find(|at| at.symlink_metadata().is_ok())?;
    let mut bytes = vec![0; XATTR_MAX_BYTES];
    let answered = setxattr(nearest, COMMAND, &line(request), XattrFlags::empty())
        .and_then(|()| getxattr(nearest, COMMAND, &mut bytes[..]));
    Some(match answered {
        Ok(length) => answer(&bytes[..length], &|_| {}, &mut |_| true),
        Err(Errno::ACCESS | Errno::PERM) => {
            Err(Error::denied(format!("you may not change {}", nearest.display())).advise(AS_OWNER))
        }
        Err(Errno::RANGE) => Err(Error::invalid("the list is too long for this user").advise(AS_OWNER)),
        Err(errno) => Err(Error::io(nearest.display().to_string(), errno.into())),
    })
}

/// Runs `request` in the process that has the drive open. Returns `None` if there is none.
///
/// # Errors
/// `Unavailable` if the process was stopped and the request changes nothing; errors of the request.
pub fn ask_running(settings: &StoreSettings, request: &ControlRequest) -> Result<Option<Value>> {
    let Some(stream) = connect(settings)? else { return Ok(None) };
    let (passed, request) = match handover::make(&stream, request)? {
        Handover::Unneeded => return talk(settings, stream, request, &|_| {}).map(Some),
        Handover::Done(mounted) => return encoded(Ok(mounted)).map(Some),
        Handover::Made(passed, request) => (passed, request),
    };
    let sent = passed.send(stream.as_fd(), &line(&request)).map_err(broken);
    let served = sent.and_then(|()| answer(stream, &|_| {}, &mut |_| true));
    if served.is_err() {
        passed.give_up();
    }
    served.map(Some)
}

/// Returns the state of the drive, as [`ask_running`] gets it.
pub fn status(settings: &StoreSettings) -> Result<Option<StatusAnswer>> {
    ask_running(settings, &ControlRequest::Status { path: None })?.as_ref().map(decoded).transpose()
}

/// Returns true if a process has the drive open and takes commands.
pub fn is_served(settings: &StoreSettings) -> Result<bool> {
    connect(settings).map(|stream| stream.is_some())
}

/// Passes events of the process that has the drive open to `on_event`, until that returns false. Returns
/// `None` if there is no such process.
pub fn listen(
    settings: &StoreSettings,
    request: &ControlRequest,
    on_event: &mut dyn FnMut(&Value) -> bool,
) -> Result<Option<()>> {
    let Some(mut stream) = connect(settings)? else { return Ok(None) };
    stream.write_all(&line(request)).map_err(broken)?;
    answer(stream, &|_| {}, on_event).map(|_| Some(()))
}

/// Does the same as [`ask_running`], but waits for a process that is starting or shutting down, and looks
/// again if the process dies before it answers. The request must do no harm if it is carried out twice.
pub fn ask_lasting(settings: &StoreSettings, request: &ControlRequest) -> Result<Option<Value>> {
    let started = tick();
    loop {
        let answer = ask_running(settings, request);
        let changes = match &answer {
            Ok(None) => is_open(settings)?,
            // The process is shutting down and takes no more commands, or died.
            Err(error) => error.kind() == ErrorKind::Conflict || is_disconnect(error),
            Ok(Some(_)) => false,
        };
        if !changes || tick().since(started) >= MOUNT_WAIT {
            return answer;
        }
        pause();
    }
}

/// Waits until a process that unmounted the drive has released the data directory. All its data is durable
/// then, and the directory can be copied or deleted. `ending` is the id of the process if it has said that it
/// ends. Without one, this waits only while the process takes no commands.
///
/// # Errors
/// `Unavailable` if it still has the directory after a minute; errors from opening the lock file.
pub fn await_end(settings: &StoreSettings, ending: Option<u32>) -> Result<()> {
    let started = tick();
    while let Some(holder) = lock_holder(settings)? {
        let is_gone = match ending {
            // Another process may have opened the drive since. On a full disk, the lock file names none.
            Some(process) => holder.parse::<u32>().is_ok_and(|holder| holder != process),
            None => connect(settings)?.is_some(),
        };
        if is_gone {
            break;
        }
        if tick().since(started) >= MOUNT_WAIT {
            let data = settings.data.display();
            let what = format!("the drive is unmounted, but process {holder} still has {data} open");
            return Err(Error::unavailable(what).advise("wait until it ends before you copy or delete that"));
        }
        pause();
    }
    Ok(())
}

/// Returns true if a process has the drive open. It holds the lock of the data directory until all its data
/// is durable.
fn is_open(settings: &StoreSettings) -> Result<bool> {
    lock_holder(settings).map(|holder| holder.is_some())
}

/// Returns the id of the process that has the drive open, as the lock file names it.
fn lock_holder(settings: &StoreSettings) -> Result<Option<String>> {
    let path = settings.data.join("lock");
    let failed = |e| Error::io(path.display().to_string(), e);
    let mut lock = match File::open(&path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(failed)?,
    };
    match lock.try_lock() {
        Ok(()) => Ok(None),
        Err(TryLockError::WouldBlock) => {
            let mut holder = String::new();
            lock.read_to_string(&mut holder).map_err(failed)?;
            Ok(Some(holder))
        }
        Err(TryLockError::Error(e)) => Err(failed(e)),
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the kernel sends no event when a lock or a socket appears or goes"
)]
fn pause() {
    std::thread::sleep(CHANGE_CHECK);
}

fn connect(settings: &StoreSettings) -> Result<Option<UnixStream>> {
    match server::connect(&settings.data) {
        Ok(stream) => Ok(Some(stream)),
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => Ok(None),
        Err(e) => {
            let is_denied = e.kind() == io::ErrorKind::PermissionDenied;
            let error = Error::io(format!("socket {}", socket_path(&settings.data).display()), e);
            Err(if is_denied { error.advise(AS_OWNER) } else { error })
        }
    }
}

fn talk(
    settings: &StoreSettings,
    mut stream: UnixStream,
    request: &ControlRequest,
    progress: &dyn Fn(TaskProgress),
) -> Result<Value> {
    stream.write_all(&line(request)).map_err(broken)?;
    if !may_give_up(request) {
        return answer(stream, progress, &mut |_| true);
    }
    stream.set_read_timeout(Some(STOP_CHECK)).map_err(broken)?;
    answer(CheckedStream { stream, settings }, progress, &mut |_| true)
}

/// Returns true for requests that change nothing. A stopped process would carry out others once it continues,
/// although the command has failed.
fn may_give_up(request: &ControlRequest) -> bool {
    use ControlRequest::{Metrics, Push, Status, Why, WhyFetched};
    matches!(request, Status { .. } | Metrics | Push { .. } | Why { .. } | WhyFetched { .. })
}

/// A connection to a process that may be stopped by SIGSTOP. Reads fail then, instead of waiting. The stream
/// has a read timeout.
struct CheckedStream<'a> {
    stream: UnixStream,
    settings: &'a StoreSettings,
}

impl CheckedStream<'_> {
    /// Checks that the process can answer.
    ///
    /// # Errors
    /// `Unavailable` if the process that has the drive open is stopped; errors from opening the lock file.
    fn check(&self) -> Result<()> {
        let holder = lock_holder(self.settings)?.and_then(|holder| holder.parse::<u32>().ok());
        let Some(process) = holder.filter(|process| larder_fuse::is_stopped(*process)) else { return Ok(()) };
        let data = self.settings.data.display();
        let what = format!("process {process} has {data} open, but is stopped and does not answer");
        Err(Error::unavailable(what).advise(format!("`kill -CONT {process}` lets it continue")))
    }
}

impl Read for CheckedStream<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.stream.read(bytes) {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => self.check().map_err(io::Error::other)?,
                read => return read,
            }
        }
    }
}

/// Returns the error of a connection: that of [`CheckedStream::check`], or that it was closed.
fn broken(error: io::Error) -> Error {
    error
        .downcast()
        .unwrap_or_else(|error| Error::unavailable("the server closed the connection").with_source(error))
}

/// Returns true for an error of [`broken`], and false for one that the server answered.
fn is_disconnect(error: &Error) -> bool {
    error.kind() == ErrorKind::Unavailable && error.source().is_some_and(|source| source.is::<io::Error>())
}

fn line(request: &ControlRequest) -> Vec<u8> {
    let mut line = serde_json::to_vec(request).expect("strings and numbers serialize to JSON");
    line.push(b'\n');
    line
}

/// Reads the answer to a request, line by line.
fn answer(
    stream: impl Read,
    progress: &dyn Fn(TaskProgress),
    on_event: &mut dyn FnMut(&Value) -> bool,
) -> Result<Value> {
    for line in BufReader::new(stream).lines() {
        let reply: ControlReply = serde_json::from_str(&line.map_err(broken)?).map_err(unknown_answer)?;
        match reply {
            ControlReply::Progress(step) => progress(step),
            ControlReply::Event(event) if on_event(&event) => {}
            ControlReply::Event(_) => return Ok(Value::Null),
            ControlReply::Done(value) => return Ok(value),
            ControlReply::Failed { kind, what, hint } => {
                let hint = what.starts_with(UNKNOWN_COMMAND).then(|| START_AGAIN.to_owned()).or(hint);
                let error = Error::new(kind_named(&kind), what);
                return Err(match hint {
                    Some(hint) => error.advise(hint),
                    None => error,
                });
            }
        }
    }
    Err(broken(io::ErrorKind::UnexpectedEof.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::config::options::Common;
    use rustix::process::{Pid, Signal, kill_process};
    use std::os::unix::net::UnixListener;
    use std::process::Command;

    #[test]
    fn a_command_looks_again_if_the_server_dies() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let options = Common { data: Some(folder.path().to_path_buf()), ..Common::default() };
        let settings = Config::default().store(&options).expect("the settings are valid");
        let listener = UnixListener::bind(socket_path(folder.path())).expect("the socket is created");
        let dying = std::thread::spawn(move || {
            let (stream, _) = listener.accept().expect("a client connects");
            drop(listener);
            drop(stream);
        });
        let answer = ask_lasting(&settings, &ControlRequest::Metrics).expect("no server is left");
        assert!(answer.is_none());
        dying.join().expect("the server ended");
    }

    #[test]
    fn a_process_of_an_earlier_release_is_to_start_again() {
        let refusal = r#"{"failed":{"kind":"invalid","what":"unknown command: unknown variant"}}"#;
        let error = answer(refusal.as_bytes(), &|_| {}, &mut |_| true).expect_err("it is refused");
        assert_eq!(error.hint(), Some(START_AGAIN));
    }

    #[test]
    fn a_command_does_not_wait_for_a_stopped_process() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let options = Common { data: Some(folder.path().to_path_buf()), ..Common::default() };
        let settings = Config::default().store(&options).expect("the settings are valid");
        let _listener = UnixListener::bind(socket_path(folder.path())).expect("the socket is created");
        let mut process = Command::new("sleep").arg("600").spawn().expect("the process starts");
        let lock = File::create(folder.path().join("lock")).expect("the file is created");
        lock.lock().expect("the lock is free");
        (&lock).write_all(process.id().to_string().as_bytes()).expect("the file is written");
        let stopped = kill_process(Pid::from_child(&process), Signal::STOP);
        let answer = stopped.map(|()| ask_running(&settings, &ControlRequest::Status { path: None }));
        process.kill().expect("the process is killed");
        process.wait().expect("the process has ended");
        let error = answer.expect("the process was stopped").expect_err("nothing answers");
        assert_eq!(error.kind(), ErrorKind::Unavailable);
        assert!(error.to_string().contains("is stopped"), "{error}");
    }
}
