//! OpenID logins: links provider identities to users, and finds the user for an identity.
//!
//! An identity replaces both the password and the second factor, because the provider authenticates
//! the person. Linking an identity requires the password or, if the operator allows it, just a
//! matching email address.
//!
//! See `docs/decisions/0270-openid-connect-login.md`.

use super::Logins;
use super::sessions::SessionOrigin;
use crate::accounts::{home_event, new_account};
use crate::callers::{AccountFingerprint, Caller, Credentials};
use crate::passwords::unmatchable_hash;
use crate::records::{
    Account, AccountState, BrowserSession, LinkedIdentity, Precondition, RecordChanges,
    RequestClient, ServerRole, Token, Versioned,
};
use crate::retry;
use larder_core::{Error, Result};
use std::sync::Arc;

/// The maximum number of identities per user. A record can have at most four index keys, and the
/// email address takes one.
const MAX_IDENTITIES: usize = 3;
/// The maximum stored length of a person's display name at the provider, in characters.
const MAX_LABEL_CHARS: usize = 100;

/// An identity that a provider has just authenticated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedIdentity {
    /// The URL of the provider.
    pub issuer: String,
    /// The subject identifier (`sub`) of the person: stable, and unique at the provider.
    pub subject: String,
    /// The email address, if the provider has verified it.
    pub email: Option<String>,
    /// The display name of the person at the provider.
    pub label: String,
    /// The client and its request, for the audit log.
    pub client: Option<Arc<RequestClient>>,
}

impl VerifiedIdentity {
    /// Returns the link to this identity in `account`.
    fn find_link<'a>(&self, account: &'a Account) -> Option<&'a LinkedIdentity> {
        let mut same_provider = account
            .identities
            .iter()
            .filter(|linked| linked.issuer == self.issuer);
        same_provider.find(|linked| linked.subject == self.subject)
    }

    /// Returns the caller for a login to `account` with this identity.
    fn caller(&self, account: &Account) -> Caller {
        // An identity counts as both the password and the second factor.
        let credentials = Credentials::Password(AccountFingerprint::from_account(account));
        Caller {
            credentials,
            client: self.client.clone(),
            ..Caller::with_password(account)
        }
    }
}

impl Logins {
    /// Creates a session for the user that an identity is linked to. Returns the session and its
    /// cookie secret, which is not stored, or `None` if the identity is not linked.
    ///
    /// With `link_by_email`, an unlinked identity is first linked to the user who has the same
    /// verified email address.
    ///
    /// # Errors
    /// `Denied` if the user cannot log in; catalog errors.
    pub fn log_in_with_identity(
        &self,
        identity: &VerifiedIdentity,
        link_by_email: bool,
    ) -> Result<Option<(BrowserSession, String)>> {
        let mut found = self.linked_account(identity)?;
        if found.is_none() && link_by_email {
            self.link_by_email(identity)?;
            found = self.linked_account(identity)?;
        }

        let Some(account) = found.map(|stored| stored.record) else {
            return Ok(None);
        };
        let Some(linked) = identity.find_link(&account) else {
            return Ok(None);
        };
        if account.state != AccountState::Active {
            return Err(Error::denied("this user cannot log in"));
        }

        let origin = SessionOrigin {
            identity_id: Some(linked.id.clone()),
            ..SessionOrigin::default()
        };
        self.create_session(&identity.caller(&account), &origin)
            .map(Some)
    }

    /// Links an identity to the caller's user. The request must include the password. Does nothing
    /// if the identity is already linked to that user.
    ///
    /// # Errors
    /// `Denied` for other credentials, if the account has changed since the caller was
    /// authenticated, or if the user already has three identities; `Exists` if the identity is
    /// linked to another user; catalog errors.
    pub fn link_identity(&self, caller: &Caller, identity: &VerifiedIdentity) -> Result<()> {
        caller.require_password_in_request()?;
        // A linked identity would let the caller in without ever setting up a second factor.
        self.callers.require_enrolled(caller)?;

        retry(|| {
            let account = self.records.user(&caller.user)?;
            caller.check_account(&account.record)?;
            match self.linked_account(identity)? {
                None => self.add_identity(caller, account, identity),
                // The commit that linked the identity may not be durable yet.
                Some(linked) if linked.record.name == caller.user => self.records.wait_durable(),
                Some(_) => Err(already_linked_error()),
            }
        })
    }

    /// Unlinks an identity, which revokes the sessions that were created with it.
    ///
    /// # Errors
    /// `Denied` if the caller did not send the password; `NotFound` if the user has no link with
    /// this ID; catalog errors.
    pub fn unlink_identity(&self, caller: &Caller, id: &str) -> Result<()> {
        caller.require_password_in_request()?;
        retry(|| {
            let Versioned {
                version,
                record: mut account,
            } = self.records.user(&caller.user)?;
            caller.check_account(&account)?;
            if account.identities.iter().all(|linked| linked.id != id) {
                return Err(Error::not_found(format!("there is no linked login {id}")));
            }
            account.unlink_identities(|linked| linked.id == id);
            let mut changes = RecordChanges::default();
            changes.put(&account, Precondition::Version(version));
            changes.audit(caller.audit_event("identity-unlinked", &account.name));
            self.records.commit(changes)
        })
    }

    /// Creates a user for an unlinked identity. The user has no password and a quota of 0, so they
    /// can only store files in projects that others pay for. This keeps strangers from filling the
    /// disk.
    ///
    /// # Errors
    /// `Exists` if the name is taken or the identity is already linked; `Invalid` for a bad name;
    /// catalog errors.
    pub fn sign_up_with_identity(&self, identity: &VerifiedIdentity, name: &str) -> Result<()> {
        retry(|| {
            self.accounts.check_signup_name(name)?;
            if self.linked_account(identity)?.is_some() {
                return Err(already_linked_error());
            }
            let mut account = Account {
                quota_bytes: Some(0),
                identities: vec![self.new_link(identity)],
                ..new_account(name, ServerRole::User, unmatchable_hash(self.random))
            };
            let mut changes = RecordChanges::default();
            let home_role = None;
            self.accounts
                .insert_account(&mut changes, &mut account, home_role)?;
            changes.audit(home_event(&identity.caller(&account), "user-added", name));
            self.records.commit(changes)
        })
    }

    /// Returns the account to which an identity is linked, even if it is disabled or being removed.
    fn linked_account(&self, identity: &VerifiedIdentity) -> Result<Option<Versioned<Account>>> {
        let key = Account::identity_key(&identity.issuer, &identity.subject);
        self.records.find_in(Some(Account::BY_IDENTITY), &key)
    }

    /// Links an identity to the user with the same email address, if any. That user must have no
    /// other identity at the same provider, because the address may have been reassigned to another
    /// person. Nothing is linked automatically to an account from which an identity has been
    /// unlinked.
    fn link_by_email(&self, identity: &VerifiedIdentity) -> Result<()> {
        let Some(email) = &identity.email else {
            return Ok(());
        };

        retry(|| {
            let found: Option<Versioned<Account>> = self
                .records
                .find_in(Some(Account::BY_EMAIL), &Account::email_key(email))?;
            let Some(current) = found else {
                return Ok(());
            };

            let account = &current.record;
            let is_first_at_provider = account
                .identities
                .iter()
                .all(|linked| linked.issuer != identity.issuer);
            let is_linkable = is_first_at_provider
                && !account.has_unlinked_identity
                && account.state == AccountState::Active;
            if !is_linkable {
                return Ok(());
            }
            self.add_identity(&identity.caller(account), current, identity)
        })
    }

    /// Links an identity to an account, unless the account has changed since it was read.
    fn add_identity(
        &self,
        caller: &Caller,
        current: Versioned<Account>,
        identity: &VerifiedIdentity,
    ) -> Result<()> {
        let Versioned {
            version,
            record: mut account,
        } = current;
        if account.identities.len() >= MAX_IDENTITIES {
            let message = format!(
                "{} has {MAX_IDENTITIES} linked logins: unlink one first",
                account.name
            );
            return Err(Error::denied(message));
        }
        account.identities.push(self.new_link(identity));
        account.has_unlinked_identity = false;
        let mut changes = RecordChanges::default();
        changes.put(&account, Precondition::Version(version));
        changes.audit(caller.audit_event("identity-linked", &account.name));
        self.records.commit(changes)
    }

    fn new_link(&self, identity: &VerifiedIdentity) -> LinkedIdentity {
        let VerifiedIdentity {
            issuer,
            subject,
            label,
            ..
        } = identity;
        let characters = label.chars().filter(|character| !character.is_control());
        LinkedIdentity {
            id: Token::new_id(self.random),
            issuer: issuer.clone(),
            subject: subject.clone(),
            label: characters.take(MAX_LABEL_CHARS).collect(),
            linked_at: self.clock.now(),
        }
    }
}

fn already_linked_error() -> Error {
    Error::exists("this login is linked to another user")
}
