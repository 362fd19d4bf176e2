//! The connection to a host device. Forwards chunk requests and routes their replies.
//!
//! For backpressure, each reply occupies a slot until it has been processed. While all slots are in
//! use, nothing more is read from the connection, so memory stays bounded.

use super::deadline::{CallDeadline, POLL_INTERVAL};
use bytes::Bytes;
use larder_core::{ChunkId, Error, NodeId, Result};
use larder_device_proto::{ChunkCall, ChunkCallback, ChunkReply, MAX_CHUNK_BYTES, SendingPause};
use larder_store::compression::decompress;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum number of chunks buffered per device, which is at most 16 MiB.
const MAX_BUFFERED_CHUNKS: usize = 16;

/// A connected device.
pub(super) struct Link {
    calls: UnboundedSender<ChunkCall>,
    /// The address of the device, as the server sees it.
    address: Option<IpAddr>,
    state: Mutex<LinkState>,
    slots: Arc<Semaphore>,
    /// The number of chunks received for pending calls.
    received: AtomicU64,
    /// True if the last call timed out.
    is_stalled: AtomicBool,
}

#[derive(Default)]
struct LinkState {
    is_closed: bool,
    pause: Option<SendingPause>,
    last_call_number: u32,
    /// The calls that have not received all of their replies.
    pending: HashMap<u32, PendingCall>,
}

/// A call that was sent to the device.
struct SentCall {
    number: u32,
    receiver: Receiver<ReceivedReply>,
}

struct PendingCall {
    sender: Sender<ReceivedReply>,
    /// The number of chunks received so far, out of `total` requested.
    received: usize,
    total: usize,
}

/// A reply, which occupies a slot until it is dropped.
struct ReceivedReply {
    body: Bytes,
    is_compressed: bool,
    _slot: OwnedSemaphorePermit,
}

impl Link {
    pub(super) fn new(calls: UnboundedSender<ChunkCall>, address: Option<IpAddr>) -> Self {
        let slots = Arc::new(Semaphore::new(MAX_BUFFERED_CHUNKS));
        let is_stalled = AtomicBool::new(false);
        let received = AtomicU64::new(0);
        Self {
            calls,
            address,
            state: Mutex::default(),
            slots,
            received,
            is_stalled,
        }
    }

    /// Returns true if the device has paused sending.
    pub(super) fn is_paused(&self) -> bool {
        self.pause().is_some()
    }

    /// Returns the device's current pause, if any.
    pub(super) fn pause(&self) -> Option<SendingPause> {
        self.state.lock().pause
    }

    /// Returns true if the device is unresponsive, so other devices should be tried first.
    pub(super) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    /// Sets or clears the device's pause. Pausing aborts all pending calls. Returns true if the
    /// device was paused or resumed.
    pub(super) fn set_pause(&self, pause: Option<SendingPause>) -> bool {
        let mut state = self.state.lock();
        if pause.is_some() {
            state.pending.clear();
        }
        let was_paused = state.pause.is_some();
        state.pause = pause;
        was_paused != pause.is_some()
    }

    /// Aborts a call that the device does not answer, because its file is paused.
    pub(super) fn abort_call(&self, number: u32) {
        self.state.lock().pending.remove(&number);
    }

    /// Returns the address of the device, as the server sees it.
    pub(super) fn address(&self) -> Option<IpAddr> {
        self.address
    }

    /// Marks the connection as closed and aborts all pending calls.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.pending.clear();
    }

    /// Waits for a free slot for the next reply.
    pub(super) async fn acquire_slot(&self) -> OwnedSemaphorePermit {
        self.slots
            .clone()
            .acquire_owned()
            .await
            .expect("the semaphore is never closed")
    }

    /// Routes a reply to its call.
    ///
    /// # Errors
    /// `Invalid` for an unsolicited reply.
    pub(super) fn receive(&self, reply: ChunkReply, permit: OwnedSemaphorePermit) -> Result<()> {
        let mut state = self.state.lock();
        let last_call = state.last_call_number;
        let Some(pending) = state.pending.get_mut(&reply.number) else {
            // The call may have been canceled while the reply was in flight.
            let was_issued = reply.number <= last_call;
            return if was_issued {
                Ok(())
            } else {
                Err(unsolicited_error())
            };
        };
        if reply.index as usize != pending.received {
            return Err(unsolicited_error());
        }

        self.received.fetch_add(1, Ordering::Relaxed);
        pending.received += 1;
        // This only fails if the call has just finished.
        let _ = pending.sender.send(ReceivedReply {
            body: reply.body,
            is_compressed: reply.is_compressed,
            _slot: permit,
        });

        if pending.received == pending.total {
            state.pending.remove(&reply.number);
        }
        Ok(())
    }

    /// Requests chunks of the file `node` from the device. Calls `on_chunk` for each chunk in
    /// order, passing `None` if the device no longer has it. The chunks are not verified.
    ///
    /// # Errors
    /// `Unavailable` if the device is paused, disconnects, is silent for 30 s or takes more than
    /// two minutes, and soon after `is_cancelled` returns true. If an earlier call is still
    /// pending, the silence timeout is 5 s, and the call fails immediately if the device is already
    /// stalled. Errors from `on_chunk`.
    pub(super) fn fetch(
        &self,
        node: NodeId,
        ids: &[ChunkId],
        is_cancelled: &dyn Fn() -> bool,
        on_chunk: ChunkCallback<'_>,
    ) -> Result<()> {
        let call = self.start_call(node, ids)?;
        let outcome = self.wait_for_all(&call, ids.len(), is_cancelled, on_chunk);
        if outcome.is_ok() {
            return outcome;
        }

        let was_pending = self.state.lock().pending.remove(&call.number).is_some();
        if was_pending {
            // A call without chunk IDs tells the device to cancel the call with that number.
            // Sending only fails if the connection is closed.
            let _ = self.calls.send(ChunkCall {
                number: call.number,
                node,
                ids: Vec::new(),
            });
        }
        outcome
    }

    fn start_call(&self, node: NodeId, ids: &[ChunkId]) -> Result<SentCall> {
        let (sender, receiver) = channel();
        let mut state = self.state.lock();
        if state.is_closed || state.pause.is_some() {
            return Err(disconnected_error());
        }
        if self.is_stalled() && !state.pending.is_empty() {
            // One pending call is enough to detect when the device recovers.
            return Err(unresponsive_error());
        }

        state.last_call_number += 1;
        let number = state.last_call_number;
        state.pending.insert(
            number,
            PendingCall {
                sender,
                received: 0,
                total: ids.len(),
            },
        );
        drop(state);

        self.calls
            .send(ChunkCall {
                number,
                node,
                ids: ids.to_vec(),
            })
            .map_err(|_| disconnected_error())?;
        Ok(SentCall { number, receiver })
    }

    /// Returns true if no earlier call is still pending.
    fn is_first(&self, call: &SentCall) -> bool {
        self.state
            .lock()
            .pending
            .keys()
            .all(|other| *other >= call.number)
    }

    fn wait_for_all(
        &self,
        call: &SentCall,
        count: usize,
        is_cancelled: &dyn Fn() -> bool,
        on_chunk: ChunkCallback<'_>,
    ) -> Result<()> {
        let mut index = 0;
        let mut deadline = CallDeadline::new(self.received.load(Ordering::Relaxed));
        while index < count {
            // Check before each chunk too, because the device keeps sending unless the call is
            // canceled.
            if is_cancelled() {
                return Err(Error::unavailable("the request was canceled"));
            }

            match call.receiver.recv_timeout(POLL_INTERVAL) {
                Ok(ReceivedReply {
                    mut body,
                    is_compressed,
                    _slot,
                }) => {
                    // If decompression fails, pass the body on as it is. It then fails verification
                    // like any damaged chunk.
                    if is_compressed && let Ok(plain) = decompress(&body, MAX_CHUNK_BYTES) {
                        body = plain.into();
                    }
                    self.is_stalled.store(false, Ordering::Relaxed);
                    let body = if body.is_empty() { None } else { Some(body) };
                    on_chunk(index, body)?;
                    index += 1;
                }
                Err(RecvTimeoutError::Disconnected) => return Err(disconnected_error()),
                Err(RecvTimeoutError::Timeout) => {
                    let received = self.received.load(Ordering::Relaxed);
                    let has_expired = deadline.tick(received, self.is_first(call));
                    if has_expired {
                        self.is_stalled.store(true, Ordering::Relaxed);
                        return Err(unresponsive_error());
                    }
                }
            }
        }
        Ok(())
    }
}

fn disconnected_error() -> Error {
    Error::unavailable("the device that hosts the file is paused or disconnected")
}

pub(super) fn unresponsive_error() -> Error {
    Error::unavailable("the device that hosts the file is not responding")
}

fn unsolicited_error() -> Error {
    Error::invalid("a device sent a chunk that was not requested")
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ErrorKind;
    use std::cell::Cell;
    use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

    const NODE: NodeId = NodeId(7);

    fn link() -> (Arc<Link>, UnboundedReceiver<ChunkCall>) {
        let (sender, calls) = unbounded_channel();
        (Arc::new(Link::new(sender, None)), calls)
    }

    fn slot(link: &Link) -> OwnedSemaphorePermit {
        link.slots
            .clone()
            .try_acquire_owned()
            .expect("a slot is free")
    }

    #[test]
    fn call_receives_chunks_and_reports_missing_ones() {
        let (link, mut calls) = link();
        let ids = [ChunkId([1; 32]), ChunkId([2; 32])];
        let device = link.clone();
        let responder = std::thread::spawn(move || {
            let ChunkCall { number, ids, .. } = calls.blocking_recv().expect("the call is sent");
            for (index, body) in [&b"a"[..], b""].into_iter().enumerate() {
                let reply = ChunkReply {
                    number,
                    index: index as u32,
                    is_compressed: false,
                    body: Bytes::from_static(body),
                };
                device
                    .receive(reply, slot(&device))
                    .expect("the chunk was requested");
            }
            ids.len()
        });
        let mut bodies = Vec::new();
        let mut keep = |index, body| {
            bodies.push((index, body));
            Ok(())
        };
        link.fetch(NODE, &ids, &|| false, &mut keep)
            .expect("the device responds");
        assert_eq!(bodies, [(0, Some(Bytes::from_static(b"a"))), (1, None)]);
        assert_eq!(responder.join().expect("no panic"), 2);
        assert_eq!(
            link.slots.available_permits(),
            MAX_BUFFERED_CHUNKS,
            "processed replies free their slots"
        );
    }

    #[test]
    fn canceled_call_receives_no_more_chunks() {
        let (link, mut calls) = link();
        let device = link.clone();
        let responder = std::thread::spawn(move || {
            let ChunkCall { number, .. } = calls.blocking_recv().expect("the call is sent");
            for index in 0..2 {
                let reply = ChunkReply {
                    number,
                    index,
                    is_compressed: false,
                    body: Bytes::from_static(b"a"),
                };
                device
                    .receive(reply, slot(&device))
                    .expect("the chunk was requested");
            }
            let cancelled = calls
                .blocking_recv()
                .expect("the device is told about the cancellation");
            (cancelled.number == number, cancelled.ids.len())
        });
        let taken = Cell::new(0);
        let mut take = |_, _| {
            taken.set(taken.get() + 1);
            Ok(())
        };
        let ids = [1, 2, 3].map(|number| ChunkId([number; 32]));
        let result = link.fetch(NODE, &ids, &|| taken.get() > 0, &mut take);
        assert_eq!(
            result.expect_err("it was cancelled").kind(),
            ErrorKind::Unavailable
        );
        assert_eq!(taken.get(), 1);
        assert_eq!(responder.join().expect("no panic"), (true, 0));
    }

    #[test]
    fn rejects_unsolicited_chunks() {
        let (link, _calls) = link();
        let call = link
            .start_call(NODE, &[ChunkId([1; 32])])
            .expect("the call begins");
        for (number, index) in [(call.number + 1, 0), (call.number, 1)] {
            let reply = ChunkReply {
                number,
                index,
                is_compressed: false,
                body: Bytes::new(),
            };
            let rejected = link
                .receive(reply, slot(&link))
                .expect_err("it was not requested");
            assert_eq!(rejected.kind(), ErrorKind::Invalid);
        }
    }

    #[test]
    fn only_awaited_chunks_count_as_activity() {
        let (link, _calls) = link();
        let call = link
            .start_call(NODE, &[ChunkId([1; 32])])
            .expect("the call begins");
        for _ in 0..3 {
            let reply = ChunkReply {
                number: call.number,
                index: 0,
                is_compressed: false,
                body: Bytes::new(),
            };
            link.receive(reply, slot(&link))
                .expect("a late reply is tolerated");
        }
        assert_eq!(link.received.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn only_one_call_waits_for_a_stalled_device() {
        let (link, _calls) = link();
        let ids = [ChunkId([1; 32])];
        let [first, second] =
            [(); 2].map(|()| link.start_call(NODE, &ids).expect("the call begins"));
        assert_eq!(
            [&first, &second].map(|call| link.is_first(call)),
            [true, false]
        );
        link.is_stalled.store(true, Ordering::Relaxed);
        assert!(
            link.start_call(NODE, &ids).is_err(),
            "further calls are rejected"
        );
        for call in [first, second] {
            link.state.lock().pending.remove(&call.number);
        }
        assert!(
            link.start_call(NODE, &ids).is_ok(),
            "the device may have recovered"
        );
    }

    #[test]
    fn pause_or_disconnect_aborts_all_calls() {
        let ends: [fn(&Link); 2] = [
            |link| _ = link.set_pause(Some(SendingPause { until: None })),
            Link::close,
        ];
        for end in ends {
            let (link, _calls) = link();
            let call = link
                .start_call(NODE, &[ChunkId([1; 32])])
                .expect("the call begins");
            end(&link);
            let waited = link.wait_for_all(&call, 1, &|| false, &mut |_, _| Ok(()));
            assert_eq!(
                waited.expect_err("the call was aborted").kind(),
                ErrorKind::Unavailable
            );
            assert!(link.start_call(NODE, &[]).is_err(), "later calls fail too");
        }
    }
}
