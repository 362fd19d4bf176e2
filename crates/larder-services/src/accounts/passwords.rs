//! Verifies and changes passwords, and records their use in the audit log.

use super::Accounts;
use crate::callers::{ANONYMOUS, Caller};
use crate::passwords::{generate_password, hash, verify_password};
use crate::records::{
    Account, AccountState, AuditEvent, BrowserSession, Passkey, Precondition, RecordChanges,
    RequestClient, ShareLink, Token, Versioned,
};
use crate::retry;
use larder_core::Result;
pub use larder_rest_proto::NewPassword;
use larder_rest_proto::{Credential, CredentialKind, TokenKind, time};
use larder_store::Durability;
use std::sync::Arc;

/// The audit log reason for a login with a wrong password.
pub const WRONG_PASSWORD: &str = "wrong-password";
/// The audit log reason for a login with the correct password but a wrong code.
pub const WRONG_CODE: &str = "wrong-code";
/// A dummy hash with the default parameters. If the user does not exist, the password is checked
/// against this hash, so that the check takes the usual time.
const DUMMY_HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$bm9ib2R5IGhhcyB0aGlz$NxhC5Po2Np5DoK8MW8Y2pLFBVjbHAAAf5p6TKHJNWuE";

impl Accounts {
    /// Returns the caller if the password is correct and the user can log in. Ignores the case of
    /// the name. Takes the same time for any name, so that timing does not reveal which users
    /// exist.
    ///
    /// If the user has a second factor, the returned caller has no access until it has passed
    /// [`crate::Logins::verify_code`].
    ///
    /// # Errors
    /// `Corrupt` for a damaged account; catalog errors.
    pub fn verify(&self, name: &str, password: &str) -> Result<Option<Caller>> {
        let found = self
            .records
            .account_ignoring_case(name)?
            .map(|stored| stored.record);
        let active = found.filter(|account| account.state == AccountState::Active);

        let hash = match &active {
            Some(account) => account.password_hash.as_str(),
            None => DUMMY_HASH,
        };
        if !verify_password(password, hash)? {
            return Ok(None);
        }
        Ok(active.map(|account| Caller::with_password(&account)))
    }

    /// Records in the audit log that `client` has failed to log in as `name`, and the `reason`,
    /// such as `wrong-password`. An unknown name is not recorded, because it may be a password that
    /// was typed into the wrong field. An error is only logged.
    pub fn audit_failed_login(
        &self,
        name: &str,
        client: &Arc<RequestClient>,
        reason: &'static str,
    ) {
        match self.records.account_ignoring_case(name) {
            Ok(Some(found)) => {
                // `verify` rejects an inactive account whatever the password, so report the
                // account's state as the reason.
                let is_inactive = found.record.state != AccountState::Active;
                let reason = if is_inactive { "user-disabled" } else { reason };
                self.record_password_event(anonymous_event(
                    "log-in-failed",
                    &found.record.name,
                    client,
                    reason,
                ));
            }
            Ok(None) => {}
            Err(error) => tracing::debug!(%error, "cannot record failed login"),
        }
    }

    /// Records in the audit log that `client` has sent a wrong password for `link`. An error is
    /// only logged.
    pub fn audit_rejected_share(&self, link: &ShareLink, client: &Arc<RequestClient>) {
        let event = anonymous_event("share-refused", &link.id, client, WRONG_PASSWORD);
        self.record_password_event(AuditEvent {
            project: Some(link.project),
            ..event
        });
    }

    /// Records in the audit log that an application authenticated with the user's password. Errors
    /// are only logged.
    pub fn audit_password_use(&self, caller: &Caller) {
        self.record_password_event(caller.audit_event("password-used", &caller.user));
    }

    fn record_password_event(&self, event: AuditEvent) {
        let mut changes = RecordChanges::default();
        changes.audit(event);
        // Skip the fsync, so that a client cannot keep the disk busy.
        if let Err(error) = self.records.commit_with(changes, Durability::Process) {
            tracing::debug!(%error, "cannot record password use");
        }
    }

    /// Changes the caller's password and, if `request` asks for it, removes the user's devices, app
    /// passwords, passkeys and linked identities. Revokes all of the user's sessions except the one
    /// identified by `cookie`.
    ///
    /// Returns the number of remaining devices and app passwords, since anyone who knew the old
    /// password could have created one.
    ///
    /// # Errors
    /// `NotFound` if the user does not exist; `Invalid` for a bad password; `Denied` if the caller
    /// did not send the old password, or the account has changed since the caller was
    /// authenticated; catalog errors.
    pub fn change_password(
        &self,
        caller: &Caller,
        request: &NewPassword,
        cookie: Option<&str>,
    ) -> Result<usize> {
        caller.require_password_in_request()?;
        let name = &caller.user;
        let current = self.records.user(name)?.record;
        caller.check_account(&current)?;
        let hash = hash(
            &request.password,
            &[name, current.shown_name()],
            self.random,
        )?;

        retry(|| {
            let Versioned {
                version,
                record: account,
            } = self.records.user(name)?;
            // Do not undo a change made while we were hashing, such as a removal.
            caller.check_account(&account)?;

            let mut changes = RecordChanges::default();
            if request.revoke_devices {
                self.tokens.remove_all(&mut changes, name)?;
            }
            let own_session = self.find_own_session(&account, cookie)?;
            let mut account = Account {
                password_hash: hash.clone(),
                has_initial_password: false,
                ..account
            };
            if request.revoke_devices {
                account.unlink_identities(|_| true);
                account.remove_passkeys(&mut changes);
            }

            if let Some(stored) = own_session {
                // From now on, the session depends only on the new password, even if it began with
                // an identity or a passkey.
                let session = BrowserSession {
                    password_fingerprint: BrowserSession::password_fingerprint(&account),
                    identity_id: None,
                    passkey_id: None,
                    ..stored.record
                };
                changes.put(&session, Precondition::Version(stored.version));
            }

            changes.put(&account, Precondition::Version(version));
            changes.audit(caller.audit_event("password-changed", name));
            self.records.commit(changes)
        })?;

        self.end_invites(name)?;
        self.tokens.count(name)
    }

    /// Removes a user's invitations after a change of password, because anyone who knew the old
    /// password could have made one for themselves.
    pub(super) fn end_invites(&self, user: &str) -> Result<()> {
        retry(|| self.records.remove_invites_of(&self.records.user(user)?))
    }

    /// Returns everything that can log in as `user` without the password. These are exactly the
    /// things that [`NewPassword::revoke_devices`] removes.
    ///
    /// # Errors
    /// `NotFound` if the user does not exist; catalog errors.
    pub fn credentials(&self, user: &str) -> Result<Vec<Credential>> {
        let account = self.records.user(user)?.record;
        let mut credentials = Vec::new();
        let mut add = |kind, id, name, created_at| {
            credentials.push(Credential {
                kind,
                id,
                name,
                created_at: time::rfc3339(created_at),
            });
        };

        for Versioned { record: token, .. } in self.tokens.all(user)? {
            let kind = match token.kind {
                TokenKind::Device => CredentialKind::Device,
                TokenKind::App => CredentialKind::App,
            };
            add(kind, token.id, token.name, token.created_at);
        }

        for id in account.passkeys {
            if let Some(stored) = self.records.find::<Passkey>(id.as_bytes())? {
                let passkey = stored.record;
                add(
                    CredentialKind::Passkey,
                    id,
                    passkey.name,
                    passkey.created_at,
                );
            }
        }

        for identity in account.identities {
            add(
                CredentialKind::Identity,
                identity.id,
                identity.label,
                identity.linked_at,
            );
        }
        Ok(credentials)
    }

    /// Returns the session with this cookie, if it belongs to `account`.
    fn find_own_session(
        &self,
        account: &Account,
        cookie: Option<&str>,
    ) -> Result<Option<Versioned<BrowserSession>>> {
        let Some(key) = cookie.and_then(Token::key_for_secret) else {
            return Ok(None);
        };
        let found: Option<Versioned<BrowserSession>> = self.records.find(&key)?;
        Ok(found.filter(|stored| stored.record.is_valid_for(account)))
    }

    /// Generates a password for a new user.
    pub fn generate_password(&self) -> String {
        generate_password(self.random)
    }
}

/// Returns an audit event about `object`, caused by an unauthenticated client.
fn anonymous_event(
    event: &'static str,
    object: &str,
    client: &Arc<RequestClient>,
    reason: &'static str,
) -> AuditEvent {
    AuditEvent {
        actor: ANONYMOUS.to_owned(),
        client: Some(client.clone()),
        event,
        reason: Some(reason),
        object: object.to_owned(),
        ..AuditEvent::default()
    }
}
