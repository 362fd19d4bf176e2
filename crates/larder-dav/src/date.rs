//! Dates in the formats of HTTP and WebDAV, formatted fast enough for listings of 100 000 entries. All times
//! are in UTC, also those of MS-DOS in zip archives.

use jiff::civil::DateTime;
use jiff::tz::Offset;
use larder_core::Timestamp;

const DAYS: [&[u8; 3]; 7] = [b"Mon", b"Tue", b"Wed", b"Thu", b"Fri", b"Sat", b"Sun"];
const MONTHS: [&[u8; 3]; 12] =
    [b"Jan", b"Feb", b"Mar", b"Apr", b"May", b"Jun", b"Jul", b"Aug", b"Sep", b"Oct", b"Nov", b"Dec"];

/// The first and the last time in the format of MS-DOS: the begin of 1980 and the end of 2107.
const DOS_FIRST_S: i64 = 315_532_800;
const DOS_LAST_S: i64 = 4_354_819_198;

/// Splits Unix seconds, which a [`Timestamp`] can hold, into a calendar date.
fn civil(secs: i64) -> DateTime {
    Offset::UTC.to_datetime(jiff::Timestamp::from_second(secs).unwrap_or_default())
}

fn digits(out: &mut Vec<u8>, value: impl Into<i16>, width: usize) {
    let mut value = value.into();
    let start = out.len();
    out.resize(start + width, 0);
    for digit in out[start..].iter_mut().rev() {
        *digit = b'0' + (value % 10) as u8;
        value /= 10;
    }
}

fn clock(out: &mut Vec<u8>, date: DateTime) {
    digits(out, date.hour(), 2);
    out.push(b':');
    digits(out, date.minute(), 2);
    out.push(b':');
    digits(out, date.second(), 2);
}

/// Writes `Sun, 06 Nov 1994 08:49:37 GMT`. Source: RFC 9110 § 5.6.7.
pub(crate) fn http(out: &mut Vec<u8>, time: Timestamp) {
    let date = civil(time.secs());
    out.extend_from_slice(DAYS[date.weekday().to_monday_zero_offset() as usize]);
    out.extend_from_slice(b", ");
    digits(out, date.day(), 2);
    out.push(b' ');
    out.extend_from_slice(MONTHS[date.month() as usize - 1]);
    out.push(b' ');
    digits(out, date.year(), 4);
    out.push(b' ');
    clock(out, date);
    out.extend_from_slice(b" GMT");
}

/// Writes `1994-11-06T08:49:37Z`. Source: RFC 3339, as RFC 4918 § 15.1 requires.
pub(crate) fn rfc3339(out: &mut Vec<u8>, time: Timestamp) {
    let date = civil(time.secs());
    digits(out, date.year(), 4);
    out.push(b'-');
    digits(out, date.month(), 2);
    out.push(b'-');
    digits(out, date.day(), 2);
    out.push(b'T');
    clock(out, date);
    out.push(b'Z');
}

/// Returns the time and the date as MS-DOS writes them, to two seconds. Years from 1980 to 2107 fit; another
/// time becomes the nearest one that does. Source: PKWARE APPNOTE § 4.4.6.
pub(crate) fn dos(time: Timestamp) -> [u16; 2] {
    let date = civil(time.secs().clamp(DOS_FIRST_S, DOS_LAST_S));
    let clock = ((date.hour() as u16) << 11) | ((date.minute() as u16) << 5) | (date.second() as u16 / 2);
    let day = ((date.year() as u16 - 1980) << 9) | ((date.month() as u16) << 5) | date.day() as u16;
    [clock, day]
}

/// Parses any of the three forms of an HTTP date, from the year 1601 on; `None` for anything else. A time
/// that [`Timestamp`] cannot hold becomes the nearest one that it can.
pub(crate) fn parse_http(text: &str) -> Option<Timestamp> {
    parse_secs(text).map(|secs| Timestamp::new(secs, 0))
}

/// Returns the Unix time of an HTTP date. Source: RFC 9110 § 5.6.7.
pub(crate) fn parse_secs(text: &str) -> Option<i64> {
    let parts: Vec<&str> = text.split([' ', ',', '-']).filter(|part| !part.is_empty()).collect();
    let (day, month, year, clock) = match parts[..] {
        // `Sun, 06 Nov 1994 08:49:37 GMT` and `Sunday, 06-Nov-94 08:49:37 GMT`.
        [_, day, month, year, clock, "GMT"] => (day, month, year, clock),
        // `Sun Nov  6 08:49:37 1994`.
        [_, month, day, clock, year] => (day, month, year, clock),
        _ => return None,
    };
    if !DAYS.iter().any(|name| parts[0].as_bytes().starts_with(&name[..])) {
        return None;
    }
    let month = MONTHS.iter().position(|name| name[..] == *month.as_bytes())?;
    let year = match (year.len(), number(year)?) {
        (2, year) => year + if year < 70 { 2000 } else { 1900 },
        (_, year) => year,
    };
    let mut clock = clock.split(':').map(number);
    let hour = clock.next()??;
    let minute = clock.next()??;
    let second = clock.next()??;
    if clock.next().is_some() || !(1601..=9999).contains(&year) || hour > 23 || minute > 59 || second > 60 {
        return None;
    }
    let day = jiff::civil::Date::new(year as i16, month as i8 + 1, number(day)?.try_into().ok()?).ok()?;
    Some(day.duration_since(jiff::civil::date(1970, 1, 1)).as_secs() + hour * 3600 + minute * 60 + second)
}

/// Parses at most four digits.
fn number(digits: &str) -> Option<i64> {
    let is_number = (1..=4).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_digit());
    if is_number { digits.parse().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz_text;

    fn text(write: fn(&mut Vec<u8>, Timestamp), secs: i64) -> String {
        let mut out = Vec::new();
        write(&mut out, Timestamp::new(secs, 0));
        String::from_utf8(out).expect("the date is ASCII")
    }

    #[test]
    fn dates_are_written_as_in_the_rfc() {
        assert_eq!(text(http, 784_111_777), "Sun, 06 Nov 1994 08:49:37 GMT");
        assert_eq!(text(rfc3339, 784_111_777), "1994-11-06T08:49:37Z");
        assert_eq!(text(http, 951_782_400), "Tue, 29 Feb 2000 00:00:00 GMT");
        assert_eq!(text(rfc3339, -1), "1969-12-31T23:59:59Z");
    }

    #[test]
    fn dates_of_archives_are_the_nearest_possible() {
        for (secs, expected) in [
            (784_111_777, [17_970, 7526]),
            (-1, [0, 33]),
            (DOS_LAST_S, [49_021, 65_439]),
            (9_000_000_000, [49_021, 65_439]),
        ] {
            assert_eq!(dos(Timestamp::new(secs, 0)), expected, "{secs}");
        }
    }

    #[test]
    fn written_dates_parse_to_the_same_time() {
        // From 1677 to 2262, the range of a timestamp.
        for secs in (-9_223_372_036..=9_223_372_036).step_by(86_400 * 50 + 12_345) {
            assert_eq!(parse_http(&text(http, secs)), Some(Timestamp::new(secs, 0)), "{secs}");
        }
    }

    #[test]
    fn all_forms_of_a_date_are_read() {
        for form in [
            "Sun, 06 Nov 1994 08:49:37 GMT",
            "Sunday, 06-Nov-94 08:49:37 GMT",
            "Sun Nov  6 08:49:37 1994",
            " Sun, 6 Nov 1994 08:49:37 GMT ",
        ] {
            assert_eq!(parse_secs(form), Some(784_111_777), "{form}");
        }
        assert_eq!(parse_secs("Mon, 01 Jan 1601 00:00:00 GMT"), Some(-11_644_473_600));
        assert_eq!(parse_http("Mon, 01 Jan 1601 00:00:00 GMT"), Some(Timestamp(i64::MIN)));
        assert_eq!(parse_secs("Tue, 29 Feb 2000 23:59:60 GMT"), Some(951_868_800));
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
    fn no_date_panics() {
        let forms =
            ["Sun, 06 Nov 1994 08:49:37 GMT", "Sunday, 06-Nov-94 08:49:37 GMT", "Sun Nov  6 08:49:37 1994"];
        fuzz_text(&forms, parse_http);
    }
}
