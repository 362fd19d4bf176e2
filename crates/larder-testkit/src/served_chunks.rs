//! The chunks of a server in the test process. A test decides when they are sent.

use bytes::Bytes;
use larder_core::{ChunkId, Error, Result};
use larder_protocol::{Cancel, ChunkCallback};
use parking_lot::{Condvar, Mutex};
use std::collections::HashMap;
use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

/// How often a call that is held back checks whether it was cancelled.
const LOOK: Duration = Duration::from_millis(10);

/// Returns the error for each call that fails.
pub type ChunkFault = Box<dyn FnMut() -> Result<()> + Send>;

/// Chunks that can be held back.
#[derive(Default)]
pub struct ServedChunks {
    /// Decides which calls fail as a whole; `None` if all work.
    pub fault: Mutex<Option<ChunkFault>>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    bodies: HashMap<ChunkId, Bytes>,
    /// Chunks that are not sent for now.
    held: Vec<ChunkId>,
    calls: Vec<Vec<ChunkId>>,
    sent: usize,
    ended: bool,
}

impl ServedChunks {
    /// Adds a chunk and returns its id.
    pub fn add(&self, body: Bytes) -> ChunkId {
        let id = ChunkId::from_body(&body);
        self.state.lock().bodies.insert(id, body);
        id
    }

    /// Loses a chunk, and returns it.
    pub fn lose(&self, id: &ChunkId) -> Option<Bytes> {
        self.state.lock().bodies.remove(id)
    }

    /// Returns true if it has a chunk.
    pub fn has(&self, id: &ChunkId) -> bool {
        self.state.lock().bodies.contains_key(id)
    }

    /// Does not send these chunks until [`ServedChunks::release`].
    pub fn hold(&self, ids: &[ChunkId]) {
        self.state.lock().held.extend_from_slice(ids);
    }

    /// Sends all chunks that are held back.
    pub fn release(&self) {
        self.state.lock().held.clear();
        self.changed.notify_all();
    }

    /// Returns the chunks of each call so far.
    pub fn calls(&self) -> Vec<Vec<ChunkId>> {
        self.state.lock().calls.clone()
    }

    /// Returns the number of chunks sent so far.
    pub fn sent(&self) -> usize {
        self.state.lock().sent
    }

    /// Ends all calls.
    pub(crate) fn end(&self) {
        self.state.lock().ended = true;
        self.changed.notify_all();
    }

    /// Carries out a call of [`Origin::chunks`](larder_protocol::Origin::chunks).
    pub(crate) fn send(&self, ids: &[ChunkId], cancel: &Cancel, arrived: ChunkCallback<'_>) -> Result<()> {
        self.state.lock().calls.push(ids.to_vec());
        self.fault.lock().as_mut().map_or(Ok(()), |fault| fault())?;
        let is_cancelled = || {
            let cancelled = pin!(cancel.cancelled());
            cancelled.poll(&mut Context::from_waker(Waker::noop())).is_ready()
        };
        for (at, id) in ids.iter().enumerate() {
            let mut state = self.state.lock();
            while state.held.contains(id) && !state.ended && !is_cancelled() {
                self.changed.wait_for(&mut state, LOOK);
            }
            if state.ended || is_cancelled() {
                return Err(Error::unavailable("the call was cancelled"));
            }
            state.sent += 1;
            let body = state.bodies.get(id).cloned();
            drop(state);
            arrived(at, body)?;
        }
        Ok(())
    }
}
