//! Entry points for the targets in `fuzz/`.

/// Runs this crate's checks for the `rules` target.
pub fn rules(input: &[u8]) {
    crate::selective_sync::fuzz_check(input);
    crate::timetable::fuzz_check(input);
}

/// Runs this crate's checks for the `device_protocol` target.
pub fn device_protocol(input: &[u8]) {
    crate::peers::fuzz_filter(input);
}
