//! The device side: logins, and the components that keep a server's projects in sync.
//! `larder-sync` does the syncing, and `larder-client` talks to the server.
//!
//! - `device` holds everything that the projects of one drive share, and `session` keeps one of
//!   them in sync. `follower` tells them about changes, and `meter` applies the rate limits.
//! - `folders` runs the ordinary local folders, and their schedules.
//! - `origin_file` and `known_projects` record which server and projects a data directory mirrors,
//!   and `project_url` finds that directory for a URL.
//! - `discovery` resolves an address to a server, and `login` registers this machine with that
//!   server.
//! - `credentials` stores the device's token, and `certificates` parses the certificates that the
//!   user trusts. `client` adds the proxy settings.
//! - `state_file` reads the small files that hold such state.
//! - `migrate` converts what earlier releases stored, and `account_ids` records whose it is.
//! - `recent_login` caches a password login for a few minutes, for commands that require one.
//! - `problems` lists what needs the user's attention, with `sent_marker` for unmounted drives.
//! - `conflicts` lists and resolves the conflicts of mounts and synced folders.
//! - `transfers` lists and controls everything that moves, and `paused_paths` stores its pauses.
//! - `pins` says whether everything that is pinned is on the device, and `fit` whether more fits.
//! - `reports` sends the device's state to the server, and `wanted_files` fetches what it asks for.
//! - `disk` makes room for the writers that wait for space.
//! - `unsent` finds the changes that have to reach the server before a link is created.
//! - `moves` moves files between the projects of a mount.
//! - `blocked_programs` lists the programs that may not download.
//! - `desktop_thumbnails` shows the server's thumbnails in file managers.
//! - `commands` makes `copy`, `send` and `receive` obey the device.
//! - `peer_server` serves chunks to peers on the same network.

mod account_ids;
pub mod blocked_programs;
pub mod certificates;
pub mod client;
pub mod commands;
pub mod conflicts;
pub mod credentials;
pub mod desktop_thumbnails;
pub mod device;
pub mod discovery;
mod disk;
pub mod fit;
pub mod folders;
mod follower;
pub mod known_projects;
mod limit_sync;
pub mod login;
pub mod meter;
pub mod migrate;
pub mod moves;
pub mod origin_file;
pub mod paused_paths;
mod peer_server;
pub mod pins;
pub mod problems;
pub mod project_url;
mod recent_login;
pub mod reports;
pub mod sent_marker;
pub mod session;
mod state_file;
pub mod transfers;
pub mod unsent;
mod wanted_files;
