//! Entry points for the targets in `fuzz/`.

/// Runs this crate's checks for the `http_headers` target.
pub fn http_headers(input: &[u8]) {
    crate::query::fuzz_check(input);
}
