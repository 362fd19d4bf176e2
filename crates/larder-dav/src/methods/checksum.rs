//! The OC-Checksum header, which carries the client's checksum of an upload. It is verified before
//! the content is published.
//!
//! A verified checksum is stored together with the content's entity tag and served as the
//! `checksums` property, so that rclone can compare files without downloading them. In ownCloud
//! mode, rclone sends SHA-1 but compares by MD5, falling back to the size if there is no MD5. Both
//! are therefore stored, as ownCloud does. Source: ownCloud, "Checksums in oc:checksums".

use crate::conditions::{etag, tag};
use crate::dead_properties;
use crate::failure::Failure;
use crate::xml_names::PropName;
use larder_core::{ManifestRoot, Node, hex};
use larder_drive::Drive;
use md5::Digest;

/// The XML namespace of the property.
pub(crate) const OWNCLOUD_NAMESPACE: &str = "http://owncloud.org/ns";

/// Hashes a body while it is received.
pub(crate) struct ChecksumVerifier {
    /// The hashers for the client's algorithm and for any others that are stored with it.
    hashers: Vec<Hasher>,
    algorithm: &'static str,
    expected: String,
}

struct Hasher {
    algorithm: &'static str,
    state: HasherState,
}

enum HasherState {
    Sha1(sha1::Sha1),
    Sha256(sha2::Sha256),
    Md5(md5::Md5),
    /// The two running sums. Source: RFC 1950 § 8.2.
    Adler32(u32, u32),
}

const ADLER_MODULUS: u32 = 65_521;
/// The maximum number of bytes that can be summed in 32 bits before reducing by the modulus (zlib's
/// NMAX).
const ADLER_BLOCK_BYTES: usize = 5552;

impl ChecksumVerifier {
    /// Parses a header such as `SHA1:hex`. If it lists several checksums, the first supported one
    /// is used. Returns `None` if none is supported.
    pub(crate) fn parse(header: &str) -> Option<Self> {
        header.split_whitespace().find_map(|entry| {
            let (algorithm, expected) = entry.split_once(':')?;
            let hashers = match algorithm.to_ascii_uppercase().as_str() {
                "SHA1" | "MD5" => vec![
                    Hasher {
                        algorithm: "SHA1",
                        state: HasherState::Sha1(sha1::Sha1::default()),
                    },
                    Hasher {
                        algorithm: "MD5",
                        state: HasherState::Md5(md5::Md5::default()),
                    },
                ],
                "SHA256" | "SHA-256" => {
                    vec![Hasher {
                        algorithm: "SHA256",
                        state: HasherState::Sha256(sha2::Sha256::default()),
                    }]
                }
                "ADLER32" => vec![Hasher {
                    algorithm: "ADLER32",
                    state: HasherState::Adler32(1, 0),
                }],
                _ => return None,
            };

            // Find our spelling of the client's algorithm. `SHA-256` matches no hasher's name, but
            // its list has only one hasher.
            let canonical = hashers
                .iter()
                .find(|hasher| hasher.algorithm.eq_ignore_ascii_case(algorithm))
                .or(hashers.first())?
                .algorithm;
            Some(Self {
                hashers,
                algorithm: canonical,
                expected: expected.to_ascii_lowercase(),
            })
        })
    }

    /// Returns true if `checksums`, a list in the header's format, contains the client's checksum.
    pub(crate) fn is_listed_in(&self, checksums: &str) -> bool {
        let wanted = format!("{}:{}", self.algorithm, self.expected);
        checksums.split(' ').any(|entry| entry == wanted)
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        for hasher in &mut self.hashers {
            hasher.state.update(bytes);
        }
    }

    /// Verifies the client's checksum and returns all computed ones, in the format of the header.
    ///
    /// # Errors
    /// 400 if the body does not match the client's checksum.
    pub(crate) fn verify(self) -> Result<String, Failure> {
        let mut checksums = Vec::with_capacity(self.hashers.len());
        for Hasher { algorithm, state } in self.hashers {
            let actual = state.hex();
            if algorithm == self.algorithm && actual != self.expected {
                let message = format!(
                    "checksum mismatch: {algorithm} of the body is {actual}, not {}",
                    self.expected
                );
                return Err(Failure::bad_request(message));
            }
            checksums.push(format!("{algorithm}:{actual}"));
        }
        Ok(checksums.join(" "))
    }
}

impl HasherState {
    fn update(&mut self, bytes: &[u8]) {
        match self {
            HasherState::Sha1(state) => sha1::Digest::update(state, bytes),
            HasherState::Sha256(state) => sha2::Digest::update(state, bytes),
            HasherState::Md5(state) => state.update(bytes),
            HasherState::Adler32(a, b) => {
                for run in bytes.chunks(ADLER_BLOCK_BYTES) {
                    for byte in run {
                        *a += u32::from(*byte);
                        *b += *a;
                    }
                    *a %= ADLER_MODULUS;
                    *b %= ADLER_MODULUS;
                }
            }
        }
    }

    fn hex(self) -> String {
        match self {
            HasherState::Sha1(state) => hex::encode(&sha1::Digest::finalize(state)),
            HasherState::Sha256(state) => hex::encode(&sha2::Digest::finalize(state)),
            HasherState::Md5(state) => hex::encode(&state.finalize()),
            HasherState::Adler32(a, b) => format!("{:08x}", (b << 16) | a),
        }
    }
}

fn key() -> Vec<u8> {
    dead_properties::key(
        &PropName::new(OWNCLOUD_NAMESPACE, "checksums").expect("`checksums` is a valid name"),
    )
}

/// Returns the name and value of the extended attribute that stores the verified checksums of the
/// content with the manifest root `root`.
pub(crate) fn attribute(root: &ManifestRoot, checksum: &str) -> (Vec<u8>, Vec<u8>) {
    (key(), format!("{} {checksum}", tag(root)).into_bytes())
}

/// Returns the stored checksums of the current content of `node`.
pub(crate) fn stored(drive: &Drive, node: &Node) -> Option<String> {
    let value = String::from_utf8(drive.catalog().xattr(node.id, &key()).ok()?).ok()?;
    let (tag, checksum) = value.split_once(' ')?;
    let is_current = etag(node)? == tag;
    is_current.then(|| checksum.to_owned())
}

/// Checks that parsing a checksum header never panics.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    let header = &*String::from_utf8_lossy(input);
    drop(ChecksumVerifier::parse(header).map(ChecksumVerifier::verify));
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    fn verifies(header: &str) -> bool {
        let mut sum = ChecksumVerifier::parse(header).expect("the kind is known");
        sum.update(b"Wiki");
        sum.update(b"pedia");
        sum.verify().is_ok()
    }

    #[test]
    fn only_matching_checksums_are_accepted() {
        assert!(verifies("ADLER32:11E60398"));
        assert!(verifies("SHA1:664add438097fbd4307f814de8e62a10f8905588"));
        assert!(verifies("MD5:9c677286866aad38f8e9b660f5411814"));
        assert!(verifies(
            "CRC7:1 SHA256:d38b38a2dd476e045c299e8ee5d6466834456d97bd592a71746b423a6a05f386"
        ));
        assert!(!verifies("SHA1:00"));
        assert!(ChecksumVerifier::parse("CRC7:1").is_none());
    }

    #[test]
    fn parsing_never_panics() {
        fuzz(&seeds("webdav/checksum"), fuzz_check);
    }
}
