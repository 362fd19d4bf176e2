//! The message queue of a participant's socket. A room never blocks on a socket. It drops a socket
//! that falls too far behind, and the participant receives the full room state after reconnecting.

use larder_core::{MemoryBudget, Reservation};
use serde::Serialize;
use std::net::IpAddr;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// The maximum number of bytes queued for one socket. The state of a full room takes a quarter of
/// this.
const MAX_QUEUED_BYTES: usize = 1 << 20;

/// The sending end of a socket's queue, held by the room.
pub(crate) struct Outbox {
    messages: UnboundedSender<(String, Reservation)>,
    budget: MemoryBudget,
    /// Identifies the socket within its room.
    pub(crate) number: u64,
    /// The client's IP address, if the client is a browser.
    pub(crate) browser_address: Option<IpAddr>,
}

/// The receiving end of a socket's queue.
pub(crate) struct Inbox {
    messages: UnboundedReceiver<(String, Reservation)>,
}

impl Outbox {
    /// Creates both ends of a new queue.
    pub(crate) fn new(number: u64, browser_address: Option<IpAddr>) -> (Self, Inbox) {
        let (sender, messages) = unbounded_channel();
        let outbox = Self {
            messages: sender,
            budget: MemoryBudget::new(MAX_QUEUED_BYTES),
            number,
            browser_address,
        };
        (outbox, Inbox { messages })
    }

    /// Queues a message. Returns false if the socket is too far behind.
    pub(crate) fn send(&self, text: &str) -> bool {
        if self.budget.free_bytes() == 0 {
            return false;
        }

        // The last message may exceed the limit.
        let mut reservation = self.budget.empty_reservation();
        reservation.set(text.len());
        self.messages.send((text.to_owned(), reservation)).is_ok()
    }

    /// Returns true if the queue is so full that signals from other participants should be
    /// rejected, to leave space for the room's own messages.
    pub(crate) fn is_congested(&self) -> bool {
        self.budget.used_bytes() > MAX_QUEUED_BYTES / 4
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
        let (text, _reservation) = self.messages.recv().await?;
        Some(text)
    }
}

/// Serializes a message.
pub(crate) fn serialize(message: &impl Serialize) -> String {
    serde_json::to_string(message).expect("plain values serialize to JSON")
}
