//! The drive that this process has open, and its mounts.
//!
//! - `open_drive` assembles the drive from its parts.
//! - `mounts` serves the drive at mount points; `mount_table` reads which mounts exist on this machine.
//! - `projects_folder` is the folder in which all projects of a server are mounted.
//! - `copy_sender` gives the store a thread that keeps its copy up to date.

pub mod copy_sender;
mod lease;
pub mod mount_table;
pub mod mounts;
pub mod open_drive;
pub mod projects_folder;
pub mod seat;
