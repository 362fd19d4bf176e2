//! Larder's HTTP server. It covers everything from accepting a connection to calling the service
//! that handles a request.
//!
//! This crate reads neither settings nor the environment. The binary assembles a
//! `router::HttpService` from the individual services, puts it in a `listener::HttpListener`, and
//! spawns that. Those two types are the best place to start reading.
//!
//! # Connections
//!
//! - `listener` accepts connections, `connection` serves one, and `connection_pool` limits how many
//!   are open.
//! - `request_body` keeps a connection usable when a request is rejected before its body has been
//!   read, and `connection_access` detects that a client has lost access.
//! - `stream` carries a connection's bytes. `framing` validates message boundaries,
//!   `connection_account` selects the bandwidth limits, and `tls` provides encryption.
//!
//! # Requests
//!
//! - `route` classifies a request, and `router` passes it to WebDAV, one of the APIs or `pages`.
//! - `proxy` determines the client behind a reverse proxy, and `request_guard` rejects cross-site
//!   requests.
//! - `auth` authenticates users and devices, and `openid` implements login through an identity
//!   provider.
//! - `dav_projects` looks up the projects for a WebDAV request. `file_content` and `archives`
//!   rewrite REST API requests into WebDAV requests.
//! - `shares` serves share links to visitors without an account, and `nextcloud` serves Nextcloud
//!   clients.
//! - `invite_page` is the invitation page, and `html` has the helpers that pages share.
//! - `lease_gate` holds back the responses of a server that may no longer be the primary.
//!
//! # Support
//!
//! - `counters` counts requests, connections and bytes.
//! - `limits` connects the bandwidth limiter to the APIs.
//! - `system` wraps operating system facilities.
//!
//! # Example
//!
//! ```
//! use larder_server::listener::HttpListener;
//! use tokio::sync::watch;
//!
//! async fn serve_until(listener: HttpListener, shutdown: impl Future<Output = ()>) {
//!     let (stop, stopped) = watch::channel(false);
//!     let server = listener.spawn(stopped);
//!     shutdown.await;
//!     // Stop accepting connections, and let running requests finish.
//!     stop.send_replace(true);
//!     server.await.expect("the server task panicked");
//! }
//! ```

#![warn(unreachable_pub)]

mod archives;
pub mod auth;
mod connection;
mod connection_access;
mod connection_account;
mod connection_pool;
pub mod counters;
pub mod dav_projects;
mod file_content;
mod framing;
#[cfg(fuzzing)]
pub mod fuzzing;
mod guest_page;
mod html;
pub mod invite_page;
pub mod lease_gate;
pub mod limits;
pub mod listener;
pub mod nextcloud;
pub mod openid;
pub mod pages;
pub mod proxy;
mod request_body;
pub mod request_guard;
mod route;
pub mod router;
pub mod shares;
mod stream;
pub mod system;
pub mod tls;
mod web_app;
