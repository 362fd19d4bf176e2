//! Tests the store through its public interface: its log, its catalog, and what every backend promises.

mod backends;
mod catalog;
mod conformance;
mod copy;
mod log;
mod model;
mod projects;
