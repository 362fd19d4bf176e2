//! Logins that are waiting to be completed in a browser: applications that have requested access,
//! and logins through an identity provider. Anyone can start these, so their number is limited, and
//! a single address cannot evict other clients' pending logins.

use super::login_limiter::network;
use crate::system::Random;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// How long a user has to complete the login. Nextcloud expires a client's request after the same
/// time.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(20 * 60);
/// The maximum number of entries in total, and per address. New entries evict the oldest.
const MAX_ENTRIES: usize = 10_000;
const MAX_ENTRIES_PER_ADDRESS: usize = 20;

/// Pending logins, oldest first.
pub(crate) struct PendingLogins<T>(Mutex<Vec<Entry<T>>>);

struct Entry<T> {
    value: T,
    /// The network of the client.
    network: IpAddr,
    started_at: Instant,
}

impl<T> Default for PendingLogins<T> {
    fn default() -> Self {
        Self(Mutex::new(Vec::new()))
    }
}

impl<T> Entry<T> {
    fn is_live(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.started_at) < LOGIN_TIMEOUT
    }
}

impl<T> PendingLogins<T> {
    /// Adds a pending login for the client at `address`.
    pub(crate) fn add(&self, value: T, address: IpAddr, now: Instant) {
        let network = network(address);
        let mut entries = self.0.lock();
        entries.retain(|entry| entry.is_live(now));

        let is_same_network = |entry: &Entry<T>| entry.network == network;
        let same_network_count = entries
            .iter()
            .filter(|entry| is_same_network(entry))
            .count();
        let oldest = if same_network_count >= MAX_ENTRIES_PER_ADDRESS {
            entries.iter().position(is_same_network)
        } else if entries.len() >= MAX_ENTRIES {
            Some(0)
        } else {
            None
        };
        if let Some(oldest) = oldest {
            entries.remove(oldest);
        }

        entries.push(Entry {
            value,
            network,
            started_at: now,
        });
    }

    /// Calls `visit` on each unexpired entry in turn, and returns the first result that is not
    /// `None`.
    pub(crate) fn find<R>(
        &self,
        now: Instant,
        mut visit: impl FnMut(&mut T) -> Option<R>,
    ) -> Option<R> {
        let mut entries = self.0.lock();
        entries
            .iter_mut()
            .filter(|entry| entry.is_live(now))
            .find_map(|entry| visit(&mut entry.value))
    }

    /// Removes and returns the first entry for which `matches` returns true.
    pub(crate) fn take(&self, now: Instant, matches: impl Fn(&T) -> bool) -> Option<T> {
        let mut entries = self.0.lock();
        let index = entries
            .iter()
            .position(|entry| entry.is_live(now) && matches(&entry.value))?;
        Some(entries.remove(index).value)
    }
}

/// Returns an unguessable secret made of characters that never need escaping.
pub(crate) fn new_secret(random: Random) -> String {
    URL_SAFE_NO_PAD.encode(random.array::<32>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_cannot_evict_other_logins() {
        let pending = PendingLogins::default();
        let now = Instant::now();
        let from = |last: u8| IpAddr::from([10, 0, 0, last]);
        pending.add(100, from(1), now);
        (0..=MAX_ENTRIES_PER_ADDRESS).for_each(|number| pending.add(number, from(2), now));
        let has = |number: usize, now| {
            pending
                .find(now, |value| (*value == number).then_some(()))
                .is_some()
        };
        assert_eq!(
            [100, 0, 1].map(|number| has(number, now)),
            [true, false, true]
        );
        assert!(!has(100, now + LOGIN_TIMEOUT));
        assert_eq!(pending.take(now, |value| *value == 100), Some(100));
        assert_eq!(pending.take(now, |value| *value == 100), None);
    }
}
