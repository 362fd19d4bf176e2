//! A process that synchronises a folder: this program, as `larder sync`. So a run has the same effects as the
//! command, and can be stopped at any time.

use larder_core::{Error, Result};
use larder_drive::{Stoppable, Worker};
use larder_messages::RunOutcome;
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

/// Exit code of a command that may succeed later. Source: sysexits.h, EX_TEMPFAIL.
const EX_TEMPFAIL: i32 = 75;
/// The most lines that wait to be read.
const LINES_MAX: usize = 1000;
/// Maximum time for a process to end after it was stopped.
const END_WAIT: Duration = Duration::from_secs(10);

/// A running `larder sync`.
pub struct SyncProcess {
    process: Arc<SyncChild>,
    /// The lines that it prints. Dropped before the thread that reads them, which may wait for room here.
    lines: Receiver<Vec<u8>>,
    _reading: Worker<SyncChild>,
    /// The work that it has done since the last report.
    done: RunOutcome,
    /// Why a file waits for a later run.
    waiting: Option<String>,
}

/// The process, which ends at the latest with the thread that reads its output.
struct SyncChild(Mutex<Child>);

impl Stoppable for SyncChild {
    fn stop(&self) {
        let mut process = self.0.lock();
        // Both fail only if it has ended.
        let _ = process.kill();
        let _ = process.wait();
    }
}

/// The end of a process.
pub struct SyncEnd {
    /// The work that it did.
    pub outcome: RunOutcome,
    /// Another attempt may succeed.
    pub may_retry: bool,
}

impl SyncProcess {
    /// Starts this program with `arguments`, which contain `--json`. It ends with the thread that calls this.
    pub fn start(arguments: &[OsString]) -> Result<Self> {
        let failed = |e| Error::io("starting `larder sync`", e);
        let (output, input) = std::io::pipe().map_err(failed)?;
        let errors = input.try_clone().map_err(failed)?;
        // This link leads to the running program, even if a new version has replaced its file.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("larder").args(arguments).env_remove("NOTIFY_SOCKET");
        command.stdin(Stdio::null()).stdout(input).stderr(errors);
        // After a kill of this process, nothing else would end one that watches a folder.
        let end_too = || set_parent_process_death_signal(Some(Signal::TERM)).map_err(Into::into);
        // SAFETY: the closure only makes a system call, which concerns the new process.
        unsafe { command.pre_exec(end_too) };
        let process = command.spawn().map_err(failed)?;
        // It has copies of the pipe, without which the output does not end.
        drop(command);
        let (sender, lines) = sync_channel(LINES_MAX);
        let read = move |_: &SyncChild| {
            let mut lines = BufReader::new(output).split(b'\n').map_while(std::io::Result::ok);
            // Ends with the process, or with the one that waits for it.
            let _ = lines.try_for_each(|line| sender.send(line));
        };
        let process = Arc::new(SyncChild(Mutex::new(process)));
        let reading = Worker::spawn("larder-output", &process, read)?;
        Ok(Self { process, lines, _reading: reading, done: RunOutcome::default(), waiting: None })
    }

    /// Returns the work that it has done since the last call.
    pub fn news(&mut self) -> RunOutcome {
        std::mem::take(&mut self.done)
    }

    /// Reads its output. Returns its end, or `None` while it runs. Call it often: a process that prints much
    /// waits for it.
    pub fn ended(&mut self) -> Option<SyncEnd> {
        while let Ok(line) = self.lines.try_recv() {
            self.read(&line);
        }
        let status = self.process.0.lock().try_wait();
        let status = match status {
            Ok(None) => return None,
            Ok(Some(status)) => status,
            Err(error) => {
                let error = Some(error.to_string());
                return Some(SyncEnd { outcome: RunOutcome { error, ..self.news() }, may_retry: true });
            }
        };
        // Waits for the thread, which reads the rest.
        while let Ok(line) = self.lines.recv() {
            self.read(&line);
        }
        let RunOutcome { counts, error } = std::mem::take(&mut self.done);
        let error = error.or_else(|| self.waiting.take());
        let error = error.or_else(|| Some(format!("`larder sync` ended with {status}")));
        let outcome = RunOutcome { counts, error: error.filter(|_| !status.success()) };
        // Without a code, a signal has ended it, such as that of a shutdown.
        Some(SyncEnd { outcome, may_retry: status.code().is_none_or(|code| code == EX_TEMPFAIL) })
    }

    fn read(&mut self, line: &[u8]) {
        match serde_json::from_slice::<Value>(line) {
            Ok(answer) => {
                self.waiting = first_of(&answer["waiting"]);
                add(&mut self.done, &answer);
            }
            Err(_) => {
                tracing::debug!(line = %String::from_utf8_lossy(line), "output of a scheduled sync");
            }
        }
    }

    /// Asks it to end.
    pub fn stop(&self) {
        // Fails only if it has ended.
        let _ = kill_process(Pid::from_child(&self.process.0.lock()), Signal::TERM);
    }

    /// Ends it, and waits until it has ended. Kills it if that takes long.
    pub fn end(self) {
        self.stop();
        // If it still runs after this, the end of the thread kills it.
        let until = Instant::now() + END_WAIT;
        while self.lines.recv_timeout(until.saturating_duration_since(Instant::now())).is_ok() {}
    }
}

/// Adds the content of a line of the output: the results of a run, or an error.
fn add(done: &mut RunOutcome, answer: &Value) {
    let text = |field: &Value| field.as_str().unwrap_or_default().to_owned();
    let mut counts = RunOutcome::from_answer(answer).counts;
    if answer["failed"].is_object() {
        // While the process goes on, a file may wait. At its end, that is a failure.
        done.error =
            answer["warnings"][0].as_str().map(str::to_owned).or_else(|| first_of(&answer["failed"]));
        for field in ["failed", "waiting"] {
            counts.insert(field.to_owned(), answer[field].as_object().map_or(0, |paths| paths.len() as u64));
        }
    }
    if answer["what"].is_string() {
        let parts = [&answer["what"], &answer["hint"]].map(text);
        done.error = Some(parts.join(": ").trim_end_matches(": ").to_owned());
    }
    for (name, amount) in counts {
        let sum = done.counts.entry(name).or_default();
        *sum = sum.saturating_add(amount);
    }
}

/// Returns why the first of some items was not synchronised.
fn first_of(items: &Value) -> Option<String> {
    let (path, why) = items.as_object()?.iter().next()?;
    Some(format!("{path} was not synchronised: {}", why.as_str().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_dropped_process_has_ended() {
        let running = SyncProcess::start(&["--list".into()]).expect("this test program runs");
        let process = running.process.clone();
        drop(running);
        assert!(process.0.lock().try_wait().is_ok_and(|status| status.is_some()));
        assert_eq!(Arc::strong_count(&process), 1, "the thread has ended");
    }

    #[test]
    fn runs_add_up_and_the_last_one_decides() {
        let mut done = RunOutcome::default();
        let mut after = |answer: Value| {
            add(&mut done, &answer);
            (done.counts["sent"], done.counts["failed"], done.error.clone())
        };
        let failed = json!({ "sent": 3, "conflicts": ["a"], "failed": { "b": "no space", "c": "" } });
        assert_eq!(after(failed), (3, 2, Some("b was not synchronised: no space".to_owned())));
        assert_eq!(after(json!({ "sent": 1, "conflicts": [], "failed": {} })), (4, 2, None));
        let error = json!({ "kind": "conflict", "what": "9 files would be deleted", "hint": "check them" });
        assert_eq!(after(error).2.as_deref(), Some("9 files would be deleted: check them"));
        assert_eq!(after(json!({ "what": "offline" })).2.as_deref(), Some("offline"));
        let warning = json!({ "sent": 0, "failed": {}, "waiting": { "d": "" }, "warnings": ["9 deletions"] });
        assert_eq!(after(warning).2.as_deref(), Some("9 deletions"));
    }
}
