//! Reads the events of a project in pages, from a cursor. So a slow client takes no memory. A client with an
//! expired cursor must list the project again.

use super::event_pages::EventPage;
use super::project_events::{ChangeDescriber, ProjectEvent, RENAME_MAX, page_end};
use super::transfers::TransferNotice;
use crate::failure::Failure;
use crate::route::Route;
use crate::values::entry::FileDescriber;
use crate::{Api, Call, Service, rules};
use http::{HeaderMap, StatusCode};
use larder_core::{Error, ErrorKind, Result};
use larder_drive::Drive;
use larder_gate::Lane;
use larder_store::catalog::Cursor;
use larder_team::{Caller, ProjectAction, ProjectHandle};
use serde::Serialize;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use utoipa::ToSchema;

/// Entries of the feed in one message of a WebSocket.
const MESSAGE_ENTRIES: usize = 100;
/// The length of all paths in a page, in bytes, after which it ends early.
const PATHS_BYTES: usize = 512 << 10;
/// The longest wait for a page that another member reads. The threads for requests may be busy.
const SHARED_WAIT: Duration = Duration::from_secs(5);

/// Events of a project.
#[derive(Serialize, ToSchema)]
pub(crate) struct ProjectEvents {
    /// In the order in which they happened.
    events: Vec<ProjectEvent>,
    /// The cursor for the `since` of the next request.
    cursor: String,
    /// True if there are more events now.
    more: bool,
    /// True if events are missing, so that the project has to be listed again. Only in a WebSocket: a request
    /// gets the status 409.
    resync: bool,
}

/// A part of a feed.
struct FeedPage {
    events: Vec<ProjectEvent>,
    /// The position after it.
    next: Cursor,
    /// True if there may be more events now.
    more: bool,
}

/// The events of a project, as one user sees them.
pub(crate) struct EventReader {
    service: Arc<Service>,
    /// The files that the user sees.
    drive: Arc<Drive>,
    /// The id of the project.
    project: String,
    /// The user and the project for which the cursors are valid.
    context: String,
    /// The queue for new events, which members share. A user whose threads are busy would delay the others.
    shared_lane: Lane,
}

impl EventReader {
    /// Creates a reader for `caller`, who has entered the project. The rules of the caller's device apply.
    pub(crate) fn new(api: &Api, caller: &Caller, entered: &ProjectHandle) -> Result<Self> {
        let device_call = Call {
            route: Route::News,
            caller: caller.clone(),
            project: api.0.projects.find_or_begin(entered)?,
            action: ProjectAction::Read,
            role: entered.role,
            seen_by: entered.seen_by,
        };
        Ok(Self {
            service: Arc::new(api.0.service_for(&device_call, &HeaderMap::new())),
            drive: rules::filtered(&entered.drive, caller)?,
            project: entered.id.clone(),
            context: format!("{}\n{}\nevents", caller.user, entered.number),
            // No user can have this name.
            shared_lane: api.0.gate.lane(&format!("events of {}", entered.number)),
        })
    }

    /// Returns the position of a cursor, or the end of the feed for `None`.
    ///
    /// # Errors
    /// 400 for a cursor of another user or project; 409 if its events are no longer known.
    pub(crate) fn position(&self, since: Option<&str>) -> Result<Cursor, Failure> {
        let Some(since) = since else { return Ok(self.service.drive.catalog().now()?) };
        let given = self.service.team.sealer()?.open(&self.context, since);
        let given = given.ok_or_else(|| Failure::invalid_cursor("since"))?;
        self.service.epochs.read(&Cursor(given)).map_err(outdated)
    }

    /// Returns the events of about `limit` entries of the feed after a position.
    ///
    /// # Errors
    /// `Conflict` if the feed no longer reaches back that far; errors of the store.
    fn page(&self, after: &Cursor, mut limit: usize) -> Result<FeedPage> {
        let catalog = self.service.drive.catalog();
        loop {
            let asked = limit + RENAME_MAX;
            let (changes, mut next) = catalog.changes(after, asked)?;
            let end = page_end(&changes, limit);
            let Service { team, role, .. } = &*self.service;
            let files = FileDescriber::for_all(team, &self.drive, self.service.number, *role);
            let describer = ChangeDescriber { drive: &self.drive, team, files, project: &self.project };
            let paths_max_bytes = if limit > 1 { PATHS_BYTES } else { usize::MAX };
            let events = describer.events(&changes[..end], paths_max_bytes)?;
            let paths = events.iter().flat_map(|event| [&event.path, &event.old_path]).flatten();
            let paths_bytes: usize = paths.map(String::len).sum();
            // A single entry is returned whatever its length, so that the reader makes progress.
            if limit > 1 && paths_bytes > PATHS_BYTES {
                limit /= 2;
                continue;
            }
            if !changes.is_empty() {
                // Right after the last change, and so the same for all readers.
                next = catalog.changes(after, end)?.1;
            }
            // A rename can end with the last entry that was read.
            let more = end < changes.len() || changes.len() == asked;
            return Ok(FeedPage { events, next, more });
        }
    }

    /// Returns the events of about `limit` entries of the feed after a position.
    ///
    /// # Errors
    /// 409 if the feed no longer reaches back that far; errors of the store.
    pub(crate) fn events(&self, after: &Cursor, limit: usize) -> Result<ProjectEvents, Failure> {
        let FeedPage { events, next, more } = self.page(after, limit).map_err(outdated)?;
        Ok(ProjectEvents { events, cursor: self.text(&next)?, more, resync: false })
    }

    fn text(&self, position: &Cursor) -> Result<String> {
        let position = self.service.epochs.with_epoch(position);
        Ok(self.service.team.sealer()?.seal(&self.context, &position.0))
    }

    /// Returns the page after a position for a WebSocket. If events are missing, it continues at the end of
    /// the feed.
    fn event_page(&self, after: &Cursor) -> Result<EventPage> {
        // Counted first: a commit in between then causes an extra look, not a missing event.
        let commits = *self.service.news.commits.borrow();
        let page = self.page(after, MESSAGE_ENTRIES);
        let resync = page
            .as_ref()
            .is_err_and(|error| matches!(error.kind(), ErrorKind::Conflict | ErrorKind::Corrupt));
        let FeedPage { events, next, more } = if resync {
            let next = self.service.drive.catalog().now()?;
            FeedPage { events: Vec::new(), next, more: false }
        } else {
            page?
        };
        let events = serde_json::to_string(&events).expect("plain values become JSON");
        Ok(EventPage { events, more, resync, next, commits })
    }
}

/// Maps an error of the feed. Damage counts as a gap: the reader lists the project again in either case.
fn outdated(error: Error) -> Failure {
    match error.kind() {
        ErrorKind::Conflict | ErrorKind::Corrupt => {
            let what = "the events after this cursor are no longer known";
            Failure::new(StatusCode::CONFLICT, ErrorKind::Conflict, what)
                .hint("send a request without `since`, list the project again, and go on from the new cursor")
        }
        ErrorKind::Invalid => Failure::invalid_cursor("since"),
        _ => error.into(),
    }
}

/// The position of one WebSocket in the events of a project.
pub(crate) struct EventFeed {
    reader: Arc<EventReader>,
    at: Cursor,
    /// True once it has reached the end of the feed. Until then, a page can require reading the whole log.
    has_caught_up: bool,
}

impl EventFeed {
    /// Follows the events after the cursor `since`, or from now on.
    ///
    /// # Errors
    /// Errors of [`EventReader::position`].
    pub(crate) fn new(reader: EventReader, since: Option<&str>) -> Result<Self, Failure> {
        // The first call generates a key, which takes too long for the threads of sockets.
        reader.service.team.sealer()?;
        let at = match since {
            Some(_) => reader.position(since)?,
            None => reader.service.news.feed_end(&reader.service.drive)?,
        };
        Ok(Self { reader: Arc::new(reader), at, has_caught_up: since.is_none() })
    }

    /// Returns the project, with the queue of the user.
    pub(super) fn service(&self) -> &Arc<Service> {
        &self.reader.service
    }

    /// Returns an event of a transfer as a separate message, which does not move the position.
    ///
    /// # Errors
    /// `Denied` for a user who may no longer read the project; errors of the store.
    pub(super) fn with_transfer(&self, notice: &TransferNotice) -> Result<String> {
        let cursor = self.cursor()?;
        let TransferNotice { kind, data, .. } = notice;
        // Programs for earlier interfaces read `type` and `data`, and ignore the rest.
        let message = json!({
            "type": kind,
            "data": data,
            "events": [notice],
            "cursor": cursor,
            "more": false,
            "resync": false,
        });
        Ok(message.to_string())
    }

    /// Returns the next events, and moves the position after them.
    pub(super) async fn next(&mut self) -> Result<Arc<EventPage>> {
        let page = self.page().await?;
        self.at = page.next.clone();
        self.has_caught_up |= !page.more;
        Ok(page)
    }

    /// Returns the page that was read last as a message, with the position as a cursor.
    ///
    /// # Errors
    /// `Denied` for a user who may no longer read the project; errors of the store.
    pub(super) fn message(&self, page: &EventPage) -> Result<String> {
        Ok(page.message(&self.cursor()?))
    }

    /// Returns the page that was read last as a message about one of several projects.
    ///
    /// # Errors
    /// `Denied` for a user who may no longer read the project.
    pub(super) fn message_without_cursor(&self, page: &EventPage) -> Result<String> {
        self.reader.service.lane.check_account()?;
        Ok(page.message_without_cursor())
    }

    /// Returns the position as a cursor for the user. A member who was removed gets none, and so no message.
    fn cursor(&self) -> Result<String> {
        self.reader.service.lane.check_account()?;
        self.reader.text(&self.at)
    }

    /// Returns the page after the position. A device with rules reads its own, others with one role share it.
    async fn page(&self) -> Result<Arc<EventPage>> {
        let EventReader { service, drive, shared_lane, .. } = &*self.reader;
        if !Arc::ptr_eq(drive, &service.drive) {
            return self.read(&service.lane).await;
        }
        // Old events must not delay new ones.
        let lane = if self.has_caught_up { shared_lane } else { &service.lane };
        let pages = &service.news.streams.pages;
        let shared = pages.find(&service.news.commits, &self.at, service.role);
        let page = match timeout(SHARED_WAIT, shared.get_or_try_init(|| self.read(lane))).await {
            Ok(page) => page.cloned(),
            Err(_) => return self.read(&service.lane).await,
        };
        pages.forget_long(&shared);
        page
    }

    /// Reads the page after the position, on a thread of `lane`.
    async fn read(&self, lane: &Lane) -> Result<Arc<EventPage>> {
        let reader = self.reader.clone();
        let after = self.at.clone();
        lane.call(move || reader.event_page(&after).map(Arc::new)).await
    }
}
