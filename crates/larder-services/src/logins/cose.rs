//! Parses passkey public keys, which are CBOR-encoded COSE keys.
//!
//! Sources: RFC 9052 § 7; RFC 9053 § 7; RFC 8230 § 4; W3C Web Authentication Level 3, § 5.8.5 and
//! § 6.5.5.

use cbor4ii::core::Value;
use cbor4ii::core::dec::{Decode, Read, Reference};
use cbor4ii::core::utils::SliceReader;
use ring::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P384_SHA384_ASN1, ED25519, RSA_PKCS1_2048_8192_SHA256,
    RSA_PKCS1_2048_8192_SHA384, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey,
    VerificationAlgorithm,
};

// COSE labels (map keys) that are common to all key types.
const KEY_TYPE: i128 = 1;
const ALGORITHM: i128 = 3;
// Labels of elliptic curve keys.
const CURVE: i128 = -1;
const X: i128 = -2;
const Y: i128 = -3;
// Labels of RSA keys.
const MODULUS: i128 = -1;
const EXPONENT: i128 = -2;

// Key types.
const OKP: i32 = 1;
const EC2: i32 = 2;
const RSA: i32 = 3;
// Curves.
const P_256: i32 = 1;
const P_384: i32 = 2;
const ED_25519: i32 = 6;
// Algorithms.
const ES256: i32 = -7;
const EDDSA: i32 = -8;
const ES384: i32 = -35;
const RS256: i32 = -257;
const RS384: i32 = -258;

/// The length of the shortest RSA modulus that `ring` accepts.
const MIN_MODULUS_BYTES: usize = 256;

/// A CBOR map.
pub(super) struct CborMap(Vec<(Value, Value)>);

impl CborMap {
    /// Decodes the map at the start of `bytes`, and returns it with the bytes that follow it.
    pub(super) fn decode_prefix(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let mut reader = SliceReader::new(bytes);
        let Value::Map(entries) = Value::decode(&mut reader).ok()? else {
            return None;
        };
        // Asking for the whole length yields everything that the decoder has not consumed.
        let Ok(Reference::Long(rest)) = reader.fill(bytes.len()) else {
            return None;
        };
        Some((Self(entries), rest))
    }

    /// Returns the byte string with the key `key`.
    pub(super) fn bytes(&self, key: &Value) -> Option<&[u8]> {
        match self.value(key)? {
            Value::Bytes(bytes) => Some(bytes),
            _ => None,
        }
    }

    fn integer(&self, label: i128) -> Option<i32> {
        match self.value(&Value::Integer(label))? {
            Value::Integer(value) => i32::try_from(*value).ok(),
            _ => None,
        }
    }

    fn value(&self, key: &Value) -> Option<&Value> {
        self.0
            .iter()
            .find(|(entry_key, _)| entry_key == key)
            .map(|(_, value)| value)
    }
}

/// A public key with a supported algorithm.
pub(super) struct CoseKey {
    /// The COSE algorithm identifier.
    pub(super) algorithm: i32,
    verifying_key: VerifyingKey,
}

enum VerifyingKey {
    Curve(UnparsedPublicKey<Vec<u8>>),
    Rsa(&'static RsaParameters, RsaPublicKeyComponents<Vec<u8>>),
}

impl CoseKey {
    /// Decodes the key at the start of `bytes`, and returns it with the bytes that follow it.
    /// Returns `None` for an unsupported algorithm, and for a key that does not fit its algorithm.
    pub(super) fn decode_prefix(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (map, rest) = CborMap::decode_prefix(bytes)?;
        let algorithm = map.integer(ALGORITHM)?;
        let verifying_key = match (algorithm, map.integer(KEY_TYPE)?, map.integer(CURVE)) {
            (EDDSA, OKP, Some(ED_25519)) => VerifyingKey::Curve(UnparsedPublicKey::new(
                &ED25519,
                coordinate(&map, X, 32)?.to_vec(),
            )),
            (ES256, EC2, Some(P_256)) => ecdsa_key(&map, &ECDSA_P256_SHA256_ASN1, 32)?,
            (ES384, EC2, Some(P_384)) => ecdsa_key(&map, &ECDSA_P384_SHA384_ASN1, 48)?,
            (RS256, RSA, _) => rsa_key(&map, &RSA_PKCS1_2048_8192_SHA256)?,
            (RS384, RSA, _) => rsa_key(&map, &RSA_PKCS1_2048_8192_SHA384)?,
            _ => return None,
        };
        Some((
            Self {
                algorithm,
                verifying_key,
            },
            rest,
        ))
    }

    /// Returns true if `signature` is a valid signature of `message` by this key.
    pub(super) fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match &self.verifying_key {
            VerifyingKey::Curve(key) => key.verify(message, signature).is_ok(),
            VerifyingKey::Rsa(parameters, key) => {
                key.verify(parameters, message, signature).is_ok()
            }
        }
    }
}

fn coordinate(map: &CborMap, label: i128, length: usize) -> Option<&[u8]> {
    map.bytes(&Value::Integer(label))
        .filter(|bytes| bytes.len() == length)
}

fn ecdsa_key(
    map: &CborMap,
    algorithm: &'static dyn VerificationAlgorithm,
    length: usize,
) -> Option<VerifyingKey> {
    // An uncompressed point. Source: SEC 1 § 2.3.3.
    let point = [
        &[4][..],
        coordinate(map, X, length)?,
        coordinate(map, Y, length)?,
    ]
    .concat();
    Some(VerifyingKey::Curve(UnparsedPublicKey::new(
        algorithm, point,
    )))
}

fn rsa_key(map: &CborMap, parameters: &'static RsaParameters) -> Option<VerifyingKey> {
    // `ring` rejects leading zeros.
    let number = |label| -> Option<Vec<u8>> {
        Some(
            map.bytes(&Value::Integer(label))?
                .iter()
                .copied()
                .skip_while(|byte| *byte == 0)
                .collect(),
        )
    };
    let key = RsaPublicKeyComponents {
        n: number(MODULUS)?,
        e: number(EXPONENT)?,
    };
    (key.n.len() >= MIN_MODULUS_BYTES).then_some(VerifyingKey::Rsa(parameters, key))
}
