//! An adapter for Nextcloud and ownCloud clients. It translates their requests into calls to the
//! services that all frontends share.
//!
//! - `urls` parses their WebDAV URLs, under which `larder-dav` serves files and history. `previews`
//!   handles thumbnail URLs.
//! - `uploads` receives large files in parts, and `tus` does so through the tus protocol.
//!   `auto_upload` sends uploads from phones to the private project by default. `misplaced` says
//!   where a rejected file belongs.
//! - `pages` describes the server and its users, and `login_flow` issues an app password once the
//!   user has granted access in a browser. `envelope` is the format of their responses.
//! - `shares` manages share links, and `search` finds files by name. `params` parses the parameters
//!   for both.
//! - `file_links` leads from a file's ID to its page in the web app.
//! - `direct` issues URLs for media players, and `push` tells clients when files have changed.

pub(crate) mod auto_upload;
pub(crate) mod direct;
pub(crate) mod envelope;
pub(crate) mod file_links;
pub(crate) mod login_flow;
pub(crate) mod misplaced;
pub mod pages;
pub(crate) mod params;
pub(crate) mod previews;
pub(crate) mod push;
pub(crate) mod search;
pub(crate) mod shares;
pub(crate) mod tus;
pub(crate) mod uploads;
pub(crate) mod urls;

use super::auth::basic::Auth;
use super::request_guard::RequestGuard;
use direct::DirectUrls;
use larder_api_common::Api;
use login_flow::LoginFlows;
use std::sync::Arc;

/// The state for Nextcloud requests other than WebDAV.
#[derive(Clone)]
pub struct NextcloudPages {
    /// Authenticates users.
    pub auth: Arc<Auth>,
    /// Runs service calls on behalf of users.
    pub api: Api,
    /// Determines this server's URL.
    pub guard: Arc<RequestGuard>,
    /// The clients that are waiting for their users to grant access.
    pub logins: Arc<LoginFlows>,
    /// The URLs from which media players stream files.
    pub direct_urls: Arc<DirectUrls>,
    anonymous_sockets: Arc<push::AnonymousSockets>,
}

impl NextcloudPages {
    /// Creates the state, with no pending logins or direct URLs.
    pub fn new(auth: Arc<Auth>, api: Api, guard: Arc<RequestGuard>) -> Self {
        Self {
            auth,
            api,
            guard,
            logins: Arc::default(),
            direct_urls: Arc::default(),
            anonymous_sockets: Arc::default(),
        }
    }
}
