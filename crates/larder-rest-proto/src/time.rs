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
