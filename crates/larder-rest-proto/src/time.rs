//! Times in JSON, in URLs and in headers, all in UTC.

use larder_core::{Error, Result, Timestamp};

/// Formats a time for JSON.
pub fn rfc3339(at: Timestamp) -> String {
    in_utc(at).to_string()
}

/// Formats a time for a header. Source: RFC 9110 § 5.6.7.
pub fn rfc9110(at: Timestamp) -> String {
    in_utc(at).strftime("%a, %d %b %Y %H:%M:%S GMT").to_string()
}

fn in_utc(at: Timestamp) -> jiff::Timestamp {
    jiff::Timestamp::from_nanosecond(at.0.into()).expect("it holds 64 bits of nanoseconds")
}

/// Parses the time in `field` of a request.
///
/// # Errors
/// `Invalid` for other text, and for times that a timestamp cannot hold.
pub fn parse(field: &str, text: &str) -> Result<Timestamp> {
    let at: Option<jiff::Timestamp> = text.parse().ok();
    let at = at.and_then(|at| i64::try_from(at.as_nanosecond()).ok());
    at.map(Timestamp)
        .ok_or_else(|| Error::invalid(format!("{field}: expected a time such as 2027-03-20T14:00:00Z")))
}

/// Does the same for a field that may be absent.
pub fn parse_given(field: &str, text: Option<&str>) -> Result<Option<Timestamp>> {
    text.map(|text| parse(field, text)).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz_text;

    #[test]
    fn times_come_back_and_other_text_is_refused() {
        let at = parse("since", "2026-11-20T19:00:00+01:00").expect("the time is valid");
        assert_eq!((at.secs(), rfc3339(at)), (1_795_197_600, "2026-11-20T18:00:00Z".into()));
        assert_eq!(rfc9110(at), "Fri, 20 Nov 2026 18:00:00 GMT");
        let exact = Timestamp(at.0 + 5);
        assert_eq!(parse("since", &rfc3339(exact)).expect("the time is valid"), exact);
        for bad in ["", "now", "2026-11-20", "2026-13-01T00:00:00Z", "9999-01-01T00:00:00Z"] {
            assert!(parse("since", bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn no_time_panics_and_printed_ones_come_back() {
        fuzz_text(&["2026-11-20T19:00:00.5+01:00", "2262-04-11T23:47:16Z"], |text| {
            let Ok(at) = parse("since", text) else { return };
            assert_eq!(parse("since", &rfc3339(at)).expect("its own output is valid"), at);
        });
    }
}
