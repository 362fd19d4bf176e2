//! Bandwidth limits of a server and of a mount.
//!
//! - `limit_table` stores the limits; `limiter` enforces them and follows the clock.
//! - `accounts` is the tree of users, devices and files that have limits.
//! - `shaper` grants bytes to streams; `meter` assigns each call to a server its place in the tree.
//! - `user_limits` lets users limit themselves.
//!
//! [`larder_policy::Throttle`] decides how streams share a limit. This module gives it the time and the
//! streams.

pub mod accounts;
pub mod limit_table;
pub mod limiter;
pub mod meter;
pub mod shaper;
pub mod user_limits;
