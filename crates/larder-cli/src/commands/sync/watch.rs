//! Synchronises a pair of folders again whenever something changes in one of them. `FolderSync` does each
//! run, and this file decides when. A thread waits for the server, and reports its changes like local ones.

use super::show;
use crate::cli::context::CliContext;
use crate::cli::{failure, progress};
use crate::clock::tick;
use crate::random;
use larder_core::{Cursor, Error, Result};
use larder_drive::{Stoppable, Worker};
use larder_policy::Retry;
use larder_policy::retry::SYNC_CEILING;
use larder_protocol::{Origin, WaitOutcome};
use larder_remote::HttpOrigin;
use larder_sync::folder::{FolderSync, Summary, TIMES_DELAY};
use larder_sync::{ChangedFolders, FolderChanges};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

/// A file that was changed within this time may not be complete yet.
pub const QUIET: Duration = Duration::from_millis(800);
/// Time between two comparisons of all folders. Some file systems report no changes.
const PERIOD: Duration = Duration::from_secs(600);
/// The same if some folders cannot be watched.
const UNWATCHED_PERIOD: Duration = Duration::from_secs(30);
/// The longest time for which a file that is being written delays the next run.
const REST_MAX: Duration = Duration::from_secs(4);

/// Synchronises the folders, and then each change. Prints the first run, and each later run that has changed
/// something or has another warning. After the first run, errors are printed, too, and the next change leads
/// to another attempt: what a program deletes is often back a moment later.
///
/// # Errors
/// Errors from the first [`FolderSync::run`], except `Unavailable`; errors from starting a thread.
pub fn run(context: &CliContext, sync: &FolderSync, origin: &Arc<HttpOrigin>, local: &Path) -> Result<()> {
    let watcher = sync.watcher();
    let (_listening, server) = ServerWatch::start(origin, watcher.changes().clone(), local.to_owned())?;
    let mut retry = Retry::new(SYNC_CEILING);
    let mut busy = Retry::new(REST_MAX);
    let mut wait = QUIET;
    let mut is_first = true;
    let mut printed = Printed { context, warnings: Vec::new(), trouble: String::new() };
    let mut reported = Some(ChangedFolders::All);
    let mut compared_all = tick();
    loop {
        let is_reported = reported.is_some();
        let changed = reported.unwrap_or(ChangedFolders::Some(BTreeSet::new()));
        let is_whole = changed == ChangedFolders::All;
        let outcome = if is_first {
            progress::show_during(|report| sync.run(changed, report))
        } else {
            sync.run(changed, &|_| {})
        };
        if is_whole {
            compared_all = tick();
        }
        let period = if watcher.is_limited() { UNWATCHED_PERIOD } else { PERIOD };
        let mut pause = period.saturating_sub(tick().since(compared_all));
        // Changes wait for at least this part of the pause.
        let least = match outcome {
            Ok(summary) => {
                printed.note(&summary, is_first);
                if !summary.waiting.is_empty() {
                    // A file that is being written is complete soon. A lock may last for hours.
                    pause = pause.min(wait);
                    wait = (2 * wait).min(UNWATCHED_PERIOD);
                }
                // The next run sends them, also if nothing changes any more.
                if sync.has_late_times() {
                    pause = pause.min(TIMES_DELAY);
                }
                is_first = false;
                retry.succeeded();
                // If the thread has not taken the last one yet, it notices the changes since then.
                let _ = sync.cursor().map(|cursor| server.cursors.try_send(Some(cursor)));
                wait_after(&mut busy, &summary, is_reported)
            }
            Err(error) if error.is_passing() => {
                if retry.failures() == 0 {
                    tracing::warn!(%error, "connection to the server lost");
                }
                let now = tick();
                pause = retry.failed(now, error.retry_after(), random::jitter()).since(now);
                least_pause(&error, pause)
            }
            Err(error) if is_first => return Err(error),
            Err(error) => {
                printed.note_failure(&error);
                pause = pause.min(UNWATCHED_PERIOD);
                Duration::ZERO
            }
        };
        watcher.changes().pause(least);
        reported = watcher.changes().wait(pause.saturating_sub(least));
        if reported.is_some() {
            wait = QUIET;
        }
        if tick().since(compared_all) >= period {
            reported = Some(ChangedFolders::All);
        }
    }
}

/// What was printed last. Nothing is repeated with each run.
struct Printed<'a> {
    context: &'a CliContext,
    warnings: Vec<String>,
    trouble: String,
}

impl Printed<'_> {
    fn note(&mut self, summary: &Summary, is_first: bool) {
        if is_first || !summary.is_quiet() || summary.warnings != self.warnings {
            show(self.context, summary);
        }
        self.warnings.clone_from(&summary.warnings);
        self.trouble.clear();
    }

    fn note_failure(&mut self, error: &Error) {
        let trouble = error.to_string();
        if trouble != self.trouble {
            failure::report(error, self.context.common.json);
            self.trouble = trouble;
        }
    }
}

/// Returns for how much of the `pause` after a failure changes wait, too: for all of it if the server has
/// said when to return. Otherwise, a change may be the end of the trouble.
fn least_pause(error: &Error, pause: Duration) -> Duration {
    if error.retry_after().is_some() { pause } else { Duration::ZERO }
}

/// Returns how long changes wait after a run with this summary. That time grows while changes are reported
/// that lead to nothing, because a file is being written.
fn wait_after(busy: &mut Retry, summary: &Summary, is_reported: bool) -> Duration {
    let done = summary.sent + summary.received + summary.renamed + summary.deleted;
    if summary.waiting.is_empty() || done > 0 || !is_reported {
        busy.succeeded();
        return Duration::ZERO;
    }
    // With the most jitter, it is the whole time.
    busy.next_delay(u32::MAX)
}

/// The wait for changes at the server.
struct ServerWatch {
    origin: Arc<HttpOrigin>,
    /// Takes the cursor after which changes are new; `None` ends the thread.
    cursors: SyncSender<Option<Cursor>>,
}

impl ServerWatch {
    /// Starts a thread that reports changes at the server as if they were in the folder `local`.
    fn start(
        origin: &Arc<HttpOrigin>,
        changes: Arc<FolderChanges>,
        local: PathBuf,
    ) -> Result<(Worker<Self>, Arc<Self>)> {
        let (cursors, latest) = sync_channel(1);
        let server = Arc::new(Self { origin: origin.clone(), cursors });
        let listen = move |Self { origin, .. }: &Self| {
            let mut rules = 0;
            while let Ok(Some(cursor)) = latest.recv() {
                // A change of rules concerns only the mounts of this device.
                while let Ok(WaitOutcome { changes: false, rules: true }) =
                    origin.wait(&cursor, rules, PERIOD)
                {
                    let Ok(known) = origin.rules(None) else { break };
                    rules = known.version;
                }
                // After a failure, the next run finds the reason.
                changes.note(&local);
            }
        };
        Ok((Worker::spawn("larder-watch", &server, listen)?, server))
    }
}

impl Stoppable for ServerWatch {
    fn stop(&self) {
        self.origin.end();
        // Fails only if the thread has ended.
        let _ = self.cursors.send(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ErrorKind;
    use larder_remote::{ApiClient, Credentials};
    use std::net::TcpListener;

    #[test]
    fn the_wait_for_the_server_ends_with_the_command() {
        let silent = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let url = format!("http://{}", silent.local_addr().expect("the address is known"));
        let client = ApiClient::new(&url, &Credentials::Token(""), Vec::new()).expect("a client starts");
        let origin = Arc::new(HttpOrigin::new(client, "home"));
        let (listening, server) =
            ServerWatch::start(&origin, Arc::default(), PathBuf::new()).expect("the thread starts");
        server.cursors.send(Some(Cursor::default())).expect("the thread runs");
        let _request = silent.accept().expect("the thread asks the server");
        drop(listening);
        assert_eq!(Arc::strong_count(&server), 1, "the thread has ended");
    }

    #[test]
    fn changes_wait_as_long_as_the_server_has_asked() {
        let asked = Duration::from_secs(7);
        for kind in [ErrorKind::Unavailable, ErrorKind::RateLimited] {
            let error = |wait| Error::new(kind, "busy").with_retry_after(wait);
            assert_eq!(least_pause(&error(Some(asked)), 2 * asked), 2 * asked);
            assert_eq!(least_pause(&error(None), 2 * asked), Duration::ZERO);
        }
    }

    #[test]
    fn a_file_that_keeps_changing_causes_few_runs() {
        let mut busy = Retry::new(REST_MAX);
        let busy_file = [("a".to_owned(), "a program is writing it".to_owned())];
        let waiting = |sent| Summary { waiting: busy_file.clone().into(), sent, ..Summary::default() };
        let rests: Vec<Duration> = (0..10).map(|_| wait_after(&mut busy, &waiting(0), true)).collect();
        assert!(rests.is_sorted() && rests.ends_with(&[REST_MAX; 5]), "{rests:?}");
        // Others are delayed no longer once something was done, or no more changes come.
        for (sent, is_reported) in [(1, true), (0, false)] {
            assert_eq!(wait_after(&mut busy, &waiting(sent), is_reported), Duration::ZERO);
            assert!(wait_after(&mut busy, &waiting(0), true) < QUIET);
        }
    }
}
