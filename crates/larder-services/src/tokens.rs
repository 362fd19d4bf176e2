//! Tokens of devices and app passwords: makes, lists, renames and removes them.
//!
//! A secret is 256 random bits and is shown once; only its hash is stored. A token has the present
//! permissions of its user, within its own scope.

use crate::access::Access;
use crate::callers::{Caller, Callers};
use crate::records::{
    AuditEvent, LastUse, Precondition, Prepared, RecordChanges, RecordPage, Records, Scopes, Stored, Token,
    TokenKind, UnknownFields, Versioned, unknown_project,
};
use crate::{ServiceParts, retry};
use larder_core::{Error, ErrorKind, ProjectNumber, Result, Timestamp};
use larder_drive::{Clock, Drive};
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{RECORDS_PAGE_MAX, RawTable, RecordCursor, RecordRange};
use std::sync::Arc;

/// The longest name, in bytes. Names of conflict copies include it.
const NAME_MAX_BYTES: usize = 64;
/// The most devices and app passwords of one user together.
const TOKENS_MAX: u64 = 256;
/// Tokens that one commit removes. Each takes two of the [`larder_store::catalog::RECORD_OPS_MAX`] changes.
const TOKENS_AT_ONCE: usize = 100;

/// The name by which a device calls itself.
const CURRENT: &str = "current";
/// The most names of devices in an error.
const NAMES_MAX: usize = 20;

/// A token to make.
#[derive(Clone, Debug)]
pub struct NewToken {
    /// The name: 1 to 64 bytes without slashes and control characters.
    pub name: String,
    /// The kind of client that uses it.
    pub kind: TokenKind,
    /// Its scope.
    pub scopes: Scopes,
    /// The only project that it opens; `None` opens all of its user's.
    pub only: Option<ProjectNumber>,
    /// When it ends; `None` if it lasts until it is removed.
    pub expires: Option<Timestamp>,
    /// The secret of an earlier token, which the new one replaces. It is ignored unless it is that of a token
    /// of the same user and kind.
    pub replaces: Option<String>,
}

impl NewToken {
    /// Returns a token for a new device, which reads and writes until it is removed.
    pub fn device(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            kind: TokenKind::Device,
            scopes: Scopes::Write,
            only: None,
            expires: None,
            replaces: None,
        }
    }
}

/// The tokens of devices, and app passwords.
pub struct Tokens {
    records: Records,
    home: Arc<Drive>,
    clock: Clock,
    random: fn(&mut [u8]),
    callers: Arc<Callers>,
    access: Arc<Access>,
}

impl Tokens {
    pub(crate) fn new(parts: &ServiceParts) -> Arc<Self> {
        Arc::new(Self {
            records: parts.records.clone(),
            home: parts.home.clone(),
            clock: parts.clock.clone(),
            random: parts.random,
            callers: parts.callers.clone(),
            access: parts.access.clone(),
        })
    }

    /// Prepares a token for the user of `by`. Returns it with its secret, which is not stored. A token that
    /// replaces an earlier one has its id, and so its rules and schedules.
    ///
    /// # Errors
    /// `Invalid` for a bad name or end; `NotFound` for a project that the user is not a member of; `Denied`
    /// for a user who is not there, if the account has changed since `by` was authenticated, and if the user
    /// has 256 tokens; errors of the catalog.
    pub fn make(&self, by: &Caller, new: NewToken) -> Result<Prepared<(Token, String)>> {
        self.callers.check_presence(by)?;
        let NewToken { name, kind, scopes, only, expires, replaces } = new;
        check_name(&name)?;
        let made = self.clock.now();
        if expires.is_some_and(|end| end <= self.home.retention().accepted_now()) {
            return Err(Error::invalid("expires: expected a time in the future"));
        }
        let user = &by.user;
        let account = self.records.user(user)?;
        by.check_account(&account.record)?;
        if let Some(project) = only
            && self.access.role_in(project, user)?.is_none()
        {
            return Err(unknown_project());
        }
        // Expired tokens do not count towards the limit. The sweep reports errors.
        let _ = self.end_expired_tokens();
        let earlier = self.token_of(user, kind, replaces.as_deref())?;
        let guard = self.records.guard(&guard_of(user))?;
        let count = guard.record.count + u64::from(earlier.is_none());
        if count > TOKENS_MAX {
            let what = format!("user {user} has {TOKENS_MAX} devices and app passwords: remove one first");
            return Err(Error::denied(what));
        }
        let id =
            earlier.as_ref().map_or_else(|| Token::new_id(self.random), |earlier| earlier.record.id.clone());
        let (secret, key) = Token::secret(self.random);
        let user = user.clone();
        let token =
            Token { key, id, name, user, kind, scopes, only, made, expires, other: UnknownFields::new() };
        let mut changes = RecordChanges::default();
        // Written again, so that a concurrent change of the password, which may end all tokens, causes a
        // conflict.
        changes.put(&account.record, Precondition::Version(account.version));
        changes.count(&guard, count);
        if let Some(earlier) = &earlier {
            changes.remove(earlier);
            changes.forget(LastUse::TABLE, earlier.record.key.clone());
        }
        changes.put(&token, Precondition::Absent);
        let event = if earlier.is_some() { "token-renewed" } else { "token-made" };
        changes.note(AuditEvent { project: only, ..by.event(event, &token.id) });
        Ok(Prepared { value: (token, secret), changes, records: self.records.clone() })
    }

    /// Returns the token with this secret if it is of this kind and belongs to `user`.
    fn token_of(
        &self,
        user: &str,
        kind: TokenKind,
        secret: Option<&str>,
    ) -> Result<Option<Versioned<Token>>> {
        let Some(key) = secret.and_then(Token::key_of) else { return Ok(None) };
        let found: Option<Versioned<Token>> = self.records.find(&key)?;
        Ok(found.filter(|kept| kept.record.user == user && kept.record.kind == kind))
    }

    /// Returns a page of the tokens of `user`, or of all, in no useful order, without those that have
    /// expired.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn list(
        &self,
        user: Option<&str>,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<Token>> {
        match user {
            Some(user) => self.records.list(Some(Token::BY_USER), of_user(user), after, limit),
            None => self.records.list(None, RecordRange::All, after, limit),
        }
    }

    /// Does the same as [`Tokens::list`] for devices only. `limit` counts app passwords, too, so a page may
    /// have fewer devices.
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
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn devices_named(&self, name: &str) -> Result<Vec<Token>> {
        let tokens = self.records.scan::<Token>(None, RecordRange::All, RECORDS_PAGE_MAX);
        let tokens = tokens.map(|kept| kept.map(|kept| kept.record));
        let is_named = |token: &Token| {
            token.kind == TokenKind::Device && token.name == name && !self.records.has_expired(token.expires)
        };
        tokens.filter(|token| token.as_ref().map_or(true, is_named)).collect()
    }

    /// Returns the number of tokens of `user`.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn count(&self, user: &str) -> Result<usize> {
        Ok(self.records.guard(&guard_of(user))?.record.count as usize)
    }

    /// Returns a token by its id.
    ///
    /// # Errors
    /// `NotFound` if there is none, or if it belongs to another user and the caller does not manage those;
    /// errors of the catalog.
    pub fn find(&self, by: &Caller, id: &str) -> Result<Versioned<Token>> {
        let found: Option<Versioned<Token>> = self.records.find_in(Some(Token::BY_ID), id.as_bytes())?;
        let seen = found.filter(|kept| kept.record.user == by.user || by.manages_all_tokens());
        seen.ok_or_else(|| Error::not_found(format!("there is no device or app password {id}")))
    }

    /// Returns the token that `name` means: `current` for that of the caller, an id, or the name of a device
    /// that no other device of the caller's user has.
    ///
    /// # Errors
    /// `NotFound` for an unknown or ambiguous name, with the names of the devices; errors of
    /// [`Tokens::find`].
    pub fn named(&self, by: &Caller, name: &str) -> Result<Token> {
        match by.token() {
            Some(own) if name == CURRENT => return Ok(self.find(by, &own.id)?.record),
            None if name == CURRENT => return Err(Error::not_found("no device has sent this: name one")),
            _ => {}
        }
        match self.find(by, name) {
            // Credentials for one project learn no names of devices.
            Err(error) if error.kind() == ErrorKind::NotFound && by.only.is_none() => {}
            found => return Ok(found?.record),
        }
        let tokens: Vec<Versioned<Token>> = self.records.all(Some(Token::BY_USER), &of_user(&by.user))?;
        let is_device =
            |token: &Token| token.kind == TokenKind::Device && !self.records.has_expired(token.expires);
        let devices = tokens.into_iter().map(|kept| kept.record).filter(is_device);
        let (mut named, others): (Vec<Token>, Vec<Token>) = devices.partition(|token| token.name == name);
        let own = by.token().and_then(|own| named.iter().position(|token| token.id == own.id));
        match (named.len(), own) {
            (1, _) => Ok(named.remove(0)),
            (_, Some(own)) => Ok(named.remove(own)),
            (0, None) => Err(unknown_device(name, &others)),
            (count, None) => {
                let what = format!("{count} devices are called {name}");
                Err(Error::not_found(what).advise("rename one, or use its id: see `larder access list`"))
            }
        }
    }

    /// Does the same for a setting of a device. A program may call its device by a name of its own. So a name
    /// that no device has means the one that sends the request.
    ///
    /// # Errors
    /// Errors of [`Tokens::named`].
    pub fn device_named(&self, by: &Caller, name: &str) -> Result<Token> {
        let own = by.token().filter(|own| own.kind == TokenKind::Device && !Token::is_id(name));
        match (self.named(by, name), own) {
            (Err(error), Some(own)) if error.kind() == ErrorKind::NotFound => Ok(own.clone()),
            (found, _) => found,
        }
    }

    /// Renames a token.
    ///
    /// # Errors
    /// Errors of [`Tokens::find`]; `Denied` for another app password whose scope is not `admin`; `Invalid`
    /// for a bad name.
    pub fn rename(&self, by: &Caller, id: &str, name: &str) -> Result<()> {
        check_name(name)?;
        retry(|| {
            let Versioned { version, record: token } = self.find(by, id)?;
            if !by.is_itself(&token) {
                by.must_manage_own()?;
            }
            let mut changes = RecordChanges::default();
            changes.put(&Token { name: name.to_owned(), ..token }, Precondition::Version(version));
            changes.note(by.event("token-renamed", id));
            self.records.commit(changes)
        })
    }

    /// Removes a token, which can then no longer log in, with its rules and its range of ids. Each token may
    /// remove itself.
    ///
    /// # Errors
    /// `NotFound`, as for [`Tokens::find`]; errors of [`crate::Callers::check_presence`], and of the catalog.
    pub fn remove(&self, by: &Caller, id: &str) -> Result<()> {
        retry(|| {
            let token = self.find(by, id)?;
            if !by.is_itself(&token.record) {
                self.callers.check_presence(by)?;
            }
            let mut changes = RecordChanges::default();
            changes.note(AuditEvent { project: token.record.only, ..by.event("token-removed", id) });
            self.end_token(changes, &token)
        })
    }

    /// Removes a token with `changes`, which it commits.
    fn end_token(&self, mut changes: RecordChanges, token: &Versioned<Token>) -> Result<()> {
        let guard = self.records.guard(&guard_of(&token.record.user))?;
        changes.expect(token);
        forget(&mut changes, &token.record);
        changes.count(&guard, guard.record.count.saturating_sub(1));
        self.records.commit(changes)
    }

    /// Removes tokens that have expired, up to [`RECORDS_PAGE_MAX`] of them.
    ///
    /// # Errors
    /// `Conflict` if one of them, or the number of a user's tokens, changed meanwhile; errors of the catalog.
    pub(crate) fn end_expired_tokens(&self) -> Result<()> {
        let expired = self.records.ended(RECORDS_PAGE_MAX)?;
        expired.iter().try_for_each(|token| self.end_token(RecordChanges::default(), token))
    }

    /// Removes the tokens of `user` that open only `project`.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn end_tokens_for(&self, project: ProjectNumber, user: &str) -> Result<()> {
        retry(|| {
            let tokens: Vec<Versioned<Token>> = self.records.all(Some(Token::BY_USER), &of_user(user))?;
            let mut bound = tokens.iter().filter(|token| token.record.only == Some(project));
            bound.try_for_each(|token| self.end_token(RecordChanges::default(), token))
        })
    }

    /// Removes all tokens of `user` with `changes`. If there are too many for one commit, some are removed
    /// before, in commits of their own.
    ///
    /// # Errors
    /// `Conflict` if the user gets another token meanwhile; errors of the catalog.
    pub(crate) fn forget_tokens(&self, changes: &mut RecordChanges, user: &str) -> Result<()> {
        loop {
            // Read before the tokens, so that a concurrent new one causes a conflict. A user without tokens
            // has no guard: then the commit must also write the account.
            let guard = self.records.guard(&guard_of(user))?;
            let tokens: Vec<Versioned<Token>> = self.records.all(Some(Token::BY_USER), &of_user(user))?;
            if tokens.len() <= TOKENS_AT_ONCE {
                tokens.iter().for_each(|token| forget(changes, &token.record));
                changes.count(&guard, 0);
                return Ok(());
            }
            let mut earlier = RecordChanges::default();
            tokens[..TOKENS_AT_ONCE].iter().for_each(|token| forget(&mut earlier, &token.record));
            earlier.count(&guard, (tokens.len() - TOKENS_AT_ONCE) as u64);
            self.records.commit(earlier)?;
        }
    }
}

/// Returns the name of the guard that counts the tokens of `user`.
fn guard_of(user: &str) -> String {
    format!("tokens/{user}")
}

fn of_user(user: &str) -> RecordRange {
    RecordRange::Is(user.as_bytes().to_vec())
}

/// Removes a token, the record of its last use, and its settings.
fn forget(changes: &mut RecordChanges, token: &Token) {
    changes.forget(Token::TABLE, token.key.clone());
    changes.forget(LastUse::TABLE, token.key.clone());
    forget_settings(changes, &token.id);
}

/// Removes the rules and the range of ids of a device.
fn forget_settings(changes: &mut RecordChanges, device: &str) {
    changes.forget_raw(RawTable::Rules, device.as_bytes().to_vec());
    changes.forget_raw(RawTable::Settings, settings::range_of(device));
}

pub(crate) fn check_name(name: &str) -> Result<()> {
    let fine = |letter: char| !letter.is_control() && letter != '/';
    if name.trim().is_empty() || name.len() > NAME_MAX_BYTES || !name.chars().all(fine) {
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
    names.truncate(NAMES_MAX);
    if names.is_empty() { error } else { error.advise(format!("your devices are {}", names.join(", "))) }
}
