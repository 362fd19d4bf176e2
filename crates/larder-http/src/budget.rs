//! Memory budget for the bodies of requests and responses. It only counts bytes: a caller keeps the
//! `Reservation` for as long as it has the buffers.

use crate::SHARES;
use bytes::Bytes;
use larder_core::{Error, Result};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Bytes that the requests of a server may hold in total.
pub const BODIES_MAX_BYTES: usize = 256 << 20;
/// The longest wait for free bytes.
const WAIT: Duration = Duration::from_secs(30);

/// Memory that requests may hold. One user gets at most a quarter of it. Clones share the budget.
///
/// A request reserves all the memory that it may need before it reads its body. Requests that held some bytes
/// and waited for more could deadlock.
#[derive(Clone, Debug)]
pub struct MemoryBudget(Arc<Shares>);

#[derive(Debug)]
struct Shares {
    own_bytes: usize,
    all: Arc<Semaphore>,
    users: Mutex<HashMap<Arc<str>, Arc<Semaphore>>>,
}

/// Bytes reserved for a request or its response. Dropping it returns them to the budget.
#[derive(Debug)]
pub struct Reservation {
    budget: MemoryBudget,
    user: Arc<str>,
    held: Option<(OwnedSemaphorePermit, OwnedSemaphorePermit)>,
}

impl MemoryBudget {
    /// Creates a budget of `bytes`.
    pub fn new(bytes: usize) -> Self {
        let bytes = bytes.min(u32::MAX as usize);
        let own_bytes = bytes / SHARES;
        let all = Arc::new(Semaphore::new(bytes));
        Self(Arc::new(Shares { own_bytes, all, users: Mutex::default() }))
    }

    /// Returns the number of free bytes.
    pub fn free_bytes(&self) -> usize {
        self.0.all.available_permits()
    }

    /// Waits for `bytes`, or for the whole share of a user if that is less.
    ///
    /// # Errors
    /// `Unavailable` if they do not become free within 30 s.
    pub(crate) async fn room(&self, user: &Arc<str>, bytes: usize) -> Result<Reservation> {
        let bytes = bytes.min(self.0.own_bytes) as u32;
        let mut room = Reservation { budget: self.clone(), user: user.clone(), held: None };
        let own = self.0.users.lock().entry(user.clone()).or_insert_with(|| self.share()).clone();
        let wait = async {
            // The user's share first: a user who has used it up must not hold bytes that other users need.
            let own = own.acquire_many_owned(bytes).await?;
            Ok::<_, tokio::sync::AcquireError>((own, self.0.all.clone().acquire_many_owned(bytes).await?))
        };
        match tokio::time::timeout(WAIT, wait).await {
            Ok(Ok(held)) => {
                room.held = Some(held);
                Ok(room)
            }
            _ => Err(Error::unavailable("the server has no free memory for this request")),
        }
    }

    /// Returns the users that the budget keeps state for.
    #[cfg(test)]
    pub(crate) fn users(&self) -> Vec<Arc<str>> {
        self.0.users.lock().keys().cloned().collect()
    }

    fn share(&self) -> Arc<Semaphore> {
        Arc::new(Semaphore::new(self.0.own_bytes))
    }
}

impl Reservation {
    /// Returns all but `bytes` to the budget.
    pub fn shrink(&mut self, bytes: usize) {
        let Some((own, all)) = &mut self.held else { return };
        for permit in [own, all] {
            drop(permit.split(permit.num_permits().saturating_sub(bytes)));
        }
    }

    /// Returns `bytes` as a buffer that keeps the reservation until its last clone is dropped.
    pub fn hold(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        Bytes::from_owner(ReservedBytes { bytes, _room: self.clone() })
    }
}

/// A part of a response, with the reservation that covers it.
struct ReservedBytes {
    bytes: Bytes,
    _room: Arc<Reservation>,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Default for MemoryBudget {
    fn default() -> Self {
        Self::new(BODIES_MAX_BYTES)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.held = None;
        let mut users = self.budget.0.users.lock();
        // A count of 1 is the map's own: no request of the user holds bytes or waits for them.
        if users.get(&self.user).is_some_and(|own| Arc::strong_count(own) == 1) {
            users.remove(&self.user);
        }
    }
}
