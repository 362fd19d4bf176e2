//! Entry points for the targets in `fuzz/`.

/// Runs this crate's checks for the `http_framing` target.
pub fn http_framing(input: &[u8]) {
    crate::response::fuzz_check(input);
    crate::notification_stream::fuzz_check(input);
}
