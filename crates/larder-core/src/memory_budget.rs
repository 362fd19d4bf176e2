//! Limits the memory that many tasks hold together. A budget only counts bytes, so the caller must
//! keep its [`Reservation`] for as long as it holds the buffers.

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};

/// The size of the default budget, which a server uses for all of its requests together.
const DEFAULT_BYTES: usize = 256 << 20;

/// A limit in bytes. Clones refer to the same budget.
///
/// # Examples
/// ```rust
/// use larder_core::MemoryBudget;
///
/// let budget = MemoryBudget::new(100);
/// let upload = budget.share("ann", 25).try_reserve(20);
/// assert_eq!(budget.free_bytes(), 80);
///
/// assert!(budget.share("ann", 25).try_reserve(20).is_none());
/// drop(upload);
/// assert!(budget.share("ann", 25).try_reserve(20).is_some());
/// ```
#[derive(Clone, Debug)]
pub struct MemoryBudget(Arc<Account>);

/// Reserved bytes. Dropping the reservation returns them to the budget.
#[derive(Debug)]
pub struct Reservation {
    claim: Claim,
    /// For a reservation in a share, the same bytes in the whole budget.
    parent_claim: Option<Claim>,
}

impl MemoryBudget {
    /// Creates a budget of `max_bytes`.
    pub fn new(max_bytes: usize) -> Self {
        Self(Account::new(max_bytes, None))
    }

    /// Returns the part of this budget that one user may use. A reservation in the share counts
    /// toward both limits. All calls for a user return the same share while it is in use.
    ///
    /// # Panics
    /// If this budget is itself a share.
    pub fn share(&self, user: &str, max_bytes: usize) -> Self {
        assert!(self.0.parent.is_none(), "shares cannot be nested");
        let mut shares = self.0.shares.lock();
        if let Some(share) = shares.get(user).and_then(Weak::upgrade) {
            return Self(share);
        }

        let user: Arc<str> = user.into();
        let share = Account::new(max_bytes, Some((self.0.clone(), user.clone())));
        shares.insert(user, Arc::downgrade(&share));
        Self(share)
    }

    /// Returns the limit.
    pub fn max_bytes(&self) -> usize {
        self.0.max_bytes
    }

    /// Returns the sum of all reservations.
    pub fn used_bytes(&self) -> usize {
        self.0.state.lock().used_bytes
    }

    /// Returns the number of bytes that are left below the limit.
    pub fn free_bytes(&self) -> usize {
        self.max_bytes().saturating_sub(self.used_bytes())
    }

    /// Returns a reservation of no bytes, which can grow later.
    pub fn empty_reservation(&self) -> Reservation {
        Reservation::empty(&self.0)
    }

    /// Reserves `bytes`, or returns `None` if they are not available now.
    pub fn try_reserve(&self, bytes: usize) -> Option<Reservation> {
        let mut reservation = self.empty_reservation();
        if reservation.grow_to(bytes) {
            Some(reservation)
        } else {
            None
        }
    }

    /// Waits until `bytes` are available, and reserves them. The amount is capped at the limit.
    /// Callers are served in order of arrival, so that small reservations cannot starve a large
    /// one.
    pub async fn reserve(&self, bytes: usize) -> Reservation {
        let bytes = bytes.min(self.max_bytes());
        let mut reservation = self.empty_reservation();

        // The share comes first, so that a user who has exhausted it does not tie up the memory of
        // others while waiting.
        reservation.claim.wait_for(bytes).await;
        if let Some(parent_claim) = &mut reservation.parent_claim {
            parent_claim.wait_for(bytes).await;
        }
        reservation
    }
}

impl Default for MemoryBudget {
    fn default() -> Self {
        Self::new(DEFAULT_BYTES)
    }
}

impl Reservation {
    fn empty(account: &Arc<Account>) -> Self {
        Self {
            claim: Claim::new(account),
            parent_claim: account
                .parent
                .as_ref()
                .map(|(parent, _)| Claim::new(parent)),
        }
    }

    /// Returns an empty reservation of the same budget.
    pub fn new_empty(&self) -> Self {
        Self::empty(&self.claim.account)
    }

    /// Returns the size of the reservation.
    pub fn bytes(&self) -> usize {
        self.claim.bytes
    }

    /// Grows the reservation to at least `bytes`. Returns false if they are not available.
    pub fn grow_to(&mut self, bytes: usize) -> bool {
        let old_bytes = self.bytes();
        if !self.claim.grow_to(bytes) {
            return false;
        }

        let Some(parent_claim) = &mut self.parent_claim else {
            return true;
        };
        let has_grown = parent_claim.grow_to(bytes);
        if !has_grown {
            self.claim.set(old_bytes);
        }
        has_grown
    }

    /// Returns all but `bytes` to the budget.
    pub fn shrink(&mut self, bytes: usize) {
        self.set(bytes.min(self.bytes()));
    }

    /// Sets the reservation to `bytes`, even if that exceeds the limit.
    pub fn set(&mut self, bytes: usize) {
        self.claim.set(bytes);
        if let Some(parent_claim) = &mut self.parent_claim {
            parent_claim.set(bytes);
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

/// A buffer, with the reservation that covers it.
struct ReservedBytes {
    bytes: Bytes,
    _reservation: Arc<Reservation>,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A single limit: a whole budget, or one share of it.
#[derive(Debug)]
struct Account {
    max_bytes: usize,
    state: Mutex<State>,
    /// For a share, the whole budget and the share's user.
    parent: Option<(Arc<Account>, Arc<str>)>,
    shares: Mutex<HashMap<Arc<str>, Weak<Account>>>,
}

#[derive(Debug, Default)]
struct State {
    used_bytes: usize,
    /// The waiting claims by ticket, which is their order of arrival.
    waiters: BTreeMap<u64, Waiter>,
    next_ticket: u64,
}

#[derive(Debug)]
struct Waiter {
    bytes: usize,
    waker: Waker,
}

impl Account {
    fn new(max_bytes: usize, parent: Option<(Arc<Account>, Arc<str>)>) -> Arc<Self> {
        Arc::new(Self {
            max_bytes,
            state: Mutex::default(),
            parent,
            shares: Mutex::default(),
        })
    }

    fn fits(&self, state: &State, bytes: usize) -> bool {
        bytes <= self.max_bytes.saturating_sub(state.used_bytes)
    }

    /// Grants free bytes to the waiters at the front of the queue. They do not take the bytes
    /// themselves, because a task that is not being polled would then block the queue.
    fn serve_waiters(&self, mut state: MutexGuard<'_, State>) {
        let mut served = Vec::new();
        while let Some((_, next)) = state.waiters.first_key_value()
            && self.fits(&state, next.bytes)
        {
            let (_, waiter) = state.waiters.pop_first().expect("there is a waiter");
            state.used_bytes += waiter.bytes;
            served.push(waiter.waker);
        }

        drop(state);
        for waker in served {
            waker.wake();
        }
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        let Some((parent, user)) = &self.parent else {
            return;
        };

        // `share` may already have replaced this dying share with a live one, which must stay.
        let mut shares = parent.shares.lock();
        if shares
            .get(user)
            .is_some_and(|share| share.strong_count() == 0)
        {
            shares.remove(user);
        }
    }
}

/// The bytes that a reservation holds in one account, or is waiting for.
#[derive(Debug)]
struct Claim {
    account: Arc<Account>,
    bytes: usize,
    /// Set while waiting. The bytes have been granted once the ticket has left the queue.
    ticket: Option<u64>,
}

impl Claim {
    fn new(account: &Arc<Account>) -> Self {
        Self {
            account: account.clone(),
            bytes: 0,
            ticket: None,
        }
    }

    fn grow_to(&mut self, bytes: usize) -> bool {
        if bytes <= self.bytes {
            return true;
        }

        let extra_bytes = bytes - self.bytes;
        let mut state = self.account.state.lock();
        if !state.waiters.is_empty() || !self.account.fits(&state, extra_bytes) {
            return false;
        }
        state.used_bytes += extra_bytes;
        self.bytes = bytes;
        true
    }

    fn set(&mut self, bytes: usize) {
        if bytes == self.bytes {
            return;
        }

        let mut state = self.account.state.lock();
        state.used_bytes = state.used_bytes - self.bytes + bytes;
        self.bytes = bytes;
        self.account.serve_waiters(state);
    }

    /// Waits until this empty claim has been granted `bytes`.
    async fn wait_for(&mut self, bytes: usize) {
        if self.grow_to(bytes) {
            return;
        }

        let ticket = self.enqueue(bytes);
        poll_fn(|context| {
            let mut state = self.account.state.lock();
            let Some(waiter) = state.waiters.get_mut(&ticket) else {
                return Poll::Ready(());
            };
            waiter.waker.clone_from(context.waker());
            Poll::Pending
        })
        .await;
        self.ticket = None;
    }

    fn enqueue(&mut self, bytes: usize) -> u64 {
        let mut state = self.account.state.lock();
        let ticket = state.next_ticket;
        state.next_ticket += 1;
        // `wait_for` replaces this placeholder with the task's waker.
        let waker = Waker::noop().clone();
        state.waiters.insert(ticket, Waiter { bytes, waker });
        self.bytes = bytes;
        self.ticket = Some(ticket);

        // Memory may have been released since the caller found too little.
        self.account.serve_waiters(state);
        ticket
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.bytes == 0 {
            return;
        }

        let mut state = self.account.state.lock();
        let canceled = match self.ticket {
            Some(ticket) => state.waiters.remove(&ticket),
            None => None,
        };
        let was_granted = canceled.is_none();
        if was_granted {
            state.used_bytes -= self.bytes;
        }
        self.account.serve_waiters(state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::Pin;
    use std::task::{Context, Wake};
    use std::thread::{self, Thread};

    struct Unpark(Thread);

    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    fn poll<F: Future>(future: &mut Pin<Box<F>>) -> Poll<F::Output> {
        let waker = Waker::from(Arc::new(Unpark(thread::current())));
        future.as_mut().poll(&mut Context::from_waker(&waker))
    }

    #[test]
    fn a_reservation_must_fit_both_its_share_and_the_budget() {
        let budget = MemoryBudget::new(10);
        let anns = budget.share("ann", 8).try_reserve(6).expect("it fits");
        assert!(budget.share("ann", 8).try_reserve(3).is_none());

        let ben = budget.share("ben", 8);
        let mut bens = ben.try_reserve(4).expect("it fits");
        assert!(!bens.grow_to(5));
        assert_eq!((bens.bytes(), ben.used_bytes()), (4, 4));

        drop((anns, bens, ben));
        assert_eq!(budget.used_bytes(), 0);
        assert!(budget.0.shares.lock().is_empty());
    }

    #[test]
    fn an_overdrawn_budget_grants_nothing() {
        let budget = MemoryBudget::new(10);
        let mut reservation = budget.empty_reservation();
        reservation.set(15);
        assert!(budget.try_reserve(1).is_none() && budget.try_reserve(0).is_some());

        reservation.shrink(9);
        assert!(budget.try_reserve(1).is_some());
    }

    #[test]
    fn waiters_are_served_in_order_even_if_they_are_not_polled() {
        let budget = MemoryBudget::new(10);
        let held = budget.try_reserve(5);
        let [mut large, mut small] = [8, 2].map(|bytes| Box::pin(budget.reserve(bytes)));
        assert!(poll(&mut large).is_pending() && poll(&mut small).is_pending());

        drop(held);
        assert!(poll(&mut small).is_ready());
        assert_eq!(budget.used_bytes(), 8);
        drop(large);
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn a_canceled_waiter_frees_its_share_and_makes_way() {
        let budget = MemoryBudget::new(10);
        let _held = budget.try_reserve(5);
        let ann = budget.share("ann", 10);
        let [mut large, mut small] = [8, 2].map(|bytes| Box::pin(ann.reserve(bytes)));
        assert!(poll(&mut large).is_pending() && poll(&mut small).is_pending());

        drop(large);
        assert!(poll(&mut small).is_ready());
        assert_eq!((ann.used_bytes(), budget.used_bytes()), (0, 5));
    }

    #[test]
    fn competing_threads_stay_within_the_limit_and_all_finish() {
        fn compete(budget: &MemoryBudget, user: &str) {
            for round in 0..200 {
                let share = budget.share(user, 7);
                let mut waiting = Box::pin(share.reserve(round % 9));
                let _reservation = loop {
                    match poll(&mut waiting) {
                        Poll::Ready(reservation) => break reservation,
                        Poll::Pending => thread::park(),
                    }
                };
                thread::yield_now();
                assert!(share.used_bytes() <= 7 && budget.used_bytes() <= 10);
            }
        }

        let budget = MemoryBudget::new(10);
        thread::scope(|scope| {
            for user in ["ann", "ann", "ben", "ben"] {
                scope.spawn(|| compete(&budget, user));
            }
        });
        assert_eq!(budget.used_bytes(), 0);
        assert!(budget.0.shares.lock().is_empty());
    }
}
