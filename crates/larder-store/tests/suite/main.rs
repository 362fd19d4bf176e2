//! Tests the store through its public API: the log, the catalog, and the guarantees of every
//! backend.

mod backends;
mod backup;
mod catalog;
mod conformance;
mod log;
mod model;
mod projects;
