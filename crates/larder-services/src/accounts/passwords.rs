//! Checks and changes the passwords of users, and records their uses.

use super::Accounts;
use crate::callers::{Caller, STRANGER};
use crate::passwords::{generated_password, hash, is_right};
use crate::records::{
    Account, AccountState, AuditEvent, BrowserSession, Precondition, RecordChanges, RequestClient, ShareLink,
    Token, Versioned,
};
use crate::retry;
use larder_core::Result;
use larder_store::Durability;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Why a log-in has failed, in the audit log.
pub const WRONG_PASSWORD: &str = "wrong-password";
/// The same for a wrong code after the right password.
pub const WRONG_CODE: &str = "wrong-code";
/// Hash of an unknown password, with the default parameters. It is compared if the user does not exist.
const UNKNOWN_HASH: &str =
    "$argon2id$v=19$m=19456,t=2,p=1$bm9ib2R5IGhhcyB0aGlz$NxhC5Po2Np5DoK8MW8Y2pLFBVjbHAAAf5p6TKHJNWuE";

/// A new password of a user.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewPassword {
    /// The password.
    pub password: String,
    /// True to remove the user's devices, app passwords, passkeys and linked identities as well. All of
    /// them open the account without the password.
    #[serde(default)]
    pub end_devices: bool,
}

impl Accounts {
    /// Returns the user if the password is right and the user can log in. It takes equally long for any name,
    /// so that the time does not reveal which names exist.
    ///
    /// A user with a second factor has no access as this caller before [`crate::LogIns::with_code`].
    ///
    /// # Errors
    /// `Corrupt` for a damaged account; errors of the catalog.
    pub fn verify(&self, name: &str, password: &str) -> Result<Option<Caller>> {
        let found = self.records.account(name)?.map(|kept| kept.record);
        let active = found.filter(|account| account.state == AccountState::Active);
        let hash = active.as_ref().map_or(UNKNOWN_HASH, |account| account.hash.as_str());
        let is_right = is_right(password, hash)?;
        Ok(active.filter(|_| is_right).map(|account| Caller::with_password(&account)))
    }

    /// Records in the audit log that `client` has failed to log in as `name`, and the `reason`, such as
    /// `wrong-password`. An unknown name is not recorded, because it may be a password that was typed into
    /// the wrong field. An error is only logged.
    pub fn note_failed_login(&self, name: &str, client: &Arc<RequestClient>, reason: &'static str) {
        match self.records.account(name) {
            Ok(Some(found)) => {
                // `verify` does not compare the password of such an account.
                let is_closed = found.record.state != AccountState::Active;
                let reason = if is_closed { "user-disabled" } else { reason };
                self.note_password(by_stranger("log-in-failed", name, client, reason));
            }
            Ok(None) => {}
            Err(error) => tracing::debug!(%error, "failed log-in not recorded"),
        }
    }

    /// Records in the audit log that `client` has sent a wrong password for `link`. An error is only logged.
    pub fn note_refused_share(&self, link: &ShareLink, client: &Arc<RequestClient>) {
        let event = by_stranger("share-refused", &link.id, client, WRONG_PASSWORD);
        self.note_password(AuditEvent { project: Some(link.project), ..event });
    }

    /// Records in the audit log that a program of `by` sends the password of its user. An error is only
    /// logged.
    pub fn note_password_use(&self, by: &Caller) {
        self.note_password(by.event("password-used", &by.user));
    }

    fn note_password(&self, event: AuditEvent) {
        let mut changes = RecordChanges::default();
        changes.note(event);
        // A client must not keep the disk busy.
        if let Err(error) = self.records.apply(changes, Durability::Process) {
            tracing::debug!(%error, "use of a password not recorded");
        }
    }

    /// Changes the password of the caller's user, and removes the user's devices, app passwords and linked
    /// identities if `new` says so. Returns how many devices and app passwords remain: anyone who knew the
    /// old password may have made one. All sessions of the user end, except the one whose cookie has the
    /// secret `cookie`.
    ///
    /// # Errors
    /// `NotFound` if the user does not exist; `Invalid` for a bad password; `Denied` for a caller who did not
    /// send the old one, and if the account has changed since the caller was authenticated; errors of the
    /// catalog.
    pub fn change_password(&self, by: &Caller, new: &NewPassword, cookie: Option<&str>) -> Result<usize> {
        by.must_send_password()?;
        let name = &by.user;
        by.check_account(&self.records.user(name)?.record)?;
        let hash = hash(&new.password, self.random)?;
        retry(|| {
            let Versioned { version, record: account } = self.records.user(name)?;
            // Another change during the hash, such as a removal, must not be undone.
            by.check_account(&account)?;
            let mut changes = RecordChanges::default();
            if new.end_devices {
                self.tokens.forget_tokens(&mut changes, name)?;
            }
            let own = self.session_of(&account, cookie)?;
            let mut account = Account { hash: hash.clone(), has_first_password: false, ..account };
            if new.end_devices {
                account.unlink(|_| true);
                account.forget_passkeys(&mut changes);
            }
            if let Some(Versioned { version, record: session }) = own {
                // From now on, the session depends only on the new password, even if it began with an
                // identity or a passkey.
                let session = BrowserSession {
                    password: BrowserSession::password_of(&account),
                    identity: None,
                    passkey: None,
                    ..session
                };
                changes.put(&session, Precondition::Version(version));
            }
            changes.put(&account, Precondition::Version(version));
            changes.note(by.event("password-changed", name));
            self.records.commit(changes)
        })?;
        self.tokens.count(name)
    }

    /// Returns the session with this cookie, if it belongs to `account`.
    fn session_of(
        &self,
        account: &Account,
        cookie: Option<&str>,
    ) -> Result<Option<Versioned<BrowserSession>>> {
        let Some(key) = cookie.and_then(Token::key_of) else { return Ok(None) };
        let found: Option<Versioned<BrowserSession>> = self.records.find(&key)?;
        Ok(found.filter(|kept| kept.record.belongs_to(account)))
    }

    /// Generates a password for a new user.
    pub fn new_password(&self) -> String {
        generated_password(self.random)
    }
}

/// Returns an event about `object` that a client without a log-in has caused.
fn by_stranger(
    event: &'static str,
    object: &str,
    client: &Arc<RequestClient>,
    reason: &'static str,
) -> AuditEvent {
    AuditEvent {
        actor: STRANGER.to_owned(),
        client: Some(client.clone()),
        event,
        reason: Some(reason),
        object: object.to_owned(),
        ..AuditEvent::default()
    }
}
