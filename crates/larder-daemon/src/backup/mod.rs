//! The daemon's part in backing up a drive to an S3 bucket or a directory. The store decides what
//! to upload, offload and delete.
//!
//! - `start` validates the startup settings against the data directory and the bucket, and restores
//!   a drive.
//! - `directory` checks a directory before it is used for the first time.
//! - `status` reports the backup's progress and estimated cost.
//! - `drill` tests a restore.
//! - `restart` starts a backup afresh, and `copy` keeps further copies of it.

pub mod copy;
mod directory;
pub mod drill;
pub mod restart;
pub mod start;
pub mod status;
