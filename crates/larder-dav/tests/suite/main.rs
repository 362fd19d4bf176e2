//! Tests the WebDAV frontend with real HTTP requests, with one module per area of the protocol.

mod basics;
mod bounded_memory;
mod browsers;
mod clients;
mod copy_move;
mod encodings;
mod failures;
mod huge_folder;
mod links;
mod locks;
mod nextcloud;
mod normalization;
mod partial_updates;
mod projects;
mod properties;
mod ranges;
mod shared;
mod support;
mod uploads;
mod well_formed;
