//! Entry points for the targets in `fuzz/`.

/// Runs this crate's checks for the `device_protocol` target.
pub fn device_protocol(input: &[u8]) {
    crate::compression::fuzz_check(input);
}

/// Runs this crate's checks for the `store` target.
pub fn store(input: &[u8]) {
    crate::log::fuzz_record(input);
    crate::log::fuzz_edits(input);
    crate::log::fuzz_superblock(input);
    crate::log::fuzz_segment_list(input);
    crate::log::fuzz_chunk(input);
    crate::log::fuzz_manifest(input);
}
