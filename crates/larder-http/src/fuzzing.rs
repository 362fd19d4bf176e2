//! Entry points for the targets in `fuzz/`.

/// Runs this crate's checks for the `http_headers` target.
pub fn http_headers(input: &[u8]) {
    crate::ranges::fuzz_check(input);
    crate::coding::fuzz_check(input);
}
