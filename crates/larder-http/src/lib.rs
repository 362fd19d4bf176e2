//! The HTTP server: from a connection to the service that answers a request.
//!
//! - `listener` accepts connections, `connection` serves one, and `connection_pool` limits their number.
//!   `request_body` keeps a connection usable when a request is refused before its body was read, and
//!   `connection_access` notices that a client has lost access.
//! - `stream` carries the bytes of a connection: `framing` checks where messages end, `connection_account`
//!   selects the bandwidth limits, and `tls` encrypts.
//! - `router` passes requests to WebDAV, the device API and `pages`. `proxy` finds the client of a request,
//!   and `browser` refuses requests that pages of other sites caused. `dav_projects` finds the projects of a
//!   WebDAV request, and `file_content` and `archives` make one of a request of the REST API. `invite_page`
//!   is the page of an invitation; `html` has the common parts of pages.
//! - `lease_gate` holds back answers of a server that may no longer own its drive.
//! - `shares` serves share links to people without an account, and `nextcloud` the clients of Nextcloud.
//! - `auth` finds the user or device that sent a request, and `openid` logs people in with a provider.
//! - `counts` counts requests, connections and bytes, and `bandwidth` limits their rate, also for mounts.
//!   `system` has what the operating system gives.
//!
//! This crate reads no settings and no environment: the program assembles its parts.

#![warn(unreachable_pub)]

mod archives;
pub mod auth;
pub mod bandwidth;
pub mod browser;
mod connection;
mod connection_access;
mod connection_account;
mod connection_pool;
pub mod counts;
pub mod dav_projects;
mod file_content;
mod framing;
mod html;
pub mod invite_page;
pub mod lease_gate;
pub mod listener;
pub mod nextcloud;
pub mod openid;
pub mod pages;
pub mod proxy;
mod request_body;
pub mod router;
pub mod shares;
mod stream;
pub mod system;
pub mod tls;
