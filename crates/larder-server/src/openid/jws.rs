//! Verifies the signature of a token with the published keys of a provider.
//!
//! Sources: RFC 7515 (JWS), RFC 7517 (JWK), RFC 7518 (algorithms) and RFC 8037 (EdDSA).

use base64::Engine;
use base64::engine::general_purpose::{NO_PAD, URL_SAFE_NO_PAD};
use base64::engine::{DecodePaddingMode, GeneralPurpose};
use ring::signature::{
    self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

/// Decodes the Base64-encoded numbers in a key. Some providers pad them, or leave stray bits in the
/// last character.
const LENIENT_BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::URL_SAFE,
    NO_PAD
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Why a token is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TokenError {
    /// No known key has signed the token. The provider may have rotated its keys.
    NoMatchingKey,
    /// The token is malformed, or meant for something else.
    Invalid(&'static str),
}

impl TokenError {
    /// Returns the reason as text.
    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::NoMatchingKey => "the token is not signed by any of the provider's keys",
            Self::Invalid(reason) => reason,
        }
    }
}

/// The keys of a provider (RFC 7517 § 5). They are kept as raw JSON, so that an unknown or
/// malformed key does not invalidate the others.
#[derive(Deserialize)]
pub(super) struct KeySet {
    keys: Vec<Value>,
}

/// The header of a token (RFC 7515 § 4.1). Keys embedded in or referenced by a token are ignored.
#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    crit: Option<IgnoredAny>,
}

/// A signature algorithm, with the kind of key that it needs.
#[derive(Clone, Copy)]
enum Algorithm {
    Rsa(&'static RsaParameters),
    /// Includes the name of the curve.
    Ecdsa(&'static dyn VerificationAlgorithm, &'static str),
    Ed25519,
}

impl KeySet {
    /// Verifies a token in the compact serialization (RFC 7515 § 5.2), and returns its payload.
    pub(super) fn verify(&self, token: &str) -> Result<Vec<u8>, TokenError> {
        let malformed = TokenError::Invalid("the token is malformed");
        let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).map_err(|_| malformed);
        let (signed, signature) = token.rsplit_once('.').ok_or(malformed)?;
        let (header, payload) = signed.split_once('.').ok_or(malformed)?;

        let header: Header = serde_json::from_slice(&decode(header)?).map_err(|_| malformed)?;
        let algorithm = Algorithm::from_name(&header.alg);
        let algorithm = algorithm.ok_or(TokenError::Invalid(
            "the token uses an unsupported algorithm",
        ))?;
        // RFC 7515 § 4.1.11. Larder implements no extensions.
        if header.crit.is_some() {
            return Err(TokenError::Invalid("the token requires an extension"));
        }

        let signature = decode(signature)?;
        for key in &self.keys {
            if header.matches_key(key)
                && algorithm
                    .verify(key, signed.as_bytes(), &signature)
                    .is_some()
            {
                return decode(payload);
            }
        }
        Err(TokenError::NoMatchingKey)
    }
}

impl Header {
    /// Returns true if `key` may have signed this token (RFC 7517 § 4.2, § 4.4 and § 4.5).
    fn matches_key(&self, key: &Value) -> bool {
        let allows = |name: &str, value: &str| key[name].is_null() || key[name] == value;
        allows("use", "sig")
            && allows("alg", &self.alg)
            && self.kid.as_ref().is_none_or(|kid| key["kid"] == *kid)
    }
}

impl Algorithm {
    /// Looks up an algorithm by name. Only asymmetric signatures are supported, so `none` and HMAC
    /// are rejected (RFC 7518 § 3.1).
    fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "RS256" => Self::Rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => Self::Rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => Self::Rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => Self::Rsa(&signature::RSA_PSS_2048_8192_SHA256),
            "PS384" => Self::Rsa(&signature::RSA_PSS_2048_8192_SHA384),
            "PS512" => Self::Rsa(&signature::RSA_PSS_2048_8192_SHA512),
            "ES256" => Self::Ecdsa(&signature::ECDSA_P256_SHA256_FIXED, "P-256"),
            "ES384" => Self::Ecdsa(&signature::ECDSA_P384_SHA384_FIXED, "P-384"),
            "EdDSA" => Self::Ed25519,
            _ => return None,
        })
    }

    /// Returns `Some` if `key` is of the right kind for this algorithm (RFC 7518 § 6, RFC 8037
    /// § 2), and `signature` is a valid signature of `message` under that key.
    fn verify(self, key: &Value, message: &[u8], signature: &[u8]) -> Option<()> {
        let bytes = |name: &str| LENIENT_BASE64.decode(key[name].as_str()?).ok();
        match self {
            Self::Rsa(parameters) if key["kty"] == "RSA" => {
                // Some providers add a leading zero (RFC 7518 § 6.3.1.1), which `ring` rejects.
                let trim =
                    |number: Vec<u8>| number.into_iter().skip_while(|byte| *byte == 0).collect();
                let key = RsaPublicKeyComponents::<Vec<u8>> {
                    n: trim(bytes("n")?),
                    e: trim(bytes("e")?),
                };
                key.verify(parameters, message, signature).ok()
            }
            Self::Ecdsa(algorithm, curve) if key["kty"] == "EC" && key["crv"] == curve => {
                // The prefix 4 marks an uncompressed point. Source: SEC 1 § 2.3.3.
                let point = [vec![4], bytes("x")?, bytes("y")?].concat();
                UnparsedPublicKey::new(algorithm, point)
                    .verify(message, signature)
                    .ok()
            }
            Self::Ed25519 if key["kty"] == "OKP" && key["crv"] == "Ed25519" => {
                UnparsedPublicKey::new(&signature::ED25519, bytes("x")?)
                    .verify(message, signature)
                    .ok()
            }
            _ => None,
        }
    }
}

/// Checks that no token, header or key set makes a forged signature pass.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    use test_keys::{KEYS, base64url};

    assert!(KEYS.verify(&String::from_utf8_lossy(input)).is_err());
    assert!(
        KEYS.verify(&format!("{}.e30.AA", base64url(input)))
            .is_err()
    );

    let Ok(keys) = serde_json::from_slice::<KeySet>(input) else {
        return;
    };
    for algorithm in ["RS256", "ES256", "EdDSA"] {
        let header = base64url(format!(r#"{{"alg":"{algorithm}"}}"#));
        assert!(keys.verify(&format!("{header}.e30.AA")).is_err());
    }
}

/// Plays the provider, which publishes keys and signs tokens.
#[cfg(any(test, fuzzing))]
pub(super) mod test_keys {
    use super::*;
    use ring::signature::{Ed25519KeyPair, KeyPair};
    use serde_json::json;
    use std::sync::LazyLock;

    pub(in crate::openid) static KEYS: LazyLock<KeySet> = LazyLock::new(|| key_set(1));

    pub(super) fn base64url(bytes: impl AsRef<[u8]>) -> String {
        URL_SAFE_NO_PAD.encode(bytes)
    }

    pub(super) fn key_pair(seed: u8) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).expect("any 32 bytes are a key")
    }

    pub(super) fn public_key(seed: u8) -> Value {
        let x = base64url(key_pair(seed).public_key());
        json!({ "kty": "OKP", "crv": "Ed25519", "kid": seed.to_string(), "x": x })
    }

    /// Returns a set with the key that [`sign`] uses for `seed`.
    pub(in crate::openid) fn key_set(seed: u8) -> KeySet {
        KeySet {
            keys: vec![public_key(seed)],
        }
    }

    pub(in crate::openid) fn sign(seed: u8, header: &Value, payload: &Value) -> String {
        let signed = format!(
            "{}.{}",
            base64url(header.to_string()),
            base64url(payload.to_string())
        );
        format!(
            "{signed}.{}",
            base64url(key_pair(seed).sign(signed.as_bytes()))
        )
    }
}

#[cfg(test)]
mod tests {
    use super::test_keys::*;
    use super::*;
    use larder_testkit::{fuzz, fuzz_text, seeds};
    use ring::hmac;
    use ring::signature::KeyPair;
    use serde_json::json;

    /// Keys, and a token with the payload `{}` for each algorithm, generated with OpenSSL.
    const RECORDED: &str = include_str!("recorded_tokens.json");

    fn recorded() -> (KeySet, Value) {
        let all: Value = serde_json::from_str(RECORDED).expect("the file is JSON");
        (
            serde_json::from_str(RECORDED).expect("the file has keys"),
            all["tokens"].clone(),
        )
    }

    #[test]
    fn every_algorithm_verifies_its_payload_and_no_other() {
        let (keys, tokens) = recorded();
        for name in [
            "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA",
        ] {
            let token = tokens[name].as_str().expect(name);
            assert_eq!(keys.verify(token), Ok(b"{}".to_vec()), "{name}");
            let forged = token.replace(
                &format!(".{}.", base64url("{}")),
                &format!(".{}.", base64url("[]")),
            );
            assert_eq!(
                keys.verify(&forged),
                Err(TokenError::NoMatchingKey),
                "{name}"
            );
        }
        let weak = tokens["RS256 with 1024 bits"]
            .as_str()
            .expect("the token was recorded");
        assert_eq!(keys.verify(weak), Err(TokenError::NoMatchingKey));
    }

    #[test]
    fn an_rsa_modulus_may_have_a_leading_zero_and_padding() {
        let (mut keys, tokens) = recorded();
        let n = URL_SAFE_NO_PAD.decode(
            keys.keys[0]["n"]
                .as_str()
                .expect("the first key is for RSA"),
        );
        keys.keys[0]["n"] =
            json!(base64url([vec![0], n.expect("the modulus is valid")].concat()) + "=");
        assert!(
            keys.verify(tokens["RS256"].as_str().expect("the token was recorded"))
                .is_ok()
        );
    }

    #[test]
    fn none_and_hmac_are_rejected() {
        let unsupported = Err(TokenError::Invalid(
            "the token uses an unsupported algorithm",
        ));
        let secret = key_pair(1).public_key().as_ref().to_vec();
        let keys = KeySet {
            keys: vec![
                public_key(1),
                json!({ "kty": "oct", "k": base64url(&secret) }),
            ],
        };
        for name in ["none", "None", "HS256"] {
            let signed = format!(
                "{}.{}",
                base64url(json!({ "alg": name }).to_string()),
                base64url("{}")
            );
            let tag = hmac::sign(
                &hmac::Key::new(hmac::HMAC_SHA256, &secret),
                signed.as_bytes(),
            );
            assert_eq!(keys.verify(&format!("{signed}.")), unsupported, "{name}");
            assert_eq!(
                keys.verify(&format!("{signed}.{}", base64url(tag))),
                unsupported,
                "{name}"
            );
        }
    }

    #[test]
    fn a_header_cannot_require_extensions_or_supply_its_own_key() {
        let token = sign(1, &json!({ "alg": "EdDSA", "crit": ["b64"] }), &json!({}));
        assert_eq!(
            key_set(1).verify(&token),
            Err(TokenError::Invalid("the token requires an extension"))
        );
        let token = sign(
            2,
            &json!({ "alg": "EdDSA", "jwk": public_key(2) }),
            &json!({}),
        );
        assert_eq!(key_set(1).verify(&token), Err(TokenError::NoMatchingKey));
    }

    #[test]
    fn a_key_is_used_only_as_it_was_published() {
        let token = sign(1, &json!({ "alg": "EdDSA", "kid": "1" }), &json!({}));
        for (name, right, wrong) in [
            ("use", "sig", "enc"),
            ("alg", "EdDSA", "ES256"),
            ("kid", "1", "2"),
            ("kty", "OKP", "EC"),
            ("crv", "Ed25519", "X25519"),
        ] {
            let mut keys = key_set(1);
            keys.keys[0][name] = json!(right);
            assert!(keys.verify(&token).is_ok(), "{name}");
            keys.keys[0][name] = json!(wrong);
            assert_eq!(
                keys.verify(&token),
                Err(TokenError::NoMatchingKey),
                "{name}"
            );
        }
    }

    #[test]
    fn a_rotated_key_is_found_among_old_and_malformed_ones() {
        let rotated = KeySet {
            keys: vec![
                json!(7),
                json!({ "kty": "OKP" }),
                public_key(1),
                public_key(2),
            ],
        };
        for header in [
            json!({ "alg": "EdDSA", "kid": "2" }),
            json!({ "alg": "EdDSA" }),
        ] {
            let token = sign(2, &header, &json!({}));
            assert_eq!(key_set(1).verify(&token), Err(TokenError::NoMatchingKey));
            assert!(rotated.verify(&token).is_ok());
        }
    }

    #[test]
    fn malformed_tokens_and_keys_never_panic() {
        let header = json!({ "alg": "EdDSA", "kid": "1", "typ": "JWT" });
        let right = sign(1, &header, &json!({}));
        fuzz_text(&[&right], |token| {
            assert_eq!(KEYS.verify(token).is_ok(), token == right)
        });

        fuzz(&seeds("logins/jws"), fuzz_check);
    }
}
