//! Entry points for the targets in `fuzz/`.

/// Runs this crate's checks for the `http_framing` target.
pub fn http_framing(input: &[u8]) {
    crate::framing::fuzz_check(input);
}

/// Runs this crate's checks for the `http_headers` target.
pub fn http_headers(input: &[u8]) {
    crate::auth::basic::fuzz_check(input);
    crate::auth::cookie::fuzz_check(input);
    crate::html::fuzz_check(input);
    crate::nextcloud::urls::fuzz_check(input);
    crate::proxy::forwarded::fuzz_check(input);
    crate::proxy::rewrite::fuzz_check(input);
}

/// Runs this crate's checks for the `uploads` target.
pub fn uploads(input: &[u8]) {
    crate::nextcloud::uploads::fuzz_check(input);
}

/// Runs this crate's checks for the `logins` target.
pub fn logins(input: &[u8]) {
    crate::openid::fuzz_jws(input);
    crate::openid::fuzz_claims(input);
    crate::openid::fuzz_metadata(input);
    larder_system::tls::validity::fuzz_check(input);
}
