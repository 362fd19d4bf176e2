//! Issues passkey challenges and verifies the responses, as specified in W3C Web Authentication
//! Level 3, § 7.
//!
//! Unauthenticated clients can request challenges, so challenges are not stored. Instead, each
//! challenge contains its own issue time in encrypted form. To prevent replay, each passkey records
//! the issue time of the last challenge it signed.
//!
//! See `docs/decisions/0511-passkeys-are-verified-with-ring.md`.

use super::Logins;
use super::webauthn::ClientData;
use crate::records::{Passkey, Precondition, RecordChanges, UnknownFields, Versioned};
use larder_core::{Error, MINUTE_NS, Result, Timestamp, hex};

/// How long a challenge is valid. § 15.1 recommends 5 to 10 minutes.
const CHALLENGE_LIFETIME_NS: i64 = 5 * MINUTE_NS;
/// The encryption context for challenges.
const CHALLENGE_CONTEXT: &str = "challenge of a passkey";

/// A browser's response after creating a passkey. The binary fields are in base64url.
#[derive(Clone, Debug)]
pub struct NewPasskey {
    /// The name that the user chose for the passkey.
    pub name: String,
    /// `rawId`.
    pub credential: String,
    /// `clientDataJSON`.
    pub client_data: String,
    /// `attestationObject`.
    pub attestation: String,
}

impl Logins {
    /// Returns a challenge for a passkey, in base64url. It is valid for five minutes.
    ///
    /// # Errors
    /// Errors from [`crate::Services::cipher`].
    pub fn passkey_challenge(&self) -> Result<String> {
        // A challenge is its issue time, followed by 16 random bytes.
        let mut plain = [0; 24];
        (self.random)(&mut plain);
        plain[..8].copy_from_slice(&self.clock.now().0.to_be_bytes());
        Ok(self
            .secrets_key
            .cipher()?
            .encrypt(CHALLENGE_CONTEXT, &plain))
    }

    /// Verifies a new passkey of `user`, and returns its record. The passkey is bound to the origin
    /// of the page that created it.
    ///
    /// # Errors
    /// `Invalid` if it does not respond to a valid challenge, or the authenticator did not verify
    /// the user.
    pub(super) fn verify_new_passkey(
        &self,
        user: &str,
        new_passkey: &NewPasskey,
    ) -> Result<Passkey> {
        let reject = |reason: &str| Error::invalid(format!("this passkey was rejected: {reason}"));
        let client = ClientData::parse(&new_passkey.client_data).map_err(reject)?;
        if self.challenge_time(&client.challenge)?.is_none() {
            return Err(reject("the challenge has expired"));
        }

        let registration = client
            .verify_registration(&new_passkey.credential, &new_passkey.attestation)
            .map_err(reject)?;
        Ok(Passkey {
            id: passkey_id(&new_passkey.credential),
            user: user.to_owned(),
            name: new_passkey.name.clone(),
            origin: client.origin,
            credential: new_passkey.credential.clone(),
            public_key: registration.public_key,
            algorithm: registration.algorithm,
            counter: registration.counter,
            created_at: self.clock.now(),
            last_challenge_at: None,
            unknown_fields: UnknownFields::new(),
        })
    }

    /// Returns the passkey that produced `signature`, if the signature responds to a valid
    /// challenge and is not a replay. Committing `changes` marks the challenge as used.
    ///
    /// A signature consists of `rawId`, `clientDataJSON`, `authenticatorData` and `signature` in
    /// base64url, separated by dots.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub(super) fn consume_signature(
        &self,
        changes: &mut RecordChanges,
        signature: &str,
    ) -> Result<Option<Passkey>> {
        let parts: Vec<&str> = signature.splitn(4, '.').collect();
        let [credential, client_data, authenticator_data, signature] = parts[..] else {
            return Ok(None);
        };
        let Ok(client) = ClientData::parse(client_data) else {
            return Ok(None);
        };
        let Some(issued) = self.challenge_time(&client.challenge)? else {
            return Ok(None);
        };

        let found: Option<Versioned<Passkey>> =
            self.records.find(passkey_id(credential).as_bytes())?;
        let Some(Versioned {
            version,
            record: passkey,
        }) = found
        else {
            return Ok(None);
        };

        // A challenge is a replay unless it is newer than the last one that the passkey signed. A
        // stored time beyond `max_plausible` was written while the clock was wrong, and is ignored.
        let max_plausible = Timestamp(self.clock.now().0.saturating_add(CHALLENGE_LIFETIME_NS));
        let is_replay = passkey
            .last_challenge_at
            .is_some_and(|last| (issued..=max_plausible).contains(&last));
        if is_replay {
            return Ok(None);
        }

        let Ok(counter) = client.verify_assertion(&passkey, authenticator_data, signature) else {
            return Ok(None);
        };
        let passkey = Passkey {
            counter,
            last_challenge_at: Some(issued),
            ..passkey
        };
        changes.put(&passkey, Precondition::Version(version));
        Ok(Some(passkey))
    }

    /// Returns when a challenge was issued, or `None` if it has expired or was not issued by this
    /// server.
    fn challenge_time(&self, text: &str) -> Result<Option<Timestamp>> {
        let plain = self.secrets_key.cipher()?.decrypt(CHALLENGE_CONTEXT, text);
        let Some(time_bytes) = plain.and_then(|plain| plain.first_chunk().copied()) else {
            return Ok(None);
        };
        let issued = Timestamp(i64::from_be_bytes(time_bytes));
        let age_ns = self.clock.now().0.saturating_sub(issued.0);
        let is_valid = (0..CHALLENGE_LIFETIME_NS).contains(&age_ns);
        Ok(is_valid.then_some(issued))
    }
}

/// Derives Larder's passkey ID from the authenticator's credential ID.
fn passkey_id(credential: &str) -> String {
    hex::encode(&blake3::hash(credential.as_bytes()).as_bytes()[..16])
}
