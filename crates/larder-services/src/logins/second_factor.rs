//! The second factor of a log-in: codes of an authenticator app, and recovery codes for the time without it.
//!
//! The app and the server share a secret, so the server has to store it as it is. Each code is accepted once.
//! Source: RFC 6238.

use super::LogIns;
use crate::callers::{AccountStamp, Caller, Proof};
use crate::passwords::random_groups;
use crate::records::{Account, Precondition, Prepared, RecordChanges, SecondFactor, Versioned};
use crate::retry;
use larder_core::{Error, Result, Timestamp, percent};
use totp_rs::{Builder, Secret, Totp};

/// Bytes of the shared secret. Source: RFC 4226 § 4, R6.
const SECRET_BYTES: usize = 20;
/// The time step of the codes, in seconds. Source: RFC 6238 § 5.2.
const STEP_S: u64 = 30;
/// Recovery codes that a user gets.
const RECOVERY_CODES: usize = 10;
/// Groups of four characters in a recovery code: 80 random bits.
const RECOVERY_GROUPS: usize = 4;

/// The secret that an authenticator app needs. It is shown once.
#[derive(Clone, PartialEq, Eq)]
pub struct TotpSecret {
    /// The secret in Base32, for people who type it.
    pub secret: String,
    /// The address that an app opens, or reads from a picture. Source: Google Authenticator, Key Uri Format.
    pub uri: String,
}

impl LogIns {
    /// Returns true if the caller, who sent the right password, must send a code, too.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn needs_code(&self, caller: &Caller) -> Result<bool> {
        let account = self.records.account(&caller.user)?;
        Ok(account.is_some_and(|kept| kept.record.has_second_factor()))
    }

    /// Verifies the code of a caller who sent the right password, and returns the fully authenticated caller.
    /// Returns `None` for a wrong code, and for one that was accepted before. The signature of a passkey
    /// counts as a code.
    ///
    /// # Errors
    /// `NotFound` for an unknown user; `Corrupt` for a damaged record; errors of the catalog.
    pub fn with_code(&self, caller: &Caller, code: &str) -> Result<Option<Caller>> {
        let letters = plain(code);
        retry(|| {
            let seen = self.records.user(&caller.user)?;
            let account = &seen.record;
            if caller.proof != Proof::Password(AccountStamp::of_password(account)) {
                return Ok(None);
            }
            if !account.has_second_factor() {
                return Ok(Some(caller.clone()));
            }
            let mut changes = RecordChanges::default();
            let is_right = match self.take_signature(&mut changes, code)? {
                Some(passkey) => account.passkeys.contains(&passkey.id),
                // A secret that was never confirmed is not a factor.
                None if !account.has_totp() => false,
                None => {
                    self.take_app_code(&mut changes, account, &letters)?
                        || take_recovery_code(&mut changes, &seen, &letters)
                }
            };
            if !is_right {
                return Ok(None);
            }
            self.records.commit(changes)?;
            Ok(Some(Caller { proof: Proof::Password(AccountStamp::from_account(account)), ..caller.clone() }))
        })
    }

    /// Makes a secret for the authenticator app of the caller's user. It is active only after the first code:
    /// see [`LogIns::confirm_second_factor`].
    ///
    /// # Errors
    /// `Denied` for a caller who did not send the password, and for one who has a second factor already;
    /// errors of the catalog.
    pub fn begin_second_factor(&self, by: &Caller) -> Result<TotpSecret> {
        by.must_send_password()?;
        let mut bytes = [0; SECRET_BYTES];
        (self.random)(&mut bytes);
        let secret = Secret::from(bytes).to_base32();
        let factor = SecondFactor { secret: secret.clone(), recovery: Vec::new(), is_on: false };
        retry(|| {
            let Versioned { version, record: account } = self.records.user(&by.user)?;
            by.check_account(&account)?;
            if account.has_totp() {
                return Err(Error::denied("there is a second factor already: remove it first"));
            }
            let mut changes = RecordChanges::default();
            let account = Account { second_factor: Some(factor.clone()), ..account };
            changes.put(&account, Precondition::Version(version));
            self.records.commit(changes)
        })?;
        let name = percent::encoded(&by.user);
        let uri = format!("otpauth://totp/Larder:{name}?secret={secret}&issuer=Larder");
        Ok(TotpSecret { secret, uri })
    }

    /// Prepares to turn the second factor on, if `code` shows that the app has the secret. Returns the
    /// recovery codes, which are not stored.
    ///
    /// # Errors
    /// `Invalid` for a wrong code, and if no secret was made before; `Denied` for a token; errors of the
    /// catalog.
    pub fn confirm_second_factor(&self, by: &Caller, code: &str) -> Result<Prepared<Vec<String>>> {
        let Versioned { version, record: account } = self.records.user(&by.user)?;
        by.check_account(&account)?;
        let factor = account.second_factor.as_ref().filter(|factor| !factor.is_on);
        let factor = factor.ok_or_else(|| Error::invalid("there is no new secret: make one first"))?;
        let mut changes = RecordChanges::default();
        if !self.take_app_code(&mut changes, &account, &plain(code))? {
            let hint = "send the one that the app shows now, and check the clocks of both devices";
            return Err(Error::invalid("code: it is wrong or too old").advise(hint));
        }
        let codes: Vec<String> =
            (0..RECOVERY_CODES).map(|_| random_groups(self.random, RECOVERY_GROUPS, 4)).collect();
        let recovery = codes.iter().map(|code| hash(&plain(code))).collect();
        let factor = SecondFactor { recovery, is_on: true, secret: factor.secret.clone() };
        let account = Account { second_factor: Some(factor), ..account };
        changes.put(&account, Precondition::Version(version));
        changes.note(by.event("second-factor-added", &by.user));
        Ok(Prepared { value: codes, changes, records: self.records.clone() })
    }

    /// Removes the second factor of the caller's user. Does nothing if there is none.
    ///
    /// # Errors
    /// `Denied` for a caller who did not send the password, with a code; errors of the catalog.
    pub fn end_second_factor(&self, by: &Caller) -> Result<()> {
        by.must_send_password()?;
        retry(|| {
            let Versioned { version, record: account } = self.records.user(&by.user)?;
            by.check_account(&account)?;
            if account.second_factor.is_none() {
                return self.records.wait_durable();
            }
            let mut changes = RecordChanges::default();
            changes.put(&Account { second_factor: None, ..account }, Precondition::Version(version));
            changes.note(by.event("second-factor-removed", &by.user));
            self.records.commit(changes)
        })
    }

    /// Returns true if `code` is valid now, and was not accepted before. The commit of `changes` marks it as
    /// used.
    fn take_app_code(&self, changes: &mut RecordChanges, account: &Account, code: &str) -> Result<bool> {
        let now_s = seconds(self.clock.now());
        let totp = account.second_factor.as_ref().and_then(totp);
        let Some(step) = totp.and_then(|totp| totp.check(code, now_s)) else { return Ok(false) };
        // The guard has the time step of the last accepted code, which prevents replay. A step in the future
        // is from a wrong clock, and is ignored.
        let last = self.records.guard(&last_code_of(&account.name))?;
        if (step..=now_s / STEP_S + 1).contains(&last.record.count) {
            return Ok(false);
        }
        changes.count(&last, step);
        Ok(true)
    }
}

/// Returns the name of the guard that has the time step of the last code of `user`.
pub(crate) fn last_code_of(user: &str) -> String {
    format!("codes/{user}")
}

/// Returns true if `code` is an unused recovery code. The commit of `changes` removes it.
fn take_recovery_code(changes: &mut RecordChanges, seen: &Versioned<Account>, code: &str) -> bool {
    let Some(mut factor) = seen.record.second_factor.clone() else { return false };
    let Some(index) = factor.recovery.iter().position(|own| *own == hash(code)) else { return false };
    factor.recovery.remove(index);
    let account = Account { second_factor: Some(factor), ..seen.record.clone() };
    changes.put(&account, Precondition::Version(seen.version));
    true
}

/// Returns the code generator for a secret; `None` if the secret is damaged.
fn totp(factor: &SecondFactor) -> Option<Totp> {
    let secret = Secret::try_from_base32(&factor.secret).ok()?;
    Builder::new().with_secret(secret).build().ok()
}

fn seconds(at: Timestamp) -> u64 {
    u64::try_from(at.secs()).unwrap_or(0)
}

/// Returns a code in lower case, without spaces and dashes.
fn plain(code: &str) -> String {
    code.chars().filter(|letter| letter.is_ascii_alphanumeric()).collect::<String>().to_ascii_lowercase()
}

/// Returns the hash of a recovery code. It reveals nothing, because a code has enough random bits.
fn hash(code: &str) -> String {
    blake3::hash(code.as_bytes()).to_string()
}
