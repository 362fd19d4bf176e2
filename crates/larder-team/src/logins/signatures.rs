//! The challenges that passkeys sign, and the checks of their answers. Source: W3C Web Authentication Level
//! 3, § 7.
//!
//! Strangers can request challenges, so none is stored: a challenge is the sealed time at which it was
//! issued. A passkey remembers that of the last one that it has answered, and so answers none twice.
//!
//! See `docs/decisions/0511-passkeys-are-checked-by-passki.md`.

use super::LogIns;
use crate::records::{Passkey, Precondition, RecordChanges, UnknownFields, Versioned};
use larder_core::{Error, MINUTE_NS, Result, Timestamp, hex};
use passki::UserVerificationRequirement::Required;
use passki::{AuthenticationOptions, ClientData, Passki, RegistrationOptions, StoredPasskey};
use serde_json::json;

/// How long a challenge can be answered. Source: § 15.1, which recommends 5 to 10 minutes.
const CHALLENGE_NS: i64 = 5 * MINUTE_NS;
/// The context of sealed challenges.
const CHALLENGE: &str = "challenge of a passkey";
/// The longest id of a credential, in bytes. Source: § 7.1.
const CREDENTIAL_MAX_BYTES: usize = 1023;
/// The longest public key, in bytes: that of RSA with 4,096 bits.
const KEY_MAX_BYTES: usize = 600;
/// The longest origin, in bytes: a scheme, a domain and a port.
const ORIGIN_MAX_BYTES: usize = 270;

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
        let wrong = |why: &dyn std::fmt::Display| Error::invalid(format!("this passkey is refused: {why}"));
        let ClientData { origin, challenge, .. } =
            ClientData::from_base64(&new.client_data).map_err(|error| wrong(&error))?;
        let (challenge, _) = self.opened_challenge(&challenge)?.ok_or_else(|| wrong(&"it took too long"))?;
        let party = relying_party(&origin).ok_or_else(|| wrong(&"it is not for a site"))?;
        let mut options = RegistrationOptions::default();
        options.user_verification = Required;
        let (_, mut state) =
            party.start_passkey_registration(&[0; 16], user, user, options).map_err(|error| wrong(&error))?;
        state.challenge = challenge;
        let response = json!({ "clientDataJSON": new.client_data, "attestationObject": new.attestation });
        let credential = serde_json::from_value(json!({ "rawId": new.credential, "response": response }));
        let credential = credential.map_err(|error| wrong(&error))?;
        let made = party.finish_passkey_registration(&credential, &state).map_err(|error| wrong(&error))?;
        if made.credential_id.len() > CREDENTIAL_MAX_BYTES || made.public_key.len() > KEY_MAX_BYTES {
            return Err(wrong(&"it is too long"));
        }
        let credential = Passki::base64_encode(&made.credential_id);
        Ok(Passkey {
            id: id_of(&credential),
            user: user.to_owned(),
            name: new.name.clone(),
            origin,
            credential,
            public_key: Passki::base64_encode(&made.public_key),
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
        let [credential, client_data, ..] = parts;
        let Ok(client) = ClientData::from_base64(client_data) else { return Ok(None) };
        let Some((challenge, issued)) = self.opened_challenge(&client.challenge)? else { return Ok(None) };
        let found: Option<Versioned<Passkey>> = self.records.find(id_of(credential).as_bytes())?;
        let Some(Versioned { version, record: passkey }) = found else { return Ok(None) };
        // A use in the future is from a wrong clock, and is ignored.
        let latest = Timestamp(self.clock.now().0.saturating_add(CHALLENGE_NS));
        if passkey.used.is_some_and(|used| (issued..=latest).contains(&used)) {
            return Ok(None);
        }
        let Some(counter) = verified_counter(&passkey, parts, challenge) else { return Ok(None) };
        let passkey = Passkey { counter, used: Some(issued), ..passkey };
        changes.put(&passkey, Precondition::Version(version));
        Ok(Some(passkey))
    }

    /// Returns the bytes of a challenge and when it was issued, unless it is too old or not of this server.
    fn opened_challenge(&self, text: &str) -> Result<Option<(Vec<u8>, Timestamp)>> {
        let plain = self.seal_key.sealer()?.open(CHALLENGE, text);
        let issued = plain.and_then(|plain| plain.first_chunk().copied()).map(i64::from_be_bytes);
        let now = self.clock.now().0;
        let issued = issued.filter(|issued| (0..CHALLENGE_NS).contains(&now.saturating_sub(*issued)));
        Ok(Passki::base64_decode(text).ok().zip(issued.map(Timestamp)))
    }
}

/// Returns the new signature counter, if `parts` are a signature of `passkey` for `challenge`.
fn verified_counter(passkey: &Passkey, parts: [&str; 4], challenge: Vec<u8>) -> Option<u32> {
    let [credential, client_data, data, signature] = parts;
    let party = relying_party(&passkey.origin)?;
    let mut options = AuthenticationOptions::default();
    options.user_verification = Required;
    let (_, mut state) = party.start_passkey_authentication(&[], options).ok()?;
    state.challenge = challenge;
    let mut stored = StoredPasskey::default();
    stored.public_key = Passki::base64_decode(&passkey.public_key).ok()?;
    stored.algorithm = passkey.algorithm;
    stored.counter = passkey.counter;
    let response =
        json!({ "clientDataJSON": client_data, "authenticatorData": data, "signature": signature });
    let credential = serde_json::from_value(json!({ "rawId": credential, "response": response })).ok()?;
    Some(party.finish_passkey_authentication(&credential, &state, &stored).ok()?.counter)
}

/// Returns what checks the passkeys of pages at `origin`, and of no other port or domain.
fn relying_party(origin: &str) -> Option<Passki> {
    let (_, authority) = origin.split_once("://").filter(|_| origin.len() <= ORIGIN_MAX_BYTES)?;
    Some(Passki::new(authority.split(':').next()?, &[origin], "Larder"))
}

/// Returns the id of the passkey to which its authenticator gave the id `credential`.
fn id_of(credential: &str) -> String {
    hex::digits(&blake3::hash(credential.as_bytes()).as_bytes()[..16])
}
