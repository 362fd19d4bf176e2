//! Log-ins with an identity at an OpenID provider: links identities to users, and finds the user of one.
//!
//! An identity replaces both the password and the second factor, because the provider authenticates the
//! person. Users link their identities with the password. If the operator allows it, an equal e-mail address
//! is enough.
//!
//! See `docs/decisions/0270-a-provider-can-stand-for-the-password.md`.

use super::LogIns;
use super::sessions::SessionStart;
use crate::accounts::{about_home, new_account};
use crate::callers::{AccountStamp, Caller, Proof};
use crate::passwords::hash_of_none;
use crate::records::{
    Account, AccountState, BrowserSession, LinkedIdentity, Precondition, RecordChanges, RequestClient,
    ServerRole, Token, Versioned,
};
use crate::retry;
use larder_core::{Error, Result};
use std::sync::Arc;

/// The most identities of a user: an account has four keys in indexes at most, and one is the e-mail address.
const IDENTITIES_MAX: usize = 3;
/// The longest name of a person at a provider that is kept, in characters.
const LABEL_LETTERS_MAX: usize = 100;

/// An identity that a provider has confirmed just now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfirmedIdentity {
    /// The URL of the provider.
    pub issuer: String,
    /// The subject identifier (`sub`) of the person: stable, and unique at the provider.
    pub subject: String,
    /// The e-mail address, if the provider has verified it.
    pub email: Option<String>,
    /// The display name of the person at the provider.
    pub label: String,
    /// The client and its request, for the audit log.
    pub client: Option<Arc<RequestClient>>,
}

impl ConfirmedIdentity {
    /// Returns the link to this identity in `account`.
    fn link_in<'a>(&self, account: &'a Account) -> Option<&'a LinkedIdentity> {
        let mut of_provider = account.identities.iter().filter(|linked| linked.issuer == self.issuer);
        of_provider.find(|linked| linked.subject == self.subject)
    }

    /// Returns the user of `account`, who has logged in with this identity.
    fn caller(&self, account: &Account) -> Caller {
        let proof = Proof::Password(AccountStamp::from_account(account));
        Caller { proof, client: self.client.clone(), ..Caller::with_password(account) }
    }
}

impl LogIns {
    /// Begins a session of the user to whom an identity is linked. Returns it with the secret of its cookie,
    /// which is not stored, or `None` if the identity has no user.
    ///
    /// With `links_by_email`, an identity without a user is linked to the one with the same verified address
    /// first.
    ///
    /// # Errors
    /// `Denied` if the user cannot log in; errors of the catalog.
    pub fn begin_session_with(
        &self,
        identity: &ConfirmedIdentity,
        links_by_email: bool,
    ) -> Result<Option<(BrowserSession, String)>> {
        let mut found = self.user_with(identity)?;
        if found.is_none() && links_by_email {
            self.link_by_email(identity)?;
            found = self.user_with(identity)?;
        }
        let Some(Versioned { record: account, .. }) = found else { return Ok(None) };
        let Some(linked) = identity.link_in(&account) else { return Ok(None) };
        if account.state != AccountState::Active {
            return Err(Error::denied("this user cannot log in"));
        }
        let start = SessionStart { identity: Some(linked.id.clone()), ..SessionStart::default() };
        self.open_session(&identity.caller(&account), &start).map(Some)
    }

    /// Links an identity to the user of a caller who sent the password. Does nothing if it is linked to that
    /// user already.
    ///
    /// # Errors
    /// `Denied` for any other proof, if the account has changed since the caller was authenticated, and for a
    /// user with three identities; `Exists` if it is linked to another user; errors of the catalog.
    pub fn link_identity(&self, by: &Caller, identity: &ConfirmedIdentity) -> Result<()> {
        by.must_send_password()?;
        retry(|| {
            let account = self.records.user(&by.user)?;
            by.check_account(&account.record)?;
            match self.user_with(identity)? {
                None => self.add_identity(by, account, identity),
                Some(other) if other.record.name == by.user => self.records.wait_durable(),
                Some(_) => Err(is_taken()),
            }
        })
    }

    /// Removes the link to an identity, which ends the sessions that began with it.
    ///
    /// # Errors
    /// `Denied` for a caller who did not send the password; `NotFound` if the user has no link with this id;
    /// errors of the catalog.
    pub fn unlink_identity(&self, by: &Caller, id: &str) -> Result<()> {
        by.must_send_password()?;
        retry(|| {
            let Versioned { version, record: mut account } = self.records.user(&by.user)?;
            by.check_account(&account)?;
            if account.identities.iter().all(|linked| linked.id != id) {
                return Err(Error::not_found(format!("there is no linked log-in {id}")));
            }
            account.unlink(|linked| linked.id == id);
            let mut changes = RecordChanges::default();
            changes.put(&account, Precondition::Version(version));
            changes.note(by.event("identity-unlinked", &account.name));
            self.records.commit(changes)
        })
    }

    /// Adds a user for an identity that has none. The user has no password, and can fill only projects for
    /// which others pay, so that strangers cannot fill the disk.
    ///
    /// # Errors
    /// `Exists` if the name is taken, or if the identity has a user; `Invalid` for a bad name; errors of the
    /// catalog.
    pub fn sign_up_with(&self, identity: &ConfirmedIdentity, name: &str) -> Result<()> {
        retry(|| {
            self.accounts.check_chosen_name(name)?;
            if self.user_with(identity)?.is_some() {
                return Err(is_taken());
            }
            let account = Account {
                quota_bytes: Some(0),
                identities: vec![self.new_link(identity)],
                ..new_account(name, ServerRole::User, hash_of_none(self.random))
            };
            let mut changes = RecordChanges::default();
            self.accounts.admit(&mut changes, &account, None)?;
            changes.note(about_home(&identity.caller(&account), "user-added", name));
            self.records.commit(changes)
        })
    }

    /// Returns the account to which an identity is linked, in any state.
    fn user_with(&self, identity: &ConfirmedIdentity) -> Result<Option<Versioned<Account>>> {
        let key = Account::identity_key(&identity.issuer, &identity.subject);
        self.records.find_in(Some(Account::BY_IDENTITY), &key)
    }

    /// Links an identity to the user with the same e-mail address, if there is one. That user must have no
    /// other identity at the same provider: the address may have passed to another person there. An identity
    /// that the user has unlinked must not be linked again automatically.
    fn link_by_email(&self, identity: &ConfirmedIdentity) -> Result<()> {
        let Some(email) = &identity.email else { return Ok(()) };
        retry(|| {
            let found = self.records.find_in(Some(Account::BY_EMAIL), &Account::email_key(email))?;
            let fits = |kept: &Versioned<Account>| {
                let is_first = kept.record.identities.iter().all(|linked| linked.issuer != identity.issuer);
                is_first && !kept.record.was_unlinked && kept.record.state == AccountState::Active
            };
            match found.filter(fits) {
                Some(seen) => self.add_identity(&identity.caller(&seen.record), seen, identity),
                None => Ok(()),
            }
        })
    }

    /// Links an identity to an account, unless this has changed since it was read.
    fn add_identity(
        &self,
        by: &Caller,
        seen: Versioned<Account>,
        identity: &ConfirmedIdentity,
    ) -> Result<()> {
        let Versioned { version, record: mut account } = seen;
        if account.identities.len() >= IDENTITIES_MAX {
            let what = format!("{} has {IDENTITIES_MAX} linked log-ins: unlink one first", account.name);
            return Err(Error::denied(what));
        }
        account.identities.push(self.new_link(identity));
        account.was_unlinked = false;
        let mut changes = RecordChanges::default();
        changes.put(&account, Precondition::Version(version));
        changes.note(by.event("identity-linked", &account.name));
        self.records.commit(changes)
    }

    fn new_link(&self, identity: &ConfirmedIdentity) -> LinkedIdentity {
        let ConfirmedIdentity { issuer, subject, label, .. } = identity;
        let letters = label.chars().filter(|letter| !letter.is_control());
        LinkedIdentity {
            id: Token::new_id(self.random),
            issuer: issuer.clone(),
            subject: subject.clone(),
            label: letters.take(LABEL_LETTERS_MAX).collect(),
            made: self.clock.now(),
        }
    }
}

fn is_taken() -> Error {
    Error::exists("this log-in is linked to another user")
}
