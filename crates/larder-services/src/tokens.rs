//! Creates, lists, renames and revokes device tokens and app passwords.
//!
//! A secret has 256 random bits and is shown only once; only its hash is stored. A token has its
//! user's current permissions, limited by its own scope.

use crate::access::Access;
use crate::callers::{Caller, Callers, Credentials};
use crate::records::{
    AuditEvent, BY_KEY, LastUse, Precondition, Prepared, RecordChanges, RecordPage, Records,
    Scopes, Stored, Token, TokenKind, UnknownFields, Versioned, unknown_project,
};
use crate::{SharedDeps, retry};
use larder_core::{Error, ErrorKind, ProjectNumber, Result, Timestamp, uuid};
use larder_drive::{Clock, Drive};
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{MAX_RECORDS_PER_PAGE, RawTable, RecordCursor, RecordRange};
use std::sync::Arc;

/// The maximum length of a token name, in bytes. The name appears in the names of conflict copies.
const MAX_NAME_BYTES: usize = 64;
/// The maximum number of devices and app passwords per user, combined.
const MAX_TOKENS_PER_USER: u64 = 256;
/// The number of tokens that one commit removes. Each uses two of the
/// [`larder_store::catalog::MAX_RECORD_OPS`] operations.
const TOKEN_BATCH_SIZE: usize = 100;

/// The name by which a device refers to itself.
const CURRENT: &str = "current";
/// The maximum number of device names listed in an error message.
const MAX_NAMES_IN_ERROR: usize = 20;

/// The parameters of a new token.
#[derive(Clone, Debug)]
pub struct NewToken {
    /// The name: 1 to 64 bytes without slashes and control characters.
    pub name: String,
    /// The kind of client that uses it.
    pub kind: TokenKind,
    /// The token's scope.
    pub scopes: Scopes,
    /// See [`Token::may_share`].
    pub may_share: bool,
    /// The project to restrict the token to, or `None` for all of the user's projects.
    pub only_project: Option<ProjectNumber>,
    /// When the token expires, or `None` if it is valid until revoked.
    pub expires: Option<Timestamp>,
    /// The secret of an existing token to replace. Ignored unless that token has the same user and
    /// kind.
    pub replaces: Option<String>,
}

impl NewToken {
    /// The name of the temporary app password with which a command, such as `larder send`, connects
    /// to the server on its own machine.
    pub const COMMAND_NAME: &str = "larder command";

    /// Returns the parameters for a device token with read-write access and no expiry.
    pub fn device(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            kind: TokenKind::Device,
            scopes: Scopes::Write,
            may_share: false,
            only_project: None,
            expires: None,
            replaces: None,
        }
    }

    /// Returns the parameters for the app password of an app that the user has logged in to.
    pub fn approved_app(name: impl Into<String>) -> Self {
        Self {
            kind: TokenKind::App,
            may_share: true,
            ..Self::device(name)
        }
    }
}

/// Returns false if the operator creates or revokes a command's temporary app password. It gives
/// nobody new access, because the operator can already read the data directory.
fn is_audited(caller: &Caller, token: &Token) -> bool {
    let is_for_command = token.name == NewToken::COMMAND_NAME && token.expires.is_some();
    !(is_for_command && matches!(caller.credentials, Credentials::Operator))
}

/// Manages device tokens and app passwords.
pub struct Tokens {
    records: Records,
    home: Arc<Drive>,
    clock: Clock,
    random: fn(&mut [u8]),
    callers: Arc<Callers>,
    access: Arc<Access>,
}

impl Tokens {
    pub(crate) fn new(deps: &SharedDeps) -> Arc<Self> {
        Arc::new(Self {
            records: deps.records.clone(),
            home: deps.home.clone(),
            clock: deps.clock.clone(),
            random: deps.random,
            callers: deps.callers.clone(),
            access: deps.access.clone(),
        })
    }

    /// Prepares a new token for the caller's user. Returns the token and its secret, which is not
    /// stored. A replacement token keeps the old token's ID, and therefore its rules and schedules.
    ///
    /// # Errors
    /// `Invalid` for a bad name or expiry; `NotFound` for a project that the user is not a member
    /// of; `Denied` if the user has not authenticated recently, the account has changed since
    /// `caller` was authenticated, or the user has 256 tokens; catalog errors.
    pub fn create(
        &self,
        caller: &Caller,
        new_token: NewToken,
    ) -> Result<Prepared<(Token, String)>> {
        self.callers.require_recent_login(caller)?;
        let NewToken {
            name,
            kind,
            scopes,
            may_share,
            only_project,
            expires,
            replaces,
        } = new_token;
        check_name(&name)?;
        let created_at = self.clock.now();
        if expires.is_some_and(|expires_at| expires_at <= self.home.retention().accepted_now()) {
            return Err(Error::invalid("expires: expected a time in the future"));
        }

        let user = &caller.user;
        let account = self.records.user(user)?;
        caller.check_account(&account.record)?;
        if let Some(project) = only_project
            && self.access.role_in(project, user)?.is_none()
        {
            return Err(unknown_project());
        }

        // Remove expired tokens first, so that they do not count toward the limit. Errors can be
        // ignored here, because the periodic sweep reports them.
        let _ = self.remove_expired();
        let replaced = self.find_replaced(user, kind, replaces.as_deref())?;
        let guard = self.records.guard(&guard_name(user))?;
        let count = match replaced {
            Some(_) => guard.record.count,
            None => guard.record.count + 1,
        };
        if count > MAX_TOKENS_PER_USER {
            let message = format!(
                "user {user} has {MAX_TOKENS_PER_USER} devices and app passwords: remove one first"
            );
            return Err(Error::denied(message));
        }

        let id = match &replaced {
            Some(replaced) => replaced.record.id.clone(),
            None if kind == TokenKind::Device => uuid::encode(&uuid::random(self.random)),
            None => Token::new_id(self.random),
        };
        let (secret, key) = Token::generate_secret(self.random);
        let user = user.clone();
        let token = Token {
            key,
            id,
            name,
            user,
            kind,
            scopes,
            may_share,
            only_project,
            created_at,
            expires,
            unknown_fields: UnknownFields::new(),
        };

        let mut changes = RecordChanges::default();
        // Rewrite the account, so that a concurrent password change, which may revoke all tokens,
        // causes a conflict.
        changes.put(&account.record, Precondition::Version(account.version));
        changes.set_count(&guard, count);
        if let Some(replaced) = &replaced {
            changes.remove(replaced);
            changes.remove_unchecked(LastUse::TABLE, replaced.record.key.clone());
        }
        changes.put(&token, Precondition::Absent);

        let event = if replaced.is_some() {
            "token-renewed"
        } else {
            "token-made"
        };
        if is_audited(caller, &token) {
            changes.audit(AuditEvent {
                project: only_project,
                ..caller.audit_event(event, &token.id)
            });
        }
        Ok(Prepared {
            value: (token, secret),
            changes,
            records: self.records.clone(),
        })
    }

    /// Returns the token with this secret if it is of this kind and belongs to `user`.
    fn find_replaced(
        &self,
        user: &str,
        kind: TokenKind,
        secret: Option<&str>,
    ) -> Result<Option<Versioned<Token>>> {
        let Some(key) = secret.and_then(Token::key_for_secret) else {
            return Ok(None);
        };
        let found: Option<Versioned<Token>> = self.records.find(&key)?;
        Ok(found.filter(|stored| stored.record.user == user && stored.record.kind == kind))
    }

    /// Returns a page of the unexpired tokens of `user`, or of all users, in no particular order.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn list(
        &self,
        user: Option<&str>,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<Token>> {
        match user {
            Some(user) => self
                .records
                .list(Some(Token::BY_USER), user_range(user), after, limit),
            None => self.records.list(BY_KEY, RecordRange::All, after, limit),
        }
    }

    /// Like [`Tokens::list`], but only returns devices. App passwords still count toward `limit`,
    /// so a page may be short.
    ///
    /// # Errors
    /// Same as [`Tokens::list`].
    pub fn devices(
        &self,
        user: Option<&str>,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<Token>> {
        let mut page = self.list(user, after, limit)?;
        page.items.retain(|token| token.kind == TokenKind::Device);
        Ok(page)
    }

    /// Returns the devices of all users that have this name. Reads all tokens, a page at a time.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn devices_named(&self, name: &str) -> Result<Vec<Token>> {
        let tokens = self
            .records
            .scan::<Token>(BY_KEY, RecordRange::All, MAX_RECORDS_PER_PAGE);
        let mut devices = Vec::new();
        for stored in tokens {
            let token = stored?.record;
            if token.kind == TokenKind::Device
                && token.name == name
                && !self.records.has_expired(token.expires)
            {
                devices.push(token);
            }
        }
        Ok(devices)
    }

    /// Returns the number of tokens of `user`.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn count(&self, user: &str) -> Result<usize> {
        Ok(self.records.guard(&guard_name(user))?.record.count as usize)
    }

    /// Returns all tokens of a user.
    pub(crate) fn all(&self, user: &str) -> Result<Vec<Versioned<Token>>> {
        self.records.all(Some(Token::BY_USER), &user_range(user))
    }

    /// Returns a token by its ID.
    ///
    /// # Errors
    /// `NotFound` if there is no such token, or it belongs to another user and the caller may not
    /// manage other users' tokens; catalog errors.
    pub fn find(&self, caller: &Caller, id: &str) -> Result<Versioned<Token>> {
        // Clients may write a UUID in either case.
        let key = id.to_ascii_lowercase();
        let found: Option<Versioned<Token>> =
            self.records.find_in(Some(Token::BY_ID), key.as_bytes())?;
        let visible =
            found.filter(|stored| stored.record.user == caller.user || caller.manages_all_tokens());
        visible.ok_or_else(|| Error::not_found(format!("there is no device or app password {id}")))
    }

    /// Resolves `name` to a token. It can be `current` for the caller's own token, an ID, or a
    /// device name that is unique among the user's devices.
    ///
    /// # Errors
    /// `NotFound` for an unknown or ambiguous name, with a hint that lists the user's devices;
    /// errors from [`Tokens::find`].
    pub fn matching(&self, caller: &Caller, name: &str) -> Result<Token> {
        if name == CURRENT {
            let Some(own) = caller.token() else {
                return Err(Error::not_found(
                    "this request did not come from a device: specify one by name",
                ));
            };
            return Ok(self.find(caller, &own.id)?.record);
        }

        match self.find(caller, name) {
            // `name` is not an ID, so search by name below. Credentials that are restricted to one
            // project get the error instead, because the search reveals device names.
            Err(error) if error.kind() == ErrorKind::NotFound && caller.only_project.is_none() => {}
            found => return Ok(found?.record),
        }

        let tokens: Vec<Versioned<Token>> = self
            .records
            .all(Some(Token::BY_USER), &user_range(&caller.user))?;
        let (mut matching, others): (Vec<Token>, Vec<Token>) = tokens
            .into_iter()
            .map(|stored| stored.record)
            .filter(|token| {
                token.kind == TokenKind::Device && !self.records.has_expired(token.expires)
            })
            .partition(|token| token.name == name);

        // If several devices have the name, prefer the calling device.
        let own = caller
            .token()
            .and_then(|own| matching.iter().position(|token| token.id == own.id));
        match (matching.len(), own) {
            (1, _) => Ok(matching.remove(0)),
            (_, Some(own)) => Ok(matching.remove(own)),
            (0, None) => Err(unknown_device(name, &others)),
            (count, None) => {
                let message = format!("{count} devices are named {name}");
                Err(Error::not_found(message)
                    .with_hint("rename one, or use its ID: see `larder access list`"))
            }
        }
    }

    /// Renames a token.
    ///
    /// # Errors
    /// Errors from [`Tokens::find`]; `Denied` if an app password without the `admin` scope renames
    /// another token; `Invalid` for a bad name.
    pub fn rename(&self, caller: &Caller, id: &str, name: &str) -> Result<()> {
        check_name(name)?;
        retry(|| {
            let Versioned {
                version,
                record: token,
            } = self.find(caller, id)?;
            if !caller.uses_token(&token) {
                caller.require_self_management()?;
            }
            let mut changes = RecordChanges::default();
            changes.put(
                &Token {
                    name: name.to_owned(),
                    ..token
                },
                Precondition::Version(version),
            );
            changes.audit(caller.audit_event("token-renamed", id));
            self.records.commit(changes)
        })
    }

    /// Revokes a token, and removes its rules and ID range. Any token may revoke itself.
    ///
    /// # Errors
    /// `NotFound`, as for [`Tokens::find`]; errors from [`crate::Callers::require_recent_login`]
    /// and the catalog.
    pub fn remove(&self, caller: &Caller, id: &str) -> Result<()> {
        retry(|| {
            let token = self.find(caller, id)?;
            if !caller.uses_token(&token.record) {
                self.callers.require_recent_login(caller)?;
            }
            let mut changes = RecordChanges::default();
            if is_audited(caller, &token.record) {
                changes.audit(AuditEvent {
                    project: token.record.only_project,
                    ..caller.audit_event("token-removed", id)
                });
            }
            self.commit_removal(changes, &token)
        })
    }

    /// Adds the removal of a token to `changes`, and commits.
    fn commit_removal(&self, mut changes: RecordChanges, token: &Versioned<Token>) -> Result<()> {
        let guard = self.records.guard(&guard_name(&token.record.user))?;
        changes.require_unchanged(token);
        remove_token(&mut changes, &token.record);
        changes.set_count(&guard, guard.record.count.saturating_sub(1));
        self.records.commit(changes)
    }

    /// Removes tokens that have expired, up to [`MAX_RECORDS_PER_PAGE`] of them.
    ///
    /// # Errors
    /// `Conflict` if one of them, or the number of a user's tokens, changed concurrently; catalog
    /// errors.
    pub(crate) fn remove_expired(&self) -> Result<()> {
        let expired = self.records.expired(MAX_RECORDS_PER_PAGE)?;
        for token in &expired {
            self.commit_removal(RecordChanges::default(), token)?;
        }
        Ok(())
    }

    /// Removes the tokens of `user` that are restricted to `project`.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub(crate) fn remove_restricted_to(&self, project: ProjectNumber, user: &str) -> Result<()> {
        retry(|| {
            let tokens: Vec<Versioned<Token>> =
                self.records.all(Some(Token::BY_USER), &user_range(user))?;
            for token in &tokens {
                if token.record.only_project == Some(project) {
                    self.commit_removal(RecordChanges::default(), token)?;
                }
            }
            Ok(())
        })
    }

    /// Adds the removal of all tokens of `user` to `changes`. If there are too many for one commit,
    /// the excess is removed first in separate commits.
    ///
    /// # Errors
    /// `Conflict` if a token is created concurrently; catalog errors.
    pub(crate) fn remove_all(&self, changes: &mut RecordChanges, user: &str) -> Result<()> {
        loop {
            // Read the guard record, which counts the user's tokens, before the tokens themselves,
            // so that a concurrently created token causes a conflict. A user without tokens has no
            // guard record, so the caller's commit must also write the account to get that
            // conflict.
            let guard = self.records.guard(&guard_name(user))?;
            let tokens = self.all(user)?;
            if tokens.len() <= TOKEN_BATCH_SIZE {
                for token in &tokens {
                    remove_token(changes, &token.record);
                }
                changes.set_count(&guard, 0);
                return Ok(());
            }

            let mut batch = RecordChanges::default();
            for token in &tokens[..TOKEN_BATCH_SIZE] {
                remove_token(&mut batch, &token.record);
            }
            batch.set_count(&guard, (tokens.len() - TOKEN_BATCH_SIZE) as u64);
            self.records.commit(batch)?;
        }
    }
}

/// Returns the name of the guard record that counts the tokens of `user`.
fn guard_name(user: &str) -> String {
    format!("tokens/{user}")
}

fn user_range(user: &str) -> RecordRange {
    RecordRange::Exact(user.as_bytes().to_vec())
}

/// Removes a token, the record of its last use, and its settings.
fn remove_token(changes: &mut RecordChanges, token: &Token) {
    changes.remove_unchecked(Token::TABLE, token.key.clone());
    changes.remove_unchecked(LastUse::TABLE, token.key.clone());
    remove_device_settings(changes, &token.id);
}

/// Removes a device's rules and its reserved range of node IDs.
fn remove_device_settings(changes: &mut RecordChanges, device: &str) {
    changes.remove_raw(RawTable::Rules, device.as_bytes().to_vec());
    changes.remove_raw(RawTable::Settings, settings::device_range(device));
}

pub(crate) fn check_name(name: &str) -> Result<()> {
    let is_allowed = |character: char| !character.is_control() && character != '/';
    if name.trim().is_empty() || name.len() > MAX_NAME_BYTES || !name.chars().all(is_allowed) {
        let rule = "expected 1 to 64 bytes of text without slashes and control characters";
        return Err(Error::invalid(format!("name: {rule}")));
    }
    Ok(())
}

fn unknown_device(name: &str, devices: &[Token]) -> Error {
    let error = Error::not_found(format!("there is no device {name}"));
    let mut names: Vec<&str> = devices.iter().map(|device| device.name.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    names.truncate(MAX_NAMES_IN_ERROR);
    if names.is_empty() {
        error
    } else {
        error.with_hint(format!("your devices are {}", names.join(", ")))
    }
}
