//! Entry points for the targets in `fuzz/`.

/// Runs this crate's checks for the `device_protocol` target.
pub fn device_protocol(input: &[u8]) {
    crate::chunk_slice::fuzz_check(input);
    crate::host::fuzz_check(input);
    crate::node::fuzz_check(input);
    crate::slices::fuzz_check(input);
    crate::entry::fuzz_check(input);
    crate::text::fuzz_check(input);
}
