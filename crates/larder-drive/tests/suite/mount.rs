//! Tests the live view of a drive: files, names and concurrent use.

mod acl;
mod autosave;
mod closing;
mod commits;
mod device;
mod faults;
mod file_model;
mod files;
mod handles;
mod limits;
mod namespace_model;
mod other_frontends;
mod quota;
mod races;
mod remote;
mod removed;
mod replaced;
mod rewritten;
mod small_files;
mod threads;
mod unsaved;
mod world;

use world::name;
