//! Bytes as text: in hexadecimal digits, in names, and in URLs.

pub mod hex;
pub mod name_text;
pub mod percent;
pub(crate) mod piece_cipher;
pub(crate) mod sealer;
