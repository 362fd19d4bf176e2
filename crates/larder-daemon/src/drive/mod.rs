//! The drive that this process has open, and its mounts.
//!
//! - `open_drive` assembles the drive from its components.
//! - `mounts` serves the drive at its mount points, and `mount_table` lists the mounts on this
//!   machine. `startup_mount` notices when a server's own mount is missing.
//! - `projects` selects the project that a command is about, and the projects that a mount shows.
//! - `shown_folders` runs the publishers of the folders that a server shows in place.
//! - `backup_sender` runs the thread that keeps the backup up to date.
//! - `health_record` and `damaged_files` remember what the server's list of problems is made from.
//! - `restore_hold` keeps a restored server closed until its operator opens it.
//! - `instance_lock` marks a data directory as belonging to a server in a cluster, and records that
//!   server's state.

mod backup_limit;
pub mod backup_sender;
mod damaged_files;
pub(crate) mod fill_level;
pub(crate) mod health_record;
pub mod instance_lock;
mod lease;
pub mod mount_table;
pub mod mounts;
mod mover;
pub mod open_drive;
pub mod projects;
pub(crate) mod restore_hold;
pub mod shown_folders;
pub mod startup_mount;
