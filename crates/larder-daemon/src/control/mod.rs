//! Commands for the process that has the drive open, over a socket in the data directory.
//!
//! - `protocol` defines requests and replies; `client` sends a request, and `server` answers it.
//! - `json_path` writes paths of this machine into both.
//! - `rest` passes what is about a drive, its projects and its people to the handlers of the REST API.
//! - `handlers` executes what belongs to the process. Each subject has a module with its answers: `status`,
//!   `conflicts`, `copy`, `fetches`, `limits`, `manifest`, `residency` (`larder free` and `admin why`),
//!   `rules` and `store`.
//! - `events` streams the events of a drive.
//! - `publication` finds the processes that publish local folders.
//! - `handover` passes a mount that root made to a server that may not mount.

pub mod client;
pub mod conflicts;
pub mod copy;
pub mod events;
pub mod fetches;
pub mod handlers;
pub mod handover;
pub mod json_path;
pub mod limits;
pub mod manifest;
pub mod protocol;
pub mod publication;
pub mod residency;
pub mod rest;
pub mod rules;
pub mod server;
pub mod status;
pub mod store;
