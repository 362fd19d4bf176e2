//! Parses a certificate's validity period. See RFC 5280 § 4.1 and X.690 § 8.1.

use larder_core::Timestamp;
use std::time::Duration;
use yasna::models::{GeneralizedTime, UTCTime};

/// The DER tag of a sequence.
const SEQUENCE: u8 = 0x30;
/// The tag of the version field, which version 1 certificates omit.
const VERSION: u8 = 0xa0;
/// The tag of times before 2050.
const UTC_TIME: u8 = 0x17;
/// The tag of times from 2050 on.
const GENERALIZED_TIME: u8 = 0x18;
/// If the first length byte is at least this value, its low seven bits give the number of length
/// bytes that follow.
const LONG_LENGTH: u8 = 0x80;

/// The period during which a certificate is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The start of the period (`notBefore`).
    pub start: Timestamp,
    /// The end of the period (`notAfter`).
    pub end: Timestamp,
}

impl Validity {
    /// Reads the validity of a certificate in DER. Returns `None` if it cannot be read.
    pub fn parse(certificate: &[u8]) -> Option<Self> {
        // A certificate is a sequence whose first element is the sequence of signed fields.
        let mut signed = DerValues(certificate).sequence()?.sequence()?;
        let (first, _) = signed.next()?;
        if first == VERSION {
            // Skip the serial number, which follows the version. Without a version, the first value
            // was the serial number.
            signed.next()?;
        }
        let _signature_algorithm = signed.next()?;
        let _issuer = signed.next()?;
        let mut validity = signed.sequence()?;
        Some(Self {
            start: validity.time()?,
            end: validity.time()?,
        })
    }

    /// Returns the time until the certificate should be renewed, or `None` once less than a third
    /// of its lifetime remains. Source:
    /// <https://letsencrypt.org/docs/integration-guide/#when-to-renew>
    pub fn time_until_due(&self, now: Timestamp) -> Option<Duration> {
        let third = self.end.0.saturating_sub(self.start.0) / 3;
        let remaining_ns = self.end.0.saturating_sub(third).saturating_sub(now.0);
        u64::try_from(remaining_ns)
            .ok()
            .filter(|remaining_ns| *remaining_ns > 0)
            .map(Duration::from_nanos)
    }
}

/// An iterator over consecutive DER values.
struct DerValues<'a>(&'a [u8]);

impl<'a> Iterator for DerValues<'a> {
    /// The tag and the content of a value.
    type Item = (u8, &'a [u8]);

    /// Returns the next value, or `None` if it is truncated.
    fn next(&mut self) -> Option<Self::Item> {
        let (tag, rest) = self.0.split_first()?;
        let (first, rest) = rest.split_first()?;
        let (digits, rest) = if *first < LONG_LENGTH {
            (std::slice::from_ref(first), rest)
        } else {
            rest.split_at_checked(usize::from(*first - LONG_LENGTH))?
        };
        let mut length: usize = 0;
        for digit in digits {
            length = length.checked_mul(256)?.checked_add(usize::from(*digit))?;
        }
        let (content, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some((*tag, content))
    }
}

impl<'a> DerValues<'a> {
    /// Reads the next value, which must be a sequence, and returns its elements.
    fn sequence(&mut self) -> Option<DerValues<'a>> {
        let (tag, content) = self.next()?;
        (tag == SEQUENCE).then_some(DerValues(content))
    }

    /// Reads the next value, which must be a time in the exact format that certificates allow. The
    /// format is checked first because the parser panics on some others.
    fn time(&mut self) -> Option<Timestamp> {
        let (tag, text) = self.next()?;
        let digits = text
            .strip_suffix(b"Z")
            .filter(|digits| digits.iter().all(u8::is_ascii_digit))?;
        // The digits are YYMMDDhhmmss or YYYYMMDDhhmmss.
        let seconds = match (tag, digits.len()) {
            (UTC_TIME, 12) => UTCTime::parse(text)?.datetime().unix_timestamp(),
            (GENERALIZED_TIME, 14) => GeneralizedTime::parse(text)?.datetime().unix_timestamp(),
            _ => return None,
        };
        Some(Timestamp::new(seconds, 0))
    }
}

/// Checks that parsing a certificate never panics.
#[cfg(any(test, fuzzing))]
pub fn fuzz_check(input: &[u8]) {
    if let Some(validity) = Validity::parse(input) {
        validity.time_until_due(validity.start);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    #[test]
    fn parses_the_validity_period() {
        let key = KeyPair::generate().expect("the key is made");
        let mut params =
            CertificateParams::new(vec!["drive.example".to_owned()]).expect("the name is valid");
        params.not_before = date_time_ymd(2026, 12, 20);
        // Years from 2050 on use a different encoding.
        for (year, seconds) in [(2027, 1_798_761_600), (2060, 2_840_140_800)] {
            params.not_after = date_time_ymd(year, 1, 1);
            let certificate = params.self_signed(&key).expect("the certificate is signed");
            let [start, end] = [1_797_724_800, seconds].map(|seconds| Timestamp::new(seconds, 0));
            assert_eq!(
                Validity::parse(certificate.der()),
                Some(Validity { start, end }),
                "{year}"
            );
        }
        assert_eq!(Validity::parse(b"no certificate"), None);
    }

    #[test]
    fn renewal_is_due_when_a_third_of_the_lifetime_remains() {
        let day = |days: i64| Timestamp::new(days * 86_400, 0);
        let validity = Validity {
            start: day(0),
            end: day(90),
        };
        assert_eq!(
            validity.time_until_due(day(0)),
            Some(Duration::from_secs(60 * 86_400))
        );
        assert_eq!(
            validity.time_until_due(day(59)),
            Some(Duration::from_secs(86_400))
        );
        for due in [60, 89, 90, 1000] {
            assert_eq!(validity.time_until_due(day(due)), None, "{due}");
        }
    }

    #[test]
    fn parsing_never_panics() {
        assert!(Validity::parse(&seeds("logins/certificate")[0]).is_some());
        fuzz(&seeds("logins/certificate"), fuzz_check);
    }
}
