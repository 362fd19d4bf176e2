//! The on-disk formats: positions, records, index edits, encryption and the superblock.
//!
//! These modules only encode, decode and verify bytes. They do no I/O, so tests can feed them any
//! input.

pub(crate) mod cipher;
pub(crate) mod edits;
pub(crate) mod position;
pub(crate) mod record;
pub(crate) mod superblock;
