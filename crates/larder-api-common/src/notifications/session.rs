//! Streams project events over a WebSocket.

use super::listener::{Listener, StreamAction};
use super::socket::{CloseReason, MAX_CONTROL_BYTES, Socket, Upgrade};
use super::transfers::{TransferFeed, TransferNotice};
use crate::Body;
use http::Response;
use std::pin::pin;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

/// Produces the messages for the WebSocket of a project's events.
pub trait EventSource: Send + 'static {
    /// Sends any new events, after `listener` has seen a commit.
    fn send_notifications(
        &mut self,
        listener: &mut Listener,
        socket: &mut Socket,
    ) -> impl Future<Output = Result<(), CloseReason>> + Send;

    /// Formats a transfer event as a message.
    fn transfer_message(&self, notice: &TransferNotice) -> Result<String, CloseReason>;
}

/// The WebSocket session of an application that follows a project.
struct Session<S> {
    socket: Socket,
    listener: Listener,
    source: S,
    transfers: TransferFeed,
}

impl<S: EventSource> Session<S> {
    async fn send_events(&mut self) -> Result<!, CloseReason> {
        loop {
            let action = {
                // Send transfer events and heartbeats until the listener has something to do. The
                // future outlives the inner loop, so that frequent events do not restart the wait.
                let mut next_action = pin!(self.listener.wait());
                loop {
                    tokio::select! {
                        action = &mut next_action => break action,
                        notice = self.transfers.next() => {
                            let text = self.source.transfer_message(&notice)?;
                            self.socket.send(Message::text(text)).await?;
                        }
                        heartbeat = self.socket.wait_for_heartbeat() => heartbeat?,
                    }
                }
            };

            match action.map_err(|error| self.listener.close_on_error(&error))? {
                // The socket sends its own heartbeats.
                Some(StreamAction::Heartbeat) => {}
                Some(StreamAction::Commit) => {
                    self.source
                        .send_notifications(&mut self.listener, &mut self.socket)
                        .await?
                }
                None => return Err(CloseReason::Close(CloseCode::Away)),
            }
        }
    }
}

impl Listener {
    /// Returns the response that upgrades the connection, and spawns a task that sends events from
    /// `source` and `transfers` as they occur.
    pub fn serve(
        self,
        upgrade: Upgrade,
        source: impl EventSource,
        transfers: TransferFeed,
    ) -> Response<Body> {
        let project = self.project().clone();
        upgrade.open(&project.api, MAX_CONTROL_BYTES, move |socket| async move {
            let mut session = Session {
                socket,
                listener: self,
                source,
                transfers,
            };
            let Err(mut reason) = session.send_events().await;
            // A logout also makes the events that are being read fail.
            if matches!(reason, CloseReason::Close(_)) && session.listener.is_logged_out() {
                reason = CloseReason::LOGGED_OUT;
            }
            session.socket.close(reason).await;
        })
    }

    /// Logs an error that terminates a WebSocket, and returns the corresponding close reason.
    pub fn close_on_error(&self, error: &larder_core::Error) -> CloseReason {
        tracing::warn!(device = self.device_id(), %error, "notification stream failed");
        CloseReason::Close(CloseCode::Error)
    }
}
