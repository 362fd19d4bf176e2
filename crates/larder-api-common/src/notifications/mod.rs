//! Wakes the open streams of a project when it changes, and counts them. Each API decides what they send.
//!
//! `listener` decides when a stream has something to do, and `session` runs it over a `socket`. `devices`
//! knows which devices are online, and asks them for reports. The progress of transfers is in no feed:
//! `transfers` passes it on.

mod devices;
mod listener;
mod session;
mod socket;
mod transfers;

pub use devices::OnlineDevices;
pub use listener::{Listener, Occasion, ResumePoint, ahead};
pub use session::EventSource;
pub use socket::{CONTROL_MAX_BYTES, End, Received, Socket, Upgrade};
pub use transfers::{TransferFeed, TransferNotice};

use crate::{Api, Failure};
use http::{HeaderValue, StatusCode, header};
use larder_core::{ErrorKind, RefCounts, Result};
use larder_drive::{Drive, Subscription};
use larder_store::catalog::Cursor;
use larder_team::Caller;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long a user with too many open streams should wait before a retry, in seconds.
const RETRY_AFTER_S: u64 = 30;

/// How long the same end of a feed is given out. The log may lose what comes after an old position.
const FEED_END_MAX_AGE: Duration = Duration::from_secs(60);

/// Counts the commits of a project.
pub struct News {
    /// The number of commits so far.
    pub commits: watch::Sender<u64>,
    /// The end of the feed that was given out last.
    feed_end: Mutex<Option<FeedEnd>>,
    _subscriptions: [Subscription; 2],
}

impl News {
    /// Counts the commits of `drive`, and changes of the server's records, which `home` reports.
    pub(crate) fn new(drive: &Drive, home: &Drive) -> Self {
        let commits = watch::Sender::new(0);
        let counter = commits.clone();
        let count_commit = move |_: &larder_drive::CommitEvent<'_>| counter.send_modify(|count| *count += 1);
        let counter = commits.clone();
        let count_records = move |event: &larder_drive::CommitEvent<'_>| {
            if event.changes.is_empty() {
                counter.send_modify(|count| *count += 1);
            }
        };
        let _subscriptions = [
            drive.subscribers().subscribe(Box::new(count_commit), None),
            home.subscribers().subscribe(Box::new(count_records), None),
        ];
        Self { commits, feed_end: Mutex::default(), _subscriptions }
    }

    /// Returns the end of the feed of `drive`, which is the project's. The result stays the same between two
    /// commits, although the log grows with each log-in. So members who begin there can share pages.
    pub fn feed_end(&self, drive: &Drive) -> Result<Cursor> {
        // Counted first: after a commit in between, the end is read again.
        let commits = *self.commits.borrow();
        let mut last = self.feed_end.lock();
        if let Some(end) = &*last
            && end.commits == commits
            && end.read_at.elapsed() < FEED_END_MAX_AGE
        {
            return Ok(end.position.clone());
        }
        let position = drive.catalog().now()?;
        *last = Some(FeedEnd { position: position.clone(), commits, read_at: Instant::now() });
        Ok(position)
    }
}

struct FeedEnd {
    position: Cursor,
    /// The number of commits before it was read.
    commits: u64,
    read_at: Instant,
}

/// The open streams of all projects.
#[derive(Clone, Default)]
pub struct Streams {
    ended: watch::Sender<bool>,
    slots: StreamSlots,
    /// The devices that are online.
    pub devices: OnlineDevices,
}

impl Streams {
    /// Ends all streams, current and future, so that their connections can close.
    pub fn end(&self) {
        self.ended.send_replace(true);
    }

    /// Returns a receiver of true once all streams have to end.
    pub fn ended(&self) -> watch::Receiver<bool> {
        self.ended.subscribe()
    }
}

impl Api {
    /// Counts a new stream of the caller.
    ///
    /// # Errors
    /// 429 beyond the limit.
    pub fn take_slot(&self, caller: &Caller) -> Result<StreamSlot, Failure> {
        self.take_slot_as(&caller.user, caller)
    }

    /// Does the same for a connection to learn of peers. A mount has one beside each stream of news, so they
    /// are counted apart.
    ///
    /// # Errors
    /// 429 beyond the limit.
    pub fn take_peer_slot(&self, caller: &Caller) -> Result<StreamSlot, Failure> {
        // No name of a user has a line break.
        self.take_slot_as(&format!("{}\npeers", caller.user), caller)
    }

    fn take_slot_as(&self, key: &str, caller: &Caller) -> Result<StreamSlot, Failure> {
        let max = self.settings().streams;
        self.streams().slots.take(key, max).ok_or_else(|| {
            let what = format!("user {} already has {max} streams open", caller.user);
            Failure::new(StatusCode::TOO_MANY_REQUESTS, ErrorKind::RateLimited, what)
                .header(header::RETRY_AFTER, RETRY_AFTER_S.into())
        })
    }
}

/// The number of open streams of each user.
#[derive(Clone, Default)]
struct StreamSlots(Arc<Mutex<RefCounts<String>>>);

/// An open stream, counted until it is dropped.
pub struct StreamSlot {
    slots: StreamSlots,
    user: String,
}

impl StreamSlots {
    fn take(&self, user: &str, max: usize) -> Option<StreamSlot> {
        let mut streams = self.0.lock();
        if streams.count(user) >= max {
            return None;
        }
        streams.add(user.to_owned());
        Some(StreamSlot { slots: self.clone(), user: user.to_owned() })
    }
}

impl Drop for StreamSlot {
    fn drop(&mut self) {
        self.slots.0.lock().remove(&self.user);
    }
}

/// Returns 426 for a request that should have been the handshake of a WebSocket.
pub fn needs_socket() -> Failure {
    let what = "expected the handshake of a WebSocket";
    Failure::new(StatusCode::UPGRADE_REQUIRED, ErrorKind::Unsupported, what)
        .header(header::UPGRADE, HeaderValue::from_static("websocket"))
}
