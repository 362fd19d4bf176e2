//! Entry points for the targets in `fuzz/`.

/// Runs this crate's checks for the `webdav` target.
pub fn webdav(input: &[u8]) {
    crate::conditions::fuzz_check(input);
    crate::date::fuzz_check(input);
    crate::if_header::fuzz_check(input);
    crate::methods::checksum::fuzz_check(input);
    crate::methods::locking::fuzz_check(input);
    crate::methods::mtime::fuzz_check(input);
    crate::methods::propfind::fuzz_check(input);
    crate::methods::proppatch::fuzz_check(input);
    crate::methods::report::fuzz_check(input);
    crate::methods::report::fuzz_search(input);
    crate::methods::update_range::fuzz_check(input);
    crate::path::fuzz_check(input);
    crate::xml::fuzz_check(input);
}
