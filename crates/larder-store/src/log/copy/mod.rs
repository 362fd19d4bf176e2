//! The copy of the log in an object store.

mod engines;

pub use engines::{Objects, StoredRow, TailRow, TailStore};
