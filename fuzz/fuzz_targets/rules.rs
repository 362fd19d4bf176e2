//! Selective sync rules and bandwidth timetables.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    larder_policy::fuzzing::rules(input);
});
