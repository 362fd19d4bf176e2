//! Parses the header that says which part of a file a PATCH request, or a PUT request with
//! Content-Range, replaces.
//!
//! Sources: RFC 9110 § 14.5; sabre/dav, "HTTP PATCH" (`application/x-sabredav-partialupdate`).

use crate::failure::Failure;

/// The position of a body's bytes in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UpdateRange {
    /// Starts at `start`. If `len` is set, the body must have that length.
    From { start: u64, len: Option<u64> },
    /// Replaces this many bytes at the end.
    Last(u64),
    /// Appends to the file.
    Append,
}

impl UpdateRange {
    /// Parses a Content-Range value such as `bytes 0-99/1000`.
    ///
    /// # Errors
    /// 400 if it is not a valid range.
    pub(crate) fn from_content_range(header: &str) -> Result<Self, Failure> {
        let invalid = || {
            Failure::bad_request("invalid Content-Range header: expected `bytes FIRST-LAST/SIZE`")
        };
        let (range, size) = header
            .strip_prefix("bytes ")
            .and_then(|r| r.split_once('/'))
            .ok_or_else(invalid)?;
        let (first, last) = range.trim().split_once('-').ok_or_else(invalid)?;
        let first = parse_number(first).ok_or_else(invalid)?;
        let last = parse_number(last).ok_or_else(invalid)?;
        let size = match size.trim() {
            "*" => None,
            size => Some(parse_number(size).ok_or_else(invalid)?),
        };
        // The end of the range, `last + 1`, must not overflow.
        if last < first || last == u64::MAX || size.is_some_and(|size| last >= size) {
            return Err(invalid());
        }
        Ok(UpdateRange::From {
            start: first,
            len: Some(last - first + 1),
        })
    }

    /// Parses an X-Update-Range: `append`, `bytes=4-7`, `bytes=4-` or `bytes=-4`.
    ///
    /// # Errors
    /// 400 if it is malformed.
    pub(crate) fn from_update_range(header: &str) -> Result<Self, Failure> {
        let invalid = || {
            Failure::bad_request(
                "invalid X-Update-Range header: expected `append` or `bytes=FIRST-LAST`",
            )
        };
        if header == "append" {
            return Ok(UpdateRange::Append);
        }
        let (first, last) = header
            .strip_prefix("bytes=")
            .and_then(|r| r.split_once('-'))
            .ok_or_else(invalid)?;
        match (parse_number(first), parse_number(last)) {
            (Some(first), Some(last)) if last >= first && last < u64::MAX => {
                Ok(UpdateRange::From {
                    start: first,
                    len: Some(last - first + 1),
                })
            }
            (Some(start), None) if last.is_empty() => Ok(UpdateRange::From { start, len: None }),
            (None, Some(suffix)) if first.is_empty() => Ok(UpdateRange::Last(suffix)),
            _ => Err(invalid()),
        }
    }

    /// Returns where the part begins in a file of `size` bytes.
    ///
    /// # Errors
    /// 416 if the part would begin beyond the end of the file.
    pub(crate) fn start(self, size: u64) -> Result<u64, Failure> {
        let start = match self {
            UpdateRange::Append => size,
            UpdateRange::From { start, .. } => start,
            UpdateRange::Last(suffix) => size.saturating_sub(suffix),
        };
        if start <= size {
            Ok(start)
        } else {
            Err(Failure::out_of_range(size))
        }
    }

    /// Returns the length that the body must have, if the header gives one.
    pub(crate) fn len(self) -> Option<u64> {
        match self {
            UpdateRange::From { len, .. } => len,
            UpdateRange::Append | UpdateRange::Last(_) => None,
        }
    }
}

fn parse_number(digits: &str) -> Option<u64> {
    if digits.bytes().all(|byte| byte.is_ascii_digit()) {
        digits.parse().ok()
    } else {
        None
    }
}

/// Checks that an accepted range is not empty and does not overflow.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    let header = &*String::from_utf8_lossy(input);
    let ranges = [
        UpdateRange::from_content_range(header),
        UpdateRange::from_update_range(header),
    ];
    for range in ranges.into_iter().flatten() {
        if let UpdateRange::From {
            start,
            len: Some(len),
        } = range
        {
            assert!(len > 0 && start.checked_add(len).is_some());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn ranges_are_parsed_strictly() {
        assert_eq!(
            UpdateRange::from_content_range("bytes 0-99/1000").expect("the range is valid"),
            UpdateRange::From {
                start: 0,
                len: Some(100)
            }
        );
        for invalid in [
            "bytes */1000",
            "bytes 5-4/10",
            "bytes 0-9/5",
            "items 0-1/2",
            "bytes 0-x/*",
            "bytes 0-1",
            "bytes -1/2",
        ] {
            assert!(
                UpdateRange::from_content_range(invalid).is_err(),
                "{invalid}"
            );
        }
        assert_eq!(
            UpdateRange::from_update_range("bytes=-4").expect("it is valid"),
            UpdateRange::Last(4)
        );
        assert_eq!(
            UpdateRange::from_update_range("bytes=4-").expect("the range is valid"),
            UpdateRange::From {
                start: 4,
                len: None
            }
        );
        for invalid in ["", "bytes=", "bytes=-", "bytes=7-4", "4-7", "bytes=+1-2"] {
            assert!(
                UpdateRange::from_update_range(invalid).is_err(),
                "{invalid}"
            );
        }
    }

    #[test]
    fn gaps_are_rejected() {
        assert_eq!(
            UpdateRange::Append.start(7).expect("the range has a start"),
            7
        );
        assert_eq!(
            UpdateRange::Last(10)
                .start(7)
                .expect("the range has a start"),
            0
        );
        assert_eq!(
            UpdateRange::From {
                start: 8,
                len: None
            }
            .start(7)
            .expect_err("a gap")
            .status(),
            416
        );
    }

    #[test]
    fn parsing_never_panics_or_overflows() {
        fuzz(&seeds("webdav/range"), fuzz_check);
    }
}
