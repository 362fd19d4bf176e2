//! Authenticated callers: who they are, which credentials they used, and whether those are still
//! valid.

mod token_uses;

pub(crate) use token_uses::TokenUses;

use crate::cache::Cache;
use crate::records::{
    Account, AccountState, AuditEvent, BrowserSession, Records, RequestClient, Scopes, ServerRole,
    ShareLink, Token, TokenKind, Versioned,
};
use crate::{ServicesDeps, ServicesSettings};
use larder_core::{Error, ErrorCode, ProjectNumber, Result, Timestamp};
use larder_drive::Clock;
use larder_drive::actor::SERVER_MACHINE;
pub use larder_rest_proto::RECENT_LOGIN_WINDOW;
use larder_store::catalog::RecordRange;
use std::net::IpAddr;
use std::sync::Arc;

/// The name of the operator in the audit log. No user can have it.
pub const OPERATOR: &str = "(operator)";
/// The name of the server itself in the audit log. No user can have it.
pub const SERVER: &str = "(server)";
/// The name of unauthenticated clients in the audit log. No user can have it.
pub const ANONYMOUS: &str = "(stranger)";
/// The message for a caller who [must enroll](Callers::must_enroll).
pub const ENROLLMENT_MESSAGE: &str =
    "this server requires two-factor authentication: log in to the web app to set it up";

/// The credentials with which a caller was authenticated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credentials {
    /// The password, plus a second-factor code if the account requires one. Holds the account's
    /// fingerprint at the time of authentication.
    Password(AccountFingerprint),
    /// A token.
    Token(Token),
    /// The cookie of a session.
    Session(BrowserSession),
    /// Access to the data directory, for commands on the server's machine.
    Operator,
    /// The secret of a share link, and its password if it has one. The caller is a guest, not a
    /// user.
    Link(Arc<ShareLink>),
}

/// A fingerprint of an account, used to invalidate password-authenticated callers. It changes with
/// the password, second factor or server role, and when the account is disabled or removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccountFingerprint([u8; 32]);

impl AccountFingerprint {
    /// Returns the fingerprint that a fully authenticated caller holds.
    pub(crate) fn from_account(account: &Account) -> Self {
        Self::compute(account, account.has_second_factor())
    }

    /// Returns the fingerprint that a caller holds after sending only the password. It does not
    /// match the account if the account has a second factor.
    pub(crate) fn password_only(account: &Account) -> Self {
        let has_second_factor = false;
        Self::compute(account, has_second_factor)
    }

    fn compute(account: &Account, has_second_factor: bool) -> Self {
        let Account {
            server_role,
            state,
            password_hash,
            ..
        } = account;
        let text = format!("{server_role:?} {state:?} {has_second_factor} {password_hash}");
        Self(*blake3::hash(text.as_bytes()).as_bytes())
    }
}

/// The names under which a client sees its user's projects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProjectNaming {
    /// The user's own names.
    #[default]
    Own,
    /// The same, except that no project has the name of a folder to which phones upload by default.
    Nextcloud,
}

/// An authenticated caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The name of the user. For the operator (someone who runs commands on the server's machine),
    /// this is the user on whose behalf the command acts.
    pub user: String,
    /// The role on the whole server. A session from a login link never has the role of an admin.
    pub server_role: ServerRole,
    /// The scope of the credentials.
    pub scopes: Scopes,
    /// The project that the credentials are restricted to, or `None` for all of the user's
    /// projects.
    pub only_project: Option<ProjectNumber>,
    /// The names under which the caller's client sees the projects.
    pub naming: ProjectNaming,
    /// The credentials with which the caller was authenticated.
    pub credentials: Credentials,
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
            only_project: None,
            naming: ProjectNaming::Own,
            credentials: Credentials::Operator,
            client: None,
        }
    }

    /// Returns the operator of the server, acting on behalf of no user.
    pub(crate) fn operator_without_user() -> Self {
        Self::operator("")
    }

    /// Returns a guest of a share link, whose password must already have been checked. A guest is
    /// never mistaken for a member, because its name contains a space, which user names cannot.
    pub fn guest(link: Arc<ShareLink>) -> Self {
        Self {
            user: format!("{}{}", ShareLink::GUEST_PREFIX, link.id),
            server_role: ServerRole::User,
            scopes: Scopes::Read,
            only_project: Some(link.project),
            naming: ProjectNaming::Own,
            credentials: Credentials::Link(link),
            client: None,
        }
    }

    /// Returns this caller as the user of a Nextcloud client.
    #[must_use]
    pub fn for_nextcloud(self) -> Self {
        Self {
            naming: ProjectNaming::Nextcloud,
            ..self
        }
    }

    /// Returns the share link if the caller is a guest.
    pub fn link(&self) -> Option<&ShareLink> {
        if let Credentials::Link(link) = &self.credentials {
            Some(link)
        } else {
            None
        }
    }

    /// Returns the caller for a correct password. If the account has a second factor, the caller
    /// has no access until it has passed [`crate::Logins::verify_code`].
    pub(crate) fn with_password(account: &Account) -> Self {
        Self {
            user: account.name.clone(),
            server_role: account.server_role,
            scopes: Scopes::Admin,
            only_project: None,
            naming: ProjectNaming::Own,
            credentials: Credentials::Password(AccountFingerprint::password_only(account)),
            client: None,
        }
    }

    /// Returns the address of the client, or `None` for a command on the server's machine.
    pub fn address(&self) -> Option<IpAddr> {
        self.client.as_ref().map(|client| client.address)
    }

    /// Returns the caller's token, or `None` for other credentials.
    pub fn token(&self) -> Option<&Token> {
        match &self.credentials {
            Credentials::Token(token) => Some(token),
            Credentials::Password(_)
            | Credentials::Session(_)
            | Credentials::Operator
            | Credentials::Link(_) => None,
        }
    }

    /// Returns the ID of the caller's token if it [may share](Token::may_share) only links of its own.
    pub fn sharing_app(&self) -> Option<&str> {
        let token = self.token().filter(|token| token.may_share)?;
        Some(&token.id)
    }

    /// Returns true if the credentials allow creating share links.
    pub fn may_share(&self) -> bool {
        self.scopes == Scopes::Admin || self.sharing_app().is_some()
    }

    /// Returns false for an app that did not create `link`. Otherwise, whoever steals the app's
    /// password could read or widen a link that outlives that password.
    pub(crate) fn may_handle(&self, link: &ShareLink) -> bool {
        self.sharing_app()
            .is_none_or(|app| link.app.as_deref() == Some(app))
    }

    /// Returns the name of the caller's device or app password, as shown in the history.
    pub fn device(&self) -> Option<String> {
        match &self.credentials {
            Credentials::Token(token) => Some(token.name.clone()),
            Credentials::Operator => Some(SERVER_MACHINE.to_owned()),
            Credentials::Password(_) | Credentials::Session(_) | Credentials::Link(_) => None,
        }
    }

    /// Returns the caller's session, or `None` for other credentials.
    pub fn session(&self) -> Option<&BrowserSession> {
        match &self.credentials {
            Credentials::Session(session) => Some(session),
            Credentials::Password(_)
            | Credentials::Token(_)
            | Credentials::Operator
            | Credentials::Link(_) => None,
        }
    }

    /// Returns true if the caller's session was created by a login link.
    pub(crate) fn is_from_login_link(&self) -> bool {
        self.session().is_some_and(|session| session.is_from_link)
    }

    /// Returns the key of the token or the session, under which the last use is recorded.
    pub(crate) fn credential_key(&self) -> Option<&[u8]> {
        match &self.credentials {
            Credentials::Token(token) => Some(&token.key[..]),
            Credentials::Session(session) => Some(&session.key[..]),
            Credentials::Password(_) | Credentials::Operator | Credentials::Link(_) => None,
        }
    }

    /// Returns true for an admin, unless the credentials are restricted to one project.
    pub fn is_admin(&self) -> bool {
        self.server_role == ServerRole::Admin && self.only_project.is_none()
    }

    /// Checks that the caller may manage the users and the tasks of the server.
    ///
    /// # Errors
    /// `Denied`.
    pub fn require_admin(&self) -> Result<()> {
        if self.is_admin() && self.scopes == Scopes::Admin {
            return Ok(());
        }
        Err(Error::denied("only admins may do that"))
    }

    /// Rejects tokens. Other credentials pass, such as the password, a session or the operator's.
    ///
    /// # Errors
    /// `Denied`.
    pub fn require_password_login(&self) -> Result<()> {
        if self.token().is_none() {
            Ok(())
        } else {
            Err(Error::denied("this requires the user's password"))
        }
    }

    /// Checks that the request itself includes the password, or comes from the operator. A session
    /// is not enough: with a stolen one, an attacker could lock the user out.
    ///
    /// # Errors
    /// `Denied`.
    pub fn require_password_in_request(&self) -> Result<()> {
        match self.credentials {
            Credentials::Password(_) | Credentials::Operator => Ok(()),
            Credentials::Token(_) | Credentials::Session(_) | Credentials::Link(_) => Err(
                Error::denied("this requires the user's password in the request"),
            ),
        }
    }

    /// Rejects credentials that are restricted to one project, because user-level listings would
    /// reveal the other projects.
    ///
    /// # Errors
    /// `Denied`.
    pub fn require_all_projects(&self) -> Result<()> {
        if self.only_project.is_none() {
            Ok(())
        } else {
            Err(Error::denied("this token is restricted to one project"))
        }
    }

    /// Returns true if the caller may list and revoke the tokens of all users. Admins' devices may
    /// do so even without the `admin` scope.
    pub fn manages_all_tokens(&self) -> bool {
        let is_device = self
            .token()
            .is_some_and(|token| token.kind == TokenKind::Device);
        self.is_admin() && (self.scopes == Scopes::Admin || is_device)
    }

    /// Checks that the caller may manage the user's resources other than files: projects, limits,
    /// and devices with their rules and schedules. Devices are allowed, because people manage these
    /// things from their devices. An app password needs the `admin` scope, since the other scopes
    /// only cover files.
    ///
    /// # Errors
    /// `Denied`.
    pub fn require_self_management(&self) -> Result<()> {
        self.require_all_projects()?;
        let is_device = self
            .token()
            .is_some_and(|token| token.kind == TokenKind::Device);
        let min_scope = if is_device {
            Scopes::Write
        } else {
            Scopes::Admin
        };
        if self.scopes >= min_scope {
            return Ok(());
        }
        let error = Error::denied("this token only gives access to files");
        Err(error.with_hint("use an app password with the `admin` scope, or the user's password"))
    }

    /// Returns true if the caller was authenticated with `token`.
    pub(crate) fn uses_token(&self, token: &Token) -> bool {
        self.token().is_some_and(|own| own.id == token.id)
    }

    /// Checks that the caller may change the credentials of `account`, which must be the current
    /// record of the caller's own account.
    ///
    /// # Errors
    /// `Denied` if the caller uses a token, because a stolen token could be used to lock the user
    /// out. Also `Denied` if the account has changed since the caller was authenticated.
    pub(crate) fn check_account(&self, account: &Account) -> Result<()> {
        self.require_password_login()?;
        let is_changed = match &self.credentials {
            Credentials::Password(fingerprint) => {
                AccountFingerprint::from_account(account) != *fingerprint
            }
            Credentials::Session(session) => !session.is_valid_for(account),
            Credentials::Token(_) | Credentials::Operator => false,
            Credentials::Link(_) => true,
        };
        if !is_changed {
            return Ok(());
        }
        Err(Error::denied(format!(
            "user {} was changed or removed: log in again",
            self.user
        )))
    }

    /// Returns an audit event about `object`, with the caller as its actor.
    pub(crate) fn audit_event(&self, kind: &'static str, object: &str) -> AuditEvent {
        let actor = match self.credentials {
            Credentials::Operator => OPERATOR,
            Credentials::Password(_)
            | Credentials::Token(_)
            | Credentials::Session(_)
            | Credentials::Link(_) => self.user.as_str(),
        };
        let token = self
            .token()
            .map(|token| &token.id)
            .or(self.session().map(|session| &session.id));
        AuditEvent {
            actor: actor.to_owned(),
            token_id: token.cloned(),
            client: self.client.clone(),
            event: kind,
            object: object.to_owned(),
            is_rate_limited: self.server_role != ServerRole::Admin,
            ..AuditEvent::default()
        }
    }
}

/// The cached part of an account that can log in.
#[derive(Clone, Copy)]
pub(crate) struct CachedAccount {
    pub(crate) server_role: ServerRole,
    pub(crate) fingerprint: AccountFingerprint,
    has_second_factor: bool,
}

/// Authenticates tokens, checks that credentials are still valid, and records their use.
pub struct Callers {
    records: Records,
    clock: Clock,
    /// Accounts that can log in, by name.
    accounts: Cache<String, CachedAccount>,
    /// Tokens that were used recently, by key.
    live_tokens: Cache<Vec<u8>, Token>,
    /// Sessions that were used recently, by key.
    live_sessions: Cache<Vec<u8>, BrowserSession>,
    token_uses: TokenUses,
    /// See [`ServicesSettings::require_second_factor`].
    require_second_factor: bool,
}

impl Callers {
    pub(crate) fn new(
        deps: &ServicesDeps,
        records: &Records,
        settings: &ServicesSettings,
    ) -> Arc<Self> {
        Arc::new(Self {
            records: records.clone(),
            clock: deps.clock.clone(),
            accounts: Cache::default(),
            live_tokens: Cache::default(),
            live_sessions: Cache::default(),
            token_uses: TokenUses::default(),
            require_second_factor: settings.require_second_factor,
        })
    }

    /// Returns the caller whose token has this secret. Returns `None` for an unknown or expired
    /// token, and if its user cannot log in. Reads records only on a miss in the access cache.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn token_caller(&self, secret: &str) -> Result<Option<Caller>> {
        let Some(key) = Token::key_for_secret(secret) else {
            return Ok(None);
        };
        self.caller_by_token_key(&key)
    }

    /// Like `token_caller`, but looks up a device by its ID.
    pub(crate) fn device_caller(&self, id: &str) -> Result<Option<Caller>> {
        let found: Option<Versioned<Token>> =
            self.records.find_in(Some(Token::BY_ID), id.as_bytes())?;
        match found {
            Some(stored) if stored.record.kind == crate::TokenKind::Device => {
                self.caller_by_token_key(&stored.record.key)
            }
            _ => Ok(None),
        }
    }

    fn caller_by_token_key(&self, key: &[u8]) -> Result<Option<Caller>> {
        let Some(token) = self.live_token(key)? else {
            return Ok(None);
        };
        let Some(account) = self.active_account(&token.user)? else {
            return Ok(None);
        };
        Ok(Some(Caller {
            user: token.user.clone(),
            server_role: account.server_role,
            scopes: token.scopes,
            only_project: token.only_project,
            naming: ProjectNaming::Own,
            credentials: Credentials::Token(token),
            client: None,
        }))
    }

    /// Returns true if the credentials of `caller` are still valid. A password stays valid while
    /// the account's fingerprint is unchanged. A token or session stays valid while it exists, has
    /// not expired, and its user is active and has the same server role.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn revalidate(&self, caller: &Caller) -> Result<bool> {
        let exists = match &caller.credentials {
            Credentials::Operator => return Ok(true),
            Credentials::Link(link) => {
                return Ok(self.records.find::<ShareLink>(&link.key)?.is_some());
            }
            Credentials::Password(fingerprint) => {
                return Ok(self
                    .active_account(&caller.user)?
                    .is_some_and(|account| account.fingerprint == *fingerprint));
            }
            Credentials::Token(token) => self.live_token(&token.key)?.is_some(),
            Credentials::Session(session) => self.session_continues(session)?,
        };
        if !exists {
            return Ok(false);
        }

        let Some(account) = self.active_account(&caller.user)? else {
            return Ok(false);
        };
        // A session from a login link never has the role of an admin, even if its account does.
        Ok(account.server_role == caller.server_role || caller.is_from_login_link())
    }

    /// Like [`Callers::revalidate`], for use during a long request. If a record cannot be read, the
    /// credentials are assumed to be valid. For a request within a project, see
    /// [`crate::Access::still_permits`].
    pub fn is_still_valid(&self, caller: &Caller) -> bool {
        self.revalidate(caller).unwrap_or(true)
    }

    /// Returns true if the server requires a second factor, and the caller may do nothing but
    /// *enroll*, which means to set one up.
    ///
    /// Tokens are exempt, because a caller who must enroll cannot create one. So are sessions from
    /// an OpenID provider, whose users may have no password.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn must_enroll(&self, caller: &Caller) -> Result<bool> {
        let is_exempt = match &caller.credentials {
            Credentials::Password(_) => false,
            Credentials::Session(session) => session.identity_id.is_some(),
            Credentials::Token(_) | Credentials::Operator | Credentials::Link(_) => true,
        };
        if is_exempt {
            return Ok(false);
        }
        self.lacks_required_factor(&caller.user)
    }

    /// Returns true if the server requires a second factor, and `user` has none.
    pub(crate) fn lacks_required_factor(&self, user: &str) -> Result<bool> {
        if !self.require_second_factor {
            return Ok(false);
        }
        let account = self.active_account(user)?;
        Ok(account.is_none_or(|account| !account.has_second_factor))
    }

    /// Rejects a caller who [must enroll](Callers::must_enroll).
    ///
    /// # Errors
    /// `Denied`; catalog errors.
    pub fn require_enrolled(&self, caller: &Caller) -> Result<()> {
        if self.must_enroll(caller)? {
            return Err(Error::denied(ENROLLMENT_MESSAGE).with_code(ErrorCode::EnrollmentRequired));
        }
        Ok(())
    }

    /// Returns the account of `user` if it can log in.
    pub(crate) fn active_account(&self, user: &str) -> Result<Option<CachedAccount>> {
        let version = self.records.access_version();
        self.accounts.get_or_read(user, version, |user| {
            let account: Option<Versioned<Account>> = self.records.find(user.as_bytes())?;
            let active = account
                .map(|stored| stored.record)
                .filter(|account| account.state == AccountState::Active);
            Ok(active.map(|account| CachedAccount {
                server_role: account.server_role,
                fingerprint: AccountFingerprint::from_account(&account),
                has_second_factor: account.has_second_factor(),
            }))
        })
    }

    /// Returns the token with this key, unless it has expired.
    fn live_token(&self, key: &[u8]) -> Result<Option<Token>> {
        let version = self.records.access_version();
        let token: Option<Token> = self.live_tokens.get_or_read(key, version, |key| {
            let found: Option<Versioned<Token>> = self.records.find(key)?;
            Ok(found.map(|stored| stored.record))
        })?;
        Ok(token.filter(|token| {
            token
                .expires
                .is_none_or(|expiry| self.records.latest_now() < expiry)
        }))
    }

    /// Checks that the user has authenticated recently. This is required for anything that grants
    /// or revokes access to an account: managing users, passwords, roles, second factors, devices
    /// and app passwords.
    ///
    /// The request must include the password, use a session created in the last 10 minutes, or come
    /// from the operator. A token or login link is never enough, so that a thief cannot use one to
    /// gain access that outlives it.
    ///
    /// # Errors
    /// `Denied`, also for a caller who [must enroll](Callers::must_enroll); catalog errors.
    pub fn require_recent_login(&self, caller: &Caller) -> Result<()> {
        self.require_enrolled(caller)?;

        match caller.session() {
            Some(session) if self.is_recent(session.created_at) && !session.is_from_link => Ok(()),
            Some(_) => {
                let error = Error::denied("this requires a login within the last 10 minutes")
                    .with_code(ErrorCode::RecentLoginRequired);
                Err(error.with_hint("log in again, or send the user's password with the request"))
            }
            None => caller.require_password_login(),
        }
    }

    fn is_recent(&self, at: Timestamp) -> bool {
        u128::from(self.clock.now().0.abs_diff(at.0)) < RECENT_LOGIN_WINDOW.as_nanos()
    }

    /// Returns the session with this key, unless it has expired or been revoked.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub(crate) fn live_session(&self, key: &[u8]) -> Result<Option<BrowserSession>> {
        let version = self.records.access_version();
        let found: Option<BrowserSession> =
            self.live_sessions.get_or_read(key, version, |key| {
                let found: Option<Versioned<BrowserSession>> = self.records.find(key)?;
                let Some(Versioned {
                    record: session, ..
                }) = found
                else {
                    return Ok(None);
                };
                match self.records.account(&session.user)? {
                    Some(account) if session.is_valid_for(&account.record) => Ok(Some(session)),
                    _ => Ok(None),
                }
            })?;
        Ok(found.filter(|session| self.records.latest_now() < session.expires_at))
    }

    /// Returns true if a session is still valid, possibly with a new cookie. See
    /// [`Logins::replace_session`](crate::Logins::replace_session).
    fn session_continues(&self, session: &BrowserSession) -> Result<bool> {
        if self.live_session(&session.key)?.is_some() {
            return Ok(true);
        }
        let range = RecordRange::Exact(session.user.clone().into_bytes());
        let sessions: Vec<Versioned<BrowserSession>> =
            self.records.all(Some(BrowserSession::BY_USER), &range)?;
        match sessions.iter().find(|other| other.record.id == session.id) {
            Some(renewed) => Ok(self.live_session(&renewed.record.key)?.is_some()),
            None => Ok(false),
        }
    }
}
