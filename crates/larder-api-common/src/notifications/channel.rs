//! The server's end of a channel, which stands in for a WebSocket. See `PROTOCOL.md` § Channels in
//! `larder-device-proto`.

use larder_device_proto::{ChannelEvent, ChannelMessage};
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

/// A channel. Dropping it closes the channel, or rejects it if it was never accepted.
pub(super) struct Channel {
    number: u32,
    /// The client's messages. Ends when the client closes the channel.
    pub(super) incoming: mpsc::Receiver<ChannelEvent>,
    outgoing: mpsc::Sender<ChannelMessage>,
    runtime: Handle,
    pub(super) close_code: CloseCode,
}

impl Channel {
    /// Sends an event. Returns false if the connection has closed.
    pub(super) async fn send(&self, event: ChannelEvent) -> bool {
        let message = ChannelMessage {
            channel: self.number,
            event,
        };
        self.outgoing.send(message).await.is_ok()
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        let closing = ChannelMessage {
            channel: self.number,
            event: ChannelEvent::Close(self.close_code.into()),
        };
        // The channel counts toward its connection's limit until this has been sent.
        let outgoing = self.outgoing.clone();
        self.runtime
            .spawn(async move { outgoing.send(closing).await });
    }
}

/// A channel that a device has asked for. As an extension of a request, it makes that request a
/// WebSocket handshake.
#[derive(Clone)]
pub struct PendingChannel(Arc<Mutex<Option<Channel>>>);

impl PendingChannel {
    /// Creates a channel that sends to `outgoing`, and the sender for the device's messages.
    pub fn new(
        number: u32,
        outgoing: &mpsc::Sender<ChannelMessage>,
    ) -> (Self, mpsc::Sender<ChannelEvent>) {
        let (sender, incoming) = mpsc::channel(1);
        let channel = Channel {
            number,
            incoming,
            outgoing: outgoing.clone(),
            runtime: Handle::current(),
            close_code: CloseCode::Away,
        };
        (Self(Arc::new(Mutex::new(Some(channel)))), sender)
    }

    /// Rejects the channel because the caller has no access.
    pub fn deny(&self) {
        if let Some(mut channel) = self.take() {
            channel.close_code = CloseCode::Policy;
        }
    }

    pub(super) fn take(&self) -> Option<Channel> {
        self.0.lock().take()
    }
}
