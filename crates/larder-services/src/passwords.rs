//! Passwords: generates, hashes and compares them.
//!
//! A hash takes tens of milliseconds and 19 MiB, so asynchronous callers must run it on a blocking thread.
//! Passwords are in memory only during a call, and must never be logged.

use argon2::Argon2;
use argon2::password_hash::phc::PasswordHash;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use larder_core::{Error, Result};

/// Maximum length of a password, in bytes. It bounds how much input a request without a valid login can make
/// the server hash.
pub const PASSWORD_MAX_BYTES: usize = 1024;
/// Minimum length of a password that a user chooses, in bytes.
const PASSWORD_MIN_BYTES: usize = 8;
/// Characters of a generated password, without those that look alike.
const LETTERS: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
/// Groups of six characters in a generated password: 120 random bits.
const GENERATED_GROUPS: usize = 4;

/// Generates a password: 120 random bits, in characters that are easy to type.
pub fn generated_password(random: fn(&mut [u8])) -> String {
    random_groups(random, GENERATED_GROUPS, 6)
}

/// Returns groups of `letters` random characters, with dashes between them.
pub(crate) fn random_groups(random: fn(&mut [u8]), groups: usize, letters: usize) -> String {
    (0..groups).map(|_| random_letters(random, letters)).collect::<Vec<_>>().join("-")
}

/// Returns random letters and digits, of 5 bits each.
pub(crate) fn random_letters(random: fn(&mut [u8]), count: usize) -> String {
    let mut bytes = vec![0; count];
    random(&mut bytes);
    bytes.into_iter().map(|byte| char::from(LETTERS[usize::from(byte & 31)])).collect()
}

/// Returns true if `text` has `count` characters that [`random_letters`] may return.
pub(crate) fn are_random_letters(text: &str, count: usize) -> bool {
    text.len() == count && text.bytes().all(|letter| LETTERS.contains(&letter))
}

/// Returns the hash of a new password, in the PHC format.
///
/// # Errors
/// `Invalid` if the password is too short or too long; `Unavailable` if there is too little memory.
pub(crate) fn hash(password: &str, random: fn(&mut [u8])) -> Result<String> {
    if !(PASSWORD_MIN_BYTES..=PASSWORD_MAX_BYTES).contains(&password.len()) {
        return Err(Error::invalid(format!(
            "invalid password: expected {PASSWORD_MIN_BYTES} to {PASSWORD_MAX_BYTES} bytes"
        )));
    }
    let mut salt = [0; 16];
    random(&mut salt);
    let hash: PasswordHash = Argon2::default()
        .hash_password_with_salt(password.as_bytes(), &salt)
        .map_err(|e| Error::unavailable("hashing a password").with_source(e.to_string()))?;
    Ok(hash.to_string())
}

/// Returns a hash that matches no password, for an account without one. It has the default parameters, so
/// that attempts take equally long.
pub(crate) fn hash_of_none(random: fn(&mut [u8])) -> String {
    let mut bytes = [0; 48];
    random(&mut bytes);
    let [salt, hash] = [&bytes[..16], &bytes[16..]].map(|part| STANDARD_NO_PAD.encode(part));
    format!("$argon2id$v=19$m=19456,t=2,p=1${salt}${hash}")
}

/// Returns true if `password` has this hash.
///
/// # Errors
/// `Corrupt` for a damaged hash.
pub(crate) fn is_right(password: &str, hash: &str) -> Result<bool> {
    let parsed = PasswordHash::new(hash)
        .map_err(|e| Error::corrupt("damaged hash of a password").with_source(e.to_string()))?;
    Ok(Argon2::default().verify_password(password.as_bytes(), &parsed).is_ok())
}
