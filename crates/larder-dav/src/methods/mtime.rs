//! Modification times for ownCloud and Nextcloud clients. Parses the X-OC-Mtime header, with which
//! these clients and rclone set the time of a new file or folder, and clamps times to the range
//! that the desktop client accepts.

use crate::call::DavCall;
use crate::failure::Failure;
use http::header::{HeaderMap, HeaderValue};
use larder_core::Timestamp;

const HEADER: &str = "x-oc-mtime";
/// The range of Unix times that the Nextcloud desktop client accepts. It never downloads a file
/// with a time outside this range, such as 0. Observed with version 3.7.3.
const DESKTOP_MIN_S: i64 = 1;
const DESKTOP_MAX_S: i64 = 4_294_967_294;

/// The requested time, in seconds of Unix time.
#[derive(Clone, Copy)]
pub(crate) struct RequestedTime(i64);

impl RequestedTime {
    /// Parses the header, if there is one.
    ///
    /// # Errors
    /// 400 if it is not a number.
    pub(crate) fn from_call(call: &DavCall) -> Result<Option<Self>, Failure> {
        let Some(text) = call.header_text(HEADER)? else {
            return Ok(None);
        };
        let secs = unix_time(text);
        let secs = secs.ok_or_else(|| {
            Failure::bad_request(format!("invalid {HEADER} header: expected a number"))
        })?;
        Ok(Some(Self(secs)))
    }

    /// Returns the requested time, clamped to the range that the drive can store.
    pub(crate) fn to_timestamp(self) -> Timestamp {
        Timestamp::new(self.0, 0)
    }

    /// Adds the header that confirms the requested time, unless the time had to be clamped.
    pub(crate) fn confirm(self, headers: &mut HeaderMap) {
        if self.to_timestamp().secs() == self.0 {
            headers.insert(HEADER, HeaderValue::from_static("accepted"));
        }
    }
}

/// Clamps `time` to the range that the desktop client accepts.
pub(crate) fn for_desktop(time: Timestamp) -> Timestamp {
    Timestamp::new(time.secs().clamp(DESKTOP_MIN_S, DESKTOP_MAX_S), 0)
}

/// Parses a Unix time, which is negative before 1970. Some clients also send a fraction of a
/// second: the time is rounded down, as [`Timestamp::secs`] does.
fn unix_time(text: &str) -> Option<i64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let secs: i64 = whole.parse().ok()?;
    let has_negative_fraction =
        whole.starts_with('-') && fraction.contains(|digit: char| matches!(digit, '1'..='9'));
    if has_negative_fraction {
        Some(secs.saturating_sub(1))
    } else {
        Some(secs)
    }
}

/// Checks that an accepted time round-trips.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    let text = &*String::from_utf8_lossy(input);
    let Some(secs) = unix_time(text) else { return };
    let stored = RequestedTime(secs).to_timestamp().secs();
    assert_eq!(unix_time(&stored.to_string()), Some(stored));
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn parsing_never_panics_and_round_trips() {
        assert_eq!(
            ["-1.5", "-1.0", "1.5", "1e3", ""].map(unix_time),
            [Some(-2), Some(-1), Some(1), None, None]
        );
        fuzz(&seeds("webdav/mtime"), fuzz_check);
    }
}
