//! Notification streams. This module wakes a project's open streams when the project changes, and
//! limits their number. Each API decides what its streams send.
//!
//! `listener` decides when a stream has something to do, and `session` runs a listener over a
//! `socket`. `devices` tracks which devices are online and requests reports from them. `transfers`
//! forwards the progress of transfers, which is not part of any change feed.

mod changed_projects;
mod channel;
mod devices;
mod listener;
mod session;
mod socket;
mod transfers;

pub use changed_projects::{ChangedProjects, ProjectChange};
pub use channel::PendingChannel;
pub use devices::{DeviceStream, OnlineDevices};
pub use listener::{FeedStatus, Listener, MIN_EVENT_INTERVAL, StreamAction, check_feed};
pub use session::EventSource;
pub use socket::{CloseReason, MAX_CONTROL_BYTES, Received, Socket, Upgrade};
pub use transfers::{TransferFeed, TransferNotice};

use crate::{Api, Failure};
use http::{HeaderValue, StatusCode, header};
use larder_core::{ErrorKind, ProjectNumber, RefCounts, Result};
use larder_drive::{Drive, Subscription};
use larder_services::Caller;
use larder_store::catalog::Cursor;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// A user may have this many times as many channels as streams. By default, that is enough for 16
/// devices with 1,000 projects each.
const CHANNELS_PER_STREAM: usize = 256;
/// How long a user with too many open streams should wait before a retry, in seconds.
const RETRY_AFTER_S: u64 = 30;

/// How long a cached end of the feed is reused. It must be refreshed eventually, because the log
/// may discard the data that follows an old position, which makes that position unusable as a
/// cursor.
const FEED_END_MAX_AGE: Duration = Duration::from_secs(60);

/// Counts the commits of a project.
pub struct CommitNotifier {
    /// The number of commits so far.
    pub commits: watch::Sender<u64>,
    /// The end of the feed that was last returned.
    feed_end: Mutex<Option<FeedEnd>>,
    project: ProjectNumber,
    changed_projects: watch::Sender<ChangedProjects>,
    _subscriptions: [Subscription; 2],
}

impl CommitNotifier {
    /// Starts counting the commits of `drive`, and the changes to the server's records, which are
    /// reported through `home`.
    pub(crate) fn new(
        project: ProjectNumber,
        drive: &Drive,
        home: &Drive,
        streams: &Streams,
    ) -> Self {
        let commits = watch::Sender::new(0);
        let counter = commits.clone();
        let changed_projects = streams.changed_projects.clone();
        let count_commit = move |event: &larder_drive::CommitEvent<'_>| {
            let change = if event.changes.is_empty() {
                ProjectChange::Rules(project)
            } else {
                ProjectChange::Feed(project)
            };
            counter.send_modify(|count| *count += 1);
            changed_projects.send_modify(|changed| changed.record(change));
        };

        let counter = commits.clone();
        let count_records = move |event: &larder_drive::CommitEvent<'_>| {
            let only_changes_records = event.changes.is_empty();
            if only_changes_records {
                counter.send_modify(|count| *count += 1);
            }
        };
        let _subscriptions = [
            drive.subscribers().subscribe(Box::new(count_commit), None),
            home.subscribers().subscribe(Box::new(count_records), None),
        ];
        Self {
            commits,
            feed_end: Mutex::default(),
            project,
            changed_projects: streams.changed_projects.clone(),
            _subscriptions,
        }
    }

    /// Returns the end of the change feed of `drive`, which must be this project's drive.
    ///
    /// The result is cached between commits, even though the log grows with every login. Members
    /// who start reading at the end therefore get the same cursor, and can share the same pages of
    /// the feed.
    pub fn feed_end(&self, drive: &Drive) -> Result<Cursor> {
        // Read the counter first, so that a commit in between causes the end to be read again next
        // time.
        let commits = *self.commits.borrow();
        let mut last = self.feed_end.lock();
        if let Some(end) = &*last
            && end.commits == commits
            && end.read_at.elapsed() < FEED_END_MAX_AGE
        {
            return Ok(end.position.clone());
        }
        let position = drive.catalog().latest_cursor()?;
        *last = Some(FeedEnd {
            position: position.clone(),
            commits,
            read_at: Instant::now(),
        });
        Ok(position)
    }
}

impl Drop for CommitNotifier {
    fn drop(&mut self) {
        // Later commits would go unnoticed. The request of any device that follows the project
        // creates a new notifier.
        let change = ProjectChange::Feed(self.project);
        self.changed_projects
            .send_modify(|changed| changed.record(change));
    }
}

struct FeedEnd {
    position: Cursor,
    /// The commit count at the time that the position was read.
    commits: u64,
    read_at: Instant,
}

/// The open streams of all projects.
#[derive(Clone, Default)]
pub struct Streams {
    shutdown_signal: watch::Sender<bool>,
    slots: StreamSlots,
    changed_projects: watch::Sender<ChangedProjects>,
    /// The devices that are online.
    pub devices: OnlineDevices,
}

impl Streams {
    /// Returns a receiver for the changes to every project that has received a request.
    pub fn changed_projects(&self) -> watch::Receiver<ChangedProjects> {
        self.changed_projects.subscribe()
    }

    /// Closes all current and future streams, so that their connections can shut down.
    pub fn shut_down(&self) {
        self.shutdown_signal.send_replace(true);
    }

    /// Returns a receiver whose value becomes true once all streams must close.
    pub fn shutdown_signal(&self) -> watch::Receiver<bool> {
        self.shutdown_signal.subscribe()
    }
}

impl Api {
    /// Acquires a slot for a new stream of the caller.
    ///
    /// # Errors
    /// 429 if the user has reached the stream limit.
    pub fn acquire_slot(&self, caller: &Caller) -> Result<StreamSlot, Failure> {
        self.acquire_slot_for_key(&caller.user, caller, self.settings().max_streams)
    }

    /// Like [`Api::acquire_slot`], but for a peer discovery connection. A mount has one of these
    /// alongside each notification stream, so they are counted separately.
    ///
    /// # Errors
    /// 429 if the user has reached the limit.
    pub fn acquire_peer_slot(&self, caller: &Caller) -> Result<StreamSlot, Failure> {
        // The key cannot collide, because user names never contain a newline.
        let key = format!("{}\npeers", caller.user);
        self.acquire_slot_for_key(&key, caller, self.settings().max_streams)
    }

    /// Like [`Api::acquire_slot`], but for the stream of all projects. It is counted separately, so
    /// that the channels of other devices cannot keep a device from syncing.
    ///
    /// # Errors
    /// 429 if the user has reached the limit.
    pub fn acquire_device_slot(&self, caller: &Caller) -> Result<StreamSlot, Failure> {
        let key = format!("{}\ndevices", caller.user);
        self.acquire_slot_for_key(&key, caller, self.settings().max_streams)
    }

    /// Like [`Api::acquire_slot`], but for a channel, which needs no connection of its own.
    ///
    /// # Errors
    /// 429 if the user has reached the limit.
    pub fn acquire_channel_slot(&self, caller: &Caller) -> Result<StreamSlot, Failure> {
        let key = format!("{}\nchannels", caller.user);
        let max = self.settings().max_streams * CHANNELS_PER_STREAM;
        self.acquire_slot_for_key(&key, caller, max)
    }

    fn acquire_slot_for_key(
        &self,
        key: &str,
        caller: &Caller,
        max: usize,
    ) -> Result<StreamSlot, Failure> {
        self.streams().slots.try_acquire(key, max).ok_or_else(|| {
            let message = format!("user {} already has {max} streams open", caller.user);
            Failure::new(
                StatusCode::TOO_MANY_REQUESTS,
                ErrorKind::RateLimited,
                message,
            )
            .header(header::RETRY_AFTER, RETRY_AFTER_S.into())
        })
    }
}

/// The number of open streams of each user.
#[derive(Clone, Default)]
struct StreamSlots(Arc<Mutex<RefCounts<String>>>);

/// A slot in a user's stream limit, released when dropped.
pub struct StreamSlot {
    slots: StreamSlots,
    user: String,
}

impl StreamSlots {
    fn try_acquire(&self, user: &str, max: usize) -> Option<StreamSlot> {
        let mut streams = self.0.lock();
        if streams.count(user) >= max {
            return None;
        }
        streams.add(user.to_owned());
        Some(StreamSlot {
            slots: self.clone(),
            user: user.to_owned(),
        })
    }
}

impl Drop for StreamSlot {
    fn drop(&mut self) {
        self.slots.0.lock().remove(&self.user);
    }
}

/// Returns a 426 for a request that should have been a WebSocket handshake.
pub fn upgrade_required() -> Failure {
    let message = "expected a WebSocket handshake";
    Failure::new(
        StatusCode::UPGRADE_REQUIRED,
        ErrorKind::Unsupported,
        message,
    )
    .header(header::UPGRADE, HeaderValue::from_static("websocket"))
}
