//! One participant of a room: its calls, and its view of the room, which the socket keeps current.
//!
//! Whatever goes wrong with the server, the participant joins again, and its work begins again with what the
//! room is like then. So there is one way to recover, from a lost connection as from a restarted server.

use super::code::{RoomCode, RoomKeys};
use crate::connection::{ApiClient, ApiRequest, JSON, Purpose, ResponseHead};
use crate::response_timeout::RESPONSE_TIMEOUT;
use crate::socket::{Received, Socket, SocketReader};
use crate::transfer::TransferParts;
use futures_util::future::LocalBoxFuture;
use http::{HeaderName, Method, StatusCode, header};
use larder_core::percent::encoded;
use larder_core::{Error, ErrorKind, Result, hex};
use larder_drive::maintenance::TaskProgress;
use larder_gate::client::DistrustedCertificate;
use larder_messages::{
    JoinedRoom, NewRoom, ROOM_TOKEN_HEADER, RoomEntry, RoomJoin, RoomMessage, RoomParticipant, RoomReport,
    RoomStatus, RoomTransfer,
};
use larder_policy::transfer::Patience;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::cell::{Cell, RefCell};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

/// The longest message of the server, in bytes.
const MESSAGE_MAX_BYTES: usize = 4 << 20;
/// The most transfers in the view. A room has far fewer at a time.
const TRANSFERS_MAX: usize = 1000;
/// The most requests for pieces that wait. A server makes four for each transfer.
const REQUESTS_MAX: usize = 1024;
/// Time limit for the last calls of a command that ends.
pub(super) const LEAVE_WAIT: Duration = Duration::from_secs(3);

/// What a participant gets from the program.
#[derive(Clone, Copy)]
pub struct RoomSettings<'a> {
    /// The name that the others see. It may be empty.
    pub name: &'a str,
    /// A secret of this user. With the same one, a command that is started again is the same participant.
    pub secret: [u8; 32],
    /// Works with programs that sign nothing. A sender does not seal then.
    pub is_plain: bool,
    /// Waits for the server as long as it takes.
    pub waits: bool,
    /// Fills bytes with unpredictable ones.
    pub random: fn(&mut [u8]),
    /// Gets what the user should know.
    pub notify: &'a dyn Fn(RoomEvent<'_>),
    /// The progress, and the time.
    pub parts: TransferParts<'a>,
}

/// What happens in a room. `other` is the name of the participant at the other end.
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum RoomEvent<'a> {
    /// The offer is in the room with this code.
    Offered { code: &'a RoomCode, offer: &'a RoomTransfer },
    /// A transfer begins, or begins again.
    Accepted { other: &'a str, transfer: &'a RoomTransfer },
    /// A receiver has everything. A browser does not verify it.
    Delivered { other: &'a str, is_verified: bool },
    /// A transfer to a receiver has ended without success. The offer stays.
    Failed { other: &'a str, why: &'a str },
    /// The content is at `path`. This command has received `received_bytes` of it.
    Stored { path: &'a Path, transfer: &'a RoomTransfer, received_bytes: u64 },
}

/// A piece that the server asks for.
pub(super) struct PieceRequest {
    pub(super) transfer_id: String,
    pub(super) first_chunk: u64,
}

/// What a participant does while it is connected. It gets the requests for pieces.
pub(super) type Work<'a> = &'a dyn Fn(mpsc::Receiver<PieceRequest>) -> LocalBoxFuture<'a, Result<()>>;

/// The room as the server has described it.
#[derive(Default)]
pub(super) struct View {
    pub(super) own_id: String,
    pub(super) participants: Vec<RoomParticipant>,
    pub(super) transfers: Vec<RoomTransfer>,
}

impl View {
    pub(super) fn transfer(&self, id: &str) -> Option<&RoomTransfer> {
        self.transfers.iter().find(|transfer| transfer.transfer_id == id)
    }

    pub(super) fn is_online(&self, id: &str) -> bool {
        self.participants.iter().any(|other| other.participant_id == id && other.online)
    }

    pub(super) fn name(&self, id: &str) -> String {
        let found = self.participants.iter().find(|other| other.participant_id == id);
        found.map_or("the other side", |other| &other.name).to_owned()
    }

    fn update(&mut self, transfer: RoomTransfer) {
        match self.transfers.iter_mut().find(|known| known.transfer_id == transfer.transfer_id) {
            Some(known) => *known = transfer,
            None => self.transfers.push(transfer),
        }
        if self.transfers.len() > TRANSFERS_MAX {
            let oldest = self.transfers.iter().position(|old| old.verified || has_failed(old));
            self.transfers.remove(oldest.unwrap_or(0));
        }
    }
}

/// Returns true if a transfer has ended without its content.
pub(super) fn has_failed(transfer: &RoomTransfer) -> bool {
    matches!(transfer.status, RoomStatus::Failed | RoomStatus::Cancelled | RoomStatus::Rejected)
}

/// A participant of a room.
pub(super) struct Participant<'a> {
    pub(super) client: &'a ApiClient,
    pub(super) settings: RoomSettings<'a>,
    pub(super) code: RoomCode,
    pub(super) keys: Arc<RoomKeys>,
    pub(super) view: watch::Sender<View>,
    /// Opens the room whenever it joins, because the server may have forgotten it.
    pub(super) opens: bool,
    token: RefCell<String>,
    patience: RefCell<Patience>,
    has_joined: Cell<bool>,
}

impl<'a> Participant<'a> {
    /// Prepares to join. `purpose` distinguishes this command from others of the same user.
    pub(super) fn new(
        client: &'a ApiClient,
        settings: RoomSettings<'a>,
        code: RoomCode,
        purpose: &[u8],
    ) -> Result<Self> {
        let keys = Arc::new(RoomKeys::new(&code)?);
        let token = blake3::keyed_hash(&settings.secret, &[keys.proof.as_bytes(), purpose].concat());
        Ok(Self {
            client,
            settings,
            code,
            keys,
            view: watch::Sender::default(),
            opens: false,
            token: RefCell::new(token.to_string()),
            patience: RefCell::new(Patience::new(settings.waits)),
            has_joined: Cell::new(false),
        })
    }

    /// Does `work` in the room, and begins it again after each error that another attempt may mend.
    ///
    /// # Errors
    /// `Denied` for a wrong code; `Unavailable` if the server cannot be reached at first, or later for ten
    /// minutes, and once the calls of the client are ended; errors of `work`.
    pub(super) async fn stay(&self, work: Work<'_>) -> Result<()> {
        self.client
            .unless_ended(async {
                loop {
                    let Err(error) = self.visit(work).await else { return Ok(()) };
                    // An error of the disk may have this kind, too.
                    if !error.is_passing() || error.errno().is_some() {
                        return Err(error);
                    }
                    let TransferParts { tick, jitter, .. } = self.settings.parts;
                    let now = tick();
                    let next = self.patience.borrow_mut().failed(now, error.retry_after(), jitter());
                    let Some(next) = next else { return Err(error) };
                    self.show(format!("Waiting: {error}"), 0, 0);
                    self.client.drop_idle();
                    tokio::time::sleep(next.since(now)).await;
                }
            })
            .await
    }

    /// Records that the work goes on, so that the next failure is the first one.
    pub(super) fn moved(&self) {
        self.patience.borrow_mut().moved();
    }

    async fn visit(&self, work: Work<'_>) -> Result<()> {
        self.join().await?;
        let mut socket = self.open_socket().await.map_err(|error| self.outdated(error))?;
        let (requested, requests) = mpsc::channel(REQUESTS_MAX);
        while !self.follow(&mut socket, &requested).await? {}
        if !self.has_joined.replace(true) {
            self.moved();
        }
        let began = Instant::now();
        tokio::select! {
            // The last message of a room may end the work.
            biased;
            done = work(requests) => done,
            lost = async {
                loop {
                    self.follow(&mut socket, &requested).await?;
                    if began.elapsed() > RESPONSE_TIMEOUT {
                        self.moved();
                    }
                    tokio::task::yield_now().await;
                }
            } => lost,
        }
    }

    /// Opens the room, unless it is open.
    ///
    /// # Errors
    /// `Conflict` or `Exists` if another room has its number.
    pub(super) async fn open(&self) -> Result<()> {
        let new = NewRoom { room_id: self.code.room_id.clone(), proof: self.keys.proof.clone() };
        self.send(Method::POST, "/api/rooms", json(&new)).await.map(drop)
    }

    async fn join(&self) -> Result<()> {
        if self.opens {
            // If another user has opened it, the code decides.
            self.open().await.or_else(|error| if is_taken(&error) { Ok(()) } else { Err(error) })?;
        }
        let join = RoomJoin { proof: self.keys.proof.clone(), name: self.settings.name.to_owned() };
        let joined = self.call(Method::POST, "/join", json(&join)).await;
        let JoinedRoom { token, .. } = joined.map_err(|error| match error.kind() {
            _ if let Some(shown) = DistrustedCertificate::from_error(&error) => {
                let digits = hex::digits(&shown.fingerprint);
                error.advise(format!(
                    "if `larder status` on the server's machine shows this fingerprint, put \
                     `?certificate={digits}` before the # of the link"
                ))
            }
            ErrorKind::NotFound | ErrorKind::Denied if self.has_joined.get() => {
                Error::unavailable("the room is not open").advise("ask the sender whether it has ended")
            }
            ErrorKind::NotFound | ErrorKind::Denied => {
                error.advise("check the code, and that the sender still waits")
            }
            _ => error,
        })?;
        self.token.replace(token);
        Ok(())
    }

    async fn open_socket(&self) -> Result<SocketReader> {
        let token = self.token.borrow().clone();
        let fields = [(HeaderName::from_static(ROOM_TOKEN_HEADER), token.as_str())];
        let refused = match Socket::open(self.client, &self.path("/ws"), &fields, MESSAGE_MAX_BYTES).await? {
            Ok(socket) => return Ok(socket.reader),
            Err(head) => Socket::refusal(self.client, head).await,
        };
        Err(refused.advise("rooms need WebSockets, which a proxy before the server has to pass on"))
    }

    /// Takes the next message. Returns true if it described the whole room.
    async fn follow(
        &self,
        socket: &mut SocketReader,
        requested: &mpsc::Sender<PieceRequest>,
    ) -> Result<bool> {
        let text = match socket.receive(self.client).await? {
            Received::Text(text) => text,
            Received::Closed { .. } => {
                return Err(self.client.peer.unreachable("it has closed the connection"));
            }
            Received::Beat | Received::Binary(_) => return Ok(false),
        };
        match serde_json::from_str(&text).unwrap_or(RoomMessage::Unknown) {
            RoomMessage::RoomState(RoomEntry { participant_id, participants, transfers, .. }) => {
                self.view.send_replace(View { own_id: participant_id, participants, transfers });
                return Ok(true);
            }
            RoomMessage::FileShareOffer { transfer }
            | RoomMessage::FileShareAccept { transfer }
            | RoomMessage::FileShareReject { transfer, .. }
            | RoomMessage::FileShareProgress { transfer }
            | RoomMessage::FileShareComplete { transfer } => {
                self.view.send_modify(|view| view.update(transfer))
            }
            RoomMessage::FileShareRequest { transfer_id, first_chunk, .. } => {
                // A receiver sends nothing.
                let _ = requested.try_send(PieceRequest { transfer_id, first_chunk });
            }
            RoomMessage::Signal { .. } | RoomMessage::Error { .. } | RoomMessage::Unknown => {}
        }
        Ok(false)
    }

    /// Waits until `find` finds something in the view.
    pub(super) async fn until<T>(&self, mut find: impl FnMut(&View) -> Option<T>) -> T {
        let mut view = self.view.subscribe();
        loop {
            if let Some(found) = find(&view.borrow_and_update()) {
                return found;
            }
            view.changed().await.expect("the participant has the other end");
        }
    }

    /// Returns a transfer once the socket has reported that it is alive. The answer to a call is not put into
    /// the view: it may be older or newer than the messages.
    pub(super) async fn announced(&self, id: &str) -> Result<RoomTransfer> {
        let alive = self.until(|view| view.transfer(id).filter(|now| !has_failed(now)).cloned());
        timeout(RESPONSE_TIMEOUT, alive).await.map_err(|_| self.client.peer.timed_out())
    }

    /// Makes an error passing if it means that the view is out of date.
    pub(super) fn outdated(&self, error: Error) -> Error {
        match error.kind() {
            ErrorKind::NotFound | ErrorKind::Denied | ErrorKind::Conflict => {
                Error::unavailable(error.to_string())
            }
            _ => error,
        }
    }

    /// Returns the whole path of a call about the room.
    pub(super) fn path(&self, below: &str) -> String {
        format!("/api/rooms/{}{below}", self.code.room_id)
    }

    /// Sends a request as this participant, and returns the response with any status.
    pub(super) async fn ask(
        &self,
        method: Method,
        path: &str,
        fields: &[(HeaderName, &str)],
        body: Vec<u8>,
    ) -> Result<ResponseHead> {
        let token = self.token.borrow().clone();
        let fields = [fields, &[(HeaderName::from_static(ROOM_TOKEN_HEADER), &token)]].concat();
        self.client.ask(ApiRequest { method, path, fields: &fields, body, purpose: Purpose::default() }).await
    }

    async fn send(&self, method: Method, path: &str, body: Vec<u8>) -> Result<bytes::Bytes> {
        self.answer(self.ask(method, path, &[(header::CONTENT_TYPE, JSON)], body).await?).await
    }

    /// Returns the JSON of a response that has succeeded.
    pub(super) async fn answer(&self, head: ResponseHead) -> Result<bytes::Bytes> {
        if head.answer.status() == StatusCode::NO_CONTENT {
            return Ok("null".into());
        }
        self.client.collect(self.client.expect_type(head, JSON, Purpose::default()).await?).await
    }

    /// Makes a call below the path of the room.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        below: &str,
        body: Vec<u8>,
    ) -> Result<T> {
        let answer = self.send(method, &self.path(below), body).await?;
        serde_json::from_slice(&answer)
            .map_err(|e| self.client.peer.invalid_response("invalid JSON").with_source(e))
    }

    /// Ends what is below the path of the room.
    pub(super) async fn delete(&self, below: &str) -> Result<()> {
        self.send(Method::DELETE, &self.path(below), Vec::new()).await.map(drop)
    }

    /// Reports the end of a transfer to the other side.
    pub(super) async fn report(&self, id: &str, report: RoomReport) -> Result<()> {
        self.send(Method::POST, &self.path(&transfer_path(id, "/progress")), json(&report)).await.map(drop)
    }

    pub(super) fn show(&self, what: String, done: u64, total: u64) {
        (self.settings.parts.report)(&TaskProgress { what, done, total, bytes: true });
    }

    /// Shows how far a transfer is, and why it does not move.
    pub(super) fn show_transfer(&self, view: &View, transfer: &RoomTransfer) {
        let what = match (&transfer.waiting_for, transfer.status) {
            (Some(other), _) => format!("Waiting for {}", view.name(other)),
            (None, RoomStatus::Paused) => "Paused".to_owned(),
            (None, RoomStatus::Completed) => "Verifying".to_owned(),
            (None, _) => transfer.filename.clone(),
        };
        self.show(what, transfer.bytes_transferred, transfer.file_size);
    }
}

/// Returns true if a room could not be opened because another one has its number.
pub(super) fn is_taken(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Conflict | ErrorKind::Exists)
}

/// Returns the path of a call about a transfer, below that of the room.
pub(super) fn transfer_path(id: &str, below: &str) -> String {
    format!("/file-transfer/{}{below}", encoded(id))
}

pub(super) fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("plain values become JSON")
}

/// Runs a command. This thread drives its connections: another one would have to wake it for every 32 KiB.
pub(super) fn run(command: LocalBoxFuture<'_, Result<()>>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|e| Error::io("start a connection", e))?.block_on(command)
}

/// Uses the disk on another thread, so that the socket is served meanwhile. The work goes on if the result is
/// no longer awaited.
pub(super) async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let work: Box<dyn FnOnce() -> Result<T> + Send> = Box::new(work);
    tokio::task::spawn_blocking(work).await.map_err(|e| Error::internal(e.to_string()))?
}
