//! Tests the device side: a project's mirror and its disk usage, downloads, synced and published
//! folders, and a simulation of two devices and their server on a virtual clock.

mod download;
mod eviction;
mod folder;
mod full_server;
mod many_conflicts;
mod mirror;
mod order;
mod overtaking;
mod pausing;
mod pinning;
mod publishing;
mod restored_server;
mod salvage;
mod served_chunks;
mod server_state;
mod simulation;
