//! Sends the events of all projects that a user can read over one WebSocket. A task for each project reads
//! its feed, as for a WebSocket of its own. While the client is slow, the tasks wait.

use super::feed::{EventFeed, EventReader};
use crate::Rest;
use http::{Response, request};
use larder_api::news::{
    CONTROL_MAX_BYTES, End, Listener, Occasion, ResumePoint, Socket, StreamSlot, Upgrade, needs_socket,
};
use larder_api::{Body, Failure};
use larder_core::{Error, ProjectNumber, Role};
use larder_gate::Lane;
use larder_team::{Caller, ProjectHandle};
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tracing::Instrument;

/// The most messages that wait for the client.
const WAITING_MAX: usize = 4;
/// The message after a change of the projects that the user can read.
const RESYNC: &str = r#"{"events":[],"resync":true}"#;

/// Opens a WebSocket that sends all events from now on to `caller`.
///
/// # Errors
/// 426 for a request that is not the handshake of a WebSocket; 429 beyond the limit of streams; errors of the
/// store.
pub(crate) async fn follow_all(
    rest: &Rest,
    caller: Caller,
    lane: &Lane,
    head: &request::Parts,
) -> Result<Response<Body>, Failure> {
    let upgrade = Upgrade::asked(head)?.ok_or_else(needs_socket)?;
    let api = &rest.0.api;
    let slot = Arc::new(api.take_slot(&caller)?);
    let (sender, messages) = mpsc::channel(WAITING_MAX);
    let mut all = AllProjects {
        access: api.team().records().access_changes(),
        rest: rest.clone(),
        caller,
        lane: lane.clone(),
        slot,
        sender,
        tasks: JoinSet::new(),
        followed: Vec::new(),
    };
    // Before the answer: what happens after it must not be missed.
    all.update().await?;
    Ok(upgrade.open(api, CONTROL_MAX_BYTES, move |socket| all.run(socket, messages)))
}

/// A WebSocket, and the projects whose events it sends.
struct AllProjects {
    rest: Rest,
    caller: Caller,
    lane: Lane,
    /// Notified when callers may have lost or got access.
    access: watch::Receiver<()>,
    slot: Arc<StreamSlot>,
    sender: mpsc::Sender<String>,
    tasks: JoinSet<()>,
    followed: Vec<FollowedProject>,
}

struct FollowedProject {
    number: ProjectNumber,
    /// The role of the caller, which events show.
    role: Role,
    task: AbortHandle,
}

impl AllProjects {
    /// Follows the projects that the caller can read now, and no others. Returns true if there were others
    /// before.
    async fn update(&mut self) -> larder_core::Result<bool> {
        while self.tasks.try_join_next().is_some() {}
        let entered = self.rest.0.api.enter_all(&self.caller).await?;
        let is_same = |project: &ProjectHandle, followed: &FollowedProject| {
            (project.number, project.role) == (followed.number, followed.role) && !followed.task.is_finished()
        };
        let before = self.followed.len();
        self.followed.retain(|followed| {
            let is_kept = entered.iter().any(|project| is_same(project, followed));
            if !is_kept {
                followed.task.abort();
            }
            is_kept
        });
        let mut has_changed = self.followed.len() < before;
        for project in entered {
            if self.followed.iter().any(|followed| is_same(&project, followed)) {
                continue;
            }
            has_changed = true;
            let ProjectHandle { number, role, .. } = project;
            let rest = self.rest.clone();
            let caller = self.caller.clone();
            let begin = move || EventFeed::new(EventReader::new(&rest, &caller, &project)?, None);
            let feed = self.lane.call(begin).await.map_err(Error::from)?;
            let listener = Listener::new(
                feed.project().clone(),
                self.caller.clone(),
                ResumePoint::default(),
                self.slot.clone(),
            );
            let follow = follow(listener, feed, self.sender.clone()).in_current_span();
            let task = self.tasks.spawn(follow);
            self.followed.push(FollowedProject { number, role, task });
        }
        Ok(has_changed)
    }

    async fn run(mut self, mut socket: Socket, messages: mpsc::Receiver<String>) {
        let Err(end) = self.send_events(&mut socket, messages).await;
        socket.close(end).await;
    }

    async fn send_events(
        &mut self,
        socket: &mut Socket,
        mut messages: mpsc::Receiver<String>,
    ) -> Result<Infallible, End> {
        loop {
            tokio::select! {
                biased;
                // Cannot fail: the team has the sender.
                _ = self.access.changed() => self.renew(socket).await?,
                // Credentials can also expire.
                beat = socket.beat() => {
                    beat?;
                    self.renew(socket).await?;
                }
                // Cannot end: `self` has a sender.
                Some(text) = messages.recv() => socket.send(Message::text(text)).await?,
            }
        }
    }

    /// Follows other projects if the caller's access has changed, and notifies the client.
    async fn renew(&mut self, socket: &mut Socket) -> Result<(), End> {
        let team = self.rest.0.api.team().clone();
        let caller = self.caller.clone();
        let updated = match self.lane.call(move || team.callers().confirm(&caller)).await {
            Ok(true) => self.update().await,
            Ok(false) => return Err(End::Close(CloseCode::Away)),
            Err(error) => Err(error),
        };
        match updated {
            Ok(true) => socket.send(Message::text(RESYNC)).await,
            Ok(false) => Ok(()),
            Err(error) => {
                tracing::warn!(user = self.caller.user, %error, "news stream failed");
                Err(End::Close(CloseCode::Error))
            }
        }
    }
}

/// Sends the events of a project, until the caller loses access.
async fn follow(mut listener: Listener, mut feed: EventFeed, sender: mpsc::Sender<String>) {
    while let Ok(Some(occasion)) = listener.wait().await {
        let mut is_behind = matches!(occasion, Occasion::Commit);
        while is_behind {
            let Ok(page) = feed.next().await else { return };
            if !page.is_empty() {
                let Ok(text) = feed.message_without_cursor(&page) else { return };
                if sender.send(text).await.is_err() {
                    return;
                }
            }
            is_behind = page.more;
            if !is_behind {
                listener.has_read(page.commits);
            }
        }
    }
}
