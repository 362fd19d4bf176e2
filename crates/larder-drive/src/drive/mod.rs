//! The drive and the services that it exposes. `services` constructs them and wires up their
//! dependencies.
//!
//! This layer deals only with committed versions. Uncommitted changes to open files live in
//! [`mount`](crate::mount). Access to the drive is authorized earlier, in `larder-services`.

mod attribute_limit;
pub(crate) mod changes;
pub(crate) mod commits;
pub(crate) mod content;
pub(crate) mod copy;
pub(crate) mod cross_project;
pub(crate) mod draft_folder;
pub(crate) mod favorites;
pub(crate) mod file_changes;
mod file_counter;
pub(crate) mod folder_size;
pub(crate) mod hashes;
pub(crate) mod hidden_files;
pub(crate) mod holds;
pub(crate) mod hosted;
mod local_state;
pub(crate) mod losses;
pub(crate) mod media;
pub(crate) mod opened;
pub(crate) mod purge;
pub(crate) mod quota;
pub(crate) mod read;
pub(crate) mod rules_update;
mod save_guard;
pub(crate) mod search;
pub(crate) mod services;
mod shared_time;
pub(crate) mod sorted;
pub(crate) mod temp_file;
pub(crate) mod tree;
pub(crate) mod upload;
