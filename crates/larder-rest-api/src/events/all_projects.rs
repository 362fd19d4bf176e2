//! Sends the events of all projects that a user can read over a single WebSocket.
//!
//! One task per project reads that project's feed, just as it would for a dedicated WebSocket. A
//! slow client applies backpressure to these tasks.

use super::feed::{EventFeed, EventReader};
use super::project_events::{EventType, ProjectEvent};
use crate::Rest;
use http::{Response, request};
use larder_api_common::notifications::{
    CloseReason, Listener, MAX_CONTROL_BYTES, Socket, StreamAction, StreamSlot, Upgrade,
    upgrade_required,
};
use larder_api_common::{Body, Failure};
use larder_core::{Error, ProjectNumber, Role};
use larder_http::UserQueue;
use larder_services::{Caller, ProjectHandle};
use serde_json::json;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tracing::Instrument;

/// Maximum number of messages queued for the client.
const MAX_QUEUED_MESSAGES: usize = 4;
/// The message sent when the set of projects that the user can read has changed.
const RESYNC: &str = r#"{"events":[],"resync":true}"#;

/// Opens a WebSocket that sends all future events to `caller`.
///
/// # Errors
/// 426 if the request is not a WebSocket handshake, 429 if the stream limit is reached, and store
/// errors.
pub(crate) async fn follow_all(
    rest: &Rest,
    caller: Caller,
    queue: &UserQueue,
    head: &request::Parts,
) -> Result<Response<Body>, Failure> {
    let upgrade = Upgrade::from_request(head)?.ok_or_else(upgrade_required)?;
    let api = &rest.state.api;
    let slot = Arc::new(api.acquire_slot(&caller)?);

    let (sender, messages) = mpsc::channel(MAX_QUEUED_MESSAGES);
    let mut stream = AllProjectsStream {
        access_changes: api.services().records().access_changes(),
        rest: rest.clone(),
        caller,
        queue: queue.clone(),
        slot,
        sender,
        tasks: JoinSet::new(),
        followed: Vec::new(),
    };

    // Subscribe before responding, so that the client misses nothing that happens after the
    // response.
    stream.update().await?;
    Ok(upgrade.open(api, MAX_CONTROL_BYTES, move |socket| {
        stream.run(socket, messages)
    }))
}

/// A WebSocket, and the projects whose events it sends.
struct AllProjectsStream {
    rest: Rest,
    caller: Caller,
    queue: UserQueue,
    /// Notified when callers may have gained or lost access.
    access_changes: watch::Receiver<()>,
    slot: Arc<StreamSlot>,
    sender: mpsc::Sender<String>,
    tasks: JoinSet<()>,
    followed: Vec<FollowedProject>,
}

struct FollowedProject {
    number: ProjectNumber,
    /// The caller's role, which appears in events.
    role: Role,
    task: AbortHandle,
}

impl AllProjectsStream {
    /// Updates the followed projects to exactly the projects that the caller can now read. Returns
    /// true if the set changed.
    async fn update(&mut self) -> larder_core::Result<bool> {
        // Reap the tasks that have finished.
        while self.tasks.try_join_next().is_some() {}
        let projects = self.rest.state.api.enter_all(&self.caller).await?;
        let is_same = |project: &ProjectHandle, followed: &FollowedProject| {
            (project.number, project.role) == (followed.number, followed.role)
                && !followed.task.is_finished()
        };

        let mut has_changed = false;
        for followed in std::mem::take(&mut self.followed) {
            if projects.iter().any(|project| is_same(project, &followed)) {
                self.followed.push(followed);
            } else {
                followed.task.abort();
                has_changed = true;
            }
        }

        for project in projects {
            if self
                .followed
                .iter()
                .any(|followed| is_same(&project, followed))
            {
                continue;
            }
            has_changed = true;

            let ProjectHandle { number, role, .. } = project;
            let records = self.rest.state.api.services().records();
            let readers = report_readers(
                records.reader_changes_in(number),
                project.id.clone(),
                self.sender.clone(),
            );

            let rest = self.rest.clone();
            let caller = self.caller.clone();
            let open_feed =
                move || EventFeed::new(EventReader::new(&rest, &caller, &project)?, None);
            let feed = self.queue.call(open_feed).await.map_err(Error::from)?;
            let listener = Listener::new(
                feed.project().clone(),
                self.caller.clone(),
                self.slot.clone(),
            );

            let events = follow(listener, feed, self.sender.clone());
            let both = async move {
                tokio::select! {
                    () = events => {}
                    () = readers => {}
                }
            };
            let task = self.tasks.spawn(both.in_current_span());
            self.followed.push(FollowedProject { number, role, task });
        }
        Ok(has_changed)
    }

    async fn run(mut self, mut socket: Socket, messages: mpsc::Receiver<String>) {
        let Err(reason) = self.send_events(&mut socket, messages).await;
        socket.close(reason).await;
    }

    async fn send_events(
        &mut self,
        socket: &mut Socket,
        mut messages: mpsc::Receiver<String>,
    ) -> Result<!, CloseReason> {
        loop {
            tokio::select! {
                biased;
                // Cannot fail, because `Services` owns the sender.
                _ = self.access_changes.changed() => self.refresh_access(socket).await?,
                // Also check on each heartbeat, because credentials can expire.
                beat = socket.wait_for_heartbeat() => {
                    beat?;
                    self.refresh_access(socket).await?;
                }
                // The channel cannot close, because `self` holds a sender.
                Some(text) = messages.recv() => socket.send(Message::text(text)).await?,
            }
        }
    }

    /// Updates the followed projects if the caller's access has changed, and tells the client to
    /// resync.
    async fn refresh_access(&mut self, socket: &mut Socket) -> Result<(), CloseReason> {
        let services = self.rest.state.api.services().clone();
        let caller = self.caller.clone();
        let revalidate = move || services.callers().revalidate(&caller);
        let is_still_valid = self.queue.call(revalidate).await;
        let has_changed = match is_still_valid {
            Ok(true) => self.update().await,
            Ok(false) => return Err(CloseReason::LOGGED_OUT),
            Err(error) => Err(error),
        };
        match has_changed {
            Ok(true) => socket.send(Message::text(RESYNC)).await,
            Ok(false) => Ok(()),
            Err(error) => {
                tracing::warn!(user = self.caller.user, %error, "event stream failed");
                Err(CloseReason::Close(CloseCode::Error))
            }
        }
    }
}

/// Sends an event whenever the readers of the project with this ID have changed.
async fn report_readers(
    mut changes: watch::Receiver<()>,
    project: String,
    sender: mpsc::Sender<String>,
) {
    while changes.changed().await.is_ok() {
        let event = ProjectEvent::new(EventType::ReadersChanged, &project);
        let message = json!({ "events": [event], "resync": false });
        if sender.send(message.to_string()).await.is_err() {
            return;
        }
    }
}

/// Sends the events of a project, until the caller loses access.
async fn follow(mut listener: Listener, mut feed: EventFeed, sender: mpsc::Sender<String>) {
    while let Ok(Some(action)) = listener.wait().await {
        if matches!(action, StreamAction::Heartbeat) {
            continue;
        }
        loop {
            let Ok(page) = feed.next().await else { return };
            if !page.is_empty() {
                let Ok(text) = feed.message_without_cursor(&page) else {
                    return;
                };
                if sender.send(text).await.is_err() {
                    return;
                }
            }
            if !page.more {
                listener.mark_read(page.commit_count);
                break;
            }
        }
    }
}
