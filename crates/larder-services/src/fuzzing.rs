//! Entry points for the targets in `fuzz/`.

/// Runs this crate's checks for the `logins` target.
pub fn logins(input: &[u8]) {
    crate::logins::fuzz_passkey(input);
}
