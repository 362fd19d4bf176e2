//! Runs a [`Receiver`] for one file, as a transfer that the server tracks, so that the user can
//! monitor, pause and cancel the download from elsewhere.

use super::deps::{RESUME_HINT, TransferDeps, pause};
use super::target::Target;
use crate::{ApiClient, HttpOrigin};
use larder_core::{Error, ErrorKind, Node, Result};
use larder_device_proto::Cancel;
use larder_drive::maintenance::TaskProgress;
use larder_policy::retry::MAX_URGENT_DELAY;
use larder_policy::transfer::RetryDeadline;
use larder_policy::{Retry, TransferState};
use larder_rest_proto::{
    NewDownload, RequestMode, TransferAction, TransferCause, TransferChange, TransferDirection,
    TransferEntry,
};
use larder_sync::{
    Download, LocalTransfer, ReceiveControl, Receiver, TransferControl, is_interrupted,
};
use parking_lot::{Condvar, Mutex};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// The maximum number of rounds of fetching missing chunks. More than one is needed if chunks
/// arrive corrupted.
const MAX_ROUNDS: u32 = 3;
/// How often the progress display is updated.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// Progress is reported to the server once per this many display updates.
const UPDATES_PER_REPORT: u32 = 4;
/// The maximum number of attempts to report completion. Together they take a few seconds.
const MAX_FINAL_REPORT_ATTEMPTS: u32 = 5;
/// The maximum number of characters of an error message sent to the server.
const MAX_MESSAGE_CHARS: usize = 250;

/// A file or folder on a server.
pub struct RemoteFile<'a> {
    /// Name or ID of the project.
    pub project: &'a str,
    /// Path in the project.
    pub path: &'a str,
}

/// Options for a download.
#[derive(Clone, Copy, Debug)]
pub struct DownloadOptions<'a> {
    /// The destination path, or the folder to download into.
    pub destination: &'a Path,
    /// The maximum number of connections for receiving chunks.
    pub connections: usize,
    /// Wait indefinitely for the server.
    pub wait_forever: bool,
    /// Also fetch chunks from peers.
    pub use_peers: bool,
}

/// A downloaded file.
#[derive(Debug)]
pub struct DownloadedFile {
    /// The local path.
    pub path: PathBuf,
    /// The file size.
    pub size_bytes: u64,
    /// How many of the file's bytes were actually downloaded.
    pub received_bytes: u64,
}

/// What a download does when the user pauses its file on this device.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnPause {
    Wait,
    /// Fail with an [interruption](is_interrupted), so that other files can go first.
    Yield,
}

/// The connections and options that the files of one download share.
#[derive(Clone, Copy)]
pub(super) struct Downloader<'a> {
    pub(super) connection: &'a ApiClient,
    pub(super) origin: &'a HttpOrigin,
    pub(super) project: &'a str,
    pub(super) options: DownloadOptions<'a>,
    pub(super) deps: TransferDeps<'a>,
}

impl Downloader<'_> {
    /// Returns the retry deadline for a server that has already responded.
    pub(super) fn deadline(&self) -> RetryDeadline {
        let mut deadline = RetryDeadline::new(self.options.wait_forever);
        deadline.record_progress();
        deadline
    }

    /// Repeats `request` while the server is unreachable, until `deadline` has passed.
    pub(super) fn retry<T>(
        &self,
        mut deadline: RetryDeadline,
        request: impl Fn() -> Result<T>,
    ) -> Result<T> {
        loop {
            match request() {
                Err(error) if error.kind() == ErrorKind::Unavailable => {
                    self.deps
                        .back_off(error, &mut deadline, |why| self.deps.show(why))?;
                }
                outcome => return outcome,
            }
        }
    }

    /// Lists the download of `node` to the absolute path `local`.
    pub(super) fn list(&self, node: &Node, local: PathBuf) -> LocalTransfer {
        let transfers = self.deps.transfers;
        transfers.queue(
            TransferDirection::Down,
            TransferCause::Copy,
            local,
            node.size_bytes(),
        )
    }

    /// Downloads the file `node`, which is at `path` in the project, as a transfer that the server
    /// tracks.
    pub(super) fn download(
        &self,
        node: &Node,
        path: &str,
        target: Target,
        listed: &LocalTransfer,
        on_pause: OnPause,
    ) -> Result<DownloadedFile> {
        let root = node
            .manifest_root()
            .ok_or_else(|| Error::invalid(format!("{path} is not a regular file")))?;
        let download = self.retry(self.deadline(), || {
            Download::new(self.origin, node.id, root)
        })?;

        let request = NewDownload {
            file_path: path.to_owned(),
            request_mode: Some(RequestMode::Delta),
            ..NewDownload::default()
        };
        let response = self.retry(self.deadline(), || {
            self.connection.request_file(self.project, &request)
        })?;
        let transfer = Transfer {
            downloader: *self,
            id: response.download_id,
            download: download.reporting_to(listed),
            listed,
            on_pause,
            path,
            target: &target,
            deadline: Mutex::new(self.deadline()),
            stall_reason: Mutex::default(),
            commands: Mutex::new(CommandState {
                command: Command::Continue,
                requests: Cancel::new(),
            }),
            changed: Condvar::new(),
        };

        let received = transfer.run();
        if let Err(error) = received.and_then(|()| target.publish(node.mtime, node.mode)) {
            if let Some(report) = failure_report(&error) {
                // Return the original error, even if reporting it fails.
                let _ = transfer.send(&report);
            }
            return Err(error);
        }

        transfer.report_completion();
        Ok(DownloadedFile {
            path: target.path.clone(),
            size_bytes: transfer.download.size_bytes(),
            received_bytes: transfer.download.received_bytes(),
        })
    }
}

/// Returns the report that fails the transfer after a download error. Returns `None` after a lost
/// connection, because rerunning the command can still resume.
///
/// The report does not blame a source. If a device sends a bad chunk, the chunk is fetched from
/// another source without causing an error here.
fn failure_report(error: &Error) -> Option<TransferChange> {
    if error.kind() == ErrorKind::Unavailable {
        return None;
    }
    if is_interrupted(error) {
        return Some(TransferChange::new(TransferAction::Cancel));
    }
    let why = error.to_string().chars().take(MAX_MESSAGE_CHARS).collect();
    Some(TransferChange {
        error_message: Some(why),
        ..TransferChange::new(TransferAction::Fail)
    })
}

/// The user's command for the transfer, as reported by the server.
#[derive(Debug, PartialEq, Eq)]
enum Command {
    Continue,
    Pause,
    /// Stop, for the given reason.
    Stop(String),
}

/// The user's latest command, and the token that aborts requests when that command is to pause or
/// stop.
struct CommandState {
    command: Command,
    /// Cancels the requests started since the last pause or cancellation.
    requests: Cancel,
}

/// A download in progress.
struct Transfer<'a> {
    downloader: Downloader<'a>,
    id: String,
    download: Download<'a>,
    listed: &'a LocalTransfer,
    on_pause: OnPause,
    path: &'a str,
    target: &'a Target,
    deadline: Mutex<RetryDeadline>,
    /// Why the download is stalled, while the server is unreachable.
    stall_reason: Mutex<Option<String>>,
    commands: Mutex<CommandState>,
    changed: Condvar,
}

impl ReceiveControl for Transfer<'_> {
    /// Opens the existing file at the destination, if any, so that its chunks can be reused.
    fn prepare(&self) -> Result<Option<File>> {
        Ok(File::open(&self.target.path).ok())
    }

    /// Blocks while the transfer is paused.
    fn admit(&self) -> Result<Cancel> {
        loop {
            let mut commands = self.commands.lock();
            while commands.command == Command::Pause {
                self.changed.wait(&mut commands);
            }
            if let Command::Stop(why) = &commands.command {
                return Err(Error::denied(why.clone()));
            }

            let interruption = match self.listed.admit() {
                Ok(requests) => {
                    commands.requests = requests.clone();
                    return Ok(requests);
                }
                Err(interruption) => interruption,
            };
            drop(commands);

            if self.on_pause == OnPause::Yield || self.listed.control() == TransferControl::Cancel {
                return Err(interruption);
            }
            self.listed.wait_while_paused();
        }
    }

    fn back_off(&self, error: Error, has_progressed: bool) -> Result<()> {
        let mut deadline = self.deadline.lock();
        if has_progressed {
            deadline.record_progress();
        } else if error.is_transient() && !error.is_hosted_elsewhere() {
            self.check_readable()?;
        }
        if error.kind() != ErrorKind::Unavailable {
            return Err(error);
        }

        let show = |why| *self.stall_reason.lock() = Some(why);
        self.downloader
            .deps
            .back_off(error, &mut deadline, show)
            .map_err(|error| error.with_hint(RESUME_HINT))?;
        *self.stall_reason.lock() = None;
        Ok(())
    }
}

impl Transfer<'_> {
    /// Receives all of the content, while another thread reports the progress.
    fn run(&self) -> Result<()> {
        let (running, finished) = mpsc::channel::<()>();
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("larder-progress".into());
            // If spawning fails, the download still works but shows no progress.
            let _ = thread.spawn_scoped(scope, move || self.progress_loop(&finished));

            let outcome = self.receive().and_then(|()| self.confirm_not_canceled());
            // Closing the channel ends the progress thread.
            drop(running);
            outcome
        })
    }

    fn receive(&self) -> Result<()> {
        let receiver = Receiver::new(self.downloader.origin, self.downloader.options.connections);
        let part = self.target.part.file();
        for _ in 0..MAX_ROUNDS {
            receiver.receive(&self.download, part, self)?;
            if self.download.verify(part)? {
                return Ok(());
            }
            self.deadline.lock().record_progress();
        }

        Err(Error::corrupt(format!(
            "{} arrived corrupted {MAX_ROUNDS} times",
            self.path
        )))
    }

    /// Fails if the download stalls because the file has changed on its host. The server then
    /// aborts its response, which looks like a lost connection.
    fn check_readable(&self) -> Result<()> {
        let (file, ids) = self.download.interrupted_chunks();
        let origin = self.downloader.origin;
        match ids.iter().try_for_each(|id| origin.check_chunk(file, id)) {
            Err(error) if error.kind() == ErrorKind::Conflict => Err(error),
            _ => Ok(()),
        }
    }

    /// Fetches the user's latest command before the file is moved to its final name, because a
    /// canceled download must not leave a file there.
    fn confirm_not_canceled(&self) -> Result<()> {
        // If the server is unreachable, publish the file anyway.
        let _ = self.report_progress(self.reportable_bytes());
        // This waits while the transfer is paused, and fails if it has been canceled.
        self.admit().map(drop)
    }

    /// Returns the byte count for intermediate reports. It stays below the file size, because
    /// reporting all bytes would complete the transfer before they are verified.
    fn reportable_bytes(&self) -> u64 {
        self.download
            .done_bytes()
            .min(self.download.size_bytes().saturating_sub(1))
    }

    /// Shows the progress and reports it to the server, until the sender of `finished` is dropped.
    fn progress_loop(&self, finished: &mpsc::Receiver<()>) {
        let total_bytes = self.download.size_bytes();
        for update in 0_u32.. {
            let done_bytes = self.download.done_bytes();
            let is_paused = self.commands.lock().command == Command::Pause;
            let path = if is_paused {
                format!("Paused: {}", self.path)
            } else {
                self.path.to_owned()
            };
            let step = self.stall_reason.lock().clone().unwrap_or(path);
            (self.downloader.deps.report)(&TaskProgress {
                step,
                done: done_bytes,
                total: total_bytes,
                bytes: true,
            });

            if update.is_multiple_of(UPDATES_PER_REPORT) {
                // If the server is unreachable, another report follows soon.
                let _ = self.report_progress(self.reportable_bytes());
            }
            if finished.recv_timeout(PROGRESS_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    }

    /// Reports that the download is complete. Retries for a few seconds, because without this
    /// report the transfer would expire and be marked as failed.
    fn report_completion(&self) {
        let mut retry = Retry::new(MAX_URGENT_DELAY);
        while let Err(error) = self.report_progress(self.download.size_bytes()) {
            let wait = retry.next_delay((self.downloader.deps.jitter)());
            if error.kind() != ErrorKind::Unavailable
                || retry.failures() == MAX_FINAL_REPORT_ATTEMPTS
            {
                return;
            }
            pause(wait);
        }
    }

    /// Reports to the server that this machine has `done_bytes` of the file.
    fn report_progress(&self, done_bytes: u64) -> Result<()> {
        let report = TransferChange::new(TransferAction::Progress);
        self.send(&TransferChange {
            bytes_transferred: Some(done_bytes),
            ..report
        })
    }

    /// Sends a report to the server, and applies the user's command from the response.
    fn send(&self, report: &TransferChange) -> Result<()> {
        let Downloader {
            connection,
            project,
            ..
        } = self.downloader;
        let TransferEntry {
            status,
            error_message,
            ..
        } = connection.change_transfer(project, &self.id, report)?;
        let command = match status {
            TransferState::Paused => Command::Pause,
            TransferState::Cancelled => Command::Stop("the download was canceled".to_owned()),
            TransferState::Failed => {
                Command::Stop(error_message.unwrap_or_else(|| "the download failed".to_owned()))
            }
            TransferState::Pending | TransferState::InProgress | TransferState::Completed => {
                Command::Continue
            }
        };

        let mut commands = self.commands.lock();
        if command != Command::Continue {
            // Abort the requests in flight, and leave a fresh token for those after a resume.
            std::mem::take(&mut commands.requests).cancel();
        }
        commands.command = command;
        drop(commands);
        self.changed.notify_all();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_error_fails_the_transfer_without_blaming_a_source() {
        let report =
            failure_report(&Error::new(ErrorKind::NoSpace, "film")).expect("the transfer fails");
        assert_eq!(
            (report.action, report.error_message.as_deref()),
            (Some(TransferAction::Fail), Some("film"))
        );
        assert!(
            failure_report(&Error::unavailable("the server")).is_none(),
            "rerunning the command resumes"
        );
    }
}
