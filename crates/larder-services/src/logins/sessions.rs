//! Creates, lists and revokes browser sessions, and authenticates session cookies.
//!
//! Like a token, a cookie secret has 256 random bits, and only its hash is stored. A session is
//! revoked when the user's password changes, or when the linked identity or passkey that created it
//! is removed. It expires 30 days after its last use.
//!
//! A *brief* session is meant for an application that stores the cookie on disk. It expires after
//! 10 minutes, because removing that application's device would not revoke it.
//!
//! Sessions have records because signed cookies could not be revoked individually.

use super::Logins;
use crate::callers::{Caller, Credentials, RECENT_LOGIN_WINDOW};
use crate::records::{
    BrowserSession, LastUse, Precondition, RecordChanges, Scopes, ServerRole, Stored, Token,
    UnknownFields, Versioned,
};
use crate::retry;
use larder_core::{Error, Result, Timestamp};
use larder_store::Durability;
use larder_store::catalog::{MAX_RECORDS_PER_PAGE, RecordRange};

/// The maximum number of sessions per user. Creating another one revokes the oldest. Concurrent
/// logins may exceed the limit slightly.
const MAX_SESSIONS: usize = 50;

/// A session and its last use, which is `None` if the session has never been used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionInfo {
    /// The session.
    pub session: BrowserSession,
    /// The session's last use.
    pub last_use: Option<LastUse>,
}

/// How a session was created. The default is a password login.
#[derive(Default)]
pub(super) struct SessionOrigin {
    /// The ID of the linked identity whose removal revokes the session.
    pub(super) identity_id: Option<String>,
    /// The ID of the passkey whose removal revokes the session.
    pub(super) passkey_id: Option<String>,
    /// The ID of the login link that created the session.
    pub(super) link_id: Option<String>,
    /// The ID of the device whose commands use the session.
    pub(super) device_id: Option<String>,
    /// True if the session expires after [`RECENT_LOGIN_WINDOW`].
    pub(super) is_brief: bool,
}

impl Logins {
    /// Creates a session for a caller who has sent the password. Returns the session and its cookie
    /// secret, which is not stored. The secret is always freshly generated, which prevents session
    /// fixation.
    ///
    /// # Errors
    /// `Denied` for other credentials, or if the account has changed since the caller was
    /// authenticated; catalog errors.
    pub fn begin_session(&self, caller: &Caller) -> Result<(BrowserSession, String)> {
        caller.require_password_in_request()?;
        self.create_session(caller, &SessionOrigin::default())
    }

    /// Like [`Logins::begin_session`], but the session expires after [`RECENT_LOGIN_WINDOW`], even
    /// if it is in use. `device` is the ID of the caller's device, and is ignored if it is unknown.
    ///
    /// # Errors
    /// Same as [`Logins::begin_session`].
    pub fn begin_brief_session(
        &self,
        caller: &Caller,
        device: Option<&str>,
    ) -> Result<(BrowserSession, String)> {
        caller.require_password_in_request()?;

        let own = RecordRange::Exact(caller.user.clone().into_bytes());
        let tokens = self.records.all::<Token>(Some(Token::BY_USER), &own)?;
        let device_id = tokens
            .into_iter()
            .map(|token| token.record.id)
            .find(|id| Some(id.as_str()) == device);
        self.create_session(
            caller,
            &SessionOrigin {
                device_id,
                is_brief: true,
                ..SessionOrigin::default()
            },
        )
    }

    /// Creates a session for a caller who has just logged in.
    ///
    /// # Errors
    /// `Denied` if the account has changed since the caller was authenticated; catalog errors.
    pub(super) fn create_session(
        &self,
        caller: &Caller,
        origin: &SessionOrigin,
    ) -> Result<(BrowserSession, String)> {
        retry(|| {
            let account = self.records.user(&caller.user)?.record;
            caller.check_account(&account)?;

            let (secret, key) = Token::generate_secret(self.random);
            let session = BrowserSession {
                key,
                id: Token::new_id(self.random),
                user: account.name.clone(),
                password_fingerprint: BrowserSession::password_fingerprint(&account),
                identity_id: origin.identity_id.clone(),
                passkey_id: origin.passkey_id.clone(),
                device_id: origin.device_id.clone(),
                is_from_link: origin.link_id.is_some(),
                created_at: self.clock.now(),
                expires_at: if origin.is_brief {
                    self.brief_session_expiry()
                } else {
                    self.callers.idle_expiry()
                },
                has_fixed_expiry: origin.is_brief,
                unknown_fields: UnknownFields::new(),
            };

            let mut changes = RecordChanges::default();
            let earlier = self.user_sessions(&caller.user)?;
            let excess = (earlier.len() + 1).saturating_sub(MAX_SESSIONS);
            for oldest in earlier.iter().take(excess) {
                remove_session(&mut changes, oldest);
            }

            changes.put(&session, Precondition::Absent);
            if let Some(link) = &origin.link_id {
                changes.audit(caller.audit_event("log-in-link-used", link));
            }
            changes.audit(caller.audit_event("logged-in", &session.id));
            self.records.commit(changes)?;
            Ok((session, secret))
        })
    }

    /// Ends the session whose cookie a browser is about to overwrite with that of `new`, which has
    /// just been created. Otherwise, the earlier session would stay listed as another browser.
    ///
    /// If the user has only confirmed their password, `new` takes over the earlier session's ID,
    /// so that the browser's links and running downloads stay with it. The earlier cookie stops
    /// working in any case.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn replace_session(&self, earlier_cookie: &str, new: &mut BrowserSession) -> Result<()> {
        let Some(key) = Token::key_for_secret(earlier_cookie) else {
            return Ok(());
        };
        retry(|| {
            let Some(earlier) = self.records.find::<BrowserSession>(&key)? else {
                return Ok(());
            };
            let Some(mut stored) = self.records.find::<BrowserSession>(&new.key)? else {
                return Ok(());
            };

            let mut changes = RecordChanges::default();
            changes.require_unchanged(&earlier);
            remove_session(&mut changes, &earlier.record);
            // A session that has ended, for example with a password reset, must not continue.
            if earlier.record.user == new.user && self.callers.live_session(&key)?.is_some() {
                stored.record.id = earlier.record.id;
                changes.put(&stored.record, Precondition::Version(stored.version));
            }
            self.records.commit(changes)?;
            *new = stored.record;
            Ok(())
        })
    }

    /// Authenticates a session cookie. Returns `None` if the session has expired or been revoked,
    /// or its user cannot log in. Only reads records on an access cache miss.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn session_caller(&self, secret: &str) -> Result<Option<Caller>> {
        let Some(key) = Token::key_for_secret(secret) else {
            return Ok(None);
        };
        let Some(session) = self.callers.live_session(&key)? else {
            return Ok(None);
        };
        let Some(account) = self.callers.active_account(&session.user)? else {
            return Ok(None);
        };
        Ok(Some(Caller {
            user: session.user.clone(),
            server_role: if session.is_from_link {
                ServerRole::User
            } else {
                account.server_role
            },
            scopes: Scopes::Admin,
            only_project: None,
            naming: crate::callers::ProjectNaming::Own,
            credentials: Credentials::Session(session),
            client: None,
        }))
    }

    /// Returns the secret with which a browser encrypts the user's unsaved text, or `None` outside
    /// a session. All sessions of an account get the same secret, so the text outlasts a session,
    /// but only a new login can read it.
    ///
    /// # Errors
    /// `NotFound` for an unknown user; `Corrupt` for a damaged record; catalog errors.
    pub fn draft_key(&self, caller: &Caller) -> Result<Option<String>> {
        if caller.session().is_none() {
            return Ok(None);
        }

        let account = self.records.user(&caller.user)?.record;
        let serial = account.serial.unwrap_or_default().to_le_bytes();
        let owner = [&serial, account.name.as_bytes()].concat();
        let cipher = self.secrets_key.cipher()?;
        Ok(Some(cipher.encrypt("draft key", &owner)))
    }

    /// Returns the sessions of the caller's user, the oldest first.
    ///
    /// # Errors
    /// `NotFound` for an unknown user; `Corrupt` for a damaged record; catalog errors.
    pub fn sessions(&self, caller: &Caller) -> Result<Vec<SessionInfo>> {
        let account = self.records.user(&caller.user)?.record;
        let now = self.records.latest_now();
        let sessions = self.user_sessions(&caller.user)?.into_iter();
        let live =
            sessions.filter(|session| session.is_valid_for(&account) && now < session.expires_at);
        let listed = live.map(|session| {
            let last_use = self.records.last_use_by_key(&session.key)?;
            Ok(SessionInfo { session, last_use })
        });
        listed.collect()
    }

    /// Revokes one of the user's sessions.
    ///
    /// # Errors
    /// `NotFound` if the user has no session with this ID; catalog errors.
    pub fn revoke_session(&self, caller: &Caller, id: &str) -> Result<()> {
        let sessions = self.user_sessions(&caller.user)?;
        let found = sessions.iter().find(|session| session.id == id);
        let found = found.ok_or_else(|| Error::not_found(format!("there is no session {id}")))?;
        let mut changes = RecordChanges::default();
        remove_session(&mut changes, found);
        changes.audit(caller.audit_event("logged-out", id));
        self.records.commit(changes)
    }

    /// Revokes all of the user's sessions.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn revoke_all_sessions(&self, caller: &Caller) -> Result<()> {
        let mut changes = RecordChanges::default();
        self.remove_sessions(&mut changes, &caller.user)?;
        changes.audit(caller.audit_event("sessions-ended", &caller.user));
        self.records.commit(changes)
    }

    /// Adds the removal of all sessions of `user` to `changes`.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub(crate) fn remove_sessions(&self, changes: &mut RecordChanges, user: &str) -> Result<()> {
        for session in &self.user_sessions(user)? {
            remove_session(changes, session);
        }
        Ok(())
    }

    /// Like [`Logins::remove_sessions`], but keeps the caller's own session.
    pub(super) fn remove_other_sessions(
        &self,
        changes: &mut RecordChanges,
        caller: &Caller,
    ) -> Result<()> {
        for session in &self.user_sessions(&caller.user)? {
            if caller.session().is_none_or(|own| own.id != session.id) {
                remove_session(changes, session);
            }
        }
        Ok(())
    }

    /// Removes up to [`MAX_RECORDS_PER_PAGE`] expired sessions.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub(crate) fn sweep_expired_sessions(&self) -> Result<()> {
        let expired: Vec<Versioned<BrowserSession>> = self.records.expired(MAX_RECORDS_PER_PAGE)?;
        expired.iter().try_for_each(|stored| {
            let mut changes = RecordChanges::default();
            // A concurrent request may have just extended the session.
            changes.require_unchanged(stored);
            remove_session(&mut changes, &stored.record);
            self.records.commit_with(changes, Durability::Process)
        })
    }

    /// Returns the expiry time of a brief session created now.
    fn brief_session_expiry(&self) -> Timestamp {
        Timestamp(
            self.records
                .latest_now()
                .0
                .saturating_add(RECENT_LOGIN_WINDOW.as_nanos() as i64),
        )
    }

    /// Returns the sessions of `user`, oldest first, including expired ones.
    fn user_sessions(&self, user: &str) -> Result<Vec<BrowserSession>> {
        let range = RecordRange::Exact(user.as_bytes().to_vec());
        let sessions: Vec<Versioned<BrowserSession>> =
            self.records.all(Some(BrowserSession::BY_USER), &range)?;
        let mut sessions: Vec<BrowserSession> =
            sessions.into_iter().map(|stored| stored.record).collect();
        sessions.sort_by(|a, b| (a.created_at, &a.id).cmp(&(b.created_at, &b.id)));
        Ok(sessions)
    }
}

/// Removes a session and the record of its last use.
fn remove_session(changes: &mut RecordChanges, session: &BrowserSession) {
    changes.remove_unchecked(BrowserSession::TABLE, session.key.clone());
    changes.remove_unchecked(LastUse::TABLE, session.key.clone());
}
