//! The client of a server: calls the device protocol and the REST API over HTTP, with notifications over a
//! WebSocket. Calls block, and each has a timeout; inside, they are asynchronous, so that they can be
//! cancelled.
//!
//! - [`HttpOrigin`] implements [`larder_protocol::Origin`]. It decides neither what to fetch nor when to try
//!   again. `calls` counts what it does, and `peers` takes chunks from other devices.
//! - `rest` has the calls of the REST API. [`transfer`] sends and receives files with them, [`scheduled`]
//!   runs the schedules of this device, and `account` follows the projects of its user.
//! - [`room`] hands files from person to person.

mod account;
mod calls;
mod chunk_connection;
mod connection;
mod file_chunks;
mod holder;
mod known_holders;
mod news_stream;
mod origin;
mod peer;
mod peer_socket;
mod peers;
mod rate_limits;
mod response;
mod response_timeout;
mod rest;
pub mod room;
mod saved;
pub mod scheduled;
mod socket;
pub mod transfer;
mod upload;

pub use account::{KnownProjects, NewCredentials, OwnProject, ProjectFollower, register_in_browser};
pub use calls::{CallCounts, CountedOrigin};
pub use connection::ApiClient;
pub use larder_gate::client::{DistrustedCertificate, TrustAnchor, TrustSource};
pub use origin::HttpOrigin;
pub use peer::{Credentials, Session, TokenSource};
pub use peer_socket::PeerSocket;
pub use peers::{Neighbour, PeerStatus, Peers, PeersStatus};
pub use rate_limits::{Flow, RateLimiter, StreamLimiter, Unlimited};
pub use saved::save_json;
