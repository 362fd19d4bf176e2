//! A memory budget for request and response bodies. The budget only counts bytes, so the caller
//! must keep its `Reservation` for as long as it holds the buffers.

use crate::USER_SHARE_DIVISOR;
use bytes::Bytes;
use larder_core::{Error, Result};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The default limit on the memory held by all of a server's requests together, in bytes.
pub const DEFAULT_BUDGET_BYTES: usize = 256 << 20;
/// How long a request waits for memory before it fails.
const RESERVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Limits the memory held by requests. A single user gets at most a quarter of it. Clones share the
/// same budget.
///
/// A request reserves all the memory it may need before reading its body, because requests that
/// hold some memory while waiting for more could deadlock.
#[derive(Clone, Debug)]
pub struct MemoryBudget(Arc<Shares>);

#[derive(Debug)]
struct Shares {
    per_user_bytes: usize,
    shared: Arc<Semaphore>,
    users: Mutex<HashMap<Arc<str>, Arc<Semaphore>>>,
}

/// Bytes reserved for a request or its response. Dropping it returns them to the budget.
#[derive(Debug)]
pub struct Reservation {
    budget: MemoryBudget,
    user: Arc<str>,
    permits: Option<(OwnedSemaphorePermit, OwnedSemaphorePermit)>,
}

impl MemoryBudget {
    /// Creates a budget of `bytes`.
    pub fn new(bytes: usize) -> Self {
        let bytes = bytes.min(u32::MAX as usize);
        let per_user_bytes = bytes / USER_SHARE_DIVISOR;
        let shared = Arc::new(Semaphore::new(bytes));
        Self(Arc::new(Shares {
            per_user_bytes,
            shared,
            users: Mutex::default(),
        }))
    }

    /// Returns the number of free bytes.
    pub fn free_bytes(&self) -> usize {
        self.0.shared.available_permits()
    }

    /// Waits until `bytes` can be reserved. The amount is capped at one user's share.
    ///
    /// # Errors
    /// `Unavailable` if the memory does not become available within 30 s.
    pub(crate) async fn reservation(&self, user: &Arc<str>, bytes: usize) -> Result<Reservation> {
        let bytes = bytes.min(self.0.per_user_bytes) as u32;
        let mut reservation = Reservation {
            budget: self.clone(),
            user: user.clone(),
            permits: None,
        };
        let user_share = self
            .0
            .users
            .lock()
            .entry(user.clone())
            .or_insert_with(|| self.new_share())
            .clone();
        let acquire_permits = async {
            // Acquire from the user's share first, so that a user who has exhausted it does not tie
            // up shared memory while waiting.
            let user_share = user_share.acquire_many_owned(bytes).await?;
            Ok::<_, tokio::sync::AcquireError>((
                user_share,
                self.0.shared.clone().acquire_many_owned(bytes).await?,
            ))
        };
        match tokio::time::timeout(RESERVE_TIMEOUT, acquire_permits).await {
            Ok(Ok(permits)) => {
                reservation.permits = Some(permits);
                Ok(reservation)
            }
            _ => Err(Error::unavailable(
                "the server does not have enough free memory for this request",
            )),
        }
    }

    /// Returns the users that the budget keeps state for.
    #[cfg(test)]
    pub(crate) fn users(&self) -> Vec<Arc<str>> {
        self.0.users.lock().keys().cloned().collect()
    }

    fn new_share(&self) -> Arc<Semaphore> {
        Arc::new(Semaphore::new(self.0.per_user_bytes))
    }
}

impl Reservation {
    /// Returns all but `bytes` to the budget.
    pub fn shrink(&mut self, bytes: usize) {
        let Some((user_share, shared)) = &mut self.permits else {
            return;
        };
        for permit in [user_share, shared] {
            drop(permit.split(permit.num_permits().saturating_sub(bytes)));
        }
    }

    /// Wraps `bytes` in a buffer that keeps the reservation alive until the buffer's last clone is
    /// dropped.
    pub fn attach(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        Bytes::from_owner(ReservedBytes {
            bytes,
            _reservation: self.clone(),
        })
    }
}

/// A part of a response, with the reservation that covers it.
struct ReservedBytes {
    bytes: Bytes,
    _reservation: Arc<Reservation>,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Default for MemoryBudget {
    fn default() -> Self {
        Self::new(DEFAULT_BUDGET_BYTES)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.permits = None;
        let mut users = self.budget.0.users.lock();
        // If the map holds the only reference, none of the user's requests is holding or waiting
        // for memory.
        if users
            .get(&self.user)
            .is_some_and(|user_share| Arc::strong_count(user_share) == 1)
        {
            users.remove(&self.user);
        }
    }
}
