//! Syncs a folder in a child process, by running this binary as `larder sync`. A run therefore
//! behaves exactly like the command, and can be stopped at any time.

use larder_core::{Error, Result};
use larder_drive::{Stoppable, Worker};
use larder_rest_proto::RunOutcome;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use serde_json::Value;
use std::ffi::OsString;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

/// The exit code for a transient failure: `EX_TEMPFAIL` from `sysexits.h`.
const EX_TEMPFAIL: i32 = 75;
/// The maximum number of buffered output lines.
const MAX_BUFFERED_LINES: usize = 1000;
/// How long a process gets to exit after being asked to stop.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// A running `larder sync`.
pub struct SyncProcess {
    process: Arc<SyncChild>,
    /// The process's output lines. This field must be dropped before the reader thread, which may
    /// be blocked sending to this channel.
    lines: Receiver<Vec<u8>>,
    _reader_thread: Worker<SyncChild>,
    /// The work done since the last report.
    outcome: RunOutcome,
    /// Why a file has been deferred to a later run.
    waiting_reason: Option<String>,
}

/// The child process. It is killed, at the latest, when the thread that reads its output is
/// stopped.
struct SyncChild(Mutex<Child>);

impl Stoppable for SyncChild {
    fn stop(&self) {
        let mut process = self.0.lock();
        // These only fail if the process has already exited.
        let _ = process.kill();
        let _ = process.wait();
    }
}

/// The result of a process that has exited.
pub struct SyncExit {
    /// The work that the process did.
    pub outcome: RunOutcome,
    /// True if a retry might succeed.
    pub may_retry: bool,
}

impl SyncProcess {
    /// Spawns this binary with `arguments`, which must include `--json`. The process is terminated
    /// when the calling thread exits.
    pub fn start(arguments: &[OsString]) -> Result<Self> {
        let io_error = |e| Error::io("starting `larder sync`", e);
        let (reader, stdout_writer) = std::io::pipe().map_err(io_error)?;
        let stderr_writer = stdout_writer.try_clone().map_err(io_error)?;

        // This link points to the running binary, even if an upgrade has replaced the file.
        let mut command = Command::new("/proc/self/exe");
        command
            .arg0("larder")
            .args(arguments)
            .env_remove("NOTIFY_SOCKET");
        command
            .stdin(Stdio::null())
            .stdout(stdout_writer)
            .stderr(stderr_writer);

        // If this process is killed, nothing else would stop a child that is watching a folder.
        let exit_with_parent =
            || set_parent_process_death_signal(Some(Signal::TERM)).map_err(Into::into);
        // SAFETY: the closure only makes a single system call, which only affects the new process.
        unsafe { command.pre_exec(exit_with_parent) };
        let process = command.spawn().map_err(io_error)?;
        // The command holds copies of the pipe's write end, which would prevent the reader from
        // seeing EOF.
        drop(command);

        let (sender, lines) = sync_channel(MAX_BUFFERED_LINES);
        let forward_output = move |_: &SyncChild| {
            // This stops when the process exits or the receiver is dropped.
            for line in BufReader::new(reader).split(b'\n') {
                let Ok(line) = line else { break };
                if sender.send(line).is_err() {
                    break;
                }
            }
        };
        let process = Arc::new(SyncChild(Mutex::new(process)));
        let reader_thread = Worker::spawn("larder-output", &process, forward_output)?;

        Ok(Self {
            process,
            lines,
            _reader_thread: reader_thread,
            outcome: RunOutcome::default(),
            waiting_reason: None,
        })
    }

    /// Returns the work done since the last call.
    pub fn take_outcome(&mut self) -> RunOutcome {
        std::mem::take(&mut self.outcome)
    }

    /// Reads pending output. Returns the result if the process has exited, or `None` while it is
    /// running. Call this often, because a process that prints a lot blocks until its output is
    /// read.
    pub fn try_wait(&mut self) -> Option<SyncExit> {
        while let Ok(line) = self.lines.try_recv() {
            self.handle_line(&line);
        }

        let status = self.process.0.lock().try_wait();
        let status = match status {
            Ok(None) => return None,
            Ok(Some(status)) => status,
            Err(error) => {
                let error = Some(error.to_string());
                return Some(SyncExit {
                    outcome: RunOutcome {
                        error,
                        ..self.take_outcome()
                    },
                    may_retry: true,
                });
            }
        };

        // Wait for the reader thread to deliver the remaining output.
        while let Ok(line) = self.lines.recv() {
            self.handle_line(&line);
        }
        let RunOutcome { counts, error } = std::mem::take(&mut self.outcome);
        let error = error.or_else(|| self.waiting_reason.take());
        let error = if status.success() {
            None
        } else {
            error.or_else(|| Some(format!("`larder sync` exited with {status}")))
        };
        let outcome = RunOutcome { counts, error };

        // No exit code means that a signal killed the process, for example during a shutdown.
        Some(SyncExit {
            outcome,
            may_retry: status.code().is_none_or(|code| code == EX_TEMPFAIL),
        })
    }

    fn handle_line(&mut self, line: &[u8]) {
        match serde_json::from_slice::<Value>(line) {
            Ok(response) => {
                self.waiting_reason = first_failure(&response["waiting"]);
                merge_output(&mut self.outcome, &response);
            }
            Err(_) => {
                tracing::debug!(
                    line = %String::from_utf8_lossy(line),
                    "output of a scheduled sync"
                );
            }
        }
    }

    /// Asks the process to exit.
    pub fn request_stop(&self) {
        // This only fails if the process has already exited.
        let _ = kill_process(Pid::from_child(&self.process.0.lock()), Signal::TERM);
    }

    /// Stops the process and waits for it to exit. Kills it if that takes too long.
    pub fn stop_and_wait(self) {
        self.request_stop();
        // Discard the output until it ends, which means that the process has exited. If the
        // deadline passes first, dropping `self` kills the process.
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while self
            .lines
            .recv_timeout(deadline.saturating_duration_since(Instant::now()))
            .is_ok()
        {}
    }
}

/// Merges one line of output, which holds either sync results or an error.
fn merge_output(outcome: &mut RunOutcome, response: &Value) {
    let text = |field: &Value| field.as_str().unwrap_or_default().to_owned();
    let mut counts = RunOutcome::from_response(response).counts;
    let is_summary = response["failed"].is_object();
    if is_summary {
        // A file that is waiting to be synced is not an error while the process is running. It
        // becomes one only if it is still waiting when the process exits.
        outcome.error = response["warnings"][0]
            .as_str()
            .map(str::to_owned)
            .or_else(|| first_failure(&response["failed"]));
        for field in ["failed", "waiting"] {
            let count = response[field].as_object().map_or(0, |paths| paths.len());
            counts.insert(field.to_owned(), count as u64);
        }
    }

    let is_error = response["message"].is_string();
    if is_error {
        let parts = [&response["message"], &response["hint"]].map(text);
        outcome.error = Some(parts.join(": ").trim_end_matches(": ").to_owned());
    }

    for (name, amount) in counts {
        let sum = outcome.counts.entry(name).or_default();
        *sum = sum.saturating_add(amount);
    }
}

/// Returns why the first of `items` was not synced.
fn first_failure(items: &Value) -> Option<String> {
    let (path, why) = items.as_object()?.iter().next()?;
    Some(format!(
        "{path} was not synced: {}",
        why.as_str().unwrap_or_default()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn dropping_kills_the_process() {
        let running = SyncProcess::start(&["--list".into()]).expect("the test binary starts");
        let process = running.process.clone();
        drop(running);
        assert!(
            process
                .0
                .lock()
                .try_wait()
                .is_ok_and(|status| status.is_some())
        );
        assert_eq!(Arc::strong_count(&process), 1, "the thread has exited");
    }

    #[test]
    fn counts_accumulate_and_the_last_error_wins() {
        let mut outcome = RunOutcome::default();
        let mut after = |response: Value| {
            merge_output(&mut outcome, &response);
            (
                outcome.counts["sent"],
                outcome.counts["failed"],
                outcome.error.clone(),
            )
        };
        let failed =
            json!({ "sent": 3, "conflicts": ["a"], "failed": { "b": "no space", "c": "" } });
        assert_eq!(
            after(failed),
            (3, 2, Some("b was not synced: no space".to_owned()))
        );
        assert_eq!(
            after(json!({ "sent": 1, "conflicts": [], "failed": {} })),
            (4, 2, None)
        );
        let error = json!({ "kind": "conflict", "message": "9 files would be deleted", "hint": "check them" });
        assert_eq!(
            after(error).2.as_deref(),
            Some("9 files would be deleted: check them")
        );
        assert_eq!(
            after(json!({ "message": "offline" })).2.as_deref(),
            Some("offline")
        );
        let warning =
            json!({ "sent": 0, "failed": {}, "waiting": { "d": "" }, "warnings": ["9 deletions"] });
        assert_eq!(after(warning).2.as_deref(), Some("9 deletions"));
    }
}
