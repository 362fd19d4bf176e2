//! Reads the events of a project in pages, from a cursor. So a slow client takes no memory. A client with an
//! expired cursor must list the project again.

use super::event_pages::{EventPage, SharedPages};
use super::project_events::{ChangeDescriber, ProjectEvent, RENAME_MAX, page_end};
use crate::Rest;
use crate::values::entry::FileDescriber;
use http::StatusCode;
use larder_api::Failure;
use larder_api::news::{End, EventSource, Listener, Socket, TransferNotice};
use larder_api::{ProjectAccess, rules};
use larder_core::{Error, ErrorKind, Result};
use larder_drive::Drive;
use larder_gate::Lane;
use larder_store::catalog::Cursor;
use larder_team::{Caller, ProjectHandle};
use serde::Serialize;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;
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
    access: Arc<ProjectAccess>,
    pages: SharedPages,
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
    pub(crate) fn new(rest: &Rest, caller: &Caller, entered: &ProjectHandle) -> Result<Self> {
        Ok(Self {
            access: Arc::new(rest.0.api.read_access(caller, entered)?),
            pages: rest.0.pages.clone(),
            drive: rules::filtered(&entered.drive, caller)?,
            project: entered.id.clone(),
            context: format!("{}\n{}\nevents", caller.user, entered.number),
            // No user can have this name.
            shared_lane: rest.0.api.gate().lane(&format!("events of {}", entered.number)),
        })
    }

    /// Returns the position of a cursor, or the end of the feed for `None`.
    ///
    /// # Errors
    /// 400 for a cursor of another user or project; 409 if its events are no longer known.
    pub(crate) fn position(&self, since: Option<&str>) -> Result<Cursor, Failure> {
        let Some(since) = since else { return Ok(self.access.drive.catalog().now()?) };
        let given = self.access.team().sealer()?.open(&self.context, since);
        let given = given.ok_or_else(|| Failure::invalid_cursor("since"))?;
        self.access.epochs().read(&Cursor(given)).map_err(outdated)
    }

    /// Returns the events of about `limit` entries of the feed after a position.
    ///
    /// # Errors
    /// `Conflict` if the feed no longer reaches back that far; errors of the store.
    fn page(&self, after: &Cursor, mut limit: usize) -> Result<FeedPage> {
        let catalog = self.access.drive.catalog();
        loop {
            let asked = limit + RENAME_MAX;
            let (changes, mut next) = catalog.changes(after, asked)?;
            let end = page_end(&changes, limit);
            let team = self.access.team();
            let files = FileDescriber::for_all(team, &self.drive, self.access.number, self.access.role);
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
        let position = self.access.epochs().with_epoch(position);
        Ok(self.access.team().sealer()?.seal(&self.context, &position.0))
    }

    /// Returns the page after a position for a WebSocket. If events are missing, it continues at the end of
    /// the feed.
    fn event_page(&self, after: &Cursor) -> Result<EventPage> {
        // Counted first: a commit in between then causes an extra look, not a missing event.
        let commits = *self.access.news().commits.borrow();
        let page = self.page(after, MESSAGE_ENTRIES);
        let resync = page
            .as_ref()
            .is_err_and(|error| matches!(error.kind(), ErrorKind::Conflict | ErrorKind::Corrupt));
        let FeedPage { events, next, more } = if resync {
            let next = self.access.drive.catalog().now()?;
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
        reader.access.team().sealer()?;
        let at = match since {
            Some(_) => reader.position(since)?,
            None => reader.access.news().feed_end(&reader.access.drive)?,
        };
        Ok(Self { reader: Arc::new(reader), at, has_caught_up: since.is_none() })
    }

    /// Returns the project, with the queue of the user.
    pub(super) fn project(&self) -> &Arc<ProjectAccess> {
        &self.reader.access
    }

    /// Returns the next events, and moves the position after them.
    pub(super) async fn next(&mut self) -> Result<Arc<EventPage>> {
        let page = self.page().await?;
        self.at = page.next.clone();
        self.has_caught_up |= !page.more;
        Ok(page)
    }

    /// Returns the page that was read last as a message about one of several projects.
    ///
    /// # Errors
    /// `Denied` for a user who may no longer read the project.
    pub(super) fn message_without_cursor(&self, page: &EventPage) -> Result<String> {
        self.reader.access.lane.check_account()?;
        Ok(page.message_without_cursor())
    }

    /// Returns the position as a cursor for the user. A member who was removed gets none, and so no message.
    fn cursor(&self) -> Result<String> {
        self.reader.access.lane.check_account()?;
        self.reader.text(&self.at)
    }

    /// Returns the page after the position. A device with rules reads its own, others with one role share it.
    async fn page(&self) -> Result<Arc<EventPage>> {
        let EventReader { access, pages, drive, shared_lane, .. } = &*self.reader;
        if !Arc::ptr_eq(drive, &access.drive) {
            return self.read(&access.lane).await;
        }
        // Old events must not delay new ones.
        let lane = if self.has_caught_up { shared_lane } else { &access.lane };
        let shared = pages.find(&access.news().commits, &self.at, access.role);
        let page = match timeout(SHARED_WAIT, shared.get_or_try_init(|| self.read(lane))).await {
            Ok(page) => page.cloned(),
            Err(_) => return self.read(&access.lane).await,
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

impl EventSource for EventFeed {
    /// Sends all new events of the project. The session ends if the user has lost access.
    async fn send_news(&mut self, listener: &mut Listener, socket: &mut Socket) -> Result<(), End> {
        loop {
            let page = self.next().await.map_err(ended)?;
            if !page.is_empty() {
                socket.send(Message::text(page.message(&self.cursor().map_err(ended)?))).await?;
            }
            if !page.more {
                listener.has_read(page.commits);
                return Ok(());
            }
        }
    }

    /// Returns a separate message, which does not move the position.
    fn transfer_message(&self, notice: &TransferNotice) -> Result<String, End> {
        let cursor = self.cursor().map_err(ended)?;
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
}

fn ended(error: Error) -> End {
    tracing::debug!(%error, "events ended");
    End::Gone
}
