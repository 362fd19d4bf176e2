//! Two-factor authentication with authenticator app codes (TOTP, RFC 6238), plus recovery codes for
//! when the app is unavailable.
//!
//! The app and the server share a secret, so the server has to store it unhashed. Each code is
//! accepted only once.

use super::Logins;
use crate::callers::{AccountFingerprint, Caller, Credentials};
use crate::passwords::random_groups;
use crate::records::{Account, Precondition, Prepared, RecordChanges, SecondFactor, Versioned};
use crate::retry;
use larder_core::{Error, ErrorCode, Result, Timestamp, percent};
use totp_rs::{Builder, Secret, Totp};

/// The length of the shared secret. Source: RFC 4226 § 4, R6.
const SECRET_BYTES: usize = 20;
/// The time step of the codes, in seconds. Source: RFC 6238 § 5.2.
const STEP_SECS: u64 = 30;
/// The number of recovery codes that a user gets.
const RECOVERY_CODES: usize = 10;
/// The number of characters in each group of a recovery code.
const RECOVERY_GROUP_CHARS: usize = 4;
/// The number of groups in a recovery code, which gives 80 random bits.
const RECOVERY_GROUPS: usize = 4;

/// The secret that an authenticator app needs. It is shown once.
#[derive(Clone, PartialEq, Eq)]
pub struct TotpSecret {
    /// The secret in Base32, for manual entry.
    pub secret: String,
    /// The URI that an app opens or scans as a QR code. Source: Google Authenticator, Key Uri
    /// Format.
    pub uri: String,
}

impl Logins {
    /// Returns true if the caller, who sent the correct password, must also send a second-factor
    /// code.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn needs_code(&self, caller: &Caller) -> Result<bool> {
        let account = self.records.account(&caller.user)?;
        Ok(account.is_some_and(|stored| stored.record.has_second_factor()))
    }

    /// Verifies the code of a caller who has sent the correct password, and returns the fully
    /// authenticated caller. Returns `None` for a wrong or already used code. A passkey signature
    /// is also accepted as a code.
    ///
    /// # Errors
    /// `NotFound` for an unknown user; `Corrupt` for a damaged record; catalog errors.
    pub fn verify_code(&self, caller: &Caller, code: &str) -> Result<Option<Caller>> {
        let normalized = normalize_code(code);
        retry(|| {
            let current = self.records.user(&caller.user)?;
            let account = &current.record;
            let password_only = Credentials::Password(AccountFingerprint::password_only(account));
            if caller.credentials != password_only {
                return Ok(None);
            }
            if !account.has_second_factor() {
                return Ok(Some(caller.clone()));
            }

            let mut changes = RecordChanges::default();
            let is_valid = if let Some(passkey) = self.consume_signature(&mut changes, code)? {
                account.passkeys.contains(&passkey.id)
            } else if !account.has_totp() {
                // A secret that was never confirmed is not a factor.
                false
            } else if self.consume_totp_code(&mut changes, account, &normalized)? {
                true
            } else {
                consume_recovery_code(&mut changes, &current, &normalized)
            };
            if !is_valid {
                return Ok(None);
            }

            self.records.commit(changes)?;
            Ok(Some(Caller {
                credentials: Credentials::Password(AccountFingerprint::from_account(account)),
                ..caller.clone()
            }))
        })
    }

    /// Generates a secret for the user's authenticator app. It only becomes active once a code has
    /// been confirmed with [`Logins::confirm_second_factor`].
    ///
    /// # Errors
    /// `Denied` if the caller did not send the password, or already has a second factor; catalog
    /// errors.
    pub fn begin_second_factor(&self, caller: &Caller) -> Result<TotpSecret> {
        caller.require_password_in_request()?;

        let mut bytes = [0; SECRET_BYTES];
        (self.random)(&mut bytes);
        let secret = Secret::from(bytes).to_base32();
        let factor = SecondFactor {
            secret: secret.clone(),
            recovery_hashes: Vec::new(),
            is_confirmed: false,
        };

        retry(|| {
            let Versioned {
                version,
                record: account,
            } = self.records.user(&caller.user)?;
            caller.check_account(&account)?;
            if account.has_totp() {
                return Err(Error::denied(
                    "a second factor is already set up: remove it first",
                ));
            }

            let mut changes = RecordChanges::default();
            let account = Account {
                second_factor: Some(factor.clone()),
                ..account
            };
            changes.put(&account, Precondition::Version(version));
            self.records.commit(changes)
        })?;

        let name = percent::encoded(&caller.user);
        let uri = format!("otpauth://totp/Larder:{name}?secret={secret}&issuer=Larder");
        Ok(TotpSecret { secret, uri })
    }

    /// Prepares a commit that enables the second factor, if `code` proves that the app has the
    /// secret. Returns the recovery codes, of which only hashes are stored.
    ///
    /// # Errors
    /// `Invalid` for a wrong code, or if no secret has been generated; `Denied` for a token;
    /// catalog errors.
    pub fn confirm_second_factor(
        &self,
        caller: &Caller,
        code: &str,
    ) -> Result<Prepared<Vec<String>>> {
        let Versioned {
            version,
            record: account,
        } = self.records.user(&caller.user)?;
        caller.check_account(&account)?;
        let factor = account
            .second_factor
            .as_ref()
            .filter(|factor| !factor.is_confirmed)
            .ok_or_else(|| Error::invalid("there is no secret to confirm: generate one first"))?;

        let mut changes = RecordChanges::default();
        if !self.consume_totp_code(&mut changes, &account, &normalize_code(code))? {
            let hint =
                "enter the code that the app shows now, and check the clocks of both devices";
            return Err(Error::invalid("code: wrong or expired")
                .with_code(ErrorCode::SecondFactorWrong)
                .with_hint(hint));
        }

        // Otherwise a session that a thief has begun with the password would now gain full access.
        if self.callers.lacks_required_factor(&caller.user)? {
            self.remove_other_sessions(&mut changes, caller)?;
        }

        let codes: Vec<String> = (0..RECOVERY_CODES)
            .map(|_| random_groups(self.random, RECOVERY_GROUPS, RECOVERY_GROUP_CHARS))
            .collect();
        let recovery_hashes = codes
            .iter()
            .map(|code| hash_recovery_code(&normalize_code(code)))
            .collect();
        let factor = SecondFactor {
            recovery_hashes,
            is_confirmed: true,
            secret: factor.secret.clone(),
        };
        let account = Account {
            second_factor: Some(factor),
            ..account
        };

        changes.put(&account, Precondition::Version(version));
        changes.audit(caller.audit_event("second-factor-added", &caller.user));
        Ok(Prepared {
            value: codes,
            changes,
            records: self.records.clone(),
        })
    }

    /// Removes the second factor of the caller's user. Does nothing if there is none.
    ///
    /// # Errors
    /// `Denied` unless the caller sent both the password and a code; catalog errors.
    pub fn remove_second_factor(&self, caller: &Caller) -> Result<()> {
        caller.require_password_in_request()?;
        retry(|| {
            let Versioned {
                version,
                record: account,
            } = self.records.user(&caller.user)?;
            caller.check_account(&account)?;
            if account.second_factor.is_none() {
                // The commit that removed the factor may not be durable yet.
                return self.records.wait_durable();
            }
            let mut changes = RecordChanges::default();
            changes.put(
                &Account {
                    second_factor: None,
                    ..account
                },
                Precondition::Version(version),
            );
            changes.audit(caller.audit_event("second-factor-removed", &caller.user));
            self.records.commit(changes)
        })
    }

    /// Returns true if `code` is valid now, and was not accepted before. The commit of `changes`
    /// marks it as used.
    fn consume_totp_code(
        &self,
        changes: &mut RecordChanges,
        account: &Account,
        code: &str,
    ) -> Result<bool> {
        let now_secs = unix_secs(self.clock.now());
        let totp = account.second_factor.as_ref().and_then(totp);
        let Some(step) = totp.and_then(|totp| totp.check(code, now_secs)) else {
            return Ok(false);
        };
        // A code is a replay unless its time step is later than that of the last accepted code,
        // which a guard record stores as its count. A stored step beyond `next_step` was written
        // while the clock was wrong, and is ignored.
        let last_step = self.records.guard(&last_code_guard(&account.name))?;
        let next_step = now_secs / STEP_SECS + 1;
        let is_replay = (step..=next_step).contains(&last_step.record.count);
        if is_replay {
            return Ok(false);
        }
        changes.set_count(&last_step, step);
        Ok(true)
    }
}

/// Returns the name of the guard record that stores the time step of the user's last accepted code.
pub(crate) fn last_code_guard(user: &str) -> String {
    format!("codes/{user}")
}

/// Returns true if `code` is an unused recovery code. The commit of `changes` removes it.
fn consume_recovery_code(
    changes: &mut RecordChanges,
    current: &Versioned<Account>,
    code: &str,
) -> bool {
    let Some(mut factor) = current.record.second_factor.clone() else {
        return false;
    };
    let Some(index) = factor
        .recovery_hashes
        .iter()
        .position(|stored_hash| *stored_hash == hash_recovery_code(code))
    else {
        return false;
    };
    factor.recovery_hashes.remove(index);
    let account = Account {
        second_factor: Some(factor),
        ..current.record.clone()
    };
    changes.put(&account, Precondition::Version(current.version));
    true
}

/// Returns the code generator for a secret; `None` if the secret is damaged.
fn totp(factor: &SecondFactor) -> Option<Totp> {
    let secret = Secret::try_from_base32(&factor.secret).ok()?;
    Builder::new().with_secret(secret).build().ok()
}

fn unix_secs(at: Timestamp) -> u64 {
    u64::try_from(at.secs()).unwrap_or(0)
}

/// Returns a code in lower case, without spaces and dashes.
fn normalize_code(code: &str) -> String {
    code.chars()
        .filter(|character| character.is_ascii_alphanumeric())
        .collect::<String>()
        .to_ascii_lowercase()
}

/// Hashes a recovery code. A fast hash is safe here, because the code has enough entropy.
fn hash_recovery_code(code: &str) -> String {
    blake3::hash(code.as_bytes()).to_string()
}
