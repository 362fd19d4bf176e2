//! HTTP headers, URLs and forms.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    larder_api_common::fuzzing::http_headers(input);
    larder_device_api::fuzzing::http_headers(input);
    larder_http::fuzzing::http_headers(input);
    larder_server::fuzzing::http_headers(input);
});
