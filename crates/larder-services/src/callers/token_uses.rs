//! Records when tokens and sessions are used. Remembers when that was done last, so that most requests write
//! nothing.

use super::Callers;
use crate::callers::Caller;
use crate::records::{BrowserSession, LastUse, Precondition, RecordChanges, Token, Versioned};
use larder_core::{DAY_NS, Result, Timestamp};
use larder_store::Durability;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;

/// The shortest time between two notes about a token.
const PAUSE: Duration = Duration::from_secs(60);
/// The most tokens that are remembered. Beyond it all are forgotten, which costs one write for each.
const TOKENS_MAX: usize = 4096;
/// How long a session lasts without use.
const UNUSED_NS: i64 = 30 * DAY_NS;

/// The times of the last notes, by the key of the token.
#[derive(Default)]
pub(crate) struct TokenUses(Mutex<HashMap<Vec<u8>, Duration>>);

impl TokenUses {
    /// Returns true if the use of a token should be noted. `now` is the time since the machine started.
    pub(crate) fn is_due(&self, token: &[u8], now: Duration) -> bool {
        self.0.lock().get(token).is_none_or(|noted| now.saturating_sub(*noted) >= PAUSE)
    }

    /// Returns true if the caller should note the use now. Then no other caller does for a minute.
    pub(crate) fn claim(&self, token: &[u8], now: Duration) -> bool {
        let mut noted = self.0.lock();
        if noted.get(token).is_some_and(|noted| now.saturating_sub(*noted) < PAUSE) {
            return false;
        }
        if noted.len() >= TOKENS_MAX {
            noted.clear();
        }
        noted.insert(token.to_vec(), now);
        true
    }
}

impl Callers {
    /// Returns true if the recorded use of the caller's token or session is more than a minute old. This is
    /// cheap enough for each request.
    pub fn is_use_due(&self, caller: &Caller) -> bool {
        caller.noted_key().is_some_and(|key| self.token_uses.is_due(key, self.clock.monotonic()))
    }

    /// Records the use of the caller's token or session, at most once a minute. A failure is only logged.
    pub fn note_use(&self, caller: &Caller) {
        let Some(key) = caller.noted_key() else { return };
        if !self.token_uses.claim(key, self.clock.monotonic()) {
            return;
        }
        let last = LastUse {
            key: key.to_vec(),
            at: self.clock.now(),
            address: caller.address(),
            client: caller.client.as_ref().map(|client| client.name.clone()).unwrap_or_default(),
        };
        let is_token = caller.token().is_some();
        let stored = if is_token { self.store_use(&last) } else { self.store_session_use(&last) };
        if let Err(error) = stored {
            tracing::debug!(%error, user = caller.user.as_str(), "use of a token not recorded");
        }
    }

    fn store_use(&self, last: &LastUse) -> Result<()> {
        let Some(token): Option<Versioned<Token>> = self.records.find(&last.key)? else { return Ok(()) };
        let mut changes = RecordChanges::default();
        // If the token is removed meanwhile, nothing of it must stay.
        changes.expect(&token);
        changes.put(last, Precondition::Any);
        self.records.apply(changes, Durability::Process)
    }

    /// Records the last use of a session, and extends its lifetime.
    ///
    /// # Errors
    /// `Conflict` if it ends meanwhile; errors of the catalog.
    fn store_session_use(&self, last: &LastUse) -> Result<()> {
        let Some(kept): Option<Versioned<BrowserSession>> = self.records.find(&last.key)? else {
            return Ok(());
        };
        let mut changes = RecordChanges::default();
        let until = self.end_without_use();
        // Each write of this record invalidates the access cache, so it happens at most once a day. A session
        // that began while the clock was ahead gets an earlier end.
        if kept.record.is_brief || until.0.abs_diff(kept.record.until.0) < DAY_NS.unsigned_abs() {
            changes.expect(&kept);
        } else {
            changes.put(&BrowserSession { until, ..kept.record }, Precondition::Version(kept.version));
        }
        changes.put(last, Precondition::Any);
        self.records.apply(changes, Durability::Process)
    }

    /// Returns when a session ends that is used now, and never again.
    pub(crate) fn end_without_use(&self) -> Timestamp {
        Timestamp(self.records.latest_now().0.saturating_add(UNUSED_NS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_use_is_due_once_a_minute() {
        let uses = TokenUses::default();
        let at = |secs: u64| Duration::from_secs(1000 + secs);
        assert!(uses.is_due(b"a", at(0)) && uses.claim(b"a", at(0)));
        assert!(!uses.is_due(b"a", at(59)) && !uses.claim(b"a", at(59)));
        assert!(uses.claim(b"b", at(59)));
        assert!(uses.is_due(b"a", at(60)) && uses.claim(b"a", at(60)) && !uses.claim(b"a", at(61)));
    }

    #[test]
    fn memory_is_bounded() {
        let uses = TokenUses::default();
        for token in 0..3 * TOKENS_MAX as u32 {
            assert!(uses.claim(&token.to_be_bytes(), Duration::ZERO));
        }
        assert!(uses.0.lock().len() <= TOKENS_MAX);
    }
}
