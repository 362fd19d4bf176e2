//! Sessions: begins, lists and ends them, and finds the user of a cookie.
//!
//! The secret of a cookie is like that of a token: 256 random bits, of which only the hash is stored. A
//! session ends when its user gets another password, when the linked identity or the passkey with which it
//! began is removed, and 30 days after its last use. A brief one, whose cookie a program keeps on its disk,
//! ends after 10 minutes: the removal of a device does not end it.
//!
//! See `docs/decisions/0201-sessions-of-browsers.md`.

use super::LogIns;
use crate::callers::{Caller, PRESENCE, Proof};
use crate::records::{
    BrowserSession, LastUse, Precondition, RecordChanges, Scopes, Stored, Token, UnknownFields, Versioned,
};
use crate::retry;
use larder_core::{Error, Result, Timestamp};
use larder_store::Durability;
use larder_store::catalog::{RECORDS_PAGE_MAX, RecordRange};

/// The most sessions of a user. A further one ends the oldest. Users who log in several times at once may
/// have a few more.
const SESSIONS_MAX: usize = 50;

/// A session and its last use, which is `None` for one that was never used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedSession {
    /// The session.
    pub session: BrowserSession,
    /// Its last use.
    pub last_use: Option<LastUse>,
}

/// How a session begins. The default is a log-in with the password.
#[derive(Default)]
pub(super) struct SessionStart {
    /// The id of the linked identity with which it ends.
    pub(super) identity: Option<String>,
    /// The id of the passkey with which it ends.
    pub(super) passkey: Option<String>,
    /// The id of the log-in link with which it begins.
    pub(super) link: Option<String>,
    /// True if it ends after [`PRESENCE`].
    pub(super) is_brief: bool,
}

impl LogIns {
    /// Begins a session of a caller who sent the password. Returns it with the secret of its cookie, which is
    /// not stored. The secret is always new, which prevents session fixation.
    ///
    /// # Errors
    /// `Denied` for any other proof, and if the account has changed since the caller was authenticated;
    /// errors of the catalog.
    pub fn begin_session(&self, by: &Caller) -> Result<(BrowserSession, String)> {
        by.must_send_password()?;
        self.open_session(by, &SessionStart::default())
    }

    /// Does the same for a session that ends after [`PRESENCE`], even if it is used.
    ///
    /// # Errors
    /// Same as [`LogIns::begin_session`].
    pub fn begin_brief_session(&self, by: &Caller) -> Result<(BrowserSession, String)> {
        by.must_send_password()?;
        self.open_session(by, &SessionStart { is_brief: true, ..SessionStart::default() })
    }

    /// Begins a session of a caller who has just logged in.
    ///
    /// # Errors
    /// `Denied` if the account has changed since the caller was authenticated; errors of the catalog.
    pub(super) fn open_session(&self, by: &Caller, start: &SessionStart) -> Result<(BrowserSession, String)> {
        let is_brief = start.is_brief;
        retry(|| {
            let account = self.records.user(&by.user)?.record;
            by.check_account(&account)?;
            let (secret, key) = Token::secret(self.random);
            let session = BrowserSession {
                key,
                id: Token::new_id(self.random),
                user: account.name.clone(),
                password: BrowserSession::password_of(&account),
                identity: start.identity.clone(),
                passkey: start.passkey.clone(),
                is_from_link: start.link.is_some(),
                made: self.clock.now(),
                until: if is_brief { self.end_of_presence() } else { self.callers.end_without_use() },
                is_brief,
                other: UnknownFields::new(),
            };
            let mut changes = RecordChanges::default();
            let earlier = self.own_sessions(&by.user)?;
            let excess = (earlier.len() + 1).saturating_sub(SESSIONS_MAX);
            earlier.iter().take(excess).for_each(|oldest| forget(&mut changes, oldest));
            changes.put(&session, Precondition::Absent);
            if let Some(link) = &start.link {
                changes.note(by.event("log-in-link-used", link));
            }
            changes.note(by.event("logged-in", &session.id));
            self.records.commit(changes)?;
            Ok((session, secret))
        })
    }

    /// Returns the caller whose browser has the cookie with this secret. Returns `None` if the session has
    /// ended, and if its user cannot log in. Reads records only on a miss in the access cache.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn session_caller(&self, secret: &str) -> Result<Option<Caller>> {
        let Some(key) = Token::key_of(secret) else { return Ok(None) };
        let Some(session) = self.callers.live_session(&key)? else { return Ok(None) };
        let Some(identity) = self.callers.identity(&session.user)? else { return Ok(None) };
        Ok(Some(Caller {
            user: session.user.clone(),
            server_role: identity.server_role,
            scopes: Scopes::Admin,
            only: None,
            proof: Proof::Session(session),
            client: None,
        }))
    }

    /// Returns the sessions of the caller's user, the oldest first.
    ///
    /// # Errors
    /// `NotFound` for an unknown user; `Corrupt` for a damaged record; errors of the catalog.
    pub fn sessions(&self, by: &Caller) -> Result<Vec<ListedSession>> {
        let account = self.records.user(&by.user)?.record;
        let now = self.records.latest_now();
        let own = self.own_sessions(&by.user)?.into_iter();
        let live = own.filter(|session| session.belongs_to(&account) && now < session.until);
        let listed = live.map(|session| {
            let last_use: Option<Versioned<LastUse>> = self.records.find(&session.key)?;
            Ok(ListedSession { session, last_use: last_use.map(|kept| kept.record) })
        });
        listed.collect()
    }

    /// Ends a session of the caller's user.
    ///
    /// # Errors
    /// `NotFound` if the user has none with this id; errors of the catalog.
    pub fn end_session(&self, by: &Caller, id: &str) -> Result<()> {
        let own = self.own_sessions(&by.user)?;
        let found = own.iter().find(|session| session.id == id);
        let found = found.ok_or_else(|| Error::not_found(format!("there is no session {id}")))?;
        let mut changes = RecordChanges::default();
        forget(&mut changes, found);
        changes.note(by.event("logged-out", id));
        self.records.commit(changes)
    }

    /// Ends all sessions of the caller's user.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn end_sessions(&self, by: &Caller) -> Result<()> {
        let mut changes = RecordChanges::default();
        self.forget_sessions(&mut changes, &by.user)?;
        changes.note(by.event("sessions-ended", &by.user));
        self.records.commit(changes)
    }

    /// Removes all sessions of `user` with `changes`.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn forget_sessions(&self, changes: &mut RecordChanges, user: &str) -> Result<()> {
        self.own_sessions(user)?.iter().for_each(|session| forget(changes, session));
        Ok(())
    }

    /// Removes sessions that have ended, up to [`RECORDS_PAGE_MAX`] of them.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn end_unused_sessions(&self) -> Result<()> {
        let ended: Vec<Versioned<BrowserSession>> = self.records.ended(RECORDS_PAGE_MAX)?;
        ended.iter().try_for_each(|kept| {
            let mut changes = RecordChanges::default();
            // It may have been used at this moment.
            changes.expect(kept);
            forget(&mut changes, &kept.record);
            self.records.apply(changes, Durability::Process)
        })
    }

    /// Returns when a brief session ends that begins now.
    fn end_of_presence(&self) -> Timestamp {
        Timestamp(self.records.latest_now().0.saturating_add(PRESENCE.as_nanos() as i64))
    }

    /// Returns the sessions of `user`, the oldest first, also those that have ended.
    fn own_sessions(&self, user: &str) -> Result<Vec<BrowserSession>> {
        let range = RecordRange::Is(user.as_bytes().to_vec());
        let own: Vec<Versioned<BrowserSession>> = self.records.all(Some(BrowserSession::BY_USER), &range)?;
        let mut own: Vec<BrowserSession> = own.into_iter().map(|kept| kept.record).collect();
        own.sort_by(|a, b| (a.made, &a.id).cmp(&(b.made, &b.id)));
        Ok(own)
    }
}

/// Removes a session and the record of its last use.
fn forget(changes: &mut RecordChanges, session: &BrowserSession) {
    changes.forget(BrowserSession::TABLE, session.key.clone());
    changes.forget(LastUse::TABLE, session.key.clone());
}
