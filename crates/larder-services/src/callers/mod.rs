//! Authenticated callers: their user, their credentials, and whether these are still valid.

mod token_uses;

pub(crate) use token_uses::TokenUses;

use crate::TeamParts;
use crate::cache::Cache;
use crate::records::{
    Account, AccountState, AuditEvent, BrowserSession, Records, RequestClient, Scopes, ServerRole, Token,
    TokenKind, Versioned,
};
use larder_core::{Error, ProjectNumber, Result, Timestamp};
use larder_drive::Clock;
use larder_drive::actor::SERVER_MACHINE;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// The name of the operator in the audit log. No user can have it.
pub const OPERATOR: &str = "(operator)";
/// The name of the server itself in the audit log. No user can have it.
pub const SERVER: &str = "(server)";
/// The name of unauthenticated clients in the audit log. No user can have it.
pub const STRANGER: &str = "(stranger)";
/// How long a log-in proves that its user is there.
pub const PRESENCE: Duration = Duration::from_secs(10 * 60);

/// The credentials with which a caller was authenticated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proof {
    /// The password, and a code if the account needs one. The stamp is the state of the account at that time.
    Password(AccountStamp),
    /// A token.
    Token(Token),
    /// The cookie of a session.
    Session(BrowserSession),
    /// Access to the data directory, for commands on the server's machine.
    Operator,
}

/// A fingerprint of an account. It invalidates callers with the password: it changes with the password, the
/// second factor, the server role, and when the account is disabled or removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccountStamp([u8; 32]);

impl AccountStamp {
    /// Returns the stamp of fully authenticated callers.
    pub(crate) fn from_account(account: &Account) -> Self {
        Self::with(account, account.has_second_factor())
    }

    /// Returns the stamp of callers who sent the password only.
    pub(crate) fn of_password(account: &Account) -> Self {
        Self::with(account, false)
    }

    fn with(account: &Account, has_code: bool) -> Self {
        let Account { server_role, state, hash, .. } = account;
        let text = format!("{server_role:?} {state:?} {has_code} {hash}");
        Self(*blake3::hash(text.as_bytes()).as_bytes())
    }
}

/// An authenticated caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The name of the user. For the operator, the user on whose behalf it acts.
    pub user: String,
    /// The role on the whole server.
    pub server_role: ServerRole,
    /// The scope of the credentials.
    pub scopes: Scopes,
    /// The only project that the credentials open; `None` opens all of the user's.
    pub only: Option<ProjectNumber>,
    /// The credentials with which the caller was authenticated.
    pub proof: Proof,
    /// The client and its request, for the audit log.
    pub client: Option<Arc<RequestClient>>,
}

impl Caller {
    /// Returns the operator of the server, who acts on behalf of `user`.
    pub fn operator(user: impl Into<String>) -> Self {
        Self {
            user: user.into(),
            server_role: ServerRole::Admin,
            scopes: Scopes::Admin,
            only: None,
            proof: Proof::Operator,
            client: None,
        }
    }

    /// Returns the caller who has sent the right password of an account. If the account has a second factor,
    /// this caller has no access before [`crate::LogIns::with_code`].
    pub(crate) fn with_password(account: &Account) -> Self {
        Self {
            user: account.name.clone(),
            server_role: account.server_role,
            scopes: Scopes::Admin,
            only: None,
            proof: Proof::Password(AccountStamp::of_password(account)),
            client: None,
        }
    }

    /// Returns the address of the client, or `None` for a command on the server's machine.
    pub fn address(&self) -> Option<IpAddr> {
        self.client.as_ref().map(|client| client.address)
    }

    /// Returns the token of the caller, or `None` for any other proof.
    pub fn token(&self) -> Option<&Token> {
        match &self.proof {
            Proof::Token(token) => Some(token),
            Proof::Password(_) | Proof::Session(_) | Proof::Operator => None,
        }
    }

    /// Returns the name of the device or app password of the caller. The history shows it.
    pub fn device(&self) -> Option<String> {
        match &self.proof {
            Proof::Token(token) => Some(token.name.clone()),
            Proof::Operator => Some(SERVER_MACHINE.to_owned()),
            Proof::Password(_) | Proof::Session(_) => None,
        }
    }

    /// Returns the session of the caller, or `None` for any other proof.
    pub fn session(&self) -> Option<&BrowserSession> {
        match &self.proof {
            Proof::Session(session) => Some(session),
            Proof::Password(_) | Proof::Token(_) | Proof::Operator => None,
        }
    }

    /// Returns the key of the token or the session, under which the last use is recorded.
    pub(crate) fn noted_key(&self) -> Option<&[u8]> {
        let session = || self.session().map(|session| &session.key[..]);
        self.token().map(|token| &token.key[..]).or_else(session)
    }

    /// Returns true for an admin, unless the credentials open one project only.
    pub fn is_admin(&self) -> bool {
        self.server_role == ServerRole::Admin && self.only.is_none()
    }

    /// Checks that the caller may manage the users and the tasks of the server.
    ///
    /// # Errors
    /// `Denied`.
    pub fn must_be_admin(&self) -> Result<()> {
        if self.is_admin() && self.scopes == Scopes::Admin {
            return Ok(());
        }
        Err(Error::denied("only admins may do that"))
    }

    /// Refuses tokens: the caller must have logged in with the password, or be the operator.
    ///
    /// # Errors
    /// `Denied`.
    pub fn must_have_password(&self) -> Result<()> {
        if self.token().is_none() { Ok(()) } else { Err(Error::denied("this needs the user's password")) }
    }

    /// Checks that the request itself has the password, or comes from the operator. A session is not enough:
    /// with a stolen one, an attacker could lock the user out.
    ///
    /// # Errors
    /// `Denied`.
    pub fn must_send_password(&self) -> Result<()> {
        match self.proof {
            Proof::Password(_) | Proof::Operator => Ok(()),
            Proof::Token(_) | Proof::Session(_) => {
                Err(Error::denied("this needs the user's password with the request"))
            }
        }
    }

    /// Refuses credentials that open one project only. Lists about the user would name the others.
    ///
    /// # Errors
    /// `Denied`.
    pub fn must_open_all_projects(&self) -> Result<()> {
        if self.only.is_none() { Ok(()) } else { Err(Error::denied("this token is for one project only")) }
    }

    /// Returns true if the caller may list and remove the tokens of all users. Devices of admins may, as they
    /// could before there were scopes.
    pub fn manages_all_tokens(&self) -> bool {
        let is_device = self.token().is_some_and(|token| token.kind == TokenKind::Device);
        self.is_admin() && (self.scopes == Scopes::Admin || is_device)
    }

    /// Checks that the caller may change what the user has beside files: projects, devices with their rules
    /// and schedules, and limits. Devices may, because people manage these from there. An app password needs
    /// the scope `admin`: the others are for files.
    ///
    /// # Errors
    /// `Denied`.
    pub fn must_manage_own(&self) -> Result<()> {
        self.must_open_all_projects()?;
        let is_device = self.token().is_some_and(|token| token.kind == TokenKind::Device);
        let least = if is_device { Scopes::Write } else { Scopes::Admin };
        if self.scopes >= least {
            return Ok(());
        }
        let error = Error::denied("this token is for files only");
        Err(error.advise("use an app password with the scope `admin`, or the password of the user"))
    }

    /// Returns true if the caller was authenticated with `token`.
    pub(crate) fn is_itself(&self, token: &Token) -> bool {
        self.token().is_some_and(|own| own.id == token.id)
    }

    /// Checks that the caller may change the credentials of `account`, which is the user's present account.
    ///
    /// # Errors
    /// `Denied` for a token, because an attacker could lock the user out with a stolen one, and if the
    /// account has changed since the caller was authenticated.
    pub(crate) fn check_account(&self, account: &Account) -> Result<()> {
        self.must_have_password()?;
        let is_changed = match &self.proof {
            Proof::Password(stamp) => AccountStamp::from_account(account) != *stamp,
            Proof::Session(session) => !session.belongs_to(account),
            Proof::Token(_) | Proof::Operator => false,
        };
        if !is_changed {
            return Ok(());
        }
        Err(Error::denied(format!("user {} was changed or removed: log in again", self.user)))
    }

    /// Returns an audit event about `object`, with the caller as its actor.
    pub(crate) fn event(&self, event: &'static str, object: &str) -> AuditEvent {
        let actor = match self.proof {
            Proof::Operator => OPERATOR,
            Proof::Password(_) | Proof::Token(_) | Proof::Session(_) => self.user.as_str(),
        };
        let token = self.token().map(|token| &token.id).or(self.session().map(|session| &session.id));
        AuditEvent {
            actor: actor.to_owned(),
            token: token.cloned(),
            client: self.client.clone(),
            event,
            object: object.to_owned(),
            is_limited: self.server_role != ServerRole::Admin,
            ..AuditEvent::default()
        }
    }
}

/// The cached part of an account that can log in.
#[derive(Clone, Copy)]
pub(crate) struct Identity {
    pub(crate) server_role: ServerRole,
    pub(crate) stamp: AccountStamp,
}

/// Finds the callers of tokens, checks that credentials are still valid, and records their use.
pub struct Callers {
    records: Records,
    clock: Clock,
    /// Accounts that can log in, by name.
    identities: Cache<String, Identity>,
    /// Tokens that were used recently, by key.
    live_tokens: Cache<Vec<u8>, Token>,
    /// Sessions that were used recently, by key.
    live_sessions: Cache<Vec<u8>, BrowserSession>,
    token_uses: TokenUses,
}

impl Callers {
    pub(crate) fn new(parts: &TeamParts, records: &Records) -> Arc<Self> {
        Arc::new(Self {
            records: records.clone(),
            clock: parts.clock.clone(),
            identities: Cache::default(),
            live_tokens: Cache::default(),
            live_sessions: Cache::default(),
            token_uses: TokenUses::default(),
        })
    }

    /// Returns the caller whose token has this secret. Returns `None` for an unknown or expired token, and if
    /// its user cannot log in. Reads records only on a miss in the access cache.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn token_caller(&self, secret: &str) -> Result<Option<Caller>> {
        let Some(key) = Token::key_of(secret) else { return Ok(None) };
        self.caller_with(&key)
    }

    /// Does the same for the device with this id.
    pub(crate) fn device_caller(&self, id: &str) -> Result<Option<Caller>> {
        let found: Option<Versioned<Token>> = self.records.find_in(Some(Token::BY_ID), id.as_bytes())?;
        let device = found.filter(|kept| kept.record.kind == crate::TokenKind::Device);
        device.map_or(Ok(None), |kept| self.caller_with(&kept.record.key))
    }

    fn caller_with(&self, key: &[u8]) -> Result<Option<Caller>> {
        let Some(token) = self.token_with(key)? else { return Ok(None) };
        let Some(identity) = self.identity(&token.user)? else { return Ok(None) };
        Ok(Some(Caller {
            user: token.user.clone(),
            server_role: identity.server_role,
            scopes: token.scopes,
            only: token.only,
            proof: Proof::Token(token),
            client: None,
        }))
    }

    /// Returns true if the credentials of `caller` are still valid: the account is unchanged, or the token or
    /// session exists and has not expired, and its user has the same server role.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn confirm(&self, caller: &Caller) -> Result<bool> {
        let is_there = match &caller.proof {
            Proof::Operator => return Ok(true),
            Proof::Password(stamp) => {
                return Ok(self.identity(&caller.user)?.is_some_and(|now| now.stamp == *stamp));
            }
            Proof::Token(token) => self.token_with(&token.key)?.is_some(),
            Proof::Session(session) => self.live_session(&session.key)?.is_some(),
        };
        Ok(is_there && self.identity(&caller.user)?.is_some_and(|now| now.server_role == caller.server_role))
    }

    /// Does the same as [`Callers::confirm`] during a long request. If a record cannot be read, the
    /// credentials count as valid. For a request in a project, see [`crate::Access::still_permits`].
    pub fn is_current(&self, caller: &Caller) -> bool {
        self.confirm(caller).unwrap_or(true)
    }

    /// Returns the account of `user` if it can log in.
    pub(crate) fn identity(&self, user: &str) -> Result<Option<Identity>> {
        let version = self.records.access_version();
        self.identities.find(user, version, |user| {
            let account: Option<Versioned<Account>> = self.records.find(user.as_bytes())?;
            let active = account.map(|kept| kept.record).filter(|one| one.state == AccountState::Active);
            Ok(active.map(|account| Identity {
                server_role: account.server_role,
                stamp: AccountStamp::from_account(&account),
            }))
        })
    }

    /// Returns the token with this key, unless it has expired.
    fn token_with(&self, key: &[u8]) -> Result<Option<Token>> {
        let version = self.records.access_version();
        let token: Option<Token> = self.live_tokens.find(key, version, |key| {
            let found: Option<Versioned<Token>> = self.records.find(key)?;
            Ok(found.map(|kept| kept.record))
        })?;
        Ok(token.filter(|token| token.expires.is_none_or(|end| self.records.latest_now() < end)))
    }

    /// Checks that the user of the caller is there. All that gives or takes access to accounts needs this:
    /// users with their passwords, roles and second factors, devices and app passwords. The request has the
    /// password, or the cookie of a session that began in the last 10 minutes, or comes from the operator. A
    /// token or a log-in link is never enough: what a thief does with it must end with it.
    ///
    /// # Errors
    /// `Denied`.
    pub fn check_presence(&self, by: &Caller) -> Result<()> {
        match by.session() {
            Some(session) if self.is_recent(session.made) && !session.is_from_link => Ok(()),
            Some(_) => {
                let error = Error::denied("this needs a log-in of the last 10 minutes");
                Err(error.advise("log in again, or send the user's password with the request"))
            }
            None => by.must_have_password(),
        }
    }

    fn is_recent(&self, at: Timestamp) -> bool {
        u128::from(self.clock.now().0.abs_diff(at.0)) < PRESENCE.as_nanos()
    }

    /// Returns the session with this key, unless it has ended.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn live_session(&self, key: &[u8]) -> Result<Option<BrowserSession>> {
        let version = self.records.access_version();
        let found: Option<BrowserSession> = self.live_sessions.find(key, version, |key| {
            let found: Option<Versioned<BrowserSession>> = self.records.find(key)?;
            let Some(Versioned { record: session, .. }) = found else { return Ok(None) };
            let account = self.records.account(&session.user)?;
            Ok(account.filter(|account| session.belongs_to(&account.record)).map(|_| session))
        })?;
        Ok(found.filter(|session| self.records.latest_now() < session.until))
    }
}
