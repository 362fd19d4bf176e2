//! The WebSocket of a participant. A message that is refused gets an answer, and the socket stays open.

use super::{participant, refused, served};
use crate::call::{ApiCall, json};
use http::{Response, request};
use larder_api::news::{End, Received, Socket, Upgrade, needs_socket};
use larder_api::{Body, Failure};
use larder_gate::Lane;
use larder_messages::{ParticipantMessage, RoomMessage, RoomReject, RoomReport};
use larder_rooms::{Connection, SILENCE_MAX};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

/// The longest message, in bytes. An offer with a longer list of files is made by a call.
const MESSAGE_MAX_BYTES: usize = 64 << 10;
/// The longest `SIGNAL`, in bytes.
const SIGNAL_MAX_BYTES: usize = 16 << 10;
/// The pause after a message, so that a socket gets no more done than calls would.
const MESSAGE_PAUSE: Duration = Duration::from_millis(2);

/// Answers the handshake.
///
/// # Errors
/// 426 for another request.
pub(crate) fn open(call: ApiCall, lane: Lane, head: &request::Parts) -> Result<Response<Body>, Failure> {
    let upgrade = Upgrade::asked(head)?.ok_or_else(needs_socket)?;
    let api = call.api.as_ref().ok_or_else(needs_socket)?.0.api.clone();
    let is_browser = call.room_token.as_ref().is_some_and(|token| token.is_cookie);
    let browser = call.sender().filter(|_| is_browser).map(|client| client.address);
    // Before the answer, so that the participant is online for its next call.
    let connection = participant(&call)?.connect(browser);
    Ok(upgrade.open(&api, MESSAGE_MAX_BYTES, move |mut socket| async move {
        let Err(end) = serve(&mut socket, connection, Arc::new(call), lane).await;
        socket.close(end).await;
    }))
}

async fn serve(
    socket: &mut Socket,
    mut connection: Connection,
    call: Arc<ApiCall>,
    lane: Lane,
) -> Result<Infallible, End> {
    socket.limit_silence(SILENCE_MAX);
    let mut next_at = Instant::now();
    loop {
        let received = tokio::select! {
            text = connection.next() => {
                let Some(text) = text else { return Err(closed(&call)) };
                socket.send(Message::text(text)).await?;
                continue;
            }
            received = socket.receive() => received?,
        };
        let text = match received {
            Received::Beat => continue,
            Received::Text(text) => text,
            Received::Binary(_) => return Err(End::Close(CloseCode::Unsupported)),
        };
        sleep_until(next_at).await;
        next_at = Instant::now() + MESSAGE_PAUSE;
        let message = json::<ParticipantMessage>(text.as_bytes());
        let transfer_id = message.as_ref().ok().and_then(|message| message.transfer_id.clone());
        let call = call.clone();
        if let Err(failure) = lane.change(move || carry_out(&call, &message?, text.as_bytes())).await {
            let problem = failure.into_problem();
            let error = RoomMessage::Error { status: problem.status, message: problem.what, transfer_id };
            let text = serde_json::to_string(&error).expect("plain values become JSON");
            socket.send(Message::text(text)).await?;
        }
    }
}

/// Returns the end of a socket that its room has dropped.
fn closed(call: &ApiCall) -> End {
    let is_open = served(call).is_ok_and(|rooms| rooms.all.creator(call.param("room_id")).is_some());
    End::Close(if is_open { CloseCode::Again } else { CloseCode::Normal })
}

/// Does what a message says. `text` is the whole of it.
fn carry_out(call: &ApiCall, message: &ParticipantMessage, text: &[u8]) -> Result<(), Failure> {
    let from = participant(call)?;
    let id = message.transfer_id.as_deref().unwrap_or_default();
    let done = match message.kind.as_str() {
        "FILE_SHARE_OFFER" => from.offer(json(text)?).map(drop),
        "FILE_SHARE_ACCEPT" => from.accept(id, &json(text)?).map(drop),
        "FILE_SHARE_REJECT" => from.reject(id, json::<RoomReject>(text)?.reason.as_deref()).map(drop),
        "FILE_SHARE_PROGRESS" => from.report(id, &json(text)?).map(drop),
        // The server knows better than the sender when the receiver has everything.
        "FILE_SHARE_COMPLETE" if from.may_read(id).is_err() => from.transfer(id).map(drop),
        "FILE_SHARE_COMPLETE" => from.report(id, &RoomReport { verified: true, ..json(text)? }).map(drop),
        "SIGNAL" if text.len() > SIGNAL_MAX_BYTES => {
            return Err(Failure::invalid("SIGNAL", format_args!("more than {SIGNAL_MAX_BYTES} bytes")));
        }
        "SIGNAL" => from.signal(message.to.as_deref().unwrap_or_default(), json(text)?),
        _ => return Err(Failure::invalid("type", "unknown message")),
    };
    done.map_err(refused)
}
