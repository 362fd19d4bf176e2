//! What servers and devices both need from the machine that they run on.
//!
//! - [`clock`], [`time`] and [`random`] read the system's clocks, time zone and random bytes.
//! - [`actor`] identifies the local user, and [`paths`] finds that user's directories.
//! - [`data_directory`] checks a drive's directory, and [`source`] names it in the mount table.
//! - [`birth_mark`] tells a data directory from a copy of it.
//! - [`directory_format`] holds the version of the small files in a directory.
//! - [`accept`] and [`tls`] take connections. [`public_url`] and [`base_path`] parse addresses.
//! - [`json_path`] and [`shell`] write local paths into JSON and into commands.

pub mod accept;
pub mod actor;
pub mod base_path;
pub mod birth_mark;
pub mod clock;
pub mod data_directory;
pub mod directory_format;
pub mod json_path;
pub mod paths;
pub mod public_url;
pub mod random;
pub mod shell;
pub mod source;
pub mod time;
pub mod tls;
