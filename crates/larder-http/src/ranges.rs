//! Parses the Range header. Source: RFC 9110 § 14.

use http::header::{self, HeaderMap, HeaderName};
use std::ops::Range;

/// The bytes of a file to return.
#[derive(Debug, PartialEq, Eq)]
pub enum RequestedRange {
    /// The whole file, because the header is absent or ignored.
    Whole,
    /// These ranges, in the requested order. There is at least one, and none is empty.
    Parts(Vec<Range<u64>>),
    /// Respond with 416: no range overlaps the file, or there are too many.
    Unsatisfiable,
}

/// Returns the Range header, unless there is an If-Range header that does not match the entity tag
/// `tag`. See RFC 9110 § 13.1.5.
pub fn header_for<'a>(headers: &'a HeaderMap, tag: &str) -> Option<&'a str> {
    let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
    match text(header::IF_RANGE) {
        Some(wanted) if wanted.trim() != tag => None,
        _ => text(header::RANGE),
    }
}

/// Parses `header` for a file of `size` bytes. A header with more than `max_ranges` ranges is
/// unsatisfiable.
///
/// The header is ignored if it is malformed or its unit is not bytes. If overlapping ranges add up
/// to more than the file's size, the whole file is returned instead. See RFC 9110 § 14.2 and
/// § 17.15.
pub fn parse(header: &str, size: u64, max_ranges: usize) -> RequestedRange {
    let Some((unit, range_set)) = header.split_once('=') else {
        return RequestedRange::Whole;
    };
    if !unit.trim().eq_ignore_ascii_case("bytes") {
        return RequestedRange::Whole;
    }
    // Count the ranges before allocating anything.
    let range_count = range_set.bytes().filter(|byte| *byte == b',').count() + 1;
    if range_count > max_ranges {
        return RequestedRange::Unsatisfiable;
    }

    let mut parts = Vec::new();
    let mut has_spec = false;
    for spec in range_set
        .split(',')
        .map(str::trim)
        .filter(|spec| !spec.is_empty())
    {
        has_spec = true;
        match parse_range(spec, size) {
            Some(range) if range.is_empty() => {}
            Some(range) => parts.push(range),
            None => return RequestedRange::Whole,
        }
    }

    if !has_spec {
        return RequestedRange::Whole;
    }
    if parts.is_empty() {
        return RequestedRange::Unsatisfiable;
    }

    let total_bytes = parts
        .iter()
        .map(|part| part.end - part.start)
        .try_fold(0u64, u64::checked_add);
    if total_bytes.is_none_or(|total| total > size) {
        return RequestedRange::Whole;
    }
    RequestedRange::Parts(parts)
}

/// Parses one range. The result is empty if the range lies outside the file, and `None` if it
/// violates the grammar.
fn parse_range(spec: &str, size: u64) -> Option<Range<u64>> {
    let (first, last) = spec.split_once('-')?;
    let first = first.trim();
    let last = last.trim();
    if first.is_empty() {
        let suffix = parse_number(last)?;
        return Some(size - suffix.min(size)..size);
    }

    let start = parse_number(first)?;
    let end = if last.is_empty() {
        size
    } else {
        let last = parse_number(last)?;
        if last < start {
            return None;
        }
        last.saturating_add(1).min(size)
    };
    Some(start.min(end)..end)
}

/// Parses digits. A number that does not fit becomes [`u64::MAX`], which is larger than any file.
fn parse_number(digits: &str) -> Option<u64> {
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some(digits.parse().unwrap_or(u64::MAX))
}

/// Checks that the accepted ranges are limited in number, and lie within the file.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    let header = &*String::from_utf8_lossy(input);
    let RequestedRange::Parts(parts) = parse(header, 1000, 8) else {
        return;
    };
    assert!(
        parts.len() <= 8
            && parts
                .iter()
                .all(|part| part.start < part.end && part.end <= 1000)
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn single_ranges_follow_the_rfc() {
        let cases = [
            ("bytes=0-499", Some(0..500)),
            ("bytes=500-", Some(500..1000)),
            ("bytes=-100", Some(900..1000)),
            ("bytes=-5000", Some(0..1000)),
            ("bytes=999-2000", Some(999..1000)),
            ("Bytes = 0-0", Some(0..1)),
            ("bytes=0-99999999999999999999999", Some(0..1000)),
            ("bytes=1000-", None),
            ("bytes=-0", None),
        ];
        for (header, want) in cases {
            let want = want.map_or(RequestedRange::Unsatisfiable, |range| {
                RequestedRange::Parts(vec![range])
            });
            assert_eq!(parse(header, 1000, 8), want, "{header}");
        }
    }

    #[test]
    fn invalid_range_headers_are_ignored() {
        for header in [
            "bytes=",
            "bytes=a-b",
            "bytes=5-1",
            "bytes=1",
            "items=0-1",
            "bytes",
            "bytes=0-1,x",
            "bytes=+1-2",
        ] {
            assert_eq!(parse(header, 1000, 8), RequestedRange::Whole, "{header}");
        }
    }

    #[test]
    fn too_many_or_overlapping_ranges_are_not_served() {
        let many = format!("bytes={}", "0-0,".repeat(10_000));
        assert_eq!(parse(&many, 1000, 64), RequestedRange::Unsatisfiable);
        assert_eq!(parse("bytes=0-,0-,0-", 1000, 64), RequestedRange::Whole);
        assert_eq!(
            parse("bytes=0-0,-1,2000-", 1000, 64),
            RequestedRange::Parts(vec![0..1, 999..1000])
        );
    }

    #[test]
    fn no_range_of_an_empty_file_is_satisfiable() {
        assert_eq!(parse("bytes=0-", 0, 8), RequestedRange::Unsatisfiable);
        assert_eq!(parse("bytes=-5", 0, 8), RequestedRange::Unsatisfiable);
    }

    #[test]
    fn parsing_never_panics_and_ranges_stay_in_bounds() {
        fuzz(&seeds("http_headers/range"), fuzz_check);
    }
}
