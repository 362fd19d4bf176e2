//! Entry points for the targets in `fuzz/`.

/// Runs this crate's checks for the `device_protocol` target.
pub fn device_protocol(input: &[u8]) {
    crate::acl::fuzz_check(input);
}

/// Runs this crate's checks for the `media` target.
pub fn media(input: &[u8]) {
    crate::drive::media::fuzz_media(input);
}
