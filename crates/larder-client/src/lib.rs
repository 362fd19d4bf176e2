//! A client for a Larder server. It speaks the device protocol and the REST API over HTTP, and
//! receives notifications over a WebSocket.
//!
//! Calls are blocking and have timeouts. Internally they are async, so that they can be canceled.
//!
//! Start with [`ApiClient`], which holds the connection pool and [`Credentials`] for one server,
//! and provides the REST API calls. The other types build on it:
//!
//! - [`HttpOrigin`] implements [`larder_device_proto::Origin`] for one project. It does not decide
//!   what to fetch or when to retry. [`CountedOrigin`] adds metrics, and [`Peers`] fetches chunks
//!   from other devices.
//! - [`transfer`] uploads and downloads files and folders without a mirror.
//! - [`room`] sends files from one person to another.
//!
//! # Example
//! ```no_run
//! use larder_client::{ApiClient, Credentials, HttpOrigin};
//! use larder_core::NodeId;
//! use larder_device_proto::Origin;
//!
//! fn main() -> larder_core::Result<()> {
//!     // With an empty list of trust anchors, the system's certificates are used.
//!     let credentials = Credentials::Token("device token");
//!     let client = ApiClient::new("https://drive.example", &credentials, Vec::new())?;
//!
//!     let origin = HttpOrigin::new(client, "home");
//!     for (name, _node) in origin.entries(NodeId::ROOT, None, 100)?.entries {
//!         println!("{name}");
//!     }
//!     Ok(())
//! }
//! ```

mod account;
mod addresses;
mod call_metrics;
mod channels;
mod chunk_connection;
mod connection;
mod device_news;
mod frames;
#[cfg(fuzzing)]
pub mod fuzzing;
mod gate;
mod host;
mod job;
mod known_hosts;
mod notification_stream;
mod origin;
mod peer_socket;
mod peer_thread;
mod peers;
mod push;
mod rate_limits;
mod response;
mod response_timeout;
mod rest;
pub mod room;
mod server;
mod socket;
mod state_file;
pub mod transfer;
mod upload_turns;

pub use account::{NewCredentials, OwnProject, register_in_browser};
pub use addresses::is_private_url;
pub use call_metrics::{CallCounts, CallMetrics, CountedOrigin};
pub use connection::ApiClient;
pub use device_news::DeviceNews;
pub use larder_http::client::{HostTrust, Proxies, TrustAnchor, TrustSource, UntrustedCertificate};
pub use origin::{HttpOrigin, SharedConnections};
pub use peer_socket::PeerSocket;
pub use peers::{Peer, PeerStatus, Peers, PeersStatus};
pub use rate_limits::{Flow, RateLimiter, StreamLimiter, Unlimited};
pub use server::{Credentials, Session, TokenSource};
pub use state_file::save_json;
