//! Creates and updates user accounts. `listing` lists them, `passwords` verifies passwords, and
//! `user_removal` deletes an account together with its data.

mod listing;
mod passwords;

pub use passwords::{NewPassword, WRONG_CODE, WRONG_PASSWORD};

use crate::access::{Access, is_bidi_control};
use crate::callers::{Caller, Callers};
use crate::members::Members;
use crate::passwords::{generate_password, hash};
use crate::projects::Projects;
use crate::records::{
    Account, AccountState, AuditEvent, MAX_USER_NAME_BYTES, Precondition, Prepared, RecordChanges,
    Records, ServerRole, UnknownFields, Versioned, changed_names,
};
use crate::tokens::Tokens;
use crate::{SharedDeps, retry};
use larder_core::{Error, ProjectNumber, Result, Role};
use larder_rest_proto::{NewUser, UserChange};
use std::sync::Arc;

/// The name of the user created on first start, unless the operator chooses another.
pub const ADMIN: &str = "admin";
/// Maximum length of an email address, in bytes. Source: RFC 5321 § 4.5.3.1.3, without the angle
/// brackets.
const MAX_EMAIL_BYTES: usize = 254;
/// The name of the guard record (a counter that commits use as a precondition) that counts the
/// admins who can log in. It is created together with the first admin.
const ADMINS_GUARD: &str = "admins";
/// The name of the guard record that counts the accounts ever created, so that concurrent requests
/// cannot create names that resemble each other.
const ADDED_USERS_GUARD: &str = "added-users";
/// Maximum length of a display name, in characters.
const MAX_DISPLAY_NAME_CHARS: usize = 64;

/// Returns the audit events to record when `caller` applies `change` to the account `name`.
fn audit_events(change: &UserChange, caller: &Caller, name: &str) -> Vec<AuditEvent> {
    let settings = changed_names(&[
        (change.server_role.is_some(), "server_role"),
        (change.display_name.is_some(), "display_name"),
        (change.email.is_some(), "email"),
        (change.quota.is_some(), "quota"),
        (change.disabled.is_some(), "disabled"),
    ]);
    let event_names = changed_names(&[
        (change.password.is_some(), "password-changed"),
        // A password change that also revokes tokens is logged as a single event.
        (
            change.revoke_tokens == Some(true) && change.password.is_none(),
            "tokens-ended",
        ),
        (change.remove_totp, "second-factor-removed"),
        (change.remove_passkeys, "passkeys-ended"),
    ]);

    let mut events: Vec<AuditEvent> = event_names
        .into_iter()
        .map(|event| caller.audit_event(event, name))
        .collect();
    if !settings.is_empty() {
        events.push(AuditEvent {
            settings,
            ..caller.audit_event("user-changed", name)
        });
    }
    events
}

/// Manages user accounts and their passwords.
pub struct Accounts {
    records: Records,
    random: fn(&mut [u8]),
    callers: Arc<Callers>,
    access: Arc<Access>,
    tokens: Arc<Tokens>,
    members: Arc<Members>,
    projects: Arc<Projects>,
}

impl Accounts {
    pub(crate) fn new(
        deps: &SharedDeps,
        tokens: &Arc<Tokens>,
        members: &Arc<Members>,
        projects: &Arc<Projects>,
    ) -> Arc<Self> {
        Arc::new(Self {
            records: deps.records.clone(),
            random: deps.random,
            callers: deps.callers.clone(),
            access: deps.access.clone(),
            tokens: tokens.clone(),
            members: members.clone(),
            projects: projects.clone(),
        })
    }

    /// Like [`Accounts::ensure_first_user`], with the name [`ADMIN`].
    pub fn ensure_admin(&self, preset: Option<String>) -> Result<Option<String>> {
        self.ensure_first_user(ADMIN, preset)
    }

    /// Creates the admin `name` if there is no admin. Returns the password if it was generated here.
    ///
    /// # Errors
    /// `Invalid` for a bad name, or if the preset password is too short or easy to guess; catalog
    /// errors.
    pub fn ensure_first_user(&self, name: &str, preset: Option<String>) -> Result<Option<String>> {
        if self.has_admin()? {
            return Ok(None);
        }

        let is_generated = preset.is_none();
        let password = preset.unwrap_or_else(|| generate_password(self.random));
        let hash = hash(&password, &[name], self.random)?;
        let mut account = Account {
            has_initial_password: is_generated,
            ..new_account(name, ServerRole::Admin, hash)
        };

        let is_added = retry(|| {
            let mut changes = RecordChanges::default();
            let inserted = self.insert_account(&mut changes, &mut account, Some(Role::Owner));
            // If an admin was added concurrently, a failed insertion is not an error.
            if self.has_admin()? {
                return Ok(false);
            }
            inserted?;
            changes.audit(home_event(&Caller::operator(name), "user-added", name));
            self.records.commit(changes)?;
            Ok(true)
        })?;
        Ok((is_generated && is_added).then_some(password))
    }

    /// Returns true if there is an admin, or a user named `admin`.
    fn has_admin(&self) -> Result<bool> {
        Ok(self.records.guard(ADMINS_GUARD)?.record.count > 0
            || self.records.account_ignoring_case(ADMIN)?.is_some())
    }

    /// Prepares the creation of a user and of their private project.
    ///
    /// # Errors
    /// `Denied` if `caller` is not a recently authenticated admin; `Exists` if the name or email
    /// address is taken; `Invalid` for a bad name, email address or password; catalog errors.
    pub fn add(&self, caller: &Caller, new_user: NewUser) -> Result<Prepared<Account>> {
        self.add_with_initial_password(caller, new_user, None)
    }

    /// Like [`Accounts::add`], but a user without a password gets `initial_password`, and is asked
    /// to replace it.
    ///
    /// # Errors
    /// Same as [`Accounts::add`].
    pub fn add_with_initial_password(
        &self,
        caller: &Caller,
        new_user: NewUser,
        initial_password: Option<&str>,
    ) -> Result<Prepared<Account>> {
        caller.require_admin()?;
        self.callers.require_recent_login(caller)?;

        let NewUser {
            name,
            display_name,
            password,
            server_role,
            role,
            email,
            quota: quota_bytes,
        } = new_user;
        self.check_email(&name, email.as_deref())?;
        self.check_new_name(&name)?;

        let display_name = parse_display_name(&display_name.unwrap_or_default())?;
        let has_initial_password = password.is_none();
        let password = password.as_deref().or(initial_password);
        let names = [name.as_str(), display_name.as_deref().unwrap_or_default()];
        let hash = hash(password.unwrap_or_default(), &names, self.random)?;
        let mut account = Account {
            has_initial_password,
            display_name,
            email,
            quota_bytes,
            ..new_account(&name, server_role.unwrap_or_default(), hash)
        };

        let mut changes = RecordChanges::default();
        self.insert_account(&mut changes, &mut account, role)?;
        changes.audit(home_event(caller, "user-added", &name));
        Ok(Prepared {
            value: account,
            changes,
            records: self.records.clone(),
        })
    }

    /// Adds a user whose password is already hashed, without an audit event. `role` is the user's
    /// role in the home project, if any. An owner also becomes an admin. Tests use this with a
    /// cheap hash, because hashing a password is slow on purpose.
    ///
    /// # Errors
    /// `Exists` if the name is taken; catalog errors.
    pub fn add_with_hash(
        &self,
        name: &str,
        role: impl Into<Option<Role>>,
        hash: &str,
    ) -> Result<()> {
        let role = role.into();
        let server_role = if role == Some(Role::Owner) {
            ServerRole::Admin
        } else {
            ServerRole::User
        };
        let mut changes = RecordChanges::default();
        self.insert_account(
            &mut changes,
            &mut new_account(name, server_role, hash.to_owned()),
            role,
        )?;
        self.records.commit(changes)
    }

    /// Checks that the user `name` can use this email address. If another user claims the address
    /// concurrently, the email index rejects the commit.
    ///
    /// # Errors
    /// `Invalid` for a malformed address; `Exists` if another user has it; catalog errors.
    fn check_email(&self, name: &str, email: Option<&str>) -> Result<()> {
        let Some(email) = email else { return Ok(()) };
        check_email_format(email)?;
        let found: Option<Versioned<Account>> = self
            .records
            .find_in(Some(Account::BY_EMAIL), &Account::email_key(email))?;
        match found.filter(|stored| stored.record.name != name) {
            None => Ok(()),
            Some(other) => Err(Error::exists(format!(
                "user {} already has the email address {email}",
                other.record.name
            ))),
        }
    }

    /// Checks that a new user can have this name.
    ///
    /// # Errors
    /// `Invalid` for a bad name; `Exists` if it is taken; catalog errors.
    fn check_new_name(&self, name: &str) -> Result<()> {
        check_user_name(name)?;
        let Some(existing) = self.records.account_resembling(name)? else {
            return Ok(());
        };

        let Account {
            name: other, state, ..
        } = existing.record;
        let message = match state {
            _ if !other.eq_ignore_ascii_case(name) => {
                format!("the name {name} is too similar to the name of user {other}")
            }
            AccountState::BeingRemoved => format!("user {other} is still being removed"),
            AccountState::Active | AccountState::Disabled => format!("user {other} already exists"),
        };
        Err(Error::exists(message))
    }

    /// Checks the name of a user who signs up. `admin` is reserved, because people would take
    /// that user for the operator.
    ///
    /// # Errors
    /// `Invalid` for a bad name; `Exists` if it is taken; catalog errors.
    pub(crate) fn check_signup_name(&self, name: &str) -> Result<()> {
        if name.eq_ignore_ascii_case(ADMIN) {
            return Err(Error::exists(format!("the name {ADMIN} is taken")));
        }
        self.check_new_name(name)
    }

    /// Adds the creation of `account` and of its private project to `changes`. If a role is given,
    /// the user also becomes a member of the home project with that role.
    ///
    /// # Errors
    /// `Invalid` for a bad name; `Exists` if it resembles another name; catalog errors.
    pub(crate) fn insert_account(
        &self,
        changes: &mut RecordChanges,
        account: &mut Account,
        home_role: Option<Role>,
    ) -> Result<()> {
        let added = self.records.guard(ADDED_USERS_GUARD)?;
        self.check_new_name(&account.name)?;

        // Serial 0 makes an account the owner of the server's mount, so it must go to nobody else
        // if the guard is damaged, or is younger than the first user.
        let is_uncounted = added.record.count == 0 && self.has_admin()?;
        let serial = if is_uncounted { 1 } else { added.record.count };

        self.projects.add_private(changes, account)?;
        changes.set_count(&added, serial + 1);
        account.serial = Some(serial);
        changes.put(account, Precondition::Absent);
        if account.is_active_admin() {
            self.increment_admins(changes)?;
        }
        if let Some(role) = home_role {
            self.members.join_home(changes, &account.name, role)?;
        }
        Ok(())
    }

    /// Checks that the caller may apply `change` to the user `name`.
    ///
    /// # Errors
    /// `Denied` if the caller is not a recently authenticated admin, or changes their own password
    /// or second factor without sending the current password.
    pub fn check_change(&self, caller: &Caller, name: &str, change: &UserChange) -> Result<()> {
        caller.require_admin()?;
        self.callers.require_recent_login(caller)?;
        let can_lock_out =
            change.password.is_some() || change.remove_totp || change.remove_passkeys;
        if can_lock_out && name == caller.user {
            caller.require_password_in_request()
        } else {
            Ok(())
        }
    }

    /// Changes an account, with optimistic locking: `current` is the version that the caller has
    /// read. Returns the new version. A user who is disabled loses all locks.
    ///
    /// # Errors
    /// Errors from [`Accounts::check_change`]; `Denied` if the change would leave no admin who can
    /// log in; `Conflict` if the account has changed since it was read; `Exists` if another user
    /// has the email address; `Invalid` for a bad address or password; catalog errors.
    pub fn change(
        &self,
        caller: &Caller,
        current: &Versioned<Account>,
        change: UserChange,
    ) -> Result<Versioned<Account>> {
        let before = &current.record;
        self.check_change(caller, &before.name, &change)?;

        let mut changes = RecordChanges::default();
        for event in audit_events(&change, caller, &before.name) {
            changes.audit(event);
        }

        // Whoever knew the old password could have added a device or a passkey.
        let revokes_tokens = change.revoke_tokens.unwrap_or(change.password.is_some());
        let mut after = before.clone();
        after.server_role = change.server_role.unwrap_or(after.server_role);
        after.quota_bytes = change.quota.unwrap_or(after.quota_bytes);
        if let Some(display_name) = &change.display_name {
            after.display_name = parse_display_name(display_name)?;
        }
        if let Some(email) = change.email {
            self.check_email(&before.name, email.as_deref())?;
            after.email = email;
        }
        if let Some(is_disabled) = change.disabled {
            after.state = if is_disabled {
                AccountState::Disabled
            } else {
                AccountState::Active
            };
        }

        if let Some(password) = change.password {
            after.password_hash = hash(&password, &[&after.name, after.shown_name()], self.random)?;
            after.has_initial_password = false;
        }
        if change.remove_totp {
            after.second_factor = None;
        }
        if revokes_tokens {
            after.unlink_identities(|_| true);
        }
        if revokes_tokens || change.remove_passkeys {
            self.revoke_passkeys(caller, &mut changes, &mut after)?;
        }

        changes.put(&after, Precondition::Version(current.version));
        if before.is_active_admin() && !after.is_active_admin() {
            self.decrement_admins(&mut changes, &before.name)?;
        } else if after.is_active_admin() && !before.is_active_admin() {
            self.increment_admins(&mut changes)?;
        }
        if revokes_tokens {
            self.tokens.remove_all(&mut changes, &before.name)?;
        }

        self.records.commit(changes)?;
        if change.disabled == Some(true) {
            self.members.withdraw_invites(&before.name)?;
            self.members.release_locks(&before.name)?;
        }
        if after.password_hash != before.password_hash {
            self.end_invites(&before.name)?;
        }
        self.records.user(&before.name)
    }

    /// Returns the name that other people see for `user`. This is the user name itself if the user
    /// has no display name, or no longer exists.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn display_name(&self, user: &str) -> Result<String> {
        let chosen = self
            .records
            .account(user)?
            .and_then(|stored| stored.record.display_name);
        Ok(chosen.unwrap_or_else(|| user.to_owned()))
    }

    /// Returns true if an admin has disabled the account of `user`.
    ///
    /// # Errors
    /// Catalog errors.
    pub fn is_disabled(&self, user: &str) -> Result<bool> {
        let account = self.records.account(user)?;
        Ok(account.is_some_and(|stored| stored.record.state == AccountState::Disabled))
    }

    /// Returns a name for the account of `user` that no other account has, even after `user` is
    /// removed and added again.
    ///
    /// # Errors
    /// `NotFound` for an unknown user; catalog errors.
    pub fn unique_name(&self, user: &str) -> Result<String> {
        Ok(match self.records.user(user)?.record.serial {
            Some(serial) => format!("{user}/{serial}"),
            None => user.to_owned(),
        })
    }

    /// Changes the caller's display name. An empty name removes it.
    ///
    /// # Errors
    /// `Denied` for a token; `Invalid` for a bad name; catalog errors.
    pub fn set_display_name(&self, caller: &Caller, display_name: &str) -> Result<()> {
        retry(|| {
            let Versioned {
                version,
                record: mut account,
            } = self.records.user(&caller.user)?;
            caller.check_account(&account)?;
            account.display_name = parse_display_name(display_name)?;
            let mut changes = RecordChanges::default();
            changes.put(&account, Precondition::Version(version));
            let event = caller.audit_event("user-changed", &account.name);
            changes.audit(AuditEvent {
                settings: vec!["display_name"],
                ..event
            });
            self.records.commit(changes)
        })
    }

    fn increment_admins(&self, changes: &mut RecordChanges) -> Result<()> {
        let admins = self.records.guard(ADMINS_GUARD)?;
        changes.set_count(&admins, admins.record.count + 1);
        Ok(())
    }

    /// Decrements the number of admins, because the user `name` ceases to be an active admin.
    ///
    /// # Errors
    /// `Denied` if `name` is the last admin who can log in; catalog errors.
    pub(crate) fn decrement_admins(&self, changes: &mut RecordChanges, name: &str) -> Result<()> {
        let admins = self.records.guard(ADMINS_GUARD)?;
        if admins.record.count <= 1 {
            return Err(Error::denied(format!(
                "{name} is the last admin: add another one first"
            )));
        }
        changes.set_count(&admins, admins.record.count - 1);
        Ok(())
    }

    /// Removes all passkeys of `account` on behalf of the admin `caller`, as
    /// [`Account::remove_passkeys`] does.
    ///
    /// # Errors
    /// `Denied` if that removes the admin's own second factor, and the request does not include the
    /// password.
    fn revoke_passkeys(
        &self,
        caller: &Caller,
        changes: &mut RecordChanges,
        account: &mut Account,
    ) -> Result<()> {
        if account.needs_passkey && account.name == caller.user {
            caller.require_password_in_request()?;
        }
        account.remove_passkeys(changes);
        Ok(())
    }
}

/// Returns an account that can log in.
pub(crate) fn new_account(name: &str, server_role: ServerRole, password_hash: String) -> Account {
    Account {
        name: name.to_owned(),
        serial: None,
        display_name: None,
        private_project: None,
        server_role,
        password_hash,
        email: None,
        has_initial_password: false,
        quota_bytes: None,
        state: AccountState::Active,
        second_factor: None,
        passkeys: Vec::new(),
        needs_passkey: false,
        identities: Vec::new(),
        has_unlinked_identity: false,
        unknown_fields: UnknownFields::new(),
    }
}

/// Returns an audit event about a user. The event belongs to the home project, so that project's
/// owners can also read it.
pub(crate) fn home_event(caller: &Caller, event: &'static str, name: &str) -> AuditEvent {
    AuditEvent {
        project: Some(ProjectNumber::HOME),
        ..caller.audit_event(event, name)
    }
}

/// Checks the form of a new user name. Existing accounts may have names that fail this check.
///
/// # Errors
/// `Invalid`, with the rule for names.
pub fn check_user_name(name: &str) -> Result<()> {
    // Unicode has invisible letters, and letters that look exactly like those of other scripts.
    let is_allowed =
        |character: char| character.is_ascii_alphanumeric() || "._-@".contains(character);
    // Browsers remove `.` and `..` from request URLs, even if they are encoded.
    let is_dot_segment = [".", ".."].contains(&name);
    if name.is_empty()
        || name.len() > MAX_USER_NAME_BYTES
        || !name.chars().all(is_allowed)
        || is_dot_segment
    {
        let rule = "letters A-Z, digits and . _ - @, at most 64 bytes, and neither . nor ..";
        return Err(Error::invalid(format!(
            "invalid user name {name:?}: expected {rule}"
        )));
    }
    Ok(())
}

/// Validates and trims a display name. Returns `None` if it is empty.
///
/// # Errors
/// `Invalid` for more than 64 characters, and for control characters.
pub(crate) fn parse_display_name(text: &str) -> Result<Option<String>> {
    let name = text.trim();
    if name.chars().count() > MAX_DISPLAY_NAME_CHARS
        || name.contains(char::is_control)
        || name.contains(is_bidi_control)
    {
        let rule =
            format!("at most {MAX_DISPLAY_NAME_CHARS} characters, without control characters");
        return Err(Error::invalid(format!("display_name: expected {rule}")));
    }
    Ok((!name.is_empty()).then(|| name.to_owned()))
}

fn check_email_format(email: &str) -> Result<()> {
    let is_forbidden = |character: char| character.is_whitespace() || character.is_control();
    let has_parts = email
        .split_once('@')
        .is_some_and(|(user, host)| !user.is_empty() && !host.is_empty());
    if has_parts && email.len() <= MAX_EMAIL_BYTES && !email.contains(is_forbidden) {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "invalid email address {email:?}: expected USER@HOST"
    )))
}
