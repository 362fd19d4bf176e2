//! Passkeys (CBOR), OpenID Connect (JWS) and certificates.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    larder_server::fuzzing::logins(input);
    larder_services::fuzzing::logins(input);
});
