//! A room participant's WebSocket. A rejected message gets an error reply, and the socket stays
//! open.

use super::frames::{self, CHUNK_TYPE};
use super::{participant, room_failure, room_service};
use crate::call::{ApiCall, json};
use bytes::Bytes;
use http::{Response, request};
use larder_api_common::notifications::{CloseReason, Received, Socket, Upgrade, upgrade_required};
use larder_api_common::{Body, Failure};
use larder_http::UserQueue;
use larder_rest_proto::{
    MAX_SOCKET_CHUNK_BYTES, ParticipantMessage, RoomMessage, RoomReject, RoomReport,
};
use larder_rooms::{ChunkFeed, Connection, DeliveredChunk, Participant, PushedChunk};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

/// Maximum message size in bytes, which fits the largest chunk in base64. An offer with a longer
/// file list must be made over HTTP.
const MAX_MESSAGE_BYTES: usize = MAX_SOCKET_CHUNK_BYTES as usize * 3 / 2;
/// Chunks of at least this size are limited by bandwidth instead of [`MIN_MESSAGE_INTERVAL`].
const MIN_BULK_BYTES: usize = 16 << 10;
/// Maximum size of a `SIGNAL` message in bytes.
const MAX_SIGNAL_BYTES: usize = 16 << 10;
/// Minimum interval between messages, so that a socket cannot cause more work than HTTP requests
/// could.
const MIN_MESSAGE_INTERVAL: Duration = Duration::from_millis(2);

/// Accepts the WebSocket handshake.
///
/// # Errors
/// 426 if the request is not a handshake.
pub(crate) fn open(
    call: ApiCall,
    queue: UserQueue,
    head: &request::Parts,
) -> Result<Response<Body>, Failure> {
    let upgrade = Upgrade::from_request(head)?.ok_or_else(upgrade_required)?;
    let rest = call.api.as_ref().ok_or_else(upgrade_required)?;
    let api = rest.state.api.clone();
    let browser_address = match &call.room_token {
        Some(token) if token.is_cookie => call.request_client().map(|client| client.address),
        _ => None,
    };

    // Connect before responding, so that the participant is already online for its next request.
    let person = participant(&call)?;
    let connection = person.connect(browser_address);
    Ok(
        upgrade.open(&api, MAX_MESSAGE_BYTES, move |mut socket| async move {
            let Err(reason) = serve(&mut socket, person, connection, Arc::new(call), queue).await;
            socket.close(reason).await;
        }),
    )
}

/// A message from the participant.
struct Frame {
    bytes: Bytes,
    is_binary: bool,
}

impl Frame {
    /// Returns the JSON object, and the raw content after it.
    fn split(&self) -> (&[u8], &[u8]) {
        if self.is_binary {
            frames::split(&self.bytes)
        } else {
            (&self.bytes[..], &[])
        }
    }
}

/// What a socket handles besides the room's messages.
enum Event {
    Received(Received),
    /// The participant's last chunk has been relayed or rejected.
    Pushed(larder_core::Result<()>),
    Deliver(Box<DeliveredChunk>),
}

async fn serve(
    socket: &mut Socket,
    person: Participant,
    mut connection: Connection,
    call: Arc<ApiCall>,
    queue: UserQueue,
) -> Result<!, CloseReason> {
    socket.limit_silence(connection.silence_timeout());
    let mut feed = person.chunk_feed(&connection);
    let mut pending_chunk: Option<PushedChunk> = None;
    let mut next_allowed_at = Instant::now();

    loop {
        let event = tokio::select! {
            // A chunk must not overtake the messages that announce its transfer.
            biased;
            text = connection.next() => {
                let Some(text) = text else { return Err(close_reason(&call)) };
                socket.send(Message::text(text)).await?;
                continue;
            }
            event = next_event(socket, &mut feed, &person, pending_chunk.as_ref()) => event?,
        };

        let frame = match event {
            Event::Received(Received::Heartbeat) => continue,
            Event::Received(Received::Receipt(sequence)) => {
                feed.confirm(sequence);
                continue;
            }
            Event::Received(Received::Text(text)) => Frame {
                bytes: text.into(),
                is_binary: false,
            },
            Event::Received(Received::Binary(bytes)) => Frame {
                bytes,
                is_binary: true,
            },
            Event::Pushed(result) => {
                let transfer_id = pending_chunk.take().map(|chunk| chunk.transfer_id);
                if let Err(error) = result {
                    socket
                        .send(error_message(room_failure(error), transfer_id))
                        .await?;
                }
                continue;
            }
            Event::Deliver(chunk) => {
                socket.send(frames::encode(&chunk)).await?;
                socket.request_receipt(chunk.sequence).await?;
                continue;
            }
        };

        let (object, _) = frame.split();
        let message = json::<ParticipantMessage>(object);
        let transfer_id = message
            .as_ref()
            .ok()
            .and_then(|message| message.transfer_id.clone());
        let call = call.clone();
        match queue
            .call_checked(move || handle_message(&call, &message?, &frame))
            .await
        {
            Ok(chunk) => pending_chunk = chunk,
            Err(failure) => socket.send(error_message(failure, transfer_id)).await?,
        }

        let is_bulk = pending_chunk
            .as_ref()
            .is_some_and(|chunk| chunk.bytes.len() >= MIN_BULK_BYTES);
        if !is_bulk {
            sleep_until(next_allowed_at).await;
            next_allowed_at = Instant::now() + MIN_MESSAGE_INTERVAL;
        }
    }
}

/// Waits for a chunk to deliver to the participant, or for a message from the participant.
///
/// `pending_chunk` is a chunk that the participant has sent and the relay has not accepted yet.
/// While there is one, this waits for the relay instead of reading more from the socket.
async fn next_event(
    socket: &mut Socket,
    feed: &mut ChunkFeed,
    person: &Participant,
    pending_chunk: Option<&PushedChunk>,
) -> Result<Event, CloseReason> {
    let incoming = async {
        let Some(chunk) = pending_chunk else {
            return socket.receive().await.map(Event::Received);
        };
        tokio::select! {
            result = person.push_chunk(chunk) => Ok(Event::Pushed(result)),
            reason = socket.hold() => Err(reason),
        }
    };
    tokio::select! {
        event = incoming => event,
        chunk = feed.next() => Ok(Event::Deliver(Box::new(chunk))),
    }
}

fn error_message(failure: Failure, transfer_id: Option<String>) -> Message {
    let problem = failure.into_problem();
    let error = RoomMessage::Error {
        status: problem.status,
        code: problem.code,
        params: problem.params,
        message: problem.detail,
        transfer_id,
    };
    Message::text(serde_json::to_string(&error).expect("plain values serialize to JSON"))
}

/// Returns the close reason for a socket that its room has dropped.
fn close_reason(call: &ApiCall) -> CloseReason {
    // Only an open room has a creator.
    let is_open = room_service(call)
        .is_ok_and(|rooms| rooms.registry.creator(call.param("room_id")).is_some());
    CloseReason::Close(if is_open {
        CloseCode::Again
    } else {
        CloseCode::Normal
    })
}

/// Handles a message, or returns it if it is a chunk.
fn handle_message(
    call: &ApiCall,
    message: &ParticipantMessage,
    frame: &Frame,
) -> Result<Option<PushedChunk>, Failure> {
    let (text, raw) = frame.split();
    let person = participant(call)?;
    let id = message.transfer_id.as_deref().unwrap_or_default();

    let result = match message.kind.as_deref().unwrap_or(CHUNK_TYPE) {
        CHUNK_TYPE => return frames::decode(text, raw).map(Some),
        "FILE_SHARE_OFFER" => person.offer(json(text)?).map(drop),
        "FILE_SHARE_ACCEPT" => person
            .accept(id, &json(text)?)
            .and_then(|_| person.prefer_socket(id)),
        "FILE_SHARE_REJECT" => person
            .reject(id, json::<RoomReject>(text)?.reason.as_deref())
            .map(drop),
        "FILE_SHARE_PROGRESS" => person.report(id, &json(text)?).map(drop),
        // `check_readable` fails for the file's sender, who cannot tell when everything has
        // arrived. In that case, only check that the transfer exists.
        "FILE_SHARE_COMPLETE" if person.check_readable(id).is_err() => {
            person.transfer(id).map(drop)
        }
        "FILE_SHARE_COMPLETE" => {
            let report = RoomReport {
                verified: true,
                ..json(text)?
            };
            person.report(id, &report).map(drop)
        }
        "SIGNAL" if text.len() > MAX_SIGNAL_BYTES => {
            return Err(Failure::invalid(
                "SIGNAL",
                format_args!("more than {MAX_SIGNAL_BYTES} bytes"),
            ));
        }
        "SIGNAL" => person.signal(message.to.as_deref().unwrap_or_default(), json(text)?),
        _ => return Err(Failure::invalid("type", "unknown message")),
    };
    result.map(|()| None).map_err(room_failure)
}
