//! The public keys of passkeys, which are COSE keys in CBOR.
//!
//! Sources: RFC 9052 § 7; RFC 9053 § 7; RFC 8230 § 4; W3C Web Authentication Level 3, § 5.8.5 and § 6.5.5.

use cbor4ii::core::Value;
use cbor4ii::core::dec::{Decode, Read, Reference};
use cbor4ii::core::utils::SliceReader;
use ring::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P384_SHA384_ASN1, ED25519, RSA_PKCS1_2048_8192_SHA256,
    RSA_PKCS1_2048_8192_SHA384, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey,
    VerificationAlgorithm,
};

// Labels that all keys have.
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
const MODULUS_MIN_BYTES: usize = 256;

/// A CBOR map.
pub(super) struct CborMap(Vec<(Value, Value)>);

impl CborMap {
    /// Decodes the map at the start of `bytes`, and returns it with the bytes that follow it.
    pub(super) fn split_off(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let mut reader = SliceReader::new(bytes);
        let Value::Map(entries) = Value::decode(&mut reader).ok()? else { return None };
        let Ok(Reference::Long(rest)) = reader.fill(bytes.len()) else { return None };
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
        self.0.iter().find(|(own, _)| own == key).map(|(_, value)| value)
    }
}

/// A public key with a supported algorithm.
pub(super) struct CoseKey {
    /// The COSE number of the algorithm.
    pub(super) algorithm: i32,
    material: Material,
}

enum Material {
    Curve(UnparsedPublicKey<Vec<u8>>),
    Rsa(&'static RsaParameters, RsaPublicKeyComponents<Vec<u8>>),
}

impl CoseKey {
    /// Decodes the key at the start of `bytes`, and returns it with the bytes that follow it. Returns `None`
    /// for an unsupported algorithm, and for a key that does not fit its algorithm.
    pub(super) fn split_off(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (map, rest) = CborMap::split_off(bytes)?;
        let algorithm = map.integer(ALGORITHM)?;
        let material = match (algorithm, map.integer(KEY_TYPE)?, map.integer(CURVE)) {
            (EDDSA, OKP, Some(ED_25519)) => {
                Material::Curve(UnparsedPublicKey::new(&ED25519, coordinate(&map, X, 32)?.to_vec()))
            }
            (ES256, EC2, Some(P_256)) => ecdsa(&map, &ECDSA_P256_SHA256_ASN1, 32)?,
            (ES384, EC2, Some(P_384)) => ecdsa(&map, &ECDSA_P384_SHA384_ASN1, 48)?,
            (RS256, RSA, _) => rsa(&map, &RSA_PKCS1_2048_8192_SHA256)?,
            (RS384, RSA, _) => rsa(&map, &RSA_PKCS1_2048_8192_SHA384)?,
            _ => return None,
        };
        Some((Self { algorithm, material }, rest))
    }

    /// Returns true if this key made `signature` for `message`.
    pub(super) fn has_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        match &self.material {
            Material::Curve(key) => key.verify(message, signature).is_ok(),
            Material::Rsa(parameters, key) => key.verify(parameters, message, signature).is_ok(),
        }
    }
}

fn coordinate(map: &CborMap, label: i128, length: usize) -> Option<&[u8]> {
    map.bytes(&Value::Integer(label)).filter(|bytes| bytes.len() == length)
}

fn ecdsa(map: &CborMap, algorithm: &'static dyn VerificationAlgorithm, length: usize) -> Option<Material> {
    // An uncompressed point. Source: SEC 1 § 2.3.3.
    let point = [&[4][..], coordinate(map, X, length)?, coordinate(map, Y, length)?].concat();
    Some(Material::Curve(UnparsedPublicKey::new(algorithm, point)))
}

fn rsa(map: &CborMap, parameters: &'static RsaParameters) -> Option<Material> {
    // `ring` rejects leading zeros.
    let number = |label| -> Option<Vec<u8>> {
        Some(map.bytes(&Value::Integer(label))?.iter().copied().skip_while(|byte| *byte == 0).collect())
    };
    let key = RsaPublicKeyComponents { n: number(MODULUS)?, e: number(EXPONENT)? };
    (key.n.len() >= MODULUS_MIN_BYTES).then_some(Material::Rsa(parameters, key))
}
