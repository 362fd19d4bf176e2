//! Command implementations, one module per command. Most commands that use the REST API are in
//! `api`.
//!
//! A command only parses arguments and prints the response. The work is done by the process that
//! has the drive open: `larder_daemon::control` talks to that process, and `larder_daemon` can turn
//! the current process into one.

mod autostart;
pub mod block;
pub mod completions;
pub mod conflicts;
pub mod desktop;
pub mod dismiss;
pub mod doctor;
pub mod emblems;
pub mod events;
pub mod export;
pub mod fetch;
pub mod folders;
pub mod forget;
pub mod free;
pub mod history;
pub mod limit;
pub mod login;
pub mod logout;
pub mod manifest;
pub mod mount;
pub mod notify;
pub mod pause;
pub mod pin;
pub mod publish;
pub mod push;
pub mod rules;
pub mod schedule;
pub mod serve;
pub mod status;
pub mod stop;
pub mod store;
pub mod sync;
pub mod system_event;
pub mod transfers;
pub mod unlock;
pub mod up;
pub mod why;
