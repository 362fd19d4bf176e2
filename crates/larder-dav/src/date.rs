//! Dates in the formats of HTTP and WebDAV, formatted fast enough for listings of 100 000 entries.
//! All times are in UTC.

use jiff::civil::DateTime;
use jiff::tz::Offset;
use larder_core::Timestamp;

const DAYS: [&[u8; 3]; 7] = [b"Mon", b"Tue", b"Wed", b"Thu", b"Fri", b"Sat", b"Sun"];
const MONTHS: [&[u8; 3]; 12] = [
    b"Jan", b"Feb", b"Mar", b"Apr", b"May", b"Jun", b"Jul", b"Aug", b"Sep", b"Oct", b"Nov", b"Dec",
];

/// Converts Unix seconds, within the range of a [`Timestamp`], to a calendar date and time.
fn civil(secs: i64) -> DateTime {
    Offset::UTC.to_datetime(jiff::Timestamp::from_second(secs).unwrap_or_default())
}

fn write_digits(out: &mut Vec<u8>, value: impl Into<i16>, width: usize) {
    let mut value = value.into();
    let start = out.len();
    out.resize(start + width, 0);
    for digit in out[start..].iter_mut().rev() {
        *digit = b'0' + (value % 10) as u8;
        value /= 10;
    }
}

fn write_time_of_day(out: &mut Vec<u8>, date: DateTime) {
    write_digits(out, date.hour(), 2);
    out.push(b':');
    write_digits(out, date.minute(), 2);
    out.push(b':');
    write_digits(out, date.second(), 2);
}

/// Writes `Sun, 06 Nov 1994 08:49:37 GMT`. Source: RFC 9110 § 5.6.7.
pub(crate) fn write_http(out: &mut Vec<u8>, time: Timestamp) {
    let date = civil(time.secs());
    out.extend_from_slice(DAYS[date.weekday().to_monday_zero_offset() as usize]);
    out.extend_from_slice(b", ");
    write_digits(out, date.day(), 2);
    out.push(b' ');
    out.extend_from_slice(MONTHS[date.month() as usize - 1]);
    out.push(b' ');
    write_digits(out, date.year(), 4);
    out.push(b' ');
    write_time_of_day(out, date);
    out.extend_from_slice(b" GMT");
}

/// Writes `1994-11-06T08:49:37Z`. Source: RFC 3339, as RFC 4918 § 15.1 requires.
pub(crate) fn write_rfc3339(out: &mut Vec<u8>, time: Timestamp) {
    let date = civil(time.secs());
    write_digits(out, date.year(), 4);
    out.push(b'-');
    write_digits(out, date.month(), 2);
    out.push(b'-');
    write_digits(out, date.day(), 2);
    out.push(b'T');
    write_time_of_day(out, date);
    out.push(b'Z');
}

/// Parses any of the three HTTP date formats, for years from 1601 onward. Returns `None` for
/// anything else. Times outside the range of [`Timestamp`] are clamped.
pub(crate) fn parse_http(text: &str) -> Option<Timestamp> {
    parse_secs(text).map(|secs| Timestamp::new(secs, 0))
}

/// Returns the Unix time of an HTTP date. Source: RFC 9110 § 5.6.7.
pub(crate) fn parse_secs(text: &str) -> Option<i64> {
    let parts: Vec<&str> = text
        .split([' ', ',', '-'])
        .filter(|part| !part.is_empty())
        .collect();
    let (day, month, year, time_of_day) = match parts[..] {
        // `Sun, 06 Nov 1994 08:49:37 GMT` and `Sunday, 06-Nov-94 08:49:37 GMT`.
        [_, day, month, year, time_of_day, "GMT"] => (day, month, year, time_of_day),
        // `Sun Nov  6 08:49:37 1994`.
        [_, month, day, time_of_day, year] => (day, month, year, time_of_day),
        _ => return None,
    };

    let starts_with_weekday = DAYS
        .iter()
        .any(|name| parts[0].as_bytes().starts_with(&name[..]));
    if !starts_with_weekday {
        return None;
    }
    let month = MONTHS
        .iter()
        .position(|name| name[..] == *month.as_bytes())?;
    let year = match (year.len(), parse_number(year)?) {
        // A two-digit year is between 1970 and 2069.
        (2, year) if year < 70 => 2000 + year,
        (2, year) => 1900 + year,
        (_, year) => year,
    };

    let mut time_of_day = time_of_day.split(':').map(parse_number);
    let hour = time_of_day.next()??;
    let minute = time_of_day.next()??;
    // A leap second is written as 60.
    let second = time_of_day.next()??;
    if time_of_day.next().is_some()
        || !(1601..=9999).contains(&year)
        || hour > 23
        || minute > 59
        || second > 60
    {
        return None;
    }

    let day = parse_number(day)?.try_into().ok()?;
    let date = jiff::civil::Date::new(year as i16, month as i8 + 1, day).ok()?;
    let midnight = date.duration_since(jiff::civil::date(1970, 1, 1)).as_secs();
    Some(midnight + hour * 3600 + minute * 60 + second)
}

/// Parses at most four digits.
fn parse_number(text: &str) -> Option<i64> {
    let is_number = (1..=4).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit());
    if is_number { text.parse().ok() } else { None }
}

/// Checks that an accepted date round-trips.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    let Some(time) = parse_http(&String::from_utf8_lossy(input)) else {
        return;
    };

    let mut written = Vec::new();
    write_http(&mut written, time);
    assert_eq!(
        parse_secs(&String::from_utf8_lossy(&written)),
        Some(time.secs())
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    fn text(write: fn(&mut Vec<u8>, Timestamp), secs: i64) -> String {
        let mut out = Vec::new();
        write(&mut out, Timestamp::new(secs, 0));
        String::from_utf8(out).expect("the date is ASCII")
    }

    #[test]
    fn dates_are_written_as_in_the_rfc() {
        assert_eq!(
            text(write_http, 784_111_777),
            "Sun, 06 Nov 1994 08:49:37 GMT"
        );
        assert_eq!(text(write_rfc3339, 784_111_777), "1994-11-06T08:49:37Z");
        assert_eq!(
            text(write_http, 951_782_400),
            "Tue, 29 Feb 2000 00:00:00 GMT"
        );
        assert_eq!(text(write_rfc3339, -1), "1969-12-31T23:59:59Z");
    }

    #[test]
    fn http_dates_round_trip() {
        // From 1677 to 2262, the range of a timestamp.
        for secs in (-9_223_372_036..=9_223_372_036).step_by(86_400 * 50 + 12_345) {
            assert_eq!(
                parse_http(&text(write_http, secs)),
                Some(Timestamp::new(secs, 0)),
                "{secs}"
            );
        }
    }

    #[test]
    fn parses_all_three_http_date_formats() {
        for form in [
            "Sun, 06 Nov 1994 08:49:37 GMT",
            "Sunday, 06-Nov-94 08:49:37 GMT",
            "Sun Nov  6 08:49:37 1994",
            " Sun, 6 Nov 1994 08:49:37 GMT ",
        ] {
            assert_eq!(parse_secs(form), Some(784_111_777), "{form}");
        }
        assert_eq!(
            parse_secs("Mon, 01 Jan 1601 00:00:00 GMT"),
            Some(-11_644_473_600)
        );
        assert_eq!(
            parse_http("Mon, 01 Jan 1601 00:00:00 GMT"),
            Some(Timestamp(i64::MIN))
        );
        assert_eq!(
            parse_secs("Tue, 29 Feb 2000 23:59:60 GMT"),
            Some(951_868_800)
        );
        for bad in [
            "",
            "yesterday",
            "\"06-Nov-1994\"",
            "Sun, 06 Nov 1994 08:49:37",
            "Sun, 06 Nov 1994 08:49:37 CET",
            "Sun, 31 Feb 1994 08:49:37 GMT",
            "Sun, 00 Nov 1994 08:49:37 GMT",
            "Sun, 06 nov 1994 08:49:37 GMT",
            "Sun, 06 Nov 1994 24:00:00 GMT",
            "Sun, 06 Nov 1994 08:49 GMT",
            "Sun, 06 Nov 1994 08:49:37:00 GMT",
            "Sun, +6 Nov 1994 08:49:37 GMT",
            "Sun, 06 Nov 1600 08:49:37 GMT",
            "Sun, 06 Nov 19940 08:49:37 GMT",
        ] {
            assert_eq!(parse_secs(bad), None, "{bad}");
        }
    }

    #[test]
    fn parsing_never_panics() {
        fuzz(&seeds("webdav/date"), fuzz_check);
    }
}
