//! Tests the device protocol and the REST API with real requests. Each file covers one group of
//! endpoints.

mod access;
mod callers;
mod changes;
mod chunk_uploads;
mod chunks;
mod commits;
mod devices;
mod hosted;
mod projects;
mod protocol;
mod ranges;
mod response_memory;
mod rest;
mod rules;
mod support;
mod tree;
