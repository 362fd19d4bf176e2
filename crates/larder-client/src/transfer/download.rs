//! Downloads files of a server into ordinary files, over several connections and without a mount. The
//! received part is stored beside the target until the file is complete, also after the end of the program.
//!
//! The server has a record of the transfer, so that its user can follow, pause and cancel it from elsewhere.

use super::parts::{TransferParts, pause};
use super::target::Target;
use crate::peer_socket::PeerSocket;
use crate::{ApiClient, HttpOrigin};
use larder_core::{DrivePath, Error, ErrorKind, Node, Result};
use larder_drive::maintenance::TaskProgress;
use larder_messages::{NewDownload, RequestMode, TransferAction, TransferChange, TransferEntry};
use larder_policy::retry::URGENT_CEILING;
use larder_policy::transfer::Patience;
use larder_policy::{Retry, TransferState};
use larder_protocol::{Cancel, Origin};
use larder_sync::Download;
use parking_lot::{Condvar, Mutex};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

/// Maximum number of rounds in which missing chunks are fetched, because some of them arrive with wrong
/// bytes.
const ROUNDS_MAX: u32 = 3;
/// Interval at which the progress is shown.
const LOOK: Duration = Duration::from_millis(250);
/// The server gets the progress after this many of these intervals.
const LOOKS_PER_REPORT: u32 = 4;
/// The most attempts to report the end of a transfer. They take a few seconds.
const LAST_REPORTS_MAX: u32 = 5;
/// The most letters of an error that the server gets.
const MESSAGE_LETTERS: usize = 250;
/// The size from which a file is worth the round trips to the server that introduce peers.
const PEERS_MIN_BYTES: u64 = 4 << 20;

/// A file at a server.
pub struct RemoteFile<'a> {
    /// Name or id of the project.
    pub project: &'a str,
    /// Path in the project.
    pub path: &'a str,
}

/// Options for the download of a file.
#[derive(Clone, Copy, Debug)]
pub struct DownloadOptions<'a> {
    /// Place of the file, or the folder for it.
    pub to: &'a Path,
    /// The most connections that receive chunks.
    pub connections: usize,
    /// Waits for the server as long as it takes.
    pub waits: bool,
    /// Takes chunks from peers, too.
    pub has_peers: bool,
}

/// A file that has arrived.
#[derive(Debug)]
pub struct DownloadedFile {
    /// Its place on this machine.
    pub path: PathBuf,
    /// Its size.
    pub size_bytes: u64,
    /// The number of its bytes that have come from the server.
    pub received_bytes: u64,
}

/// Downloads a file. `connect` opens a connection.
///
/// # Errors
/// `NotFound`; `IsADirectory` for a folder; `Invalid` if something other than a file has the place here;
/// `Conflict` if another command downloads to it; `Corrupt` if the content arrives wrong again and again;
/// `Denied` once the transfer was cancelled; `Unavailable` if the server cannot be reached at first, or later
/// for ten minutes; errors of the disk.
pub fn download(
    connect: &dyn Fn() -> Result<ApiClient>,
    from: &RemoteFile<'_>,
    options: DownloadOptions<'_>,
    parts: TransferParts<'_>,
) -> Result<DownloadedFile> {
    let path = DrivePath::parse(from.path)?;
    let name =
        path.names().last().ok_or_else(|| Error::invalid("expected the path of a file in the project"))?;
    let connection = connect()?;
    let origin = Arc::new(HttpOrigin::new(connect()?, from.project));
    let mut patience = Patience::new(options.waits);
    let show = |what: String| (parts.report)(&TaskProgress { what, done: 0, total: 0, bytes: true });
    let begin = || -> Result<(Node, Download<'_>, Target, String)> {
        let node = find(&*origin, &path)?;
        let head = node.head().ok_or_else(|| not_a_file(&node, &path))?;
        let download = Download::new(&*origin, node.id, head)?;
        // Before the request: without a place for the file, the transfer would wait until it expires.
        let target = Target::open(options.to, name)?;
        let request_mode = Some(RequestMode::Delta);
        let new = NewDownload { file_path: from.path.to_owned(), request_mode, ..NewDownload::default() };
        Ok((node, download, target, connection.request_file(from.project, &new)?.download_id))
    };
    let (node, download, target, id) = loop {
        match begin() {
            Ok(begun) => break begun,
            Err(error) => wait(parts, error, &mut patience, show)?,
        }
    };
    patience.moved();
    let has_peers = options.has_peers && node.size_bytes() >= PEERS_MIN_BYTES;
    let _peers = has_peers.then(|| PeerSocket::start(&origin, None, parts.jitter)).transpose()?;
    let transfer = Transfer {
        connection: &connection,
        project: from.project,
        id,
        download,
        path: from.path,
        waiting: Mutex::default(),
        orders: Mutex::new(Orders { order: Order::GoOn, requests: Cancel::new() }),
        changed: Condvar::new(),
        parts,
    };
    let outcome = transfer.run(&target, options.connections, &mut patience);
    match outcome.and_then(|()| target.publish(node.mtime, node.mode)) {
        Ok(()) => {
            transfer.report_end();
            Ok(DownloadedFile {
                path: target.path,
                size_bytes: transfer.download.size_bytes(),
                received_bytes: transfer.download.received_bytes(),
            })
        }
        Err(error) => {
            if let Some(report) = last_report(&error) {
                // The user gets the error itself, and not that of the report.
                let _ = transfer.send(&report);
            }
            Err(error)
        }
    }
}

/// Returns the report that ends the transfer of a download that has failed. `None` after a lost connection:
/// the same command can still go on.
///
/// It blames no source. A chunk that a device sends wrong comes from another one, without an error here.
fn last_report(error: &Error) -> Option<TransferChange> {
    if error.kind() == ErrorKind::Unavailable {
        return None;
    }
    let why = error.to_string().chars().take(MESSAGE_LETTERS).collect();
    Some(TransferChange { error_message: Some(why), ..TransferChange::new(TransferAction::Fail) })
}

/// Returns the node at `path`.
fn find(origin: &dyn Origin, path: &DrivePath) -> Result<Node> {
    let mut node = origin.project()?.root.node;
    for name in path.names() {
        let missing = || Error::not_found(format!("{path} does not exist"));
        node = origin.find(node.id, name)?.ok_or_else(missing)?.node;
    }
    Ok(node)
}

fn not_a_file(node: &Node, path: &DrivePath) -> Error {
    if node.is_folder() {
        let advice = "`larder copy` also receives folders";
        return Error::new(ErrorKind::IsADirectory, format!("{path} is a folder")).advise(advice);
    }
    Error::invalid(format!("{path} is not a regular file"))
}

/// Waits before the next attempt, if the server could not be reached. `show` gets the reason.
///
/// # Errors
/// `error`, if another attempt does not help, or the transfer waits no longer.
fn wait(
    parts: TransferParts<'_>,
    error: Error,
    patience: &mut Patience,
    show: impl FnOnce(String),
) -> Result<()> {
    if error.kind() == ErrorKind::Unavailable { parts.pause_after(error, patience, show) } else { Err(error) }
}

/// The user's order about the transfer, as the server reports it.
#[derive(Debug, PartialEq, Eq)]
enum Order {
    GoOn,
    Wait,
    /// For this reason.
    End(String),
}

/// The user's last order, and what carries it out.
struct Orders {
    order: Order,
    /// Stops the requests that began since the order before it.
    requests: Cancel,
}

/// A download that has begun.
struct Transfer<'a> {
    connection: &'a ApiClient,
    project: &'a str,
    id: String,
    download: Download<'a>,
    path: &'a str,
    /// Why nothing moves, if the server is away.
    waiting: Mutex<Option<String>>,
    orders: Mutex<Orders>,
    changed: Condvar,
    parts: TransferParts<'a>,
}

impl Transfer<'_> {
    /// Receives all of the content, while another thread reports the progress.
    fn run(&self, target: &Target, connections: usize, patience: &mut Patience) -> Result<()> {
        let (running, ended) = channel::<()>();
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("larder-progress".into());
            // Without it, the progress is not shown.
            let _ = thread.spawn_scoped(scope, move || self.follow(&ended));
            let received = self.receive(target, connections, patience);
            let outcome = received.and_then(|()| self.confirm());
            drop(running);
            outcome
        })
    }

    fn receive(&self, target: &Target, connections: usize, patience: &mut Patience) -> Result<()> {
        for round in 0..=ROUNDS_MAX {
            if self.download.survey(target.part.file())? {
                return Ok(());
            }
            if round == 0
                && let Ok(old) = File::open(&target.path)
            {
                self.download.take_from(&old, target.part.file())?;
            }
            if round < ROUNDS_MAX {
                self.fetch(target, connections, patience)?;
            }
        }
        Err(Error::corrupt(format!("{} arrived with wrong content {ROUNDS_MAX} times", self.path)))
    }

    /// Fetches the missing chunks, even if the connection is lost repeatedly.
    fn fetch(&self, target: &Target, connections: usize, patience: &mut Patience) -> Result<()> {
        loop {
            let before = self.download.received_bytes();
            let outcome = self.download.fetch(target.part.file(), connections, &|| self.admit());
            if self.download.received_bytes() > before {
                patience.moved();
            }
            let Err(error) = outcome else { return Ok(()) };
            wait(self.parts, error, patience, |why| *self.waiting.lock() = Some(why)).map_err(|error| {
                if error.kind() != ErrorKind::Unavailable {
                    return error;
                }
                error.advise("run the command again later: it receives only what is missing")
            })?;
            *self.waiting.lock() = None;
        }
    }

    /// Returns once the user lets the transfer go on, with what stops a request at the next order.
    fn admit(&self) -> Result<Cancel> {
        let mut orders = self.orders.lock();
        while orders.order == Order::Wait {
            self.changed.wait(&mut orders);
        }
        match &orders.order {
            Order::End(why) => Err(Error::denied(why.clone())),
            Order::GoOn | Order::Wait => Ok(orders.requests.clone()),
        }
    }

    /// Asks for the last order before the file appears: a cancelled one must not.
    fn confirm(&self) -> Result<()> {
        // If the server is away, the file appears nevertheless.
        let _ = self.report_progress(self.verified_bytes());
        self.admit().map(drop)
    }

    /// Returns how much is reported while the transfer goes on. With all bytes it would be completed, but
    /// they are verified first.
    fn verified_bytes(&self) -> u64 {
        self.download.done_bytes().min(self.download.size_bytes().saturating_sub(1))
    }

    /// Shows the progress and reports it to the server, until the other end of `ended` is gone.
    fn follow(&self, ended: &Receiver<()>) {
        let total_bytes = self.download.size_bytes();
        for look in 0_u32.. {
            let done_bytes = self.download.done_bytes();
            let is_paused = self.orders.lock().order == Order::Wait;
            let path = if is_paused { format!("Paused: {}", self.path) } else { self.path.to_owned() };
            let what = self.waiting.lock().clone().unwrap_or(path);
            (self.parts.report)(&TaskProgress { what, done: done_bytes, total: total_bytes, bytes: true });
            if look.is_multiple_of(LOOKS_PER_REPORT) {
                // If the server is away, the next report follows soon.
                let _ = self.report_progress(self.verified_bytes());
            }
            if ended.recv_timeout(LOOK) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    }

    /// Reports that all of the file is there. Tries again for some seconds: without this report, the transfer
    /// would fail when it expires.
    fn report_end(&self) {
        let mut retry = Retry::new(URGENT_CEILING);
        while let Err(error) = self.report_progress(self.download.size_bytes()) {
            let wait = retry.next_delay((self.parts.jitter)());
            if error.kind() != ErrorKind::Unavailable || retry.failures() == LAST_REPORTS_MAX {
                return;
            }
            pause(wait);
        }
    }

    /// Reports to the server that this machine has `verified_bytes` of the file.
    fn report_progress(&self, verified_bytes: u64) -> Result<()> {
        let report = TransferChange::new(TransferAction::Progress);
        self.send(&TransferChange { bytes_transferred: Some(verified_bytes), ..report })
    }

    /// Sends a report to the server, and adopts the user's order from the answer.
    fn send(&self, report: &TransferChange) -> Result<()> {
        let TransferEntry { status, error_message, .. } =
            self.connection.change_transfer(self.project, &self.id, report)?;
        let order = match status {
            TransferState::Paused => Order::Wait,
            TransferState::Cancelled => Order::End("the download was cancelled".to_owned()),
            TransferState::Failed => {
                Order::End(error_message.unwrap_or_else(|| "the download failed".to_owned()))
            }
            TransferState::Pending | TransferState::InProgress | TransferState::Completed => Order::GoOn,
        };
        let mut orders = self.orders.lock();
        if order != Order::GoOn {
            std::mem::take(&mut orders.requests).cancel();
        }
        orders.order = order;
        drop(orders);
        self.changed.notify_all();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_error_ends_a_transfer_and_blames_no_source() {
        let report = last_report(&Error::new(ErrorKind::NoSpace, "film")).expect("the transfer has ended");
        assert_eq!(
            (report.action, report.error_message.as_deref()),
            (Some(TransferAction::Fail), Some("film"))
        );
        assert!(last_report(&Error::unavailable("the server")).is_none(), "the same command goes on");
    }
}
