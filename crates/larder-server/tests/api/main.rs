//! Tests the device protocol and the REST API with real requests, one file for each group of calls.

mod access;
mod callers;
mod changes;
mod chunks;
mod commits;
mod devices;
mod held;
mod projects;
mod protocol;
mod ranges;
mod received;
mod rest;
mod rules;
mod support;
mod tree;
mod unread;
