//! The XML bodies, headers and URLs of WebDAV.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    larder_dav::fuzzing::webdav(input);
});
