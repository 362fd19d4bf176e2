//! Reads a project's events page by page from a cursor, so that nothing has to be buffered for a
//! slow client. A client whose cursor has expired must list the project again.

use super::page_cache::{EventPage, PageCache};
use super::project_events::{ChangeDescriber, MAX_RENAME_SPAN, ProjectEvent, page_end};
use crate::Rest;
use crate::values::entry::FileDescriber;
use http::StatusCode;
use larder_api_common::Failure;
use larder_api_common::notifications::{
    CloseReason, EventSource, Listener, Socket, TransferNotice,
};
use larder_api_common::{ProjectAccess, rules};
use larder_core::{Error, ErrorKind, Result};
use larder_drive::Drive;
use larder_http::UserQueue;
use larder_services::{Caller, ProjectHandle};
use larder_store::catalog::Cursor;
use serde::Serialize;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;
use utoipa::ToSchema;

/// Number of feed entries per WebSocket message.
const ENTRIES_PER_MESSAGE: usize = 100;
/// A page is cut short if its paths total more than this many bytes.
const MAX_PATH_BYTES_PER_PAGE: usize = 512 << 10;
/// How long to wait for a shared page that is being read for another member. After that, the member
/// reads the page on their own queue, because the request threads may be busy.
const SHARED_PAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// A page of a project's events.
#[derive(Serialize, ToSchema)]
pub(crate) struct ProjectEvents {
    /// The events, in the order in which they happened.
    events: Vec<ProjectEvent>,
    /// The cursor to pass as `since` in the next request.
    cursor: String,
    /// True if more events are available now.
    more: bool,
    /// True if events were lost, so that the client has to list the project again. Only used on a
    /// WebSocket: a plain request gets status 409 instead.
    resync: bool,
}

/// One page of a feed.
struct FeedPage {
    events: Vec<ProjectEvent>,
    /// The position after the page.
    next: Cursor,
    /// True if more events may be available.
    more: bool,
}

/// The events of a project, as one user sees them.
pub(crate) struct EventReader {
    access: Arc<ProjectAccess>,
    pages: PageCache,
    /// The files that the user sees.
    drive: Arc<Drive>,
    /// The id of the project.
    project: String,
    /// The encryption context, which binds cursors to this user and project.
    context: String,
    /// The thread pool queue that all members share for reading new events. If a shared page were
    /// read on one user's queue, a busy user would delay the others.
    shared_queue: UserQueue,
}

impl EventReader {
    /// Creates a reader for `caller`, who has opened the project. The rules of the caller's device
    /// apply.
    pub(crate) fn new(rest: &Rest, caller: &Caller, handle: &ProjectHandle) -> Result<Self> {
        Ok(Self {
            access: Arc::new(rest.state.api.read_access(caller, handle)?),
            pages: rest.state.pages.clone(),
            drive: rules::filtered_drive(&handle.drive, caller)?,
            project: handle.id.clone(),
            context: format!("{}\n{}\nevents", caller.user, handle.number),
            // This queue name cannot collide with a user's queue, because user names contain no
            // spaces.
            shared_queue: rest
                .state
                .api
                .pool()
                .queue(&format!("events of {}", handle.number)),
        })
    }

    /// Decodes a cursor to a feed position. `None` means the end of the feed.
    ///
    /// # Errors
    /// 400 if the cursor belongs to another user or project, and 409 if it has expired.
    pub(crate) fn position(&self, since: Option<&str>) -> Result<Cursor, Failure> {
        let Some(since) = since else {
            return Ok(self.access.drive.catalog().latest_cursor()?);
        };
        let decrypted = self
            .access
            .services()
            .cipher()?
            .decrypt(&self.context, since);
        let decrypted = decrypted.ok_or_else(|| Failure::invalid_cursor("since"))?;
        self.access
            .epochs()
            .validate(&Cursor(decrypted))
            .map_err(feed_failure)
    }

    /// Returns the events for about `limit` feed entries after a position.
    ///
    /// # Errors
    /// `Conflict` if the feed no longer reaches back that far, and store errors.
    fn page(&self, after: &Cursor, mut limit: usize) -> Result<FeedPage> {
        let catalog = self.access.drive.catalog();
        loop {
            // A rename takes several entries. Read a few extra, so that `page_end` can extend the
            // page instead of splitting a rename.
            let requested = limit + MAX_RENAME_SPAN;
            let (changes, mut next) = catalog.changes(after, requested)?;
            let end = page_end(&changes, limit);

            let services = self.access.services();
            let files =
                FileDescriber::for_all(services, &self.drive, self.access.number, self.access.role);
            let describer = ChangeDescriber {
                drive: &self.drive,
                services,
                files,
                project: &self.project,
            };
            // A single entry is returned regardless of its size, so that the reader makes progress.
            let max_path_bytes = if limit > 1 {
                MAX_PATH_BYTES_PER_PAGE
            } else {
                usize::MAX
            };
            let events = describer.events(&changes[..end], max_path_bytes)?;

            let paths_bytes: usize = events.iter().map(ProjectEvent::path_bytes).sum();
            if paths_bytes > max_path_bytes {
                limit /= 2;
                continue;
            }

            if !changes.is_empty() {
                // `next` may be past the page. Read the page's entries again to get the position
                // right after the last one, which is the same for all readers.
                (_, next) = catalog.changes(after, end)?;
            }
            // Even if the page includes every entry read, more may follow if the read was full.
            let more = end < changes.len() || changes.len() == requested;
            return Ok(FeedPage { events, next, more });
        }
    }

    /// Returns the events for about `limit` feed entries after a position.
    ///
    /// # Errors
    /// 409 if the feed no longer reaches back that far, and store errors.
    pub(crate) fn events(&self, after: &Cursor, limit: usize) -> Result<ProjectEvents, Failure> {
        let FeedPage { events, next, more } = self.page(after, limit).map_err(feed_failure)?;
        Ok(ProjectEvents {
            events,
            cursor: self.encode_cursor(&next)?,
            more,
            resync: false,
        })
    }

    fn encode_cursor(&self, position: &Cursor) -> Result<String> {
        let position = self.access.epochs().with_epoch(position);
        Ok(self
            .access
            .services()
            .cipher()?
            .encrypt(&self.context, &position.0))
    }

    /// Returns the page after a position, for a WebSocket. If events were lost, returns a resync
    /// page that skips to the end of the feed.
    fn event_page(&self, after: &Cursor) -> Result<EventPage> {
        // Read the counter first, so that a commit in between causes an extra check rather than a
        // missed event.
        let commit_count = *self.access.notifications().commits.borrow();
        let page = self.page(after, ENTRIES_PER_MESSAGE);
        let resync = page
            .as_ref()
            .is_err_and(|error| matches!(error.kind(), ErrorKind::Conflict | ErrorKind::Corrupt));
        let FeedPage { events, next, more } = if resync {
            let next = self.access.drive.catalog().latest_cursor()?;
            FeedPage {
                events: Vec::new(),
                next,
                more: false,
            }
        } else {
            page?
        };

        let events = serde_json::to_string(&events).expect("plain values serialize to JSON");
        Ok(EventPage {
            events,
            more,
            resync,
            next,
            commit_count,
        })
    }
}

/// Converts a feed error to a response. Corruption is reported as an expired cursor, because the
/// client has to list the project again in either case.
fn feed_failure(error: Error) -> Failure {
    match error.kind() {
        ErrorKind::Conflict | ErrorKind::Corrupt => {
            let message = "the events after this cursor are no longer available";
            Failure::new(StatusCode::CONFLICT, ErrorKind::Conflict, message).hint(
                "send a request without `since`, list the project again, and continue from the new \
                     cursor",
            )
        }
        ErrorKind::Invalid => Failure::invalid_cursor("since"),
        _ => error.into(),
    }
}

/// One WebSocket's position in a project's events.
pub(crate) struct EventFeed {
    reader: Arc<EventReader>,
    position: Cursor,
    /// True once the end of the feed has been reached. Until then, reading a page may scan the
    /// whole log.
    has_caught_up: bool,
}

impl EventFeed {
    /// Follows the events after the cursor `since`, or from now on.
    ///
    /// # Errors
    /// Errors of [`EventReader::position`].
    pub(crate) fn new(reader: EventReader, since: Option<&str>) -> Result<Self, Failure> {
        // Load the cipher now. The first call may generate a key, which is too slow for the async
        // threads that serve sockets.
        reader.access.services().cipher()?;
        let position = match since {
            Some(_) => reader.position(since)?,
            None => reader
                .access
                .notifications()
                .feed_end(&reader.access.drive)?,
        };
        Ok(Self {
            reader: Arc::new(reader),
            position,
            has_caught_up: since.is_none(),
        })
    }

    /// Returns the user's access to the project, including their thread pool queue.
    pub(super) fn project(&self) -> &Arc<ProjectAccess> {
        &self.reader.access
    }

    /// Returns the next page of events, and advances the position.
    pub(super) async fn next(&mut self) -> Result<Arc<EventPage>> {
        let page = self.page().await?;
        self.position = page.next.clone();
        if !page.more {
            self.has_caught_up = true;
        }
        Ok(page)
    }

    /// Formats the page that was just read as a message for a client that follows several projects.
    ///
    /// # Errors
    /// `Denied` if the user can no longer read the project.
    pub(super) fn message_without_cursor(&self, page: &EventPage) -> Result<String> {
        self.reader.access.queue.check_account()?;
        Ok(page.message_without_cursor())
    }

    /// Encodes the position as a cursor for the user. This fails for a removed member, who
    /// therefore receives no message.
    fn cursor(&self) -> Result<String> {
        self.reader.access.queue.check_account()?;
        self.reader.encode_cursor(&self.position)
    }

    /// Returns the page after the current position. A device with selective sync rules reads its
    /// own page. All other readers share one page per role.
    async fn page(&self) -> Result<Arc<EventPage>> {
        let EventReader {
            access,
            pages,
            drive,
            shared_queue,
            ..
        } = &*self.reader;
        let is_filtered = !Arc::ptr_eq(drive, &access.drive);
        if is_filtered {
            return self.read(&access.queue).await;
        }

        // A reader that is catching up on old events uses its own queue, so that it does not delay
        // new events for other members.
        let queue = if self.has_caught_up {
            shared_queue
        } else {
            &access.queue
        };

        let shared =
            pages.get_or_insert(&access.notifications().commits, &self.position, access.role);
        let read_shared = shared.get_or_try_init(|| self.read(queue));
        let page = match timeout(SHARED_PAGE_TIMEOUT, read_shared).await {
            Ok(page) => page.cloned(),
            Err(_) => return self.read(&access.queue).await,
        };
        pages.evict_if_large(&shared);
        page
    }

    /// Reads the page after the current position, on the given thread pool queue.
    async fn read(&self, queue: &UserQueue) -> Result<Arc<EventPage>> {
        let reader = self.reader.clone();
        let after = self.position.clone();
        queue
            .call(move || reader.event_page(&after).map(Arc::new))
            .await
    }
}

impl EventSource for EventFeed {
    /// Sends all new events of the project. The session ends if the user has lost access.
    async fn send_notifications(
        &mut self,
        listener: &mut Listener,
        socket: &mut Socket,
    ) -> Result<(), CloseReason> {
        loop {
            let page = self.next().await.map_err(stream_ended)?;
            if !page.is_empty() {
                let cursor = self.cursor().map_err(stream_ended)?;
                socket.send(Message::text(page.message(&cursor))).await?;
            }
            if !page.more {
                listener.mark_read(page.commit_count);
                return Ok(());
            }
        }
    }

    /// Formats a transfer event as its own message, which does not advance the position.
    fn transfer_message(&self, notice: &TransferNotice) -> Result<String, CloseReason> {
        let cursor = self.cursor().map_err(stream_ended)?;
        let TransferNotice { kind, data, .. } = notice;
        // Applications written for the Sync/Transfer specification read `type` and `data`, and
        // ignore the rest.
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

fn stream_ended(error: Error) -> CloseReason {
    tracing::debug!(%error, "event stream ended");
    CloseReason::Disconnected
}
