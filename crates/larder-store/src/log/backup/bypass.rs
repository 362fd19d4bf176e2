//! Paces chunk writers on a drive with a WAL tail, so that large uploads bypass the database.
//!
//! The *backlog* is the end of the log that is neither in the WAL tail nor in the backup. A commit
//! has to wait for the backlog, so writers normally keep it short by syncing. While nobody commits,
//! they leave it to the uploader instead, and the next sync skips whatever has reached the backup.
//! This module only affects speed: a sync is correct whatever is decided here.

use super::uploader::BackupContext;
use crate::log::engine::Engine;
use crate::log::format::position::LogPosition;
use larder_core::Result;
use parking_lot::Mutex;

/// Decides whether writers sync, or wait for the backup.
#[derive(Default)]
pub(super) struct Bypass(Mutex<State>);

#[derive(Default)]
struct State {
    /// The end of the log at the previous decision.
    log_end: LogPosition,
    /// The end of the last commit at the previous decision.
    committed_end: LogPosition,
    /// How many more bytes must be written before writers may bypass the database again. Commits
    /// and upload timeouts raise it.
    bytes_until_bypass: u64,
    /// How far writers have left the log to the uploader.
    awaited_end: LogPosition,
}

impl Bypass {
    /// Returns the position up to which the backup has to advance, or writers will wait for it.
    pub(super) fn awaited_end(&self) -> LogPosition {
        self.0.lock().awaited_end
    }

    /// Waits until the backlog is short enough to write more chunks.
    ///
    /// # Errors
    /// `Unavailable` if a sync fails.
    pub(super) fn limit_backlog(&self, context: &BackupContext) -> Result<()> {
        let Engine {
            appender, segments, ..
        } = &*context.engine;
        let uploads = &context.remote.uploads;
        let settings = context.backup.settings.bypass;

        // Each round waits for one more upload. Only the bytes up to `end` count, so that other
        // writers cannot keep this one waiting.
        let end = appender.end();
        while self.decide_to_bypass(context) {
            let stored_end = uploads.stored_end();
            let backlog_start = stored_end.max(appender.durable_end());
            // The backlog may grow to `window_bytes`. Request an upload at half of that, so that
            // writers can fill the other half in the meantime.
            let unrequested = backlog_start.max(uploads.requested_end())..end;
            if segments.bytes_in(unrequested) >= settings.window_bytes / 2 {
                self.0.lock().awaited_end = end;
                uploads.request(end);
            }

            if segments.bytes_in(backlog_start..end) < settings.window_bytes {
                return Ok(());
            }
            let has_advanced = uploads.wait_stored_beyond(stored_end, settings.timeout);
            if !has_advanced {
                self.0.lock().bytes_until_bypass = settings.window_bytes;
                break;
            }
        }

        appender.wait_durable(end)
    }

    /// Accounts for the writes and commits since the previous decision, and returns true if the
    /// backlog may be left to the uploader.
    fn decide_to_bypass(&self, context: &BackupContext) -> bool {
        let Engine {
            appender, segments, ..
        } = &*context.engine;
        let settings = context.backup.settings.bypass;
        let mut state = self.0.lock();
        let committed_end = appender.committed_end().unwrap_or_default();
        let log_end = appender.end();

        if state.bytes_until_bypass > 0 {
            let written_bytes = segments.bytes_in(state.log_end..log_end);
            state.bytes_until_bypass = state.bytes_until_bypass.saturating_sub(written_bytes);
        }
        if committed_end != state.committed_end {
            // Someone has committed, and more commits are likely, so suspend the bypass. Suspend
            // it for longer if the commit is waiting behind a large backlog.
            let is_delayed =
                segments.bytes_in(appender.durable_end()..committed_end) > settings.large_bytes();
            let bytes = if is_delayed {
                settings.window_bytes
            } else {
                settings.large_bytes()
            };
            state.bytes_until_bypass = state.bytes_until_bypass.max(bytes);
        }
        state.log_end = log_end;
        state.committed_end = committed_end;

        let is_healthy = context.progress.lock().status.error.is_none();
        // Do not bypass if the backup is two windows behind, because the database is then faster.
        state.bytes_until_bypass == 0
            && is_healthy
            && context.unsent_bytes() < 2 * settings.window_bytes
    }
}
