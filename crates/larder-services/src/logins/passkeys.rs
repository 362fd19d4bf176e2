//! Adds, lists and removes passkeys, and handles passkey logins. `signatures` verifies their
//! signatures.
//!
//! The authenticator verifies the user by fingerprint, face or PIN, so a passkey replaces both the
//! password and the second-factor code. A passkey can also serve as just the second factor,
//! wherever a code is sent with the password.

use super::Logins;
use super::sessions::SessionOrigin;
use super::signatures::NewPasskey;
use crate::callers::{AccountFingerprint, Caller, Credentials};
use crate::records::{
    Account, AccountState, BrowserSession, Passkey, Precondition, Prepared, RecordChanges,
    RequestClient, Stored, Versioned,
};
use crate::retry;
use crate::tokens::check_name;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use larder_core::{Error, Result};
use std::sync::Arc;

/// The maximum number of passkeys per user.
const MAX_PASSKEYS: usize = 20;

impl Logins {
    /// Returns the WebAuthn user handle of the caller's user, in base64url. The handle does not
    /// reveal the user name, because authenticators disclose it without a PIN. See W3C Web
    /// Authentication Level 3, § 14.6.1.
    ///
    /// # Errors
    /// Errors from [`crate::Services::cipher`].
    pub fn passkey_handle(&self, caller: &Caller) -> Result<String> {
        let encrypted = self
            .secrets_key
            .cipher()?
            .encrypt_bytes("user of a passkey", caller.user.as_bytes());
        Ok(URL_SAFE_NO_PAD.encode(blake3::hash(&encrypted).as_bytes()))
    }

    /// Prepares a commit that adds a passkey for the caller's user.
    ///
    /// # Errors
    /// `Denied` unless the user has authenticated recently, or if the user already has 20 passkeys;
    /// `Invalid` for a bad name or passkey; `Exists` if the passkey is already registered; catalog
    /// errors.
    pub fn add_passkey(
        &self,
        caller: &Caller,
        new_passkey: &NewPasskey,
    ) -> Result<Prepared<Passkey>> {
        self.callers.require_recent_login(caller)?;
        check_name(&new_passkey.name)?;

        let Versioned {
            version,
            record: mut account,
        } = self.records.user(&caller.user)?;
        caller.check_account(&account)?;
        if account.passkeys.len() >= MAX_PASSKEYS {
            return Err(Error::denied(format!(
                "{} has {MAX_PASSKEYS} passkeys: remove one first",
                caller.user
            )));
        }

        let passkey = self.verify_new_passkey(&caller.user, new_passkey)?;
        if self.records.find::<Passkey>(&passkey.key())?.is_some() {
            return Err(Error::exists("this passkey is already registered"));
        }

        account.passkeys.push(passkey.id.clone());
        let mut changes = RecordChanges::default();
        changes.put(&passkey, Precondition::Absent);
        changes.put(&account, Precondition::Version(version));
        changes.audit(caller.audit_event("passkey-added", &caller.user));
        Ok(Prepared {
            value: passkey,
            changes,
            records: self.records.clone(),
        })
    }

    /// Returns the passkeys of the caller's user, the oldest first.
    ///
    /// # Errors
    /// `NotFound` for an unknown user; `Corrupt` for a damaged record; catalog errors.
    pub fn passkeys(&self, caller: &Caller) -> Result<Vec<Passkey>> {
        let ids = self.records.user(&caller.user)?.record.passkeys;
        let mut passkeys = Vec::new();
        for id in ids {
            if let Some(stored) = self.records.find::<Passkey>(id.as_bytes())? {
                passkeys.push(stored.record);
            }
        }
        Ok(passkeys)
    }

    /// Renames a passkey of the caller's user.
    ///
    /// # Errors
    /// `Invalid` for a bad name; `NotFound` if the user has none with this ID; catalog errors.
    pub fn rename_passkey(&self, caller: &Caller, id: &str, name: &str) -> Result<Passkey> {
        check_name(name)?;
        retry(|| {
            let Versioned { version, record } =
                self.own_passkey(&self.records.user(&caller.user)?.record, id)?;
            let passkey = Passkey {
                name: name.to_owned(),
                ..record
            };
            let mut changes = RecordChanges::default();
            changes.put(&passkey, Precondition::Version(version));
            changes.audit(caller.audit_event("passkey-renamed", &caller.user));
            self.records.commit(changes)?;
            Ok(passkey)
        })
    }

    /// Removes one of the user's passkeys, which revokes the sessions that were created with it.
    ///
    /// # Errors
    /// `Denied` unless the user has authenticated recently, or for the last passkey while password
    /// logins require one; `NotFound` if the user has no passkey with this ID; catalog errors.
    pub fn remove_passkey(&self, caller: &Caller, id: &str) -> Result<()> {
        self.callers.require_recent_login(caller)?;
        retry(|| {
            let Versioned {
                version,
                record: mut account,
            } = self.records.user(&caller.user)?;
            caller.check_account(&account)?;
            let passkey = self.own_passkey(&account, id)?;
            account.passkeys.retain(|passkey_id| passkey_id != id);
            if account.needs_passkey && account.passkeys.is_empty() {
                let error =
                    Error::denied("this is the last passkey, and password logins require one");
                return Err(error.with_hint("add another one first, or stop requiring a passkey"));
            }
            let mut changes = RecordChanges::default();
            changes.remove(&passkey);
            changes.put(&account, Precondition::Version(version));
            changes.audit(caller.audit_event("passkey-removed", &caller.user));
            self.records.commit(changes)
        })
    }

    /// Sets whether the user's password logins also require a passkey.
    ///
    /// # Errors
    /// `Denied` if the caller did not send the password, or the user has no passkey; catalog
    /// errors.
    pub fn set_passkey_required(&self, caller: &Caller, is_required: bool) -> Result<()> {
        caller.require_password_in_request()?;

        retry(|| {
            let Versioned {
                version,
                record: mut account,
            } = self.records.user(&caller.user)?;
            caller.check_account(&account)?;
            if account.needs_passkey == is_required {
                // The commit that made this change may not be durable yet.
                return self.records.wait_durable();
            }
            if is_required && account.passkeys.is_empty() {
                return Err(Error::denied("there is no passkey: add one first"));
            }

            account.needs_passkey = is_required;
            let mut changes = RecordChanges::default();
            changes.put(&account, Precondition::Version(version));
            let event = if is_required {
                "passkey-required"
            } else {
                "passkey-optional"
            };
            changes.audit(caller.audit_event(event, &caller.user));
            self.records.commit(changes)
        })
    }

    /// Creates a session for `client`, as the user whose passkey produced `signature`. Returns the
    /// session and its cookie secret. A rejected attempt writes nothing.
    ///
    /// # Errors
    /// `Denied` for an invalid or replayed signature, or if the user cannot log in; catalog errors.
    pub fn log_in_with_passkey(
        &self,
        signature: &str,
        client: Option<Arc<RequestClient>>,
    ) -> Result<(BrowserSession, String)> {
        let rejected = || {
            Error::denied("this passkey is not valid on this server").with_hint("use the password")
        };

        let (account, id) = retry(|| {
            let mut changes = RecordChanges::default();
            let passkey = self
                .consume_signature(&mut changes, signature)?
                .ok_or_else(rejected)?;
            let account = self
                .records
                .account(&passkey.user)?
                .ok_or_else(rejected)?
                .record;
            if account.state != AccountState::Active || !account.passkeys.contains(&passkey.id) {
                return Err(rejected());
            }
            self.records.commit(changes)?;
            Ok((account, passkey.id))
        })?;

        // A passkey counts as both the password and the second factor.
        let credentials = Credentials::Password(AccountFingerprint::from_account(&account));
        let caller = Caller {
            credentials,
            client,
            ..Caller::with_password(&account)
        };
        let origin = SessionOrigin {
            passkey_id: Some(id),
            ..SessionOrigin::default()
        };
        self.create_session(&caller, &origin)
    }

    fn own_passkey(&self, account: &Account, id: &str) -> Result<Versioned<Passkey>> {
        let is_own = account.passkeys.iter().any(|passkey_id| passkey_id == id);
        let found = if is_own {
            self.records.find(id.as_bytes())?
        } else {
            None
        };
        found.ok_or_else(|| Error::not_found(format!("there is no passkey {id}")))
    }
}
