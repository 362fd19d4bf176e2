//! The headers of photos and videos.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    larder_drive::fuzzing::media(input);
});
