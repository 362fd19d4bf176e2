//! The control socket: a Unix socket in the data directory through which commands reach the process
//! that has the drive open.
//!
//! - `protocol` defines the requests and replies. `client` sends requests and `server` serves them.
//! - `rest` forwards calls about the drive, its projects and its users to the REST API's handlers.
//! - `handlers` executes requests that concern the process itself. Each subject has its own module
//!   with its response types: `status`, `conflicts`, `backup`, `fetches`, `limits`, `manifest`,
//!   `residency` (`larder free` and `admin why`), `rules`, `store` and `transfers`.
//! - `events` streams a drive's events, and `emblems` lists the states that file managers show.
//! - `folders` manages a device's local folders, and runs `larder sync`.
//! - `handover` passes a mount created by root to an unprivileged server.
//! - `workers` lets tests wait for the background workers.

pub mod backup;
pub mod client;
pub mod conflicts;
pub mod emblems;
pub mod events;
pub mod fetches;
pub mod folders;
pub mod handlers;
pub mod handover;
pub mod limits;
pub mod manifest;
mod phases;
pub mod protocol;
pub mod residency;
pub mod rest;
pub mod rules;
pub mod server;
pub mod status;
pub mod store;
pub mod transfers;
mod workers;
