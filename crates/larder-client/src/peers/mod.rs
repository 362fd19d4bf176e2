//! This device's peers in one project: the other devices on its network that may read the project.
//! See `crates/larder-device-proto/PROTOCOL.md` § Peers.
//!
//! - [`Peers`] holds the latest list from the server, and saves it for offline use. It must never
//!   admit a device that is not on that list.
//! - `peer` talks to one peer, and `fetch` spreads a call across several.
//! - [`PeerSocket`](crate::PeerSocket) keeps the list up to date.
//!
//! See `docs/design/peers.md` and `docs/decisions/0324-server-introduces-peers.md`.

mod fetch;
mod focused_sync;
mod list;
mod peer;

pub(crate) use fetch::PeerFetch;
pub(crate) use focused_sync::FocusedSync;
pub use list::{PeerStatus, Peers, PeersStatus};
pub use peer::Peer;
