//! The implementation of the commands, one module for each. Commands about people are in `team`.
//!
//! A command parses arguments and prints answers. The process that has the drive open does the work:
//! `control` reaches it, and `daemon` becomes such a process.

pub mod completions;
pub mod conflicts;
pub mod doctor;
pub mod events;
pub mod fetch;
pub mod free;
pub mod history;
pub mod limit;
pub mod login;
pub mod logout;
pub mod manifest;
pub mod mount;
pub mod pause;
pub mod publish;
pub mod push;
pub mod rules;
pub mod serve;
pub mod status;
pub mod store;
pub mod sync;
pub mod unlock;
pub mod up;
pub mod why;
