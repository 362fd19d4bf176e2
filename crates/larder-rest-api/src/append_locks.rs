//! Lets one request at a time append to an upload.
//!
//! If a connection breaks, a client sends its next request while the server still waits for the rest of the
//! last one. So a new request ends the one before it, which first stores what has arrived.

use larder_core::{Error, Result};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedMutexGuard, watch};

/// The longest wait for an earlier request, which has to store what has arrived.
const WAIT: Duration = Duration::from_secs(30);

/// The requests that append to uploads at the moment, by upload.
#[derive(Default)]
pub(crate) struct AppendLocks(Mutex<HashMap<String, Requests>>);

/// The requests that append to one upload. All but one of them wait.
struct Requests {
    count: usize,
    /// The number of the newest one.
    newest: watch::Sender<u64>,
    /// Locked by the one that does not wait.
    lock: Arc<tokio::sync::Mutex<()>>,
}

/// The right of a request to append. Dropping it lets the next one begin.
pub(crate) struct AppendLock {
    request: QueuedRequest,
    _guard: OwnedMutexGuard<()>,
}

/// A request that appends to an upload, or waits for its turn.
struct QueuedRequest {
    locks: Arc<AppendLocks>,
    upload: String,
    number: u64,
    newest: watch::Receiver<u64>,
    lock: Arc<tokio::sync::Mutex<()>>,
}

impl AppendLocks {
    /// Ends the requests that append to `upload`, and returns once they have stored what has arrived.
    ///
    /// # Errors
    /// `Unavailable` after 30 s.
    pub(crate) async fn take(self: &Arc<Self>, upload: &str) -> Result<AppendLock> {
        let request = self.enter(upload);
        match tokio::time::timeout(WAIT, request.lock.clone().lock_owned()).await {
            Ok(guard) => Ok(AppendLock { request, _guard: guard }),
            Err(_) => Err(Error::unavailable("an earlier request still writes to this upload")),
        }
    }

    fn enter(self: &Arc<Self>, upload: &str) -> QueuedRequest {
        let mut all = self.0.lock();
        let requests = all.entry(upload.to_owned()).or_insert_with(|| Requests {
            count: 0,
            newest: watch::Sender::new(0),
            lock: Arc::default(),
        });
        requests.count += 1;
        requests.newest.send_modify(|newest| *newest += 1);
        let newest = requests.newest.subscribe();
        let number = *newest.borrow();
        let lock = requests.lock.clone();
        QueuedRequest { locks: self.clone(), upload: upload.to_owned(), number, newest, lock }
    }
}

impl AppendLock {
    /// Returns once a newer request waits for this one to end.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub(crate) async fn wait_for_newer(&mut self) {
        let number = self.request.number;
        // There is no error: the sender is in the list as long as this request is.
        let _ = self.request.newest.wait_for(|newest| *newest != number).await;
    }
}

impl Drop for QueuedRequest {
    fn drop(&mut self) {
        let mut all = self.locks.0.lock();
        if let Some(requests) = all.get_mut(&self.upload) {
            requests.count -= 1;
            if requests.count == 0 {
                all.remove(&self.upload);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_newest_request_ends_the_others() {
        let locks = Arc::new(AppendLocks::default());
        let mut first = locks.take("a").await.expect("no other request holds the lock");
        let other = locks.take("b").await.expect("another upload");
        let own = locks.clone();
        let second = tokio::spawn(async move { own.take("a").await.map(drop) });
        first.wait_for_newer().await;
        assert!(!second.is_finished());
        drop(first);
        second.await.expect("no panic").expect("the first one has ended");
        drop(other);
        assert!(locks.0.lock().is_empty());
    }
}
