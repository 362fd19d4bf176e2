//! Entry points for the targets in `fuzz/`.

/// Runs this crate's checks for the `http_headers` target.
pub fn http_headers(input: &[u8]) {
    crate::route::fuzz_check(input);
}

/// Runs this crate's checks for the `device_protocol` target.
pub fn device_protocol(input: &[u8]) {
    crate::upload::fuzz_check(input);
}
