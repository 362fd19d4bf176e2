//! Modification times of the clients of ownCloud and Nextcloud: the one that a client requests for a new file
//! or folder in the header X-OC-Mtime, which rclone sends, too, and those that a desktop client accepts.

use crate::call::DavCall;
use crate::failure::Failure;
use http::header::{HeaderMap, HeaderValue};
use larder_core::Timestamp;

const NAME: &str = "x-oc-mtime";
/// The first and the last time that desktop clients of Nextcloud accept, in Unix time. They never download a
/// file with another one, such as 0. Found with version 3.7.3.
const DESKTOP_FIRST_S: i64 = 1;
const DESKTOP_LAST_S: i64 = 4_294_967_294;

/// The requested time, in seconds of Unix time.
#[derive(Clone, Copy)]
pub(crate) struct RequestedTime(i64);

impl RequestedTime {
    /// Parses the header, if there is one.
    ///
    /// # Errors
    /// 400 if it is not a number.
    pub(crate) fn from_call(call: &DavCall) -> Result<Option<Self>, Failure> {
        let Some(text) = call.text(NAME)? else { return Ok(None) };
        let secs = unix_time(text);
        let secs =
            secs.ok_or_else(|| Failure::bad_request(format!("invalid {NAME} header: expected a number")))?;
        Ok(Some(Self(secs)))
    }

    /// Returns the time that is stored: the nearest one that the drive can store.
    pub(crate) fn stored(self) -> Timestamp {
        Timestamp::new(self.0, 0)
    }

    /// Confirms the time in a response, if it is the one that is stored.
    pub(crate) fn confirm(self, headers: &mut HeaderMap) {
        if self.stored().secs() == self.0 {
            headers.insert(NAME, HeaderValue::from_static("accepted"));
        }
    }
}

/// Returns the time nearest to `time` that a desktop client accepts.
pub(crate) fn for_desktop(time: Timestamp) -> Timestamp {
    Timestamp::new(time.secs().clamp(DESKTOP_FIRST_S, DESKTOP_LAST_S), 0)
}

/// Parses a Unix time, which is negative before 1970. Some clients also send a fraction of a second: the time
/// is rounded down, as [`Timestamp::secs`] does.
fn unix_time(text: &str) -> Option<i64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let secs: i64 = whole.parse().ok()?;
    let is_earlier = whole.starts_with('-') && fraction.contains(|digit: char| matches!(digit, '1'..='9'));
    Some(secs.saturating_sub(is_earlier.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz_text;

    #[test]
    fn no_requested_time_panics_and_stored_ones_come_back() {
        fuzz_text(&["1766275200", "-1.5", "1766275200.999"], |text| {
            let Some(secs) = unix_time(text) else { return };
            let stored = RequestedTime(secs).stored().secs();
            assert_eq!(unix_time(&stored.to_string()), Some(stored));
        });
        assert_eq!(
            ["-1.5", "-1.0", "1.5", "1e3", ""].map(unix_time),
            [Some(-2), Some(-1), Some(1), None, None]
        );
    }
}
