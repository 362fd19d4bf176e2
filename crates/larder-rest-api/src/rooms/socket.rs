//! A room participant's WebSocket. A rejected message gets an error reply, and the socket stays open.

use super::{participant, room_failure, room_service};
use crate::call::{ApiCall, json};
use http::{Response, request};
use larder_api_common::notifications::{CloseReason, Received, Socket, Upgrade, upgrade_required};
use larder_api_common::{Body, Failure};
use larder_http::UserQueue;
use larder_rest_proto::{ParticipantMessage, RoomMessage, RoomReject, RoomReport};
use larder_rooms::Connection;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

/// Maximum message size in bytes. An offer with a longer file list must be made over HTTP.
const MAX_MESSAGE_BYTES: usize = 64 << 10;
/// Maximum size of a `SIGNAL` message in bytes.
const MAX_SIGNAL_BYTES: usize = 16 << 10;
/// Minimum interval between messages, so that a socket cannot cause more work than HTTP requests could.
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
    let api = call.api.as_ref().ok_or_else(upgrade_required)?.0.api.clone();
    let is_browser = call.room_token.as_ref().is_some_and(|token| token.is_cookie);
    let browser_address = call.request_client().filter(|_| is_browser).map(|client| client.address);
    // Connect before responding, so that the participant is already online for its next request.
    let connection = participant(&call)?.connect(browser_address);
    Ok(upgrade.open(&api, MAX_MESSAGE_BYTES, move |mut socket| async move {
        let Err(reason) = serve(&mut socket, connection, Arc::new(call), queue).await;
        socket.close(reason).await;
    }))
}

async fn serve(
    socket: &mut Socket,
    mut connection: Connection,
    call: Arc<ApiCall>,
    queue: UserQueue,
) -> Result<Infallible, CloseReason> {
    socket.limit_silence(connection.silence_timeout());
    let mut next_allowed_at = Instant::now();
    loop {
        let received = tokio::select! {
            text = connection.next() => {
                let Some(text) = text else { return Err(close_reason(&call)) };
                socket.send(Message::text(text)).await?;
                continue;
            }
            received = socket.receive() => received?,
        };
        let text = match received {
            Received::Heartbeat => continue,
            Received::Text(text) => text,
            Received::Binary(_) => return Err(CloseReason::Close(CloseCode::Unsupported)),
        };
        sleep_until(next_allowed_at).await;
        next_allowed_at = Instant::now() + MIN_MESSAGE_INTERVAL;
        let message = json::<ParticipantMessage>(text.as_bytes());
        let transfer_id = message.as_ref().ok().and_then(|message| message.transfer_id.clone());
        let call = call.clone();
        if let Err(failure) =
            queue.call_checked(move || handle_message(&call, &message?, text.as_bytes())).await
        {
            let problem = failure.into_problem();
            let error = RoomMessage::Error {
                status: problem.status,
                code: problem.code,
                params: problem.params,
                message: problem.detail,
                transfer_id,
            };
            let text = serde_json::to_string(&error).expect("plain values serialize to JSON");
            socket.send(Message::text(text)).await?;
        }
    }
}

/// Returns the close reason for a socket that its room has dropped.
fn close_reason(call: &ApiCall) -> CloseReason {
    let is_open =
        room_service(call).is_ok_and(|rooms| rooms.registry.creator(call.param("room_id")).is_some());
    CloseReason::Close(if is_open { CloseCode::Again } else { CloseCode::Normal })
}

/// Handles a message. `text` is the complete raw message.
fn handle_message(call: &ApiCall, message: &ParticipantMessage, text: &[u8]) -> Result<(), Failure> {
    let sender = participant(call)?;
    let id = message.transfer_id.as_deref().unwrap_or_default();
    let result = match message.kind.as_str() {
        "FILE_SHARE_OFFER" => sender.offer(json(text)?).map(drop),
        "FILE_SHARE_ACCEPT" => sender.accept(id, &json(text)?).map(drop),
        "FILE_SHARE_REJECT" => sender.reject(id, json::<RoomReject>(text)?.reason.as_deref()).map(drop),
        "FILE_SHARE_PROGRESS" => sender.report(id, &json(text)?).map(drop),
        // Ignore this message if it comes from the file's sender, because only the server and the receiver
        // can tell when everything has arrived.
        "FILE_SHARE_COMPLETE" if sender.check_readable(id).is_err() => sender.transfer(id).map(drop),
        "FILE_SHARE_COMPLETE" => sender.report(id, &RoomReport { verified: true, ..json(text)? }).map(drop),
        "SIGNAL" if text.len() > MAX_SIGNAL_BYTES => {
            return Err(Failure::invalid("SIGNAL", format_args!("more than {MAX_SIGNAL_BYTES} bytes")));
        }
        "SIGNAL" => sender.signal(message.to.as_deref().unwrap_or_default(), json(text)?),
        _ => return Err(Failure::invalid("type", "unknown message")),
    };
    result.map_err(room_failure)
}
