//! Passkeys: adds, lists and removes them, and logs their users in. `signatures` checks what they sign.
//!
//! An authenticator verifies its user, by a finger, a face or a PIN, so a passkey replaces both the password
//! and the code. It also replaces the code alone, wherever one is sent beside the password.

use super::LogIns;
use super::sessions::SessionStart;
use super::signatures::NewPasskey;
use crate::callers::{AccountStamp, Caller, Proof};
use crate::records::{
    Account, AccountState, BrowserSession, Passkey, Precondition, Prepared, RecordChanges, RequestClient,
    Stored, Versioned,
};
use crate::retry;
use crate::tokens::check_name;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use larder_core::{Error, Result};
use std::sync::Arc;

/// The most passkeys of a user.
const PASSKEYS_MAX: usize = 20;

impl LogIns {
    /// Returns the id under which authenticators keep the caller's user, in base64url. It does not reveal the
    /// name, because they give it out without a PIN. Source: W3C Web Authentication Level 3, § 14.6.1.
    ///
    /// # Errors
    /// Errors of [`crate::Team::sealer`].
    pub fn passkey_handle(&self, by: &Caller) -> Result<String> {
        let sealed = self.seal_key.sealer()?.seal_bytes("user of a passkey", by.user.as_bytes());
        Ok(URL_SAFE_NO_PAD.encode(blake3::hash(&sealed).as_bytes()))
    }

    /// Prepares a passkey for the caller's user.
    ///
    /// # Errors
    /// `Denied` unless the user is there, and for a user with 20 passkeys; `Invalid` for a bad name or
    /// passkey; `Exists` if it was added before; errors of the catalog.
    pub fn add_passkey(&self, by: &Caller, new: &NewPasskey) -> Result<Prepared<Passkey>> {
        self.callers.check_presence(by)?;
        check_name(&new.name)?;
        let Versioned { version, record: mut account } = self.records.user(&by.user)?;
        by.check_account(&account)?;
        if account.passkeys.len() >= PASSKEYS_MAX {
            return Err(Error::denied(format!("{} has {PASSKEYS_MAX} passkeys: remove one first", by.user)));
        }
        let passkey = self.verified_passkey(&by.user, new)?;
        if self.records.find::<Passkey>(&passkey.key())?.is_some() {
            return Err(Error::exists("this passkey was added before"));
        }
        account.passkeys.push(passkey.id.clone());
        let mut changes = RecordChanges::default();
        changes.put(&passkey, Precondition::Absent);
        changes.put(&account, Precondition::Version(version));
        changes.note(by.event("passkey-added", &by.user));
        Ok(Prepared { value: passkey, changes, records: self.records.clone() })
    }

    /// Returns the passkeys of the caller's user, the oldest first.
    ///
    /// # Errors
    /// `NotFound` for an unknown user; `Corrupt` for a damaged record; errors of the catalog.
    pub fn passkeys(&self, by: &Caller) -> Result<Vec<Passkey>> {
        let ids = self.records.user(&by.user)?.record.passkeys;
        let found = ids.iter().filter_map(|id| self.records.find(id.as_bytes()).transpose());
        found.map(|kept| Ok(kept?.record)).collect()
    }

    /// Renames a passkey of the caller's user.
    ///
    /// # Errors
    /// `Invalid` for a bad name; `NotFound` if the user has none with this id; errors of the catalog.
    pub fn rename_passkey(&self, by: &Caller, id: &str, name: &str) -> Result<Passkey> {
        check_name(name)?;
        retry(|| {
            let Versioned { version, record } = self.own_passkey(&self.records.user(&by.user)?.record, id)?;
            let passkey = Passkey { name: name.to_owned(), ..record };
            let mut changes = RecordChanges::default();
            changes.put(&passkey, Precondition::Version(version));
            changes.note(by.event("passkey-renamed", &by.user));
            self.records.commit(changes).map(|()| passkey)
        })
    }

    /// Removes a passkey of the caller's user, which ends the sessions that began with it.
    ///
    /// # Errors
    /// `Denied` unless the user is there, and for the last one while the password needs a passkey; `NotFound`
    /// if the user has none with this id; errors of the catalog.
    pub fn remove_passkey(&self, by: &Caller, id: &str) -> Result<()> {
        self.callers.check_presence(by)?;
        retry(|| {
            let Versioned { version, record: mut account } = self.records.user(&by.user)?;
            by.check_account(&account)?;
            let passkey = self.own_passkey(&account, id)?;
            account.passkeys.retain(|own| own != id);
            if account.needs_passkey && account.passkeys.is_empty() {
                let error = Error::denied("this is the last passkey, and the password needs one");
                return Err(error.advise("add another one first, or let the password be enough"));
            }
            let mut changes = RecordChanges::default();
            changes.remove(&passkey);
            changes.put(&account, Precondition::Version(version));
            changes.note(by.event("passkey-removed", &by.user));
            self.records.commit(changes)
        })
    }

    /// Sets whether the password of the caller's user needs a passkey beside it.
    ///
    /// # Errors
    /// `Denied` for a caller who did not send the password, and if the user has no passkey; errors of the
    /// catalog.
    pub fn set_passkey_need(&self, by: &Caller, is_needed: bool) -> Result<()> {
        by.must_send_password()?;
        retry(|| {
            let Versioned { version, record: account } = self.records.user(&by.user)?;
            by.check_account(&account)?;
            if account.needs_passkey == is_needed {
                return self.records.wait_durable();
            }
            if is_needed && account.passkeys.is_empty() {
                return Err(Error::denied("there is no passkey: add one first"));
            }
            let mut changes = RecordChanges::default();
            changes.put(&Account { needs_passkey: is_needed, ..account }, Precondition::Version(version));
            let event = if is_needed { "passkey-required" } else { "passkey-optional" };
            changes.note(by.event(event, &by.user));
            self.records.commit(changes)
        })
    }

    /// Begins a session for `client`, as the user whose passkey has made `signature`. Returns it with the
    /// secret of its cookie. A refusal stores nothing.
    ///
    /// # Errors
    /// `Denied` for a wrong or repeated signature, and if the user cannot log in; errors of the catalog.
    pub fn begin_session_by_passkey(
        &self,
        signature: &str,
        client: Option<Arc<RequestClient>>,
    ) -> Result<(BrowserSession, String)> {
        let refused = || Error::denied("this passkey does not log in here").advise("use the password");
        let (account, id) = retry(|| {
            let mut changes = RecordChanges::default();
            let passkey = self.take_signature(&mut changes, signature)?.ok_or_else(refused)?;
            let account = self.records.account(&passkey.user)?.ok_or_else(refused)?.record;
            if account.state != AccountState::Active || !account.passkeys.contains(&passkey.id) {
                return Err(refused());
            }
            self.records.commit(changes).map(|()| (account, passkey.id))
        })?;
        let proof = Proof::Password(AccountStamp::from_account(&account));
        let by = Caller { proof, client, ..Caller::with_password(&account) };
        self.open_session(&by, &SessionStart { passkey: Some(id), ..SessionStart::default() })
    }

    fn own_passkey(&self, account: &Account, id: &str) -> Result<Versioned<Passkey>> {
        let is_own = account.passkeys.iter().any(|own| own == id);
        let found = if is_own { self.records.find(id.as_bytes())? } else { None };
        found.ok_or_else(|| Error::not_found(format!("there is no passkey {id}")))
    }
}
