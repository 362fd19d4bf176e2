//! The OC-Checksum header: the client's checksum of a body, verified before the content is
//! published.
//!
//! A verified checksum is stored with the entity tag of its content and served as the property
//! `checksums`, so that rclone can compare files without a download. If rclone takes the server for
//! ownCloud, it sends SHA-1 but compares by MD5, and by size alone if MD5 is missing. Both are
//! therefore stored, as ownCloud does. Source: ownCloud, "Checksums in oc:checksums".

use crate::conditions::{etag, tag};
use crate::dead;
use crate::failure::Failure;
use crate::xml_lexis::PropName;
use larder_core::{Head, Node, hex};
use larder_drive::Drive;
use md5::Digest;

/// The XML namespace of the property.
pub(crate) const OWNCLOUD: &str = "http://owncloud.org/ns";

/// Hashes a body while it is received.
pub(crate) struct ChecksumVerifier {
    /// The client's checksum, and the checksums that are stored with it.
    sums: Vec<Sum>,
    name: &'static str,
    want: String,
}

struct Sum {
    name: &'static str,
    state: SumState,
}

enum SumState {
    Sha1(sha1::Sha1),
    Sha256(sha2::Sha256),
    Md5(md5::Md5),
    /// The two running sums. Source: RFC 1950 § 8.2.
    Adler32(u32, u32),
}

const ADLER_MODULUS: u32 = 65_521;
/// The most bytes whose sums fit in 32 bits before the modulus is taken. Source: zlib, NMAX.
const ADLER_RUN: usize = 5552;

impl ChecksumVerifier {
    /// Parses `SHA1:hex`, the first known algorithm of several; `None` if all are unknown.
    pub(crate) fn parse(header: &str) -> Option<Self> {
        header.split_whitespace().find_map(|one| {
            let (name, want) = one.split_once(':')?;
            let sums = match name.to_ascii_uppercase().as_str() {
                "SHA1" | "MD5" => vec![
                    Sum { name: "SHA1", state: SumState::Sha1(sha1::Sha1::default()) },
                    Sum { name: "MD5", state: SumState::Md5(md5::Md5::default()) },
                ],
                "SHA256" | "SHA-256" => {
                    vec![Sum { name: "SHA256", state: SumState::Sha256(sha2::Sha256::default()) }]
                }
                "ADLER32" => vec![Sum { name: "ADLER32", state: SumState::Adler32(1, 0) }],
                _ => return None,
            };
            let canonical =
                sums.iter().find(|sum| sum.name.eq_ignore_ascii_case(name)).or(sums.first())?.name;
            Some(Self { sums, name: canonical, want: want.to_ascii_lowercase() })
        })
    }

    /// Returns true if the client's checksum is among `known` ones in the format of the header.
    pub(crate) fn is_in(&self, known: &str) -> bool {
        let wanted = format!("{}:{}", self.name, self.want);
        known.split(' ').any(|one| one == wanted)
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.sums.iter_mut().for_each(|sum| sum.state.update(bytes));
    }

    /// Verifies the client's checksum and returns all computed ones, in the format of the header.
    ///
    /// # Errors
    /// 400 if the body does not match the client's checksum.
    pub(crate) fn verify(self) -> Result<String, Failure> {
        let mut known = Vec::with_capacity(self.sums.len());
        for Sum { name, state } in self.sums {
            let have = state.hex();
            if name == self.name && have != self.want {
                let fault = format!("checksum mismatch: {name} of the body is {have}, not {}", self.want);
                return Err(Failure::bad_request(fault));
            }
            known.push(format!("{name}:{have}"));
        }
        Ok(known.join(" "))
    }
}

impl SumState {
    fn update(&mut self, bytes: &[u8]) {
        match self {
            SumState::Sha1(state) => sha1::Digest::update(state, bytes),
            SumState::Sha256(state) => sha2::Digest::update(state, bytes),
            SumState::Md5(state) => state.update(bytes),
            SumState::Adler32(a, b) => {
                for run in bytes.chunks(ADLER_RUN) {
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
            SumState::Sha1(state) => hex::digits(&sha1::Digest::finalize(state)),
            SumState::Sha256(state) => hex::digits(&sha2::Digest::finalize(state)),
            SumState::Md5(state) => hex::digits(&state.finalize()),
            SumState::Adler32(a, b) => format!("{:08x}", (b << 16) | a),
        }
    }
}

fn key() -> Vec<u8> {
    dead::key(&PropName::new(OWNCLOUD, "checksums").expect("`checksums` is a valid name"))
}

/// Returns the name and the value of the attribute that stores verified checksums of a content.
pub(crate) fn attribute(head: &Head, checksum: &str) -> (Vec<u8>, Vec<u8>) {
    (key(), format!("{} {checksum}", tag(head)).into_bytes())
}

/// Returns the stored checksums of the current content of `node`.
pub(crate) fn kept(drive: &Drive, node: &Node) -> Option<String> {
    let value = String::from_utf8(drive.catalog().xattr(node.id, &key()).ok()?).ok()?;
    let (tag, checksum) = value.split_once(' ')?;
    (etag(node)? == tag).then(|| checksum.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz_text;

    fn holds(header: &str) -> bool {
        let mut sum = ChecksumVerifier::parse(header).expect("the kind is known");
        sum.update(b"Wiki");
        sum.update(b"pedia");
        sum.verify().is_ok()
    }

    #[test]
    fn only_matching_checksums_are_accepted() {
        assert!(holds("ADLER32:11E60398"));
        assert!(holds("SHA1:664add438097fbd4307f814de8e62a10f8905588"));
        assert!(holds("MD5:9c677286866aad38f8e9b660f5411814"));
        assert!(holds("CRC7:1 SHA256:d38b38a2dd476e045c299e8ee5d6466834456d97bd592a71746b423a6a05f386"));
        assert!(!holds("SHA1:00"));
        assert!(ChecksumVerifier::parse("CRC7:1").is_none());
    }

    #[test]
    fn no_checksum_panics() {
        fuzz_text(&["SHA1:00ff MD5:00", "CRC7:1 ADLER32:11E60398"], |header| {
            ChecksumVerifier::parse(header).map(ChecksumVerifier::verify)
        });
    }
}
