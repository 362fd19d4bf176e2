//! Records the last use of tokens and sessions. Uses are kept in memory and stored together once a
//! day, so that the polls of idle clients do not wake the disk.

use super::Callers;
use crate::callers::Caller;
use crate::records::{
    BrowserSession, LastUse, Precondition, RecordChanges, Token, UnstoredUse, Versioned,
};
use crate::retry;
use larder_core::{DAY_NS, Result, Timestamp};
use larder_store::Durability;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;

/// The minimum interval between two recorded uses of a token.
const MIN_RECORD_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of tracked tokens. At this limit the map is cleared, which costs one extra
/// write per token.
const MAX_TOKENS: usize = 4096;
/// The maximum number of uses that are only in memory. Further uses are stored immediately.
const MAX_UNSTORED_USES: usize = 4096;
/// A use is stored immediately if the stored use is this old. This bounds what a server forgets if
/// it keeps crashing before its daily call of [`Callers::store_uses`].
const MAX_STORED_AGE_NS: i64 = 2 * DAY_NS;
/// How long a session lasts without use.
const SESSION_IDLE_TIMEOUT_NS: i64 = 30 * DAY_NS;

/// When each token's use was last recorded, by token key.
#[derive(Default)]
pub(crate) struct TokenUses(Mutex<HashMap<Vec<u8>, Duration>>);

impl TokenUses {
    /// Returns true if this use of the token should be recorded. `now` is the system uptime.
    pub(crate) fn is_due(&self, token: &[u8], now: Duration) -> bool {
        self.0
            .lock()
            .get(token)
            .is_none_or(|recorded| now.saturating_sub(*recorded) >= MIN_RECORD_INTERVAL)
    }

    /// Returns true if the caller should record the use now. Other callers then get false for a
    /// minute.
    pub(crate) fn claim(&self, token: &[u8], now: Duration) -> bool {
        let mut recorded = self.0.lock();
        if recorded
            .get(token)
            .is_some_and(|recorded| now.saturating_sub(*recorded) < MIN_RECORD_INTERVAL)
        {
            return false;
        }
        if recorded.len() >= MAX_TOKENS {
            recorded.clear();
        }
        recorded.insert(token.to_vec(), now);
        true
    }
}

impl Callers {
    /// Returns true if the recorded use of the caller's token or session is more than a minute old.
    /// This is cheap enough for each request.
    pub fn is_use_due(&self, caller: &Caller) -> bool {
        caller
            .credential_key()
            .is_some_and(|key| self.token_uses.is_due(key, self.clock.monotonic()))
    }

    /// Records the use of the caller's token or session, at most once a minute. A failure is only
    /// logged.
    ///
    /// The first use, and the first use in two days, are stored immediately. Other uses stay in
    /// memory until [`Callers::store_uses`].
    pub fn record_use(&self, caller: &Caller) {
        let Some(key) = caller.credential_key() else {
            return;
        };
        if !self.token_uses.claim(key, self.clock.monotonic()) {
            return;
        }

        let last_use = LastUse {
            key: key.to_vec(),
            at: self.clock.now(),
            address: caller.address(),
            client: caller
                .client
                .as_ref()
                .map(|client| client.name.clone())
                .unwrap_or_default(),
        };

        let stored: Option<Versioned<LastUse>> = self.records.find(key).unwrap_or_default();
        let can_wait = stored.is_some_and(|stored| {
            stored.record.at.0.abs_diff(last_use.at.0) < MAX_STORED_AGE_NS.unsigned_abs()
        });

        let session_expiry = match caller.token() {
            Some(_) => None,
            None => Some(self.idle_expiry()),
        };
        let unstored = UnstoredUse {
            last_use,
            session_expiry,
        };

        let mut uses = self.records.unstored_uses.lock();
        uses.insert(key.to_vec(), unstored.clone());
        let is_full = uses.len() > MAX_UNSTORED_USES;
        drop(uses);

        if is_full || !can_wait {
            self.store_use(&unstored);
        }
    }

    /// Stores the uses that are only in memory. Call this once a day and at shutdown. Failures are
    /// only logged.
    pub fn store_uses(&self) {
        let uses = self.records.unstored_uses.lock().clone();
        for unstored in uses.values() {
            self.store_use(unstored);
        }
    }

    fn store_use(&self, unstored: &UnstoredUse) {
        let UnstoredUse {
            last_use,
            session_expiry,
        } = unstored;
        let stored = retry(|| match session_expiry {
            Some(expiry) => self.store_session_use(last_use, *expiry),
            None => self.store_token_use(last_use),
        });
        if let Err(error) = stored {
            tracing::debug!(%error, "cannot record token use");
        }
        let mut uses = self.records.unstored_uses.lock();
        // Keep a newer use that was recorded in the meantime.
        if uses.get(&last_use.key) == Some(unstored) {
            uses.remove(&last_use.key);
        }
    }

    fn store_token_use(&self, last_use: &LastUse) -> Result<()> {
        let Some(token): Option<Versioned<Token>> = self.records.find(&last_use.key)? else {
            return Ok(());
        };
        let mut changes = RecordChanges::default();
        // Do not leave an orphaned record if the token is removed concurrently.
        changes.require_unchanged(&token);
        changes.put(last_use, Precondition::Any);
        self.records.commit_with(changes, Durability::Process)
    }

    /// Records the last use of a session, and extends its lifetime.
    ///
    /// # Errors
    /// `Conflict` if the session is revoked concurrently; catalog errors.
    fn store_session_use(&self, last_use: &LastUse, new_expiry: Timestamp) -> Result<()> {
        let Some(session): Option<Versioned<BrowserSession>> = self.records.find(&last_use.key)?
        else {
            return Ok(());
        };
        let mut changes = RecordChanges::default();
        // Keep the expiry if it would move by less than a day, because rewriting the session
        // invalidates the access cache. The new expiry can be the earlier one if the session was
        // created while the clock was ahead.
        if session.record.has_fixed_expiry
            || new_expiry.0.abs_diff(session.record.expires_at.0) < DAY_NS.unsigned_abs()
        {
            changes.require_unchanged(&session);
        } else {
            changes.put(
                &BrowserSession {
                    expires_at: new_expiry,
                    ..session.record
                },
                Precondition::Version(session.version),
            );
        }
        changes.put(last_use, Precondition::Any);
        self.records.commit_with(changes, Durability::Process)
    }

    /// Returns the expiry time of a session that is used now and never again.
    pub(crate) fn idle_expiry(&self) -> Timestamp {
        Timestamp(
            self.records
                .latest_now()
                .0
                .saturating_add(SESSION_IDLE_TIMEOUT_NS),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn use_is_recorded_at_most_once_a_minute() {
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
        for token in 0..3 * MAX_TOKENS as u32 {
            assert!(uses.claim(&token.to_be_bytes(), Duration::ZERO));
        }
        assert!(uses.0.lock().len() <= MAX_TOKENS);
    }
}
