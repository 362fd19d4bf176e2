//! Generates, hashes and verifies passwords.
//!
//! Hashing takes tens of milliseconds and 19 MiB, so async callers must run it on a blocking
//! thread. Passwords are only held in memory for the duration of a call, and must never be logged.

use argon2::Argon2;
use argon2::password_hash::phc::PasswordHash;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use common_passwords::analyzer::is_common_password;
use larder_core::{Error, ErrorCode, ErrorParams, Result};
use unicode_normalization::UnicodeNormalization;

/// Maximum length of a password, in bytes. It bounds how much input a request without a valid login
/// can make the server hash.
pub const MAX_PASSWORD_BYTES: usize = 1024;
/// Minimum length of a password that a user chooses, in bytes.
const MIN_PASSWORD_BYTES: usize = 8;
/// The alphabet for generated passwords, which omits look-alike characters.
const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
/// The number of characters in each group of a generated password.
const GENERATED_GROUP_CHARS: usize = 6;
/// The number of groups in a generated password, which gives 120 random bits.
const GENERATED_GROUPS: usize = 4;

/// Generates a password: 120 random bits, in characters that are easy to type.
pub fn generate_password(random: fn(&mut [u8])) -> String {
    random_groups(random, GENERATED_GROUPS, GENERATED_GROUP_CHARS)
}

/// Returns groups of `group_len` random characters, with dashes between them.
pub(crate) fn random_groups(random: fn(&mut [u8]), groups: usize, group_len: usize) -> String {
    (0..groups)
        .map(|_| random_chars(random, group_len))
        .collect::<Vec<_>>()
        .join("-")
}

/// Returns random letters and digits, of 5 bits each.
pub(crate) fn random_chars(random: fn(&mut [u8]), count: usize) -> String {
    let mut bytes = vec![0; count];
    random(&mut bytes);
    bytes
        .into_iter()
        .map(|byte| char::from(ALPHABET[usize::from(byte) % ALPHABET.len()]))
        .collect()
}

/// Returns true if `text` consists of exactly `count` characters from the alphabet that
/// [`random_chars`] uses.
pub(crate) fn matches_alphabet(text: &str, count: usize) -> bool {
    text.len() == count && text.bytes().all(|character| ALPHABET.contains(&character))
}

/// Returns the hash of a new password, in the PHC format. `names` are the names of the password's
/// owner, which an attacker would try first.
///
/// # Errors
/// `Invalid` if the password is too short, too long or easy to guess; `Unavailable` if there is too
/// little memory.
pub(crate) fn hash(password: &str, names: &[&str], random: fn(&mut [u8])) -> Result<String> {
    if !(MIN_PASSWORD_BYTES..=MAX_PASSWORD_BYTES).contains(&password.len()) {
        let message = format!(
            "invalid password: expected {MIN_PASSWORD_BYTES} to {MAX_PASSWORD_BYTES} bytes"
        );
        let limits = ErrorParams {
            min: Some(MIN_PASSWORD_BYTES as u64),
            ..ErrorParams::max(MAX_PASSWORD_BYTES as u64)
        };
        return Err(Error::invalid(message)
            .with_code(ErrorCode::PasswordLength)
            .with_params(limits));
    }
    reject_guessable(password, names)?;

    let mut salt = [0; 16];
    random(&mut salt);
    let hash: PasswordHash = Argon2::default()
        .hash_password_with_salt(normalized(password).as_bytes(), &salt)
        .map_err(|e| Error::unavailable("hashing a password").with_source(e.to_string()))?;
    Ok(hash.to_string())
}

/// Rejects common passwords, and passwords that are one of `names`. Source: NIST SP 800-63B
/// § 5.1.1.2.
fn reject_guessable(password: &str, names: &[&str]) -> Result<()> {
    let message = if names.iter().any(|name| spells_name(password, name)) {
        "this password is too similar to the user's name"
    } else if is_common_password(password) || is_common_password(password.to_lowercase()) {
        "this password is too common"
    } else {
        return Ok(());
    };

    Err(Error::invalid(message)
        .with_code(ErrorCode::PasswordGuessable)
        .with_hint("choose another password: three or four unrelated words work well"))
}

/// Returns true if the letters of `password` only spell `name` or one of its words, once or
/// repeatedly. For example, `Anna1990!` and `bergberg` both spell the name `anna.berg`.
fn spells_name(password: &str, name: &str) -> bool {
    let password_letters = lowercase_letters(password);
    if password_letters.is_empty() {
        return password == name;
    }

    name.split(|character: char| !character.is_alphabetic())
        .chain([name])
        .map(lowercase_letters)
        .any(|word| password_letters.replace(&word, "").is_empty())
}

fn lowercase_letters(text: &str) -> String {
    text.nfc()
        .filter(|character| character.is_alphabetic())
        .flat_map(char::to_lowercase)
        .collect()
}

/// Returns a hash that matches no password, for an account that has no password. The hash has the
/// default parameters, so that a login attempt takes as long as for any other account.
pub(crate) fn unmatchable_hash(random: fn(&mut [u8])) -> String {
    let mut bytes = [0; 48];
    random(&mut bytes);
    let [salt, hash] = [&bytes[..16], &bytes[16..]].map(|part| STANDARD_NO_PAD.encode(part));
    format!("$argon2id$v=19$m=19456,t=2,p=1${salt}${hash}")
}

/// Returns true if `password` matches `hash`.
///
/// # Errors
/// `Corrupt` for a damaged hash.
pub(crate) fn verify_password(password: &str, hash: &str) -> Result<bool> {
    let parsed = PasswordHash::new(hash)
        .map_err(|e| Error::corrupt("damaged password hash").with_source(e.to_string()))?;
    let matches = |text: &str| {
        let verified = Argon2::default().verify_password(text.as_bytes(), &parsed);
        verified.is_ok()
    };

    // The first releases hashed a password as it was typed, and a hash cannot be migrated.
    let composed = normalized(password);
    Ok(matches(&composed) || (composed != password && matches(password)))
}

/// Returns the composed form (NFC), because systems encode accented letters differently. Source:
/// RFC 8265 § 4.2.
fn normalized(password: &str) -> String {
    password.nfc().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_that_was_hashed_as_typed_still_matches() -> Result<()> {
        let decomposed = "gru\u{308}ner Tee";
        let hash: PasswordHash = Argon2::default()
            .hash_password_with_salt(decomposed.as_bytes(), &[0; 16])
            .expect("the password is hashed");

        assert!(verify_password(decomposed, &hash.to_string())?);
        assert!(!verify_password("gruner Tee", &hash.to_string())?);
        Ok(())
    }
}
