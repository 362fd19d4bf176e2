//! The peers of this device in one project: other devices in its network that may read it. Source:
//! crates/larder-protocol/PROTOCOL.md § Peers.
//!
//! - [`Peers`] has the list that the server has sent last, and stores it for times without the server. It
//!   must admit no device that is not in that list.
//! - `neighbour` asks one peer, and `fetch` shares a call among several.
//! - [`PeerSocket`](crate::PeerSocket) keeps the list current.
//!
//! See `docs/design/peers.md` and `docs/decisions/0324-the-server-introduces-devices.md`.

mod fetch;
mod focused_sync;
mod list;
mod neighbour;

pub(crate) use fetch::PeerFetch;
pub(crate) use focused_sync::FocusedSync;
pub use list::{PeerStatus, Peers, PeersStatus};
pub use neighbour::Neighbour;
