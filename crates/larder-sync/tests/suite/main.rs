//! Tests the device side: the mirror of a project, its space on the disk, downloads, ordinary folders that
//! are synchronised or published, and two devices with their server on a virtual clock.

mod adoption;
mod download;
mod eviction;
mod folder;
mod full_server;
mod mirror;
mod order;
mod pinning;
mod publishing;
mod salvage;
mod simulation;
