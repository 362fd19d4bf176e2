//! Entry points for the targets in `fuzz/`.

/// Runs this crate's checks for the `device_protocol` target.
pub fn device_protocol(input: &[u8]) {
    crate::manifest_cursor::fuzz_check(input);
}
