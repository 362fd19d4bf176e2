//! The commands about the people and projects of a server, one module for each. `team_server` sends their
//! calls.
//!
//! The REST API answers them, also for the drive on this machine, and decides who may do what.

mod access;
pub mod audit;
pub mod copy;
mod download;
pub mod invite;
mod member;
pub mod password;
pub mod project;
pub mod rooms;
pub mod schedule;
pub mod search;
pub mod share;
pub mod team_server;
pub mod token;
pub mod transfers;
pub mod undo;
mod upload;
pub mod user;

use crate::cli::output::{number, size};
use crate::time;
use clap::ValueEnum;
use larder_core::{Result, Role};
use larder_drive::Clock;
use larder_policy::parse_size;

/// Role of a user in a project.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RoleArg {
    /// Read, write, and manage the project
    Owner,
    /// Read and write
    Editor,
    /// Read
    Viewer,
}

impl From<RoleArg> for Role {
    fn from(role: RoleArg) -> Self {
        match role {
            RoleArg::Owner => Role::Owner,
            RoleArg::Editor => Role::Editor,
            RoleArg::Viewer => Role::Viewer,
        }
    }
}

/// Parses a quota: a size, or `off`.
///
/// # Errors
/// `Invalid`, with an example of a size.
fn size_or_none(text: &str) -> Result<Option<u64>> {
    if text.eq_ignore_ascii_case("off") { Ok(None) } else { parse_size(text).map(Some) }
}

/// Returns when something ends, as the REST API expects it, for text such as `90d` or `2027-11-20`.
///
/// # Errors
/// `Invalid`, with examples of valid times.
fn expiry(text: Option<&str>) -> Result<Option<String>> {
    let end = text.map(|text| time::parse_end(text, Clock::system().now())).transpose()?;
    Ok(end.map(time::rfc3339))
}

/// Formats a role, which someone may lack.
fn role(role: Option<Role>) -> String {
    role.map_or("-", Role::name).to_owned()
}

/// Formats when something ends.
fn end(expires: Option<&str>) -> String {
    expires.map_or_else(|| "never".to_owned(), time::local)
}

/// Formats a quota.
fn quota(bytes: Option<u64>) -> String {
    bytes.map_or_else(|| "-".to_owned(), size)
}

/// Formats how many devices and app passwords a user has.
fn tokens(amount: u64) -> String {
    if amount == 1 {
        return "1 device or app password".to_owned();
    }
    format!("{} devices and app passwords", number(amount))
}
