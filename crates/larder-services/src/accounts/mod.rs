//! The accounts of users: adds and changes them. `listed` lists them, `passwords` checks their passwords,
//! and `removal` removes accounts with all that belongs to them.

mod listed;
mod passwords;

pub use passwords::{NewPassword, WRONG_CODE, WRONG_PASSWORD};

use crate::access::Access;
use crate::callers::{Caller, Callers};
use crate::members::Members;
use crate::passwords::{generated_password, hash};
use crate::records::{
    Account, AccountState, AuditEvent, Precondition, Prepared, RecordChanges, Records, ServerRole,
    USER_NAME_MAX_BYTES, UnknownFields, Versioned, names_of_changed,
};
use crate::tokens::Tokens;
use crate::{ServiceParts, retry};
use larder_core::{Error, ProjectNumber, Result, Role};
use larder_messages::{NewUser, UserChange};
use std::sync::Arc;

/// Name of the user that the first start creates.
pub const ADMIN: &str = "admin";
/// Maximum length of an e-mail address, in bytes. Source: RFC 5321 § 4.5.3.1.3, without the angle brackets.
const EMAIL_MAX_BYTES: usize = 254;
/// The guard record that counts the admins who can log in. The first admin creates it.
const ADMINS: &str = "admins";

/// Returns the events that `by` causes with a change of the account `name`.
fn events_of(change: &UserChange, by: &Caller, name: &str) -> Vec<AuditEvent> {
    let settings = names_of_changed(&[
        (change.server_role.is_some(), "server_role"),
        (change.email.is_some(), "email"),
        (change.quota.is_some(), "quota"),
        (change.disabled.is_some(), "disabled"),
    ]);
    let events = names_of_changed(&[
        (change.password.is_some(), "password-changed"),
        // A change of the password that also ends tokens is a single event.
        (change.end_tokens && change.password.is_none(), "tokens-ended"),
        (change.end_totp, "second-factor-removed"),
        (change.end_passkeys, "passkeys-ended"),
    ]);
    let mut events: Vec<AuditEvent> = events.into_iter().map(|event| by.event(event, name)).collect();
    if !settings.is_empty() {
        events.push(AuditEvent { settings, ..by.event("user-changed", name) });
    }
    events
}

/// The accounts of users, with their passwords.
pub struct Accounts {
    records: Records,
    random: fn(&mut [u8]),
    callers: Arc<Callers>,
    access: Arc<Access>,
    tokens: Arc<Tokens>,
    members: Arc<Members>,
}

impl Accounts {
    pub(crate) fn new(parts: &ServiceParts, tokens: &Arc<Tokens>, members: &Arc<Members>) -> Arc<Self> {
        Arc::new(Self {
            records: parts.records.clone(),
            random: parts.random,
            callers: parts.callers.clone(),
            access: parts.access.clone(),
            tokens: tokens.clone(),
            members: members.clone(),
        })
    }

    /// Creates the user `admin` if there is no admin. Returns the password if it was generated here.
    ///
    /// # Errors
    /// `Invalid` if the preset password is too short; errors of the catalog.
    pub fn ensure_admin(&self, preset: Option<String>) -> Result<Option<String>> {
        if self.has_admin()? {
            return Ok(None);
        }
        let is_generated = preset.is_none();
        let password = preset.unwrap_or_else(|| generated_password(self.random));
        let hash = hash(&password, self.random)?;
        let account =
            Account { has_first_password: is_generated, ..new_account(ADMIN, ServerRole::Admin, hash) };
        let is_added = retry(|| {
            if self.has_admin()? {
                return Ok(false);
            }
            let mut changes = RecordChanges::default();
            self.admit(&mut changes, &account, Some(Role::Owner))?;
            changes.note(about_home(&Caller::operator(ADMIN), "user-added", ADMIN));
            self.records.commit(changes).map(|()| true)
        })?;
        Ok((is_generated && is_added).then_some(password))
    }

    /// Returns true while the first admin has the password that [`Accounts::ensure_admin`] has generated.
    pub fn has_first_password(&self) -> Result<bool> {
        Ok(self.records.account(ADMIN)?.is_some_and(|admin| admin.record.has_first_password))
    }

    /// Returns true if there is an admin, or a user named `admin`.
    fn has_admin(&self) -> Result<bool> {
        Ok(self.records.guard(ADMINS)?.record.count > 0 || self.records.account(ADMIN)?.is_some())
    }

    /// Prepares a new user.
    ///
    /// # Errors
    /// `Denied` if `by` is not an admin who is there; `Exists` if the name is taken, or if another user has
    /// the e-mail address; `Invalid` for a bad name, address or password; errors of the catalog.
    pub fn add(&self, by: &Caller, new: NewUser) -> Result<Prepared<Account>> {
        by.must_be_admin()?;
        self.callers.check_presence(by)?;
        let NewUser { name, password, server_role, role: home, email, quota: quota_bytes } = new;
        self.check_email(&name, email.as_deref())?;
        self.check_new_name(&name)?;
        let hash = hash(&password.unwrap_or_default(), self.random)?;
        let account =
            Account { email, quota_bytes, ..new_account(&name, server_role.unwrap_or_default(), hash) };
        let mut changes = RecordChanges::default();
        self.admit(&mut changes, &account, home)?;
        changes.note(about_home(by, "user-added", &name));
        Ok(Prepared { value: account, changes, records: self.records.clone() })
    }

    /// Adds a member of `home` whose password is already hashed, without an audit event. An owner also
    /// becomes an admin. Tests use this with a cheap hash, because hashing a password is slow on purpose.
    ///
    /// # Errors
    /// `Exists` if the name is taken; errors of the catalog.
    pub fn add_with_hash(&self, name: &str, role: Role, hash: &str) -> Result<()> {
        self.check_new_name(name)?;
        let server_role = if role == Role::Owner { ServerRole::Admin } else { ServerRole::User };
        let mut changes = RecordChanges::default();
        self.admit(&mut changes, &new_account(name, server_role, hash.to_owned()), Some(role))?;
        self.records.commit(changes)
    }

    /// Checks that the user `name` can have an e-mail address. The index of the addresses refuses one that
    /// another user gets at the same time.
    ///
    /// # Errors
    /// `Invalid` for a bad address; `Exists` if another user has it; errors of the catalog.
    fn check_email(&self, name: &str, email: Option<&str>) -> Result<()> {
        let Some(email) = email else { return Ok(()) };
        check_address(email)?;
        let found: Option<Versioned<Account>> =
            self.records.find_in(Some(Account::BY_EMAIL), &Account::email_key(email))?;
        match found.filter(|kept| kept.record.name != name) {
            None => Ok(()),
            Some(other) => {
                Err(Error::exists(format!("user {} has the e-mail address {email}", other.record.name)))
            }
        }
    }

    /// Checks that a new user can have this name.
    ///
    /// # Errors
    /// `Invalid` for a bad name; `Exists` if it is taken; errors of the catalog.
    fn check_new_name(&self, name: &str) -> Result<()> {
        check_name(name)?;
        let what = match self.records.account(name)?.map(|existing| existing.record.state) {
            None => return Ok(()),
            Some(AccountState::Leaving) => format!("user {name} is still being removed"),
            Some(AccountState::Active | AccountState::Disabled) => format!("user {name} already exists"),
        };
        Err(Error::exists(what))
    }

    /// Checks the name of a user who signs up. `admin` is reserved: commands on the server's machine act on
    /// behalf of this user by default.
    ///
    /// # Errors
    /// `Invalid` for a bad name; `Exists` if it is taken; errors of the catalog.
    pub(crate) fn check_chosen_name(&self, name: &str) -> Result<()> {
        if name == ADMIN {
            return Err(Error::exists(format!("the name {ADMIN} is taken")));
        }
        self.check_new_name(name)
    }

    /// Adds an account, as a member of `home` if it has a role there.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn admit(
        &self,
        changes: &mut RecordChanges,
        account: &Account,
        home: Option<Role>,
    ) -> Result<()> {
        changes.put(account, Precondition::Absent);
        if account.is_active_admin() {
            self.add_admin(changes)?;
        }
        home.map_or(Ok(()), |role| self.members.join_home(changes, &account.name, role))
    }

    /// Checks that the caller may make `change` to the user `name`.
    ///
    /// # Errors
    /// `Denied` if the caller is not an admin who is there, and for the caller's own password or second
    /// factor without the present password.
    pub fn check_change(&self, by: &Caller, name: &str, change: &UserChange) -> Result<()> {
        by.must_be_admin()?;
        self.callers.check_presence(by)?;
        let locks_out = change.password.is_some() || change.end_totp || change.end_passkeys;
        if locks_out && name == by.user { by.must_send_password() } else { Ok(()) }
    }

    /// Changes an account, with optimistic locking: `seen` is the version that the caller has read. Returns
    /// the new version.
    ///
    /// # Errors
    /// Errors of [`Accounts::check_change`]; `Denied` for the last admin who can log in; `Conflict` if the
    /// account was changed since; `Exists` if another user has the e-mail address; `Invalid` for a bad
    /// address or password; errors of the catalog.
    pub fn change(
        &self,
        by: &Caller,
        seen: &Versioned<Account>,
        change: UserChange,
    ) -> Result<Versioned<Account>> {
        let before = &seen.record;
        self.check_change(by, &before.name, &change)?;
        let mut changes = RecordChanges::default();
        events_of(&change, by, &before.name).into_iter().for_each(|event| changes.note(event));
        let mut after = before.clone();
        after.server_role = change.server_role.unwrap_or(after.server_role);
        after.quota_bytes = change.quota.unwrap_or(after.quota_bytes);
        if let Some(email) = change.email {
            self.check_email(&before.name, email.as_deref())?;
            after.email = email;
        }
        if let Some(is_disabled) = change.disabled {
            after.state = if is_disabled { AccountState::Disabled } else { AccountState::Active };
        }
        if let Some(password) = change.password {
            after.hash = hash(&password, self.random)?;
            after.has_first_password = false;
        }
        if change.end_totp {
            after.second_factor = None;
        }
        if change.end_tokens {
            after.unlink(|_| true);
        }
        if change.end_tokens || change.end_passkeys {
            self.end_passkeys(by, &mut changes, &mut after)?;
        }
        changes.put(&after, Precondition::Version(seen.version));
        if before.is_active_admin() && !after.is_active_admin() {
            self.drop_admin(&mut changes, &before.name)?;
        } else if after.is_active_admin() && !before.is_active_admin() {
            self.add_admin(&mut changes)?;
        }
        if change.end_tokens {
            self.tokens.forget_tokens(&mut changes, &before.name)?;
        }
        self.records.commit(changes)?;
        self.records.user(&before.name)
    }

    fn add_admin(&self, changes: &mut RecordChanges) -> Result<()> {
        let admins = self.records.guard(ADMINS)?;
        changes.count(&admins, admins.record.count + 1);
        Ok(())
    }

    /// Decrements the number of admins.
    ///
    /// # Errors
    /// `Denied` for the last admin who can log in; errors of the catalog.
    pub(crate) fn drop_admin(&self, changes: &mut RecordChanges, name: &str) -> Result<()> {
        let admins = self.records.guard(ADMINS)?;
        if admins.record.count <= 1 {
            return Err(Error::denied(format!("{name} is the last admin: add another one first")));
        }
        changes.count(&admins, admins.record.count - 1);
        Ok(())
    }

    /// Removes all passkeys of `account` for the admin `by`, as [`Account::forget_passkeys`] does.
    ///
    /// # Errors
    /// `Denied` if that removes the admin's own second factor, and the request lacks the password.
    fn end_passkeys(&self, by: &Caller, changes: &mut RecordChanges, account: &mut Account) -> Result<()> {
        if account.needs_passkey && account.name == by.user {
            by.must_send_password()?;
        }
        account.forget_passkeys(changes);
        Ok(())
    }
}

/// Returns an account that can log in.
pub(crate) fn new_account(name: &str, server_role: ServerRole, hash: String) -> Account {
    Account {
        name: name.to_owned(),
        server_role,
        hash,
        email: None,
        has_first_password: false,
        quota_bytes: None,
        state: AccountState::Active,
        second_factor: None,
        passkeys: Vec::new(),
        needs_passkey: false,
        identities: Vec::new(),
        was_unlinked: false,
        other: UnknownFields::new(),
    }
}

/// Returns an audit event about a user. The owners of `home` may read it, too.
pub(crate) fn about_home(by: &Caller, event: &'static str, name: &str) -> AuditEvent {
    AuditEvent { project: Some(ProjectNumber::HOME), ..by.event(event, name) }
}

fn check_name(name: &str) -> Result<()> {
    let fine = |letter: char| letter.is_alphanumeric() || "._-@".contains(letter);
    // Browsers remove `.` and `..` from the addresses of requests, even if they are encoded.
    let is_step = [".", ".."].contains(&name);
    if name.is_empty() || name.len() > USER_NAME_MAX_BYTES || !name.chars().all(fine) || is_step {
        let rule = "letters, digits and . _ - @, at most 64 bytes, and neither . nor ..";
        return Err(Error::invalid(format!("invalid user name {name:?}: expected {rule}")));
    }
    Ok(())
}

fn check_address(email: &str) -> Result<()> {
    let is_odd = |letter: char| letter.is_whitespace() || letter.is_control();
    let has_parts = email.split_once('@').is_some_and(|(user, host)| !user.is_empty() && !host.is_empty());
    if has_parts && email.len() <= EMAIL_MAX_BYTES && !email.contains(is_odd) {
        return Ok(());
    }
    Err(Error::invalid(format!("invalid e-mail address {email:?}: expected USER@HOST")))
}
