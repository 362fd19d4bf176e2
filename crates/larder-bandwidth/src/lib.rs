//! Bandwidth limits for servers and devices.
//!
//! - `limit_table` stores the limits, and `limiter` enforces them, including time-of-day schedules.
//! - `accounts` is the tree of users, devices and files that have limits.
//! - `connection` applies the limits of a server to one of its connections.
//! - `auto_limit` slows down what a machine sends when that delays other traffic.
//! - `shaper` grants bytes to streams.
//! - `read_priority` lets reads go first when the network itself is the limit.
//!
//! [`larder_policy::Throttle`] decides how streams share a limit. This module connects it to the
//! clock and to real streams.

pub mod accounts;
pub mod auto_limit;
pub mod connection;
pub mod limit_table;
pub mod limiter;
pub mod read_priority;
pub mod shaper;
