//! An adapter for clients of Nextcloud and ownCloud, which translates their requests for the services that
//! all doors use.
//!
//! - `address` says where their WebDAV addresses lead. `larder-dav` serves files and their history there.
//!   `previews` are addresses of small pictures.
//! - `uploads` receives large files in pieces, and `tus` by the protocol of that name.
//! - `pages` describes the server and its users, and `log_in` gives an app password to a client whose user
//!   has agreed in a browser. `envelope` is the form of their answers.
//! - `shares` are their calls about links, and `search` finds names. `fields` reads the values of both.

pub(crate) mod address;
pub(crate) mod envelope;
pub(crate) mod fields;
pub(crate) mod log_in;
pub mod pages;
pub(crate) mod previews;
pub(crate) mod search;
pub(crate) mod shares;
pub(crate) mod tus;
pub(crate) mod uploads;

use super::auth::basic::Auth;
use super::browser::RequestGuard;
use larder_api::Api;
use log_in::LogIns;
use std::sync::Arc;

/// The service for requests outside of WebDAV.
#[derive(Clone)]
pub struct NextcloudPages {
    /// Authenticates users.
    pub auth: Arc<Auth>,
    /// Runs calls for users.
    pub api: Api,
    /// Knows the address of this server.
    pub guard: Arc<RequestGuard>,
    /// The clients that wait for their users.
    pub log_ins: Arc<LogIns>,
}
