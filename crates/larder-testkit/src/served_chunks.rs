//! The chunks of the in-process test server. A test controls when they are sent.

use bytes::Bytes;
use larder_core::{ChunkId, Error, Result};
use larder_device_proto::{Cancel, ChunkCallback};
use parking_lot::{Condvar, Mutex};
use std::collections::HashMap;
use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

/// How often a call that is being held back checks whether it was canceled.
const CANCEL_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A callback that runs for each call, and makes it fail by returning an error.
pub type ChunkFault = Box<dyn FnMut() -> Result<()> + Send>;

/// A set of chunks whose delivery can be held back.
#[derive(Default)]
pub struct ServedChunks {
    /// Decides which calls fail as a whole. If `None`, no call fails.
    pub fault: Mutex<Option<ChunkFault>>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    bodies: HashMap<ChunkId, Bytes>,
    /// Chunks that are held back until they are released.
    held_back: Vec<ChunkId>,
    calls: Vec<Vec<ChunkId>>,
    sent: usize,
    is_shut_down: bool,
}

impl ServedChunks {
    /// Adds a chunk and returns its id.
    pub fn add(&self, body: Bytes) -> ChunkId {
        let id = ChunkId::from_body(&body);
        self.state.lock().bodies.insert(id, body);
        id
    }

    /// Removes and returns a chunk, to simulate data loss.
    pub fn lose(&self, id: &ChunkId) -> Option<Bytes> {
        self.state.lock().bodies.remove(id)
    }

    /// Returns true if the chunk is present.
    pub fn has(&self, id: &ChunkId) -> bool {
        self.state.lock().bodies.contains_key(id)
    }

    /// Holds these chunks back until [`ServedChunks::release`] is called.
    pub fn hold(&self, ids: &[ChunkId]) {
        self.state.lock().held_back.extend_from_slice(ids);
    }

    /// Sends all chunks that are held back.
    pub fn release(&self) {
        self.state.lock().held_back.clear();
        self.changed.notify_all();
    }

    /// Returns the chunk IDs requested by each call so far.
    pub fn calls(&self) -> Vec<Vec<ChunkId>> {
        self.state.lock().calls.clone()
    }

    /// Returns the number of chunks sent so far.
    pub fn sent(&self) -> usize {
        self.state.lock().sent
    }

    /// Cancels all current and future calls.
    pub(crate) fn shut_down(&self) {
        self.state.lock().is_shut_down = true;
        self.changed.notify_all();
    }

    /// Implements [`Origin::chunks`](larder_device_proto::Origin::chunks).
    pub(crate) fn send(
        &self,
        ids: &[ChunkId],
        cancel: &Cancel,
        on_chunk: ChunkCallback<'_>,
    ) -> Result<()> {
        self.state.lock().calls.push(ids.to_vec());
        self.fault.lock().as_mut().map_or(Ok(()), |fault| fault())?;
        let is_cancelled = || {
            let cancelled = pin!(cancel.cancelled());
            cancelled
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_ready()
        };
        for (index, id) in ids.iter().enumerate() {
            let mut state = self.state.lock();
            while state.held_back.contains(id) && !state.is_shut_down && !is_cancelled() {
                self.changed.wait_for(&mut state, CANCEL_POLL_INTERVAL);
            }
            if state.is_shut_down || is_cancelled() {
                return Err(Error::unavailable("the call was canceled"));
            }
            state.sent += 1;
            let body = state.bodies.get(id).cloned();
            drop(state);
            on_chunk(index, body)?;
        }
        Ok(())
    }
}
