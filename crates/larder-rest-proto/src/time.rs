//! Formatting and parsing of timestamps in JSON, URLs and headers. All times are in UTC.

use larder_core::{Error, Result, Timestamp};

/// Formats a timestamp as RFC 3339, for JSON.
pub fn rfc3339(at: Timestamp) -> String {
    to_jiff(at).to_string()
}

/// Formats a timestamp for an HTTP header, as specified in RFC 9110 § 5.6.7.
pub fn rfc9110(at: Timestamp) -> String {
    to_jiff(at)
        .strftime("%a, %d %b %Y %H:%M:%S GMT")
        .to_string()
}

fn to_jiff(at: Timestamp) -> jiff::Timestamp {
    jiff::Timestamp::from_nanosecond(at.0.into())
        .expect("jiff can represent any 64-bit nanosecond timestamp")
}

/// Parses a timestamp from a request. `field` names the request field in the error message.
///
/// # Errors
/// `Invalid` if `text` is not a timestamp or is out of range.
pub fn parse(field: &str, text: &str) -> Result<Timestamp> {
    // In a query, the plus sign of an offset arrives as a space unless the client has encoded it.
    let with_plus = || {
        text.rsplit_once(' ')
            .and_then(|(time, offset)| format!("{time}+{offset}").parse().ok())
    };
    let at: Option<jiff::Timestamp> = text.parse().ok().or_else(with_plus);
    let at = at.and_then(|at| i64::try_from(at.as_nanosecond()).ok());
    at.map(Timestamp).ok_or_else(|| {
        Error::invalid(format!(
            "{field}: expected a time such as 2027-03-20T14:00:00Z"
        ))
    })
}

/// Like `parse`, but for an optional field.
pub fn parse_optional(field: &str, text: Option<&str>) -> Result<Option<Timestamp>> {
    text.map(|text| parse(field, text)).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz_text;

    #[test]
    fn times_round_trip_and_other_text_is_rejected() {
        let at = parse("since", "2026-11-20T19:00:00+01:00").expect("the time is valid");
        assert_eq!(
            (at.secs(), rfc3339(at)),
            (1_795_197_600, "2026-11-20T18:00:00Z".into())
        );
        assert_eq!(rfc9110(at), "Fri, 20 Nov 2026 18:00:00 GMT");
        assert_eq!(
            parse("since", "2026-11-20T19:00:00 01:00").expect("the time is valid"),
            at
        );
        let exact = Timestamp(at.0 + 5);
        assert_eq!(
            parse("since", &rfc3339(exact)).expect("the time is valid"),
            exact
        );
        for bad in [
            "",
            "now",
            "2026-11-20",
            "2026-13-01T00:00:00Z",
            "9999-01-01T00:00:00Z",
        ] {
            assert!(parse("since", bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn fuzzed_times_never_panic_and_round_trip() {
        fuzz_text(
            &["2026-11-20T19:00:00.5+01:00", "2262-04-11T23:47:16Z"],
            |text| {
                let Ok(at) = parse("since", text) else { return };
                assert_eq!(
                    parse("since", &rfc3339(at)).expect("its own output is valid"),
                    at
                );
            },
        );
    }
}
