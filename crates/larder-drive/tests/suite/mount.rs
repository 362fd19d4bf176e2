//! Tests the live view of a drive: files, names and concurrent use.

mod acl;
mod closing;
mod commits;
mod device;
mod faults;
mod file_machine;
mod files;
mod handles;
mod limits;
mod others;
mod races;
mod remote;
mod removed;
mod replaced;
mod rewritten;
mod threads;
mod tree_machine;
mod unsaved;
mod world;

use world::name;
