//! Streams news over a WebSocket, or the events of a project.

use super::listener::{Listener, Occasion};
use super::socket::{CONTROL_MAX_BYTES, End, Socket, Upgrade};
use super::transfers::{TransferFeed, TransferNotice};
use crate::Body;
use http::Response;
use std::convert::Infallible;
use std::pin::pin;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

/// What a WebSocket sends: news for a device, or the events of a project.
pub trait EventSource: Send + 'static {
    /// Sends what is new, after `listener` has seen a commit.
    fn send_news(
        &mut self,
        listener: &mut Listener,
        socket: &mut Socket,
    ) -> impl Future<Output = Result<(), End>> + Send;

    /// Returns the message for an event of a transfer.
    fn transfer_message(&self, notice: &TransferNotice) -> Result<String, End>;
}

/// The WebSocket of a device, or of a program that follows a project.
struct Session<S> {
    socket: Socket,
    listener: Listener,
    source: S,
    transfers: Option<TransferFeed>,
}

impl<S: EventSource> Session<S> {
    async fn send_events(&mut self) -> Result<Infallible, End> {
        loop {
            let occasion = {
                // Created outside of the inner loop, so that frequent events of transfers do not restart it.
                let mut occasion = pin!(self.listener.wait());
                loop {
                    tokio::select! {
                        occasion = &mut occasion => break occasion,
                        notice = TransferFeed::next_of(&mut self.transfers) => {
                            let text = self.source.transfer_message(&notice)?;
                            self.socket.send(Message::text(text)).await?;
                        }
                        beat = self.socket.beat() => beat?,
                    }
                }
            };
            match occasion.map_err(|error| self.listener.failed(&error))? {
                // The socket has sent one.
                Some(Occasion::Beat) => {}
                Some(Occasion::Commit) => self.source.send_news(&mut self.listener, &mut self.socket).await?,
                None => return Err(End::Close(CloseCode::Away)),
            }
        }
    }
}

impl Listener {
    /// Returns the response that upgrades the connection, and starts a task that sends the news of `source`
    /// whenever there are some. With `transfers`, it also sends their events.
    pub fn serve(
        self,
        upgrade: Upgrade,
        source: impl EventSource,
        transfers: Option<TransferFeed>,
    ) -> Response<Body> {
        let project = self.project().clone();
        upgrade.open(&project.api, CONTROL_MAX_BYTES, move |socket| async move {
            let mut session = Session { socket, listener: self, source, transfers };
            let Err(end) = session.send_events().await;
            session.socket.close(end).await;
        })
    }

    /// Logs the error that ends a WebSocket, and returns that end.
    pub fn failed(&self, error: &larder_core::Error) -> End {
        tracing::warn!(device = self.device_id(), %error, "news stream failed");
        End::Close(CloseCode::Error)
    }
}
