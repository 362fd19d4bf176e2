//! Text encodings (hex, UUIDs, file names, percent-encoding) and authenticated encryption.

pub(crate) mod cipher;
pub mod hex;
pub mod name_text;
pub(crate) mod part_cipher;
pub mod percent;
pub mod uuid;
