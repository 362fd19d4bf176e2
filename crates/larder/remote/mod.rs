//! A server's project on this device: its address, its credentials, and the parts that keep it current.
//! `larder-sync` does the work, and `larder-remote` talks to the server.
//!
//! - `address` names a project, and finds the data directory that mirrors it.
//! - `log_in` registers this machine at a server, which `found_server` finds. `credentials` keeps the token,
//!   and `presence` the log-in of a user for some minutes, for commands that need it. `certificates` reads
//!   the certificates that the user trusts.
//! - `session` keeps the mirror in sync.
//! - `direct` sends published files to readers in the same network.

pub mod address;
pub mod certificates;
pub mod credentials;
mod direct;
pub mod found_server;
pub mod log_in;
mod presence;
pub mod session;
