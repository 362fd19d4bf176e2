//! The certificates that a user trusts in place of the system's.

use larder_core::{Error, Result, hex};
use larder_http::tls::FINGERPRINT;
use larder_remote::TrustAnchor;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

/// Returns the certificates in `text`: in PEM, or as a fingerprint.
///
/// # Errors
/// `Invalid` if it is neither.
pub fn trusted(text: Option<&str>) -> Result<Vec<TrustAnchor>> {
    let Some(pem) = text else { return Ok(Vec::new()) };
    if let Some(digits) = pem.strip_prefix(FINGERPRINT) {
        // OpenSSL writes colons between the bytes.
        let hash = hex::bytes(&digits.replace(':', "")).and_then(|bytes| bytes.try_into().ok());
        return Ok(vec![TrustAnchor::Fingerprint(
            hash.ok_or_else(|| Error::invalid("--fingerprint: expected 64 hexadecimal digits"))?,
        )]);
    }
    let wrong = |e| Error::invalid("--ca: the file contains no PEM certificates").with_source(format!("{e}"));
    let found: Vec<_> =
        CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>().map_err(wrong)?;
    if found.is_empty() {
        Err(Error::invalid("--ca: the file contains no PEM certificates"))
    } else {
        Ok(found.into_iter().map(|certificate| TrustAnchor::Certificate(certificate.to_vec())).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fingerprint_may_have_colons() {
        let hash = |digits: &str| trusted(Some(&format!("{FINGERPRINT}{digits}")));
        let expected = [TrustAnchor::Fingerprint([0xab; 32])];
        for digits in ["ab".repeat(32), ["AB"; 32].join(":")] {
            assert_eq!(hash(&digits).expect("the fingerprint is valid"), expected);
        }
        for bad in ["", "ab", &"xy".repeat(32), &"ab".repeat(33)] {
            assert!(hash(bad).is_err(), "{bad}");
        }
    }
}
