//! Multipart forms, tus headers, room frames and other parts of an upload.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    larder_rest_api::fuzzing::uploads(input);
    larder_server::fuzzing::uploads(input);
});
