//! Notifies devices that the change feed has new changes, or that their rules changed.
//!
//! An event contains only the feed's new cursor or the rules' version. `listener` decides what to send and
//! when; `events` and `socket` are the two transports. `devices` knows which ones are online, and asks them
//! for reports.
//!
//! Other programs get the changes themselves: `feed` reads them, `project_events` describes them,
//! `event_pages` has what members share, and `all_projects` follows several projects. The progress of
//! transfers is in no feed: `transfers` passes it on.

mod all_projects;
mod devices;
mod event_pages;
mod events;
mod feed;
mod listener;
mod project_events;
mod socket;
mod transfers;

pub(crate) use all_projects::follow_all;
pub(crate) use devices::OnlineDevices;
pub(crate) use feed::{EventFeed, EventReader, ProjectEvents};
pub(crate) use socket::{Upgrade, UpgradedConnection};

use crate::failure::Failure;
use crate::query::Query;
use crate::{Body, Service};
use event_pages::SharedPages;
use http::{HeaderValue, Response, StatusCode, header, request};
use larder_core::{ErrorKind, RefCounts, Result};
use larder_drive::{Drive, Subscription};
use larder_store::catalog::Cursor;
use larder_team::{Caller, TokenKind};
use listener::{Listener, ResumePoint};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use transfers::TransferFeed;

/// How long a user with too many open streams should wait before a retry, in seconds.
const RETRY_AFTER_S: u64 = 30;

/// How long the same end of a feed is given out. The log may lose what comes after an old position.
const FEED_END_MAX_AGE: Duration = Duration::from_secs(60);

/// Counts the commits of a project.
pub(crate) struct News {
    /// The number of commits so far.
    commits: watch::Sender<u64>,
    /// The end of the feed that was given out last.
    feed_end: Mutex<Option<FeedEnd>>,
    streams: Streams,
    _subscriptions: [Subscription; 2],
}

impl News {
    /// Counts the commits of `drive`, and changes of the server's records, which `home` reports. `streams`
    /// are those of all projects.
    pub(crate) fn new(drive: &Drive, home: &Drive, streams: Streams) -> Self {
        let commits = watch::Sender::new(0);
        let counter = commits.clone();
        let count_commit = move |_: &larder_drive::CommitEvent<'_>| counter.send_modify(|count| *count += 1);
        let counter = commits.clone();
        let count_records = move |event: &larder_drive::CommitEvent<'_>| {
            if event.changes.is_empty() {
                counter.send_modify(|count| *count += 1);
            }
        };
        let _subscriptions =
            [drive.subscribe(Box::new(count_commit), None), home.subscribe(Box::new(count_records), None)];
        Self { commits, feed_end: Mutex::default(), streams, _subscriptions }
    }

    /// Returns the end of the feed of `drive`, which is the project's. The result stays the same between two
    /// commits, although the log grows with each log-in. So members who begin there can share pages.
    fn feed_end(&self, drive: &Drive) -> Result<Cursor> {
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

    /// Returns the devices that are online, in all projects.
    pub(crate) fn devices(&self) -> &OnlineDevices {
        &self.streams.devices
    }

    /// Returns a receiver of true once all streams have to end.
    pub(crate) fn ended(&self) -> watch::Receiver<bool> {
        self.streams.ended.subscribe()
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
pub(crate) struct Streams {
    ended: watch::Sender<bool>,
    slots: StreamSlots,
    pages: SharedPages,
    devices: OnlineDevices,
}

impl Streams {
    /// Ends all streams, current and future.
    pub(crate) fn end(&self) {
        self.ended.send_replace(true);
    }

    /// Counts a new stream of the caller, who may have `max`.
    ///
    /// # Errors
    /// 429 beyond the limit.
    fn take_slot(&self, caller: &Caller, max: usize) -> Result<StreamSlot, Failure> {
        self.slots.take(&caller.user, max).ok_or_else(|| {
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
pub(crate) struct StreamSlot {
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

/// Opens a stream: a WebSocket if the client requests one and the connection can be upgraded, otherwise
/// server-sent events.
pub(crate) async fn open(
    service: Arc<Service>,
    caller: Caller,
    query: &Query<'_>,
    head: &request::Parts,
) -> Result<Response<Body>, Failure> {
    let upgrade = socket::Upgrade::asked(head)?;
    let given = query.after_cursor()?;
    let rules = query.rules()?;
    let wants_transfers = query.flag("transfers")?;
    let slot = take_slot(&service, &caller)?;
    let asked = service.clone();
    let look = move || -> Result<Option<Cursor>> {
        let sent = match asked.position_of(&given) {
            Ok(sent) => Some(sent),
            // The device receives the reason when it requests the changes.
            Err(error) if error.kind() == ErrorKind::Conflict => None,
            Err(error) => return Err(error),
        };
        listener::ahead(&asked.drive, sent.as_ref())?;
        Ok(sent)
    };
    let sent = service.lane.call(look).await.map_err(|error| match error.kind() {
        ErrorKind::Invalid => Failure::invalid_cursor("after"),
        _ => error.into(),
    })?;
    let transfers = wants_transfers.then(|| TransferFeed::of_device(&service, &caller));
    let device = caller.token().filter(|token| token.kind == TokenKind::Device);
    let online = device.map(|device| service.news.devices().add(&device.id, service.number));
    let listener = Listener::new(service, caller, ResumePoint { cursor: sent, rules }, slot.into());
    let listener = listener.asking(online);
    Ok(match upgrade {
        Some(upgrade) => upgrade.answer(listener, None, transfers),
        None => events::answer(listener),
    })
}

/// Opens a WebSocket that sends the events of a project to `caller`.
///
/// # Errors
/// 426 for a request that is not the handshake of a WebSocket; 429 beyond the limit of streams.
pub(crate) fn follow(
    feed: EventFeed,
    caller: Caller,
    head: &request::Parts,
) -> Result<Response<Body>, Failure> {
    let upgrade = socket::Upgrade::asked(head)?.ok_or_else(needs_socket)?;
    let service = feed.service().clone();
    let slot = take_slot(&service, &caller)?;
    // The feed has a position of its own.
    let known = ResumePoint { cursor: None, rules: None };
    let transfers = TransferFeed::of_project(&service, &caller);
    Ok(upgrade.answer(Listener::new(service, caller, known, slot.into()), Some(feed), Some(transfers)))
}

/// Returns 426 for a request that should have been the handshake of a WebSocket.
pub(crate) fn needs_socket() -> Failure {
    let what = "expected the handshake of a WebSocket";
    Failure::new(StatusCode::UPGRADE_REQUIRED, ErrorKind::Unsupported, what)
        .header(header::UPGRADE, HeaderValue::from_static("websocket"))
}

/// Counts a new stream of the caller.
///
/// # Errors
/// 429 beyond the limit.
pub(crate) fn take_slot(service: &Service, caller: &Caller) -> Result<StreamSlot, Failure> {
    service.news.streams.take_slot(caller, service.settings.streams)
}
