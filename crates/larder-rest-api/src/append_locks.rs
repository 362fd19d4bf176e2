//! Ensures that only one request at a time appends to an upload.
//!
//! When a connection breaks, the client sends its next request while the server is still waiting
//! for the rest of the previous one. A new request therefore preempts the previous one, which first
//! stores the data that it has received.

use larder_core::{Error, Result};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedMutexGuard, watch};

/// How long to wait for an earlier request to store the data that it has received.
const PREEMPT_TIMEOUT: Duration = Duration::from_secs(30);

/// The requests that are currently appending, keyed by upload.
#[derive(Default)]
pub(crate) struct AppendLocks(Mutex<HashMap<String, UploadRequests>>);

/// The requests for one upload. One of them is appending, and the rest are waiting.
struct UploadRequests {
    count: usize,
    /// Sequence number of the newest request.
    newest: watch::Sender<u64>,
    /// Held by the request that is appending.
    lock: Arc<tokio::sync::Mutex<()>>,
}

/// A guard that allows a request to append. Dropping it lets the next request start.
pub(crate) struct AppendLock {
    request: QueuedRequest,
    _guard: OwnedMutexGuard<()>,
}

/// A request that is appending to an upload, or waiting to do so.
struct QueuedRequest {
    locks: Arc<AppendLocks>,
    upload_id: String,
    sequence_number: u64,
    newest: watch::Receiver<u64>,
    lock: Arc<tokio::sync::Mutex<()>>,
}

impl AppendLocks {
    /// Preempts any other requests appending to `upload_id`, and acquires the lock once they have
    /// stored their data.
    ///
    /// # Errors
    /// `Unavailable` after 30 s.
    pub(crate) async fn acquire(self: &Arc<Self>, upload_id: &str) -> Result<AppendLock> {
        // Clients may write a UUID in either case.
        let request = self.enqueue(&upload_id.to_ascii_lowercase());
        match tokio::time::timeout(PREEMPT_TIMEOUT, request.lock.clone().lock_owned()).await {
            Ok(guard) => Ok(AppendLock {
                request,
                _guard: guard,
            }),
            Err(_) => Err(Error::unavailable(
                "an earlier request is still writing to this upload",
            )),
        }
    }

    fn enqueue(self: &Arc<Self>, upload_id: &str) -> QueuedRequest {
        let mut uploads = self.0.lock();
        let requests = uploads
            .entry(upload_id.to_owned())
            .or_insert_with(|| UploadRequests {
                count: 0,
                newest: watch::Sender::new(0),
                lock: Arc::default(),
            });
        requests.count += 1;
        requests.newest.send_modify(|newest| *newest += 1);
        let newest = requests.newest.subscribe();
        let sequence_number = *newest.borrow();
        let lock = requests.lock.clone();
        QueuedRequest {
            locks: self.clone(),
            upload_id: upload_id.to_owned(),
            sequence_number,
            newest,
            lock,
        }
    }
}

impl AppendLock {
    /// Completes when a newer request is waiting for this one to stop.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub(crate) async fn wait_for_newer(&mut self) {
        let number = self.request.sequence_number;
        // Cannot fail, because the sender stays in the map as long as this request exists.
        let _ = self
            .request
            .newest
            .wait_for(|newest| *newest != number)
            .await;
    }
}

impl Drop for QueuedRequest {
    fn drop(&mut self) {
        let mut uploads = self.locks.0.lock();
        if let Some(requests) = uploads.get_mut(&self.upload_id) {
            requests.count -= 1;
            if requests.count == 0 {
                uploads.remove(&self.upload_id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn newest_request_preempts_the_others() {
        let locks = Arc::new(AppendLocks::default());
        let mut first = locks
            .acquire("a")
            .await
            .expect("no other request holds the lock");
        let other = locks.acquire("b").await.expect("another upload");
        let shared_locks = locks.clone();
        let second = tokio::spawn(async move { shared_locks.acquire("a").await.map(drop) });
        first.wait_for_newer().await;
        assert!(!second.is_finished());
        drop(first);
        second
            .await
            .expect("no panic")
            .expect("the first request has finished");
        drop(other);
        assert!(locks.0.lock().is_empty());
    }
}
