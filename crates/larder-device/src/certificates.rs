//! Parses the certificates that a user trusts instead of the system's roots.

use larder_client::TrustAnchor;
use larder_core::{Error, Result, hex};
use larder_system::tls::FINGERPRINT_PREFIX;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

/// Parses `text` as PEM certificates or as a certificate fingerprint. `None` yields an empty list.
///
/// # Errors
/// `Invalid` if the text is neither.
pub fn parse_trust_anchors(text: Option<&str>) -> Result<Vec<TrustAnchor>> {
    let Some(text) = text else {
        return Ok(Vec::new());
    };

    if let Some(digits) = text.strip_prefix(FINGERPRINT_PREFIX) {
        // OpenSSL writes colons between the bytes.
        let hash = hex::decode(&digits.replace(':', ""))
            .and_then(|bytes| bytes.try_into().ok())
            .ok_or_else(|| Error::invalid("--fingerprint: expected 64 hexadecimal digits"))?;
        return Ok(vec![TrustAnchor::Fingerprint(hash)]);
    }

    let invalid = || Error::invalid("--ca: the file contains no PEM certificates");
    let mut anchors = Vec::new();
    for certificate in CertificateDer::pem_slice_iter(text.as_bytes()) {
        let certificate = certificate.map_err(|e| invalid().with_source(e.to_string()))?;
        anchors.push(TrustAnchor::Certificate(certificate.to_vec()));
    }
    if anchors.is_empty() {
        return Err(invalid());
    }
    Ok(anchors)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_may_contain_colons() {
        let hash =
            |digits: &str| parse_trust_anchors(Some(&format!("{FINGERPRINT_PREFIX}{digits}")));
        let expected = [TrustAnchor::Fingerprint([0xab; 32])];
        for digits in ["ab".repeat(32), ["AB"; 32].join(":")] {
            assert_eq!(hash(&digits).expect("the fingerprint is valid"), expected);
        }
        for bad in ["", "ab", &"xy".repeat(32), &"ab".repeat(33)] {
            assert!(hash(bad).is_err(), "{bad}");
        }
    }
}
