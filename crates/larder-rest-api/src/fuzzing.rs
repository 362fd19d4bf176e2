//! Entry points for the targets in `fuzz/`.

/// Runs this crate's checks for the `uploads` target.
pub fn uploads(input: &[u8]) {
    crate::uploads::fuzz_multipart(input);
    crate::call::fuzz_check(input);
    crate::rooms::fuzz_frame(input);
    crate::uploads::chunk::fuzz_check(input);
    crate::uploads::tus::fuzz_tus(input);
}
