//! Decides when a stream of a project's changes has something to send.
//!
//! A stream must close when its caller loses access, so access is checked on every heartbeat and
//! after every change of permissions that can affect its project.

use super::StreamSlot;
use crate::ProjectAccess;
use larder_core::{ErrorKind, Result};
use larder_drive::Drive;
use larder_services::{Caller, ProjectAction};
use larder_store::catalog::Cursor;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// Minimum interval between two events.
pub const MIN_EVENT_INTERVAL: Duration = Duration::from_millis(50);

/// The state of one notification stream.
pub struct Listener {
    project: Arc<ProjectAccess>,
    commits: watch::Receiver<u64>,
    shutdown: watch::Receiver<bool>,
    /// Notified when callers may have lost access.
    access: watch::Receiver<()>,
    /// True if the caller's access needs to be checked again.
    needs_access_check: bool,
    caller: Caller,
    /// True if there may be something to send.
    may_have_events: bool,
    /// The earliest time of the next event.
    next_event_at: Instant,
    /// The time of the next heartbeat.
    next_heartbeat: Instant,
    /// Listeners on the same stream share its slot.
    _slot: Arc<StreamSlot>,
}

/// The result of [`check_feed`].
pub struct FeedStatus {
    /// The end of the feed.
    pub end: Cursor,
    /// True if the client should request the changes after its cursor.
    pub has_changes: bool,
}

/// Returns the end of the feed, and whether there are changes after `after`.
///
/// The end of the feed also advances with every uploaded chunk, so that alone does not justify an
/// event. Devices would keep requesting changes without finding any.
pub fn check_feed(drive: &Drive, after: &Cursor) -> Result<FeedStatus> {
    match drive.catalog().changes(after, 1) {
        Ok((changes, end)) if changes.is_empty() => {
            return Ok(FeedStatus {
                end,
                has_changes: false,
            });
        }
        Ok(_) => {}
        // The feed cannot be read from this cursor. Report changes, so that the device requests
        // them and receives the error.
        Err(error) if matches!(error.kind(), ErrorKind::Conflict | ErrorKind::Corrupt) => {}
        Err(error) => return Err(error),
    }
    Ok(FeedStatus {
        end: drive.catalog().latest_cursor()?,
        has_changes: true,
    })
}

/// The next thing that a stream has to do.
pub enum StreamAction {
    /// Check for events, because of a commit.
    Commit,
    /// Send a heartbeat.
    Heartbeat,
}

enum Wakeup {
    Shutdown,
    Access,
    /// There may be events, because of a commit. They wait for `Due`.
    Activity,
    /// There may be events, and enough time has passed since the last one to send them.
    Due,
    Heartbeat,
}

impl Listener {
    /// Creates a listener for the stream that holds `slot`.
    pub fn new(project: Arc<ProjectAccess>, caller: Caller, slot: Arc<StreamSlot>) -> Self {
        let now = Instant::now();
        Self {
            commits: project.notifications().commits.subscribe(),
            shutdown: project.api.streams().shutdown_signal(),
            access: project
                .services()
                .records()
                .access_changes_in(project.number),
            // Something may have changed since the caller was authenticated.
            needs_access_check: true,
            caller,
            may_have_events: true,
            next_event_at: now,
            next_heartbeat: now + project.api.settings().heartbeat_interval,
            project,
            _slot: slot,
        }
    }

    /// Returns the device's ID, for logging.
    pub fn device_id(&self) -> Option<&str> {
        self.caller.token().map(|device| device.id.as_str())
    }

    pub(super) fn project(&self) -> &Arc<ProjectAccess> {
        &self.project
    }

    /// Waits until the feed has changes after `cursor`, and moves `cursor` past them. Returns false
    /// when the stream should close.
    pub async fn wait_for_changes(&mut self, cursor: &mut Cursor) -> Result<bool> {
        while let Some(action) = self.wait().await? {
            if matches!(action, StreamAction::Heartbeat) {
                continue;
            }

            // Mark the current commit count as seen before reading the feed. A commit in between
            // then causes an extra check rather than a missing one.
            self.commits.borrow_and_update();
            let drive = self.project.drive.clone();
            let after = cursor.clone();
            let check = move || check_feed(&drive, &after);
            let feed = self.project.queue.call(check).await?;
            self.may_have_events = false;

            *cursor = feed.end;
            if feed.has_changes {
                self.next_event_at = Instant::now() + MIN_EVENT_INTERVAL;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Waits until the stream has something to do, or returns `None` when it should close.
    ///
    /// After [`StreamAction::Commit`], read the feed and call [`Listener::mark_read`].
    ///
    /// # Cancel safety
    /// This method is cancel safe: if the future is dropped, the next call returns the same result.
    pub async fn wait(&mut self) -> Result<Option<StreamAction>> {
        loop {
            if self.needs_access_check {
                if !self.may_listen().await? {
                    return Ok(None);
                }
                self.needs_access_check = false;
            }

            let wakeup = tokio::select! {
                biased;
                _ = self.shutdown.wait_for(|shutdown| *shutdown) => Wakeup::Shutdown,
                // Cannot fail, because the `Services` owns the sender.
                _ = self.access.changed() => Wakeup::Access,
                () = sleep_until(self.next_event_at), if self.may_have_events => Wakeup::Due,
                change = self.commits.changed(), if !self.may_have_events => match change {
                    Ok(()) => Wakeup::Activity,
                    Err(_) => Wakeup::Shutdown,
                },
                () = sleep_until(self.next_heartbeat) => Wakeup::Heartbeat,
            };

            match wakeup {
                Wakeup::Shutdown => return Ok(None),
                Wakeup::Access => self.needs_access_check = true,
                Wakeup::Activity => self.may_have_events = true,
                Wakeup::Due => return Ok(Some(StreamAction::Commit)),
                Wakeup::Heartbeat => {
                    let may_listen = self.may_listen().await?;
                    self.next_heartbeat =
                        Instant::now() + self.project.api.settings().heartbeat_interval;
                    return Ok(may_listen.then_some(StreamAction::Heartbeat));
                }
            }
        }
    }

    /// Records that the client has received the changes from the first `commits` commits. If there
    /// have been more commits since, another check is scheduled.
    pub fn mark_read(&mut self, commits: u64) {
        self.may_have_events = *self.commits.borrow_and_update() != commits;
        self.next_event_at = Instant::now() + MIN_EVENT_INTERVAL;
    }

    /// Returns true if the caller's credentials are no longer valid.
    pub(super) fn is_logged_out(&self) -> bool {
        let callers = self.project.services().callers();
        !callers.is_still_valid(&self.caller)
    }

    /// Returns true if the device and its user still exist, and the user may still read the
    /// project.
    async fn may_listen(&self) -> Result<bool> {
        let services = self.project.services().clone();
        let caller = self.caller.clone();
        let number = self.project.number;
        let check = move || -> Result<bool> {
            Ok(services.callers().revalidate(&caller)?
                && services
                    .access()
                    .still_permits(&caller, number, ProjectAction::Read))
        };
        self.project.queue.call(check).await
    }
}
