//! The messages that wait for the socket of a participant. A room never waits for a socket: it drops one that
//! is too far behind, and the next one begins with the whole state.

use larder_messages::RoomMessage;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// The most bytes that wait for one socket. The state of a full room has a quarter of that.
const WAITING_MAX_BYTES: usize = 1 << 20;

/// The room's end of a socket.
pub(crate) struct Outbox {
    messages: UnboundedSender<String>,
    waiting_bytes: Arc<AtomicUsize>,
    /// The address of the client, if it is a browser.
    pub(crate) browser: Option<IpAddr>,
}

/// The other end.
pub(crate) struct Inbox {
    messages: UnboundedReceiver<String>,
    waiting_bytes: Arc<AtomicUsize>,
}

impl Outbox {
    /// Returns both ends of a new socket.
    pub(crate) fn new(browser: Option<IpAddr>) -> (Self, Inbox) {
        let (sender, messages) = unbounded_channel();
        let waiting_bytes = Arc::<AtomicUsize>::default();
        let outbox = Self { messages: sender, waiting_bytes: waiting_bytes.clone(), browser };
        (outbox, Inbox { messages, waiting_bytes })
    }

    /// Adds a message. Returns false if the socket is too far behind.
    pub(crate) fn send(&self, text: &str) -> bool {
        self.waiting_bytes.fetch_add(text.len(), Ordering::Relaxed) < WAITING_MAX_BYTES
            && self.messages.send(text.to_owned()).is_ok()
    }

    /// Returns true if only the room's own messages should be added.
    pub(crate) fn is_crowded(&self) -> bool {
        self.waiting_bytes.load(Ordering::Relaxed) > WAITING_MAX_BYTES / 4
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.messages.is_closed()
    }
}

impl Inbox {
    pub(crate) fn close(&mut self) {
        self.messages.close();
    }

    pub(crate) async fn next(&mut self) -> Option<String> {
        let text = self.messages.recv().await?;
        self.waiting_bytes.fetch_sub(text.len(), Ordering::Relaxed);
        Some(text)
    }
}

/// Returns a message as it is sent.
pub(crate) fn text_of(message: &RoomMessage) -> String {
    serde_json::to_string(message).expect("plain values become JSON")
}
