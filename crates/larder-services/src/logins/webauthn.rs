//! Verifies what a browser returns when it creates or uses a passkey. `signatures` issues and
//! checks the challenges.
//!
//! Section numbers refer to W3C Web Authentication Level 3. See
//! `docs/decisions/0511-passkeys-are-verified-with-ring.md`.

use super::cose::{CborMap, CoseKey};
use crate::records::Passkey;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cbor4ii::core::Value;
use serde::Deserialize;
use sha2::{Digest, Sha256};

// Flags of authenticator data (§ 6.1).
const USER_PRESENT: u8 = 0x01;
const USER_VERIFIED: u8 = 0x04;
const BACKUP_ELIGIBLE: u8 = 0x08;
const BACKED_UP: u8 = 0x10;
const HAS_CREDENTIAL: u8 = 0x40;
const HAS_EXTENSIONS: u8 = 0x80;

/// The length of the AAGUID, which identifies the model of an authenticator (§ 6.5.1).
const AAGUID_BYTES: usize = 16;
/// The maximum length of a credential ID, in bytes (§ 7.1).
const MAX_CREDENTIAL_BYTES: usize = 1023;
/// The maximum length of a public key in bytes, enough for 4,096-bit RSA.
const MAX_KEY_BYTES: usize = 600;
/// The maximum length of an origin (scheme, domain and port), in bytes.
const MAX_ORIGIN_BYTES: usize = 270;

/// Why a passkey or a signature is rejected.
pub(super) type Rejection = &'static str;

const MALFORMED: Rejection = "it is malformed";

/// The part of a response that the browser writes (§ 5.8.1).
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ClientData {
    #[serde(rename = "type")]
    ceremony: String,
    /// In base64url. The caller must check that it issued this challenge.
    pub(super) challenge: String,
    pub(super) origin: String,
    cross_origin: Option<bool>,
    top_origin: Option<String>,
    /// The hash of the JSON text, which the authenticator signs.
    #[serde(skip)]
    hash: [u8; 32],
}

/// The data to store for a new passkey.
pub(super) struct Registration {
    /// The COSE key, in base64url.
    pub(super) public_key: String,
    pub(super) algorithm: i32,
    pub(super) counter: u32,
}

/// The part of a response that the authenticator writes (§ 6.1).
struct AuthenticatorData<'a> {
    flags: u8,
    counter: u32,
    /// The new credential and the extensions, if the flags announce them.
    rest: &'a [u8],
}

impl ClientData {
    /// Parses `clientDataJSON` in base64url.
    pub(super) fn parse(text: &str) -> Result<Self, Rejection> {
        let json = decode(text)?;
        let parsed: Self = serde_json::from_slice(&json).map_err(|_| MALFORMED)?;
        Ok(Self {
            hash: Sha256::digest(&json).into(),
            ..parsed
        })
    }

    /// Verifies a new passkey for this origin (§ 7.1). `credential` is `rawId`, and `attestation`
    /// is `attestationObject`, both in base64url.
    pub(super) fn verify_registration(
        &self,
        credential: &str,
        attestation: &str,
    ) -> Result<Registration, Rejection> {
        self.check_ceremony("webauthn.create")?;

        // Larder requests no attestation and trusts no particular manufacturer, so the attestation
        // statement could prove nothing. Every format is treated like "none" (§ 8.7).
        let (attestation, _) = CborMap::decode_prefix(&decode(attestation)?).ok_or(MALFORMED)?;
        let data = attestation
            .bytes(&Value::Text("authData".to_owned()))
            .ok_or(MALFORMED)?;
        let data = self.check_authenticator_data(data)?;
        if data.flags & HAS_CREDENTIAL == 0 {
            return Err("it contains no credential");
        }

        // Attested credential data (§ 6.5.1).
        let rest = data.rest.get(AAGUID_BYTES..).ok_or(MALFORMED)?;
        let (length, rest) = rest.split_first_chunk().ok_or(MALFORMED)?;
        let (id, rest) = rest
            .split_at_checked(u16::from_be_bytes(*length).into())
            .ok_or(MALFORMED)?;
        let (key, after_key) = CoseKey::decode_prefix(rest).ok_or("its key is not supported")?;
        let public_key = &rest[..rest.len() - after_key.len()];
        let trailing = if data.flags & HAS_EXTENSIONS == 0 {
            after_key
        } else {
            let (_extensions, trailing) = CborMap::decode_prefix(after_key).ok_or(MALFORMED)?;
            trailing
        };

        if !trailing.is_empty() {
            return Err(MALFORMED);
        }
        if URL_SAFE_NO_PAD.encode(id) != credential {
            return Err("it is for another credential");
        }
        if id.len() > MAX_CREDENTIAL_BYTES || public_key.len() > MAX_KEY_BYTES {
            return Err("it is too long");
        }

        let public_key = URL_SAFE_NO_PAD.encode(public_key);
        Ok(Registration {
            public_key,
            algorithm: key.algorithm,
            counter: data.counter,
        })
    }

    /// Verifies a signature made with `passkey` (§ 7.2), and returns the new signature counter.
    /// `data` is `authenticatorData`. Both `data` and `signature` are in base64url.
    pub(super) fn verify_assertion(
        &self,
        passkey: &Passkey,
        data: &str,
        signature: &str,
    ) -> Result<u32, Rejection> {
        self.check_ceremony("webauthn.get")?;
        if self.origin != passkey.origin {
            return Err("it is for another origin");
        }
        let data = decode(data)?;
        let counter = self.check_authenticator_data(&data)?.counter;
        let (key, _) = CoseKey::decode_prefix(&decode(&passkey.public_key)?).ok_or(MALFORMED)?;
        if !key.verify(&[&data[..], &self.hash[..]].concat(), &decode(signature)?) {
            return Err("the signature is wrong");
        }
        // Authenticators without a counter always send 0. Otherwise, a counter that does not grow
        // is a sign of a cloned authenticator (§ 6.1.1).
        let has_counter = counter != 0 || passkey.counter != 0;
        if has_counter && counter <= passkey.counter {
            return Err("the signature counter did not grow");
        }
        Ok(counter)
    }

    /// Checks `type`, `crossOrigin` and `topOrigin`. Larder's pages never run in a frame of another
    /// site.
    fn check_ceremony(&self, expected: &str) -> Result<(), Rejection> {
        if self.ceremony != expected {
            return Err("it is for another operation");
        }
        if self.cross_origin == Some(true) || self.top_origin.is_some() {
            return Err("it comes from a frame in another site");
        }
        Ok(())
    }

    /// Checks `rpIdHash` and the flags, which § 7.1 and § 7.2 both require.
    fn check_authenticator_data<'a>(
        &self,
        data: &'a [u8],
    ) -> Result<AuthenticatorData<'a>, Rejection> {
        let (rp_id_hash, rest) = data.split_first_chunk::<32>().ok_or(MALFORMED)?;
        let (&flags, rest) = rest.split_first().ok_or(MALFORMED)?;
        let (counter, rest) = rest.split_first_chunk().ok_or(MALFORMED)?;

        let rp_id = rp_id(&self.origin).ok_or("it is not for a site")?;
        if rp_id_hash[..] != Sha256::digest(rp_id)[..] {
            return Err("it is for another domain");
        }
        if flags & USER_PRESENT == 0 {
            return Err("the user was not present");
        }
        if flags & USER_VERIFIED == 0 {
            return Err("the user was not verified");
        }
        if flags & BACKED_UP != 0 && flags & BACKUP_ELIGIBLE == 0 {
            return Err("its backup flags contradict each other");
        }

        Ok(AuthenticatorData {
            flags,
            counter: u32::from_be_bytes(*counter),
            rest,
        })
    }
}

/// Returns the relying party ID that browsers use by default for `origin`: its domain (§ 5.1.3).
fn rp_id(origin: &str) -> Option<&str> {
    if origin.len() > MAX_ORIGIN_BYTES {
        return None;
    }
    let (_, authority) = origin.split_once("://")?;
    authority.split(':').next()
}

fn decode(text: &str) -> Result<Vec<u8>, Rejection> {
    URL_SAFE_NO_PAD.decode(text).map_err(|_| MALFORMED)
}

/// Checks that only a key that can be used later is registered, and that no key accepts a forged
/// signature.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    drop(ClientData::parse(&URL_SAFE_NO_PAD.encode(input)));
    if let Some((key, _)) = CoseKey::decode_prefix(input) {
        assert!(!key.verify(b"message", b"signature"));
    }

    let client = ClientData {
        ceremony: "webauthn.create".to_owned(),
        challenge: String::new(),
        origin: "https://drive.example".to_owned(),
        cross_origin: None,
        top_origin: None,
        hash: [0; 32],
    };
    let credential = URL_SAFE_NO_PAD.encode([1; 16]);

    // The input also serves as the authenticator data that follows the hash of the domain.
    let data = [&Sha256::digest("drive.example")[..], input].concat();
    let length = (data.len() as u32).to_be_bytes();
    // The CBOR encoding of `{"authData": data}`.
    let wrapped = [&b"\xa1\x68authData\x5a"[..], &length, &data].concat();

    for attestation in [input, &wrapped] {
        let attestation = URL_SAFE_NO_PAD.encode(attestation);
        let Ok(registration) = client.verify_registration(&credential, &attestation) else {
            continue;
        };

        let stored = decode(&registration.public_key).expect("the key is in base64");
        let (key, rest) = CoseKey::decode_prefix(&stored).expect("the key was accepted");
        assert!(rest.is_empty() && stored.len() <= MAX_KEY_BYTES);
        assert_eq!(key.algorithm, registration.algorithm);
    }
}

#[cfg(test)]
mod tests;
