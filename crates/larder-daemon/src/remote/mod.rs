//! The device side of a server's project: its URL, the credentials for it, and the components that
//! keep it in sync. `larder-sync` does the syncing, and `larder-client` talks to the server.
//!
//! - `project_url` identifies a project and locates the data directory that mirrors it.
//! - `discovery` resolves an address to a server, and `login` registers this machine with that
//!   server.
//! - `credentials` stores the device's token, and `certificates` parses the certificates that the
//!   user trusts.
//! - `recent_login` caches a password login for a few minutes, for commands that require one.
//! - `session` keeps the mirror in sync, and `meter` applies its rate limits.
//! - `shared_settings` stores the limits and pauses of a mount of all projects.
//! - `problems` lists what needs the user's attention.
//! - `blocked_programs` lists the programs that may not download.
//! - `desktop_thumbnails` shows the server's thumbnails in file managers.
//! - `peer_server` serves chunks to peers on the same network.

pub mod blocked_programs;
pub mod certificates;
pub mod credentials;
pub mod desktop_thumbnails;
pub mod discovery;
pub mod login;
pub mod meter;
mod peer_server;
pub mod problems;
pub mod project_url;
mod recent_login;
pub mod session;
pub mod shared_settings;
