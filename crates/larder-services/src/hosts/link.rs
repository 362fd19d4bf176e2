//! The connection to a device that holds file contents. It forwards chunk requests and their replies.
//!
//! Backpressure: each reply takes a slot until it is processed. While all slots are taken, nothing more is
//! read from the connection, so memory stays bounded.

use super::patience::{LOOK, Patience};
use bytes::Bytes;
use larder_core::{ChunkId, Error, NodeId, Result};
use larder_protocol::{ChunkCall, ChunkCallback, ChunkReply, SendingPause};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The most chunks of one device that are in memory: 16 MiB.
const SLOTS: usize = 16;

/// A connected device.
pub(super) struct Link {
    calls: UnboundedSender<ChunkCall>,
    /// The address of the device, as the server sees it.
    address: Option<IpAddr>,
    state: Mutex<LinkState>,
    slots: Arc<Semaphore>,
    /// The number of chunks that arrived for waiting calls.
    received: AtomicU64,
    /// The last call got no answer in time.
    is_stalled: AtomicBool,
}

#[derive(Default)]
struct LinkState {
    is_over: bool,
    pause: Option<SendingPause>,
    last_call: u32,
    /// The calls that are not answered completely.
    waiting: HashMap<u32, WaitingCall>,
}

/// A call that was sent to the device.
struct SentCall {
    number: u32,
    receiver: Receiver<ReceivedReply>,
}

struct WaitingCall {
    sender: Sender<ReceivedReply>,
    /// The number of chunks that were answered, and of those that were requested.
    count: usize,
    total: usize,
}

/// An answer, which takes a slot until it is dropped.
struct ReceivedReply {
    body: Bytes,
    _slot: OwnedSemaphorePermit,
}

impl Link {
    pub(super) fn new(calls: UnboundedSender<ChunkCall>, address: Option<IpAddr>) -> Self {
        let slots = Arc::new(Semaphore::new(SLOTS));
        let is_stalled = AtomicBool::new(false);
        let received = AtomicU64::new(0);
        Self { calls, address, state: Mutex::default(), slots, received, is_stalled }
    }

    /// Returns true if the device sends nothing for now.
    pub(super) fn is_paused(&self) -> bool {
        self.pause().is_some()
    }

    /// Returns the present pause of the device.
    pub(super) fn pause(&self) -> Option<SendingPause> {
        self.state.lock().pause
    }

    /// Returns true if other devices should be asked first, because this one does not respond.
    pub(super) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    /// Sets the pause of the device. It ends all calls. Returns true if a pause has begun or ended.
    pub(super) fn set_pause(&self, pause: Option<SendingPause>) -> bool {
        let mut state = self.state.lock();
        if pause.is_some() {
            state.waiting.clear();
        }
        std::mem::replace(&mut state.pause, pause).is_some() != pause.is_some()
    }

    /// Returns the address of the device, as the server sees it.
    pub(super) fn address(&self) -> Option<IpAddr> {
        self.address
    }

    /// Ends all calls, because the connection has ended.
    pub(super) fn end(&self) {
        let mut state = self.state.lock();
        state.is_over = true;
        state.waiting.clear();
    }

    /// Waits for a slot for the next answer.
    pub(super) async fn slot(&self) -> OwnedSemaphorePermit {
        self.slots.clone().acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Passes an answer to its call.
    ///
    /// # Errors
    /// `Invalid` for an answer that was not requested.
    pub(super) fn receive(&self, reply: ChunkReply, slot: OwnedSemaphorePermit) -> Result<()> {
        let mut state = self.state.lock();
        let last_call = state.last_call;
        let Some(waiting) = state.waiting.get_mut(&reply.number) else {
            // The call may have been cancelled while the device answered it.
            let is_known = reply.number <= last_call;
            return if is_known { Ok(()) } else { Err(unasked()) };
        };
        if reply.index as usize != waiting.count {
            return Err(unasked());
        }
        self.received.fetch_add(1, Ordering::Relaxed);
        waiting.count += 1;
        // Fails only if the call has just ended.
        drop(waiting.sender.send(ReceivedReply { body: reply.body, _slot: slot }));
        if waiting.count == waiting.total {
            state.waiting.remove(&reply.number);
        }
        Ok(())
    }

    /// Requests chunks of the device's file `node`. Calls `arrived` for each in order, with `None` if the
    /// device does not have it any more. The bodies are not verified.
    ///
    /// # Errors
    /// `Unavailable` if the device is paused, leaves, sends nothing for 30 s or needs more than two minutes,
    /// and soon after `is_over` returns true. If another call waits already, it fails after 5 s without an
    /// answer, or at once. Errors from `arrived`.
    pub(super) fn fetch(
        &self,
        node: NodeId,
        ids: &[ChunkId],
        is_over: &dyn Fn() -> bool,
        arrived: ChunkCallback<'_>,
    ) -> Result<()> {
        let call = self.begin(node, ids)?;
        let outcome = self.wait_for_all(&call, ids.len(), is_over, arrived);
        if outcome.is_err() && self.state.lock().waiting.remove(&call.number).is_some() {
            // Fails only if the connection has ended.
            drop(self.calls.send(ChunkCall { number: call.number, node, ids: Vec::new() }));
        }
        outcome
    }

    fn begin(&self, node: NodeId, ids: &[ChunkId]) -> Result<SentCall> {
        let (sender, receiver) = channel();
        let mut state = self.state.lock();
        if state.is_over || state.pause.is_some() {
            return Err(gone());
        }
        if self.is_stalled() && !state.waiting.is_empty() {
            // One call is enough to learn when it responds again.
            return Err(silent());
        }
        state.last_call += 1;
        let number = state.last_call;
        state.waiting.insert(number, WaitingCall { sender, count: 0, total: ids.len() });
        drop(state);
        self.calls.send(ChunkCall { number, node, ids: ids.to_vec() }).map_err(|_| gone())?;
        Ok(SentCall { number, receiver })
    }

    /// Returns true if no earlier call waits.
    fn is_first(&self, call: &SentCall) -> bool {
        self.state.lock().waiting.keys().all(|other| *other >= call.number)
    }

    fn wait_for_all(
        &self,
        call: &SentCall,
        count: usize,
        is_over: &dyn Fn() -> bool,
        arrived: ChunkCallback<'_>,
    ) -> Result<()> {
        let mut at = 0;
        let mut patience = Patience::new(self.received.load(Ordering::Relaxed));
        while at < count {
            // Checked before each chunk, too: the device sends all of them unless the call is cancelled.
            if is_over() {
                return Err(Error::unavailable("the request was cancelled"));
            }
            match call.receiver.recv_timeout(LOOK) {
                Ok(ReceivedReply { body, _slot }) => {
                    self.is_stalled.store(false, Ordering::Relaxed);
                    arrived(at, Some(body).filter(|body| !body.is_empty()))?;
                    at += 1;
                }
                Err(RecvTimeoutError::Disconnected) => return Err(gone()),
                Err(RecvTimeoutError::Timeout)
                    if patience.ends(self.received.load(Ordering::Relaxed), self.is_first(call)) =>
                {
                    self.is_stalled.store(true, Ordering::Relaxed);
                    return Err(silent());
                }
                Err(RecvTimeoutError::Timeout) => {}
            }
        }
        Ok(())
    }
}

fn gone() -> Error {
    Error::unavailable("the device that has the file is paused, or has left")
}

pub(super) fn silent() -> Error {
    Error::unavailable("the device that has the file does not respond")
}

fn unasked() -> Error {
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
        link.slots.clone().try_acquire_owned().expect("a slot is free")
    }

    #[test]
    fn a_call_gets_its_chunks_and_learns_what_is_gone() {
        let (link, mut calls) = link();
        let ids = [ChunkId([1; 32]), ChunkId([2; 32])];
        let device = link.clone();
        let answering = std::thread::spawn(move || {
            let ChunkCall { number, ids, .. } = calls.blocking_recv().expect("the call is sent");
            for (index, body) in [&b"a"[..], b""].into_iter().enumerate() {
                let reply = ChunkReply { number, index: index as u32, body: Bytes::from_static(body) };
                device.receive(reply, slot(&device)).expect("the answer was requested");
            }
            ids.len()
        });
        let mut bodies = Vec::new();
        let mut keep = |at, body| {
            bodies.push((at, body));
            Ok(())
        };
        link.fetch(NODE, &ids, &|| false, &mut keep).expect("the device answers");
        assert_eq!(bodies, [(0, Some(Bytes::from_static(b"a"))), (1, None)]);
        assert_eq!(answering.join().expect("no panic"), 2);
        assert_eq!(link.slots.available_permits(), SLOTS, "what was used is not in memory");
    }

    #[test]
    fn a_cancelled_call_takes_no_more_chunks() {
        let (link, mut calls) = link();
        let device = link.clone();
        let answering = std::thread::spawn(move || {
            let ChunkCall { number, .. } = calls.blocking_recv().expect("the call is sent");
            for index in 0..2 {
                let reply = ChunkReply { number, index, body: Bytes::from_static(b"a") };
                device.receive(reply, slot(&device)).expect("the answer was requested");
            }
            let cancelled = calls.blocking_recv().expect("the device learns of it");
            (cancelled.number == number, cancelled.ids.len())
        });
        let taken = Cell::new(0);
        let mut take = |_, _| {
            taken.set(taken.get() + 1);
            Ok(())
        };
        let ids = [1, 2, 3].map(|number| ChunkId([number; 32]));
        let asked = link.fetch(NODE, &ids, &|| taken.get() > 0, &mut take);
        assert_eq!(asked.expect_err("it was cancelled").kind(), ErrorKind::Unavailable);
        assert_eq!(taken.get(), 1);
        assert_eq!(answering.join().expect("no panic"), (true, 0));
    }

    #[test]
    fn chunks_that_were_not_requested_are_refused() {
        let (link, _calls) = link();
        let call = link.begin(NODE, &[ChunkId([1; 32])]).expect("the call begins");
        for (number, index) in [(call.number + 1, 0), (call.number, 1)] {
            let reply = ChunkReply { number, index, body: Bytes::new() };
            let refused = link.receive(reply, slot(&link)).expect_err("it was not requested");
            assert_eq!(refused.kind(), ErrorKind::Invalid);
        }
    }

    #[test]
    fn only_chunks_that_a_call_waits_for_are_a_sign_of_life() {
        let (link, _calls) = link();
        let call = link.begin(NODE, &[ChunkId([1; 32])]).expect("the call begins");
        for _ in 0..3 {
            let reply = ChunkReply { number: call.number, index: 0, body: Bytes::new() };
            link.receive(reply, slot(&link)).expect("the device may not know that the call has ended");
        }
        assert_eq!(link.received.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn only_one_call_waits_for_a_device_that_does_not_respond() {
        let (link, _calls) = link();
        let ids = [ChunkId([1; 32])];
        let [first, second] = [(); 2].map(|()| link.begin(NODE, &ids).expect("the call begins"));
        assert_eq!([&first, &second].map(|call| link.is_first(call)), [true, false]);
        link.is_stalled.store(true, Ordering::Relaxed);
        assert!(link.begin(NODE, &ids).is_err(), "others are refused");
        for call in [first, second] {
            link.state.lock().waiting.remove(&call.number);
        }
        assert!(link.begin(NODE, &ids).is_ok(), "it may respond again");
    }

    #[test]
    fn a_pause_and_a_lost_connection_end_all_calls() {
        let ends: [fn(&Link); 2] = [|link| _ = link.set_pause(Some(SendingPause { until: None })), Link::end];
        for end in ends {
            let (link, _calls) = link();
            let call = link.begin(NODE, &[ChunkId([1; 32])]).expect("the call begins");
            end(&link);
            let waited = link.wait_for_all(&call, 1, &|| false, &mut |_, _| Ok(()));
            assert_eq!(waited.expect_err("nothing will come").kind(), ErrorKind::Unavailable);
            assert!(link.begin(NODE, &[]).is_err(), "nor for later calls");
        }
    }
}
