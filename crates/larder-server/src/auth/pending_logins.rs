//! Pending log-ins: programs that ask for access, and log-ins with a provider, until a person has finished
//! them in a browser. Strangers can begin both, so their number is limited, and no address replaces the
//! pending log-ins of others.

use super::attempts::network;
use crate::system::Random;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Time limit for people to finish. Source: Nextcloud, which forgets the request of a client after this time.
const KEPT: Duration = Duration::from_secs(20 * 60);
/// The most entries, and the most from one address. New ones replace the oldest.
const ENTRIES_MAX: usize = 10_000;
const PER_ADDRESS_MAX: usize = 20;

/// Entries that wait, the oldest first.
pub(crate) struct PendingLogIns<T>(Mutex<Vec<Entry<T>>>);

struct Entry<T> {
    what: T,
    /// The network of the client.
    network: IpAddr,
    since: Instant,
}

impl<T> Default for PendingLogIns<T> {
    fn default() -> Self {
        Self(Mutex::new(Vec::new()))
    }
}

impl<T> Entry<T> {
    fn lasts(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.since) < KEPT
    }
}

impl<T> PendingLogIns<T> {
    /// Adds an entry of a client at `address`.
    pub(crate) fn add(&self, what: T, address: IpAddr, now: Instant) {
        let network = network(address);
        let mut entries = self.0.lock();
        entries.retain(|entry| entry.lasts(now));
        let is_near = |entry: &Entry<T>| entry.network == network;
        let near = entries.iter().filter(|entry| is_near(entry)).count();
        let oldest = if near >= PER_ADDRESS_MAX {
            entries.iter().position(is_near)
        } else {
            (entries.len() >= ENTRIES_MAX).then_some(0)
        };
        if let Some(oldest) = oldest {
            entries.remove(oldest);
        }
        entries.push(Entry { what, network, since: now });
    }

    /// Returns the first result of `look`, which gets one entry after the other.
    pub(crate) fn find<R>(&self, now: Instant, mut look: impl FnMut(&mut T) -> Option<R>) -> Option<R> {
        let mut entries = self.0.lock();
        entries.iter_mut().filter(|entry| entry.lasts(now)).find_map(|entry| look(&mut entry.what))
    }

    /// Removes the first entry that `fits`, and returns it.
    pub(crate) fn take(&self, now: Instant, fits: impl Fn(&T) -> bool) -> Option<T> {
        let mut entries = self.0.lock();
        let found = entries.iter().position(|entry| entry.lasts(now) && fits(&entry.what))?;
        Some(entries.remove(found).what)
    }
}

/// Returns a text that no one can guess, with letters that need no escape anywhere.
pub(crate) fn new_secret(random: Random) -> String {
    URL_SAFE_NO_PAD.encode(random.array::<32>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_address_replaces_what_others_began() {
        let pending = PendingLogIns::default();
        let now = Instant::now();
        let from = |last: u8| IpAddr::from([10, 0, 0, last]);
        pending.add(100, from(1), now);
        (0..=PER_ADDRESS_MAX).for_each(|number| pending.add(number, from(2), now));
        let has = |number: usize, now| pending.find(now, |own| (*own == number).then_some(())).is_some();
        assert_eq!([100, 0, 1].map(|number| has(number, now)), [true, false, true]);
        assert!(!has(100, now + KEPT));
        assert_eq!(pending.take(now, |own| *own == 100), Some(100));
        assert_eq!(pending.take(now, |own| *own == 100), None);
    }
}
