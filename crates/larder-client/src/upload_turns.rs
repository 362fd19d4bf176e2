//! Lets the projects of a device take turns uploading.
//!
//! The server reserves part of a user's memory budget for as long as an upload lasts. Many slow
//! uploads at once would take all of that budget, and the user's reads and listings would wait.
//!
//! The schedule is surplus round robin: a project that sends more than its share sits out turns.

use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The maximum number of large uploads at a time.
const MAX_UPLOADS: usize = 3;
/// An upload of up to this size needs no turn, so that a small save never waits for large files.
const SMALL_UPLOAD_BYTES: usize = 64 << 10;
/// While other projects are uploading, a turn ends with the chunk that reaches this size.
const SHARED_TURN_BYTES: usize = 1 << 20;

/// One project's place in the queue of a device's uploads.
pub(crate) struct UploadTurns {
    queue: Arc<Semaphore>,
    /// How many bytes the project has sent beyond [`SHARED_TURN_BYTES`] per turn.
    surplus_bytes: Mutex<usize>,
}

/// The right to send one request, until it is dropped.
pub(crate) struct Turn<'a> {
    /// The number of chunks to send.
    pub(crate) chunks: usize,
    _permit: Option<SemaphorePermit<'a>>,
}

impl Default for UploadTurns {
    fn default() -> Self {
        Self {
            queue: Arc::new(Semaphore::new(MAX_UPLOADS)),
            surplus_bytes: Mutex::default(),
        }
    }
}

impl UploadTurns {
    /// Returns the place of another project in the same queue.
    pub(crate) fn sibling(&self) -> Self {
        Self {
            queue: self.queue.clone(),
            surplus_bytes: Mutex::default(),
        }
    }

    /// Waits for a turn to send the first chunks of `bodies`.
    pub(crate) async fn wait(&self, bodies: &[Bytes]) -> Turn<'_> {
        if bodies.iter().map(Bytes::len).sum::<usize>() <= SMALL_UPLOAD_BYTES {
            return Turn {
                chunks: bodies.len(),
                _permit: None,
            };
        }

        // Sitting out takes no time unless others are waiting.
        let permit = loop {
            let permit = self
                .queue
                .acquire()
                .await
                .expect("the semaphore is never closed");
            let mut surplus_bytes = self.surplus_bytes.lock();
            if *surplus_bytes < SHARED_TURN_BYTES {
                break permit;
            }
            *surplus_bytes -= SHARED_TURN_BYTES;
        };

        let is_alone = self.queue.available_permits() == MAX_UPLOADS - 1;
        let mut chunks = 0;
        let mut bytes = 0;
        while chunks < bodies.len() && (is_alone || bytes < SHARED_TURN_BYTES) {
            bytes += bodies[chunks].len();
            chunks += 1;
        }

        *self.surplus_bytes.lock() += bytes.saturating_sub(SHARED_TURN_BYTES);
        Turn {
            chunks,
            _permit: Some(permit),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn large_uploads_take_turns_and_small_ones_go_ahead() {
        let uploads = UploadTurns::default();
        let film = vec![Bytes::from(vec![0; 256 << 10]); 32];
        let start = |bodies: &[Bytes]| uploads.wait(bodies).now_or_never();

        let running = [(); MAX_UPLOADS].map(|()| start(&film).expect("a turn is free"));
        assert_eq!(running.each_ref().map(|turn| turn.chunks), [32, 4, 4]);
        assert!(start(&film).is_none());
        assert!(start(&[Bytes::from("note")]).is_some());

        drop(running);
        assert!(start(&film).is_some());
    }

    #[test]
    fn a_project_with_a_head_start_lets_the_others_catch_up() {
        let early = UploadTurns::default();
        let late = early.sibling();
        let film = vec![Bytes::from(vec![0; 256 << 10]); 32];
        drop(early.wait(&film).now_or_never());

        let busy = early.sibling();
        let mut running = Vec::from([(); MAX_UPLOADS].map(|()| busy.wait(&film).now_or_never()));
        let mut waiting = [&early, &late].map(|project| Box::pin(project.wait(&film)));
        let mut poll = || waiting.each_mut().map(|turn| turn.now_or_never().is_some());
        assert_eq!(poll(), [false, false]);

        running.pop();
        assert_eq!(poll(), [false, true]);
    }
}
