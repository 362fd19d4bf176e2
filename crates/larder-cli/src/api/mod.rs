//! Commands that use a server's REST API, one module per command. `api_server` sends their
//! requests.
//!
//! The REST API handles the requests and enforces permissions, even for the local drive.

mod access;
pub mod api_server;
pub mod audit;
pub mod copy;
mod device_link;
pub mod folders;
mod invite;
mod local_folder;
mod member;
mod move_guard;
mod password;
pub mod project;
mod readers;
pub mod rooms;
pub mod search;
pub mod share;
pub mod token;
pub mod transfers;
pub mod undo;
mod unsent;
mod upload;
pub mod url;
pub mod user;

use crate::output::{number, size};
use clap::ValueEnum;
use larder_core::{Result, Role};
use larder_policy::parse_size;
use larder_system::time;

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
fn parse_quota(text: &str) -> Result<Option<u64>> {
    if text.eq_ignore_ascii_case("off") {
        Ok(None)
    } else {
        parse_size(text).map(Some)
    }
}

/// Converts text such as `90d` or `2027-11-20` to an expiration time in the REST API's format.
///
/// # Errors
/// `Invalid`, with examples of valid times.
fn parse_expiry(text: Option<&str>) -> Result<Option<String>> {
    text.map(time::parse_expiry).transpose()
}

/// Formats an optional role.
fn role(role: Option<Role>) -> String {
    role.map_or("-", Role::name).to_owned()
}

/// Formats an expiration time.
fn format_expiry(expires: Option<&str>) -> String {
    expires.map_or_else(|| "never".to_owned(), time::to_local)
}

/// Formats a quota.
fn format_quota(bytes: Option<u64>) -> String {
    bytes.map_or_else(|| "-".to_owned(), size)
}

/// Formats how many devices and app passwords a user has.
fn format_token_count(count: u64) -> String {
    if count == 1 {
        return "1 device or app password".to_owned();
    }
    format!("{} devices and app passwords", number(count))
}
