//! Bandwidth limits for servers and mounts.
//!
//! - `limit_table` stores the limits, and `limiter` enforces them, including time-of-day schedules.
//! - `accounts` is the tree of users, devices and files that have limits.
//! - `shaper` grants bytes to streams.
//! - `user_limits` lets users set their own limits.
//!
//! [`larder_policy::Throttle`] decides how streams share a limit. This module connects it to the
//! clock and to real streams.

pub mod accounts;
pub mod limit_table;
pub mod limiter;
pub mod shaper;
pub mod user_limits;
