//! The copy of a drive in an S3 bucket, as far as the program deals with it. The store decides what is sent,
//! evicted and deleted.
//!
//! - `start` checks the settings of a start against the data directory and the bucket, and restores a drive.
//! - `status` says how far the copy is, and what it costs.
//! - `drill` tries a restore.

pub mod drill;
pub mod start;
pub mod status;
