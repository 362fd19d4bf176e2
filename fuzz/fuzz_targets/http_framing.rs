//! The framing of HTTP requests, responses and event streams.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    larder_client::fuzzing::http_framing(input);
    larder_server::fuzzing::http_framing(input);
});
