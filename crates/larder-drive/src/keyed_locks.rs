//! Mutexes keyed by name. Used, for example, to limit each user to one large copy at a time.

use larder_core::{Result, stop};
use parking_lot::{Condvar, Mutex};
use std::collections::HashSet;
use std::time::Duration;

/// How often a waiting thread checks for cancellation.
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A set of mutexes, one per name.
#[derive(Default)]
pub struct KeyedLocks {
    locked: Mutex<HashSet<String>>,
    released: Condvar,
}

/// Guard for the lock on one name, released on drop.
pub struct KeyedLock<'a> {
    locks: &'a KeyedLocks,
    name: String,
}

impl KeyedLocks {
    /// Acquires the lock for `name`, blocking until it is free. Each name therefore keeps at most
    /// one thread busy, regardless of the number of requests.
    ///
    /// # Errors
    /// `Unavailable` if the request is canceled while waiting.
    pub fn lock(&self, name: &str) -> Result<KeyedLock<'_>> {
        let mut locked = self.locked.lock();
        while locked.contains(name) {
            stop::check()?;
            self.released.wait_for(&mut locked, CANCEL_CHECK_INTERVAL);
        }
        locked.insert(name.to_owned());
        Ok(KeyedLock {
            locks: self,
            name: name.to_owned(),
        })
    }

    /// Acquires the lock for `name` without blocking. Returns `None` if it is held.
    pub fn try_lock(&self, name: &str) -> Option<KeyedLock<'_>> {
        let is_free = self.locked.lock().insert(name.to_owned());
        is_free.then(|| KeyedLock {
            locks: self,
            name: name.to_owned(),
        })
    }

    /// Returns true if the lock for `name` is held.
    pub fn is_locked(&self, name: &str) -> bool {
        self.locked.lock().contains(name)
    }
}

impl Drop for KeyedLock<'_> {
    fn drop(&mut self) {
        self.locks.locked.lock().remove(&self.name);
        self.locks.released.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{ErrorKind, Stop};

    #[test]
    fn locks_are_per_name_and_waiting_can_be_canceled() {
        let locks = KeyedLocks::default();
        let first = locks.lock("ann").expect("the lock is free");
        drop(locks.lock("ben").expect("another name is not locked"));
        assert!(locks.is_locked("ann") && !locks.is_locked("ben"));
        assert!(locks.try_lock("ann").is_none() && locks.try_lock("ben").is_some());
        assert!(locks.is_locked("ann"), "a failed try_lock releases nothing");
        let stop = Stop::new();
        stop.set();
        let second = stop.scope(|| locks.lock("ann").map(drop));
        assert_eq!(
            second.expect_err("the wait is canceled").kind(),
            ErrorKind::Unavailable
        );
        drop(first);
        locks.lock("ann").expect("the first guard was dropped");
    }
}
