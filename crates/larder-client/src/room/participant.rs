//! A participant in a room: its API calls, and its view of the room, which a WebSocket keeps up to
//! date.
//!
//! After any transient failure, the participant rejoins and restarts its work from the room's
//! current state. A lost connection and a restarted server therefore share a single recovery path.
//! So does a pause: the participant is absent, like a machine that sleeps, until it may continue.

use super::code::{RoomCode, RoomKeys};
use super::listed_files::ListedFiles;
use crate::connection::{ApiClient, ApiRequest, CallOptions, JSON, ResponseHead};
use crate::response_timeout::RESPONSE_TIMEOUT;
use crate::socket::{Received, Socket, SocketReader};
use crate::transfer::TransferDeps;
use futures_util::future::LocalBoxFuture;
use http::{HeaderName, Method, StatusCode, header};
use larder_core::percent::encoded;
use larder_core::{Error, ErrorKind, Result, hex};
use larder_drive::maintenance::TaskProgress;
use larder_http::client::UntrustedCertificate;
use larder_policy::Direction;
use larder_policy::transfer::RetryDeadline;
use larder_rest_proto::{
    JoinedRoom, NewRoom, ROOM_TOKEN_HEADER, RoomEntry, RoomJoin, RoomMessage, RoomParticipant,
    RoomReport, RoomStatus, RoomTransfer,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

/// The maximum size of a server message, in bytes.
const MAX_MESSAGE_BYTES: usize = 4 << 20;
/// The maximum number of transfers in the view. A room has far fewer at any one time.
const MAX_TRANSFERS: usize = 1000;
/// The maximum number of queued part requests. The server makes four per transfer.
const MAX_QUEUED_REQUESTS: usize = 1024;
/// The timeout for the final calls of a command that is exiting.
pub(super) const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The settings and dependencies that the application provides to a participant.
#[derive(Clone, Copy)]
pub struct RoomSettings<'a> {
    /// The display name shown to other participants. May be empty.
    pub name: &'a str,
    /// A per-user secret. A command that is restarted with the same secret rejoins as the same
    /// participant.
    pub secret: [u8; 32],
    /// Interoperate with applications that do not sign their messages. A sender then does not
    /// encrypt.
    pub is_plain: bool,
    /// Wait indefinitely for the server.
    pub wait_forever: bool,
    /// Fills a slice with unpredictable bytes.
    pub random: fn(&mut [u8]),
    /// Receives the events to show to the user.
    pub notify: &'a dyn Fn(RoomEvent<'_>),
    /// The progress callback and time sources.
    pub deps: TransferDeps<'a>,
}

/// An event in a room. `other` is the name of the participant at the other end.
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum RoomEvent<'a> {
    /// The offer has been published in the room with this code.
    Offered {
        code: &'a RoomCode,
        offer: &'a RoomTransfer,
    },
    /// The receiver is about to be asked whether to accept an offer. `user` is the sender's
    /// account, or `None` for a guest.
    Proposed {
        other: &'a str,
        user: Option<&'a str>,
        offer: &'a RoomTransfer,
    },
    /// A transfer has started or restarted.
    Accepted {
        other: &'a str,
        transfer: &'a RoomTransfer,
    },
    /// A receiver has all of the content. Browsers do not verify it.
    Delivered { other: &'a str, is_verified: bool },
    /// A transfer to a receiver has failed. The offer remains open.
    Failed { other: &'a str, reason: &'a str },
    /// The content has been stored at `path`. This command received `received_bytes` of it, not
    /// counting data kept from an earlier run.
    Stored {
        path: &'a Path,
        transfer: &'a RoomTransfer,
        received_bytes: u64,
    },
}

/// A part that the server has requested.
pub(super) struct PartRequest {
    pub(super) transfer_id: String,
    pub(super) first_chunk: u64,
}

/// The work that a participant does while connected. It receives the queue of part requests.
pub(super) type Work<'a> =
    &'a dyn Fn(mpsc::Receiver<PartRequest>) -> LocalBoxFuture<'a, Result<()>>;

/// The state of the room, as reported by the server.
#[derive(Default)]
pub(super) struct RoomView {
    pub(super) own_id: String,
    pub(super) participants: Vec<RoomParticipant>,
    pub(super) transfers: Vec<RoomTransfer>,
}

impl RoomView {
    pub(super) fn transfer(&self, id: &str) -> Option<&RoomTransfer> {
        self.transfers
            .iter()
            .find(|transfer| transfer.transfer_id == id)
    }

    pub(super) fn is_online(&self, id: &str) -> bool {
        self.participants
            .iter()
            .any(|other| other.participant_id == id && other.online)
    }

    pub(super) fn participant_name(&self, id: &str) -> String {
        let found = self
            .participants
            .iter()
            .find(|other| other.participant_id == id);
        found
            .map_or("the other side", |other| &other.name)
            .to_owned()
    }

    fn update(&mut self, transfer: RoomTransfer) {
        match self
            .transfers
            .iter_mut()
            .find(|existing| existing.transfer_id == transfer.transfer_id)
        {
            Some(existing) => *existing = transfer,
            None => self.transfers.push(transfer),
        }
        if self.transfers.len() > MAX_TRANSFERS {
            // Drop the oldest finished transfer, or else the oldest of all.
            let oldest = self
                .transfers
                .iter()
                .position(|old| old.verified || has_failed(old));
            self.transfers.remove(oldest.unwrap_or(0));
        }
    }
}

/// Returns true if a transfer failed, or was canceled or rejected.
pub(super) fn has_failed(transfer: &RoomTransfer) -> bool {
    matches!(
        transfer.status,
        RoomStatus::Failed | RoomStatus::Cancelled | RoomStatus::Rejected
    )
}

/// A participant in a room.
pub(super) struct RoomClient<'a> {
    pub(super) client: &'a ApiClient,
    pub(super) settings: RoomSettings<'a>,
    pub(super) code: RoomCode,
    pub(super) keys: Arc<RoomKeys>,
    pub(super) view: watch::Sender<RoomView>,
    /// True to create the room on every join, because the server may have forgotten it.
    pub(super) creates_room: bool,
    pub(super) files: ListedFiles,
    token: RefCell<String>,
    deadline: RefCell<RetryDeadline>,
    has_joined: Cell<bool>,
}

impl<'a> RoomClient<'a> {
    /// Prepares to join. `purpose` distinguishes this command from others of the same user.
    pub(super) fn new(
        client: &'a ApiClient,
        settings: RoomSettings<'a>,
        code: RoomCode,
        purpose: &[u8],
        direction: Direction,
    ) -> Result<Self> {
        let keys = Arc::new(RoomKeys::new(&code)?);
        let token =
            blake3::keyed_hash(&settings.secret, &[keys.proof.as_bytes(), purpose].concat());
        Ok(Self {
            client,
            settings,
            code,
            keys,
            view: watch::Sender::default(),
            creates_room: false,
            files: ListedFiles::new(settings.deps.transfers, direction),
            token: RefCell::new(token.to_string()),
            deadline: RefCell::new(RetryDeadline::new(settings.wait_forever)),
            has_joined: Cell::new(false),
        })
    }

    /// Runs `work` in the room, restarting it after each transient error.
    ///
    /// # Errors
    /// `Denied` for a wrong code; `Unavailable` if the server is unreachable at the start, if it
    /// later stays unreachable for ten minutes, or if the client is shut down; errors from `work`.
    pub(super) async fn run_with_retries(&self, work: Work<'_>) -> Result<()> {
        let retrying = async {
            loop {
                let Err(error) = self.run_session(work).await else {
                    return Ok(());
                };
                if error.is_held() {
                    self.show_status(format!("Waiting: {error}"));
                    self.files.resumed().await;
                    self.client.until_open(self.files.direction).await;
                    self.record_progress();
                    continue;
                }

                // Disk errors can have a transient kind too, but must not be retried.
                let is_disk_error = error.errno().is_some();
                let is_captive_portal =
                    self.has_joined.get() && UntrustedCertificate::from_error(&error).is_some();
                if !(error.is_transient() || is_captive_portal) || is_disk_error {
                    return Err(error);
                }

                let TransferDeps { tick, jitter, .. } = self.settings.deps;
                let now = tick();
                let retry_at =
                    self.deadline
                        .borrow_mut()
                        .record_failure(now, error.retry_after(), jitter());
                let Some(retry_at) = retry_at else {
                    return Err(error);
                };

                self.show_status(format!("Waiting: {error}"));
                self.client.drop_idle();
                tokio::time::sleep(retry_at.since(now)).await;
            }
        };
        tokio::select! {
            biased;
            error = self.files.canceled() => Err(error),
            result = self.client.unless_shut_down(retrying) => result,
        }
    }

    /// Runs `work`, which moves this range of the content, unless the device or a file is paused.
    pub(super) async fn unless_held<T>(
        &self,
        range: Range<u64>,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let work = self
            .client
            .unless_held(self.files.direction, Box::pin(work));
        self.files.unless_paused(range, work).await
    }

    /// Records progress, which resets the retry backoff and deadline.
    pub(super) fn record_progress(&self) {
        self.deadline.borrow_mut().record_progress();
    }

    async fn run_session(&self, work: Work<'_>) -> Result<()> {
        self.join().await?;
        let mut socket = self
            .open_socket()
            .await
            .map_err(|error| self.stale_as_transient(error))?;

        let (request_sender, requests) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let mut has_room_state = false;
        while !has_room_state {
            has_room_state = self.process_message(&mut socket, &request_sender).await?;
        }
        // The first join counts as progress at once. A rejoin only counts once the connection has
        // lasted for a while (see below), so that a flapping connection does not reset the backoff.
        if !self.has_joined.get() {
            self.has_joined.set(true);
            self.record_progress();
        }

        let start = Instant::now();
        tokio::select! {
            // Poll the work first, because the room's last message may complete it.
            biased;
            result = work(requests) => result,
            connection_error = async {
                loop {
                    self.process_message(&mut socket, &request_sender).await?;
                    if start.elapsed() > RESPONSE_TIMEOUT {
                        self.record_progress();
                    }
                    tokio::task::yield_now().await;
                }
            } => connection_error,
        }
    }

    /// Creates the room, unless it already exists.
    ///
    /// # Errors
    /// `Conflict` or `Exists` if another room has the same number.
    pub(super) async fn create_room(&self) -> Result<()> {
        let request = NewRoom {
            room_id: self.code.room_id.clone(),
            proof: self.keys.proof.clone(),
        };
        self.send(Method::POST, "/api/rooms", json(&request))
            .await
            .map(drop)
    }

    async fn join(&self) -> Result<()> {
        if self.creates_room {
            // If another user has created the room, joining still succeeds as long as the code
            // matches.
            match self.create_room().await {
                Err(error) if is_room_number_taken(&error) => {}
                created => created?,
            }
        }

        let join = RoomJoin {
            proof: self.keys.proof.clone(),
            name: self.settings.name.to_owned(),
        };
        let joined = self.call(Method::POST, "/join", json(&join)).await;
        let JoinedRoom { token, .. } = joined.map_err(|error| match error.kind() {
            _ if let Some(certificate) = UntrustedCertificate::from_error(&error) => {
                let digits = hex::encode(&certificate.fingerprint);
                error.with_hint(format!(
                    "if `larder status` on the server's machine shows this fingerprint, put \
                     `?certificate={digits}` before the # of the link"
                ))
            }
            // The code has worked before, so keep retrying: the sender may create the room again.
            ErrorKind::NotFound | ErrorKind::Denied if self.has_joined.get() => {
                Error::unavailable("the room is not open")
                    .with_hint("ask the sender whether they have closed it")
            }
            ErrorKind::NotFound | ErrorKind::Denied => {
                error.with_hint("check the code, and that the sender is still waiting")
            }
            _ => error,
        })?;

        self.token.replace(token);
        Ok(())
    }

    async fn open_socket(&self) -> Result<SocketReader> {
        let token = self.token.borrow().clone();
        let headers = [(HeaderName::from_static(ROOM_TOKEN_HEADER), token.as_str())];
        let rejected = match Socket::open(
            self.client,
            &self.path("/ws"),
            &headers,
            MAX_MESSAGE_BYTES,
        )
        .await?
        {
            Ok(socket) => return Ok(socket.reader),
            Err(head) => Socket::rejection(self.client, head).await,
        };
        Err(rejected.with_hint(
            "rooms need WebSockets, so a proxy in front of the server must forward them",
        ))
    }

    /// Processes the next message. Returns true if it contained the full room state.
    async fn process_message(
        &self,
        socket: &mut SocketReader,
        request_sender: &mpsc::Sender<PartRequest>,
    ) -> Result<bool> {
        let text = match socket.receive(self.client).await? {
            Received::Text(text) => text,
            Received::Closed { .. } => {
                return Err(self
                    .client
                    .server
                    .unreachable("it has closed the connection"));
            }
            Received::Heartbeat | Received::Binary(_) => return Ok(false),
        };

        match serde_json::from_str(&text).unwrap_or(RoomMessage::Unknown) {
            RoomMessage::RoomState(RoomEntry {
                participant_id,
                participants,
                transfers,
                ..
            }) => {
                self.view.send_replace(RoomView {
                    own_id: participant_id,
                    participants,
                    transfers,
                });
                return Ok(true);
            }
            RoomMessage::FileShareOffer { transfer }
            | RoomMessage::FileShareAccept { transfer }
            | RoomMessage::FileShareReject { transfer, .. }
            | RoomMessage::FileShareProgress { transfer }
            | RoomMessage::FileShareComplete { transfer } => {
                self.view.send_modify(|view| view.update(transfer))
            }
            RoomMessage::FileShareRequest {
                transfer_id,
                first_chunk,
                ..
            } => {
                // A receiver has no parts to send, so failing to queue the request is fine.
                let _ = request_sender.try_send(PartRequest {
                    transfer_id,
                    first_chunk,
                });
            }
            RoomMessage::FileShareResend { .. }
            | RoomMessage::Signal { .. }
            | RoomMessage::Error { .. }
            | RoomMessage::Unknown => {}
        }
        Ok(false)
    }

    /// Waits until `find` returns `Some` for the current view.
    pub(super) async fn wait_for<T>(&self, mut find: impl FnMut(&RoomView) -> Option<T>) -> T {
        let mut view = self.view.subscribe();
        loop {
            if let Some(found) = find(&view.borrow_and_update()) {
                return found;
            }
            view.changed()
                .await
                .expect("the room client keeps the channel open");
        }
    }

    /// Waits until the socket reports the transfer in a state other than failed, and returns it.
    /// HTTP responses are never merged into the view, because they may be older or newer than the
    /// socket's messages.
    pub(super) async fn wait_for_transfer(&self, id: &str) -> Result<RoomTransfer> {
        let alive = self.wait_for(|view| {
            view.transfer(id)
                .filter(|transfer| !has_failed(transfer))
                .cloned()
        });
        timeout(RESPONSE_TIMEOUT, alive)
            .await
            .map_err(|_| self.client.server.timed_out())
    }

    /// Converts an error that indicates a stale view into a transient error.
    pub(super) fn stale_as_transient(&self, error: Error) -> Error {
        match error.kind() {
            ErrorKind::NotFound | ErrorKind::Denied | ErrorKind::Conflict => {
                Error::unavailable(error.to_string())
            }
            _ => error,
        }
    }

    /// Returns the full path of one of the room's endpoints.
    pub(super) fn path(&self, suffix: &str) -> String {
        format!("/api/rooms/{}{suffix}", self.code.room_id)
    }

    /// Sends a request as this participant, and returns the response regardless of its status.
    pub(super) async fn send_raw(
        &self,
        method: Method,
        path: &str,
        headers: &[(HeaderName, &str)],
        body: Vec<u8>,
    ) -> Result<ResponseHead> {
        let token = self.token.borrow().clone();
        let headers = [
            headers,
            &[(HeaderName::from_static(ROOM_TOKEN_HEADER), &token)],
        ]
        .concat();
        self.client
            .send_raw(ApiRequest {
                method,
                path,
                headers: &headers,
                body,
                options: CallOptions::default(),
            })
            .await
    }

    async fn send(&self, method: Method, path: &str, body: Vec<u8>) -> Result<bytes::Bytes> {
        let headers = [(header::CONTENT_TYPE, JSON)];
        let head = self.send_raw(method, path, &headers, body).await?;
        self.response_body(head).await
    }

    /// Returns the JSON body of a successful response.
    pub(super) async fn response_body(&self, head: ResponseHead) -> Result<bytes::Bytes> {
        if head.response.status() == StatusCode::NO_CONTENT {
            return Ok("null".into());
        }
        let options = CallOptions::default();
        let response = self.client.expect_type(head, JSON, options).await?;
        self.client.collect(response).await
    }

    /// Calls an endpoint relative to the room's path.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        suffix: &str,
        body: Vec<u8>,
    ) -> Result<T> {
        let response_body = self.send(method, &self.path(suffix), body).await?;
        serde_json::from_slice(&response_body).map_err(|e| {
            self.client
                .server
                .invalid_response("invalid JSON")
                .with_source(e)
        })
    }

    /// Deletes a resource relative to the room's path.
    pub(super) async fn delete(&self, suffix: &str) -> Result<()> {
        self.send(Method::DELETE, &self.path(suffix), Vec::new())
            .await
            .map(drop)
    }

    /// Reports the outcome of a transfer to the other side.
    pub(super) async fn report(&self, id: &str, report: RoomReport) -> Result<()> {
        self.send(
            Method::POST,
            &self.path(&transfer_path(id, "/progress")),
            json(&report),
        )
        .await
        .map(drop)
    }

    /// Shows a step that has no measurable progress.
    pub(super) fn show_status(&self, step: String) {
        self.show_progress(step, 0, 0);
    }

    pub(super) fn show_progress(&self, step: String, done: u64, total: u64) {
        (self.settings.deps.report)(&TaskProgress {
            step,
            done,
            total,
            bytes: true,
        });
    }

    /// Shows a transfer's progress, or why it is stalled.
    pub(super) fn show_transfer(&self, view: &RoomView, transfer: &RoomTransfer) {
        let what = match (&transfer.waiting_for, transfer.status) {
            (Some(other), _) => format!("Waiting for {}", view.participant_name(other)),
            (None, RoomStatus::Paused) => "Paused".to_owned(),
            (None, RoomStatus::Completed) => "Verifying".to_owned(),
            (None, _) => transfer.filename.clone(),
        };
        self.show_progress(what, transfer.bytes_transferred, transfer.file_size);
    }
}

/// Returns true if a room could not be created because its number is taken.
pub(super) fn is_room_number_taken(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Conflict | ErrorKind::Exists)
}

/// Returns the path of a transfer's endpoint, relative to the room's path.
pub(super) fn transfer_path(id: &str, suffix: &str) -> String {
    format!("/file-transfer/{}{suffix}", encoded(id))
}

pub(super) fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("plain values serialize to JSON")
}

/// Runs a command on the calling thread, which also drives the command's connections. A separate
/// thread would have to wake the calling thread for every 32 KiB.
pub(super) fn run(command: LocalBoxFuture<'_, Result<()>>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime
        .map_err(|e| Error::io("start a connection", e))?
        .block_on(command)
}

/// Runs disk I/O on a blocking thread, so that the socket is still served. The work continues even
/// if the future is dropped.
pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let work: Box<dyn FnOnce() -> Result<T> + Send> = Box::new(work);
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|e| Error::internal(e.to_string()))?
}
