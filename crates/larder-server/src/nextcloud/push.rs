//! The `notify_push` WebSocket, which tells clients that files have changed, so that they need not
//! poll. The client sends its user name and password as two messages. From then on, the socket is
//! one of the user's notification streams.
//!
//! Sources: nextcloud/notify_push, `DEVELOPING.md`; nextcloud/desktop, `pushnotifications.cpp`.

use super::NextcloudPages;
use crate::auth::login_limiter::network;
use crate::auth::rejection::{Rejection, rejection_response};
use crate::auth::sender;
use crate::connection_account::ConnectionAccount;
use crate::proxy::Client;
use axum::Extension;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderValue, header};
use larder_api_common::Api;
use larder_api_common::notifications::{
    CloseReason, Listener, MAX_CONTROL_BYTES, Received, Socket, StreamSlot, Upgrade,
    upgrade_required,
};
use larder_core::{Cursor, Error, Name, ProjectNumber, Result, Role};
use larder_services::{Caller, ProjectAction};
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tracing::Instrument;

/// The path of the WebSocket.
pub(crate) const PATH: &str = "/push/ws";
/// How long a client may take to log in, as in `notify_push`.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(15);
/// The minimum interval between two notifications, each of which makes the client run a sync.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of push sockets whose clients have not logged in yet. They need their own
/// limit: the connection pool never closes a WebSocket to make room. A rejected client polls, and
/// retries later.
const MAX_ANONYMOUS_SOCKETS: usize = 32;
/// How many of these sockets can come from one network.
const MAX_ANONYMOUS_PER_NETWORK: usize = 8;

/// Limits the sockets whose clients have not logged in yet.
#[derive(Default)]
pub(super) struct AnonymousSockets {
    /// The network of each socket. An entry counts for as long as its socket holds a clone of it.
    permits: Mutex<Vec<Arc<IpAddr>>>,
}

impl AnonymousSockets {
    /// Returns a permit that is released when dropped, or `None` if a limit has been reached.
    fn try_acquire(&self, address: IpAddr) -> Option<Arc<IpAddr>> {
        let permit = Arc::new(network(address));
        let mut permits = self.permits.lock();
        permits.retain(|held| Arc::strong_count(held) > 1);
        let from_network = permits.iter().filter(|held| **held == permit).count();
        if permits.len() >= MAX_ANONYMOUS_SOCKETS || from_network >= MAX_ANONYMOUS_PER_NETWORK {
            return None;
        }
        permits.push(permit.clone());
        Some(permit)
    }
}

/// Handles the WebSocket handshake.
pub(crate) async fn open(
    State(pages): State<NextcloudPages>,
    Extension(client): Extension<Client>,
    Extension(connection): Extension<Arc<ConnectionAccount>>,
    request: Request,
) -> Response {
    let (head, _) = request.into_parts();
    let upgrade = match Upgrade::from_request(&head) {
        Ok(Some(upgrade)) => upgrade,
        Ok(None) => return upgrade_required().into_response().map(Body::new),
        Err(failure) => return failure.into_response().map(Body::new),
    };
    let Some(permit) = pages.anonymous_sockets.try_acquire(client.address) else {
        return rejection_response(&Rejection::Busy);
    };

    let api = pages.api.clone();
    let serve = move |mut socket: Socket| async move {
        let login = timeout(
            LOGIN_TIMEOUT,
            log_in(&pages, &mut socket, client, &connection),
        )
        .await;
        match login.unwrap_or(Err(CloseReason::Disconnected)) {
            Ok(mut stream) => {
                drop(permit);
                let Err(reason) = stream.run(&mut socket).await;
                socket.close(reason).await;
            }
            Err(reason) => socket.close(reason).await,
        }
    };
    upgrade.open(&api, MAX_CONTROL_BYTES, serve).map(Body::new)
}

/// Reads the client's credentials, and checks them like an Authorization header.
async fn log_in(
    pages: &NextcloudPages,
    socket: &mut Socket,
    client: Client,
    connection: &ConnectionAccount,
) -> Result<PushStream, CloseReason> {
    let user = receive_text(socket).await?;
    let password = receive_text(socket).await?;
    let basic = format!("Basic {}", STANDARD.encode(format!("{user}:{password}")));
    let mut headers = HeaderMap::new();
    headers.insert(
        header::AUTHORIZATION,
        HeaderValue::try_from(basic).expect("base64 is valid in a header"),
    );

    let try_later = || CloseReason::Close(CloseCode::Again);
    let caller = match sender::caller(&pages.auth, &headers, client.address).await {
        Ok(caller) => caller,
        Err(Rejection::BadCredentials | Rejection::NeedsCode | Rejection::NeedsEnrollment) => {
            socket
                .send(Message::text("err: Invalid credentials"))
                .await?;
            return Err(CloseReason::Close(CloseCode::Policy));
        }
        Err(_) => return Err(try_later()),
    };

    let slot = Arc::new(pages.api.acquire_slot(&caller).map_err(|_| try_later())?);
    connection
        .charge_to(&caller.user, caller.token().map(|token| token.id.as_str()))
        .map_err(|_| try_later())?;

    Ok(PushStream {
        api: pages.api.clone(),
        caller,
        slot,
        projects: Vec::new(),
        tasks: JoinSet::new(),
        changed: Arc::default(),
    })
}

async fn receive_text(socket: &mut Socket) -> Result<String, CloseReason> {
    loop {
        match socket.receive().await? {
            Received::Text(text) => return Ok(text),
            Received::Heartbeat | Received::Receipt(_) => {}
            Received::Binary(_) => return Err(CloseReason::Close(CloseCode::Unsupported)),
        }
    }
}

/// Follows all projects of a client that has logged in.
struct PushStream {
    api: Api,
    caller: Caller,
    slot: Arc<StreamSlot>,
    /// The followed projects, as the client sees them in its top-level folder.
    projects: Vec<(ProjectNumber, Name, Role)>,
    /// One task for each followed project.
    tasks: JoinSet<()>,
    /// Notified when the client should sync.
    changed: Arc<Notify>,
}

impl PushStream {
    async fn run(&mut self, socket: &mut Socket) -> Result<!, CloseReason> {
        let close = |error: Error| {
            tracing::debug!(%error, "push stream closed");
            CloseReason::Close(CloseCode::Away)
        };

        let mut access_changes = self.api.services().records().access_changes();
        // Subscribe first. The client syncs once it is authenticated, and must not miss later
        // changes.
        self.follow_projects().await.map_err(close)?;
        socket.send(Message::text("authenticated")).await?;

        let changed = self.changed.clone();
        let mut next_allowed_at = Instant::now();
        loop {
            let pause = sleep_until(next_allowed_at);
            let due = async {
                pause.await;
                changed.notified().await;
            };
            let needs_access_check = tokio::select! {
                // Cannot fail, because `Services` owns the sender.
                _ = access_changes.changed() => true,
                // Check at every heartbeat too, because credentials can expire. Other messages are
                // ignored. Clients send only `listen notify_file_id`, which asks for file IDs in
                // notifications, and a server need not comply.
                received = socket.receive() => matches!(received?, Received::Heartbeat),
                () = due => {
                    socket.send(Message::text("notify_file")).await?;
                    next_allowed_at = Instant::now() + MIN_INTERVAL;
                    false
                }
            };

            if needs_access_check {
                let has_restarted = self.follow_projects().await.map_err(close)?;
                if has_restarted {
                    changed.notify_one();
                }
            }
        }
    }

    /// Restarts the tasks if the caller's projects have changed or a task has failed, and returns
    /// whether it did. Fails with `Denied` if the caller's credentials are no longer valid.
    async fn follow_projects(&mut self) -> Result<bool> {
        let is_valid = self
            .api
            .run(&self.caller, |services, caller| {
                services.callers().revalidate(caller)
            })
            .await?;
        if !is_valid {
            return Err(Error::denied("the credentials are no longer valid"));
        }

        let handles = self.api.enter_all(&self.caller).await?;
        let projects: Vec<_> = handles
            .iter()
            .map(|handle| (handle.number, handle.name.clone(), handle.role))
            .collect();
        let has_failed_task = self.tasks.try_join_next().is_some();
        if projects == self.projects && !has_failed_task {
            return Ok(false);
        }

        self.projects = projects;
        // Dropping the old set aborts its tasks.
        self.tasks = JoinSet::new();
        for handle in handles {
            let project = Arc::new(
                self.api
                    .access(&self.caller, &handle, ProjectAction::Read)
                    .await?,
            );
            let cursor = self
                .api
                .run(&self.caller, move |_, _| {
                    handle.drive.catalog().latest_cursor()
                })
                .await?;
            let listener = Listener::new(project, self.caller.clone(), self.slot.clone());
            self.tasks
                .spawn(follow(listener, cursor, self.changed.clone()).in_current_span());
        }
        Ok(true)
    }
}

/// Notifies `changed` of a project's changes, until the caller loses access.
async fn follow(mut listener: Listener, mut cursor: Cursor, changed: Arc<Notify>) {
    while let Ok(true) = listener.wait_for_changes(&mut cursor).await {
        changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_network_cannot_take_all_permits() {
        let sockets = AnonymousSockets::default();
        let take_all = |number: u8| -> Vec<_> {
            (0..40)
                .filter_map(|_| sockets.try_acquire(IpAddr::from([number, 0, 0, 1])))
                .collect()
        };
        let held = [1, 2, 3, 4, 5].map(take_all);
        assert_eq!(held.each_ref().map(Vec::len), [8, 8, 8, 8, 0]);
        drop(held);
        assert_eq!(take_all(1).len(), 8);
    }
}
