//! A drive, and the services that it hands out. `services` makes them, and gives each the parts that it
//! needs.
//!
//! Only committed versions exist here: [`mount`](crate::mount) has the changes of open files. Whether a user
//! may open the drive is decided before, in `larder-team`.

mod attribute_limit;
pub(crate) mod changes;
pub(crate) mod commits;
pub(crate) mod content;
mod copied_from;
pub(crate) mod copy;
pub(crate) mod favourites;
mod file_counter;
pub(crate) mod hashes;
pub(crate) mod held;
mod local_state;
pub(crate) mod purge;
pub(crate) mod quota;
pub(crate) mod read;
pub(crate) mod rules_update;
pub(crate) mod search;
pub(crate) mod services;
mod shared_time;
pub(crate) mod sorted;
pub(crate) mod steps;
pub(crate) mod tree;
pub(crate) mod unnamed_file;
pub(crate) mod upload;
