//! The challenges that passkeys sign, and the checks of their answers. Source: W3C Web Authentication Level
//! 3, § 7.
//!
//! Strangers can request challenges, so none is stored: a challenge is the sealed time at which it was
//! issued. A passkey remembers that of the last one that it has answered, and so answers none twice.
//!
//! See `docs/decisions/0511-passkeys-are-verified-with-ring.md`.

use super::LogIns;
use super::webauthn::ClientData;
use crate::records::{Passkey, Precondition, RecordChanges, UnknownFields, Versioned};
use larder_core::{Error, MINUTE_NS, Result, Timestamp, hex};

/// How long a challenge can be answered. Source: § 15.1, which recommends 5 to 10 minutes.
const CHALLENGE_NS: i64 = 5 * MINUTE_NS;
/// The context of sealed challenges.
const CHALLENGE: &str = "challenge of a passkey";

/// What a browser returns when it has made a passkey. The parts are in base64url.
#[derive(Clone, Debug)]
pub struct NewPasskey {
    /// The name that the user gives it.
    pub name: String,
    /// `rawId`.
    pub credential: String,
    /// `clientDataJSON`.
    pub client_data: String,
    /// `attestationObject`.
    pub attestation: String,
}

impl LogIns {
    /// Returns a challenge for a passkey, in base64url. It is valid for five minutes.
    ///
    /// # Errors
    /// Errors of [`crate::Team::sealer`].
    pub fn passkey_challenge(&self) -> Result<String> {
        let mut plain = [0; 24];
        (self.random)(&mut plain);
        plain[..8].copy_from_slice(&self.clock.now().0.to_be_bytes());
        Ok(self.seal_key.sealer()?.seal(CHALLENGE, &plain))
    }

    /// Checks a new passkey of `user`, and returns its record. Its origin is that of the user's page.
    ///
    /// # Errors
    /// `Invalid` if it does not answer a present challenge, or if the user was not verified.
    pub(super) fn verified_passkey(&self, user: &str, new: &NewPasskey) -> Result<Passkey> {
        let wrong = |why: &str| Error::invalid(format!("this passkey is refused: {why}"));
        let client = ClientData::parse(&new.client_data).map_err(wrong)?;
        if self.challenge_time(&client.challenge)?.is_none() {
            return Err(wrong("it took too long"));
        }
        let made = client.verify_registration(&new.credential, &new.attestation).map_err(wrong)?;
        Ok(Passkey {
            id: id_of(&new.credential),
            user: user.to_owned(),
            name: new.name.clone(),
            origin: client.origin,
            credential: new.credential.clone(),
            public_key: made.public_key,
            algorithm: made.algorithm,
            counter: made.counter,
            made: self.clock.now(),
            used: None,
            other: UnknownFields::new(),
        })
    }

    /// Returns the passkey that has made `signature`, if it answers a present challenge for the first time.
    /// The commit of `changes` marks the challenge as used.
    ///
    /// A signature is `rawId`, `clientDataJSON`, `authenticatorData` and `signature` in base64url, with dots
    /// between them.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub(super) fn take_signature(
        &self,
        changes: &mut RecordChanges,
        signature: &str,
    ) -> Result<Option<Passkey>> {
        let Ok(parts) = <[&str; 4]>::try_from(signature.splitn(4, '.').collect::<Vec<_>>()) else {
            return Ok(None);
        };
        let [credential, client_data, data, signature] = parts;
        let Ok(client) = ClientData::parse(client_data) else { return Ok(None) };
        let Some(issued) = self.challenge_time(&client.challenge)? else { return Ok(None) };
        let found: Option<Versioned<Passkey>> = self.records.find(id_of(credential).as_bytes())?;
        let Some(Versioned { version, record: passkey }) = found else { return Ok(None) };
        // A use in the future is from a wrong clock, and is ignored.
        let latest = Timestamp(self.clock.now().0.saturating_add(CHALLENGE_NS));
        if passkey.used.is_some_and(|used| (issued..=latest).contains(&used)) {
            return Ok(None);
        }
        let Ok(counter) = client.verify_assertion(&passkey, data, signature) else { return Ok(None) };
        let passkey = Passkey { counter, used: Some(issued), ..passkey };
        changes.put(&passkey, Precondition::Version(version));
        Ok(Some(passkey))
    }

    /// Returns when a challenge was issued, unless it is too old or not of this server.
    fn challenge_time(&self, text: &str) -> Result<Option<Timestamp>> {
        let plain = self.seal_key.sealer()?.open(CHALLENGE, text);
        let issued = plain.and_then(|plain| plain.first_chunk().copied()).map(i64::from_be_bytes);
        let now = self.clock.now().0;
        let issued = issued.filter(|issued| (0..CHALLENGE_NS).contains(&now.saturating_sub(*issued)));
        Ok(issued.map(Timestamp))
    }
}

/// Returns the id of the passkey to which its authenticator gave the id `credential`.
fn id_of(credential: &str) -> String {
    hex::digits(&blake3::hash(credential.as_bytes()).as_bytes()[..16])
}
