//! Decides which events a device receives, and when. A stream must end when
//! its caller loses access, which is checked with each heartbeat and after each change of permissions.

use super::StreamSlot;
use super::devices::DeviceStream;
use crate::{ProjectAccess, rules};
use larder_core::{ErrorKind, Result};
use larder_drive::Drive;
use larder_protocol::WireNews;
use larder_store::catalog::Cursor;
use larder_team::{Caller, ProjectAction, TokenKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The shortest time between two events.
const PAUSE: Duration = Duration::from_millis(50);

/// The state of a device when it opens a stream.
#[derive(Default)]
pub struct ResumePoint {
    /// Its cursor; `None` if that became invalid.
    pub cursor: Option<Cursor>,
    /// The version of its rules; `None` if it does not subscribe to them.
    pub rules: Option<u64>,
}

/// The state of one stream.
pub struct Listener {
    project: Arc<ProjectAccess>,
    commits: watch::Receiver<u64>,
    ended: watch::Receiver<bool>,
    /// Notified when callers may have lost access.
    access: watch::Receiver<()>,
    /// True if it must be checked whether the caller still has access.
    is_access_due: bool,
    caller: Caller,
    /// The cursor that was sent last. `None` at first if the device's own cursor became invalid.
    sent: Option<Cursor>,
    /// The version of the rules that the device has; `None` if it does not subscribe to them.
    rules: Option<u64>,
    /// True if there may be something to send.
    due: bool,
    /// The earliest time of the next event.
    next: Instant,
    /// The time of the next heartbeat.
    beat: Instant,
    /// Requests for reports; `None` unless the caller is a device.
    online: Option<DeviceStream>,
    /// Several listeners share that of their stream.
    _slot: Arc<StreamSlot>,
}

/// Returns the end of the feed, and true if there are changes after `after`. The end alone does not justify
/// an event: it moves with every uploaded chunk, and devices would request changes again and again without
/// finding any.
pub fn ahead(drive: &Drive, after: Option<&Cursor>) -> Result<(Cursor, bool)> {
    let Some(after) = after else { return Ok((drive.catalog().now()?, true)) };
    match drive.catalog().changes(after, 1) {
        Ok((changes, next)) if changes.is_empty() => Ok((next, false)),
        Ok(_) => Ok((drive.catalog().now()?, true)),
        // The device receives the reason when it requests the changes.
        Err(error) if matches!(error.kind(), ErrorKind::Conflict | ErrorKind::Corrupt) => {
            Ok((drive.catalog().now()?, true))
        }
        Err(error) => Err(error),
    }
}

/// Waits until a device may have been asked for a report.
async fn asked(online: Option<&DeviceStream>) {
    match online {
        Some(online) => online.asked().await,
        None => std::future::pending().await,
    }
}

/// What a stream has to do.
pub enum Occasion {
    /// Look for news, because of a commit or of a request for a report.
    Commit,
    /// Send a heartbeat.
    Beat,
}

enum Wakeup {
    Ended,
    Access,
    Commit,
    May,
    Beat,
}

impl Listener {
    /// Creates the listener of a stream that `slot` counts.
    pub fn new(
        project: Arc<ProjectAccess>,
        caller: Caller,
        known: ResumePoint,
        slot: Arc<StreamSlot>,
    ) -> Self {
        let now = Instant::now();
        Self {
            commits: project.news().commits.subscribe(),
            ended: project.api.streams().ended(),
            access: project.team().records().access_changes(),
            // Something may have changed since the caller was authenticated.
            is_access_due: true,
            caller,
            sent: known.cursor,
            rules: known.rules,
            due: true,
            next: now,
            beat: now + project.api.settings().heartbeat,
            project,
            online: None,
            _slot: slot,
        }
    }

    /// Returns a listener that also counts a device as online, and asks it for reports.
    pub fn asking(self) -> Self {
        let device = self.caller.token().filter(|token| token.kind == TokenKind::Device);
        let online =
            device.map(|device| self.project.api.streams().devices.add(&device.id, self.project.number));
        Self { online, ..self }
    }

    /// Returns the id of the device, for the log.
    pub fn device_id(&self) -> Option<&str> {
        self.caller.token().map(|device| device.id.as_str())
    }

    pub(super) fn project(&self) -> &Arc<ProjectAccess> {
        &self.project
    }

    /// Returns the next event, or `None` at the end of the stream. One without any field is a heartbeat.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing: the next call returns the same event.
    pub async fn next(&mut self) -> Result<Option<WireNews>> {
        loop {
            match self.wait().await? {
                None => return Ok(None),
                Some(Occasion::Beat) => return Ok(Some(WireNews::default())),
                Some(Occasion::Commit) => {
                    if let Some(event) = self.news().await? {
                        return Ok(Some(event));
                    }
                }
            }
        }
    }

    /// Waits until the stream has to do something, or returns `None` at its end. After a commit, the caller
    /// looks for news with [`Listener::news`], or reads the feed and calls [`Listener::has_read`].
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing: the next call returns the same.
    pub async fn wait(&mut self) -> Result<Option<Occasion>> {
        loop {
            if self.is_access_due {
                if !self.may_listen().await? {
                    return Ok(None);
                }
                self.is_access_due = false;
            }
            let woken = tokio::select! {
                biased;
                _ = self.ended.wait_for(|ended| *ended) => Wakeup::Ended,
                // Cannot fail: the team has the sender.
                _ = self.access.changed() => Wakeup::Access,
                () = sleep_until(self.next), if self.due => Wakeup::May,
                change = self.commits.changed(), if !self.due => match change {
                    Ok(()) => Wakeup::Commit,
                    Err(_) => Wakeup::Ended,
                },
                () = asked(self.online.as_ref()), if !self.due => Wakeup::Commit,
                () = sleep_until(self.beat) => Wakeup::Beat,
            };
            match woken {
                Wakeup::Ended => return Ok(None),
                Wakeup::Access => self.is_access_due = true,
                Wakeup::Commit => self.due = true,
                Wakeup::May => return Ok(Some(Occasion::Commit)),
                Wakeup::Beat => {
                    let may_listen = self.may_listen().await?;
                    self.beat = Instant::now() + self.project.api.settings().heartbeat;
                    return Ok(may_listen.then_some(Occasion::Beat));
                }
            }
        }
    }

    /// Notes that the client has the changes of the first `commits` commits. If there are more by now, the
    /// next look is due.
    pub fn has_read(&mut self, commits: u64) {
        self.due = *self.commits.borrow_and_update() != commits;
        self.next = Instant::now() + PAUSE;
    }

    /// Returns an event if there are new changes, other rules, or a request for a report.
    pub async fn news(&mut self) -> Result<Option<WireNews>> {
        // Reset the flag before reading the feed: a commit in between then causes an extra event, not a
        // missing one.
        self.commits.borrow_and_update();
        let drive = self.project.drive.clone();
        let sent = self.sent.clone();
        let device = self.device_id().filter(|_| self.rules.is_some()).map(str::to_owned);
        let look = move || {
            let version = device.map(|device| rules::read(&drive, &device)).transpose()?;
            ahead(&drive, sent.as_ref()).map(|ahead| (ahead, version.map(|rules| rules.version)))
        };
        let ((now, any), rules) = self.project.lane.call(look).await?;
        self.due = false;
        let mut event = WireNews::default();
        if any {
            event.news = Some(self.project.cursor_at(&now)?);
        }
        self.sent = Some(now);
        event.rules = rules.filter(|_| rules != self.rules);
        event.report = self.online.as_ref().and_then(DeviceStream::take_request);
        if event == WireNews::default() {
            return Ok(None);
        }
        self.rules = rules;
        self.next = Instant::now() + PAUSE;
        Ok(Some(event))
    }

    /// Returns true if the device and its user still exist, and the user may still read the project.
    async fn may_listen(&self) -> Result<bool> {
        let team = self.project.team().clone();
        let caller = self.caller.clone();
        let number = self.project.number;
        let look = move || -> Result<bool> {
            Ok(team.callers().confirm(&caller)?
                && team.access().still_permits(&caller, number, ProjectAction::Read))
        };
        self.project.lane.call(look).await
    }
}
